//! One connection, from accept to close.
//!
//! ```text
//!   ┌───────────────────────────────────────────────────────────────────────┐
//!   ▼                                                                       │
//!  read ─► respond to each whole request ─────────────────────────► write once
//!   │               │
//!   │               ├─ one response waits for another core or node: wait for it (`wait_alone`)
//!   │               ├─ several wait: read on meanwhile (`overlap`)
//!   │               ├─ credentials not seen before: write, authenticate, go on
//!   │               └─ an error that ends the connection: write, linger, close
//!   └─ end of file, or idle for too long: close
//! ```
//!
//! The loop is generic over the wire format and the handler: a [`Protocol`] parses requests from
//! the [`Input`], and a [`Service`] handles them. To add a protocol, see `hypercache_protocols`.
//!
//! A connection owns its [`Input`]. It borrows a [`Pipeline`] from its listener's pool only while
//! it handles requests, or several of them wait. Responses are flushed after at most [`Limits::pipeline_depth`]
//! requests, which applies backpressure to a client that does not read, unless its [`Watch`] reads
//! ahead. The watch also times out slow and idle clients.
//!
//! **Memory.** Everything beyond the few KiB of an idle connection is charged to its
//! [`ConnectionBudget`]. [`Limits::connection_bytes_max`] limits one connection, and the node's
//! [`Budget`](crate::budget::Budget) limits the total. Large requests wait for room
//! ([`memory_queue`](super::memory_queue)). A request over budget gets 503, and its connection
//! is closed if the request is incomplete.
//!
//! No read or write is ever dropped while it is pending: io_uring may have completed it already.

mod overlap;

use std::cell::{Cell, RefCell};
use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::hosts::Hosts;
use super::input::{INPUT_BYTES_IDLE, Input, Read};
use super::pipeline::{Format, LaterWrite, Lone, LongBody, PIPELINE_BYTES_KEPT};
use super::pushes::Pushes;
use super::{ApiError, Pipeline, Responses};
use crate::budget::working::Writing;
use crate::budget::{ConnectionBudget, CoreBudget, RESPONSES_BYTES_MAX, SMALL_BYTES_MAX};
use crate::commands::Batch;
use crate::http;
use crate::runtime::{self, Transport, Wait, Watch};
use crate::telemetry::counters::CoreCounters;
use overlap::Event;

#[derive(Clone, Debug)]
pub struct Limits {
    pub request: http::Limits,
    /// How many pipelined requests are answered in one write.
    pub pipeline_depth: usize,
    /// How many bytes of values other cores and nodes may copy for one request.
    pub copied_bytes_max: usize,
    pub idle_seconds: u16,
    pub hosts: Hosts,
}

impl Limits {
    /// The most that one connection may hold: a batch request as it came, twice more for the cores
    /// that carry it out, the values copied for it, and its response.
    pub fn connection_bytes_max(&self) -> usize {
        let body = self.request.body_bytes_max as usize;
        let input = 2 * (self.request.head_bytes_max + body);
        input + 2 * body + self.copied_bytes_max + RESPONSES_BYTES_MAX
    }
}

/// How many pipelines are kept for the next connections.
const PIPELINES_KEPT: usize = 32;

/// Up to so many are kept if their buffers are small, as those of jobs and of short pipelines are.
const SMALL_PIPELINES_KEPT: usize = 256;

/// How much a client may send after its last response before it is cut off.
const LINGER_BYTES_MAX: usize = 8 << 20;

/// A connection that has asked for a body lingers anew whenever so much of it has come.
const LINGER_RENEWED_BYTES: usize = 32 << 10;

/// What a listener does for its connections, whatever protocol they speak.
pub trait Service {
    type State;
    /// How responses are written that wait for other cores.
    type Format: Format;
    /// Work that takes more than one step.
    type Job;

    fn pipeline(&self) -> Pipeline<Self::Format>;

    /// Whether the connection may stay idle for any time.
    fn may_idle(&self, _state: &Self::State) -> bool {
        false
    }

    /// Sees what has arrived before it is handled, which waits until this returns. Nothing but
    /// speed may depend on it.
    fn prefetch(&self, _received: &[u8]) -> impl Future<Output = ()> {
        ready(())
    }

    /// Finds out who has shown these credentials. The protocol then looks at the same request
    /// again.
    fn authenticate(&self, state: &Self::State, credentials: Vec<u8>) -> impl Future<Output = ()>;

    /// Gives a job [its place](Pipeline::add_job) among the other requests. Returns it if it is a barrier,
    /// which [runs](Service::run) alone. `is_last` if no further request has arrived.
    fn schedule(
        &self,
        _state: &Self::State,
        job: Self::Job,
        _is_last: bool,
        _pipeline: &mut Pipeline<Self::Format>,
    ) -> Option<Self::Job> {
        Some(job)
    }

    /// Hands the batch of a [`Lone`] request to its core.
    fn start_lone(&self, _state: &Self::State, _batch: Box<Batch>) -> impl Future<Output = ()> {
        ready(())
    }

    /// [Completes](Pipeline::complete_lone) that request, once its batch has returned.
    fn complete_lone(
        &self,
        _state: &Self::State,
        lone: Lone<Self::Format>,
        pipeline: &mut Pipeline<Self::Format>,
    ) {
        pipeline.resume(lone);
    }

    /// Tells the pipeline's schedule what has returned, and starts all that may start.
    fn advance(
        &self,
        _state: &Self::State,
        _pipeline: &mut Pipeline<Self::Format>,
    ) -> impl Future<Output = ()> {
        ready(())
    }

    /// Ready if a batch has returned or a job has ended since [`Service::advance`].
    fn poll_returned(&self, _state: &Self::State, _context: &Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Appends the responses of the oldest pass, [as many as one write takes](Pipeline::complete).
    fn complete(
        &self,
        _state: &Self::State,
        _pipeline: &mut Pipeline<Self::Format>,
    ) -> impl Future<Output = ()> {
        ready(())
    }

    /// Called when all requests are handled that need no waiting.
    fn handled(&self, _state: &Self::State, _pipeline: &mut Pipeline<Self::Format>) {}

    /// For measuring only. Called before the last responses of those requests are written.
    fn answered(&self, _state: &Self::State, _pipeline: &Pipeline<Self::Format>) {}

    /// For measuring only. Called when the last piece of a body is written, or its client is gone.
    fn sent_pieces(&self, _state: &Self::State, _body: &LongBody) {}

    /// How much memory a job takes, besides its response.
    fn weight(&self, _job: &Self::Job) -> usize {
        0
    }

    /// Does a job that is a barrier, and responds.
    fn run(
        &self,
        state: &Self::State,
        job: Self::Job,
        pipeline: &mut Pipeline<Self::Format>,
    ) -> impl Future<Output = ()>;

    /// Waits for the next part of a response without an end ([`Pipeline::streams`]).
    fn next_part(
        &self,
        _state: &Self::State,
        pipeline: &mut Pipeline<Self::Format>,
    ) -> impl Future<Output = ()> {
        pipeline.streams = false;
        ready(())
    }
}

/// Finds requests in what a connection receives. Pure: it never waits.
pub trait Protocol<S: Service> {
    /// Responds to the requests that have arrived whole, as many as one write takes, and says how
    /// to go on. Takes each out of the input.
    fn respond(
        &mut self,
        service: &S,
        state: &S::State,
        input: &mut Input,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<S::Format>,
    ) -> Next<S::Job>;

    /// Responds with an error to the request at the start of `unread`, and closes the connection.
    fn refuse(
        &self,
        service: &S,
        error: &ApiError,
        unread: &[u8],
        pipeline: &mut Pipeline<S::Format>,
    );

    /// Whether it is in the middle of requests that must all run, even if the client has gone.
    fn must_finish(&self) -> bool {
        false
    }

    /// Whether a client whose first input after a close is `received` would notice that only when a write fails.
    fn writes_in_vain(&self, _received: &[u8]) -> bool {
        false
    }

    /// Whether the client was told to send a body that has not been received.
    fn has_asked_for_body(&self) -> bool {
        false
    }

    /// Called before a write, until whose end the result is kept.
    fn begin_write(&self) -> Option<Writing> {
        None
    }

    /// The queue of a connection that gets pushes. It has no idle timeout, and each push has
    /// [`Protocol::respond`] called without new input.
    fn pushes(&self) -> Option<&Pushes> {
        None
    }

    /// How many bytes it holds of a request that has not arrived whole.
    fn held(&self) -> usize;
}

/// How a connection goes on after [`Protocol::respond`].
pub enum Next<J> {
    /// Read the rest of the next request.
    Read,
    /// Write the responses. More requests may have arrived.
    Write,
    /// Write all responses, and only then go on: the next request depends on their outcomes.
    Drain,
    /// Write this, too: the client waits for it before it sends the rest of its request.
    Send(&'static [u8]),
    /// Do this work for the next request. Keep it small: every request moves a `Next` around.
    Run(J),
    /// Find out whose credentials these are, for the next request.
    Authenticate(Vec<u8>),
    /// Respond with this error, and close.
    Refuse(ApiError),
}

/// What the connections of one listener on one core share.
pub struct Shared<F> {
    pub limits: Rc<Limits>,
    pub budget: Rc<CoreBudget>,
    /// Responses with a value that was no longer fresh.
    pub stale: Cell<u64>,
    /// Where traffic is counted.
    counters: Arc<CoreCounters>,
    /// Pipelines for the next connections. The one that was used last is on top, and in the caches.
    #[allow(clippy::vec_box, reason = "a connection holds its pipeline in a box")]
    pipelines: RefCell<Vec<Box<Pipeline<F>>>>,
}

impl<F: Format> Shared<F> {
    /// For a listener whose traffic is not that of clients.
    pub fn new(limits: Limits, budget: Rc<CoreBudget>) -> Rc<Self> {
        Self::counting(limits, budget, &Arc::default())
    }

    pub fn counting(
        limits: Limits,
        budget: Rc<CoreBudget>,
        counters: &Arc<CoreCounters>,
    ) -> Rc<Self> {
        Rc::new(Self {
            counters: Arc::clone(counters),
            limits: Rc::new(limits),
            budget,
            stale: Cell::default(),
            pipelines: RefCell::default(),
        })
    }

    #[inline]
    pub fn take_pipeline(&self, service: &impl Service<Format = F>) -> Box<Pipeline<F>> {
        let kept = self.pipelines.borrow_mut().pop();
        kept.unwrap_or_else(
            #[cold]
            || Box::new(service.pipeline()),
        )
    }

    /// Keeps a pipeline whose responses were written.
    #[inline]
    pub fn keep_pipeline(&self, mut pipeline: Box<Pipeline<F>>) {
        pipeline.closes = false;
        let mut pipelines = self.pipelines.borrow_mut();
        let is_small = || pipeline.held() <= SMALL_BYTES_MAX;
        if pipelines.len() < PIPELINES_KEPT || pipelines.len() < SMALL_PIPELINES_KEPT && is_small()
        {
            pipelines.push(pipeline);
        }
    }
}

/// Serves one connection until it is closed. Not an `async fn`, which would store its arguments twice.
pub fn serve<S: Service, P: Protocol<S>>(
    service: Rc<S>,
    state: S::State,
    protocol: P,
    shared: Rc<Shared<S::Format>>,
    stream: impl Transport,
    watch: Watch,
) -> impl Future<Output = ()> {
    let mut connection = Connection {
        input: Input::new(shared.limits.request.body_bytes_max as usize),
        budget: ConnectionBudget::new(Rc::clone(&shared.budget)),
        service,
        state,
        protocol,
        shared,
        stream,
        watch,
        is_gone: false,
        is_pipelining: false,
        has_input: false,
    };
    async move { while connection.read_and_respond().await {} }
}

struct Connection<S: Service, P, T> {
    service: Rc<S>,
    state: S::State,
    protocol: P,
    shared: Rc<Shared<S::Format>>,
    stream: T,
    watch: Watch,
    budget: ConnectionBudget,
    input: Input,
    /// Whether a write has failed. Later responses are dropped.
    is_gone: bool,
    /// Whether the client has been seen to send a request before it had the last response.
    is_pipelining: bool,
    /// Whether the socket is known to have input.
    has_input: bool,
}

impl<S: Service, P: Protocol<S>, T: Transport> Connection<S, P, T> {
    /// Reads once and responds to what is complete; false when the connection is over.
    async fn read_and_respond(&mut self) -> bool {
        let error = match self.read(None).await {
            Ok(()) => None,
            Err(None) => return false,
            // Boxed, or each idle connection would reserve memory for it.
            Err(error) => error.map(Box::new),
        };
        if error.is_none() {
            self.service.prefetch(self.input.unseen()).await;
        }
        let mut pipeline = self.shared.take_pipeline(&*self.service);
        let pipeline = match error {
            None => self.respond(pipeline).await,
            Some(error) => {
                self.refuse(&error, &mut pipeline);
                self.write(&mut pipeline).await.then_some(pipeline)
            }
        };
        let Some(pipeline) = pipeline else {
            return false;
        };
        let closes = pipeline.closes;
        self.shared.keep_pipeline(pipeline);
        if closes {
            self.linger().await;
        }
        !closes
    }

    /// Reads once. The error is the last response, unless the stream has ended. `waiting` is the memory of a
    /// pipeline whose responses wait; the read must then not wait.
    #[inline(always)]
    async fn read(&mut self, waiting: Option<usize>) -> Result<(), Option<ApiError>> {
        self.has_input = false;
        let parsed = self.protocol.held() + waiting.unwrap_or(0);
        let pushes = self.protocol.pushes();
        self.watch.may_idle = self.service.may_idle(&self.state) || pushes.is_some();
        let pushes = pushes.filter(|_| waiting.is_none());
        let (stream, watch) = (&mut self.stream, &self.watch);
        let read = self
            .input
            .read(stream, watch, &mut self.budget, parsed, pushes);
        Err(match read.await {
            Read::More(bytes) => {
                self.shared.counters.received_bytes.add(bytes as u64);
                return Ok(());
            }
            Read::End if self.watch.expired() == Some(Wait::Request) => {
                Some(ApiError::request_timeout())
            }
            Read::End => None,
            Read::OverBudget(over) => Some(over.into()),
            Read::PipelineTooLong => Some(ApiError::too_large(
                "the pipeline exceeds half of HYPERCACHE_BUFFER_LIMIT; this request and those after it \
                 did not run; send shorter pipelines, or read replies while sending",
            )),
        })
    }

    /// Makes one pass over the requests that have arrived.
    #[inline(always)]
    fn handle(&mut self, pipeline: &mut Pipeline<S::Format>) -> Next<S::Job> {
        pipeline.begin();
        pipeline.follow(&self.shared.budget);
        let unread = self.input.unread().len();
        let next = self.protocol.respond(
            &self.service,
            &self.state,
            &mut self.input,
            &self.budget,
            pipeline,
        );
        pipeline.measured.bytes = unread.saturating_sub(self.input.unread().len());
        self.service.handled(&self.state, pipeline);
        if !self.input.timed {
            self.watch.wait_for(Wait::Nothing);
        }
        self.hold(pipeline, 0);
        next
    }

    /// Responds to each whole request. Returns an empty pipeline, unless the client is gone.
    async fn respond(
        &mut self,
        mut borrowed: Box<Pipeline<S::Format>>,
    ) -> Option<Box<Pipeline<S::Format>>> {
        loop {
            if !self.try_reserve() {
                let parsed = self.protocol.held();
                // Boxed, or each idle connection would reserve memory for it.
                Box::pin(
                    self.input
                        .reserve_in_turn(&self.watch, &mut self.budget, parsed),
                )
                .await;
            }
            let mut next = self.handle(&mut borrowed);
            if borrowed.has_lone() && matches!(next, Next::Read) && self.is_between_requests() {
                borrowed = self.wait_alone(borrowed).await;
            }
            let pipeline = &mut *borrowed;
            // Responses that wait come before whatever is written next.
            if pipeline.is_waiting() || matches!(next, Next::Run(_)) {
                next = self.overlap(next, pipeline).await?;
            }
            let may_have_more = match next {
                Next::Read => false,
                Next::Write | Next::Drain => true,
                Next::Send(bytes) => {
                    pipeline.responses.bytes.extend_from_slice(bytes);
                    true
                }
                Next::Run(job) => self.run(job, pipeline).await,
                Next::Refuse(error) => {
                    self.refuse(&error, pipeline);
                    false
                }
                Next::Authenticate(credentials) => {
                    self.release();
                    // Authentication may take a while, so earlier responses are written first.
                    if !self.write(pipeline).await {
                        return None;
                    }
                    self.input.timed = false;
                    self.watch.wait_for(Wait::Nothing);
                    Box::pin(self.service.authenticate(&self.state, credentials)).await;
                    continue;
                }
            };
            self.release();
            self.service.answered(&self.state, pipeline);
            if !pipeline.responses.is_empty() {
                // Writing takes over the watch: the clock of a request that is
                // still arriving starts anew.
                self.input.timed = false;
            }
            if !self.write(pipeline).await {
                return None;
            }
            while pipeline.streams {
                self.service.next_part(&self.state, pipeline).await;
                if self.watch.stopping() || !self.write(pipeline).await {
                    return None;
                }
            }
            if pipeline.closes || !may_have_more {
                return Some(borrowed);
            }
            if self.has_more() {
                // With epoll or glommio, a write that the socket takes at once lets no other task run.
                runtime::yield_to_io().await;
            }
        }
    }

    /// Whether it has nothing to do until the client sends again.
    #[inline]
    fn is_between_requests(&self) -> bool {
        self.input.unread().is_empty() && self.protocol.pushes().is_none() && !self.is_gone
    }

    /// Gives the pipeline back while its lone request waits. Returns one that has the response, or else has the
    /// request as its current pass.
    async fn wait_alone(
        &mut self,
        mut pipeline: Box<Pipeline<S::Format>>,
    ) -> Box<Pipeline<S::Format>> {
        self.count(&mut pipeline.responses);
        let Some((lone, batch)) = pipeline.take_lone() else {
            return pipeline;
        };
        self.shared.keep_pipeline(pipeline);
        let held = self.input.held().max(lone.value_bytes()) + lone.held();
        self.budget.hold(held + self.protocol.held());
        self.release();
        self.service.start_lone(&self.state, batch).await;
        let event = self.wait(true).await;
        let mut pipeline = self.shared.take_pipeline(&*self.service);
        pipeline.follow(&self.shared.budget);
        match event {
            Event::Returned => self.service.complete_lone(&self.state, lone, &mut pipeline),
            Event::Input => pipeline.resume(lone),
        }
        self.hold(&pipeline, 0);
        pipeline
    }

    /// Does a job, unless memory is over budget; false if no more requests are to be handled.
    async fn run(&mut self, job: S::Job, pipeline: &mut Pipeline<S::Format>) -> bool {
        let weight = self.service.weight(&job);
        if let Err(over) = self.budget.admit(weight) {
            // Its request has left the input.
            let error = ApiError::from(over);
            self.protocol.refuse(&self.service, &error, &[], pipeline);
            return false;
        }
        self.hold(pipeline, weight);
        self.release();
        // Boxed, or each idle connection would reserve memory for it.
        Box::pin(self.service.run(&self.state, job, pipeline)).await;
        self.hold(pipeline, 0);
        true
    }

    /// Refuses the next request.
    fn refuse(&self, error: &ApiError, pipeline: &mut Pipeline<S::Format>) {
        let unread = self.input.unread();
        self.protocol.refuse(&self.service, error, unread, pipeline);
    }

    /// Counts what this connection holds, and `more`.
    #[inline(always)]
    fn hold(&mut self, pipeline: &Pipeline<S::Format>, more: usize) {
        let held = self.input.held() + self.protocol.held() + self.held_by(pipeline);
        self.budget.hold(held + more);
    }

    /// See [`Input::try_reserve`].
    #[inline(always)]
    fn try_reserve(&mut self) -> bool {
        self.input
            .try_reserve(&mut self.budget, self.protocol.held())
    }

    /// Ends a reservation once all that its requests take is [counted](Self::hold). A large transaction
    /// keeps it until its last command has begun.
    #[inline(always)]
    fn release(&mut self) {
        if self.budget.is_reserved() {
            let parsed = self.protocol.held();
            if parsed <= SMALL_BYTES_MAX || !self.protocol.must_finish() {
                self.input.release(&mut self.budget, parsed);
            }
        }
    }

    /// The input's buffer stands for the latest large values, which have come through it.
    #[inline(always)]
    fn held_by(&self, pipeline: &Pipeline<S::Format>) -> usize {
        let values = pipeline.value_bytes();
        pipeline.held() + values.saturating_sub(self.input.held())
    }

    /// Writes the responses; false when the client is gone or too slow, and nothing is left to finish.
    async fn write(&mut self, pipeline: &mut Pipeline<S::Format>) -> bool {
        let responses = &mut pipeline.responses;
        self.count(responses);
        if self.is_gone {
            responses.clear(PIPELINE_BYTES_KEPT);
        } else if !responses.is_empty() {
            self.is_gone = !self.send(responses).await;
        }
        self.is_there()
    }

    /// Moves what the responses have counted to the counters.
    #[inline]
    fn count(&self, responses: &mut Responses) {
        let refused = std::mem::take(&mut responses.over_budget);
        if refused > 0 {
            self.shared.budget.count_refused(refused);
        }
        let stale = &self.shared.stale;
        stale.set(stale.get() + std::mem::take(&mut responses.stale));
        self.shared.counters.protocols.take(&mut responses.events);
    }

    /// False when the client is gone or too slow, and nothing is left to finish.
    #[inline]
    fn is_there(&self) -> bool {
        !self.is_gone || self.protocol.must_finish()
    }

    /// Whether there may be a request to handle without reading.
    #[inline]
    fn has_more(&self) -> bool {
        self.input.may_be_whole() || self.protocol.must_finish()
    }

    /// False when the client is gone or too slow.
    async fn send(&mut self, responses: &mut Responses) -> bool {
        let _writing = self.protocol.begin_write();
        self.watch.wait_for(Wait::Write);
        if let Some(pushes) = self.protocol.pushes() {
            // It has not asked for this, so it may be busy. Its backlog has a limit instead.
            self.watch.allow_pause();
            pushes.set_sending(true);
        }
        self.shared
            .counters
            .sent_bytes
            .add((responses.len() - responses.pieces_bytes) as u64);
        let written = if responses.has_shared() {
            let bytes = Arc::new(std::mem::take(&mut responses.bytes));
            let (segments, later) = responses.take_segments(&bytes);
            let written = match self.stream.write_vectored_all(segments).await.0 {
                // Boxed, or each idle connection would reserve memory for it.
                Ok(()) if !later.is_empty() => Box::pin(self.send_pieces(later)).await,
                written => written,
            };
            responses.bytes = Arc::into_inner(bytes).unwrap_or_default();
            written
        } else {
            let bytes = std::mem::take(&mut responses.bytes);
            let (written, bytes) = self.stream.write_all(bytes).await;
            responses.bytes = bytes;
            written
        };
        self.watch.wait_for(Wait::Nothing);
        if let Some(pushes) = self.protocol.pushes() {
            pushes.set_sending(false);
        }
        responses.clear(PIPELINE_BYTES_KEPT);
        if self.watch.expired() == Some(Wait::Write) {
            // The client does not read, so it is not worth waiting for its FIN.
            let _ = self.stream.set_linger_zero();
            return false;
        }
        written.is_ok()
    }

    /// The stream paces these writes, so other tasks run between the pieces.
    async fn send_pieces(&mut self, writes: Vec<LaterWrite>) -> std::io::Result<()> {
        for (mut body, behind) in writes {
            let mut written = Ok(());
            while written.is_ok()
                && let (began, Some(piece)) = (runtime::BootNs::now(), body.pieces.next())
            {
                let took_ns = began.elapsed_ns();
                (self.shared.counters.protocols).add_time(body.command, took_ns);
                self.shared.counters.sent_bytes.add(piece.len() as u64);
                body.pieces_ns += took_ns;
                body.sent_bytes += piece.len();
                written = self.stream.write_all(piece).await.0;
            }
            self.service.sent_pieces(&self.state, &body);
            written?;
            if !behind.is_empty() {
                self.stream.write_vectored_all(behind).await.0?;
            }
        }
        Ok(())
    }

    /// Closes our side and reads on for a while. Closing a socket with unread input makes the
    /// kernel send a reset, which can overtake the last response (RFC 9112 section 9.6).
    async fn linger(&mut self) {
        let mut is_first = self.input.unread().is_empty();
        let mut is_in_vain = self.protocol.writes_in_vain(self.input.unread());
        self.input = Input::default();
        self.budget.hold(0);
        self.budget.reserve(0);
        // With TLS, closing writes something.
        self.watch.wait_for(Wait::Write);
        // That fails if a dismissal has closed our side already. If the client is gone, the read fails too.
        let _ = self.stream.shutdown_write().await;
        self.watch.wait_for(Wait::Linger);
        let mut discarded = 0;
        let mut buffer = Vec::with_capacity(INPUT_BYTES_IDLE);
        while !is_in_vain && discarded < LINGER_BYTES_MAX && self.watch.expired().is_none() {
            buffer.clear();
            let (read, returned) = self.stream.read(buffer).await;
            buffer = returned;
            is_in_vain = is_first && self.protocol.writes_in_vain(&buffer);
            is_first = false;
            match read {
                Ok(count) if count > 0 => discarded += count,
                _ => return,
            }
            // Many clients read the response only after they have sent their whole body.
            if discarded >= LINGER_RENEWED_BYTES && self.protocol.has_asked_for_body() {
                discarded = 0;
                self.watch.wait_for(Wait::Linger);
            }
        }
    }
}
