//! Invalidation of more tags than a namespace has marks, and items with many tags.

use serde_json::json;

use crate::support::cluster::{Cluster, short_timers, until};
use crate::support::files::Folder;
use crate::support::node::{Answer, Client, Node};

fn put(client: &mut Client, key: &str, fields: &str, tags: &str) -> Answer {
    let fields = format!("X-Cache-Consistency: ALL\r\nX-Cache-Tags: {tags}\r\n{fields}");
    client.request("PUT", &format!("/v1/cache/{key}"), &fields, b"v")
}

fn get(client: &mut Client, key: &str) -> Answer {
    client.get(&format!("/v1/cache/{key}"))
}

/// Asks until all nodes have confirmed in time.
fn invalidate(client: &mut Client, body: serde_json::Value) {
    until("all nodes know", || {
        let answer = client.post("/v1/invalidate", &body.to_string());
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.json()["everywhere"] == true
    });
}

fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    Vec::from_iter(range.map(|number| number.to_string()))
}

/// Takes all marks of the default namespace, so that further tags go to the log.
fn use_up_marks(client: &mut Client) {
    for from in (0..4096).step_by(128) {
        invalidate(client, json!({"tags": numbers(from..from + 128)}));
    }
}

#[test]
fn logged_tags_are_invalid_on_every_node_and_on_one_that_restarts() {
    let mut cluster = Cluster::start(3, &[("HYPERCACHE_CORES", "2")]);
    let mut clients = Vec::from_iter((0..3).map(|node| cluster.connect(node)));
    use_up_marks(&mut clients[0]);
    for round in 0..9 {
        for key in ["hard", "soft", "other"] {
            assert_eq!(put(&mut clients[0], key, "", key).status, 200);
        }
        let asked = &mut clients[round % 3];
        invalidate(asked, json!({"tags": ["hard"]}));
        invalidate(asked, json!({"tags": ["soft"], "soft": true}));
        for client in &mut clients {
            assert_eq!(get(client, "hard").status, 404);
            assert_eq!(get(client, "soft").header("x-cache-stale"), Some("1"));
            let other = get(client, "other");
            assert_eq!((other.status, other.header("x-cache-stale")), (200, None));
        }
    }
    cluster.kill(2);
    cluster.launch(2);
    cluster.settle();
    assert_eq!(cluster.node(2).metric("dist_tag_log_tags"), 2);
}

#[test]
fn a_full_log_refuses_tags_and_leaves_other_namespaces_their_marks() {
    let node = Node::start(&[("HYPERCACHE_TAG_LOG", "1KiB")]);
    let mut client = node.connect();
    use_up_marks(&mut client);
    invalidate(&mut client, json!({"prefix": "p"}));
    invalidate(&mut client, json!({"tags": numbers(5000..5128)}));
    assert_eq!(put(&mut client, "k", "", "t").status, 200);
    let refused = client.post("/v1/invalidate", r#"{"tags":["t"]}"#);
    assert_eq!(refused.status, 409);
    assert!(refused.text().contains("HYPERCACHE_TAG_LOG"), "{refused:?}");
    assert_eq!(get(&mut client, "k").status, 200);
    invalidate(&mut client, json!({"tags": ["0"]}));
    invalidate(&mut client, json!({"namespace": "other", "tags": ["t"]}));
}

#[test]
fn a_snapshot_keeps_the_log_and_the_items_that_it_spares() {
    let folder = Folder::new();
    let path = folder.path("");
    let settings = [("HYPERCACHE_SNAPSHOT_DIR", path.as_str())];
    let mut node = Node::start(&settings);
    let mut client = node.connect();
    use_up_marks(&mut client);
    for key in ["soft", "other"] {
        assert_eq!(put(&mut client, key, "", key).status, 200);
    }
    invalidate(&mut client, json!({"tags": ["soft"], "soft": true}));
    node.signal(libc::SIGTERM);
    assert!(node.wait().success());

    let node = Node::start(&settings);
    let mut client = node.connect();
    assert_eq!(get(&mut client, "soft").header("x-cache-stale"), Some("1"));
    assert_eq!(get(&mut client, "other").status, 200);
    assert_eq!(node.metric("dist_tag_log_tags"), 1);
}

#[test]
fn each_of_32_tags_invalidates_its_item() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let (tags, json) = (numbers(0..32), "application/json; charset=utf-8");
    for tag in &tags {
        let field = format!("Content-Type: {json}\r\n");
        assert_eq!(put(&mut client, "k", &field, &tags.join(",")).status, 200);
        invalidate(&mut client, json!({"tags": [tag], "soft": true}));
        let stale = get(&mut client, "k");
        assert_eq!(stale.header("x-cache-stale"), Some("1"), "{tag}");
        assert_eq!(stale.header("content-type"), Some(json));
        invalidate(&mut client, json!({"tags": [tag]}));
        assert_eq!(get(&mut client, "k").status, 404, "{tag}");
    }
}

#[test]
fn tags_never_displace_a_long_content_type() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let (kind, encoding) = (format!("a/{}", "b".repeat(118)), "e".repeat(40));
    let fields = format!("Content-Type: {kind}\r\nContent-Encoding: {encoding}\r\n");
    let mut put_with = |count| put(&mut client, "k", &fields, &numbers(0..count).join(","));
    assert_eq!(put_with(11).status, 200);
    let refused = put_with(12);
    assert_eq!(refused.status, 400);
    assert!(refused.text().contains("the limit is 11"), "{refused:?}");
    let read = get(&mut client, "k");
    assert_eq!(read.header("content-type"), Some(kind.as_str()));
    assert_eq!(read.header("content-encoding"), Some(encoding.as_str()));
}

#[test]
#[ignore = "slow"]
fn a_node_that_missed_an_invalidation_restarts_itself_empty() {
    let brief = [
        ("HYPERCACHE_HINT_TTL", "1s"),
        ("HYPERCACHE_TOMBSTONE_TTL", "4s"),
        ("HYPERCACHE_DEAD_GRACE", "4s"),
    ];
    let cluster = Cluster::start(3, &short_timers(&brief));
    let mut client = cluster.connect(0);
    for key in ["gone", "other"] {
        assert_eq!(put(&mut client, key, "", key).status, 200);
    }
    cluster.node(2).signal(libc::SIGSTOP);
    let answer = client.post("/v1/invalidate", r#"{"tags":["gone"]}"#);
    assert_eq!(answer.status, 200);
    until("the mark has expired", || cluster.metric(0, "Marks") == 0);
    cluster.node(2).signal(libc::SIGCONT);
    until("it serves again", || {
        cluster.node(2).times_logged("\"serving\"") == 2
    });
    assert!(cluster.node(2).has_logged("restarting empty"));
    cluster.settle();
    let mut client = cluster.connect(2);
    assert_eq!(get(&mut client, "gone").status, 404);
    assert_eq!(get(&mut client, "other").status, 200);
}
