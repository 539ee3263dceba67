//! One shard: the single owner of a core's items.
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
//!   items and their tombstones in [`Kept`]) and, if it expires, in the wheel; an overdue tombstone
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

mod changes;
mod forgetting;
mod quotas;
mod recency;
mod resize;
mod usage;

use std::fmt;
use std::mem::size_of;
use std::sync::Arc;

use super::accounts::Accounts;
use super::attributes::Attributes;
use super::block::Block;
use super::change_log::ChangeLog;
use super::curve::Curve;
use super::digest::Digest;
use super::eviction::{EvictionPolicy, Evictor, Heat, Policy};
use super::floors::Floors;
use super::groups::{GroupConfig, GroupId, Groups, ITEM_BYTES_GUESS, Shortage};
use super::item::{Body, Item, ItemId, ItemView, NewItem, Resident, StoredItem, ValueView};
use super::kept::{Kept, Tiers};
use super::list::List;
use super::marks::{Fate, Mark, Marks, Name};
use super::partition::Partitions;
use super::permit::{CopyPermit, CopyPermits};
use super::pool::{Pool, SHARD_BYTES_MAX, Size};
use super::slab::Slab;
use super::timing_wheel::Wheel;
use super::write::{Applied, Content, KEY_BYTES_MAX, TooLarge, Write};
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::{CoreCount, CoreId, KeyHash, PARTITION_COUNT, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::namespace;
use forgetting::Overdue;
pub use quotas::QUOTAS_MAX;

/// Fixed structures may use 1/N of a shard, and so may the pool's overhead for a single item.
const FIXED_SHARE: usize = 4;
/// One item may use 1/N of a shard.
const ITEM_SHARE: usize = 2;
/// A shard is nearly full when at most 1/N of a limit is free.
const NEARLY_FULL_SHARE: usize = 64;

/// Maximum keys per [`Shard::prefetch`]: a few more than the loads a CPU core can have in flight.
pub const PREFETCHED_MAX: usize = 16;

/// How many items a scan prefetches at a time.
const FETCHED_AT_ONCE: usize = 64;

/// A shard's identity and limits.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// How many cores the node runs.
    pub cores: CoreCount,
    /// The core that owns this shard.
    pub core: CoreId,
    /// Maximum items, excluding tombstones; 0 for no limit.
    pub items_max: usize,
    /// Maximum bytes, including all overhead; capped at [`SHARD_BYTES_MAX`].
    pub bytes_max: usize,
    /// Maximum value length.
    pub value_bytes_max: usize,
    /// Maximum tombstones, excluding overdue ones and those of kept items; 0 is treated as 1.
    pub tombstones_max: usize,
    /// How long a deletion is remembered.
    pub tombstone_ttl_ms: u64,
    /// The eviction policy.
    pub eviction: EvictionPolicy,
}

/// The byte limit leaves too little room after the shard's fixed structures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a shard of {bytes_max} bytes is too small, it needs {bytes_min}")]
pub struct ShardTooSmall {
    /// The requested limit.
    pub bytes_max: usize,
    /// The smallest limit that works with these settings.
    pub bytes_min: usize,
}

/// A shard's cumulative counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Calls of [`Shard::get`].
    pub gets: u64,
    /// Gets that found a visible item.
    pub hits: u64,
    /// Values stored.
    pub sets: u64,
    /// Tombstones stored.
    pub removes: u64,
    /// Writes ignored as stale.
    pub stale_writes: u64,
    /// Values evicted to make room.
    pub evicted_items: u64,
    /// Bytes charged for the evicted values.
    pub evicted_bytes: u64,
    /// Values dropped because another owner has forgotten them.
    pub denied: u64,
    /// Hits that co-owners were not told of, because too many were waiting.
    pub hits_unshared: u64,
    /// Values that were denied protection from eviction, or lost it, for lack of room.
    pub unkept: u64,
    /// Values reaped after they had expired.
    pub expired: u64,
    /// Tombstones reaped after they had expired.
    pub tombstones_expired: u64,
    /// Tombstones dropped before they expired, to make room.
    pub tombstones_purged: u64,
    /// Writes refused as too large.
    pub too_large: u64,
}

/// The pause after a round, as a multiple of its duration. Bounds the cost of frequent marks.
const REST_PER_ROUND: u64 = 16;
/// The longest pause between rounds.
const REST_MS_MAX: u64 = 60_000;

/// Background passes over all partitions that apply clears and marks.
#[derive(Debug, Default)]
struct Rounds {
    next: PartitionId,
    /// Partitions remaining in the current round.
    left: usize,
    /// When the current or last round began.
    began: UnixMs,
    /// The earliest start of the next round.
    rests_until: UnixMs,
    /// Arrival time of the oldest clear or mark that the current round applies.
    covers: Option<UnixMs>,
    /// Arrival time of the oldest clear or mark waiting for the next round.
    waits: Option<UnixMs>,
}

impl Rounds {
    fn is_due(&self, now: UnixMs) -> bool {
        self.left == 0 && self.waits.is_some() && now >= self.rests_until
    }

    fn begin_if_due(&mut self, now: UnixMs) {
        if self.is_due(now) {
            (self.left, self.began) = (PARTITION_COUNT, now);
            self.covers = self.waits.take();
        }
    }

    fn go_on(&mut self, now: UnixMs) {
        self.next = PartitionId::new(self.next.index() + 1).unwrap_or(PartitionId::FIRST);
        self.left -= 1;
        if self.left == 0 {
            self.covers = None;
            let took_ms = now.0.saturating_sub(self.began.0);
            self.rests_until = UnixMs(now.0 + REST_MS_MAX.min(REST_PER_ROUND * took_ms));
        }
    }
}

/// What a new item replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replaces {
    /// An older write.
    Another,
    /// The same write, with different attributes.
    Itself,
}

/// The size of a CPU cache line.
const LINE_BYTES: usize = 64;

/// How many leading cache lines to touch, plus the last. The hardware prefetcher loads the rest.
const LINES_MAX: usize = 8;

/// Touches a key and its value to load them into the CPU cache.
#[inline]
pub(super) fn look_at(key: &[u8], value: ValueView<'_>) -> u64 {
    u64::from(key.first().unwrap_or(&0) ^ look_at_lines(value.bytes()))
}

#[inline]
fn look_at_lines(bytes: &[u8]) -> u8 {
    let mut seen = *bytes.last().unwrap_or(&0);
    for line in 0..LINES_MAX {
        match bytes.get(line * LINE_BYTES) {
            Some(byte) => seen ^= byte,
            None => break,
        }
    }
    seen
}

/// Everything one core stores. See the module's comment.
pub struct Shard {
    slab: Slab,
    partitions: Partitions,
    groups: Groups,
    eviction: EvictionPolicy,
    /// What `groups` were made from.
    group_configs: Box<[GroupConfig]>,
    accounts: Accounts,
    curve: Curve,
    /// Tombstones, the oldest arrival first.
    tombstones: List,
    overdue: Overdue,
    floors: Floors,
    /// Hits that co-owners have yet to hear of; `None` if there are no co-owners to tell.
    hits: Option<Vec<KeyHash>>,
    kept: Kept,
    wheel: Wheel,
    /// The size of this struct, of `floors` and of `groups`.
    own_bytes: usize,
    /// The number of values.
    len: usize,
    items_max: usize,
    bytes_max: usize,
    /// The lowest `bytes_max` that leaves room beside the fixed structures.
    bytes_min: usize,
    value_bytes_max: usize,
    charge_max: usize,
    tombstones_max: usize,
    tombstone_ttl_ms: u64,
    stats: ShardStats,
    /// Versions below this one have been cleared.
    kept_from: Version,
    /// The cluster's marks.
    marks: Arc<Marks>,
    /// Marks made by this core that are not in `marks` yet.
    own_marks: Marks,
    /// No clear or mark covers this version or later ones: the fast path for reads.
    all_kept_from: Version,
    rounds: Rounds,
    /// Removed values that readers still reference.
    lent: Vec<Arc<[u8]>>,
    lent_bytes: usize,
    permits: CopyPermits,
    /// For clients that cache keys.
    changes: Option<Arc<ChangeLog>>,
}

impl Shard {
    /// An empty shard; an error if `bytes_max` is too small to be of use.
    pub fn new(config: ShardConfig) -> Result<Self, ShardTooSmall> {
        let items_max = if config.items_max == 0 {
            usize::MAX
        } else {
            config.items_max
        };
        let bytes_max = config.bytes_max.min(SHARD_BYTES_MAX);
        let floors = Floors::new(config.cores);
        let shared = GroupConfig {
            quota: None,
            items: items_max.min(bytes_max / ITEM_BYTES_GUESS),
        };
        let groups = Groups::new(config.eviction, shared, std::iter::empty());
        let mut shard = Self {
            own_bytes: size_of::<Self>() + floors.bytes() + groups.own_bytes(),
            slab: Slab::default(),
            partitions: Partitions::new(config.cores, config.core),
            groups,
            eviction: config.eviction,
            group_configs: [shared].into(),
            accounts: Accounts::new(GroupId::DEFAULT),
            curve: Curve::default(),
            tombstones: List::default(),
            overdue: Overdue::default(),
            floors,
            hits: None,
            kept: Kept::new(items_max, bytes_max),
            wheel: Wheel::new(),
            len: 0,
            items_max,
            bytes_max,
            bytes_min: 0,
            value_bytes_max: config.value_bytes_max.min(u32::MAX as usize),
            charge_max: 0,
            tombstones_max: config.tombstones_max.max(1),
            tombstone_ttl_ms: config.tombstone_ttl_ms,
            stats: ShardStats::default(),
            kept_from: Version::ZERO,
            marks: Arc::default(),
            own_marks: Marks::default(),
            all_kept_from: Version::ZERO,
            rounds: Rounds::default(),
            lent: Vec::new(),
            lent_bytes: 0,
            permits: CopyPermits::default(),
            changes: None,
        };
        let needs = |fixed: usize| FIXED_SHARE * fixed.max(Pool::bytes_min());
        let fixed = shard.bytes() - shard.floors.bytes();
        let mut bytes_min = needs(fixed);
        if bytes_max >= bytes_min {
            shard.bytes_min = bytes_min;
            shard.charge_max = shard.charge_max_within(bytes_max);
            return Ok(shard);
        }
        // The policy's memory grows slowly with the limit, so iterate to a fixed point.
        let others = fixed - shard.groups.own_bytes();
        loop {
            let items = items_max.min(bytes_min / ITEM_BYTES_GUESS);
            let policy = Evictor::new(config.eviction, items).bytes();
            let more = needs(others + policy);
            if more <= bytes_min {
                return Err(ShardTooSmall {
                    bytes_max,
                    bytes_min,
                });
            }
            bytes_min = more;
        }
    }

    /// The largest item under this byte limit. In a shard of under a megabyte, the floors take some
    /// of the item's share.
    fn charge_max_within(&self, bytes_max: usize) -> usize {
        let others = self.bytes_min / FIXED_SHARE + self.floors.bytes() + Pool::bytes_min();
        (bytes_max / ITEM_SHARE).min(bytes_max - others)
    }

    /// Reads a key, updating the stats and the eviction policy. Allocates only if a soft mark
    /// requires rewriting the item as stale, or if an account or the curve's sample has to grow.
    #[inline]
    pub fn get(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) -> Option<ItemView<'_>> {
        if namespace::may_be_named(key) || self.curve.samples(hash) {
            return self.get_counted(hash, key, now);
        }
        let (id, is_kept) = self.find_visible(hash, key, now)?;
        let policy = &mut self.groups[GroupId::DEFAULT].policy;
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
        match self.fate_of(&item) {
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
        self.stats.hits += 1;
        Some((id, item.is_kept()))
    }

    /// Loads the items of these keys into the CPU cache ahead of their lookups. Changes nothing.
    ///
    /// A lookup is a chain of dependent loads that may each miss the cache: table, slot, page,
    /// item. Sequential lookups stall on each miss in turn. Running many chains back to back lets
    /// the CPU overlap them (Chen, Ailamaki, Gibbons and Mowry, "Improving hash join performance
    /// through prefetching", 2004). Plain loads suffice; no prefetch instructions are needed.
    ///
    /// Ignores keys beyond the first [`PREFETCHED_MAX`].
    pub fn prefetch(&self, hashes: &[KeyHash]) {
        let mut ids = [None; PREFETCHED_MAX];
        for (id, hash) in ids.iter_mut().zip(hashes) {
            *id = self.partitions.guess(*hash);
        }
        self.fetch(ids.into_iter().flatten());
    }

    /// Loads these items into the CPU cache. No load depends on an item's header.
    #[inline]
    fn fetch(&self, ids: impl Iterator<Item = ItemId>) {
        let mut seen = 0;
        for id in ids {
            seen ^= look_at_lines(self.slab[id].bytes());
        }
        std::hint::black_box(seen);
    }

    /// Flags the key's item as stale if a soft mark covers it. [`Shard::peek`] does not do this.
    pub fn heed_soft_marks(&mut self, hash: KeyHash, key: &[u8], now: UnixMs) {
        if self.all_marks().into_iter().any(Marks::has_soft)
            && let Some((id, item)) = self.partitions.find(&self.slab, hash, key)
            && self.fate_of(&item) == Fate::Stale
        {
            self.make_stale(id, now);
        }
    }

    /// Reads a key without updating the stats or the eviction policy.
    pub fn peek(&self, hash: KeyHash, key: &[u8], now: UnixMs) -> Option<ItemView<'_>> {
        let item = self.slab.item(self.find(hash, key)?);
        item.is_visible(now).then(|| item.view())
    }

    /// The key's metadata, even if it is deleted or expired.
    pub fn resident(&self, hash: KeyHash, key: &[u8]) -> Option<Resident> {
        self.entry(hash, key).map(StoredItem::resident)
    }

    /// The key's item, even if it is deleted or expired.
    #[inline]
    pub fn entry(&self, hash: KeyHash, key: &[u8]) -> Option<StoredItem<'_>> {
        let (id, _) = self.partitions.find(&self.slab, hash, key)?;
        self.stored(id)
    }

    /// Grants a copy permit for the key's item, for reads at any level or only at ONE. Returns
    /// `None` if the item is not visible or the permit limit is reached.
    pub fn lend(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        any_level: bool,
        now: UnixMs,
    ) -> Option<CopyPermit> {
        let id = self.find(hash, key)?;
        self.slab[id].is_visible(now).then_some(())?;
        self.permits.give(id, any_level)
    }

    /// Revokes all permits. Call it when the set of reads this core may serve changes.
    pub fn revoke_permits(&mut self) {
        self.permits.revoke_all();
    }

    /// Reclaims unheld permits and counts reads of copies as accesses. Calls `used` with each key
    /// that was read and its number of sampled reads.
    pub fn sweep_permits(&mut self, mut used: impl FnMut(KeyHash, &[u8], u32)) {
        let mut hits = Vec::new();
        self.permits.sweep(|id, uses| {
            let item = &self.slab[id];
            hits.push((item.hash(), id));
            used(item.hash(), item.key(), uses);
        });
        for (hash, id) in hits {
            self.touch_item(hash, id);
            self.note_hit(hash);
        }
    }

    /// The number of outstanding permits, and the total revoked.
    pub fn permits(&self) -> (usize, u64) {
        (self.permits.len(), self.permits.revoked())
    }

    /// Finds the key's item, unless a clear or a hard mark hides it.
    #[inline]
    fn find(&self, hash: KeyHash, key: &[u8]) -> Option<ItemId> {
        let (id, item) = self.partitions.find(&self.slab, hash, key)?;
        self.fate_of(&item).is_shown().then_some(id)
    }

    #[inline]
    fn fate_of(&self, item: &Block) -> Fate {
        if item.version() >= self.all_kept_from {
            return Fate::Kept;
        }
        self.fate_by_marks(item)
    }

    fn fate_by_marks(&self, item: &Block) -> Fate {
        match self.fate(item.key(), item.version(), item.attributes()) {
            Fate::Stale if item.is_tombstone() => Fate::Kept,
            fate => fate,
        }
    }

    /// The effect of clears and marks on a value with this key, version and attributes.
    pub fn fate(&self, key: &[u8], version: Version, attributes: Attributes<'_>) -> Fate {
        match version {
            _ if version >= self.all_kept_from => Fate::Kept,
            _ if version < self.kept_from => Fate::Forgotten,
            _ => {
                let fates = self.all_marks();
                let [fate, own] = fates.map(|marks| marks.fate(key, version, attributes));
                fate.max(own)
            }
        }
    }

    /// The item as replicas should see it; `None` if it is forgotten.
    #[inline]
    fn stored(&self, id: ItemId) -> Option<StoredItem<'_>> {
        let item = self.slab.item(id);
        match self.fate_of(&item) {
            // The receiver of a stale item has the mark too, or soon will.
            Fate::Kept | Fate::Stale => Some(StoredItem::new(item, None, self.heat(id))),
            Fate::Deleted(until) => Some(StoredItem::new(item, Some(until), Heat::UNKNOWN)),
            Fate::Forgotten => None,
        }
    }

    /// Whether the key can be stored at this version, given clears and marks.
    pub fn keeps(&self, key: &[u8], version: Version) -> bool {
        version >= self.all_kept_from || version >= self.kept_from(key)
    }

    fn all_marks(&self) -> [&Marks; 2] {
        [&self.marks, &self.own_marks]
    }

    /// The lowest version at which the key can be stored.
    pub fn kept_from(&self, key: &[u8]) -> Version {
        let [from, own] = self.all_marks().map(|marks| marks.kept_from(key));
        self.kept_from.max(from).max(own)
    }

    /// The lowest version of this key and attributes that no clear or mark, hard or soft, covers.
    pub fn unmarked_from(&self, key: &[u8], attributes: Attributes<'_>) -> Version {
        let marks = self.all_marks();
        let [from, own] = marks.map(|marks| marks.unmarked_from(key, attributes));
        self.kept_from.max(from).max(own)
    }

    /// The first version after all partial marks: tag marks and soft marks.
    pub fn after_partial_marks(&self) -> Version {
        let [newest, own] = self.all_marks().map(Marks::newest_partial);
        match newest.max(own) {
            Version::ZERO => Version::ZERO,
            newest => newest.next(),
        }
    }

    /// Applies a write from any source. This is the only write path.
    ///
    /// The greatest (version, origin) wins. A duplicate is stale, so writes may arrive late, twice
    /// and in any order. An absent key counts as deleted at its floor.
    pub fn apply(&mut self, write: Write<'_>, now: UnixMs) -> Result<Applied, TooLarge> {
        // Declared first, because `write` may borrow it.
        let made_stale;
        let mut write = write;
        let fate = self.fate(write.key, write.version, write.attributes());
        if fate == Fate::Stale
            && let Content::Value { attributes, .. } = &mut write.content
        {
            made_stale = attributes.made_stale();
            *attributes = made_stale.get();
        }
        if let Err(refused) = self.accepts(&write) {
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
        let kept = self.keeps_instead(&write, found.map(|(_, item)| item));
        match write.content {
            Content::Value { attributes, .. } => {
                self.stats.sets += 1;
                self.stats.unkept += u64::from(attributes.is_kept() && !kept);
            }
            Content::Tombstone { .. } => self.stats.removes += 1,
        }
        let hash = write.hash;
        debug_assert_eq!(hash, KeyHash::of(write.key), "the hash of another key");
        let item = write.item(kept);
        let is_new = found.is_none();
        let id = match found {
            Some((id, _)) => {
                if write.origin == Origin::DENIAL {
                    self.note_denied(id);
                }
                self.replace(id, hash, &item, Replaces::Another, now)
            }
            None => self.insert(hash, &item, now),
        };
        if !(is_new && planted(Mutation::MissCreations)) {
            self.log_change(hash);
        }
        // A denial is another owner's eviction, which would not happen at every size.
        if self.curve.samples(hash) && write.origin != Origin::DENIAL {
            self.sample_write(hash, id, now);
        }
        self.tidy(1);
        Ok(Applied::Stored)
    }

    /// Whether a write loses to its key's item or, if the key is absent, to its floor.
    #[inline]
    fn is_stale(&self, write: &Write<'_>, found: Option<Item<'_>>) -> bool {
        let stamp = (write.version, write.origin);
        match found.filter(|item| self.fate_of(item) != Fate::Forgotten) {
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

    /// Flags an item as stale, keeping its version, origin and eviction position.
    fn make_stale(&mut self, id: ItemId, now: UnixMs) -> ItemId {
        let item = self.slab.item(id);
        let (hash, key, known) = (item.hash(), item.key().to_vec(), item.resident());
        let attributes = item.attributes().made_stale();
        let copied;
        let noted = NewItem {
            key: &key,
            version: known.version,
            origin: known.origin,
            expires_at: known.expires_at,
            attributes: attributes.get(),
            kept: item.is_kept(),
            body: match item.value() {
                ValueView::Shared(value) => Body::Shared(Arc::clone(value)),
                ValueView::Bytes(value) => {
                    copied = value.to_vec();
                    Body::Inline(&copied)
                }
            },
        };
        self.replace(id, hash, &noted, Replaces::Itself, now)
    }

    /// Checks a write against the size limits.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] holds the offending size and its limit.
    pub fn accepts(&self, write: &Write<'_>) -> Result<(), TooLarge> {
        let check = |bytes, bytes_max| {
            if bytes > bytes_max {
                Err(TooLarge { bytes, bytes_max })
            } else {
                Ok(())
            }
        };
        let shape = write.shape();
        check(write.key.len(), KEY_BYTES_MAX)?;
        check(shape.value_len, self.value_bytes_max)?;
        match write.content {
            Content::Value { .. } => check(shape.charge(), self.charge_max_of(write.key)),
            Content::Tombstone { .. } => check(shape.charge(), self.charge_max),
        }
    }

    /// Whether a write of a new key asks to be kept from eviction and there is room to keep it.
    pub fn can_keep(&self, write: &Write<'_>) -> bool {
        self.keeps_instead(write, None)
    }

    /// The tiers of kept items that have no room left.
    pub fn full_tiers(&self) -> Tiers {
        self.kept.full_tiers()
    }

    /// Counts a value that was refused protection from eviction before it reached this shard.
    pub fn count_unkept(&mut self) {
        self.stats.unkept += 1;
    }

    /// Like [`Shard::can_keep`], for a write that overwrites `replaced`.
    #[inline]
    fn keeps_instead(&self, write: &Write<'_>, replaced: Option<Item<'_>>) -> bool {
        match write.content {
            Content::Value { attributes, .. } => {
                attributes.is_kept()
                    && self.kept.has_room(write, replaced)
                    && !planted(Mutation::EvictKept)
            }
            Content::Tombstone { kept, .. } => kept || replaced.is_some_and(|item| item.is_kept()),
        }
    }

    /// When the tombstone of a delete at `now` expires.
    pub fn tombstone_expiry(&self, now: UnixMs) -> UnixMs {
        UnixMs(now.0.saturating_add(self.tombstone_ttl_ms))
    }

    /// Inserts a tombstone for a removed item.
    fn bury(&mut self, key: &[u8], item: Resident, expires_at: UnixMs, kept: bool, now: UnixMs) {
        let hash = KeyHash::of(key);
        let write = Write {
            hash,
            key,
            version: item.version,
            origin: item.origin,
            content: Content::Tombstone { expires_at, kept },
        };
        self.insert(hash, &write.item(kept), now);
    }

    /// Whether [`Shard::clear_step`] has work at `now`.
    pub fn is_clearing(&self, now: UnixMs) -> bool {
        self.rounds.left > 0 || self.rounds.is_due(now)
    }

    /// Arrival time of the oldest clear or mark that is not yet applied to every item.
    pub fn removing_since(&self) -> Option<UnixMs> {
        self.rounds.covers.or(self.rounds.waits)
    }

    /// Evicts up to `count` values, never kept ones. Returns the number evicted.
    pub fn evict(&mut self, count: usize) -> usize {
        let evicted = (0..count)
            .take_while(|_| self.evict_one(Shortage::Items))
            .count();
        self.make_room(self.items_max, &mut ItemId::default());
        self.tidy(evicted);
        evicted
    }

    /// Clears all writes up to `version`. They become invisible at once, [`Shard::clear_step`]
    /// frees them, and late arrivals are rejected as stale.
    pub fn clear(&mut self, version: Version, now: UnixMs) {
        let kept_from = version.next();
        if kept_from > self.kept_from {
            self.kept_from = kept_from;
            self.rounds.rests_until = UnixMs(0);
            self.curve.clear(None);
            self.begin_clearing(now);
        }
    }

    /// Like [`Shard::clear`], for items covered by `marks`, which must be the full set. A mark
    /// leaves the set only once this shard has applied it ([`Shard::removing_since`]) or everything
    /// is cleared.
    pub fn follow_marks(&mut self, marks: &Arc<Marks>, now: UnixMs) {
        if *marks != self.marks {
            self.marks = Arc::clone(marks);
            let kept_from = self.kept_from;
            self.own_marks.retain(|name, own| {
                let known = marks.get(name).unwrap_or_default();
                own.version > known.version && own.version >= kept_from
            });
            self.begin_clearing(now);
        }
    }

    /// Marks these names locally, ahead of the cluster. Older marks in flight do not undo this.
    pub fn mark(&mut self, names: &[Name], mark: Mark, now: UnixMs) {
        if !names.is_empty() {
            for name in names {
                self.own_marks.add(name.clone(), mark);
            }
            self.begin_clearing(now);
        }
    }

    fn begin_clearing(&mut self, now: UnixMs) {
        self.permits.revoke_all();
        self.log_everything();
        let marks = self.all_marks().into_iter();
        let marks = marks.filter(|marks| !marks.is_empty());
        let newest = marks.map(|marks| marks.newest().next()).max();
        self.all_kept_from = self.kept_from.max(newest.unwrap_or_default());
        self.rounds.waits.get_or_insert(now);
    }

    /// Applies clears and marks: removes, or flags as stale, at most `steps_max` items. Scans about
    /// as many, give or take a partition.
    ///
    /// Returns whether there is more to do.
    pub fn clear_step(&mut self, steps_max: usize, now: UnixMs) -> bool {
        self.rounds.begin_if_due(now);
        let mut left = steps_max;
        while self.rounds.left > 0 && left > 0 {
            let partition = self.rounds.next;
            let ids = self.partitions.ids(partition);
            let fates = ids.map(|id| (id, self.fate_of(&self.slab[id])));
            let marked = fates.filter(|(_, fate)| *fate != Fate::Kept && !is_left_out(*fate));
            let marked: Vec<_> = marked.take(left).collect();
            let (mut deleted, mut stale) = (Vec::new(), Vec::new());
            for &(id, fate) in &marked {
                let item = self.slab.item(id);
                match fate {
                    Fate::Stale => {
                        stale.push(item.key().to_vec());
                        continue;
                    }
                    Fate::Deleted(until) => {
                        let known = (item.resident(), until, item.is_kept());
                        deleted.push((item.key().to_vec(), known));
                    }
                    Fate::Kept | Fate::Forgotten => {}
                }
                if self.curve.keys() > 0 && self.curve.samples(item.hash()) {
                    self.curve.remove(item.hash());
                }
                self.remove(id);
            }
            for (key, (item, until, kept)) in deleted {
                // Without floors, do not purge another tombstone to make room for this one.
                if kept || self.floors.enabled || self.tombstones.len() < self.tombstones_max {
                    self.bury(&key, item, until, kept, now);
                }
            }
            // By key, not id: making room for one item may move or evict another.
            for key in stale {
                self.heed_soft_marks(KeyHash::of(&key), &key, now);
            }
            self.tidy(marked.len());
            // The partition may have more marked items, so the next step revisits it.
            if marked.len() == left {
                return true;
            }
            let looked_at = marked.len() + self.partitions.len(partition);
            self.rounds.go_on(now);
            left = left.saturating_sub(looked_at);
        }
        self.rounds.left > 0
    }

    /// Removes up to `steps_max` items of a partition, tombstones included. Returns how many.
    pub fn drop_step(&mut self, partition: PartitionId, steps_max: usize) -> usize {
        // The floor would deny the dropped items, which other owners still need.
        self.floors.reset(partition);
        let ids: Vec<_> = self.partitions.ids(partition).take(steps_max).collect();
        for &id in &ids {
            self.remove(id);
        }
        if !ids.is_empty() && self.partitions.len(partition) == 0 {
            self.curve.clear(Some(partition));
        }
        self.tidy(ids.len());
        ids.len()
    }

    /// A partition's digest; the empty digest if another core owns it.
    pub fn digest(&self, partition: PartitionId) -> Digest {
        self.partitions.digest(partition)
    }

    /// Visits every visible item of one partition, in no particular order.
    pub fn scan(&self, partition: PartitionId, now: UnixMs, mut visit: impl FnMut(ItemView<'_>)) {
        for id in self.partitions.ids(partition) {
            let item = self.slab.item(id);
            if item.is_visible(now) && self.fate_of(&item).is_shown() {
                visit(item.view());
            }
        }
    }

    /// Visits the items that make up a partition's digest, including tombstones and expired ones.
    pub fn scan_stored(&self, partition: PartitionId, mut visit: impl FnMut(StoredItem<'_>)) {
        let ids: Vec<_> = self.partitions.ids(partition).collect();
        // Prefetch: a partition's items are scattered across memory.
        for ids in ids.chunks(FETCHED_AT_ONCE) {
            self.fetch(ids.iter().copied());
            ids.iter()
                .filter_map(|&id| self.stored(id))
                .for_each(&mut visit);
        }
    }

    /// How many items a partition stores. [`Shard::scan_stored`] visits all but the cleared ones.
    pub fn stored_len(&self, partition: PartitionId) -> usize {
        self.partitions.len(partition)
    }

    /// Finds items by key hash, including tombstones and expired ones. Ignores the low 16 bits of
    /// the hash, so other keys may match.
    pub fn stored_with_hash(&self, hash: KeyHash) -> impl Iterator<Item = StoredItem<'_>> {
        let ids = self.partitions.with_hash(&self.slab, hash);
        ids.filter_map(|id| self.stored(id))
    }

    /// The number of values, including expired ones not yet reaped.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the shard has no values; it may still have tombstones.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the shard is so close to a limit that new items cause evictions.
    pub fn is_full(&self) -> bool {
        let near = |used: usize, max: usize| used >= max - max / NEARLY_FULL_SHARE;
        near(self.len, self.items_max) || near(self.bytes(), self.bytes_max)
    }

    /// The number of values with a TTL.
    pub fn expiring(&self) -> usize {
        self.wheel.len().saturating_sub(self.tombstones())
    }

    /// The number of values kept from eviction.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// The number of tombstones, including those of kept items but not overdue ones.
    #[inline]
    pub fn tombstones(&self) -> usize {
        self.tombstones.len() + self.kept.tombstones()
    }

    /// Total memory use, excluding lent values and what has a small fixed bound: permits, noted
    /// hits, accounts and the curve's sample.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.own_bytes + self.partitions.bytes() + self.slab.bytes()
    }

    /// [`Shard::bytes`] minus reserved memory that was never written. Small for an empty shard.
    pub fn touched_bytes(&self) -> usize {
        self.bytes() - self.groups.untouched_bytes()
    }

    /// The part of [`Shard::bytes`] that is mapped from the OS, bypassing malloc.
    pub fn page_bytes(&self) -> usize {
        self.slab.pool.page_bytes()
    }

    /// The shard's counters.
    #[inline]
    pub fn stats(&self) -> &ShardStats {
        &self.stats
    }

    /// The bound on [`Shard::bytes`].
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    fn insert(&mut self, hash: KeyHash, item: &NewItem<'_>, now: UnixMs) -> ItemId {
        let id = self.slab.insert(item);
        self.partitions.insert(&self.slab, hash, id);
        self.make_room_and_link(id, now)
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
        self.partitions
            .replaced(hash.partition(), old.digest(hash), digest);
        // Only an evictable value that replaces another inherits its eviction position.
        let keeps_place = !(old.is_tombstone() || old.is_kept() || is_tombstone || item.kept);
        self.unschedule(old_id);
        let group = self.group_of(old_id);
        if keeps_place {
            self.uncount_value(old_id);
        } else {
            self.unlist(old_id);
            self.slab[old_id].set_state(0);
        }
        let (id, old_value) = self.slab.replace(old_id, item);
        if id != old_id {
            if planted(Mutation::KeepCopyPermits) {
                // The fault is a stale copy, not a dangling id.
                self.permits.revoke(old_id);
            }
            self.partitions.moved(hash, old_id, id);
            if keeps_place {
                self.groups[group].policy.moved(&mut self.slab, old_id, id);
            }
        }
        // An item that replaces itself still holds the same value.
        if let Some(value) = old_value
            && replaces == Replaces::Another
        {
            self.let_go(value);
        }
        if keeps_place {
            self.count_value(id);
            if replaces == Replaces::Another {
                self.groups[group].policy.access(&mut self.slab, id);
            }
            if self.bytes() <= self.bytes_max && !self.groups[group].exceeds_quota(0) {
                if item.expires_at.is_some() {
                    self.wheel.insert(&mut self.slab, id, now);
                }
                return id;
            }
            self.unlist(id);
        }
        self.make_room_and_link(id, now)
    }

    /// Makes room for an unlisted item, then links it into its list and the wheel.
    fn make_room_and_link(&mut self, mut id: ItemId, now: UnixMs) -> ItemId {
        let item = self.slab.item(id);
        let (is_kept, is_tombstone) = (item.is_kept(), item.is_tombstone());
        match (is_kept, is_tombstone) {
            (true, true) => {
                let charge = item.charge();
                while let Some(surplus) = self.kept.surplus(charge) {
                    self.retire_tombstone(surplus);
                }
            }
            (false, true) => {
                while self.tombstones.len() >= self.tombstones_max
                    && let Some(oldest) = self.tombstones.front()
                {
                    self.retire_tombstone(oldest);
                }
            }
            (false, false) => self.make_room_in_quota(id),
            (true, false) => {}
        }
        self.make_room(self.items_max - usize::from(!is_tombstone), &mut id);
        if !is_tombstone {
            self.count_value(id);
        }
        let group = self.group_of(id);
        match (is_kept, is_tombstone) {
            (true, _) => self.kept.insert(&mut self.slab, id),
            (_, true) => self.tombstones.push_back(&mut self.slab, id),
            _ => self.groups[group].policy.insert(&mut self.slab, id),
        }
        self.wheel.insert(&mut self.slab, id, now);
        id
    }

    /// Evicts until at most `len_max` values are listed and the byte bound holds.
    fn make_room(&mut self, len_max: usize, unlisted: &mut ItemId) {
        while self.len > len_max || self.bytes() > self.bytes_max {
            // If only bytes are over the limit, try compaction before eviction.
            if self.len <= len_max && (self.shrink(unlisted) || self.purge_overdue(false)) {
                continue;
            }
            let shortage = match self.len > len_max {
                true => Shortage::Items,
                false => Shortage::Bytes,
            };
            if !self.drop_one(shortage) {
                break;
            }
        }
        debug_assert!(
            self.bytes() <= self.bytes_max,
            "an item that was let in does not fit"
        );
    }

    /// Evicts a value or, if there is none, purges whatever is least needed.
    fn drop_one(&mut self, shortage: Shortage) -> bool {
        self.evict_one(shortage) || self.purge_overdue(true) || self.purge_oldest()
    }

    fn evict_one(&mut self, shortage: Shortage) -> bool {
        let victim = self.take_victim(self.groups.to_evict_from(shortage));
        victim.inspect(|&id| self.retire_evicted(id)).is_some()
    }

    /// Takes a group's next victim out of its list and the wheel, and counts its eviction.
    fn take_victim(&mut self, group: GroupId) -> Option<ItemId> {
        let id = self.groups[group].policy.evict(&mut self.slab)?;
        self.accounts.of(self.slab[id].key()).usage.evictions += 1;
        self.uncount_value(id);
        self.wheel.remove(&mut self.slab, id);
        self.stats.evicted_items += 1;
        self.stats.evicted_bytes += self.slab.item(id).charge() as u64;
        Some(id)
    }

    /// Drops the oldest tombstone or, if there is none, the oldest kept item. The latter happens
    /// only for a value of nearly half the size of a small shard.
    fn purge_oldest(&mut self) -> bool {
        let oldest = self.tombstones.front().or_else(|| self.kept.oldest());
        oldest.inspect(|&id| self.purge(id)).is_some()
    }

    fn purge(&mut self, id: ItemId) {
        match self.slab[id].is_tombstone() {
            true => self.stats.tombstones_purged += 1,
            false => self.stats.unkept += 1,
        }
        self.unschedule(id);
        self.unlist(id);
        self.forget_for_good(self.slab[id].hash(), id);
    }

    /// Takes a tombstone out of its queue, which is at its limit.
    fn retire_tombstone(&mut self, id: ItemId) {
        self.stats.tombstones_purged += 1;
        self.unschedule(id);
        self.unlist(id);
        self.retire(id);
    }

    /// Takes an item out of its list and the wheel, and frees it without raising its floor.
    fn remove(&mut self, id: ItemId) {
        self.unschedule(id);
        self.unlist(id);
        self.forget(self.slab[id].hash(), id);
    }

    /// Takes an item out of the wheel, if it is there.
    #[inline]
    fn unschedule(&mut self, id: ItemId) {
        if !Overdue::contains(&self.slab, id) {
            self.wheel.remove(&mut self.slab, id);
        }
    }

    /// Unlinks an item from its list.
    fn unlist(&mut self, id: ItemId) {
        let item = &self.slab[id];
        let (is_kept, is_tombstone) = (item.is_kept(), item.is_tombstone());
        if !is_tombstone {
            self.uncount_value(id);
        }
        let group = self.group_of(id);
        match (is_kept, is_tombstone) {
            _ if Overdue::contains(&self.slab, id) => self.unlist_overdue(id),
            (true, _) => self.kept.remove(&mut self.slab, id),
            (_, true) => self.tombstones.remove(&mut self.slab, id),
            _ => self.groups[group].policy.remove(&mut self.slab, id),
        }
    }

    /// Frees an item that is in no list and not in the wheel.
    fn forget(&mut self, hash: KeyHash, id: ItemId) {
        self.permits.revoke(id);
        self.log_removal(hash, id);
        self.partitions.remove(&self.slab, hash, id);
        if let Some(value) = self.slab.remove(id) {
            self.let_go(value);
        }
    }

    /// Compacts fragmented size classes: at most one page for each item `removed`.
    #[inline]
    fn tidy(&mut self, removed: usize) {
        for _ in 0..removed {
            match self.slab.pool.wasteful() {
                Some(size) => self.evacuate(size, None),
                None => break,
            }
        }
    }

    /// Releases unused memory, moving at most one page of items. Returns whether there was any.
    fn shrink(&mut self, unlisted: &mut ItemId) -> bool {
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
    fn evacuate(&mut self, size: Size, mut unlisted: Option<&mut ItemId>) {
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
            if Overdue::contains(&self.slab, to) {
                self.overdue.moved(&mut self.slab, to);
                continue;
            }
            let group = self.group_of(to);
            match (item.is_kept(), item.is_tombstone()) {
                (true, _) => self.kept.moved(&mut self.slab, to),
                (_, true) => self.tombstones.moved(&mut self.slab, to),
                _ => self.groups[group].policy.moved(&mut self.slab, from, to),
            }
            self.wheel.moved(&mut self.slab, to);
        }
        self.slab.pool.end_evacuation(evacuation);
    }

    /// Drops a shared value, or tracks it as lent if readers still reference it.
    fn let_go(&mut self, value: Arc<[u8]>) {
        if Arc::strong_count(&value) > 1 {
            self.lent_bytes += value.len();
            self.lent.push(value);
        }
    }

    /// Bytes of removed values that readers still reference. An overestimate until the next
    /// [`Shard::collect_lent`].
    pub fn lent_bytes(&self) -> usize {
        self.lent_bytes
    }

    /// Frees lent values that no reader references any more.
    pub fn collect_lent(&mut self) {
        self.lent.retain(|value| Arc::strong_count(value) > 1);
        self.lent_bytes = self.lent.iter().map(|value| value.len()).sum();
        if self.lent.is_empty() {
            self.lent = Vec::new();
        }
    }
}

/// Whether a planted fault makes the rounds skip items with this fate.
fn is_left_out(fate: Fate) -> bool {
    fate == Fate::Stale && planted(Mutation::FreshenStale)
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("len", &self.len)
            .field("tombstones", &self.tombstones.len())
            .field("bytes", &self.bytes())
            .field("stats", &self.stats)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::super::attributes::Attributes;
    use super::super::write::{SHARED_VALUE_BYTES, ValueIn};
    use super::*;

    /// Covers every item state, and is small enough for Miri.
    #[test]
    fn a_short_busy_life_under_every_policy() {
        for eviction in EvictionPolicy::ALL {
            let mut shard = Shard::new(ShardConfig {
                cores: CoreCount::ONE,
                core: CoreId::new(0),
                items_max: 8,
                bytes_max: 1 << 20,
                value_bytes_max: 1 << 18,
                tombstones_max: 4,
                tombstone_ttl_ms: 1_000,
                eviction,
            })
            .unwrap();
            let large = vec![7; SHARED_VALUE_BYTES];
            for step in 0..200_u64 {
                let key = (step * 7 % 23).to_le_bytes();
                let hash = KeyHash::of(&key);
                let now = UnixMs(step * 100);
                let soon = UnixMs(now.0 + 1000);
                let value = ValueIn::Bytes(if step % 3 == 0 { &large } else { &key });
                let content = match step % 5 {
                    0 => Content::Tombstone {
                        expires_at: soon,
                        kept: false,
                    },
                    1 | 2 => Content::Value {
                        value,
                        attributes: Attributes::of(&key),
                        expires_at: Some(soon),
                    },
                    _ => Content::Value {
                        value,
                        attributes: Attributes::NONE,
                        expires_at: None,
                    },
                };
                let version = Version::new(step).unwrap();
                let write = Write {
                    hash,
                    key: &key,
                    version,
                    origin: Origin(1),
                    content,
                };
                assert_eq!(shard.apply(write, now), Ok(Applied::Stored));
                let item = shard.get(hash, &key, now);
                assert_eq!(item.is_some(), step % 5 != 0, "{eviction}, step {step}");
                shard.reap(now, 2);
                assert!(shard.len() <= 8 && shard.tombstones() <= 4);
            }
            shard.clear(Version::MAX, UnixMs(0));
            while shard.clear_step(3, UnixMs(0)) {}
            while shard.slab.pool.give_back_spare() {}
            assert_eq!(shard.page_bytes(), 0);
            assert!(shard.slab.bytes() - shard.slab.pool.bytes() < SHARED_VALUE_BYTES);
        }
    }
}
