use super::super::attributes::Attributes;
use super::super::block::SHARED_VALUE_BYTES;
use super::super::write::ValueIn;
use super::*;
use crate::hash::{CoreCount, CoreId};
use crate::store::EvictionPolicy;

/// Covers every item state, and is small enough for Miri.
#[test]
fn a_short_busy_life_under_every_policy() {
    for eviction in EvictionPolicy::ALL {
        let mut shard = Shard::new(ShardConfig {
            cores: CoreCount::ONE,
            core: CoreId::new(0),
            items_max: 8,
            bytes_max: 1 << 20,
            value_bytes_max: 1 << 18,
            tombstones_max: 4,
            tombstone_ttl_ms: 1_000,
            eviction,
        })
        .unwrap();
        let large = vec![7; SHARED_VALUE_BYTES];
        for step in 0..200_u64 {
            let key = (step * 7 % 23).to_le_bytes();
            let hash = KeyHash::of(&key);
            let now = UnixMs(step * 100);
            let soon = UnixMs(now.0 + 1000);
            let value = ValueIn::Bytes(if step % 3 == 0 { &large } else { &key });
            let content = match step % 5 {
                0 => Content::Tombstone {
                    expires_at: soon,
                    kept: false,
                },
                1 | 2 => Content::Value {
                    value,
                    attributes: Attributes::of(&key),
                    expires_at: Some(soon),
                },
                _ => Content::Value {
                    value,
                    attributes: Attributes::NONE,
                    expires_at: None,
                },
            };
            let version = Version::new(step).unwrap();
            let write = Write {
                hash,
                key: &key,
                version,
                origin: Origin(1),
                content,
            };
            assert_eq!(shard.apply(write, now), Ok(Applied::Stored));
            let item = shard.get(hash, &key, now);
            assert_eq!(item.is_some(), step % 5 != 0, "{eviction}, step {step}");
            shard.reap(now, 2);
            assert!(shard.len() <= 8 && shard.inventory.tombstones() <= 4);
        }
        shard.clear(Version::MAX, UnixMs(0));
        while shard.clear_step(3, UnixMs(0)) {}
        while shard.slab.pool.give_back_spare() {}
        assert_eq!(shard.usage().page_bytes(), 0);
        assert!(shard.slab.bytes() - shard.slab.pool.bytes() < SHARED_VALUE_BYTES);
    }
}
