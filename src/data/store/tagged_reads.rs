//! The keys whose tagged values a shard has served since its last tag mark.
//!
//! A client can only cache what it has read, and a tag mark only concerns tagged values. So these
//! keys are all that the next one has to report in the [`ChangeLog`].

use std::cell::RefCell;
use std::collections::HashSet;

use super::ChangeLog;
use crate::hash::KeyHash;

/// Beyond this many keys, a mark reports that any key may have changed.
const KEYS_MAX: usize = 14 << 10;

/// See the module's comment.
#[derive(Debug, Default)]
pub(super) struct TaggedReads(RefCell<HashSet<KeyHash>>);

impl TaggedReads {
    pub(super) fn note(&self, hash: KeyHash) {
        let mut hashes = self.0.borrow_mut();
        if hashes.len() < KEYS_MAX {
            hashes.insert(hash);
        }
    }

    /// Records the keys as changed, and forgets them.
    pub(super) fn report(&self, log: &ChangeLog) {
        match self.0.take() {
            hashes if hashes.len() < KEYS_MAX => hashes.into_iter().for_each(|it| log.record(it)),
            _ => log.record_everything(),
        }
    }
}
