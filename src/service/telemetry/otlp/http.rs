//! OTLP over HTTP (OTLP 1.x, section "OTLP/HTTP"), on ureq.
//!
//! The collector may be slow, gone or hostile: requests time out, and the size of responses is limited.

use std::io::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{Protocol, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanExporter as _;
use prost::Message;
use tokio::runtime::{Builder, Runtime};
use ureq::http::HeaderMap;
use ureq::http::header::{CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER};
use ureq::{Agent, Error};

use super::config::Target;
use super::export::{Answer, Payload, Pems, RETRY_AFTER_MAX, user_agent};
use crate::http_client;

/// The largest response that is read. It only says how much was rejected.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Connection {
    poster: Poster,
    spans: SpanExporter,
    /// Only polls the exporter, whose requests block.
    runtime: Runtime,
}

impl Connection {
    pub(super) fn new(target: &Target, pems: &Pems, resource: &Resource) -> Result<Self, String> {
        let client = http_client::client_with(pems.ca.as_deref(), pems.identity(), true);
        let client = client.map_err(|error| error.to_string())?;
        let poster = Poster {
            agent: client.user_agent(user_agent()).build().new_agent(),
            target: target.clone(),
            exchange: Arc::default(),
        };
        let mut spans = SpanExporter::builder()
            .with_http()
            .with_http_client(poster.clone())
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(target.url.to_string())
            // Its retries would sleep on this thread, and hold up metrics and shutdown.
            .with_retry_policy(RetryPolicy::disabled())
            .build()
            .map_err(|error| error.to_string())?;
        spans.set_resource(resource);
        let runtime = Builder::new_current_thread().build();
        Ok(Self {
            poster,
            spans,
            runtime: runtime.map_err(|error| error.to_string())?,
        })
    }

    pub(super) fn send(&self, payload: Payload, timeout: Duration) -> Answer {
        match payload {
            Payload::Metrics(request) => self.poster.post(&request.encode_to_vec(), timeout),
            Payload::Spans(spans) => {
                self.poster.exchange().timeout = timeout;
                let exported = self.runtime.block_on(self.spans.export(spans));
                let unsent = || {
                    exported
                        .err()
                        .map(|error| error.to_string())
                        .unwrap_or_default()
                };
                let answer = self.poster.exchange().answer.take();
                answer.unwrap_or_else(|| Answer::Refused(unsent()))
            }
        }
    }
}

/// What the exporter's interface has no place for: the time left, `Retry-After` and rejected spans.
#[derive(Debug, Default)]
struct Exchange {
    timeout: Duration,
    answer: Option<Answer>,
}

#[derive(Clone, Debug)]
struct Poster {
    agent: Agent,
    target: Target,
    exchange: Arc<Mutex<Exchange>>,
}

#[async_trait::async_trait]
impl HttpClient for Poster {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let mut exchange = self.exchange();
        let answer = self.post(request.body(), exchange.timeout);
        match exchange.answer.insert(answer) {
            Answer::Accepted(..) => Ok(Response::default()),
            Answer::Refused(reason) | Answer::Later(reason, _) => Err(reason.clone().into()),
        }
    }
}

impl Poster {
    fn exchange(&self) -> MutexGuard<'_, Exchange> {
        self.exchange.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn post(&self, message: &[u8], timeout: Duration) -> Answer {
        let mut answer = match self.request(message, timeout) {
            Ok(answer) => answer,
            Err(error) => return Answer::Later(reason(&error), None),
        };
        let status = answer.status().as_u16();
        let reason = format!("HTTP status {status}");
        match status {
            200..=299 => {
                let body = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX);
                // What cannot be read says nothing: the status was good.
                let body = body.read_to_vec().unwrap_or_default();
                // The response to metrics has the same fields.
                let response = ExportTraceServiceResponse::decode(&*body).unwrap_or_default();
                let partial = response.partial_success.unwrap_or_default();
                Answer::accepted(partial.rejected_spans, partial.error_message)
            }
            429 | 502 | 503 | 504 => Answer::Later(reason, retry_after(answer.headers())),
            _ => Answer::Refused(reason),
        }
    }

    fn request(&self, message: &[u8], timeout: Duration) -> Result<Response<ureq::Body>, Error> {
        let request = self.agent.post(&self.target.url);
        let mut request = request.header(CONTENT_TYPE, "application/x-protobuf");
        for (name, value) in &self.target.headers {
            request = request.header(name, value);
        }
        let request = request.config().timeout_global(Some(timeout)).build();
        if !self.target.gzip {
            return request.send(message);
        }
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        gzip.write_all(message)?;
        request
            .header(CONTENT_ENCODING, "gzip")
            .send(gzip.finish()?)
    }
}

/// Seconds to wait, where it says so.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let seconds = Duration::from_secs(seconds.trim().parse().ok()?);
    Some(seconds.min(RETRY_AFTER_MAX))
}

/// Why there is no answer.
fn reason(error: &Error) -> String {
    if let Some(why) = http_client::tls_failure(error) {
        return format!("TLS: {why}");
    }
    match error {
        Error::Timeout(_) => "the request timed out".to_owned(),
        // Without the words that would repeat where it comes from.
        Error::Io(error) => error.to_string(),
        error => error.to_string(),
    }
}
