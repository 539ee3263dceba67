//! Reads JSON request bodies, within limits.
//!
//! simd-json parses bodies into borrowed strings. It builds its tape without recursion but reads
//! unknown members recursively, so the nesting depth is checked first. `null` counts as absent,
//! because Go clients encode an empty list as `null`.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use simd_json::ErrorType;

use crate::server::ApiError;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// How deeply arrays and objects may nest in a batch body.
const NESTING_MAX: usize = 32;

/// How many JSON values a body may have per allowed item. An item with all its fields and tags fits.
const VALUES_PER_ITEM: usize = 20;

/// Values allowed beyond that, for unknown members.
const VALUES_SPARE: usize = 10_000;

/// A string borrowed from the body, which the parser unescapes in place. Empty for `null`.
#[derive(Clone, Copy, Default)]
pub(super) struct Text<'a>(pub(super) &'a str);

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
pub(super) struct Whole(pub(super) i64);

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
    // Windows tools start a file with a byte order mark (RFC 8259 section 8.1).
    let start = if body.starts_with(BYTE_ORDER_MARK) {
        BYTE_ORDER_MARK.len()
    } else {
        0
    };
    let body = &mut body[start..];
    replace_lone_surrogates(body);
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
            "the body is not JSON of the form {expected}: {}",
            cause(&error)
        ))),
    }
}

/// simd-json displays its errors as the names of its own variants.
fn cause(error: &simd_json::Error) -> String {
    match error.error() {
        ErrorType::Serde(message) => message.clone(),
        ErrorType::InvalidUtf8 => "it is not UTF-8".to_owned(),
        ErrorType::Eof => "it is empty, or ends too early".to_owned(),
        ErrorType::ExpectedMap => "expected an object".to_owned(),
        ErrorType::ExpectedArray => "expected a list".to_owned(),
        ErrorType::ExpectedBoolean => "expected true or false".to_owned(),
        ErrorType::ExpectedString => "expected a string".to_owned(),
        _ => format!(
            "a syntax error near byte {}; JSON has no comments, trailing commas, single quotes or NaN",
            error.index()
        ),
    }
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
    let (mut values, mut depth, mut deepest) = (0, 0_usize, 0);
    let mut rest = body;
    while let [byte, behind @ ..] = rest {
        rest = behind;
        match byte {
            b'"' => rest = behind_string(rest),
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

/// What follows the closing quote of a string whose contents `text` begins with.
fn behind_string(mut text: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr2(b'"', b'\\', text) {
        if text[at] == b'"' {
            return &text[at + 1..];
        }
        text = text.get(at + 2..).unwrap_or_default();
    }
    &[]
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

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
        let is_parsed =
            |items_max| parse::<IgnoredAny>(&mut body.clone().into_bytes(), items_max, "").is_ok();
        assert!(!is_parsed(10) && is_parsed(VALUES_SPARE));
    }
}
