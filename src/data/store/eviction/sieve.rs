//! SIEVE: Zhang, Yang, Yue, Vigfusson, Rashmi, "SIEVE is Simpler than LRU: an Efficient
//! Turn-Key Eviction Algorithm for Web Caches" (NSDI '24).
//!
//! New items enter at the front. A hand moves from back to front, clears the visited bit of each
//! used item and evicts the first unused one. Unlike in CLOCK, survivors stay in place, so new
//! items are sieved out quickly and popular ones settle.
//!
//! A hit sets one bit, at most once in a sweep or epoch. The sweep is bounded as `mod.rs` says.

use super::super::item::ItemId;
use super::super::list::List;
use super::super::slab::Slab;
use super::epoch::Epoch;
use super::{Policy, SWEEP_MAX, Shortage, young_and_unused};

const VISITED: u8 = 1;

/// The queue and the hand.
#[derive(Default)]
pub(in super::super) struct Sieve {
    queue: List,
    /// Where the next sweep begins; at the back if there is none.
    hand: ItemId,
    epoch: Epoch,
}

impl Policy for Sieve {
    #[inline]
    fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        self.epoch.count_insertion(self.queue.len());
        self.queue.push_front(slab, id);
    }

    #[inline]
    fn access(&mut self, slab: &mut Slab, id: ItemId) -> bool {
        self.epoch.stamp(&mut slab[id], VISITED)
    }

    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        if self.hand == id {
            self.hand = slab[id].prev();
        }
        self.queue.remove(slab, id);
    }

    fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId) {
        if self.hand == from {
            self.hand = to;
        }
        self.queue.moved(slab, to);
    }

    fn evict(&mut self, slab: &mut Slab, _: Shortage) -> Option<ItemId> {
        let back = self.queue.back()?;
        let mut at = self.hand.some().unwrap_or(back);
        for _ in 0..SWEEP_MAX {
            let item = &mut slab[at];
            if item.state() & VISITED == 0 {
                break;
            }
            item.set_state(0);
            at = item.prev().some().unwrap_or(back);
        }
        self.hand = at;
        if slab[at].state() & VISITED != 0 {
            at = young_and_unused(slab, self.queue.iter(slab)).unwrap_or(at);
        }
        self.remove(slab, at);
        Some(at)
    }
}
