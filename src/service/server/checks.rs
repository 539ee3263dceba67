//! Refuses requests with parts that the node does not support.
//!
//! Ignoring them could do harm: a write without its condition would overwrite. Query parameters are
//! checked in [`super::parameters`].

use super::ApiError;
use crate::auth::credentials::bearer;
use crate::http::{Head, Method, Restriction};

/// Refuses writes that a page of another site sends, and conditions, which only items have.
pub fn write(head: &Head<'_>) -> Result<(), ApiError> {
    same_site(head)?;
    match head.rare.restriction {
        None => Ok(()),
        Some(restriction) => Err(unsupported(restriction)),
    }
}

/// Refuses writes that a page of another site sends.
///
/// A browser sends a POST for any page, with the password or the certificate that it has for the
/// node, but never with a bearer token of its own accord. Before a PUT, a DELETE, or a request with
/// a header such as `Authorization` it asks the node whether the page may (CORS), and the node
/// never agrees. So such a request comes from a server that forwards what its browser sent.
pub fn same_site(head: &Head<'_>) -> Result<(), ApiError> {
    let shows_token = || head.authorization.and_then(bearer).is_some();
    if head.rare.may_be_forged() && head.method == Method::Post && !shows_token() {
        return Err(ApiError::cross_site());
    }
    Ok(())
}

/// The error for a header that a write must not have.
pub fn unsupported(restriction: Restriction) -> ApiError {
    let condition = match restriction {
        Restriction::ContentRange => {
            return ApiError::bad_request(
                "Content-Range is not supported: values are written whole; nothing was changed",
            );
        }
        Restriction::IfMatch => "If-Match",
        Restriction::IfNoneMatch => "If-None-Match",
        Restriction::IfUnmodifiedSince => "If-Unmodified-Since",
        Restriction::Lease => "X-Cache-Lease",
    };
    ApiError::not_implemented(format!(
        "{condition} is not supported on this write; nothing was changed"
    ))
}
