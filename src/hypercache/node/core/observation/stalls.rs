//! Measures which work stalls a core, and for how long.
//!
//! A running task blocks its core's other tasks, I/O and timers. Work that may be slow is therefore
//! timed as a *piece*, from one yield point to the next. Both wall time and CPU time are recorded;
//! the difference went to other processes or the hypervisor.
//!
//! **Cost.** Where the clock is read anyway (a pipeline, a returning batch), a piece costs one
//! comparison against the lower of [`SUSPICIOUS`] and the longest piece of its kind. Only longer
//! pieces are examined. Reading the thread's CPU clock is a system call, so it happens only at the
//! end of suspicious pieces and the start of rare ones.
//!
//! **Precision.** CPU time is exact if the CPU clock was read at the start. Otherwise it is the
//! wall time minus the thread's run queue wait since the last reading, at most one cluster tick (20
//! ms) ago. On a busy machine this can underestimate.
//!
//! A nested piece counts towards both. Handshakes, accepts and kernel I/O are not attributed; their
//! delays appear in `stall_max`, which measures timer lag.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::telemetry::work::{LONG, Work, WorkCounters};

/// Of a piece of work that takes longer, the CPU time is read at its end.
pub(super) const SUSPICIOUS: Duration = Duration::from_micros(250);

/// Half of the time for which the longest piece is remembered.
const PERIOD: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Length {
    pub(super) wall: Duration,
    pub(super) cpu: Duration,
}

impl Length {
    /// A piece took `wall`, and its thread's CPU time grew by at least `thread_cpu` meanwhile.
    pub(super) fn of(wall: Duration, thread_cpu: Duration) -> Self {
        let cpu = wall.min(thread_cpu);
        Self { wall, cpu }
    }

    /// The larger of both, each for itself.
    fn max(self, other: Self) -> Self {
        Self {
            wall: self.wall.max(other.wall),
            cpu: self.cpu.max(other.cpu),
        }
    }
}

/// The longest of the last minute, or a little less.
#[derive(Debug, Default)]
struct Longest {
    latest: Cell<Length>,
    /// Of the period before.
    before: Cell<Length>,
}

impl Longest {
    fn add(&self, length: Length) {
        self.latest.set(self.latest.get().max(length));
    }

    fn get(&self) -> Length {
        self.latest.get().max(self.before.get())
    }

    fn begin_period(&self) {
        self.before.set(self.latest.take());
    }
}

#[derive(Debug)]
pub(super) struct StallWatch {
    /// When the current period began.
    since: Cell<Instant>,
    /// How late timers were.
    late: Longest,
    kinds: [Kind; Work::ALL.len()],
}

#[derive(Debug, Default)]
struct Kind {
    /// Pieces that take longer are recorded.
    noted_from: Cell<Duration>,
    longest: Longest,
}

impl StallWatch {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            since: Cell::new(now),
            late: Longest::default(),
            kinds: Default::default(),
        }
    }

    /// Records how late a timer was, and returns the worst of the last minute.
    pub(super) fn note_late(&self, late: Duration) -> Duration {
        self.late.add(Length::of(late, late));
        self.late.get().wall
    }

    /// Whether a piece that took so long is to be recorded.
    #[inline]
    pub(super) fn is_notable(&self, work: Work, wall: Duration) -> bool {
        wall > self.kinds[work as usize].noted_from.get()
    }

    pub(super) fn note(&self, work: Work, length: Length, counters: &WorkCounters) {
        let kind = &self.kinds[work as usize];
        kind.longest.add(length);
        let latest = kind.longest.latest.get();
        kind.noted_from.set(latest.wall.min(SUSPICIOUS));
        let cells = counters.of(work);
        for ((bound, _), cell) in LONG.iter().zip(&cells.long) {
            cell.add(u64::from(length.cpu > *bound));
        }
        self.publish(work, counters);
    }

    /// Each half minute, forgets what is older than the last one.
    pub(super) fn tick(&self, now: Instant, counters: &WorkCounters) {
        if now.saturating_duration_since(self.since.get()) < PERIOD {
            return;
        }
        self.since.set(now);
        self.late.begin_period();
        for work in Work::ALL {
            let kind = &self.kinds[work as usize];
            kind.longest.begin_period();
            kind.noted_from.set(Duration::ZERO);
            self.publish(work, counters);
        }
    }

    fn publish(&self, work: Work, counters: &WorkCounters) {
        let longest = self.kinds[work as usize].longest.get();
        let cells = counters.of(work);
        cells.longest_us.set(longest.wall.as_micros() as u64);
        cells.longest_cpu_us.set(longest.cpu.as_micros() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn note(watch: &StallWatch, counters: &WorkCounters, work: Work, length: Length) {
        if watch.is_notable(work, length.wall) {
            watch.note(work, length, counters);
        }
    }

    fn ran(length: Duration) -> Length {
        Length::of(length, length)
    }

    fn shown(counters: &WorkCounters, work: Work) -> (u64, u64, [u64; LONG.len()]) {
        let cells = counters.of(work);
        let long = cells.long.each_ref().map(|cell| cell.get());
        (cells.longest_us.get(), cells.longest_cpu_us.get(), long)
    }

    #[test]
    fn the_longest_piece_of_each_kind_is_shown() {
        let (watch, counters) = (StallWatch::new(Instant::now()), WorkCounters::default());
        for took in [3, 7, 5] {
            note(&watch, &counters, Work::Expire, ran(ms(took)));
        }
        note(
            &watch,
            &counters,
            Work::Requests,
            ran(Duration::from_micros(40)),
        );
        assert_eq!(
            shown(&counters, Work::Expire),
            (7_000, 7_000, [3, 3, 1, 0, 0])
        );
        assert_eq!(shown(&counters, Work::Requests), (40, 40, [0; LONG.len()]));
        assert_eq!(shown(&counters, Work::Clear), (0, 0, [0; LONG.len()]));
    }

    #[test]
    fn every_piece_that_is_long_is_counted_though_a_longer_one_was_before() {
        let (watch, counters) = (StallWatch::new(Instant::now()), WorkCounters::default());
        for took in [200, 3, 12, 1] {
            note(&watch, &counters, Work::Mailbox, ran(ms(took)));
        }
        assert_eq!(shown(&counters, Work::Mailbox).2, [3, 3, 2, 2, 1]);
    }

    #[test]
    fn a_piece_that_waited_for_the_cpu_is_long_but_not_by_its_own_doing() {
        let (watch, counters) = (StallWatch::new(Instant::now()), WorkCounters::default());
        let waited = Length::of(ms(30), Duration::from_micros(300));
        note(&watch, &counters, Work::Peers, waited);
        assert_eq!(
            shown(&counters, Work::Peers),
            (30_000, 300, [0; LONG.len()])
        );
    }

    #[test]
    fn no_piece_has_more_of_the_cpu_than_it_took() {
        let length = Length::of(ms(3), ms(19));
        assert_eq!((length.wall, length.cpu), (ms(3), ms(3)));
    }

    #[test]
    fn pieces_shorter_than_the_longest_are_not_looked_at() {
        let (watch, counters) = (StallWatch::new(Instant::now()), WorkCounters::default());
        note(
            &watch,
            &counters,
            Work::Requests,
            ran(Duration::from_micros(200)),
        );
        assert!(!watch.is_notable(Work::Requests, Duration::from_micros(150)));
        assert!(watch.is_notable(Work::Requests, Duration::from_micros(201)));
        note(&watch, &counters, Work::Requests, ran(ms(50)));
        assert!(!watch.is_notable(Work::Requests, SUSPICIOUS));
        assert!(
            watch.is_notable(Work::Requests, ms(2)),
            "it is to be counted"
        );
    }

    #[test]
    fn a_long_piece_is_forgotten_after_a_minute() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let (watch, counters) = (StallWatch::new(start), WorkCounters::default());
        note(&watch, &counters, Work::View, ran(ms(9)));
        watch.tick(at(31), &counters);
        note(&watch, &counters, Work::View, ran(ms(4)));
        assert_eq!(shown(&counters, Work::View).0, 9_000);
        watch.tick(at(40), &counters);
        assert_eq!(
            shown(&counters, Work::View).0,
            9_000,
            "the period is not over"
        );
        watch.tick(at(62), &counters);
        assert_eq!(shown(&counters, Work::View).0, 4_000);
        watch.tick(at(93), &counters);
        assert_eq!(shown(&counters, Work::View).0, 0);
    }

    #[test]
    fn a_late_timer_is_forgotten_after_a_minute() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let (watch, counters) = (StallWatch::new(start), WorkCounters::default());
        assert_eq!(watch.note_late(ms(50)), ms(50));
        watch.tick(at(35), &counters);
        assert_eq!(watch.note_late(ms(5)), ms(50));
        watch.tick(at(66), &counters);
        assert_eq!(watch.note_late(ms(1)), ms(5));
    }
}
