//! Writes the outcomes of commands as HTTP responses.

use super::accept::Preferred;
use super::leases::{Notes, TOKEN};
use super::members::{self, Times};
use super::prefetch;
use crate::clock::Version;
use crate::commands::{Found, LeaseToken, Outcome};
use crate::http::{self, NO_STORE, Status, push_signed};
use crate::namespace;
use crate::server::http::Form;
use crate::server::owners::{OwnerIds, origin_name};
use crate::server::pipeline::Format;
use crate::server::response::push_text;
use crate::server::{ApiError, Context, ResponseWriter, Responses};
use crate::store::{Attributes, SHARED_VALUE_BYTES, ValueView};
use crate::telemetry::latency::Operation;

/// The default content type.
const OCTETS: &[u8] = b"application/octet-stream";

/// The content security policy for values: a browser may load nothing and run nothing.
const NO_RIGHTS: &[u8] = b"default-src 'none'; sandbox";

/// The body of a miss, which is too frequent to be serialized as other errors are.
const MISS: &[u8] = br#"{"error":"key not found","code":"NOT_FOUND"}"#;

/// How the outcome of a command on a key is written.
#[derive(Clone, Copy, Debug)]
pub struct HttpFormat {
    /// The kind of body on success.
    pub body: Body,
    /// Response options taken from the request.
    pub form: Form,
    /// Whether this is a conditional write. If too few owners answer, its error then states that
    /// nothing was written.
    pub is_conditional: bool,
}

/// The body of a successful single-key response.
#[derive(Clone, Copy, Debug)]
pub enum Body {
    /// The raw value.
    Value,
    /// The raw value, or 304 if it still has this version.
    ValueUnless(Version),
    /// The value in its JSON envelope.
    Envelope,
    /// As [`Body::ValueUnless`] for a value of these types, and otherwise the envelope. No item has the version zero.
    ByType(Preferred, Version),
    /// No body: the item's metadata is in the headers.
    None,
    /// Confirms a put.
    Stored {
        /// Length of the value.
        bytes: usize,
        /// The TTL; 0 means no expiry.
        ttl_ms: u64,
    },
    /// Confirms a delete.
    Deleted,
    /// Confirms a TTL change.
    Touched {
        /// The new TTL; 0 means no expiry.
        ttl_ms: u64,
    },
    /// The counter's new value.
    Number,
    /// The value's new length.
    Length,
}

impl Body {
    /// Maps the reported TTL, if any, through `life`.
    #[must_use]
    pub fn with_ttl(mut self, life: impl Fn(u64) -> u64) -> Self {
        if let Self::Stored { ttl_ms, .. } | Self::Touched { ttl_ms } = &mut self {
            *ttl_ms = life(*ttl_ms);
        }
        self
    }
}

impl Format for HttpFormat {
    #[inline]
    fn operation(self) -> Operation {
        match self.body {
            Body::Value | Body::ValueUnless(_) | Body::Envelope | Body::ByType(..) | Body::None => {
                Operation::Get
            }
            Body::Deleted => Operation::Delete,
            Body::Stored { .. } | Body::Touched { .. } | Body::Number | Body::Length => {
                Operation::Put
            }
        }
    }

    fn copies_value(self) -> bool {
        matches!(self.body, Body::Envelope | Body::ByType(..))
    }

    #[inline]
    fn bytes_put(self) -> Option<usize> {
        match self.body {
            Body::Stored { bytes, .. } => Some(bytes),
            _ => None,
        }
    }

    #[inline]
    fn first_key(received: &[u8]) -> Option<&[u8]> {
        prefetch::first_key(received)
    }

    // Always inlined, to avoid copying the outcome.
    #[inline(always)]
    fn write(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        let mut writer = ResponseWriter::new(responses, context, self.form);
        match (self.body, &outcome) {
            (Body::Value, Outcome::Found(found)) if !found.is_collection() => {
                value(&mut writer, found, None)
            }
            _ => self.write_other(key, outcome, writer),
        }
    }
}

impl HttpFormat {
    /// Writes every response except that of a plain GET hit.
    fn write_other(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        mut writer: ResponseWriter<'_>,
    ) {
        match (self.body, outcome) {
            (
                _,
                Outcome::Found(found)
                | Outcome::Due {
                    found: Some(found), ..
                },
            ) if found.is_collection() && !matches!(self.body, Body::None) => {
                writer.error(&ApiError::of(&Outcome::WrongType, false));
            }
            (body, Outcome::Found(found)) => item(body, &mut writer, key, &found, None),
            (body, Outcome::Due { lease, found }) => match found {
                Some(found) => item(body, &mut writer, key, &found, lease),
                None => due(&mut writer, lease),
            },
            (body, Outcome::Stored(version)) => {
                written(&mut writer, key, Some(version), |out| {
                    let (done, bytes, ttl_ms) = match body {
                        Body::Stored { bytes, ttl_ms } => (&b"stored"[..], Some(bytes), ttl_ms),
                        Body::Touched { ttl_ms } => (&b"touched"[..], None, ttl_ms),
                        _ => (&b"stored"[..], None, 0),
                    };
                    out.extend_from_slice(b",\"");
                    out.extend_from_slice(done);
                    out.extend_from_slice(b"\":true");
                    if ttl_ms > 0 {
                        members::number(out, "ttl_ms", ttl_ms);
                    }
                    if let Some(bytes) = bytes {
                        members::number(out, "bytes", bytes as u64);
                    }
                });
            }
            (body, Outcome::Counted { version, number }) => {
                written(&mut writer, key, Some(version), |out| {
                    let name = match body {
                        Body::Length => "bytes",
                        _ => "value",
                    };
                    members::name(out, name);
                    // HTTP bounds its sums by those of an `i64`.
                    push_signed(out, number as i64);
                    members::number(out, "version", version.get());
                });
            }
            (_, Outcome::Deleted(_)) => {
                written(&mut writer, key, None, |out| {
                    out.extend_from_slice(b",\"deleted\":true");
                });
            }
            (_, Outcome::Missing) | (Body::Touched { .. }, Outcome::Unmet { present: None }) => {
                writer.respond(Status::NotFound, "application/json", MISS, &[NO_STORE]);
            }
            (_, Outcome::TooFewOwners { .. }) if self.is_conditional => {
                writer.error(&ApiError::of(&outcome, false).with_nothing_written());
            }
            (_, Outcome::TooFewOwners { .. } | Outcome::Unknown) if self.operation() != Operation::Get => {
                writer.error(&ApiError::of(&outcome, true).maybe_applied());
            }
            (Body::Length, Outcome::NotANumber) => writer.error(&ApiError::unsupported_encoding(
                "the body's Content-Encoding differs from that of the stored value; nothing was changed",
            )),
            (_, Outcome::OverBudget) => writer.over_budget(),
            _ => writer.error(&ApiError::of(&outcome, self.operation() != Operation::Get)),
        }
    }
}

/// Writes a miss for a lease request, with the token if the lease was granted.
fn due(writer: &mut ResponseWriter<'_>, lease: Option<LeaseToken>) {
    let token = lease.map(|lease| lease.number().to_string());
    let field = token.as_ref().map(|token| (TOKEN, token.as_bytes()));
    writer.error_with(&ApiError::due(lease.is_some()), field.as_slice());
}

/// Writes a hit, with the token if a lease to recompute the value was granted.
fn item(
    body: Body,
    writer: &mut ResponseWriter<'_>,
    key: &[u8],
    found: &Found<ValueView<'_>>,
    lease: Option<LeaseToken>,
) {
    let content_type = || found.attributes().content_type().unwrap_or(OCTETS);
    match body {
        Body::ByType(preferred, _) if !preferred.includes(content_type()) => {
            envelope(writer, key, found, lease)
        }
        Body::ValueUnless(known) | Body::ByType(_, known) if known == found.version => {
            not_modified(writer, found, lease)
        }
        Body::Value | Body::ValueUnless(_) | Body::ByType(..) => value(writer, found, lease),
        Body::Envelope => envelope(writer, key, found, lease),
        _ => metadata(writer, key, found),
    }
}

/// Writes a raw value. This is the hot path.
#[inline]
fn value(writer: &mut ResponseWriter<'_>, found: &Found<ValueView<'_>>, lease: Option<LeaseToken>) {
    let value = found.value;
    let responses = &mut *writer.responses;
    if let ValueView::Bytes(bytes) = value
        && !responses.has_room_for(bytes.len())
    {
        return writer.over_budget();
    }
    responses.status = 200;
    let (out, date) = (&mut responses.bytes, &writer.context.calendar.date);
    let (length, version) = (value.bytes().len(), Some(found.version.get()));
    let connection = writer.form.connection;
    match found.attributes {
        None if lease.is_none() => http::write_ok_octets(out, date, length, version, connection),
        _ => {
            let notes = Notes::of(found, lease, writer.context.now);
            responses.stale += u64::from(notes.is_stale());
            let fields = description(found.attributes()).chain(notes.with_cache_control());
            http::write_ok_with(fields, out, date, length, version, connection);
        }
    }
    responses.push_body(value);
}

/// The content headers stored with a value, plus security headers.
///
/// The security headers disable MIME sniffing and sandbox a stored page. It runs no scripts and has
/// an opaque origin, so it can neither act as the visitor nor read other keys.
fn description(attributes: Attributes<'_>) -> impl Iterator<Item = (&'static str, &[u8])> {
    let content_type = attributes.content_type();
    let fields: [Option<(&'static str, &[u8])>; 4] = [
        Some(("Content-Type", content_type.unwrap_or(OCTETS))),
        attributes
            .content_encoding()
            .map(|encoding| ("Content-Encoding", encoding)),
        Some(("X-Content-Type-Options", b"nosniff")),
        content_type.map(|_| ("Content-Security-Policy", NO_RIGHTS)),
    ];
    fields.into_iter().flatten()
}

/// Writes 304 Not Modified (RFC 9110 section 15.4.5).
fn not_modified(
    writer: &mut ResponseWriter<'_>,
    found: &Found<ValueView<'_>>,
    lease: Option<LeaseToken>,
) {
    let version = found.version.get().to_string();
    let tag = format!("\"{version}\"");
    let notes = Notes::of(found, lease, writer.context.now);
    let mut extra: Vec<(&str, &[u8])> = vec![
        ("ETag", tag.as_bytes()),
        ("X-Cache-Version", version.as_bytes()),
    ];
    extra.extend(notes.with_cache_control());
    let length = found.value.bytes().len() as u64;
    writer.head(Status::NotModified, None, length, &extra);
}

/// Builds the object about a key in the writer's scratch buffer; `rest` adds the operation's own members.
#[inline(always)]
fn about_key(
    writer: &mut ResponseWriter<'_>,
    key: &[u8],
    rest: impl FnOnce(&mut Vec<u8>),
) -> Vec<u8> {
    let mut body = std::mem::take(&mut writer.responses.scratch);
    body.clear();
    body.extend_from_slice(b"{\"key\":");
    push_text(&mut body, namespace::split(key).1);
    rest(&mut body);
    members::text(&mut body, "node", &writer.context.settings.node_id);
    members::owners(&mut body, OwnerIds::of(writer.context.view, key));
    body.push(b'}');
    body
}

/// Responds to a successful write.
fn written(
    writer: &mut ResponseWriter<'_>,
    key: &[u8],
    version: Option<Version>,
    rest: impl FnOnce(&mut Vec<u8>),
) {
    let body = about_key(writer, key, rest);
    let (date, connection) = (&writer.context.calendar.date, writer.form.connection);
    let responses = &mut *writer.responses;
    responses.status = 200;
    let version = version.map(Version::get);
    http::write_ok_json(&mut responses.bytes, date, body.len(), version, connection);
    responses.bytes.extend_from_slice(&body);
    writer.keep_scratch(body);
}

fn envelope(
    writer: &mut ResponseWriter<'_>,
    key: &[u8],
    found: &Found<ValueView<'_>>,
    lease: Option<LeaseToken>,
) {
    if !has_room_for_envelope(writer.responses, found.value) {
        return writer.over_budget();
    }
    let context = writer.context;
    let body = about_key(writer, key, |out| members::item(out, found, context));
    let notes = Notes::of(found, lease, context.now);
    writer.responses.stale += u64::from(notes.is_stale());
    let extra = match notes.fields().next() {
        None => &[NO_STORE][..],
        Some(_) => &Vec::from_iter(notes.fields().chain([NO_STORE])),
    };
    writer.respond(Status::Ok, "application/json", &body, extra);
    writer.keep_scratch(body);
}

/// A large envelope briefly needs three times the value's size: the value is base64-encoded, then
/// copied into the response buffer.
fn has_room_for_envelope(responses: &Responses, value: ValueView<'_>) -> bool {
    let bytes = value.bytes().len();
    let factor = if bytes < SHARED_VALUE_BYTES { 1 } else { 3 };
    responses.has_room_for(factor * bytes)
}

/// Responds to HEAD with the item's metadata.
fn metadata(writer: &mut ResponseWriter<'_>, key: &[u8], found: &Found<ValueView<'_>>) {
    let context = writer.context;
    let (times, origin) = (
        Times::of(found, context),
        origin_name(context.view, found.origin),
    );
    let version = found.version.get().to_string();
    let tag = format!("\"{version}\"");
    let last_updated = times.last_updated.to_string();
    let owners: Vec<&str> = OwnerIds::of(context.view, key).iter().collect();
    let owners = owners.join(",");
    let mut extra: Vec<(&str, &[u8])> = vec![
        ("ETag", tag.as_bytes()),
        ("X-Cache-Version", version.as_bytes()),
        ("X-Cache-Origin", origin.as_bytes()),
        ("X-Cache-Last-Updated", last_updated.as_bytes()),
        ("X-Cache-Owners", owners.as_bytes()),
        ("X-Cache-Node", context.settings.node_id.as_bytes()),
    ];
    let expiry = times
        .expiry
        .map(|(ttl_ms, at)| (ttl_ms.to_string(), at.to_string()));
    if let Some((ttl_ms, expires_at)) = &expiry {
        extra.push(("X-Cache-Ttl-Ms", ttl_ms.as_bytes()));
        extra.push(("X-Cache-Expires-At", expires_at.as_bytes()));
    }
    let notes = Notes::of(found, None, context.now);
    extra.extend(notes.with_cache_control());
    extra.extend(description(found.attributes()));
    let length = found.size() as u64;
    writer.head(Status::Ok, None, length, &extra);
}
