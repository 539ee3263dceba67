//! One hash table of ids.
//!
//! A slot takes 4 bytes plus hashbrown's tag byte. Growing prefetches and rehashes every key, which
//! is quick because tables stay small (see `directory.rs`). A table shrinks when less than an
//! eighth full, and holds no memory when empty.
//!
//! hashbrown takes the position from the low bits of a hash and its tag from the
//! top 7. The top bits are equal within a table and would make every tag the
//! same, so [`spread`] mixes varying bits into them.

use std::hint::black_box;

use hashbrown::HashTable;

use super::item::{Item, ItemId};
use super::memory::malloc_charge;
use super::slab::Slab;
use crate::hash::{KeyHash, SPLITMIX64_STEP};

/// Tables with at most this many slots shrink only when empty.
const SHRINK_PLACES_MIN: usize = 32;

/// Smaller tables grow quickly enough without prefetching.
const FETCH_ITEMS_MIN: usize = 64;

/// Ids of items, found by hash and key.
#[derive(Default)]
pub(super) struct Table {
    ids: HashTable<u32>,
}

impl Table {
    pub(super) fn with_capacity(items: usize) -> Self {
        let ids = HashTable::with_capacity(items);
        Self { ids }
    }

    /// The item of `key`, if it is here.
    #[inline(always)]
    pub(super) fn find<'a>(
        &self,
        slab: &'a Slab,
        hash: KeyHash,
        key: &[u8],
    ) -> Option<(ItemId, Item<'a>)> {
        // The first tag match is nearly always right, and this fast path can be inlined.
        let id = self.guess(hash)?;
        let item = slab.item(id);
        if item.key() == key {
            return Some((id, item));
        }
        self.search(slab, hash, key).map(|id| (id, slab.item(id)))
    }

    #[cold]
    fn search(&self, slab: &Slab, hash: KeyHash, key: &[u8]) -> Option<ItemId> {
        let found = self
            .ids
            .find(spread(hash), |&id| slab[ItemId(id)].key() == key);
        found.copied().map(ItemId)
    }

    /// The likely item for this hash, by tag alone. Reads no item.
    #[inline]
    pub(super) fn guess(&self, hash: KeyHash) -> Option<ItemId> {
        let first = self.ids.find(spread(hash), |_| true);
        first.copied().map(ItemId)
    }

    /// The items whose key hash matches in the 48 bits that replicas compare.
    pub(super) fn with_hash(&self, slab: &Slab, hash: KeyHash) -> impl Iterator<Item = ItemId> {
        let ids = self.ids.iter_hash(spread(hash)).copied().map(ItemId);
        ids.filter(move |&id| slab.item(id).has(hash))
    }

    /// Adds an item whose key is not present yet.
    pub(super) fn insert(&mut self, slab: &Slab, hash: KeyHash, id: ItemId) {
        let hasher = |&id: &u32| spread(slab[ItemId(id)].hash());
        if self.ids.len() == self.ids.capacity() && self.ids.len() >= FETCH_ITEMS_MIN {
            self.fetch_keys(slab);
        }
        self.ids.insert_unique(spread(hash), id.0, hasher);
    }

    /// Prefetches all keys before a rehash or a sweep. The CPU overlaps many cache misses in this loop, but
    /// only one or two while it works on each item.
    #[cold]
    pub(super) fn fetch_keys(&self, slab: &Slab) {
        let last = |&id: &u32| slab[ItemId(id)].key().last().copied().unwrap_or(0);
        black_box(self.ids.iter().map(last).fold(0, u8::wrapping_add));
    }

    /// Every item with its key's hash.
    pub(super) fn hashed(&self, slab: &Slab) -> Vec<(KeyHash, ItemId)> {
        self.fetch_keys(slab);
        self.ids().map(|id| (slab[id].hash(), id)).collect()
    }

    /// Removes an item, and shrinks the table if few are left.
    pub(super) fn remove(&mut self, slab: &Slab, hash: KeyHash, id: ItemId) {
        let hasher = |&id: &u32| spread(slab[ItemId(id)].hash());
        if let Ok(entry) = self.ids.find_entry(spread(hash), |&other| other == id.0) {
            entry.remove();
        }
        // Not `capacity()`, which drops as removals leave deleted markers behind.
        let (len, places) = (self.ids.len(), self.ids.num_buckets());
        if len == 0 {
            self.ids = HashTable::new();
        } else if places > SHRINK_PLACES_MIN && len < places / 8 {
            self.ids.shrink_to(2 * len, hasher);
        }
    }

    /// Updates the id of a moved item.
    pub(super) fn moved(&mut self, hash: KeyHash, from: ItemId, to: ItemId) {
        match self.ids.find_mut(spread(hash), |&id| id == from.0) {
            Some(id) => *id = to.0,
            None => unreachable!("an item that is in no table"),
        }
    }

    /// Every item, in no particular order.
    pub(super) fn ids(&self) -> impl Iterator<Item = ItemId> {
        self.ids.iter().copied().map(ItemId)
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    /// The table's heap usage.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        malloc_charge(self.ids.allocation_size())
    }
}

/// The hash given to hashbrown, from the 48 bits that replicas compare. The top bits of a product
/// depend on all of them.
#[inline]
fn spread(hash: KeyHash) -> u64 {
    (hash.0 >> 16).wrapping_mul(SPLITMIX64_STEP)
}

#[cfg(test)]
mod tests {
    use super::super::slab::tests::add;
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn tags_and_positions_vary_within_a_table() {
        let mut tags = HashSet::new();
        let mut positions = HashSet::new();
        for key in 0..100_000_u32 {
            let hash = KeyHash(KeyHash::of(&key.to_le_bytes()).0 >> 31 | 7 << 52);
            let spread = spread(hash);
            tags.insert(spread >> 57);
            positions.insert(spread & 1023);
        }
        assert_eq!((tags.len(), positions.len()), (128, 1024));
    }

    #[test]
    fn bits_that_replicas_do_not_compare_do_not_matter() {
        assert_eq!(
            spread(KeyHash(0x1234_5678_9ABC_0000)),
            spread(KeyHash(0x1234_5678_9ABC_FFFF))
        );
    }

    #[test]
    fn keys_with_one_hash_are_told_apart() {
        let (mut slab, mut table) = (Slab::default(), Table::default());
        // As many as fit before the table grows and finds the true hashes.
        let hash = KeyHash(42 << 30);
        let ids: Vec<_> = (0..3).map(|n| add(&mut slab, n, None)).collect();
        ids.iter().for_each(|&id| table.insert(&slab, hash, id));
        let find = |table: &Table, n: u64| Some(table.find(&slab, hash, &n.to_le_bytes())?.0);
        for (n, &id) in (0..3_u64).zip(&ids) {
            assert_eq!(find(&table, n), Some(id));
        }
        assert_eq!(find(&table, 3), None);
        table.remove(&slab, hash, ids[1]);
        assert_eq!(find(&table, 1), None);
        assert_eq!(find(&table, 2), Some(ids[2]));
    }
}
