//! The headers by which a proxy hides the restart of a node.
//!
//! A node that stops or starts refuses requests with 503. A proxy must not retry that status, because under the
//! legacy semantics it also stands for a write that may have been applied.

use super::Request;
use crate::http::{Status, fields};
use crate::server::ApiError;
use crate::settings::{DrainWrites, Settings};

/// Whether a draining node is to serve a write, as it does those of Redis and memcached clients.
#[cold]
pub fn serves_write_while_draining(request: &Request<'_>, settings: &Settings) -> bool {
    settings.drain_writes == DrainWrites::Serve || has(request, "X-Cache-Draining", b"serve")
}

/// The answer of a node that is not ready yet, for a proxy without health checks. nginx can retry only a few
/// statuses, and of these a node sends 429 for nothing else.
#[cold]
pub fn refusal_while_starting(request: &Request<'_>) -> Option<ApiError> {
    let message = "the node is starting; nothing was changed, so try another";
    has(request, "X-Cache-Starting", b"429")
        .then(|| ApiError::new(Status::TooManyRequests, "INTERNAL", message))
}

fn has(request: &Request<'_>, name: &'static str, wanted: &[u8]) -> bool {
    matches!(fields(request.raw_head, [name]), Ok([Some(value)]) if value.eq_ignore_ascii_case(wanted))
}
