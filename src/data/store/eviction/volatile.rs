//! The `volatile-` form of a policy, named as in Redis: items without a TTL are evicted last.
//!
//! Each class of items has its own instance of the policy. An item's class must not change while it
//! is tracked, so an overwrite that adds or drops the TTL removes it and inserts it again.

use super::super::block::Block;
use super::super::item::ItemId;
use super::super::memory::malloc_charge;
use super::super::slab::Slab;
use super::{EvictionPolicy, Evictor, Heat, Policy, Shortage};

/// The items with a TTL, and those without.
pub(in super::super) struct Volatile {
    expiring: Evictor,
    persistent: Evictor,
}

impl Volatile {
    /// Either class may come to hold nearly all `items`.
    pub(super) fn new(policy: EvictionPolicy, items: usize) -> Self {
        Self {
            expiring: Evictor::new(policy, items),
            persistent: Evictor::new(policy, items),
        }
    }

    pub(super) fn scale_down(&mut self, items: usize) {
        self.expiring.scale_down(items);
        self.persistent.scale_down(items);
    }

    /// Like [`Policy::evict`], among the items without a TTL.
    pub(in super::super) fn evict_persistent(
        &mut self,
        slab: &mut Slab,
        shortage: Shortage,
    ) -> Option<ItemId> {
        self.persistent.evict(slab, shortage)
    }

    fn class_of(&mut self, item: &Block) -> &mut Evictor {
        match item.is_persistent() {
            true => &mut self.persistent,
            false => &mut self.expiring,
        }
    }
}

// Never inlined, so that the paths of the plain policies stay as short as without this one.
impl Policy for Volatile {
    #[inline(never)]
    fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        self.class_of(&slab[id]).insert(slab, id);
    }

    #[inline(never)]
    fn access(&mut self, slab: &mut Slab, id: ItemId) -> bool {
        self.class_of(&slab[id]).access(slab, id)
    }

    #[inline(never)]
    fn heat(&self, item: &Block) -> Heat {
        match item.is_persistent() {
            true => self.persistent.heat(item),
            false => self.expiring.heat(item),
        }
    }

    fn set_heat(&mut self, slab: &mut Slab, id: ItemId, heat: Heat) {
        self.class_of(&slab[id]).set_heat(slab, id, heat);
    }

    fn evicted_elsewhere(&mut self, slab: &Slab, id: ItemId) {
        self.class_of(&slab[id]).evicted_elsewhere(slab, id);
    }

    #[inline(never)]
    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        self.class_of(&slab[id]).remove(slab, id);
    }

    #[inline(never)]
    fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId) {
        self.class_of(&slab[to]).moved(slab, from, to);
    }

    #[inline(never)]
    fn resized(&mut self, slab: &Slab, id: ItemId, old_weight: usize) {
        self.class_of(&slab[id]).resized(slab, id, old_weight);
    }

    #[inline(never)]
    fn evict(&mut self, slab: &mut Slab, shortage: Shortage) -> Option<ItemId> {
        (self.expiring.evict(slab, shortage)).or_else(|| self.persistent.evict(slab, shortage))
    }

    fn bytes(&self) -> usize {
        malloc_charge(size_of::<Self>()) + self.expiring.bytes() + self.persistent.bytes()
    }

    fn untouched_bytes(&self) -> usize {
        self.expiring.untouched_bytes() + self.persistent.untouched_bytes()
    }
}
