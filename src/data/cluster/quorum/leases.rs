//! Reads that also request a lease to recompute a missing or stale value. See
//! [`crate::cluster::leases`] for which core is the grantor.
//!
//! ```text
//!  at ONE ─┬─ this core has a fresh value ───► found
//!          └─ else ──────────────────────────► ask the grantor for its value and the lease
//!
//!  above ONE ─ normal read ────┬─ fresh ─────► found
//!                              └─ else ──────► ask the grantor for the lease; keep the value read
//! ```
//!
//! A hit costs nothing extra, and a miss one message. If an owner fails or is behind, the next is
//! tried.

use super::Work;
use super::reads::{NOBODY, visible};
use crate::clock::{SteadyMs, UnixMs};
use crate::cluster::coordinator::Coordinator;
use crate::cluster::env::{HeldBatch, Lane, Targets, found};
use crate::cluster::leases::LeaseAnswer;
use crate::cluster::membership::State;
use crate::cluster::message::{Answer, LeaseOp, PeerOp, Refusal};
use crate::cluster::view::NodeIx;
use crate::commands::lease::{LeaseAsk, LeaseToken};
use crate::commands::{Command, Found, Outcome};
use crate::store::ValueView;

/// A read that asks for a lease.
#[derive(Debug, Default)]
pub(super) struct LeaseWork {
    /// Bitmask of the owners already tried.
    tried: u32,
    /// Whether the batch already has the result of the read.
    has_read: bool,
    /// Whether an owner was given up because it is behind.
    met_behind: bool,
    /// Whether no other owner is left, so that one that is behind must do.
    insists: bool,
    /// The owner that was asked last, and when by the `WaitClock`.
    pub(super) grantor: NodeIx,
    pub(super) since: SteadyMs,
}

/// Who grants a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Grantor {
    /// This core.
    Here,
    /// Another node, which was asked.
    There,
    /// No owner is reachable.
    Nobody,
}

impl Coordinator {
    /// Starts a read with a lease that needs no quorum.
    pub(in crate::cluster) fn start_lease(
        &mut self,
        command: &Command<'_>,
        ask: LeaseAsk,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'_>>> {
        if self.replica.is_fresh(&mut self.env, command, &ask, now) {
            return Some(found(self.env.local.get(command.hash, command.key, now)));
        }
        let mut work = LeaseWork::default();
        match self.ask_grantor(command, ask, &mut work, None) {
            Grantor::Here => Some(self.lease_here(command, ask, now)),
            Grantor::There => {
                self.env.counters.forward_get += 1;
                self.wait(place, Work::Lease(work));
                None
            }
            Grantor::Nobody => {
                self.env.counters.read_quorum_failures += 1;
                Some(NOBODY)
            }
        }
    }

    /// Reads a key locally, and grants its lease if that is due and free.
    pub(in crate::cluster) fn lease_here(
        &mut self,
        command: &Command<'_>,
        ask: LeaseAsk,
        now: UnixMs,
    ) -> Outcome<ValueView<'_>> {
        let (hash, key) = (command.hash, command.key);
        let lease = match self.env.local.ask_lease(hash, key, &ask, now) {
            LeaseAnswer::NotDue => return found(self.env.local.get(hash, key, now)),
            LeaseAnswer::Taken => None,
            LeaseAnswer::Given(token) => Some(token),
        };
        let found = self.env.local.get(hash, key, now).map(Found::from);
        Outcome::Due { lease, found }
    }

    /// Asks the next reachable owner, suspect, draining or lagging ones last. The response goes to `slot`,
    /// or by default to the next free slot.
    fn ask_grantor(
        &mut self,
        command: &Command<'_>,
        ask: LeaseAsk,
        work: &mut LeaseWork,
        slot: Option<usize>,
    ) -> Grantor {
        let partition = command.hash.partition();
        let slot = slot.unwrap_or_else(|| self.env.operations.next_slot());
        let call = self.env.operations.call(slot);
        let owners = Targets::of(&self.env.view, partition);
        for is_preferred in [true, false] {
            for (bit, owner) in owners.among(owners.reading & !work.tried) {
                if self.is_preferred_grantor(owner) != is_preferred {
                    continue;
                }
                work.tried |= bit;
                let op = PeerOp::Lease(LeaseOp {
                    key: command.key,
                    value: !work.has_read,
                    ask,
                    unless_behind: is_preferred && !work.insists,
                });
                if owner == self.env.view.me() {
                    // A node that came back empty does not know whether the key has a value.
                    if self.replica.holds(partition) {
                        return Grantor::Here;
                    }
                } else if self.env.push(owner, Lane::Data, call, &op) {
                    (work.grantor, work.since) = (owner, self.env.peers.wait_clock.now());
                    return Grantor::There;
                }
            }
        }
        if work.met_behind && !work.insists {
            (work.tried, work.insists) = (0, true);
            return self.ask_grantor(command, ask, work, Some(slot));
        }
        Grantor::Nobody
    }

    fn is_preferred_grantor(&self, owner: NodeIx) -> bool {
        let node = self.env.view.node(owner);
        node.is_some_and(|node| node.state == State::Alive && !node.draining)
            && self.replica.may_lead(&self.env, owner)
    }

    /// Asks the next owner if the one that a slot waits for has been left behind.
    pub(super) fn pass_over_grantor(&mut self, slot: usize, now: UnixMs) {
        let (place, work) = (self.env.operations.place(slot), &self.quorum.work[slot]);
        let (Work::Lease(work), Some(held)) = (work, &self.env.operations.batches[place.0]) else {
            return;
        };
        let owners = Targets::of(&self.env.view, held.batch.command(place.1).hash.partition());
        // Asked again, the same owner would say that the lease is taken: by the abandoned request.
        let has_other = (owners.among(owners.reading & !work.tried))
            .any(|(_, owner)| self.is_preferred_grantor(owner));
        if self.env.waits_for(work.grantor) || !has_other {
            return;
        }
        if let Work::Lease(work) = &mut self.quorum.work[slot] {
            work.met_behind = true;
        }
        self.env.operations.renew_call(slot);
        self.lease_failed(slot, now);
    }

    /// Requests the lease after a read found the value missing or stale.
    pub(super) fn ask_after_read(&mut self, (batch, index): (usize, usize), ask: LeaseAsk) {
        let now = self.env.steady.told();
        let mut work = LeaseWork {
            has_read: true,
            ..LeaseWork::default()
        };
        let Some(mut held) = self.env.operations.batches[batch].take() else {
            return;
        };
        self.env.operations.context = held.batch.context(index);
        let command = held.batch.command(index);
        let grantor = self.ask_grantor(&command, ask, &mut work, None);
        self.env.operations.context = None;
        if grantor == Grantor::Here {
            let lease = self.lease_after_read(&command, ask, now);
            held.batch.set_due(index, lease);
        }
        self.env.operations.batches[batch] = Some(held);
        match grantor {
            Grantor::There => self.wait((batch, index), Work::Lease(work)),
            _ => self.env.operations.count_completed(batch),
        }
    }

    /// Requests the lease locally after a quorum found the value missing or stale. A fresh local
    /// value must be a very recent write: the reader gets no lease and finds the value on retry.
    fn lease_after_read(
        &mut self,
        command: &Command<'_>,
        ask: LeaseAsk,
        now: UnixMs,
    ) -> Option<LeaseToken> {
        match self
            .env
            .local
            .ask_lease(command.hash, command.key, &ask, now)
        {
            LeaseAnswer::Given(token) => Some(token),
            LeaseAnswer::NotDue | LeaseAnswer::Taken => None,
        }
    }

    pub(in crate::cluster) fn lease_answered(
        &mut self,
        slot: usize,
        answer: &Answer<'_>,
        now: UnixMs,
    ) {
        let Work::Lease(work) = &mut self.quorum.work[slot] else {
            return;
        };
        work.met_behind |= *answer == Answer::Refused(Refusal::Behind);
        let held = match answer {
            Answer::Due { held, .. } | Answer::Read { held, .. } => *held,
            _ => None,
        };
        if held.is_some_and(|held| !held.version.is_credible(now)) {
            self.env.counters.versions_refused += 1;
            return self.lease_failed(slot, now);
        }
        match *answer {
            Answer::Due { lease, .. } if work.has_read => self.finish_read(slot, lease),
            Answer::Due { lease, held } => {
                let found = held.and_then(|held| visible(&held, now));
                self.finish(slot, Outcome::Due { lease, found });
            }
            // The owner has a fresh value by now.
            Answer::Read { holding: true, .. } if work.has_read => self.finish_read(slot, None),
            Answer::Read {
                holding: true,
                held,
            } => {
                let found = held.and_then(|held| visible(&held, now));
                self.finish(slot, found.map_or(Outcome::Missing, Outcome::Found));
            }
            _ => self.lease_failed(slot, now),
        }
    }

    /// Tries the next owner after one failed or could not answer.
    pub(in crate::cluster) fn lease_failed(&mut self, slot: usize, now: UnixMs) {
        let Work::Lease(work) = &mut self.quorum.work[slot] else {
            return;
        };
        let mut work = std::mem::take(work);
        let (batch, index) = self.env.operations.place(slot);
        let has_read = work.has_read;
        let mut held = self.env.operations.batches[batch].take();
        let grantor = held.as_mut().and_then(|HeldBatch { batch, .. }| {
            let ask = batch.lease_ask(index)?;
            let command = batch.command(index);
            let grantor = self.ask_grantor(&command, ask, &mut work, Some(slot));
            match grantor {
                Grantor::Here if has_read => {
                    let lease = self.lease_after_read(&command, ask, now);
                    batch.set_due(index, lease);
                }
                Grantor::Here => {
                    let outcome = self.lease_here(&batch.command(index), ask, now);
                    batch.finish(index, outcome);
                }
                Grantor::Nobody if !has_read => {
                    self.env.counters.read_quorum_failures += 1;
                    batch.finish(index, NOBODY);
                }
                _ => {}
            }
            Some(grantor)
        });
        self.env.operations.batches[batch] = held;
        if grantor == Some(Grantor::There) {
            self.quorum.work[slot] = Work::Lease(work);
            return;
        }
        if self.release(slot).is_some() {
            self.env.operations.count_completed(batch);
        }
    }

    /// Ends a read whose value is in the batch.
    fn finish_read(&mut self, slot: usize, lease: Option<LeaseToken>) {
        if let Some((batch, index)) = self.release(slot) {
            if let Some(held) = &mut self.env.operations.batches[batch] {
                held.batch.set_due(index, lease);
            }
            self.env.operations.count_completed(batch);
        }
    }
}
