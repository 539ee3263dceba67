//! OpenTelemetry: metrics and spans to a collector, by OTLP over HTTP or gRPC.
//!
//! * [`config`]: what the standard variables ask for.
//! * [`spans`]: spans as the SDK has them; `opentelemetry-otlp` encodes and exports them.
//! * [`metrics`]: metrics as OTLP's messages. The SDK only aggregates single measurements, so it
//!   cannot carry the histograms that the cores have counted.
//! * [`export`]: one export and its outcome.
//! * [`client`]: sends it, over [`http`] or [`grpc`].
//! * [`exporter`]: the thread that decides when to export.
//!
//! Nothing here runs on a core, and no core waits for it: cores leave spans in a bounded queue
//! ([`super::trace`]). A slow or unreachable collector costs spans, which are counted, and nothing else.

pub mod client;
pub mod config;
pub mod export;
pub mod exporter;
mod grpc;
mod http;
pub mod metrics;
pub mod spans;

use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::Resource;

pub use config::Config;
pub use exporter::{Exporter, Handle};

/// OTLP's numbers are signed.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn scope() -> InstrumentationScope {
    let scope = InstrumentationScope::builder("hypercache");
    scope.with_version(env!("CARGO_PKG_VERSION")).build()
}

/// The attributes of this node. Those given in the environment win.
fn resource(node_id: &str, given: &[(String, String)]) -> Resource {
    let host = rustix::system::uname();
    let own = [
        KeyValue::new("service.name", "hypercache"),
        KeyValue::new("service.instance.id", node_id.to_owned()),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        KeyValue::new("host.name", host.nodename().to_string_lossy().into_owned()),
        KeyValue::new("process.pid", i64::from(std::process::id())),
    ];
    let given = given.iter().cloned();
    Resource::builder_empty()
        .with_detector(Box::new(
            opentelemetry_sdk::resource::TelemetryResourceDetector,
        ))
        .with_attributes(own)
        .with_attributes(given.map(|(name, value)| KeyValue::new(name, value)))
        .build()
}
