//! Error codes that make clients send requests again.

use super::client::{Client, LISTENS};
use crate::support::cluster::{Cluster, short_timers, until};
use crate::support::node::Node;

/// A client of the one node of three that is left.
fn without_quorum() -> (Cluster, Client) {
    let mut cluster = Cluster::start(3, &short_timers(&[LISTENS]));
    cluster.kill(1);
    cluster.kill(2);
    let mut client = Client::of(cluster.node(0));
    until("a request that comes alone may be retried", || {
        client.ask("INCR n").starts_with("-NOREPLICAS ")
    });
    (cluster, client)
}

fn assert_not_retried(reply: &str) {
    assert!(
        reply.starts_with("-ERR ") && reply.contains("(NOREPLICAS)"),
        "{reply}"
    );
}

#[test]
fn no_error_in_a_pipeline_a_transaction_or_a_multi_key_write_invites_a_retry() {
    let (_cluster, mut client) = without_quorum();
    client.send("INCR a\r\nGETSET b 1\r\nSET c 1\r\n");
    (0..3).for_each(|_| assert_not_retried(&client.reply()));
    assert_not_retried(&client.transaction(&["INCR a"])[1..]);
    assert_not_retried(&client.transaction(&["INCR a", "INCR a"])[1..]);
    let keys = (0..10_001).map(|it| it.to_string());
    assert_not_retried(&client.ask_words(["DEL".to_owned()].into_iter().chain(keys)));
    // These have done nothing.
    assert!(client.ask("DEL a b").starts_with("-NOREPLICAS "));
    assert!(client.ask("GETSET b 1").starts_with("-NOREPLICAS "));
}

#[test]
fn a_joining_node_refuses_a_whole_transaction_so_that_it_may_be_retried() {
    let seeds = ("HYPERCACHE_SEEDS", "a@127.0.0.1:1,b@127.0.0.1:2");
    let node = Node::start(&[LISTENS, seeds, ("HYPERCACHE_JOIN_TIMEOUT", "24h")]);
    let reply = Client::of(&node).transaction(&["INCR a", "INCR a"]);
    assert!(reply.starts_with("-LOADING "), "{reply}");
}
