//! The only supported hashes: the three-field entries of .NET's distributed cache.
//!
//! `absexp` and `sldexp` are the absolute and sliding expiry, and `data` is the payload. An entry
//! is stored as one value with a text header, which string commands see as is:
//!
//! ```text
//! absexp=638000000000000000 sldexp=-1\n data
//! ```

use super::change::{Decision, Lookup};
use super::commands::{Call, Called};
use super::one_key::integer;
use super::parser::Args;
use super::render::Reply;
use super::reply::{Error, OK, Resp, push_array, push_bulk, push_integer, push_null};
use crate::commands::Action;

/// The maximum header length after `absexp=`. Two 20-digit numbers fit.
const TIMES_BYTES_MAX: usize = 64;

/// The fields of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    absexp: &'a [u8],
    sldexp: &'a [u8],
    data: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Parses a stored value. `None` if it is not an entry.
    pub fn of(value: &'a [u8]) -> Option<Self> {
        let times = value.strip_prefix(b"absexp=")?;
        let line = &times[..times.len().min(TIMES_BYTES_MAX)];
        let (times, data) = times.split_at(memchr::memchr(b'\n', line)?);
        let (absexp, sldexp) = times.split_at(memchr::memchr(b' ', times)?);
        Some(Self {
            absexp,
            sldexp: sldexp.strip_prefix(b" sldexp=")?,
            data: &data[1..],
        })
    }

    /// Parses the arguments of HSET.
    fn given(args: Args<'a>) -> Result<Self, Error> {
        let field = |name: &[u8]| {
            let place = (2..args.len())
                .step_by(2)
                .find(|&place| args.get(place) == name);
            place.map(|place| args.get(place + 1)).ok_or_else(unserved)
        };
        let entry = Self {
            absexp: field(b"absexp")?,
            sldexp: field(b"sldexp")?,
            data: field(b"data")?,
        };
        integer(entry.absexp)?;
        integer(entry.sldexp)?;
        let digits = entry.absexp.len() + entry.sldexp.len();
        match args.len() {
            8 if digits <= 40 => Ok(entry),
            _ => Err(unserved()),
        }
    }
}

#[cold]
fn unserved() -> Error {
    Error::new(
        "hashes are supported only for .NET's distributed cache (fields absexp, sldexp and data)",
    )
}

#[cold]
fn wrong_type() -> Error {
    Error::coded(
        "WRONGTYPE",
        "Operation against a key holding the wrong kind of value",
    )
}

/// HSET and HMSET
pub fn set<'a>(lookup: &Lookup<'a>, reply: &mut Vec<u8>) -> Result<Decision<'a>, Error> {
    let entry = Entry::given(lookup.args)?;
    let former = lookup.value();
    if former.is_some_and(|value| Entry::of(value).is_none()) {
        return Err(wrong_type());
    }
    match lookup.args.get(0).len() {
        // HSET (four letters) returns the number of new fields. HMSET returns OK.
        4 => push_integer(reply, if former.is_none() { 3 } else { 0 }),
        _ => reply.extend_from_slice(OK),
    }
    let parts: [&[u8]; 6] = [
        b"absexp=",
        entry.absexp,
        b" sldexp=",
        entry.sldexp,
        b"\n",
        entry.data,
    ];
    Ok(Some(lookup.revised(parts.concat())))
}

/// The fields that a read asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fields {
    /// `absexp` and `sldexp`.
    Times,
    /// All three fields.
    All,
    /// Only `data`, not wrapped in an array.
    Data,
}

/// HGET and HMGET
pub fn get(call: Call<'_, '_>) -> Called {
    let names: [&[u8]; 3] = [b"absexp", b"sldexp", b"data"];
    let is_asked = |names: &[&[u8]]| call.args.from(2).eq(names.iter().copied());
    let fields = match call.args.get(0).len() {
        4 if is_asked(&names[2..]) => Fields::Data,
        5 if is_asked(&names[..2]) => Fields::Times,
        5 if is_asked(&names) => Fields::All,
        _ => return Err(unserved()),
    };
    call.run(Action::Get, Reply::Entry(fields))
}

/// Writes the requested fields, or nulls if the key is missing.
pub fn push(value: Option<&[u8]>, asked: Fields, resp: Resp, out: &mut Vec<u8>) {
    let entry = match value.map(Entry::of) {
        Some(None) => return wrong_type().write(out),
        entry => entry.flatten(),
    };
    let places = match asked {
        Fields::Times => 0..2,
        Fields::All => 0..3,
        Fields::Data => 2..3,
    };
    if asked != Fields::Data {
        push_array(out, places.len());
    }
    for place in places {
        match entry {
            Some(entry) => push_bulk(out, [entry.absexp, entry.sldexp, entry.data][place]),
            None => push_null(out, resp),
        }
    }
}
