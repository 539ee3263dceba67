//! Reads at QUORUM and ALL. The coordinator compares that many responses, returns the newest and
//! repairs outdated owners. Responses from owners that are still catching up do not count.
//!
//! A read at ONE also comes here if every owner that it reached is behind, or one has stood still. It then settles for
//! fewer responses if it must.
//!
//! A read goes to a vote if it meets a conditional write that may yet fail: a tentative one, or a recent one of a minority.

use std::mem::replace;

use super::{Quorum, Work};
use crate::clock::{Origin, SteadyMs, UnixMs};
use crate::cluster::env::{
    Best, BestBody, COLLECTED_BYTES_MAX, Call, Env, Lane, Link, PeerAnswer, Stamp, Targets, found,
    is_ballot,
};
use crate::cluster::message::{Answer, Held, HeldBody, PeerOp, QueryOp, Refusal, WriteOp};
use crate::cluster::replica::{Here, Replica};
use crate::cluster::view::NodeIx;
use crate::commands::{Action, Command, Consistency, Found, Outcome};
use crate::mutation::{Mutation, planted};
use crate::store::{Age, Arrival, Attributes, Heat, LONG_AGO, ValueView};

/// The outcome of a read that needs one owner and reaches none.
pub(super) const NOBODY: Outcome<ValueView<'static>> = Outcome::TooFewOwners {
    reached: 0,
    needed: 1,
};

/// A read that compares the answers of several owners.
#[derive(Debug, Default)]
pub(super) struct CollectWork {
    needed: usize,
    /// How many owners are a quorum, whatever the level.
    majority: usize,
    /// Owners that answered and hold the partition's data.
    got: usize,
    /// Whether one owner may yet count without the data: see [`Targets::suffice`].
    spares_holder: bool,
    /// Owners that have yet to answer.
    open: usize,
    best: Option<Best>,
    /// The latest time at which the owner that has reported `best` has stored it.
    stored_by: UnixMs,
    /// The stamp that each responding owner reported.
    seen: Vec<(NodeIx, Option<Stamp>)>,
    /// Whether an owner reported a kept value.
    has_kept: bool,
    /// Whether the read is at ONE, so that any answer will do if there is no quorum.
    is_lenient: bool,
    /// Whether it would be, with the read lease.
    is_unleased: bool,
    /// Whether enough have answered and only the value is missing.
    fetching: bool,
    /// Whether a fetch has failed. The first may always be repeated, because a timeout uses up all of `patience`.
    has_failed_fetch: bool,
    /// Whether a responding owner uses a different roster.
    refused: bool,
    /// Deadline for retries after a roster mismatch or a failed fetch.
    patience: SteadyMs,
}

impl CollectWork {
    fn count(&mut self, holding: bool) {
        let counts = holding || std::mem::take(&mut self.spares_holder);
        self.got += usize::from(counts || planted(Mutation::TrustEmptyReplicas));
    }

    /// Whether the newest item is a conditional write that may yet fail, and there are enough owners for a vote.
    fn needs_vote(&self, here: &Here<'_>, command: &Command<'_>, best: &Best) -> bool {
        let (env, newest) = (&*here.env, best.stamp());
        let reports = || self.seen.iter().filter(|it| it.1 == Some(newest)).count();
        let is_recent = is_ballot(newest) && !env.is_late(newest.0, here.now);
        // The read would return what this core has accepted since.
        let is_overtaken = matches!(best.body, BestBody::Local)
            && here.replica.is_tentative(env, command.hash)
            && local_stamp(env, command) > Some(newest);
        (is_recent && reports() < self.majority || is_overtaken)
            && self.got >= self.majority
            && !planted(Mutation::ReadMinorityBallot)
    }

    /// Whether it may yet do without a quorum. An idle node has let its lease end.
    fn awaits_lease(&self, env: &Env) -> bool {
        self.is_unleased && env.expects_read_lease()
    }

    /// Size of the buffered value.
    pub(super) fn best_bytes(&self) -> usize {
        self.best.as_ref().map_or(0, Best::bytes)
    }
}

impl Quorum {
    pub(super) fn unreached(
        &mut self,
        here: &mut Here<'_>,
        slot: usize,
        reached: usize,
        needed: usize,
    ) {
        self.finish(here, slot, Outcome::TooFewOwners { reached, needed });
    }

    pub fn start_collect<'a>(
        &mut self,
        env: &'a mut Env,
        replica: &Replica,
        command: &Command<'_>,
        place: (usize, usize),
        now: UnixMs,
    ) -> Option<Outcome<ValueView<'a>>> {
        let call = env.operations.next_call();
        let work = collect(env, replica, command, call, env.patience(), now);
        if work.got >= work.needed || work.is_lenient && work.open == 0 {
            env.operations.abandon_call();
            return Some(found(env.local.get_for(command, now)));
        }
        let lacks_owners = !work.is_lenient && work.got + work.open < work.needed;
        if lacks_owners && !work.awaits_lease(env) {
            env.operations.abandon_call();
            return Some(Outcome::TooFewOwners {
                reached: work.got,
                needed: work.needed,
            });
        }
        let slot = self.wait(env, place, Work::Collect(work));
        if lacks_owners {
            env.operations.wait_for_rosters(slot);
        }
        None
    }

    /// Asks more owners, or has them vote, if one has declined a read because it doubts its item. Returns whether it has.
    pub(super) fn heed_doubt(
        &mut self,
        here: &mut Here<'_>,
        slot: usize,
        answer: &Answer<'_>,
    ) -> bool {
        match answer {
            Answer::Refused(Refusal::Stalled) => self.collect_instead(here, slot),
            Answer::Refused(Refusal::Tentative) => {
                if let Work::Collect(work) = replace(&mut self.work[slot], Work::Disputed) {
                    here.env.operations.collected_bytes -= work.best_bytes();
                }
            }
            _ => return false,
        }
        true
    }

    /// Turns a forwarded read into one that compares the owners.
    pub(super) fn collect_instead(&mut self, here: &mut Here<'_>, slot: usize) {
        let work = CollectWork {
            patience: here.env.patience(),
            ..CollectWork::default()
        };
        self.work[slot] = Work::Collect(work);
        self.collect_again(here, slot);
    }

    /// Restarts the read after a roster change or a failed fetch, discarding earlier responses.
    pub(super) fn collect_again(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Collect(work) = &mut self.work[slot] else {
            return;
        };
        let (patience, has_failed_fetch) = (work.patience, work.has_failed_fetch || work.fetching);
        here.env.operations.collected_bytes -= work.best_bytes();
        work.best = None;
        let (batch, index) = here.env.operations.place(slot);
        let Some(held) = here.env.operations.batches[batch].take() else {
            return;
        };
        let call = here.env.operations.renew_call(slot);
        let command = held.batch.command(index);
        let work = CollectWork {
            has_failed_fetch,
            ..collect(here.env, here.replica, &command, call, patience, here.now)
        };
        here.env.operations.batches[batch] = Some(held);
        self.work[slot] = Work::Collect(work);
        self.check_collect(here, slot);
    }

    pub fn read_answered(&mut self, here: &mut Here<'_>, slot: usize, peer: &PeerAnswer<'_>) {
        let PeerAnswer {
            node,
            answer,
            agrees,
            ..
        } = *peer;
        let is_refused = matches!(
            answer,
            Answer::Refused(Refusal::NotOwner | Refusal::NotJoined)
        );
        if let Work::Collect(work) = &mut self.work[slot] {
            work.refused |= is_refused || !agrees;
            if self.heed_doubt(here, slot, answer) {
                return;
            }
        }
        if let Work::Forward(work) = &mut self.work[slot] {
            work.met_behind |= *answer == Answer::Refused(Refusal::Behind);
            if self.heed_doubt(here, slot, answer) {
                return;
            }
        }
        let Answer::Read { holding, held, age } = *answer else {
            self.read_failed(here, slot);
            return;
        };
        // `holding` means nothing from a peer that uses different rosters.
        let holding = holding && agrees;
        if held.is_some_and(|held| !held.version.is_credible(here.now)) {
            here.env.counters.versions_refused += 1;
            self.read_failed(here, slot);
            return;
        }
        let item = held.filter(|it| !it.is_denial());
        let age = item.map(|it| age.unwrap_or_else(|| Age::guess(it.version, here.now)));
        let stored_by = age.map_or(LONG_AGO, |it| it.stored_by(here.now));
        match &mut self.work[slot] {
            Work::Attempt(_)
            | Work::Write(_)
            | Work::Lease(_)
            | Work::Spread(_)
            | Work::AwaitsHold(_)
            | Work::Disputed
            | Work::Vacant => {}
            Work::Forward(_) => match item {
                Some(held) => {
                    let version = held.version;
                    note_arrival(here.env, slot, Arrival { version, stored_by });
                    self.finish_with(here, slot, &held);
                }
                None if holding => {
                    note_arrival(here.env, slot, Arrival::NONE);
                    here.env.counters.replica_get_miss += 1;
                    self.finish(here, slot, Outcome::Missing);
                }
                None => self.forward_on(here, slot, false),
            },
            Work::Collect(work) if work.fetching => {
                let sought = work.best.as_ref().map(Best::stamp);
                match held {
                    // A node that has since restarted may have an older item than it reported.
                    Some(held) if Some(held.stamp()) >= sought && !held.is_denial() => {
                        let best = Best::from_held(&held, node, usize::MAX);
                        if best.is_elsewhere() {
                            // The owner omitted the requested value: it expired by its clock.
                            self.finish(here, slot, Outcome::Missing);
                            return;
                        }
                        here.env.operations.collected_bytes += best.bytes();
                        (work.best, work.stored_by) = (Some(best), stored_by);
                        self.conclude(here, slot);
                    }
                    _ => self.read_failed(here, slot),
                }
            }
            Work::Collect(work) => {
                work.open -= 1;
                if agrees {
                    work.count(holding);
                }
                work.seen.push((node, held.as_ref().map(Held::stamp)));
                work.has_kept |= held.is_some_and(|held| held.is_kept_value(here.now));
                if let Some(held) = &held
                    && work.best.as_ref().is_none_or(|best| best.yields_to(held))
                {
                    here.env.operations.collected_bytes -= work.best_bytes();
                    let room =
                        COLLECTED_BYTES_MAX.saturating_sub(here.env.operations.collected_bytes);
                    (work.best, work.stored_by) =
                        (Some(Best::from_held(held, node, room)), stored_by);
                    here.env.operations.collected_bytes += work.best_bytes();
                }
                self.check_collect(here, slot);
            }
        }
    }

    pub fn read_failed(&mut self, here: &mut Here<'_>, slot: usize) {
        match &mut self.work[slot] {
            Work::Attempt(_)
            | Work::Write(_)
            | Work::Lease(_)
            | Work::Spread(_)
            | Work::AwaitsHold(_)
            | Work::Disputed
            | Work::Vacant => {}
            Work::Forward(_) => self.forward_on(here, slot, true),
            // Other owners may have the value: a quorum has just answered.
            Work::Collect(work)
                if work.fetching
                    && (!work.has_failed_fetch || here.env.steady.now() < work.patience) =>
            {
                self.collect_again(here, slot);
            }
            Work::Collect(work) if work.fetching => {
                let needed = work.needed;
                self.unreached(here, slot, needed - 1, needed);
            }
            Work::Collect(work) => {
                work.open -= 1;
                self.check_collect(here, slot);
            }
        }
    }

    fn check_collect(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Collect(work) = &self.work[slot] else {
            return;
        };
        debug_assert!(work.got <= work.seen.len(), "only an answer counts");
        let has_any = work.is_lenient && !work.seen.is_empty();
        if work.got >= work.needed || has_any && work.open == 0 {
            self.conclude(here, slot);
        } else if work.is_lenient && work.open == 0 {
            self.unreached(here, slot, 0, 1);
        } else if !work.is_lenient && work.got + work.open < work.needed {
            if (work.refused || work.awaits_lease(here.env))
                && here.env.steady.now() < work.patience
            {
                here.env.operations.wait_for_rosters(slot);
                return;
            }
            self.unreached(here, slot, work.got, work.needed);
        }
    }

    /// Finishes a read with enough responses: fetches the value if needed and does read repair.
    fn conclude(&mut self, here: &mut Here<'_>, slot: usize) {
        let Work::Collect(work) = &mut self.work[slot] else {
            return;
        };
        let Some(mut best) = work.best.take() else {
            note_arrival(here.env, slot, Arrival::NONE);
            self.finish(here, slot, Outcome::Missing);
            return;
        };
        here.env.operations.collected_bytes -= best.bytes();
        if best.is_denial() && work.has_kept && work.is_lenient {
            return self.finish_from_local(here, slot);
        }
        let (batch, index) = here.env.operations.place(slot);
        let Some(held) = here.env.operations.batches[batch].take() else {
            return;
        };
        let command = held.batch.command(index);
        // A lock must not look free because one owner denies it.
        if best.is_denial() && work.has_kept || work.needs_vote(here, &command, &best) {
            here.env.operations.batches[batch] = Some(held);
            self.work[slot] = Work::Disputed;
            return;
        }
        let (seen, stored_by) = (std::mem::take(&mut work.seen), work.stored_by);
        if matches!(best.body, BestBody::Local)
            && local_stamp(here.env, &command) < Some(best.stamp())
        {
            // Evicted meanwhile: fall back to an owner that reported the same stamp.
            let me = here.env.view.me();
            let same = |(node, stamp): &&(NodeIx, Option<Stamp>)| {
                *node != me && *stamp == Some(best.stamp())
            };
            best.body = match seen.iter().find(same) {
                Some((node, _)) => BestBody::At(*node),
                None => BestBody::Gone,
            };
        }
        if let BestBody::At(node) = best.body
            && best.is_visible(here.now)
        {
            let asked = fetch(here.env, slot, node, &command);
            here.env.operations.batches[batch] = Some(held);
            if let Work::Collect(work) = &mut self.work[slot] {
                (work.best, work.seen, work.fetching) = (Some(best), seen, true);
            }
            if !asked {
                self.read_failed(here, slot);
            }
            return;
        }
        repair_owners(here, &command, &best, &seen);
        here.env.operations.batches[batch] = Some(held);
        let version = best.version;
        note_arrival(here.env, slot, Arrival { version, stored_by });
        self.finish_with_best(here, slot, &best);
    }

    /// Finishes with the newest item, whose value must be on this core.
    pub fn finish_with_best(&mut self, here: &mut Here<'_>, slot: usize, best: &Best) {
        match &best.body {
            _ if !best.is_visible(here.now) => self.finish(here, slot, Outcome::Missing),
            BestBody::Value(value) | BestBody::Reply(value) => {
                let attributes = &best.attributes;
                let item = Found {
                    value: ValueView::Bytes(value),
                    attributes: (!attributes.is_empty()).then_some(ValueView::Bytes(attributes)),
                    version: best.version,
                    origin: best.origin,
                    expires_at: best.expires_at,
                };
                let outcome = match best.body {
                    BestBody::Reply(_) => Outcome::Computed(item),
                    _ => Outcome::Found(item),
                };
                self.finish(here, slot, outcome);
            }
            _ => self.finish_from_local(here, slot),
        }
    }

    fn finish_with(&mut self, here: &mut Here<'_>, slot: usize, held: &Held<'_>) {
        let outcome = match (visible(held, here.now), held.body) {
            (None, _) => Outcome::Missing,
            (Some(item), HeldBody::Reply(_)) => Outcome::Computed(item),
            (Some(item), _) => Outcome::Found(item),
        };
        self.finish(here, slot, outcome);
    }
}

/// The operation that asks an owner for what a read needs of the value.
pub(super) fn asking<'a>(command: &'a Command<'_>, unless_behind: bool) -> PeerOp<'a> {
    let key = command.key;
    match &command.action {
        Action::Query(request) => PeerOp::Query(QueryOp {
            key,
            request: request.bytes(),
            unless_behind,
        }),
        _ if unless_behind => PeerOp::Get { key },
        _ => PeerOp::Read { key, value: true },
    }
}

/// Asks all owners for their versions, and one for the value if there is no local item.
fn collect(
    env: &mut Env,
    replica: &Replica,
    command: &Command<'_>,
    call: Call,
    patience: SteadyMs,
    now: UnixMs,
) -> CollectWork {
    let partition = command.hash.partition();
    let targets = Targets::of(&env.view, partition);
    let (owners, me) = (targets.readers(), env.view.me());
    let is_unleased = command.consistency == Consistency::Unleased;
    let is_lenient =
        command.consistency == Consistency::One || is_unleased && env.view.may_read_alone(now);
    let level = match is_lenient {
        true => Consistency::Quorum,
        false => env.view.level_for(command.consistency),
    };
    let mut work = CollectWork {
        needed: level.needed(owners.len()),
        majority: Consistency::Quorum.needed(owners.len()),
        spares_holder: owners.len() == 2,
        is_lenient,
        is_unleased,
        patience,
        ..CollectWork::default()
    };
    if owners.contains(&me) {
        work.stored_by = env.local.stored_by(command.hash, command.key, now);
        let (held, holding) = replica.report(env, command.hash, command.key, now);
        work.count(holding);
        work.seen.push((me, held.as_ref().map(Held::stamp)));
        work.has_kept = held.is_some_and(|held| held.is_kept_value(now));
        work.best = held.map(|held| Best::local(&held, me));
    } else {
        env.counters.forward_get += 1;
    }
    if work.got >= work.needed {
        return work;
    }
    let mut value = work.best.as_ref().is_none_or(Best::is_denial);
    for &owner in owners {
        let key = command.key;
        let op = match value {
            true => asking(command, false),
            false => PeerOp::Read { key, value },
        };
        if owner != me && env.push(owner, Lane::Data, call, &op) {
            work.open += 1;
            value &= env.is_slow(owner);
        }
    }
    work
}

/// Comes right before a read is finished with what an owner has reported.
fn note_arrival(env: &mut Env, slot: usize, arrival: Arrival) {
    let (batch, index) = env.operations.place(slot);
    if let Some(held) = &mut env.operations.batches[batch] {
        held.batch.set_arrival(index, arrival);
    }
}

fn local_stamp(env: &Env, command: &Command<'_>) -> Option<Stamp> {
    let resident = env.local.resident(command.hash, command.key);
    resident.map(|item| (item.version, item.origin))
}

/// Fetches the value from `node`. Responses to earlier calls no longer count.
fn fetch(env: &mut Env, slot: usize, node: NodeIx, command: &Command<'_>) -> bool {
    let call = env.operations.renew_call(slot);
    env.push(node, Lane::Data, call, &asking(command, false))
}

/// Read repair: sends the newest item to the outdated owners.
fn repair_owners(
    here: &mut Here<'_>,
    command: &Command<'_>,
    best: &Best,
    seen: &[(NodeIx, Option<Stamp>)],
) {
    let Command { hash, key, .. } = *command;
    // An owner without an item has nothing that a denial or an expired value could replace.
    let has_ended = best.expires_at.is_some_and(|at| at <= here.now);
    let is_older = |(_, stamp): &&(NodeIx, Option<Stamp>)| {
        let has_item = stamp.is_some_and(|(_, origin)| origin != Origin::DENIAL);
        *stamp < Some(best.stamp()) && (has_item || !has_ended)
    };
    if !seen.iter().any(|one| is_older(&one)) {
        return;
    }
    // A copy, because the store is borrowed again below.
    let copy;
    let (value, attributes) = match &best.body {
        _ if has_ended => (None, &best.attributes),
        BestBody::Tombstone => (None, &best.attributes),
        BestBody::Value(value) => (Some(value.as_slice()), &best.attributes),
        BestBody::Local => {
            let Some((value, attributes)) = here.env.value_of(command, best, here.now) else {
                return;
            };
            copy = (value.bytes().to_vec(), attributes.bytes().to_vec());
            (Some(copy.0.as_slice()), &copy.1)
        }
        // After a reply, hints or anti-entropy bring the value.
        BestBody::Reply(_) | BestBody::At(_) | BestBody::Gone => return,
    };
    let write = WriteOp {
        key,
        version: best.version,
        origin: best.origin,
        value,
        attributes: Attributes::of(attributes),
        expires_at: best.expires_at,
        heat: Heat::UNKNOWN,
    };
    for &(node, _) in seen.iter().filter(is_older) {
        here.env.counters.read_repair += 1;
        let waits = |link: &Link| !link.data.is_idle();
        let coalesced = here.env.peers.links.get(node.index()).is_some_and(waits);
        if node == here.env.view.me() {
            here.take_copy(hash, &write);
            continue;
        }
        // An unacknowledged conditional write must not reach an owner that has promised a newer
        // ballot, or has forgotten its promise.
        let op = match best.version.is_conditional() {
            true => PeerOp::Accept {
                configuration: here.env.view.configuration(hash.partition()),
                made_from: None,
                write,
            },
            false => PeerOp::Apply(write),
        };
        if here.env.push(node, Lane::Data, Call::Repair, &op) {
            here.env.counters.read_repair_batched += 1;
            here.env.counters.read_repair_coalesced += u64::from(coalesced);
        }
    }
}

/// A peer's item as a hit, if it includes a value or a reply and has not expired.
pub(super) fn visible<'a>(held: &Held<'a>, now: UnixMs) -> Option<Found<ValueView<'a>>> {
    let value = held.body.contents()?;
    let attributes = held.attributes;
    let found = Found {
        value: ValueView::Bytes(value),
        attributes: (attributes != Attributes::NONE).then(|| ValueView::Bytes(attributes.bytes())),
        version: held.version,
        origin: held.origin,
        expires_at: held.expires_at,
    };
    held.expires_at.is_none_or(|at| at > now).then_some(found)
}
