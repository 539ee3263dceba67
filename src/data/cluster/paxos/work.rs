//! What every round asks of a change's state: quorums, deadlines and how to try again.

use super::state::{ChangeWork, Phase, Request, Round, Step};
use crate::clock::SteadyMs;
use crate::cluster::env::{Best, BestBody, Env, OwnerSet, Targets};
use crate::cluster::message::WriteOp;
use crate::cluster::outbox::Backlog;
use crate::cluster::quorum::spread::Missed;
use crate::cluster::replica::Replica;
use crate::cluster::view::NodeIx;
use crate::commands::change::Made;
use crate::commands::{Action, Command, Consistency, Outcome};
use crate::mutation::{Mutation, planted};

impl ChangeWork {
    /// Size of the buffered value.
    pub(super) fn newest_bytes(&self) -> usize {
        self.survey.newest.as_ref().map_or(0, Best::bytes)
    }

    pub(super) fn only_reads(&self) -> bool {
        self.transaction.as_ref().is_some_and(|it| it.only_reads)
    }

    pub(super) fn is_accepting(&self) -> bool {
        matches!(self.round.phase, Phase::Accept { .. })
    }

    pub(super) fn suffices(&self, owners: OwnerSet) -> bool {
        let level = Consistency::Quorum;
        self.survey
            .targets
            .suffice(level, owners, owners & self.survey.held)
    }

    /// Whether `owners` reach a quorum if all remaining owners respond and hold the partition.
    pub(super) fn may_suffice(&self, owners: OwnerSet) -> bool {
        self.may_suffice_without(owners, OwnerSet::NONE)
    }

    pub(super) fn may_suffice_without(&self, owners: OwnerSet, excluded: OwnerSet) -> bool {
        let more = (self.round.votes.open | self.survey.unasked) & !excluded;
        let held = (owners & self.survey.held) | more;
        self.survey
            .targets
            .suffice(Consistency::Quorum, owners | more, held)
    }

    /// Whether to wait for `owners` to become a quorum. After a refusal, another try is quicker than
    /// a slow owner.
    pub(super) fn is_worth_waiting(&self, env: &Env, owners: OwnerSet) -> bool {
        let slow = match self.round.votes.refused {
            true => env.slow_among(&self.survey.targets, self.round.votes.open),
            false => OwnerSet::NONE,
        };
        self.may_suffice_without(owners, slow)
    }

    /// The first owner and the time when it was asked, if nothing else can happen until it answers.
    pub(super) fn awaited_first_owner(&self) -> Option<(NodeIx, SteadyMs)> {
        let is_waiting = self.round.phase == Phase::Prepare && self.survey.unasked.any();
        let (_, owner) = self
            .survey
            .targets
            .among(self.round.votes.open)
            .next()
            .filter(|_| is_waiting)?;
        Some((owner, self.survey.since))
    }

    /// The owners that have yet to answer anything.
    pub(super) fn awaited(&self) -> OwnerSet {
        let delegated = self
            .round
            .delegation
            .as_ref()
            .map_or(OwnerSet::NONE, |it| it.open);
        self.round.votes.open
            | delegated
            | self
                .transaction
                .as_ref()
                .map_or(OwnerSet::NONE, |it| it.open())
    }

    /// Records that an owner's result is unknown.
    pub(super) fn lose(&mut self, owner: OwnerSet, write: Option<&WriteOp<'_>>) {
        self.round.votes.lost |= owner;
        if let Some(write) = write.filter(|_| self.is_accepting()) {
            self.ballot.missed.note(owner, write);
        }
    }

    /// Restarts the operation. Pauses first if no peer was heard from, or it would spin forever.
    pub(super) fn again(&self) -> Step {
        match self.round.votes.heard {
            _ if self.round.votes.met_transaction => Step::Defer,
            true => Step::Ask(Phase::Start),
            false => Step::Pause,
        }
    }

    /// Waits for an owner that can decide a dispute. If none is left, tries again later.
    pub(super) fn await_verdict(&self) -> Step {
        match self.round.votes.open {
            OwnerSet::NONE => Step::Pause,
            _ => Step::Wait,
        }
    }

    /// Restarts the operation because the newest item's value is on another node.
    pub(super) fn again_with_values(&mut self) -> Step {
        let newest = self.survey.newest.as_ref();
        self.round.votes.is_outrun |= newest.is_some_and(|it| matches!(it.body, BestBody::Local));
        self.op.values = true;
        self.again()
    }

    /// Whether the change has to wait before it sends a value. [`super::Paxos::resume`] ends that.
    pub(super) fn awaits_room(&mut self, env: &mut Env) -> bool {
        let allowed = std::mem::replace(&mut self.op.allowed, Backlog::Long);
        let call = env.operations.call(self.slot);
        if self.round.awaits_room_since.is_none()
            && env.wait_for_room(call, &self.survey.targets, Consistency::Quorum, allowed)
        {
            self.round.awaits_room_since = Some(env.steady.now());
        }
        self.round.awaits_room_since.is_some()
    }

    /// Whether the operation may begin no further round.
    pub(super) fn is_overdue(&self, env: &Env, request: &Request<'_>) -> bool {
        let now = env.steady.now();
        if now < self.op.patience {
            return false;
        }
        let deadline = self.deadline(request);
        let targets = &self.survey.targets;
        let abstainers = env.continuity.abstainers(self.survey.view, targets);
        now >= match self.op.unconfirmed {
            _ if self.op.contention.extends_deadline()
                && env.in_reach(targets) | abstainers == targets.all() =>
            {
                env.under_contention(deadline)
            }
            // A possibly applied change gets twice the time, to learn its fate.
            Some(_) => deadline.later(env.config.patience_ms),
            None => deadline,
        }
    }

    pub(super) fn deadline(&self, request: &Request<'_>) -> SteadyMs {
        match self.op.queued {
            true => self.op.patience.max(request.queues.patience(self.hash)),
            false => self.op.patience,
        }
    }

    pub(super) fn begin_round(&mut self, env: &mut Env, phase: Phase) {
        // Ignore late responses to the previous round.
        env.operations.renew_call(self.slot);
        self.round = Round {
            phase,
            ..Round::default()
        };
    }

    /// Begins the Accept round. The caller sends the write.
    pub(super) fn begin_accepting(&mut self, env: &mut Env, made: &Made<'_>, write: &WriteOp<'_>) {
        let (expires_at, withheld) = (write.expires_at, None);
        self.begin_round(
            env,
            Phase::Accept {
                expires_at,
                withheld,
            },
        );
        (self.ballot.number, self.ballot.missed) = (made.number, Missed::default());
    }

    /// The owners that count towards proving the newest item.
    pub(super) fn proofs(&self) -> OwnerSet {
        let Some(newest) = &self.survey.newest else {
            return self.survey.absent;
        };
        match newest.is_denial() && planted(Mutation::AbsenceUnconfirmed) {
            true => self.round.votes.done,
            false => self.survey.same,
        }
    }
}

/// The bit of the owner that admits one conditional write at a time.
pub(super) fn first_owner(env: &Env, replica: &Replica, targets: &Targets) -> OwnerSet {
    let in_reach = env.in_reach(targets);
    let mut owners = targets.among(in_reach);
    let first = owners.find(|&(_, owner)| replica.may_lead(env, owner));
    first.map_or(in_reach.first(), |(bit, _)| bit)
}

pub(super) fn committed(command: &Command<'_>, work: &ChangeWork) -> Step {
    Step::Committed(match (work.ballot.group.first_outcome(), &command.action) {
        (Some(outcome), _) => outcome,
        (None, Action::Change(_, change)) => {
            change.outcome(work.ballot.version, work.ballot.number)
        }
        _ => Outcome::Stored(work.ballot.version),
    })
}
