//! The binary protocol. Its requests become the same [`Request`](super::request::Request)s as text
//! commands, so only parsing, rendering and logging in are here.
//!
//! A packet is a header, then extras, key and value. All numbers are big-endian.
//!
//! ```text
//!  0       1        2            4               5           6        8             12       16    24
//!  │ magic │ opcode │ key length │ extras length │ data type │ status │ body length │ opaque │ CAS │
//! ```

pub mod connection;
pub mod parse;
pub mod response;
pub mod sasl;

pub use response::{Binary, Status};

/// The first byte of a request. No text command starts with it.
pub const REQUEST_MAGIC: u8 = 0x80;

/// The first byte of a response.
pub const RESPONSE_MAGIC: u8 = 0x81;

pub const HEADER_BYTES: usize = 24;
