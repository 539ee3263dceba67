//! Whether this node may be cut off: most of the roster is silent, and could be taking writes without it.
//!
//! The notice that it is behind cannot reach such a node, so it is not ready. Its reads have stopped sooner (`cluster::read_lease`). The
//! cores compare the end of its contact with the time of each request.

use std::sync::Arc;

use super::Membership;
use super::members::Peer;
use super::message::Kind;
use super::situation::Situation;
use crate::clock::UnixMs;
use crate::cluster::rng::Rng;
use crate::mutation::{Mutation, planted};

/// For how long a member's message counts.
const CONTACT_HEARTBEATS: u64 = 4;
/// Contact takes at most so many members, so that a large cluster needs no further messages. Half of twelve nodes is fewer.
const CONTACTS_MAX: usize = 6;

impl Membership {
    /// The cluster time from which this node counts as cut off, unless it hears more.
    pub fn contact_end(&self) -> UnixMs {
        let is_needed = self.members.joined && !planted(Mutation::OverlookSilence);
        let Some(last_ms) = last_contact_ms(self.situation()).filter(|_| is_needed) else {
            return UnixMs(u64::MAX);
        };
        // It hears the others a moment before they have told their rosters, and takes no write until then.
        if self.fence.is_up() {
            return UnixMs(0);
        }
        let silent_ms = self.members.now_ms.saturating_sub(last_ms);
        let end = self.clock.now().0 + CONTACT_HEARTBEATS * self.members.config.heartbeat_ms;
        UnixMs(end.saturating_sub(silent_ms))
    }

    /// From how many members this node has to hear, so that the silent ones are no majority.
    pub fn contacts_needed(&self) -> usize {
        match self.members.joined {
            true => contacts_needed(self.situation()),
            false => 0,
        }
    }

    /// Pings further members if the probes have not kept up the contact, as while they wait for a lost zone.
    pub(super) fn keep_contact(&mut self, rng: &mut Rng) {
        let is_old = |at_ms| (self.members).heartbeats_passed(CONTACT_HEARTBEATS / 2, at_ms);
        if !self.members.joined || !last_contact_ms(self.situation()).is_some_and(is_old) {
            return;
        }
        let is_silent = |peer: &Peer| peer.member.state.is_probed() && is_old(peer.said.heard_ms);
        let silent = rivals(self.situation()).filter(|(_, peer)| is_silent(peer));
        let mut silent = Vec::from_iter(silent.map(|(id, _)| Arc::clone(id)));
        silent.retain(|id| !self.detector.probes(id));
        rng.shuffle(&mut silent);
        for id in silent.into_iter().take(2 * CONTACTS_MAX) {
            self.send(&id, Kind::Ping, None);
        }
    }
}

/// The other owners, except those that have said goodbye.
fn rivals(situation: Situation<'_>) -> impl Iterator<Item = (&Arc<str>, &Peer)> {
    let others = situation.members.others.iter();
    others.filter(move |(id, peer)| situation.base().contains(id) && !peer.member.standing.gone)
}

fn contacts_needed(situation: Situation<'_>) -> usize {
    let silent_max = situation.base().members.len() / 2;
    let needed = rivals(situation).count().saturating_sub(silent_max);
    needed.min(CONTACTS_MAX)
}

/// When this node last knew that the silent members were no majority. `None` if they cannot be one.
fn last_contact_ms(situation: Situation<'_>) -> Option<u64> {
    let silent_max = situation.base().members.len() / 2;
    let mut heard = Vec::from_iter(rivals(situation).map(|(_, peer)| peer.said.heard_ms));
    let spare = contacts_needed(situation).checked_sub(1)?;
    let dead = rivals(situation).filter(|it| !it.1.member.state.is_probed());
    if dead.count() > silent_max {
        return Some(0);
    }
    heard.sort_unstable();
    heard.into_iter().nth_back(spare)
}
