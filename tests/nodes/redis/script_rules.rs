//! A script has the same rules in each way of running, and on both sides of each threshold.

use std::thread;

use super::client::{Client, LISTENS};
use super::scripts::eval;
use super::scripts_that_clean_up::{PATIENT, fill};
use crate::support::cluster::Cluster;
use crate::support::node::Node;

const SLOTS: (&str, &str) = ("HYPERCACHE_PLACEMENT", "slots");

/// Stores so many keys, and the set `{t}` of their names.
fn fill_indexed(client: &mut Client, prefix: &str, count: usize) {
    fill(client, prefix, count);
    let names = (0..count).map(|key| format!("{prefix}{key}"));
    let added = client.ask_words(["SADD", "{t}"].map(String::from).into_iter().chain(names));
    assert_eq!(added, count.to_string());
}

#[test]
fn commands_follow_their_bare_rules() {
    let node = Node::start(&[LISTENS, SLOTS, PATIENT, ("HYPERCACHE_VALUE_LIMIT", "1000")]);
    let client = &mut Client::of(&node);
    for start in ["", "redis.call('scan', 0)"] {
        let script = format!(
            "{start} redis.pcall('mset', KEYS[1], 1, KEYS[2], ('x'):rep(1001)) return redis.call('mget', KEYS[1], KEYS[2])"
        );
        assert_eq!(eval(client, &script, &["{t}a", "{t}b"]), "[nil nil]");
    }
    assert_eq!(
        client.transaction(&["EXISTS m", "MSETNX m 1 m 2", "GET m"]),
        "[0 1 2]"
    );
}

#[test]
fn a_sweep_keeps_its_hash_tag_at_every_size() {
    let node = Node::start(&[LISTENS, SLOTS, PATIENT]);
    let client = &mut Client::of(&node);
    let sweep = "return redis.call('incrby', '{t}sum', redis.call('del', KEYS[1], unpack(redis.call('smembers', KEYS[1]))))";
    for count in [5_001, 9_998, 9_999, 10_000] {
        fill_indexed(client, "{t}", count);
        assert_eq!(eval(client, sweep, &["{t}"]), (count + 1).to_string());
        assert_eq!(client.ask("DEL {t}sum"), "1");
        assert_eq!(client.ask("DBSIZE"), "0");
    }
}

#[test]
fn each_run_pops_the_same_members() {
    for prefix in ["{t}", "page"] {
        let node = Node::start(&[LISTENS, SLOTS, PATIENT]);
        let client = &mut Client::of(&node);
        fill_indexed(client, prefix, 20_000);
        let script = "return redis.call('del', unpack(redis.call('spop', KEYS[1], 1000)))";
        assert_eq!(eval(client, script, &["{t}"]), "1000");
        assert_eq!(client.ask("DBSIZE"), "19001");
    }
}

#[test]
fn hundreds_of_derived_keys_are_found() {
    let node = Node::start(&[LISTENS, SLOTS, PATIENT]);
    let client = &mut Client::of(&node);
    fill_indexed(client, "{t}", 200);
    let sum = "local sum = 0 for _, key in ipairs(redis.call('smembers', KEYS[1])) do sum = sum + redis.call('get', key) end return sum";
    assert_eq!(eval(client, sum, &["{t}"]), "19900");
    let count = |key| format!(r#"EVAL "return redis.call('incr', KEYS[1] .. ':n')" 1 {{t}}{key}"#);
    assert_eq!(
        client.transaction(&Vec::from_iter((0..200).map(count))),
        format!("[{}]", ["1"; 200].join(" "))
    );
}

#[test]
fn a_flush_trims_an_index_that_it_has_not_read() {
    for placement in ["hash", "slots"] {
        let node = Node::start(&[LISTENS, PATIENT, ("HYPERCACHE_PLACEMENT", placement)]);
        let client = &mut Client::of(&node);
        for start in ["", "redis.call('scan', 0)"] {
            fill_indexed(client, "page", 100);
            let flush = format!(
                "{start} local sum = 0 for n = 0, 149 do redis.call('del', 'page' .. n) sum = sum + redis.call('srem', '{{t}}', 'page' .. n) end return sum"
            );
            assert_eq!(eval(client, &flush, &["page0"]), "100");
            assert_eq!(client.ask("DBSIZE"), "0");
        }
    }
}

#[test]
fn one_of_several_clients_adds_a_member_first() {
    let cluster = Cluster::start(4, &[LISTENS, PATIENT]);
    let count = "redis.call('hincrby', KEYS[1], 'all', 1) if redis.call('sadd', KEYS[2], KEYS[1]) == 1 then redis.call('hincrby', KEYS[1], 'first', 1) end";
    thread::scope(|scope| {
        for mut client in (0..4).map(|node| Client::of(cluster.node(node))) {
            scope.spawn(move || {
                for key in 0..30 {
                    assert_eq!(
                        eval(&mut client, count, &[&format!("metric{key}"), "index"]),
                        "nil"
                    );
                }
            });
        }
    });
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask("SCARD index"), "30");
    for key in 0..30 {
        assert_eq!(client.ask(&format!("HMGET metric{key} all first")), "[4 1]");
    }
}

#[test]
fn an_index_update_that_fails_changes_nothing() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let client = &mut Client::of(&node);
    assert_eq!(client.ask("SET text 1"), "OK");
    for (rest, code) in [
        ("redis.call('zadd', 'b', 'no score', 'x')", "-ERR"),
        ("redis.call('sadd', 'text', 'x')", "-WRONGTYPE"),
    ] {
        let script = format!("redis.call('set', KEYS[1], 1) {rest}");
        let reply = eval(client, &script, &["a"]);
        assert!(reply.starts_with(code), "{rest}: {reply}");
        assert_eq!(client.ask("DBSIZE"), "1", "{rest}");
    }
}

#[test]
fn a_key_that_transactions_read_stays_in_a_full_cache() {
    let cluster = Cluster::start(3, &[LISTENS, SLOTS, ("HYPERCACHE_MEMORY_LIMIT", "16MiB")]);
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask("SET {t}hot 1"), "OK");
    for key in 0..400 {
        assert_eq!(
            client.transaction(&["GET {t}hot", "GET {t}none"]),
            "[1 nil]"
        );
        assert_eq!(
            client.ask_words(["SET", &key.to_string(), &"v".repeat(100_000)]),
            "OK"
        );
    }
}

#[test]
fn a_transaction_cannot_exceed_its_quota() {
    let cluster = Cluster::start(
        3,
        &[LISTENS, SLOTS, ("HYPERCACHE_NAMESPACE_QUOTA", "0=1MiB")],
    );
    let mut client = Client::of(cluster.node(0));
    let mut mset = |count| {
        let pairs = (0..count).flat_map(|key| [format!("{{t}}{key}"), "v".repeat(100_000)]);
        client.ask_words(["MSET".to_owned()].into_iter().chain(pairs))
    };
    assert_eq!(mset(2), "OK");
    assert!(mset(12).contains("too large"));
    assert_eq!(client.ask("DBSIZE"), "2");
}

#[test]
fn a_collection_above_a_lowered_limit_shrinks() {
    let mut cluster = Cluster::prepare(4, &[LISTENS, SLOTS, PATIENT]);
    (0..3).for_each(|node| cluster.launch(node));
    cluster.launch_with(3, &[("HYPERCACHE_COLLECTION_LIMIT", "1000")]);
    cluster.settle();
    let mut lowered = Client::of(cluster.node(3));
    for (key, count) in (0..12).zip([500, 9_000].into_iter().cycle()) {
        let add = ["SADD".to_owned(), key.to_string()];
        Client::of(cluster.node(0))
            .ask_words(add.into_iter().chain((0..count).map(|it| it.to_string())));
        assert!(
            lowered
                .ask(&format!("SADD {key} new"))
                .contains("COLLECTION_LIMIT")
        );
        assert_eq!(lowered.ask(&format!("SREM {key} 1")), "1");
        assert_eq!(
            lowered.transaction(&[format!("SREM {key} 2"), format!("EXPIRE {key} 100")]),
            "[1 1]"
        );
        assert_eq!(
            lowered.ask(&format!("SCARD {key}")),
            (count - 2).to_string()
        );
    }
}

#[test]
fn moves_carry_nothing_past_an_invalidation() {
    let cluster = Cluster::start(4, &[LISTENS]);
    let mut client = Client::of(cluster.node(0));
    for (round, command) in (0..30).zip(["RENAME", "RPOPLPUSH"].into_iter().cycle()) {
        assert_eq!(client.ask("RPUSH a old"), "1");
        let mut mover = Client::of(cluster.node(round % 4));
        mover.send(format!("{command} a b\r\n{command} b a\r\n").repeat(20));
        let answer = cluster
            .connect(1)
            .post("/v1/invalidate", r#"{"namespace": "0"}"#);
        assert_eq!(answer.json()["everywhere"], true);
        for reply in (0..40).map(|_| mover.reply()) {
            assert!(
                ["OK", "old", "nil", "no such key"]
                    .iter()
                    .any(|it| reply.ends_with(it)),
                "{reply}"
            );
        }
        assert_eq!(client.ask("DEL a b"), "0", "{command}");
    }
}
