//! What the tests, benchmarks and fuzz targets share. The feature `nodes` adds what tests of real
//! nodes need.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::new_without_default,
    clippy::zombie_processes,
    reason = "a failure here is a failed test"
)]

pub mod allocations;
pub mod configs;
pub mod history;
pub mod skip;
pub mod store;
pub mod trace;

#[cfg(feature = "nodes")]
pub mod clients;
#[cfg(feature = "nodes")]
pub mod cluster;
#[cfg(feature = "nodes")]
pub mod collector;
#[cfg(feature = "nodes")]
pub mod issuer;
#[cfg(feature = "nodes")]
pub mod names;
#[cfg(feature = "nodes")]
pub mod network;
#[cfg(feature = "nodes")]
pub mod node;
#[cfg(feature = "nodes")]
pub mod opened;

#[cfg(feature = "nodes")]
pub use hypercache_perf::{certificates, files, wall_clocks};

/// How long a test waits for what should come at once, even on a slow and busy machine.
pub const GUARD: std::time::Duration = std::time::Duration::from_secs(120);
