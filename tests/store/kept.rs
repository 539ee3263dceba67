//! The room for locks and other items that are kept from eviction.

use hypercache_data::clock::{UnixMs, Version};
use hypercache_data::hash::splitmix64;
use hypercache_data::store::{Attributes, Content, Shard, ShardConfig, Tier, ValueIn};

use crate::support::{NOW, kept, read, roomy, value, write};

const BYTES_MAX: usize = 4 << 20;
const BRIEF: Option<u64> = Some(60);
const LIVES: [Option<u64>; 4] = [BRIEF, Some(600), Some(86_400), None];

struct Cache {
    shard: Shard,
    writes: u64,
    /// The keys of the locks that were granted as kept.
    locks: Vec<[u8; 8]>,
}

impl Cache {
    fn new(items_max: usize) -> Self {
        let config = ShardConfig {
            items_max,
            bytes_max: BYTES_MAX,
            value_bytes_max: BYTES_MAX,
            ..roomy()
        };
        Self {
            shard: Shard::new(config).unwrap(),
            writes: 0,
            locks: Vec::new(),
        }
    }

    fn put(&mut self, content: Content<'_>) -> Option<[u8; 8]> {
        self.writes += 1;
        let (key, version) = (
            self.writes.to_le_bytes(),
            Version::at(NOW).conditional().get() + 2 * self.writes,
        );
        self.shard
            .apply(write(&key, version, 1, content), NOW)
            .ok()
            .map(|_| key)
    }

    /// Takes a lock of so many seconds, if its tier has room.
    fn lock(&mut self, seconds: Option<u64>) -> bool {
        let expires_at = seconds.map(|it| UnixMs(NOW.0 + 1_000 * it));
        let presumed = Attributes::KEPT.as_presumed_lock();
        let attributes = Attributes::of(&presumed);
        let tier = Tier::of(attributes, Version::at(NOW), expires_at).unwrap();
        let has_room = !self.shard.inventory().full_tiers().contains(tier);
        if has_room {
            let key = self.put(Content::Value {
                value: ValueIn::Bytes(&[7; 200]),
                attributes,
                expires_at,
            });
            self.locks.extend(key);
        }
        has_room
    }

    fn lock_all(&mut self, seconds: Option<u64>) -> usize {
        std::iter::repeat_with(|| self.lock(seconds))
            .take_while(|&it| it)
            .count()
    }

    fn lost(&self) -> usize {
        let lost = self
            .locks
            .iter()
            .filter(|it| read(&self.shard, *it).is_none());
        lost.count()
    }
}

#[test]
fn locks_with_a_ttl_may_fill_half_of_the_shard() {
    for (life, admitted) in LIVES.into_iter().zip([1_000, 1_000, 1_000, 50]) {
        assert_eq!(Cache::new(2_000).lock_all(life), admitted, "{life:?}");
    }
}

#[test]
fn shorter_locks_have_room_beside_a_half_of_longer_ones() {
    let mut cache = Cache::new(2_000);
    let admitted = [LIVES[2], LIVES[1], BRIEF, None].map(|life| cache.lock_all(life));
    assert_eq!(admitted, [1_000, 100, 200, 50]);
    assert_eq!(cache.shard.inventory().kept(), 1_350);
}

#[test]
fn a_kept_item_can_be_renewed_while_all_pools_are_full() {
    let mut cache = Cache::new(2_000);
    LIVES
        .into_iter()
        .rev()
        .for_each(|life| _ = cache.lock_all(life));
    let (key, version) = (cache.locks[500], Version::at(NOW).get() + 10_000);
    let renewed = kept(&[8; 200], Some(UnixMs(NOW.0 + 7_200_000)));
    cache
        .shard
        .apply(write(&key, version, 1, renewed), NOW)
        .unwrap();
    assert_eq!(cache.shard.inventory().kept(), cache.locks.len());
}

#[test]
fn no_mix_of_locks_and_small_values_evicts_a_kept_lock() {
    for mut seed in 0..8 {
        let (name, mut cache) = (
            format!("seed {seed}"),
            Cache::new([0, 3_000][seed as usize % 2]),
        );
        for _ in 0..40 {
            seed = splitmix64(seed);
            let life = LIVES[seed as usize % LIVES.len()];
            (0..(seed >> 8) % 800).for_each(|_| _ = cache.lock(life));
            let bytes = vec![1; (seed >> 24) as usize % 20_000];
            (0..100).for_each(|_| assert!(cache.put(value(&bytes)).is_some(), "{name}"));
        }
        assert_eq!((cache.lost(), cache.shard.stats().unkept), (0, 0), "{name}");
    }
}

#[test]
fn a_value_that_would_displace_brief_locks_is_too_large() {
    let mut cache = Cache::new(0);
    let large = vec![1; BYTES_MAX * 48 / 100];
    assert!(cache.put(value(&large)).is_some());
    cache.lock_all(BRIEF);
    assert!(cache.put(value(&large)).is_none());
    assert!(cache.put(value(&large[..BYTES_MAX / 5])).is_some());
    assert_eq!(cache.lost(), 0);
}
