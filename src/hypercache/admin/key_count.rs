//! How many keys the cluster has, without their replicas. Pure.
//!
//! Each member reports the keys of the partitions that count on it, so this asks no core and lists nothing.

use serde::Deserialize;
use serde_json::{Value, json};

use super::rankings::elements;
use crate::hash::PARTITION_COUNT;
use crate::node::usage::CountedKeys;

/// Scales the members' keys to all partitions. That is exact if they count each once.
pub fn without_replicas(members: impl Iterator<Item = CountedKeys> + Clone) -> Option<u64> {
    let keys: u64 = members.clone().map(|it| it.keys).sum();
    let partitions: u64 = members.map(|it| it.partitions).sum();
    let copies = partitions as f64 / PARTITION_COUNT as f64;
    (partitions > 0).then(|| (keys as f64 / copies).round() as u64)
}

pub fn is_estimate(mut members: impl Iterator<Item = CountedKeys> + Clone) -> bool {
    let partitions: u64 = members.clone().map(|it| it.partitions).sum();
    partitions != PARTITION_COUNT as u64 || members.any(|it| it.is_estimate)
}

/// The `keys` of `/cluster/stats`. Takes the reports of all members.
pub fn of(cluster: &Value) -> Value {
    let counted =
        |member: &Value| CountedKeys::deserialize(&member["report"]["usage"]["keys"]).ok();
    let members = elements(&cluster["members"]).filter_map(counted);
    json!({"count": without_replicas(members.clone()), "is_estimate": is_estimate(members)})
}
