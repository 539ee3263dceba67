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
pub mod cases;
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
pub mod node;
#[cfg(feature = "nodes")]
pub mod opened;

#[cfg(feature = "nodes")]
pub use hypercache_perf::{certificates, files, network, wall_clocks};

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// How long a test waits for what should come at once, even on a slow and busy machine.
pub const GUARD: Duration = Duration::from_secs(120);

/// Whether something comes to hold within [`GUARD`].
pub fn soon(mut holds: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !holds() {
        if start.elapsed() > GUARD {
            return false;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    true
}

/// Waits until something holds that comes about by itself.
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) {
    assert!(soon(holds), "in vain: {what}");
}

/// Asks until an answer is as wanted, and returns it.
#[track_caller]
pub fn eventually<T: Debug>(mut ask: impl FnMut() -> T, wanted: impl Fn(&T) -> bool) -> T {
    let mut last = None;
    let came = soon(|| wanted(last.insert(ask())));
    assert!(came, "in vain: it is still {last:?}");
    last.expect("it was asked")
}
