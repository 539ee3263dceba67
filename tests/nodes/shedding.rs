//! A crowded node closes connections for a new member. tests/clients/cluster has the stock clients.

use std::thread;
use std::time::Duration;

use crate::redis::client::{Client, LISTENS};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::until;

const SHED: &str = "connections_shed_total";

/// One node, and room for two more.
fn cluster(env: &[(&str, &str)]) -> Cluster {
    let own = [
        LISTENS,
        ("HYPERCACHE_MEMCACHED_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_HEARTBEAT", "500ms"),
    ];
    Cluster::start_with_spares(1, 2, &[&own, env].concat())
}

/// A client of this library that has sent these requests.
fn client(node: &Node, library: &str, requests: &[&str]) -> Client {
    let mut client = Client::of(node);
    assert_eq!(
        client.ask(&format!("CLIENT SETINFO LIB-NAME {library}")),
        "OK"
    );
    for request in requests {
        assert!(!client.ask(request).starts_with('-'), "{request}");
    }
    client
}

/// Subscribers, which make a node crowded and stay.
fn crowd(node: &Node) -> [Client; 16] {
    [(); 16].map(|()| client(node, "ioredis", &["SUBSCRIBE news"]))
}

/// Adds a member, and returns once the first node has chosen its connections and seen their pauses.
fn grow(cluster: &mut Cluster) {
    let mut witness = client(cluster.node(0), "ioredis", &[]);
    cluster.launch(1);
    assert_eq!(witness.try_reply(), None);
    drop(witness);
    until("the close is counted", || cluster.node(0).metric(SHED) > 0);
}

#[test]
#[ignore = "slow"]
fn http_connections_close_with_a_response_unless_they_pipeline() {
    let mut cluster = cluster(&[]);
    let _crowd = crowd(cluster.node(0));
    let (mut plain, mut pipelining) = (cluster.connect(0), cluster.connect(0));
    pipelining.send("GET /v1/cache/a HTTP/1.1\r\nHost: test\r\n\r\n".repeat(2));
    assert_eq!(
        [pipelining.answer().status, pipelining.answer().status],
        [404; 2]
    );
    grow(&mut cluster);
    let last = plain.put("/v1/cache/a", b"1");
    assert_eq!(
        (last.status, last.header("Connection")),
        (200, Some("close"))
    );
    plain.expect_closed();
    for _ in 0..2 {
        assert_eq!(pipelining.get("/v1/cache/a").status, 200);
    }
}

#[test]
#[ignore = "slow"]
fn connections_with_state_stay() {
    let mut cluster = cluster(&[("HYPERCACHE_SHED_CONNECTIONS", "all")]);
    let node = cluster.node(0);
    let mut subscribers = crowd(node);
    let mut staying = [
        client(node, "Lettuce", &["HELLO 3", "CLIENT TRACKING ON"]),
        client(node, "Lettuce", &["WATCH a", "UNWATCH"]),
    ];
    let mut in_transaction = client(node, "Lettuce", &["MULTI", "INCR a"]);
    let mut quiet = node.connect_to("memcached");
    quiet.send("set b 0 0 1 noreply\r\n1\r\nincr b 1\r\n");
    assert_eq!(quiet.line(), "2");
    let mut forced = client(node, "node-redis", &[]);
    grow(&mut cluster);
    assert_eq!(forced.try_reply(), None);
    assert_eq!(in_transaction.ask("EXEC"), "[1]");
    quiet.send("incr b 1\r\n");
    assert_eq!(quiet.line(), "3");
    for client in staying.iter_mut().chain(&mut subscribers) {
        assert!(client.ask("PING").to_lowercase().contains("pong"));
    }
}

#[test]
#[ignore = "slow"]
fn clients_that_might_fail_a_request_stay() {
    let mut cluster = cluster(&[]);
    let node = cluster.node(0);
    let _crowd = crowd(node);
    let libraries = ["redis-py", "go-redis", "jedis", "node-redis", "other"];
    let mut staying = libraries.map(|library| client(node, library, &["GET a"]));
    let mut memcached = node.connect_to("memcached");
    let mut misses = || {
        memcached.send("get none\r\n");
        memcached.line() == "END"
    };
    assert!(misses());
    grow(&mut cluster);
    for client in &mut staying {
        assert_eq!([client.ask("PING"), client.ask("GET a")], ["PONG", "nil"]);
    }
    assert!(misses());
}

#[test]
#[ignore = "slow"]
fn shedding_stops_if_the_clients_come_back() {
    let mut cluster = cluster(&[("HYPERCACHE_CORES", "2")]);
    let mut pool = Vec::from_iter((0..200).map(|_| cluster.connect(0)));
    cluster.launch(1);
    until("the node gives up", || {
        for client in &mut pool {
            if client.get("/healthz").header("Connection") == Some("close") {
                *client = cluster.connect(0);
            }
        }
        cluster.node(0).has_logged("shedding stopped")
    });
    assert!(cluster.node(0).metric(SHED) < 200);
}

#[test]
#[ignore = "slow"]
fn only_a_member_of_the_same_zone_takes_connections_and_only_older_ones() {
    let mut cluster = cluster(&[("HYPERCACHE_ZONE", "a")]);
    let _crowd = crowd(cluster.node(0));
    let mut older = client(cluster.node(0), "ioredis", &[]);
    cluster.launch_with(2, &[("HYPERCACHE_ZONE", "b")]);
    cluster.settle();
    // Longer than a round waits.
    thread::sleep(Duration::from_secs(7));
    assert_eq!(older.ask("PING"), "PONG");
    cluster.launch(1);
    cluster.settle();
    let mut newer = client(cluster.node(0), "ioredis", &[]);
    assert_eq!(older.try_reply(), None);
    assert_eq!(newer.ask("PING"), "PONG");
    assert_eq!(cluster.node(0).times_logged("shedding connections"), 1);
}
