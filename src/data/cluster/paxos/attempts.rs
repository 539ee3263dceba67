//! The first try of a change: one round trip, without the state of a proposer.
//!
//! An owner of two or three proposes the change of a key that nobody else wants (`register::propose` has the rules).
//! Nearly always every owner accepts. So an *attempt* keeps only its ballot, its outcome and who has yet to answer, and
//! its write stays in the frames. Once it is committed, `quorum::attempts` holds its reply.
//!
//! ```text
//!  Queued ──► first in its key's queue ──► Proposed ──► a peer has stored it, and then this node ──► committed
//!                      │                      │
//!                      └──────────┬───────────┘
//!                                 ▼
//!                    unpacked into a `KeyChange`
//! ```
//!
//! A change is unpacked when it needs other rounds, when an owner answers in any other way, when a call fails, and before a
//! new view applies. It then goes on with its ballot, its promise and its answers. It never starts over for that, because
//! an owner may have its write. A follower stays `Queued` until its group has an outcome.

use std::convert::Infallible;

use super::change::{KeyChange, may_propose};
use super::deltas::delta_of;
use super::group::{Basis, Group};
use super::making::{content, make_here};
use super::register::propose_to;
use super::rounds::{Rounds, Spare};
use super::step::{Phase, Request, Step};
use super::{Operation, Paxos, Purpose};
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::env::{Best, Env, Targets};
use crate::cluster::message::{Answer, PeerOp, PrepareOp, WriteOp};
use crate::cluster::outbox::{Backlog, Encoded};
use crate::cluster::quorum::Quorum;
use crate::cluster::quorum::attempts::{self as spreading, Awaited};
use crate::cluster::replica::Here;
use crate::cluster::replica::tours::Turn;
use crate::cluster::view::NodeIx;
use crate::commands::change::Made;
use crate::commands::{Action, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// A change in its key's queue that has met no exception.
#[derive(Debug)]
pub(super) struct Attempt {
    hash: KeyHash,
    pub(super) purpose: Purpose,
    patience: SteadyMs,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// It may be sent at this backlog.
    Queued(Backlog),
    AwaitsRoom {
        since: SteadyMs,
    },
    Proposed(Proposal),
}

#[derive(Debug)]
struct Proposal {
    ballot: Version,
    awaited: Awaited,
    expires_at: Option<UnixMs>,
    /// It counts unless the group has outcomes.
    outcome: Outcome<Infallible>,
    /// Only if there are followers or key events.
    group: Option<Box<Group>>,
}

/// Why a change cannot stay an attempt while it begins.
enum Exception {
    /// Nothing was sent. It goes on with this step, or else chooses its first round.
    Unsent(Option<Step>),
    /// An owner was not sent its proposal.
    SentInPart(Box<KeyChange>),
}

impl Attempt {
    pub(super) fn new(env: &Env, hash: KeyHash, purpose: Purpose, allowed: Backlog) -> Self {
        Self {
            hash,
            purpose,
            patience: env.patience(),
            stage: Stage::Queued(allowed),
        }
    }

    /// Ends a wait for room, which does not count against its patience.
    pub(super) fn resume(&mut self, env: &Env) {
        if let Stage::AwaitsRoom { since } = self.stage {
            self.patience = self.patience.later(env.steady.now().since(since));
            self.stage = Stage::Queued(Backlog::Long);
        }
    }

    /// Sends the proposal, or waits for room to do so.
    #[inline(always)]
    fn begin(
        &mut self,
        here: &mut Here<'_>,
        (slot, allowed): (usize, Backlog),
        request: &Request<'_>,
        spare: &mut Spare,
    ) -> Result<(), Exception> {
        let (hash, index) = (self.hash, here.env.operations.place(slot).1);
        let targets = Targets::of(&here.env.view, hash.partition());
        let (condition, change) = match &request.action {
            Action::Change(condition, change)
                if targets.bit(here.env.view.me()).any()
                    && here.replica.holds(hash.partition())
                    // A proposal would overtake the nodes that wait for the key.
                    && request.turn == Turn::Open
                    && !here.replica.lines().is_contended(hash)
                    && may_propose(here, hash, *condition)
                    && !request.batch.is_finished(index) =>
            {
                (*condition, change)
            }
            _ => return Err(Exception::Unsent(None)),
        };
        let call = here.env.operations.call(slot);
        if (here.env).wait_for_room(call, &targets, Consistency::Quorum, allowed) {
            let since = here.env.steady.now();
            self.stage = Stage::AwaitsRoom { since };
            return Ok(());
        }
        self.stage = Stage::Queued(Backlog::Long);
        match make_here(here.env, request, condition, change, here.now) {
            Ok(made) => self.propose(here, (slot, &targets), request, made, spare),
            Err(Outcome::PutOff) => Err(Exception::Unsent(Some(Step::Done(Outcome::PutOff)))),
            // It will most likely write nothing, and a promise would only hold up other nodes.
            Err(_) => Err(Exception::Unsent(Some(Step::Ask(Phase::Look)))),
        }
    }

    /// Promises a ballot here, and proposes what the group makes of `made`, which was computed from the local item.
    #[inline(always)]
    fn propose(
        &mut self,
        here: &mut Here<'_>,
        (slot, targets): (usize, &Targets),
        request: &Request<'_>,
        made: Made<'_>,
        spare: &mut Spare,
    ) -> Result<(), Exception> {
        let (hash, key, me, now) = (self.hash, request.key, here.env.view.me(), here.now);
        let mut group = Group::default();
        group.begin(here.env, request);
        let ballot = group.stamp_ballot(here.env, 0, now);
        let stamp = (ballot, here.env.local.origin());
        let configuration = here.env.view.configuration(hash.partition());
        let prepare = PrepareOp {
            configuration,
            key,
            ballot: Some(stamp),
            is_behind: here.replica.is_behind(),
            ..PrepareOp::default()
        };
        let give_up = |here: &mut Here<'_>, step| {
            here.replica.take_withdrawal(hash, stamp);
            Err(Exception::Unsent(Some(step)))
        };
        let Answer::Promised {
            holding: true,
            full,
            held,
            ..
        } = here.replica.promise(here.env, hash, &prepare, now)
        else {
            return give_up(here, Step::Ask(Phase::Prepare));
        };
        if planted(Mutation::HiddenPromise) {
            here.replica.take_withdrawal(hash, stamp);
        }
        let base = held.filter(|it| !it.is_denial());
        let base = base.map(|it| Best::local(&it, me));
        let basis = Basis {
            newest: base.as_ref(),
            ballot,
            full,
            delegation: None,
        };
        let Ok(made) = group.complete(here, request, basis, (made, Vec::new())) else {
            return give_up(here, Step::Done(Outcome::NoRoomForLock));
        };
        let content = content(here.env, key, &made, now);
        let write = here.env.local.own_write(hash, key, ballot, content);
        if let Err(too_large) = here.env.local.shard().accepts(&write) {
            return give_up(here, Step::Done(Outcome::TooLarge(too_large)));
        }
        let op = group.proposal(configuration, base.as_ref(), WriteOp::of(&write), now);
        if planted(Mutation::AcceptOwnProposal) {
            (here.replica).accept(here.env, hash, configuration, Some(op.base), &op.write, now);
        }
        let delta = delta_of(here, request, base.as_ref(), &PeerOp::Propose(op));
        let (call, peers) = (
            here.env.operations.call(slot),
            targets.all() & !targets.bit(me),
        );
        let sent = propose_to(here.env, call, (targets, peers), false, &op, delta.as_ref());
        let proposal = Proposal {
            ballot,
            awaited: Awaited::new(targets, sent.open),
            expires_at: op.write.expires_at,
            outcome: request.outcome(ballot, made.number),
            group: (!group.is_blank()).then(|| Box::new(group)),
        };
        if sent.open != peers {
            let mut change = spare.pop().unwrap_or_default();
            self.unpack_into(&mut change, here.env, slot, Stage::Proposed(proposal));
            change.proposer.register.keep_proposal(&op, peers, sent);
            return Err(Exception::SentInPart(change));
        }
        self.stage = Stage::Proposed(proposal);
        Ok(())
    }

    /// Gives a blank `change` the state that it would have after this stage.
    fn unpack_into(&self, change: &mut KeyChange, env: &mut Env, slot: usize, stage: Stage) {
        let targets = Targets::of(&env.view, self.hash.partition());
        let allowed = match stage {
            Stage::Queued(allowed) => allowed,
            Stage::AwaitsRoom { .. } | Stage::Proposed(_) => Backlog::Long,
        };
        (change.proposer).assign((slot, self.hash), &targets, self.patience, allowed);
        let Stage::Proposed(proposal) = stage else {
            return;
        };
        env.counters.attempts_unpacked += 1;
        if planted(Mutation::UnpackStartsOver) {
            return;
        }
        let group = proposal.group.map_or_else(Group::default, |it| *it);
        (change.proposer).take_over(
            env,
            (proposal.ballot, proposal.awaited.open),
            proposal.expires_at,
            group,
        );
        change.outcome = Some(proposal.outcome);
    }
}

impl Paxos {
    /// Proposes a slot's change if it is queued and has its turn. Otherwise it takes other rounds.
    pub(super) fn begin_attempt(&mut self, here: &mut Here<'_>, quorum: &mut Quorum, slot: usize) {
        // A wakeup may outlive its change, or have been meant for the slot's previous one.
        let Some(attempt) = &mut self.attempts[slot] else {
            return;
        };
        let (hash, Stage::Queued(allowed)) = (attempt.hash, &attempt.stage) else {
            return;
        };
        let allowed = *allowed;
        if !self.queues.is_first(hash, slot) {
            return;
        }
        let (batch, index) = here.env.operations.place(slot);
        // Take the batch out, so that its commands can be read while the proposal is sent.
        let Some(held) = here.env.operations.batches[batch].take() else {
            return;
        };
        here.env.operations.context = held.batch.context(index);
        let request = Request {
            command: held.batch.command(index),
            batch: &held.batch,
            queues: &self.queues,
            is_queued: true,
            settles: None,
            turn: here.replica.tours().turn(hash),
        };
        let begun = attempt.begin(here, (slot, allowed), &request, &mut self.spare);
        drop(request);
        here.env.operations.context = None;
        here.env.operations.batches[batch] = Some(held);
        match begun {
            Ok(()) => {}
            Err(Exception::Unsent(step)) => {
                self.unpack_any(here.env, slot);
                self.advance_from(here, quorum, slot, step);
            }
            Err(Exception::SentInPart(change)) => {
                self.replace_attempt(slot, change);
                self.advance_change(here, quorum, slot);
            }
        }
    }

    /// The key of a slot's attempt, if it has one.
    #[inline]
    pub fn attempted_key(&self, slot: usize) -> Option<KeyHash> {
        Some(self.attempts.get(slot)?.as_ref()?.hash)
    }

    /// Counts a holder that has stored a slot's write, if that is an attempt. It is committed once this node has stored it
    /// too. Returns false if the answer has yet to be handled.
    #[inline]
    pub fn count_stored(
        &mut self,
        here: &mut Here<'_>,
        quorum: &mut Quorum,
        (slot, node): (usize, NodeIx),
        sent: &Encoded<'_>,
    ) -> bool {
        let Some(Attempt { hash, .. }) = self.attempts[slot] else {
            return false;
        };
        let Some(PeerOp::Propose(op)) = sent.decode() else {
            return false;
        };
        let Here { env, replica, now } = here;
        let answer = match planted(Mutation::StoreUnchecked) {
            true => replica.take_in(env, hash, &op.write, *now),
            false => replica.accept(env, hash, op.configuration, Some(op.base), &op.write, *now),
        };
        if answer != (Answer::Stored { holding: true }) {
            self.unpack(here, slot);
            if let Some(proposer) = self.proposer(slot) {
                proposer.register.note_stored_last(here, &op.write, &answer);
            }
            return false;
        }
        self.commit_attempt(here, quorum, slot, node);
        true
    }

    /// The outcome is final, so the key's next change need not wait for the reply.
    #[inline(always)]
    fn commit_attempt(
        &mut self,
        here: &mut Here<'_>,
        quorum: &mut Quorum,
        slot: usize,
        node: NodeIx,
    ) {
        let Some(Attempt {
            hash,
            purpose,
            stage: Stage::Proposed(mut proposal),
            ..
        }) = self.attempts[slot].take()
        else {
            unreachable!("only a proposal gets answers");
        };
        let env = &mut *here.env;
        let stamp = (proposal.ballot, env.local.origin());
        (here.replica).confirm_everywhere(env, proposal.awaited.owners(), hash, stamp);
        here.replica.tours_mut().note_unmet(hash, false);
        let (mut outcome, mut followers) = (proposal.outcome.map(|it| match it {}), Vec::new());
        if let Some(mut group) = proposal.group {
            outcome = *group.outcomes().first().unwrap_or(&outcome);
            followers = self.finish_members(env, hash, group.replace_outcomes(Vec::new()));
            group.commit(env, hash);
        }
        self.count_change(env, slot, purpose, &outcome);
        self.expiries -= usize::from(matches!(purpose, Purpose::Expiry));
        self.queues.leave_with_progress(hash, env.patience());
        proposal.awaited.note(node);
        let committed = spreading::Attempt {
            partition: hash.partition(),
            version: proposal.ballot,
            awaited: proposal.awaited,
            stage: spreading::Stage::Committed {
                since: env.peers.wait_clock.now(),
                followers,
            },
        };
        quorum.spread_attempt(env, slot, committed, outcome);
    }

    /// Gives a slot's attempt, if it has been sent, the state that can handle any event.
    #[inline]
    pub fn unpack(&mut self, here: &mut Here<'_>, slot: usize) {
        if let Some(Some(Attempt {
            stage: Stage::Proposed(_),
            ..
        })) = self.attempts.get(slot)
        {
            self.unpack_any(here.env, slot);
            if planted(Mutation::UnpackWithdraws)
                && let Some(it) = self.proposer(slot)
            {
                let ballot = (it.register.ballot(), here.env.local.origin());
                here.replica.take_withdrawal(it.register.hash(), ballot);
            }
        }
    }

    #[inline(never)]
    fn unpack_any(&mut self, env: &mut Env, slot: usize) {
        if let Some(attempt) = &mut self.attempts[slot] {
            let stage = std::mem::replace(&mut attempt.stage, Stage::Queued(Backlog::Long));
            let mut change = self.spare.pop().unwrap_or_default();
            attempt.unpack_into(&mut change, env, slot, stage);
            self.replace_attempt(slot, change);
        }
    }

    fn replace_attempt(&mut self, slot: usize, change: Box<KeyChange>) {
        self.changes[slot] = self.attempts[slot].take().map(|attempt| Operation {
            hash: attempt.hash,
            purpose: attempt.purpose,
            is_queued: true,
            rounds: Rounds::Change(change),
        });
    }
}
