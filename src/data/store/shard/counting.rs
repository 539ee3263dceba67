//! Counts reads and writes in the [accounts](super::super::accounts) and the [curve](super::super::curve).

use super::super::curve::Room;
use super::super::eviction::Policy;
use super::super::item::{ItemId, ItemView};
use super::super::key_counts::{KeyCounts, Keys};
use super::Shard;
use crate::clock::UnixMs;
use crate::hash::KeyHash;
use crate::namespace::{self, Namespace};

/// A slot has 5 bytes, and a table is about two thirds full.
const TABLE_BYTES_PER_ITEM: usize = 8;

impl Shard {
    /// Starts to estimate hit ratios at other sizes. Call it after [`Shard::with_quotas`].
    pub fn start_curve(&mut self) {
        self.curve = self.inventory.new_curve();
    }

    /// [`Shard::get`] for a key that is sampled or may have a namespace.
    #[inline(never)]
    pub(super) fn get_counted(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        now: UnixMs,
    ) -> Option<ItemView<'_>> {
        let found = self.find_visible(hash, key, now);
        let group = self.inventory.count_read(key, found.is_some());
        let policy = self.inventory.policy(group);
        let mut is_news = match found {
            Some((id, true)) => return Some(self.slab.item(id).view()),
            Some((id, false)) => policy.access(&mut self.slab, id),
            None => false,
        };
        if self.curve.samples(hash) {
            let value = found.map(|(id, _)| self.inventory.sampled_value(&self.slab, id));
            is_news |= self.curve.read(hash, value, now);
        }
        if is_news {
            self.note_hit(hash);
        }
        found.map(|(id, _)| self.slab.item(id).view())
    }

    /// Counts writes that a later one has replaced before they were stored.
    pub fn count_writes(&mut self, sets: u32, removes: u32) {
        self.stats.sets += u64::from(sets);
        self.stats.removes += u64::from(removes);
    }

    /// Counts a read that the writes around it have answered.
    pub fn count_read(&mut self, key: &[u8], is_hit: bool) {
        self.stats.gets += 1;
        self.stats.hits += u64::from(is_hit);
        if namespace::may_be_named(key) {
            self.inventory.count_read(key, is_hit);
        }
    }

    /// [`Shard::get`] for a change. It is a use of the item, but only the change knows whether it is a read.
    pub fn get_for_change(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        now: UnixMs,
    ) -> Option<ItemView<'_>> {
        let counted = (self.stats.gets, self.stats.hits);
        let found = self.find_visible(hash, key, now);
        (self.stats.gets, self.stats.hits) = counted;
        let (id, _) = found?;
        if self.touch_item(hash, id) {
            self.note_hit(hash);
        }
        Some(self.slab.item(id).view())
    }

    /// Counts the reads that changes have made in a namespace. Their keys may be of any core.
    pub fn count_lookups(&mut self, namespace: &Namespace, hits: u64, misses: u64) {
        self.stats.gets += hits + misses;
        self.stats.hits += hits;
        self.stats.gets_in_changes += hits + misses;
        self.stats.hits_in_changes += hits;
        (self.inventory).count_reads(&namespace.stored(b"any key"), hits, misses);
    }

    /// Starts the curve anew if the sweep that begins covers most items. Its larger miniatures have keys that no sweep visits.
    pub(super) fn notice_flush(&mut self) {
        let sample = self.contents().sample_marked();
        if 2 * sample.marked > sample.sampled {
            self.stats.flushes += 1;
            if self.curve.keys() > 0 {
                self.start_curve();
            }
        }
    }

    pub fn key_counts(&self) -> &KeyCounts {
        &self.key_counts
    }

    pub fn key_counts_mut(&mut self) -> &mut KeyCounts {
        &mut self.key_counts
    }

    /// The keys that [count here](KeyCounts).
    pub fn keys(&self) -> Keys {
        let has_hidden = self.sweeper.removing_since().is_some();
        (self.key_counts).keys(&self.inventory, self.contents(), has_hidden)
    }

    /// Counts the key of a value that is about to go for lack of room, here or at another owner.
    pub(super) fn count_evicted_key(&mut self, hash: KeyHash, id: ItemId) {
        let key = self.slab[id].key();
        if self.key_counts.has(hash.partition(), key) {
            self.key_counts.evicted += 1;
            self.inventory.count_evicted_key(key);
        }
    }

    /// Tells the curve of a write of a sampled key, which made this item.
    #[inline(never)]
    pub(super) fn sample_write(&mut self, hash: KeyHash, id: ItemId, now: UnixMs) {
        if self.slab[id].is_evictable() {
            let (value, room) = (self.inventory.sampled_value(&self.slab, id), self.room());
            self.curve.write(hash, value, room, now);
        } else {
            self.curve.remove(hash);
        }
    }

    /// The room for evictable values. Their tables grow with them. Tombstones, kept items and
    /// partly used pages would take as much at any size; overdue tombstones would give way.
    fn room(&self) -> Room {
        let policies = self.inventory.groups().own_bytes();
        let values = self.inventory.groups().item_bytes();
        let with_tables = values + self.inventory.groups().len() * TABLE_BYTES_PER_ITEM;
        let fixed = self.bytes() - policies - self.inventory.overdue().bytes();
        let density = values.max(1) as f64 / with_tables.max(1) as f64;
        Room {
            bytes: (self.limits.bytes_max() - policies) as f64 * density,
            fixed_bytes: fixed.saturating_sub(with_tables) as f64 * density,
            items: self
                .limits
                .items_max()
                .saturating_sub(self.inventory.kept()) as f64,
        }
    }
}
