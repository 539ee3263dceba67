//! The owner's (acceptor's) side of conditional writes.
//!
//! **Each key is a CASPaxos register** (Rystsov, "CASPaxos: replicated state machines without
//! logs", 2018) with versions as ballots. A proposer gets a quorum of owners to *promise* to refuse
//! anything older than its ballot. It computes the new value from the newest item they report, and
//! gets a quorum to *accept* it under the ballot (`cluster::paxos`). Plain writes
//! still take one round trip, but respect promises.
//!
//! An owner's rules:
//!
//! 1. *Prepare*: refuse a ballot unless its version exceeds those of the item (or floor) and all promises,
//!    since no two conditional writes may share a version. Also refuse for a while if another node's
//!    write is in progress. Otherwise record it and report the item.
//! 2. *Accept*: store a write if its ballot is the last one promised, and the promise is recent.
//! 3. Refuse a plain *write* older than a promise. Respond with the ballot, which is odd
//!    ([`Version::is_conditional`]), or with an odd version above the item if that is newer. A
//!    write may count itself as overwritten by a newer plain write, but never by a conditional
//!    write, which would have had to see it.
//! 4. Repairs, hints and anti-entropy ignore promises, so replicas still converge. But an item that
//!    arrives this way below a promise proves nothing: the proposer may have missed it and may
//!    still change its predecessor. Report such an item as not *sure*.
//! 5. *Withdraw*: a proposer withdraws an unused ballot if its condition failed or it was outbid.
//!    Rules 3 and 4 then apply as if its Prepare had been lost. A Withdraw that is lost or arrives
//!    after a greater ballot has no effect, which costs only time and memory.
//!
//! 6. A transaction's promise is a hold (`replica::holds`). If that ends while the promise is open, the key *awaits a
//!    transaction*: refuse other changes and linearizable reads of it. While any other ballot is open, tell a
//!    transaction that the item is not sure, so that it rewrites the key (`paxos::transaction`).
//! 7. Remember each write that is accepted, written back or reported as sure (`replica::votes`). An
//!    item that is reported with a promise counts only if nothing is accepted under that promise.
//! 8. On a tour, a write is often replaced before it comes a second time, or overtaken on its way to its sponsor. So
//!    vouch for a write when accepting it while the key is being read, and when accepting its successor in its place.
//!    Confirm such a write when it comes.
//!
//! **Restarts and ownership changes.** A restarted owner has forgotten what it promised and
//! accepted. That is safe because all messages of an operation carry one [`Configuration`], which
//! identifies each owner's process, and an owner refuses any configuration but its own. A new
//! process holds a partition only after syncing with the other owners, which must know of it to
//! respond. By then, every operation involving the old process is decided: accepted by an owner
//! that the new process copied from, or refused by all. This argument does not rely on clocks.
//!
//! **Memory.** Accepting a change ends its promise. The item, or the floor in its place, then refuses older ballots, and
//! the vote answers for the rest: rule 3, testimonies and the write's predecessor. Any other promise *lasts*: that of a
//! transaction, a record or a guard, and one that is withdrawn or outlives its turn.
//!
//! Such a promise is *settled* once it is withdrawn or the owner has stored a write at least
//! as new. A settled promise is safe to forget. That happens after [`KEPT_MS`], or sooner if the
//! table exceeds [`PROMISES_KEPT`], so table size does not limit the conditional write rate. Only a
//! crash or a lost or reordered message leaves a promise unsettled. It then stays for
//! [`UNSETTLED_MS`], and at [`PROMISES_MAX`] promises beside those of holds (15 MB) new keys are refused. The greatest
//! forgotten ballot is the *floor* for all keys: no older ballot is promised, and no older plain
//! write counts itself as overwritten. An empty table costs plain writes no lookup.

use std::collections::VecDeque;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::lines::{PLACE_MS, in_line};
use super::votes::VoteLog;
use super::{Replica, tracks_tentative};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Env, Stamp, is_ballot, is_plain};
use crate::cluster::message::{
    Answer, Held, HeldBody, PrepareOp, Refusal, Vote, VoteKind, WriteOp,
};
use crate::cluster::view::Configuration;
use crate::commands::transaction::record_key;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;
use crate::store::Attributes;

/// How long after a promise its write is still accepted.
pub const ACCEPTED_MS: u64 = 10_000;
/// How long a settled promise is kept if there is room, so a slow proposer can learn its outcome.
pub const KEPT_MS: u64 = 3 * ACCEPTED_MS;
/// How long an unsettled promise is kept: far longer than any owner accepts its write.
pub const UNSETTLED_MS: u64 = 300_000;
/// How many promises a core keeps before it forgets settled ones early.
pub const PROMISES_KEPT: usize = 16_384;
/// How many promises a core keeps at most.
pub const PROMISES_MAX: usize = 65_536;
/// How long other proposers wait for a promised write to arrive or be withdrawn.
pub const TURN_MS: u64 = 100;
/// The same for a proposer that has been left behind.
pub const BRIEF_TURN_MS: u64 = 5;
/// The pace at which a busy node finishes an abandoned transaction. The largest takes five seconds.
const RECOVERED_BYTES_PER_MS: u64 = 4 << 10;

/// Old promises checked for removal per new promise.
const MAKE_ROOM_STEPS: usize = 8;

/// From [`SPLIT_AT`] on, promises are in so many tables. Growing a single one would hold the core for milliseconds.
const TABLES: usize = 32;
const SPLIT_AT: usize = 3_500;

#[derive(Debug, Default)]
struct Tables {
    all: [HashTable<Promise>; TABLES],
    /// 0 while all promises are in the first.
    mask: usize,
}

impl Tables {
    /// By bits that a table itself does not use.
    #[inline]
    fn index(&self, hash: KeyHash) -> usize {
        ((hash.for_table() >> 40) as usize & self.mask) % TABLES
    }

    #[inline]
    fn of(&self, hash: KeyHash) -> &HashTable<Promise> {
        &self.all[self.index(hash)]
    }

    #[inline]
    fn of_mut(&mut self, hash: KeyHash) -> &mut HashTable<Promise> {
        &mut self.all[self.index(hash)]
    }

    #[cold]
    fn split(&mut self) {
        if std::mem::replace(&mut self.mask, TABLES - 1) == 0 {
            let hash_of = |promise: &Promise| promise.hash.for_table();
            for promise in std::mem::take(&mut self.all[0]) {
                self.of_mut(promise.hash)
                    .insert_unique(hash_of(&promise), promise, hash_of);
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Promise {
    hash: KeyHash,
    /// The greatest ballot promised.
    ballot: Stamp,
    /// Whether nothing will be written under `ballot`.
    is_withdrawn: bool,
    /// How many further inquiries have `ballot` as their guard, because their writes tie.
    sharers: u8,
    /// Whether `ballot` is a transaction's, and whether `earlier` is.
    in_transaction: (bool, bool),
    /// Whether `ballot` is that of a transaction which may build on an item that is not proven.
    may_adopt: bool,
    /// Whether a hold has put it into the table.
    began_as_hold: bool,
    /// Whether it is in [`Promises::lasting`], and so outlives its write.
    lasts: bool,
    /// Whether this owner cast votes when it promised `ballot`.
    votes: bool,
    /// The greatest ballot before it that was not withdrawn; [`NO_BALLOT`] if there is none.
    earlier: Stamp,
    /// The item reported with the earliest promise that no newer item has superseded.
    told: Option<Stamp>,
    /// The last accepted write and its predecessor.
    accepted: Option<(Stamp, Stamp)>,
    since: UnixMs,
}

/// Stands for `None` where that would make each promise 8 bytes larger.
pub(super) const NO_BALLOT: Stamp = (Version::ZERO, Origin(0));

impl Promise {
    /// The last accepted write. Its item may have since expired or been cleared.
    fn stored(&self) -> Option<Stamp> {
        self.accepted.map(|(write, _)| write)
    }

    /// The greatest ballot under which something may be written.
    fn binding(&self) -> Option<Stamp> {
        match self.is_withdrawn {
            true => Some(self.earlier).filter(|&earlier| earlier != NO_BALLOT),
            false => Some(self.ballot),
        }
    }

    /// The votes that `ballot` leaves if no write is accepted under it. A transaction is committed by
    /// its record, whether or not its keys are accepted.
    fn pending_votes(&self) -> impl Iterator<Item = Vote> + use<> {
        let is_pending = self.votes && !self.is_withdrawn && self.stored() != Some(self.ballot);
        let writes = [self.told, self.may_adopt.then_some(self.ballot)];
        let kinds = [VoteKind::Shown, VoteKind::Possible];
        let votes = writes.into_iter().zip(kinds).filter(move |_| is_pending);
        votes.filter_map(|(write, kind)| {
            Some(Vote {
                write: write?,
                kind,
            })
        })
    }

    fn log_pending_votes(&self, log: &mut VoteLog) {
        for vote in self.pending_votes() {
            log.add(self.hash, vote.write, vote.kind);
        }
    }

    fn make_lasting(&mut self, lasting: &mut VecDeque<(KeyHash, UnixMs)>, now: UnixMs) {
        if !std::mem::replace(&mut self.lasts, true) {
            lasting.push_back((self.hash, now));
        }
    }

    fn is_bound_by_transaction(&self) -> bool {
        match self.is_withdrawn {
            true => self.in_transaction.1,
            false => self.in_transaction.0,
        }
    }

    /// Whether a ballot other than `own` may still write over `item`, and if so, whether it is a
    /// transaction's.
    fn open_ballot(&self, item: Option<Stamp>, own: Option<Stamp>) -> Option<bool> {
        let (binding, in_transaction) = match own == Some(self.ballot) {
            true => (
                Some(self.earlier).filter(|&it| it != NO_BALLOT),
                self.in_transaction.1,
            ),
            false => (self.binding(), self.is_bound_by_transaction()),
        };
        (item.max(self.stored()) < binding).then_some(in_transaction)
    }

    /// Whether the write of `ballot` may still come, and would replace `item`.
    fn is_open(&self, item: Option<Stamp>) -> bool {
        !self.is_withdrawn && item.max(self.stored()) < Some(self.ballot)
    }

    /// Whether the write of `ballot` has yet to come, and needs this owner's vote whatever its item is.
    fn is_adopting(&self) -> bool {
        self.may_adopt && self.stored() != Some(self.ballot)
    }

    /// Whether other proposers still wait for `ballot`.
    fn is_recent(&self, env: &Env, now: UnixMs) -> bool {
        now.0.saturating_sub(self.since.0) < env.config.turn_ms
    }

    /// False if `item` arrived below this promise, whose write may still come (rule 4).
    fn is_sure(&self, item: Option<Stamp>) -> bool {
        // Without a floor, an absent item cannot have come from a repair.
        item.is_none() || item >= self.binding() || item == self.told
    }

    /// The predecessor of `item`, if a recent conditional write made it.
    fn made_from(&self, item: Option<Stamp>) -> Option<Stamp> {
        let (write, made_from) = self.accepted?;
        (Some(write) == item).then_some(made_from)
    }
}

/// The promises of one core.
#[derive(Debug, Default)]
pub struct Promises {
    tables: Tables,
    len: usize,
    /// How many of them began as holds.
    of_holds: usize,
    /// The keys whose promises last, in the order they are checked for removal, with the time each was queued.
    lasting: VecDeque<(KeyHash, UnixMs)>,
    /// The table that [`Promises::sweep`] has last looked at.
    swept: usize,
    /// The greatest forgotten ballot.
    floor: Version,
    votes: VoteLog,
}

impl Promises {
    /// The number of promises.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no promises.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    fn get(&self, hash: KeyHash) -> Option<&Promise> {
        if self.is_empty() {
            return None;
        }
        self.tables
            .of(hash)
            .find(hash.for_table(), |promise| promise.hash == hash)
    }

    /// Loads the promises of these keys into the CPU cache.
    #[inline]
    pub(super) fn prefetch(&self, hashes: &[KeyHash]) {
        if !self.lasting.is_empty() {
            let found = hashes.iter().filter_map(|&hash| self.get(hash));
            std::hint::black_box(found.fold(0, |seen, promise| seen ^ promise.since.0));
        }
    }

    /// The key's binding ballot, if it is newer than `stamp`.
    #[inline]
    fn above(&self, hash: KeyHash, stamp: Stamp) -> Option<Stamp> {
        self.get(hash)?.binding().filter(|&ballot| ballot > stamp)
    }

    /// No ballot above this one binds the key, or was accepted with one of these votes.
    pub(super) fn highest(&self, hash: KeyHash, votes: &[Vote]) -> Stamp {
        let floor = (self.floor, Origin(u32::MAX));
        let ended = votes.iter().filter(|it| {
            it.kind.offered_base().is_some() && !planted(Mutation::TestimonyIgnoresVotes)
        });
        (ended.map(|it| it.write)).fold(self.above(hash, floor).unwrap_or(floor), Ord::max)
    }

    /// The highest version that was promised on a key whose item is `item`, and whether a write may still come under a promise.
    #[inline]
    pub(super) fn last_ballot(&self, hash: KeyHash, item: Option<Stamp>) -> (Version, bool) {
        self.get(hash).map_or((self.floor, false), |it| {
            let is_open = it.open_ballot(item, None).is_some() || it.is_adopting();
            (self.floor.max(it.ballot.0), is_open)
        })
    }

    /// The ballot that has its turn on a key whose item is `item`.
    pub(super) fn turn(
        &self,
        env: &Env,
        hash: KeyHash,
        item: Option<Stamp>,
        now: UnixMs,
    ) -> Option<Stamp> {
        let promise = self.get(hash)?;
        (promise.is_open(item) && promise.is_recent(env, now)).then_some(promise.ballot)
    }

    /// Like [`VoteLog::since`], with the votes that the key's last promise may yet leave.
    pub(super) fn votes_since(
        &self,
        hash: KeyHash,
        write: Stamp,
    ) -> Option<impl Iterator<Item = Vote>> {
        let pending = self.get(hash).into_iter().flat_map(Promise::pending_votes);
        let pending = pending.filter(move |vote| vote.write >= write);
        let kind = VoteKind::Possible;
        let logged = self.votes.since(hash, write)?;
        Some(logged.chain(pending.map(move |vote| Vote { kind, ..vote })))
    }

    /// Whether this owner may have voted for a write, or accepted a ballot that would have had to see it.
    fn may_have_used(&self, hash: KeyHash, write: Stamp) -> bool {
        let uses = |vote: Vote| {
            vote.write == write
                || vote.kind.offered_base().is_some() && !planted(Mutation::WriteIgnoresVotes)
        };
        (self.votes_since(hash, write)).is_none_or(|mut votes| votes.any(uses))
    }

    /// Whether this owner has given readers its word on a conditional write.
    fn has_shown(&self, hash: KeyHash, write: Stamp) -> bool {
        let kind = VoteKind::Shown;
        let votes = self.votes.since(hash, write).filter(|_| is_ballot(write));
        votes.is_some_and(|mut votes| votes.any(|it| it == Vote { write, kind }))
    }

    /// Records a promise. Returns false if the table is full.
    fn give(
        &mut self,
        hash: KeyHash,
        ballot: Stamp,
        op: &PrepareOp<'_>,
        item: Option<Stamp>,
        votes: bool,
        now: UnixMs,
    ) -> bool {
        let in_transaction = op.in_transaction;
        let may_adopt = op.hold.is_some();
        // Each hold ends and settles its promise, so a large transaction takes no room from other writes.
        let is_full = self.len() - self.of_holds >= PROMISES_MAX && op.hold.is_none();
        let same = |promise: &Promise| promise.hash == hash;
        let promise = match self
            .tables
            .of_mut(hash)
            .entry(hash.for_table(), same, |promise| promise.hash.for_table())
        {
            Entry::Occupied(known) => {
                let known = known.into_mut();
                debug_assert!(ballot.0 > known.ballot.0, "a key's promises only rise");
                known.log_pending_votes(&mut self.votes);
                (known.may_adopt, known.votes, known.sharers) = (may_adopt, votes, 0);
                if item >= known.binding() {
                    known.told = item;
                }
                known.in_transaction = (in_transaction, known.is_bound_by_transaction());
                known.earlier = known.binding().unwrap_or(NO_BALLOT);
                (known.ballot, known.is_withdrawn, known.since) = (ballot, false, now);
                known
            }
            Entry::Vacant(_) if is_full => return false,
            Entry::Vacant(place) => {
                self.len += 1;
                self.of_holds += usize::from(may_adopt);
                let entry = place.insert(Promise {
                    hash,
                    ballot,
                    is_withdrawn: false,
                    sharers: 0,
                    in_transaction: (in_transaction, false),
                    may_adopt,
                    began_as_hold: may_adopt,
                    lasts: false,
                    votes,
                    earlier: NO_BALLOT,
                    told: item,
                    accepted: None,
                    since: now,
                });
                entry.into_mut()
            }
        };
        if in_transaction || !is_ballot(ballot) || is_record(op.key) {
            promise.make_lasting(&mut self.lasting, now);
        }
        if self.len == SPLIT_AT {
            self.tables.split();
        }
        debug_assert_eq!(
            self.len,
            self.tables.all.iter().map(HashTable::len).sum::<usize>()
        );
        true
    }

    /// Renews a guard for one more inquiry. Returns false unless it is raised.
    fn share_guard(&mut self, hash: KeyHash, guard: Stamp, since: UnixMs) -> bool {
        let is_raised = |it: &Promise| it.hash == hash && it.ballot == guard && !it.is_withdrawn;
        let Some(promise) = self
            .tables
            .of_mut(hash)
            .find_mut(hash.for_table(), is_raised)
        else {
            return false;
        };
        (promise.sharers, promise.since) = (promise.sharers.saturating_add(1), since);
        true
    }

    /// Records that nothing will be written under `ballot`.
    pub(super) fn withdraw(&mut self, hash: KeyHash, ballot: Stamp) {
        let same = |promise: &Promise| promise.hash == hash && promise.ballot == ballot;
        if let Some(promise) = self.tables.of_mut(hash).find_mut(hash.for_table(), same) {
            if promise.sharers > 0 && !planted(Mutation::LowerSharedGuard) {
                promise.sharers -= 1;
                return;
            }
            promise.may_adopt = false;
            promise.log_pending_votes(&mut self.votes);
            promise.is_withdrawn = true;
            promise.make_lasting(&mut self.lasting, promise.since);
            if planted(Mutation::WithdrawEarlier) {
                promise.earlier = NO_BALLOT;
            }
        } else {
            self.votes.retract(hash, ballot);
        }
    }

    /// Lets other nodes go on, if a change has its turn under a ballot up to `highest`. The promise still binds.
    pub(super) fn end_turn(&mut self, env: &Env, hash: KeyHash, highest: Stamp, now: UnixMs) {
        let is_change = |it: &Promise| is_ballot(it.ballot) && !it.in_transaction.0;
        let is_open = |it: &Promise| {
            it.hash == hash && it.ballot <= highest && is_change(it) && it.is_open(None)
        };
        if let Some(promise) = self.tables.of_mut(hash).find_mut(hash.for_table(), is_open) {
            promise.since = promise.since.min(UnixMs(now.0 - env.config.turn_ms));
        }
    }

    /// Whether `ballot` is a change's, is the last one promised, and has yet to write.
    pub(super) fn awaits_write(&self, hash: KeyHash, ballot: Stamp, item: Option<Stamp>) -> bool {
        self.get(hash)
            .is_some_and(|it| it.ballot == ballot && !it.in_transaction.0 && it.is_open(item))
    }

    pub(super) fn note_shown(&mut self, hash: KeyHash, write: Stamp) {
        self.votes.add(hash, write, VoteKind::Shown);
    }

    /// Records the base of a proposal that this owner has refused.
    pub(super) fn note_proposed(&mut self, hash: KeyHash, write: Stamp, base: Stamp) {
        self.votes.add(hash, write, VoteKind::Proposed { base });
    }

    /// Records that the write of `ballot` is a patch. A transaction commits those only on a proven base.
    fn note_patch(&mut self, hash: KeyHash, ballot: Stamp) {
        let same = |promise: &Promise| promise.hash == hash && promise.ballot == ballot;
        if let Some(promise) = self.tables.of_mut(hash).find_mut(hash.for_table(), same) {
            promise.may_adopt = false;
        }
    }

    /// Records an accepted write and its predecessor, which ends a promise that does not last. Returns whether the write
    /// is that of a transaction's key.
    #[inline]
    fn note_accepted(
        &mut self,
        hash: KeyHash,
        write: Stamp,
        made_from: Stamp,
        votes: bool,
    ) -> bool {
        self.votes.add(hash, write, acceptance(made_from, votes));
        if self.is_empty() {
            return false;
        }
        let same = |promise: &Promise| promise.hash == hash;
        let Ok(mut entry) = self.tables.of_mut(hash).find_entry(hash.for_table(), same) else {
            return false;
        };
        let promise = entry.get_mut();
        debug_assert_eq!(promise.ballot, write, "only the last promise is accepted");
        if !promise.lasts {
            self.of_holds -= usize::from(entry.remove().0.began_as_hold);
            self.len -= 1;
            return false;
        }
        promise.accepted = Some((write, made_from));
        promise.in_transaction.0
    }

    /// Records a write of a committed transaction. An owner that had its hold has cast its vote with that.
    pub(super) fn note_installed(&mut self, hash: KeyHash, write: Stamp, base: Stamp, votes: bool) {
        let same = |promise: &Promise| promise.hash == hash && promise.ballot == write;
        let promise = self.tables.of_mut(hash).find_mut(hash.for_table(), same);
        let votes = promise.as_ref().map_or(votes, |it| it.votes);
        if let Some(promise) = promise {
            promise.accepted = Some((write, base));
        }
        self.votes.add(hash, write, acceptance(base, votes));
    }

    /// Checks the `steps` oldest promises that last. Forgets expired ones, and settled ones beyond `kept`.
    /// `newest` returns the stamp of a key's newest item.
    fn forget(
        &mut self,
        steps: usize,
        kept: usize,
        now: UnixMs,
        newest: impl Fn(KeyHash) -> Option<Stamp>,
    ) {
        for _ in 0..steps.min(self.lasting.len()) {
            let Some((hash, noted)) = self.next_to_forget(kept, now) else {
                return;
            };
            self.lasting.pop_front();
            let Ok(found) = self
                .tables
                .of_mut(hash)
                .find_entry(hash.for_table(), |promise| promise.hash == hash)
            else {
                continue;
            };
            let promise = found.get();
            let age_ms = now.0.saturating_sub(promise.since.0);
            let is_settled = promise.stored() >= promise.binding()
                || newest(hash) >= promise.binding()
                || planted(Mutation::ForgetUnsettled);
            let stays = match is_settled {
                // A busy key's ballot is recent. As the floor, it would block other keys' ballots.
                true => promise.since > noted,
                false => age_ms < UNSETTLED_MS,
            };
            if stays {
                self.lasting.push_back((hash, now));
                continue;
            }
            self.floor = self.floor.max(promise.ballot.0);
            promise.log_pending_votes(&mut self.votes);
            self.of_holds -= usize::from(found.remove().0.began_as_hold);
            self.len -= 1;
        }
    }

    /// Makes the promises of one table last that have outlived their turns, so that they are forgotten in the end.
    fn sweep(&mut self, env: &Env, now: UnixMs) {
        if self.len > self.lasting.len() {
            self.swept = (self.swept + 1) & self.tables.mask;
            let promises = self.tables.all[self.swept].iter_mut();
            for promise in promises.filter(|it| !it.is_recent(env, now)) {
                promise.make_lasting(&mut self.lasting, now);
            }
        }
    }

    /// The oldest promise and when it was queued, if it is due for a check.
    #[inline]
    fn next_to_forget(&self, kept: usize, now: UnixMs) -> Option<(KeyHash, UnixMs)> {
        let oldest = self.lasting.front().copied();
        oldest.filter(|(_, noted)| {
            self.lasting.len() > kept || now.0.saturating_sub(noted.0) >= KEPT_MS
        })
    }
}

impl Replica {
    pub fn forget_promises(&mut self, env: &Env, steps: usize, now: UnixMs) {
        let shard = env.local.shard();
        self.promises
            .forget(steps, env.config.promises_kept, now, |hash| {
                let items = shard
                    .contents()
                    .stored_with_hash(hash)
                    .map(|item| item.resident());
                items.map(|item| (item.version, item.origin)).max()
            });
    }

    /// Forgets the lines, reservations, votes and tentative writes that are over.
    pub fn forget_contention(&mut self, env: &Env, now: UnixMs) {
        self.promises.sweep(env, now);
        self.lines.tick(now);
        self.reservations.tick(now);
        let is_late = |version| env.is_late(version, now);
        self.promises.votes.clear_if(is_late);
        self.tentative.sweep(now, is_late);
    }

    /// The answer to a write or ballot that is not newer than this stamp.
    pub(super) fn stale(&self, hash: KeyHash, (version, origin): Stamp) -> Answer<'static> {
        Answer::Stale {
            holding: self.holds(hash.partition()),
            version,
            origin,
        }
    }

    /// Promises the ballot, if there is one, and reports the key's item.
    pub fn promise(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        op: &PrepareOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        if !is_configured(env, hash, op.configuration) {
            return Answer::Refused(Refusal::Reconfigured);
        }
        if op.is_alone {
            return self.report_alone(env, hash, op.key, now);
        }
        if let Some(refusal) = self.refusal_of_prepare(env, hash, op) {
            return refusal;
        }
        let (held, holding) = self.report(env, hash, op.key, now);
        let item = held.as_ref().map(Held::stamp);
        let promise = self.promises.get(hash);
        let awaits = awaits_transaction(promise, item, op.ballot);
        if awaits && !op.in_transaction {
            self.keep_record_in_line(hash, now);
            return Answer::Refused(Refusal::InTransaction);
        }
        if awaits && op.hold.is_some_and(|it| it.home != hash.partition()) {
            // Only the record of the key's own partition can tell what has become of that transaction.
            self.request_rewrite(op.key, Version::MAX);
            return Answer::Refused(Refusal::InTransaction);
        }
        let is_held = self
            .holds
            .get(hash)
            .is_some_and(|it| Some(it.ballot) != op.ballot);
        let is_repeated = op.in_transaction
            && promise.is_some_and(|it| Some(it.ballot) == op.ballot && !it.is_withdrawn)
            && item < op.ballot;
        let is_open = || promise.is_some_and(|it| it.open_ballot(item, op.ballot).is_some());
        let is_doubted = op.in_transaction && (is_held || is_open())
            || promise.is_some_and(|it| {
                it.is_adopting() && it.is_recent(env, now) && item > Some(it.ballot)
            });
        // Only a Look decides the fate of a change.
        let looked_at = item.filter(|&it| op.ballot.is_none() && is_ballot(it));
        let made_from = (promise.and_then(|promise| promise.made_from(item)))
            .or_else(|| self.promises.votes.base_of(hash, looked_at?));
        let sure = !is_doubted && promise.is_none_or(|promise| promise.is_sure(item))
            || planted(Mutation::TrustRepairs);
        if let Some(item) = item
            && sure
            && (op.ballot.is_none() || op.in_transaction)
            && !env.is_late(item.0, now)
            && self.votes(env, hash.partition())
        {
            self.promises.votes.add(hash, item, VoteKind::Shown);
        }
        let told = Answer::Promised {
            holding: holding && self.counts(env, hash.partition()),
            sure,
            full: env.local.shard().inventory().full_tiers(op.key),
            held: held.map(|held| Held { made_from, ..held }),
        };
        let Some(ballot) = op.ballot else {
            // A read, or a change that writes nothing, such as a limiter that refuses. The coordinator
            // asks or tells every owner, so none need tell the others.
            env.local.shard_mut().touch(hash);
            match is_record(op.key) {
                true => self.tours.note_progress(env, hash),
                false => self.tours.note_read(env, hash),
            }
            return told;
        };
        if is_repeated {
            self.grant_hold(env, hash, op);
            return told;
        }
        if op.in_transaction {
            // It may only read the key.
            env.local.shard_mut().touch(hash);
        }
        if let Err(refusal) = self.give_promise(env, hash, op, (ballot, false), item, now) {
            self.note_refused_hold(env, hash, op);
            return refusal;
        }
        self.grant_hold(env, hash, op);
        told
    }

    /// Promises a ballot by rule 1, or returns the refusal. `item` is what this owner reports. If the ballot's write
    /// `follows` in the same step, no promise is recorded that would only end with it.
    #[inline(always)]
    pub(super) fn give_promise(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        op: &PrepareOp<'_>,
        (ballot, follows): (Stamp, bool),
        item: Option<Stamp>,
        now: UnixMs,
    ) -> Result<(), Answer<'static>> {
        let PrepareOp {
            key,
            queues,
            in_transaction,
            is_behind,
            ..
        } = *op;
        // A turn or a place is made brief by dating it back.
        let since = |usual_ms: u64| {
            UnixMs(now.0 - u64::from(is_behind) * usual_ms.saturating_sub(BRIEF_TURN_MS))
        };
        if !ballot.0.is_credible(now) {
            env.counters.versions_refused += 1;
            return Err(Answer::Refused(Refusal::Skewed));
        }
        if !env.local.shard().invalidations().keeps(key, ballot.0) {
            // The proposer does not know yet that the key was cleared. Do not give it a newer
            // version: its writes must be cleared too until it knows.
            return Err(Answer::Refused(Refusal::Skewed));
        }
        let is_guard = ballot.1 == Origin::DOUBT;
        let longer_ms = match is_guard && !planted(Mutation::GuardForOneTurn) {
            true => 2 * env.config.patience_ms,
            false => recovery_ms(env, hash, key, now),
        };
        let turn_since = UnixMs(since(env.config.turn_ms).0 + longer_ms);
        if is_guard && self.promises.share_guard(hash, ballot, turn_since) {
            return Ok(());
        }
        if self
            .promises
            .next_to_forget(env.config.promises_kept, now)
            .is_some()
        {
            self.forget_promises(env, MAKE_ROOM_STEPS, now);
        }
        let floor = (self.promises.floor, Origin(u32::MAX));
        let promised = self.promises.get(hash);
        let known = item.max(promised.map(|promise| promise.ballot));
        let known = known.filter(|known| known.0 >= ballot.0);
        let newer = known.or((floor >= ballot).then_some(floor));
        // Outbidding a write in progress could leave its outcome unknown.
        let is_taken = promised.is_some_and(|other| {
            // A transaction's turn lasts until its record is retired, or until it passes a tour on.
            let is_open = other.is_open(item)
                || other.is_adopting()
                || is_record(key)
                    && self.tours.get(hash).is_none()
                    && env.local.records().version(hash.partition()) == Some(other.ballot.0);
            let is_own =
                !is_guard && other.ballot.1 == ballot.1 && other.in_transaction.0 == in_transaction;
            is_open && !is_own && other.is_recent(env, now)
        });
        let is_recorded = (!follows || promised.is_some()) && !planted(Mutation::ForgetPromises);
        let has_rivals = !self.tours.is_empty() || self.lines.is_contended(hash);
        let insists = op.hold.is_some() && op.reserves;
        let must_wait =
            is_taken || has_rivals && !insists && self.is_out_of_turn(env, hash, op, ballot, now);
        let (lines, waiting) = (&mut self.lines, in_line(ballot.1, in_transaction));
        // Also if the ballot is too low, so that the next one is not.
        if op.reserves && !must_wait && !planted(Mutation::IgnoreReservations) {
            let until = UnixMs(since(env.config.turn_ms).0 + env.config.turn_ms);
            self.reservations.reserve(hash, ballot, until);
        }
        if newer.is_some() || must_wait {
            lines.note_refusal(hash, queues.then(|| (waiting, since(PLACE_MS))), now);
            // It can be no stop, and a tour would overlook its brief place.
            if queues && is_behind {
                lines.keep_for_a_while(hash, now);
                self.tours.note_in_the_way(hash);
            }
            let busy = Answer::Refused(Refusal::Busy);
            return Err(newer.map_or(busy, |newer| self.stale(hash, newer)));
        }
        if has_rivals {
            self.begin_turn(env, hash, waiting, in_transaction);
        }
        if is_recorded {
            let votes = self.votes(env, hash.partition());
            if !(self.promises).give(hash, ballot, op, item, votes, turn_since) {
                return Err(Answer::Refused(Refusal::Busy));
            }
        }
        // Keep this node's future stamps above the ballot.
        env.local.observe(ballot.0);
        Ok(())
    }

    /// Whether the key's tour or its line keeps a ballot waiting. It may start a tour.
    #[cold]
    fn is_out_of_turn(
        &mut self,
        env: &Env,
        hash: KeyHash,
        op: &PrepareOp<'_>,
        ballot: Stamp,
        now: UnixMs,
    ) -> bool {
        let (waiting, is_guard) = (
            in_line(ballot.1, op.in_transaction),
            ballot.1 == Origin::DOUBT,
        );
        if let Some(is_stop) = self.tours.admits(env, hash, waiting) {
            return op.queues || !is_stop && !is_guard;
        }
        // A node that is never refused could skip the line with one change after the other. A transaction skips it only to go on.
        let asks_anew = op.queues || !is_record(op.key);
        let is_worth_a_tour = asks_anew
            && !op.in_transaction
            && !is_guard
            && self.lines.is_worth_a_tour(hash, waiting, now);
        is_worth_a_tour && self.tours.ask_to_start(env, op.key)
            || op.queues && !self.lines.is_next(hash, waiting, now)
    }

    /// Records that a node has been admitted, from the line or on a tour.
    #[cold]
    fn begin_turn(&mut self, env: &Env, hash: KeyHash, waiting: Origin, in_transaction: bool) {
        self.lines.leave_line(hash, waiting);
        let record = in_transaction.then(|| KeyHash::of(record_key(hash.partition())));
        self.tours.note_progress(env, record.unwrap_or(hash));
    }

    /// Has a key's transactions use the line, because another request waits for them. On a tour they would leave it no gap.
    #[cold]
    fn keep_record_in_line(&mut self, key: KeyHash, now: UnixMs) {
        let record = KeyHash::of(record_key(key.partition()));
        if self.tours.note_in_the_way(record) || self.lines.is_contended(record) {
            self.lines.keep_for_a_while(record, now);
        }
    }

    /// Stops waiting for the write that has a key's turn, because its tour has lapsed.
    pub fn end_turn(&mut self, env: &Env, hash: KeyHash, now: UnixMs) {
        let any = (Version::MAX, Origin(u32::MAX));
        self.promises.end_turn(env, hash, any, now);
    }

    /// Whether a key is held, or awaits a transaction (rule 6).
    pub fn awaits_transaction(&self, hash: KeyHash, item: Option<Stamp>) -> bool {
        self.holds.contains(hash) || awaits_transaction(self.promises.get(hash), item, None)
    }

    /// Whether a transaction has a key's promise, and may still commit under it.
    pub fn has_promised_transaction(&self, hash: KeyHash, item: Stamp, now: UnixMs) -> bool {
        self.holds.contains(hash)
            || self.promises.get(hash).is_some_and(|promise| {
                promise.open_ballot(Some(item), None) == Some(true)
                    && now.0.saturating_sub(promise.since.0) < KEPT_MS
            })
    }

    /// Handles [`PeerOp::Withdraw`](crate::cluster::message::PeerOp::Withdraw).
    pub fn take_withdrawal(&mut self, hash: KeyHash, ballot: Stamp) {
        match ballot.0 {
            Version::ZERO => self.lines.leave_line(hash, ballot.1),
            _ => {
                self.promises.withdraw(hash, ballot);
                self.reservations.release(hash, ballot);
                self.holds.end(hash, ballot);
            }
        }
    }

    /// Runs `promise` for a peer and encodes the response.
    pub fn handle_prepare(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        op: &PrepareOp<'_>,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        if op.queues && self.is_behind() {
            return Answer::Refused(Refusal::Behind).encode(reply);
        }
        let mut answer = self.promise(env, hash, op, now);
        let stub = (op.value && op.takes_stub).then(|| {
            env.local.shard_mut().heed_soft_marks(hash, op.key, now);
            let item = env.local.shard().peek(hash, op.key, now)?;
            env.present_here(item).as_patch()
        });
        let stub = stub.flatten();
        let whole = (op.value && op.whole).then(|| {
            let item = env.local.shard().peek(hash, op.key, now)?;
            Some(item.value.rope()?.flatten())
        });
        let whole = whole.flatten();
        if let Answer::Promised { held, .. } = &mut answer {
            *held = held.or_else(|| cleared(env, op.key, now));
            if op.value
                && let Some(item) = env.local.fetch(hash, op.key, op.is_retry, now)
                && let Some(held) = held
            {
                held.attributes = item.attributes;
                held.body = HeldBody::Value(whole.as_deref().unwrap_or(item.value.bytes()));
                if let Some(patch) = &stub {
                    held.attributes = Attributes::of(&patch.attributes);
                    held.body = HeldBody::Value(patch.patch().unwrap_or_default());
                }
            }
        }
        answer.encode(reply);
    }

    /// With `made_from`, stores a write whose ballot was promised here and records its predecessor.
    /// Without, stores a write-back of an existing item unless a newer ballot was promised.
    pub fn accept(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        configuration: Configuration,
        made_from: Option<Stamp>,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let (stamp, votes) = (
            (write.version, write.origin),
            self.votes(env, hash.partition()),
        );
        // A transaction rewrites the base of a patch without its record.
        if made_from.is_some() {
            self.holds.end(hash, stamp);
        }
        if !is_configured(env, hash, configuration) {
            if let Some(base) = made_from {
                self.note_reconfigured(env, hash, base, write, now);
            }
            return Answer::Refused(Refusal::Reconfigured);
        }
        // On a tour, the next write often comes before a write-back, and before the write that a sponsor stores last.
        let has_voted = self.tours.get(hash).is_some()
            && (made_from.is_none()
                || env
                    .local
                    .known(hash, write.key)
                    .is_some_and(|it| it.version > stamp.0))
            && (self.promises.has_shown(hash, stamp) || planted(Mutation::ConfirmUnshown));
        let mut answer = match made_from {
            _ if has_voted => Answer::Stored {
                holding: self.holds(hash.partition()),
            },
            Some(base) => self.accept_ballot(env, hash, base, write, votes, now),
            None => self.take_copy(env, (hash, write), now, |replica, env| {
                replica.heed_promises(env, hash, write, now)
            }),
        };
        if votes && made_from.is_none() && matches!(answer, Answer::Stored { .. }) {
            self.promises.votes.add(hash, stamp, VoteKind::Shown);
        }
        if let Answer::Stored { holding } | Answer::Stale { holding, .. } = &mut answer {
            *holding &= self.counts(env, hash.partition());
        }
        answer
    }

    /// Keeps what inquiries need of a write under another configuration, which counts towards no quorum.
    #[cold]
    fn note_reconfigured(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        base: Stamp,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) {
        let stamp = (write.version, write.origin);
        match self.promises.get(hash) {
            // Its record has committed the transaction, so this vote was cast with the promise.
            Some(promise) if promise.ballot == stamp && promise.is_adopting() => {
                self.accept_ballot(env, hash, base, write, promise.votes, now);
            }
            _ => {
                self.reservations.release(hash, stamp);
                self.promises
                    .votes
                    .add(hash, stamp, VoteKind::Refused { base });
            }
        }
    }

    fn accept_ballot(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        made_from: Stamp,
        write: &WriteOp<'_>,
        votes: bool,
        now: UnixMs,
    ) -> Answer<'static> {
        let stamp = (write.version, write.origin);
        let was_reserved = self.reservations.contains(hash, now);
        self.reservations.release(hash, stamp);
        if write
            .value
            .is_some_and(|it| write.attributes.patch(it).is_some())
        {
            self.promises.note_patch(hash, stamp);
        }
        let known = env.local.known(hash, write.key);
        let known = known.map(|item| (item.version, item.origin));
        let promise = self.promises.get(hash);
        let is_promised = promise.is_some_and(|promise| {
            promise.ballot == stamp && now.0.saturating_sub(promise.since.0) < ACCEPTED_MS
        });
        let newest = known.max(promise.map(|promise| promise.ballot));
        match newest {
            Some(newest) if newest > stamp => {
                if planted(Mutation::NewerIsStored) {
                    let holding = self.holds(hash.partition());
                    return Answer::Stored { holding };
                }
                // The transaction is committed. The newer item is an eviction or a repair, for which this
                // owner has not vouched, so it is as if that had come just after the write.
                if is_promised && was_reserved && promise.is_some_and(Promise::is_adopting) {
                    self.promises.note_accepted(hash, stamp, made_from, votes);
                } else {
                    let kind = VoteKind::Refused { base: made_from };
                    self.promises.votes.add(hash, stamp, kind);
                }
                self.stale(hash, newest)
            }
            // A duplicate frame.
            _ if known == Some(stamp) => {
                let kind = acceptance(made_from, votes);
                self.promises.votes.add(hash, stamp, kind);
                self.take_in(env, hash, write, now)
            }
            _ if is_promised || planted(Mutation::ForgetPromises) => {
                self.store_promised(env, hash, made_from, write, votes, now)
            }
            _ => Answer::Refused(Refusal::Reconfigured),
        }
    }

    /// Stores a write whose ballot is the last one promised here, and newer than the item.
    pub(super) fn store_promised(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        made_from: Stamp,
        write: &WriteOp<'_>,
        votes: bool,
        now: UnixMs,
    ) -> Answer<'static> {
        if env.is_late(write.version, now) {
            return Answer::Refused(Refusal::Reconfigured);
        }
        let answer = self.take_in(env, hash, write, now);
        if matches!(answer, Answer::Stored { .. }) {
            let stamp = (write.version, write.origin);
            // A transaction writes its keys only once its record is chosen, and no client reads that.
            if !self.promises.note_accepted(hash, stamp, made_from, votes)
                && !is_record(write.key)
                && tracks_tentative(env)
            {
                self.tentative.add(hash, stamp);
            }
            if self.tours.is_read(env, hash) && votes {
                self.promises.votes.add(hash, stamp, VoteKind::Shown);
            }
        }
        answer
    }

    /// Applies a peer's write unless a newer ballot was promised.
    pub(super) fn heed_promises(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let stamp = (write.version, write.origin);
        let is_held = self.holds.refusal_of_write(env, hash).is_some()
            && !planted(Mutation::PlainWritePassesHold);
        if let Some(ballot) = self.promises.above(hash, stamp)
            && !planted(Mutation::IgnorePromises)
        {
            // The restamp must also exceed any item written since the promise. Report that version
            // as conditional, or the writer would think that only a plain write is newer.
            let item = env.local.known(hash, write.key);
            let item = item.map(|item| (item.version.conditional(), item.origin));
            return self.stale(hash, item.map_or(ballot, |item| ballot.max(item)));
        }
        if is_held || self.reservations.contains(hash, now) && is_plain(stamp) {
            let item = env.local.known(hash, write.key);
            let item = item.map_or(stamp, |item| (item.version, item.origin));
            return self.stale(hash, reserved(stamp.max(item)));
        }
        match self.take_in(env, hash, write, now) {
            // A forgotten promise may have covered a newer conditional write to this key.
            Answer::Stale { version, .. } if write.version <= self.promises.floor => {
                let newest = self.promises.floor.max(version.conditional());
                self.stale(hash, (newest, Origin(u32::MAX)))
            }
            // A repair may have brought the write to a reader or a change, here or at another owner.
            Answer::Stale {
                version, origin, ..
            } if self.promises.may_have_used(hash, stamp) => {
                self.stale(hash, (version.conditional(), origin))
            }
            answer => answer,
        }
    }
}

/// The stamp with which an owner refuses a plain write of a reserved key, if its item is not newer.
pub fn reserved((version, origin): Stamp) -> Stamp {
    (version.conditional(), origin)
}

/// What an owner logs of a write that it stores.
fn acceptance(base: Stamp, votes: bool) -> VoteKind {
    match votes {
        true => VoteKind::Accepted { base },
        false => VoteKind::Refused { base },
    }
}

/// How much longer a turn lasts if it has to finish a live record. Otherwise the nodes that try would
/// keep outbidding each other, and each would send the writes again.
#[inline]
fn recovery_ms(env: &Env, hash: KeyHash, key: &[u8], now: UnixMs) -> u64 {
    let record = (is_record(key) && !planted(Mutation::OutbidRecovery))
        .then(|| env.local.shard().peek(hash, key, now));
    record.flatten().map_or(0, |it| {
        it.value.bytes().len() as u64 / RECOVERED_BYTES_PER_MS
    })
}

/// Rule 6, for any transaction but that of `ballot`.
#[inline]
fn awaits_transaction(
    promise: Option<&Promise>,
    item: Option<Stamp>,
    ballot: Option<Stamp>,
) -> bool {
    promise.is_some_and(|promise| promise.open_ballot(item, ballot) == Some(true))
}

/// Whether `configuration` is valid and matches this node's.
#[inline]
pub(super) fn is_configured(env: &Env, hash: KeyHash, configuration: Configuration) -> bool {
    let own = env.view.configuration(hash.partition());
    own == configuration && own != Configuration::default()
        || planted(Mutation::IgnoreConfiguration)
}

/// A synthetic tombstone for a cleared key. It supersedes any cleared item reported by an owner
/// that does not know of the clear yet. Nodes that do know ignore it.
pub(super) fn cleared(env: &Env, key: &[u8], now: UnixMs) -> Option<Held<'static>> {
    let kept_from = env.local.shard().invalidations().kept_from(key);
    (kept_from > Version::ZERO).then(|| Held {
        version: kept_from.previous(),
        origin: Origin::CLEAR,
        expires_at: Some(env.local.tombstone_expiry(now)),
        made_from: None,
        attributes: Attributes::NONE,
        body: HeldBody::Tombstone,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::message::HoldOp;
    use crate::hash::PartitionId;

    #[test]
    fn holds_take_no_room_from_other_promises() {
        let mut promises = Promises::default();
        let mut give = |number: usize, hold: Option<HoldOp>| {
            let op = PrepareOp {
                hold,
                in_transaction: hold.is_some(),
                ..PrepareOp::default()
            };
            let (hash, ballot) = (
                KeyHash::of(&number.to_le_bytes()),
                (Version::ZERO.conditional(), Origin(1)),
            );
            promises.give(hash, ballot, &op, None, true, UnixMs(0))
        };
        let hold = HoldOp {
            home: PartitionId::FIRST,
            may_write: true,
            is_staged: true,
        };
        assert!((0..PROMISES_MAX).all(|it| give(it, Some(hold))));
        assert!((PROMISES_MAX..2 * PROMISES_MAX).all(|it| give(it, None)));
        assert!(!give(2 * PROMISES_MAX, None));
    }

    #[test]
    fn every_promise_is_found_after_the_table_has_split() {
        let (mut tables, hashes) = (
            Tables::default(),
            (0..SPLIT_AT).map(|it| KeyHash::of(&it.to_le_bytes())),
        );
        for hash in hashes.clone() {
            let promise = Promise {
                hash,
                ballot: NO_BALLOT,
                is_withdrawn: false,
                sharers: 0,
                in_transaction: (false, false),
                may_adopt: false,
                began_as_hold: false,
                lasts: false,
                votes: false,
                earlier: NO_BALLOT,
                told: None,
                accepted: None,
                since: UnixMs::default(),
            };
            tables
                .of_mut(hash)
                .insert_unique(hash.for_table(), promise, |it| it.hash.for_table());
        }
        tables.split();
        assert!(tables.all.iter().all(|it| it.len() < 2 * SPLIT_AT / TABLES));
        for hash in hashes {
            assert!(
                tables
                    .of(hash)
                    .find(hash.for_table(), |it| it.hash == hash)
                    .is_some()
            );
        }
    }
}
