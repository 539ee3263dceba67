//! Decides who keeps a place, who votes and who is given up. [`Tenure::decide`] is a pure function, and the
//! same for deaths, drains, rebalances and members that are late after a full stop.
//!
//! | a member that is | has a place | has a vote | rebalances and copies wait for it |
//! |---|---|---|---|
//! | alive | yes | yes | yes |
//! | draining, or gone after a drain | unless a key would lack its quorum | while it has a place | until its goodbye |
//! | dead, within the grace period | yes | yes | yes |
//! | dead for longer, and *awaited* | yes | only in a tie | no |
//! | dead for longer, and *given up* | no | no | no |
//!
//! So an awaited member differs from one that is given up only in that no keys move. It is fenced by then,
//! and meets the same rules if it returns. The roster names it, so that all count the same votes.
//!
//! Nodes need not agree on a wait: the first that sees no reason for it gives the member up. They must want
//! the same roster, so that rests only on what members gossip, and on timers that end for all.
//!
//! While all members drain, nobody loses a place, because nobody could take it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::member::{Member, State};
use super::roster::{Replication, Roster};
use super::roster_change::Stage;
use super::situation::Situation;
use super::standing::{Progress, Standing};
use super::waits::Waits;
use crate::cluster::placement::{Interim, Placed};
use crate::cluster::zone::Zone;
use crate::commands::Consistency;
use crate::mutation::{Mutation, planted};

/// The members that keep their places only because the others have no room for their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Awaited {
    /// Those that are dead, in id order.
    pub members: Vec<Arc<str>>,
    /// Until they are given up at the latest.
    pub left_ms: u64,
    /// Those that run in another zone than the one whose keys they have.
    pub misplaced: Vec<Arc<str>>,
}

#[derive(Debug)]
pub(super) struct Decision {
    /// The roster that the members call for, without its id.
    pub(super) roster: Roster,
    pub(super) awaited: Awaited,
    pub(super) given_up: Vec<Arc<str>>,
    /// Whether this node is misplaced, and has no more reason to be.
    pub(super) accepts_zone: bool,
}

/// All that a [`Decision`] rests on.
pub(super) struct Tenure<'a> {
    pub(super) situation: Situation<'a>,
    pub(super) waits: &'a Waits,
    pub(super) allows_one_copy_failover: bool,
}

fn ids<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<Arc<str>> {
    members
        .into_iter()
        .map(|it| Arc::clone(&it.identity.id))
        .collect()
}

fn without(places: &[Placed], lost: &[Arc<str>]) -> Vec<Placed> {
    places
        .iter()
        .filter(|it| !lost.contains(&it.id))
        .cloned()
        .collect()
}

impl Tenure<'_> {
    pub(super) fn decide(&self) -> Decision {
        let (situation, members) = (self.situation, self.situation.members);
        let anyone_stays = members.all().any(|it| members.takes_over(it));
        let may_act =
            situation.sees_majority() && (anyone_stays || planted(Mutation::GiveUpInFullStop));
        let failover = situation.failover(self.allows_one_copy_failover);
        let hands_over = may_act && anyone_stays && failover.is_none() && self.needs_handover();
        let misplaced = self.misplaced();
        let places = self.places(hands_over, &misplaced);

        let may_judge = may_act && !self.waits.is_just_back(members);
        let is_overdue =
            |it: &&Member| situation.is_awaited(it) || may_judge && members.is_overdue(it);
        let overdue = Vec::from_iter(situation.owners().filter(is_overdue));
        let left_ms = self.left_ms(overdue.iter().map(|it| it.since_ms).min());
        let mut awaited = ids(overdue);
        if may_act && (left_ms == 0 || hands_over || !self.is_worth_waiting(&awaited, &places)) {
            awaited.clear();
        }
        let is_given_up = |it: &&Member| {
            may_act
                && it.state == State::Dead
                && !awaited.contains(&it.identity.id)
                && (is_overdue(it) || situation.blocks_handover(it))
        };
        Decision {
            given_up: ids(members.all().filter(is_given_up)),
            accepts_zone: misplaced.contains(&members.me.identity.id) && self.accepts_zone(&places),
            roster: failover.unwrap_or_else(|| self.roster(places)),
            awaited: Awaited {
                left_ms: if awaited.is_empty() { 0 } else { left_ms },
                members: awaited,
                misplaced,
            },
        }
    }

    /// What is left of a wait for room.
    fn left_ms(&self, since_ms: Option<u64>) -> u64 {
        let members = self.situation.members;
        let since_ms = since_ms.filter(|_| members.me.standing.has_full_grace);
        since_ms.map_or(0, |it| {
            members
                .config
                .full_grace_ms
                .saturating_sub(members.now_ms - it)
        })
    }

    /// Whether draining members lose their places, and wait until others hold their data.
    fn needs_handover(&self) -> bool {
        let (situation, members, base) = (
            self.situation,
            self.situation.members,
            self.situation.base(),
        );
        let leaves = |it: &Member| {
            it.state.is_probed() && members.drains(it) && base.absence(&it.identity.id).is_none()
        };
        if !members.all().any(leaves) || self.waits.may_be_full_stop(situation) {
            return false;
        }
        let absent = ids(situation
            .owners()
            .filter(|it| it.state == State::Dead || members.drains(it)));
        let copies = base.copies().clamp(1, base.members.len().max(1));
        match situation.has_failover() {
            true => absent.len() >= copies,
            false
                if members.all_have_full_grace() && self.keeps_quorums(&base.members, &absent) =>
            {
                false
            }
            false => absent.len() > copies - Consistency::Quorum.needed(copies),
        }
    }

    /// Whether the roster keeps its majority, and every key a quorum, without the `lost` members.
    fn keeps_quorums(&self, places: &[Placed], lost: &[Arc<str>]) -> bool {
        let base = self.situation.base();
        if self.situation.has_failover() {
            return base.copies() > 1 && lost.iter().all(|id| !base.is_present(id));
        }
        let zones = BTreeSet::from_iter(places.iter().map(|it| it.zone.name()));
        let lost_zones = places.iter().filter(|it| lost.contains(&it.id));
        let copies_lost = match zones.len() >= base.copies() {
            true => BTreeSet::from_iter(lost_zones.map(|it| it.zone.name())).len(),
            false => lost.len(),
        };
        2 * copies_lost < base.copies().min(places.len())
            && self
                .situation
                .is_majority(|it| !lost.contains(&it.identity.id))
    }

    /// Whether overdue members keep their places: that costs no write, and their loss would cost something.
    fn is_worth_waiting(&self, overdue: &[Arc<str>], places: &[Placed]) -> bool {
        let (situation, base) = (self.situation, self.situation.base());
        let keeps_writes = [&base.members, places]
            .iter()
            .all(|it| self.keeps_quorums(it, overdue))
            || planted(Mutation::AwaitDespiteLoss);
        // A roster names awaited members only while every node has a full grace period.
        let is_understood = situation.members.all_have_full_grace() || base.awaited().is_empty();
        if !keeps_writes || !is_understood {
            return false;
        }
        // Where every member has every key, nobody could make a further copy. If the rest are just a quorum,
        // a member that returns can restore it, and requests at ALL go on meanwhile (`View::level_for`).
        let keeps_spare_vote = places.len() <= base.copies()
            && without(places, overdue).len() <= Consistency::Quorum.needed(places.len());
        // A newcomer ends that. No member can gain keys, so none needs room.
        if base.members.len() <= base.copies() && places.len() > base.copies() {
            return false;
        }
        if !self.is_at_rest(places) || keeps_spare_vote {
            return true;
        }
        let dead = ids(situation.owners().filter(|it| it.state == State::Dead));
        let (room, rests) = (
            self.waits.room(),
            [without(places, overdue), without(places, &dead)],
        );
        !rests
            .iter()
            .all(|rest| room.fits(situation, rest) || room.is_as_before(situation, rest))
    }

    /// Whether no keys are moving, so that it is known how full the members are.
    fn is_at_rest(&self, places: &[Placed]) -> bool {
        let base = self.situation.base();
        // The next rebalance needs the room that the last one has freed.
        let has_made_room = |it: &Standing| {
            (it.epoch, it.stage, it.progress)
                == (self.situation.epoch(), Stage::Settled, Progress::Idle)
        };
        self.situation.stage() == Stage::Settled
            && (base.awaited().is_empty() || self.situation.all_needed(has_made_room))
            && base.interim().is_empty()
            && *base.members == *places
    }

    /// They all keep their zones until each has accepted its new one, since one may make up for another.
    fn misplaced(&self) -> Vec<Arc<str>> {
        let (members, base) = (self.situation.members, self.situation.base());
        let has_moved = |it: &&Member| {
            let zone = base.zone_of(&it.identity.id).unwrap_or_default();
            it.state.is_placed() && !zone.is_none() && zone != it.standing.zone
        };
        let moved = || members.all().filter(has_moved);
        let waits = base.copies() > 1
            && members.all_have_full_grace()
            && !planted(Mutation::ChangeZoneAtOnce);
        match waits && moved().any(|it| !it.standing.accepts_zone) {
            true => ids(moved()),
            false => Vec::new(),
        }
    }

    fn accepts_zone(&self, places: &[Placed]) -> bool {
        self.left_ms(Some(self.situation.members.me.since_ms)) == 0
            || self.is_at_rest(places)
                && self
                    .waits
                    .room()
                    .fits(self.situation, &self.places(false, &[]))
    }

    /// A roster has zones only if every member has one, so rolling them out causes a single rebalance.
    fn places(&self, hands_over: bool, misplaced: &[Arc<str>]) -> Vec<Placed> {
        let (members, base) = (self.situation.members, self.situation.base());
        let has_place = |member: &Member| base.contains(&member.identity.id);
        let is_wanted = |member: &&Member| match member.state {
            State::Left => false,
            // Without a goodbye, assume the outage is temporary.
            State::Dead if !member.said_goodbye() => has_place(member),
            _ if members.drains(member) => has_place(member) && !hands_over,
            State::Dead => has_place(member),
            State::Alive | State::Suspect => has_place(member) || members.serves(member),
        };
        let zone = |member: &Member| match misplaced.contains(&member.identity.id) {
            true => base.zone_of(&member.identity.id).unwrap_or_default(),
            false => member.standing.zone,
        };
        let mut placed = members.all().filter(|member| member.state.is_placed());
        let has_zones = placed.all(|it| !zone(it).is_none()) && !planted(Mutation::IgnoreZones);
        let wanted = Vec::from_iter(members.all().filter(is_wanted).map(|member| Placed {
            id: Arc::clone(&member.identity.id),
            zone: if has_zones { zone(member) } else { Zone::NONE },
        }));
        match wanted.is_empty() {
            true => base.members.to_vec(),
            false => wanted,
        }
    }

    fn roster(&self, places: Vec<Placed>) -> Roster {
        let (situation, members, base) = (
            self.situation,
            self.situation.members,
            self.situation.base(),
        );
        let has_place = |id: &Arc<str>| places.iter().any(|it| it.id == *id);
        let is_back = |id: &Arc<str>| {
            members
                .all()
                .any(|it| it.identity.id == *id && members.has_returned(it))
        };
        let mut away = base.replication.away.clone();
        away.retain(|(id, _)| has_place(id) && !is_back(id));
        let mut awaited = ids(members.all().filter(|it| situation.goes_on_without(it)));
        awaited.retain(has_place);

        let asked = members.me.standing.copies;
        let mut placed = members.all().filter(|it| it.state.is_placed());
        // The links to a member that has just started may still be down.
        let is_linked =
            |it: &Member| members.serves(it) && members.heartbeats_passed(1, it.since_ms);
        let is_agreed = away.is_empty()
            && placed.all(|it| {
                it.standing.copies == asked
                    && (is_linked(it) || !situation.would_need_every_owner())
            });
        let replication = Replication {
            copies: if is_agreed {
                asked
            } else {
                base.replication.copies
            },
            partners: members.wanted_partners(base.partners()),
            away,
            awaited,
            interim: Interim::default(),
        };
        Roster::new(places, replication)
    }
}
