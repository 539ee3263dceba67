//! The jobs with [queued access](Access::Queued) to one key form a *queue*, and keep their order themselves.
//!
//! So a job need not wait for those of its own queue, even if it may release a lock. And a command behind
//! a queue can join it as a *follower*, which spares it and the next job a wait for each other.

use super::{Access, EntryId, Footprint, Leader, Rank, Schedule, Stage};
use crate::commands::{Command, CommandId};
use crate::hash::KeyHash;

/// So many commands in a row follow a queue's last job. Further ones return to batches, which cost less CPU.
const FOLLOWERS_MAX: u8 = 64;

/// A job in a queue waits for up to so many leaders on other keys one by one. Beyond that it waits for all leaders.
const LEADERS_MAX: usize = 16;

impl Schedule {
    /// The access of the last request on a key, if the key is so busy that a [follower](Schedule::add_follower) pays: an
    /// earlier request has yet to end too.
    #[inline]
    pub fn access_to_follow(&self, hash: KeyHash) -> Option<Access> {
        let mut open = self
            .claims
            .on(hash)
            .map(|(_, claim)| claim)
            .take_while(|it| !self.has_ended(it.entry));
        let last = open.next().filter(|it| it.followers < FOLLOWERS_MAX)?;
        open.next().map(|_| last.access)
    }

    /// Adds a job that stands for a command of `bytes`, and has to be [answered](Schedule::answered) like one.
    /// Also returns what [`Schedule::add_job`] does.
    pub fn add_follower(
        &mut self,
        command: &Command<'_>,
        bytes: usize,
    ) -> (CommandId, EntryId, Option<EntryId>) {
        let before = self
            .claims
            .on(command.hash)
            .next()
            .map_or(0, |(_, it)| it.followers);
        let footprint = Footprint::Keys(vec![command.hash], Access::Queued);
        let (id, follows) = self.push_job(&footprint, self.order, !command.action.reads());
        self.claims.at(self.claims.len() - 1).followers = before + 1;
        let entry = self.entry_mut(id);
        (entry.unanswered, entry.batch_bytes) = (1, bytes);
        self.unanswered += 1;
        self.batch_bytes += bytes;
        (
            CommandId {
                slot: id.0,
                index: 0,
            },
            id,
            follows,
        )
    }

    /// Like [`Schedule::follow_leaders`], without those in the queue of `hash`.
    pub(super) fn follow_other_leaders(&mut self, rank: Rank, hash: KeyHash) {
        let is_awaited = |id| {
            self.entry(id)
                .is_some_and(|it| it.stage != Stage::Ended && it.queue != Some(hash))
        };
        let leaders = self
            .leaders
            .iter()
            .filter(|it| matches!(it.0, Leader::Ranked(its) if its < rank));
        let others = Vec::from_iter(
            leaders
                .map(|it| it.1)
                .filter(|&id| is_awaited(id))
                .take(LEADERS_MAX + 1),
        );
        match others.len() <= LEADERS_MAX {
            true => self.blockers.extend(others),
            false => self.follow_leaders(rank),
        }
    }

    /// The next job before which only those of its own queue have yet to end.
    #[inline]
    pub(super) fn next_in_queue_turn(&mut self) -> Option<EntryId> {
        let queue = self.entry(EntryId(self.oldest))?.queue?;
        self.next_queue_turn = self.next_queue_turn.max(self.oldest + 1);
        loop {
            let id = EntryId(self.next_queue_turn);
            let entry = self.entry(id)?;
            let is_running = entry.stage == Stage::Started && entry.queue == Some(queue);
            (is_running || entry.stage == Stage::Ended).then_some(())?;
            self.next_queue_turn += 1;
            if is_running {
                return Some(id);
            }
        }
    }
}
