//! What a shard remembers of the items it has forgotten: one version per partition.
//!
//! The **floor** is at least the version of every item that the partition has forgotten. An absent
//! key counts as deleted at the floor, which is called a *denial*. An owner's version of a key then
//! never falls, so a quorum always outvotes a superseded value.
//!
//! A floor also denies writes that the owner has merely missed. The **horizon** says where that is
//! harmless: the owner has received every acknowledged write up to it. Only memory pressure raises
//! a floor above its horizon.

use super::digest::Digest;
use super::memory::malloc_charge;
use crate::clock::Version;
use crate::hash::{CoreCount, PARTITION_COUNT, PartitionId};

#[derive(Clone, Copy, Default)]
struct Level {
    floor: Version,
    /// One above the horizon, or 0 while this node does not hold the partition. An `Option` would take
    /// room that the smallest shards lack.
    above_horizon: u64,
    /// The digest of the tombstones that wait for the horizon.
    overdue: Digest,
}

/// The floors and horizons of one core's partitions.
pub struct Floors {
    levels: Box<[Level]>,
    cores: CoreCount,
}

impl Floors {
    pub(super) fn new(cores: CoreCount) -> Self {
        // Until it is told otherwise, a shard is the only owner, and misses no write.
        let alone = Level {
            above_horizon: Version::MAX.get() + 1,
            ..Level::default()
        };
        Self {
            levels: vec![alone; PARTITION_COUNT.div_ceil(cores.get())].into(),
            cores,
        }
    }

    /// The table's memory use, which is fixed.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        malloc_charge(size_of_val(&*self.levels))
    }

    /// The floor of one of this core's partitions.
    #[inline]
    pub fn floor(&self, partition: PartitionId) -> Version {
        self.levels[self.place_of(partition)].floor
    }

    /// The horizon of one of this core's partitions; `None` while it is not held.
    #[inline]
    pub fn horizon(&self, partition: PartitionId) -> Option<Version> {
        Version::new(
            self.levels[self.place_of(partition)]
                .above_horizon
                .checked_sub(1)?,
        )
    }

    pub(super) fn overdue(&self, partition: PartitionId) -> Digest {
        self.levels[self.place_of(partition)].overdue
    }

    pub(super) fn overdue_mut(&mut self, partition: PartitionId) -> &mut Digest {
        &mut self.levels[self.place_of(partition)].overdue
    }

    /// Raises a partition's floor. Its items stay.
    #[inline]
    pub fn raise(&mut self, partition: PartitionId, to: Version) {
        let floor = &mut self.levels[self.place_of(partition)].floor;
        *floor = to.max(*floor);
    }

    pub(super) fn set_horizon(&mut self, partition: PartitionId, horizon: Option<Version>) {
        self.levels[self.place_of(partition)].above_horizon = horizon.map_or(0, |it| it.get() + 1);
    }

    /// Discards a partition's floor and horizon, as when they describe another history than its cluster's.
    pub fn reset(&mut self, partition: PartitionId) {
        self.levels[self.place_of(partition)].floor = Version::ZERO;
        self.set_horizon(partition, None);
    }

    /// Whether forgetting an item of this version can deny no acknowledged write.
    #[inline]
    pub(super) fn covers(&self, partition: PartitionId, version: Version) -> bool {
        let level = self.levels[self.place_of(partition)];
        version <= level.floor || version.get() < level.above_horizon
    }

    #[inline]
    fn place_of(&self, partition: PartitionId) -> usize {
        partition.place(self.cores)
    }
}
