//! All metrics. Each is declared once: here, or together with its counter ([`counters`](super::counters)).
//!
//! `/metrics`, OTLP and `/dist/metrics` are generated from this table. Tests check the metric names
//! in the docs, the dashboard and the alert rules against it.

use std::sync::LazyLock;

use super::counters::{CoreCounters, ExportCounters, SecurityCounters, SnapshotCounters};
use super::latency::Operation;
use super::logs;
use super::metric::Read::{Max, Node, PerCore, Points, Sum};
use super::metric::{Kind, Labels, Metric, Point, Read, Unit, Value, label};
use super::peers::PeerCounts;
use super::protocols::{self, Route};
use super::refusals;
use super::snapshot::Snapshot;
use super::usage::{self, CommandUsage, name_of};
use super::work::{LONG, Work, WorkCells};
use crate::cluster::membership::State;
use crate::store::{CURVE_FACTORS, NamespaceUsage};

const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric::new(Kind::Counter, name, help, read)
}

const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric::new(Kind::Gauge, name, help, read)
}

const fn info(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric::new(Kind::Info, name, help, read)
}

const NS_PER_MS: u64 = 1_000_000;

const GROUPS: [&[Metric]; 6] = [
    OTHERS,
    CoreCounters::METRICS,
    USAGE,
    SecurityCounters::METRICS,
    ExportCounters::METRICS,
    SnapshotCounters::METRICS,
];

/// Every metric of a node.
pub static METRICS: LazyLock<Vec<Metric>> = LazyLock::new(|| GROUPS.concat());

/// The metrics that are not declared with their counters. A line each, so that it reads as the table
/// it is.
#[rustfmt::skip]
const OTHERS: &[Metric] = &[
    // The process.
    info("build", "Version of the running binary", Points(|s| facts(vec![label("version", s.facts().version)]))),
    info("runtime_driver", "The I/O driver in use, and the reason for any fallback", Points(|s| {
        facts(vec![label("driver", s.facts().driver), label("reason", &s.facts().driver_reason)])
    })),
    info("core_plan", "Whether cores are pinned to CPUs and why, the CPUs the process may run on, and its CPU quota", Points(|s| {
        let reason = s.plan.reason;
        facts(vec![label("pinned", reason.pinned), label("reason", reason), label("cpus", s.plan.cpu_list()), label("cpu_quota", s.plan.quota_text())])
    })),
    gauge("core_pinned_cpu", "The CPU that a core is pinned to; absent if it is not pinned", Points(|s| {
        let cpus = s.plan.cpus.iter().enumerate();
        cpus.filter_map(|(core, cpu)| Some(Point::number(vec![label("core", core)], (*cpu)? as u64))).collect()
    })),
    gauge("busy_poll", "How long a core polls for the next request before it sleeps; 0 if it does not poll", Node(|s| s.plan.busy_poll_us())).unit(Unit::US),
    gauge("cores", "Data cores", Node(|s| s.facts().cores as u64)),
    gauge("cpu_limit_changed", "1 while the CPU quota differs from the one at the start; the number of cores changes only at a restart", Node(|s| (s.plan.quota_cores != s.facts().first_quota_cores).into())),
    gauge("process.resident_memory", "Resident memory of the process", Node(|s| s.process().resident_bytes)).unit(Unit::BYTES),
    gauge("process.virtual_memory", "Virtual memory of the process", Node(|s| s.process().virtual_bytes)).unit(Unit::BYTES),
    counter("process.cpu", "CPU time of the process", Node(|s| s.process().cpu_ms)).unit(Unit::MS),
    gauge("process.threads", "Threads of the process", Node(|s| s.process().threads)),
    gauge("process.open_fds", "Open file descriptors", Node(|s| s.process().open_descriptors)),
    gauge("process.max_fds", "Limit on open file descriptors", Node(|s| s.process().descriptors_max)),
    gauge("process.start_time", "When the process started, in seconds since 1970", Node(|s| s.process().started_s)).unit(Unit::SECONDS),
    gauge("process_memory_limit", "Memory limit of the whole process; 0 if there is none", Node(|s| s.memory().process.get())).unit(Unit::BYTES),
    gauge("memory_limit", "Memory limit of the store", Node(|s| s.memory().items.get())).unit(Unit::BYTES),
    gauge("capacity_items", "Limit on the number of items; 0 if there is none", Node(|s| s.facts().capacity)),
    counter("throttled_periods", "CPU quota periods in which the container was throttled", Node(|s| s.throttling().periods)),
    counter("throttled", "How long the container was throttled because it had used up its CPU quota", Node(|s| s.throttling().stopped_us)).unit(Unit::US),
    gauge("buffer_limit", "Memory budget of client requests and responses in flight", Node(|s| s.buffers().limit() as u64)).unit(Unit::BYTES),
    gauge("buffer_taken", "Memory that cores have reserved from the budget of requests and responses in flight", Node(|s| s.buffers().taken() as u64)).unit(Unit::BYTES),
    gauge("connection_buffer_max", "Memory that the requests and responses of one client connection may use", Node(|s| s.facts().connection_bytes_max)).unit(Unit::BYTES),
    counter("copies_refused", "Values not copied between cores because requests in flight were over the memory budget", Node(|s| s.buffers().grants_refused() as u64)),
    counter("scripts_stopped", "Runs of Lua scripts that exceeded their CPU time or memory", Node(|_| protocols::stopped_scripts())),
    counter("redis_refusals", "Redis requests that were refused although Redis would serve them, by reason and by the setting that would allow them, or none", Points(|_| refusals::points())),
    counter("redis_queued_scripts", "Scripts that waited for all earlier requests of their connection, as those on several keys do", Node(|_| protocols::queued_scripts())),
    counter("redis_split_transactions", "Transactions that ran as a pipeline under HYPERCACHE_MULTI=per-key, and so were not atomic", Node(|_| protocols::split_transactions())),
    counter("log_lines_lost", "Log lines lost because standard error was read too slowly", Node(|_| logs::lost())),
    gauge("clock_offset", "Clock skew between this machine and most members", Node(|s| s.node.clock_offset_ms)).unit(Unit::MS),
    gauge("draining", "1 while this node drains before it leaves", Node(|s| s.node.draining.into())),
    gauge("bootstrapping", "1 while this node is still copying the partitions it owns", Node(|s| s.node.bootstrapping.into())),
    // Cores, beside their counters.
    Metric::new(Kind::Histogram, "request_duration", "Time from when a core starts on a client request until its response is ready to be written", Points(latencies)).unit(Unit::SECONDS),
    gauge("work_longest", "Longest time a task ran without yielding in the last minute, by kind of work", Points(|s| work_by_core(s, |cells| cells.longest_us.get()))).unit(Unit::US),
    gauge("work_longest_cpu", "Most CPU time a task used without yielding in the last minute, by kind of work", Points(|s| work_by_core(s, |cells| cells.longest_cpu_us.get()))).unit(Unit::US),
    counter("work_long", "Times a task used more CPU time without yielding than the threshold in the over label", Points(long_work)),
    counter("redis_cluster_requests", "Requests with a key on the cluster ports under slot placement, by where the key is, or moved if the client was redirected", Points(routes)),
    gauge("mailbox_depth", "Messages from other cores waiting in the mailbox", PerCore(|c| c.mailbox_depth)),
    // The cluster.
    gauge("dist.members.alive", "Members that are alive", Node(|s| s.node.members(State::Alive))).field("MembersAlive"),
    gauge("dist.members.suspect", "Members suspected to be dead", Node(|s| s.node.members(State::Suspect))).field("MembersSuspect"),
    gauge("dist.members.dead", "Members that are dead", Node(|s| s.node.members(State::Dead))).field("MembersDead"),
    gauge("dist.members.away", "Members that are left out of quorums, with one or two copies", Node(|s| s.node.view.away().count() as u64)).field("MembersAway"),
    gauge("dist.members.awaited", "Dead members that keep their places because the others have no room for their keys", Node(|s| s.node.awaited.members.len() as u64)),
    gauge("dist.members.misplaced", "Members that run in another zone than the one whose keys they keep", Node(|s| s.node.awaited.misplaced.len() as u64)),
    gauge("dist.zone.critical", "1 if the cluster has had three zones, and the loss of one would now stop writes", Node(|s| u64::from(s.node.critical_zone.is_some_and(|it| it.is_unplanned)))),
    gauge("dist.full_grace.left_seconds", "Time until the awaited members are removed; 0 if there are none", Node(|s| s.node.awaited.left_ms.div_ceil(1000))),
    gauge("dist.members.missing", "Members that the cluster lacks for all copies, or to outlive a failure", Node(|s| s.facts().members_min.saturating_sub(s.node.view.nodes().count() as u64))).field("MembersMissing"),
    gauge("dist.replication", "The replication factor in effect", Node(|s| s.node.view.replication() as u64)).field("Replication"),
    gauge("dist.membership.version", "How often this node's view of the cluster has changed", Node(|s| s.node.view.version())).field("MembershipVersion"),
    gauge("dist.roster.epoch", "Epoch of partition ownership, which increases with each rebalance", Node(|s| s.node.view.epoch())).field("RosterEpoch"),
    gauge("dist.roster.changing", "1 while a rebalance is in progress", Node(|s| s.node.view.is_rebalancing().into())).field("RosterChanging"),
    gauge("dist.marks", "Invalidated namespaces, prefixes and tags currently tracked", Node(|s| s.node.view.marks().len() as u64)).field("Marks"),
    gauge("dist.tag_log.tags", "Invalidated tags currently tracked in the tag log", Node(|s| s.node.invalidation.logged_tags)),
    gauge("dist.tag_log.size", "Memory used by the tag log", Node(|s| s.node.invalidation.tag_log_bytes)).unit(Unit::BYTES),
    counter("dist.marks.refused", "Invalidation requests refused because their namespace, or the cluster, tracks too many names", Node(|s| s.node.invalidation.marks_refused)),
    counter("dist.clears.refused", "Invalidations from other nodes rejected because their version was in the future, or there were too many", Node(|s| s.node.invalidation.clears_refused)),
    gauge("dist.majority_lost", "1 while half or more of the owners are dead, so that the cluster cannot replace them", Node(|s| s.node.view.majority_lost().into())),
    gauge("dist.fenced", "1 while this node refuses quorum requests because it cannot reach a majority", Node(|s| s.node.view.fenced().into())).field("Fenced"),
    counter("dist.heartbeat.success", "Heartbeats answered directly", Node(|s| s.node.membership.heartbeat_success)).field("HeartbeatSuccess"),
    counter("dist.heartbeat.failure", "Heartbeats not answered at all", Node(|s| s.node.membership.heartbeat_failure)).field("HeartbeatFailure"),
    counter("dist.heartbeat.indirect_probe.success", "Heartbeats answered through another member only", Node(|s| s.node.membership.indirect_probe_success)).field("IndirectProbeSuccess"),
    counter("dist.heartbeat.indirect_probe.failure", "Heartbeats not answered through other members either", Node(|s| s.node.membership.indirect_probe_failure)).field("IndirectProbeFailure"),
    counter("dist.heartbeat.indirect_probe.refuted", "Suspect members that answered through another member", Node(|s| s.node.membership.indirect_probe_refuted)).field("IndirectProbeRefuted"),
    counter("dist.nodes.suspect", "Times a member became suspect", Node(|s| s.node.membership.nodes_suspect)).field("NodesSuspect"),
    counter("dist.nodes.dead", "Times a member was declared dead", Node(|s| s.node.membership.nodes_dead)).field("NodesDead"),
    counter("dist.id_conflicts", "Processes that used the node ID of a live member", Node(|s| s.node.membership.id_conflicts)).field("IdConflicts"),
    counter("dist.nodes.removed", "Dead members removed from the cluster", Node(|s| s.node.membership.nodes_removed)).field("NodesRemoved"),
    counter("dist.drains", "1 once this node drains", Node(|s| s.node.draining.into())).field("Drains"),
    counter("dist.forward.get", "Reads sent to another node", Sum(|c| c.cluster.coordinator.forward_get)).field("ForwardGet"),
    counter("dist.forward.set", "Writes of keys that this node does not own", Sum(|c| c.cluster.coordinator.forward_set)).field("ForwardSet"),
    counter("dist.forward.remove", "Deletes of keys that this node does not own", Sum(|c| c.cluster.coordinator.forward_remove)).field("ForwardRemove"),
    counter("dist.replica.fanout_set", "Writes sent to other owners", Sum(|c| c.cluster.coordinator.replica_fanout_set)).field("ReplicaFanoutSet"),
    counter("dist.replica.fanout_remove", "Deletes sent to other owners", Sum(|c| c.cluster.coordinator.replica_fanout_remove)).field("ReplicaFanoutRemove"),
    counter("dist.replica.get_miss", "Reads for which an owner had no value", Sum(|c| c.cluster.coordinator.replica_get_miss)).field("ReplicaGetMiss"),
    counter("dist.read.primary_promote", "Reads answered by another owner because the first did not answer", Sum(|c| c.cluster.coordinator.read_primary_promote)).field("ReadPrimaryPromote"),
    counter("dist.read.ownerless_misses", "Reads that missed because the only owner could not be reached", Sum(|c| c.cluster.coordinator.ownerless_misses)).field("OwnerlessMisses"),
    counter("dist.read.quorum_failures", "Reads that failed because too few owners answered", Sum(|c| c.cluster.coordinator.read_quorum_failures)).field("ReadQuorumFailures"),
    counter("dist.read_repair", "Repairs sent to owners that a read found out of date", Sum(|c| c.cluster.coordinator.read_repair)).field("ReadRepair"),
    counter("dist.read_repair.batched", "Read repairs sent together with others", Sum(|c| c.cluster.coordinator.read_repair_batched)).field("ReadRepairBatched"),
    counter("dist.read_repair.coalesced", "Read repairs skipped because one was already in flight", Sum(|c| c.cluster.coordinator.read_repair_coalesced)).field("ReadRepairCoalesced"),
    counter("dist.write.attempts", "Writes and deletes started", Sum(|c| c.cluster.coordinator.write_attempts)).field("WriteAttempts"),
    counter("dist.write.acks", "Writes and deletes that enough owners acknowledged", Sum(|c| c.cluster.coordinator.write_acks)).field("WriteAcks"),
    counter("dist.write.quorum_failures", "Writes and deletes that failed because too few owners acknowledged them", Sum(|c| c.cluster.coordinator.write_quorum_failures)).field("WriteQuorumFailures"),
    counter("dist.write.forward_promotion", "Writes that went ahead without their first owner", Sum(|c| c.cluster.coordinator.write_forward_promotion)).field("WriteForwardPromotion"),
    counter("dist.write.apply_refused", "Writes that an owner refused", Sum(|c| c.cluster.coordinator.write_apply_refused)).field("WriteApplyRefused"),
    counter("dist.write.restamps", "Writes given a new version because an owner held a newer one", Sum(|c| c.cluster.coordinator.write_restamps)).field("WriteRestamps"),
    counter("dist.write.delayed", "Times that a write waited for room in the queue to an owner, or for a conditional write of its key", Sum(|c| c.cluster.coordinator.writes_delayed)).field("WritesDelayed"),
    counter("dist.write.inquiries", "Writes that met another on their key, and asked the owners for their outcome", Sum(|c| c.cluster.coordinator.inquiries)).field("WriteInquiries"),
    counter("dist.write.inquiries_failed", "Inquiries that a fault left undecided; a plain write may then take effect twice", Sum(|c| c.cluster.coordinator.inquiries_failed)).field("WriteInquiriesFailed"),
    counter("dist.write.detours", "Writes whose first try has met a rival, a fault or a slow owner, and so took more CPU", Sum(|c| c.cluster.coordinator.attempts_unpacked)),
    counter("dist.conditional.attempts", "Conditional writes and increments started", Sum(|c| c.cluster.coordinator.changes)).field("ConditionalWrites"),
    counter("dist.conditional.unmet", "Conditional writes whose precondition failed", Sum(|c| c.cluster.coordinator.changes_unmet)).field("ConditionalUnmet"),
    counter("dist.conditional.refused", "Conditional writes refused, with nothing written", Sum(|c| c.cluster.coordinator.changes_refused)).field("ConditionalRefused"),
    counter("dist.conditional.unknown", "Conditional writes with an unknown outcome", Sum(|c| c.cluster.coordinator.changes_unknown)).field("ConditionalUnknown"),
    counter("dist.conditional.quorum_failures", "Conditional writes and linearizable reads of clients that failed because too few owners answered", Sum(|c| c.cluster.coordinator.changes_failed)).field("ConditionalQuorumFailures"),
    counter("dist.tours.started", "Tours that this node has started, because several nodes changed one key", Sum(|c| c.cluster.coordinator.tours)),
    counter("dist.tours.turns", "Turns on a tour that this node has used", Sum(|c| c.cluster.coordinator.tour_turns)),
    counter("dist.tours.lapsed", "Tours of this node that did not return in time, because a node was slow or had failed", Sum(|c| c.cluster.coordinator.tours_lapsed)),
    counter("leases.given", "Leases granted to clients to recompute a missing or stale value", Sum(|c| c.cluster.leases.given)),
    counter("leases.lost", "Leases that ended without a write of their key", Sum(|c| c.cluster.leases.lost)),
    counter("leases.waited", "Reads that waited for a value while another client computed it", Sum(|c| c.cluster.leases.waited)),
    counter("dist.version.conflicts", "Writes that conflicted with a newer version", Sum(|c| c.cluster.coordinator.version_conflicts)).field("VersionConflicts"),
    counter("dist.version.tie_breaks", "Writes that conflicted with the same version from another node", Sum(|c| c.cluster.coordinator.version_tie_breaks)).field("VersionTieBreaks"),
    counter("dist.version.refused", "Versions refused because they were too far in the future", Sum(|c| c.cluster.coordinator.versions_refused)).field("VersionsRefused"),
    counter("dist.clock_skew.refused", "The same count as dist.version.refused", Sum(|c| c.cluster.coordinator.versions_refused)).field("ClockSkewRefused"),
    counter("dist.hinted.queued", "Hints stored for owners that missed a write", Sum(|c| c.cluster.hints.queued)).field("HintedQueued"),
    counter("dist.hinted.replayed", "Hints delivered to their node", Sum(|c| c.cluster.hints.replayed)).field("HintedReplayed"),
    counter("dist.hinted.expired", "Hints that expired before they could be delivered", Sum(|c| c.cluster.hints.expired)).field("HintedExpired"),
    counter("dist.hinted.dropped", "Hints dropped because the per-node limit was reached", Sum(|c| c.cluster.hints.dropped)).field("HintedDropped"),
    counter("dist.hinted.global_dropped", "Hints dropped because the total limit was reached", Sum(|c| c.cluster.hints.global_dropped)).field("HintedGlobalDropped"),
    counter("dist.hinted.discarded", "Hints discarded because their node was removed, no longer owns the key or refused the write", Sum(|c| c.cluster.hints.discarded)).field("HintedDiscarded"),
    gauge("dist.hinted.bytes", "Memory used by hints", Sum(|c| c.cluster.hint_bytes)).unit(Unit::BYTES).field("HintedBytes"),
    gauge("dist.operations.in_flight", "Operations on keys that wait for other nodes", Sum(|c| c.cluster.in_flight)),
    gauge("dist.hinted.kept", "Hints waiting to be delivered", Sum(|c| c.cluster.hints_kept)).field("HintsKept"),
    counter("dist.merkle.syncs", "Anti-entropy runs that succeeded", Sum(|c| c.cluster.sync.syncs)).field("MerkleSyncs"),
    counter("dist.merkle.keys_pulled", "Items received through anti-entropy", Sum(|c| c.cluster.sync.keys_pulled)).field("MerkleKeysPulled"),
    gauge("dist.merkle.last_diff_ns", "How long the last comparison of all partitions took", Max(|c| c.cluster.sync.last_compare_ms * NS_PER_MS)).unit(Unit::NS).field("MerkleDiffNanos"),
    gauge("dist.merkle.last_fetch_ns", "How long the last exchange of differing items took", Max(|c| c.cluster.sync.last_exchange_ms * NS_PER_MS)).unit(Unit::NS).field("MerkleFetchNanos"),
    counter("dist.auto_sync.loops", "Anti-entropy runs that finished, successful or not", Sum(|c| c.cluster.sync.syncs + c.cluster.sync.failed)).field("AutoSyncLoops"),
    gauge("dist.auto_sync.last_ns", "Duration of the last anti-entropy run", Max(|c| c.cluster.sync.last_ms * NS_PER_MS)).unit(Unit::NS).field("LastAutoSyncNanos"),
    counter("dist.auto_sync.clean", "Anti-entropy runs that transferred no items", Sum(|c| c.cluster.sync.clean)).field("AutoSyncCleanTicks"),
    gauge("dist.auto_sync.backoff_factor", "Backoff multiplier of the anti-entropy interval", Max(|c| c.cluster.sync_backoff)).field("AutoSyncBackoffFactor"),
    counter("dist.sync.keys_left", "Always 0: a full shard evicts to make room for the items that it receives", Sum(|_| 0)).field("SyncKeysLeft"),
    counter("dist.sync.keys_scanned", "Keys scanned by anti-entropy", Sum(|c| c.cluster.sync.keys_scanned)).field("SyncKeysScanned"),
    gauge("dist.tombstones.active", "Tombstones kept", Sum(|c| c.counters.tombstones.get())).field("TombstonesActive"),
    counter("dist.tombstones.purged", "Tombstones removed by age or to make room", Sum(|c| c.cluster.tombstones_purged)).field("TombstonesPurged"),
    gauge("dist.tombstones.overdue", "Tombstones kept beyond their limits until all owners are in sync or memory is needed", Sum(|c| c.cluster.tombstones_overdue)).field("TombstonesOverdue"),
    gauge("dist.peers.slow", "Peers that reads avoid because they answer late", Max(|c| c.cluster.peers_slow)).field("PeersSlow"),
    counter("dist.deltas", "Conditional writes sent to an owner as the difference from the old value", Sum(|c| c.cluster.coordinator.deltas)),
    counter("dist.deltas.refused", "Those that were sent again in full, because the owner had another value", Sum(|c| c.cluster.coordinator.deltas_refused)),
    counter("dist.hedges", "Reads and conditional writes that asked another owner because the first was late", Sum(|c| c.cluster.coordinator.hedges)).field("Hedges"),
    counter("dist.owners.left_behind", "Times that writes stopped waiting for an owner that was slow or unreachable", Sum(|c| c.cluster.coordinator.left_behind)).field("OwnersLeftBehind"),
    gauge("dist.peer.round_trip", "Moving average of the time until a peer answers a frame of client operations, on the core where it is longest", Points(|s| by_peer(s, |it| it.round_trip_us))).unit(Unit::US),
    counter("dist.peer.retransmissions", "TCP packets of frames that this node has sent to a peer again", Points(|s| by_peer(s, |it| Some(it.retransmissions)))),
    counter("dist.peer.redials", "Connections to a peer that were replaced because they had fallen silent while new ones worked", Points(|s| by_peer(s, |it| Some(it.redials)))),
    gauge("dist.peer.left_behind", "1 while the writes of this node do not wait for a peer", Points(|s| by_peer(s, |it| Some(it.left_behind.into())))),
    gauge("dist.behind", "1 while other nodes have left this one behind, so that it forwards its reads", Max(|c| c.cluster.behind)).field("Behind"),
    counter("dist.denied", "Values dropped because another owner has evicted them or a newer write", Sum(|c| c.cluster.denied)).field("Denied"),
    counter("dist.touches.sent", "Hits reported to the other owners of their keys", Sum(|c| c.cluster.coordinator.touches)).field("TouchesSent"),
    counter("dist.touches.dropped", "Hits not reported because too many were waiting", Sum(|c| c.cluster.touches_dropped)).field("TouchesDropped"),
    counter("dist.batches.committed", "Transactions such as MSET and DEL that have committed in one round trip", Sum(|c| c.cluster.coordinator.batches)),
    counter("dist.batches.withdrawn", "Tries to do so that have met a busy key or an absent owner", Sum(|c| c.cluster.coordinator.batches_withdrawn)),
    counter("dist.transactions.moved", "Transactions that have met another on a key, and moved to its record", Sum(|c| c.cluster.coordinator.transactions_moved)),
    counter("dist.holds.finished", "Holds that an owner has ended in place of their transaction's node", Sum(|c| c.cluster.coordinator.holds_finished)),
    counter("dist.locks.disputed", "Rounds started to decide whether a protected item stands that another owner lacks", Sum(|c| c.cluster.coordinator.disputes)).field("LocksDisputed"),
    counter("dist.locks.refused", "Locks of up to a minute, and items with keep=true, refused for lack of room to protect them from eviction", Sum(|c| c.cluster.coordinator.locks_refused)).field("LocksRefused"),
    counter("dist.rebalance.keys", "Items copied into partitions that this node did not hold yet", Sum(|c| c.cluster.sync.keys_copied)).field("RebalancedKeys"),
    counter("dist.rebalance.bytes", "Bytes copied into partitions that this node did not hold yet", Sum(|c| c.cluster.sync.bytes_copied)).unit(Unit::BYTES).field("RebalancedBytes"),
    counter("dist.rebalance.batches", "Batches of items received for partitions that this node did not hold yet", Sum(|c| c.cluster.sync.copies)).field("RebalanceBatches"),
    counter("dist.rebalance.throttle", "Times that HYPERCACHE_TRANSFER_RATE throttled transfers", Sum(|c| c.cluster.sync.throttled)).field("RebalanceThrottle"),
    gauge("dist.rebalance.last_ns", "Duration of the last transfer of missing partitions", Max(|c| c.cluster.sync.last_copy_ms * NS_PER_MS)).unit(Unit::NS).field("RebalanceLastNanos"),
    counter("dist.rebalance.handed_over", "Items sent to the new owners of partitions that this node no longer owns", Sum(|c| c.cluster.sync.keys_handed_over)).field("RebalancedReplicaDiff"),
    counter("dist.rebalance.primary", "Items copied into partitions of which this node is the first owner", Sum(|c| c.cluster.sync.keys_copied_as_primary)).field("RebalancedPrimary"),
    gauge("dist.partitions.missing", "Partitions that this node owns and has not copied yet", Sum(|c| c.cluster.partitions_missing)).field("PartitionsMissing"),
    gauge("dist.partitions.retired", "Partitions that this node no longer owns and has not dropped yet", Sum(|c| c.cluster.partitions_retired)).field("PartitionsRetired"),
    counter("dist.partitions.dropped", "Partitions dropped because other nodes own them", Sum(|c| c.cluster.partitions_dropped)).field("PartitionsDropped"),
    counter("dist.bootstrap.timeouts", "Partitions that were not copied within the bootstrap timeout, and count towards no quorum until they are", Sum(|c| c.cluster.sync.bootstrap_timeouts)).field("BootstrapTimeouts"),
    counter("dist.roster.retries", "Operations retried because nodes were in different stages of a rebalance", Sum(|c| c.cluster.coordinator.roster_retries)).field("RosterRetries"),
    counter("dist.fenced.requests", "Requests refused because this node is fenced", Sum(|c| c.cluster.coordinator.fenced)).field("FencedRequests"),
    // A node injects no faults into itself: these two are always 0.
    counter("dist.chaos.drops", "Messages dropped by injected faults", Sum(|_| 0)).field("ChaosDrops"),
    counter("dist.chaos.latencies", "Messages delayed by injected faults", Sum(|_| 0)).field("ChaosLatencies"),
    counter("dist.peer.frames_sent", "Frames of operations sent to other nodes", Sum(|c| c.cluster.frames_sent)).field("PeerFramesSent"),
    counter("dist.peer.sent_bytes", "Bytes sent to other nodes: frames of operations, and responses to their frames", Sum(|c| c.cluster.coordinator.peer_bytes_sent)).unit(Unit::BYTES).field("PeerBytesSent"),
    counter("dist.peer.received_bytes", "Bytes received from other nodes: their frames of operations, and responses to this node's frames", Sum(|c| c.cluster.coordinator.peer_bytes_received)).unit(Unit::BYTES).field("PeerBytesReceived"),
    counter("peer.cross_zone_bytes", "Bytes of frames sent to nodes in other zones, and of their responses", Sum(|c| c.cluster.coordinator.peer_bytes_cross_zone)).unit(Unit::BYTES),
    counter("dist.peer.operations_sent", "Operations sent to other nodes", Sum(|c| c.cluster.operations_sent)).field("PeerOperationsSent"),
    counter("dist.peer.operations_served", "Operations executed for other nodes", Sum(|c| c.cluster.coordinator.peer_operations_served)).field("PeerOperationsServed"),
    counter("dist.peer.failures", "Frames that other nodes did not answer in time", Sum(|c| c.cluster.coordinator.peer_failures)).field("PeerFailures"),
    counter("dist.peer.malformed", "Malformed responses from other nodes", Sum(|c| c.cluster.coordinator.peer_malformed)).field("PeerMalformed"),
];

fn facts(labels: Labels) -> Vec<Point> {
    vec![Point::number(labels, 1)]
}

/// The series of `request_duration`: those of operations on one key always, so that rates
/// have something to start from, the others once there were any.
fn latencies(snapshot: &Snapshot) -> Vec<Point> {
    let on_one_key = [Operation::Get, Operation::Put, Operation::Delete];
    let shown = snapshot
        .latencies()
        .filter(|(operation, _, counts)| on_one_key.contains(operation) || counts.count() > 0);
    let points = shown.map(|(operation, via, counts)| Point {
        labels: vec![
            label("operation", operation.name()),
            label("via", via.name()),
        ],
        value: Value::Histogram(counts),
    });
    points.collect()
}

/// A number of each kind of work on each core.
fn work_by_core(snapshot: &Snapshot, read: fn(&WorkCells) -> u64) -> Vec<Point> {
    let cores = snapshot.cores.iter().enumerate();
    let points = cores.flat_map(|(core, counts)| {
        Work::ALL.map(|work| {
            let labels = vec![label("core", core), label("work", work.name())];
            Point::number(labels, read(counts.counters.work.of(work)))
        })
    });
    points.collect()
}

fn routes(snapshot: &Snapshot) -> Vec<Point> {
    let point = |route: Route| {
        let cores = snapshot.cores.iter();
        let counts = cores.map(|core| core.counters.protocols.routes[route as usize].get());
        Point::number(vec![label("route", route.name())], counts.sum())
    };
    Route::ALL.into_iter().map(point).collect()
}

/// How many pieces of each kind of work were long, on all cores.
fn long_work(snapshot: &Snapshot) -> Vec<Point> {
    let mut points = Vec::new();
    for work in Work::ALL {
        for (index, (_, over)) in LONG.iter().enumerate() {
            let count = snapshot.sum(|core| core.work.of(work).long[index].get());
            let labels = vec![label("work", work.name()), label("over", over)];
            points.push(Point::number(labels, count));
        }
    }
    points
}

/// Fields of `/dist/metrics` that monitors expect and that are always 0 here: digests are
/// always current, so nothing is built; new owners copy, so there are no hints for them
/// apart; one bound serves all transfers.
pub const ZERO_FIELDS: &[&str] = &[
    "MerkleBuildNanos",
    "MigrationHintQueued",
    "MigrationHintReplayed",
    "MigrationHintExpired",
    "MigrationHintDropped",
    "MigrationHintLastAgeNanos",
    "RebalanceReplicaDiffThrottle",
];

/// The metrics by namespace and by command, and the curve.
#[rustfmt::skip]
const USAGE: &[Metric] = &[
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
    let commands = usage::requested(&sources.cores, sources.command_names);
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

/// A series for each peer that has this number.
fn by_peer(snapshot: &Snapshot, read: fn(PeerCounts) -> Option<u64>) -> Vec<Point> {
    let point = |(id, counts)| Some(Point::number(vec![label("peer", id)], read(counts)?));
    snapshot
        .sources
        .peers
        .read()
        .into_iter()
        .filter_map(point)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn is_name(text: &str) -> bool {
        let part = |part: &str| {
            part.starts_with(|c: char| c.is_ascii_lowercase())
                && part
                    .chars()
                    .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
        };
        text.split('.').all(part)
    }

    #[test]
    fn each_metric_is_defined_once_and_named_as_exporters_demand() {
        let mut names = HashSet::new();
        let mut fields = HashSet::new();
        for metric in METRICS.iter() {
            assert!(is_name(metric.name), "{}", metric.name);
            assert!(!metric.help.ends_with('.'), "{}", metric.help);
            assert!(names.insert(metric.otel_name()), "{}", metric.name);
            assert!(
                names.insert(metric.prometheus_name().into()),
                "{}",
                metric.name
            );
            assert!(metric.field.is_none_or(|field| fields.insert(field)));
        }
        for field in ZERO_FIELDS {
            assert!(fields.insert(field), "{field}");
        }
    }

    #[test]
    fn names_follow_from_kind_and_unit() {
        let name = |wanted: &str| {
            let metric = METRICS.iter().find(|metric| metric.name == wanted).unwrap();
            (metric.prometheus_name(), metric.otel_name())
        };
        for (name, prometheus, otel) in [
            (
                name("requests"),
                "hypercache_requests_total",
                "hypercache.requests",
            ),
            (
                name("dist.hinted.bytes"),
                "hypercache_dist_hinted_bytes",
                "dist.hinted.bytes",
            ),
            (
                name("dist.rebalance.last_ns"),
                "hypercache_dist_rebalance_last_seconds",
                "dist.rebalance.last_ns",
            ),
            (
                name("process.cpu"),
                "process_cpu_seconds_total",
                "process.cpu",
            ),
            (name("build"), "hypercache_build_info", "hypercache.build"),
        ] {
            assert_eq!(name, (prometheus.to_owned(), otel.into()));
        }
    }

    #[test]
    fn the_names_that_runbooks_use_exist() {
        let names: HashSet<&str> = METRICS.iter().map(|metric| metric.name).collect();
        for name in [
            "dist.members.alive",
            "dist.nodes.suspect",
            "dist.nodes.dead",
            "dist.nodes.removed",
            "dist.write.quorum_failures",
            "dist.hinted.queued",
            "dist.hinted.replayed",
            "dist.hinted.expired",
            "dist.hinted.dropped",
            "dist.hinted.global_dropped",
            "dist.hinted.bytes",
            "dist.heartbeat.failure",
            "dist.heartbeat.success",
            "dist.heartbeat.indirect_probe.success",
            "dist.heartbeat.indirect_probe.failure",
            "dist.heartbeat.indirect_probe.refuted",
            "dist.version.conflicts",
            "dist.rebalance.keys",
            "dist.rebalance.batches",
            "dist.rebalance.throttle",
            "dist.rebalance.last_ns",
            "dist.merkle.syncs",
            "dist.merkle.keys_pulled",
            "dist.merkle.last_diff_ns",
            "dist.auto_sync.last_ns",
            "dist.read_repair",
            "dist.read_repair.batched",
            "dist.read_repair.coalesced",
            "dist.drains",
            "dist.tombstones.active",
            "dist.tombstones.purged",
            "dist.chaos.drops",
            "dist.chaos.latencies",
        ] {
            assert!(names.contains(name), "{name}");
        }
    }
}
