//! `Content-Encoding` on bodies that the node reads or extends. It never decodes one.

use std::borrow::Cow;

use super::Request;
use crate::commands::change::can_be_joined;
use crate::http::list;
use crate::server::ApiError;
use crate::server::response::as_text;

/// The request's `Content-Encoding`; empty if it has none.
fn of<'r>(request: &Request<'r>) -> Cow<'r, [u8]> {
    list(request.raw_head, "Content-Encoding").unwrap_or(Cow::Borrowed(b""))
}

/// The `Content-Encoding` of a part to append or prepend. The key's owner refuses a part in another encoding than
/// its value's, so this check also protects values that cannot be joined.
///
/// # Errors
///
/// 415 if parts in that encoding cannot be joined.
pub fn of_part<'r>(request: &Request<'r>) -> Result<&'r [u8], ApiError> {
    match of(request) {
        // Several lines are several codings.
        Cow::Borrowed(encoding) if can_be_joined(encoding) => Ok(encoding),
        encoding => Err(ApiError::unsupported_encoding(format!(
            "parts with Content-Encoding {:?} cannot be joined: use gzip or zstd, or PUT the whole value; nothing was changed",
            as_text(&encoding)
        ))),
    }
}

/// Refuses a JSON body that is encoded. The header alone does not show that: some clients name their charset in it,
/// and some gateways decode a body and leave its header.
///
/// # Errors
///
/// 415.
pub fn check_json(request: &Request<'_>) -> Result<(), ApiError> {
    let encoding = of(request);
    let has_none = encoding.is_empty() || encoding.eq_ignore_ascii_case(b"identity");
    if has_none || std::str::from_utf8(&request.body).is_ok() {
        return Ok(());
    }
    Err(ApiError::unsupported_encoding(format!(
        "Content-Encoding {:?} is not supported on this route: send plain JSON in UTF-8; nothing was changed",
        as_text(&encoding)
    )))
}
