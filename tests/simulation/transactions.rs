//! Transactions on keys of any partitions and cores, while pods crash, pause, roll, join and stop.
//!
//! Each appends its number to some lists, so the final lists tell the order. A history is strictly serializable if every
//! transaction is in all its lists or in none, has seen what precedes it there, and no cycle contradicts the real time.

mod apart;
mod batches;
mod moves;
mod staged;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::change::{Made, Present};
use hypercache_data::commands::route::{ContendedKeys, Route};
use hypercache_data::commands::staged::{STAGED_MS, Staging};
use hypercache_data::commands::transaction::{Transact, Writes};
use hypercache_data::commands::{Action, Change, Condition, Consistency, Outcome};
use hypercache_data::hash::KeyHash;
use hypercache_data::store::ValueIn;

use self::batches::Batchers;
use self::moves::Movers;
use self::staged::Large;
use crate::history::Broken;
use crate::leases::Told;
use crate::scenarios::{SETTINGS, run};
use crate::world::{World, WorldSettings};
use crate::{seeds, settle};

const KEYS: usize = 8;
const CLIENTS: usize = 6;

type List = Vec<u16>;

fn list_of(bytes: &[u8]) -> List {
    let numbers = bytes.chunks(2).map(|it| u16::from_le_bytes([it[0], it[1]]));
    numbers.collect()
}

/// Reads its keys, and appends its number to the first few.
#[derive(Debug)]
struct Append {
    number: u16,
    keys: Vec<Vec<u8>>,
    written: usize,
    saw: Mutex<Vec<List>>,
    /// The key of its verdict, if it is a part.
    part_of: Option<Arc<[u8]>>,
}

impl Transact for Append {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        self.keys.iter().for_each(|key| visit(key, true));
    }

    fn may_write(&self, position: usize) -> bool {
        position < self.written
    }

    fn only_reads(&self) -> bool {
        self.written == 0 && self.number.is_multiple_of(2)
    }

    fn staging(&self) -> Option<Staging<'_>> {
        self.part_of.as_deref().map(Staging::Part)
    }

    fn program(&self) -> Option<u64> {
        (self.written == 0).then_some(0)
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        let values = Vec::from_iter(items.iter().map(|it| it.map_or(&[][..], |it| it.value)));
        *self.saw.lock().unwrap() = values.iter().map(|it| list_of(it)).collect();
        let made = |value: &[u8]| Made {
            value: Some([value, &self.number.to_le_bytes()].concat().into()),
            ..Made::default()
        };
        Some((0..self.written).map(|at| (at, made(values[at]))).collect())
    }
}

/// A transaction, a change of one key, or a plain read. Its number is its position in the history.
#[derive(Debug)]
struct Operation {
    node: (usize, u32),
    keys: Vec<usize>,
    written: usize,
    transaction: Option<(Arc<Append>, Route)>,
    command: usize,
    started: u64,
    /// `None` unless it has succeeded.
    ended: Option<u64>,
    saw: Vec<List>,
}

struct Clients {
    world: World,
    rng: Rng,
    history: Vec<Operation>,
    open: Vec<usize>,
    contended: BTreeMap<usize, ContendedKeys>,
    /// The level of plain reads. Without one there are changes of single keys instead.
    read_level: Option<Consistency>,
    failures: usize,
    /// One in so many operations is a transaction in parts; none if it is 0.
    large_share: usize,
    large: Vec<Large>,
    has_had_large: bool,
    movers: Option<Movers>,
    batchers: Option<Batchers>,
}

impl Clients {
    fn new(seed: u64, nodes: usize, read_level: Option<Consistency>) -> Result<Self, Broken> {
        let settings = WorldSettings {
            nodes,
            spares: 1,
            replication: 3,
            keys: KEYS,
            zones: 3,
            ..SETTINGS
        };
        let mut world = World::new(settings, Rng::new(seed));
        settle(&mut world, 20_000)?;
        Ok(Self {
            world,
            rng: Rng::new(!seed),
            history: Vec::new(),
            open: Vec::new(),
            contended: BTreeMap::new(),
            read_level,
            failures: 0,
            large_share: 0,
            large: Vec::new(),
            has_had_large: false,
            movers: None,
            batchers: None,
        })
    }

    fn begin_any(&mut self, node: usize) {
        let mut keys = Vec::from_iter(0..KEYS);
        self.rng.shuffle(&mut keys);
        if self.large_share > 0 && self.rng.below(self.large_share) == 0 {
            return self.begin_large(node, keys);
        }
        keys.truncate(1 + self.rng.below(3));
        let written = match (keys.len(), self.read_level) {
            (1, level) => usize::from(level.is_none()),
            (len, _) => len.min(self.rng.below(5)),
        };
        self.begin(node, keys, written);
    }

    fn begin(&mut self, node: usize, keys: Vec<usize>, written: usize) {
        let (world, number) = (&mut self.world, self.history.len() as u16);
        let transaction = (keys.len() > 1).then(|| {
            Arc::new(Append {
                number,
                keys: keys.iter().map(|&it| world.keys[it].clone()).collect(),
                written,
                saw: Mutex::default(),
                part_of: None,
            })
        });
        let transaction = transaction.map(|it| {
            let own = KeyHash::of(&it.keys[0]).partition();
            let level = match self.read_level {
                Some(Consistency::One) if it.only_reads() => Consistency::One,
                _ => Consistency::Linearizable,
            };
            let (contended, now) = (self.contended.entry(node).or_default(), world.time_of(node));
            let route = Route::new(Arc::clone(&it) as _, own, level, contended, now);
            (it, route)
        });
        let command = match (&transaction, self.read_level) {
            (Some((_, route)), _) => world.submit(node, route.command()),
            (None, Some(level)) => world.command(node, keys[0], Action::Get, level),
            (None, None) => {
                let bytes = number.to_le_bytes();
                let append = Action::Change(Condition::Any, Change::Append(ValueIn::Bytes(&bytes)));
                world.command(node, keys[0], append, Consistency::Quorum)
            }
        };
        self.open.push(self.history.len());
        self.history.push(Operation {
            node: (node, world.nodes[node].life),
            keys,
            written,
            transaction,
            command,
            started: world.now,
            ended: None,
            saw: Vec::new(),
        });
    }

    /// Takes the outcomes, and moves the transactions that have met others.
    fn collect(&mut self) {
        self.go_on_with_large();
        let world = &mut self.world;
        self.movers.iter_mut().for_each(|it| it.go_on(world));
        self.batchers.iter_mut().for_each(|it| it.go_on(world));
        self.open.retain(|&number| {
            let operation = &mut self.history[number];
            let (node, life) = operation.node;
            let is_alive = world.nodes[node].up && world.nodes[node].life == life;
            operation.saw = match (
                world.told[operation.command].clone(),
                &mut operation.transaction,
            ) {
                (None, _) => return is_alive,
                (Some(told @ (Told::Unmet | Told::Met(..))), Some((_, route))) if is_alive => {
                    let outcome = match told {
                        Told::Met(key, record) => Outcome::<()>::Met { key, record },
                        _ => Outcome::Unmet { present: None },
                    };
                    let contended = self.contended.entry(node).or_default();
                    assert!(route.moves_on(&outcome, contended, world.time_of(node)));
                    operation.command = world.submit(node, route.command());
                    return true;
                }
                (Some(Told::Written(_)), Some((it, _))) => it.saw.lock().unwrap().clone(),
                (Some(Told::Written(_)), None) => Vec::new(),
                (Some(Told::Found(value)), _) => vec![list_of(&value)],
                _ => {
                    self.failures += 1;
                    return false;
                }
            };
            operation.ended = Some(world.now);
            false
        });
    }

    /// Keeps the clients of all pods that run busy, for so long and then until `is_done`.
    fn serve(&mut self, ms: u64, is_done: impl Fn(&World) -> bool) -> Result<(), Broken> {
        let end = self.world.now + ms;
        while self.world.now < end || !is_done(&self.world) {
            if self.world.now > end + 60_000 {
                return Err(format!("it does not settle: {}", self.world.describe()));
            }
            let node = self.rng.below(self.world.nodes.len());
            let is_eager = self.world.now < end || self.rng.below(10) == 0;
            if self.open.len() + self.large.len() < CLIENTS
                && is_eager
                && self.world.takes_writes(node)
            {
                self.begin_any(node);
            }
            run(&mut self.world, 1);
            self.collect();
        }
        Ok(())
    }

    /// Lets the open operations go on for so long.
    fn wait(&mut self, ms: u64) {
        for _ in 0..ms {
            run(&mut self.world, 1);
            self.collect();
        }
    }

    fn wait_for_all(&mut self) -> Result<(), Broken> {
        for _ in 0..60_000 {
            if self.open.is_empty() && self.large.is_empty() {
                return Ok(());
            }
            run(&mut self.world, 1);
            self.collect();
        }
        let first = self.open.first().map(|&it| &self.history[it]);
        Err(format!(
            "{first:?} or {:?} gets no answer",
            self.large.first()
        ))
    }

    /// Gives every list an element, so that no read misses.
    fn fill(&mut self) -> Result<(), Broken> {
        self.begin(0, (0..KEYS).collect(), KEYS);
        self.wait_for_all()
    }

    /// All nodes end at once, and start from their snapshots.
    fn stop_and_start_all(&mut self) {
        let up = Vec::from_iter(self.world.up());
        up.iter().for_each(|&it| self.world.kill(it));
        for node in up {
            let files = self.world.files_of(node);
            self.world.restart_with(node, files);
        }
    }

    fn suffer_a_fault(&mut self) -> Result<(), Broken> {
        let up = Vec::from_iter(self.world.up());
        let (node, ms) = (up[self.rng.below(up.len())], self.rng.below(1_500) as u64);
        match self.rng.below(7) {
            0 | 1 => self.world.restart_empty(node),
            2 => {
                self.world.kill(node);
                self.serve(ms, |_| true)?;
                self.world.restart_empty(node);
            }
            3 => {
                self.world.pause(node);
                self.serve(ms, |_| true)?;
                self.world.resume(node);
            }
            4 => {
                self.world.network.loss_percent = 5;
                self.serve(ms, |_| true)?;
                self.world.network.loss_percent = 0;
            }
            5 if up.len() < self.world.nodes.len() => self.world.restart_empty(up.len()),
            _ => self.stop_and_start_all(),
        }
        self.serve(300, |it| it.settled() && it.lacking() == 0)
    }

    fn check(&mut self) -> Result<(), Broken> {
        self.wait_for_all()?;
        // The hold of a part or a move that nobody waits for stays as long as its coordinator may take.
        let spared_ms = if self.has_had_large { STAGED_MS } else { 0 };
        run(&mut self.world, spared_ms + 10_000);
        for node in self.world.up() {
            for core in &self.world.nodes[node].cores {
                if core.held_keys() + core.shares() > 0 || !core.local().records().is_empty() {
                    return Err(format!(
                        "node {node} is left with a hold, a share or a record"
                    ));
                }
            }
        }
        self.begin(0, (0..KEYS).collect(), 0);
        self.wait_for_all()?;
        let lists = self.history.last().unwrap().saw.clone();
        match lists.len() {
            KEYS => is_strictly_serializable(&self.history, &lists),
            _ => Err("the keys cannot be read".to_owned()),
        }
    }
}

fn is_strictly_serializable(history: &[Operation], lists: &[List]) -> Result<(), Broken> {
    let mut earlier = vec![Vec::new(); history.len()];
    for pair in lists.iter().flat_map(|list| list.windows(2)) {
        earlier[usize::from(pair[1])].push(usize::from(pair[0]));
    }
    for (number, operation) in history.iter().enumerate() {
        let times = |&key: &usize| {
            lists[key]
                .iter()
                .filter(|&&it| usize::from(it) == number)
                .count()
        };
        let times = Vec::from_iter(operation.keys[..operation.written].iter().map(times));
        let is_void = operation.ended.is_none() && times.iter().all(|&it| it == 0);
        if !is_void && times.iter().any(|&it| it != 1) {
            return Err(format!(
                "{number} is in the lists {times:?} times: {operation:?}"
            ));
        }
        for (position, (&key, saw)) in operation.keys.iter().zip(&operation.saw).enumerate() {
            let next = lists[key].get(saw.len()).map(|&it| usize::from(it));
            if !lists[key].starts_with(saw) || position < operation.written && next != Some(number)
            {
                return Err(format!("{number} has seen {saw:?} of {:?}", lists[key]));
            }
            earlier[number].extend(saw.last().map(|&it| usize::from(it)));
            if let Some(next) = next.filter(|&it| it != number) {
                earlier[next].push(number);
            }
        }
    }
    let mut left = Vec::from_iter(0..history.len());
    let mut is_placed = vec![false; history.len()];
    while !left.is_empty() {
        let first_end = left.iter().filter_map(|&it| history[it].ended).min();
        let may_be_next = |&it: &usize| {
            first_end.is_none_or(|end| history[it].started <= end)
                && earlier[it].iter().all(|&it| is_placed[it])
        };
        let Some(next) = left.iter().position(may_be_next) else {
            let first = left.iter().take(CLIENTS).map(|&it| (it, &history[it]));
            return Err(format!("no order explains {:?}", Vec::from_iter(first)));
        };
        is_placed[left.remove(next)] = true;
    }
    Ok(())
}

fn through_faults(seed: u64) -> Result<(), Broken> {
    through_faults_with(seed, 0)
}

fn through_faults_with(seed: u64, large_share: usize) -> Result<(), Broken> {
    let read_level = seed.is_multiple_of(2).then_some(Consistency::Quorum);
    let mut clients = Clients::new(seed, 3 + seed as usize % 3, read_level)?;
    clients.large_share = large_share;
    clients.fill()?;
    for _ in 0..4 {
        clients.serve(200, |_| true)?;
        clients.suffer_a_fault()?;
    }
    clients.check()
}

#[test]
fn transactions_on_any_keys_are_strictly_serializable_through_faults() {
    for seed in seeds(100) {
        if let Err(broken) = through_faults(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate through_faults");
        }
    }
}

/// Plain reads at ONE are then linearizable too, and nothing fails or starves.
fn without_a_fault(seed: u64) -> Result<(), Broken> {
    let read_level = (!seed.is_multiple_of(3)).then_some(Consistency::One);
    let mut clients = Clients::new(seed, [1, 3, 3, 5, 6][seed as usize % 5], read_level)?;
    clients.fill()?;
    clients.serve(2_000, |_| true)?;
    clients.check()?;
    let is_plain_read = |it: &&Operation| it.keys.len() == 1 && it.written == 0;
    let reads = clients.history.iter().filter(is_plain_read);
    let longest_ms = reads.filter_map(|it| Some(it.ended? - it.started)).max();
    // A hold lasts two round trips, and a read may ask twice before it and once after it. If it then finds a change that
    // is undecided, it starts over as a linearizable read.
    let round_trip_ms = 2 * (1 + clients.world.network.delay_ms_max);
    match clients.failures {
        0 if longest_ms <= Some(10 * round_trip_ms) => Ok(()),
        0 => Err(format!("a read has taken {longest_ms:?} ms")),
        failures => Err(format!("{failures} requests have failed")),
    }
}

#[test]
fn a_healthy_cluster_refuses_no_transaction_and_shows_none_in_part() {
    for seed in seeds(40) {
        if let Err(broken) = without_a_fault(seed) {
            panic!(
                "{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate refuses_no_transaction"
            );
        }
    }
}

#[test]
fn the_keys_of_a_lost_coordinator_are_free_within_half_a_second() {
    // The default. A shorter one than the half second would fail the requests that wait within the law.
    crate::world::PEER_TIMEOUT.set(1_000);
    for seed in seeds(30) {
        let mut clients =
            Clients::new(seed, 3 + seed as usize % 3, Some(Consistency::One)).unwrap();
        clients.fill().unwrap();
        (0..KEYS / 2).for_each(|it| clients.begin(0, vec![2 * it, 2 * it + 1], 2));
        run(&mut clients.world, 1 + seed % 12);
        match seed % 2 {
            0 => clients.world.pause(0),
            _ => clients.world.kill(0),
        }
        run(&mut clients.world, 10);
        let first = clients.history.len();
        (0..KEYS).for_each(|key| clients.begin(1, vec![key], 0));
        (0..KEYS / 2).for_each(|it| clients.begin(2, vec![2 * it, 2 * it + 1], 2));
        run(&mut clients.world, 500);
        clients.collect();
        let late = clients.history[first..]
            .iter()
            .find(|it| it.ended.is_none());
        assert!(late.is_none(), "seed {seed}: {late:?}");
        let cores = (1..3).flat_map(|node| &clients.world.nodes[node].cores);
        let refused: u64 = cores.map(|it| it.counters().failed_requests()).sum();
        assert_eq!(refused, 0, "seed {seed}");
    }
}

/// Its holds then get more time, because it might only be slow.
#[test]
fn a_coordinator_that_freezes_again_fails_no_request_of_others() {
    crate::world::PEER_TIMEOUT.set(1_000);
    for seed in seeds(30) {
        let mut clients =
            Clients::new(seed, 3 + seed as usize % 3, Some(Consistency::One)).unwrap();
        clients.fill().unwrap();
        for _ in 0..3 {
            (0..KEYS / 2).for_each(|it| clients.begin(0, vec![2 * it, 2 * it + 1], 2));
            run(&mut clients.world, 1 + seed % 12);
            clients.world.pause(0);
            run(&mut clients.world, 10);
            (0..KEYS).for_each(|key| clients.begin(1, vec![key], 0));
            let read_level = clients.read_level.take();
            (0..KEYS).for_each(|key| clients.begin(2, vec![key], 1));
            clients.read_level = read_level;
            clients.wait(1_300);
            clients.world.resume(0);
            clients.wait(1_500);
        }
        let cores = (1..3).flat_map(|node| &clients.world.nodes[node].cores);
        let refused: u64 = cores.map(|it| it.counters().failed_requests()).sum();
        assert_eq!(refused, 0, "seed {seed}");
        assert_eq!(clients.check(), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_node_that_freezes_while_another_is_behind_holds_up_no_key_for_long() {
    crate::world::PEER_TIMEOUT.set(1_000);
    for seed in seeds(30) {
        let mut clients = Clients::new(seed, 3, Some(Consistency::One)).unwrap();
        clients.fill().unwrap();
        for frozen in [2, 1] {
            clients.world.pause(frozen);
            let first = clients.history.len();
            (0..KEYS / 2).for_each(|it| clients.begin(0, vec![2 * it, 2 * it + 1], 2));
            run(&mut clients.world, 1 + seed % 12);
            (0..KEYS).for_each(|key| clients.begin(0, vec![key], 0));
            run(&mut clients.world, 500);
            clients.collect();
            let late = (clients.history[first..].iter()).find(|it| it.ended.is_none());
            assert!(late.is_none(), "seed {seed}, node {frozen}: {late:?}");
            clients.world.resume(frozen);
            run(&mut clients.world, 300);
        }
    }
}

#[test]
fn faults_of_holds_are_found() {
    use hypercache_data::mutation::Mutation;

    let with_faults = [
        Mutation::HoldLapses,
        Mutation::ReplaceLiveRecord,
        Mutation::SnapshotForgetsHolds,
    ];
    let is_missed = |fault, run| !crate::planted::is_found(fault, 60, run);
    let mut missed = Vec::from(with_faults.map(|it| (it, through_faults as fn(_) -> _)));
    missed.push((Mutation::ReadPassesHold, without_a_fault));
    missed.retain(|&(fault, run)| is_missed(fault, run));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
