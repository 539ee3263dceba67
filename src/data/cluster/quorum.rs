//! Plain reads and writes that wait for other owners, and the replies of all operations that waited.
//!
//! | module | job |
//! |---|---|
//! | `forward`, `reads` | reads served by one other owner, and by a quorum |
//! | `held` | reads that wait for a transaction's hold |
//! | `attempts` | the first try of a write, while all goes well |
//! | `writes` | plain writes |
//! | `spread` | holds a write's reply until all prompt owners have it |
//! | `leases` | reads that request a lease |

pub mod attempts;
mod forward;
mod held;
pub mod leases;
mod reads;
pub mod spread;
pub mod writes;

use std::collections::HashMap;

use super::env::{Env, Runner, Stamp, Wait, found};
use super::replica::Here;
use crate::clock::Version;
use crate::commands::{LeaseAsk, Outcome};
use crate::store::ValueView;
use attempts::Attempt;
use forward::{ForwardWork, Preference, peers_in_ring_order};
use leases::LeaseWork;
use reads::CollectWork;
use spread::SpreadWork;
use writes::WriteWork;

/// One core's plain operations in progress.
#[derive(Debug, Default)]
pub struct Quorum {
    /// By slot.
    work: Vec<Work>,
    /// By [`NodeIx`].
    preferences: Vec<Preference>,
    /// By [`NodeIx`]: the ballots of committed writes whose answers no operation waits for, and how
    /// many those are.
    committed: Vec<HashMap<Version, u32>>,
}

#[derive(Debug, Default)]
enum Work {
    /// The slot is free or another part's.
    #[default]
    Vacant,
    Attempt(Attempt),
    Write(Box<WriteWork>),
    Collect(CollectWork),
    Forward(ForwardWork),
    Lease(LeaseWork),
    Spread(SpreadWork),
    /// A read that waits for the hold of this ballot.
    AwaitsHold(Stamp),
    /// A read that has met a dispute, until [`Quorum::take_disputed`].
    Disputed,
}

impl Quorum {
    #[inline(always)]
    fn put(&mut self, slot: usize, work: Work) {
        if self.work.len() <= slot {
            self.work.resize_with(slot + 1, Work::default);
        }
        debug_assert!(!self.runs(slot), "a slot has one operation");
        self.work[slot] = work;
    }

    /// Whether this part has work for a slot.
    pub fn runs(&self, slot: usize) -> bool {
        !matches!(self.work.get(slot), None | Some(Work::Vacant))
    }

    /// Whether a slot's write is committed, and only its reply waits.
    #[inline]
    pub fn is_spreading(&self, slot: usize) -> bool {
        matches!(self.work[slot], Work::Spread(_))
    }

    /// Gives up a slot's read if only a vote can decide it.
    #[inline]
    pub fn take_disputed(&mut self, slot: usize) -> bool {
        let is_disputed = matches!(self.work[slot], Work::Disputed);
        if is_disputed {
            self.work[slot] = Work::Vacant;
        }
        is_disputed
    }

    /// The owners that replies wait for.
    pub fn awaited_owners(&self) -> impl Iterator<Item = Wait> {
        let spreads = self.work.iter().filter_map(|work| match work {
            Work::Spread(work) => Some(work),
            _ => None,
        });
        let attempts = self.work.iter().filter_map(|work| match work {
            Work::Attempt(attempt) => Some(attempt),
            _ => None,
        });
        (spreads.flat_map(SpreadWork::waits)).chain(attempts.flat_map(Attempt::waits))
    }

    /// The owners that were asked for a lease.
    pub fn awaited_grantors(&self) -> impl Iterator<Item = Wait> {
        self.work.iter().filter_map(|work| match work {
            Work::Lease(work) => Some(Wait {
                node: work.grantor,
                since: work.since,
                follows_lapse: false,
            }),
            _ => None,
        })
    }

    /// Follows a new view, once its peers have their links.
    pub fn rank_peers(&mut self, env: &Env) {
        let count = env.peers.links.len();
        self.committed.resize_with(count, HashMap::new);
        self.preferences.resize_with(count, Preference::default);
        for (rank, ix) in peers_in_ring_order(&env.view).into_iter().enumerate() {
            let is_near = env.view.is_near(ix);
            self.preferences[ix.index()] = Preference { rank, is_near };
        }
    }

    /// Restarts an operation after a roster change. Returns false if it needs no restart.
    pub fn restart_plain(&mut self, here: &mut Here<'_>, slot: usize) -> bool {
        match self.work[slot] {
            Work::Write(_) => self.repeat_write(here, slot),
            Work::Collect(_) => self.collect_again(here, slot),
            _ => return false,
        }
        true
    }

    /// Lets an operation go on without the owners that have been left behind.
    pub fn pass_over_laggards(&mut self, here: &mut Here<'_>, slot: usize) {
        match self.work[slot] {
            Work::Attempt(_) => self.check_attempt(here.env, slot),
            Work::Spread(_) => self.check_spread(here.env, slot),
            Work::Lease(_) => self.pass_over_grantor(here, slot),
            _ => {}
        }
    }

    /// Returns the slot in which `work` waits.
    #[inline(always)]
    fn wait(&mut self, env: &mut Env, place: (usize, usize), work: Work) -> usize {
        let slot = env.operations.wait(place, Runner::Quorum);
        self.put(slot, work);
        slot
    }

    /// Ends a slot's operation, unless it is a read that goes on to request a lease.
    pub fn finish(&mut self, here: &mut Here<'_>, slot: usize, outcome: Outcome<ValueView<'_>>) {
        let may_ask = self.may_ask(slot);
        if let Some(place) = self.release(here.env, slot) {
            let now = here.env.steady.told();
            let ask = here.env.operations.batches[place.0]
                .as_mut()
                .and_then(|held| {
                    held.finish(place.1, outcome, may_ask, here.env.config.answer_query, now)
                });
            self.complete_or_ask_lease(here, place, ask);
        }
    }

    /// Whether the operation may still request a lease.
    fn may_ask(&self, slot: usize) -> bool {
        !matches!(self.work.get(slot), Some(Work::Lease(_)))
    }

    fn complete_or_ask_lease(
        &mut self,
        here: &mut Here<'_>,
        place: (usize, usize),
        ask: Option<LeaseAsk>,
    ) {
        match ask {
            None => here.env.operations.count_completed(place.0),
            Some(ask) => self.ask_after_read(here, place, ask),
        }
    }

    /// Like `finish`, reading the outcome from the local store.
    fn finish_from_local(&mut self, here: &mut Here<'_>, slot: usize) {
        let may_ask = self.may_ask(slot);
        if let Some(place) = self.release(here.env, slot) {
            let mut ask = None;
            if let Some(held) = &mut here.env.operations.batches[place.0] {
                let command = held.batch.command(place.1);
                let outcome = found(here.env.local.get_for(&command, here.now));
                ask = held.finish(
                    place.1,
                    outcome,
                    may_ask,
                    here.env.config.answer_query,
                    here.now,
                );
                here.env
                    .local
                    .note_arrival(&mut held.batch, place.1, here.now);
            }
            self.complete_or_ask_lease(here, place, ask);
        }
    }

    /// Drops a slot's work and frees it. Returns its operation's batch and index.
    fn release(&mut self, env: &mut Env, slot: usize) -> Option<(usize, usize)> {
        if let Some(work) = self.work.get_mut(slot) {
            if let Work::Collect(work) = work {
                env.operations.collected_bytes -= work.best_bytes();
            }
            *work = Work::Vacant;
        }
        env.operations.release(slot)
    }
}
