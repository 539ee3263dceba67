//! The conditional writes that this owner has accepted or copied, and does not know to be chosen.
//!
//! Such a write can still fail, or be made again from another item. So a read of it goes to a vote, like a
//! linearizable one. The write's coordinator tells the owners once it is chosen (`env::touches`), and so does a vote.
//! If neither does, the entry ends when the write is too old for any coordinator to decide on.

use hashbrown::HashTable;

use crate::clock::{UnixMs, Version};
use crate::cluster::env::Stamp;
use crate::hash::KeyHash;

/// How often the entries are checked for their age.
const SWEEP_MS: u64 = 1_000;
/// A sweep keeps room for so many.
const CAPACITY_KEPT: usize = 1_024;

#[derive(Debug, Default)]
pub struct Tentative {
    /// The last such write of each key.
    writes: HashTable<(KeyHash, Stamp)>,
    swept_at: UnixMs,
}

fn order(&(hash, _): &(KeyHash, Stamp)) -> u64 {
    hash.for_table()
}

impl Tentative {
    #[inline]
    pub fn get(&self, hash: KeyHash) -> Option<Stamp> {
        if self.writes.is_empty() {
            return None;
        }
        let found = self.writes.find(hash.for_table(), |it| it.0 == hash);
        found.map(|&(_, write)| write)
    }

    pub fn add(&mut self, hash: KeyHash, write: Stamp) {
        let entry = self
            .writes
            .entry(hash.for_table(), |it| it.0 == hash, order);
        entry.insert((hash, write));
    }

    /// Records that a write is chosen. That says nothing of an older one, which this owner may still have.
    pub fn confirm(&mut self, hash: KeyHash, write: Stamp) {
        let is_it = |it: &(KeyHash, Stamp)| *it == (hash, write);
        if let Ok(entry) = self.writes.find_entry(hash.for_table(), is_it) {
            entry.remove();
        }
    }

    pub fn sweep(&mut self, now: UnixMs, is_late: impl Fn(Version) -> bool) {
        if self.swept_at.0.abs_diff(now.0) >= SWEEP_MS {
            self.swept_at = now;
            self.writes.retain(|(_, write)| !is_late(write.0));
            self.writes.shrink_to(CAPACITY_KEPT, order);
        }
    }
}
