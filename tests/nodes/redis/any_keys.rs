//! Whatever touches several keys is atomic. Under hash placement a hash tag means nothing, so these keys have different
//! owners and cores. Under slot placement they share one partition.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use super::client::{Client, LISTENS};
use super::scripts::eval;
use super::scripts_that_clean_up::PATIENT;
use crate::support::cluster::Cluster;
use crate::support::node::{Node, StopOnDrop};

const SLOTS: (&str, &str) = ("HYPERCACHE_PLACEMENT", "slots");
/// Requests wait for every node, even on a busy machine.
pub const WAITS: (&str, &str) = ("HYPERCACHE_PEER_TIMEOUT", "1m");

const COUNT_BOTH: &str = "return redis.call('incr', KEYS[1]) - redis.call('incr', KEYS[2])";

/// Runs `check` through a node on its own under slot placement, and through each of five under hash placement.
pub fn through_every_node(check: impl Fn(&mut Client)) {
    let node = Node::start(&[LISTENS, SLOTS, PATIENT]);
    let cluster = Cluster::start(5, &[LISTENS, PATIENT, WAITS]);
    for node in (0..5).map(|number| cluster.node(number)).chain([&node]) {
        let mut client = Client::of(node);
        assert_eq!(client.ask("FLUSHALL"), "OK");
        check(&mut client);
    }
}

#[test]
fn commands_on_several_keys_change_all_or_none() {
    through_every_node(|client| {
        assert_eq!(client.ask("MSETNX {t}a 1 {t}b 2 {t}b 3"), "1");
        assert_eq!(client.ask("MSETNX {t}c 4 {t}a 5"), "0");
        assert_eq!(client.ask("MGET {t}a {t}b {t}c"), "[1 3 nil]");
        let too_long = format!("{{t}}{}", "k".repeat(70_000));
        assert!(
            client
                .ask_words(["MSET", "{t}a", "6", &too_long, "7"])
                .starts_with('-')
        );
        assert_eq!(client.ask("RENAME {t}a {t}c"), "OK");
        assert_eq!(client.ask("RPUSH {t}list x y"), "2");
        assert!(
            client
                .ask("LMOVE {t}list {t}b LEFT LEFT")
                .starts_with("-WRONGTYPE")
        );
        assert_eq!(client.ask("LMOVE {t}list {t}other LEFT LEFT"), "x");
        assert_eq!(client.ask("MGET {t}a {t}c"), "[nil 1]");
        assert_eq!(client.ask("DEL {t}a {t}b {t}c {t}list {t}other"), "4");
        assert_eq!(client.ask("KEYS *"), "[]");
    });
}

#[test]
fn a_transaction_sees_its_own_writes_and_goes_on_after_an_error() {
    through_every_node(|client| {
        let failing =
            r#"EVAL "redis.call('set', '{t}b', 9) redis.call('del', '{t}a') error('no')" 1 {t}a"#;
        let lines = [
            "SET {t}a 1",
            "ECHO between",
            "RENAME {t}a {t}b",
            "LPUSH {t}b x",
            "MSET {t}a 2 {t}c 3",
            failing,
            "MGET {t}a {t}b {t}c",
        ];
        let replies = client.transaction(&lines);
        assert!(
            replies.starts_with("[OK between OK -WRONGTYPE") && replies.ends_with(" [2 1 3]]"),
            "{replies}"
        );
        assert_eq!(client.ask("MGET {t}a {t}b {t}c"), "[2 1 3]");
    });
}

#[test]
fn watch_guards_other_keys() {
    through_every_node(|client| {
        assert_eq!(client.ask("WATCH {t}a {t}b"), "OK");
        assert_eq!(client.transaction(&["SET {t}c 1", "INCR {t}d"]), "[OK 1]");
        assert_eq!(client.ask("WATCH {t}a"), "OK");
        assert_eq!(client.ask("WATCH {t}b"), "OK");
        assert_eq!(client.ask("SET {t}b changed"), "OK");
        assert_eq!(client.transaction(&["INCR {t}d"]), "nil");
        assert_eq!(client.ask("GET {t}d"), "1");
        assert_eq!(client.ask("WATCH {t}a {u}a"), "OK");
        assert_eq!(client.ask("SET {u}a changed"), "OK");
        assert_eq!(client.transaction(&["INCR {t}d", "INCR {v}d"]), "nil");
    });
}

#[test]
fn a_watch_that_only_this_server_refuses_fails_its_transaction() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_BATCH_LIMIT", "2")]);
    let mut client = Client::of(&node);
    assert!(client.ask("WATCH a b c").starts_with("-ERR"));
    assert_eq!(
        client.transaction(&["INCR a"]),
        "-EXECABORT Transaction discarded because of: an earlier WATCH has failed"
    );
    assert_eq!(client.transaction(&["INCR a"]), "[1]");
}

#[test]
fn scripts_that_commit_together_draw_numbers_of_their_own() {
    let node = Node::start(&[LISTENS]);
    let draw =
        |key| format!("EVAL \"redis.call('incr', KEYS[1]) return math.random(600)\" 1 k{key}");
    let numbers = Client::of(&node).transaction(&Vec::from_iter((0..200).map(draw)));
    // About 170 of 200 fair draws differ, with a standard deviation of 4.
    let distinct = BTreeSet::from_iter(numbers.trim_matches(['[', ']']).split(' '));
    assert!(distinct.len() > 130, "{numbers}");
}

#[test]
fn a_script_reaches_keys_that_it_has_not_declared() {
    through_every_node(|client| {
        assert_eq!(
            client.ask("MSET {t}1 {t}2 {t}2 {t}3 {t}3 end other kept"),
            "OK"
        );
        let follow = "local key = KEYS[1] while key ~= 'end' do key = redis.call('getdel', key) end return redis.call('incr', KEYS[1] .. ':runs')";
        assert_eq!(eval(client, follow, &["{t}1"]), "1");
        assert_eq!(
            client.ask("MGET {t}1 {t}2 {t}3 {t}1:runs"),
            "[nil nil nil 1]"
        );
        let stray = "redis.call('incr', KEYS[2]) return redis.call('get', 'other')";
        assert_eq!(eval(client, stray, &["{t}1", "{t}2"]), "kept");
        assert_eq!(client.ask("GET {t}2"), "1");
        assert_eq!(
            eval(
                client,
                "return redis.call('del', '{t}1:runs', 'other')",
                &["{t}1"]
            ),
            "2"
        );
    });
}

#[test]
fn a_watching_transaction_with_too_many_keys_changes_nothing() {
    let node = Node::start(&[LISTENS, SLOTS]);
    let mut client = Client::of(&node);
    let sets = |count| Vec::from_iter((0..count).map(|number| format!("SET {{t}}{number} v")));
    assert_eq!(client.ask("WATCH {t}0"), "OK");
    assert!(
        client
            .transaction(&sets(10_001))
            .contains("at most 10000 keys; nothing was changed")
    );
    assert_eq!(client.ask("DBSIZE"), "0");
    assert_eq!(client.ask("WATCH {t}0"), "OK");
    assert!(!client.transaction(&sets(10_000)).contains('-'));
    assert_eq!(client.ask("DBSIZE"), "10000");
}

/// The owners of the keys finish or drop what the node has begun.
#[test]
fn a_killed_node_loses_no_renamed_key() {
    let mut cluster = Cluster::start(3, &[LISTENS]);
    let mut other = Client::of(cluster.node(1));
    let mut movers = Vec::from_iter((0..20).map(|_| Client::of(cluster.node(0))));
    for (number, mover) in movers.iter_mut().enumerate() {
        assert_eq!(other.ask(&format!("SET a{number} session")), "OK");
        let there_and_back =
            format!("RENAME a{number} b{number}\r\nRENAME b{number} a{number}\r\n");
        mover.send(there_and_back.repeat(100));
    }
    assert_eq!(movers[19].reply(), "OK");
    cluster.kill(0);
    for number in 0..movers.len() {
        let names = other.transaction(&[format!("GET a{number}"), format!("GET b{number}")]);
        assert!(
            ["[session nil]", "[nil session]"].contains(&&*names),
            "{names}"
        );
    }
}

#[test]
fn two_counters_of_many_clients_never_differ() {
    let cluster = Cluster::start(5, &[LISTENS, PATIENT, WAITS]);
    thread::scope(|scope| {
        for number in 0..10 {
            let mut client = Client::of(cluster.node(number % 5));
            scope.spawn(move || {
                for _ in 0..15 {
                    assert_eq!(eval(&mut client, COUNT_BOTH, &["{t}a", "{t}b"]), "0");
                    let both = client.transaction(&["GET {t}a", "GET {t}b"]);
                    let (a, b) = both[1..both.len() - 1].split_once(' ').unwrap();
                    assert_eq!(a, b);
                    assert!(
                        client.ask("INCRBY {t}a 0").parse::<usize>().unwrap() >= a.parse().unwrap()
                    );
                }
            });
        }
    });
    assert_eq!(
        Client::of(cluster.node(0)).ask("MGET {t}a {t}b"),
        "[150 150]"
    );
}

#[test]
fn mget_on_one_hash_tag_sees_no_half_of_a_write() {
    for (count, placement) in [(5, "hash"), (3, "slots"), (5, "slots")] {
        let placement = ("HYPERCACHE_PLACEMENT", placement);
        let cluster = Cluster::start(count, &[LISTENS, PATIENT, WAITS, placement]);
        let mut writer = Client::of(cluster.node(0));
        assert_eq!(writer.ask("MSET {t}a 0 {t}b 0 {t}c 0 {t}here x"), "OK");
        let has_ended = AtomicBool::new(false);
        thread::scope(|scope| {
            for number in 0..count {
                let (mut reader, has_ended) = (Client::of(cluster.node(number)), &has_ended);
                scope.spawn(move || {
                    while !has_ended.load(Relaxed) {
                        let values = reader.ask("MGET {t}a {t}b {t}c");
                        let first = values[1..].split(' ').next().unwrap();
                        assert_eq!(values, format!("[{first} {first} {first}]"));
                        let moved = reader.ask("MGET {t}here {t}there");
                        assert!(moved == "[x nil]" || moved == "[nil x]", "{moved}");
                    }
                });
            }
            let writes = (1..=40).flat_map(|n| {
                let (from, to) = [("there", "here"), ("here", "there")][n % 2];
                [
                    format!("MSET {{t}}a {n} {{t}}b {n} {{t}}c {n}"),
                    format!("RENAME {{t}}{from} {{t}}{to}"),
                ]
            });
            let replies = Vec::from_iter(writes.map(|it| writer.ask(&it)));
            has_ended.store(true, Relaxed);
            assert!(replies.iter().all(|it| it == "OK"), "{replies:?}");
        });
    }
}

#[test]
fn mget_has_whole_values_of_any_size_beside_a_busy_counter() {
    let cluster = Cluster::start(3, &[LISTENS, PATIENT, WAITS]);
    let (mut reader, has_ended) = (Client::of(cluster.node(0)), AtomicBool::new(false));
    let values = [1, 3_000, 9_000, 16_384, 100_000].map(|bytes| "v".repeat(bytes));
    for (key, value) in values.iter().enumerate() {
        assert_eq!(reader.ask_words(["SET", &key.to_string(), value]), "OK");
    }
    thread::scope(|scope| {
        let _stop = StopOnDrop(&has_ended);
        for counter in ["a", "b", "c", "d"] {
            let (mut writer, has_ended) = (Client::of(cluster.node(1)), &has_ended);
            scope.spawn(move || {
                while !has_ended.load(Relaxed) {
                    writer
                        .ask(&format!("INCR {counter}"))
                        .parse::<u64>()
                        .unwrap();
                }
            });
        }
        for counters in ["a", "b", "c", "d", "a b c d"].repeat(10) {
            let reply = reader.ask(&format!("MGET 0 1 2 3 4 {counters}"));
            assert!(
                reply.starts_with(&format!("[{} ", values.join(" "))),
                "{reply:.200}"
            );
        }
    });
}

#[test]
fn a_refused_pair_leaves_the_other_keys_alone() {
    through_every_node(|client| {
        let too_long = format!("{{t}}{}", "k".repeat(2_000));
        for command in ["MSET", "MSETNX"] {
            let replies =
                client.transaction(&[&format!("{command} {{t}}a 1 {too_long} 2"), "GET {t}a"]);
            assert!(
                replies.starts_with("[-ERR") && replies.ends_with(" nil]"),
                "{replies}"
            );
        }
    });
}

#[test]
fn a_key_can_be_named_after_the_time() {
    through_every_node(|client| {
        let log =
            "local now = redis.call('time') return redis.call('incr', KEYS[1] .. now[1] .. now[2])";
        assert_eq!(eval(client, log, &["{t}log"]), "1");
        let twice = format!(r#"EVAL "redis.call('incr', KEYS[1]) {log}" 1 {{t}}log"#);
        assert_eq!(client.transaction(&[&twice, &twice]), "[1 1]");
    });
}

#[test]
fn a_script_in_a_transaction_still_deletes_keys_of_other_slots() {
    through_every_node(|client| {
        assert_eq!(client.ask("SET other 1"), "OK");
        let delete = r#"EVAL "return redis.call('del', 'other')" 1 {t}b"#;
        assert_eq!(
            client.transaction(&["INCR {t}a", delete, "INCR {t}c"]),
            "[1 1 1]"
        );
        assert_eq!(client.transaction(&[delete, "PING"]), "[0 PONG]");
    });
}

#[test]
fn many_clients_derive_keys_from_one_counter() {
    let cluster = Cluster::start(3, &[LISTENS, SLOTS, PATIENT, WAITS]);
    let add =
        r#"EVAL "return redis.call('incr', '{t}job' .. redis.call('incr', KEYS[1]))" 1 {t}id"#;
    let mut clients = Vec::from_iter((0..200).map(|_| Client::of(cluster.node(0))));
    clients
        .iter_mut()
        .for_each(|client| client.send(format!("{add}\r\n")));
    clients
        .iter_mut()
        .for_each(|client| assert_eq!(client.reply(), "1"));
    assert_eq!(clients[0].ask("GET {t}id"), "200");
}

#[test]
fn a_transaction_reads_more_than_a_core_can_fetch() {
    let cluster = Cluster::start(4, &[LISTENS, SLOTS, WAITS]);
    let owners = cluster.owners("{t}0");
    let outsider = (0..4).find(|node| !owners.contains(node)).unwrap();
    let mut client = Client::of(cluster.node(outsider));
    for number in 0..10 {
        assert_eq!(
            client.ask_words(["SET", &format!("{{t}}{number}"), &"v".repeat(3_500_000)]),
            "OK"
        );
    }
    let lengths = Vec::from_iter((0..10).map(|number| format!("STRLEN {{t}}{number}")));
    assert_eq!(
        client.transaction(&lengths),
        format!("[{}]", ["3500000"; 10].join(" "))
    );
}
