//! Pipelined read-modify-writes overlap across keys, and keep their order on each key.

use super::client::{Client, LISTENS, cluster, request};
use crate::support::node::Node;

#[test]
fn pipelined_updates_keep_their_order_on_each_key() {
    let (cluster, alone) = (cluster(), Node::start(&[LISTENS]));
    let steps = [
        ("SET {} 1", "OK"),
        ("GETSET {} 2", "1"),
        ("GET {}", "2"),
        ("INCRBYFLOAT {} 0.5", "2.5"),
        ("SET {} 3", "OK"),
        ("SETRANGE {} 1 4", "2"),
        ("INCR {}", "35"),
        ("GETDEL {}", "35"),
        ("EXISTS {}", "0"),
    ];
    for node in [cluster.node(0), &alone] {
        let mut client = Client::of(node);
        let on_each_key = |&(line, reply): &(&str, &'static str)| {
            let lines: Vec<String> = (0..10)
                .map(|key| line.replace("{}", &format!("k{key}")) + "\r\n")
                .collect();
            lines.into_iter().map(move |line| (line, reply))
        };
        let (lines, replies): (String, Vec<&str>) = steps.iter().flat_map(on_each_key).unzip();
        client.send(lines);
        let got: Vec<String> = replies.iter().map(|_| client.reply()).collect();
        assert_eq!(got, replies);
    }
}

#[test]
fn pipelined_updates_share_the_messages_between_cores() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let lines: String = (0..100)
        .map(|key| format!("SETRANGE k{key} 0 v\r\n"))
        .collect();
    client.send(lines);
    (0..100).for_each(|_| assert_eq!(client.reply(), "1"));
    // One by one, about half of them would be a message each.
    let batches = node.metric("batches_sent_total");
    assert!((1..10).contains(&batches), "{batches}");
}

#[test]
fn pipelined_updates_return_more_than_the_node_may_buffer() {
    let limits = [
        ("HYPERCACHE_BUFFER_LIMIT", "8MiB"),
        ("HYPERCACHE_BODY_LIMIT", "1MiB"),
        ("HYPERCACHE_VALUE_LIMIT", "1MiB"),
    ];
    let node = Node::start(&[&[LISTENS], &limits[..]].concat());
    let (mut client, value) = (Client::of(&node), "x".repeat(1_000_000));
    for key in 0..40 {
        client.send(request(["SET", &key.to_string(), &value]));
        assert_eq!(client.reply(), "OK");
    }
    client.send(
        (0..40)
            .map(|key| format!("GETDEL {key}\r\n"))
            .collect::<String>(),
    );
    (0..40).for_each(|_| assert!(client.reply() == value));
}
