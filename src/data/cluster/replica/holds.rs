//! The keys that transactions hold at this owner (`paxos::transaction`).
//!
//! A *hold* is a promise that names its transaction's record, the *home*. An owner's rules:
//!
//! 1. A held key refuses all other writes, promises and linearizable reads. Repairs, eviction and expiry pass.
//! 2. A hold never lapses. It ends by its write, by a withdrawal, or once its record is finished (`cluster::finishing`).
//! 3. A plain read waits for a hold whose key may be written. It waits only for the first that it meets, since any later
//!    one began after the read.
//! 4. An owner serves a partition's copy only once its holds from earlier configurations have ended. The new owner
//!    never got those. But a hold may be unable to end before its partition is copied: one from a snapshot, or one whose
//!    other owners have lost their data. So the copy carries those from snapshots, and those that have lasted.
//! 5. An Install is committed, so the owner logs it as accepted, whatever its item, promise or configuration.
//!
//! The hold of a batch has its write beside it (`shares`). No record decides it.
//!
//! So that nobody starves, a key that has refused a write stays free for it for a moment. So does one that has refused a
//! record that does not [move](crate::commands::route), a part of a large transaction, or a transaction that *insists*. That needs every owner, where a change needs only a quorum.

pub mod shares;

use std::collections::{BTreeMap, HashMap, HashSet};

use hashbrown::HashTable;

use self::shares::Shares;
use super::Replica;
use super::lines::{PLACE_MS, in_line};
use super::promises::{NO_BALLOT, is_configured};
use crate::bytes::{Malformed, Reader, put_part};
use crate::clock::{Origin, SteadyMs, UnixMs, Version};
use crate::cluster::env::{Call, Env, Stamp};
use crate::cluster::message::{Answer, HoldOp, InstallOp, PrepareOp, Refusal, WriteOp};
use crate::cluster::view::Configuration;
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::Resident;

/// An idle core keeps room for so many holds.
const CAPACITY_KEPT: usize = 1_024;
/// The most keys that a core keeps free for those whom they have refused.
const WANTED_MAX: usize = 16_384;

/// How a hold has come to an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Its coordinator has asked for it.
    Granted(Configuration),
    Snapshot,
    /// The copy of its partition has carried it.
    Copy,
}

impl Source {
    /// Whether it was granted before the partition's owners or their processes changed.
    fn is_earlier(self, env: &Env, partition: PartitionId) -> bool {
        matches!(self, Self::Granted(it) if it != env.view.configuration(partition))
    }
}

/// Whether a copy has waited long enough for what began at this time.
fn has_lasted(env: &Env, since: SteadyMs) -> bool {
    env.steady.now().since(since) >= 2 * env.config.patience_ms
}

/// One held key.
#[derive(Debug)]
pub struct Hold {
    pub hash: KeyHash,
    pub key: Box<[u8]>,
    pub ballot: Stamp,
    pub home: PartitionId,
    may_write: bool,
    is_staged: bool,
    source: Source,
    /// Holds are numbered in the order in which they began.
    number: u64,
    /// When its coordinator last asked for it.
    pub renewed: SteadyMs,
    /// When it first kept a request waiting. Only the time for which it is overdue counts.
    pub awaited_since: Option<SteadyMs>,
    /// This core's reads that wait for it.
    readers: Vec<Call>,
}

impl Hold {
    /// Whether it has kept requests waiting for so long that they fail instead. Its record has most likely no quorum.
    pub fn is_stuck(&self, env: &Env) -> bool {
        self.awaited_since
            .is_some_and(|it| env.steady.now().since(it) >= env.config.patience_ms)
    }

    /// Whether it is for a part of a transaction, whose coordinator may still be at work.
    #[inline]
    pub fn is_spared(&self, env: &Env) -> bool {
        self.is_staged && env.spares(self.ballot.1, env.steady.now().since(self.renewed))
    }

    fn is_earlier(&self, env: &Env) -> bool {
        self.source.is_earlier(env, self.hash.partition())
    }

    /// Whether a copy of its partition carries it, instead of waiting for its end (rule 4).
    fn is_carried(&self, env: &Env) -> bool {
        let has_lasted = has_lasted(env, self.renewed)
            && !self.is_spared(env)
            && !planted(Mutation::CopyAwaitsEveryHold);
        !matches!(self.source, Source::Granted(_)) || has_lasted && self.is_earlier(env)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_part(out, &self.key);
        out.extend(self.ballot.0.get().to_le_bytes());
        out.extend(self.ballot.1.0.to_le_bytes());
        out.extend((self.home.index() as u16).to_le_bytes());
        out.push(self.may_write.into());
    }

    fn refuse(&mut self, env: &Env) -> Answer<'static> {
        self.awaited_since.get_or_insert(env.steady.now());
        match self.is_stuck(env) {
            true => Answer::Refused(Refusal::Stuck),
            false => Answer::OnHold {
                ballot: self.ballot,
                home: self.home,
                is_staged: self.is_staged,
            },
        }
    }
}

/// Until when a key stays free for a request that it has refused.
#[derive(Clone, Copy, Debug, Default)]
struct Wanted {
    by_write: SteadyMs,
    /// Higher records move to that one.
    by_record: Option<(PartitionId, SteadyMs)>,
    by_insisting: SteadyMs,
    by_part: SteadyMs,
}

impl Wanted {
    fn until(&self) -> SteadyMs {
        let by_record = self.by_record.map_or(self.by_write, |it| it.1);
        (self.by_write.max(by_record)).max(self.by_insisting.max(self.by_part))
    }
}

/// One core's holds.
#[derive(Debug, Default)]
pub struct Holds {
    table: HashTable<Hold>,
    pub shares: Shares,
    begun: u64,
    wanted: HashMap<KeyHash, Wanted>,
    /// The keys that were awaited and are free now, and the reads that may go on.
    freed: Vec<KeyHash>,
    readers: Vec<Call>,
}

fn order(hold: &Hold) -> u64 {
    hold.hash.for_table()
}

impl Holds {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Hold> {
        self.table.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Hold> {
        self.table.iter_mut()
    }

    #[inline]
    pub fn get(&self, hash: KeyHash) -> Option<&Hold> {
        if self.is_empty() {
            return None;
        }
        self.table.find(hash.for_table(), |it| it.hash == hash)
    }

    #[inline]
    fn get_mut(&mut self, hash: KeyHash) -> Option<&mut Hold> {
        if self.is_empty() {
            return None;
        }
        self.table.find_mut(hash.for_table(), |it| it.hash == hash)
    }

    #[inline]
    pub fn contains(&self, hash: KeyHash) -> bool {
        self.get(hash).is_some()
    }

    /// Whether a plain read has to wait (rule 3).
    #[inline]
    pub fn hides(&self, hash: KeyHash) -> bool {
        self.get(hash).is_some_and(|it| it.may_write) && !planted(Mutation::ReadPassesHold)
    }

    /// The number of the next hold.
    pub fn next_number(&self) -> u64 {
        self.begun
    }

    /// Whether a hold that began before `number` still hides a key. It then counts as awaited.
    pub fn await_earlier(&mut self, env: &Env, number: u64) -> bool {
        let mut has_any = false;
        for hold in (self.table.iter_mut()).filter(|it| it.number < number && it.may_write) {
            has_any |= matches!(hold.refuse(env), Answer::OnHold { .. });
        }
        has_any
    }

    /// Has one of this core's reads wait for a key's hold.
    pub fn add_reader(&mut self, env: &Env, hash: KeyHash, call: Call) {
        if let Some(hold) = self.get_mut(hash) {
            hold.awaited_since.get_or_insert(env.steady.now());
            hold.readers.push(call);
        }
    }

    /// The answer to a peer's read, if that has to wait. It has waited for the hold of `met` already.
    #[inline]
    pub fn refusal_of_read(
        &mut self,
        env: &Env,
        hash: KeyHash,
        met: Option<Stamp>,
    ) -> Option<Answer<'static>> {
        if !self.hides(hash) {
            return None;
        }
        let hold = self.get_mut(hash)?;
        (met.is_none_or(|it| it == hold.ballot) || planted(Mutation::ReadAwaitsEveryHold))
            .then(|| hold.refuse(env))
    }

    /// The answer to a write or a change of one key, if that is held. Otherwise the write has had its chance.
    #[inline]
    pub fn refusal_of_write(&mut self, env: &Env, hash: KeyHash) -> Option<Answer<'static>> {
        if self.is_empty() && self.wanted.is_empty() {
            return None;
        }
        let refusal = self.get_mut(hash).map(|it| it.refuse(env));
        self.want(env, hash, refusal.is_some(), |it| &mut it.by_write);
        refusal
    }

    /// Has a change of one key wait for its hold, unless that lasts longer than usual. The key then stays free for the change.
    #[inline]
    pub fn await_brief_hold(&mut self, env: &Env, hash: KeyHash) -> bool {
        let is_brief = |it: &Hold| {
            !it.is_staged && env.steady.now().since(it.renewed) < PLACE_MS + env.late_ms()
        };
        self.get(hash).is_some_and(is_brief) && self.refusal_of_write(env, hash).is_some()
    }

    /// The answer to a request for a hold, if it cannot have the key. One that `insists` leaves no gap for writes.
    fn refusal_of_hold(
        &mut self,
        env: &Env,
        hash: KeyHash,
        (ballot, op): (Option<Stamp>, HoldOp),
        insists: bool,
    ) -> Option<Answer<'static>> {
        let (refusal, stays) = match self.get_mut(hash) {
            Some(hold) if Some(hold.ballot) == ballot => return None,
            Some(hold) => (
                Some(hold.refuse(env)),
                op.home <= hold.home || hold.is_staged,
            ),
            None => (None, false),
        };
        if op.is_staged {
            self.want(env, hash, refusal.is_some(), |it| &mut it.by_part);
        } else if self
            .wanting_record(env, hash)
            .is_none_or(|it| op.home <= it)
        {
            self.want(env, hash, stays, |it| {
                &mut it.by_record.insert((op.home, SteadyMs::default())).1
            });
        }
        if refusal.is_some() || self.wanted.is_empty() {
            return refusal;
        }
        let (wanted, now) = (self.wanted.get(&hash)?, env.steady.now());
        let (is_staged, home) = (now < wanted.by_part, self.wanting_record(env, hash));
        if is_staged || home.is_some() && !op.is_staged {
            return Some(Answer::OnHold {
                ballot: NO_BALLOT,
                home: home.unwrap_or(op.home),
                is_staged,
            });
        }
        (now < wanted.by_write && !insists).then_some(Answer::Refused(Refusal::Busy))
    }

    #[inline]
    fn wanting_record(&self, env: &Env, hash: KeyHash) -> Option<PartitionId> {
        let (record, until) = self.wanted.get(&hash)?.by_record?;
        (env.steady.now() < until).then_some(record)
    }

    /// Whether a key stays free for anybody.
    #[inline]
    fn is_wanted(&self, env: &Env, hash: KeyHash) -> bool {
        !self.wanted.is_empty()
            && (self.wanted.get(&hash)).is_some_and(|it| env.steady.now() < it.until())
    }

    #[inline]
    fn is_insisted_on(&self, env: &Env, hash: KeyHash) -> bool {
        !self.wanted.is_empty()
            && (self.wanted.get(&hash)).is_some_and(|it| env.steady.now() < it.by_insisting)
    }

    fn want(
        &mut self,
        env: &Env,
        hash: KeyHash,
        is_wanted: bool,
        until: impl FnOnce(&mut Wanted) -> &mut SteadyMs,
    ) {
        if is_wanted && self.wanted.len() < WANTED_MAX {
            let end = env.steady.now().later(PLACE_MS + env.late_ms());
            *until(self.wanted.entry(hash).or_default()) = end;
        } else if !is_wanted
            && !self.wanted.is_empty()
            && let Some(wanted) = self.wanted.get_mut(&hash)
        {
            *until(wanted) = SteadyMs::default();
        }
    }

    /// Begins a hold, or renews it.
    fn grant(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        (ballot, op): (Stamp, HoldOp),
        source: Source,
        now: SteadyMs,
    ) {
        let entry = self
            .table
            .entry(hash.for_table(), |it| it.hash == hash, order);
        let mut entry = entry.or_insert_with(|| Hold {
            hash,
            key: key.into(),
            ballot,
            home: op.home,
            may_write: false,
            is_staged: op.is_staged,
            source,
            number: self.begun,
            renewed: now,
            awaited_since: None,
            readers: Vec::new(),
        });
        let hold = entry.get_mut();
        debug_assert_eq!((hold.ballot, hold.home), (ballot, op.home), "rule 1");
        (hold.may_write, hold.renewed) = (hold.may_write || op.may_write, now);
        self.begun += 1;
    }

    /// Ends the hold of a ballot, if that has the key.
    #[inline]
    pub fn end(&mut self, hash: KeyHash, ballot: Stamp) {
        let is_it = |it: &Hold| it.hash == hash && it.ballot == ballot;
        if !self.is_empty()
            && let Ok(entry) = self.table.find_entry(hash.for_table(), is_it)
        {
            let (mut hold, _) = entry.remove();
            self.freed.extend(hold.awaited_since.map(|_| hash));
            self.readers.append(&mut hold.readers);
        }
    }

    /// Stops sparing the holds of a record that is finished up to `highest`. Returns whether one was staged.
    pub fn unstage(&mut self, home: PartitionId, highest: Version) -> bool {
        let mut has_any = false;
        for hold in (self.iter_mut()).filter(|it| it.home == home && it.ballot.0 <= highest) {
            has_any |= std::mem::take(&mut hold.is_staged);
        }
        has_any
    }

    /// Takes the keys that requests have waited for, and that have become free.
    #[inline]
    pub fn take_freed(&mut self) -> Option<Vec<KeyHash>> {
        (!self.freed.is_empty()).then(|| std::mem::take(&mut self.freed))
    }

    /// A read whose hold has ended, or is stuck.
    #[inline]
    pub fn next_reader(&mut self) -> Option<Call> {
        self.readers.pop()
    }

    /// Gives up the reads that wait in vain, and forgets who has stopped asking.
    pub fn tick(&mut self, env: &Env) {
        let now = env.steady.now();
        for hold in self
            .table
            .iter_mut()
            .filter(|it| it.awaited_since.is_some())
        {
            if hold.is_spared(env) {
                hold.awaited_since = Some(now);
            } else if hold.is_stuck(env) {
                self.readers.append(&mut hold.readers);
            }
        }
        self.wanted.retain(|_, it| now < it.until());
        if self.is_empty() {
            self.table.shrink_to(CAPACITY_KEPT, order);
        }
    }

    /// The lowest ballot in each partition that has holds.
    pub fn lowest_ballots(&self) -> BTreeMap<PartitionId, Version> {
        let mut lowest = BTreeMap::new();
        for &Hold { hash, ballot, .. } in self.iter() {
            let known = lowest.entry(hash.partition()).or_insert(ballot.0);
            *known = ballot.0.min(*known);
        }
        lowest
    }

    /// Appends all holds, for a snapshot.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|it| it.encode(out));
    }

    /// The encoded holds and shares that the copy of each partition has to carry (rule 4).
    pub fn to_carry(&self, env: &Env) -> HashMap<PartitionId, Vec<u8>> {
        let mut carried = HashMap::<_, Vec<u8>>::new();
        if !planted(Mutation::CopyWithoutHolds) {
            for hold in (self.iter()).filter(|it| it.is_carried(env)) {
                hold.encode(carried.entry(hold.hash.partition()).or_default());
            }
            if !env.view.has_older_member() {
                self.shares.carry(env, &mut carried);
            }
        }
        carried
    }

    /// Holds a key for a write of a restored record, unless it is held already.
    pub fn restore_for(&mut self, write: &WriteOp<'_>, home: PartitionId) {
        let (hash, ballot) = (KeyHash::of(write.key), (write.version, write.origin));
        let op = HoldOp {
            home,
            may_write: true,
            is_staged: false,
        };
        if !self.contains(hash) {
            self.grant(
                (hash, write.key),
                (ballot, op),
                Source::Snapshot,
                SteadyMs::default(),
            );
        }
    }

    /// Takes encoded holds and shares of the partitions that `is_meant`. Returns the partitions that lack one of them, because its key
    /// has another hold. An owner that has that from its own snapshot lacks none.
    ///
    /// # Errors
    ///
    /// If they are malformed.
    pub fn restore(
        &mut self,
        mut reader: Reader<'_>,
        source: Source,
        is_meant: impl Fn(PartitionId) -> bool,
    ) -> Result<HashSet<PartitionId>, Malformed> {
        let mut lacking = HashSet::new();
        while !reader.0.is_empty() {
            let key = reader.part()?;
            if key.is_empty() {
                self.shares.restore(&mut reader, source, &is_meant)?;
                continue;
            }
            let version = Version::new(reader.u64()?).ok_or(Malformed)?;
            let (hash, ballot) = (KeyHash::of(key), (version, Origin(reader.u32()?)));
            let op = HoldOp {
                home: PartitionId::new(reader.u16()?.into()).ok_or(Malformed)?,
                may_write: reader.u8()? != 0,
                is_staged: false,
            };
            match self.get(hash) {
                _ if !is_meant(hash.partition()) => {}
                // Its coordinator has most likely ended, so it is overdue.
                None => self.grant((hash, key), (ballot, op), source, SteadyMs::default()),
                Some(own) if own.ballot == ballot || own.source == Source::Snapshot => {}
                Some(_) => _ = lacking.insert(hash.partition()),
            }
        }
        Ok(lacking)
    }
}

impl Replica {
    #[inline]
    pub fn key_holds(&self) -> &Holds {
        &self.holds
    }

    #[inline]
    pub fn key_holds_mut(&mut self) -> &mut Holds {
        &mut self.holds
    }

    /// The answer to a Look or a Prepare that a hold keeps from its key (rule 1).
    #[inline]
    pub(super) fn refusal_of_prepare(
        &mut self,
        env: &Env,
        hash: KeyHash,
        op: &PrepareOp<'_>,
    ) -> Option<Answer<'static>> {
        match (op.hold, op.ballot) {
            (Some(hold), ballot) => {
                let holds = &mut self.holds;
                let refusal = holds.refusal_of_hold(env, hash, (ballot, hold), op.reserves)?;
                // Its place would keep out the change for which the key stays free.
                if let Some((_, origin)) = ballot {
                    self.lines.leave_line(hash, in_line(origin, true));
                }
                Some(refusal)
            }
            // A transaction's Look gets the item, for which this owner does not vouch.
            (None, None) if op.in_transaction => None,
            // The key stays free for a change until it has a promise.
            (None, Some((_, origin))) if !self.holds.contains(hash) => {
                let is_wanted = origin != Origin::DOUBT && self.holds.is_insisted_on(env, hash);
                is_wanted.then_some(Answer::Refused(Refusal::Busy))
            }
            (None, _) => self.holds.refusal_of_write(env, hash),
        }
    }

    /// Records that a promise was refused because of another write.
    pub(super) fn note_refused_hold(&mut self, env: &Env, hash: KeyHash, op: &PrepareOp<'_>) {
        if op.hold.is_some() && op.reserves {
            self.holds.want(env, hash, true, |it| &mut it.by_insisting);
        }
    }

    /// Makes the promise that was just given a hold, if the Prepare asks for that. A change has had its chance with it.
    #[inline]
    pub(super) fn grant_hold(&mut self, env: &mut Env, hash: KeyHash, op: &PrepareOp<'_>) {
        let Some((ballot, hold)) = op.ballot.zip(op.hold) else {
            return self.holds.want(env, hash, false, |it| &mut it.by_write);
        };
        self.holds.want(env, hash, false, |it| &mut it.by_insisting);
        if hold.may_write {
            env.local.shard_mut().revoke_permit(hash, op.key);
        }
        let (source, now) = (Source::Granted(op.configuration), env.steady.now());
        (self.holds).grant((hash, op.key), (ballot, hold), source, now);
    }

    /// Stores a write of a committed transaction, and ends its hold (rule 5).
    pub fn install(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        op: &InstallOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let (write, stamp) = (&op.write, (op.write.version, op.write.origin));
        let votes = self.votes(env, hash.partition());
        if !planted(Mutation::InstallIsNoVote) {
            self.promises.note_installed(hash, stamp, op.base, votes);
        }
        self.reservations.release(hash, stamp);
        self.holds.end(hash, stamp);
        match self.take_in(env, hash, write, now) {
            Answer::Stored { .. } | Answer::Stale { .. } => {}
            refusal if write.source().is_some() => {
                self.outdated.ask_again(hash);
                return refusal;
            }
            Answer::Refused(Refusal::Pulling) if self.give_up_patch(env, hash, op, now) => {}
            refusal => return refusal,
        }
        let is_configured = is_configured(env, hash, op.configuration);
        let holding = is_configured && self.counts(env, hash.partition());
        Answer::Stored { holding }
    }

    /// Whether the base of a patch is gone for good. If it was evicted, so is the patch.
    #[cold]
    fn give_up_patch(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        op: &InstallOp<'_>,
        now: UnixMs,
    ) -> bool {
        let Some(known) = env.local.known(hash, op.write.key) else {
            return false;
        };
        let stamp = (known.version, known.origin);
        let is_gone = stamp > op.base || stamp == op.base && known.tombstone;
        if is_gone && known.origin == Origin::DENIAL {
            let denial = WriteOp::tombstone(op.write.key, Resident::denial(op.write.version));
            self.take_in(env, hash, &denial, now);
        }
        is_gone
    }

    /// Whether a partition may be copied now (rule 4). An owner that is copying itself counts for no quorum, and the end
    /// of its holds may need its copy.
    pub fn may_be_copied(&self, env: &Env) -> impl Fn(PartitionId) -> bool + use<> {
        let earlier = (self.holds.iter()).filter(|it| it.is_earlier(env) && !it.is_carried(env));
        let awaited =
            (earlier.map(|it| it.hash.partition())).chain(self.holds.shares.withheld(env));
        let withheld = HashSet::<PartitionId>::from_iter(awaited.filter(|&it| self.holds(it)));
        move |partition| !withheld.contains(&partition) || planted(Mutation::CopyPastHolds)
    }
}
