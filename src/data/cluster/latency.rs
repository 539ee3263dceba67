//! How fast one peer answers this core's client operations.
//!
//! A peer is *slow* once a frame takes several times as long as is usual among all peers. The
//! comparison is relative, so under overload, when every peer takes longer, none is slow.

use std::collections::VecDeque;

use crate::clock::SteadyMs;

/// No frame counts as late before this.
pub(super) const LATE_MS_MIN: u64 = 10;
/// A frame is late after this many usual round trips.
pub(super) const LATE_ROUND_TRIPS: u64 = 4;
/// How long a peer stays slow after a late frame. A node under a CPU quota is prompt for part of
/// every period, and must not be trusted again each time.
const SLOW_MS: u64 = 5_000;
/// A new round trip makes up 1/N of the moving average.
const SMOOTHING: u64 = 16;

/// A round trip counts as recent for one or two such periods.
const PEAK_PERIOD_MS: u64 = 1_000;

/// The round trips to one peer.
#[derive(Debug, Default)]
pub(super) struct Latency {
    /// When the frames in flight were sent, oldest first.
    sent: VecDeque<SteadyMs>,
    /// The moving average in milliseconds, times [`SMOOTHING`]; `None` before the first answer.
    average: Option<u64>,
    /// The longest round trips of this period and the last, those of frames in flight included.
    peaks: [u64; 2],
    period_end: SteadyMs,
    slow_until: SteadyMs,
    /// Whether a frame in flight is late.
    is_stalled: bool,
}

impl Latency {
    pub(super) fn sent(&mut self, now: SteadyMs) {
        self.sent.push_back(now);
    }

    /// Records the failure of all frames in flight.
    pub(super) fn failed(&mut self, now: SteadyMs, late_ms: u64) {
        let has_answered = self.average.is_some();
        self.sent.truncate(1);
        self.ended(now, late_ms);
        // On a core that has called no other peer, that one timeout would become the usual round trip.
        self.average.take_if(|_| !has_answered);
    }

    /// Records the answer to the oldest frame in flight.
    pub(super) fn ended(&mut self, now: SteadyMs, late_ms: u64) {
        self.check(now, late_ms);
        self.is_stalled = false;
        if let Some(sent) = self.sent.pop_front() {
            let took = now.since(sent);
            let average = self.average.unwrap_or(took * SMOOTHING);
            self.average = Some(average - average.div_ceil(SMOOTHING) + took);
        }
    }

    /// Marks the peer as slow if a frame in flight is late. Returns whether it is.
    pub(super) fn check(&mut self, now: SteadyMs, late_ms: u64) -> bool {
        if now >= self.period_end {
            self.peaks = [0, self.peaks[0]];
            self.period_end = now.later(PEAK_PERIOD_MS);
        }
        self.peaks[0] = self.peaks[0].max(self.in_flight_ms(now));
        let is_late = self.in_flight_ms(now) > late_ms;
        self.is_stalled = is_late;
        if is_late {
            self.note_late(now);
        }
        is_late
    }

    /// When the oldest frame in flight was sent.
    pub(super) fn oldest(&self) -> Option<SteadyMs> {
        self.sent.front().copied()
    }

    /// The age of the oldest frame in flight; 0 if there is none.
    pub(super) fn in_flight_ms(&self, now: SteadyMs) -> u64 {
        self.oldest().map_or(0, |sent| now.since(sent))
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(super) fn note_late(&mut self, now: SteadyMs) {
        self.slow_until = now.later(SLOW_MS);
    }

    #[inline]
    pub(super) fn is_slow(&self, now: SteadyMs) -> bool {
        now < self.slow_until
    }
}

/// After how many milliseconds a frame is late, given the round trips to all peers. `scratch` spares
/// an allocation.
pub(super) fn late_ms<'a>(peers: impl Iterator<Item = &'a Latency>, scratch: &mut Vec<u64>) -> u64 {
    let usual = lower_median(peers.filter_map(|peer| peer.average), scratch);
    LATE_MS_MIN.max(LATE_ROUND_TRIPS * usual / SMOOTHING)
}

/// The longest recent round trip that more than half of the peers have had.
pub(super) fn peak_ms<'a>(peers: impl Iterator<Item = &'a Latency>, scratch: &mut Vec<u64>) -> u64 {
    let used = peers.filter(|peer| peer.average.is_some());
    let peak_ms = lower_median(used.map(|peer| peer.peaks[0].max(peer.peaks[1])), scratch);
    // A single peer would be its own measure.
    if scratch.len() > 1 { peak_ms } else { 0 }
}

/// Of two peers, the faster one sets the standard.
fn lower_median(values: impl Iterator<Item = u64>, scratch: &mut Vec<u64>) -> u64 {
    scratch.clear();
    scratch.extend(values);
    match scratch.len() {
        0 => 0,
        len => *scratch.select_nth_unstable((len - 1) / 2).1,
    }
}
