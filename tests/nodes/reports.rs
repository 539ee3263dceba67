//! What the dashboard asks of a node: the reports of all members, and one key. tests/deploy/dashboard
//! uses the page itself.

use std::net::{SocketAddr, TcpStream};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use crate::support::cluster::{AWAITS_NOBODY, Cluster, short_timers, until};
use crate::support::files::Folder;
use crate::support::node::{ALL, Client, Node, key_on};

const SLOW: (&str, &str) = ("HYPERCACHE_SLOW_REQUEST", "1ns");

fn members(cluster: &Cluster, route: &str) -> Value {
    cluster.connect_management(0).get(route).json()["members"].take()
}

fn reporting(cluster: &Cluster) -> Vec<String> {
    let members = members(cluster, "/cluster/stats");
    let of = |member: &Value| member["reporting"].as_str().unwrap().to_owned();
    members.as_array().unwrap().iter().map(of).collect()
}

fn value(inspected: &Value) -> Vec<u8> {
    let encoded = inspected["item"]["value_base64"].as_str().unwrap();
    STANDARD.decode(encoded).unwrap()
}

#[test]
fn any_node_has_the_reports_of_all_members() {
    let cluster = Cluster::start(3, &[SLOW, ("HYPERCACHE_PEER_TOKEN", "between-peers")]);
    for _ in 0..7 {
        cluster.connect(2).put("/v1/cache/a", b"1");
    }
    let of_each = |route, read: fn(&Value) -> Value| {
        let members = members(&cluster, route);
        Value::from_iter((0..3).map(|node| read(&members[node]["report"])))
    };
    until("each member reports its own requests", || {
        let requests = |report: &Value| report["stats"]["cores"][0]["requests"].clone();
        of_each("/cluster/stats", requests) == json!([0, 0, 7])
    });
    until("and its own slow ones", || {
        let slow = |report: &Value| report["slow_requests"][0]["operation"].clone();
        of_each("/cluster/debug", slow) == json!([null, null, "put"])
    });
    let without_token = Client::connect(&cluster.peer_address(1)).get("/peer/v1/reports/debug");
    assert_eq!(without_token.status, 401);
}

#[test]
#[ignore = "slow"]
fn a_member_that_hangs_is_late_and_then_silent_while_the_others_report() {
    // It is not to be found dead, and requests to it are not to time out.
    let cluster = Cluster::start(3, &short_timers(&[("HYPERCACHE_HEARTBEAT", "1m")]));
    until("all report", || reporting(&cluster) == ["current"; 3]);
    cluster.node(2).signal(libc::SIGSTOP);
    for state in ["late", "silent"] {
        until(state, || {
            reporting(&cluster) == ["current", "current", state]
        });
        let report = &members(&cluster, "/cluster/stats")[2]["report"];
        assert_eq!(report.is_null(), state == "silent");
    }
    cluster.node(2).signal(libc::SIGCONT);
    until("it is back", || reporting(&cluster) == ["current"; 3]);
}

#[test]
#[ignore = "slow"]
fn a_dead_member_has_no_report_until_it_is_back() {
    let mut cluster = Cluster::start(3, &short_timers(&[]));
    until("all report", || reporting(&cluster) == ["current"; 3]);
    cluster.kill(1);
    cluster.await_state(0, 1, "dead");
    let member = &members(&cluster, "/cluster/stats")[1];
    assert_eq!(member["reporting"], "dead");
    assert!(member["report"].is_null());
    let reason = json!({"cause": "member", "id": "node-1", "condition": "dead", "text": "node-1 is dead: start it again with the same ID", "health": "degraded"});
    until("it is the only reason for the verdict", || {
        let seen = cluster.connect_management(0).get("/cluster/stats").json();
        seen["verdict"] == json!({"health": "degraded", "reasons": [reason]})
    });
    cluster.launch(1);
    until("it is back", || reporting(&cluster) == ["current"; 3]);
}

fn stats(cluster: &Cluster) -> Value {
    cluster.connect_management(0).get("/cluster/stats").json()
}

#[test]
#[ignore = "slow"]
fn a_removed_member_is_named_until_it_is_back() {
    let mut cluster = Cluster::start(4, &short_timers(&[("HYPERCACHE_DEAD_GRACE", "1s")]));
    let says = |cluster: &Cluster| stats(cluster)["verdict"]["reasons"].to_string();
    let gone = "node-3 is gone, and other nodes have taken over its keys: start it again";
    cluster.kill(3);
    until("it is named", || says(&cluster).contains(gone));
    cluster.restart(0);
    until("a node that has not seen the loss names it", || {
        says(&cluster).contains(gone)
    });
    cluster.launch(3);
    until("it is back", || !says(&cluster).contains("node-3"));
}

#[test]
#[ignore = "slow"]
fn a_stopped_member_is_not_called_draining() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.stop(2);
    cluster.await_state(0, 2, "dead");
    let stats = stats(&cluster);
    assert_eq!(stats["verdict"]["health"], "degraded");
    assert_eq!(stats["verdict"]["reasons"][0]["condition"], "stopped");
    let rebalance = cluster.connect_management(0).get("/cluster/rebalance");
    assert_eq!(rebalance.json()["drainingMembers"], json!([]));
}

#[test]
#[ignore = "slow"]
fn keys_count_without_their_replicas() {
    for nodes in [3, 4] {
        let mut cluster = Cluster::start(nodes, &short_timers(&[]));
        let mut client = cluster.connect(0);
        (0..400).for_each(|key| drop(client.at(ALL, "PUT", &key.to_string(), b"v").done()));
        let all = json!({"count": 400, "is_estimate": false});
        until("all are counted", || stats(&cluster)["keys"] == all);
        cluster.kill(1);
        cluster.await_state(0, 1, "dead");
        until("others count its keys", || stats(&cluster)["keys"] == all);
    }
}

#[test]
#[ignore = "slow"]
fn the_history_has_what_all_members_did_before_anybody_looked() {
    let cluster = Cluster::start(3, &[]);
    cluster.connect(1).at(ALL, "PUT", "a", b"v").done();
    for key in ["a", "a", "a", "b"] {
        cluster.connect(2).get(&format!("/v1/cache/{key}"));
    }
    until("a point has the reads", || {
        let history = cluster.connect_management(0).get("/cluster/history").json();
        let mut points = history["points"].as_array().unwrap().iter();
        points
            .any(|it| it["members"] == 3 && it["keys"] == 1 && it["hit_ratio"].as_f64() > Some(0.0))
    });
}

#[test]
fn the_inspector_finds_a_key_on_any_core_with_its_metadata() {
    let node = Node::start(&[]);
    let mut management = node.connect_management();
    for core in 0..2 {
        let key = key_on(core, "k");
        let target = format!("/v1/cache/{key}?ttl=1h");
        let headers = "Content-Type: text/html\r\n";
        node.connect().request("PUT", &target, headers, b"<b>\xff");
        let answer = management.get(&format!("/debug/key?key={key}"));
        assert_eq!(answer.header("Cache-Control"), Some("no-store"));
        let found = answer.json();
        assert_eq!(value(&found), b"<b>\xff");
        assert_eq!(found["owners"], json!(["test-node"]));
        let item = &found["item"];
        assert_eq!(item["written_by"], "test-node");
        assert_eq!(item["content_type"], "text/html");
        assert!((3_000_000..=3_600_000).contains(&item["ttl_ms"].as_u64().unwrap()));
    }
    assert!(management.get("/debug/key?key=none").json()["item"].is_null());
}

#[test]
fn the_inspector_shows_no_value_to_an_anonymous_caller_on_another_host() {
    let node = Node::start(&[]);
    node.connect().put("/v1/cache/k", b"secret");
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let from: SocketAddr = "127.0.0.6:0".parse().unwrap();
    let to: SocketAddr = node.serving["mgmt"].as_str().unwrap().parse().unwrap();
    socket.bind(&from.into()).unwrap();
    socket.connect(&to.into()).unwrap();
    let mut management = Client::over(TcpStream::from(socket));
    let found = management.get("/debug/key?key=k").json();
    assert_eq!(found["item"]["bytes"], 6);
    assert_eq!(found["item"].get("value_base64"), None);
}

#[test]
fn the_inspector_takes_any_bytes_as_a_key_and_cuts_a_long_value() {
    let node = Node::start(&[]);
    let long = vec![b'x'; 100_000];
    node.connect().put("/v1/ns/shop/cache/%00%ff%26%2B", &long);
    let mut management = node.connect_management();
    let found = management.get("/debug/key?namespace=shop&key=%00%ff%26%2B");
    let found = found.json();
    assert_eq!(found["item"]["bytes"], 100_000);
    assert_eq!(value(&found), long[..16 << 10]);
    for query in ["", "key=", "key=a&namespace=-script", "key=a&namespace="] {
        let answer = management.get(&format!("/debug/key?{query}"));
        assert_eq!(answer.status, 400, "{query}");
    }
}

#[test]
fn the_inspector_reads_only_the_keys_that_its_caller_may_read() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens: [{id: a, token: t, scopes: [admin, write, 'read:shop/cart/']}]",
    );
    let node = Node::start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]);
    for (target, status) in [
        ("/debug/key?namespace=shop&key=cart/1", 200),
        ("/debug/key?namespace=shop&key=user/1", 403),
        ("/debug/key?namespace=bank&key=cart/1", 403),
        ("/debug/key?key=cart/1", 403),
        ("/cluster/stats", 403),
    ] {
        let bearer = "Authorization: Bearer t\r\n";
        let answer = node
            .connect_management()
            .request("GET", target, bearer, b"");
        assert_eq!(answer.status, status, "{target}");
    }
}

#[test]
#[ignore = "slow"]
fn the_removal_of_a_dead_member_is_at_no_moment_critical() {
    let settings = [
        ("HYPERCACHE_HEARTBEAT", "1s"),
        ("HYPERCACHE_DEAD_GRACE", "2s"),
        AWAITS_NOBODY,
    ];
    let mut cluster = Cluster::start(3, &short_timers(&settings));
    cluster.kill(2);
    until("it is removed", || {
        let seen = cluster.connect_management(0).get("/cluster/stats").json();
        let critical = ["fenced", "majority_lost", "partitions_without_quorum"];
        let critical = Value::from_iter(critical.map(|field| seen[field].clone()));
        assert_eq!(critical, json!([false, false, 0]));
        seen["members"][2].is_null() && seen["rebalancing"] == false
    });
}
