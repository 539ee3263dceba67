//! What a change and a transaction have in common: the rounds on one register, and the time that they may take.

use super::contention::{Contention, Setback, Try};
use super::delegation::Delegation;
use super::group::Group;
use super::register::{Ask, Register, Role, Wants};
use super::step::{Phase, Request, Step};
use super::unconfirmed::Unconfirmed;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::env::{Call, Env, OwnerSet, PeerAnswer, Targets, ViewNumber, Wait};
use crate::cluster::inquiry::{Inquiry, SplitWrite, Verdict};
use crate::cluster::message::PeerOp;
use crate::cluster::outbox::Backlog;
use crate::cluster::replica::tours::Turn;
use crate::cluster::replica::{Here, Replica};
use crate::cluster::view::NodeIx;
use crate::commands::{Action, Consistency};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// How often an operation may get its time anew after it has waited for others.
const RENEWALS_MAX: u8 = 4;

/// The proposer for the key of a change, or for the record of a transaction.
#[derive(Debug, Default)]
pub struct Proposer {
    pub register: Register,
    pub contention: Contention,
    pub group: Group,
    pub delegation: Delegation,
    slot: usize,
    phase: Phase,
    patience: SteadyMs,
    /// In which view the owners were asked for their items, and when, by the `WaitClock`.
    asked: (ViewNumber, SteadyMs),
    /// Whether it has waited in vain for a tour.
    has_lost_tour: bool,
    /// The backlog at which it may still send.
    allowed: Backlog,
    awaits_room_since: Option<SteadyMs>,
    /// Whether every owner is asked for the value.
    wants_all_values: bool,
    /// Whether only the sponsor is asked for a promise, so that a proposal can follow.
    asks_sponsor: bool,
    /// How often it has got its time anew.
    renewals: u8,
    /// Whether too few owners had the base of a patch.
    lacked_base: bool,
    /// When the item of the Accept round expires.
    expires_at: Option<UnixMs>,
    /// Set while an owner may have the new item.
    unconfirmed: Option<Box<Unconfirmed>>,
    inquiry: Option<Box<Inquiry>>,
}

impl Proposer {
    /// Gives a blank proposer its operation.
    pub fn assign(
        &mut self,
        (slot, hash): (usize, KeyHash),
        targets: &Targets,
        patience: SteadyMs,
        allowed: Backlog,
    ) {
        self.register.assign(hash, targets);
        (self.slot, self.patience, self.allowed) = (slot, patience, allowed);
    }

    /// Goes on with the Accept round of an attempt, whose `open` owners have yet to answer.
    pub fn take_over(
        &mut self,
        env: &Env,
        (ballot, open): (Version, OwnerSet),
        expires_at: Option<UnixMs>,
        group: Group,
    ) {
        self.contention.begin_ballot();
        self.register.take_over(env, ballot, open);
        self.asked = (env.operations.view(), env.peers.wait_clock.now());
        (self.phase, self.expires_at, self.group) = (Phase::Accept, expires_at, group);
    }

    /// Has it go on in another slot.
    pub fn move_to(&mut self, slot: usize) {
        self.slot = slot;
    }

    pub fn slot(&self) -> usize {
        self.slot
    }

    pub fn call(&self, env: &Env) -> Call {
        env.operations.call(self.slot)
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn begin_round(&mut self, env: &mut Env, phase: Phase) {
        // Ignore late responses to the previous round.
        env.operations.renew_call(self.slot);
        self.register.begin_round();
        self.delegation.clear();
        (self.phase, self.awaits_room_since, self.inquiry) = (phase, None, None);
        self.asks_sponsor = false;
    }

    /// Has the operation start over when it is next advanced.
    pub fn restart(&mut self) {
        self.phase = Phase::Start;
    }

    /// The same, and it no longer waits for room.
    pub fn pause(&mut self) {
        (self.phase, self.awaits_room_since) = (Phase::Start, None);
    }

    /// Whether the operation has to wait for the key's tour before it asks for promises.
    pub fn awaits_tour(&self, request: &Request<'_>) -> bool {
        // The writes of further turns would hide the fate of an unconfirmed one.
        request.is_queued && self.unconfirmed.is_none() && self.contention.awaits_tour(request.turn)
    }

    /// Learns that the key's tour has come or ended. Returns whether the operation has waited for its turn.
    pub fn follow_tour(&mut self, env: &Env, turn: Turn, is_paused: bool) -> bool {
        let is_in_line = self.awaited_first_owner().is_some() && turn == Turn::Held;
        if is_in_line {
            self.restart();
        }
        if turn == Turn::Held {
            self.contention.begin_turn();
        } else if self.renewals == 0 {
            // A tour that has stayed away must not use up the time that the line may need.
            self.renew_patience(env);
        }
        is_in_line || is_paused || self.phase == Phase::Turn
    }

    pub fn note_lost_tour(&mut self) {
        self.has_lost_tour = true;
    }

    pub fn has_lost_tour(&self) -> bool {
        self.has_lost_tour
    }

    /// Ends a wait for room, or the pause of an inquiry.
    pub fn resume(&mut self, env: &Env) {
        if let Some(since) = self.awaits_room_since.take() {
            self.patience = self.patience.later(env.steady.now().since(since));
        }
        self.inquiry.iter_mut().for_each(|it| it.resume());
    }

    /// Whether the operation has to wait before it sends a value. [`Proposer::resume`] ends that.
    pub fn awaits_room(&mut self, env: &mut Env) -> bool {
        let allowed = std::mem::replace(&mut self.allowed, Backlog::Long);
        let call = self.call(env);
        if self.awaits_room_since.is_none()
            && env.wait_for_room(call, self.register.targets(), Consistency::Quorum, allowed)
        {
            self.awaits_room_since = Some(env.steady.now());
        }
        self.awaits_room_since.is_some()
    }

    /// Whether the operation may begin no further round.
    pub fn is_overdue(&self, env: &Env, request: &Request<'_>) -> bool {
        let now = env.steady.now();
        if !self.has_used_up_patience(now) {
            return false;
        }
        let (deadline, targets) = (self.deadline(request), self.register.targets());
        let answering = env.in_reach(targets) | env.continuity.abstainers(self.asked.0, targets);
        now >= match self.unconfirmed {
            // The owner that is out of reach may be the hold's coordinator, which is then given up only after a second.
            _ if self.contention.has_met_hold() => env.under_contention(deadline),
            _ if self.contention.has_met_rivals()
                && (answering == targets.all() || request.turn != Turn::Open) =>
            {
                env.under_contention(deadline)
            }
            // A possibly applied change gets twice the time, to learn its fate.
            Some(_) => deadline.later(env.config.patience_ms),
            None => deadline,
        }
    }

    pub fn has_used_up_patience(&self, now: SteadyMs) -> bool {
        now >= self.patience
    }

    /// Gives the operation its time anew, unless it has had that too often. Returns whether it has.
    pub fn renew_patience(&mut self, env: &Env) -> bool {
        let may_renew = self.renewals < RENEWALS_MAX;
        if may_renew {
            (self.patience, self.renewals) = (env.patience(), self.renewals + 1);
        }
        may_renew
    }

    pub fn deadline(&self, request: &Request<'_>) -> SteadyMs {
        match request.is_queued {
            true => self.patience.max(request.queues.patience(request.hash)),
            false => self.patience,
        }
    }

    pub fn give_up(&self) -> Step {
        Step::Done(self.register.targets().none_reached(Consistency::Quorum))
    }

    /// Starts over, at once or later.
    pub fn again(&self) -> Step {
        let votes = self.register.votes();
        self.contention.retry(votes.heard, votes.met_transaction)
    }

    /// Restarts the operation because the newest item's value is on another node.
    pub fn again_with_values(&mut self) -> Step {
        self.register.note_missing_value();
        self.want_all_values();
        self.again()
    }

    pub fn want_all_values(&mut self) {
        self.wants_all_values = true;
    }

    pub fn wants_all_values(&self) -> bool {
        self.wants_all_values
    }

    /// What to do while too few owners have an item. Usually it is on its way to them.
    pub fn await_base(&mut self) -> Step {
        match std::mem::replace(&mut self.lacked_base, true) {
            true => Step::Pause,
            false => self.again(),
        }
    }

    /// Forgets what the owners have reported, and counts the followers that their next reports are good for.
    pub fn begin_survey(&mut self, env: &mut Env, request: &Request<'_>, role: Role) {
        self.group.begin(env, request);
        let mut ask = Ask {
            role,
            promises: self.phase == Phase::Prepare,
            wants: Wants::Value,
            reserves: self.contention.reserves(),
            needs_whole_turn: role == Role::Record && self.contention.reserves_keys(),
            ..Ask::default()
        };
        if let Action::Change(_, change) = &request.action {
            ask.takes_stub = change.inputs().stub && !self.group.needs_whole(env, request);
            ask.is_retry = true;
            ask.wants = Wants::value_if(change.needs_value());
        }
        ask.takes_stub |= matches!(request.action, Action::Query(_)) && !self.wants_all_values;
        // On a tour, the owner that is asked for the value often has an older item than another.
        let is_moving = request.turn != Turn::Open && role == Role::OnlyKey && !ask.promises;
        if self.wants_all_values || is_moving && ask.wants == Wants::Value {
            ask.wants = Wants::AllValues;
        }
        let partition = self.register.hash().partition();
        let targets = Targets::of(&env.view, partition);
        let configuration = env.view.configuration(partition);
        self.asked = (env.operations.view(), env.peers.wait_clock.now());
        self.register
            .begin_survey(env, (&targets, configuration), ask);
    }

    /// Asks the owners in `whom`.
    pub fn ask(&mut self, here: &mut Here<'_>, request: &Request<'_>, whom: OwnerSet) {
        self.register
            .ask(here, self.call(here.env), request.key, whom);
    }

    /// Asks for promises, in the way that the contention calls for. With the promise of a `sponsor` it could propose.
    #[inline(never)]
    pub fn prepare(
        &mut self,
        here: &mut Here<'_>,
        request: &Request<'_>,
        role: Role,
        sponsor: Option<NodeIx>,
    ) {
        self.begin_survey(here.env, request, role);
        let targets = *self.register.targets();
        let is_toured = request.turn != Turn::Open;
        let has_rivals = is_toured || here.replica.lines().is_contended(request.hash);
        let next = match is_toured {
            true => self.contention.next_try_on_tour(),
            false => self.contention.next_try(role == Role::Record, has_rivals),
        };
        self.asks_sponsor = sponsor.is_some() && next == Try::AskSponsor;
        let first = || first_owner(here.env, here.replica, &targets);
        let (line, whom) = match next {
            Try::AskSponsor => (None, sponsor.map_or(targets.all(), |it| targets.bit(it))),
            Try::AskAll => (self.register.line(), targets.all()),
            Try::QueueAndAskAll => (first(), targets.all()),
            Try::Queue => first().map_or((None, OwnerSet::NONE), |it| (Some(it), targets.bit(it))),
        };
        here.env.local.observe(self.contention.begin_ballot());
        let late = self.contention.late_versions(has_rivals);
        let ballot = self.group.stamp_ballot(here.env, late, here.now);
        self.register.begin_ballot(ballot, line);
        self.ask(here, request, whom);
    }

    /// The wait for the first owner, if nothing else can happen until that answers.
    pub fn awaited_first_owner(&self) -> Option<Wait> {
        let is_waiting = self.phase == Phase::Prepare && self.register.survey().unasked.any();
        let open = self.register.votes().open.when(is_waiting);
        let (_, node) = self.register.targets().among(open).next()?;
        Some(Wait {
            node,
            since: self.asked.1,
            follows_lapse: self.has_lost_tour,
        })
    }

    /// Whether a proposal can follow, because the sponsor has just given a promise that counts.
    pub fn take_sponsored(&mut self) -> bool {
        let register = &self.register;
        register.votes().open.is_empty()
            && std::mem::take(&mut self.asks_sponsor)
            && register.survey().held.any()
    }

    /// Asks the other owners once the first has promised, or is unreachable.
    pub fn ask_behind_first_owner(&mut self, here: &mut Here<'_>, request: &Request<'_>) {
        let (unasked, votes) = (self.register.survey().unasked, self.register.votes());
        if unasked.any() && votes.open.is_empty() && votes.may_have_effect() {
            self.ask(here, request, unasked);
        }
    }

    /// `None` once a quorum has promised, and the operation may write.
    pub fn await_promises(&mut self, here: &mut Here<'_>) -> Option<Step> {
        debug_assert!(self.register.ballot().is_conditional());
        let (register, votes) = (&self.register, self.register.votes());
        if !register.has_quorum() {
            let is_refused = register.survey().unasked.any() && votes.open.is_empty();
            if register.is_worth_waiting(here.env, votes.done) && !is_refused {
                return Some(Step::Wait);
            }
            if votes.is_outrun && votes.done.any() {
                // The withdrawal and the next ballot travel together, so the key stays reserved.
                self.contention.note(Setback::Interrupted);
            }
            return Some(self.again());
        }
        if !self.register.weigh_denials(here.env, here.now) {
            return Some(await_verdict(&self.register));
        }
        self.awaits_room(here.env).then_some(Step::Wait)
    }

    /// Begins the Accept round, for an item that expires then. The caller sends it.
    pub fn begin_accepting(&mut self, env: &mut Env, expires_at: Option<UnixMs>) -> Call {
        self.begin_round(env, Phase::Accept);
        self.register.begin_accepting();
        self.expires_at = expires_at;
        self.call(env)
    }

    /// Whether a quorum has the write. That also supersedes any earlier write of this operation.
    #[inline]
    pub fn is_accepted(&mut self) -> bool {
        let has_quorum = self.register.has_quorum();
        if has_quorum {
            self.register.set_promised(OwnerSet::NONE);
            self.unconfirmed = None;
        }
        has_quorum
    }

    /// What to do while no quorum has the write. `None` if it is *split*: none will, but an owner may have it.
    pub fn await_acceptance(&self, env: &Env) -> Option<Step> {
        let votes = self.register.votes();
        // Even if a quorum is impossible, wait while all may refuse: a retry is then safe.
        if votes.open.any() && !votes.may_have_effect() {
            let gives_up = self.must_hurry(env)
                && self.register.awaits_only_stalled(env)
                && self.may_inquire(env);
            return (!gives_up).then_some(Step::Wait);
        }
        let may_suffice = match self.may_inquire(env) {
            true => self.register.is_worth_waiting(env, votes.done),
            false => self.register.may_suffice(votes.done, OwnerSet::NONE),
        };
        match votes.may_have_effect() {
            _ if may_suffice => Some(Step::Wait),
            true => None,
            // Even if only this node has refused it, the next promises need a peer.
            false => {
                let has_heard_peer = votes.heard || self.register.targets().len > 1;
                Some(self.contention.retry(has_heard_peer, votes.met_transaction))
            }
        }
    }

    /// Goes on after a split write. `must_not_repeat` is false if that has only rewritten an item.
    pub fn after_split(&mut self, env: &Env, must_not_repeat: bool) -> Step {
        // An owner may have the write, so its ballot must go on binding the others.
        if !planted(Mutation::WithdrawLostProposal) {
            self.register.set_promised(OwnerSet::NONE);
        }
        // It may yet take effect. Made again blindly, it could take effect twice.
        if must_not_repeat && !planted(Mutation::RepeatUnknown) {
            let may_inquire = self.may_inquire(env);
            let unconfirmed = self
                .unconfirmed
                .get_or_insert_with(|| Box::new(Unconfirmed::new(&self.register)));
            unconfirmed.add(&self.register, self.group.outcomes(), self.expires_at);
            if may_inquire {
                return Step::Ask(Phase::Inquire);
            }
        }
        self.again()
    }

    pub fn unconfirmed(&self) -> Option<&Unconfirmed> {
        self.unconfirmed.as_deref()
    }

    /// Records that the unconfirmed writes have had no effect that matters, and never will.
    pub fn forget_unconfirmed(&mut self) {
        self.unconfirmed = None;
    }

    /// Whether the newest item that a quorum reports shows that no unconfirmed write has had an effect.
    pub fn may_write(&self, here: &Here<'_>, key: &[u8]) -> bool {
        let ignores_item = self.phase == Phase::Prepare && planted(Mutation::RepeatOverNewer);
        let newest = self.register.stamp().filter(|_| !ignores_item);
        self.unconfirmed()
            .is_none_or(|it| it.has_had_no_effect(here, key, newest))
    }

    /// Whether a split write gets an inquiry even if only a late or failed owner may have it. The writes of a tour soon
    /// hide what the newest item could tell.
    fn must_hurry(&self, env: &Env) -> bool {
        let may_tour = env.config.starts_tours && self.contention.has_met_rivals();
        (may_tour || self.contention.has_toured()) && !planted(Mutation::ToursDoNotInquire)
    }

    /// Whether an inquiry can decide the write of the Accept round.
    pub fn may_inquire(&self, env: &Env) -> bool {
        let (votes, targets) = (self.register.votes(), self.register.targets());
        let has_failed = |owner| !env.view.is_starting(owner);
        let failed = || {
            targets.filter(votes.lost & !env.in_reach(targets), has_failed)
                & !env.continuity.abstainers(self.asked.0, targets)
        };
        self.unconfirmed.is_none()
            && (self.must_hurry(env)
                || votes.done.any()
                || votes.lost.is_empty()
                || failed().is_empty())
    }

    pub fn begin_inquiry(&mut self, env: &mut Env, key: &[u8]) {
        let write = SplitWrite {
            slot: self.slot,
            key: key.into(),
            stamp: (self.register.ballot(), env.local.origin()),
            level: Consistency::Quorum,
            targets: *self.register.targets(),
            sent_in: (self.asked.0, self.register.survey().configuration),
        };
        self.inquiry = Some(Inquiry::new(env, write));
    }

    pub fn is_inquiring(&self) -> bool {
        self.inquiry.is_some()
    }

    /// Returns the inquiry's verdict, once there is one.
    pub fn await_inquiry(&mut self, here: &mut Here<'_>) -> Option<Verdict> {
        debug_assert!(self.unconfirmed.is_some() && self.inquiry.is_some());
        // A proposal that no owner has accepted may have an outdated base.
        let is_accepted = self.unconfirmed().is_some_and(Unconfirmed::is_accepted);
        let copy = self.register.missed_write().filter(|_| is_accepted);
        let verdict = self.inquiry.as_mut()?.advance(here, OwnerSet::NONE, copy)?;
        if let Verdict::Effective { owners } = verdict {
            self.register.note_effective(owners);
        }
        self.unconfirmed.take_if(|_| verdict != Verdict::Unknown);
        Some(verdict)
    }

    /// Records an owner's answer, or the failure of the call (`None`), unless it is a vote. Returns whether it has.
    pub fn note_aside(
        &mut self,
        env: &mut Env,
        node: NodeIx,
        op: &PeerOp<'_>,
        peer: Option<&PeerAnswer<'_>>,
    ) -> bool {
        match (op, &mut self.inquiry) {
            (PeerOp::Query(_) | PeerOp::Run(_), _) => {
                self.delegation
                    .note_answer(env, &mut self.register, node, op, peer)
            }
            (PeerOp::Inquire(op), Some(inquiry)) => inquiry.note_answer(env, node, op, peer),
            _ => return false,
        }
        true
    }
}

/// Waits for an owner that can decide a dispute. If none is left, tries again later.
pub fn await_verdict(register: &Register) -> Step {
    match register.votes().open {
        OwnerSet::NONE => Step::Pause,
        _ => Step::Wait,
    }
}

/// The owner that admits one conditional write at a time.
pub fn first_owner(env: &Env, replica: &Replica, targets: &Targets) -> Option<NodeIx> {
    let owners = || targets.among(env.in_reach(targets)).map(|(_, owner)| owner);
    let first = owners().find(|&owner| replica.may_lead(env, owner));
    first.or_else(|| owners().next())
}
