//! Rebalancing: how partition ownership changes without losing a write.
//!
//! A *roster* is a set of members; with the ring it determines the owners
//! ([`super::super::placement`]). Nodes learn of joins and leaves at different times, and two nodes
//! on different rosters could form disjoint quorums. So a rebalance proceeds in stages, and no node
//! is ever more than one stage ahead of another (after Rae et al., "Online, Asynchronous Schema
//! Change in F1", 2013):
//!
//! ```text
//!              reads from   writes to      advances when
//!   Settled    old          old            the membership calls for a new roster
//!   Joint      old          old and new    all are Joint, and hold what they own by the new one
//!   Ready      old          old and new    all are Ready
//!   Switched   new          old and new    all are Switched
//!   Settled    new          new
//! ```
//!
//! "Writes to old and new" means a quorum of each. Nodes in adjacent stages see each other's
//! writes, because each writes where the other reads ([`Terms::agree`]). The data new owners copy
//! while all are Joint, plus the writes they receive meanwhile, covers every acknowledged write. A
//! node gossips its stage in its [`Standing`], but only once all its cores have applied it.
//!
//! **All** means every member that may be serving. That includes members presumed dead, perhaps
//! wrongly, but not those that said goodbye. Dead members are removed after the grace period, and
//! by then they are fenced.
//!
//! **Exclusive.** Becoming Ready or Switched, or removing a member, requires a live majority of the
//! old roster, so at most one side of a network partition changes owners. A node that sees a
//! majority of the roster dead for half the grace period is *fenced*: it stops serving quorums,
//! because the others may remove it when the period ends. A node whose process stalled that long is
//! also fenced. Either fence stays until enough members have told their rosters.
//!
//! **Departures.** A member that said goodbye and has stayed away for the grace period has *departed*. The
//! rest count as a majority however few they are, but only all together: a departed member may have
//! returned through any one of them, beyond a network partition.
//!
//! **Aborting.** A rebalance finishes before the next begins, unless no node can have switched:
//! either this node has not announced Ready, or another node has changed target and so never
//! announced it. A node that adopted the rebalance from a peer cannot know what it announced before
//! a restart, so it does not abort on its own. A newcomer that comes too late for an abort adopts the
//! running rebalance, and becomes an owner in the next. With two copies, a death in the later stages
//! [seals](super::sealing) it.
//!
//! **Copies** are valid only while the participants stay the same ([`Membership::copying`]). If one
//! of them changed target or restarted, its writes may have bypassed a new owner. Comparing again
//! is cheap.
//!
//! **Catching up.** The epoch increases with each settled roster. A node adopts a peer's rosters
//! and stage when it starts, or when it sees a greater epoch or a later stage that it may have
//! missed. A [`Roster`]'s id depends on its predecessor's, so a node that was away while members
//! left and returned still sees a different roster. When two separately founded clusters meet, the
//! larger wins.
//!
//! **Waves.** A change that needs more room than the members have takes several rebalances ([`super::waves`]).
//!
//! **Zones.** A roster records zones ([`Placed`]) only when every member has one, so rolling them
//! out node by node causes a single rebalance.
//!
//! **Places.** A dead member keeps its place for the grace period. A draining member keeps it too,
//! since it is most likely restarting. But if the dead and draining members together would cost a
//! key its quorum, the draining ones lose their places and wait until others hold their data. No
//! member leaves until all agree on who is leaving. With fewer than three copies, see [`super::away`].
//! Members with snapshots first wait whether all are being stopped ([`super::stopping`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::roll_call::RollCall;
use super::roster_change::{RosterChange, Stage};
use super::sealing::SEALED;
use super::{
    Kind, Member, Membership, Message, PartnersWish, Replication, Roster, RosterId, State,
};
use crate::cluster::placement::{Interim, Placed};
use crate::cluster::rng::Rng;
use crate::cluster::zone::Zone;
use crate::commands::Consistency;
use crate::hash::splitmix64;
use crate::mutation::{Mutation, planted};

/// Members sent a new standing directly; the rest learn it by gossip.
const TOLD_AT_ONCE: usize = 8;

/// The status a node gossips about itself, so that others know when to advance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Its process start time, which distinguishes restarts.
    pub life: u64,
    /// The [`PROTOCOL`](super::PROTOCOL) of its release.
    pub protocol: u8,
    /// The replication factor that it asks for; 0 if it is not known.
    pub copies: u8,
    pub partners: PartnersWish,
    /// Its own grace period, by which it fences itself; 0 if it is not known.
    pub dead_grace_ms: u32,
    /// Its zone; none while it is not known.
    pub zone: Zone,
    /// Increases with each change within one process; 0 before joining.
    pub sequence: u32,
    /// The epoch of its old roster.
    pub epoch: u64,
    /// The roster it is moving to, or has settled in.
    pub target: RosterId,
    /// Its rebalance stage.
    pub stage: Stage,
    /// How many rebalances this process has started by entering [`Stage::Joint`].
    pub attempt: u32,
    /// Whether it holds every partition it owns.
    pub holding: bool,
    /// The participants for which `holding` is valid; see [`Membership::copying`]. Between two
    /// [waves](super::waves) it is 1 until the node has made room: older releases reject further flags.
    /// It also tells a [seal](super::sealing).
    pub copying: u64,
    /// Whether it is going to leave.
    pub draining: bool,
    /// Whether other nodes have left it behind. Only a node with a cluster port says so.
    pub behind: bool,
    /// Whether it said goodbye. Lets the goodbye spread by gossip.
    pub gone: bool,
    /// A hash of the members it knows are draining; see [`Membership::leavers_agreed`].
    pub leavers: u64,
}

impl Standing {
    /// Whether the node has joined a cluster.
    pub fn serves(&self) -> bool {
        self.sequence > 0
    }

    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        (self.life, self.sequence) > (other.life, other.sequence)
    }

    /// Whether the node is at or past `stage` in the rebalance from `epoch` to `target`.
    fn reached(&self, epoch: u64, target: RosterId, stage: Stage) -> bool {
        self.epoch > epoch
            || self.epoch == epoch
                && self.target == target
                && self.stage >= stage
                && self.stage != Stage::Settled
    }

    /// Whether the node has switched, or holds its partitions in `target` from copies made with the
    /// same `companions`.
    fn has_copied(&self, epoch: u64, target: RosterId, companions: u64) -> bool {
        self.reached(epoch, target, Stage::Switched)
            || self.reached(epoch, target, Stage::Joint)
                && self.holding
                && self.copying == companions
    }
}

/// The rosters a node reads from and writes to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The roster for reads and writes.
    pub reading: RosterId,
    /// A second roster for writes; the default id if none.
    pub also: RosterId,
}

impl Terms {
    /// Whether two nodes see each other's writes: each writes where the other reads.
    pub fn agree(self, other: Self) -> bool {
        self.writes_to(other.reading) && other.writes_to(self.reading)
    }

    /// Whether writes under these terms reach `roster`.
    pub fn writes_to(self, roster: RosterId) -> bool {
        roster != RosterId::default() && (self.reading == roster || self.also == roster)
    }
}

/// This node's rebalance state.
#[derive(Debug, Default)]
pub(super) struct Placing {
    /// See [`Standing::behind`].
    pub(super) is_behind: bool,
    /// The founding roster, which identifies the cluster.
    pub(super) founding: RosterId,
    pub(super) change: RosterChange,
    /// It ends with any change of this state.
    pub(super) roll_call: Option<RollCall>,
    /// The membership version at which this state last changed.
    version: u64,
    /// The version the cores have applied, and whether they hold all their partitions in it.
    followed: (u64, bool),
    /// The last version reviewed. No progress is possible until the version changes.
    reviewed: u64,
    draining: bool,
    /// When a majority of the roster became dead.
    majority_dead_since_ms: Option<u64>,
    /// Members heard from since a stall long enough to risk this node's removal. `None` if there
    /// was no stall, or once they and this node form a majority of the roster.
    stalled: Option<BTreeSet<Arc<str>>>,
    fenced: bool,
}

impl Membership {
    /// The roster this node reads from.
    pub fn reading(&self) -> &Roster {
        match self.stage() {
            Stage::Switched => self.target(),
            Stage::Joint | Stage::Ready | Stage::Settled => self.base(),
        }
    }

    /// The second roster this node writes to during a rebalance.
    pub fn also(&self) -> Option<&Roster> {
        match self.stage() {
            Stage::Joint | Stage::Ready => Some(self.target()),
            Stage::Switched => Some(self.base()),
            Stage::Settled => None,
        }
    }

    /// This node's rebalance stage.
    pub fn stage(&self) -> Stage {
        self.placing.change.stage()
    }

    /// How many rosters were settled.
    pub fn epoch(&self) -> u64 {
        self.placing.change.epoch()
    }

    /// A hash of the rebalance's participants once all are known to write to the new roster too,
    /// which makes copies valid; 0 until then. It changes if a participant abandons the target,
    /// even temporarily.
    pub fn copying(&self) -> u64 {
        self.placing.change.copying()
    }

    /// The old roster, of which a majority must be alive for owners to change.
    pub(super) fn base(&self) -> &Roster {
        self.placing.change.base()
    }

    /// The next roster; the old one if no rebalance is running.
    pub(super) fn target(&self) -> &Roster {
        self.placing.change.target()
    }

    /// The first roster of this node's cluster, which identifies it.
    pub fn founding(&self) -> RosterId {
        self.placing.founding
    }

    /// The id of the old roster.
    pub(super) fn base_id(&self) -> RosterId {
        self.base().id
    }

    /// Whether all cores have applied the current rebalance state.
    pub fn is_followed(&self) -> bool {
        self.placing.followed.0 >= self.placing.version
    }

    /// Whether no rebalance is running or needed.
    pub fn placed(&self) -> bool {
        self.stage() == Stage::Settled && self.wanted().is_like(self.base())
    }

    /// Whether the others may have removed this node: for half the grace period, most of its roster
    /// was dead or its process was stalled.
    pub fn fenced(&self) -> bool {
        self.placing.fenced
    }

    /// Whether this node is going to leave.
    pub fn draining(&self) -> bool {
        self.placing.draining
    }

    /// Whether a member may own partitions at present, or is about to.
    pub fn may_own(&self, id: &str) -> bool {
        self.base().contains(id) || self.target().contains(id)
    }

    /// Records that all cores have applied membership `version`, and whether they hold every
    /// partition they own in it.
    pub fn follow(&mut self, now_ms: u64, rng: &mut Rng, version: u64, holding: bool) {
        self.advance(now_ms);
        if self.placing.followed != (version, holding) {
            self.placing.followed = (version, holding);
            self.placing.reviewed = 0;
        }
        self.review(rng);
    }

    /// Starts draining: other nodes read elsewhere and take over data that only this node has.
    pub fn drain(&mut self, now_ms: u64, rng: &mut Rng) {
        self.advance(now_ms);
        if !self.placing.draining {
            self.placing.draining = true;
            self.mark_changed();
            self.review(rng);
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

    /// A hash of the members known to be draining.
    fn leavers(&self) -> u64 {
        let others = self.others_needed();
        let others = others.filter(|member| member.standing.draining);
        let me = self.placing.draining.then_some(&self.me);
        others.chain(me).fold(0, |set, member| {
            set ^ splitmix64(name_of(member) ^ member.standing.life)
        })
    }

    /// Whether this node's place is kept when it leaves now.
    pub(super) fn keeps_place(&self) -> bool {
        let id = &self.me.identity.id;
        self.base().contains(id) && self.target().contains(id)
    }

    /// Settles the first roster of a cluster.
    pub(super) fn settle_first(&mut self, roster: Roster) {
        debug_assert!(self.epoch() <= 1);
        self.placing.founding = roster.id;
        self.settle(1, roster);
    }

    /// Settles a roster without a rebalance; see [`super::recovery`].
    pub(super) fn force_roster(&mut self, epoch: u64, members: Vec<Placed>) {
        // No majority of the old roster is left to end a stall's fence.
        self.placing.stalled = None;
        let replication = Replication {
            away: Vec::new(),
            interim: Interim::default(),
            ..self.reading().replication
        };
        self.settle(epoch, Roster::new(members, replication).after(self.base()));
    }

    fn settle(&mut self, epoch: u64, roster: Roster) {
        self.placing.change.settle(epoch, roster);
        self.changed_here();
    }

    /// Records a change of rebalance state, to be published once the cores apply it.
    fn changed_here(&mut self) {
        self.mark_changed();
        self.placing.version = self.version;
        self.placing.roll_call = None;
    }

    /// Adopts the rosters and stage from a full-state message if its sender is ahead.
    pub(super) fn adopt(&mut self, message: &Message) {
        if !message.joined {
            return;
        }
        let base = message.base_members();
        let [base_replication, target_replication] = message.replication.clone();
        let base = Roster {
            id: message.roster,
            ..Roster::new(base, base_replication)
        };
        let target = message.marked(TARGET, |places| places.target_zone);
        let target = Roster::new(target, target_replication).after(&base);
        let changes = !target.is_like(&base);
        let is_void = |it: &Roster| it.members.is_empty() || it.replication.copies == 0;
        if is_void(&base) || is_void(&target) {
            return;
        }
        let stage = match changes {
            false => Stage::Settled,
            true if message.places.marks & SWITCHED != 0 => Stage::Switched,
            true if message.places.marks & READY != 0 => Stage::Ready,
            true => Stage::Joint,
        };
        if self.joined && !self.is_behind(message, &base, stage, &target) {
            return;
        }
        self.placing.founding = message.founding;
        self.settle(message.epoch, base);
        if changes {
            self.placing.change.resume(stage, target);
            self.changed_here();
        }
        if !self.joined {
            self.become_member();
        }
    }

    /// Whether the sender, at `stage` between `base` and `target`, is ahead of this node.
    fn is_behind(&self, message: &Message, base: &Roster, stage: Stage, target: &Roster) -> bool {
        let rank = |roster: &Roster| (roster.members.len(), roster.id);
        let own = &self.placing;
        // Separately founded clusters have unrelated epochs, so the larger cluster wins.
        if message.founding != own.founding {
            let theirs = (base.members.len(), message.founding);
            return theirs > (self.base().members.len(), own.founding);
        }
        if (message.epoch, base.id) != (self.epoch(), self.base().id) {
            return (message.epoch, base.id) > (self.epoch(), self.base().id);
        }
        match (stage, self.stage()) {
            _ if self.is_sealed() && !planted(Mutation::AdoptWhileSealed) => false,
            (Stage::Switched, Stage::Switched) => rank(target) > rank(self.target()),
            (Stage::Switched, _) => true,
            (Stage::Joint | Stage::Ready, Stage::Joint) if self.must_follow(message, target) => {
                true
            }
            // If this node only adopted Joint, it may have been Ready before a restart.
            (Stage::Ready, Stage::Joint) => !own.change.is_turned_here(),
            _ => false,
        }
    }

    /// Whether this node is a newcomer whose target a member of the old roster knows of, and has not turned
    /// to. That member may be unable to abort, and would then wait for this node for ever.
    fn must_follow(&self, message: &Message, target: &Roster) -> bool {
        let (me, own) = (&self.me, self.target().id);
        let knows_own_target = message.updates.iter().any(|update| {
            let Standing { life, target, .. } = update.standing;
            update.identity.id == me.identity.id && life == me.standing.life && target == own
        });
        self.placing.change.is_turned_here()
            && target.id != own
            && knows_own_target
            && self.base().contains(&message.from.id)
            && !self.base().contains(&me.identity.id)
            && !planted(Mutation::NewcomerKeepsTarget)
    }

    /// A member's roster flags and zones, for an outgoing message.
    pub(super) fn places(&self, id: &str) -> Places {
        let (base, target) = (self.base(), self.target());
        let is_me = *id == *self.me.identity.id;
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

    /// Whether [`Membership::review`] has nothing to do before something changes.
    pub(super) fn is_at_ease(&self) -> bool {
        self.stage() == Stage::Settled
            && self.placing.reviewed == self.version
            && self.placing.majority_dead_since_ms.is_none()
            && !self.placing.fenced
            && self.has_lease_for(2)
    }

    /// Has the next review look again, although the version is the same.
    pub(super) fn review_again(&mut self) {
        self.placing.reviewed = 0;
    }

    /// Advances the rebalance as far as possible and publishes the standing.
    pub(super) fn review(&mut self, rng: &mut Rng) {
        if !self.joined || self.me.state != State::Alive {
            return;
        }
        self.mind_the_fence();
        self.mind_full_stop();
        let has_leases = self.stage().reads_old() && self.target().copies() == 1;
        if has_leases || self.placing.roll_call.is_some() {
            // Leases begin and end, and members answer, without a new version.
            self.review_again();
        }
        while self.placing.reviewed != self.version {
            self.placing.reviewed = self.version;
            self.publish(rng);
            while self.go_on() {}
        }
    }

    /// Takes one rebalance step. Returns false if none is possible.
    fn go_on(&mut self) -> bool {
        let wanted = self.wanted();
        let wanted = self.next_wave(wanted);
        let (epoch, stage, copying) = (self.epoch(), self.stage(), self.copying());
        let target = self.target().id;
        match stage {
            Stage::Settled if wanted.is_like(self.base()) => return false,
            Stage::Settled if self.awaits_room(&wanted) => return false,
            Stage::Settled if planted(Mutation::SkipJointStage) => {
                let roster = wanted.after(self.base());
                self.placing.change.settle(epoch + 1, roster);
            }
            Stage::Settled => self.placing.change.turn(wanted),
            Stage::Joint | Stage::Ready if !wanted.is_like(self.target()) && self.may_turn() => {
                self.placing.change.turn(wanted);
            }
            _ if self.is_sealed() => match self.sealed_outcome() {
                Some(roster) => self.placing.change.settle(epoch.saturating_add(1), roster),
                None => return false,
            },
            _ if self.should_seal() => self.placing.change.seal(),
            Stage::Joint | Stage::Ready if copying != self.companions() => {
                let companions = self.companions();
                self.placing.change.set_copying(companions);
            }
            Stage::Joint | Stage::Ready => {
                let may_go_on = |standing: &Standing| {
                    standing.reached(epoch, target, stage)
                        && standing.has_copied(epoch, target, copying)
                };
                let newcomers_are_there = stage == Stage::Ready || self.newcomers_have_copied();
                if copying == 0
                    || !newcomers_are_there
                    || self.may_have_missed_failover()
                    || !self.all_needed(may_go_on)
                    || !self.sees_majority()
                    || stage == Stage::Joint && !self.call_roll()
                {
                    return false;
                }
                self.placing.change.advance();
            }
            Stage::Switched => {
                let has_switched = |standing: &Standing| {
                    standing.reached(epoch, target, Stage::Switched)
                        && !self.may_have_aborted(standing)
                };
                if !self.all_needed(has_switched) {
                    return false;
                }
                self.placing.change.finish();
            }
        }
        self.changed_here();
        true
    }

    /// Gossips this node's standing. Rebalance progress is included only once the cores apply it.
    fn publish(&mut self, rng: &mut Rng) {
        let (own, said) = (&self.placing, self.me.standing);
        let mut standing = said;
        standing.draining = own.draining;
        standing.partners = self.config.partners;
        standing.behind = own.is_behind;
        standing.leavers = self.leavers();
        if self.is_followed() {
            standing.epoch = self.epoch();
            standing.target = self.target().id;
            standing.stage = self.stage();
            standing.attempt = own.change.attempt();
            standing.holding = own.followed.1
                && (self.copying() != 0 && self.leases_allow_change() || !self.stage().reads_old());
            standing.copying = match self.is_sealed() {
                true => SEALED,
                false => self.copying().max(self.is_making_room().into()),
            };
        }
        if standing == said && said.serves() || !said.serves() && !self.is_followed() {
            return;
        }
        standing.sequence += 1;
        self.me.standing = standing;
        self.mark_changed();
        let mut told = self.ids_where(State::is_probed);
        rng.shuffle(&mut told);
        for id in told.into_iter().take(TOLD_AT_ONCE) {
            self.send(&id, Kind::News, None);
        }
    }

    /// Whether a participant has settled a roster without this node. It need not be this node's target,
    /// so that counts as no vote for it.
    fn may_have_missed_failover(&self) -> bool {
        self.has_failover()
            && !self.all_needed(|standing| standing.epoch <= self.epoch())
            && !planted(Mutation::LaterEpochIsConsent)
    }

    /// Whether `has` is true for every participant, including this node.
    pub(super) fn all_needed(&self, has: impl Fn(&Standing) -> bool) -> bool {
        let others = &mut self.others_needed();
        has(&self.me.standing) && others.all(|member| has(&member.standing))
    }

    /// The other participants in a rebalance: members that serve, members of the old roster that
    /// may have started to, and dead members that may still be serving elsewhere. The dead are
    /// removed after the grace period, and by then they are fenced.
    pub(super) fn others_needed(&self) -> impl Iterator<Item = &Member> {
        let others = self.others.values().map(|peer| &peer.member);
        others.filter(|member| {
            let serves = member.standing.serves() || self.base().contains(&member.identity.id);
            let is_there = member.state != State::Left && !member.said_goodbye();
            serves && is_there && !self.is_passed_over(&member.identity.id)
        })
    }

    /// See [`Membership::copying`].
    fn companions(&self) -> u64 {
        let (epoch, target) = (self.epoch(), self.target().id);
        if !self.all_needed(|standing| standing.reached(epoch, target, Stage::Joint)) {
            return 0;
        }
        let all = self.others_needed().chain(std::iter::once(&self.me));
        let companions = all.fold(0, |set, member| {
            let Standing { life, attempt, .. } = member.standing;
            set ^ splitmix64(name_of(member) ^ life ^ u64::from(attempt) << 40)
        });
        companions.max(1)
    }

    /// Whether every member added by the new roster is up and holds its future partitions.
    /// Advancing earlier would leave keys one owner short.
    fn newcomers_have_copied(&self) -> bool {
        let (base, target) = (self.base(), self.target());
        let has_copied = |member: &Placed| match self.others.get(&member.id) {
            Some(peer) => {
                let Member {
                    state, standing, ..
                } = &peer.member;
                state.is_probed() && standing.has_copied(self.epoch(), target.id, self.copying())
            }
            None => member.id == self.me.identity.id,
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
    fn may_turn(&self) -> bool {
        let (base, target) = (self.base(), self.target());
        let (epoch, stage, copying) = (self.epoch(), self.stage(), self.copying());
        let is_joint = |standing: &Standing| {
            standing.reached(epoch, target.id, Stage::Joint)
                && standing.stage == Stage::Joint
                && standing.copying == copying
        };
        let never_ready = stage == Stage::Joint
            && (self.placing.change.is_turned_here() || copying != 0 && self.all_needed(is_joint));
        let turned = |member: &Member| {
            member.state.is_probed()
                && base.contains(&member.identity.id)
                && member.standing.serves()
                && member.standing.epoch == epoch
                && member.standing.target != target.id
        };
        never_ready || self.others_needed().any(turned)
    }

    /// Whether the live members [are a majority](Self::is_majority).
    pub(super) fn sees_majority(&self) -> bool {
        self.is_majority(|member| member.state == State::Alive)
    }

    /// Whether the members that `counts` picks are more than half of the roster, or all that have not departed.
    pub(super) fn is_majority(&self, counts: impl Fn(&Member) -> bool) -> bool {
        let base = self.base();
        let has_place = |member: &Member| base.contains(&member.identity.id);
        let counted = self
            .members()
            .filter(|it| has_place(it) && counts(it))
            .count();
        let remaining = || {
            let departed = self.others.values().filter(|it| it.said.has_departed);
            let departed = departed.filter(|it| has_place(&it.member) && !counts(&it.member));
            base.members.len() - departed.count()
        };
        counted * 2 > base.members.len()
            || counted > 0 && counted == remaining()
            || planted(Mutation::MajorityOfRemaining) && counted * 2 > remaining()
    }

    /// Whether this node is in contact with a majority and has recovered from any stall.
    pub(in crate::cluster) fn is_in_touch(&self) -> bool {
        self.placing.stalled.is_none() && self.sees_majority()
    }

    /// Handles a long process stall, which may have hit other nodes on this machine too. A new
    /// incarnation distinguishes fresh messages from those buffered in sockets.
    pub(super) fn stood_still(&mut self) {
        self.placing.stalled = Some(BTreeSet::new());
        self.me.incarnation = self.me.incarnation.saturating_add(1);
        self.mark_changed();
    }

    /// A hash of this node's rosters, epoch and stage.
    pub(super) fn rosters(&self) -> u64 {
        let own = &self.placing;
        let (base, target) = (self.base().id, self.target().id);
        let parts = [
            own.founding.0,
            self.epoch(),
            base.0,
            target.0,
            self.stage() as u64,
        ];
        parts.iter().fold(0, |sum, part| splitmix64(sum ^ part))
    }

    /// Counts a member's full state or matching digest towards recovery from a stall or a partition.
    pub(super) fn heard_all(&mut self, message: &Message, knows_the_same: bool) {
        if let Some(peer) = self.others.get_mut(&message.from.id) {
            peer.said.rosters_ms = self.now_ms;
        }
        let me = &self.me;
        let knows_me = knows_the_same
            || message.updates.iter().any(|update| {
                update.identity.id == me.identity.id && update.incarnation >= me.incarnation
            });
        if knows_me && let Some(mut heard) = self.placing.stalled.take() {
            heard.extend([&message.from.id, &me.identity.id].map(Arc::clone));
            let is_over = self.is_majority(|member| heard.contains(&member.identity.id));
            self.placing.stalled = (!is_over).then_some(heard);
        }
    }

    fn mind_the_fence(&mut self) {
        let base = self.base();
        let now_ms = self.now_ms;
        let is_over = |since| now_ms.saturating_sub(since) >= self.config.dead_grace_ms / 2;
        // A sign of life does not tell whether the others have removed this node meanwhile.
        let needs_rosters = self.placing.majority_dead_since_ms.is_some_and(is_over)
            && !planted(Mutation::UnfenceOnPing);
        let has_told_rosters = |member: &Member| {
            let peer = self.others.get(&member.identity.id);
            peer.is_none_or(|peer| peer.said.rosters_ms >= member.since_ms)
        };
        let is_there =
            |it: &Member| it.state.is_probed() && (!needs_rosters || has_told_rosters(it));
        // Members that have left count too: they may have returned on the other side.
        let absent = self
            .members()
            .filter(|it| !is_there(it) && base.contains(&it.identity.id));
        let is_outnumbered = absent.count() * 2 > base.members.len() && !self.is_majority(is_there);
        let since = is_outnumbered.then(|| self.placing.majority_dead_since_ms.unwrap_or(now_ms));
        let stalled = self.placing.stalled.is_some() && base.members.len() > 1;
        let cut_off = since.is_some_and(is_over) && !planted(Mutation::IgnoreFence);
        let fenced = cut_off || stalled;
        self.placing.majority_dead_since_ms = since;
        if fenced != self.placing.fenced {
            self.placing.fenced = fenced;
            self.mark_changed();
        }
    }

    pub(super) fn drains(&self, member: &Member) -> bool {
        match member.identity.id == self.me.identity.id {
            true => self.placing.draining,
            false => member.standing.draining,
        }
    }

    pub(super) fn serves(&self, member: &Member) -> bool {
        member.standing.serves() || member.identity.id == self.me.identity.id
    }

    /// The roster that the current membership calls for, without its id.
    fn wanted(&self) -> Roster {
        if let Some(roster) = self.failover() {
            return roster;
        }
        let members = self.wanted_members();
        let mut replication = self.base().replication.clone();
        replication.away.retain(|(id, _)| {
            let is_back = |it: &Member| it.identity.id == *id && self.has_returned(it);
            members.iter().any(|it| it.id == *id) && !self.members().any(is_back)
        });
        if replication.away.is_empty()
            && let Some(copies) = self.agreed_copies()
        {
            replication.copies = copies;
        }
        replication.partners = self.wanted_partners();
        replication.interim = Interim::default();
        Roster::new(members, replication)
    }

    /// The replication factor that every member asks for.
    fn agreed_copies(&self) -> Option<u8> {
        let own = self.me.standing.copies;
        let mut placed = self.members().filter(|member| member.state.is_placed());
        placed
            .all(|member| member.standing.copies == own)
            .then_some(own)
    }

    fn wanted_members(&self) -> Vec<Placed> {
        let base = self.base();
        let has_place = |member: &Member| base.contains(&member.identity.id);
        let drains = |member: &Member| self.drains(member);
        let serves = |member: &Member| self.serves(member);
        let copies = base.copies().clamp(1, base.members.len().max(1));
        let spare = match self.has_failover() {
            true => copies - 1,
            false => copies - Consistency::Quorum.needed(copies),
        };
        let away =
            |member: &&Member| has_place(member) && (member.state == State::Dead || drains(member));
        let leaves = |member: &Member| {
            member.state.is_probed()
                && drains(member)
                && base.absence(&member.identity.id).is_none()
        };
        let takes_over =
            |member: &Member| member.state == State::Alive && serves(member) && !drains(member);
        let too_many_away = self.members().filter(away).count() > spare
            && self.members().any(leaves)
            && self.members().any(takes_over)
            && self.sees_majority()
            && !self.defers_handover();
        let is_wanted = |member: &&Member| match member.state {
            State::Left => false,
            // Without a goodbye, assume the outage is temporary.
            State::Dead if !member.said_goodbye() => has_place(member),
            _ if drains(member) => has_place(member) && !too_many_away,
            State::Dead => has_place(member),
            State::Alive | State::Suspect => has_place(member) || serves(member),
        };
        let mut placed = self.members().filter(|member| member.state.is_placed());
        let all_have_zones =
            placed.all(|member| !member.standing.zone.is_none()) && !planted(Mutation::IgnoreZones);
        let place = |member: &Member| Placed {
            id: Arc::clone(&member.identity.id),
            zone: match all_have_zones {
                true => member.standing.zone,
                false => Zone::NONE,
            },
        };
        let wanted = self.members().filter(is_wanted);
        let wanted: Vec<_> = wanted.map(place).collect();
        match wanted.is_empty() {
            true => base.members.to_vec(),
            false => wanted,
        }
    }
}

impl Message {
    /// The members of the sender's old roster, as far as the message mentions them.
    pub(super) fn base_members(&self) -> impl Iterator<Item = Placed> {
        self.marked(BASE, |places| places.base_zone)
    }

    fn marked(&self, mark: u8, zone: fn(&Places) -> Zone) -> impl Iterator<Item = Placed> {
        let updates = self.updates.iter();
        let others = updates.map(|update| (&update.identity.id, &update.places));
        let all = std::iter::once((&self.from.id, &self.places)).chain(others);
        let marked = all.filter(move |(_, places)| places.marks & mark != 0);
        marked.map(move |(id, places)| Placed {
            id: Arc::clone(id),
            zone: zone(places),
        })
    }
}

fn name_of(member: &Member) -> u64 {
    xxhash_rust::xxh3::xxh3_64(member.identity.id.as_bytes())
}

/// A member's role in the sender's rosters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Places {
    /// Flags: which rosters contain it and, for the sender, whether it is Ready or Switched.
    pub marks: u8,
    /// Its zone in the old roster.
    pub base_zone: Zone,
    /// Its zone in the new roster.
    pub target_zone: Zone,
}

impl Places {
    /// A member of the old roster only.
    pub(super) fn in_base(zone: Zone) -> Self {
        Self {
            marks: BASE,
            base_zone: zone,
            target_zone: Zone::NONE,
        }
    }

    /// Whether the member has a zone in either roster.
    pub fn have_zones(&self) -> bool {
        !self.base_zone.is_none() || !self.target_zone.is_none()
    }
}

/// A member of the sender's old roster.
const BASE: u8 = 1;
/// A member of the sender's new roster.
const TARGET: u8 = 2;
/// Set on the sender when it is Switched.
const SWITCHED: u8 = 4;
/// Set on the sender when it is Ready.
const READY: u8 = 8;
/// All valid flags.
pub(super) const MARKS: u8 = BASE | TARGET | SWITCHED | READY;

fn mark(mark: u8, is_set: bool) -> u8 {
    if is_set { mark } else { 0 }
}
