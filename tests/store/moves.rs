//! Items get new ids when they change size and when their page is evacuated. Nobody may notice.

use std::collections::HashMap;

use hypercache_data::clock::{UnixMs, Version};
use hypercache_data::hash::{KeyHash, splitmix64};
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{CopyPermit, EvictionPolicy, Mark, Name, Shard, ShardConfig};

use crate::support::*;

const KEYS: u64 = 3_000;
const STEPS_PER_SIZE: u64 = 6_000;

/// Writes items of every kind, in one size after another, so that pages empty unevenly and are evacuated.
fn drift(config: ShardConfig) {
    let evicts = config.bytes_max < roomy().bytes_max;
    let mut shard = Shard::new(config).unwrap();
    let mut values: HashMap<[u8; 8], Vec<u8>> = HashMap::new();
    let mut permits: HashMap<[u8; 8], CopyPermit> = HashMap::new();
    let mut at = Version::at(NOW).get();
    for len in [0, 230, 100, 900, 20, 400] {
        for _ in 0..STEPS_PER_SIZE {
            at += 1;
            let random = splitmix64(at);
            let key = (random % KEYS).to_le_bytes();
            let bytes = vec![at as u8; len];
            let expires_at = UnixMs(NOW.0 + 1 + (random >> 44));
            let kind = (random >> 32) % 8;
            let content = match kind {
                0 => tombstone(),
                1 => kept(&bytes, Some(expires_at)),
                2..5 => expiring(&bytes, expires_at),
                _ => value(&bytes),
            };
            shard.apply(write(&key, at, 1, content), NOW).unwrap();
            assert_eq!(read(&shard, &key), (kind > 0).then_some(&bytes[..]));
            assert!(!permits.remove(&key).is_some_and(|permit| permit.is_good()));
            values.remove(&key);
            if let Some(permit) = shard.lend(KeyHash::of(&key), &key, true, NOW) {
                permits.insert(key, permit);
                values.insert(key, bytes);
            }
        }
        // An item grows when it is noted as stale, so that even a read moves it.
        let everything = Name::namespace(&Namespace::DEFAULT).soft().unwrap();
        let mark = Mark {
            version: version(at),
            until: LATER,
        };
        shard.mark(&[everything], mark, NOW);
        for (key, bytes) in &values {
            match shard.get(KeyHash::of(key), key, NOW) {
                Some(item) => assert_eq!(item.value.bytes(), bytes),
                None => assert!(evicts),
            }
        }
    }
    assert_eq!(shard.stats().evicted_items > 0, evicts);
    // The timing wheel and the policy still reach every item.
    for hours in [10, 20] {
        shard.reap(UnixMs(NOW.0 + hours * 3_600_000), usize::MAX);
    }
    assert_eq!(
        (shard.inventory().kept(), shard.inventory().tombstones()),
        (0, 0)
    );
    assert_eq!(shard.len(), shard.evict(usize::MAX));
}

#[test]
fn items_keep_their_values_and_places_while_pages_are_tidied() {
    drift(roomy());
}

#[test]
fn items_keep_their_values_and_places_while_a_full_shard_makes_room() {
    for eviction in [EvictionPolicy::ALL, EvictionPolicy::VOLATILE].concat() {
        drift(ShardConfig {
            bytes_max: 1 << 20,
            tombstones_max: 200,
            eviction,
            ..roomy()
        });
    }
}
