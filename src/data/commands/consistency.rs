//! Consistency levels: how many owners must answer before the client gets its response.

use std::fmt;

/// How many owners must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Any one owner.
    One,
    /// More than half of the owners.
    Quorum,
    /// The default for reads, on a node that lacks its read lease. It needs a quorum, unless that lease returns meanwhile.
    Unleased,
    /// Every owner.
    All,
    /// A read sees everything that was acknowledged before it began, and everything that an earlier
    /// read of this level has seen, conditional writes included. For writes it is the same as
    /// `Quorum`.
    Linearizable,
}

impl Consistency {
    /// How many of the `owners` must answer.
    #[inline]
    pub fn needed(self, owners: usize) -> usize {
        match self {
            Self::One => 1,
            Self::Quorum | Self::Unleased | Self::Linearizable => owners / 2 + 1,
            Self::All => owners,
        }
    }

    /// Parses a level's name, ignoring case.
    pub fn parse(text: &[u8]) -> Option<Self> {
        [Self::One, Self::Quorum, Self::All, Self::Linearizable]
            .into_iter()
            .find(|level| level.name().as_bytes().eq_ignore_ascii_case(text))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::One => "ONE",
            Self::Quorum | Self::Unleased => "QUORUM",
            Self::All => "ALL",
            Self::Linearizable => "LINEARIZABLE",
        }
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_quorums_always_meet() {
        for owners in 1..=16 {
            assert!(2 * Consistency::Quorum.needed(owners) > owners);
            assert!(Consistency::Quorum.needed(owners) <= owners);
        }
    }

    #[test]
    fn levels_are_read_in_either_case() {
        assert_eq!(Consistency::parse(b"quorum"), Some(Consistency::Quorum));
        assert_eq!(Consistency::parse(b"ALL"), Some(Consistency::All));
        let linearizable = Consistency::parse(b"Linearizable");
        assert_eq!(linearizable, Some(Consistency::Linearizable));
        assert_eq!(Consistency::parse(b"two"), None);
    }
}
