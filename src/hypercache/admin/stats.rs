//! Statistics and configuration for monitors and the dashboard:
//! `/stats`, `/stats/cores`, `/config`, `/cluster/partitions`.

use std::sync::Arc;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::live_settings;
use super::usage::named;
use crate::cluster::View;
use crate::counted::command_of;
use crate::hash::{PARTITION_COUNT, PartitionId};
use crate::namespace;
use crate::server::response::as_text;
use crate::settings::Settings;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::histogram::Counts;
use crate::telemetry::latency::{Operation, Via};
use crate::telemetry::slow_log::{SlowLog, SlowRequest};
use crate::telemetry::snapshot::Snapshot;

/// The number of `Values` in a distribution, each of which stands for an equal share.
const VALUES: usize = 100;

/// How many slow requests a node reports to the dashboard.
const SLOW_REQUESTS_MAX: usize = 20;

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
            let all = snapshot.durations(|c| Via::ALL.map(|via| c.latencies.of(operation, via)));
            Stat::durations(&all)
        };
        let evictions = snapshot.durations(|c| [&c.evictions]);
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
pub fn cores(snapshot: &Snapshot, at_ms: u64, uptime_seconds: f64) -> Value {
    let facts = snapshot.facts();
    let cores = (0..snapshot.cores.len()).map(|core| of_core(snapshot, core));
    let latencies = snapshot.latencies();
    let measured = latencies.filter(|(_, _, counts)| counts.count() > 0);
    json!({
        "node": facts.node_id,
        "version": facts.version,
        "at_ms": at_ms,
        "uptime_seconds": uptime_seconds,
        "draining": snapshot.node.draining,
        "bootstrapping": snapshot.node.bootstrapping,
        "driver": facts.driver,
        "pinned": snapshot.plan.reason.pinned,
        "cpus": snapshot.plan.cpu_list(),
        "cpu_quota": snapshot.plan.quota_cores,
        "busy_poll_us": snapshot.plan.busy_poll_us(),
        "memory": {
            "resident_bytes": snapshot.process().resident_bytes,
            "limit_bytes": snapshot.memory().items.get(),
            "process_limit_bytes": snapshot.memory().process.get(),
            "store_bytes": snapshot.sum(|core| core.bytes.get()),
            "buffered_bytes": snapshot.sum(|core| core.buffered_bytes.get()),
            "buffer_limit_bytes": snapshot.buffers().limit(),
        },
        "cores": Value::from_iter(cores),
        "latency": Value::from_iter(measured.map(latency)),
    })
}

fn of_core(snapshot: &Snapshot, core: usize) -> Value {
    let counters = &snapshot.cores[core].counters;
    json!({
        "core": core,
        "pinned_cpu": snapshot.plan.cpus.get(core),
        "requests": counters.requests.get(),
        "gets": counters.gets.get(),
        "hits": counters.hits.get(),
        "sets": counters.sets.get(),
        "removes": counters.removes.get(),
        "items": counters.items.get(),
        "bytes": counters.bytes.get(),
        "tombstones": counters.tombstones.get(),
        "evicted": counters.evicted.get(),
        "expired": counters.expired.get(),
        "evicted_keys": counters.evicted_keys.get(),
        "expired_keys": counters.expired_keys.get(),
        "connections": counters.connections_open.get(),
        "operations_for_others": counters.operations_for_others.get(),
        "batches_sent": counters.batches_sent.get(),
        "mailbox_depth": snapshot.cores[core].mailbox_depth,
        "stall_ns_max": counters.stall_us_max.get() * 1000,
        "cpu_us": counters.cpu_us.get(),
        "polling_us": counters.polling_us.get(),
        "slow_requests": counters.slow_requests.get(),
    })
}

/// One kind of request, with the buckets of its histogram that are not empty: upper bound, count.
fn latency((operation, via, counts): (Operation, Via, Counts)) -> Value {
    json!({
        "operation": operation.name(),
        "via": via.name(),
        "count": counts.count(),
        "sum_ns": counts.sum_ns(),
        "buckets": counts.filled(),
    })
}

/// The latest slow requests, the newest first.
pub fn slow_requests(cores: &[Arc<CoreCounters>]) -> Value {
    let latest = SlowLog::latest(cores.iter().map(|core| &core.slow_log));
    let describe = |(id, request): (u64, SlowRequest)| {
        let row = json!({
            "id": id,
            "at_ms": request.ended.0,
            "duration_us": request.duration_us,
            "operation": request.operation.name(),
            "via": request.via.name(),
            "partition": request.partition.map(PartitionId::index),
            "requests": request.requests,
            "command": command_of(&request),
            "client": request.client,
            "client_name": as_text(request.client_name.get()),
        });
        named(row, "key", namespace::split(request.key.get()).1)
    };
    let latest = latest.into_iter().take(SLOW_REQUESTS_MAX);
    latest.map(describe).collect()
}

/// `/config`. Monitors expect the first eight fields; `settings` has every setting that is not secret.
/// The dashboard shows them in this order.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Config<'a> {
    capacity: usize,
    allocation: u64,
    max_cache_size: u64,
    eviction_interval: &'static str,
    expiration_interval: &'static str,
    eviction_algorithm: &'static str,
    replication: usize,
    virtual_nodes_per_node: u32,
    node: &'a str,
    version: &'static str,
    cores: usize,
    driver: &'static str,
    partitions: usize,
    #[serde(serialize_with = "as_map")]
    settings: Vec<(&'static str, String)>,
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
            max_cache_size: snapshot.memory().items.get(),
            eviction_interval: EVICTION_INTERVAL,
            expiration_interval: EXPIRATION_INTERVAL,
            eviction_algorithm: settings.eviction.name(),
            replication: view.replication(),
            virtual_nodes_per_node: view.virtual_nodes(),
            node: &facts.node_id,
            version: facts.version,
            cores: facts.cores,
            driver: facts.driver,
            partitions: PARTITION_COUNT,
            settings: live_settings::effective(settings),
        }
    }
}

#[derive(Clone, Default, Serialize)]
struct Owned {
    primary: usize,
    replica: usize,
}

/// `/cluster/partitions`: the owners by this view; `missing` of this node's partitions are not copied yet.
pub fn partitions(view: &View, missing: u64) -> Value {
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
    json!({
        "count": PARTITION_COUNT,
        "replication": view.replication(),
        "partners": view.partners().name(),
        "epoch": view.epoch(),
        "members": Vec::from_iter(nodes.iter().map(|(_, node)| &*node.id)),
        // These two are in the order of `members`.
        "zones": Vec::from_iter(nodes.iter().map(|(_, node)| node.zone.name())),
        "owned": owned,
        // For each partition the place of its first owner in `members`, -1 for none.
        "primaries": primaries,
        "missing": missing,
    })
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
        let counts = Counts::of([&histogram]);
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
        assert!(Stat::durations(&Counts::of([])).values.is_empty());
    }

    #[test]
    fn a_node_alone_owns_every_partition() {
        let view = View::alone("me", 3, 64);
        let partitions = partitions(&view, 0);
        assert_eq!(partitions["members"], json!(["me"]));
        assert_eq!(partitions["owned"][0]["primary"], PARTITION_COUNT);
        assert_eq!(partitions["primaries"], json!(vec![0; PARTITION_COUNT]));
    }
}
