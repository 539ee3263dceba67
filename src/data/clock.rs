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
/// cores need not share a clock. Each node starts its counter at a different offset, so two nodes
/// writing a key in the same millisecond rarely stamp the same version.
///
/// Offsets do not help while versions run ahead of the clock, as they do after a clear: all nodes
/// continue from the same version. Each node then uses only its own residue class, one version in
/// [`CLASSES`].
#[derive(Debug)]
pub struct HybridClock {
    last: Version,
    /// Where the counter begins in each millisecond.
    first: u64,
    /// This node's residue class for versions ahead of the clock.
    class: u64,
}

/// The number of residue classes. More would leave each node too few versions: with 16, a core that
/// writes 128 times per millisecond uses them up as fast as time passes.
const CLASSES: u64 = 16;

/// Beyond this lead, classes are ignored, so that a fast writer's versions do not run away.
const DIVIDED_MS: u64 = 2_000;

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
        }
    }

    /// Sets this node's index in the cluster. Indexes should be distinct modulo [`CLASSES`].
    pub fn set_number(&mut self, number: usize) {
        self.class = number as u64 % CLASSES;
    }

    /// Returns a version greater than any stamped or observed, and not before `now`.
    #[inline]
    pub fn stamp(&mut self, now: UnixMs) -> Version {
        let time = Version::at(now);
        let first = Version((time.0 + self.first).min(Version::MAX.0));
        let mut next = self.last.next().max(first);
        if next >= time.later(1) {
            next = self.own_from(next, time);
        }
        self.last = Version((next.0 + (next.0 & 1)).min(Version::MAX.0));
        self.last
    }

    /// Rounds `next` up to this node's class, unless that is over `DIVIDED_MS` ahead of `time`.
    fn own_from(&self, next: Version, time: Version) -> Version {
        // An even version shares its class with the following odd (conditional) one.
        let pair = next.0.div_ceil(2);
        let own = 2 * (pair + (self.class + CLASSES - pair % CLASSES) % CLASSES);
        match own <= time.later(DIVIDED_MS).0 {
            true => Version(own),
            false => next,
        }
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
            clock.set_number(number);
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
        let now = UnixMs(1_800_000_000_000);
        let last = (0..300_000).map(|_| clock.stamp(now)).last().unwrap();
        assert!(last < Version::at(now).later(DIVIDED_MS + 100));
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
