//! The members beside this node's rosters: who takes part in a [rebalance](super::placing), and who is a majority.

use std::sync::Arc;

use super::member::{Member, State};
use super::members::Members;
use super::message::Message;
use super::roster::Roster;
use super::roster_change::{RosterChange, Stage};
use super::standing::{BASE, Places, Progress, READY, SWITCHED, Standing, TARGET};
use crate::cluster::placement::Placed;
use crate::hash::splitmix64;
use crate::mutation::{Mutation, planted};

/// What the rules of membership read. It can change nothing.
#[derive(Clone, Copy)]
pub struct Situation<'a> {
    pub(super) members: &'a Members,
    pub(super) change: &'a RosterChange,
}

impl<'a> Situation<'a> {
    /// The roster this node reads from.
    pub fn reading(&self) -> &'a Roster {
        match self.stage() {
            Stage::Switched => self.target(),
            Stage::Joint | Stage::Ready | Stage::Settled => self.base(),
        }
    }

    /// The second roster this node writes to during a rebalance.
    pub fn also(&self) -> Option<&'a Roster> {
        match self.stage() {
            Stage::Joint | Stage::Ready => Some(self.target()),
            Stage::Switched => Some(self.base()),
            Stage::Settled => None,
        }
    }

    /// This node's rebalance stage.
    pub fn stage(&self) -> Stage {
        self.change.stage()
    }

    /// How many rosters were settled.
    pub fn epoch(&self) -> u64 {
        self.change.epoch()
    }

    /// A hash of the rebalance's participants once all are known to write to the new roster too,
    /// which makes copies valid; 0 until then. It changes if a participant abandons the target,
    /// even temporarily.
    pub fn copying(&self) -> u64 {
        self.change.copying()
    }

    /// The old roster, of which a majority must be alive for owners to change.
    pub(super) fn base(&self) -> &'a Roster {
        self.change.base()
    }

    /// The next roster; the old one if no rebalance is running.
    pub(super) fn target(&self) -> &'a Roster {
        self.change.target()
    }

    /// Whether a member may own partitions at present, or is about to.
    pub fn may_own(&self, id: &str) -> bool {
        self.base().contains(id) || self.target().contains(id)
    }

    /// Whether this node has sealed the running rebalance.
    pub fn is_sealed(&self) -> bool {
        self.change.is_sealed()
    }

    /// Whether all are known to have switched to the new roster.
    pub fn is_closing(&self) -> bool {
        self.change.is_closing()
    }

    /// Whether this node's place is kept when it leaves now.
    pub(super) fn keeps_place(&self) -> bool {
        let id = &self.members.me.identity.id;
        self.base().contains(id) && self.target().contains(id)
    }

    /// A member's roster flags and zones, for an outgoing message.
    pub(super) fn places(&self, id: &str) -> Places {
        let (base, target) = (self.base(), self.target());
        let is_me = *id == *self.members.me.identity.id;
        let (in_base, in_target) = (base.zone_of(id), target.zone_of(id));
        Places {
            marks: mark(BASE, in_base.is_some())
                | mark(TARGET, in_target.is_some())
                | mark(SWITCHED, is_me && self.stage() == Stage::Switched)
                | mark(READY, is_me && self.stage() == Stage::Ready),
            base_zone: in_base.unwrap_or_default(),
            target_zone: in_target.unwrap_or_default(),
        }
    }

    /// Whether all live members agree on who is draining and have reached this node's epoch. The
    /// first stops two nodes from breaking a quorum by leaving unaware of each other. The second
    /// ensures that no member still waits for this node's standing.
    pub fn leavers_agreed(&self) -> bool {
        let leavers = self.leavers();
        let agrees = |member: &Member| {
            member.standing.leavers == leavers && member.standing.epoch >= self.epoch()
        };
        let mut others = self.others_needed();
        others.all(|member| !member.state.is_probed() || agrees(member))
            || planted(Mutation::LeaveUnannounced)
    }

    /// A hash of the members known to be draining, and of how far each abstains.
    pub(super) fn leavers(&self) -> u64 {
        let others = self.others_needed();
        let others = others.filter(|member| member.standing.draining);
        let me = self.members.draining.then_some(&self.members.me);
        others.chain(me).fold(0, |set, member| {
            set ^ splitmix64(
                name_of(member) ^ member.standing.life ^ (member.standing.abstention as u64) << 62,
            )
        })
    }

    /// Whether a participant has settled a roster without this node. It need not be this node's target,
    /// so that counts as no vote for it.
    pub(super) fn may_have_missed_failover(&self) -> bool {
        self.has_failover()
            && !self.all_needed(|standing| standing.epoch <= self.epoch())
            && !planted(Mutation::LaterEpochIsConsent)
    }

    /// Whether `has` is true for every participant, including this node.
    pub(super) fn all_needed(&self, has: impl Fn(&Standing) -> bool) -> bool {
        let others = &mut self.others_needed();
        has(&self.members.me.standing) && others.all(|member| has(&member.standing))
    }

    /// The other participants in a rebalance: members that serve, members of the old roster that
    /// may have started to, and dead members that may still be serving elsewhere. The dead are
    /// removed or awaited after the grace period, and by then they are fenced.
    pub(super) fn others_needed(self) -> impl Iterator<Item = &'a Member> {
        let others = self.members.others.values().map(|peer| &peer.member);
        others.filter(move |member| {
            let serves = member.standing.serves() || self.base().contains(&member.identity.id);
            let is_there = member.state != State::Left && !member.said_goodbye();
            serves
                && is_there
                && !self.is_passed_over(&member.identity.id)
                && !self.goes_on_without(member)
        })
    }

    /// See [`Self::copying`].
    pub(super) fn companions(&self) -> u64 {
        let (epoch, target) = (self.epoch(), self.target().id);
        if !self.all_needed(|standing| standing.reached(epoch, target, Stage::Joint)) {
            return 0;
        }
        let all = self
            .others_needed()
            .chain(std::iter::once(&self.members.me));
        let companions = all.fold(0, |set, member| {
            let Standing { life, attempt, .. } = member.standing;
            set ^ splitmix64(name_of(member) ^ life ^ u64::from(attempt) << 40)
        });
        companions.max(1)
    }

    /// Whether every member added by the new roster is up and holds its future partitions.
    /// Advancing earlier would leave keys one owner short.
    pub(super) fn newcomers_have_copied(&self) -> bool {
        let (base, target) = (self.base(), self.target());
        let has_copied = |member: &Placed| match self.members.others.get(&member.id) {
            Some(peer) => {
                let Member {
                    state, standing, ..
                } = &peer.member;
                state.is_probed() && standing.has_copied(self.epoch(), target.id, self.copying())
            }
            None => member.id == self.members.me.identity.id,
        };
        let members = target.members.iter();
        let mut newcomers =
            members.filter(|it| target.is_present(&it.id) && !base.is_present(&it.id));
        newcomers.all(has_copied)
    }

    /// Whether this node may abandon its target because no node can have switched. That holds if it
    /// never announced Ready: it chose the target itself, or all participants know this process and
    /// are still Joint. It also holds if a member of the old roster has a different target, and so
    /// never announced Ready either.
    pub(super) fn may_turn(&self) -> bool {
        let (base, target) = (self.base(), self.target());
        let (epoch, stage, copying) = (self.epoch(), self.stage(), self.copying());
        let is_joint = |standing: &Standing| {
            standing.reached(epoch, target.id, Stage::Joint)
                && standing.stage == Stage::Joint
                && standing.progress == Progress::Copying(copying)
        };
        let never_ready = stage == Stage::Joint
            && (self.change.is_turned_here() || copying != 0 && self.all_needed(is_joint));
        let turned = |member: &Member| {
            member.state.is_probed()
                && base.contains(&member.identity.id)
                && member.standing.serves()
                && member.standing.epoch == epoch
                && member.standing.target != target.id
        };
        never_ready || self.others_needed().any(turned)
    }

    /// Whether this node is a newcomer whose target a member of the old roster knows of, and has not turned
    /// to. That member may be unable to abort, and would then wait for this node for ever.
    pub(super) fn must_follow(&self, message: &Message, target: &Roster) -> bool {
        let (me, own) = (&self.members.me, self.target().id);
        let knows_own_target = message.updates.iter().any(|update| {
            let Standing { life, target, .. } = update.standing;
            update.identity.id == me.identity.id && life == me.standing.life && target == own
        });
        self.change.is_turned_here()
            && target.id != own
            && knows_own_target
            && self.base().contains(&message.from.id)
            && !self.base().contains(&me.identity.id)
            && !planted(Mutation::NewcomerKeepsTarget)
    }

    /// The members of the old roster.
    pub(super) fn owners(self) -> impl Iterator<Item = &'a Member> {
        self.members
            .all()
            .filter(move |it| self.base().contains(&it.identity.id))
    }

    /// Whether this node or another has found a member dead beyond its grace period, and left it its place.
    pub(super) fn is_awaited(&self, member: &Member) -> bool {
        let id = &member.identity.id;
        member.state == State::Dead
            && (self.target().awaited().contains(id)
                || self.members.others.get(id).is_some_and(|it| it.is_awaited))
    }

    /// Whether rebalances pass over an awaited member. Beside a member without a full grace period they end its wait instead.
    pub(super) fn goes_on_without(&self, member: &Member) -> bool {
        self.is_awaited(member) && self.members.all_have_full_grace()
    }

    fn without_vote(&self) -> &[Arc<str>] {
        match planted(Mutation::AwaitedVote) {
            true => &[],
            false => self.base().awaited(),
        }
    }

    fn votes(&self, member: &Member) -> bool {
        !self.without_vote().contains(&member.identity.id)
    }

    /// Whether the members that `counts` picks have more than half of the votes. Awaited members break a tie.
    /// Any two such sets have a member in common.
    pub(super) fn outvotes(&self, counts: impl Fn(&Member) -> bool) -> bool {
        let (base, mut votes, mut places) = (self.base(), 0, 0);
        for member in self
            .members
            .all()
            .filter(|it| counts(it) && base.contains(&it.identity.id))
        {
            votes += usize::from(self.votes(member));
            places += 1;
        }
        let voters = base.members.len().saturating_sub(self.without_vote().len());
        (2 * votes, 2 * places) > (voters, base.members.len())
    }

    /// Whether the members that `counts` picks [outvote](Self::outvotes) the rest, or are all voters that have not departed.
    pub(super) fn is_majority(&self, counts: impl Fn(&Member) -> bool) -> bool {
        if self.outvotes(&counts) {
            return true;
        }
        let has_departed = |it: &Member| {
            self.members
                .others
                .get(&it.identity.id)
                .is_some_and(|it| it.said.has_departed)
        };
        let counted = self
            .owners()
            .filter(|it| self.votes(it) && counts(it))
            .count();
        let out = self
            .owners()
            .filter(|it| !self.votes(it) || has_departed(it) && !counts(it));
        let remaining = self.base().members.len() - out.count();
        counted > 0 && counted == remaining
            || planted(Mutation::MajorityOfRemaining) && counted * 2 > remaining
    }

    /// Whether the live members [are a majority](Self::is_majority).
    pub(super) fn sees_majority(&self) -> bool {
        self.is_majority(|member| member.state == State::Alive)
    }

    /// Whether the reachable members are no majority, so that owners cannot change.
    pub fn is_majority_lost(&self) -> bool {
        // When a whole cluster shuts down, its last nodes have lost nothing.
        let is_staying = self.members.me.state == State::Alive && !self.members.draining;
        self.members.joined && is_staying && !self.is_majority(|member| member.state.is_probed())
    }
}

fn name_of(member: &Member) -> u64 {
    xxhash_rust::xxh3::xxh3_64(member.identity.id.as_bytes())
}

fn mark(mark: u8, is_set: bool) -> u8 {
    if is_set { mark } else { 0 }
}
