//! Tells which keys commit together: under slot placement, those of one slot.

use std::borrow::Cow;

use crate::clients::redis::reply::Error;
use crate::hash::Placement;
use crate::slot::slot_of;

/// How many keys one transaction may have.
pub const KEYS_MAX: usize = 10_000;

/// Whether the keys of a slot can be changed together.
#[inline]
pub fn is_enabled() -> bool {
    Placement::chosen() == Placement::Slots
}

/// The slot of some keys, if they can be changed together.
pub fn common_slot<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> Option<u16> {
    let mut slots = keys.into_iter().map(slot_of);
    let first = is_enabled().then(|| slots.next())??;
    slots.all(|slot| slot == first).then_some(first)
}

/// The error for a request that could not be atomic, with the way out.
#[cold]
pub fn refusal(what: impl Into<Cow<'static, str>>) -> Error {
    let way_out = match is_enabled() {
        true => "keys with the same {hash tag} are atomic together",
        false => {
            "with HYPERCACHE_PLACEMENT=slots, keys with the same {hash tag} are atomic together"
        }
    };
    Error::new(format!("{}; {way_out}", what.into()))
}
