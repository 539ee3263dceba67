//! The hashes of the keys that a shard has changed last, for clients that cache them.
//!
//! Only the shard's core writes the log; any core of the node reads it, without a lock. A reader that
//! was overtaken finds out afterwards. The log records nothing, and has no memory, until it is first
//! read.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::NameLog;
use crate::hash::KeyHash;

/// Enough for a million changes a second on one core, if it is read every 60 ms.
const CAPACITY: usize = 64 << 10;

/// Stands for all keys. A key with this hash only causes needless invalidations.
const EVERYTHING: u64 = 0;

/// A ring of key hashes. Aligned so that the logs of two cores share no cache line.
#[derive(Debug)]
#[repr(align(128))]
pub struct ChangeLog {
    slots: OnceLock<Box<[AtomicU64]>>,
    /// A power of two.
    capacity: usize,
    /// How many changes were recorded.
    end: AtomicU64,
    /// The same changes by name, for clients that follow prefixes.
    pub names: NameLog,
}

impl Default for ChangeLog {
    fn default() -> Self {
        Self::with_capacity(CAPACITY)
    }
}

impl ChangeLog {
    pub fn with_capacity(capacity: usize) -> Self {
        Self {
            slots: OnceLock::new(),
            capacity: capacity.next_power_of_two(),
            end: AtomicU64::new(0),
            names: NameLog::with_capacity(2 * capacity),
        }
    }

    /// Call it after revoking the item's copy permit, or a client could read the old copy again
    /// once it has been told.
    #[inline]
    pub fn record(&self, hash: KeyHash) {
        if let Some(slots) = self.slots.get() {
            let end = self.end.load(Relaxed);
            slots[end as usize & (self.capacity - 1)].store(hash.0, Release);
            self.end.store(end + 1, Release);
        }
    }

    /// Whether the log has ever been read, and so records changes.
    pub fn is_read(&self) -> bool {
        self.slots.get().is_some()
    }

    /// Records that any key may have changed.
    pub fn record_everything(&self) {
        self.record(KeyHash(EVERYTHING));
    }

    /// The position after the last change.
    #[inline]
    pub fn end(&self) -> u64 {
        self.end.load(Acquire)
    }

    /// Appends the changes from `position` on, and moves it past them. Returns false if other keys
    /// may have changed too.
    pub fn read(&self, position: &mut u64, hashes: &mut Vec<KeyHash>) -> bool {
        let zeros = || (0..self.capacity).map(|_| AtomicU64::new(0)).collect();
        let slots = self.slots.get_or_init(zeros);
        let start = std::mem::replace(position, self.end());
        let is_kept = |end: u64| start <= end && end - start < self.capacity as u64;
        if !is_kept(*position) {
            return false;
        }
        let before = hashes.len();
        let slot = |at| slots[at as usize & (self.capacity - 1)].load(Acquire);
        hashes.extend((start..*position).map(slot).map(KeyHash));
        is_kept(self.end()) && !hashes[before..].contains(&KeyHash(EVERYTHING))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_every_change_or_knows_that_it_has_not() {
        let log = ChangeLog::with_capacity(64);
        let (mut position, mut hashes) = (0, Vec::new());
        assert!(log.read(&mut position, &mut hashes));
        std::thread::scope(|scope| {
            scope.spawn(|| (1..=200_000).for_each(|hash| log.record(KeyHash(hash))));
            while position < 200_000 {
                let start = position;
                hashes.clear();
                if log.read(&mut position, &mut hashes) {
                    assert!(hashes.iter().map(|hash| hash.0).eq(start + 1..=position));
                }
            }
        });
    }
}
