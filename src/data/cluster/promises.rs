//! What an owner keeps of conditional writes that are in progress, and what it answers to them.
//!
//! **Each key is a register** as of CASPaxos (Rystsov, "CASPaxos: replicated state machines without
//! logs", 2018) whose ballots are versions: whoever changes it has a quorum of owners *promise* to take
//! nothing older than its ballot, works out the new value from the newest that they show, and has a quorum
//! *accept* that under the ballot ([`super::coordinator`], `changes`). Plain writes stay as they are, one round trip,
//! but heed promises.
//!
//! What an owner does:
//!
//! 1. *Prepare*: it refuses a ballot whose version is not greater than those of its item and its promises, for no
//!    two conditional writes may have the same; else it notes the ballot and tells its item.
//! 2. *Accept*: it takes a write whose ballot is the last that it promised, and lately.
//! 3. A plain *write* older than a promise is not taken. It is told the ballot, which is odd
//!    ([`Version::is_conditional`]): a write that finds something newer may count itself as overtaken,
//!    but never by a conditional write, which would have had to see it. If the owner holds something newer than the ballot, it tells an odd
//!    version above that.
//! 4. Repairs, hints and comparisons heed no promise, so replicas converge as ever. But a copy that came so below a
//!    promise proves nothing: whoever was promised that may not have seen it, and may yet change what was before. The
//!    owner says that it is not *sure* of it.
//! 5. *Withdraw*: a node that writes nothing under its ballot, because the condition failed or it was outbid, says so.
//!    Rules 3 and 4 then apply as if its Prepare had been lost. A Withdraw that is lost, or arrives after a greater
//!    ballot, has no effect, which costs only time and memory.
//!
//! **Restarts and changes of owners.** One that restarts has forgotten what it promised and took. That is harmless,
//! because all that is said in one operation is said under one [`Configuration`], in which each owner is a certain
//! process: an owner refuses what names another one than it knows. And one that starts holds a partition only when it has
//! compared it with the others, who must have heard of it to answer. So what its former life had part in is over
//! by then: taken by an owner from which it was copied, or refused by all. No clock takes part in this argument. (The
//! first design had every message carry its age, and each node that starts wait for two timeouts.)
//!
//! **Memory.** A promise is *settled* once it is withdrawn or the owner has stored a write at least as new. A settled
//! promise may be forgotten at any time: after [`KEPT_MS`], or sooner when the table has more than [`PROMISES_KEPT`].
//! So the size of the table does not limit the rate of conditional writes. Only a crash, or a lost or overtaken message, leaves
//! a promise unsettled; that one stays for [`UNSETTLED_MS`], and [`PROMISES_MAX`] of them (15 MB) refuse further keys.
//! The greatest forgotten ballot is the *floor* of all keys: nothing older is promised, and no older plain write counts
//! itself as overtaken. An empty table costs plain writes no look-up.

use std::collections::VecDeque;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::coordinator::Coordinator;
use super::message::{Answer, Held, HeldBody, PrepareOp, Refusal, WriteOp};
use super::view::Configuration;
use crate::clock::{Origin, UnixMs, Version};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Attributes, ItemView, Resident};

/// For how long a write under a promised ballot is taken.
pub const ACCEPTED_MS: u64 = 10_000;
/// How long a settled promise is kept while there is room: it tells a slow writer what became of its write.
pub const KEPT_MS: u64 = 3 * ACCEPTED_MS;
/// How long an unsettled promise is kept: far longer than any owner takes a write under it.
pub const UNSETTLED_MS: u64 = 300_000;
/// How many promises a core keeps before it forgets settled ones early.
pub const PROMISES_KEPT: usize = 16_384;
/// How many promises a core keeps at most.
pub const PROMISES_MAX: usize = 65_536;
/// How long others wait for the write that was promised last, unless it arrives or is withdrawn.
pub(super) const TURN_MS: u64 = 100;
/// How many old promises are looked at for each new one, to make room.
const MAKE_ROOM_STEPS: usize = 8;

/// What tells a write from every other one of its key.
pub(super) type Stamp = (Version, Origin);

#[derive(Clone, Copy, Debug)]
struct Promise {
    hash: KeyHash,
    /// The greatest that was promised.
    ballot: Stamp,
    /// Whether nothing will be written under `ballot`.
    is_withdrawn: bool,
    /// The greatest ballot before it that was not withdrawn; [`NO_BALLOT`] if there is none.
    earlier: Stamp,
    /// What was held when the first promise was given that no newer item has overtaken.
    told: Option<Stamp>,
    /// The last write that was taken under its ballot, and what that was made from.
    accepted: Option<(Stamp, Stamp)>,
    since: UnixMs,
}

/// Stands for `None` where that would make each promise 8 bytes larger.
const NO_BALLOT: Stamp = (Version::ZERO, Origin(0));

impl Promise {
    /// The last write that was taken under its ballot. Its item may have expired or been cleared since.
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
}

/// The promises of one core.
#[derive(Debug, Default)]
pub struct Promises {
    table: HashTable<Promise>,
    /// In the order in which they were first given.
    order: VecDeque<(KeyHash, UnixMs)>,
    /// The greatest version of those that were forgotten.
    floor: Version,
}

impl Promises {
    /// How many are kept.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether none is kept.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    #[inline]
    fn get(&self, hash: KeyHash) -> Option<&Promise> {
        if self.is_empty() {
            return None;
        }
        self.table.find(hash.0, |promise| promise.hash == hash)
    }

    /// What was promised that is newer than this.
    #[inline]
    fn above(&self, hash: KeyHash, stamp: Stamp) -> Option<Stamp> {
        self.get(hash)?.binding().filter(|&ballot| ballot > stamp)
    }

    /// Whether an item was there before all that was promised and may yet come.
    fn is_sure(&self, hash: KeyHash, item: Option<Stamp>) -> bool {
        let Some(promise) = self.get(hash) else {
            return true;
        };
        // What has expired or was evicted leaves nothing that could have come as a repair.
        item.is_none() || item >= promise.binding() || item == promise.told
    }

    /// Notes a promise; false when there is no room.
    fn give(&mut self, hash: KeyHash, ballot: Stamp, item: Option<Stamp>, now: UnixMs) -> bool {
        let is_full = self.table.len() >= PROMISES_MAX;
        let same = |promise: &Promise| promise.hash == hash;
        match self.table.entry(hash.0, same, |promise| promise.hash.0) {
            Entry::Occupied(mut known) => {
                let known = known.get_mut();
                if item >= known.binding() {
                    known.told = item;
                }
                known.earlier = known.binding().unwrap_or(NO_BALLOT);
                (known.ballot, known.is_withdrawn, known.since) = (ballot, false, now);
            }
            Entry::Vacant(_) if is_full => return false,
            Entry::Vacant(place) => {
                place.insert(Promise {
                    hash,
                    ballot,
                    is_withdrawn: false,
                    earlier: NO_BALLOT,
                    told: item,
                    accepted: None,
                    since: now,
                });
                self.order.push_back((hash, now));
            }
        }
        true
    }

    /// Notes that nothing will be written under a ballot.
    pub(super) fn withdraw(&mut self, hash: KeyHash, ballot: Stamp) {
        let same = |promise: &Promise| promise.hash == hash && promise.ballot == ballot;
        if let Some(promise) = self.table.find_mut(hash.0, same) {
            promise.is_withdrawn = true;
            if planted(Mutation::WithdrawEarlier) {
                promise.earlier = NO_BALLOT;
            }
        }
    }

    /// Notes what a write was made from that was taken under its ballot.
    fn note_accepted(&mut self, hash: KeyHash, write: Stamp, made_from: Stamp) {
        let same = |promise: &Promise| promise.hash == hash;
        if let Some(promise) = self.table.find_mut(hash.0, same) {
            promise.accepted = Some((write, made_from));
        }
    }

    /// What an item was made from, if a conditional write made it lately.
    fn made_from(&self, hash: KeyHash, item: Option<Stamp>) -> Option<Stamp> {
        let (write, made_from) = self.get(hash)?.accepted?;
        (Some(write) == item).then_some(made_from)
    }

    /// Looks at the `steps` oldest promises. Forgets those that are old enough, and settled ones beyond `kept`.
    /// `newest` tells the newest item of a key.
    fn forget(
        &mut self,
        steps: usize,
        kept: usize,
        now: UnixMs,
        newest: impl Fn(KeyHash) -> Option<Stamp>,
    ) {
        for _ in 0..steps.min(self.order.len()) {
            let Some(&(hash, noted)) = self.order.front() else {
                return;
            };
            if self.len() <= kept && now.0.saturating_sub(noted.0) < KEPT_MS {
                return;
            }
            self.order.pop_front();
            let Ok(found) = self
                .table
                .find_entry(hash.0, |promise| promise.hash == hash)
            else {
                continue;
            };
            let promise = *found.get();
            let age_ms = now.0.saturating_sub(promise.since.0);
            let is_settled = promise.stored() >= promise.binding()
                || newest(hash) >= promise.binding()
                || planted(Mutation::ForgetUnsettled);
            let stays = match is_settled {
                // A key in use has a recent ballot. As the floor, that would refuse the ballots of other keys.
                true => promise.since > noted,
                false => age_ms < UNSETTLED_MS,
            };
            if stays {
                self.order.push_back((hash, now));
                continue;
            }
            found.remove();
            self.floor = self.floor.max(promise.ballot.0);
        }
    }
}

/// What one owner, which may be this node, answers to [`PrepareOp`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Told {
    pub(super) sure: bool,
    pub(super) resident: Option<Resident>,
    pub(super) made_from: Option<Stamp>,
}

impl Told {
    /// The item with what an answer says of its value.
    pub(super) fn held(self, value: Option<ItemView<'_>>) -> Option<Held<'_>> {
        self.resident.map(|resident| Held {
            version: resident.version,
            origin: resident.origin,
            expires_at: resident.expires_at,
            made_from: self.made_from,
            attributes: value.map_or(Attributes::NONE, |item| item.attributes),
            body: match value {
                _ if resident.tombstone => HeldBody::Tombstone,
                Some(item) => HeldBody::Value(item.value.bytes()),
                None => HeldBody::Omitted,
            },
        })
    }
}

impl Coordinator {
    /// The promises this core keeps.
    pub fn promises(&self) -> &Promises {
        &self.promises
    }

    pub(super) fn forget_promises(&mut self, steps: usize, now: UnixMs) {
        let shard = self.local.shard();
        self.promises
            .forget(steps, self.config.promises_kept, now, |hash| {
                let items = shard.stored_with_hash(hash).map(|item| item.resident());
                items.map(|item| (item.version, item.origin)).max()
            });
    }

    /// Whether this node takes the same processes for the owners.
    fn is_configured(&self, hash: KeyHash, configuration: Configuration) -> bool {
        let own = self.view.configuration(hash.partition());
        own == configuration && own != Configuration::default()
            || planted(Mutation::IgnoreConfiguration)
    }

    fn stale(&self, hash: KeyHash, (version, origin): Stamp) -> Answer<'static> {
        Answer::Stale {
            holding: self.sync.holds(hash.partition()),
            version,
            origin,
        }
    }

    /// Promises a ballot, if one is given, and tells what is held.
    pub(super) fn promise(
        &mut self,
        hash: KeyHash,
        op: &PrepareOp<'_>,
        now: UnixMs,
    ) -> Result<Told, Answer<'static>> {
        if !self.is_configured(hash, op.configuration) {
            return Err(Answer::Refused(Refusal::Reconfigured));
        }
        let resident = self.local.resident(hash, op.key);
        let item = resident.map(|item| (item.version, item.origin));
        let told = Told {
            sure: self.promises.is_sure(hash, item) || planted(Mutation::TrustRepairs),
            resident,
            made_from: self.promises.made_from(hash, item),
        };
        let Some(ballot) = op.ballot else {
            return Ok(told);
        };
        if !ballot.0.is_credible(now) {
            self.counters.versions_refused += 1;
            return Err(Answer::Refused(Refusal::Skewed));
        }
        if ballot.0 < self.local.shard().kept_from(op.key) {
            // Whoever asks has yet to hear that the key was cleared. It is not told a newer version: what it writes until then
            // is forgotten, too.
            return Err(Answer::Refused(Refusal::Skewed));
        }
        self.forget_promises(MAKE_ROOM_STEPS, now);
        let floor = (self.promises.floor, Origin(u32::MAX));
        let promised = self.promises.get(hash).copied();
        let known = item.max(promised.map(|promise| promise.ballot));
        let known = known.filter(|known| known.0 >= ballot.0);
        if let Some(newer) = known.or((floor >= ballot).then_some(floor)) {
            return Err(self.stale(hash, newer));
        }
        let is_own = ballot.1 == self.local.origin();
        let is_taken = promised.is_some_and(|other| {
            let age_ms = now.0.saturating_sub(other.since.0);
            let is_open = !other.is_withdrawn && item.max(other.stored()) < Some(other.ballot);
            is_open && other.ballot.1 != ballot.1 && age_ms < TURN_MS
        });
        if op.queues && (is_taken || !is_own && self.turns.is_taken(hash, now)) {
            if !is_own {
                self.turns.owe(hash);
            }
            return Err(Answer::Refused(Refusal::Busy));
        }
        if !planted(Mutation::ForgetPromises) && !self.promises.give(hash, ballot, item, now) {
            return Err(Answer::Refused(Refusal::Busy));
        }
        // What this node stamps from now on is newer.
        self.local.observe(ballot.0);
        Ok(told)
    }

    /// Tells another node what [`Coordinator::promise`] says.
    pub(super) fn handle_prepare(&mut self, op: &PrepareOp<'_>, now: UnixMs, reply: &mut Vec<u8>) {
        let hash = KeyHash::of(op.key);
        let told = match self.promise(hash, op, now) {
            Ok(told) => told,
            Err(refusal) => return refusal.encode(reply),
        };
        let holding = self.sync.holds(hash.partition());
        let cleared = match told.resident {
            Some(_) => None,
            None => self.cleared(op.key, now),
        };
        let value = match op.value {
            true => self.local.get(hash, op.key, now),
            false => None,
        };
        let held = told.held(value).map(|held| Held {
            attributes: self.view.known_attributes(held.attributes),
            ..held
        });
        Answer::Promised {
            holding,
            sure: told.sure,
            held: held.or(cleared),
        }
        .encode(reply);
    }

    /// What an owner tells of a key that it holds nothing of because it was cleared: that it was deleted. Another owner may have yet to
    /// hear of that, and show what was cleared; this is newer. To those who know it is nothing.
    fn cleared(&self, key: &[u8], now: UnixMs) -> Option<Held<'static>> {
        let kept_from = self.local.shard().kept_from(key);
        (kept_from > Version::ZERO).then(|| Held {
            version: kept_from.previous(),
            origin: Origin(u32::MAX),
            expires_at: Some(self.local.tombstone_expiry(now)),
            made_from: None,
            attributes: Attributes::NONE,
            body: HeldBody::Tombstone,
        })
    }

    /// Takes in a write under a ballot that was promised here, and notes what it was made from; or, without
    /// that, one that is there already somewhere, if nothing newer was promised.
    pub(super) fn accept(
        &mut self,
        configuration: Configuration,
        made_from: Option<Stamp>,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let hash = KeyHash::of(write.key);
        if !self.is_configured(hash, configuration) {
            return Answer::Refused(Refusal::Reconfigured);
        }
        let Some(made_from) = made_from else {
            return self.heed_promises(hash, write, now);
        };
        let stamp = (write.version, write.origin);
        let known = self.local.resident(hash, write.key);
        let known = known.map(|item| (item.version, item.origin));
        let promise = self.promises.get(hash).copied();
        let is_promised = promise.is_some_and(|promise| {
            promise.ballot == stamp && now.0.saturating_sub(promise.since.0) < ACCEPTED_MS
        });
        let newest = known.max(promise.map(|promise| promise.ballot));
        match newest {
            Some(newest) if newest > stamp => {
                if planted(Mutation::NewerIsStored) {
                    let holding = self.sync.holds(hash.partition());
                    return Answer::Stored { holding };
                }
                self.stale(hash, newest)
            }
            // The same frame, come twice.
            _ if known == Some(stamp) => self.take_in(hash, write, now),
            _ if is_promised || planted(Mutation::ForgetPromises) => {
                let answer = self.take_in(hash, write, now);
                if matches!(answer, Answer::Stored { .. }) {
                    self.promises.note_accepted(hash, stamp, made_from);
                }
                answer
            }
            _ => Answer::Refused(Refusal::Reconfigured),
        }
    }

    /// Takes in a write of another node unless something newer was promised.
    pub(super) fn heed_promises(
        &mut self,
        hash: KeyHash,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let stamp = (write.version, write.origin);
        if let Some(ballot) = self.promises.above(hash, stamp)
            && !planted(Mutation::IgnorePromises)
        {
            // What was written since is newer still, and the next stamp has to be above it. But it must not look as if only a plain
            // write were newer.
            let item = self.local.resident(hash, write.key);
            let item = item.map(|item| (item.version.conditional(), item.origin));
            return self.stale(hash, item.map_or(ballot, |item| ballot.max(item)));
        }
        match self.take_in(hash, write, now) {
            // What was promised since, and is forgotten, may have been conditional.
            Answer::Stale { version, .. } if write.version <= self.promises.floor => {
                let newest = self.promises.floor.max(version.conditional());
                self.stale(hash, (newest, Origin(u32::MAX)))
            }
            answer => answer,
        }
    }
}
