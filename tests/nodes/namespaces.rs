//! Namespaces over HTTP: the same keys in each, apart from each other, and each cleared alone.

use serde_json::json;

use crate::support::cluster::{Cluster, until};
use crate::support::node::{Client, Node};

fn keys(client: &mut Client, path: &str) -> serde_json::Value {
    client.get(&format!("{path}/keys")).json()["keys"].clone()
}

#[test]
fn one_key_holds_another_value_in_each_namespace() {
    let node = Node::start(&[("HYPERCACHE_CORES", "2")]);
    let mut client = node.connect();
    let paths = ["/v1/cache", "/v1/ns/one/cache", "/v1/ns/3/cache"];
    for path in paths {
        let stored = client.put(&format!("{path}/k"), path.as_bytes());
        assert_eq!(stored.json()["key"], "k");
    }
    for path in paths {
        let key = format!("{path}/k");
        assert_eq!(client.get(&key).text(), path);
        assert_eq!(keys(&mut client, path), json!(["k"]));
        let envelope = client.request("GET", &key, "Accept: application/json\r\n", b"");
        assert_eq!(envelope.json()["key"], "k");
    }
    client.request("DELETE", "/v1/ns/one/cache/k", "", b"");
    assert_eq!(client.get("/v1/ns/one/cache/k").status, 404);
    assert_eq!(client.get("/v1/cache/k").status, 200);
    assert_eq!(client.get("/v1/ns/0/cache/k").text(), "/v1/cache");
}

#[test]
fn a_namespace_takes_all_requests_that_the_default_one_takes() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let create = "If-None-Match: *\r\n";
    for status in [200, 412] {
        let answer = client.request("PUT", "/v1/ns/a/cache/n", create, b"1");
        assert_eq!(answer.status, status);
    }
    let sum = client.post("/v1/ns/a/cache/n/add?by=2", "").json();
    assert_eq!((&sum["key"], &sum["value"]), (&json!("n"), &json!(3)));
    client.post("/v1/ns/a/cache/n/append", "0");
    client.request("PATCH", "/v1/ns/a/cache/n?ttl=1h", "", b"");
    let items = r#"{"items":[{"key":"m","value":"v"},{"key":"n","value":"v","if_absent":true}]}"#;
    let put = client.post("/v1/ns/a/cache/batch/put", items).json();
    let results = put["results"].as_array().unwrap();
    assert_eq!(
        (&results[0]["key"], &results[0]["stored"]),
        (&json!("m"), &json!(true))
    );
    assert_eq!(results[1]["code"], "PRECONDITION_FAILED");
    let both = r#"{"keys":["m","n"]}"#;
    let got = client.post("/v1/ns/a/cache/batch/get", both).json();
    assert_eq!(got["results"][1]["value"], "MzA=");
    assert!(got["results"][1]["ttl_ms"].is_u64());
    assert_eq!(
        client.post("/v1/cache/batch/get", both).json()["results"][0]["found"],
        false
    );
    client.post("/v1/ns/a/cache/batch/delete", both);
    assert_eq!(keys(&mut client, "/v1/ns/a/cache"), json!([]));
}

#[test]
fn no_key_of_the_default_namespace_leads_into_another_one() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.put("/v1/ns/a/cache/k", b"theirs");
    // As the key of that namespace is stored.
    let key = "/v1/cache/%FF%01ak";
    assert_eq!(client.get(key).status, 404);
    assert_eq!(client.put(key, b"ours").status, 200);
    assert_eq!(client.get(key).text(), "ours");
    assert_eq!(client.get("/v1/ns/a/cache/k").text(), "theirs");
}

#[test]
fn names_and_keys_that_are_too_long_are_refused() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for name in ["a%20b", "-a", &"a".repeat(64)] {
        let refused = client.get(&format!("/v1/ns/{name}/cache/k"));
        assert_eq!(refused.status, 400, "{name}");
        assert!(refused.text().contains("invalid namespace"), "{refused:?}");
    }
    let longest = format!("/v1/ns/abc/cache/{}", "k".repeat(1024 - 5));
    assert_eq!(client.put(&longest, b"v").status, 200);
    let refused = client.put(&format!("{longest}k"), b"v");
    assert!(refused.text().contains("more than 1019"), "{refused:?}");
}

#[test]
fn a_namespace_gives_its_items_an_end() {
    const HOUR_MS: u64 = 3_600_000;
    let node = Node::start(&[("HYPERCACHE_NAMESPACE_TTL", "shop=1h/24h")]);
    let mut client = node.connect();
    for (path, told_ms) in [
        ("/v1/ns/shop/cache/a", Some(HOUR_MS)),
        ("/v1/ns/shop/cache/a?ttl=48h", Some(24 * HOUR_MS)),
        ("/v1/ns/shop/cache/a?ttl=2h", Some(2 * HOUR_MS)),
        ("/v1/cache/a", None),
    ] {
        let put = client.put(path, b"1").json();
        assert_eq!(put["ttl_ms"].as_u64(), told_ms, "{path}");
    }
    client.post("/v1/ns/shop/cache/counted/add", "");
    let items = r#"{"items":[{"key":"batch","value":"v"}]}"#;
    client.post("/v1/ns/shop/cache/batch/put", items);
    let keys = r#"{"keys":["a","counted","batch"]}"#;
    let got = client.post("/v1/ns/shop/cache/batch/get", keys).json();
    let lives = [2, 1, 1].map(|hours| hours * HOUR_MS);
    for (item, life_ms) in got["results"].as_array().unwrap().iter().zip(lives) {
        let ttl_ms = item["ttl_ms"].as_u64().unwrap();
        // The clocks of two cores may be a millisecond apart.
        assert!((life_ms / 2..=life_ms + 1).contains(&ttl_ms), "{item}");
    }
    let plain = client.post("/v1/cache/batch/get", keys).json();
    assert!(plain["results"][0]["ttl_ms"].is_null(), "{plain}");
}

#[test]
fn one_namespace_is_cleared_on_all_nodes_and_nothing_else_is() {
    let mut cluster = Cluster::start(3, &[]);
    let paths = ["/v1/cache", "/v1/ns/one/cache", "/v1/ns/two/cache"];
    for (n, path) in paths.iter().cycle().take(60).enumerate() {
        let mut client = cluster.connect(n % 3);
        let target = format!("{path}/{n}");
        client
            .request("PUT", &target, "X-Cache-Consistency: ALL\r\n", b"v")
            .done();
    }
    let clear = |cluster: &Cluster, node, name| {
        let target = format!("/clear?namespace={name}");
        let answer = cluster.connect_management(node).post(&target, "");
        assert_eq!(answer.json()["cleared"], true, "{answer:?}");
        assert_eq!(
            cluster.connect(node).get("/v1/ns/one/cache/1").status,
            404,
            "at once"
        );
    };
    let total = |cluster: &Cluster, node, path| {
        let listed = cluster.connect(node).get(&format!("{path}/keys")).json();
        listed["total_matched"].as_u64().unwrap()
    };
    clear(&cluster, 1, "one");
    for node in 0..3 {
        until("the namespace is empty", || {
            total(&cluster, node, paths[1]) == 0
        });
        assert_eq!(
            [paths[0], paths[2]].map(|path| total(&cluster, node, path)),
            [20, 20]
        );
    }
    cluster.connect(2).put("/v1/ns/one/cache/1", b"new").done();
    cluster.restart(0);
    assert_eq!(paths.map(|path| total(&cluster, 0, path)), [20, 1, 20]);
    cluster
        .connect_management(0)
        .post("/clear?namespace=0", "")
        .done();
    until("the default namespace is empty", || {
        total(&cluster, 2, paths[0]) == 0
    });
    assert_eq!(total(&cluster, 2, paths[2]), 20);
    let refused = cluster
        .connect_management(0)
        .post("/clear?namespace=a/b", "");
    assert_eq!(refused.status, 400);
}

#[test]
fn the_longest_key_may_begin_with_any_byte() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let paths =
        ["%FF", "%FE", "%00", "k"].map(|byte| format!("/v1/cache/%FF{}", byte.repeat(1023)));
    let put_all = |client: &mut crate::support::node::Client| {
        for path in &paths {
            assert_eq!(client.put(path, path.as_bytes()).status, 200);
        }
    };
    put_all(&mut client);
    let listed = client.get("/v1/cache/keys").json();
    assert_eq!(listed["keys"].as_array().unwrap().len(), paths.len());

    client.post("/v1/invalidate", r#"{"namespace":"0","soft":true}"#);
    for path in &paths {
        let stale = client.get(path);
        assert_eq!(
            (&stale.text(), stale.header("X-Cache-Stale")),
            (path, Some("1"))
        );
    }
    put_all(&mut client);
    client.post("/v1/invalidate", r#"{"namespace":"0"}"#);
    for path in &paths {
        assert_eq!(client.get(path).status, 404);
    }
}
