//! The owners that a write goes to, and the quorums that they form.

use crate::cluster::placement::OWNERS_MAX;
use crate::cluster::view::{NodeIx, View};
use crate::commands::{Consistency, Outcome};
use crate::hash::PartitionId;
use crate::store::ValueView;

/// A write's target owners, copied from the view, and the quorums they form.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Targets {
    /// The owners that serve reads come first.
    pub(super) list: [NodeIx; 2 * OWNERS_MAX],
    pub(super) len: usize,
    /// Bitmask of the owners that serve reads.
    pub(super) reading: u32,
    /// Bitmask of the owners in a rebalance's other roster; 0 if equal to `reading`.
    pub(super) also: u32,
    /// Whether `also` serves no reads yet, so its owners count without holding the partition.
    pub(super) joint: bool,
}

impl Targets {
    pub(super) fn of(view: &View, partition: PartitionId) -> Self {
        let mut targets = Self {
            joint: view.stage().reads_old(),
            ..Self::default()
        };
        for &owner in view.owners(partition).iter().take(OWNERS_MAX) {
            targets.reading |= targets.add(owner);
        }
        for &owner in view.owners_also(partition).into_iter().flatten() {
            targets.also |= targets.add(owner);
        }
        if targets.also == targets.reading {
            targets.also = 0;
        }
        targets
    }

    /// Adds an owner if it is not listed yet, and returns its bit.
    pub(super) fn add(&mut self, owner: NodeIx) -> u32 {
        let bit = self.bit(owner);
        if bit != 0 || self.len == self.list.len() {
            return bit;
        }
        self.list[self.len] = owner;
        self.len += 1;
        1 << (self.len - 1)
    }

    pub(super) fn bit(&self, owner: NodeIx) -> u32 {
        let position = self.as_slice().iter().position(|known| *known == owner);
        position.map_or(0, |position| 1 << position)
    }

    pub(super) fn as_slice(&self) -> &[NodeIx] {
        &self.list[..self.len]
    }

    /// Bitmask of all owners.
    pub(super) fn all(&self) -> u32 {
        (1_u64 << self.len).wrapping_sub(1) as u32
    }

    /// The owners in a bitmask, each with its bit.
    pub(super) fn among(&self, whom: u32) -> impl Iterator<Item = (u32, NodeIx)> {
        let owners = self.as_slice().iter().enumerate();
        let owners = owners.map(|(position, &owner)| (1_u32 << position, owner));
        owners.filter(move |(bit, _)| whom & bit != 0)
    }

    /// The bitmask of the owners in `whom` that are `wanted`.
    pub(super) fn filter(&self, whom: u32, wanted: impl Fn(NodeIx) -> bool) -> u32 {
        let owners = self.among(whom).filter(|&(_, owner)| wanted(owner));
        owners.fold(0, |bits, (bit, _)| bits | bit)
    }

    /// The owners that serve reads, primary first.
    pub(super) fn readers(&self) -> &[NodeIx] {
        &self.list[..self.reading.count_ones() as usize]
    }

    /// Whether the owners in `stored` satisfy `level`. Those in `held` also hold the partition.
    pub(super) fn suffice(&self, level: Consistency, stored: u32, held: u32) -> bool {
        if level == Consistency::One {
            return stored != 0;
        }
        let enough = |of: u32, have: u32| {
            (of & have).count_ones() as usize >= level.needed(of.count_ones() as usize)
        };
        let also = if self.joint { stored } else { held };
        enough(self.reading, held) && (self.also == 0 || enough(self.also, also))
    }

    /// The `TooFewOwners` outcome for the first roster that lacks a quorum.
    pub(super) fn shortage(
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
