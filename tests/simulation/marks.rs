//! Who hears of marks and when, and marks that end while nodes are away, for less and for longer
//! than they are remembered.

use hypercache_data::clock::Version;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;
use hypercache_data::namespace::Namespace;

use crate::history::{Broken, Done, Kind};
use crate::invalidation::answer;
use crate::scenarios::{at_quorum, isolate, put, run};
use crate::world::{HEARTBEAT_MS, NEVER_MS, What, World, WorldSettings, is_tagged};
use crate::{seeds, settle};

const SEEDS: u64 = 20;
const REMEMBER_MS: u64 = 4_000;
const KEYS: usize = 4;

const SETTINGS: WorldSettings = WorldSettings {
    nodes: 5,
    spares: 0,
    dead_grace_ms: 2_000,
    replication: 3,
    sync_interval_ms: 500,
    hint_ttl_ms: 300,
    keys: KEYS,
    items_max: 0,
    tombstones_max: crate::world::MANY_TOMBSTONES,
    remember_ms: REMEMBER_MS,
    zones: 0,
};

/// Again and again one node is cut off or hangs for a while, and meanwhile others are asked to forget what is tagged, or to
/// make it stale. Odd seeds use the tag log. Says how many nodes had to start over.
fn marks_end_while_nodes_are_away(seed: u64, what: What) -> Result<usize, Broken> {
    let mut rng = Rng::new(seed);
    let mut world = World::new(SETTINGS, Rng::new(rng.next_u64()));
    world.logs_tags = seed % 2 == 1;
    settle(&mut world, 20_000)?;
    for turn in 0..6 {
        let away = rng.below(5);
        let value = put(&format!("tagged in turn {turn}"));
        for key in 0..KEYS {
            world.request((away + 1) % 5, key, value.clone(), Consistency::All);
        }
        run(&mut world, 500);
        match rng.below(3) {
            0 => world.pause(away),
            _ => isolate(&mut world, &[away]),
        }
        run(&mut world, 100);
        world.clear((away + 1 + rng.below(4)) % 5, what);
        run(&mut world, rng.below(2 * REMEMBER_MS as usize) as u64);
        world.cut.clear();
        world.resume(away);
        run(&mut world, 2_000);
        settle(&mut world, 20_000)?;
        is_as_marked(&world, what).map_err(|broken| format!("{broken} in turn {turn}"))?;
    }
    run(&mut world, 2 * REMEMBER_MS);
    is_as_marked(&world, what)?;
    let left: Vec<_> = world
        .up()
        .map(|node| world.nodes[node].invalidation.ledger())
        .map(|known| known.marks().len() + known.tag_log().marks().len())
        .collect();
    match left == [0; 5] {
        true => Ok(world.started_over),
        false => Err(format!("marks did not end: {left:?}")),
    }
}

/// Nobody has a tagged value any more; or all owners have it, and know that it is stale.
fn is_as_marked(world: &World, what: What) -> Result<(), Broken> {
    for key in 0..KEYS {
        let owners = world.owners(key);
        for node in 0..world.nodes.len() {
            let is_right = match what {
                What::Tagged => !world
                    .value(node, key)
                    .is_some_and(|value| is_tagged(&value)),
                _ => world.is_stale(node, key).unwrap_or(!owners.contains(&node)),
            };
            if !is_right {
                let value = world.value(node, key).unwrap_or_default();
                let value = String::from_utf8_lossy(&value);
                return Err(format!("node {node} shows {value:?} after {what:?}"));
            }
        }
    }
    Ok(())
}

fn never_breaks(what: What) {
    let started_over = seeds(SEEDS).map(|seed| match marks_end_while_nodes_are_away(seed, what) {
        Ok(started_over) => started_over,
        Err(broken) => panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate marks::"),
    });
    assert!(started_over.sum::<usize>() > 0, "nobody was away for long");
}

#[test]
fn what_was_forgotten_comes_back_from_nobody_however_long_it_was_away() {
    never_breaks(What::Tagged);
}

#[test]
fn what_was_made_stale_is_neither_lost_nor_fresh_again_on_any_node() {
    never_breaks(What::TaggedSoftly);
}

#[cfg(feature = "mutations")]
#[test]
fn a_mark_that_is_forgotten_is_found() {
    use hypercache_data::mutation::{Mutation, plant};
    for (mutation, what) in [
        (Mutation::KeepForgotten, What::Tagged),
        // A hard mark leaves tombstones, through which anti-entropy would hide this fault.
        (Mutation::TellClearsOnce, What::TaggedSoftly),
        (Mutation::FreshenStale, What::TaggedSoftly),
        (Mutation::RetireBatchesSilently, What::TaggedSoftly),
    ] {
        plant(Some(mutation));
        let found = (0..SEEDS).any(|seed| marks_end_while_nodes_are_away(seed, what).is_err());
        plant(None);
        assert!(found, "{mutation:?}");
    }
}

/// An owner has missed the tagged value, and still has the one before it, which has no tag.
#[test]
fn what_a_forgotten_value_had_replaced_does_not_show_again() {
    let mut world = World::new(
        WorldSettings {
            nodes: 3,
            keys: 1,
            remember_ms: NEVER_MS,
            ..SETTINGS
        },
        Rng::new(1),
    );
    settle(&mut world, 20_000).unwrap();
    let written = at_quorum(&mut world, 0, put("older"));
    assert!(matches!(written, Done::Written(_)), "{written:?}");
    isolate(&mut world, &[2]);
    let written = at_quorum(&mut world, 0, put("tagged"));
    assert!(matches!(written, Done::Written(_)), "{written:?}");
    world.clear(1, What::Tagged);
    run(&mut world, 3_000);
    assert_eq!(world.value(2, 0).as_deref(), Some(&b"older"[..]));
    world.cut.clear();
    run(&mut world, 3_000);
    for node in 0..3 {
        assert_eq!(at_quorum(&mut world, node, Kind::Get), Done::Missing);
        assert_eq!(world.value(node, 0), None);
    }
}

fn start(nodes: usize) -> World {
    let mut world = World::new(WorldSettings { nodes, ..SETTINGS }, Rng::new(1));
    settle(&mut world, 20_000).unwrap();
    world
}

fn database(number: u32) -> What {
    What::Namespace(Namespace::of_database(number))
}

fn mark(world: &mut World, node: usize, number: u32) -> Option<Version> {
    Some(answer(world, node, database(number)).version)
}

/// Up to which version each node knows a database to be marked.
fn marked(world: &World, number: u32) -> Vec<Option<Version>> {
    let name = database(number).name().unwrap();
    let marks = world.nodes.iter().map(|node| node.view.marks().get(&name));
    marks.map(|mark| Some(mark?.version)).collect()
}

fn lists_within(world: &mut World, ms: u64) -> usize {
    let before = world.lists_sent;
    run(world, ms);
    world.lists_sent - before
}

#[test]
fn a_mark_reaches_all_in_one_round_and_is_not_listed_again() {
    let mut world = start(5);
    let version = mark(&mut world, 3, 1);
    assert_eq!(marked(&world, 1), [version; 5]);
    assert_eq!(marked(&world, 2), [None; 5]);
    run(&mut world, HEARTBEAT_MS);
    assert_eq!(lists_within(&mut world, 10 * HEARTBEAT_MS), 0);
    assert_ne!(world.nodes[1].view.marks().digest(), 0);
}

#[test]
fn halves_that_marked_different_names_know_of_both_when_they_meet() {
    let mut world = start(5);
    isolate(&mut world, &[0, 1]);
    let versions = [mark(&mut world, 0, 1), mark(&mut world, 4, 2)];
    assert_eq!(marked(&world, 1)[4], None);
    world.cut.clear();
    run(&mut world, 3 * HEARTBEAT_MS);
    assert_eq!(
        [1, 2].map(|it| marked(&world, it)),
        versions.map(|it| [it; 5])
    );
}

#[test]
fn a_node_that_starts_knows_all_marks_before_it_is_a_member() {
    let mut world = start(3);
    let version = mark(&mut world, 0, 1);
    world.restart_empty(2);
    let deadline = world.now + 5 * HEARTBEAT_MS;
    while !world.nodes[2].membership.joined() {
        assert!(world.now < deadline);
        run(&mut world, 1);
    }
    assert_eq!(marked(&world, 1)[2], version);
}

#[test]
fn marks_are_forgotten_once_everything_is_cleared() {
    let mut world = start(2);
    mark(&mut world, 0, 1);
    let version = answer(&mut world, 1, What::Everything).version;
    assert_eq!(marked(&world, 1), [None; 2]);
    assert!(world.nodes.iter().all(|it| it.view.cleared() == version));
}

#[test]
fn a_mark_ends_on_all_nodes_when_its_time_is_over_and_stays_away() {
    let mut world = start(3);
    let version = mark(&mut world, 0, 1);
    run(&mut world, REMEMBER_MS - HEARTBEAT_MS);
    assert_eq!(marked(&world, 1), [version; 3]);
    run(&mut world, REMEMBER_MS / 8);
    assert_eq!(marked(&world, 1), [None; 3]);
    assert_eq!(lists_within(&mut world, 5 * HEARTBEAT_MS), 0);
}

#[test]
fn only_a_node_that_was_away_for_longer_than_a_mark_starts_over() {
    for (away_ms, is_missed) in [(REMEMBER_MS / 2, false), (3 * REMEMBER_MS / 2, true)] {
        let mut world = start(5);
        isolate(&mut world, &[0]);
        run(&mut world, HEARTBEAT_MS);
        let version = mark(&mut world, 4, 1);
        run(&mut world, away_ms);
        world.cut.clear();
        run(&mut world, 12 * HEARTBEAT_MS);
        assert_eq!(marked(&world, 1)[0], version.filter(|_| !is_missed));
        assert_eq!(world.started_over, usize::from(is_missed));
        assert_eq!(world.nodes[0].life, u32::from(is_missed));
    }
}

#[test]
fn nobody_starts_over_and_nothing_is_forgotten_when_all_were_cut_off() {
    let mut world = start(4);
    isolate(&mut world, &[0, 1]);
    run(&mut world, 10 * HEARTBEAT_MS);
    let versions = [mark(&mut world, 0, 1), mark(&mut world, 3, 2)];
    run(&mut world, 2 * REMEMBER_MS);
    world.cut.clear();
    run(&mut world, 10 * HEARTBEAT_MS);
    assert_eq!(
        [1, 2].map(|it| marked(&world, it)),
        versions.map(|it| [it; 4])
    );
    assert_eq!(world.started_over, 0);
}

#[test]
fn the_first_round_covers_what_others_have_stamped_far_ahead_of_the_time() {
    let mut world = start(3);
    let ahead = Version::at(world.time_of(2)).later(3_600_000);
    world.nodes[2].cores[0].local_mut().observe(ahead);
    run(&mut world, 2 * HEARTBEAT_MS);
    world.clear(0, What::Tagged);
    assert!(world.clears[0].version >= ahead);
}
