//! The fields of a batch body and of its items.
//!
//! A field under its documented name always counts. Another spelling with one meaning, such as
//! `ttlMs` or `"ttl": "10m"`, stands in for a documented field that is missing. A field that looks
//! like a TTL, a condition or a value but cannot be read fails its item. Any other is ignored.
//! Fields beside `items` are defaults for every item.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use simd_json::prelude::ValueAsScalar;
use simd_json::{BorrowedValue as Value, StaticNode};

use super::json::{Text, Whole};
use super::key_requests::duration_ms;
use super::members::BASE64;
use crate::clock::Version;
use crate::commands::Condition;
use crate::keyspace::batch::Kind;
use crate::namespace::Namespace;
use crate::server::ApiError;
use crate::server::parameters::{Meaning, folded, is_typo};
use crate::store::TAGS_MAX;

/// A list of keys or items, and the fields beside it.
pub(super) struct Body<'a, T> {
    pub(super) list: Vec<T>,
    pub(super) is_atomic: bool,
    pub(super) rest: Fields<'a>,
}

/// What a [`Body`] lists, and under which name.
trait Listed {
    const LIST: &'static str;
}

impl Listed for Text<'_> {
    const LIST: &'static str = "keys";
}

impl Listed for Fields<'_> {
    const LIST: &'static str = "items";
}

/// The fields of one item to put. `None` is a field that is missing or `null`.
#[derive(Default)]
pub(super) struct Fields<'a> {
    key: Option<Text<'a>>,
    value: Option<Text<'a>>,
    /// Whether a field for the value is empty. Another spelling may still have the value.
    has_empty_value: bool,
    value_encoding: Option<Text<'a>>,
    ttl_ms: Option<Whole>,
    if_version: Option<Whole>,
    if_absent: Option<bool>,
    tags: Option<Vec<Text<'a>>>,
    keep: Option<bool>,
    /// Fields under other names, without those that hold zero.
    others: Vec<(&'a str, Value<'a>)>,
}

impl<'a> Fields<'a> {
    pub(super) fn key(&self) -> &'a str {
        let other = || {
            let mut keys = self
                .others
                .iter()
                .filter(|(name, _)| name.eq_ignore_ascii_case("key"));
            keys.find_map(|(_, value)| text(value))
        };
        self.key.or_else(other).unwrap_or_default().0
    }

    /// The decoded value.
    pub(super) fn value(&self) -> Result<Cow<'a, [u8]>, ApiError> {
        let Some(Text(text)) = self.value.or(self.has_empty_value.then(Text::default)) else {
            return Err(ApiError::bad_request(
                "missing value; an empty one is \"value\": \"\"",
            ));
        };
        match self.value_encoding {
            Some(Text(encoding)) if is_base64(encoding) => base64(text).map(Cow::Owned),
            Some(Text(encoding)) if !is_plain_text(encoding) => Err(ApiError::bad_request(
                "value_encoding must be string or base64",
            )),
            _ => Ok(Cow::Borrowed(text.as_bytes())),
        }
    }

    /// 0 for no expiry.
    pub(super) fn ttl_ms(&self) -> Result<u64, ApiError> {
        u64::try_from(self.ttl_ms.map_or(0, |Whole(ttl_ms)| ttl_ms))
            .map_err(|_| ApiError::bad_request("ttl_ms must be zero or more"))
    }

    pub(super) fn keeps(&self) -> bool {
        self.keep == Some(true)
    }

    pub(super) fn tags(&self) -> impl Iterator<Item = &'a str> {
        self.tags.iter().flatten().map(|Text(tag)| *tag)
    }

    /// The precondition given by `if_version` or `if_absent`.
    pub(super) fn condition(&self) -> Result<Condition, ApiError> {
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

    /// Fills the missing fields from those beside the list.
    pub(super) fn with_defaults(mut self, shared: &Self) -> Self {
        self.value_encoding = self.value_encoding.or(shared.value_encoding);
        self.ttl_ms = self.ttl_ms.or(shared.ttl_ms);
        self.keep = self.keep.or(shared.keep);
        if self.if_version.is_none() && self.if_absent.is_none() {
            (self.if_version, self.if_absent) = (shared.if_version, shared.if_absent);
        }
        if let Some(tags) = &shared.tags {
            // One too many is enough to fail the item.
            self.tags
                .get_or_insert_default()
                .extend(tags.iter().take(TAGS_MAX + 1));
        }
        self
    }

    /// Moves other spellings into the documented fields.
    ///
    /// # Errors
    ///
    /// 400 if ignoring a field would lose a value, a TTL, a condition, tags or a namespace.
    pub(super) fn resolved(mut self, namespace: &Namespace) -> Result<Self, ApiError> {
        if self.others.is_empty() {
            return Ok(self);
        }
        self.key = Some(Text(self.key()));
        let mut unread = std::mem::take(&mut self.others);
        let has_ttl = |fields: &Self| fields.ttl_ms.is_some_and(|Whole(ms)| ms != 0);
        let mut ttls = unread
            .iter()
            .filter_map(|(name, value)| ttl(&folded(name), value));
        if !has_ttl(&self)
            && let Some(first) = ttls.next()
        {
            if ttls.any(|other| other != first) {
                return Err(ApiError::bad_request(
                    "two fields give different TTLs: use ttl_ms",
                ));
            }
            self.ttl_ms = Some(first);
        }
        unread.retain(|(name, value)| !self.adopt(&folded(name), value));

        for (name, value) in unread {
            let plain = folded(name);
            let advice = if Meaning::Ttl.is_in(&plain) && !has_ttl(&self) {
                "a TTL; use ttl_ms, or ttl with a unit, as in \"10m\""
            } else if is_value(&plain) && self.value.is_none() {
                "the value; use value, with a string"
            } else if Meaning::Condition.is_in(&plain) {
                "a condition; use if_version or if_absent"
            } else if Meaning::Tags.is_in(&plain) && self.tags.is_none() {
                "tags; use tags, with a list of strings"
            } else if is_other_namespace(&plain, &value, namespace) {
                NAMESPACE_ADVICE
            } else if let Some(advice) = advice_on_mode(&plain) {
                advice
            } else {
                continue;
            };
            return Err(unsafe_to_ignore(name, advice));
        }
        Ok(self)
    }

    /// Takes a field for the documented one that it spells, if that is missing.
    fn adopt(&mut self, name: &str, value: &Value<'a>) -> bool {
        let is_true = value.as_bool() == Some(true);
        match (name, text(value), value) {
            ("value" | "val", Some(text), _) => _ = self.value.get_or_insert(text),
            ("valueencoding", Some(name), _) => _ = self.value_encoding.get_or_insert(name),
            // Any other text under this name may be a program's own label, such as `gzip`.
            ("encoding", Some(name), _) if is_base64(name.0) || *folded(name.0) == *"hex" => {
                self.value_encoding.get_or_insert(name);
            }
            ("ifabsent" | "ifnotexists" | "nx", ..) if is_true => {
                self.if_absent.get_or_insert(true);
            }
            // Versions have 53 bits, so they are exact as floats.
            ("ifversion", ..) => match value.cast_f64().filter(|it| it.fract() == 0.0) {
                Some(version) => _ = self.if_version.get_or_insert(Whole(version as i64)),
                None => return false,
            },
            ("keep", ..) if is_true || value.cast_f64() == Some(1.0) || *value == "true" => {
                self.keep.get_or_insert(true);
            }
            ("tag", Some(tag), _) => _ = self.tags.get_or_insert(vec![tag]),
            ("tags", Some(tag), _) if !tag.0.contains(',') => {
                _ = self.tags.get_or_insert(vec![tag])
            }
            ("tags", _, Value::Array(list)) => match list.iter().map(text).collect() {
                Some(tags) => _ = self.tags.get_or_insert(tags),
                None => return false,
            },
            // An object under this name holds a program's own labels.
            ("tags", _, Value::Object(_)) => {}
            ("overwrite", ..) if is_true => {}
            _ => return false,
        }
        true
    }

    /// Checks the fields beside the keys of a get or a delete.
    ///
    /// # Errors
    ///
    /// 400 if ignoring one would lose a namespace, or the condition of a delete.
    pub(super) fn check_for_keys(&self, kind: Kind, namespace: &Namespace) -> Result<(), ApiError> {
        for (name, value) in &self.others {
            let plain = folded(name);
            if is_other_namespace(&plain, value, namespace) {
                return Err(unsafe_to_ignore(name, NAMESPACE_ADVICE));
            }
            if kind == Kind::Delete
                && let Some(advice) = advice_on_mode(&plain)
            {
                return Err(unsafe_to_ignore(name, advice));
            }
            if kind == Kind::Delete && Meaning::Condition.is_in(&plain) {
                let advice = "a condition; delete one key at a time, with If-Match";
                return Err(unsafe_to_ignore(name, advice));
            }
        }
        Ok(())
    }

    /// Reads the value of the field `name` of an item.
    fn read<A: MapAccess<'a>>(&mut self, name: &'a str, from: &mut A) -> Result<(), A::Error> {
        match name {
            "key" => read_once(&mut self.key, ("key", "a string"), from),
            "value" => read_once(&mut self.value, ("value", "a string"), from),
            "value_encoding" => read_once(
                &mut self.value_encoding,
                ("value_encoding", "a string"),
                from,
            ),
            "ttl_ms" => read_once(&mut self.ttl_ms, ("ttl_ms", "a whole number"), from),
            "if_version" => read_once(&mut self.if_version, ("if_version", "a whole number"), from),
            "if_absent" => read_once(&mut self.if_absent, ("if_absent", "true or false"), from),
            "tags" => {
                // Fast path for the documented form.
                let value = from.next_value()?;
                if !matches!(value, Value::Array(_)) || !self.adopt(name, &value) {
                    self.note(name, value);
                }
                Ok(())
            }
            _ => self.read_other(name, from),
        }
    }

    fn read_other<A: MapAccess<'a>>(
        &mut self,
        name: &'a str,
        from: &mut A,
    ) -> Result<(), A::Error> {
        self.note(name, from.next_value()?);
        Ok(())
    }

    fn note(&mut self, name: &'a str, value: Value<'a>) {
        self.has_empty_value |= value == "" && matches!(&*folded(name), "value" | "val");
        // Of all conditions, only this one is given by `false`.
        if !is_zero(&value) || name == "overwrite" && value == false {
            self.others.push((name, value));
        }
    }
}

/// The parser unescapes strings in place, so all of them are borrowed from the body.
fn text<'a>(value: &Value<'a>) -> Option<Text<'a>> {
    match value {
        Value::String(Cow::Borrowed(text)) => Some(Text(text)),
        _ => None,
    }
}

/// Whether this is what typed clients write for a field that they do not use.
fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Static(StaticNode::Null | StaticNode::Bool(false)) => true,
        Value::Static(_) => value.cast_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(members) => members.is_empty(),
    }
}

const NAMESPACE_ADVICE: &str = "a namespace; send the batch to /v1/ns/{namespace}/cache/batch/…";

fn unsafe_to_ignore(name: &str, lost: &str) -> ApiError {
    // Every item may repeat this message, so a long name is cut.
    let name: String = name.chars().take(32).collect();
    ApiError::bad_request(format!(
        "cannot read the field {name:?}: ignoring it could lose {lost}"
    ))
}

/// The TTL in milliseconds, if the name or the value of a field has a unit.
fn ttl(name: &str, value: &Value<'_>) -> Option<Whole> {
    let unit = [
        "ttl",
        "expiresin",
        "expirein",
        "expiration",
        "expiry",
        "expires",
        "expire",
    ]
    .iter()
    .find_map(|start| name.strip_prefix(start))?;
    let unit_ms = match unit {
        "" => {
            let ms = duration_ms(name, value.as_str()?.as_bytes()).ok()?;
            return i64::try_from(ms).ok().map(Whole);
        }
        // `expiry_ms` may be a point in time.
        _ if !name.starts_with("ttl") && !name.starts_with("expiresin") => return None,
        "ms" | "millis" | "milliseconds" => 1.0,
        "s" | "sec" | "secs" | "seconds" => 1000.0,
        _ => return None,
    };
    let amount = match value {
        Value::String(text) => text.parse().ok().filter(|it: &f64| it.is_finite())?,
        _ => value.cast_f64()?,
    };
    (amount > 0.0).then(|| Whole((amount * unit_ms).ceil() as i64))
}

fn is_value(name: &str) -> bool {
    ["v", "val", "data", "body", "content", "payload"].contains(&name) || is_typo(name, "value")
}

/// For a field that may ask for another kind of write.
fn advice_on_mode(name: &str) -> Option<&'static str> {
    let is_like = |names: &[&str]| {
        names
            .iter()
            .any(|it| name.starts_with(it) || is_typo(name, it))
    };
    if is_like(&["atomic", "transactional", "allornothing", "allornone"])
        || ["transaction", "tx", "txn"].contains(&name)
    {
        Some("atomicity; put \"atomic\": true beside the list")
    } else if is_like(&["dryrun", "validateonly"]) {
        Some("data; a batch has no trial run")
    } else {
        None
    }
}

fn is_other_namespace(name: &str, value: &Value<'_>, namespace: &Namespace) -> bool {
    Meaning::Namespace.is_in(name) && value.as_str() != Some(namespace.name())
}

fn is_base64(encoding: &str) -> bool {
    encoding == "base64" || ["base64", "b64", "base64url"].contains(&&*folded(encoding))
}

fn is_plain_text(encoding: &str) -> bool {
    ["", "string", "text", "plain", "raw", "utf8", "none"].contains(&&*folded(encoding))
}

/// Also decodes base64 that is URL-safe, unpadded or wrapped in lines, as other tools write it.
fn base64(text: &str) -> Result<Vec<u8>, ApiError> {
    let decoded = BASE64.decode(text).or_else(|_| {
        let plain = text.trim_end().trim_end_matches('=').bytes();
        let standard = plain.filter_map(|byte| match byte {
            b'\r' | b'\n' => None,
            b'-' => Some(b'+'),
            b'_' => Some(b'/'),
            byte => Some(byte),
        });
        STANDARD_NO_PAD.decode(standard.collect::<Vec<u8>>())
    });
    decoded.map_err(|_| ApiError::bad_request("the value is not valid base64"))
}

fn read_once<'de, A: MapAccess<'de>, T: Deserialize<'de>>(
    field: &mut Option<T>,
    (name, kind): (&'static str, &str),
    from: &mut A,
) -> Result<(), A::Error> {
    let wrong_type = |_| de::Error::custom(format_args!("{name} must be {kind}"));
    match std::mem::replace(field, from.next_value().map_err(wrong_type)?) {
        Some(_) => Err(de::Error::duplicate_field(name)),
        None => Ok(()),
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FieldsVisitor)
    }
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Fields<'de>, E> {
        Ok(Fields::default())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Fields<'de>, A::Error> {
        let mut fields = Fields::default();
        while let Some(Text(name)) = members.next_key()? {
            fields.read(name, &mut members)?;
        }
        Ok(fields)
    }
}

impl<'de, T: Listed + Deserialize<'de>> Deserialize<'de> for Body<'de, T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(BodyVisitor(PhantomData))
    }
}

struct BodyVisitor<T>(PhantomData<T>);

impl<'de, T: Listed + Deserialize<'de>> Visitor<'de> for BodyVisitor<T> {
    type Value = Body<'de, T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let (mut list, mut is_atomic, mut rest) = (None, None, Fields::default());
        while let Some(Text(name)) = members.next_key()? {
            if name == "atomic" {
                read_once(&mut is_atomic, ("atomic", "true or false"), &mut members)?;
                continue;
            }
            if name != T::LIST {
                rest.read_other(name, &mut members)?;
                continue;
            }
            let read: Option<Vec<T>> = members.next_value()?;
            if list.replace(read.unwrap_or_default()).is_some() {
                return Err(de::Error::duplicate_field(T::LIST));
            }
        }
        let list = list.ok_or_else(|| de::Error::missing_field(T::LIST))?;
        // The value has no default, so a field such as `data` beside the list loses nothing.
        rest.value = Some(Text(""));
        Ok(Body {
            list,
            is_atomic: is_atomic == Some(true),
            rest,
        })
    }
}
