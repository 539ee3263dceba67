//! Which core serves a client connection.
//!
//! The kernel chooses by a hash of the addresses, whatever a core has already: of 64 connections it may
//! well put 40 on one core of two. So a core that accepts a connection and has clearly more than the
//! core with the fewest passes it on to that one ([`Balancer::place`]). A connection moves at most
//! once, before anything is read. On a large node it compares with [`COMPARED_MAX`] cores, different
//! ones each time: each count that it reads is a cache miss.
//!
//! A client that wants a certain core chooses its source port
//! ([`CHOSEN_PORTS`](crate::runtime::CHOSEN_PORTS)): the kernel then leads it there, and it stays.
//!
//! The connections of each core are counted in a cell that any core may change. Two cores that place a
//! connection at the same time may miss the best choice by one. Open connections never move.
//!
//! Passing a connection on takes room in the other core's mailbox, so at most [`MOVING_MAX`] are on
//! their way to each core. Beyond that, connections stay.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::hash::CoreId;

/// Connections in the mailbox of one core at most.
pub const MOVING_MAX: usize = 64;

/// A core keeps a connection unless it has an eighth more than the core with the fewest.
const TOLERATED_SHARE: usize = 8;

/// How many other cores are considered for one connection.
const COMPARED_MAX: usize = 8;

#[derive(Debug)]
pub struct Balancer {
    cores: Vec<Cells>,
}

/// Aligned so that no two cores' counts share what a processor fetches at once.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Cells {
    open: AtomicUsize,
    moving: AtomicUsize,
    /// How many cores this one has compared itself with.
    compared: AtomicUsize,
}

impl Balancer {
    pub fn new(cores: usize) -> Self {
        Self {
            cores: (0..cores).map(|_| Cells::default()).collect(),
        }
    }

    /// Chooses the core for a connection that `here` has accepted, and counts it there. If that is
    /// another core, the connection is on its way until [`Balancer::arrived`].
    pub(super) fn place(&self, here: CoreId, chosen: bool) -> CoreId {
        let target = match chosen {
            true => here,
            false => self.choose(here),
        };
        self.cells(target).open.fetch_add(1, Ordering::Relaxed);
        target
    }

    fn choose(&self, here: CoreId) -> CoreId {
        let own = self.cells(here).open.load(Ordering::Relaxed);
        let open = |core: usize| self.cores[core].open.load(Ordering::Relaxed);
        let others = self.candidates(here).map(|core| (open(core), core));
        let Some((least, target)) = others.min_by_key(|&(open, _)| open) else {
            return here;
        };
        if own <= least + least / TOLERATED_SHARE {
            return here;
        }
        let moving = &self.cores[target].moving;
        if moving.fetch_add(1, Ordering::Relaxed) >= MOVING_MAX {
            moving.fetch_sub(1, Ordering::Relaxed);
            return here;
        }
        CoreId::new(target as u16)
    }

    /// The next few other cores. Each core starts behind itself, so that not all choose the same one of
    /// several equals.
    fn candidates(&self, here: CoreId) -> impl Iterator<Item = usize> {
        let (all, others) = (self.cores.len(), self.cores.len() - 1);
        let count = others.min(COMPARED_MAX);
        let first = self
            .cells(here)
            .compared
            .fetch_add(count, Ordering::Relaxed);
        (0..count).map(move |step| (here.index() + 1 + first.wrapping_add(step) % others) % all)
    }

    pub(super) fn arrived(&self, core: CoreId) {
        self.cells(core).moving.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn ended(&self, core: CoreId) {
        self.cells(core).open.fetch_sub(1, Ordering::Relaxed);
    }

    fn cells(&self, core: CoreId) -> &Cells {
        &self.cores[core.index()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::splitmix64;

    /// What each core has after the kernel gave it as many as that of `arrivals`.
    fn spread(cores: usize, arrivals: impl Iterator<Item = u64>) -> Vec<usize> {
        let spread = Balancer::new(cores);
        for arrival in arrivals {
            let here = CoreId::new((arrival % cores as u64) as u16);
            let target = spread.place(here, false);
            if target != here {
                spread.arrived(target);
            }
        }
        let open = spread.cores.iter();
        open.map(|cells| cells.open.load(Ordering::Relaxed))
            .collect()
    }

    #[test]
    fn no_core_has_more_than_a_quarter_above_the_mean() {
        for cores in [2, 3, 4, 8] {
            for seed in 0..100 {
                let random = (0..64).map(|n| splitmix64(seed << 32 | n) >> 7);
                let open = spread(cores, random);
                assert_eq!(open.iter().sum::<usize>(), 64);
                let most = open.iter().max().unwrap();
                assert!(most * cores * 4 <= 64 * 5, "{open:?}");
            }
            // However badly the kernel spreads them.
            let open = spread(cores, std::iter::repeat_n(0, 64));
            assert!(open.iter().max().unwrap() * cores * 4 <= 64 * 5, "{open:?}");
        }
    }

    #[test]
    fn a_chosen_core_keeps_what_it_gets() {
        let spread = Balancer::new(2);
        let here = CoreId::new(1);
        for _ in 0..10 {
            assert_eq!(spread.place(here, true), here);
        }
        assert_eq!(spread.place(here, false), CoreId::new(0));
        spread.ended(here);
    }

    #[test]
    fn connections_stay_when_too_many_are_on_their_way() {
        let spread = Balancer::new(2);
        let (here, other) = (CoreId::new(0), CoreId::new(1));
        for _ in 0..200 {
            spread.place(here, true);
        }
        let placed: Vec<_> = (0..100).map(|_| spread.place(here, false)).collect();
        let moved = placed.iter().filter(|&&core| core == other).count();
        assert_eq!(moved, MOVING_MAX);
        spread.arrived(other);
        assert_eq!(spread.place(here, false), other);
    }

    #[test]
    fn a_core_alone_keeps_everything() {
        assert_eq!(spread(1, 0..10), [10]);
    }

    #[test]
    fn of_many_cores_a_few_are_compared_and_connections_still_spread_evenly() {
        for cores in [16, 64, 65] {
            let compared = Balancer::new(cores).candidates(CoreId::new(3)).count();
            assert_eq!(compared, COMPARED_MAX);
            for kernel in [splitmix64, |_| 0] {
                let open = spread(cores, (0..16 * cores as u64).map(kernel));
                assert!(open.iter().all(|&open| open <= 20), "{open:?}");
            }
        }
    }
}
