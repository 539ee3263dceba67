//! A rope that moves by reference from each key to the next, among the other transactions.
//!
//! It never returns. So a request that begins after the rope was seen at a key must not find it at an earlier one.

use std::sync::{Arc, Mutex};

use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::message::WriteOp;
use hypercache_data::collections::{Editor, Kind, Value};
use hypercache_data::commands::change::Present;
use hypercache_data::commands::moves::{Move, Moved};
use hypercache_data::commands::route::SPARE_RECORD;
use hypercache_data::commands::transaction::{self, Transact, Writes};
use hypercache_data::commands::{Action, Change, Command, Condition, Consistency};
use hypercache_data::hash::{CoreCount, KeyHash};
use hypercache_data::mutation::Mutation;
use hypercache_data::store::{Attributes, Resident, ValueIn};

use super::Clients;
use crate::history::Broken;
use crate::leases::Told;
use crate::scenarios::{isolate, run};
use crate::seeds;
use crate::world::{PIECE_BYTES, World};

/// The rope travels in about so many pieces.
const PIECES: usize = 12;

fn key(place: usize) -> Box<[u8]> {
    format!("place-{place}").as_bytes().into()
}

fn rope() -> Vec<u8> {
    let names = Vec::from_iter((0..PIECES * 4).map(|it| vec![it as u8; 400]));
    Editor::build(Kind::List, names.iter().map(|it| (&it[..], Value::None))).unwrap()
}

/// Finds which of the keys up to `end` exist, from `start` on.
#[derive(Debug)]
struct Census {
    start: usize,
    end: usize,
    found: Mutex<Vec<usize>>,
}

impl Transact for Census {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        (self.start..=self.end).for_each(|it| visit(&key(it), false));
    }

    fn may_write(&self, _: usize) -> bool {
        false
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        let found = (self.start..).zip(items).filter(|it| it.1.is_some());
        *self.found.lock().unwrap() = found.map(|it| it.0).collect();
        Some(Writes::new())
    }
}

#[derive(Debug)]
enum Asked {
    Move(usize, Arc<Move>),
    Census(Arc<Census>),
    Read(usize),
    /// Creates the key unless it exists, with a value that has expired. Amid a move, that would replace the rope.
    Create(usize),
}

#[derive(Debug)]
struct Request {
    asked: Asked,
    node: (usize, u32),
    command: usize,
    /// Where the rope had been seen when it began.
    seen: usize,
}

/// One client that moves the rope, and one that looks for it.
#[derive(Debug, Default)]
pub struct Movers {
    /// The last key at which it was seen, and the last to which it was sent.
    seen: usize,
    sent: usize,
    open: [Option<Request>; 2],
    is_resting: bool,
    broken: Option<Broken>,
}

impl Movers {
    fn submit(world: &mut World, node: usize, asked: &Asked, is_shared: bool) -> usize {
        let (first, transaction) = match asked {
            Asked::Move(_, it) => {
                let tries = world.rng.below(3) as u64;
                return world.submit(node, it.command(tries));
            }
            Asked::Census(it) => (it.start, Arc::clone(it) as Arc<dyn Transact>),
            Asked::Create(at) => {
                let put = Change::Put {
                    value: ValueIn::Bytes(b"junk"),
                    attributes: None,
                    expires_at: Some(UnixMs(world.time_of(node).0 - 1_000)),
                };
                let create = Action::Change(Condition::Absent, put);
                return world.submit(node, Command::new(&key(*at), create, Consistency::Quorum));
            }
            Asked::Read(at) => {
                return world.submit(
                    node,
                    Command::new(&key(*at), Action::Get, Consistency::Quorum),
                );
            }
        };
        let own = KeyHash::of(&key(first)).partition();
        let record = if is_shared { SPARE_RECORD } else { own };
        world.submit(node, transaction::command(record, transaction))
    }

    fn next(&mut self, client: usize, world: &mut World) -> Asked {
        let seen = self.seen;
        match (client, world.rng.below(4)) {
            (0, _) => {
                self.sent = seen + 1;
                let moving = Move {
                    from: key(seen),
                    to: key(seen + 1),
                    keeps_source: false,
                    replaces: true,
                    result: Mutex::default(),
                };
                Asked::Move(seen, Arc::new(moving))
            }
            (_, 0) => Asked::Census(Arc::new(Census {
                start: seen.saturating_sub(1),
                end: seen + 1,
                found: Mutex::default(),
            })),
            (_, 3) => Asked::Create(seen + 1),
            (_, other) => Asked::Read(seen + other - 1),
        }
    }

    /// The key that a request shows the rope to have reached.
    fn reached(&self, request: &Request, told: &Told) -> Result<usize, Broken> {
        let reached = match (&request.asked, told) {
            (Asked::Move(from, it), Told::Written(_)) => {
                // An earlier try has moved it if this one finds no source.
                assert_ne!(it.result(), Moved::DestinationExists);
                from + 1
            }
            (Asked::Census(it), Told::Written(_)) => match it.found.lock().unwrap()[..] {
                [] => it.end + 1,
                [place] => place,
                _ => return Err(format!("{request:?} finds the rope twice")),
            },
            (&Asked::Read(place), Told::Found(_)) => place,
            (&Asked::Read(place), Told::Missing) if place == request.seen => place + 1,
            _ => request.seen,
        };
        match (request.seen..=self.sent).contains(&reached) {
            true => Ok(reached),
            false => Err(format!(
                "{request:?} shows the rope at {reached}, of {}",
                self.sent
            )),
        }
    }

    pub fn go_on(&mut self, world: &mut World) {
        for client in 0..self.open.len() {
            if let Some(mut request) = self.open[client].take() {
                let (node, life) = request.node;
                let is_alive = world.nodes[node].up && world.nodes[node].life == life;
                match world.told[request.command].clone() {
                    None => self.open[client] = is_alive.then_some(request),
                    Some(Told::Unmet | Told::Met(..))
                        if is_alive && !matches!(request.asked, Asked::Create(_)) =>
                    {
                        request.command = Self::submit(world, node, &request.asked, true);
                        self.open[client] = Some(request);
                    }
                    Some(told) => match self.reached(&request, &told) {
                        Ok(place) => self.seen = self.seen.max(place),
                        Err(broken) => _ = self.broken.get_or_insert(broken),
                    },
                }
            }
            let node = world.rng.below(world.nodes.len());
            if self.open[client].is_none() && !self.is_resting && world.takes_writes(node) {
                let asked = self.next(client, world);
                self.open[client] = Some(Request {
                    command: Self::submit(world, node, &asked, false),
                    asked,
                    node: (node, world.nodes[node].life),
                    seen: self.seen,
                });
            }
        }
    }
}

impl Clients {
    fn with_a_rope(seed: u64, nodes: usize) -> Result<Self, Broken> {
        PIECE_BYTES.set(rope().len() / PIECES);
        let mut clients = Self::new(seed, nodes, Some(Consistency::Quorum))?;
        let (value, attributes) = (rope(), Attributes::NONE.as_collection(Kind::List as u8));
        let put = Action::Put {
            value: ValueIn::Bytes(&value),
            attributes: Some(ValueIn::Bytes(&attributes)),
            expires_at: None,
        };
        (clients.world).submit(0, Command::new(&key(0), put, Consistency::All));
        run(&mut clients.world, 50);
        clients.fill()?;
        (clients.movers, clients.has_had_large) = (Some(Movers::default()), true);
        Ok(clients)
    }

    /// Checks that the rope has moved, and that its last key has it whole on all owners.
    fn check_rope(&mut self) -> Result<(), Broken> {
        self.movers.as_mut().unwrap().is_resting = true;
        self.serve(1_000, |_| true)?;
        self.check()?;
        let movers = self.movers.take().unwrap();
        movers.broken.map_or(Ok(()), Err)?;
        let mut copies = Vec::new();
        for (place, key) in (0..=movers.sent).map(|it| (it, key(it))) {
            let (hash, now) = (KeyHash::of(&key), self.world.time_of(0));
            for cores in self.world.up().map(|it| &self.world.nodes[it].cores) {
                let count = CoreCount::new(cores.len()).unwrap();
                let core = &cores[hash.partition().core(count).index()];
                let item = core.local().shard().peek(hash, &key, now);
                copies.extend(item.map(|it| (place, it.value.flat(usize::MAX) == rope())));
            }
        }
        let place = copies.first().map_or(0, |it| it.0);
        let expected = vec![(place, true); self.world.up().count().min(3)];
        match copies == expected && place >= movers.seen.max(2) {
            true => Ok(()),
            false => Err(format!("seen at {}, it is at {copies:?}", movers.seen)),
        }
    }
}

/// A lone node is left to tests/nodes. Its frames take no time here, so a transaction that asks again would stop the clock.
fn without_a_fault(seed: u64) -> Result<(), Broken> {
    let mut clients = Clients::with_a_rope(seed, 3 + seed as usize % 4)?;
    clients.serve(1_000, |_| true)?;
    clients.check_rope()?;
    let cores = clients.world.nodes.iter().flat_map(|it| &it.cores);
    match cores.map(|it| it.counters().failed_requests()).sum() {
        0_u64 => Ok(()),
        failures => Err(format!("{failures} requests have failed")),
    }
}

#[test]
fn a_healthy_cluster_moves_a_rope_at_one_moment() {
    for seed in seeds(24) {
        assert_eq!(without_a_fault(seed), Ok(()), "seed {seed}");
    }
}

fn through_faults(seed: u64) -> Result<(), Broken> {
    let mut clients = Clients::with_a_rope(seed, 3 + seed as usize % 4)?;
    for _ in 0..3 {
        clients.serve(100, |_| true)?;
        let node = clients.rng.below(clients.world.nodes.len());
        isolate(&mut clients.world, &[node]);
        clients.serve(300, |_| true)?;
        clients.world.cut.clear();
        clients.serve(300, |it| it.settled() && it.lacking() == 0)?;
        clients.suffer_a_fault()?;
    }
    clients.check_rope()
}

#[test]
fn a_moving_rope_outlasts_faults() {
    for seed in seeds(40) {
        assert_eq!(through_faults(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_move_whose_source_is_evicted_frees_its_keys() {
    for seed in seeds(24) {
        let mut clients = Clients::with_a_rope(seed, 4 + seed as usize % 3).unwrap();
        clients.serve(100 + seed, |_| true).unwrap();
        let movers = clients.movers.take().unwrap();
        let (key, now) = (key(movers.sent - 1), clients.world.time_of(0));
        let hash = KeyHash::of(&key);
        for node in clients.world.up().collect::<Vec<_>>() {
            let cores = &mut clients.world.nodes[node].cores;
            let count = CoreCount::new(cores.len()).unwrap();
            let local = cores[hash.partition().core(count).index()].local_mut();
            if let Some(item) = local.resident(hash, &key) {
                let denial = WriteOp::tombstone(&key, Resident::denial(item.version));
                local.apply(denial.for_store(hash), now).unwrap();
            }
        }
        assert_eq!(clients.check(), Ok(()), "seed {seed}");
    }
}

#[test]
fn faults_of_moves_are_found() {
    let mut missed = vec![Mutation::InstallSourceFirst, Mutation::GiveUpMoveEarly];
    missed.retain(|&fault| !crate::planted::is_found(fault, 200, through_faults));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
