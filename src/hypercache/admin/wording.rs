//! The one sentence for each cause of a verdict, which `hypercache status` and the dashboard both show.

use std::time::Duration;

use indicatif::{HumanBytes, HumanCount};
use serde_json::{Value, json};

use super::status::Status;
use super::verdict::{Cause, Verdict};
use crate::duration::GoText;
use crate::telemetry::refusals::Refusal;

/// The verdict, with a `text` in each reason.
pub fn verdict_json(status: &Status) -> Value {
    let verdict = Verdict::of(status);
    let mut json = json!(verdict);
    for (index, reason) in verdict.reasons.iter().enumerate() {
        json["reasons"][index]["text"] = describe(status, reason.cause).into();
    }
    json
}

pub fn describe(status: &Status, cause: Cause<'_>) -> String {
    let (node, partitions) = (&status.node, status.partitions_without_quorum);
    let nodes = status.members.len();
    let after_grace = match status.full_grace_seconds {
        Some(seconds @ 1..) if status.replication > 1 => {
            format!(" after {}", GoText(Duration::from_secs(seconds)))
        }
        _ => String::new(),
    };
    match cause {
        Cause::Joining => format!("{node} has not joined a cluster yet"),
        Cause::FoundersMissing { ids } => format!(
            "a new cluster needs most of the listed nodes: start {lost} or, if you are sure that they do not run, send POST /cluster/recover?lost={lost} to a seed",
            lost = ids.join(","),
        ),
        Cause::BrokenLinks { id, ids } => format!("{id} cannot reach {} directly", ids.join(", ")),
        Cause::CriticalZone { zone } => format!(
            "the loss of zone {zone} would stop writes: spread the nodes evenly over three zones"
        ),
        Cause::Fenced | Cause::MajorityLost => {
            format!("{node} cannot reach a majority of the cluster")
        }
        Cause::NoQuorum => format!("{partitions} partitions have no quorum"),
        Cause::Member { id, condition } => match condition {
            "dead" => format!("{id} is dead: start it again with the same ID"),
            "stopped" => {
                format!("{id} has stopped: start it again, unless the cluster is to shrink")
            }
            _ => format!("{id} is {condition}"),
        },
        Cause::MemberLost { id, zone } => format!(
            "{id} is gone, and other nodes have taken over its keys: start it again, or add a node{}",
            if zone.is_empty() {
                String::new()
            } else {
                format!(" in zone {zone}")
            }
        ),
        Cause::HungCore { id, core } => format!("core {core} of {id} is hung: restart that node"),
        Cause::Rebalancing => "partitions are moving to new owners".to_owned(),
        Cause::Misplaced { id } => format!(
            "{id} runs in another zone than its keys belong to: move it back, or keys are evicted{after_grace}"
        ),
        Cause::Awaited { ids, seconds, .. } if nodes <= status.replication => format!(
            "waiting up to {} more for {lost}: all keys lack a replica, so another failure stops their writes (POST /cluster/recover?lost={lost} or a rollout ends the wait, and evicts nothing)",
            GoText(Duration::from_secs(seconds)),
            lost = ids.join(","),
        ),
        Cause::Awaited {
            ids,
            seconds,
            percent,
        } => format!(
            "waiting up to {} more for {lost}, whose keys do not fit on the other nodes: those keys lack a replica, so another failure stops their writes (POST /cluster/recover?lost={lost} or a rollout ends the wait, and evicts about {percent}% of a full cache)",
            GoText(Duration::from_secs(seconds)),
            lost = ids.join(","),
        ),
        Cause::MembersMissing { count } => {
            let ids = match &status.lost_members[..] {
                [] => status.absent_seeds.clone(),
                lost => lost.iter().map(|it| it.id.clone()).collect(),
            };
            let start = match ids.is_empty() {
                true => "start the others".to_owned(),
                false => format!("start {}", ids.join(", ")),
            };
            format!(
                "only {nodes} of {} nodes are left: {start} again, or add new ones",
                nodes + count
            )
        }
        Cause::FoundingSizeDiffers { assumed } => format!(
            "the cluster has {nodes} nodes but starting ones assume {assumed}, so a restart could {}: correct the chart's replicaCount, or else HYPERCACHE_MEMBERS_FILE or the seeds",
            match assumed < nodes as u64 {
                true => "form a second cluster that grants the same locks",
                false => "wait for nodes that are gone",
            }
        ),
        Cause::ReplicationPending { asked, count } => format!(
            "HYPERCACHE_REPLICATION={asked} is set on {count} of {nodes} nodes, and takes effect once all have it"
        ),
        Cause::SettingDiffers { setting } => format!("{setting} differs between nodes"),
        Cause::Permissive { setting, count } => {
            format!("{count} of {nodes} nodes are not protected until you set {setting}=require")
        }
        Cause::CredentialRefused {
            id,
            ids,
            credential,
        } => format!(
            "a peer {credential} is refused between {id} and {}",
            ids.join(", ")
        ),
        Cause::CrowdedCore { id } => {
            format!("one hash tag fills a core of {id}, which `hypercache top` names")
        }
        Cause::UnevenZones { usable, even } => format!(
            "zones are uneven, so {nodes} nodes hold what {usable} would: run {even}, as many in each zone"
        ),
        Cause::SmallMember {
            id,
            bytes,
            largest,
            largest_bytes,
        } => format!(
            "{id} limits the cluster's capacity, with {} for items where {largest} has {}: give it as much memory",
            HumanBytes(bytes),
            HumanBytes(largest_bytes),
        ),
        Cause::CpuLimitChanged { id, change } => format!("the CPU limit of {id} has {change}"),
        Cause::LossWouldEvict { id, percent } => format!(
            "the loss of a node would evict keys{after_grace}: {id} would need about {percent}% of its memory"
        ),
        Cause::EvictedForCopies { count } => format!(
            "{} evicted to make room for copies from other nodes",
            counted(count, "item was", "items were")
        ),
        Cause::Copying { id, count } => format!(
            "{id} has {} left to copy",
            counted(count, "partition", "partitions")
        ),
        Cause::BuffersFull { id, percent } => {
            format!("requests in flight take {percent}% of the buffer limit of {id}")
        }
        Cause::MemoryFull { id, percent } => {
            format!("{id} uses {percent}% of its container's memory")
        }
        Cause::QuorumFailures { count } => format!(
            "{} had no quorum in the last minute",
            counted(count, "request", "requests")
        ),
        Cause::HintsDropped { count } => format!(
            "{} dropped from a full queue in the last minute",
            counted(count, "hint was", "hints were")
        ),
        Cause::BootstrapTimeouts { count } => format!(
            "{} not copied in time, and in no quorum meanwhile",
            counted(count, "partition was", "partitions were")
        ),
        Cause::VersionsRefused { count } => format!(
            "{} refused in the last minute because clocks differ",
            counted(count, "message was", "messages were")
        ),
        Cause::CollectionWritesRefused { count } => format!(
            "{} refused in the last minute because a collection would exceed HYPERCACHE_COLLECTION_LIMIT: `hypercache top` names the largest keys{}",
            counted(count, "write was", "writes were"),
            senders(status, Refusal::CollectionLimit.name())
        ),
        Cause::RequestsRefused {
            reason,
            what,
            cure,
            count,
        } => format!(
            "{} refused in the last minute for {what}{}: {cure}",
            counted(count, "request was", "requests were"),
            senders(status, reason)
        ),
        Cause::HintsQueued { count } => counted(
            count,
            "write is queued for a node that missed it, and no client waits for it",
            "writes are queued for nodes that missed them, and no client waits for them",
        ),
        Cause::PeerFailures { count } => format!(
            "{} failed in the last ten seconds",
            counted(
                count,
                "request between nodes has",
                "requests between nodes have"
            )
        ),
    }
}

/// The commands and a client of a refusal in parentheses, as far as they are known.
fn senders(status: &Status, reason: &str) -> String {
    let mut parts = Vec::new();
    if let Some(row) = status.refusals.iter().find(|it| it.reason == reason) {
        parts.extend(row.commands.iter().map(|it| it.to_uppercase()));
        parts.extend(row.client.iter().map(|it| format!("last from {it}")));
    }
    match parts.is_empty() {
        true => String::new(),
        false => format!(" ({})", parts.join(", ")),
    }
}

fn counted(count: u64, one: &str, several: &str) -> String {
    format!(
        "{} {}",
        HumanCount(count),
        if count == 1 { one } else { several }
    )
}
