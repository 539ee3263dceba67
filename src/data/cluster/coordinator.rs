//! One core's part of the cluster. It coordinates operations on the core's partitions, serves the
//! matching core of each peer, and keeps replicas in sync.
//!
//! # How it is driven
//!
//! A [`Coordinator`] does no I/O and reads no clock. Its owner passes in events, in any order:
//!
//! | event | call |
//! |---|---|
//! | a client's command | [`get_here`](Coordinator::get_here) or [`write_here`](Coordinator::write_here); if they decline, [`run`](Coordinator::run) with a batch |
//! | a peer's frame | [`handle_frame`](Coordinator::handle_frame), which writes the response at once |
//! | the response to a frame, or its failure | [`answered`](Coordinator::answered), [`failed`](Coordinator::failed) |
//! | a change of members | [`set_view`](Coordinator::set_view) |
//! | time | [`tick`](Coordinator::tick) every 20 ms, or after [`quiet_ms`](Coordinator::quiet_ms) |
//!
//! After each event it collects the work that is due:
//!
//! 1. [`take_finished`](Coordinator::take_finished) returns the batches that have all their outcomes.
//! 2. [`take_dirty`](Coordinator::take_dirty) names the connections with something to send, and
//!    [`poll`](Coordinator::poll) returns the next frames of each. Every frame must be answered, in
//!    order, or failed.
//!
//! # Where things are
//!
//! The coordinator only routes events. Each part owns its state, and uses only the parts above it
//! in this table:
//!
//! | module of `cluster` | job |
//! |---|---|
//! | `env` | what all parts get as an argument: the view, the store, the outboxes, the waiting operations |
//! | `replica` | this core as an owner: stores, reports and promises |
//! | `repair` | anti-entropy, bootstrap and hinted handoff |
//! | `finishing` | ends the holds of transactions whose coordinator has gone |
//! | `inquiry` | learns the outcome of a write that only some owners have stored |
//! | `quorum` | plain reads and writes, leases, and the replies of all that waited |
//! | `paxos` | conditional writes and LINEARIZABLE reads |
//! | `batches` | transactions that need no record |
//!
//! | module here | routes |
//! |---|---|
//! | `alone`, `commands`, `order` | clients' commands |
//! | `frames` | peers' operations |
//! | `transport`, `answers` | frames to peers, and their answers |
//! | `attempts` | the answers that a write's first try expects |
//! | `repeats` | one answer to several reads of a large value |
//! | `waiting` | retries, and news of slow owners |
//! | `waypoints` | the waypoints of batches, and the questions of replies that wait |
//! | `expiry` | expired items, and the writes that announce them |
//!
//! # Invariants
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

mod alone;
mod answers;
mod attempts;
mod commands;
mod expiry;
mod frames;
mod order;
mod repeats;
mod transport;
mod waiting;
mod waypoints;
mod work;

use std::io;
use std::sync::Arc;

use super::activity::{Activities, Activity};
use super::batches::Batches;
use super::env::{Call, Continuity, Env, Link, Operations, Peers, Waypoints};
use super::finishing::{ABANDONED_MS, Finishing};
use super::hints::Hints;
use super::key_events::KeyEvents;
use super::leases::Leases;
use super::local::LocalStore;
use super::membership::{Checkpoint, State};
use super::outbox::Outbox;
use super::paxos::Paxos;
use super::quorum::Quorum;
use super::repair::Repair;
use super::replica::promises::Promises;
use super::replica::retired::Retired;
use super::replica::{Here, Replica};
use super::rng::Rng;
use super::snapshot::{Restored, Saved, Snapshots, Unusable};
use super::view::{Node, NodeIx, View};
use crate::clock::{SteadyClock, UnixMs, Version};
use crate::commands::transaction::record_key;
use crate::hash::PartitionId;
use crate::mutation::{Mutation, planted};
use crate::namespace::{NamespaceTtls, is_record};
use crate::store::{Copies, ShardStats};

pub use super::env::{
    ACK_WINDOW_MS, COLLECTED_BYTES_MAX, Config, Counters, LARGE_WRITE_BYTES_MIN, Lane,
};
pub use super::paxos::deltas::DELTA_BYTES_MIN;
pub use super::quorum::writes::RESTAMPS_MAX;
pub use super::replica::stalls::STALL_MS;
pub use transport::Travelling;

/// Maximum promises checked for removal per tick.
const FORGET_STEPS: usize = 256;

/// Maximum cleared items removed per tick. Small, because a tick has no time limit. An idle core
/// removes more between ticks.
const CLEAR_STEPS: usize = 16;

/// Steps in which dead ropes are freed per tick: about 200 MB a second.
const FREE_STEPS: usize = 16;
/// The most that one call advances the timeout clock.
const STEADY_STEP_MS_MAX: u64 = 1_000;

/// See the module's comment.
#[derive(Debug)]
pub struct Coordinator {
    env: Env,
    replica: Replica,
    repair: Repair,
    quorum: Quorum,
    paxos: Paxos,
    batches: Batches,
    finishing: Finishing,
    snapshots: Snapshots,
    order: order::KeyOrder,
    expiries: expiry::Expiries,
    questions: waypoints::Questions,
    /// Copies of other cores' hot items.
    copies: Copies,
    last_event: work::LastEvent,
}

impl Coordinator {
    /// Creates a coordinator with its initial view.
    pub fn new(config: Config, local: LocalStore, view: Arc<View>, seed: u64, now: UnixMs) -> Self {
        let mut coordinator = Self {
            replica: Replica::new(),
            repair: Repair::new(),
            quorum: Quorum::default(),
            paxos: Paxos::default(),
            batches: Batches::default(),
            finishing: Finishing::default(),
            snapshots: Snapshots::default(),
            order: order::KeyOrder::default(),
            expiries: expiry::Expiries::default(),
            questions: waypoints::Questions::default(),
            copies: Copies::new(config.copies_bytes_max),
            last_event: work::LastEvent::default(),
            env: Env {
                view: Arc::clone(&view),
                continuity: Continuity::default(),
                local,
                namespace_ttls: NamespaceTtls::default(),
                operations: Operations::default(),
                peers: Peers::new(config.hints),
                steady: SteadyClock::new(now, STEADY_STEP_MS_MAX),
                rng: Rng::new(seed),
                counters: Counters::default(),
                activities: Activities::default(),
                events: KeyEvents::default(),
                read_history: Default::default(),
                staged: Default::default(),
                waypoints: Waypoints::new(&view, &config),
                spans_cores: false,
                config,
            },
        };
        coordinator.set_view(view, now);
        coordinator
    }

    /// The fixed settings.
    #[inline]
    pub fn config(&self) -> &Config {
        &self.env.config
    }

    /// This core's items.
    pub fn local(&self) -> &LocalStore {
        &self.env.local
    }

    /// This core's items, for housekeeping.
    pub fn local_mut(&mut self) -> &mut LocalStore {
        &mut self.env.local
    }

    /// The cluster as this core knows it.
    #[inline]
    pub fn view(&self) -> &View {
        &self.env.view
    }

    /// This core's copies of other cores' items.
    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    /// The cumulative counters.
    pub fn counters(&self) -> &Counters {
        &self.env.counters
    }

    /// The hints this core keeps.
    pub fn hints(&self) -> &Hints {
        &self.env.peers.hints
    }

    /// This core's anti-entropy and bootstrap state.
    pub fn sync(&self) -> &Repair {
        &self.repair
    }

    /// Whether this node holds a partition that it owns or recently owned.
    pub fn holds(&self, partition: PartitionId) -> bool {
        self.replica.holds(partition)
    }

    /// Partitions that have other owners now.
    pub fn retired(&self) -> &Retired {
        self.replica.retired()
    }

    /// Whether copying has made no progress for `bootstrap_timeout_ms`.
    pub fn is_stuck(&self) -> bool {
        self.repair.is_copy_stuck(&self.env)
    }

    /// Whether all operations that began in earlier views have ended.
    pub fn is_drained(&self) -> bool {
        self.env.operations.is_drained()
    }

    /// The promises this core keeps.
    pub fn promises(&self) -> &Promises {
        self.replica.promises()
    }

    /// This core's leases and waiting readers.
    pub fn leases(&self) -> &Leases {
        self.env.local.leases()
    }

    /// Mutable access, to queue or wake readers.
    pub fn leases_mut(&mut self) -> &mut Leases {
        self.env.local.leases_mut()
    }

    /// The shard's statistics.
    pub fn stats(&self) -> &ShardStats {
        self.env.local.shard().stats()
    }

    /// Counts the work this core still owes live peers: hints, notices, pending client operations, key events and, while
    /// this node drains, partitions not yet handed over.
    pub fn unsent(&self) -> usize {
        let Self { env, replica, .. } = self;
        let nodes = env.view.nodes();
        let hints = nodes
            .filter(|(_, node)| node.state == State::Alive)
            .map(|(ix, _)| {
                env.peers.hints.len_for(ix)
                    + usize::from(env.peers.links[ix.index()].lag.is_untold())
            });
        let me = env.view.node(env.view.me());
        let offers = match me.is_some_and(|node| node.draining) && !env.view.is_full_stop() {
            true => {
                let shard = env.local.shard();
                let is_empty = |partition| shard.contents().stored_len(partition) == 0;
                replica.retired().unoffered(&env.view, is_empty)
            }
            false => 0,
        };
        // Other coordinators stop at the same time. A snapshot keeps the holds that they leave.
        let is_recent = |since| env.steady.now().since(since) < 2 * ABANDONED_MS;
        let holds = env.view.is_full_stop().then(|| replica.key_holds().iter());
        let holds = holds
            .into_iter()
            .flatten()
            .filter(|it| is_recent(it.renewed));
        let open = self.waiting() + self.batches.len() + holds.count();
        open + hints.sum::<usize>() + offers + env.events.queued()
    }

    /// How full this core is, and never 0. Until it has all its partitions, it must expect to become full.
    pub fn fill_percent(&self) -> u64 {
        let has_all = self.view().joined() && self.sync().missing() == 0;
        match has_all || planted(Mutation::RoomWhileCopying) {
            true => self.local().shard().fill_percent().max(1),
            false => 100,
        }
    }

    /// Sets the TTL rules for future client writes.
    pub fn set_namespace_ttls(&mut self, namespace_ttls: NamespaceTtls) {
        self.env.namespace_ttls = namespace_ttls;
    }

    /// Streams this core's snapshot to `write`.
    ///
    /// # Errors
    ///
    /// The first error from `write`.
    pub fn save<E>(
        &mut self,
        checkpoint: &Checkpoint,
        now: UnixMs,
        write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.snapshots.save_items(
            (&mut self.env, self.replica.key_holds()),
            checkpoint,
            now,
            write,
        )
    }

    /// Loads this core's partitions from a file, and counts their items in `restored`.
    ///
    /// # Errors
    ///
    /// [`Unusable`] if the file cannot be read to its end. Items already loaded remain.
    pub fn restore<R: Fn(&mut [u8], u64) -> io::Result<()>>(
        &mut self,
        saved: &Saved<R>,
        now: UnixMs,
        restored: &mut Restored,
    ) -> Result<(), Unusable> {
        self.snapshots.restore_file(
            (&mut self.env, self.replica.key_holds_mut()),
            saved,
            now,
            restored,
        )
    }

    /// Switches to a new view.
    pub fn set_view(&mut self, view: Arc<View>, now: UnixMs) {
        self.env.steady.advance(now);
        // Under the new view, this core may no longer serve the same keys alone.
        self.env.local.shard_mut().permits_mut().revoke_all();
        let differs_only_in_marks = view.differs_only_in_marks(&self.env.view);
        if !differs_only_in_marks && !planted(Mutation::PackedInNewView) {
            self.unpack_attempts(now);
        }
        let old = std::mem::replace(&mut self.env.view, view);
        if differs_only_in_marks {
            // Each invalidation makes a view. It must not cost a look at every partition.
            return self.follow_clearing(now);
        }
        let (number, newest) = (self.env.operations.begin_view(), self.env.local.newest());
        self.env
            .continuity
            .follow(&old, &self.env.view, number, newest);
        self.env.local.set_number(self.env.view.number());
        let shard = self.env.local.shard_mut();
        shard.set_rope_rules(self.env.config.rope_bytes_min, !self.env.view.solo());
        shard
            .recency_mut()
            .share_hits(self.env.view.joined() && !self.env.view.solo());
        self.follow_clearing(now);
        if self.env.view.joined() && !old.joined() {
            self.snapshots.complete_restore(&mut self.env, now);
        }
        let view = Arc::clone(&self.env.view);
        let count = view.nodes().map(|(ix, _)| ix.index() + 1).max();
        self.env.peers.links.resize_with(
            self.env.peers.links.len().max(count.unwrap_or(0)),
            Link::default,
        );
        self.quorum.rank_peers(&self.env);
        self.replica.stalls_mut().review(&mut self.env, now);
        for index in 0..self.env.peers.links.len() {
            let ix = NodeIx(index as u16);
            self.env.peers.links[index].crosses_zones = view.is_far(ix);
            if !old.joined()
                || view.node(ix).map(|it| it.process) != old.node(ix).map(|it| it.process)
            {
                self.env.peers.links[index].known_since = self.env.steady.now();
            }
            if !view.reachable(ix) {
                let link = &mut self.env.peers.links[index];
                link.large_write_bytes = 0;
                for frame in link.data.give_up().into_iter().chain(link.bulk.give_up()) {
                    self.fail_frame(ix, &frame, now);
                }
            } else {
                let was = old.node(ix).filter(|_| old.reachable(ix));
                let is = view.node(ix);
                if is.map(|node| node.incarnation) != was.map(|node| node.incarnation) {
                    for lane in Lane::ALL {
                        self.env.peers.links[index]
                            .lane(lane)
                            .retry_now(self.env.steady.now());
                        self.env.peers.dirty.push((ix, lane));
                    }
                }
                if is.map(|node| node.process) != was.map(|node| node.process) {
                    // The peer may have missed writes while away, or lost its data. A peer that was
                    // only suspected catches up from hints.
                    self.repair.started(ix);
                    self.replica.retired_mut().forget(ix);
                }
            }
            // A process that ends takes its hints along. One that drains replays them first, if its link works.
            let keeps_hints = |it: &&Node| !it.draining || self.replica.is_notice_relayed();
            let was_up = old.node(ix).filter(|_| old.reachable(ix));
            let has_lost_hints = was_up
                .filter(keeps_hints)
                .is_some_and(|it| !view.reachable(ix) || !view.knows(it.process));
            if has_lost_hints && self.replica.is_behind() {
                self.repair.catch_up(&mut self.env, &mut self.replica);
            }
            if !view.node(ix).is_some_and(|node| node.placed) {
                self.env.peers.hints.forget_node(ix);
            }
        }
        self.repair
            .sync_view_changed(&mut self.env, &mut self.replica, &old);
        if view.rosters() != old.rosters() {
            self.restart_all(now);
        }
        self.resume_paused(now);
        self.run_ready(now);
    }

    /// A number by which [`Coordinator::awaits_holds`] tells the present holds from later ones. `None` if there are none.
    pub fn present_holds(&self) -> Option<u64> {
        let holds = self.replica.key_holds();
        (!holds.is_empty()).then(|| holds.next_number())
    }

    /// Whether one of those may still hide an acknowledged write, so that a look at all keys has to wait.
    pub fn awaits_holds(&mut self, present: u64) -> bool {
        self.replica
            .key_holds_mut()
            .await_earlier(&self.env, present)
    }

    /// How many keys transactions hold on this core.
    pub fn held_keys(&self) -> usize {
        self.replica.key_holds().len()
    }

    /// Of how many batches this core has a share.
    pub fn shares(&self) -> usize {
        self.replica.key_holds().shares.len()
    }

    /// How many tours come by this core.
    pub fn tours(&self) -> usize {
        self.replica.tours().len()
    }

    /// Takes the background activities recorded since the last call.
    pub fn take_activities(&mut self) -> Vec<Activity> {
        self.env.activities.take()
    }

    /// Applies the view's clears and marks to the local store.
    fn follow_clearing(&mut self, now: UnixMs) {
        let cleared = self.env.view.cleared();
        if cleared > Version::ZERO {
            self.env.local.clear(cleared, now);
        }
        self.env.local.follow_marks(self.env.view.marks(), now);
    }

    /// Updates the clock after a long gap since [`Coordinator::tick`].
    pub fn catch_up(&mut self, now: UnixMs) {
        self.env.steady.advance(now);
    }

    /// Advances the operations and the pull that an event has made ready. Every event ends with it.
    #[inline]
    fn run_ready(&mut self, now: UnixMs) {
        if !self.expiries.is_empty() {
            self.start_expiries(now);
        }
        loop {
            let here = &mut Here::new(&mut self.env, &mut self.replica, now);
            self.paxos.go_on_with_changes(here, &mut self.quorum);
            if let Some(call) = self.replica.key_holds_mut().next_reader() {
                self.resume_reader(call, now);
            } else if let Some(keys) = self.replica.key_holds_mut().take_freed() {
                self.resume_paused(now);
                self.paxos.wake_after_holds(&keys);
            } else if self.replica.reservations_mut().take_released() {
                self.resume_paused(now);
            } else if let Some((key, newest)) = self.replica.next_rewrite() {
                self.paxos.settle(&mut self.env, &key, newest);
            } else if let Some(batch) = self.env.operations.resumable.pop() {
                self.start_deferred(batch, now);
            } else if let Some(call) = self.env.next_with_room() {
                self.resume(call, now);
            } else {
                break;
            }
        }
        if !self.replica.outdated().is_empty() {
            self.repair.pull_next(&mut self.env, &mut self.replica);
        }
    }

    /// Runs periodic work. Call it every few milliseconds to tens of milliseconds, or after
    /// [`Coordinator::quiet_ms`], but at least once a second.
    pub fn tick(&mut self, now: UnixMs) {
        self.env.steady.advance(now);
        self.replica.stalls_mut().review(&mut self.env, now);
        self.env.local.shard_mut().clear_step(CLEAR_STEPS, now);
        self.env.local.shard_mut().arrivals_mut().advance(now);
        self.repair.tick_hints(&mut self.env, now);
        self.env.tick_touches();
        self.tick_waypoints(now);
        self.env.renew_read_lease();
        self.repair
            .sync_tick(&mut Here::new(&mut self.env, &mut self.replica, now));
        while let Some((key, disputed)) = self.replica.next_dispute(&self.env, now) {
            let is_new = self.paxos.settle(&mut self.env, &key, disputed);
            self.env.counters.disputes += u64::from(is_new && !is_record(&key));
        }
        let view = &self.env.view;
        let rank = |partition| {
            let before = view
                .owners(partition)
                .iter()
                .take_while(|&&it| it != view.me());
            before.filter(|&&owner| view.reachable(owner)).count()
        };
        for (partition, version) in self.env.local.take_abandoned_records(now, rank) {
            if self.env.view.joined() && self.env.view.owns(partition) {
                self.paxos
                    .settle(&mut self.env, record_key(partition), version);
            }
        }
        self.finishing
            .tick(&mut Here::new(&mut self.env, &mut self.replica, now));
        self.announce_evictions(now);
        self.env
            .local
            .shard_mut()
            .detached_ropes_mut()
            .expire_pins(now);
        self.env
            .local
            .shard_mut()
            .detached_ropes_mut()
            .free(FREE_STEPS);
        self.replica.forget_promises(&self.env, FORGET_STEPS, now);
        self.env.local.leases_mut().tick(now);
        self.hedge();
        if self.replica.is_behind()
            && !self.repair.is_catching_up(&self.env)
            && self.replica.expire_notice(&self.env)
            && self.replica.is_notice_relayed()
        {
            // Over a mended link the last notices come directly. So this sender has ended or is cut off.
            self.repair.catch_up(&mut self.env, &mut self.replica);
        }
        self.leave_laggards(now);
        let here = &mut Here::new(&mut self.env, &mut self.replica, now);
        self.batches.tick(here, &mut self.quorum);
        self.paxos.propose_verdicts(&mut self.env);
        self.paxos
            .drop_lapsed_tours(&mut Here::new(&mut self.env, &mut self.replica, now));
        self.retry_refused(now);
        self.replica.forget_contention(&self.env, now);
        self.resume_paused(now);
        self.run_ready(now);
        self.check_slots();
    }

    /// Milliseconds until [`Coordinator::tick`] has work, unless an operation, frame, response or
    /// view arrives first. `None` while anything is in progress.
    pub fn quiet_ms(&self, now: UnixMs) -> Option<u64> {
        let Self {
            env,
            replica,
            repair,
            ..
        } = self;
        let is_still = |outbox: &Outbox<Call>| outbox.is_up() && outbox.is_idle();
        let links = env.peers.links.iter().enumerate();
        let mut links = links.filter(|(index, _)| env.view.node(NodeIx(*index as u16)).is_some());
        let shard = env.local.shard();
        let is_quiet = env.operations.is_empty()
            && self.expiries.is_empty()
            && env.waypoints.is_quiet()
            && self.questions.is_empty()
            && !replica.has_disputes()
            && !replica.stalls().stays_awake(now)
            && !env.wants_read_lease()
            && replica.tours().is_empty()
            && replica.key_holds().is_empty()
            && replica.key_holds().shares.is_empty()
            && self.batches.is_empty()
            && replica.outdated().is_empty()
            && env.local.records().is_empty()
            && !shard.detached_ropes().has_work()
            && !shard.recency().has_hits()
            && !shard.recency().has_victims()
            && !env.local.leases().is_awaited()
            && env.peers.hints.is_empty()
            && env.activities.is_empty()
            && !shard.sweeper().is_clearing(now)
            && links.all(|(_, link)| {
                is_still(&link.data)
                    && is_still(&link.bulk)
                    && link.lag.is_prompt()
                    && link.touches.is_empty()
                    && link.waypoint_sent <= link.waypoint_told
            });
        is_quiet
            .then(|| repair.sync_quiet_ms(env, replica, now))
            .flatten()
    }
}

#[cfg(test)]
mod tests;
