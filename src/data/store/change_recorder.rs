//! Keeps the shard's [`ChangeLog`]: every write, and every value that goes away.
//!
//! An evicted value counts too. Deleting its key afterwards may write nothing.

use std::sync::Arc;

use super::attributes::Attributes;
use super::change_log::ChangeLog;
use super::item::ItemId;
use super::slab::Slab;
use super::tagged_reads::TaggedReads;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// Tells clients that cache keys what has changed. It does nothing until it has a log.
#[derive(Default)]
pub struct ChangeRecorder {
    log: Option<Arc<ChangeLog>>,
    tagged_reads: TaggedReads,
}

impl ChangeRecorder {
    /// Records changes in `log` from now on.
    pub fn log_to(&mut self, log: &Arc<ChangeLog>) {
        self.log = Some(Arc::clone(log));
    }

    #[inline]
    pub(super) fn log_change(&self, hash: KeyHash, key: &[u8]) {
        if let Some(log) = &self.log {
            log.record(hash);
            log.names.record(key);
        }
    }

    #[inline]
    pub(super) fn log_removal(&self, slab: &Slab, hash: KeyHash, id: ItemId) {
        if let Some(log) = &self.log
            && !slab[id].is_tombstone()
        {
            log.record(hash);
            if log.names.is_on() {
                log.names.record(slab[id].key());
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
        if self.log.as_ref().is_some_and(|log| log.is_read())
            && attributes.tags().next().is_some()
            && !planted(Mutation::ForgetTaggedReads)
        {
            self.tagged_reads.note(hash);
        }
    }

    /// Call it for every copy of a tagged value. The copy may serve a client that starts tracking later.
    pub(super) fn note_tagged_copy(&self, hash: KeyHash) {
        if !planted(Mutation::ForgetTaggedCopies) {
            self.tagged_reads.note(hash);
        }
    }

    /// Call it for every tag mark, after revoking the copy permits of tagged items.
    pub(super) fn log_tagged_reads(&self) {
        if let Some(log) = &self.log {
            self.tagged_reads.report(log);
            log.names.record_everything();
        }
    }

    pub(super) fn log_everything(&self) {
        if let Some(log) = &self.log {
            log.record_everything();
            log.names.record_everything();
        }
    }
}
