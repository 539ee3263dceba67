//! Routes a peer's answer, or its failure, to the work that waits for it.

use super::Coordinator;
use crate::clock::UnixMs;
use crate::cluster::env::{Call, Lane, PeerAnswer, Runner};
use crate::cluster::message::{Answer, Held, HeldBody, LeaseOp, PeerOp, PrepareOp, Refusal};
use crate::cluster::quorum::writes::keep_hint_of_untaken;
use crate::cluster::view::NodeIx;
use crate::store::{Attributes, Fate, NewAttributes};

impl Coordinator {
    pub(super) fn call_answered(
        &mut self,
        call: Call,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
        now: UnixMs,
    ) {
        let PeerAnswer { node, answer, .. } = *peer;
        match (op, answer) {
            // A full peer may decline an offer, which is not a new write.
            (PeerOp::Offer(_), Answer::Refused(Refusal::Full)) => {}
            // A denial of a kept value, which is now in dispute.
            (_, Answer::Refused(Refusal::Busy)) => {}
            (PeerOp::Prepare(_) | PeerOp::Lease(_), Answer::Refused(Refusal::Behind)) => {
                self.env.peers.links[node.index()]
                    .lag
                    .defer(self.env.steady.now());
            }
            (PeerOp::Write(_) | PeerOp::Apply(_) | PeerOp::Offer(_), Answer::Refused(_)) => {
                self.env.counters.write_apply_refused += 1;
            }
            _ => {}
        }
        let mut made_stale = None;
        let answer = &self.as_marked_here(op, *answer, &mut made_stale);
        let peer = &PeerAnswer { answer, ..*peer };
        match call {
            Call::Pending { slot, generation } => {
                let slot = slot as usize;
                match op {
                    PeerOp::Write(write) => {
                        keep_hint_of_untaken(&mut self.env, node, write, answer)
                    }
                    _ => self
                        .quorum
                        .hint_if_committed(&mut self.env, node, op, Some(answer)),
                }
                match (self.env.operations.runner_of_call(slot, generation), op) {
                    (None, _) => {}
                    (Some(Runner::Quorum), _) if self.quorum.is_spreading(slot) => self
                        .quorum
                        .spread_answered(&mut self.env, slot, node, op, Some(answer)),
                    (_, PeerOp::Write(write)) => self.quorum.write_answered(
                        &mut self.env,
                        &mut self.replica,
                        slot,
                        write,
                        peer,
                        now,
                    ),
                    _ if *answer == Answer::Refused(Refusal::Later)
                        && self.env.push(node, Lane::Data, call, op) => {}
                    (Some(Runner::Paxos), _) => {
                        self.note_answer(slot, op, peer, now);
                        self.advance_change(slot, now);
                    }
                    (_, PeerOp::Lease(_)) => {
                        self.quorum
                            .lease_answered(&mut self.env, &self.replica, slot, answer, now)
                    }
                    _ => {
                        self.quorum.read_answered(
                            &mut self.env,
                            &mut self.replica,
                            slot,
                            peer,
                            now,
                        );
                        self.vote_if_disputed(slot);
                    }
                }
            }
            Call::Repair if matches!(op, PeerOp::Behind) => self.env.notice_answered(node),
            Call::Repair => {}
            Call::Hint { number } => {
                self.repair
                    .hint_answered(&mut self.env, number, op, peer, now)
            }
            Call::Sync { session } => {
                self.repair
                    .sync_answered(&mut self.env, &mut self.replica, session, op, peer, now)
            }
        }
    }

    /// Passes a plain read on to Paxos if it has met a dispute.
    #[inline]
    pub(super) fn vote_if_disputed(&mut self, slot: usize) {
        if self.quorum.take_disputed(slot) {
            self.read_by_vote(slot);
        }
    }

    /// Applies this node's clears and marks to a response: the peer may not know them yet.
    fn as_marked_here<'a>(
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
        let shard = self.env.local.shard();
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
                match op {
                    PeerOp::Write(write) => self.env.note_missed(node, write),
                    _ => self.quorum.hint_if_committed(&mut self.env, node, op, None),
                }
                if matches!(op, PeerOp::Accept { .. } | PeerOp::Propose(_)) {
                    // The peer may have missed a write that is never known to be committed.
                    self.repair.hurry(node);
                }
                match (self.env.operations.runner_of_call(slot, generation), op) {
                    (None, _) => {}
                    (Some(Runner::Paxos), _) => {
                        self.paxos.note_failure(slot, node, op);
                        self.advance_change(slot, now);
                    }
                    _ if self.quorum.is_spreading(slot) => {
                        self.quorum
                            .spread_answered(&mut self.env, slot, node, op, None)
                    }
                    (_, PeerOp::Write(write)) => self.quorum.write_failed(
                        &mut self.env,
                        &mut self.replica,
                        slot,
                        node,
                        write.version,
                        now,
                    ),
                    (_, PeerOp::Lease(_)) => {
                        self.quorum
                            .lease_failed(&mut self.env, &self.replica, slot, now)
                    }
                    _ => {
                        self.quorum
                            .read_failed(&mut self.env, &mut self.replica, slot, now);
                        self.vote_if_disputed(slot);
                    }
                }
            }
            Call::Repair => {}
            Call::Hint { .. } => self.repair.hint_done(&mut self.env, node, now),
            Call::Sync { session } => {
                self.repair
                    .sync_failed(&mut self.env, &self.replica, node, session)
            }
        }
    }
}
