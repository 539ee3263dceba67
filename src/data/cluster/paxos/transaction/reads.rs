//! Transactions that only read need no promise, so their nodes do not take turns.
//!
//! If a whole group is expected to write nothing (`env::read_history`), it begins with a Look at the record and the
//! keys. That proves each key as a linearizable read does, and an owner is not sure of a key that a transaction may
//! still write (`replica::holds`). The items must also have been current *at one moment*, which holds if:
//!
//! - the previous Look has proven the same items. The moment lies between the two.
//! - or they are of one partition, and every owner has reported them in one frame. The moment is when those that had answered first
//!   formed a quorum. That quorum had the items by then, and no other could have had a newer one.
//!
//! One Look at a mere quorum would not do. Between its answers, the other owners could acknowledge a write of one key,
//! and then answer a read of another with an older item than the Look returns.
//!
//! The members then run on those items. If one writes after all, the group starts over with a Prepare. A group that
//! meets a promise first looks again: with promises of their own, readers would keep each other taking turns for ever.

use std::collections::HashMap;

use super::{Transaction, queued_transactions};
use crate::branches::{Branch, reached};
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{PeerAnswer, Stamp};
use crate::cluster::paxos::contention::Setback;
use crate::cluster::paxos::keys::Key;
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::mutation::{Mutation, planted};

/// A transaction's attempts to read without promises.
#[derive(Debug, Default)]
pub(super) struct Looks {
    /// When the last began, and the frames in which peers have reported its keys.
    began: UnixMs,
    frames: Vec<(NodeIx, u64)>,
    /// The items that an earlier one has proven, and the count of invalidations then.
    proven: HashMap<Box<[u8]>, Option<Stamp>>,
    invalidations: u32,
    has_had_turn: bool,
    /// Whether a key has had an open waypoint. Without holds, a write that it covers may arrive unseen before it is passed.
    pub has_met_waypoint: bool,
}

impl Looks {
    pub fn note_frame(&mut self, peer: &PeerAnswer<'_>) {
        if !self.frames.contains(&(peer.node, peer.frame)) {
            self.frames.push((peer.node, peer.frame));
        }
    }
}

impl Transaction {
    /// Begins the first round, or starts over.
    pub(super) fn first_step(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        self.proposer.contention.start(false);
        if self.proposer.awaits_tour(first) {
            return Step::Ask(Phase::Turn);
        }
        if !self.expects_reads(here, first) {
            return Step::Ask(Phase::Prepare);
        }
        if !self.proposer.contention.take_look() {
            (here.env.read_history).note_outrun(first.hash, self.proposer.register.stamp());
            return Step::Ask(Phase::Prepare);
        }
        self.look(here.now)
    }

    /// Uses this node's turn of a tour. A Look travels ahead of the tour, and so meets no promise.
    pub(super) fn begin_turn(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        here.env.read_history.forget_outrun(first.hash);
        let is_first = !std::mem::replace(&mut self.looks.has_had_turn, true);
        match is_first && self.expects_reads(here, first) {
            true => self.look(here.now),
            false => Step::Ask(Phase::Prepare),
        }
    }

    fn expects_reads(&self, here: &Here<'_>, first: &Request<'_>) -> bool {
        self.proposer.register.ballot() == Version::ZERO
            && !here.env.local.records().is_awaited(first.hash.partition())
            && queued_transactions(here.env, first, first.count_followers()).all(|it| {
                it.staging().is_none()
                    && (it.only_reads() || here.env.read_history.expects_read(first.hash, &*it))
            })
    }

    fn look(&mut self, now: UnixMs) -> Step {
        self.looks.began = now;
        self.looks.frames.clear();
        Step::Ask(Phase::Look)
    }

    pub(super) fn after_looking(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        debug_assert!(self.proposer.register.ballot() == Version::ZERO);
        debug_assert!(self.proposer.unconfirmed().is_none());
        if !self.ask_for_keys(here, first) {
            return Step::Wait;
        }
        if let Some(step) = self.await_proofs(here) {
            return step;
        }
        let is_open = |key: &Key| here.env.waypoints.is_open(key.register.hash());
        if self.looks.has_met_waypoint
            && !self.keys.iter().any(is_open)
            && self.members.iter().any(|it| it.heeds_waypoints())
        {
            (self.looks.has_met_waypoint, self.looks.proven) = Default::default();
            return Step::Ask(Phase::Start);
        }
        if self.is_one_moment(here)
            && let Some(step) = self.run_readers(here)
        {
            return step;
        }
        // A member may have added keys, which have no proof.
        let proven = self.keys.iter().filter(|it| it.register.proofs().any());
        let proven = proven.map(|key| (key.name.clone(), key.register.stamp()));
        self.looks.proven = proven.collect();
        self.looks.invalidations = self.proposer.group.invalidations();
        Step::Ask(Phase::Start)
    }

    /// `None` once every key is proven, and the prompt owners have all answered.
    fn await_proofs(&mut self, here: &mut Here<'_>) -> Option<Step> {
        let record = &self.proposer.register;
        let open = record.targets().among(record.votes().open).map(|it| it.1);
        let open = Vec::from_iter(open.chain(self.owners.open().map(|it| it.0)));
        let (record, keys) = (&mut self.proposer.register, &mut self.keys);
        let has_quorum = record.has_quorum() && keys.iter().all(|it| it.register.has_quorum());
        if open.iter().any(|&it| !has_quorum || !here.env.is_slow(it)) {
            return Some(Step::Wait);
        }
        // A record in dispute may have writes that the owners of this quorum know nothing of.
        if !has_quorum
            || !record.weigh_denials(here.env, here.now)
            || record.survey().is_undecidable
        {
            return Some(Step::Ask(Phase::Prepare));
        }
        if planted(Mutation::LookPastPromises) {
            keys.iter_mut().for_each(|it| it.register.ignore_doubts());
        }
        if keys.iter().any(|it| it.register.survey().has_doubt) {
            self.proposer.contention.note(Setback::Refused);
            return Some(Step::Ask(Phase::Start));
        }
        let mut registers = keys.iter_mut().map(|it| &mut it.register);
        let is_proven = registers.all(|it| it.weigh_denials(here.env, here.now) && it.is_proven());
        (!is_proven).then_some(Step::Ask(Phase::Prepare))
    }

    /// Whether the proven items were all current at once, and look now as they did then.
    fn is_one_moment(&self, here: &Here<'_>) -> bool {
        let (keys, looks, targets) = (&self.keys, &self.looks, self.proposer.register.targets());
        let peers = targets.all() & !targets.bit(here.env.view.me());
        // The keys of other partitions may be on other cores.
        let is_unanimous = keys.are_all_in(self.proposer.register.hash().partition())
            && keys.iter().all(|it| it.register.proofs() == targets.all())
            && (looks.frames.len() == peers.len() || planted(Mutation::LookAcrossFrames))
            || planted(Mutation::LookAtQuorumOnce);
        let is_unchanged = |key: &Key| {
            let (before, stamp) = (looks.proven.get(&key.name), key.register.stamp());
            before.is_some_and(|it| *it == stamp || planted(Mutation::LookTwiceAtAnything))
        };
        // An invalidation can make a key absent again without a trace.
        let is_repeated = || {
            looks.invalidations == here.env.local.invalidations() && keys.iter().all(is_unchanged)
        };
        // An item that has expired since may have been renewed in time.
        let has_expired = keys.stamps(looks.began) != keys.stamps(here.now)
            && !planted(Mutation::ExpireAfterLook);
        (keys.len() < 2 || is_unanimous || is_repeated()) && !has_expired && !keys.is_torn(here)
    }

    /// Runs the members. `None` if the owners have to be asked again first.
    fn run_readers(&mut self, here: &mut Here<'_>) -> Option<Step> {
        let outcomes = match self.run_group(here) {
            Ok(outcomes) => outcomes,
            Err(step) => {
                if self.keys.iter().any(Key::wants_all_values) {
                    self.proposer.want_all_values();
                }
                return step;
            }
        };
        if self.keys.has_writes() && !planted(Mutation::DropWriteOfReader) {
            return Some(Step::Ask(Phase::Prepare));
        }
        reached(Branch::ShareReadOfTag);
        let outcome = outcomes[0];
        self.proposer.group.replace_outcomes(outcomes);
        Some(Step::Unchanged(outcome))
    }
}
