//! What cores publish of their namespaces and hit ratio curves, and the node's totals.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock, TryLockError};

use super::commands::{self, CommandUsage, OTHER};
use super::counters::CoreCounters;
use super::metric::Read::Points;
use super::metric::{Kind, Metric, Point, Read, Unit, label};
use super::snapshot::Snapshot;
use crate::namespace::Namespace;
use crate::store::{ACCOUNTS_MAX, CURVE_FACTORS, CurveCounts, Keys, NamespaceUsage};

/// The figures of one core, or of all.
#[derive(Clone, Debug, Default)]
pub struct StoreUsage {
    pub namespaces: Vec<NamespaceUsage>,
    pub keys: Keys,
    /// Of the last minutes.
    pub curve: CurveCounts,
    pub sampled_keys: u64,
    /// The items that have made room for copies from other nodes, since the last flush.
    pub evicted_for_copies: u64,
    /// A core that is full, largely of one hash tag.
    pub crowded_core: Option<usize>,
}

impl StoreUsage {
    /// The total of these cores, the largest namespace first. Never waits, so a core may call it.
    pub fn of(cores: &[Arc<CoreCounters>]) -> Self {
        let mut total = Self::default();
        let default = Some(Namespace::DEFAULT);
        let mut namespaces = BTreeMap::from([(default, NamespaceUsage::of(default))]);
        for core in cores {
            core.usage.read(|usage| {
                total.curve.add(&usage.curve, 1.0);
                total.keys.count += usage.keys.count;
                total.keys.partitions += usage.keys.partitions;
                total.keys.is_estimate |= usage.keys.is_estimate;
                total.evicted_for_copies += usage.evicted_for_copies;
                total.sampled_keys += usage.sampled_keys;
                total.crowded_core = total.crowded_core.or(usage.crowded_core);
                usage
                    .namespaces
                    .iter()
                    .for_each(|it| add(&mut namespaces, it));
            });
        }
        total.namespaces = namespaces.into_values().collect();
        total
            .namespaces
            .sort_by_key(|it| std::cmp::Reverse(it.bytes));
        total
    }
}

/// Cores may count different namespaces apart, so the node needs a limit of its own.
fn add(totals: &mut BTreeMap<Option<Namespace>, NamespaceUsage>, usage: &NamespaceUsage) {
    let named = totals.len() - 1 - usize::from(totals.contains_key(&None));
    let has_place = named < ACCOUNTS_MAX || totals.contains_key(&usage.namespace);
    let namespace = usage.namespace.filter(|_| has_place);
    let total = totals.entry(namespace);
    total.or_insert(NamespaceUsage::of(namespace)).add(usage);
}

/// The name of a namespace in metrics and JSON. No real one starts with an underscore.
pub fn name_of(usage: &NamespaceUsage) -> &str {
    usage.namespace.as_ref().map_or(OTHER, Namespace::name)
}

/// One core's figures, twice. The core writes one copy at a time and skips one that is being read,
/// so neither it nor a reader waits.
#[derive(Debug, Default)]
pub struct SharedUsage([RwLock<StoreUsage>; 2]);

impl SharedUsage {
    pub fn publish(&self, write: impl Fn(&mut StoreUsage)) {
        for copy in &self.0 {
            if let Ok(mut copy) = copy.try_write() {
                write(&mut copy);
            }
        }
    }

    fn read(&self, read: impl FnOnce(&StoreUsage)) {
        for copy in self.0.iter().cycle() {
            match copy.try_read() {
                Ok(copy) => return read(&copy),
                Err(TryLockError::Poisoned(copy)) => return read(copy.get_ref()),
                Err(TryLockError::WouldBlock) => {}
            }
        }
    }
}

const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric::new(Kind::Counter, name, help, read)
}

const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric::new(Kind::Gauge, name, help, read)
}

/// The metrics by namespace and by command, and the curve.
#[rustfmt::skip]
pub(super) const METRICS: &[Metric] = &[
    gauge("namespace_items", "Items stored, by namespace", Points(|s| by_namespace(s, |it| Some(it.items)))),
    gauge("namespace_expiring_items", "Items stored with a TTL, by namespace", Points(|s| by_namespace(s, |it| Some(it.expiring)))),
    gauge("namespace_size", "Memory used by items with their keys and headers, by namespace", Points(|s| by_namespace(s, |it| Some(it.bytes)))).unit(Unit::BYTES),
    gauge("namespace_quota", "Memory quota of a namespace; absent if it has none", Points(|s| by_namespace(s, |it| it.quota_bytes))).unit(Unit::BYTES),
    counter("namespace_hits", "Reads of keys that found a value, by namespace", Points(|s| by_namespace(s, |it| Some(it.hits)))),
    counter("namespace_misses", "Reads of keys that found no value, by namespace", Points(|s| by_namespace(s, |it| Some(it.misses)))),
    counter("namespace_evicted_items", "Items evicted for any reason, by namespace", Points(|s| by_namespace(s, |it| Some(it.evictions)))),
    counter("namespace_quota_evicted_items", "Items evicted because their namespace was at its quota", Points(|s| by_namespace(s, |it| it.quota_bytes.and(Some(it.quota_evictions))))),
    counter("command_requests", "Client requests by protocol and command, including refused ones", Points(|s| by_command(s, |it| it.requests))),
    counter("command_errors", "Client requests that were refused or failed, by protocol and command", Points(|s| by_command(s, |it| it.errors))),
    counter("command_refused", "Client requests that never ran because they were unsupported, malformed or not allowed, by protocol and command", Points(|s| by_command(s, |it| it.refused))),
    gauge("estimated_hit", "Hit ratio of the last minutes if the memory limit were multiplied by the factor label; absent after too few reads", Points(curve)).unit(Unit::PPM),
];

fn by_namespace(snapshot: &Snapshot, read: fn(&NamespaceUsage) -> Option<u64>) -> Vec<Point> {
    let point = |usage: &NamespaceUsage| {
        // Prometheus gives the label `namespace` to the Kubernetes namespace of the pod.
        let labels = vec![label("cache_namespace", name_of(usage))];
        Some(Point::number(labels, read(usage)?))
    };
    snapshot
        .usage()
        .namespaces
        .iter()
        .filter_map(point)
        .collect()
}

fn by_command(snapshot: &Snapshot, read: fn(&CommandUsage) -> u64) -> Vec<Point> {
    let sources = &snapshot.sources;
    let point = |usage: CommandUsage| {
        let protocol = label("protocol", usage.protocol);
        Point::number(
            vec![protocol, label("command", usage.command)],
            read(&usage),
        )
    };
    let commands = commands::requested(&sources.cores, sources.command_names);
    commands.into_iter().map(point).collect()
}

fn curve(snapshot: &Snapshot) -> Vec<Point> {
    let point = |(factor, ratio): (f64, Option<f64>)| {
        let parts = (ratio? * Unit::PPM.per_base).round() as u64;
        Some(Point::number(vec![label("factor", factor)], parts))
    };
    let ratios = snapshot.usage().curve.hit_ratios();
    CURVE_FACTORS
        .into_iter()
        .zip(ratios)
        .filter_map(point)
        .collect()
}
