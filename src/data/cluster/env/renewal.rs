//! Renews this node's [read lease](crate::cluster::read_lease), and waits out those of silent owners.
//!
//! Any answered frame counts, so a node that writes needs no further messages.

use std::cmp::Reverse;

use super::Env;
use super::calls::{Call, Lane};
use crate::clock::SteadyMs;
use crate::cluster::message::{Hashes, PeerOp};
use crate::cluster::read_lease::READ_LEASE_MS;
use crate::cluster::view::NodeIx;
use crate::mutation::{Mutation, planted};

/// A lease of this age is renewed, with the peers that have answered last.
const RENEWED_AFTER_MS: u64 = 80;
/// From this age on, all peers are asked.
const URGENT_AFTER_MS: u64 = 110;
/// An owner may have renewed its lease so long after a frame was sent that it has not answered.
const TRANSIT_MS: u64 = 10;

impl Env {
    /// Records that a peer has answered what was sent at that time.
    #[inline]
    pub fn note_heard(&mut self, node: NodeIx, sent: SteadyMs) {
        let link = &mut self.peers.links[node.index()];
        // The frames of one millisecond tell the same.
        if link.heard < Some(sent) {
            link.heard = Some(sent);
            if self.lease_age_ms() >= RENEWED_AFTER_MS / 2 {
                self.extend_lease();
            }
        }
    }

    fn lease_age_ms(&self) -> u64 {
        READ_LEASE_MS.saturating_sub(self.view.read_lease().left_ms(self.steady.told()))
    }

    /// The other owners, with those first that were heard last.
    fn contacts(&self) -> Vec<(NodeIx, Option<SteadyMs>)> {
        let others = (self.view.nodes()).filter(|(ix, node)| *ix != self.view.me() && node.placed);
        let heard = |ix: NodeIx| Some((ix, self.peers.links.get(ix.index())?.heard));
        let mut contacts = Vec::from_iter(others.filter_map(|(ix, _)| heard(ix)));
        contacts.sort_by_key(|&(_, heard)| Reverse(heard));
        contacts
    }

    #[inline(never)]
    fn extend_lease(&self) {
        if let Some(last) = self.view.contacts_needed().checked_sub(1)
            && let Some(&(_, Some(sent))) = self.contacts().get(last)
        {
            let left_ms = READ_LEASE_MS.saturating_sub(self.steady.now().since(sent));
            self.view.read_lease().extend(left_ms, self.steady.told());
        }
    }

    /// Whether this core has to go on ticking, to renew the lease.
    pub fn wants_read_lease(&self) -> bool {
        self.view.contacts_needed() > 0 && self.view.read_lease().is_wanted(self.steady.told())
    }

    /// Whether enough peers are within reach to renew it.
    pub fn expects_read_lease(&self) -> bool {
        let is_up = |it: &(NodeIx, _)| self.peers.links[it.0.index()].data.is_up();
        self.contacts().into_iter().filter(is_up).count() >= self.view.contacts_needed()
    }

    /// Call it with each tick.
    pub fn renew_read_lease(&mut self) {
        if !self.wants_read_lease() {
            return;
        }
        let asked = match self.lease_age_ms() {
            ..RENEWED_AFTER_MS => return,
            RENEWED_AFTER_MS..URGENT_AFTER_MS => self.view.contacts_needed(),
            _ => usize::MAX,
        };
        let now = self.steady.now();
        for (node, _) in self.contacts().into_iter().take(asked) {
            let link = &mut self.peers.links[node.index()];
            if link.data.is_up() && now >= link.next_renewal {
                link.next_renewal = now.later(RENEWED_AFTER_MS / 2);
                // Clients' operations that are under way have been slow to answer.
                match link.data.is_idle() {
                    true => self.touch_nothing(node, Lane::Data, Call::Repair),
                    false => self.touch_nothing(node, Lane::Bulk, Call::Ping { sent: now }),
                }
            }
        }
    }

    /// Asks a peer only for an answer.
    pub(super) fn touch_nothing(&mut self, node: NodeIx, lane: Lane, call: Call) {
        // It is the hash of no key.
        let hashes = Hashes(&[0; 8]);
        self.push(node, lane, call, &PeerOp::Touch { hashes });
    }

    /// Comes before a silent owner is left behind. One whose port is closed fails its frames at once, and is not waited out.
    pub(super) fn begin_to_wait_out(&mut self, node: NodeIx) {
        let (link, now) = (&mut self.peers.links[node.index()], self.steady.now());
        if link.lag.is_awaited()
            && self.view.replication() > 2
            && !planted(Mutation::OverlookReadLease)
        {
            let silent_ms = link.latency.in_flight_ms(now);
            link.lease_end = now.later((READ_LEASE_MS + TRANSIT_MS).saturating_sub(silent_ms));
            self.peers.awaits_leases = true;
        }
    }

    /// The owner has confirmed a notice.
    pub(super) fn stop_waiting_out(&mut self, node: NodeIx) {
        self.peers.links[node.index()].lease_end = SteadyMs(0);
        self.review_leases_of_others();
    }

    /// Releases the replies to writes once no owner that was left behind can have a lease.
    pub(super) fn review_leases_of_others(&mut self) {
        let now = self.steady.now();
        if self.peers.awaits_leases && self.peers.links.iter().all(|it| it.lease_end <= now) {
            self.peers.awaits_leases = false;
            (self.operations.finished).append(&mut self.operations.withheld);
        }
    }
}
