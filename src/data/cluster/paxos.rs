//! Conditional writes (*changes*) and linearizable reads. See [`crate::cluster::promises`] for the
//! owners' side and the safety argument.
//!
//! ```text
//!  would it fail locally? ────────── yes, or it is a read ──► Look ◄──────────────────────┐
//!        │ no                                                  │                          │
//!        ▼                                                     ├─ a quorum agrees         │
//!  Prepare at the first owner, then at all ◄── condition met ──┤  ──► found, or unmet     │
//!        │ a quorum has promised                               │                          │
//!        ├── the newest item fails the condition ──► Look      └─ else: Confirm ──────────┤
//!        ▼                                                        (write the newest back) │
//!  Accept at all ──► a quorum has stored it ──► done                                      │
//!        ├── all refused, so no owner has it ──► start over                               │
//!        └── some have it ──► Look: is it the newest, and does it reach a quorum? ────────┘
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
//! - An owner whose own item meets the condition first tries a single round trip (`propose`).
//! - Each core queues changes per key, and the queued ones share a write (`group`). Owners admit one
//!   node at a time and refuse the others, which retry (`replica::lines`).
//! - A large value travels as its difference from the old one (`deltas`).
//! - An unused ballot is withdrawn, so the next node need not wait for that turn to time out.
//! - Only a committed change leaves hints (`quorum::spread`): any other could be resurrected.

mod accept;
pub mod deltas;
mod denials;
mod group;
pub mod making;
mod prepare;
mod propose;
mod protection;
mod queues;
mod rounds;
mod unconfirmed;

use super::coordinator::Coordinator;
use super::env::{HeldBatch, PeerAnswer, Runner, Targets, found};
use super::message::PeerOp;
use super::quorum::spread::Committed;
use super::view::NodeIx;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::commands::{Action, Command, Consistency, Fanout, Outcome};
use crate::hash::KeyHash;
use crate::store::ValueView;
use group::Request;
use queues::Queues;
use rounds::{ChangeWork, Round, Step};

/// The most finished changes whose memory a core keeps for new ones: under a megabyte.
const SPARE_MAX: usize = 1024;

/// One core's changes in progress. Each is a proposer for its key.
#[derive(Debug, Default)]
pub struct Paxos {
    /// By slot.
    changes: Vec<Option<Box<ChangeWork>>>,
    queues: Queues,
    /// Blank work for the next changes.
    #[allow(clippy::vec_box, reason = "an operation holds its work in a box")]
    spare: Vec<Box<ChangeWork>>,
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
    pub fn note_failure(&mut self, slot: usize, node: NodeIx, op: &PeerOp<'_>) {
        if let Some(work) = &mut self.changes[slot] {
            let bit = work.targets.bit(node);
            work.open &= !bit;
            work.heard = true;
            work.lose(bit, op.write());
        }
    }
}

impl Coordinator {
    /// Queues a conditional write or linearizable read for `go_on_with_changes`.
    pub(super) fn start_change(
        &mut self,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        // A value derived from a stale value is also stale.
        let shard = self.env.local.shard_mut();
        shard.heed_soft_marks(command.hash, command.key, now);
        let partition = command.hash.partition();
        let targets = Targets::of(&self.env.view, partition);
        let reads = command.action.reads();
        if targets.as_slice() == [self.env.view.me()] && self.replica.holds(partition) {
            return Some(match reads {
                true => found(self.env.local.get(command.hash, command.key, now)),
                false => self.change_alone(command, now),
            });
        }
        let in_reach = self.env.in_reach(&targets);
        if !targets.suffice(Consistency::Quorum, in_reach, in_reach) {
            self.env.counters.changes_refused += 1;
            return Some(targets.shortage(Consistency::Quorum, 0, 0));
        }
        self.env.touch_before_write();
        let slot = self.env.operations.wait(place, Runner::Paxos);
        self.new_change(slot, command.hash, &targets).queued = !reads;
        match reads {
            true => self.paxos.queues.ready.push(slot),
            false => self.paxos.queues.enter(command.hash, slot),
        }
        None
    }

    /// Takes over a plain read that has met a dispute, and makes it linearizable.
    pub(super) fn read_by_vote(&mut self, slot: usize) {
        let (batch, index) = self.env.operations.place(slot);
        if let Some(held) = &self.env.operations.batches[batch] {
            let hash = held.batch.command(index).hash;
            self.env.operations.renew_call(slot);
            self.env.operations.hand_to(slot, Runner::Paxos);
            self.new_change(slot, hash, &Targets::of(&self.env.view, hash.partition()));
            self.paxos.queues.ready.push(slot);
        }
    }

    /// Starts a round that ends a dispute: it writes the verdict under a new version.
    pub(super) fn settle(&mut self, key: &[u8], disputed: Version) {
        let command = Command::new(key, Action::Get, Consistency::Linearizable);
        let hash = command.hash;
        let mut changes = self.paxos.changes.iter().flatten();
        if self.env.view.fenced() || changes.any(|work| work.settles.is_some() && work.hash == hash)
        {
            return;
        }
        self.env.counters.disputes += 1;
        let mut fanout = Fanout::new(self.env.config.cores);
        fanout.add(self.env.config.core, command);
        let Some(batch) = fanout.take(0) else {
            return;
        };
        let place = (self.env.operations.batch_slot(), 0);
        self.env.operations.batches[place.0] = Some(HeldBatch {
            batch,
            reply_to: None,
            open: 1,
        });
        let slot = self.env.operations.wait(place, Runner::Paxos);
        let targets = Targets::of(&self.env.view, hash.partition());
        self.new_change(slot, hash, &targets).settles = Some(disputed);
        self.paxos.queues.ready.push(slot);
    }

    fn new_change(&mut self, slot: usize, hash: KeyHash, targets: &Targets) -> &mut ChangeWork {
        debug_assert!(!self.paxos.runs(slot), "a slot has one operation");
        if self.paxos.changes.len() <= slot {
            self.paxos.changes.resize_with(slot + 1, || None);
        }
        let mut work = self.paxos.spare.pop().unwrap_or_default();
        (work.slot, work.hash, work.targets) = (slot, hash, *targets);
        work.patience = self.env.patience();
        self.paxos.changes[slot].insert(work)
    }

    /// Advances all ready changes.
    #[inline]
    pub(super) fn go_on_with_changes(&mut self, now: UnixMs) {
        while let Some(slot) = self.paxos.queues.ready.pop() {
            self.advance_change(slot, now);
        }
    }

    /// Drops a finished change and passes the turn to the next in its queue. The slot stays taken.
    fn drop_change(&mut self, slot: usize) {
        let Some(mut work) = self.paxos.changes[slot].take() else {
            return;
        };
        self.env.operations.collected_bytes -= work.newest_bytes();
        if work.queued {
            debug_assert!(
                self.paxos.queues.is_first(work.hash, slot),
                "only the head of a queue ends"
            );
            self.paxos.queues.leave(work.hash);
        }
        if self.paxos.spare.len() < SPARE_MAX {
            *work = ChangeWork::default();
            self.paxos.spare.push(work);
        }
    }

    /// Restarts a change after a roster change or, if `waits`, after a pause.
    pub(super) fn restart_change(&mut self, slot: usize, waits: bool) {
        if let Some(work) = &mut self.paxos.changes[slot] {
            // An Accept in flight must finish: owners may already have stored the write.
            let asks = matches!(work.round, Round::Look | Round::Prepare | Round::Confirm);
            if asks || waits {
                work.round = Round::Start;
                self.paxos.queues.ready.push(slot);
            }
        }
    }

    /// Takes a change as far as the responses so far allow.
    pub(super) fn advance_change(&mut self, slot: usize, now: UnixMs) {
        // A wakeup may outlive its change.
        let Some(mut work) = self.paxos.changes[slot].take() else {
            return;
        };
        let (batch, index) = self.env.operations.place(slot);
        // Take the batch out, so that its commands can be read while the rounds send.
        let held = self.env.operations.batches[batch].take();
        let step = held.as_ref().map_or(Step::Wait, |HeldBatch { batch, .. }| {
            self.env.operations.context = batch.context(index);
            let request = Request {
                command: batch.command(index),
                batch,
            };
            self.run_rounds(&request, &mut work, now)
        });
        self.env.operations.context = None;
        self.env.operations.batches[batch] = held;
        let work = self.paxos.changes[slot].insert(work);
        match step {
            Step::Wait | Step::Ask(_) => {}
            Step::Pause => {
                work.round = Round::Start;
                if work.queued {
                    self.paxos.queues.pause(work.hash);
                }
                self.env.operations.wait_for_rosters(slot);
            }
            Step::Found => {
                self.env.operations.collected_bytes -= work.newest_bytes();
                let newest = work.newest.take();
                self.drop_change(slot);
                match newest {
                    Some(newest) => self.quorum.finish_with_best(
                        &mut self.env,
                        &self.replica,
                        slot,
                        &newest,
                        now,
                    ),
                    None => {
                        self.quorum
                            .finish(&mut self.env, &self.replica, slot, Outcome::Missing)
                    }
                }
            }
            Step::Committed(outcome) => self.commit(slot, outcome, now),
            Step::Unchanged(outcome) => {
                self.complete_followers(slot);
                self.finish_change(slot, outcome);
            }
            Step::Done(outcome) => self.finish_change(slot, outcome),
        }
    }

    fn commit(&mut self, slot: usize, outcome: Outcome<ValueView<'static>>, now: UnixMs) {
        let followers = self.finish_followers(slot);
        self.count_change(&outcome);
        if let Some(work) = &mut self.paxos.changes[slot] {
            let committed = Committed {
                targets: work.targets,
                version: work.ballot,
                open: work.open,
                missed: std::mem::take(&mut work.missed),
                followers,
            };
            // The outcome is final, so the key's next change need not wait for the reply.
            self.drop_change(slot);
            self.quorum.spread(
                &mut self.env,
                &mut self.replica,
                slot,
                committed,
                outcome,
                now,
            );
        }
    }

    /// Gives the followers of a slot's change their outcomes. Returns the batch of each, where it
    /// must still be counted as completed.
    fn finish_followers(&mut self, slot: usize) -> Vec<usize> {
        let work = match &mut self.paxos.changes[slot] {
            Some(work) if work.group.members() > 0 => work,
            _ => return Vec::new(),
        };
        let (hash, outcomes) = (work.hash, work.group.take_outcomes());
        let mut batches = Vec::new();
        for outcome in outcomes.into_iter().skip(1) {
            let Some(follower) = self.paxos.queues.take_follower(hash) else {
                break;
            };
            if let Some(work) = &mut self.paxos.changes[follower] {
                work.queued = false;
            }
            self.count_change(&outcome);
            self.drop_change(follower);
            if let Some((batch, index)) = self.env.operations.release(follower)
                && let Some(held) = &mut self.env.operations.batches[batch]
            {
                held.batch.finish(index, outcome);
                batches.push(batch);
            }
        }
        batches
    }

    fn complete_followers(&mut self, slot: usize) {
        for batch in self.finish_followers(slot) {
            self.env.operations.count_completed(batch);
        }
    }

    /// Ends a change that has committed no write. If one is unconfirmed, the outcome is unknown.
    fn finish_change(&mut self, slot: usize, mut outcome: Outcome<ValueView<'static>>) {
        if let Some(work) = &mut self.paxos.changes[slot]
            && let Some(unconfirmed) = work.unconfirmed
        {
            outcome = Outcome::Unknown;
            work.group.share(outcome, unconfirmed.members);
            self.complete_followers(slot);
        }
        self.count_change(&outcome);
        self.drop_change(slot);
        self.quorum
            .finish(&mut self.env, &self.replica, slot, outcome);
    }

    fn count_change(&mut self, outcome: &Outcome<ValueView<'static>>) {
        let counter = match outcome {
            Outcome::Unmet { .. } | Outcome::NotANumber | Outcome::WrongType => {
                &mut self.env.counters.changes_unmet
            }
            Outcome::Unknown => &mut self.env.counters.changes_unknown,
            Outcome::TooFewOwners { .. } | Outcome::NoRoomForLock => {
                &mut self.env.counters.changes_refused
            }
            _ => &mut self.env.counters.changes,
        };
        *counter += 1;
    }

    /// Takes another look at a change that waits for an owner which has turned slow.
    pub(super) fn review_change(&mut self, slot: usize) {
        if let Some(work) = &self.paxos.changes[slot]
            && self.env.slow_among(&work.targets, work.open) != 0
            && work.round != Round::Start
        {
            self.paxos.queues.ready.push(slot);
        }
    }

    /// Starts a change over if the first owner that it waits for has been left behind.
    pub(super) fn pass_over_first_owner(&mut self, slot: usize) {
        if let Some(work) = &self.paxos.changes[slot]
            && work.awaited_first_owner().is_some()
            && self.first_owner(&work.targets) != work.open
        {
            self.restart_change(slot, false);
        }
    }

    /// Records an owner's response. Advance the change afterwards.
    pub(super) fn note_answer(
        &mut self,
        slot: usize,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
        now: UnixMs,
    ) {
        if let Some(mut work) = self.paxos.changes[slot].take() {
            self.note_response(&mut work, op, peer, now);
            self.paxos.changes[slot] = Some(work);
        }
    }
}
