//! The keys that a shard has changed last, for clients that follow prefixes.
//!
//! Like its [`ChangeLog`](super::ChangeLog), it has one writer and readers on any core. Copying names
//! costs every write, so the log records only while it is being read.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};

use super::KEY_BYTES_MAX;
use crate::clock::UnixMs;

/// In place of a length: any key may have changed.
const EVERYTHING: u64 = u64::MAX;

/// An entry is the length of its key, and then the key, in words.
const ENTRY_WORDS_MAX: u64 = 1 + KEY_BYTES_MAX.div_ceil(8) as u64;

/// A log that is not read for so long stops.
const UNREAD_MS_MAX: u64 = 5_000;

/// A ring of stored keys.
#[derive(Debug)]
pub struct NameLog {
    words: OnceLock<Box<[AtomicU64]>>,
    /// A power of two.
    capacity: usize,
    /// How many words were written.
    end: AtomicU64,
    /// How often it has been read. Only readers change this, and only the writer the fields below.
    reads: AtomicU64,
    /// It records unless `reads` is at this number.
    stopped_at: AtomicU64,
    /// `reads` at the last check, and the time of that.
    checked: [AtomicU64; 2],
}

impl NameLog {
    pub(super) fn with_capacity(words: usize) -> Self {
        Self {
            words: OnceLock::new(),
            capacity: words.max(2 * ENTRY_WORDS_MAX as usize).next_power_of_two(),
            end: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            stopped_at: AtomicU64::new(0),
            checked: Default::default(),
        }
    }

    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.reads.load(Acquire) != self.stopped_at.load(Relaxed)
    }

    #[inline]
    pub(super) fn record(&self, key: &[u8]) {
        if self.is_on() {
            self.append(key.len() as u64, key);
        }
    }

    pub(super) fn record_everything(&self) {
        if self.is_on() {
            self.append(EVERYTHING, &[]);
        }
    }

    #[inline(never)]
    fn append(&self, head: u64, key: &[u8]) {
        let Some(words) = self.words.get() else {
            return;
        };
        let padded = |bytes: &[u8]| {
            let mut word = [0; 8];
            word[..bytes.len()].copy_from_slice(bytes);
            u64::from_le_bytes(word)
        };
        let mut end = self.end.load(Relaxed);
        for word in [head].into_iter().chain(key.chunks(8).map(padded)) {
            words[end as usize & (self.capacity - 1)].store(word, Release);
            end += 1;
        }
        self.end.store(end, Release);
    }

    /// Stops the log if nobody reads it. The shard's core calls this about once a second, or more often.
    pub fn tick(&self, now: UnixMs) {
        let ([reads_before, checked_ms], reads) = (&self.checked, self.reads.load(Acquire));
        if !self.is_on() || now.0.abs_diff(checked_ms.load(Relaxed)) < UNREAD_MS_MAX {
            return;
        }
        checked_ms.store(now.0, Relaxed);
        if reads_before.swap(reads, Relaxed) == reads {
            // A reader that comes back starts the log again, and finds the gap.
            self.append(EVERYTHING, &[]);
            self.stopped_at.store(reads, Relaxed);
        }
    }

    /// Visits the keys from `position` on, and moves it past them. Returns false if other keys may have
    /// changed too.
    pub fn read(&self, position: &mut u64, mut visit: impl FnMut(&[u8])) -> bool {
        let zeros = || (0..self.capacity).map(|_| AtomicU64::new(0)).collect();
        let words = self.words.get_or_init(zeros);
        self.reads.fetch_add(1, SeqCst);
        let start = std::mem::replace(position, self.end.load(Acquire));
        // The writer may be in the middle of an entry.
        let is_kept =
            |end: u64| start <= end && end - start + ENTRY_WORDS_MAX < self.capacity as u64;
        if !is_kept(*position) {
            return false;
        }
        let word = |at| words[at as usize & (self.capacity - 1)].load(Acquire);
        let copy = Vec::from_iter((start..*position).map(|at| word(at).to_le_bytes()));
        if !is_kept(self.end.load(Acquire)) {
            return false;
        }
        let mut rest = &copy[..];
        while let Some(head) = rest.split_off_first() {
            let length = u64::from_le_bytes(*head) as usize;
            let Some(key) = rest.split_off(..length.div_ceil(8)) else {
                return false;
            };
            visit(&key.as_flattened()[..length]);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_consecutive_names_or_knows_that_it_has_not() {
        let (log, mut position) = (NameLog::with_capacity(0), 0);
        assert!(log.read(&mut position, |_| {}));
        let name = |number: u64| format!("{number:0width$}", width = number as usize % 40);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (0..50_000).for_each(|it| log.record(name(it).as_bytes())));
            while !writer.is_finished() {
                let mut numbers = Vec::<u64>::new();
                log.read(&mut position, |key| {
                    numbers.push(str::from_utf8(key).unwrap().parse().unwrap());
                });
                assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]));
            }
        });
    }

    #[test]
    fn a_log_that_is_not_read_stops_and_tells_a_late_reader_so() {
        let (log, mut position, mut keys) = (NameLog::with_capacity(0), 0, Vec::new());
        log.record(b"before the first read");
        assert!(log.read(&mut position, |key| keys.push(key.to_vec())));
        (1..=2).for_each(|times| log.tick(UnixMs(times * UNREAD_MS_MAX)));
        log.record(b"missed");
        assert!(!log.read(&mut position, |key| keys.push(key.to_vec())));
        log.record(b"seen");
        assert!(log.read(&mut position, |key| keys.push(key.to_vec())));
        assert_eq!(keys, [b"seen"]);
    }
}
