//! Invalidation tags, as `X-Cache-Tags` and JSON bodies spell them.
//!
//! A tag is Unicode text. JSON carries it as it is. A header cannot carry commas, nor from most
//! clients anything beyond Latin-1, so tags may be percent-encoded there.
//!
//! Earlier releases do not decode: they take `50%25` for that very text. So an encoded tag counts
//! in both spellings, when it is put and when it is invalidated, and either release can do either.

use std::borrow::Cow;

use crate::http::percent_decode;
use crate::namespace::Namespace;
use crate::server::ApiError;
use crate::store::{NewAttributes, TAGS_ALWAYS, TAGS_MAX, Tag};

/// The maximum tag length. Items store only part of a tag's hash.
pub const TAG_BYTES_MAX: usize = 256;

pub const FIELD: &str = "X-Cache-Tags";

/// Adds the tags in the value of `X-Cache-Tags` to `attributes`.
///
/// # Errors
///
/// 400 for more than [`TAGS_MAX`] tags, or an invalid one.
pub fn with_header(
    attributes: NewAttributes,
    namespace: &Namespace,
    value: &[u8],
) -> Result<NewAttributes, ApiError> {
    let (mut tags, mut encoded) = (Vec::new(), Vec::new());
    // Take one extra to detect too many.
    for written in value.split(|&byte| byte == b',').take(TAGS_MAX + 1) {
        let written = header_text(written.trim_ascii());
        match decoded(&written) {
            Some(text) => {
                tags.push(tag(namespace, &text)?);
                encoded.extend(tag(namespace, &written));
            }
            None => tags.push(tag(namespace, &written)?),
        }
    }
    encoded.truncate(TAGS_ALWAYS.saturating_sub(tags.len()));
    with_all(attributes, &[tags, encoded].concat())
}

/// Adds the tags of a batch item to `attributes`.
///
/// # Errors
///
/// As [`with_header`].
pub fn with_list<'t>(
    attributes: NewAttributes,
    namespace: &Namespace,
    texts: impl Iterator<Item = &'t str>,
) -> Result<NewAttributes, ApiError> {
    let tags = texts.take(TAGS_MAX + 1).map(|text| tag(namespace, text));
    with_all(attributes, &tags.collect::<Result<Vec<_>, _>>()?)
}

/// The tags to mark when a client invalidates `text`.
///
/// # Errors
///
/// 400 for an invalid tag.
pub fn to_invalidate(namespace: &Namespace, text: &str) -> Result<Vec<Tag>, ApiError> {
    let decoded = decoded(text).and_then(|text| tag(namespace, &text).ok());
    match (tag(namespace, text), decoded) {
        (Err(error), None) => Err(error),
        (written, decoded) => Ok(written.into_iter().chain(decoded).collect()),
    }
}

fn with_all(attributes: NewAttributes, tags: &[Tag]) -> Result<NewAttributes, ApiError> {
    attributes.with_tags(tags).map_err(|refused| {
        ApiError::bad_request(match refused.bytes_max / Tag::BYTES {
            TAGS_MAX => format!("too many tags: the limit is {TAGS_MAX} per item"),
            fewer => format!(
                "too many tags: the limit is {fewer} beside this Content-Type and Content-Encoding"
            ),
        })
    })
}

/// curl, Go and PHP send headers as UTF-8. Node.js, Python and Java send Latin-1, whose letters are
/// almost never valid UTF-8.
fn header_text(bytes: &[u8]) -> Cow<'_, str> {
    let latin1 = |_| bytes.iter().copied().map(char::from).collect();
    std::str::from_utf8(bytes).map_or_else(latin1, Cow::Borrowed)
}

/// The tag that `text` percent-encodes; `None` if it encodes none, as in `100%`.
fn decoded(text: &str) -> Option<String> {
    match percent_decode(text.as_bytes()).ok()? {
        Cow::Owned(bytes) => String::from_utf8(bytes).ok().filter(|text| is_tag(text)),
        Cow::Borrowed(_) => None,
    }
}

fn is_tag(text: &str) -> bool {
    (1..=TAG_BYTES_MAX).contains(&text.len()) && text.trim_ascii().len() == text.len()
}

/// Validates and hashes a tag.
fn tag(namespace: &Namespace, text: &str) -> Result<Tag, ApiError> {
    let hashed = || Tag::of(namespace, text.as_bytes());
    is_tag(text).then(hashed).ok_or_else(|| {
        // Every item of a batch may repeat this message, so a long tag is cut.
        let text: String = text.chars().take(32).collect();
        ApiError::bad_request(format!(
            "invalid tag {text:?}: expected 1 to {TAG_BYTES_MAX} bytes, with no leading or trailing spaces"
        ))
    })
}
