//! Half of the members or more say goodbye before they have handed their keys over.

use hypercache_data::cluster::rng::Rng;

use crate::history::Broken;
use crate::register::{Ask, Came};
use crate::scenarios::{isolate, run};
use crate::world::{HEARTBEAT_MS, World, WorldSettings};
use crate::{GRACE_MS, full, seeds, serves, settle};

const SEEDS: u64 = 10;

fn scaled_in(seed: u64, nodes: usize, staying: usize) -> Result<World, Broken> {
    let settings = WorldSettings {
        nodes,
        dead_grace_ms: GRACE_MS,
        zones: [3, 0][seed as usize % 2],
        keys: 20,
        ..full::SETTINGS
    };
    let mut world = World::new(settings, Rng::new(seed));
    world.keeps_items = true;
    settle(&mut world, 20_000)?;
    serves(&mut world)?;
    world.cannot_repair = Vec::from_iter(0..nodes);
    (staying..nodes).for_each(|node| world.drain(node));
    run(&mut world, 5 * HEARTBEAT_MS);
    for node in staying..nodes {
        world.say_goodbye(node);
        let gap_ms = world.rng.below(40);
        run(&mut world, gap_ms as u64);
    }
    run(&mut world, 2 * HEARTBEAT_MS);
    world.cannot_repair.clear();
    Ok(world)
}

#[test]
fn the_rest_take_over_after_the_grace_period() {
    for seed in seeds(SEEDS) {
        for (nodes, staying) in [(6, 3), (7, 2), (3, 1)] {
            let mut world = scaled_in(seed, nodes, staying).unwrap();
            let case = format!("seed {seed}: {nodes} become {staying}");
            run(&mut world, GRACE_MS / 2);
            assert!(world.nodes[0].view.majority_lost(), "{case}");
            run(&mut world, GRACE_MS);
            settle(&mut world, 10_000).expect(&case);
            assert_eq!(world.nodes[0].view.roster().count(), staying, "{case}");
            serves(&mut world).expect(&case);
        }
    }
}

/// Those that left return through one of the rest, which the other two cannot reach.
fn return_beyond_a_partition(seed: u64) -> Result<(), Broken> {
    let mut world = scaled_in(seed, 6, 3)?;
    isolate(&mut world, &[0, 1]);
    (3..6).for_each(|node| world.restart(node));
    run(&mut world, 4 * GRACE_MS);
    for key in 0..world.keys.len() {
        world.keys[key] = format!("lock-{key}").into_bytes();
        let takers = [0, 2].map(|node| world.attempt(node, key, Ask::Create(format!("v{node}"))));
        run(&mut world, HEARTBEAT_MS);
        if takers
            .iter()
            .all(|&it| matches!(world.attempts[it].came, Came::Done(_)))
        {
            return Err(format!("lock {key} is granted twice"));
        }
    }
    Ok(())
}

#[test]
fn only_one_side_of_a_partition_takes_over() {
    for seed in seeds(SEEDS) {
        assert_eq!(return_beyond_a_partition(seed), Ok(()), "seed {seed}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn a_majority_of_the_rest_is_found() {
    use hypercache_data::mutation::Mutation::MajorityOfRemaining;
    assert!(crate::planted::is_found(
        MajorityOfRemaining,
        3,
        return_beyond_a_partition
    ));
}
