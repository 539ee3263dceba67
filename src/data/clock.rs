//! Time as the cache sees it. Nothing here reads a clock: callers in the shell read it and
//! pass it down.
//!
//! Three kinds of time are never mixed:
//!
//! | kind | what it is | used for |
//! |---|---|---|
//! | cluster time | the [`UnixMs`] that all members agree on ([`crate::cluster::membership`]); independent of wall clocks once a node has joined | versions, expiry, the age of tombstones |
//! | duration | [`SteadyMs`], from a [`SteadyClock`] | timeouts, intervals |
//! | calendar time | this machine's wall clock | display, certificates, identity tokens |
//!
//! So a wrong wall clock affects only the last row.
//!
//! A [`Version`] is a hybrid logical clock timestamp (Kulkarni et al., "Logical Physical Clocks",
//! 2014): milliseconds since 2020-01-01 UTC in the high bits and a counter below. It fits in 53
//! bits because JavaScript clients parse it as a number. Each stamp of a [`HybridClock`] is greater
//! than every version it has stamped or observed. Conditional writes have odd versions, so any node
//! can recognise them. Versions may run ahead of cluster time. One that is more than
//! [`VERSION_AHEAD_MS_MAX`] ahead is refused: it must be corrupt, and would exhaust the 53 bits.

/// Milliseconds since the Unix epoch, UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnixMs(pub u64);

/// 2020-01-01T00:00:00Z, where versions start counting. They end in 2089.
const VERSION_EPOCH: UnixMs = UnixMs(1_577_836_800_000);
const COUNTER_BITS: u32 = 12;

const YEAR_MS: u64 = 365 * 24 * 60 * 60 * 1000;

/// How far a version may be ahead of cluster time. Exceeds the skew between any two merging
/// clusters, however wrong their founders' clocks were ([`FOUNDED_AT_MAX`]).
pub const VERSION_AHEAD_MS_MAX: u64 = 31 * YEAR_MS;

/// The latest wall clock time accepted when founding a cluster (2050). Leaves decades of versions.
pub const FOUNDED_AT_MAX: UnixMs = UnixMs(VERSION_EPOCH.0 + 30 * YEAR_MS);

/// When a value was written, comparable across nodes: larger is newer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(u64);

impl Version {
    /// Older than every stamp.
    pub const ZERO: Self = Self(0);

    /// The largest version: the largest integer a JavaScript number holds exactly.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// `None` when `raw` does not fit 53 bits.
    #[inline]
    pub fn new(raw: u64) -> Option<Self> {
        (raw <= Self::MAX.0).then_some(Self(raw))
    }

    pub fn later(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms << COUNTER_BITS).min(Self::MAX.0))
    }

    /// Whether this version is plausible at cluster time `now`.
    #[inline]
    pub fn is_credible(self, now: UnixMs) -> bool {
        self <= Self::at(now).later(VERSION_AHEAD_MS_MAX)
    }

    /// The first version of the millisecond `at`, clamped to what 53 bits hold.
    pub fn at(at: UnixMs) -> Self {
        let ms =
            at.0.saturating_sub(VERSION_EPOCH.0)
                .min(Self::MAX.0 >> COUNTER_BITS);
        Self(ms << COUNTER_BITS)
    }

    #[inline]
    pub fn get(self) -> u64 {
        self.0
    }

    pub fn stamped_at(self) -> UnixMs {
        UnixMs(VERSION_EPOCH.0 + (self.0 >> COUNTER_BITS))
    }

    #[inline]
    pub fn is_conditional(self) -> bool {
        self.0 & 1 == 1
    }

    /// Rounds up to an odd version, as used by conditional writes.
    pub fn conditional(self) -> Self {
        Self(self.0 | 1)
    }

    /// Saturates at the first version.
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Saturates at [`Version::MAX`].
    pub fn next(self) -> Self {
        Self((self.0 + 1).min(Self::MAX.0))
    }
}

/// The node, and the boot of that node, that stamped a version. Breaks ties between versions.
///
/// The top 24 bits are a hash of the node's id, so all nodes order origins alike without agreeing
/// on a numbering. The low 8 bits distinguish boots: a restarted node may stamp a version it used
/// before, and one (version, origin) must never identify two writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin(pub u32);

const BOOT_BITS: u32 = 8;

impl Origin {
    /// The origin of a denial: a tombstone that stands for whatever an owner has forgotten up to its
    /// version. It outranks every node.
    pub const DENIAL: Self = Self(u32::MAX - 2);
    /// The origin of the tombstone by which an owner reports a cleared key.
    pub const CLEAR: Self = Self(u32::MAX);

    /// The origin of a doubt: a denial of a kept value that another owner still has.
    pub const DOUBT: Self = Self(u32::MAX - 1);

    pub fn of(node_id: &str, boot: u8) -> Self {
        let origin = NodeHash::of(node_id).0 << BOOT_BITS | u32::from(boot);
        Self(origin.min(Self::DENIAL.0 - 1))
    }

    /// What one core of this process stamps on the keys of its other cores. Their clocks give the same versions.
    #[must_use]
    pub fn of_core(self, core: usize) -> Self {
        let other_boot = 1 + core as u32 % u32::from(u8::MAX);
        Self((self.0 ^ other_boot).min(Self::DENIAL.0 - 1))
    }

    /// The node, without the boot number.
    pub fn node(self) -> NodeHash {
        NodeHash(self.0 >> BOOT_BITS)
    }
}

/// The 24 bits of an [`Origin`] that stand for a node's id. Shown in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeHash(u32);

impl NodeHash {
    pub fn of(node_id: &str) -> Self {
        let hash = xxhash_rust::xxh3::xxh3_64(node_id.as_bytes()) as u32;
        Self(hash & (u32::MAX >> BOOT_BITS))
    }
}

impl std::fmt::Display for NodeHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:06x}", self.0)
    }
}

/// Stamps versions for one core.
///
/// The core that owns a partition stamps all its writes, so a key's stamps are unique on a node and
/// cores need not share a clock.
///
/// Nodes that have observed the same version would continue from it in step, and stamp equal ones. So each
/// skips to its own residue class, as far as that does not make versions run away from the time. Nodes
/// that share a class at least start their counters at different offsets.
#[derive(Debug)]
pub struct HybridClock {
    last: Version,
    /// Where the counter begins in each millisecond.
    first: u64,
    class: u64,
    /// A power of two, so that nodes which disagree on it still differ in their classes.
    classes: u64,
    /// The time, as a version, up to which this clock has spent its allowance of skipped versions.
    spent_until: u64,
}

/// More classes would leave each node too few versions: with 16, a core that writes 128 times per
/// millisecond uses them up as fast as time passes.
const CLASSES_MAX: usize = 16;

/// Up to this lead, as after a clear, every stamp is in its class.
const DIVIDED_MS: u64 = 2_000;

/// For how long a clock can save up its allowance.
const SAVED_MS: u64 = 32;

const VERSIONS_PER_MS: u64 = 1 << COUNTER_BITS;

impl HybridClock {
    /// The newest version that was stamped or observed.
    pub fn newest(&self) -> Version {
        self.last
    }

    /// Creates a clock whose counter starts in the lowest quarter, at an offset set by `origin`.
    pub fn new(origin: Origin) -> Self {
        let first = u64::from(origin.0 >> BOOT_BITS) % (1 << (COUNTER_BITS - 2));
        Self {
            last: Version::default(),
            first: first & !1,
            class: 0,
            classes: 1,
            spent_until: 0,
        }
    }

    /// Sets this node's index among `count` nodes.
    pub fn set_number(&mut self, number: usize, count: usize) {
        self.classes = count.next_power_of_two().min(CLASSES_MAX) as u64;
        self.class = number as u64 % self.classes;
    }

    /// Returns a version greater than any stamped or observed, and not before `now`.
    #[inline]
    pub fn stamp(&mut self, now: UnixMs) -> Version {
        let time = Version::at(now).0;
        let next = self.next_at(time);
        // An even version shares its class with the following odd (conditional) one.
        let own = self.own_block(next, 2);
        // The second half of a millisecond is left to a busy core.
        let skips = own < time + VERSIONS_PER_MS / 2
            || next >= time + VERSIONS_PER_MS
                && (own <= time + DIVIDED_MS * VERSIONS_PER_MS || self.spend(own - next, time));
        self.last = Version(if skips { own } else { next }).min(Version::MAX);
        self.last
    }

    /// Leaves `count` versions unused below the next stamp, if possible where no other node leaves as many.
    pub fn leave_gap(&mut self, count: u64, now: UnixMs) {
        let time = Version::at(now).0;
        let next = self.next_at(time);
        let width = (count + 2 * self.classes).next_power_of_two();
        // The next versions are where the single stamps of other nodes fall.
        let block = (count > 0).then(|| self.own_block(next + 2 * width, width));
        let mut end = next + count;
        for start in block.into_iter().chain([next]) {
            let own = self.own_block(start + count, 2);
            if own < time + VERSIONS_PER_MS * 3 / 4
                || next >= time + VERSIONS_PER_MS && self.spend(own - end, time)
            {
                end = own;
                break;
            }
        }
        self.last = Version(end - 1).min(Version::MAX);
    }

    /// The lowest even version that may be stamped.
    #[inline]
    fn next_at(&self, time: u64) -> u64 {
        ((self.last.0 + 2) & !1).max(time + self.first)
    }

    /// Where this node's next block begins, if the classes take turns with blocks of `width` versions.
    #[inline]
    fn own_block(&self, from: u64, width: u64) -> u64 {
        from + ((self.class * width).wrapping_sub(from) & (self.classes * width - 1))
    }

    /// Whether the allowance covers so many skipped versions. Those of all classes are half of what time adds.
    fn spend(&mut self, skipped: u64, time: u64) -> bool {
        let limit = time + SAVED_MS * VERSIONS_PER_MS;
        self.spent_until = self.spent_until.clamp(time, limit);
        let until = self.spent_until + skipped * 2 * self.classes;
        if until <= limit {
            self.spent_until = until;
        }
        until <= limit
    }

    /// Like [`HybridClock::stamp`], for a conditional write.
    pub fn stamp_conditional(&mut self, now: UnixMs) -> Version {
        self.last = self.stamp(now).conditional();
        self.last
    }

    /// Learns of a version stamped elsewhere: later stamps will be greater.
    pub fn observe(&mut self, seen: Version) {
        self.last = self.last.max(seen);
    }
}

/// Elapsed milliseconds on a [`SteadyClock`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SteadyMs(pub u64);

impl SteadyMs {
    #[must_use]
    pub fn later(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A monotonic clock derived from the caller's clock readings. It ignores backward steps and caps
/// forward jumps at `step_max_ms`, so a clock correction or a paused process neither fires all
/// timeouts at once nor stalls them.
#[derive(Clone, Debug)]
pub struct SteadyClock {
    told: UnixMs,
    passed: SteadyMs,
    step_max_ms: u64,
}

impl SteadyClock {
    pub fn new(now: UnixMs, step_max_ms: u64) -> Self {
        Self {
            told: now,
            passed: SteadyMs(0),
            step_max_ms,
        }
    }

    /// Advances to the clock reading `now`. Returns the total elapsed time.
    pub fn advance(&mut self, now: UnixMs) -> SteadyMs {
        let passed = now.0.saturating_sub(self.told.0).min(self.step_max_ms);
        self.told = now;
        self.passed = self.passed.later(passed);
        self.passed
    }

    /// The last clock reading passed in.
    pub fn told(&self) -> UnixMs {
        self.told
    }

    /// How much time has passed.
    #[inline]
    pub fn now(&self) -> SteadyMs {
        self.passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = Origin(0x0123_4567);

    #[test]
    fn steps_back_and_leaps_of_the_wall_do_not_count() {
        let mut clock = SteadyClock::new(UnixMs(1_000), 100);
        assert_eq!(clock.advance(UnixMs(1_020)), SteadyMs(20));
        assert_eq!(clock.advance(UnixMs(500)), SteadyMs(20));
        assert_eq!(clock.advance(UnixMs(510)), SteadyMs(30));
        assert_eq!(clock.advance(UnixMs(90_000)), SteadyMs(130));
    }

    #[test]
    fn nodes_count_from_different_places_and_never_leave_the_millisecond() {
        let now = UnixMs(1_800_000_000_123);
        let stamps = [1, 2, 3].map(|boot| {
            let id = format!("node-{boot}");
            HybridClock::new(Origin::of(&id, boot)).stamp(now)
        });
        assert!(stamps.iter().all(|stamp| stamp.stamped_at() == now));
        assert_ne!(stamps[0], stamps[1]);
        assert_ne!(stamps[1], stamps[2]);
    }

    #[test]
    fn stamps_grow_when_the_wall_stands_still_or_steps_back() {
        let mut clock = HybridClock::new(ORIGIN);
        let first = clock.stamp(UnixMs(1_800_000_000_000));
        let second = clock.stamp(UnixMs(1_800_000_000_000));
        let third = clock.stamp(UnixMs(1_700_000_000_000));
        assert!(first < second && second < third);
    }

    #[test]
    fn a_version_tells_whether_its_write_was_conditional() {
        let mut clock = HybridClock::new(ORIGIN);
        let now = UnixMs(1_800_000_000_000);
        let mut last = Version::ZERO;
        for conditional in [false, true, true, false, false, true] {
            let stamp = match conditional {
                true => clock.stamp_conditional(now),
                false => clock.stamp(now),
            };
            assert_eq!(stamp.is_conditional(), conditional);
            assert!(stamp > last);
            last = stamp;
        }
    }

    #[test]
    fn a_stamp_is_greater_than_anything_observed() {
        let mut clock = HybridClock::new(ORIGIN);
        let seen = Version::at(UnixMs(1_900_000_000_000));
        clock.observe(seen);
        assert!(clock.stamp(UnixMs(1_800_000_000_000)) > seen);
    }

    #[test]
    fn nodes_that_have_observed_the_same_version_ahead_of_the_time_never_stamp_equal_ones() {
        const AHEAD_MS: u64 = 1_500;
        let began = UnixMs(1_800_000_000_000);
        let mark = Version::at(began).later(AHEAD_MS);
        let mut clocks = [0, 1, 2].map(|number| {
            let mut clock = HybridClock::new(Origin::of(&format!("node-{number}"), 0));
            clock.set_number(number, 3);
            clock.observe(mark);
            clock
        });
        let (mut stamps, mut seed) = (std::collections::HashSet::new(), 1);
        for ms in 0..AHEAD_MS {
            let now = UnixMs(began.0 + ms);
            for _ in 0..20 {
                seed = crate::hash::splitmix64(seed);
                let (from, to) = (seed as usize % 3, (seed >> 8) as usize % 3);
                let stamp = match seed >> 16 & 1 {
                    0 => clocks[from].stamp(now),
                    _ => clocks[from].stamp_conditional(now),
                };
                assert!(stamps.insert(stamp), "{stamp:?} after {ms} ms");
                if seed >> 17 & 1 == 0 {
                    clocks[to].observe(stamp);
                }
            }
        }
        // Time catches up, however much was written.
        let later = UnixMs(began.0 + AHEAD_MS + DIVIDED_MS);
        let caught_up = clocks.iter_mut().map(|clock| clock.stamp(later));
        assert!(
            caught_up
                .into_iter()
                .all(|stamp| stamp.stamped_at() == later)
        );
    }

    #[test]
    fn one_that_stamps_faster_than_time_passes_does_not_run_away() {
        let mut clock = HybridClock::new(ORIGIN);
        clock.set_number(1, CLASSES_MAX);
        let now = UnixMs(1_800_000_000_000);
        let last = (0..300_000).map(|_| clock.stamp(now)).last().unwrap();
        assert!(last < Version::at(now).later(DIVIDED_MS + 100));
    }

    #[test]
    fn nodes_that_continue_from_one_version_stay_out_of_each_others_gaps() {
        let now = UnixMs(1_800_000_000_000);
        for lead_ms in [0, 1, 2 * DIVIDED_MS] {
            for (count, gap) in [(3, 0), (3, 1), (3, 50), (12, 0), (12, 9)] {
                let mut stamps = Vec::from_iter((0..count).map(|number| {
                    let mut clock = HybridClock::new(ORIGIN);
                    clock.set_number(number, count);
                    clock.observe(Version(Version::at(now).later(lead_ms).0 + 1_100));
                    clock.leave_gap(gap, now);
                    clock.stamp(now).0
                }));
                stamps.sort_unstable();
                assert!(stamps.is_sorted_by(|a, b| a + gap < *b), "{stamps:?}");
            }
        }
    }

    #[test]
    fn a_busy_clock_stays_in_its_millisecond() {
        for (stamps, gap) in [(1_000, None), (300, Some(9))] {
            let mut clock = HybridClock::new(ORIGIN);
            clock.set_number(1, CLASSES_MAX);
            let now = UnixMs(1_800_000_000_000);
            for number in 0..stamps {
                if let Some(gap) = gap.filter(|gap| number % (gap + 1) == *gap) {
                    clock.leave_gap(gap, now);
                }
                assert_eq!(clock.stamp(now).stamped_at(), now);
            }
        }
    }

    #[test]
    fn time_catches_up_with_clocks_that_leave_gaps() {
        let began = UnixMs(1_800_000_000_000);
        let mut clocks = Vec::from_iter((0..CLASSES_MAX).rev().map(|number| {
            let mut clock = HybridClock::new(ORIGIN);
            clock.set_number(number, CLASSES_MAX);
            clock
        }));
        let mut last = Version::at(began).later(2 * DIVIDED_MS);
        assert!((began.0..began.0 + 8 * DIVIDED_MS).map(UnixMs).any(|now| {
            for clock in &mut clocks {
                clock.observe(last);
                clock.leave_gap(9, now);
                last = clock.stamp(now);
            }
            last.stamped_at() == now
        }));
    }

    #[test]
    fn a_version_tells_its_millisecond() {
        let now = UnixMs(1_800_000_000_123);
        assert_eq!(HybridClock::new(ORIGIN).stamp(now).stamped_at(), now);
    }

    #[test]
    fn an_origin_names_its_node_in_each_of_its_lives() {
        let node = NodeHash::of("node-1");
        assert_eq!(Origin::of("node-1", 0).node(), node);
        assert_eq!(Origin::of("node-1", 255).node(), node);
        assert_ne!(Origin::of("node-2", 0).node(), node);
        assert_eq!(Origin(0x0012_AB07).node().to_string(), "0012ab");
    }

    #[test]
    fn versions_fit_a_javascript_number() {
        assert!(Version::at(UnixMs(u64::MAX)) <= Version::MAX);
        assert_eq!(Version::MAX.next(), Version::MAX);
        assert_eq!(Version::new(1 << 53), None);
    }
}
