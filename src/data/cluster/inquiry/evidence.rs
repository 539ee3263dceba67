//! The owners' testimonies, and what follows from them.
//!
//! A write is *chosen* once a quorum has voted for it. Every higher ballot then finds it or a newer
//! item. An operation answers its client only from a chosen write, so a write has had an effect only if
//! it is chosen, or if a chosen one *descends* from it through the bases of conditional writes.
//!
//! To rule that out for ever takes a *cut*: a stamp above which no write can descend from ours, except
//! through the cut itself. There are two kinds:
//!
//! - a chosen write, because every higher ballot builds on it or on a newer item;
//! - a stamp that lies between the promises and the items of a quorum, because every higher ballot has
//!   yet to ask one of these owners.
//!
//! Votes up to the cut are final at the owners whose items have reached it.
//!
//! While a key moves, its old owners vote until they switch, and its new owners from then on
//! ([`View::has_learners`](crate::cluster::View::has_learners)). A majority of either then chooses a write, once a quorum
//! of both has it or a newer item.

use crate::cluster::env::{OwnerSet, Stamp, Targets, is_ballot};
use crate::cluster::message::{Testimony, Vote, VoteKind};
use crate::commands::Consistency;
use crate::mutation::{Mutation, planted};

/// What the evidence says of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Effective,
    Void,
    /// A write that has yet to be made could still build on it.
    NoCut,
    /// It depends on votes that are not known.
    Ambiguous,
    /// All votes are known, and do not decide. Only a base that is still on its way can.
    Undecidable,
}

/// One owner's last [`Testimony`].
#[derive(Debug)]
pub(super) struct Witness {
    bit: OwnerSet,
    pub(super) holding: bool,
    pub(super) is_taken: bool,
    pub(super) is_reserved: bool,
    pub(super) sealed: Stamp,
    pub(super) promised: Stamp,
    votes: Vec<Vote>,
}

/// The evidence on one write.
#[derive(Debug)]
pub(super) struct Evidence {
    pub(super) write: Stamp,
    pub(super) targets: Targets,
    pub(super) has_learners: bool,
    /// The owners that have cast no vote since the write was sent.
    pub(super) abstainers: OwnerSet,
    /// The owners that have acknowledged the write.
    pub(super) stored: OwnerSet,
    pub(super) witnesses: Vec<Witness>,
}

impl Evidence {
    pub(super) fn add(&mut self, bit: OwnerSet, testimony: &Testimony<'_>) {
        debug_assert_eq!((bit & self.targets.all()).len(), 1, "a witness is an owner");
        self.witnesses.retain(|witness| witness.bit != bit);
        self.witnesses.push(Witness {
            bit,
            holding: testimony.holding,
            is_taken: testimony.is_taken,
            is_reserved: testimony.is_reserved,
            sealed: testimony.sealed,
            promised: testimony.promised,
            votes: testimony.votes().collect(),
        });
    }

    pub(super) fn owners(&self, is_meant: impl Fn(&Witness) -> bool) -> OwnerSet {
        let meant = self.witnesses.iter().filter(|witness| is_meant(witness));
        meant.fold(OwnerSet::NONE, |owners, witness| owners | witness.bit)
    }

    pub(super) fn suffice(&self, level: Consistency, owners: OwnerSet) -> bool {
        let held = owners & self.owners(|witness| witness.holding);
        self.targets.suffice(level, owners, held)
    }

    pub(super) fn finding(&self) -> Finding {
        let cast = self
            .votes()
            .filter(|it| !matches!(it.kind, VoteKind::Proposed { .. }));
        let mut writes: Vec<Stamp> = cast.map(|vote| vote.write).collect();
        writes.push(self.write);
        writes.sort_unstable();
        writes.dedup();
        // If any chosen write descends from ours, the lowest does.
        let chosen = writes.iter().copied().find(|&write| self.is_chosen(write));
        if chosen.is_some_and(|write| self.descends(write) == Some(true)) {
            return Finding::Effective;
        }
        let promises = self.witnesses.iter().map(|it| it.promised.max(self.write));
        let cuts = promises.filter(|&cut| self.is_quiet_above(cut));
        let Some(cut) = cuts.chain(chosen).min() else {
            return Finding::NoCut;
        };
        debug_assert!(cut >= self.write, "witnesses tell no older vote");
        let mut below = writes.into_iter().take_while(|&write| write <= cut);
        let is_open = below.any(|it| self.descends(it) != Some(false) && self.may_be_used(it));
        if !is_open || planted(Mutation::VoidIfAmbiguous) {
            return Finding::Void;
        }
        let is_past = |it: &Vote| it.write > cut && matches!(it.kind, VoteKind::Accepted { .. });
        match self.owners(|witness| witness.votes.iter().any(is_past)) | self.abstainers
            == self.targets.all()
        {
            true => Finding::Undecidable,
            false => Finding::Ambiguous,
        }
    }

    pub(super) fn votes(&self) -> impl Iterator<Item = &Vote> {
        self.witnesses.iter().flat_map(|witness| &witness.votes)
    }

    /// Each conditional write with its base.
    fn bases(&self) -> impl Iterator<Item = (Stamp, Stamp)> {
        self.votes().filter_map(|vote| match vote.kind {
            VoteKind::Accepted { base } | VoteKind::Refused { base } if base < vote.write => {
                Some((vote.write, base))
            }
            _ => None,
        })
    }

    /// Each refused proposal with its base. An owner that has failed since may have accepted it, and built on it.
    fn proposed_bases(&self) -> impl Iterator<Item = (Stamp, Stamp)> {
        self.votes().filter_map(|vote| match vote.kind {
            VoteKind::Proposed { base } if base < vote.write => Some((vote.write, base)),
            _ => None,
        })
    }

    fn voters(&self, write: Stamp, counts: impl Fn(VoteKind) -> bool) -> OwnerSet {
        let is_meant = |vote: &Vote| vote.write == write && counts(vote.kind);
        self.owners(|witness| witness.votes.iter().any(is_meant))
    }

    /// The owners that have vouched for a write.
    pub(super) fn supporters(&self, write: Stamp) -> OwnerSet {
        let voters = self.voters(write, |kind| {
            matches!(kind, VoteKind::Accepted { .. } | VoteKind::Shown)
        });
        voters | self.stored.when(write == self.write)
    }

    fn is_chosen(&self, write: Stamp) -> bool {
        let voters = self.supporters(write);
        if !self.has_learners || planted(Mutation::BothRostersChoose) {
            return self.suffice(Consistency::Quorum, voters)
                || (voters & !self.stored).any() && planted(Mutation::OneVoteChooses);
        }
        self.is_majority(voters & self.owners(|it| it.holding))
            && self.suffice(Consistency::Quorum, self.owners(|it| it.sealed >= write))
    }

    /// Whether these are most owners of a roster that has voted.
    fn is_majority(&self, voters: OwnerSet) -> bool {
        voters.is_majority_of(self.targets.reading) || voters.is_majority_of(self.targets.also)
    }

    fn is_quiet_above(&self, cut: Stamp) -> bool {
        let ignores_promises = planted(Mutation::CutBelowPromises);
        let quiet = self.owners(|it| (it.promised <= cut || ignores_promises) && it.sealed > cut);
        self.suffice(Consistency::Quorum, quiet)
    }

    /// Whether another operation may have answered from a write, or may yet.
    fn may_be_used(&self, write: Stamp) -> bool {
        // A quorum has promised a higher ballot before it had this write, and so never votes for it.
        if self.bases().any(|(by, base)| base < write && write < by) {
            return false;
        }
        let counts = |kind| match kind {
            // Only its own coordinator counts the acceptances of a write.
            VoteKind::Accepted { .. } => write != self.write,
            VoteKind::Shown | VoteKind::Possible => true,
            VoteKind::Refused { .. } | VoteKind::Proposed { .. } => false,
        };
        let undecided = self.targets.all() & !self.owners(|witness| witness.sealed > write);
        self.is_majority(self.voters(write, counts) | undecided & !self.abstainers)
    }

    /// Whether a write is ours or was computed from it. `None` if no witness knows one of the bases.
    fn descends(&self, mut write: Stamp) -> Option<bool> {
        while write > self.write && is_ballot(write) && !planted(Mutation::IgnoreBases) {
            let mut bases = self.bases().chain(self.proposed_bases());
            (_, write) = bases.find(|&(of, _)| of == write)?;
        }
        Some(write == self.write)
    }
}
