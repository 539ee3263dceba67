//! Hashes, lists, sets and sorted sets as values.
//!
//! A collection is one item, and an attribute names its [`Kind`]. It is never empty.
//!
//! | file | |
//! |---|---|
//! | [`collection`] | reads either form |
//! | [`packed`] | the flat form: of small collections, snapshots and backups |
//! | [`rope`] | the form of large ones, with its `leaves` and its index of `names` |
//! | [`editor`] | makes the next value from the current one |
//! | [`patch`] | what it makes of a rope instead, and what travels to the owners |
//! | [`pages`] | the patches of large strings |
//! | `search` | finds many names at once |
//! | [`score`] | the scores of sorted sets |

pub mod collection;
pub mod editor;
mod leaves;
mod names;
pub mod packed;
pub mod pages;
pub mod patch;
pub mod rope;
pub mod score;
mod search;

pub use collection::Collection;
pub use editor::{Editor, Value};
pub use names::hash_of_name;
pub use packed::Element;
pub use rope::Rope;
pub use score::Score;
pub use search::{Finder, NameTable, first_mentions};

/// The type of a collection. The numbers are stored in items and in backup files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Hash = 1,
    List = 2,
    Set = 3,
    SortedSet = 4,
}

impl Kind {
    pub const ALL: [Self; 4] = [Self::Hash, Self::List, Self::Set, Self::SortedSet];

    pub fn of_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&kind| kind as u8 == number)
    }

    /// The name that Redis's TYPE returns.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
        }
    }

    /// Whether each element has a value beside its name.
    #[inline]
    pub fn has_values(self) -> bool {
        matches!(self, Self::Hash | Self::SortedSet)
    }
}

#[cfg(test)]
mod tests;
