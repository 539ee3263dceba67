//! Work follows the traffic: healthy owners do not scan the keys that nobody touches.

use hypercache_data::cluster::repair::BACKOFF_MAX;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;
use hypercache_data::hash::KeyHash;

use crate::full::SETTINGS;
use crate::history::Kind;
use crate::scenarios::put;
use crate::world::{MANY_TOMBSTONES, World, WorldSettings};
use crate::{agreement, settle};

const RESTING: usize = 2_000;
const WRITES: usize = 400;

/// The keys that anti-entropy scans on five nodes while `operate` writes new keys for 20 seconds.
fn scanned(tombstones_max: usize, operate: fn(&mut World, usize)) -> u64 {
    let settings = WorldSettings {
        nodes: 5,
        keys: RESTING + WRITES,
        items_max: 10 * RESTING,
        sync_interval_ms: 4_000,
        tombstones_max,
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(1));
    // Under slot placement, neighbouring partitions have the same owners, which would forget in step.
    let names = (0..).map(|number| format!("key-{number}").into_bytes());
    let crowded = names.filter(|key| KeyHash::of(key).partition().index().is_multiple_of(65));
    world.keys = crowded.take(settings.keys).collect();
    settle(&mut world, 20_000).unwrap();
    for key in 0..RESTING {
        world.request(key % 5, key, put("resting"), Consistency::All);
    }
    world.run_until(world.now + 5_000);
    let count = |world: &World| {
        let cores = world.nodes.iter().flat_map(|node| &node.cores);
        cores
            .map(|core| core.sync().counters().keys_scanned)
            .sum::<u64>()
    };
    let before = count(&world);
    for key in RESTING..RESTING + WRITES {
        operate(&mut world, key);
        world.run_until(world.now + 50);
    }
    world.run_until(world.now + 2 * BACKOFF_MAX * settings.sync_interval_ms);
    agreement(&world).unwrap();
    count(&world) - before
}

fn short_lived_keys() -> u64 {
    scanned(MANY_TOMBSTONES, |world, key| {
        world.request_expiring(0, key, put("brief"), Consistency::Quorum, Some(300));
    })
}

fn evictions() -> u64 {
    scanned(MANY_TOMBSTONES, |world, key| {
        world.request(0, key, put("new"), Consistency::Quorum);
        world.evict(key % 5, 1);
    })
}

fn surplus_tombstones() -> u64 {
    let delete = |world: &mut World, key| {
        world.request(0, key, Kind::Delete, Consistency::Quorum);
    };
    scanned(20, delete) + scanned(80, delete)
}

#[test]
fn forgetting_scans_fewer_keys_than_were_written() {
    let scanned = [short_lived_keys(), evictions(), surplus_tombstones()];
    assert!(
        scanned.iter().all(|&keys| keys < WRITES as u64),
        "{scanned:?}"
    );
}

#[cfg(feature = "mutations")]
#[test]
fn faults_that_scan_the_resting_keys_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::ScanWithoutRecheck));
    assert!(short_lived_keys() > RESTING as u64);
    plant(Some(Mutation::EvictSilently));
    assert!(evictions() > RESTING as u64);
    assert!(surplus_tombstones() > RESTING as u64);
}
