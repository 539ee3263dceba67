//! Ends the holds whose coordinator has gone (`replica::holds`). Each owner does that for its own.
//!
//! ```text
//!  overdue ──► have its record finished ──► ask a quorum for the key ──► none has the hold's write: end it
//!                                                    └── one has ──► fetch that, and end it
//! ```
//!
//! A record is *finished* once a later one is retired. The hold's transaction is then installed at a quorum, or will never
//! commit. The record's core on this node sees to that. This owner may have missed the Install, so it fetches the key first.
//!
//! No record decides a batch. Its holds come here only once it has aborted (`batches::recovery`).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::env::{Call, Env, Lane, OwnerSet, PeerAnswer, Stamp, Targets};
use super::message::{Answer, Held, HeldBody, PeerOp, PrepareOp, WriteOp};
use super::replica::Here;
use super::replica::holds::{Hold, Holds};
use super::replica::promises::TURN_MS;
use super::view::{Configuration, NodeIx};
use crate::clock::{Origin, SteadyMs, Version};
use crate::commands::Consistency;
use crate::commands::transaction::record_key;
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::Heat;

/// A hold that keeps nobody waiting is overdue after this time.
pub const ABANDONED_MS: u64 = 1_000;
/// The most keys that a core asks its peers for at once.
const FETCHES_MAX: usize = 2_048;

/// A core looks through so many holds for each millisecond, so that a large transaction costs it little.
const SCANNED_PER_MS: usize = 500;

/// For so long a core remembers whose holds were overdue.
const LATE_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub struct Finishing {
    /// The keys that this core is fetching.
    fetches: HashMap<KeyHash, Fetch>,
    /// By record and coordinator: the first ballot that was overdue, and when one last was late.
    late: HashMap<(PartitionId, Origin), (Version, SteadyMs)>,
    /// When it next looks after the holds that are [spared](Hold::is_spared).
    next_review: SteadyMs,
    next_scan: SteadyMs,
}

#[derive(Debug)]
struct Fetch {
    ballot: Stamp,
    began: SteadyMs,
    targets: Targets,
    configuration: Configuration,
    /// The owners that lack the hold's write, and those of them that hold the partition.
    lacking: OwnerSet,
    holding: OwnerSet,
}

fn own_item(env: &Env, hold: &Hold) -> Option<Stamp> {
    let known = env.local.known(hold.hash, &hold.key);
    known.map(|it| (it.version, it.origin))
}

impl Finishing {
    fn is_overdue(&mut self, env: &Env, hold: &Hold) -> bool {
        let (now, (ballot, origin)) = (env.steady.now(), hold.ballot);
        let held_ms = now.since(hold.renewed).saturating_sub(env.late_ms());
        if held_ms >= TURN_MS && hold.is_spared(env) {
            // Its record is left alone while it is staged. But this owner may have missed the end.
            return now >= self.next_review
                && held_ms >= ABANDONED_MS
                && hold.awaited_since.is_some();
        }
        if held_ms < TURN_MS || hold.awaited_since.is_none() {
            return held_ms >= ABANDONED_MS;
        }
        // A coordinator that tries again is slow, and not gone. It would be interrupted for ever.
        let late = self.late.entry((hold.home, origin));
        let (first, _) = *late.and_modify(|it| it.1 = now).or_insert((ballot, now));
        ballot <= first || held_ms >= ABANDONED_MS || planted(Mutation::HurrySlowTransaction)
    }

    /// An owner that has missed the end of one part has most likely missed others. If it waited for a request on each,
    /// the next large transaction would lose a second for each of its parts.
    fn review_all(&mut self, env: &Env, holds: &mut Holds) {
        let now = env.steady.now();
        for hold in (holds.iter_mut()).filter(|it| it.awaited_since.is_none() && it.is_spared(env))
        {
            (hold.awaited_since, self.next_review) = (Some(now), now);
        }
    }

    /// Asks for the records of overdue holds to be finished.
    pub fn tick(&mut self, here: &mut Here<'_>) {
        let (env, holds) = (&mut *here.env, here.replica.key_holds_mut());
        let (now, repeat_ms) = (env.steady.now(), TURN_MS + env.late_ms());
        if now < self.next_scan {
            return;
        }
        self.next_scan = now.later((holds.len() / SCANNED_PER_MS) as u64);
        holds.tick(env);
        self.fetches.retain(|_, it| now.since(it.began) < repeat_ms);
        self.late.retain(|_, it| now.since(it.1) < LATE_MS);
        let (mut overdue, mut ended) = (BTreeSet::new(), Vec::new());
        let mut has_missed_end = false;
        for hold in holds.iter_mut() {
            if !self.is_overdue(env, hold) {
                // Its requests would otherwise fail just as it becomes overdue.
                hold.awaited_since = hold.awaited_since.and(Some(now));
                continue;
            }
            // A repair has brought its write, which is therefore committed.
            if own_item(env, hold) == Some(hold.ballot) || planted(Mutation::HoldLapses) {
                ended.push((hold.hash, hold.ballot));
                has_missed_end |= hold.is_spared(env);
            } else {
                overdue.insert((hold.home, hold.ballot));
            }
        }
        overdue.retain(|it| !holds.shares.note_overdue(it.1));
        // The highest ballot of each record comes last.
        let homes = BTreeMap::from_iter(overdue.into_iter().map(|(home, ballot)| (home, ballot.0)));
        if now >= self.next_review {
            self.next_review = now.later(ABANDONED_MS);
        }
        if has_missed_end {
            self.review_all(env, holds);
        }
        for (hash, ballot) in ended {
            match planted(Mutation::HoldLapses) {
                true => here.replica.take_withdrawal(hash, ballot),
                false => here.replica.key_holds_mut().end(hash, ballot),
            }
        }
        let is_joined = env.view.joined();
        for (home, ballot) in homes.into_iter().filter(|_| is_joined) {
            env.spans_cores |= !env.is_here(home);
            let key = record_key(home);
            let (call, op) = (Call::Hold { ballot }, PeerOp::Finish { key, ballot });
            env.push(env.view.me(), Lane::Data, call, &op);
        }
    }

    /// Takes the answer to a call that was made for the holds of `ballot`.
    #[cold]
    pub fn note_answer(
        &mut self,
        here: &mut Here<'_>,
        ballot: Version,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        match (op, *peer.answer) {
            (PeerOp::Finish { key, .. }, Answer::Stored { .. }) => {
                self.fetch_keys(here, KeyHash::of(key).partition(), ballot)
            }
            (PeerOp::Prepare(op), Answer::Promised { holding, held, .. }) if peer.agrees => {
                self.note_report(here, ballot, op, (peer.node, holding), held)
            }
            _ => {}
        }
    }

    /// Goes on with the holds of a record that is finished up to `highest`.
    fn fetch_keys(&mut self, here: &mut Here<'_>, home: PartitionId, highest: Version) {
        let holds = here.replica.key_holds_mut();
        if holds.unstage(home, highest) {
            self.review_all(here.env, holds);
        }
        let is_decided =
            |it: &&Hold| !holds.shares.contains(it.ballot) || planted(Mutation::RecordEndsBatch);
        let finished = holds
            .iter()
            .filter(|it| it.home == home && it.ballot.0 <= highest);
        let finished = finished.filter(is_decided);
        let new = finished.filter(|it| !self.fetches.contains_key(&it.hash));
        let room = FETCHES_MAX.saturating_sub(self.fetches.len());
        let mut keys = Vec::from_iter(new.map(|it| (it.hash, it.ballot, it.key.clone())));
        keys.sort_unstable();
        for (hash, ballot, key) in keys.into_iter().take(room) {
            let (env, partition) = (&mut *here.env, hash.partition());
            let targets = Targets::of(&env.view, partition);
            let me = targets.bit(env.view.me());
            let fetch = Fetch {
                ballot,
                began: env.steady.now(),
                targets,
                configuration: env.view.configuration(partition),
                lacking: me,
                holding: me.when(here.replica.holds(partition)),
            };
            let op = PrepareOp {
                configuration: fetch.configuration,
                key: &key,
                in_transaction: true,
                ..PrepareOp::default()
            };
            self.fetches.insert(hash, fetch);
            if !self.end_if_current(here, hash) {
                for (_, owner) in targets.among(!me) {
                    let call = Call::Hold { ballot: ballot.0 };
                    here.env.push(owner, Lane::Data, call, &PeerOp::Prepare(op));
                }
            }
        }
    }

    fn note_report(
        &mut self,
        here: &mut Here<'_>,
        ballot: Version,
        op: &PrepareOp<'_>,
        (node, holding): (NodeIx, bool),
        held: Option<Held<'_>>,
    ) {
        let hash = KeyHash::of(op.key);
        let is_asked =
            |it: &&mut Fetch| (it.ballot.0, it.configuration) == (ballot, op.configuration);
        let Some(fetch) = self.fetches.get_mut(&hash).filter(is_asked) else {
            return;
        };
        let newer = held.filter(|it| it.stamp() >= fetch.ballot);
        // A denial may stand for no write at all, and this owner may dispute it.
        if newer.is_none_or(|it| it.is_denial()) {
            fetch.lacking |= fetch.targets.bit(node);
            fetch.holding |= fetch.targets.bit(node).when(holding);
        }
        match newer {
            Some(held) if held.body == HeldBody::Omitted && !op.value => {
                let op = PeerOp::Prepare(PrepareOp { value: true, ..*op });
                here.env.push(node, Lane::Data, Call::Hold { ballot }, &op);
            }
            // This node learns of a clear by itself.
            Some(held) if held.origin != Origin::CLEAR => {
                let write = as_write(here, op.key, &held);
                match held.stamp() == fetch.ballot {
                    true => here.take_in(hash, &write),
                    false => here.take_copy(hash, &write),
                }
            }
            _ => {}
        }
        self.end_if_current(here, hash);
    }

    /// Ends a finished hold, unless this owner may still lack its write. Returns whether the hold is gone.
    fn end_if_current(&mut self, here: &mut Here<'_>, hash: KeyHash) -> bool {
        let (env, Some(fetch)) = (&*here.env, self.fetches.get(&hash)) else {
            return true;
        };
        let (hold, ballot) = (here.replica.key_holds().get(hash), fetch.ballot);
        if let Some(hold) = hold.filter(|it| it.ballot == ballot) {
            let has_no_write =
                (fetch.targets).suffice(Consistency::Quorum, fetch.lacking, fetch.holding)
                    || !env.local.shard().invalidations().keeps(&hold.key, ballot.0)
                    || planted(Mutation::ReleaseWithoutWrite);
            let is_dropped = here.replica.refusal(env, hash.partition()).is_some()
                && env.view.has_lease(here.now);
            if own_item(env, hold) >= Some(ballot) {
                here.replica.key_holds_mut().end(hash, ballot);
            } else if has_no_write || is_dropped {
                here.replica.take_withdrawal(hash, ballot);
            } else {
                return false;
            }
            here.env.counters.holds_finished += 1;
        }
        self.fetches.remove(&hash);
        true
    }
}

/// A reported item as a repair. One that came without its value has expired.
fn as_write<'a>(here: &Here<'_>, key: &'a [u8], held: &Held<'a>) -> WriteOp<'a> {
    let value = held.body.contents();
    let tombstone_expiry = here.env.local.tombstone_expiry(here.now);
    WriteOp {
        key,
        version: held.version,
        origin: held.origin,
        value,
        attributes: held.attributes,
        expires_at: match held.body {
            HeldBody::Omitted => Some(tombstone_expiry),
            _ => held.expires_at,
        },
        heat: Heat::UNKNOWN,
    }
}
