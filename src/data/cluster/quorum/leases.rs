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

use super::reads::{NOBODY, visible};
use super::{Quorum, Work};
use crate::clock::{SteadyMs, UnixMs};
use crate::cluster::env::{Env, HeldBatch, Lane, OwnerSet, Targets, found};
use crate::cluster::leases::LeaseAnswer;
use crate::cluster::membership::State;
use crate::cluster::message::{Answer, LeaseOp, PeerOp, Refusal};
use crate::cluster::replica::{Here, Replica};
use crate::cluster::view::NodeIx;
use crate::commands::lease::{LeaseAsk, LeaseToken};
use crate::commands::{Command, Found, Outcome};
use crate::store::ValueView;

/// A read that asks for a lease.
#[derive(Debug, Default)]
pub(super) struct LeaseWork {
    /// The owners already tried.
    tried: OwnerSet,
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

impl Quorum {
    /// Starts a read with a lease that needs no quorum.
    pub fn start_lease<'a>(
        &mut self,
        env: &'a mut Env,
        replica: &Replica,
        command: &Command<'_>,
        ask: LeaseAsk,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'a>>> {
        if replica.is_fresh(env, command, &ask, now) {
            return Some(found(env.local.get(command.hash, command.key, now)));
        }
        let mut work = LeaseWork::default();
        match ask_grantor(env, replica, command, ask, &mut work, None) {
            Grantor::Here => Some(lease_here(env, command, ask, now)),
            Grantor::There => {
                env.counters.forward_get += 1;
                self.wait(env, place, Work::Lease(work));
                None
            }
            Grantor::Nobody => Some(NOBODY),
        }
    }

    /// Asks the next owner if the one that a slot waits for has been left behind.
    pub(super) fn pass_over_grantor(&mut self, here: &mut Here<'_>, slot: usize) {
        let (place, work) = (here.env.operations.place(slot), &self.work[slot]);
        let (Work::Lease(work), Some(held)) = (work, &here.env.operations.batches[place.0]) else {
            return;
        };
        let owners = Targets::of(&here.env.view, held.batch.command(place.1).hash.partition());
        // Asked again, the same owner would say that the lease is taken: by the abandoned request.
        let has_other = (owners.among(owners.reading & !work.tried))
            .any(|(_, owner)| is_preferred_grantor(here.env, here.replica, owner));
        if here.env.waits_for(work.grantor) || !has_other {
            return;
        }
        if let Work::Lease(work) = &mut self.work[slot] {
            work.met_behind = true;
        }
        here.env.operations.renew_call(slot);
        self.lease_failed(here, slot);
    }

    /// Requests the lease after a read found the value missing or stale.
    pub(super) fn ask_after_read(
        &mut self,
        here: &mut Here<'_>,
        (batch, index): (usize, usize),
        ask: LeaseAsk,
    ) {
        let now = here.env.steady.told();
        let mut work = LeaseWork {
            has_read: true,
            ..LeaseWork::default()
        };
        let Some(mut held) = here.env.operations.batches[batch].take() else {
            return;
        };
        here.env.operations.context = held.batch.context(index);
        let command = held.batch.command(index);
        let grantor = ask_grantor(here.env, here.replica, &command, ask, &mut work, None);
        here.env.operations.context = None;
        if grantor == Grantor::Here {
            let lease = lease_after_read(here.env, &command, ask, now);
            held.batch.set_due(index, lease);
        }
        here.env.operations.batches[batch] = Some(held);
        match grantor {
            Grantor::There => {
                self.wait(here.env, (batch, index), Work::Lease(work));
            }
            _ => here.env.operations.count_completed(batch),
        }
    }

    pub fn lease_answered(&mut self, here: &mut Here<'_>, slot: usize, answer: &Answer<'_>) {
        let Work::Lease(work) = &mut self.work[slot] else {
            return;
        };
        work.met_behind |= *answer == Answer::Refused(Refusal::Behind);
        let held = match answer {
            Answer::Due { held, .. } | Answer::Read { held, .. } => *held,
            _ => None,
        };
        if held.is_some_and(|held| !held.version.is_credible(here.now)) {
            here.env.counters.versions_refused += 1;
            return self.lease_failed(here, slot);
        }
        match *answer {
            Answer::Due { lease, .. } if work.has_read => self.finish_read(here.env, slot, lease),
            Answer::Due { lease, held } => {
                let found = held.and_then(|held| visible(&held, here.now));
                self.finish(here, slot, Outcome::Due { lease, found });
            }
            // The owner has a fresh value by now.
            Answer::Read { holding: true, .. } if work.has_read => {
                self.finish_read(here.env, slot, None)
            }
            Answer::Read {
                holding: true,
                held,
                ..
            } => {
                let found = held.and_then(|held| visible(&held, here.now));
                self.finish(here, slot, found.map_or(Outcome::Missing, Outcome::Found));
            }
            _ if self.heed_doubt(here, slot, answer) => {}
            _ => self.lease_failed(here, slot),
        }
    }

    /// Tries the next owner after one failed or could not answer.
    pub fn lease_failed(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Lease(work) = &mut self.work[slot] else {
            return;
        };
        let mut work = std::mem::take(work);
        let (batch, index) = here.env.operations.place(slot);
        let has_read = work.has_read;
        let mut held = here.env.operations.batches[batch].take();
        let grantor = held.as_mut().and_then(|HeldBatch { batch, .. }| {
            let ask = batch.lease_ask(index)?;
            let command = batch.command(index);
            let grantor = ask_grantor(here.env, here.replica, &command, ask, &mut work, Some(slot));
            match grantor {
                Grantor::Here if has_read => {
                    let lease = lease_after_read(here.env, &command, ask, here.now);
                    batch.set_due(index, lease);
                }
                Grantor::Here => {
                    let outcome = lease_here(here.env, &batch.command(index), ask, here.now);
                    batch.finish(index, outcome);
                }
                Grantor::Nobody if !has_read => {
                    batch.finish(index, NOBODY);
                }
                _ => {}
            }
            Some(grantor)
        });
        here.env.operations.batches[batch] = held;
        if grantor == Some(Grantor::There) {
            self.work[slot] = Work::Lease(work);
            return;
        }
        if self.release(here.env, slot).is_some() {
            here.env.operations.count_completed(batch);
        }
    }

    /// Ends a read whose value is in the batch.
    fn finish_read(&mut self, env: &mut Env, slot: usize, lease: Option<LeaseToken>) {
        if let Some((batch, index)) = self.release(env, slot) {
            if let Some(held) = &mut env.operations.batches[batch] {
                held.batch.set_due(index, lease);
            }
            env.operations.count_completed(batch);
        }
    }
}

/// Reads a key locally, and grants its lease if that is due and free.
pub fn lease_here<'a>(
    env: &'a mut Env,
    command: &Command<'_>,
    ask: LeaseAsk,
    now: UnixMs,
) -> Outcome<ValueView<'a>> {
    let (hash, key) = (command.hash, command.key);
    let lease = match env.local.ask_lease(hash, key, &ask, now) {
        LeaseAnswer::NotDue => return found(env.local.get(hash, key, now)),
        LeaseAnswer::Taken => None,
        LeaseAnswer::Given(token) => Some(token),
    };
    let found = env.local.get(hash, key, now).map(Found::from);
    Outcome::Due { lease, found }
}

/// Asks the next reachable owner, suspect, draining or lagging ones last. The response goes to `slot`,
/// or by default to the next free slot.
fn ask_grantor(
    env: &mut Env,
    replica: &Replica,
    command: &Command<'_>,
    ask: LeaseAsk,
    work: &mut LeaseWork,
    slot: Option<usize>,
) -> Grantor {
    let partition = command.hash.partition();
    let slot = slot.unwrap_or_else(|| env.operations.next_slot());
    let call = env.operations.call(slot);
    let owners = Targets::of(&env.view, partition);
    for is_preferred in [true, false] {
        for (bit, owner) in owners.among(owners.reading & !work.tried) {
            if is_preferred_grantor(env, replica, owner) != is_preferred {
                continue;
            }
            work.tried |= bit;
            let op = PeerOp::Lease(LeaseOp {
                key: command.key,
                value: !work.has_read,
                ask,
                unless_behind: is_preferred && !work.insists,
            });
            if owner == env.view.me() {
                // A node that came back empty does not know whether the key has a value.
                if replica.holds(partition) {
                    return Grantor::Here;
                }
            } else if env.push(owner, Lane::Data, call, &op) {
                (work.grantor, work.since) = (owner, env.peers.wait_clock.now());
                return Grantor::There;
            }
        }
    }
    if work.met_behind && !work.insists {
        (work.tried, work.insists) = (OwnerSet::NONE, true);
        return ask_grantor(env, replica, command, ask, work, Some(slot));
    }
    Grantor::Nobody
}

fn is_preferred_grantor(env: &Env, replica: &Replica, owner: NodeIx) -> bool {
    let node = env.view.node(owner);
    node.is_some_and(|node| node.state == State::Alive && !node.draining)
        && replica.may_lead(env, owner)
}

/// Requests the lease locally after a quorum found the value missing or stale. A fresh local
/// value must be a very recent write: the reader gets no lease and finds the value on retry.
fn lease_after_read(
    env: &mut Env,
    command: &Command<'_>,
    ask: LeaseAsk,
    now: UnixMs,
) -> Option<LeaseToken> {
    match env.local.ask_lease(command.hash, command.key, &ask, now) {
        LeaseAnswer::Given(token) => Some(token),
        LeaseAnswer::NotDue | LeaseAnswer::Taken => None,
    }
}
