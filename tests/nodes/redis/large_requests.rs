//! Commands that need working memory, and replies that are written in pieces.

use hypercache_perf::in_parallel;

use super::client::{Client, LISTENS, PER_KEY, request};
use super::large_collections::{NO_SYNC, key_of, peer_bytes};
use super::scripts_that_clean_up::peak_bytes;
use crate::support::cluster::{Cluster, until};
use crate::support::node::{Node, key_on};

fn members(count: usize, width: usize) -> Vec<String> {
    Vec::from_iter((0..count).map(|it| format!("{it:05}") + &"m".repeat(width)))
}

fn with_members(command: &str, key: &str, members: &[String]) -> Vec<u8> {
    request(
        [command, key]
            .into_iter()
            .chain(members.iter().map(|it| &**it)),
    )
}

#[test]
fn long_replies_keep_their_place_in_a_pipeline_on_either_core() {
    let (node, names) = (Node::start(&[LISTENS]), members(2_000, 500));
    let mut client = Client::of(&node);
    let scored = Vec::from_iter(names.iter().flat_map(|it| ["1".into(), it.clone()]));
    let reversed = Vec::from_iter(scored[14..3_000].iter().rev().cloned());
    for key in [key_on(0, "ranks"), key_on(1, "ranks")] {
        client.send(with_members("ZADD", &key, &scored));
        assert_eq!(client.reply(), "2000");
        client.send(format!(
            "ZRANGE {key} 3 -2\r\nPING\r\nZREVRANGE {key} 500 -8 WITHSCORES\r\nDEL {key}\r\n"
        ));
        assert!(client.reply() == format!("[{}]", names[3..1_999].join(" ")));
        assert_eq!(client.reply(), "PONG");
        assert!(client.reply() == format!("[{}]", reversed.join(" ")));
        assert_eq!(client.reply(), "1");
    }
}

/// The reply is larger than the sockets' buffers.
#[test]
fn an_unread_reply_is_no_copy_and_shows_one_version() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_COLLECTION_LIMIT", "32MiB"),
        ("HYPERCACHE_WRITE_TIMEOUT", "2m"),
    ]);
    let (mut writer, mut reader, names) =
        (Client::of(&node), Client::of(&node), members(3_000, 10_000));
    for some in names.chunks(20) {
        writer.send(with_members("RPUSH", "list", some));
        assert!(writer.reply().parse::<usize>().is_ok());
    }
    let before = node.resident_bytes();
    reader.send("LRANGE list 0 -1\r\n");
    assert_eq!(reader.0.line(), "*3000");
    assert!(node.resident_bytes() < before + 15_000_000);
    assert_eq!(
        ["LSET list -1 new", "LTRIM list 0 9"].map(|it| writer.ask(it)),
        ["OK", "OK"]
    );
    assert!(names.iter().all(|name| reader.reply() == *name));
}

#[test]
fn large_commands_take_turns_and_keep_their_order() {
    let limits = [
        LISTENS,
        ("HYPERCACHE_BUFFER_LIMIT", "16MiB"),
        ("HYPERCACHE_CORES", "2"),
    ];
    let (cluster, names) = (Cluster::start(3, &limits), members(250, 4_400));
    // The first commands keep their memory until a later one has waited.
    (1..3).for_each(|node| cluster.node(node).signal(libc::SIGSTOP));
    in_parallel(0..5, |number| {
        if number == 4 {
            until("some have waited", || {
                cluster.node(0).metric("working_memory_waits_total") > 0
            });
            (1..3).for_each(|node| cluster.node(node).signal(libc::SIGCONT));
            return Ok(());
        }
        let (mut client, first, second) = (
            Client::of(cluster.node(0)),
            format!("a{number}"),
            format!("b{number}"),
        );
        client.send(
            [
                with_members("SADD", &first, &names),
                request(["RENAME", &first, &second]),
                with_members("SREM", &second, &names[1..]),
                request(["SCARD", &second]),
            ]
            .concat(),
        );
        assert_eq!([(); 4].map(|()| client.reply()), ["250", "OK", "249", "1"]);
        Ok(())
    })
    .unwrap();
}

/// Returns a client that reads no replies, and whose transaction keeps 400 KB of working memory for each of its `sets`.
/// The node needs [`PER_KEY`]: an atomic transaction has ended before it replies.
pub fn hold_working_memory(node: &Node, sets: usize) -> Client {
    let (mut paused, mut other) = (Client::of(node), Client::of(node));
    let mut requests = vec![request(["MULTI"])];
    requests.extend(
        (0..sets).map(|it| with_members("SADD", &format!("set{it}"), &members(1, 100_000))),
    );
    for key in (0..8).map(|it| format!("page{it}")) {
        assert_eq!(other.ask_words(["SET", &key, &"v".repeat(3_000_000)]), "OK");
        requests.push(request(["GET", &key]));
    }
    // A listing waits for the replies before it. Otherwise the transaction could end with all of them unsent.
    requests.extend([request(["KEYS", "none"]), request(["EXEC"])]);
    paused.send(requests.concat());
    until("the transaction runs", || {
        other.ask(&format!("EXISTS set{}", sets - 1)) == "1"
    });
    paused
}

#[test]
fn a_transaction_whose_replies_are_not_read_holds_up_no_large_command() {
    let node = Node::start(&[
        LISTENS,
        PER_KEY,
        ("HYPERCACHE_BUFFER_LIMIT", "64MiB"),
        ("HYPERCACHE_WRITE_TIMEOUT", "10m"),
        ("HYPERCACHE_PLACEMENT", "slots"),
    ]);
    let _paused = hold_working_memory(&node, 50);
    let mut client = Client::of(&node);
    assert_eq!(
        ["COPY page0 {page0}a", "COPY page0 {page0}b"].map(|it| client.ask(it)),
        ["1"; 2]
    );
    let reply = client.ask("BITOP OR {page0}all page0 {page0}a {page0}b");
    assert_eq!(reply, "3000000");
    until("it has waited", || {
        node.metric("working_memory_waits_total") > 0
    });
}

/// The turn is taken, so a command would wait if it asked for all that the work limit allows.
#[test]
fn commands_on_a_hash_tag_reserve_what_they_need() {
    let cluster = Cluster::start(
        2,
        &[
            LISTENS,
            PER_KEY,
            NO_SYNC,
            ("HYPERCACHE_REPLICATION", "1"),
            ("HYPERCACHE_MEMORY_LIMIT", "256MiB"),
            ("HYPERCACHE_BUFFER_LIMIT", "128MiB"),
            ("HYPERCACHE_WRITE_TIMEOUT", "10m"),
            ("HYPERCACHE_PLACEMENT", "slots"),
        ],
    );
    let _paused = hold_working_memory(cluster.node(0), 90);
    let mut client = Client::of(cluster.node(0));
    for owner in 0..2 {
        let tag = format!("{{{}}}", key_of(&cluster, owner, "tag"));
        assert_eq!(client.ask(&format!("SETBIT {tag}bits 2399999 1")), "0");
        client.send(with_members(
            "SADD",
            &format!("{tag}set"),
            &members(220, 10_000),
        ));
        assert_eq!(client.reply(), "220");
        for (line, reply) in [
            ("BITOP NOT #inverse #bits", "300000"),
            ("SUNIONSTORE #union #set", "220"),
            ("COPY #set #copy", "1"),
            ("RENAME #copy #moved", "OK"),
        ] {
            assert_eq!(client.ask(&line.replace('#', &tag)), reply, "{line}");
        }
    }
    // By then the counters are published.
    peer_bytes(&cluster);
    assert_eq!(cluster.node(0).metric("working_memory_waits_total"), 0);
}

/// Four of them fill the shared working memory, and the fifth has the turn.
#[test]
fn writes_that_wait_for_a_frozen_node_hold_up_no_other_key() {
    let cluster = Cluster::start(
        2,
        &[
            LISTENS,
            ("HYPERCACHE_REPLICATION", "1"),
            ("HYPERCACHE_BUFFER_LIMIT", "64MiB"),
        ],
    );
    let (node, field) = (cluster.node(0), ["field".into(), "v".repeat(1_000_000)]);
    let keys = ["a", "b", "c", "d", "e"].map(|it| key_of(&cluster, 1, it));
    let (mut client, own) = (Client::of(node), key_of(&cluster, 0, "own"));
    cluster.node(1).signal(libc::SIGSTOP);
    let waiting = keys.map(|key| {
        let mut client = Client::of(node);
        client.send(with_members("HSET", &key, &field));
        client
    });
    until("all five run", || {
        client.ask("CLIENT LIST").matches("cmd=hset").count() == 5
    });
    client.send(with_members("HSET", &own, &field));
    assert_eq!(client.reply(), "1");
    cluster.node(1).signal(libc::SIGCONT);
    assert_eq!(waiting.map(|mut it| it.reply()), ["1"; 5]);
    peer_bytes(&cluster);
    assert_eq!(node.metric("working_memory_waits_total"), 0);
}

#[test]
fn the_names_of_a_hash_need_no_room_for_its_values() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_BUFFER_LIMIT", "16MiB")]);
    let (mut client, names) = (Client::of(&node), members(2_600, 100));
    let fields = Vec::from_iter(names.iter().flat_map(|it| [it.clone(), "v".repeat(1_400)]));
    for key in [key_on(0, "hash"), key_on(1, "hash")] {
        for some in fields.chunks(200) {
            client.send(with_members("HSET", &key, some));
            assert_eq!(client.reply(), "100");
        }
        client.send(format!("HKEYS {key}\r\nEXPIRE {key} 600\r\n").repeat(8));
        for _ in 0..8 {
            assert!(client.reply() == format!("[{}]", names.join(" ")));
            assert_eq!(client.reply(), "1");
        }
    }
}

#[test]
fn the_names_of_a_hash_of_half_the_buffer_limit_fit_in_a_pipeline() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_BUFFER_LIMIT", "24MiB"),
        ("HYPERCACHE_COLLECTION_LIMIT", "16MiB"),
    ]);
    let (mut client, names) = (Client::of(&node), members(100_000, 55));
    let fields = Vec::from_iter(names.iter().flat_map(|it| [it.clone(), "v".repeat(58)]));
    for some in fields.chunks(4_000) {
        client.send(with_members("HSET", "hash", some));
        assert_eq!(client.reply(), "2000");
    }
    client.send("HKEYS hash\r\n".repeat(3));
    for _ in 0..3 {
        assert!(client.reply() == format!("[{}]", names.join(" ")));
    }
}

#[test]
fn a_raised_value_limit_keeps_a_larger_transaction_in_one_write() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_VALUE_LIMIT", "16MiB"),
        ("HYPERCACHE_COLLECTION_LIMIT", "128MiB"),
    ]);
    let (mut client, page) = (Client::of(&node), "v".repeat(4_000_000));
    for command in ["SET", "RPUSH"] {
        assert_eq!(client.ask("MULTI"), "OK");
        for _ in 0..7 {
            assert_eq!(client.ask_words([command, command, &page]), "QUEUED");
        }
        assert!(!client.ask("EXEC").contains('-'));
        assert_eq!(node.metric("redis_split_transactions_total"), 0);
    }
    assert_eq!(client.ask("LLEN RPUSH"), "7");
}

#[test]
fn the_large_replies_of_pipelined_writes_are_freed_as_they_are_sent() {
    let cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_BUFFER_LIMIT", "32MiB")]);
    let (node, value) = (cluster.node(0), "v".repeat(200_000));
    for key in members(64, 0) {
        assert_eq!(Client::of(node).ask_words(["SET", &key, &value]), "OK");
    }
    let before = peak_bytes(node);
    in_parallel(0..20, |_| {
        let mut client = Client::of(node);
        client.send(String::from_iter(
            members(64, 0)
                .iter()
                .map(|key| format!("GETEX {key} EX 600\r\n")),
        ));
        assert!((0..64).all(|_| client.reply() == value));
        Ok(())
    })
    .unwrap();
    assert!(peak_bytes(node) - before < 64 << 20);
}
