//! A MULTI or an MSET that is too large for one record commits in parts, and is still atomic.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use hypercache_perf::in_parallel;

use super::client::{Client, LISTENS, request};
use super::scripts_that_clean_up::PATIENT;
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::until;

/// Requests wait for every node, even on a busy machine.
const WAITS: (&str, &str) = ("HYPERCACHE_PEER_TIMEOUT", "1m");
/// Enough for several parts.
const KEYS: usize = 3_000;

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k{number}")).collect()
}

fn mset<'a>(keys: &'a [String], value: &'a str) -> Vec<&'a str> {
    let pairs = keys.iter().flat_map(|key| [key, value]);
    ["MSET"].into_iter().chain(pairs).collect()
}

/// The distinct values of the keys.
fn values(client: &mut Client, keys: &[String]) -> Vec<String> {
    let reply = client.ask_words(["MGET"].into_iter().chain(keys.iter().map(|it| &**it)));
    let mut values = Vec::from_iter(reply[1..reply.len() - 1].split(' ').map(String::from));
    values.sort();
    values.dedup();
    values
}

#[test]
fn the_replies_are_those_of_the_commands_one_by_one() {
    for placement in ["hash", "slots"] {
        let node = Node::start(&[LISTENS, PATIENT, ("HYPERCACHE_PLACEMENT", placement)]);
        let (mut client, keys) = (Client::of(&node), keys(12_000));
        let mut lines = Vec::from_iter(keys.iter().map(|key| format!("SET {key} 1")));
        lines.extend(
            [
                "MSET k1 a k2 b k1 c new d",
                "RENAME k1 k3",
                "ECHO between",
                "LPUSH k2 x",
                "PUBLISH news text",
                r#"EVAL "return redis.call('append', KEYS[2], redis.call('get', KEYS[1]))" 2 k3 k4"#,
                "DEL k5 k6 k5 absent",
                "EXISTS k4 k4 k5",
                "MGET k1 k2 k3 k4 k5 new",
            ]
            .map(String::from),
        );
        let together = client.transaction(&lines);
        assert_eq!(client.ask("DBSIZE"), "11998");
        let alone = Vec::from_iter(lines.iter().map(|line| client.ask(line)));
        assert_eq!(together, format!("[{}]", alone.join(" ")));
        assert_eq!(node.metric("redis_split_transactions_total"), 0);
    }
}

#[test]
fn parts_shrink_until_their_writes_fit() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_VALUE_LIMIT", "100000")]);
    let (mut client, keys) = (Client::of(&node), keys(60));
    let value = "x".repeat(50_000);
    for key in &keys {
        assert_eq!(client.ask_words(["SET", key, &value]), "OK");
    }
    // Few bytes of requests, whose replies are more work than one write takes.
    let lines = Vec::from_iter(keys.iter().map(|key| format!("GETSET {key} new")));
    let reply = client.transaction(&lines).replace(&value, "old");
    assert_eq!(reply, format!("[{}]", ["old"; 60].join(" ")));
    assert_eq!(values(&mut client, &keys), ["new"]);
}

#[test]
fn an_mset_with_one_value_that_is_too_large_changes_nothing() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_VALUE_LIMIT", "2000")]);
    let (mut client, keys, large) = (Client::of(&node), keys(KEYS), "x".repeat(2001));
    let reply = client.ask_words([mset(&keys, "v"), vec!["last", &large]].concat());
    assert!(reply.contains("at most 2000"), "{reply}");
    assert_eq!(client.ask("DBSIZE"), "0");
}

#[test]
fn a_value_that_is_too_large_fails_only_its_own_command() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_VALUE_LIMIT", "1MiB")]);
    let mut client = Client::of(&node);
    let large = "x".repeat(1_400_000);
    let requests = [
        &["MULTI"][..],
        &["SET", "a", "1"],
        &["SET", "b", &large],
        &["EXEC"],
    ];
    client.send(requests.map(request).concat());
    let [.., reply] = [(); 4].map(|()| client.reply());
    assert!(reply.starts_with("[OK -ERR 1400000 bytes"), "{reply}");
}

#[test]
fn time_stands_still_for_all_parts() {
    let node = Node::start(&[LISTENS]);
    let lines = keys(KEYS).into_iter();
    let lines = lines.flat_map(|key| [format!("SET {key} 1 EX 600"), format!("PEXPIRETIME {key}")]);
    let reply = Client::of(&node).transaction(&Vec::from_iter(lines));
    let first = reply.split(' ').nth(1).unwrap();
    assert_eq!(reply.matches(first).count(), KEYS);
}

#[test]
fn rival_transactions_do_not_mix_and_readers_see_none_in_part() {
    let cluster = Cluster::start(4, &[LISTENS, PATIENT, WAITS]);
    let (keys, has_ended) = (&keys(KEYS), AtomicBool::new(false));
    let mut reader = Client::of(cluster.node(3));
    thread::scope(|scope| {
        let writers = ["a", "b"].into_iter().zip(0..).map(|(value, node)| {
            let mut client = Client::of(cluster.node(node));
            scope.spawn(move || client.ask_words(mset(keys, value)))
        });
        let writers = Vec::from_iter(writers);
        scope.spawn(|| {
            let mut has_seen_any = false;
            for key in keys.iter().cycle().take_while(|_| !has_ended.load(Relaxed)) {
                let value = reader.ask_words(["GET", key]);
                has_seen_any |= value != "nil";
                assert!(!has_seen_any || value == "a" || value == "b", "{value}");
            }
        });
        let replies = Vec::from_iter(writers.into_iter().map(|it| it.join()));
        has_ended.store(true, Relaxed);
        replies
            .into_iter()
            .for_each(|it| assert_eq!(it.unwrap(), "OK"));
    });
    let left = values(&mut reader, keys);
    assert!(left == ["a"] || left == ["b"], "{left:?}");
}

#[test]
fn a_killed_node_leaves_no_part() {
    let mut cluster = Cluster::start(3, &[LISTENS, PATIENT, WAITS]);
    let (mut client, keys) = (Client::of(cluster.node(0)), keys(10 * KEYS));
    client.send(request(mset(&keys, "v")));
    until("a part is staged", || {
        cluster.node(0).metric("dist_conditional_attempts_total") > 0
    });
    cluster.kill(0);
    let left = values(&mut Client::of(cluster.node(1)), &keys);
    assert!(left == ["nil"] || left == ["v"], "{left:?}");
    let mut other = Client::of(cluster.node(2));
    assert_eq!(other.ask_words(mset(&keys[..KEYS], "w")), "OK");
}

#[test]
#[ignore = "slow"]
fn every_mset_of_a_burst_commits() {
    const CLIENTS: usize = 120;
    const KEYS_EACH: usize = 1_500;
    let cluster = Cluster::start(3, &[LISTENS]);
    let (keys, start) = (keys(CLIENTS * KEYS_EACH), Barrier::new(CLIENTS));
    let clients = (0..CLIENTS).map(|number| Client::of(cluster.node(number % 3)));
    let replies = in_parallel(clients.zip(keys.chunks(KEYS_EACH)), |(mut client, keys)| {
        start.wait();
        Ok(client.ask_words(mset(keys, "v")))
    });
    assert_eq!(replies.unwrap(), ["OK"; CLIENTS]);
}
