//! This core's *shares* of batches (`cluster::batches`): the writes that wait beside their holds.
//!
//! ```text
//!  Stage ──► staged ── Poll ──► polled ── Abort ──► its holds end like those of a finished record
//!              │  └─ Withdraw ──► dropped    │
//!              └───────── Commit ────────────┴──► committed ── Forget, or a poll ──► dropped
//! ```
//!
//! 1. A share is staged only on keys that nothing else uses, and only above their items and ballots.
//! 2. A core that has told a poll that it lacks a share never stages it. One that has told of its share does not withdraw it.
//! 3. A committed share stays until no owner needs to hear of it. Otherwise a poll could take the batch for incomplete.
//! 4. A copy of its partition waits for a share or carries it, as it does for a hold. So a new owner may say that it lacks one.

use std::collections::{BTreeMap, HashMap};

use super::{Source, has_lasted};
use crate::bytes::{Malformed, Reader, put_part};
use crate::clock::{Origin, SteadyMs, UnixMs, Version};
use crate::cluster::env::{Env, Stamp, is_plain};
use crate::cluster::message::{
    Answer, BatchHead, BatchWrites, Ending, Fingerprints, Frames, HoldOp, PeerOp, Refusal,
    ShareState, StageOp,
};
use crate::cluster::replica::Replica;
use crate::cluster::view::Configuration;
use crate::hash::{KeyHash, PartitionId, splitmix64};
use crate::mutation::{Mutation, planted};
use crate::store::PREFETCHED_MAX;

/// The writes that wait on one core may take 1/N of its shard's size, and at most so many bytes.
const SHARD_SHARE: usize = 32;
const STAGED_BYTES_MAX: usize = 16 << 20;

/// The most bytes of writes that a core stages.
pub fn staged_bytes_max(env: &Env) -> usize {
    STAGED_BYTES_MAX.min(env.local.shard().limits().bytes_max() / SHARD_SHARE)
}

/// What the coordinator and the owners of a key must agree on: who owns it, and its last clear. Otherwise a deletion could
/// count some keys before a clear, and the others after it.
#[inline]
pub fn terms(env: &Env, partition: PartitionId, key: &[u8]) -> Configuration {
    let cleared = env.local.shard().invalidations().kept_from(key);
    Configuration(env.view.configuration(partition).0 ^ cleared.get())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Staged,
    Polled,
    Committed,
}

#[derive(Debug)]
struct Key {
    hash: KeyHash,
    /// See [`Fingerprints`].
    replaced: u64,
    source: Source,
    /// Whether its write is still among those of the share.
    is_pending: bool,
}

#[derive(Debug)]
struct Share {
    partitions: Box<[u8]>,
    keys: Vec<Key>,
    /// As [`BatchWrites`].
    writes: Vec<u8>,
    standing: Standing,
    since: SteadyMs,
    /// Whether one of its holds is overdue.
    is_overdue: bool,
}

impl Share {
    fn new(batch: BatchHead<'_>, standing: Standing, since: SteadyMs) -> Self {
        Self {
            partitions: batch.partitions.into(),
            keys: Vec::new(),
            writes: Vec::new(),
            standing,
            since,
            is_overdue: false,
        }
    }

    fn head(&self, stamp: Stamp) -> BatchHead<'_> {
        let partitions = &self.partitions;
        BatchHead { stamp, partitions }
    }

    fn is_carried(&self, env: &Env, key: &Key) -> bool {
        let is_earlier = || key.source.is_earlier(env, key.hash.partition());
        !matches!(key.source, Source::Granted(_)) || has_lasted(env, self.since) && is_earlier()
    }

    /// Encodes each key that `is_meant` on its own, after an empty part. No hold begins like that.
    fn encode(
        &self,
        stamp: Stamp,
        is_meant: impl Fn(&Key) -> bool,
        mut put: impl FnMut(PartitionId, &[u8]),
    ) {
        let mut writes = BatchWrites(&self.writes);
        for key in &self.keys {
            let pending = key.is_pending.then(|| writes.next()).flatten();
            if !is_meant(key) {
                continue;
            }
            let [mut write, mut stage, mut entry] = Default::default();
            (pending.into_iter()).for_each(|it| PeerOp::Install(it).encode(&mut write));
            let (batch, writes) = (self.head(stamp), BatchWrites(&write));
            PeerOp::Stage(StageOp { batch, writes }).encode(&mut stage);
            put_part(&mut entry, &[]);
            put_part(&mut entry, &stage);
            entry.extend(key.hash.0.to_le_bytes());
            entry.push((self.standing == Standing::Committed).into());
            put(key.hash.partition(), &entry);
        }
    }
}

/// One core's shares.
#[derive(Debug, Default)]
pub struct Shares {
    open: BTreeMap<Stamp, Share>,
    /// The size of their writes.
    bytes: usize,
    /// Whether each batch has committed that has ended without a Forget. It is known for longer than a coordinator may ask.
    ended: BTreeMap<Stamp, bool>,
}

impl Shares {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub fn len(&self) -> usize {
        self.open.len()
    }

    pub fn contains(&self, batch: Stamp) -> bool {
        self.open.contains_key(&batch)
    }

    /// Records that a hold is overdue. Returns whether it is a share's.
    pub fn note_overdue(&mut self, ballot: Stamp) -> bool {
        let share = self.open.get_mut(&ballot);
        share.map(|it| it.is_overdue = true).is_some()
    }

    /// The batches with an overdue hold, or with a share that is so old.
    pub fn overdue(&self, now: SteadyMs, age_ms: u64) -> impl Iterator<Item = BatchHead<'_>> {
        let shares = self.open.iter();
        let overdue = shares.filter(move |(_, it)| it.is_overdue || now.since(it.since) >= age_ms);
        overdue.map(|(&stamp, share)| share.head(stamp))
    }

    /// Drops a share if all its writes are stored. No owner needs to hear of it any more.
    pub fn settle(&mut self, batch: Stamp) {
        if self.open.get(&batch).is_some_and(|it| it.writes.is_empty()) {
            self.open.remove(&batch);
            self.ended.insert(batch, true);
        }
    }

    pub fn forget_ended(&mut self, env: &Env, now: UnixMs) {
        while let Some(first) = self.ended.first_entry()
            && env.is_late(first.key().0.later(env.config.ack_window_ms), now)
        {
            first.remove();
        }
    }

    /// Drops a share for good, whether or not it has arrived.
    fn refuse(&mut self, batch: Stamp, now: UnixMs) -> Vec<Key> {
        if batch.0.is_credible(now) {
            self.ended.entry(batch).or_insert(false);
        }
        let share = self.open.remove(&batch);
        self.bytes -= share.as_ref().map_or(0, |it| it.writes.len());
        share.map(|it| it.keys).unwrap_or_default()
    }

    fn standing(&self, batch: Stamp) -> Option<Standing> {
        match self.open.get(&batch) {
            Some(share) => Some(share.standing),
            None => (self.ended.get(&batch) == Some(&true)).then_some(Standing::Committed),
        }
    }

    /// The partitions whose copies have to wait (rule 4).
    pub(super) fn withheld(&self, env: &Env) -> impl Iterator<Item = PartitionId> {
        let shares = (self.open.values()).filter(|_| !planted(Mutation::CopyPastShares));
        shares.flat_map(move |share| {
            let keys = share.keys.iter().filter(move |key| {
                key.source.is_earlier(env, key.hash.partition()) && !share.is_carried(env, key)
            });
            keys.map(|key| key.hash.partition())
        })
    }

    /// Adds what the copy of each partition has to carry (rule 4).
    pub(super) fn carry(&self, env: &Env, carried: &mut HashMap<PartitionId, Vec<u8>>) {
        for (&stamp, share) in &self.open {
            let put = |partition, entry: &[u8]| carried.entry(partition).or_default().extend(entry);
            share.encode(stamp, |key| share.is_carried(env, key), put);
        }
    }

    /// Appends all shares, for a snapshot.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for (&stamp, share) in &self.open {
            share.encode(stamp, |_| true, |_, entry| out.extend(entry));
        }
    }

    /// Takes one encoded key. Its earlier process may have answered a poll.
    pub(super) fn restore(
        &mut self,
        reader: &mut Reader<'_>,
        source: Source,
        is_meant: impl Fn(PartitionId) -> bool,
    ) -> Result<(), Malformed> {
        let stage = Frames::only(reader.part()?).ok_or(Malformed)?;
        let (hash, is_committed) = (KeyHash(reader.u64()?), reader.u8()? != 0);
        let PeerOp::Stage(StageOp { batch, writes }) = PeerOp::decode(stage)? else {
            return Err(Malformed);
        };
        if !is_meant(hash.partition()) {
            return Ok(());
        }
        let standing = match is_committed {
            true => Standing::Committed,
            false => Standing::Polled,
        };
        let share = (self.open.entry(batch.stamp))
            .or_insert_with(|| Share::new(batch, standing, SteadyMs::default()));
        (share.standing, share.is_overdue) = (share.standing.max(standing), true);
        if share.keys.iter().all(|it| it.hash != hash) {
            share.keys.push(Key {
                hash,
                replaced: 0,
                source,
                is_pending: !writes.0.is_empty(),
            });
            share.writes.extend(writes.0);
            self.bytes += writes.0.len();
        }
        Ok(())
    }
}

impl Replica {
    /// Holds the keys of a share and keeps its writes, or does nothing at all.
    pub fn handle_stage(
        &mut self,
        env: &mut Env,
        op: &StageOp<'_>,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let stamp = op.batch.stamp;
        if !self.holds.shares.contains(stamp)
            && let Err(refusal) = self.stage(env, op, now)
        {
            return refusal.encode(reply);
        }
        let share = &self.holds.shares.open[&stamp];
        if share.standing != Standing::Staged {
            return Answer::Refused(Refusal::Busy).encode(reply);
        }
        let replaced = Vec::from_iter(share.keys.iter().map(|it| it.replaced.to_le_bytes()));
        Answer::Staged(Fingerprints(replaced.as_flattened())).encode(reply);
        if planted(Mutation::StoreAtOnce) {
            self.commit_share(env, stamp, now);
            self.holds.shares.open.remove(&stamp);
        }
    }

    fn stage(
        &mut self,
        env: &mut Env,
        &StageOp { batch, writes }: &StageOp<'_>,
        now: UnixMs,
    ) -> Result<(), Answer<'static>> {
        let (shares, stamp @ (version, _)) = (&self.holds.shares, batch.stamp);
        if shares.ended.contains_key(&stamp) || env.is_late(version, now) {
            return Err(Answer::Refused(Refusal::Busy));
        }
        if !version.is_credible(now) {
            return Err(Answer::Refused(Refusal::Skewed));
        }
        if shares.bytes + writes.0.len() > staged_bytes_max(env) {
            return Err(Answer::Refused(Refusal::Full));
        }
        let mut named = Vec::with_capacity(batch.partitions.len() / 2);
        named.extend(writes.map(|it| (it.write.key, it.configuration)));
        let hashes = Vec::from_iter(named.iter().map(|(key, _)| KeyHash::of(key)));
        // Under the same configuration, the sender has chosen the right owners.
        if !is_serving(env, now) || !hashes.iter().all(|it| env.is_here(it.partition())) {
            return Err(Answer::Refused(Refusal::NotOwner));
        }
        let mut share = Share::new(batch, Standing::Staged, env.steady.now());
        share.keys.reserve_exact(hashes.len());
        let mut unproven = Vec::new();
        for (hashes, named) in (hashes.chunks(PREFETCHED_MAX)).zip(named.chunks(PREFETCHED_MAX)) {
            self.prefetch_for_writes(env, hashes);
            for (&hash, &(key, asked)) in hashes.iter().zip(named) {
                let partition = hash.partition();
                if asked != terms(env, partition, key) || !self.counts(env, partition) {
                    return Err(Answer::Refused(Refusal::Reconfigured));
                }
                let known = env.local.known(hash, key);
                let item = known.map(|it| (it.version, it.origin));
                self.check_free(env, (hash, item), version, now)?;
                let lacks_votes = |it: Stamp| is_plain(it) || self.tentative.get(hash) == Some(it);
                let recent = item.filter(|&it| !env.is_late(it.0, now) && lacks_votes(it));
                unproven.extend(recent.map(|it| (hash, it)));
                let is_value = known.is_some_and(|it| !it.tombstone && it.is_current(now));
                share.keys.push(Key {
                    hash,
                    replaced: item.filter(|_| is_value).map_or(0, fingerprint),
                    source: Source::Granted(env.view.configuration(partition)),
                    is_pending: true,
                });
            }
        }
        let (Some(home), false) = (batch.partitions().next(), share.keys.is_empty()) else {
            return Err(Answer::Refused(Refusal::Unknown));
        };
        let hold = HoldOp {
            home,
            may_write: true,
            is_staged: false,
        };
        for (it, &(key, _)) in share.keys.iter().zip(&named) {
            env.local.shard_mut().revoke_permit(it.hash, key);
            (self.holds).grant((it.hash, key), (stamp, hold), it.source, share.since);
        }
        // The batch names no base. By these votes, a write that all owners have had before it learns that it took effect.
        for (hash, item) in unproven {
            self.promises.note_shown(hash, item);
        }
        env.local.observe(version);
        share.writes = writes.0.to_vec();
        self.holds.shares.bytes += writes.0.len();
        self.holds.shares.open.insert(stamp, share);
        Ok(())
    }

    /// Rule 1. `item` is the stamp of the key's item or denial.
    #[inline]
    fn check_free(
        &self,
        env: &Env,
        (hash, item): (KeyHash, Option<Stamp>),
        version: Version,
        now: UnixMs,
    ) -> Result<(), Answer<'static>> {
        let hold = self.holds.get(hash).map(|it| it.ballot);
        let (promised, is_promise_open) = match planted(Mutation::StagePastPromise) {
            true => Default::default(),
            false => self.promises.last_ballot(hash, item),
        };
        let written = item.filter(|_| !planted(Mutation::StageBelowItem));
        let newest = written.max(hold).map_or(promised, |it| promised.max(it.0));
        let is_in_use = hold.is_some()
            || is_promise_open
            || self.holds.is_wanted(env, hash)
            || self.reservations.contains(hash, now)
            || self.tours.get(hash).is_some()
            || self.outdated.contains(hash)
            || item.is_some_and(|it| it.1 == Origin::DOUBT);
        match is_in_use || newest >= version {
            true => Err(Answer::Taken { key: hash, newest }),
            false => Ok(()),
        }
    }

    /// Tells what this core has of a batch in one partition (rule 2).
    pub fn handle_poll(
        &mut self,
        env: &Env,
        (batch, partition): (Stamp, PartitionId),
        now: UnixMs,
    ) -> Answer<'static> {
        let counts = self.counts(env, partition) || planted(Mutation::CopierSaysNo);
        let shares = &mut self.holds.shares;
        if shares.standing(batch) == Some(Standing::Committed) {
            return Answer::Polled(ShareState::Committed);
        }
        if !counts {
            return Answer::Refused(Refusal::Behind);
        }
        let Some(share) = shares.open.get_mut(&batch) else {
            if !planted(Mutation::PollWithoutFence) {
                shares.refuse(batch, now);
            }
            return Answer::Polled(ShareState::Lacking);
        };
        share.standing = Standing::Polled;
        let keys = (share.keys.iter()).filter(|it| it.hash.partition() == partition);
        let hashes = keys.map(|it| match it.source {
            Source::Granted(_) => splitmix64(it.hash.0 ^ it.replaced),
            Source::Snapshot | Source::Copy => 0,
        });
        let staged = hashes.reduce(u64::wrapping_add);
        Answer::Polled(
            staged.map_or(ShareState::Lacking, |replaced| ShareState::Staged {
                replaced,
            }),
        )
    }

    /// Ends this core's share of a batch, if it has one.
    pub fn handle_ending(
        &mut self,
        env: &mut Env,
        (batch, ending): (Stamp, Ending),
        now: UnixMs,
    ) -> Answer<'static> {
        if !is_serving(env, now) {
            return Answer::Refused(Refusal::NotJoined);
        }
        let shares = &mut self.holds.shares;
        match (ending, shares.standing(batch)) {
            (Ending::Commit, _) => self.commit_share(env, batch, now),
            // A copy may have brought further writes since.
            (Ending::Forget, _) => {
                self.commit_share(env, batch, now);
                self.holds.shares.open.remove(&batch);
            }
            (Ending::Withdraw, Some(Standing::Polled)) if !planted(Mutation::WithdrawPolled) => {
                return Answer::Refused(Refusal::Busy);
            }
            (_, Some(Standing::Committed)) => return Answer::Refused(Refusal::Busy),
            (Ending::Abort, _) if !planted(Mutation::AbortWithoutFetch) => {
                shares.refuse(batch, now);
            }
            (Ending::Withdraw | Ending::Abort, _) => {
                for key in shares.refuse(batch, now) {
                    self.holds.end(key.hash, batch);
                }
            }
        }
        Answer::Stored { holding: false }
    }

    fn commit_share(&mut self, env: &mut Env, batch: Stamp, now: UnixMs) {
        let Some(share) = self.holds.shares.open.get_mut(&batch) else {
            return;
        };
        (share.standing, share.is_overdue) = (Standing::Committed, false);
        let writes = std::mem::take(&mut share.writes);
        let mut hashes = Vec::with_capacity(share.keys.len());
        let pending = (share.keys.iter_mut())
            .filter_map(|it| std::mem::take(&mut it.is_pending).then_some(it.hash));
        hashes.extend(pending);
        self.holds.shares.bytes -= writes.len();
        if planted(Mutation::ForgetAtCommit) {
            self.holds.shares.open.remove(&batch);
        }
        let mut writes = BatchWrites(&writes);
        for hashes in hashes.chunks(PREFETCHED_MAX) {
            env.local.shard().prefetch_for_writes(hashes);
            for (&hash, op) in hashes.iter().zip(&mut writes) {
                let partition = hash.partition();
                match self.holds(partition) || self.refusal(env, partition).is_none() {
                    true => _ = self.install(env, hash, &op, now),
                    false => self.holds.end(hash, batch),
                }
            }
        }
    }
}

fn is_serving(env: &Env, now: UnixMs) -> bool {
    env.view.joined() && env.view.has_lease(now)
}

#[inline]
fn fingerprint((version, origin): Stamp) -> u64 {
    (splitmix64(version.get()) ^ u64::from(origin.0)).max(1)
}
