//! Parses binary requests. It accepts the packets that memcached 1.6 accepts.

use super::{Binary, HEADER_BYTES, REQUEST_MAGIC, Status};
use crate::auth::credentials::CREDENTIALS_BYTES_MAX;
use crate::memcached::parse::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::memcached::request::{KeyRequest, Other, Parsed, Request, Verb};
use crate::memcached::style::Style;

/// The exptime of an increment that must not create its counter.
const NO_INITIAL_VALUE: u32 = u32::MAX;

/// Why parsing produced no request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unparsed {
    /// The request needs this many bytes before it can be parsed.
    Incomplete(usize),
    /// The opcode is not supported. Holds the bytes to skip.
    Unknown(usize),
    /// The request is well-formed, but rejected. Also holds the bytes to skip.
    Refused(Status, &'static str, usize),
    /// The lengths do not fit the opcode. Framing is in doubt, so the connection must close.
    Malformed,
}

/// What an opcode asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Key(Verb),
    GetAndTouch,
    Flush,
    Noop,
    Version,
    Stats,
    Quit,
    Mechanisms,
    LogIn,
}

/// Describes an opcode: its command, and its name in traces.
#[inline]
fn describe(opcode: u8) -> Option<(Command, &'static str)> {
    Some(match opcode {
        0x00 | 0x09 | 0x0c | 0x0d => (Command::Key(Verb::Get), "get"),
        0x01 | 0x11 => (Command::Key(Verb::Set), "set"),
        0x02 | 0x12 => (Command::Key(Verb::Add), "add"),
        0x03 | 0x13 => (Command::Key(Verb::Replace), "replace"),
        0x04 | 0x14 => (Command::Key(Verb::Delete), "delete"),
        0x05 | 0x15 => (Command::Key(Verb::Increment), "incr"),
        0x06 | 0x16 => (Command::Key(Verb::Decrement), "decr"),
        0x07 | 0x17 => (Command::Quit, "quit"),
        0x08 | 0x18 => (Command::Flush, "flush_all"),
        0x0a => (Command::Noop, "noop"),
        0x0b => (Command::Version, "version"),
        0x0e | 0x19 => (Command::Key(Verb::Append), "append"),
        0x0f | 0x1a => (Command::Key(Verb::Prepend), "prepend"),
        0x10 => (Command::Stats, "stats"),
        0x1c => (Command::Key(Verb::Touch), "touch"),
        0x1d | 0x1e | 0x23 | 0x24 => (Command::GetAndTouch, "gat"),
        0x20 => (Command::Mechanisms, "sasl_list_mechs"),
        0x21 | 0x22 => (Command::LogIn, "sasl_auth"),
        _ => return None,
    })
}

/// The header of a request.
#[derive(Clone, Copy, Debug)]
struct Header<'a>(&'a [u8; HEADER_BYTES]);

impl<'a> Header<'a> {
    #[inline]
    fn of(received: &'a [u8]) -> Option<Self> {
        received.first_chunk().map(Self)
    }

    #[inline]
    fn reply(self) -> Binary {
        let opcode = self.0[1];
        Binary {
            opcode,
            opaque: field(self.0, 12),
            is_quiet: matches!(opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24),
            with_key: matches!(opcode, 0x0c | 0x0d | 0x23 | 0x24),
        }
    }

    fn key_bytes(self) -> usize {
        u16::from_be_bytes(field(self.0, 2)).into()
    }

    fn extras_bytes(self) -> usize {
        self.0[4].into()
    }

    fn body_bytes(self) -> usize {
        u32::from_be_bytes(field(self.0, 8)) as usize
    }

    /// Zero means that the request has no condition.
    fn cas(self) -> Option<u64> {
        Some(u64::from_be_bytes(field(self.0, 16))).filter(|&cas| cas != 0)
    }
}

/// The `N` bytes at an offset, or zeros if `bytes` end before them.
#[inline]
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let field = bytes.get(at..).and_then(<[u8]>::first_chunk);
    field.copied().unwrap_or([0; N])
}

/// How to reply to the first request in `received`. The default until its header has arrived.
#[inline]
pub fn reply(received: &[u8]) -> Binary {
    Header::of(received).map(Header::reply).unwrap_or_default()
}

/// For traces: the command of the first request in `received`.
pub fn command(received: &[u8]) -> &'static str {
    describe(reply(received).opcode).map_or("_OTHER", |(_, name)| name)
}

/// For speed only: the keys of the requests in `received`.
pub fn keys(mut received: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let header = Header::of(received)?;
        let body = &received[HEADER_BYTES..];
        received = body.get(header.body_bytes()..).unwrap_or_default();
        body.get(header.extras_bytes()..)?.get(..header.key_bytes())
    })
}

/// Parses the first request in `received`. The value of a write need not have arrived.
///
/// # Errors
///
/// See [`Unparsed`].
#[inline]
pub fn parse(received: &[u8]) -> Result<Parsed<'_>, Unparsed> {
    let header = Header::of(received).ok_or(Unparsed::Incomplete(HEADER_BYTES))?;
    let (extras_bytes, key_bytes) = (header.extras_bytes(), header.key_bytes());
    let value_bytes = header.body_bytes().checked_sub(extras_bytes + key_bytes);
    let value_bytes = value_bytes
        .filter(|&bytes| bytes as u64 <= VALUE_BYTES_MAX)
        .filter(|_| received[0] == REQUEST_MAGIC && key_bytes <= KEY_BYTES_MAX)
        .ok_or(Unparsed::Malformed)?;
    let whole = HEADER_BYTES + header.body_bytes();
    let reply = header.reply();
    let (command, _) = describe(reply.opcode).ok_or(Unparsed::Unknown(whole))?;
    if !command.takes(extras_bytes, key_bytes > 0, value_bytes > 0) {
        return Err(Unparsed::Malformed);
    }
    let len = match command {
        Command::LogIn if value_bytes > CREDENTIALS_BYTES_MAX => {
            let error = "the credentials are too long";
            return Err(Unparsed::Refused(Status::AuthError, error, whole));
        }
        Command::LogIn => whole,
        _ => whole - value_bytes,
    };
    let body = received.get(HEADER_BYTES..len);
    let body = body.ok_or(Unparsed::Incomplete(len))?;
    let (extras, rest) = body.split_at(extras_bytes);
    let (key, message) = rest.split_at(key_bytes);
    let style = Style::Binary(reply);
    let other = |other| Request::Other { other, style };
    let request = match command {
        Command::Key(verb) => {
            let request = KeyRequest::new(key, verb, style);
            Request::Key(with_options(request, extras, header.cas(), value_bytes))
        }
        Command::GetAndTouch => Request::Key(KeyRequest {
            exptime: Some(number(extras, 0).into()),
            ..KeyRequest::new(key, Verb::Get, style)
        }),
        Command::Flush if number(extras, 0) != 0 => {
            let error = "flush with a delay is not supported";
            return Err(Unparsed::Refused(Status::InvalidArguments, error, whole));
        }
        Command::Flush => other(Other::FlushAll),
        Command::Noop => other(Other::Noop),
        Command::Version => other(Other::Version),
        Command::Stats => other(Other::Stats(key)),
        Command::Quit => other(Other::Quit),
        Command::Mechanisms => other(Other::Mechanisms),
        Command::LogIn => Request::LogIn {
            mechanism: key,
            message,
        },
    };
    Ok(Parsed {
        request,
        len,
        rest: None,
    })
}

impl Command {
    /// Whether a request for this command may have these parts.
    #[inline]
    fn takes(self, extras_bytes: usize, has_key: bool, has_value: bool) -> bool {
        let parts = (extras_bytes, has_key, has_value);
        match self {
            Self::Key(Verb::Set | Verb::Add | Verb::Replace) => matches!(parts, (8, true, _)),
            Self::Key(Verb::Append | Verb::Prepend) | Self::LogIn => matches!(parts, (0, true, _)),
            Self::Key(Verb::Increment | Verb::Decrement) => parts == (20, true, false),
            Self::Key(Verb::Touch) | Self::GetAndTouch => parts == (4, true, false),
            Self::Key(_) => parts == (0, true, false),
            Self::Flush => matches!(parts, (0 | 4, false, false)),
            Self::Stats => matches!(parts, (0, _, false)),
            Self::Noop | Self::Version | Self::Quit | Self::Mechanisms => {
                parts == (0, false, false)
            }
        }
    }
}

/// Completes a request from its extras and its CAS value.
#[inline]
fn with_options<'a>(
    mut request: KeyRequest<'a>,
    extras: &[u8],
    cas: Option<u64>,
    value_bytes: usize,
) -> KeyRequest<'a> {
    match request.verb {
        Verb::Set | Verb::Add | Verb::Replace => {
            request.client_flags = number(extras, 0);
            request.exptime = Some(number(extras, 4).into());
            (request.cas, request.value_bytes) = (cas, Some(value_bytes));
            // As in memcached, a CAS value replaces the opcode's own condition.
            if cas.is_some() {
                request.verb = Verb::Set;
            }
        }
        Verb::Append | Verb::Prepend => {
            (request.cas, request.value_bytes) = (cas, Some(value_bytes));
        }
        Verb::Increment | Verb::Decrement => {
            request.cas = cas;
            request.delta = u64::from_be_bytes(field(extras, 0));
            let (initial, exptime) = (u64::from_be_bytes(field(extras, 8)), number(extras, 16));
            request.initial = (exptime != NO_INITIAL_VALUE).then_some((initial, exptime.into()));
        }
        Verb::Delete => request.cas = cas,
        Verb::Touch => request.exptime = Some(number(extras, 0).into()),
        _ => {}
    }
    request
}

#[inline]
fn number(extras: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(field(extras, at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Vec<u8> {
        let mut packet = Vec::new();
        let reply = Binary {
            opcode,
            ..Binary::default()
        };
        reply.head(Status::Success, 0, extras, key, value.len(), &mut packet);
        packet[0] = REQUEST_MAGIC;
        [&packet, value].concat()
    }

    #[test]
    fn a_write_is_parsed_before_its_value_arrives() {
        let set = packet(0x01, &[0, 0, 0, 7, 0, 0, 0, 60], b"key", b"value");
        let len = set.len() - 5;
        for end in 0..len {
            let needed = if end < HEADER_BYTES {
                HEADER_BYTES
            } else {
                len
            };
            assert_eq!(parse(&set[..end]), Err(Unparsed::Incomplete(needed)));
        }
        let parsed = parse(&set[..len]).unwrap();
        let expected = KeyRequest {
            value_bytes: Some(5),
            client_flags: 7,
            exptime: Some(60),
            ..KeyRequest::new(b"key", Verb::Set, Style::Binary(reply(&set)))
        };
        assert_eq!(parsed.request, Request::Key(expected));
        assert_eq!(parsed.whole(), set.len());
    }

    #[test]
    fn parts_that_do_not_fit_the_opcode_are_malformed() {
        let mut short_body = packet(0x00, b"", b"key", b"");
        short_body[11] = 2;
        let mut endless = packet(0x01, &[0; 8], b"key", b"");
        endless[8] = 0xff;
        for malformed in [
            packet(0x00, b"", b"", b""),
            packet(0x00, b"", b"key", b"value"),
            packet(0x00, b"", &[b'k'; KEY_BYTES_MAX + 1], b""),
            packet(0x01, &[0; 4], b"key", b"value"),
            packet(0x05, &[0; 8], b"key", b""),
            packet(0x0a, b"", b"key", b""),
            b"get a-long-enough-text-key\r\n".to_vec(),
            short_body,
            endless,
        ] {
            assert_eq!(parse(&malformed), Err(Unparsed::Malformed), "{malformed:?}");
        }
    }

    #[test]
    fn long_credentials_are_refused_before_they_arrive() {
        let login = packet(0x21, b"", b"PLAIN", &[0; CREDENTIALS_BYTES_MAX + 1]);
        let parsed = parse(&login[..HEADER_BYTES]);
        assert!(matches!(parsed, Err(Unparsed::Refused(_, _, len)) if len == login.len()));
    }

    #[test]
    fn the_keys_of_requests_that_follow_are_found() {
        let received = [
            packet(0x0d, b"", b"a", b""),
            packet(0x01, &[0; 8], b"b", b"value"),
            packet(0x00, b"", b"cut off", b""),
        ]
        .concat();
        let found: Vec<_> = keys(&received[..received.len() - 1]).collect();
        assert_eq!(found, [b"a", b"b"]);
    }
}
