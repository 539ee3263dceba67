//! No transaction depends on a stranger's, or on the owners of any record but those of the keys that it meets.

use std::collections::BTreeSet;

use hypercache_data::commands::route::SPARE_RECORD;
use hypercache_data::commands::transaction::record_key;
use hypercache_data::hash::KeyHash;

use super::{Clients, KEYS};
use crate::seeds;

const GROUP: usize = KEYS / 2;

/// Has the clients of some nodes fight over the keys of two groups. Returns the records that each group has used.
fn contend(clients: &mut Clients, nodes: &[usize]) -> [BTreeSet<usize>; 2] {
    let mut records = [BTreeSet::new(), BTreeSet::new()];
    for _ in 0..3_000 {
        if clients.open.len() < 12 {
            let first = GROUP * clients.rng.below(2);
            let mut keys = Vec::from_iter(first..first + GROUP);
            clients.rng.shuffle(&mut keys);
            let node = nodes[clients.rng.below(nodes.len())];
            clients.begin(node, keys[..2].to_vec(), 2);
        }
        clients.wait(1);
        for operation in clients.open.iter().map(|&it| &clients.history[it]) {
            let (_, route) = operation.transaction.as_ref().unwrap();
            records[operation.keys[0] / GROUP].insert(route.command().hash.partition().index());
        }
    }
    clients.wait_for_all().unwrap();
    records
}

#[test]
fn transactions_that_share_no_key_share_no_record() {
    for seed in seeds(10) {
        let mut clients = Clients::new(seed, 5, None).unwrap();
        let records = contend(&mut clients, &[0, 1, 2, 3, 4]);
        for (used, keys) in records.iter().zip(clients.world.keys.chunks(GROUP)) {
            let own = keys.iter().map(|it| KeyHash::of(it).partition().index());
            assert!(used.is_subset(&own.collect()), "seed {seed}: {records:?}");
        }
        assert_eq!((clients.check(), clients.failures), (Ok(()), 0));
    }
}

#[test]
fn contended_transactions_work_while_the_owners_of_their_keys_run() {
    for seed in seeds(10) {
        let mut clients = Clients::new(seed, 6, None).unwrap();
        let world = &mut clients.world;
        world.keys[0] = record_key(SPARE_RECORD).to_vec();
        let dead = Vec::from_iter(world.owners(0).into_iter().filter(|&it| it != 0).take(2));
        let mut names = (0..).map(|it| format!("key {it}").into_bytes());
        for key in 0..KEYS {
            while key == 0 && world.keys[0] == record_key(SPARE_RECORD)
                || world.owners(key).iter().any(|it| dead.contains(it))
            {
                world.keys[key] = names.next().unwrap();
            }
        }
        dead.iter().for_each(|&it| world.kill(it));
        let alive = Vec::from_iter(world.up());
        contend(&mut clients, &alive);
        assert_eq!((clients.check(), clients.failures), (Ok(()), 0), "{seed}");
    }
}
