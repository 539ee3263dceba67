//! Lists the values that a shard has evicted, while somebody wants to hear of them.

use super::Shard;
use crate::store::Resident;
use crate::store::item::ItemId;

/// How many are listed between two calls of [`Shard::take_evictions`].
const LISTED_MAX: usize = 8_192;

#[derive(Debug, Default)]
pub struct Evictions {
    /// Each with its stored key.
    pub items: Vec<(Box<[u8]>, Resident)>,
    /// How many more there were.
    pub dropped: u64,
}

impl Shard {
    /// Turns the list on or off.
    pub fn note_evictions(&mut self, is_on: bool) {
        self.evictions = is_on.then(|| self.evictions.take().unwrap_or_default());
    }

    /// `None` while the list is off.
    pub fn take_evictions(&mut self) -> Option<Evictions> {
        self.evictions.as_deref_mut().map(std::mem::take)
    }

    #[inline]
    pub(super) fn note_eviction(&mut self, id: ItemId) {
        if let Some(evictions) = &mut self.evictions {
            let item = self.slab.item(id);
            match evictions.items.len() < LISTED_MAX {
                true => evictions.items.push((item.key().into(), item.resident())),
                false => evictions.dropped += 1,
            }
        }
    }
}
