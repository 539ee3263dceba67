//! Responses to pipelined requests, in the order of the requests.
//!
//! In one *pass*, a connection handles the requests that have arrived, up to a limit or a job. Local
//! responses go directly into [`Responses`], and if all are local, no bytes are moved. A command that needs
//! another core or node goes into the [`Schedule`], and leaves a place for its response. The pass then joins
//! a queue ([`passes`]), and the next one can begin. Once the oldest has all its outcomes,
//! [`Pipeline::complete`] merges its responses in order. A [`lone`] request needs none of that.
//!
//! Small bodies are copied into the response bytes. Large ones, which the store keeps by reference, and those in
//! [`Chunks`] are written from where they are.

mod blame;
mod job_place;
mod joint_reads;
mod lone;
mod passes;
mod read_runs;
mod tentative;
mod waits;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

pub use blame::{Heaviest, Shares};
pub use job_place::JobPlace;
use joint_reads::OpenRead;
pub use joint_reads::{FirstTry, JOINT_KEYS_MAX, ReadAgain, StoredKeys};
use lone::{First, Writer};
pub use lone::{Lone, LoneAnswer};
use passes::Passes;
use read_runs::Run;
pub use tentative::{FollowUp, Tentative};
use waits::Waits;

use super::Context;
use crate::budget::CoreBudget;
use crate::clock::UnixMs;
use crate::commands::chunks::{Chunk, Chunks, Slice};
use crate::commands::schedule::{EntryId, Order};
use crate::commands::{Batch, Command, CommandId, Fanout, Outcome, Schedule};
use crate::hash::{CoreId, KeyHash, PartitionId};
use crate::runtime::{BootNs, Segment};
use crate::store::ValueView;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::latency::{Operation, Tally, Via};
use crate::telemetry::protocols::Events;
use crate::telemetry::trace::{self, ActiveSpan};

/// With so many bytes of responses, a pipeline is written before more requests are handled. While
/// memory is short, with fewer.
const PIPELINE_BYTES_MAX: usize = 256 << 10;

/// Larger buffers are freed after each write.
pub const PIPELINE_BYTES_KEPT: usize = 64 << 10;

/// How the outcome of a command becomes a response. Each client protocol has one.
pub trait Format: Copy + 'static {
    /// The command, as latency metrics name it.
    fn operation(self) -> Operation;

    /// The length of the value that was to be stored.
    fn bytes_put(self) -> Option<usize>;

    /// Whether the response has its own copy of a large value, and does not share the store's.
    #[inline]
    fn copies_value(self) -> bool {
        false
    }

    /// For speed only: what looks like the key of the request at the start of `received`.
    #[inline]
    fn first_key(_received: &[u8]) -> Option<&[u8]> {
        None
    }

    /// For traces: the code of a reply that is an error. It is from a fixed list, because the text of an
    /// error may quote a key.
    fn error_code(_reply: &[u8]) -> Option<&'static str> {
        None
    }

    fn write(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    );
}

/// Writes a response that needs more than the outcome of its command.
pub trait Replier: Debug {
    /// `query` is the request of the command, if that is a query.
    fn reply(
        &self,
        key: &[u8],
        query: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    );
}

/// For listeners whose requests are no commands.
#[derive(Clone, Copy, Debug)]
pub enum NoFormat {}

impl Format for NoFormat {
    fn operation(self) -> Operation {
        match self {}
    }

    fn bytes_put(self) -> Option<usize> {
        match self {}
    }

    fn write(self, _: &[u8], _: Outcome<ValueView<'_>>, _: &mut Responses, _: &Context<'_>) {
        match self {}
    }
}

/// Response bytes in order, with large bodies by reference.
#[derive(Debug)]
pub struct Responses {
    /// How many bytes may be built here, intermediate forms of responses included.
    pub room: usize,
    /// Requests that were refused because memory was over budget.
    pub over_budget: u64,
    /// Responses with a value that was no longer fresh.
    pub stale: u64,
    /// What else is counted of the responses.
    pub events: Events,
    /// The status of the last response.
    pub status: u16,
    /// Whether the client is known to have only one request in flight, so that it would retry no other.
    pub is_for_lone_request: bool,
    /// Whether all bodies that are copied have to be in `bytes`.
    pub is_flat: bool,
    /// Everything but the shared bodies.
    pub bytes: Vec<u8>,
    /// In ascending order.
    shared: Vec<SharedBody>,
    shared_bytes: usize,
    /// The part of that which [`Pieces`] hold.
    pub(super) pieces_bytes: usize,
    /// Its own copies, and those that it shares with batches or earlier responses.
    chunks: Chunks,
    /// The value of the outcome that is being written, if its batch has it in a chunk.
    offered: Option<(Chunk, Range<usize>)>,
    /// The length of the longest recent write, which the next may have too.
    recent_len: usize,
    /// To build a body whose length must be known before its head is written.
    pub scratch: Vec<u8>,
}

/// A body that is written from where it is.
#[derive(Debug)]
struct SharedBody {
    /// Where in [`Responses::bytes`] it belongs.
    at: usize,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Whole(Arc<[u8]>),
    Chunked(Slice),
    /// `None` once it has moved to other responses.
    Pieces(Option<Box<LongBody>>),
}

/// A long body that is made piece by piece, while it is written.
pub trait Pieces: Iterator<Item = Vec<u8>> + Debug {
    /// The memory that it keeps in use.
    fn held(&self) -> usize;
}

/// Such a body, and what is measured of its request, whose work ends only with the last piece.
#[derive(Debug)]
pub struct LongBody {
    pub(super) pieces: Box<dyn Pieces>,
    pub command: CommandIndex,
    /// In stored form.
    pub key: Box<[u8]>,
    pub subject: Subject,
    /// How the request was answered, and whether it was counted as slow then.
    pub answered: Option<(Via, bool)>,
    /// The request's time before its first piece.
    pub took_ns: u64,
    /// The time of making its pieces.
    pub pieces_ns: u64,
    pub sent_bytes: usize,
}

pub(super) type LaterWrite = (Box<LongBody>, Vec<Segment>);

impl Default for Responses {
    fn default() -> Self {
        Self {
            room: usize::MAX,
            over_budget: 0,
            stale: 0,
            events: Events::default(),
            status: 0,
            is_for_lone_request: false,
            is_flat: false,
            bytes: Vec::new(),
            shared: Vec::new(),
            shared_bytes: 0,
            pieces_bytes: 0,
            chunks: Chunks::default(),
            offered: None,
            recent_len: 0,
            scratch: Vec::new(),
        }
    }
}

impl Responses {
    /// Without the bodies that it shares with the store.
    #[inline]
    fn held(&self) -> usize {
        let chunks = self.chunks.held + self.chunks.inherited();
        self.bytes.capacity() + self.scratch.capacity() + self.pieces_bytes + chunks
    }

    /// Whether a response with so many bytes of its own still fits.
    #[inline]
    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.bytes.len() + self.chunks.len + bytes <= self.room
    }

    /// With shared bodies.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.shared_bytes
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.shared.is_empty()
    }

    #[inline]
    pub(super) fn has_shared(&self) -> bool {
        !self.shared.is_empty()
    }

    #[inline]
    pub fn push_body(&mut self, body: ValueView<'_>) {
        match body {
            ValueView::Shared(body) => self.refer(body.len(), Body::Whole(Arc::clone(body))),
            _ if Chunks::may_have(body.bytes()) => self.push_kilobytes(body.bytes()),
            _ => self.bytes.extend_from_slice(body.bytes()),
        }
    }

    #[inline(never)]
    fn push_kilobytes(&mut self, body: &[u8]) {
        let read_bytes = self.len().max(self.recent_len);
        let slice = match self
            .offered
            .take()
            .filter(|_| Chunks::pay(body, read_bytes))
        {
            Some((chunk, range)) if std::ptr::eq(&chunk[range.clone()], body) => {
                self.chunks.share((&chunk, range))
            }
            _ if Chunks::suit(body, &self.bytes, read_bytes) && !self.is_flat => {
                self.chunks.copy(body)
            }
            _ => return self.bytes.extend_from_slice(body),
        };
        self.refer(body.len(), Body::Chunked(slice));
    }

    /// Appends the end of the running command's response to a read of `key`.
    pub fn push_pieces(&mut self, key: &[u8], pieces: Box<dyn Pieces>) {
        self.push_long(Box::new(LongBody {
            pieces,
            command: self.events.running,
            key: key.into(),
            subject: Subject::of(KeyHash::of(key), key),
            answered: None,
            took_ns: 0,
            pieces_ns: 0,
            sent_bytes: 0,
        }));
    }

    #[inline]
    pub fn has_pieces(&self) -> bool {
        self.pieces_bytes > 0
    }

    pub fn long_bodies(&mut self) -> impl Iterator<Item = &mut LongBody> {
        self.shared.iter_mut().filter_map(|it| match &mut it.body {
            Body::Pieces(body) => body.as_deref_mut(),
            Body::Whole(_) | Body::Chunked(_) => None,
        })
    }

    fn push_long(&mut self, body: Box<LongBody>) {
        self.pieces_bytes += body.pieces.held();
        self.refer(body.pieces.held(), Body::Pieces(Some(body)));
    }

    fn refer(&mut self, bytes: usize, body: Body) {
        self.shared_bytes += bytes;
        let at = self.bytes.len();
        self.shared.push(SharedBody { at, body });
    }

    /// Takes everything as the parts of one vectored write, and of one more behind each [`Pieces`]. The caller has
    /// taken the `bytes`.
    pub(super) fn take_segments(
        &mut self,
        bytes: &Arc<Vec<u8>>,
    ) -> (Vec<Segment>, Vec<LaterWrite>) {
        let (mut segments, mut later) = (Vec::with_capacity(2 * self.shared.len() + 1), Vec::new());
        let mut end = bytes.len();
        for shared in self.shared.drain(..).rev() {
            let behind = shared.at..std::mem::replace(&mut end, shared.at);
            if !behind.is_empty() {
                segments.push(Segment::Slice(Arc::clone(bytes), behind));
            }
            match shared.body {
                Body::Whole(body) => segments.push(Segment::from(body)),
                Body::Chunked(slice) => {
                    let (chunk, range) = self.chunks.get(slice);
                    segments.push(Segment::Slice(Arc::clone(chunk), range));
                }
                Body::Pieces(pieces) => {
                    later.extend(pieces.map(|it| (it, segments.drain(..).rev().collect())))
                }
            }
        }
        segments.push(Segment::Slice(Arc::clone(bytes), 0..end));
        segments.reverse();
        later.reverse();
        (segments, later)
    }

    /// Keeps buffers of at most `capacity_kept`.
    #[inline(always)]
    pub fn clear(&mut self, capacity_kept: usize) {
        self.recent_len = self.len().max(self.recent_len - self.recent_len / 8);
        self.shared.clear();
        self.chunks.clear();
        (self.shared_bytes, self.pieces_bytes) = (0, 0);
        (self.over_budget, self.stale) = (0, 0);
        self.is_for_lone_request = false;
        for buffer in [&mut self.bytes, &mut self.scratch] {
            if buffer.capacity() > capacity_kept {
                *buffer = Vec::new();
            } else {
                buffer.clear();
            }
        }
    }

    /// Takes over what `other` has counted.
    #[inline]
    fn take_counts(&mut self, other: &mut Self) {
        self.over_budget += std::mem::take(&mut other.over_budget);
        self.stale += std::mem::take(&mut other.stale);
        self.events.append(&mut other.events);
    }

    /// Appends responses whose requests are counted already.
    pub fn append_uncounted(&mut self, mut other: Self) {
        Self::default().take_counts(&mut other);
        self.append(other);
    }

    /// Appends the response of a job.
    fn append(&mut self, mut other: Self) {
        self.take_counts(&mut other);
        if self.is_empty() && other.bytes.len() > self.bytes.capacity() {
            (self.bytes, self.shared) = (other.bytes, other.shared);
            self.chunks = other.chunks;
            (self.shared_bytes, self.pieces_bytes) = (other.shared_bytes, other.pieces_bytes);
        } else {
            let end = other.bytes.len();
            self.append_from(&mut other, 0, end, &mut 0);
        }
    }

    fn append_from(&mut self, other: &mut Self, from: usize, to: usize, next_shared: &mut usize) {
        let mut start = from;
        while let Some(shared) = other
            .shared
            .get_mut(*next_shared)
            .filter(|shared| shared.at <= to)
        {
            self.bytes.extend_from_slice(&other.bytes[start..shared.at]);
            start = shared.at;
            match &mut shared.body {
                Body::Whole(body) => self.push_body(ValueView::Shared(body)),
                Body::Chunked(slice) => {
                    let slice = self.chunks.share(other.chunks.get(*slice));
                    self.refer(self.chunks.bytes(slice).len(), Body::Chunked(slice));
                }
                Body::Pieces(pieces) => pieces.take().into_iter().for_each(|it| self.push_long(it)),
            }
            *next_shared += 1;
        }
        self.bytes.extend_from_slice(&other.bytes[start..to]);
    }
}

/// A response that waits for the outcome of its command.
#[derive(Debug)]
struct Waiting<F> {
    /// Its place in [`Responses::bytes`].
    at: usize,
    command: CommandId,
    /// If the command is [`Tentative`], the entry of its job. For the first of a joint read, that of its check.
    job: Option<EntryId>,
    format: F,
    counted_as: CommandIndex,
    /// If the request is traced.
    recording: Option<Box<Recorded>>,
}

/// Where a command goes that cannot be answered at once.
#[derive(Clone, Copy, Debug)]
pub struct Destination {
    pub core: CoreId,
    /// Whether it is a read that asks for a copy permit.
    pub wants_copy: bool,
}

/// Whether a read has found a value that is too large to be copied without asking.
#[inline]
fn is_large(outcome: &Outcome<ValueView<'_>>) -> bool {
    matches!(outcome, Outcome::Found(found) if !matches!(found.value, ValueView::Bytes(_)))
}

/// Whether a read has found a value of at most `bytes`.
fn fits(outcome: &Outcome<ValueView<'_>>, bytes: usize) -> bool {
    matches!(outcome, Outcome::Found(found) if bytes >= match found.value.rope() {
        Some(rope) => rope.size(),
        None => found.value.bytes().len(),
    })
}

/// The responses to pipelined requests, in the making.
#[derive(Debug)]
pub struct Pipeline<F> {
    /// Those that are ready. The ones that wait are left out.
    pub responses: Responses,
    /// It lacks `first`, unlike [`Pipeline::schedule`].
    schedule: Schedule,
    first: Option<(First<F>, Box<Batch>)>,
    /// The commands of a job's step.
    pub fanout: Fanout,
    /// The places that the current pass has left.
    waiting: Vec<Waiting<F>>,
    /// For the few of those that their format does not write, each with its index.
    repliers: VecDeque<(usize, Arc<dyn Replier>)>,
    /// The earlier passes.
    passes: Passes<F>,
    open_read: OpenRead,
    run: Run,
    waits: Waits,
    /// Whether the write that is being handled is a deletion, although its action may not show that.
    pub deletes: bool,
    /// The service takes these after [`Pipeline::next_batch`].
    pub follow_ups: Vec<FollowUp>,
    /// Whether the node has no peers.
    pub is_solo: bool,
    /// See [`CoreBudget::is_crowded`].
    is_crowded: bool,
    has_postponed: bool,
    /// Whether the client is gone, so that large responses are not worth building.
    pub is_abandoned: bool,
    /// Whether the connection closes after these responses.
    pub closes: bool,
    /// See [`CoreBudget::passing_max`].
    passing_max: usize,
    /// Whether the last response goes on without an end.
    pub streams: bool,
    /// When its requests began to be handled, and that in cluster time. Read once.
    pub began: Option<(BootNs, UnixMs)>,
    /// For measuring only.
    pub measured: Box<Measured>,
    /// For measuring only: of the pass that is being completed.
    pub shares: Shares,
}

#[derive(Debug, Default)]
pub struct Measured {
    /// When writing began, if the rest of the responses is put together after that.
    pub paused: Option<BootNs>,
    /// The requests on keys that are not yet recorded.
    pub tally: Tally,
    /// The key of the request, if there was only one.
    pub subject: Option<Subject>,
    pub keyed: u32,
    /// Of the requests on keys, if there were any.
    pub heaviest: Heaviest,
    /// The stored key of the first of them, if it is too long for an excerpt.
    long_key: Vec<u8>,
    draw: blame::Draw,
    /// The slow requests that the slow log lacks yet, and the time that it already has of this pass.
    pub unlogged: u64,
    pub logged_ns: u64,
    /// Whether the only request on a key is the job that follows.
    pub is_of_job: bool,
    /// How long the cores of all nodes have worked on the requests.
    pub worked_ns: u64,
    /// The size of the requests, and of the responses that are written already.
    pub bytes: usize,
    /// How much of the responses belongs to earlier passes.
    pub response_at: usize,
    /// The traced request that is being handled.
    pub recording: Option<Recorded>,
    /// Traced requests whose responses have waited and are complete.
    pub answered: Vec<Recorded>,
}

impl Measured {
    #[inline]
    fn weigh(&mut self, command: CommandIndex, key: &[u8], via: Via, weight: u64) {
        self.draw.add(key, weight);
        match self.keyed {
            // A lone request was resumed without its key.
            0 => self.note_first_key(command, key),
            // It is the heaviest already, so its key is not copied again.
            1 => self.heaviest.set_weight(weight),
            _ => self.heaviest.weigh(command, key, via, weight),
        }
    }

    #[inline]
    fn note_first_key(&mut self, command: CommandIndex, key: &[u8]) {
        self.keyed = 1;
        self.heaviest.begin_with(command, key);
        if self.heaviest.key.get().len() < key.len() {
            key.clone_into(&mut self.long_key);
        }
    }

    /// A stored key that stands for a pass on several, and the multiple of the pass's cost to charge it with.
    #[inline]
    pub fn drawn_key(&self) -> Option<(&[u8], f64)> {
        self.draw.key().filter(|_| self.only_key().is_none())
    }

    /// The whole stored key of the request, if there was only one.
    pub fn only_key(&self) -> Option<&[u8]> {
        let subject = self.subject.filter(|_| self.keyed == 1)?;
        let excerpt = self.heaviest.key.get();
        let is_whole = excerpt.len() == usize::from(subject.key_bytes);
        Some(if is_whole { excerpt } else { &self.long_key })
    }
}

/// A request that this core answers alone, before its response is written.
#[derive(Clone, Copy, Debug)]
pub struct Answering {
    command: CommandIndex,
    weight: u64,
    response_at: usize,
}

/// A traced request.
#[derive(Clone, Copy, Debug)]
pub struct Recorded {
    pub begun: ActiveSpan,
    pub request: trace::Request,
    /// Where its response begins in [`Responses::bytes`].
    pub response_at: usize,
}

impl Recorded {
    /// Notes how the request was answered, right after its response was written.
    #[cold]
    pub fn note_response<F: Format>(&mut self, via: Via, responses: &Responses) {
        self.request.via = via;
        self.request.status = responses.status;
        self.request.error = responses
            .bytes
            .get(self.response_at..)
            .and_then(F::error_code);
    }

    /// Notes the lengths of key and value.
    #[cold]
    pub fn note(&mut self, key: &[u8], format: impl Format, outcome: &Outcome<ValueView<'_>>) {
        self.request.key_bytes = Some(key.len() as u64);
        let value_bytes = match outcome {
            Outcome::Found(found) => Some(found.value.bytes().len()),
            _ => format.bytes_put(),
        };
        self.request.value_bytes = value_bytes.map(|bytes| bytes as u64);
    }
}

/// What the log may tell of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject {
    pub partition: PartitionId,
    pub key_bytes: u16,
}

impl Subject {
    #[inline]
    fn of(hash: KeyHash, key: &[u8]) -> Self {
        Self {
            partition: hash.partition(),
            key_bytes: key.len() as u16,
        }
    }
}

impl<F: Format> Pipeline<F> {
    pub fn new(fanout: Fanout) -> Self {
        Self {
            responses: Responses::default(),
            schedule: Schedule::like(&fanout),
            first: None,
            fanout,
            waiting: Vec::new(),
            repliers: VecDeque::new(),
            passes: Passes::new(),
            open_read: OpenRead::default(),
            run: Run::default(),
            waits: Waits::default(),
            deletes: false,
            follow_ups: Vec::new(),
            is_solo: false,
            is_crowded: false,
            has_postponed: false,
            is_abandoned: false,
            closes: false,
            passing_max: usize::MAX,
            streams: false,
            began: None,
            measured: Box::default(),
            shares: Shares::default(),
        }
    }

    /// Notes how much memory responses may take now.
    #[inline]
    pub fn follow(&mut self, budget: &CoreBudget) {
        self.responses.room = budget.response_room();
        self.is_crowded = budget.is_crowded();
        self.passing_max = budget.passing_max();
    }

    /// Whether a response that is built from this outcome has to wait for memory. If so, its read must go
    /// through the schedule, and no further request is handled before it.
    #[inline]
    pub fn postpones(&mut self, outcome: &Outcome<ValueView<'_>>) -> bool {
        let postpones = self.is_crowded && is_large(outcome) && !fits(outcome, self.passing_max);
        self.has_postponed |= postpones;
        postpones
    }

    /// Begins with the next requests.
    #[inline]
    pub fn begin(&mut self) {
        self.has_postponed = false;
        self.run.is_open &= self.follows_others();
        self.began = None;
        self.measured.keyed = 0;
        self.measured.draw.begin();
        self.measured.worked_ns = 0;
        self.measured.logged_ns = 0;
        self.measured.response_at = 0;
    }

    /// Counts a request on a key.
    #[inline]
    pub fn note_key(&mut self, hash: KeyHash, key: &[u8]) {
        let measured = &mut self.measured;
        measured.keyed += 1;
        measured.subject = None;
        if measured.keyed == 1 {
            measured.subject = Some(Subject::of(hash, key));
            measured.note_first_key(self.responses.events.running, key);
        }
    }

    /// Call this before writing the response to a request that needs no other core.
    #[inline(always)]
    pub fn answering(&self, format: F, outcome: &Outcome<ValueView<'_>>) -> Answering {
        Answering {
            command: self.responses.events.running,
            weight: blame::weight(format, outcome),
            response_at: self.responses.bytes.len(),
        }
    }

    /// Counts that request, once its response is written.
    #[inline(always)]
    pub fn answered(&mut self, request: Answering, format: F, key: &[u8]) {
        let response = self
            .responses
            .bytes
            .len()
            .saturating_sub(request.response_at);
        let measured = &mut self.measured;
        measured.tally.count(format.operation(), Via::Local);
        measured.weigh(
            request.command,
            key,
            Via::Local,
            request.weight + response as u64,
        );
    }

    /// Notes the first key of a job, unless other requests on keys come with it.
    pub fn note_key_of_job(&mut self, key: &[u8]) {
        self.measured.is_of_job = self.measured.keyed == 0;
        if self.measured.is_of_job {
            self.note_key(KeyHash::of(key), key);
        }
    }

    /// Moves what a job needs of its request to `own`, the pipeline in which it runs.
    fn hand_over_request(&mut self, own: &mut Self) {
        own.begin();
        // The job may have prepared its first step.
        if !self.fanout.is_empty() {
            std::mem::swap(&mut own.fanout, &mut self.fanout);
            self.fanout.context = None;
        }
        own.responses.events.running = self.responses.events.running;
        own.responses.is_for_lone_request = self.responses.is_for_lone_request;
        let (from, to) = (&mut self.measured, &mut own.measured);
        (to.recording, to.bytes) = (from.recording.take(), 0);
        to.is_of_job = std::mem::take(&mut from.is_of_job);
        (to.subject, to.keyed) = (from.subject, from.keyed);
        to.heaviest = from.heaviest;
        if to.keyed == 1 {
            to.long_key.clone_from(&from.long_key);
        }
    }

    /// Whether to write the responses before more requests are handled.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.responses.len() > PIPELINE_BYTES_MAX.min(self.responses.room)
            || self.has_postponed
            || self.is_crowded && self.follows_others() && self.responses.len() > self.passing_max
    }

    /// Without shared bodies, and without the large values of commands.
    #[inline]
    pub fn held(&self) -> usize {
        let first = self.first.as_ref().map_or(0, |it| it.0.held());
        self.responses.held()
            + first
            + self.passes.held()
            + self.open_read.held()
            + self.schedule.held()
            + self.fanout.held()
    }

    /// The size of those large values.
    #[inline]
    pub fn value_bytes(&self) -> usize {
        let first = self.first.as_ref().map_or(0, |it| it.0.packed.value_bytes);
        first + self.schedule.value_bytes()
    }

    /// Whether some responses wait, in this pass or an earlier one.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.first.is_some() || !self.waiting.is_empty() || self.follows_others()
    }

    /// Whether responses of earlier passes wait.
    #[inline]
    pub fn follows_others(&self) -> bool {
        !self.passes.is_empty()
    }

    /// Whether a read has to go through the schedule, so as not to overtake another request.
    #[inline]
    pub fn holds_up_read(&mut self, hash: KeyHash) -> bool {
        self.schedule().uses(hash) || self.run.is_open && self.is_waiting()
    }

    /// The same for any command. A write that overtakes others needs a waypoint.
    #[inline]
    pub fn holds_up(&mut self, command: &Command<'_>) -> bool {
        match command.action.reads() {
            true => self.holds_up_read(command.hash),
            false => self.is_waiting(),
        }
    }

    /// See [`Schedule::is_deep`]. A node without peers has no round trips to share.
    #[inline]
    pub fn is_deep(&self) -> bool {
        self.schedule.is_deep() && !self.is_solo
    }

    /// The order of the write that is being handled.
    #[inline]
    pub fn order(&self) -> Order {
        match self.deletes {
            true => Order::Deletion,
            false => Order::Plain,
        }
    }

    /// Leaves a place for the response to a command of the schedule.
    #[inline(always)]
    fn wait_for(&mut self, command: CommandId, job: Option<EntryId>, format: F) {
        self.waiting.push(Waiting {
            at: self.responses.bytes.len(),
            command,
            job,
            format,
            counted_as: self.responses.events.running,
            recording: self.measured.recording.take().map(Box::new),
        });
    }

    /// Queues a command for its core, and leaves a place for its response. The format writes that, unless there
    /// is a `replier`.
    #[inline(always)]
    pub fn defer(
        &mut self,
        command: &Command<'_>,
        to: Destination,
        format: F,
        replier: Option<Arc<dyn Replier>>,
    ) {
        let order = match command.action.deletes() {
            true => (Order::Deletion, false),
            false => (self.order(), false),
        };
        if self.may_be_lone() {
            let mut packed = self.schedule.pack(to.core, command, order);
            if to.wants_copy {
                packed.0.want_copy(0);
            }
            return self.hold_first(
                packed,
                format,
                replier.map_or(Writer::Format, Writer::Replier),
            );
        }
        let trace = self.fanout.context;
        let asked = self.schedule().add(to.core, command, trace, order);
        if to.wants_copy {
            self.schedule.want_copy(asked);
        }
        if let Some(replier) = replier {
            self.repliers.push_back((self.waiting.len(), replier));
        }
        self.wait_for(asked, None, format);
        self.note_in_run(command.action.is_plain_read());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_by_reference_keep_their_place() {
        let body: Arc<[u8]> = Arc::from(b"BODY".as_slice());
        let mut first = Responses::default();
        first.bytes.extend_from_slice(b"ab");
        first.push_body(ValueView::Shared(&body));
        first.bytes.extend_from_slice(b"cd");

        let mut second = Responses::default();
        second.bytes.extend_from_slice(b"_");
        let mut next_shared = 0;
        second.append_from(&mut first, 0, 1, &mut next_shared);
        second.bytes.extend_from_slice(b"-");
        second.append_from(&mut first, 1, 4, &mut next_shared);

        assert_eq!(second.bytes, b"_a-bcd");
        assert_eq!(second.shared.len(), 1);
        assert_eq!(second.shared[0].at, 4);
        assert_eq!(second.len(), 10);
    }

    #[test]
    fn responses_count_a_chunk_once_its_batch_is_gone() {
        let (mut batch, mut responses) = (Chunks::default(), Responses::default());
        let slices = [1, 2, 3].map(|fill| batch.copy(&[fill; 9_000]));
        let (chunk, range) = batch.get(slices[1]);
        (responses.offered, responses.recent_len) = (Some((Arc::clone(chunk), range)), 1 << 20);
        responses.push_body(ValueView::Bytes(batch.bytes(slices[1])));
        assert_eq!((responses.len(), responses.held()), (9_000, 0));
        let (held, chunk) = (batch.held, Arc::downgrade(chunk));
        drop(batch);
        assert_eq!(responses.held(), held);
        responses.room = 10_000;
        assert!(responses.has_room_for(1_000) && !responses.has_room_for(1_001));
        responses.clear(0);
        assert_eq!((responses.held(), chunk.strong_count()), (0, 0));
    }

    #[test]
    fn a_large_response_leaves_no_large_buffer_behind() {
        let mut responses = Responses {
            bytes: vec![0; 1000],
            scratch: vec![0; 1001],
            ..Responses::default()
        };
        responses.clear(1000);
        assert!(responses.is_empty());
        assert_eq!(
            (responses.bytes.capacity(), responses.scratch.capacity()),
            (1000, 0)
        );
    }
}
