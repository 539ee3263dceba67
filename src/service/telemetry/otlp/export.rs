//! What an export carries, its outcome and its TLS files, for both transports.

use std::time::Duration;

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_sdk::trace::SpanData;

use super::config::{Target, TlsFile};
use crate::tls::config::check_client_files;

/// The longest that a collector may have us wait.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// What one export carries.
#[derive(Clone)]
pub enum Payload {
    Spans(Vec<SpanData>),
    Metrics(ExportMetricsServiceRequest),
}

/// What became of an export; reasons stay the same as long as the cause does.
#[derive(Debug)]
pub enum Answer {
    /// The collector has it, except for so many items that it rejected for this reason.
    Accepted(u64, String),
    /// Sending it again would not help.
    Refused(String),
    /// Worth another try, perhaps not before so long.
    Later(String, Option<Duration>),
}

impl Answer {
    pub(super) fn accepted(rejected: i64, reason: String) -> Self {
        Self::Accepted(u64::try_from(rejected).unwrap_or(0), reason)
    }
}

/// The contents of a target's TLS files.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Pems {
    /// `None` to trust the public CAs.
    pub(super) ca: Option<Vec<u8>>,
    /// The client's certificate and key.
    pub(super) identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl Pems {
    /// An error names the variables but not their values, which may be keys given by mistake.
    pub(super) fn read(target: &Target) -> Result<Self, String> {
        let mut pems = Self::default();
        if !target.is_encrypted() {
            return Ok(pems);
        }
        let read = |(variable, path): &TlsFile| {
            std::fs::read(path).map_err(|error| format!("{variable}: cannot be read: {error}"))
        };
        if let Some(file) = &target.certificate {
            pems.ca = Some(read(file)?);
            check_client_files(pems.ca.as_deref(), None)
                .map_err(|error| format!("{}: {error}", file.0))?;
        }
        if let Some((certificate, key)) = &target.identity {
            pems.identity = Some((read(certificate)?, read(key)?));
            check_client_files(None, pems.identity())
                .map_err(|error| format!("{}, {}: {error}", certificate.0, key.0))?;
        }
        Ok(pems)
    }

    pub(super) fn identity(&self) -> Option<(&[u8], &[u8])> {
        let (certificate, key) = self.identity.as_ref()?;
        Some((certificate, key))
    }
}

pub(super) fn user_agent() -> String {
    format!(
        "OTel-OTLP-Exporter-Rust/{} hypercache",
        env!("CARGO_PKG_VERSION")
    )
}
