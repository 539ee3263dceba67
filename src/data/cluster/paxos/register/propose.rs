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
//! A change's first try goes this way as an [attempt](crate::cluster::paxos::attempts).
//! A slow owner is sent the proposal only once the other has stalled or failed.
//!
//! On a tour (`tours`), a node that is no owner lets the owner in its zone play its part. Either is the proposal's
//! *sponsor*. The next node's proposal arrives together with the first answer. If it was made from this one, it shows
//! just as well that an owner has accepted that.
//!
//! If all refuse, the change starts over with two rounds. So a refusal must be final: an owner also
//! refuses a delayed copy of the proposal (`replica::proposals`).

use super::Register;
use crate::clock::Version;
use crate::cluster::env::{Call, Env, Lane, OwnerSet, Stamp, Targets};
use crate::cluster::message::{Answer, PeerOp, ProposeOp, WriteOp};
use crate::cluster::paxos::deltas::{Delta, delta_of, push_change};
use crate::cluster::paxos::step::Request;
use crate::cluster::replica::Here;
use crate::cluster::replica::tours::Turn;
use crate::cluster::view::Configuration;
use crate::mutation::{Mutation, planted};

/// A proposal that may have to be sent to a further owner, or stored here, before an owner answers.
/// Its write is in [`Register::missed`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Proposal {
    /// The owners that were not sent it.
    withheld: OwnerSet,
    base: Stamp,
    has_value: bool,
}

impl Proposal {
    fn op<'a>(&self, configuration: Configuration, write: WriteOp<'a>) -> PeerOp<'a> {
        PeerOp::Propose(ProposeOp {
            configuration,
            base: self.base,
            has_value: self.has_value,

            write,
        })
    }
}

/// What has become of a proposal's frames.
#[derive(Clone, Copy, Debug)]
pub struct Proposed {
    /// The owners that will answer.
    pub open: OwnerSet,
    /// The slow ones that were not sent it.
    withheld: OwnerSet,
}

/// Sends a proposal to those of `peers` that are prompt, or else to the best that there are.
#[inline]
pub fn propose_to(
    env: &mut Env,
    call: Call,
    (targets, peers): (&Targets, OwnerSet),
    is_toured: bool,
    op: &ProposeOp<'_>,
    delta: Option<&Delta>,
) -> Proposed {
    // If the others refused, nothing could be done until a slow owner had answered too.
    let in_reach = targets.filter(peers, |owner| env.is_in_reach(owner));
    let any = |owners: OwnerSet| owners.any().then_some(owners);
    // On a tour, a slow owner needs the write for its own turn.
    let whom = any(targets.filter(in_reach, |owner| !is_toured && !env.is_slow(owner)))
        .or_else(|| any(targets.filter(in_reach, |owner| !env.is_stalled(owner))))
        .or_else(|| any(targets.filter(in_reach, |owner| env.waits_for(owner))))
        .unwrap_or(peers);
    let (op, mut open) = (PeerOp::Propose(*op), OwnerSet::NONE);
    for (bit, owner) in targets.among(whom) {
        open |= bit.when(push_change(env, owner, call, &op, delta));
    }
    let withheld = peers & !whom;
    Proposed { open, withheld }
}

impl Register {
    /// Takes over an attempt's proposal, which this node has promised, and has yet to store.
    pub fn take_over(&mut self, env: &Env, ballot: Version, open: OwnerSet) {
        let me = self.targets().bit(env.view.me());
        self.survey.configuration = env.view.configuration(self.hash.partition());
        (self.survey.held, self.survey.unasked) = (me, me);
        (self.ballot, self.promised, self.ask.promises) = (ballot, me, true);
        (self.votes.is_on_new_item, self.votes.open) = (true, open);
    }

    /// Sends a write to the other owners in this node's turn of a tour, once its sponsor has promised.
    pub fn send_proposal(
        &mut self,
        here: &mut Here<'_>,
        call: Call,
        request: &Request<'_>,
        op: &ProposeOp<'_>,
    ) {
        let (targets, proposal) = (self.survey.targets, PeerOp::Propose(*op));
        self.survey.unasked = self.survey.held;
        let peers = targets.all() & !self.survey.unasked;
        let delta = delta_of(here, request, self.newest(), &proposal);
        let is_own = self.survey.unasked == targets.bit(here.env.view.me());
        if planted(Mutation::AcceptOwnProposal) || !is_own && planted(Mutation::SponsorAcceptsFirst)
        {
            self.store_last(here, call, &proposal);
        }
        let is_toured = request.turn != Turn::Open;
        let sent = propose_to(
            here.env,
            call,
            (&targets, peers),
            is_toured,
            op,
            delta.as_ref(),
        );
        self.votes.open |= sent.open;
        if self.votes.open != peers || is_toured && is_own {
            self.keep_proposal(op, peers, sent);
        }
    }

    /// Keeps a copy of a proposal that was `sent` to some of `peers`.
    pub fn keep_proposal(&mut self, op: &ProposeOp<'_>, peers: OwnerSet, sent: Proposed) {
        self.missed.note(peers & !sent.open, &op.write);
        self.votes.proposal = Some(Proposal {
            withheld: sent.withheld,
            base: op.base,
            has_value: op.has_value,
        });
    }

    /// Records what this node has answered to its own proposal, which it has tried to store last.
    pub fn note_stored_last(
        &mut self,
        here: &mut Here<'_>,
        write: &WriteOp<'_>,
        answer: &Answer<'_>,
    ) {
        let me = self.take_unasked();
        self.note_accepted(here, me, write, answer);
    }

    /// Stores this node's proposal here, if it is the `base` of another node's.
    #[inline(never)]
    pub fn store_if_base(&mut self, here: &mut Here<'_>, call: Call, base: Stamp) {
        let is_base = base == (self.ballot, here.env.local.origin())
            || planted(Mutation::AcceptWithoutSuccessor);
        let Some(proposal) = self.votes.proposal.filter(|_| is_base) else {
            return;
        };
        let mut missed = self.take_missed();
        if let Some(write) = missed.write() {
            self.store_last(here, call, &proposal.op(self.survey.configuration, write));
        }
        missed.owners |= self.missed.owners;
        self.missed = missed;
    }

    /// Sends a proposal to the owner that it was withheld from, if the other has stalled or failed.
    #[inline]
    pub fn hedge_proposal(&mut self, env: &mut Env, call: Call) {
        let (votes, missed, targets) = (&mut self.votes, &mut self.missed, &self.survey.targets);
        let Some(proposal) = votes
            .proposal
            .as_mut()
            .filter(|_| !votes.refused && votes.done.is_empty())
        else {
            return;
        };
        let running = |whom| targets.filter(whom, |owner| !env.is_stalled(owner));
        let Some(write) = missed.write().filter(|_| running(votes.open).is_empty()) else {
            return;
        };
        let op = proposal.op(self.survey.configuration, write);
        let mut sent = OwnerSet::NONE;
        for (bit, owner) in targets.among(running(proposal.withheld)) {
            sent |= bit.when(env.push(owner, Lane::Data, call, &op));
        }
        if sent.any() {
            env.counters.hedges += 1;
            (votes.open, proposal.withheld) = (votes.open | sent, OwnerSet::NONE);
            missed.owners &= !sent;
        }
    }
}
