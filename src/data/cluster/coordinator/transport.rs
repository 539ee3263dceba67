//! The transport's side of a coordinator: hands out frames, and takes their answers.

use super::Coordinator;
use super::repeats::Repeats;
use crate::clock::UnixMs;
use crate::cluster::env::{Call, Lane, PeerAnswer};
use crate::cluster::message::{self, AgainOp, Answer, Frames, PeerOp, Refusal};
use crate::cluster::outbox::{Backlog, Frame, Leeway, Outbox};
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::mutation::{Mutation, planted};
use crate::store::PREFETCHED_MAX;

/// At least one write that waits for room is sent in so many frames.
const FRAMES_PER_WAITING_WRITE: u64 = 4;

/// A frame in flight to a peer.
pub type Travelling = Frame<Call>;

impl Coordinator {
    /// How many writes have ever had to wait for room in an outbox, and how many still do.
    #[inline]
    pub fn delayed_writes(&self) -> (u64, usize) {
        (self.env.counters.writes_delayed, self.env.calls_waiting())
    }

    /// Frames and operations sent to peers so far.
    pub fn sent(&self) -> (u64, u64) {
        let outboxes = self
            .env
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

    /// Whether there is a finished batch, an outbox to poll or a reader to wake.
    #[inline]
    pub fn has_output(&self) -> bool {
        !self.env.peers.dirty.is_empty()
            || !self.env.operations.finished.is_empty()
            || self.env.local.leases().has_woken()
    }

    /// Takes the outboxes to poll: they may have something to send.
    pub fn take_dirty(&mut self, into: &mut Vec<(NodeIx, Lane)>) {
        into.append(&mut self.env.peers.dirty);
    }

    /// The next frame for a peer, with its sequence number.
    pub fn poll(&mut self, node: NodeIx, lane: Lane) -> Option<(u64, &Travelling)> {
        if !self.env.view.reachable(node) {
            // `set_view` has already failed everything queued for this peer.
            return None;
        }
        let now = self.env.steady.now();
        let link = self.env.peers.links.get_mut(node.index())?;
        let (crosses_zones, waypoints) = (link.crosses_zones, &self.env.waypoints);
        (link.lane(lane)).close_next(Call::Repair, |carried, out| waypoints.encode(carried, out));
        let polled = match lane {
            // The way to this node's other cores tells nothing of the network.
            Lane::Data if node == self.env.view.me() => return link.data.poll(now),
            Lane::Data => link.data.poll(now).inspect(|_| link.latency.sent(now))?,
            Lane::Bulk => link.bulk.poll(now)?,
        };
        self.env.counters.peer_bytes_sent += polled.1.encoded_len() as u64;
        if crosses_zones {
            self.env.counters.peer_bytes_cross_zone += polled.1.encoded_len() as u64;
        }
        Some(polled)
    }

    /// A frame that is in flight, for the transport to send it again.
    pub fn in_flight(&self, node: NodeIx, lane: Lane, sequence: u64) -> Option<&Travelling> {
        self.outbox(node, lane)?.in_flight(sequence)
    }

    /// Lets so many frames of clients' operations be in flight to a peer.
    pub fn set_window(&mut self, node: NodeIx, frames: usize) {
        if let Some(link) = self.env.peers.links.get_mut(node.index()) {
            link.data.set_window(frames);
            self.env.peers.has_backlog |= link.data.backlog() > Backlog::Short;
        }
    }

    /// Whether a queued frame may leave now.
    pub fn may_send(&self, node: NodeIx, lane: Lane) -> bool {
        self.outbox(node, lane).is_some_and(Outbox::may_send)
    }

    /// How long the transport may wait before it polls.
    pub fn leeway(&self, node: NodeIx, lane: Lane) -> Leeway {
        self.outbox(node, lane)
            .filter(|_| lane == Lane::Data)
            .map_or(Leeway::None, Outbox::leeway)
    }

    /// Whether a failed peer is due a probe, and must be polled although nothing was pushed.
    pub fn retry_is_due(&self, node: NodeIx, lane: Lane) -> bool {
        let retry_at = self.outbox(node, lane).and_then(Outbox::retry_at);
        retry_at.is_some_and(|at| at <= self.env.steady.now())
    }

    fn outbox(&self, node: NodeIx, lane: Lane) -> Option<&Outbox<Call>> {
        self.env
            .peers
            .links
            .get(node.index())
            .map(|link| match lane {
                Lane::Data => &link.data,
                Lane::Bulk => &link.bulk,
            })
    }

    /// Handles a peer's response to the oldest frame in flight.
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

    fn take_answers(
        &mut self,
        node: NodeIx,
        (lane, sequence): (Lane, u64),
        answer: &[u8],
        was_repeated: bool,
        now: UnixMs,
    ) {
        self.last_event.clear();
        let Some(link) = self.env.peers.links.get_mut(node.index()) else {
            return;
        };
        let Some(frame) = link.lane(lane).answered(sequence) else {
            return;
        };
        let steady = self.env.steady.advance(now);
        let sent = link.latency.oldest().filter(|_| lane == Lane::Data);
        match lane {
            Lane::Data if node == self.env.view.me() => {}
            Lane::Data => link.latency.ended(steady, self.env.peers.late_ms),
            Lane::Bulk => link.large_write_bytes = 0,
        }
        if link.lane(lane).may_send() {
            self.env.peers.dirty.push((node, lane));
        }
        if node != self.env.view.me() {
            self.env.counters.peer_bytes_received += answer.len() as u64;
        }
        if link.crosses_zones {
            self.env.counters.peer_bytes_cross_zone += answer.len() as u64;
        }
        if let Some(sent) = sent {
            self.env.note_heard(node, sent);
        }
        let (theirs, bodies) = message::answers(answer).ok().unzip();
        let mut bodies = bodies.into_iter().flatten();
        // An answer may let a write go on, which then takes the waypoints of its key along.
        for trailer in bodies.clone().skip(frame.len()).map_while(Result::ok) {
            match (message::work_ns(trailer), PeerOp::decode(trailer)) {
                (Some(nanos), _) => self.last_event.peer_ns = nanos,
                (_, Ok(PeerOp::Waypoints(op))) => self.env.learn_waypoints(&op, now),
                _ => {}
            }
        }
        let agrees = theirs.is_some_and(|theirs| self.env.view.terms().agree(theirs));
        // The owner counts an answer with its length, so this end must not be the stricter one.
        let mut repeats = Repeats::new(self.env.config.delta_bytes_min / 2);
        for (index, (call, sent)) in frame.encoded().enumerate() {
            if index.is_multiple_of(PREFETCHED_MAX) && index + 1 < frame.len() {
                self.prefetch_attempts(&frame.calls()[index..]);
            }
            let body = bodies.next().and_then(Result::ok);
            if agrees && body.is_some_and(|it| self.count_stored(node, (*call, &sent), it, now)) {
                if !repeats.is_empty()
                    && let Some(write) = sent.decode()
                {
                    repeats.note(&write, Answer::Stored { holding: true }, 0);
                }
                continue;
            }
            let Some(op) = sent.decode() else { break };
            let answer_bytes = body.map_or(0, <[u8]>::len);
            (self.last_event).add_answer(&self.env.operations, (*call, &op), answer_bytes);
            let mut answer = body.and_then(|body| Answer::decode(body).ok());
            if let Some(answer @ (Answer::OnHold { .. } | Answer::Refused(Refusal::Later))) = answer
                && self.read_again(node, *call, &op, &answer)
            {
                continue;
            }
            let op = unwrapped(op);
            match answer {
                Some(Answer::Refused(Refusal::Later)) => answer = repeats.find(&op).or(answer),
                Some(answer) => repeats.note(&op, answer, answer_bytes),
                None => {}
            }
            // Refusing a resent Accept proves nothing: the first copy may have been stored.
            let may_be_done = |answer: &Answer<'_>| {
                was_repeated
                    && matches!(op, PeerOp::Accept { .. } | PeerOp::Propose(_))
                    && !matches!(answer, Answer::Stored { .. })
                    && !planted(Mutation::TrustResentRefusal)
            };
            match answer {
                Some(answer) if may_be_done(&answer) => self.call_failed(node, *call, &op, now),
                Some(Answer::Refused(Refusal::NoBase)) => {
                    self.env.counters.deltas_refused += 1;
                    if !self.env.push(node, lane, *call, &op) {
                        self.call_failed(node, *call, &op, now);
                    }
                }
                Some(answer) => {
                    let peer = PeerAnswer {
                        node,
                        answer: &answer,
                        agrees,
                        is_resent: was_repeated,
                        frame: sequence,
                        configuration: body.and_then(Answer::configuration),
                    };
                    self.call_answered(*call, &op, &peer, now);
                }
                None => {
                    self.env.counters.peer_malformed += 1;
                    self.call_failed(node, *call, &op, now);
                }
            }
        }
        let link = &mut self.env.peers.links[node.index()];
        link.lane(lane).recycle(frame);
        // Small batches alone can keep an outbox long, and must not starve those that wait.
        if lane == Lane::Data
            && link.data.backlog() == Backlog::Long
            && sequence.is_multiple_of(FRAMES_PER_WAITING_WRITE)
            && let Some(call) = link.waiting.pop_front()
        {
            self.resume(call, now);
        }
        self.run_ready(now);
    }

    /// Asks once more for a read that waits for a hold. Returns whether it has.
    #[cold]
    fn read_again(
        &mut self,
        node: NodeIx,
        call: Call,
        op: &PeerOp<'_>,
        answer: &Answer<'_>,
    ) -> bool {
        if self.env.operations.batch_of(call).is_none() {
            return false;
        }
        if !matches!(op, PeerOp::Again(_)) {
            let (&Answer::OnHold { ballot, .. }, mut read) = (answer, Vec::new()) else {
                return false;
            };
            op.encode(&mut read);
            let again = Frames::only(&read).and_then(|body| AgainOp::of(ballot, body).ok());
            return again
                .is_some_and(|it| self.env.push(node, Lane::Data, call, &PeerOp::Again(it)));
        }
        self.env.push(node, Lane::Data, call, op)
    }

    /// Handles a frame that could not be sent or timed out. All others of its lane fail with it.
    pub fn failed(&mut self, node: NodeIx, lane: Lane, sequence: u64, now: UnixMs) {
        self.last_event.clear();
        let Some(link) = self.env.peers.links.get_mut(node.index()) else {
            return;
        };
        let steady = self.env.steady.advance(now);
        let frames = link.lane(lane).failed(sequence, steady, &mut self.env.rng);
        match lane {
            _ if frames.is_empty() => {}
            Lane::Data => link.latency.failed(steady, self.env.peers.late_ms),
            Lane::Bulk => link.large_write_bytes = 0,
        }
        self.env.counters.peer_failures += u64::from(!frames.is_empty());
        for frame in &frames {
            self.fail_frame(node, frame, now);
        }
        if lane == Lane::Data && !frames.is_empty() {
            let here = &mut Here::new(&mut self.env, &mut self.replica, now);
            self.paxos.end_tours_through(here, node);
        }
        self.run_ready(now);
        self.env.peers.dirty.push((node, lane));
    }

    pub(super) fn fail_frame(&mut self, node: NodeIx, frame: &Frame<Call>, now: UnixMs) {
        for (call, op) in frame.operations() {
            self.call_failed(node, *call, &unwrapped(op), now);
        }
    }
}

/// The read that an operation repeats, or else the operation itself.
#[inline]
fn unwrapped(op: PeerOp<'_>) -> PeerOp<'_> {
    match op {
        PeerOp::Again(again) => PeerOp::decode(again.body).unwrap_or(op),
        _ => op,
    }
}
