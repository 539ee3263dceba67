//! The votes that this owner has cast recently. They outlast the items that they were for, so that an
//! overwritten write can still learn its outcome (`cluster::inquiry`). They also stand for the promises that have ended.
//!
//! Only conditional writes and linearizable reads cause votes. Each is one append to a ring, and a
//! link to the last vote of its bucket, so a key without contention pays no allocation and no search.

use std::collections::VecDeque;

use crate::clock::Version;
use crate::cluster::env::Stamp;
use crate::cluster::message::{Vote, VoteKind};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// The most votes that a core remembers: 4 MiB.
const VOTES_MAX: usize = 65_536;
/// The ring then takes its full size. Doubling it would copy megabytes in one turn.
const COPIED_MAX: usize = 2048;
/// A Look at a recent item searches its bucket, which then has eight votes at most, on average.
const BUCKETS: usize = 8192;

#[derive(Debug)]
struct LoggedVote {
    hash: KeyHash,
    vote: Vote,
    /// The highest version of this vote and all before it.
    newest: Version,
    /// The number of the bucket's previous vote.
    previous: u64,
}

/// One core's votes, numbered from 1.
#[derive(Debug, Default)]
pub struct VoteLog {
    ring: VecDeque<LoggedVote>,
    /// The number of each bucket's last vote.
    buckets: Vec<u64>,
    /// How many votes have left the ring.
    dropped: u64,
    /// The highest version of those.
    forgotten: Version,
}

fn bucket_of(hash: KeyHash) -> usize {
    hash.for_table() as usize % BUCKETS
}

impl VoteLog {
    pub fn add(&mut self, hash: KeyHash, write: Stamp, kind: VoteKind) {
        if kind == VoteKind::Shown && planted(Mutation::ForgetShown) {
            return;
        }
        self.buckets.resize(BUCKETS, 0);
        let vote = Vote { write, kind };
        let previous = self.buckets[bucket_of(hash)];
        let is_repeated = |last: &LoggedVote| last.hash == hash && last.vote == vote;
        if kind == VoteKind::Shown && self.get(previous).is_some_and(is_repeated) {
            return;
        }
        if self.ring.len() == VOTES_MAX {
            self.drop_oldest(1);
        } else if self.ring.len() == COPIED_MAX {
            self.ring.reserve_exact(VOTES_MAX - COPIED_MAX);
        }
        let newest = self.ring.back().map_or(self.forgotten, |last| last.newest);
        self.ring.push_back(LoggedVote {
            hash,
            vote,
            newest: newest.max(write.0),
            previous,
        });
        self.buckets[bucket_of(hash)] = self.dropped + self.ring.len() as u64;
    }

    /// A key's votes for `write` and for newer writes. `None` if some may be forgotten.
    pub fn since(&self, hash: KeyHash, write: Stamp) -> Option<impl Iterator<Item = Vote>> {
        let last = self.buckets.get(bucket_of(hash));
        let last = last.and_then(|&number| self.get(number));
        let votes = std::iter::successors(last, |logged| self.get(logged.previous))
            .take_while(move |logged| logged.newest >= write.0)
            .filter(move |logged| logged.hash == hash && logged.vote.write >= write);
        (write.0 > self.forgotten).then(|| votes.map(|logged| logged.vote))
    }

    /// The item that a conditional write was made from, if its vote is still here.
    pub fn base_of(&self, hash: KeyHash, write: Stamp) -> Option<Stamp> {
        let mut votes = self.since(hash, write)?.filter(|it| it.write == write);
        votes.find_map(|it| it.kind.offered_base())
    }

    /// Takes back the [`VoteKind::Possible`] for a ballot under which nothing was written.
    pub fn retract(&mut self, hash: KeyHash, ballot: Stamp) {
        let retracted = Vote {
            write: ballot,
            kind: VoteKind::Possible,
        };
        let mut number = self.buckets.get(bucket_of(hash)).copied().unwrap_or(0);
        while let Some(logged) = self.get(number).filter(|it| it.newest >= ballot.0) {
            if logged.hash == hash && logged.vote == retracted {
                self.ring[(number - self.dropped - 1) as usize].vote.write.0 = Version::ZERO;
                return;
            }
            number = logged.previous;
        }
    }

    /// Frees the ring if all its votes are too old to be asked for.
    pub fn clear_if(&mut self, is_late: impl Fn(Version) -> bool) {
        if self.ring.back().is_some_and(|last| is_late(last.newest)) {
            self.drop_oldest(self.ring.len());
            self.ring.shrink_to_fit();
        }
    }

    fn get(&self, number: u64) -> Option<&LoggedVote> {
        self.ring
            .get(number.checked_sub(self.dropped + 1)? as usize)
    }

    fn drop_oldest(&mut self, count: usize) {
        self.forgotten = self.ring[count - 1].newest;
        self.ring.drain(..count);
        self.dropped += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Origin;

    fn stamp(version: usize) -> Stamp {
        (Version::new(version as u64).unwrap(), Origin(1))
    }

    #[test]
    fn a_log_that_has_dropped_a_vote_does_not_deny_it() {
        let mut log = VoteLog::default();
        let key = KeyHash::of(b"key");
        log.add(key, stamp(1), VoteKind::Shown);
        log.add(key, stamp(2), VoteKind::Shown);
        for version in 3..=VOTES_MAX + 1 {
            log.add(KeyHash(version as u64), stamp(version), VoteKind::Shown);
        }
        assert!(log.since(key, stamp(1)).is_none());
        assert_eq!(log.since(key, stamp(2)).unwrap().count(), 1);
        log.clear_if(|_| true);
        assert!(log.since(key, stamp(2)).is_none());
    }
}
