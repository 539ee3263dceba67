//! What stock HTTP clients get: the form of a value, and the status of a failed write. `tests/clients/http` has real ones.

use crate::openapi::Checker;
use crate::support::cluster::{Cluster, short_timers};
use crate::support::node::{Answer, Client, Node, key_on};

const AXIOS: &str = "application/json, text/plain, */*";
const SPRING_OBJECT: &str = "application/json, application/*+json";

fn get(client: &mut Client, target: &str, accept: &str) -> Answer {
    client.request("GET", target, &format!("Accept: {accept}\r\n"), b"")
}

/// Whether a hit on the value `1` is its envelope.
fn is_envelope(answer: &Answer) -> bool {
    assert_eq!(answer.status, 200, "{answer:?}");
    assert!(answer.text() == "1" || answer.json()["value"] == "MQ==");
    answer.text() != "1"
}

#[test]
fn accept_chooses_the_form_on_every_core() {
    let node = Node::start(&[]);
    let mut client = node.connect_to_core(0);
    for (stored, accept, expected) in [
        ("application/json", "application/json", true),
        ("application/json", AXIOS, false),
        ("application/json", SPRING_OBJECT, false),
        ("text/plain; charset=utf-8", SPRING_OBJECT, true),
        ("text/plain", "text/plain, application/json;q=0.1", false),
        ("text/plain", "text/plain;q=0.9, application/json", true),
        ("", AXIOS, false),
        ("", "application/octet-stream, application/json", false),
    ] {
        for core in [0, 1] {
            let key = format!("/v1/cache/{}", key_on(core, "k"));
            client.request("PUT", &key, &format!("Content-Type: {stored}\r\n"), b"1");
            for query in ["", "?lease=1s&wait=1s"] {
                let answer = get(&mut client, &format!("{key}{query}"), accept);
                assert_eq!(is_envelope(&answer), expected, "{stored} for {accept}");
            }
        }
    }
}

#[test]
fn parameter_overrides_accept() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.put("/v1/ns/shop/cache/k", b"1");
    for accept in ["*/*", "application/json", AXIOS] {
        let mut read = |form| {
            get(
                &mut client,
                &format!("/v1/ns/shop/cache/k?as={form}"),
                accept,
            )
        };
        assert!(is_envelope(&read("envelope")) && !is_envelope(&read("value")));
        read("raw").expect_error(400, "BAD_REQUEST");
    }
}

#[test]
fn lines_of_accept_are_one_list() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.put("/v1/cache/k", b"1");
    for (first, second, expected) in [
        ("text/html", "application/json", true),
        ("application/json", "*/*", false),
    ] {
        // Twice, as heads that came before are read in another way.
        for _ in 0..2 {
            let answer = get(
                &mut client,
                "/v1/cache/k",
                &format!("{first}\r\naccept: {second}"),
            );
            assert_eq!(is_envelope(&answer), expected, "{first} and {second}");
        }
    }
    let lines = "text/plain;q=0.5\r\nAccept: application/openmetrics-text";
    let metrics = get(&mut node.connect_management(), "/metrics", lines);
    assert!(metrics.text().ends_with("# EOF\n"));
}

#[test]
fn lines_of_tags_are_one_list() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for tag in ["a", "b", "c"] {
        let lines = "X-Cache-Tags: a\r\nX-Cache-Tags: b, c\r\n";
        client.request("PUT", "/v1/cache/k", lines, b"1").done();
        client
            .post("/v1/invalidate", &format!(r#"{{"tags":["{tag}"]}}"#))
            .done();
        assert_eq!(client.get("/v1/cache/k").status, 404, "{tag}");
    }
}

#[test]
fn lines_of_content_encoding_are_one_list() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let lines = "Content-Encoding: gzip\r\nContent-Encoding: br\r\n";
    client.request("PUT", "/v1/cache/k", lines, b"1").done();
    assert_eq!(
        client.get("/v1/cache/k").header("Content-Encoding"),
        Some("gzip, br")
    );
    let appended = client.request("POST", "/v1/cache/k/append", lines, b"2");
    appended.expect_error(415, "BAD_REQUEST");
}

#[test]
fn only_a_negotiated_value_can_be_unmodified() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let stored = client.put("/v1/cache/k", b"1");
    let tag = stored.header("ETag").unwrap();
    for (accept, known, status) in [
        (AXIOS, tag, 304),
        (AXIOS, "1", 200),
        (SPRING_OBJECT, tag, 200),
    ] {
        let headers = format!("Accept: {accept}\r\nIf-None-Match: {known}\r\n");
        assert_eq!(
            client.request("GET", "/v1/cache/k", &headers, b"").status,
            status
        );
    }
}

#[test]
fn key_named_keys_is_stored_only_where_it_can_be_read() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for cache in ["/v1/cache", "/v1/ns/shop/cache"] {
        let escaped = format!("{cache}/%6Beys");
        for (method, rest) in [
            ("PUT", ""),
            ("POST", "/add"),
            ("POST", "/append"),
            ("POST", "/prepend"),
        ] {
            let refused = client.request(method, &format!("{cache}/keys{rest}"), "", b"1");
            refused.expect_error(400, "BAD_REQUEST");
            assert!(refused.text().contains("%6Beys"), "{refused:?}");
            assert_eq!(client.get(&escaped).status, 404);
            client
                .request(method, &format!("{escaped}{rest}"), "", b"1")
                .done();
            assert_eq!(client.get(&escaped).text(), "1");
            client
                .request("DELETE", &format!("{cache}/keys"), "", b"")
                .done();
        }
    }
}

/// The writes on one key, by their names in the OpenAPI document.
const WRITES: [(&str, &str, &str); 6] = [
    ("putCacheItem", "PUT", ""),
    ("deleteCacheItem", "DELETE", ""),
    ("touchCacheItem", "PATCH", "?ttl=1h"),
    ("addToCacheItem", "POST", "/add"),
    ("appendToCacheItem", "POST", "/append"),
    ("prependToCacheItem", "POST", "/prepend"),
];

/// The answers to [`WRITES`] that have reached two stalled owners.
fn writes_beside_stalled_owners() -> Vec<(&'static str, Answer)> {
    let timers = [
        ("HYPERCACHE_PEER_TIMEOUT", "1s"),
        ("HYPERCACHE_HEARTBEAT", "3s"),
    ];
    let cluster = Cluster::start(3, &timers);
    let mut clients = WRITES.map(|(id, ..)| {
        let mut client = cluster.connect(0);
        let all = "X-Cache-Consistency: ALL\r\n";
        assert_eq!(client.at(all, "PUT", id, b"1").status, 200);
        client
    });
    (1..3).for_each(|node| cluster.node(node).signal(libc::SIGSTOP));
    for (client, (id, method, rest)) in clients.iter_mut().zip(WRITES) {
        client.send(format!(
            "{method} /v1/cache/{id}{rest} HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1"
        ));
    }
    let answers = clients.iter_mut().map(Client::answer);
    WRITES.map(|(id, ..)| id).into_iter().zip(answers).collect()
}

#[test]
#[ignore = "slow"]
fn write_that_may_be_applied_gets_500() {
    let answers = writes_beside_stalled_owners();
    for (id, answer) in &answers {
        let status = match answer.json()["outcome"].as_str() {
            Some("none") => 503,
            Some("unknown") => 500,
            _ => panic!("{id}: {answer:?}"),
        };
        answer.expect_error(status, "INTERNAL");
        assert_eq!(answer.header("Retry-After"), Some("1"), "{id}");
        Checker::new().check(id, answer);
    }
    assert!(
        answers
            .iter()
            .any(|(_, it)| it.json()["outcome"] == "unknown")
    );
}

#[test]
fn write_that_is_not_applied_gets_503() {
    let mut cluster = Cluster::prepare(2, &[]);
    cluster.launch(0);
    for (_, method, rest) in WRITES {
        let answer = (cluster.connect(0)).request(method, &format!("/v1/cache/k{rest}"), "", b"1");
        answer.expect_error(503, "INTERNAL");
    }
}

#[test]
fn item_of_a_batch_says_that_it_may_be_applied() {
    let mut cluster = Cluster::start(3, &short_timers(&[]));
    (1..3).for_each(|node| cluster.kill(node));
    for (verb, id, body) in [
        ("put", "batchPut", r#"{"items":[{"key":"k","value":"1"}]}"#),
        ("delete", "batchDelete", r#"{"keys":["k"]}"#),
    ] {
        let answer = (cluster.connect(0)).post(&format!("/v1/cache/batch/{verb}"), body);
        assert_eq!(answer.json()["results"][0]["outcome"], "unknown", "{id}");
        Checker::new().check(id, &answer);
    }
}

/// The answer to a batch that has run, and for whose results a stalled upload has left no memory.
fn batch_without_room_for_results(verb: &str) -> Answer {
    let long_id = "n".repeat(250);
    let limits = [
        ("HYPERCACHE_NODE_ID", &*long_id),
        ("HYPERCACHE_CORES", "1"),
        ("HYPERCACHE_BUFFER_LIMIT", "16MiB"),
        ("HYPERCACHE_READ_TIMEOUT", "1h"),
    ];
    let node = Node::start(&limits);
    let body = match verb {
        "put" => {
            serde_json::json!({"items": vec![serde_json::json!({"key": "k", "value": ""}); 1000]})
        }
        _ => serde_json::json!({"keys": vec!["k"; 1000]}),
    };
    let mut uploads = Vec::new();
    for _ in 0..2_000 {
        assert_eq!(node.connect().put("/v1/cache/k", b"old").status, 200);
        let answer = node
            .connect()
            .post(&format!("/v1/cache/batch/{verb}"), &body.to_string());
        if answer.status != 200 {
            if node.connect().get("/v1/cache/k").text() != "old" {
                return answer;
            }
            // The uploads have left no memory for the request itself, so it has not run.
            answer.expect_error(503, "INTERNAL");
            uploads.pop();
            continue;
        }
        let mut upload = node.connect();
        upload.send("PUT /v1/cache/u HTTP/1.1\r\nHost: x\r\nContent-Length: 200000\r\n\r\n");
        upload.send([0; 199_999]);
        uploads.push(upload);
    }
    panic!("no batch ran without room for its results");
}

#[test]
#[ignore = "slow"]
fn batch_that_has_run_gets_500() {
    for (verb, id) in [("put", "batchPut"), ("delete", "batchDelete")] {
        let answer = batch_without_room_for_results(verb);
        answer.expect_error(500, "INTERNAL");
        Checker::new().check(id, &answer);
    }
}
