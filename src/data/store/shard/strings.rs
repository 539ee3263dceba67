//! Applies the [patches of strings](crate::collections::pages). A string stays flat, so readers,
//! snapshots and older peers never meet another form. It changes in place unless a reader holds it.

use std::sync::Arc;

use super::Shard;
use super::ropes::Form;
use crate::clock::UnixMs;
use crate::collections::pages::{PagedString, apply_in_place};
use crate::collections::patch::{self, Head};
use crate::mutation::{Mutation, planted};
use crate::store::item::{ItemId, ValueView};
use crate::store::patch_log::{LoggedPatch, PatchLog};
use crate::store::shared::{Large, PatchedString};
use crate::store::write::Write;

impl Shard {
    /// Applies a write's `patch` to the `old` item, which must then be replaced. `None` if that is not
    /// its base.
    pub(super) fn patch_string(
        &mut self,
        write: &Write<'_>,
        (patch, head, expires_at): (&[u8], Head, Option<UnixMs>),
        old: ItemId,
    ) -> Option<Form> {
        let item = self.slab.item(old);
        let is_base =
            (item.version(), item.origin()) == head.base || planted(Mutation::PatchAnyBase);
        if !is_base || item.is_tombstone() || item.attributes().is_collection() {
            return None;
        }
        let result = PagedString::checked(item.value().bytes(), patch)?;
        let (is_alone, size) = match item.value() {
            ValueView::Shared(bytes) => (Arc::strong_count(bytes) == 1, Some(bytes.len())),
            _ => (false, None),
        };
        // A patch that only sets an expiry leaves the bytes to their readers.
        let has_pages = !patch::steps(patch).is_empty();
        let is_in_place = size == Some(head.size) && (is_alone || !has_pages);
        let copy = (!is_in_place).then(|| Arc::<[u8]>::from(result.whole()));
        let charge_max = self.limits.rope_charge_max(&self.inventory, write.key);
        let log_bytes_max = self.rope_rules.string_log_bytes_max(head.size, charge_max);
        let logged = LoggedPatch::new(
            (write.version, write.origin),
            expires_at,
            write.attributes(),
            patch,
        );
        let attributes = write.attributes().without_patch_mark();

        let Some(stored) = self.slab.large_mut(old).and_then(Large::make_patched) else {
            let (bytes, mut log) = (copy?, PatchLog::default());
            log.push(logged, log_bytes_max);
            let string = Arc::new(PatchedString { bytes, log });
            return Some(Form::String(string, attributes));
        };
        let string = Arc::get_mut(stored)?;
        let replaced = copy.map(|copy| std::mem::replace(&mut string.bytes, copy));
        if is_in_place && has_pages {
            apply_in_place(Arc::get_mut(&mut string.bytes)?, patch);
        }
        string.log.push(logged, log_bytes_max);
        let string = Arc::clone(stored);
        if let Some(replaced) = replaced {
            self.let_go(write.hash, Large::Bytes(replaced));
        }
        Some(Form::String(string, attributes))
    }
}
