//! CLOCK: Corbató, "A Paging Experiment with the Multics System" (MIT, 1968).
//!
//! A hand sweeps a ring of items. It clears the reference bit of each item used since its last
//! pass, and evicts the first unused one. New items enter just behind the hand. The ring is stored
//! as a queue: the front is under the hand, and advancing the hand moves the front to the back.
//!
//! A hit sets one bit, at most once in a sweep or epoch. The sweep is bounded as `mod.rs` says.

use super::super::item::ItemId;
use super::super::list::List;
use super::super::slab::Slab;
use super::epoch::Epoch;
use super::{Policy, SWEEP_MAX, Shortage, YOUNG_MAX, young_and_unused};

const REFERENCED: u8 = 1;

/// The ring, cut at the hand.
#[derive(Default)]
pub(in super::super) struct Clock {
    ring: List,
    epoch: Epoch,
}

impl Clock {
    /// Puts the young items behind those that a whole sweep has spared, which now look unused too.
    fn keep_young_last(&mut self, slab: &mut Slab) {
        let mut next = self.ring.iter_back(slab).nth(SWEEP_MAX + YOUNG_MAX - 1);
        for _ in 0..YOUNG_MAX {
            let Some(id) = next else { return };
            next = slab[id].next().some();
            self.ring.remove(slab, id);
            self.ring.push_back(slab, id);
        }
    }
}

impl Policy for Clock {
    #[inline]
    fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        self.epoch.count_insertion(self.ring.len());
        self.ring.push_back(slab, id);
    }

    #[inline]
    fn access(&mut self, slab: &mut Slab, id: ItemId) -> bool {
        self.epoch.stamp(&mut slab[id], REFERENCED)
    }

    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        self.ring.remove(slab, id);
    }

    fn moved(&mut self, slab: &mut Slab, _: ItemId, to: ItemId) {
        self.ring.moved(slab, to);
    }

    fn evict(&mut self, slab: &mut Slab, _: Shortage) -> Option<ItemId> {
        for _ in 0..SWEEP_MAX {
            let hand = self.ring.front()?;
            if slab[hand].state() & REFERENCED == 0 {
                break;
            }
            slab[hand].set_state(0);
            self.ring.remove(slab, hand);
            self.ring.push_back(slab, hand);
        }
        let mut victim = self.ring.front()?;
        if slab[victim].state() & REFERENCED != 0 {
            self.keep_young_last(slab);
            victim = young_and_unused(slab, self.ring.iter_back(slab)).unwrap_or(victim);
        }
        self.ring.remove(slab, victim);
        Some(victim)
    }
}
