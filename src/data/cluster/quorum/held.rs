//! Reads of a key that a transaction holds on this core. They wait for that hold, and for no later one.

use super::reads::NOBODY;
use super::{Quorum, Work};
use crate::cluster::replica::Here;
use crate::commands::Outcome;
use crate::hash::KeyHash;
use crate::store::ValueView;

impl Quorum {
    #[cold]
    pub fn await_hold(
        &mut self,
        here: &mut Here<'_>,
        hash: KeyHash,
        place: (usize, usize),
    ) -> Option<Outcome<ValueView<'static>>> {
        let (call, holds) = (
            here.env.operations.next_call(),
            here.replica.key_holds_mut(),
        );
        let hold = holds.get(hash).filter(|it| !it.is_stuck(here.env));
        let Some(ballot) = hold.map(|it| it.ballot) else {
            return Some(NOBODY);
        };
        holds.add_reader(here.env, hash, call);
        self.wait(here.env, place, Work::AwaitsHold(ballot));
        None
    }

    /// Goes on with a read whose hold has ended, or is stuck.
    pub fn read_after_hold(&mut self, here: &mut Here<'_>, slot: usize) {
        let (env, replica) = (&*here.env, &*here.replica);
        let (batch, index) = env.operations.place(slot);
        let (&Work::AwaitsHold(met), Some(held)) =
            (&self.work[slot], &env.operations.batches[batch])
        else {
            return;
        };
        let command = held.batch.command(index);
        let (hash, level) = (command.hash, command.consistency);
        if replica
            .key_holds()
            .get(hash)
            .is_some_and(|it| it.ballot == met)
        {
            self.finish(here, slot, NOBODY);
        } else if replica.has_current_item(env, hash, level) && replica.stalls().is_sure(here.now) {
            self.finish_from_local(here, slot);
        } else if replica.is_tentative(env, hash) {
            self.work[slot] = Work::Disputed;
        } else {
            self.collect_instead(here, slot);
        }
    }
}
