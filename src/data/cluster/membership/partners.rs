//! Which rule for [`Partners`] the roster has.
//!
//! A new cluster gets fixed partners unless a founder objects, or leaves the choice and has a zone: with
//! zones, fixed partners move several times as much in each change. The rule stays until all members ask
//! for the other one.

use super::member::{Member, State};
use super::members::Members;
use super::roster::Roster;
use super::standing::PartnersWish;
use crate::cluster::placement::Partners;

impl Members {
    fn wishes(&self) -> impl Iterator<Item = PartnersWish> {
        let members = self.all().filter(|member| member.state != State::Left);
        members.map(|member| member.standing.partners)
    }

    /// Gives a first roster its rule. Founders who choose differently found two clusters.
    pub(super) fn with_first_partners(&self, mut roster: Roster) -> Roster {
        let takes_fixed = |member: &Member| match member.standing.partners {
            PartnersWish::Auto => member.standing.zone.is_none(),
            wish => wish == PartnersWish::Fixed,
        };
        if !self
            .all()
            .filter(|it| it.state != State::Left)
            .all(takes_fixed)
        {
            return roster;
        }
        roster.replication.partners = Partners::Fixed;
        roster.clone().after(&roster)
    }

    pub(super) fn wanted_partners(&self, present: Partners) -> Partners {
        let all_ask = |asked: PartnersWish| self.wishes().all(|wish| wish == asked);
        let is_forced = self.wishes().any(|wish| wish == PartnersWish::Compatible);
        if is_forced || all_ask(PartnersWish::Spread) {
            Partners::Spread
        } else if all_ask(PartnersWish::Fixed) {
            Partners::Fixed
        } else {
            present
        }
    }
}
