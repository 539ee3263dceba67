//! Has reads wait for the earlier attempts to take a lock, so that its winner reads what the last holder has written.
//!
//! An attempt can itself wait for such a read, and a pipeline that alternates them would take a round trip for each.
//! So reads wait for at most [`ALTERNATIONS_MAX`] entries at a time whose attempts have had to wait.

use super::{Access, EntryId, Schedule};
use crate::commands::order::{Rank, Ranks};
use crate::hash::KeyHash;

const ALTERNATIONS_MAX: usize = 2;

/// What a read waits for.
pub(super) const AWAITED_BY_READS: Ranks = Ranks::of(Rank::Lock);

impl Schedule {
    /// Has later reads wait for the entry of a write that is made only if its key is absent.
    #[inline(never)]
    pub(super) fn note_lock(&mut self, id: EntryId, key: KeyHash) {
        let entry = self.entry_mut(id);
        if entry.blockers > 0 && !entry.ranks.contains(Rank::Lock) {
            let mut locks = std::mem::take(&mut self.waiting_locks);
            locks.retain(|&it| !self.has_ended(it));
            let is_counted = locks.len() < ALTERNATIONS_MAX;
            locks.extend(is_counted.then_some(id));
            self.waiting_locks = locks;
            if !is_counted {
                return;
            }
        }
        self.lead(id, Rank::Lock, Access::Write, Some(key));
    }
}
