//! Anti-entropy for a partition with more keys than one step may scan.
//!
//! A *sweep* halves the partition until each span is equal on both nodes, or small enough to
//! exchange. Tables have digests, so halving scans nothing, and few differences cost few steps.
//!
//! **The floor** belongs to the whole partition, and the peer's rises meanwhile. So it is adopted
//! after the last span, and until then tombstones stand in for it.
//!
//! - An owner adopts the lowest that it saw. Every span was fetched under that floor or a later one.
//! - A new holder needs the highest: the peer may have forgotten an acknowledged write just before
//!   its span came up. And an item that this floor denies may have arrived in a span that was done.
//!   So if its floor rose, it sweeps once more. No such item can arrive then.

use super::serve::HANDED_ITEMS_MAX;
use crate::clock::Version;
use crate::hash::PartitionId;
use crate::mutation::{Mutation, planted};
use crate::store::{POSITIONS_PER_PARTITION, Span};

/// The most keys of a span that is not halved.
pub const SPAN_KEYS_MAX: usize = HANDED_ITEMS_MAX;

/// What has come of a span or a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    /// The peer's floor, to adopt.
    pub(super) floor: Version,
    /// Whether the peer holds the partition.
    pub(super) holding: bool,
    /// Whether the peer may lack an item.
    pub(super) wants: bool,
    /// Whether this node refused an item.
    pub(super) refused: bool,
}

impl Outcome {
    /// Both nodes have the same items.
    pub(super) fn same(holding: bool, floor: Version) -> Self {
        Self {
            floor,
            holding,
            wants: false,
            refused: false,
        }
    }
}

#[derive(Debug)]
struct Sweep {
    partition: PartitionId,
    /// How many positions are not done yet.
    left: u32,
    /// Over all spans so far, with the peer's lowest floor.
    outcome: Outcome,
    highest_floor: Version,
    /// This node's floor when the sweep began.
    own_floor: Version,
    /// [`Retired::last_write`](crate::cluster::replica::retired::Retired::last_write) when the sweep began.
    last_write: Option<u64>,
}

/// The sweeps of one session.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    open: Vec<Sweep>,
    /// The partitions whose first sweep has raised the floor.
    repeated: Vec<PartitionId>,
}

impl Sweeps {
    pub(super) fn begin(
        &mut self,
        partition: PartitionId,
        own_floor: Version,
        last_write: Option<u64>,
    ) {
        debug_assert!(self.open.iter().all(|sweep| sweep.partition != partition));
        self.open.push(Sweep {
            partition,
            left: POSITIONS_PER_PARTITION,
            outcome: Outcome {
                floor: Version::MAX,
                holding: true,
                wants: false,
                refused: false,
            },
            highest_floor: Version::ZERO,
            own_floor,
            last_write,
        });
    }

    /// Records a floor that the peer has reported.
    pub(super) fn note_floor(&mut self, partition: PartitionId, floor: Version) {
        if let Some(sweep) = self.open.iter_mut().find(|one| one.partition == partition) {
            sweep.outcome.floor = floor.min(sweep.outcome.floor);
            sweep.highest_floor = floor.max(sweep.highest_floor);
        }
    }

    /// Records that a span is done. If its partition is done too, returns the outcome of that, and
    /// whether it is final. Otherwise the partition must be compared again under the adopted floor.
    pub(super) fn finish(
        &mut self,
        span: Span,
        outcome: Outcome,
        is_missing: bool,
        last_write: Option<u64>,
    ) -> Option<(Outcome, bool)> {
        if span.is_whole() {
            return Some((outcome, true));
        }
        let partition = span.partition();
        self.note_floor(partition, outcome.floor);
        let at = self.open.iter().position(|one| one.partition == partition);
        debug_assert!(at.is_some(), "a span without a sweep");
        let sweep = &mut self.open[at?];
        sweep.outcome.holding &= outcome.holding;
        sweep.outcome.wants |= outcome.wants || last_write != sweep.last_write;
        sweep.outcome.refused |= outcome.refused;
        sweep.left -= span.width();
        if sweep.left > 0 {
            return None;
        }
        let mut sweep = self.open.swap_remove(at?);
        let inherits = is_missing && !self.repeated.contains(&partition);
        if inherits && !planted(Mutation::InheritFirstFloor) {
            sweep.outcome.floor = sweep.highest_floor;
        }
        let repeats = inherits && sweep.outcome.floor > sweep.own_floor;
        self.repeated.extend(repeats.then_some(partition));
        Some((sweep.outcome, !repeats || planted(Mutation::SweepOnce)))
    }
}
