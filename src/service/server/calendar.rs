//! Converts cluster time to this node's wall clock time for display.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::clock::UnixMs;
use crate::http::{CALENDAR_END_S, HttpDate};

/// Their difference varies by this, because the two clocks are read one after the other.
const JITTER_MS: i64 = 20;

/// The wall clock, for people.
#[derive(Clone, Copy, Debug)]
pub struct Calendar {
    pub date: HttpDate,
    ahead_ms: i64,
    /// How far this machine's wall clock is ahead of those of most members.
    pub skew_ms: i64,
}

impl Calendar {
    pub fn new(wall: UnixMs, now: UnixMs) -> Self {
        Self {
            date: HttpDate::at(wall.0 / 1000),
            ahead_ms: (wall.0 as i64).wrapping_sub(now.0 as i64),
            skew_ms: 0,
        }
    }

    /// The calendar at a later time. Times of items are shown as before, unless the wall clock was
    /// set.
    pub fn moved_on(self, wall: UnixMs, now: UnixMs) -> Self {
        let newer = Self::new(wall, now);
        let is_steady = newer.ahead_ms.abs_diff(self.ahead_ms) <= JITTER_MS as u64;
        let ahead_ms = if is_steady {
            self.ahead_ms
        } else {
            newer.ahead_ms
        };
        Self { ahead_ms, ..newer }
    }

    #[must_use]
    pub fn with_skew(self, skew_ms: i64) -> Self {
        Self { skew_ms, ..self }
    }

    /// Converts as most members do, even if this machine's wall clock is wrong.
    #[must_use]
    pub fn corrected(self) -> Self {
        let ahead_ms = self.ahead_ms.wrapping_sub(self.skew_ms);
        Self { ahead_ms, ..self }.with_skew(0)
    }

    /// A point in cluster time, as this node's wall clock has it.
    pub fn shown(&self, time: UnixMs) -> Rfc3339 {
        Rfc3339(UnixMs(time.0.saturating_add_signed(self.ahead_ms)))
    }

    /// A point in time of the wall clock, in cluster time.
    pub fn in_cluster_time(&self, wall: UnixMs) -> UnixMs {
        UnixMs(wall.0.saturating_add_signed(-self.ahead_ms))
    }
}

/// RFC 3339 in UTC, with milliseconds. Times beyond the calendar become its last second.
#[derive(Clone, Copy, Debug)]
pub struct Rfc3339(pub UnixMs);

/// The numbers from 00 to 99.
static TWO_DIGITS: [[u8; 2]; 100] = {
    let (mut table, mut number) = ([[0; 2]; 100], 0);
    while number < 100 {
        table[number as usize] = [b'0' + number / 10, b'0' + number % 10];
        number += 1;
    }
    table
};

impl Rfc3339 {
    /// A batch has two for each item, so this does without a formatter and without loops.
    #[inline]
    pub fn to_ascii(self) -> [u8; 24] {
        let ms = self.0.0.min(CALENDAR_END_S * 1000);
        let (days, ms) = ((ms / 86_400_000) as u32, (ms % 86_400_000) as u32);
        // Years begin in March here, so that a leap day is their last. Four centuries have 146,097 days, four years
        // 1,461, and five months 153.
        let quarters = 4 * (days + 719_468) + 3;
        let (century, quarters) = (quarters / 146_097, (quarters % 146_097) | 3);
        let (year, fifths) = (quarters / 1_461, quarters % 1_461 / 4 * 5 + 2);
        let (month, day) = (fifths / 153 + 2, fifths % 153 / 5 + 1);
        let (year, month) = (100 * century + year + month / 12, month % 12 + 1);
        let mut text = *b"0000-00-00T00:00:00.000Z";
        let mut put = |at: usize, number: u32| {
            text[at..at + 2].copy_from_slice(&TWO_DIGITS[number as usize]);
        };
        put(0, year / 100);
        put(2, year % 100);
        put(5, month);
        put(8, day);
        put(11, ms / 3_600_000);
        put(14, ms / 60_000 % 60);
        put(17, ms / 1000 % 60);
        put(20, ms % 1000 / 10);
        put(21, ms % 100);
        text
    }
}

impl fmt::Display for Rfc3339 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.to_ascii()))
    }
}

impl Serialize for Rfc3339 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMs = UnixMs(1_800_000_000_000);

    #[test]
    fn items_keep_their_times_while_nobody_sets_the_wall_clock() {
        let calendar = Calendar::new(UnixMs(NOW.0 + 3), NOW);
        let shown = calendar.shown(NOW).to_string();
        let later = calendar.moved_on(UnixMs(NOW.0 + 1_004), UnixMs(NOW.0 + 1_000));
        assert_eq!(later.shown(NOW).to_string(), shown);
        assert_ne!(later.date, calendar.date);
        let set = later.moved_on(UnixMs(NOW.0 + 3_600_000), NOW);
        assert_eq!(set.shown(NOW).to_string(), "2027-01-15T09:00:00.000Z");
        assert_eq!(set.in_cluster_time(UnixMs(NOW.0 + 3_600_000)), NOW);
    }

    #[test]
    fn skew_is_corrected_only_once() {
        let calendar = Calendar::new(UnixMs(NOW.0 + 5_000), NOW).with_skew(5_000);
        assert_eq!(calendar.corrected().corrected().shown(NOW).0, NOW);
    }

    #[test]
    fn times_match_those_of_humantime() {
        let days = (0..200_000).chain(2_900_000..CALENDAR_END_S / 86_400);
        for ms in days.map(|day| day * 86_400_000 + day * 7_919_017 % 86_400_000) {
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms);
            let expected = humantime::format_rfc3339_millis(time).to_string();
            assert_eq!(Rfc3339(UnixMs(ms)).to_string(), expected);
        }
    }

    #[test]
    fn times_are_rfc_3339_in_utc() {
        assert_eq!(
            Rfc3339(UnixMs(1_800_000_000_120)).to_string(),
            "2027-01-15T08:00:00.120Z"
        );
        assert!(
            Rfc3339(UnixMs(u64::MAX))
                .to_string()
                .starts_with("9999-12-3")
        );
    }
}
