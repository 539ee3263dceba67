//! The connections that a core keeps to other nodes.
//!
//! Each node and [`Lane`] has a [`PeerLink`] for the coordinator's frames, until the node leaves. Other
//! requests borrow a connection from `PeerCalls`.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use super::Peers;
use super::frames::PeerLink;
use crate::cluster::coordinator::{Coordinator, Lane};
use crate::cluster::view::Node;
use crate::cluster::{NodeIx, View};
use crate::hash::{CoreCount, CoreId};
use crate::peers::address::PeerAddress;
use crate::peers::dialer::Dialer;
use crate::peers::{OPERATIONS_PATH, RECEIVER, SENDER};
use crate::runtime::Steering;
use crate::telemetry::peers::PeerCounts;

#[derive(Default)]
pub struct PeerLinks(RefCell<Vec<Option<[Rc<PeerLink>; 2]>>>);

impl PeerLinks {
    /// Starts the links of each new node of the view, and stops those of nodes that left.
    pub fn follow(&self, peers: &Rc<Peers>, view: &View) {
        let mut links = self.0.borrow_mut();
        for (ix, node) in view.nodes().filter(|(ix, _)| *ix != view.me()) {
            if links.len() <= ix.index() {
                links.resize_with(ix.index() + 1, || None);
            }
            let start = || Lane::ALL.map(|lane| start_link(peers, view, (ix, node), lane));
            for link in links[ix.index()].get_or_insert_with(start) {
                link.dialer.set_address(&address_of(node));
            }
        }
        for (index, lanes) in links.iter_mut().enumerate() {
            let left = lanes.take_if(|_| view.node(NodeIx(index as u16)).is_none());
            left.iter().flatten().for_each(|link| link.stop());
        }
    }

    /// Wakes the links whose nudge is due. Returns when the next one is.
    pub fn nudge(&self, now: Instant) -> Option<Instant> {
        let links = self.0.borrow();
        links
            .iter()
            .flatten()
            .flatten()
            .filter_map(|link| link.nudge(now))
            .min()
    }

    /// What this core knows of the network to each peer, with its ID.
    pub fn counts(&self, cluster: &Coordinator) -> Vec<(Arc<str>, PeerCounts)> {
        let (links, behind) = (self.0.borrow(), Vec::from_iter(cluster.peers_behind()));
        let counts = cluster.view().nodes().filter_map(|(ix, node)| {
            let [data, bulk] = links.get(ix.index())?.as_ref()?;
            let counts = PeerCounts {
                left_behind: behind.contains(&ix),
                ..data.counts().with(bulk.counts())
            };
            Some((Arc::clone(&node.id), counts))
        });
        counts.collect()
    }

    /// Wakes the links that are due to try again, and looks after those whose peer is silent.
    pub fn tick(&self, cluster: &Coordinator) {
        for (index, lanes) in self.0.borrow().iter().enumerate() {
            for (lane, link) in Lane::ALL.into_iter().zip(lanes.iter().flatten()) {
                if cluster.retry_is_due(NodeIx(index as u16), lane) {
                    link.alarm.ring();
                }
                link.redial_if_silent();
            }
        }
    }
}

fn start_link(
    peers: &Rc<Peers>,
    view: &View,
    (ix, node): (NodeIx, &Node),
    lane: Lane,
) -> Rc<PeerLink> {
    let (own, cores) = (peers.env.id.index(), peers.env.cores.get());
    let (hash, me) = (node.hash, view.process());
    let target =
        |own, cores| format!("{OPERATIONS_PATH}{own}/{cores}?{RECEIVER}{hash}&{SENDER}{me}");
    // The only core of a node would have keys of all partitions.
    let targets = [target(own, cores), target(0, 1)];
    let dialing = match lane {
        Lane::Data => peers.dialing.clone(),
        Lane::Bulk => peers.bulk_dialing.clone(),
    };
    let dialer = Dialer::new(
        dialing,
        address_of(node),
        Some(steering(peers.env.id, peers.env.cores)),
    );
    PeerLink::start(peers, ix, lane, targets, dialer)
}

pub fn address_of(node: &Node) -> PeerAddress {
    PeerAddress {
        advertised: Arc::clone(&node.peer_address),
        observed: node.peer_ip,
    }
}

/// Leads to the core of the other node that has the same number.
pub(super) fn steering(core: CoreId, cores: CoreCount) -> Steering {
    Steering {
        listener: core.index() as u16,
        listeners: cores.get() as u16,
    }
}
