//! The outboxes to each peer, and the calls that wait in them.

use std::collections::VecDeque;

use super::calls::{Call, Lane};
use super::lagging::WaitClock;
use super::owner_set::OwnerSet;
use super::targets::Targets;
use super::touches::Touches;
use super::{Config, Env};
use crate::clock::SteadyMs;
use crate::cluster::hints::{HintLimits, Hints};
use crate::cluster::lag::Lag;
use crate::cluster::latency::Latency;
use crate::cluster::message::{Answer, PeerOp, StageOp, WriteOp};
use crate::cluster::outbox::{Backlog, Delivery, Outbox};
use crate::cluster::view::{Configuration, NodeIx};
use crate::commands::Consistency;
use crate::hash::{KeyHash, PartitionId};

/// A peer's answer to one operation.
#[derive(Clone, Copy, Debug)]
pub struct PeerAnswer<'a> {
    pub node: NodeIx,
    pub answer: &'a Answer<'a>,
    /// Whether each node writes where the other reads. If not, their quorums may not overlap.
    pub agrees: bool,
    /// Whether its frame was sent twice. A refusal then proves nothing, because the owner may have carried out the first copy.
    pub is_resent: bool,
    /// The sequence number of its frame. An owner serves a frame in one step.
    pub frame: u64,
    /// Only present in responses to writes.
    pub configuration: Option<Configuration>,
}

/// The two outboxes to one peer, and how well it keeps up.
#[derive(Debug, Default)]
pub struct Link {
    pub data: Outbox<Call>,
    pub bulk: Outbox<Call>,
    /// The size of the client's write in `bulk`; 0 once its frame has ended.
    pub large_write_bytes: usize,
    /// The writes that wait for room in `data`.
    pub waiting: VecDeque<Call>,
    /// The round trips of `data`.
    pub latency: Latency,
    pub lag: Lag,
    /// Whether the peer and this node both have a zone, and not the same.
    pub crosses_zones: bool,
    pub touches: Touches,
    /// The highest of this core's waypoints that the peer was sent, and the highest that it was told is passed.
    pub waypoint_sent: u64,
    pub waypoint_told: u64,
    /// When this core first heard of the peer's present process.
    pub known_since: SteadyMs,
    /// When the last frame was sent that the peer has answered.
    pub heard: Option<SteadyMs>,
    /// When it may be asked again to renew this node's read lease.
    pub next_renewal: SteadyMs,
    /// Until then it may read alone, although it was left behind.
    pub lease_end: SteadyMs,
}

impl Link {
    pub fn lane(&mut self, lane: Lane) -> &mut Outbox<Call> {
        match lane {
            Lane::Data => &mut self.data,
            Lane::Bulk => &mut self.bulk,
        }
    }

    /// The bytes of clients' operations that are queued or in flight.
    pub fn client_bytes(&self) -> usize {
        self.data.bytes() + self.large_write_bytes
    }
}

/// This core's connections to its peers.
#[derive(Debug)]
pub struct Peers {
    /// By [`NodeIx`]. This node's own leads to its other cores.
    pub links: Vec<Link>,
    /// Outboxes that may have a frame to send.
    pub dirty: Vec<(NodeIx, Lane)>,
    /// False only if every backlog is short, and no write waits for room.
    pub has_backlog: bool,
    /// Whether the [`Link::lease_end`] of a peer has yet to come.
    pub awaits_leases: bool,
    pub hints: Hints,
    /// After how many milliseconds a frame is late.
    pub late_ms: u64,
    /// The longest recent round trip of a typical peer.
    pub peak_ms: u64,
    pub(super) scratch: Vec<u64>,
    pub wait_clock: WaitClock,
}

impl Peers {
    pub fn new(hints: HintLimits) -> Self {
        Self {
            links: Vec::new(),
            dirty: Vec::new(),
            has_backlog: false,
            awaits_leases: false,
            hints: Hints::new(hints),
            late_ms: u64::MAX,
            peak_ms: 0,
            scratch: Vec::new(),
            wait_clock: WaitClock::default(),
        }
    }
}

impl Env {
    /// Queues an operation. Returns false if the node is unreachable or its outbox is full.
    pub fn push(&mut self, node: NodeIx, lane: Lane, call: Call, op: &PeerOp<'_>) -> bool {
        self.push_as(node, lane, call, op, Delivery::AWAITED)
    }

    /// The same, with a choice of delivery.
    pub fn push_as(
        &mut self,
        node: NodeIx,
        lane: Lane,
        call: Call,
        op: &PeerOp<'_>,
        delivery: Delivery<'_>,
    ) -> bool {
        if !self.view.reachable(node) {
            return false;
        }
        let context = self
            .operations
            .context
            .or_else(|| self.operations.context_of(call));
        let Some(link) = self.peers.links.get_mut(node.index()) else {
            return false;
        };
        let could_send = link.lane(lane).may_send();
        let was_lingering = link.lane(lane).may_linger();
        if lane == Lane::Data && !link.touches.is_empty() {
            link.touches.send(&mut link.data);
        }
        let outbox = link.lane(lane);
        let pushed = outbox.push_as(call, op, delivery);
        if pushed && let Some(context) = context {
            outbox.note(context);
        }
        if pushed && self.spans_cores {
            outbox.span_cores_if(|| is_for_other_cores(&self.config, op));
        }
        self.peers.has_backlog |= outbox.backlog() > Backlog::Short;
        if !could_send && outbox.may_send() || was_lingering && !outbox.may_linger() {
            self.peers.dirty.push((node, lane));
        }
        if pushed
            && !self.waypoints.is_empty()
            && let Some(carried) = outbox.waypoints_mut()
        {
            let sent = self.waypoints.carry(op, carried);
            link.waypoint_sent = link.waypoint_sent.max(sent);
        }
        pushed
    }

    /// Queues a client's plain write. A large one takes the bulk lane while that is idle, so that small
    /// operations need not wait for its bytes. They can then overtake it, which only a client at ONE would
    /// notice: other replies wait for every prompt owner.
    pub fn push_write(
        &mut self,
        node: NodeIx,
        call: Call,
        (op, bytes): (&PeerOp<'_>, usize),
        level: Consistency,
        delivery: Delivery<'_>,
    ) -> bool {
        if bytes >= self.config.large_write_bytes_min
            && level != Consistency::One
            && self.view.reachable(node)
            && let Some(link) = self.peers.links.get_mut(node.index())
            && link.data.is_up()
            && link.lag.is_prompt()
            && link.bulk.is_up()
            && link.bulk.is_idle()
        {
            link.large_write_bytes = bytes;
            return self.push_as(node, Lane::Bulk, call, op, delivery);
        }
        self.push_as(node, Lane::Data, call, op, delivery)
    }

    /// The reachable targets.
    pub fn in_reach(&self, targets: &Targets) -> OwnerSet {
        targets.filter(targets.all(), |owner| self.is_in_reach(owner))
    }

    /// Whether a quorum of these owners may answer.
    pub fn has_quorum_in_reach(&self, targets: &Targets) -> bool {
        let in_reach = self.in_reach(targets);
        targets.suffice(Consistency::Quorum, in_reach, in_reach)
    }

    /// The same for the present owners of a partition.
    pub fn reaches_quorum(&self, partition: PartitionId) -> bool {
        self.has_quorum_in_reach(&Targets::of(&self.view, partition))
    }

    #[inline]
    pub fn is_in_reach(&self, node: NodeIx) -> bool {
        let link = self.peers.links.get(node.index());
        let is_up = link.is_some_and(|link| link.data.is_up());
        node == self.view.me() || is_up && self.view.reachable(node)
    }

    pub fn keep_hint(&mut self, node: NodeIx, write: &WriteOp<'_>) {
        if node != self.view.me() && self.view.node(node).is_some_and(|node| node.placed) {
            self.peers.hints.add(node, write, self.steady.now());
        }
    }
}

/// Whether an operation of a core that [spans cores](Env::spans_cores) may concern others.
fn is_for_other_cores(config: &Config, op: &PeerOp<'_>) -> bool {
    match op {
        PeerOp::Write(_) => false,
        // An owner that is left behind may lack writes on any core.
        PeerOp::Behind { .. } | PeerOp::RelayedNotice { .. } | PeerOp::Standing { .. } => true,
        PeerOp::Waypoints(_) => true,
        PeerOp::Stage(StageOp { batch, .. }) | PeerOp::End(batch, _) => {
            (batch.partitions()).any(|it| it.core(config.cores) != config.core)
        }
        PeerOp::Poll { partition, .. } => partition.core(config.cores) != config.core,
        _ => (op.key())
            .is_some_and(|key| KeyHash::of(key).partition().core(config.cores) != config.core),
    }
}
