//! What a shard lends: permits to copy an item ([`super::super::permit`]), and removed values that
//! readers still hold.

use std::sync::Arc;

use super::super::permit::CopyPermit;
use super::Shard;
use crate::clock::UnixMs;
use crate::hash::KeyHash;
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
            self.permits.note_tagged(id);
            self.changes.note_tagged_copy(hash);
        }
        self.permits.give(id, any_level)
    }

    /// Revokes the permit for a key, if it has one.
    pub fn revoke_permit(&mut self, hash: KeyHash, key: &[u8]) {
        if !self.permits.is_empty()
            && let Some(id) = self.find(hash, key)
        {
            self.permits.revoke(id);
        }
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

    /// Drops a shared value, or tracks it as lent if readers still reference it.
    pub(super) fn let_go(&mut self, hash: KeyHash, value: Large) {
        match value {
            Large::Bytes(value) => self.loans.let_go(value),
            Large::Patched(string, _) => {
                if let Some(string) = Arc::into_inner(string) {
                    self.let_go(hash, Large::Bytes(string.bytes));
                }
            }
            // A rope that was patched lives on in the new item.
            Large::Rope(stored, _) => {
                if let Some(stored) = Arc::into_inner(stored) {
                    self.detached_ropes.drop_pins_of(hash);
                    self.detached_ropes.bury(stored.rope);
                }
            }
        }
    }
}
