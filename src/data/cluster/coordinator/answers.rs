//! Routes a peer's answer, or its failure, to the work that waits for it.

use super::Coordinator;
use crate::clock::UnixMs;
use crate::cluster::env::{Call, Lane, PeerAnswer, Runner};
use crate::cluster::message::{
    Answer, Held, HeldBody, LeaseOp, PeerOp, PrepareOp, QueryOp, Refusal,
};
use crate::cluster::quorum::writes::keep_hint_of_untaken;
use crate::cluster::replica::Here;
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
        self.unpack_caller(call, now);
        let PeerAnswer { node, answer, .. } = *peer;
        match (op, answer) {
            // A peer with too many keys to pull may decline an offer, which is not a new write.
            (PeerOp::Offer(_), Answer::Refused(Refusal::Full)) => {}
            // A denial of a kept value, which is now in dispute, or a patch that the peer will pull.
            (_, Answer::Refused(Refusal::Busy | Refusal::Pulling)) => {}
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
        let Self {
            env,
            replica,
            repair,
            quorum,
            paxos,
            batches,
            ..
        } = self;
        let here = &mut Here::new(env, replica, now);
        match call {
            Call::Pending { slot, generation } => {
                let slot = slot as usize;
                let runner = here.env.operations.runner_of_call(slot, generation);
                match op {
                    // The operation sends it again itself. A hint would ignore reservations.
                    PeerOp::Write(write) if runner.is_some() && answer.outbids(write) => {}
                    PeerOp::Write(write) => keep_hint_of_untaken(here.env, node, write, answer),
                    _ => quorum.hint_if_committed(here.env, node, op, Some(answer)),
                }
                match (runner, op) {
                    (None, _) => {}
                    (Some(Runner::Batches), _) => {
                        batches.note_answer((here, quorum), (node, op), Some(peer))
                    }
                    (Some(Runner::Quorum), PeerOp::Inquire(op)) => {
                        quorum.inquiry_answered(here, slot, node, (op, Some(peer)))
                    }
                    (Some(Runner::Quorum), _) if quorum.is_spreading(slot) => {
                        quorum.spread_answered(here.env, slot, node, op, Some(answer))
                    }
                    (_, PeerOp::Write(write)) => quorum.write_answered(here, slot, write, peer),
                    _ if *answer == Answer::Refused(Refusal::Later)
                        && here.env.push(node, Lane::Data, call, op) => {}
                    (Some(Runner::Paxos), _) => {
                        paxos.note_answer(here, slot, op, peer);
                        paxos.advance_change(here, quorum, slot);
                    }
                    (_, PeerOp::Lease(_)) => {
                        quorum.lease_answered(here, slot, answer);
                        self.vote_if_disputed(slot);
                    }
                    _ => {
                        quorum.read_answered(here, slot, peer);
                        self.vote_if_disputed(slot);
                    }
                }
            }
            Call::Repair if matches!(op, PeerOp::Behind { .. }) => here.env.notice_answered(node),
            Call::Repair => {}
            Call::Passed => self.passed_answered(node, op, Some(answer), now),
            Call::Ping { sent } => here.env.ping_answered(node, sent),
            Call::Standing { gap } => {
                if *answer == Answer::Refused(Refusal::Behind) {
                    here.replica.handle_notice(here.env);
                }
                here.replica.stalls_mut().call_ended(here.env, gap);
            }
            Call::Batch => batches.note_answer((here, quorum), (node, op), Some(peer)),
            Call::Hold { ballot } => self.finishing.note_answer(here, ballot, op, peer),
            Call::Pull => {
                if let PeerOp::Pull(op) = op {
                    repair.pull_answered(here, op, peer);
                }
            }
            Call::Hint { number } => repair.hint_answered(here.env, number, op, peer, now),
            Call::Sync { session } => repair.sync_answered(here, session, op, peer),
        }
    }

    /// Passes a plain read on to Paxos if it has met a dispute, or a write that may yet fail.
    #[inline]
    pub(super) fn vote_if_disputed(&mut self, slot: usize) {
        if self.quorum.take_disputed(slot) {
            self.paxos.read_by_vote(&mut self.env, slot);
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
        | PeerOp::Query(QueryOp { key, .. })
        | PeerOp::Run(QueryOp { key, .. })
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
        *held = held.and_then(|held| {
            match shard
                .invalidations()
                .fate(key, held.version, held.attributes)
            {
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
            }
        });
        answer
    }

    pub(super) fn call_failed(&mut self, node: NodeIx, call: Call, op: &PeerOp<'_>, now: UnixMs) {
        self.unpack_caller(call, now);
        let Self {
            env,
            replica,
            repair,
            quorum,
            paxos,
            batches,
            ..
        } = self;
        let here = &mut Here::new(env, replica, now);
        match call {
            Call::Pending { slot, generation } => {
                let slot = slot as usize;
                match op {
                    PeerOp::Write(write) => here.env.note_missed(node, write),
                    _ => quorum.hint_if_committed(here.env, node, op, None),
                }
                if matches!(op, PeerOp::Accept { .. } | PeerOp::Propose(_)) {
                    // The peer may have missed a write that is never known to be committed.
                    repair.hurry(node);
                }
                match (here.env.operations.runner_of_call(slot, generation), op) {
                    (None, _) => {}
                    (Some(Runner::Batches), _) => {
                        batches.note_answer((here, quorum), (node, op), None)
                    }
                    (Some(Runner::Paxos), _) => {
                        paxos.note_failure(here.env, slot, node, op);
                        paxos.advance_change(here, quorum, slot);
                    }
                    (_, PeerOp::Inquire(op)) => {
                        quorum.inquiry_answered(here, slot, node, (op, None))
                    }
                    _ if quorum.is_spreading(slot) => {
                        quorum.spread_answered(here.env, slot, node, op, None)
                    }
                    (_, PeerOp::Write(write)) => {
                        quorum.write_failed(here, slot, node, write.version)
                    }
                    (_, PeerOp::Lease(_)) => quorum.lease_failed(here, slot),
                    _ => {
                        quorum.read_failed(here, slot);
                        self.vote_if_disputed(slot);
                    }
                }
            }
            Call::Repair if matches!(op, PeerOp::Behind { lost_hints: true }) => {
                here.env.note_lost_writes(node)
            }
            Call::Repair | Call::Ping { .. } | Call::Hold { .. } => {}
            Call::Standing { gap } => here.replica.stalls_mut().call_ended(here.env, gap),
            Call::Passed => self.passed_answered(node, op, None, now),
            Call::Batch => batches.note_answer((here, quorum), (node, op), None),
            Call::Pull => repair.pull_failed(here.env, here.replica),
            Call::Hint { .. } => repair.hint_done(here.env, node, now),
            Call::Sync { session } => repair.sync_failed(here, node, session),
        }
    }
}
