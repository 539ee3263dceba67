//! Transactions that only read need no promise, so their nodes do not take turns.
//!
//! If a whole group is expected to write nothing (`env::read_history`), it begins with a Look at the record and the
//! keys. That proves each key as a linearizable read does, and an owner is not sure of a key that a transaction may
//! still write (`replica::promises`, rule 6). The items must also have been current *at one moment*, which holds if:
//!
//! - the previous Look has proven the same items. The moment lies between the two.
//! - or every owner has reported these items, each in one frame. The moment is when those that had answered first
//!   formed a quorum. That quorum had the items by then, and no other could have had a newer one.
//!
//! One Look at a mere quorum would not do. Between its answers, the other owners could acknowledge a write of one key,
//! and then answer a read of another with an older item than the Look returns.
//!
//! The members then run on those items. If one writes after all, the group starts over with a Prepare. A group that
//! meets a promise first looks again: with promises of their own, readers would keep each other taking turns for ever.

use super::contention::Setback;
use super::state::{ChangeWork, Key, Phase, Request, Step, Transaction};
use super::transaction::queued_transactions;
use crate::branches::{Branch, reached};
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Best, Env};
use crate::cluster::replica::Here;
use crate::mutation::{Mutation, planted};

/// Enough to outlast the turn of one writer.
const LOOKS_MAX: u8 = 5;

impl ChangeWork {
    /// Begins a transaction's first round, or starts it over.
    pub(super) fn begin_transaction(
        &mut self,
        env: &mut Env,
        first: &Request<'_>,
        now: UnixMs,
    ) -> Step {
        let only_reads = self.ballot.version == Version::ZERO
            && queued_transactions(env, first, self.count_followers(first))
                .all(|it| env.read_history.expects_read(self.hash, &*it));
        let Some(transaction) = self.transaction.as_mut().filter(|_| only_reads) else {
            return Step::Ask(Phase::Prepare);
        };
        let looks = &mut transaction.looks;
        if looks.count == LOOKS_MAX {
            let record = self.survey.newest.as_ref().map(Best::stamp);
            env.read_history.note_outrun(self.hash, record);
            return Step::Ask(Phase::Prepare);
        }
        (looks.count, looks.began) = (looks.count + 1, now);
        looks.frames.clear();
        Step::Ask(Phase::Look)
    }

    pub(super) fn after_looking_at_keys(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
    ) -> Step {
        debug_assert!(self.ballot.version == Version::ZERO && self.op.unconfirmed.is_none());
        if let Some(step) = self.ask_for_keys(here, first) {
            return step;
        }
        self.with_transaction(|work, transaction| {
            if let Some(step) = work.await_proofs(here.env, transaction, here.now) {
                return step;
            }
            if work.is_one_moment(here.env, transaction, here.now)
                && let Some(step) = work.run_readers(here, transaction, first)
            {
                return step;
            }
            // A member may have added keys, which have no proof.
            let proven = transaction
                .key_set
                .keys
                .iter()
                .filter(|key| key.work.proofs().any());
            transaction.looks.proven = proven.map(|key| (key.name.clone(), key.stamp())).collect();
            transaction.looks.invalidations = work.survey.invalidations;
            Step::Ask(Phase::Start)
        })
    }

    /// `None` once every key is proven, and the prompt owners have all answered.
    fn await_proofs(
        &mut self,
        env: &mut Env,
        transaction: &mut Transaction,
        now: UnixMs,
    ) -> Option<Step> {
        let open = transaction.open() | self.round.votes.open;
        let keys = &mut transaction.key_set.keys;
        let is_told = |work: &Self| work.suffices(work.round.votes.done);
        let has_quorum = is_told(self) && keys.iter().all(|key| is_told(&key.work));
        if open.any() && (!has_quorum || open != env.slow_among(&self.survey.targets, open)) {
            return Some(Step::Wait);
        }
        // A record in dispute may have writes that the owners of this quorum know nothing of.
        if !has_quorum || !self.weigh_denials(env, now) || self.survey.is_undecidable {
            return Some(Step::Ask(Phase::Prepare));
        }
        if planted(Mutation::LookPastPromises) {
            for Key { work, .. } in &mut *keys {
                (work.survey.same, work.survey.has_doubt) = (work.survey.have, false);
            }
        }
        if keys.iter().any(|key| key.work.survey.has_doubt) {
            self.op.contention.note(Setback::Refused);
            return Some(Step::Ask(Phase::Start));
        }
        let is_proven = |key: &mut Key| key.work.weigh_denials(env, now) && key.is_proven();
        (!keys.iter_mut().all(is_proven)).then_some(Step::Ask(Phase::Prepare))
    }

    /// Whether the proven items were all current at once, and look now as they did then.
    fn is_one_moment(&self, env: &Env, transaction: &Transaction, now: UnixMs) -> bool {
        let Transaction { key_set, looks, .. } = transaction;
        let (keys, owners) = (&key_set.keys, self.survey.targets.all());
        let peers = owners & !self.survey.targets.bit(env.view.me());
        let is_unanimous = keys.iter().all(|key| key.work.proofs() == owners)
            && (looks.frames.len() == peers.len() || planted(Mutation::LookAcrossFrames))
            || planted(Mutation::LookAtQuorumOnce);
        let is_unchanged = |key: &Key| {
            let before = looks.proven.get(&key.name);
            before.is_some_and(|it| *it == key.stamp() || planted(Mutation::LookTwiceAtAnything))
        };
        // An invalidation can make a key absent again without a trace.
        let is_repeated =
            || looks.invalidations == env.local.invalidations() && keys.iter().all(is_unchanged);
        // An item that has expired since may have been renewed in time.
        let has_expired = key_set.stamps(looks.began) != key_set.stamps(now)
            && !planted(Mutation::ExpireAfterLook);
        (keys.len() < 2 || is_unanimous || is_repeated())
            && !has_expired
            && !key_set.is_torn(env, now)
    }

    /// Runs the members. `None` if the owners have to be asked again first.
    fn run_readers(
        &mut self,
        here: &mut Here<'_>,
        transaction: &mut Transaction,
        first: &Request<'_>,
    ) -> Option<Step> {
        let outcomes = match self.run_group(here, transaction, first) {
            Ok(outcomes) => outcomes,
            Err(step) => {
                self.op.values |= transaction
                    .key_set
                    .keys
                    .iter()
                    .any(|key| key.work.op.values);
                return step;
            }
        };
        if transaction
            .key_set
            .keys
            .iter()
            .any(|key| key.write.is_some())
            && !planted(Mutation::DropWriteOfReader)
        {
            return Some(Step::Ask(Phase::Prepare));
        }
        reached(Branch::ShareReadOfTag);
        let outcome = outcomes[0];
        self.ballot.group.set_outcomes(outcomes);
        Some(Step::Unchanged(outcome))
    }
}
