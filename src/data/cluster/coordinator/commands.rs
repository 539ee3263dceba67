//! Starts clients' commands, each in the part that runs it.

use super::Coordinator;
use super::order::{Admission, overtakes};
use crate::branches::{Branch, reached};
use crate::clock::UnixMs;
use crate::cluster::env::{HeldBatch, found};
use crate::cluster::outbox::Backlog;
use crate::cluster::quorum::leases::lease_here;
use crate::cluster::replica::Here;
use crate::commands::Change;
use crate::commands::{Action, Batch, Command, Consistency, Outcome, ReplyTo};
use crate::hash::KeyHash;
use crate::store::{PREFETCHED_MAX, ValueView};

impl Coordinator {
    /// The number of operations waiting for other nodes.
    pub fn waiting(&self) -> usize {
        self.env.operations.waiting()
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
        self.env.steady.advance(now);
        self.take_waypoints(&mut batch, now);
        let slot = self.env.operations.batch_slot();
        let all = 0..batch.len();
        let mut held = HeldBatch::new(batch, Some(reply_to), 0);
        self.start_each(&mut held, slot, all, now);
        if held.open == 0 {
            self.env.operations.batches_free.push(slot);
            self.send_back(&mut held.batch);
            return Some(held.batch);
        }
        held.batch.held_in = slot;
        self.last_event.set_batch(slot);
        self.env.operations.batches[slot] = Some(held);
        self.run_ready(now);
        None
    }

    /// The [room](crate::store::Shard::room_for) that a batch's plain writes need. 0 if it has a change, which
    /// later requests of its connection may be following.
    pub fn room_for_batch(&self, batch: &Batch) -> usize {
        let room = |command: Command<'_>| match &command.action {
            Action::Put { value, .. } => {
                Some(self.room_for(command.hash, command.key, value.bytes().len()))
            }
            Action::Change(..) => None,
            _ => Some(0),
        };
        (0..batch.len())
            .map(|index| room(batch.command(index)))
            .sum::<Option<_>>()
            .unwrap_or(0)
    }

    pub(super) fn room_for(&self, hash: KeyHash, key: &[u8], bytes: usize) -> usize {
        match self.env.is_here(hash.partition()) && self.env.view.owns(hash.partition()) {
            true => self.env.local.shard().room_for(hash, key, bytes),
            false => 0,
        }
    }

    /// Starts the commands of a batch that have waited for earlier ones on their keys.
    pub(super) fn start_deferred(&mut self, slot: usize, now: UnixMs) {
        let Some(mut held) = self.env.operations.batches[slot].take() else {
            return;
        };
        self.end_sharing(&mut held);
        let deferred = std::mem::take(&mut held.deferred);
        debug_assert!(
            held.open == 0 && deferred.is_sorted(),
            "deferred commands start in their order, after the writes before them"
        );
        // This call counts as an operation, so that it finishes the batch if no other waits.
        held.open = 1;
        self.start_each(&mut held, slot, deferred.into_iter(), now);
        self.env.operations.batches[slot] = Some(held);
        self.env.operations.count_completed(slot);
    }

    /// Concludes the commands that have shared the round trips of others. Defers those that have to start over.
    fn end_sharing(&mut self, held: &mut HeldBatch) {
        while let Some(sharing) = held.sharing.pop() {
            let (index, is_counted) = (sharing.index, sharing.is_change());
            let quorum = self.quorum_of(held.batch.command(index).hash);
            held.batch
                .end_sharing(sharing, self.env.local.origin(), quorum);
            match held.batch.outcome(index) {
                Some(_) if is_counted => {}
                Some((key, outcome)) => self.count_read(key, &outcome),
                None => held.deferred.push(index),
            }
        }
        held.deferred
            .extend((0..held.batch.len()).filter(|&it| held.batch.restart(it)));
        held.deferred.sort_unstable();
        held.deferred.dedup();
    }

    /// Counts the hit or the miss of a read that the plain write before it has answered.
    fn count_read(&mut self, key: &[u8], outcome: &Outcome<ValueView<'_>>) {
        let is_hit = matches!(outcome, Outcome::Found(_) | Outcome::Computed(_));
        if is_hit || matches!(outcome, Outcome::Missing) {
            self.env.local.shard_mut().count_read(key, is_hit);
        }
    }

    /// How many owners a change of a key needs.
    fn quorum_of(&self, hash: KeyHash) -> usize {
        Consistency::Quorum.needed(self.env.view.owners(hash.partition()).len())
    }

    /// Keeps a command behind the earlier ones on its key. Returns whether it starts now.
    #[inline(never)]
    fn admit(&mut self, held: &mut HeldBatch, index: usize, now: UnixMs) -> bool {
        let (env, command) = (&self.env, held.batch.command(index));
        let reads_locally = || {
            self.replica
                .answers_alone(env, command.hash, command.consistency, now)
        };
        let admission = self
            .order
            .admit((&held.batch, index), &command, reads_locally);
        match admission {
            Admission::Start if self.order.has_just_written(command.hash) => {
                if held.ends_plain_writes(index) {
                    let earlier = held.batch.earlier_writes(index).count();
                    self.env.local.leave_gap(earlier, now);
                }
            }
            Admission::Start => {}
            Admission::StartAsChange => {
                reached(Branch::ShareAsChange);
                held.sharing
                    .push(held.batch.make_change(index, env.config.answer_query));
            }
            Admission::ReadFromWrite(write) => {
                reached(Branch::ShareWrittenValue);
                let end_of = |expires_at| env.end_of(command.key, expires_at, now);
                held.sharing
                    .push(held.batch.read_from_write((index, write), end_of, now));
            }
            Admission::Defer => held.deferred.push(index),
        }
        matches!(admission, Admission::Start | Admission::StartAsChange)
    }

    #[inline]
    fn start_each(
        &mut self,
        held: &mut HeldBatch,
        slot: usize,
        indices: impl Iterator<Item = usize>,
        now: UnixMs,
    ) {
        let answer = self.env.config.answer_query;
        self.order.clear();
        self.env.operations.allowed = match held.batch.is_small() {
            true => Backlog::Long,
            false => Backlog::Short,
        };
        for index in indices {
            let batch = &*held.batch;
            if index.is_multiple_of(PREFETCHED_MAX) && index + 1 < batch.len() {
                let mut hashes = [KeyHash(0); PREFETCHED_MAX];
                let count = batch.hashes_from(index, &mut hashes);
                match batch.is_plain_read(index) {
                    true => self.env.local.shard().contents().prefetch(&hashes[..count]),
                    false => self
                        .replica
                        .prefetch_for_writes(&self.env, &hashes[..count]),
                }
            }
            if batch.is_finished(index)
                || held.batch.gives_way(index)
                || self.order.may_wait(|| held.batch.hash(index)) && !self.admit(held, index, now)
            {
                continue;
            }
            let batch = &mut *held.batch;
            debug_assert!(
                !overtakes(batch, index, &held.deferred),
                "it would overtake a command on its key"
            );
            let command = batch.command(index);
            let delayed = self.env.counters.writes_delayed;
            self.env.operations.context = batch.context(index);
            match self.start(&command, (slot, index), now) {
                // The later commands have yet to start, so it can be repeated as an ordinary read.
                Some(Outcome::TooFewOwners { .. }) if matches!(&command.action, Action::Change(_, it) if it.inputs().read_level.is_some()) => {
                    batch.finish(index, Outcome::PutOff)
                }
                Some(outcome) => {
                    batch.finish_read(index, outcome, answer);
                    self.env.local.note_arrival(batch, index, now);
                    if batch.wants_copy(index) {
                        self.lend(batch, index, now);
                    }
                }
                None => {
                    if index + 1 < batch.len() {
                        self.order
                            .note(&command, self.env.counters.writes_delayed == delayed);
                    }
                    batch.forwarded(index);
                    held.open += 1;
                }
            }
        }
        self.env.operations.context = None;
    }

    /// Takes the completed batches.
    pub fn take_finished(&mut self, into: &mut Vec<(Box<Batch>, ReplyTo)>) {
        let (known, operations) = (into.len(), &mut self.env.operations);
        if self.env.peers.awaits_leases {
            let writes = operations
                .finished
                .extract_if(.., |it| has_quorum_write(&it.0));
            operations.withheld.extend(writes);
        }
        into.append(&mut operations.finished);
        into[known..]
            .iter_mut()
            .for_each(|(batch, _)| self.send_back(batch));
    }

    /// Every batch of a client passes here on its way back.
    #[inline]
    fn send_back(&mut self, batch: &mut Batch) {
        self.report_waypoints(batch);
        batch
            .failures()
            .for_each(|index| self.count_failure(&batch.command(index)));
    }

    #[cold]
    fn count_failure(&mut self, command: &Command<'_>) {
        let is_fenced = self.is_fenced(command, self.env.steady.told());
        let counters = &mut self.env.counters;
        let counter = match (&command.action, command.consistency) {
            _ if is_fenced => &mut counters.fenced,
            (Action::Put { .. } | Action::Delete, _) => &mut counters.write_quorum_failures,
            (Action::Change(..), _) | (_, Consistency::Linearizable) => {
                &mut counters.changes_failed
            }
            (Action::Get | Action::Query(_) | Action::Lease(_), _) => {
                &mut counters.read_quorum_failures
            }
        };
        *counter += 1;
    }

    /// Whether this node must refuse a command, because the others may have gone on without it.
    #[inline]
    fn is_fenced(&self, command: &Command<'_>, now: UnixMs) -> bool {
        let needs_quorum = || {
            matches!(&command.action, Action::Change(_, it) if !matches!(it, Change::Transaction(_)))
                || command.consistency != Consistency::One
        };
        !self.env.view.has_lease(now) || self.env.view.fenced() && needs_quorum()
    }

    fn start(
        &mut self,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        if !self.env.view.joined() {
            return Some(Outcome::Joining);
        }
        let (partition, level) = (command.hash.partition(), command.consistency);
        if self.is_fenced(command, now) {
            if level == Consistency::One && command.action.is_plain_read() {
                self.env.counters.ownerless_misses += u64::from(!command.action.reads_again());
                return Some(Outcome::Missing);
            }
            let owners = self.env.view.owners(partition).len();
            let needed = level.needed(owners);
            return Some(Outcome::TooFewOwners { reached: 0, needed });
        }
        if self.replica.key_holds().hides(command.hash)
            && command.action.reads()
            && (level != Consistency::Linearizable || self.env.view.solo())
        {
            let here = &mut Here::new(&mut self.env, &mut self.replica, now);
            return self.quorum.await_hold(here, command.hash, place);
        }
        match command.action {
            Action::Get | Action::Query(_) => self.start_read(command, place, now),
            Action::Lease(ask)
                if level == Consistency::One && !self.doubts(command.hash, now)
                    || self
                        .replica
                        .answers_alone(&self.env, command.hash, level, now) =>
            {
                self.quorum
                    .start_lease(&mut self.env, &self.replica, command, ask, place, now)
            }
            // The lease is requested when the read has ended.
            Action::Lease(ask) => match self.start_read(command, place, now)? {
                Outcome::TooFewOwners { reached, needed } => {
                    Some(Outcome::TooFewOwners { reached, needed })
                }
                // No other owner can be asked.
                _ => Some(lease_here(&mut self.env, command, ask, now)),
            },
            Action::Put { .. } | Action::Delete => {
                self.quorum
                    .start_write(&mut self.env, &mut self.replica, command, place, now)
            }
            Action::Change(_, Change::Transaction(_))
                if level == Consistency::All
                    && self.batches.start(&mut self.env, command, place, now) =>
            {
                None
            }
            Action::Change(..) => {
                self.paxos
                    .start_change(&mut self.env, &self.replica, command, place, now)
            }
        }
    }

    /// Whether this core owns a key, and has stood still or may have a write of it that will fail.
    fn doubts(&self, hash: KeyHash, now: UnixMs) -> bool {
        self.env.view.owns(hash.partition())
            && (!self.replica.stalls().is_sure(now) || self.replica.is_tentative(&self.env, hash))
    }

    #[inline(always)]
    fn start_read(
        &mut self,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        let Self {
            env,
            replica,
            quorum,
            paxos,
            ..
        } = self;
        match command.consistency {
            level if replica.answers_alone(env, command.hash, level, now) => {
                Some(found(env.local.get_for(command, now)))
            }
            _ if replica.is_tentative(env, command.hash) => {
                paxos.start_change(env, replica, command, place, now)
            }
            Consistency::One
                if env.view.owns(command.hash.partition()) && !replica.stalls().is_sure(now) =>
            {
                replica.stalls_mut().ask(env, now);
                quorum.start_collect(env, replica, command, place, now)
            }
            Consistency::One => quorum.start_forward(env, replica, command, place, now),
            Consistency::Linearizable => paxos.start_change(env, replica, command, place, now),
            Consistency::Quorum | Consistency::Unleased | Consistency::All => {
                quorum.start_collect(env, replica, command, place, now)
            }
        }
    }
}

/// Whether a batch has a write that later reads must see.
fn has_quorum_write(batch: &Batch) -> bool {
    let mut commands = (0..batch.len()).map(|index| batch.command(index));
    commands.any(|it| !it.action.reads() && it.consistency != Consistency::One)
}
