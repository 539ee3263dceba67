//! Authorizes one request, and then runs, queues, redirects or refuses it.

use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::connected::ReplyUse;
use crate::namespace::Namespace;
use crate::redis::cluster::{Library, RequestContext};
use crate::redis::commands::{key_events, sentinel, tracking};
use crate::redis::execution::command::Group;
use crate::redis::execution::{Call, Command, Session, answer, order};
use crate::redis::messaging::channels;
use crate::redis::parser::Args;
use crate::redis::reply::Error;
use crate::redis::time::Moment;
use crate::redis::{Job, RedisFormat, login, pushing, table, unsupported};
use crate::requests::Handled;
use crate::server::connection::Next;
use crate::server::{ApiError, Pipeline};
use crate::service::{KeyService, SAMPLED_KEYS_MAX};
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::protocols::Route;
use crate::telemetry::refusals::Refusal;
use crate::telemetry::trace;

/// A request whose command is known.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) command: &'static Command,
    pub(super) args: Args<'a>,
    /// How many bytes of the input it takes.
    pub(super) length: usize,
}

/// Authorizes a request. Returns the step to take before trying again, if there is one.
#[inline(always)]
pub(super) fn authorize<S: KeyService<Format = RedisFormat, Job = Job>>(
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
pub(super) fn traced(session: &Session, name: &'static str) -> trace::Request {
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
pub(super) fn run<S: KeyService<Format = RedisFormat, Job = Job>>(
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

/// Answers and counts a request that does not run.
#[cold]
pub(super) fn refuse<S: KeyService<Format = RedisFormat, Job = Job>>(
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
