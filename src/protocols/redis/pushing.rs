//! What [`messaging`](super::messaging) adds to the handling of a connection's requests. A
//! connection that does not use it never gets here.

use super::commands::pubsub;
use super::execution::command::Run;
use super::execution::{Command, Session, script};
use super::messaging::channels;
use super::parser::{Args, Parsed, Parser};
use super::reply::{Error, Resp, push_array, push_bulk};
use super::{Job, RedisFormat, table};
use crate::auth::{Identity, Scope};
use crate::cluster::pubsub::Messages;
use crate::server::Pipeline;
use crate::server::Responses;
use crate::server::connection::Next;
use crate::service::KeyService;

/// How much of a pipeline joins one batch of messages.
const BATCH_BYTES_MAX: usize = 16 << 10;

/// Puts the queued pushes behind the replies so far. Called between requests, of which `others` came
/// earlier in this pass. Returns the step to take first, if there is one.
#[inline(never)]
pub fn take_pushes<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    session: &mut Session,
    others: usize,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Option<Next<Job>> {
    let may_discover = session.discovers_anonymously();
    let messaging = session.messaging.as_mut()?;
    messaging.tracking.take_if(|it| it.was_refused());
    if let Some(tracking) = &messaging.tracking {
        if others == 0 {
            // Otherwise a write that came just before a read would invalidate it a moment later.
            tracking.catch_up();
        }
        if pipeline.responses.is_empty() && !pipeline.is_waiting() {
            messaging.pushes.note_written();
        }
    }
    if !messaging.pushes.is_empty() {
        if messaging.needs_read_scope() && !(may_discover && messaging.only_discovers()) {
            // The credentials may have expired, or the policy changed, since it subscribed.
            let shown = session.authorization.as_deref();
            let is_within = |caller: &Identity, _| messaging.is_within(caller);
            match service.admit(state, shown, Some(Scope::Read), is_within) {
                Ok(None) => {}
                Ok(next) => return next,
                Err(error) => return Some(Next::Refuse(error)),
            }
        }
        messaging.pushes.take(&mut pipeline.responses);
        if messaging.pushes.take_notice() {
            let out = &mut pipeline.responses.bytes;
            if let Some(routing) = &session.routing {
                messaging.end_moved_subscriptions(routing, session.resp, out);
            } else if let Some(primary) = &mut session.primary {
                messaging.announce_switch(primary, session.resp, out);
            }
        }
    }
    session.messaging.take_if(|messaging| messaging.is_unused());
    None
}

/// The job that tracks what the last request's scripts have read, if that is due.
#[inline(never)]
pub fn track_script_reads(session: &mut Session) -> Option<Job> {
    let tracking = session.tracking_mut().filter(|it| it.has_script_reads())?;
    tracking.track_script_reads()
}

/// Called before a request runs or is queued. Returns whether it has been answered here.
///
/// # Errors
///
/// If the connection's pushes rule the request out.
#[inline(never)]
pub fn intercept(
    command: &Command,
    args: Args<'_>,
    session: &mut Session,
    responses: &mut Responses,
) -> Result<bool, Error> {
    let Some(messaging) = session.messaging.as_ref().filter(|it| !it.is_unused()) else {
        return Ok(false);
    };
    // RESP2 cannot tell a push from a reply.
    let is_restricted = session.resp == Resp::V2 && messaging.is_subscribed();
    match command.name {
        "ping" if is_restricted && args.len() <= 2 => {
            push_array(&mut responses.bytes, 2);
            push_bulk(&mut responses.bytes, b"pong");
            push_bulk(&mut responses.bytes, args.get(1));
            Ok(true)
        }
        name if is_restricted
            && !name.ends_with("subscribe")
            && !matches!(name, "ping" | "quit" | "reset") =>
        {
            Err(Error::new(format!(
                "Can't execute '{name}': a subscribed RESP2 connection may only subscribe, unsubscribe, PING, QUIT and RESET"
            )))
        }
        "hello" if args.get(1) == b"2" => Err(Error::new(
            "a connection that gets pushes cannot change to RESP2; send RESET first",
        )),
        _ => {
            track(command, args, session, &mut responses.bytes);
            Ok(false)
        }
    }
}

/// Tells the connection's tracking of the keys that a request is about to use. A transaction's keys
/// are all recorded at its EXEC, because its commands may run ahead of their turn.
fn track(command: &Command, args: Args<'_>, session: &mut Session, out: &mut Vec<u8>) {
    let tracking = session
        .messaging
        .as_mut()
        .and_then(|it| it.tracking.as_mut());
    let Some(tracking) = tracking.filter(|_| session.exec.is_none()) else {
        return;
    };
    match (command.name, &session.queue) {
        ("exec", Some(queue)) => {
            let requests = (0..queue.requests.count()).map(move |index| {
                let (command, args) = queue.requests.get(index);
                (command, args, *queue.requests.database(index))
            });
            tracking.begin();
            // With CLIENT CACHING among them, some reads may be tracked.
            tracking.is_tracked |= requests
                .clone()
                .any(|(command, ..)| command.name == "client");
            // Writes come first, so that a key that is also read stays tracked. None is certain.
            for (command, args, database) in requests.clone().filter(|it| it.0.writes()) {
                keys_of(command, args)
                    .for_each(|key| tracking.will_write(&database, key, false, out));
            }
            for (command, args, database) in requests.filter(|it| is_tracked(it.0)) {
                keys_of(command, args).for_each(|key| tracking.will_read(&database, key));
            }
        }
        ("discard", _) => tracking.begin(),
        ("multi" | "client", _) | (_, Some(_)) => {}
        (_, None) => {
            tracking.begin();
            let is_certain = always_writes(command, args);
            for key in keys_of(command, args) {
                if command.writes() {
                    tracking.will_write(&session.database, key, is_certain, out);
                }
                match command.run {
                    _ if !command.writes() => tracking.will_read(&session.database, key),
                    Run::Script(_) => tracking.suspend(&session.database, key),
                    _ => {}
                }
            }
        }
    }
}

/// Whether a client may cache the reply. What a script reads is not known before it has run.
fn is_tracked(command: &Command) -> bool {
    !command.writes() || matches!(command.run, Run::Script(_))
}

/// Every key that a request may use. One on the whole database has an empty key.
fn keys_of<'a>(command: &Command, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let is_script = matches!(command.run, Run::Script(_));
    let declared = is_script
        .then(|| script::declared_keys(args).ok())
        .flatten();
    let declared = declared.into_iter().flat_map(|keys| keys.from(1));
    command.concerns(args).chain(declared)
}

/// Whether a request that succeeds leaves none of its keys as a client may have cached it.
fn always_writes(command: &Command, args: Args<'_>) -> bool {
    let is_condition = |option: &[u8]| {
        let mut conditions = ["nx", "xx", "ifeq", "ifne"].into_iter();
        conditions.any(|condition| option.eq_ignore_ascii_case(condition.as_bytes()))
    };
    match command.name {
        "set" => !args.from(3).any(is_condition),
        "setex" | "psetex" | "mset" | "getset" | "append" | "del" | "unlink" | "getdel" => true,
        "incr" | "incrby" | "incrbyfloat" | "decr" | "decrby" => true,
        "hset" | "hmset" | "hincrby" | "lpush" | "rpush" => true,
        _ => false,
    }
}

/// Joins a PUBLISH and those at the start of `rest` in one job, so that a pipeline of them takes one
/// round trip to other cores and nodes. Also returns the length of the others. Stops at anything
/// irregular, which is then handled on its own.
#[inline(never)]
pub fn gather<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    session: &mut Session,
    (first, args): (&Command, Args<'_>),
    rest: &[u8],
) -> Option<(Job, usize)> {
    let rest = &rest[..rest.len().min(BATCH_BYTES_MAX)];
    if rest.is_empty() || !first.publishes() || args.size() > BATCH_BYTES_MAX {
        return None;
    }
    // The first request was authorized just now, so this only finds out who has partial scopes.
    let mut restricted = None;
    let note = |caller: &Identity, _| restricted.replace(caller.clone()).is_none();
    let shown = session.authorization.as_deref();
    let Ok(None) = service.admit(state, shown, Some(Scope::Write), note) else {
        return None;
    };
    let counters = service.counters().get(service.core_index());
    let mut messages = Messages::default();
    messages.push(channels::message(first.name, args).ok()?);
    let (mut parser, mut taken) = (Parser::default(), 0);
    while taken < rest.len()
        && let Ok(Parsed::Whole(length)) = parser.parse(&rest[taken..], BATCH_BYTES_MAX)
        && let args = parser.args(&rest[taken..])
        && args.len() == 3
        && let Ok(command) = table::find(args.get(0))
        && command.publishes()
        && let Ok(message) = channels::message(command.name, args)
        && (restricted.as_ref()).is_none_or(|it| channels::may_publish(it, message.channel))
    {
        messages.push(message);
        taken += length;
        session.commands += 1;
        if let Some(counters) = counters {
            counters.requests.add(1);
            (counters.protocols.commands[table::position(command)].calls).add(1);
        }
    }
    Some((pubsub::publish_all(messages, session), taken))
}
