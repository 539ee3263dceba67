//! The memcached text, meta and binary protocols. A connection's first byte says whether it is
//! binary.
//!
//! ```text
//!  line ─► admit ─► value ─┬─► command ─► response
//!                          └─► job: read, decide, write ─► response
//! ```
//!
//! | file | |
//! |---|---|
//! | [`parse`], [`flags`], [`numbers`] | request parsing |
//! | [`binary`] | packets of the binary protocol, and SASL |
//! | [`request`] | parsed requests |
//! | [`table`] | maps a request to a command or a job |
//! | [`render`], [`style`] | outcomes of commands, as responses |
//! | [`revise`] | updates that return item data |
//! | [`cas`] | CAS values, which a `touch` leaves unchanged |
//! | [`stats`] | the `stats` command |
//! | [`dump`] | key listings |
//! | [`prefetch`] | for speed only |
//!
//! Each key of a `get` is a separate command, and together they are a joint read. A `get` that is too large for that is
//! answered in parts, like a pipeline, so its memory use does not grow with the number of keys.
//!
//! When a well-formed request is rejected, its value is read and discarded, and the connection
//! stays usable. If a malformed request leaves the framing ambiguous, the connection is closed, so
//! that a value is never parsed as commands.

pub mod binary;
mod cas;
pub mod dump;
pub mod flags;
mod numbers;
pub mod parse;
pub mod prefetch;
pub mod render;
pub mod request;
pub mod revise;
pub mod stats;
pub mod style;
pub mod table;

use std::rc::Rc;

use super::connected::{Profile, ReplyUse};
use super::joint_reads;
use super::requests::{Handled, KeyProtocol};
use super::service::KeyService;
use super::{ClientProtocol, counted, execute, job, write_level};
use crate::auth::{Identity, Scope, credentials};
use crate::budget::ConnectionBudget;
use crate::cluster::Coordinator;
use crate::commands::Command;
use crate::http::Status;
use crate::namespace::Namespace;
use crate::server::connection::{Limits, Next};
use crate::server::{ApiError, Context, Pipeline};
use crate::store::{NewAttributes, PREFETCHED_MAX};
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::latency::Operation;
use crate::telemetry::protocols::{Event, MemcachedResult};
use crate::telemetry::trace;
use crate::update::queued::Queued;
use binary::{Binary, REQUEST_MAGIC, sasl};
use dump::Dump;
use parse::{LINE_BYTES_MAX, Parser, Unparsed};
pub use render::MemcachedFormat;
use request::{KeyRequest, Other, Parsed, Request, VALUE_END};
use style::{Style, error_line, push_line};
use table::Work;

/// The response to a connection over the node's limit.
pub const TOO_MANY_CONNECTIONS: &[u8] = b"ERROR Too many open connections\r\n";

/// A request that takes more than one command.
pub type Job = job::Job<MemcachedFormat>;

/// The protocol state of one connection.
#[derive(Debug)]
pub struct Connection {
    /// Longer values are discarded instead of buffered.
    value_bytes_max: u64,
    parser: Parser,
    /// The client's credentials, as an HTTP `Authorization` value.
    authorization: Option<Box<[u8]>>,
    has_used_noreply: bool,
    /// `None` until the first byte has arrived.
    is_binary: Option<bool>,
    /// The reply options of the latest binary request.
    last_binary: Binary,
    /// The listing that the first request of the input has begun.
    dump: Option<Dump>,
    profile: Rc<Profile>,
}

impl<S: KeyService<Format = MemcachedFormat, Job = Job>> KeyProtocol<S> for Connection {
    const PROTOCOL: ClientProtocol = ClientProtocol::Memcached;

    #[inline]
    fn handle(
        &mut self,
        received: &[u8],
        others: usize,
        service: &S,
        state: &S::State,
        budget: &ConnectionBudget,
        pipeline: &mut Pipeline<MemcachedFormat>,
    ) -> Handled<Job> {
        let starts_binary = || received.first() == Some(&REQUEST_MAGIC);
        let is_binary = *self.is_binary.get_or_insert_with(starts_binary);
        let parsed = if is_binary {
            self.last_binary = binary::parse::reply(received);
            match binary::parse::parse(received) {
                Ok(parsed) => parsed,
                Err(why) => {
                    let reply = self.last_binary;
                    return binary::connection::unparsed(why, reply, received.len(), pipeline);
                }
            }
        } else {
            match self.parser.parse(received) {
                Ok(parsed) => parsed,
                Err(why) => return self.unparsed(why, received, service, state, pipeline),
            }
        };
        service.begin_span(pipeline, || {
            let command = match is_binary {
                true => binary::parse::command(received),
                false => self.parser.command(received),
            };
            trace::Request::new(trace::Protocol::Memcached, command)
        });
        // Authorize first, so that an unauthorized client cannot make the node buffer a value.
        let shown = self.authorization.as_deref();
        let is_within = |caller: &Identity, scope| parsed.is_within(caller, scope);
        let mut admitted = service.admit(state, shown, parsed.scope(), is_within);
        if parsed.reads_too() && matches!(admitted, Ok(None)) {
            admitted = service.admit(state, shown, Some(Scope::Read), is_within);
        }
        match admitted {
            Ok(None) => {}
            Ok(Some(next)) => return Handled::Not(next),
            Err(error) if is_binary => {
                return binary::connection::denied(&error, self.last_binary, &parsed, pipeline);
            }
            Err(error) => {
                pipeline.abandon_joint_read();
                return self.denied(service, state, &error, &parsed, received, pipeline);
            }
        }
        let whole = parsed.whole();
        let value = match parsed.value_bytes() {
            None => Some(&[][..]),
            Some(bytes) if bytes as u64 > self.value_bytes_max => None,
            Some(_) => match received.get(parsed.len..whole) {
                None => return Handled::Part(whole),
                Some(value) => match value.strip_suffix(parsed.value_end()) {
                    None => {
                        let lost = Unparsed::Lost("CLIENT_ERROR bad data chunk");
                        return self.unparsed(lost, received, service, state, pipeline);
                    }
                    value => value,
                },
            },
        };
        if others.is_multiple_of(PREFETCHED_MAX) {
            let behind = received.get(whole..).unwrap_or_default();
            if is_binary {
                service.prefetch_keys(binary::parse::keys(behind), pipeline);
            } else {
                service.prefetch_keys(prefetch::keys(behind, parsed.rest.is_some()), pipeline);
            }
        }
        let job = match &parsed.request {
            Request::Key(request) => {
                count(&parsed.request, service, pipeline);
                if self.parser.begins_joint_read(&parsed) {
                    pipeline.begin_joint_read();
                }
                if let Some(uses) = service.samples_keys() {
                    count_key(request, service, state, uses);
                }
                service.with_cluster(state, pipeline, |cluster, pipeline, context| {
                    run(request, value, budget, cluster, pipeline, context)
                })
            }
            Request::Other {
                other: Other::Dump(request),
                ..
            } => {
                let dump = self.dump.get_or_insert_with(|| {
                    count(&parsed.request, service, pipeline);
                    service.with_cluster(state, pipeline, |_, _, _| Dump::new(*request))
                });
                if let Some(part) = dump.next_part() {
                    return Handled::Job(0, part);
                }
                self.dump = None;
                None
            }
            Request::Other { other, style } => {
                count(&parsed.request, service, pipeline);
                service.with_cluster(state, pipeline, |_, pipeline, context| {
                    respond(*other, *style, service, pipeline, context);
                    (*other == Other::FlushAll).then(|| flush(*style))
                })
            }
            Request::LogIn { mechanism, message } => {
                let out = &mut pipeline.responses.bytes;
                let handled = self.log_in_by_sasl((mechanism, message), whole, service, state, out);
                if matches!(handled, Handled::Done(_)) {
                    count(&parsed.request, service, pipeline);
                    if self.authorization.is_none() {
                        pipeline.responses.events.fail();
                    }
                }
                return handled;
            }
        };
        self.has_used_noreply |= parsed.request.wants_no_reply();
        self.profile.note_reply_use(parsed.request.reply_use());
        self.parser.go_on(parsed.rest);
        match job {
            None => Handled::Done(whole),
            Some(job) => Handled::Job(whole, job),
        }
    }

    /// A client that expects no replies does not notice a close, and would write on in vain. One
    /// whose last request was quiet has yet to send the end of its batch.
    fn must_stay_open(&self) -> bool {
        self.has_used_noreply || self.last_binary.is_quiet
    }

    fn writes_in_vain(&self, received: &[u8]) -> bool {
        let next = match self.is_binary {
            _ if self.profile.reply_use() != ReplyUse::Alternates || received.is_empty() => None,
            Some(true) => binary::parse::parse(received).ok(),
            _ => self.parser.parse(received).ok(),
        };
        next.is_some_and(|it| it.request.reply_use() == ReplyUse::Declines)
    }

    fn write_error(&self, error: &ApiError, out: &mut Vec<u8>) {
        let style = match self.is_binary {
            Some(true) => Style::Binary(self.last_binary),
            _ => Style::text(false),
        };
        style.push_error(error, out);
    }

    fn held(&self) -> usize {
        self.authorization.as_ref().map_or(0, |shown| shown.len())
            + self.dump.as_ref().map_or(0, Dump::held)
    }
}

impl Connection {
    pub fn new(limits: &Limits) -> Self {
        let value_bytes_max = limits.request.body_bytes_max;
        Self {
            value_bytes_max,
            parser: Parser::new(value_bytes_max as usize),
            authorization: None,
            has_used_noreply: false,
            is_binary: None,
            last_binary: Binary::default(),
            dump: None,
            profile: Rc::default(),
        }
    }

    /// Shows the connection to its core's register through `profile`.
    #[must_use]
    pub fn known_as(self, profile: Rc<Profile>) -> Self {
        Self { profile, ..self }
    }

    /// Keeps credentials for later requests if they are valid. Returns as [`KeyService::admit`].
    fn log_in<S: KeyService<Job = Job>>(
        &mut self,
        shown: Vec<u8>,
        service: &S,
        state: &S::State,
    ) -> Result<Option<Next<Job>>, ApiError> {
        match service.admit(state, Some(&shown), Some(Scope::Read), |_, _| true) {
            Ok(Some(next)) => Ok(Some(next)),
            // 403 still logs in: the credentials are valid and only lack the read scope.
            Err(error) if error.status != Status::Forbidden => Err(error),
            _ => {
                self.authorization = Some(shown.into());
                Ok(None)
            }
        }
    }

    /// Reports a parse error, or waits for the rest of an incomplete line.
    #[cold]
    fn unparsed<S: KeyService<Format = MemcachedFormat, Job = Job>>(
        &mut self,
        why: Unparsed,
        received: &[u8],
        service: &S,
        state: &S::State,
        pipeline: &mut Pipeline<MemcachedFormat>,
    ) -> Handled<Job> {
        pipeline.abandon_joint_read();
        let received_bytes = received.len();
        let is_long = match why {
            Unparsed::Long(_) => true,
            // It would have been long, had it arrived in pieces.
            Unparsed::Refused(..) => {
                (received.get(..LINE_BYTES_MAX)).is_some_and(|line| !line.contains(&b'\n'))
            }
            Unparsed::Incomplete | Unparsed::Lost(_) => false,
        };
        // An unauthorized client must not make the node buffer a long list of keys.
        if is_long {
            let scope = match received.starts_with(b"gat") {
                true => Scope::Write,
                false => Scope::Read,
            };
            let shown = self.authorization.as_deref();
            match service.admit(state, shown, Some(scope), |_, _| true) {
                Ok(None) => {}
                Ok(Some(next)) => return Handled::Not(next),
                Err(error) => {
                    pipeline.closes = true;
                    pipeline
                        .responses
                        .events
                        .refuse(CommandIndex::OTHER_MEMCACHED);
                    push_line(&mut pipeline.responses.bytes, &error_line(&error));
                    return Handled::Done(received_bytes);
                }
            }
        }
        let (error, len) = match why {
            Unparsed::Incomplete | Unparsed::Long(None) => {
                self.parser.wait(received_bytes);
                return Handled::Part(received_bytes + 1);
            }
            Unparsed::Refused(error, len) => (error, len),
            Unparsed::Lost(error) | Unparsed::Long(Some(error)) => {
                pipeline.closes = true;
                (error, received_bytes)
            }
        };
        pipeline
            .responses
            .events
            .refuse(CommandIndex::OTHER_MEMCACHED);
        if !error.is_empty() {
            push_line(&mut pipeline.responses.bytes, error);
        }
        self.parser.go_on(None);
        Handled::Done(len)
    }

    /// Rejects a request, unless it is a login. As in memcached, a client logs in with a `set` of
    /// any key to "user password".
    #[cold]
    fn denied<S: KeyService<Format = MemcachedFormat, Job = Job>>(
        &mut self,
        service: &S,
        state: &S::State,
        error: &ApiError,
        parsed: &Parsed<'_>,
        received: &[u8],
        pipeline: &mut Pipeline<MemcachedFormat>,
    ) -> Handled<Job> {
        let whole = parsed.whole();
        // Clients skip an error line in a listing, and would wait for `END` for ever.
        pipeline.closes |= matches!(
            parsed.request,
            Request::Other {
                other: Other::Dump(_),
                ..
            }
        );
        let mut reply = error_line(error);
        if error.status == Status::Unauthorized && parsed.may_log_in() {
            let Some(value) = received.get(parsed.len..whole) else {
                return Handled::Part(whole);
            };
            reply = match self.log_in(shown_by(value), service, state) {
                Ok(None) => "STORED".to_owned(),
                Ok(Some(next)) => return Handled::Not(next),
                Err(error) => error_line(&error),
            };
        }
        if reply != "STORED" {
            let command = counted::of_memcached(&parsed.request);
            pipeline.responses.events.refuse(command);
            if error.status == Status::Unauthorized && self.authorization.is_some() {
                pipeline.closes |= service.refuse_lapsed_login(state);
            }
        }
        if !parsed.request.wants_no_reply() {
            push_line(&mut pipeline.responses.bytes, &reply);
        }
        // Rejecting one key rejects the rest of its line.
        let rest = &received[received.len().min(whole)..];
        let rest = parsed.rest.and_then(|_| memchr::memchr(b'\n', rest));
        self.parser.go_on(None);
        let whole = whole + rest.map_or(0, |end| end + 1);
        // Close on a long line, as `unparsed` does when the line arrives in pieces.
        pipeline.closes |= rest.is_some() && whole > LINE_BYTES_MAX;
        Handled::Done(whole)
    }
}

/// Counts a request that runs.
#[inline]
fn count(
    request: &Request<'_>,
    service: &impl KeyService,
    pipeline: &mut Pipeline<MemcachedFormat>,
) {
    if let Some(core) = service.counters().get(service.core_index()) {
        let events = &mut pipeline.responses.events;
        core.protocols.begin(counted::of_memcached(request), events);
    }
}

#[cold]
fn count_key<S: KeyService>(request: &KeyRequest<'_>, service: &S, state: &S::State, uses: u64) {
    if let Some(key) = request.decoded_key() {
        service.count_key(state, &Namespace::DEFAULT.stored(&key), uses);
    }
}

/// Converts "user password" to an HTTP `Authorization` value. A single word is a bearer token.
fn shown_by(value: &[u8]) -> Vec<u8> {
    let value = value.strip_suffix(VALUE_END).unwrap_or(value);
    match value.iter().position(|&byte| byte == b' ') {
        None => credentials::field(None, value),
        Some(end) => credentials::field(Some(&value[..end]), &value[end + 1..]),
    }
}

/// Runs a single-key request, or returns a job. `value` is `None` if it was too large to receive.
#[inline]
pub fn run(
    request: &KeyRequest<'_>,
    value: Option<&[u8]>,
    budget: &ConnectionBudget,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<MemcachedFormat>,
    context: &Context<'_>,
) -> Option<Job> {
    let settings = context.settings;
    let value = value.filter(|value| value.len() as u64 <= settings.value_limit.0);
    let Some(key) = request.decoded_key() else {
        let error = "CLIENT_ERROR error decoding key";
        pipeline.responses.events.fail();
        push_line(&mut pipeline.responses.bytes, error);
        return None;
    };
    let key = Namespace::DEFAULT.stored(&key);
    // Zero flags need no attributes.
    let attributes = (request.client_flags != 0)
        .then(|| NewAttributes::default().with_client_flags(request.client_flags));
    pipeline.deletes = request.exptime.is_some_and(|it| it < 0);
    match table::work(request, value, attributes.as_ref(), context) {
        Work::Command(action, format) => {
            let listener = settings.memcached_consistency;
            let consistency = match action.reads() {
                true => context.read_level(listener),
                false => write_level(listener, context),
            };
            let command = Command::new(&key, action, consistency);
            execute(&command, format, cluster, pipeline, context);
            pipeline.note_joint_key(command.hash, &key);
            if let Some(style) = format.style.before_last() {
                let again =
                    joint_reads::again([MemcachedFormat { style, ..format }, format], consistency);
                pipeline.end_joint_read(context.now, again);
            }
        }
        Work::Revise(revise) => {
            let queued = Queued {
                key: &key,
                weight: 0,
                order: pipeline.order(),
                format: MemcachedFormat {
                    verb: request::Verb::Touch,
                    ..revise.format
                },
                request: revise.into(),
            };
            return queued.enqueue(Some((cluster, context)), budget.core(), pipeline);
        }
    }
    None
}

/// `flush_all`: clears the default namespace, which is shared with HTTP and Redis database 0.
#[cold]
fn flush(style: Style) -> Job {
    Job::new(Operation::Delete, 0, async move |steps| {
        let cleared = steps.core.clear(Some(Namespace::DEFAULT)).await;
        let out = &mut steps.pipeline.responses.bytes;
        match cleared {
            Ok(_) => style.push_success("OK", b"", out),
            Err(why) => {
                style.push_error(&ApiError::unavailable(why.to_string()), out);
                steps.pipeline.responses.events.fail();
            }
        }
    })
}

/// Responds to a request without a key.
#[cold]
fn respond(
    other: Other<'_>,
    style: Style,
    service: &impl KeyService,
    pipeline: &mut Pipeline<MemcachedFormat>,
    context: &Context<'_>,
) {
    let out = &mut pipeline.responses.bytes;
    match other {
        Other::Noop => style.push_success("MN", b"", out),
        Other::Version => {
            let line = format!("VERSION {}", stats::VERSION);
            style.push_success(&line, stats::VERSION.as_bytes(), out);
        }
        // Ignored: `HYPERCACHE_LOG_LEVEL` sets the log level.
        Other::Verbosity => style.push_success("OK", b"", out),
        // `flush` writes the reply.
        Other::FlushAll => pipeline
            .responses
            .events
            .add(Event::memcached(MemcachedResult::Flush)),
        Other::Stats(of) => stats::write(of, style, service, context, out),
        // Its jobs write the reply.
        Other::Dump(_) => {}
        Other::Mechanisms => style.push_success("", sasl::MECHANISMS, out),
        Other::Quit => {
            if let Style::Binary(binary) = style {
                binary.succeed(0, b"", out);
            }
            pipeline.closes = true;
        }
    }
}
