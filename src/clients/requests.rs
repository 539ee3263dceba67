//! The requests of one connection, for protocols other than HTTP: [`Requests`] is the loop, and a [`KeyProtocol`] handles
//! one request after the other.
//!
//! ```text
//!  received ─► handle ─┬─► Done: the next one
//!     ▲                ├─► Job: it has its response when that is done
//!     │                ├─► Part: the rest is waited for
//!     └────────────────┴─► Not: what has to happen first, or the end
//! ```
//!
//! If an incomplete request is rejected, its handler reports its length and the remaining bytes are
//! discarded.

use std::rc::Rc;

use super::service::KeyService;
use crate::budget::ConnectionBudget;
use crate::server::connection::{Limits, Next, Protocol};
use crate::server::input::Input;
use crate::server::{ApiError, Pipeline};

/// Handles the requests of one connection.
pub trait KeyProtocol<S: KeyService> {
    /// Handles the request that `received` begins with, behind so many others.
    fn handle(
        &mut self,
        received: &[u8],
        others: usize,
        service: &S,
        state: &S::State,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<S::Format>,
    ) -> Handled<S::Job>;

    /// Whether the next request has left the input already.
    fn has_queued(&self) -> bool {
        false
    }

    /// Writes an error that ends the connection.
    fn write_error(&self, error: &ApiError, out: &mut Vec<u8>);

    /// Bytes it holds until the next request.
    fn held(&self) -> usize;

    /// Gives back what a large request took.
    fn shrink(&mut self) {}
}

/// What became of the bytes that a request begins with.
pub enum Handled<J> {
    /// So many of them, also of those that have yet to arrive, were a request that has its response or a place for it.
    Done(usize),
    /// The same, once this is done.
    Job(usize, J),
    /// It is not whole before there are so many.
    Part(usize),
    /// It is to be handled once this has happened, or never.
    Not(Next<J>),
}

/// See the module's comment.
pub struct Requests<P> {
    protocol: P,
    /// How many are answered in one write.
    pipeline_depth: usize,
    /// How much is still to come of one that was handled.
    bytes_to_skip: usize,
}

impl<P> Requests<P> {
    /// None yet.
    pub fn new(limits: &Rc<Limits>, protocol: P) -> Self {
        Self {
            protocol,
            pipeline_depth: limits.pipeline_depth,
            bytes_to_skip: 0,
        }
    }

    /// Handles requests until one is incomplete, or there are responses enough.
    #[inline]
    fn respond_to_each<S: KeyService>(
        &mut self,
        service: &S,
        state: &S::State,
        input: &mut Input,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<S::Format>,
    ) -> Next<S::Job>
    where
        P: KeyProtocol<S>,
    {
        let mut handled = 0;
        loop {
            if self.bytes_to_skip > 0 {
                self.consume(input, self.bytes_to_skip);
            }
            if !input.may_be_whole() && !self.protocol.has_queued() {
                // Close only when no request is waiting.
                pipeline.closes |= service.closes_connections() && input.unread().is_empty();
                return Next::Read;
            }
            if handled == self.pipeline_depth || pipeline.is_full() {
                return Next::Write;
            }
            let received = input.unread();
            let result = self
                .protocol
                .handle(received, handled, service, state, budget, pipeline);
            match result {
                Handled::Done(length) => self.consume(input, length),
                Handled::Job(length, job) => {
                    self.consume(input, length);
                    return Next::Run(job);
                }
                Handled::Part(needed) => {
                    input.wait_for(needed);
                    return Next::Read;
                }
                Handled::Not(next) => return next,
            }
            if pipeline.closes {
                return Next::Read;
            }
            handled += 1;
        }
    }

    /// Lets go of a request of so many bytes, also of those that have not arrived.
    #[inline]
    fn consume(&mut self, input: &mut Input, length: usize) {
        let arrived = input.unread().len().min(length);
        input.consume(arrived);
        self.bytes_to_skip = length - arrived;
    }
}

impl<S: KeyService, P: KeyProtocol<S>> Protocol<S> for Requests<P> {
    #[inline]
    fn respond(
        &mut self,
        service: &S,
        state: &S::State,
        input: &mut Input,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<S::Format>,
    ) -> Next<S::Job> {
        let next = self.respond_to_each(service, state, input, budget, pipeline);
        self.protocol.shrink();
        next
    }

    fn refuse(&self, _: &S, error: &ApiError, _: &[u8], pipeline: &mut Pipeline<S::Format>) {
        pipeline.closes = true;
        self.protocol
            .write_error(error, &mut pipeline.responses.bytes);
    }

    fn held(&self) -> usize {
        self.protocol.held()
    }
}
