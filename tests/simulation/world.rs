//! A cluster in one thread: real membership, coordinators and stores, a network and
//! clocks made of a seed.
//!
//! Time moves from event to event. Nothing here sleeps, and the same seed always gives
//! the same history.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use crate::history::{Done, Expiry, Kind, Request};
use crate::leases::Told;
use crate::register::{Ask, Attempt, Came};
use crate::rounds::{Asked, Invalidation, Sender};
use hypercache_data::clock::{Origin, UnixMs, Version};
use hypercache_data::cluster::coordinator::{Config, Lane, STALL_MS};
use hypercache_data::cluster::hints::HintLimits;
use hypercache_data::cluster::invalidation::{self, CoresKnow, Ledger, RoundId};
use hypercache_data::cluster::membership::{
    self, Abstention, Action as MemberAction, Identity, Member, Membership, ProcessId, State,
};
use hypercache_data::cluster::message;
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::cluster::rng::Rng;
use hypercache_data::cluster::snapshot::Saved;
use hypercache_data::cluster::view::{Placements, Views};
use hypercache_data::cluster::zone::Zone;
use hypercache_data::cluster::{Coordinator, LocalStore, NodeIx, View};

use hypercache_data::commands::{
    Action, Change, Command, Condition, Consistency, Fanout, Found, Outcome, ReplyTo,
};
use hypercache_data::hash::{CoreCount, CoreId, KeyHash, PartitionId, Placement};
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{
    ATTRIBUTES_BYTES_MAX, Attributes, EvictionPolicy, Fate, Name, NewAttributes, Shard,
    ShardConfig, Tag, ValueIn, ValueView,
};

thread_local! {
    static PLACEMENTS: RefCell<Placements> = RefCell::default();
    /// `Config::starts_tours` of the nodes that this thread starts. Without, they take turns as those of 0.10.0 do.
    pub static STARTS_TOURS: Cell<bool> = const { Cell::new(true) };
    /// `Config::large_write_bytes_min` of the nodes that this thread starts.
    pub static LARGE_WRITE_BYTES_MIN: Cell<usize> = const { Cell::new(usize::MAX) };
    /// `Config::transfer_rate` of the nodes that this thread starts. Without one, a copy can be over within a tick.
    pub static TRANSFER_RATE: Cell<u64> = const { Cell::new(0) };
    /// `Config::piece_bytes` of the nodes that this thread starts.
    pub static PIECE_BYTES: Cell<usize> = const { Cell::new(crate::configs::COORDINATOR.piece_bytes) };
    /// `Config::span_keys_max` of the nodes that this thread starts.
    pub static SPAN_KEYS_MAX: Cell<usize> = Cell::new(match Placement::chosen() {
        Placement::Hash => usize::MAX,
        Placement::Slots => 1,
    });
    /// The peer timeout in ms of the nodes that this thread starts. It is shortened like the heartbeat, which turns are not.
    pub static PEER_TIMEOUT: Cell<u64> = const { Cell::new(PEER_TIMEOUT_MS) };
    /// The results of `crowd_keys`, by the number of partitions and of keys.
    static CROWDED: RefCell<BTreeMap<(usize, usize), Keys>> = RefCell::default();
}

type Keys = Vec<Vec<u8>>;

pub const EPOCH_MS: u64 = 1_800_000_000_000;
pub const TICK_MS: u64 = 20;
pub const PEER_TIMEOUT_MS: u64 = 200;
pub const ACK_WINDOW_MS: u64 = 400;
pub const HEARTBEAT_MS: u64 = 100;
const STOP_WINDOW_MS: u64 = 5 * HEARTBEAT_MS;
pub const SHARD_BYTES_MAX: usize = 4 << 20;
pub const HINTS_PER_NODE: usize = 500;
/// How far nodes may be apart in cluster time: so late are messages, of a slow node above all.
const TIME_OFF_MS_MAX: u64 = 200;
/// Small steps that forget what has expired, between which clients are served.
const REAP_STEPS: usize = 1_000;
/// The replies of attempts are numbered from here on.
const ATTEMPTS: usize = 1 << 32;
/// Those of commands from here on.
const COMMANDS: usize = 1 << 33;
/// After one event in so many, a node unpacks its attempts without a reason.
const UNPACKED_ONCE_IN: u64 = 16;
/// More deletes than any simulation has keys.
pub const MANY_TOMBSTONES: usize = 10_000;
/// Longer than any simulation.
pub const NEVER_MS: u64 = 1 << 40;

/// What happens at some time.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    Tick {
        node: usize,
        life: u32,
    },
    /// A frame arrives at a node.
    Frame {
        envelope: Envelope,
        bytes: Vec<u8>,
    },
    /// The answer to a frame arrives.
    Answer {
        envelope: Envelope,
        bytes: Vec<u8>,
    },
    /// A frame that was not answered is given up.
    Timeout {
        envelope: Envelope,
    },
    /// A membership message arrives.
    Gossip {
        from: Sender,
        to: String,
        bytes: Vec<u8>,
    },
    GossipReply {
        to: usize,
        life: u32,
        round: Option<RoundId>,
        bytes: Vec<u8>,
    },
    /// The cores have done a task of invalidation.
    CoresDone {
        node: usize,
        life: u32,
        version: Version,
    },
    /// A process that has said goodbye ends.
    End {
        node: usize,
        life: u32,
    },
    /// The driver's turn: an operation or a fault.
    Driver(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub from: usize,
    pub life: u32,
    pub core: usize,
    pub to: String,
    pub peer: NodeIx,
    pub lane: u8,
    pub sequence: u64,
    /// Whether the frame comes a second time.
    pub again: bool,
}

#[derive(Debug)]
struct Scheduled {
    at: u64,
    order: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// The clocks of a machine; they outlive its processes.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// What the boot clock read when the simulation began.
    boot_ms: u64,
    /// How much faster it runs than time, in thousandths.
    boot_faster: i64,
    /// When the wall clock was set, and by how much it was ahead then.
    set_at: u64,
    ahead_ms: i64,
    /// How much faster it runs than time, in thousandths: -1000 if it stands still.
    faster: i64,
}

impl Clocks {
    fn of_machine(rng: &mut Rng) -> Self {
        let mut clocks = Self {
            boot_ms: rng.below(1 << 40) as u64,
            boot_faster: rng.below(5) as i64 - 2,
            set_at: EPOCH_MS,
            ahead_ms: 0,
            faster: 0,
        };
        clocks.disturb(EPOCH_MS, rng);
        clocks
    }

    fn boot_ms(&self, now: u64) -> u64 {
        let passed = (now - EPOCH_MS) as i64;
        self.boot_ms + (passed + passed * self.boot_faster / 1000) as u64
    }

    fn wall(&self, now: u64) -> UnixMs {
        let passed = (now - self.set_at) as i64;
        let ahead_ms = self.ahead_ms.saturating_add(passed * self.faster / 1000);
        UnixMs(now.saturating_add_signed(ahead_ms))
    }

    /// The wall clock is right from now on.
    pub fn set_right(&mut self) {
        (self.ahead_ms, self.faster) = (0, 0);
    }

    /// The wall clock steps by milliseconds or by centuries, stands still, runs too fast or
    /// too slowly, or is right again.
    pub fn disturb(&mut self, now: u64, rng: &mut Rng) {
        let by = (rng.next_u64() % (1 << rng.below(45))) as i64;
        self.set_at = now;
        self.ahead_ms = if rng.below(2) == 0 { by } else { -by };
        self.faster = [0, 0, 0, -1000, -500, 1000, 100_000][rng.below(7)];
        if rng.below(4) == 0 {
            self.set_right();
        }
    }
}

/// One simulated process.
pub struct Process {
    pub id: String,
    pub address: String,
    pub life: u32,
    pub up: bool,
    pub paused: bool,
    /// Whether it was told to leave, and ends when it can be done without.
    pub draining: bool,
    pub clocks: Clocks,
    /// How much later everything it sends arrives.
    pub slow_ms: u64,
    pub membership: Membership,
    pub invalidation: Invalidation,
    views: Views,
    pub cores: Vec<Coordinator>,
    pub view: Arc<View>,
    /// What came while it was paused.
    backlog: Vec<Event>,
    /// The nodes that were members when it started, each with its life.
    elders: Vec<(usize, u32)>,
}

/// How the network treats messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Network {
    pub loss_percent: usize,
    pub duplicate_percent: usize,
    pub delay_ms_max: u64,
}

/// What clients can have the cluster forget, or make stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    Everything,
    Namespace(Namespace),
    /// The keys of the default namespace that begin with `key`.
    Prefix,
    /// The values that are [`tagged`](is_tagged).
    Tagged,
    /// They are made stale.
    TaggedSoftly,
    /// The same for all values of a namespace.
    NamespaceSoftly(Namespace),
}

impl What {
    pub fn name(self) -> Option<Name> {
        match self {
            Self::Everything => None,
            Self::Namespace(namespace) => Some(Name::namespace(&namespace)),
            Self::Prefix => Name::prefix(&Namespace::DEFAULT, b"key"),
            Self::Tagged => Some(Name::tag(the_tag())),
            Self::TaggedSoftly => Name::tag(the_tag()).soft(),
            Self::NamespaceSoftly(namespace) => Name::namespace(&namespace).soft(),
        }
    }

    /// Whether a node has this up to `version`, and so do all its cores.
    pub fn is_known_to(self, node: &Process, version: Version) -> bool {
        let marked = self.name().and_then(|name| node.view.marks().get(&name));
        let tag = self.name().and_then(|name| name.as_tag());
        let log = node.invalidation.ledger().tag_log().marks();
        let logged = tag.and_then(|(tag, is_soft)| log.get(tag, is_soft));
        let tagged = attributes_for(b"tagged");
        let has_log = |core: &Coordinator| {
            let shard = core.local().shard();
            shard
                .invalidations()
                .unmarked_from(b"key", Attributes::of(&tagged))
                > version
        };
        node.view.cleared().max(marked.unwrap_or_default().version) >= version
            || logged >= Some(version) && node.cores.iter().all(has_log)
    }
}

pub fn the_tag() -> Tag {
    Tag::of(&Namespace::DEFAULT, b"tag")
}

/// Whether a value is put with a tag: its beginning says so.
pub fn is_tagged(value: &[u8]) -> bool {
    value.starts_with(b"tagged")
}

/// What a round had the cluster forget.
#[derive(Clone, Copy, Debug)]
pub struct Clear {
    pub what: What,
    /// Up to this version.
    pub version: Version,
    pub asked: u64,
    /// The node, and its life.
    pub asked_of: (usize, u32),
    /// When every node knew.
    pub known: Option<u64>,
}

impl Clear {
    /// Whether it is about all values of a key.
    pub fn concerns(&self, key: &[u8]) -> bool {
        match self.what {
            What::Everything => true,
            What::Namespace(namespace) => namespace.key(key).is_some(),
            What::Prefix => key.starts_with(b"key"),
            What::Tagged | What::TaggedSoftly | What::NamespaceSoftly(_) => false,
        }
    }

    fn is_known_to(&self, node: &Process) -> bool {
        self.what.is_known_to(node, self.version)
    }
}

pub struct World {
    pub now: u64,
    pub rng: Rng,
    pub nodes: Vec<Process>,
    pub network: Network,
    /// Pairs (from, to) that nothing passes.
    pub cut: std::collections::BTreeSet<(usize, usize)>,
    /// Nodes whose hints and anti-entropy requests are all lost.
    pub cannot_repair: Vec<usize>,
    /// How many frames of clients' operations may be in flight to a peer.
    pub window: usize,
    /// Pairs (from, to) between which those frames take so much longer, as after a lost packet.
    pub late_ms: BTreeMap<(usize, usize), u64>,
    /// When the last frame of a connection arrives, and its last answer: later ones cannot overtake them.
    arrivals: BTreeMap<(usize, usize, NodeIx), [u64; 2]>,
    pub requests: Vec<Request>,
    /// What clients asked for of keys that are changed conditionally.
    pub attempts: Vec<Attempt>,
    /// What became of commands that belong to neither.
    pub told: Vec<Option<Told>>,
    pub asked: Vec<Asked>,
    pub clears: Vec<Clear>,
    /// The first answer to an invalidation that promised too much.
    pub false_answer: Option<String>,
    /// How many membership messages have carried marks.
    pub lists_sent: usize,
    /// Whether tags have no room among the marks, and so go to the tag log.
    pub logs_tags: bool,
    /// How many nodes had been away for so long that they started empty.
    pub started_over: usize,
    /// Whether nodes that are started again have the items with which they ended.
    pub keeps_items: bool,
    /// Whether their snapshots name the members, which those of release 0.5.0 do not.
    pub saves_members: bool,
    /// Whether they are pods of a StatefulSet: all have two cores, and each stays in its zone.
    pub are_pods: bool,
    /// The join timeout that is set on nodes that start from now on.
    pub join_timeout_ms: Option<u64>,
    /// Their grace period on a full cluster.
    pub full_grace_ms: u64,
    pub bootstrap_timeout_ms: u64,
    /// The zone in which each pod starts; in turn if it is empty.
    pub pod_zones: Vec<usize>,
    /// The list of members that nodes start with.
    pub listed: Vec<membership::ListedNode>,
    /// The first node that has founded a cluster beside one from before its start, and the members of that one.
    pub second_founder: Option<(usize, Vec<usize>)>,
    /// Nodes tell that they are at least this full.
    pub fill_percent_min: u64,
    /// What the next process finds of its former life.
    files: Vec<Vec<u8>>,
    queue: BinaryHeap<Reverse<Scheduled>>,
    order: u64,
    settings: WorldSettings,
    pub keys: Vec<Vec<u8>>,
    fanouts: BTreeMap<usize, (Fanout, hypercache_data::commands::CommandId)>,
    /// The node, its life and the core whose client waits for a request.
    entered: BTreeMap<usize, (usize, u32, usize)>,
    /// Reads answered from copies of other cores' items.
    pub copies_read: u64,
    /// What the nodes that start from now on ask for.
    pub partners: membership::PartnersWish,
    /// Of so many requests, one is a query if it is a read.
    pub query_every: usize,
    /// The first of them that the item's core would have answered otherwise.
    pub stale_copy: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub struct WorldSettings {
    /// Those that found the cluster; the seeds of all.
    pub nodes: usize,
    /// Nodes that may join later.
    pub spares: usize,
    pub dead_grace_ms: u64,
    pub replication: usize,
    pub sync_interval_ms: u64,
    pub hint_ttl_ms: u64,
    pub keys: usize,
    /// What each core may hold; 0 for all there is.
    pub items_max: usize,
    /// How many deletes each core remembers.
    pub tombstones_max: usize,
    /// How long deletes and marks are remembered.
    pub remember_ms: u64,
    /// Over how many zones the nodes are spread, in turn; 0 for none.
    pub zones: usize,
}

/// What an item carries: the beginning of the value with which it was put, or a tag.
fn attributes_for(value: &[u8]) -> Vec<u8> {
    if is_tagged(value) {
        let tagged = NewAttributes::default().with_tags(&[the_tag()]).unwrap();
        return tagged.get().bytes().to_vec();
    }
    value[..value.len().min(ATTRIBUTES_BYTES_MAX)].to_vec()
}

fn found(found: &Found<ValueView<'_>>) -> Done {
    let value = found.value.bytes();
    let (attributes, expected) = (found.attributes(), attributes_for(value));
    let made_stale = Attributes::of(&expected).made_stale();
    let expected = match attributes.is_made_stale() {
        true => made_stale.get(),
        false => Attributes::of(&expected),
    };
    assert_eq!(attributes, expected, "another item's");
    Done::Found(value.to_vec(), found.version)
}

fn finding(outcome: Outcome<ValueView<'_>>) -> Option<Done> {
    match outcome {
        Outcome::Found(item) => Some(found(&item)),
        _ => None,
    }
}

pub fn action(ask: &Ask) -> (Action<'static>, Consistency) {
    let value = |value: &str| ValueIn::Shared(Arc::from(value.as_bytes()));
    let put = |new: &str| Change::Put {
        value: value(new),
        attributes: Some(value(new)),
        expires_at: None,
    };
    match ask {
        Ask::Read => (Action::Get, Consistency::Linearizable),
        Ask::Put(new, level) => {
            let put = Action::Put {
                value: value(new),
                attributes: Some(value(new)),
                expires_at: None,
            };
            (put, *level)
        }
        Ask::Delete(level) => (Action::Delete, *level),
        Ask::Create(new) => (
            Action::Change(Condition::Absent, put(new)),
            Consistency::Quorum,
        ),
        Ask::Replace(version, _, new) => (
            Action::Change(Condition::Version(*version), put(new)),
            Consistency::Quorum,
        ),
        Ask::Remove(version, _) => (
            Action::Change(Condition::Version(*version), Change::Delete),
            Consistency::Quorum,
        ),
        Ask::Append(more) => (
            Action::Change(Condition::Any, Change::Append(value(more))),
            Consistency::Quorum,
        ),
    }
}

pub fn came(outcome: Outcome<ValueView<'_>>) -> Came {
    match outcome {
        Outcome::Stored(version) | Outcome::Deleted(version) => Came::Done(version),
        Outcome::Counted { version, .. } => Came::Done(version),
        Outcome::Found(found) => {
            // What was put behind it later changes nothing.
            let attributes = found.attributes().bytes();
            let is_flag = |flag: &&[u8]| attributes.starts_with(flag);
            let lock = Attributes::NONE.as_presumed_lock();
            let kept_lock = Attributes::of(&lock).with_kept(true);
            let flags = [&kept_lock[..], &lock].into_iter().find(is_flag);
            let attributes = &attributes[flags.map_or(0, <[u8]>::len)..];
            assert!(found.value.bytes().starts_with(attributes));
            let value = String::from_utf8(found.value.bytes().to_vec()).unwrap();
            Came::Seen(Some((value, found.version)))
        }
        Outcome::Missing => Came::Seen(None),
        Outcome::Unmet { present } => Came::Unmet(present),
        Outcome::Unknown => Came::Unknown,
        _ => Came::Refused,
    }
}

pub fn core_config(cores: CoreCount, core: CoreId, settings: &WorldSettings) -> Config {
    Config {
        core,
        cores,
        hints: HintLimits {
            ttl_ms: settings.hint_ttl_ms,
            per_node: HINTS_PER_NODE,
            per_node_bytes: 1 << 20,
            total: 2 * HINTS_PER_NODE,
            total_bytes: 2 << 20,
        },
        hint_replay_ms: 100,
        sync_interval_ms: settings.sync_interval_ms,
        sync_interval_ms_max: NEVER_MS,
        patience_ms: PEER_TIMEOUT.get(),
        ack_window_ms: ACK_WINDOW_MS,
        promises_kept: PROMISES_KEPT,
        turn_ms: TURN_MS,
        stall_ms: STALL_MS,
        starts_tours: STARTS_TOURS.get(),
        span_keys_max: SPAN_KEYS_MAX.get(),
        transfer_rate: TRANSFER_RATE.get(),
        large_write_bytes_min: LARGE_WRITE_BYTES_MIN.get(),
        piece_bytes: PIECE_BYTES.get(),
        peer_bytes_max: usize::MAX,
        drop_grace_ms: 500,
        bootstrap_timeout_ms: NEVER_MS,
        copies_bytes_max: 1 << 20,
        ..crate::configs::COORDINATOR
    }
}

pub fn shard(cores: CoreCount, core: CoreId, settings: &WorldSettings) -> Shard {
    Shard::new(shard_config(cores, core, settings)).unwrap()
}

pub fn shard_config(cores: CoreCount, core: CoreId, settings: &WorldSettings) -> ShardConfig {
    ShardConfig {
        cores,
        core,
        items_max: settings.items_max,
        bytes_max: SHARD_BYTES_MAX,
        value_bytes_max: 64 << 10,
        tombstones_max: settings.tombstones_max,
        tombstone_ttl_ms: settings.remember_ms.min(3_600_000),
        eviction: EvictionPolicy::default(),
    }
}

/// Names the time since a machine was started: none is started anew.
fn boot_id(machine: usize) -> u64 {
    machine as u64 + 1
}

/// Reads a file that is in memory.
fn reader(file: &[u8]) -> impl Fn(&mut [u8], u64) -> io::Result<()> {
    move |out, at| {
        let rest = file.get(at as usize..).unwrap_or_default();
        let wanted = rest.get(..out.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(wanted);
        Ok(())
    }
}

impl World {
    pub fn new(settings: WorldSettings, rng: Rng) -> Self {
        let mut world = Self {
            now: EPOCH_MS,
            rng,
            nodes: Vec::new(),
            network: Network::default(),
            cut: Default::default(),
            cannot_repair: Vec::new(),
            window: 1,
            late_ms: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            requests: Vec::new(),
            attempts: Vec::new(),
            told: Vec::new(),
            asked: Vec::new(),
            clears: Vec::new(),
            false_answer: None,
            lists_sent: 0,
            logs_tags: false,
            started_over: 0,
            keeps_items: false,
            saves_members: true,
            are_pods: false,
            join_timeout_ms: None,
            full_grace_ms: 0,
            bootstrap_timeout_ms: NEVER_MS,
            pod_zones: Vec::new(),
            listed: Vec::new(),
            second_founder: None,
            fill_percent_min: 0,
            files: Vec::new(),
            queue: BinaryHeap::new(),
            order: 0,
            settings,
            keys: (0..settings.keys)
                .map(|key| format!("key-{key}").into_bytes())
                .collect(),
            fanouts: BTreeMap::new(),
            entered: BTreeMap::new(),
            copies_read: 0,
            partners: membership::PartnersWish::Auto,
            query_every: 3,
            stale_copy: None,
        };
        for index in 0..settings.nodes + settings.spares {
            let cores = 1 + world.rng.below(2);
            let mut process = world.process(index, 0, cores);
            process.up = index < settings.nodes;
            world.nodes.push(process);
            if index >= settings.nodes {
                continue;
            }
            world.schedule(
                0,
                Event::Tick {
                    node: index,
                    life: 0,
                },
            );
        }
        world
    }

    fn process(&mut self, index: usize, life: u32, cores: usize) -> Process {
        self.process_under(format!("node-{index}"), index, life, cores)
    }

    fn process_under(&mut self, id: String, index: usize, life: u32, cores: usize) -> Process {
        let clocks = match self.nodes.get(index) {
            Some(former) => former.clocks,
            None => Clocks::of_machine(&mut self.rng),
        };
        let (boot_ms, wall) = (clocks.boot_ms(self.now), clocks.wall(self.now));
        // A name: it leads to whatever life of the node there is.
        let address = format!("node-{index}:7946");
        let identity = Identity {
            id: Arc::from(&*id),
            peer_address: Arc::from(&*address),
            client_address: Arc::from(&*address),
            cluster_port: None,
            process: ProcessId::new(wall, self.rng.next_u64()),
        };
        let seeds = (0..self.settings.nodes).map(|seed| membership::Seed {
            id: Some(Arc::from(format!("node-{seed}"))),
            address: Arc::from(format!("node-{seed}:7946")),
        });
        let config = membership::Config {
            heartbeat_ms: HEARTBEAT_MS,
            gossip_interval_ms: HEARTBEAT_MS,
            dead_grace_ms: self.settings.dead_grace_ms,
            full_grace_ms: self.full_grace_ms,
            join_timeout_ms: self.join_timeout_ms.unwrap_or(1_000),
            is_join_timeout_set: self.join_timeout_ms.is_some(),
            stop_window_ms: if self.keeps_items { STOP_WINDOW_MS } else { 0 },
            remember_ms: self.settings.remember_ms,
            replication: self.settings.replication,
            partners: self.partners,
            zone: self.zone(index, life),
            ..crate::configs::MEMBERSHIP
        };
        let incarnation = (wall.0 % (1 << 50)) * 1000 + self.rng.below(1000) as u64;
        let mut membership = Membership::with_list(
            config,
            identity,
            incarnation,
            seeds.collect(),
            self.listed.clone(),
            boot_ms,
        );
        membership.clock_mut().set_wall(boot_ms, wall);
        let files = std::mem::take(&mut self.files);
        let files = files.iter();
        let files = files.map(|file| Saved::open(reader(file), file.len() as u64).unwrap());
        let (files, checkpoints): (Vec<_>, Vec<_>) = files.unzip();
        let mut ledger = Ledger::default();
        if let Some(checkpoint) = checkpoints.into_iter().next() {
            ledger.return_from(&mut membership, boot_id(index), boot_ms, checkpoint);
        }
        let now = membership.clock().time_at(boot_ms);
        let count = CoreCount::new(cores).unwrap();
        let mut views = Views::new(self.settings.replication, 64);
        let view =
            Arc::new(PLACEMENTS.with_borrow_mut(|known| views.of(&membership, &ledger, known)));
        let cores = count
            .cores()
            .map(|core| {
                let config = Config {
                    bootstrap_timeout_ms: self.bootstrap_timeout_ms,
                    ..core_config(count, core, &self.settings)
                };
                let shard = shard(count, core, &self.settings);
                let local = LocalStore::new(shard, Origin::of(&id, life as u8));
                let seed = self.rng.next_u64();
                let mut core = Coordinator::new(config, local, Arc::clone(&view), seed, now);
                let logged = ledger.tag_log().marks().clone();
                core.local_mut().follow_tag_marks(logged, now);
                for file in &files {
                    core.restore(file, now, &mut Default::default()).unwrap();
                }
                core
            })
            .collect();
        Process {
            id,
            address,
            life,
            up: true,
            paused: false,
            draining: false,
            clocks,
            slow_ms: 0,
            membership,
            invalidation: Invalidation::new(ledger),
            views,
            cores,
            view,
            backlog: Vec::new(),
            elders: self.members().map(|it| (it, self.nodes[it].life)).collect(),
        }
    }

    /// Now and then a node comes back in another zone.
    fn zone(&self, index: usize, life: u32) -> Zone {
        let turn = match self.are_pods {
            true => self.pod_zones.get(index).copied().unwrap_or(index),
            false => index + life as usize / 3,
        };
        match self.settings.zones {
            0 => Zone::NONE,
            zones => Zone::parse(&format!("zone-{}", turn % zones)).unwrap(),
        }
    }

    /// What a node says to another, as it is sent.
    fn encoded(&mut self, message: membership::Message) -> Vec<u8> {
        self.lists_sent += usize::from(!message.marks.is_empty());
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        bytes
    }

    pub fn schedule(&mut self, delay_ms: u64, event: Event) {
        self.order += 1;
        let scheduled = Scheduled {
            at: self.now + delay_ms,
            order: self.order,
            event,
        };
        self.queue.push(Reverse(scheduled));
    }

    /// Carries out events until one of the driver's comes up; false when time is over.
    pub fn run_until(&mut self, end: u64) -> Option<u64> {
        while let Some(Reverse(next)) = self.queue.peek() {
            if next.at > end {
                break;
            }
            let Some(Reverse(next)) = self.queue.pop() else {
                break;
            };
            self.now = self.now.max(next.at);
            if let Event::Driver(number) = next.event {
                return Some(number);
            }
            self.carry_out(next.event);
        }
        self.now = self.now.max(end);
        None
    }

    /// What time it is in the cluster, by a node.
    pub fn time_of(&self, node: usize) -> UnixMs {
        self.nodes[node]
            .membership
            .clock()
            .time_at(self.boot_ms(node))
    }

    /// What the boot clock of a node's machine reads.
    pub fn boot_ms(&self, node: usize) -> u64 {
        self.nodes[node].clocks.boot_ms(self.now)
    }

    fn by_address(&self, address: &str) -> Option<usize> {
        self.nodes
            .iter()
            .position(|node| node.up && node.address == address)
    }

    fn passes(&mut self, from: usize, to: usize) -> Option<u64> {
        if from == to {
            return Some(0);
        }
        if self.cut.contains(&(from, to)) || self.rng.below(100) < self.network.loss_percent {
            return None;
        }
        let delay = 1 + self.rng.below(self.network.delay_ms_max as usize + 1) as u64;
        Some(delay + self.nodes[from].slow_ms)
    }

    fn carry_out(&mut self, event: Event) {
        let target = match &event {
            Event::Tick { node, life }
            | Event::End { node, life }
            | Event::CoresDone { node, life, .. }
                if self.nodes[*node].life == *life =>
            {
                Some(*node)
            }
            Event::Frame { envelope, .. } => self.by_address(&envelope.to),
            Event::Answer { envelope, .. } | Event::Timeout { envelope } => {
                Some(envelope.from).filter(|&from| self.nodes[from].life == envelope.life)
            }
            Event::Gossip { to, .. } => self.by_address(to),
            Event::GossipReply { to, life, .. } => {
                Some(*to).filter(|&to| self.nodes[to].life == *life)
            }
            _ => None,
        };
        let Some(target) = target.filter(|&target| self.nodes[target].up) else {
            return;
        };
        if self.nodes[target].paused {
            self.nodes[target].backlog.push(event);
            return;
        }
        let now = self.time_of(target);
        match event {
            Event::Tick { node, life } => {
                let mut rng = Rng::new(self.rng.next_u64());
                let (boot_ms, wall) = (self.boot_ms(node), self.nodes[node].clocks.wall(self.now));
                let Process {
                    membership,
                    invalidation,
                    ..
                } = &mut self.nodes[node];
                membership.clock_mut().set_wall(boot_ms, wall);
                let was_member = membership.joined();
                membership.tick(boot_ms, &mut rng);
                // Joining takes a message.
                let has_founded = !was_member && membership.joined();
                invalidation.tick(membership, boot_ms, &mut rng);
                if has_founded {
                    self.note_founder(node);
                }
                for core in &mut self.nodes[node].cores {
                    core.tick(now);
                    core.tick_copies(now);
                    while core.reap(now, REAP_STEPS) {}
                }
                self.schedule(TICK_MS, Event::Tick { node, life });
            }
            Event::Frame { envelope, bytes } => self.frame(target, envelope, &bytes, now),
            Event::Answer { envelope, bytes } => {
                let lane = Lane::ALL[usize::from(envelope.lane)];
                let Envelope { peer, sequence, .. } = envelope;
                let core = &mut self.nodes[target].cores[envelope.core];
                match envelope.again {
                    true => core.answered_again(peer, lane, sequence, &bytes, now),
                    false => core.answered(peer, lane, sequence, &bytes, now),
                }
            }
            Event::Timeout { envelope } => {
                let lane = Lane::ALL[usize::from(envelope.lane)];
                self.nodes[target].cores[envelope.core].failed(
                    envelope.peer,
                    lane,
                    envelope.sequence,
                    now,
                );
            }
            Event::Gossip { from, bytes, .. } => {
                let message = membership::Message::decode(&bytes).unwrap();
                let reply = self.drive(target, |invalidation, members, now, rng| {
                    if !Invalidation::needs_cores(&message) {
                        return invalidation.receive(members, now, rng, &message);
                    }
                    invalidation.queue(message, from);
                    invalidation.tick(members, now, rng);
                    None
                });
                if let Some(reply) = reply {
                    let bytes = self.encoded(reply);
                    self.reply(target, from, bytes);
                }
            }
            Event::GossipReply { round, bytes, .. } => {
                self.drive(target, |invalidation, members, now, rng| {
                    if let Some(round) = round {
                        invalidation.answered(members, now, rng, round, Some(&bytes));
                    }
                    if let Ok(message) = membership::Message::decode(&bytes) {
                        invalidation.receive(members, now, rng, &message);
                    }
                });
            }
            Event::CoresDone { version, .. } => {
                self.drive(target, |invalidation, members, now, rng| {
                    invalidation.cores_done(members, now, rng, version);
                });
            }
            Event::End { node, .. } => self.nodes[node].up = false,
            Event::Driver(_) => {}
        }
        if self.nodes[target].up {
            self.follow_up(target);
        }
    }

    /// The nodes that have a cluster, and do not leave it.
    pub fn members(&self) -> impl Iterator<Item = usize> {
        self.up().filter(|&it| {
            let membership = &self.nodes[it].membership;
            membership.joined() && !membership.draining()
        })
    }

    fn note_founder(&mut self, founder: usize) {
        let is_elder = |&it: &usize| {
            self.nodes[founder]
                .elders
                .contains(&(it, self.nodes[it].life))
        };
        let elders = Vec::from_iter(self.members().filter(is_elder));
        if !elders.is_empty() {
            self.second_founder.get_or_insert((founder, elders));
        }
    }

    /// Calls `act` with a node's two machines, its boot clock and randomness.
    pub fn drive<R>(
        &mut self,
        index: usize,
        act: impl FnOnce(&mut Invalidation, &mut Membership, u64, &mut Rng) -> R,
    ) -> R {
        let (boot_ms, mut rng) = (self.boot_ms(index), Rng::new(self.rng.next_u64()));
        let node = &mut self.nodes[index];
        act(
            &mut node.invalidation,
            &mut node.membership,
            boot_ms,
            &mut rng,
        )
    }

    fn gossip(&mut self, from: Sender, to: &str, message: membership::Message) {
        let bytes = self.encoded(message);
        if let Some(receiver) = self.by_address(to)
            && let Some(delay) = self.passes(from.node, receiver)
        {
            let to = to.to_string();
            self.schedule(delay, Event::Gossip { from, to, bytes });
        }
    }

    fn reply(&mut self, from: usize, Sender { node: to, round }: Sender, bytes: Vec<u8>) {
        let life = round.map_or(self.nodes[to].life, |(life, _)| life);
        let round = round.map(|(_, round)| round);
        if let Some(delay) = self.passes(from, to) {
            self.schedule(
                delay,
                Event::GossipReply {
                    to,
                    life,
                    round,
                    bytes,
                },
            );
        }
    }

    fn frame(&mut self, target: usize, envelope: Envelope, bytes: &[u8], now: UnixMs) {
        let sender = self.nodes[envelope.from].view.process();
        let node = &mut self.nodes[target];
        if !node.view.knows(sender) {
            // It is refused, which the sender hears at once.
            self.schedule(1, Event::Timeout { envelope });
            return;
        }
        let cores = CoreCount::new(node.cores.len()).unwrap();
        let split = message::split(bytes, cores).unwrap();
        let mut answers = Vec::new();
        for (core, part) in &split.parts {
            let mut answer = Vec::new();
            node.cores[core.index()]
                .handle_frame(part, now, &mut answer)
                .unwrap();
            answers.push((*core, answer));
        }
        let (frame, bytes) = (bytes, message::join(&split.order, &answers).unwrap());
        crate::trace::frame(self.now, (envelope.from, target), frame, &bytes);
        if let Some(delay) = self.passes(target, envelope.from) {
            let delay = self.in_order(&envelope, true, delay);
            self.schedule(delay, Event::Answer { envelope, bytes });
        }
    }

    /// The delay of a frame or of its answer, behind the earlier ones of its window.
    fn in_order(&mut self, envelope: &Envelope, is_answer: bool, delay: u64) -> u64 {
        if self.window == 1 || envelope.lane != Lane::Data as u8 || envelope.again {
            return delay;
        }
        let connection = (envelope.from, envelope.core, envelope.peer);
        let last = &mut self.arrivals.entry(connection).or_default()[usize::from(is_answer)];
        *last = (self.now + delay).max(*last);
        *last - self.now
    }

    /// Does what a node has left to do: frames, gossip, views, answers to clients.
    pub fn follow_up(&mut self, index: usize) {
        use invalidation::Action::{Announce, Cores, Done, Member, Reply};
        loop {
            let node = &mut self.nodes[index];
            let Some(action) = node.invalidation.poll_action(&mut node.membership) else {
                break;
            };
            let life = node.life;
            let sender = |round| Sender { node: index, round };
            match action {
                Member(MemberAction::Send { to, message, .. }) => {
                    self.gossip(sender(None), &to, *message)
                }
                Member(MemberAction::Changed | MemberAction::Twin { .. }) => {}
                Member(MemberAction::GiveWay { .. }) => self.nodes[index].up = false,
                Member(MemberAction::StartOver) => {
                    self.started_over += 1;
                    return self.restart_empty(index);
                }
                Announce {
                    to, message, round, ..
                } => self.gossip(sender(Some((life, round))), &to, *message),
                Cores(task) => self.run_on_cores(index, &task),
                Reply(to, bytes) => self.reply(index, to, bytes),
                Done(number, result) => self.answer(number, result),
            }
        }
        self.renew_view(index);
        self.follow_asked(index);
        self.follow(index);
        self.end_if_drained(index);
        for core in 0..self.nodes[index].cores.len() {
            if self.order.is_multiple_of(UNPACKED_ONCE_IN) {
                let now = self.time_of(index);
                self.nodes[index].cores[core].unpack_attempts(now);
            }
            self.collect(index, core);
            let peers: Vec<(NodeIx, String)> = self.nodes[index]
                .view
                .nodes()
                .map(|(ix, node)| (ix, node.peer_address.to_string()))
                .collect();
            let cores = CoreCount::new(self.nodes[index].cores.len()).unwrap();
            for (peer, to) in peers {
                self.nodes[index].cores[core].set_window(peer, self.window);
                for lane in Lane::ALL {
                    while let Some((sequence, frame)) =
                        self.nodes[index].cores[core].poll(peer, lane)
                    {
                        let mut keys = frame.operations().filter_map(|(_, op)| op.key());
                        assert!(
                            frame.spans_cores()
                                || keys
                                    .all(|it| KeyHash::of(it).partition().core(cores).index()
                                        == core),
                            "a peer with as many cores would not split this frame"
                        );
                        drop(keys);
                        let bytes = frame.to_vec();
                        let envelope = Envelope {
                            from: index,
                            life: self.nodes[index].life,
                            core,
                            to: to.clone(),
                            peer,
                            lane: lane as u8,
                            sequence,
                            again: false,
                        };
                        match peer == self.nodes[index].view.me() {
                            true => self.pass_between_cores(envelope, bytes),
                            false => self.transmit(envelope, bytes),
                        }
                    }
                }
            }
            self.collect(index, core);
        }
    }

    /// A frame for the sender's own node is never lost, and has no timeout.
    fn pass_between_cores(&mut self, envelope: Envelope, bytes: Vec<u8>) {
        self.schedule(0, Event::Frame { envelope, bytes });
    }

    fn transmit(&mut self, envelope: Envelope, bytes: Vec<u8>) {
        let timeout = Event::Timeout {
            envelope: envelope.clone(),
        };
        self.schedule(PEER_TIMEOUT.get(), timeout);
        if envelope.lane == Lane::Bulk as u8 && self.cannot_repair.contains(&envelope.from) {
            return;
        }
        let Some(receiver) = self.by_address(&envelope.to) else {
            return;
        };
        if let Some(delay) = self.passes(envelope.from, receiver) {
            if self.rng.below(100) < self.network.duplicate_percent {
                let late = delay + self.rng.below(400) as u64;
                let again = Envelope {
                    again: true,
                    ..envelope.clone()
                };
                let bytes = bytes.clone();
                let envelope = again;
                self.schedule(late, Event::Frame { envelope, bytes });
            }
            let late_ms = self.late_ms.get(&(envelope.from, receiver));
            let late_ms = late_ms.filter(|_| envelope.lane == Lane::Data as u8);
            let delay = self.in_order(&envelope, false, delay + late_ms.unwrap_or(&0));
            self.schedule(delay, Event::Frame { envelope, bytes });
        }
    }

    /// Has a node say goodbye once it has handed over, and end a little later.
    fn end_if_drained(&mut self, index: usize) {
        let node = &self.nodes[index];
        let unsent: usize = node.cores.iter().map(Coordinator::unsent).sum();
        let follows = node.view.version() == node.membership.version();
        let has_handed_over = || {
            node.view.abstention() != Abstention::None
                || follows && unsent == 0 && node.view.can_spare_me()
        };
        if node.draining
            && has_handed_over()
            && self.drive(index, |_, members, now, rng| members.abstain(now, rng))
        {
            self.say_goodbye(index);
        }
    }

    /// Ends a drain, as its timeout would.
    pub fn say_goodbye(&mut self, index: usize) {
        let boot_ms = self.boot_ms(index);
        let node = &mut self.nodes[index];
        node.draining = false;
        node.membership.leave(boot_ms);
        let life = node.life;
        self.schedule(100, Event::End { node: index, life });
    }

    /// Tells a node to leave.
    pub fn drain(&mut self, index: usize) {
        let boot_ms = self.boot_ms(index);
        let mut rng = Rng::new(self.rng.next_u64());
        let node = &mut self.nodes[index];
        node.draining = true;
        node.membership.drain(boot_ms, &mut rng);
        self.follow_up(index);
    }

    /// Notes which clears every node knows by now.
    pub fn follow_clears(&mut self) {
        for clear in self.clears.iter_mut().filter(|clear| clear.known.is_none()) {
            let mut up = self.nodes.iter().filter(|node| node.up);
            if up.all(|node| clear.is_known_to(node)) {
                clear.known = Some(self.now);
            }
        }
    }

    /// Whether a clear is forgotten because the node that was asked ended before it reached any other.
    pub fn ended_untold(&self, clear: &Clear) -> bool {
        let (node, life) = clear.asked_of;
        let asked = &self.nodes[node];
        let has_ended = !asked.up || asked.life != life;
        has_ended && !self.up().any(|node| clear.is_known_to(&self.nodes[node]))
    }

    /// Ends a node for good, as a machine that breaks.
    pub fn kill(&mut self, index: usize) {
        self.nodes[index].up = false;
    }

    /// Whether a node takes writes of clients.
    pub fn takes_writes(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        node.up && !node.paused && !node.membership.draining()
    }

    /// Tells membership how far the cores have come, as the control thread does.
    fn follow(&mut self, index: usize) {
        let boot_ms = self.boot_ms(index);
        let mut rng = Rng::new(self.rng.next_u64());
        let node = &mut self.nodes[index];
        let lacking = |core: &Coordinator| !core.view().joined() || core.sync().missing() > 0;
        let holding = !node.cores.iter().any(lacking);
        let version = node.view.version();
        let has_retired = node.cores.iter().any(|core| !core.retired().is_empty());
        // A real node can join before its cores have published any count.
        let joined = node.cores.iter().filter(|core| core.view().joined());
        let fills = joined.map(Coordinator::fill_percent);
        node.membership
            .set_fill_percent(fills.fold(self.fill_percent_min, u64::max));
        node.membership.set_has_retired(has_retired);
        if node.cores.iter().all(Coordinator::is_drained) {
            node.membership.set_drained(version);
        }
        node.membership.follow(boot_ms, &mut rng, version, holding);
        let stores = node.cores.iter().map(|core| core.local());
        let cores = stores.map(|store| CoresKnow {
            removing_since: store.shard().sweeper().removing_since(),
            newest: store.newest(),
        });
        let cores = cores.reduce(CoresKnow::with).unwrap_or_default();
        node.invalidation
            .expire(&mut node.membership, boot_ms, cores);
    }

    pub fn give_tag_marks(&mut self, index: usize) {
        let now = self.time_of(index);
        let node = &mut self.nodes[index];
        for core in &mut node.cores {
            let marks = node.invalidation.ledger().tag_log().marks().clone();
            core.local_mut().follow_tag_marks(marks, now);
        }
    }

    pub fn renew_view(&mut self, index: usize) {
        let now = self.time_of(index);
        let node = &mut self.nodes[index];
        node.view.renew_lease(&node.membership);
        if node.view.version() == node.membership.version()
            && node.view.joined() == node.membership.joined()
        {
            return;
        }
        let ledger = node.invalidation.ledger();
        let view = Arc::new(
            PLACEMENTS.with_borrow_mut(|known| node.views.of(&node.membership, ledger, known)),
        );
        node.view = Arc::clone(&view);
        for core in &mut node.cores {
            core.set_view(Arc::clone(&view), now);
        }
        self.give_tag_marks(index);
    }

    /// Takes the outcomes of operations that are finished.
    fn collect(&mut self, index: usize, core: usize) {
        let mut finished = Vec::new();
        self.nodes[index].cores[core].take_finished(&mut finished);
        for (batch, reply_to) in finished {
            self.done(reply_to.reply, batch);
        }
    }

    fn done(&mut self, request: usize, mut batch: Box<hypercache_data::commands::Batch>) {
        let Some((mut fanout, command_id)) = self.fanouts.remove(&request) else {
            return;
        };
        let entered = self.entered.remove(&request);
        if let Some((node, _, core)) = entered.filter(|it| self.nodes[it.0].life == it.1) {
            self.nodes[node].cores[core].keep_copies(&mut batch);
        }
        fanout.put_back(batch);
        if let Some(command) = request.checked_sub(COMMANDS) {
            let (_, outcome) = fanout.outcome(command_id).unwrap();
            self.told[command] = Some(Told::of(outcome));
            return;
        }
        if let Some(attempt) = request.checked_sub(ATTEMPTS) {
            let (_, outcome) = fanout.outcome(command_id).unwrap();
            self.attempts[attempt].came = came(outcome);
            self.attempts[attempt].ended = self.now;
            return;
        }
        let (_, outcome) = fanout.outcome(command_id).unwrap();
        let done = match outcome {
            Outcome::Found(item) | Outcome::Computed(item) => found(&item),
            Outcome::Missing => Done::Missing,
            Outcome::Stored(version) | Outcome::Deleted(version) => Done::Written(Some(version)),
            _ => Done::Failed,
        };
        self.requests[request].result = Some(done);
        self.requests[request].ended = self.now;
    }

    /// What a core answers a read of another core's key from a copy, if it has one. Notes when
    /// the key's own core would answer otherwise.
    fn read_copy(
        &mut self,
        node: usize,
        entered: usize,
        key: usize,
        consistency: Consistency,
    ) -> Option<Done> {
        let now = self.time_of(node);
        let (bytes, cores) = (&self.keys[key], &mut self.nodes[node].cores);
        let hash = KeyHash::of(bytes);
        let core = hash.partition().core(CoreCount::new(cores.len())?);
        let copied = cores[entered].get_copy(hash, bytes, consistency, now);
        let copied = copied.and_then(finding)?;
        let owned = cores[core.index()].get_here(hash, bytes, consistency, now);
        let owned = owned.and_then(finding);
        self.copies_read += 1;
        if owned.as_ref() != Some(&copied) && self.stale_copy.is_none() {
            let wrong = format!("a copy says {copied:?}, its owner {owned:?}");
            self.stale_copy = Some(wrong);
        }
        Some(copied)
    }

    /// Reads every copy there is. Clients, who come to a copy only if they read a key twice at
    /// one node while nobody writes it, would find few.
    pub fn read_all_copies(&mut self) {
        for node in 0..self.nodes.len() {
            if !self.nodes[node].up || self.nodes[node].paused {
                continue;
            }
            for core in 0..self.nodes[node].cores.len() {
                for key in 0..self.keys.len() {
                    self.read_copy(node, core, key, Consistency::One);
                }
            }
        }
    }

    /// Starts an operation at a node, as its client listener would.
    pub fn request(
        &mut self,
        node: usize,
        key: usize,
        kind: Kind,
        consistency: Consistency,
    ) -> usize {
        self.request_expiring(node, key, kind, consistency, None)
    }

    /// The same, for a value that lives so long if one is put.
    pub fn request_expiring(
        &mut self,
        node: usize,
        key: usize,
        kind: Kind,
        consistency: Consistency,
        ttl_ms: Option<u64>,
    ) -> usize {
        let now = self.time_of(node);
        let expires_at = ttl_ms.map(|ttl_ms| UnixMs(now.0 + ttl_ms));
        let number = self.requests.len();
        self.requests.push(Request {
            key,
            started: self.now,
            ended: u64::MAX,
            consistency,
            kind: kind.clone(),
            expiry: ttl_ms.map(|ttl_ms| Expiry {
                first: self.now + ttl_ms - TIME_OFF_MS_MAX.min(ttl_ms),
                last: self.now + ttl_ms + TIME_OFF_MS_MAX,
                by_clear: false,
            }),
            time_ahead_ms: now.0 as i64 - self.now as i64,
            result: None,
        });
        let bytes = self.keys[key].clone();
        let hash = KeyHash::of(&bytes);
        let cores = CoreCount::new(self.nodes[node].cores.len()).unwrap();
        let core = hash.partition().core(cores);
        // The core that the client is connected to.
        let entered = self.rng.below(cores.get());
        let enters_elsewhere = kind == Kind::Get && entered != core.index();
        if enters_elsewhere && let Some(copied) = self.read_copy(node, entered, key, consistency) {
            self.requests[number].result = Some(copied);
            self.requests[number].ended = self.now;
            return number;
        }
        let mut fanout = Fanout::new(cores);
        let attributes = match &kind {
            Kind::Put(value) => attributes_for(value),
            _ => Vec::new(),
        };
        let action = match &kind {
            // The reply to a query is the whole value here.
            Kind::Get if (number + 1).is_multiple_of(self.query_every) => {
                Action::Query(ValueIn::Bytes(b"all"))
            }
            Kind::Get => Action::Get,
            Kind::Put(value) => Action::Put {
                value: ValueIn::Bytes(value),
                attributes: (!attributes.is_empty()).then_some(ValueIn::Bytes(&attributes)),
                expires_at,
            },
            Kind::Delete => Action::Delete,
        };
        let command = Command {
            hash,
            key: &bytes,
            action,
            consistency,
        };
        let command_id = fanout.add(core, command);
        let mut batch = fanout.take(0).unwrap();
        if enters_elsewhere {
            // Keys are few and read seldom: every one of them counts as hot.
            batch.want_copy(0);
        }
        self.fanouts.insert(number, (fanout, command_id));
        self.entered
            .insert(number, (node, self.nodes[node].life, entered));
        let reply_to = ReplyTo {
            core,
            reply: number,
            served_by: core,
        };
        if let Some(batch) = self.nodes[node].cores[core.index()].run(batch, reply_to, now) {
            self.done(number, batch);
        }
        self.follow_up(node);
        number
    }

    /// Starts an operation on a key that is changed conditionally.
    pub fn attempt(&mut self, node: usize, key: usize, ask: Ask) -> usize {
        let number = self.attempts.len();
        let (action, consistency) = action(&ask);
        self.attempts.push(Attempt {
            node,
            key,
            started: self.now,
            ended: u64::MAX,
            ask,
            came: Came::Unknown,
        });
        self.start(ATTEMPTS + number, node, key, action, consistency);
        number
    }

    /// Starts any operation on a key. What becomes of it is told under the number that this returns.
    pub fn command(
        &mut self,
        node: usize,
        key: usize,
        action: Action<'_>,
        consistency: Consistency,
    ) -> usize {
        let number = self.told.len();
        self.told.push(None);
        self.start(COMMANDS + number, node, key, action, consistency);
        number
    }

    fn start(
        &mut self,
        reply: usize,
        node: usize,
        key: usize,
        action: Action<'_>,
        consistency: Consistency,
    ) {
        let bytes = self.keys[key].clone();
        self.start_command(reply, node, Command::new(&bytes, action, consistency));
    }

    /// Like [`World::command`], for any key.
    pub fn submit(&mut self, node: usize, command: Command<'_>) -> usize {
        let number = self.told.len();
        self.told.push(None);
        self.start_command(COMMANDS + number, node, command);
        number
    }

    fn start_command(&mut self, reply: usize, node: usize, command: Command<'_>) {
        let now = self.time_of(node);
        let cores = CoreCount::new(self.nodes[node].cores.len()).unwrap();
        let (mut fanout, core) = (Fanout::new(cores), command.hash.partition().core(cores));
        let command_id = fanout.add(core, command);
        let batch = fanout.take(0).unwrap();
        self.fanouts.insert(reply, (fanout, command_id));
        let reply_to = ReplyTo {
            core,
            reply,
            served_by: core,
        };
        if let Some(batch) = self.nodes[node].cores[core.index()].run(batch, reply_to, now) {
            self.done(reply, batch);
        }
        self.follow_up(node);
    }

    /// The core of a node that has a key.
    pub fn core_of(&self, node: usize, key: usize) -> CoreId {
        let cores = CoreCount::new(self.nodes[node].cores.len()).unwrap();
        KeyHash::of(&self.keys[key]).partition().core(cores)
    }

    /// The files that a node leaves if it ends now, or has left when it ended.
    pub fn files_of(&mut self, index: usize) -> Vec<Vec<u8>> {
        let now = self.time_of(index);
        let node = &mut self.nodes[index];
        let Some(mut checkpoint) = node
            .invalidation
            .ledger()
            .checkpoint(&node.membership, boot_id(index))
        else {
            return Vec::new();
        };
        if !self.saves_members {
            checkpoint.message.saved_at = UnixMs(0);
            checkpoint.message.updates.clear();
        }
        let cores = node.cores.iter_mut().map(|core| {
            let mut file = Vec::new();
            let written = core.save(&checkpoint, now, |bytes| {
                file.extend_from_slice(bytes);
                Ok::<_, Infallible>(())
            });
            written.map(|()| file).unwrap()
        });
        cores.collect()
    }

    /// Kills a node; it starts again at once with these files.
    pub fn restart_with(&mut self, index: usize, files: Vec<Vec<u8>>) {
        self.files = files;
        self.restart_empty(index);
    }

    /// The same with what it has, if nodes keep that.
    pub fn restart(&mut self, index: usize) {
        let files = match self.keeps_items {
            true => self.files_of(index),
            false => Vec::new(),
        };
        self.restart_with(index, files);
    }

    /// Kills a node; it starts again at once, empty, at another address.
    pub fn restart_empty(&mut self, index: usize) {
        let life = self.nodes[index].life + 1;
        let cores = if self.are_pods {
            2
        } else {
            self.nodes[index].cores.len()
        };
        // What clients had under way there is never answered.
        let process = self.process(index, life, cores);
        self.nodes[index] = process;
        self.schedule(0, Event::Tick { node: index, life });
    }

    /// Starts another process under the id of a node, at an address of its own.
    pub fn start_twin(&mut self, of: usize) -> usize {
        let index = self.nodes.len();
        let process = self.process_under(self.nodes[of].id.clone(), index, 0, 1);
        self.nodes.push(process);
        self.schedule(
            0,
            Event::Tick {
                node: index,
                life: 0,
            },
        );
        index
    }

    pub fn pause(&mut self, index: usize) {
        self.nodes[index].paused = true;
    }

    pub fn resume(&mut self, index: usize) {
        self.nodes[index].paused = false;
        for event in std::mem::take(&mut self.nodes[index].backlog) {
            self.schedule(0, event);
        }
    }

    /// Nodes that own a key, by the view of the first that is up.
    pub fn owners(&self, key: usize) -> Vec<usize> {
        let partition = KeyHash::of(&self.keys[key]).partition();
        let first = self.up().next().expect("a node is up");
        let ids = self.nodes[first].view.owner_ids(partition);
        ids.filter_map(|id| self.nodes.iter().position(|node| node.id == id))
            .collect()
    }

    /// What a node holds of a key.
    pub fn resident(&self, node: usize, key: usize) -> Option<hypercache_data::store::Resident> {
        let hash = KeyHash::of(&self.keys[key]);
        let cores = CoreCount::new(self.nodes[node].cores.len()).unwrap();
        let core = hash.partition().core(cores);
        self.nodes[node].cores[core.index()]
            .local()
            .resident(hash, &self.keys[key])
    }

    pub fn value(&self, node: usize, key: usize) -> Option<Vec<u8>> {
        let hash = KeyHash::of(&self.keys[key]);
        let cores = CoreCount::new(self.nodes[node].cores.len()).unwrap();
        let core = hash.partition().core(cores);
        let shard = self.nodes[node].cores[core.index()].local().shard();
        let item = shard.peek(hash, &self.keys[key], self.time_of(node))?;
        Some(item.value.bytes().to_vec())
    }

    /// Whether a node has a value of a key that asks to be kept.
    pub fn keeps(&self, node: usize, key: usize) -> bool {
        let (core, key) = (self.core_of(node, key), &self.keys[key]);
        let shard = self.nodes[node].cores[core.index()].local().shard();
        let item = shard.peek(KeyHash::of(key), key, self.time_of(node));
        item.is_some_and(|item| item.attributes.is_kept())
    }

    /// Whether a node shows the value of a key as one that was made stale; none if it has none.
    pub fn is_stale(&self, node: usize, key: usize) -> Option<bool> {
        let (core, key) = (self.core_of(node, key), &self.keys[key]);
        let shard = self.nodes[node].cores[core.index()].local().shard();
        let item = shard.peek(KeyHash::of(key), key, self.time_of(node))?;
        let fate = shard
            .invalidations()
            .fate(key, item.version, item.attributes);
        Some(fate == Fate::Stale || item.attributes.is_made_stale())
    }

    pub fn settings(&self) -> &WorldSettings {
        &self.settings
    }

    /// Sets the replication factor of the nodes that start from now on.
    pub fn set_replication(&mut self, replication: usize) {
        self.settings.replication = replication;
    }

    /// Sets the limits and the zones of the nodes that start from now on.
    pub fn reconfigure(&mut self, settings: WorldSettings) {
        self.settings = settings;
    }

    /// Renames the keys so that they share a few partitions, as the keys of a real cache do.
    pub fn crowd_keys(&mut self, partitions: usize) {
        let names = (0..).map(|number| format!("key-{number}").into_bytes());
        let is_among = |key: &Vec<u8>| KeyHash::of(key).partition().index() < partitions;
        let count = self.keys.len();
        self.keys = CROWDED.with_borrow_mut(|known| {
            let known = known.entry((partitions, count));
            let keys = known.or_insert_with(|| names.filter(is_among).take(count).collect());
            keys.clone()
        });
    }

    /// Has each core of a node evict so many values, as if its memory had run out.
    pub fn evict(&mut self, node: usize, count: usize) {
        for core in &mut self.nodes[node].cores {
            core.local_mut().shard_mut().evict(count);
        }
    }

    /// Whether nodes may be too small for what is written.
    pub fn evicts(&self) -> bool {
        self.settings.items_max > 0
    }

    /// How many items the nodes that are up have evicted.
    pub fn evicted(&self) -> u64 {
        let cores = self.up().flat_map(|node| &self.nodes[node].cores);
        let evicted = cores.map(|core| core.local().shard().stats().evicted_items);
        evicted.sum()
    }

    pub fn up(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|&index| self.nodes[index].up)
    }

    /// Whether every node that is up sees just those alive, and no change of owners is
    /// under way.
    pub fn converged(&self) -> bool {
        let first = self.up().next().map(|first| self.nodes[first].view.terms());
        self.up().all(|index| {
            let view = &self.nodes[index].view;
            let alive = view.nodes().filter(|(_, peer)| peer.state == State::Alive);
            alive.count() == self.up().count()
                && view.joined()
                && view.has_lease(self.time_of(index))
                && self.nodes[index].membership.placed()
                && Some(view.terms()) == first
        })
    }

    /// Where every node stands, for whoever looks into a broken seed.
    pub fn describe(&self) -> String {
        let describe = |node: &Process| {
            let membership = &node.membership;
            let rosters = (
                membership.situation().reading(),
                membership.situation().also(),
            );
            let missing = node.cores.iter().map(|core| core.sync().missing());
            let members = membership.members().map(|member| {
                let Member {
                    identity,
                    state,
                    standing,
                    ..
                } = member;
                format!("\n    {} {state:?} {standing:?}", identity.id)
            });
            format!(
                "{} up {} life {} missing {} {rosters:?}{}",
                node.id,
                node.up,
                node.life,
                missing.sum::<usize>(),
                members.collect::<String>()
            )
        };
        let nodes: Vec<String> = self.nodes.iter().map(describe).collect();
        nodes.join("\n")
    }

    /// Whether no node that is up has a change of owners under way.
    pub fn settled(&self) -> bool {
        let settled = |index: usize| {
            let node = &self.nodes[index];
            node.view.joined() && node.membership.placed()
        };
        self.up().all(settled)
    }

    /// How many nodes do not have the data of all their partitions.
    pub fn lacking(&self) -> usize {
        let has_all = |index: &usize| {
            let node = &self.nodes[*index];
            node.view.joined() && node.cores.iter().all(|core| core.sync().missing() == 0)
        };
        self.up().filter(|index| !has_all(index)).count()
    }

    /// Nodes that have left without anybody having heard their goodbye: changes of owners wait
    /// for them until they are back, or the grace is over.
    pub fn left_unheard(&self) -> Vec<usize> {
        let is_unheard = |index: &usize| {
            let id = &*self.nodes[*index].id;
            let members = self.up().flat_map(|up| self.nodes[up].membership.members());
            let mut known = members
                .filter(|member| *member.identity.id == *id)
                .peekable();
            known.peek().is_some() && known.all(|member| !member.standing.gone)
        };
        let down = (0..self.nodes.len()).filter(|&index| !self.nodes[index].up);
        down.filter(is_unheard).collect()
    }

    /// How many members of any roster, old or to come, are down: owners change only where more
    /// than half of a roster is there.
    pub fn broken(&self) -> usize {
        let is_placed = |node: &Process| {
            self.up()
                .any(|up| self.nodes[up].membership.situation().may_own(&node.id))
        };
        let nodes = self.nodes.iter();
        nodes.filter(|node| !node.up && is_placed(node)).count()
    }

    /// How many owners of a key may lose its data with a majority of them left.
    pub fn survivable(&self) -> usize {
        let rosters = self.up().flat_map(|index| {
            let membership = &self.nodes[index].membership;
            std::iter::once(membership.situation().reading()).chain(membership.situation().also())
        });
        let smallest = rosters.map(|roster| roster.members().len()).min();
        (smallest.unwrap_or(0).min(self.settings.replication)).saturating_sub(1) / 2
    }

    /// How many nodes that keys are read from are away, about to leave, or lack data.
    pub fn weakness(&self) -> usize {
        let lacks = |core: &Coordinator| {
            let view = core.view();
            let lacks = |partition| view.owns(partition) && !core.holds(partition);
            let own =
                |partition: &PartitionId| partition.core(core.config().cores) == core.config().core;
            !view.joined() || core.sync().missing() > 0 && PartitionId::all().filter(own).any(lacks)
        };
        // The others may switch to a newcomer before they learn that it has restarted empty.
        let is_empty_newcomer = |node: &Process| {
            !node.membership.situation().reading().contains(&node.id)
                && node.cores.iter().any(|core| core.sync().missing() > 0)
        };
        let is_strong = |node: &Process| {
            node.up
                && !node.membership.draining()
                && !node.cores.iter().any(lacks)
                && !is_empty_newcomer(node)
        };
        let is_read = |node: &Process| {
            self.up().any(|reader| {
                self.nodes[reader]
                    .membership
                    .situation()
                    .reading()
                    .contains(&node.id)
            })
        };
        let nodes = self.nodes.iter();
        nodes
            .filter(|node| is_read(node) && !is_strong(node))
            .count()
    }
}
