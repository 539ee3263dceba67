//! Whether the cluster could lose any one zone.

use std::collections::BTreeMap;

use super::members::Members;
use crate::cluster::zone::Zone;
use crate::mutation::{Mutation, planted};

/// With fewer zones, one has most copies of a key or half of the votes.
const ZONES_MIN: usize = 3;

/// A zone whose loss would stop writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CriticalZone {
    pub zone: Zone,
    /// Whether the cluster has had enough zones, so that this is hardly meant.
    pub is_unplanned: bool,
}

/// Whether the members have ever been in enough zones. They tell each other, so that a rollout does not forget it.
#[derive(Debug, Default)]
pub(super) struct ZoneHistory {
    had_enough: bool,
    /// The version of membership that was counted last.
    counted: u64,
}

/// How many members run in each zone, whichever zone's keys they have.
fn sizes(members: &Members) -> Vec<(Zone, usize)> {
    let mut sizes = BTreeMap::new();
    for member in members.all().filter(|it| it.state.is_placed()) {
        let zone = &member.standing.zone;
        if zone.is_none() {
            return Vec::new();
        }
        sizes.entry(zone.name()).or_insert((*zone, 0)).1 += 1;
    }
    sizes.into_values().collect()
}

impl ZoneHistory {
    pub(super) fn had_enough(&self) -> bool {
        self.had_enough
    }

    /// Takes what a member has told, and counts the zones if the members have changed.
    pub(super) fn hear(&mut self, members: &Members, had_enough: bool) {
        let has_changed = std::mem::replace(&mut self.counted, members.version) != members.version;
        self.had_enough =
            self.had_enough || had_enough || has_changed && sizes(members).len() >= ZONES_MIN;
    }

    /// A cluster that has always been in one zone, or that outlives no failure anyway, has none.
    pub(super) fn critical_zone(&self, members: &Members, copies: usize) -> Option<CriticalZone> {
        let sizes = sizes(members);
        let count: usize = sizes.iter().map(|(_, size)| size).sum();
        let &(zone, largest) = sizes.iter().max_by_key(|(_, size)| size)?;
        let uses_zones = copies > 1 && count >= ZONES_MIN && (sizes.len() > 1 || self.had_enough);
        let is_critical = sizes.len() < ZONES_MIN || 2 * largest > count;
        (uses_zones && is_critical && !planted(Mutation::OverlookCriticalZone)).then_some(
            CriticalZone {
                zone,
                is_unplanned: self.had_enough,
            },
        )
    }
}
