//! Writes HTTP responses, complete with their heads.

use std::borrow::Cow;

use serde::Serialize;

use super::http::Form;
use super::pipeline::PIPELINE_BYTES_KEPT;
use super::{ApiError, Context, Responses, errors};
use crate::http::{NO_STORE, ResponseHead, Status};
use crate::telemetry::hung_cores;

/// Writes the response to one request.
pub struct ResponseWriter<'a> {
    pub responses: &'a mut Responses,
    pub context: &'a Context<'a>,
    pub form: Form,
}

impl<'a> ResponseWriter<'a> {
    #[inline]
    pub fn new(responses: &'a mut Responses, context: &'a Context<'a>, form: Form) -> Self {
        Self {
            responses,
            context,
            form,
        }
    }

    /// Writes a response with a body.
    pub fn respond(
        &mut self,
        status: Status,
        content_type: &'static str,
        body: &[u8],
        extra: &[(&str, &[u8])],
    ) {
        self.head(status, Some(content_type), body.len() as u64, extra);
        if !self.form.head_only {
            self.responses.bytes.extend_from_slice(body);
        }
    }

    /// Writes whether all cores run: `ok`, or 503 and one that does not.
    pub fn liveness(&mut self, extra: &[(&str, &[u8])]) {
        let (status, text) = match hung_cores::first() {
            None => (Status::Ok, "ok"),
            Some(core) => (Status::ServiceUnavailable, &*format!("core {core} is hung")),
        };
        self.respond(
            status,
            "text/plain",
            text.as_bytes(),
            &[&[NO_STORE], extra].concat(),
        );
    }

    /// Writes whether the node is ready: `ok`, or 503 and why not.
    ///
    /// A node that may be cut off is not ready, so that a load balancer prefers the others. One that has lost
    /// just half of the members says so, but stays ready, because no side has a majority.
    pub fn health(&mut self, unready: Option<&'static str>) {
        let (status, text) = match unready {
            None if self.context.is_cut_off() => (Status::ServiceUnavailable, "cut off"),
            None if self.context.view.majority_lost() => (Status::Ok, "majority lost"),
            None => (Status::Ok, "ok"),
            Some(why) => (Status::ServiceUnavailable, why),
        };
        self.respond(status, "text/plain", text.as_bytes(), &[NO_STORE]);
    }

    pub fn json(&mut self, status: Status, body: &impl Serialize) {
        let mut scratch = std::mem::take(&mut self.responses.scratch);
        scratch.clear();
        match to_json(&mut scratch, body) {
            Ok(()) => self.respond(status, "application/json", &scratch, &[NO_STORE]),
            Err(error) => self.error(&error),
        }
        self.keep_scratch(scratch);
    }

    /// Returns the buffer in which a body was built.
    #[inline]
    pub fn keep_scratch(&mut self, scratch: Vec<u8>) {
        if scratch.capacity() <= PIPELINE_BYTES_KEPT {
            self.responses.scratch = scratch;
        }
    }

    /// Refuses a request because memory is over budget.
    #[cold]
    pub fn over_budget(&mut self) {
        self.responses.over_budget += 1;
        self.error(&ApiError::over_budget());
    }

    pub fn error(&mut self, error: &ApiError) {
        self.error_with(error, &[]);
    }

    /// The same with further header fields.
    pub fn error_with(&mut self, error: &ApiError, more: &[(&str, &[u8])]) {
        // A miss and an unmet condition are answers, as in the other protocols.
        if !matches!(error.status, Status::NotFound | Status::PreconditionFailed) {
            self.responses.events.fail();
        }
        let mut body = Vec::with_capacity(128);
        if to_json(&mut body, error).is_err() {
            body.clear();
        }
        let retry_after = error.retry_after_s.map(|seconds| seconds.to_string());
        let version = match error.details {
            Some(errors::Details::Present { version }) => version,
            _ => None,
        };
        let version = version.map(|version| (format!("\"{version}\""), version.to_string()));
        let mut extra = Vec::with_capacity(more.len() + 3);
        extra.extend_from_slice(more);
        extra.push(NO_STORE);
        if let Some(allow) = &error.allow {
            extra.push(("Allow", allow.as_bytes()));
        } else if let Some(seconds) = &retry_after {
            extra.push(("Retry-After", seconds.as_bytes()));
        } else if let Some(challenge) = error.challenge {
            extra.push(("WWW-Authenticate", challenge.as_bytes()));
        } else if let Some((tag, number)) = &version {
            extra.push(("ETag", tag.as_bytes()));
            extra.push(("X-Cache-Version", number.as_bytes()));
        }
        self.respond(error.status, "application/json", &body, &extra);
    }

    /// Writes a head. The caller adds the body, if there is one.
    pub fn head(
        &mut self,
        status: Status,
        content_type: Option<&'static str>,
        content_length: u64,
        extra: &[(&str, &[u8])],
    ) {
        self.responses.status = status.code();
        ResponseHead {
            status,
            content_type,
            content_length,
            connection: self.form.connection,
            date: &self.context.calendar.date,
            extra,
        }
        .write(&mut self.responses.bytes);
    }
}

/// Appends `body` as JSON.
pub fn to_json(out: &mut Vec<u8>, body: &impl Serialize) -> Result<(), ApiError> {
    simd_json::serde::to_writer(out, body)
        .map_err(|_| ApiError::internal("the response could not be written as JSON"))
}

/// Appends any bytes as a JSON string.
#[inline]
pub fn push_text(out: &mut Vec<u8>, text: &[u8]) {
    /// The bytes that need no escape. For texts as short as keys a table beats vector instructions.
    static IS_PLAIN: [bool; 256] = {
        let (mut table, mut byte) = ([false; 256], b' ');
        while byte <= b'~' {
            table[byte as usize] = byte != b'"' && byte != b'\\';
            byte += 1;
        }
        table
    };
    if text
        .iter()
        .fold(true, |plain, &byte| plain & IS_PLAIN[usize::from(byte)])
    {
        out.push(b'"');
        out.extend_from_slice(text);
        out.push(b'"');
    } else if to_json(out, &as_text(text)).is_err() {
        // A string can always be written.
        out.extend_from_slice(b"\"\"");
    }
}

/// JSON needs UTF-8: other bytes are replaced.
pub fn as_text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_written_as_a_serializer_writes_it() {
        let mut texts: Vec<Vec<u8>> = (0..=255).map(|byte| vec![b'a', byte, b'z']).collect();
        texts.extend([
            Vec::new(),
            b"plain text".to_vec(),
            "two \u{fc} and \u{1f600}".into(),
            b"cut \xf0\x9f".to_vec(),
        ]);
        for text in texts {
            let (mut quick, mut general) = (Vec::new(), Vec::new());
            push_text(&mut quick, &text);
            to_json(&mut general, &as_text(&text)).unwrap();
            assert_eq!(quick, general, "{text:?}");
        }
    }
}
