//! Partitions this node no longer owns: retained, offered to the new owners, then dropped.
//!
//! ```text
//!  owned ──► retired: still takes writes ──► owners have all of it, and ──► dropped
//!              │     and reads from nodes      the grace period is over
//!              │     with an older view
//!              └──► owned again: copied again
//! ```
//!
//! New owners copy all writes acknowledged at QUORUM before a partition is retired. Anti-entropy
//! hands over data that only this node has, from writes at ONE or a separately founded cluster. A
//! partition is dropped once it is synced to enough holders to intersect every quorum. A shard that is
//! full, or needs the room for a rebalance, skips the grace period. Dropping is incremental, to protect client latency.

use crate::clock::SteadyMs;
use crate::cluster::view::{NodeIx, View};
use crate::commands::Consistency;
use crate::hash::{PARTITION_COUNT, PartitionId};

/// The partitions of one core that have other owners now.
#[derive(Debug)]
pub struct Retired {
    partitions: Vec<Option<Retirement>>,
    count: usize,
    /// No partition was retired before this.
    earliest: SteadyMs,
    dropped: u64,
    writes: u64,
}

#[derive(Clone, Debug)]
struct Retirement {
    since: SteadyMs,
    /// Owners that hold the partition and have all its local data.
    in_step: Vec<NodeIx>,
    /// When it last took a write, in writes to all retired partitions.
    written: u64,
}

impl Retired {
    pub(super) fn new() -> Self {
        Self {
            partitions: vec![None; PARTITION_COUNT],
            count: 0,
            earliest: SteadyMs::default(),
            dropped: 0,
            writes: 0,
        }
    }

    /// How many partitions wait to be dropped.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether no partition is retired.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether all partitions are known to have been retired after `time`.
    pub(in crate::cluster) fn are_all_after(&self, time: SteadyMs) -> bool {
        self.earliest > time
    }

    /// Partitions dropped since startup.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    pub fn contains(&self, partition: PartitionId) -> bool {
        !self.is_empty() && self.partitions[partition.index()].is_some()
    }

    pub(in crate::cluster) fn add(&mut self, partition: PartitionId, since: SteadyMs) {
        let place = &mut self.partitions[partition.index()];
        if place.is_none() {
            let in_step = Vec::new();
            // It may have taken any write until now.
            self.writes += 1;
            *place = Some(Retirement {
                since,
                in_step,
                written: self.writes,
            });
            if self.count == 0 || since < self.earliest {
                self.earliest = since;
            }
            self.count += 1;
        }
    }

    pub(in crate::cluster) fn remove(&mut self, partition: PartitionId) {
        if self.partitions[partition.index()].take().is_some() {
            self.count -= 1;
        }
    }

    /// Removes a partition whose last item is gone.
    pub(in crate::cluster) fn note_dropped(&mut self, partition: PartitionId) {
        debug_assert!(self.contains(partition));
        self.remove(partition);
        self.dropped += 1;
    }

    /// Whether a partition is retired and still has to be synced to its owner `node`.
    pub(in crate::cluster) fn is_offered_to(
        &self,
        partition: PartitionId,
        node: NodeIx,
        view: &View,
    ) -> bool {
        let place = &self.partitions[partition.index()];
        place.as_ref().is_some_and(|retirement| {
            view.owners(partition).contains(&node) && !retirement.in_step.contains(&node)
        })
    }

    /// Discards sync progress with `node`, which may have lost its data.
    pub(in crate::cluster) fn forget(&mut self, node: NodeIx) {
        for retirement in self.partitions.iter_mut().flatten() {
            retirement.in_step.retain(|known| *known != node);
        }
    }

    /// Discards a partition's sync progress after a write, which the owners may lack.
    pub(in crate::cluster) fn touch(&mut self, partition: PartitionId) {
        if !self.is_empty()
            && let Some(retirement) = &mut self.partitions[partition.index()]
        {
            retirement.in_step.clear();
            self.writes += 1;
            retirement.written = self.writes;
        }
    }

    /// A number that changes whenever a retired partition takes a write.
    pub(in crate::cluster) fn last_write(&self, partition: PartitionId) -> Option<u64> {
        Some(self.partitions[partition.index()].as_ref()?.written)
    }

    /// How many non-empty retired partitions are not yet synced to enough owners.
    pub(in crate::cluster) fn unoffered(
        &self,
        view: &View,
        is_empty: impl Fn(PartitionId) -> bool,
    ) -> usize {
        let partitions = PartitionId::all().filter(|partition| self.contains(*partition));
        partitions
            .filter(|&partition| !is_empty(partition) && !self.is_in_step(partition, view))
            .count()
    }

    /// Records that `node` has all local data of a partition. Counts only if it is `holding`.
    pub(in crate::cluster) fn in_step(
        &mut self,
        partition: PartitionId,
        node: NodeIx,
        holding: bool,
    ) {
        if holding
            && let Some(retirement) = &mut self.partitions[partition.index()]
            && !retirement.in_step.contains(&node)
        {
            retirement.in_step.push(node);
        }
    }

    pub(in crate::cluster) fn may_be_dropped(
        &self,
        partition: PartitionId,
        is_empty: bool,
        view: &View,
        before: SteadyMs,
    ) -> bool {
        let place = &self.partitions[partition.index()];
        place.as_ref().is_some_and(|retirement| {
            retirement.since <= before && (is_empty || self.is_in_step(partition, view))
        })
    }

    /// Whether every quorum includes an owner that has all the local data.
    fn is_in_step(&self, partition: PartitionId, view: &View) -> bool {
        let owners = view.owners(partition);
        let needed = owners.len() - Consistency::Quorum.needed(owners.len()) + 1;
        let place = &self.partitions[partition.index()];
        place.as_ref().is_some_and(|retirement| {
            let owners = owners.iter();
            let in_step = owners.filter(|owner| retirement.in_step.contains(owner));
            in_step.count() >= needed
        })
    }
}
