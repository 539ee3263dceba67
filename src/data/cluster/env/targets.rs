//! The owners that a write goes to, and the quorums that they form.

use crate::cluster::placement::OWNERS_MAX;
use crate::cluster::view::{NodeIx, View};
use crate::commands::{Consistency, Outcome};
use crate::hash::PartitionId;
use crate::store::ValueView;

// A bitmask has one bit for each place in the list, so an empty one points just past its end.
const _: () = assert!(2 * OWNERS_MAX == u32::BITS as usize);

/// A write's target owners, copied from the view, and the quorums they form.
#[derive(Clone, Copy, Debug, Default)]
pub struct Targets {
    /// The owners that serve reads come first.
    pub list: [NodeIx; 2 * OWNERS_MAX],
    pub len: usize,
    /// Bitmask of the owners that serve reads.
    pub reading: u32,
    /// Bitmask of the owners in a rebalance's other roster; 0 if equal to `reading`.
    pub also: u32,
    /// Whether `also` serves no reads yet, so its owners count without holding the partition.
    pub joint: bool,
}

impl Targets {
    #[inline]
    pub fn of(view: &View, partition: PartitionId) -> Self {
        let mut targets = Self {
            joint: view.stage().reads_old(),
            ..Self::default()
        };
        // A roster names each owner once.
        for (place, &owner) in targets.list[..OWNERS_MAX]
            .iter_mut()
            .zip(view.owners(partition))
        {
            *place = owner;
            targets.len += 1;
        }
        targets.reading = targets.all();
        for &owner in view.owners_also(partition).unwrap_or_default() {
            targets.also |= targets.add(owner);
        }
        if targets.also == targets.reading {
            targets.also = 0;
        }
        targets
    }

    /// Adds an owner if it is not listed yet, and returns its bit.
    pub fn add(&mut self, owner: NodeIx) -> u32 {
        let bit = self.bit(owner);
        if bit != 0 || self.len == self.list.len() {
            return bit;
        }
        self.list[self.len] = owner;
        self.len += 1;
        1 << (self.len - 1)
    }

    pub fn bit(&self, owner: NodeIx) -> u32 {
        let position = self.as_slice().iter().position(|known| *known == owner);
        position.map_or(0, |position| 1 << position)
    }

    pub fn as_slice(&self) -> &[NodeIx] {
        &self.list[..self.len]
    }

    /// Bitmask of all owners.
    pub fn all(&self) -> u32 {
        (1_u64 << self.len).wrapping_sub(1) as u32
    }

    /// The owners in a bitmask, each with its bit.
    #[inline]
    pub fn among(&self, whom: u32) -> impl Iterator<Item = (u32, NodeIx)> {
        let mut left = whom & self.all();
        std::iter::from_fn(move || {
            let owner = *self.list.get(left.trailing_zeros() as usize)?;
            let bit = left & left.wrapping_neg();
            left ^= bit;
            Some((bit, owner))
        })
    }

    /// The bitmask of the owners in `whom` that are `wanted`.
    pub fn filter(&self, whom: u32, wanted: impl Fn(NodeIx) -> bool) -> u32 {
        let owners = self.among(whom).filter(|&(_, owner)| wanted(owner));
        owners.fold(0, |bits, (bit, _)| bits | bit)
    }

    /// The owners that serve reads, primary first.
    pub fn readers(&self) -> &[NodeIx] {
        &self.list[..self.reading.trailing_ones() as usize]
    }

    /// Whether the owners in `stored` satisfy `level`. Those in `held` also hold the partition.
    pub fn suffice(&self, level: Consistency, stored: u32, held: u32) -> bool {
        if level == Consistency::One {
            return stored != 0;
        }
        let enough = |owners: u32, counted: u32, of: u32| {
            (owners & counted).count_ones() as usize >= level.needed(of as usize)
                // Each of two owners has every acknowledged write, so the other may still be copying.
                || of == 2 && owners & stored == owners && owners & counted != 0
        };
        let also = if self.joint { stored } else { held };
        enough(self.reading, held, self.reading.trailing_ones())
            && (self.also == 0 || enough(self.also, also, self.also.count_ones()))
    }

    /// The `TooFewOwners` outcome for the first roster that lacks a quorum.
    pub fn shortage(
        &self,
        level: Consistency,
        stored: u32,
        held: u32,
    ) -> Outcome<ValueView<'static>> {
        let count = |of: u32, have: u32| {
            let needed = level.needed(of.count_ones() as usize);
            ((of & have).count_ones() as usize, needed)
        };
        let (reached, needed) = match count(self.reading, held) {
            (reached, needed) if reached >= needed && self.also != 0 => {
                count(self.also, if self.joint { stored } else { held })
            }
            shortage => shortage,
        };
        Outcome::TooFewOwners { reached, needed }
    }
}
