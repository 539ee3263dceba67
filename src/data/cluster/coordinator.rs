//! One core's part of the cluster. It coordinates operations on the core's partitions, serves the
//! matching core of each peer, and keeps replicas in sync.
//!
//! **A write** is stamped with a version, applied locally if this node is an owner, and sent to the
//! other owners in parallel.
//!
//! ```text
//!            enough owners stored it ────────────► Stored / Deleted
//!  started ─┤ an owner has a newer version ──────► restamped and resent (once)
//!            a quorum is no longer possible ─────► TooFewOwners: may or may not survive
//! ```
//!
//! An acknowledgement counts only if the owner applied the write and holds the partition. An owner
//! that restarted empty stores the write, but cannot tell whether it is newer than earlier
//! acknowledged writes. If an owner is down or slow, or its outbox is full, the write is queued as
//! a hint.
//!
//! An owner may have a newer version from a clock that runs ahead. The write is then restamped once
//! enough owners have responded, which puts it above everything acknowledged before it started. An
//! owner that has an even newer version after that still counts: the two writes were concurrent,
//! and ours is ordered first. An owner that has the same version from a lower origin stores
//! nothing, so the write is restamped again, up to [`RESTAMPS_MAX`] times.
//!
//! An owner may store a write, restart empty, and copy from the others before the write reaches
//! them. Its acknowledgement must not form a quorum with theirs. They know its new process by then,
//! so each acknowledgement names its owner's [`Configuration`], and counts only if this core knew
//! that one before it sent the write. If too few count, the write is restamped and resent.
//!
//! An owner also refuses a write below its floor ([`crate::store`]), or one stamped more than
//! [`Config::ack_window_ms`] ago. Either is restamped, and never counts as overwritten.
//!
//! **A read** at ONE is served locally if this node owns and holds the partition. Otherwise the
//! owners are tried in turn. At QUORUM and ALL, the coordinator compares that many responses,
//! returns the newest and repairs outdated owners. Responses from owners that are still catching up
//! do not count.
//!
//! See `changes` for **conditional writes** and LINEARIZABLE reads, `leases` for reads that
//! request a lease, `hedging` for slow owners, `touches` for shared recency, and `disputes` for locks that a floor denies.
//!
//! Invariants:
//!
//! - Every operation gets exactly one outcome, and a batch is returned when all its operations have
//!   one.
//! - Memory is bounded by the requests in flight, the outboxes and the hints. Values buffered while
//!   waiting for other owners use at most [`COLLECTED_BYTES_MAX`]; the rest are fetched when
//!   needed.
//! - Nothing here blocks. The transport fails calls to unresponsive nodes at their deadline.
//! - `now` is cluster time ([`crate::clock`]), used for expiry and versions. Durations use a
//!   [`SteadyClock`].
//! - An impossible version ([`Version::is_credible`]) is not stored, does not advance the clock and
//!   is ignored by reads.

mod changes;
pub(super) mod disputes;
mod hedging;
mod leases;
mod reads;
mod touches;
mod writes;

use std::sync::Arc;

use super::activity::{Activities, Activity, Done};
use super::hints::{HintLimits, Hints};
use super::latency::Latency;
use super::local::LocalStore;
use super::membership::State;
use super::message::{self, Answer, Held, HeldBody, LeaseOp, PeerOp, PrepareOp, Refusal};
use super::outbox::{Frame, Outbox};
use super::placement::OWNERS_MAX;
use super::promises::Promises;
use super::rng::Rng;
use super::sync::SyncState;
use super::view::{Configuration, NodeIx, View};
use crate::clock::{SteadyClock, SteadyMs, UnixMs, Version};
use crate::commands::{Action, Batch, Command, Consistency, Fanout, LeaseAsk, Outcome, ReplyTo};
use crate::hash::{CoreCount, CoreId, KeyHash, PartitionId, RoughCores};
use crate::mutation::{Mutation, planted};
use crate::namespace::NamespaceTtls;
use crate::store::{
    Attributes, Copies, Fate, ItemView, NewAttributes, PREFETCHED_MAX, ShardStats, ValueView,
};
use crate::trace_context::Context;
use changes::{ChangeWork, Turns};
use disputes::Disputes;
use hedging::Hedging;
use leases::LeaseWork;
use reads::{CollectWork, ForwardWork};
use writes::WriteWork;

pub use reads::COLLECTED_BYTES_MAX;
pub use writes::RESTAMPS_MAX;

/// Retry interval for operations that wait for owners to agree on the roster.
const ROSTER_RETRY_MS: u64 = 50;

/// Maximum hints expired per node and tick.
const EXPIRE_STEPS: usize = 256;

/// Maximum promises checked for removal per tick.
const FORGET_STEPS: usize = 256;

/// Maximum cleared items removed per tick. Small, because a tick has no time limit. An idle core
/// removes more between ticks.
const CLEAR_STEPS: usize = 16;

/// The most that one call advances the timeout clock.
const STEADY_STEP_MS_MAX: u64 = 1_000;

/// The [`Config::ack_window_ms`] of nodes. All nodes must use the same.
pub const ACK_WINDOW_MS: u64 = 5_000;

/// Settings that are fixed while a node runs.
#[derive(Clone, Debug)]
pub struct Config {
    /// This core.
    pub core: CoreId,
    /// How many cores this node runs.
    pub cores: CoreCount,
    /// This core's limits for hinted handoff.
    pub hints: HintLimits,
    /// How often hints are replayed.
    pub hint_replay_ms: u64,
    /// How often replicas are compared.
    pub sync_interval_ms: u64,
    /// The sync interval while this node lacks data it owns, or after a failed sync.
    pub rebalance_interval_ms: u64,
    /// The longest sync interval, reached by backing off while replicas agree.
    pub sync_interval_ms_max: u64,
    /// How long an operation may be retried, such as while owners use a different roster.
    pub patience_ms: u64,
    /// How long after its version a write can be acknowledged. Nodes use [`ACK_WINDOW_MS`]; the
    /// simulation less.
    pub ack_window_ms: u64,
    /// Beyond this many promises, settled ones are forgotten early. Nodes use
    /// [`PROMISES_KEPT`](super::promises::PROMISES_KEPT); the simulation tries less.
    pub promises_kept: usize,
    /// Item bytes this core may transfer per second, in and out; 0 for no limit.
    pub transfer_rate: u64,
    /// How long to retain a partition that has moved to other owners.
    pub drop_grace_ms: u64,
    /// How long a node may lack its partitions' data before its responses count anyway.
    pub bootstrap_timeout_ms: u64,
    /// This core's memory limit for copies of other cores' items.
    pub copies_bytes_max: usize,
}

/// One of the two connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Client operations and read repair.
    Data,
    /// Hint replay and anti-entropy, which may be slow.
    Bulk,
}

impl Lane {
    /// Both lanes.
    pub const ALL: [Self; 2] = [Self::Data, Self::Bulk];
}

/// One core's cumulative cluster counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(
    missing_docs,
    reason = "named like the fields of /dist/metrics, which docs explain"
)]
pub struct Counters {
    pub forward_get: u64,
    pub forward_set: u64,
    pub forward_remove: u64,
    pub replica_fanout_set: u64,
    pub replica_fanout_remove: u64,
    pub read_repair: u64,
    pub read_repair_batched: u64,
    pub read_repair_coalesced: u64,
    pub replica_get_miss: u64,
    pub read_primary_promote: u64,
    pub version_conflicts: u64,
    pub version_tie_breaks: u64,
    pub write_attempts: u64,
    pub write_acks: u64,
    pub write_quorum_failures: u64,
    pub write_forward_promotion: u64,
    pub write_apply_refused: u64,
    pub write_restamps: u64,
    pub versions_refused: u64,
    pub read_quorum_failures: u64,
    pub peer_operations_served: u64,
    pub peer_failures: u64,
    pub peer_malformed: u64,
    pub peer_bytes_sent: u64,
    pub peer_bytes_received: u64,
    pub fenced: u64,
    pub roster_retries: u64,
    pub changes: u64,
    pub changes_unmet: u64,
    pub changes_unknown: u64,
    pub changes_refused: u64,
    pub disputes: u64,
    pub hedges: u64,
    pub locks_refused: u64,
    pub touches: u64,
}

/// Routes the response to an operation in an outbox.
#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    /// The operation in `slot` awaits the response, unless the slot's generation has changed.
    Pending { slot: u32, generation: u32 },
    /// Fire and forget: a read repair, a Withdraw or a Touch.
    Repair,
    /// The replay of a hint.
    Hint { number: u64 },
    /// Part of a sync session.
    Sync { session: u32 },
}

/// The responding peer's view of the cluster.
#[derive(Clone, Copy, Debug)]
struct PeerView {
    /// Whether each node writes where the other reads. If not, their quorums may not overlap.
    agrees: bool,
    /// Only present in responses to writes, and not from older releases.
    configuration: Option<Configuration>,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) data: Outbox<Call>,
    pub(super) bulk: Outbox<Call>,
    /// The round trips of `data`.
    latency: Latency,
    /// Hints in the current replay that still await a response.
    replaying: usize,
    /// Hints sent in the current replay.
    replay_sent: u64,
    /// Hints accepted in the current replay.
    replay_taken: u64,
    replay_began: SteadyMs,
    /// A buffer for the next [`PeerOp::Touch`].
    touches: Vec<u8>,
}

impl Link {
    fn lane(&mut self, lane: Lane) -> &mut Outbox<Call> {
        match lane {
            Lane::Data => &mut self.data,
            Lane::Bulk => &mut self.bulk,
        }
    }
}

/// A write's target owners, copied from the view, and the quorums they form.
#[derive(Clone, Copy, Debug, Default)]
struct Targets {
    /// The owners that serve reads come first.
    list: [NodeIx; 2 * OWNERS_MAX],
    len: usize,
    /// Bitmask of the owners that serve reads.
    reading: u32,
    /// Bitmask of the owners in a rebalance's other roster; 0 if equal to `reading`.
    also: u32,
    /// Whether `also` serves no reads yet, so its owners count without holding the partition.
    joint: bool,
}

impl Targets {
    fn of(view: &View, partition: PartitionId) -> Self {
        let mut targets = Self {
            joint: view.stage().reads_old(),
            ..Self::default()
        };
        for &owner in view.owners(partition).iter().take(OWNERS_MAX) {
            targets.reading |= targets.add(owner);
        }
        for &owner in view.owners_also(partition).into_iter().flatten() {
            targets.also |= targets.add(owner);
        }
        if targets.also == targets.reading {
            targets.also = 0;
        }
        targets
    }

    /// Adds an owner if it is not listed yet, and returns its bit.
    fn add(&mut self, owner: NodeIx) -> u32 {
        let bit = self.bit(owner);
        if bit != 0 || self.len == self.list.len() {
            return bit;
        }
        self.list[self.len] = owner;
        self.len += 1;
        1 << (self.len - 1)
    }

    fn bit(&self, owner: NodeIx) -> u32 {
        let position = self.as_slice().iter().position(|known| *known == owner);
        position.map_or(0, |position| 1 << position)
    }

    fn as_slice(&self) -> &[NodeIx] {
        &self.list[..self.len]
    }

    /// Bitmask of all owners.
    fn all(&self) -> u32 {
        (1_u64 << self.len).wrapping_sub(1) as u32
    }

    /// The owners in a bitmask, each with its bit.
    fn among(&self, whom: u32) -> impl Iterator<Item = (u32, NodeIx)> {
        let owners = self.as_slice().iter().enumerate();
        let owners = owners.map(|(position, &owner)| (1_u32 << position, owner));
        owners.filter(move |(bit, _)| whom & bit != 0)
    }

    /// The owners that serve reads, primary first.
    fn readers(&self) -> &[NodeIx] {
        &self.list[..self.reading.count_ones() as usize]
    }

    /// Whether the owners in `stored` satisfy `level`. Those in `held` also hold the partition.
    fn suffice(&self, level: Consistency, stored: u32, held: u32) -> bool {
        if level == Consistency::One {
            return stored != 0;
        }
        let enough = |of: u32, have: u32| {
            (of & have).count_ones() as usize >= level.needed(of.count_ones() as usize)
        };
        let also = if self.joint { stored } else { held };
        enough(self.reading, held) && (self.also == 0 || enough(self.also, also))
    }

    /// The `TooFewOwners` outcome for the first roster that lacks a quorum.
    fn shortage(&self, level: Consistency, stored: u32, held: u32) -> Outcome<ValueView<'static>> {
        let count = |of: u32, have: u32| {
            let needed = level.needed(of.count_ones() as usize);
            ((of & have).count_ones() as usize, needed)
        };
        let (reached, needed) = match count(self.reading, held) {
            (reached, needed) if reached >= needed && self.also != 0 => {
                count(self.also, if self.joint { stored } else { held })
            }
            shortage => shortage,
        };
        Outcome::TooFewOwners { reached, needed }
    }
}

#[derive(Debug)]
struct HeldBatch {
    batch: Box<Batch>,
    /// `None` if this core started the operation itself.
    reply_to: Option<ReplyTo>,
    open: usize,
}

impl HeldBatch {
    /// Records an operation's outcome. Returns the lease to request next, if any.
    fn finish(
        &mut self,
        index: usize,
        outcome: Outcome<ValueView<'_>>,
        may_ask: bool,
        now: UnixMs,
    ) -> Option<LeaseAsk> {
        let ask = self.batch.lease_ask(index).filter(|_| may_ask);
        let ask = ask.filter(|ask| ask.is_due_after(&outcome, now));
        self.batch.finish(index, outcome);
        ask
    }
}

/// A slot for an operation that waits for other nodes.
#[derive(Debug, Default)]
struct Pending {
    /// Responses to calls of an earlier generation are ignored.
    generation: u32,
    /// The operation's batch, and its index there.
    place: (usize, usize),
    work: Work,
}

#[derive(Debug, Default)]
enum Work {
    /// The slot is free, or its work is taken out for a moment.
    #[default]
    Vacant,
    Write(WriteWork),
    Collect(CollectWork),
    Forward(ForwardWork),
    Change(Box<ChangeWork>),
    Lease(LeaseWork),
}

/// See the module's comment.
#[derive(Debug)]
pub struct Coordinator {
    pub(super) config: Config,
    pub(super) local: LocalStore,
    pub(super) view: Arc<View>,
    pub(super) links: Vec<Link>,
    pub(super) hints: Hints,
    pub(super) sync: SyncState,
    pub(super) promises: Promises,
    pub(super) turns: Turns,
    disputes: Disputes,
    hedging: Hedging,
    pub(super) counters: Counters,
    pub(super) rng: Rng,
    batches: Vec<Option<HeldBatch>>,
    batches_free: Vec<usize>,
    pending: Vec<Pending>,
    pending_free: Vec<usize>,
    finished: Vec<(Box<Batch>, ReplyTo)>,
    /// Operations to retry: those refused over a roster mismatch, and paused changes.
    refused: Vec<Call>,
    /// Outboxes that had nothing in flight when something was pushed.
    dirty: Vec<(NodeIx, Lane)>,
    /// Bytes of values buffered while waiting for other owners.
    collected_bytes: usize,
    pub(super) steady: SteadyClock,
    next_replay: SteadyMs,
    next_retry: SteadyMs,
    /// Trace context of the current operation.
    context: Option<Context>,
    pub(super) activities: Activities,
    /// Copies of other cores' hot items.
    copies: Copies,
    /// TTL rules for client writes.
    namespace_ttls: NamespaceTtls,
    refuses_unkept_locks: bool,
    /// A frame of restored tombstones, applied once this node has joined. Empty if there are none.
    pub(super) tombstones: Vec<u8>,
}

/// A frame in flight to a peer.
#[derive(Clone, Copy, Debug)]
pub struct Travelling<'a> {
    /// The encoded frame.
    pub bytes: &'a [u8],
    /// How many operations it carries.
    pub operations: usize,
    /// Trace contexts of some of its operations.
    pub contexts: &'a [Context],
}

impl Coordinator {
    /// Creates a coordinator with its initial view.
    pub fn new(config: Config, local: LocalStore, view: Arc<View>, seed: u64, now: UnixMs) -> Self {
        let mut coordinator = Self {
            hints: Hints::new(config.hints),
            sync: SyncState::new(),
            promises: Promises::default(),
            turns: Turns::default(),
            disputes: Disputes::default(),
            hedging: Hedging::default(),
            copies: Copies::new(config.copies_bytes_max),
            namespace_ttls: NamespaceTtls::default(),
            refuses_unkept_locks: false,
            tombstones: Vec::new(),
            config,
            local,
            view: Arc::clone(&view),
            links: Vec::new(),
            counters: Counters::default(),
            rng: Rng::new(seed),
            batches: Vec::new(),
            batches_free: Vec::new(),
            pending: Vec::new(),
            pending_free: Vec::new(),
            finished: Vec::new(),
            refused: Vec::new(),
            dirty: Vec::new(),
            collected_bytes: 0,
            steady: SteadyClock::new(now, STEADY_STEP_MS_MAX),
            next_replay: SteadyMs(0),
            next_retry: SteadyMs(0),
            context: None,
            activities: Activities::default(),
        };
        coordinator.set_view(view, now);
        coordinator
    }

    /// The fixed settings.
    #[inline]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// This core's items.
    pub fn local(&self) -> &LocalStore {
        &self.local
    }

    /// This core's items, for housekeeping.
    pub fn local_mut(&mut self) -> &mut LocalStore {
        &mut self.local
    }

    /// The cluster as this core knows it.
    #[inline]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// This core's copies of other cores' items.
    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    /// The cumulative counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The hints this core keeps.
    pub fn hints(&self) -> &Hints {
        &self.hints
    }

    /// This core's anti-entropy and bootstrap state.
    pub fn sync(&self) -> &SyncState {
        &self.sync
    }

    /// The shard's statistics.
    pub fn stats(&self) -> &ShardStats {
        self.local.shard().stats()
    }

    /// Frames and operations sent to peers so far.
    pub fn sent(&self) -> (u64, u64) {
        let outboxes = self.links.iter().flat_map(|link| [&link.data, &link.bulk]);
        outboxes.fold((0, 0), |(frames, operations), outbox| {
            (
                frames + outbox.frames_sent,
                operations + outbox.operations_sent,
            )
        })
    }

    /// The number of operations waiting for other nodes.
    pub fn waiting(&self) -> usize {
        self.pending.len() - self.pending_free.len()
    }

    /// Counts the work this core still owes live peers: hints, pending client operations and, while
    /// this node drains, partitions not yet handed over.
    pub fn unsent(&self) -> usize {
        let nodes = self.view.nodes();
        let hints = nodes
            .filter(|(_, node)| node.state == State::Alive)
            .map(|(ix, _)| self.hints.len_for(ix));
        let me = self.view.node(self.view.me());
        let offers = match me.is_some_and(|node| node.draining) {
            true => {
                let shard = self.local.shard();
                let is_empty = |partition| shard.stored_len(partition) == 0;
                self.sync.retired.unoffered(&self.view, is_empty)
            }
            false => 0,
        };
        self.waiting() + hints.sum::<usize>() + offers
    }

    /// Sets the TTL rules for future client writes.
    pub fn set_namespace_ttls(&mut self, namespace_ttls: NamespaceTtls) {
        self.namespace_ttls = namespace_ttls;
    }

    /// Applies the namespace's TTL rules to the expiry that a client requested.
    #[inline]
    fn end_of(&self, key: &[u8], expires_at: Option<UnixMs>, now: UnixMs) -> Option<UnixMs> {
        if self.namespace_ttls.is_empty() {
            return expires_at;
        }
        // 0 means no expiry, so an expiry in the past counts as 1 ms.
        let asked_ms = expires_at.map_or(0, |at| at.0.saturating_sub(now.0).max(1));
        match self.namespace_ttls.of(key, asked_ms) {
            ttl_ms if ttl_ms == asked_ms => expires_at,
            ttl_ms => Some(UnixMs(now.0.saturating_add(ttl_ms))),
        }
    }

    /// Switches to a new view.
    pub fn set_view(&mut self, view: Arc<View>, now: UnixMs) {
        self.steady.advance(now);
        // Under the new view, this core may no longer serve the same keys alone.
        self.local.shard_mut().revoke_permits();
        let old = std::mem::replace(&mut self.view, view);
        self.local.set_number(self.view.number());
        let shard = self.local.shard_mut();
        shard.enable_floors(self.view.has_floors());
        shard.share_hits(self.view.has_floors() && self.view.joined() && !self.view.solo());
        self.follow_clearing(now);
        if self.view.joined() && !old.joined() {
            self.complete_restore(now);
        }
        let view = Arc::clone(&self.view);
        let count = view.nodes().map(|(ix, _)| ix.index() + 1).max();
        self.links
            .resize_with(self.links.len().max(count.unwrap_or(0)), Link::default);
        for index in 0..self.links.len() {
            let ix = NodeIx(index as u16);
            if !view.reachable(ix) {
                let link = &mut self.links[index];
                for frame in link.data.give_up().into_iter().chain(link.bulk.give_up()) {
                    self.fail_frame(ix, &frame, now);
                }
            } else {
                let was = old.node(ix).filter(|_| old.reachable(ix));
                let is = view.node(ix);
                if is.map(|node| node.incarnation) != was.map(|node| node.incarnation) {
                    for lane in Lane::ALL {
                        self.links[index].lane(lane).retry_now(self.steady.now());
                        self.dirty.push((ix, lane));
                    }
                }
                if is.map(|node| node.process) != was.map(|node| node.process) {
                    // The peer may have missed writes while away, or lost its data. A peer that was
                    // only suspected catches up from hints.
                    self.sync.started(ix);
                    self.sync.retired.forget(ix);
                }
            }
            if !view.node(ix).is_some_and(|node| node.placed) {
                self.hints.forget_node(ix);
            }
        }
        self.sync_view_changed(&old);
        if view.rosters() != old.rosters() {
            self.restart_all(now);
        }
        self.go_on_with_changes(now);
    }

    /// Restarts pending operations after a roster change. Earlier responses no longer count.
    fn restart_all(&mut self, now: UnixMs) {
        for slot in 0..self.pending.len() {
            self.restart(slot, false, now);
        }
    }

    /// `waits` is true if [`Coordinator::wait_for_rosters`] deferred the operation.
    fn restart(&mut self, slot: usize, waits: bool, now: UnixMs) {
        match self.pending[slot].work {
            Work::Write(_) => self.send_write_again(slot, now),
            Work::Collect(_) => self.collect_again(slot, now),
            Work::Change(_) => self.restart_change(slot, waits),
            Work::Forward(_) | Work::Lease(_) | Work::Vacant => return,
        }
        self.counters.roster_retries += 1;
    }

    fn retry_refused(&mut self, now: UnixMs) {
        if self.steady.now() < self.next_retry {
            return;
        }
        self.next_retry = self.steady.now().later(ROSTER_RETRY_MS);
        for call in std::mem::take(&mut self.refused) {
            if let Call::Pending { slot, generation } = call
                && self.pending[slot as usize].generation == generation
            {
                self.restart(slot as usize, true, now);
            }
        }
    }

    /// Defers an operation to the next retry. Roster mismatches are brief.
    fn wait_for_rosters(&mut self, slot: usize) {
        let call = self.call(slot);
        self.refused.push(call);
    }

    /// The retry deadline for an operation that starts now.
    fn patience(&self) -> SteadyMs {
        self.steady.now().later(self.config.patience_ms)
    }

    /// Reads one of this core's keys. Returns `None` if that needs another node.
    #[inline]
    pub fn get_here(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        consistency: Consistency,
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        if !self.answers_alone(hash.partition(), consistency) {
            return None;
        }
        Some(found(self.local.get(hash, key, now)))
    }

    /// Reads another core's key from a local copy, if one is valid at this consistency level.
    #[inline]
    pub fn get_copy(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        consistency: Consistency,
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        let any_level = consistency != Consistency::One;
        let item = self.copies.get(hash, key, any_level, now)?;
        Some(Outcome::Found(item.into()))
    }

    /// Prefetches keys that may be requested soon, and moves this core's to the front of `hashes`.
    /// Returns the cores that must be asked for the rest.
    pub fn prefetch(&self, hashes: &mut [KeyHash]) -> RoughCores {
        let mut own = 0;
        for index in 0..hashes.len() {
            if hashes[index].partition().core(self.config.cores) == self.config.core {
                hashes.swap(own, index);
                own += 1;
            }
        }
        let (own, others) = hashes.split_at(own);
        self.local.shard().prefetch(own);
        self.copies.prefetch(others, self.config.cores)
    }

    /// Whether to request a copy of an item that is about to be read from another core.
    #[inline]
    pub fn wants_copy(&mut self, hash: KeyHash) -> bool {
        self.copies.wants(hash)
    }

    /// Stores the copies returned with a fanout's outcomes.
    pub fn keep_copies(&mut self, fanout: &mut Fanout) {
        for (command_id, permit) in fanout.take_permits() {
            if let Some((key, Outcome::Found(found))) = fanout.outcome(command_id) {
                let item = ItemView {
                    key,
                    value: found.value,
                    attributes: found.attributes(),
                    version: found.version,
                    origin: found.origin,
                    expires_at: found.expires_at,
                };
                self.copies.insert(KeyHash::of(key), item, permit);
            }
        }
    }

    /// Maintains copies and copy permits. Call it about ten times a second.
    pub fn tick_copies(&mut self, now: UnixMs) {
        self.copies.tick(now);
        self.local.sweep_permits();
    }

    #[inline]
    fn answers_alone(&self, partition: PartitionId, consistency: Consistency) -> bool {
        if self.view.solo() {
            return self.view.joined();
        }
        consistency == Consistency::One && self.view.owns(partition) && self.sync.holds(partition)
    }

    /// Writes one of this core's keys. Returns `None` unless this is a single-node cluster.
    #[inline]
    pub fn write_here(
        &mut self,
        command: &Command<'_>,
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        if !self.view.solo() || !self.view.joined() {
            return None;
        }
        Some(self.write_alone(command, now))
    }

    /// Starts every operation of a batch. Returns the batch if none needs another node; otherwise
    /// [`Coordinator::take_finished`] returns it later.
    pub fn run(
        &mut self,
        mut batch: Box<Batch>,
        reply_to: ReplyTo,
        now: UnixMs,
    ) -> Option<Box<Batch>> {
        // The frames that this batch causes are timed from now.
        self.steady.advance(now);
        let slot = self.batch_slot();
        let mut open = 0;
        for index in 0..batch.len() {
            if index.is_multiple_of(PREFETCHED_MAX) && index + 1 < batch.len() {
                let mut hashes = [KeyHash(0); PREFETCHED_MAX];
                let count = batch.hashes_from(index, &mut hashes);
                self.local.shard().prefetch(&hashes[..count]);
            }
            self.context = batch.context(index);
            match self.start(batch.command(index), (slot, index), now) {
                Some(outcome) => {
                    batch.finish(index, outcome);
                    self.lend(&mut batch, index, now);
                }
                None => {
                    batch.forwarded(index);
                    open += 1;
                }
            }
        }
        self.context = None;
        if open == 0 {
            self.batches_free.push(slot);
            return Some(batch);
        }
        self.batches[slot] = Some(HeldBatch {
            batch,
            reply_to: Some(reply_to),
            open,
        });
        self.go_on_with_changes(now);
        None
    }

    /// Takes a free slot for a batch.
    #[inline]
    fn batch_slot(&mut self) -> usize {
        self.batches_free.pop().unwrap_or_else(|| {
            self.batches.push(None);
            self.batches.len() - 1
        })
    }

    /// Grants a copy permit for the item just read, if the batch wants one and this core served the
    /// read alone. Must run before the next operation, which may write the same key.
    #[inline]
    fn lend(&mut self, batch: &mut Batch, index: usize, now: UnixMs) {
        if !batch.wants_copy(index) {
            return;
        }
        let command = batch.command(index);
        let (hash, consistency) = (command.hash, command.consistency);
        if !self.answers_alone(hash.partition(), consistency) {
            return;
        }
        let any_level = self.view.solo();
        let shard = self.local.shard_mut();
        if let Some(permit) = shard.lend(hash, command.key, any_level, now) {
            batch.lend(index, permit);
        }
    }

    /// Takes the completed batches.
    pub fn take_finished(&mut self, into: &mut Vec<(Box<Batch>, ReplyTo)>) {
        into.append(&mut self.finished);
    }

    /// Takes the outboxes to poll: they have nothing in flight and may have something to send.
    pub fn take_dirty(&mut self, into: &mut Vec<(NodeIx, Lane)>) {
        into.append(&mut self.dirty);
    }

    /// The next frame for a peer, with its sequence number.
    pub fn poll(&mut self, node: NodeIx, lane: Lane) -> Option<(u64, &[u8])> {
        if !self.view.reachable(node) {
            // `set_view` has already failed everything queued for this peer.
            return None;
        }
        let now = self.steady.now();
        let link = self.links.get_mut(node.index())?;
        let polled = match lane {
            Lane::Data => link.data.poll(now).inspect(|_| link.latency.sent(now))?,
            Lane::Bulk => link.bulk.poll(now)?,
        };
        self.counters.peer_bytes_sent += polled.1.len() as u64;
        Some(polled)
    }

    /// The frame that [`Coordinator::poll`] returned last and that is not answered yet.
    pub fn in_flight(&self, node: NodeIx, lane: Lane) -> Option<Travelling<'_>> {
        let frame = self.outbox(node, lane)?.in_flight()?;
        Some(Travelling {
            bytes: frame.bytes(),
            operations: frame.len(),
            contexts: frame.contexts(),
        })
    }

    /// Takes the background activities recorded since the last call.
    pub fn take_activities(&mut self) -> Vec<Activity> {
        self.activities.take()
    }

    /// Whether a failed peer is due a probe, and must be polled although nothing was pushed.
    pub fn retry_is_due(&self, node: NodeIx, lane: Lane) -> bool {
        let retry_at = self.outbox(node, lane).and_then(Outbox::retry_at);
        retry_at.is_some_and(|at| at <= self.steady.now())
    }

    fn outbox(&self, node: NodeIx, lane: Lane) -> Option<&Outbox<Call>> {
        self.links.get(node.index()).map(|link| match lane {
            Lane::Data => &link.data,
            Lane::Bulk => &link.bulk,
        })
    }

    /// Handles a peer's response to a frame.
    pub fn answered(
        &mut self,
        node: NodeIx,
        lane: Lane,
        sequence: u64,
        answer: &[u8],
        now: UnixMs,
    ) {
        self.take_answers(node, (lane, sequence), answer, false, now);
    }

    /// Like `answered`, for a frame resent after its connection broke. The peer may have accepted
    /// the first copy and refused the second.
    pub fn answered_again(
        &mut self,
        node: NodeIx,
        lane: Lane,
        sequence: u64,
        answer: &[u8],
        now: UnixMs,
    ) {
        self.take_answers(node, (lane, sequence), answer, true, now);
    }

    fn take_answers(
        &mut self,
        node: NodeIx,
        (lane, sequence): (Lane, u64),
        answer: &[u8],
        was_repeated: bool,
        now: UnixMs,
    ) {
        let Some(link) = self.links.get_mut(node.index()) else {
            return;
        };
        let Some(frame) = link.lane(lane).answered(sequence) else {
            return;
        };
        let steady = self.steady.advance(now);
        if lane == Lane::Data {
            link.latency.ended(steady, self.hedging.late_ms);
        }
        self.dirty.push((node, lane));
        self.counters.peer_bytes_received += answer.len() as u64;
        let (theirs, bodies) = message::answers(answer).ok().unzip();
        let mut bodies = bodies.into_iter().flatten();
        let agrees = theirs.is_some_and(|theirs| self.view.terms().agree(theirs));
        for (call, op) in frame.operations() {
            let body = bodies.next().and_then(Result::ok);
            let answer = body.and_then(|body| Answer::decode(body).ok());
            let peer = PeerView {
                agrees,
                configuration: body.and_then(Answer::configuration),
            };
            // Refusing a resent Accept proves nothing: the first copy may have been stored.
            let may_be_done = |answer: &Answer<'_>| {
                was_repeated
                    && matches!(op, PeerOp::Accept { .. })
                    && !matches!(answer, Answer::Stored { .. })
            };
            match answer {
                Some(answer) if may_be_done(&answer) => self.call_failed(node, *call, &op, now),
                Some(answer) => self.call_answered(node, *call, &op, &answer, peer, now),
                None => {
                    self.counters.peer_malformed += 1;
                    self.call_failed(node, *call, &op, now);
                }
            }
        }
        self.links[node.index()].lane(lane).recycle(frame);
        self.go_on_with_changes(now);
    }

    /// Handles a frame that could not be sent or timed out.
    pub fn failed(&mut self, node: NodeIx, lane: Lane, sequence: u64, now: UnixMs) {
        let Some(link) = self.links.get_mut(node.index()) else {
            return;
        };
        let steady = self.steady.advance(now);
        let frames = link.lane(lane).failed(sequence, steady, &mut self.rng);
        if lane == Lane::Data && !frames.is_empty() {
            link.latency.ended(steady, self.hedging.late_ms);
        }
        self.counters.peer_failures += u64::from(!frames.is_empty());
        for frame in &frames {
            self.fail_frame(node, frame, now);
        }
        self.go_on_with_changes(now);
        self.dirty.push((node, lane));
    }

    fn fail_frame(&mut self, node: NodeIx, frame: &Frame<Call>, now: UnixMs) {
        for (call, op) in frame.operations() {
            self.call_failed(node, *call, &op, now);
        }
    }

    /// Applies the view's clears and marks to the local store.
    fn follow_clearing(&mut self, now: UnixMs) {
        let cleared = self.view.cleared();
        if cleared > Version::ZERO {
            self.local.clear(cleared, now);
        }
        self.local.follow_marks(self.view.marks(), now);
    }

    /// Updates the clock after a long gap since [`Coordinator::tick`].
    pub fn catch_up(&mut self, now: UnixMs) {
        self.steady.advance(now);
    }

    /// Runs periodic work. Call it every few milliseconds to tens of milliseconds, or after
    /// [`Coordinator::quiet_ms`], but at least once a second.
    pub fn tick(&mut self, now: UnixMs) {
        let steady = self.steady.advance(now);
        self.hints.expire(steady, EXPIRE_STEPS);
        self.local.shard_mut().clear_step(CLEAR_STEPS, now);
        for node in self.hints.take_lost() {
            self.sync.hurry(node);
        }
        if self.next_replay <= steady {
            self.next_replay = steady.later(self.config.hint_replay_ms);
            for index in 0..self.links.len() {
                self.replay_hints(NodeIx(index as u16), now);
            }
        }
        if self.local.shard().has_hits() {
            self.send_touches(Lane::Bulk);
        }
        self.sync_tick(now);
        self.settle_disputes(now);
        self.forget_promises(FORGET_STEPS, now);
        self.local.leases_mut().tick(now);
        self.hedge();
        self.retry_refused(now);
        self.turns.end_rest();
        self.go_on_with_changes(now);
    }

    /// Milliseconds until [`Coordinator::tick`] has work, unless an operation, frame, response or
    /// view arrives first. `None` while anything is in progress.
    pub fn quiet_ms(&self, now: UnixMs) -> Option<u64> {
        let is_still = |outbox: &Outbox<Call>| outbox.is_up() && outbox.is_idle();
        let links = self.links.iter().enumerate();
        let mut links = links.filter(|(index, _)| self.view.node(NodeIx(*index as u16)).is_some());
        let shard = self.local.shard();
        let is_quiet = self.pending.len() == self.pending_free.len()
            && self.refused.is_empty()
            && self.disputes.is_empty()
            && !shard.has_hits()
            && !self.local.leases().is_awaited()
            && self.hints.is_empty()
            && self.activities.is_empty()
            && !shard.is_clearing(now)
            && links.all(|(_, link)| is_still(&link.data) && is_still(&link.bulk));
        is_quiet.then(|| self.sync_quiet_ms(now)).flatten()
    }

    fn replay_hints(&mut self, node: NodeIx, now: UnixMs) {
        let link = &mut self.links[node.index()];
        if link.replaying > 0 || !link.bulk.is_up() || !self.view.reachable(node) {
            return;
        }
        let fresh = planted(Mutation::RestampHints).then(|| self.local.stamp(now));
        for (number, mut write) in self.hints.oldest(node) {
            write.version = fresh.unwrap_or(write.version);
            if !link.bulk.push(Call::Hint { number }, &PeerOp::Apply(write)) {
                break;
            }
            link.replaying += 1;
        }
        if link.replaying > 0 {
            link.replay_sent = link.replaying as u64;
            link.replay_taken = 0;
            link.replay_began = self.steady.now();
            self.dirty.push((node, Lane::Bulk));
        }
    }

    /// Queues an operation. Returns false if the node is unreachable or its outbox is full.
    pub(super) fn push(&mut self, node: NodeIx, lane: Lane, call: Call, op: &PeerOp<'_>) -> bool {
        if !self.view.reachable(node) {
            return false;
        }
        let context = self.context.or_else(|| self.context_of(call));
        let knows_attributes = self.view.knows_attributes();
        let Some(link) = self.links.get_mut(node.index()) else {
            return false;
        };
        let outbox = link.lane(lane);
        let idle = outbox.is_idle();
        let pushed = match knows_attributes {
            true => outbox.push(call, op),
            false => outbox.push(call, &op.without_attributes()),
        };
        if pushed && let Some(context) = context {
            outbox.note(context);
        }
        if pushed && idle {
            self.dirty.push((node, lane));
        }
        pushed
    }

    /// The trace context of the operation waiting for `call`.
    fn context_of(&self, call: Call) -> Option<Context> {
        let Call::Pending { slot, .. } = call else {
            return None;
        };
        let (batch, index) = match self.pending.get(slot as usize)? {
            pending if matches!(pending.work, Work::Vacant) => return None,
            pending => pending.place,
        };
        self.batches.get(batch)?.as_ref()?.batch.context(index)
    }

    fn start(
        &mut self,
        command: Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        if !self.view.joined() {
            return Some(Outcome::Joining);
        }
        let partition = command.hash.partition();
        let changes = matches!(command.action, Action::Change(..));
        let is_fenced = self.view.fenced() && (changes || command.consistency != Consistency::One);
        // Stored without its attributes, a value could be misread or escape invalidation.
        if is_fenced || !self.view.knows_attributes() && command.action.needs_attributes() {
            self.counters.fenced += u64::from(is_fenced);
            let owners = self.view.owners(partition).len();
            let needed = command.consistency.needed(owners);
            return Some(Outcome::TooFewOwners { reached: 0, needed });
        }
        match command.action {
            Action::Get => self.start_read(&command, place, now),
            Action::Lease(ask) => self.start_lease(&command, ask, place, now),
            Action::Put { .. } | Action::Delete => self.start_write(&command, place, now),
            Action::Change(..) => self.start_change(&command, place, now),
        }
    }

    fn start_read(
        &mut self,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        let partition = command.hash.partition();
        match command.consistency {
            level if self.answers_alone(partition, level) => {
                Some(found(self.local.get(command.hash, command.key, now)))
            }
            Consistency::One => self.start_forward(command, place, now),
            Consistency::Linearizable => self.start_change(command, place, now),
            Consistency::Quorum | Consistency::All => self.start_collect(command, place, now),
        }
    }

    fn wait(&mut self, place: (usize, usize), work: Work) {
        let slot = self.next_slot();
        self.pending_free.pop();
        let pending = &mut self.pending[slot];
        (pending.place, pending.work) = (place, work);
    }

    /// Takes a batch out of `self`, so `act` can borrow both.
    fn with_batch<R>(
        &mut self,
        slot: usize,
        act: impl FnOnce(&mut Self, &mut Batch) -> R,
    ) -> Option<R> {
        let mut held = self.batches[slot].take()?;
        let result = act(self, &mut held.batch);
        self.batches[slot] = Some(held);
        Some(result)
    }

    /// The slot that [`Coordinator::wait`] will use next.
    fn next_slot(&mut self) -> usize {
        if self.pending_free.is_empty() {
            self.pending.push(Pending::default());
            self.pending_free.push(self.pending.len() - 1);
        }
        self.pending_free[self.pending_free.len() - 1]
    }

    fn next_call(&mut self) -> Call {
        let slot = self.next_slot();
        self.call(slot)
    }

    /// Ignores the responses to anything pushed under [`Coordinator::next_call`].
    fn abandon_call(&mut self) {
        let slot = self.next_slot();
        self.renew_call(slot);
    }

    /// Ignores the responses to a slot's earlier calls. Returns the call to use from now on.
    fn renew_call(&mut self, slot: usize) -> Call {
        self.pending[slot].generation = self.pending[slot].generation.wrapping_add(1);
        self.call(slot)
    }

    fn call(&self, slot: usize) -> Call {
        Call::Pending {
            slot: slot as u32,
            generation: self.pending[slot].generation,
        }
    }

    fn finish(&mut self, slot: usize, outcome: Outcome<ValueView<'_>>) {
        let may_ask = self.may_ask(slot);
        if let Some(place) = self.release(slot) {
            let now = self.steady.told();
            let ask = self.batches[place.0]
                .as_mut()
                .and_then(|held| held.finish(place.1, outcome, may_ask, now));
            self.complete_or_ask_lease(place, ask);
        }
    }

    /// Whether the operation may still request a lease.
    fn may_ask(&self, slot: usize) -> bool {
        !matches!(self.pending[slot].work, Work::Lease(_)) && self.knows_leases()
    }

    fn complete_or_ask_lease(&mut self, place: (usize, usize), ask: Option<LeaseAsk>) {
        match ask {
            None => self.count_completed(place.0),
            Some(ask) => self.ask_after_read(place, ask),
        }
    }

    /// Like [`Coordinator::finish`], reading the outcome from the local store.
    fn finish_from_local(&mut self, slot: usize, now: UnixMs) {
        let may_ask = self.may_ask(slot);
        if let Some(place) = self.release(slot) {
            let mut ask = None;
            if let Some(held) = &mut self.batches[place.0] {
                let command = held.batch.command(place.1);
                let outcome = found(self.local.get(command.hash, command.key, now));
                ask = held.finish(place.1, outcome, may_ask, now);
            }
            self.complete_or_ask_lease(place, ask);
        }
    }

    /// Frees a slot, so late responses to it are ignored. Returns its operation's batch and index.
    fn release(&mut self, slot: usize) -> Option<(usize, usize)> {
        self.renew_call(slot);
        match &std::mem::take(&mut self.pending[slot].work) {
            Work::Vacant => return None,
            Work::Collect(work) => self.collected_bytes -= work.best_bytes(),
            Work::Change(work) => self.change_released(work),
            Work::Write(_) | Work::Forward(_) | Work::Lease(_) => {}
        }
        self.pending_free.push(slot);
        Some(self.pending[slot].place)
    }

    /// Counts one operation as complete, and finishes the batch after the last.
    fn count_completed(&mut self, slot: usize) {
        let Some(held) = &mut self.batches[slot] else {
            return;
        };
        held.open -= 1;
        if held.open == 0
            && let Some(held) = self.batches[slot].take()
        {
            self.batches_free.push(slot);
            self.finished
                .extend(held.reply_to.map(|to| (held.batch, to)));
        }
    }

    // Responses from peers.

    fn call_answered(
        &mut self,
        node: NodeIx,
        call: Call,
        op: &PeerOp<'_>,
        answer: &Answer<'_>,
        peer: PeerView,
        now: UnixMs,
    ) {
        match (op, answer) {
            // A full peer may decline an offer, which is not a new write.
            (PeerOp::Offer(_), Answer::Refused(Refusal::Full)) => {}
            // A denial of a kept value, which is now in dispute.
            (_, Answer::Refused(Refusal::Busy)) => {}
            (PeerOp::Write(_) | PeerOp::Apply(_) | PeerOp::Offer(_), Answer::Refused(_)) => {
                self.counters.write_apply_refused += 1;
            }
            _ => {}
        }
        let mut made_stale = None;
        let answer = &self.as_marked_here(op, *answer, &mut made_stale);
        match call {
            Call::Pending { slot, generation } => {
                let slot = slot as usize;
                let waits = self.pending[slot].generation == generation;
                match op {
                    PeerOp::Write(write) => {
                        self.keep_hint_of_untaken(node, write, answer);
                        if waits {
                            self.write_answered(slot, node, write.version, answer, peer, now);
                        }
                    }
                    _ if !waits => {}
                    _ if *answer == Answer::Refused(Refusal::Later)
                        && self.push(node, Lane::Data, call, op) => {}
                    PeerOp::Prepare(_) | PeerOp::Accept { .. } => {
                        self.change_answered(slot, node, answer, peer.agrees, now);
                    }
                    PeerOp::Lease(_) => self.lease_answered(slot, answer, now),
                    _ => self.read_answered(slot, node, answer, peer.agrees, now),
                }
            }
            Call::Repair => {}
            Call::Hint { number } => {
                let taken = matches!(answer, Answer::Stored { .. } | Answer::Stale { .. });
                self.links[node.index()].replay_taken += u64::from(taken);
                let partition = op.partition();
                match answer {
                    _ if taken => self.hints.replayed(node, number),
                    // Temporary: keep the hint for the next replay.
                    Answer::Refused(Refusal::Skewed | Refusal::NotJoined) => {}
                    // The peer may not know yet that it is an owner.
                    Answer::Refused(Refusal::NotOwner) if self.view.takes(node, partition) => {}
                    _ => self.hints.refused(node, number),
                }
                self.hint_done(node, now);
            }
            Call::Sync { session } => self.sync_answered(node, session, op, answer, now),
        }
    }

    /// Applies this node's clears and marks to a response: the peer may not know them yet.
    fn as_marked_here<'a>(
        &self,
        op: &PeerOp<'_>,
        mut answer: Answer<'a>,
        made_stale: &'a mut Option<NewAttributes>,
    ) -> Answer<'a> {
        let (PeerOp::Read { key, .. }
        | PeerOp::Prepare(PrepareOp { key, .. })
        | PeerOp::Lease(LeaseOp { key, .. })) = op
        else {
            return answer;
        };
        let (Answer::Read { held, .. } | Answer::Promised { held, .. } | Answer::Due { held, .. }) =
            &mut answer
        else {
            return answer;
        };
        let shard = self.local.shard();
        *held = held.and_then(
            |held| match shard.fate(key, held.version, held.attributes) {
                Fate::Stale if matches!(held.body, HeldBody::Value(_)) => Some(Held {
                    attributes: made_stale.insert(held.attributes.made_stale()).get(),
                    ..held
                }),
                Fate::Kept | Fate::Stale => Some(held),
                Fate::Forgotten => None,
                Fate::Deleted(until) => Some(Held {
                    expires_at: Some(until),
                    attributes: Attributes::NONE,
                    body: HeldBody::Tombstone,
                    ..held
                }),
            },
        );
        answer
    }

    fn call_failed(&mut self, node: NodeIx, call: Call, op: &PeerOp<'_>, now: UnixMs) {
        match call {
            Call::Pending { slot, generation } => {
                let slot = slot as usize;
                let waits = self.pending[slot].generation == generation;
                match op {
                    PeerOp::Write(write) => {
                        self.keep_hint(node, write);
                        if waits {
                            self.write_failed(slot, node, write.version, now);
                        }
                    }
                    PeerOp::Prepare(_) | PeerOp::Accept { .. } => {
                        if matches!(op, PeerOp::Accept { .. }) {
                            // The peer may have missed the write, and Accepts leave no hints.
                            self.sync.hurry(node);
                        }
                        if waits {
                            self.change_failed(slot, node, now);
                        }
                    }
                    PeerOp::Lease(_) if waits => self.lease_failed(slot, now),
                    _ if waits => self.read_failed(slot, now),
                    _ => {}
                }
            }
            Call::Repair => {}
            Call::Hint { .. } => self.hint_done(node, now),
            Call::Sync { session } => self.sync_failed(node, session),
        }
    }

    /// Completes one hint. After the last, replays more at once unless the peer accepted none.
    fn hint_done(&mut self, node: NodeIx, now: UnixMs) {
        let link = &mut self.links[node.index()];
        link.replaying -= 1;
        if link.replaying > 0 {
            return;
        }
        let (sent, taken) = (link.replay_sent, link.replay_taken);
        let took_ms = self.steady.now().since(link.replay_began);
        self.activities.add(Activity {
            node: Some(node),
            took_ms,
            failed: taken == 0,
            done: Done::HintReplay { sent, taken },
        });
        if taken > 0 {
            self.replay_hints(node, now);
        }
    }
}

#[inline]
fn found(item: Option<ItemView<'_>>) -> Outcome<ValueView<'_>> {
    item.map_or(Outcome::Missing, |item| Outcome::Found(item.into()))
}

#[cfg(test)]
mod tests;
