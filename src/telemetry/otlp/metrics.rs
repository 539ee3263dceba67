//! Encodes metrics for OTLP with their OpenTelemetry names and units, cumulative since startup.

use std::ops::Range;

use super::protobuf::{Message, message};
use super::{INT_MAX, text};
use crate::telemetry::metric::{Kind, Metric, Point, Value};
use crate::telemetry::snapshot::Snapshot;

const CUMULATIVE: u64 = 2;
const IS_MONOTONIC: u64 = 1;

/// A `Metric` of `metrics.proto`. The period is in nanoseconds since 1970.
pub fn encode(metric: &Metric, snapshot: &Snapshot, period: Range<u64>) -> Message {
    let points = metric.points(snapshot);
    let data = |period: Range<u64>| {
        message().each(1, points.iter().map(|point| data_point(point, &period)))
    };
    let (field, data) = match metric.kind {
        // A gauge is of one moment.
        Kind::Gauge | Kind::Info => (5, data(0..period.end)),
        Kind::Counter => (
            7,
            data(period).varint(2, CUMULATIVE).varint(3, IS_MONOTONIC),
        ),
        Kind::Histogram => (9, data(period).varint(2, CUMULATIVE)),
    };
    message()
        .bytes(1, &*metric.otel_name())
        .bytes(2, metric.help)
        .bytes(3, metric.unit.ucum)
        .bytes(field, data)
}

/// A `NumberDataPoint`, or a `HistogramDataPoint` in seconds with as many buckets as Prometheus gets.
fn data_point(point: &Point, period: &Range<u64>) -> Message {
    let attributes = point.labels.iter().map(|(name, value)| text(name, value));
    let timed = message().fixed64(2, period.start).fixed64(3, period.end);
    match &point.value {
        Value::Number(number) => timed.fixed64(6, INT_MAX.min(*number)).each(7, attributes),
        Value::Histogram(counts) => {
            let (sum, buckets) = counts.exported();
            let bounded = buckets.iter().filter(|(bound, _)| bound.is_finite());
            timed
                .fixed64(4, counts.count())
                .fixed64(5, sum.to_bits())
                .packed64(6, buckets.iter().map(|(_, count)| *count))
                .packed64(7, bounded.map(|(bound, _)| bound.to_bits()))
                .each(9, attributes)
        }
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::metrics::v1 as proto;
    use prost::Message as _;

    use super::*;
    use crate::telemetry::histogram::{Counts, Histogram};

    #[test]
    fn zero_is_a_value() {
        let point = data_point(&Point::number(Vec::new(), 0), &(1..2));
        let point = proto::NumberDataPoint::decode(point.as_ref()).unwrap();
        assert_eq!(point.value, Some(proto::number_data_point::Value::AsInt(0)));
    }

    #[test]
    fn a_histogram_keeps_its_count_and_has_a_bucket_more_than_bounds() {
        let histogram = Histogram::default();
        for nanos in [1, 5_000, 5_000_000, u64::MAX / 2] {
            histogram.record(nanos, 1);
        }
        let counts = Counts::of([&histogram]);
        let point = Point {
            labels: vec![("operation", "get".into())],
            value: Value::Histogram(counts),
        };
        let point = data_point(&point, &(1..2));
        let point = proto::HistogramDataPoint::decode(point.as_ref()).unwrap();
        assert_eq!(point.count, 4);
        assert_eq!(point.bucket_counts.iter().sum::<u64>(), 4);
        assert_eq!(point.bucket_counts.len(), point.explicit_bounds.len() + 1);
        assert!(point.explicit_bounds.is_sorted());
        assert!(point.explicit_bounds[0] < 1e-4);
        let attributes = Vec::from_iter(point.attributes.iter().map(|one| one.encode_to_vec()));
        assert_eq!(attributes, [text("operation", "get").as_ref()]);
    }
}
