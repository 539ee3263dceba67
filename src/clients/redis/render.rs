//! Writes the outcomes of commands as replies.

use super::change::Moment;
use super::hash;
use super::one_key::part;
use super::parser::keys_to_prefetch;
use super::reply::{
    Error, OK, Resp, push_array, push_bulk, push_integer, push_length, push_null, push_word,
};
use crate::clock::UnixMs;
use crate::commands::{Found, LeaseToken, Outcome};
use crate::server::pipeline::Format;
use crate::server::{ApiError, Context, Responses};
use crate::store::ValueView;
use crate::telemetry::latency::Operation;

/// How the outcome of a command is written.
#[derive(Clone, Copy, Debug)]
pub struct RedisFormat {
    /// What was asked for.
    pub reply: Reply,
    /// What the client understands.
    pub resp: Resp,
}

/// What a reply tells of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Its value.
    Value,
    /// The same, and the token of a lease.
    Lease,
    /// A part of its value; places below 0 are counted from the end.
    Part {
        /// The first byte.
        first: i32,
        /// The last one.
        last: i32,
    },
    /// How long its value is.
    Length,
    /// Whether it holds a value.
    IsThere,
    /// What kind of value it holds.
    Type,
    /// How its value is kept: an answer to OBJECT ENCODING.
    Encoding,
    /// How much memory it takes, about.
    Memory,
    /// When it expires.
    Expiry(ExpiryUnit),
    /// An entry of .NET's cache.
    Entry(hash::Fields),
    /// That so many bytes were stored.
    Stored(u32),
    /// Whether something was stored.
    IsStored(u32),
    /// Whether something was deleted.
    IsDeleted,
    /// The number, or the length, that it has come to.
    Number,
}

/// In which unit the end of a life is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiryUnit {
    /// As a point in time, not as what is left.
    pub is_absolute: bool,
    /// In milliseconds, not in seconds.
    pub in_ms: bool,
}

impl ExpiryUnit {
    /// As a command has it, by its name: `P…` is in milliseconds, `…AT` and `…TIME` are points in time.
    pub fn of(command: &[u8]) -> Self {
        let ends = |end: &[u8]| {
            let start = command.len().saturating_sub(end.len());
            command[start..].eq_ignore_ascii_case(end)
        };
        Self {
            is_absolute: ends(b"AT") || ends(b"TIME"),
            in_ms: matches!(command.first(), Some(b'P' | b'p')),
        }
    }

    /// As TTL and its kin tell it: -2 for a key that holds nothing, and -1 for a life without end.
    pub fn told(self, expires_at: Option<Option<UnixMs>>, moment: &Moment) -> i64 {
        let ms = match expires_at {
            None => return -2,
            Some(None) => return -1,
            Some(Some(end)) if self.is_absolute => moment.calendar.shown(end).0.0,
            Some(Some(end)) => end.0.saturating_sub(moment.now.0),
        };
        (if self.in_ms { ms } else { (ms + 500) / 1000 }) as i64
    }
}

/// What a small item takes on average beyond its key and value (docs/memory.md).
const ITEM_OVERHEAD: usize = 30;

impl Format for RedisFormat {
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

    // Always inlined, or each outcome would be copied on its way here.
    #[inline(always)]
    fn write(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        match (self.reply, &outcome) {
            (Reply::Value, Outcome::Found(found)) => value(responses, found.value),
            (Reply::Value, Outcome::Missing) => push_null(&mut responses.bytes, self.resp),
            (Reply::Stored(_), Outcome::Stored(_)) => responses.bytes.extend_from_slice(OK),
            _ => self.write_rare(key, outcome, responses, &Moment::of(context)),
        }
    }
}

/// The reply to most requests there are.
#[inline]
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

#[cold]
fn over_budget(responses: &mut Responses) {
    responses.over_budget += 1;
    Error::from(ApiError::over_budget()).write(&mut responses.bytes);
}

impl RedisFormat {
    /// Writes the reply to a request of this moment that is a part of another.
    pub fn push(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        moment: &Moment,
        out: &mut Vec<u8>,
    ) {
        let mut responses = Responses::default();
        std::mem::swap(&mut responses.bytes, out);
        self.write_rare(key, outcome, &mut responses, moment);
        *out = responses.bytes;
    }

    fn write_rare(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        moment: &Moment,
    ) {
        let out = &mut responses.bytes;
        match outcome {
            Outcome::Found(found) if self.reply == Reply::Lease => {
                self.leased(Some(found.value), None, responses);
            }
            Outcome::Missing if self.reply == Reply::Lease => self.leased(None, None, responses),
            Outcome::Due { lease, found } => {
                self.leased(found.map(|found| found.value), lease, responses);
            }
            Outcome::Found(found) => self.found(key, &found, responses, moment),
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
                    error.write(out);
                }
            }
        }
    }

    /// Tells a value, and the token by which it is to be computed anew.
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

    /// Tells about a key that holds nothing.
    fn missing(self, responses: &mut Responses, moment: &Moment) {
        let out = &mut responses.bytes;
        match self.reply {
            Reply::Part { .. } => push_bulk(out, b""),
            Reply::Entry(fields) => hash::push(None, fields, self.resp, out),
            Reply::Type => push_word(out, "none"),
            Reply::Expiry(expiry) => push_integer(out, expiry.told(None, moment)),
            Reply::Length | Reply::IsThere => push_integer(out, 0),
            _ => push_null(out, self.resp),
        }
    }

    /// Tells about a key that holds something.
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
            Reply::Value => value(responses, found.value),
            Reply::Part { first, last } => {
                let part = part(bytes, first, last);
                match responses.has_room_for(part.len()) {
                    true => push_bulk(&mut responses.bytes, part),
                    false => over_budget(responses),
                }
            }
            Reply::Length => push_integer(out, bytes.len() as i64),
            Reply::Type if hash::Entry::of(bytes).is_some() => push_word(out, "hash"),
            Reply::Type => push_word(out, "string"),
            Reply::Entry(fields) => match responses.has_room_for(bytes.len()) {
                true => hash::push(Some(bytes), fields, self.resp, &mut responses.bytes),
                false => over_budget(responses),
            },
            Reply::Encoding => push_bulk(out, b"raw"),
            Reply::Memory => push_integer(out, (ITEM_OVERHEAD + key.len() + bytes.len()) as i64),
            Reply::Expiry(unit) => push_integer(out, unit.told(Some(found.expires_at), moment)),
            _ => push_integer(out, 1),
        }
    }
}
