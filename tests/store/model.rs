//! The laws of a shard: it agrees with a map, bounds hold, order does not matter.

#![allow(clippy::unwrap_used)] // A test that cannot go on fails.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use hypercache_data::clock::{UnixMs, Version};
use hypercache_data::hash::{KeyHash, PartitionId};
use hypercache_data::store::{
    Applied, Attributes, Content, EvictionPolicy, Shard, ShardConfig, ValueIn, ValueView,
};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::support::*;

/// Lengths on both sides of what the store treats differently.
const LENS: [usize; 8] = [0, 1, 100, 3000, 16_383, 16_384, 100_000, 400_000];
/// A mebibyte beside the floors. In less, the largest value can displace a kept one.
const BYTES_MAX: usize = (1 << 20) + (96 << 10);

/// A write whose content follows from its key, version and origin, as in a cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Plan {
    key: u8,
    version: u64,
    origin: u32,
}

impl Plan {
    fn seed(self) -> usize {
        let seed = (self.version * 3 + u64::from(self.origin)) * 256 + u64::from(self.key);
        (seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40) as usize
    }

    fn is_tombstone(self) -> bool {
        self.seed().is_multiple_of(4)
    }

    fn value(self) -> Vec<u8> {
        vec![self.seed() as u8; LENS[self.seed() / 4 % LENS.len()]]
    }

    /// Bytes of which the store knows only that of kept items; a quarter of the items have none.
    fn attributes(self) -> Vec<u8> {
        match self.seed() / 256 % 4 {
            0 => Vec::new(),
            1 => Attributes::KEPT.bytes().to_vec(),
            2 => vec![0xFF; 6],
            _ => vec![0xFF; 255],
        }
    }

    fn expires_at(self) -> Option<UnixMs> {
        let ms = [
            None,
            None,
            Some(0),
            Some(NOW.0 + 500),
            Some(NOW.0 + 100_000),
        ];
        ms[self.seed() / 32 % ms.len()].map(UnixMs)
    }

    fn apply(
        self,
        shard: &mut Shard,
        now: UnixMs,
    ) -> Result<Applied, hypercache_data::store::TooLarge> {
        let (value, attributes) = (self.value(), self.attributes());
        let content = if self.is_tombstone() {
            Content::Tombstone {
                expires_at: self.expires_at().unwrap_or(LATER),
                kept: false,
            }
        } else {
            let value = match self.seed() % 2 {
                0 => ValueIn::Bytes(&value),
                _ => ValueIn::Shared(Arc::from(&value[..])),
            };
            Content::Value {
                value,
                attributes: Attributes::of(&attributes),
                expires_at: self.expires_at(),
            }
        };
        shard.apply(write(&[self.key], self.version, self.origin, content), now)
    }

    fn is_visible(self, now: UnixMs) -> bool {
        !self.is_tombstone() && self.expires_at().is_none_or(|at| now < at)
    }
}

#[derive(Clone, Debug)]
enum Op {
    Write(Plan),
    Get(u8),
    Pass(u64),
    Reap(usize),
    Evict(usize),
    Clear(u64),
}

fn plan() -> impl Strategy<Value = Plan> {
    (0_u8..24, 0_u64..60, 0_u32..3).prop_map(|(key, version, origin)| Plan {
        key,
        version,
        origin,
    })
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        20 => plan().prop_map(Op::Write),
        10 => (0_u8..24).prop_map(Op::Get),
        2 => (0_u64..2000).prop_map(Op::Pass),
        2 => (0_usize..10).prop_map(Op::Reap),
        1 => (0_usize..3).prop_map(Op::Evict),
        1 => (0_u64..60).prop_map(Op::Clear),
    ]
}

/// Checks everything that must hold between calls.
fn check_invariants(shard: &Shard, config: &ShardConfig) -> Result<(), TestCaseError> {
    prop_assert!(shard.bytes() <= config.bytes_max);
    prop_assert!(config.items_max == 0 || shard.len() <= config.items_max);
    prop_assert!(shard.inventory().queued_tombstones() <= config.tombstones_max);
    prop_assert!(shard.inventory().kept() <= shard.len());
    let (mut values, mut tombstones) = (0, 0);
    for key in 0_u8..24 {
        let Some(item) = shard.resident(KeyHash::of(&[key]), &[key]) else {
            continue;
        };
        if item.tombstone {
            tombstones += 1
        } else {
            values += 1
        }
    }
    prop_assert_eq!(
        (shard.len(), shard.inventory().tombstones()),
        (values, tombstones)
    );
    let lens = (0_u8..24).map(|key| shard.contents().stored_len(KeyHash::of(&[key]).partition()));
    prop_assert_eq!(Some(shard.contents().largest_partition_len()), lens.max());
    for key in 0_u8..24 {
        let partition = KeyHash::of(&[key]).partition();
        prop_assert_eq!(
            shard.contents().digest(partition),
            digest_by_scan(shard, partition)
        );
    }
    Ok(())
}

fn check_content(shard: &Shard, plan: Plan, now: UnixMs) -> Result<(), TestCaseError> {
    let item = peek(shard, &[plan.key], now).unwrap();
    prop_assert_eq!(
        (item.version, item.origin.0),
        (version(plan.version), plan.origin)
    );
    prop_assert_eq!(item.key, &[plan.key]);
    prop_assert_eq!(item.expires_at, plan.expires_at());
    prop_assert!(item.value.bytes() == plan.value(), "the wrong value");
    prop_assert_eq!(item.attributes.bytes(), plan.attributes());
    let shared = matches!(item.value, ValueView::Shared(_));
    prop_assert_eq!(shared, item.value.bytes().len() >= 16_384);
    Ok(())
}

/// Runs `ops`; the model knows for each key the write that was stored last.
fn run(ops: &[Op], config: &ShardConfig, exact: bool) -> Result<(), TestCaseError> {
    let mut shard = Shard::new(config.clone()).unwrap();
    let mut model: HashMap<u8, Plan> = HashMap::new();
    // Keys whose values are to be kept, and could be.
    let mut kept = HashSet::new();
    let mut now = NOW;
    let mut cleared = None;
    for op in ops {
        match *op {
            Op::Write(plan) => {
                let before = model.get(&plan.key).copied();
                let resident = shard.resident(KeyHash::of(&[plan.key]), &[plan.key]);
                let resident =
                    resident.or_else(|| shard.denial(KeyHash::of(&[plan.key]), &[plan.key]));
                let unkept = shard.stats().unkept;
                let applied = plan.apply(&mut shard, now);
                let newer = resident.is_none_or(|resident| {
                    (plan.version, plan.origin) > (resident.version.get(), resident.origin.0)
                }) && Some(plan.version) > cleared;
                let expected = if newer {
                    Applied::Stored
                } else {
                    Applied::Stale
                };
                prop_assert_eq!(applied, Ok(expected));
                if exact && let Some(before) = before {
                    let greater = (plan.version, plan.origin) > (before.version, before.origin);
                    prop_assert_eq!(greater, newer);
                }
                if newer {
                    model.insert(plan.key, plan);
                    let is_kept = Attributes::of(&plan.attributes()).is_kept();
                    match is_kept && !plan.is_tombstone() && shard.stats().unkept == unkept {
                        true => kept.insert(plan.key),
                        false => kept.remove(&plan.key),
                    };
                    // It was just written: whatever had to leave, it was not this.
                    let resident = shard
                        .resident(KeyHash::of(&[plan.key]), &[plan.key])
                        .unwrap();
                    prop_assert_eq!(resident.version, version(plan.version));
                    if plan.is_visible(now) {
                        check_content(&shard, plan, now)?;
                    }
                }
            }
            Op::Get(key) => {
                let stats = *shard.stats();
                let hit = shard.get(KeyHash::of(&[key]), &[key], now).is_some();
                prop_assert_eq!(shard.stats().gets, stats.gets + 1);
                prop_assert_eq!(shard.stats().hits, stats.hits + u64::from(hit));
                let visible = model.get(&key).is_some_and(|plan| plan.is_visible(now));
                let allowed = if exact || kept.contains(&key) {
                    hit == visible
                } else {
                    visible || !hit
                };
                prop_assert!(allowed, "hit {}, visible {}", hit, visible);
                if hit {
                    check_content(&shard, model[&key], now)?;
                }
            }
            Op::Pass(ms) => now = UnixMs(now.0 + ms),
            Op::Reap(_) | Op::Evict(_) if exact => {}
            Op::Reap(steps) => {
                shard.reap(now, steps);
            }
            Op::Evict(count) => {
                let before = shard.len();
                let evicted = count.min(before - shard.inventory().kept());
                prop_assert_eq!(shard.evict(count), evicted);
                prop_assert_eq!(shard.len(), before - evicted);
            }
            Op::Clear(up_to) => {
                shard.clear(version(up_to), now);
                cleared = cleared.max(Some(up_to));
                model.retain(|_, plan| Some(plan.version) > cleared);
                for key in 0_u8..24 {
                    let hash = KeyHash::of(&[key]);
                    let left = shard.resident(hash, &[key]);
                    prop_assert!(left.is_none_or(|left| Some(left.version.get()) > cleared));
                    let seen = peek(&shard, &[key], now).map(|item| item.version.get());
                    prop_assert!(seen.is_none_or(|seen| Some(seen) > cleared));
                    shard.contents().scan_stored(hash.partition(), |item| {
                        assert!(Some(item.resident().version.get()) > cleared);
                    });
                }
                while shard.clear_step(2, now) {}
            }
        }
        check_invariants(&shard, config)?;
    }
    shard.clear(Version::MAX, now);
    while shard.clear_step(1, now) {}
    prop_assert_eq!((shard.len(), shard.inventory().tombstones()), (0, 0));
    prop_assert_eq!(
        PartitionId::all()
            .map(|at| shard.contents().digest(at).0)
            .max(),
        Some(0)
    );
    // The pages that are spare may stay, 8 small and 2 large ones, with a region for each kind.
    const STAYS: usize = (8 << 14) + (2 << 17) + 14_000;
    let empty = Shard::new(config.clone()).unwrap().bytes();
    prop_assert!(shard.bytes() <= empty + STAYS, "{}", shard.bytes() - empty);
    Ok(())
}

proptest! {
    #[test]
    fn an_unbounded_shard_agrees_with_a_map(ops in vec(op(), 1..150)) {
        run(&ops, &roomy(), true)?;
    }

    #[test]
    fn a_shard_bounded_in_bytes_returns_the_last_write_or_nothing(ops in vec(op(), 1..150)) {
        for eviction in EvictionPolicy::ALL {
            let config = ShardConfig { bytes_max: BYTES_MAX, eviction, ..roomy() };
            run(&ops, &config, false)?;
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_shard_bounded_in_items_returns_the_last_write_or_nothing(ops in vec(op(), 1..150)) {
        for eviction in [EvictionPolicy::ALL, EvictionPolicy::VOLATILE].concat() {
            let config = ShardConfig { items_max: 5, tombstones_max: 2, eviction, ..roomy() };
            run(&ops, &config, false)?;
        }
    }

    #[test]
    fn apply_is_a_join_semilattice(
        (writes, again) in vec(plan(), 1..60).prop_flat_map(|writes| {
            let shuffled = Just(writes.clone()).prop_shuffle();
            let repeated = proptest::sample::subsequence(writes.clone(), 0..=writes.len());
            (Just(writes), (shuffled, repeated).prop_map(|(mut all, some)| {
                all.extend(some);
                all
            }).prop_shuffle())
        })
    ) {
        let mut one = Shard::new(roomy()).unwrap();
        let mut other = Shard::new(roomy()).unwrap();
        for plan in &writes {
            plan.apply(&mut one, NOW).unwrap();
        }
        for plan in &again {
            plan.apply(&mut other, LATER).unwrap();
        }
        for partition in PartitionId::all() {
            prop_assert_eq!(one.contents().digest(partition), other.contents().digest(partition));
        }
        for key in 0_u8..24 {
            let winner = writes.iter().filter(|plan| plan.key == key)
                .max_by_key(|plan| (plan.version, plan.origin));
            for shard in [&one, &other] {
                match winner.filter(|plan| plan.is_visible(NOW)) {
                    Some(&plan) => check_content(shard, plan, NOW)?,
                    None => prop_assert!(peek(shard, &[key], NOW).is_none()),
                }
            }
        }
    }
}
