//! Asks other members for the grants of this node's [lease](super::lease), and gives them theirs.

use std::sync::Arc;

use super::Membership;
use super::lease::GRANTS_MAX;
use super::member::State;
use super::message::{Kind, Message};
use crate::clock::UnixMs;
use crate::cluster::rng::Rng;
use crate::mutation::{Mutation, planted};

/// How long a grant lasts. Its grantor waits [`DEAD_HEARTBEATS`](super::DEAD_HEARTBEATS), in case cluster times differ.
const GRANT_HEARTBEATS: u64 = 4;
impl Membership {
    /// With `false`, this node takes part in no failover of keys that have one copy, and so needs no lease.
    /// A failover needs every live member. The node still grants leases to members that need them.
    pub fn set_one_copy_failover(&mut self, is_enabled: bool) {
        self.lease.set_allows_failover(is_enabled);
    }

    /// The cluster time until which this node may serve under the roster that it reads from.
    pub fn lease_end(&self) -> UnixMs {
        self.lease.end_in(&self.members, self.situation().reading())
    }

    /// Whether this node's lease lasts so many heartbeats more, also under the next roster.
    pub(super) fn has_lease_for(&self, heartbeats: u64) -> bool {
        self.lease
            .lasts(self.situation(), self.clock.now(), heartbeats)
    }

    /// Pings further members if the probes have not brought enough grants.
    pub(super) fn renew_lease(&mut self, rng: &mut Rng) {
        if self.has_lease_for(GRANT_HEARTBEATS - 1)
            || !self
                .lease
                .begin_renewal(self.members.now_ms, self.members.config.heartbeat_ms)
        {
            return;
        }
        let mut grantors = self.members.ids_where(|state| state == State::Alive);
        grantors.retain(|id| self.situation().may_own(id));
        rng.shuffle(&mut grantors);
        for id in grantors.into_iter().take(GRANTS_MAX + 1) {
            self.send(&id, Kind::Ping, None);
        }
    }

    /// The milliseconds that the answer to a ping grants; 0 for none.
    pub(super) fn grant(&mut self, to: &Arc<str>) -> u64 {
        let is_due = self
            .situation()
            .base()
            .copies()
            .min(self.situation().target().copies())
            == 1
            && (!self.situation().is_passed_over(to) || planted(Mutation::GrantDuringFailover));
        match self.members.others.get_mut(to) {
            Some(peer) if is_due && peer.member.state.is_probed() => {
                peer.grants.give(self.members.now_ms);
                GRANT_HEARTBEATS * self.members.config.heartbeat_ms
            }
            _ => 0,
        }
    }

    pub(super) fn take_grant(&mut self, message: &Message) {
        // In a later epoch this node may be away already.
        let is_valid = message.founding == self.founding()
            && (message.epoch <= self.situation().epoch()
                || planted(Mutation::GrantFromLaterEpoch));
        let from = message.time.min(self.clock.now());
        if let Some(peer) = self.members.others.get_mut(&message.from.id)
            && message.grant_ms > 0
            && is_valid
        {
            let until = UnixMs(from.0.saturating_add(message.grant_ms));
            peer.grants.receive(until);
        }
    }
}
