//! Holds back the writes that follow a read of several keys, until that is sure not to run again.
//!
//! A *check* is an entry that starts once the commands of such a read have ended. Most pipelines write none of its
//! keys meanwhile, so it claims them only when a write is added.

use super::{Access, Claim, EntryId, Kind, Schedule};
use crate::clock::UnixMs;
use crate::commands::{CommandId, Sighting};
use crate::hash::KeyHash;
use crate::store::JUST_NOW;

impl Schedule {
    /// Adds the check of a read on `keys`. `commands` are those that were not answered at once.
    pub fn add_check(
        &mut self,
        commands: impl Iterator<Item = CommandId>,
        keys: &[KeyHash],
    ) -> EntryId {
        self.blockers.clear();
        self.same_key = None;
        for entry in commands.map(CommandId::entry) {
            if !self.blockers.iter().rev().take(16).any(|&it| it == entry) {
                self.blockers.push(entry);
            }
        }
        let check = self.push_entry(Kind::Check, None);
        self.unclaimed.extend(keys.iter().map(|&key| (check, key)));
        check
    }

    /// Comes before a request is added that may write.
    #[inline]
    pub(super) fn claim_for_checks(&mut self) {
        if !self.unclaimed.is_empty() {
            self.claim_all_for_checks();
        }
    }

    #[inline(never)]
    fn claim_all_for_checks(&mut self) {
        while let Some((entry, hash)) = self.unclaimed.pop_front() {
            if !self.has_ended(entry) {
                let access = Access::Read;
                self.claims.push(Claim {
                    hash,
                    entry,
                    access,
                });
            }
        }
    }

    #[inline]
    pub(super) fn forget_ended_checks(&mut self) {
        if !self.unclaimed.is_empty() {
            let ended = self.unclaimed.partition_point(|it| it.0.0 < self.oldest);
            self.unclaimed.drain(..ended);
        }
    }

    /// See [`Batch::stored_by`](crate::commands::Batch::stored_by).
    #[inline]
    pub fn stored_by(&self, id: CommandId) -> UnixMs {
        (self.batch(id)).map_or(JUST_NOW, |it| it.stored_by(id.index as usize))
    }

    /// See [`Batch::sighting`](crate::commands::Batch::sighting).
    pub fn sighting(&self, id: CommandId) -> Option<Sighting> {
        self.batch(id)?.sighting(id.index as usize)
    }
}
