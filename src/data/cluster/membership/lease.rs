//! The lease under which a node serves keys that have one copy.
//!
//! Such a node needs nobody to answer a client, so nothing else would stop it once a stand-in has its
//! keys ([`super::away`]). Each answer to its pings *grants* it a few heartbeats. The grantor does not
//! let a failover go on before they have passed. A lease takes as many grants as members can go away in
//! one failover, so one of the grantors always takes part.
//!
//! The cores compare its end with the time of each request, so it also holds after the process was paused.

use std::sync::Arc;

use super::member::State;
use super::members::Peer;
use super::message::{Kind, Message};
use super::roster::Roster;
use super::{DEAD_HEARTBEATS, Membership};
use crate::clock::UnixMs;
use crate::cluster::rng::Rng;
use crate::mutation::{Mutation, planted};

/// How long a grant lasts. Its grantor waits [`DEAD_HEARTBEATS`], in case cluster times differ.
const GRANT_HEARTBEATS: u64 = 4;
/// The most grants that a lease takes.
const GRANTS_MAX: usize = 3;

const FOREVER: UnixMs = UnixMs(u64::MAX);

/// This node's side of its lease.
#[derive(Debug)]
pub(super) struct Lease {
    /// See [`Membership::set_one_copy_failover`].
    allows_failover: bool,
    /// The earliest time to ask for further grants.
    next_renewal_ms: u64,
}

impl Lease {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            allows_failover: true,
            next_renewal_ms: now_ms,
        }
    }

    pub(super) fn allows_failover(&self) -> bool {
        self.allows_failover
    }

    /// Whether to ask for grants now. That happens at most four times in a heartbeat.
    fn begin_renewal(&mut self, now_ms: u64, heartbeat_ms: u64) -> bool {
        let is_due = now_ms >= self.next_renewal_ms;
        if is_due {
            self.next_renewal_ms = now_ms.saturating_add(heartbeat_ms / 4);
        }
        is_due
    }
}

impl Roster {
    pub(super) fn grants_needed(&self) -> usize {
        let present = self
            .members
            .len()
            .saturating_sub(self.replication.away.len());
        (present.saturating_sub(1) / 2).min(GRANTS_MAX)
    }
}

impl Membership {
    /// With `false`, this node takes part in no failover of keys that have one copy, and so needs no lease.
    /// A failover needs every live member. The node still grants leases to members that need them.
    pub fn set_one_copy_failover(&mut self, is_enabled: bool) {
        self.lease.allows_failover = is_enabled;
    }

    /// The cluster time until which this node may serve under the roster that it reads from.
    pub fn lease_end(&self) -> UnixMs {
        self.lease_end_in(self.situation().reading())
    }

    fn lease_end_in(&self, roster: &Roster) -> UnixMs {
        let needs_lease = roster.copies() == 1
            && self.lease.allows_failover
            && roster.grants_needed() > 0
            && roster.is_present(&self.members.me.identity.id);
        if !needs_lease || planted(Mutation::ServeWithoutLease) {
            return FOREVER;
        }
        let grantors = self
            .members
            .others
            .iter()
            .filter(|(id, _)| roster.is_present(id));
        let mut ends = Vec::from_iter(grantors.map(|(_, peer)| peer.grants.received_until));
        ends.sort_unstable();
        let last = ends.into_iter().nth_back(roster.grants_needed() - 1);
        last.unwrap_or(UnixMs(0))
    }

    /// Whether this node's lease lasts so many heartbeats more, also under the next roster.
    pub(super) fn has_lease_for(&self, heartbeats: u64) -> bool {
        let end = self
            .lease_end()
            .min(self.lease_end_in(self.situation().target()));
        end.0.saturating_sub(self.clock.now().0) > heartbeats * self.members.config.heartbeat_ms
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

    /// Whether the running change may go on: this node could serve after it, and has no grant out to a
    /// member that it replaces.
    pub(super) fn leases_allow_change(&self) -> bool {
        let is_over = |(id, peer): (&Arc<str>, &Peer)| {
            !(self.situation().is_passed_over(id) && self.situation().base().is_present(id))
                || self
                    .members
                    .heartbeats_passed(DEAD_HEARTBEATS, peer.grants.given_ms)
                || planted(Mutation::IgnoreGrants)
        };
        self.situation().target().copies() != 1
            || self.lease_end_in(self.situation().target()) > self.clock.now()
                && self.members.others.iter().all(is_over)
    }
}
