//! Loads items into the CPU cache ahead of their use.

use super::super::cpu_cache::fetch;
use super::super::item::ItemId;
use super::Shard;
use crate::hash::KeyHash;

/// Maximum keys per [`Shard::prefetch`]: a few more than the loads a CPU core can have in flight.
pub const PREFETCHED_MAX: usize = 16;

impl Shard {
    /// Loads the items of these keys into the CPU cache ahead of their lookups. Changes nothing.
    ///
    /// A lookup is a chain of dependent loads that may each miss the cache: table, slot, page,
    /// item. Sequential lookups stall on each miss in turn. Running many chains back to back lets
    /// the CPU overlap them (Chen, Ailamaki, Gibbons and Mowry, "Improving hash join performance
    /// through prefetching", 2004). Plain loads suffice; no prefetch instructions are needed.
    ///
    /// Ignores keys beyond the first [`PREFETCHED_MAX`].
    pub fn prefetch(&self, hashes: &[KeyHash]) {
        fetch(&self.slab, self.guesses(hashes));
    }

    /// The same without the values.
    pub fn prefetch_heads(&self, hashes: &[KeyHash]) {
        std::hint::black_box(
            self.guesses(hashes)
                .fold(0, |seen, id| seen ^ self.slab[id].state()),
        );
    }

    #[inline]
    fn guesses(&self, hashes: &[KeyHash]) -> impl Iterator<Item = ItemId> {
        let mut ids = [None; PREFETCHED_MAX];
        for (id, hash) in ids.iter_mut().zip(hashes) {
            *id = self.partitions.guess(*hash);
        }
        ids.into_iter().flatten()
    }

    /// Like [`Shard::prefetch`], with what a write needs of each key's partition.
    pub fn prefetch_for_writes(&self, hashes: &[KeyHash]) {
        for &hash in hashes {
            std::hint::black_box((
                self.floors.floor(hash.partition()),
                self.partitions.digest_for(hash),
            ));
        }
        self.prefetch(hashes);
    }
}
