//! DBSIZE is exact under both placements, whatever the cluster is doing.

use std::ops::Range;

use super::client::{Client, LISTENS};
use crate::support::cluster::{Cluster, until};
use crate::support::node::Node;

/// More than DBSIZE lists, also among the partitions of one node.
const MANY: usize = 90_000;

/// More than DBSIZE lists before it counts.
const SOME: usize = 12_000;

fn set(client: &mut Client, keys: Range<usize>) {
    for some in Vec::from_iter(keys).chunks(250) {
        let pairs = String::from_iter(some.iter().map(|key| format!(" key-{key} v")));
        assert_eq!(client.ask(&format!("MSET{pairs}")), "OK");
    }
}

fn delete(client: &mut Client, keys: Range<usize>) {
    for some in Vec::from_iter(keys).chunks(250) {
        let names = String::from_iter(some.iter().map(|key| format!(" key-{key}")));
        assert_eq!(client.ask(&format!("DEL{names}")), some.len().to_string());
    }
}

#[track_caller]
fn assert_all_count(cluster: &Cluster, nodes: Range<usize>, keys: usize) {
    for node in nodes {
        let counted = Client::of(cluster.node(node)).ask("DBSIZE");
        assert_eq!(counted, keys.to_string(), "through node {node}");
    }
}

/// Whether this node sees so many owners, who all have their data.
fn has_settled(cluster: &Cluster, node: usize, owners: usize) -> bool {
    let report = cluster.connect_management(node).get("/cluster/rebalance");
    let report = report.json();
    report["stage"] == "settled"
        && report["owners"].as_array().unwrap().len() == owners
        && report["copyingMembers"] == serde_json::json!([])
}

#[test]
#[ignore = "slow"]
fn dbsize_follows_writes_deletes_and_flushes_of_each_database() {
    for placement in ["hash", "slots"] {
        let cluster = Cluster::start(5, &[LISTENS, ("HYPERCACHE_PLACEMENT", placement)]);
        let (mut first, mut other) = (Client::of(cluster.node(0)), Client::of(cluster.node(1)));
        assert_eq!(other.ask("SELECT 3"), "OK");
        set(&mut first, 0..SOME + 1_000);
        set(&mut other, 0..SOME);
        assert_all_count(&cluster, 0..5, SOME + 1_000);
        delete(&mut first, 0..700);
        assert_eq!(first.ask("SET brief 1 PX 20"), "OK");
        until("it has expired", || first.ask("EXISTS brief") == "0");
        assert_all_count(&cluster, 0..5, SOME + 300);
        assert_eq!(other.ask("DBSIZE"), SOME.to_string());
        assert_eq!(other.ask("FLUSHDB"), "OK");
        assert_eq!(other.ask("DBSIZE"), "0");
        assert_all_count(&cluster, 0..5, SOME + 300);
    }
}

#[test]
#[ignore = "slow"]
fn dbsize_is_exact_while_a_node_joins_and_another_leaves() {
    for placement in ["hash", "slots"] {
        let grace = ("HYPERCACHE_DEAD_GRACE", "5s");
        let env = [LISTENS, ("HYPERCACHE_PLACEMENT", placement), grace];
        let mut cluster = Cluster::start_with_spares(4, 1, &env);
        set(&mut Client::of(cluster.node(0)), 0..MANY);
        cluster.launch(4);
        until("the fifth node owns its share", || {
            assert_all_count(&cluster, 0..4, MANY);
            has_settled(&cluster, 0, 5)
        });
        cluster.stop(3);
        until("the others own the fourth node's share", || {
            assert_all_count(&cluster, 0..3, MANY);
            has_settled(&cluster, 0, 4)
        });
    }
}

#[test]
#[ignore = "slow"]
fn dbsize_is_exact_beside_a_dead_node_and_while_that_copies_its_keys() {
    let mut cluster = Cluster::start(5, &[LISTENS]);
    let mut client = Client::of(cluster.node(0));
    set(&mut client, 0..MANY);
    cluster.kill(4);
    assert_all_count(&cluster, 0..4, MANY);
    delete(&mut client, 0..500);
    assert_all_count(&cluster, 0..4, MANY - 500);
    cluster.launch(4);
    until("it has its keys again", || {
        assert_all_count(&cluster, 0..4, MANY - 500);
        cluster.node(4).metric("items") > MANY as u64 / 2 && has_settled(&cluster, 0, 5)
    });
}

#[test]
#[ignore = "slow"]
fn dbsize_leaves_out_the_keys_whose_deletes_an_owner_has_missed() {
    let env = [LISTENS, ("HYPERCACHE_HEARTBEAT", "1m")];
    let cluster = Cluster::start(3, &env);
    let mut client = Client::of(cluster.node(0));
    set(&mut client, 0..SOME + 3_000);
    until("all have their data", || has_settled(&cluster, 0, 3));
    cluster.node(2).signal(libc::SIGSTOP);
    delete(&mut client, 0..3_000);
    assert_all_count(&cluster, 0..2, SOME);
    cluster.node(2).signal(libc::SIGCONT);
    assert_all_count(&cluster, 2..3, SOME);
}

#[test]
fn dbsize_without_a_quorum_is_an_error() {
    let mut cluster = Cluster::start(4, &[LISTENS]);
    let mut client = Client::of(cluster.node(0));
    set(&mut client, 0..100);
    (2..4).for_each(|node| cluster.kill(node));
    let reply = client.ask("DBSIZE");
    assert!(reply.starts_with("-NOREPLICAS"), "{reply}");
}

#[test]
fn randomkey_finds_the_only_key_of_a_database() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    set(&mut client, 0..2_000);
    assert_eq!(client.ask("SELECT 1"), "OK");
    assert_eq!(client.ask("RANDOMKEY"), "nil");
    for key in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(client.ask(&format!("SET {key} 1")), "OK");
        assert_eq!(client.ask("RANDOMKEY"), key);
        assert_eq!(client.ask(&format!("DEL {key}")), "1");
    }
}

#[test]
fn info_says_that_it_counts_the_replicas_of_one_node() {
    let cluster = Cluster::start(2, &[LISTENS]);
    let mut client = Client::of(cluster.node(0));
    let server = client.ask("INFO server");
    assert!(server.contains("\nhypercache_keyspace:replicas_on_this_node\r"));
    let keyspace = client.ask("INFO keyspace");
    let lines = [
        "# Keyspace",
        "db0:keys=0,expires=0,avg_ttl=0",
        "# Replicas_on_this_node_only__DBSIZE_counts_the_cluster",
    ];
    assert_eq!(Vec::from_iter(keyspace.trim_end().lines()), lines);
}
