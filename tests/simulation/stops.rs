//! Nodes that are stopped, and come back with the items they had.

use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use crate::history::{self, Broken, Done, Kind, Request};
use crate::scenarios::{at_quorum, put, run};
use crate::world::{NEVER_MS, What, World, WorldSettings};
use crate::{seeds, settle, some_namespace};

const SEEDS: u64 = 100;
/// Machines' clocks run at different speeds here, and are some seconds apart after that.
const AWAY_MS_MAX: usize = 3_600_000;

const SETTINGS: WorldSettings = WorldSettings {
    nodes: 3,
    spares: 0,
    dead_grace_ms: NEVER_MS,
    replication: 3,
    sync_interval_ms: 500,
    hint_ttl_ms: 300,
    keys: 4,
    items_max: 0,
    tombstones_max: crate::world::MANY_TOMBSTONES,
    remember_ms: 40_000,
    zones: 0,
};

/// Has clients of all nodes write, delete and read for a while.
fn serve(world: &mut World, rng: &mut Rng, ms: usize) {
    let end = world.now + ms as u64;
    while world.now < end {
        let node = rng.below(world.nodes.len());
        if world.takes_writes(node) {
            let key = rng.below(world.keys.len());
            let kind = match rng.below(4) {
                0 => Kind::Delete,
                1 => Kind::Get,
                _ => put(&format!("at {}", world.now)),
            };
            world.request(node, key, kind, Consistency::Quorum);
        }
        run(world, 1 + rng.below(6) as u64);
    }
}

/// All nodes end one after the other while clients go on, are away for up to an hour, and start again. Some clocks are set meanwhile.
fn all_are_stopped(seed: u64) -> Result<(), Broken> {
    let mut rng = Rng::new(seed);
    let nodes = 3 + rng.below(3);
    let settings = WorldSettings { nodes, ..SETTINGS };
    let mut world = World::new(settings, Rng::new(rng.next_u64()));
    settle(&mut world, 20_000)?;
    // Wall clocks were wrong when it was founded: until the nodes have agreed on the time.
    run(&mut world, SETTINGS.remember_ms / 2);
    for _ in 0..2 {
        let lives_ms = 500 + rng.below(2_000);
        serve(&mut world, &mut rng, lives_ms);
        let mut order: Vec<usize> = (0..nodes).collect();
        rng.shuffle(&mut order);
        for &node in &order {
            world.kill(node);
            let goes_on_ms = rng.below(100);
            serve(&mut world, &mut rng, goes_on_ms);
        }
        run(&mut world, rng.below(AWAY_MS_MAX) as u64);
        for node in 0..nodes {
            if rng.below(3) == 0 {
                let now = world.now;
                world.nodes[node].clocks.disturb(now, &mut rng);
            }
        }
        rng.shuffle(&mut order);
        for &node in &order {
            let files = world.files_of(node);
            world.restart_with(node, files);
            run(&mut world, rng.below(150) as u64);
        }
        settle(&mut world, 60_000)?;
        if world.nodes.iter().any(|node| node.membership.is_outdated()) {
            return Err("a node has forgotten its items".to_owned());
        }
    }
    for key in 0..world.keys.len() {
        let requests = world.requests.iter();
        let history: Vec<&Request> = requests.filter(|request| request.key == key).collect();
        history::nothing_is_made_up(&history)?;
        history::quorum_reads(&history)?;
        history::order_of_writes(&history)?;
        let value = world.value(world.owners(key)[0], key);
        history::ends_with(&history, value.as_deref(), world.now)?;
    }
    Ok(())
}

#[test]
fn nothing_acknowledged_is_lost_when_all_nodes_are_stopped() {
    for seed in seeds(SEEDS) {
        if let Err(broken) = all_are_stopped(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate stops::");
        }
    }
}

#[test]
fn founders_agree_on_the_time_whatever_their_wall_clocks_say() {
    for seed in seeds(SEEDS) {
        let nodes = 3 + seed as usize % 4;
        let mut world = World::new(WorldSettings { nodes, ..SETTINGS }, Rng::new(seed));
        while !world.nodes.iter().all(|it| it.membership.joined()) {
            run(&mut world, 1);
        }
        let is_close = |node| world.time_of(node).0.abs_diff(world.time_of(0).0) < 100;
        assert!((1..nodes).all(is_close), "seed {seed}");
    }
}

/// One node is away for so long, and comes back with what it had. Meanwhile one key is deleted, one is forgotten with its tag, one
/// with its namespace, and one stays. Says what is read of them.
fn read_after_one_was_away(ms: u64) -> [Option<Done>; 4] {
    let mut world = World::new(
        WorldSettings {
            keys: 4,
            ..SETTINGS
        },
        Rng::new(1),
    );
    world.keys[3] = some_namespace().stored(b"key").into_owned();
    settle(&mut world, 20_000).unwrap();
    for (key, value) in ["deleted", "tagged", "stays", "flushed"]
        .into_iter()
        .enumerate()
    {
        world.request(0, key, put(value), Consistency::All);
    }
    run(&mut world, SETTINGS.remember_ms);
    let files = world.files_of(2);
    world.kill(2);
    let deleted = at_quorum(&mut world, 0, Kind::Delete);
    assert!(matches!(deleted, Done::Written(_)), "{deleted:?}");
    world.clear(0, What::Tagged);
    world.clear(0, What::Namespace(some_namespace()));
    run(&mut world, ms);
    world.restart_with(2, files);
    assert!(world.value(2, 0).is_some() && world.value(2, 2).is_some());
    settle(&mut world, 20_000).unwrap();
    [0, 1, 2, 3].map(|key| {
        let number = world.request(2, key, Kind::Get, Consistency::Quorum);
        run(&mut world, 1_000);
        world.requests[number].result.clone()
    })
}

fn assert_only_one_stays(read: &[Option<Done>; 4]) {
    let [deleted, tagged, stays, flushed] = read;
    assert_eq!(
        (deleted, tagged),
        (&Some(Done::Missing), &Some(Done::Missing))
    );
    assert_eq!(flushed, &Some(Done::Missing));
    assert!(matches!(stays, Some(Done::Found(..))), "{stays:?}");
}

#[test]
fn a_node_that_comes_back_with_its_items_brings_back_nothing_deleted() {
    assert_only_one_stays(&read_after_one_was_away(1_000));
}

#[test]
fn nor_does_one_whose_items_are_older_than_what_the_others_remember() {
    assert_only_one_stays(&read_after_one_was_away(3 * SETTINGS.remember_ms));
}

#[cfg(feature = "mutations")]
#[test]
fn keeping_items_that_are_too_old_is_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::KeepOutdated));
    // A floor outlasts the tombstone of a delete. A flush leaves none.
    let [.., flushed] = read_after_one_was_away(3 * SETTINGS.remember_ms);
    plant(None);
    assert!(matches!(flushed, Some(Done::Found(..))), "{flushed:?}");
}
