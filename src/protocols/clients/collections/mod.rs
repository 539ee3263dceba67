//! Hashes, lists, sets and sorted sets as values.
//!
//! A collection is one item. An [attribute](Attributes::collection) names its [`Kind`], and the
//! store and the cluster treat it like any other value. It is never empty.
//!
//! | file | |
//! |---|---|
//! | [`collection`] | reads either form |
//! | [`packed`] | the flat form, which is stored |
//! | [`rope`] | the form for many commands in one write |
//! | [`editor`] | makes the next value from the current one |
//! | [`patch`] | what it makes of a rope instead |
//! | [`score`] | the scores of sorted sets |
//! | [`entry`] | the hashes of .NET's cache, which are stored as strings |

pub mod collection;
pub mod editor;
pub mod entry;
pub mod packed;
pub mod patch;
pub mod rope;
pub mod score;

pub use collection::Collection;
pub use editor::{Editor, Value};
pub use entry::Entry;
pub use packed::Element;
pub use rope::Rope;
pub use score::Score;

use crate::store::Attributes;

/// The first [`PROTOCOL`](crate::cluster::membership::PROTOCOL) with collections. Older nodes keep
/// the attribute, but take the value for a string.
pub const KNOWS_COLLECTIONS: u8 = 8;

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

/// The type of an item, as Redis names it.
pub fn type_name(attributes: Attributes<'_>, value: &[u8]) -> &'static str {
    match attributes.collection() {
        Some(number) => Kind::of_number(number).map_or("unknown", Kind::name),
        None if Entry::of(value).is_some() => Kind::Hash.name(),
        None => "string",
    }
}

/// The name that [`type_name`] returns for the type with this name, in any case.
pub fn known_type(name: &[u8]) -> Option<&'static str> {
    let mut names = Kind::ALL.map(Kind::name).into_iter().chain(["string"]);
    names.find(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

#[cfg(test)]
mod tests;
