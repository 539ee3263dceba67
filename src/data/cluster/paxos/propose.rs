//! A conditional write in one round trip.
//!
//! With two or three owners, this node and any other owner are a quorum. So that owner can finish
//! the Prepare round itself:
//!
//! 1. This node promises its ballot, and computes the new item from its own, the *base*. It stores
//!    nothing yet.
//! 2. An owner that knows nothing newer than the base promises and accepts in one step. The two
//!    rounds would have had the same result.
//! 3. On the first success, this node accepts too, under the usual rules.
//!
//! A slow owner is sent the proposal only once the other has stalled or failed.
//!
//! If all refuse, the change starts over with two rounds. So a refusal must be final: an owner also
//! refuses a delayed copy of the proposal (`replica::proposals`).

use super::deltas::Delta;
use super::group::Request;
use super::rounds::{ChangeWork, Round, Step};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::coordinator::Coordinator;
use crate::cluster::env::{Lane, Stamp};
use crate::cluster::message::{PeerOp, ProposeOp, WriteOp};
use crate::cluster::quorum::spread::Missed;
use crate::commands::change::Made;
use crate::commands::{Condition, Outcome};
use crate::mutation::{Mutation, planted};

/// The first [`PROTOCOL`](crate::cluster::membership::PROTOCOL) with [`PeerOp::Propose`].
const PROPOSALS: u8 = 8;

/// A proposal that some owners were not sent. Its write is in [`ChangeWork::missed`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Withheld {
    owners: u32,
    base: Stamp,
    has_value: bool,
}

impl Coordinator {
    /// Whether a change that this node could make alone may try a single round trip.
    pub(super) fn may_propose(&self, work: &ChangeWork, condition: Condition) -> bool {
        let partition = work.hash.partition();
        work.ballot == Version::ZERO
            && self.env.view.protocol() >= PROPOSALS
            && matches!(self.env.view.owners(partition).len(), 2 | 3)
            && self.env.view.owners_also(partition).is_none()
            // A lease also depends on the floors of the other owners.
            && !matches!(condition, Condition::Lease(_))
            // A proposal would overtake the nodes in the first owner's line.
            && !self.replica.lines().is_contended(work.hash)
    }

    /// Proposes `made`, which was computed from the local item.
    pub(super) fn propose(
        &mut self,
        request: &Request<'_>,
        work: &mut ChangeWork,
        made: Made<'_>,
        now: UnixMs,
    ) -> Step {
        let (hash, key) = (request.hash, request.key);
        self.begin_asking(request, work);
        self.stamp_ballot(work, now);
        work.round = Round::Prepare;
        let me = work.targets.bit(self.env.view.me());
        self.ask_to_promise(request, work, me, now);
        if work.held != me {
            return Step::Ask(Round::Prepare);
        }
        let Ok(made) = self.complete(request, work, made, now) else {
            return Step::Done(Outcome::NoRoomForLock);
        };
        let content = self.content(key, &made, now);
        let write = self.env.local.own_write(hash, key, work.ballot, content);
        if let Err(too_large) = self.env.local.shard().accepts(&write) {
            return Step::Done(Outcome::TooLarge(too_large));
        }
        let newest = work.newest.as_ref();
        // Absence is not proven up to any particular floor, so claim it for all older versions.
        let absent = work.group.first_version(work.ballot).previous();
        let op = ProposeOp {
            configuration: work.configuration,
            base: newest.map_or((absent, Origin::DENIAL), |newest| newest.stamp()),
            has_value: newest.is_some_and(|newest| newest.is_visible(now)),
            write: WriteOp::of(&write),
        };
        (work.number, work.expires_at) = (made.number, op.write.expires_at);
        self.ask(request, work, Round::Accept, now);
        (work.unasked, work.missed) = (me, Missed::default());
        let delta = self.delta_of(request, work, &PeerOp::Propose(op), now);
        if planted(Mutation::AcceptOwnProposal) {
            self.accept_own_proposal(work, &op, now);
        }
        self.send_proposal(work, &op, delta.as_ref());
        self.step_of_change(request, work, now)
    }

    fn send_proposal(&mut self, work: &mut ChangeWork, op: &ProposeOp<'_>, delta: Option<&Delta>) {
        let targets = work.targets;
        let peers = targets.all() & !targets.bit(self.env.view.me());
        // If the others refused, nothing could be done until a slow owner had answered too.
        let in_reach = peers & self.env.in_reach(&targets);
        let any = |owners: u32| (owners != 0).then_some(owners);
        let whom = any(targets.filter(in_reach, |owner| !self.env.is_slow(owner)))
            .or_else(|| any(targets.filter(in_reach, |owner| !self.env.is_stalled(owner))))
            .or_else(|| any(targets.filter(in_reach, |owner| self.env.waits_for(owner))))
            .unwrap_or(peers);
        let proposal = PeerOp::Propose(*op);
        let call = self.env.operations.call(work.slot);
        for (bit, owner) in targets.among(whom) {
            if self.push_change(owner, call, &proposal, delta) {
                work.open |= bit;
            }
        }
        if work.open != peers {
            work.missed.note(peers & !work.open, &op.write);
            work.withheld = Some(Withheld {
                owners: peers & !whom,
                base: op.base,
                has_value: op.has_value,
            });
        }
    }

    /// Sends a proposal to the owner that it was withheld from, if the other has stalled or failed.
    pub(super) fn hedge_proposal(&mut self, work: &mut ChangeWork) {
        let Some(withheld) = work.withheld.filter(|_| !work.refused && work.done == 0) else {
            return;
        };
        let targets = work.targets;
        let running = |whom| targets.filter(whom, |owner| !self.env.is_stalled(owner));
        let whom = running(withheld.owners);
        let Some(write) = work.missed.write().filter(|_| running(work.open) == 0) else {
            return;
        };
        let op = PeerOp::Propose(ProposeOp {
            configuration: work.configuration,
            base: withheld.base,
            has_value: withheld.has_value,
            write,
        });
        let call = self.env.operations.call(work.slot);
        let mut sent = 0;
        for (bit, owner) in targets.among(whom) {
            if self.env.push(owner, Lane::Data, call, &op) {
                sent |= bit;
            }
        }
        if sent != 0 {
            self.env.counters.hedges += 1;
            (work.open, work.withheld) = (work.open | sent, None);
            work.missed.owners &= !sent;
        }
    }

    /// Stores a proposal here once another owner has it.
    pub(super) fn accept_own_proposal(
        &mut self,
        work: &mut ChangeWork,
        op: &ProposeOp<'_>,
        now: UnixMs,
    ) {
        let me = std::mem::take(&mut work.unasked);
        if me != 0 {
            let answer = self.replica.accept(
                &mut self.env,
                work.hash,
                op.configuration,
                Some(op.base),
                &op.write,
                now,
            );
            self.note_accepted(work, me, &op.write, &answer, now);
        }
    }
}
