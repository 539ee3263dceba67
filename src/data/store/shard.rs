//! One shard: the single owner of a core's items.
//!
//! Its parts stand beside this module. Each owns its fields, and none imports [`Shard`], which has the
//! steps that change several parts at once. Callers ask a part for whatever concerns it alone.
//!
//! An item is in one of these states; each transition is a single call.
//!
//! ```text
//!            apply(value)              apply(tombstone)
//!  absent ───────────────► value ─────────────────────► tombstone
//!    ▲ ▲                     │  ◄─────────────────────      │
//!    │ └─ evict, reap, clear ┘       apply(value)           │
//!    └──────────────── reap, purge, clear ──────────────────┘
//! ```
//!
//! An item covered by a clear or a mark ([`super::marks`]) is immediately treated as absent,
//! deleted or stale. Freeing it, or flagging it as stale, happens incrementally.
//!
//! An expired value is invisible to readers, but takes part in last-writer-wins until it is reaped.
//! From then on its partition's floor or a tombstone stands in for it, as for an evicted one
//! (`forgetting`).
//!
//! Invariants between calls:
//! * every item is in one table, in one list (values in their group's, tombstones in the queue, kept
//!   items and their tombstones in [`Kept`](super::kept::Kept)) and, if it expires, in the wheel; an overdue tombstone
//!   is only in [`Overdue`];
//! * a partition's digest is the sum over its items, and a namespace's account that over its values;
//! * `len() <= items_max`, `bytes() <= bytes_max`, and tombstones in the queue `<= tombstones_max`;
//! * an item with a valid permit is unchanged since the permit was granted ([`super::permit`]).
//!
//! An item's id changes when it moves ([`super::slab`]), so never hold an id across `tidy`,
//! `insert`, `replace` or `make_room_and_link`. The last three return their item's new id.
//!
//! A write that exceeds its namespace's quota evicts from that namespace (`quotas`).
//! A call that exceeds a limit makes room: it purges overdue tombstones, evicts values, then purges
//! the oldest tombstones, then kept items. The item being written is in no list meanwhile and cannot
//! be evicted, so a write that `apply` reports as stored can be read afterwards. It always fits:
//! fixed structures take at most a quarter of `bytes_max`, an item at most half, and with all other
//! items gone, tables and slab shrink to less than the last quarter.

mod clearing;
mod counting;
mod forgetting;
mod keeping;
mod lending;
mod quotas;
mod recency;
mod resize;
mod room;
mod ropes;
mod strings;
#[cfg(test)]
mod tests;
mod transit;

use self::ropes::Form;
use super::accounts::Counted;
use super::arrivals::Arrivals;
use super::attributes::Attributes;
use super::change_recorder::ChangeRecorder;
use super::contents::Contents;
use super::curve::Curve;
use super::detached_ropes::DetachedRopes;
use super::digest::Digest;
use super::eviction::Policy;
use super::eviction_list::EvictionList;
use super::floors::Floors;
use super::groups::GroupId;
use super::heat::Heat;
use super::invalidations::Invalidations;
use super::inventory::{Inventory, Overdue};
use super::item::{Body, Item, ItemId, ItemView, NewItem, Resident, StoredItem};
use super::kept;
use super::key_counts::KeyCounts;
use super::limits::{Limits, ShardConfig, ShardTooSmall};
use super::loans::Loans;
use super::marks::Fate;
use super::partition::Partitions;
use super::permit::CopyPermits;
use super::recency::Recency;
use super::rope_rules::RopeRules;
use super::slab::Slab;
use super::stats::ShardStats;
use super::sweeper::Sweeper;
use super::timing_wheel::Wheel;
use super::usage::Usage;
use super::write::{Applied, Content, TooLarge, Write};
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::namespace;
pub use forgetting::Spare;
use std::fmt;
use std::mem::size_of;

/// A shard is nearly full when at most 1/N of a limit is free.
const NEARLY_FULL_SHARE: usize = 64;

/// What a new item replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replaces {
    /// An older write.
    Another,
    /// The same write, with different attributes.
    Itself,
}

/// Everything one core stores. See the module's comment.
pub struct Shard {
    slab: Slab,
    partitions: Partitions,
    inventory: Inventory,
    curve: Curve,
    floors: Floors,
    wheel: Wheel,
    /// The memory of an empty shard: this struct, `floors`, the groups and `partitions` without their tables.
    own_bytes: usize,
    limits: Limits,
    stats: ShardStats,
    invalidations: Invalidations,
    sweeper: Sweeper,
    recency: Recency,
    loans: Loans,
    permits: CopyPermits,
    changes: ChangeRecorder,
    evictions: EvictionList,
    key_counts: KeyCounts,
    arrivals: Arrivals,
    rope_rules: RopeRules,
    detached_ropes: DetachedRopes,
}

impl Shard {
    /// An empty shard; an error if `bytes_max` is too small to be of use.
    pub fn new(config: ShardConfig) -> Result<Self, ShardTooSmall> {
        let limits = Limits::new(&config);
        let (items_max, bytes_max) = (limits.items_max(), limits.bytes_max());
        let floors = Floors::new(config.cores);
        let inventory = Inventory::new(
            config.eviction,
            config.cores,
            items_max,
            bytes_max,
            config.tombstones_max,
        );
        let partitions = Partitions::new(config.cores, config.core);
        let mut shard = Self {
            own_bytes: size_of::<Self>()
                + floors.bytes()
                + partitions.bytes_fixed()
                + inventory.groups().own_bytes(),
            slab: Slab::default(),
            partitions,
            inventory,
            curve: Curve::default(),
            floors,
            wheel: Wheel::new(),
            limits,
            stats: ShardStats::default(),
            invalidations: Invalidations::default(),
            sweeper: Sweeper::default(),
            recency: Recency::default(),
            loans: Loans::default(),
            permits: CopyPermits::default(),
            changes: ChangeRecorder::default(),
            evictions: EvictionList::default(),
            key_counts: KeyCounts::default(),
            arrivals: Arrivals::default(),
            rope_rules: RopeRules::new(usize::MAX, config.value_bytes_max, false),
            detached_ropes: DetachedRopes::default(),
        };
        let fixed = shard.bytes() - shard.floors.bytes();
        if shard.limits.reserve(fixed, &shard.floors).is_err() {
            let other = fixed - shard.inventory.groups().own_bytes();
            return Err(ShardTooSmall {
                bytes_max,
                bytes_min: shard.limits.bytes_min_with(config.eviction, other),
            });
        }
        Ok(shard)
    }

    /// Reads a key, updating the stats and the eviction policy. Allocates only if a soft mark
    /// requires rewriting the item as stale, if a collection becomes a rope, or if an account, the curve's sample or the set of
    /// tagged reads has to grow.
    #[inline]
    pub fn get(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) -> Option<ItemView<'_>> {
        if namespace::may_be_named(key) || self.curve.samples(hash) {
            return self.get_counted(hash, key, now);
        }
        let (id, is_kept) = self.find_visible(hash, key, now)?;
        let policy = self.inventory.policy(GroupId::DEFAULT);
        if !is_kept && policy.access(&mut self.slab, id) {
            self.note_hit(hash);
        }
        Some(self.slab.item(id).view())
    }

    /// Counts a read. Returns the item that it sees, and whether that is kept.
    #[inline(always)]
    fn find_visible(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) -> Option<(ItemId, bool)> {
        self.stats.gets += 1;
        let (mut id, mut item) = self.partitions.find(&self.slab, hash, key)?;
        match self.invalidations.fate_of(&item) {
            Fate::Kept => {}
            Fate::Stale => {
                id = self.make_stale(id, now);
                item = self.slab.item(id);
            }
            Fate::Deleted(_) | Fate::Forgotten => return None,
        }
        if !item.is_visible(now) {
            return None;
        }
        self.changes.note_read(hash, item.attributes());
        self.stats.hits += 1;
        if self.rope_rules.is_due_rope(item) {
            let is_kept = item.is_kept();
            return Some((self.make_rope(id, now), is_kept));
        }
        Some((id, item.is_kept()))
    }

    /// Reads a key without updating the stats or the eviction policy.
    pub fn peek(&self, hash: KeyHash, key: &[u8], now: UnixMs) -> Option<ItemView<'_>> {
        let item = self.slab.item(self.find(hash, key)?);
        let item = item.is_visible(now).then(|| item.view())?;
        self.changes.note_read(hash, item.attributes);
        Some(item)
    }

    #[inline]
    pub fn arrivals_mut(&mut self) -> &mut Arrivals {
        &mut self.arrivals
    }

    /// The key's metadata, even if it is deleted or expired.
    pub fn resident(&self, hash: KeyHash, key: &[u8]) -> Option<Resident> {
        self.entry(hash, key).map(StoredItem::resident)
    }

    /// The key's item, even if it is deleted or expired. Its heat is not looked up.
    #[inline(always)]
    pub fn entry(&self, hash: KeyHash, key: &[u8]) -> Option<StoredItem<'_>> {
        let (_, item) = self.partitions.find(&self.slab, hash, key)?;
        self.invalidations.stored_with(item, || Heat::UNKNOWN)
    }

    /// Like [`Contents::prefetch`], with what a write needs of each key's partition.
    pub fn prefetch_for_writes(&self, hashes: &[KeyHash]) {
        for &hash in hashes {
            std::hint::black_box((
                self.floors.floor(hash.partition()),
                self.partitions.digest_for(hash),
            ));
        }
        self.contents().prefetch(hashes);
    }

    /// Finds the key's item, unless a clear or a hard mark hides it.
    #[inline]
    fn find(&self, hash: KeyHash, key: &[u8]) -> Option<ItemId> {
        let (id, item) = self.partitions.find(&self.slab, hash, key)?;
        self.invalidations.fate_of(&item).is_shown().then_some(id)
    }

    /// Applies a write. This is the only write path.
    ///
    /// The greatest (version, origin) wins. A duplicate is stale, so writes may arrive late, twice
    /// and in any order. An absent key counts as deleted at its floor.
    #[inline(always)]
    pub fn apply(&mut self, write: Write<'_>, now: UnixMs) -> Result<Applied, TooLarge> {
        self.apply_within(write, false, now)
    }

    /// Like [`Shard::apply`], for a write that another node or an earlier run has admitted under a
    /// value limit of its own. It only has to fit.
    #[inline(always)]
    pub fn apply_admitted(&mut self, write: Write<'_>, now: UnixMs) -> Result<Applied, TooLarge> {
        self.apply_within(write, true, now)
    }

    fn apply_within(
        &mut self,
        write: Write<'_>,
        is_admitted: bool,
        now: UnixMs,
    ) -> Result<Applied, TooLarge> {
        // Declared first, because `write` may borrow it.
        let made_stale;
        let mut write = write;
        let fate = self
            .invalidations
            .fate(write.key, write.version, write.attributes());
        if fate == Fate::Stale
            && let Content::Value { attributes, .. } = &mut write.content
        {
            made_stale = attributes.made_stale();
            *attributes = made_stale.get();
        }
        if let Err(refused) = self.limits.check_size(&self.inventory, &write, is_admitted) {
            self.stats.too_large += 1;
            return Err(refused);
        }
        match fate {
            Fate::Kept | Fate::Stale => {}
            Fate::Deleted(expires_at) => {
                let kept = write.attributes().is_kept();
                write.content = Content::Tombstone { expires_at, kept };
            }
            Fate::Forgotten => {
                self.stats.stale_writes += 1;
                return Ok(Applied::Stale);
            }
        }
        let found = self.partitions.find(&self.slab, write.hash, write.key);
        if self.is_stale(&write, found.map(|(_, item)| item)) {
            self.stats.stale_writes += 1;
            return Ok(Applied::Stale);
        }
        let kept = self
            .inventory
            .keeps_instead(&write, found.map(|(_, item)| item));
        let found = found.map(|(id, _)| id);
        let form = match write.attributes().is_empty() {
            true => Some(Form::AsWritten),
            false => self.form_of(&write, found),
        };
        let Some(form) = form else {
            return Ok(Applied::NoBase);
        };
        match write.content {
            _ if namespace::is_of_transaction(write.key) => {}
            Content::Value { attributes, .. } => {
                self.stats.sets += 1;
                self.stats.unkept += u64::from(attributes.is_kept() && !kept);
            }
            Content::Tombstone { .. } => self.stats.removes += 1,
        }
        let hash = write.hash;
        debug_assert_eq!(hash, KeyHash::of(write.key), "the hash of another key");
        let item = match &form {
            Form::AsWritten => write.item(kept),
            Form::String(_, attributes) => NewItem {
                attributes: Attributes::of(attributes),
                ..write.item_with(kept, form.body())
            },
            _ => write.item_with(kept, form.body()),
        };
        self.detached_ropes.free_for(|| match &write.content {
            Content::Value { value, .. } => value.bytes().len(),
            Content::Tombstone { .. } => 0,
        });
        let is_new = found.is_none();
        let id = match found {
            Some(id) => {
                if write.origin == Origin::DENIAL {
                    self.note_denied(id);
                }
                self.replace(id, hash, &item, Replaces::Another, now)
            }
            None => self.insert(hash, &item, now),
        };
        if !self.loans.is_empty() {
            self.loans.take_back(&self.slab, id);
        }
        if !(is_new && planted(Mutation::MissCreations)) {
            self.changes.log_change(hash, item.key);
        }
        if write.origin != Origin::DENIAL {
            self.arrivals.note(write.version, now);
        }
        // A denial is another owner's eviction, which would not happen at every size.
        if self.curve.samples(hash) && write.origin != Origin::DENIAL {
            self.sample_write(hash, id, now);
        }
        if kept {
            self.yield_oldest(write.key, now);
        }
        self.tidy(1);
        Ok(Applied::Stored)
    }

    /// Whether a write loses to its key's item or, if the key is absent, to its floor.
    #[inline]
    fn is_stale(&self, write: &Write<'_>, found: Option<Item<'_>>) -> bool {
        let stamp = (write.version, write.origin);
        match found.filter(|item| self.invalidations.fate_of(item) != Fate::Forgotten) {
            Some(item) if planted(Mutation::IgnoreOrigin) => write.version <= item.version(),
            Some(item) => stamp <= (item.version(), item.origin()),
            None => {
                let floor = self.floors.floor(write.hash.partition());
                floor > Version::ZERO
                    && stamp <= (floor, Origin::DENIAL)
                    && !planted(Mutation::AdmitBelowFloor)
            }
        }
    }

    /// Checks a write against the size limits.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] holds the offending size and its limit.
    pub fn accepts(&self, write: &Write<'_>) -> Result<(), TooLarge> {
        self.limits.check_size(&self.inventory, write, false)
    }

    /// Counts a value that was refused protection from eviction before it reached this shard.
    pub fn count_unkept(&mut self) {
        self.stats.unkept += 1;
    }

    /// Removes up to `steps_max` items of a partition, tombstones included. Returns how many.
    pub fn drop_step(&mut self, partition: PartitionId, steps_max: usize) -> usize {
        // The floor would deny the dropped items, which other owners still need.
        self.floors.reset(partition);
        let ids: Vec<_> = self.contents().ids(partition).take(steps_max).collect();
        for &id in &ids {
            self.remove(id);
        }
        if !ids.is_empty() && self.contents().stored_len(partition) == 0 {
            self.curve.clear(Some(partition));
        }
        self.tidy(ids.len());
        ids.len()
    }

    /// The number of values, including expired ones not yet reaped.
    #[inline]
    pub fn len(&self) -> usize {
        self.inventory.len()
    }

    /// Whether the shard has no values; it may still have tombstones.
    pub fn is_empty(&self) -> bool {
        self.inventory.len() == 0
    }

    /// Whether the shard is so close to a limit that new items cause evictions.
    pub fn is_full(&self) -> bool {
        let near = |used: usize, max: usize| used >= max - max / NEARLY_FULL_SHARE;
        near(self.inventory.len(), self.limits.items_max())
            || near(self.bytes(), self.limits.bytes_max())
    }

    /// How much of its nearest limit the shard uses.
    pub fn fill_percent(&self) -> u64 {
        let percent = |used: usize, max: usize| used as u64 * 100 / max.max(1) as u64;
        percent(self.inventory.len(), self.limits.items_max())
            .max(percent(self.bytes(), self.limits.bytes_max()))
    }

    /// Total memory use, excluding lent values and what has a small fixed bound: permits, noted
    /// hits and victims, accounts, the curve's sample and the pool's latest idle pages.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.own_bytes
            + self.partitions.table_bytes()
            + self.slab.bytes()
            + self.detached_ropes.bytes()
    }

    /// [`Shard::bytes`] minus reserved memory that was never written. Small for an empty shard.
    pub fn touched_bytes(&self) -> usize {
        self.bytes() - self.inventory.groups().untouched_bytes()
    }

    /// The shard's counters.
    #[inline]
    pub fn stats(&self) -> &ShardStats {
        &self.stats
    }

    /// The items, for walks and scans.
    #[inline]
    pub fn contents(&self) -> Contents<'_> {
        Contents::new(
            &self.slab,
            &self.partitions,
            &self.invalidations,
            &self.inventory,
        )
    }

    /// The figures of namespaces, expiries and the hit ratio curve.
    pub fn usage(&self) -> Usage<'_> {
        Usage::new(
            &self.slab,
            &self.inventory,
            &self.wheel,
            &self.sweeper,
            &self.curve,
            &self.stats,
        )
    }

    /// What the shard remembers of the items that it has forgotten.
    #[inline]
    pub fn floors(&self) -> &Floors {
        &self.floors
    }

    #[inline]
    pub fn floors_mut(&mut self) -> &mut Floors {
        &mut self.floors
    }

    /// What the shard may hold.
    #[inline]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The ropes that the shard is receiving, sending or freeing.
    #[inline]
    pub fn detached_ropes(&self) -> &DetachedRopes {
        &self.detached_ropes
    }

    #[inline]
    pub fn detached_ropes_mut(&mut self) -> &mut DetachedRopes {
        &mut self.detached_ropes
    }

    /// The clears and marks that the shard knows.
    #[inline]
    pub fn invalidations(&self) -> &Invalidations {
        &self.invalidations
    }

    /// How far [`Shard::clear_step`] has applied them.
    #[inline]
    pub fn sweeper(&self) -> &Sweeper {
        &self.sweeper
    }

    /// What the shard and its co-owners tell each other about reads and evictions.
    #[inline]
    pub fn recency(&self) -> &Recency {
        &self.recency
    }

    #[inline]
    pub fn recency_mut(&mut self) -> &mut Recency {
        &mut self.recency
    }

    /// The removed values that readers still hold.
    #[inline]
    pub fn loans(&self) -> &Loans {
        &self.loans
    }

    #[inline]
    pub fn loans_mut(&mut self) -> &mut Loans {
        &mut self.loans
    }

    /// The permits that [`Shard::lend`] has granted.
    #[inline]
    pub fn permits(&self) -> &CopyPermits {
        &self.permits
    }

    #[inline]
    pub fn permits_mut(&mut self) -> &mut CopyPermits {
        &mut self.permits
    }

    /// Where the shard records its changes, for clients that cache keys.
    #[inline]
    pub fn changes_mut(&mut self) -> &mut ChangeRecorder {
        &mut self.changes
    }

    /// The evicted values, for those who listen for key events.
    #[inline]
    pub fn evictions_mut(&mut self) -> &mut EvictionList {
        &mut self.evictions
    }

    /// How many items of each kind the shard has.
    #[inline]
    pub fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    #[inline]
    pub fn inventory_mut(&mut self) -> &mut Inventory {
        &mut self.inventory
    }

    fn insert(&mut self, hash: KeyHash, item: &NewItem<'_>, now: UnixMs) -> ItemId {
        let id = self.slab.insert(item);
        self.partitions.insert(&self.slab, hash, id);
        self.make_room_and_link(hash, id, now)
    }

    fn replace(
        &mut self,
        old_id: ItemId,
        hash: KeyHash,
        item: &NewItem<'_>,
        replaces: Replaces,
        now: UnixMs,
    ) -> ItemId {
        if !planted(Mutation::KeepCopyPermits) {
            self.permits.revoke(old_id);
        }
        let old = self.slab.item(old_id);
        let is_tombstone = matches!(item.body, Body::Tombstone);
        let digest = Digest::of(hash, item.version, item.origin, is_tombstone);
        self.partitions.replaced(hash, old.digest(hash), digest);
        // Only an evictable value that replaces another inherits its standing with the policy.
        let keeps_state = !(old.is_tombstone() || old.is_kept() || is_tombstone || item.kept);
        let (counted, old_pool) = (Counted::of(old), (item.kept).then(|| kept::Pool::of(old)));
        let old_expiry = old.expires_at();
        if replaces == Replaces::Another && !is_tombstone && self.slab.overwrite(old_id, item) {
            self.inventory.follow_overwrite(
                &mut self.slab,
                &mut self.wheel,
                old_id,
                item,
                old_expiry,
                old_pool,
            );
            return old_id;
        }
        if old_expiry.is_some() {
            self.unschedule(old_id);
        }
        let group = self.inventory.group_of_key(item.key);
        let changes_class = counted.is_persistent() != item.expires_at.is_none()
            && self.inventory.groups()[group].policy.is_volatile();
        let keeps_place = keeps_state && !changes_class;
        if !keeps_place {
            self.inventory
                .unlist(&mut self.slab, &mut self.floors, hash, old_id);
            if !keeps_state {
                self.slab[old_id].set_state(0);
            }
        }
        let (id, old_value) = self.slab.replace(old_id, item);
        if id != old_id {
            if planted(Mutation::KeepCopyPermits) {
                // The fault is a stale copy, not a dangling id.
                self.permits.revoke(old_id);
            }
            self.partitions.moved(hash, old_id, id);
            if keeps_place {
                self.inventory
                    .policy(group)
                    .moved(&mut self.slab, old_id, id);
            }
        }
        // An item that replaces itself still holds the same value.
        if let Some(value) = old_value
            && replaces == Replaces::Another
        {
            self.let_go(hash, value);
        }
        if keeps_place {
            self.inventory.recount_value(&self.slab, id, counted);
            if replaces == Replaces::Another {
                self.inventory.policy(group).access(&mut self.slab, id);
            }
            if self.bytes() <= self.limits.bytes_max()
                && !self.inventory.groups()[group].exceeds_quota(0)
            {
                if item.expires_at.is_some() {
                    self.wheel.insert(&mut self.slab, id, now);
                }
                return id;
            }
            self.inventory
                .unlist(&mut self.slab, &mut self.floors, hash, id);
        }
        self.make_room_and_link(hash, id, now)
    }

    /// Takes an item out of its list and the wheel, and frees it without raising its floor.
    fn remove(&mut self, id: ItemId) {
        let hash = self.slab[id].hash();
        self.unschedule(id);
        self.inventory
            .unlist(&mut self.slab, &mut self.floors, hash, id);
        self.forget(hash, id);
    }

    /// Takes an item out of the wheel, if it is there.
    #[inline]
    fn unschedule(&mut self, id: ItemId) {
        if !Overdue::contains(&self.slab, id) {
            self.wheel.remove(&mut self.slab, id);
        }
    }

    /// Frees an item that is in no list and not in the wheel.
    fn forget(&mut self, hash: KeyHash, id: ItemId) {
        self.permits.revoke(id);
        self.changes.log_removal(&self.slab, hash, id);
        self.partitions.remove(&self.slab, hash, id);
        if let Some(value) = self.slab.remove(id) {
            self.let_go(hash, value);
        }
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("len", &self.inventory.len())
            .field("tombstones", &self.inventory.tombstones())
            .field("bytes", &self.bytes())
            .field("stats", &self.stats)
            .finish_non_exhaustive()
    }
}
