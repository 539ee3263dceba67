//! The three-field hashes of .NET's distributed cache, in the form that every release reads.
//!
//! `absexp` and `sldexp` are the absolute and sliding expiry, and `data` is the payload. An entry
//! is stored as a string with a text header, which string commands see as is:
//!
//! ```text
//! absexp=638000000000000000 sldexp=-1\n data
//! ```

/// The maximum header length after `absexp=`. Two 20-digit numbers fit.
const TIMES_BYTES_MAX: usize = 64;

/// The maximum length of both times of a new entry.
const DIGITS_MAX: usize = 40;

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

    /// The entry with exactly these fields, in any order, if its times are integers.
    pub fn of_fields(fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone) -> Option<Self> {
        let field = |name: &[u8]| Some(fields.clone().take(3).find(|(own, _)| *own == name)?.1);
        let entry = Self {
            absexp: field(b"absexp")?,
            sldexp: field(b"sldexp")?,
            data: field(b"data")?,
        };
        let is_time = |text: &[u8]| {
            !text.starts_with(b"+")
                && str::from_utf8(text).is_ok_and(|text| text.parse::<i64>().is_ok())
        };
        let fits = entry.absexp.len() + entry.sldexp.len() <= DIGITS_MAX;
        let has_others = fields.clone().nth(3).is_some();
        (fits && !has_others && is_time(entry.absexp) && is_time(entry.sldexp)).then_some(entry)
    }

    /// The names and values of the fields.
    pub fn fields(&self) -> [(&'a [u8], &'a [u8]); 3] {
        [
            (b"absexp", self.absexp),
            (b"sldexp", self.sldexp),
            (b"data", self.data),
        ]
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
