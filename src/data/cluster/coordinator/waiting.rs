//! Keeps one slow owner from delaying reads that the other owners can serve.
//!
//! A forwarded read chooses an owner that is not slow ([`crate::cluster::latency`]). If its owner
//! turns slow meanwhile, the next tick *hedges*: it asks another owner too, and the first answer
//! counts. A read asks no owner twice, and hedges only to ones that are not stalled. That bounds the extra load.
//!
//! A conditional write that another owner has refused retries without waiting for a slow one. Its
//! first owner is passed over only once it is behind (`lagging`), which all nodes agree on.

use super::{Coordinator, Targets};
use crate::cluster::latency;
use crate::cluster::view::NodeIx;

/// The standard by which peers are slow.
#[derive(Debug)]
pub(super) struct Hedging {
    /// After how many milliseconds a frame is late.
    pub(super) late_ms: u64,
    scratch: Vec<u64>,
}

impl Default for Hedging {
    fn default() -> Self {
        Self {
            late_ms: u64::MAX,
            scratch: Vec::new(),
        }
    }
}

impl Coordinator {
    /// Whether a peer has recently answered much more slowly than the others.
    #[inline]
    pub fn is_slow(&self, node: NodeIx) -> bool {
        let link = self.peers.links.get(node.index());
        link.is_some_and(|link| link.latency.is_slow(self.steady.now()))
    }

    /// Whether a peer is late right now, or is behind. On busy machines every peer is slow now and
    /// then, and this tells the worst from the rest.
    pub(super) fn is_stalled(&self, node: NodeIx) -> bool {
        let link = self.peers.links.get(node.index());
        link.is_some_and(|link| link.latency.is_stalled() || !link.lag.is_awaited())
    }

    /// Bitmask of the slow owners among `whom`.
    pub(super) fn slow_among(&self, targets: &Targets, whom: u32) -> u32 {
        targets.filter(whom, |owner| self.is_slow(owner))
    }

    /// Records that a peer was late with a request that is no frame.
    pub fn note_slow(&mut self, node: NodeIx) {
        if let Some(link) = self.peers.links.get_mut(node.index()) {
            link.latency.note_late(self.steady.now());
        }
    }

    /// The number of reachable peers that are slow.
    pub fn slow_peers(&self) -> usize {
        let nodes = self.view.nodes().map(|(node, _)| node);
        nodes
            .filter(|&node| self.view.reachable(node) && self.is_slow(node))
            .count()
    }

    /// Finds late frames, and hedges the reads that wait for them.
    pub(super) fn hedge(&mut self) {
        let peers = self.peers.links.iter().map(|link| &link.latency);
        let late_ms = latency::late_ms(peers, &mut self.peers.hedging.scratch);
        self.peers.hedging.late_ms = late_ms;
        let mut any_is_late = false;
        for link in &mut self.peers.links {
            any_is_late |= link.latency.check(self.steady.now(), late_ms);
        }
        if !any_is_late {
            return;
        }
        for slot in 0..self.operations.pending.len() {
            self.counters.hedges += u64::from(self.hedge_read(slot));
            self.review_change(slot);
        }
    }
}
