//! Commands that read and write values.

use std::borrow::Cow;

use crate::clock::UnixMs;
use crate::commands::change::LOCK_BYTES_MAX;
use crate::commands::change::Made;
use crate::commands::{Action, Change, Condition, Events};
use crate::keyspace::keys::value_in;
use crate::redis::execution::effect::{Edit, read};
use crate::redis::execution::{Decision, Effect, Lookup, Translated};
use crate::redis::parser::{Args, integer};
use crate::redis::render::Reply;
use crate::redis::reply::{Error, OK, push_integer, push_null};
use crate::redis::time::{ExpiryUnit, Moment, NewExpiry, expiry_argument, invalid_expiry};
use crate::store::{Attributes, ValueIn};

/// GET
pub fn get<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    read(Reply::Value)
}

/// MGET
pub fn mget<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    read(Reply::ValueOrNull)
}

/// STRLEN
pub fn strlen<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    read(Reply::Length)
}

/// The options of SET.
#[derive(Clone, Copy, Debug)]
struct SetOptions<'a> {
    when: When<'a>,
    /// GET: reply with the old value.
    returns_former: bool,
    expiry: NewExpiry,
}

/// The condition of a SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum When<'a> {
    Always,
    /// NX
    Absent,
    /// XX
    Present,
    /// IFEQ
    Equals(&'a [u8]),
    /// IFNE
    Differs(&'a [u8]),
}

impl<'a> SetOptions<'a> {
    /// Parses the arguments after the key and value.
    ///
    /// # Errors
    ///
    /// For invalid or conflicting options.
    fn parse(args: Args<'a>, moment: &Moment) -> Result<Self, Error> {
        let (mut when, mut expiry, mut returns_former) = (When::Always, None, false);
        let mut index = 3;
        while index < args.len() {
            let (option, next) = (args.get(index), args.get(index + 1));
            let has_next = index + 1 < args.len();
            index += 1;
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            match when {
                _ if is("GET") => returns_former = true,
                When::Always | When::Absent if is("NX") => when = When::Absent,
                When::Always | When::Present if is("XX") => when = When::Present,
                When::Always if is("IFEQ") && has_next => {
                    (when, index) = (When::Equals(next), index + 1)
                }
                When::Always if is("IFNE") && has_next => {
                    (when, index) = (When::Differs(next), index + 1)
                }
                _ if is("KEEPTTL") => ExpiryOption::Plain.choose(&mut expiry)?,
                _ => {
                    ExpiryOption::timed(args, index - 1)?.choose(&mut expiry)?;
                    index += 1;
                }
            }
        }
        let expiry = match expiry {
            None => NewExpiry::Endless,
            Some(ExpiryOption::Plain) => NewExpiry::Kept,
            Some(ExpiryOption::Timed(unit, index)) => NewExpiry::parse(args, index, unit, moment)?,
        };
        Ok(Self {
            when,
            returns_former,
            expiry,
        })
    }
}

/// An option of SET or GETEX on the expiry. As in Redis, its time is checked after all options.
#[derive(Clone, Copy, Debug)]
enum ExpiryOption {
    /// KEEPTTL in SET, PERSIST in GETEX.
    Plain,
    /// With the index of its time.
    Timed(ExpiryUnit, usize),
}

impl ExpiryOption {
    /// The option at `index`, which must be followed by a time.
    fn timed(args: Args<'_>, index: usize) -> Result<Self, Error> {
        let unit = ExpiryUnit::of_option(args.get(index)).filter(|_| index + 1 < args.len());
        Ok(Self::Timed(unit.ok_or_else(Error::syntax)?, index + 1))
    }

    /// Makes it the `chosen` one. An option may replace itself, but no other.
    fn choose(self, chosen: &mut Option<Self>) -> Result<(), Error> {
        match (chosen.replace(self), self) {
            (None, _) | (Some(Self::Plain), Self::Plain) => Ok(()),
            (Some(Self::Timed(former, _)), Self::Timed(unit, _)) if former == unit => Ok(()),
            _ => Err(Error::syntax()),
        }
    }
}

/// SET and MSET
pub fn set<'a>(args: Args<'a>, moment: &Moment) -> Translated<'a> {
    let value = args.get(2);
    if args.len() == 3 {
        return Ok(put(value, Condition::Any, None, moment));
    }
    let options = SetOptions::parse(args, moment)?;
    let condition = match options.when {
        When::Always => Some(Condition::Any),
        When::Absent => Some(Condition::Absent),
        When::Present => Some(Condition::Present),
        When::Equals(_) | When::Differs(_) => None,
    };
    Ok(match condition {
        Some(condition) if !options.returns_former && options.expiry != NewExpiry::Kept => {
            put(value, condition, options.expiry.end(None), moment)
        }
        _ => Effect::Decided(set_after_reading),
    })
}

/// SET with GET, KEEPTTL, IFEQ or IFNE, which no single action expresses
fn set_after_reading<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let options = SetOptions::parse(lookup.args, &lookup.moment)?;
    let is_met = match options.when {
        When::Always => true,
        When::Absent => lookup.present.is_none(),
        When::Present => lookup.present.is_some(),
        When::Equals(expected) => lookup.string()? == Some(expected),
        When::Differs(other) => lookup.string()? != Some(other),
    };
    match (options.returns_former, is_met) {
        (true, _) => lookup.push_string(reply)?,
        (false, true) => reply.extend_from_slice(OK),
        (false, false) => push_null(reply, lookup.resp),
    }
    let value = lookup.args.get(2);
    let expires_at = options.expiry.end(lookup.expires_at());
    let has_looked = options.when != When::Always || lookup.moment.has_looked;
    let attributes = put_attributes(value, expires_at, has_looked);
    Ok(is_met.then(|| Made {
        value: Some(Cow::Borrowed(value)),
        attributes: Cow::Borrowed(attributes.unwrap_or_default()),
        expires_at,
        number: None,
        events: Events::of_put(matches!(options.expiry, NewExpiry::Until(_))),
    }))
}

#[inline]
fn put<'a>(
    value: &'a [u8],
    condition: Condition,
    expires_at: Option<UnixMs>,
    moment: &Moment,
) -> Effect<'a> {
    let reply = Reply::Stored(value.len() as u32);
    let has_looked = condition != Condition::Any || moment.has_looked;
    let attributes = put_attributes(value, expires_at, has_looked).map(ValueIn::Bytes);
    let put = Action::put_if(condition, value_in(value), attributes, expires_at);
    Effect::Action(put, reply)
}

/// Protects a value from eviction if it looks like a lock: it is short, expires, and is written by
/// a request that read the key first. An evicted lock could end up with two holders.
#[inline]
fn put_attributes(
    value: &[u8],
    expires_at: Option<UnixMs>,
    has_looked: bool,
) -> Option<&'static [u8]> {
    let is_lock = has_looked && expires_at.is_some() && value.len() <= LOCK_BYTES_MAX;
    is_lock.then(|| Attributes::PRESUMED_LOCK.bytes())
}

/// SETEX and PSETEX
pub fn setex<'a>(args: Args<'a>, moment: &Moment) -> Translated<'a> {
    let end = expiry_argument(args, moment)?;
    match end > moment.now {
        true => Ok(put(args.get(3), Condition::Any, Some(end), moment)),
        false => Err(invalid_expiry(args)),
    }
}

/// SETNX
pub fn setnx<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let value = args.get(2);
    let put = Action::put_if(Condition::Absent, value_in(value), None, None);
    Ok(Effect::Action(put, Reply::IsStored(value.len() as u32)))
}

/// MSETNX
pub fn msetnx<'a>(args: Args<'a>, moment: &Moment) -> Translated<'a> {
    match args.len() {
        // Of one key's values, the last counts.
        len if len % 2 == 1 && args.from(3).step_by(2).all(|key| key == args.get(1)) => {
            setnx(args.without(len - 3), moment)
        }
        _ => Err(Error::new("MSETNX takes only one key here")),
    }
}

/// GETSET
pub fn getset<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    lookup.push_string(reply)?;
    Ok(Some(Made {
        value: Some(Cow::Borrowed(lookup.args.get(2))),
        ..Made::default()
    }))
}

/// GETDEL
pub fn getdel<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    lookup.push_string(reply)?;
    Ok(lookup.deleted())
}

/// GETEX
pub fn getex<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    match args.len() {
        2 => read(Reply::Value),
        _ => Ok(Effect::Decided(getex_with_option)),
    }
}

fn getex_with_option<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let (args, mut chosen, mut index) = (lookup.args, None, 2);
    while index < args.len() {
        let (option, words) = match args.get(index).eq_ignore_ascii_case(b"PERSIST") {
            true => (ExpiryOption::Plain, 1),
            false => (ExpiryOption::timed(args, index)?, 2),
        };
        option.choose(&mut chosen)?;
        index += words;
    }
    let expiry = match chosen {
        Some(ExpiryOption::Timed(unit, index)) => {
            NewExpiry::parse(args, index, unit, &lookup.moment)?
        }
        _ => NewExpiry::Endless,
    };
    lookup.push_string(reply)?;
    let end = expiry.end(None);
    // PERSIST on a key without expiry is no write, and must not abort a transaction on it.
    let is_write = end.is_some() || lookup.expires_at().is_some();
    Ok(lookup.touched(end).filter(|_| is_write))
}

/// APPEND
pub fn append<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let more = Change::Append(value_in(args.get(2)));
    let append = Action::Change(Condition::Any, more);
    Ok(Effect::Action(append, Reply::Number))
}

/// GETRANGE and SUBSTR
pub fn getrange<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let (first, last) = (place(args.get(2))?, place(args.get(3))?);
    read(Reply::Part { first, last })
}

/// Parses a byte offset. Negative offsets count from the end.
///
/// # Errors
///
/// If it is not an integer.
fn place(text: &[u8]) -> Result<i32, Error> {
    // No value is long enough for the clamping to matter.
    let place = integer(text)?.clamp(i32::MIN.into(), i32::MAX.into());
    Ok(place as i32)
}

/// SETRANGE
pub fn setrange<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    Ok(Effect::Edited(set_range))
}

fn set_range(lookup: &Lookup<'_>, reply: &mut Vec<u8>) -> Result<Edit, Error> {
    let part = lookup.args.get(3);
    let start = usize::try_from(integer(lookup.args.get(2))?)
        .map_err(|_| Error::new("offset is out of range"))?;
    let mut edit = lookup.edit_up_to(match part.len() {
        0 => 0,
        length => start.saturating_add(length),
    })?;
    if !part.is_empty() {
        edit.writes.push((start, part.to_vec()));
    }
    push_integer(reply, edit.size as i64);
    Ok(edit)
}
