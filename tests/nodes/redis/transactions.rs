//! MULTI and EXEC while other clients, and time, go on.

use std::net::Shutdown;

use hypercache_perf::in_parallel;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::client::{Client, LISTENS, PER_KEY, cluster, request};
use crate::support::cluster::until;
use crate::support::node::Node;

#[test]
fn a_counter_that_expires_during_its_transaction_keeps_its_ttl() {
    let cluster = cluster();
    let mut client = Client::of(cluster.node(0));
    for _ in 0..200 {
        let lines = ["SET limit 0 PX 1 NX", "INCR limit", "PTTL limit"];
        let reply = client.transaction(&lines);
        assert!(reply.ends_with(" 1]") || reply.ends_with(" 0]"), "{reply}");
    }
}

#[test]
fn a_value_that_is_read_and_deleted_goes_to_one_client() {
    let cluster = cluster();
    let mut clients = [0, 2].map(|node| Client::of(cluster.node(node)));
    for round in 0..50 {
        let (a, b) = (format!("a{round}"), format!("b{round}"));
        assert_eq!(clients[0].ask(&format!("MSET {a} first {b} second")), "OK");
        for client in &mut clients {
            // The commands on one key need not follow each other.
            client.queue(&[
                format!("GET {a}"),
                format!("MGET {b}"),
                "PING".into(),
                format!("DEL {a} {b}"),
            ]);
        }
        clients
            .iter_mut()
            .for_each(|client| client.send("EXEC\r\n"));
        let replies = clients.each_mut().map(Client::reply).concat();
        let given = ["first", "second"].map(|value| replies.matches(value).count());
        assert_eq!(given, [1, 1], "{replies}");
    }
}

#[test]
fn rivals_that_watch_two_keys_lose_no_update() {
    let cluster = cluster();
    assert_eq!(Client::of(cluster.node(0)).ask("MSET a 0 b 0"), "OK");
    in_parallel(0..6, |number| {
        let (mut client, mut commits) = (Client::of(cluster.node(number % 3)), 0);
        while commits < 10 {
            assert_eq!(client.ask("WATCH a b"), "OK");
            let next = client.ask("GET a").parse::<u32>().unwrap() + 1;
            let reply = client.transaction(&[format!("SET a {next}"), format!("SET b {next}")]);
            assert!(reply == "[OK OK]" || reply == "nil", "{reply}");
            commits += usize::from(reply != "nil");
        }
        Ok(())
    })
    .unwrap();
    assert_eq!(Client::of(cluster.node(1)).ask("MGET a b"), "[60 60]");
}

#[test]
fn time_stands_still_in_a_transaction_and_in_a_script() {
    let cluster = cluster();
    let mut client = Client::of(cluster.node(0));
    let mut lines = vec!["SET k v PX 1".to_owned()];
    lines.extend((0..300).map(|key| format!("INCR other{key}")));
    lines.extend(["PTTL k".to_owned(), "GET k".to_owned()]);
    assert!(client.transaction(&lines).ends_with(" 1 v]"));

    let script = "redis.call('set', KEYS[1], 'v', 'PX', 1) \
                  for i = 1, 200 do redis.call('get', KEYS[1]) end \
                  return redis.call('pttl', KEYS[1])";
    assert_eq!(client.ask(&format!("EVAL \"{script}\" 1 k")), "1");
}

#[test]
fn exec_runs_to_its_end_when_the_client_has_gone() {
    let cluster = cluster();
    let keys: Vec<String> = (0..1000).map(|key| format!("row{key}")).collect();
    let mut client = Client::of(cluster.node(0));
    let mut lines: Vec<String> = keys.iter().map(|key| format!("SET {key} 1")).collect();
    lines.push("GETSET last 1".to_owned());
    client.queue(&lines);
    client.send("EXEC\r\n");
    client.0.stream.shutdown(Shutdown::Both).unwrap();
    drop(client);

    let mut reader = Client::of(cluster.node(0));
    let exists = request(
        ["EXISTS", "last"]
            .into_iter()
            .chain(keys.iter().map(String::as_str)),
    );
    until("all writes are applied", || {
        reader.send(&exists);
        reader.reply() == "1001"
    });
}

#[test]
fn commands_without_a_key_run_after_watch_unless_the_key_has_changed() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("WATCH a"), "OK");
    assert_eq!(client.transaction(&["PING"]), "[PONG]");

    assert_eq!(client.ask("WATCH a"), "OK");
    let lines = [
        "ECHO x",
        "INCR a",
        "UNWATCH",
        "EVAL 'return redis.call(\"incr\", KEYS[1])' 1 a",
    ];
    assert_eq!(client.transaction(&lines), "[x 1 OK 2]");

    assert_eq!(client.ask("WATCH a"), "OK");
    assert_eq!(Client::of(&node).ask("INCR a"), "3");
    assert_eq!(client.transaction(&["CLIENT SETNAME never"]), "nil");
    assert_eq!(client.ask("CLIENT GETNAME"), "nil");
}

#[test]
fn scripts_share_the_write_of_their_key_and_fail_alone() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let incr = "'return redis.call(\"incr\", KEYS[1])'";
    let hash = client.ask(&format!("SCRIPT LOAD {incr}"));
    let fails = "EVAL 'redis.call(\"incr\", KEYS[1]) return redis.call(\"lpop\", KEYS[1])' 1 n";
    let lines = ["SET n 5", &format!("EVALSHA {hash} 1 n"), fails, "GET n"];
    let reply = client.transaction(&lines);
    let is_refused = reply.starts_with("[OK 6 -WRONGTYPE ");
    assert!(is_refused && reply.ends_with(" 6]"), "{reply}");

    assert_eq!(client.ask("SCRIPT FLUSH"), "OK");
    let by_hash = format!("EVALSHA {hash} 1 n");
    let reply = client.transaction(&["GET n", &by_hash]);
    assert!(reply.starts_with("[6 -NOSCRIPT "), "{reply}");
    // Clients send the text once, and the SHA-1 from then on.
    let lines = ["GET n", &format!("EVAL {incr} 1 other"), &by_hash];
    assert_eq!(client.transaction(&lines), "[6 1 7]");
}

#[test]
fn a_transaction_with_more_work_than_one_write_takes_is_refused() {
    for multi in [("HYPERCACHE_MULTI", "atomic"), PER_KEY] {
        let node = Node::start(&[LISTENS, multi, ("HYPERCACHE_VALUE_LIMIT", "2000")]);
        let mut client = Client::of(&node);
        for command in ["INCR n", "GET n"] {
            let reply = client.transaction(&[command; 9000]);
            let refusal = "nothing was changed; send smaller transactions, or a pipeline";
            assert_eq!(reply.matches(refusal).count(), 9000, "{command}");
        }
        assert_eq!(client.ask("GET n"), "nil");
    }
}

#[test]
fn per_key_sends_only_a_batch_as_a_pipeline() {
    let node = Node::start(&[LISTENS, PER_KEY]);
    let mut client = Client::of(&node);
    let mut pipelines = 0;
    for (lines, reply, is_batch) in [
        (&["INCR a", "INCR b", "GET c"][..], "[1 1 nil]", true),
        (&["SET a 5", "EXPIRE a 99", "DEL b c"], "[OK 1 1]", true),
        (&["INCR a", "GET a"], "[6 6]", false),
        (&["GET a", "DEL a", "INCR b"], "[6 1 1]", false),
        (&["INCR a", "EVAL 'return 7' 1 b"], "[1 7]", false),
    ] {
        assert_eq!(client.transaction(lines), reply);
        pipelines += u64::from(is_batch);
        let counted = node.metric("redis_split_transactions_total");
        assert_eq!(counted, pipelines, "{lines:?}");
    }
}

#[test]
fn a_key_that_cannot_exist_may_be_named_twice() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let reply = client.transaction(&["SET '' 1", "SET '' 2"]);
    assert_eq!(reply.matches("-ERR").count(), 2, "{reply}");
    let reply = client.transaction(&["GET ''", "DEL ''", "EXISTS ''"]);
    assert_eq!(reply, "[nil 0 0]");
}

#[test]
fn a_set_is_rebuilt_with_twenty_thousand_commands_in_one_write() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let adds = (0..20_000).map(|member| format!("SADD allowed {member}"));
    let lines = Vec::from_iter(["DEL allowed".to_owned()].into_iter().chain(adds));
    assert!(!client.transaction(&lines).contains('-'));
    assert_eq!(client.ask("SCARD allowed"), "20000");
    assert_eq!(node.metric("redis_split_transactions_total"), 0);
}

#[test]
fn only_per_key_a_transaction_returns_more_than_the_node_may_buffer() {
    let limits = [
        ("HYPERCACHE_BUFFER_LIMIT", "4MiB"),
        ("HYPERCACHE_BODY_LIMIT", "1MiB"),
    ];
    let value = "x".repeat(200_000);
    let read_and_delete = |env: &[(&str, &str)]| {
        let node = Node::start(&[env, &limits].concat());
        let (mut client, mut lines) = (Client::of(&node), Vec::new());
        for key in (0..60).map(|key| format!("k{key}")) {
            client.send(request(["SET", &key, &value]));
            assert_eq!(client.reply(), "OK");
            lines.push(format!("GETDEL {key}"));
        }
        let reply = client.transaction(&lines).replace(&value, "value");
        (reply, client.ask("DBSIZE"))
    };
    let whole = format!("[{}]", ["value"; 60].join(" "));
    assert_eq!(read_and_delete(&[LISTENS, PER_KEY]), (whole, "0".into()));
    let (reply, left) = read_and_delete(&[LISTENS]);
    assert_eq!(
        reply.matches("raise HYPERCACHE_BUFFER_LIMIT").count(),
        60,
        "{reply}"
    );
    assert_eq!(left, "60");
}

#[test]
fn a_transaction_replies_and_leaves_what_its_commands_do_one_by_one() {
    let node = Node::start(&[LISTENS]);
    let line = "(GET|DEL|INCR|EXISTS|GETDEL|STRLEN|PERSIST|TYPE) [abc]\
                |(SET|APPEND|SETNX|GETSET|DELIFEQ) [abc] [12x]|SET [abc] 1 (NX|XX|GET)\
                |(MGET|DEL|EXISTS)( [abc]){1,3}|MSET( [abc] [12]){1,3}|EXPIRE [abc] (-1|1000)\
                |EVAL 'return redis\\.call\\(\"incr\", KEYS\\[1\\]\\)' 1 [abc]|PING|KEYS \\*";
    let lines = proptest::collection::vec(line, 1..12);
    let config = Config {
        cases: 200,
        failure_persistence: None,
        ..Config::default()
    };
    let result = TestRunner::new(config).run(&lines, |mut lines| {
        let mut client = Client::of(&node);
        client.ask("DEL a b c");
        let alone: Vec<String> = lines.iter().map(|line| client.ask(line)).collect();
        let left = client.ask("MGET a b c");
        lines.insert(0, "DEL a b c".to_owned());
        let together = client.transaction(&lines);
        prop_assert_eq!(&together[3..], format!("{}]", alone.join(" ")));
        prop_assert_eq!(client.ask("MGET a b c"), left);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_list_rebuilt_by_two_clients_is_one_writers() {
    let cluster = cluster();
    let mut clients = [0, 1].map(|node| Client::of(cluster.node(node)));
    let mut reader = Client::of(cluster.node(2));
    let rows = ["a", "b"].map(|letter| letter.repeat(100));
    for _ in 0..3 {
        for (client, row) in clients.iter_mut().zip(&rows) {
            let mut lines = vec![format!("RPUSH rows {row}"); 1000];
            lines.insert(0, "DEL rows".into());
            client.queue(&lines);
        }
        clients
            .iter_mut()
            .for_each(|client| client.send("EXEC\r\n"));
        let length = reader.ask("LLEN rows");
        assert!(matches!(&*length, "0" | "1000"), "{length}");
        for client in &mut clients {
            let reply = client.reply();
            assert!(reply.ends_with(" 999 1000]"), "{reply:.200}");
        }
        // A write, so that it sees the last one.
        let removed = reader.ask(&format!("LREM rows 0 {}", rows[0]));
        let left = reader.ask(&format!("LREM rows 0 {}", rows[1]));
        assert!(
            matches!([&*removed, &*left], ["1000", "0"] | ["0", "1000"]),
            "{removed}, {left}"
        );
    }
}

/// It is put off for the pipeline's waypoints. If its core is not told that they have passed, it waits for the peer timeout.
#[test]
fn a_watched_transaction_goes_on_after_a_pipeline_on_its_keys() {
    let settings = [
        LISTENS,
        ("HYPERCACHE_CORES", "2"),
        ("HYPERCACHE_PEER_TIMEOUT", "10m"),
    ];
    let cluster = crate::support::cluster::Cluster::start(3, &settings);
    let mut clients = [0, 1, 2].map(|node| Client::of(cluster.node(node)));
    for round in 0..150 {
        let client = &mut clients[round % 3];
        let named = |line: &str| line.replace('#', &round.to_string());
        client.send(named("SET a# 1\r\nDEL a#\r\nRPUSH b# 1\r\n"));
        assert_eq!([(); 3].map(|()| client.reply()), ["OK", "1", "1"]);
        assert_eq!(client.ask(&named("WATCH a# b#")), "OK");
        let lines = ["SET a# 2", "EXISTS b#"].map(named);
        assert_eq!(client.transaction(&lines), "[OK 1]");
    }
}
