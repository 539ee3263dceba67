//! Times the rounds that apply clears and marks to the items, and knows how far they are.

mod deferral;

use super::span::Position;
use crate::clock::UnixMs;
use deferral::Deferral;
pub(super) use deferral::{SAMPLE_FINDS_MIN, SAMPLE_ITEMS};

/// The pause after a round, as a multiple of its duration. Bounds the cost of frequent marks.
const REST_PER_ROUND: u64 = 16;

/// The longest pause between rounds.
const REST_MS_MAX: u64 = 60_000;

/// While the tag log is in use, marks never stop coming. Rounds for tags then begin only this often,
/// and at the same cluster time on all replicas, whose digests differ until all have had theirs.
const PERIOD_MS_MAX: u64 = 15_000;

/// The fewest such periods in the life of a tombstone. A mark cannot expire before its round.
const PERIODS_PER_TOMBSTONE: u64 = 16;

/// Which items a change of the marks can concern.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope {
    Tagged,
    Any,
}

/// Background passes over all partitions that apply clears and marks.
#[derive(Debug, Default)]
pub struct Sweeper {
    /// Where the current round goes on; `None` between rounds.
    next: Option<Position>,
    /// When the current or last round began.
    began: UnixMs,
    /// The earliest start of the next round.
    rests_until: UnixMs,
    /// The same if only tag marks wait for it.
    tags_wait_until: UnixMs,
    /// Makes tag marks wait longer while rounds find little.
    deferral: Deferral,
    /// Whether a clear, or a mark of something other than a tag, waits for it.
    is_urgent: bool,
    /// Arrival time of the oldest clear or mark that the current round applies.
    covers: Option<UnixMs>,
    /// Arrival time of the oldest clear or mark waiting for the next round.
    waits: Option<UnixMs>,
}

impl Sweeper {
    /// Whether [`Shard::clear_step`](super::Shard::clear_step) has work at `now`.
    pub fn is_clearing(&self, now: UnixMs) -> bool {
        self.next.is_some() || self.is_due(now)
    }

    /// Arrival time of the oldest clear or mark that is not yet applied to every item.
    pub fn removing_since(&self) -> Option<UnixMs> {
        self.covers.or(self.waits)
    }

    /// Whether a clear or a mark waits for the next round.
    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        self.waits.is_some()
    }

    /// Where the current round goes on; `None` between rounds.
    pub(super) fn position(&self) -> Option<Position> {
        self.next
    }

    pub(super) fn deferral(&self) -> &Deferral {
        &self.deferral
    }

    pub(super) fn deferral_mut(&mut self) -> &mut Deferral {
        &mut self.deferral
    }

    /// Asks for a round, because a clear or a mark has arrived.
    pub(super) fn request(&mut self, scope: Scope, now: UnixMs) {
        match scope {
            Scope::Tagged => self.deferral.note_mark(),
            Scope::Any => self.is_urgent = true,
        }
        self.waits.get_or_insert(now);
    }

    /// Lets the next round begin without a pause.
    pub(super) fn end_rest(&mut self) {
        self.rests_until = UnixMs(0);
    }

    fn is_due(&self, now: UnixMs) -> bool {
        self.next.is_none()
            && self.waits.is_some()
            && now >= self.rests_until
            && (self.is_urgent || now >= self.tags_wait_until && !self.deferral.holds(now))
    }

    /// Returns whether a round has begun.
    pub(super) fn begin_if_due(&mut self, now: UnixMs) -> bool {
        let is_due = self.is_due(now);
        if is_due {
            self.deferral = Deferral::new(now.0.saturating_sub(self.began.0));
            (self.next, self.began) = (Some(Position::START), now);
            (self.covers, self.is_urgent) = (self.waits.take(), false);
        }
        is_due
    }

    /// Moves on to `next`. Returns false at the end, where the caller must [`Self::finish`] the round.
    pub(super) fn go_on(&mut self, next: Position) -> bool {
        self.next = Some(next).filter(|next| *next < Position::END);
        self.next.is_some()
    }

    /// Ends a round over so many items, and sets the earliest start of the next.
    pub(super) fn finish(
        &mut self,
        now: UnixMs,
        items: usize,
        mark_life_ms: u64,
        uses_tag_log: bool,
    ) {
        let period_ms = match uses_tag_log {
            true => (mark_life_ms / PERIODS_PER_TOMBSTONE).clamp(1, PERIOD_MS_MAX),
            false => 1,
        };
        self.covers = None;
        let took_ms = now.0.saturating_sub(self.began.0);
        self.rests_until = UnixMs(now.0 + REST_MS_MAX.min(REST_PER_ROUND * took_ms));
        self.tags_wait_until = UnixMs(self.rests_until.0.next_multiple_of(period_ms));
        self.deferral.begin(self.began, items, mark_life_ms);
    }
}
