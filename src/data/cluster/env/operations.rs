//! The life of a client's operation: its start, its slot while it waits for other nodes, its
//! retries and its outcome.

use super::changes::ChangeWork;
use super::forward::ForwardWork;
use super::leases::LeaseWork;
use super::reads::CollectWork;
use super::spread::SpreadWork;
use super::writes::WriteWork;
use super::{Call, Coordinator, found};
use crate::clock::{SteadyMs, UnixMs};
use crate::commands::{Action, Batch, Command, Consistency, LeaseAsk, Outcome, ReplyTo};
use crate::hash::KeyHash;
use crate::store::{PREFETCHED_MAX, ValueView};
use crate::trace_context::Context;

/// Retry interval for operations that wait for owners to agree on the roster.
const ROSTER_RETRY_MS: u64 = 50;

#[derive(Debug)]
pub(super) struct HeldBatch {
    pub(super) batch: Box<Batch>,
    /// `None` if this core started the operation itself.
    pub(super) reply_to: Option<ReplyTo>,
    pub(super) open: usize,
}

impl HeldBatch {
    /// Records an operation's outcome. Returns the lease to request next, if any.
    pub(super) fn finish(
        &mut self,
        index: usize,
        outcome: Outcome<ValueView<'_>>,
        may_ask: bool,
        now: UnixMs,
    ) -> Option<LeaseAsk> {
        let ask = self.batch.lease_ask(index).filter(|_| may_ask);
        let ask = ask.filter(|ask| ask.is_due_after(&outcome, now));
        self.batch.finish(index, outcome);
        ask
    }
}

/// A slot for an operation that waits for other nodes.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Responses to calls of an earlier generation are ignored.
    pub(super) generation: u32,
    /// The operation's batch, and its index there.
    pub(super) place: (usize, usize),
    pub(super) work: Work,
}

#[derive(Debug, Default)]
pub(super) enum Work {
    /// The slot is free, or its work is taken out for a moment.
    #[default]
    Vacant,
    Write(WriteWork),
    Collect(CollectWork),
    Forward(ForwardWork),
    Change(Box<ChangeWork>),
    Lease(LeaseWork),
    Spread(SpreadWork),
}

/// The client operations that wait for other nodes, and their batches.
#[derive(Debug, Default)]
pub(super) struct Operations {
    pub(super) batches: Vec<Option<HeldBatch>>,
    batches_free: Vec<usize>,
    pub(super) pending: Vec<Pending>,
    pending_free: Vec<usize>,
    finished: Vec<(Box<Batch>, ReplyTo)>,
    /// Operations to retry: those refused over a roster mismatch, and paused changes.
    refused: Vec<Call>,
    next_retry: SteadyMs,
    /// Trace context of the current operation.
    pub(super) context: Option<Context>,
}

impl Operations {
    /// Whether nothing waits.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.len() == self.pending_free.len() && self.refused.is_empty()
    }

    /// Defers an operation to the next retry. Roster mismatches are brief.
    pub(super) fn wait_for_rosters(&mut self, slot: usize) {
        let call = self.call(slot);
        self.refused.push(call);
    }

    /// Takes a free slot for a batch.
    #[inline]
    pub(super) fn batch_slot(&mut self) -> usize {
        self.batches_free.pop().unwrap_or_else(|| {
            self.batches.push(None);
            self.batches.len() - 1
        })
    }

    /// The trace context of the operation waiting for `call`.
    pub(super) fn context_of(&self, call: Call) -> Option<Context> {
        let Call::Pending { slot, .. } = call else {
            return None;
        };
        let (batch, index) = match self.pending.get(slot as usize)? {
            pending if matches!(pending.work, Work::Vacant) => return None,
            pending => pending.place,
        };
        self.batches.get(batch)?.as_ref()?.batch.context(index)
    }

    pub(super) fn wait(&mut self, place: (usize, usize), work: Work) {
        let slot = self.next_slot();
        self.pending_free.pop();
        let pending = &mut self.pending[slot];
        (pending.place, pending.work) = (place, work);
    }

    /// The slot that [`Operations::wait`] will use next.
    pub(super) fn next_slot(&mut self) -> usize {
        if self.pending_free.is_empty() {
            self.pending.push(Pending::default());
            self.pending_free.push(self.pending.len() - 1);
        }
        self.pending_free[self.pending_free.len() - 1]
    }

    pub(super) fn next_call(&mut self) -> Call {
        let slot = self.next_slot();
        self.call(slot)
    }

    /// Ignores the responses to anything pushed under [`Operations::next_call`].
    pub(super) fn abandon_call(&mut self) {
        let slot = self.next_slot();
        self.renew_call(slot);
    }

    /// Ignores the responses to a slot's earlier calls. Returns the call to use from now on.
    pub(super) fn renew_call(&mut self, slot: usize) -> Call {
        self.pending[slot].generation = self.pending[slot].generation.wrapping_add(1);
        self.call(slot)
    }

    pub(super) fn call(&self, slot: usize) -> Call {
        Call::Pending {
            slot: slot as u32,
            generation: self.pending[slot].generation,
        }
    }

    /// Counts one operation as complete, and finishes the batch after the last.
    pub(super) fn count_completed(&mut self, slot: usize) {
        let Some(held) = &mut self.batches[slot] else {
            return;
        };
        held.open -= 1;
        if held.open == 0
            && let Some(held) = self.batches[slot].take()
        {
            self.batches_free.push(slot);
            self.finished
                .extend(held.reply_to.map(|to| (held.batch, to)));
        }
    }
}

impl Coordinator {
    /// The number of operations waiting for other nodes.
    pub fn waiting(&self) -> usize {
        self.operations.pending.len() - self.operations.pending_free.len()
    }

    /// Restarts pending operations after a roster change. Earlier responses no longer count.
    pub(super) fn restart_all(&mut self, now: UnixMs) {
        for slot in 0..self.operations.pending.len() {
            self.restart(slot, false, now);
        }
    }

    /// `waits` is true if [`Operations::wait_for_rosters`] deferred the operation.
    fn restart(&mut self, slot: usize, waits: bool, now: UnixMs) {
        match self.operations.pending[slot].work {
            Work::Write(_) => self.send_write_again(slot, now),
            Work::Collect(_) => self.collect_again(slot, now),
            Work::Change(_) => self.restart_change(slot, waits),
            Work::Forward(_) | Work::Lease(_) | Work::Spread(_) | Work::Vacant => return,
        }
        self.counters.roster_retries += 1;
    }

    pub(super) fn retry_refused(&mut self, now: UnixMs) {
        if self.steady.now() < self.operations.next_retry {
            return;
        }
        self.operations.next_retry = self.steady.now().later(ROSTER_RETRY_MS);
        for call in std::mem::take(&mut self.operations.refused) {
            if let Call::Pending { slot, generation } = call
                && self.operations.pending[slot as usize].generation == generation
            {
                self.restart(slot as usize, true, now);
            }
        }
    }

    /// The retry deadline for an operation that starts now.
    pub(super) fn patience(&self) -> SteadyMs {
        self.steady.now().later(self.config.patience_ms)
    }

    /// Starts every operation of a batch. Returns the batch if none needs another node; otherwise
    /// [`Coordinator::take_finished`] returns it later.
    pub fn run(
        &mut self,
        mut batch: Box<Batch>,
        reply_to: ReplyTo,
        now: UnixMs,
    ) -> Option<Box<Batch>> {
        // The frames that this batch causes are timed from now.
        self.steady.advance(now);
        let slot = self.operations.batch_slot();
        let mut open = 0;
        for index in 0..batch.len() {
            if index.is_multiple_of(PREFETCHED_MAX) && index + 1 < batch.len() {
                let mut hashes = [KeyHash(0); PREFETCHED_MAX];
                let count = batch.hashes_from(index, &mut hashes);
                self.local.shard().prefetch(&hashes[..count]);
                self.promises().prefetch(&hashes[..count]);
            }
            self.operations.context = batch.context(index);
            match self.start(batch.command(index), (slot, index), now) {
                Some(outcome) => {
                    batch.finish(index, outcome);
                    self.lend(&mut batch, index, now);
                }
                None => {
                    batch.forwarded(index);
                    open += 1;
                }
            }
        }
        self.operations.context = None;
        if open == 0 {
            self.operations.batches_free.push(slot);
            return Some(batch);
        }
        self.operations.batches[slot] = Some(HeldBatch {
            batch,
            reply_to: Some(reply_to),
            open,
        });
        self.go_on_with_changes(now);
        None
    }

    /// Takes the completed batches.
    pub fn take_finished(&mut self, into: &mut Vec<(Box<Batch>, ReplyTo)>) {
        into.append(&mut self.operations.finished);
    }

    fn start(
        &mut self,
        command: Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        if !self.view.joined() {
            return Some(Outcome::Joining);
        }
        let partition = command.hash.partition();
        let changes = matches!(command.action, Action::Change(..));
        if self.view.fenced() && (changes || command.consistency != Consistency::One) {
            self.counters.fenced += 1;
            let owners = self.view.owners(partition).len();
            let needed = command.consistency.needed(owners);
            return Some(Outcome::TooFewOwners { reached: 0, needed });
        }
        match command.action {
            Action::Get => self.start_read(&command, place, now),
            Action::Lease(ask) => self.start_lease(&command, ask, place, now),
            Action::Put { .. } | Action::Delete => self.start_write(&command, place, now),
            Action::Change(..) => self.start_change(&command, place, now),
        }
    }

    pub(super) fn start_read(
        &mut self,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        let partition = command.hash.partition();
        match command.consistency {
            level if self.answers_alone(partition, level) => {
                Some(found(self.local.get(command.hash, command.key, now)))
            }
            Consistency::One => self.start_forward(command, place, now),
            Consistency::Linearizable => self.start_change(command, place, now),
            Consistency::Quorum | Consistency::All => self.start_collect(command, place, now),
        }
    }

    /// Takes a batch out of `self`, so `act` can borrow both.
    pub(super) fn with_batch<R>(
        &mut self,
        slot: usize,
        act: impl FnOnce(&mut Self, &mut Batch) -> R,
    ) -> Option<R> {
        let mut held = self.operations.batches[slot].take()?;
        let result = act(self, &mut held.batch);
        self.operations.batches[slot] = Some(held);
        Some(result)
    }

    pub(super) fn finish(&mut self, slot: usize, outcome: Outcome<ValueView<'_>>) {
        let may_ask = self.may_ask(slot);
        if let Some(place) = self.release(slot) {
            let now = self.steady.told();
            let ask = self.operations.batches[place.0]
                .as_mut()
                .and_then(|held| held.finish(place.1, outcome, may_ask, now));
            self.complete_or_ask_lease(place, ask);
        }
    }

    /// Whether the operation may still request a lease.
    fn may_ask(&self, slot: usize) -> bool {
        !matches!(self.operations.pending[slot].work, Work::Lease(_))
    }

    fn complete_or_ask_lease(&mut self, place: (usize, usize), ask: Option<LeaseAsk>) {
        match ask {
            None => self.operations.count_completed(place.0),
            Some(ask) => self.ask_after_read(place, ask),
        }
    }

    /// Like [`Coordinator::finish`], reading the outcome from the local store.
    pub(super) fn finish_from_local(&mut self, slot: usize, now: UnixMs) {
        let may_ask = self.may_ask(slot);
        if let Some(place) = self.release(slot) {
            let mut ask = None;
            if let Some(held) = &mut self.operations.batches[place.0] {
                let command = held.batch.command(place.1);
                let outcome = found(self.local.get(command.hash, command.key, now));
                ask = held.finish(place.1, outcome, may_ask, now);
            }
            self.complete_or_ask_lease(place, ask);
        }
    }

    /// Frees a slot, so late responses to it are ignored. Returns its operation's batch and index.
    pub(super) fn release(&mut self, slot: usize) -> Option<(usize, usize)> {
        self.operations.renew_call(slot);
        match std::mem::take(&mut self.operations.pending[slot].work) {
            Work::Vacant => return None,
            Work::Collect(work) => self.reads.collected_bytes -= work.best_bytes(),
            Work::Change(work) => self.change_released(work),
            Work::Write(_) | Work::Forward(_) | Work::Lease(_) | Work::Spread(_) => {}
        }
        self.operations.pending_free.push(slot);
        Some(self.operations.pending[slot].place)
    }
}
