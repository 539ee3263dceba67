//! Writes the keys of a committed record, and retires it once a quorum has them.

use super::Transaction;
use crate::cluster::env::{Env, Lane, OwnerSet, PeerAnswer};
use crate::cluster::message::{Answer, Items, PeerOp, WriteOp};
use crate::cluster::paxos::contention::Setback;
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::quorum::spread::resend;
use crate::cluster::replica::Here;
use crate::commands::Outcome;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::Resident;

impl Transaction {
    /// Begins the Install round.
    pub(super) fn install(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        self.proposer.begin_round(here.env, Phase::Install);
        // Only the keys have to spread.
        self.proposer.register.take_unasked();
        self.proposer.register.take_missed();
        if planted(Mutation::RetireEarly) {
            self.retire(here, first);
        }
        let record = std::mem::take(&mut self.record);
        self.owed.fill(0);
        let (delivered, new) = match self.renewals.as_mut().map(std::mem::take) {
            Some(renewals) => (record, renewals),
            None => (Vec::new(), record),
        };
        for write in Items(&delivered).iter() {
            self.send_key(here, &write, &PeerOp::Apply(write));
        }
        for write in Items(&new).iter() {
            if let Some(key) = self.keys.get_mut(write.key) {
                key.register.set_promised(OwnerSet::NONE);
                let op = key.register.successor(write);
                self.send_key(here, &write, &op);
            }
        }
        self.withdraw_keys(here);
        self.after_installing(here, first)
    }

    fn send_key(&mut self, here: &mut Here<'_>, write: &WriteOp<'_>, op: &PeerOp<'_>) {
        let (call, record) = (self.proposer.call(here.env), &mut self.proposer.register);
        let (targets, Here { env, replica, now }) = (*record.targets(), here);
        for (bit, owner) in targets.among(!self.keys.holders_of(write)) {
            if owner == env.view.me() {
                let hash = KeyHash::of(write.key);
                if let PeerOp::Accept {
                    configuration,
                    made_from,
                    ..
                } = *op
                {
                    let answer = replica.accept(env, hash, configuration, made_from, write, *now);
                    record.note_installed(bit, &answer);
                    if matches!(answer, Answer::Stored { .. }) {
                        continue;
                    }
                }
                replica.take_in(env, hash, write, *now);
            } else if env.push(owner, Lane::Data, call, op) {
                self.owed[bit.position()] += 1;
            } else {
                env.note_missed(owner, write);
                record.lose(bit, None);
            }
        }
    }

    /// Records an owner's answer to the write of a key. Returns whether another answer will come in its place.
    pub(super) fn note_installed(
        &mut self,
        env: &mut Env,
        write: &WriteOp<'_>,
        peer: &PeerAnswer<'_>,
    ) -> bool {
        let record = &mut self.proposer.register;
        let bit = record.targets().bit(peer.node);
        record.note_installed(bit, peer.answer);
        record.lose(bit.when(!peer.agrees), None);
        // The write is committed, so an owner that refuses it gets it as a repair.
        !matches!(peer.answer, Answer::Stored { .. })
            && resend(env, self.proposer.slot(), peer.node, write)
    }

    pub(super) fn after_installing(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        debug_assert!(
            self.proposer.unconfirmed().is_none(),
            "the record is committed"
        );
        let (open, record) = (self.open(), &mut self.proposer.register);
        record.count_installed(open);
        let (is_installed, ballot) = (record.has_quorum(), record.ballot());
        if !is_installed && record.is_worth_waiting(here.env, record.votes().done) {
            return Step::Wait;
        }
        if self.renews {
            self.proposer.contention.note(Setback::Interrupted);
            return self.proposer.await_base();
        }
        // Deliveries ignore promises, so they prove nothing to the next transaction. That finds the record still live.
        if is_installed && self.renewals.is_none() {
            self.retire(here, first);
        }
        let outcome = self.proposer.group.outcomes().first();
        Step::Committed(outcome.copied().unwrap_or(Outcome::Stored(ballot)))
    }

    fn retire(&self, here: &mut Here<'_>, first: &Request<'_>) {
        let record = &self.proposer.register;
        let retired = Resident {
            version: record.ballot().next(),
            origin: here.env.local.origin(),
            tombstone: true,
            expires_at: Some(here.env.local.tombstone_expiry(here.now)),
        };
        record.repair(
            here,
            record.targets().all(),
            &WriteOp::tombstone(first.key, retired),
        );
    }
}
