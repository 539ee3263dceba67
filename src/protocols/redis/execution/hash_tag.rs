//! Tells which keys share a partition, and how many may commit together.

use crate::hash::Placement;
use crate::slot::slot_of;

/// How many keys one record may have.
pub const KEYS_MAX: usize = 10_000;

/// How many commands or keys a transaction in parts may have.
pub const UNITS_MAX: usize = 250_000;

/// Whether the keys of a slot are in one partition.
#[inline]
pub fn is_enabled() -> bool {
    Placement::chosen() == Placement::Slots
}

/// The slot of some keys, if that puts them in one partition.
pub fn common_slot<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> Option<u16> {
    let mut slots = keys.into_iter().map(slot_of);
    let first = is_enabled().then(|| slots.next())??;
    slots.all(|slot| slot == first).then_some(first)
}
