//! A shard's byte limit changes while it holds items.

use hypercache_data::clock::{Origin, UnixMs};
use hypercache_data::cluster::LocalStore;
use hypercache_data::hash::{CoreCount, CoreId, KeyHash};
use hypercache_data::store::{Attributes, EvictionPolicy, Shard, ShardConfig, ValueIn};

const MIB: usize = 1 << 20;
const STEPS: usize = 16;

fn put(store: &mut LocalStore, number: usize) {
    let (key, value) = (number.to_le_bytes(), [7; 1_000]);
    let value = ValueIn::Bytes(&value[..300 + number % 700]);
    let put = store.put(
        KeyHash::of(&key),
        &key,
        value,
        Attributes::NONE,
        None,
        UnixMs(1),
    );
    put.unwrap();
}

fn full(eviction: EvictionPolicy) -> LocalStore {
    let shard = Shard::new(ShardConfig {
        cores: CoreCount::ONE,
        core: CoreId::new(0),
        items_max: 0,
        bytes_max: 8 * MIB,
        value_bytes_max: MIB,
        tombstones_max: 100,
        tombstone_ttl_ms: 1_000,
        eviction,
    });
    let mut store = LocalStore::new(shard.unwrap(), Origin(1));
    (0..12_000).for_each(|number| put(&mut store, number));
    assert!(store.shard().is_full());
    store
}

#[test]
fn a_shard_shrinks_in_bounded_steps_between_writes() {
    for eviction in EvictionPolicy::ALL {
        let mut store = full(eviction);
        let mut number = 100_000;
        while store.shard().limits().needs_resize(4 * MIB) {
            let before = store.shard().len();
            store.shard_mut().resize_step(4 * MIB, STEPS);
            assert!(before - store.shard().len() <= STEPS);
            number += 1;
            put(&mut store, number);
            assert!(store.shard().bytes() <= store.shard().limits().bytes_max());
        }
        assert_eq!(store.shard().limits().bytes_max(), 4 * MIB);
        assert!(store.shard().bytes() > 3 * MIB, "{eviction}");
    }
}

#[test]
fn a_shard_grows_at_once() {
    let mut store = full(EvictionPolicy::S3Fifo);
    assert!(!store.shard_mut().resize_step(16 * MIB, STEPS));
    let evicted = store.shard().stats().evicted_items;
    (20_000..25_000).for_each(|number| put(&mut store, number));
    assert_eq!(store.shard().stats().evicted_items, evicted);
}

#[test]
fn a_limit_that_is_too_low_leaves_a_shard_that_works() {
    let mut store = full(EvictionPolicy::S3Fifo);
    while store.shard_mut().resize_step(0, STEPS) {}
    assert!(!store.shard().limits().needs_resize(0));
    (20_000..21_000).for_each(|number| put(&mut store, number));
    assert!(!store.shard().is_empty() && store.shard().bytes() < 2 * MIB);
}
