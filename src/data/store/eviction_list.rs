//! Lists the values that a shard has evicted, while somebody wants to hear of them.

use super::item::{ItemId, Resident};
use super::slab::Slab;

/// How many are listed between two calls of [`EvictionList::take`].
const LISTED_MAX: usize = 8_192;

#[derive(Debug, Default)]
pub struct Evictions {
    /// Each with its stored key.
    pub items: Vec<(Box<[u8]>, Resident)>,
    /// How many more there were.
    pub dropped: u64,
}

/// The evictions that nobody has taken yet. It is off at first.
#[derive(Default)]
pub struct EvictionList(Option<Box<Evictions>>);

impl EvictionList {
    /// Turns the list on or off.
    pub fn set_on(&mut self, is_on: bool) {
        self.0 = is_on.then(|| self.0.take().unwrap_or_default());
    }

    /// `None` while the list is off.
    pub fn take(&mut self) -> Option<Evictions> {
        self.0.as_deref_mut().map(std::mem::take)
    }

    #[inline]
    pub(super) fn note(&mut self, slab: &Slab, id: ItemId) {
        if let Some(evictions) = &mut self.0 {
            let item = slab.item(id);
            match evictions.items.len() < LISTED_MAX {
                true => evictions.items.push((item.key().into(), item.resident())),
                false => evictions.dropped += 1,
            }
        }
    }
}
