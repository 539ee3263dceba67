//! The header by which a proxy without health checks finds a node that is ready.

use super::Request;
use crate::http::{Status, fields};
use crate::server::ApiError;

/// The answer of a node that is not ready yet. nginx can retry only a few statuses, and of these a node sends 429
/// for nothing else.
#[cold]
pub fn refusal_while_starting(request: &Request<'_>) -> Option<ApiError> {
    let message = "the node is starting; nothing was changed, so try another";
    let asked = fields(request.raw_head, ["X-Cache-Starting"]);
    matches!(asked, Ok([Some(b"429")]))
        .then(|| ApiError::new(Status::TooManyRequests, "INTERNAL", message))
}
