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
//!    [`poll`](Coordinator::poll) returns the next frame of each. Every frame must be answered or failed.
//!
//! # Where things are
//!
//! | module | job |
//! |---|---|
//! | `operations` | starts commands, and keeps those that wait |
//! | `alone`, `forward`, `reads` | reads served here, by one other owner, and by a quorum |
//! | `writes`, `changes` | plain writes; conditional writes and LINEARIZABLE reads |
//! | `spread` | holds a write's reply until all prompt owners have it |
//! | `leases` | reads that request a lease |
//! | `hedging`, `lagging` | avoids slow owners; leaves them behind |
//! | `links`, `answers` | sends frames; routes their answers |
//! | `replay`, `touches`, `disputes` | hints, shared recency, and locks that a floor denies |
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
#[path = "env/best.rs"]
mod best;
#[path = "paxos.rs"]
mod changes;
#[path = "env/config.rs"]
mod config;
#[path = "env/counters.rs"]
mod counters;
#[path = "replica/disputes.rs"]
pub(super) mod disputes;
#[path = "quorum/forward.rs"]
mod forward;
#[path = "coordinator/waiting.rs"]
mod hedging;
#[path = "env/lagging.rs"]
mod lagging;
#[path = "quorum/leases.rs"]
mod leases;
#[path = "env/links.rs"]
mod links;
#[path = "env/operations.rs"]
mod operations;
#[path = "quorum/reads.rs"]
mod reads;
#[path = "repair/replay.rs"]
mod replay;
#[path = "quorum/spread.rs"]
mod spread;
#[path = "env/targets.rs"]
mod targets;
#[path = "env/touches.rs"]
mod touches;
#[path = "quorum/writes.rs"]
mod writes;

use std::sync::Arc;

use super::activity::{Activities, Activity};
use super::hints::Hints;
use super::local::LocalStore;
use super::membership::State;
use super::outbox::Outbox;
use super::rng::Rng;
use super::sync::SyncState;
use super::view::{NodeIx, View};
use crate::clock::{SteadyClock, SteadyMs, UnixMs, Version};
use crate::namespace::NamespaceTtls;
use crate::store::{Copies, ShardStats};
use alone::found;
use answers::PeerView;
use changes::Changes;
use links::Peers;
use operations::{HeldBatch, Operations, Work};
use reads::Reads;
use targets::Targets;

pub(super) use answers::Call;
pub use changes::DELTA_BYTES_MIN;
pub use config::{ACK_WINDOW_MS, Config};
pub use counters::Counters;
pub(super) use links::Link;
pub use links::{Lane, Travelling};
pub use reads::COLLECTED_BYTES_MAX;
pub use writes::RESTAMPS_MAX;

/// Maximum hints expired per node and tick.
const EXPIRE_STEPS: usize = 256;

/// Maximum promises checked for removal per tick.
const FORGET_STEPS: usize = 256;

/// Maximum cleared items removed per tick. Small, because a tick has no time limit. An idle core
/// removes more between ticks.
const CLEAR_STEPS: usize = 16;

/// The most that one call advances the timeout clock.
const STEADY_STEP_MS_MAX: u64 = 1_000;

/// See the module's comment.
#[derive(Debug)]
pub struct Coordinator {
    pub(super) config: Config,
    pub(super) view: Arc<View>,
    pub(super) local: LocalStore,
    /// TTL rules for client writes.
    namespace_ttls: NamespaceTtls,
    operations: Operations,
    reads: Reads,
    pub(super) changes: Changes,
    pub(super) peers: Peers,
    pub(super) hints: Hints,
    next_replay: SteadyMs,
    pub(super) sync: SyncState,
    /// A frame of restored tombstones, applied once this node has joined. Empty if there are none.
    pub(super) tombstones: Vec<u8>,
    pub(super) steady: SteadyClock,
    pub(super) rng: Rng,
    pub(super) counters: Counters,
    pub(super) activities: Activities,
}

impl Coordinator {
    /// Creates a coordinator with its initial view.
    pub fn new(config: Config, local: LocalStore, view: Arc<View>, seed: u64, now: UnixMs) -> Self {
        let mut coordinator = Self {
            view: Arc::clone(&view),
            local,
            namespace_ttls: NamespaceTtls::default(),
            operations: Operations::default(),
            reads: Reads::new(config.copies_bytes_max),
            changes: Changes::default(),
            peers: Peers::default(),
            hints: Hints::new(config.hints),
            next_replay: SteadyMs(0),
            sync: SyncState::new(),
            tombstones: Vec::new(),
            steady: SteadyClock::new(now, STEADY_STEP_MS_MAX),
            rng: Rng::new(seed),
            counters: Counters::default(),
            activities: Activities::default(),
            config,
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
        &self.reads.copies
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
        if self.view.differs_only_in_marks(&old) {
            // Each invalidation makes a view. It must not cost a look at every partition.
            return self.follow_clearing(now);
        }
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
        self.peers.links.resize_with(
            self.peers.links.len().max(count.unwrap_or(0)),
            Link::default,
        );
        for (rank, ix) in forward::peers_in_ring_order(&view).into_iter().enumerate() {
            let (link, is_near) = (&mut self.peers.links[ix.index()], view.is_near(ix));
            link.preference = forward::Preference { rank, is_near };
        }
        for index in 0..self.peers.links.len() {
            let ix = NodeIx(index as u16);
            self.peers.links[index].crosses_zones = view.is_far(ix);
            if !view.reachable(ix) {
                let link = &mut self.peers.links[index];
                for frame in link.data.give_up().into_iter().chain(link.bulk.give_up()) {
                    self.fail_frame(ix, &frame, now);
                }
            } else {
                let was = old.node(ix).filter(|_| old.reachable(ix));
                let is = view.node(ix);
                if is.map(|node| node.incarnation) != was.map(|node| node.incarnation) {
                    for lane in Lane::ALL {
                        self.peers.links[index]
                            .lane(lane)
                            .retry_now(self.steady.now());
                        self.peers.dirty.push((ix, lane));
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

    /// Takes the background activities recorded since the last call.
    pub fn take_activities(&mut self) -> Vec<Activity> {
        self.activities.take()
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
            for index in 0..self.peers.links.len() {
                self.replay_hints(NodeIx(index as u16), now);
            }
        }
        self.tick_touches();
        self.sync_tick(now);
        self.settle_disputes(now);
        self.forget_promises(FORGET_STEPS, now);
        self.local.leases_mut().tick(now);
        self.hedge();
        self.judge_peers(now);
        self.retry_refused(now);
        self.changes.turns.tick(now);
        self.go_on_with_changes(now);
    }

    /// Milliseconds until [`Coordinator::tick`] has work, unless an operation, frame, response or
    /// view arrives first. `None` while anything is in progress.
    pub fn quiet_ms(&self, now: UnixMs) -> Option<u64> {
        let is_still = |outbox: &Outbox<Call>| outbox.is_up() && outbox.is_idle();
        let links = self.peers.links.iter().enumerate();
        let mut links = links.filter(|(index, _)| self.view.node(NodeIx(*index as u16)).is_some());
        let shard = self.local.shard();
        let is_quiet = self.operations.is_empty()
            && self.changes.disputes.is_empty()
            && !shard.has_hits()
            && !self.local.leases().is_awaited()
            && self.hints.is_empty()
            && self.activities.is_empty()
            && !shard.is_clearing(now)
            && links.all(|(_, link)| {
                is_still(&link.data)
                    && is_still(&link.bulk)
                    && link.lag.is_prompt()
                    && link.touches.is_empty()
            });
        is_quiet.then(|| self.sync_quiet_ms(now)).flatten()
    }
}

#[cfg(test)]
mod tests;
