//! The only supported hashes: the three-field entries of .NET's distributed cache.
//!
//! `absexp` and `sldexp` are the absolute and sliding expiry, and `data` is the payload. An entry
//! is stored as one value with a text header, which string commands see as is:
//!
//! ```text
//! absexp=638000000000000000 sldexp=-1\n data
//! ```

use super::reply::{Error, Resp, push_array, push_bulk, push_null};

/// The maximum header length after `absexp=`. Two 20-digit numbers fit.
const TIMES_BYTES_MAX: usize = 64;

/// The fields of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    pub absexp: &'a [u8],
    pub sldexp: &'a [u8],
    pub data: &'a [u8],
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

    /// The stored form.
    pub fn value(&self) -> Vec<u8> {
        let Self {
            absexp,
            sldexp,
            data,
        } = *self;
        [b"absexp=", absexp, b" sldexp=", sldexp, b"\n", data].concat()
    }
}

#[cold]
pub fn wrong_type() -> Error {
    Error::coded(
        "WRONGTYPE",
        "Operation against a key holding the wrong kind of value",
    )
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
