//! A roster: all that decides who owns a partition.

use std::sync::Arc;

use crate::cluster::placement::{Interim, Partners, Placed};
use crate::cluster::zone::Zone;

/// A hash of a roster's members and its predecessor's id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RosterId(pub u64);

/// Why a member is away ([`super::away`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Absence {
    Draining = 1,
    Dead = 2,
}

/// What a roster says beside its members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// The replication factor; 0 in a message that does not tell it.
    pub copies: u8,
    pub partners: Partners,
    /// The members that keep their places but own nothing, sorted by id.
    pub away: Vec<(Arc<str>, Absence)>,
    /// The members that keep their places but have [no vote](super::tenure), sorted.
    pub awaited: Vec<Arc<str>>,
    /// Empty unless further [waves](super::waves) follow.
    pub interim: Interim,
}

/// The members that own partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Sorted by id.
    pub(super) members: Arc<[Placed]>,
    pub(super) replication: Replication,
    pub(super) id: RosterId,
}

impl Roster {
    /// The first roster of a cluster. It has no zones: founders may not know each other's.
    pub fn founded(members: impl IntoIterator<Item = Arc<str>>, copies: u8) -> Self {
        let zone = Zone::NONE;
        let members = members.into_iter().map(|id| Placed { id, zone });
        let roster = Self::new(
            members,
            Replication {
                copies,
                ..Replication::default()
            },
        );
        roster.clone().after(&roster)
    }

    /// The first roster of a cluster that starts from snapshots, or with zones. Its id follows from its content alone.
    pub(super) fn refounded(
        members: impl IntoIterator<Item = Placed>,
        replication: Replication,
    ) -> Self {
        Self::new(members, replication).after(&Self::default())
    }

    /// Makes this the successor of `previous`. Its id differs from that of any roster with the same
    /// members but a different history.
    pub(super) fn after(self, previous: &Self) -> Self {
        let mut named = previous.id.0.to_le_bytes().to_vec();
        let mut name = |text: &str| {
            named.extend((text.len() as u64).to_le_bytes());
            named.extend(text.as_bytes());
        };
        self.members.iter().for_each(|member| name(&member.id));
        if self.has_zones() {
            // An unambiguous separator, since no id is empty.
            name("");
            let zones = self.members.iter().map(|member| &member.zone);
            zones.for_each(|zone| name(zone.name()));
        }
        // Snapshots store the id, so a roster without these must keep its own.
        for (id, absence) in &self.replication.away {
            name(&format!("{} {id}", *absence as u8));
        }
        for id in self.awaited() {
            name(&format!("awaited {id}"));
        }
        if self.partners() == Partners::Fixed {
            name(" fixed");
        }
        named.extend(self.interim().0.iter().flat_map(|it| it.to_le_bytes()));
        if self.copies() != previous.copies() {
            named.push(self.replication.copies);
        }
        Self {
            // 0 stands for none.
            id: RosterId(xxhash_rust::xxh3::xxh3_64(&named).max(1)),
            ..self
        }
    }

    /// A roster that has no id yet.
    pub(super) fn new(members: impl IntoIterator<Item = Placed>, replication: Replication) -> Self {
        let mut members: Vec<_> = members.into_iter().collect();
        members.sort_by(|one, other| one.id.cmp(&other.id));
        members.dedup_by(|one, other| one.id == other.id);
        Self {
            members: members.into(),
            replication,
            id: RosterId::default(),
        }
    }

    /// Whether the two differ at most in their ids.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.members == other.members && self.replication == other.replication
    }

    /// The replication factor. A key has fewer copies if there are fewer members, or some are away.
    pub fn copies(&self) -> usize {
        self.replication.copies.into()
    }

    pub fn partners(&self) -> Partners {
        self.replication.partners
    }

    pub fn interim(&self) -> &Interim {
        &self.replication.interim
    }

    pub fn awaited(&self) -> &[Arc<str>] {
        &self.replication.awaited
    }

    /// The same places, with a vote for each.
    pub(super) fn without_awaited(&self) -> Self {
        let mut roster = self.clone();
        roster.replication.awaited.clear();
        roster
    }

    pub fn has_absences(&self) -> bool {
        !self.replication.away.is_empty()
    }

    pub fn absence(&self, id: &str) -> Option<Absence> {
        let mut away = self.replication.away.iter();
        away.find(|(of, _)| **of == *id)
            .map(|&(_, absence)| absence)
    }

    /// Whether `id` is in the roster, and not away.
    pub fn is_present(&self, id: &str) -> bool {
        self.contains(id) && self.absence(id).is_none()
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
