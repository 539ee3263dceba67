//! Estimates the hit ratio that a shard would have with less or more memory.
//!
//! Keys are sampled by their hash, so a sampled key is seen with all its uses (SHARDS: Waldspurger,
//! Park, Garthwaite and Ahmad, "Efficient MRC construction with SHARDS", 2015). The sample feeds one
//! scaled-down cache per size, which runs the shard's own policy and quotas (Waldspurger,
//! Saemundsson, Ahmad and Park, "Cache modeling and optimization using miniature simulations",
//! 2017). The sampling rate falls as needed to bound the number of keys.
//!
//! **Calibration.** One miniature has the real size. The estimate for another size is the real
//! misses plus the difference between the two miniatures. That cancels the luck of which hot keys
//! are sampled, and covers reads that the shard never sees, such as those of hot copies.
//!
//! **Fills.** Clients write a key after a *real* miss. A miniature that misses where the shard hits
//! therefore fills itself, as often as clients are seen to. One that hits where the shard misses
//! ignores the following write, which would neither be a use nor renew the TTL.
//!
//! **Replicas.** An owner sees only its own reads, so owners tell each other of every sampled read
//! that matters to a miniature. Evictions elsewhere are not passed on to the miniatures, which make
//! their own.

mod miniature;

use hashbrown::HashTable;

use super::eviction::EvictionPolicy;
use super::groups::{GroupConfig, GroupId};
use super::item::ItemId;
use super::slab::Slab;
use crate::clock::UnixMs;
use crate::hash::{CoreCount, KeyHash, PartitionId, splitmix64};
use miniature::Miniature;

/// The sizes on the curve, as multiples of the real one.
pub const CURVE_FACTORS: [f64; 4] = [0.5, 1.0, 2.0, 4.0];
const SIZES: usize = CURVE_FACTORS.len();
const REAL_SIZE: usize = 1;

/// At most one key in 32 is sampled, which bounds the cost of a read.
const THRESHOLD_MAX: u32 = 1 << 27;

/// How many keys a node samples. Cores divide this by their number, but by at most [`KEY_SHARES_MAX`].
const KEYS_MAX: usize = 7_000;
const KEY_SHARES_MAX: usize = 4;

/// A write this soon after a miss of its key is a fill.
const FILL_MS_MAX: u32 = 5_000;

/// After so many misses, the older ones count half in the share that clients fill.
const FILL_MEMORY: u32 = 1_024;

/// How often the sampling rate may rise.
const RAISE_EVERY_S: u32 = 60;

/// The second in which values without a TTL expire.
const END_OF_TIME: u32 = u32::MAX;

/// Fewer sampled reads give no estimate.
const SAMPLED_READS_MIN: f64 = 100.0;

/// The reads of some period, from which the curve follows.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CurveCounts {
    /// All reads.
    pub reads: f64,
    pub(super) misses: f64,
    sampled_reads: f64,
    /// The misses of each miniature, scaled up to all keys.
    simulated_misses: [f64; SIZES],
}

impl CurveCounts {
    /// Adds `weight` times the counts of another shard or period.
    pub fn add(&mut self, other: &Self, weight: f64) {
        self.reads += weight * other.reads;
        self.misses += weight * other.misses;
        self.sampled_reads += weight * other.sampled_reads;
        for (own, other) in self.simulated_misses.iter_mut().zip(other.simulated_misses) {
            *own += weight * other;
        }
    }

    /// The hit ratio at each of [`CURVE_FACTORS`]; `None` for too few reads.
    pub fn hit_ratios(&self) -> [Option<f64>; SIZES] {
        std::array::from_fn(|size| {
            let more = self.simulated_misses[size] - self.simulated_misses[REAL_SIZE];
            let is_known = size == REAL_SIZE || self.sampled_reads >= SAMPLED_READS_MIN;
            let ratio = 1.0 - (self.misses + more) / self.reads;
            (is_known && self.reads >= 1.0).then(|| ratio.clamp(0.0, 1.0))
        })
    }
}

/// What the miniatures need to know of an evictable value.
#[derive(Clone, Copy)]
pub(super) struct Value {
    pub(super) group: GroupId,
    pub(super) charge: usize,
    /// The TTL that it was written with.
    pub(super) ttl_ms: Option<u64>,
}

/// How much the real shard holds.
#[derive(Clone, Copy, Default)]
pub(super) struct Room {
    /// The bytes of evictable values that the byte limit stands for.
    pub(super) bytes: f64,
    /// The part of them that fixed structures take, whatever the limit.
    pub(super) fixed_bytes: f64,
    pub(super) items: f64,
}

/// A sampled key that at least one miniature holds.
#[derive(Clone, Copy)]
struct Entry {
    key: SampledKey,
    /// Its item in each miniature.
    ids: [ItemId; SIZES],
    charge: u32,
    /// When it expires in each. That depends on when the miniature last missed it.
    expires_s: [u32; SIZES],
    /// The low bits of the time of a real miss that no write has followed; 0 if there is none.
    missed_ms: u32,
    group: GroupId,
    is_persistent: bool,
}

impl Entry {
    fn awaits_fill(&self, now: UnixMs) -> bool {
        self.missed_ms != 0 && low_ms(now).wrapping_sub(self.missed_ms) <= FILL_MS_MAX
    }
}

fn low_ms(time: UnixMs) -> u32 {
    time.0 as u32 | 1
}

/// The nearest second.
fn seconds(time: UnixMs) -> u32 {
    u32::try_from(time.0.saturating_add(500) / 1000).unwrap_or(END_OF_TIME)
}

/// The 48 bits of a key's hash that owners send each other.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SampledKey(u64);

impl SampledKey {
    #[inline]
    fn of(hash: KeyHash) -> Self {
        Self(hash.0 >> 16)
    }

    #[inline]
    fn is_below(self, threshold: u32) -> bool {
        (self.0 as u32) < threshold
    }

    /// Sampled keys are alike in some bits, so the table needs them mixed.
    fn table_hash(self) -> u64 {
        splitmix64(self.0)
    }
}

/// A shard's estimator. It samples nothing until it is started.
#[derive(Default)]
pub(super) struct Curve {
    /// Keys are sampled if 32 bits of their hash are below this.
    threshold: u32,
    sample: Option<Box<Sample>>,
}

impl Curve {
    pub(super) fn new(policy: EvictionPolicy, groups: Vec<GroupConfig>, cores: CoreCount) -> Self {
        let keys_max = KEYS_MAX / cores.get().min(KEY_SHARES_MAX);
        let miniature = |factor| Miniature::new(factor, policy, &groups, keys_max);
        let mut sample = Sample {
            miniatures: CURVE_FACTORS.map(miniature),
            entries: HashTable::new(),
            slab: Slab::miniature(),
            groups,
            room: Room::default(),
            keys_max,
            rate: 0.0,
            counts: CurveCounts::default(),
            fills: Fills::default(),
            now: UnixMs(0),
            has_expiring: false,
            swept_s: 0,
            raised_s: 0,
        };
        sample.set_threshold(THRESHOLD_MAX);
        Self {
            threshold: THRESHOLD_MAX,
            sample: Some(Box::new(sample)),
        }
    }

    /// Whether the key is sampled. The calls below that take a key are only for such keys.
    #[inline]
    pub(super) fn samples(&self, hash: KeyHash) -> bool {
        SampledKey::of(hash).is_below(self.threshold)
    }

    /// Records a read here, which found `found`. Returns whether the key's co-owners need to know.
    pub(super) fn read(&mut self, hash: KeyHash, found: Option<Value>, now: UnixMs) -> bool {
        self.sample.as_mut().is_some_and(|sample| {
            sample.now = now;
            sample.counts.sampled_reads += 1.0;
            sample.read(SampledKey::of(hash), found, 1.0 / sample.rate)
        })
    }

    /// Records a read on another owner or core, of a key that has `found` here.
    pub(super) fn touch(&mut self, hash: KeyHash, found: Option<Value>) {
        if let Some(sample) = &mut self.sample {
            sample.read(SampledKey::of(hash), found, 0.0);
        }
    }

    /// Records a write of an evictable value.
    pub(super) fn write(&mut self, hash: KeyHash, value: Value, room: Room, now: UnixMs) {
        if let Some(sample) = &mut self.sample {
            (sample.room, sample.now) = (room, now);
            sample.write(SampledKey::of(hash), value);
            self.threshold = sample.maintain(self.threshold);
        }
    }

    /// Records that a key has no evictable value at any size.
    pub(super) fn remove(&mut self, hash: KeyHash) {
        if let Some(sample) = &mut self.sample {
            sample.remove(SampledKey::of(hash));
        }
    }

    /// Records that a partition, or with `None` the whole shard, is empty at any size.
    pub(super) fn clear(&mut self, partition: Option<PartitionId>) {
        if let Some(sample) = &mut self.sample {
            let partition_of = |entry: &Entry| KeyHash(entry.key.0 << 16).partition();
            sample.remove_if(|entry| partition.is_none_or(|it| it == partition_of(entry)));
        }
    }

    /// The counts since the start, without the real reads and misses.
    pub(super) fn counts(&self) -> CurveCounts {
        let counts = self.sample.as_ref().map(|sample| sample.counts);
        counts.unwrap_or_default()
    }

    /// How many keys the miniatures hold.
    pub(super) fn keys(&self) -> usize {
        self.sample.as_ref().map_or(0, |it| it.entries.len())
    }
}

/// How often clients write a key after they missed it for lack of memory.
#[derive(Default)]
struct Fills {
    misses: u32,
    fills: u32,
    random: u64,
}

impl Fills {
    fn count_miss(&mut self) {
        if self.misses == FILL_MEMORY {
            (self.misses, self.fills) = (self.misses / 2, self.fills / 2);
        }
        self.misses += 1;
    }

    /// Whether a client would fill the next miss. Without evidence, it would.
    fn draw(&mut self) -> bool {
        self.random = splitmix64(self.random);
        self.random % u64::from(self.misses + 1) <= u64::from(self.fills)
    }
}

/// Why a value is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Store {
    /// After a miss, so it would not have been written where the key was found.
    Fill,
    Overwrite,
}

/// The sampled keys and their miniatures.
struct Sample {
    entries: HashTable<Entry>,
    /// The items of all miniatures. No page of it is ever evacuated.
    slab: Slab,
    miniatures: [Miniature; SIZES],
    /// The groups of the real shard.
    groups: Vec<GroupConfig>,
    room: Room,
    keys_max: usize,
    /// The share of keys that is sampled.
    rate: f64,
    counts: CurveCounts,
    fills: Fills,
    /// The time of the last read or write here.
    now: UnixMs,
    has_expiring: bool,
    swept_s: u32,
    raised_s: u32,
}

impl Sample {
    fn entry(&mut self, key: SampledKey) -> Option<&mut Entry> {
        self.entries.find_mut(key.table_hash(), |it| it.key == key)
    }

    /// Counts each miss of a miniature as `weight`. Returns whether the read mattered to any.
    fn read(&mut self, key: SampledKey, found: Option<Value>, weight: f64) -> bool {
        let (has_risen, has_missed) = self.access(key, weight);
        if let Some(value) = found {
            if has_missed && self.fills.draw() {
                self.store(key, value, Store::Fill);
            }
            return has_risen || has_missed;
        }
        let now = self.now;
        let Some(entry) = self.entry(key) else {
            return false;
        };
        if !entry.awaits_fill(now) {
            entry.missed_ms = low_ms(now);
            self.fills.count_miss();
        }
        true
    }

    /// Uses a key in each miniature, and counts each miss as `weight`. Returns whether its standing
    /// rose in any, and whether any missed.
    fn access(&mut self, key: SampledKey, weight: f64) -> (bool, bool) {
        let (mut ids, mut group) = ([ItemId::NONE; SIZES], GroupId::DEFAULT);
        if let Ok(mut found) = self
            .entries
            .find_entry(key.table_hash(), |it| it.key == key)
        {
            let (entry, now_s) = (found.get_mut(), seconds(self.now));
            if self.has_expiring && release(&mut self.miniatures, &mut self.slab, entry, now_s) {
                found.remove();
            } else {
                (ids, group) = (entry.ids, entry.group);
            }
        }
        let (mut has_risen, mut has_missed) = (false, false);
        for (size, miniature) in self.miniatures.iter_mut().enumerate() {
            match ids[size].some() {
                Some(id) => has_risen |= miniature.access(&mut self.slab, group, id),
                None => {
                    self.counts.simulated_misses[size] += weight;
                    has_missed = true;
                }
            }
        }
        (has_risen, has_missed)
    }

    fn write(&mut self, key: SampledKey, value: Value) {
        let now = self.now;
        if let Some(entry) = self.entry(key).filter(|entry| entry.awaits_fill(now)) {
            entry.missed_ms = 0;
            self.fills.fills += 1;
            self.store(key, value, Store::Fill);
        } else {
            self.access(key, 0.0);
            self.store(key, value, Store::Overwrite);
        }
    }

    /// Gives a key this value in every miniature.
    fn store(&mut self, key: SampledKey, value: Value, how: Store) {
        let Value { group, charge, .. } = value;
        let expires_at = UnixMs(self.now.0.saturating_add(value.ttl_ms.unwrap_or(u64::MAX)));
        self.has_expiring |= value.ttl_ms.is_some();
        let old = self.entry(key).copied();
        let mut new = Entry {
            key,
            ids: old.map_or([ItemId::NONE; SIZES], |old| old.ids),
            charge: u32::try_from(charge).unwrap_or(u32::MAX),
            expires_s: [seconds(expires_at); SIZES],
            missed_ms: old.map_or(0, |old| old.missed_ms),
            group,
            is_persistent: value.ttl_ms.is_none(),
        };
        for size in 0..SIZES {
            let Some(old) = old.filter(|old| old.ids[size] != ItemId::NONE) else {
                self.make_room(size, group, Some(charge));
                new.ids[size] = self.miniatures[size].insert(&mut self.slab, &new);
                continue;
            };
            new.ids[size] =
                self.miniatures[size].replace(&mut self.slab, &old, &new, old.ids[size]);
            if how == Store::Fill {
                new.expires_s[size] = old.expires_s[size];
            }
        }
        let (is_same, hash) = (|it: &Entry| it.key == key, |it: &Entry| it.key.table_hash());
        let place = self.entries.entry(key.table_hash(), is_same, hash);
        place.insert(new);
        if old.is_some_and(|old| old.charge < new.charge) {
            (0..SIZES).for_each(|size| self.make_room(size, group, None));
        }
    }

    /// Evicts from one miniature until it is within its limits, with a new item of `charge` bytes.
    fn make_room(&mut self, size: usize, group: GroupId, charge: Option<usize>) {
        let miniature = &mut self.miniatures[size];
        while let Some(key) = miniature.evict(&mut self.slab, self.room, self.rate, group, charge) {
            let found = self
                .entries
                .find_entry(key.table_hash(), |it| it.key == key);
            let Ok(mut entry) = found else {
                unreachable!("an item without an entry");
            };
            miniature.count_removed(entry.get());
            entry.get_mut().ids[size] = ItemId::NONE;
            if entry.get().ids == [ItemId::NONE; SIZES] {
                entry.remove();
            }
        }
    }

    fn remove(&mut self, key: SampledKey) {
        if let Ok(entry) = self
            .entries
            .find_entry(key.table_hash(), |it| it.key == key)
        {
            let (entry, _) = &mut entry.remove();
            release(&mut self.miniatures, &mut self.slab, entry, END_OF_TIME);
        }
    }

    fn remove_if(&mut self, is_removed: impl Fn(&Entry) -> bool) {
        for mut entry in self.entries.extract_if(|entry| is_removed(entry)) {
            release(
                &mut self.miniatures,
                &mut self.slab,
                &mut entry,
                END_OF_TIME,
            );
        }
    }

    /// Removes expired keys, and returns the threshold that suits the number of keys.
    fn maintain(&mut self, mut threshold: u32) -> u32 {
        let now_s = seconds(self.now);
        if std::mem::replace(&mut self.swept_s, now_s) != now_s && self.has_expiring {
            let (miniatures, slab) = (&mut self.miniatures, &mut self.slab);
            self.entries
                .retain(|entry| !release(miniatures, slab, entry, now_s));
        }
        if self.entries.len() > self.keys_max {
            threshold -= threshold / 16;
            self.remove_if(|entry| !entry.key.is_below(threshold));
            self.set_threshold(threshold);
        } else if now_s.abs_diff(self.raised_s) >= RAISE_EVERY_S {
            self.raised_s = now_s;
            // Items have grown, or the limit has shrunk. The keys that join start cold, so go slowly.
            if self.miniatures[SIZES - 1].take_has_evicted()
                && self.entries.len() < self.keys_max / 4
            {
                threshold = THRESHOLD_MAX.min(threshold + threshold / 8);
                self.set_threshold(threshold);
            }
        }
        threshold
    }

    fn set_threshold(&mut self, threshold: u32) {
        self.rate = f64::from(threshold) / 2_f64.powi(32);
        for miniature in &mut self.miniatures {
            miniature.scale(&self.groups, self.rate);
        }
    }
}

/// Takes a key out of the miniatures in which it has expired by `now_s`; out of all for
/// [`END_OF_TIME`]. Returns whether none holds it any more.
fn release(
    miniatures: &mut [Miniature; SIZES],
    slab: &mut Slab,
    entry: &mut Entry,
    now_s: u32,
) -> bool {
    for (size, miniature) in miniatures.iter_mut().enumerate() {
        if entry.expires_s[size] <= now_s
            && let Some(id) = std::mem::take(&mut entry.ids[size]).some()
        {
            miniature.remove(slab, entry, id);
        }
    }
    entry.ids == [ItemId::NONE; SIZES]
}
