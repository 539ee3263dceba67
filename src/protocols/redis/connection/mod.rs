//! Parses the requests of one connection. [`request`] runs each, and [`exec`] those of a transaction.
//!
//! ```text
//!  parse ─► admit ─► wait for the rest ─┬─► run: a reply, or a job
//!    ▲                                  └─► between MULTI and EXEC: queue
//!    └──────────── EXEC: what was queued ◄──────┘
//! ```
//!
//! A request is authorized as soon as its command name is known, so an unauthorized client cannot
//! make the node buffer a value. The rest of a rejected request is discarded, and the connection
//! stays open, unless it goes on with a login that is no longer valid.
//!
//! After EXEC, the [`transaction`](super::execution::transaction) takes the place of the input until
//! it has ended.

mod exec;
mod request;

use std::rc::Rc;

use super::cluster::Routing;
use super::execution::command::Run;
use super::execution::{Command, Session};
use super::parser::{Parsed, Parser, keys_to_prefetch};
use super::reply::Error;
use super::{Job, RedisFormat, pushing, table};
use crate::ClientProtocol;
use crate::budget::ConnectionBudget;
use crate::budget::working::Writing;
use crate::connected::Profile;
use crate::namespace::Namespace;
use crate::requests::{Handled, KeyProtocol};
use crate::server::connection::{Limits, Next};
use crate::server::input::Rest;
use crate::server::pushes::Pushes;
use crate::server::{ApiError, Pipeline};
use crate::service::KeyService;
use crate::store::PREFETCHED_MAX;
use crate::telemetry::refusals::{self, Refusal};
use exec::go_on_with_exec;
use request::{Request, refuse, run};

/// The size limit for commands that need no scope, and for buffering before authorization.
const OPEN_BYTES_MAX: usize = 16 << 10;

/// A longer request may have been sent in several packets, with others that have yet to arrive.
const LONE_BYTES_MAX: usize = 1 << 10;

/// The protocol state of one connection.
pub struct Connection {
    request_bytes_max: usize,
    /// The limit for a request that runs key by key.
    multi_key_bytes_max: usize,
    parser: Parser,
    /// Whether more input had arrived behind the last request.
    is_in_pipeline: bool,
    /// How many requests of its pipeline came before that one. A job ends a pass, but not this count.
    position: u16,
    session: Session,
}

impl Connection {
    pub fn new(limits: &Limits) -> Self {
        let request = &limits.request;
        let bytes_max = request.head_bytes_max as u64 + request.body_bytes_max;
        let request_bytes_max = bytes_max.min(u32::MAX.into()) as usize;
        Self {
            request_bytes_max,
            multi_key_bytes_max: request_bytes_max,
            parser: Parser::default(),
            is_in_pipeline: false,
            position: 0,
            session: Session::default(),
        }
    }

    /// Lets a multi-key request take a third of the node's `buffer_limit`: it is held twice.
    #[must_use]
    pub fn within(mut self, buffer_limit: u64) -> Self {
        let bytes_max = (buffer_limit / 3).min(u32::MAX.into()) as usize;
        self.multi_key_bytes_max = bytes_max.max(self.request_bytes_max);
        self
    }

    /// Shows the connection to operators through `profile`.
    #[must_use]
    pub fn known_as(mut self, profile: Rc<Profile>) -> Self {
        self.session.profile = profile;
        self
    }

    /// With `routing`, the connection is one to a cluster port.
    #[must_use]
    pub fn routed_by(mut self, routing: Option<Routing>) -> Self {
        self.session.routing = routing;
        self
    }

    /// With `is_open`, Sentinel needs no login.
    #[must_use]
    pub fn with_open_discovery(mut self, is_open: bool) -> Self {
        self.session.has_open_discovery = is_open;
        self
    }

    /// The size limit for the request that `bytes` begin with, whose name has been parsed.
    fn bytes_max(&self, bytes: &[u8]) -> usize {
        match table::find(self.parser.args(bytes).get(0)) {
            Ok(Command {
                run: Run::OnEachKey(..),
                ..
            }) => self.multi_key_bytes_max,
            _ => self.request_bytes_max,
        }
    }

    /// Handles the first request in `bytes`. `others` counts those handled earlier in this pass.
    #[inline]
    fn handle_next<S: KeyService<Format = RedisFormat, Job = Job>>(
        &mut self,
        bytes: &[u8],
        others: usize,
        service: &S,
        state: &S::State,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<RedisFormat>,
    ) -> Handled<Job> {
        if self.session.messaging.is_some() {
            if let Some(job) = pushing::track_script_reads(&mut self.session) {
                return Handled::Job(0, job);
            }
            if let Some(next) =
                pushing::take_pushes(service, state, &mut self.session, others, pipeline)
            {
                return Handled::Not(next);
            }
            if bytes.is_empty() {
                return Handled::Done(0);
            }
        }
        let mut parsed = self.parser.parse(bytes, self.request_bytes_max);
        if matches!(parsed, Ok(Parsed::TooLong)) {
            parsed = self.parser.parse(bytes, self.bytes_max(bytes));
        }
        let length = match parsed {
            Ok(Parsed::Whole(length)) => length,
            Ok(part) => return self.handle_part(part, bytes, service, state, budget, pipeline),
            Err(malformed) => {
                let message = format!("Protocol error: {malformed}");
                return Handled::Not(Next::Refuse(ApiError::bad_request(message)));
            }
        };
        let session = &mut self.session;
        let has_more = length < bytes.len();
        let is_first = !std::mem::replace(&mut self.is_in_pipeline, has_more);
        session.is_loading &= !is_first;
        pipeline.responses.is_for_lone_request =
            is_first && !has_more && length <= LONE_BYTES_MAX && !pipeline.follows_others();
        self.position = if is_first {
            0
        } else {
            self.position.wrapping_add(1)
        };
        let may_have_more = usize::from(self.position).is_multiple_of(PREFETCHED_MAX) && has_more;
        // In other databases the stored key differs, so the raw key's hash would be wrong.
        if may_have_more && session.database == Namespace::DEFAULT {
            service.prefetch_keys(keys_to_prefetch(&bytes[length..]), pipeline);
        }
        let args = self.parser.args(bytes);
        if args.len() == 0 {
            return Handled::Done(length);
        }
        // Not `and_then`: a closure would get a stack frame of its own, and its result be copied.
        let error = match command_of(args.get(0), args.len(), length) {
            Ok(command) => {
                if command.is_never_queued && command.name == "watch" {
                    session.profile.is_pinned.set(true);
                }
                if session.admission.concerns(length) {
                    let is_first = pipeline.responses.is_empty() && !pipeline.is_waiting();
                    if let Some(next) = session.admission.admit(
                        (command, args),
                        session.queue.is_some(),
                        is_first,
                        budget.core(),
                    ) {
                        return Handled::Not(next);
                    }
                }
                let request = Request {
                    command,
                    args,
                    length,
                };
                match run(service, state, request, session, budget, pipeline) {
                    Ok(Handled::Done(length)) => return Handled::Done(length),
                    Ok(Handled::Job(length, job)) => {
                        let rest = &bytes[length..];
                        let batch = pushing::gather(service, state, session, (command, args), rest);
                        let (job, taken) = batch.unwrap_or((job, 0));
                        self.is_in_pipeline = taken < rest.len();
                        return Handled::Job(length + taken, job);
                    }
                    Ok(handled) => return handled,
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        refuse(service, state, args, &error, session, pipeline);
        Handled::Done(length)
    }

    /// Rejects a partially received request, or waits for the rest.
    #[cold]
    fn handle_part<S: KeyService<Format = RedisFormat, Job = Job>>(
        &mut self,
        parsed: Parsed,
        received: &[u8],
        service: &S,
        state: &S::State,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<RedisFormat>,
    ) -> Handled<Job> {
        let needed = match parsed {
            Parsed::Whole(length) | Parsed::PassedOver(length) => return Handled::Done(length),
            // Parse again with the next byte: if that is malformed, the rest may never come.
            Parsed::Part(needed) if needed <= OPEN_BYTES_MAX => {
                return Handled::Part(received.len() + 1);
            }
            Parsed::Part(needed) => Some(needed),
            Parsed::TooLong => None,
        };
        let args = self.parser.args(received);
        if args.len() == 0 {
            // Wait for the command name, which comes first and is short.
            return Handled::Part(received.len() + 1);
        }
        let length = needed.unwrap_or_else(|| self.bytes_max(received));
        let shown = self.session.authorization.as_deref();
        // Per-key access is checked once the request is complete.
        let admitted = command_of(args.get(0), self.parser.announced(), length)
            .and_then(|command| Ok(service.admit(state, shown, command.scope, |_, _| true)?));
        let error = match (admitted, needed) {
            (Ok(Some(next)), _) => return Handled::Not(next),
            (Ok(None), Some(needed))
                if needed > self.request_bytes_max
                    && let Err(over) = budget.admit(needed.saturating_sub(received.len())) =>
            {
                over.into()
            }
            (Ok(None), Some(needed)) => return Handled::Part(needed),
            (Ok(None), None) => {
                // A request that runs key by key has a larger limit, from another setting.
                let (refusal, cure) = match length > self.request_bytes_max {
                    _ if refusals::is_large_value(self.parser.too_long_bytes()) => {
                        (Refusal::ValueLimit, "HYPERCACHE_VALUE_LIMIT")
                    }
                    true => (Refusal::BufferLimit, "HYPERCACHE_BUFFER_LIMIT"),
                    false => (
                        Refusal::BodyLimit,
                        "HYPERCACHE_VALUE_LIMIT for a larger value, or else HYPERCACHE_BODY_LIMIT",
                    ),
                };
                let message =
                    format!("the request exceeds the limit of {length} bytes: raise {cure}");
                Error::new(message).refused(refusal)
            }
            (Err(error), _) => error,
        };
        refuse(service, state, args, &error, &mut self.session, pipeline);
        Handled::Done(self.parser.pass_over())
    }
}

/// Looks up a command, and checks the request's argument count and size.
#[inline]
fn command_of(name: &[u8], arguments: usize, bytes: usize) -> Result<&'static Command, Error> {
    let command = table::find(name)?;
    command.check(arguments)?;
    if command.scope.is_none() && bytes > OPEN_BYTES_MAX {
        return Err(Error::new(format!(
            "this command is limited to {OPEN_BYTES_MAX} bytes"
        )));
    }
    Ok(command)
}

/// Takes the next step of a long array reply, once the replies before it are written.
#[cold]
fn go_on_with_array<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    session: &mut Session,
    others: usize,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Handled<Job> {
    if others > 0 {
        return Handled::Not(Next::Write);
    }
    session.array.take_if(|array| {
        !service.with_cluster(state, pipeline, |cluster, pipeline, context| {
            array.step(cluster, pipeline, context)
        })
    });
    Handled::Done(0)
}

impl<S: KeyService<Format = RedisFormat, Job = Job>> KeyProtocol<S> for Connection {
    const PROTOCOL: ClientProtocol = ClientProtocol::Redis;

    #[inline]
    fn handle(
        &mut self,
        received: &[u8],
        others: usize,
        service: &S,
        state: &S::State,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<RedisFormat>,
    ) -> Handled<Job> {
        match (&self.session.array, &self.session.exec) {
            (None, None) => self.handle_next(received, others, service, state, budget, pipeline),
            (Some(_), _) => go_on_with_array(service, state, &mut self.session, others, pipeline),
            (None, Some(_)) => go_on_with_exec(service, state, &mut self.session, budget, pipeline),
        }
    }

    #[inline]
    fn has_queued(&self) -> bool {
        let session = &self.session;
        session.exec.is_some()
            || session.array.is_some()
            || (session.messaging.as_ref()).is_some_and(|it| it.needs_turn())
    }

    #[inline]
    fn pushes(&self) -> Option<&Pushes> {
        Some(&self.session.messaging.as_ref()?.pushes)
    }

    /// A new connection would lack the transaction. A client that routes by slots would come back, and
    /// is redirected instead.
    #[inline]
    fn must_stay_open(&self) -> bool {
        self.session.queue.is_some()
            || !self.session.watched.is_empty()
            || self
                .session
                .routing
                .as_ref()
                .is_some_and(|it| it.redirects())
    }

    fn write_error(&self, error: &ApiError, out: &mut Vec<u8>) {
        Error::from(error.clone()).write(out);
    }

    fn held(&self) -> usize {
        self.parser.held() + self.session.held()
    }

    #[inline]
    fn rest(&self, received: &[u8]) -> Rest {
        // Only short options follow the value of a SET.
        let is_set = || (self.parser.args(received).get(0)).eq_ignore_ascii_case(b"set");
        match self.session.queue {
            Some(_) => Rest::Parts,
            None if self.parser.awaits_arguments() && !is_set() => Rest::Arguments,
            None => Rest::Short,
        }
    }

    #[inline]
    fn begin_write(&self) -> Option<Writing> {
        self.session.admission.turn.upgrade().map(Writing::begin)
    }

    #[inline]
    fn shrink(&mut self) {
        self.parser.shrink();
        self.session.admission.grant = None;
    }

    #[inline]
    fn publish(&self) {
        self.session.publish();
    }
}
