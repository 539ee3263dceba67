//! When a shard has stored an item, without a timestamp in the item.
//!
//! A version tells when a write was stamped, by another clock, and not when it has arrived. So a shard remembers the
//! lowest version that it has stored in each span of time. An item with a lower one came before.

use crate::clock::{UnixMs, Version};

/// A write that is so late is a repair. It would make all newer items look young.
const DELAY_MS_MAX: u64 = 60_000;

/// Beyond so many spans, old ones merge. Fewer than 80 then cover ten years.
const SPANS_MAX: usize = 128;

/// The ages that peers tell each other.
const AGES_MS: [u64; 7] = [0, 3, 8, 32, 128, 1_024, OLDEST_MS];
const OLDEST_MS: u64 = 8_192;

/// The time of an item that may have just been stored, and of one that has always been there.
pub const JUST_NOW: UnixMs = UnixMs(u64::MAX);
pub const LONG_AGO: UnixMs = UnixMs(0);

/// The item or the tombstone that a read has found.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub version: Version,
    /// The latest time at which its owner has stored it.
    pub stored_by: UnixMs,
}

impl Arrival {
    pub const UNKNOWN: Self = Self {
        version: Version::MAX,
        stored_by: JUST_NOW,
    };
    /// The owner has neither.
    pub const NONE: Self = Self {
        version: Version::ZERO,
        stored_by: LONG_AGO,
    };
}

/// The least time for which an owner has had an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age(u8);

impl Age {
    pub fn of(stored_by: UnixMs, now: UnixMs) -> Self {
        let ms = now.0.saturating_sub(stored_by.0);
        Self(AGES_MS.iter().rposition(|&it| it <= ms).unwrap_or(0) as u8)
    }

    /// For an owner of release 0.12.0, which tells no age.
    pub fn guess(version: Version, now: UnixMs) -> Self {
        let is_old = version.stamped_at().0 + OLDEST_MS < now.0;
        Self::of(if is_old { LONG_AGO } else { now }, now)
    }

    /// The latest time at which the item was stored, if its age has arrived by `now`.
    pub fn stored_by(self, now: UnixMs) -> UnixMs {
        // The owner has counted whole milliseconds.
        UnixMs((now.0 + 1).saturating_sub(AGES_MS[usize::from(self.0)]))
    }

    /// Three bits. Zero stands for `None`.
    pub fn code(age: Option<Self>) -> u8 {
        age.map_or(0, |it| it.0 + 1)
    }

    pub fn from_code(code: u8) -> Option<Self> {
        code.checked_sub(1).map(Self)
    }
}

/// The versions that a shard has stored.
#[derive(Debug)]
pub struct Arrivals {
    /// The latest time that it was told. A caller's time may be stale, so only a later one shows when a write had arrived.
    now: UnixMs,
    /// The lowest version since then.
    lowest: Version,
    /// The lowest version that may have an open [waypoint](crate::commands::waypoints). It counts as stored once that is passed.
    unsettled: Version,
    /// The end of each earlier span, and the lowest version from its beginning on. Both ascend.
    spans: Vec<(UnixMs, Version)>,
}

impl Default for Arrivals {
    fn default() -> Self {
        Self {
            now: UnixMs(0),
            lowest: Version::MAX,
            unsettled: Version::MAX,
            spans: Vec::with_capacity(SPANS_MAX),
        }
    }
}

impl Arrivals {
    #[inline]
    pub(super) fn note(&mut self, version: Version, now: UnixMs) {
        self.advance(now);
        if version < self.lowest && version.stamped_at().0 + DELAY_MS_MAX > now.0 {
            self.lowest = version;
        }
    }

    #[inline]
    pub fn add_unsettled(&mut self, version: Version) {
        self.unsettled = self.unsettled.min(version);
    }

    #[inline]
    pub fn set_unsettled(&mut self, version: Version, now: UnixMs) {
        if version > self.unsettled {
            self.note(self.unsettled, now);
        }
        self.unsettled = version;
    }

    /// The latest time at which an item or a tombstone of this version was stored.
    #[inline]
    pub fn stored_by(&mut self, version: Version, now: UnixMs) -> UnixMs {
        self.advance(now);
        if version >= self.lowest.min(self.unsettled) {
            return JUST_NOW;
        }
        let spans = &self.spans[..self.spans.partition_point(|it| it.1 <= version)];
        spans.last().map_or(LONG_AGO, |it| it.0)
    }

    /// Call it on a timer too, or a write that no other follows seems to be stored when it is first read.
    #[inline]
    pub fn advance(&mut self, now: UnixMs) {
        if now != self.now {
            self.end_span(now);
        }
    }

    #[inline(never)]
    fn end_span(&mut self, now: UnixMs) {
        if now < self.now {
            return self.step_back(now);
        }
        self.now = now;
        let lowest = std::mem::replace(&mut self.lowest, Version::MAX);
        if lowest < Version::MAX {
            while self.spans.pop_if(|it| it.1 >= lowest).is_some() {}
            if self.spans.len() == SPANS_MAX {
                self.merge_old_spans();
            }
            self.spans.push((now, lowest));
        }
    }

    /// A caller's time may be a little stale. After a real step of the cluster time, all items count as new.
    fn step_back(&mut self, now: UnixMs) {
        if self.now.0 - now.0 > OLDEST_MS {
            let oldest = self.spans.drain(..).next().map_or(Version::MAX, |it| it.1);
            (self.now, self.lowest) = (now, self.lowest.min(oldest));
        }
    }

    /// A merged span lasts no longer than it is past, so an item seems at least half as old as it is.
    fn merge_old_spans(&mut self) {
        let (now, mut began) = (self.now.0, None);
        self.spans.dedup_by(|next, span| {
            let merges = began.is_some_and(|began| next.0.0 - began <= now - next.0.0);
            match merges {
                true => span.0 = next.0,
                false => began = Some(span.0.0),
            }
            merges
        });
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
            stored.push((written, UnixMs(now)));
            for &(written, at) in stored.iter().rev().step_by(1 + stored.len() / 50) {
                let stored_by = arrivals.stored_by(written, UnixMs(now));
                let told = Age::of(stored_by, UnixMs(now)).stored_by(UnixMs(now));
                assert!(stored_by >= at && told >= at);
            }
        }
    }

    #[test]
    fn an_item_seems_half_as_old_as_it_is_beside_other_writes_and_repairs() {
        let (mut arrivals, at) = (Arrivals::default(), START + 1_000);
        for now in START..START + 200_000 {
            arrivals.note(version(now), UnixMs(now));
            arrivals.note(version(START - DELAY_MS_MAX), UnixMs(now));
            let stored_by = arrivals.stored_by(version(at), UnixMs(now)).0;
            assert!(now <= at || 2 * (stored_by - 1 - at) <= now - at, "{now}");
            assert!(arrivals.spans.len() <= SPANS_MAX);
        }
    }

    #[test]
    fn items_age_again_after_the_time_has_stepped_back() {
        let (mut arrivals, earlier) = (Arrivals::default(), START - 3_600_000);
        arrivals.note(version(START), UnixMs(START));
        arrivals.advance(UnixMs(START + 1));
        assert_eq!(
            arrivals.stored_by(version(START), UnixMs(earlier)),
            JUST_NOW
        );
        let next = UnixMs(earlier + 1);
        assert_eq!(arrivals.stored_by(version(START), next), next);
    }
}
