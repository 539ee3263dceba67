//! Maps a key to its hash, partition and core.
//!
//! A key is hashed once per request (XXH3, 64 bit) and the hash is passed along. Only the store,
//! which does not keep hashes, rehashes when it moves an item in or out of a table. The partition
//! is the top 12 bits of the hash, fixed for the life of a cluster. The mapping from partition to
//! core depends on the core count and is private to each node.
//!
//! Under [`Placement::Slots`] the top 12 bits come from the key's slot instead, so that clients of
//! Redis Cluster can tell where a key is.
//!
//! Integers are hashed with [`splitmix64`].

use std::sync::atomic::{AtomicBool, Ordering};

use crate::namespace;
use crate::slot::{SLOT_COUNT, slot_of};

/// How many slices the hash space has. Fixed for the life of a cluster: every
/// node, whatever its size or release, cuts the space the same way.
pub const PARTITION_COUNT: usize = 4096;

pub(crate) const PARTITION_BITS: u32 = PARTITION_COUNT.trailing_zeros();

/// Under [`Placement::Slots`], how many runs of consecutive slots there are. Each is a range in the
/// map that clients parse, and clients are slow with thousands of those.
pub const SLOT_RUNS: usize = 128;

/// So many consecutive slots are one partition under [`Placement::Slots`].
pub const SLOTS_PER_PARTITION: u16 = SLOT_COUNT / PARTITION_COUNT as u16;

static IS_BY_SLOTS: AtomicBool = AtomicBool::new(false);

/// How keys are assigned to partitions. Fixed for the life of a cluster.
///
/// It is part of the hash function, which the store calls wherever it meets a key. So a process has
/// one placement, and [chooses](Self::choose) it before it hashes any key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// By XXH3 of the stored key.
    #[default]
    Hash,
    /// By the key's [slot](crate::slot), whatever its namespace.
    ///
    /// A run of consecutive slots has the same owners, and is cut into one range for each core.
    Slots,
}

impl Placement {
    /// The placement of this process.
    #[inline]
    pub fn chosen() -> Self {
        match IS_BY_SLOTS.load(Ordering::Relaxed) {
            false => Self::Hash,
            true => Self::Slots,
        }
    }

    /// Makes this the placement of the process.
    pub fn choose(self) {
        IS_BY_SLOTS.store(self == Self::Slots, Ordering::Relaxed);
    }

    /// Its name in settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Slots => "slots",
        }
    }

    /// How many units are placed on members. Partition `p` belongs to run `p % runs`.
    pub fn runs(self) -> usize {
        match self {
            Self::Hash => PARTITION_COUNT,
            Self::Slots => SLOT_RUNS,
        }
    }

    /// The hash of a stored key.
    #[inline]
    pub fn hash(self, key: &[u8]) -> KeyHash {
        let hash = checksum(key);
        KeyHash(match self {
            Self::Hash => hash,
            Self::Slots => with_slot(hash, key),
        })
    }

    /// The core that owns `partition` on a node that runs `cores` cores.
    #[inline]
    pub fn core(self, partition: PartitionId, cores: CoreCount) -> CoreId {
        CoreId(match self {
            Self::Hash => partition.0 % cores.0,
            Self::Slots => (partition.index() * cores.get() / PARTITION_COUNT) as u16,
        })
    }

    /// The position of `partition` among those of its core.
    #[inline]
    fn place(self, partition: PartitionId, cores: CoreCount) -> usize {
        match self {
            Self::Hash => partition.index() / cores.get(),
            Self::Slots => partition.index() * cores.get() % PARTITION_COUNT / cores.get(),
        }
    }
}

/// The hash of bytes that are no key, and so need no slot. Its low 52 bits are those of a [`KeyHash`].
#[inline]
pub fn checksum(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

/// `hash` with the partition of the key's slot in its top bits.
#[inline(never)]
fn with_slot(hash: u64, key: &[u8]) -> u64 {
    let partition = PartitionId::of_slot(slot_of(namespace::split(key).1));
    u64::from(partition.0) << (64 - PARTITION_BITS) | hash & u64::MAX >> PARTITION_BITS
}

/// The 64-bit hash of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// Hashes `key`. Call it once per request and pass the result on.
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        Placement::chosen().hash(key)
    }

    /// The partition this hash falls into: its top 12 bits.
    #[inline]
    pub fn partition(self) -> PartitionId {
        PartitionId((self.0 >> (64 - PARTITION_BITS)) as u16)
    }

    /// The hash to give hashbrown. It tells entries apart by their top bits, which all keys of a
    /// hash tag share.
    #[inline]
    pub fn for_table(self) -> u64 {
        self.0.wrapping_mul(SPLITMIX64_STEP)
    }
}

/// One of the [`PARTITION_COUNT`] slices of the hash space; always below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionId(u16);

impl PartitionId {
    /// Partition 0.
    pub const FIRST: Self = Self(0);

    /// The partition numbered `index`, or `None` if out of range.
    pub fn new(index: usize) -> Option<Self> {
        (index < PARTITION_COUNT).then_some(Self(index as u16))
    }

    /// The partition of a slot, under [`Placement::Slots`]. Its low bits are the slot's run, and its
    /// high bits, which select the core, the slot's position in that run.
    #[inline]
    pub fn of_slot(slot: u16) -> Self {
        const PER_RUN: u16 = (PARTITION_COUNT / SLOT_RUNS) as u16;
        let position = slot % SLOT_COUNT / SLOTS_PER_PARTITION;
        Self(position % PER_RUN * SLOT_RUNS as u16 + position / PER_RUN)
    }

    /// Every partition, in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..PARTITION_COUNT as u16).map(Self)
    }

    /// Its number, below [`PARTITION_COUNT`].
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// The core that owns this partition on a node that runs `cores` cores.
    #[inline]
    pub fn core(self, cores: CoreCount) -> CoreId {
        Placement::chosen().core(self, cores)
    }

    /// Its position among the partitions of its core: below [`PARTITION_COUNT`] / `cores`, rounded up.
    #[inline]
    pub fn place(self, cores: CoreCount) -> usize {
        Placement::chosen().place(self, cores)
    }
}

/// One data core of this node, counted from zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(u16);

impl CoreId {
    /// The core numbered `index`.
    pub const fn new(index: u16) -> Self {
        Self(index)
    }

    /// Its number, counted from zero.
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// One in so many of its partitions, in order.
    pub fn partitions(self, cores: CoreCount, one_in: usize) -> impl Iterator<Item = PartitionId> {
        let first_of = |core: usize| (core * PARTITION_COUNT).div_ceil(cores.get());
        let (range, step) = match Placement::chosen() {
            Placement::Hash => (self.index()..PARTITION_COUNT, cores.get()),
            Placement::Slots => (first_of(self.index())..first_of(self.index() + 1), 1),
        };
        range.step_by(step * one_in).filter_map(PartitionId::new)
    }
}

/// An approximate set of cores. Core numbers are taken modulo 64, so it has false positives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoughCores(u64);

impl RoughCores {
    /// Adds a core.
    #[inline]
    pub fn add(&mut self, core: CoreId) {
        self.0 |= 1 << (core.0 % 64);
    }

    /// Whether the set may contain `core`.
    #[inline]
    pub fn may_have(self, core: CoreId) -> bool {
        self.0 & 1 << (core.0 % 64) != 0
    }
}

/// How many data cores a node runs: at least 1, at most [`CoreCount::MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreCount(u16);

impl CoreCount {
    /// A single core.
    pub const ONE: Self = Self(1);

    /// The largest number of cores one node runs.
    pub const MAX: usize = 1024;

    /// `count` cores, or `None` outside 1..=[`CoreCount::MAX`].
    pub fn new(count: usize) -> Option<Self> {
        (1..=Self::MAX)
            .contains(&count)
            .then_some(Self(count as u16))
    }

    /// The number of cores.
    #[inline]
    pub fn get(self) -> usize {
        usize::from(self.0)
    }

    /// Every core, in order.
    pub fn cores(self) -> impl Iterator<Item = CoreId> {
        (0..self.0).map(CoreId)
    }
}

/// The state increment of a SplitMix64 generator.
pub const SPLITMIX64_STEP: u64 = 0x9E37_79B9_7F4A_7C15;

/// The next output of a SplitMix64 generator in this state (Steele, Lea, Flood, "Fast splittable
/// pseudorandom number generators", 2014).
///
/// A bijection in which each input bit flips about half the output bits. 0 is mixed too, because
/// [`SPLITMIX64_STEP`] is added first. For digests, placement and jitter; never for secrets.
#[inline]
pub const fn splitmix64(state: u64) -> u64 {
    let word = state.wrapping_add(SPLITMIX64_STEP);
    let word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splitmix64_is_the_published_one() {
        // First outputs of the published generator seeded with 0.
        assert_eq!(splitmix64(0), 0xE220_A839_7B1D_CDAF);
        assert_eq!(splitmix64(SPLITMIX64_STEP), 0x6E78_9E6A_A1B9_65F4);
    }

    #[test]
    fn partitions_are_the_top_twelve_bits() {
        assert_eq!(KeyHash(0).partition().index(), 0);
        assert_eq!(KeyHash(u64::MAX).partition().index(), 4095);
        assert_eq!(KeyHash(1 << 52).partition().index(), 1);
        assert_eq!(KeyHash((1 << 52) - 1).partition().index(), 0);
    }

    #[test]
    fn every_partition_has_exactly_one_core() {
        for placement in [Placement::Hash, Placement::Slots] {
            for count in [1, 2, 3, 7, 64, 1000] {
                let cores = CoreCount::new(count).unwrap();
                let mut owned = vec![0; count];
                for partition in PartitionId::all() {
                    let before = &mut owned[placement.core(partition, cores).index()];
                    assert_eq!(placement.place(partition, cores), *before);
                    *before += 1;
                }
                assert_eq!(owned.iter().sum::<usize>(), PARTITION_COUNT);
                assert!(owned.iter().max().unwrap() - owned.iter().min().unwrap() <= 1);
            }
        }
    }

    #[test]
    fn a_run_has_one_range_per_core() {
        for count in [1, 2, 3, 6, 8] {
            let cores = CoreCount::new(count).unwrap();
            let partitions = (0..SLOT_COUNT).map(PartitionId::of_slot);
            let place =
                |one: PartitionId| (one.index() % SLOT_RUNS, Placement::Slots.core(one, cores));
            let mut ranges: Vec<_> = partitions.map(place).collect();
            ranges.dedup();
            assert_eq!(ranges.len(), SLOT_RUNS * count);
        }
    }

    #[test]
    fn a_tag_has_one_partition_in_all_namespaces() {
        let other = namespace::Namespace::of_database(3).stored(b"b{foo}");
        let [one, other] = [&b"{foo}a"[..], &other].map(|key| Placement::Slots.hash(key));
        // Slot 12182 is in run 95, at position 5. Nodes and snapshots depend on this number.
        assert_eq!(one.partition().index(), 5 * SLOT_RUNS + 95);
        assert_eq!(one.partition(), other.partition());
        assert_ne!(one, other);
    }
}
