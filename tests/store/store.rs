//! The store as its users see it: what each operation does, and what no order of them breaks.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test may fail")]

use hypercache_test_support::store as support;

mod curve;
mod defects;
mod indexes;
mod kept;
mod memory;
mod model;
mod moves;
mod namespaces;
mod owners;
mod resize;
mod room;
mod ropes;
mod shard;
mod sweeps;
mod volatile;
