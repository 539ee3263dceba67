//! HTTP/1.1, bytes in and bytes out: request heads, body framing, response heads.
//!
//! This module does no I/O and knows nothing about routes. It rejects ambiguous requests to prevent
//! request smuggling (RFC 9112 section 11.2), and a rejected request closes its connection.

mod body;
mod header_cache;
mod request;
mod response;
mod status;
mod uri;

pub use body::{ChunkedDecoder, Decoded};
pub use header_cache::HeaderCache;
pub use request::{
    BodyFraming, Head, Limits, Method, Rare, RequestError, Restriction, awaits_continue,
    content_length, fields, is_head_request, list, media_type, parse_head, says_type,
};
pub use response::{
    CALENDAR_END_S, CONTINUE, Connection, HttpDate, NO_CACHE, NO_STORE, ResponseHead, push_line,
    push_number, push_signed, write_ok_json, write_ok_octets, write_ok_with,
};
pub use status::Status;
pub use uri::{BadEscape, Query, is_loopback, local_port, percent_decode};
