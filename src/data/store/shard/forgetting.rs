//! How items leave a shard without letting older ones return. See [`super::super::floors`].
//!
//! An item that is evicted, has expired or is one tombstone too many goes one of two ways:
//!
//! - It is *forgotten*: freed, and its partition's floor rises to its version.
//! - It becomes an *overdue tombstone*, if raising the floor could deny a write that this owner has
//!   yet to receive. Overdue tombstones are forgotten when the horizon passes them, or when memory
//!   is needed.
//!
//! A partition that is still being copied has missed nearly everything. Its overdue tombstones
//! therefore outlast values, up to 1/[`OVERDUE_SHARE`] of the shard.

use super::super::attributes::Attributes;
use super::super::digest::Digest;
use super::super::eviction::Policy;
use super::super::heat::Heat;
use super::super::inventory::Overdue;
use super::super::item::{Body, ItemId, NewItem, Resident, StoredItem};
use super::super::kept::Pool;
use super::super::span::Span;
use super::super::timing_wheel::Step;
use super::Shard;
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};

/// Overdue tombstones of partitions that are being copied may use 1/N of a shard.
const OVERDUE_SHARE: usize = 8;

/// How far reaping may fall behind before clients are told to drop everything.
const REAP_LAG_MS_MAX: u64 = 500;

/// Says until when an expired value stays; `None` to reap it.
pub type Spare<'a> = &'a mut dyn FnMut(StoredItem<'_>) -> Option<UnixMs>;

impl Shard {
    /// Records up to which version a partition has every acknowledged write.
    pub fn set_horizon(&mut self, partition: PartitionId, horizon: Option<Version>) {
        if horizon > self.floors.horizon(partition) {
            self.inventory.recheck_overdue();
        }
        self.floors.set_horizon(partition, horizon);
    }

    /// Frees the items of a span, up to a peer's floor, that `is_denied`. The caller must leave the
    /// local floor at or above each of them.
    pub fn drop_denied(
        &mut self,
        span: Span,
        floor: Version,
        mut is_denied: impl FnMut(StoredItem<'_>) -> bool,
    ) {
        let ids = self.contents().ids(span);
        let covered = ids.filter(|&id| self.slab[id].version() <= floor);
        let denied = covered.filter(|&id| self.contents().stored(id).is_some_and(&mut is_denied));
        let denied: Vec<_> = denied.collect();
        for &id in &denied {
            self.note_denied(id);
            self.remove(id);
        }
        self.tidy(denied.len());
    }

    /// Records that a value is about to go because another owner has forgotten it.
    pub(super) fn note_denied(&mut self, id: ItemId) {
        if !self.slab[id].is_tombstone() {
            self.count_evicted_key(self.slab[id].hash(), id);
            self.stats.denied += 1;
            self.evictions.note(&self.slab, id);
        }
        if self.slab[id].is_evictable() {
            let group = self.inventory.group_of(&self.slab, id);
            self.inventory
                .policy(group)
                .evicted_elsewhere(&self.slab, id);
        }
    }

    /// What an absent key counts as; `None` if the floor says nothing about it.
    pub fn denial(&self, hash: KeyHash, key: &[u8]) -> Option<Resident> {
        let floor = self.floors.floor(hash.partition());
        (floor > Version::ZERO && self.invalidations.keeps(key, floor))
            .then(|| Resident::denial(floor))
    }

    /// Gives up an expired item or a surplus tombstone, which is in no list and not in the wheel.
    pub(super) fn retire(&mut self, hash: KeyHash, id: ItemId) {
        self.retire_as(hash, id, self.slab.item(id).origin());
    }

    fn retire_as(&mut self, hash: KeyHash, id: ItemId, origin: Origin) {
        // In a full shard, a lone overdue tombstone would make way for the next write, unless a quota pays for it.
        let group = || &self.inventory.groups()[self.inventory.group_of(&self.slab, id)];
        let is_pressed =
            self.is_full() && self.inventory.has_only_paid_overdue() && group().quota.is_none();
        self.give_up(
            hash,
            id,
            origin,
            is_pressed || planted(Mutation::ForgetBeforeHorizon),
        );
    }

    /// Gives up the write for which a co-owner had no room, as if this shard had none. Anti-entropy would
    /// do the same, but has to scan a partition to find it.
    pub fn follow_eviction(&mut self, hash: KeyHash, stamp: (Version, Origin)) {
        if self.drop_victim(hash, stamp, ItemId::default()) {
            self.make_room(self.limits.items_max(), &mut ItemId::default());
            self.tidy(1);
        }
    }

    /// The same, in a later [step](Shard::follow_step), but before this shard chooses a victim of its own.
    pub fn follow_eviction_later(&mut self, hash: KeyHash, stamp: (Version, Origin)) {
        if self.recency.is_follow_queue_full() {
            self.follow_step();
        }
        self.recency.queue_followed(hash, stamp);
    }

    /// Follows one such eviction. Returns false if none waits.
    pub fn follow_step(&mut self) -> bool {
        let next = self.recency.next_followed();
        next.inspect(|&(hash, stamp)| self.follow_eviction(hash, stamp))
            .is_some()
    }

    /// Returns whether the shard had that write, other than as its `unlisted` item.
    pub(super) fn drop_victim(
        &mut self,
        hash: KeyHash,
        (version, origin): (Version, Origin),
        unlisted: ItemId,
    ) -> bool {
        let is_meant = |&id: &ItemId| {
            let item = self.slab.item(id);
            // Owners have different values, so one yields sooner than another. A dispute would bring the value back
            // as the newest, and so make the next one yield.
            let is_firm = || !item.is_tombstone() && !Pool::of(item).yields();
            let is_claim = origin == Origin::DOUBT || item.is_kept() && is_firm();
            (item.version(), item.origin()) == (version, origin)
                && !is_claim
                && id != unlisted
                && !Overdue::contains(&self.slab, id)
        };
        let Some(id) = self.partitions.with_hash(&self.slab, hash).find(is_meant) else {
            return false;
        };
        // A peer names only a part of the hash.
        let hash = self.slab[id].hash();
        self.note_denied(id);
        self.unschedule(id);
        self.inventory
            .unlist(&mut self.slab, &mut self.floors, hash, id);
        match self.slab[id].is_tombstone() {
            true => self.retire(hash, id),
            false => self.retire_as(hash, id, Origin::DENIAL),
        }
        true
    }

    /// A partition's digest without its overdue tombstones, which owners forget at different moments.
    pub fn live_digest(&self, partition: PartitionId) -> Digest {
        self.contents()
            .digest(partition)
            .without(self.floors.overdue(partition))
    }

    /// Gives up an item that is in no list and not in the wheel. If it `is_pressed` for memory, its floor may
    /// pass its horizon. An evicted value takes [`Origin::DENIAL`], to outrank the copies of other owners.
    pub(super) fn give_up(&mut self, hash: KeyHash, id: ItemId, origin: Origin, is_pressed: bool) {
        let is_held = self.floors.horizon(hash.partition()).is_some();
        let must_go = is_pressed && (is_held || planted(Mutation::UnheldRaisesFloor));
        match must_go
            || self
                .floors
                .covers(hash.partition(), self.slab[id].version())
        {
            true => self.forget_for_good(hash, id),
            false => self.make_overdue(hash, id, origin),
        }
    }

    /// Frees an item that is in no list and not in the wheel, and raises its floor.
    pub(super) fn forget_for_good(&mut self, hash: KeyHash, id: ItemId) {
        if !planted(Mutation::ForgetWithoutFloor) {
            self.floors.raise(hash.partition(), self.slab[id].version());
        }
        self.forget(hash, id);
    }

    /// May exceed the byte limit by a page, but moves no other item.
    fn make_overdue(&mut self, hash: KeyHash, old_id: ItemId, origin: Origin) {
        let old = self.slab.item(old_id);
        if old.is_tombstone() {
            return self
                .inventory
                .list_overdue(&mut self.slab, &mut self.floors, hash, old_id);
        }
        let (key, version) = (old.key().to_vec(), old.version());
        let tombstone = NewItem {
            key: &key,
            version,
            origin,
            expires_at: match origin {
                Origin::DENIAL => Some(version.stamped_at()),
                _ => old.expires_at(),
            },
            attributes: Attributes::NONE,
            kept: false,
            body: Body::Tombstone,
        };
        let digest = Digest::of(hash, version, origin, true);
        self.partitions.replaced(hash, old.digest(hash), digest);
        self.permits.revoke(old_id);
        self.changes.log_change(hash, &key);
        let (id, value) = self.slab.replace(old_id, &tombstone);
        if id != old_id {
            self.partitions.moved(hash, old_id, id);
        }
        if let Some(value) = value {
            self.let_go(hash, value);
        }
        self.inventory
            .list_overdue(&mut self.slab, &mut self.floors, hash, id);
    }

    /// Checks one overdue tombstone against its horizon. Returns false if none is left to check.
    fn check_overdue(&mut self) -> bool {
        let Some(id) = self.inventory.overdue_mut().next_unchecked() else {
            return false;
        };
        let hash = self.slab[id].hash();
        if self
            .floors
            .covers(hash.partition(), self.slab[id].version())
        {
            self.inventory
                .unlist_overdue(&mut self.slab, &mut self.floors, hash, id);
            self.forget_for_good(hash, id);
            self.tidy(1);
        } else {
            self.inventory
                .overdue_mut()
                .move_to_back(&mut self.slab, id);
        }
        true
    }

    /// Forgets the oldest overdue tombstone to free memory. Unless `is_last_resort`, spares one
    /// that a quota pays for or whose partition is being copied. Returns whether it forgot one.
    pub(super) fn purge_overdue(&mut self, is_last_resort: bool) -> bool {
        let Some(id) = self.inventory.overdue().oldest() else {
            return false;
        };
        if !is_last_resort && self.inventory.has_only_paid_overdue() {
            return false;
        }
        let hash = self.slab[id].hash();
        let is_spared = self.floors.horizon(hash.partition()).is_none()
            && self.inventory.overdue().bytes() <= self.limits.bytes_max() / OVERDUE_SHARE;
        if is_spared && !is_last_resort {
            self.inventory
                .overdue_mut()
                .move_to_back(&mut self.slab, id);
            return false;
        }
        self.inventory
            .unlist_overdue(&mut self.slab, &mut self.floors, hash, id);
        self.forget_for_good(hash, id);
        true
    }

    /// Removes expired items and overdue tombstones, in at most `steps_max` small steps.
    ///
    /// Returns whether there is more to do at `now`.
    pub fn reap(&mut self, now: UnixMs, steps_max: usize) -> bool {
        self.reap_sparing(now, steps_max, None, |_, _| false)
    }

    /// Like [`Shard::reap`], but a collection or a large string stays, unseen by readers, while it
    /// `awaits_patch`. That patch may remove its expiry. So does any value that is spared.
    pub fn reap_sparing(
        &mut self,
        now: UnixMs,
        steps_max: usize,
        mut spare: Option<Spare<'_>>,
        awaits_patch: impl Fn(KeyHash, (Version, Origin)) -> bool,
    ) -> bool {
        for _ in 0..steps_max {
            match self.wheel.step(&mut self.slab, now) {
                Step::Due(id) => {
                    let item = self.slab.item(id);
                    let is_large = self.rope_rules.is_large(item.value().bytes().len());
                    let until = match &mut spare {
                        _ if (is_large || item.attributes().is_collection())
                            && awaits_patch(item.hash(), (item.version(), item.origin())) =>
                        {
                            Some(now)
                        }
                        Some(spare) => (self.invalidations.stored_with(item, || Heat::UNKNOWN))
                            .filter(|item| !item.resident().tombstone)
                            .and_then(spare),
                        None => None,
                    };
                    if let Some(until) = until {
                        self.changes.log_change(item.hash(), item.key());
                        self.wheel.postpone(&mut self.slab, id, until);
                    } else {
                        self.expire(id, now);
                    }
                }
                Step::Moved => {}
                Step::Idle if self.follow_step() || self.check_overdue() => {}
                Step::Idle => return false,
            }
        }
        self.has_expired(now)
    }

    /// Whether [`Shard::reap`] would have something to do at `now`.
    pub fn has_expired(&self, now: UnixMs) -> bool {
        self.wheel.has_work(now)
            || self.inventory.overdue().has_unchecked()
            || self.recency.has_followed()
    }

    /// Removes an expired item that has already left the wheel.
    fn expire(&mut self, id: ItemId, now: UnixMs) {
        let item = self.slab.item(id);
        let (hash, known) = (item.hash(), item.resident());
        match known.tombstone {
            true => self.stats.tombstones_expired += 1,
            false => self.stats.expired += 1,
        }
        let counts = !known.tombstone && self.key_counts.has(hash.partition(), item.key());
        self.key_counts.expired += u64::from(counts);
        let kept_key = (item.is_kept() && !known.tombstone).then(|| item.key().to_vec());
        self.inventory
            .unlist(&mut self.slab, &mut self.floors, hash, id);
        if let Some(key) = kept_key {
            // A released lock stays on record as long as a delete; see [`super::super::kept`].
            self.forget(hash, id);
            let expires_at = self
                .limits
                .tombstone_expiry(known.expires_at.unwrap_or(now));
            self.bury(&key, known, expires_at, true, now);
        } else {
            self.retire(hash, id);
            self.make_room(self.limits.items_max(), &mut ItemId::default());
        }
        self.tidy(1);
    }

    /// Call it when reaping stops with work left. An expiry is logged only when its item is reaped.
    pub fn log_overdue_expiries(&self, now: UnixMs) {
        if (self.wheel).has_work(UnixMs(now.0.saturating_sub(REAP_LAG_MS_MAX))) {
            self.changes.log_everything();
        }
    }
}
