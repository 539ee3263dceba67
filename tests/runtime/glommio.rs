//! The tests of `main.rs` that need only `hypercache-io`. As a target of that crate they run on glommio without a
//! second build of the crates above it.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test may fail")]

extern crate hypercache_io as hypercache;

use hypercache_test_support::allocations::Counting;
use hypercache_test_support::certificates;

mod mailbox;
mod socket_buffers;
mod sockets;
#[allow(dead_code, reason = "main.rs has more tests")]
mod support;
mod tls_server;
mod tls_stream;
mod turns;

#[global_allocator]
static ALLOCATOR: Counting = Counting::new();
