//! One owner that is slow or frozen delays no read through another node. Times are simulated.

use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use crate::history::{Done, Kind};
use crate::scenarios::{SETTINGS, put, run};
use crate::settle;
use crate::world::{World, WorldSettings};

const KEYS: usize = 40;
const SLOW: usize = 4;

fn start() -> World {
    let settings = WorldSettings {
        replication: 3,
        keys: KEYS,
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(1));
    settle(&mut world, 20_000).unwrap();
    // Node 0 forwards its first read to the node that becomes slow.
    while world.owners(0)[0] != SLOW || world.owners(0).contains(&0) {
        world.keys[0].push(b'+');
    }
    for key in 0..KEYS {
        world.request(0, key, put("value"), Consistency::All);
    }
    run(&mut world, 100);
    world
}

/// Reads at both levels through node 0, and returns the longest wait.
fn longest_wait_ms(world: &mut World) -> u64 {
    let reads = world.requests.len();
    for key in 0..KEYS {
        world.request(0, key, Kind::Get, Consistency::One);
        world.request(0, key, Kind::Get, Consistency::Quorum);
        run(world, 2);
    }
    run(world, 400);
    let reads = world.requests[reads..].iter().map(|read| {
        assert!(matches!(read.result, Some(Done::Found(..))), "{read}");
        read.ended - read.started
    });
    reads.max().unwrap()
}

fn hedges(world: &World) -> u64 {
    let cores = world.nodes[0].cores.iter();
    cores.map(|core| core.counters().hedges).sum()
}

#[test]
fn a_slow_owner_delays_reads_briefly_and_then_not_at_all() {
    let mut world = start();
    let healthy = longest_wait_ms(&mut world);
    assert_eq!(hedges(&world), 0);
    world.nodes[SLOW].slow_ms = 150;
    let onset = longest_wait_ms(&mut world);
    assert!(onset <= 50 && hedges(&world) > 0, "{onset} ms");
    let later = longest_wait_ms(&mut world);
    assert!(later <= 2 * healthy, "{later} ms after {healthy}");
}

#[test]
fn a_frozen_owner_delays_reads_briefly() {
    let mut world = start();
    world.pause(SLOW);
    let onset = longest_wait_ms(&mut world);
    assert!(onset <= 50 && hedges(&world) > 0, "{onset} ms");
}

#[test]
fn an_owner_that_has_recovered_is_used_again() {
    let mut world = start();
    let is_avoided = |world: &World| {
        world.nodes[0]
            .cores
            .iter()
            .any(|core| core.slow_peers() > 0)
    };
    world.nodes[SLOW].slow_ms = 150;
    longest_wait_ms(&mut world);
    assert!(is_avoided(&world));
    world.nodes[SLOW].slow_ms = 0;
    run(&mut world, 6_000);
    longest_wait_ms(&mut world);
    assert!(!is_avoided(&world));
}

#[test]
fn nothing_is_hedged_while_all_owners_are_equally_slow() {
    let mut world = start();
    (1..=SLOW).for_each(|node| world.nodes[node].slow_ms = 25);
    // Until the round trips have been learned, and the first verdicts have expired.
    for _ in 0..30 {
        longest_wait_ms(&mut world);
    }
    let before = hedges(&world);
    longest_wait_ms(&mut world);
    assert_eq!(hedges(&world), before);
}
