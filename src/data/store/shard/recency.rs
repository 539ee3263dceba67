//! What a shard tells its co-owners about reads and evictions, so that all of them evict the same items.
//!
//! A hit is noted if it changes the item's standing with the eviction policy, or is its first in an
//! epoch of that policy. Few hits of a hot item are either, and a co-owner may take more writes, so a
//! sample of all reads is noted too. So are the reads that matter to the hit ratio curve.

use super::super::eviction::{Heat, Policy};
use super::super::item::ItemId;
use super::Shard;
use crate::clock::{Origin, Version};
use crate::hash::KeyHash;

/// Maximum hits noted between two calls of [`Shard::take_hits`]. Further ones are dropped.
const HITS_MAX: usize = 1 << 14;

/// The fewest uses for which every policy spares an item once.
const PRESUMED_USES: usize = 2;

/// At most 1/N of a shard is presumed used. More would push out the items that are known to be.
const PRESUMED_SHARE: usize = 4;

impl Shard {
    /// Starts or stops noting hits for co-owners.
    pub fn share_hits(&mut self, shares: bool) {
        let hits = self.hits.take();
        self.hits = shares.then(|| hits.unwrap_or_else(|| Vec::with_capacity(HITS_MAX)));
    }

    /// Notes a hit for the key's co-owners.
    #[inline]
    pub fn note_hit(&mut self, hash: KeyHash) {
        match &mut self.hits {
            Some(hits) if hits.len() < HITS_MAX => hits.push(hash),
            Some(_) => self.stats.hits_unshared += 1,
            None => {}
        }
    }

    /// Whether any hit was noted since the last [`Shard::take_hits`].
    #[inline]
    pub fn has_hits(&self) -> bool {
        self.hits.as_ref().is_some_and(|hits| !hits.is_empty())
    }

    /// Notes for the key's co-owners that an item is about to go for lack of room.
    #[inline]
    pub(super) fn note_victim(&mut self, hash: KeyHash, id: ItemId) {
        if self.hits.is_some() && self.victims.len() < HITS_MAX {
            let item = self.slab.item(id);
            self.victims.push((hash, item.version(), item.origin()));
        }
    }

    /// Whether any was noted since the last [`Shard::take_victims`].
    #[inline]
    pub fn has_victims(&self) -> bool {
        !self.victims.is_empty()
    }

    /// Takes the key hashes and stamps of the noted victims.
    pub fn take_victims(&mut self) -> impl Iterator<Item = (KeyHash, Version, Origin)> {
        self.victims.drain(..)
    }

    /// Takes the noted hits, the oldest first.
    pub fn take_hits(&mut self) -> impl Iterator<Item = KeyHash> {
        self.hits.iter_mut().flat_map(|hits| hits.drain(..))
    }

    /// Counts a use of the item that was no [`Shard::get`], such as a hit on another owner.
    pub fn touch(&mut self, hash: KeyHash) {
        let found = self.partitions.with_hash(&self.slab, hash).next();
        match found.filter(|&id| !self.slab[id].is_tombstone()) {
            Some(id) => self.touch_item(hash, id),
            None if self.curve.samples(hash) => self.curve.touch(hash, None),
            None => {}
        }
    }

    pub(super) fn touch_item(&mut self, hash: KeyHash, id: ItemId) {
        if self.is_evictable(id) {
            let group = self.group_of(id);
            self.groups[group].policy.access(&mut self.slab, id);
            if self.curve.samples(hash) {
                self.curve.touch(hash, Some(self.sampled_value(id)));
            }
        }
    }

    /// Gives a transferred item the standing and the age that it had at its source.
    pub fn set_heat(&mut self, hash: KeyHash, key: &[u8], heat: Heat) {
        if let Some((id, _)) = self.partitions.find(&self.slab, hash, key)
            && self.is_evictable(id)
        {
            let group = self.group_of(id);
            self.groups[group].policy.set_heat(&mut self.slab, id, heat);
        }
    }

    /// Counts a new item as used if its partition is still being copied. The key may be hot on the
    /// other owners, and the copy will not say so, because it skips what this owner has. If the key
    /// is cold, they evict it.
    #[inline]
    pub fn presume_used(&mut self, hash: KeyHash, key: &[u8]) {
        if self.floors.horizon(hash.partition()).is_none() {
            self.presume_used_in_copy(hash, key);
        }
    }

    #[cold]
    fn presume_used_in_copy(&mut self, hash: KeyHash, key: &[u8]) {
        if self.presumed_bytes < self.bytes_max / PRESUMED_SHARE
            && let Some((id, _)) = self.partitions.find(&self.slab, hash, key)
            && self.is_evictable(id)
            && self.heat(id) == Heat::UNKNOWN
        {
            // Under a limit on items, each takes at least its share of the bytes.
            let charge = self.slab.item(id).charge();
            self.presumed_bytes += charge.max(self.bytes_max / self.items_max);
            let group = self.group_of(id);
            for _ in 0..PRESUMED_USES {
                self.groups[group].policy.access(&mut self.slab, id);
            }
        }
    }

    /// Gives [`Shard::presume_used`] its whole share again. Call it when all partitions are copied.
    pub fn reset_presumed(&mut self) {
        self.presumed_bytes = 0;
    }

    pub(super) fn heat(&self, id: ItemId) -> Heat {
        match self.is_evictable(id) {
            true => self.groups[self.group_of(id)].policy.heat(&self.slab[id]),
            false => Heat::UNKNOWN,
        }
    }

    pub(super) fn is_evictable(&self, id: ItemId) -> bool {
        !self.slab[id].is_tombstone() && !self.slab[id].is_kept()
    }
}
