//! The volatile policies: items without a TTL are evicted last.

use hypercache_data::hash::KeyHash;
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{Applied, Content, EvictionPolicy, Heat, Shard, ShardConfig};

use crate::support::{LATER, NOW, expiring, read, roomy, value, write};

const MIB: usize = 1 << 20;
const BYTES: &[u8] = &[7; 200];

/// More items than any of the caches holds.
const FLOOD: usize = 12_000;

/// The limit that a cache is at when it is full.
#[derive(Clone, Copy, Debug)]
enum Limit {
    Bytes,
    Items,
    Quota,
}

struct Cache {
    shard: Shard,
    version: u64,
}

impl Cache {
    fn new(eviction: EvictionPolicy, limit: Limit) -> Self {
        let (bytes_max, items_max, quota) = match limit {
            Limit::Bytes => (2 * MIB, 0, None),
            Limit::Items => (8 * MIB, 4_000, None),
            Limit::Quota => (8 * MIB, 0, Some((Namespace::DEFAULT, MIB))),
        };
        let config = ShardConfig {
            bytes_max,
            items_max,
            eviction,
            ..roomy()
        };
        let shard = Shard::new(config).unwrap();
        let mut shard = shard.with_quotas(quota.as_slice()).unwrap();
        shard.start_curve();
        Self { shard, version: 0 }
    }

    fn write(&mut self, name: &str, count: usize, content: &Content<'_>) {
        for key in keys(name, count) {
            self.version += 1;
            let write = write(&key, self.version, 1, content.clone());
            assert_eq!(self.shard.apply(write, NOW), Ok(Applied::Stored));
        }
    }

    fn survivors(&self, name: &str, count: usize) -> usize {
        let is_stored = |key: &Vec<u8>| read(&self.shard, key).is_some();
        keys(name, count).filter(is_stored).count()
    }

    fn heat(&self, key: &[u8]) -> Heat {
        let mut items = self.shard.contents().stored_with_hash(KeyHash::of(key));
        items.next().unwrap().heat()
    }
}

fn keys(name: &str, count: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..count).map(move |number| format!("{name}{number}").into_bytes())
}

fn for_each_cache(check: impl Fn(Cache, &str)) {
    for eviction in EvictionPolicy::VOLATILE {
        for limit in [Limit::Bytes, Limit::Items, Limit::Quota] {
            check(
                Cache::new(eviction, limit),
                &format!("{eviction} at {limit:?}"),
            );
        }
    }
}

#[test]
fn unread_items_without_a_ttl_outlive_a_flood() {
    for_each_cache(|mut cache, case| {
        cache.write("tag", 3_000, &value(BYTES));
        cache.write("page", FLOOD, &expiring(BYTES, LATER));
        assert_eq!(cache.survivors("tag", 3_000), 3_000, "{case}");
        assert_eq!(cache.shard.stats().evicted_persistent, 0, "{case}");
    });
}

#[test]
fn the_last_write_decides_whether_an_item_is_spared() {
    for_each_cache(|mut cache, case| {
        cache.write("persisted", 100, &expiring(BYTES, LATER));
        cache.write("persisted", 100, &value(BYTES));
        cache.write("expiring", 100, &value(BYTES));
        cache.write("expiring", 100, &expiring(BYTES, LATER));
        cache.write("page", FLOOD, &expiring(BYTES, LATER));
        let survivors = ["persisted", "expiring"].map(|name| cache.survivors(name, 100));
        assert_eq!(survivors, [100, 0], "{case}");
    });
}

#[test]
fn a_hot_item_stays_hot_when_it_gets_a_ttl() {
    for_each_cache(|mut cache, case| {
        cache.write("hot", 1, &value(BYTES));
        for _ in 0..8 {
            cache.shard.get(KeyHash::of(b"hot0"), b"hot0", NOW);
        }
        let before = cache.heat(b"hot0");
        cache.write("hot", 1, &expiring(BYTES, LATER));
        assert!(before > Heat::UNKNOWN, "{case}");
        assert_eq!(cache.heat(b"hot0"), before, "{case}");
    });
}

#[test]
fn items_without_a_ttl_evict_each_other_and_are_counted() {
    for_each_cache(|mut cache, case| {
        cache.write("tag", FLOOD, &value(BYTES));
        let evicted = (FLOOD - cache.shard.len()) as u64;
        assert!(evicted > 0, "{case}");
        assert_eq!(cache.shard.stats().evicted_persistent, evicted, "{case}");
    });
}

#[test]
fn items_with_a_ttl_keep_a_tenth() {
    for_each_cache(|mut cache, case| {
        cache.write("tag", FLOOD, &value(BYTES));
        cache.write("page", FLOOD, &expiring(BYTES, LATER));
        let percent = 100 * cache.survivors("page", FLOOD) / cache.shard.len();
        assert!((9..=10).contains(&percent), "{case}: {percent}");
    });
}

#[test]
fn a_lower_limit_spares_items_without_a_ttl() {
    for eviction in EvictionPolicy::VOLATILE {
        let mut cache = Cache::new(eviction, Limit::Bytes);
        cache.write("tag", 1_000, &value(BYTES));
        cache.write("page", 5_000, &expiring(BYTES, LATER));
        while cache.shard.resize_step(MIB, 100) {}
        assert!(cache.shard.stats().evicted_items > 0, "{eviction}");
        assert_eq!(cache.survivors("tag", 1_000), 1_000, "{eviction}");
    }
}
