//! Default clients beside a node that has stopped running, but is not taken for dead.

use super::client::{Client, LISTENS};
use crate::support::cluster::{Cluster, until};

const FROZEN: usize = 4;
const KEYS: usize = 60;

/// Five full nodes. A request that waits for the frozen one waits longer than a test does.
fn full_cluster() -> Cluster {
    let env = [
        LISTENS,
        ("HYPERCACHE_CAPACITY", "500"),
        ("HYPERCACHE_PEER_TIMEOUT", "10m"),
        ("HYPERCACHE_HEARTBEAT", "1m"),
    ];
    let cluster = Cluster::start(5, &env);
    cluster.await_copies();
    let mut client = Client::of(cluster.node(0));
    for from in (0..2_000).step_by(100) {
        let pairs = String::from_iter((from..from + 100).map(|key| format!(" fill-{key} v")));
        assert_eq!(client.ask(&format!("MSET{pairs}")), "OK");
    }
    cluster
}

#[test]
#[ignore = "slow"]
fn counters_and_listings_go_on_without_a_frozen_node() {
    let cluster = full_cluster();
    cluster.node(FROZEN).signal(libc::SIGSTOP);
    for node in 0..FROZEN {
        let mut client = Client::of(cluster.node(node));
        for key in 0..KEYS {
            let count = client.ask(&format!("INCR counter-{key}"));
            assert_eq!(count, (node + 1).to_string());
            assert_eq!(client.ask(&format!("GET counter-{key}")), count);
        }
        assert_eq!(client.ask("KEYS counter-59"), "[counter-59]");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_left_behind_reads_through_the_others_until_it_keeps_up() {
    let cluster = full_cluster();
    let mut writer = Client::of(cluster.node(0));
    cluster.node(FROZEN).signal(libc::SIGSTOP);
    for key in 0..KEYS {
        assert_eq!(writer.ask(&format!("SET key-{key} new")), "OK");
    }
    until("it is left behind", || {
        cluster.metric(0, "OwnersLeftBehind") > 0
    });
    cluster.node(FROZEN).signal(libc::SIGCONT);
    until("it knows", || cluster.metric(FROZEN, "Behind") == 1);
    let mut reader = Client::of(cluster.node(FROZEN));
    // After a stall, the first reads of each core compare a quorum instead.
    for key in (0..KEYS).cycle().take(3 * KEYS) {
        assert_eq!(reader.ask(&format!("GET key-{key}")), "new");
    }
    until("all later reads were forwarded", || {
        cluster.metric(FROZEN, "ForwardGet") >= 2 * KEYS as u64
    });
    until("it has kept up", || cluster.metric(FROZEN, "Behind") == 0);
}

#[test]
#[ignore = "slow"]
fn a_node_that_thaws_leaves_no_healthy_owner_behind() {
    let cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_PEER_TIMEOUT", "1s")]);
    let mut writer = Client::of(cluster.node(0));
    let signal = |node, signal| cluster.node(node).signal(signal);
    assert_eq!(writer.ask("SET key old"), "OK");
    // The write leaves as soon as its node runs again, and before that has looked at its deadlines.
    let failures = cluster.metric(1, "PeerFailures");
    signal(0, libc::SIGSTOP);
    writer.send("SET key new\r\n");
    assert_eq!(Client::of(cluster.node(1)).ask("SET other 1"), "OK");
    until(
        "it has been frozen for longer than the peer timeout",
        || cluster.metric(1, "PeerFailures") > failures,
    );
    signal(0, libc::SIGCONT);
    assert_eq!(writer.reply(), "OK");
    assert_eq!(writer.ask("SET key newer"), "OK");
    assert_eq!(cluster.metric(0, "PeerFailures"), 0);
}
