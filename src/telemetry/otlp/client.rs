//! Sends requests to a collector, and reads its responses (OTLP 1.x, section "OTLP/HTTP").
//!
//! The collector may be slow, gone or hostile: requests time out, and the size of responses is limited.

use std::fmt;
use std::time::Duration;

use ureq::http::HeaderMap;
use ureq::http::header::{CONTENT_TYPE, RETRY_AFTER};
use ureq::{Agent, Error};

use super::config::Target;
use super::protobuf;
use crate::tls::blocking;

/// The largest response that is read. It only says how much was rejected.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// The longest that a collector may have us wait.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

pub struct Client {
    agent: Agent,
    target: Target,
}

/// What became of a request; reasons stay the same as long as the cause does.
#[derive(Debug)]
pub enum Answer {
    /// The collector has it, except for so many items that it rejected for this reason.
    Accepted(u64, String),
    /// Sending it again would not help.
    Refused(String),
    /// Worth another try, perhaps not before so long.
    Later(String, Option<Duration>),
}

impl Client {
    pub fn new(target: &Target) -> Result<Self, String> {
        let client = match &target.certificate {
            None => blocking::client(None).ok_or("no certificates to trust")?,
            Some((variable, path)) => {
                let cannot = |error: &dyn fmt::Display| {
                    format!("{variable}={}: cannot be used: {error}", path.display())
                };
                let pem = std::fs::read(path).map_err(|error| cannot(&error))?;
                blocking::client(Some(&pem)).ok_or_else(|| cannot(&"not certificates in PEM"))?
            }
        };
        let version = env!("CARGO_PKG_VERSION");
        let user_agent = format!("OTel-OTLP-Exporter-Rust/{version} hypercache");
        Ok(Self {
            agent: client.user_agent(user_agent).build().new_agent(),
            target: target.clone(),
        })
    }

    /// Where it sends to, without the path, which may hold a secret.
    pub fn authority(&self) -> String {
        let url = &self.target.url;
        let (scheme, authority) = (url.scheme_str(), url.authority());
        let authority = authority.map_or("", |authority| authority.as_str());
        format!("{}://{authority}", scheme.unwrap_or_default())
    }

    /// Sends a message and waits for the response, until the timeout of the target or `most` has passed.
    pub fn send(&self, message: &[u8], most: Duration) -> Answer {
        let request = self.agent.post(&self.target.url);
        let mut request = request.header(CONTENT_TYPE, "application/x-protobuf");
        for (name, value) in &self.target.headers {
            request = request.header(name, value);
        }
        let timeout = Some(self.target.timeout.min(most));
        let request = request.config().timeout_global(timeout).build();
        let mut answer = match request.send(message) {
            Ok(answer) => answer,
            Err(error) => return Answer::Later(reason(&error), None),
        };
        let status = answer.status().as_u16();
        let reason = format!("it answers {status}");
        match status {
            200..=299 => {
                let body = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX);
                // What cannot be read says nothing: the status was good.
                let body = body.read_to_vec().unwrap_or_default();
                let (rejected, reason) = partial_success(&body).unwrap_or_default();
                Answer::Accepted(rejected, reason.to_owned())
            }
            429 | 502 | 503 | 504 => Answer::Later(reason, retry_after(answer.headers())),
            _ => Answer::Refused(reason),
        }
    }
}

/// How many items were rejected, and why. The response has the same fields for metrics as for spans.
fn partial_success(response: &[u8]) -> Option<(u64, &str)> {
    let (_, partial) = protobuf::read(response, 1)?;
    let (rejected, _) = protobuf::read(partial, 1)?;
    let (_, reason) = protobuf::read(partial, 2)?;
    let rejected = u64::try_from(rejected.cast_signed()).unwrap_or(0);
    Some((rejected, str::from_utf8(reason).ok()?))
}

/// Seconds to wait, where it says so.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let seconds = Duration::from_secs(seconds.trim().parse().ok()?);
    Some(seconds.min(RETRY_AFTER_MAX))
}

/// Why there is no answer.
fn reason(error: &Error) -> String {
    if let Some(why) = blocking::tls_failure(error) {
        return format!("TLS: {why}");
    }
    match error {
        Error::Timeout(_) => "the request timed out".to_owned(),
        // Without the words that would repeat where it comes from.
        Error::Io(error) => error.to_string(),
        error => error.to_string(),
    }
}
