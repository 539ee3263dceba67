//! Changes of a large value travel as deltas. The other simulations use them at every size.

use hypercache_data::cluster::coordinator::Counters;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;
use hypercache_data::hash::{CoreCount, KeyHash};
use hypercache_data::store::{Attributes, ValueIn};

use crate::register::{Ask, Came};
use crate::scenarios::{SETTINGS, put, run};
use crate::settle;
use crate::world::{NEVER_MS, World, WorldSettings};

const BYTES: usize = 50_000;

fn start() -> World {
    let mut world = World::new(
        WorldSettings {
            replication: 3,
            sync_interval_ms: NEVER_MS,
            ..SETTINGS
        },
        Rng::new(1),
    );
    settle(&mut world, 20_000).unwrap();
    world.request(0, 0, put(&"a".repeat(BYTES)), Consistency::All);
    run(&mut world, 100);
    world
}

fn total(world: &World, counter: fn(&Counters) -> u64) -> u64 {
    let cores = world.nodes.iter().flat_map(|node| &node.cores);
    cores.map(|core| counter(core.counters())).sum()
}

fn append(world: &mut World, node: usize) {
    let attempt = world.attempt(node, 0, Ask::Append("+".to_owned()));
    run(world, 100);
    assert!(matches!(world.attempts[attempt].came, Came::Done(_)));
}

fn all_owners_have(world: &World, value: &str) -> bool {
    let mut owners = world.owners(0).into_iter();
    owners.all(|owner| world.value(owner, 0).as_deref() == Some(value.as_bytes()))
}

#[test]
fn an_owner_sends_only_the_change_and_another_node_fetches_the_value_once() {
    let mut world = start();
    let owners = world.owners(0);
    for node in 0..world.nodes.len() {
        let before = total(&world, |counters| counters.peer_bytes_sent);
        append(&mut world, node);
        let sent = total(&world, |counters| counters.peer_bytes_sent) - before;
        let values = usize::from(!owners.contains(&node));
        assert_eq!((sent as usize + BYTES / 2) / BYTES, values, "node {node}");
        let value = "a".repeat(BYTES) + &"+".repeat(node + 1);
        assert!(all_owners_have(&world, &value));
    }
}

/// Whether the owners agree after a change of a value that only one of them had.
fn owners_without_the_base_get_the_value() -> bool {
    let mut world = start();
    let (owner, key) = (world.owners(0)[0], world.keys[0].clone());
    let (hash, now, newer) = (KeyHash::of(&key), world.time_of(owner), "b".repeat(BYTES));
    let cores = &mut world.nodes[owner].cores;
    let core = hash.partition().core(CoreCount::new(cores.len()).unwrap());
    let (store, value) = (
        cores[core.index()].local_mut(),
        ValueIn::Bytes(newer.as_bytes()),
    );
    (store.put(hash, &key, value, Attributes::NONE, None, now)).unwrap();
    append(&mut world, owner);
    assert_eq!(total(&world, |counters| counters.deltas), 2);
    all_owners_have(&world, &(newer + "+"))
}

#[test]
fn an_owner_without_the_base_gets_the_whole_value() {
    assert!(owners_without_the_base_get_the_value());
}

#[cfg(feature = "mutations")]
#[test]
fn a_delta_on_another_base_is_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::TrustDeltaBase));
    let agree = owners_without_the_base_get_the_value();
    plant(None);
    assert!(!agree);
}
