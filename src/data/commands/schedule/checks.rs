//! Holds back the writes that follow a read of several keys, until that is sure not to run again.
//!
//! A *check* is an entry that starts once the commands of such a read have ended. Like plain reads, it
//! [claims its keys late](super::late_claims).

use super::{EntryId, Kind, Schedule};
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
