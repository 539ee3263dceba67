//! Defers the rounds for tag marks while they find little.
//!
//! Tags have no index, so a round looks at every item, however few are marked. Each round therefore
//! sets the period of the next from what it has found. The period grows with the shard, and the
//! looks per second do not, until the life of a mark limits it.
//!
//! A deferral ends early if a sample finds many marked items, if evictions show a need for their
//! memory, or if something else needs the round ([`Deferral::end`]).

use std::cell::Cell;

use crate::clock::UnixMs;

/// The pace of rounds that find nothing.
const LOOKS_PER_MS: u64 = 16;

/// How many further looks each marked item pays for.
const LOOKS_PER_FIND: u64 = 1024;

/// The shortest period, and the least time between two samples.
const PERIOD_MS_MIN: u64 = 1_000;

/// A period takes at most 1/N of a mark's life. After three quarters, the ledger renews all marks.
const LIFE_SHARE: u64 = 2;

/// How many items a sample has, and how many marked ones among them end a deferral.
pub(in crate::store) const SAMPLE_ITEMS: usize = 256;
pub(in crate::store) const SAMPLE_FINDS_MIN: usize = 4;

/// A deferral ends when this share of a group's memory has been evicted while marks wait.
const EVICTED_SHARE_MAX: f64 = 1.0 / 32.0;

/// What has happened since the last round began. See the module's comment.
#[derive(Debug, Default)]
pub(in crate::store) struct Deferral {
    /// The time in which the round's finds have gathered.
    gathered_ms: u64,
    finds: u64,
    until: UnixMs,
    is_ended: Cell<bool>,
    evicted_share: f64,
    has_unsampled_marks: bool,
    next_sample: UnixMs,
}

impl Deferral {
    /// For a round that begins so long after the one before.
    pub(super) fn new(gathered_ms: u64) -> Self {
        Self {
            gathered_ms,
            ..Self::default()
        }
    }

    pub(super) fn holds(&self, now: UnixMs) -> bool {
        now < self.until && !self.is_ended.get()
    }

    /// Defers the next round, at the end of one over so many items.
    pub(super) fn begin(&mut self, round_began: UnixMs, items: usize, mark_life_ms: u64) {
        let looks_per_ms = LOOKS_PER_MS + LOOKS_PER_FIND * self.finds / self.gathered_ms.max(1);
        // Digests differ until all replicas have had their rounds. Multiples of a power of two give
        // replicas of similar size the same times.
        let wanted_ms = (items as u64 / looks_per_ms).next_power_of_two();
        let period_ms = wanted_ms.min(1 << (mark_life_ms / LIFE_SHARE).max(1).ilog2());
        if period_ms >= PERIOD_MS_MIN {
            self.until = UnixMs((round_began.0 + 1).next_multiple_of(period_ms));
        }
    }

    /// Lets the next round begin, however little the current or last one finds.
    pub(in crate::store) fn end(&self) {
        self.is_ended.set(true);
    }

    pub(in crate::store) fn note_finds(&mut self, finds: usize) {
        self.finds += finds as u64;
    }

    pub(super) fn note_mark(&mut self) {
        self.has_unsampled_marks = true;
    }

    pub(in crate::store) fn note_eviction(&mut self, bytes: usize, group_bytes: usize) {
        self.evicted_share += bytes as f64 / group_bytes as f64;
        if self.evicted_share >= EVICTED_SHARE_MAX {
            self.end();
        }
    }

    /// Whether a sample is due. If so, the caller must take it.
    pub(in crate::store) fn take_due_sample(&mut self, now: UnixMs) -> bool {
        let is_due = self.has_unsampled_marks && self.holds(now) && now >= self.next_sample;
        if is_due {
            (self.has_unsampled_marks, self.next_sample) = (false, UnixMs(now.0 + PERIOD_MS_MIN));
        }
        is_due
    }
}
