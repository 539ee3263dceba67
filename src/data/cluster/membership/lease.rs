//! The lease under which a node serves keys that have one copy.
//!
//! Such a node needs nobody to answer a client, so nothing else would stop it once a stand-in has its
//! keys ([`super::away`]). Each answer to its pings *grants* it a few heartbeats. The grantor does not
//! let a failover go on before they have passed. A lease takes as many grants as members can go away in
//! one failover, so one of the grantors always takes part.
//!
//! The cores compare its end with the time of each request, so it also holds after the process was paused.

use std::sync::Arc;

use super::DEAD_HEARTBEATS;
use super::members::{Members, Peer};
use super::roster::Roster;
use super::situation::Situation;
use crate::clock::UnixMs;
use crate::mutation::{Mutation, planted};

/// The most grants that a lease takes.
pub(super) const GRANTS_MAX: usize = 3;

const FOREVER: UnixMs = UnixMs(u64::MAX);

/// This node's side of its lease.
#[derive(Debug)]
pub(super) struct Lease {
    /// Whether this node takes part in failovers of keys that have one copy. If not, it needs no lease.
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

    pub(super) fn set_allows_failover(&mut self, allows_failover: bool) {
        self.allows_failover = allows_failover;
    }

    /// Whether to ask for grants now. That happens at most four times in a heartbeat.
    pub(super) fn begin_renewal(&mut self, now_ms: u64, heartbeat_ms: u64) -> bool {
        let is_due = now_ms >= self.next_renewal_ms;
        if is_due {
            self.next_renewal_ms = now_ms.saturating_add(heartbeat_ms / 4);
        }
        is_due
    }

    /// The cluster time until which this node may serve under a roster.
    pub(super) fn end_in(&self, members: &Members, roster: &Roster) -> UnixMs {
        let needs_lease = roster.copies() == 1
            && self.allows_failover
            && roster.grants_needed() > 0
            && roster.is_present(&members.me.identity.id);
        if !needs_lease || planted(Mutation::ServeWithoutLease) {
            return FOREVER;
        }
        let grantors = members
            .others
            .iter()
            .filter(|(id, _)| roster.is_present(id));
        let mut ends = Vec::from_iter(grantors.map(|(_, peer)| peer.grants.received_until));
        ends.sort_unstable();
        let last = ends.into_iter().nth_back(roster.grants_needed() - 1);
        last.unwrap_or(UnixMs(0))
    }

    /// Whether this node's lease lasts so many heartbeats more, also under the next roster.
    pub(super) fn lasts(&self, situation: Situation<'_>, now: UnixMs, heartbeats: u64) -> bool {
        let members = situation.members;
        let end = self
            .end_in(members, situation.reading())
            .min(self.end_in(members, situation.target()));
        end.0.saturating_sub(now.0) > heartbeats * members.config.heartbeat_ms
    }

    /// Whether the running change may go on: this node could serve after it, and has no grant out to a
    /// member that it replaces.
    pub(super) fn allows_change(&self, situation: Situation<'_>, now: UnixMs) -> bool {
        let members = situation.members;
        let is_over = |(id, peer): (&Arc<str>, &Peer)| {
            !(situation.is_passed_over(id) && situation.base().is_present(id))
                || members.heartbeats_passed(DEAD_HEARTBEATS, peer.grants.given_ms)
                || planted(Mutation::IgnoreGrants)
        };
        situation.target().copies() != 1
            || self.end_in(members, situation.target()) > now && members.others.iter().all(is_over)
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
