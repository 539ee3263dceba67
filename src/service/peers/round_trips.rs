//! The round trips of one connection to a peer, and the two things that follow from them. Pure.
//!
//! **The window.** A frame costs as much CPU as several operations in it. If the peer is near, a late
//! answer means that it is busy, and a second frame would only make both smaller. If it is far, a frame
//! that waits for the one before it loses a round trip. So the window follows the *shortest* recent round
//! trip, which load leaves alone.
//!
//! **Nudges.** TCP finds a lost packet by those that arrive after it, and otherwise waits 200 ms. So an empty
//! frame follows one that is late. It shows a lost request to the peer's kernel, and its answer shows a
//! lost answer to ours.

use std::time::{Duration, Instant};

/// The window has a frame for each such time in the shortest round trip.
const FRAME_SPACING: Duration = Duration::from_micros(250);
const WINDOW_MAX: usize = 8;
/// A round trip counts as recent for one or two such periods.
const PERIOD: Duration = Duration::from_secs(1);

/// How much later than twice the shortest round trip the first nudge comes.
const NUDGE_SLACK_MIN: Duration = Duration::from_millis(1);
const NUDGE_SLACK_MAX: Duration = Duration::from_millis(10);
/// So many nudges follow one frame, each after twice as long.
const NUDGES_MAX: u32 = 5;

#[derive(Clone, Copy, Debug, Default)]
pub struct RoundTrips(Option<Measured>);

#[derive(Clone, Copy, Debug)]
struct Measured {
    /// SRTT and RTTVAR of RFC 6298.
    smoothed: Duration,
    variation: Duration,
    /// Of this period and the last.
    shortest: [Duration; 2],
    period_end: Instant,
}

impl Measured {
    fn shortest(&self) -> Duration {
        self.shortest[0].min(self.shortest[1])
    }
}

impl RoundTrips {
    pub fn add(&mut self, took: Duration, now: Instant) {
        let known = self.0.get_or_insert_with(|| Measured {
            smoothed: took,
            variation: took / 2,
            shortest: [took; 2],
            period_end: now + PERIOD,
        });
        if now >= known.period_end {
            (known.shortest, known.period_end) = ([took, known.shortest[0]], now + PERIOD);
        }
        known.shortest[0] = known.shortest[0].min(took);
        known.variation = (3 * known.variation + known.smoothed.abs_diff(took)) / 4;
        known.smoothed = (7 * known.smoothed + took) / 8;
    }

    /// The moving average; `None` before the first answer.
    pub fn smoothed(&self) -> Option<Duration> {
        self.0.map(|known| known.smoothed)
    }

    /// How many frames may be in flight.
    pub fn window(&self) -> usize {
        let spacings = |known: Measured| known.shortest().div_duration_f32(FRAME_SPACING) as usize;
        self.0.map_or(1, spacings).clamp(1, WINDOW_MAX)
    }

    /// How long after the last write a nudge is due, if so many have followed the last frame.
    pub fn nudge_after(&self, nudges: u32) -> Option<Duration> {
        let first = self.0.map_or(NUDGE_SLACK_MAX, |known| {
            let twice = 2 * known.shortest();
            let usual = known.smoothed + 4 * known.variation + NUDGE_SLACK_MIN;
            usual.clamp(twice + NUDGE_SLACK_MIN, twice + NUDGE_SLACK_MAX)
        });
        (nudges < NUDGES_MAX).then(|| first * (1 << nudges))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Round trips of so many microseconds, ten in a second.
    fn measured(micros: impl IntoIterator<Item = u64>) -> RoundTrips {
        let (mut round_trips, mut now) = (RoundTrips::default(), Instant::now());
        for took in micros {
            round_trips.add(Duration::from_micros(took), now);
            now += PERIOD / 10;
        }
        round_trips
    }

    #[test]
    fn the_window_follows_distance_and_not_load() {
        assert_eq!(measured([]).window(), 1);
        assert_eq!(measured([60, 5_000, 9_000, 5_000]).window(), 1);
        assert_eq!(measured([1_100, 5_000]).window(), 4);
        assert_eq!(measured([20_000]).window(), WINDOW_MAX);
    }

    #[test]
    fn the_window_forgets_a_former_distance() {
        assert_eq!(measured([60].into_iter().chain([1_100; 20])).window(), 4);
    }

    #[test]
    fn nudges_back_off_and_end() {
        let steady = measured([1_000; 50]);
        let waits = (0..).map_while(|nudges| steady.nudge_after(nudges));
        assert!(waits.eq([3, 6, 12, 24, 48].map(Duration::from_millis)));
    }

    #[test]
    fn one_late_answer_delays_the_next_nudge_little() {
        let wait = measured([1_000, 200_000]).nudge_after(0);
        assert_eq!(wait, Some(Duration::from_millis(12)));
    }
}
