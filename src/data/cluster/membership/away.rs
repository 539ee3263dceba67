//! Failover with fewer than three copies, where a key has no quorum without each of its owners.
//!
//! A member that is dead, or that drains and has the second copy of its keys, goes *away*: a change of
//! the roster takes it out of all quorums, and moves no data. It keeps its places for the grace period,
//! and gets them back by an ordinary rebalance.
//!
//! | copies | its partitions are left to | a member that is only cut off does no harm, because |
//! |---|---|---|
//! | 2 | their other owners, which have every acknowledged write | its quorums need those owners, and they have another roster |
//! | 1 | stand-ins, which start empty | its lease has ended ([`super::lease`]) |
//!
//! So a *failover*, which changes nothing else, does not wait for the dead. Fewer than half of the
//! members are ever away, so any two failovers have a participant in common, and only one can complete.

use std::sync::Arc;

use super::member::{Member, State};
use super::roster::{Absence, Roster};
use super::situation::Situation;
use crate::mutation::{Mutation, planted};

/// The most members that are away: their ids must fit one field of a message.
const AWAY_MAX: usize = 200;

impl Situation<'_> {
    /// Whether members of the old roster go away, instead of leaving keys without a quorum.
    pub(super) fn has_failover(&self) -> bool {
        self.base().copies() < 3 && self.base().members.len() > 2
    }

    /// Whether this node asks for so few copies that a write needs each owner, and that change has yet to begin.
    pub(super) fn would_need_every_owner(&self) -> bool {
        self.members.me.standing.copies < 3
            && self.base().copies().min(self.target().copies()) >= 3
            && !planted(Mutation::ChangeFactorAtOnce)
    }

    /// Whether the running change of the roster is a failover.
    pub fn is_failing_over(&self) -> bool {
        self.target().replication.away.len() > self.base().replication.away.len()
    }

    /// Whether the running change goes on without this member, whatever it does.
    pub(super) fn is_passed_over(&self, id: &str) -> bool {
        self.target().absence(id) == Some(Absence::Dead) && self.is_failing_over()
    }

    /// The roster of the failover that is due and safe, if any.
    pub(super) fn failover(&self, with_one_copy: bool) -> Option<Roster> {
        let is_wanted = self.base().copies() > 1 || with_one_copy;
        if !self.has_failover() || !is_wanted {
            return None;
        }
        let base = self.base();
        let mut next = base.clone();
        let away = &mut next.replication.away;
        let mut anyone_stays = false;
        for member in self
            .members
            .all()
            .filter(|it| base.is_present(&it.identity.id))
        {
            let absence = match member.state {
                // Its keys have lost a copy already.
                State::Left => return None,
                State::Dead if base.copies() == 1 || !member.said_goodbye() => Absence::Dead,
                State::Dead => Absence::Draining,
                _ if base.copies() == 2 && self.members.drains(member) => Absence::Draining,
                _ => {
                    anyone_stays |= !self.members.drains(member);
                    continue;
                }
            };
            away.push((Arc::clone(&member.identity.id), absence));
        }
        away.sort_unstable();
        let added = away.len() - base.replication.away.len();
        let is_minority = 2 * away.len() < base.members.len() && away.len() <= AWAY_MAX;
        let is_safe = match base.copies() {
            1 => added <= base.grants_needed(),
            _ => next.keeps_a_copy() || planted(Mutation::BothOwnersAway),
        };
        (added > 0 && anyone_stays && is_minority && is_safe).then_some(next)
    }

    /// Whether a draining member's handover waits for this dead one, which it could not outlast. That one
    /// can be removed before it is fenced: it is in no quorum, and has not used the present roster.
    pub(super) fn blocks_handover(&self, dead: &Member) -> bool {
        let hands_over = |member: &Member| {
            let id = &member.identity.id;
            member.state.is_probed()
                && self.members.drains(member)
                && self.base().is_present(id)
                && !self.target().contains(id)
        };
        self.base().absence(&dead.identity.id).is_some()
            && !dead.said_goodbye()
            && dead.standing.epoch < self.epoch()
            && self.members.all().any(hands_over)
            && !planted(Mutation::HandoverAwaitsAway)
    }
}

impl Roster {
    /// Whether no two members that are away can share a partition. They must be a minority.
    fn keeps_a_copy(&self) -> bool {
        let mut zones = self.replication.away.iter().map(|(id, _)| self.zone_of(id));
        let first = zones.next().flatten();
        let has_other_zone = self.members.iter().any(|it| Some(it.zone) != first);
        zones.all(|zone| zone == first && has_other_zone)
    }
}
