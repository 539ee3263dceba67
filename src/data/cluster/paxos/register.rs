//! One key's exchange with its owners: what they were asked, what they have promised, and what they have reported.
//!
//! A change has one register. A transaction has one for its record, and one for each key. A register sends
//! and counts, and never decides which round comes next.

mod accept;
mod denials;
mod prepare;
mod propose;
mod withdrawal;

use self::denials::Denial;
pub use self::prepare::{Ask, Role, Wants};
use self::propose::Proposal;
pub use self::propose::propose_to;
use super::contention::{Contention, Setback};
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Best, BestBody, Env, OwnerSet, PeerAnswer, Stamp, Targets};
use crate::cluster::message::{Answer, PeerOp, WriteOp};
use crate::cluster::quorum::spread::Missed;
use crate::cluster::replica::Here;
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::Consistency;
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::store::Tiers;

/// One key of an operation.
#[derive(Debug, Default)]
pub struct Register {
    hash: KeyHash,
    /// Zero until the first promise is asked for. A later Look may find that its write has succeeded.
    ballot: Version,
    /// Owners that may have promised the ballot. Cleared when it is used or withdrawn.
    promised: OwnerSet,
    /// The owners that lack the ballot's write.
    missed: Missed,
    /// The first owner, if this node may be in its line.
    line: Option<NodeIx>,
    ask: Ask,
    survey: Survey,
    votes: Votes,
}

/// Whom a Look or a Prepare has asked, and what they have reported. Accept and Confirm build on it.
#[derive(Debug, Default)]
pub struct Survey {
    pub configuration: Configuration,
    pub targets: Targets,
    /// Owners not asked yet. After a proposal that is its sponsor, until another owner has stored it.
    pub unasked: OwnerSet,
    newest: Option<Best>,
    /// Owners that hold the partition.
    pub held: OwnerSet,
    /// Owners that have the newest item and are sure of it.
    pub same: OwnerSet,
    /// Owners that have the newest item, sure or not.
    pub have: OwnerSet,
    /// Whether an owner is not sure of its item.
    pub has_doubt: bool,
    /// Owners that have no item and are sure of it.
    absent: OwnerSet,
    /// The floors that owners reported in place of an item.
    denials: Vec<Denial>,
    /// Whether the newest item is in a dispute that all owners together cannot decide.
    pub is_undecidable: bool,
    /// The tiers in which an owner has no room to keep an item.
    pub full: Tiers,
}

/// How the owners have responded in one round.
#[derive(Debug, Default)]
pub struct Votes {
    /// Whether the round is an Accept.
    is_on_new_item: bool,
    proposal: Option<Proposal>,
    /// Owners that have yet to respond.
    pub open: OwnerSet,
    /// Owners that completed the round.
    pub done: OwnerSet,
    /// Owners whose result is unknown.
    pub lost: OwnerSet,
    /// Owners that were asked for the value.
    pub sources: OwnerSet,
    /// Whether a call to a peer has completed, so a retry need not pause.
    pub heard: bool,
    /// Whether an owner has refused.
    pub refused: bool,
    /// The record whose hold was the reason, if any.
    pub holder: Option<PartitionId>,
    /// Whether such a hold was for a part of a large transaction.
    pub met_part: bool,
    /// Whether an owner has refused because the key awaits a transaction.
    pub met_transaction: bool,
    /// Whether it was for a newer plain write.
    pub is_outrun: bool,
    /// The newest version for which an owner has refused the new item.
    outbid_by: Version,
}

impl Votes {
    /// Whether an owner has done what the round asks, or may have.
    pub fn may_have_effect(&self) -> bool {
        (self.done | self.lost).any()
    }
}

impl Register {
    pub fn new(hash: KeyHash) -> Self {
        Self {
            hash,
            ..Self::default()
        }
    }

    /// Gives a blank register its key. That is cheaper than replacing it.
    pub fn assign(&mut self, hash: KeyHash, targets: &Targets) {
        (self.hash, self.survey.targets) = (hash, *targets);
    }

    pub fn hash(&self) -> KeyHash {
        self.hash
    }

    pub fn ballot(&self) -> Version {
        self.ballot
    }

    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    pub fn votes(&self) -> &Votes {
        &self.votes
    }

    pub fn targets(&self) -> &Targets {
        &self.survey.targets
    }

    /// The newest item that the owners have reported, even if it is deleted or expired.
    pub fn newest(&self) -> Option<&Best> {
        self.survey.newest.as_ref()
    }

    pub fn stamp(&self) -> Option<Stamp> {
        self.newest().map(Best::stamp)
    }

    pub fn visible(&self, now: UnixMs) -> Option<&Best> {
        self.newest().filter(|it| it.is_visible(now))
    }

    /// Replaces the newest item, whose value counts as collected while it is here.
    pub fn replace_newest(&mut self, env: &mut Env, newest: Option<Best>) -> Option<Best> {
        env.operations.collected_bytes += newest.as_ref().map_or(0, Best::bytes);
        env.operations.collected_bytes -= self.newest_bytes();
        std::mem::replace(&mut self.survey.newest, newest)
    }

    fn newest_bytes(&self) -> usize {
        self.newest().map_or(0, Best::bytes)
    }

    pub fn suffices(&self, owners: OwnerSet) -> bool {
        let held = owners & self.survey.held;
        self.targets().suffice(Consistency::Quorum, owners, held)
    }

    /// Whether a quorum has completed the round.
    pub fn has_quorum(&self) -> bool {
        self.suffices(self.votes.done)
    }

    /// Whether `owners` reach a quorum if all others but `excluded` respond and hold the partition.
    pub fn may_suffice(&self, owners: OwnerSet, excluded: OwnerSet) -> bool {
        let more = (self.votes.open | self.survey.unasked) & !excluded;
        let held = (owners & self.survey.held) | more;
        self.targets()
            .suffice(Consistency::Quorum, owners | more, held)
    }

    /// Whether to wait for `owners` to become a quorum. After a refusal, another try is quicker than
    /// a slow owner.
    pub fn is_worth_waiting(&self, env: &Env, owners: OwnerSet) -> bool {
        let open = self.votes.open.when(self.votes.refused);
        self.may_suffice(owners, env.slow_among(self.targets(), open))
    }

    /// Whether an owner has refused, and all that have yet to answer are late.
    pub fn awaits_only_stalled(&self, env: &Env) -> bool {
        let running = self
            .targets()
            .filter(self.votes.open, |it| !env.is_stalled(it));
        self.votes.refused && running.is_empty()
    }

    /// Whether any of these owners is not slow.
    pub fn has_prompt(&self, env: &Env, owners: OwnerSet) -> bool {
        owners != env.slow_among(self.targets(), owners)
    }

    /// The owners that count towards proving the newest item.
    pub fn proofs(&self) -> OwnerSet {
        match self.newest() {
            None => self.survey.absent,
            Some(it) if it.is_denial() && planted(Mutation::AbsenceUnconfirmed) => self.votes.done,
            Some(_) => self.survey.same,
        }
    }

    /// Whether a quorum has the newest item, and no earlier ballot can replace it any more.
    pub fn is_proven(&self) -> bool {
        self.suffices(self.proofs())
    }

    /// Whether an owner may wait for this node's write.
    pub fn holds_promise(&self) -> bool {
        self.promised.any()
    }

    pub fn begin_round(&mut self) {
        self.votes = Votes::default();
    }

    /// Reports the setbacks of a round that is over.
    pub fn end_round(&mut self, contention: &mut Contention) {
        contention.note(Setback::Outbid(self.votes.outbid_by));
        if self.votes.refused {
            contention.note(Setback::Refused);
        }
        if self.votes.holder.is_some() {
            contention.note(Setback::Held);
            // All owners then keep the key free for the next try.
            if self.ask.role == Role::OnlyKey {
                contention.note(Setback::Interrupted);
            }
        }
        if std::mem::take(&mut self.votes.is_outrun) {
            contention.note(Setback::Outrun);
        }
    }

    /// Gives up on the answers that are still to come.
    pub fn stop_waiting(&mut self) {
        self.votes.open = OwnerSet::NONE;
    }

    /// Records that a call has completed, so that a retry need not pause.
    pub fn note_heard(&mut self, owner: OwnerSet) {
        self.votes.open &= !owner;
        self.votes.heard = true;
    }

    /// Records that the newest item's value is not here. If this node reported it, a plain write has replaced it.
    pub fn note_missing_value(&mut self) {
        self.votes.is_outrun |= self
            .newest()
            .is_some_and(|it| matches!(it.body, BestBody::Local));
    }

    /// Records an owner's response to the present round.
    pub fn note_answer(&mut self, here: &mut Here<'_>, op: &PeerOp<'_>, peer: &PeerAnswer<'_>) {
        let bit = self.targets().bit(peer.node);
        self.note_heard(bit);
        match (op.write(), peer.answer) {
            // Under other rosters its quorums may not overlap with ours, so it counts for nothing.
            (write, Answer::Stored { .. } | Answer::Promised { .. }) if !peer.agrees => {
                self.lose(bit, write)
            }
            (Some(write), answer) => self.note_accepted(here, bit, write, answer),
            (None, answer) => self.note_promised(here, peer.node, answer),
        }
    }

    /// Records that an owner's result is unknown.
    pub fn lose(&mut self, owner: OwnerSet, write: Option<&WriteOp<'_>>) {
        self.votes.lost |= owner;
        if let Some(write) = write.filter(|_| self.votes.is_on_new_item) {
            self.missed.note(owner, write);
        }
    }
}
