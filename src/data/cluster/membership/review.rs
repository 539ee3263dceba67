//! Drives the [roster's change](super::placing), and tells the shell and the other members how far it is.

use super::Membership;
use super::member::{Member, State};
use super::message::Kind;
use super::roster_change::Stage;
use super::situation::Situation;
use super::standing::{Abstention, Standing};
use super::tenure::{Awaited, Decision, Tenure};
use super::zones::CriticalZone;
use crate::cluster::rng::Rng;

/// Members sent a new standing directly; the rest learn it by gossip.
const TOLD_AT_ONCE: usize = 8;

impl Membership {
    /// The rosters, and how far their change is.
    pub fn situation(&self) -> Situation<'_> {
        self.placing.situation(&self.members)
    }

    /// Whether all cores have applied the current rebalance state.
    pub fn is_followed(&self) -> bool {
        self.placing.is_followed()
    }

    /// Whether the others may have removed this node ([`super::fence`]).
    pub fn fenced(&self) -> bool {
        self.fence.is_up()
    }

    /// Whether this node is in contact with a majority, has recovered from any stall, and sees no full stop.
    pub(in crate::cluster) fn is_in_touch(&self) -> bool {
        !self.fence.has_stalled() && self.situation().sees_majority() && !self.members.all_drain()
    }

    /// Records whether a core still has retired partitions. Call it before [`Membership::follow`].
    pub fn set_has_retired(&mut self, has_retired: bool) {
        self.placing.set_has_retired(has_retired);
    }

    /// Records that no operation in progress began before membership `version`. Call it before [`Membership::follow`].
    pub fn set_drained(&mut self, version: u64) {
        self.placing.set_drained(version);
    }

    /// Records that all cores have applied membership `version`, and whether they hold every
    /// partition they own in it.
    pub fn follow(&mut self, now_ms: u64, rng: &mut Rng, version: u64, holding: bool) {
        self.advance(now_ms);
        self.placing.follow(version, holding);
        self.review(rng);
    }

    /// Whether no rebalance is running or needed.
    pub fn placed(&self) -> bool {
        self.situation().stage() == Stage::Settled
            && self.decide().roster.is_like(self.situation().base())
    }

    /// Whether this node is going to leave.
    pub fn draining(&self) -> bool {
        self.members.draining
    }

    /// Starts draining: other nodes read elsewhere and take over data that only this node has.
    pub fn drain(&mut self, now_ms: u64, rng: &mut Rng) {
        self.advance(now_ms);
        if !self.members.draining {
            self.members.draining = true;
            self.mark_changed();
            self.review(rng);
        }
    }

    /// Has a draining node that the others can spare [stop voting](super::abstention), for good. Call it until it
    /// returns true, and then say goodbye.
    pub fn abstain(&mut self, now_ms: u64, rng: &mut Rng) -> bool {
        self.advance(now_ms);
        let situation = self.situation();
        let is_needed = self.situation().may_own(&self.me().id) && !self.members.all_drain();
        if !is_needed || situation.is_confirmed(Abstention::Complete) {
            return true;
        }
        let step = match situation.is_confirmed(Abstention::Begun) {
            true => Abstention::Complete,
            false => Abstention::Begun,
        };
        self.placing.abstain(&mut self.members, step);
        self.review(rng);
        false
    }

    /// How far a member abstains. This node's cores are a step ahead of what it tells.
    pub fn abstention(&self, member: &Member) -> Abstention {
        match member.identity.id == self.me().id {
            true => self.placing.abstention(),
            false => member.standing.abstention,
        }
    }

    /// Records how full this node's fullest core is; 0 until a core has told.
    pub fn set_fill_percent(&mut self, percent: u64) {
        if self.members.me.standing.has_full_grace {
            self.members.fill_percent = percent;
        }
    }

    pub fn awaited(&self) -> &Awaited {
        &self.awaited
    }

    pub fn critical_zone(&self) -> Option<CriticalZone> {
        self.zones
            .critical_zone(&self.members, self.situation().base().copies())
            .filter(|_| self.joined())
    }

    /// Whether a member has a place, but no copy need wait for its data.
    pub fn is_excused(&self, member: &Member) -> bool {
        member.is_placeholder() || self.situation().goes_on_without(member)
    }

    /// How often this process has stood still for so long that the others may have found it dead.
    pub fn stalls(&self) -> u64 {
        self.stalls
    }

    fn decide(&self) -> Decision {
        let tenure = Tenure {
            situation: self.situation(),
            waits: &self.waits,
            allows_one_copy_failover: self.lease.allows_failover(),
        };
        tenure.decide()
    }

    /// Carries out the part of the decision that depends on the time.
    pub(super) fn judge_tenure(&mut self) {
        let decision = self.decide();
        for id in &decision.given_up {
            self.members.declare(id, State::Left);
        }
        decision
            .awaited
            .members
            .iter()
            .for_each(|id| self.members.begin_wait(id));
        if decision.accepts_zone && !std::mem::replace(&mut self.accepts_zone, true) {
            self.mark_changed();
        }
        self.awaited = decision.awaited;
    }

    /// Advances the rebalance as far as possible and publishes the standing.
    pub(super) fn review(&mut self, rng: &mut Rng) {
        if !self.members.joined || self.members.me.state != State::Alive {
            return;
        }
        if self.fence.review(self.placing.situation(&self.members)) {
            self.mark_changed();
        }
        if self.waits.follow(self.placing.situation(&self.members)) {
            self.mark_changed();
        }
        if self.placing.needs_polling() || self.situation().would_need_every_owner() {
            self.placing.review_again();
        }
        while self.placing.begin_review(&self.members) {
            self.publish(rng);
            while self.go_on() {}
            self.post_unsent();
        }
    }

    fn go_on(&mut self) -> bool {
        let wanted = self.decide().roster;
        self.placing.go_on(&mut self.members, wanted)
    }

    /// Gossips this node's standing.
    fn publish(&mut self, rng: &mut Rng) {
        let said = self.members.me.standing;
        let leases_allow_change = self.lease.allows_change(self.situation(), self.clock.now());
        let mut standing = Standing {
            draining: self.members.draining,
            partners: self.members.config.partners,
            behind: self.is_behind,
            accepts_zone: self.accepts_zone,
            leavers: self.confirmation.leavers(
                self.placing.situation(&self.members),
                self.placing.drained(),
            ),
            ..self.placing.standing(&self.members.me, leases_allow_change)
        };
        if standing == said && said.serves() || !said.serves() && !self.is_followed() {
            return;
        }
        standing.sequence += 1;
        self.members.me.standing = standing;
        self.mark_changed();
        let mut told = self.members.ids_where(State::is_probed);
        rng.shuffle(&mut told);
        for id in told.into_iter().take(TOLD_AT_ONCE) {
            self.send(&id, Kind::News, None);
        }
    }
}
