//! Response heads (RFC 9110 section 15, RFC 9112 section 4), appended to a buffer.
//!
//! Constant parts are constant bytes; numbers are written by hand. Nothing is
//! allocated beyond the buffer.

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use super::request::Head;
use super::status::Status;

/// The interim answer to `Expect: 100-continue`.
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The field of a response that no cache may keep.
pub const NO_STORE: (&str, &[u8]) = ("Cache-Control", b"no-store");

/// The field of a response that a cache may reuse only after a conditional request.
pub const NO_CACHE: (&str, &[u8]) = ("Cache-Control", b"no-cache");

/// What a response says about its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    /// It stays open, the default of HTTP/1.1: no field is written.
    KeepAlive,
    /// It stays open until it has been idle for so many seconds. Only clients that ask are told: the
    /// fields make the response to a small GET a fifth longer.
    KeepAliveFor(u16),
    /// It is closed after this response.
    Close,
}

impl Connection {
    #[inline]
    pub fn after(head: &Head<'_>, keep_alive: bool, idle_seconds: u16) -> Self {
        match (keep_alive, head.asks_keep_alive) {
            (false, _) => Self::Close,
            (true, false) => Self::KeepAlive,
            (true, true) => Self::KeepAliveFor(idle_seconds),
        }
    }

    #[inline]
    fn push(self, out: &mut Vec<u8>) {
        match self {
            Self::KeepAlive => {}
            Self::KeepAliveFor(seconds) => {
                out.extend_from_slice(b"Connection: keep-alive\r\nKeep-Alive: timeout=");
                push_number(out, seconds.into());
                out.extend_from_slice(b"\r\n");
            }
            Self::Close => out.extend_from_slice(b"Connection: close\r\n"),
        }
    }
}

/// The last second of the year 9999, in Unix time.
pub const CALENDAR_END_S: u64 = 253_402_300_799;

const DATE_BYTES: usize = b"Sun, 06 Nov 1994 08:49:37 GMT".len();

const DATE_FIELD: &[u8; DATE_FIELD_BYTES] = b"\r\nDate: Thu, 01 Jan 1970 00:00:00 GMT\r\n";
const DATE_FIELD_BYTES: usize = b"\r\nDate: ".len() + DATE_BYTES + b"\r\n".len();
const DATE_AT: usize = b"\r\nDate: ".len();

/// The `Date` field (RFC 9110 section 5.6.7), formatted once a second. Kept with the end of the line
/// before it, as most heads need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpDate([u8; DATE_FIELD_BYTES]);

impl HttpDate {
    /// The date of a Unix time in seconds; beyond the calendar, its last second.
    pub fn at(unix_seconds: u64) -> Self {
        let at = UNIX_EPOCH + Duration::from_secs(unix_seconds.min(CALENDAR_END_S));
        let mut field = *DATE_FIELD;
        let mut date = &mut field[DATE_AT..DATE_AT + DATE_BYTES];
        // Cannot fail: every date has this length.
        let _ = write!(date, "{}", httpdate::HttpDate::from(at));
        Self(field)
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0[DATE_AT..DATE_AT + DATE_BYTES]
    }
}

#[inline]
pub fn push_number(out: &mut Vec<u8>, number: u64) {
    push_line(out, b"", number, b"");
}

#[inline]
pub fn push_signed(out: &mut Vec<u8>, number: i64) {
    if number < 0 {
        out.push(b'-');
    }
    push_number(out, number.unsigned_abs());
}

/// Room for a number and what stands around it.
const LINE_BYTES: usize = 24;

/// Appends a number between two short texts.
#[inline]
pub fn push_line<const A: usize, const B: usize>(
    out: &mut Vec<u8>,
    before: &[u8; A],
    number: u64,
    behind: &[u8; B],
) {
    const { assert!(A + DIGITS_MAX + B <= LINE_BYTES) };
    let (digits, count) = digits_of(number);
    let mut line = [0_u8; LINE_BYTES];
    line[..A].copy_from_slice(before);
    line[A..A + DIGITS_MAX].copy_from_slice(&digits);
    let end = A + count;
    line[end..end + B].copy_from_slice(behind);
    let start = out.len();
    // All of it is copied, because that takes a few instructions; what is too much is cut off.
    out.extend_from_slice(&line);
    out.truncate(start + end + B);
}

/// Writes the most frequent head: 200 with opaque bytes. `version` is that of the value.
#[inline]
pub fn write_ok_octets(
    out: &mut Vec<u8>,
    date: &HttpDate,
    content_length: usize,
    version: Option<u64>,
    connection: Connection,
) {
    const START: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\n\
        X-Content-Type-Options: nosniff\r\nCache-Control: no-cache\r\nContent-Length: ";
    write_ok(START, out, date, content_length, version, connection);
}

/// Writes the same head with `fields` in place of the content type.
pub fn write_ok_with<'a>(
    fields: impl Iterator<Item = (&'static str, &'a [u8])>,
    out: &mut Vec<u8>,
    date: &HttpDate,
    content_length: usize,
    version: Option<u64>,
    connection: Connection,
) {
    out.extend_from_slice(b"HTTP/1.1 200 OK\r\n");
    fields.for_each(|(name, value)| push_field(out, name, value));
    const START: &[u8] = b"Content-Length: ";
    write_ok(START, out, date, content_length, version, connection);
}

/// Writes the head for most writes: 200 with JSON. `version` is that of the value.
#[inline]
pub fn write_ok_json(
    out: &mut Vec<u8>,
    date: &HttpDate,
    content_length: usize,
    version: Option<u64>,
    connection: Connection,
) {
    const START: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: ";
    write_ok(START, out, date, content_length, version, connection);
}

/// Builds the head on the stack from pieces of known length and appends it at once. Always inlined, so
/// that the length of `start` is a constant.
#[inline(always)]
fn write_ok(
    start: &'static [u8],
    out: &mut Vec<u8>,
    date: &HttpDate,
    content_length: usize,
    version: Option<u64>,
    connection: Connection,
) {
    let mut head = [0_u8; 272];
    let mut end = start.len();
    head[..end].copy_from_slice(start);
    let (digits, count) = digits_of(content_length as u64);
    // All of them are copied, because it takes two instructions; what follows overwrites those that are none.
    head[end..end + DIGITS_MAX].copy_from_slice(&digits);
    end += count;
    head[end..end + DATE_FIELD_BYTES].copy_from_slice(&date.0);
    end += DATE_FIELD_BYTES;
    if let Some(version) = version {
        end = write_version(&mut head, end, version);
    }
    if connection != Connection::KeepAlive {
        out.extend_from_slice(&head[..end]);
        connection.push(out);
        end = 0;
    }
    head[end..end + 2].copy_from_slice(b"\r\n");
    out.extend_from_slice(&head[..end + 2]);
}

/// Writes the fields with the version at `end`. Returns where they end.
#[inline]
fn write_version(head: &mut [u8], end: usize, version: u64) -> usize {
    const TAG: &[u8] = b"ETag: \"";
    const NUMBER: &[u8] = b"\"\r\nX-Cache-Version: ";
    let (digits, count) = digits_of(version);
    let mut at = end;
    // Copying all 20 bytes takes two instructions; what follows overwrites the unused ones.
    for name in [TAG, NUMBER] {
        head[at..at + name.len()].copy_from_slice(name);
        at += name.len();
        head[at..at + digits.len()].copy_from_slice(&digits);
        at += count;
    }
    head[at..at + 2].copy_from_slice(b"\r\n");
    at + 2
}

/// No number has more digits.
const DIGITS_MAX: usize = 20;

/// The digits of a number and how many there are; what follows them is arbitrary. Each response has a
/// version of 16 digits, so they are made eight at a time.
#[inline(always)]
fn digits_of(number: u64) -> ([u8; DIGITS_MAX], usize) {
    const E8: u64 = 10_u64.pow(8);
    const E16: u64 = E8 * E8;
    const ASCII: u64 = u64::from_le_bytes([b'0'; 8]);
    let first = eight_digits(match number {
        ..E8 => number,
        E8..E16 => number / E8,
        E16.. => number / E16,
    });
    let leading_zeros = (first.trailing_zeros() as usize / 8).min(7);
    let mut digits = [0_u8; DIGITS_MAX];
    digits[..8].copy_from_slice(&(first >> (8 * leading_zeros) | ASCII).to_le_bytes());
    let mut count = 8 - leading_zeros;
    for (least, group) in [(E16, number / E8), (E8, number)] {
        if number >= least {
            let group = eight_digits(group % E8) | ASCII;
            digits[count..count + 8].copy_from_slice(&group.to_le_bytes());
            count += 8;
        }
    }
    (digits, count)
}

/// The digits of a number below 10^8, one in each byte, the first in the lowest. Each step halves all
/// lanes of the word at once; it divides by multiplying with a reciprocal, which is exact in the range of a lane.
#[inline(always)]
fn eight_digits(number: u64) -> u64 {
    let fours = (number / 10_000) | ((number % 10_000) << 32);
    let hundreds = ((fours * 10_486) >> 20) & 0x0000_007f_0000_007f;
    let twos = hundreds | ((fours - 100 * hundreds) << 16);
    let tens = ((twos * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | ((twos - 10 * tens) << 8)
}

/// Any other response head.
#[derive(Debug)]
pub struct ResponseHead<'a> {
    pub status: Status,
    /// `Content-Type`, if there is a body or would be one.
    pub content_type: Option<&'static str>,
    pub content_length: u64,
    pub connection: Connection,
    pub date: &'a HttpDate,
    /// Further fields. A value with control characters is left out: it could end
    /// the head.
    pub extra: &'a [(&'a str, &'a [u8])],
}

impl ResponseHead<'_> {
    /// Appends the head and the empty line behind it.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"HTTP/1.1 ");
        let digit = |place: u16| b'0' + (self.status.code() / place % 10) as u8;
        out.extend_from_slice(&[digit(100), digit(10), digit(1), b' ']);
        out.extend_from_slice(self.status.reason().as_bytes());
        out.extend_from_slice(b"\r\n");
        if let Some(content_type) = self.content_type {
            out.extend_from_slice(b"Content-Type: ");
            out.extend_from_slice(content_type.as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(b"Content-Length: ");
        push_number(out, self.content_length);
        out.extend_from_slice(&self.date.0);
        for (name, value) in self.extra {
            push_field(out, name, value);
        }
        self.connection.push(out);
        out.extend_from_slice(b"\r\n");
    }
}

fn push_field(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    if value
        .iter()
        .any(|&byte| byte.is_ascii_control() && byte != b'\t')
    {
        return;
    }
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_group_of_four_digits_is_right_in_each_place() {
        for group in 0..10_000_u64 {
            for factor in [1, 10_001, 100_000_000, 1_000_100_010_001, 10_u64.pow(16)] {
                let number = group.saturating_mul(factor);
                let (digits, count) = digits_of(number);
                assert_eq!(&digits[..count], number.to_string().as_bytes());
            }
        }
    }

    #[test]
    fn a_date_is_as_rfc_9110_writes_it() {
        assert_eq!(
            HttpDate::at(784_111_777).as_bytes(),
            b"Sun, 06 Nov 1994 08:49:37 GMT"
        );
    }

    #[test]
    fn the_frequent_answer_reads_like_any_other() {
        let date = HttpDate::at(784_111_777);
        let (mut quick, mut general) = (Vec::new(), Vec::new());
        for connection in [
            Connection::KeepAlive,
            Connection::KeepAliveFor(60),
            Connection::Close,
        ] {
            for content_length in [0, 9, 10, 1234, usize::MAX] {
                write_ok_json(&mut quick, &date, content_length, None, connection);
                ResponseHead {
                    status: Status::Ok,
                    content_type: Some("application/json"),
                    content_length: content_length as u64,
                    connection,
                    date: &date,
                    extra: &[],
                }
                .write(&mut general);
                write_ok_octets(
                    &mut quick,
                    &date,
                    content_length,
                    Some(u64::MAX),
                    connection,
                );
                let fields: [(&str, &[u8]); 3] = [
                    ("Content-Type", b"application/octet-stream"),
                    ("X-Content-Type-Options", b"nosniff"),
                    NO_CACHE,
                ];
                let fields = fields.into_iter();
                let version = Some(u64::MAX);
                write_ok_with(
                    fields,
                    &mut general,
                    &date,
                    content_length,
                    version,
                    connection,
                );
            }
        }
        assert_eq!(String::from_utf8(quick), String::from_utf8(general));
    }

    #[test]
    fn numbers_are_written_whole() {
        for number in [0, 7, 10, 99, 100, u64::MAX] {
            let mut out = Vec::new();
            push_number(&mut out, number);
            assert_eq!(String::from_utf8(out).unwrap(), number.to_string());
        }
    }

    #[test]
    fn a_field_cannot_end_the_head() {
        let mut out = Vec::new();
        push_field(&mut out, "X", b"a\r\nY: b");
        assert!(out.is_empty());
    }
}
