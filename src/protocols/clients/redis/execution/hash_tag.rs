//! Tells which keys commit together: all, or beside release 0.11.0 those of one slot under slot placement.

use std::borrow::Cow;

use crate::clients::redis::reply::Error;
use crate::clients::redis::time::Moment;
use crate::hash::Placement;
use crate::slot::slot_of;

/// How many keys one transaction may have.
pub const KEYS_MAX: usize = 10_000;

/// The keys that a transaction may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span {
    Slot(u16),
    Any,
}

impl Span {
    /// `None` if these keys cannot be changed together.
    pub fn of<'k>(keys: impl IntoIterator<Item = &'k [u8]>, moment: &Moment) -> Option<Self> {
        match moment.spans_slots {
            true => Some(Self::Any),
            false => common_slot(keys).map(Self::Slot),
        }
    }

    pub fn has(self, key: &[u8]) -> bool {
        match self {
            Self::Slot(slot) => slot_of(key) == slot,
            Self::Any => true,
        }
    }
}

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

/// The error for a request that could not be atomic.
#[cold]
pub fn refusal(what: impl Into<Cow<'static, str>>) -> Error {
    Error::new(format!(
        "{} while the cluster has a node of release 0.11.0",
        what.into()
    ))
}
