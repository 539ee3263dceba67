//! Large values that have left a shard while readers still hold them. Their memory is not free yet.

use std::sync::Arc;

use super::item::{ItemId, ValueView};
use super::slab::Slab;

/// Removed values that readers still reference.
#[derive(Default)]
pub struct Loans {
    values: Vec<Arc<[u8]>>,
    bytes: usize,
}

impl Loans {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Drops a removed value, or tracks it if readers still reference it.
    #[inline]
    pub(super) fn let_go(&mut self, value: Arc<[u8]>) {
        if Arc::strong_count(&value) > 1 {
            self.bytes += value.len();
            self.values.push(value);
        }
    }

    /// A write that gets a new version stores the same value again. If that still counted as lent, it would never be freed.
    pub(super) fn take_back(&mut self, slab: &Slab, id: ItemId) {
        if let ValueView::Shared(value) = slab.item(id).value()
            && let Some(at) = self.values.iter().rposition(|it| Arc::ptr_eq(it, value))
        {
            self.bytes -= self.values.swap_remove(at).len();
        }
    }

    /// Bytes of removed values that readers still reference. An overestimate until the next
    /// [`Loans::collect`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Frees lent values that no reader references any more.
    pub fn collect(&mut self) {
        self.values.retain(|value| Arc::strong_count(value) > 1);
        self.bytes = self.values.iter().map(|value| value.len()).sum();
        if self.values.is_empty() {
            self.values = Vec::new();
        }
    }
}
