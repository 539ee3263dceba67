//! Routes a peer's answer, or its failure, to the work that waits for it.

use super::{Coordinator, Lane, Work};
use crate::clock::UnixMs;
use crate::cluster::message::{Answer, Held, HeldBody, LeaseOp, PeerOp, PrepareOp, Refusal};
use crate::cluster::view::{Configuration, NodeIx};
use crate::store::{Attributes, Fate, NewAttributes};

/// Routes the response to an operation in an outbox.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster) enum Call {
    /// The operation in `slot` awaits the response, unless the slot's generation has changed.
    Pending { slot: u32, generation: u32 },
    /// Fire and forget: a read repair, a Withdraw or a Touch.
    Repair,
    /// The replay of a hint.
    Hint { number: u64 },
    /// Part of a sync session.
    Sync { session: u32 },
}

/// The responding peer's view of the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerView {
    /// Whether each node writes where the other reads. If not, their quorums may not overlap.
    pub(super) agrees: bool,
    /// Only present in responses to writes, and not from older releases.
    pub(super) configuration: Option<Configuration>,
}

impl Coordinator {
    pub(super) fn call_answered(
        &mut self,
        node: NodeIx,
        call: Call,
        op: &PeerOp<'_>,
        answer: &Answer<'_>,
        peer: PeerView,
        now: UnixMs,
    ) {
        match (op, answer) {
            // A full peer may decline an offer, which is not a new write.
            (PeerOp::Offer(_), Answer::Refused(Refusal::Full)) => {}
            // A denial of a kept value, which is now in dispute.
            (_, Answer::Refused(Refusal::Busy)) => {}
            (PeerOp::Prepare(_) | PeerOp::Lease(_), Answer::Refused(Refusal::Behind)) => {
                self.peers.links[node.index()].lag.defer(self.steady.now());
            }
            (PeerOp::Write(_) | PeerOp::Apply(_) | PeerOp::Offer(_), Answer::Refused(_)) => {
                self.counters.write_apply_refused += 1;
            }
            _ => {}
        }
        let mut made_stale = None;
        let answer = &self.as_marked_here(op, *answer, &mut made_stale);
        match call {
            Call::Pending { slot, generation } => {
                let slot = slot as usize;
                let pending = &self.operations.pending[slot];
                let waits = pending.generation == generation;
                let spreads = waits && matches!(pending.work, Work::Spread(_));
                match op {
                    PeerOp::Write(write) => self.keep_hint_of_untaken(node, write, answer),
                    _ => self.hint_if_committed(node, op, Some(answer)),
                }
                match op {
                    _ if !waits => {}
                    _ if spreads => self.spread_answered(slot, node, op, Some(answer)),
                    PeerOp::Write(write) => {
                        self.write_answered(slot, node, write, answer, peer, now)
                    }
                    _ if *answer == Answer::Refused(Refusal::Later)
                        && self.push(node, Lane::Data, call, op) => {}
                    PeerOp::Prepare(_) | PeerOp::Accept { .. } | PeerOp::Propose(_) => {
                        self.change_answered(slot, node, op, answer, peer.agrees, now);
                    }
                    PeerOp::Lease(_) => self.lease_answered(slot, answer, now),
                    _ => self.read_answered(slot, node, answer, peer.agrees, now),
                }
            }
            Call::Repair if matches!(op, PeerOp::Behind) => self.notice_answered(node),
            Call::Repair => {}
            Call::Hint { number } => {
                let taken = matches!(answer, Answer::Stored { .. } | Answer::Stale { .. });
                self.peers.links[node.index()].replay_taken += u64::from(taken);
                let partition = op.partition();
                match answer {
                    _ if taken => self.hints.replayed(node, number),
                    // Temporary: keep the hint for the next replay.
                    Answer::Refused(Refusal::Skewed | Refusal::NotJoined) => {}
                    // The peer may not know yet that it is an owner.
                    Answer::Refused(Refusal::NotOwner) if self.view.takes(node, partition) => {}
                    _ => self.hints.refused(node, number),
                }
                self.hint_done(node, now);
            }
            Call::Sync { session } => self.sync_answered(node, session, op, answer, now),
        }
    }

    /// Applies this node's clears and marks to a response: the peer may not know them yet.
    pub(super) fn as_marked_here<'a>(
        &self,
        op: &PeerOp<'_>,
        mut answer: Answer<'a>,
        made_stale: &'a mut Option<NewAttributes>,
    ) -> Answer<'a> {
        let (PeerOp::Read { key, .. }
        | PeerOp::Get { key }
        | PeerOp::Prepare(PrepareOp { key, .. })
        | PeerOp::Lease(LeaseOp { key, .. })) = op
        else {
            return answer;
        };
        let (Answer::Read { held, .. } | Answer::Promised { held, .. } | Answer::Due { held, .. }) =
            &mut answer
        else {
            return answer;
        };
        let shard = self.local.shard();
        *held = held.and_then(
            |held| match shard.fate(key, held.version, held.attributes) {
                Fate::Stale if matches!(held.body, HeldBody::Value(_)) => Some(Held {
                    attributes: made_stale.insert(held.attributes.made_stale()).get(),
                    ..held
                }),
                Fate::Kept | Fate::Stale => Some(held),
                Fate::Forgotten => None,
                Fate::Deleted(until) => Some(Held {
                    expires_at: Some(until),
                    attributes: Attributes::NONE,
                    body: HeldBody::Tombstone,
                    ..held
                }),
            },
        );
        answer
    }

    pub(super) fn call_failed(&mut self, node: NodeIx, call: Call, op: &PeerOp<'_>, now: UnixMs) {
        match call {
            Call::Pending { slot, generation } => {
                let slot = slot as usize;
                let pending = &self.operations.pending[slot];
                let waits = pending.generation == generation;
                let spreads = waits && matches!(pending.work, Work::Spread(_));
                match op {
                    PeerOp::Write(write) => self.note_missed(node, write),
                    _ => self.hint_if_committed(node, op, None),
                }
                if matches!(op, PeerOp::Accept { .. } | PeerOp::Propose(_)) {
                    // The peer may have missed a write that is never known to be committed.
                    self.sync.hurry(node);
                }
                match op {
                    _ if !waits => {}
                    _ if spreads => self.spread_answered(slot, node, op, None),
                    PeerOp::Write(write) => self.write_failed(slot, node, write.version, now),
                    PeerOp::Prepare(_) | PeerOp::Accept { .. } | PeerOp::Propose(_) => {
                        self.change_failed(slot, node, op, now);
                    }
                    PeerOp::Lease(_) => self.lease_failed(slot, now),
                    _ => self.read_failed(slot, now),
                }
            }
            Call::Repair => {}
            Call::Hint { .. } => self.hint_done(node, now),
            Call::Sync { session } => self.sync_failed(node, session),
        }
    }
}
