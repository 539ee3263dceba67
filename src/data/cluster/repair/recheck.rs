//! Compares the partitions that differ again, before a session scans them.
//!
//! Healthy owners differ all the time: they forget at different moments, and writes and expiries reach
//! them moments apart. A scan for that would cost as much as the store is large. So a *recheck* leaves
//! floors and overdue tombstones out of the digests, and is repeated after a pause. If the live items
//! are the same, the peer adopts this node's floor.

use crate::clock::SteadyMs;
use crate::hash::PartitionId;

/// How often a session rechecks a partition.
const ROUNDS_MAX: u8 = 4;

/// The pause between two rechecks is 1/N of the sync interval, and at most a tick of the timing wheel.
const PAUSE_SHARE: u64 = 64;
const PAUSE_MS_MAX: u64 = 256;

/// The rechecks of one session.
#[derive(Debug, Default)]
pub(super) struct Rechecks {
    /// The partitions for the next round.
    waiting: Vec<PartitionId>,
    /// How many rounds have begun.
    rounds: u8,
}

impl Rechecks {
    /// Whether the session's comparisons are rechecks by now.
    pub(super) fn have_begun(&self) -> bool {
        self.rounds > 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Keeps a partition for the next round. Returns false if there is none: an urgent session makes
    /// no pause.
    pub(super) fn add(&mut self, partition: PartitionId, is_urgent: bool) -> bool {
        let has_next = self.rounds < if is_urgent { 1 } else { ROUNDS_MAX };
        self.waiting.extend(has_next.then_some(partition));
        has_next
    }

    /// Begins the next round, if it is due, and returns its partitions.
    pub(super) fn take_due(
        &mut self,
        answered: SteadyMs,
        now: SteadyMs,
        interval_ms: u64,
    ) -> Vec<PartitionId> {
        let pause_ms = PAUSE_MS_MAX.min(interval_ms / PAUSE_SHARE);
        if self.is_empty() || self.have_begun() && now.since(answered) < pause_ms {
            return Vec::new();
        }
        self.rounds += 1;
        std::mem::take(&mut self.waiting)
    }
}
