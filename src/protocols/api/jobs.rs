//! The HTTP requests of several steps.

use std::sync::Arc;

use serde::Serialize;

use super::{HttpFormat, Job, batch, leases, list, scan, transfer};
use crate::clock::UnixMs;
use crate::commands::schedule::{Access, Footprint, Order};
use crate::commands::{Fanout, Outcome, Via};
use crate::hash::CoreCount;
use crate::http::Status;
use crate::job::{self, Awaited, IfOverBudget};
use crate::joint_reads;
use crate::keyspace::batch::Kind;
use crate::keyspace::scan::{Matches, Request as ScanRequest};
use crate::namespace::Namespace;
use crate::server::http::Form;
use crate::server::pipeline::Format;
use crate::server::{ApiError, Context, Pipeline, ResponseWriter};
use crate::store::{NAME_BYTES_MAX, Name};
use crate::telemetry::latency::Operation;

type Steps<'a> = job::Steps<'a, HttpFormat>;

/// A larger batch runs alone. It takes longer to send than a round trip does.
const PARSED_BYTES_MAX: usize = 256 << 10;

/// Writes the response as of `now`.
fn respond(
    steps: &mut Steps<'_>,
    form: Form,
    now: UnixMs,
    write: impl FnOnce(&Fanout, &mut ResponseWriter<'_>),
) {
    let (pipeline, context) = (&mut *steps.pipeline, steps.core.context());
    let context = Context { now, ..context };
    let mut writer = ResponseWriter::new(&mut pipeline.responses, &context, form);
    write(&pipeline.fanout, &mut writer);
}

/// Rejects a body before any of its commands has run.
fn refuse(steps: &mut Steps<'_>, form: Form, now: UnixMs, error: &ApiError) {
    steps.operation = None;
    respond(steps, form, now, |_, writer| writer.error(error));
}

/// A batch names its keys if its body is small enough to be parsed before its memory is counted.
///
/// # Errors
///
/// If such a body is malformed.
pub fn batch(
    mut request: batch::Request,
    form: Form,
    pipeline: &mut Pipeline<HttpFormat>,
    context: &Context<'_>,
) -> Result<Job, ApiError> {
    let items_max = context.settings.batch_limit;
    let (operation, weight) = (request.kind.operation(), request.weight(items_max));
    let order = match request.kind {
        Kind::Get => Order::Exclusive,
        Kind::Put => Order::Plain,
        Kind::Delete => Order::Deletion,
    };
    let (mut parsed, mut footprint) = (None, None);
    if request.body_bytes() <= PARSED_BYTES_MAX {
        let fanout = &mut pipeline.fanout;
        fanout.reset();
        parsed = Some(request.ask(fanout, items_max, context.now)?);
        let access = match fanout.only_reads() {
            true => Access::Read,
            false => Access::Write,
        };
        footprint = Some(Footprint::Keys(fanout.hashes().collect(), access));
    }
    let is_conditional = request.is_atomic && pipeline.fanout.has_change();
    let takes_turn = is_conditional || order != Order::Exclusive && context.view.has_older_member();
    let job = Job::new(operation, weight, async move |steps| {
        let now = steps.core.context().now;
        let ask = || request.ask(steps.fanout(), items_max, now);
        let entries = match parsed.map_or_else(ask, Ok) {
            Ok(entries) => entries,
            Err(error) => return refuse(steps, form, now, &error),
        };
        if request.is_atomic {
            // Boxed, or every batch would pay for its size.
            return Box::pin(atomic_batch(&request, &entries, (form, now), steps)).await;
        }
        match request.kind {
            Kind::Get => joint_reads::run(request.consistency, steps).await,
            Kind::Put | Kind::Delete => steps.run(IfOverBudget::Retry).await,
        }
        respond(steps, form, now, |fanout, writer| {
            request.respond(&entries, weight, fanout, writer);
        });
    });
    let job = job.naming(footprint).ordered(order);
    Ok(if takes_turn { job.in_turn() } else { job })
}

async fn atomic_batch(
    request: &batch::Request,
    entries: &[batch::Entry],
    (form, now): (Form, UnixMs),
    steps: &mut Steps<'_>,
) {
    let batch = match batch::as_one(entries, &steps.pipeline.fanout) {
        Ok(batch) => Arc::new(batch),
        Err(error) => return refuse(steps, form, now, &error),
    };
    let committed = batch.commit(steps).await;
    respond(steps, form, now, |_, writer| match committed {
        Ok(()) => request.respond_to_atomic(entries, &batch, writer),
        Err(error) => writer.error(&error),
    });
}

/// An export or an import.
pub fn transfer(mut request: transfer::Request, form: Form, items_max: usize) -> Job {
    let (operation, weight) = (request.operation(), request.weight(items_max));
    Job::new(operation, weight, async move |steps| {
        let now = steps.core.context().now;
        let entries = match request.ask(steps.fanout(), items_max, now) {
            Ok(entries) => entries,
            Err(error) => return refuse(steps, form, now, &error),
        };
        steps.run(IfOverBudget::Retry).await;
        // The time is read again: the wait for other nodes must not lengthen the exported TTLs.
        let now = steps.core.context().now;
        respond(steps, form, now, |fanout, writer| {
            request.respond(entries, weight, fanout, writer);
        });
    })
}

pub fn list(request: list::Request, form: Form, cores: CoreCount, context: &Context<'_>) -> Job {
    let scan = request.scan.clone();
    listing(
        scan,
        form,
        cores,
        context,
        move |matches, silent, writer| {
            request.respond(matches, silent, writer);
        },
    )
}

pub fn scan(request: scan::Request, form: Form, cores: CoreCount, context: &Context<'_>) -> Job {
    let scan = request.scan.clone();
    listing(
        scan,
        form,
        cores,
        context,
        move |matches, silent, writer| {
            request.respond(matches, &silent, writer);
        },
    )
}

/// Has all cores and nodes scan their keys. `write` also gets the nodes that did not answer.
fn listing(
    scan: ScanRequest,
    form: Form,
    cores: CoreCount,
    context: &Context<'_>,
    write: impl FnOnce(Matches, Vec<String>, &mut ResponseWriter<'_>) + 'static,
) -> Job {
    let weight = scan.weight(context.settings);
    Job::new(Operation::List, weight, async move |steps| {
        let now = steps.core.context().now;
        let (matches, silent) = steps.list(&scan, Awaited::All).await;
        steps.via = match (steps.core.context().view.solo(), cores) {
            (false, _) => Via::Forwarded,
            (true, CoreCount::ONE) => Via::Local,
            (true, _) => Via::Remote,
        };
        respond(steps, form, now, |_, writer| write(matches, silent, writer));
    })
}

#[derive(Serialize)]
struct InvalidateResponse {
    everywhere: bool,
    invalidated: bool,
    version: u64,
}

/// Invalidates these tags, prefixes or namespaces on all nodes.
pub fn invalidate(namespace: Namespace, names: Vec<Name>, form: Form) -> Job {
    let weight = names.len() * NAME_BYTES_MAX;
    Job::new(Operation::BatchDelete, weight, async move |steps| {
        let now = steps.core.context().now;
        let invalidated = steps.core.invalidate(namespace, names).await;
        if !steps.core.context().view.solo() {
            steps.via = Via::Forwarded;
        }
        respond(steps, form, now, |_, writer| match invalidated {
            Ok((version, everywhere)) => {
                let body = InvalidateResponse {
                    everywhere,
                    invalidated: true,
                    version: version.get(),
                };
                writer.json(Status::Ok, &body);
            }
            Err(not_cleared) => writer.error(&not_cleared.into()),
        });
    })
}

/// Answers a read once there is a value, or this client is to compute it, or its time to wait is
/// over.
#[cold]
pub fn lease(request: leases::Request, format: HttpFormat) -> Job {
    let footprint = Footprint::Keys(vec![request.command().hash], Access::Read);
    Job::new(Operation::Get, request.key.len(), async move |steps| {
        let now = steps.core.context().now;
        let until = UnixMs(now.0.saturating_add(request.asked.wait_ms));
        let (hash, mut waited) = (request.command().hash, false);
        let asked = loop {
            let asked = steps.fanout().ask(request.command());
            steps.run(IfOverBudget::Fail).await;
            let waits = match steps.outcome(asked) {
                Outcome::Found(_) if waited => {
                    // Other requests that wait for the value need not ask one by one.
                    steps.core.wake_waiting(hash);
                    false
                }
                Outcome::Due { lease, found } => lease.is_none() && found.is_none(),
                _ => false,
            };
            let waits = waits && steps.core.context().now < until;
            if !waits || !steps.core.wait_for_value(hash, until, waited).await {
                break asked;
            }
            waited = true;
        };
        let outcome = job::outcome(&steps.pipeline.fanout, asked);
        let responses = &mut steps.pipeline.responses;
        format.write(&request.key, outcome, responses, &steps.core.context());
    })
    .naming(Some(footprint))
}
