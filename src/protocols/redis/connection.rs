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
//! stays open, unless it goes on with a login that is no longer valid.
//!
//! After EXEC, the [`transaction`](super::execution::transaction) takes the place of the input until
//! it has ended.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::cluster::{Library, RequestContext, Routing};
use super::commands::{key_events, sentinel, tracking};
use super::execution::command::{Group, Run};
use super::execution::transaction::{Client, Turn};
use super::execution::{Call, Command, Session, answer, order, script};
use super::messaging::channels;
use super::parser::{Args, Parsed, Parser, keys_to_prefetch};
use super::reply::Error;
use super::time::Moment;
use super::{Job, RedisFormat, login, pushing, table, unsupported};
use crate::ClientProtocol;
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::budget::working::Writing;
use crate::connected::{Profile, ReplyUse};
use crate::requests::{Handled, KeyProtocol};
use crate::service::{KeyService, SAMPLED_KEYS_MAX};

use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::server::connection::{Limits, Next};
use crate::server::input::Rest;
use crate::server::pushes::Pushes;
use crate::server::{ApiError, Pipeline};
use crate::store::PREFETCHED_MAX;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::protocols::Route;
use crate::telemetry::refusals::{self, Refusal};
use crate::telemetry::trace;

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

/// Answers and counts a request that does not run.
#[cold]
fn refuse<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    args: Args<'_>,
    error: &Error,
    session: &mut Session,
    pipeline: &mut Pipeline<RedisFormat>,
) {
    let name = args.get(0);
    let index = match table::find(name).map_err(|_| unsupported::find(name)) {
        Ok(command) => {
            let counted = table::TABLE.counted(command);
            // Healthy clients read what they may not when they connect, and exporters try SLOWLOG.
            if error.is_forbidden() && command.writes() && command.name != "slowlog" {
                Refusal::ForbiddenWrite.report(counted.0);
            }
            counted.0
        }
        Err(Some((index, name))) => {
            // This is refused before the login, but a stranger must not raise an alert.
            // Nor must a probe for a module, which names no key.
            if unsupported::is_on_data(name)
                && args.len() > 1
                && !service.endpoint(state).is_anonymous
            {
                Refusal::UnsupportedCommand.report(index);
            }
            index
        }
        Err(None) => CommandIndex::OTHER_REDIS,
    };
    // The reply of a transaction that has begun must be whole.
    if error.is_unauthorized() && session.authorization.is_some() && session.exec.is_none() {
        pipeline.closes |= service.refuse_lapsed_login(state);
    }
    pipeline.responses.events.refuse(index);
    session.refuse_request(args, error, pipeline);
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

/// A request whose command is known.
#[derive(Clone, Copy)]
struct Request<'a> {
    command: &'static Command,
    args: Args<'a>,
    /// How many bytes of the input it takes.
    length: usize,
}

/// Authorizes a request. Returns the step to take before trying again, if there is one.
#[inline(always)]
fn authorize<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    (command, args): (&Command, Args<'_>),
    database: &Namespace,
    session: &Session,
) -> Result<Option<Next<Job>>, ApiError> {
    let admit = |scope| {
        let shown = session.authorization.as_deref();
        service.admit(state, shown, scope, |caller, scope| {
            if command.group == Group::PubSub {
                return channels::is_within(caller, command.name, args);
            }
            let mut beginnings = command.concerns(args);
            beginnings.all(|beginning| caller.may(scope, database, beginning))
                && (command.concerns_elsewhere(args))
                    .all(|(other, key)| caller.may(scope, &other, key))
        })
    };
    let is_open = session.discovers_anonymously() && sentinel::is_discovery(command.name, args);
    // Without `?`, which would copy the large result for every request.
    match admit(command.scope.filter(|_| !is_open)) {
        Ok(None) if command.also_reads(args) => admit(Some(Scope::Read)),
        Ok(None) if command.is_admin_request(args) && !asks_for_key_events(command, args) => {
            admit(Some(Scope::Admin))
        }
        Ok(None) if command.scope.is_none() && tracking::tells_names(command, args) => {
            admit(Some(Scope::Read))
        }
        Ok(None) => Ok(None),
        not_admitted => not_admitted,
    }
}

/// Applications send this CONFIG SET, so it has a rule of its own.
fn asks_for_key_events(command: &Command, args: Args<'_>) -> bool {
    command.name == "config" && args.len() == 4 && key_events::is_named(args.get(2))
}

/// See [`ReplyUse::Unknown`].
#[inline]
fn needs_reply(command: &Command, args: Args<'_>) -> bool {
    match command.name {
        // Only a TTL may follow the value.
        "set" => args.len() != 3 && !matches!((args.len(), args.get(4)), (5, [b'0'..=b'9', ..])),
        // A repeat gets the same reply, except that of a delete, whose loss would leave stale data.
        "auth" | "select" | "setex" | "psetex" | "mset" | "del" | "unlink" | "expire"
        | "pexpire" => false,
        _ => true,
    }
}

#[cold]
fn traced(session: &Session, name: &'static str) -> trace::Request {
    let database = session.database.name().parse().ok();
    trace::Request::new(trace::Protocol::Redis { database }, name)
}

/// Counts a request on a cluster port by where its first key is. The error redirects the client.
#[inline(never)]
fn route<S: KeyService>(
    service: &S,
    command: &Command,
    args: Args<'_>,
    session: &mut Session,
    is_alone: bool,
) -> Result<(), Error> {
    // EXEC runs requests that were routed when they were queued.
    let (Some(routing), None) = (&mut session.routing, &session.exec) else {
        return Ok(());
    };
    let Some(key) = command.routing_key(args) else {
        return Ok(());
    };
    let context = match (session.watched.is_empty(), &session.queue) {
        (true, None) if is_alone => RequestContext::Alone,
        (true, None) => RequestContext::Pipeline,
        (true, Some(queue)) if queue.is_refused || queue.requests.count() == 0 => {
            RequestContext::Pipeline
        }
        _ => RequestContext::Transaction,
    };
    let routed = routing.route(
        key,
        context,
        || service.uptime(),
        || Library::of(&session.profile.labels.borrow()),
    );
    if let Some(route) = *routed.as_ref().unwrap_or(&Some(Route::Moved))
        && let Some(core) = service.counters().get(service.core_index())
    {
        core.protocols.routes[route as usize].add(1);
    }
    routed.map(drop)
}

#[cold]
fn count_keys<S: KeyService>(
    service: &S,
    state: &S::State,
    (command, args): (&Command, Args<'_>),
    session: &Session,
    uses: u64,
) {
    let count = |keys: &mut dyn Iterator<Item = &[u8]>| {
        for key in keys
            .take(SAMPLED_KEYS_MAX)
            .flat_map(|key| session.stored(key))
        {
            service.count_key(state, &key, uses);
        }
    };
    match command.has_movable_keys() {
        true => count(&mut command.named_keys(args)),
        false => count(&mut command.concerns(args)),
    }
}

/// Authorizes a request, then runs or queues it. An error means that it did neither.
#[inline(always)]
fn run<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    Request {
        command,
        args,
        length,
    }: Request<'_>,
    session: &mut Session,
    budget: &ConnectionBudget,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Result<Handled<Job>, Error> {
    service.begin_span(pipeline, || traced(session, command.name));
    match authorize(
        service,
        state,
        (command, args),
        session.next_database(),
        session,
    ) {
        Ok(None) => {}
        Ok(Some(next)) => return Ok(Handled::Not(next)),
        Err(error) => return Err(error.into()),
    }
    // EXEC authorizes the queued requests again, because the policy may have changed.
    for &scope in session.scopes_to_run(command) {
        let shown = session.authorization.as_deref();
        match service.admit(state, shown, Some(scope), |_, _| true) {
            Ok(None) => {}
            Ok(Some(next)) => return Ok(Handled::Not(next)),
            Err(error) => {
                session.discard();
                return Err(error.into());
            }
        }
    }
    if command.drains && pipeline.is_waiting() {
        return Ok(Handled::Not(Next::Drain));
    }
    session.last_command = Some(command.name);
    if !session.profile.reads_replies() && needs_reply(command, args) {
        session.profile.note_reply_use(ReplyUse::Reads);
    }
    if session.messaging.is_some()
        && pushing::intercept(command, args, session, &mut pipeline.responses)?
    {
        return Ok(Handled::Done(length));
    }
    if session.routing.is_some() {
        route(
            service,
            command,
            args,
            session,
            pipeline.responses.is_for_lone_request,
        )?;
    }
    // The requests of a transaction count when they are queued.
    if let Some(uses) = service.samples_keys()
        && session.exec.is_none()
    {
        count_keys(service, state, (command, args), session, uses);
    }
    if session.queues(command, args, budget)? {
        // It gets its span when EXEC runs it.
        pipeline.measured.recording = None;
        pipeline.responses.bytes.extend_from_slice(b"+QUEUED\r\n");
        return Ok(Handled::Done(length));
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
    if command.drains && command.name == "wait" && service.take_write_failure(state) {
        session.acknowledged.note_failure();
    }
    session.commands += 1;
    let counters = service.counters().get(service.core_index());
    let position = table::position(command);
    pipeline.responses.events.running = CommandIndex::redis(position);
    let counters = counters.map(|core| &core.protocols.commands[position]);
    let timed = counters.and_then(|counters| Some((counters, counters.count()?, service.uptime())));
    let job = service.with_cluster(state, pipeline, |cluster, pipeline, context| {
        // A WATCH has to fail by itself, so that its EXEC aborts.
        let needs_cluster = command.uses_data() && !command.is_never_queued;
        if needs_cluster && session.refuses_while_loading(context, pipeline) {
            return Ok(None);
        }
        if command.writes() {
            session.acknowledged.note(command, args, context);
            pipeline.deletes = order::deletes(command, args, &Moment::of(context));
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
            usage: &|| service.usage(),
            endpoint: &|| service.endpoint(state),
            counters: service.counters(),
        };
        answer(call)
    });
    if let Some((counters, weight, began)) = timed {
        let took = service.uptime().saturating_sub(began);
        counters.nanos.add(took.as_nanos() as u64 * weight);
    }
    let error = match job {
        Ok(None) => return Ok(Handled::Done(length)),
        // Refused here, the connection stays open, and a transaction goes on to its end.
        Ok(Some(job)) if let Err(over) = budget.admit(job.weight) => over.into(),
        Ok(Some(job)) => {
            if let Some(Ok(key)) = command.routing_key(args).map(|key| session.stored(key)) {
                pipeline.note_key_of_job(&key);
            }
            return Ok(Handled::Job(length, job));
        }
        Err(error) => error,
    };
    session.refuse_request(args, &error, pipeline);
    Ok(Handled::Done(length))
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

/// Takes the next step of the transaction that is running. It consumes no input.
#[inline(never)]
fn go_on_with_exec<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    session: &mut Session,
    budget: &ConnectionBudget,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Handled<Job> {
    if let Some(handled) = exec_on_one_key(service, state, session, budget, pipeline) {
        return handled;
    }
    let is_tracked = session.is_tracked();
    let Some(exec) = &mut session.exec else {
        return Handled::Done(0);
    };
    let count = |command, pipeline: &mut _| count_grouped(service, state, command, pipeline);
    let may_share = pipeline.is_waiting() && !pipeline.is_solo && !is_tracked;
    let (schedule, responses) = pipeline.schedule_and_responses();
    let client = Client {
        resp: session.resp,
        is_tracked,
        may_share,
        has_older_peer: service.has_older_peer(),
        schedule,
        last_waiting: &mut session.last_waiting,
    };
    match exec.turn(client, responses) {
        Turn::Group(segment) => match group(service, state, segment, session, budget) {
            Ok(None) => {
                if let Some(exec) = &mut session.exec {
                    exec.overlap(budget.core());
                }
            }
            Ok(Some(next)) => return Handled::Not(next),
            Err(error) => {
                session.exec = None;
                session.refuse(&error, pipeline);
            }
        },
        Turn::Request(index) => {
            let requests = Arc::clone(&exec.requests);
            let (command, args) = requests.get(index);
            let request = Request {
                command,
                args,
                length: 0,
            };
            let handled = run(service, state, request, session, budget, pipeline);
            if !matches!(handled, Ok(Handled::Not(_)))
                && let Some(exec) = &mut session.exec
            {
                exec.advance();
            }
            match handled {
                Ok(handled) => return handled,
                Err(error) => refuse(service, state, args, &error, session, pipeline),
            }
        }
        Turn::Run(commit) => {
            service.begin_span(pipeline, || traced(session, "batch"));
            return Handled::Job(0, commit.job(is_tracked));
        }
        Turn::Job(mut job, requests) => {
            if requests.clone().any(|index| exec.searches_script(index)) {
                job = job.holding(session.scripts.begin_search());
            }
            requests.for_each(|index| count(exec.requests.get(index).0, pipeline));
            session.exec.take_if(|exec| exec.is_done());
            service.begin_span(pipeline, || traced(session, "batch"));
            return Handled::Job(0, job);
        }
        Turn::Replied(messages) => {
            count(exec.answered(), pipeline);
            if let Some(messages) = messages {
                return Handled::Job(0, script::publish_job(messages, None));
            }
        }
        Turn::Done => session.exec = None,
    }
    Handled::Done(0)
}

/// Counts a request that runs in a group.
fn count_grouped<S: KeyService>(
    service: &S,
    state: &S::State,
    command: &Command,
    pipeline: &mut Pipeline<S::Format>,
) {
    if let Some(core) = service.counters().get(service.core_index()) {
        core.protocols.commands[table::position(command)]
            .calls
            .add(1);
    }
    service.with_cluster(state, pipeline, |_, _, _| ());
}

/// Starts the whole transaction, if it uses one key and all its requests are still authorized.
fn exec_on_one_key<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    session: &mut Session,
    budget: &ConnectionBudget,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Option<Handled<Job>> {
    let exec = session.exec.as_ref().filter(|_| !pipeline.is_deep())?;
    let follow_writes = |key: &[u8]| {
        !session.is_tracked()
            && !pipeline.is_solo
            && pipeline.schedule().is_busy_writing(KeyHash::of(key))
    };
    let whole = exec.as_one_key(&session.database, session.resp, budget, follow_writes)?;
    for request in exec.requests.iter() {
        if let Some(next) = authorize(service, state, request, &session.database, session).ok()? {
            return Some(Handled::Not(next));
        }
    }
    for (command, _) in exec.requests.iter() {
        count_grouped(service, state, command, pipeline);
    }
    session.exec = None;
    service.begin_span(pipeline, || traced(session, "batch"));
    let job = whole.begin(budget.core(), pipeline);
    Some(job.map_or(Handled::Done(0), |job| Handled::Job(0, job)))
}

/// Groups a segment of the transaction. Grouped requests are authorized now, because they run
/// before their turn; the policy may have changed since they were queued.
fn group<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    segment: Range<usize>,
    session: &mut Session,
    budget: &ConnectionBudget,
) -> Result<Option<Next<Job>>, Error> {
    let Some(exec) = &session.exec else {
        return Ok(None);
    };
    let mut grouped = Vec::new();
    for index in exec.to_group(segment.clone()) {
        let (request, database) = (exec.requests.get(index), exec.requests.database(index));
        match authorize(service, state, request, database, session) {
            Ok(None) => grouped.push(index),
            Ok(next) => return Ok(next),
            Err(error) if exec.is_watching() => return Err(error.into()),
            // It is refused again in its turn.
            Err(_) => {}
        }
    }
    if let Some(exec) = &mut session.exec {
        exec.group(segment, &grouped, session.resp, budget)?;
    }
    Ok(None)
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
