//! The send queue for one connection to a peer.
//!
//! ```text
//!        push                     poll                  answered
//!  op ─────────► gathering frame ─────► frames in flight ────────► (next poll)
//!                                          │ failed
//!                                          ▼
//!                     down until retry_at: everything fails at once
//! ```
//!
//! Group commit: only a *window* of frames is in flight at a time, and operations pushed meanwhile go
//! together in the next. The window is one frame unless the peer is far ([`Outbox::set_window`]). A small
//! frame also has some [`Leeway`]. The transport delivers frames, and their answers, in order.
//!
//! Every pushed operation is returned exactly once, answered or failed. A dead or unresponsive peer
//! costs one timeout: the frames in flight and all queued frames fail together. The outbox then
//! accepts nothing until the peer answers a probe (an empty frame, sent after a jittered backoff).
//! [`Outbox::push`] also refuses when full, which the caller treats as a failure. Writes wait long before
//! that (`env::backpressure`), unless the peer is behind.

use std::collections::VecDeque;
use std::sync::Arc;

use super::message::{FORMAT, Frames, PeerOp, WriteOp};
use super::rng::Rng;
use crate::clock::SteadyMs;
use crate::commands::waypoints::KeyWaypoint;
use crate::trace_context::Context;

/// Maximum frame size. One operation may overshoot it. Under load a request waits for a window of
/// such frames, and one more.
const FRAME_BYTES: usize = 256 << 10;
/// Maximum operations per frame.
const FRAME_OPS: usize = 4096;
/// Maximum trace contexts per frame.
const CONTEXTS_MAX: usize = 32;
/// Maximum bytes queued per outbox. One operation may overshoot it.
const QUEUED_BYTES_MAX: usize = 16 << 20;

const BACKOFF_MS_MIN: u64 = 50;
/// While another owner is absent, writes fail until the next probe, also after the link has healed.
const BACKOFF_MS_MAX: u64 = 800;

/// Larger buffers are freed instead of reused.
const BYTES_KEPT: usize = 64 << 10;
/// So many frames are kept: the widest window, and the one that gathers operations.
const SPARES_MAX: usize = 9;
/// A larger frame gains little from more operations.
const LINGERING_BYTES_MAX: usize = 32 << 10;

/// How much an outbox has yet to send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backlog {
    /// A new operation goes with the window, or with the frame after it.
    #[default]
    Short,
    Long,
    /// Over half of the outbox is used.
    HalfFull,
}

/// How long the next frame may wait for more operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leeway {
    /// It is large, or none can be sent now.
    None,
    /// A request waits for it, so only while the core has other requests to read.
    WhileBusy,
    /// Nobody waits for it.
    Linger,
}

/// How an operation is sent.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// Whether a request waits for the answer.
    pub is_awaited: bool,
    /// The value of a [`PeerOp::Write`], if it need not be copied.
    pub shared_value: Option<&'a Arc<[u8]>>,
}

impl Delivery<'_> {
    pub const AWAITED: Self = Self {
        is_awaited: true,
        shared_value: None,
    };
    pub const UNAWAITED: Self = Self {
        is_awaited: false,
        shared_value: None,
    };
}

/// A large value that a frame shares with the store.
#[derive(Debug)]
pub struct SharedValue {
    /// The index of its write.
    operation: usize,
    /// Where in the frame's bytes it belongs.
    pub offset: usize,
    pub bytes: Arc<[u8]>,
}

/// An operation as its frame keeps it.
#[derive(Clone, Copy, Debug)]
pub struct Encoded<'a> {
    body: &'a [u8],
    /// Its [`SharedValue`].
    value: Option<&'a [u8]>,
}

impl<'a> Encoded<'a> {
    /// Its size with its value.
    #[inline]
    pub fn size(&self) -> usize {
        self.body.len() + self.value.map_or(0, <[u8]>::len)
    }

    #[inline]
    pub fn decode(&self) -> Option<PeerOp<'a>> {
        let mut op = PeerOp::decode(self.body).ok()?;
        if let (PeerOp::Write(write), Some(value)) = (&mut op, self.value) {
            write.value = Some(value);
        }
        Some(op)
    }
}

/// Operations sent together, each with a caller-defined tag.
#[derive(Debug)]
pub struct Frame<C> {
    bytes: Vec<u8>,
    calls: Vec<C>,
    contexts: Vec<Context>,
    /// The encoded operation that each [`PeerOp::Delta`] stands for, in order.
    wholes: Vec<Arc<Vec<u8>>>,
    whole_bytes: usize,
    values: Vec<SharedValue>,
    value_bytes: usize,
    /// Those of its keys. They become its last operations when it leaves.
    waypoints: Vec<KeyWaypoint>,
    /// How many operations those have become.
    trailers: usize,
    /// Whether a request waits for one of the operations.
    is_awaited: bool,
    spans_cores: bool,
}

impl<C> Default for Frame<C> {
    fn default() -> Self {
        Self {
            bytes: vec![FORMAT],
            calls: Vec::new(),
            contexts: Vec::new(),
            wholes: Vec::new(),
            whole_bytes: 0,
            values: Vec::new(),
            value_bytes: 0,
            waypoints: Vec::new(),
            trailers: 0,
            is_awaited: false,
            spans_cores: false,
        }
    }
}

impl<C> Frame<C> {
    /// How many operations it carries.
    pub fn len(&self) -> usize {
        self.calls.len()
    }

    /// How many operations it has, without those that only carry waypoints.
    pub fn requested(&self) -> usize {
        self.len() - self.trailers
    }

    /// Whether it may concern other cores than the sender's, so that the receiver has to split it.
    pub fn spans_cores(&self) -> bool {
        self.spans_cores
    }

    /// Whether the frame has no operations, which makes it a probe.
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// The encoded frame without its shared values, and those.
    pub fn parts(&self) -> (&[u8], &[SharedValue]) {
        (&self.bytes, &self.values)
    }

    /// The length on the wire.
    pub fn encoded_len(&self) -> usize {
        self.bytes.len() + self.value_bytes
    }

    /// A copy of the encoded frame in one piece.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut whole = self.bytes.clone();
        for value in self.values.iter().rev() {
            whole.splice(value.offset..value.offset, value.bytes.iter().copied());
        }
        whole
    }

    /// Trace contexts of the frame's first traced requests, in push order.
    pub fn contexts(&self) -> &[Context] {
        &self.contexts
    }

    /// The tags of its operations.
    pub fn calls(&self) -> &[C] {
        &self.calls
    }

    /// Each operation with its tag. A delta appears as the operation that it stands for.
    #[inline]
    pub fn encoded(&self) -> impl Iterator<Item = (&C, Encoded<'_>)> {
        let mut bodies = Frames::new(&self.bytes).ok();
        let mut values = self.values.iter().peekable();
        let mut wholes = self.wholes.iter();
        self.calls
            .iter()
            .enumerate()
            .map_while(move |(index, call)| {
                let value = values
                    .next_if(|it| it.operation == index)
                    .map(|it| &*it.bytes);
                let mut body = bodies
                    .as_mut()?
                    .next_without(value.map_or(0, <[u8]>::len))?;
                if PeerOp::is_delta(body) {
                    body = Frames::only(wholes.next()?)?;
                }
                Some((call, Encoded { body, value }))
            })
    }

    /// The same, decoded.
    pub fn operations(&self) -> impl Iterator<Item = (&C, PeerOp<'_>)> {
        self.encoded()
            .map_while(|(call, it)| Some((call, it.decode()?)))
    }

    /// What the operations hold here. It also bounds what they cost the receiver.
    fn held_bytes(&self) -> usize {
        self.encoded_len() + self.whole_bytes
    }

    fn share(&mut self, write: &WriteOp<'_>, value: &Arc<[u8]>) {
        write.encode_without_value(&mut self.bytes);
        self.value_bytes += value.len();
        self.values.push(SharedValue {
            operation: self.calls.len(),
            offset: self.bytes.len(),
            bytes: Arc::clone(value),
        });
    }

    fn is_open(&self) -> bool {
        self.held_bytes() < FRAME_BYTES && self.len() < FRAME_OPS
    }

    fn clear(&mut self) {
        self.bytes.truncate(1);
        self.calls.clear();
        self.contexts.clear();
        self.wholes.clear();
        self.whole_bytes = 0;
        self.values.clear();
        self.value_bytes = 0;
        self.waypoints.clear();
        self.trailers = 0;
        self.is_awaited = false;
        self.spans_cores = false;
    }
}

/// The operations on their way to one peer.
#[derive(Debug)]
pub struct Outbox<C> {
    queue: VecDeque<Frame<C>>,
    queued_bytes: usize,
    /// Oldest first.
    in_flight: VecDeque<Frame<C>>,
    in_flight_bytes: usize,
    /// See [`Outbox::set_window`].
    window: usize,
    /// See [`Outbox::set_limit`].
    queued_bytes_max: usize,
    /// The number of the last frame that was sent.
    sequence: u64,
    /// When to probe a peer that is down; `None` while it is up.
    retry_at: Option<SteadyMs>,
    failures: u32,
    /// Empty frames for the next ones, with at most [`BYTES_KEPT`] in all.
    spares: Vec<Frame<C>>,
    /// Frames sent, excluding probes.
    pub frames_sent: u64,
    /// Operations sent.
    pub operations_sent: u64,
}

impl<C> Default for Outbox<C> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
            queued_bytes: 0,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            window: 1,
            queued_bytes_max: QUEUED_BYTES_MAX,
            sequence: 0,
            retry_at: None,
            failures: 0,
            spares: Vec::new(),
            frames_sent: 0,
            operations_sent: 0,
        }
    }
}

impl<C> Outbox<C> {
    /// Whether operations are accepted.
    #[inline]
    pub fn is_up(&self) -> bool {
        self.retry_at.is_none()
    }

    /// Whether nothing is queued or in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.queue.is_empty()
    }

    /// Lets so many frames be in flight. Full frames gain nothing by waiting, so only their bytes count.
    pub fn set_window(&mut self, frames: usize) {
        debug_assert!(frames > 0, "a window has room for a frame");
        self.window = frames;
    }

    /// Lets so many bytes be queued, but at least two frames and at most [`QUEUED_BYTES_MAX`].
    pub fn set_limit(&mut self, bytes: usize) {
        self.queued_bytes_max = bytes.clamp(2 * FRAME_BYTES, QUEUED_BYTES_MAX);
    }

    /// Below so many bytes in flight, another frame may follow.
    #[inline]
    fn window_bytes(&self) -> usize {
        (self.window - 1) * FRAME_BYTES
    }

    /// Whether a queued frame may leave now.
    #[inline]
    pub fn may_send(&self) -> bool {
        self.queue.front().is_some_and(|next| {
            self.in_flight.is_empty()
                || self.in_flight_bytes < self.window_bytes()
                    && (self.in_flight.len() < self.window || !next.is_open())
        })
    }

    #[inline]
    pub fn backlog(&self) -> Backlog {
        match self.queue.len() + usize::from(!self.in_flight.is_empty()) {
            _ if self.queued_bytes > self.queued_bytes_max / 2 => Backlog::HalfFull,
            0 | 1 => Backlog::Short,
            2 if self.queue.back().is_some_and(Frame::is_open) => Backlog::Short,
            _ if self.bytes() < self.window_bytes() => Backlog::Short,
            _ => Backlog::Long,
        }
    }

    /// The bytes that are queued or in flight.
    pub fn bytes(&self) -> usize {
        self.queued_bytes + self.in_flight_bytes
    }

    /// Queues an operation. Returns false if the peer is down or the outbox is full.
    #[must_use]
    pub fn push(&mut self, call: C, op: &PeerOp<'_>) -> bool {
        self.push_as(call, op, Delivery::AWAITED)
    }

    /// The same, with a choice of delivery.
    #[must_use]
    #[inline(always)]
    pub fn push_as(&mut self, call: C, op: &PeerOp<'_>, delivery: Delivery<'_>) -> bool {
        if !self.is_up() || self.queued_bytes > self.queued_bytes_max {
            return false;
        }
        if !self.queue.back().is_some_and(Frame::is_open) {
            self.queue.push_back(self.spares.pop().unwrap_or_default());
        }
        if let Some(frame) = self.queue.back_mut() {
            let before = frame.encoded_len();
            match (op, delivery.shared_value) {
                (PeerOp::Write(write), Some(value)) => frame.share(write, value),
                _ => op.encode(&mut frame.bytes),
            }
            frame.calls.push(call);
            frame.is_awaited |= delivery.is_awaited;
            self.queued_bytes += frame.encoded_len() - before;
        }
        true
    }

    #[inline]
    pub fn leeway(&self) -> Leeway {
        let may_wait = self.may_send() && self.queued_bytes < LINGERING_BYTES_MAX;
        match self.queue.front().filter(|_| may_wait) {
            Some(frame) if frame.is_awaited => Leeway::WhileBusy,
            Some(_) => Leeway::Linger,
            None => Leeway::None,
        }
    }

    #[inline]
    pub fn may_linger(&self) -> bool {
        self.leeway() == Leeway::Linger
    }

    /// Whether a frame is about to leave anyway.
    pub fn has_awaited_frame(&self) -> bool {
        self.queue.back().is_some_and(|frame| frame.is_awaited)
    }

    /// Marks the frame of the operation just pushed, if that `is_for_other_cores`.
    pub fn span_cores_if(&mut self, is_for_other_cores: impl FnOnce() -> bool) {
        if let Some(frame) = self.queue.back_mut() {
            frame.spans_cores = frame.spans_cores || is_for_other_cores();
        }
    }

    /// The waypoints that go with the operation just pushed.
    #[inline]
    pub fn waypoints_mut(&mut self) -> Option<&mut Vec<KeyWaypoint>> {
        Some(&mut self.queue.back_mut()?.waypoints)
    }

    /// Has `encode` turn the waypoints of the frame that is about to leave into operations, and count those.
    #[inline]
    pub fn close_next(
        &mut self,
        call: C,
        encode: impl FnOnce(&mut Vec<KeyWaypoint>, &mut Vec<u8>) -> usize,
    ) where
        C: Copy,
    {
        if self
            .queue
            .front()
            .is_some_and(|it| !it.waypoints.is_empty())
            && self.may_send()
            && let Some(frame) = self.queue.front_mut()
        {
            let before = frame.bytes.len();
            let count = encode(&mut frame.waypoints, &mut frame.bytes);
            frame.calls.extend(std::iter::repeat_n(call, count));
            frame.trailers += count;
            self.queued_bytes += frame.bytes.len() - before;
        }
    }

    /// Keeps the operation that the delta just pushed stands for.
    pub fn keep_whole(&mut self, whole: Arc<Vec<u8>>) {
        if let Some(frame) = self.queue.back_mut() {
            frame.whole_bytes += whole.len();
            self.queued_bytes += whole.len();
            frame.wholes.push(whole);
        }
    }

    /// Attaches a trace context to the frame of the last pushed operation.
    pub fn note(&mut self, context: Context) {
        if let Some(frame) = self.queue.back_mut()
            && frame.contexts.len() < CONTEXTS_MAX
            && !frame.contexts.contains(&context)
        {
            frame.contexts.push(context);
        }
    }

    /// The next frame to send, with its sequence number. `None` while the window is full.
    pub fn poll(&mut self, now: SteadyMs) -> Option<(u64, &Frame<C>)> {
        let frame = match self.retry_at {
            None if self.may_send() => {
                let frame = self.queue.pop_front()?;
                self.queued_bytes -= frame.held_bytes() - 1;
                self.frames_sent += 1;
                self.operations_sent += frame.len() as u64;
                frame
            }
            Some(retry_at) if retry_at <= now && self.in_flight.is_empty() => Frame::default(),
            _ => return None,
        };
        self.sequence += 1;
        self.in_flight_bytes += frame.held_bytes();
        self.in_flight.push_back(frame);
        Some((self.sequence, self.in_flight.back()?))
    }

    /// The number of the oldest frame in flight, or else of the next.
    fn oldest_sequence(&self) -> u64 {
        self.sequence + 1 - self.in_flight.len() as u64
    }

    /// A frame, as long as it is in flight.
    pub fn in_flight(&self, sequence: u64) -> Option<&Frame<C>> {
        let index = sequence.checked_sub(self.oldest_sequence())?;
        self.in_flight.get(index as usize)
    }

    /// When [`Outbox::poll`] will return the next probe, if the peer is down.
    pub fn retry_at(&self) -> Option<SteadyMs> {
        self.retry_at.filter(|_| self.in_flight.is_empty())
    }

    /// Marks the peer up and returns the answered frame. `None` unless it is the oldest in flight.
    pub fn answered(&mut self, sequence: u64) -> Option<Frame<C>> {
        if sequence != self.oldest_sequence() {
            return None;
        }
        let frame = self.in_flight.pop_front()?;
        self.in_flight_bytes -= frame.held_bytes();
        self.retry_at = None;
        self.failures = 0;
        Some(frame)
    }

    /// Marks the peer down if this frame is in flight. Returns all frames, for the caller to fail.
    pub fn failed(&mut self, sequence: u64, now: SteadyMs, rng: &mut Rng) -> Vec<Frame<C>> {
        if self.in_flight(sequence).is_none() {
            return Vec::new();
        }
        let backoff = (BACKOFF_MS_MIN << self.failures.min(16)).min(BACKOFF_MS_MAX);
        let jittered = backoff / 2 + rng.below(backoff as usize / 2 + 1) as u64;
        self.failures += 1;
        self.retry_at = Some(now.later(jittered));
        (self.in_flight_bytes, self.queued_bytes) = (0, 0);
        let frames = self.in_flight.drain(..).chain(self.queue.drain(..));
        frames.collect()
    }

    /// Takes the queued frames when the peer is reported gone. Frames in flight continue.
    pub fn give_up(&mut self) -> Vec<Frame<C>> {
        self.queued_bytes = 0;
        self.queue.drain(..).collect()
    }

    /// Cancels the backoff when the peer is reported back.
    pub fn retry_now(&mut self, now: SteadyMs) {
        if let Some(retry_at) = &mut self.retry_at {
            *retry_at = now;
            self.failures = 0;
        }
    }

    /// Keeps a finished frame's buffers for reuse.
    pub fn recycle(&mut self, mut frame: Frame<C>) {
        let kept: usize = self.spares.iter().map(|it| it.bytes.capacity()).sum();
        if kept + frame.bytes.capacity() <= BYTES_KEPT && self.spares.len() < SPARES_MAX {
            frame.clear();
            self.spares.push(frame);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: SteadyMs = SteadyMs(1_000);

    fn read(key: &[u8]) -> PeerOp<'_> {
        PeerOp::Read { key, value: true }
    }

    fn write(value: &[u8]) -> PeerOp<'_> {
        PeerOp::Write(WriteOp {
            key: b"key",
            version: Default::default(),
            origin: crate::clock::Origin(7),
            value: Some(value),
            attributes: crate::store::Attributes::NONE,
            expires_at: None,
            heat: crate::store::Heat::UNKNOWN,
        })
    }

    #[test]
    fn shared_values_encode_like_copied_ones() {
        let values = [1, 2].map(|byte| Arc::<[u8]>::from(vec![byte; 20_000]));
        let ops = [
            (write(&values[0]), Some(&values[0])),
            (read(b"a"), None),
            (write(b""), None),
            (write(&values[1]), Some(&values[1])),
        ];
        let mut outbox = Outbox::default();
        let mut copied = vec![FORMAT];
        for (op, shared_value) in ops {
            assert!(outbox.push_as(
                (),
                &op,
                Delivery {
                    shared_value,
                    ..Delivery::AWAITED
                }
            ));
            op.encode(&mut copied);
        }
        let (sequence, frame) = outbox.poll(NOW).unwrap();
        assert!(frame.parts().0.len() < 100);
        assert_eq!(frame.to_vec(), copied);
        assert!(frame.operations().map(|it| it.1).eq(ops.map(|it| it.0)));
        assert_eq!(outbox.bytes(), copied.len());
        let frame = outbox.answered(sequence).unwrap();
        outbox.recycle(frame);
        assert_eq!(Arc::strong_count(&values[0]), 1);
    }

    #[test]
    fn only_small_unawaited_frames_linger() {
        let large = vec![0; LINGERING_BYTES_MAX];
        for (op, delivery) in [
            (read(b"a"), Delivery::AWAITED),
            (write(&large), Delivery::UNAWAITED),
        ] {
            let mut outbox = Outbox::default();
            assert!(outbox.push_as((), &write(b"v"), Delivery::UNAWAITED));
            assert!(outbox.may_linger());
            assert!(outbox.push_as((), &op, delivery));
            assert!(!outbox.may_linger());
        }
    }

    #[test]
    fn what_comes_while_a_frame_is_in_flight_leaves_together() {
        let mut outbox = Outbox::default();
        assert!(outbox.push(1, &read(b"a")));
        let (first, _) = outbox.poll(NOW).unwrap();
        for (call, key) in [(2, b"b"), (3, b"c"), (4, b"d")] {
            assert!(outbox.push(call, &read(key)));
        }
        assert!(outbox.poll(NOW).is_none(), "one frame at a time");
        let frame = outbox.answered(first).unwrap();
        assert_eq!(
            frame
                .operations()
                .map(|(call, _)| *call)
                .collect::<Vec<_>>(),
            [1]
        );
        let (second, _) = outbox.poll(NOW).unwrap();
        let frame = outbox.answered(second).unwrap();
        let calls: Vec<_> = frame.operations().collect();
        assert_eq!(
            calls,
            [(&2, read(b"b")), (&3, read(b"c")), (&4, read(b"d"))]
        );
    }

    fn with_window(frames: usize) -> Outbox<usize> {
        let mut outbox = Outbox::default();
        outbox.set_window(frames);
        outbox
    }

    /// Pushes each operation and polls at once. Returns the numbers of the frames that left.
    fn send_each(outbox: &mut Outbox<usize>, op: &PeerOp<'_>, count: usize) -> Vec<u64> {
        let send = |call| {
            assert!(outbox.push(call, op));
            outbox.poll(NOW).map(|(sequence, _)| sequence)
        };
        (0..count).filter_map(send).collect()
    }

    #[test]
    fn operations_beyond_the_window_leave_together() {
        let mut outbox = with_window(3);
        assert_eq!(send_each(&mut outbox, &read(b"a"), 10), [1, 2, 3]);
        assert!(outbox.answered(2).is_none(), "answers come in order");
        assert!(outbox.answered(1).is_some());
        assert_eq!(outbox.poll(NOW).unwrap().1.len(), 7);
    }

    #[test]
    fn full_frames_follow_up_to_the_bytes_of_the_window() {
        let mut outbox = with_window(4);
        send_each(&mut outbox, &read(b"a"), 4);
        let value = vec![0; FRAME_BYTES];
        assert_eq!(send_each(&mut outbox, &write(&value), 3), [5, 6, 7]);
        assert_eq!(outbox.backlog(), Backlog::Short);
        assert_eq!(send_each(&mut outbox, &write(&value), 1), [0; 0]);
        assert_eq!(outbox.backlog(), Backlog::Long);
    }

    #[test]
    fn a_failure_takes_the_whole_window() {
        let mut outbox = with_window(3);
        send_each(&mut outbox, &read(b"a"), 5);
        let failed = outbox.failed(2, NOW, &mut Rng::new(1));
        let calls = failed.iter().flat_map(Frame::operations).map(|it| *it.0);
        assert!(calls.eq(0..5));
        assert!(outbox.is_idle() && outbox.bytes() == 0);
    }

    #[test]
    fn a_failure_fails_all_that_waits_and_a_probe_reopens() {
        let mut rng = Rng::new(1);
        let mut outbox = Outbox::default();
        assert!(outbox.push(1, &read(b"a")));
        let (sequence, _) = outbox.poll(NOW).unwrap();
        assert!(outbox.push(2, &read(b"b")));
        let failed = outbox.failed(sequence, NOW, &mut rng);
        assert_eq!(failed.iter().map(Frame::len).sum::<usize>(), 2);
        assert!(!outbox.push(3, &read(b"c")), "it is down");
        assert!(outbox.poll(NOW).is_none());

        let retry_at = outbox.retry_at().unwrap();
        let (probe, bytes) = outbox.poll(retry_at).unwrap();
        assert_eq!(bytes.to_vec(), [FORMAT]);
        assert!(outbox.answered(probe).unwrap().is_empty());
        assert!(outbox.push(4, &read(b"d")));
    }

    #[test]
    fn an_answer_to_an_earlier_frame_is_ignored() {
        let mut rng = Rng::new(1);
        let mut outbox = Outbox::default();
        assert!(outbox.push(1, &read(b"a")));
        let (old, _) = outbox.poll(NOW).unwrap();
        outbox.failed(old, NOW, &mut rng);
        let (probe, _) = outbox.poll(SteadyMs(NOW.0 + BACKOFF_MS_MAX)).unwrap();
        assert!(outbox.answered(old).is_none());
        assert!(outbox.failed(old, NOW, &mut rng).is_empty());
        assert!(outbox.answered(probe).is_some());
    }

    #[test]
    fn an_outbox_that_is_full_refuses() {
        let mut outbox = Outbox::default();
        let value = vec![0; 1 << 20];
        let write = PeerOp::Write(super::super::message::WriteOp {
            key: b"k",
            version: crate::clock::Version::MAX,
            origin: crate::clock::Origin(0),
            value: Some(&value),
            attributes: crate::store::Attributes::NONE,
            expires_at: None,
            heat: Default::default(),
        });
        let accepted = (0..100).filter(|&call| outbox.push(call, &write)).count();
        assert_eq!(accepted, 16);
        outbox.give_up();
        outbox.set_limit(3 << 20);
        let accepted = (0..100).filter(|&call| outbox.push(call, &write)).count();
        assert_eq!(accepted, 3);
    }
}
