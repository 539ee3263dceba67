//! The frames to each peer: the transport's side of a coordinator.

use std::collections::HashSet;

use super::forward::Preference;
use super::hedging::Hedging;
use super::lagging::WaitClock;
use super::touches::Touches;
use super::{Call, Coordinator, PeerView};
use crate::clock::{SteadyMs, UnixMs, Version};
use crate::cluster::lag::Lag;
use crate::cluster::latency::Latency;
use crate::cluster::message::{self, Answer, PeerOp, Refusal};
use crate::cluster::outbox::{Frame, Outbox};
use crate::cluster::view::NodeIx;
use crate::trace_context::Context;

/// One of the two connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Client operations and read repair.
    Data,
    /// Hint replay and anti-entropy, which may be slow.
    Bulk,
}

impl Lane {
    /// Both lanes.
    pub const ALL: [Self; 2] = [Self::Data, Self::Bulk];
}

#[derive(Debug, Default)]
pub(in crate::cluster) struct Link {
    pub(in crate::cluster) data: Outbox<Call>,
    pub(in crate::cluster) bulk: Outbox<Call>,
    /// The round trips of `data`.
    pub(super) latency: Latency,
    pub(super) lag: Lag,
    pub(super) preference: Preference,
    /// Whether the peer and this node both have a zone, and not the same.
    pub(super) crosses_zones: bool,
    /// The ballots of committed writes whose answer no operation waits for.
    pub(super) committed: HashSet<Version>,
    /// Hints in the current replay that still await a response.
    pub(super) replaying: usize,
    /// Hints sent in the current replay.
    pub(super) replay_sent: u64,
    /// Hints accepted in the current replay.
    pub(super) replay_taken: u64,
    pub(super) replay_began: SteadyMs,
    pub(super) touches: Touches,
}

impl Link {
    pub(super) fn lane(&mut self, lane: Lane) -> &mut Outbox<Call> {
        match lane {
            Lane::Data => &mut self.data,
            Lane::Bulk => &mut self.bulk,
        }
    }
}

/// A frame in flight to a peer.
#[derive(Clone, Copy, Debug)]
pub struct Travelling<'a> {
    /// The encoded frame.
    pub bytes: &'a [u8],
    /// How many operations it carries.
    pub operations: usize,
    /// Trace contexts of some of its operations.
    pub contexts: &'a [Context],
}

/// This core's connections to its peers.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Peers {
    /// By [`NodeIx`].
    pub(in crate::cluster) links: Vec<Link>,
    /// Outboxes that had nothing in flight when something was pushed.
    pub(super) dirty: Vec<(NodeIx, Lane)>,
    pub(super) hedging: Hedging,
    pub(super) wait_clock: WaitClock,
}

impl Coordinator {
    /// Frames and operations sent to peers so far.
    pub fn sent(&self) -> (u64, u64) {
        let outboxes = self
            .peers
            .links
            .iter()
            .flat_map(|link| [&link.data, &link.bulk]);
        outboxes.fold((0, 0), |(frames, operations), outbox| {
            (
                frames + outbox.frames_sent,
                operations + outbox.operations_sent,
            )
        })
    }

    /// Takes the outboxes to poll: they have nothing in flight and may have something to send.
    pub fn take_dirty(&mut self, into: &mut Vec<(NodeIx, Lane)>) {
        into.append(&mut self.peers.dirty);
    }

    /// The next frame for a peer, with its sequence number.
    pub fn poll(&mut self, node: NodeIx, lane: Lane) -> Option<(u64, &[u8])> {
        if !self.view.reachable(node) {
            // `set_view` has already failed everything queued for this peer.
            return None;
        }
        let now = self.steady.now();
        let link = self.peers.links.get_mut(node.index())?;
        let crosses_zones = link.crosses_zones;
        let polled = match lane {
            Lane::Data => link.data.poll(now).inspect(|_| link.latency.sent(now))?,
            Lane::Bulk => link.bulk.poll(now)?,
        };
        self.counters.peer_bytes_sent += polled.1.len() as u64;
        if crosses_zones {
            self.counters.peer_bytes_cross_zone += polled.1.len() as u64;
        }
        Some(polled)
    }

    /// The frame that [`Coordinator::poll`] returned last and that is not answered yet.
    pub fn in_flight(&self, node: NodeIx, lane: Lane) -> Option<Travelling<'_>> {
        let frame = self.outbox(node, lane)?.in_flight()?;
        Some(Travelling {
            bytes: frame.bytes(),
            operations: frame.len(),
            contexts: frame.contexts(),
        })
    }

    /// Whether a failed peer is due a probe, and must be polled although nothing was pushed.
    pub fn retry_is_due(&self, node: NodeIx, lane: Lane) -> bool {
        let retry_at = self.outbox(node, lane).and_then(Outbox::retry_at);
        retry_at.is_some_and(|at| at <= self.steady.now())
    }

    pub(super) fn outbox(&self, node: NodeIx, lane: Lane) -> Option<&Outbox<Call>> {
        self.peers.links.get(node.index()).map(|link| match lane {
            Lane::Data => &link.data,
            Lane::Bulk => &link.bulk,
        })
    }

    /// Handles a peer's response to a frame.
    pub fn answered(
        &mut self,
        node: NodeIx,
        lane: Lane,
        sequence: u64,
        answer: &[u8],
        now: UnixMs,
    ) {
        self.take_answers(node, (lane, sequence), answer, false, now);
    }

    /// Like `answered`, for a frame resent after its connection broke. The peer may have accepted
    /// the first copy and refused the second.
    pub fn answered_again(
        &mut self,
        node: NodeIx,
        lane: Lane,
        sequence: u64,
        answer: &[u8],
        now: UnixMs,
    ) {
        self.take_answers(node, (lane, sequence), answer, true, now);
    }

    pub(super) fn take_answers(
        &mut self,
        node: NodeIx,
        (lane, sequence): (Lane, u64),
        answer: &[u8],
        was_repeated: bool,
        now: UnixMs,
    ) {
        let Some(link) = self.peers.links.get_mut(node.index()) else {
            return;
        };
        let Some(frame) = link.lane(lane).answered(sequence) else {
            return;
        };
        let steady = self.steady.advance(now);
        if lane == Lane::Data {
            link.latency.ended(steady, self.peers.hedging.late_ms);
        }
        self.peers.dirty.push((node, lane));
        self.counters.peer_bytes_received += answer.len() as u64;
        if link.crosses_zones {
            self.counters.peer_bytes_cross_zone += answer.len() as u64;
        }
        let (theirs, bodies) = message::answers(answer).ok().unzip();
        let mut bodies = bodies.into_iter().flatten();
        let agrees = theirs.is_some_and(|theirs| self.view.terms().agree(theirs));
        for (call, op) in frame.operations() {
            let body = bodies.next().and_then(Result::ok);
            let answer = body.and_then(|body| Answer::decode(body).ok());
            let peer = PeerView {
                agrees,
                configuration: body.and_then(Answer::configuration),
            };
            // Refusing a resent Accept proves nothing: the first copy may have been stored.
            let may_be_done = |answer: &Answer<'_>| {
                was_repeated
                    && matches!(op, PeerOp::Accept { .. } | PeerOp::Propose(_))
                    && !matches!(answer, Answer::Stored { .. })
            };
            match answer {
                Some(answer) if may_be_done(&answer) => self.call_failed(node, *call, &op, now),
                Some(Answer::Refused(Refusal::NoBase)) => {
                    self.counters.deltas_refused += 1;
                    if !self.push(node, lane, *call, &op) {
                        self.call_failed(node, *call, &op, now);
                    }
                }
                Some(answer) => self.call_answered(node, *call, &op, &answer, peer, now),
                None => {
                    self.counters.peer_malformed += 1;
                    self.call_failed(node, *call, &op, now);
                }
            }
        }
        self.peers.links[node.index()].lane(lane).recycle(frame);
        self.go_on_with_changes(now);
    }

    /// Handles a frame that could not be sent or timed out.
    pub fn failed(&mut self, node: NodeIx, lane: Lane, sequence: u64, now: UnixMs) {
        let Some(link) = self.peers.links.get_mut(node.index()) else {
            return;
        };
        let steady = self.steady.advance(now);
        let frames = link.lane(lane).failed(sequence, steady, &mut self.rng);
        if lane == Lane::Data && !frames.is_empty() {
            link.latency.ended(steady, self.peers.hedging.late_ms);
        }
        self.counters.peer_failures += u64::from(!frames.is_empty());
        for frame in &frames {
            self.fail_frame(node, frame, now);
        }
        self.go_on_with_changes(now);
        self.peers.dirty.push((node, lane));
    }

    pub(super) fn fail_frame(&mut self, node: NodeIx, frame: &Frame<Call>, now: UnixMs) {
        for (call, op) in frame.operations() {
            self.call_failed(node, *call, &op, now);
        }
    }

    /// Queues an operation. Returns false if the node is unreachable or its outbox is full.
    pub(in crate::cluster) fn push(
        &mut self,
        node: NodeIx,
        lane: Lane,
        call: Call,
        op: &PeerOp<'_>,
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
        let idle = link.lane(lane).is_idle();
        if lane == Lane::Data {
            link.touches.send(&mut link.data);
        }
        let outbox = link.lane(lane);
        let pushed = outbox.push(call, op);
        if pushed && let Some(context) = context {
            outbox.note(context);
        }
        if idle && !outbox.is_idle() {
            self.peers.dirty.push((node, lane));
        }
        pushed
    }
}
