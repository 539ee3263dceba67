//! The requests of one connection.
//!
//! ```text
//!  parse ─► admit ─► wait for the rest ─┬─► run: a reply, or a job
//!    ▲                                  └─► between MULTI and EXEC: queue
//!    └──────────── EXEC: what was queued ◄──────┘
//! ```
//!
//! A request is authorized as soon as its command name is known, so an unauthorized client cannot
//! make the node buffer a value. The rest of a rejected request is discarded, and the connection
//! stays open.
//!
//! EXEC replays the queued requests as if they had just arrived
//! ([`transaction`](super::execution::transaction)).

use super::execution::{Call, Command, Session};
use super::parser::{Args, Parsed, Parser, keys_to_prefetch};
use super::reply::Error;
use super::{Job, RedisFormat, login, table};
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::clients::requests::{Handled, KeyProtocol};
use crate::clients::service::KeyService;
use crate::namespace::Namespace;
use crate::server::connection::{Limits, Next};
use crate::server::{ApiError, Pipeline};
use crate::store::PREFETCHED_MAX;

/// The size limit for commands that need no scope, and for buffering before authorization.
const OPEN_BYTES_MAX: usize = 16 << 10;

/// The protocol state of one connection.
pub struct Connection {
    request_bytes_max: usize,
    parser: Parser,
    session: Session,
}

impl Connection {
    pub fn new(limits: &Limits) -> Self {
        let request = &limits.request;
        let bytes_max = request.head_bytes_max as u64 + request.body_bytes_max;
        Self {
            request_bytes_max: bytes_max.min(u32::MAX.into()) as usize,
            parser: Parser::default(),
            session: Session::default(),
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
        let length = match self.parser.parse(bytes, self.request_bytes_max) {
            Ok(Parsed::Whole(length)) => length,
            Ok(part) => return self.handle_part(part, bytes, service, state, pipeline),
            Err(malformed) => {
                let message = format!("Protocol error: {malformed}");
                return Handled::Not(Next::Refuse(ApiError::bad_request(message)));
            }
        };
        let session = &mut self.session;
        let may_have_more = others.is_multiple_of(PREFETCHED_MAX) && length < bytes.len();
        // In other databases the stored key differs, so the raw key's hash would be wrong.
        if may_have_more && session.database == Namespace::DEFAULT {
            service.prefetch_keys(keys_to_prefetch(&bytes[length..]), pipeline);
        }
        let args = self.parser.args(bytes);
        if args.len() == 0 {
            return Handled::Done(length);
        }
        let request = &bytes[..length];
        let handled = run(service, state, args, request, session, budget, pipeline);
        handled.unwrap_or_else(|error| {
            session.refuse(&error, pipeline);
            Handled::Done(length)
        })
    }

    /// Rejects a partially received request, or waits for the rest.
    #[cold]
    fn handle_part<S: KeyService<Format = RedisFormat, Job = Job>>(
        &mut self,
        parsed: Parsed,
        received: &[u8],
        service: &S,
        state: &S::State,
        pipeline: &mut Pipeline<RedisFormat>,
    ) -> Handled<Job> {
        let needed = match parsed {
            Parsed::Whole(length) | Parsed::PassedOver(length) => return Handled::Done(length),
            Parsed::Part(needed) if needed <= OPEN_BYTES_MAX => return Handled::Part(needed),
            Parsed::Part(needed) => Some(needed),
            Parsed::TooLong => None,
        };
        let args = self.parser.args(received);
        if args.len() == 0 {
            // Wait for the command name, which comes first and is short.
            return Handled::Part(received.len() + 1);
        }
        let length = needed.unwrap_or(self.request_bytes_max);
        let shown = self.session.authorization.as_deref();
        // Per-key access is checked once the request is complete.
        let admitted = command_of(args.get(0), self.parser.announced(), length)
            .and_then(|command| Ok(service.admit(state, shown, command.scope, |_, _| true)?));
        let error = match (admitted, needed) {
            (Ok(Some(next)), _) => return Handled::Not(next),
            (Ok(None), Some(needed)) => return Handled::Part(needed),
            (Ok(None), None) => {
                Error::new(format!("the request exceeds the limit of {length} bytes"))
            }
            (Err(error), _) => error,
        };
        self.session.refuse(&error, pipeline);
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

/// Authorizes a request, then runs or queues it.
#[inline]
fn run<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    args: Args<'_>,
    request: &[u8],
    session: &mut Session,
    budget: &ConnectionBudget,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Result<Handled<Job>, Error> {
    let command = command_of(args.get(0), args.len(), request.len())?;
    let shown = session.authorization.as_deref();
    let database = &session.database;
    let admit = |scope| {
        service.admit(state, shown, scope, |caller, scope| {
            let mut beginnings = command.concerns(args);
            beginnings.all(|beginning| caller.may(scope, database, beginning))
        })
    };
    if let Some(next) = admit(command.scope)? {
        return Ok(Handled::Not(next));
    }
    if command.also_reads(args)
        && let Some(next) = admit(Some(Scope::Read))?
    {
        return Ok(Handled::Not(next));
    }
    // EXEC authorizes the queued requests again, because the policy may have changed.
    for &scope in session.scopes_to_run(command) {
        match admit(Some(scope)) {
            Ok(None) => {}
            Ok(Some(next)) => return Ok(Handled::Not(next)),
            Err(error) => {
                session.discard();
                return Err(error.into());
            }
        }
    }
    if session.queues(command, args, request, budget)? {
        pipeline.responses.bytes.extend_from_slice(b"+QUEUED\r\n");
        return Ok(Handled::Done(request.len()));
    }
    if command.may_log_in
        && let Some(shown) = login::credentials(args)?
    {
        match service.admit(state, Some(&shown), Some(Scope::Read), |_, _| true) {
            Ok(None) => {}
            Ok(Some(next)) => return Ok(Handled::Not(next)),
            Err(error) => login::check(error)?,
        }
        session.authorization = Some(shown.into());
    }
    let job = service.with_cluster(state, pipeline, |cluster, pipeline, context| {
        if context.draining && command.writes() {
            return Err(ApiError::draining().into());
        }
        let call = Call {
            command,
            table: &table::TABLE,
            args,
            session,
            cluster,
            pipeline,
            context,
            budget,
            uptime: &|| service.uptime(),
            counters: service.counters(),
        };
        call.answer()
    })?;
    Ok(match job {
        None => Handled::Done(request.len()),
        Some(job) => Handled::Job(request.len(), job),
    })
}

impl<S: KeyService<Format = RedisFormat, Job = Job>> KeyProtocol<S> for Connection {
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
        let Some(mut queue) = self.session.running.take() else {
            return self.handle_next(received, others, service, state, budget, pipeline);
        };
        let bytes = queue.rest();
        let handled = self.handle_next(bytes, others, service, state, budget, pipeline);
        // A replayed request advances the queue and consumes no input.
        let (length, handled) = match handled {
            Handled::Done(length) => (length, Handled::Done(0)),
            Handled::Job(length, job) => (length, Handled::Job(0, job)),
            handled => (0, handled),
        };
        queue.advance(length);
        self.session.running = Some(queue).filter(|queue| !queue.rest().is_empty());
        handled
    }

    #[inline]
    fn has_queued(&self) -> bool {
        self.session.running.is_some()
    }

    fn write_error(&self, error: &ApiError, out: &mut Vec<u8>) {
        Error::from(error.clone()).write(out);
    }

    fn held(&self) -> usize {
        self.parser.held() + self.session.held()
    }

    #[inline]
    fn shrink(&mut self) {
        self.parser.shrink();
    }
}
