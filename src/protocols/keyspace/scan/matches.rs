//! Merges the scans of one listing as they arrive, so that its memory does not grow with the cluster.

use std::collections::BTreeMap;

use super::{Counts, DELETES_MAX, Goal, KeyScan, Request};
use crate::clock::{Origin, Version};
use crate::peers::keys::{self as wire, Entry};
use crate::store::{Position, Shard};

/// The memory of a key beyond its bytes.
const KEY_OVERHEAD: usize = size_of::<Entry>() + 16;

/// At so many deletes, a listing forgets the older half.
const MERGED_DELETES_MAX: usize = 16 * DELETES_MAX;

/// The greater of two writes wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LastWrite {
    version: Version,
    origin: Origin,
    deleted: bool,
}

/// The sums of a listing's writes.
#[derive(Debug, Default)]
struct Size {
    existing: usize,
    existing_bytes: usize,
}

impl Size {
    fn add(&mut self, key_len: usize, write: LastWrite) {
        if !write.deleted {
            self.existing += 1;
            self.existing_bytes += key_len + KEY_OVERHEAD;
        }
    }

    fn remove(&mut self, key_len: usize, write: LastWrite) {
        if !write.deleted {
            self.existing -= 1;
            self.existing_bytes -= key_len + KEY_OVERHEAD;
        }
    }
}

/// What the cores and nodes have found for one request so far.
#[derive(Debug)]
pub struct Matches {
    request: Request,
    bytes_max: usize,
    /// The smallest keys within the reach.
    writes: BTreeMap<Box<[u8]>, LastWrite>,
    size: Size,
    /// The smallest key that found no room. Its deletes and those of larger keys are not known any more.
    cutoff: Option<Box<[u8]>>,
    is_truncated: bool,
    is_declined: bool,
    reach: Position,
    counts: Counts,
}

impl Matches {
    /// Keys beyond `bytes_max` are left out.
    pub fn new(request: &Request, bytes_max: usize) -> Self {
        Self {
            request: request.clone(),
            bytes_max,
            writes: BTreeMap::new(),
            size: Size::default(),
            cutoff: None,
            is_truncated: false,
            is_declined: false,
            reach: request.positions.end,
            counts: Counts::default(),
        }
    }

    /// Takes the keys out of a scan. Returns the scan if it has more to do.
    ///
    /// Drops the keys that `shard` knows to be cleared. The node that found them may not know yet.
    pub fn merge(&mut self, mut scan: KeyScan, shard: &Shard) -> Option<KeyScan> {
        let is_done = scan.is_done();
        scan.found
            .retain(|entry| self.request.is_kept(entry, shard));
        if !is_done {
            scan.found.drain(..).for_each(|entry| self.add(entry));
            scan.cutoff.clone_from(&self.cutoff);
            return Some(scan);
        }
        self.is_truncated |= scan.truncated;
        self.is_declined |= scan.is_declined;
        self.limit_reach(scan.positions.start);
        let went_on = scan.positions.start > self.reach;
        let deletes = scan.deletes.into_iter().map(|delete| delete.0.1);
        for entry in deletes.chain(scan.found) {
            if !went_on || self.request.position_of(&entry.key) < self.reach {
                self.add(entry);
            }
        }
        self.counts.add(scan.peer, scan.counts);
        None
    }

    /// A scan that has stopped at `reach` may yet find a delete of any key beyond it.
    fn limit_reach(&mut self, reach: Position) {
        if reach < self.reach {
            self.reach = reach;
            self.writes.retain(|key, write| {
                let is_within = self.request.position_of(key) < reach;
                if !is_within {
                    self.size.remove(key.len(), *write);
                }
                is_within
            });
        }
    }

    fn add(&mut self, entry: Entry) {
        if self.cutoff.as_ref().is_some_and(|it| entry.key >= *it) {
            return;
        }
        let key_len = entry.key.len();
        let write = LastWrite {
            version: entry.version,
            origin: entry.origin,
            deleted: entry.deleted,
        };
        let known = self.writes.entry(entry.key).and_modify(|last| {
            self.size.remove(key_len, *last);
            *last = write.max(*last);
        });
        self.size.add(key_len, *known.or_insert(write));
        while self.is_too_large()
            && let Some((largest, write)) = self.writes.pop_last()
        {
            self.size.remove(largest.len(), write);
            (self.cutoff, self.is_truncated) = (Some(largest), true);
        }
        if self.writes.len() - self.size.existing >= MERGED_DELETES_MAX {
            self.forget_older_deletes();
        }
    }

    fn is_too_large(&self) -> bool {
        self.size.existing > self.request.matches_max || self.size.existing_bytes > self.bytes_max
    }

    fn forget_older_deletes(&mut self) {
        let mut deletes = Vec::from_iter(self.writes.values().copied().filter(|it| it.deleted));
        let median = *deletes.select_nth_unstable(MERGED_DELETES_MAX / 2).1;
        self.writes.retain(|_, it| !it.deleted || *it > median);
    }

    /// Whether a core has [declined](KeyScan::decline).
    pub fn is_declined(&self) -> bool {
        self.is_declined
    }

    /// How far all scans have come. The listing is complete up to there.
    pub fn reach(&self) -> Position {
        self.reach
    }

    /// The result of [`Goal::Count`] or [`Goal::Occupancy`].
    pub fn into_counts(self) -> Counts {
        self.counts
    }

    /// The smallest keys that exist, in order, and whether some were left out.
    pub fn into_keys(self) -> (Vec<Box<[u8]>>, bool) {
        let existing = self.writes.into_iter().filter(|(_, write)| !write.deleted);
        (existing.map(|(key, _)| key).collect(), self.is_truncated)
    }

    /// Encodes this node's matches for the peer that asked, in about `bytes_max` at most.
    ///
    /// A page begins with its [reach](Matches::reach): a partition (2 bytes) and an offset (4).
    /// Counts are only pairs of a partition (2) and a number (4).
    pub fn into_answer(self, bytes_max: usize) -> Vec<u8> {
        let pair = |partition: usize, number: u32| {
            let partition = (partition as u16).to_le_bytes();
            partition.into_iter().chain(number.to_le_bytes())
        };
        let mut body = Vec::new();
        match self.request.goal {
            Goal::All => {}
            Goal::Page(_) => body.extend(pair(self.reach.partition_index(), self.reach.offset())),
            Goal::Count | Goal::Occupancy => {
                let counts = self.counts.reported();
                body.extend(counts.flat_map(|(it, keys)| pair(it.index(), keys)));
                return body;
            }
        }
        let entries = Vec::from_iter(self.writes.into_iter().map(|(key, write)| Entry {
            key,
            version: write.version,
            origin: write.origin,
            deleted: write.deleted,
        }));
        wire::encode(self.is_truncated, &entries, bytes_max, &mut body);
        body
    }
}
