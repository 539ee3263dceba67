//! Chooses between a raw value and its JSON envelope, by the parameter `as` or by `Accept` (RFC 9110 section 12.5.1).

use super::Request;
use crate::http::{Query, media_type};
use crate::server::ApiError;
use crate::server::response::as_text;

const JSON: &[u8] = b"application/json";

/// How many media ranges beside JSON are compared with a value's type. A client that names more gets the value.
const RANGES_MAX: usize = 7;

#[derive(Clone, Copy, Debug)]
pub enum Representation {
    Value,
    Envelope,
    /// The value if it has one of these types, and otherwise the envelope.
    ByType(Preferred),
}

/// # Errors
///
/// 400 for an invalid `as`.
pub fn representation(request: &Request<'_>) -> Result<Representation, ApiError> {
    let accept = &*request.accept();
    match Query::first(request.head.query, b"as").as_deref() {
        Some(b"value") => Ok(Representation::Value),
        Some(b"envelope") => Ok(Representation::Envelope),
        Some(other) => Err(ApiError::bad_request(format!(
            "invalid as {:?}: expected value or envelope",
            as_text(other)
        ))),
        None if !names_json(accept) => Ok(Representation::Value),
        None => Ok(negotiate(accept)),
    }
}

/// Whether an `Accept` header lists `application/json` with a nonzero quality.
pub fn names_json(accept: &[u8]) -> bool {
    accept == JSON
        || accept.split(|&byte| byte == b',').any(|range| {
            let mut parts = range.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
            parts.next().is_some_and(is_json)
                && !parts.any(|part| matches!(part, b"q=0" | b"q=0.0" | b"q=0.00" | b"q=0.000"))
        })
}

fn is_json(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(JSON)
}

/// The media ranges without their parameters, each with its quality.
fn ranges(accept: &[u8]) -> impl Iterator<Item = (&[u8], f32)> + Clone {
    let ranges = accept.split(|&byte| byte == b',').map(|range| {
        let mut parts = range.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
        let name = parts.next().unwrap_or_default();
        let quality = parts.find_map(|part| match part {
            [b'q' | b'Q', b'=', number @ ..] => as_text(number).parse().ok(),
            _ => None,
        });
        (name, quality.unwrap_or(1.0))
    });
    ranges.filter(|(name, _)| !name.is_empty())
}

fn negotiate(accept: &[u8]) -> Representation {
    let of_json = ranges(accept).filter(|(name, _)| is_json(name));
    let least = of_json.fold(0.0, |most, (_, quality)| quality.max(most));
    let others = ranges(accept).filter(|(name, _)| !is_json(name));
    let (mut preferred, mut is_alone) = (Preferred::default(), true);
    for (index, (name, quality)) in others.enumerate() {
        let Some(place) = preferred.0.get_mut(index) else {
            return Representation::Value;
        };
        *place = digest([name]) | u32::from(quality >= least);
        is_alone &= quality == 0.0;
    }
    match is_alone {
        true => Representation::Envelope,
        false => Representation::ByType(preferred),
    }
}

/// The types that a client accepts at least as much as JSON. The header is gone when another core has found the
/// value, so this has the [`digest`] of each range, and in its lowest bit whether the range is preferred.
#[derive(Clone, Copy, Debug, Default)]
pub struct Preferred([u32; RANGES_MAX]);

impl Preferred {
    /// The most specific range decides. Spring writes `application/*+json` for every type with that suffix.
    pub fn includes(&self, content_type: &[u8]) -> bool {
        let name = media_type(content_type);
        let main = &name[..memchr::memchr(b'/', name).unwrap_or(0)];
        let suffix = &name[memchr::memrchr(b'+', name).unwrap_or(name.len())..];
        let ranges = [
            [name, b"", b""],
            [main, b"/*", suffix],
            [main, b"/*", b""],
            [b"*/*", b"", b""],
        ];
        let find = |wanted| self.0.iter().find(|&&range| range & !1 == wanted);
        let mut digests = ranges.into_iter().map(digest);
        is_json(name) || digests.find_map(find).is_some_and(|range| range & 1 == 1)
    }
}

/// FNV-1a of the joined parts in lower case, without its lowest bit.
fn digest<const N: usize>(parts: [&[u8]; N]) -> u32 {
    let bytes = parts.into_iter().flatten().map(u8::to_ascii_lowercase);
    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    bytes.fold(0x811c_9dc5, step) & !1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_chosen_only_when_it_is_named() {
        assert!(names_json(b"application/json"));
        assert!(names_json(b"text/html, Application/JSON;q=0.9"));
        assert!(!names_json(b"*/*"));
        assert!(!names_json(b"application/json;q=0"));
        assert!(!names_json(b"application/jsonp"));
    }

    #[test]
    fn most_specific_range_decides() {
        let many = "application/json, a/1, a/2, a/3, a/4, a/5, a/6, a/7";
        for (accept, stored, is_value) in [
            ("application/json", "application/json", false),
            (
                "application/json;charset=utf-8, ",
                "application/json",
                false,
            ),
            ("application/json, */*;q=0", "application/json", false),
            ("application/json, */*;q=0.1", "Application/JSON; v=1", true),
            ("application/json, */*;q=0.1", "text/plain", false),
            ("application/json, */*", "nonsense", true),
            ("application/json;q=0.5, TEXT/*; Q=0.5", "text/html", true),
            ("application/json, text/*", "image/png", false),
            ("application/json, */*, text/html;q=0.9", "text/html", false),
            (
                "application/json, */*, text/*;q=0, text/css",
                "text/css",
                true,
            ),
            (
                "application/json, */*, text/*;q=0, text/css",
                "text/xml",
                false,
            ),
            (
                "application/json, application/*+json",
                "application/hal+json",
                true,
            ),
            (
                "application/json, application/*+json",
                "application/xml",
                false,
            ),
            (many, "a/7", true),
            (many, "a/9", false),
            (&format!("{many}, a/8"), "a/9", true),
        ] {
            let got = match negotiate(accept.as_bytes()) {
                Representation::Value => true,
                Representation::Envelope => false,
                Representation::ByType(preferred) => preferred.includes(stored.as_bytes()),
            };
            assert_eq!(got, is_value, "{stored} for {accept}");
        }
    }
}
