//! Two nodes join close together while clients read and write: all become owners, and no promise is broken.

use hypercache_data::cluster::membership::Stage;
use hypercache_data::cluster::rng::Rng;

use crate::history::{self, Broken, Request};
use crate::world::{MANY_TOMBSTONES, NEVER_MS, Network, World, WorldSettings};
use crate::{Driver, agreement, bounds, registers, seeds, settle};

const FOUNDERS: usize = 3;
const PROMPT: usize = FOUNDERS;
const LATE: usize = FOUNDERS + 1;
const SEEDS: u64 = 60;

/// Has clients work until `is_done`, but for no more than three seconds.
fn work_until(
    driver: &mut Driver,
    world: &mut World,
    is_done: impl Fn(&World) -> bool,
) -> Result<(), Broken> {
    let end = world.now + 3_000;
    while !is_done(world) && world.now < end {
        while world.run_until(world.now + 1).is_some() {}
        if driver.rng.below(8) == 0 {
            driver.operate(world);
        }
        bounds(world)?;
    }
    Ok(())
}

fn join_close_together(seed: u64) -> Result<(), Broken> {
    let mut rng = Rng::new(seed);
    let settings = WorldSettings {
        nodes: FOUNDERS,
        spares: 2,
        dead_grace_ms: NEVER_MS,
        replication: 3,
        sync_interval_ms: 500,
        hint_ttl_ms: 3_600_000,
        keys: 4,
        items_max: 0,
        tombstones_max: MANY_TOMBSTONES,
        remember_ms: NEVER_MS,
        zones: 0,
    };
    let mut world = World::new(settings, Rng::new(rng.next_u64()));
    settle(&mut world, 20_000)?;
    world.network = Network {
        delay_ms_max: 40,
        ..Network::default()
    };
    let mut driver = Driver {
        rng,
        settings,
        expires: false,
        changes: seed % 3 == 2,
        clears: false,
        values: 0,
        deadline: 0,
    };
    // The late one joins first, but is not heard until the other's rebalance can no longer be aborted.
    world.restart(LATE);
    work_until(&mut driver, &mut world, |it| it.nodes[LATE].view.joined())?;
    world.cut.extend((0..LATE).map(|node| (LATE, node)));
    world.restart(PROMPT);
    let is_ready = |it: &World| it.nodes[0].membership.situation().stage() == Stage::Ready;
    work_until(&mut driver, &mut world, is_ready)?;
    world.cut.clear();
    world.cut.extend((0..FOUNDERS).map(|node| (PROMPT, node)));
    let heals_at = world.now + driver.rng.below(600) as u64;
    work_until(&mut driver, &mut world, |it| it.now >= heals_at)?;
    world.cut.clear();
    work_until(&mut driver, &mut world, World::settled)?;
    driver.heal(&mut world);
    settle(&mut world, 60_000)?;
    agreement(&world)?;
    if driver.changes {
        return registers(&mut world).map(drop);
    }
    for key in 0..settings.keys {
        let history: Vec<&Request> = world.requests.iter().filter(|it| it.key == key).collect();
        let value = world.value(world.owners(key)[0], key);
        history::nothing_is_made_up(&history)?;
        history::ends_with(&history, value.as_deref(), world.now)?;
        history::quorum_reads(&history)?;
        history::order_of_writes(&history)?;
    }
    Ok(())
}

#[test]
fn nodes_that_join_close_together_break_no_promise() {
    for seed in seeds(SEEDS) {
        join_close_together(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
    }
}

#[cfg(feature = "mutations")]
#[test]
fn a_newcomer_that_keeps_its_own_target_is_found() {
    let fault = hypercache_data::mutation::Mutation::NewcomerKeepsTarget;
    assert!(crate::planted::is_found(fault, SEEDS, join_close_together));
}
