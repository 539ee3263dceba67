//! Intrusive doubly linked lists of items.
//!
//! Every item is in at most one list at a time: its policy's, the queue of tombstones, or
//! one of those for kept items. All operations are O(1) and allocate nothing.

use super::item::ItemId;
use super::slab::Slab;

/// A list of items; the links are in their headers.
#[derive(Clone, Copy, Default)]
pub(super) struct List {
    front: ItemId,
    back: ItemId,
    len: u32,
}

impl List {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(super) fn front(&self) -> Option<ItemId> {
        self.front.some()
    }

    #[inline]
    pub(super) fn back(&self) -> Option<ItemId> {
        self.back.some()
    }

    /// Adds an item that is in no list.
    #[inline]
    pub(super) fn push_front(&mut self, slab: &mut Slab, id: ItemId) {
        let item = &mut slab[id];
        item.set_prev(ItemId::NONE);
        item.set_next(self.front);
        match self.front.some() {
            Some(front) => slab[front].set_prev(id),
            None => self.back = id,
        }
        self.front = id;
        self.len += 1;
    }

    /// Adds an item that is in no list.
    #[inline]
    pub(super) fn push_back(&mut self, slab: &mut Slab, id: ItemId) {
        let item = &mut slab[id];
        item.set_prev(self.back);
        item.set_next(ItemId::NONE);
        match self.back.some() {
            Some(back) => slab[back].set_next(id),
            None => self.front = id,
        }
        self.back = id;
        self.len += 1;
    }

    /// Adds an item that is in no list, in front of one that is in this list.
    pub(super) fn insert_before(&mut self, slab: &mut Slab, id: ItemId, next: ItemId) {
        let prev = slab[next].prev();
        slab[id].set_prev(prev);
        slab[id].set_next(next);
        self.moved(slab, id);
        self.len += 1;
    }

    /// Relinks an item of this list that has moved to `id` with its links intact.
    #[inline]
    pub(super) fn moved(&mut self, slab: &mut Slab, id: ItemId) {
        let (prev, next) = (slab[id].prev(), slab[id].next());
        match prev.some() {
            Some(prev) => slab[prev].set_next(id),
            None => self.front = id,
        }
        match next.some() {
            Some(next) => slab[next].set_prev(id),
            None => self.back = id,
        }
    }

    /// Unlinks an item, which must be in this list.
    #[inline(always)]
    pub(super) fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        let (prev, next) = (slab[id].prev(), slab[id].next());
        match prev.some() {
            Some(prev) => slab[prev].set_next(next),
            None => self.front = next,
        }
        match next.some() {
            Some(next) => slab[next].set_prev(prev),
            None => self.back = prev,
        }
        self.len -= 1;
    }
}
