//! Batches that store or delete one group of keys, on pods of several cores and among the other transactions.
//!
//! The group is one register. No request sees its keys differ, or a value that an earlier request knew to be replaced.

use std::sync::{Arc, Mutex};

use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::read_lease::READ_LEASE_MS;
use hypercache_data::commands::change::{Made, Present};
use hypercache_data::commands::route::{ContendedKeys, Route};
use hypercache_data::commands::transaction::{Transact, Writes};
use hypercache_data::commands::{Action, Command, Consistency, Outcome};
use hypercache_data::hash::KeyHash;
use hypercache_data::mutation::Mutation;

use super::Clients;
use crate::history::Broken;
use crate::leases::Told;
use crate::scenarios::run;
use crate::seeds;
use crate::world::World;

const GROUP: usize = 5;

fn key(position: usize) -> Vec<u8> {
    format!("batched-{position}").into_bytes()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Store,
    Delete,
    ReadAll,
    ReadOne,
}

#[derive(Debug)]
struct OnGroup {
    kind: Kind,
    number: usize,
    saw: Mutex<Vec<Option<Vec<u8>>>>,
}

impl Transact for OnGroup {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        let keys = (0..GROUP).map(|it| key((it + self.number) % GROUP));
        keys.for_each(|key| visit(&key, self.kind == Kind::ReadAll));
    }

    fn may_write(&self, _: usize) -> bool {
        self.kind != Kind::ReadAll
    }

    fn is_blind(&self) -> bool {
        self.kind == Kind::Store
    }

    fn is_batch(&self) -> bool {
        self.kind != Kind::ReadAll
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        let saw = |it: Present<'_>| Vec::from(if self.is_batch() { &[] } else { it.value });
        *self.saw.lock().unwrap() = items.iter().map(|it| it.map(saw)).collect();
        let made = Made {
            value: (self.kind == Kind::Store).then(|| self.number.to_le_bytes().to_vec().into()),
            ..Made::default()
        };
        let written = (0..GROUP).filter(|_| self.is_batch());
        Some(written.map(|it| (it, made.clone())).collect())
    }
}

#[derive(Debug)]
struct Request {
    asked: Arc<OnGroup>,
    node: (usize, u32),
    route: Route,
    command: usize,
    started: u64,
    /// When a write was first acknowledged or seen.
    known: Option<u64>,
}

#[derive(Debug)]
pub struct Batchers {
    read_level: Consistency,
    history: Vec<Request>,
    open: Vec<usize>,
    is_resting: bool,
    failures: usize,
    broken: Option<Broken>,
}

impl Batchers {
    fn new(read_level: Consistency) -> Self {
        Self {
            read_level,
            history: Vec::new(),
            open: Vec::new(),
            is_resting: false,
            failures: 0,
            broken: None,
        }
    }

    fn begin(&mut self, world: &mut World, node: usize, kind: Kind) {
        let (number, saw) = (self.history.len(), Mutex::default());
        let asked = Arc::new(OnGroup { kind, number, saw });
        let (first, now) = (key(number % GROUP), world.time_of(node));
        let (own, level) = (KeyHash::of(&first).partition(), Consistency::Linearizable);
        let transaction = Arc::clone(&asked) as _;
        let route = Route::new(transaction, own, level, &mut ContendedKeys::default(), now);
        let command = match kind {
            Kind::ReadOne => world.submit(node, Command::new(&first, Action::Get, self.read_level)),
            _ => world.submit(node, route.command()),
        };
        self.open.push(number);
        self.history.push(Request {
            asked,
            node: (node, world.nodes[node].life),
            route,
            command,
            started: world.now,
            known: None,
        });
    }

    /// Checks what a request has seen.
    fn note_seen(
        &mut self,
        number: usize,
        saw: &[Option<Vec<u8>>],
        now: u64,
    ) -> Result<(), Broken> {
        let (kind, started) = (
            self.history[number].asked.kind,
            self.history[number].started,
        );
        let writers = match &saw[0] {
            _ if saw.iter().any(|it| *it != saw[0]) => {
                return Err(format!("{number} sees {saw:?}"));
            }
            Some(value) if kind != Kind::Delete => {
                let writer = usize::from_le_bytes(value[..].try_into().unwrap());
                self.history[writer].known.get_or_insert(now);
                vec![writer]
            }
            seen => {
                let wanted = if seen.is_some() {
                    Kind::Store
                } else {
                    Kind::Delete
                };
                let all = (0..self.history.len()).filter(|&it| it != number);
                all.filter(|&it| self.history[it].asked.kind == wanted)
                    .collect()
            }
        };
        let known = (self.history.iter()).filter(|it| it.known.is_some_and(|at| at < started));
        let last_start = known.map(|it| it.started).max();
        let is_current = |&it: &usize| {
            self.history[it]
                .known
                .is_none_or(|at| Some(at) >= last_start)
        };
        match writers.iter().any(is_current) || last_start.is_none() && saw[0].is_none() {
            true => Ok(()),
            false => Err(format!("{number} sees {saw:?}, which was replaced")),
        }
    }

    /// Returns whether the request is still open.
    fn collect(&mut self, world: &mut World, number: usize) -> Result<bool, Broken> {
        let request = &mut self.history[number];
        let ((node, life), kind) = (request.node, request.asked.kind);
        let is_alive = world.nodes[node].up && world.nodes[node].life == life;
        let saw = match world.told[request.command].clone() {
            None => return Ok(is_alive),
            Some(told @ (Told::Unmet | Told::Met(..))) if is_alive => {
                let outcome = match told {
                    Told::Met(key, record) => Outcome::<()>::Met { key, record },
                    _ => Outcome::Unmet { present: None },
                };
                let contended = &mut ContendedKeys::default();
                assert!((request.route).moves_on(&outcome, contended, world.time_of(node)));
                request.command = world.submit(node, request.route.command());
                return Ok(true);
            }
            Some(Told::Written(_)) => request.asked.saw.lock().unwrap().clone(),
            Some(Told::Found(value)) => vec![Some(value)],
            Some(Told::Missing) => vec![None],
            Some(_) => {
                self.failures += 1;
                return Ok(false);
            }
        };
        if request.asked.is_batch() && kind != Kind::ReadOne {
            request.known.get_or_insert(world.now);
        }
        if kind != Kind::Store {
            self.note_seen(number, &saw, world.now)?;
        }
        Ok(false)
    }

    pub fn go_on(&mut self, world: &mut World) {
        for number in std::mem::take(&mut self.open) {
            match self.collect(world, number) {
                Ok(is_open) => self.open.extend(is_open.then_some(number)),
                Err(broken) => drop(self.broken.get_or_insert(broken)),
            }
        }
        let node = world.rng.below(world.nodes.len());
        let is_due = world.rng.below(4 + 16 * self.open.len()) == 0;
        if !self.is_resting && is_due && self.open.len() < 3 && world.takes_writes(node) {
            let kinds = [
                Kind::Store,
                Kind::Store,
                Kind::Store,
                Kind::Delete,
                Kind::ReadAll,
                Kind::ReadOne,
            ];
            let kind = kinds[world.rng.below(kinds.len())];
            self.begin(world, node, kind);
        }
    }
}

impl Clients {
    fn with_batches(seed: u64, nodes: usize, read_level: Consistency) -> Result<Self, Broken> {
        let mut clients = Self::new(seed, nodes, Some(read_level))?;
        clients.fill()?;
        clients.batchers = Some(Batchers::new(read_level));
        Ok(clients)
    }

    fn batchers(&mut self) -> &mut Batchers {
        self.batchers.as_mut().unwrap()
    }

    fn committed_batches(&self) -> u64 {
        let cores = self.world.up().flat_map(|it| &self.world.nodes[it].cores);
        cores.map(|it| it.counters().batches).sum()
    }

    fn check_batches(&mut self) -> Result<(), Broken> {
        self.batchers().is_resting = true;
        self.check()?;
        let batchers = self.batchers.as_mut().unwrap();
        batchers.begin(&mut self.world, 0, Kind::ReadAll);
        self.wait(1_000);
        let batchers = self.batchers();
        match (batchers.broken.take(), batchers.open.first()) {
            (Some(broken), _) => Err(broken),
            (None, Some(&open)) => Err(format!("{:?} gets no answer", batchers.history[open])),
            (None, None) => Ok(()),
        }
    }
}

fn through_faults(seed: u64) -> Result<(), Broken> {
    let mut clients = Clients::with_batches(seed, 3 + seed as usize % 3, Consistency::Quorum)?;
    for _ in 0..4 {
        clients.serve(400, |_| true)?;
        clients.suffer_a_fault()?;
    }
    clients.check_batches()
}

#[test]
fn batches_are_whole_through_faults() {
    for seed in seeds(40) {
        if let Err(broken) = through_faults(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate batches_are_whole");
        }
    }
}

#[test]
fn a_healthy_cluster_refuses_no_batch_and_shows_none_in_part() {
    for seed in seeds(20) {
        let nodes = [1, 3, 3, 5, 6][seed as usize % 5];
        let mut clients = Clients::with_batches(seed, nodes, Consistency::One).unwrap();
        clients.serve(2_000, |_| true).unwrap();
        assert_eq!(clients.check_batches(), Ok(()), "seed {seed}");
        assert_eq!(clients.batchers().failures, 0, "seed {seed}");
        assert!(nodes == 1 || clients.committed_batches() > 5, "seed {seed}");
    }
}

/// All pods stop so long after a batch has begun, and start from their snapshots.
fn stop_amid_a_batch(seed: u64) -> Result<(), Broken> {
    let mut clients = Clients::with_batches(seed, 3 + seed as usize % 3, Consistency::Quorum)?;
    clients.batchers().is_resting = true;
    for ms in [100, seed % 10] {
        let batchers = clients.batchers.as_mut().unwrap();
        batchers.begin(&mut clients.world, 0, Kind::Store);
        clients.wait(ms);
    }
    clients.stop_and_start_all();
    clients.serve(300, |it| it.settled() && it.lacking() == 0)?;
    clients.check_batches()
}

#[test]
fn a_snapshot_with_an_open_batch_reopens_whole_or_without_it() {
    for seed in seeds(30) {
        assert_eq!(stop_amid_a_batch(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_fault_of_a_snapshot_without_shares_is_found() {
    assert!(crate::planted::is_found(
        Mutation::SnapshotForgetsShares,
        30,
        stop_amid_a_batch
    ));
}

#[test]
fn the_keys_of_a_batch_whose_coordinator_is_lost_are_free_within_half_a_second() {
    crate::world::PEER_TIMEOUT.set(1_000);
    for seed in seeds(30) {
        let mut clients =
            Clients::with_batches(seed, 3 + seed as usize % 3, Consistency::One).unwrap();
        let (world, batchers) = (&mut clients.world, clients.batchers.as_mut().unwrap());
        batchers.is_resting = true;
        batchers.begin(world, 0, Kind::Store);
        run(world, 1 + seed % 8);
        match seed % 2 {
            0 => world.pause(0),
            _ => world.kill(0),
        }
        run(world, 10);
        batchers.open.clear();
        (0..GROUP).for_each(|_| batchers.begin(world, 1, Kind::ReadOne));
        batchers.begin(world, 2, Kind::Delete);
        clients.wait(500);
        let Batchers { open, history, .. } = clients.batchers();
        let is_deletion = |&it: &usize| history[it].asked.kind == Kind::Delete;
        assert!(open.iter().all(is_deletion), "seed {seed}");
        // Like any write, it may also have to wait out the read lease of the frozen node.
        clients.wait(READ_LEASE_MS);
        let batchers = clients.batchers();
        let left = (
            batchers.open.len(),
            batchers.failures,
            batchers.broken.take(),
        );
        assert_eq!(left, (0, 0, None), "seed {seed}");
    }
}
