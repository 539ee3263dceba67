//! Per-core replication counters.

use std::sync::{Arc, Mutex, PoisonError};

use crate::cluster::NodeIx;
use crate::cluster::coordinator::{Coordinator, Counters};
use crate::cluster::hints::HintCounters;
use crate::cluster::invalidation::CoresKnow;
use crate::cluster::leases::LeaseCounters;
use crate::cluster::repair::SyncCounters;

/// One core's counts at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterCounts {
    pub coordinator: Counters,
    pub leases: LeaseCounters,
    pub hints: HintCounters,
    pub hint_bytes: u64,
    pub hints_kept: u64,
    pub sync: SyncCounters,
    /// With which node the last comparison failed, if none has ended well with it since.
    pub sync_failed_with: Option<NodeIx>,
    /// How far the interval between comparisons is stretched.
    pub sync_backoff: u64,
    /// Partitions whose data is not there yet.
    pub partitions_missing: u64,
    /// What a node that leaves has yet to send: hints for nodes that can be reached, and
    /// operations in flight.
    pub unsent: u64,
    /// How much of that is operations in flight.
    pub in_flight: u64,
    /// Partitions that have other owners and are kept for a while.
    pub partitions_retired: u64,
    /// Partitions that had other owners and were dropped.
    pub partitions_dropped: u64,
    /// Tombstones given up, by age or for room.
    pub tombstones_purged: u64,
    /// Tombstones that wait for their partition's horizon.
    pub tombstones_overdue: u64,
    /// Values dropped because another owner has forgotten them.
    pub denied: u64,
    /// Hits that co-owners were not told of.
    pub touches_dropped: u64,
    /// Peers that answer much more slowly than the others.
    pub peers_slow: u64,
    /// 1 while a peer has left this core behind.
    pub behind: u64,
    /// See [`Coordinator::fill_percent`].
    pub fill_percent: u64,
    /// What membership has to know for marks.
    pub known: CoresKnow,
    pub frames_sent: u64,
    pub operations_sent: u64,
}

impl ClusterCounts {
    pub fn of(cluster: &Coordinator) -> Self {
        let stats = cluster.stats();
        let (frames_sent, operations_sent) = cluster.sent();
        Self {
            coordinator: *cluster.counters(),
            leases: *cluster.leases().counters(),
            hints: *cluster.hints().counters(),
            hint_bytes: cluster.hints().bytes() as u64,
            hints_kept: cluster.hints().len() as u64,
            sync: *cluster.sync().counters(),
            sync_failed_with: cluster.sync().last_failed(),
            sync_backoff: cluster.sync().backoff(),
            partitions_missing: cluster.sync().missing() as u64,
            unsent: cluster.unsent() as u64,
            in_flight: cluster.waiting() as u64,
            partitions_retired: cluster.retired().len() as u64,
            partitions_dropped: cluster.retired().dropped(),
            tombstones_purged: stats.tombstones_expired + stats.tombstones_purged,
            tombstones_overdue: cluster.local().shard().inventory().overdue_tombstones() as u64,
            denied: stats.denied,
            touches_dropped: stats.hits_unshared,
            peers_slow: cluster.slow_peers() as u64,
            behind: u64::from(cluster.is_behind()),
            fill_percent: cluster.fill_percent(),
            known: CoresKnow {
                removing_since: cluster.local().shard().sweeper().removing_since(),
                newest: cluster.local().newest(),
            },
            frames_sent,
            operations_sent,
        }
    }
}

/// Where one core leaves its counts for the control thread. The core never waits: when
/// they are being read it leaves them the next time.
#[derive(Clone, Debug, Default)]
pub struct SharedCounts(Arc<Mutex<ClusterCounts>>);

impl SharedCounts {
    pub fn publish(&self, counts: &ClusterCounts) {
        if let Ok(mut shared) = self.0.try_lock() {
            *shared = *counts;
        }
    }

    pub fn read(&self) -> ClusterCounts {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
