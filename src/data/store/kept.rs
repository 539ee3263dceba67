//! Items that are kept from eviction, such as locks, and their tombstones.
//!
//! A write says whether its item is to be kept ([`Attributes::is_kept`](super::Attributes::is_kept)). The eviction
//! policy never sees such an item. It ends like any other when it is deleted, overwritten or expires, and leaves a tombstone
//! also when it expires, under its own version: an owner that missed the item may hold an older one, which would show again.
//!
//! Bounds: one in [`KEPT_SHARE`] of the items and of the bytes that a shard may hold. Beyond them an item that is to be
//! kept is stored like any other, and counted ([`ShardStats::unkept`](super::ShardStats::unkept)). Tombstones may take as many
//! bytes again, so locks that are held never push out those that say which were released; beyond that the oldest go. In a shard
//! of 1 GiB there is room for those of some 3,000 locks a second.

use super::block::Block;
use super::item::{Item, ItemId};
use super::list::List;
use super::slab::Slab;

/// Kept items are at most one in so many.
const KEPT_SHARE: usize = 10;

/// The kept items of a shard. See the module's comment.
pub(super) struct Kept {
    /// The oldest first.
    items: Group,
    tombstones: Group,
    items_max: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct Group {
    list: List,
    /// What its items are charged for.
    bytes: usize,
}

impl Kept {
    /// For a shard with these bounds.
    pub(super) fn new(items_max: usize, bytes_max: usize) -> Self {
        Self {
            items: Group::default(),
            tombstones: Group::default(),
            items_max: items_max / KEPT_SHARE,
            bytes_max: bytes_max / KEPT_SHARE,
        }
    }

    /// How many items are kept, tombstones not counted.
    pub(super) fn len(&self) -> usize {
        self.items.list.len()
    }

    /// How many tombstones of such items there are.
    pub(super) fn tombstones(&self) -> usize {
        self.tombstones.list.len()
    }

    /// Whether an item that takes `charge` bytes may be kept, in place of what its key holds.
    pub(super) fn has_room(&self, charge: usize, replaced: Option<Item<'_>>) -> bool {
        let replaced = replaced.filter(|item| item.is_kept() && !item.is_tombstone());
        let (freed, freed_bytes) = replaced.map_or((0, 0), |item| (1, item.charge()));
        // Items grow when they are made stale, which can take them beyond the bound.
        let bytes_left = self
            .bytes_max
            .saturating_sub(self.items.bytes - freed_bytes);
        self.len() - freed < self.items_max && charge <= bytes_left
    }

    /// The oldest tombstone, if it has to go for another one that takes `charge` bytes.
    pub(super) fn surplus(&self, charge: usize) -> Option<ItemId> {
        let is_over = self.tombstones.bytes + charge > self.bytes_max;
        self.tombstones.list.front().filter(|_| is_over)
    }

    /// What goes first when a shard has nothing else left to make room with.
    pub(super) fn oldest(&self) -> Option<ItemId> {
        let tombstone = self.tombstones.list.front();
        tombstone.or_else(|| self.items.list.front())
    }

    /// Adds an item that is in no list.
    pub(super) fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        let group = self.group_of(&slab[id]);
        group.bytes += slab.item(id).charge();
        group.list.push_back(slab, id);
    }

    /// Takes out an item that is here.
    pub(super) fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        let group = self.group_of(&slab[id]);
        group.bytes -= slab.item(id).charge();
        group.list.remove(slab, id);
    }

    /// An item that is here has moved to `id`.
    pub(super) fn moved(&mut self, slab: &mut Slab, id: ItemId) {
        self.group_of(&slab[id]).list.moved(slab, id);
    }

    fn group_of(&mut self, item: &Block) -> &mut Group {
        match item.is_tombstone() {
            true => &mut self.tombstones,
            false => &mut self.items,
        }
    }
}
