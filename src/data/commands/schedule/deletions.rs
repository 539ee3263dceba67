//! Keeps a pipeline that alternates writes and deletions from taking a round trip for each.
//!
//! A deletion waits for the earlier plain writes. Later ones wait for it in turn if they have its key, or if it has a
//! lower rank than they, as a deletion of several keys does. The next deletion waits for those, and so on:
//!
//! ```text
//!  SET x ──► DEL a, HSET a ──► DEL b, HSET b ──► DEL c, HSET c ──► …
//! ```
//!
//! So only [`ALTERNATIONS_MAX`] deletions at a time stand between plain writes. Further ones that would do so wait for
//! no plain write. For a deletion of one key, only the next write of that key shows this, so it is then *advanced*:
//! cancelled in its batch, and added again, with the other commands of that batch on its key.

use std::collections::BTreeMap;

use super::{EntryId, Schedule, Stage};
use crate::commands::order::{Rank, Ranks};
use crate::commands::{CommandId, Outcome};
use crate::hash::KeyHash;

const ALTERNATIONS_MAX: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// The entries of those that stand between plain writes.
    alternations: Vec<EntryId>,
    /// Whether a plain write has been added since the last of those.
    has_written: bool,
    /// The newest batch with a deletion of one key that waits for plain writes.
    newest: Option<EntryId>,
    /// A job or a link may wait for all entries before it, so no command may leave one of those.
    last_job: Option<EntryId>,
    /// What has become of the advanced commands.
    advanced: BTreeMap<CommandId, CommandId>,
}

impl Deletions {
    #[inline]
    pub(super) fn note_write(&mut self) {
        self.has_written = true;
    }

    #[inline]
    pub(super) fn note_job(&mut self, id: EntryId) {
        self.last_job = Some(id);
    }

    #[inline]
    pub(super) fn has_advanced(&self) -> bool {
        !self.advanced.is_empty()
    }

    /// Forgets the IDs of entries.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.alternations.clear();
        (self.newest, self.last_job) = (None, None);
    }
}

impl Schedule {
    fn may_alternate(&self) -> bool {
        let alternations = self.deletions.alternations.iter();
        alternations.filter(|&&it| !self.has_ended(it)).count() < ALTERNATIONS_MAX
    }

    fn count_alternation(&mut self, id: EntryId) {
        let mut alternations = std::mem::take(&mut self.deletions.alternations);
        alternations.retain(|&it| !self.has_ended(it));
        alternations.push(id);
        self.deletions.alternations = alternations;
    }

    /// The ranks that a deletion waits for if plain writes wait for it.
    pub(super) fn awaited_by_compound(&self, rank: Rank) -> Ranks {
        match !self.deletions.has_written || self.may_alternate() {
            true => Ranks::below(rank).with(Rank::Plain),
            false => Ranks::below(rank),
        }
    }

    /// Counts such a deletion. Those that follow it without a plain write in between overlap it.
    #[inline]
    pub(super) fn count_compound(&mut self, id: EntryId, rank: Rank, awaited: Ranks) {
        if rank < Rank::Plain
            && awaited.contains(Rank::Plain)
            && self.leaders.ranks().contains(Rank::Plain)
            && std::mem::take(&mut self.deletions.has_written)
        {
            self.count_alternation(id);
        }
    }

    /// Records that a batch has a deletion of one key that waits for plain writes.
    pub(super) fn note_deletion(&mut self, id: EntryId) {
        self.entry_mut(id).has_deletion = true;
        self.deletions.newest = self.deletions.newest.max(Some(id));
    }

    /// Comes before a plain write is added.
    #[inline]
    pub(super) fn precede_write(&mut self, hash: KeyHash) {
        if self.deletions.newest >= Some(EntryId(self.oldest)) {
            self.alternate_or_advance(hash);
        }
    }

    #[inline(never)]
    fn alternate_or_advance(&mut self, hash: KeyHash) {
        let Some((claim, id)) = self.claims.on(hash).next().map(|(at, it)| (at, it.entry)) else {
            return;
        };
        // One more write costs nothing in a batch that others wait for already.
        let would_alternate = self.entry(id).is_some_and(|it| {
            it.has_deletion && it.stage == Stage::Waiting && !it.ranks.contains(Rank::Plain)
        });
        if !would_alternate || self.deletions.alternations.contains(&id) {
            return;
        }
        let may_move =
            self.deletions.last_job < Some(id) && self.entry_mut(id).ranks == Ranks::NONE;
        if self.may_alternate() || !may_move {
            return self.count_alternation(id);
        }
        let Some(mut batch) = self.entry_mut(id).batch.take() else {
            unreachable!("a batch that waits is here")
        };
        // The claim stays in its place, for no key.
        self.claims.at(claim).hash = KeyHash(0);
        for index in 0..batch.len() {
            if !batch.is_open_on(index, hash) {
                continue;
            }
            let (command, context) = (batch.command(index), batch.context(index));
            let ranks = match command.action.reads() {
                true => (Rank::Plain, Ranks::NONE),
                false => (Rank::Deletion, Ranks::below(Rank::Plain)),
            };
            let again = self.add_ranked(batch.target(), &command, context, false, ranks);
            batch.finish(index, Outcome::Missing);
            let (slot, index) = (id.0, index as u32);
            self.deletions
                .advanced
                .insert(CommandId { slot, index }, again);
        }
        self.entry_mut(id).batch = Some(batch);
    }

    /// Turns the ID of an advanced command into its new one, once its first batch has returned.
    #[inline(never)]
    pub(super) fn follow_advanced(&mut self, id: &mut CommandId) {
        while self.has_ended(id.entry())
            && let Some(again) = self.deletions.advanced.remove(id)
        {
            self.answered(std::mem::replace(id, again));
        }
    }
}
