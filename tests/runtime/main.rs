//! The runtime below the cores and the peers' client on top of it.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test may fail")]

#[path = "../support/certificates.rs"]
mod certificates;
#[path = "../support/runtime.rs"]
mod support;

mod mailbox;
mod peer_client;
mod sockets;
mod turns;
mod wake_model;
