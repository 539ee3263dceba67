//! The slots of client operations that wait for other nodes, and their batches. The part that runs
//! an operation keeps its progress, under the number of its slot.

use std::ops::Range;

use super::calls::Call;
use super::continuity::ViewNumber;
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::outbox::Backlog;
use crate::commands::AnswerQuery;
use crate::commands::batch::Sharing;
use crate::commands::{Batch, LeaseAsk, Outcome, ReplyTo};
use crate::store::{ItemView, ValueView};
use crate::trace_context::Context;

/// Retry interval for operations that wait for owners to agree on the roster.
const ROSTER_RETRY_MS: u64 = 50;
/// Per-core limit on value bytes buffered while waiting for other owners.
pub const COLLECTED_BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
pub struct HeldBatch {
    pub batch: Box<Batch>,
    /// `None` if this core started the operation itself.
    pub reply_to: Option<ReplyTo>,
    pub open: usize,
    /// Commands that start once none is open, because they follow another on their key.
    pub deferred: Vec<usize>,
    /// Commands that get their outcomes just before that.
    pub sharing: Vec<Sharing>,
    /// Plain writes that share the outcome of a later one, each with a version that no write of its key exceeds
    /// which was acknowledged before the batch began.
    pub overwritten: Vec<(usize, Version)>,
}

impl HeldBatch {
    pub fn new(batch: Box<Batch>, reply_to: Option<ReplyTo>, open: usize) -> Self {
        Self {
            batch,
            reply_to,
            open,
            deferred: Vec::new(),
            sharing: Vec::new(),
            overwritten: Vec::new(),
        }
    }

    /// The plain writes of a command's key that have started after it.
    pub fn later_writes(&self, index: usize) -> impl Iterator<Item = usize> {
        let mut last = index;
        std::iter::from_fn(move || {
            last = self.batch.next_plain_write(last)?;
            (!self.deferred.contains(&last)).then_some(last)
        })
    }

    /// Whether a command is a write, and the next write of its key is no plain one.
    pub fn ends_plain_writes(&self, index: usize) -> bool {
        let follows = |next| self.batch.earlier_writes(next).next() == Some(index);
        !self.batch.command(index).action.reads()
            && !self.batch.next_plain_write(index).is_some_and(follows)
    }

    /// Gives the overwritten writes the versions below a later one that was stored, and has room for them. If even
    /// the last has none, they share a version rather than fall below an earlier acknowledged write.
    fn finish_overwritten(&mut self) {
        self.overwritten.sort_unstable_by(|a, b| b.cmp(a));
        while let Some((first, floor)) = self.overwritten.pop() {
            if self.batch.is_finished(first) {
                continue;
            }
            let mut writes = vec![first];
            for next in self.later_writes(first) {
                let needed = floor.get() + writes.len() as u64;
                writes.push(next);
                match self.batch.outcome(next) {
                    Some((_, Outcome::Stored(it) | Outcome::Deleted(it))) if it.get() <= needed => {
                    }
                    Some(_) => break,
                    None => {}
                }
            }
            for (steps, pair) in writes.windows(2).rev().enumerate() {
                self.batch
                    .finish_before(pair[0], pair[1], |version| match version.previous() {
                        lower if steps == 0 || lower > floor => lower,
                        _ => version,
                    });
            }
        }
    }

    /// Records an operation's outcome. Returns the lease to request next, if any.
    pub fn finish(
        &mut self,
        index: usize,
        outcome: Outcome<ValueView<'_>>,
        may_ask: bool,
        answer: AnswerQuery,
        now: UnixMs,
    ) -> Option<LeaseAsk> {
        let ask = self.batch.lease_ask(index).filter(|_| may_ask);
        let ask = ask.filter(|ask| ask.is_due_after(&outcome, now));
        self.batch.finish_read(index, outcome, answer);
        ask
    }
}

/// The part that runs a waiting operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runner {
    Quorum,
    Paxos,
    Batches,
}

/// A slot for an operation that waits for other nodes.
#[derive(Debug, Default)]
struct Pending {
    /// Responses to calls of an earlier generation are ignored.
    generation: u32,
    /// The operation's batch, and its index there.
    place: (usize, usize),
    /// `None` if the slot is free.
    runner: Option<Runner>,
    /// The view in which the operation began.
    view: ViewNumber,
}

/// The client operations that wait for other nodes, and their batches.
#[derive(Debug, Default)]
pub struct Operations {
    pub batches: Vec<Option<HeldBatch>>,
    pub batches_free: Vec<usize>,
    pending: Vec<Pending>,
    pending_free: Vec<usize>,
    view: ViewNumber,
    /// How many operations began in an earlier view.
    older: usize,
    pub finished: Vec<(Box<Batch>, ReplyTo)>,
    /// Finished ones with writes, while an owner that lacks those may still have a read lease.
    pub withheld: Vec<(Box<Batch>, ReplyTo)>,
    /// Operations to retry: those refused over a roster mismatch, and paused changes.
    refused: Vec<Call>,
    next_retry: SteadyMs,
    /// Operations that go on at the next tick, or when a reservation ends.
    pub paused: Vec<Call>,
    /// The batches whose deferred commands may start.
    pub resumable: Vec<usize>,
    /// Trace context of the current operation.
    pub context: Option<Context>,
    /// The backlog at which the current operation may still be sent.
    pub allowed: Backlog,
    /// Bytes of values buffered while waiting for other owners.
    pub collected_bytes: usize,
}

impl Operations {
    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.waiting() == 0 && self.refused.is_empty()
    }

    pub fn waiting(&self) -> usize {
        self.pending.len() - self.pending_free.len()
    }

    /// The number of the present view.
    #[inline]
    pub fn view(&self) -> ViewNumber {
        self.view
    }

    pub fn begin_view(&mut self) -> ViewNumber {
        (self.view, self.older) = (self.view.next(), self.waiting());
        self.view
    }

    /// Whether all operations of earlier views have ended.
    pub fn is_drained(&self) -> bool {
        self.older == 0
    }

    /// All slots, free or not.
    pub fn slots(&self) -> Range<usize> {
        0..self.pending.len()
    }

    /// Defers an operation to the next retry. Roster mismatches are brief.
    pub fn wait_for_rosters(&mut self, slot: usize) {
        let call = self.call(slot);
        self.refused.push(call);
    }

    pub fn pause(&mut self, slot: usize) {
        let call = self.call(slot);
        self.paused.push(call);
    }

    /// Takes the deferred calls, if their retry is due.
    pub fn take_refused(&mut self, now: SteadyMs) -> Vec<Call> {
        if now < self.next_retry {
            return Vec::new();
        }
        self.next_retry = now.later(ROSTER_RETRY_MS);
        std::mem::take(&mut self.refused)
    }

    /// Takes a free slot for a batch.
    #[inline]
    pub fn batch_slot(&mut self) -> usize {
        self.batches_free.pop().unwrap_or_else(|| {
            self.batches.push(None);
            self.batches.len() - 1
        })
    }

    /// The trace context of the operation waiting for `call`.
    pub fn context_of(&self, call: Call) -> Option<Context> {
        let Call::Pending { slot, .. } = call else {
            return None;
        };
        let pending = self.pending.get(slot as usize)?;
        let (batch, index) = pending.runner.and(Some(pending.place))?;
        self.batches.get(batch)?.as_ref()?.batch.context(index)
    }

    /// The slot of the batch that still waits for the response to a call.
    #[inline]
    pub fn batch_of(&self, call: Call) -> Option<usize> {
        let Call::Pending { slot, generation } = call else {
            return None;
        };
        self.runner_of_call(slot as usize, generation)?;
        Some(self.place(slot as usize).0)
    }

    /// The batch that has a slot, or has had it until it finished in this event.
    pub fn held_or_finished(&mut self, slot: usize) -> Option<&mut Batch> {
        let mut finished = self.finished.iter_mut().map(|(batch, _)| &mut **batch);
        let held = self.batches[slot].as_mut().map(|it| &mut *it.batch);
        finished.find(|batch| batch.held_in == slot).or(held)
    }

    /// Puts an operation into the next free slot, and returns that.
    pub fn wait(&mut self, place: (usize, usize), runner: Runner) -> usize {
        let slot = self.next_slot();
        self.pending_free.pop();
        let pending = &mut self.pending[slot];
        debug_assert!(pending.runner.is_none(), "a slot has one operation");
        (pending.place, pending.runner) = (place, Some(runner));
        pending.view = self.view;
        slot
    }

    /// Gives a waiting operation to another part.
    pub fn hand_to(&mut self, slot: usize, runner: Runner) {
        debug_assert!(self.runner(slot).is_some(), "the operation has ended");
        self.pending[slot].runner = Some(runner);
    }

    /// Frees a slot, so late responses to it are ignored. Returns its operation's batch and index.
    pub fn release(&mut self, slot: usize) -> Option<(usize, usize)> {
        self.renew_call(slot);
        self.pending[slot].runner.take()?;
        self.older -= usize::from(self.pending[slot].view != self.view);
        self.pending_free.push(slot);
        Some(self.place(slot))
    }

    /// The batch of a slot's operation, and its index there.
    #[inline]
    pub fn place(&self, slot: usize) -> (usize, usize) {
        self.pending[slot].place
    }

    /// Sets the outcome of a slot's operation, which its batch still waits for.
    #[inline]
    pub fn set_outcome(&mut self, slot: usize, outcome: Outcome<ValueView<'_>>) {
        let (batch, index) = self.place(slot);
        if let Some(held) = &mut self.batches[batch] {
            held.batch.finish(index, outcome);
        }
    }

    /// `None` if the slot is free.
    pub fn runner(&self, slot: usize) -> Option<Runner> {
        self.pending[slot].runner
    }

    /// The part that still waits for the response to a call.
    #[inline]
    pub fn runner_of_call(&self, slot: usize, generation: u32) -> Option<Runner> {
        let pending = &self.pending[slot];
        pending.runner.filter(|_| pending.generation == generation)
    }

    /// The slot that [`Operations::wait`] will use next.
    pub fn next_slot(&mut self) -> usize {
        if self.pending_free.is_empty() {
            self.pending.push(Pending::default());
            self.pending_free.push(self.pending.len() - 1);
        }
        self.pending_free[self.pending_free.len() - 1]
    }

    pub fn next_call(&mut self) -> Call {
        let slot = self.next_slot();
        self.call(slot)
    }

    /// Ignores the responses to anything pushed under [`Operations::next_call`].
    pub fn abandon_call(&mut self) {
        let slot = self.next_slot();
        self.renew_call(slot);
    }

    /// Ignores the responses to a slot's earlier calls. Returns the call to use from now on.
    pub fn renew_call(&mut self, slot: usize) -> Call {
        self.pending[slot].generation = self.pending[slot].generation.wrapping_add(1);
        self.call(slot)
    }

    pub fn call(&self, slot: usize) -> Call {
        Call::Pending {
            slot: slot as u32,
            generation: self.pending[slot].generation,
        }
    }

    /// Counts one operation as complete, and finishes the batch after the last.
    pub fn count_completed(&mut self, slot: usize) {
        let Some(held) = &mut self.batches[slot] else {
            return;
        };
        held.open -= 1;
        if held.open > 0 {
            return;
        }
        held.finish_overwritten();
        if !held.deferred.is_empty() || !held.sharing.is_empty() {
            self.resumable.push(slot);
        } else if let Some(held) = self.batches[slot].take() {
            self.batches_free.push(slot);
            self.finished
                .extend(held.reply_to.map(|to| (held.batch, to)));
        }
    }
}

/// The outcome of a read of the local store.
#[inline]
pub fn found(item: Option<ItemView<'_>>) -> Outcome<ValueView<'_>> {
    item.map_or(Outcome::Missing, |item| Outcome::Found(item.into()))
}
