//! Requests with more keys and bytes than one batch has.

use super::client::{Client, LISTENS, cluster, request};
use crate::support::cluster::Cluster;
use crate::support::node::Node;

/// Stores keys, lists them, and deletes them in one request, as Spring's `allEntries` does.
fn list_and_delete(node: &Node, count: usize) {
    let mut client = Client::of(node);
    for keys in Vec::from_iter(0..count).chunks(25_000) {
        let pairs = (keys.iter()).flat_map(|key| [format!("books::{key:016}"), "v".to_owned()]);
        client.send(request(["MSET".to_owned()].into_iter().chain(pairs)));
        assert_eq!(client.reply(), "OK");
    }
    let listed = client.ask("KEYS books::*");
    let keys: Vec<&str> = listed.trim_matches(['[', ']']).split(' ').collect();
    assert_eq!(keys.len(), count, "{:.200}", listed);
    client.send(request(["MGET"].iter().chain(&keys)));
    assert!(client.reply() == format!("[{}]", vec!["v"; count].join(" ")));
    client.send(request(["DEL"].iter().chain(&keys)));
    assert_eq!(client.reply(), count.to_string());
    assert_eq!(client.ask("KEYS *"), "[]");
}

#[test]
#[ignore = "slow"]
fn all_listed_keys_of_a_cluster_are_deleted_in_one_request() {
    list_and_delete(cluster().node(0), 25_000);
}

#[test]
#[ignore = "slow"]
fn a_million_keys_are_listed_read_and_deleted_in_one_request_each() {
    list_and_delete(&Node::start(&[LISTENS]), 1_000_000);
}

fn mset(values: usize, value: &str) -> Vec<u8> {
    let pairs = (0..values).flat_map(|key| [key.to_string(), value.to_owned()]);
    request(["MSET".to_owned()].into_iter().chain(pairs))
}

#[test]
fn an_mset_may_exceed_the_body_limit_up_to_a_third_of_the_buffer_limit() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_BUFFER_LIMIT", "30MiB")]);
    let (mut client, value) = (Client::of(&node), "x".repeat(100_000));
    client.send(mset(110, &value));
    assert_eq!(
        client.reply(),
        "-ERR the request exceeds the limit of 10485760 bytes: raise HYPERCACHE_BUFFER_LIMIT"
    );
    assert_eq!(client.ask("DBSIZE"), "0");
    client.send(mset(50, &value));
    assert_eq!(client.reply(), "OK");
    assert!(client.ask("MGET 0 49") == format!("[{value} {value}]"));
}

#[test]
fn a_node_that_has_stood_still_lists_no_deleted_key() {
    let cluster = Cluster::start(5, &[LISTENS]);
    cluster.await_copies();
    let mut clients = [0, 1, 4].map(|node| Client::of(cluster.node(node)));
    let keys = Vec::from_iter((0..200).map(|key| format!("{key:03}")));
    let pairs = String::from_iter(keys.iter().map(|key| format!(" {key} v")));
    let listed = |client: &mut Client| {
        let reply = client.ask("KEYS *");
        let mut listed = Vec::from_iter(reply.split(['[', ']', ' ']).map(str::to_owned));
        listed.retain(|it| !it.is_empty());
        listed.sort();
        listed
    };
    assert_eq!(clients[0].ask(&format!("MSET{pairs}")), "OK");
    // The first listing after a pause asks all nodes.
    for _ in 0..2 {
        clients
            .iter_mut()
            .for_each(|it| assert_eq!(listed(it), keys));
    }
    cluster.node(4).signal(libc::SIGSTOP);
    assert_eq!(
        clients[0].ask(&format!("DEL {}", keys[100..].join(" "))),
        "100"
    );
    assert_eq!(listed(&mut clients[1]), keys[..100]);
    cluster.node(4).signal(libc::SIGCONT);
    for _ in 0..5 {
        (clients.iter_mut().rev()).for_each(|it| assert_eq!(listed(it), keys[..100]));
    }
}
