//! Writes the outcomes of commands as replies.

use std::ops::Range;

use super::parser::keys_to_prefetch;
use super::reply::{
    Error, OK, Resp, push_array, push_bulk, push_integer, push_length, push_null, push_word,
};
use super::time::{ExpiryUnit, Moment};
use crate::clock::Origin;
use crate::collections::type_name;
use crate::commands::change::Present;
use crate::commands::{Found, LeaseToken, Outcome};
use crate::server::pipeline::Format;
use crate::server::{ApiError, Context, Responses};
use crate::store::ValueView;
use crate::telemetry::latency::Operation;
use crate::telemetry::protocols::REDIS_ERROR_CODES;

/// How the outcome of a command is written.
#[derive(Clone, Copy, Debug)]
pub struct RedisFormat {
    pub reply: Reply,
    /// The client's protocol version.
    pub resp: Resp,
}

/// What a reply reports about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The value.
    Value,
    /// The value, or null for a collection, as in MGET.
    ValueOrNull,
    /// The value and a lease token.
    Lease,
    /// A range of the value. Negative offsets count from the end.
    Part {
        /// The first byte.
        first: i32,
        /// The last byte, inclusive.
        last: i32,
    },
    /// The value's length.
    Length,
    /// Whether the key exists.
    IsThere,
    /// The value's type, for TYPE.
    Type,
    /// The value's encoding, for OBJECT ENCODING.
    Encoding,
    /// The item's approximate memory use.
    Memory,
    /// The TTL or expiry time.
    Expiry(ExpiryUnit),
    /// OK, or null if the condition failed. Holds the value's length.
    Stored(u32),
    /// 1 if written, otherwise 0. Holds the value's length.
    IsStored(u32),
    /// 1 if deleted, otherwise 0.
    IsDeleted,
    /// The counter's new value, or the length after APPEND.
    Number,
}

impl Reply {
    /// Whether the reply to a read depends on the value, and not only on the rest of the item.
    pub fn needs_value(self) -> bool {
        !matches!(self, Self::IsThere | Self::Encoding | Self::Expiry(_))
    }
}

/// The average memory overhead of a small item (docs/internals.md).
const ITEM_OVERHEAD: usize = 30;

impl Format for RedisFormat {
    fn error_code(reply: &[u8]) -> Option<&'static str> {
        let word = reply
            .strip_prefix(b"-")?
            .split(u8::is_ascii_whitespace)
            .next()?;
        let mut codes = REDIS_ERROR_CODES.into_iter();
        Some(
            codes
                .find(|code| code.as_bytes() == word)
                .unwrap_or("_OTHER"),
        )
    }

    #[inline]
    fn operation(self) -> Operation {
        match self.reply {
            Reply::Stored(_) | Reply::IsStored(_) | Reply::Number => Operation::Put,
            Reply::IsDeleted => Operation::Delete,
            _ => Operation::Get,
        }
    }

    #[inline]
    fn first_key(received: &[u8]) -> Option<&[u8]> {
        keys_to_prefetch(received).next()
    }

    fn bytes_put(self) -> Option<usize> {
        match self.reply {
            Reply::Stored(bytes) | Reply::IsStored(bytes) => Some(bytes as usize),
            _ => None,
        }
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
        match (self.reply, &outcome) {
            (Reply::Value | Reply::ValueOrNull, Outcome::Found(found))
                if !found.is_collection() =>
            {
                value(responses, found.value)
            }
            (Reply::Value | Reply::ValueOrNull, Outcome::Missing) => {
                push_null(&mut responses.bytes, self.resp)
            }
            (Reply::Stored(_), Outcome::Stored(_)) => responses.bytes.extend_from_slice(OK),
            _ => self.write_rare(key, outcome, responses, &Moment::of(context)),
        }
    }
}

/// Writes a value as a bulk string. This is the hot path.
// Inlined, it lies behind so many branches that the compiler takes it for cold and inlines nothing.
#[inline(never)]
fn value(responses: &mut Responses, value: ValueView<'_>) {
    if let ValueView::Bytes(bytes) = value
        && !responses.has_room_for(bytes.len())
    {
        return over_budget(responses);
    }
    push_length(&mut responses.bytes, b'$', value.bytes().len());
    responses.push_body(value);
    responses.bytes.extend_from_slice(b"\r\n");
}

/// Writes the reply that an owner has computed.
pub fn computed(responses: &mut Responses, reply: &[u8]) {
    if let Some(error) = Error::of_reply(reply) {
        return error.answer(responses);
    }
    match responses.has_room_for(reply.len()) {
        true => responses.bytes.extend_from_slice(reply),
        false => over_budget(responses),
    }
}

/// Refuses a reply for which the node has no memory.
#[cold]
pub fn over_budget(responses: &mut Responses) {
    responses.over_budget += 1;
    Error::from(ApiError::over_budget()).answer(responses);
}

fn found(present: Present<'_>) -> Outcome<ValueView<'_>> {
    Outcome::Found(Found {
        value: ValueView::Bytes(present.value),
        attributes: Some(ValueView::Bytes(present.attributes.bytes())),
        version: present.version,
        // A placeholder: no reply includes the origin.
        origin: Origin(0),
        expires_at: present.expires_at,
    })
}

impl RedisFormat {
    /// Appends the reply to a command inside a script or transaction.
    pub fn push(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        moment: &Moment,
        out: &mut Vec<u8>,
    ) {
        let mut responses = Responses::default();
        responses.is_flat = true;
        std::mem::swap(&mut responses.bytes, out);
        self.write_rare(key, outcome, &mut responses, moment);
        *out = responses.bytes;
    }

    /// Like [`RedisFormat::push`], for a read of an item that a change would get.
    pub fn push_read(
        self,
        key: &[u8],
        present: Option<Present<'_>>,
        moment: &Moment,
        out: &mut Vec<u8>,
    ) {
        match (present.and_then(|it| it.string()), self.reply) {
            (Some(string), Reply::Length) => push_integer(out, string.size() as i64),
            (Some(string), Reply::Part { first, last }) => {
                push_bulk(out, &string.read(part(string.size(), first, last)));
            }
            _ => self.push(key, present.map_or(Outcome::Missing, found), moment, out),
        }
    }

    fn write_rare(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        moment: &Moment,
    ) {
        let out = &mut responses.bytes;
        let needs_string = matches!(
            self.reply,
            Reply::Value | Reply::Lease | Reply::Part { .. } | Reply::Length
        );
        match outcome {
            Outcome::Found(found)
            | Outcome::Due {
                found: Some(found), ..
            } if needs_string && found.is_collection() => {
                Error::wrong_type().answer(responses);
            }
            Outcome::Found(found) if self.reply == Reply::Lease => {
                self.leased(Some(found.value), None, responses);
            }
            Outcome::Missing if self.reply == Reply::Lease => self.leased(None, None, responses),
            Outcome::Due { lease, found } => {
                self.leased(found.map(|found| found.value), lease, responses);
            }
            Outcome::Computed(found) if self.reply.needs_value() => {
                computed(responses, found.value.bytes());
            }
            Outcome::Found(found) | Outcome::Computed(found) => {
                self.found(key, &found, responses, moment);
            }
            Outcome::Missing => self.missing(responses, moment),
            Outcome::Stored(_) if matches!(self.reply, Reply::Stored(_)) => {
                out.extend_from_slice(OK);
            }
            Outcome::Stored(_) | Outcome::Deleted(_) => push_integer(out, 1),
            Outcome::Unmet { .. } if matches!(self.reply, Reply::Stored(_) | Reply::Number) => {
                push_null(out, self.resp);
            }
            Outcome::Unmet { .. } => push_integer(out, 0),
            Outcome::Counted { number, .. } => {
                push_integer(out, i64::try_from(number).unwrap_or(i64::MAX));
            }
            failed => {
                responses.over_budget += u64::from(matches!(failed, Outcome::OverBudget));
                let is_plain = matches!(self.reply, Reply::Stored(_));
                if let Some(error) = Error::of(&failed, is_plain) {
                    error.answer(responses);
                }
            }
        }
    }

    /// Writes the GETLEASE reply: the value and the lease token, either of which may be null.
    fn leased(
        self,
        found: Option<ValueView<'_>>,
        lease: Option<LeaseToken>,
        responses: &mut Responses,
    ) {
        if let Some(ValueView::Bytes(bytes)) = found
            && !responses.has_room_for(bytes.len())
        {
            return over_budget(responses);
        }
        push_array(&mut responses.bytes, 2);
        match found {
            Some(found) => value(responses, found),
            None => push_null(&mut responses.bytes, self.resp),
        }
        match lease {
            Some(lease) => {
                push_bulk(&mut responses.bytes, lease.number().to_string().as_bytes());
            }
            None => push_null(&mut responses.bytes, self.resp),
        }
    }

    /// Writes the reply for a miss.
    fn missing(self, responses: &mut Responses, moment: &Moment) {
        let out = &mut responses.bytes;
        match self.reply {
            Reply::Part { .. } => push_bulk(out, b""),
            Reply::Type => push_word(out, "none"),
            Reply::Expiry(expiry) => push_integer(out, expiry.told(None, moment)),
            Reply::Length | Reply::IsThere => push_integer(out, 0),
            _ => push_null(out, self.resp),
        }
    }

    /// Writes the reply for a hit.
    fn found(
        self,
        key: &[u8],
        found: &Found<ValueView<'_>>,
        responses: &mut Responses,
        moment: &Moment,
    ) {
        let bytes = found.value.bytes();
        let out = &mut responses.bytes;
        match self.reply {
            Reply::ValueOrNull if found.is_collection() => push_null(out, self.resp),
            Reply::Value | Reply::ValueOrNull => value(responses, found.value),
            Reply::Part { first, last } => {
                let part = &bytes[part(bytes.len(), first, last)];
                match responses.has_room_for(part.len()) {
                    true => push_bulk(&mut responses.bytes, part),
                    false => over_budget(responses),
                }
            }
            Reply::Length => push_integer(out, bytes.len() as i64),
            Reply::Type => push_word(out, type_name(found.attributes(), bytes)),
            Reply::Encoding if found.is_collection() => push_bulk(out, b"listpack"),
            Reply::Encoding => push_bulk(out, b"raw"),
            Reply::Memory => push_integer(out, (ITEM_OVERHEAD + key.len() + found.size()) as i64),
            Reply::Expiry(unit) => push_integer(out, unit.told(Some(found.expires_at), moment)),
            _ => push_integer(out, 1),
        }
    }
}

/// The bytes of a string between two offsets, inclusive. Negative offsets count from the end.
pub fn part(length: usize, first: i32, last: i32) -> Range<usize> {
    let (first, last, length) = (i64::from(first), i64::from(last), length as i64);
    let place = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    if first < 0 && last < 0 && first > last {
        return 0..0;
    }
    let end = place(last).min(length - 1) + 1;
    place(first).min(end) as usize..end as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_names_each_error_code_that_is_counted() {
        for code in REDIS_ERROR_CODES {
            let mut reply = Vec::new();
            Error::coded(code, "why").write_with_code(&mut reply);
            assert_eq!(RedisFormat::error_code(&reply), Some(code));
        }
        assert_eq!(RedisFormat::error_code(b"-user:7 no\r\n"), Some("_OTHER"));
        assert_eq!(RedisFormat::error_code(b"+OK\r\n"), None);
    }
}
