//! The live commit records of a shard. See `paxos::transaction`.
//!
//! A record's value is its transaction's writes, as [`Installs`]. It is *live* until it is retired.

use std::collections::BTreeMap;

use super::message::Installs;
use crate::clock::{Origin, UnixMs, Version};
use crate::commands::transaction::record_key;
use crate::hash::{KeyHash, PartitionId};
use crate::store::Shard;

/// A record that is live for this long has lost its coordinator.
const ABANDONED_MS: u64 = 1_000;
/// The time for which an owner leaves it to the owner before.
const RANK_MS: u64 = 500;

#[derive(Debug, Default)]
pub struct Records {
    live: BTreeMap<PartitionId, Live>,
    /// The records that owners have asked to be finished (`cluster::finishing`).
    asked: BTreeMap<PartitionId, Asked>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Asked {
    highest: Version,
    /// The version of the last retirement since the first request.
    retired: Version,
}

#[derive(Debug)]
struct Live {
    version: Version,
    /// When it came, or was last found abandoned.
    since: UnixMs,
}

impl Records {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    /// Call it after each write of a record's key.
    #[cold]
    pub(super) fn follow(&mut self, shard: &Shard, partition: PartitionId, now: UnixMs) {
        let key = record_key(partition);
        match shard.peek(KeyHash::of(key), key, now) {
            Some(record) if self.version(partition) == Some(record.version) => {}
            Some(record) => {
                let version = record.version;
                self.live.insert(
                    partition,
                    Live {
                        version,
                        since: now,
                    },
                );
            }
            None => {
                self.live.remove(&partition);
                if !self.asked.is_empty() {
                    self.note_retired(partition, retirement(shard, partition));
                }
            }
        }
    }

    /// Asks that a record be finished up to a ballot. Returns whether it is.
    pub fn ask_to_finish(
        &mut self,
        shard: &Shard,
        partition: PartitionId,
        ballot: Version,
    ) -> bool {
        let asked = self.asked.entry(partition).or_default();
        asked.highest = asked.highest.max(ballot);
        asked.retired = asked.retired.max(retirement(shard, partition));
        asked.retired > ballot
    }

    /// Records that all transactions below this version are installed, or will never commit.
    pub fn note_retired(&mut self, partition: PartitionId, version: Version) {
        if let Some(asked) = self.asked.get_mut(&partition) {
            asked.retired = asked.retired.max(version);
        }
    }

    /// Whether holds wait for the next commit of a record.
    pub fn is_awaited(&self, partition: PartitionId) -> bool {
        (self.asked.get(&partition)).is_some_and(|it| it.retired <= it.highest)
    }

    /// The live records, each with its partition.
    pub fn values<'a>(
        &'a self,
        shard: &'a Shard,
        now: UnixMs,
    ) -> impl Iterator<Item = (PartitionId, Installs<'a>)> {
        self.live.keys().filter_map(move |&partition| {
            let key = record_key(partition);
            let record = shard.peek(KeyHash::of(key), key, now)?;
            Some((partition, Installs(record.value.bytes())))
        })
    }

    /// The version of a partition's record, if that is live.
    #[inline]
    pub fn version(&self, partition: PartitionId) -> Option<Version> {
        Some(self.live.get(&partition)?.version)
    }

    /// The partitions whose records someone has to finish. Each is returned again after a while.
    /// An owner waits by its `rank` among the owners: if all began at once, they would outbid each other.
    pub(super) fn take_abandoned(
        &mut self,
        shard: &Shard,
        now: UnixMs,
        rank: impl Fn(PartitionId) -> usize,
    ) -> Vec<(PartitionId, Version)> {
        let mut abandoned = Vec::new();
        self.live.retain(|&partition, live| {
            if live.since.0.abs_diff(now.0) < ABANDONED_MS + RANK_MS * rank(partition) as u64 {
                return true;
            }
            // A clear or a rebalance removes a record without a write.
            let key = record_key(partition);
            let is_there = shard.peek(KeyHash::of(key), key, now).is_some();
            abandoned.extend(is_there.then_some((partition, live.version)));
            live.since = now;
            is_there
        });
        abandoned
    }
}

/// The version under which a partition's record is retired here. Zero if it is live, or forgotten.
pub fn retirement(shard: &Shard, partition: PartitionId) -> Version {
    let key = record_key(partition);
    let item = shard.resident(KeyHash::of(key), key);
    item.filter(|it| it.tombstone && it.origin < Origin::DENIAL)
        .map_or(Version::ZERO, |it| it.version)
}
