//! What kind of value an item is to [eviction](super::groups).

use super::attributes::Attributes;
use super::block::Block;

/// The kinds of value that a group counts apart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Expiring,
    Index,
    /// A list or a hash without a TTL.
    Collection,
    /// Any other value without a TTL.
    Persistent,
}

impl Class {
    #[inline(always)]
    pub(super) fn of(is_persistent: bool, attributes: Attributes<'_>) -> Self {
        match is_persistent {
            false => Self::Expiring,
            true if !attributes.is_collection() => Self::Persistent,
            true if attributes.is_set() => Self::Index,
            true => Self::Collection,
        }
    }

    #[inline(always)]
    pub(super) fn of_block(block: &Block) -> Self {
        match block.is_persistent() {
            false => Self::Expiring,
            true => Self::of(true, block.attributes()),
        }
    }
}
