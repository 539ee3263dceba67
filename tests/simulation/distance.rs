//! What requests cost when nodes are a round trip apart, and when one connection is late. Times are simulated.

use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use crate::history::{Done, Kind};
use crate::register::{Ask, Came};
use crate::scenarios::{SETTINGS, put, run};
use crate::settle;
use crate::slow::time_until;
use crate::world::{LARGE_WRITE_BYTES_MIN, World, WorldSettings};

pub const ROUND_TRIP_MS: u64 = 6;
const KEYS: usize = 12;

/// Six nodes in three zones. All keys have a value.
pub fn start() -> World {
    let settings = WorldSettings {
        nodes: 6,
        replication: 3,
        zones: 3,
        keys: KEYS,
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(1));
    settle(&mut world, 20_000).unwrap();
    (world.window, world.network.delay_ms_max) = (4, 0);
    for node in &mut world.nodes {
        node.slow_ms = ROUND_TRIP_MS / 2 - 1;
    }
    for key in 0..KEYS {
        world.request(0, key, put("old"), Consistency::All);
    }
    run(&mut world, 100);
    world
}

fn non_owner(world: &World, key: usize) -> usize {
    let owners = world.owners(key);
    (0..).find(|node| !owners.contains(node)).unwrap()
}

/// How long an attempt takes, which must succeed.
fn duration_ms(world: &mut World, node: usize, key: usize, ask: Ask) -> u64 {
    let attempt = world.attempt(node, key, ask);
    let took_ms = time_until(world, |world| world.attempts[attempt].ended < u64::MAX);
    let came = &world.attempts[attempt].came;
    assert!(matches!(came, Came::Done(_)), "{came:?}");
    took_ms
}

#[test]
fn a_change_through_a_non_owner_takes_two_round_trips() {
    let mut world = start();
    for key in 0..KEYS {
        let node = non_owner(&world, key);
        let took_ms = duration_ms(&mut world, node, key, Ask::Append("+".to_owned()));
        assert_eq!(took_ms, 2 * ROUND_TRIP_MS, "key {key}");
    }
}

#[test]
fn a_change_awaits_its_value_if_the_other_owners_answer_first() {
    let mut world = start();
    let node = non_owner(&world, 0);
    let is_near = |owner: &usize| owner % 3 == node % 3;
    let near = world.owners(0).into_iter().find(is_near).unwrap();
    world.nodes[near].slow_ms += 1;
    let took_ms = duration_ms(&mut world, node, 0, Ask::Append("+".to_owned()));
    assert_eq!(took_ms, 2 * (ROUND_TRIP_MS + 1));
}

#[test]
fn a_write_does_not_wait_for_the_frame_before_it() {
    let mut world = start();
    let write = || Ask::Put("new".to_owned(), Consistency::Quorum);
    world.attempt(0, 0, write());
    run(&mut world, 1);
    assert_eq!(duration_ms(&mut world, 0, 0, write()), ROUND_TRIP_MS);
}

#[test]
fn a_large_write_takes_another_connection_than_small_ones() {
    LARGE_WRITE_BYTES_MIN.set(100);
    let mut world = start();
    let [writer, owner, _] = world.owners(0)[..] else {
        panic!("a key has three owners");
    };
    // Only the connection of small operations is late.
    world.late_ms.insert((writer, owner), 30);
    let write = |bytes| Ask::Put("v".repeat(bytes), Consistency::All);
    assert_eq!(
        duration_ms(&mut world, writer, 0, write(100)),
        ROUND_TRIP_MS
    );
    assert!(duration_ms(&mut world, writer, 0, write(99)) > 30);
}

#[test]
fn an_owner_whose_frame_is_late_serves_no_old_value() {
    for key in 0..KEYS {
        // A node that has seen most of its peers late takes that for their usual round trip.
        let mut world = start();
        let [writer, late, _] = world.owners(key)[..] else {
            panic!("a key has three owners");
        };
        world.late_ms.insert((writer, late), 180);
        let write = Ask::Put("new".to_owned(), Consistency::Quorum);
        assert!(duration_ms(&mut world, writer, key, write) <= 120);
        let read = world.request(late, key, Kind::Get, Consistency::One);
        time_until(&mut world, |world| world.requests[read].result.is_some());
        let read = &world.requests[read];
        assert!(
            matches!(&read.result, Some(Done::Found(value, _)) if value == b"new"),
            "{read}"
        );
    }
}
