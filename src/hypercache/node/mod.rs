//! The threads of a node: sockets and clocks around the pure parts.
//!
//! | | |
//! |---|---|
//! | [`core`] | data cores: each a thread with a shard, its listeners and a mailbox |
//! | [`control`] | the control thread: membership, and views of the cluster for the cores |
//! | [`messages`] | messages between threads |
//! | [`access`] | access control |
//! | [`security`] | loads and reloads policies, certificates and tokens |
//! | [`verifying`] | threads that check passwords and identity tokens |
//! | [`readiness`] | whether the node has its data and is reachable |
//! | [`symptoms`] | what has gone wrong lately |
//! | [`cpu_limit`] | a CPU limit that has changed since the start |
//! | [`limits`] | connection limits and timeouts |
//! | [`newest`] | hands the newest view, or policy, to every thread |

pub mod access;
pub mod control;
pub mod core;
pub mod cpu_limit;
pub mod figures;
pub mod limits;
pub mod lost;
pub mod messages;
mod newest;
pub mod readiness;
pub mod security;
pub mod symptoms;
pub mod traffic;
pub mod usage;
pub mod verifying;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};

use crate::budget::Budget;
use crate::cluster::membership::{Checkpoint, ClusterPort};
use crate::hash::CoreCount;
use crate::redis::cluster::map_reads::MapReads;
use crate::runtime::{self, ClusterClock, Receiver, Sender};
use crate::settings::Settings;
use crate::store::ChangeLog;
use crate::telemetry::cluster::SharedCounts;
use crate::telemetry::counters::{CoreCounters, SecurityCounters, SnapshotCounters};
use crate::telemetry::peers::SharedPeerCounts;
use crate::telemetry::snapshot::MemoryLimits;
use crate::telemetry::trace::Tracing;
use control::Clear;
use core::{Balancer, Lingering, mailbox_capacity};
use cpu_limit::CpuLimitChange;
use lost::LostMember;
use messages::{ControlMessage, CoreMessage, Event};
use readiness::Readiness;
use symptoms::SharedSymptoms;
use traffic::Traffic;
use verifying::Verifiers;

const CONTROL_MAILBOX: usize = 4096;

/// What the threads of this node share.
pub struct LocalNode {
    pub settings: Settings,
    /// Where it serves clients of Redis Cluster, if it does.
    pub cluster_port: Option<Arc<ClusterPort>>,
    /// Which slot maps it has given to them.
    pub map_reads: Arc<MapReads>,
    /// Cluster time.
    pub clock: ClusterClock,
    /// Whether it has its data and others reach it.
    pub readiness: Readiness,
    pub credential_mismatches: security::Mismatches,
    broken_links: Mutex<Vec<String>>,
    cpu_limit_change: Mutex<Option<CpuLimitChange>>,
    lost_members: Mutex<Vec<LostMember>>,
    minute_ago: Mutex<Traffic>,
    /// Set once it is about to leave: it refuses writes.
    pub draining: AtomicBool,
    /// How many cores have yet to send their clients away, which they do once it drains.
    pub cores_with_clients: AtomicUsize,
    /// What it leaves to its next start beside its items: known once it leaves, if it is to leave any.
    pub checkpoint: OnceLock<Checkpoint>,
    /// How long cores poll after their last operation. Once they run, it can only fall to 0.
    pub busy_poll_us: AtomicU64,
    /// The mailbox of each core.
    pub mailboxes: Vec<Sender<CoreMessage>>,
    pub control: Sender<ControlMessage>,
    /// Also to the control thread, which can leave this mailbox alone between two rounds.
    pub clears: Sender<Clear>,
    /// Tells the main thread.
    pub events: mpsc::Sender<Event>,
    /// Threads that verify credentials.
    pub verifiers: Verifiers,
    /// Client connections that are open. Shared apart from what each request reads.
    pub connections: Arc<AtomicUsize>,
    /// Spreads them over the cores.
    pub balancer: Balancer,
    /// The memory limits, which the cores follow.
    pub memory: Arc<MemoryLimits>,
    /// The memory budget of clients' requests and responses.
    pub buffers: Arc<Budget>,
    /// Those of peers' requests, and of their answers to this node's.
    pub peer_buffers: Arc<Budget>,
    pub peer_answers: Arc<Budget>,
    /// The keys that each core has changed last.
    pub change_logs: Vec<Arc<ChangeLog>>,
    /// Shared apart from what each request reads.
    pub lingering: Arc<Lingering>,
    pub tracing: Tracing,
    pub counters: Vec<Arc<CoreCounters>>,
    /// What each core counts of other nodes.
    pub cluster_counts: Vec<SharedCounts>,
    pub peer_counts: Arc<SharedPeerCounts>,
    /// Shared apart from what each request reads.
    pub symptoms: Box<SharedSymptoms>,
    /// What the other threads count.
    pub security_counters: Arc<SecurityCounters>,
    pub snapshot_counters: Arc<SnapshotCounters>,
}

/// The receiving ends of the mailboxes.
pub struct Inboxes {
    /// In the order of the cores.
    pub cores: Vec<Receiver<CoreMessage>>,
    pub control: ControlInboxes,
}

pub struct ControlInboxes {
    pub messages: Receiver<ControlMessage>,
    pub clears: Receiver<Clear>,
}

impl LocalNode {
    /// The members that answer this node only through others. The control thread writes them.
    pub fn broken_links(&self) -> MutexGuard<'_, Vec<String>> {
        self.broken_links
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The main thread writes it.
    pub fn cpu_limit_change(&self) -> MutexGuard<'_, Option<CpuLimitChange>> {
        self.cpu_limit_change
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The control thread writes them.
    pub fn lost_members(&self) -> MutexGuard<'_, Vec<LostMember>> {
        self.lost_members
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Its traffic up to a minute ago, or a little less. The control thread writes it.
    pub fn minute_ago(&self) -> MutexGuard<'_, Traffic> {
        self.minute_ago
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Only the threads that verify credentials run yet.
    pub fn new(
        settings: Settings,
        cores: CoreCount,
        cluster_port: Option<Arc<ClusterPort>>,
        clock: ClusterClock,
        tracing: Tracing,
        events: mpsc::Sender<Event>,
    ) -> io::Result<(Arc<Self>, Inboxes)> {
        let capacity = mailbox_capacity(cores.get(), settings.mailbox_depth);
        let (mailboxes, core_inboxes) = cores.cores().map(|_| runtime::mailbox(capacity)).unzip();
        let (control, control_inbox) = runtime::mailbox(CONTROL_MAILBOX);
        let (clears, clears_inbox) = runtime::mailbox(CONTROL_MAILBOX);
        let security_counters = Arc::default();
        let node = Self {
            cluster_port,
            clock,
            readiness: Readiness::new(cores.get()),
            credential_mismatches: security::Mismatches::default(),
            broken_links: Mutex::default(),
            cpu_limit_change: Mutex::default(),
            lost_members: Mutex::default(),
            minute_ago: Mutex::new(Traffic::none()),
            draining: AtomicBool::new(false),
            cores_with_clients: AtomicUsize::new(cores.cores().count()),
            checkpoint: OnceLock::new(),
            busy_poll_us: AtomicU64::new(0),
            mailboxes,
            control,
            clears,
            events,
            verifiers: Verifiers::start(&security_counters)?,
            connections: Arc::default(),
            balancer: Balancer::new(cores.get()),
            memory: Arc::default(),
            buffers: Budget::elastic(
                settings.buffer_limit.0 as usize,
                limits::buffers_max(&settings),
            ),
            peer_buffers: limits::peer_buffers(&settings, cores),
            peer_answers: limits::peer_answers(&settings),
            change_logs: cores.cores().map(|_| Arc::default()).collect(),
            map_reads: Arc::default(),
            lingering: Arc::default(),
            tracing,
            counters: cores.cores().map(|_| Arc::default()).collect(),
            cluster_counts: cores.cores().map(|_| SharedCounts::default()).collect(),
            peer_counts: Arc::new(SharedPeerCounts::new(cores.get())),
            symptoms: Box::default(),
            security_counters,
            snapshot_counters: Arc::default(),
            settings,
        };
        let inboxes = Inboxes {
            cores: core_inboxes,
            control: ControlInboxes {
                messages: control_inbox,
                clears: clears_inbox,
            },
        };
        Ok((Arc::new(node), inboxes))
    }

    /// The memory of all cores' items, and of their copies.
    pub fn item_bytes(&self) -> u64 {
        let cores = self.counters.iter();
        cores.map(|it| it.bytes.get() + it.copy_bytes.get()).sum()
    }
}
