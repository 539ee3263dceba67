//! hypercache: a distributed in-memory cache node, one thread per core.
//!
//! The library exists for the binary, its tests and its benchmarks; it is not an
//! API for others. docs/architecture.md says what each module is and follows two requests through
//! them. A module imports only what stands below it:
//!
//! ```text
//! cli ► startup ► admin ► node ► clients ► server ► peers ► settings ► auth ► telemetry
//!         ► cluster ► commands ► store ► http_client ► tls ► http ► runtime ► budget, clock, hash, …
//! ```

pub mod admin;
pub mod auth;
pub mod cli;
pub mod clients;
pub mod http;
pub mod http_client;
pub mod node;
pub mod peers;
pub mod runtime;
pub mod server;
pub mod settings;
pub mod startup;
pub mod telemetry;
pub mod tls;

/// The state machines below all of it: see their crate.
pub use hypercache_data::{
    budget, bytes, clock, cluster, commands, duration, hash, namespace, slot, store, trace_context,
};
