//! Spans as the SDK has them. [`Subject`] defines their attributes, which follow the semantic
//! conventions for HTTP servers and for databases.

use std::time::{Duration, UNIX_EPOCH};

use opentelemetry::trace::{Link, SpanContext, SpanKind, Status, TraceState};
use opentelemetry::{KeyValue, SpanId};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

use super::{scope, signed};
use crate::telemetry::latency::Operation;
use crate::telemetry::trace::{Protocol, Request, Span, Subject};
use crate::trace_context::Context;

/// What the conventions call a method or an error that has no name of its own.
const OTHER: &str = "_OTHER";

pub fn finished(span: Span) -> SpanData {
    let kind = match &span.subject {
        Subject::Request(_) | Subject::PeerServe { .. } => SpanKind::Server,
        Subject::PeerCall(_) => SpanKind::Client,
        Subject::Background(_) => SpanKind::Internal,
    };
    let mut links = SpanLinks::default();
    let linked = span.links.iter().map(span_context);
    links.links = linked.map(Link::with_context).collect();
    let name = name(&span.subject);
    let error = span
        .failed
        .then(|| text("error.type", &error_type(&span.subject)));
    let mut attributes = attributes(span.subject);
    attributes.extend(error);
    SpanData {
        span_context: span_context(&span.context),
        parent_span_id: span.parent.unwrap_or(SpanId::INVALID),
        parent_span_is_remote: span.parent.is_some() && kind == SpanKind::Server,
        span_kind: kind,
        name: name.into(),
        start_time: UNIX_EPOCH + Duration::from_nanos(span.started_ns),
        end_time: UNIX_EPOCH + Duration::from_nanos(span.ended_ns),
        attributes,
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links,
        status: match span.failed {
            true => Status::error(""),
            false => Status::Unset,
        },
        instrumentation_scope: scope(),
    }
}

fn span_context(context: &Context) -> SpanContext {
    SpanContext::new(
        context.trace,
        context.span,
        context.flags,
        false,
        TraceState::NONE,
    )
}

fn text(key: &'static str, value: &str) -> KeyValue {
    KeyValue::new(key, value.to_owned())
}

fn number(key: &'static str, value: u64) -> KeyValue {
    KeyValue::new(key, signed(value))
}

fn name(subject: &Subject) -> String {
    match subject {
        Subject::Request(Request {
            protocol: Protocol::Http { .. },
            method,
            route,
            ..
        }) => {
            let method = if *method == OTHER { "HTTP" } else { method };
            format!("{method} {route}").trim_end().to_owned()
        }
        Subject::Request(request) => command(request),
        Subject::PeerCall(_) => "peer.call".to_owned(),
        Subject::PeerServe { .. } => "peer.serve".to_owned(),
        Subject::Background(background) => background.name.to_owned(),
    }
}

/// A command in the case that its protocol's documentation uses.
fn command(request: &Request) -> String {
    match request.protocol {
        Protocol::Redis { .. } => request.method.to_ascii_uppercase(),
        _ => request.method.to_owned(),
    }
}

fn error_type(subject: &Subject) -> String {
    match subject {
        Subject::Request(Request {
            error: Some(code), ..
        }) => (*code).to_owned(),
        Subject::Request(request) => request.status.to_string(),
        _ => OTHER.to_owned(),
    }
}

fn attributes(subject: Subject) -> Vec<KeyValue> {
    match subject {
        Subject::Request(request) => of_request(&request),
        Subject::PeerCall(call) => vec![
            text("hypercache.peer", &call.peer),
            text("hypercache.lane", call.lane),
            number("hypercache.operations", call.operations),
            number("hypercache.bytes", call.bytes),
        ],
        Subject::PeerServe {
            bytes,
            answer_bytes,
        } => vec![
            number("hypercache.bytes", bytes),
            number("hypercache.answer_bytes", answer_bytes),
        ],
        Subject::Background(background) => {
            let peer = background.peer.map(|peer| text("hypercache.peer", &peer));
            let mut attributes = Vec::from_iter(peer);
            attributes.push(number("hypercache.core", background.core));
            let counts = background.counts.into_iter();
            attributes.extend(counts.map(|(name, count)| number(name, count)));
            attributes
        }
    }
}

fn of_request(request: &Request) -> Vec<KeyValue> {
    let mut attributes = match request.protocol {
        Protocol::Http { is_encrypted } => of_http(request, is_encrypted),
        Protocol::Redis { database } => of_command(request, "redis", database),
        Protocol::Memcached => of_command(request, "memcached", None),
    };
    attributes.push(text("hypercache.via", request.via.name()));
    let operation = request.operation.map(Operation::name);
    attributes.extend(operation.map(|name| text("hypercache.operation", name)));
    for (name, bytes) in [
        ("hypercache.key_bytes", request.key_bytes),
        ("hypercache.value_bytes", request.value_bytes),
    ] {
        attributes.extend(bytes.map(|bytes| number(name, bytes)));
    }
    attributes
}

fn of_http(request: &Request, is_encrypted: bool) -> Vec<KeyValue> {
    let mut attributes = vec![
        text("http.request.method", request.method),
        text("url.scheme", if is_encrypted { "https" } else { "http" }),
    ];
    if !request.route.is_empty() {
        attributes.push(text("http.route", request.route));
    }
    if request.status > 0 {
        attributes.push(number("http.response.status_code", request.status.into()));
    }
    attributes
}

fn of_command(request: &Request, system: &str, database: Option<u32>) -> Vec<KeyValue> {
    let mut attributes = vec![
        text("db.system.name", system),
        text("db.operation.name", &command(request)),
    ];
    attributes.extend(database.map(|index| text("db.namespace", &index.to_string())));
    attributes.extend(
        request
            .error
            .map(|code| text("db.response.status_code", code)),
    );
    attributes
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::trace::v1 as proto;

    use super::*;

    #[test]
    fn the_links_the_status_and_the_flags_reach_the_wire() {
        let header = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let context = Context::parse(header).unwrap();
        let span = proto::Span::from(finished(Span {
            context,
            parent: Some(context.span),
            links: vec![context],
            started_ns: 1,
            ended_ns: 2,
            subject: Subject::PeerServe {
                bytes: 0,
                answer_bytes: 0,
            },
            failed: true,
        }));
        assert_eq!((span.flags, span.links[0].flags), (0x301, 0x101));
        assert_eq!(span.links[0].span_id, context.span.to_bytes());
        assert_eq!(
            span.status.unwrap().code(),
            proto::status::StatusCode::Error
        );
    }
}
