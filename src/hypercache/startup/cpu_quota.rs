//! Notices when the container's CPU quota changes. The number of cores is fixed, so the node only reports that.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use super::memory::LOOK_INTERVAL;
use crate::node::LocalNode;
use crate::node::cpu_limit::CpuLimitChange;
use crate::runtime::{self, CorePlan};
use crate::telemetry::snapshot::Sources;

pub(super) struct QuotaWatcher {
    /// The last reading.
    read: Option<f64>,
    read_at: Instant,
}

impl QuotaWatcher {
    pub(super) fn new(sources: &Sources) -> Self {
        Self {
            read: sources.facts.first_quota_cores,
            read_at: Instant::now(),
        }
    }

    pub(super) fn follow(&mut self, node: &LocalNode, sources: &Sources) {
        if self.read_at.elapsed() < LOOK_INTERVAL {
            return;
        }
        self.read_at = Instant::now();
        let (plan, to) = (sources.plan(), runtime::quota_cores());
        // A change must be read twice, because a cgroup file that could not be opened looks like no quota.
        if mem::replace(&mut self.read, to) != to || to == plan.quota_cores {
            return;
        }
        let (from, cores) = (sources.facts.first_quota_cores, sources.facts.cores);
        let change = (to != from).then_some(CpuLimitChange {
            from,
            to,
            cores,
            cpus: Some(plan.mask.len()),
            are_cores_set: node.settings.cores.is_some(),
        });
        *node.cpu_limit_change() = change;
        sources.set_plan(Arc::new(CorePlan {
            quota_cores: to,
            ..CorePlan::clone(&plan)
        }));
        match change {
            Some(change) => tracing::warn!(%change, "the CPU limit has changed"),
            None => tracing::info!("the CPU limit is again the one at the start"),
        }
    }
}
