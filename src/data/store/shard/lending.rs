//! What a shard lends: permits to copy an item ([`super::super::permit`]), and removed values that
//! readers still hold.

use std::sync::Arc;

use super::super::permit::{CopyPermit, PERMITS_MAX};
use super::Shard;
use crate::clock::UnixMs;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::item::{ItemId, ValueView};
use crate::store::shared::Large;

impl Shard {
    /// Grants a copy permit for the key's item, for reads at any level or only at ONE. Returns
    /// `None` if the item is not visible or a rope, or the permit limit is reached.
    pub fn lend(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        any_level: bool,
        now: UnixMs,
    ) -> Option<CopyPermit> {
        let id = self.find(hash, key)?;
        let item = self.slab.item(id);
        (item.is_visible(now) && item.value().rope().is_none()).then_some(())?;
        if self.slab[id].attributes().tags().next().is_some() {
            if self.lent_tagged.len() >= PERMITS_MAX {
                self.revoke_tagged_permits();
            }
            self.lent_tagged.push(id);
            // The copy may serve a client that starts tracking later.
            if !planted(Mutation::ForgetTaggedCopies) {
                self.tagged_reads.note(hash);
            }
        }
        self.permits.give(id, any_level)
    }

    /// Revokes the permits that a tag mark can concern, and perhaps some others.
    pub(super) fn revoke_tagged_permits(&mut self) {
        for id in self.lent_tagged.drain(..) {
            self.permits.revoke(id);
        }
    }

    /// Revokes the permit for a key, if it has one.
    pub fn revoke_permit(&mut self, hash: KeyHash, key: &[u8]) {
        if self.permits.len() > 0
            && let Some(id) = self.find(hash, key)
        {
            self.permits.revoke(id);
        }
    }

    /// Revokes all permits. Call it when the set of reads this core may serve changes.
    pub fn revoke_permits(&mut self) {
        self.permits.revoke_all();
    }

    /// Sets the time after which other cores may not read their copies, unless this is called again.
    pub fn extend_permits(&mut self, until: UnixMs) {
        self.permits.set_good_until(until);
    }

    /// Reclaims unheld permits and counts reads of copies as accesses. Calls `used` with each key
    /// that was read and its number of sampled reads.
    pub fn sweep_permits(&mut self, mut used: impl FnMut(KeyHash, &[u8], u32)) {
        let mut hits = Vec::new();
        self.permits.sweep(|id, uses| {
            let item = &self.slab[id];
            hits.push((item.hash(), id));
            used(item.hash(), item.key(), uses);
        });
        for (hash, id) in hits {
            self.touch_item(hash, id);
            self.note_hit(hash);
        }
    }

    /// The number of outstanding permits, and the total revoked.
    pub fn permits(&self) -> (usize, u64) {
        (self.permits.len(), self.permits.revoked())
    }

    /// Drops a shared value, or tracks it as lent if readers still reference it.
    pub(super) fn let_go(&mut self, hash: KeyHash, value: Large) {
        match value {
            Large::Bytes(value) if Arc::strong_count(&value) > 1 => {
                self.lent_bytes += value.len();
                self.lent.push(value);
            }
            Large::Bytes(_) => {}
            Large::Patched(string, _) => {
                if let Some(string) = Arc::into_inner(string) {
                    self.let_go(hash, Large::Bytes(string.bytes));
                }
            }
            // A rope that was patched lives on in the new item.
            Large::Rope(stored, _) => {
                if let Some(stored) = Arc::into_inner(stored) {
                    self.drop_pins_of(hash);
                    self.bury_rope(stored.rope);
                }
            }
        }
    }

    /// A write that gets a new version stores the same value again. If that still counted as lent, it would never be freed.
    pub(super) fn take_back(&mut self, id: ItemId) {
        if let ValueView::Shared(value) = self.slab.item(id).value()
            && let Some(at) = self.lent.iter().rposition(|it| Arc::ptr_eq(it, value))
        {
            self.lent_bytes -= self.lent.swap_remove(at).len();
        }
    }

    /// Bytes of removed values that readers still reference. An overestimate until the next
    /// [`Shard::collect_lent`].
    pub fn lent_bytes(&self) -> usize {
        self.lent_bytes
    }

    /// Frees lent values that no reader references any more.
    pub fn collect_lent(&mut self) {
        self.lent.retain(|value| Arc::strong_count(value) > 1);
        self.lent_bytes = self.lent.iter().map(|value| value.len()).sum();
        if self.lent.is_empty() {
            self.lent = Vec::new();
        }
    }
}
