//! The request loop of a non-HTTP connection: [`Requests`] passes one request at a time to a
//! [`KeyProtocol`].
//!
//! ```text
//!  received ─► handle ─┬─► Done: go on to the next request
//!     ▲                ├─► Job: run the job, which writes the response
//!     │                ├─► Part: wait for more bytes
//!     └────────────────┴─► Not: do something else first, or close
//! ```
//!
//! If an incomplete request is rejected, its handler reports its length and the remaining bytes are
//! discarded.

use std::rc::Rc;

use super::service::KeyService;
use super::{ClientProtocol, counted};
use crate::budget::ConnectionBudget;
use crate::budget::working::Writing;
use crate::server::connection::{Limits, Next, Protocol};
use crate::server::input::{Input, Rest};
use crate::server::pushes::Pushes;
use crate::server::{ApiError, Pipeline};

/// Handles the requests of one connection.
pub trait KeyProtocol<S: KeyService> {
    /// Which protocol it is.
    const PROTOCOL: ClientProtocol;

    /// Handles the first request in `received`. `others` counts those handled earlier in this pass.
    fn handle(
        &mut self,
        received: &[u8],
        others: usize,
        service: &S,
        state: &S::State,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<S::Format>,
    ) -> Handled<S::Job>;

    /// Whether the next request comes from the protocol's own queue instead of the input. That
    /// queue is finished even if the client has gone.
    fn has_queued(&self) -> bool {
        false
    }

    /// See [`Protocol::pushes`]. Queued pushes count for [`KeyProtocol::has_queued`].
    fn pushes(&self) -> Option<&Pushes> {
        None
    }

    /// Whether the client would lose something if a draining node closed the connection now.
    fn must_stay_open(&self) -> bool {
        false
    }

    /// See [`Protocol::writes_in_vain`].
    fn writes_in_vain(&self, _received: &[u8]) -> bool {
        false
    }

    /// Writes an error that ends the connection.
    fn write_error(&self, error: &ApiError, out: &mut Vec<u8>);

    /// Bytes of memory retained between requests.
    fn held(&self) -> usize;

    /// What may follow of the next request, with which `received` begins.
    fn rest(&self, _received: &[u8]) -> Rest {
        Rest::Short
    }

    /// See [`Protocol::begin_write`].
    fn begin_write(&self) -> Option<Writing> {
        None
    }

    /// Frees the memory allocated for a large request.
    fn shrink(&mut self) {}

    /// Updates the connection's [`Profile`](super::connected::Profile), once for each pass.
    fn publish(&self) {}
}

/// The result of [`KeyProtocol::handle`].
pub enum Handled<J> {
    /// The response is written or has a reserved slot. Holds the request's length, which may
    /// include bytes that have not arrived yet.
    Done(usize),
    /// Like `Done`, but the job writes the response.
    Job(usize, J),
    /// The request is incomplete and needs at least this many bytes in total.
    Part(usize),
    /// Not handled: the connection takes this step, then retries the request or closes.
    Not(Next<J>),
}

/// The request loop of one connection.
pub struct Requests<P> {
    protocol: P,
    /// The maximum number of requests answered in one write.
    pipeline_depth: usize,
    /// Bytes of an already handled request that must be discarded when they arrive.
    bytes_to_skip: usize,
    /// [`KeyProtocol::held`] after the last pass. The connection asks several times for each request.
    held: usize,
}

impl<P> Requests<P> {
    pub fn new(limits: &Rc<Limits>, protocol: P) -> Self {
        Self {
            protocol,
            pipeline_depth: limits.pipeline_depth,
            bytes_to_skip: 0,
            held: 0,
        }
    }

    /// Consumes `length` bytes of input. Any that have not arrived yet are skipped later.
    #[inline]
    fn consume(&mut self, input: &mut Input, length: usize) {
        let arrived = input.unread().len().min(length);
        input.consume(arrived);
        self.bytes_to_skip += length - arrived;
    }
}

/// Settles the span of a request that was just handled.
#[cold]
fn after_traced<S: KeyService>(
    handled: &Handled<S::Job>,
    service: &S,
    pipeline: &mut Pipeline<S::Format>,
) {
    pipeline.fanout.context = None;
    match handled {
        Handled::Done(_) => service.end_span(pipeline),
        // It ends with the job.
        Handled::Job(..) => {}
        // The request is handled again, and sampled again.
        Handled::Part(_) | Handled::Not(_) => pipeline.measured.recording = None,
    }
}

impl<S: KeyService, P: KeyProtocol<S>> Protocol<S> for Requests<P> {
    /// Handles requests until one is incomplete or the pipeline is full.
    #[inline]
    fn respond(
        &mut self,
        service: &S,
        state: &S::State,
        input: &mut Input,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<S::Format>,
    ) -> Next<S::Job> {
        if service.is_dismissed() {
            pipeline.closes = true;
            return Next::Read;
        }
        let mut handled = 0;
        let next = loop {
            if self.bytes_to_skip > 0 {
                let skipped = std::mem::take(&mut self.bytes_to_skip);
                self.consume(input, skipped);
            }
            if !input.may_be_whole() && !self.protocol.has_queued() {
                if input.unread().is_empty() {
                    let must_stay_open = self.bytes_to_skip > 0 || self.protocol.must_stay_open();
                    pipeline.closes |= service.closes_after_reply(must_stay_open);
                }
                break Next::Read;
            }
            if (handled >= self.pipeline_depth || pipeline.is_full())
                && !pipeline.is_within_joint_read()
            {
                break Next::Write;
            }
            let received = input.unread();
            let result = self
                .protocol
                .handle(received, handled, service, state, budget, pipeline);
            if pipeline.fanout.context.is_some() {
                after_traced(&result, service, pipeline);
            }
            match result {
                Handled::Done(length) => self.consume(input, length),
                Handled::Job(length, job) => {
                    self.consume(input, length);
                    break Next::Run(job);
                }
                Handled::Part(needed) => {
                    input.wait_for(needed);
                    break Next::Read;
                }
                Handled::Not(next @ Next::Run(_)) => {
                    input.note_wait();
                    break next;
                }
                Handled::Not(next) => break next,
            }
            if pipeline.closes {
                break Next::Read;
            }
            handled += 1;
        };
        pipeline.abandon_joint_read();
        input.rest = self.protocol.rest(input.unread());
        self.protocol.shrink();
        self.protocol.publish();
        self.held = self.protocol.held();
        next
    }

    fn refuse(&self, _: &S, error: &ApiError, _: &[u8], pipeline: &mut Pipeline<S::Format>) {
        pipeline.closes = true;
        pipeline
            .responses
            .events
            .refuse(counted::other(P::PROTOCOL));
        self.protocol
            .write_error(error, &mut pipeline.responses.bytes);
    }

    #[inline]
    fn pushes(&self) -> Option<&Pushes> {
        self.protocol.pushes()
    }

    #[inline]
    fn begin_write(&self) -> Option<Writing> {
        self.protocol.begin_write()
    }

    fn must_finish(&self) -> bool {
        self.protocol.has_queued()
    }

    fn writes_in_vain(&self, received: &[u8]) -> bool {
        self.protocol.writes_in_vain(received)
    }

    #[inline]
    fn held(&self) -> usize {
        // The jobs of a transaction leave replies there.
        match self.protocol.has_queued() {
            true => self.protocol.held(),
            false => self.held,
        }
    }
}
