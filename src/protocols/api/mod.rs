//! The client API over HTTP.
//!
//! [`handle`] turns a routed request into a response, or into a multi-step [`Job`]. It does no I/O
//! and never waits.
//!
//! | file | |
//! |---|---|
//! | [`router`] | the endpoints |
//! | [`key_requests`], [`condition`] | single-key requests to commands; TTL parsing |
//! | [`accept`] | the raw value or its envelope |
//! | [`encoding`] | `Content-Encoding` of requests |
//! | [`render`] | command outcomes to responses |
//! | [`members`] | writes the JSON of items |
//! | [`jobs`] | requests of several steps |
//! | [`batch`], [`batch_body`] | many keys in one request |
//! | [`atomic_batch`] | such a request as one transaction |
//! | [`json`] | reads JSON bodies |
//! | [`invalidate`], [`tags`] | invalidation by tag, prefix and namespace |
//! | [`leases`] | stampede protection |
//! | [`list`] | key listings |
//! | [`scan`], [`transfer`] | all keys, and whole items, for `hypercache copy` |
//! | [`identity`] | the caller's identity |
//! | [`proxy`] | the header by which a proxy skips a starting node |
//! | [`prefetch`] | for speed only |

pub mod accept;
mod atomic_batch;
pub mod batch;
mod batch_body;
pub mod condition;
mod encoding;
pub mod identity;
pub mod invalidate;
mod jobs;
mod json;
pub mod key_requests;
pub mod leases;
pub mod list;
mod members;
pub mod prefetch;
pub mod proxy;
pub mod render;
pub mod router;
pub mod scan;
mod tags;
pub mod transfer;
pub mod user_agent;

pub use render::HttpFormat;
pub use router::Route;
pub use tags::TAG_BYTES_MAX;

use std::borrow::Cow;

use super::{execute, job};
use crate::auth::Scope;
use crate::cluster::Coordinator;
use crate::commands::{Action, Command};
use crate::hash::Placement;
use crate::http::{Head, Status};
use crate::keyspace::batch::Kind;
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::server::owners;
use crate::server::{ApiError, Context, Pipeline, ResponseWriter, checks, http, routes};
use render::Body;
use router::{ENDPOINTS, Operation};

/// The document served at `/v1/openapi.yaml`.
pub const OPENAPI_YAML: &str = include_str!("openapi.yaml");

/// A request of the client API.
pub type Request<'r> = http::Request<'r, Route<'r>>;

/// Whether the route is the liveness probe.
pub fn is_liveness(route: Route<'_>) -> bool {
    matches!(route, Route::Found(endpoint, _) if endpoint.operation == Operation::Liveness)
}

/// Whether a request asks for a lease, which needs the write scope in addition to its route's.
#[inline]
pub fn takes_lease(head: &Head<'_>, route: Route<'_>) -> bool {
    let is_get =
        || matches!(route, Route::Found(endpoint, _) if endpoint.operation == Operation::GetKey);
    head.query.is_some() && is_get() && leases::asks(head)
}

/// The stored key of a valid request on one key.
#[cold]
pub fn stored_key<'r>(request: &Request<'r>) -> Option<Cow<'r, [u8]>> {
    let Route::Found(endpoint, raw_key) = request.route else {
        return None;
    };
    let namespace = match router::in_namespace(request.head.path) {
        _ if !endpoint.operation.is_on_key() => return None,
        None => Namespace::DEFAULT,
        Some((name, _)) => keys::namespace(name).ok()?,
    };
    match key_requests::decode(raw_key).ok()? {
        Cow::Borrowed(key) => keys::stored(&namespace, key).ok(),
        Cow::Owned(key) => Some(keys::stored(&namespace, &key).ok()?.into_owned().into()),
    }
}

/// A request of several steps.
pub type Job = job::Job<HttpFormat>;

/// Responds to a request, or returns a job. The caller must run the job and write its response
/// before handling the connection's next request.
#[inline]
pub fn handle(
    request: Request<'_>,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<HttpFormat>,
    context: &Context<'_>,
) -> Option<Job> {
    let form = request.form;
    match respond(request, cluster, pipeline, context) {
        Ok(job) => job,
        Err(error) => {
            ResponseWriter::new(&mut pipeline.responses, context, form).error(&error);
            None
        }
    }
}

#[inline]
fn respond(
    request: Request<'_>,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<HttpFormat>,
    context: &Context<'_>,
) -> Result<Option<Job>, ApiError> {
    let (operation, raw_key) = checked_route(&request, context)?;
    let namespace = match router::in_namespace(request.head.path) {
        None => &Namespace::DEFAULT,
        Some((name, _)) => &keys::namespace(name)?,
    };
    match operation.is_on_key() {
        true => respond_on_key(
            &request, operation, namespace, raw_key, cluster, pipeline, context,
        ),
        false => respond_otherwise(
            request, operation, namespace, raw_key, cluster, pipeline, context,
        ),
    }
}

/// Runs the checks that all endpoints share. Returns the operation and its encoded key.
#[inline(always)]
fn checked_route<'r>(
    request: &Request<'r>,
    context: &Context<'_>,
) -> Result<(Operation, &'r [u8]), ApiError> {
    let head = request.head;
    let (endpoint, raw_key) =
        routes::endpoint(&ENDPOINTS, request.route).map_err(|error| match head.path {
            b"/" => router::with_way_to_dashboard(error, context.settings.mgmt_addr.port),
            _ => router::with_advice(error, request.route),
        })?;
    endpoint.check_query(head)?;
    let operation = endpoint.operation;
    if operation.writes() {
        router::check_readable(operation, raw_key)?;
        match operation.is_on_key() {
            true => checks::same_site(head)?,
            false => checks::write(head)?,
        }
    }
    Ok((operation, raw_key))
}

/// Turns a request on one key into a command, and executes it.
#[inline(always)]
fn respond_on_key(
    request: &Request<'_>,
    operation: Operation,
    namespace: &Namespace,
    raw_key: &[u8],
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<HttpFormat>,
    context: &Context<'_>,
) -> Result<Option<Job>, ApiError> {
    let (head, caller, now) = (request.head, context.caller, context.now);
    let writes = operation.writes();
    let scope = if writes { Scope::Write } else { Scope::Read };
    let consistency = key_requests::consistency(head, writes, context)?;
    let plain_key = key_requests::decode(raw_key)?;
    keys::check_right(caller, scope, namespace, &plain_key)?;
    let key = &*keys::stored(namespace, &plain_key)?;
    let format = HttpFormat {
        body: Body::Value,
        form: request.form,
        is_conditional: false,
    };
    if key_requests::is_plain_get(operation, head) {
        let command = Command::new(key, Action::Get, consistency);
        execute(&command, format, cluster, pipeline, context);
        return Ok(None);
    }

    let life = key_requests::life(operation, request)?;
    let mut attributes = None;
    key_requests::note_attributes(operation, namespace, request, life, now, &mut attributes)?;
    let (action, mut body) =
        key_requests::action(operation, request, life, attributes.as_ref(), context)?;
    let namespace_ttls = &context.settings.namespace_ttl;
    if !namespace_ttls.is_empty() {
        body = body.with_ttl(|ttl_ms| namespace_ttls.of(key, ttl_ms));
    }
    let mut command = Command::new(key, action, consistency);
    if operation == Operation::GetKey
        && head.query.is_some()
        && let Some(asked) = leases::asked(head.query)?
    {
        keys::check_right(caller, Scope::Write, namespace, &plain_key)?;
        command.action = Action::Lease(asked.ask);
        if asked.wait_ms > 0 && !cluster.has_fresh(&command, &asked.ask, now) {
            let request = leases::Request {
                key: key.into(),
                asked,
                consistency,
            };
            return Ok(Some(jobs::lease(request, HttpFormat { body, ..format })));
        }
    }
    let is_conditional = matches!(command.action, Action::Change(..));
    let format = HttpFormat {
        body,
        is_conditional,
        ..format
    };
    execute(&command, format, cluster, pipeline, context);
    Ok(None)
}

/// Handles all but single-key requests.
#[inline(never)]
fn respond_otherwise(
    request: Request<'_>,
    operation: Operation,
    namespace: &Namespace,
    raw_key: &[u8],
    cluster: &Coordinator,
    pipeline: &mut Pipeline<HttpFormat>,
    context: &Context<'_>,
) -> Result<Option<Job>, ApiError> {
    let (head, form, caller) = (request.head, request.form, context.caller);
    if head.rare.describes_body() {
        key_requests::no_tags(request.raw_head)?;
        if !matches!(operation, Operation::Export | Operation::Import) {
            encoding::check_json(&request)?;
        }
    }
    let (cores, items_max) = (cluster.config().cores, context.settings.batch_limit);
    let kind = match operation {
        Operation::BatchGet => Some(Kind::Get),
        Operation::BatchPut => Some(Kind::Put),
        Operation::BatchDelete => Some(Kind::Delete),
        _ => None,
    };
    if let Some(kind) = kind {
        let consistency = key_requests::consistency(head, operation.writes(), context)?;
        let batch = batch::Request::new(kind, *namespace, request.body.into_owned(), consistency);
        return jobs::batch(batch.of(caller), form, pipeline, context).map(Some);
    }
    let known_caller = || caller.ok_or_else(ApiError::unauthorized);
    let writer = &mut ResponseWriter::new(&mut pipeline.responses, context, form);
    match operation {
        Operation::ListKeys => {
            keys::check_right(caller, Scope::Read, namespace, b"")?;
            let request = list::Request::parse(head.query, *namespace)?;
            // Until it has joined, a node knows neither its peers nor whether its data is current.
            if !context.view.joined() {
                return Err(ApiError::joining());
            }
            return Ok(Some(jobs::list(request, form, cores, context)));
        }
        Operation::Scan => {
            let request = scan::Request::parse(head, caller, context.view)?;
            return Ok(Some(jobs::scan(request, form, cores, context)));
        }
        Operation::Export | Operation::Import => {
            let consistency = key_requests::consistency(head, operation.writes(), context)?;
            let request = match operation {
                Operation::Export => {
                    transfer::Request::export(request.body.into_owned(), consistency, caller)
                }
                _ => transfer::Request::import(head.query, &request.body, consistency, caller)?,
            };
            return Ok(Some(jobs::transfer(request, form, items_max)));
        }
        Operation::Invalidate => {
            let (namespace, names) = invalidate::names(request.body.into_owned(), caller)?;
            return Ok(Some(jobs::invalidate(namespace, names, form)));
        }
        Operation::Owners => {
            let key = key_requests::decode(raw_key)?;
            owners::owners(&keys::stored(&Namespace::DEFAULT, &key)?, writer);
        }
        Operation::Members => owners::members(head, writer),
        Operation::Me => identity::me(known_caller()?, writer),
        Operation::MeCan => identity::can(known_caller()?, head.query, writer)?,
        Operation::OpenApi => {
            writer.respond(Status::Ok, "application/yaml", OPENAPI_YAML.as_bytes(), &[]);
        }
        _ => {
            let config = cluster.config();
            let core = config.core.index().to_string();
            let cores = config.cores.get().to_string();
            let extra: [(&str, &[u8]); 3] = [
                ("X-Cache-Core", core.as_bytes()),
                ("X-Cache-Cores", cores.as_bytes()),
                ("X-Cache-Placement", Placement::chosen().name().as_bytes()),
            ];
            writer.liveness(&extra);
        }
    }
    Ok(None)
}
