//! *Batches*: transactions whose writes do not depend on their keys, as those of MSET and DEL.
//!
//! **Such a write travels with its hold, and the batch is committed once all owners have staged theirs.** That takes one round
//! trip and no record.
//!
//! ```text
//!  Stage at all owners ── all have, over the same values ──► reply, and Commit ── all have stored ──► Forget
//!     ▲    │ otherwise
//!     │    ▼
//!     └─ only older requests are in the way? ── no ──► Withdraw ── all have ──► the route tries again
//!                                                         └── otherwise ──► recover: reply, or try again
//! ```
//!
//! `replica::holds::shares` has the owners' rules. `recovery` decides a batch that its coordinator has not ended. Whatever is
//! unusual, such as an absent owner, a busy key or a listener to key events, is left to `paxos::transaction`.
//!
//! The owners must agree on the values that the writes replace. A deletion counts those. And a plain write that only one
//! owner has would otherwise be made again, so that a reader there could see it both before and after the batch.

mod recovery;
mod writes;

use std::collections::BTreeMap;

use self::recovery::Recovery;
use self::writes::Writes;
use super::env::{Call, Env, Lane, PeerAnswer, Runner, Stamp, Wait};
use super::message::{Answer, Ending, PeerOp, Refusal, StageOp};
use super::outbox::{Backlog, Delivery};
use super::quorum::Quorum;
use super::replica::Here;
use super::view::NodeIx;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::commands::{Action, Change, Command, Outcome};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::ValueView;

/// How often a batch asks an owner at which an older request is in its way.
const STAGES_MAX: u8 = 3;
/// After an owner could take no share, as while it is copying, a core begins no batch for so long.
const PAUSE_MS: u64 = 250;

/// The batches that one core coordinates or recovers.
#[derive(Debug, Default)]
pub struct Batches {
    open: BTreeMap<Version, Batch>,
    recovery: Recovery,
    paused_until: SteadyMs,
}

#[derive(Debug)]
struct Batch {
    /// `None` once its client has the outcome.
    slot: Option<usize>,
    /// The record of its route.
    home: PartitionId,
    writes: Writes,
    /// In the order of [`Writes::owners`].
    answers: Vec<Answered>,
    phase: Phase,
    /// When the owners were last asked, by the `WaitClock`.
    asked_at: SteadyMs,
    setback: Option<Setback>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answered {
    NotYet,
    Yes,
    No,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// With the number of the round.
    Staging(u8),
    Withdrawing,
    /// With the time from which it gives up if owners are missing.
    Recovering(SteadyMs),
    Committing,
}

/// Why a batch is not committed. A later kind outweighs an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Setback {
    /// An older request uses this key, and may end soon.
    Busy(KeyHash),
    /// This key needs a higher version, or its owners disagree on its value.
    Outrun(KeyHash),
    /// Only a record can commit it.
    NeedsRecord,
}

impl Batches {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.recovery.is_empty()
    }

    /// How many are open.
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Whether this part has work for a slot.
    pub fn runs(&self, slot: usize) -> bool {
        self.open.values().any(|it| it.slot == Some(slot))
    }

    /// Begins the command of a [batch](crate::commands::transaction::batch). Returns false if it has to take a record.
    pub fn start(
        &mut self,
        env: &mut Env,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> bool {
        let Action::Change(_, Change::Transaction(transaction)) = &command.action else {
            return false;
        };
        if env.view.has_older_member() || env.events.is_on() || env.steady.now() < self.paused_until
        {
            return false;
        }
        let Some(writes) = Writes::of(env, transaction, is_ready, now) else {
            return false;
        };
        env.touch_before_write();
        let answers = vec![Answered::No; writes.owners().len()];
        let mut batch = Batch {
            slot: Some(env.operations.wait(place, Runner::Batches)),
            home: command.hash.partition(),
            answers,
            writes,
            phase: Phase::Staging(1),
            asked_at: SteadyMs::default(),
            setback: None,
        };
        batch.stage(env);
        self.open.insert(batch.writes.stamp.0, batch);
        true
    }

    /// Takes an owner's answer, or the failure of the call (`None`).
    pub fn note_answer(
        &mut self,
        (here, quorum): (&mut Here<'_>, &mut Quorum),
        (node, op): (NodeIx, &PeerOp<'_>),
        peer: Option<&PeerAnswer<'_>>,
    ) {
        let answer = peer.filter(|it| it.agrees).map(|it| it.answer);
        let (stamp, ending) = match *op {
            PeerOp::Stage(op) => (op.batch.stamp, None),
            PeerOp::End(batch, ending) => (batch.stamp, Some(ending)),
            PeerOp::Poll { batch, partition } => {
                self.recovery
                    .note_answer(here, batch, (node, partition), answer);
                return self.advance(here, quorum, batch.0);
            }
            _ => return,
        };
        let Some(batch) = (self.open.get_mut(&stamp.0)).filter(|it| it.writes.stamp == stamp)
        else {
            return;
        };
        let Some(owner) = batch.writes.owners().position(|it| it == node) else {
            return;
        };
        let is_yes = match ending {
            None => batch.note_staged(here.env, owner, answer),
            Some(_) => matches!(answer, Some(Answer::Stored { .. })),
        };
        if let (Phase::Staging(_), None)
        | (Phase::Withdrawing, Some(Ending::Withdraw))
        | (Phase::Committing, Some(Ending::Commit)) = (batch.phase, ending)
        {
            batch.answers[owner] = if is_yes { Answered::Yes } else { Answered::No };
        }
        if matches!(answer, Some(Answer::Refused(refusal)) if *refusal != Refusal::Busy) {
            self.paused_until = here.env.steady.now().later(PAUSE_MS);
        }
        self.advance(here, quorum, stamp.0);
    }

    /// Takes a batch as far as the answers so far allow.
    fn advance(&mut self, here: &mut Here<'_>, quorum: &mut Quorum, version: Version) {
        while let Some(batch) = self.open.get_mut(&version)
            && let Some(slot) = batch.slot
            && batch.awaited(here.env).next().is_none()
        {
            let outcome = match batch.phase {
                Phase::Staging(round) => batch.after_staging(here.env, round),
                Phase::Withdrawing => batch.after_withdrawing(here, &mut self.recovery),
                Phase::Recovering(deadline) => {
                    match batch.after_recovering(here, &self.recovery, deadline) {
                        None => return,
                        outcome => outcome,
                    }
                }
                Phase::Committing => Some(Outcome::Stored(version)),
            };
            if let Some(outcome) = outcome {
                batch.slot = None;
                if batch.phase != Phase::Committing {
                    self.open.remove(&version);
                }
                count(here.env, &outcome);
                quorum.finish(here, slot, outcome);
            }
        }
    }

    /// Goes on without the owners that were left behind, has stored shares forgotten, and recovers the overdue ones.
    pub fn tick(&mut self, here: &mut Here<'_>, quorum: &mut Quorum) {
        let is_awaited = |stamp| (self.open.values()).any(|it| it.is_recovering(stamp));
        self.recovery.tick(here, is_awaited);
        let waiting = self.open.iter().filter(|(_, it)| it.slot.is_some());
        for version in Vec::from_iter(waiting.map(|(&version, _)| version)) {
            self.advance(here, quorum, version);
        }
        self.open.retain(|_, batch| {
            if batch.slot.is_some() || batch.answers.contains(&Answered::NotYet) {
                return true;
            }
            // Otherwise the owners find out by a poll when to forget it.
            if batch.is_unanimous() || planted(Mutation::ForgetEarly) {
                let op = PeerOp::End(batch.writes.head(), Ending::Forget);
                for node in batch.writes.owners() {
                    (here.env).push_as(node, Lane::Data, Call::Repair, &op, Delivery::UNAWAITED);
                }
            }
            false
        });
    }

    /// The owners that batches wait for, although another peer has answered.
    pub fn awaited_owners<'a>(&'a self, env: &'a Env) -> impl Iterator<Item = Wait> + 'a {
        let waiting = self.open.values().filter(|batch| {
            let mut answers = batch.writes.owners().zip(&batch.answers);
            batch.slot.is_some()
                && answers.any(|(node, it)| *it != Answered::NotYet && node != env.view.me())
        });
        let waits = waiting.flat_map(|it| it.awaited(env).map(|node| (node, it.asked_at)));
        waits
            .chain(self.recovery.awaited_owners(env))
            .map(|(node, since)| Wait {
                node,
                since,
                follows_lapse: false,
            })
    }
}

impl Batch {
    fn is_unanimous(&self) -> bool {
        self.answers.iter().all(|&it| it == Answered::Yes)
    }

    fn is_recovering(&self, stamp: Stamp) -> bool {
        self.writes.stamp == stamp && matches!(self.phase, Phase::Recovering(_))
    }

    /// The prompt owners that owe an answer.
    fn awaited<'a>(&'a self, env: &'a Env) -> impl Iterator<Item = NodeIx> + 'a {
        let answers = self.writes.owners().zip(&self.answers);
        answers.filter_map(|(node, &it)| {
            (it == Answered::NotYet && env.waits_for(node)).then_some(node)
        })
    }

    fn note_setback(&mut self, setback: Setback) {
        self.setback = self.setback.max(Some(setback));
    }

    /// Sends their shares to the owners that lack them.
    fn stage(&mut self, env: &mut Env) {
        let Some(call) = self.slot.map(|it| env.operations.call(it)) else {
            return;
        };
        (self.asked_at, self.setback) = (env.peers.wait_clock.now(), None);
        let mut buffer = Vec::new();
        for (owner, node) in self.writes.owners().enumerate() {
            if self.answers[owner] == Answered::Yes {
                continue;
            }
            let (batch, writes) = (self.writes.head(), self.writes.of_owner(owner, &mut buffer));
            let op = PeerOp::Stage(StageOp { batch, writes });
            if env.push(node, Lane::Data, call, &op) {
                self.answers[owner] = Answered::NotYet;
            } else {
                self.setback = Some(Setback::NeedsRecord);
            }
        }
    }

    /// Returns whether the owner has staged its share.
    fn note_staged(&mut self, env: &mut Env, owner: usize, answer: Option<&Answer<'_>>) -> bool {
        let setback = match answer {
            Some(&Answer::Staged(replaced)) if self.writes.note_replaced(owner, replaced) => {
                return true;
            }
            Some(&Answer::Taken { key, newest }) if newest < self.writes.stamp.0 => {
                Setback::Busy(key)
            }
            Some(&Answer::Taken { key, newest }) if newest.is_credible(env.steady.told()) => {
                env.local.observe(newest);
                Setback::Outrun(key)
            }
            _ => Setback::NeedsRecord,
        };
        self.note_setback(setback);
        false
    }

    /// Begins a round that ends the shares.
    fn end(&mut self, env: &mut Env, ending: Ending, call: Call) {
        let op = PeerOp::End(self.writes.head(), ending);
        for (node, answered) in self.writes.owners().zip(&mut self.answers) {
            *answered = match env.push(node, Lane::Data, call, &op) {
                true => Answered::NotYet,
                false => Answered::No,
            };
        }
        self.asked_at = env.peers.wait_clock.now();
    }

    fn after_staging(&mut self, env: &mut Env, round: u8) -> Option<Outcome<ValueView<'static>>> {
        if let Some(key) = self.writes.disputed_key() {
            self.note_setback(Setback::Outrun(key));
        }
        if self.answers.contains(&Answered::NotYet) {
            self.note_setback(Setback::NeedsRecord);
        }
        if planted(Mutation::BatchAtQuorum) && self.writes.is_reported_by_quorums(env) {
            self.setback = None;
        }
        match self.setback {
            None if self.writes.make_reply() => {
                debug_assert!(self.is_unanimous() || planted(Mutation::BatchAtQuorum));
                self.phase = Phase::Committing;
                self.writes.release();
                // As in Redis, a lone node invalidates tracked keys before it replies.
                if env.view.solo() {
                    self.end(env, Ending::Commit, env.operations.call(self.slot?));
                    return None;
                }
                self.end(env, Ending::Commit, Call::Batch);
                return Some(Outcome::Stored(self.writes.stamp.0));
            }
            Some(Setback::Busy(_)) if round < STAGES_MAX => {
                self.phase = Phase::Staging(round + 1);
                self.stage(env);
            }
            _ => {
                self.phase = Phase::Withdrawing;
                self.end(env, Ending::Withdraw, env.operations.call(self.slot?));
            }
        }
        None
    }

    fn after_withdrawing(
        &mut self,
        here: &mut Here<'_>,
        recovery: &mut Recovery,
    ) -> Option<Outcome<ValueView<'static>>> {
        if self.is_unanimous() || planted(Mutation::RetryAtOnce) {
            return Some(self.without_effect(here));
        }
        self.phase = Phase::Recovering(here.env.patience());
        self.answers.fill(Answered::No);
        recovery.begin(here, self.writes.head());
        None
    }

    fn after_recovering(
        &mut self,
        here: &Here<'_>,
        recovery: &Recovery,
        deadline: SteadyMs,
    ) -> Option<Outcome<ValueView<'static>>> {
        let (env, stamp) = (&*here.env, self.writes.stamp);
        match recovery.commits(stamp) {
            Some(true) if self.writes.make_late_reply(env) => Some(Outcome::Stored(stamp.0)),
            Some(true) => Some(Outcome::Unknown),
            Some(false) => Some(self.without_effect(here)),
            None => {
                let lacks_owners =
                    || (self.writes.head().partitions()).any(|it| !env.reaches_quorum(it));
                let is_in_vain = env.steady.now() >= deadline && lacks_owners();
                (is_in_vain || env.is_late(stamp.0, here.now)).then_some(Outcome::Unknown)
            }
        }
    }

    /// The outcome if the owners know of no commit. It has the [route](crate::commands::route) go on.
    fn without_effect(&self, here: &Here<'_>) -> Outcome<ValueView<'static>> {
        match self.setback {
            // They may have forgotten one.
            _ if here.env.is_late(self.writes.stamp.0, here.now) => Outcome::Unknown,
            Some(Setback::Busy(key) | Setback::Outrun(key)) => Outcome::Met {
                key,
                record: self.home,
            },
            Some(Setback::NeedsRecord) | None => Outcome::Unmet { present: None },
        }
    }
}

/// Whether an owner is expected to answer at once.
fn is_ready(env: &Env, node: NodeIx) -> bool {
    let has_room = || env.peers.links[node.index()].data.backlog() < Backlog::HalfFull;
    env.is_in_reach(node) && env.waits_for(node) && has_room()
}

fn count(env: &mut Env, outcome: &Outcome<ValueView<'_>>) {
    let counters = &mut env.counters;
    match outcome {
        Outcome::Stored(_) => {
            counters.changes += 1;
            counters.batches += 1;
        }
        Outcome::Unknown => counters.changes_unknown += 1,
        _ => counters.batches_withdrawn += 1,
    }
}
