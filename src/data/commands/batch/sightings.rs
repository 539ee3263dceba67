//! Which write each read has seen, and since when an owner has had it. That tells whether several reads saw one moment.

use super::{Batch, Fanout, StoredCommand};
use crate::clock::{Origin, UnixMs, Version};
use crate::commands::Outcome;
use crate::hash::KeyHash;
use crate::store::{Arrival, LONG_AGO};

/// A key, and the write that a read has seen of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sighting {
    hash: KeyHash,
    version: Version,
    /// `None` for a miss.
    origin: Option<Origin>,
}

impl StoredCommand {
    fn sighting(&self) -> Option<Sighting> {
        let (version, origin) = match self.outcome? {
            Outcome::Found(found) => (found.version, Some(found.origin)),
            Outcome::Missing if self.arrival.version != Arrival::UNKNOWN.version => {
                (self.arrival.version, None)
            }
            _ => return None,
        };
        Some(Sighting {
            hash: self.hash,
            version,
            origin,
        })
    }
}

impl Batch {
    #[inline]
    pub fn set_arrival(&mut self, index: usize, arrival: Arrival) {
        self.commands[index].arrival = arrival;
    }

    /// The latest time at which an owner has stored the item or the tombstone that a read has found.
    #[inline]
    pub fn stored_by(&self, index: usize) -> UnixMs {
        self.commands[index].arrival.stored_by
    }

    /// `None` unless a read has found a whole value, or knows why there is none.
    pub fn sighting(&self, index: usize) -> Option<Sighting> {
        self.commands[index].sighting()
    }
}

impl Fanout {
    /// [That time](Batch::stored_by) for all items. Failed reads have none.
    pub fn stored_by(&self) -> UnixMs {
        let stored_by = |read: &StoredCommand| match read.outcome {
            Some(Outcome::Found(_) | Outcome::Computed(_) | Outcome::Missing) => {
                read.arrival.stored_by
            }
            _ => LONG_AGO,
        };
        self.commands().map(stored_by).max().unwrap_or(LONG_AGO)
    }

    /// The [sighting](Batch::sighting) of each read, and its time.
    pub fn sightings(&self) -> impl Iterator<Item = (Option<Sighting>, UnixMs)> {
        (self.commands()).map(|it| (it.sighting(), it.arrival.stored_by))
    }
}
