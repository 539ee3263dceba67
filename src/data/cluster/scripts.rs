//! Carries the scripts of Redis clients over a clear of everything, as FLUSHALL does in Redis.
//!
//! Each owner gives its scripts the first version after the clear, in the step that applies the
//! clear. So they are never missing, whichever nodes clear at once or die, and all owners end with
//! the same items. That is safe only because a script's key determines its text. A mark on their
//! namespace removes scripts like other items.

use std::collections::BTreeSet;

use crate::clock::{UnixMs, Version};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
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
        if Namespace::SCRIPTS.key(key).is_some() {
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
