//! Counts the uses of items that are no reads of this shard: those on co-owners, and presumed ones.

use super::super::eviction::Policy;
use super::super::heat::Heat;
use super::super::item::ItemId;
use super::Shard;
use crate::hash::KeyHash;

/// With so many uses every policy spares an item, and LFU ranks it above one that was read once.
const PRESUMED_USES: usize = 2;

impl Shard {
    /// Notes a hit for the key's co-owners.
    #[inline]
    pub fn note_hit(&mut self, hash: KeyHash) {
        if !self.recency.note_hit(hash) {
            self.stats.hits_unshared += 1;
        }
    }

    /// Counts a use of the item that was no [`Shard::get`], such as a hit on another owner.
    pub fn touch(&mut self, hash: KeyHash) {
        let found = self.partitions.with_hash(&self.slab, hash).next();
        match found.filter(|&id| !self.slab[id].is_tombstone()) {
            Some(id) => _ = self.touch_item(hash, id),
            None if self.curve.samples(hash) => self.curve.touch(hash, None),
            None => {}
        }
    }

    /// Returns whether that is news to the policy.
    pub(super) fn touch_item(&mut self, hash: KeyHash, id: ItemId) -> bool {
        if !self.slab[id].is_evictable() {
            return false;
        }
        let group = self.inventory.group_of(&self.slab, id);
        let is_news = self.inventory.policy(group).access(&mut self.slab, id);
        if self.curve.samples(hash) {
            self.curve
                .touch(hash, Some(self.inventory.sampled_value(&self.slab, id)));
        }
        is_news
    }

    /// Gives a transferred item the standing and the age that it had at its source.
    pub fn set_heat(&mut self, hash: KeyHash, key: &[u8], heat: Heat) {
        if let Some((id, _)) = self.partitions.find(&self.slab, hash, key)
            && self.slab[id].is_evictable()
        {
            let group = self.inventory.group_of(&self.slab, id);
            self.inventory
                .policy(group)
                .set_heat(&mut self.slab, id, heat);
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
        if self.recency.may_presume(self.limits.bytes_max())
            && let Some((id, _)) = self.partitions.find(&self.slab, hash, key)
            && self.slab[id].is_evictable()
            && self.inventory.heat(&self.slab, id) == Heat::UNKNOWN
        {
            // Under a limit on items, each takes at least its share of the bytes.
            let charge = self.slab.item(id).charge();
            self.recency
                .count_presumed(charge.max(self.limits.bytes_max() / self.limits.items_max()));
            let group = self.inventory.group_of(&self.slab, id);
            for _ in 0..PRESUMED_USES {
                self.inventory.policy(group).access(&mut self.slab, id);
            }
        }
    }
}
