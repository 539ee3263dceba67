//! The response style of a request: text or meta.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::http::push_number;

/// The words of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// As for the commands there always were.
    Text(Text),
    /// As for meta commands.
    Meta(Meta),
}

/// What a text command says of its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Text {
    /// It wants none.
    pub noreply: bool,
    /// It wants the version of the item, too.
    pub with_cas: bool,
    /// Where its key stood in the line.
    pub place: Place,
}

/// A key in the line that gets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place {
    /// It is the only one.
    #[default]
    Only,
    /// Others follow.
    Between,
    /// It is the last of several.
    Last,
}

/// What a meta command says of its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// The flags that the reply returns, in their order.
    returned: [u8; RETURNED_MAX],
    /// What the client knows the request by.
    pub opaque: Opaque,
    /// Whether the value is to be told.
    pub with_value: bool,
    /// Whether what is to be expected is not to be told.
    pub is_quiet: bool,
    /// Whether keys are in base64.
    pub is_base64: bool,
}

/// Each of `O`, `k`, `c`, `f`, `s` and `t` once.
const RETURNED_MAX: usize = 6;

impl Meta {
    /// Has the reply return a flag behind those that it returns already.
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

/// A short text that comes back as it was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Opaque {
    bytes: [u8; OPAQUE_BYTES_MAX],
    len: u8,
}

const OPAQUE_BYTES_MAX: usize = 31;

impl Opaque {
    /// This text, if it is short enough.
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
    /// A text command that tells of no item.
    pub fn text(noreply: bool) -> Self {
        Self::Text(Text {
            noreply,
            ..Text::default()
        })
    }
}

impl Meta {
    /// A reply without a value.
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
            // Known of an item only.
            _ => None,
        });
        out.extend_from_slice(b"\r\n");
    }

    /// Appends the flags that are returned, as far as the number is known that belongs to each.
    #[inline]
    pub fn push_returned(&self, out: &mut Vec<u8>, key: &[u8], number: impl Fn(u8) -> Option<i64>) {
        for flag in self.returned.into_iter().take_while(|&flag| flag != 0) {
            match flag {
                b'k' => {
                    out.extend_from_slice(b" k");
                    push_key(out, key, self.is_base64);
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

/// Appends a key as its client writes it, and says so if that is base64.
pub fn push_key(out: &mut Vec<u8>, key: &[u8], is_base64: bool) {
    match is_base64 {
        true => {
            out.extend_from_slice(STANDARD.encode(key).as_bytes());
            out.extend_from_slice(b" b");
        }
        false => out.extend_from_slice(key),
    }
}

/// Appends a number that may be less than 0.
#[inline]
pub fn push_signed(out: &mut Vec<u8>, number: i64) {
    if number < 0 {
        out.push(b'-');
    }
    push_number(out, number.unsigned_abs());
}
