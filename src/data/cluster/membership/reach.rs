//! Whether the other owners can connect to this process: reachability can be one-way.

use std::sync::Arc;

use super::Membership;
use super::member::State;
use super::message::Kind;
use crate::mutation::{Mutation, planted};

/// Maximum members per heartbeat that are asked again to ping this node.
pub(super) const REACH_ASKED_MAX: usize = 8;

/// After so many probes in a row that needed a relay, a link is broken.
const RELAYED_ACKS_MIN: u8 = 3;

impl Membership {
    /// The members that answer this node only through relays.
    pub fn broken_links(&self) -> impl Iterator<Item = &Arc<str>> {
        let others = self.members.others.iter().filter(|(_, peer)| {
            peer.member.state.is_probed()
                && peer.said.relayed_acks >= RELAYED_ACKS_MIN
                && !planted(Mutation::OverlookBrokenLink)
        });
        others.map(|(id, _)| id)
    }

    /// Whether this node has joined and all live owners have connected to it. Outbound connectivity
    /// alone does not help a client of those owners.
    pub fn is_reached(&self) -> bool {
        self.reached || self.members.joined && self.unreached().next().is_none()
    }

    /// Whether this node has its places back after it was away, and the lease to serve them.
    pub fn is_in_service(&self) -> bool {
        self.situation()
            .base()
            .absence(&self.members.me.identity.id)
            .is_none()
            && self.has_lease_for(0)
    }

    /// The live owners that have not connected to this process.
    pub fn unreached(&self) -> impl Iterator<Item = &Arc<str>> {
        let others = self.members.others.iter().filter(|(id, peer)| {
            peer.member.state == State::Alive
                && self.situation().may_own(id)
                && !peer.said.reaches_me
        });
        others.map(|(id, _)| id)
    }

    /// Requests a ping from up to `asked_max` members that have not reached this process. Each node
    /// starts after its own id, to spread the load.
    pub(super) fn ask_to_be_reached(&mut self, asked_max: usize) {
        if !self.members.joined || self.reached {
            return;
        }
        let mut unreached: Vec<_> = self.unreached().map(Arc::clone).collect();
        self.reached = unreached.is_empty();
        let target = Arc::clone(&self.members.me.identity.id);
        let behind = unreached.partition_point(|id| *id < target);
        unreached.rotate_left(behind);
        for id in unreached.into_iter().take(asked_max) {
            let target = Arc::clone(&target);
            self.send(&id, Kind::PingRequest { target }, None);
        }
    }
}
