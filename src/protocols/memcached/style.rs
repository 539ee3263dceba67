//! The response style of a request: text, meta or binary.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::binary::{Binary, Status};
use crate::http::push_signed;
use crate::server::ApiError;

/// The protocol and options of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// For classic text commands.
    Text(Text),
    /// For meta commands.
    Meta(Meta),
    /// For the binary protocol.
    Binary(Binary),
}

/// The reply options of a text command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Text {
    /// Whether to suppress the reply.
    pub noreply: bool,
    /// Whether to include the item's version as the CAS value.
    pub with_cas: bool,
    pub place: Place,
}

/// The position of a key in a retrieval line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place {
    /// The only key.
    #[default]
    Only,
    /// More keys follow.
    Between,
    /// The last of several keys.
    Last,
}

/// The reply options of a meta command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// The flags to return, in request order, padded with zeros.
    returned: [u8; RETURNED_MAX],
    /// `O`: the client's token for matching the reply to its request.
    pub opaque: Opaque,
    /// `v`: return the value.
    pub with_value: bool,
    /// `q`: suppress routine replies (misses for reads, successes for writes).
    pub is_quiet: bool,
    /// `b`: the key is in base64.
    pub is_base64: bool,
    /// `t` before `T`: return the TTL from before the change, as flags apply in order.
    pub with_old_ttl: bool,
}

/// Each of `O`, `k`, `c`, `f`, `s` and `t` once.
const RETURNED_MAX: usize = 6;

impl Meta {
    /// Appends a flag to those that the reply returns.
    #[inline]
    pub fn add_returned(&mut self, flag: u8) {
        if let Some(place) = self.returned.iter_mut().find(|returned| **returned == 0) {
            *place = flag;
        }
    }

    /// Whether the reply returns one of these flags.
    pub fn returns(&self, flags: &[u8]) -> bool {
        self.returned.iter().any(|flag| flags.contains(flag))
    }
}

/// A short token that the reply echoes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Opaque {
    bytes: [u8; OPAQUE_BYTES_MAX],
    len: u8,
}

const OPAQUE_BYTES_MAX: usize = 31;

impl Opaque {
    /// Returns `None` if `text` is too long.
    #[inline]
    pub fn new(text: &[u8]) -> Option<Self> {
        let mut bytes = [0; OPAQUE_BYTES_MAX];
        bytes.get_mut(..text.len())?.copy_from_slice(text);
        let len = text.len() as u8;
        Some(Self { bytes, len })
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

impl Style {
    /// For the last of several keys of a retrieval line, the style of the others.
    #[inline]
    pub fn before_last(self) -> Option<Self> {
        let place = Place::Between;
        match self {
            Self::Text(text) if text.place == Place::Last => {
                Some(Self::Text(Text { place, ..text }))
            }
            _ => None,
        }
    }

    /// The style of a text command other than a retrieval.
    pub fn text(noreply: bool) -> Self {
        Self::Text(Text {
            noreply,
            ..Text::default()
        })
    }

    /// Reports the success of a command without a key: as `line`, or as a packet with `value`.
    pub fn push_success(self, line: &str, value: &[u8], out: &mut Vec<u8>) {
        match self {
            Self::Binary(binary) => binary.succeed(0, value, out),
            Self::Text(text) if text.noreply => {}
            _ => push_line(out, line),
        }
    }

    /// Writes an error, unless the client wants no reply at all.
    pub fn push_error(self, error: &ApiError, out: &mut Vec<u8>) {
        match self {
            Self::Binary(binary) => binary.fail_with(Status::of(error), &error.message, out),
            Self::Text(text) if text.noreply => {}
            _ => push_line(out, &error_line(error)),
        }
    }
}

impl Meta {
    /// Writes a reply line: `code` and the returned flags.
    #[inline]
    pub fn end(
        &self,
        code: &[u8],
        key: &[u8],
        version: Option<u64>,
        bytes: Option<u32>,
        out: &mut Vec<u8>,
    ) {
        out.extend_from_slice(code);
        self.push_returned(out, key, |flag| match flag {
            b'c' => version.map(|version| version as i64),
            b's' => bytes.map(i64::from),
            // `f` and `t` are known only when the item was read.
            _ => None,
        });
        out.extend_from_slice(b"\r\n");
    }

    /// Appends the returned flags. Omits a numeric flag if `number` has no value for it.
    #[inline]
    pub fn push_returned(&self, out: &mut Vec<u8>, key: &[u8], number: impl Fn(u8) -> Option<i64>) {
        for flag in self.returned.into_iter().take_while(|&flag| flag != 0) {
            match flag {
                b'k' => {
                    out.extend_from_slice(b" k");
                    push_key(out, key, self.is_base64);
                    if self.is_base64 {
                        out.extend_from_slice(b" b");
                    }
                }
                b'O' => {
                    out.extend_from_slice(b" O");
                    out.extend_from_slice(self.opaque.as_slice());
                }
                _ => {
                    if let Some(number) = number(flag) {
                        out.extend_from_slice(&[b' ', flag]);
                        push_signed(out, number);
                    }
                }
            }
        }
    }
}

/// Appends a key, or its base64 form.
pub fn push_key(out: &mut Vec<u8>, key: &[u8], is_base64: bool) {
    match is_base64 {
        true => out.extend_from_slice(STANDARD.encode(key).as_bytes()),
        false => out.extend_from_slice(key),
    }
}

/// Formats an error as a `CLIENT_ERROR` or `SERVER_ERROR` line.
pub fn error_line(error: &ApiError) -> String {
    let whose = match (error.status as u16) < 500 {
        true => "CLIENT_ERROR",
        false => "SERVER_ERROR",
    };
    format!("{whose} {}", error.message)
}

/// Appends `line` and CRLF.
pub fn push_line(out: &mut Vec<u8>, line: &str) {
    out.extend_from_slice(line.as_bytes());
    out.extend_from_slice(b"\r\n");
}
