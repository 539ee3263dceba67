//! Carries the scripts of Redis clients over a clear of everything, as FLUSHALL does in Redis.
//!
//! Each owner gives its scripts the first version after the clear, in the step that applies the
//! clear. So they are never missing, whichever nodes clear at once or die, and all owners end with
//! the same items. That is safe only because a script's key determines its text. A mark on their
//! namespace removes scripts like other items.

use std::collections::BTreeSet;

use crate::clock::{UnixMs, Version};
use crate::hash::KeyHash;
use crate::namespace::{self, Namespace};
use crate::store::{Content, Shard, ValueIn, Write};

/// The list is pruned when it has this many keys, or twice as many as after the last time.
const PRUNED_FROM: usize = 10_000;

/// Lists the scripts of a shard, so that a clear need not search for them. Some may be gone.
#[derive(Debug, Default)]
pub(super) struct StoredScripts {
    keys: BTreeSet<Box<[u8]>>,
    after_pruning: usize,
}

impl StoredScripts {
    /// Call it before each write.
    #[inline]
    pub(super) fn note(&mut self, shard: &Shard, key: &[u8]) {
        if namespace::may_be_named(key) && Namespace::SCRIPTS.key(key).is_some() {
            self.add(shard, key);
        }
    }

    #[cold]
    fn add(&mut self, shard: &Shard, key: &[u8]) {
        if self.keys.len() >= PRUNED_FROM.max(2 * self.after_pruning) {
            // A program generates scripts. Those that it only sent with EVAL may go at any time.
            let item = |key: &[u8]| shard.entry(KeyHash::of(key), key);
            self.keys
                .retain(|key| item(key).is_some_and(|item| item.is_kept()));
            self.after_pruning = self.keys.len();
        }
        self.keys.insert(key.into());
    }

    /// Call it before the shard is cleared up to `cleared`. Returns whether it rewrote a script.
    pub(super) fn carry_over(&mut self, shard: &mut Shard, cleared: Version, now: UnixMs) -> bool {
        let mut has_written = false;
        self.keys.retain(|key| {
            let hash = KeyHash::of(key);
            let Some(script) = shard.peek(hash, key, now) else {
                return false;
            };
            if script.version <= cleared {
                let text = script.value.bytes().to_vec();
                let attributes = script.attributes.for_another_value();
                let write = Write {
                    hash,
                    key,
                    version: cleared.next(),
                    origin: script.origin,
                    content: Content::Value {
                        value: ValueIn::Bytes(&text),
                        attributes: attributes.get(),
                        expires_at: script.expires_at,
                    },
                };
                has_written |= shard.apply_admitted(write, now).is_ok();
            }
            true
        });
        has_written
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Origin;
    use crate::cluster::LocalStore;
    use crate::hash::{CoreCount, CoreId};
    use crate::store::{Attributes, EvictionPolicy, ShardConfig};

    const NOW: UnixMs = UnixMs(1_800_000_000_000);

    #[test]
    fn a_loaded_script_outlives_a_clear_beside_generated_ones() {
        let shard = Shard::new(ShardConfig {
            cores: CoreCount::ONE,
            core: CoreId::new(0),
            items_max: 0,
            bytes_max: 64 << 20,
            value_bytes_max: 1 << 10,
            tombstones_max: 1,
            tombstone_ttl_ms: 1_000,
            eviction: EvictionPolicy::default(),
        });
        let mut store = LocalStore::new(shard.unwrap(), Origin(1));
        let key = |number: usize| {
            Namespace::SCRIPTS
                .stored(&number.to_le_bytes())
                .into_owned()
        };
        let scripts = 2 * PRUNED_FROM + 100;
        for (number, key) in (0..scripts).map(key).enumerate() {
            let attributes = [Attributes::NONE, Attributes::KEPT][usize::from(number == 0)];
            let (hash, text) = (KeyHash::of(&key), ValueIn::Bytes(b"return 1"));
            store.put(hash, &key, text, attributes, None, NOW).unwrap();
        }
        let cleared = store.stamp(NOW);
        store.clear(cleared, NOW);
        let version = |number| {
            let key = key(number);
            Some(store.shard().peek(KeyHash::of(&key), &key, NOW)?.version)
        };
        assert_eq!([0, scripts - 1].map(version), [Some(cleared.next()); 2]);
        assert!((0..scripts).filter_map(version).count() <= PRUNED_FROM);
    }
}
