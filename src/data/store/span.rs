//! Places and ranges in the order of key hashes.
//!
//! One hash tag can put any number of keys into a partition. Work on a partition therefore goes
//! span by span, and resumes at a position. Both mean the same on every node and at any time.

use crate::hash::{KeyHash, PARTITION_COUNT, PartitionId};

/// The bits of a position within its partition. With the partition's they make 31, so a cursor
/// fits any client's integers.
const OFFSET_BITS: u32 = 19;

/// How many positions a partition has.
pub const POSITIONS_PER_PARTITION: u32 = 1 << OFFSET_BITS;

/// The top bits of a key's hash: its partition, and an offset in that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(u32);

impl Position {
    /// The start of the first partition.
    pub const START: Self = Self(0);

    /// After every key.
    pub const END: Self = Self((PARTITION_COUNT as u32) << OFFSET_BITS);

    /// The position of the keys with this hash.
    #[inline]
    pub fn of(hash: KeyHash) -> Self {
        Self((hash.0 >> (u64::BITS - Self::END.0.ilog2())) as u32)
    }

    /// The start of the partition numbered `index`; the end if there is none.
    pub fn of_partition(index: usize) -> Self {
        Self((index.min(PARTITION_COUNT) as u32) << OFFSET_BITS)
    }

    /// The inverse of [`Position::cursor`]; the end if the number is too large.
    pub fn of_cursor(cursor: usize) -> Self {
        match u32::try_from(cursor / PARTITION_COUNT) {
            Ok(offset @ ..POSITIONS_PER_PARTITION) => {
                Self(Self::of_partition(cursor % PARTITION_COUNT).0 + offset)
            }
            _ => Self::END,
        }
    }

    /// The number that clients see; `None` at the end. The start of a partition has its number.
    pub fn cursor(self) -> Option<usize> {
        Some(self.partition()?.index() + PARTITION_COUNT * self.offset() as usize)
    }

    /// `None` at the end.
    pub fn partition(self) -> Option<PartitionId> {
        PartitionId::new(self.partition_index())
    }

    /// The number of its partition; [`PARTITION_COUNT`] at the end.
    pub fn partition_index(self) -> usize {
        (self.0 >> OFFSET_BITS) as usize
    }

    /// How far it is from the start of its partition.
    #[inline]
    pub fn offset(self) -> u32 {
        self.0 % POSITIONS_PER_PARTITION
    }

    /// The position at `offset` in its partition, which wraps around. The end stays the end.
    #[must_use]
    pub fn at_offset(self, offset: u32) -> Self {
        Self(self.0 - self.offset() + offset % POSITIONS_PER_PARTITION).min(Self::END)
    }

    /// The share of all positions that come before it.
    pub fn share(self) -> f64 {
        f64::from(self.0) / f64::from(Self::END.0)
    }
}

/// Consecutive positions of one partition; at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    partition: PartitionId,
    start: u32,
    end: u32,
}

impl From<PartitionId> for Span {
    #[inline]
    fn from(partition: PartitionId) -> Self {
        Self {
            partition,
            start: 0,
            end: POSITIONS_PER_PARTITION,
        }
    }
}

impl Span {
    /// `None` if there are no such offsets.
    pub fn new(partition: PartitionId, offsets: std::ops::Range<u32>) -> Option<Self> {
        let (start, end) = (offsets.start, offsets.end);
        (start < end && end <= POSITIONS_PER_PARTITION).then_some(Self {
            partition,
            start,
            end,
        })
    }

    pub fn partition(self) -> PartitionId {
        self.partition
    }

    /// The offsets of its positions.
    pub fn offsets(self) -> std::ops::Range<u32> {
        self.start..self.end
    }

    /// How many positions it has.
    pub fn width(self) -> u32 {
        self.end - self.start
    }

    /// Whether it is all of its partition.
    pub fn is_whole(self) -> bool {
        self.width() == POSITIONS_PER_PARTITION
    }

    /// Its first position.
    pub fn start(self) -> Position {
        Position(Position::of_partition(self.partition.index()).0 + self.start)
    }

    /// The first position after it.
    pub fn end(self) -> Position {
        Position(Position::of_partition(self.partition.index()).0 + self.end)
    }

    #[inline]
    pub fn contains(self, hash: KeyHash) -> bool {
        hash.partition() == self.partition && self.offsets().contains(&Position::of(hash).offset())
    }

    /// `None` for a single position.
    pub fn halves(self) -> Option<[Self; 2]> {
        let middle = self.start + self.width() / 2;
        let lower = Self::new(self.partition, self.start..middle)?;
        Some([lower, Self::new(self.partition, middle..self.end)?])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_partitions_or_fit_31_bits() {
        assert_eq!(Position::of_partition(4095).cursor(), Some(4095));
        assert_eq!(Position::END.cursor(), None);
        let last = Position::of(KeyHash(u64::MAX));
        assert_eq!(last.cursor(), Some(i32::MAX as usize));
        assert_eq!(Position::of_cursor(1 << 31), Position::END);
        let within = Position::of(KeyHash(0x0123_4567_89AB_CDEF));
        assert_eq!(within.partition_index(), 0x012);
        assert_eq!(Position::of_cursor(within.cursor().unwrap()), within);
    }
}
