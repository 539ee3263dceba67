//! Encodes spans for OTLP. [`Subject`] defines their attributes.

use super::protobuf::{Message, message};
use super::{number, text};
use crate::telemetry::latency::Operation;
use crate::telemetry::trace::{Request, Span, Subject};
use crate::trace_context::Context;

/// It is known whether the parent is in another process, and it is.
const PARENT_IS_KNOWN: u32 = 0x100;
const PARENT_IS_REMOTE: u32 = 0x200;

const KIND_INTERNAL: u64 = 1;
const KIND_SERVER: u64 = 2;
const KIND_CLIENT: u64 = 3;

const STATUS_ERROR: u64 = 2;

/// A `Span` of `trace.proto`.
pub fn encode(span: Span) -> Message {
    let (kind, remote) = match &span.subject {
        Subject::Request(_) | Subject::PeerServe { .. } => (KIND_SERVER, PARENT_IS_REMOTE),
        Subject::PeerCall(_) => (KIND_CLIENT, 0),
        Subject::Background(_) => (KIND_INTERNAL, 0),
    };
    let remote = span.parent.map_or(0, |_| remote);
    let link = |context| ids(context).fixed32(6, flags(context));
    ids(&span.context)
        .each(4, span.parent.map(|parent| parent.to_bytes()))
        .bytes(5, name(&span.subject))
        .varint(6, kind)
        .fixed64(7, span.started_ns)
        .fixed64(8, span.ended_ns)
        .each(9, attributes(span.subject))
        .each(13, span.links.iter().map(link))
        .each(15, span.failed.then(|| message().varint(3, STATUS_ERROR)))
        .fixed32(16, flags(&span.context) | remote)
}

/// What both a `Span` and a `Link` begin with.
fn ids(context: &Context) -> Message {
    let (trace, span) = (context.trace.to_bytes(), context.span.to_bytes());
    message().bytes(1, trace).bytes(2, span)
}

fn flags(context: &Context) -> u32 {
    u32::from(context.flags.to_u8()) | PARENT_IS_KNOWN
}

fn name(subject: &Subject) -> String {
    match subject {
        Subject::Request(Request { method, route, .. }) => {
            // What the conventions ask for if the method is unknown.
            let method = if *method == "_OTHER" { "HTTP" } else { method };
            format!("{method} {route}").trim_end().to_owned()
        }
        Subject::PeerCall(_) => "peer.call".to_owned(),
        Subject::PeerServe { .. } => "peer.serve".to_owned(),
        Subject::Background(background) => background.name.to_owned(),
    }
}

fn attributes(subject: Subject) -> Vec<Message> {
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

fn of_request(request: &Request) -> Vec<Message> {
    let mut attributes = vec![
        text("http.request.method", request.method),
        text("hypercache.via", request.via.name()),
    ];
    let operation = request.operation.map(Operation::name);
    attributes.extend(operation.map(|name| text("hypercache.operation", name)));
    if !request.route.is_empty() {
        attributes.push(text("http.route", request.route));
    }
    if request.status > 0 {
        attributes.push(number("http.response.status_code", request.status.into()));
    }
    for (name, bytes) in [
        ("hypercache.key_bytes", request.key_bytes),
        ("hypercache.value_bytes", request.value_bytes),
    ] {
        attributes.extend(bytes.map(|bytes| number(name, bytes)));
    }
    attributes
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::trace::v1 as proto;
    use prost::Message as _;

    use super::*;

    #[test]
    fn the_official_definitions_read_the_links_the_status_and_the_flags() {
        let header = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let context = Context::parse(header).unwrap();
        let span = encode(Span {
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
        });
        let span = proto::Span::decode(span.as_ref()).unwrap();
        assert_eq!((span.flags, span.links[0].flags), (0x301, 0x101));
        assert_eq!(span.links[0].span_id, context.span.to_bytes());
        assert_eq!(
            span.status.unwrap().code(),
            proto::status::StatusCode::Error
        );
    }
}
