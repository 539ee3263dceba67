//! Holds the reply to a committed write until every prompt owner has it, so that reads can stay
//! local and still see it.
//!
//! The outcome is final by then, and the key's next change goes ahead. An owner that refused the
//! write, for a promise or a different base, gets it again as a repair. An owner that cannot be
//! reached gets a hint, and one that takes too long is left behind (`env::lagging`).

use std::collections::HashMap;

use super::{Quorum, Work};
use crate::clock::{SteadyMs, Version};
use crate::cluster::env::{Env, Lane, OwnerSet, Runner, Targets, Wait};
use crate::cluster::message::Refusal;
use crate::cluster::message::{Answer, Items, PeerOp, WriteOp};
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::Outcome;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::namespace::is_record;
use crate::store::ValueView;

/// The owners that lack a write in progress, and a copy of it for when it is committed.
#[derive(Debug, Default)]
pub struct Missed {
    pub owners: OwnerSet,
    write: Vec<u8>,
}

impl Missed {
    pub fn note(&mut self, owners: OwnerSet, write: &WriteOp<'_>) {
        self.owners |= owners;
        if self.write.is_empty() {
            write.encode(&mut self.write);
        }
    }

    #[inline]
    pub fn write(&self) -> Option<WriteOp<'_>> {
        let is_noted = !self.write.is_empty();
        is_noted.then(|| Items(&self.write).iter().next())?
    }
}

/// A committed write whose reply waits.
#[derive(Debug)]
pub(super) struct SpreadWork {
    targets: Targets,
    version: Version,
    /// Owners that have yet to respond.
    open: OwnerSet,
    /// See [`Committed::owed`].
    owed: Vec<(NodeIx, u32)>,
    /// When the write was committed, by the `WaitClock`.
    since: SteadyMs,
    follows_lapse: bool,
    /// The batch of each further operation that shares the write.
    followers: Vec<usize>,
}

impl SpreadWork {
    /// A write of one key, committed at `since`, whose `open` owners have yet to respond.
    pub(super) fn new(
        (targets, open): (&Targets, OwnerSet),
        version: Version,
        since: SteadyMs,
        followers: Vec<usize>,
    ) -> Self {
        Self {
            targets: *targets,
            version,
            open,
            owed: Vec::new(),
            since,
            follows_lapse: false,
            followers,
        }
    }

    pub(super) fn waits(&self) -> impl Iterator<Item = Wait> {
        self.open_owners().map(|node| Wait {
            node,
            since: self.since,
            follows_lapse: self.follows_lapse,
        })
    }

    pub(super) fn open_owners(&self) -> impl Iterator<Item = NodeIx> {
        self.answers_owed().map(|(owner, _)| owner)
    }

    fn answers_owed(&self) -> impl Iterator<Item = (NodeIx, u32)> {
        let open = self.targets.among(self.open).map(|(_, owner)| (owner, 1));
        open.chain(self.owed.iter().copied().filter(|&(_, count)| count > 0))
    }
}

/// A write that has just reached its quorum.
#[derive(Debug)]
pub struct Committed {
    pub targets: Targets,
    pub version: Version,
    /// Owners that have yet to respond to the slot's current call.
    pub open: OwnerSet,
    /// For a transaction, in place of `open`: how many answers the owners of its keys owe.
    pub owed: Vec<(NodeIx, u32)>,
    /// See [`Wait::follows_lapse`].
    pub follows_lapse: bool,
    pub missed: Missed,
    /// The batch of each further operation that shares the write.
    pub followers: Vec<usize>,
}

impl Quorum {
    /// Sets the outcome of a slot's operation. Its batch and those of its followers go on once the
    /// write has spread.
    pub fn spread(
        &mut self,
        here: &mut Here<'_>,
        slot: usize,
        committed: Committed,
        outcome: Outcome<ValueView<'_>>,
    ) {
        let mut work = SpreadWork {
            targets: committed.targets,
            version: committed.version,
            open: committed.open,
            owed: committed.owed,
            since: here.env.peers.wait_clock.now(),
            follows_lapse: committed.follows_lapse,
            followers: committed.followers,
        };
        if let Some(write) = committed.missed.write() {
            for (bit, owner) in committed.targets.among(committed.missed.owners) {
                if owner == here.env.view.me() {
                    here.take_in(KeyHash::of(write.key), &write);
                } else if resend(here.env, slot, owner, &write) {
                    work.open |= bit;
                }
            }
        }
        here.env.operations.hand_to(slot, Runner::Quorum);
        here.env.operations.set_outcome(slot, outcome);
        self.put(slot, Work::Spread(work));
        self.check_spread(here.env, slot);
    }

    /// Handles an owner's response to a committed write, or the failure of the call (`None`).
    pub fn spread_answered(
        &mut self,
        env: &mut Env,
        slot: usize,
        node: NodeIx,
        op: &PeerOp<'_>,
        answer: Option<&Answer<'_>>,
    ) {
        let is_resent = match (op, answer) {
            (_, Some(Answer::Stored { .. })) | (PeerOp::Apply(_) | PeerOp::Install(_), _) => false,
            (PeerOp::Write(write), answer) => {
                let is_outbid = answer.is_some_and(|answer| answer.outbids(write));
                is_outbid && resend(env, slot, node, write)
            }
            _ => op
                .write()
                .is_some_and(|write| resend(env, slot, node, write)),
        };
        if !is_resent && let Work::Spread(work) = &mut self.work[slot] {
            match work.owed.iter_mut().find(|it| it.0 == node) {
                Some((_, owed)) => *owed = owed.saturating_sub(1),
                None => work.open &= !work.targets.bit(node),
            }
            self.check_spread(env, slot);
        }
    }

    /// Releases the reply unless an awaited owner has yet to respond.
    pub(super) fn check_spread(&mut self, env: &mut Env, slot: usize) {
        let Work::Spread(work) = &mut self.work[slot] else {
            return;
        };
        if work.open_owners().any(|owner| env.waits_for(owner)) && !planted(Mutation::ReplyAtQuorum)
        {
            return;
        }
        if work.version.is_conditional() {
            for (owner, count) in work.answers_owed() {
                self.committed[owner.index()].insert(work.version, count);
            }
        }
        let followers = std::mem::take(&mut work.followers);
        self.release_replies(env, slot, followers);
    }

    /// Ends a write that has spread, and lets its batch and those of its followers go on.
    #[inline]
    pub(super) fn release_replies(&mut self, env: &mut Env, slot: usize, followers: Vec<usize>) {
        for batch in followers {
            env.operations.count_completed(batch);
        }
        if let Some((batch, _)) = self.release(env, slot) {
            env.operations.count_completed(batch);
        }
    }

    /// Keeps a hint if an owner failed to store a conditional write or a repair that no operation
    /// waits for any more. Only a committed write may be hinted: any other could be resurrected.
    pub fn hint_if_committed(
        &mut self,
        env: &mut Env,
        node: NodeIx,
        op: &PeerOp<'_>,
        answer: Option<&Answer<'_>>,
    ) {
        let Some(write) = op.write() else {
            return;
        };
        let committed = &mut self.committed[node.index()];
        let is_committed = !committed.is_empty() && take_answer(committed, write)
            || matches!(op, PeerOp::Apply(_) | PeerOp::Install(_))
            || planted(Mutation::HintUncommitted);
        match (op, answer) {
            _ if !is_committed => {}
            (_, Some(Answer::Stored { .. }))
            | (
                PeerOp::Apply(_) | PeerOp::Install(_),
                Some(Answer::Stale { .. } | Answer::Refused(Refusal::Pulling)),
            ) => {}
            _ => env.note_missed(node, write),
        }
    }
}

/// Whether an answer is one of those that `committed` counts.
fn take_answer(committed: &mut HashMap<Version, u32>, write: &WriteOp<'_>) -> bool {
    // A transaction's record has the version of its keys, and is retired by now.
    let Some(owed) = committed
        .get_mut(&write.version)
        .filter(|_| !is_record(write.key))
    else {
        return false;
    };
    *owed -= 1;
    if *owed == 0 {
        committed.remove(&write.version);
    }
    true
}

/// Sends a committed write to an owner that lacks it. Returns whether an answer will come.
pub fn resend(env: &mut Env, slot: usize, owner: NodeIx, write: &WriteOp<'_>) -> bool {
    if planted(Mutation::RefusalIsStored) {
        return false;
    }
    let call = env.operations.call(slot);
    let is_sent = env.push(owner, Lane::Data, call, &PeerOp::Apply(*write));
    if !is_sent {
        env.note_missed(owner, write);
    }
    is_sent
}
