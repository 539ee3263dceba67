//! A clock that insertions drive, so that co-owners hear of a hot item again and again.
//!
//! An owner with more room than its co-owners never evicts, because their evictions make room for
//! it. Its items keep their standing, while the co-owners' lose theirs. So an item's state names the
//! epoch of its last use, and the first use in each epoch is reported.

use super::super::block::Block;

/// The bits of a state that [`Epoch::stamp`] leaves to the policy.
const POLICY_BITS: u32 = 3;

/// A full policy turns over in `PER_TURNOVER` epochs.
///
/// The default suits policies with a second chance, whose hand may pass an item in less than a
/// turnover.
#[derive(Default)]
pub(super) struct Epoch<const PER_TURNOVER: usize = 2> {
    number: u8,
    /// Items inserted in this epoch.
    inserted: usize,
}

impl<const PER_TURNOVER: usize> Epoch<PER_TURNOVER> {
    /// Counts an insertion into a policy that has `len` items.
    #[inline]
    pub(super) fn count_insertion(&mut self, len: usize) {
        self.inserted += 1;
        if self.inserted * PER_TURNOVER > len {
            (self.number, self.inserted) = (self.number.wrapping_add(1), 0);
        }
    }

    /// Takes back an insertion that has made no other item older.
    pub(super) fn uncount_insertion(&mut self) {
        self.inserted = self.inserted.saturating_sub(1);
    }

    #[inline]
    pub(super) fn number(&self) -> u8 {
        self.number
    }

    /// Gives an item this standing, and this epoch in the bits above it. Returns whether either is
    /// new to the item.
    #[inline]
    pub(super) fn stamp(&self, item: &mut Block, standing: u8) -> bool {
        debug_assert_eq!(standing >> POLICY_BITS, 0);
        let state = self.number << POLICY_BITS | standing;
        let is_new = item.state() != state;
        if is_new {
            item.set_state(state);
        }
        is_new
    }
}
