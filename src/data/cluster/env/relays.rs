//! Takes the notice that an owner is [behind](super::lagging) round a broken link.
//!
//! Indirect probes keep such an owner alive, so nothing else would stop it from serving old values. Like them, the
//! notice takes one relay. Nobody confirms it: it is repeated several times before it expires.

use super::Env;
use super::calls::{Call, Lane};
use crate::cluster::membership::ProcessId;
use crate::cluster::message::PeerOp;
use crate::cluster::view::NodeIx;
use crate::mutation::{Mutation, planted};

/// How many peers are asked at a time: one in each of three zones.
const RELAYS_MAX: usize = 3;

impl Env {
    #[cold]
    pub(super) fn ask_relays(&mut self, node: NodeIx) {
        let is_needed = self.view.reachable(node) && !planted(Mutation::NoticeOnlyDirectly);
        let Some(owner) = self.view.node(node).filter(|_| is_needed) else {
            return;
        };
        let op = PeerOp::RelayedNotice {
            owner: owner.process,
            is_last_hop: false,
        };
        for relay in self.choose_relays(node) {
            self.push(relay, Lane::Data, Call::Repair, &op);
        }
    }

    /// Links break between zones, so the relays are of as many zones as possible.
    fn choose_relays(&mut self, owner: NodeIx) -> Vec<NodeIx> {
        let (view, links) = (&self.view, &self.peers.links);
        let mut peers = Vec::from_iter(view.nodes().filter(|&(ix, _)| {
            ix != owner && ix != view.me() && view.reachable(ix) && links[ix.index()].data.is_up()
        }));
        self.rng.shuffle(&mut peers);
        let mut zones = Vec::new();
        let (first, further): (Vec<_>, Vec<_>) = peers.into_iter().partition(|(_, node)| {
            let is_first = !zones.contains(&node.zone);
            zones.extend(is_first.then_some(node.zone));
            is_first
        });
        first
            .into_iter()
            .chain(further)
            .take(RELAYS_MAX)
            .map(|(ix, _)| ix)
            .collect()
    }

    /// Serves a peer's request to relay a notice.
    #[cold]
    pub fn pass_notice_on(&mut self, owner: ProcessId) {
        let Some((ix, _)) = self.view.nodes().find(|(_, it)| it.process == owner) else {
            return;
        };
        let op = PeerOp::RelayedNotice {
            owner,
            is_last_hop: true,
        };
        self.push(ix, Lane::Data, Call::Repair, &op);
    }
}
