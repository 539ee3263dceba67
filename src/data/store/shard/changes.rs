//! Keeps the shard's [`ChangeLog`]: every write, and every value that goes away.
//!
//! An evicted value counts too. Deleting its key afterwards may write nothing.

use std::sync::Arc;

use super::Shard;
use crate::clock::UnixMs;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::item::ItemId;
use crate::store::{Attributes, ChangeLog};

/// How far reaping may fall behind before clients are told to drop everything.
const REAP_LAG_MS_MAX: u64 = 500;

impl Shard {
    /// Records changes in `log` from now on.
    pub fn log_changes(&mut self, log: &Arc<ChangeLog>) {
        self.changes = Some(Arc::clone(log));
    }

    /// Call it when reaping stops with work left. An expiry is logged only when its item is reaped.
    pub fn log_overdue_expiries(&self, now: UnixMs) {
        if (self.wheel).has_work(UnixMs(now.0.saturating_sub(REAP_LAG_MS_MAX))) {
            self.log_everything();
        }
    }

    #[inline]
    pub(super) fn log_change(&self, hash: KeyHash, key: &[u8]) {
        if let Some(log) = &self.changes {
            log.record(hash);
            log.names.record(key);
        }
    }

    #[inline]
    pub(super) fn log_removal(&self, hash: KeyHash, id: ItemId) {
        if let Some(log) = &self.changes
            && !self.slab[id].is_tombstone()
        {
            log.record(hash);
            if log.names.is_on() {
                log.names.record(self.slab[id].key());
            }
        }
    }

    /// Call it for every value that leaves the shard.
    #[inline]
    pub(super) fn note_read(&self, hash: KeyHash, attributes: Attributes<'_>) {
        if !attributes.is_empty() {
            self.note_if_tagged(hash, attributes);
        }
    }

    #[inline(never)]
    fn note_if_tagged(&self, hash: KeyHash, attributes: Attributes<'_>) {
        // A log's first reader drops all that its clients have read before.
        if self.changes.as_ref().is_some_and(|log| log.is_read())
            && attributes.tags().next().is_some()
            && !planted(Mutation::ForgetTaggedReads)
        {
            self.tagged_reads.note(hash);
        }
    }

    /// Call it for every tag mark, after revoking the copy permits of tagged items.
    pub(super) fn log_tagged_reads(&self) {
        if let Some(log) = &self.changes {
            self.tagged_reads.report(log);
            log.names.record_everything();
        }
    }

    pub(super) fn log_everything(&self) {
        if let Some(log) = &self.changes {
            log.record_everything();
            log.names.record_everything();
        }
    }
}
