//! The rounds of invalidation: who must confirm, the deadline and the repeat. [`World::answer`]
//! checks every answer.

use hypercache_data::cluster::invalidation::Cleared;
use hypercache_data::cluster::membership::Kind;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::NotCleared;
use hypercache_data::hash::KeyHash;
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{NewAttributes, ValueIn};

use crate::history::Broken;
use crate::scenarios::{isolate, run};
use crate::world::{HEARTBEAT_MS, MANY_TOMBSTONES, NEVER_MS, What, World, WorldSettings, the_tag};
use crate::{seeds, settle};

const SEEDS: u64 = 60;
const NODES: usize = 4;

const SETTINGS: WorldSettings = WorldSettings {
    nodes: NODES,
    spares: 0,
    dead_grace_ms: NEVER_MS,
    replication: NODES,
    sync_interval_ms: NEVER_MS,
    hint_ttl_ms: 300,
    keys: 1,
    items_max: 0,
    tombstones_max: MANY_TOMBSTONES,
    remember_ms: NEVER_MS,
    zones: 0,
};

const KINDS: [What; 4] = [
    What::Everything,
    What::Namespace(Namespace::DEFAULT),
    What::Prefix,
    What::Tagged,
];

fn start(seed: u64) -> World {
    let mut world = World::new(SETTINGS, Rng::new(seed));
    settle(&mut world, 20_000).unwrap();
    world
}

/// Writes a tagged value on one node, many times within a millisecond.
fn burst(world: &mut World, node: usize) {
    let (now, core, key) = (world.time_of(node), world.core_of(node, 0), &world.keys[0]);
    let tagged = NewAttributes::default().with_tags(&[the_tag()]).unwrap();
    let store = world.nodes[node].cores[core.index()].local_mut();
    for _ in 0..5_000 {
        let (hash, value) = (KeyHash::of(key), ValueIn::Bytes(b"tagged"));
        let put = store.put(hash, key, value, tagged.get(), None, now);
        put.unwrap();
    }
    assert!(world.value(node, 0).is_some());
}

/// Asks a node, and runs until it answers.
pub fn answer(world: &mut World, node: usize, what: What) -> Cleared {
    let (number, deadline) = (world.clear(node, what), world.now + 3 * HEARTBEAT_MS);
    while world.asked[number].result.is_none() {
        assert!(world.now < deadline, "no answer");
        run(world, 1);
    }
    world.asked[number].result.unwrap().unwrap()
}

/// An earlier mark has moved all clocks ahead, so the burst overtakes the next one.
fn survives_after_a_burst(what: What) -> bool {
    let mut world = start(1);
    answer(&mut world, 2, What::TaggedSoftly);
    burst(&mut world, 0);
    assert!(answer(&mut world, 2, what).everywhere);
    world.value(0, 0).is_some()
}

#[test]
fn an_invalidation_covers_a_burst_of_writes_on_another_node() {
    assert_eq!(KINDS.map(survives_after_a_burst), [false; 4]);
}

#[test]
fn an_invalidation_that_is_not_overtaken_takes_one_round() {
    for what in KINDS {
        let mut world = start(1);
        burst(&mut world, 0);
        assert!(answer(&mut world, 2, what).everywhere);
        assert_eq!((world.clears.len(), world.value(0, 0)), (1, None));
    }
}

#[test]
fn a_round_waits_a_heartbeat_for_a_silent_node_and_not_for_a_dead_one() {
    let mut world = start(1);
    isolate(&mut world, &[1]);
    let asked = world.now;
    assert!(!answer(&mut world, 0, What::Tagged).everywhere);
    assert!((HEARTBEAT_MS - 1..2 * HEARTBEAT_MS).contains(&(world.now - asked)));
    run(&mut world, 20 * HEARTBEAT_MS);
    assert!(answer(&mut world, 0, What::Tagged).everywhere);
}

#[test]
fn a_mark_that_a_later_one_covers_still_needs_every_peer() {
    let mut world = start(1);
    isolate(&mut world, &[1]);
    let number = world.clear(0, What::Tagged);
    // A later clear arrives while the cores are at work.
    let other = &world.nodes[2];
    let checkpoint = other.invalidation.ledger().checkpoint(&other.membership, 0);
    let mut news = checkpoint.unwrap().message;
    (news.kind, news.cleared) = (Kind::News, world.clears[0].version.next());
    world.drive(0, |it, members, now, rng| {
        it.receive(members, now, rng, &news)
    });
    run(&mut world, 3 * HEARTBEAT_MS);
    assert!(world.nodes[0].view.marks().is_empty());
    assert!(!world.asked[number].result.unwrap().unwrap().everywhere);
}

/// A node's goodbye overtakes its announcement, which the peers then ignore as that of an earlier
/// incarnation. Returns what is false about the answer.
fn is_overtaken_by_a_goodbye() -> Option<String> {
    let mut world = start(1);
    world.nodes[0].slow_ms = 20;
    let number = world.clear(0, What::Tagged);
    run(&mut world, 0);
    world.nodes[0].slow_ms = 0;
    world.drive(0, |_, members, now, _| members.leave(now));
    world.follow_up(0);
    run(&mut world, HEARTBEAT_MS);
    assert!(world.asked[number].result.is_some());
    world.false_answer
}

#[test]
fn an_ignored_announcement_is_not_confirmed() {
    assert_eq!(is_overtaken_by_a_goodbye(), None);
}

#[test]
fn requests_that_arrive_during_a_round_share_the_next() {
    let mut world = start(1);
    let numbers = [What::Tagged, What::Prefix, What::TaggedSoftly].map(|it| world.clear(0, it));
    run(&mut world, HEARTBEAT_MS);
    let [first, second, third] = numbers.map(|it| world.asked[it].result.unwrap().unwrap());
    assert!(first.version < second.version);
    assert_eq!(second, third);
}

#[test]
fn a_node_that_is_joining_or_has_left_refuses() {
    let mut world = start(1);
    world.restart_empty(0);
    let boot_ms = world.boot_ms(1);
    world.nodes[1].membership.leave(boot_ms);
    for (node, why) in [(0, NotCleared::Joining), (1, NotCleared::Draining)] {
        let number = world.clear(node, What::Everything);
        assert_eq!(world.asked[number].result, Some(Err(why)));
    }
}

/// All nodes invalidate while versions jump, nodes are cut off, and messages are
/// late or lost. Says how many answers said `everywhere`.
fn answers_are_true(seed: u64) -> Result<usize, Broken> {
    let (mut rng, mut world) = (Rng::new(seed), start(seed));
    world.network.delay_ms_max = [0, 8, 40, 90][rng.below(4)];
    world.network.loss_percent = [0, 0, 5][rng.below(3)];
    for _ in 0..300 {
        let node = rng.below(NODES);
        match rng.below(24) {
            0 => isolate(&mut world, &[node]),
            1 => world.cut.clear(),
            2 => world.nodes[node].slow_ms = [0, 0, 0, 120][rng.below(4)],
            3..9 => {
                // As after a burst of writes.
                let store = world.nodes[node].cores[0].local_mut();
                store.observe(store.newest().later(rng.below(5_000) as u64));
            }
            _ => {
                world.logs_tags = rng.below(2) == 0;
                world.clear(
                    node,
                    [What::Everything, What::Tagged, What::TaggedSoftly][rng.below(3)],
                );
            }
        }
        run(&mut world, rng.below(60) as u64);
    }
    run(&mut world, 10 * HEARTBEAT_MS);
    let results = world.asked.iter().map(|asked| asked.result);
    let results: Vec<_> = results
        .collect::<Option<_>>()
        .ok_or("a request got no answer")?;
    let everywhere = results.iter().flatten().filter(|it| it.everywhere);
    world.false_answer.map_or(Ok(everywhere.count()), Err)
}

#[test]
fn everywhere_is_true_under_every_fault() {
    let everywhere = seeds(SEEDS).map(|seed| match answers_are_true(seed) {
        Ok(everywhere) => everywhere,
        Err(broken) => {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate invalidation::")
        }
    });
    assert!(everywhere.sum::<usize>() > 0, "nothing was checked");
}

#[cfg(feature = "mutations")]
#[test]
fn planted_faults_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::SkipRepeat));
    assert_eq!(KINDS.map(survives_after_a_burst), [true; 4]);
    plant(Some(Mutation::ConfirmIgnored));
    assert!(is_overtaken_by_a_goodbye().is_some());
    for mutation in [
        Mutation::SkipRepeat,
        Mutation::RepeatBlindly,
        Mutation::ForgetFirstRound,
        Mutation::SkipSuspects,
        Mutation::CountSilentPeers,
        Mutation::CountLateConfirmations,
    ] {
        let is_found = crate::planted::is_found(mutation, SEEDS, answers_are_true);
        assert!(is_found, "{mutation:?} is not found");
    }
}
