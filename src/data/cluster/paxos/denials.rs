//! How a change weighs denials: the floors that owners report in place of an item.
//!
//! A denial above the newest item means that the key is absent, unless that item is a kept value.
//! Then a quorum decides (`replica::disputes`):
//!
//! - If a quorum does not deny the value, no acknowledged write has superseded it, and it stands.
//! - If a quorum denies it, it was superseded or never acknowledged, and the key is absent.
//! - Otherwise the operation waits for more owners, and fails when its time is up. If all owners
//!   have answered, nothing will ever decide. The value is then given up once it is older than any
//!   lock.
//!
//! A commit record would hold up its whole partition for that long, so a transaction evicts its keys
//! instead. That is right whether or not the record was committed. Only kept keys have to wait.

use super::state::{ChangeWork, Denial, Step, Transaction};
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Best, Call, Env, Lane, OwnerSet};
use crate::cluster::message::{Held, Items, PeerOp, WriteOp};
use crate::commands::Outcome;
use crate::mutation::{Mutation, planted};
use crate::store::{LOCK_MS_MAX, Resident};

impl ChangeWork {
    fn deniers(&self, is_meant: impl Fn(&Denial) -> bool) -> OwnerSet {
        let denials = self.survey.denials.iter().filter(|denial| is_meant(denial));
        denials.fold(OwnerSet::NONE, |owners, denial| owners | denial.owner)
    }

    fn highest_denial(&self) -> Option<Version> {
        let denials = self.survey.denials.iter();
        denials.map(|denial| denial.version).max()
    }

    /// Makes the highest denial the newest item, if it wins. A quorum must have answered. Returns
    /// false if the operation has to wait for the verdict of a dispute.
    pub(super) fn weigh_denials(&mut self, env: &mut Env, now: UnixMs) -> bool {
        let Some(highest) = self.highest_denial() else {
            return true;
        };
        if let Some(newest) = &self.survey.newest {
            if newest.version > highest {
                return true;
            }
            let deniers = self.deniers(|denial| denial.version >= newest.version);
            let is_kept = newest.is_kept_value(now) && !planted(Mutation::DenialDropsKept);
            if is_kept && !self.suffices(deniers) {
                let stands = self.suffices(self.round.votes.done & !deniers);
                if stands || self.round.votes.done != self.survey.targets.all() {
                    return stands;
                }
                if newest.version.later(LOCK_MS_MAX) >= Version::at(now) {
                    self.survey.is_undecidable = true;
                    return self.transaction.is_some();
                }
            }
        }
        self.follow_denial(env, highest);
        true
    }

    /// Replaces an undecidable record with one that deletes those of its keys that may lack its writes.
    pub(super) fn evict_keys_of(
        &mut self,
        env: &mut Env,
        transaction: &mut Transaction,
        entries: Items<'_>,
        now: UnixMs,
    ) -> Step {
        // The record may be this transaction's own.
        if self.op.unconfirmed.is_some() {
            return Step::Done(Outcome::Unknown);
        }
        let key_set = &mut transaction.key_set;
        for entry in entries.iter() {
            if !planted(Mutation::DropUndecidable) && !key_set.evict(env, &entry, now) {
                return Step::Pause;
            }
        }
        // An owner takes a write over the record itself as proof that it was committed.
        if let Some(highest) = self.highest_denial() {
            self.follow_denial(env, highest);
        }
        transaction.record = key_set.encode(env, self.ballot.version, now);
        self.op.renews = true;
        Step::CommitRecord
    }

    fn follow_denial(&mut self, env: &mut Env, highest: Version) {
        env.operations.collected_bytes -= self.newest_bytes();
        let denial = Held::of(Resident::denial(highest));
        self.survey.newest = Some(Best::local(&denial, env.view.me()));
        self.survey.same = self.deniers(|denial| denial.version == highest && denial.sure);
    }

    /// Sends a proven denial to the owners outside the quorum, which may still serve a value.
    pub(super) fn spread_denial(&self, env: &mut Env, key: &[u8]) {
        let Some(denial) = self
            .survey
            .newest
            .as_ref()
            .filter(|newest| newest.is_denial())
        else {
            return;
        };
        let op = PeerOp::Apply(WriteOp::tombstone(key, denial.resident()));
        for (_, owner) in self
            .survey
            .targets
            .among(self.survey.targets.all() & !self.survey.same)
        {
            if owner != env.view.me() {
                env.push(owner, Lane::Data, Call::Repair, &op);
            }
        }
    }
}
