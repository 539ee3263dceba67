//! How fast one peer answers this core's client operations.
//!
//! A peer is *slow* once a frame takes several times as long as is usual among all peers. The
//! comparison is relative, so under overload, when every peer takes longer, none is slow.

use crate::clock::SteadyMs;

/// No frame counts as late before this.
const LATE_MS_MIN: u64 = 10;
/// A frame is late after this many usual round trips.
const LATE_ROUND_TRIPS: u64 = 4;
/// How long a peer stays slow after a late frame. A node under a CPU quota is prompt for part of
/// every period, and must not be trusted again each time.
const SLOW_MS: u64 = 5_000;
/// A new round trip makes up 1/N of the moving average.
const SMOOTHING: u64 = 16;

/// The round trips to one peer.
#[derive(Debug, Default)]
pub(super) struct Latency {
    /// When the frame in flight was sent.
    sent: Option<SteadyMs>,
    /// The moving average in milliseconds, times [`SMOOTHING`]; `None` before the first answer.
    average: Option<u64>,
    slow_until: SteadyMs,
    /// Whether the frame in flight is late.
    is_stalled: bool,
}

impl Latency {
    pub(super) fn sent(&mut self, now: SteadyMs) {
        self.sent = Some(now);
    }

    /// Records the answer to the frame in flight, or its failure.
    pub(super) fn ended(&mut self, now: SteadyMs, late_ms: u64) {
        self.check(now, late_ms);
        self.is_stalled = false;
        if let Some(sent) = self.sent.take() {
            let took = now.since(sent);
            let average = self.average.unwrap_or(took * SMOOTHING);
            self.average = Some(average - average.div_ceil(SMOOTHING) + took);
        }
    }

    /// Marks the peer as slow if its frame in flight is late. Returns whether it is.
    pub(super) fn check(&mut self, now: SteadyMs, late_ms: u64) -> bool {
        let is_late = self.sent.is_some_and(|sent| now.since(sent) > late_ms);
        self.is_stalled = is_late;
        if is_late {
            self.note_late(now);
        }
        is_late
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
    scratch.clear();
    scratch.extend(peers.filter_map(|peer| peer.average));
    // The lower median: of two peers, the faster one sets the standard.
    let usual = match scratch.len() {
        0 => 0,
        len => *scratch.select_nth_unstable((len - 1) / 2).1,
    };
    LATE_MS_MIN.max(LATE_ROUND_TRIPS * usual / SMOOTHING)
}
