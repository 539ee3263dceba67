//! Loads memory into the CPU cache by reading it.

use super::item::{ItemId, ValueView};
use super::slab::Slab;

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
