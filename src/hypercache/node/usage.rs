//! Who uses this node, without key names or addresses: the body of `/stats/usage`.

use serde::{Deserialize, Serialize};

use super::LocalNode;
use crate::counted::command_names;
use crate::store::CURVE_FACTORS;
use crate::telemetry::refusals::{self, RefusalUsage};
use crate::telemetry::usage::{CommandUsage, StoreUsage, name_of, requested};

#[derive(Debug, Serialize)]
pub struct Report {
    node: String,
    keys: CountedKeys,
    namespaces: Vec<NamespaceRow>,
    commands: Vec<CommandUsage>,
    refusals: Vec<RefusalUsage>,
    hit_ratio_curve: Curve,
}

/// The keys that [count](crate::store::KeyCounts) on one node. Nodes exchange this as JSON, so fields can be added.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct CountedKeys {
    pub keys: u64,
    /// How many partitions they are in.
    pub partitions: u64,
    pub is_estimate: bool,
}

impl CountedKeys {
    pub fn of(usage: &StoreUsage) -> Self {
        Self {
            keys: usage.keys.count,
            partitions: usage.keys.partitions,
            is_estimate: usage.keys.is_estimate,
        }
    }
}

#[derive(Debug, Serialize)]
struct NamespaceRow {
    name: String,
    items: u64,
    expiring_items: u64,
    bytes: u64,
    quota_bytes: Option<u64>,
    hits: u64,
    misses: u64,
    evictions: u64,
    quota_evictions: u64,
    evicted_keys: u64,
    average_ttl_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Curve {
    reads: u64,
    sampled_keys: u64,
    points: Vec<CurvePoint>,
}

#[derive(Debug, Serialize)]
struct CurvePoint {
    factor: f64,
    memory_bytes: u64,
    hit_ratio: Option<f64>,
}

impl Report {
    /// Never waits, so a data core may call it.
    pub fn of(node: &LocalNode) -> Self {
        let (usage, now) = (StoreUsage::of(&node.counters), node.clock.now());
        let namespaces = usage.namespaces.iter().map(|it| NamespaceRow {
            name: name_of(it).to_owned(),
            items: it.items,
            expiring_items: it.expiring,
            bytes: it.bytes,
            quota_bytes: it.quota_bytes,
            hits: it.hits,
            misses: it.misses,
            evictions: it.evictions,
            quota_evictions: it.quota_evictions,
            evicted_keys: it.evicted_keys,
            average_ttl_ms: it.average_ttl_ms(now),
        });
        let ratios = CURVE_FACTORS.into_iter().zip(usage.curve.hit_ratios());
        let points = ratios.map(|(factor, hit_ratio)| CurvePoint {
            factor,
            memory_bytes: (node.memory.items.get() as f64 * factor) as u64,
            hit_ratio,
        });
        Self {
            node: node.settings.node_id.clone(),
            keys: CountedKeys::of(&usage),
            namespaces: namespaces.collect(),
            commands: requested(&node.counters, command_names()),
            refusals: refusals::occurred(false),
            hit_ratio_curve: Curve {
                reads: usage.curve.reads as u64,
                sampled_keys: usage.sampled_keys,
                points: points.collect(),
            },
        }
    }
}
