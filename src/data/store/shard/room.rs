//! Makes room within a shard's limits: eviction, the purging of tombstones, and compaction.

use super::super::allocator::large_charge;
use super::super::eviction::Shortage;
use super::super::groups::GroupId;
use super::super::item::ItemId;
use super::super::pool::Size;
use super::{Overdue, Shard};
use crate::clock::{Origin, UnixMs};
use crate::hash::KeyHash;

/// A write looks for so many victims of co-owners. Most may have gone already.
const FOLLOWS_MAX: usize = 32;

/// So many evictions take about a millisecond.
const EVICTIONS_AT_ONCE: usize = 512;

impl Shard {
    /// Evicts up to `count` values, never kept ones. Returns the number evicted.
    pub fn evict(&mut self, count: usize) -> usize {
        let evicted = (0..count)
            .take_while(|_| self.evict_one(Shortage::Items))
            .count();
        self.make_room(self.limits.items_max(), &mut ItemId::default());
        self.tidy(evicted);
        evicted
    }

    /// The room that a value of `bytes` needs beyond that of its key's item. 0 if a quota provides it, or if it
    /// cannot be stored.
    pub fn room_for(&self, hash: KeyHash, key: &[u8], bytes: usize) -> usize {
        if self.inventory.groups()[self.inventory.group_of_key(key)]
            .quota
            .is_some()
            || bytes > self.limits.charge_max().min(self.limits.value_bytes_max())
        {
            return 0;
        }
        let old = self.partitions.find(&self.slab, hash, key);
        large_charge(bytes)
            .unwrap_or(bytes)
            .saturating_sub(old.map_or(0, |(_, item)| item.charge()))
    }

    /// Whether so much room takes more evictions than one call should make.
    pub fn lacks_room(&self, bytes: usize) -> bool {
        let lacked = (self.bytes() + bytes.min(self.limits.charge_max()))
            .saturating_sub(self.limits.bytes_max());
        lacked > self.bytes() / self.inventory.len().max(1) * EVICTIONS_AT_ONCE
    }

    /// Frees a page or an item ahead of writes that [lack room](Shard::lacks_room). Returns whether it did.
    pub fn room_step(&mut self, bytes: usize) -> bool {
        let has_freed = self.bytes() + bytes.min(self.limits.charge_max())
            > self.limits.bytes_max()
            && (self.follow_step() || self.free_some());
        self.make_room(self.limits.items_max(), &mut ItemId::default());
        has_freed
    }

    /// Makes room for an unlisted item, then links it into its list and the wheel.
    pub(super) fn make_room_and_link(
        &mut self,
        hash: KeyHash,
        mut id: ItemId,
        now: UnixMs,
    ) -> ItemId {
        let item = self.slab.item(id);
        let (is_kept, is_tombstone) = (item.is_kept(), item.is_tombstone());
        match (is_kept, is_tombstone) {
            (true, true) => {
                let charge = item.charge();
                while let Some(surplus) = self.inventory.kept_items().surplus(charge) {
                    self.retire_tombstone(surplus);
                }
            }
            (false, true) => {
                while let Some(oldest) = self.inventory.surplus_tombstone() {
                    self.retire_tombstone(oldest);
                }
            }
            (_, false) => self.make_room_in_quota(id),
        }
        let len_max = self.limits.items_max() - usize::from(!is_tombstone);
        if self.is_over(len_max) {
            self.make_room(len_max, &mut id);
        }
        self.inventory
            .list(&mut self.slab, hash, id, is_kept, is_tombstone);
        self.wheel.insert(&mut self.slab, id, now);
        id
    }

    #[inline(always)]
    fn is_over(&self, len_max: usize) -> bool {
        self.inventory.len() > len_max || self.bytes() > self.limits.bytes_max()
    }

    /// Evicts until at most `len_max` values are listed and the byte bound holds.
    pub(super) fn make_room(&mut self, len_max: usize, unlisted: &mut ItemId) {
        let mut follows = 0..FOLLOWS_MAX;
        while self.is_over(len_max) {
            // If only bytes are over the limit, try compaction before eviction.
            if self.inventory.len() <= len_max
                && (self.shrink(unlisted) || self.purge_overdue(false))
            {
                continue;
            }
            if let Some((hash, stamp)) = follows.next().and_then(|_| self.recency.next_followed()) {
                self.drop_victim(hash, stamp, *unlisted);
                continue;
            }
            let shortage = match self.inventory.len() > len_max {
                true => Shortage::Items,
                false => Shortage::Bytes,
            };
            if !self.drop_one(shortage) {
                break;
            }
        }
        debug_assert!(
            self.bytes() <= self.limits.bytes_max(),
            "an item that was let in does not fit"
        );
    }

    /// Evicts a value or, if there is none, purges whatever is least needed.
    pub(super) fn drop_one(&mut self, shortage: Shortage) -> bool {
        self.evict_one(shortage)
            || self.purge_overdue(true)
            || self.purge_oldest()
            || self.detached_ropes.drop_transit()
    }

    pub(super) fn evict_one(&mut self, shortage: Shortage) -> bool {
        let victim = self.take_victim(self.inventory.groups().to_evict_from(shortage), shortage);
        victim
            .inspect(|&(hash, id)| self.give_up(hash, id, Origin::DENIAL, true))
            .is_some()
    }

    /// Takes a group's next victim out of its list and the wheel, and counts its eviction.
    pub(super) fn take_victim(
        &mut self,
        group: GroupId,
        shortage: Shortage,
    ) -> Option<(KeyHash, ItemId)> {
        let (hash, id) = self
            .inventory
            .take_victim(&mut self.slab, group, shortage)?;
        self.count_evicted_key(hash, id);
        self.evictions.note(&self.slab, id);
        self.recency.note_victim(&self.slab, hash, id);
        self.wheel.remove(&mut self.slab, id);
        // Operators take these for lost keys, and for a sign that memory is short.
        if !self.inventory.groups()[group].is_for_scripts {
            self.stats.evicted_items += 1;
            self.stats.evicted_persistent += u64::from(self.slab[id].is_persistent());
            let charge = self.slab.item(id).charge();
            self.stats.evicted_bytes += charge as u64;
            if self.sweeper.has_waiting() {
                let group_bytes = self.inventory.groups()[group].bytes() + charge;
                self.sweeper
                    .deferral_mut()
                    .note_eviction(charge, group_bytes);
            }
        }
        Some((hash, id))
    }

    /// Drops the oldest tombstone or, if there is none, the oldest kept item. The latter happens
    /// only for a value of over a quarter of the shard, or when its limit falls.
    pub(super) fn purge_oldest(&mut self) -> bool {
        let Some(id) = self.inventory.oldest_unevictable() else {
            return false;
        };
        let hash = self.slab[id].hash();
        match self.slab[id].is_tombstone() {
            true => self.stats.tombstones_purged += 1,
            false => self.stats.unkept += 1,
        }
        self.unschedule(id);
        self.inventory
            .unlist(&mut self.slab, &mut self.floors, hash, id);
        self.forget_for_good(hash, id);
        true
    }

    /// Takes a tombstone out of its queue, which is at its limit.
    pub(super) fn retire_tombstone(&mut self, id: ItemId) {
        let hash = self.slab[id].hash();
        self.stats.tombstones_purged += 1;
        self.recency.note_victim(&self.slab, hash, id);
        self.unschedule(id);
        self.inventory
            .unlist(&mut self.slab, &mut self.floors, hash, id);
        self.retire(hash, id);
    }

    /// Compacts fragmented size classes: at most one page for each item `removed`.
    #[inline]
    pub(super) fn tidy(&mut self, removed: usize) {
        for _ in 0..removed {
            match self.slab.pool.wasteful() {
                Some(size) => self.evacuate(size, None),
                None => break,
            }
        }
    }

    /// Releases unused memory, moving at most one page of items. Returns whether there was any.
    pub(super) fn shrink(&mut self, unlisted: &mut ItemId) -> bool {
        if self.slab.pool.give_back_spare() {
            return true;
        }
        let size = self.slab.pool.sparse();
        size.inspect(|&size| self.evacuate(size, Some(unlisted)))
            .is_some()
    }

    /// Moves the items of one page to other pages. `unlisted` is the item being written, which is
    /// only in its table so far; it is updated if that item moves.
    #[cold]
    pub(super) fn evacuate(&mut self, size: Size, mut unlisted: Option<&mut ItemId>) {
        let evacuation = self.slab.pool.begin_evacuation(size);
        for &from in &evacuation.used {
            self.permits.revoke(from);
            let to = self.slab.pool.copy(from);
            let item = &self.slab[to];
            self.partitions.moved(item.hash(), from, to);
            if let Some(id) = unlisted.take_if(|id| **id == from) {
                *id = to;
                continue;
            }
            self.inventory.moved(&mut self.slab, from, to);
            if !Overdue::contains(&self.slab, to) {
                self.wheel.moved(&mut self.slab, to);
            }
        }
        self.slab.pool.end_evacuation(evacuation);
    }
}
