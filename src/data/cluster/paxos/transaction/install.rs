//! Writes the keys of a committed record, and retires it once a quorum has each.

use super::parts::release;
use super::{Purpose, Transaction};
use crate::clock::Origin;
use crate::cluster::env::{Env, Lane, OwnerSet, PeerAnswer, Targets};
use crate::cluster::message::{Answer, InstallOp, Installs, Items, PeerOp, WriteOp};
use crate::cluster::paxos::contention::Setback;
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::quorum::spread::resend;
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::Outcome;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Resident, ValueView};

impl Transaction {
    /// Goes on once a quorum has the record.
    pub(super) fn after_commit(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        if let Some(step) = self.after_staging(here, first) {
            return step;
        }
        if first.is_queued && self.may_reply_early() {
            self.members.clear();
            return Step::Decided(self.outcome());
        }
        self.install(here, first)
    }

    /// Whether the holds hide the old items from every reader, and no key can outlive the record. Elsewhere, losing the
    /// record would undo an acknowledged write of a healthy key.
    fn may_reply_early(&self) -> bool {
        let owners = self.proposer.register.targets();
        let is_beside = |it: &Targets| {
            it.len == owners.len
                && it.also.is_empty()
                && it.select(owners, owners.all()) == it.all()
        };
        !self.members.is_empty()
            && !self.record.is_empty()
            && self.purpose == Purpose::Commit
            && !self.is_moving()
            && owners.len > 1
            && (self.keys.iter()).all(|it| it.is_unanimous() && is_beside(it.register.targets()))
    }

    pub(super) fn outcome(&self) -> Outcome<ValueView<'static>> {
        let outcome = self.proposer.group.outcomes().first();
        (outcome.copied()).unwrap_or(Outcome::Stored(self.proposer.register.ballot()))
    }

    /// Begins the Install round.
    pub(super) fn install(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        debug_assert_ne!(self.purpose, Purpose::Undecided, "a record is committed");
        debug_assert!(
            matches!(
                self.proposer.phase(),
                Phase::Accept | Phase::Inquire | Phase::Install
            ) || planted(Mutation::NoRecord)
        );
        self.proposer.begin_round(here.env, Phase::Install);
        // Only the keys have to spread.
        self.proposer.register.take_unasked();
        self.proposer.register.take_missed();
        if planted(Mutation::RetireEarly) {
            self.retire(here, first);
        }
        self.owners.begin_round();
        self.written.clear();
        self.written_version = self.proposer.register.ballot();
        let record = std::mem::take(&mut self.record);
        if self.is_moving() {
            self.ask_to_move(here, Installs(&record));
            self.record = record;
            return self.after_installing(here, first);
        }
        for op in Installs(&record).entries() {
            match op {
                PeerOp::Install(op) => self.install_key(here, op),
                PeerOp::Withdraw { key, .. } => release(here, key, &op),
                _ => unreachable!("a staged record waits for its verdict"),
            }
        }
        let bases = match &mut self.purpose {
            Purpose::ProveBases(bases) => std::mem::take(bases),
            _ => Vec::new(),
        };
        for write in Items(&bases).iter() {
            if let Some(key) = self.keys.get_mut(write.key) {
                key.register.set_promised(OwnerSet::NONE);
                let (targets, op) = (*key.register.targets(), key.register.successor(write));
                self.send_key(here, (&targets, targets.all()), &op);
            }
        }
        self.withdraw_keys(here);
        self.after_installing(here, first)
    }

    /// Sends a write to the owners that were asked for its hold. That of an earlier group goes to the present ones.
    fn install_key(&mut self, here: &mut Here<'_>, op: InstallOp<'_>) {
        let key = self.keys.get_mut(op.write.key).map(|it| &mut it.register);
        let (targets, configuration) = match key.filter(|it| it.ballot() == op.write.version) {
            Some(register) => {
                register.set_promised(OwnerSet::NONE);
                (*register.targets(), register.survey().configuration)
            }
            None => {
                let (env, partition) = (&mut *here.env, KeyHash::of(op.write.key).partition());
                env.spans_cores |= !env.is_here(partition);
                (
                    Targets::of(&env.view, partition),
                    env.view.configuration(partition),
                )
            }
        };
        self.written_version = op.write.version;
        let op = PeerOp::Install(InstallOp {
            configuration,
            ..op
        });
        self.send_key(here, (&targets, targets.all()), &op);
    }

    pub(super) fn send_key(
        &mut self,
        here: &mut Here<'_>,
        (targets, whom): (&Targets, OwnerSet),
        op: &PeerOp<'_>,
    ) {
        let (call, Some(write)) = (self.proposer.call(here.env), op.write()) else {
            return;
        };
        if self.written.last() != Some(targets) {
            self.written.push(*targets);
        }
        let hash = KeyHash::of(write.key);
        for (_, owner) in targets.among(whom) {
            if here.env.is_local(owner, hash) && self.is_moving() {
                self.note_moved(
                    owner,
                    &here.replica.take_in(here.env, hash, write, here.now),
                );
            } else if here.env.is_local(owner, hash) {
                let answer = store_here(here, hash, op, write);
                self.note_installed(owner, &answer);
            } else if here.env.push(owner, Lane::Data, call, op) {
                self.owners.get(owner).owed += 1;
            } else {
                here.env.note_missed(owner, write);
                self.owners.get(owner).has_failed = true;
            }
        }
    }

    /// Records an owner's answer to the write of a key.
    pub(super) fn note_installed(&mut self, node: NodeIx, answer: &Answer<'_>) {
        let owner = self.owners.get(node);
        owner.has_failed |= !matches!(answer, Answer::Stored { .. }) && !is_overwritten(answer);
        if let Answer::Stored { holding } | Answer::Stale { holding, .. } = *answer {
            owner.is_copying |= !holding;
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

    pub(super) fn after_installing(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        debug_assert!(
            self.proposer.unconfirmed().is_none(),
            "the record is committed"
        );
        if self.owners.take_mid_answer() {
            return Step::Wait;
        }
        let is_installed = self.written.iter().all(|it| self.owners.have_stored(it));
        if let Some(step) = self.after_asking_to_move(here, first, is_installed) {
            return step;
        }
        let (owners, written) = (&self.owners, &self.written);
        // Some keys may have no quorum, while the others still spread.
        let is_open = |it: &Targets| !owners.have_stored(it) && owners.may_store(here.env, it);
        if !is_installed && written.iter().any(is_open) {
            return Step::Wait;
        }
        if is_installed && self.purpose.retires() {
            self.retire(here, first);
        }
        if self.purpose.is_own() {
            return Step::Committed(self.outcome());
        }
        self.proposer.contention.note(Setback::Interrupted);
        match is_installed && self.purpose == Purpose::Supersede {
            true => {
                self.predecessors.installed = Some(self.written_version);
                Step::Ask(Phase::Start)
            }
            false => self.proposer.await_base(),
        }
    }

    fn retire(&self, here: &mut Here<'_>, first: &Request<'_>) {
        let record = &self.proposer.register;
        let retired = Resident {
            version: record.ballot().next(),
            origin: here.env.local.origin(),
            tombstone: true,
            expires_at: Some(here.env.local.tombstone_expiry(here.now)),
        };
        (here.env.local).note_retired(first.hash.partition(), retired.version);
        record.repair(
            here,
            record.targets().all(),
            &WriteOp::tombstone(first.key, retired),
        );
    }
}

/// Whether the next transaction will find a key's write or a later one at an owner that has refused it as stale. One that
/// refuses it for a promise may have reported the older item already.
fn is_overwritten(answer: &Answer<'_>) -> bool {
    matches!(*answer, Answer::Stale { version, origin, .. } if !version.is_conditional() || origin == Origin::DENIAL)
}

/// Stores a committed write on this core. If it is refused under its promise, it counts as a repair.
fn store_here(
    here: &mut Here<'_>,
    hash: KeyHash,
    op: &PeerOp<'_>,
    write: &WriteOp<'_>,
) -> Answer<'static> {
    let Here { env, replica, now } = here;
    match *op {
        PeerOp::Install(op) => replica.install(env, hash, &op, *now),
        PeerOp::Accept {
            configuration,
            made_from,
            ..
        } => {
            let answer = replica.accept(env, hash, configuration, made_from, write, *now);
            if !matches!(answer, Answer::Stored { .. }) {
                replica.take_in(env, hash, write, *now);
            }
            answer
        }
        _ => unreachable!("only a move sends a repair"),
    }
}
