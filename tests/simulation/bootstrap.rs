//! An owner that has restarted votes only on data that it has got, however long that takes.

use hypercache_data::cluster::rng::Rng;

use crate::history::{Done, Kind};
use crate::scenarios::{SETTINGS, at_quorum, isolate, put, run};
use crate::world::{World, WorldSettings};
use crate::{seeds, settle};

const TIMEOUT_MS: u64 = 3_000;
const RESTARTS: usize = 0;
const MISSES: usize = 1;
const KNOWS: usize = 2;

/// Three owners, of which one has missed a delete. The other two could replay it.
fn with_missed_delete(seed: u64) -> World {
    let settings = WorldSettings {
        nodes: 3,
        replication: 3,
        sync_interval_ms: 60_000,
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(seed));
    world.bootstrap_timeout_ms = TIMEOUT_MS;
    (0..3).for_each(|node| world.restart_empty(node));
    settle(&mut world, 20_000).unwrap();
    at_quorum(&mut world, RESTARTS, put("old"));
    run(&mut world, 100);
    isolate(&mut world, &[MISSES]);
    let deleted = at_quorum(&mut world, RESTARTS, Kind::Delete);
    assert!(matches!(deleted, Done::Written(_)), "{deleted:?}");
    world
}

/// What a read finds long after a restart, while the only other owner that has the delete hangs.
fn read_beside_a_hung_owner(world: &mut World) -> Done {
    world.pause(KNOWS);
    world.restart_empty(RESTARTS);
    world.cut.clear();
    run(world, 5 * TIMEOUT_MS);
    at_quorum(world, MISSES, Kind::Get)
}

#[test]
fn an_owner_that_cannot_copy_is_ready_but_does_not_vote() {
    for seed in seeds(5) {
        let mut world = with_missed_delete(seed);
        assert_eq!(read_beside_a_hung_owner(&mut world), Done::Failed);
        assert!(world.nodes[RESTARTS].cores.iter().all(|it| it.is_stuck()));
        world.resume(KNOWS);
        settle(&mut world, 20_000).unwrap();
        assert_eq!(at_quorum(&mut world, MISSES, Kind::Get), Done::Missing);
    }
}

#[test]
fn an_owner_beside_a_broken_link_gets_the_data_through_the_third() {
    for seed in seeds(5) {
        let mut world = with_missed_delete(seed);
        world.restart_empty(RESTARTS);
        world.cut = [(RESTARTS, KNOWS), (KNOWS, RESTARTS)].into();
        run(&mut world, 2 * TIMEOUT_MS);
        assert_eq!(at_quorum(&mut world, RESTARTS, Kind::Get), Done::Missing);
        let written = at_quorum(&mut world, RESTARTS, put("new"));
        assert!(matches!(written, Done::Written(_)), "seed {seed}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn votes_without_the_data_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    for fault in [Mutation::HoldAfterTimeout, Mutation::VouchUnsynced] {
        let mut world = with_missed_delete(0);
        plant(Some(fault));
        let read = read_beside_a_hung_owner(&mut world);
        plant(None);
        assert!(matches!(read, Done::Found(..)), "{fault:?}: {read:?}");
    }
}
