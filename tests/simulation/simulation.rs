//! The cluster under every fault we know of, by seeds.
//!
//! `HC_SIM_SEED=7 ./perf/simulate` replays one seed, `HC_SIM_SEEDS=50000` runs so many,
//! `HC_SIM_PERCENT=10` a tenth of each test's seeds,
//! `HC_SIM_FIRST=1000` begins there, `HC_SIM_FOREVER=1` runs until stopped, `HC_SIM_FAULT=SkipHints` plants
//! that one only, `HC_SIM_CHANGES=1` has all clients change keys conditionally,
//! `HC_SIM_PLACEMENT=slots` places keys by slot, `HC_SIM_TRACE=1` prints each operation between nodes with its answer,
//! and `HC_SIM_MEMBERS=1` the members that each pod of a sequence sees.
//! What is asserted is what docs/consistency.md promises, no more and no less.

#![allow(missing_docs, clippy::unwrap_used, clippy::expect_used)]

mod bootstrap;
mod copies;
mod deltas;
mod departures;
mod distance;
mod floors;
mod fresh_reads;
mod full;
mod full_grace;
mod handover;
mod invalidation;
mod joins;
mod key_events;
mod leases;
mod locks;
mod marks;
mod names;
mod operations;
mod overtaken;
#[cfg(feature = "mutations")]
mod planted;
mod pubsub;
mod races;
mod register;
mod rounds;
mod scenarios;
mod sequences;
mod size;
mod slow;
mod stops;
mod tag_log;
mod tours;
mod trace;
mod tracking;
mod transactions;
mod world;
mod zones;

use history::{Broken, Done, Expiry, Kind, Request};
use hypercache_test_support::{configs, history};
use register::{Ask, Came};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;
use hypercache_data::hash::Placement;
use hypercache_data::namespace::Namespace;
use hypercache_data::store::Attributes;
use world::{
    Clear, Event, HINTS_PER_NODE, MANY_TOMBSTONES, NEVER_MS, Network, SHARD_BYTES_MAX, What, World,
    WorldSettings, is_tagged,
};

/// A process chooses its placement before it hashes a key, and the test harness has no place for that.
#[used]
// SAFETY: the loader calls the function once, before any thread exists. It only reads the environment.
#[unsafe(link_section = ".init_array")]
static CHOOSE_PLACEMENT: extern "C" fn() = {
    extern "C" fn choose() {
        match std::env::var("HC_SIM_PLACEMENT").as_deref() {
            Ok("slots") => Placement::Slots.choose(),
            Ok("hash") | Err(_) => {}
            Ok(other) => panic!("HC_SIM_PLACEMENT={other}: expected hash or slots"),
        }
    }
    choose
};

const SEEDS: u64 = 1_000;
/// How long the dead keep their places where they lose them at all.
const GRACE_MS: u64 = 2_000;
/// While fewer milliseconds have passed since a clear, what nodes stamp that have not heard of it is forgotten as well.
const CLEAR_AHEAD_MS: u64 = 1_000;
/// Of how many operations one clears something, where clients do.
const CLEARED_ONCE_IN: usize = 30;
/// The longest life of a value where values expire.
const TTL_MS_MAX: usize = 3_000;
/// Replicas that evict and differ are compared for so long until they leave it at that, and
/// then have to stay as they are for as long again.
const QUIET_MS: u64 = 5_000;
/// So many seeds have to show a planted fault.
#[cfg(feature = "mutations")]
const FAULT_SEEDS: u64 = 1_000;

/// How many frames may be in flight to a peer: with three seeds in seven, several.
fn window_of(seed: u64) -> usize {
    if matches!(seed % 7, 1 | 3 | 6) { 4 } else { 1 }
}

/// Runs one seed, and says how many reads were answered from copies of other cores' items.
fn simulate(seed: u64) -> Result<u64, Broken> {
    simulate_clients(seed, setting("HC_SIM_CHANGES").is_some())
}

/// The same; `only_changes` has all clients change one or two keys conditionally.
fn simulate_clients(seed: u64, only_changes: bool) -> Result<u64, Broken> {
    let mut rng = Rng::new(seed);
    let nodes = 3 + rng.below(5);
    let sync = rng.below(2) == 0 || only_changes;
    // Now and then nodes die for good and lose their places. Then nobody else is cut off or
    // hangs for as long as that: what happens after the grace under partition is no promise.
    let removes = sync && nodes > 3 && rng.below(4) == 0;
    // Now and then shards are too small for their keys and evict all the time.
    let evicts = (rng.below(8) == 0 || seed % 8 == 5) && !only_changes;
    // Without comparison nobody would find what came back behind a value that expired.
    let expires = sync && (rng.below(4) == 0 || seed % 8 == 6) && !only_changes;
    let few_tombstones = sync && seed % 5 < 2;
    let settings = WorldSettings {
        nodes,
        spares: rng.below(3),
        dead_grace_ms: if removes { GRACE_MS } else { NEVER_MS },
        replication: if nodes >= 5 && rng.below(3) == 0 {
            5
        } else {
            3
        },
        // Else hints have to bring replicas together that stay within reach.
        sync_interval_ms: if sync { 500 } else { NEVER_MS },
        hint_ttl_ms: if sync && rng.below(2) == 0 {
            300
        } else {
            3_600_000
        },
        keys: match (evicts, only_changes) {
            (true, _) => [60, 12][seed as usize / 8 % 2],
            (_, true) => 1 + rng.below(2),
            _ => 1 + rng.below(6),
        },
        items_max: if evicts { 1 + rng.below(10) } else { 0 },
        tombstones_max: if few_tombstones { 1 } else { MANY_TOMBSTONES },
        remember_ms: NEVER_MS,
        // Without chance, as clears are below.
        zones: if seed % 4 == 2 { 3 - nodes % 2 } else { 0 },
    };
    // Without comparison an owner would never get what it missed of a conditional write.
    let changes = only_changes || sync && !evicts && !expires && rng.below(2) == 0;
    // Chosen without chance, which would give all other seeds another history.
    let clears = seed % 4 == 3 && !(evicts || expires);
    // With two seeds in nine all writes count as large, so that later operations overtake them.
    world::LARGE_WRITE_BYTES_MIN.set(if seed % 9 >= 7 { 0 } else { usize::MAX });
    let mut world = World::new(settings, Rng::new(rng.next_u64()));
    world.window = window_of(seed);
    // Those that lost their places have none to come back to.
    world.keeps_items = seed % 3 == 1 && !removes;
    if evicts || expires || few_tombstones {
        world.crowd_keys(1 + seed as usize / 16 % 3);
    }
    if clears {
        for key in world.keys.iter_mut().skip(1).step_by(2) {
            *key = some_namespace().stored(key).into_owned();
        }
    }
    settle(&mut world, 20_000)?;
    let mut driver = Driver {
        rng,
        changes,
        clears,
        settings,
        expires,
        values: 0,
        deadline: world.now + if removes { 10_000 } else { 4_000 },
    };
    driver.run(&mut world, Driver::operate)?;
    let settled = settle(&mut world, 60_000).and_then(|()| match evicts {
        true => quiet(&mut world),
        false => agreement(&world),
    });
    if settled.is_err() && setting("HC_SIM_SEED").is_some() {
        eprintln!("{settings:?}\n{}", world.describe());
    }
    settled?;
    cleared_for_good(&mut world)?;
    if changes {
        return registers(&mut world);
    }
    if evicts {
        full::undo_renewals(&mut world);
    }
    let requests = world.requests.iter().cloned();
    let requests: Vec<_> = requests
        .map(|request| forget_tagged(&world, request))
        .collect();
    for key in 0..settings.keys {
        let clears = world.clears.iter();
        let clears = clears.filter(|clear| clear.concerns(&world.keys[key]));
        let forgotten: Vec<Request> = clears.map(|clear| forgets(clear, key)).collect();
        let with_clears = requests.iter().chain(&forgotten);
        let history: Vec<&Request> = with_clears.filter(|request| request.key == key).collect();
        history::nothing_is_made_up(&history)?;
        if evicts {
            full::nothing_comes_back(&world, key, &history)?;
        } else {
            let owners = world.owners(key);
            let owner = owners.into_iter().find(|&owner| world.nodes[owner].up);
            let value = world.value(owner.ok_or("no owner is left")?, key);
            history::ends_with(&history, value.as_deref(), world.now)?;
            history::quorum_reads(&history)?;
        }
        let history: Vec<&Request> = requests
            .iter()
            .filter(|request| request.key == key)
            .collect();
        history::order_of_writes(&history)?;
    }
    if !evicts {
        serves(&mut world)?;
    }
    Ok(world.copies_read)
}

/// The one of every second key, where something is cleared.
fn some_namespace() -> Namespace {
    Namespace::of_database(1)
}

/// What a clear does to the history of a key: what was written up to its version may be gone from then on, as if it had
/// expired.
fn forgets(clear: &Clear, key: usize) -> Request {
    Request {
        key,
        started: clear.asked,
        ended: clear.asked,
        consistency: Consistency::Quorum,
        kind: Kind::Put(b"cleared".to_vec()),
        time_ahead_ms: 0,
        expiry: Some(Expiry {
            first: clear.asked,
            last: clear.asked,
            by_clear: true,
        }),
        result: Some(Done::Written(Some(clear.version))),
    }
}

/// What clears of tagged values do to the write of one: it is as if it had expired when they were asked for, or until
/// all nodes knew.
fn forget_tagged(world: &World, mut request: Request) -> Request {
    if !matches!(&request.kind, Kind::Put(value) if is_tagged(value)) {
        return request;
    }
    for clear in world
        .clears
        .iter()
        .filter(|clear| clear.what == What::Tagged)
    {
        let is_surely_older = match request.result {
            Some(Done::Written(Some(version))) if version > clear.version => continue,
            Some(Done::Written(Some(_))) => true,
            _ => false,
        };
        let known = clear.known.filter(|_| is_surely_older).unwrap_or(u64::MAX);
        let before = request.expiry.unwrap_or(Expiry {
            first: u64::MAX,
            last: u64::MAX,
            by_clear: true,
        });
        request.expiry = Some(Expiry {
            first: before.first.min(clear.asked),
            last: before.last.min(known),
            by_clear: true,
        });
    }
    request
}

/// What was cleared is gone for good once every node knows, and what is written from then on stays.
fn cleared_for_good(world: &mut World) -> Result<(), Broken> {
    if world.clears.is_empty() {
        return Ok(());
    }
    let end = world.now + 1_000;
    while world.run_until(end).is_some() {}
    bounds(world)?;
    world.follow_clears();
    for clear in &world.clears {
        if world.ended_untold(clear) {
            continue;
        }
        let Some(known) = clear.known else {
            return Err(format!("a node never heard of {clear:?}"));
        };
        let is_soft = clear.what == What::TaggedSoftly;
        let concerns = |key: usize, value: Option<&[u8]>| match clear.what {
            What::Tagged | What::TaggedSoftly => value.is_some_and(is_tagged),
            _ => clear.concerns(&world.keys[key]),
        };
        let is_old = |request: &&Request| {
            let (value, version) = match &request.result {
                Some(Done::Found(value, version)) => (Some(&value[..]), *version),
                Some(Done::Written(Some(version))) => (None, *version),
                _ => return false,
            };
            request.started > known && version <= clear.version && concerns(request.key, value)
        };
        let mut old = world.requests.iter().filter(|_| !is_soft).filter(is_old);
        if let Some(request) = old.next() {
            return Err(format!("{clear:?} was over for {request}"));
        }
        for (node, key) in world
            .up()
            .flat_map(|node| (0..world.keys.len()).map(move |key| (node, key)))
        {
            let value = world.value(node, key);
            let resident = world.resident(node, key);
            let resident = resident.filter(|_| concerns(key, value.as_deref()));
            let is_stale = is_soft && world.is_stale(node, key) == Some(true);
            if resident.is_some_and(|item| item.version <= clear.version && !is_stale) {
                return Err(format!("node {node} still has key {key} after {clear:?}"));
            }
        }
    }
    Ok(())
}

/// What a key held before it was cleared has no part in what it holds afterwards.
fn nothing_survives(world: &World, clear: &Clear, key: usize) -> Result<(), Broken> {
    let Some(known) = clear.known else {
        return Ok(());
    };
    if known - clear.asked > CLEAR_AHEAD_MS {
        return Ok(());
    }
    let attempts = || world.attempts.iter().filter(|attempt| attempt.key == key);
    let is_older = |write: &&register::Attempt| {
        // No other node knows the version of a write at ONE, which may run ahead of the clear's.
        let may_be_ahead = matches!(write.ask, register::Ask::Put(_, Consistency::One));
        let is_covered = |version| !may_be_ahead || version <= clear.version;
        write.ended < clear.asked && matches!(write.came, Came::Done(it) if is_covered(it))
    };
    let older: Vec<_> = attempts()
        .filter(is_older)
        .filter_map(|write| write.ask.part())
        .collect();
    for read in attempts().filter(|read| read.started > known) {
        if let Came::Seen(Some((value, _))) = &read.came
            && value.split('+').any(|part| older.contains(&part))
        {
            return Err(format!("{clear:?} was over for {read}"));
        }
    }
    Ok(())
}

/// There is an order in which everything could have been done, one after the other, to each key; and
/// whoever reads now sees its end. Nodes hear of a clear one after the other, so of keys that are cleared only this is looked at: what was
/// there is gone.
fn registers(world: &mut World) -> Result<u64, Broken> {
    let first = world.attempts.len();
    let nodes: Vec<usize> = world.up().collect();
    for key in 0..world.keys.len() {
        world.attempt(nodes[key % nodes.len()], key, Ask::Read);
    }
    let end = world.now + 1_000;
    while world.run_until(end).is_some() {}
    let is_seen = |attempt: &&register::Attempt| matches!(attempt.came, Came::Seen(_));
    if let Some(unseen) = world.attempts[first..].iter().find(|one| !is_seen(one)) {
        return Err(format!("refused though all is well: {unseen}"));
    }
    for key in 0..world.keys.len() {
        let clears = world.clears.iter();
        let mut clears = clears
            .filter(|clear| clear.concerns(&world.keys[key]))
            .peekable();
        if clears.peek().is_some() {
            clears.try_for_each(|clear| nothing_survives(world, clear, key))?;
            continue;
        }
        let history = world.attempts.iter().filter(|attempt| attempt.key == key);
        register::is_linearizable(&history.collect::<Vec<_>>())?;
    }
    Ok(world.copies_read)
}

/// Whatever has happened: when all is right again, every node takes writes at once, and shows them.
fn serves(world: &mut World) -> Result<(), Broken> {
    let keys = world.keys.len();
    let nodes: Vec<usize> = world.up().collect();
    for kind in [Kind::Put(b"again".to_vec()), Kind::Get] {
        let first = world.requests.len();
        for key in 0..keys {
            let node = nodes[key % nodes.len()];
            world.request(node, key, kind.clone(), Consistency::Quorum);
        }
        let end = world.now + 1_000;
        while world.run_until(end).is_some() {}
        let is_served = |request: &&Request| match &request.result {
            Some(Done::Written(_)) => true,
            Some(Done::Found(value, _)) => value == b"again",
            _ => false,
        };
        if let Some(request) = world.requests[first..].iter().find(|one| !is_served(one)) {
            return Err(format!("refused though all is well: {request}"));
        }
    }
    Ok(())
}

struct Driver {
    rng: Rng,
    settings: WorldSettings,
    /// Whether some values expire.
    expires: bool,
    /// Whether clients change keys conditionally.
    changes: bool,
    /// Whether they clear namespaces now and then, and everything.
    clears: bool,
    values: u64,
    deadline: u64,
}

impl Driver {
    /// Mixes operations with faults until the deadline, then heals all faults.
    fn run(
        &mut self,
        world: &mut World,
        operate: impl Fn(&mut Self, &mut World),
    ) -> Result<(), Broken> {
        world.schedule(0, Event::Driver(0));
        while world.now < self.deadline {
            if world.run_until(self.deadline).is_some() {
                match self.rng.below(100) < 88 {
                    true => operate(self, world),
                    false => self.disturb(world),
                }
                let delay = self.rng.below(12) as u64;
                world.schedule(delay, Event::Driver(0));
            }
            world.read_all_copies();
            world.follow_clears();
            bounds(world)?;
        }
        self.heal(world);
        Ok(())
    }

    fn operate(&mut self, world: &mut World) {
        let node = self.rng.below(world.nodes.len());
        if !world.nodes[node].up || world.nodes[node].paused {
            return;
        }
        let key = self.rng.below(self.settings.keys);
        if self.clears && self.rng.below(CLEARED_ONCE_IN) == 0 {
            let whats = match self.changes {
                // The other keys show that this harms nobody else.
                true => [What::Namespace(some_namespace()); 5],
                false => [
                    What::Everything,
                    What::Namespace(Namespace::DEFAULT),
                    What::Namespace(some_namespace()),
                    What::Tagged,
                    What::TaggedSoftly,
                ],
            };
            if world.takes_writes(node) && world.nodes[node].view.joined() {
                world.logs_tags = world.clears.len() % 2 == 1;
                world.clear(node, whats[self.rng.below(whats.len())]);
            }
            return;
        }
        if self.changes {
            self.attempt(world, node, key);
            return;
        }
        let kind = match self.rng.below(10) {
            0..4 => {
                self.values += 1;
                // Items carry the beginning of their values: some are to be kept from eviction.
                let carried = match self.values % 4 {
                    0 => Attributes::KEPT.bytes(),
                    _ => b"",
                };
                let is_tagged = self.clears && self.values % 2 == 1;
                let tagged = if is_tagged { "tagged-" } else { "" };
                let value = format!("{tagged}value-{}", self.values);
                Kind::Put([carried, value.as_bytes()].concat())
            }
            4..6 => Kind::Delete,
            _ => Kind::Get,
        };
        // Where shards are full, one node has readers of its own, and so other favourites.
        if world.evicts() && world.takes_writes(0) {
            world.request(0, key % 3, Kind::Get, Consistency::One);
        }
        let consistency = match self.rng.below(10) {
            0 => Consistency::One,
            1 => Consistency::All,
            _ => Consistency::Quorum,
        };
        let expires = self.expires && matches!(kind, Kind::Put(_)) && self.rng.below(2) == 0;
        let ttl_ms = expires.then(|| 1 + self.rng.below(TTL_MS_MAX) as u64);
        if kind == Kind::Get || world.takes_writes(node) {
            world.request_expiring(node, key, kind, consistency, ttl_ms);
        }
    }

    fn attempt(&mut self, world: &mut World, node: usize, key: usize) {
        let attempts = world.attempts.iter().rev();
        let seen = attempts
            .filter(|attempt| attempt.key == key)
            .find_map(|attempt| match &attempt.came {
                Came::Seen(seen) => Some(seen.clone()),
                _ => None,
            });
        self.values += 1;
        let ask = register::choose(&mut self.rng, self.values, seen.flatten().as_ref());
        if ask == Ask::Read || world.takes_writes(node) {
            world.attempt(node, key, ask);
        }
    }

    fn disturb(&mut self, world: &mut World) {
        let nodes = world.nodes.len();
        let (one, other) = (self.rng.below(nodes), self.rng.below(nodes));
        let chosen = self.rng.below(15);
        if self.settings.dead_grace_ms < NEVER_MS && (1..9).contains(&chosen) {
            self.break_machine(world, one);
            return;
        }
        match chosen {
            0 => {
                world.network = Network {
                    loss_percent: self.rng.below(20),
                    duplicate_percent: self.rng.below(30),
                    delay_ms_max: self.rng.below(60) as u64,
                }
            }
            1 => {
                world.cut.insert((one, other));
            }
            2 => {
                world.cut.extend([(one, other), (other, one)]);
            }
            3 => {
                // One side of the cluster against the other.
                for a in 0..nodes {
                    for b in 0..nodes {
                        if (a <= one) != (b <= one) {
                            world.cut.insert((a, b));
                        }
                    }
                }
            }
            4..6 => world.cut.clear(),
            6 => world.pause(one),
            7 => (0..nodes).for_each(|node| world.resume(node)),
            8 => world.nodes[one].slow_ms = self.rng.below(80) as u64,
            9 => {
                // One machine's clock, or the same happens to all.
                let seed = self.rng.next_u64();
                let all = self.rng.below(3) == 0;
                for node in if all { 0..nodes } else { one..one + 1 } {
                    let now = world.now;
                    let clocks = &mut world.nodes[node].clocks;
                    clocks.disturb(now, &mut Rng::new(seed));
                }
            }
            10..12 => self.change_members(world, one),
            _ => {
                // As long as a majority of every key's owners survives with its data,
                // whoever else is cut off, paused or slow.
                let more = world.survivable().saturating_sub(world.weakness());
                if self.settings.sync_interval_ms < NEVER_MS && more > 0 {
                    let count = 1 + self.rng.below(more);
                    let chosen = (one..one + count).map(|node| node % nodes);
                    chosen
                        .filter(|&node| world.nodes[node].up)
                        .collect::<Vec<_>>()
                        .into_iter()
                        .for_each(|node| world.restart(node));
                }
            }
        }
    }

    /// A machine breaks, for as long as it likes.
    fn break_machine(&mut self, world: &mut World, one: usize) {
        let survivable = world.survivable();
        let weakness = world.weakness().max(world.broken());
        if self.rng.below(4) == 0 && weakness < survivable && world.nodes[one].up {
            world.kill(one);
        }
    }

    /// Members change one at a time: one joins, leaves, or comes back after it left.
    fn change_members(&mut self, world: &mut World, one: usize) {
        let copies = self.settings.sync_interval_ms < NEVER_MS;
        let is_under_way = world.nodes.iter().any(|node| node.draining) || !world.settled();
        if !copies || is_under_way || world.weakness() > 0 && world.nodes[one].up {
            return;
        }
        if !world.nodes[one].up {
            world.restart(one);
        } else if world
            .up()
            .any(|node| node != one && world.takes_writes(node))
        {
            // The last one stays: restarted alone it would wait for the others.
            world.drain(one);
        }
    }

    fn heal(&mut self, world: &mut World) {
        world.network = Network::default();
        world.cut.clear();
        for node in 0..world.nodes.len() {
            world.nodes[node].slow_ms = 0;
            world.nodes[node].clocks.set_right();
            world.resume(node);
        }
        if self.settings.dead_grace_ms == NEVER_MS {
            for node in world.left_unheard() {
                world.restart(node);
            }
        }
    }
}

/// Lets the cluster come to rest.
fn settle(world: &mut World, ms: u64) -> Result<(), Broken> {
    let end = world.now + ms;
    while world.now < end {
        let until = (world.now + 1_000).min(end);
        while world.run_until(until).is_some() {}
        let cores = world.up().flat_map(|node| &world.nodes[node].cores);
        let quiet = cores.map(|core| core.unsent()).sum::<usize>() == 0;
        let alike = world.evicts() || agreement(world).is_ok();
        if world.converged() && world.lacking() == 0 && quiet && alike {
            return Ok(());
        }
    }
    if !world.converged() {
        return Err("membership did not converge".to_owned());
    }
    if world.lacking() > 0 {
        return Err("a node never got its data".to_owned());
    }
    Ok(())
}

fn bounds(world: &World) -> Result<(), Broken> {
    if let Some(wrong) = world.stale_copy.as_ref().or(world.false_answer.as_ref()) {
        return Err(wrong.clone());
    }
    for node in &world.nodes {
        for core in &node.cores {
            if core.hints().len() > 2 * HINTS_PER_NODE {
                return Err(format!("{} keeps too many hints", node.id));
            }
            let shard = core.local().shard();
            if shard.bytes() > SHARD_BYTES_MAX {
                return Err(format!("{} holds too many bytes", node.id));
            }
            let items_max = world.settings().items_max;
            if items_max > 0 && shard.len() > items_max {
                return Err(format!("{} holds too many items", node.id));
            }
        }
    }
    Ok(())
}

/// Once clients are gone, replicas that cannot hold everything do not go on filling each
/// other up.
fn quiet(world: &mut World) -> Result<(), Broken> {
    let mut run = |ms: u64| {
        let end = world.now + ms;
        while world.run_until(end).is_some() {}
        world.evicted()
    };
    let before = run(QUIET_MS);
    let after = run(QUIET_MS);
    bounds(world)?;
    match after - before {
        0 => Ok(()),
        evicted => Err(format!(
            "{evicted} items were evicted though no client wrote"
        )),
    }
}

/// All owners of a key hold the same.
fn agreement(world: &World) -> Result<(), Broken> {
    for key in 0..world.keys.len() {
        let mut owners = world.owners(key);
        owners.retain(|&owner| world.nodes[owner].up);
        let held: Vec<_> = owners
            .iter()
            .map(|&node| {
                let resident = world.resident(node, key);
                let stamp = resident.map(|item| (item.version, item.origin, item.tombstone));
                (stamp, world.value(node, key))
            })
            .collect();
        if held.iter().any(|one| *one != held[0]) {
            return Err(format!(
                "owners {owners:?} of key {key} do not agree: {held:?}"
            ));
        }
    }
    Ok(())
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The seeds to run of a test that has `all`, unless the environment names others.
fn seeds(all: u64) -> Range<u64> {
    if let Some(seed) = setting("HC_SIM_SEED") {
        return seed..seed + 1;
    }
    let count = match (setting("HC_SIM_FOREVER"), setting("HC_SIM_SEEDS")) {
        (Some(_), _) => u64::MAX,
        (_, Some(count)) => count,
        _ => (all * setting("HC_SIM_PERCENT").unwrap_or(100)).div_ceil(100),
    };
    let first = setting("HC_SIM_FIRST").unwrap_or(0);
    first..first.saturating_add(count)
}

#[test]
fn every_promise_holds_under_every_fault() {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let copies_read = AtomicU64::new(0);
    let broken: Vec<String> = std::thread::scope(|scope| {
        let runs: Vec<_> = (0..threads)
            .map(|thread| {
                let copies_read = &copies_read;
                scope.spawn(move || {
                    for seed in seeds(SEEDS).skip(thread).step_by(threads) {
                        match simulate(seed) {
                            Ok(read) => copies_read.fetch_add(read, Ordering::Relaxed),
                            Err(broken) => {
                                return Some(format!(
                                    "{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate"
                                ));
                            }
                        };
                    }
                    None
                })
            })
            .collect();
        runs.into_iter()
            .filter_map(|run| run.join().unwrap())
            .collect()
    });
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    // What nobody read was not compared with anything; keys that are only changed are not copied.
    let copies_read = copies_read.into_inner();
    let copies = setting("HC_SIM_CHANGES")
        .or(setting("HC_SIM_SEED"))
        .is_none();
    // Only one seed in four reads a copy, so a few arbitrary seeds may read none.
    let count = seeds(SEEDS).count() as u64;
    let is_left_to_chance = setting("HC_SIM_FIRST").is_some() && count < 100;
    assert!(
        !copies || is_left_to_chance || copies_read >= count,
        "{copies_read} reads from copies"
    );
}

/// Each fault that can be planted is found: the simulation can fail.
#[cfg(feature = "mutations")]
#[test]
fn planted_faults_are_found() {
    use hypercache_data::mutation::Mutation;
    let named = std::env::var("HC_SIM_FAULT").ok();
    let is_meant = |mutation: &Mutation| {
        let name = format!("{mutation:?}");
        named.as_ref().is_none_or(|named| *named == name)
    };
    let by_chance = Mutation::BY_CHANCE.map(|mutation| (mutation, false));
    let of_changes = Mutation::OF_CHANGES.map(|mutation| (mutation, true));
    let missed: Vec<_> = by_chance
        .into_iter()
        .chain(of_changes)
        .filter(|(mutation, _)| is_meant(mutation))
        .filter(|&(mutation, of_changes)| {
            !planted::is_found(mutation, FAULT_SEEDS, |seed| {
                simulate_clients(seed, of_changes)
            })
        })
        .collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
