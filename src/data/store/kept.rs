//! Items that are kept from eviction, such as locks, and their tombstones.
//!
//! A write can ask for its item to be kept ([`Attributes::is_kept`](super::Attributes::is_kept)).
//! The eviction policy never sees such an item, but it can be deleted, overwritten or expire as
//! usual. Expiry also leaves a tombstone, with the item's version. Otherwise an older value could
//! reappear from an owner that missed the write.
//!
//! Limits: 1/[`KEPT_SHARE`] of the shard's item and byte limits. Further items are stored as
//! ordinary ones and counted ([`ShardStats::unkept`](super::ShardStats::unkept)). Tombstones have a
//! separate, equal byte limit, so held locks never displace the tombstones of released ones. Over
//! that limit the oldest are purged. A 1 GiB shard sustains about 3,000 locks a second.

use super::block::Block;
use super::item::{Item, ItemId};
use super::list::List;
use super::slab::Slab;

/// Kept items may use 1/N of the shard's limits.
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
    /// The total charge of the list's items.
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

    /// Follows a change of the shard's byte limit. Items that are kept stay so.
    pub(super) fn set_shard_bytes(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max / KEPT_SHARE;
    }

    /// How many items are kept, tombstones not counted.
    pub(super) fn len(&self) -> usize {
        self.items.list.len()
    }

    /// The number of tombstones of kept items.
    pub(super) fn tombstones(&self) -> usize {
        self.tombstones.list.len()
    }

    /// Whether there is room to keep an item of `charge` bytes that overwrites `replaced`.
    pub(super) fn has_room(&self, charge: usize, replaced: Option<Item<'_>>) -> bool {
        let replaced = replaced.filter(|item| item.is_kept() && !item.is_tombstone());
        let (freed, freed_bytes) = replaced.map_or((0, 0), |item| (1, item.charge()));
        // Items grow when they are made stale, which can take them beyond the bound.
        let bytes_left = self
            .bytes_max
            .saturating_sub(self.items.bytes - freed_bytes);
        self.len() - freed < self.items_max && charge <= bytes_left
    }

    /// The oldest tombstone, if it must be purged to fit a new one of `charge` bytes.
    pub(super) fn surplus(&self, charge: usize) -> Option<ItemId> {
        let is_over = self.tombstones.bytes + charge > self.bytes_max;
        self.tombstones.list.front().filter(|_| is_over)
    }

    /// The victim of last resort: the oldest tombstone, or else the oldest item.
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

    /// Removes an item, which must be present.
    pub(super) fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        let group = self.group_of(&slab[id]);
        group.bytes -= slab.item(id).charge();
        group.list.remove(slab, id);
    }

    /// Relinks an item that has moved to `id`.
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
