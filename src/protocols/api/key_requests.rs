//! Translates requests on `/v1/cache/{key}` to commands, and parses their TTLs.

use std::borrow::Cow;

use super::accept::{self, Representation};
use super::render::Body;
use super::router::Operation;
use super::{Request, condition, encoding, tags};
use crate::clock::{UnixMs, Version};
use crate::commands::{Action, Addition, Beyond, Change, Condition, Consistency};
use crate::duration::GoDuration;
use crate::http::{Head, Query, fields, list, percent_decode, says_type};
use crate::keyspace::keys::value_in;
use crate::namespace::Namespace;
use crate::server::response::as_text;
use crate::server::{ApiError, Context};
use crate::store::{Attributes, NewAttributes, ValueIn};
use crate::write_level;

/// The lifetime of a new value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Life {
    /// How long the value is fresh; 0 means no expiry.
    ttl_ms: u64,
    /// How long it is served stale after that.
    stale_ms: u64,
}

/// Parses the `ttl` and `stale` parameters of a PUT. Other operations get the default.
///
/// # Errors
///
/// 400 for a malformed duration, or for `stale` without `ttl`.
#[inline]
pub fn life(operation: Operation, request: &Request<'_>) -> Result<Life, ApiError> {
    if operation != Operation::PutKey || request.head.query.is_none() {
        return Ok(Life::default());
    }
    let [ttl, stale] = Query::firsts(request.head.query, ["ttl", "stale"]);
    let ttl_ms = duration_ms("ttl", &ttl.unwrap_or_default())?;
    let stale_ms = duration_ms("stale", &stale.unwrap_or_default())?;
    match (ttl_ms, stale_ms) {
        (0, 1..) => Err(ApiError::bad_request(
            "stale needs a ttl: a value that never expires cannot become stale",
        )),
        _ => Ok(Life { ttl_ms, stale_ms }),
    }
}

/// Collects the attributes of a PUT: `Content-Type` and `Content-Encoding` verbatim, tags, `keep`,
/// and the end of freshness if `stale` is set. curl's default content type is ignored.
///
/// # Errors
///
/// 400 for a malformed `keep` or tag, or tags outside a PUT.
#[inline]
pub fn note_attributes(
    operation: Operation,
    namespace: &Namespace,
    request: &Request<'_>,
    life: Life,
    now: UnixMs,
    attributes: &mut Option<NewAttributes>,
) -> Result<(), ApiError> {
    let is_described = request.head.rare.describes_body();
    // The common case. `attributes` is an out parameter because it is large to move.
    if !is_described && request.head.query.is_none() {
        return Ok(());
    }
    if operation != Operation::PutKey {
        return match is_described {
            true => no_tags(request.raw_head),
            false => Ok(()),
        };
    }
    let keeps = asks_to_keep(request.head.query)?;
    if is_described {
        *attributes = Some(description(namespace, request.raw_head)?);
    }
    if keeps {
        *attributes = Some(attributes.unwrap_or_default().kept());
    }
    if life.stale_ms > 0
        && let Some(until) = expiry(life.ttl_ms, now)
    {
        *attributes = Some(attributes.unwrap_or_default().with_fresh_until(until));
    }
    Ok(())
}

#[inline]
fn asks_to_keep(query: Option<&[u8]>) -> Result<bool, ApiError> {
    // Fast path: most queries are just a `ttl`, which contains neither byte.
    let query = query.filter(|query| memchr::memchr2(b'k', b'%', query).is_some());
    match Query::first(query, b"keep").as_deref() {
        // As Python and PHP write their booleans, too.
        None | Some(b"false" | b"False" | b"0") => Ok(false),
        Some(b"true" | b"True" | b"1") => Ok(true),
        Some(other) => Err(ApiError::bad_request(format!(
            "keep {:?} is neither true nor false",
            as_text(other)
        ))),
    }
}

/// Rejects `X-Cache-Tags` on a request other than PUT.
///
/// # Errors
///
/// 400 if the header is present.
pub fn no_tags(raw_head: &[u8]) -> Result<(), ApiError> {
    match fields(raw_head, [tags::FIELD]) {
        Ok([None]) => Ok(()),
        _ => Err(ApiError::bad_request(
            "X-Cache-Tags is allowed only on PUT; in-place updates keep their tags, and batch items have a tags field",
        )),
    }
}

/// A repeated type is left out, as is a type or an encoding that is too long. Clients and proxies add these
/// headers on their own, and the value is still good without them.
fn description(namespace: &Namespace, raw_head: &[u8]) -> Result<NewAttributes, ApiError> {
    let mut attributes = NewAttributes::default();
    let names = [tags::FIELD, "Content-Type", "Content-Encoding"];
    let [tags, content_type, encoding] = match fields(raw_head, names) {
        Ok(values) => values.map(|value| value.map(Cow::Borrowed)),
        Err(_) => {
            let content_type = fields(raw_head, ["Content-Type"]).ok().and_then(|[it]| it);
            [
                list(raw_head, tags::FIELD),
                content_type.map(Cow::Borrowed),
                list(raw_head, "Content-Encoding"),
            ]
        }
    };
    if let Some(content_type) = &content_type
        && says_type(content_type)
    {
        attributes = attributes
            .with_content_type(content_type)
            .unwrap_or(attributes);
    }
    if let Some(encoding) = &encoding
        && !encoding.is_empty()
        && !encoding.eq_ignore_ascii_case(b"identity")
    {
        attributes = attributes
            .with_content_encoding(encoding)
            .unwrap_or(attributes);
    }
    // Last, so that too many are refused and displace nothing.
    if let Some(tags) = &tags {
        attributes = tags::with_header(attributes, namespace, tags)?;
    }
    Ok(attributes)
}

/// Whether this is the common case: a GET of the raw value, without options.
#[inline]
pub fn is_plain_get(operation: Operation, head: &Head<'_>) -> bool {
    operation == Operation::GetKey
        && head.query.is_none()
        && head.rare.restriction.is_none()
        && !head.rare.describes_body()
        && !head.rare.repeats_accept()
        && !head.accept.is_some_and(accept::names_json)
}

/// Translates a request to an action and the kind of response body. A PUT stores `attributes` with
/// its value.
///
/// # Errors
///
/// 400 for a malformed parameter or condition.
#[inline]
pub fn action<'r>(
    operation: Operation,
    request: &'r Request<'_>,
    life: Life,
    attributes: Option<&'r NewAttributes>,
    context: &Context<'_>,
) -> Result<(Action<'r>, Body), ApiError> {
    let (head, now) = (request.head, context.now);
    let is_restricted = head.rare.restriction.is_some();
    match operation {
        Operation::GetKey => {
            let known = is_restricted
                .then(|| condition::known_version(request))
                .flatten();
            let body = match accept::representation(request)? {
                Representation::Value => known.map_or(Body::Value, Body::ValueUnless),
                Representation::Envelope => Body::Envelope,
                Representation::ByType(preferred) => {
                    Body::ByType(preferred, known.unwrap_or(Version::ZERO))
                }
            };
            Ok((Action::Get, body))
        }
        Operation::HeadKey => Ok((Action::Get, Body::None)),
        Operation::PutKey => {
            let condition = match is_restricted {
                true => condition::of_write(request)?,
                false => Condition::Any,
            };
            let (bytes, ttl_ms) = (request.body.len(), life.ttl_ms);
            let expires_at = expiry(ttl_ms.saturating_add(life.stale_ms), now);
            let attributes = attributes.and_then(NewAttributes::to_put);
            let put = put_action(condition, value_in(&request.body), attributes, expires_at);
            Ok((put, Body::Stored { bytes, ttl_ms }))
        }
        Operation::DeleteKey if !is_restricted => Ok((Action::Delete, Body::Deleted)),
        _ => change(operation, request, context),
    }
}

/// A write with `keep=true` is decided like a conditional one, so that all owners keep it or it is refused.
#[inline]
pub fn put_action<'a>(
    condition: Condition,
    value: ValueIn<'a>,
    attributes: Option<ValueIn<'a>>,
    expires_at: Option<UnixMs>,
) -> Action<'a> {
    if !(attributes.as_ref()).is_some_and(|it| Attributes::of(it.bytes()).is_kept()) {
        return Action::put_if(condition, value, attributes, expires_at);
    }
    let put = Change::Put {
        value,
        attributes,
        expires_at,
    };
    Action::Change(condition, put)
}

/// Like [`action`], for conditional deletes and read-modify-writes.
fn change<'r>(
    operation: Operation,
    request: &'r Request<'_>,
    context: &Context<'_>,
) -> Result<(Action<'r>, Body), ApiError> {
    let now = context.now;
    let (change, body) = match operation {
        Operation::TouchKey => {
            let ttl_ms = ttl_of(request)?
                .ok_or_else(|| ApiError::bad_request("missing ttl; use ttl=0 for no expiry"))?;
            let expires_at = expiry(ttl_ms, now);
            (Change::Touch { expires_at }, Body::Touched { ttl_ms })
        }
        Operation::AddToKey => (Change::Add(addition(request, now)?), Body::Number),
        Operation::AppendToKey | Operation::PrependToKey => {
            let extend = Change::Extend {
                part: value_in(&request.body),
                encoding: value_in(encoding::of_part(request)?),
                at_front: operation == Operation::PrependToKey,
            };
            (extend, Body::Length)
        }
        _ => (Change::Delete, Body::Deleted),
    };
    Ok((Action::Change(condition::of_write(request)?, change), body))
}

/// Parses the parameters of `/add`. By default it adds 1 to an `i64`; a missing key counts as 0.
fn addition(request: &Request<'_>, now: UnixMs) -> Result<Addition, ApiError> {
    let [by, min, max, initial, ttl] =
        Query::firsts(request.head.query, ["by", "min", "max", "initial", "ttl"]);
    let number = |name: &str, value: Option<Cow<'_, [u8]>>| {
        let Some(value) = value else {
            return Ok(None);
        };
        let text = as_text(&value);
        let refuse = |_| ApiError::bad_request(format!("{name} {text:?} is not a 64-bit integer"));
        let number: i64 = text.parse().map_err(refuse)?;
        Ok::<_, ApiError>(Some(i128::from(number)))
    };
    let by = number("by", by)?.unwrap_or(1);
    Ok(Addition {
        by,
        min: number("min", min)?.unwrap_or(i64::MIN.into()),
        max: number("max", max)?.unwrap_or(i64::MAX.into()),
        beyond: Beyond::Refuse,
        initial: Some(number("initial", initial)?.unwrap_or(by)),
        expires_at: expiry(duration_ms("ttl", &ttl.unwrap_or_default())?, now),
    })
}

fn ttl_of(request: &Request<'_>) -> Result<Option<u64>, ApiError> {
    let value = Query::first(request.head.query, b"ttl");
    value.map(|value| duration_ms("ttl", &value)).transpose()
}

/// The consistency level from `X-Cache-Consistency`, or the configured default.
///
/// # Errors
///
/// 400 for an unknown level.
#[inline]
pub fn consistency(
    head: &Head<'_>,
    writes: bool,
    context: &Context<'_>,
) -> Result<Consistency, ApiError> {
    let parse = |text| {
        Consistency::parse(text).ok_or_else(|| {
            ApiError::bad_request(format!(
                "invalid X-Cache-Consistency {:?}: expected ONE, QUORUM, ALL or LINEARIZABLE",
                as_text(text)
            ))
        })
    };
    let asked = head.consistency.map(parse).transpose()?;
    Ok(match writes {
        true => write_level(asked, context),
        false => context.read_level(asked),
    })
}

/// Percent-decodes the key in a path.
///
/// # Errors
///
/// 400 for a broken escape.
#[inline]
pub fn decode(raw_key: &[u8]) -> Result<Cow<'_, [u8]>, ApiError> {
    percent_decode(raw_key)
        .map_err(|_| ApiError::bad_request("the key has a malformed percent escape"))
}

/// When a value put now with this `ttl_ms` expires; `None` for 0.
#[inline]
pub fn expiry(ttl_ms: u64, now: UnixMs) -> Option<UnixMs> {
    (ttl_ms > 0).then(|| UnixMs(now.0.saturating_add(ttl_ms)))
}

/// Parses the duration parameter `name` as milliseconds, rounded up; 0 when empty.
///
/// # Errors
///
/// 400 for a malformed or negative duration.
pub fn duration_ms(name: &str, value: &[u8]) -> Result<u64, ApiError> {
    if value.is_empty() {
        return Ok(0);
    }
    let refuse = || {
        let value = as_text(value);
        ApiError::bad_request(format!(
            "invalid {name} {value:?}: expected a non-negative duration such as 300ms, 1h30m or 7d"
        ))
    };
    let text = std::str::from_utf8(value).map_err(|_| refuse())?;
    let ttl = GoDuration::parse(text).map_err(|_| refuse())?;
    let nanos = u64::try_from(ttl.as_nanos()).map_err(|_| refuse())?;
    Ok(nanos.div_ceil(1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_rounded_up_to_whole_milliseconds() {
        assert_eq!(duration_ms("ttl", b"1h30m").unwrap(), 5_400_000);
        assert_eq!(duration_ms("ttl", b"1ns").unwrap(), 1);
        assert_eq!(duration_ms("ttl", b"0").unwrap(), 0);
        assert_eq!(duration_ms("ttl", b"").unwrap(), 0);
    }

    #[test]
    fn a_ttl_that_is_refused_is_named() {
        for bad in ["-1s", "soon", "10"] {
            let error = duration_ms("ttl", bad.as_bytes()).unwrap_err();
            assert!(error.message.contains(bad), "{error:?}");
        }
    }
}
