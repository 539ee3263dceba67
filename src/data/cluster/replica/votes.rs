//! The votes that this owner has cast recently. They outlast the items that they were for, so that an
//! overwritten write can still learn its outcome (`cluster::inquiry`). They also stand for the promises that have ended.
//!
//! Only conditional writes and linearizable reads cause votes. Each is one append to a ring, and later a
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
/// Votes are linked and dropped so many at a time. A bucket is seldom in the CPU cache, and the misses then overlap.
const RUN: usize = 32;

#[derive(Debug)]
struct LoggedVote {
    hash: KeyHash,
    vote: Vote,
    /// The highest version of this vote and all before it.
    newest: Version,
    /// The number of the bucket's previous vote, once this one is linked.
    previous: u64,
}

/// One core's votes, numbered from 1.
#[derive(Debug, Default)]
pub struct VoteLog {
    ring: VecDeque<LoggedVote>,
    /// The number of each bucket's last linked vote.
    buckets: Vec<u64>,
    /// How many votes at the end of the ring are not linked yet.
    unlinked: usize,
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
        let vote = Vote { write, kind };
        let is_repeated = |(_, last): (u64, &LoggedVote)| last.hash == hash && last.vote == vote;
        if kind == VoteKind::Shown && self.bucket(hash).next().is_some_and(is_repeated) {
            return;
        }
        if self.unlinked == RUN {
            self.link();
            self.make_room();
        }
        let newest = self.ring.back().map_or(self.forgotten, |last| last.newest);
        self.ring.push_back(LoggedVote {
            hash,
            vote,
            newest: newest.max(write.0),
            previous: 0,
        });
        self.unlinked += 1;
    }

    #[inline(never)]
    fn link(&mut self) {
        self.buckets.resize(BUCKETS, 0);
        let first = self.ring.len() - std::mem::take(&mut self.unlinked);
        for (logged, number) in
            (self.ring.range_mut(first..)).zip(self.dropped + first as u64 + 1..)
        {
            logged.previous = std::mem::replace(&mut self.buckets[bucket_of(logged.hash)], number);
        }
    }

    /// Makes room for a run of votes.
    fn make_room(&mut self) {
        if self.ring.len() == VOTES_MAX {
            self.drop_oldest(RUN);
        } else if self.ring.len() == COPIED_MAX {
            self.ring.reserve_exact(VOTES_MAX - COPIED_MAX);
        }
    }

    /// The votes of a key's bucket with their numbers, the last one first.
    fn bucket(&self, hash: KeyHash) -> impl Iterator<Item = (u64, &LoggedVote)> {
        let (bucket, last) = (bucket_of(hash), self.dropped + self.ring.len() as u64);
        let numbered = |number: u64| Some((number, self.get(number)?));
        let unlinked = (0..=last)
            .rev()
            .zip(self.ring.iter().rev().take(self.unlinked));
        let head = self.buckets.get(bucket).copied().and_then(numbered);
        let linked = std::iter::successors(head, move |(_, logged)| numbered(logged.previous));
        (unlinked.filter(move |(_, logged)| bucket_of(logged.hash) == bucket)).chain(linked)
    }

    /// A key's votes for `write` and for newer writes. `None` if some may be forgotten.
    pub fn since(&self, hash: KeyHash, write: Stamp) -> Option<impl Iterator<Item = Vote>> {
        let votes = (self.bucket(hash).map(|(_, logged)| logged))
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
        let found = (self.bucket(hash))
            .take_while(|(_, logged)| logged.newest >= ballot.0)
            .find(|(_, logged)| logged.hash == hash && logged.vote == retracted);
        if let Some((number, _)) = found {
            self.ring[(number - self.dropped - 1) as usize].vote.write.0 = Version::ZERO;
        }
    }

    /// Frees the ring if all its votes are too old to be asked for.
    pub fn clear_if(&mut self, is_late: impl Fn(Version) -> bool) {
        if self.ring.back().is_some_and(|last| is_late(last.newest)) {
            self.drop_oldest(self.ring.len());
            self.ring.shrink_to_fit();
            self.unlinked = 0;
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
        for version in 1..=RUN + 1 {
            log.add(key, stamp(version), VoteKind::Shown);
        }
        for version in RUN + 2..=VOTES_MAX + 1 {
            log.add(KeyHash(version as u64), stamp(version), VoteKind::Shown);
        }
        assert!(log.since(key, stamp(RUN)).is_none());
        assert_eq!(log.since(key, stamp(RUN + 1)).unwrap().count(), 1);
        log.clear_if(|_| true);
        assert!(log.since(key, stamp(RUN + 1)).is_none());
    }

    #[test]
    fn a_vote_is_found_and_retracted_whether_it_is_linked_or_not() {
        let mut log = VoteLog::default();
        let key = |version: usize| KeyHash::of(&[version as u8 % 3]);
        let versions = |log: &VoteLog, key| {
            let votes = log.since(key, stamp(1)).unwrap();
            votes.map(|it| it.write).collect::<Vec<_>>()
        };
        for last in 1..=3 * RUN {
            log.add(key(last), stamp(last), VoteKind::Possible);
            let expected: Vec<_> = (1..=last).rev().step_by(3).map(stamp).collect();
            assert_eq!(versions(&log, key(last)), expected);
        }
        for version in 1..=3 * RUN {
            log.retract(key(version), stamp(version));
            assert!(!versions(&log, key(version)).contains(&stamp(version)));
        }
    }
}
