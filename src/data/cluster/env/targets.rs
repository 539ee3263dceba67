//! The owners that a write goes to, and the quorums that they form.

use super::owner_set::OwnerSet;
use crate::cluster::placement::OWNERS_MAX;
use crate::cluster::view::{NodeIx, View};
use crate::commands::{Consistency, Outcome};
use crate::hash::PartitionId;
use crate::store::ValueView;

// The position of an empty set is just past the end of the list.
const _: () = assert!(2 * OWNERS_MAX == OwnerSet::CAPACITY);

/// A write's target owners, copied from the view, and the quorums they form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Targets {
    /// The owners that serve reads come first.
    pub list: [NodeIx; 2 * OWNERS_MAX],
    pub len: usize,
    /// The owners that serve reads.
    pub reading: OwnerSet,
    /// The owners in a rebalance's other roster; empty if equal to `reading`.
    pub also: OwnerSet,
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
            let bit = targets.add(owner);
            targets.also |= bit;
        }
        if targets.also == targets.reading {
            targets.also = OwnerSet::NONE;
        }
        targets
    }

    /// Adds an owner if it is not listed yet, and returns its bit.
    pub fn add(&mut self, owner: NodeIx) -> OwnerSet {
        let bit = self.bit(owner);
        if bit.any() || self.len == self.list.len() {
            return bit;
        }
        self.list[self.len] = owner;
        self.len += 1;
        OwnerSet::only(self.len - 1)
    }

    pub fn bit(&self, owner: NodeIx) -> OwnerSet {
        let position = self.as_slice().iter().position(|known| *known == owner);
        position.map_or(OwnerSet::NONE, OwnerSet::only)
    }

    pub fn as_slice(&self) -> &[NodeIx] {
        &self.list[..self.len]
    }

    /// All owners.
    pub fn all(&self) -> OwnerSet {
        OwnerSet::before(self.len)
    }

    /// The owners in a set, each with its bit.
    #[inline]
    pub fn among(&self, whom: OwnerSet) -> impl Iterator<Item = (OwnerSet, NodeIx)> {
        let mut left = whom & self.all();
        std::iter::from_fn(move || {
            let owner = *self.list.get(left.position())?;
            let bit = left.first();
            left &= !bit;
            Some((bit, owner))
        })
    }

    /// The owners in `whom` that are `wanted`.
    pub fn filter(&self, whom: OwnerSet, wanted: impl Fn(NodeIx) -> bool) -> OwnerSet {
        let owners = self.among(whom).filter(|&(_, owner)| wanted(owner));
        owners.fold(OwnerSet::NONE, |bits, (bit, _)| bits | bit)
    }

    /// The owners that are also in `whom`, a set of other targets.
    pub fn select(&self, other: &Self, whom: OwnerSet) -> OwnerSet {
        self.filter(self.all(), |owner| (other.bit(owner) & whom).any())
    }

    /// The owners that serve reads, primary first.
    pub fn readers(&self) -> &[NodeIx] {
        &self.list[..self.reading.len()]
    }

    /// Whether the owners in `stored` satisfy `level`. Those in `held` also hold the partition.
    pub fn suffice(&self, level: Consistency, stored: OwnerSet, held: OwnerSet) -> bool {
        if level == Consistency::One {
            return stored.any();
        }
        let enough = |owners: OwnerSet, counted: OwnerSet| {
            let of = owners.len();
            (owners & counted).len() >= level.needed(of)
                // Each of two owners has every acknowledged write, so the other may still be copying.
                || of == 2 && owners & stored == owners && (owners & counted).any()
        };
        let also = if self.joint { stored } else { held };
        enough(self.reading, held) && (self.also.is_empty() || enough(self.also, also))
    }

    /// The outcome of an operation that has done nothing.
    pub fn none_reached(&self, level: Consistency) -> Outcome<ValueView<'static>> {
        self.shortage(level, OwnerSet::NONE, OwnerSet::NONE)
    }

    /// The `TooFewOwners` outcome for the first roster that lacks a quorum.
    pub fn shortage(
        &self,
        level: Consistency,
        stored: OwnerSet,
        held: OwnerSet,
    ) -> Outcome<ValueView<'static>> {
        let count = |of: OwnerSet, have: OwnerSet| {
            let needed = level.needed(of.len());
            ((of & have).len(), needed)
        };
        let (reached, needed) = match count(self.reading, held) {
            (reached, needed) if reached >= needed && self.also.any() => {
                count(self.also, if self.joint { stored } else { held })
            }
            shortage => shortage,
        };
        Outcome::TooFewOwners { reached, needed }
    }
}
