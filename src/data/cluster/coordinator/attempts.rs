//! Routes the usual answer to the attempt that waits for it, and unpacks attempts before any other event.
//!
//! `paxos::attempts` has those of changes, and `quorum::attempts` those of plain writes and all that are committed.

use super::Coordinator;
use crate::clock::UnixMs;
use crate::cluster::env::{Call, Runner};
use crate::cluster::message::Answer;
use crate::cluster::outbox::Encoded;
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::hash::KeyHash;
use crate::store::PREFETCHED_MAX;

impl Coordinator {
    /// Handles an answer if it says that a holder has stored the write of an attempt. Returns whether it has.
    #[inline]
    pub(super) fn count_stored(
        &mut self,
        node: NodeIx,
        (call, sent): (Call, &Encoded<'_>),
        answer: &[u8],
        now: UnixMs,
    ) -> bool {
        let (Call::Pending { slot, generation }, true) =
            (call, Answer::is_stored_by_holder(answer))
        else {
            return false;
        };
        let (slot, here) = (
            slot as usize,
            &mut Here::new(&mut self.env, &mut self.replica, now),
        );
        let (batch, _) = here.env.operations.place(slot);
        let is_counted = match here.env.operations.runner_of_call(slot, generation) {
            Some(Runner::Quorum) => {
                (self.quorum).count_stored(here.env, slot, node, Answer::configuration(answer))
            }
            Some(Runner::Paxos) => {
                (self.paxos).count_stored(here, &mut self.quorum, (slot, node), sent)
            }
            Some(Runner::Batches) | None => false,
        };
        if is_counted {
            self.last_event.add_stored(batch, sent.size());
        }
        is_counted
    }

    /// Prefetches the keys that this node stores once the first of these calls are answered.
    pub(super) fn prefetch_attempts(&self, calls: &[Call]) {
        let keys = calls
            .iter()
            .take(PREFETCHED_MAX)
            .filter_map(|call| match *call {
                Call::Pending { slot, .. } => self.paxos.attempted_key(slot as usize),
                _ => None,
            });
        let mut hashes = [KeyHash(0); PREFETCHED_MAX];
        let count = hashes
            .iter_mut()
            .zip(keys)
            .map(|(place, hash)| *place = hash)
            .count();
        if count > 1 {
            self.replica
                .prefetch_for_writes(&self.env, &hashes[..count]);
        }
    }

    /// Unpacks the attempt that waits for a call, if one does.
    #[inline]
    pub(super) fn unpack_caller(&mut self, call: Call, now: UnixMs) {
        if let Call::Pending { slot, generation } = call {
            let runner = self
                .env
                .operations
                .runner_of_call(slot as usize, generation);
            self.unpack(slot as usize, runner, now);
        }
    }

    /// Unpacks all attempts. That changes no outcome, and is safe between any two events.
    pub fn unpack_attempts(&mut self, now: UnixMs) {
        for slot in self.env.operations.slots() {
            self.unpack(slot, self.env.operations.runner(slot), now);
        }
    }

    #[inline]
    fn unpack(&mut self, slot: usize, runner: Option<Runner>, now: UnixMs) {
        let here = &mut Here::new(&mut self.env, &mut self.replica, now);
        match runner {
            Some(Runner::Quorum) => self.quorum.unpack(here.env, slot),
            Some(Runner::Paxos) => self.paxos.unpack(here, slot),
            Some(Runner::Batches) | None => {}
        }
    }
}
