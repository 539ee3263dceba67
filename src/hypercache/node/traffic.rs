//! What this node has served up to some moment. Two such readings give the figures of a period.

use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::LocalNode;
use crate::counted::command_names;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::histogram::Counts;
use crate::telemetry::latency::{Operation, Via};
use crate::telemetry::usage;

#[derive(Clone, Debug)]
pub struct Traffic {
    pub at: Instant,
    pub requests: u64,
    pub gets: u64,
    pub hits: u64,
    /// Keys, without their replicas.
    pub evicted: u64,
    pub errors: u64,
    /// Of single-key requests. Batches and listings take as long as they are large.
    pub latencies: Counts,
}

/// Nodes exchange this as JSON, so fields can be added.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Period {
    pub seconds: f64,
    pub requests: u64,
    pub gets: u64,
    pub hits: u64,
    pub evicted: u64,
    pub errors: u64,
    /// `None` without a single-key request.
    pub latency_p50_ns: Option<u64>,
    pub latency_p99_ns: Option<u64>,
}

impl Traffic {
    /// That of a node that starts now.
    pub fn none() -> Self {
        Self {
            at: Instant::now(),
            requests: 0,
            gets: 0,
            hits: 0,
            evicted: 0,
            errors: 0,
            latencies: Counts::of([]),
        }
    }

    /// Never waits, so a data core may call it.
    pub fn of(node: &LocalNode) -> Self {
        let sum =
            |read: fn(&CoreCounters) -> u64| node.counters.iter().map(|core| read(core)).sum();
        let histograms = node.counters.iter().flat_map(|core| {
            let operations = [Operation::Get, Operation::Put, Operation::Delete];
            operations.map(|operation| Via::ALL.map(|via| core.latencies.of(operation, via)))
        });
        let commands = usage::requested(&node.counters, command_names());
        Self {
            at: Instant::now(),
            requests: sum(|core| core.requests.get()),
            // Read first, so that they never exceed the reads.
            hits: sum(|core| core.hits.get()),
            gets: sum(|core| core.gets.get()),
            evicted: sum(|core| core.evicted_keys.get()),
            errors: commands.iter().map(|it| it.errors).sum(),
            latencies: Counts::of(histograms.flatten()),
        }
    }

    pub fn since(&self, earlier: &Self) -> Period {
        let growth = |read: fn(&Self) -> u64| read(self).saturating_sub(read(earlier));
        let latencies = self.latencies.since(&earlier.latencies);
        let quantile = |share| (latencies.count() > 0).then(|| latencies.quantile_ns(share));
        Period {
            seconds: self.at.saturating_duration_since(earlier.at).as_secs_f64(),
            requests: growth(|it| it.requests),
            gets: growth(|it| it.gets),
            hits: growth(|it| it.hits).min(growth(|it| it.gets)),
            evicted: growth(|it| it.evicted),
            errors: growth(|it| it.errors),
            latency_p50_ns: quantile(0.5),
            latency_p99_ns: quantile(0.99),
        }
    }
}
