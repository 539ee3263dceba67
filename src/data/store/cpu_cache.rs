//! Loads memory into the CPU cache by reading it.

use super::item::{ItemId, ValueView};
use super::partition::Partitions;
use super::slab::Slab;
use crate::hash::KeyHash;

/// Maximum keys per [`Contents::prefetch`](super::Contents::prefetch): a few more than the loads a CPU core can have in flight.
pub const PREFETCHED_MAX: usize = 16;

/// The size of a CPU cache line.
const LINE_BYTES: usize = 64;

/// How many leading cache lines to touch, plus the last. The hardware prefetcher loads the rest.
const LINES_MAX: usize = 8;

/// Touches a key and its value to load them into the CPU cache.
#[inline]
pub(super) fn look_at(key: &[u8], value: ValueView<'_>) -> u64 {
    u64::from(key.first().unwrap_or(&0) ^ look_at_lines(value.bytes()))
}

#[inline]
fn look_at_lines(bytes: &[u8]) -> u8 {
    let mut seen = *bytes.last().unwrap_or(&0);
    for line in 0..LINES_MAX {
        match bytes.get(line * LINE_BYTES) {
            Some(byte) => seen ^= byte,
            None => break,
        }
    }
    seen
}

/// Loads these items into the CPU cache. No load depends on an item's header.
#[inline]
pub(super) fn fetch(slab: &Slab, ids: impl Iterator<Item = ItemId>) {
    let mut seen = 0;
    for id in ids {
        seen ^= look_at_lines(slab[id].bytes());
    }
    std::hint::black_box(seen);
}

/// Loads the items of these keys into the CPU cache ahead of their lookups. Changes nothing.
///
/// A lookup is a chain of dependent loads that may each miss the cache: table, slot, page,
/// item. Sequential lookups stall on each miss in turn. Running many chains back to back lets
/// the CPU overlap them (Chen, Ailamaki, Gibbons and Mowry, "Improving hash join performance
/// through prefetching", 2004). Plain loads suffice; no prefetch instructions are needed.
///
/// Ignores keys beyond the first [`PREFETCHED_MAX`].
pub(super) fn prefetch(slab: &Slab, partitions: &Partitions, hashes: &[KeyHash]) {
    fetch(slab, guesses(partitions, hashes));
}

/// The same without the values.
pub(super) fn prefetch_heads(slab: &Slab, partitions: &Partitions, hashes: &[KeyHash]) {
    std::hint::black_box(guesses(partitions, hashes).fold(0, |seen, id| seen ^ slab[id].state()));
}

#[inline]
fn guesses(partitions: &Partitions, hashes: &[KeyHash]) -> impl Iterator<Item = ItemId> {
    let mut ids = [None; PREFETCHED_MAX];
    for (id, hash) in ids.iter_mut().zip(hashes) {
        *id = partitions.guess(*hash);
    }
    ids.into_iter().flatten()
}
