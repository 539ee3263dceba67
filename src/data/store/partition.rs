//! The partitions of one core: their tables and their digests.
//!
//! The caller must route each key to its core. A hash of another core's partition trips a debug
//! assertion; in release builds it is still memory-safe.

use std::cell::Cell;
use std::mem::size_of;

use super::digest::Digest;
use super::directory::{Part, Tables};
use super::item::{Item, ItemId};
use super::memory::malloc_charge;
use super::slab::Slab;
use super::span::{POSITIONS_PER_PARTITION, Position, Span};
use crate::hash::{CoreCount, CoreId, KeyHash, PARTITION_COUNT, PartitionId};

/// The tables and digests of all partitions of a core.
pub(super) struct Partitions {
    tables: Box<[Tables]>,
    digests: Box<[Digest]>,
    cores: CoreCount,
    core: CoreId,
    table_bytes: usize,
    /// The items of the largest partition; `None` from when it shrinks until somebody asks.
    largest_len: Cell<Option<usize>>,
}

impl Partitions {
    pub(super) fn new(cores: CoreCount, core: CoreId) -> Self {
        // Rounded up, so that every partition id has a place, ours or not.
        let owned = PARTITION_COUNT.div_ceil(cores.get());
        Self {
            tables: (0..owned).map(|_| Tables::default()).collect(),
            digests: vec![Digest::default(); owned].into_boxed_slice(),
            cores,
            core,
            table_bytes: 0,
            largest_len: Cell::new(None),
        }
    }

    /// The item of `key`, if it is here.
    #[inline(always)]
    pub(super) fn find<'a>(
        &self,
        slab: &'a Slab,
        hash: KeyHash,
        key: &[u8],
    ) -> Option<(ItemId, Item<'a>)> {
        self.tables[self.place_for(hash)]
            .get(hash)
            .find(slab, hash, key)
    }

    /// The likely item for a hash that this core owns. Reads no item.
    #[inline]
    pub(super) fn guess(&self, hash: KeyHash) -> Option<ItemId> {
        self.tables[self.place_for(hash)].get(hash).guess(hash)
    }

    /// The digest of the partition of a hash that this core owns.
    #[inline]
    pub(super) fn digest_for(&self, hash: KeyHash) -> Digest {
        self.digests[self.place_for(hash)]
    }

    /// Adds an item whose key is not present yet.
    pub(super) fn insert(&mut self, slab: &Slab, hash: KeyHash, id: ItemId) {
        let at = self.place_for(hash);
        self.tables[at].insert(slab, hash, id, &mut self.table_bytes);
        if let Some(largest) = self.largest_len.get_mut() {
            *largest = self.tables[at].len().max(*largest);
        }
        self.update_digests(at, hash, Digest::default(), slab.item(id).digest(hash));
    }

    /// Removes an item, which must be present.
    pub(super) fn remove(&mut self, slab: &Slab, hash: KeyHash, id: ItemId) {
        let at = self.place_for(hash);
        self.update_digests(at, hash, slab.item(id).digest(hash), Digest::default());
        let largest = self.largest_len.get_mut();
        largest.take_if(|len| *len == self.tables[at].len());
        self.tables[at].remove(slab, hash, id, &mut self.table_bytes);
    }

    /// Updates the digests after an overwrite.
    #[inline(always)]
    pub(super) fn replaced(&mut self, hash: KeyHash, old: Digest, new: Digest) {
        self.update_digests(self.place_for(hash), hash, old, new);
    }

    /// The digest of a span. Reads only the items of tables that are partly in it.
    pub(super) fn digest(&self, slab: &Slab, span: Span) -> Digest {
        if span.is_whole() && self.owns(span.partition()) {
            return self.digests[span.partition().place(self.cores)];
        }
        let of_item = |id| slab.item(id).digest(slab[id].hash());
        let digests = self.parts(span).map(|part| match part.digest {
            Some(digest) if covers(span, &part) => digest,
            _ => ids_in(slab, span, &part)
                .map(of_item)
                .fold(Digest::default(), Digest::with),
        });
        digests.fold(Digest::default(), Digest::with)
    }

    /// This core's items whose key hash matches in the 48 bits that replicas compare.
    pub(super) fn with_hash(&self, slab: &Slab, hash: KeyHash) -> impl Iterator<Item = ItemId> {
        let tables = self.tables_of(hash.partition()).into_iter();
        tables.flat_map(move |tables| tables.get(hash).with_hash(slab, hash))
    }

    /// Updates the id of a moved item.
    pub(super) fn moved(&mut self, hash: KeyHash, from: ItemId, to: ItemId) {
        self.tables[self.place_for(hash)].moved(hash, from, to);
    }

    /// Every item of a span, in no particular order.
    pub(super) fn ids(&self, slab: &Slab, span: Span) -> impl Iterator<Item = ItemId> {
        self.parts(span)
            .flat_map(move |part| ids_in(slab, span, &part))
    }

    /// Loads the keys of a span's tables into the CPU cache.
    pub(super) fn fetch_keys(&self, slab: &Slab, span: Span) {
        self.parts(span)
            .for_each(|part| part.table.fetch_keys(slab));
    }

    /// How many items a span holds. Reads only the items of tables that are partly in it.
    pub(super) fn len(&self, slab: &Slab, span: Span) -> usize {
        if span.is_whole() {
            return self.tables_of(span.partition()).map_or(0, Tables::len);
        }
        let lens = self.parts(span).map(|part| match covers(span, &part) {
            true => part.table.len(),
            false => ids_in(slab, span, &part).count(),
        });
        lens.sum()
    }

    /// How many items the largest partition holds. Walks the partitions only after that has shrunk.
    pub(super) fn largest_len(&self) -> usize {
        let walk = || self.tables.iter().map(Tables::len).max().unwrap_or(0);
        let len = self.largest_len.get().unwrap_or_else(walk);
        debug_assert_eq!(len, walk());
        self.largest_len.set(Some(len));
        len
    }

    /// The span from a position to the end of its table, and how many items that table has.
    pub(super) fn step_from(&self, start: Position) -> Option<(Span, usize)> {
        let (partition, offset) = (start.partition()?, start.offset());
        let part = self.tables_of(partition).map(|tables| tables.part(offset));
        let (end, len) = part.map_or((POSITIONS_PER_PARTITION, 0), |part| {
            (part.offsets.end, part.table.len())
        });
        Some((Span::new(partition, offset..end)?, len))
    }

    /// The memory that the tables use beyond [`Self::bytes_fixed`].
    #[inline]
    pub(super) fn table_bytes(&self) -> usize {
        self.table_bytes
    }

    /// The memory used when all tables are empty.
    pub(super) fn bytes_fixed(&self) -> usize {
        malloc_charge(self.tables.len() * size_of::<Tables>())
            + malloc_charge(self.digests.len() * size_of::<Digest>())
    }

    /// The tables of one partition; none if another core owns it.
    fn tables_of(&self, partition: PartitionId) -> Option<&Tables> {
        self.owns(partition)
            .then(|| &self.tables[partition.place(self.cores)])
    }

    /// The tables that have positions of a span, in order.
    fn parts(&self, span: Span) -> impl Iterator<Item = Part<'_>> {
        let (tables, mut left) = (self.tables_of(span.partition()), span.offsets());
        std::iter::from_fn(move || {
            let part = tables?.part(left.next()?);
            left.start = part.offsets.end;
            Some(part)
        })
    }

    #[inline]
    fn update_digests(&mut self, at: usize, hash: KeyHash, old: Digest, new: Digest) {
        self.digests[at] = self.digests[at].without(old).with(new);
        self.tables[at].update_digest(hash, old, new);
    }

    #[inline]
    fn place_for(&self, hash: KeyHash) -> usize {
        debug_assert!(self.owns(hash.partition()), "the partition of another core");
        hash.partition().place(self.cores)
    }

    fn owns(&self, partition: PartitionId) -> bool {
        partition.core(self.cores) == self.core
    }
}

fn covers(span: Span, part: &Part<'_>) -> bool {
    span.offsets().start <= part.offsets.start && part.offsets.end <= span.offsets().end
}

/// The items of one table that are in a span.
fn ids_in<'s, 't>(
    slab: &'s Slab,
    span: Span,
    part: &Part<'t>,
) -> impl Iterator<Item = ItemId> + use<'s, 't> {
    let is_covered = covers(span, part);
    let ids = part.table.ids();
    ids.filter(move |&id| is_covered || span.contains(slab[id].hash()))
}

#[cfg(test)]
mod tests {
    use super::super::table::Table;
    use super::*;

    #[test]
    fn a_partition_takes_no_more_than_a_table() {
        assert_eq!(size_of::<Tables>(), size_of::<Table>());
    }

    #[test]
    fn every_hash_of_every_core_has_a_table() {
        for count in [1, 3, 64, CoreCount::MAX] {
            let cores = CoreCount::new(count).unwrap();
            for partition in PartitionId::all().take(66) {
                let partitions = Partitions::new(cores, partition.core(cores));
                let hash = KeyHash((partition.index() as u64) << 52);
                assert!(partitions.place_for(hash) < partitions.tables.len());
            }
        }
    }
}
