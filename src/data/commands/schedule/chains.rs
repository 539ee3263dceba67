//! Keeps the place of a command that may be [put off](Outcome::PutOff).
//!
//! Such a *tentative* command, and those that follow it on its key in its batch, form a *chain*. Each is a *link*: an
//! entry that starts when the link before it has ended, or for the first when the batch has returned. Later requests
//! wait for the links, so nothing can come between those that are sent again.

use super::{Access, Claim, EntryId, Kind, Schedule, Stage};
use crate::branches::{Branch, reached};
use crate::commands::{CommandId, Outcome};
use crate::hash::KeyHash;

/// A chain that was sent so often will most likely be put off again. Only its next few links are then sent.
const WHOLE_SENDS_MAX: u8 = 3;
const FEW_LINKS: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    /// Its command in the last batch that has carried it.
    command: CommandId,
    sends: u8,
}

impl Schedule {
    /// Adds the link of a command, behind another link or else its batch. The result stands for the command.
    pub(super) fn push_link(
        &mut self,
        hash: KeyHash,
        command: CommandId,
        before: EntryId,
    ) -> CommandId {
        self.blockers.clear();
        self.blockers.push(before);
        let entry = self.push_entry(Kind::Job, None);
        self.entry_mut(entry).link = Some(Link { command, sends: 1 });
        self.entry_mut(entry).unanswered = 1;
        self.links += 1;
        self.claims.push(Claim {
            hash,
            entry,
            access: Access::Write,
        });
        CommandId {
            slot: entry.0,
            index: 0,
        }
    }

    /// The command of an entry that is a link.
    #[inline]
    pub fn linked(&self, id: EntryId) -> Option<CommandId> {
        Some(self.entry(id)?.link?.command)
    }

    /// Whether a command has its outcome. If its ID stood for a link, it is now that of the command.
    #[inline]
    pub fn has_outcome(&mut self, id: &mut CommandId) -> bool {
        let has_ended = self.has_ended(id.entry());
        if self.links > 0
            && has_ended
            && let Some(command) = self.linked(id.entry())
        {
            self.entry_mut(id.entry()).unanswered = 0;
            self.links -= 1;
            *id = command;
        }
        has_ended
    }

    /// Ends a link that has started, unless it was put off. That is sent again, with the links behind it.
    pub fn end_link(&mut self, id: EntryId) {
        let link = self.entry(id).and_then(|it| it.link);
        let Some(first) =
            link.filter(|it| matches!(self.outcome(it.command), Some((_, Outcome::PutOff))))
        else {
            return self.end_job(id);
        };
        reached(Branch::ResendChain);
        let Some(core) = self.batch(first.command).map(|it| it.target()) else {
            unreachable!("a batch stays until its commands are answered")
        };
        self.blockers.clear();
        let batch = self.push_batch(core);
        self.entry_mut(batch).covers = self.entry_mut(first.command.entry()).covers;
        self.entry_mut(batch).dependents.push(id);
        (self.entry_mut(id).stage, self.entry_mut(id).blockers) = (Stage::Waiting, 1);
        let next = |&id: &EntryId| {
            self.entry(id)?
                .dependents
                .iter()
                .copied()
                .find(|&it| self.linked(it).is_some())
        };
        let count = if first.sends < WHOLE_SENDS_MAX {
            usize::MAX
        } else {
            FEW_LINKS
        };
        for link in Vec::from_iter(std::iter::successors(Some(id), next).take(count)) {
            self.move_command(link, batch);
        }
    }

    fn move_command(&mut self, id: EntryId, to: EntryId) {
        if let Some(Link {
            command: old,
            sends,
        }) = self.entry_mut(id).link
            && let Some(batch) = self.entry_mut(old.entry()).batch.take()
        {
            let index = old.index as usize;
            let command = self.push_command(to, &batch.command(index), batch.context(index), true);
            self.entry_mut(id).link = Some(Link {
                command,
                sends: sends.saturating_add(1),
            });
            self.entry_mut(old.entry()).batch = Some(batch);
            self.answered(old);
        }
    }
}
