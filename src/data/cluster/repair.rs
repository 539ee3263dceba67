//! Anti-entropy and bootstrap: compares and repairs replicas, and decides when a node that started
//! empty counts towards quorums. Hinted handoff is in `replay`.
//!
//! A *session* with one co-owner covers the partitions both own on this core, starting with those
//! not yet held:
//!
//! ```text
//!  CompareMany(digests) ──► Same ────────────────────────────────────► in step
//!        │ Differs                                                        ▲
//!        ├── few keys here, when its turn comes ──┐                       │
//!        ▼                                        ▼                       │
//!  Compare ──► Differs(64 leaves) ──► Exchange(leaves, entries) ──► items ┤
//!                                                 │ left                  │
//!                                                 └──► Fetch(hashes) ─────┘
//! ```
//!
//! Most differences pass by themselves, so a partition is compared again first (`recheck`). One with
//! too many keys for a scan is halved until it has not (`sweep`).
//!
//! A missing partition is copied from one peer at a time. Sessions with other peers work on other
//! partitions and compare it again afterwards, when usually nothing differs.
//!
//! A newly started node pulls its data this way, so in their first session with it, peers skip the
//! partitions it does not hold yet. Otherwise each would push the same items.
//!
//! Meanwhile the session offers the items the peer wants. Steps are independent: if a message is
//! lost, late or duplicated, the next session finds what still differs. Items flow both ways under
//! last writer wins, deletes as tombstones. Absence implies a delete only up to the peer's floor
//! (`floors`).
//!
//! **Holding.** A node holds a partition when it has every write acknowledged at QUORUM. A node
//! that joins, restarts empty or merges in from another cluster does not. It accepts writes, but
//! neither its acks nor its reads count until it has synced with enough holders to intersect every
//! write quorum: n - w + 1 for n owners and quorum w. Syncing with all other owners, holders or
//! not, also suffices, since no node has more; dead owners that the cluster has given up on are
//! skipped. Beside a broken link, another owner can sync with those that this node cannot reach (`vouching`).
//! After `bootstrap_timeout_ms` without progress the node counts a timeout and is ready, but still holds nothing that
//! it has not got.
//!
//! "Owners" here means those in the read roster. A future owner
//! ([`super::membership::Stage::Joint`]) copies from them. Its copies count only if made after all
//! nodes were known to write to it too.
//!
//! **Scheduling.** Each co-owner has its own interval, which doubles, up to a factor of
//! [`BACKOFF_MAX`], while sessions transfer nothing. In a large cluster it then also scales with
//! the member count ([`PEERS_PER_INTERVAL`]). A session starts at once when a node returns or its
//! hints were lost. Intervals are capped at half the tombstone TTL, so a delete reaches all owners
//! before it is forgotten. While partitions are missing, this node retries only the owners that can
//! still help, with backoff: in a large cluster all pairs share a few partitions, and one slow node
//! must not keep them all busy.
//!
//! **Full shards** evict to make room for transferred items. An evicted item is below its floor and
//! is not fetched again, so replicas converge on what the smallest of them keeps.

mod exchange;
mod floors;
mod moves;
pub(super) mod pull;
mod recheck;
mod replay;
pub(super) mod scan;
pub(super) mod serve;
mod sweep;
mod vouching;

pub use pull::PIECE_BYTES;

use std::collections::VecDeque;
use std::sync::Arc;

use super::activity::{Activity, Done, Told};
use super::env::Env;
use super::membership::Stage;
use super::replica::{Here, Replica};
use super::view::{NodeIx, View};
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::commands::Consistency;
use crate::hash::{KeyHash, PARTITION_COUNT, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::Span;
use exchange::{Fetching, Step};
use floors::{begin_alone, horizon_of_session};
use replay::Replay;
use sweep::Sweeps;
use vouching::Vouching;

pub use sweep::SPAN_KEYS_MAX;

/// The longest period over which transfer credit accumulates.
const CREDIT_MS_MAX: i64 = 100;
/// Maximum keys dropped per tick.
pub(super) const DROPPED_KEYS_MAX: usize = 500;
/// Maximum interval multiplier while sessions transfer nothing.
pub const BACKOFF_MAX: u64 = 8;
/// Peers a core syncs with per interval while nothing differs. With more peers, each one's interval
/// grows, up to half the tombstone TTL. Beyond that, the session rate grows with the member count.
const PEERS_PER_INTERVAL: u64 = 4;

/// Anti-entropy counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncCounters {
    /// Sessions that were completed.
    pub syncs: u64,
    /// Completed sessions that transferred and skipped nothing.
    pub clean: u64,
    /// Items pulled from co-owners.
    pub keys_pulled: u64,
    /// Items sent to co-owners that wanted them.
    pub keys_pushed: u64,
    /// Items pulled for missing partitions.
    pub keys_copied: u64,
    /// The part of `keys_copied` for which this node is the primary.
    pub keys_copied_as_primary: u64,
    /// Answers with items for missing partitions.
    pub copies: u64,
    /// Encoded bytes of those items.
    pub bytes_copied: u64,
    /// Items of retired partitions sent to their new owners.
    pub keys_handed_over: u64,
    /// Times the transfer rate limit was hit.
    pub throttled: u64,
    /// Duration of the last copy of missing partitions, in milliseconds.
    pub last_copy_ms: u64,
    /// Duration of the last session's compare phase, in milliseconds.
    pub last_compare_ms: u64,
    /// Duration of the last session's exchange phase, in milliseconds.
    pub last_exchange_ms: u64,
    /// Items evicted to make room for those of other owners.
    pub keys_evicted: u64,
    /// Keys scanned, for this node's sessions and its peers'.
    pub keys_scanned: u64,
    /// Sessions that failed.
    pub failed: u64,
    /// Partitions that were not copied within the bootstrap timeout.
    pub bootstrap_timeouts: u64,
    /// How long the last session took, in milliseconds.
    pub last_ms: u64,
}

#[derive(Clone, Debug)]
struct Missing {
    since: SteadyMs,
    /// The owners synced with, and whether each held the partition.
    in_step_with: Vec<(NodeIx, bool)>,
    /// The peer it is being copied from.
    copied_from: Option<NodeIx>,
    /// The owner that has [vouched](vouching) for it, and when.
    voucher: Option<(NodeIx, SteadyMs)>,
    has_timed_out: bool,
}

impl Missing {
    /// Whether the partition is being copied from a peer other than `node`.
    fn is_copied_from_another(&self, node: NodeIx) -> bool {
        self.copied_from.is_some_and(|from| from != node)
    }
}

/// Why a session is needed, besides its interval.
#[derive(Clone, Copy, Debug, Default)]
struct Needs {
    /// The peer is likely to differ, so the session starts at once.
    is_hurried: bool,
    /// This node has missed writes, which the session has to fetch.
    catches_up: bool,
    /// No session was completed since the peer started.
    is_first: bool,
}

/// What outlasts the sessions with one peer.
#[derive(Debug, Default)]
struct PeerSync {
    /// How many sessions have begun.
    sessions: u32,
    /// When the next session starts.
    due: SteadyMs,
    /// The interval multiplier.
    backoff: u64,
    /// The horizon that the last complete session supports, unless the members changed since.
    horizon: Option<Version>,
    next: Needs,
    running: Option<Box<Session>>,
}

/// One comparison with a peer, from its first request to its last answer.
#[derive(Debug, Default)]
struct Session {
    node: NodeIx,
    /// Distinguishes this session's answers from earlier sessions'.
    number: u32,
    /// If it fails, they go back to [`PeerSync::next`].
    needs: Needs,
    failed: bool,
    /// Whether this session counts towards holding partitions of the new roster.
    counts: bool,
    /// The read roster changed during this session, so it counts for no partition.
    void: bool,
    /// Transfer statistics.
    told: Told,
    to_compare: VecDeque<PartitionId>,
    /// Whether partitions are being compared.
    comparing: bool,
    rechecks: recheck::Rechecks,
    /// Pending steps for partitions that differ.
    steps: VecDeque<Step>,
    exchanges_open: usize,
    fetching: Vec<Fetching>,
    /// The large partitions in progress.
    sweeps: Sweeps,
    /// Keys the peer asked for.
    wanted: VecDeque<KeyHash>,
    offers_open: usize,
    started: SteadyMs,
    /// When the last batch of partition digests was answered.
    compared: SteadyMs,
    /// Whether this session left a partition for the other node to copy.
    skipped: bool,
    /// Whether the peer lacks a partition for which this node cannot [vouch](vouching) yet.
    owes_vouch: bool,
    /// The peer's floors for spans whose leaves were compared and are not exchanged yet.
    floors: Vec<(Span, Version)>,
    /// The horizon that this session will support; `None` once it has left anything out.
    pending_horizon: Option<Version>,
}

impl Session {
    /// Whether no request is in flight.
    fn is_idle(&self) -> bool {
        !self.comparing && self.exchanges_open == 0 && self.offers_open == 0
    }

    /// Whether all remaining steps are blocked on sessions with other peers, or wait for a recheck.
    fn is_waiting(&self) -> bool {
        self.is_idle() && !(self.steps.is_empty() && self.rechecks.is_empty())
    }
}

/// Repair and bootstrap of one core.
#[derive(Debug)]
pub struct Repair {
    missing: Vec<Option<Missing>>,
    missing_count: usize,
    /// By [`NodeIx`].
    peers: Vec<PeerSync>,
    /// Bytes that may be transferred now. Sessions pause while it is negative.
    credit: i64,
    credited: SteadyMs,
    /// When copying last made progress.
    progressed: SteadyMs,
    /// When the current copy of missing partitions began.
    copying_since: Option<SteadyMs>,
    /// Whether the initial bootstrap has finished.
    bootstrapped: bool,
    /// The peer of the last failed session, until a session with it succeeds.
    last_failed: Option<NodeIx>,
    /// By [`NodeIx`].
    replays: Vec<Replay>,
    pull: pull::Pull,
    vouching: Vouching,
    next_replay: SteadyMs,
    counters: SyncCounters,
}

impl Repair {
    pub(super) fn new() -> Self {
        Self {
            missing: vec![None; PARTITION_COUNT],
            missing_count: 0,
            peers: Vec::new(),
            credit: 0,
            credited: SteadyMs(0),
            progressed: SteadyMs(0),
            copying_since: None,
            bootstrapped: false,
            last_failed: None,
            replays: Vec::new(),
            pull: pull::Pull::default(),
            vouching: Vouching::default(),
            next_replay: SteadyMs(0),
            counters: SyncCounters::default(),
        }
    }

    fn is_missing(&self, partition: PartitionId) -> bool {
        self.missing[partition.index()].is_some()
    }

    /// How many partitions this core still has to copy or refresh.
    pub fn missing(&self) -> usize {
        self.missing_count
    }

    /// The anti-entropy counters.
    pub fn counters(&self) -> &SyncCounters {
        &self.counters
    }

    /// The peer of the last failed session, unless a session with it has since succeeded.
    pub fn last_failed(&self) -> Option<NodeIx> {
        self.last_failed
    }

    /// The largest current interval multiplier of any peer.
    pub fn backoff(&self) -> u64 {
        let backoffs = self.peers.iter().map(|peer| peer.backoff);
        backoffs.max().unwrap_or(0).max(1)
    }

    /// Makes the next session with `node` due at once.
    pub(super) fn hurry(&mut self, node: NodeIx) {
        let peer = self.peer(node);
        peer.due = SteadyMs(0);
        peer.backoff = 1;
        peer.next.is_hurried = true;
    }

    /// Has this core serve no read alone until it has synced with every co-owner. No hint will bring what it has missed.
    pub(super) fn catch_up(&mut self, env: &mut Env, replica: &mut Replica) {
        if env.view.solo() || planted(Mutation::ServeWithoutCatchingUp) {
            return;
        }
        replica.handle_notice(env);
        for (node, _) in env.view.nodes().filter(|(node, _)| *node != env.view.me()) {
            self.hurry(node);
            self.peer(node).next.catches_up = true;
        }
    }

    pub(super) fn is_catching_up(&self, env: &Env) -> bool {
        let mut peers = (0..).map(NodeIx).zip(&self.peers);
        peers.any(|(node, peer)| {
            let is_running = peer.running.as_ref().is_some_and(|it| it.needs.catches_up);
            (peer.next.catches_up || is_running) && env.view.reachable(node)
        })
    }

    /// Records that `node` started or restarted.
    pub(super) fn started(&mut self, node: NodeIx) {
        self.hurry(node);
        self.peer(node).next.is_first = true;
    }

    /// Whether the rate limit delays the next request until a later tick.
    fn is_throttled(&self) -> bool {
        self.credit < 0
    }

    fn peer(&mut self, node: NodeIx) -> &mut PeerSync {
        if self.peers.len() <= node.index() {
            self.peers.resize_with(node.index() + 1, PeerSync::default);
        }
        &mut self.peers[node.index()]
    }

    /// Takes the running session with `node` out, if it is `wanted`. [`Self::go_on`] puts it back.
    fn take_session(
        &mut self,
        node: NodeIx,
        wanted: impl FnOnce(&Session) -> bool,
    ) -> Option<Box<Session>> {
        self.peer(node).running.take_if(|it| wanted(it))
    }

    /// Marks a partition as needing sync, even if it is held.
    fn compare_anew(&mut self, partition: PartitionId, since: SteadyMs) {
        let missing = &mut self.missing[partition.index()];
        if missing.is_none() {
            *missing = Some(Missing {
                since,
                in_step_with: Vec::new(),
                copied_from: None,
                voucher: None,
                has_timed_out: false,
            });
            self.missing_count += 1;
        }
    }

    /// Makes `node` the only source for a missing partition.
    fn copy_from(&mut self, partition: PartitionId, node: NodeIx) {
        if let Some(missing) = &mut self.missing[partition.index()] {
            missing.copied_from = Some(node);
        }
    }

    /// Releases `node` as the source for a partition.
    fn copied(&mut self, partition: PartitionId, node: NodeIx) {
        if let Some(missing) = &mut self.missing[partition.index()] {
            missing.copied_from.take_if(|from| *from == node);
        }
    }

    /// Releases `node` as the source for all partitions.
    fn copy_no_more_from(&mut self, node: NodeIx) {
        if self.missing_count > 0 {
            for missing in self.missing.iter_mut().flatten() {
                missing.copied_from.take_if(|from| *from == node);
            }
        }
    }

    /// Records that `node` has sent items of a partition. Once all its items are here, further ones are writes that
    /// this node keeps missing, as beside a broken link. They must not put the bootstrap timeout off.
    fn note_progress(&mut self, env: &Env, partition: PartitionId, node: NodeIx) {
        let is_new = |it: &Missing| !it.in_step_with.contains(&(node, true));
        if self.missing[partition.index()].as_ref().is_some_and(is_new) {
            self.progressed = env.steady.now();
        }
    }

    fn forget_missing(&mut self, partition: PartitionId) {
        if self.missing[partition.index()].take().is_some() {
            self.missing_count -= 1;
        }
    }
}

/// How many holders a node must sync with to hold a partition that has `owners` owners, `others` of
/// them other nodes.
fn in_step_needed(owners: usize, others: usize) -> usize {
    (owners - Consistency::Quorum.needed(owners) + 1).min(others)
}

impl Repair {
    /// Whether to let a newly started peer pull a partition itself, because this node needs
    /// nothing from the exchange.
    fn leaves_copying_to(
        &self,
        replica: &Replica,
        session: &Session,
        partition: PartitionId,
    ) -> bool {
        session.needs.is_first
            && self.missing[partition.index()].is_none()
            && !replica.retired().contains(partition)
    }

    fn hold(&mut self, replica: &mut Replica, partition: PartitionId) {
        self.forget_missing(partition);
        replica.set_holding(partition, true);
    }

    fn lack(&mut self, replica: &mut Replica, partition: PartitionId, since: SteadyMs) {
        replica.set_holding(partition, false);
        self.compare_anew(partition, since);
    }

    /// Forgets a partition that is no longer owned, or was dropped.
    fn disown(&mut self, replica: &mut Replica, partition: PartitionId) {
        replica.set_holding(partition, false);
        self.forget_missing(partition);
    }

    /// Discards sync progress. Unless `all` is set (the read roster changed), keeps it for
    /// partitions that this node already owns and is recovering.
    fn void_progress(&mut self, env: &Env, replica: &Replica, all: bool) {
        for partition in PartitionId::all() {
            if let Some(missing) = &mut self.missing[partition.index()]
                && (all || replica.holds(partition) || !env.view.owns(partition))
            {
                missing.in_step_with.clear();
                missing.voucher = None;
            }
        }
        for session in self.peers.iter_mut().flat_map(|it| &mut it.running) {
            session.counts = false;
            session.void |= all;
        }
    }

    pub(super) fn sync_view_changed(&mut self, env: &mut Env, replica: &mut Replica, old: &View) {
        let now = env.steady.now();
        let view = Arc::clone(&env.view);
        if view.has_returned_since(old) {
            self.catch_up(env, replica);
        }
        // Most views only bring news of other members. The first one is compared with itself.
        if self.missing_count == 0 && view.version() != old.version() && view.has_same_duties(old) {
            return;
        }
        let me = view.me();
        let jumped = view.has_jumped_from(old);
        let is_replaced = view.is_replaced_since(old);
        let recopies = view.companions() != old.companions();
        let missing_before = self.missing_count;
        let retired_before = replica.retired().len();
        for partition in env.own_partitions() {
            if jumped {
                env.local.shard_mut().floors_mut().reset(partition);
            }
            if is_replaced {
                env.local.shard_mut().drop_step(partition, usize::MAX);
                replica.set_holding(partition, false);
            }
            let took = old.joined() && old.takes(me, partition);
            if !view.joined() || !view.takes(me, partition) {
                self.forget_missing(partition);
                // A snapshot may have restored partitions that now have other owners.
                let returns =
                    !old.joined() && env.local.shard().contents().stored_len(partition) > 0;
                if took || view.joined() && returns {
                    // Nodes with an older view still write here.
                    replica.retired_mut().add(partition, now);
                } else if !replica.retired().contains(partition) {
                    self.disown(replica, partition);
                }
                continue;
            }
            replica.retired_mut().remove(partition);
            let is_new = !took || jumped;
            if view.owners(partition) == [me] {
                if is_new && !jumped {
                    begin_alone(env, partition, old);
                }
                self.hold(replica, partition);
            } else if is_new || !replica.holds(partition) {
                self.lack(replica, partition, now);
            } else if !view.needs_refresh(partition) {
                self.forget_missing(partition);
            } else if recopies {
                self.compare_anew(partition, now);
            }
        }
        env.own_partitions()
            .for_each(|partition| self.follow_holding(env, replica, partition));
        if view.rosters() != old.rosters() || !view.has_same_processes(old) {
            // A write may have moved from an owner not yet asked to one that was.
            self.vouching = Vouching::since(now);
            for peer in &mut self.peers {
                peer.horizon = None;
                if let Some(session) = &mut peer.running {
                    session.pending_horizon = None;
                }
            }
        }
        if view.rosters() != old.rosters() || recopies {
            let reads_others = view.rosters().reading != old.rosters().reading;
            self.void_progress(env, replica, reads_others);
        }
        let is_busy = self.missing_count > missing_before
            || recopies && self.missing_count > 0
            || replica.retired().len() > retired_before;
        if is_busy {
            for index in 0..env.peers.links.len() {
                self.hurry(NodeIx(index as u16));
            }
        }
        if self.missing_count > 0 {
            env.own_partitions()
                .for_each(|partition| self.hold_if_in_step(env, replica, partition));
        }
        debug_assert_eq!(self.missing_count, self.missing.iter().flatten().count());
        debug_assert!(
            PartitionId::all().all(|it| !self.is_missing(it) || !replica.retired().contains(it)),
            "a retired partition is offered, never copied"
        );
    }

    pub(super) fn sync_tick(&mut self, here: &mut Here<'_>) {
        if here.env.view.solo() || !here.env.view.joined() {
            return;
        }
        if self.missing_count > 0 {
            self.count_overdue_copies(here.env, here.replica);
        }
        self.drop_retired(here.env, here.replica);
        self.time_copying(here.env);
        self.give_credit(here);
        for index in 0..here.env.peers.links.len() {
            let node = NodeIx(index as u16);
            let due = here.env.steady.now();
            let peer = self.peer(node);
            if node != here.env.view.me()
                && peer.running.is_none()
                && peer.due <= due
                && here.env.view.reachable(node)
            {
                self.start_session(here, node);
            }
            if let Some(session) = self.take_session(node, Session::is_waiting) {
                self.go_on(here, session);
            }
        }
    }

    /// Milliseconds until the next session; `None` while work is pending.
    pub(super) fn sync_quiet_ms(&self, env: &Env, replica: &Replica, now: UnixMs) -> Option<u64> {
        if env.view.solo() || !env.view.joined() {
            return Some(u64::MAX);
        }
        let is_quiet = self.missing_count == 0
            && self.copying_since.is_none()
            && replica.retired().is_empty()
            && !self.is_throttled();
        let mut next = u64::MAX;
        for index in 0..env.peers.links.len() {
            let node = NodeIx(index as u16);
            if node == env.view.me() || !env.view.reachable(node) {
                continue;
            }
            let peer = self
                .peers
                .get(index)
                .filter(|peer| peer.running.is_none())?;
            next = next.min(peer.due.since(env.steady.now()));
        }
        let unnoticed_ms = now.0.saturating_sub(env.steady.told().0);
        is_quiet.then_some(next.saturating_sub(unnoticed_ms))
    }

    /// Whether copying has made no progress for `bootstrap_timeout_ms`.
    pub(super) fn is_copy_stuck(&self, env: &Env) -> bool {
        let now = env.steady.now();
        let since = self.copying_since.map(|since| since.max(self.progressed));
        since.is_some_and(|since| now.since(since) >= env.config.bootstrap_timeout_ms)
    }

    fn time_copying(&mut self, env: &mut Env) {
        let now = env.steady.now();
        match (self.missing_count, self.copying_since) {
            (0, Some(since)) => {
                let took_ms = now.since(since);
                self.counters.last_copy_ms = took_ms;
                self.copying_since = None;
                if !std::mem::replace(&mut self.bootstrapped, true) {
                    let counters = &self.counters;
                    let (keys, bytes) = (counters.keys_copied, counters.bytes_copied);
                    env.activities.add(Activity {
                        node: None,
                        took_ms,
                        failed: counters.bootstrap_timeouts > 0,
                        done: Done::Bootstrap { keys, bytes },
                    });
                }
            }
            (0, None) | (_, Some(_)) => {}
            (_, None) => self.copying_since = Some(now),
        }
    }

    /// Adds transfer credit for the time since the last call, and resumes throttled sessions.
    fn give_credit(&mut self, here: &mut Here<'_>) {
        let steady = here.env.steady.now();
        let rate = i64::try_from(here.env.config.transfer_rate).unwrap_or(i64::MAX);
        let passed = i64::try_from(steady.since(self.credited)).unwrap_or(i64::MAX);
        let due = rate.saturating_mul(passed.min(CREDIT_MS_MAX)) / 1000;
        self.credited = steady;
        let waited = self.credit < 0;
        self.credit = self.credit.saturating_add(due).min(due);
        if waited && self.credit >= 0 {
            for index in 0..here.env.peers.links.len() {
                if let Some(session) = self.take_session(NodeIx(index as u16), |_| true) {
                    self.go_on(here, session);
                }
            }
        }
    }

    /// Charges transferred bytes against the rate limit.
    fn charge(&mut self, env: &Env, bytes: usize) {
        if env.config.transfer_rate == 0 {
            return;
        }
        let had = self.credit >= 0;
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.credit = self.credit.saturating_sub(bytes);
        self.counters.throttled += u64::from(had && self.credit < 0);
    }

    fn count_overdue_copies(&mut self, env: &mut Env, replica: &mut Replica) {
        let (now, timeout_ms) = (env.steady.now(), env.config.bootstrap_timeout_ms);
        if now.since(self.progressed) < timeout_ms {
            return;
        }
        for partition in env.own_partitions() {
            // A future owner need not time out: the current owners keep serving.
            if env.view.owns(partition)
                && !replica.holds(partition)
                && let Some(missing) = &mut self.missing[partition.index()]
                && now.since(missing.since) >= timeout_ms
                && !std::mem::replace(&mut missing.has_timed_out, true)
            {
                self.counters.bootstrap_timeouts += 1;
                if planted(Mutation::HoldAfterTimeout) {
                    self.hold(replica, partition);
                }
            }
        }
    }

    /// Starts a session over the partitions shared with `node`.
    fn start_session(&mut self, here: &mut Here<'_>, node: NodeIx) {
        let (view, me) = (&here.env.view, here.env.view.me());
        let shared = |partition: &PartitionId| {
            view.takes(me, *partition) && view.takes(node, *partition)
                || here.replica.retired().is_offered_to(*partition, node, view)
        };
        let mut to_compare: VecDeque<_> = here.env.own_partitions().filter(shared).collect();
        let is_missing = |partition: &PartitionId| self.missing[partition.index()].is_some();
        to_compare
            .make_contiguous()
            .sort_by_key(|partition| !is_missing(partition));
        let steady = here.env.steady.now();
        let peer = self.peer(node);
        debug_assert!(peer.running.is_none(), "one session at a time with a peer");
        peer.sessions = peer.sessions.wrapping_add(1);
        peer.due = steady.later(here.env.config.sync_interval_ms);
        peer.backoff = peer.backoff.max(1);
        let needs = std::mem::take(&mut peer.next);
        if to_compare.is_empty() {
            peer.next.is_first = needs.is_first;
            return;
        }
        let session = Session {
            node,
            number: peer.sessions,
            needs,
            counts: here.env.view.copying(),
            told: Told {
                partitions: to_compare.len() as u64,
                ..Told::default()
            },
            to_compare,
            started: steady,
            compared: steady,
            pending_horizon: Some(horizon_of_session(here.env, here.now)),
            ..Session::default()
        };
        self.go_on(here, Box::new(session));
    }

    pub(super) fn sync_failed(&mut self, here: &mut Here<'_>, node: NodeIx, number: u32) {
        if let Some(mut session) = self.take_session(node, |it| it.number == number) {
            session.failed = true;
            self.end_session(here.env, here.replica, &session);
        }
    }

    fn end_session(&mut self, env: &mut Env, replica: &Replica, session: &Session) {
        let (node, now) = (session.node, env.steady.now());
        let interval = env.config.sync_interval_ms;
        let longest = env.config.sync_interval_ms_max;
        let jitter = env.rng.below(interval as usize / 4 + 1) as u64;
        // The next wave waits until the retired partitions are handed over.
        let holds_up_wave = env.view.is_between_waves() && !replica.retired().is_empty();
        let awaited = self.is_awaited(env, node) || holds_up_wave;
        let peers = env.view.nodes().skip(1).count() as u64;
        self.copy_no_more_from(node);
        if !session.failed && !session.skipped && session.pending_horizon.is_some() {
            self.peer(node).horizon = session.pending_horizon;
            self.advance_horizons(env, replica, node);
        }
        // Overdue tombstones wait for the next sessions.
        let is_due = env.local.shard().inventory().overdue_tombstones() > 0;
        let Session {
            started,
            compared,
            told,
            failed,
            skipped,
            owes_vouch,
            needs,
            ..
        } = *session;
        let (moved, took) = (told.moved(), now.since(started));
        let peer = self.peer(node);
        peer.next.is_first |= failed && needs.is_first;
        peer.next.catches_up |= failed && needs.catches_up;
        peer.backoff = match moved {
            0 if !failed && !skipped && !peer.next.is_hurried && !is_due => {
                (peer.backoff * 2).min(BACKOFF_MAX)
            }
            _ => 1,
        };
        let stretch = match peer.backoff {
            1 => 1,
            backoff => backoff * (peers / PEERS_PER_INTERVAL).max(1),
        };
        peer.due = now.later(match peer.next.is_hurried {
            _ if failed || awaited => env.config.rebalance_interval_ms * peer.backoff,
            true => 0,
            // If the peer cannot pull, push its items, or vouch, before its bootstrap times out.
            false if skipped || owes_vouch => interval.min(env.config.bootstrap_timeout_ms / 3),
            false => (interval * stretch).min(longest.max(interval)) + jitter,
        });
        env.activities.add(Activity {
            node: Some(node),
            took_ms: took,
            failed,
            done: Done::Sync(told),
        });
        if failed {
            self.counters.failed += 1;
            self.last_failed = Some(node);
        } else {
            self.last_failed.take_if(|failed| *failed == node);
            self.counters.syncs += 1;
            self.counters.clean += u64::from(moved == 0 && !skipped);
            self.counters.last_ms = took;
            self.counters.last_compare_ms = compared.since(started);
            self.counters.last_exchange_ms = now.since(compared);
        }
    }

    /// Whether another session with `node` could help complete a missing partition.
    fn is_awaited(&self, env: &Env, node: NodeIx) -> bool {
        let missing = self.missing.iter().zip(PartitionId::all());
        self.missing_count > 0
            && missing
                .filter_map(|(missing, partition)| Some((missing.as_ref()?, partition)))
                .any(|(missing, partition)| {
                    env.view.owners(partition).contains(&node)
                        && !missing.in_step_with.contains(&(node, true))
                })
    }

    /// Records that this node has all of the peer's data for a partition.
    fn in_step(
        &mut self,
        env: &mut Env,
        replica: &mut Replica,
        partition: PartitionId,
        session: &mut Session,
        holding: bool,
    ) {
        let node = session.node;
        session.pending_horizon.take_if(|_| !holding);
        if replica.holds(partition) {
            self.vouch(env, partition, session, holding);
        }
        // A current owner recovering lost data need not wait for writes to the new roster.
        let (counts, void) = (session.counts, session.void);
        let is_owner = env.view.owns(partition) && !replica.holds(partition);
        let counts = !void && (counts || is_owner);
        let Some(missing) = &mut self.missing[partition.index()] else {
            return;
        };
        if counts {
            missing.in_step_with.retain(|(known, _)| *known != node);
            let holding = holding || planted(Mutation::CountEmptyCoOwners);
            missing.in_step_with.push((node, holding));
            let has_vouched = |(voucher, at)| voucher == node && session.started > at;
            if is_owner && holding && missing.voucher.is_some_and(has_vouched) {
                return self.complete_copy(env, replica, partition);
            }
            self.hold_if_in_step(env, replica, partition);
        }
    }

    fn hold_if_in_step(&mut self, env: &mut Env, replica: &mut Replica, partition: PartitionId) {
        let Some(missing) = &self.missing[partition.index()] else {
            return;
        };
        let (view, owners) = (&env.view, env.view.owners(partition));
        let others = || owners.iter().filter(|owner| **owner != view.me());
        let seen = |owner: NodeIx| {
            let mut seen = missing.in_step_with.iter();
            seen.find(|(node, _)| *node == owner)
        };
        let holders = others().filter(|owner| seen(**owner).is_some_and(|(_, holding)| *holding));
        // An owner that already holds the partition counts itself.
        let own = usize::from(view.owns(partition) && replica.holds(partition));
        let needed = in_step_needed(owners.len(), others().count()).saturating_sub(own);
        let all = || others().all(|owner| seen(*owner).is_some() || view.given_up(*owner));
        let may_count_all = view.copying() || own == 0 && view.owns(partition);
        if holders.count() >= needed || may_count_all && all() {
            self.complete_copy(env, replica, partition);
        }
    }

    fn complete_copy(&mut self, env: &mut Env, replica: &mut Replica, partition: PartitionId) {
        self.progressed = env.steady.now();
        self.hold(replica, partition);
        self.follow_holding(env, replica, partition);
    }

    /// Drops some keys of retired partitions, once no node uses the roster in which it owned them.
    pub(super) fn drop_retired(&mut self, env: &mut Env, replica: &mut Replica) {
        let view = &env.view;
        // All nodes have reached the next rebalance, whose copies need the room.
        let is_copying = view.companions() != 0 && self.missing_count > 0;
        if replica.retired().is_empty()
            || view.stage() != Stage::Settled && !is_copying
            || view.needs_former_owners()
        {
            return;
        }
        let now = env.steady.now();
        let grace = match is_copying || view.is_between_waves() || env.local.shard().is_full() {
            true => 0,
            false => env.config.drop_grace_ms,
        };
        let before = SteadyMs(now.0.saturating_sub(grace));
        if replica.retired().are_all_after(before) {
            return;
        }
        let mut left = DROPPED_KEYS_MAX;
        for partition in env.own_partitions() {
            if left == 0 {
                return;
            }
            let is_empty = || env.local.shard().contents().stored_len(partition) == 0;
            let retired = replica.retired();
            if !retired.contains(partition)
                || !retired.may_be_dropped(partition, is_empty(), &env.view, before)
            {
                continue;
            }
            // What is left of the partition no longer says which keys are absent.
            self.disown(replica, partition);
            left -= env.local.shard_mut().drop_step(partition, left);
            if env.local.shard().contents().stored_len(partition) == 0 {
                replica.retired_mut().note_dropped(partition);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newcomer_in_step_meets_every_write_quorum() {
        for owners in 1..=16 {
            let quorum = Consistency::Quorum.needed(owners);
            // An existing owner: a quorum that included it has `quorum - 1` of the others.
            let others = owners - 1;
            let needed = in_step_needed(owners, others);
            assert!(
                quorum == 1 || needed + quorum - 1 > others,
                "{owners} owners"
            );
            // A new owner.
            assert!(in_step_needed(owners, owners) + quorum > owners);
        }
        assert_eq!(in_step_needed(1, 0), 0);
        assert_eq!(in_step_needed(1, 1), 1);
        assert_eq!(in_step_needed(3, 2), 2);
    }
}
