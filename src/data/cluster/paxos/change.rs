//! The rounds of a change of one key, and of a linearizable read. [`super`] has the diagram.

mod decision;

use std::convert::Infallible;

use super::making::{content, make_here};
use super::proposer::{Proposer, await_verdict};
use super::register::Role;
use super::step::{Phase, Request, Step};
use super::tours::sponsor_of;
use crate::cluster::env::{Best, Env, OwnerSet, PeerAnswer, Targets};
use crate::cluster::inquiry::Verdict;
use crate::cluster::message::{PeerOp, WriteOp};
use crate::cluster::replica::Here;
use crate::cluster::replica::tours::Turn;
use crate::cluster::view::NodeIx;
use crate::commands::change::Made;
use crate::commands::{Action, Condition, Outcome};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// A conditional write of one key, or a linearizable read.
#[derive(Debug, Default)]
pub struct KeyChange {
    pub proposer: Proposer,
    /// Whether the newest item cannot be proven and must be rewritten.
    renews: bool,
    /// The outcome if the last write is committed, unless its group has outcomes.
    pub outcome: Option<Outcome<Infallible>>,
}

impl KeyChange {
    /// Weighs the responses to the present round.
    pub fn step(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        match self.proposer.phase() {
            Phase::Start => self.first_step(here, request),
            Phase::Turn => Step::Ask(Phase::Prepare),
            Phase::Glance | Phase::Install => unreachable!("these are rounds of transactions"),
            Phase::Look => self.after_looking(here, request),
            Phase::Confirm => self.after_confirming(here, request),
            Phase::Prepare => self.after_promises(here, request),
            Phase::Accept if self.proposer.is_accepted() => self.after_acceptance(here, request),
            Phase::Accept => {
                let call = self.proposer.call(here.env);
                self.proposer.register.hedge_proposal(here.env, call);
                let step = self.proposer.await_acceptance(here.env);
                step.unwrap_or_else(|| self.proposer.after_split(here.env, !self.renews))
            }
            Phase::Inquire => match self.proposer.await_inquiry(here) {
                None => Step::Wait,
                Some(Verdict::Effective { .. }) => self.committed(),
                Some(Verdict::Void | Verdict::Unknown) => Step::Ask(Phase::Start),
            },
        }
    }

    /// Sends the requests of a Look, a Prepare or a Confirm.
    pub fn ask(&mut self, here: &mut Here<'_>, request: &Request<'_>) {
        let proposer = &mut self.proposer;
        match proposer.phase() {
            Phase::Look => {
                proposer.begin_survey(here.env, request, Role::OnlyKey);
                let whom =
                    proposer.register.targets().all() & !spare_owner(here.env, request, proposer);
                proposer.ask(here, request, whom);
            }
            Phase::Confirm => {
                let call = proposer.call(here.env);
                if !proposer.register.write_back(here, call, request) {
                    proposer.want_all_values();
                }
            }
            _ => {
                let sponsor = self.sponsor(here, request);
                self.proposer.prepare(here, request, Role::OnlyKey, sponsor);
            }
        }
    }

    /// The owner with whose promise the change could be proposed in this node's turn of a tour.
    #[cold]
    fn sponsor(&self, here: &Here<'_>, request: &Request<'_>) -> Option<NodeIx> {
        let (env, hash) = (&*here.env, request.hash);
        let (Action::Change(condition, _), Turn::Held) = (&request.action, request.turn) else {
            return None;
        };
        let is_simple = !self.renews && self.proposer.unconfirmed().is_none();
        // Another sponsor often gets the next write before this one, so the quorum needs both other owners.
        let targets = Targets::of(&env.view, hash.partition());
        let running = targets.filter(env.in_reach(&targets), |it| !env.is_stalled(it));
        sponsor_of(env, hash, env.view.me())
            .filter(|&it| it == env.view.me() || running.len() == 3)
            .filter(|_| is_simple && may_propose(here, hash, *condition))
    }

    pub fn note_answer(&mut self, here: &mut Here<'_>, op: &PeerOp<'_>, peer: &PeerAnswer<'_>) {
        let call = self.proposer.call(here.env);
        let register = &mut self.proposer.register;
        register.note_answer(here, op, peer);
        match op {
            PeerOp::Propose(_) if register.votes().done.any() => {
                register.store_last(here, call, op)
            }
            // Another node wants the key too, so the next changes go through the line.
            PeerOp::Propose(_) => {
                (here.replica.lines_mut()).note_refusal(register.hash(), None, here.now)
            }
            _ => {}
        }
    }

    /// Chooses the first round of an operation that is no attempt, or no longer one.
    fn first_step(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        let hash = request.hash;
        let is_read = request.action.reads() && request.settles.is_none();
        let reserves = self.proposer.contention.start(is_read);
        let Action::Change(condition, change) = &request.action else {
            return match reserves {
                false if is_read => Step::Ask(Phase::Look),
                // Its ballot would outbid this node's changes.
                true if is_read && !request.is_queued => Step::Queue,
                _ => Step::Ask(Phase::Prepare),
            };
        };
        if self.proposer.unconfirmed().is_some() {
            // Its fate must be known before anything else is written.
            return Step::Ask(Phase::Look);
        }
        let is_owner = here.env.view.owns(hash.partition()) && here.replica.holds(hash.partition());
        let is_toured = request.turn != Turn::Open;
        // A condition that is unmet needs no turn, and where one was, the next mostly is too.
        let looks_first = change.inputs().only_looks
            || is_toured
                && here.replica.tours().was_unmet(hash)
                && self.proposer.contention.take_look();
        if reserves || !looks_first && (is_toured || !is_owner) {
            return Step::Ask(Phase::Prepare);
        }
        if !is_owner {
            return Step::Ask(Phase::Look);
        }
        match make_here(here.env, request, *condition, change, here.now) {
            Err(Outcome::PutOff) => Step::Done(Outcome::PutOff),
            // It will most likely write nothing, and a promise would only hold up other nodes.
            Err(_) => Step::Ask(Phase::Look),
            // The others need a round trip to find a lock free. Otherwise its node would take it again before they can ask.
            Ok(_) if follows_own_release(here, request) && self.proposer.contention.take_look() => {
                Step::Ask(Phase::Look)
            }
            Ok(_) => Step::Ask(Phase::Prepare),
        }
    }

    /// Begins the Accept round. Unless it `proposes`, a quorum has promised.
    fn write(
        &mut self,
        here: &mut Here<'_>,
        request: &Request<'_>,
        made: &Made<'_>,
        proposes: bool,
    ) -> Step {
        debug_assert!(proposes || self.proposer.register.has_quorum());
        let (key, ballot) = (request.key, self.proposer.register.ballot());
        let content = content(here.env, key, made, here.now);
        let write = here.env.local.own_write(request.hash, key, ballot, content);
        if let Err(too_large) = here.env.local.shard().accepts(&write) {
            return Step::Done(Outcome::TooLarge(too_large));
        }
        let write = WriteOp::of(&write);
        let call = self.proposer.begin_accepting(here.env, write.expires_at);
        self.outcome = Some(request.outcome(ballot, made.number));
        let Proposer {
            register, group, ..
        } = &mut self.proposer;
        if !proposes {
            register.send_write(here, call, request, write);
            return match register.votes().open {
                // No response is coming, for example because this node promised a newer ballot.
                OwnerSet::NONE => Step::Sent,
                _ => Step::Wait,
            };
        }
        let configuration = register.survey().configuration;
        let op = group.proposal(configuration, register.newest(), write, here.now);
        register.send_proposal(here, call, request, &op);
        Step::Sent
    }

    fn after_looking(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        debug_assert!(!self.proposer.register.holds_promise(), "this is a Look");
        self.hedge_look(here, request);
        let register = &mut self.proposer.register;
        let is_told = register.has_quorum();
        if is_told && !register.weigh_denials(here.env, here.now) {
            return await_verdict(register);
        }
        if register.is_proven() || is_told && planted(Mutation::AnswerUnproven) {
            register.spread_denial(here, request.key);
            return self.answer_by_newest(here, request);
        }
        let (proposer, register) = (&self.proposer, &self.proposer.register);
        // This node's own promise may be what keeps the item from being proven.
        if is_told && proposer.unconfirmed().is_some() && proposer.may_write(here, request.key) {
            return Step::Ask(Phase::Prepare);
        }
        // Floors often differ, so waiting for an owner with the same one seldom helps.
        let is_denied = register.newest().is_some_and(Best::is_denial);
        let open = register.votes().open;
        let slow = here.env.slow_among(register.targets(), open);
        match open {
            _ if register.may_suffice(register.proofs(), slow) && !is_denied => Step::Wait,
            _ if is_told => Step::Ask(Phase::Confirm),
            OwnerSet::NONE => proposer.again(),
            // The hold that has refused it ends sooner than the wait for a frozen owner.
            _ if register.awaits_only_stalled(here.env) => proposer.again(),
            _ => Step::Wait,
        }
    }

    /// Asks the spare owner if the other one is slow, has failed or has proven nothing.
    fn hedge_look(&mut self, here: &mut Here<'_>, request: &Request<'_>) {
        let register = &mut self.proposer.register;
        let is_prompt = |owner| !here.env.is_slow(owner) && !here.env.is_stalled(owner);
        let (unasked, open) = (register.survey().unasked, register.votes().open);
        if unasked.is_empty() || register.targets().filter(open, is_prompt).any() {
            return;
        }
        let spare = register.take_unasked();
        if register.has_quorum()
            && register.weigh_denials(here.env, here.now)
            && register.is_proven()
        {
            for (_, owner) in register.targets().among(spare) {
                here.env.share_hit(owner, request.hash);
            }
        } else {
            self.proposer.ask(here, request, spare);
        }
    }

    fn after_confirming(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        let (proposer, register) = (&self.proposer, &self.proposer.register);
        if register.is_proven() {
            return self.answer_by_newest(here, request);
        }
        if register.is_worth_waiting(here.env, register.proofs()) {
            return Step::Wait;
        }
        // After a while, the change that blocks the proof was likely abandoned between its rounds.
        let left_ms = proposer.deadline(request).since(here.env.steady.now());
        if proposer.unconfirmed().is_none() && left_ms < here.env.config.patience_ms * 3 / 4 {
            self.renews = true;
            return Step::Ask(Phase::Prepare);
        }
        proposer.again()
    }

    fn after_acceptance(&mut self, here: &mut Here<'_>, request: &Request<'_>) -> Step {
        debug_assert!(self.proposer.register.ballot().is_conditional());
        if !self.renews {
            return self.committed();
        }
        if request.settles.is_some() {
            return Step::Done(Outcome::Stored(self.proposer.register.ballot()));
        }
        self.proposer
            .register
            .note_rewritten(here.env.local.origin());
        self.answer_by_newest(here, request)
    }

    fn committed(&self) -> Step {
        let own = self.outcome.map(|it| it.map(|never| match never {}));
        let outcome = self.proposer.group.outcomes().first().copied().or(own);
        debug_assert!(outcome.is_some(), "only a write is committed");
        Step::Committed(outcome.unwrap_or(Outcome::Unknown))
    }
}

/// Whether a change that this node could make alone may try a single round trip.
#[inline]
pub fn may_propose(here: &Here<'_>, hash: KeyHash, condition: Condition) -> bool {
    matches!(here.env.view.owners(hash.partition()).len(), 2 | 3)
        && here.env.view.owners_also(hash.partition()).is_none()
        // A lease also depends on the floors of the other owners.
        && !matches!(condition, Condition::Lease(_))
}

/// Whether this node has deleted a key that other nodes want.
fn follows_own_release(here: &Here<'_>, request: &Request<'_>) -> bool {
    here.replica.lines().is_contended(request.hash)
        && (here.env.local.resident(request.hash, request.key))
            .is_some_and(|it| it.tombstone && it.origin == here.env.local.origin())
}

/// An owner that a change's first Look can do without. This node and one peer are a quorum of three, and nearly always
/// agree. A read asks all, so that no stall delays it.
fn spare_owner(env: &Env, request: &Request<'_>, proposer: &Proposer) -> OwnerSet {
    let targets = proposer.register.targets();
    let peers = targets.all() & !targets.bit(env.view.me());
    let is_first = proposer.contention.expects_agreement() && !proposer.wants_all_values();
    if !is_first || request.action.reads() || targets.len != 3 || peers.len() != 2 {
        return OwnerSet::NONE;
    }
    let needs_frame = |owner: NodeIx| {
        let link = env.peers.links.get(owner.index());
        link.is_none_or(|link| !link.data.has_awaited_frame())
    };
    let dearest = targets
        .among(peers)
        .max_by_key(|&(_, owner)| needs_frame(owner));
    dearest.map_or(OwnerSet::NONE, |(bit, _)| bit)
}
