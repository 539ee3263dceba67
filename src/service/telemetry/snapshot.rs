//! A point-in-time reading of all counters.
//!
//! Exporters take snapshots from [`Sources`] on their own threads. This never blocks a core:
//! counters use relaxed loads, and a core skips publishing a struct if it is being read.

use std::cell::OnceCell;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use super::cluster::{ClusterCounts, SharedCounts};
use super::commands::CommandNames;
use super::counters::{
    CoreCounters, ExportCounters, SecurityCounters, SharedCounter, SnapshotCounters,
};
use super::histogram::{Counts, Histogram};
use super::latency::{Operation, Via};
use super::peers::SharedPeerCounts;
use super::usage::StoreUsage;
use crate::budget::Budget;
use crate::cluster::View;
use crate::cluster::invalidation;
use crate::cluster::membership::{Awaited, Counters, CriticalZone, State};
use crate::runtime::{CorePlan, ProcessUsage, Throttling, process_usage, throttling};

/// Facts about the process that do not change while it runs.
#[derive(Clone, Debug)]
pub struct ProcessFacts {
    pub node_id: String,
    pub version: &'static str,
    pub driver: &'static str,
    /// Why a better driver could not be used; empty if this is the best.
    pub driver_reason: String,
    pub cores: usize,
    /// The CPU quota at the start. [`Sources::plan`] has the present one.
    pub first_quota_cores: Option<f64>,
    /// How many members the cluster should have at least.
    pub members_min: u64,
    /// Items the shards together may hold; 0 for no bound.
    pub capacity: u64,
    /// Bytes that requests and responses in flight on one client connection may take.
    pub connection_bytes_max: u64,
}

/// The limits in bytes, which the main thread changes with the container's.
#[derive(Debug, Default)]
pub struct MemoryLimits {
    /// For the shards together.
    pub items: SharedCounter,
    /// For the whole process; 0 if there is none.
    pub process: SharedCounter,
    /// What that leaves for the items, the buffers and the running scripts together.
    pub usable: SharedCounter,
    /// So many client connections have room now, and so many once items have given way.
    pub connections_now: SharedCounter,
    pub connections_max: SharedCounter,
}

/// What the control thread knows.
#[derive(Clone, Debug)]
pub struct NodeState {
    pub view: Arc<View>,
    pub membership: Counters,
    pub awaited: Awaited,
    pub critical_zone: Option<CriticalZone>,
    pub invalidation: invalidation::Counts,
    pub draining: bool,
    /// Whether this node lacks data that it owns.
    pub bootstrapping: bool,
    /// How far the wall clock is from those of most members.
    pub clock_offset_ms: u64,
}

impl NodeState {
    /// Before anything was counted.
    pub fn new(view: Arc<View>) -> Self {
        Self {
            view,
            membership: Counters::default(),
            awaited: Awaited::default(),
            critical_zone: None,
            invalidation: invalidation::Counts::default(),
            draining: false,
            bootstrapping: false,
            clock_offset_ms: 0,
        }
    }

    /// How many members are in this state.
    pub fn members(&self, state: State) -> u64 {
        let nodes = self.view.nodes().filter(|(_, node)| node.state == state);
        nodes.count() as u64
    }
}

/// Where everything that is counted can be read.
pub struct Sources {
    pub facts: ProcessFacts,
    pub memory: Arc<MemoryLimits>,
    /// Which CPUs the cores run on now.
    pub plan: Mutex<Arc<CorePlan>>,
    pub cores: Vec<Arc<CoreCounters>>,
    pub cluster: Vec<SharedCounts>,
    pub peers: Arc<SharedPeerCounts>,
    pub command_names: &'static CommandNames,
    /// How many messages wait in each core's mailbox.
    pub mailbox_depths: Box<dyn Fn() -> Vec<usize> + Send + Sync>,
    /// What threads that are no cores count.
    pub security: Arc<SecurityCounters>,
    /// What is counted about exporting telemetry.
    pub export: Arc<ExportCounters>,
    /// What is counted about snapshot files.
    pub snapshots: Arc<SnapshotCounters>,
    /// What clients' connections hold.
    pub buffers: Arc<Budget>,
    /// What the control thread left last.
    pub node: Mutex<NodeState>,
}

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sources").finish_non_exhaustive()
    }
}

impl Sources {
    pub fn plan(&self) -> Arc<CorePlan> {
        Arc::clone(&self.plan.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn set_plan(&self, plan: Arc<CorePlan>) {
        *self.plan.lock().unwrap_or_else(PoisonError::into_inner) = plan;
    }

    /// Leaves what the control thread knows.
    pub fn publish(&self, state: NodeState) {
        *self.node.lock().unwrap_or_else(PoisonError::into_inner) = state;
    }

    pub fn snapshot(self: &Arc<Self>) -> Snapshot {
        let depths = (self.mailbox_depths)();
        let cores = self.cores.iter().zip(&self.cluster).enumerate();
        Snapshot {
            cores: cores
                .map(|(core, (counters, cluster))| CoreCounts {
                    counters: Arc::clone(counters),
                    cluster: cluster.read(),
                    mailbox_depth: depths.get(core).map_or(0, |&depth| depth as u64),
                })
                .collect(),
            node: self
                .node
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone(),
            plan: self.plan(),
            process: OnceCell::new(),
            throttling: OnceCell::new(),
            usage: OnceCell::new(),
            sources: Arc::clone(self),
        }
    }
}

#[derive(Debug)]
pub struct CoreCounts {
    pub counters: Arc<CoreCounters>,
    pub cluster: ClusterCounts,
    pub mailbox_depth: u64,
}

#[derive(Debug)]
pub struct Snapshot {
    pub cores: Vec<CoreCounts>,
    pub node: NodeState,
    pub plan: Arc<CorePlan>,
    process: OnceCell<ProcessUsage>,
    throttling: OnceCell<Throttling>,
    usage: OnceCell<StoreUsage>,
    pub(super) sources: Arc<Sources>,
}

impl Snapshot {
    pub fn facts(&self) -> &ProcessFacts {
        &self.sources.facts
    }

    pub fn memory(&self) -> &MemoryLimits {
        &self.sources.memory
    }

    pub fn buffers(&self) -> &Budget {
        &self.sources.buffers
    }

    /// The process as the kernel accounts for it, read when it is first asked for.
    pub fn process(&self) -> &ProcessUsage {
        self.process.get_or_init(process_usage)
    }

    /// How often the container was throttled, read when it is first asked for.
    pub fn throttling(&self) -> &Throttling {
        self.throttling.get_or_init(throttling)
    }

    /// The namespaces and the hit ratio curve, read when they are first asked for.
    pub fn usage(&self) -> &StoreUsage {
        self.usage
            .get_or_init(|| StoreUsage::of(&self.sources.cores))
    }

    /// A counter's total over all cores.
    pub fn sum(&self, read: impl Fn(&CoreCounters) -> u64) -> u64 {
        self.cores.iter().map(|core| read(&core.counters)).sum()
    }

    /// The total of some histograms over all cores.
    pub fn durations<const N: usize>(
        &self,
        read: impl Fn(&CoreCounters) -> [&Histogram; N],
    ) -> Counts {
        Counts::of(self.cores.iter().flat_map(|core| read(&core.counters)))
    }

    /// How long requests of each kind took, on all cores.
    pub fn latencies(&self) -> impl Iterator<Item = (Operation, Via, Counts)> {
        let kinds = Operation::ALL
            .into_iter()
            .flat_map(|operation| Via::ALL.map(|via| (operation, via)));
        kinds.map(|(operation, via)| {
            let counts = self.durations(|core| [core.latencies.of(operation, via)]);
            (operation, via, counts)
        })
    }
}
