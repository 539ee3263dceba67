//! Conditional writes (*changes*) and linearizable reads. See [`crate::cluster::promises`] for the
//! owners' side and the safety argument.
//!
//! ```text
//!  would it fail locally? ────────── yes, or it is a read ──► Look ◄──────────────────────┐
//!        │ no                                                  │                          │
//!        ▼                                                     ├─ a quorum agrees         │
//!  Prepare at all owners ◄──────────────────── condition met ──┤  ──► found, or unmet     │
//!        │ a quorum has promised                               │                          │
//!        ├── the newest item fails the condition ──► Look      └─ else: Confirm ──────────┤
//!        ▼                                                        (write the newest back) │
//!  Accept at all ──► a quorum has stored it ──► done                                      │
//!        ├── all refused, so no owner has it ──► start over                               │
//!        └── some have it ──► Inquire: done, or start over. After a fault: ───────────────┘
//! ```
//!
//! - A read returns, and a condition fails on, only a *proven* item: a quorum reports the same
//!   newest item and is sure of it. No later read finds an older one, and no change in progress can
//!   undo it.
//! - An owner without an item reports its floor (`denials`). Absence is then proven like an item,
//!   so an owner that missed the key's last value cannot receive it afterwards.
//! - While writes go to two rosters, every round needs a quorum of each, even for reads.
//! - If a change is abandoned between rounds and repairs arrive below its promise, nothing can be
//!   proven. After a while, the newest item is rewritten with a version above that promise.
//! - A change that an owner may have stored is repeated only if it has had no effect (`unconfirmed`).
//! - A change that plain writes have outrun reserves its key for the next try (`replica::reservations`).
//! - An owner whose own item meets the condition first tries a single round trip (`propose`).
//! - Each core queues changes per key, and the queued ones share a write (`group`). Owners admit one
//!   node at a time and refuse the others. Those retry at the key's first owner, and ask the rest only
//!   once it has admitted them (`replica::lines`).
//! - A large value travels as its difference from the old one (`deltas`).
//! - A change of a rope is a patch, which an owner computes if this node cannot (`delegation`).
//! - Several keys change at once through a commit record (`transaction`).
//! - An unused ballot is withdrawn, so the next node need not wait for that turn to time out.
//! - Only a committed change leaves hints (`quorum::spread`): any other could be resurrected.

mod accept;
pub mod alone;
mod contention;
mod decision;
mod delegation;
pub mod deltas;
mod denials;
mod failed_reads;
mod group;
mod making;
mod prepare;
mod propose;
mod protection;
mod queues;
mod rounds;
mod state;
mod transaction;
mod transaction_keys;
mod transaction_reads;
mod unconfirmed;
mod withdrawal;
mod work;

use std::sync::Arc;

use self::transaction::Empty;
use super::env::{Env, HeldBatch, PeerAnswer, Runner, Targets, found};
use super::message::PeerOp;
use super::quorum::Quorum;
use super::quorum::spread::Committed;
use super::replica::{Here, Replica};
use super::view::NodeIx;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::env::Call;
use crate::commands::transaction::command as transaction_command;
use crate::commands::{Action, Change, Command, Condition, Consistency, Fanout, Outcome};
use crate::hash::KeyHash;
use crate::namespace::is_record;
use crate::store::ValueView;
use alone::change_alone;
use contention::Setback;
use queues::Queues;
use state::{ChangeWork, Phase, Request, Step};
use work::first_owner;

/// The most finished changes whose memory a core keeps for new ones: under a megabyte.
const SPARE_MAX: usize = 1024;

/// One core's changes in progress. Each is a proposer for its key.
#[derive(Debug, Default)]
pub struct Paxos {
    /// By slot.
    changes: Vec<Option<Box<ChangeWork>>>,
    queues: Queues,
    /// Deferred changes that may go on. They come before those that are ready.
    resumed: Vec<usize>,
    /// Blank work for the next changes.
    #[allow(clippy::vec_box, reason = "an operation holds its work in a box")]
    spare: Vec<Box<ChangeWork>>,
    /// How many of the changes [`Paxos::expire`] has started.
    expiries: usize,
}

impl Paxos {
    /// Whether this part has work for a slot.
    pub fn runs(&self, slot: usize) -> bool {
        self.changes.get(slot).is_some_and(Option::is_some)
    }

    /// Resumes a paused change, because another node's turn on the key has ended.
    pub fn wake(&mut self, hash: KeyHash) {
        self.queues.wake(hash);
    }

    /// The first owners that changes wait for, and since when.
    pub fn awaited_first_owners(&self) -> impl Iterator<Item = (NodeIx, SteadyMs)> {
        self.changes
            .iter()
            .flatten()
            .filter_map(|work| work.awaited_first_owner())
    }

    /// Records a failed call, which the owner may still have executed.
    pub fn note_failure(&mut self, env: &mut Env, slot: usize, node: NodeIx, op: &PeerOp<'_>) {
        if let Some(work) = &mut self.changes[slot] {
            let bit = work.survey.targets.bit(node);
            if matches!(op, PeerOp::Query(_) | PeerOp::Run(_)) {
                return work.note_fetched(env, bit, op, None);
            }
            if let (Some(inquiry), PeerOp::Inquire(op)) = (&mut work.round.inquiry, op) {
                return inquiry.note_answer(env, node, op, None);
            }
            if work.transaction.is_some() && !op.key().is_some_and(is_record) {
                return work.note_key_failure(env, node, op);
            }
            work.round.votes.open &= !bit;
            work.round.votes.heard = true;
            work.lose(bit, op.write());
        }
    }

    /// Queues a conditional write or linearizable read for `go_on_with_changes`.
    pub fn start_change<'a>(
        &mut self,
        env: &'a mut Env,
        replica: &Replica,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'a>>> {
        // A value derived from a stale value is also stale.
        let shard = env.local.shard_mut();
        shard.heed_soft_marks(command.hash, command.key, now);
        let partition = command.hash.partition();
        let targets = Targets::of(&env.view, partition);
        let reads = command.action.reads();
        let is_transaction = matches!(command.action, Action::Change(_, Change::Transaction(_)));
        // Other nodes coordinate transactions on the keys of a sole owner too.
        let is_undisturbed = || {
            let item = env
                .local
                .known(command.hash, command.key)
                .map(|it| (it.version, it.origin));
            env.view.solo()
                || !is_transaction && !replica.awaits_transaction(env, command.hash, item, now)
        };
        if targets.as_slice() == [env.view.me()] && replica.holds(partition) && is_undisturbed() {
            return Some(match reads {
                true => found(env.local.get_for(command, now)),
                false => change_alone(env, command, now),
            });
        }
        let in_reach = env.in_reach(&targets);
        if !targets.suffice(Consistency::Quorum, in_reach, in_reach) {
            env.counters.changes_refused += 1;

            return Some(targets.none_reached(Consistency::Quorum));
        }
        env.touch_before_write();
        let slot = env.operations.wait(place, Runner::Paxos);
        let work = self.new_change(env, slot, command.hash, &targets);
        work.op.queued = !reads;
        work.op.is_queued_read = matches!(&command.action, Action::Change(_, Change::Decided(it)) if it.inputs().read_level.is_some());
        work.op.allowed = env.operations.allowed;
        if is_transaction {
            work.transaction = Some(Box::default());
        }
        match reads {
            true => self.queues.ready.push(slot),
            false => self.queues.enter(command.hash, slot),
        }
        None
    }

    /// Takes over a plain read that has met a dispute, and makes it linearizable.
    pub fn read_by_vote(&mut self, env: &mut Env, slot: usize) {
        let (batch, index) = env.operations.place(slot);
        if let Some(held) = &env.operations.batches[batch] {
            let hash = held.batch.command(index).hash;
            env.operations.renew_call(slot);
            env.operations.hand_to(slot, Runner::Paxos);
            self.new_change(env, slot, hash, &Targets::of(&env.view, hash.partition()));
            self.queues.ready.push(slot);
        }
    }

    /// Starts a round that ends a dispute: it writes the verdict under a new version. On a record,
    /// that is an empty transaction. Returns whether it has started one.
    pub fn settle(&mut self, env: &mut Env, key: &[u8], disputed: Version) -> bool {
        let hash = KeyHash::of(key);
        let mut changes = self.changes.iter().flatten();
        let is_settling = |work: &ChangeWork| work.op.settles.is_some() && work.hash == hash;
        let head = self
            .queues
            .head(hash)
            .and_then(|it| self.changes[it].as_ref());
        // The head of the queue may be waiting for this round.
        let queues = is_record(key) && head.is_none_or(|work| work.round.inquiry.is_none());
        if env.view.fenced() || changes.any(|work| is_settling(work) && (queues || !work.op.queued))
        {
            return false;
        }
        let command = match is_record(key) {
            true => transaction_command(hash.partition(), Arc::new(Empty(None))),
            false => Command::new(key, Action::Get, Consistency::Linearizable),
        };
        if let Some(work) = self.start_own(env, command, queues) {
            work.op.settles = Some(disputed);
        }
        true
    }

    /// Starts the write that replaces a key's value with a tombstone, if that value has expired.
    pub fn expire(&mut self, env: &mut Env, key: &[u8], now: UnixMs) {
        let delete = Action::Change(Condition::Expired, Change::Delete);
        let command = Command::new(key, delete, Consistency::Quorum);
        let targets = Targets::of(&env.view, command.hash.partition());
        let in_reach = env.in_reach(&targets);
        if env.view.joined()
            && env.view.has_lease(now)
            && !env.view.fenced()
            && targets.suffice(Consistency::Quorum, in_reach, in_reach)
            && let Some(work) = self.start_own(env, command, true)
        {
            work.op.is_expiry = true;
            self.expiries += 1;
        }
    }

    /// How many of those are in progress.
    pub fn expiries(&self) -> usize {
        self.expiries
    }

    /// Has a change wait for an empty transaction on its key, which ends the one that the key awaits.
    fn defer(&mut self, env: &mut Env, slot: usize) {
        let (batch, index) = env.operations.place(slot);
        let Some(held) = &env.operations.batches[batch] else {
            return;
        };
        let Command { hash, key, .. } = held.batch.command(index);
        let command = transaction_command(hash.partition(), Arc::new(Empty(Some(key.into()))));
        let call = env.operations.renew_call(slot);
        if let Some(work) = self.start_own(env, command, true) {
            work.op.resumes = Some(call);
        }
    }

    /// Starts an operation that no client waits for.
    fn start_own(
        &mut self,
        env: &mut Env,
        command: Command<'_>,
        queues: bool,
    ) -> Option<&mut ChangeWork> {
        let (hash, reads) = (command.hash, command.action.reads());
        let is_transaction = matches!(command.action, Action::Change(_, Change::Transaction(_)));
        let mut fanout = Fanout::new(env.config.cores);
        fanout.add(env.config.core, command);
        let batch = fanout.take(0)?;
        let place = (env.operations.batch_slot(), 0);
        env.operations.batches[place.0] = Some(HeldBatch::new(batch, None, 1));
        let slot = env.operations.wait(place, Runner::Paxos);
        match queues {
            true => self.queues.enter(hash, slot),
            false => self.queues.ready.push(slot),
        }
        let work = self.new_change(env, slot, hash, &Targets::of(&env.view, hash.partition()));
        work.op.queued = queues && !reads;
        work.transaction = is_transaction.then(Box::default);
        Some(work)
    }

    fn new_change(
        &mut self,
        env: &Env,
        slot: usize,
        hash: KeyHash,
        targets: &Targets,
    ) -> &mut ChangeWork {
        debug_assert!(!self.runs(slot), "a slot has one operation");
        if self.changes.len() <= slot {
            self.changes.resize_with(slot + 1, || None);
        }
        let mut work = self.spare.pop().unwrap_or_default();
        (work.slot, work.hash, work.survey.targets) = (slot, hash, *targets);
        work.op.patience = env.patience();
        self.changes[slot].insert(work)
    }

    /// Advances all ready changes.
    #[inline]
    pub fn go_on_with_changes(&mut self, here: &mut Here<'_>, quorum: &mut Quorum) {
        while let Some(slot) = self.resumed.pop().or_else(|| self.queues.ready.pop()) {
            self.advance_change(here, quorum, slot);
        }
    }

    /// Drops a finished change and passes the turn to the next in its queue. The slot stays taken.
    fn drop_change(&mut self, env: &mut Env, slot: usize) {
        let Some(mut work) = self.changes[slot].take() else {
            return;
        };
        env.operations.collected_bytes -= work.newest_bytes();
        self.expiries -= usize::from(work.op.is_expiry);
        if work.op.queued {
            debug_assert!(
                self.queues.is_first(work.hash, slot),
                "only the head of a queue ends"
            );
            self.queues.leave(work.hash);
        }
        if let Some(transaction) = &mut work.transaction {
            // No frame tells this core's changes that their keys are free.
            transaction.hashes().for_each(|hash| self.queues.wake(hash));
            transaction.clear(env);
        }
        if let Some(Call::Pending { slot, generation }) = work.op.resumes
            && env.operations.runner_of_call(slot as usize, generation) == Some(Runner::Paxos)
            && let Some(deferred) = &mut self.changes[slot as usize]
        {
            // It asks before the next transaction does.
            deferred.op.contention.note(Setback::Interrupted);
            self.resumed.push(slot as usize);
        }
        if self.spare.len() < SPARE_MAX {
            *work = ChangeWork::default();
            self.spare.push(work);
        }
    }

    /// Goes on with a change that has paused.
    pub fn resume(&mut self, env: &Env, slot: usize) {
        if let Some(work) = &mut self.changes[slot] {
            if let Some(since) = work.round.awaits_room_since.take() {
                work.op.patience = work.op.patience.later(env.steady.now().since(since));
            }
            work.round.inquiry.iter_mut().for_each(|it| it.resume());
            self.queues.ready.push(slot);
        }
    }

    /// Restarts a change after a roster change or, if `waits`, after a pause.
    pub fn restart_change(&mut self, slot: usize, waits: bool) {
        if let Some(work) = &mut self.changes[slot] {
            // An Accept in flight must finish: owners may already have stored the write.
            let asks = matches!(
                work.round.phase,
                Phase::Look | Phase::Prepare | Phase::Confirm
            );
            if asks || waits {
                work.round.phase = Phase::Start;
                self.queues.ready.push(slot);
            }
        }
    }

    /// Takes a change as far as the responses so far allow.
    pub fn advance_change(&mut self, here: &mut Here<'_>, quorum: &mut Quorum, slot: usize) {
        // A wakeup may outlive its change.
        let Some(mut work) = self.changes[slot].take() else {
            return;
        };
        let (batch, index) = here.env.operations.place(slot);
        // Take the batch out, so that its commands can be read while the rounds send.
        let held = here.env.operations.batches[batch].take();
        let step = held.as_ref().map_or(Step::Wait, |HeldBatch { batch, .. }| {
            here.env.operations.context = batch.context(index);
            let request = Request {
                command: batch.command(index),
                batch,
                queues: &self.queues,
            };
            work.run_rounds(here, &request)
        });
        here.env.operations.context = None;
        here.env.operations.batches[batch] = held;
        let work = self.changes[slot].insert(work);
        if work.op.queued && matches!(step, Step::Found | Step::Committed(_) | Step::Unchanged(_)) {
            debug_assert!(
                self.queues.is_first(work.hash, slot),
                "a key's changes are decided in the order of their arrival"
            );
            self.queues.note_progress(work.hash, here.env.patience());
        }
        match step {
            Step::Wait | Step::Sent | Step::Ask(_) | Step::CommitRecord => {}
            Step::Pause => {
                work.round.phase = Phase::Start;
                work.round.awaits_room_since = None;
                // A late answer would end the pause.
                here.env.operations.renew_call(slot);
                if work.op.queued {
                    self.queues.pause(work.hash);
                }
                here.env.operations.wait_for_rosters(slot);
            }
            Step::Queue => {
                work.op.queued = true;
                self.queues.enter(work.hash, slot);
            }
            Step::Defer => {
                (work.round.phase, work.round.votes) = Default::default();
                work.round.awaits_room_since = None;
                self.defer(here.env, slot);
            }
            Step::Found => {
                here.env.operations.collected_bytes -= work.newest_bytes();
                let newest = work.survey.newest.take();
                self.drop_change(here.env, slot);
                match newest {
                    Some(newest) => quorum.finish_with_best(here, slot, &newest),
                    None => quorum.finish(here, slot, Outcome::Missing),
                }
            }
            Step::Committed(outcome) => self.commit(here, quorum, slot, outcome),
            Step::Unchanged(outcome) => {
                self.complete_followers(here.env, slot);
                self.finish_change(here, quorum, slot, outcome);
            }
            Step::Done(outcome) => self.finish_change(here, quorum, slot, outcome),
        }
    }

    fn commit(
        &mut self,
        here: &mut Here<'_>,
        quorum: &mut Quorum,
        slot: usize,
        outcome: Outcome<ValueView<'static>>,
    ) {
        let followers = self.finish_followers(here.env, slot);
        self.count_change(here.env, slot, &outcome);
        if let Some(work) = &mut self.changes[slot] {
            here.env.events.commit(&work.op.events);
            if work.ballot.group.overwritten != (0, 0) {
                here.env
                    .count_overwritten(work.hash.partition(), work.ballot.group.overwritten);
            }
            let committed = Committed {
                targets: work.survey.targets,
                version: work.ballot.version,
                open: work.round.votes.open,
                more: work
                    .transaction
                    .as_ref()
                    .map_or(Vec::new(), |it| it.more_owed()),
                missed: std::mem::take(&mut work.ballot.missed),
                followers,
            };
            // The outcome is final, so the key's next change need not wait for the reply.
            self.drop_change(here.env, slot);
            quorum.spread(here, slot, committed, outcome);
        }
    }

    /// Gives the followers of a slot's change their outcomes. Returns the batch of each, where it
    /// must still be counted as completed.
    fn finish_followers(&mut self, env: &mut Env, slot: usize) -> Vec<usize> {
        let work = match &mut self.changes[slot] {
            Some(work) if work.ballot.group.members() > 0 => work,
            _ => return Vec::new(),
        };
        let (hash, outcomes) = (work.hash, work.ballot.group.take_outcomes());
        let mut batches = Vec::new();
        for outcome in outcomes.into_iter().skip(1) {
            let Some(follower) = self.queues.take_follower(hash) else {
                break;
            };
            if let Some(work) = &mut self.changes[follower] {
                work.op.queued = false;
            }
            self.count_change(env, follower, &outcome);
            self.drop_change(env, follower);
            if let Some((batch, index)) = env.operations.release(follower)
                && let Some(held) = &mut env.operations.batches[batch]
            {
                held.batch.finish(index, outcome);
                batches.push(batch);
            }
        }
        batches
    }

    fn complete_followers(&mut self, env: &mut Env, slot: usize) {
        for batch in self.finish_followers(env, slot) {
            env.operations.count_completed(batch);
        }
    }

    /// Ends a change that has committed no write. If one is unconfirmed, the outcome is unknown.
    fn finish_change(
        &mut self,
        here: &mut Here<'_>,
        quorum: &mut Quorum,
        slot: usize,
        mut outcome: Outcome<ValueView<'static>>,
    ) {
        if let Some(work) = &mut self.changes[slot]
            && let Some(unconfirmed) = work.op.unconfirmed
        {
            let end = |(member, &was_put_off): (usize, &bool)| match was_put_off {
                true => Some(Outcome::PutOff),
                false => failed_reads::conclude(
                    here.env,
                    here.replica,
                    self.queues.member(work.hash, member)?,
                    Some(unconfirmed.first),
                ),
            };
            let outcomes = work.op.were_put_off.iter().enumerate().map(end);
            work.ballot
                .group
                .set_outcomes(outcomes.map(|it| it.unwrap_or(Outcome::Unknown)).collect());
            outcome = work
                .ballot
                .group
                .first_outcome()
                .unwrap_or(Outcome::Unknown);
            // If the write has taken effect, nobody announces it. To announce it here could repeat an expiry.
            here.env.events.count_dropped(work.op.events.len() as u64);
            self.complete_followers(here.env, slot);
        } else if outcome.lacks_owners() {
            outcome = failed_reads::conclude(here.env, here.replica, slot, None).unwrap_or(outcome);
        }
        self.count_change(here.env, slot, &outcome);
        self.drop_change(here.env, slot);
        quorum.finish(here, slot, outcome);
    }

    /// Takes another look at a change that waits for an owner which has turned slow.
    pub fn review_change(&mut self, env: &Env, slot: usize) {
        if let Some(work) = &self.changes[slot]
            && env.slow_among(&work.survey.targets, work.awaited()).any()
            && work.round.phase != Phase::Start
        {
            self.queues.ready.push(slot);
        }
    }

    /// Starts a change over if the first owner that it waits for has been left behind.
    pub fn pass_over_first_owner(&mut self, env: &Env, replica: &Replica, slot: usize) {
        if let Some(work) = &self.changes[slot]
            && work.awaited_first_owner().is_some()
            && first_owner(env, replica, &work.survey.targets) != work.round.votes.open
        {
            self.restart_change(slot, false);
        }
    }

    /// Records an owner's response. Advance the change afterwards.
    pub fn note_answer(
        &mut self,
        here: &mut Here<'_>,
        slot: usize,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        if let Some(mut work) = self.changes[slot].take() {
            work.note_response(here, op, peer);
            self.changes[slot] = Some(work);
        }
    }

    fn count_change(&self, env: &mut Env, slot: usize, outcome: &Outcome<ValueView<'static>>) {
        if self.changes[slot]
            .as_ref()
            .is_some_and(|it| it.op.is_queued_read)
        {
            let (batch, index) = env.operations.place(slot);
            if let (Outcome::Unmet { present }, Some(held)) =
                (outcome, &env.operations.batches[batch])
            {
                env.local
                    .shard_mut()
                    .count_read(held.batch.command(index).key, present.is_some());
            }
            return;
        }
        let counter = match outcome {
            Outcome::PutOff => return,
            Outcome::Unmet { .. } | Outcome::NotANumber | Outcome::WrongType => {
                &mut env.counters.changes_unmet
            }
            Outcome::Unknown => &mut env.counters.changes_unknown,
            Outcome::TooFewOwners { .. } | Outcome::NoRoomForLock => {
                &mut env.counters.changes_refused
            }
            _ => &mut env.counters.changes,
        };
        *counter += 1;
    }
}
