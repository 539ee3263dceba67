//! Which rule for [`Partners`] the roster has.
//!
//! A new cluster spreads its replicas unless all founders ask for fixed partners, which move more in each
//! change. The rule stays until all members ask for the other one.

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

    /// Gives a first roster its rule. `saved` is that of the snapshots, if any. Founders who choose differently
    /// found two clusters.
    pub(super) fn with_first_partners(
        &self,
        mut roster: Roster,
        saved: Option<Partners>,
    ) -> Roster {
        let mut founders = self.all().filter(|it| it.state != State::Left);
        let takes_fixed = |member: &Member| match member.standing.partners {
            PartnersWish::Auto => saved == Some(Partners::Fixed),
            wish => wish == PartnersWish::Fixed,
        };
        if !founders.all(takes_fixed) {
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
