//! The first try of a plain write, and the end of a change's first try (`paxos::attempts`).
//!
//! Nearly every write is stored by all its owners at once. An *attempt* keeps only what that case needs: who has yet to
//! answer. The write itself stays in the frames, and in its batch.
//!
//! Anything else *unpacks* the attempt into the state of `writes` or `spread`, which goes on from the same answers:
//!
//! - an answer other than that a holder has stored the write, under the same configuration;
//! - a failed call;
//! - a reply that stops waiting for an owner;
//! - a new view, before it applies. So an attempt needs no copy of its owners' roles.

use super::spread::SpreadWork;
use super::writes::{Answers, Sent, WriteWork, count_acknowledged, written};
use super::{Quorum, Work};
use crate::clock::{SteadyMs, Version};
use crate::cluster::env::{Env, OwnerSet, Runner, Targets, Wait};
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::{Consistency, Outcome};
use crate::hash::PartitionId;
use crate::mutation::{Mutation, planted};
use crate::store::ValueView;

/// The most owners of an attempt.
const OWNERS_MAX: usize = 3;

/// The owners whose answers an attempt awaits.
#[derive(Clone, Copy, Debug)]
pub struct Awaited {
    /// As in its [`Targets`].
    owners: [NodeIx; OWNERS_MAX],
    len: u8,
    pub open: OwnerSet,
}

impl Awaited {
    /// Whether a write to these owners can be an attempt: they are few, and form one roster.
    #[inline]
    pub fn suits(targets: &Targets) -> bool {
        targets.len <= OWNERS_MAX && targets.also.is_empty()
    }

    #[inline]
    pub fn new(targets: &Targets, open: OwnerSet) -> Self {
        debug_assert!(Self::suits(targets));
        let (owners, len) = (
            std::array::from_fn(|at| targets.list[at]),
            targets.len as u8,
        );
        Self { owners, len, open }
    }

    /// All owners, awaited or not.
    #[inline]
    pub fn owners(&self) -> &[NodeIx] {
        &self.owners[..self.len.into()]
    }

    /// Records an owner's answer, and returns its bit.
    #[inline]
    pub fn note(&mut self, node: NodeIx) -> OwnerSet {
        let position = self.owners.iter().position(|&it| it == node);
        let bit = position.map_or(OwnerSet::NONE, OwnerSet::only);
        debug_assert!((self.open & bit).any(), "an owner answers an attempt once");
        self.open &= !bit;
        bit
    }

    #[inline]
    fn nodes(&self) -> impl Iterator<Item = NodeIx> {
        let owners = self.owners.iter().enumerate();
        owners.filter_map(|(at, &node)| (self.open & OwnerSet::only(at)).any().then_some(node))
    }
}

/// A write of which all answers so far are as expected.
#[derive(Debug)]
pub struct Attempt {
    pub partition: PartitionId,
    pub version: Version,
    pub awaited: Awaited,
    pub stage: Stage,
}

#[derive(Debug)]
pub enum Stage {
    /// A plain write that has no quorum yet.
    Sent {
        level: Consistency,
        /// How many owners its level needs.
        needed: u8,
        deletes: bool,
        stored: OwnerSet,
        sent: Sent,
        patience: SteadyMs,
    },
    /// Its reply waits for the other owners.
    Committed {
        /// By the `WaitClock`.
        since: SteadyMs,
        /// The batch of each further operation that shares the write.
        followers: Vec<usize>,
    },
}

impl Attempt {
    /// The owners that its reply waits for.
    pub(super) fn waits(&self) -> impl Iterator<Item = Wait> {
        self.awaited.nodes().filter_map(|node| match self.stage {
            Stage::Sent { .. } => None,
            Stage::Committed { since, .. } => Some(Wait {
                node,
                since,
                follows_lapse: false,
            }),
        })
    }
}

impl Quorum {
    /// Counts a holder that has stored a slot's write, if that is an attempt which expects just this. Returns whether it has.
    #[inline]
    pub fn count_stored(
        &mut self,
        env: &mut Env,
        slot: usize,
        node: NodeIx,
        configuration: Option<Configuration>,
    ) -> bool {
        let Work::Attempt(attempt) = &mut self.work[slot] else {
            return false;
        };
        match &mut attempt.stage {
            Stage::Sent { sent, .. } if configuration != Some(sent.configuration) => return false,
            Stage::Sent {
                needed,
                deletes,
                stored,
                ..
            } => {
                *stored |= attempt.awaited.note(node);
                if stored.len() < usize::from(*needed) {
                    return true;
                }
                count_acknowledged(env, slot);
                (env.operations).set_outcome(slot, written(*deletes, attempt.version));
                attempt.stage = Stage::Committed {
                    since: env.peers.wait_clock.now(),
                    followers: Vec::new(),
                };
            }
            Stage::Committed { .. } => _ = attempt.awaited.note(node),
        }
        self.check_attempt(env, slot);
        true
    }

    /// Sets the outcome of a change whose attempt is committed. Like [`Quorum::spread`], its batch goes on later.
    #[inline]
    pub fn spread_attempt(
        &mut self,
        env: &mut Env,
        slot: usize,
        attempt: Attempt,
        outcome: Outcome<ValueView<'_>>,
    ) {
        env.operations.hand_to(slot, Runner::Quorum);
        env.operations.set_outcome(slot, outcome);
        self.put(slot, Work::Attempt(attempt));
        self.check_attempt(env, slot);
    }

    /// Releases the reply of a committed attempt unless an awaited owner has yet to respond.
    pub(super) fn check_attempt(&mut self, env: &mut Env, slot: usize) {
        let Work::Attempt(Attempt {
            awaited,
            stage: Stage::Committed { followers, .. },
            ..
        }) = &mut self.work[slot]
        else {
            return;
        };
        if awaited.open.is_empty() {
            let followers = std::mem::take(followers);
            self.release_replies(env, slot, followers);
        } else if !awaited.nodes().any(|it| env.waits_for(it)) || planted(Mutation::ReplyAtQuorum) {
            self.unpack(env, slot);
            self.check_spread(env, slot);
        }
    }

    /// Gives a slot's attempt, if it has one, the state that can handle any event.
    #[inline]
    pub fn unpack(&mut self, env: &mut Env, slot: usize) {
        if let Some(work @ Work::Attempt(_)) = self.work.get_mut(slot)
            && let Work::Attempt(attempt) = std::mem::take(work)
        {
            *work = unpacked(env, attempt);
        }
    }
}

#[cold]
fn unpacked(env: &mut Env, attempt: Attempt) -> Work {
    env.counters.attempts_unpacked += 1;
    let (version, open) = (attempt.version, attempt.awaited.open);
    match attempt.stage {
        Stage::Sent {
            level,
            stored,
            sent,
            patience,
            ..
        } => {
            let stored = stored.when(!planted(Mutation::UnpackForgetsStored));
            let sent = Some((sent, Answers::of_holders(stored, open)));
            Work::Write(WriteWork::new(
                env,
                attempt.partition,
                (version, level),
                sent,
                patience,
            ))
        }
        Stage::Committed { since, followers } => {
            let targets = Targets::of(&env.view, attempt.partition);
            Work::Spread(SpreadWork::new((&targets, open), version, since, followers))
        }
    }
}
