//! What a node tells the proxies in front of it. `tests/clients/proxies` has real ones.

use crate::support::cluster::Cluster;
use crate::support::node::{Client, Node};

const KEY: &str = "/v1/cache/k";

#[test]
fn draining_node_serves_writes() {
    let mut cluster = Cluster::start(3, &[]);
    let mut peer = Client::connect(&cluster.peer_address(2));
    assert_eq!(peer.request("POST", "/dist/drain", "", b"").status, 200);
    let one = "X-Cache-Consistency: ONE\r\n";
    let batch = r#"{"items":[{"key":"batched","value":"1"}]}"#;
    for (method, target, body) in [
        ("PUT", KEY, "1"),
        ("POST", "/v1/cache/k/add?by=1", ""),
        ("POST", "/v1/invalidate", r#"{"tags":["t"]}"#),
        ("POST", "/v1/cache/batch/put", batch),
    ] {
        let answer = (cluster.connect(2)).request(method, target, one, body.as_bytes());
        assert_eq!(answer.status, 200, "{target}: {answer:?}");
    }
    // Although they asked for ONE, the writes are on another node by now.
    cluster.kill(2);
    let quorum = "X-Cache-Consistency: QUORUM\r\n";
    for (key, value) in [("k", "2"), ("batched", "1")] {
        assert_eq!(cluster.connect(0).at(quorum, "GET", key, b"").text(), value);
    }
}

#[test]
fn draining_node_serves_the_writes_of_kept_connections() {
    let mut cluster = Cluster::start(3, &[]);
    let writes = [("PUT", KEY), ("DELETE", "/v1/cache/deleted")];
    let kept = writes.map(|(method, target)| {
        let mut client = cluster.connect(2);
        assert_eq!(client.put(target, b"old").status, 200);
        (client, method, target)
    });
    let mut peer = Client::connect(&cluster.peer_address(2));
    assert_eq!(peer.request("POST", "/dist/drain", "", b"").status, 200);
    for (mut client, method, target) in kept {
        let answer = client.request(method, target, "X-Cache-Consistency: ONE\r\n", b"");
        assert_eq!(
            (answer.status, answer.header("Connection")),
            (200, Some("close"))
        );
    }
    cluster.kill(2);
    let get = |key| {
        cluster
            .connect(0)
            .at("X-Cache-Consistency: QUORUM\r\n", "GET", key, b"")
    };
    assert_eq!(get("k").text(), "");
    assert_eq!(get("deleted").status, 404);
}

#[test]
fn draining_node_clears_the_cluster() {
    let cluster = Cluster::start(3, &[]);
    assert_eq!(cluster.connect(0).put(KEY, b"old").status, 200);
    let mut peer = Client::connect(&cluster.peer_address(2));
    assert_eq!(peer.post("/dist/drain", "").status, 200);
    assert_eq!(cluster.connect_management(2).post("/clear", "").status, 200);
    assert_eq!(cluster.connect(0).get(KEY).status, 404);
}

#[test]
fn starting_node_answers_429_on_request() {
    let mut cluster = Cluster::prepare(2, &[]);
    cluster.launch(0);
    let asks = "X-Cache-Starting: 429\r\n";
    for (headers, status) in [("", 503), (asks, 429)] {
        let answer = cluster.connect(0).request("PUT", KEY, headers, b"1");
        assert_eq!(answer.status, status);
    }
    cluster.launch(1);
    cluster.node(0).await_ready();
    assert_eq!(
        cluster.connect(0).request("GET", KEY, asks, b"").status,
        404
    );
}

#[test]
fn reads_say_what_a_cache_may_keep() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let stored = client.put(KEY, b"1");
    let known = format!("If-None-Match: {}\r\n", stored.header("ETag").unwrap());
    client.request(
        "PUT",
        "/v1/cache/typed",
        "Content-Type: text/html\r\n",
        b"1",
    );
    client.request("PUT", "/v1/cache/stale", "X-Cache-Tags: t\r\n", b"1");
    client.post("/v1/invalidate", r#"{"tags":["t"],"soft":true}"#);
    for (method, target, headers, expected) in [
        ("GET", KEY, "", "no-cache"),
        ("GET", KEY, &*known, "no-cache"),
        ("HEAD", KEY, "", "no-cache"),
        ("GET", "/v1/cache/typed", "", "no-cache"),
        ("GET", KEY, "Accept: application/json\r\n", "no-store"),
        ("GET", "/v1/cache/stale", "", "no-store"),
        ("GET", "/v1/cache/stale?lease=10s", "", "no-store"),
        ("GET", "/v1/cache/missing", "", "no-store"),
        ("GET", "/v1/cache/missing?lease=10s", "", "no-store"),
        ("GET", "/v1/cache/keys", "", "no-store"),
        ("GET", "/v1/scan", "", "no-store"),
        ("GET", "/v1/owners/k", "", "no-store"),
        ("GET", "/v1/me", "", "no-store"),
        ("GET", "/cluster/members", "", "no-store"),
        ("GET", "/healthz", "", "no-store"),
    ] {
        let answer = client.request(method, target, headers, b"");
        let found = answer.header("Cache-Control");
        assert_eq!(found, Some(expected), "{method} {target} {headers}");
    }
    for target in ["/health", "/metrics", "/cluster/members", "/stats"] {
        let answer = node.connect_management().get(target);
        assert_eq!(answer.header("Cache-Control"), Some("no-store"), "{target}");
    }
}

#[test]
fn if_match_takes_the_tags_of_compressing_proxies() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for form in ["W/\"#\"", "\"#-gzip\"", "\"#-br\"", "W/\"#-zstd\""] {
        let stored = client.put(KEY, b"old");
        let tag = form.replace('#', stored.header("X-Cache-Version").unwrap());
        let condition = format!("If-Match: {tag}\r\n");
        assert_eq!(client.request("PUT", KEY, &condition, b"new").status, 200);
        let again = client.request("PUT", KEY, &condition, b"newer");
        again.expect_error(412, "PRECONDITION_FAILED");
    }
    let unknown = client.request("PUT", KEY, "If-Match: \"1;lz4\"\r\n", b"new");
    unknown.expect_error(400, "BAD_REQUEST");
    assert!(unknown.text().contains("X-Cache-Version"), "{unknown:?}");
}

#[test]
fn sentinel_names_the_mapped_port() {
    let node = Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_REDIS_ADVERTISE_PORT", "6381"),
    ]);
    node.await_ready();
    let mut client = node.connect_to("redis");
    client.send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster\r\n");
    let lines = [(); 5].map(|()| client.line());
    assert_eq!(lines, ["*2", "$9", "127.0.0.1", "$4", "6381"]);
}
