//! What a binary connection does with requests that do not reach the store: malformed ones, denied
//! ones and logins.

use super::parse::Unparsed;
use super::{Binary, Status, sasl};
use crate::counted;
use crate::http;
use crate::memcached::request::Parsed;
use crate::memcached::style::Style;
use crate::memcached::{Connection, Job, MemcachedFormat};
use crate::requests::Handled;
use crate::server::{ApiError, Pipeline};
use crate::service::KeyService;
use crate::telemetry::commands::CommandIndex;

/// Reports a parse error, or waits for the rest of an incomplete request.
#[cold]
pub fn unparsed(
    why: Unparsed,
    reply: Binary,
    received_bytes: usize,
    pipeline: &mut Pipeline<MemcachedFormat>,
) -> Handled<Job> {
    let out = &mut pipeline.responses.bytes;
    let len = match why {
        Unparsed::Incomplete(needed) => return Handled::Part(needed),
        Unparsed::Unknown(len) => {
            reply.fail(Status::UnknownCommand, out);
            len
        }
        Unparsed::Refused(status, message, len) => {
            reply.fail_with(status, message, out);
            len
        }
        Unparsed::Malformed => {
            reply.fail(Status::InvalidArguments, out);
            pipeline.closes = true;
            received_bytes
        }
    };
    pipeline
        .responses
        .events
        .refuse(CommandIndex::OTHER_MEMCACHED);
    Handled::Done(len)
}

/// Rejects a request that the client may not make.
#[cold]
pub fn denied(
    error: &ApiError,
    reply: Binary,
    parsed: &Parsed<'_>,
    pipeline: &mut Pipeline<MemcachedFormat>,
) -> Handled<Job> {
    let command = counted::of_memcached(&parsed.request);
    pipeline.responses.events.refuse(command);
    Style::Binary(reply).push_error(error, &mut pipeline.responses.bytes);
    // Clients log in only when they connect. And some take any error for the end of a run of quiet
    // requests, and would match the remaining responses to later requests.
    pipeline.closes |= error.status == http::Status::Unauthorized || reply.is_quiet;
    Handled::Done(parsed.whole())
}

impl Connection {
    /// Handles a SASL login of `len` bytes. A failed one ends the previous login.
    #[cold]
    pub(in crate::memcached) fn log_in_by_sasl<S: KeyService<Job = Job>>(
        &mut self,
        (mechanism, message): (&[u8], &[u8]),
        len: usize,
        service: &S,
        state: &S::State,
        out: &mut Vec<u8>,
    ) -> Handled<Job> {
        let reply = self.last_binary;
        self.authorization = None;
        match sasl::authorization(mechanism, message) {
            Err(why) => reply.fail_with(Status::AuthError, why, out),
            Ok(shown) => match self.log_in(shown, service, state) {
                Ok(None) => reply.succeed(0, b"Authenticated", out),
                Ok(Some(next)) => return Handled::Not(next),
                Err(error) => Style::Binary(reply).push_error(&error, out),
            },
        }
        Handled::Done(len)
    }
}
