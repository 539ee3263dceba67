//! LRU: least recently used, the baseline for the other policies. Mattson, Gecsei, Slutz, Traiger,
//! "Evaluation techniques for storage hierarchies" (IBM Systems Journal, 1970).
//!
//! A hit moves the item to the front, which touches up to four items; the victim is at the back.
//! One scan over more keys than fit flushes the cache.
//!
//! An item's state is the epoch of its last use. Co-owners hear of one hit per item and epoch.

use super::super::block::Block;
use super::super::item::ItemId;
use super::super::list::List;
use super::super::slab::Slab;
use super::epoch::Epoch;
use super::{Heat, Policy, Shortage};

/// A full list turns over in this many epochs.
const EPOCHS: usize = 8;

/// The items, the most recently used first.
#[derive(Default)]
pub(in super::super) struct Lru {
    recent: List,
    epoch: Epoch<EPOCHS>,
}

impl Policy for Lru {
    #[inline]
    fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        self.epoch.count_insertion(self.recent.len());
        slab[id].set_state(self.epoch.number());
        self.recent.push_front(slab, id);
    }

    #[inline]
    fn access(&mut self, slab: &mut Slab, id: ItemId) -> bool {
        if self.recent.front() != Some(id) {
            self.recent.remove(slab, id);
            self.recent.push_front(slab, id);
        }
        let is_first = slab[id].state() != self.epoch.number();
        slab[id].set_state(self.epoch.number());
        is_first
    }

    fn heat(&self, item: &Block) -> Heat {
        let age = self.epoch.number().wrapping_sub(item.state());
        Heat::from_bits(Heat::MAX.bits().saturating_sub(age).max(1))
    }

    fn set_heat(&mut self, slab: &mut Slab, id: ItemId, heat: Heat) {
        if heat == Heat::UNKNOWN {
            return;
        }
        let age = Heat::MAX.bits() - heat.bits();
        slab[id].set_state(self.epoch.number().wrapping_sub(age));
        if !heat.is_hot() {
            self.recent.remove(slab, id);
            self.recent.push_back(slab, id);
            self.epoch.uncount_insertion();
        }
    }

    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        self.recent.remove(slab, id);
    }

    fn moved(&mut self, slab: &mut Slab, _: ItemId, to: ItemId) {
        self.recent.moved(slab, to);
    }

    fn evict(&mut self, slab: &mut Slab, _: Shortage) -> Option<ItemId> {
        let oldest = self.recent.back()?;
        self.recent.remove(slab, oldest);
        Some(oldest)
    }
}
