//! SIEVE: Zhang, Yang, Yue, Vigfusson, Rashmi, "SIEVE is Simpler than LRU: an Efficient
//! Turn-Key Eviction Algorithm for Web Caches" (NSDI '24).
//!
//! New items enter at the back. A hand moves from front to back, clears the visited bit of each
//! used item and evicts the first unused one. Unlike in CLOCK, survivors stay in place, so new
//! items are sieved out quickly and popular ones settle.
//!
//! A hit sets one bit, at most once in a sweep or epoch. The sweep is bounded as `mod.rs` says.

use super::super::item::ItemId;
use super::super::slab::Slab;
use super::epoch::Epoch;
use super::queue::Queue;
use super::{Heat, Policy, SWEEP_MAX, Shortage};

const VISITED: u8 = 1;

/// The queue and the hand.
#[derive(Default)]
pub(in super::super) struct Sieve {
    queue: Queue,
    /// Where the next sweep begins; at the front if there is none.
    hand: ItemId,
    epoch: Epoch,
}

impl Policy for Sieve {
    #[inline]
    fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        self.epoch.count_insertion(self.queue.len());
        self.queue.push_back(slab, id);
    }

    #[inline]
    fn access(&mut self, slab: &mut Slab, id: ItemId) -> bool {
        self.epoch.stamp(&mut slab[id], VISITED)
    }

    fn set_heat(&mut self, slab: &mut Slab, id: ItemId, heat: Heat) {
        self.remove(slab, id);
        self.queue.insert_by_age(slab, id);
        if heat.is_hot() {
            self.access(slab, id);
        }
    }

    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        if self.hand == id {
            self.hand = slab[id].next();
        }
        self.queue.remove(slab, id);
    }

    fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId) {
        if self.hand == from {
            self.hand = to;
        }
        self.queue.moved(slab, from, to);
    }

    fn evict(&mut self, slab: &mut Slab, _: Shortage) -> Option<ItemId> {
        let front = self.queue.front()?;
        let mut at = self.hand.some().unwrap_or(front);
        for _ in 0..SWEEP_MAX {
            let item = &mut slab[at];
            if item.state() & VISITED == 0 {
                break;
            }
            item.set_state(0);
            at = item.next().some().unwrap_or(front);
        }
        self.hand = at;
        if slab[at].state() & VISITED != 0 {
            at = self.queue.unused(slab).unwrap_or(at);
        }
        self.remove(slab, at);
        Some(at)
    }
}
