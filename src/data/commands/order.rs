//! Which writes of a connection wait for earlier requests on *other* keys.
//!
//! Programs pipeline a script or a transaction, and then release the lock that guards it. So a write waits
//! for the earlier requests of a lower [`Rank`]. Those of one rank overlap, so a pipeline of any length
//! waits at most once for each rank.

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
    /// Any other request. Only those on its keys wait for it.
    #[default]
    Plain,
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
}
