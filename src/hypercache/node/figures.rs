//! The figures of one node that any member can show: its load, memory and latency.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::LocalNode;
use super::cpu_limit::CpuLimitChange;
use super::lost::LostMember;
use super::symptoms::Symptoms;
use super::traffic::{Period, Traffic};
use super::usage::CountedKeys;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::hung_cores;
use crate::telemetry::peers::PeerCounts;
use crate::telemetry::refusals::{self, RefusalUsage};
use crate::telemetry::usage::StoreUsage;

/// A report that a node makes for any member that asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Topic {
    /// Its [`Figures`]. The other reports are for the dashboard, and need the control thread.
    Figures,
    /// Counters, which the read scope may see.
    Stats,
    /// Keys, clients and slow requests, which only the admin scope may see.
    Debug,
    /// Its totals in the last ten minutes.
    History,
}

impl Topic {
    pub const ALL: [Self; 4] = [Self::Figures, Self::Stats, Self::Debug, Self::History];

    /// Where peers ask for it.
    pub fn path(self) -> &'static str {
        match self {
            Self::Figures => "/peer/v1/figures",
            Self::Stats => "/peer/v1/reports/stats",
            Self::Debug => "/peer/v1/reports/debug",
            Self::History => "/peer/v1/reports/history",
        }
    }
}

/// Nodes exchange this as JSON, so fields can be added. Counts are since the node's start.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Figures {
    pub node: String,
    pub version: String,
    /// What `/health` says, unless it says `ok`.
    pub unready: Option<String>,
    /// When the counts were read. Only differences have a meaning.
    pub at_ms: u64,
    pub memory_bytes: u64,
    pub memory_limit_bytes: u64,
    /// Replicas on this node.
    pub items: u64,
    /// Items evicted for any cause, and those of them that made room for copies from other nodes.
    /// `None` if its release does not tell them.
    pub evicted: Option<u64>,
    pub evicted_for_copies: Option<u64>,
    /// The part of those since the last flush.
    pub recently_evicted_for_copies: Option<u64>,
    /// This node's part of the cluster's keys, and of those that it has lost. `None` if its release does not tell them.
    pub keys: Option<CountedKeys>,
    pub evicted_keys: Option<u64>,
    pub expired_keys: Option<u64>,
    pub requests: u64,
    pub gets: u64,
    pub hits: u64,
    /// Of single-key requests; `None` before the first.
    pub latency_p50_ns: Option<u64>,
    pub latency_p99_ns: Option<u64>,
    /// `None` if its release does not tell it.
    pub last_minute: Option<Period>,
    /// The replication factor that it asks for.
    pub replication: Option<usize>,
    /// See [`Settings::shared_digests`](crate::settings::Settings::shared_digests).
    pub settings: BTreeMap<String, u32>,
    /// See [`permissive_modes`](crate::settings::security::Security::permissive_modes).
    pub permissive_modes: Vec<String>,
    /// See [`Mismatches::read`](super::security::Mismatches::read).
    pub credential_mismatches: BTreeMap<String, Vec<String>>,
    /// The members that answer it only through others.
    pub broken_links: Vec<String>,
    /// The members whose loss it has seen.
    pub lost_members: Vec<LostMember>,
    /// See [`StoreUsage::crowded_core`].
    pub crowded_core: Option<usize>,
    /// See [`hung_cores`].
    pub hung_core: Option<usize>,
    pub cpu_limit_change: Option<CpuLimitChange>,
    pub symptoms: Symptoms,
    pub refusals: Vec<RefusalUsage>,
    /// Open connections of clients. `None` if its release does not tell them.
    pub connections: Option<u64>,
    /// The network to each of its peers, by ID.
    pub peers: BTreeMap<String, PeerCounts>,
}

impl Figures {
    /// Never waits, so a data core may call it.
    pub fn of(node: &LocalNode, is_draining: bool) -> Self {
        let sum =
            |read: fn(&CoreCounters) -> u64| node.counters.iter().map(|core| read(core)).sum();
        let (traffic, usage) = (Traffic::of(node), StoreUsage::of(&node.counters));
        let since_start = traffic.since(&Traffic::none());
        let last_minute = traffic.since(&node.minute_ago());
        Self {
            node: node.settings.node_id.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            unready: node.readiness.unready(is_draining).map(str::to_owned),
            at_ms: node.clock.now().0,
            memory_bytes: sum(|core| core.bytes.get()),
            memory_limit_bytes: node.memory.items.get(),
            items: sum(|core| core.items.get()),
            keys: Some(CountedKeys::of(&usage)),
            evicted_keys: Some(traffic.evicted),
            expired_keys: Some(sum(|core| core.expired_keys.get())),
            evicted: Some(sum(|core| core.evicted.get())),
            evicted_for_copies: Some(sum(|core| core.evicted_for_copies.get())),
            recently_evicted_for_copies: Some(usage.evicted_for_copies),
            requests: traffic.requests,
            gets: traffic.gets,
            hits: traffic.hits,
            latency_p50_ns: since_start.latency_p50_ns,
            latency_p99_ns: since_start.latency_p99_ns,
            last_minute: Some(last_minute),
            replication: Some(node.settings.replication as usize),
            settings: node.settings.shared_digests(),
            permissive_modes: node.settings.security.permissive_modes(),
            credential_mismatches: node.credential_mismatches.read(),
            broken_links: node.broken_links().clone(),
            lost_members: node.lost_members().clone(),
            crowded_core: usage.crowded_core,
            hung_core: hung_cores::first(),
            cpu_limit_change: *node.cpu_limit_change(),
            symptoms: node.symptoms.read(),
            refusals: refusals::occurred(true),
            connections: Some(sum(|core| core.connections_open.get())),
            peers: node.peer_counts.read_without_waiting(),
        }
    }
}
