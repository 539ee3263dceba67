//! What an [eviction policy](super::eviction) tells others about an item.

/// How much an item was used, on a scale that all policies share. It travels with the item to
/// other owners and into snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Heat(u8);

impl Heat {
    /// A new item, or one from a release that tells no heat.
    pub const UNKNOWN: Self = Self(0);
    pub(super) const MAX: Self = Self(7);

    /// The heat in the three lowest bits.
    pub fn from_bits(bits: u8) -> Self {
        Self(bits & Self::MAX.0)
    }

    /// The inverse of [`Heat::from_bits`].
    pub fn bits(self) -> u8 {
        self.0
    }

    /// Whether a policy that knows only two kinds of item counts this one as used.
    pub(super) fn is_hot(self) -> bool {
        self.0 > Self::MAX.0 / 2
    }
}
