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
//!   Switched   new          old and new    all are Switched, and have closed
//!   Settled    new          new
//! ```
//!
//! "Writes to old and new" means a quorum of each. Nodes in adjacent stages see each other's
//! writes, because each writes where the other reads ([`Terms::agree`](super::Terms::agree)). The data new owners copy
//! while all are Joint, plus the writes they receive meanwhile, covers every acknowledged write. A
//! node gossips its stage in its [`Standing`], but only once all its cores have applied it.
//!
//! **All** means every member that may be serving. That includes members presumed dead, perhaps
//! wrongly, but not those that said goodbye. Dead members are removed or awaited after the grace period, and
//! by then they are fenced.
//!
//! **Closing.** The old owners vote on conditional writes until they switch, and an inquiry may need those votes
//! (`cluster::inquiry`). A node has *closed* once it has seen all switch, and its operations from before have ended.
//!
//! **Exclusive.** Becoming Ready or Switched, or removing a member, requires a live majority of the
//! old roster, so at most one side of a network partition changes owners. The other side is
//! [fenced](super::fence) by then.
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
//! **Copies** are valid only while the participants stay the same ([`Situation::copying`]). If one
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
//! **Places.** [`super::tenure`] decides which roster is wanted. No member leaves until all agree on who is
//! leaving. With fewer than three copies, see [`super::away`].

use super::member::Member;
use super::members::Members;
use super::message::Message;
use super::roll_call::RollCall;
use super::roster::{Replication, Roster, RosterId};
use super::roster_change::{RosterChange, Stage};
use super::situation::Situation;
use super::standing::{Abstention, Progress, READY, SWITCHED, Standing, TARGET};
use super::waves::Waves;
use crate::cluster::placement::{Interim, Placed};
use crate::hash::splitmix64;
use crate::mutation::{Mutation, planted};

/// This node's part in changes of the roster.
#[derive(Debug, Default)]
pub(super) struct Placing {
    /// The founding roster, which identifies the cluster.
    founding: RosterId,
    change: RosterChange,
    waves: Waves,
    /// It ends with any change of this state.
    roll_call: RollCall,
    /// The membership version at which this state last changed.
    version: u64,
    /// The version the cores have applied, and whether they hold all their partitions in it.
    followed: (u64, bool),
    /// No operation in progress began before this version.
    drained: u64,
    abstention: Abstention,
    /// Whether a core still has partitions that it no longer owns.
    has_retired: bool,
    /// The last version reviewed. No progress is possible until the version changes.
    reviewed: u64,
}

impl Placing {
    pub(super) fn situation<'a>(&'a self, members: &'a Members) -> Situation<'a> {
        let change = &self.change;
        Situation { members, change }
    }

    pub(super) fn founding(&self) -> RosterId {
        self.founding
    }

    pub(super) fn follow(&mut self, version: u64, holding: bool) {
        if std::mem::replace(&mut self.followed, (version, holding)) != (version, holding) {
            self.review_again();
        }
    }

    pub(super) fn set_has_retired(&mut self, has_retired: bool) {
        if std::mem::replace(&mut self.has_retired, has_retired) != has_retired {
            self.review_again();
        }
    }

    pub(super) fn drained(&self) -> u64 {
        self.drained
    }

    pub(super) fn set_drained(&mut self, version: u64) {
        if std::mem::replace(&mut self.drained, version) != version {
            self.review_again();
        }
    }

    pub(super) fn abstention(&self) -> Abstention {
        self.abstention
    }

    pub(super) fn abstain(&mut self, members: &mut Members, step: Abstention) {
        debug_assert!(members.draining);
        if step > self.abstention {
            self.abstention = step;
            self.changed_here(members);
        }
    }

    /// Whether no step is possible before something changes.
    pub(super) fn is_idle(&self, members: &Members) -> bool {
        self.change.stage() == Stage::Settled && self.reviewed == members.version
    }

    /// Whether a step can become possible without a new version, as leases end and members answer.
    pub(super) fn needs_polling(&self) -> bool {
        let has_leases = self.change.stage().reads_old() && self.change.target().copies() == 1;
        has_leases || self.roll_call.has_begun()
    }

    /// Returns false if this version has been reviewed.
    pub(super) fn begin_review(&mut self, members: &Members) -> bool {
        std::mem::replace(&mut self.reviewed, members.version) != members.version
    }

    /// This node's standing, with its progress once the cores have applied that.
    pub(super) fn standing(&self, me: &Member, leases_allow_change: bool) -> Standing {
        if !self.is_followed() {
            return me.standing;
        }
        let change = &self.change;
        let (stage, base) = (change.stage(), change.base());
        let is_provisional = !base.interim().is_empty() || !base.awaited().is_empty();
        let is_making_room = self.has_retired
            && stage == Stage::Settled
            && is_provisional
            && base.contains(&me.identity.id);
        let is_drained = self.drained >= self.version
            || planted(Mutation::CloseAtOnce)
            || planted(Mutation::ForgetOldRoster);
        Standing {
            abstention: self.abstention,
            epoch: change.epoch(),
            target: change.target().id,
            stage,
            attempt: change.attempt(),
            holding: self.followed.1
                && (change.copying() != 0 && leases_allow_change || !stage.reads_old()),
            progress: match change.copying() {
                _ if change.is_sealed() => Progress::Sealed,
                _ if change.is_closing() && is_drained => Progress::Closed,
                0 if is_making_room => Progress::MakingRoom,
                0 => Progress::Idle,
                participants => Progress::Copying(participants),
            },
            ..me.standing
        }
    }

    /// Whether all cores have applied the current rebalance state.
    pub(super) fn is_followed(&self) -> bool {
        self.followed.0 >= self.version
    }

    /// Settles the first roster of a cluster.
    pub(super) fn settle_first(&mut self, members: &mut Members, roster: Roster) {
        debug_assert!(self.change.epoch() <= 1);
        self.founding = roster.id;
        self.settle(members, 1, roster);
    }

    /// Settles a roster without a rebalance; see [`super::recovery`].
    pub(super) fn force_roster(&mut self, members: &mut Members, epoch: u64, owners: Vec<Placed>) {
        let replication = Replication {
            away: Vec::new(),
            awaited: Vec::new(),
            interim: Interim::default(),
            ..self.situation(members).reading().replication
        };
        self.settle(
            members,
            epoch,
            Roster::new(owners, replication).after(self.change.base()),
        );
    }

    fn settle(&mut self, members: &mut Members, epoch: u64, roster: Roster) {
        self.change.settle(epoch, roster);
        self.changed_here(members);
    }

    /// Records a change of rebalance state, to be published once the cores apply it.
    fn changed_here(&mut self, members: &mut Members) {
        members.mark_changed();
        self.version = members.version;
        self.roll_call = RollCall::default();
    }

    /// Adopts the rosters and stage from a full-state message if its sender is ahead.
    pub(super) fn adopt(&mut self, members: &mut Members, message: &Message) {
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
        if members.joined && !self.is_behind(members, message, &base, stage, &target) {
            return;
        }
        self.founding = message.founding;
        self.settle(members, message.epoch, base);
        if changes {
            self.change.resume(stage, target);
            self.changed_here(members);
        }
    }

    /// Whether the sender, at `stage` between `base` and `target`, is ahead of this node.
    fn is_behind(
        &self,
        members: &Members,
        message: &Message,
        base: &Roster,
        stage: Stage,
        target: &Roster,
    ) -> bool {
        let rank = |roster: &Roster| (roster.members.len(), roster.id);
        // Separately founded clusters have unrelated epochs, so the larger cluster wins.
        if message.founding != self.founding {
            let theirs = (base.members.len(), message.founding);
            return theirs > (self.change.base().members.len(), self.founding);
        }
        if (message.epoch, base.id) != (self.change.epoch(), self.change.base().id) {
            return (message.epoch, base.id) > (self.change.epoch(), self.change.base().id);
        }
        match (stage, self.change.stage()) {
            _ if self.change.is_sealed() && !planted(Mutation::AdoptWhileSealed) => false,
            (Stage::Switched, Stage::Switched) => rank(target) > rank(self.change.target()),
            (Stage::Switched, _) => true,
            (Stage::Joint | Stage::Ready, Stage::Joint)
                if self.situation(members).must_follow(message, target) =>
            {
                true
            }
            // If this node only adopted Joint, it may have been Ready before a restart.
            (Stage::Ready, Stage::Joint) => !self.change.is_turned_here(),
            _ => false,
        }
    }

    /// Has the next review look again, although the version is the same.
    pub(super) fn review_again(&mut self) {
        self.reviewed = 0;
    }

    /// Takes one rebalance step. Returns false if none is possible.
    pub(super) fn go_on(&mut self, members: &mut Members, wanted: Roster) -> bool {
        let situation = Situation {
            members,
            change: &self.change,
        };
        let wanted = self
            .waves
            .next(situation.base(), wanted, members.config.virtual_nodes);
        let (epoch, stage, copying) = (
            self.change.epoch(),
            self.change.stage(),
            self.change.copying(),
        );
        let target = self.change.target().id;
        match stage {
            Stage::Settled if wanted.is_like(self.change.base()) => return false,
            Stage::Settled if situation.awaits_room(&wanted) => return false,
            Stage::Settled if planted(Mutation::SkipJointStage) => {
                let roster = wanted.after(self.change.base());
                self.change.settle(epoch + 1, roster);
            }
            Stage::Settled => self.change.turn(wanted),
            Stage::Joint | Stage::Ready
                if !wanted.is_like(self.change.target()) && situation.may_turn() =>
            {
                self.change.turn(wanted);
            }
            _ if self.change.is_sealed() => match situation.sealed_outcome() {
                Some(roster) => self.change.settle(epoch.saturating_add(1), roster),
                None => return false,
            },
            _ if situation.should_seal() => self.change.seal(),
            Stage::Joint | Stage::Ready if copying != situation.companions() => {
                let companions = situation.companions();
                self.change.set_copying(companions);
            }
            Stage::Joint | Stage::Ready => {
                let may_go_on = |standing: &Standing| {
                    standing.reached(epoch, target, stage)
                        && standing.has_copied(epoch, target, copying)
                };
                let newcomers_are_there =
                    stage == Stage::Ready || situation.newcomers_have_copied();
                if copying == 0
                    || !newcomers_are_there
                    || situation.may_have_missed_failover()
                    || !situation.all_needed(may_go_on)
                    || !situation.sees_majority()
                    || stage == Stage::Joint && !self.roll_call.call(members, &self.change)
                {
                    return false;
                }
                self.change.advance();
            }
            Stage::Switched => {
                let has_switched = |standing: &Standing| {
                    standing.reached(epoch, target, Stage::Switched)
                        && !situation.may_have_aborted(standing)
                };
                if !situation.all_needed(has_switched) {
                    return false;
                }
                let has_closed =
                    |it: &Standing| it.progress == Progress::Closed || it.epoch > epoch;
                if situation.all_needed(has_closed) {
                    self.change.finish();
                } else if self.change.is_closing() {
                    return false;
                } else {
                    self.change.begin_closing();
                }
            }
        }
        self.changed_here(members);
        true
    }

    /// A hash of this node's rosters, epoch and stage.
    pub(super) fn rosters(&self, founding: RosterId) -> u64 {
        let (base, target) = (self.change.base().id, self.change.target().id);
        let parts = [
            founding.0,
            self.change.epoch(),
            base.0,
            target.0,
            self.change.stage() as u64,
        ];
        parts.iter().fold(0, |sum, part| splitmix64(sum ^ part))
    }
}
