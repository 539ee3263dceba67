//! What a shard remembers of the items it has forgotten: one version per partition.
//!
//! The **floor** is at least the version of every item that the partition has forgotten. An absent
//! key counts as deleted at the floor, which is called a *denial*. An owner's version of a key then
//! never falls, so a quorum always outvotes a superseded value.
//!
//! A floor also denies writes that the owner has merely missed. The **horizon** says where that is
//! harmless: the owner has received every acknowledged write up to it. Only memory pressure raises
//! a floor above its horizon.

use super::memory::malloc_charge;
use crate::clock::Version;
use crate::hash::{CoreCount, PARTITION_COUNT, PartitionId};

#[derive(Clone, Copy, Default)]
struct Level {
    floor: Version,
    /// `None` while this node does not hold the partition.
    horizon: Option<Version>,
}

/// The floors and horizons of one core's partitions.
pub(super) struct Floors {
    levels: Box<[Level]>,
    cores: CoreCount,
}

impl Floors {
    pub(super) fn new(cores: CoreCount) -> Self {
        // Until it is told otherwise, a shard is the only owner, and misses no write.
        let alone = Level {
            floor: Version::ZERO,
            horizon: Some(Version::MAX),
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

    #[inline]
    pub(super) fn floor(&self, partition: PartitionId) -> Version {
        self.levels[self.place_of(partition)].floor
    }

    #[inline]
    pub(super) fn horizon(&self, partition: PartitionId) -> Option<Version> {
        self.levels[self.place_of(partition)].horizon
    }

    #[inline]
    pub(super) fn raise(&mut self, partition: PartitionId, to: Version) {
        let floor = &mut self.levels[self.place_of(partition)].floor;
        *floor = to.max(*floor);
    }

    pub(super) fn set_horizon(&mut self, partition: PartitionId, horizon: Option<Version>) {
        self.levels[self.place_of(partition)].horizon = horizon;
    }

    pub(super) fn reset(&mut self, partition: PartitionId) {
        self.levels[self.place_of(partition)] = Level::default();
    }

    /// Whether forgetting an item of this version can deny no acknowledged write.
    #[inline]
    pub(super) fn covers(&self, partition: PartitionId, version: Version) -> bool {
        let level = self.levels[self.place_of(partition)];
        version <= level.floor || Some(version) <= level.horizon
    }

    #[inline]
    fn place_of(&self, partition: PartitionId) -> usize {
        partition.place(self.cores)
    }
}
