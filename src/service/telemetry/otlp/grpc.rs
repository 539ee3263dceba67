//! OTLP over gRPC (OTLP 1.x, section "OTLP/gRPC"), on tonic.

use std::error::Error;
use std::time::Duration;

use opentelemetry_otlp::{
    Compression, RetryPolicy, SpanExporter, WithExportConfig, WithTonicConfig,
};
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_client::MetricsServiceClient;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use tokio::runtime::{Builder, Runtime};
use tonic::codec::CompressionEncoding;
use tonic::metadata::MetadataMap;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};
use tonic_types::StatusExt;

use super::config::Target;
use super::export::{Answer, Payload, Pems, RETRY_AFTER_MAX, user_agent};
use super::exporter::{BACKOFF_MAX, BACKOFF_MIN, TRIES};

pub(super) struct Connection {
    spans: SpanExporter,
    metrics: MetricsServiceClient<Channel>,
    metadata: MetadataMap,
    /// Has a thread of its own, which answers the collector's pings between exports.
    runtime: Runtime,
}

impl Connection {
    pub(super) fn new(target: &Target, pems: &Pems, resource: &Resource) -> Result<Self, String> {
        Self::build(target, pems, resource).map_err(|error| with_causes(&*error))
    }

    fn build(target: &Target, pems: &Pems, resource: &Resource) -> Result<Self, Box<dyn Error>> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("telemetry-grpc")
            .enable_all()
            .build()?;
        let channel = {
            let _entered = runtime.enter();
            endpoint(target, pems)?.connect_lazy()
        };
        let metadata = MetadataMap::from_headers(target.headers.iter().cloned().collect());
        let checked = metadata.clone();
        // It does not tell which failures are worth another try, so it must retry by itself.
        let retries = RetryPolicy::recommended()
            .with_max_retries(TRIES as usize - 1)
            .with_initial_delay(BACKOFF_MIN)
            .with_max_delay(BACKOFF_MAX);
        let mut spans = SpanExporter::builder()
            .with_tonic()
            .with_channel(channel.clone())
            .with_timeout(target.timeout)
            .with_retry_policy(retries)
            // It reads the headers from the environment too, including those that were ignored.
            .with_interceptor(move |mut request: Request<()>| {
                *request.metadata_mut() = checked.clone();
                Ok(request)
            });
        let mut metrics = MetricsServiceClient::new(channel);
        if target.gzip {
            spans = spans.with_compression(Compression::Gzip);
            let gzip = CompressionEncoding::Gzip;
            metrics = metrics.send_compressed(gzip).accept_compressed(gzip);
        }
        let mut spans = spans.build()?;
        spans.set_resource(resource);
        Ok(Self {
            spans,
            metrics,
            metadata,
            runtime,
        })
    }

    pub(super) fn send(&self, payload: Payload, timeout: Duration) -> Answer {
        let export = async {
            match payload {
                Payload::Spans(spans) => self.send_spans(spans).await,
                Payload::Metrics(request) => self.send_metrics(request).await,
            }
        };
        let answer = self
            .runtime
            .block_on(async { tokio::time::timeout(timeout, export).await });
        answer.unwrap_or_else(|_| Answer::Later("the request timed out".to_owned(), None))
    }

    async fn send_spans(&self, spans: Vec<SpanData>) -> Answer {
        match self.spans.export(spans).await {
            Ok(()) => Answer::Accepted(0, String::new()),
            Err(error) => Answer::Refused(error.to_string()),
        }
    }

    async fn send_metrics(&self, request: ExportMetricsServiceRequest) -> Answer {
        let mut request = Request::new(request);
        *request.metadata_mut() = self.metadata.clone();
        match self.metrics.clone().export(request).await {
            Ok(response) => {
                let partial = response.into_inner().partial_success.unwrap_or_default();
                Answer::accepted(partial.rejected_data_points, partial.error_message)
            }
            Err(status) => failure(&status),
        }
    }
}

fn endpoint(target: &Target, pems: &Pems) -> Result<Endpoint, tonic::transport::Error> {
    let endpoint = Endpoint::from(target.url.clone())
        .user_agent(user_agent())?
        .connect_timeout(target.timeout)
        // Without pings, a connection to a machine that is gone would fail every export for minutes.
        .http2_keep_alive_interval(target.timeout)
        .keep_alive_timeout(target.timeout);
    if !target.is_encrypted() {
        return Ok(endpoint);
    }
    let host = target
        .url
        .host()
        .unwrap_or_default()
        .trim_matches(['[', ']']);
    let tls = ClientTlsConfig::new()
        .domain_name(host)
        .timeout(target.timeout);
    let tls = match &pems.ca {
        Some(ca) => tls.ca_certificate(Certificate::from_pem(ca)),
        None => tls.with_webpki_roots(),
    };
    endpoint.tls_config(match pems.identity() {
        Some((certificate, key)) => tls.identity(Identity::from_pem(certificate, key)),
        None => tls,
    })
}

fn failure(status: &Status) -> Answer {
    let cause = status
        .source()
        .map(|cause| format!(": {}", with_causes(cause)));
    let reason = format!("gRPC code {:?}{}", status.code(), cause.unwrap_or_default());
    let delay = status
        .get_details_retry_info()
        .and_then(|info| info.retry_delay);
    let is_transient = match status.code() {
        Code::ResourceExhausted => delay.is_some(),
        Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unavailable
        | Code::DataLoss => true,
        _ => false,
    };
    match is_transient {
        true => Answer::Later(reason, delay.map(|delay| delay.min(RETRY_AFTER_MAX))),
        false => Answer::Refused(reason),
    }
}

/// tonic's errors say little more than "transport error" by themselves.
fn with_causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    let mut texts: Vec<String> = chain.map(ToString::to_string).collect();
    texts.dedup();
    texts.join(": ")
}
