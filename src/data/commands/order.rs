//! Which writes of a connection wait for earlier requests on *other* keys.
//!
//! Programs pipeline some writes, and then release the lock that guards them. So a write waits for the earlier
//! requests of a lower [`Rank`]. Those of one rank overlap, so a pipeline of any length waits once for each rank.
//! Deletions can add [a few more waits](super::schedule).

use super::Command;

/// The kinds of request, from those that locks guard to those that release locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// A script, or a write of several keys.
    Compound,
    /// A transaction's commands on one key.
    Group,
    /// A transaction's only command on its key.
    InTransaction,
    /// A deletion of several keys, or a transaction's commands that end with a deletion.
    CompoundDeletion,
    DeletionInTransaction,
    /// Any other request. If it only reads, only those on its keys wait for it.
    #[default]
    Plain,
    /// A write only if its key is absent has this rank besides its own. Reads wait for it.
    Lock,
    /// A deletion of one key or of its members, outside a transaction. The schedule gives it this rank.
    Deletion,
}

impl Rank {
    /// How many ranks others wait for.
    pub(super) const LEADING: usize = Self::Deletion as usize;
}

/// A set of ranks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranks(u8);

impl Ranks {
    pub(super) const NONE: Self = Self(0);

    pub(super) const fn of(rank: Rank) -> Self {
        Self(1 << rank as u8)
    }

    #[inline]
    pub(super) fn below(rank: Rank) -> Self {
        Self((1 << rank as u8) - 1)
    }

    #[inline]
    pub(super) fn with(self, rank: Rank) -> Self {
        Self(self.0 | 1 << rank as u8)
    }

    #[inline]
    pub(super) fn without(self, rank: Rank) -> Self {
        Self(self.0 & !(1 << rank as u8))
    }

    #[inline]
    pub(super) fn contains(self, rank: Rank) -> bool {
        self == self.with(rank)
    }

    #[inline]
    pub(super) fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// A request's place among those on other keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Order {
    pub rank: Rank,
    pub deletes: bool,
}

impl Order {
    /// The order of a script, or of a write of several keys.
    pub fn compound(deletes: bool) -> Self {
        let rank = match deletes {
            true => Rank::CompoundDeletion,
            false => Rank::Compound,
        };
        Self { rank, deletes }
    }

    /// The order of a command of this request. A protocol has to name only the deletions that an action hides.
    #[inline]
    pub(super) fn of(self, command: &Command<'_>) -> Self {
        let deletes = self.deletes || self.rank == Rank::Plain && command.action.deletes();
        Self { deletes, ..self }.ranked()
    }

    /// The same order, in which a plain request that deletes has the rank of a deletion.
    #[inline]
    pub(super) fn ranked(self) -> Self {
        let rank = match self.rank {
            Rank::Plain if self.deletes => Rank::Deletion,
            rank => rank,
        };
        Self { rank, ..self }
    }
}
