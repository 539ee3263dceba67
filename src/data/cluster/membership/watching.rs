//! Tells which members clients of Redis Cluster should be sent to.
//!
//! Such a client sends a share of its requests to every node of its map, so a silent node must leave
//! the map long before it is suspect. Nodes with a [`ClusterPort`](super::ClusterPort) therefore ping each other after
//! half a heartbeat of silence. The verdict is local and changes no member's state: a wrong one costs
//! only hops. Unlike probing, this costs each node messages in proportion to the cluster's size.

use std::sync::Arc;

use super::Membership;
use super::member::{Member, State};
use super::members::Members;
use super::message::Kind;
use super::roster_change::Stage;
use crate::cluster::rng::Rng;

impl Membership {
    pub fn set_spare_ports(&mut self, count: u8) {
        self.spare_ports = count;
    }

    /// How many spare ports follow those of a member's cores. Each member reports its own.
    pub fn spare_ports(&self, member: &Member) -> u8 {
        let peer = self.members.others.get(&member.identity.id);
        peer.map_or(self.spare_ports, |peer| peer.said.spare_ports)
    }

    pub(super) fn watches(&self) -> bool {
        self.members.me.identity.cluster_port.is_some()
    }

    pub(super) fn watch(&mut self) {
        if !self.watches() {
            return;
        }
        let (now_ms, half_ms) = (
            self.members.now_ms,
            self.members.config.heartbeat_ms.div_ceil(2),
        );
        let (mut has_changed, mut due) = (false, Vec::new());
        for (id, peer) in &mut self.members.others {
            if peer.member.state.is_probed() && peer.member.identity.cluster_port.is_some() {
                has_changed |= peer.said.watch.judge(now_ms, half_ms);
                if peer.said.watch.takes_ping(now_ms, half_ms) {
                    due.push(Arc::clone(id));
                }
            }
        }
        if has_changed {
            self.mark_changed();
        }
        due.iter().for_each(|id| self.send(id, Kind::Ping, None));
    }

    /// Records whether other nodes have left a core of this one behind, and tells them all.
    pub fn set_behind(&mut self, is_behind: bool, rng: &mut Rng) {
        if self.watches() && self.is_behind != is_behind {
            self.is_behind = is_behind;
            self.mark_changed();
            self.review(rng);
        }
    }

    /// Whether a member would serve clients of Redis Cluster promptly, and without a hop.
    pub fn takes_clients(&self, member: &Member) -> bool {
        let standing = &member.standing;
        let peer = self.members.others.get(&member.identity.id);
        member.identity.cluster_port.is_some()
            && member.state == State::Alive
            && peer.is_none_or(|peer| peer.said.watch.is_responsive)
            && is_in_service(member)
            && !self
                .situation()
                .base()
                .awaited()
                .contains(&member.identity.id)
            && (!standing.behind || is_majority_behind(&self.members))
    }
}

/// Whether a member has its data, and does not drain.
fn is_in_service(member: &Member) -> bool {
    let standing = &member.standing;
    // In a rebalance every node lacks partitions, but only those that it does not serve yet.
    (standing.holding || standing.stage != Stage::Settled) && !standing.draining
}

/// If so, load is the cause, and sending all clients to the others would add to it.
fn is_majority_behind(members: &Members) -> bool {
    let alive = || members.all().filter(|member| member.state == State::Alive);
    let behind = alive().filter(|member| member.standing.behind || !is_in_service(member));
    2 * behind.count() > alive().count()
}
