//! The entries that later writes of other keys wait for.

use std::collections::VecDeque;

use super::{ENTRIES_KEPT, EntryId};
use crate::commands::order::{Rank, Ranks};

#[derive(Clone, Copy, Debug)]
pub(super) enum Leader {
    /// It has a request of this rank.
    Ranked(Rank),
    /// It stands for all earlier leaders of these ranks.
    GateFor(Ranks),
}

#[derive(Debug, Default)]
pub(super) struct Leaders {
    queue: VecDeque<(Leader, EntryId)>,
    /// How many of the queue have each rank.
    counts: [u32; Rank::LEADING],
    /// The ranks whose count is not 0.
    ranks: Ranks,
}

impl Leaders {
    #[inline]
    pub(super) fn ranks(&self) -> Ranks {
        self.ranks
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = (Leader, EntryId)> {
        self.queue.iter().rev().copied()
    }

    pub(super) fn push(&mut self, leader: Leader, id: EntryId) {
        if let Leader::Ranked(rank) = leader {
            self.counts[rank as usize] += 1;
            self.ranks = self.ranks.with(rank);
        }
        self.queue.push_back((leader, id));
    }

    /// Drops the first leaders, as far as they are before `oldest`.
    #[inline]
    pub(super) fn trim(&mut self, oldest: EntryId) {
        while let Some((leader, _)) = self.queue.pop_front_if(|it| it.1 < oldest) {
            if let Leader::Ranked(rank) = leader {
                self.counts[rank as usize] -= 1;
                if self.counts[rank as usize] == 0 {
                    self.ranks = self.ranks.without(rank);
                }
            }
            if self.queue.is_empty() {
                self.queue.shrink_to(ENTRIES_KEPT);
            }
        }
    }
}
