//! What a transaction needs without holds, which release 0.11.0 does not grant. Its keys are then of one partition. Delete
//! this file and its calls when [`OLDEST_PROTOCOL`](crate::cluster::protocol) is 17.
//!
//! 1. A key awaits a transaction by its promise or by the live record (`replica::promises`, rule 6). A change that is
//!    refused queues an empty transaction on its key, which finishes or supersedes the other.
//! 2. A transaction that replaces such a record first commits it once more as it is, and delivers its writes. Then it
//!    starts over, and rewrites those keys that are not proven.
//! 3. A transaction builds on an item that is not proven only while its keys are reserved. Otherwise a plain write could
//!    replace its own before the owners have voted for it, and that item's writer would never learn that it was used.
//! 4. A plain write that is newer than the ballot counts as later than the transaction. It could have ended before the keys
//!    were all promised, though, unseen by a mere quorum. So unless all owners have answered, they are asked again: the
//!    *validation*.

use super::Transaction;
use crate::clock::Origin;
use crate::cluster::env::{Env, PeerAnswer};
use crate::cluster::message::{Answer, Items, PeerOp, WriteOp};
use crate::cluster::paxos::contention::Setback;
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::quorum::spread::resend;
use crate::cluster::replica::Here;
use crate::commands::Outcome;
use crate::mutation::{Mutation, planted};

/// What a group has to do before it may run.
pub(super) enum Due {
    Nothing,
    AskForKeys,
    Step(Step),
}

impl Transaction {
    /// `live` has the writes of the record that the group replaces, if that was made without holds.
    pub(super) fn due_without_holds(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        live: Items<'_>,
    ) -> Due {
        if !self.takes_holds && self.keys.iter().any(|it| it.lacks_reservation(here)) {
            let contention = &mut self.proposer.contention;
            contention.note(Setback::Outrun);
            contention.note(Setback::Interrupted);
            debug_assert!(contention.reserves_keys(), "the next try satisfies rule 3");
            return Due::Step(Step::Ask(Phase::Prepare));
        }
        let entries = Items(if planted(Mutation::NoWidening) {
            &[]
        } else {
            live.0
        });
        let keys = &mut self.keys;
        let is_valid = self.takes_holds
            || self.promised_keys == keys.len()
            || keys.len() < 2
            || keys.iter().all(|it| it.is_unanimous());
        let has_grown = (entries.iter()).fold(false, |grown, it| grown | keys.add(it.key, false).1);
        if has_grown || !is_valid && !planted(Mutation::SkipValidation) {
            return Due::AskForKeys;
        }
        if self.proposer.register.survey().is_undecidable {
            return Due::Step(self.evict_keys_of(here, first, entries));
        }
        if self.has_decided(here.env) {
            return Due::Step(self.commit_again(here, first, entries.0.to_vec()));
        }
        let is_awaited =
            |it: WriteOp<'_>| (self.keys.get(it.key)).is_some_and(|key| key.awaits(here.env, &it));
        if !entries.iter().any(is_awaited) {
            return Due::Nothing;
        }
        (self.renews, self.renewals) = (true, Some(Vec::new()));
        Due::Step(self.commit_record(here, first, entries.0.to_vec()))
    }

    /// Replaces an undecidable record with one that deletes those of its keys that may lack its writes
    /// (`register::denials`).
    fn evict_keys_of(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        entries: Items<'_>,
    ) -> Step {
        // The record may be this transaction's own.
        if self.proposer.unconfirmed().is_some() {
            return Step::Done(Outcome::Unknown);
        }
        for entry in entries.iter() {
            if !planted(Mutation::DropUndecidable) && !self.keys.evict(here, &entry) {
                return Step::Pause;
            }
        }
        // An owner takes a write over the record itself as proof that it was committed.
        self.proposer.register.follow_denial(here.env);
        let ballot = self.proposer.register.ballot();
        let record = self.keys.encode(here, ballot, self.takes_holds, Vec::new());
        self.renews = true;
        self.commit_record(here, first, record)
    }

    /// Sends the writes of an earlier record as repairs. They ignore promises, so they prove nothing to the next
    /// transaction, which finds the record still live.
    pub(super) fn deliver(&mut self, here: &mut Here<'_>, record: Items<'_>) {
        for write in record.iter() {
            let (targets, has) = (
                *self.proposer.register.targets(),
                self.keys.holders_of(&write),
            );
            self.send_key(here, (&targets, !has), &PeerOp::Apply(write));
        }
    }

    /// Has an owner that refuses a write under its promise get it as a repair. Returns whether an answer will come.
    pub(super) fn repair_refused(
        &self,
        env: &mut Env,
        write: &WriteOp<'_>,
        peer: &PeerAnswer<'_>,
    ) -> bool {
        !matches!(peer.answer, Answer::Stored { .. })
            && resend(env, self.proposer.slot(), peer.node, write)
    }
}

/// Whether the next transaction will find a key's write or a later one at an owner that has refused it as stale. One that
/// refuses it for a promise may have reported the older item already.
pub(super) fn is_overwritten(answer: &Answer<'_>) -> bool {
    matches!(*answer, Answer::Stale { version, origin, .. } if !version.is_conditional()
        || origin == Origin::DENIAL
        || planted(Mutation::InstallIgnoresPromises))
}
