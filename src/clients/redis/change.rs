//! Read-modify-write commands. Each is a plain function that computes the new value and writes the
//! reply; [`atomic`](super::atomic) runs it atomically.

use std::borrow::Cow;

use super::decimal::Decimal;
use super::one_key::{NewExpiry, SetOptions, When, expiry, integer, put_attributes};
use super::parser::Args;
use super::reply::{Error, OK, Resp, push_bulk, push_integer, push_null};
use crate::clock::UnixMs;
use crate::commands::change::{Made, Present};
use crate::server::{Calendar, Context};

/// A snapshot of the time and limits that apply to a request.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Cluster time.
    pub now: UnixMs,
    /// Converts between cluster time and wall-clock time.
    pub calendar: Calendar,
    pub value_bytes_max: u64,
    /// Whether the request is part of a script or transaction, which may already have read the key.
    pub has_looked: bool,
}

impl Moment {
    #[inline]
    pub fn of(context: &Context<'_>) -> Self {
        Self {
            now: context.now,
            calendar: *context.calendar,
            value_bytes_max: context.settings.value_limit.0,
            has_looked: false,
        }
    }
}

/// The input of a read-modify-write command.
pub struct Lookup<'a> {
    /// The request's arguments. The key is at index 1.
    pub args: Args<'a>,
    /// The current item, if any.
    pub present: Option<Present<'a>>,
    pub moment: Moment,
    /// The client's protocol version.
    pub resp: Resp,
}

/// The write to commit, or `None` to leave the key unchanged.
pub type Decision<'a> = Option<Made<'a>>;

/// Computes the write, and the reply to send once it is committed.
pub type Decide = for<'a> fn(&Lookup<'a>, &mut Vec<u8>) -> Result<Decision<'a>, Error>;

impl<'a> Lookup<'a> {
    /// The current value.
    pub fn value(&self) -> Option<&'a [u8]> {
        self.present.map(|known| known.value)
    }

    fn expires_at(&self) -> Option<UnixMs> {
        self.present.and_then(|known| known.expires_at)
    }

    /// Replies with the current value, or null.
    fn push_value(&self, reply: &mut Vec<u8>) {
        match self.value() {
            Some(value) => push_bulk(reply, value),
            None => push_null(reply, self.resp),
        }
    }

    /// Replaces the value, keeping the expiry and attributes.
    pub fn revised(&self, value: Vec<u8>) -> Made<'a> {
        let attributes = self
            .present
            .map_or(&[][..], |known| known.attributes.bytes());
        Made {
            value: Some(Cow::Owned(value)),
            attributes: Cow::Borrowed(attributes),
            expires_at: self.expires_at(),
            number: None,
        }
    }

    /// Changes the expiry, if the key exists.
    fn touched(&self, expires_at: Option<UnixMs>) -> Decision<'a> {
        self.present.map(|known| known.touched(expires_at))
    }

    /// Deletes the key, if it exists.
    fn deleted(&self) -> Decision<'a> {
        self.present.map(|_| Made::default())
    }
}

/// SET with GET, KEEPTTL, IFEQ or IFNE, which no single action expresses
pub fn set<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let options = SetOptions::parse(lookup.args, &lookup.moment)?;
    let former = lookup.value();
    let is_met = match options.when {
        When::Always => true,
        When::Absent => former.is_none(),
        When::Present => former.is_some(),
        When::Equals(expected) => former == Some(expected),
        When::Differs(other) => former != Some(other),
    };
    match (options.returns_former, is_met) {
        (true, _) => lookup.push_value(reply),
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
    }))
}

/// GETSET
pub fn getset<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    lookup.push_value(reply);
    Ok(Some(Made {
        value: Some(Cow::Borrowed(lookup.args.get(2))),
        ..Made::default()
    }))
}

/// GETDEL
pub fn getdel<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    lookup.push_value(reply);
    Ok(lookup.deleted())
}

/// GETEX with an option
pub fn getex<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let (args, option) = (lookup.args, lookup.args.get(2));
    let expiry = match args.len() {
        3 if option.eq_ignore_ascii_case(b"PERSIST") => NewExpiry::Endless,
        4 => NewExpiry::parse(option, args.get(3), &lookup.moment)?.ok_or_else(Error::syntax)?,
        _ => return Err(Error::syntax()),
    };
    lookup.push_value(reply);
    let end = expiry.end(None);
    // PERSIST on a key without expiry is no write, and must not abort a transaction on it.
    let is_write = end.is_some() || lookup.expires_at().is_some();
    Ok(lookup.touched(end).filter(|_| is_write))
}

/// DELIFEQ, used to release locks
pub fn delete_if_equal<'a>(
    lookup: &Lookup<'a>,
    reply: &mut Vec<u8>,
) -> Result<Decision<'a>, Error> {
    let is_equal = lookup.value() == Some(lookup.args.get(2));
    push_integer(reply, is_equal.into());
    Ok(lookup.deleted().filter(|_| is_equal))
}

/// PERSIST
pub fn persist<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let expires = lookup.expires_at().is_some();
    push_integer(reply, expires.into());
    Ok(lookup.touched(None).filter(|_| expires))
}

/// SETRANGE
pub fn setrange<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let part = lookup.args.get(3);
    let start = usize::try_from(integer(lookup.args.get(2))?)
        .map_err(|_| Error::new("offset is out of range"))?;
    let former = lookup.value().unwrap_or_default();
    if part.is_empty() {
        push_integer(reply, former.len() as i64);
        return Ok(None);
    }
    let end = start.saturating_add(part.len());
    let limit = lookup.moment.value_bytes_max;
    if end as u64 > limit {
        return Err(Error::new(format!(
            "the value would have {end} bytes, more than {limit}"
        )));
    }
    let mut value = former.to_vec();
    value.resize(value.len().max(end), 0);
    value[start..end].copy_from_slice(part);
    push_integer(reply, value.len() as i64);
    Ok(Some(lookup.revised(value)))
}

/// The EXPIRE family with NX, XX, GT or LT
pub fn expire<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let end = expiry(lookup.args, &lookup.moment)?;
    let former = lookup.expires_at();
    let mut is_met = lookup.present.is_some();
    let options = lookup.args.from(3);
    let has_lt = options.clone().any(|name| name.eq_ignore_ascii_case(b"LT"));
    for option in options {
        is_met &= match option.to_ascii_uppercase().as_slice() {
            b"NX" if lookup.args.len() == 4 => former.is_none(),
            b"XX" => former.is_some(),
            // No expiry counts as an infinite TTL.
            b"GT" if !has_lt => former.is_some_and(|former| end > former),
            b"LT" => former.is_none_or(|former| end < former),
            _ => {
                return Err(Error::new("Unsupported option or conflicting options"));
            }
        };
    }
    push_integer(reply, is_met.into());
    Ok(lookup.touched(Some(end)).filter(|_| is_met))
}

/// INCRBYFLOAT
pub fn incrbyfloat<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let number =
        |text| Decimal::parse(text).ok_or_else(|| Error::new("value is not a valid float"));
    let by = number(lookup.args.get(2))?;
    let sum = number(lookup.value().unwrap_or(b"0"))?.plus(by);
    let sum = sum.ok_or_else(|| Error::new("increment would produce a number out of range"))?;
    let text = sum.to_string().into_bytes();
    push_bulk(reply, &text);
    Ok(Some(lookup.revised(text)))
}
