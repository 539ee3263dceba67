//! Reads the items of a shard by span or by hash, for listings, repair, snapshots and reports.

use super::cpu_cache::{self, fetch};
use super::digest::Digest;
use super::invalidations::Invalidations;
use super::inventory::Inventory;
use super::item::{ItemId, ItemView, StoredItem};
use super::marks::Fate;
use super::partition::Partitions;
use super::slab::Slab;
use super::span::{Position, Span};
use super::sweeper::SAMPLE_ITEMS;
use crate::clock::UnixMs;
use crate::hash::KeyHash;

/// How many items a scan prefetches at a time.
const FETCHED_AT_ONCE: usize = 64;

/// How many items were looked at, and how many of them a clear or a mark covers.
pub(super) struct Sample {
    pub(super) sampled: usize,
    pub(super) marked: usize,
}

/// A view of a shard's items. It changes nothing, and counts as no use of any item.
#[derive(Clone, Copy)]
pub struct Contents<'a> {
    slab: &'a Slab,
    partitions: &'a Partitions,
    invalidations: &'a Invalidations,
    inventory: &'a Inventory,
}

impl<'a> Contents<'a> {
    #[inline]
    pub(super) fn new(
        slab: &'a Slab,
        partitions: &'a Partitions,
        invalidations: &'a Invalidations,
        inventory: &'a Inventory,
    ) -> Self {
        Self {
            slab,
            partitions,
            invalidations,
            inventory,
        }
    }

    /// Loads the items of up to [`PREFETCHED_MAX`](super::PREFETCHED_MAX) keys into the CPU cache ahead of their lookups.
    #[inline]
    pub fn prefetch(self, hashes: &[KeyHash]) {
        cpu_cache::prefetch(self.slab, self.partitions, hashes);
    }

    /// The same without the values.
    #[inline]
    pub fn prefetch_heads(self, hashes: &[KeyHash]) {
        cpu_cache::prefetch_heads(self.slab, self.partitions, hashes);
    }

    /// The digest of a partition or a span; the empty digest if another core owns it.
    pub fn digest(self, span: impl Into<Span>) -> Digest {
        self.partitions.digest(self.slab, span.into())
    }

    /// The next span of a walk in the order of hashes, and how many items a scan of it looks at:
    /// at most [`TABLE_ITEMS_MAX`](super::TABLE_ITEMS_MAX), give or take a few. `None` at the end.
    #[inline]
    pub fn step_from(self, start: Position) -> Option<(Span, usize)> {
        self.partitions.step_from(start)
    }

    /// Visits every visible item of a partition or a span, in no particular order.
    pub fn scan(self, span: impl Into<Span>, now: UnixMs, mut visit: impl FnMut(ItemView<'_>)) {
        for id in self.ids(span) {
            let item = self.slab.item(id);
            if item.is_visible(now) && self.invalidations.fate_of(&item).is_shown() {
                visit(item.view());
            }
        }
    }

    /// Visits the items that make up a span's digest, including tombstones and expired ones.
    pub fn scan_stored(self, span: impl Into<Span>, mut visit: impl FnMut(StoredItem<'_>)) {
        let ids: Vec<_> = self.ids(span).collect();
        // Prefetch: a partition's items are scattered across memory.
        for ids in ids.chunks(FETCHED_AT_ONCE) {
            fetch(self.slab, ids.iter().copied());
            ids.iter()
                .filter_map(|&id| self.stored(id))
                .for_each(&mut visit);
        }
    }

    /// Like [`Self::scan_stored`], but reads only the key of an item that `is_wanted` rejects.
    #[inline]
    pub fn stored_by_key(
        self,
        span: Span,
        mut is_wanted: impl FnMut(&[u8]) -> bool,
    ) -> impl Iterator<Item = StoredItem<'a>> {
        self.partitions.fetch_keys(self.slab, span);
        let wanted = self
            .ids(span)
            .filter(move |&id| is_wanted(self.slab[id].key()));
        wanted.filter_map(move |id| self.stored(id))
    }

    /// Finds items by key hash, including tombstones and expired ones. Ignores the low 16 bits of
    /// the hash, so other keys may match.
    pub fn stored_with_hash(self, hash: KeyHash) -> impl Iterator<Item = StoredItem<'a>> {
        let ids = self.partitions.with_hash(self.slab, hash);
        ids.filter_map(move |id| self.stored(id))
    }

    /// How many items a span stores. [`Self::scan_stored`] visits all but the cleared ones.
    pub fn stored_len(self, span: impl Into<Span>) -> usize {
        self.partitions.len(self.slab, span.into())
    }

    /// The greatest [`Self::stored_len`] of a partition. Cheap enough for every tick.
    #[inline]
    pub fn largest_partition_len(self) -> usize {
        self.partitions.largest_len()
    }

    /// The key and the memory of each value in a span, in an order unrelated to both. Yields
    /// `None` for a tombstone, a cleared value or a [large one](Self::large_sizes), so that each step is short.
    pub fn sizes(self, span: impl Into<Span>) -> impl Iterator<Item = Option<(&'a [u8], usize)>> {
        self.ids(span).map(move |id| {
            let item = self.slab.item(id);
            let is_shown = !item.is_tombstone() && self.invalidations.fate_of(&item).is_shown();
            (is_shown && item.large().is_none()).then(|| (item.block.key(), item.charge()))
        })
    }

    /// For each item of a span, whether no clear or mark hides it. Yields `None` for a tombstone.
    pub(super) fn shown(self, span: impl Into<Span>) -> impl Iterator<Item = Option<bool>> {
        self.ids(span).map(move |id| {
            let item = self.slab.item(id);
            (!item.is_tombstone()).then(|| self.invalidations.fate_of(&item).is_shown())
        })
    }

    /// The hash and the memory of each value that is stored outside its item, from a place in their
    /// table on. Yields `None` for a vacant place.
    pub fn large_sizes(self, from: usize) -> impl Iterator<Item = Option<(KeyHash, usize)>> {
        self.slab.shared.sizes(from)
    }

    /// The memory of all those values.
    pub fn large_bytes(self) -> usize {
        self.slab.shared.bytes()
    }

    /// The key and the memory of one of them, unless it is cleared.
    pub fn large_item(self, hash: KeyHash) -> Option<(&'a [u8], usize)> {
        let mut items = self
            .partitions
            .with_hash(self.slab, hash)
            .map(|id| self.slab.item(id));
        let item = items
            .find(|item| item.large().is_some() && self.invalidations.fate_of(item).is_shown())?;
        Some((item.block.key(), item.charge()))
    }

    /// Counts the marked items in a sample. It has the same share of each table, because a hash tag
    /// puts similar keys together.
    pub(super) fn sample_marked(self) -> Sample {
        let stored = self.inventory.stored_total().max(SAMPLE_ITEMS);
        let (mut next, mut passed, mut sampled, mut marked) = (Position::START, 0, 0, 0);
        while let Some((span, len)) = self.step_from(next) {
            (next, passed) = (span.end(), passed + len);
            let due = passed * SAMPLE_ITEMS / stored;
            for id in self.ids(span).take(due - sampled) {
                marked += usize::from(self.invalidations.fate_of(&self.slab[id]) != Fate::Kept);
            }
            sampled = due;
        }
        Sample { sampled, marked }
    }

    pub(super) fn ids(self, span: impl Into<Span>) -> impl Iterator<Item = ItemId> {
        self.partitions.ids(self.slab, span.into())
    }

    /// The item as replicas should see it; `None` if it is forgotten.
    #[inline]
    pub(super) fn stored(self, id: ItemId) -> Option<StoredItem<'a>> {
        self.invalidations
            .stored_with(self.slab.item(id), || self.inventory.heat(self.slab, id))
    }
}
