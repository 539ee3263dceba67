//! Encodes replies in RESP2 or RESP3.

use std::borrow::Cow;

use crate::commands::Outcome;
use crate::http::{push_line, push_number};
use crate::server::ApiError;

/// The version of the protocol that a client asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resp {
    /// What clients get that ask for nothing.
    #[default]
    V2,
    /// It knows maps and null.
    V3,
}

impl Resp {
    /// Its number.
    pub fn number(self) -> i64 {
        match self {
            Self::V2 => 2,
            Self::V3 => 3,
        }
    }
}

/// The reply to what was done and has no result.
pub const OK: &[u8] = b"+OK\r\n";

/// An error: a word that programs compare, and a sentence for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    code: &'static str,
    message: Cow<'static, str>,
}

impl Error {
    /// An error without a word of its own.
    pub fn new(message: impl Into<Cow<'static, str>>) -> Self {
        Self::coded("ERR", message)
    }

    /// An error with its word.
    pub fn coded(code: &'static str, message: impl Into<Cow<'static, str>>) -> Self {
        let message = message.into();
        Self { code, message }
    }

    /// The arguments make no sense together.
    pub fn syntax() -> Self {
        Self::new("syntax error")
    }

    /// An argument, or what a key holds, is no number, or too large a one.
    pub fn not_an_integer() -> Self {
        Self::new("value is not an integer or out of range")
    }

    /// This node knows no other yet, nor whether what it holds is current.
    pub fn joining() -> Self {
        Self::coded("LOADING", ApiError::joining().message)
    }

    /// Why a command failed; nothing if it did not. `is_plain` says that it was a plain write.
    pub fn of<V>(outcome: &Outcome<V>, is_plain: bool) -> Option<Self> {
        Some(match outcome {
            Outcome::Missing
            | Outcome::Found(_)
            | Outcome::Due { .. }
            | Outcome::Stored(_)
            | Outcome::Deleted(_)
            | Outcome::Counted { .. }
            | Outcome::Unmet { .. } => return None,
            Outcome::TooLarge(why) => Self::new(why.to_string()),
            Outcome::NotANumber => Self::not_an_integer(),
            Outcome::Unknown => Self::coded("UNKNOWN", ApiError::unknown().message),
            Outcome::OverRequestLimit => {
                Self::new("the values asked for at once are too large together; ask for fewer keys")
            }
            Outcome::OverBudget => ApiError::over_budget().into(),
            Outcome::TooFewOwners { reached, needed } => {
                let error = ApiError::too_few_owners(is_plain, *reached, *needed);
                Self::coded("NOREPLICAS", error.message)
            }
            Outcome::Joining => Self::joining(),
        })
    }

    /// The same for one of several keys that were to be changed.
    #[must_use]
    pub fn of_some_keys(mut self) -> Self {
        self.message = format!(
            "{}; other keys of this request may be changed",
            self.message
        )
        .into();
        self
    }

    /// Writes it.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.push(b'-');
        out.extend_from_slice(self.code.as_bytes());
        out.push(b' ');
        // A line end would end the reply.
        let bytes = self.message.bytes();
        out.extend(bytes.map(|byte| if byte < b' ' { b' ' } else { byte }));
        out.extend_from_slice(b"\r\n");
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        let code = match error.code {
            "UNAUTHORIZED" => "NOAUTH",
            "FORBIDDEN" => "NOPERM",
            // Clients leave a server that says so, and try another.
            "DRAINING" => "READONLY",
            _ if error.retry_after_s.is_some() => "TRYAGAIN",
            _ => "ERR",
        };
        Self::coded(code, error.message)
    }
}

/// Writes the length of what follows it, behind the byte that says which.
#[inline(always)]
pub fn push_length(out: &mut Vec<u8>, kind: u8, length: usize) {
    push_line(out, &[kind], length as u64, b"\r\n");
}

/// Writes a whole number.
#[inline]
pub fn push_integer(out: &mut Vec<u8>, number: i64) {
    out.push(b':');
    if number < 0 {
        out.push(b'-');
    }
    push_number(out, number.unsigned_abs());
    out.extend_from_slice(b"\r\n");
}

/// Writes a string.
#[inline]
pub fn push_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    push_length(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Writes that there is nothing.
#[inline]
pub fn push_null(out: &mut Vec<u8>, resp: Resp) {
    out.extend_from_slice(match resp {
        Resp::V2 => b"$-1\r\n",
        Resp::V3 => b"_\r\n",
    });
}

/// Writes that there is no array.
pub fn push_no_array(out: &mut Vec<u8>, resp: Resp) {
    match resp {
        Resp::V2 => out.extend_from_slice(b"*-1\r\n"),
        Resp::V3 => push_null(out, resp),
    }
}

/// Begins an array.
#[inline]
pub fn push_array(out: &mut Vec<u8>, length: usize) {
    push_length(out, b'*', length);
}

/// Begins a map: with RESP 2 it is an array of names and values.
pub fn push_map(out: &mut Vec<u8>, length: usize, resp: Resp) {
    match resp {
        Resp::V2 => push_array(out, 2 * length),
        Resp::V3 => push_length(out, b'%', length),
    }
}

/// Writes one word.
pub fn push_word(out: &mut Vec<u8>, word: &str) {
    out.push(b'+');
    out.extend_from_slice(word.as_bytes());
    out.extend_from_slice(b"\r\n");
}
