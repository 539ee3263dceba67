//! One change's way through its rounds. [`super`] has the diagram.

use super::contention::{Start, Try};
use super::making::make_here;
use super::state::{ChangeWork, Phase, Request, Step};
use super::work::{committed, first_owner};
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Best, Env, OwnerSet, PeerAnswer};
use crate::cluster::inquiry::Verdict;
use crate::cluster::message::PeerOp;
use crate::cluster::replica::Here;
use crate::commands::{Action, Change, Consistency, Outcome};
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;
use crate::store::ValueIn;

impl ChangeWork {
    /// Runs rounds until the change has to wait, pause or end. Never returns [`Step::Ask`].
    pub(super) fn run_rounds(&mut self, here: &mut Here<'_>, command: &Request<'_>) -> Step {
        loop {
            let step = match self.step_of_change(here, command) {
                Step::Wait => return Step::Wait,
                Step::Sent => continue,
                step => step,
            };
            self.round.votes.tell(&mut self.op.contention);
            // The round is over. An unused promise would make other nodes wait for its timeout.
            self.withdraw(here, command);
            // A change that will ask for a promise again keeps its place in the line.
            if !matches!(step, Step::Pause | Step::Ask(Phase::Start | Phase::Prepare)) {
                self.leave_line(here, command);
            }
            if matches!(step, Step::Defer) && self.is_overdue(here.env, command) {
                return Step::Done(self.survey.targets.none_reached(Consistency::Quorum));
            }
            let Step::Ask(round) = step else {
                return step;
            };
            let begins = matches!(round, Phase::Look | Phase::Prepare);
            if begins && self.is_overdue(here.env, command) {
                return Step::Done(self.survey.targets.none_reached(Consistency::Quorum));
            }
            self.ask(here, command, round);
        }
    }

    fn step_of_change(&mut self, here: &mut Here<'_>, command: &Request<'_>) -> Step {
        debug_assert!(
            (self.round.votes.open & self.round.votes.done).is_empty(),
            "an owner answers a round once"
        );
        match self.round.phase {
            Phase::Start => self.start(here, command),
            Phase::Look if self.transaction.is_some() => self.after_looking_at_keys(here, command),
            Phase::Look => self.after_looking(here, command),
            Phase::Confirm => self.after_confirming(here.env, command, here.now),
            Phase::Prepare => self.after_promises(here, command),
            Phase::Accept { .. } if self.suffices(self.round.votes.done) => {
                self.after_acceptance(here, command)
            }
            Phase::Accept { expires_at, .. } => self.await_acceptance(here.env, expires_at),
            Phase::Inquire => self.await_inquiry(here, command),
            Phase::Install => self.after_installing(here, command),
        }
    }

    fn start(&mut self, here: &mut Here<'_>, command: &Request<'_>) -> Step {
        debug_assert!(self.round.inquiry.is_none(), "no restart ends an inquiry");
        // The wakeup may have been meant for the slot's previous change.
        if self.op.queued && !command.queues.is_first(self.hash, self.slot) {
            return Step::Wait;
        }
        if command
            .batch
            .is_finished(here.env.operations.place(self.slot).1)
            && self.op.queued
        {
            // An earlier command of its batch has taken it along.
            return Step::Done(Outcome::PutOff);
        }
        // A restart may have interrupted a Prepare round.
        self.withdraw(here, command);
        match self.awaits_room(here.env) {
            true => Step::Wait,
            false => self.first_step(here, command),
        }
    }

    fn after_looking(&mut self, here: &mut Here<'_>, command: &Request<'_>) -> Step {
        debug_assert!(self.ballot.promised.is_empty(), "a Look holds no promise");
        self.hedge_look(here, command);
        let is_told = self.suffices(self.round.votes.done);
        if is_told && !self.weigh_denials(here.env, here.now) {
            return self.await_verdict();
        }
        let proofs = self.proofs();
        if self.suffices(proofs) || is_told && planted(Mutation::AnswerUnproven) {
            self.spread_denial(here.env, command.key);
            return self.answer_by_newest(here.env, command, here.now);
        }
        // This node's own promise may be what keeps the item from being proven.
        if is_told && self.op.unconfirmed.is_some() && self.may_write(here.env, command, here.now) {
            return Step::Ask(Phase::Prepare);
        }
        // Floors often differ, so waiting for an owner with the same one seldom helps.
        let is_denied = self.survey.newest.as_ref().is_some_and(Best::is_denial);
        let slow = here
            .env
            .slow_among(&self.survey.targets, self.round.votes.open);
        match self.round.votes.open {
            _ if self.may_suffice_without(proofs, slow) && !is_denied => Step::Wait,
            _ if is_told => Step::Ask(Phase::Confirm),
            OwnerSet::NONE => self.again(),
            _ => Step::Wait,
        }
    }

    fn after_confirming(&mut self, env: &mut Env, command: &Request<'_>, now: UnixMs) -> Step {
        debug_assert!(
            self.transaction.is_none(),
            "a record is rewritten, not written back"
        );
        let proofs = self.proofs();
        match self.is_worth_waiting(env, proofs) {
            _ if self.suffices(proofs) => self.answer_by_newest(env, command, now),
            true => Step::Wait,
            false if self.is_abandoned(env, command) => {
                self.op.renews = true;
                Step::Ask(Phase::Prepare)
            }
            false => self.again(),
        }
    }

    /// A quorum has the write. That also supersedes any earlier write of this change.
    fn after_acceptance(&mut self, here: &mut Here<'_>, command: &Request<'_>) -> Step {
        debug_assert!(self.ballot.version.is_conditional());
        (self.ballot.promised, self.op.unconfirmed) = (OwnerSet::NONE, None);
        if self.transaction.is_some() {
            return self.install(here, command);
        }
        if !self.op.renews {
            return committed(command, self);
        }
        if self.op.settles.is_some() {
            return Step::Done(Outcome::Stored(self.ballot.version));
        }
        if let Some(newest) = &mut self.survey.newest {
            (newest.version, newest.origin) = (self.ballot.version, here.env.local.origin());
        }
        self.answer_by_newest(here.env, command, here.now)
    }

    /// No quorum has the write, whose item expires at `expires_at`.
    fn await_acceptance(&mut self, env: &mut Env, expires_at: Option<UnixMs>) -> Step {
        debug_assert!(self.is_accepting());
        self.hedge_proposal(env);
        let (votes, may_inquire) = (&self.round.votes, self.may_inquire(env));
        let may_suffice = match may_inquire {
            true => self.is_worth_waiting(env, votes.done),
            false => self.may_suffice(votes.done),
        };
        // Even if a quorum is impossible, wait while all may refuse: a retry is then safe.
        if votes.all_may_still_refuse() || may_suffice {
            return Step::Wait;
        }
        if !votes.may_have_effect() {
            return self.again();
        }
        // An owner may have the write, so its ballot must go on binding the others.
        if !planted(Mutation::WithdrawLostProposal) {
            self.ballot.promised = OwnerSet::NONE;
            self.transaction
                .iter_mut()
                .for_each(|it| it.keep_promises());
        }
        // A transaction that only rewrites its keys has yet to tell the owners their bases.
        let changes = !self.op.renews && (may_inquire || !self.only_reads());
        // It may yet take effect. Made again blindly, it could take effect twice.
        if changes && !planted(Mutation::RepeatUnknown) {
            self.note_unconfirmed(expires_at);
            if may_inquire {
                return Step::Ask(Phase::Inquire);
            }
        }
        self.again()
    }

    fn first_step(&mut self, here: &mut Here<'_>, command: &Request<'_>) -> Step {
        let hash = command.hash;
        let is_read = command.action.reads() && self.op.settles.is_none();
        let has_rivals = here.replica.lines().is_contended(hash);
        let start = self.op.contention.start(is_read, has_rivals);
        let Action::Change(condition, change) = &command.action else {
            return match start == Start::Reserve {
                false if is_read => Step::Ask(Phase::Look),
                // Its ballot would outbid this node's changes.
                true if is_read && !self.op.queued => Step::Queue,
                _ => Step::Ask(Phase::Prepare),
            };
        };
        if self.transaction.is_some() {
            return self.begin_transaction(here.env, command, here.now);
        }
        let is_owner = here.env.view.owns(hash.partition()) && here.replica.holds(hash.partition());
        if self.op.unconfirmed.is_some() {
            // Its fate must be known before anything else is written.
            return Step::Ask(Phase::Look);
        }
        match (is_owner && start != Start::Reserve)
            .then(|| make_here(here.env, command, *condition, change, here.now))
        {
            Some(Err(Outcome::PutOff)) => Step::Done(Outcome::PutOff),
            // It will most likely write nothing, and a promise would only hold up other nodes.
            Some(Err(_)) => Step::Ask(Phase::Look),
            Some(Ok(made))
                if start == Start::Propose
                    && self.may_propose(here.env, *condition)
                    && !may_outrank_invalidation(here.env, change, here.now) =>
            {
                self.propose(here, command, made)
            }
            _ => Step::Ask(Phase::Prepare),
        }
    }

    fn await_inquiry(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        debug_assert!(self.op.unconfirmed.is_some() && self.round.inquiry.is_some());
        // A proposal that no owner has accepted may have an outdated base.
        let is_accepted = self.op.unconfirmed.is_some_and(|it| it.is_accepted);
        let copy = self.ballot.missed.write().filter(|_| is_accepted);
        let inquiry = self.round.inquiry.as_mut();
        let verdict = inquiry.and_then(|it| it.advance(here, OwnerSet::NONE, copy));
        // The inquiries of other writes wait to learn which keys the transaction has left alone.
        if let Some(transaction) = &mut self.transaction
            && verdict.is_some_and(|it| it != Verdict::Unknown)
        {
            transaction.set_promised(self.survey.targets.all());
        }
        match verdict {
            None => Step::Wait,
            Some(Verdict::Effective { owners }) => {
                self.op.unconfirmed = None;
                if self.transaction.is_some() {
                    return self.install(here, request);
                }
                self.ballot.missed.owners = self.survey.targets.all() & !owners;
                committed(request, self)
            }
            Some(Verdict::Unknown) if !self.only_reads() => Step::Ask(Phase::Start),
            Some(Verdict::Void | Verdict::Unknown) => {
                self.op.unconfirmed = None;
                Step::Ask(Phase::Start)
            }
        }
    }

    /// Whether the change that blocks proving the newest item was likely abandoned between rounds.
    fn is_abandoned(&self, env: &Env, request: &Request<'_>) -> bool {
        let left_ms = self.deadline(request).since(env.steady.now());
        self.op.unconfirmed.is_none() && left_ms < env.config.patience_ms * 3 / 4
    }

    /// Begins any other round.
    fn ask(&mut self, here: &mut Here<'_>, command: &Request<'_>, round: Phase) {
        self.begin_round(here.env, round);
        if round == Phase::Start {
            return;
        }
        if round == Phase::Inquire {
            return self.begin_inquiry(here.env, command);
        }
        if round == Phase::Confirm {
            return self.confirm(here, command);
        }
        self.begin_asking(here.env, command);
        self.survey.needs_whole = self.has_follower_on_whole(here.env, command);
        let mut first = self.survey.unasked;
        if round == Phase::Look && self.transaction.is_none() {
            first &= !self.spare_owner(here.env, command);
        }
        if round == Phase::Prepare {
            let has_rivals = here.replica.lines().is_contended(self.hash);
            self.stamp_ballot(here.env, has_rivals, here.now);
            let next = self
                .op
                .contention
                .next_try(self.transaction.is_some(), has_rivals);
            if next != Try::AskAll {
                let owner = first_owner(here.env, here.replica, &self.survey.targets);
                self.op.line = self
                    .survey
                    .targets
                    .among(owner)
                    .next()
                    .map(|(_, owner)| owner);
                if next == Try::Queue {
                    first = owner;
                }
            }
        }
        self.ask_to_promise(here, command, first);
    }

    /// Records an owner's response.
    pub(super) fn note_response(
        &mut self,
        here: &mut Here<'_>,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        let PeerAnswer { node, answer, .. } = *peer;
        let bit = self.survey.targets.bit(node);
        if matches!(op, PeerOp::Query(_) | PeerOp::Run(_)) {
            return self.note_fetched(here.env, bit, op, Some(answer));
        }
        if let (Some(inquiry), PeerOp::Inquire(op)) = (&mut self.round.inquiry, op) {
            return inquiry.note_answer(here.env, node, op, Some(peer));
        }
        if self.transaction.is_some() && !op.key().is_some_and(is_record) {
            return self.note_key_response(here, op, peer);
        }
        self.note_vote(here, op, peer);
        match op {
            // Stored here first, a proposal that all others refuse could still take effect.
            PeerOp::Propose(op) if self.round.votes.done.any() => {
                self.accept_own_proposal(here, op)
            }
            PeerOp::Accept { .. } if self.transaction.is_some() && self.round.votes.done.any() => {
                self.accept_own_record(here, op)
            }
            // Another node wants the key too, so the next changes go through the line.
            PeerOp::Propose(_) => here
                .replica
                .lines_mut()
                .note_refusal(self.hash, None, here.now),
            _ => {}
        }
    }
}

/// Whether a change has sources, and this node's versions run ahead, as they do after an invalidation. It may not
/// know of that one yet, and only a Prepare would tell.
fn may_outrank_invalidation(env: &Env, change: &Change<ValueIn<'_>>, now: UnixMs) -> bool {
    change.inputs().sources && env.local.newest() > Version::at(now).later(1)
}
