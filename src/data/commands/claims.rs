//! Which entries of a [`Schedule`](super::Schedule) use which keys.
//!
//! Claims form a log, in the order of their requests. Each links to the one before it in its hash
//! bucket, so adding one is two stores, and dropping the oldest touches no other.

use std::collections::VecDeque;

use super::Command;
use crate::hash::KeyHash;

/// How many buckets there are at first. They double with the log.
const BUCKETS_MIN: usize = 64;

/// An empty log keeps room for so many claims.
const CLAIMS_KEPT: usize = 256;

/// How a request uses its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It does not wait for other reads.
    Read,

    Write,
}

/// The number of an entry. Later ones have higher numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId(pub(super) u64);

/// An entry's use of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) hash: KeyHash,
    pub(super) entry: EntryId,
    pub(super) access: Access,
}

impl Claim {
    /// The claim of a command, for the first entry.
    #[inline]
    pub(super) fn of(command: &Command<'_>) -> Self {
        let reads = command.action.reads();
        Self {
            hash: command.hash,
            entry: EntryId::default(),
            access: if reads { Access::Read } else { Access::Write },
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// Each with the number of the one before it in its bucket.
    log: VecDeque<(Claim, u64)>,
    /// How many have left the log. Claims are numbered from 1.
    dropped: u64,
    /// The number of each bucket's newest claim.
    buckets: Vec<u64>,
}

impl Claims {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.log.is_empty()
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.log.len()
    }

    #[inline]
    pub(super) fn held(&self) -> usize {
        self.log.capacity() * size_of::<(Claim, u64)>() + size_of_val(&self.buckets[..])
    }

    /// The claims on a key, newest first, each with its position.
    #[inline]
    pub(super) fn on(&self, hash: KeyHash) -> impl Iterator<Item = (usize, &Claim)> {
        let mut number = self.buckets.get(self.bucket(hash)).map_or(0, |it| *it);
        let in_bucket = std::iter::from_fn(move || {
            let position = number.checked_sub(self.dropped + 1)? as usize;
            let (claim, before) = &self.log[position];
            number = *before;
            Some((position, claim))
        });
        in_bucket.filter(move |(_, claim)| claim.hash == hash)
    }

    pub(super) fn at(&mut self, position: usize) -> &mut Claim {
        &mut self.log[position].0
    }

    #[inline]
    pub(super) fn push(&mut self, claim: Claim) {
        if self.log.len() == self.buckets.len() {
            self.grow();
        }
        self.log.push_back((claim, 0));
        self.link(self.log.len() - 1);
    }

    /// Drops the oldest claims, as far as their entries have ended.
    #[inline]
    pub(super) fn trim(&mut self, has_ended: impl Fn(EntryId) -> bool) {
        while self.log.pop_front_if(|it| has_ended(it.0.entry)).is_some() {
            self.dropped += 1;
        }
        if self.log.is_empty() && self.buckets.len() > CLAIMS_KEPT {
            (self.log, self.buckets) = Default::default();
        }
    }

    #[inline]
    fn bucket(&self, hash: KeyHash) -> usize {
        hash.for_table() as usize & self.buckets.len().wrapping_sub(1)
    }

    #[inline]
    fn link(&mut self, position: usize) {
        let bucket = self.bucket(self.log[position].0.hash);
        let number = self.dropped + 1 + position as u64;
        self.log[position].1 = std::mem::replace(&mut self.buckets[bucket], number);
    }

    #[cold]
    fn grow(&mut self) {
        self.buckets = vec![0; BUCKETS_MIN.max(2 * self.buckets.len())];
        (0..self.log.len()).for_each(|position| self.link(position));
    }
}
