//! Conditional writes (*changes*) and linearizable reads. See [`crate::cluster::promises`] for the
//! owners' side and the safety argument.
//!
//! ```text
//!  would it fail locally? ────────── yes, or it is a read ──► Look ◄──────────────────────┐
//!        │ no                                                  │                          │
//!        ▼                                                     ├─ a quorum agrees         │
//!  Prepare at all owners ◄──────────────────── condition met ──┤  ──► found, or unmet     │
//!        │ a quorum has promised                               │                          │
//!        ├── an unproven item fails the condition ──► Look     └─ else: Confirm ──────────┤
//!        ▼                                                        (write the newest back) │
//!  Accept at all ──► a quorum has stored it ──► done                                      │
//!        ├── all refused, so no owner has it ──► start over                               │
//!        └── some have it ──► Inquire: done, or start over. After a fault: ───────────────┘
//! ```
//!
//! - A read returns, and a condition fails on, only a *proven* item: a quorum reports the same
//!   newest item and is sure of it. No later read finds an older one, and no change in progress can
//!   undo it.
//! - An owner without an item reports its floor (`register::denials`). Absence is then proven like an item,
//!   so an owner that missed the key's last value cannot receive it afterwards.
//! - While writes go to two rosters, every round needs a quorum of each, even for reads.
//! - If a change is abandoned between rounds and repairs arrive below its promise, nothing can be
//!   proven. After a while, the newest item is rewritten with a version above that promise.
//! - A change that an owner may have stored is repeated only if it has had no effect (`unconfirmed`).
//! - A change that plain writes have outrun reserves its key for the next try (`contention`).
//! - An owner whose own item meets the condition first tries a single round trip (`attempts`).
//! - Each core queues changes per key, and the queued ones share a write (`group`). Owners admit one
//!   node at a time and refuse the others. Those retry at the key's first owner, and ask the rest only
//!   once it has admitted them (`replica::lines`).
//! - While several nodes keep changing a key, they pass the turn on with their writes instead (`tours`).
//! - A large value travels as its difference from the old one (`deltas`).
//! - A change of a rope is a patch, which an owner computes if this node cannot (`delegation`).
//! - Several keys change at once through a commit record (`transaction`).
//! - An unused ballot is withdrawn, so the next node need not wait for that turn to time out.
//! - Only a committed change leaves hints (`quorum::spread`): any other could be resurrected.

pub mod alone;
mod attempts;
mod change;
mod contention;
mod delegation;
pub mod deltas;
mod failed_reads;
mod group;
mod keys;
mod making;
mod proposer;
mod protection;
mod queues;
mod register;
mod rounds;
mod step;
mod tours;
mod transaction;
mod unconfirmed;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::alone::{change_alone, transact_alone};
use self::attempts::Attempt;
use self::contention::Setback;
use self::group::Outcomes;
use self::proposer::{Proposer, first_owner};
pub use self::protection::content_of_batch;
use self::queues::Queues;
use self::rounds::{Rounds, Spare};
use self::step::{Phase, Request, Step};
use self::transaction::Empty;
use super::env::{Call, Env, HeldBatch, OwnerSet, PeerAnswer, Runner, Stamp, Targets, Wait, found};
use super::message::{PeerOp, TourOp};
use super::outbox::Backlog;
use super::quorum::Quorum;
use super::replica::tours::Turn;
use super::replica::{Here, Replica};
use super::view::NodeIx;
use crate::clock::{UnixMs, Version};
use crate::commands::staged::Staging;
use crate::commands::transaction::{command as transaction_command, record_key};
use crate::commands::{Action, Change, Command, Condition, Consistency, Fanout, Outcome};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;
use crate::store::ValueView;

/// One core's changes and transactions in progress.
#[derive(Debug, Default)]
pub struct Paxos {
    /// By slot. A slot has an attempt, or the operation into which that was unpacked.
    attempts: Vec<Option<Attempt>>,
    changes: Vec<Option<Operation>>,
    queues: Queues,
    /// Deferred changes that may go on. They come before those that are ready.
    resumed: Vec<usize>,
    /// The keys whose tours have just come or ended.
    toured: Vec<KeyHash>,
    /// The records whose transactions may have paused for a hold.
    paused_records: BTreeSet<KeyHash>,
    spare: Spare,
    /// How many of the changes [`Paxos::expire`] has started.
    expiries: usize,
}

#[derive(Debug)]
struct Operation {
    hash: KeyHash,
    purpose: Purpose,
    /// Whether it is in its key's queue.
    is_queued: bool,
    rounds: Rounds,
}

/// Why an operation runs.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Command,
    /// It is a change that [stands for a read](crate::commands::QueuedRead).
    QueuedRead,
    /// It announces an expiry.
    Expiry,
    /// It ends the dispute over this version.
    Settle(Version),
    /// It is a transaction that clears the way for this deferred change.
    Resume(Call),
}

impl Paxos {
    /// Whether this part has work for a slot.
    pub fn runs(&self, slot: usize) -> bool {
        slot < self.changes.len() && self.purpose(slot).is_some()
    }

    fn purpose(&self, slot: usize) -> Option<Purpose> {
        let unpacked = || Some(self.changes[slot].as_ref()?.purpose);
        (self.attempts[slot].as_ref().map(|it| it.purpose)).or_else(unpacked)
    }

    #[inline]
    fn make_room_for(&mut self, slot: usize) {
        if self.changes.len() <= slot {
            self.attempts.resize_with(slot + 1, || None);
            self.changes.resize_with(slot + 1, || None);
        }
    }

    fn proposer(&mut self, slot: usize) -> Option<&mut Proposer> {
        Some(self.changes[slot].as_mut()?.rounds.proposer_mut())
    }

    /// Resumes a paused change, because another node's turn on the key has ended.
    pub fn wake(&mut self, hash: KeyHash) {
        self.queues.wake(hash);
    }

    /// Resumes what may have paused for the holds of these keys. Their changes go before the next transactions.
    pub fn wake_after_holds(&mut self, keys: &[KeyHash]) {
        let records = std::mem::take(&mut self.paused_records);
        (records.iter().chain(keys)).for_each(|&hash| self.queues.wake(hash));
    }

    /// Has a record [finished](super::finishing) up to a ballot. Returns whether it is.
    pub fn finish(&mut self, env: &mut Env, home: PartitionId, ballot: Version) -> bool {
        let is_finished = env.local.ask_to_finish(home, ballot);
        let key = record_key(home);
        let head = self.queues.head(KeyHash::of(key));
        let is_running = head
            .and_then(|it| self.proposer(it))
            .is_some_and(|it| it.register.ballot() == ballot);
        if !is_finished && !is_running {
            self.settle(env, key, ballot);
        }
        is_finished || planted(Mutation::FinishAtOnce)
    }

    /// The owners that transactions wait for, because they have yet to grant holds.
    pub fn awaited_holders(&self) -> impl Iterator<Item = Wait> {
        (self.changes.iter().flatten()).flat_map(|it| it.rounds.awaited_holders())
    }

    /// Takes a tour, or its end, from a peer.
    pub fn receive_tour(&mut self, here: &mut Here<'_>, hash: KeyHash, op: &TourOp<'_>) {
        tours::receive(here, hash, op);
        self.toured.push(hash);
    }

    /// Has the changes go on whose tours have stayed away.
    pub fn drop_lapsed_tours(&mut self, here: &mut Here<'_>) {
        for hash in tours::take_lapsed(here) {
            let head = self.queues.head(hash).and_then(|it| self.proposer(it));
            head.into_iter().for_each(Proposer::note_lost_tour);
            self.toured.push(hash);
        }
    }

    /// Has the changes go on whose tours a failed peer may have lost.
    pub fn end_tours_through(&mut self, here: &mut Here<'_>, node: NodeIx) {
        self.toured.extend(tours::end_through(here, node));
    }

    /// Stores this node's proposal if a peer has made another from it, which shows that an owner has accepted it.
    #[inline(always)]
    pub fn note_successor(&mut self, here: &mut Here<'_>, hash: KeyHash, base: Stamp) {
        if here.replica.tours().turn(hash) != Turn::Open
            && let Some(proposer) = self.queues.head(hash).and_then(|it| self.proposer(it))
            && proposer.phase() == Phase::Accept
        {
            let call = proposer.call(here.env);
            proposer.register.store_if_base(here, call, base);
        }
    }

    /// The first owners that changes wait for.
    pub fn awaited_first_owners(&self) -> impl Iterator<Item = Wait> {
        let changes = self.changes.iter().flatten();
        changes.filter_map(|it| it.rounds.proposer().awaited_first_owner())
    }

    /// Records an owner's response. Advance the change afterwards.
    pub fn note_answer(
        &mut self,
        here: &mut Here<'_>,
        slot: usize,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        if let Some(change) = &mut self.changes[slot] {
            change.rounds.note_answer(here, op, peer);
        }
    }

    /// Records a failed call, which the owner may still have executed.
    pub fn note_failure(&mut self, env: &mut Env, slot: usize, node: NodeIx, op: &PeerOp<'_>) {
        if let Some(change) = &mut self.changes[slot] {
            change.rounds.note_failure(env, node, op);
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
        if let Action::Change(_, Change::Transaction(it)) = &command.action {
            match it.staging() {
                Some(Staging::End(key, commits)) => env.end_part(key, partition, commits),
                None if env.view.solo()
                    && !it.refers()
                    && let Some(outcome) = transact_alone(env, replica.key_holds(), &**it, now) =>
                {
                    return Some(outcome);
                }
                Some(Staging::Part(_)) | None => {}
            }
        }
        // Other nodes and cores coordinate transactions on the keys of a sole owner too.
        let is_undisturbed = || {
            let item = env
                .local
                .known(command.hash, command.key)
                .map(|it| (it.version, it.origin));
            !is_transaction && !replica.awaits_transaction(command.hash, item)
        };
        if targets.as_slice() == [env.view.me()] && replica.holds(partition) && is_undisturbed() {
            return Some(match reads {
                true => found(env.local.get_for(command, now)),
                false => change_alone(env, command, now),
            });
        }
        let glances = is_transaction && command.consistency == Consistency::One;
        if !glances && !env.has_quorum_in_reach(&targets) {
            env.counters.changes_refused += 1;

            return Some(targets.none_reached(Consistency::Quorum));
        }
        env.touch_before_write();
        let slot = env.operations.wait(place, Runner::Paxos);
        let purpose = match &command.action {
            Action::Change(_, Change::Decided(it)) if it.inputs().read_level.is_some() => {
                Purpose::QueuedRead
            }
            _ => Purpose::Command,
        };
        self.add(
            env,
            slot,
            command,
            purpose,
            (!reads && !glances, env.operations.allowed),
        );
        None
    }

    /// Takes over a plain read that has met a dispute or a tentative write, and makes it linearizable.
    pub fn read_by_vote(&mut self, env: &mut Env, slot: usize) {
        let (batch, index) = env.operations.place(slot);
        if let Some(held) = &env.operations.batches[batch] {
            let command = held.batch.command(index);
            self.add(
                env,
                slot,
                &command,
                Purpose::Command,
                (false, Backlog::Short),
            );
            env.operations.renew_call(slot);
            env.operations.hand_to(slot, Runner::Paxos);
        }
    }

    /// Starts a round that ends a dispute: it writes the verdict under a new version. On a record,
    /// that is an empty transaction. Returns whether it has started one.
    pub fn settle(&mut self, env: &mut Env, key: &[u8], disputed: Version) -> bool {
        let hash = KeyHash::of(key);
        let head = self.queues.head(hash);
        let head = head.and_then(|it| self.changes[it].as_ref());
        // The head of the queue may be waiting for this round.
        let queues = is_record(key) && head.is_none_or(|it| !it.rounds.proposer().is_inquiring());
        let is_settling = |it: &Operation| {
            // One that inquires may be waiting for this round too.
            matches!(it.purpose, Purpose::Settle(_))
                && it.hash == hash
                && !it.rounds.proposer().is_inquiring()
                && (queues || !it.is_queued)
        };
        if env.view.fenced() || self.changes.iter().flatten().any(is_settling) {
            return false;
        }
        let command = match is_record(key) {
            true => transaction_command(hash.partition(), Arc::new(Empty(None))),
            false => Command::new(key, Action::Get, Consistency::Linearizable),
        };
        self.start_own(env, command, Purpose::Settle(disputed), queues);
        true
    }

    /// Proposes verdicts on the large transactions and batches whose coordinators have gone. Any record of this core will do for that.
    pub fn propose_verdicts(&mut self, env: &mut Env) {
        for verdict in env.take_wanted_verdicts() {
            let own = Vec::from_iter(PartitionId::all().filter(|&it| env.is_here(it)));
            let record = own[env.rng.below(own.len())];
            let command = transaction_command(record, Arc::new(verdict));
            if env.view.joined() && !env.view.fenced() {
                self.start_own(env, command, Purpose::Command, true);
            }
        }
    }

    /// Starts the write that replaces a key's value with a tombstone, if that value has expired.
    pub fn expire(&mut self, env: &mut Env, key: &[u8], now: UnixMs) {
        let delete = Action::Change(Condition::Expired, Change::Delete);
        let command = Command::new(key, delete, Consistency::Quorum);
        if env.view.joined()
            && env.view.has_lease(now)
            && !env.view.fenced()
            && env.reaches_quorum(command.hash.partition())
        {
            self.start_own(env, command, Purpose::Expiry, true);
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
        self.start_own(env, command, Purpose::Resume(call), true);
    }

    /// Starts an operation that no client waits for.
    fn start_own(&mut self, env: &mut Env, command: Command<'_>, purpose: Purpose, queues: bool) {
        with_own_slot(env, command, |env, slot, command| {
            self.add(env, slot, command, purpose, (queues, Backlog::Short))
        });
    }

    /// Makes an operation ready, or puts it into its key's queue. It may be sent at the backlog that is `allowed`.
    #[inline]
    fn add(
        &mut self,
        env: &Env,
        slot: usize,
        command: &Command<'_>,
        purpose: Purpose,
        (is_queued, allowed): (bool, Backlog),
    ) {
        debug_assert!(!self.runs(slot), "a slot has one operation");
        self.make_room_for(slot);
        let hash = command.hash;
        match is_queued {
            true => self.queues.enter(hash, slot),
            false => self.queues.ready.push(slot),
        }
        if matches!(&command.action, Action::Change(_, it) if !matches!(it, Change::Transaction(_)))
        {
            debug_assert!(is_queued, "a key has one change in flight");
            self.attempts[slot] = Some(Attempt::new(env, hash, purpose, allowed));
            return;
        }
        let mut rounds = Rounds::of(command, &mut self.spare);
        let targets = Targets::of(&env.view, hash.partition());
        (rounds.proposer_mut()).assign((slot, hash), &targets, env.patience(), allowed);
        self.changes[slot] = Some(Operation {
            hash,
            purpose,
            is_queued,
            rounds,
        });
    }

    /// Advances all ready changes.
    #[inline]
    pub fn go_on_with_changes(&mut self, here: &mut Here<'_>, quorum: &mut Quorum) {
        loop {
            if let Some(slot) = self.resumed.pop().or_else(|| self.queues.ready.pop()) {
                match self.attempts[slot] {
                    Some(_) => self.begin_attempt(here, quorum, slot),
                    None => self.advance_change(here, quorum, slot),
                }
            } else if let Some(key) = here.replica.tours_mut().next_to_start() {
                let hash = KeyHash::of(&key);
                tours::start(here, hash, key);
                self.follow_tour(here, quorum, hash);
            } else if let Some(hash) = self.toured.pop() {
                self.follow_tour(here, quorum, hash);
            } else {
                return;
            }
        }
    }

    /// Lets the first operation of a key go on, because the key's tour has come or ended.
    fn follow_tour(&mut self, here: &mut Here<'_>, quorum: &mut Quorum, hash: KeyHash) {
        let turn = here.replica.tours().turn(hash);
        if turn == Turn::Awaited {
            return;
        }
        if let Some(slot) = self.queues.head(hash) {
            let is_paused = self.queues.end_pause(hash);
            if self
                .proposer(slot)
                .is_some_and(|it| it.follow_tour(here.env, turn, is_paused))
            {
                here.env.counters.tour_turns += u64::from(turn == Turn::Held);
                return self.advance_change(here, quorum, slot);
            }
        }
        self.pass_tour(here, hash);
    }

    /// Hands a tour on, unless the next node would get in the way of the key's first operation.
    fn pass_tour(&self, here: &mut Here<'_>, hash: KeyHash) {
        let head = self
            .queues
            .head(hash)
            .and_then(|it| self.changes[it].as_ref());
        if !head.is_some_and(|it| it.rounds.needs_turn(here)) {
            tours::pass(here, hash);
        }
    }

    /// Drops a finished change and passes the turn to the next in its queue. The slot stays taken.
    fn drop_change(&mut self, env: &mut Env, slot: usize) {
        let Some(change) = self.changes[slot].take() else {
            return;
        };
        let now = env.steady.now();
        let was_in_long_queue = matches!(change.purpose, Purpose::Resume(_))
            && change.rounds.proposer().has_used_up_patience(now)
            && now < self.queues.patience(change.hash);
        if change.is_queued {
            debug_assert!(
                self.queues.is_first(change.hash, slot),
                "only the head of a queue ends"
            );
            self.queues.leave(change.hash);
        }
        // No frame tells this core's changes that their keys are free.
        let wake = |hash| self.queues.wake(hash);
        change.rounds.end(env, &mut self.spare, wake);
        match change.purpose {
            Purpose::Expiry => self.expiries -= 1,
            Purpose::Resume(Call::Pending { slot, generation })
                if env.operations.runner_of_call(slot as usize, generation)
                    == Some(Runner::Paxos)
                    && let Some(deferred) = &mut self.changes[slot as usize] =>
            {
                let proposer = deferred.rounds.proposer_mut();
                // A long queue is no failure while it moves, and nor is waiting for one.
                if was_in_long_queue && proposer.renew_patience(env) {
                    self.queues.note_progress(deferred.hash, env.patience());
                }
                // It asks before the next transaction does.
                proposer.contention.note(Setback::Interrupted);
                self.resumed.push(slot as usize);
            }
            _ => {}
        }
    }

    /// Goes on with a change that has paused.
    pub fn resume(&mut self, env: &Env, slot: usize) {
        self.attempts[slot].iter_mut().for_each(|it| it.resume(env));
        self.proposer(slot)
            .into_iter()
            .for_each(|it| it.resume(env));
        self.queues.ready.push(slot);
    }

    /// Restarts a change after a roster change or, if `waits`, after a pause.
    pub fn restart_change(&mut self, slot: usize, waits: bool) {
        // An Accept in flight must finish: owners may already have stored the write.
        let asks = |phase| {
            matches!(
                phase,
                Phase::Glance | Phase::Look | Phase::Prepare | Phase::Confirm
            )
        };
        if let Some(proposer) = self.proposer(slot).filter(|it| waits || asks(it.phase())) {
            proposer.restart();
            self.queues.ready.push(slot);
        }
    }

    /// Takes a change as far as the responses so far allow.
    pub fn advance_change(&mut self, here: &mut Here<'_>, quorum: &mut Quorum, slot: usize) {
        self.advance_from(here, quorum, slot, None);
    }

    /// The same, beginning with the step that its attempt has chosen.
    fn advance_from(
        &mut self,
        here: &mut Here<'_>,
        quorum: &mut Quorum,
        slot: usize,
        first: Option<Step>,
    ) {
        // A wakeup may outlive its change.
        let Some(change) = &mut self.changes[slot] else {
            return;
        };
        let (hash, turn) = (change.hash, here.replica.tours().turn(change.hash));
        let (batch, index) = here.env.operations.place(slot);
        // Take the batch out, so that its commands can be read while the rounds send.
        let held = here.env.operations.batches[batch].take();
        let is_plain_read = || {
            let command = held.as_ref().map(|it| it.batch.command(index));
            command.is_some_and(|it| it.consistency != Consistency::Linearizable)
        };
        let step = held.as_ref().map_or(Step::Wait, |HeldBatch { batch, .. }| {
            here.env.operations.context = batch.context(index);
            let request = Request {
                command: batch.command(index),
                batch,
                queues: &self.queues,
                is_queued: change.is_queued,
                settles: match change.purpose {
                    Purpose::Settle(disputed) => Some(disputed),
                    _ => None,
                },
                turn,
            };
            change.rounds.run(here, &request, first)
        });
        let register = &change.rounds.proposer().register;
        let chosen = match (&step, &change.rounds) {
            (Step::Committed(_), Rounds::Change(_)) => {
                Some((register.ballot(), here.env.local.origin()))
            }
            // Its coordinator may be gone.
            (Step::Found, _) if is_plain_read() => register.stamp(),
            _ => None,
        };
        if let Some(write) = chosen {
            (here.replica).confirm_everywhere(here.env, register.targets().as_slice(), hash, write);
        }
        here.env.operations.context = None;
        here.env.operations.batches[batch] = held;
        let has_turn = turn == Turn::Held && change.rounds.proposer().contention.has_toured();
        if has_turn {
            let (ballot, writes) = (
                change.rounds.proposer().register.ballot(),
                change.rounds.is_writing(),
            );
            here.replica
                .tours_mut()
                .note_use(here.env, hash, ballot, writes);
        }
        if change.is_queued
            && matches!(
                step,
                Step::Found | Step::Decided(_) | Step::Committed(_) | Step::Unchanged(_)
            )
        {
            debug_assert!(
                self.queues.is_first(hash, slot),
                "a key's changes are decided in the order of their arrival"
            );
            self.queues.note_progress(hash, here.env.patience());
            here.replica
                .tours_mut()
                .note_unmet(hash, matches!(step, Step::Unchanged(_)));
        }
        if matches!(&change.rounds, Rounds::Transaction(it) if it.is_moving()) {
            self.queues.note_progress(hash, here.env.patience());
        }
        let proposer = change.rounds.proposer_mut();
        match step {
            Step::Wait | Step::Sent | Step::Ask(_) => {}
            Step::Pause => {
                proposer.pause();
                // A late answer would end the pause.
                here.env.operations.renew_call(slot);
                if change.is_queued {
                    self.queues.pause(hash);
                }
                if matches!(change.rounds, Rounds::Transaction(_)) {
                    self.paused_records.insert(hash);
                }
                here.env.operations.wait_for_rosters(slot);
            }
            Step::StandAside => {
                proposer.pause();
                if proposer.has_used_up_patience(here.env.steady.now()) {
                    proposer.renew_patience(here.env);
                }
                here.env.operations.renew_call(slot);
                change.is_queued = false;
                self.queues.leave(hash);
                here.env.operations.wait_for_rosters(slot);
            }
            Step::Queue => {
                // Answers to its earlier rounds must not advance it.
                here.env.operations.renew_call(slot);
                change.is_queued = true;
                self.queues.enter(hash, slot);
            }
            Step::Defer => {
                proposer.pause();
                proposer.register.begin_round();
                self.defer(here.env, slot);
            }
            Step::Found => {
                let newest = proposer.register.replace_newest(here.env, None);
                self.drop_change(here.env, slot);
                match newest {
                    Some(newest) => quorum.finish_with_best(here, slot, &newest),
                    None => quorum.finish(here, slot, Outcome::Missing),
                }
            }
            Step::Decided(outcome) => self.reply_early(here, quorum, slot, outcome),
            Step::Committed(outcome) => self.commit(here, quorum, slot, outcome),
            Step::Unchanged(outcome) => {
                self.complete_followers(here.env, slot);
                self.finish_change(here, quorum, slot, outcome);
            }
            Step::Done(outcome) => self.finish_change(here, quorum, slot, outcome),
        }
        if has_turn {
            self.pass_tour(here, hash);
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
        self.count_operation(here.env, slot, &outcome);
        if let Some(change) = &mut self.changes[slot] {
            let committed = change.rounds.commit(here.env, followers);
            // The outcome is final, so the key's next change need not wait for the reply.
            self.drop_change(here.env, slot);
            quorum.spread(here, slot, committed, outcome);
        }
    }

    /// Ends the commands of a committed record. Its Install goes on in a slot that no client waits for.
    fn reply_early(
        &mut self,
        here: &mut Here<'_>,
        quorum: &mut Quorum,
        slot: usize,
        outcome: Outcome<ValueView<'static>>,
    ) {
        self.complete_followers(here.env, slot);
        let Some(mut change) = self.changes[slot].take() else {
            return;
        };
        debug_assert!(change.is_queued, "only a queued transaction has keys");
        let command = transaction_command(change.hash.partition(), Arc::new(Empty(None)));
        with_own_slot(here.env, command, |env, own, _| {
            let proposer = change.rounds.proposer_mut();
            proposer.move_to(own);
            proposer.group.commit(env, change.hash);
            proposer.group.set_events(Default::default());
            self.queues.move_head(change.hash, own);
            self.make_room_for(own);
            self.changes[own] = Some(change);
        });
        quorum.finish(here, slot, outcome);
    }

    /// Gives the followers of a slot's change their outcomes. Returns the batch of each, where it
    /// must still be counted as completed.
    fn finish_followers(&mut self, env: &mut Env, slot: usize) -> Vec<usize> {
        let Some(proposer) = self
            .proposer(slot)
            .filter(|it| it.group.outcomes().len() > 1)
        else {
            return Vec::new();
        };
        let hash = proposer.register.hash();
        let outcomes = proposer.group.replace_outcomes(Vec::new());
        self.finish_members(env, hash, outcomes)
    }

    /// The same for the changes behind the head of a key's queue, whose own outcome is the first.
    fn finish_members(&mut self, env: &mut Env, hash: KeyHash, outcomes: Outcomes) -> Vec<usize> {
        let mut batches = Vec::new();
        for outcome in outcomes.into_iter().skip(1) {
            let Some(follower) = self.queues.take_follower(hash) else {
                break;
            };
            if let Some(change) = &mut self.changes[follower] {
                change.is_queued = false;
            }
            self.count_operation(env, follower, &outcome);
            self.attempts[follower] = None;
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
        if let Some(change) = &mut self.changes[slot]
            && let Some(unconfirmed) = change.rounds.proposer().unconfirmed()
        {
            let end = |(member, &was_put_off): (usize, &bool)| match was_put_off {
                true => Some(Outcome::PutOff),
                false => failed_reads::conclude(
                    here,
                    self.queues.member(change.hash, member)?,
                    Some(unconfirmed.first()),
                ),
            };
            let outcomes = unconfirmed.were_put_off().iter().enumerate().map(end);
            let outcomes = Vec::from_iter(outcomes.map(|it| it.unwrap_or(Outcome::Unknown)));
            outcome = outcomes[0];
            let group = &mut change.rounds.proposer_mut().group;
            group.replace_outcomes(outcomes);
            group.drop_events(here.env);
            self.complete_followers(here.env, slot);
        } else if outcome.lacks_owners() {
            outcome = failed_reads::conclude(here, slot, None).unwrap_or(outcome);
        }
        self.count_operation(here.env, slot, &outcome);
        self.drop_change(here.env, slot);
        quorum.finish(here, slot, outcome);
    }

    /// Takes another look at a change that waits for an owner which has turned slow.
    pub fn review_change(&mut self, env: &Env, slot: usize) {
        if let Some(Operation { rounds, .. }) = &self.changes[slot]
            && rounds.awaits_slow_owner(env)
            && rounds.proposer().phase() != Phase::Start
        {
            self.queues.ready.push(slot);
        }
    }

    /// Starts a change over if the first owner that it waits for has been left behind. A transaction goes on without the
    /// holds of such an owner.
    pub fn pass_over_first_owner(&mut self, env: &Env, replica: &Replica, slot: usize) {
        if let Some(change) = &self.changes[slot]
            && change
                .rounds
                .awaited_holders()
                .any(|it| !env.waits_for(it.node))
        {
            return self.queues.ready.push(slot);
        }
        let waiting = self
            .proposer(slot)
            .filter(|it| it.awaited_first_owner().is_some());
        if let Some(Proposer { register, .. }) = waiting {
            let first = first_owner(env, replica, register.targets());
            if first.map_or(OwnerSet::NONE, |it| register.targets().bit(it))
                != register.votes().open
            {
                self.restart_change(slot, false);
            }
        }
    }

    fn count_operation(&self, env: &mut Env, slot: usize, outcome: &Outcome<ValueView<'static>>) {
        self.count_change(
            env,
            slot,
            self.purpose(slot).unwrap_or(Purpose::Command),
            outcome,
        );
    }

    #[inline]
    fn count_change(
        &self,
        env: &mut Env,
        slot: usize,
        purpose: Purpose,
        outcome: &Outcome<ValueView<'static>>,
    ) {
        if matches!(purpose, Purpose::QueuedRead) {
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
            // It has left a staged record alone.
            Outcome::Unmet { .. } if matches!(purpose, Purpose::Settle(_)) => return,
            Outcome::Unmet { .. } | Outcome::Met { .. }
                if (self.changes[slot].as_ref())
                    .is_some_and(|it| matches!(it.rounds, Rounds::Transaction(_))) =>
            {
                &mut env.counters.transactions_moved
            }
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

/// Takes a slot for a command that no client waits for, and has `begin` give it its operation.
fn with_own_slot(
    env: &mut Env,
    command: Command<'_>,
    begin: impl FnOnce(&mut Env, usize, &Command<'_>),
) {
    let mut fanout = Fanout::new(env.config.cores);
    fanout.add(env.config.core, command);
    if let Some(batch) = fanout.take(0) {
        let place = (env.operations.batch_slot(), 0);
        let slot = env.operations.wait(place, Runner::Paxos);
        begin(env, slot, &batch.command(0));
        env.operations.batches[place.0] = Some(HeldBatch::new(batch, None, 1));
    }
}
