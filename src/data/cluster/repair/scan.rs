//! What both sides of an exchange read from the store, and what that costs.

use crate::clock::UnixMs;
use crate::cluster::env::Env;
use crate::hash::KeyHash;
use crate::store::{Span, StoredItem};

/// Whether a span has too many keys to scan in one step, and can be halved.
pub(super) fn is_large(env: &Env, span: Span) -> bool {
    env.local.shard().contents().stored_len(span) > env.config.span_keys_max
        && span.halves().is_some()
}

/// About how many keys a step for this span looks at.
pub(in crate::cluster) fn scan_cost(env: &Env, span: Span) -> usize {
    let shard = env.local.shard();
    // Picking a span's keys from a table takes a look at all of them.
    let table = shard
        .contents()
        .step_from(span.start())
        .map_or(0, |(_, len)| len);
    let keys = shard
        .contents()
        .stored_len(span)
        .min(env.config.span_keys_max);
    keys.max(table)
}

/// An item as repair sends it. An expired value goes as a tombstone, unless expiries have a listener: the
/// tombstone would keep all owners from announcing this one.
pub(super) fn as_sent<'a>(env: &Env, item: StoredItem<'a>, now: UnixMs) -> StoredItem<'a> {
    match env.events.follows_expiries(now) {
        true => item,
        false => item.as_of(now),
    }
}

/// The items with this key hash, [as they are sent](as_sent).
pub(super) fn with_hash(
    env: &Env,
    hash: KeyHash,
    now: UnixMs,
) -> impl Iterator<Item = StoredItem<'_>> {
    let items = env.local.shard().contents().stored_with_hash(hash);
    let items = items.filter(move |item| KeyHash::of(item.key()) == hash);
    items.map(move |item| as_sent(env, item, now))
}
