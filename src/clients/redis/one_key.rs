//! Translates single-key commands, to a protocol-independent action where one exists.
//!
//! The result runs directly, or as part of a script or transaction in [`atomic`](super::atomic).

use super::change::{self, Decide, Moment};
use super::commands::{Call, Called};
use super::parser::Args;
use super::render::{ExpiryUnit, Reply};
use super::reply::Error;
use crate::clients::keyspace::keys::value_in;
use crate::clock::UnixMs;
use crate::commands::lease::{LEASE_MS_MAX, LeaseAsk, LeaseToken, Refresh};
use crate::commands::{Action, Addition, Beyond, Change, Condition};
use crate::store::{Attributes, NewAttributes, ValueIn};

/// The longest value that is treated as a lock.
const LOCK_BYTES_MAX: usize = 256;

/// What a request does with its key.
pub enum Effect<'a> {
    /// An action, and how to reply to its outcome.
    Action(Action<'a>, Reply),
    /// A read-modify-write function.
    Decided(Decide),
}

/// Translates a request's arguments to an [`Effect`].
pub type Translate = for<'a> fn(Args<'a>, &Moment) -> Translated<'a>;

/// See [`Translate`].
pub type Translated<'a> = Result<Effect<'a>, Error>;

/// A read of the key. `reply` selects what to return.
pub fn read(reply: Reply) -> Effect<'static> {
    Effect::Action(Action::Get, reply)
}

/// Parses an integer.
///
/// # Errors
///
/// If it is malformed or out of range.
pub fn integer(text: &[u8]) -> Result<i64, Error> {
    let text = std::str::from_utf8(text).ok();
    let number = text.filter(|text| !text.starts_with('+'));
    let number = number.and_then(|text| text.parse().ok());
    number.ok_or_else(Error::not_an_integer)
}

/// The options of SET.
#[derive(Clone, Copy, Debug)]
pub struct SetOptions<'a> {
    pub when: When<'a>,
    /// GET: reply with the old value.
    pub returns_former: bool,
    pub expiry: NewExpiry,
}

/// The condition of a SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When<'a> {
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

/// The expiry that a write sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewExpiry {
    /// KEEPTTL: keep the current expiry.
    Kept,
    /// No expiry.
    Endless,
    /// A deadline in cluster time.
    Until(UnixMs),
}

impl NewExpiry {
    /// Parses EX, PX, EXAT or PXAT and its argument. Returns `None` for any other option.
    ///
    /// # Errors
    ///
    /// If the argument is not a positive integer, or overflows.
    pub fn parse(option: &[u8], number: &[u8], moment: &Moment) -> Result<Option<Self>, Error> {
        let unit = |is_absolute, in_ms| ExpiryUnit { is_absolute, in_ms };
        let unit = match option.to_ascii_uppercase().as_slice() {
            b"EX" => unit(false, false),
            b"PX" => unit(false, true),
            b"EXAT" => unit(true, false),
            b"PXAT" => unit(true, true),
            _ => return Ok(None),
        };
        let number = integer(number)?;
        let end = (number > 0).then(|| end_of_life(number, unit, moment));
        let end = end.flatten().ok_or_else(invalid_expiry)?;
        Ok(Some(Self::Until(end)))
    }

    /// The resulting expiry, given the `former` one.
    pub fn end(self, former: Option<UnixMs>) -> Option<UnixMs> {
        match self {
            Self::Kept => former,
            Self::Endless => None,
            Self::Until(end) => Some(end),
        }
    }
}

fn invalid_expiry() -> Error {
    Error::new("invalid expire time")
}

/// Converts an expiry argument to cluster time. Returns `None` on overflow.
pub fn end_of_life(number: i64, unit: ExpiryUnit, moment: &Moment) -> Option<UnixMs> {
    let ms = number.checked_mul(if unit.in_ms { 1 } else { 1000 })?;
    let time = |ms| UnixMs(u64::try_from(ms).unwrap_or(0));
    Some(match unit.is_absolute {
        true => moment.calendar.in_cluster_time(time(ms)),
        false => time(ms.checked_add_unsigned(moment.now.0)?),
    })
}

impl<'a> SetOptions<'a> {
    /// Parses the arguments after the key and value.
    ///
    /// # Errors
    ///
    /// For invalid or conflicting options.
    pub fn parse(args: Args<'a>, moment: &Moment) -> Result<Self, Error> {
        let (mut when, mut expiry, mut returns_former) = (None, None, false);
        let mut index = 3;
        while index < args.len() {
            let (option, next) = (args.get(index), args.get(index + 1));
            index += 1;
            let is_first = match option.to_ascii_uppercase().as_slice() {
                b"GET" => !std::mem::replace(&mut returns_former, true),
                b"KEEPTTL" => expiry.replace(NewExpiry::Kept).is_none(),
                b"NX" => when.replace(When::Absent).is_none(),
                b"XX" => when.replace(When::Present).is_none(),
                // All other options take an argument.
                _ if index == args.len() => false,
                name => {
                    index += 1;
                    match name {
                        b"IFEQ" => when.replace(When::Equals(next)).is_none(),
                        b"IFNE" => when.replace(When::Differs(next)).is_none(),
                        _ => {
                            let end = NewExpiry::parse(option, next, moment)?;
                            expiry.replace(end.ok_or_else(Error::syntax)?).is_none()
                        }
                    }
                }
            };
            if !is_first {
                return Err(Error::syntax());
            }
        }
        Ok(Self {
            when: when.unwrap_or(When::Always),
            returns_former,
            expiry: expiry.unwrap_or(NewExpiry::Endless),
        })
    }
}

/// SET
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
        _ => Effect::Decided(change::set),
    })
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
pub fn put_attributes(
    value: &[u8],
    expires_at: Option<UnixMs>,
    has_looked: bool,
) -> Option<&'static [u8]> {
    let is_lock = has_looked && expires_at.is_some() && value.len() <= LOCK_BYTES_MAX;
    is_lock.then(|| Attributes::KEPT.bytes())
}

/// SETEX and PSETEX
pub fn setex<'a>(args: Args<'a>, moment: &Moment) -> Translated<'a> {
    let end = expiry(args, moment)?;
    match end > moment.now {
        true => Ok(put(args.get(3), Condition::Any, Some(end), moment)),
        false => Err(invalid_expiry()),
    }
}

/// GETLEASE: returns the value, and a lease to recompute it if it is missing or stale
pub fn getlease(call: Call<'_, '_>) -> Called {
    let lease_ms = u32::try_from(integer(call.args.get(2))?).ok();
    let lease_ms = lease_ms.filter(|ms| (1..=LEASE_MS_MAX).contains(ms));
    let ask = LeaseAsk {
        lease_ms: lease_ms.ok_or_else(|| {
            Error::new(format!(
                "the lease duration must be 1 to {LEASE_MS_MAX} milliseconds"
            ))
        })?,
        of_missing: true,
        refresh: Refresh::Never,
    };
    call.run(Action::Lease(ask), Reply::Lease)
}

/// SETLEASE: stores a value computed under a lease, unless the key has changed since
pub fn setlease(call: Call<'_, '_>) -> Called {
    let (args, moment) = (call.args, Moment::of(call.context));
    let token = u64::try_from(integer(args.get(2))?).ok();
    let token = token.and_then(LeaseToken::from_number);
    let token =
        token.ok_or_else(|| Error::new("invalid lease token; use the one returned by GETLEASE"))?;
    let fresh_until = match args.len() {
        4 => None,
        6 | 8 => match NewExpiry::parse(args.get(4), args.get(5), &moment)? {
            Some(expiry) => expiry.end(None),
            None => return Err(Error::syntax()),
        },
        _ => return Err(Error::syntax()),
    };
    let (mut expires_at, mut attributes) = (fresh_until, NewAttributes::default());
    if let Some(until) = fresh_until.filter(|_| args.len() == 8) {
        let stale_ms = u64::try_from(integer(args.get(7))?).map_err(|_| invalid_expiry())?;
        if !args.get(6).eq_ignore_ascii_case(b"STALE") {
            return Err(Error::syntax());
        }
        attributes = attributes.with_fresh_until(until);
        expires_at = Some(UnixMs(until.0.saturating_add(stale_ms)));
    }
    let (condition, value) = (Condition::Lease(token), args.get(3));
    let put = Action::put_if(condition, value_in(value), attributes.to_put(), expires_at);
    call.run(put, Reply::Stored(value.len() as u32))
}

/// SETNX and MSETNX
pub fn setnx<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let value = args.get(2);
    let put = Action::put_if(Condition::Absent, value_in(value), None, None);
    Ok(Effect::Action(put, Reply::IsStored(value.len() as u32)))
}

/// DEL and UNLINK
pub fn delete<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    let delete = Action::Change(Condition::Present, Change::Delete);
    Ok(Effect::Action(delete, Reply::IsDeleted))
}

/// EXISTS and TOUCH
pub fn exists<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    Ok(read(Reply::IsThere))
}

/// GETEX
pub fn getex<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    Ok(match args.len() {
        2 => read(Reply::Value),
        _ => Effect::Decided(change::getex),
    })
}

/// Parses a byte offset. Negative offsets count from the end.
///
/// # Errors
///
/// If it is not an integer.
pub fn place(text: &[u8]) -> Result<i32, Error> {
    // No value is long enough for the clamping to matter.
    let place = integer(text)?.clamp(i32::MIN.into(), i32::MAX.into());
    Ok(place as i32)
}

/// The bytes between two offsets (see [`place`]), inclusive.
pub fn part(bytes: &[u8], first: i32, last: i32) -> &[u8] {
    let (first, last, length) = (i64::from(first), i64::from(last), bytes.len() as i64);
    let place = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    if first < 0 && last < 0 && first > last {
        return &[];
    }
    let (first, last) = (place(first), place(last).min(length - 1));
    let part = bytes.get(first as usize..(last + 1) as usize);
    part.unwrap_or_default()
}

/// GETRANGE and SUBSTR
pub fn getrange<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let (first, last) = (place(args.get(2))?, place(args.get(3))?);
    Ok(read(Reply::Part { first, last }))
}

/// APPEND
pub fn append<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let more = Change::Append(value_in(args.get(2)));
    let append = Action::Change(Condition::Any, more);
    Ok(Effect::Action(append, Reply::Number))
}

/// INCR, INCRBY, DECR and DECRBY
pub fn add<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    let mut by = args.from(2).next().map_or(Ok(1), integer)?;
    if let [b'D' | b'd', ..] = args.get(0) {
        by = by.checked_neg().ok_or_else(Error::not_an_integer)?;
    }
    let addition = Addition {
        by: by.into(),
        min: i64::MIN.into(),
        max: i64::MAX.into(),
        beyond: Beyond::Refuse,
        initial: Some(by.into()),
        expires_at: None,
    };
    let add = Action::Change(Condition::Any, Change::Add(addition));
    Ok(Effect::Action(add, Reply::Number))
}

/// TTL, PTTL, EXPIRETIME and PEXPIRETIME
pub fn ttl<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    Ok(read(Reply::Expiry(ExpiryUnit::of(args.get(0)))))
}

/// EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT
pub fn expire<'a>(args: Args<'a>, moment: &Moment) -> Translated<'a> {
    let expires_at = Some(expiry(args, moment)?);
    if args.len() > 3 {
        return Ok(Effect::Decided(change::expire));
    }
    let touch = Action::Change(Condition::Present, Change::Touch { expires_at });
    Ok(Effect::Action(touch, Reply::IsStored(0)))
}

/// Parses argument 2 as an expiry in the command's unit. The result may be in the past.
///
/// # Errors
///
/// If it is not an integer, or overflows.
pub fn expiry(args: Args<'_>, moment: &Moment) -> Result<UnixMs, Error> {
    let number = integer(args.get(2))?;
    end_of_life(number, ExpiryUnit::of(args.get(0)), moment).ok_or_else(invalid_expiry)
}

/// OBJECT
pub fn object(call: Call<'_, '_>) -> Called {
    match call.args.get(1).to_ascii_uppercase().as_slice() {
        b"ENCODING" => about(call, Reply::Encoding),
        b"FREQ" | b"IDLETIME" | b"REFCOUNT" => Err(Error::new(
            "per-key usage statistics are not available; the management API lists hot keys",
        )),
        _ => Err(Error::new("only OBJECT ENCODING key is supported")),
    }
}

/// MEMORY
pub fn memory(call: Call<'_, '_>) -> Called {
    match call.args.get(1).eq_ignore_ascii_case(b"USAGE") {
        true => about(call, Reply::Memory),
        false => Err(Error::new("only MEMORY USAGE key is supported")),
    }
}

/// Reads the key that follows a subcommand.
fn about(mut call: Call<'_, '_>, reply: Reply) -> Called {
    call.args = call.args.without(1);
    call.run(Action::Get, reply)
}
