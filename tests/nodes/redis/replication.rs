//! ROLE, WAIT, and how soon a write at ONE is sent on.

use super::client::{Client, LISTENS};
use crate::support::cluster::{Cluster, short_timers, until};
use crate::support::node::Node;

/// What WAIT returns behind these requests, all in one pipeline.
fn wait_after(client: &mut Client, requests: &[&str]) -> String {
    client.send(requests.join("\r\n") + "\r\nWAIT 1 1\r\n");
    requests.iter().for_each(|_| drop(client.reply()));
    client.reply()
}

/// A client of node 0, once that knows that the other nodes have their data.
fn settled_client(cluster: &Cluster, replicas: &str) -> Client {
    let mut client = Client::of(cluster.node(0));
    until("all hold", || {
        wait_after(&mut client, &["SET k v"]) == replicas
    });
    client
}

#[test]
fn a_lone_node_claims_no_replica() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("ROLE"), "[master 0 []]");
    assert_eq!(wait_after(&mut client, &["SET k v"]), "0");
    assert_eq!(client.ask("WAIT 0 0"), "0");
    assert!(
        client
            .ask("WAIT 1 0")
            .starts_with("-ERR WAIT would never end")
    );
    assert_eq!(client.transaction(&["SET k v", "WAIT 1 0"]), "[OK 0]");
    assert_eq!(client.ask("WAIT 0 -1"), "-ERR timeout is negative");
}

#[test]
fn wait_at_one_claims_no_replica() {
    let cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_REDIS_CONSISTENCY", "ONE")]);
    assert_eq!(
        wait_after(&mut Client::of(cluster.node(0)), &["SET k v"]),
        "0"
    );
}

#[test]
fn wait_counts_the_weakest_write() {
    let cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_REDIS_CONSISTENCY", "ALL")]);
    let mut client = settled_client(&cluster, "2");
    for (requests, replicas) in [
        (&["INCR n", "SET k v"][..], "1"),
        (&["GET k"], "1"),
        (&["SET k v EX 100", "MSET a 1", "PUBLISH c m"], "2"),
        (&["MSET a 1 b 2"], "1"),
        (&["SET k v XX"], "1"),
        (&["FLUSHALL"], "0"),
        (&["MULTI", "SET k v", "SET k w", "EXEC"], "1"),
    ] {
        assert_eq!(wait_after(&mut client, requests), replicas, "{requests:?}");
    }
}

#[test]
fn wait_does_not_count_an_owner_that_has_died() {
    let mut cluster = Cluster::start(3, &short_timers(&[LISTENS]));
    let mut client = settled_client(&cluster, "1");
    cluster.kill(2);
    until("the write may have lost an owner", || {
        client.ask("WAIT 1 1") == "0"
    });
    assert_eq!(wait_after(&mut client, &["SET k v"]), "1");
}

#[test]
fn wait_claims_nothing_for_a_failed_write() {
    // No node counts as dead, so only the write's outcome can tell.
    let cluster = Cluster::start(
        3,
        &[
            LISTENS,
            ("HYPERCACHE_HEARTBEAT", "30s"),
            ("HYPERCACHE_PEER_TIMEOUT", "500ms"),
        ],
    );
    let mut client = settled_client(&cluster, "1");
    (1..=2).for_each(|node| cluster.node(node).signal(libc::SIGSTOP));
    assert_eq!(wait_after(&mut client, &["SET k v"]), "0");
    assert_eq!(client.ask("WAIT 1 1"), "0", "asking again changes nothing");
    (1..=2).for_each(|node| cluster.node(node).signal(libc::SIGCONT));
    until("a write succeeds", || {
        wait_after(&mut client, &["SET k v"]) == "1"
    });
}

#[test]
fn writes_at_one_linger_only_under_load_and_not_behind_a_message() {
    let env = [
        LISTENS,
        ("HYPERCACHE_REDIS_CONSISTENCY", "ONE"),
        ("HYPERCACHE_CORES", "2"),
    ];
    let cluster = Cluster::start(2, &env);
    let [mut writer, mut reader] = [0, 1].map(|node| Client::of(cluster.node(node)));
    let lingered = || cluster.node(0).metric("peer_frames_lingered_total");
    for key in 0..10 {
        assert_eq!(writer.ask(&format!("SET {key} v")), "OK");
        until("the replica has it", || {
            reader.ask(&format!("GET {key}")) == "v"
        });
    }
    assert_eq!(lingered(), 0);

    let mut burst = |first: &str| {
        writer.ask(first);
        for _ in 0..10 {
            writer.send(String::from_iter(
                (0..40).map(|it| format!("SET {it} v\r\n")),
            ));
            (0..40).for_each(|_| assert_eq!(writer.reply(), "OK"));
        }
    };
    until("frames linger", || {
        burst("PING");
        lingered() > 0
    });
    burst("PUBLISH changed price");
    let before = lingered();
    (0..10).for_each(|_| burst("PUBLISH changed price"));
    assert_eq!(lingered(), before);
}
