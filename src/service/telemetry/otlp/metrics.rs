//! Metrics as OTLP's messages, with their OpenTelemetry names and units.

use std::ops::Range;

use opentelemetry::KeyValue;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value::AsInt;
use opentelemetry_proto::tonic::metrics::v1::{
    self as proto, AggregationTemporality, HistogramDataPoint, NumberDataPoint,
};
use opentelemetry_proto::transform::common::tonic::Attributes;
use opentelemetry_sdk::Resource;

use super::{scope, signed};
use crate::telemetry::histogram::Counts;
use crate::telemetry::metric::{Kind, Metric, Point, Value};
use crate::telemetry::snapshot::Snapshot;

const CUMULATIVE: i32 = AggregationTemporality::Cumulative as i32;
const DELTA: i32 = AggregationTemporality::Delta as i32;

/// Leaves out metrics without points, for which Prometheus refuses the whole request.
pub fn request(
    resource: &Resource,
    mut metrics: Vec<proto::Metric>,
) -> ExportMetricsServiceRequest {
    metrics.retain(has_points);
    let attributes = resource
        .iter()
        .map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
    let resource = opentelemetry_proto::tonic::resource::v1::Resource {
        attributes: Attributes::from(attributes).0,
        ..Default::default()
    };
    let of_scope = proto::ScopeMetrics {
        scope: Some((scope(), None).into()),
        metrics,
        ..Default::default()
    };
    ExportMetricsServiceRequest {
        resource_metrics: vec![proto::ResourceMetrics {
            resource: Some(resource),
            scope_metrics: vec![of_scope],
            ..Default::default()
        }],
    }
}

fn has_points(metric: &proto::Metric) -> bool {
    match &metric.data {
        Some(Data::Gauge(gauge)) => !gauge.data_points.is_empty(),
        Some(Data::Sum(sum)) => !sum.data_points.is_empty(),
        Some(Data::Histogram(histogram)) => !histogram.data_points.is_empty(),
        _ => false,
    }
}

/// A metric, cumulative over a period in nanoseconds since 1970.
pub fn cumulative(metric: &Metric, snapshot: &Snapshot, period: Range<u64>) -> proto::Metric {
    let points = metric.points(snapshot);
    let numbers = |period| points.iter().map(|point| number(point, &period)).collect();
    let data = match metric.kind {
        // A gauge is of one moment.
        Kind::Gauge | Kind::Info => Data::Gauge(proto::Gauge {
            data_points: numbers(0..period.end),
        }),
        Kind::Counter => Data::Sum(proto::Sum {
            data_points: numbers(period),
            aggregation_temporality: CUMULATIVE,
            is_monotonic: true,
        }),
        Kind::Histogram => {
            let points = points.iter().filter_map(|point| match &point.value {
                Value::Histogram(counts) => Some(histogram(point, counts, &period)),
                Value::Number(_) => None,
            });
            Data::Histogram(proto::Histogram {
                data_points: points.collect(),
                aggregation_temporality: CUMULATIVE,
            })
        }
    };
    proto::Metric {
        name: metric.otel_name().into_owned(),
        description: metric.help.to_owned(),
        unit: metric.unit.ucum.to_owned(),
        data: Some(data),
        ..Default::default()
    }
}

/// What a cumulative metric has added since `before`. Gauges stay as they are.
pub fn delta(mut metric: proto::Metric, before: Option<&proto::Metric>) -> proto::Metric {
    let before = before.and_then(|before| before.data.as_ref());
    match &mut metric.data {
        Some(Data::Sum(sum)) => {
            sum.aggregation_temporality = DELTA;
            if let Some(Data::Sum(before)) = before {
                for point in &mut sum.data_points {
                    subtract_number(point, &before.data_points);
                }
            }
        }
        Some(Data::Histogram(histogram)) => {
            histogram.aggregation_temporality = DELTA;
            if let Some(Data::Histogram(before)) = before {
                for point in &mut histogram.data_points {
                    subtract_histogram(point, &before.data_points);
                }
            }
        }
        _ => {}
    }
    metric
}

fn subtract_number(point: &mut NumberDataPoint, before: &[NumberDataPoint]) {
    let before = before.iter().find(|it| it.attributes == point.attributes);
    if let Some(before) = before
        && let (Some(AsInt(now)), Some(AsInt(then))) = (point.value, before.value)
    {
        point.start_time_unix_nano = before.time_unix_nano;
        point.value = Some(AsInt((now - then).max(0)));
    }
}

fn subtract_histogram(point: &mut HistogramDataPoint, before: &[HistogramDataPoint]) {
    let Some(before) = before.iter().find(|it| it.attributes == point.attributes) else {
        return;
    };
    point.start_time_unix_nano = before.time_unix_nano;
    point.count = point.count.saturating_sub(before.count);
    point.sum = point.sum.zip(before.sum).map(|(now, then)| now - then);
    for (now, then) in point.bucket_counts.iter_mut().zip(&before.bucket_counts) {
        *now = now.saturating_sub(*then);
    }
}

fn attributes(point: &Point) -> Attributes {
    let labels = point.labels.iter().cloned();
    labels
        .map(|(name, value)| KeyValue::new(name, value))
        .into()
}

fn number(point: &Point, period: &Range<u64>) -> NumberDataPoint {
    NumberDataPoint {
        attributes: attributes(point).0,
        start_time_unix_nano: period.start,
        time_unix_nano: period.end,
        value: Some(AsInt(signed(point.value.number()))),
        ..Default::default()
    }
}

/// In seconds, with as many buckets as Prometheus gets.
fn histogram(point: &Point, counts: &Counts, period: &Range<u64>) -> HistogramDataPoint {
    let (sum, buckets) = counts.exported();
    let bounds = buckets.iter().map(|(bound, _)| *bound);
    HistogramDataPoint {
        attributes: attributes(point).0,
        start_time_unix_nano: period.start,
        time_unix_nano: period.end,
        count: counts.count(),
        sum: Some(sum),
        bucket_counts: buckets.iter().map(|(_, count)| *count).collect(),
        explicit_bounds: bounds.filter(|bound| bound.is_finite()).collect(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::histogram::Histogram;

    #[test]
    fn a_histogram_keeps_its_count_and_has_a_bucket_more_than_bounds() {
        let durations = Histogram::default();
        for nanos in [1, 5_000, 5_000_000, u64::MAX / 2] {
            durations.record(nanos, 1);
        }
        let labelled = Point::number(vec![("operation", "get".into())], 0);
        let point = histogram(&labelled, &Counts::of([&durations]), &(1..2));
        assert_eq!(point.count, 4);
        assert_eq!(point.bucket_counts.iter().sum::<u64>(), 4);
        assert_eq!(point.bucket_counts.len(), point.explicit_bounds.len() + 1);
        assert!(point.explicit_bounds.is_sorted());
        assert!(point.explicit_bounds[0] < 1e-4);
        assert_eq!(point.attributes[0].key, "operation");
    }
}
