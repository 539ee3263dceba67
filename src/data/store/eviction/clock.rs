//! CLOCK: Corbató, "A Paging Experiment with the Multics System" (MIT, 1968).
//!
//! A hand sweeps a ring of items. It clears the reference bit of each item used since its last
//! pass, and evicts the first unused one. New items enter just behind the hand. The ring is stored
//! as a queue: the front is under the hand, and advancing the hand moves the front to the back.
//!
//! A hit sets one bit, at most once in a sweep or epoch. The sweep is bounded as `mod.rs` says.

use super::super::item::ItemId;
use super::super::slab::Slab;
use super::epoch::Epoch;
use super::queue::Queue;
use super::{Heat, Policy, SWEEP_MAX, Shortage};

const REFERENCED: u8 = 1;

/// The ring, cut at the hand.
#[derive(Default)]
pub(in super::super) struct Clock {
    ring: Queue,
    epoch: Epoch,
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

    fn set_heat(&mut self, slab: &mut Slab, id: ItemId, heat: Heat) {
        // At its source, the hand has moved a hot item to the back.
        if heat.is_hot() {
            self.access(slab, id);
        } else {
            self.remove(slab, id);
            self.ring.insert_by_age(slab, id);
        }
    }

    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        self.ring.remove(slab, id);
    }

    fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId) {
        self.ring.moved(slab, from, to);
    }

    fn evict(&mut self, slab: &mut Slab, _: Shortage) -> Option<ItemId> {
        for _ in 0..SWEEP_MAX {
            let hand = self.ring.front()?;
            if slab[hand].state() & REFERENCED == 0 {
                break;
            }
            slab[hand].set_state(0);
            self.ring.requeue(slab, hand);
        }
        let mut victim = self.ring.front()?;
        if slab[victim].state() & REFERENCED != 0 {
            victim = self.ring.unused(slab).unwrap_or(victim);
        }
        self.ring.remove(slab, victim);
        Some(victim)
    }
}
