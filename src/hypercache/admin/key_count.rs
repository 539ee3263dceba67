//! How many keys the cluster has, without their replicas. Pure.
//!
//! It follows from counts that the members report anyway, so it asks no core and lists nothing.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::rankings::elements;
use crate::cluster::View;
use crate::hash::{PARTITION_COUNT, PartitionId};
use crate::namespace::Namespace;

/// What one member holds. Nodes exchange this as JSON, so fields can be added.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Replicas {
    pub keys: u64,
    pub partitions: u64,
}

impl Replicas {
    /// From the `usage`, `rebalance` and `unready` of a member's report. Nothing if it is still fetching its keys.
    pub fn of(view: &View, id: &str, report: &Value) -> Self {
        let member = view.nodes().find(|(_, node)| *node.id == *id);
        let is_known = report.is_object() && report["unready"] != "bootstrapping";
        let Some((ix, _)) = member.filter(|_| is_known) else {
            return Self::default();
        };
        let count = |value: &Value| value.as_u64().unwrap_or(0);
        let internal = [Namespace::SCRIPTS, Namespace::RECORDS];
        let namespaces = elements(&report["usage"]["namespaces"]);
        let of_clients =
            namespaces.filter(|it| internal.iter().all(|own| it["name"] != own.name()));
        let taken = PartitionId::all().filter(|&it| view.takes(ix, it)).count() as u64;
        let held = taken + count(&report["rebalance"]["partitionsRetired"]);
        Self {
            keys: of_clients.map(|it| count(&it["items"])).sum(),
            partitions: held.saturating_sub(count(&report["rebalance"]["partitionsToGo"])),
        }
    }
}

/// Scales the members' keys to one copy of each partition. That is exact if they hold each equally often.
pub fn without_replicas(members: impl Iterator<Item = Replicas> + Clone) -> Option<u64> {
    let keys: u64 = members.clone().map(|it| it.keys).sum();
    let partitions: u64 = members.map(|it| it.partitions).sum();
    let copies = partitions as f64 / PARTITION_COUNT as f64;
    (partitions > 0).then(|| (keys as f64 / copies).round() as u64)
}

/// The `keys` of `/cluster/stats`. Takes the reports of all members.
pub fn of(cluster: &Value, view: &View) -> Value {
    let held =
        |it: &Value| Replicas::of(view, it["id"].as_str().unwrap_or_default(), &it["report"]);
    let members = Vec::from_iter(elements(&cluster["members"]).map(held));
    let partitions: u64 = members.iter().map(|it| it.partitions).sum();
    json!({
        "count": without_replicas(members.iter().copied()),
        "is_estimate": view.is_rebalancing() || !partitions.is_multiple_of(PARTITION_COUNT as u64),
    })
}
