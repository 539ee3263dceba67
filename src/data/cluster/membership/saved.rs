//! The roster that snapshots have saved, from which a cluster [starts again](super::founding).
//!
//! A checkpoint and the full state of a node that has not joined carry it alike: as the places of their
//! updates, with the time of the stop. Starting nodes keep the latest that they
//! hear of, so a node without a snapshot proposes it too.

use std::sync::Arc;

use super::member::Update;
use super::message::Message;
use super::roster::{Replication, Roster};
use super::standing::Places;
use crate::clock::UnixMs;

#[derive(Clone, Debug)]
pub(super) struct SavedRoster {
    pub(super) at: UnixMs,
    /// It has no members if the snapshot is from a release that did not save them.
    pub(super) roster: Roster,
}

impl SavedRoster {
    /// What a message tells; `None` if nothing.
    pub(super) fn told_by(message: &Message) -> Option<Self> {
        let replication = message.replication[0].clone();
        (message.saved_at != UnixMs(0) && replication.copies != 0).then(|| Self {
            at: message.saved_at,
            roster: Roster::refounded(message.base_members(), replication),
        })
    }

    /// What can be told from the checkpoint of a release that saved no members.
    pub(super) fn inferred(checkpoint: &Message, seeds: Option<Roster>, own_copies: u8) -> Self {
        let told = &checkpoint.replication[0];
        let replication = Replication {
            copies: if told.copies == 0 {
                own_copies
            } else {
                told.copies
            },
            partners: told.partners,
            ..Replication::default()
        };
        // A cluster that has never changed consists of its seeds.
        let is_first = checkpoint.epoch == 1 && checkpoint.base_members().next().is_some();
        let members = seeds.filter(|_| is_first).unwrap_or_default();
        Self {
            at: checkpoint.time,
            roster: Roster::refounded(members.members().iter().cloned(), replication),
        }
    }

    pub(super) fn has_members(&self) -> bool {
        !self.roster.members().is_empty()
    }

    pub(super) fn is_better_than(&self, other: &Self) -> bool {
        let rank = |it: &Self| (it.has_members(), it.at, it.roster.id());
        rank(self) > rank(other)
    }

    /// Writes the roster into a message, with placeholders for the members that it does not mention.
    pub(super) fn tell(&self, message: &mut Message) {
        let places = |id: &str| {
            self.roster
                .zone_of(id)
                .map_or_else(Places::default, Places::in_base)
        };
        message.saved_at = self.at;
        message.replication = [self.roster.replication.clone(), Replication::default()];
        message.places = places(&message.from.id);
        for update in &mut message.updates {
            update.places = places(&update.identity.id);
        }
        for member in self.roster.members() {
            let mut told = message.updates.iter().map(|update| &update.identity);
            if message.from.id != member.id && told.all(|it| it.id != member.id) {
                let id = Arc::clone(&member.id);
                message
                    .updates
                    .push(Update::of_nobody(id, Arc::from(""), places(&member.id)));
            }
        }
    }
}
