//! How long ago a shard has stored an item, without a timestamp in the item.
//!
//! A version tells when a write was stamped, by another clock, and not when it has arrived. So a shard remembers the
//! lowest version that it has stored in each of a few recent periods. An item with a lower one came before.

use crate::clock::{UnixMs, Version};

/// The ages that are told apart.
const AGES_MS: [u64; 7] = [0, 3, 8, 32, 128, 1_024, 8_192];
const PERIODS: usize = AGES_MS.len() - 1;

/// A write that is so late is a repair. It would make all newer items look young.
const DELAY_MS_MAX: u64 = 60_000;

/// Two differences of whole milliseconds are compared, and each may be off by one.
const ROUNDING_MS: u64 = 2;

/// The least time for which an owner has had an item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Age(u8);

impl Age {
    pub const NEW: Self = Self(0);
    pub const OLDEST: Self = Self(PERIODS as u8);

    /// Three bits for peers. Zero stands for `None`.
    pub fn code(age: Option<Self>) -> u8 {
        age.map_or(0, |it| it.0 + 1)
    }

    pub fn from_code(code: u8) -> Option<Self> {
        code.checked_sub(1).map(Self)
    }

    /// For an owner of release 0.12.0, which tells no age.
    pub fn guess(version: Version, now: UnixMs) -> Self {
        match version.stamped_at().0 + AGES_MS[PERIODS] < now.0 {
            true => Self::OLDEST,
            false => Self::NEW,
        }
    }

    /// Whether an item that was read between `began` and `now` was surely stored before.
    pub fn predates(self, began: UnixMs, now: UnixMs) -> bool {
        AGES_MS[usize::from(self.0)] >= now.0.saturating_sub(began.0) + ROUNDING_MS
    }
}

/// The ages of all versions at one moment: for each period, the lowest version that may have been stored in it.
#[derive(Clone, Copy, Debug)]
pub struct Ages([Version; PERIODS]);

impl Ages {
    /// `None` stands for a key without an item or a tombstone.
    #[inline]
    pub fn of(&self, version: Option<Version>) -> Age {
        let last = version.and_then(|it| self.0.iter().rposition(|&lowest| it < lowest));
        match (version, last) {
            (None, _) => Age::OLDEST,
            (_, None) => Age::NEW,
            (_, Some(period)) => Age(period as u8 + 1),
        }
    }
}

/// The versions that a shard has lately stored.
#[derive(Debug)]
pub struct Arrivals {
    /// The latest time that it was told. A caller's time may be stale, so only a later one shows when a write had arrived.
    now: UnixMs,
    /// The lowest version since then.
    lowest: Version,
    /// For each period, when its present span began, and the lowest version in it.
    spans: [(UnixMs, Version); PERIODS],
    /// Covers those spans, the whole spans before them, and `lowest`.
    ages: Ages,
}

impl Default for Arrivals {
    fn default() -> Self {
        Self {
            now: UnixMs(0),
            lowest: Version::MAX,
            spans: [(UnixMs(0), Version::MAX); PERIODS],
            ages: Ages([Version::MAX; PERIODS]),
        }
    }
}

impl Arrivals {
    #[inline]
    pub(super) fn note(&mut self, version: Version, now: UnixMs) {
        self.advance(now);
        if version < self.lowest && version.stamped_at().0 + DELAY_MS_MAX > now.0 {
            self.lowest = version;
            self.ages.0 = self.ages.0.map(|it| it.min(version));
        }
    }

    #[inline]
    pub(super) fn ages(&mut self, now: UnixMs) -> Ages {
        self.advance(now);
        self.ages
    }

    #[inline]
    fn advance(&mut self, now: UnixMs) {
        if now > self.now {
            self.end_spans(now);
        }
    }

    #[inline(never)]
    fn end_spans(&mut self, now: UnixMs) {
        let lowest = std::mem::replace(&mut self.lowest, Version::MAX);
        self.now = now;
        for (period, (began, in_span)) in self.spans.iter_mut().enumerate() {
            *in_span = lowest.min(*in_span);
            if now.0 - began.0 >= AGES_MS[period + 1] {
                self.ages.0[period] = std::mem::replace(in_span, Version::MAX);
                *began = now;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::splitmix64;

    const START: u64 = 1_800_000_000_000;

    fn version(ms: u64) -> Version {
        Version::at(UnixMs(ms))
    }

    #[test]
    fn no_item_seems_older_than_it_is() {
        let (mut arrivals, mut stored, mut now) = (Arrivals::default(), Vec::new(), START);
        for step in 0..20_000 {
            let random = splitmix64(step);
            now += [0, 0, 1, 1, 2, 5, 40, 700][random as usize % 8];
            // Some writes are late, and some come from a clock that is ahead.
            let written = version(now + 50 - (random >> 8) % [60, 3_000][step as usize % 2]);
            arrivals.note(written, UnixMs(now));
            stored.push((written, now));
            let ages = arrivals.ages(UnixMs(now));
            for &(written, at) in stored.iter().rev().take(100) {
                assert!(AGES_MS[usize::from(ages.of(Some(written)).0)] <= now - at);
            }
        }
    }

    #[test]
    fn an_item_ages_beside_other_writes_and_repairs() {
        let (mut arrivals, item) = (Arrivals::default(), version(START));
        arrivals.note(item, UnixMs(START));
        for now in START + 1..START + 20_000 {
            arrivals.note(version(now), UnixMs(now));
            arrivals.note(version(START - DELAY_MS_MAX), UnixMs(now));
            let age = arrivals.ages(UnixMs(now)).of(Some(item));
            let sure = AGES_MS.iter().rposition(|&it| 2 * it < now - START);
            assert!(usize::from(age.0) >= sure.unwrap(), "{}", now - START);
        }
    }
}
