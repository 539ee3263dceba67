//! The room for locks and other items that are kept from eviction.

use hypercache_data::clock::{UnixMs, Version};
use hypercache_data::hash::{KeyHash, splitmix64};
use hypercache_data::namespace::Namespace;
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

    /// With a quota for the namespace of its keys.
    fn with_quota(bytes: usize) -> Self {
        let cache = Self::new(0);
        let shard = cache.shard.with_quotas(&[(Namespace::DEFAULT, bytes)]);
        Self {
            shard: shard.unwrap(),
            ..cache
        }
    }

    fn put(&mut self, content: Content<'_>) -> Option<[u8; 8]> {
        self.writes += 1;
        let (key, version) = (
            // No namespace's name begins with a zero.
            self.writes.to_be_bytes(),
            Version::at(NOW).conditional().get() + 2 * self.writes,
        );
        self.shard
            .apply(write(&key, version, 1, content), NOW)
            .ok()
            .map(|_| key)
    }

    /// Stores an item of so many seconds, if its tier has room.
    fn keep(&mut self, attributes: Attributes<'_>, seconds: Option<u64>) -> Option<[u8; 8]> {
        let expires_at = seconds.map(|it| UnixMs(NOW.0 + 1_000 * it));
        let tier = Tier::of(attributes, Version::at(NOW), expires_at).unwrap();
        if self.shard.inventory().full_tiers(b"").contains(tier) {
            return None;
        }
        self.put(Content::Value {
            value: ValueIn::Bytes(&[7; 200]),
            attributes,
            expires_at,
        })
    }

    /// Takes a lock that asks to be kept.
    fn lock(&mut self, seconds: Option<u64>) -> bool {
        let key = self.keep(Attributes::KEPT, seconds);
        self.locks.extend(key);
        key.is_some()
    }

    /// Stores so many items that never ask to be kept, and so are never refused.
    fn fill(&mut self, flags: Attributes<'_>, seconds: Option<u64>, count: usize) -> Vec<[u8; 8]> {
        Vec::from_iter((0..count).map(|_| self.keep(flags, seconds).unwrap()))
    }

    fn turn_over(&mut self) {
        (0..10_000).for_each(|_| _ = self.put(value(&[1; 1_000])));
    }

    fn survivors(&self, keys: &[[u8; 8]]) -> usize {
        (keys.iter().filter(|it| read(&self.shard, *it).is_some())).count()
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
    for (life, admitted) in LIVES.into_iter().zip([1_000, 1_000, 1_000, 200]) {
        assert_eq!(Cache::new(2_000).lock_all(life), admitted, "{life:?}");
    }
}

#[test]
fn shorter_locks_have_room_beside_a_half_of_longer_ones() {
    let mut cache = Cache::new(2_000);
    let admitted = [LIVES[2], LIVES[1], BRIEF, None].map(|life| cache.lock_all(life));
    assert_eq!(admitted, [1_000, 200, 200, 200]);
    assert_eq!(cache.shard.inventory().kept(), 1_600);
}

/// The items that yield, and their shares of 2,000.
const YIELDING: [(Attributes<'_>, Option<u64>, usize); 4] = [
    (Attributes::PRESUMED_LOCK, LIVES[1], 200),
    (Attributes::PRESUMED_LOCK, LIVES[2], 100),
    (Attributes::PRESUMED_LOCK, None, 50),
    (Attributes::COUNTER, BRIEF, 100),
];

#[test]
fn only_the_newest_fills_and_counters_outlast_a_turnover() {
    for (flags, life, share) in YIELDING {
        let mut cache = Cache::new(2_000);
        let keys = cache.fill(flags, life, 1_500);
        assert_eq!(cache.survivors(&keys), 1_500, "a cache with room has all");
        cache.turn_over();
        let (older, newest) = keys.split_at(keys.len() - share);
        assert_eq!([older, newest].map(|it| cache.survivors(it)), [0, share]);
    }
}

#[test]
fn fills_and_counters_take_no_room_from_brief_locks() {
    let mut cache = Cache::new(2_000);
    for (flags, life, _) in YIELDING {
        cache.fill(flags, life, 1_500);
    }
    assert_eq!(cache.lock_all(BRIEF), 1_000);
    cache.turn_over();
    assert_eq!(cache.lost(), 0);
}

#[test]
fn a_quota_bounds_kept_items_too() {
    const QUOTA: usize = BYTES_MAX / 16;
    let mut cache = Cache::with_quota(QUOTA);
    let mut keys = Vec::new();
    for (flags, life, _) in YIELDING {
        keys.extend(cache.fill(flags, life, 5_000));
    }
    let locks = cache.lock_all(BRIEF);
    assert!((QUOTA / 600..QUOTA / 400).contains(&locks), "{locks}");
    assert!(cache.shard.len() < QUOTA / 230, "{}", cache.shard.len());
    cache.turn_over();
    assert_eq!(cache.lost(), 0);
    assert_eq!(cache.survivors(&keys[keys.len() - 10..]), 10);
}

#[test]
fn another_owners_eviction_is_followed_only_for_an_item_that_yields() {
    let mut cache = Cache::new(0);
    let kinds = [
        (Attributes::PRESUMED_LOCK, LIVES[2]),
        (Attributes::PRESUMED_LOCK, BRIEF),
        (Attributes::KEPT, LIVES[2]),
    ];
    let survivors = kinds.map(|(flags, life)| {
        let key = cache.keep(flags, life).unwrap();
        let hash = KeyHash::of(&key);
        let known = cache.shard.resident(hash, &key).unwrap();
        (cache.shard).follow_eviction(hash, (known.version, known.origin));
        cache.survivors(&[key])
    });
    assert_eq!(survivors, [0, 1, 1]);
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
