//! Scripts on keys of several partitions.

use std::thread;

use super::client::{Client, LISTENS};
use super::scripts::eval;
use super::scripts_that_clean_up::{PATIENT, fill};
use crate::support::cluster::Cluster;
use crate::support::files::Folder;
use crate::support::node::Node;

const COUNT_BOTH: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";

/// The replies to `work`, which two clients on each of three nodes do again and again.
fn replies_to(
    cluster: &Cluster,
    work: impl Fn(&mut Client, usize) -> String + Sync,
) -> Vec<String> {
    let work = &work;
    thread::scope(|scope| {
        let clients = [0, 1, 2, 3, 4, 5].map(|number| {
            let mut client = Client::of(cluster.node(number % 3));
            scope.spawn(move || {
                (0..20)
                    .map(|_| work(&mut client, number))
                    .collect::<Vec<_>>()
            })
        });
        clients
            .into_iter()
            .flat_map(|client| client.join().unwrap())
            .collect()
    })
}

fn count_of(cluster: &Cluster, key: &str) -> usize {
    let count = Client::of(cluster.node(0)).ask(&format!("INCRBY {key} 0"));
    count.parse().unwrap()
}

#[test]
fn a_script_that_fails_writes_none_of_its_keys() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for end in [
        "error('no')",
        "while true do end",
        "redis.call('incr', 'c') error('no')",
    ] {
        let script = format!("redis.call('mset', KEYS[1], 1, KEYS[2], 2) {end}");
        assert!(eval(&mut client, &script, &["a", "b"]).starts_with("-ERR "));
        assert_eq!(client.ask("MGET a b c"), "[nil nil nil]");
    }
}

#[test]
fn a_busy_counter_that_reads_a_second_key_counts_every_request_once() {
    let cluster = Cluster::start(3, &[LISTENS]);
    assert_eq!(Client::of(cluster.node(0)).ask("SET previous 1000"), "OK");
    let script = "return redis.call('get', KEYS[1]) + redis.call('incr', KEYS[2])";
    let mut replies = replies_to(&cluster, |client, _| {
        eval(client, script, &["previous", "current"])
    });
    replies.sort();
    assert_eq!(
        replies,
        (1001..=1120).map(|sum| sum.to_string()).collect::<Vec<_>>()
    );
}

#[test]
fn a_script_commits_whole_beside_writers_of_its_second_key() {
    let cluster = Cluster::start(3, &[LISTENS]);
    let replies = replies_to(&cluster, |client, number| match number % 2 {
        0 => eval(client, COUNT_BOTH, &["first", "second"]),
        _ => client.ask("INCR second"),
    });
    let mut counts = Vec::from_iter(replies.iter().map(|it| it.parse::<usize>().expect(it)));
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=120));
    assert_eq!(count_of(&cluster, "first"), 60);
}

#[test]
fn undeclared_keys_are_read_and_written() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let mut client = Client::of(&node);
    fill(&mut client, "n:", 500);
    let sum = "local sum = 0
        for i = 0, 499 do sum = sum + (redis.call('get', 'n:' .. i) or 0) end
        redis.call('set', 'sum', sum)
        redis.call('del', 'n:7', 'gone')
        redis.call('rename', 'n:8', 'gone')
        return redis.call('mget', 'sum', 'n:7')";
    assert_eq!(eval(&mut client, sum, &[]), "[124750 nil]");
    assert_eq!(client.ask("MGET sum n:7 n:8 gone"), "[124750 nil nil 8]");
}

#[test]
fn a_run_on_guessed_keys_changes_and_publishes_nothing() {
    let node = Node::start(&[LISTENS]);
    let [mut client, mut subscriber] = [(); 2].map(|()| Client::of(&node));
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "[subscribe news 1]");
    assert_eq!(client.ask("MSET guard 1 a 1"), "OK");
    let script = "if not redis.call('get', 'guard') or redis.call('del', 'none') == 1 then
            redis.call('del', 'a') redis.call('set', 'b', 1) redis.call('publish', 'news', 'wrong')
            redis.call('keys', '*')
        end
        redis.call('publish', 'news', 'right')";
    assert_eq!(eval(&mut client, script, &[]), "nil");
    assert_eq!(client.ask("MGET a b"), "[1 nil]");
    assert_eq!(subscriber.reply(), "[message news right]");
}

#[test]
fn a_script_follows_many_links_and_stores_many_keys() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let mut client = Client::of(&node);
    for link in 0..70 {
        assert_eq!(client.ask(&format!("SET link{link}x {}", link + 1)), "OK");
    }
    let follow = |links| {
        let step = "at = redis.call('get', 'link' .. at .. 'x')";
        format!("local at = 0 for _ = 1, {links} do {step} end return at")
    };
    assert_eq!(eval(&mut client, &follow(60), &[]), "60");

    let store = |keys| format!("for i = 1, {keys} do redis.call('set', 'k' .. i, 1) end");
    for keys in [5_000, 10_001] {
        assert_eq!(eval(&mut client, &store(keys), &[]), "nil");
        assert_eq!(client.ask("DBSIZE"), (70 + keys).to_string());
    }
}

#[test]
fn many_clients_add_their_keys_to_one_tag() {
    let cluster = Cluster::start(3, &[LISTENS]);
    let script = "local page = KEYS[1] .. redis.call('incr', KEYS[1])
        redis.call('sadd', 'tag', page)
        return page";
    let replies = replies_to(&cluster, |client, number| {
        eval(client, script, &[&format!("page:{number}:")])
    });
    assert!(
        replies.iter().all(|it| it.starts_with("page:")),
        "{replies:?}"
    );
    assert_eq!(Client::of(cluster.node(0)).ask("SCARD tag"), "120");
}

#[test]
fn in_a_transaction_it_runs_between_the_commands_around_it() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let script = format!("EVAL \"{COUNT_BOTH}\" 2 a b");
    let lines = ["SET a 1", "SET b 10", &script, "INCR a", "INCR b"];
    assert_eq!(client.transaction(&lines), "[OK OK 11 3 12]");

    assert_eq!(client.ask("WATCH a"), "OK");
    assert_eq!(
        client.transaction(&[&script, "EVAL 'return 1' 0", "GET a"]),
        "[13 1 4]"
    );
}

#[test]
fn every_key_is_authorized() {
    let folder = Folder::new();
    let policy = "tokens: [{id: cart, token: cart, scopes: ['read:0/cart:', 'read:0/price:', 'write:0/cart:']}]";
    let policy = folder.file("policy.yaml", policy);
    let node = Node::start(&[LISTENS, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("AUTH cart"), "OK");
    for keys in [
        ["cart:1", "price:1"],
        ["price:1", "cart:1"],
        ["cart:1", "other"],
    ] {
        let reply = eval(&mut client, COUNT_BOTH, &keys);
        assert!(reply.starts_with("-NOPERM "), "{keys:?}: {reply}");
    }
    assert_eq!(eval(&mut client, COUNT_BOTH, &["cart:1", "cart:2"]), "1");
    let read = "EVAL_RO \"return redis.call('mget', unpack(KEYS))\" 2 cart:1";
    assert_eq!(client.ask(&format!("{read} price:1")), "[1 nil]");
    assert!(client.ask(&format!("{read} other")).starts_with("-NOPERM "));
    assert_eq!(client.ask("EVAL 'return ARGV[1]' 0 other"), "other");
}
