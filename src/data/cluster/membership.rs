//! Who is in the cluster, and who of them is alive: SWIM (Das, Gupta, Motivala, "SWIM:
//! Scalable Weakly-consistent Infection-style Process Group Membership Protocol", 2002)
//! as a pure state machine. The shell brings time, chance and messages; the machine says
//! what to send. It reads no clock, opens no socket and takes no lock.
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
//! One that says goodbye and may be back is Dead at once, by its own word.
//!
//! Who of the members owns what, and how that changes, is [`placing`]'s.
//!
//! **Invariants.**
//! - What is known of a member only grows in the order of (incarnation, state), with
//!   Alive < Suspect < Dead < Left. That order is total and holds SWIM's precedence rules
//!   (section 4.2), so all who have heard the same updates, in whatever order, agree.
//! - Only a member raises its own incarnation. It is 1 until the node knows its cluster, and
//!   from then on at least the start time of the process, so a restart outranks whatever was
//!   said of the life before.
//! - A member that is Left owns nothing by any roster to come. Only its own goodbye or a node
//!   that sees a strict majority of its roster alive makes it Left: of two halves of a
//!   partition at most one removes the other.
//! - Equal calls with an equal seed give equal actions, byte for byte.
//!
//! **Founding**: see [`founding`]. **Two processes under one id**: see [`twins`]. **A node that was stopped** and
//! comes back with its items: see [`returning`].
//!
//! **A slow peer.** Each heartbeat a few members are pinged in a shuffled round robin
//! (section 4.3), but for those that have just pinged this node; one that does not answer within half a heartbeat is also pinged by way of
//! others, and probed again in the next round. Any message from it counts as a sign of
//! life. Every message tells its receiver what is believed of it, and who suspects a member goes on
//! pinging it, so that one wrongly suspected refutes at once.
//!
//! **A slow node of one's own.** Where CPU is short everybody seems to be silent. So a node doubts itself first, as
//! in Lifeguard (Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More Accurate Failure Detection",
//! 2018): time in which it was late itself is not held against others ([`Membership::excuse`]). When most of its
//! probes are unanswered it counts half of the time in a large cluster, and it does not make work for others by asking all of them to help.
//!
//! **A gone peer** is suspected, then dead, then removed by a majority. The dead are pinged
//! now and then, and seeds that nobody here knows are tried again, so that halves of a
//! healed partition, or ones that never met, find each other. One that was removed and
//! forgotten may be brought back by somebody who was cut off for longer than ten minutes;
//! it is then found dead and removed as before.
//!
//! **A lying peer.** Peers are trusted as far as the transport authenticated them. Nonsense
//! is bounded in size and memory and cannot panic or stall the machine; a false suspicion
//! is refuted. But a liar can spread false addresses or members that do not exist, and with
//! the greatest incarnation it silences an id for good.
//!
//! **Addresses.** A member tells the address of its listener, most often a name. What a name
//! resolves to may be out of date for as long as somebody caches it, so each member is also
//! known by the address it was seen to speak from, first by this node, else by others.
//!
//! **Reached.** That this node reaches the others does not say that they reach it. One that
//! has joined asks each to ping it ([`Membership::is_reached`]).
//!
//! **News** ride on the messages that are sent anyway (section 4.1): each change on
//! O(log n) of them, [`PIGGYBACK_MAX`] per message, and on none to a member that knows all there is to know: each
//! message has a digest of that. Every gossip interval one member whose digest is another
//! is sent, and sends back, everything, which mends what loss left.
//!
//! **What a member costs the others** does not grow with their number while nothing happens. Each change costs each
//! node a few small messages, and the members that start together exchange two with each other. `tests::growth` has the figures.
//!
//! **Bounds.** [`MEMBERS_MAX`] members, [`RELAYED_PINGS_MAX`] probes on behalf of others,
//! [`ACTIONS_MAX`] messages waiting to be taken away; what does not fit is refused and
//! counted. A heartbeat costs at most [`PROBES_PER_ROUND`] × (1 + k) messages of its own, one for each suspect of
//! its own, [`DEAD_PINGED_MAX`] to the dead, and one for each seed that does not know this node.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use super::rng::Rng;
use super::zone::Zone;
use crate::clock::{SteadyClock, UnixMs};

mod beliefs;
mod clearing;
mod founding;
mod message;
mod news;
mod placing;
mod probing;
mod returning;
mod time;
mod twins;

use clearing::Cleared;
pub use clearing::{CoresKnow, knows_mark};
pub use message::{Kind, Malformed, Message, Update};
use placing::Placing;
pub use placing::{PROTOCOL, Places, Roster, RosterId, Stage, Standing, Terms};
use probing::REACH_ASKED_MAX;
pub use returning::Checkpoint;
use returning::Remembered;
use time::Clocks;
use twins::Rival;

/// Members known at a time: this node, and those that left and are still remembered, count.
pub const MEMBERS_MAX: usize = 1024;
/// Updates in one message.
pub const UPDATES_MAX: usize = 1024;
/// Updates in a message that is not gossip of everything.
pub const PIGGYBACK_MAX: usize = 64;
/// Members probed per heartbeat.
pub const PROBES_PER_ROUND: usize = 3;
/// The dead that are pinged at a time.
const DEAD_PINGED_MAX: usize = 5;
/// Pings on behalf of others whose answer is awaited.
pub const RELAYED_PINGS_MAX: usize = 256;
/// Messages that wait for [`Membership::poll_action`].
pub const ACTIONS_MAX: usize = 4096;
/// The length of an id, in bytes.
pub const ID_BYTES_MAX: usize = 253;
/// The length of an address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 512;

/// The incarnation of a node that knows no cluster.
const NEWCOMER: u64 = 1;
/// Silence, in heartbeats, after which a failed probe makes a member suspect; also how long
/// one has to refute of whose suspicion this node was told.
const SUSPECT_HEARTBEATS: u64 = 3;
/// Silence, in heartbeats, after which a suspect is dead.
const DEAD_HEARTBEATS: u64 = 6;
/// Heartbeats from one ping of the dead to the next.
const DEAD_PING_HEARTBEATS: u64 = 3;
/// Heartbeats, before jitter, from one attempt at unknown seeds to the next.
const STRANGER_HEARTBEATS: u64 = 10;
/// How long one that left is remembered, so that old news do not bring it back.
const LEFT_MEMORY_MS: u64 = 10 * 60 * 1000;

/// How the protocol is paced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// From one probe round to the next.
    pub heartbeat_ms: u64,
    /// From one exchange of everything to the next.
    pub gossip_interval_ms: u64,
    /// How many others are asked to ping a member that did not answer; 0 for none.
    pub indirect_probes: usize,
    /// How long a dead member stays placed, at least.
    pub dead_grace_ms: u64,
    /// How long a node waits for all its seeds before most of them will do.
    pub join_timeout_ms: u64,
    /// How long a mark is remembered.
    pub remember_ms: u64,
    /// Copies of each key: how many owners may be away with a quorum left.
    pub replication: usize,
    /// Where this node runs.
    pub zone: Zone,
}

/// Tells a process from every other one, also under the same id. Of two the smaller has most
/// likely started first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub u64);

impl ProcessId {
    /// The id of a process that started at this time. Chance tells it from those that started
    /// in the same millisecond.
    pub fn new(started: UnixMs, chance: u64) -> Self {
        const CHANCE_BITS: u32 = 22;
        Self(started.0 << CHANCE_BITS | chance >> (u64::BITS - CHANCE_BITS))
    }
}

impl std::fmt::Display for ProcessId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// A node's name and where it is reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Its id.
    pub id: Arc<str>,
    /// Where peers reach it, `host:port`; a name is resolved on each connect.
    pub peer_address: Arc<str>,
    /// Where clients reach it.
    pub client_address: Arc<str>,
    /// Which process it is.
    pub process: ProcessId,
}

/// What is believed of a member. The order is that of precedence within one incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum State {
    /// It answers.
    Alive,
    /// It did not answer and may still refute.
    Suspect,
    /// It is taken to be gone, but its place is kept.
    Dead,
    /// It said goodbye, or was removed after the grace.
    Left,
}

impl State {
    /// The contract's word; outsiders do not tell the left from the dead.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead | Self::Left => "dead",
        }
    }

    fn is_probed(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    fn is_placed(self) -> bool {
        self != Self::Left
    }
}

/// What the shell is to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Send a message. A reply that comes back goes to [`Membership::receive`]; losing
    /// either is allowed.
    Send {
        /// The peer address of the receiver.
        to: Arc<str>,
        /// The address it was seen to speak from.
        ip: Option<IpAddr>,
        /// What to send.
        message: Box<Message>,
    },
    /// Members or their states changed: publish a new view.
    Changed,
    /// Another process runs under the id of a member that is there: said once of each.
    Twin {
        /// The member.
        member: Identity,
        /// The other process.
        other: Identity,
    },
    /// Another process has this node's id and keeps it: end this one. It does nothing more.
    GiveWay {
        /// Who has the id.
        to: Identity,
        /// The address it was seen to speak from.
        ip: Option<IpAddr>,
    },
    /// This node was away for longer than marks are remembered, and may hold what was forgotten meanwhile: end it, so that it
    /// starts empty. It does nothing more.
    StartOver,
}

/// A node to join by.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seed {
    /// Its id, when the setting names one.
    pub id: Option<Arc<str>>,
    /// Its peer address.
    pub address: Arc<str>,
}

/// A member as this node knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Who it is.
    pub identity: Identity,
    /// The address it was seen to speak from.
    pub ip: Option<IpAddr>,
    /// What is believed of it.
    pub state: State,
    /// Which life of the node this is, and how often it was defended.
    pub incarnation: u64,
    /// Where it stands, as far as is known.
    pub standing: Standing,
    /// Since when it is in this state. On the machine's own clock: the `now_ms` it is given,
    /// less the stalls of this process.
    pub since_ms: u64,
}

impl Member {
    fn new(update: Update, since_ms: u64) -> Self {
        Self {
            identity: update.identity,
            ip: update.ip,
            state: update.state,
            incarnation: update.incarnation,
            standing: update.standing,
            since_ms,
        }
    }

    fn enter(&mut self, state: State, now_ms: u64) {
        if self.state != state {
            self.state = state;
            self.since_ms = now_ms;
        }
    }

    /// Where it is reached: the address it tells, and the one it was seen to speak from.
    fn address(&self) -> (Arc<str>, Option<IpAddr>) {
        (Arc::clone(&self.identity.peer_address), self.ip)
    }

    /// Whether it is dead by its own word.
    fn said_goodbye(&self) -> bool {
        self.state == State::Dead && self.standing.gone
    }

    fn to_update(&self) -> Update {
        Update {
            identity: self.identity.clone(),
            ip: self.ip,
            state: self.state,
            incarnation: self.incarnation,
            standing: self.standing,
            places: Places::default(),
        }
    }
}

/// What happened so far, as seen from this node; numbers only grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Probes answered directly.
    pub heartbeat_success: u64,
    /// Probes answered in no way.
    pub heartbeat_failure: u64,
    /// Probes answered by way of another member.
    pub indirect_probe_success: u64,
    /// Probes that other members were asked for too, in vain.
    pub indirect_probe_failure: u64,
    /// Indirect answers from members that were suspect.
    pub indirect_probe_refuted: u64,
    /// Members that became suspect.
    pub nodes_suspect: u64,
    /// Members that became dead.
    pub nodes_dead: u64,
    /// Dead members that were removed, by this node or another.
    pub nodes_removed: u64,
    /// Processes that ran under the id of a member that was there.
    pub id_conflicts: u64,
    /// Updates refused because [`MEMBERS_MAX`] members are known.
    pub members_refused: u64,
    /// Requests to ping a member refused because [`RELAYED_PINGS_MAX`] are in progress.
    pub relayed_pings_refused: u64,
    /// Messages dropped because [`ACTIONS_MAX`] were waiting.
    pub messages_dropped: u64,
    /// Clears and marks refused: their version is nonsense, or there are too many.
    pub clears_refused: u64,
}

/// The membership of one node.
#[derive(Debug)]
pub struct Membership {
    config: Config,
    me: Member,
    others: BTreeMap<Arc<str>, Peer>,
    seeds: Vec<Seed>,

    /// Time as this process has lived it, see [`Self::advance`].
    now_ms: u64,
    clock: SteadyClock,
    /// This node's, see [`time`].
    clocks: Clocks,
    wall_is_known: bool,
    /// Since when its cluster time is ahead of most others'.
    ahead_since_ms: Option<u64>,
    started_ms: u64,
    next_round_ms: u64,
    next_gossip_ms: u64,
    next_strangers_ms: u64,
    /// When this node may ask the next member to tell it of its cluster.
    next_question_ms: u64,
    /// How many seeds were there at a time at most, and since when.
    most_met: (usize, u64),

    /// See [`Self::joined`].
    joined: bool,
    /// See [`Self::is_reached`].
    reached: bool,
    /// When this process started, in milliseconds: its incarnation from when it joins.
    born: u64,
    rival: Option<Rival>,
    /// The last process whose conflict was counted.
    twin: Option<ProcessId>,
    /// Whether it has given way to another process.
    gave_way: bool,
    placing: Placing,
    cleared: Cleared,
    remembered: Remembered,
    rounds: u64,
    round_started_ms: u64,
    round: Vec<Probe>,
    /// Whom to probe, last first, until all have been and the order is drawn anew.
    order: Vec<Arc<str>>,
    relayed_pings: Vec<RelayedPing>,
    rumors: BTreeMap<Arc<str>, Rumor>,

    version: u64,
    /// The last [`Self::digest`], and of which version.
    digest: Cell<(u64, u64)>,
    changed: bool,
    outgoing: VecDeque<Action>,
    counters: Counters,
}

/// Another member, and what concerns only this node's watch over it.
#[derive(Debug)]
struct Peer {
    member: Member,
    /// The last sign of life, or where silence begins to count, see
    /// [`Membership::count_silence_anew`].
    silent_since_ms: u64,
    /// What it said last of its clocks.
    clocks: Option<Clocks>,
    said: Said,
    /// Another process that has spoken under its id since it was last heard.
    twin: Option<Identity>,
    /// Until when it may refute; read while it is suspect.
    refutable_until_ms: u64,
}

/// What the process that is a member has shown this one itself.
#[derive(Debug, Default)]
struct Said {
    /// When it last pinged this node.
    pinged_ms: Option<u64>,
    /// Where it first spoke from.
    from_ip: Option<IpAddr>,
    /// Whether it has reached this process over a connection of its own.
    reaches_me: bool,
    /// Whether it knows this process.
    knows_me: bool,
    /// The first roster of its cluster, or of the one that it would found.
    founding: RosterId,
    /// The digest of all that it knows; 0 if it tells none.
    digest: u64,
}

/// A member probed in this round.
#[derive(Debug)]
struct Probe {
    target: Arc<str>,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Pinged,
    RelaysAsked,
    Answered,
}

/// A ping on behalf of another member.
#[derive(Debug)]
struct RelayedPing {
    target: Arc<str>,
    asker: Arc<str>,
    until_ms: u64,
}

/// A change that others may not know yet. What it says is read from the member when told.
#[derive(Debug)]
struct Rumor {
    told: u32,
    version: u64,
}

impl Membership {
    /// A node that starts, alone. `incarnation` is unlike that of any earlier start, and greater
    /// unless the wall clock was set back meanwhile: then it hears of the earlier one and goes beyond it.
    /// Seeds that name this node are left out. `now_ms`, here and everywhere, is what the machine's boot
    /// clock reads.
    pub fn new(
        config: Config,
        me: Identity,
        incarnation: u64,
        mut seeds: Vec<Seed>,
        now_ms: u64,
    ) -> Self {
        seeds.retain(|seed| seed.id.as_ref() != Some(&me.id) && seed.address != me.peer_address);
        // A heartbeat of zero would stop the clock.
        let config = Config {
            heartbeat_ms: config.heartbeat_ms.max(1),
            ..config
        };
        let me = Update {
            identity: me,
            ip: None,
            state: State::Alive,
            incarnation: NEWCOMER,
            standing: Standing {
                life: incarnation,
                protocol: PROTOCOL,
                zone: config.zone,
                ..Standing::default()
            },
            places: Places::default(),
        };
        let mut membership = Self {
            joined: false,
            reached: false,
            born: incarnation,
            rival: None,
            twin: None,
            gave_way: false,
            placing: Placing::new(),
            cleared: Cleared::default(),
            remembered: Remembered::default(),
            me: Member::new(me, now_ms),
            others: BTreeMap::new(),
            seeds,
            now_ms,
            clock: SteadyClock::new(UnixMs(now_ms), config.heartbeat_ms),
            clocks: Clocks::default(),
            wall_is_known: false,
            ahead_since_ms: None,
            started_ms: now_ms,
            next_round_ms: now_ms,
            next_gossip_ms: now_ms.saturating_add(config.gossip_interval_ms),
            next_strangers_ms: later(now_ms, config.heartbeat_ms, STRANGER_HEARTBEATS),
            next_question_ms: now_ms,
            most_met: (0, now_ms),
            rounds: 0,
            round_started_ms: now_ms,
            round: Vec::new(),
            order: Vec::new(),
            relayed_pings: Vec::new(),
            rumors: BTreeMap::new(),
            version: 1,
            digest: Cell::default(),
            changed: true,
            outgoing: VecDeque::new(),
            counters: Counters::default(),
            config,
        };
        let founders = membership.founders();
        membership.placing.founding = founders.map(|founders| founders.id()).unwrap_or_default();
        if membership.seeds.is_empty() {
            membership.found();
        }
        membership
    }

    /// Lets time pass: ends and begins probe rounds, gossips, knocks at seeds, runs out
    /// timers. To be called about ten times per heartbeat, but need not be while
    /// [`Membership::quiet_ms`] says so.
    pub fn tick(&mut self, now_ms: u64, rng: &mut Rng) {
        self.advance(now_ms);
        if self.me.state != State::Alive || self.gave_way {
            return;
        }
        self.mind_the_rival(rng);
        if self.now_ms >= self.next_round_ms {
            self.judge_round();
            self.run_out_timers();
            self.start_round(rng);
            self.ask_to_be_reached(REACH_ASKED_MAX);
            self.knock_at_seeds(rng);
        } else {
            self.ask_relays(rng);
            self.run_out_timers();
        }
        if self.now_ms >= self.next_gossip_ms {
            self.gossip(rng);
        }
        self.look_for_cluster();
        self.mind_remembered();
        self.review(rng);
    }

    /// For how long [`Membership::tick`] would find nothing to do, in milliseconds, unless a
    /// message comes. `None` while anything runs out but rounds: an unanswered probe, the time
    /// of somebody who is not alive, a change of owners.
    pub fn quiet_ms(&self) -> Option<u64> {
        let answered = |probe: &Probe| probe.progress == Progress::Answered;
        let alive = |peer: &Peer| matches!(peer.member.state, State::Alive | State::Left);
        let is_quiet = self.me.state == State::Alive
            && self.joined
            && !self.asks_rival()
            && self.relayed_pings.is_empty()
            && self.round.iter().all(answered)
            && self.others.values().all(alive)
            && self.is_at_ease();
        let next_ms = self.next_round_ms.min(self.next_gossip_ms);
        is_quiet.then(|| next_ms.saturating_sub(self.now_ms))
    }

    /// Takes a message or a reply in. What it returns goes back as the answer.
    pub fn receive(&mut self, now_ms: u64, rng: &mut Rng, message: Message) -> Option<Message> {
        self.advance(now_ms);
        if self.gave_way {
            return None;
        }
        if message.from == self.me.identity {
            // An address led back here.
            if message.kind == Kind::Ping {
                self.miss_rival(rng);
            }
            return None;
        }
        self.hear_remembered(&message);
        if self.has_missed_marks(&message) {
            return None;
        }
        let kind = &message.kind;
        if self.me.state != State::Alive {
            // What it still answers must not be what was cleared.
            self.hear_cleared(&message);
            // Nodes that still ask missed the goodbye.
            let asks = matches!(kind, Kind::Ping | Kind::Gossip | Kind::PingRequest { .. });
            return asks.then(|| self.compose(self.goodbye(), &[]));
        }
        if message.from.id == self.me.identity.id {
            return self.meet_twin(&message, rng);
        }
        let heard = self.hear(&message, rng);
        let clears_differ = heard && self.hear_cleared(&message);
        for update in message.updates.iter().take(UPDATES_MAX) {
            self.learn(update.clone(), rng);
        }
        let tells_all = matches!(kind, Kind::Gossip | Kind::GossipReply);
        let may_join = self.joined || !self.asks_rival();
        if heard && tells_all && may_join && (self.joined || !clears_differ) {
            self.adopt(&message);
        }
        let knows_the_same = message.digest == self.digest();
        if heard && (tells_all || knows_the_same) && may_join && !clears_differ {
            self.heard_all(&message, knows_the_same);
        }
        if message.joined && !tells_all && may_join {
            self.ask_for_cluster(&message);
        }
        self.review(rng);
        let Message {
            from,
            incarnation,
            kind,
            ..
        } = message;
        if clears_differ && matches!(kind, Kind::Ack | Kind::GossipReply) {
            self.list_marks_to(&from.id);
        }
        match kind {
            Kind::Ping => {
                let answer = self.compose(Kind::Ack, &[&from.id]);
                return Some(self.with_marks(clears_differ, answer));
            }
            Kind::Gossip => {
                let answer = self.compose_everything(Kind::GossipReply);
                return Some(self.with_marks(clears_differ, answer));
            }
            Kind::Ack if heard => self.take_ack(&from.id, incarnation),
            Kind::PingRequest { target } => self.relay_ping(target, from.id),
            Kind::IndirectAck {
                target,
                incarnation,
            } => {
                self.take_indirect_ack(&target, incarnation);
            }
            Kind::Ack | Kind::GossipReply | Kind::News | Kind::Leave | Kind::Away => {}
        }
        None
    }

    /// The next thing to do, until there is none. To be drained after every call that
    /// changes something.
    pub fn poll_action(&mut self) -> Option<Action> {
        if std::mem::take(&mut self.changed) {
            return Some(Action::Changed);
        }
        self.outgoing.pop_front()
    }

    /// Says goodbye to all that are there: for a while if this node has a place to come back
    /// to, else for good. From now on it only answers that it is gone, and lets others say
    /// of it what they want.
    pub fn leave(&mut self, now_ms: u64) {
        self.advance(now_ms);
        if self.me.state != State::Alive || self.gave_way {
            return;
        }
        let state = match self.keeps_place() {
            true => State::Dead,
            false => State::Left,
        };
        self.me.incarnation = self.me.incarnation.saturating_add(1);
        self.me.standing.sequence = self.me.standing.sequence.saturating_add(1);
        self.me.standing.gone = true;
        self.me.enter(state, self.now_ms);
        self.mark_changed();
        self.round.clear();
        self.relayed_pings.clear();
        for id in self.ids_where(State::is_probed) {
            self.send(&id, self.goodbye(), None);
        }
    }

    fn goodbye(&self) -> Kind {
        match self.me.state {
            State::Left => Kind::Leave,
            _ => Kind::Away,
        }
    }

    /// This node.
    pub fn me(&self) -> &Identity {
        &self.me.identity
    }

    /// All members by id: this node, and until they are forgotten those that left.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        let id: &str = &self.me.identity.id;
        let before = self.others.range::<str, _>((Unbounded, Excluded(id)));
        let after = self.others.range::<str, _>((Excluded(id), Unbounded));
        before
            .map(|(_, peer)| &peer.member)
            .chain(std::iter::once(&self.me))
            .chain(after.map(|(_, peer)| &peer.member))
    }

    /// Whether this node knows its cluster, see "Founding" above. Once it does it always
    /// will.
    pub fn joined(&self) -> bool {
        self.joined
    }

    /// Grows with every change of a member.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// What happened so far.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Moves this machine's clock by the time that passed, but by one heartbeat at most:
    /// while the process was stopped nobody could be heard, and nobody is blamed for it. A
    /// clock that steps back stands still for one call.
    fn advance(&mut self, now_ms: u64) {
        let on_time_ms = self.quiet_ms().unwrap_or_default() + self.lateness_allowed_ms();
        let stood_still_ms = now_ms.saturating_sub(self.clock.told().0);
        let Config {
            heartbeat_ms,
            dead_grace_ms,
            ..
        } = self.config;
        // For less nobody takes it for dead.
        if stood_still_ms >= (dead_grace_ms / 2).max(later(0, heartbeat_ms, DEAD_HEARTBEATS)) {
            self.stood_still();
        }
        let before_ms = self.now_ms;
        let passed = self.clock.advance(UnixMs(now_ms));
        self.now_ms = self.started_ms.saturating_add(passed.0);
        let late_ms = (self.now_ms - before_ms).saturating_sub(on_time_ms);
        if late_ms > 0 {
            self.excuse(late_ms);
            if self.rounds > 0 {
                self.round_started_ms = self.round_started_ms.saturating_add(late_ms);
                self.next_round_ms = self.next_round_ms.saturating_add(late_ms);
                self.next_gossip_ms = self.next_gossip_ms.saturating_add(late_ms);
            }
        }
    }

    /// By how much a call may come later than it should: more than two ticks.
    fn lateness_allowed_ms(&self) -> u64 {
        (self.config.heartbeat_ms / 4).max(20)
    }

    /// This node could not listen for a while, though something was to be done: others get so much more time to be
    /// heard. The longer it has to wait for the CPU, the slower it is to suspect, and the fewer messages it sends. What others do meanwhile goes by the
    /// clock: when the dead lose their places, and when this node is fenced.
    fn excuse(&mut self, late_ms: u64) {
        let now_ms = self.now_ms;
        for peer in self.others.values_mut() {
            peer.silent_since_ms = peer.silent_since_ms.saturating_add(late_ms).min(now_ms);
            peer.refutable_until_ms = peer.refutable_until_ms.saturating_add(late_ms);
        }
        for ping in &mut self.relayed_pings {
            ping.until_ms = ping.until_ms.saturating_add(late_ms);
        }
    }

    fn heartbeats_from_now(&self, count: u64) -> u64 {
        later(self.now_ms, self.config.heartbeat_ms, count)
    }

    fn heartbeats_passed(&self, count: u64, since_ms: u64) -> bool {
        self.now_ms.saturating_sub(since_ms) >= self.config.heartbeat_ms.saturating_mul(count)
    }

    fn ids_where(&self, wanted: impl Fn(State) -> bool) -> Vec<Arc<str>> {
        self.others
            .iter()
            .filter(|(_, peer)| wanted(peer.member.state))
            .map(|(id, _)| Arc::clone(id))
            .collect()
    }

    fn state_of(&self, id: &str) -> Option<State> {
        self.others.get(id).map(|peer| peer.member.state)
    }
}

fn later(from_ms: u64, heartbeat_ms: u64, count: u64) -> u64 {
    from_ms.saturating_add(heartbeat_ms.saturating_mul(count))
}

#[cfg(test)]
mod tests;
