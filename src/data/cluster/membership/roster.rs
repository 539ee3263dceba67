//! A roster: all that decides who owns a partition.

use std::sync::Arc;

use crate::cluster::placement::Placed;
use crate::cluster::zone::Zone;

/// A hash of a roster's members and its predecessor's id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RosterId(pub u64);

/// The members that own partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Sorted by id.
    pub(super) members: Arc<[Placed]>,
    pub(super) id: RosterId,
}

impl Roster {
    /// The first roster of a cluster. It has no zones: founders may not know each other's.
    pub fn founded(members: impl IntoIterator<Item = Arc<str>>) -> Self {
        let zone = Zone::NONE;
        let members = members.into_iter().map(|id| Placed { id, zone });
        Self::after(RosterId::default(), members)
    }

    /// The successor of `previous`. Its id differs from that of any roster with the same members
    /// but a different history.
    pub(super) fn after(previous: RosterId, members: impl IntoIterator<Item = Placed>) -> Self {
        let roster = Self::named(previous, members);
        let mut named = previous.0.to_le_bytes().to_vec();
        let mut name = |text: &str| {
            named.extend((text.len() as u64).to_le_bytes());
            named.extend(text.as_bytes());
        };
        roster.members.iter().for_each(|member| name(&member.id));
        if roster.has_zones() {
            // An unambiguous separator, since no id is empty.
            name("");
            let zones = roster.members.iter().map(|member| &member.zone);
            zones.for_each(|zone| name(zone.name()));
        }
        Self {
            // 0 stands for none.
            id: RosterId(xxhash_rust::xxh3::xxh3_64(&named).max(1)),
            ..roster
        }
    }

    /// A roster with a given id, as received from a peer.
    pub(super) fn named(id: RosterId, members: impl IntoIterator<Item = Placed>) -> Self {
        let mut members: Vec<_> = members.into_iter().collect();
        members.sort_by(|one, other| one.id.cmp(&other.id));
        members.dedup_by(|one, other| one.id == other.id);
        let members = members.into();
        Self { members, id }
    }

    /// The members, sorted by id.
    pub fn members(&self) -> &[Placed] {
        &self.members
    }

    /// The roster's id.
    pub fn id(&self) -> RosterId {
        self.id
    }

    /// Whether `id` is in the roster.
    pub fn contains(&self, id: &str) -> bool {
        self.zone_of(id).is_some()
    }

    /// The zone recorded for `id`; `None` if it is not in the roster.
    pub(super) fn zone_of(&self, id: &str) -> Option<Zone> {
        let index = self.members.binary_search_by(|member| (*member.id).cmp(id));
        index.ok().map(|index| self.members[index].zone)
    }

    pub(super) fn has_zones(&self) -> bool {
        self.members.iter().any(|member| !member.zone.is_none())
    }
}
