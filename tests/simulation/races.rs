//! Races between a few operations on one key, message by message.
//!
//! In a [`World`](crate::world::World) all messages take about equally long, so an order that needs one of them
//! overtaken by dozens hardly occurs. Here a scheduler picks each step: deliver a frame or its answer, lose it, repair a
//! replica, let a clock jump, restart an owner. Some frames take a hundred times as long as others, above all
//! those that write.
//! Coordinators and stores are real; only `pods` adds the membership protocol. Each history must be linearizable.

mod attempts;
mod batches;
mod full_owners;
mod guards;
mod healthy;
mod holds;
mod lists;
mod order;
mod overload;
mod pipelines;
mod planned;
mod pods;
mod readers;
mod ropes;
mod scripted;
mod serial;
mod tours;
mod transactions;
mod turns;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hypercache_data::clock::{NodeHash, Origin, UnixMs, Version};
use hypercache_data::cluster::coordinator::{Config, Lane};
use hypercache_data::cluster::membership::{ProcessId, State};
use hypercache_data::cluster::message::{FORMAT, Frames, PeerOp, WriteOp};
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::cluster::rng::Rng;
use hypercache_data::cluster::view::Node;
use hypercache_data::cluster::zone::Zone;
use hypercache_data::cluster::{Coordinator, LocalStore, NodeIx, View};
use hypercache_data::commands::{Batch, Command, CommandId, Consistency, Fanout, ReplyTo};
use hypercache_data::hash::{CoreCount, CoreId, KeyHash};
use hypercache_data::store::{EvictionPolicy, Shard, ShardConfig};

use crate::history::Broken;
use crate::register::{Ask, Attempt, Came, is_linearizable};
use crate::scenarios::SETTINGS;
use crate::world::{ACK_WINDOW_MS, EPOCH_MS, action, came, core_config, shard_config};
use crate::{seeds, window_of};

/// Three own a key, and two do not.
const NODES: usize = 5;
/// Histories of one seed, each on a new key.
const HISTORIES: usize = 100;
/// Operations of one history, and how many of them are in progress at a time.
const OPERATIONS: usize = 16;
const CLIENTS: usize = 4;
/// One history in so many has a restart, which takes as long as all the others.
const RESTART_ONCE_IN: usize = 20;

/// A frame that is in flight from one node to another.
struct Flight {
    sequence: u64,
    /// The frame, or its answer once it is served.
    bytes: Vec<u8>,
    is_served: bool,
    is_resent: bool,
    /// One in so many chances to move on is taken.
    slowness: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Delivery {
    Arrives,
    Lost,
    /// Its connection breaks, and the frame goes again over another one.
    Resent,
}

struct Race {
    rng: Rng,
    nodes: Vec<Coordinator>,
    /// How often each node has restarted.
    lives: Vec<u8>,
    /// The nodes whose process does not run.
    stopped: Vec<usize>,
    promises_kept: usize,
    turn_ms: u64,
    patience_ms: u64,
    ack_window_ms: u64,
    eviction: EvictionPolicy,
    /// Whether the nodes are in three zones, in turn.
    has_zones: bool,
    now: UnixMs,
    /// The clock of the history: it counts steps.
    step: u64,
    /// The oldest frame of each link.
    flights: BTreeMap<(usize, usize), Flight>,
    /// Those that follow it, within the window.
    followers: BTreeMap<(usize, usize), VecDeque<Flight>>,
    window: usize,
    /// If set, it chooses when the nodes unpack their attempts without a reason.
    unpacking: Option<Rng>,
    key: Vec<u8>,
    attempts: Vec<Attempt>,
    /// The attempts that have no outcome yet, by number.
    open: BTreeMap<usize, (Fanout, CommandId)>,
    /// The batches that have returned and belong to no attempt.
    returned: Vec<(usize, Box<Batch>)>,
}

fn ix(node: usize) -> NodeIx {
    NodeIx(node as u16)
}

impl Race {
    fn new(seed: u64, promises_kept: usize, turn_ms: u64) -> Self {
        let mut race = Self::of_empty_nodes(NODES, seed, promises_kept, turn_ms);
        race.bootstrap();
        race
    }

    fn of_empty_nodes(count: usize, seed: u64, promises_kept: usize, turn_ms: u64) -> Self {
        let mut race = Self {
            rng: Rng::new(seed),
            nodes: Vec::new(),
            lives: vec![0; count],
            stopped: Vec::new(),
            promises_kept,
            turn_ms,
            patience_ms: 8_000,
            ack_window_ms: ACK_WINDOW_MS,
            eviction: EvictionPolicy::default(),
            has_zones: seed / 4 % 2 == 1,
            now: UnixMs(EPOCH_MS),
            step: EPOCH_MS,
            flights: BTreeMap::new(),
            followers: BTreeMap::new(),
            window: window_of(seed),
            unpacking: (seed % 3 == 2).then(|| Rng::new(seed)),
            key: Vec::new(),
            attempts: Vec::new(),
            open: BTreeMap::new(),
            returned: Vec::new(),
        };
        race.nodes = (0..count).map(|node| race.empty_node(node)).collect();
        race
    }

    fn links(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let (count, stopped) = (self.nodes.len(), self.stopped.clone());
        let running = (0..count).filter(move |from| !stopped.contains(from));
        running
            .flat_map(move |from| (0..count).map(move |to| (from, to)))
            .filter(|(from, to)| from != to)
    }

    fn is_refused(&self, from: usize, to: usize) -> bool {
        self.stopped.contains(&to)
            || !self.nodes[to]
                .view()
                .knows(self.nodes[from].view().process())
    }

    fn view(&self, me: usize) -> Arc<View> {
        let node = |node: usize| Node {
            hash: NodeHash::of(&format!("n{node}")),
            id: format!("n{node}").into(),
            peer_address: "".into(),
            peer_ip: None,
            // Zero means that no process runs, and so that the node casts no votes.
            process: ProcessId((node as u64 + 1) << 8 | u64::from(self.lives[node])),
            client_address: "".into(),
            cluster_port: None,
            redis_address: None,
            spare_ports: 0,
            abstention: Default::default(),
            takes_clients: false,
            state: State::Alive,
            incarnation: 1,
            placed: true,
            holding: true,
            draining: false,
            zone: match self.has_zones {
                true => Zone::parse(["a", "b", "c"][node % 3]).unwrap(),
                false => Zone::NONE,
            },
        };
        let nodes = (0..self.lives.len()).map(|index| (ix(index), node(index)));
        Arc::new(View::settled(ix(me), nodes.collect(), 3, 8))
    }

    fn empty_node(&self, node: usize) -> Coordinator {
        self.node_with(node, self.view(node))
    }

    fn node_with(&self, node: usize, view: Arc<View>) -> Coordinator {
        let config = Config {
            patience_ms: self.patience_ms,
            ack_window_ms: self.ack_window_ms,
            promises_kept: self.promises_kept,
            turn_ms: self.turn_ms,
            read_change: lists::read_change,
            answer_query: |request, key, item, _| lists::answer_query(request, key, item),
            rope_bytes_min: lists::ROPE_BYTES_MIN,
            piece_bytes: lists::PIECE_BYTES,
            ..core_config(CoreCount::ONE, CoreId::new(0), &SETTINGS)
        };
        let origin = Origin::of(&format!("n{node}"), self.lives[node]);
        let shard = Shard::new(ShardConfig {
            eviction: self.eviction,
            ..shard_config(CoreCount::ONE, CoreId::new(0), &SETTINGS)
        });
        let local = LocalStore::new(shard.unwrap(), origin);
        Coordinator::new(config, local, view, node as u64, self.now)
    }

    /// Lets replicas compare until all hold their partitions. The frames of clients' operations stay in flight.
    fn bootstrap(&mut self) {
        while self.nodes.iter().any(|node| node.sync().missing() > 0) {
            self.pass(10);
            self.carry_bulk();
        }
    }

    /// Delivers hints and comparisons.
    fn carry_bulk(&mut self) {
        for (from, to) in self.links() {
            while let Some((sequence, frame)) = self.nodes[from].poll(ix(to), Lane::Bulk) {
                let frame = frame.to_vec();
                if self.is_refused(from, to) {
                    self.nodes[from].failed(ix(to), Lane::Bulk, sequence, self.now);
                    break;
                }
                let answer = self.handle_frame(to, &frame);
                self.nodes[from].answered(ix(to), Lane::Bulk, sequence, &answer, self.now);
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now.0 += ms;
        for node in (0..self.nodes.len()).filter(|it| !self.stopped.contains(it)) {
            self.nodes[node].tick(self.now);
        }
    }

    fn handle_frame(&mut self, node: usize, frame: &[u8]) -> Vec<u8> {
        let mut answer = Vec::new();
        self.nodes[node]
            .handle_frame(frame, self.now, &mut answer)
            .unwrap();
        answer
    }

    fn some_owner(&mut self) -> usize {
        let partition = KeyHash::of(&self.key).partition();
        self.nodes[0].view().owners(partition)[self.rng.below(3)].index()
    }

    /// Runs operations on a new key until all have an outcome, and checks them.
    fn history(&mut self, number: usize) -> Result<(), Broken> {
        self.key = format!("key-{number}").into_bytes();
        self.attempts.clear();
        let mut restarts = number.is_multiple_of(RESTART_ONCE_IN);
        let writes_plainly = self.rng.below(2) == 0;
        while self.attempts.len() < OPERATIONS || !self.open.is_empty() {
            self.step += 1;
            match self.rng.below(200) {
                0..20 if self.open.len() < CLIENTS && self.attempts.len() < OPERATIONS => {
                    let ask = self.choose(writes_plainly);
                    self.begin(ask);
                }
                20..34 => self.repair(),
                34..37 => self.pass(110),
                37..40 => self.jump_clock(),
                50..70 if restarts => restarts = !self.restart_lone_holder(),
                70..73 => self.deliver(Delivery::Lost),
                73..78 => self.deliver(Delivery::Resent),
                _ => self.deliver(Delivery::Arrives),
            }
            self.collect();
        }
        is_linearizable(&self.attempts.iter().collect::<Vec<_>>())
    }

    fn choose(&mut self, writes_plainly: bool) -> Ask {
        let number = self.attempts.len();
        match self.rng.below(10) {
            0..3 if writes_plainly => Ask::Put(format!("v{number}."), Consistency::Quorum),
            // It mostly fails, and withdraws its ballot.
            3 => Ask::Create(format!("v{number}.")),
            4..7 => Ask::Append(format!("+{number}.")),
            _ => Ask::Read,
        }
    }

    fn begin(&mut self, ask: Ask) {
        let node = self.rng.below(NODES);
        self.begin_at(node, ask);
    }

    fn begin_at(&mut self, node: usize, ask: Ask) {
        let number = self.attempts.len();
        let (action, consistency) = action(&ask);
        let command = Command {
            hash: KeyHash::of(&self.key),
            key: &self.key,
            action,
            consistency,
        };
        let mut fanout = Fanout::new(CoreCount::ONE);
        let id = fanout.add(CoreId::new(0), command);
        let batch = fanout.take(0).unwrap();
        self.open.insert(number, (fanout, id));
        self.attempts.push(Attempt {
            node,
            key: 0,
            started: self.step,
            ended: u64::MAX,
            ask,
            came: Came::Unknown,
        });
        let reply_to = ReplyTo {
            core: CoreId::new(0),
            reply: number,
            served_by: CoreId::new(0),
        };
        if let Some(batch) = self.nodes[node].run(batch, reply_to, self.now) {
            self.end(number, batch);
        }
    }

    fn end(&mut self, number: usize, batch: Box<Batch>) {
        let (mut fanout, id) = self.open.remove(&number).unwrap();
        fanout.put_back(batch);
        self.attempts[number].came = came(fanout.outcome(id).unwrap().1);
        self.attempts[number].ended = self.step;
    }

    /// Takes the outcomes and the new frames of all nodes.
    fn collect(&mut self) {
        for node in 0..self.nodes.len() {
            if self.unpacking.as_mut().is_some_and(|it| it.below(8) == 0) {
                self.nodes[node].unpack_attempts(self.now);
            }
            // What a node sends to itself arrives at once.
            let me = self.nodes[node].view().me();
            while let Some((sequence, frame)) = self.nodes[node].poll(me, Lane::Data) {
                let frame = frame.to_vec();
                let answer = self.handle_frame(node, &frame);
                self.nodes[node].answered(me, Lane::Data, sequence, &answer, self.now);
            }
        }
        let mut finished = Vec::new();
        self.nodes
            .iter_mut()
            .for_each(|node| node.take_finished(&mut finished));
        for (batch, reply_to) in finished {
            match self.open.contains_key(&reply_to.reply) {
                true => self.end(reply_to.reply, batch),
                false => self.returned.push((reply_to.reply, batch)),
            }
        }
        for (from, to) in self.links() {
            self.nodes[from].set_window(ix(to), self.window);
            while let Some((sequence, frame)) = self.nodes[from].poll(ix(to), Lane::Data) {
                let frame = frame.to_vec();
                let mut operations = Frames::new(&frame)
                    .unwrap()
                    .flatten()
                    .flat_map(PeerOp::decode);
                let writes = operations.any(|op| {
                    op.write().is_some()
                        || matches!(op, PeerOp::Delta(_) | PeerOp::Stage(_) | PeerOp::End(..))
                });
                let is_slow = self.rng.below(if writes { 2 } else { 20 }) == 0;
                let flight = Flight {
                    slowness: if is_slow { 100 } else { 1 },
                    sequence,
                    bytes: frame,
                    is_served: false,
                    is_resent: false,
                };
                match self.flights.entry((from, to)) {
                    Entry::Vacant(link) => drop(link.insert(flight)),
                    Entry::Occupied(_) => self
                        .followers
                        .entry((from, to))
                        .or_default()
                        .push_back(flight),
                }
            }
        }
    }

    /// Moves one frame or answer on, or loses it, unless it is too slow.
    fn deliver(&mut self, delivery: Delivery) {
        let chosen = self.rng.below(self.flights.len().max(1));
        let Some((&(from, to), flight)) = self.flights.iter().nth(chosen) else {
            return;
        };
        if self.rng.below(flight.slowness) > 0 {
            return;
        }
        if !(flight.is_served && self.serve_follower(from, to)) {
            self.move_on(from, to, delivery);
        }
    }

    /// Now and then has the next frame of a link arrive before the answers to earlier ones.
    fn serve_follower(&mut self, from: usize, to: usize) -> bool {
        let followers = self.followers.get_mut(&(from, to));
        let next = followers.and_then(|all| all.iter_mut().find(|it| !it.is_served));
        let Some(next) = next.filter(|it| self.rng.below(2 * it.slowness) == 0) else {
            return false;
        };
        let frame = std::mem::take(&mut next.bytes);
        self.nodes[to]
            .handle_frame(&frame, self.now, &mut next.bytes)
            .unwrap();
        (next.is_served, next.slowness) = (true, 1);
        true
    }

    fn move_on(&mut self, from: usize, to: usize, delivery: Delivery) {
        let mut flight = self.flights.remove(&(from, to)).unwrap();
        if delivery == Delivery::Lost || !flight.is_served && self.is_refused(from, to) {
            self.nodes[from].failed(ix(to), Lane::Data, flight.sequence, self.now);
            self.followers.remove(&(from, to));
        } else if delivery == Delivery::Resent && flight.is_served {
            let frame = self.nodes[from].in_flight(ix(to), Lane::Data, flight.sequence);
            (flight.bytes, flight.is_served, flight.is_resent) =
                (frame.unwrap().to_vec(), false, true);
            self.flights.insert((from, to), flight);
        } else if flight.is_served {
            let answered = match flight.is_resent {
                true => Coordinator::answered_again,
                false => Coordinator::answered,
            };
            answered(
                &mut self.nodes[from],
                ix(to),
                Lane::Data,
                flight.sequence,
                &flight.bytes,
                self.now,
            );
            let next = self
                .followers
                .get_mut(&(from, to))
                .and_then(VecDeque::pop_front);
            self.flights.extend(next.map(|next| ((from, to), next)));
        } else {
            let answers = self.handle_frame(to, &flight.bytes);
            crate::trace::frame(self.now.0, (from, to), &flight.bytes, &answers);
            (flight.bytes, flight.is_served, flight.slowness) = (answers, true, 1);
            self.flights.insert((from, to), flight);
        }
    }

    /// Copies the item of one owner to another, as a read repair or a comparison may at any time.
    fn repair(&mut self) {
        let (from, to) = (self.some_owner(), self.some_owner());
        self.copy_item(from, to);
    }

    fn copy_item(&mut self, from: usize, to: usize) {
        let shard = self.nodes[from].local().shard();
        let Some(item) = shard.peek(KeyHash::of(&self.key), &self.key, self.now) else {
            return;
        };
        let write = WriteOp {
            key: &self.key,
            version: item.version,
            origin: item.origin,
            value: Some(item.value.bytes()),
            attributes: item.attributes,
            expires_at: None,
            heat: Default::default(),
        };
        let mut frame = vec![FORMAT];
        PeerOp::Offer(write).encode(&mut frame);
        self.handle_frame(to, &frame);
    }

    /// Has the versions of one node run ahead.
    fn jump_clock(&mut self) {
        let local = self.nodes[self.rng.below(self.lives.len())].local_mut();
        let version = local.stamp(self.now);
        local.observe(version.later(self.rng.below(200) as u64));
    }

    /// Restarts an owner at the worst moment: when no other node has its item. Says whether it did.
    fn restart_lone_holder(&mut self) -> bool {
        let node = self.some_owner();
        let version = |node: &Coordinator| {
            let item = node.local().resident(KeyHash::of(&self.key), &self.key);
            item.map(|item| item.version)
        };
        let own = version(&self.nodes[node]);
        if self
            .nodes
            .iter()
            .filter(|other| version(other) >= own)
            .count()
            > 1
        {
            return false;
        }
        self.restart(node);
        self.bootstrap();
        true
    }

    fn restart(&mut self, node: usize) {
        self.lives[node] += 1;
        self.nodes[node] = self.empty_node(node);
        self.open
            .retain(|&number, _| self.attempts[number].node != node);
        self.flights.retain(|&(from, _), _| from != node);
        self.followers.retain(|&(from, _), _| from != node);
        self.update_views();
    }

    fn update_views(&mut self) {
        for other in 0..NODES {
            let view = self.view(other);
            self.nodes[other].set_view(view, self.now);
        }
    }
}

fn race(seed: u64) -> Result<(), Broken> {
    // Without turns, nodes outbid each other far more often. Safety must not depend on them.
    let turn_ms = [0, TURN_MS][seed as usize / 2 % 2];
    let mut race = Race::new(seed, [0, PROMISES_KEPT][seed as usize % 2], turn_ms);
    (0..HISTORIES).try_for_each(|number| race.history(number))
}

#[test]
fn every_order_of_messages_is_linearizable() {
    for seed in seeds(30) {
        if let Err(broken) = race(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate every_order");
        }
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_that_need_a_rare_order_are_found() {
    use hypercache_data::mutation::Mutation;
    let mut missed = vec![
        Mutation::TrustRepairs,
        Mutation::CountOvertaken,
        Mutation::IgnoreConfiguration,
        Mutation::CountFormerProcess,
        Mutation::ForgetUnsettled,
        Mutation::SkipBaseCheck,
        Mutation::AcceptOwnProposal,
    ];
    missed.retain(|&mutation| !crate::planted::is_found(mutation, 400, race));
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// No time passes here, so no promise is forgotten for its age.
#[test]
fn promises_do_not_pile_up_however_many_keys_are_changed() {
    let kept = 50;
    let mut race = Race::new(0, kept, TURN_MS);
    for number in 0..40 * kept {
        race.key = format!("key-{number}").into_bytes();
        race.begin(match number % 2 {
            0 => Ask::Create("v".to_owned()),
            _ => Ask::Remove(Version::ZERO, "missing".to_owned()),
        });
        race.collect();
        while !race.flights.is_empty() {
            race.deliver(Delivery::Arrives);
            race.collect();
        }
        let came = &race.attempts[number].came;
        assert!(
            matches!(came, Came::Done(_) | Came::Unmet(None)),
            "{came:?}"
        );
    }
    // A node makes room before its last promise, which an accepted write has then ended or not.
    let lens = race.nodes.iter().map(|it| it.promises().len());
    assert_eq!(
        (lens.clone().min(), lens.max()),
        (Some(kept), Some(kept + 1))
    );
}
