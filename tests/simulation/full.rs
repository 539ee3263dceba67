//! The law of a cache that forgets: under memory pressure a miss is allowed, a superseded value
//! never comes back, and without pressure nothing acknowledged is lost.
//!
//! All keys share one partition here, so each of them moves the floor of the others.

use hypercache_data::clock::Origin;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;
use hypercache_data::hash::{CoreCount, KeyHash};
use hypercache_data::store::{Attributes, Resident};

use crate::history::{self, Broken, Done, Kind, Request};
use crate::register::{self, Ask, Came};
use crate::scenarios::put;
use crate::world::{NEVER_MS, SPAN_KEYS_MAX, World, WorldSettings};
use crate::{Driver, agreement, quiet, seeds, settle};

const SEEDS: u64 = 50;
/// The first keys of [`locks`] are locks, and the others ordinary values.
const LOCKS: usize = 2;

pub const SETTINGS: WorldSettings = WorldSettings {
    nodes: 3,
    spares: 0,
    dead_grace_ms: NEVER_MS,
    replication: 3,
    sync_interval_ms: 500,
    hint_ttl_ms: 300,
    keys: 6,
    // Room for all: memory runs out only when a test says so.
    items_max: 1_000,
    tombstones_max: 1,
    remember_ms: NEVER_MS,
    zones: 0,
};

/// No quorum read returned a superseded value, and no owner has one in the end.
pub fn nothing_comes_back(world: &World, key: usize, history: &[&Request]) -> Result<(), Broken> {
    let is_hit = |request: &&Request| request.result != Some(Done::Missing);
    let without_misses: Vec<&Request> = history.iter().copied().filter(is_hit).collect();
    history::quorum_reads(&without_misses)?;
    // Only anti-entropy tells an owner of a write that the others have evicted.
    if world.settings().sync_interval_ms == NEVER_MS || is_in_doubt(world, key) {
        return Ok(());
    }
    let owners = world.owners(key).into_iter();
    let owners = owners.filter(|&owner| world.nodes[owner].up);
    let mut values = owners.filter_map(|owner| world.value(owner, key));
    values.try_for_each(|value| history::ends_with(history, Some(&value), world.now))
}

/// Whether no quorum can decide a dispute about a kept value: an owner is in doubt, or half of
/// the owners that are up deny what the others have.
pub fn is_in_doubt(world: &World, key: usize) -> bool {
    let mut owners = world.owners(key);
    owners.retain(|&owner| world.nodes[owner].up);
    let items: Vec<_> = owners
        .iter()
        .map(|&owner| world.resident(owner, key))
        .collect();
    let is_doubt = |item: &Option<Resident>| item.is_some_and(|item| item.origin == Origin::DOUBT);
    let keepers = owners.iter().filter(|&&owner| world.keeps(owner, key));
    items.iter().any(is_doubt) || 2 * keepers.count() == owners.len()
}

/// Gives each value that a dispute has rewritten the version of its own write again. Only kept values are
/// disputed, but a read that has met the dispute writes back whichever value is the newest by then.
pub fn undo_renewals(world: &mut World) {
    for read in 0..world.requests.len() {
        let Some(Done::Found(value, version)) = world.requests[read].result.clone() else {
            continue;
        };
        let put = Kind::Put(value.clone());
        let write = world.requests.iter().find(|write| write.kind == put);
        let Request { key, ended, .. } = world.requests[read];
        let may_be_disputed = |write: &Request| {
            let is_kept =
                matches!(&write.kind, Kind::Put(value) if Attributes::of(value).is_kept());
            is_kept && write.key == key && write.started <= ended
        };
        if let Some(Some(Done::Written(Some(written)))) = write.map(|write| write.result.clone())
            && version.is_conditional()
            && world.requests.iter().any(may_be_disputed)
        {
            world.requests[read].result = Some(Done::Found(value, written));
        }
    }
}

/// One step of the clients.
pub type Operate = fn(&mut Driver, &mut World);
/// Runs clients through the faults of a seed.
pub type Drive = fn(u64, Operate) -> Result<World, Broken>;

/// Runs clients and faults, and lets the cluster come to rest.
fn drive(seed: u64, operate: Operate) -> Result<World, Broken> {
    // Every other seed compares the partition span by span.
    SPAN_KEYS_MAX.set([usize::MAX, 1][seed as usize % 2]);
    let mut rng = Rng::new(seed);
    let settings = WorldSettings {
        nodes: [3, 3, 4, 5][rng.below(4)],
        spares: rng.below(2),
        hint_ttl_ms: [1, 300, NEVER_MS][rng.below(3)],
        sync_interval_ms: [200, 500, 2_000][rng.below(3)],
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(rng.next_u64()));
    world.keeps_items = rng.below(2) == 0;
    world.crowd_keys(1);
    settle(&mut world, 20_000)?;
    let mut driver = Driver {
        rng,
        settings,
        expires: true,
        changes: false,
        clears: false,
        values: 0,
        deadline: world.now + 6_000,
    };
    driver.run(&mut world, operate)?;
    settle(&mut world, 60_000)?;
    quiet(&mut world)?;
    if !(0..settings.keys).any(|key| is_in_doubt(&world, key)) {
        agreement(&world)?;
    }
    Ok(world)
}

fn history_of(world: &World, key: usize) -> Vec<&Request> {
    let requests = world.requests.iter();
    requests.filter(|request| request.key == key).collect()
}

fn evict_somewhere(driver: &mut Driver, world: &mut World) {
    let node = driver.rng.below(world.nodes.len());
    world.evict(node, 1 + driver.rng.below(3));
}

pub fn under_pressure(seed: u64, drive: Drive) -> Result<(), Broken> {
    let mut world = drive(seed, |driver, world| match driver.rng.below(4) {
        0 => evict_somewhere(driver, world),
        _ => driver.operate(world),
    })?;
    undo_renewals(&mut world);
    (0..world.keys.len()).try_for_each(|key| {
        let history = history_of(&world, key);
        history::nothing_is_made_up(&history)?;
        history::order_of_writes(&history)?;
        nothing_comes_back(&world, key, &history)
    })
}

/// Values expire and tombstones are few. Some keys are seldom written, so a loss lasts.
pub fn without_pressure(seed: u64, drive: Drive) -> Result<(), Broken> {
    let world = drive(seed, |driver, world| {
        let is_seldom = driver.rng.below(20) == 0;
        driver.settings.keys = if is_seldom { SETTINGS.keys } else { 2 };
        driver.operate(world);
    })?;
    (0..world.keys.len()).try_for_each(|key| {
        let history = history_of(&world, key);
        history::nothing_is_made_up(&history)?;
        history::order_of_writes(&history)?;
        history::quorum_reads(&history)?;
        let owner = world
            .owners(key)
            .into_iter()
            .find(|&owner| world.nodes[owner].up);
        let value = world.value(owner.ok_or("no owner is left")?, key);
        history::ends_with(&history, value.as_deref(), world.now)
    })
}

/// Locks are taken, extended and released while every other value is evicted.
pub fn locks(seed: u64, drive: Drive) -> Result<(), Broken> {
    let world = drive(seed, |driver, world| {
        let node = driver.rng.below(world.nodes.len());
        match driver.rng.below(8) {
            _ if !world.takes_writes(node) => {}
            0..3 => evict_somewhere(driver, world),
            3..6 => {
                let key = LOCKS + driver.rng.below(SETTINGS.keys - LOCKS);
                world.request(node, key, put("filler"), Consistency::Quorum);
            }
            _ => use_lock(driver, world, node),
        }
    })?;
    (0..LOCKS).try_for_each(|key| {
        let history = world.attempts.iter().filter(|attempt| attempt.key == key);
        register::is_linearizable(&history.collect::<Vec<_>>())
    })
}

fn use_lock(driver: &mut Driver, world: &mut World, node: usize) {
    let key = driver.rng.below(LOCKS);
    let attempts = world.attempts.iter().rev();
    let seen = attempts
        .filter(|attempt| attempt.key == key)
        .find_map(|attempt| match &attempt.came {
            Came::Seen(seen) => Some(seen.clone()),
            _ => None,
        });
    driver.values += 1;
    let holder = format!("v{}", driver.values);
    let ask = match (driver.rng.below(8), seen.flatten()) {
        (0, Some((old, version))) => Ask::Replace(version, old, holder),
        (1..3, Some((old, version))) => Ask::Remove(version, old),
        (3..6, _) => Ask::Read,
        _ => Ask::Create(holder),
    };
    world.attempt(node, key, ask);
}

fn assert_for_all_seeds(name: &str, simulate: fn(u64, Drive) -> Result<(), Broken>) {
    for seed in seeds(SEEDS) {
        if let Err(broken) = simulate(seed, drive) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate full::{name}");
        }
    }
}

#[test]
fn under_pressure_no_superseded_value_returns() {
    assert_for_all_seeds("under_pressure", under_pressure);
}

#[test]
fn without_pressure_no_acknowledged_write_is_lost() {
    assert_for_all_seeds("without_pressure", without_pressure);
}

#[test]
fn locks_stay_linearizable_under_pressure() {
    assert_for_all_seeds("locks", locks);
}

#[test]
fn covered_tombstones_go_while_an_owner_is_absent() {
    let mut world = World::new(SETTINGS, Rng::new(1));
    world.crowd_keys(1);
    settle(&mut world, 20_000).unwrap();
    world.kill(2);
    quiet(&mut world).unwrap();
    for key in 0..SETTINGS.keys {
        world.request(0, key, Kind::Delete, Consistency::Quorum);
    }
    quiet(&mut world).unwrap();
    let deleted = world.resident(1, 0).unwrap().version;
    let partition = KeyHash::of(&world.keys[0]).partition();
    let cores = &mut world.nodes[0].cores;
    let core = partition.core(CoreCount::new(cores.len()).unwrap());
    cores[core.index()]
        .local_mut()
        .raise_floor(partition, deleted);
    quiet(&mut world).unwrap();
    assert_eq!([0, 1].map(|node| world.resident(node, 0)), [None, None]);
}
