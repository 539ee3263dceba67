//! `Content-Encoding` on bodies that the node reads or extends. It never decodes one.

use super::Request;
use super::condition::given_twice;
use crate::commands::change::can_be_joined;
use crate::http::fields;
use crate::server::ApiError;
use crate::server::response::as_text;

/// The request's `Content-Encoding`; empty if it has none.
///
/// # Errors
///
/// 400 if the header is repeated.
fn of<'r>(request: &Request<'r>) -> Result<&'r [u8], ApiError> {
    let [encoding] = fields(request.raw_head, ["Content-Encoding"]).map_err(given_twice)?;
    Ok(encoding.unwrap_or_default())
}

/// The `Content-Encoding` of a part to append or prepend. The key's owner refuses a part in another encoding than
/// its value's, so this check also protects values that cannot be joined.
///
/// # Errors
///
/// 415 if parts in that encoding cannot be joined.
pub fn of_part<'r>(request: &Request<'r>) -> Result<&'r [u8], ApiError> {
    let encoding = of(request)?;
    match can_be_joined(encoding) {
        true => Ok(encoding),
        false => Err(ApiError::unsupported_encoding(format!(
            "parts with Content-Encoding {:?} cannot be joined: use gzip or zstd, or PUT the whole value; nothing was changed",
            as_text(encoding)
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
    let has_none =
        matches!(of(request), Ok(it) if it.is_empty() || it.eq_ignore_ascii_case(b"identity"));
    if has_none || std::str::from_utf8(&request.body).is_ok() {
        return Ok(());
    }
    Err(ApiError::unsupported_encoding(format!(
        "Content-Encoding {:?} is not supported on this route: send plain JSON in UTF-8; nothing was changed",
        as_text(of(request)?)
    )))
}
