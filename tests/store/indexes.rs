//! Collections without a TTL, which may list the keys of a tag or the jobs of a queue, outlive other items.

use hypercache_data::collections::Kind;
use hypercache_data::hash::{KeyHash, splitmix64};
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{Attributes, Content, EvictionPolicy, Shard, ShardConfig, ValueIn};

use crate::support::{LATER, NOW, expiring, read, roomy, value, write};

const MIB: usize = 1 << 20;
const BYTES: &[u8] = &[7; 200];

struct Cache {
    shard: Shard,
    version: u64,
}

impl Cache {
    fn put(&mut self, key: &str, content: Content<'_>) {
        self.version += 1;
        let write = write(key.as_bytes(), self.version, 1, content);
        self.shard.apply(write, NOW).unwrap();
    }

    fn put_collection(&mut self, key: &str, kind: Kind, has_ttl: bool) {
        let attributes = Attributes::NONE.as_collection(kind as u8);
        let content = Content::Value {
            value: ValueIn::Bytes(BYTES),
            attributes: Attributes::of(&attributes),
            expires_at: has_ttl.then_some(LATER),
        };
        self.put(key, content);
    }

    fn get(&mut self, key: &str) -> bool {
        let key = key.as_bytes();
        self.shard.get(KeyHash::of(key), key, NOW).is_some()
    }

    /// Asks for pages at random, and stores those that miss. That replaces each cache more than once.
    fn churn(&mut self, mut seed: u64) {
        for _ in 0..20_000 {
            seed = splitmix64(seed);
            let key = format!(
                "page{}",
                seed % [1_500, 1_000_000][(seed >> 40) as usize % 2]
            );
            if !self.get(&key) {
                self.put(&key, expiring(BYTES, LATER));
            }
        }
    }

    fn survivors(&self, name: &str, count: usize) -> usize {
        let is_stored = |it: &usize| read(&self.shard, format!("{name}{it}").as_bytes()).is_some();
        (0..count).filter(is_stored).count()
    }
}

/// Each holds about 4,000 items: by its bytes, its items or a quota.
fn for_each_cache(check: impl Fn(Cache, &str)) {
    for eviction in EvictionPolicy::ALL {
        let quota = Some((Namespace::DEFAULT, MIB));
        for (bytes_max, items_max, quota) in [
            (3 * MIB / 2, 0, None),
            (8 * MIB, 4_000, None),
            (8 * MIB, 0, quota),
        ] {
            let config = ShardConfig {
                bytes_max,
                items_max,
                eviction,
                ..roomy()
            };
            let shard = Shard::new(config).unwrap().with_quotas(quota.as_slice());
            let cache = Cache {
                shard: shard.unwrap(),
                version: 0,
            };
            check(cache, &format!("{eviction}, {items_max} items, {quota:?}"));
        }
    }
}

#[test]
fn only_collections_without_a_ttl_outlive_the_pages() {
    for_each_cache(|mut cache, case| {
        for number in 0..200 {
            cache.put_collection(&format!("set{number}"), Kind::Set, false);
            cache.put_collection(&format!("sorted{number}"), Kind::SortedSet, false);
            let kind = [Kind::Hash, Kind::List][number % 2];
            cache.put_collection(&format!("other{number}"), kind, false);
            cache.put_collection(&format!("expiring{number}"), Kind::Set, true);
        }
        cache.churn(1);
        let survivors = ["set", "sorted", "other", "expiring"].map(|it| cache.survivors(it, 200));
        assert_eq!(survivors, [200, 200, 200, 0], "{case}");
    });
}

#[test]
fn unused_sets_keep_a_quarter() {
    for_each_cache(|mut cache, case| {
        (0..6_000).for_each(|it| cache.put_collection(&format!("set{it}"), Kind::Set, false));
        (1..4).for_each(|seed| cache.churn(seed));
        let percent = 100 * cache.survivors("set", 6_000) / cache.shard.len();
        assert!((23..=26).contains(&percent), "{case}: {percent}");
    });
}

#[test]
fn hashes_take_only_what_the_sets_leave_of_that_quarter() {
    for_each_cache(|mut cache, case| {
        (0..200).for_each(|it| cache.put_collection(&format!("set{it}"), Kind::Set, false));
        (0..6_000).for_each(|it| cache.put_collection(&format!("hash{it}"), Kind::Hash, false));
        (1..4).for_each(|seed| cache.churn(seed));
        assert_eq!(cache.survivors("set", 200), 200, "{case}");
        let percent = 100 * (200 + cache.survivors("hash", 6_000)) / cache.shard.len();
        assert!((23..=26).contains(&percent), "{case}: {percent}");
    });
}

#[test]
fn the_last_write_decides_whether_an_item_is_spared() {
    for_each_cache(|mut cache, case| {
        for number in 0..100 {
            cache.put_collection(&format!("was{number}"), Kind::Set, false);
            cache.put(&format!("was{number}"), value(&[7; 204]));
            cache.put(&format!("is{number}"), value(&[7; 204]));
            cache.put_collection(&format!("is{number}"), Kind::Set, false);
        }
        cache.churn(1);
        cache.shard.evict(cache.shard.len() - 400);
        assert_eq!(cache.survivors("is", 100), 100, "{case}");
        cache.shard.evict(usize::MAX);
        assert!(cache.shard.is_empty(), "{case}");
    });
}
