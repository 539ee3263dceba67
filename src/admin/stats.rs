//! Statistics and configuration for monitors and the dashboard:
//! `/stats`, `/stats/cores`, `/config`, `/cluster/partitions`.

use std::sync::Arc;

use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};

use crate::cluster::View;
use crate::hash::{PARTITION_COUNT, PartitionId};
use crate::settings::Settings;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::histogram::Counts;
use crate::telemetry::latency::{Operation, Via};
use crate::telemetry::snapshot::Snapshot;

/// The number of `Values` in a distribution, each of which stands for an equal share.
const VALUES: usize = 100;

/// How often expired items are looked for, and when eviction happens: in the write that
/// needs room.
const EXPIRATION_INTERVAL: &str = "100ms";
const EVICTION_INTERVAL: &str = "0s";

/// One distribution, under the names that monitors expect.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Stat {
    mean: f64,
    median: u64,
    min: u64,
    max: u64,
    count: u64,
    sum: u64,
    variance: f64,
    values: Vec<u64>,
}

impl Stat {
    /// A plain count.
    fn times(count: u64) -> Self {
        let one = u64::from(count > 0);
        Self {
            mean: one as f64,
            median: one,
            min: one,
            max: one,
            count,
            sum: count,
            variance: 0.0,
            values: if count > 0 { vec![1] } else { Vec::new() },
        }
    }

    /// Durations, as exact as their histogram.
    fn durations(counts: &Counts) -> Self {
        let count = counts.count();
        if count == 0 {
            return Self::default();
        }
        let parts = VALUES.min(usize::try_from(count).unwrap_or(VALUES));
        let at = |part: usize| counts.quantile_ns((part as f64 + 0.5) / parts as f64);
        Self {
            mean: counts.sum_ns() as f64 / count as f64,
            median: counts.quantile_ns(0.5),
            min: counts.quantile_ns(0.0),
            max: counts.quantile_ns(1.0),
            count,
            sum: counts.sum_ns(),
            variance: counts.variance_ns2(),
            values: (0..parts).map(at).collect(),
        }
    }
}

/// `/stats`.
pub struct Stats<'a>(pub &'a Snapshot);

impl Serialize for Stats<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let snapshot = self.0;
        let sum = |read: fn(&CoreCounters) -> u64| Stat::times(snapshot.sum(read));
        let latency = |operation| {
            let mut counts = Counts::default();
            for via in Via::ALL {
                snapshot.add_latencies(operation, via, &mut counts);
            }
            Stat::durations(&counts)
        };
        let mut evictions = Counts::default();
        for core in &snapshot.cores {
            core.counters.evictions.add_to(&mut evictions);
        }
        let stats = [
            ("get_count", sum(|c| c.gets.get())),
            ("get_latency_ns", latency(Operation::Get)),
            ("set_count", sum(|c| c.sets.get())),
            ("set_latency_ns", latency(Operation::Put)),
            ("remove_count", sum(|c| c.removes.get())),
            ("remove_latency_ns", latency(Operation::Delete)),
            ("item_evicted_count", sum(|c| c.evicted.get())),
            ("evicted_item_count", sum(|c| c.evicted.get())),
            ("eviction_loop_count", Stat::times(evictions.count())),
            ("eviction_loop_duration", Stat::durations(&evictions)),
            ("expired_item_count", sum(|c| c.expired.get())),
            // Not in the contract.
            ("get_hit_count", sum(|c| c.hits.get())),
            ("batch_get_latency_ns", latency(Operation::BatchGet)),
            ("batch_set_latency_ns", latency(Operation::BatchPut)),
            ("batch_remove_latency_ns", latency(Operation::BatchDelete)),
            ("list_latency_ns", latency(Operation::List)),
        ];
        serializer.collect_map(stats)
    }
}

/// `/stats/cores`.
#[derive(Serialize)]
pub struct NodeStats<'a> {
    node: &'a str,
    version: &'static str,
    at_ms: u64,
    uptime_seconds: f64,
    draining: bool,
    bootstrapping: bool,
    driver: &'static str,
    pinned: bool,
    cpus: String,
    cpu_quota: Option<f64>,
    memory: Memory,
    cores: Vec<CoreStats>,
    latency: Vec<Latency>,
}

#[derive(Serialize)]
struct Memory {
    resident_bytes: u64,
    limit_bytes: u64,
    process_limit_bytes: u64,
    store_bytes: u64,
    buffered_bytes: u64,
    buffer_limit_bytes: u64,
}

struct CoreStats {
    core: usize,
    pinned_cpu: Option<usize>,
    counters: Arc<CoreCounters>,
    mailbox_depth: u64,
}

impl Serialize for CoreStats {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let counters = &self.counters;
        let counts = [
            ("requests", counters.requests.get()),
            ("gets", counters.gets.get()),
            ("hits", counters.hits.get()),
            ("sets", counters.sets.get()),
            ("removes", counters.removes.get()),
            ("items", counters.items.get()),
            ("bytes", counters.bytes.get()),
            ("tombstones", counters.tombstones.get()),
            ("evicted", counters.evicted.get()),
            ("expired", counters.expired.get()),
            ("connections", counters.connections_open.get()),
            (
                "operations_for_others",
                counters.operations_for_others.get(),
            ),
            ("batches_sent", counters.batches_sent.get()),
            ("mailbox_depth", self.mailbox_depth),
            ("stall_ns_max", counters.stall_us_max.get() * 1000),
            ("cpu_us", counters.cpu_us.get()),
            ("slow_requests", counters.slow_requests.get()),
        ];
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("core", &self.core)?;
        map.serialize_entry("pinned_cpu", &self.pinned_cpu)?;
        for (name, count) in counts {
            map.serialize_entry(name, &count)?;
        }
        map.end()
    }
}

/// One kind of request, with the buckets of its histogram that are not empty: upper bound, count.
#[derive(Serialize)]
struct Latency {
    operation: &'static str,
    via: &'static str,
    count: u64,
    sum_ns: u64,
    buckets: Vec<(u64, u64)>,
}

impl<'a> NodeStats<'a> {
    pub fn of(snapshot: &'a Snapshot, at_ms: u64, uptime_seconds: f64) -> Self {
        let facts = snapshot.facts();
        let cores = snapshot.cores.iter().enumerate();
        Self {
            node: &facts.node_id,
            version: facts.version,
            at_ms,
            uptime_seconds,
            draining: snapshot.node.draining,
            bootstrapping: snapshot.node.bootstrapping,
            driver: facts.driver,
            pinned: snapshot.plan.reason.pinned,
            cpus: snapshot.plan.cpu_list(),
            cpu_quota: snapshot.plan.quota_cores,
            memory: Memory {
                resident_bytes: snapshot.process().resident_bytes,
                limit_bytes: facts.memory_limit_bytes,
                process_limit_bytes: facts.process_limit_bytes,
                store_bytes: snapshot.sum(|core| core.bytes.get()),
                buffered_bytes: snapshot.sum(|core| core.buffered_bytes.get()),
                buffer_limit_bytes: snapshot.buffers().limit() as u64,
            },
            cores: cores
                .map(|(core, counts)| CoreStats {
                    core,
                    pinned_cpu: snapshot.plan.cpus.get(core).copied().flatten(),
                    counters: Arc::clone(&counts.counters),
                    mailbox_depth: counts.mailbox_depth,
                })
                .collect(),
            latency: latencies(snapshot),
        }
    }
}

fn latencies(snapshot: &Snapshot) -> Vec<Latency> {
    let measured = snapshot
        .latencies()
        .filter(|(_, _, counts)| counts.count() > 0);
    // Durations beyond the last bound are shown under twice that bound.
    let bound = |bound: Option<u64>| bound.unwrap_or(1 << 35);
    let latency = |(operation, via, counts): (Operation, Via, Counts)| {
        let filled = counts.buckets().filter(|(_, count)| *count > 0);
        Latency {
            operation: operation.name(),
            via: via.name(),
            count: counts.count(),
            sum_ns: counts.sum_ns(),
            buckets: filled.map(|(upper, count)| (bound(upper), count)).collect(),
        }
    };
    measured.map(latency).collect()
}

/// `/config`. Monitors expect the first eight fields; `settings` has every setting that is not secret.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Config<'a> {
    capacity: usize,
    allocation: u64,
    max_cache_size: u64,
    eviction_interval: &'static str,
    expiration_interval: &'static str,
    eviction_algorithm: &'static str,
    replication: u32,
    virtual_nodes_per_node: u32,
    node: &'a str,
    version: &'static str,
    cores: usize,
    driver: &'static str,
    partitions: usize,
    #[serde(serialize_with = "as_map")]
    settings: &'a [(&'static str, String)],
}

fn as_map<S: Serializer>(values: &[(&str, String)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(values.iter().map(|(variable, value)| (variable, value)))
}

impl<'a> Config<'a> {
    pub fn of(settings: &'a Settings, snapshot: &'a Snapshot, view: &View) -> Self {
        let facts = snapshot.facts();
        Self {
            capacity: settings.capacity,
            allocation: snapshot.sum(|core| core.bytes.get()),
            max_cache_size: facts.memory_limit_bytes,
            eviction_interval: EVICTION_INTERVAL,
            expiration_interval: EXPIRATION_INTERVAL,
            eviction_algorithm: settings.eviction.name(),
            replication: settings.replication,
            virtual_nodes_per_node: view.virtual_nodes(),
            node: &facts.node_id,
            version: facts.version,
            cores: facts.cores,
            driver: facts.driver,
            partitions: PARTITION_COUNT,
            settings: &settings.effective,
        }
    }
}

/// `/cluster/partitions`: the owners of the partitions.
#[derive(Serialize)]
pub struct Partitions<'a> {
    count: usize,
    replication: usize,
    epoch: u64,
    members: Vec<&'a str>,
    /// The zone of each of them, empty for none.
    zones: Vec<&'a str>,
    /// For each partition the place of its first owner in `members`, -1 for none.
    primaries: Vec<i32>,
    /// In the order of `members`.
    owned: Vec<Owned>,
    missing: u64,
}

#[derive(Clone, Default, Serialize)]
struct Owned {
    primary: usize,
    replica: usize,
}

impl<'a> Partitions<'a> {
    /// The owners by this view; `missing` of this node's partitions are not copied yet.
    pub fn of(view: &'a View, missing: u64) -> Self {
        let nodes: Vec<_> = view.nodes().collect();
        let place = |wanted| nodes.iter().position(|(ix, _)| *ix == wanted);
        let mut owned = vec![Owned::default(); nodes.len()];
        let mut primaries = Vec::with_capacity(PARTITION_COUNT);
        for partition in PartitionId::all() {
            let owners = view.owners(partition);
            for (rank, &owner) in owners.iter().enumerate() {
                if let Some(place) = place(owner) {
                    match rank {
                        0 => owned[place].primary += 1,
                        _ => owned[place].replica += 1,
                    }
                }
            }
            let primary = owners.first().and_then(|&owner| place(owner));
            primaries.push(primary.map_or(-1, |place| place as i32));
        }
        Self {
            count: PARTITION_COUNT,
            replication: view.replication_wanted(),
            epoch: view.epoch(),
            members: nodes.iter().map(|(_, node)| &*node.id).collect(),
            zones: nodes.iter().map(|(_, node)| node.zone.name()).collect(),
            primaries,
            owned,
            missing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::histogram::Histogram;

    #[test]
    fn a_distribution_is_told_by_a_hundred_values_in_order() {
        let histogram = Histogram::default();
        for micros in 1..=1000_u64 {
            histogram.record(micros * 1000, 1);
        }
        let mut counts = Counts::default();
        histogram.add_to(&mut counts);
        let stat = Stat::durations(&counts);
        assert_eq!(
            (stat.count, stat.sum, stat.values.len()),
            (1000, 500_500_000, 100)
        );
        assert!(stat.values.is_sorted());
        assert!(stat.min <= 1100 && stat.max >= 900_000, "{stat:?}");
        assert!(
            (stat.median as f64 / 500_000.0 - 1.0).abs() < 0.125,
            "{stat:?}"
        );
        assert!(Stat::durations(&Counts::default()).values.is_empty());
    }

    #[test]
    fn a_node_alone_owns_every_partition() {
        let view = View::alone("me", 3, 64);
        let partitions = Partitions::of(&view, 0);
        assert_eq!(partitions.members, ["me"]);
        assert_eq!(partitions.owned[0].primary, PARTITION_COUNT);
        assert!(partitions.primaries.iter().all(|&primary| primary == 0));
    }
}
