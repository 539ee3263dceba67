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

use super::deltas::{Delta, push_change};
use super::making::content;
use super::state::{ChangeWork, Phase, Request, Step, Withheld};
use crate::clock::Origin;
use crate::cluster::env::{Env, Lane, OwnerSet};
use crate::cluster::message::{PeerOp, ProposeOp, WriteOp};
use crate::cluster::replica::Here;
use crate::commands::change::Made;
use crate::commands::{Condition, Outcome};
use crate::mutation::{Mutation, planted};

impl ChangeWork {
    /// Whether a change that this node could make alone may try a single round trip.
    pub(super) fn may_propose(&self, env: &Env, condition: Condition) -> bool {
        let partition = self.hash.partition();
        matches!(env.view.owners(partition).len(), 2 | 3)
            && env.view.owners_also(partition).is_none()
            // A lease also depends on the floors of the other owners.
            && !matches!(condition, Condition::Lease(_))
    }

    /// Proposes `made`, which was computed from the local item.
    pub(super) fn propose(
        &mut self,
        here: &mut Here<'_>,
        request: &Request<'_>,
        made: Made<'_>,
    ) -> Step {
        let (hash, key) = (request.hash, request.key);
        self.begin_asking(here.env, request);
        self.stamp_ballot(here.env, false, here.now);
        self.round.phase = Phase::Prepare;
        let me = self.survey.targets.bit(here.env.view.me());
        self.ask_to_promise(here, request, me);
        if self.survey.held != me {
            return Step::Ask(Phase::Prepare);
        }
        let Ok(made) = self.complete(here.env, request, (made, Vec::new()), here.now) else {
            return Step::Done(Outcome::NoRoomForLock);
        };
        let content = content(here.env, key, &made, here.now);
        let write = here
            .env
            .local
            .own_write(hash, key, self.ballot.version, content);
        if let Err(too_large) = here.env.local.shard().accepts(&write) {
            return Step::Done(Outcome::TooLarge(too_large));
        }
        let newest = self.survey.newest.as_ref();
        // Absence is not proven up to any particular floor, so claim it for all older versions.
        let absent = self.version_before_ballot(self.survey.followers).previous();
        let op = ProposeOp {
            configuration: self.survey.configuration,
            base: newest.map_or((absent, Origin::DENIAL), |newest| newest.stamp()),
            has_value: newest.is_some_and(|newest| newest.is_visible(here.now)),
            write: WriteOp::of(&write),
        };
        self.begin_accepting(here.env, &made, &op.write);
        self.survey.unasked = me;
        let delta = self.delta_of(here.env, request, &PeerOp::Propose(op), here.now);
        if planted(Mutation::AcceptOwnProposal) {
            self.accept_own_proposal(here, &op);
        }
        self.send_proposal(here.env, &op, delta.as_ref());
        Step::Sent
    }

    fn send_proposal(&mut self, env: &mut Env, op: &ProposeOp<'_>, delta: Option<&Delta>) {
        let targets = self.survey.targets;
        let peers = targets.all() & !targets.bit(env.view.me());
        // If the others refused, nothing could be done until a slow owner had answered too.
        let in_reach = peers & env.in_reach(&targets);
        let any = |owners: OwnerSet| owners.any().then_some(owners);
        let whom = any(targets.filter(in_reach, |owner| !env.is_slow(owner)))
            .or_else(|| any(targets.filter(in_reach, |owner| !env.is_stalled(owner))))
            .or_else(|| any(targets.filter(in_reach, |owner| env.waits_for(owner))))
            .unwrap_or(peers);
        let proposal = PeerOp::Propose(*op);
        let call = env.operations.call(self.slot);
        for (bit, owner) in targets.among(whom) {
            if push_change(env, owner, call, &proposal, delta) {
                self.round.votes.open |= bit;
            }
        }
        if self.round.votes.open != peers {
            self.ballot
                .missed
                .note(peers & !self.round.votes.open, &op.write);
            self.set_withheld(Some(Withheld {
                owners: peers & !whom,
                base: op.base,
                has_value: op.has_value,
            }));
        }
    }

    fn set_withheld(&mut self, proposal: Option<Withheld>) {
        if let Phase::Accept { withheld, .. } = &mut self.round.phase {
            *withheld = proposal;
        }
    }

    /// Sends a proposal to the owner that it was withheld from, if the other has stalled or failed.
    pub(super) fn hedge_proposal(&mut self, env: &mut Env) {
        let Phase::Accept {
            withheld: Some(withheld),
            ..
        } = self.round.phase
        else {
            return;
        };
        if self.round.votes.refused || self.round.votes.done.any() {
            return;
        }
        let targets = self.survey.targets;
        let running = |whom| targets.filter(whom, |owner| !env.is_stalled(owner));
        let whom = running(withheld.owners);
        let Some(write) = self
            .ballot
            .missed
            .write()
            .filter(|_| running(self.round.votes.open).is_empty())
        else {
            return;
        };
        let op = PeerOp::Propose(ProposeOp {
            configuration: self.survey.configuration,
            base: withheld.base,
            has_value: withheld.has_value,
            write,
        });
        let call = env.operations.call(self.slot);
        let mut sent = OwnerSet::NONE;
        for (bit, owner) in targets.among(whom) {
            if env.push(owner, Lane::Data, call, &op) {
                sent |= bit;
            }
        }
        if sent.any() {
            env.counters.hedges += 1;
            self.round.votes.open |= sent;
            self.set_withheld(None);
            self.ballot.missed.owners &= !sent;
        }
    }

    /// Stores a proposal here once another owner has it.
    pub(super) fn accept_own_proposal(&mut self, here: &mut Here<'_>, op: &ProposeOp<'_>) {
        let me = std::mem::take(&mut self.survey.unasked);
        if me.any() {
            let answer = here.replica.accept(
                here.env,
                self.hash,
                op.configuration,
                Some(op.base),
                &op.write,
                here.now,
            );
            self.note_accepted(here.env, me, &op.write, &answer, here.now);
        }
    }
}
