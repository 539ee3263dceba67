//! Nodes that meet late because their names resolve late, and several processes under one id.

use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use crate::history::{self, Broken, Kind, Request};
use crate::scenarios::run;
use crate::world::{NEVER_MS, Network, World, WorldSettings};
use crate::{seeds, settle};

const SEEDS: u64 = 150;
/// So long a node waits for its seeds before most of them will do.
const JOIN_MS: u64 = 1_000;

fn settings(nodes: usize) -> WorldSettings {
    WorldSettings {
        nodes,
        spares: 0,
        dead_grace_ms: NEVER_MS,
        replication: 3,
        sync_interval_ms: 500,
        hint_ttl_ms: NEVER_MS,
        keys: 3,
        items_max: 0,
        tombstones_max: crate::world::MANY_TOMBSTONES,
        remember_ms: NEVER_MS,
        zones: 0,
    }
}

/// Has clients of all nodes write and read at QUORUM, for so long, while something happens.
pub fn serve(
    world: &mut World,
    rng: &mut Rng,
    ms: u64,
    mut happens: impl FnMut(&mut World, &mut Rng) -> Result<(), Broken>,
) -> Result<(), Broken> {
    let end = world.now + ms;
    while world.now < end {
        happens(world, rng)?;
        let node = rng.below(world.nodes.len());
        if world.takes_writes(node) {
            let key = rng.below(world.keys.len());
            let kind = match rng.below(2) {
                0 => Kind::Get,
                _ => Kind::Put(format!("at {}", world.now).into_bytes()),
            };
            world.request(node, key, kind, Consistency::Quorum);
        }
        run(world, rng.below(6) as u64);
    }
    Ok(())
}

/// Lets the cluster come to rest, and looks at what clients have seen.
pub fn check(world: &mut World) -> Result<(), Broken> {
    settle(world, 60_000)?;
    for key in 0..world.keys.len() {
        let requests = world.requests.iter();
        let history: Vec<&Request> = requests.filter(|request| request.key == key).collect();
        history::nothing_is_made_up(&history)?;
        history::quorum_reads(&history)?;
        history::order_of_writes(&history)?;
    }
    Ok(())
}

pub fn every_seed(module: &str, holds: impl Fn(u64) -> Result<(), Broken>) {
    for seed in seeds(SEEDS) {
        if let Err(broken) = holds(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate {module}::");
        }
    }
}

/// Nodes have waited for long when their names begin to resolve: first those of nodes on the same
/// side, and of one that is on both.
fn names_resolve_late(seed: u64) -> Result<(), Broken> {
    let mut rng = Rng::new(seed);
    let nodes = 3 + rng.below(4);
    let mut world = World::new(settings(nodes), Rng::new(rng.next_u64()));
    let begun = world.now + 2 * JOIN_MS;
    let on_both = rng.below(nodes);
    let is_first = |node: usize| node < nodes / 2;
    let pairs = (0..nodes * nodes).map(|pair| (pair / nodes, pair % nodes));
    let resolves = pairs.map(|(from, to)| {
        let is_together = is_first(from) == is_first(to) || [from, to].contains(&on_both);
        let later = if is_together { 20 } else { 600 };
        (begun + rng.below(later) as u64, (from, to))
    });
    let resolves: Vec<_> = resolves.collect();
    serve(&mut world, &mut rng, 3 * JOIN_MS, |world, _| {
        let now = world.now;
        let unresolved = resolves.iter().filter(|(at, _)| *at > now);
        world.cut = unresolved.map(|(_, pair)| *pair).collect();
        Ok(())
    })?;
    check(&mut world)
}

#[test]
fn a_cluster_is_founded_once_however_late_its_names_resolve() {
    every_seed("names", names_resolve_late);
}

/// Now and then another process starts under the id of a member.
fn twins_come(seed: u64) -> Result<(), Broken> {
    let mut rng = Rng::new(seed);
    let nodes = 3 + rng.below(3);
    let mut world = World::new(settings(nodes), Rng::new(rng.next_u64()));
    settle(&mut world, 20_000)?;
    // What a member answers arrives.
    world.network = Network {
        loss_percent: 0,
        duplicate_percent: 20,
        delay_ms_max: 20,
    };
    serve(&mut world, &mut rng, 3_000, |world, rng| {
        if !world.up().eq(0..nodes) {
            let members = world.up().take_while(|&node| node < nodes).count();
            let gave_way = members < nodes;
            return match gave_way {
                true => Err("a member gave way to a newcomer".to_owned()),
                false => Ok(()),
            };
        }
        if rng.below(50) == 0 {
            world.start_twin(rng.below(nodes));
        }
        Ok(())
    })?;
    run(&mut world, 1_000);
    if !world.up().eq(0..nodes) {
        return Err("two processes live under one id".to_owned());
    }
    check(&mut world)
}

#[test]
fn members_serve_on_whoever_starts_under_their_ids() {
    every_seed("names", twins_come);
}

#[cfg(feature = "mutations")]
#[test]
fn taking_an_id_without_asking_is_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::TakeIds));
    let found = (0..SEEDS).any(|seed| twins_come(seed).is_err());
    plant(None);
    assert!(found);
}

/// A member hangs or is cut off, another process takes its place, and it comes back.
fn one_comes_back(seed: u64) -> Result<(), Broken> {
    let mut rng = Rng::new(seed);
    let mut world = World::new(settings(3), Rng::new(rng.next_u64()));
    settle(&mut world, 20_000)?;
    let hangs = rng.below(2) == 0;
    let others = [(0, 1), (1, 0), (0, 2), (2, 0), (0, 3), (3, 0)];
    match hangs {
        true => world.pause(0),
        false => world.cut.extend(others),
    }
    world.start_twin(0);
    let away_ms = 100 + rng.below(2_000) as u64;
    serve(&mut world, &mut rng, away_ms, |_, _| Ok(()))?;
    world.resume(0);
    world.cut.clear();
    serve(&mut world, &mut rng, 2_000, |_, _| Ok(()))?;
    if world.up().count() != 3 {
        return Err("none ended, or both".to_owned());
    }
    check(&mut world)
}

#[test]
fn of_two_processes_that_did_not_hear_each_other_one_ends_and_nothing_is_lost() {
    every_seed("names", one_comes_back);
}
