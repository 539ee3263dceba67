//! Metrics as text for Prometheus: OpenMetrics 1.0 for those that ask for it, else the
//! older text format 0.0.4.
//!
//! Everything comes from [`METRICS`]; numbers are read when scraped.

use std::fmt::{self, Write};
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};

use super::metric::{Kind, Metric, Point, Value};
use super::snapshot::Sources;
use super::table::METRICS;

/// In which of the two formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The older one, which anything can read.
    Text,
    /// Its successor.
    OpenMetrics,
}

impl Format {
    /// What the `Accept` header of a scraper asks for: the one it prefers, and the older
    /// one where it does not say.
    pub fn accepted(accept: Option<&[u8]>) -> Self {
        let accept = String::from_utf8_lossy(accept.unwrap_or_default()).to_ascii_lowercase();
        let (mut open_metrics, mut older) = (0.0, 0.0);
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media = parts.next().unwrap_or_default();
            let parameter = |name| parts.clone().find_map(|part| part.strip_prefix(name));
            let quality: f32 =
                parameter("q=").map_or(1.0, |quality| quality.parse().unwrap_or(0.0));
            let version = parameter("version=").unwrap_or_default().trim_matches('"');
            match media {
                "application/openmetrics-text" if matches!(version, "" | "1.0.0" | "0.0.1") => {
                    open_metrics = quality.max(open_metrics);
                }
                "text/plain" | "text/*" | "*/*" => older = quality.max(older),
                _ => {}
            }
        }
        if open_metrics > 0.0 && open_metrics >= older {
            Self::OpenMetrics
        } else {
            Self::Text
        }
    }

    /// The content type.
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The metrics of a node now.
///
/// # Errors
///
/// When writing fails; it writes to memory, so it does not.
pub fn render(sources: &Arc<Sources>, format: Format) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Node(Arc::clone(sources))));
    let mut text = String::new();
    encode(&mut text, &registry)?;
    match format {
        Format::OpenMetrics => Ok(text),
        Format::Text => older(&text),
    }
}

/// The same in the older format: there, families of counters and of facts are named like
/// their series, units are not told, and nothing marks the end.
fn older(text: &str) -> Result<String, fmt::Error> {
    let mut out = String::with_capacity(text.len());
    // Each has one line of its type, in this order.
    let mut metrics = METRICS.iter();
    for line in text.lines() {
        if line.starts_with("# TYPE ") {
            let metric = metrics.next().ok_or(fmt::Error)?;
            let kind = match metric.kind {
                Kind::Counter => "counter",
                Kind::Gauge | Kind::Info => "gauge",
                Kind::Histogram => "histogram",
            };
            let (name, help) = (metric.prometheus_name(), metric.help);
            writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}")?;
        } else if !line.starts_with("# ") {
            writeln!(out, "{line}")?;
        }
    }
    Ok(out)
}

/// All metrics, read when they are asked for.
#[derive(Debug)]
struct Node(Arc<Sources>);

impl Collector for Node {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let snapshot = self.0.snapshot();
        for metric in METRICS.iter() {
            let kind = match metric.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Histogram => MetricType::Histogram,
                Kind::Info => MetricType::Info,
            };
            let unit = (!metric.unit.base.is_empty()).then(|| Unit::Other(metric.unit.base.into()));
            // The encoder adds the unit itself.
            let name = metric.prometheus_stem();
            let mut family = encoder.encode_descriptor(&name, metric.help, unit.as_ref(), kind)?;
            for Point { labels, value } in metric.points(&snapshot) {
                let labels = labels.as_slice();
                if metric.kind == Kind::Info {
                    family.encode_info(&labels)?;
                } else if labels.is_empty() {
                    encode_value(metric, &value, &mut family)?;
                } else {
                    encode_value(metric, &value, &mut family.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }
}

fn encode_value(metric: &Metric, value: &Value, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
    match value {
        Value::Histogram(counts) => {
            let (sum, buckets) = counts.exported();
            encoder.encode_histogram::<NoLabelSet>(sum, counts.count(), &buckets, None)
        }
        Value::Number(number) => {
            let scaled = *number as f64 / metric.unit.per_base;
            match (metric.kind, scaled.fract() == 0.0) {
                (Kind::Counter, true) => {
                    encoder.encode_counter::<NoLabelSet, _, u64>(&(scaled as u64), None)
                }
                (Kind::Counter, false) => {
                    encoder.encode_counter::<NoLabelSet, _, u64>(&scaled, None)
                }
                (_, true) => encoder.encode_gauge(&(scaled as u64)),
                (_, false) => encoder.encode_gauge(&scaled),
            }
        }
    }
}
