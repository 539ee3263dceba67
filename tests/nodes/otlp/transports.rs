//! gRPC, gzip, client certificates and deltas.

use super::*;
use crate::support::collector::{Received, metrics_of};

const GRPC: (&str, &str) = ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc");
const GZIP: (&str, &str) = ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip");
const UNAVAILABLE: u16 = 14;
const UNAUTHENTICATED: u16 = 16;

/// Has the node serve a traced write, and waits for its span and its metric.
fn expect_both_signals(node: &Node, collector: &Collector) {
    node.connect()
        .request("PUT", "/v1/cache/k", &traceparent(true), b"v");
    collector.spans_until("the span arrives", |spans| {
        !named(spans, "PUT /v1/cache/{key}").is_empty()
    });
    collector.metrics_until("it is counted", |metrics| {
        sum(metrics, "hypercache.sets") > 0
    });
}

#[test]
fn both_protocols_carry_headers_and_gzip() {
    for (collector, more, encoding) in [
        (Collector::start(), vec![GZIP], Some("content-encoding")),
        (
            Collector::over_grpc(None),
            vec![GRPC, GZIP],
            Some("grpc-encoding"),
        ),
        (
            Collector::over_grpc(None),
            vec![GRPC, ("OTEL_EXPORTER_OTLP_TIMEOUT", "0")],
            None,
        ),
    ] {
        let more = [
            &more[..],
            &[
                (HEADERS, "x-tenant=a%20b"),
                ("HYPERCACHE_LOG_LEVEL", "debug"),
            ],
        ]
        .concat();
        let node = Node::start(&env(&collector.endpoint(), &more));
        expect_both_signals(&node, &collector);
        assert!(!node.has_logged("x-tenant"));
        for request in collector.received() {
            assert_eq!(request.header("x-tenant"), Some("a b"));
            let found = request.header(encoding.unwrap_or("grpc-encoding"));
            assert_eq!(found, encoding.and(Some("gzip")), "{}", request.head);
        }
    }
}

#[test]
fn spans_over_grpc_are_sent_again_only_if_that_may_help() {
    let collector = Collector::over_grpc(None);
    collector.answer_next(UNAUTHENTICATED, "");
    collector.answer_next(UNAVAILABLE, "");
    let off = [GRPC, NO_METRICS, (SAMPLER, "parentbased_always_off")];
    let node = Node::start(&env(&collector.endpoint(), &off));
    for counter in ["spans_dropped_total", "spans_exported_total"] {
        node.connect()
            .request("GET", "/v1/cache/k", &traceparent(true), b"");
        until(counter, || node.metric(counter) == 1);
    }
    let answers: Vec<u16> = collector
        .received()
        .iter()
        .map(|one| one.answered)
        .collect();
    assert_eq!(answers, [UNAUTHENTICATED, UNAVAILABLE, 200]);
    assert!(node.has_logged_soon("Unauthenticated"));
}

#[test]
fn a_client_certificate_is_shown_and_renewed_without_a_restart() {
    let authority = Authority::new("an authority");
    for (collector, protocol) in [
        (
            Collector::over_tls(authority.server_config(true)),
            "http/protobuf",
        ),
        (
            Collector::over_grpc(Some(authority.server_config(true))),
            "grpc",
        ),
    ] {
        let folder = files::Folder::new();
        let install = |signer: &Authority| {
            let client = signer.client("a node");
            [
                folder.file("cert.pem", &client.cert),
                folder.file("key.pem", &client.key),
            ]
        };
        let [certificate, key] = install(&Authority::new("another authority"));
        let ca = folder.file("ca.pem", &authority.pem());
        let more = [
            (GRPC.0, protocol),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", &ca),
            ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", &certificate),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", &key),
        ];
        let node = Node::start(&env(&collector.endpoint(), &more));
        assert!(node.has_logged_soon("telemetry export failed"));
        assert!(collector.received().is_empty());
        install(&authority);
        expect_both_signals(&node, &collector);
    }
}

#[test]
fn deltas_add_up_to_the_total_although_exports_fail() {
    let collector = Collector::start();
    let delta = ("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "Delta");
    let mut node = Node::start(&env(&collector.endpoint(), &[NO_TRACES, delta]));
    let totals = |received: &[Received]| {
        let (mut sets, mut durations) = (0, 0);
        for metrics in received.iter().filter_map(metrics_of) {
            let data = |name| metric(&metrics, name).data.clone().unwrap();
            let (Data::Sum(sum), Data::Histogram(histogram)) =
                (data("hypercache.sets"), data("hypercache.request_duration"))
            else {
                panic!("a sum and a histogram");
            };
            let kinds = [
                sum.aggregation_temporality,
                histogram.aggregation_temporality,
            ];
            assert_eq!(kinds, [AggregationTemporality::Delta as i32; 2]);
            for point in sum.data_points {
                let Some(Value::AsInt(number)) = point.value else {
                    panic!("{point:?}")
                };
                sets += number;
            }
            let buckets = histogram
                .data_points
                .iter()
                .flat_map(|point| &point.bucket_counts);
            durations += buckets.sum::<u64>();
        }
        (sets, durations)
    };
    for round in 1..=3_u8 {
        (0..3).for_each(|_| collector.answer_next(500, ""));
        node.connect().put("/v1/cache/k", b"v");
        collector.until("it is counted", |received| {
            totals(received).0 >= round.into()
        });
    }
    node.stop();
    assert_eq!(totals(&collector.received()), (3, 3));
}
