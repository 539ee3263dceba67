//! `Content-Encoding` on bodies that the node reads or extends. It never decodes one.

use super::Request;
use super::condition::given_twice;
use crate::http::fields;
use crate::server::ApiError;
use crate::server::response::as_text;

/// The request's `Content-Encoding`; empty if it has none.
///
/// # Errors
///
/// 400 if the header is repeated.
pub fn of<'r>(request: &Request<'r>) -> Result<&'r [u8], ApiError> {
    let [encoding] = fields(request.raw_head, ["Content-Encoding"]).map_err(given_twice)?;
    Ok(encoding.unwrap_or_default())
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
