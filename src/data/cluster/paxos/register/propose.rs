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

use super::Register;
use crate::cluster::env::{Call, Env, Lane, OwnerSet, Stamp};
use crate::cluster::message::{PeerOp, ProposeOp};
use crate::cluster::paxos::deltas::delta_of;
use crate::cluster::replica::Here;
use crate::commands::Command;
use crate::mutation::{Mutation, planted};

/// A proposal that some owners were not sent. Its write is in [`Register::missed`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Withheld {
    owners: OwnerSet,
    base: Stamp,
    has_value: bool,
}

impl Register {
    pub fn send_proposal(
        &mut self,
        here: &mut Here<'_>,
        call: Call,
        command: &Command<'_>,
        op: &ProposeOp<'_>,
    ) {
        let (targets, proposal) = (self.survey.targets, PeerOp::Propose(*op));
        self.survey.unasked = targets.bit(here.env.view.me());
        let peers = targets.all() & !self.survey.unasked;
        let delta = delta_of(here, command, self.newest(), &proposal);
        if planted(Mutation::AcceptOwnProposal) {
            self.store_last(here, &proposal);
        }
        // If the others refused, nothing could be done until a slow owner had answered too.
        let env = &mut *here.env;
        let in_reach = peers & env.in_reach(&targets);
        let any = |owners: OwnerSet| owners.any().then_some(owners);
        let whom = any(targets.filter(in_reach, |owner| !env.is_slow(owner)))
            .or_else(|| any(targets.filter(in_reach, |owner| !env.is_stalled(owner))))
            .or_else(|| any(targets.filter(in_reach, |owner| env.waits_for(owner))))
            .unwrap_or(peers);
        self.send(env, call, whom, &proposal, delta.as_ref());
        if self.votes.open != peers {
            self.missed.note(peers & !self.votes.open, &op.write);
            self.votes.withheld = Some(Withheld {
                owners: peers & !whom,
                base: op.base,
                has_value: op.has_value,
            });
        }
    }

    /// Sends a proposal to the owner that it was withheld from, if the other has stalled or failed.
    #[inline]
    pub fn hedge_proposal(&mut self, env: &mut Env, call: Call) {
        let (votes, missed, targets) = (&mut self.votes, &mut self.missed, &self.survey.targets);
        let Some(withheld) = votes
            .withheld
            .filter(|_| !votes.refused && votes.done.is_empty())
        else {
            return;
        };
        let running = |whom| targets.filter(whom, |owner| !env.is_stalled(owner));
        let Some(write) = missed.write().filter(|_| running(votes.open).is_empty()) else {
            return;
        };
        let op = PeerOp::Propose(ProposeOp {
            configuration: self.survey.configuration,
            base: withheld.base,
            has_value: withheld.has_value,
            write,
        });
        let mut sent = OwnerSet::NONE;
        for (bit, owner) in targets.among(running(withheld.owners)) {
            sent |= bit.when(env.push(owner, Lane::Data, call, &op));
        }
        if sent.any() {
            env.counters.hedges += 1;
            (votes.open, votes.withheld) = (votes.open | sent, None);
            missed.owners &= !sent;
        }
    }
}
