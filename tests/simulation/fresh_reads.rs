//! A node reads alone only while it knows that it is current, and no read returns a write that then fails.

use std::collections::BTreeMap;

use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use crate::history::{Done, Kind, Request};
use crate::register::{Ask, Came};
use crate::scenarios::{SETTINGS, isolate, put, run};
use crate::settle;
use crate::slow::time_until;
use crate::world::{HEARTBEAT_MS, World, WorldSettings};

const KEYS: usize = 30;

fn start(seed: u64, nodes: usize) -> World {
    let settings = WorldSettings {
        nodes,
        replication: 3,
        keys: KEYS,
        zones: 3,
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(seed));
    settle(&mut world, 20_000).unwrap();
    world
}

fn write_all(world: &mut World, kind: &Kind) {
    let writes = (0..KEYS).map(|key| world.request(0, key, kind.clone(), Consistency::Quorum));
    let writes = Vec::from_iter(writes);
    time_until(world, |world| {
        let is_written = |&it: &usize| matches!(world.requests[it].result, Some(Done::Written(_)));
        writes.iter().all(is_written)
    });
}

/// Reads every key through every node, and counts the hits.
fn hits(world: &mut World) -> usize {
    let first = world.requests.len();
    // The last node comes first: it has just resumed, and has yet to look at its peers.
    for node in (0..world.nodes.len()).rev() {
        for key in 0..KEYS {
            world.request(node, key, Kind::Get, Consistency::One);
        }
    }
    time_until(world, |world| {
        world.requests[first..].iter().all(|it| it.result.is_some())
    });
    let results = world.requests[first..].iter().map(|it| &it.result);
    assert!(results.clone().all(|it| *it != Some(Done::Failed)));
    results.filter(|it| **it != Some(Done::Missing)).count()
}

/// Deletes all keys while one node stands still, and reads them from the moment at which that resumes.
fn deleted_values_after_a_stall(seed: u64, nodes: usize) -> usize {
    let mut world = start(seed, nodes);
    write_all(&mut world, &put("old"));
    // Other cores take copies.
    for _ in 0..3 {
        assert_eq!(hits(&mut world), nodes * KEYS);
    }
    world.pause(nodes - 1);
    write_all(&mut world, &Kind::Delete);
    let longer_ms = world.rng.below(300) as u64;
    run(&mut world, longer_ms);
    world.resume(nodes - 1);
    (0..5).map(|_| hits(&mut world)).sum()
}

#[test]
fn a_node_that_has_stood_still_serves_no_deleted_value() {
    for seed in 0..6 {
        for nodes in [3, 5, 6] {
            assert_eq!(
                deleted_values_after_a_stall(seed, nodes),
                0,
                "seed {seed}, {nodes} nodes"
            );
        }
    }
}

#[test]
fn a_node_that_has_missed_nothing_reads_alone_again_after_one_round_trip() {
    let mut world = start(1, 3);
    write_all(&mut world, &put("value"));
    world.pause(2);
    run(&mut world, 150);
    world.resume(2);
    hits(&mut world);
    run(&mut world, 5);
    for key in 0..KEYS {
        let read = world.request(2, key, Kind::Get, Consistency::One);
        assert!(matches!(world.requests[read].result, Some(Done::Found(..))));
    }
}

/// Reads every key through a node, at the level that its listeners choose.
fn read_by_default(world: &mut World, node: usize) -> Vec<usize> {
    let level = match world.nodes[node].view.may_read_alone(world.time_of(node)) {
        true => Consistency::One,
        false => Consistency::Quorum,
    };
    Vec::from_iter((0..KEYS).map(|key| world.request(node, key, Kind::Get, level)))
}

/// Cuts the last node's links to the `others`, at any moment of its lease, and deletes all keys. Counts the old values
/// that it reads after the acknowledgement.
fn deleted_values_after_a_cut(seed: u64, nodes: usize, others: &[usize]) -> usize {
    let (mut world, cut) = (start(seed, nodes), nodes - 1);
    write_all(&mut world, &put("old"));
    for _ in 0..30 + world.rng.below(10) {
        read_by_default(&mut world, cut);
        run(&mut world, 10);
    }
    let reads = read_by_default(&mut world, cut);
    assert_eq!(world.requests[reads[0]].consistency, Consistency::One);
    (world.cut).extend(others.iter().flat_map(|&it| [(it, cut), (cut, it)]));
    let began = world.now;
    write_all(&mut world, &Kind::Delete);
    assert!(world.now - began <= 300, "{} ms", world.now - began);
    let mut reads = Vec::new();
    for _ in 0..100 {
        reads.extend(read_by_default(&mut world, cut));
        run(&mut world, 10);
    }
    run(&mut world, 3_000);
    let is_old = |&&it: &&usize| matches!(world.requests[it].result, Some(Done::Found(..)));
    reads.iter().filter(is_old).count()
}

#[test]
fn a_node_that_has_just_been_cut_off_serves_no_deleted_value() {
    for seed in 0..4 {
        for nodes in [3, 5, 6] {
            // From all peers, or only from the writer.
            for others in [Vec::from_iter(0..nodes - 1), vec![0]] {
                let old = deleted_values_after_a_cut(seed, nodes, &others);
                assert_eq!(old, 0, "seed {seed}, {nodes} nodes, cut from {others:?}");
            }
        }
    }
}

#[test]
fn a_node_keeps_its_read_lease_while_a_minority_stands_still() {
    for nodes in [3, 5, 12] {
        let mut world = start(1, nodes);
        read_by_default(&mut world, 0);
        run(&mut world, 100);
        (nodes / 2 + 1..nodes).for_each(|node| world.pause(node));
        for _ in 0..200 {
            run(&mut world, 10);
            let view = &world.nodes[0].view;
            assert!(view.may_read_alone(world.time_of(0)), "{nodes} nodes");
        }
    }
}

fn is_cut_off(world: &World, node: usize) -> bool {
    world.nodes[node].view.is_cut_off(world.time_of(node))
}

/// Cuts the first zone off, and returns the nodes that have counted as cut off after four heartbeats, or since.
fn cut_off_nodes(seed: u64, nodes: usize) -> Vec<usize> {
    let mut world = start(seed, nodes);
    for inside in (0..nodes).step_by(3) {
        for outside in (0..nodes).filter(|it| it % 3 > 0) {
            world.cut.extend([(inside, outside), (outside, inside)]);
        }
    }
    // Messages are under way, and clocks differ.
    run(&mut world, 4 * HEARTBEAT_MS + 5);
    let found = Vec::from_iter((0..nodes).filter(|&it| is_cut_off(&world, it)));
    for _ in 0..100 {
        run(&mut world, HEARTBEAT_MS / 5);
        assert!((0..nodes).all(|it| is_cut_off(&world, it) == found.contains(&it)));
    }
    world.cut.clear();
    run(&mut world, 10 * HEARTBEAT_MS);
    assert!(!(0..nodes).any(|it| is_cut_off(&world, it)));
    found
}

#[test]
fn only_a_minority_counts_as_cut_off_and_within_four_heartbeats() {
    for seed in 0..4 {
        for nodes in [3, 5, 6, 9, 12] {
            let zone = Vec::from_iter((0..nodes).step_by(3));
            assert_eq!(cut_off_nodes(seed, nodes), zone, "seed {seed}");
        }
    }
}

#[test]
fn a_node_takes_writes_from_the_moment_at_which_it_is_no_longer_cut_off() {
    // Before its fence, within it, and after its removal.
    for (seed, apart_ms) in (0..6).zip([1_000, 3_000, 6_000].into_iter().cycle()) {
        let settings = WorldSettings {
            replication: 3,
            keys: KEYS,
            dead_grace_ms: 4_000,
            ..SETTINGS
        };
        let mut world = World::new(settings, Rng::new(seed));
        settle(&mut world, 20_000).unwrap();
        isolate(&mut world, &[0, 1]);
        run(&mut world, apart_ms);
        assert!(is_cut_off(&world, 0));
        world.cut.clear();
        time_until(&mut world, |world| !is_cut_off(world, 0));
        let first = world.requests.len();
        for key in 0..KEYS {
            world.request(0, key, put("new"), Consistency::Quorum);
        }
        time_until(&mut world, |world| {
            world.requests[first..].iter().all(|it| it.result.is_some())
        });
        for write in &world.requests[first..] {
            let is_written = matches!(write.result, Some(Done::Written(_)));
            assert!(is_written, "seed {seed}, {apart_ms} ms apart: {write}");
        }
    }
}

#[test]
fn the_last_node_of_a_graceful_stop_is_not_cut_off() {
    let mut world = start(1, 3);
    (1..3).for_each(|node| world.say_goodbye(node));
    run(&mut world, 20 * HEARTBEAT_MS);
    assert!(!is_cut_off(&world, 0));
}

/// Clients of all nodes swap and overwrite one key, while others read it. Counts the reads of a swap that has failed,
/// or that was made again under another version.
fn false_reads(seed: u64, nodes: usize, level: Consistency) -> usize {
    let mut world = start(seed, nodes);
    world.network.delay_ms_max = 3;
    let mut writers = vec![None; 2 * nodes];
    for step in 0..1_500 {
        for (client, last) in writers.iter_mut().enumerate() {
            if last.is_some_and(|it: usize| world.attempts[it].ended == u64::MAX) {
                continue;
            }
            let (node, value) = (client % nodes, format!("{client}.{step}"));
            let seen = world.resident(world.owners(0)[client % 3], 0);
            let ask = match seen.filter(|_| world.rng.below(8) > 0) {
                Some(seen) => Ask::Replace(seen.version, String::new(), value),
                None => Ask::Put(value, Consistency::Quorum),
            };
            *last = Some(world.attempt(node, 0, ask));
        }
        world.request(step % nodes, 0, Kind::Get, level);
        run(&mut world, 1);
    }
    run(&mut world, 2_000);
    let swaps = BTreeMap::from_iter(world.attempts.iter().filter_map(|it| match &it.ask {
        Ask::Replace(_, _, value) => Some((value.as_bytes(), &it.came)),
        _ => None,
    }));
    let is_false = |read: &&Request| match &read.result {
        Some(Done::Found(value, version)) => swaps
            .get(&value[..])
            .is_some_and(|came| **came != Came::Done(*version)),
        Some(Done::Missing) => false,
        _ => panic!("seed {seed}: {read}"),
    };
    let reads = world.requests.iter().filter(is_false);
    let report = |read: &&Request| {
        if let Some(Done::Found(value, _)) = &read.result {
            eprintln!(
                "seed {seed}: {read}, but the swap has ended as {:?}",
                swaps[&value[..]]
            );
        }
    };
    reads.inspect(report).count()
}

fn all_false_reads(level: Consistency) -> usize {
    let runs = (0..4).flat_map(|seed| [3, 5].map(|nodes| false_reads(seed, nodes, level)));
    runs.sum()
}

#[test]
fn no_read_returns_a_write_that_fails_or_is_made_again() {
    for level in [Consistency::One, Consistency::Quorum, Consistency::All] {
        assert_eq!(all_false_reads(level), 0, "{level:?}");
    }
}

#[test]
fn owners_read_alone_soon_after_a_change() {
    let mut world = start(1, 3);
    write_all(&mut world, &put("old"));
    // Cores that serve no reads sleep.
    hits(&mut world);
    for key in 0..KEYS {
        let version = world.resident(0, key).unwrap().version;
        world.attempt(0, key, Ask::Replace(version, String::new(), "new".into()));
    }
    run(&mut world, 100);
    for (node, key) in (0..3).flat_map(|node| (0..KEYS).map(move |key| (node, key))) {
        let read = world.request(node, key, Kind::Get, Consistency::One);
        let result = &world.requests[read].result;
        let is_new = matches!(result, Some(Done::Found(value, _)) if value == b"new");
        assert!(is_new, "node {node}, key {key}: {result:?}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_that_make_reads_old_or_false_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::OverlookStall));
    assert!(deleted_values_after_a_stall(0, 3) > 0);
    plant(Some(Mutation::OverlookReadLease));
    assert!(deleted_values_after_a_cut(0, 3, &[0, 1]) > 0);
    plant(Some(Mutation::OverlookSilence));
    assert_eq!(cut_off_nodes(0, 3), [0; 0]);
    plant(Some(Mutation::ServeTentative));
    assert!(all_false_reads(Consistency::One) > 0);
    plant(Some(Mutation::ReadMinorityBallot));
    assert!(all_false_reads(Consistency::Quorum) > 0);
    plant(None);
}
