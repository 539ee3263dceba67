//! Many keys in one request: `/v1/cache/batch/{get,put,delete}`.
//!
//! There is one result for each item, in the same order. A malformed item gets an error of its own and
//! does not fail the others. Sizes are bounded: at most
//! `HYPERCACHE_BATCH_LIMIT` items, and a response over [`RESPONSE_BYTES_MAX`] is refused with 413
//! rather than built.
//!
//! simd-json parses bodies into borrowed strings. It builds its tape without recursion but skips
//! unknown members recursively, so the nesting depth is checked first. `null` counts as absent,
//! because Go clients encode an empty list as `null`.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::key_requests::{expiry, with_tags};
use super::owners::OwnerIds;
use super::render::ItemFields;
use crate::auth::{Identity, Scope};
use crate::clients::keyspace::batch::{COPIES_BYTES_MAX, ITEM_BYTES, Kind, RESPONSE_BYTES_MAX};
use crate::clients::keyspace::keys::{check_right, stored, value_in};
use crate::clock::{UnixMs, Version};
use crate::commands::Consistency;
use crate::commands::{Action, Command, CommandId, Condition, Fanout, Outcome};
use crate::http::Status;
use crate::namespace::{self, Namespace};
use crate::server::errors::WriteOutcome;
use crate::server::response::{as_text, to_json};
use crate::server::{ApiError, Context, ResponseWriter};
use crate::store::NewAttributes;

/// The length of the shortest item in JSON: `"",`.
const ITEM_TEXT_MIN: usize = 3;

/// How deeply arrays and objects may nest in a batch body.
const NESTING_MAX: usize = 32;

/// How many JSON values a body may have per allowed item. An item with all its fields and tags fits.
const VALUES_PER_ITEM: usize = 20;

/// Values allowed beyond that, for unknown members.
const VALUES_SPARE: usize = 10_000;

/// A batch request with its unparsed body.
#[derive(Debug)]
pub struct Request {
    pub kind: Kind,
    namespace: Namespace,
    body: Vec<u8>,
    consistency: Consistency,
    /// The caller, if its access is restricted to some keys.
    caller: Option<Identity>,
}

/// One item of a batch, while other cores work on it.
#[derive(Debug)]
pub enum Entry {
    /// Submitted: the outcome will be in the fanout.
    Asked {
        /// The command's id in the fanout.
        command: CommandId,
        /// The length of the value, for a put.
        bytes: usize,
    },
    /// Rejected without running a command.
    Refused {
        /// The key as the client sent it.
        key: String,
        /// Why the item was rejected.
        error: ApiError,
    },
}

#[derive(Deserialize)]
struct KeysBody<'a> {
    #[serde(borrow, deserialize_with = "or_absent")]
    keys: Vec<Text<'a>>,
}

#[derive(Deserialize)]
struct ItemsBody<'a> {
    #[serde(borrow, deserialize_with = "or_absent")]
    items: Vec<Option<Object<PutItem<'a>>>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PutItem<'a> {
    #[serde(borrow)]
    key: Text<'a>,
    #[serde(borrow)]
    value: Text<'a>,
    #[serde(borrow)]
    value_encoding: Text<'a>,
    ttl_ms: Option<Whole>,
    if_version: Option<Whole>,
    if_absent: Option<bool>,
    #[serde(borrow)]
    tags: Option<Vec<Text<'a>>>,
    keep: Option<bool>,
}

impl PutItem<'_> {
    /// The precondition given by `if_version` or `if_absent`.
    fn condition(&self) -> Result<Condition, ApiError> {
        match (self.if_version, self.if_absent) {
            (None, None | Some(false)) => Ok(Condition::Any),
            (None, Some(true)) => Ok(Condition::Absent),
            (Some(Whole(version)), None | Some(false)) => {
                let version = u64::try_from(version).ok().and_then(Version::new);
                version
                    .map(Condition::Version)
                    .ok_or_else(|| ApiError::bad_request("if_version is not a valid version"))
            }
            (Some(_), Some(true)) => Err(ApiError::bad_request(
                "if_version and if_absent are mutually exclusive",
            )),
        }
    }
}

/// Deserializes `null` as the default value.
fn or_absent<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// A string borrowed from the body, which the parser unescapes in place. Empty for `null`.
#[derive(Clone, Copy, Default)]
struct Text<'a>(&'a str);

impl<'de: 'a, 'a> Deserialize<'de> for Text<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Text<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Text<'de>, E> {
        Ok(Text(text))
    }

    fn visit_unit<E: de::Error>(self) -> Result<Text<'de>, E> {
        Ok(Text::default())
    }
}

/// Accepts only a JSON object. Derived deserializers would also accept an array of field values.
struct Object<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Object<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Self::Value, A::Error> {
        T::deserialize(MapAccessDeserializer::new(members)).map(Object)
    }
}

/// An integer in any JSON notation: some clients encode 60000 as 60000.0 or 6e4.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Whole(i64);

impl<'de> Deserialize<'de> for Whole {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(WholeVisitor)
    }
}

struct WholeVisitor;

impl Visitor<'_> for WholeVisitor {
    type Value = Whole;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a 64-bit integer")
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Whole, E> {
        Ok(Whole(number))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Whole, E> {
        let unsigned = de::Unexpected::Unsigned(number);
        let signed = i64::try_from(number).map_err(|_| E::invalid_value(unsigned, &self))?;
        Ok(Whole(signed))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Whole, E> {
        // Exclude ±2^63: numbers just outside the range of i64 round to it.
        let fits = number.abs() < 9_223_372_036_854_775_808.0;
        if fits && number.fract() == 0.0 {
            Ok(Whole(number as i64))
        } else {
            Err(E::invalid_value(de::Unexpected::Float(number), &self))
        }
    }
}

impl Request {
    pub fn new(kind: Kind, namespace: Namespace, body: Vec<u8>, consistency: Consistency) -> Self {
        Self {
            kind,
            namespace,
            body,
            consistency,
            caller: None,
        }
    }

    /// Sets the caller. Items whose keys it may not access are rejected.
    #[must_use]
    pub fn of(self, caller: Option<&Identity>) -> Self {
        // A caller without partial rights is already authorized for all keys.
        let caller = caller.filter(|caller| !caller.partial.is_empty());
        Self {
            caller: caller.cloned(),
            ..self
        }
    }

    /// Estimated memory use: the body, the parts copied to other cores, and the items.
    pub fn weight(&self, items_max: usize) -> usize {
        let items = items_max.min(self.body.len() / ITEM_TEXT_MIN);
        2 * self.body.len() + items * ITEM_BYTES
    }

    /// Parses the body and adds one command per valid item to `fanout`.
    ///
    /// # Errors
    ///
    /// 400 for a malformed body, 413 for more than `items_max` items. No commands are added then.
    pub fn ask(
        &mut self,
        fanout: &mut Fanout,
        items_max: usize,
        now: UnixMs,
    ) -> Result<Vec<Entry>, ApiError> {
        let mut text = std::mem::take(&mut self.body);
        replace_lone_surrogates(&mut text);
        fanout.limit_copies(COPIES_BYTES_MAX);
        if self.kind == Kind::Put {
            let expected = "{\"items\":[{\"key\",\"value\",…}]}";
            let body: ItemsBody<'_> = parse(&mut text, items_max, expected)?;
            bound(body.items.len(), items_max)?;
            let item = |item: Option<Object<_>>| item.map_or_else(PutItem::default, |item| item.0);
            let items = body.items.into_iter().map(item);
            let put = |item: PutItem<'_>| {
                let entry = self.put(&item, now, fanout);
                // An error about the key comes before one about the rest of the item.
                entry.unwrap_or_else(|error| self.one(item.key.0, 0, Err(error), fanout))
            };
            return Ok(items.map(put).collect());
        }
        let body: KeysBody<'_> = parse(&mut text, items_max, "{\"keys\":[…]}")?;
        bound(body.keys.len(), items_max)?;
        let action = || match self.kind {
            Kind::Get => Action::Get,
            _ => Action::Delete,
        };
        let ask = |Text(key)| self.one(key, 0, Ok(action()), fanout);
        Ok(body.keys.into_iter().map(ask).collect())
    }

    fn put(&self, item: &PutItem<'_>, now: UnixMs, fanout: &mut Fanout) -> Result<Entry, ApiError> {
        let not_base64 = |_| ApiError::bad_request("the value is not valid base64");
        let value = match item.value_encoding.0 {
            "base64" => Cow::Owned(STANDARD.decode(item.value.0).map_err(not_base64)?),
            _ => Cow::Borrowed(item.value.0.as_bytes()),
        };
        let tags = item.tags.iter().flatten().map(|Text(tag)| tag.as_bytes());
        let attributes = match item.keep {
            Some(true) => NewAttributes::default().kept(),
            _ => NewAttributes::default(),
        };
        let attributes = with_tags(attributes, &self.namespace, tags)?;
        let condition = item.condition()?;
        let ttl_ms = u64::try_from(item.ttl_ms.map_or(0, |Whole(ttl_ms)| ttl_ms))
            .map_err(|_| ApiError::bad_request("ttl_ms must be zero or more"))?;
        let expires_at = expiry(ttl_ms, now);
        let put = Action::put_if(condition, value_in(&value), attributes.to_put(), expires_at);
        Ok(self.one(item.key.0, value.len(), Ok(put), fanout))
    }

    /// Adds the command of one item to `fanout`, or refuses the item.
    fn one(
        &self,
        key: &str,
        bytes: usize,
        action: Result<Action<'_>, ApiError>,
        fanout: &mut Fanout,
    ) -> Entry {
        let scope = match self.kind {
            Kind::Get => Scope::Read,
            Kind::Put | Kind::Delete => Scope::Write,
        };
        let asked = check_right(self.caller.as_ref(), scope, &self.namespace, key.as_bytes())
            .and_then(|()| stored(&self.namespace, key.as_bytes()))
            .and_then(|key| Ok(fanout.ask(Command::new(&key, action?, self.consistency))));
        match asked {
            Ok(command) => Entry::Asked { command, bytes },
            Err(error) => Entry::Refused {
                key: key.to_owned(),
                error,
            },
        }
    }

    /// Writes the response; every batch of `fanout` must have returned.
    pub fn respond(&self, entries: &[Entry], fanout: &Fanout, writer: &mut ResponseWriter<'_>) {
        let mut body = Vec::with_capacity(64 + entries.len() * 64);
        match self.results(entries, fanout, writer, &mut body) {
            Ok(()) => writer.respond(Status::Ok, "application/json", &body, &[]),
            Err(error) if error == ApiError::over_budget() => writer.over_budget(),
            Err(error) => writer.error(&error),
        }
    }

    fn results(
        &self,
        entries: &[Entry],
        fanout: &Fanout,
        writer: &ResponseWriter<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), ApiError> {
        out.extend_from_slice(b"{\"results\":[");
        for (index, entry) in entries.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            to_json(out, &self.result(entry, fanout, writer.context)?)?;
            if out.len() > RESPONSE_BYTES_MAX {
                return Err(response_too_large());
            }
            // The body exists twice while it is copied into the response buffer.
            if !writer.responses.has_room_for(2 * out.len()) {
                return Err(ApiError::over_budget());
            }
        }
        out.extend_from_slice(b"],\"node\":");
        to_json(out, &writer.context.settings.node_id)?;
        out.push(b'}');
        Ok(())
    }

    /// Builds the result of one item. An error fails the whole batch.
    fn result<'a>(
        &self,
        entry: &'a Entry,
        fanout: &'a Fanout,
        context: &Context<'a>,
    ) -> Result<ItemResult<'a>, ApiError> {
        let (command, bytes) = match entry {
            Entry::Asked { command, bytes } => (*command, *bytes),
            Entry::Refused { key, error } => return Ok(self.failed(key.into(), error.clone())),
        };
        let (key, outcome) = fanout
            .outcome(command)
            .ok_or_else(|| ApiError::internal("the owning core did not answer"))?;
        let owners = Some(OwnerIds::of(context.view, key));
        let key = as_text(namespace::split(key).1);
        Ok(match outcome {
            Outcome::Missing => self.done(key, false),
            Outcome::Found(found) => ItemResult {
                value: Some(ItemFields::of(&found, context)),
                owners,
                ..self.done(key, true)
            },
            Outcome::Stored(version) => ItemResult {
                bytes: Some(bytes),
                version: Some(version.get()),
                owners,
                ..self.done(key, true)
            },
            Outcome::Deleted(_) => ItemResult {
                owners,
                ..self.done(key, true)
            },
            Outcome::Unmet { present } => ItemResult {
                version: present.map(Version::get),
                ..self.failed(key, ApiError::of(&outcome, false))
            },
            Outcome::OverRequestLimit => return Err(response_too_large()),
            Outcome::OverBudget => return Err(ApiError::over_budget()),
            _ => self.failed(key, ApiError::of(&outcome, self.kind != Kind::Get)),
        })
    }

    fn done<'a>(&self, key: Cow<'a, str>, success: bool) -> ItemResult<'a> {
        let if_kind = |kind| (self.kind == kind).then_some(success);
        ItemResult {
            key,
            found: if_kind(Kind::Get),
            stored: if_kind(Kind::Put),
            deleted: if_kind(Kind::Delete),
            ..ItemResult::default()
        }
    }

    fn failed<'a>(&self, key: Cow<'a, str>, error: ApiError) -> ItemResult<'a> {
        ItemResult {
            error: Some(error.message),
            code: Some(error.code),
            outcome: error.outcome,
            ..self.done(key, false)
        }
    }
}

fn bound(items: usize, items_max: usize) -> Result<(), ApiError> {
    if items > items_max {
        return Err(ApiError::too_large(format!(
            "the batch has {items} items, but the limit is {items_max}; split it"
        )));
    }
    Ok(())
}

/// Parses a body that is a single JSON object.
///
/// # Errors
///
/// 400, with a message that shows the `expected` form. 413 if the body has far more values than
/// `items_max` items need: parsed, tiny values take fifty times the memory of their text.
pub(super) fn parse<'a, T: Deserialize<'a>>(
    body: &'a mut [u8],
    items_max: usize,
    expected: &str,
) -> Result<T, ApiError> {
    let (depth, values) = depth_and_values(body);
    if depth > NESTING_MAX {
        return Err(ApiError::bad_request(format!(
            "the body nests more than {NESTING_MAX} levels deep"
        )));
    }
    let values_max = items_max
        .saturating_mul(VALUES_PER_ITEM)
        .saturating_add(VALUES_SPARE);
    if values > values_max {
        return Err(ApiError::too_large(format!(
            "the body has more than {values_max} JSON values; split it"
        )));
    }
    match simd_json::serde::from_slice(body) {
        Ok(Object(body)) => Ok(body),
        Err(error) => Err(ApiError::bad_request(format!(
            "the body is not JSON of the form {expected}: {error}"
        ))),
    }
}

fn response_too_large() -> ApiError {
    ApiError::too_large(format!(
        "the answer would exceed {RESPONSE_BYTES_MAX} bytes; ask for fewer keys at once"
    ))
}

/// Replaces each unpaired surrogate escape with U+FFFD.
///
/// JavaScript can cut a string in the middle of an emoji and escape the remaining half. That is not
/// a character (RFC 8259 section 8.2), and the parser would reject the whole body. Browsers make
/// the same replacement when they send plain text, and so does Go.
fn replace_lone_surrogates(body: &mut [u8]) {
    let mut at = 0;
    while let Some(found) = memchr::memchr(b'\\', &body[at..]) {
        at += found;
        let low = || body.get(at + 6..).and_then(escaped_unit);
        at += match escaped_unit(&body[at..]) {
            Some(0xd800..0xdc00) if matches!(low(), Some(0xdc00..0xe000)) => 12,
            Some(0xd800..0xe000) => {
                body[at + 2..at + 6].copy_from_slice(b"fffd");
                6
            }
            // Skip the escaped byte too: in `\\`, the second backslash starts no escape.
            _ => 2.min(body.len() - at),
        };
    }
}

/// Parses a leading `\uXXXX` as a UTF-16 code unit.
fn escaped_unit(text: &[u8]) -> Option<u16> {
    let digits = text.strip_prefix(b"\\u")?.first_chunk::<4>()?;
    digits.iter().try_fold(0, |unit, digit| {
        let digit = char::from(*digit).to_digit(16)?;
        Some(unit << 4 | digit as u16)
    })
}

/// The maximum nesting depth of arrays and objects, and an upper bound on the values in them.
/// Malformed JSON is left for the parser to reject.
fn depth_and_values(body: &[u8]) -> (usize, usize) {
    let mut values = 0;
    let (mut depth, mut deepest, mut in_string, mut escaped) = (0_usize, 0, false, false);
    for &byte in body {
        if in_string {
            match byte {
                _ if escaped => escaped = false,
                b'\\' => escaped = true,
                b'"' => in_string = false,
                _ => {}
            }
            continue;
        }
        match byte {
            b'"' => in_string = true,
            b',' => values += 1,
            b'[' | b'{' => {
                values += 1;
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    (deepest, values)
}

/// The result of one item. Fields that do not apply are omitted.
#[derive(Default, Serialize)]
struct ItemResult<'a> {
    key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    found: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stored: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    #[serde(flatten)]
    value: Option<ItemFields<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    owners: Option<OwnerIds<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Cow<'static, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<WriteOutcome>,
    /// The version written, or the current version if the precondition failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_halves_that_stand_alone_are_replaced() {
        for (given, expected) in [
            (r"ab\ud83d", r"ab\ufffd"),
            (r"\ude00ab", r"\ufffdab"),
            (r"\ud83d\ude00", r"\ud83d\ude00"),
            (r"\uD83D\uD83D\uDE00\uDE00", r"\ufffd\uD83D\uDE00\ufffd"),
            (r"\ud83d\n\ude00", r"\ufffd\n\ufffd"),
            (
                r"\\ud83d \u00e9 \ud7ff\ue000",
                r"\\ud83d \u00e9 \ud7ff\ue000",
            ),
            (r"\ud83", r"\ud83"),
            (r"\u+83d", r"\u+83d"),
            ("\\", "\\"),
        ] {
            let mut body = given.as_bytes().to_vec();
            replace_lone_surrogates(&mut body);
            assert_eq!(String::from_utf8(body).unwrap(), expected, "{given}");
        }
    }

    #[test]
    fn depth_and_values_are_counted_outside_strings() {
        assert_eq!(depth_and_values(br#"{"keys":["[[,[[",""]}"#), (2, 3));
        assert_eq!(depth_and_values(br#"{"a":"\"[["}"#), (1, 1));
        assert_eq!(depth_and_values(&[b'['; 1000]).0, 1000);
    }

    #[test]
    fn a_flood_of_tiny_values_is_not_parsed() {
        let body = format!(r#"{{"items":[{}{{}}]}}"#, "{},".repeat(VALUES_SPARE));
        let is_parsed = |items_max| {
            parse::<ItemsBody<'_>>(&mut body.clone().into_bytes(), items_max, "").is_ok()
        };
        assert!(!is_parsed(10) && is_parsed(VALUES_SPARE));
    }
}
