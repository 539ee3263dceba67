//! Cluster membership and failure detection: SWIM (Das, Gupta, Motivala, "SWIM: Scalable
//! Weakly-consistent Infection-style Process Group Membership Protocol", 2002) as a pure state
//! machine. The shell supplies time, randomness and messages; the machine returns what to send. It
//! reads no clock, opens no socket and takes no lock.
//!
//! ```text
//!              a probe round failed and        still nothing,
//!              3 heartbeats of silence         6 heartbeats in all
//!     ┌─────────┐ ───────────────► ┌─────────┐ ───────────► ┌──────┐
//!     │  Alive  │                  │ Suspect │              │ Dead │
//!     └─────────┘ ◄─────────────── └─────────┘              └──────┘
//!       │  ▲  ▲    refuted: greater incarnation               │  │ grace over, and a
//!       │  │  └───────────────────────────────────────────────┘  │ majority is alive
//!       │  │ restarted: greater incarnation                      ▼
//!       │  └───────────────────────────────────────────────── ┌──────┐  10 min
//!       └───────────────────────────────────────────────────► │ Left │ ───────► forgotten
//!                       it said goodbye for good              └──────┘
//! ```
//!
//! A member that says goodbye but may return declares itself Dead at once.
//!
//! [`tenure`] decides who owns partitions, and [`placing`] rebalances. The messages also carry clears and marks.
//! Those fields belong to `cluster::invalidation`, through which the shell sends and receives.
//!
//! **Invariants.**
//! - A member's record only advances in (incarnation, state) order, with Alive < Suspect < Dead <
//!   Left. This total order encodes SWIM's precedence rules (section 4.2), so nodes that receive
//!   the same updates in any order agree.
//! - Only a member raises its own incarnation. It starts at 1, and after joining is at least the
//!   process start time, so a restart overrides all gossip about the previous process.
//! - A Left member is in no future roster. A member becomes Left only by its own goodbye, or when
//!   removed by a node that sees a [majority](situation::Situation::is_majority) of its roster alive. So at most one side of a
//!   network partition removes the other, unless an operator overrides that ([`recovery`]).
//! - The same calls with the same seed produce the same actions, byte for byte.
//!
//! See [`founding`] for **forming a cluster**, [`twins`] for **duplicate node ids**,
//! [`returning`] for **restarting from a snapshot**, [`incompatible`] for **other releases** and
//! [`watching`] for **clients of Redis Cluster**.
//!
//! **A slow peer.** Each heartbeat, a node pings a few members in shuffled round-robin order
//! (section 4.3), skipping any that just pinged it. A member that does not answer within half a
//! heartbeat is also pinged indirectly, and probed again next round. Any message counts as a sign
//! of life. Messages carry the sender's record of the receiver, and a node keeps pinging the
//! members it suspects, so a false suspicion is refuted at once.
//!
//! **A slow local node.** To a CPU-starved node, every peer seems silent. So a node doubts itself
//! first, as in Lifeguard (Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More
//! Accurate Failure Detection", 2018): its own delays do not count against peers
//! ([`probing`]). When most of its probes go unanswered, it requests only one indirect
//! probe and, in a large cluster, counts silence at half rate.
//!
//! **A failed peer** is suspected, declared dead, then removed by a majority. Dead members and
//! unknown seeds are pinged periodically, so the sides of a healed network partition, or groups
//! that never met, find each other. A node cut off for over ten minutes may reintroduce a removed
//! and forgotten member, which is then declared dead and removed again.
//!
//! **A lying peer.** Peers are trusted as far as the transport authenticated them. Invalid input is
//! bounded in size and memory and cannot panic or stall the machine; a false suspicion is refuted.
//! But a liar can spread false addresses or nonexistent members, and can silence an id permanently
//! by using the maximum incarnation.
//!
//! **Addresses.** A member advertises its listener address, usually a host name. DNS caches can be
//! stale, so each member's source IP is recorded too: as observed by this node, or failing that by
//! others.
//!
//! **Reachability** can be one-way, so after joining a node asks each owner to ping it
//! ([`Membership::is_reached`]).
//!
//! **Updates** are piggybacked on regular messages (section 4.1): each change on O(log n) messages,
//! at most [`PIGGYBACK_MAX`] per message. Every message carries a digest of the sender's state, and
//! a member with a matching digest gets no rumors. Every gossip interval, a node exchanges its full
//! state with one member whose digest differs, which repairs message loss.
//!
//! **Cost per member** does not grow with cluster size in steady state. Each change costs each node
//! a few small messages, and members that start together exchange two per pair. `tests::growth` has
//! the figures.
//!
//! **Bounds.** [`MEMBERS_MAX`] members, [`RELAYED_PINGS_MAX`] relayed probes, [`ACTIONS_MAX`]
//! queued messages; any excess is refused and counted. Per heartbeat, a node originates at most
//! [`PROBES_PER_ROUND`] × (1 + k) messages, plus one per member it suspects, [`DEAD_PINGED_MAX`] to
//! dead members, as many beyond broken links, and per [call](Config::call_interval_ms) one to each seed or listed
//! node that is absent or does not know it.

use std::net::IpAddr;
use std::sync::Arc;

use super::placement::OWNERS_MAX;
use super::rng::Rng;
use super::zone::Zone;

mod abstention;
mod actions;
mod away;
mod beliefs;
mod clocks;
mod contact;
mod fence;
mod founding;
mod gossip;
mod granting;
mod grants;
mod id_conflicts;
mod incompatible;
mod joining;
mod lease;
mod member;
mod member_list;
mod members;
mod message;
mod news;
mod partners;
mod placing;
mod probing;
mod reach;
mod recovery;
mod redis_address;
mod retention;
mod returning;
mod review;
mod roll_call;
mod room;
mod roster;
mod roster_change;
mod saved;
mod sealing;
mod situation;
mod standing;
mod tag_log_fields;
mod tenure;
mod time;
mod twins;
mod waits;
mod watch;
mod watching;
mod waves;
mod zones;

pub use super::protocol::PROTOCOL;
use abstention::Confirmation;
use actions::ActionQueue;
use fence::Fence;
use founding::Founding;
use gossip::Gossip;
use id_conflicts::IdConflicts;
pub use incompatible::IncompatiblePeers;
use lease::Lease;
pub use member::{ClusterPort, Identity, Member, ProcessId, RedisAddress, State, Update};
pub use member_list::ListedNode;
use members::{Members, Peer};
pub use message::{Kind, Malformed, Message};
use placing::Placing;
use probing::Detector;
use reach::REACH_ASKED_MAX;
pub use recovery::NotRecovered;
use retention::Retention;
pub use returning::Checkpoint;
pub use roster::{Absence, Replication, Roster, RosterId};
pub use roster_change::Stage;
pub use situation::Situation;
pub use standing::{Abstention, PartnersWish, Places, Progress, Standing, Terms};
pub use tag_log_fields::{BATCH_TAGS_MAX, Position, TagBatch, Tags};
pub use tenure::Awaited;
pub use time::ClusterClock;
use waits::Waits;
pub use zones::CriticalZone;
use zones::ZoneHistory;

/// Maximum known members, including this node and Left members not yet forgotten.
pub const MEMBERS_MAX: usize = 1024;
/// Maximum updates per message.
pub const UPDATES_MAX: usize = 1024;
/// Maximum updates per message, except in full-state gossip.
pub const PIGGYBACK_MAX: usize = 64;
/// Members probed per heartbeat.
pub const PROBES_PER_ROUND: usize = 3;
/// Maximum dead members pinged per round.
const DEAD_PINGED_MAX: usize = 5;
/// Maximum outstanding pings on behalf of other members.
pub const RELAYED_PINGS_MAX: usize = 256;
/// Maximum messages queued for [`Membership::poll_action`].
pub const ACTIONS_MAX: usize = 4096;
/// Maximum length of an id, in bytes.
pub const ID_BYTES_MAX: usize = 253;
/// Maximum length of an address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 512;

/// The initial incarnation, before joining.
const NEWCOMER: u64 = 1;
/// Heartbeats of silence after which a failed probe makes a member suspect. Also the base time
/// allowed for refuting a suspicion.
const SUSPECT_HEARTBEATS: u64 = 3;
/// Silence, in heartbeats, after which a suspect is dead.
const DEAD_HEARTBEATS: u64 = 6;
/// Heartbeats between pings to dead members.
const DEAD_PING_HEARTBEATS: u64 = 3;
/// How long a Left member is remembered, so that stale gossip cannot resurrect it.
const LEFT_MEMORY_MS: u64 = 10 * 60 * 1000;

/// Membership settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Interval between probe rounds.
    pub heartbeat_ms: u64,
    /// Interval between full-state exchanges.
    pub gossip_interval_ms: u64,
    /// How many others are asked to ping a member that did not answer; 0 for none.
    pub indirect_probes: usize,
    /// Minimum time a dead member stays in the roster.
    pub dead_grace_ms: u64,
    /// How long it stays while the others have no room for its keys ([`tenure`]).
    pub full_grace_ms: u64,
    /// How long a node waits for all its seeds before settling for a majority.
    pub join_timeout_ms: u64,
    /// Whether an operator has chosen it. It then also decides how long founders wait for members with snapshots.
    pub is_join_timeout_set: bool,
    /// How long a handover of draining members waits for further ones; 0 without snapshots ([`waits`]).
    pub stop_window_ms: u64,
    /// How long a mark is remembered.
    pub remember_ms: u64,
    /// The replication factor that this node asks for. The roster takes it once all members do.
    pub replication: usize,
    pub partners: PartnersWish,
    /// Points each member has on the ring.
    pub virtual_nodes: u32,
    /// Where this node runs.
    pub zone: Zone,
}

impl Config {
    /// How often a node calls the seeds that are absent.
    fn call_interval_ms(&self) -> u64 {
        self.heartbeat_ms.min(self.gossip_interval_ms)
    }
}

/// An action for the shell to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Send a message, and receive any reply as a message. Either may be lost.
    Send {
        /// The peer address of the receiver.
        to: Arc<str>,
        /// The receiver's observed source IP.
        ip: Option<IpAddr>,
        /// What to send.
        message: Box<Message>,
    },
    /// Members or their states changed: publish a new view.
    Changed,
    /// Another process is using a live member's id. Consecutive repeats are suppressed.
    Twin {
        /// The member.
        member: Identity,
        /// The other process.
        other: Identity,
    },
    /// Another process won this node's id: exit. The state machine has stopped.
    GiveWay {
        /// The process that keeps the id.
        to: Identity,
        /// Its observed source IP.
        ip: Option<IpAddr>,
    },
    /// This node was away longer than marks are retained and may have invalidated items: stop and
    /// restart empty. The state machine has stopped.
    StartOver,
}

/// A node to contact when joining.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seed {
    /// The node id, if configured.
    pub id: Option<Arc<str>>,
    /// Its peer address.
    pub address: Arc<str>,
}

/// Monotonic counters of the events this node has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Probes answered directly.
    pub heartbeat_success: u64,
    /// Probes answered neither directly nor indirectly.
    pub heartbeat_failure: u64,
    /// Probes answered through a relay.
    pub indirect_probe_success: u64,
    /// Probes that failed through relays too.
    pub indirect_probe_failure: u64,
    /// Indirect answers from members that were suspect.
    pub indirect_probe_refuted: u64,
    /// Members that became suspect.
    pub nodes_suspect: u64,
    /// Members that became dead.
    pub nodes_dead: u64,
    /// Dead members that were removed, by this node or another.
    pub nodes_removed: u64,
    /// Processes found using a live member's id.
    pub id_conflicts: u64,
    /// Updates refused because [`MEMBERS_MAX`] members are known.
    pub members_refused: u64,
    /// Requests to ping a member refused because [`RELAYED_PINGS_MAX`] are in progress.
    pub relayed_pings_refused: u64,
    /// Messages dropped because [`ACTIONS_MAX`] were waiting.
    pub messages_dropped: u64,
}

/// One node's membership state machine.
#[derive(Debug)]
pub struct Membership {
    members: Members,
    detector: Detector,
    founding: Founding,
    placing: Placing,
    fence: Fence,
    waits: Waits,
    zones: ZoneHistory,
    confirmation: Confirmation,

    redis_address: Option<RedisAddress>,
    spare_ports: u8,
    incompatible: IncompatiblePeers,

    clock: ClusterClock,
    gossip: Gossip,
    lease: Lease,
    /// See [`Standing::behind`].
    is_behind: bool,

    /// See [`Self::is_reached`].
    reached: bool,
    /// Process start time in milliseconds; becomes the incarnation on joining.
    born: u64,
    /// Whether the cluster has known another process under this node's id.
    has_predecessor: bool,
    conflicts: IdConflicts,
    awaited: Awaited,
    /// See [`Standing::accepts_zone`].
    accepts_zone: bool,
    /// See [`Self::stalls`].
    stalls: u64,
    retention: Retention,

    actions: ActionQueue,
}

impl Membership {
    /// Creates a node with no known peers. `incarnation` must differ from that of every earlier
    /// start. It is greater unless the wall clock was set back, in which case the node learns the
    /// earlier one by gossip and exceeds it. Seeds that name this node are not called. In every
    /// method, `now_ms` is the machine's boot clock.
    pub fn new(
        config: Config,
        me: Identity,
        incarnation: u64,
        seeds: Vec<Seed>,
        now_ms: u64,
    ) -> Self {
        Self::with_list(config, me, incarnation, seeds, Vec::new(), now_ms)
    }

    /// The same, with a [list of members](member_list).
    pub fn with_list(
        mut config: Config,
        me: Identity,
        incarnation: u64,
        seeds: Vec<Seed>,
        listed: Vec<ListedNode>,
        now_ms: u64,
    ) -> Self {
        // A heartbeat of zero would stop the clock.
        config.heartbeat_ms = config.heartbeat_ms.max(1);
        let me = Update {
            identity: me,
            ip: None,
            state: State::Alive,
            incarnation: NEWCOMER,
            standing: Standing {
                life: incarnation,
                protocol: PROTOCOL,
                copies: config.replication.clamp(1, OWNERS_MAX) as u8,
                dead_grace_ms: u32::try_from(config.dead_grace_ms).unwrap_or(u32::MAX),
                has_full_grace: config.full_grace_ms > config.dead_grace_ms,
                partners: config.partners,
                zone: config.zone,
                ..Standing::default()
            },
            places: Places::default(),
        };
        let mut membership = Self {
            reached: false,
            born: incarnation,
            has_predecessor: false,
            conflicts: IdConflicts::default(),
            placing: Placing::default(),
            waits: Waits::default(),
            zones: ZoneHistory::default(),
            confirmation: Confirmation::default(),
            awaited: Awaited::default(),
            accepts_zone: false,
            stalls: 0,
            retention: Retention::default(),
            redis_address: None,
            spare_ports: 0,
            incompatible: IncompatiblePeers::default(),
            clock: ClusterClock::new(now_ms, config.heartbeat_ms),
            gossip: Gossip::new(now_ms, config.gossip_interval_ms),
            lease: Lease::new(now_ms),
            founding: Founding::new(seeds, &me.identity, now_ms),
            members: Members::new(config, Member::new(me, now_ms)),
            detector: Detector::new(now_ms),
            fence: Fence::default(),
            is_behind: false,
            actions: ActionQueue::default(),
        };
        membership.founding.set_list(listed);
        membership.founding.propose(&mut membership.members);
        if membership.founding.is_alone(&membership.members) {
            membership.found_alone();
        }
        membership
    }

    /// Advances time: runs probe rounds, gossips, contacts seeds and expires timers. Call about ten
    /// times per heartbeat, except during [`Membership::quiet_ms`].
    pub fn tick(&mut self, now_ms: u64, rng: &mut Rng) {
        self.advance(now_ms);
        if self.members.me.state != State::Alive || self.has_stopped() {
            return;
        }
        self.mind_the_rival();
        if self.members.now_ms >= self.detector.next_round_ms() {
            self.detector.judge_round(&mut self.members);
            self.run_out_timers();
            self.detector.start_round(&mut self.members, rng);
            self.post_unsent();
            self.keep_contact(rng);
            self.ask_to_be_reached(REACH_ASKED_MAX);
            self.knock_at_seeds();
        } else {
            self.detector.ask_relays(&mut self.members, rng);
            self.post_unsent();
            self.run_out_timers();
        }
        if self.members.now_ms >= self.gossip.next_ms() {
            self.exchange_state(rng);
            if self.config().call_interval_ms() < self.config().heartbeat_ms {
                self.knock_at_seeds();
            }
        }
        self.watch();
        self.incompatible.expire(self.members.now_ms);
        self.look_for_cluster(false);
        if self.members.joined {
            let (now, is_in_touch) = (self.clock.now(), self.is_in_touch());
            self.retention.tick(&self.members, now, is_in_touch);
        }
        self.renew_lease(rng);
        self.review(rng);
    }

    /// Milliseconds until [`Membership::tick`] has work, unless a message arrives. `None` while
    /// anything else is pending, such as an unanswered probe, a suspect or dead member's timer, or
    /// a rebalance.
    pub fn quiet_ms(&self) -> Option<u64> {
        let alive = |peer: &Peer| matches!(peer.member.state, State::Alive | State::Left);
        let is_quiet = self.members.me.state == State::Alive
            && self.members.joined
            && !self.conflicts.asks_rival()
            && (!self.watches() || self.members.others.is_empty())
            && self.detector.is_idle()
            && self.members.others.values().all(alive)
            && self.placing.is_idle(&self.members)
            && self.fence.is_idle()
            && self.confirmation.is_told(self.situation())
            && self.has_lease_for(2);
        let next_ms = self.detector.next_round_ms().min(self.gossip.next_ms());
        is_quiet.then(|| next_ms.saturating_sub(self.members.now_ms))
    }

    /// Handles an incoming message or reply. Returns the reply to send, if any.
    ///
    /// `hear_marks` takes in the fields of invalidation, unless the sender is not to be believed. It
    /// returns whether this node may still lack some of the sender's, and so must not join yet.
    pub(super) fn receive_with(
        &mut self,
        now_ms: u64,
        rng: &mut Rng,
        message: &Message,
        hear_marks: impl FnOnce(&mut Self) -> bool,
    ) -> Option<Message> {
        self.advance(now_ms);
        if self.has_stopped() {
            return None;
        }
        if message.from == self.members.me.identity {
            // This node sent the message to itself.
            if message.kind == Kind::Ping {
                if !self.conflicts.knows_rival() {
                    self.founding.note_own_alias();
                }
                self.miss_rival();
            }
            return None;
        }
        self.incompatible.forget(&message.from.peer_address);
        self.retention
            .hear(&mut self.members, self.clock.now(), message);
        let kind = &message.kind;
        if self.members.me.state != State::Alive {
            // A leaving node may still serve reads, so it must apply clears.
            hear_marks(self);
            // Nodes that still ask missed the goodbye.
            let asks = matches!(kind, Kind::Ping | Kind::Gossip | Kind::PingRequest { .. });
            return asks.then(|| self.acknowledgement(&message.from.id));
        }
        if message.from.id == self.members.me.identity.id {
            return self.meet_twin(message);
        }
        let heard = self.hear(message, rng);
        if heard {
            self.take_grant(message);
        }
        let may_lack_marks = heard && hear_marks(self);
        for update in message.updates.iter().take(UPDATES_MAX) {
            self.learn(self.as_believed(update, &message.from.id), rng);
        }
        self.zones
            .hear(&self.members, heard && message.had_enough_zones);
        let tells_all = matches!(kind, Kind::Gossip | Kind::GossipReply);
        let may_join = self.members.joined || !self.conflicts.asks_rival();
        if heard && tells_all && may_join && (self.members.joined || !may_lack_marks) {
            self.adopt(message);
        }
        let knows_the_same = message.digest == self.digest();
        if heard && (tells_all || knows_the_same) && may_join && !may_lack_marks {
            if let Some(peer) = self.members.others.get_mut(&message.from.id) {
                peer.said.rosters_ms = self.members.now_ms;
            }
            self.fence.heard_all(
                self.placing.situation(&self.members),
                message,
                knows_the_same,
            );
        }
        if heard && tells_all {
            self.founding.hear_saved_roster(&mut self.members, message);
        }
        if !tells_all && may_join {
            self.ask_for_cluster(message);
        }
        self.review(rng);
        let sender = &message.from.id;
        match kind {
            Kind::Ping => {
                let mut ack = self.acknowledgement(sender);
                ack.grant_ms = if heard { self.grant(sender) } else { 0 };
                return Some(ack);
            }
            Kind::Gossip => return Some(self.compose_everything(Kind::GossipReply)),
            Kind::Ack if heard => {
                self.detector
                    .take_ack(&mut self.members, sender, message.incarnation)
            }
            Kind::PingRequest { target } => {
                self.detector
                    .relay_ping(&mut self.members, Arc::clone(target), Arc::clone(sender))
            }
            Kind::IndirectAck {
                target,
                incarnation,
            } => self
                .detector
                .take_indirect_ack(&mut self.members, target, *incarnation),
            Kind::Ack | Kind::GossipReply | Kind::News | Kind::Leave | Kind::Away => {}
        }
        self.post_unsent();
        None
    }

    /// The reply to a ping: an ack, or the goodbye once more.
    pub(super) fn acknowledgement(&mut self, to: &Arc<str>) -> Message {
        match self.has_left() {
            true => self.compose(self.goodbye(), &[]),
            false => self.compose(Kind::Ack, &[to]),
        }
    }

    /// Returns the next pending action, with the fields of invalidation still empty.
    pub fn poll_action(&mut self) -> Option<Action> {
        if std::mem::take(&mut self.members.changed) {
            return Some(Action::Changed);
        }
        self.actions.pop()
    }

    /// Says goodbye to all live members: temporarily if this node keeps its place in the roster,
    /// otherwise permanently. Afterwards it only repeats the goodbye and refutes nothing.
    pub fn leave(&mut self, now_ms: u64) {
        self.advance(now_ms);
        if self.members.me.state != State::Alive || self.has_stopped() {
            return;
        }
        let saved = self.founding.saved();
        let has_saved_place =
            saved.is_some_and(|it| it.roster.copies() > 1 && it.roster.contains(&self.me().id));
        let state = match has_saved_place || self.situation().keeps_place() {
            true => State::Dead,
            false => State::Left,
        };
        self.members.me.incarnation = self.members.me.incarnation.saturating_add(1);
        self.members.me.standing.sequence = self.members.me.standing.sequence.saturating_add(1);
        self.members.me.standing.gone = true;
        self.members.me.enter(state, self.members.now_ms);
        self.mark_changed();
        self.detector.stop();
        for id in self.members.ids_where(State::is_probed) {
            self.send(&id, self.goodbye(), None);
        }
    }

    fn goodbye(&self) -> Kind {
        match self.members.me.state {
            State::Left => Kind::Leave,
            _ => Kind::Away,
        }
    }

    /// This node.
    pub fn me(&self) -> &Identity {
        &self.members.me.identity
    }

    /// All members in id order, including this node and Left members not yet forgotten.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.all()
    }

    pub(super) fn mark_changed(&mut self) {
        self.members.mark_changed();
    }

    /// Whether this node has joined or founded a cluster. Never reverts to false.
    pub fn joined(&self) -> bool {
        self.members.joined
    }

    /// Whether this process has replaced another in a running cluster.
    pub fn has_predecessor(&self) -> bool {
        self.has_predecessor
    }

    /// Whether this node has said goodbye, and so can tell the others nothing more.
    pub(super) fn has_left(&self) -> bool {
        self.members.me.state != State::Alive
    }

    /// Whether the machine has stopped with [`Action::GiveWay`] or [`Action::StartOver`].
    pub(super) fn has_stopped(&self) -> bool {
        self.actions.has_stopped()
    }

    /// Stops the machine with [`Action::StartOver`], unless it has stopped.
    pub(super) fn start_over(&mut self) {
        self.actions.stop(Action::StartOver);
    }

    pub(super) fn config(&self) -> &Config {
        &self.members.config
    }

    /// Increases with every change that needs a new view.
    pub fn version(&self) -> u64 {
        self.members.version
    }

    /// The time that all members share.
    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    pub fn clock_mut(&mut self) -> &mut ClusterClock {
        &mut self.clock
    }

    /// How far this machine's wall clock is ahead of the members' median, in milliseconds.
    pub fn wall_offset_ms(&self) -> i64 {
        self.clock.wall_offset_ms(&self.members)
    }

    /// The peers with which this node can form no cluster.
    pub fn incompatible(&self) -> &IncompatiblePeers {
        &self.incompatible
    }

    pub fn incompatible_mut(&mut self) -> &mut IncompatiblePeers {
        &mut self.incompatible
    }

    /// The event counters.
    pub fn counters(&self) -> &Counters {
        &self.members.counters
    }

    /// Advances the internal clock by at most one heartbeat, so that peers are not blamed for
    /// silence while this process was paused. A backward step counts as no elapsed time.
    pub(super) fn advance(&mut self, now_ms: u64) {
        let on_time_ms = self.quiet_ms().unwrap_or_default() + self.lateness_allowed_ms();
        let stood_still_ms = now_ms.saturating_sub(self.clock.boot_ms());
        let dead_ms = later(0, self.members.config.heartbeat_ms, DEAD_HEARTBEATS);
        if stood_still_ms >= dead_ms {
            self.stalls += 1;
            self.mark_changed();
        }
        // A shorter stall cannot get this node removed.
        if stood_still_ms >= dead_ms.max(self.members.config.dead_grace_ms / 2) {
            self.fence.set_stalled(true);
            self.retention.pause();
            // A new incarnation distinguishes fresh messages from those buffered in sockets.
            self.members.me.incarnation = self.members.me.incarnation.saturating_add(1);
            self.mark_changed();
        }
        let before_ms = self.members.now_ms;
        self.members.now_ms = self.clock.advance(now_ms);
        let late_ms = (self.members.now_ms - before_ms).saturating_sub(on_time_ms);
        if late_ms > 0 && self.detector.delay(&mut self.members, late_ms) {
            self.gossip.delay(late_ms);
        }
    }

    /// How late a call may be and still count as on time: just over two ticks.
    fn lateness_allowed_ms(&self) -> u64 {
        (self.members.config.heartbeat_ms / 4).max(20)
    }
}

fn later(from_ms: u64, heartbeat_ms: u64, count: u64) -> u64 {
    from_ms.saturating_add(heartbeat_ms.saturating_mul(count))
}

#[cfg(test)]
mod tests;
