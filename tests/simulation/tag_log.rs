//! The tag log under loss, partitions and restarts.

use hypercache_data::cluster::invalidation::{Ledger, Request};
use hypercache_data::cluster::membership::{BATCH_TAGS_MAX, Message};
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{Name, Tag};

use crate::history::Broken;
use crate::invalidation::answer;
use crate::scenarios::{isolate, put, run};
use crate::world::{MANY_TOMBSTONES, NEVER_MS, What, World, WorldSettings};
use crate::{seeds, settle};

const SEEDS: u64 = 20;
const NODES: usize = 5;

const SETTINGS: WorldSettings = WorldSettings {
    nodes: NODES,
    spares: 0,
    dead_grace_ms: NEVER_MS,
    replication: 3,
    sync_interval_ms: 500,
    hint_ttl_ms: 300,
    keys: 1,
    items_max: 0,
    tombstones_max: MANY_TOMBSTONES,
    remember_ms: 120_000,
    zones: 0,
};

fn start(seed: u64) -> World {
    let mut world = World::new(SETTINGS, Rng::new(seed));
    world.logs_tags = true;
    settle(&mut world, 20_000).unwrap();
    world
}

fn tag(number: usize) -> Tag {
    Tag::of(&Namespace::DEFAULT, &number.to_le_bytes())
}

/// Has a node invalidate these tags.
fn log(world: &mut World, node: usize, numbers: std::ops::Range<usize>) {
    let request = Request {
        namespace: Namespace::DEFAULT,
        names: Some(numbers.map(tag).map(Name::tag).collect()),
    };
    world.invalidate(node, request, None);
}

fn logged(world: &World, node: usize) -> usize {
    world.nodes[node]
        .invalidation
        .ledger()
        .tag_log()
        .marks()
        .len()
}

/// All nodes log tags while messages are lost and reordered, and one node after another is away.
fn all_learn_every_tag(seed: u64) -> Result<(), Broken> {
    let (mut rng, mut world) = (Rng::new(seed), start(seed));
    let healthy = world.network;
    (world.network.loss_percent, world.network.duplicate_percent) = (10, 5);
    world.network.delay_ms_max = 30;
    let mut count = 0;
    for _ in 0..4 {
        isolate(&mut world, &[rng.below(NODES)]);
        for _ in 0..50 {
            let node = rng.below(NODES);
            log(&mut world, node, count..count + 1);
            count += 1;
            run(&mut world, rng.below(20) as u64);
        }
        world.cut.clear();
    }
    world.network = healthy;
    settle(&mut world, 20_000)?;
    run(&mut world, 2_000);
    match Vec::from_iter((0..NODES).map(|node| logged(&world, node))) {
        known if known == [count; NODES] => Ok(()),
        known => Err(format!("of {count} tags the nodes know {known:?}")),
    }
}

#[test]
fn every_node_learns_every_tag() {
    for seed in seeds(SEEDS) {
        if let Err(broken) = all_learn_every_tag(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate tag_log::");
        }
    }
}

#[test]
fn a_node_joins_only_with_the_whole_log_however_many_pages_it_has() {
    let mut world = start(1);
    let count = 60 * BATCH_TAGS_MAX;
    log(&mut world, 0, 0..count);
    run(&mut world, 1_000);
    world.restart_empty(1);
    let deadline = world.now + 5_000;
    while !world.nodes[1].membership.joined() {
        assert!(world.now < deadline, "it has {} tags", logged(&world, 1));
        run(&mut world, 1);
    }
    assert_eq!(logged(&world, 1), count);
}

#[test]
fn an_expired_log_leaves_nothing() {
    let mut world = start(1);
    log(&mut world, 0, 0..100);
    run(&mut world, SETTINGS.remember_ms * 9 / 10);
    assert!((0..NODES).all(|node| logged(&world, node) == 100));
    run(&mut world, SETTINGS.remember_ms * 3 / 2);
    for node in &world.nodes {
        let checkpoint = node
            .invalidation
            .ledger()
            .checkpoint(&node.membership, 0)
            .unwrap();
        assert_eq!(node.invalidation.ledger().tag_log().bytes(), 0);
        assert_eq!(checkpoint.message.positions, []);
    }
}

/// Whether a node that missed one announcement confirms the next.
fn confirms_after_a_gap() -> bool {
    let mut world = start(1);
    isolate(&mut world, &[1]);
    answer(&mut world, 0, What::Tagged);
    world.cut.clear();
    answer(&mut world, 0, What::TaggedSoftly).everywhere
}

#[test]
fn a_batch_after_a_gap_is_not_confirmed() {
    assert!(!confirms_after_a_gap());
}

#[test]
fn a_snapshot_keeps_the_log() {
    let mut world = start(1);
    world.request(0, 0, put("untagged"), Consistency::All);
    run(&mut world, 500);
    world.clear(0, What::Tagged);
    run(&mut world, 500);
    let owner = world.owners(0)[0];

    let files = world.files_of(owner);
    world.restart_with(owner, files);
    assert!(world.nodes[owner].invalidation.ledger().marks().is_empty());
    assert_eq!(logged(&world, owner), 1);
    assert_eq!(world.value(owner, 0).as_deref(), Some(&b"untagged"[..]));
}

#[test]
fn the_stand_ins_of_an_older_snapshot_are_dropped() {
    let mut world = start(1);
    world.clear(0, What::Tagged);
    run(&mut world, 500);
    let (mut bytes, node) = (Vec::new(), &world.nodes[0]);
    let mut checkpoint = node
        .invalidation
        .ledger()
        .checkpoint(&node.membership, 0)
        .unwrap();
    let message = &mut checkpoint.message;
    message.marks.push((
        Name::namespace(&Namespace::DEFAULT),
        message.batches[0].mark,
    ));
    message.encode(&mut bytes);
    // Field 14 counts them.
    bytes.extend([14, 8, 0]);
    bytes.extend(1_u64.to_le_bytes());
    *message = Message::decode(&bytes).unwrap();
    world.restart(0);
    let mut ledger = Ledger::default();
    ledger.return_from(&mut world.nodes[0].membership, 0, 0, checkpoint);
    assert!(ledger.marks().is_empty());
    assert_eq!(ledger.tag_log().marks().len(), 1);
}

#[cfg(feature = "mutations")]
#[test]
fn planted_faults_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    let checks: [(_, fn() -> bool); 2] = [
        (Mutation::SkipLogGap, || {
            (0..SEEDS).any(|seed| all_learn_every_tag(seed).is_err())
        }),
        (Mutation::ConfirmOverGap, confirms_after_a_gap),
    ];
    for (mutation, is_found) in checks {
        plant(Some(mutation));
        let found = is_found();
        plant(None);
        assert!(found, "{mutation:?}");
    }
}
