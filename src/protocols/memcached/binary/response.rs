//! Writes the packets of binary responses.

use super::{HEADER_BYTES, RESPONSE_MAGIC};
use crate::http;
use crate::server::ApiError;

/// The reply options of a binary request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Binary {
    /// Echoed in the response.
    pub opcode: u8,
    /// The client's token for matching the response to its request.
    pub opaque: [u8; 4],
    /// Whether to suppress routine responses (misses for reads, successes for writes).
    pub is_quiet: bool,
    /// Whether a read returns the key.
    pub with_key: bool,
}

/// The status field of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Success = 0x00,
    NotFound = 0x01,
    Exists = 0x02,
    TooLarge = 0x03,
    InvalidArguments = 0x04,
    NotStored = 0x05,
    NotANumber = 0x06,
    AuthError = 0x20,
    UnknownCommand = 0x81,
    /// A write may or may not have been applied, so it must not be retried blindly.
    InternalError = 0x84,
    TemporaryFailure = 0x86,
}

impl Status {
    pub fn of(error: &ApiError) -> Self {
        match error.status {
            http::Status::Unauthorized | http::Status::Forbidden => Self::AuthError,
            status if (status as u16) < 500 => Self::InvalidArguments,
            _ if error.outcome.is_some() => Self::InternalError,
            _ => Self::TemporaryFailure,
        }
    }

    /// memcached's own text, which some clients compare.
    fn message(self) -> &'static str {
        match self {
            Self::NotFound => "Not found",
            Self::Exists => "Data exists for key.",
            Self::TooLarge => "Too large.",
            Self::InvalidArguments => "Invalid arguments",
            Self::NotStored => "Not stored.",
            Self::NotANumber => "Non-numeric server-side value for incr or decr",
            Self::AuthError => "Auth failure.",
            Self::UnknownCommand => "Unknown command",
            Self::Success | Self::InternalError | Self::TemporaryFailure => "",
        }
    }
}

impl Binary {
    /// Writes a response up to its value, which has `value_bytes` and must follow.
    #[inline]
    pub fn head(
        self,
        status: Status,
        cas: u64,
        extras: &[u8],
        key: &[u8],
        value_bytes: usize,
        out: &mut Vec<u8>,
    ) {
        let body_bytes = extras.len() + key.len() + value_bytes;
        let mut header = [0; HEADER_BYTES];
        header[0] = RESPONSE_MAGIC;
        header[1] = self.opcode;
        header[2..4].copy_from_slice(&(key.len() as u16).to_be_bytes());
        header[4] = extras.len() as u8;
        header[6..8].copy_from_slice(&(status as u16).to_be_bytes());
        header[8..12].copy_from_slice(&(body_bytes as u32).to_be_bytes());
        header[12..16].copy_from_slice(&self.opaque);
        header[16..].copy_from_slice(&cas.to_be_bytes());
        out.extend_from_slice(&header);
        out.extend_from_slice(extras);
        out.extend_from_slice(key);
    }

    /// Reports success, unless the request is quiet.
    #[inline]
    pub fn succeed(self, cas: u64, value: &[u8], out: &mut Vec<u8>) {
        if !self.is_quiet {
            self.head(Status::Success, cas, &[], &[], value.len(), out);
            out.extend_from_slice(value);
        }
    }

    /// Reports a failure in memcached's words.
    pub fn fail(self, status: Status, out: &mut Vec<u8>) {
        self.fail_with(status, status.message(), out);
    }

    pub fn fail_with(self, status: Status, message: &str, out: &mut Vec<u8>) {
        self.head(status, 0, &[], &[], message.len(), out);
        out.extend_from_slice(message.as_bytes());
    }
}

/// For traces: the text protocol's code for the error in `response`, if it is one.
pub fn error_code(response: &[u8]) -> Option<&'static str> {
    const CODES: [(Status, &str); 7] = [
        (Status::UnknownCommand, "ERROR"),
        (Status::InvalidArguments, "CLIENT_ERROR"),
        (Status::NotANumber, "CLIENT_ERROR"),
        (Status::AuthError, "CLIENT_ERROR"),
        (Status::TooLarge, "SERVER_ERROR"),
        (Status::InternalError, "SERVER_ERROR"),
        (Status::TemporaryFailure, "SERVER_ERROR"),
    ];
    let status = *response.get(7)?;
    let known = CODES.iter().find(|(error, _)| *error as u8 == status);
    known.map(|(_, code)| *code)
}
