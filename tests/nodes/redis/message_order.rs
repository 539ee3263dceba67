//! What scripts and transactions on one key publish arrives in the order of their commits.

use std::collections::BTreeMap;
use std::thread;

use super::client::{Client, LISTENS};
use super::cluster_mode;
use crate::support::cluster::{Cluster, until};
use crate::support::node::Node;

const CLIENTS: usize = 16;
const ROUNDS: usize = 15;

/// Publishers wait for every node, even on a busy machine.
const PATIENT: (&str, &str) = ("HYPERCACHE_PEER_TIMEOUT", "10m");
const FOUR_CORES: (&str, &str) = ("HYPERCACHE_CORES", "4");

/// Adds 1 to the key `n`, publishes a text, and returns the sum.
type Commit = fn(&mut Client, &str) -> String;

fn eval(text: &str) -> String {
    let script = "redis.call('publish', 'c', ARGV[1]) return redis.call('incr', KEYS[1])";
    format!(r#"EVAL "{script}" 1 n {text}"#)
}

fn script(client: &mut Client, text: &str) -> String {
    // In a pipeline, so that a cluster port does not redirect it.
    let sum = client.ask(&format!("{}\r\nPING", eval(text)));
    assert_eq!(client.reply(), "PONG");
    sum
}

fn transaction(client: &mut Client, text: &str) -> String {
    let reply = client.transaction(&["INCR n", &format!("PUBLISH c {text}")]);
    let sum = reply.strip_suffix(" 2]").expect("two subscribers get it");
    sum[1..].to_owned()
}

fn script_in_transaction(client: &mut Client, text: &str) -> String {
    let reply = client.transaction(&[&eval(text), "PERSIST n"]);
    reply[1..].strip_suffix(" 0]").expect(&reply).to_owned()
}

/// Has many clients commit at these addresses, in these ways, while each of two nodes has a subscriber.
fn assert_ordered(addresses: &[&str], subscribed: [&Node; 2], ways: &[Commit]) {
    let mut subscribers = subscribed.map(Client::of);
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.ask("SUBSCRIBE c"), "[subscribe c 1]");
    }
    let run = |number: usize| {
        let mut client = Client::at(addresses[number % addresses.len()]);
        let commit = |round| {
            let text = format!("{number}.{round}");
            let sum = ways[number % ways.len()](&mut client, &text);
            (format!("[message c {text}]"), sum.parse().expect(&sum))
        };
        Vec::from_iter((0..ROUNDS).map(commit))
    };
    let sums: BTreeMap<String, usize> = thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|it| scope.spawn(move || run(it))));
        let sums = clients.into_iter().flat_map(|it| it.join().unwrap());
        sums.collect()
    });
    for subscriber in &mut subscribers {
        for expected in 1..=CLIENTS * ROUNDS {
            assert_eq!(sums[&subscriber.reply()], expected);
        }
    }
}

fn assert_ordered_on_one_node(ways: &[Commit]) {
    let node = Node::start(&[LISTENS, FOUR_CORES]);
    assert_ordered(&[node.address("redis")], [&node, &node], ways);
}

#[test]
fn scripts_publish_in_order_on_one_node() {
    assert_ordered_on_one_node(&[script]);
}

#[test]
fn transactions_publish_in_order_on_one_node() {
    assert_ordered_on_one_node(&[transaction, script_in_transaction]);
}

const ALL_WAYS: [Commit; 3] = [script, transaction, script_in_transaction];

#[test]
fn clients_of_one_member_publish_in_order() {
    let cluster = Cluster::start(3, &[LISTENS, PATIENT, ("HYPERCACHE_CORES", "2")]);
    let subscribed = [cluster.node(0), cluster.node(1)];
    assert_ordered(&[cluster.node(0).address("redis")], subscribed, &ALL_WAYS);
}

#[test]
fn clients_of_all_members_publish_in_order() {
    let cluster = Cluster::start(4, &[LISTENS, PATIENT, ("HYPERCACHE_CORES", "2")]);
    let addresses = [0, 1, 2, 3].map(|it| cluster.node(it).address("redis"));
    assert_ordered(&addresses, [cluster.node(0), cluster.node(1)], &ALL_WAYS);
}

#[test]
fn cluster_clients_publish_in_order() {
    let cluster = cluster_mode::start(3, &[PATIENT]);
    let map = cluster_mode::Map::with_shards(cluster.node(0), 6);
    let subscribed = [cluster.node(0), cluster.node(1)];
    assert_ordered(&[map.shard_of("n")], subscribed, &ALL_WAYS);
}

#[test]
fn a_client_that_reads_no_replies_holds_up_no_messages_of_others() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_WRITE_TIMEOUT", "24h")]);
    let [mut subscriber, mut deaf, mut other] = [(); 3].map(|()| Client::of(&node));
    assert_eq!(subscriber.ask("SUBSCRIBE c"), "[subscribe c 1]");
    assert_eq!(other.ask("SETRANGE n 999999 x"), "1000000");
    // More replies than the sockets take come before the message.
    let mut requests = vec!["GET n"; 12];
    requests.extend(["DEL n", "PUBLISH c first"]);
    deaf.queue(&requests);
    deaf.send("EXEC\r\n");
    until("it is committed", || other.ask("EXISTS n") == "0");
    assert_eq!(script(&mut other, "second"), "1");
    assert_eq!(subscriber.reply(), "[message c first]");
    assert_eq!(subscriber.reply(), "[message c second]");
}

#[test]
fn each_publish_of_a_transaction_replies_with_its_own_subscribers() {
    let node = Node::start(&[LISTENS]);
    let [mut subscriber, mut client] = [(); 2].map(|()| Client::of(&node));
    assert_eq!(subscriber.ask("SUBSCRIBE c"), "[subscribe c 1]");
    let keyless = r#"EVAL "return redis.call('publish', 'c', 'b')" 0"#;
    for (middle, replies) in [(&*eval("b"), "[1 7 8 0 1]"), (keyless, "[1 15 1 0 1]")] {
        let requests = [
            "PUBLISH c a",
            "INCRBY n 7",
            middle,
            "PUBLISH d x",
            "PUBLISH c z",
        ];
        assert_eq!(client.transaction(&requests), replies);
        for text in ["a", "b", "z"] {
            assert_eq!(subscriber.reply(), format!("[message c {text}]"));
        }
    }
    let stats = client.ask("INFO commandstats");
    assert!(stats.contains("cmdstat_publish:calls=6,"), "{stats}");
}
