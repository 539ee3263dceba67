//! The estimated hit ratios at other sizes, against real shards of those sizes.
//!
//! With `--nocapture`, each case prints its errors in points.

use hypercache_data::clock::{UnixMs, Version};
use hypercache_data::hash::{KeyHash, splitmix64};
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{CURVE_FACTORS, CurveCounts, EvictionPolicy, Shard, ShardConfig};

use crate::support::{NOW, expiring, roomy, tombstone, value, write};
use hypercache_test_support::trace::{Disturbance, Shape};

const MIB: usize = 1 << 20;

/// The most that an estimate may be off, as a hit ratio.
const ERROR_MAX: f64 = 0.02;

/// Clients that read keys, and what else they do.
#[derive(Clone, Copy, Debug)]
struct Workload {
    shape: Shape,
    bytes_max: usize,
    items_max: usize,
    /// Values have up to so many bytes.
    value_bytes: u64,
    /// One request takes a millisecond.
    ttl_ms: Option<u64>,
    /// The share of the keys that get no TTL all the same.
    persistent_percent: u64,
    /// One request in so many is a write, and another one a delete.
    changes_every: u64,
    fills_misses: bool,
    /// Odd keys are in a namespace with this quota.
    quota: Option<usize>,
    /// Each request goes to one of these owners.
    replicas: usize,
}

const PLAIN: Workload = Workload {
    shape: Shape {
        exponent: 0.9,
        disturbance: Disturbance::None,
        keys: 200_000,
        requests: 600_000,
    },
    bytes_max: 4 * MIB,
    items_max: 0,
    value_bytes: 300,
    ttl_ms: None,
    persistent_percent: 0,
    changes_every: u64::MAX,
    fills_misses: true,
    quota: None,
    replicas: 1,
};

impl Workload {
    fn shard(&self, eviction: EvictionPolicy, factor: f64) -> Shard {
        let config = ShardConfig {
            bytes_max: (self.bytes_max as f64 * factor) as usize,
            items_max: (self.items_max as f64 * factor) as usize,
            tombstones_max: 1_000,
            eviction,
            ..roomy()
        };
        let quotas = Vec::from_iter(self.quota.map(|quota| (Namespace::of_database(1), quota)));
        let mut shard = Shard::new(config).unwrap().with_quotas(&quotas).unwrap();
        shard.recency_mut().share_hits(self.replicas > 1);
        if factor == 1.0 {
            shard.start_curve();
        }
        shard
    }

    /// The counts of the second half of the trace.
    fn run(&self, trace: &[u64], eviction: EvictionPolicy, factor: f64) -> CurveCounts {
        let mut shards = Vec::from_iter((0..self.replicas).map(|_| self.shard(eviction, factor)));
        let bytes = vec![0; self.value_bytes as usize];
        let mut counts = CurveCounts::default();
        for (step, &number) in (1..).zip(trace) {
            if step == trace.len() as u64 / 2 {
                shards
                    .iter()
                    .for_each(|it| counts.add(&it.usage().curve_counts(0), -1.0));
            }
            let database = self.quota.map_or(0, |_| number as u32 % 2);
            let key = (number << 8).to_le_bytes();
            let key = Namespace::of_database(database).stored(&key);
            let now = UnixMs(NOW.0 + step);
            let bytes = &bytes[..(splitmix64(number) % self.value_bytes) as usize];
            let content = match splitmix64(step) % self.changes_every {
                0 => tombstone(),
                change if change > 1 && self.read(&mut shards, &key, step, now) => continue,
                change if change > 1 && !self.fills_misses => continue,
                _ => match self
                    .ttl_ms
                    .filter(|_| splitmix64(!number) % 100 >= self.persistent_percent)
                {
                    Some(ttl_ms) => expiring(bytes, UnixMs(now.0 + ttl_ms)),
                    None => value(bytes),
                },
            };
            for shard in &mut shards {
                let write = write(&key, Version::at(now).get(), 1, content.clone());
                shard.apply(write, now).unwrap();
                shard.reap(now, 4);
            }
        }
        shards
            .iter()
            .for_each(|it| counts.add(&it.usage().curve_counts(0), 1.0));
        assert!(
            shards
                .iter()
                .all(|shard| shard.usage().sampled_keys() <= 7_000)
        );
        counts
    }

    fn read(&self, shards: &mut [Shard], key: &[u8], step: u64, now: UnixMs) -> bool {
        let reader = splitmix64(!step) as usize % self.replicas;
        let is_hit = shards[reader].get(KeyHash::of(key), key, now).is_some();
        for hash in Vec::from_iter(shards[reader].recency_mut().take_hits()) {
            let others = (0..self.replicas).filter(|&other| other != reader);
            others.for_each(|other| shards[other].touch(hash));
        }
        is_hit
    }

    fn check(&self, name: &str, policies: &[EvictionPolicy]) {
        let trace = self.shape.trace(8);
        let mut worst: f64 = 0.0;
        for &eviction in policies {
            let runs = CURVE_FACTORS.map(|factor| self.run(&trace, eviction, factor));
            let real = runs.map(|run| run.hit_ratios()[1].unwrap());
            let estimated = runs[1].hit_ratios().map(Option::unwrap);
            let errors = [0, 2, 3].map(|size| estimated[size] - real[size]);
            let (hits, points) = (real.map(|it| it * 100.0), errors.map(|it| it * 100.0));
            println!("{name} {eviction}: hits {hits:.1?}, errors {points:+.2?}");
            assert!(real[3] - real[0] > 2.0 * ERROR_MAX, "size must matter");
            worst = errors.iter().fold(worst, |worst, it| worst.max(it.abs()));
        }
        assert!(worst <= ERROR_MAX, "off by {worst}");
    }
}

fn shaped(exponent: f64, disturbance: Disturbance) -> Workload {
    let shape = Shape {
        exponent,
        disturbance,
        ..PLAIN.shape
    };
    Workload { shape, ..PLAIN }
}

#[test]
#[ignore = "slow"]
fn estimates_hold_for_a_flat_popularity_with_scans() {
    shaped(0.7, Disturbance::Scans).check("scans", &EvictionPolicy::ALL);
}

#[test]
#[ignore = "slow"]
fn estimates_hold_for_a_steep_popularity_with_keys_that_are_read_once() {
    shaped(1.0, Disturbance::OneHitWonders).check("wonders", &EvictionPolicy::ALL);
}

#[test]
#[ignore = "slow"]
fn estimates_hold_with_ttls_writes_and_deletes() {
    let workload = Workload {
        ttl_ms: Some(150_000),
        changes_every: 30,
        ..PLAIN
    };
    workload.check("ttls", &EvictionPolicy::ALL);
    let replicas = 3;
    Workload {
        replicas,
        ..workload
    }
    .check("ttls on replicas", &[EvictionPolicy::S3Fifo]);
}

#[test]
#[ignore = "slow"]
fn estimates_hold_on_replicas_that_each_serve_a_third_of_the_reads() {
    let workload = Workload {
        replicas: 3,
        ..PLAIN
    };
    workload.check("replicas", &EvictionPolicy::ALL);
}

#[test]
#[ignore = "slow"]
fn estimates_hold_when_clients_do_not_fill_misses() {
    let workload = Workload {
        changes_every: 4,
        fills_misses: false,
        bytes_max: 2 * MIB,
        ..shaped(0.6, Disturbance::None)
    };
    workload.check("no fills", &[EvictionPolicy::S3Fifo, EvictionPolicy::Lru]);
}

#[test]
#[ignore = "slow"]
fn estimates_hold_under_volatile_policies() {
    let workload = Workload {
        // As with a quota: the keys with a TTL get a part of the room, and need a sample of their own.
        bytes_max: 8 * MIB,
        ttl_ms: Some(3_600_000),
        persistent_percent: 30,
        changes_every: 30,
        ..PLAIN
    };
    let policies = [EvictionPolicy::VolatileS3Fifo, EvictionPolicy::VolatileLru];
    workload.check("volatile", &policies);
}

#[test]
#[ignore = "slow"]
fn estimates_hold_with_a_quota() {
    let workload = Workload {
        bytes_max: 8 * MIB,
        quota: Some(2 * MIB),
        ..PLAIN
    };
    workload.check("quota", &[EvictionPolicy::S3Fifo, EvictionPolicy::Lru]);
}

#[test]
#[ignore = "slow"]
fn estimates_hold_at_an_item_limit_whose_sample_has_to_shrink() {
    let shape = Shape {
        exponent: 0.7,
        keys: 1_000_000,
        requests: 2_000_000,
        ..PLAIN.shape
    };
    let workload = Workload {
        shape,
        bytes_max: 1024 * MIB,
        items_max: 100_000,
        value_bytes: 8,
        ..PLAIN
    };
    workload.check("items", &[EvictionPolicy::S3Fifo]);
}

#[test]
fn few_reads_give_the_real_hit_ratio_and_no_estimate() {
    let mut shard = PLAIN.shard(EvictionPolicy::default(), 1.0);
    assert_eq!(shard.usage().curve_counts(0).hit_ratios(), [None; 4]);
    shard.get(KeyHash::of(b"key"), b"key", NOW);
    let ratios = shard.usage().curve_counts(3).hit_ratios();
    assert_eq!(ratios, [None, Some(0.75), None, None]);
}

#[test]
fn no_size_hits_what_was_cleared() {
    let mut shard = PLAIN.shard(EvictionPolicy::default(), 1.0);
    let keys = Vec::from_iter((0..40_000).map(|number| format!("key{number}").into_bytes()));
    for (key, version) in keys.iter().zip(1..) {
        shard
            .apply(write(key, version, 1, value(&[0; 200])), NOW)
            .unwrap();
    }
    shard.clear(Version::at(NOW), NOW);
    for key in &keys {
        shard.get(KeyHash::of(key), key, NOW);
    }
    assert_eq!(shard.usage().curve_counts(0).hit_ratios(), [Some(0.0); 4]);
}
