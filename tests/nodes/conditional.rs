//! Conditional writes, counters and linearizable reads over HTTP, on one node and on a cluster.

use serde_json::{Value, json};

use crate::support::cluster::{API, Cluster};
use crate::support::node::{Answer, Client, Node};

const LINEARIZABLE: &str = "X-Cache-Consistency: LINEARIZABLE\r\n";

fn tag(answer: &Answer) -> String {
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.header("ETag").expect("an entity tag").to_owned()
}

#[test]
fn a_write_on_a_condition_changes_nothing_unless_it_is_met() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let key = "/v1/cache/k";
    let absent = "If-None-Match: *\r\n";
    let first = tag(&client.request("PUT", key, absent, b"1"));
    let refused = client.request("PUT", key, absent, b"2");
    refused.expect_error(412, "PRECONDITION_FAILED");
    assert_eq!(refused.header("ETag"), Some(&*first));
    let version = &refused.json()["details"]["version"];
    assert_eq!(format!("\"{version}\""), first);
    assert_eq!(client.get(key).text(), "1");

    let if_first = format!("If-Match: {first}\r\n");
    let second = tag(&client.request("PUT", key, &if_first, b"2"));
    assert_eq!(tag(&client.get(key)), second);
    client
        .request("PUT", key, &if_first, b"3")
        .expect_error(412, "PRECONDITION_FAILED");
    client
        .request("DELETE", key, &if_first, b"")
        .expect_error(412, "PRECONDITION_FAILED");
    assert_eq!(client.get(key).text(), "2");
    let if_second = format!("If-Match: {second}\r\n");
    assert_eq!(client.request("DELETE", key, &if_second, b"").status, 200);
    let gone = client.request("PUT", key, "If-Match: *\r\n", b"4");
    gone.expect_error(412, "PRECONDITION_FAILED");
    assert_eq!(gone.json()["details"]["version"], Value::Null);
    assert_eq!(client.get(key).status, 404);
}

#[test]
fn conditions_that_say_nothing_clear_are_refused() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.put("/v1/cache/k", b"1");
    for conditions in [
        "If-Match: \"x\"\r\n",
        "If-Match: \"1\", \"2\"\r\n",
        "If-Match: \"1-2\"\r\n",
        "If-Match: \"1\"\r\nIf-Match: \"1\"\r\n",
        "If-None-Match: \"1\"\r\n",
    ] {
        let refused = client.request("PUT", "/v1/cache/k", conditions, b"2");
        refused.expect_error(400, "BAD_REQUEST");
    }
    assert_eq!(client.get("/v1/cache/k").text(), "1");
}

#[test]
fn a_reader_is_sent_only_what_it_does_not_have() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let first = tag(&client.put("/v1/cache/k", b"1"));
    let unless_first = format!("If-None-Match: {first}\r\n");
    let unchanged = client.request("GET", "/v1/cache/k", &unless_first, b"");
    assert_eq!(unchanged.status, 304);
    assert_eq!(unchanged.header("ETag"), Some(&*first));
    // The tag stands for the bare value.
    let envelope = format!("{unless_first}Accept: application/json\r\n");
    let envelope = client.request("GET", "/v1/cache/k", &envelope, b"");
    assert_eq!((envelope.status, envelope.header("ETag")), (200, None));
    client.put("/v1/cache/k", b"2");
    let changed = client.request("GET", "/v1/cache/k", &unless_first, b"");
    assert_eq!((changed.status, changed.text()), (200, "2".into()));
}

#[test]
fn numbers_and_texts_grow_where_they_are() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let mut add = |query: &str| {
        let answer = client.post(&format!("/v1/cache/n/add{query}"), "");
        match answer.status {
            200 => answer.json()["value"].clone(),
            _ => json!(answer.status),
        }
    };
    assert_eq!(add("?by=5&initial=100&ttl=1h"), 100);
    assert_eq!(add("?by=5&initial=100"), 105);
    assert_eq!(add(""), 106);
    assert_eq!(add("?by=-7&min=100"), 409);
    assert_eq!(add("?by=7&max=110"), 409);
    assert_eq!(add("?by=-6&min=100"), 100);
    assert_eq!(add("?by=1.5"), 400);
    assert_eq!(add("?by=9223372036854775807"), 409);
    // It lives as long as it was given to when it began.
    let number = client.request("HEAD", "/v1/cache/n", "", b"");
    assert!(number.header("X-Cache-Ttl-Ms").is_some());
    client.request("PATCH", "/v1/cache/n?ttl=0", "", b"").done();
    let number = client.request("HEAD", "/v1/cache/n", "", b"");
    assert!(number.header("X-Cache-Ttl-Ms").is_none());

    for (change, length) in [("append", 1), ("append", 2), ("prepend", 3)] {
        let grown = client.post(&format!("/v1/cache/t/{change}"), &length.to_string());
        assert_eq!(grown.json()["bytes"], length);
    }
    assert_eq!(client.get("/v1/cache/t").text(), "312");
}

#[test]
fn a_lock_that_is_to_be_kept_is_not_evicted() {
    let node = Node::start(&[("HYPERCACHE_CAPACITY", "200")]);
    let mut client = node.connect();
    let absent = "If-None-Match: *\r\n";
    let locks = ["a", "b", "c"];
    client.request("PUT", "/v1/cache/a?ttl=1h&keep=true", absent, b"mine");
    client.put("/v1/cache/b?keep=true", b"mine");
    let items = json!({"items": [{"key": "c", "value": "mine", "keep": true}]});
    client.post("/v1/cache/batch/put", &items.to_string());
    // What is changed in place stays kept.
    client.request("PATCH", "/v1/cache/a?ttl=2h", "", b"");
    client.put("/v1/cache/evicted?keep=false", b"");
    for key in 0..1_000 {
        client.put(&format!("/v1/cache/{key}"), b"");
    }
    for lock in locks {
        let found = client.get(&format!("/v1/cache/{lock}"));
        assert_eq!((found.status, found.text()), (200, "mine".into()), "{lock}");
        assert_eq!(
            found.header("Content-Type"),
            Some("application/octet-stream")
        );
    }
    assert_eq!(client.get("/v1/cache/evicted").status, 404);
    let refused = client.put("/v1/cache/a?keep=yes", b"");
    refused.expect_error(400, "BAD_REQUEST");
}

#[test]
fn items_of_a_batch_have_conditions_of_their_own() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let version = client
        .put("/v1/cache/a", b"1")
        .header("X-Cache-Version")
        .unwrap()
        .to_owned();
    let version: u64 = version.parse().unwrap();
    let items = json!({"items": [
        {"key": "a", "value": "2", "if_version": version},
        {"key": "b", "value": "2", "if_absent": true},
        {"key": "c", "value": "2", "if_version": version},
        {"key": "d", "value": "2", "if_version": version, "if_absent": true},
    ]});
    let answer = client
        .post("/v1/cache/batch/put", &items.to_string())
        .json();
    let code = |index: usize| answer["results"][index]["code"].as_str();
    assert_eq!(code(0), None);
    assert!(answer["results"][0]["version"].as_u64() > Some(version));
    assert_eq!(code(1), None);
    assert_eq!(code(2), Some("PRECONDITION_FAILED"));
    assert_eq!(code(3), Some("BAD_REQUEST"));
}

#[test]
fn an_atomic_batch_writes_all_its_items_or_none() {
    let cluster = Cluster::start(3, &[]);
    let mut client = Client::connect(&cluster.address(0, API));
    let put = |client: &mut Client, last: Value| {
        let body = json!({"atomic": true, "items": [{"key": "a", "value": "new", "ttl_ms": 60_000}, last]});
        client.post("/v1/cache/batch/put", &body.to_string())
    };
    let version: u64 = tag(&client.put("/v1/cache/b", b"old"))
        .trim_matches('"')
        .parse()
        .unwrap();
    let unmet = put(
        &mut client,
        json!({"key": "b", "value": "new", "if_absent": true}),
    );
    unmet.expect_error(412, "PRECONDITION_FAILED");
    assert!(unmet.text().contains(r#"because of \"b\""#), "{unmet:?}");
    put(&mut client, json!({"key": "", "value": "new"})).expect_error(400, "BAD_REQUEST");
    assert_eq!(client.get("/v1/cache/a").status, 404);

    let stored = put(
        &mut client,
        json!({"key": "b", "value": "new", "if_version": version}),
    )
    .json();
    assert_eq!(stored["results"][1]["stored"], true, "{stored}");
    assert_eq!(
        ["a", "b"].map(|key| client.get(&format!("/v1/cache/{key}")).text().to_owned()),
        ["new"; 2]
    );
    let deleted = client
        .post(
            "/v1/cache/batch/delete",
            r#"{"atomic": true, "keys": ["a", "b"]}"#,
        )
        .json();
    assert_eq!(deleted["results"][0]["deleted"], true, "{deleted}");
    assert_eq!(client.get("/v1/cache/b").status, 404);
}

#[test]
fn a_batch_ignores_no_field_that_asks_for_another_kind_of_write() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for field in ["Atomic", "transaction", "all_or_nothing", "dry_run"] {
        let body = json!({field: true, "items": [{"key": "a", "value": "1"}]});
        let answer = client.post("/v1/cache/batch/put", &body.to_string()).json();
        assert_eq!(answer["results"][0]["code"], "BAD_REQUEST", "{field}");
        let body = json!({field: true, "keys": ["a"]});
        (client.post("/v1/cache/batch/delete", &body.to_string())).expect_error(400, "BAD_REQUEST");
    }
    let too_many = json!({"atomic": true, "keys": vec!["a"; 2_049]});
    assert_eq!(
        client
            .post("/v1/cache/batch/delete", &too_many.to_string())
            .status,
        413
    );
    assert_eq!(client.get("/v1/cache/a").status, 404);
}

#[test]
#[ignore = "slow"]
fn all_nodes_agree_on_who_was_first_and_on_each_count() {
    const EACH: usize = 200;
    let cluster = Cluster::start(3, &[]);
    let clients: Vec<_> = (0..6)
        .map(|client| {
            let address = cluster.address(client % 3, API);
            std::thread::spawn(move || {
                let mut connection = Client::connect(&address);
                let mut first = 0;
                for turn in 0..EACH {
                    let key = format!("/v1/cache/lock-{turn}");
                    let answer = connection.request("PUT", &key, "If-None-Match: *\r\n", b"");
                    first += match answer.status {
                        200 => 1,
                        412 => 0,
                        _ => panic!("{answer:?}"),
                    };
                    let counted = connection.post("/v1/cache/count/add", "").done();
                    let read = connection.request("GET", "/v1/cache/count", LINEARIZABLE, b"");
                    let (read, counted) = (read.text(), counted.json());
                    assert!(read.parse::<u64>().unwrap() >= counted["value"].as_u64().unwrap());
                }
                first
            })
        })
        .collect();
    let count = clients.len() * EACH;
    let first: usize = clients
        .into_iter()
        .map(|client| client.join().unwrap())
        .sum();
    assert_eq!(first, EACH);
    let read = Client::connect(&cluster.address(0, API)).request(
        "GET",
        "/v1/cache/count",
        LINEARIZABLE,
        b"",
    );
    assert_eq!(read.text(), count.to_string());
}
