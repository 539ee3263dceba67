//! What a shard counts for each namespace, and how quotas keep namespaces apart.

use std::collections::BTreeMap;

use hypercache_data::clock::{Origin, UnixMs, Version};
use hypercache_data::hash::{KeyHash, PartitionId, splitmix64};
use hypercache_data::namespace::{self, Namespace};
use hypercache_data::store::{
    ACCOUNTS_MAX, Applied, Content, EvictionPolicy, NamespaceUsage, QUOTAS_MAX, Shard, ShardConfig,
};

use crate::support::{LATER, NOW, expiring, kept, read, roomy, tombstone, value, version, write};

const MIB: usize = 1 << 20;
const VALUE: &[u8] = &[7; 200];

fn named(name: &str) -> Namespace {
    Namespace::parse(name.as_bytes()).unwrap()
}

fn key(name: &str, number: u64) -> Vec<u8> {
    named(name).stored(format!("k{number}").as_bytes()).into()
}

struct Tenants {
    shard: Shard,
    version: u64,
}

impl Tenants {
    fn of(config: ShardConfig, quotas: &[(&str, usize)]) -> Self {
        let quotas = Vec::from_iter(quotas.iter().map(|&(name, bytes)| (named(name), bytes)));
        let mut shard = Shard::new(config).unwrap().with_quotas(&quotas).unwrap();
        shard.start_curve();
        Self { shard, version: 0 }
    }

    fn new(eviction: EvictionPolicy, quotas: &[(&str, usize)]) -> Self {
        let config = ShardConfig {
            bytes_max: 4 * MIB,
            eviction,
            ..roomy()
        };
        Self::of(config, quotas)
    }

    fn apply(&mut self, key: &[u8], content: Content<'_>) {
        self.version += 1;
        let applied = self.shard.apply(write(key, self.version, 1, content), NOW);
        assert_eq!(applied, Ok(Applied::Stored));
    }

    fn fill(&mut self, name: &str, count: u64) {
        (0..count).for_each(|number| self.apply(&key(name, number), value(VALUE)));
    }

    fn get(&mut self, key: &[u8]) -> bool {
        self.shard.get(KeyHash::of(key), key, NOW).is_some()
    }

    fn usage(&self, name: &str) -> NamespaceUsage {
        self.usage_of(Some(named(name)))
    }

    fn usage_of(&self, namespace: Option<Namespace>) -> NamespaceUsage {
        let mut all = self.shard.usage().namespaces(0);
        all.find(|it| it.namespace == namespace).unwrap_or_default()
    }

    /// Makes it an owner in a cluster, which may have missed any write after `horizon`.
    fn join(&mut self, horizon: Version) {
        PartitionId::all().for_each(|partition| self.shard.set_horizon(partition, Some(horizon)));
    }

    /// How many of 1,000 delayed writes of this version are refused.
    fn refused(&mut self, name: &str, version: u64) -> usize {
        let is_refused = |number: &u64| {
            let key = key(name, *number);
            self.shard.apply(write(&key, version, 2, value(b"")), NOW) == Ok(Applied::Stale)
        };
        (0..1_000).filter(is_refused).count()
    }
}

#[test]
fn reads_and_ttls_are_counted_for_their_namespace() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[]);
    tenants.apply(&key("a", 1), expiring(b"", UnixMs(NOW.0 + 1_000)));
    tenants.apply(&key("a", 2), expiring(b"", UnixMs(NOW.0 + 3_000)));
    tenants.fill("0", 500);
    for number in 0..600 {
        tenants.get(&key("a", number));
        tenants.get(&key("0", number));
    }
    let (a, default) = (tenants.usage("a"), tenants.usage("0"));
    assert_eq!((a.hits, a.misses), (2, 598));
    assert_eq!((default.hits, default.misses), (500, 100));
    assert_eq!(a.average_ttl_ms(NOW), Some(2_000));
    assert_eq!(default.average_ttl_ms(NOW), None);
}

#[test]
fn accounts_match_the_items_after_any_mix_of_operations() {
    let names = ["0", "a", "b", "c"];
    let quotas: [&[_]; 3] = [&[], &[("a", MIB / 4)], &[("b", MIB), ("0", MIB / 8)]];
    let bytes = vec![1; 20_000];
    for (seed, eviction) in (0..).zip(EvictionPolicy::ALL) {
        for quotas in quotas {
            let mut tenants = Tenants::new(eviction, quotas);
            tenants.join(Version::ZERO);
            for step in 0..20_000 {
                let draw = |salt: u64| splitmix64(seed << 40 | step << 8 | salt);
                let key = key(names[draw(0) as usize % 4], draw(1) % 3_000);
                let bytes = &bytes[..[10, 300, 300, 20_000][draw(2) as usize % 4]];
                match draw(3) % 1_000 {
                    0 => _ = tenants.shard.reap(UnixMs(NOW.0 + step), 100),
                    1 => _ = tenants.shard.evict(10),
                    2..100 => tenants.apply(&key, tombstone()),
                    100..150 => tenants.apply(&key, kept(b"lock", Some(LATER))),
                    150..400 => tenants.apply(&key, expiring(bytes, UnixMs(NOW.0 + step + 1))),
                    400..700 => tenants.apply(&key, value(bytes)),
                    _ => _ = tenants.get(&key),
                }
            }
            let shard = &tenants.shard;
            let mut found: BTreeMap<&[u8], (u64, u64)> = BTreeMap::new();
            let large = shard
                .contents()
                .large_sizes(0)
                .flatten()
                .map(|(hash, _)| shard.contents().large_item(hash));
            for (key, bytes) in PartitionId::all()
                .flat_map(|it| shard.contents().sizes(it))
                .chain(large)
                .flatten()
            {
                let sums = found.entry(namespace::split(key).0).or_default();
                *sums = (sums.0 + 1, sums.1 + bytes as u64);
            }
            let counted = names.map(|name| tenants.usage(name));
            let sums = Vec::from_iter(counted.iter().map(|it| (it.items, it.bytes)));
            assert_eq!(sums, Vec::from_iter(found.into_values()), "{eviction}");
            let total = |read: fn(&NamespaceUsage) -> u64| counted.iter().map(read).sum::<u64>();
            assert_eq!(total(|it| it.expiring), shard.usage().expiring() as u64);
            assert_eq!(total(|it| it.evictions), shard.stats().evicted_items);
            assert!(shard.stats().evicted_items > 0 && shard.bytes() <= shard.limits().bytes_max());
        }
    }
}

#[test]
fn namespaces_beyond_the_limit_are_counted_together() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[]);
    let names = Vec::from_iter((0..ACCOUNTS_MAX + 10).map(|number| format!("n{number}")));
    names.iter().for_each(|name| tenants.fill(name, 2));
    assert_eq!(
        tenants.shard.usage().namespaces(0).count(),
        ACCOUNTS_MAX + 2
    );
    assert_eq!(tenants.usage_of(None).items, 20);

    // Free accounts must not go to namespaces whose items were counted together.
    for name in &names {
        tenants.apply(&key(name, 0), tombstone());
        tenants.apply(&key(name, 1), tombstone());
    }
    assert!(tenants.shard.usage().namespaces(0).all(|it| it.items == 0));
    tenants.fill("late", 1);
    assert_eq!(tenants.usage("late").items, 1);
}

#[test]
fn reads_of_empty_namespaces_do_not_use_up_the_accounts() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[]);
    for number in 0..1_000 {
        tenants.get(&key(&format!("n{number}"), 0));
    }
    tenants.fill("shop", 1);
    assert_eq!(tenants.usage("shop").items, 1);
    assert_eq!(tenants.usage("0").misses, 0);
}

#[test]
fn a_flood_evicts_other_namespaces_only_without_a_quota() {
    for eviction in EvictionPolicy::ALL {
        let survivors = |quiet, flood, quotas: &[(&str, usize)]| {
            let mut tenants = Tenants::new(eviction, quotas);
            tenants.fill(quiet, 1_000);
            tenants.fill(flood, 30_000);
            tenants.usage(quiet).items
        };
        assert!(survivors("quiet", "flood", &[]) < 10, "{eviction}");
        assert_eq!(survivors("quiet", "flood", &[("flood", MIB)]), 1_000);
        assert_eq!(survivors("0", "flood", &[("flood", MIB)]), 1_000);
        assert_eq!(survivors("quiet", "0", &[("0", MIB)]), 1_000);
        // A quota also reserves its room.
        assert_eq!(survivors("quiet", "flood", &[("quiet", MIB)]), 1_000);
        let overbooked = [("quiet", 4 * MIB), ("flood", 4 * MIB)];
        assert_eq!(survivors("quiet", "flood", &overbooked), 1_000);
    }
}

#[test]
fn a_namespace_fills_its_quota_and_keeps_its_hot_items() {
    for eviction in EvictionPolicy::ALL {
        let mut tenants = Tenants::new(eviction, &[("a", MIB)]);
        for number in 0..20_000 {
            tenants.apply(&key("a", number), value(VALUE));
            assert!(tenants.get(&key("a", number % 50)), "{eviction}");
        }
        let usage = tenants.usage("a");
        assert!((MIB - 300..=MIB).contains(&(usage.bytes as usize)));
        assert_eq!(usage.quota_evictions, 20_000 - usage.items);
    }
}

#[test]
fn values_that_grow_stay_within_the_quota() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[("a", MIB)]);
    tenants.fill("a", 2_000);
    for number in 0..2_000 {
        tenants.apply(&key("a", number), value(&[0; 1_000]));
        assert!(tenants.usage("a").bytes as usize <= MIB);
    }
}

#[test]
fn a_value_above_the_quota_is_refused_and_evicts_nothing() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[("a", 100_000)]);
    tenants.fill("a", 10);
    let (key, large) = (key("a", 0), vec![0; 100_000]);
    let refused = tenants.shard.apply(write(&key, 99, 1, value(&large)), NOW);
    assert_eq!(refused.unwrap_err().bytes_max, 100_000);
    assert_eq!(tenants.usage("a").items, 10);
}

#[test]
fn a_flood_does_not_evict_the_locks_of_its_namespace() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[("a", 100_000)]);
    let lock = key("a", u64::MAX);
    tenants.apply(&lock, kept(b"mine", None));
    tenants.fill("a", 5_000);
    assert_eq!(read(&tenants.shard, &lock), Some(&b"mine"[..]));
}

#[test]
fn a_quota_eviction_revokes_the_permits_for_copies() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[("a", 100_000)]);
    tenants.join(Version::ZERO);
    let first = key("a", u64::MAX);
    tenants.apply(&first, value(VALUE));
    let permit = tenants.shard.lend(KeyHash::of(&first), &first, true, NOW);
    tenants.fill("a", 1_000);
    assert!(!permit.unwrap().is_good());
}

#[test]
fn overbooked_quotas_leave_a_tenth_to_the_other_namespaces() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[("a", 8 * MIB)]);
    tenants.fill("a", 30_000);
    tenants.fill("0", 30_000);
    let (a, default) = (tenants.usage("a").bytes, tenants.usage("0").bytes);
    assert_eq!(a / default, 8, "{a} and {default} bytes");
}

#[test]
fn at_the_item_limit_the_group_with_most_items_gives_way() {
    let config = ShardConfig {
        items_max: 3_000,
        ..roomy()
    };
    let mut tenants = Tenants::of(config, &[("flood", 100 * MIB)]);
    tenants.fill("quiet", 1_000);
    tenants.fill("flood", 10_000);
    assert_eq!(tenants.usage("quiet").items, 1_000);
}

#[test]
fn the_most_quotas_fit_a_small_shard_or_are_refused() {
    let quotas = (0..QUOTAS_MAX).map(|number| (named(&format!("n{number}")), 100 * MIB));
    let quotas = Vec::from_iter(quotas);
    let shard = |bytes_max, eviction| {
        let config = ShardConfig {
            bytes_max,
            eviction,
            ..roomy()
        };
        Shard::new(config).unwrap().with_quotas(&quotas)
    };
    for eviction in EvictionPolicy::ALL {
        assert!(shard(4 * MIB, eviction).is_ok(), "{eviction}");
    }
    assert!(shard(MIB, EvictionPolicy::Lfu).is_err());
}

#[test]
fn a_value_that_its_quota_evicted_is_not_replaced_by_an_older_one() {
    for horizon in [Version::ZERO, version(500), Version::MAX] {
        let mut tenants = Tenants::new(EvictionPolicy::default(), &[("a", 100_000)]);
        tenants.join(horizon);
        tenants.version = 1;
        tenants.fill("a", 20_000);
        assert_eq!(tenants.refused("a", 1), 1_000);
    }
}

#[test]
fn with_memory_to_spare_a_flood_denies_no_delayed_write_of_another_namespace() {
    for eviction in EvictionPolicy::ALL {
        let mut tenants = Tenants::new(eviction, &[("flood", 100_000)]);
        tenants.join(Version::ZERO);
        tenants.fill("flood", 20_000);
        assert_eq!(tenants.refused("quiet", 1), 0, "{eviction}");

        // The tombstones go once every write up to them has arrived.
        tenants.join(version(tenants.version));
        while tenants.shard.reap(NOW, 1_000) {}
        assert_eq!(tenants.shard.inventory().overdue_tombstones(), 0);
    }
}

#[test]
fn in_a_full_shard_a_flood_pays_for_tombstones_that_let_delayed_writes_in() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[("flood", MIB)]);
    tenants.join(Version::ZERO);
    tenants.fill("0", 20_000);
    let others = tenants.usage("0").bytes;
    tenants.fill("flood", 40_000);
    assert!(tenants.shard.is_full());
    // Beyond its quota, the flood takes table slots and partly used pages.
    let lost = (others - tenants.usage("0").bytes) as usize;
    assert!(lost < MIB + MIB / 8, "{lost}");
    // The quota holds 4,500 of these values, so it has turned over since.
    assert_eq!(tenants.refused("quiet", tenants.version - 5_000), 0);
}

#[test]
fn a_quota_pays_for_its_tombstones_however_its_items_leave() {
    const SOON: UnixMs = UnixMs(NOW.0 + 1_000);
    let expired_tombstone = Content::Tombstone {
        expires_at: NOW,
        kept: false,
    };
    let refused = [
        (value(VALUE), true),
        (expiring(VALUE, SOON), false),
        (expired_tombstone, false),
        (tombstone(), false),
    ]
    .map(|(content, is_evicted_elsewhere)| {
        let config = ShardConfig {
            bytes_max: 4 * MIB,
            tombstones_max: 10,
            ..roomy()
        };
        let mut tenants = Tenants::of(config, &[("flood", MIB)]);
        tenants.join(Version::ZERO);
        tenants.fill("0", 20_000);
        let delayed = tenants.version;
        for number in 0..1_000 {
            let key = key("flood", number);
            tenants.apply(&key, content.clone());
            if is_evicted_elsewhere {
                let stamp = (version(tenants.version), Origin(1));
                tenants.shard.follow_eviction(KeyHash::of(&key), stamp);
            }
        }
        assert!(tenants.shard.is_full());
        while tenants.shard.reap(UnixMs(SOON.0 + 1_000), 1_000) {}
        tenants.refused("quiet", delayed)
    });
    assert_eq!(refused, [0; 4]);
}

fn script(number: u64) -> Vec<u8> {
    Namespace::SCRIPTS.stored(&number.to_le_bytes()).into()
}

#[test]
fn generated_scripts_evict_no_keys_and_no_loaded_script() {
    for items_max in [0, 6_000] {
        let config = ShardConfig {
            bytes_max: 4 * MIB,
            items_max,
            ..roomy()
        };
        let mut tenants = Tenants::of(config, &[]);
        tenants.fill("0", 5_500);
        tenants.apply(&script(0), kept(VALUE, None));
        (1..40_000).for_each(|number| tenants.apply(&script(number), value(b"return 1")));
        assert!((0..5_500).all(|number| tenants.get(&key("0", number))));
        assert!(tenants.get(&script(0)) && tenants.get(&script(39_999)));
        assert_eq!(tenants.shard.stats().evicted_items, 0);
    }
}

#[test]
fn a_script_may_be_larger_than_the_quota_of_scripts() {
    let mut tenants = Tenants::new(EvictionPolicy::default(), &[]);
    let text = vec![b'-'; 2 * tenants.shard.inventory().scripts_quota().unwrap() as usize];
    tenants.apply(&script(0), value(&text));
    assert!(tenants.get(&script(0)));
}
