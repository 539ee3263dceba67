//! One hash tag with very many keys. A process has one placement, so these tests have their own.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test may fail")]

mod sweeps;
mod tables;

use hypercache_data::hash::{KeyHash, PartitionId, Placement};
use hypercache_test_support::{configs, store as support};

/// So many keys of one tag in the order of their hashes, which is how copies bring them, and
/// their partition.
fn tagged(count: usize) -> (Vec<Vec<u8>>, PartitionId) {
    Placement::Slots.choose();
    let mut keys = Vec::from_iter((0..count).map(|key| format!("{{app}}:{key}").into_bytes()));
    keys.sort_by_cached_key(|key| KeyHash::of(key));
    (keys, KeyHash::of(b"{app}").partition())
}
