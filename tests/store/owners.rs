//! Owners that share their hits and their evictions.

use hypercache_data::clock::Version;
use hypercache_data::hash::{KeyHash, PartitionId};
use hypercache_data::store::{EvictionPolicy, Shard, ShardConfig, Span};
use hypercache_test_support::trace::{Disturbance, Shape};

use crate::support::{NOW, read, roomy, set};

const ITEMS: usize = 2_000;
/// Requests between two syncs: a full shard turns over in several of them.
const SYNC_EVERY: u64 = 1_000;

fn owner(eviction: EvictionPolicy, items_max: usize) -> Shard {
    let config = ShardConfig {
        items_max,
        eviction,
        ..roomy()
    };
    let mut shard = Shard::new(config).unwrap();
    shard.recency_mut().share_hits(true);
    shard
}

fn drop_what_the_other_lacks(shard: &mut Shard, other: &Shard) {
    for partition in PartitionId::all() {
        let is_denied = |key: &[u8]| read(other, key).is_none();
        shard.drop_denied(Span::from(partition), Version::MAX, |it| {
            is_denied(it.key())
        });
    }
}

/// The percentage of hits in the second half of the trace, all of which the first owner serves.
fn hit_ratio(trace: &[u64], owners: &mut [Shard]) -> f64 {
    let (reader, others) = owners.split_first_mut().unwrap();
    let (warm_up, mut hits) = (trace.len() as u64 / 2, 0);
    for (step, number) in (1..).zip(trace) {
        let key = number.to_le_bytes();
        let is_hit = reader.get(KeyHash::of(&key), &key, NOW).is_some();
        hits += u64::from(is_hit && step > warm_up);
        for hash in reader.recency_mut().take_hits() {
            others.iter_mut().for_each(|other| other.touch(hash));
        }
        if !is_hit {
            for owner in others.iter_mut().chain([&mut *reader]) {
                set(owner, &key, step, b"value").unwrap();
            }
        }
        for other in others.iter().filter(|_| step % SYNC_EVERY == 0) {
            drop_what_the_other_lacks(reader, other);
        }
    }
    100.0 * hits as f64 / warm_up as f64
}

/// Syncs make all the room that the reader needs, so it never evicts.
#[test]
fn an_owner_with_less_room_keeps_what_is_read_on_another() {
    let shape = Shape {
        exponent: 0.9,
        disturbance: Disturbance::None,
        keys: 40_000,
        requests: 200_000,
    };
    let trace = shape.trace(1);
    let lost = EvictionPolicy::ALL.map(|eviction| {
        let alone = hit_ratio(&trace, &mut [owner(eviction, ITEMS)]);
        let mut owners = [owner(eviction, 2 * ITEMS), owner(eviction, ITEMS)];
        let shared = hit_ratio(&trace, &mut owners);
        assert_eq!(owners[0].stats().evicted_items, 0);
        (eviction, alone - shared)
    });
    assert!(lost.iter().all(|(_, points)| *points < 0.5), "{lost:.2?}");
}

#[test]
fn a_hot_key_is_reported_again_only_after_insertions() {
    // Counts of LFU never fall, so a co-owner needs no reminder.
    let policies = EvictionPolicy::ALL.into_iter();
    for eviction in policies.filter(|&policy| policy != EvictionPolicy::Lfu) {
        let mut shard = owner(eviction, ITEMS);
        let reported = |shard: &mut Shard| {
            for _ in 0..100 {
                assert!(shard.get(KeyHash::of(b"hot"), b"hot", NOW).is_some());
            }
            shard.recency_mut().take_hits().count()
        };
        set(&mut shard, b"hot", 1, b"value").unwrap();
        reported(&mut shard);
        assert_eq!(reported(&mut shard), 0, "{eviction}");
        for number in 0..10_u64 {
            set(&mut shard, &number.to_le_bytes(), 1, b"value").unwrap();
        }
        assert_eq!(reported(&mut shard), 1, "{eviction}");
    }
}

#[test]
fn copies_are_evicted_by_their_age() {
    use EvictionPolicy::{Clock, S3Fifo, Sieve, VolatileS3Fifo};
    let mut numbers = Vec::from_iter(1..=ITEMS as u64);
    numbers.sort_by_key(|number| KeyHash::of(&number.to_le_bytes()));
    for eviction in [S3Fifo, Sieve, Clock, VolatileS3Fifo] {
        let mut shard = owner(eviction, ITEMS);
        for &number in &numbers {
            let key = number.to_le_bytes();
            set(&mut shard, &key, number, b"value").unwrap();
            shard.set_heat(KeyHash::of(&key), &key, Default::default());
        }
        shard.evict(ITEMS / 2);
        let is_gone = |number: &&u64| read(&shard, &number.to_le_bytes()).is_none();
        let newest = *numbers.iter().filter(is_gone).max().unwrap();
        assert!(newest < ITEMS as u64 * 6 / 10, "{eviction}: {newest}");
    }
}

#[test]
fn an_owner_follows_an_eviction_unless_it_has_a_newer_write() {
    let mut owners = [(); 2].map(|()| owner(EvictionPolicy::S3Fifo, ITEMS));
    for shard in &mut owners {
        set(shard, b"same", 1, b"value").unwrap();
        set(shard, b"newer", 2, b"value").unwrap();
    }
    let [full, other] = &mut owners;
    set(other, b"newer", 3, b"value").unwrap();
    full.evict(2);
    for (hash, version, origin) in full.recency_mut().take_victims() {
        other.follow_eviction(hash, (version, origin));
    }
    assert!(read(other, b"same").is_none() && read(other, b"newer").is_some());
    assert!(!other.recency().has_victims());
}
