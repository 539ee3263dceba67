//! The cluster as monitors see it: members, ring, heartbeat, `/dist/metrics`. Field
//! names are a contract with existing monitors.

use std::time::Instant;

use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};
use serde_json::{Value, json};

use crate::cluster::View;
use crate::cluster::membership::{Counters, Stage, State};
use crate::telemetry::cluster::ClusterCounts;
use crate::telemetry::snapshot::Snapshot;
use crate::telemetry::table::{METRICS, ZERO_FIELDS};

/// `/cluster/ring`: every virtual node as `point:member`, in the order of the ring.
pub fn ring(view: &View) -> Value {
    let points = view.ring();
    let vnodes = points.iter().map(|(at, id)| format!("{at:016x}:{id}"));
    json!({"count": points.len(), "vnodes": Vec::from_iter(vnodes)})
}

/// `/cluster/heartbeat`.
pub fn heartbeat(counters: &Counters, cores: &[ClusterCounts]) -> Value {
    json!({
        "heartbeatSuccess": counters.heartbeat_success,
        "heartbeatFailure": counters.heartbeat_failure,
        "nodesRemoved": counters.nodes_removed,
        "readPrimaryPromote": sum(cores, |core| core.coordinator.read_primary_promote),
    })
}

/// `/cluster/rebalance`: the progress of a change of owners, and what this node still lacks.
pub fn rebalance(view: &View, cores: &[ClusterCounts], pace: &Pace, draining: bool) -> Value {
    let partitions_to_go = sum(cores, |core| core.partitions_missing);
    let draining_members = view
        .members()
        .into_iter()
        .filter(|node| node.draining && node.state != State::Dead);
    json!({
        "epoch": view.epoch(),
        "stage": match view.stage() {
            Stage::Joint => "joint",
            Stage::Ready => "ready",
            Stage::Switched => "switched",
            // The former owners are still dropping their copies.
            Stage::Settled if view.is_between_waves() => "switched",
            Stage::Settled => "settled",
        },
        // The owners that are read from, and the next ones, which already get writes.
        "owners": Vec::from_iter(view.roster()),
        "ownersAlso": Vec::from_iter(view.roster_also()),
        "away": Vec::from_iter(view.away()),
        "draining": draining,
        "drainingMembers": Vec::from_iter(draining_members.map(|node| &*node.id)),
        "copyingMembers": Vec::from_iter(view.nodes_copying().map(|(_, node)| &*node.id)),
        "fenced": view.fenced(),
        "majorityLost": view.majority_lost(),
        "partitionsToGo": partitions_to_go,
        "secondsLeft": pace.seconds_left(partitions_to_go),
        "keysCopied": sum(cores, |core| core.sync.keys_copied),
        "bytesCopied": sum(cores, |core| core.sync.bytes_copied),
        "partitionsRetired": sum(cores, |core| core.partitions_retired),
        "partitionsDropped": sum(cores, |core| core.partitions_dropped),
    })
}

pub fn sum(cores: &[ClusterCounts], read: fn(&ClusterCounts) -> u64) -> u64 {
    cores.iter().map(read).sum()
}

/// Estimates how long it takes to copy the partitions that this node lacks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// When the copying began, and how many partitions were missing then.
    most: Option<(Instant, u64)>,
    now: Option<Instant>,
}

impl Pace {
    /// Records how many partitions are missing now.
    pub fn note(&mut self, to_go: u64, now: Instant) {
        self.now = Some(now);
        self.most = match self.most {
            _ if to_go == 0 => None,
            Some((_, most)) if to_go <= most => self.most,
            _ => Some((now, to_go)),
        };
    }

    /// `None` until a partition has been copied.
    fn seconds_left(&self, to_go: u64) -> Option<u64> {
        let (since, most) = self.most?;
        let took = self.now?.saturating_duration_since(since);
        let done = most.checked_sub(to_go).filter(|&done| done > 0)?;
        Some((took.as_secs_f64() * to_go as f64 / done as f64).ceil() as u64)
    }
}

/// `/dist/metrics`.
pub struct DistMetrics<'a>(pub &'a Snapshot);

impl Serialize for DistMetrics<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for metric in METRICS.iter() {
            if let Some(field) = metric.field {
                map.serialize_entry(field, &metric.total(self.0))?;
            }
        }
        for field in ZERO_FIELDS {
            map.serialize_entry(field, &0)?;
        }
        let mut cores = self.0.cores.iter();
        let failed_with = cores.find_map(|core| core.cluster.sync_failed_with);
        let error = failed_with
            .and_then(|ix| self.0.node.view.node(ix))
            .map(|node| format!("{} did not answer a comparison", node.id));
        map.serialize_entry("LastAutoSyncError", error.as_deref().unwrap_or_default())?;
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_time_left_follows_from_how_long_the_first_part_took() {
        let start = Instant::now();
        let mut pace = Pace::default();
        assert_eq!(pace.seconds_left(100), None);
        pace.note(100, start);
        assert_eq!(pace.seconds_left(100), None, "nothing is done yet");
        pace.note(75, start + Duration::from_secs(10));
        assert_eq!(pace.seconds_left(75), Some(30));
        pace.note(0, start + Duration::from_secs(40));
        pace.note(50, start + Duration::from_secs(50));
        assert_eq!(pace.seconds_left(50), None, "another change has begun");
    }
}
