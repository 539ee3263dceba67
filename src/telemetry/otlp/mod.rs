//! OpenTelemetry: metrics and spans to a collector, by OTLP over HTTP.
//!
//! * [`config`]: what the standard variables ask for.
//! * [`metrics`], [`spans`]: metrics and spans as messages of OTLP, written with [`protobuf`].
//! * [`client`]: one request to a collector and what its answer means.
//! * [`exporter`]: the thread that sends them.
//!
//! Nothing here runs on a core, and no core waits for it: cores leave spans in a bounded queue
//! ([`super::trace`]). A slow or unreachable collector costs spans, which are counted, and nothing else.

pub mod client;
pub mod config;
pub mod exporter;
pub mod metrics;
pub mod protobuf;
pub mod spans;

pub use config::Config;
pub use exporter::{Exporter, Handle};
use protobuf::{Message, message};

/// OTLP's numbers are signed.
const INT_MAX: u64 = i64::MAX as u64;

/// A `KeyValue` with a `string_value`.
fn text(key: &str, value: &str) -> Message {
    message().bytes(1, key).bytes(2, message().bytes(1, value))
}

/// A `KeyValue` with an `int_value`.
fn number(key: &str, value: u64) -> Message {
    let value = message().varint(3, value.min(INT_MAX));
    message().bytes(1, key).bytes(2, value)
}

/// An `ExportTraceServiceRequest` or `ExportMetricsServiceRequest`: their fields have the same numbers.
fn request(resource: &Message, items: impl Iterator<Item = Message>) -> Message {
    let version = env!("CARGO_PKG_VERSION");
    let scope = message().bytes(1, "hypercache").bytes(2, version);
    let of_scope = message().bytes(1, scope).each(2, items);
    let of_resource = message().bytes(1, resource).bytes(2, of_scope);
    message().bytes(1, of_resource)
}

/// The attributes of this node, as a `Resource`. Those given in the environment win.
fn resource(node_id: &str, given: &[(String, String)]) -> Message {
    let host = rustix::system::uname();
    let is_free = |own: &str| given.iter().all(|(name, _)| name != own);
    let own_text = |name: &str, value: &str| is_free(name).then(|| text(name, value));
    let own = [
        own_text("service.name", "hypercache"),
        own_text("service.instance.id", node_id),
        own_text("service.version", env!("CARGO_PKG_VERSION")),
        own_text("host.name", &host.nodename().to_string_lossy()),
        is_free("process.pid").then(|| number("process.pid", std::process::id().into())),
    ];
    let given = given.iter().map(|(name, value)| text(name, value));
    message().each(1, own.into_iter().flatten().chain(given))
}
