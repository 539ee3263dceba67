//! One change's way through its rounds. [`super`] has the diagram.

use super::denials::Denial;
use super::group::{Group, Request};
use super::propose::Withheld;
use super::unconfirmed::Unconfirmed;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::coordinator::Coordinator;
use crate::cluster::env::{Best, Call, Lane, PeerAnswer, Targets};
use crate::cluster::message::{Answer, PeerOp, WriteOp};
use crate::cluster::quorum::spread::Missed;
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::{Action, Command, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Tiers, ValueView};

/// The phase of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Round {
    /// About to start or restart.
    #[default]
    Start,
    /// Owners report their items.
    Look,
    /// Owners report their items and promise a ballot.
    Prepare,
    /// Owners store the new item.
    Accept,
    /// Owners store the newest existing item (write-back).
    Confirm,
}

/// A conditional write or a linearizable read. Sets of owners are bitmasks over `targets`.
#[derive(Debug, Default)]
pub(super) struct ChangeWork {
    pub(super) slot: usize,
    pub(super) hash: KeyHash,
    /// Whether the operation is in its key's queue.
    pub(super) queued: bool,
    pub(super) round: Round,
    pub(super) configuration: Configuration,
    pub(super) targets: Targets,
    pub(super) ballot: Version,
    /// Owners that have yet to respond.
    pub(super) open: u32,
    /// Owners that completed this round.
    pub(super) done: u32,
    /// Owners that hold the partition.
    pub(super) held: u32,
    /// Owners that have the newest item and are sure of it.
    pub(super) same: u32,
    /// Owners that have no item and are sure of it.
    pub(super) absent: u32,
    /// Owners whose result is unknown.
    pub(super) lost: u32,
    /// Owners that may have promised the ballot. Cleared when it is used or withdrawn.
    pub(super) promised: u32,
    /// Owners not asked yet. After a proposal that is this node, until another owner has stored it.
    pub(super) unasked: u32,
    /// Whether a call to a peer completed in this round, so a retry need not pause.
    pub(super) heard: bool,
    pub(super) newest: Option<Best>,
    /// The floors that owners reported in place of an item.
    pub(super) denials: Vec<Denial>,
    /// The tiers in which an owner has no room to keep an item.
    pub(super) full: Tiers,
    /// The disputed version, if the operation exists to end a dispute by rewriting what it finds.
    pub(super) settles: Option<Version>,
    /// Whether every owner is asked for the value.
    pub(super) values: bool,
    /// Set while an owner may have the new item.
    pub(super) unconfirmed: Option<Unconfirmed>,
    /// The proposal in progress, if a slow owner has not been sent it.
    pub(super) withheld: Option<Withheld>,
    /// When the new item expires.
    pub(super) expires_at: Option<UnixMs>,
    /// Whether the newest item cannot be proven and must be rewritten.
    pub(super) renews: bool,
    pub(super) number: Option<i128>,
    pub(super) group: Group,
    /// The owners that lack the new item.
    pub(super) missed: Missed,
    /// Whether an owner has refused in this round.
    pub(super) refused: bool,
    /// The first owner, if this node may be in its line.
    pub(super) line: Option<NodeIx>,
    /// When the round began, by the `WaitClock`.
    pub(super) since: SteadyMs,
    pub(super) patience: SteadyMs,
}

/// What to do next.
#[derive(Debug)]
pub(super) enum Step {
    /// Wait for more responses.
    Wait,
    /// Start a round.
    Ask(Round),
    /// Retry after a short delay.
    Pause,
    /// Finish with the newest item.
    Found,
    /// The write has reached a quorum. Finish once it has spread.
    Committed(Outcome<ValueView<'static>>),
    /// Finish with this outcome, and the followers with theirs.
    Unchanged(Outcome<ValueView<'static>>),
    /// Finish with this outcome.
    Done(Outcome<ValueView<'static>>),
}

impl ChangeWork {
    /// Size of the buffered value.
    pub(super) fn newest_bytes(&self) -> usize {
        self.newest.as_ref().map_or(0, Best::bytes)
    }

    pub(super) fn suffices(&self, owners: u32) -> bool {
        let level = Consistency::Quorum;
        self.targets.suffice(level, owners, owners & self.held)
    }

    /// Whether `owners` reach a quorum if all remaining owners respond and hold the partition.
    pub(super) fn may_suffice(&self, owners: u32) -> bool {
        self.may_suffice_without(owners, 0)
    }

    fn may_suffice_without(&self, owners: u32, excluded: u32) -> bool {
        let more = (self.open | self.unasked) & !excluded;
        let held = (owners & self.held) | more;
        self.targets
            .suffice(Consistency::Quorum, owners | more, held)
    }

    /// The first owner and the time when it was asked, if nothing else can happen until it answers.
    pub(super) fn awaited_first_owner(&self) -> Option<(NodeIx, SteadyMs)> {
        let is_waiting = self.round == Round::Prepare && self.unasked != 0;
        let (_, owner) = self
            .targets
            .among(self.open)
            .next()
            .filter(|_| is_waiting)?;
        Some((owner, self.since))
    }

    /// Records that an owner's result is unknown.
    pub(super) fn lose(&mut self, owner: u32, write: Option<&WriteOp<'_>>) {
        self.lost |= owner;
        if let Some(write) = write.filter(|_| self.round == Round::Accept) {
            self.missed.note(owner, write);
        }
    }

    /// Restarts the operation. Pauses first if no peer was heard from, or it would spin forever.
    pub(super) fn again(&self) -> Step {
        match self.heard {
            true => Step::Ask(Round::Start),
            false => Step::Pause,
        }
    }

    /// Waits for an owner that can decide a dispute. If none is left, tries again later.
    pub(super) fn await_verdict(&self) -> Step {
        match self.open {
            0 => Step::Pause,
            _ => Step::Wait,
        }
    }

    /// Restarts the operation because the newest item's value is on another node.
    pub(super) fn again_with_values(&mut self) -> Step {
        self.values = true;
        self.again()
    }
}

impl Coordinator {
    /// Runs rounds until the change has to wait, pause or end. Never returns [`Step::Ask`].
    pub(super) fn run_rounds(
        &mut self,
        command: &Request<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        loop {
            let step = self.step_of_change(command, work, now);
            if matches!(step, Step::Wait) {
                return step;
            }
            // The round is over. An unused promise would make other nodes wait for its timeout.
            self.withdraw(command, work);
            // A change that will ask for a promise again keeps its place in the line.
            if !matches!(step, Step::Pause | Step::Ask(Round::Start | Round::Prepare)) {
                self.leave_line(command, work);
            }
            let Step::Ask(round) = step else {
                return step;
            };
            let begins = matches!(round, Round::Look | Round::Prepare);
            // A possibly applied change gets twice the time, to learn its fate.
            let more_ms = u64::from(work.unconfirmed.is_some()) * self.env.config.patience_ms;
            if begins && self.env.steady.now() >= work.patience.later(more_ms) {
                return Step::Done(work.targets.shortage(Consistency::Quorum, 0, 0));
            }
            self.ask(command, work, round, now);
        }
    }

    pub(super) fn step_of_change(
        &mut self,
        command: &Request<'_>,
        work: &mut ChangeWork,
        now: UnixMs,
    ) -> Step {
        debug_assert!(work.open & work.done == 0, "an owner answers a round once");
        match work.round {
            // The wakeup may have been meant for the slot's previous change.
            Round::Start if work.queued && !self.paxos.queues.is_first(work.hash, work.slot) => {
                Step::Wait
            }
            Round::Start => {
                // A restart may have interrupted a Prepare round.
                self.withdraw(command, work);
                self.first_step(command, work, now)
            }
            Round::Look => {
                let is_told = work.suffices(work.done);
                if is_told && !self.weigh_denials(work, now) {
                    return work.await_verdict();
                }
                let proofs = self.proofs(work, now);
                if work.suffices(proofs) || is_told && planted(Mutation::AnswerUnproven) {
                    self.spread_denial(command.key, work);
                    return self.answer_by_newest(command, work, now);
                }
                // This node's own promise may be what keeps the item from being proven.
                if is_told && work.unconfirmed.is_some() && self.may_write(command, work, now) {
                    return Step::Ask(Round::Prepare);
                }
                // Floors often differ, so waiting for an owner with the same one seldom helps.
                let is_denied = work.newest.as_ref().is_some_and(Best::is_denial);
                let slow = self.env.slow_among(&work.targets, work.open);
                match work.open {
                    _ if work.may_suffice_without(proofs, slow) && !is_denied => Step::Wait,
                    _ if is_told => Step::Ask(Round::Confirm),
                    0 => work.again(),
                    _ => Step::Wait,
                }
            }
            Round::Confirm => {
                let proofs = self.proofs(work, now);
                match self.is_worth_waiting(work, proofs) {
                    _ if work.suffices(proofs) => self.answer_by_newest(command, work, now),
                    true => Step::Wait,
                    false if self.is_abandoned(work) => {
                        work.renews = true;
                        Step::Ask(Round::Prepare)
                    }
                    false => work.again(),
                }
            }
            Round::Prepare => self.after_promises(command, work, now),
            Round::Accept => {
                if work.suffices(work.done) {
                    // A quorum has it. That also supersedes any earlier write of this change.
                    (work.promised, work.unconfirmed) = (0, None);
                    if !work.renews {
                        return committed(command, work);
                    }
                    if work.settles.is_some() {
                        return Step::Done(Outcome::Stored(work.ballot));
                    }
                    if let Some(newest) = &mut work.newest {
                        (newest.version, newest.origin) = (work.ballot, self.env.local.origin());
                    }
                    return self.answer_by_newest(command, work, now);
                }
                self.hedge_proposal(work);
                let nobody_has_it = work.done | work.lost == 0;
                // Even if a quorum is impossible, wait while all may refuse: a retry is then safe.
                if work.open != 0 && nobody_has_it || work.may_suffice(work.done) {
                    return Step::Wait;
                }
                // An owner may have the write, so its ballot must go on binding the others.
                if !nobody_has_it && !planted(Mutation::WithdrawLostProposal) {
                    work.promised = 0;
                }
                // It may yet take effect. Made again blindly, it could take effect twice.
                if !nobody_has_it && !work.renews && !planted(Mutation::RepeatUnknown) {
                    work.note_unconfirmed();
                }
                work.again()
            }
        }
    }

    fn first_step(&mut self, command: &Request<'_>, work: &mut ChangeWork, now: UnixMs) -> Step {
        let hash = command.hash;
        let Action::Change(condition, change) = &command.action else {
            return Step::Ask(if work.settles.is_some() {
                Round::Prepare
            } else {
                Round::Look
            });
        };
        let is_owner = self.env.view.owns(hash.partition()) && self.replica.holds(hash.partition());
        if work.unconfirmed.is_some() {
            // Its fate must be known before anything else is written.
            return Step::Ask(Round::Look);
        }
        match is_owner.then(|| self.make_here(command, *condition, change, now)) {
            // It will most likely write nothing, and a promise would only hold up other nodes.
            Some(Err(_)) => Step::Ask(Round::Look),
            Some(Ok(made)) if self.may_propose(work, *condition) => {
                self.propose(command, work, made, now)
            }
            _ => Step::Ask(Round::Prepare),
        }
    }

    /// Whether the change that blocks proving the newest item was likely abandoned between rounds.
    fn is_abandoned(&self, work: &ChangeWork) -> bool {
        let left_ms = work.patience.since(self.env.steady.now());
        work.unconfirmed.is_none() && left_ms < self.env.config.patience_ms * 3 / 4
    }

    /// Whether to wait for `owners` to become a quorum. After a refusal, another try is quicker than
    /// a slow owner.
    pub(super) fn is_worth_waiting(&self, work: &ChangeWork, owners: u32) -> bool {
        let slow = match work.refused {
            true => self.env.slow_among(&work.targets, work.open),
            false => 0,
        };
        work.may_suffice_without(owners, slow)
    }

    /// Begins a round.
    pub(super) fn ask(
        &mut self,
        command: &Request<'_>,
        work: &mut ChangeWork,
        round: Round,
        now: UnixMs,
    ) {
        // Ignore late responses to the previous round.
        self.env.operations.renew_call(work.slot);
        work.round = round;
        (work.open, work.done, work.lost) = (0, 0, 0);
        (work.heard, work.refused, work.withheld) = (false, false, None);
        if matches!(round, Round::Start | Round::Accept) {
            return;
        }
        if round == Round::Confirm {
            return self.confirm(command, work, now);
        }
        self.begin_asking(command, work);
        let mut first = work.unasked;
        if round == Round::Prepare {
            self.stamp_ballot(work, now);
            // Ask only the first owner for now: it admits competing nodes in order.
            first = self.first_owner(&work.targets);
            work.line = work.targets.among(first).next().map(|(_, owner)| owner);
        }
        self.ask_to_promise(command, work, first, now);
    }

    /// Forgets what the owners have reported.
    pub(super) fn begin_asking(&mut self, command: &Request<'_>, work: &mut ChangeWork) {
        let partition = work.hash.partition();
        work.targets = Targets::of(&self.env.view, partition);
        work.configuration = self.env.view.configuration(partition);
        (work.held, work.same, work.absent) = (0, 0, 0);
        self.env.operations.collected_bytes -= work.newest_bytes();
        (work.newest, work.full) = (None, Tiers::NONE);
        work.denials.clear();
        work.unasked = work.targets.all();
        work.since = self.env.peers.wait_clock.now();
        self.gather_followers(command, work);
    }

    /// Tells the owners that may have promised the ballot that nothing will be written under it.
    fn withdraw(&mut self, command: &Command<'_>, work: &mut ChangeWork) {
        let promised = std::mem::take(&mut work.promised);
        for (_, owner) in work.targets.among(promised) {
            self.send_withdrawal(command, owner, work.ballot);
        }
    }

    /// Gives up this node's place in the first owner's line, so that nobody waits for it.
    fn leave_line(&mut self, command: &Command<'_>, work: &mut ChangeWork) {
        if let Some(owner) = work.line.take() {
            self.send_withdrawal(command, owner, Version::ZERO);
        }
    }

    fn send_withdrawal(&mut self, command: &Command<'_>, owner: NodeIx, ballot: Version) {
        let (key, ballot) = (command.key, (ballot, self.env.local.origin()));
        if owner == self.env.view.me() {
            self.replica.take_withdrawal(command.hash, ballot);
        } else {
            self.env.push(
                owner,
                Lane::Data,
                Call::Repair,
                &PeerOp::Withdraw { key, ballot },
            );
        }
    }

    /// The bit of the owner that admits one conditional write at a time.
    pub(super) fn first_owner(&self, targets: &Targets) -> u32 {
        let in_reach = self.env.in_reach(targets);
        let mut owners = targets.among(in_reach);
        let first = owners.find(|&(_, owner)| self.replica.may_lead(&self.env, owner));
        first.map_or(in_reach & in_reach.wrapping_neg(), |(bit, _)| bit)
    }

    /// Records an owner's response.
    pub(super) fn note_response(
        &mut self,
        work: &mut ChangeWork,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
        now: UnixMs,
    ) {
        let PeerAnswer { node, answer, .. } = *peer;
        let bit = work.targets.bit(node);
        work.open &= !bit;
        work.heard = true;
        match (op.write(), answer) {
            // Under other rosters its quorums may not overlap with ours, so it counts for nothing.
            (write, Answer::Stored { .. } | Answer::Promised { .. }) if !peer.agrees => {
                work.lose(bit, write)
            }
            (Some(write), _) => self.note_accepted(work, bit, write, answer, now),
            (None, _) => self.note_promised(work, node, answer, now),
        }
        match op {
            // Stored here first, a proposal that all others refuse could still take effect.
            PeerOp::Propose(op) if work.done != 0 => self.accept_own_proposal(work, op, now),
            // Another node wants the key too, so the next changes go through the line.
            PeerOp::Propose(_) => self.replica.lines_mut().note_refusal(work.hash, None, now),
            _ => {}
        }
    }
}

pub(super) fn committed(command: &Command<'_>, work: &ChangeWork) -> Step {
    Step::Committed(match (work.group.first_outcome(), &command.action) {
        (Some(outcome), _) => outcome,
        (None, Action::Change(_, change)) => change.outcome(work.ballot, work.number),
        _ => Outcome::Stored(work.ballot),
    })
}
