//! Tombstones that are past their time, but wait for their partition's [horizon](crate::store::floors).

use crate::store::item::ItemId;
use crate::store::list::List;
use crate::store::slab::Slab;

/// The eviction state of an overdue tombstone. Other tombstones have state 0.
const OVERDUE: u8 = 1;

/// The overdue tombstones, about the oldest first. They are not in the timing wheel.
#[derive(Default)]
pub(in crate::store) struct Overdue {
    list: List,
    bytes: usize,
    /// How many have not been checked since [`Overdue::recheck`].
    unchecked: usize,
}

impl Overdue {
    #[inline]
    pub(in crate::store) fn contains(slab: &Slab, id: ItemId) -> bool {
        slab[id].is_tombstone() && slab[id].state() == OVERDUE
    }

    pub(in crate::store) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::store) fn oldest(&self) -> Option<ItemId> {
        self.list.front()
    }

    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    pub(super) fn recheck(&mut self) {
        self.unchecked = self.list.len();
    }

    /// The next one to check, which the caller must remove or move to the back.
    pub(in crate::store) fn next_unchecked(&mut self) -> Option<ItemId> {
        let next = self.list.front().filter(|_| self.unchecked > 0);
        self.unchecked = next.map_or(0, |_| self.unchecked - 1);
        next
    }

    pub(in crate::store) fn has_unchecked(&self) -> bool {
        self.unchecked > 0
    }

    pub(super) fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        slab[id].set_state(OVERDUE);
        self.bytes += slab.item(id).charge();
        self.list.push_back(slab, id);
    }

    pub(super) fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        self.bytes -= slab.item(id).charge();
        self.list.remove(slab, id);
    }

    pub(super) fn moved(&mut self, slab: &mut Slab, id: ItemId) {
        self.list.moved(slab, id);
    }

    pub(in crate::store) fn move_to_back(&mut self, slab: &mut Slab, id: ItemId) {
        self.list.remove(slab, id);
        self.list.push_back(slab, id);
    }
}
