//! Spans of Redis and memcached commands.

use opentelemetry_proto::tonic::trace::v1::status::StatusCode;

use super::*;
use crate::support::node::MEMCACHED;

const EVERYTHING: &[(&str, &str)] = &[
    NO_METRICS,
    (SAMPLER, "always_on"),
    ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
    MEMCACHED,
];

/// Sends requests, reads up to the reply `last`, stops the node and returns the spans of commands.
fn spans_of(protocol: &str, more: &[(&str, &str)], requests: &str, last: &str) -> Vec<Span> {
    let collector = Collector::start();
    let mut node = Node::start(&env(&collector.endpoint(), &[EVERYTHING, more].concat()));
    let mut client = node.connect_to(protocol);
    client.send(requests);
    while !client.line().starts_with(last) {}
    drop(client);
    node.stop();
    let bytes = collector.bytes();
    assert!(
        !bytes.windows(6).any(|part| part == b"secret"),
        "keys and values stay here"
    );
    let mut spans = collector.spans();
    spans.retain(|span| span.kind == SpanKind::Server as i32);
    for span in &spans {
        assert_eq!(attribute_of(span, "db.system.name"), protocol);
        assert_eq!(attribute_of(span, "db.operation.name"), span.name);
    }
    spans
}

/// The name of each span, with its error, in order.
fn outcomes(spans: &[Span]) -> Vec<String> {
    let mut outcomes = Vec::new();
    for span in spans {
        let error = attribute(&span.attributes, "error.type");
        let has_failed = span.status.clone().unwrap_or_default().code() == StatusCode::Error;
        assert_eq!(has_failed, error.is_some(), "{span:?}");
        assert_eq!(
            attribute(&span.attributes, "db.response.status_code"),
            error
        );
        outcomes.push(format!(
            "{} {}",
            span.name,
            error.as_deref().unwrap_or("ok")
        ));
    }
    outcomes.sort();
    outcomes
}

#[test]
fn each_redis_command_has_one_span_whichever_core_has_its_key() {
    for core in 0..2 {
        let key = node::key_on(core, "secret");
        let requests = format!(
            "SET {key} secret\r\nGET {key}\r\nINCR {key}\r\nKEYS *\r\nMULTI\r\nDEL {key}\r\nEXEC\r\n\
             EVAL \"return redis.error_reply('secret x')\" 0\r\nSELECT 3\r\nPING\r\n"
        );
        let spans = spans_of("redis", &[], &requests, "+PONG");
        let expected = "DEL ok, EVAL _OTHER, EXEC ok, GET ok, INCR ERR, KEYS ok, MULTI ok, PING ok, SELECT ok, SET ok";
        assert_eq!(outcomes(&spans).join(", "), expected);
        assert_eq!(
            attribute_of(only(&spans, "GET"), "hypercache.value_bytes"),
            "6"
        );
        let database = |name| attribute_of(only(&spans, name), "db.namespace");
        assert_eq!([database("GET"), database("PING")], ["0", "3"]);
    }
}

#[test]
fn commands_that_a_transaction_commits_together_are_one_batch() {
    let spans = spans_of(
        "redis",
        &[],
        "MULTI\r\nINCR k\r\nEXPIRE k 9\r\nEXEC\r\nPING\r\n",
        "+PONG",
    );
    assert_eq!(
        outcomes(&spans),
        ["BATCH ok", "EXEC ok", "MULTI ok", "PING ok"]
    );
}

#[test]
fn a_refused_redis_command_and_the_login_have_spans() {
    let token = [("HYPERCACHE_AUTH_TOKEN", "secret")];
    let spans = spans_of("redis", &token, "GET k\r\nAUTH secret\r\n", "+OK");
    assert_eq!(outcomes(&spans), ["AUTH ok", "GET NOAUTH"]);
}

#[test]
fn each_key_of_a_memcached_command_has_one_span() {
    let [a, b] = [0, 1].map(|core| node::key_on(core, "secret"));
    let requests =
        format!("set {a} 0 0 6\r\nsecret\r\ngets {a} {b}\r\nincr {a} 1\r\nmg {b} v\r\nmn\r\n");
    let spans = spans_of("memcached", &[], &requests, "MN");
    let expected = "gets ok, gets ok, incr CLIENT_ERROR, mg ok, mn ok, set ok";
    assert_eq!(outcomes(&spans).join(", "), expected);
}

#[test]
fn the_call_to_a_peer_is_a_part_of_a_redis_command() {
    let collector = Collector::start();
    let cluster = Cluster::start(2, &env(&collector.endpoint(), EVERYTHING));
    let mut client = cluster.node(0).connect_to("redis");
    client.send("SET k v\r\n");
    assert_eq!(client.line(), "+OK");
    collector.spans_until("the call arrives", |spans| {
        let is_its_call = |set: &&Span| {
            named(spans, "peer.call")
                .iter()
                .any(|call| call.parent_span_id == set.span_id)
        };
        named(spans, "SET").iter().any(is_its_call)
    });
}
