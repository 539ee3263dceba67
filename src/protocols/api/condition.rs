//! Preconditions on single-key requests (RFC 9110 section 13.1). The entity tag is the item's
//! version, as in `ETag` and `X-Cache-Version`. It identifies the raw value, not the JSON envelope.

use super::Request;
use super::leases::TOKEN;
use crate::clock::Version;
use crate::commands::{Condition, LeaseToken};
use crate::http::{Restriction, Status, fields};
use crate::server::{ApiError, checks};

/// Parses the precondition of a write.
///
/// # Errors
///
/// 400 for a malformed condition, 412 for contradictory ones, 501 for an unsupported one.
pub fn of_write(request: &Request<'_>) -> Result<Condition, ApiError> {
    let Some(restriction) = request.head.rare.restriction else {
        return Ok(Condition::Any);
    };
    let names = [
        "Content-Range",
        TOKEN,
        "If-Match",
        "If-None-Match",
        "If-Unmodified-Since",
    ];
    let [range, token, if_match, if_none_match, if_unmodified] =
        fields(request.raw_head, names).map_err(given_twice)?;
    if range.is_some() {
        return Err(checks::unsupported(Restriction::ContentRange));
    }
    if let Some(token) = token {
        let number = std::str::from_utf8(token)
            .ok()
            .and_then(|text| text.parse().ok());
        let lease = number.and_then(LeaseToken::from_number);
        let is_alone = if_match.or(if_none_match).or(if_unmodified).is_none();
        return match lease {
            Some(lease) if is_alone => Ok(Condition::Lease(lease)),
            Some(_) => Err(ApiError::bad_request(
                "X-Cache-Lease cannot be combined with another precondition; nothing was changed",
            )),
            None => Err(ApiError::bad_request(
                "X-Cache-Lease is not a valid lease token; nothing was changed",
            )),
        };
    }
    let if_match = match if_match {
        None => None,
        Some(b"*") => Some(Condition::Present),
        Some(tag) => {
            let version = version(before_compression(tag)).ok_or_else(|| {
                ApiError::bad_request(
                    "If-Match must be * or a single version, as in X-Cache-Version; nothing was changed",
                )
            })?;
            Some(Condition::Version(version))
        }
    };
    match (if_match, if_none_match) {
        (None, None) => Err(checks::unsupported(restriction)),
        (Some(condition), None) => Ok(condition),
        (None, Some(b"*")) => Ok(Condition::Absent),
        (Some(_), Some(b"*")) => Err(ApiError::new(
            Status::PreconditionFailed,
            "PRECONDITION_FAILED",
            "If-Match and If-None-Match cannot both be satisfied; nothing was changed",
        )),
        (_, Some(_)) => Err(ApiError::bad_request(
            "If-None-Match takes only * on a write; nothing was changed",
        )),
    }
}

/// The version that a reader has cached, from `If-None-Match`. A list of versions is ignored, since
/// a full response is always correct.
pub fn known_version(request: &Request<'_>) -> Option<Version> {
    let tag = fields(request.raw_head, ["If-None-Match"]).ok()?[0]?;
    version(tag.strip_prefix(b"W/").unwrap_or(tag))
}

/// The error for a repeated header that may appear only once.
fn given_twice(name: &str) -> ApiError {
    ApiError::bad_request(format!("{name} is given twice"))
}

/// The version in an entity tag that a compressing proxy has rewritten: nginx, HAProxy and Varnish make
/// it `W/"1"`, Apache and Caddy `"1-gzip"`. It still names one value exactly, so a write may rely on it.
fn before_compression(tag: &[u8]) -> &[u8] {
    let tag = tag.strip_prefix(b"W/").unwrap_or(tag);
    let endings: [&[u8]; 4] = [b"-gzip\"", b"-br\"", b"-zstd\"", b"-deflate\""];
    let digits = |ending: &&[u8]| tag.strip_prefix(b"\"")?.strip_suffix(*ending);
    endings.iter().find_map(digits).unwrap_or(tag)
}

/// Parses a version, either quoted (`ETag`) or bare (`X-Cache-Version`).
fn version(tag: &[u8]) -> Option<Version> {
    let quoted = tag
        .strip_prefix(b"\"")
        .and_then(|tag| tag.strip_suffix(b"\""));
    let digits = quoted.unwrap_or(tag);
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Version::new(number)
}
