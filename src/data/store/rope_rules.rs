//! Which collections a shard holds as ropes, and how many patches of a large value it keeps for other owners.

use super::attributes::Attributes;
use super::block::SHARED_VALUE_BYTES;
use super::item::{Item, ValueView};
use crate::collections::{Collection, Rope};

/// The size from which nodes hold a collection as a rope.
pub const ROPE_BYTES_MIN: usize = SHARED_VALUE_BYTES;
/// A rope's log takes 1/N of its size, and at least [`LOG_BYTES_MIN`].
const LOG_SHARE: usize = 16;
const LOG_BYTES_MIN: usize = 1 << 10;

#[derive(Clone, Copy)]
pub(super) struct RopeRules {
    /// The size from which a collection becomes a rope.
    bytes_min: usize,
    /// Whether other owners may ask for patches.
    keeps_logs: bool,
}

impl RopeRules {
    /// A collection above the value limit always becomes a rope: no command could work on it otherwise.
    pub(super) fn new(bytes_min: usize, value_bytes_max: usize, keeps_logs: bool) -> Self {
        Self {
            bytes_min: bytes_min.min(value_bytes_max.saturating_add(1)),
            keeps_logs,
        }
    }

    /// The same with no ropes up to the value limit.
    pub(super) fn flat_up_to(self, value_bytes_max: usize) -> Self {
        Self::new(usize::MAX, value_bytes_max, self.keeps_logs)
    }

    /// Whether a flat value of this size can be changed by patches.
    #[inline]
    pub(super) fn is_large(&self, bytes: usize) -> bool {
        bytes >= self.bytes_min
    }

    /// Whether a rope is still too large to become flat again.
    pub(super) fn stays_rope(&self, rope: &Rope) -> bool {
        rope.size() >= self.bytes_min / 2
    }

    /// Whether an item that is being read may have to become a rope.
    #[inline(always)]
    pub(super) fn is_due_rope(&self, item: Item<'_>) -> bool {
        !item.attributes().is_empty()
            && matches!(item.value(), ValueView::Shared(flat) if flat.len() >= self.bytes_min)
    }

    /// The rope of a flat value, if it is to be held as one and surely fits into `room`.
    #[inline]
    pub(super) fn rope_for(
        &self,
        value: &[u8],
        attributes: Attributes<'_>,
        room: impl FnOnce() -> usize,
    ) -> Option<Rope> {
        let kind = attributes
            .collection_kind()
            .filter(|_| self.is_large(value.len()))?;
        let len = Collection::parse(kind, value)?.len();
        let fits = Rope::charge_max(kind, value.len(), len) <= room();
        (fits && !attributes.is_kept()).then(|| Rope::of(kind, value))?
    }

    /// The size of a rope's log; `None` if it has none. A pinned rope's receiver needs a long one.
    pub(super) fn rope_log_bytes_max(&self, size: usize, is_pinned: bool) -> Option<usize> {
        let bytes = if is_pinned { size } else { size / LOG_SHARE };
        self.keeps_logs.then_some(bytes.max(LOG_BYTES_MIN))
    }

    /// The size of a string's log. It has none if that could take it beyond `charge_max`.
    pub(super) fn string_log_bytes_max(&self, size: usize, charge_max: usize) -> usize {
        let bytes = (size / LOG_SHARE).max(LOG_BYTES_MIN);
        let fits = size + size / 2 + 2 * bytes <= charge_max;
        if fits && self.keeps_logs { bytes } else { 0 }
    }
}
