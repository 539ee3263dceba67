//! Pipelined read-modify-writes overlap across keys, and keep their order on each key.

use super::client::{Client, LISTENS, cluster, request};
use crate::support::cluster::{Cluster, short_timers};
use crate::support::eventually;
use crate::support::node::Node;

#[test]
fn a_transaction_returns_values_of_kilobytes_whole() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let value = "v".repeat(9_000);
    client.ask_words(["SET", "k", &value]);
    let replies = client.transaction(&["DEL other", "GET k", "GET k", "GET k", "GET k"]);
    assert!(replies == format!("[0 {}]", [&*value; 4].join(" ")));
    let replies = client.transaction(&["GETEX k EX 100", "GET k", "GET k", "GET k"]);
    assert!(replies == format!("[{}]", [&*value; 4].join(" ")));
}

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

/// Pipelines that add to a counter and read it twenty times. Each has the number of replies before that of its read.
const LIMITERS: [(&str, usize); 3] = [
    ("INCR n\r\nGET n\r\n", 1),
    ("MULTI\r\nINCR n\r\nEXPIRE n 600\r\nEXEC\r\nGET n\r\n", 4),
    ("INCR n\r\nMULTI\r\nGET n\r\nGET n\r\nEXEC\r\n", 4),
];

/// The number that each of the twenty reads returns.
fn read_between_writes(client: &mut Client, (lines, others): (&str, usize)) -> Vec<u64> {
    client.send(lines.repeat(20));
    let read = |_| {
        (0..others).for_each(|_| drop(client.reply()));
        let reply = client.reply();
        let mut words = reply.split(|it: char| !it.is_alphanumeric());
        words
            .find(|it| !it.is_empty())
            .unwrap()
            .parse()
            .expect(&reply)
    };
    (0..20).map(read).collect()
}

#[test]
fn reads_and_writes_that_share_rounds_are_all_counted() {
    let cluster = cluster();
    let mut client = Client::of(cluster.node(0));
    let hits = || {
        (0..3)
            .map(|it| cluster.node(it).metric("hits_total"))
            .sum::<u64>()
    };
    for (limiter, before) in LIMITERS.iter().zip([0, 20, 40]) {
        assert_eq!(
            read_between_writes(&mut client, *limiter),
            Vec::from_iter(before + 1..=before + 20)
        );
        eventually(hits, |&it| it == before + 20);
    }
    for owner in 0..3 {
        eventually(|| cluster.node(owner).metric("sets_total"), |&it| it == 60);
    }
}

/// The writes end as unknown until the node has noticed the deaths, and are refused afterwards.
#[test]
fn reads_between_failed_writes_need_no_quorum() {
    let check = |limiter| {
        let at_one = ("HYPERCACHE_READ_CONSISTENCY", "ONE");
        let mut cluster = Cluster::start(3, &[LISTENS, at_one, ("HYPERCACHE_PEER_TIMEOUT", "2s")]);
        let mut client = Client::of(cluster.node(0));
        assert_eq!(client.ask("SET n 7"), "OK");
        (1..3).for_each(|node| cluster.kill(node));
        assert_eq!(read_between_writes(&mut client, limiter), [7; 20]);
        (1..3).for_each(|node| cluster.await_state(0, node, "dead"));
        assert_eq!(read_between_writes(&mut client, limiter), [7; 20]);
    };
    std::thread::scope(|scope| {
        for limiter in LIMITERS {
            scope.spawn(move || check(limiter));
        }
    });
}

#[test]
fn a_read_behind_a_lock_sees_the_write_of_its_last_holder() {
    let cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_CORES", "2")]);
    assert_eq!(Client::of(cluster.node(0)).ask("SET stock 0"), "OK");
    std::thread::scope(|scope| {
        for node in 0..3 {
            let mut client = Client::of(cluster.node(node));
            scope.spawn(move || {
                let mut updates = 0;
                while updates < 100 {
                    client.send("SET lock 1 NX\r\nGET stock\r\n");
                    let [taken, stock] = [(); 2].map(|()| client.reply());
                    if taken == "OK" {
                        let next = stock.parse::<u32>().unwrap() + 1;
                        assert_eq!(client.ask(&format!("SET stock {next}")), "OK");
                        assert_eq!(client.ask("DEL lock"), "1");
                        updates += 1;
                    }
                }
            });
        }
    });
    assert_eq!(Client::of(cluster.node(0)).ask("GET stock"), "300");
}

/// Behind many alternations, reads try to share the commit of the writes around them.
#[test]
fn reads_at_one_of_one_hash_tag_are_answered_between_writes_that_fail() {
    let settings = [
        LISTENS,
        ("HYPERCACHE_PLACEMENT", "slots"),
        ("HYPERCACHE_READ_CONSISTENCY", "ONE"),
    ];
    let mut cluster = Cluster::start(3, &short_timers(&settings));
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask("MSET {t}a 1 {t}b 2"), "OK");
    assert_eq!(client.ask("MGET {t}a {t}b"), "[1 2]");
    (1..3).for_each(|node| cluster.kill(node));
    (1..3).for_each(|node| cluster.await_state(0, node, "dead"));
    let round =
        "RENAME x y\r\nGET x\r\nMGET {t}a {t}b\r\nMULTI\r\nEXISTS {t}a\r\nGET {t}a\r\nEXEC\r\n";
    client.send(round.repeat(6));
    for _ in 0..6 {
        let [renamed, replies @ ..] = std::array::from_fn::<_, 7, _>(|_| client.reply());
        assert!(renamed.ends_with("(NOREPLICAS)"), "{renamed}");
        assert_eq!(replies.join(" "), "nil [1 2] OK QUEUED QUEUED [1 1]");
    }
}
