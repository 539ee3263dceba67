//! Scripts that use one key in place of their first, or replace a key without reading it.

use std::thread;

use super::client::{Client, LISTENS, request};
use super::scripts::eval;
use super::scripts_that_clean_up::PATIENT;
use crate::support::cluster::Cluster;
use crate::support::node::Node;

const TAKE: &str = "local key = KEYS[1]:match('%w+$') \
    if redis.call('hlen', key) > 0 then return 0 end \
    redis.call('hset', key, 'holder', 1) return redis.call('expire', key, 900)";
const FREE: &str = "local key = KEYS[1]:match('%w+$') \
    if redis.call('hdel', key, 'holder') == 0 then return 'not held' end \
    return redis.call('hlen', key)";
const UNLOCK: &str = "if redis.call('get', KEYS[1]) ~= 'me' then return 'not held' end \
    local existed = redis.call('del', KEYS[2]) \
    redis.call('lpush', KEYS[2], 1) redis.call('pexpire', KEYS[2], 900000) \
    redis.call('del', KEYS[1]) return existed";

#[test]
fn one_client_gets_a_lock_whose_key_its_script_derives() {
    for placement in ["hash", "slots"] {
        let cluster = Cluster::start(4, &[LISTENS, PATIENT, ("HYPERCACHE_PLACEMENT", placement)]);
        let mut clients = [0, 1, 2, 3].map(|node| Client::of(cluster.node(node)));
        for round in 0..8 {
            let mut replies = thread::scope(|scope| {
                let takers = clients.each_mut();
                let takers = takers.map(|it| scope.spawn(move || eval(it, TAKE, &["EX:file"])));
                takers.map(|taker| taker.join().unwrap())
            });
            replies.sort();
            assert_eq!(replies, ["0", "0", "0", "1"]);
            let freed = [(); 2].map(|()| eval(&mut clients[round % 4], FREE, &["EX:file"]));
            assert_eq!(freed, ["0", "not held"]);
        }
        // The next request of the connection does not overtake it.
        clients[0].send(
            [
                request(["EVAL", TAKE, "1", "EX:file"]),
                request(["HLEN", "file"]),
            ]
            .concat(),
        );
        assert_eq!([(); 2].map(|()| clients[0].reply()), ["1", "1"]);
    }
}

#[test]
fn a_release_replaces_a_key_that_it_has_not_read() {
    for placement in ["hash", "slots"] {
        let cluster = Cluster::start(4, &[LISTENS, PATIENT, ("HYPERCACHE_PLACEMENT", placement)]);
        for node in 0..4 {
            let client = &mut Client::of(cluster.node(node));
            assert_eq!(client.ask("SET lock me NX EX 900"), "OK");
            let existed = usize::from(node > 0).to_string();
            assert_eq!(eval(client, UNLOCK, &["lock", "signal"]), existed);
            assert_eq!(client.ask("EXISTS lock"), "0");
            assert_eq!(client.ask("RPUSH signal old"), "2");
            assert!(client.ask("TTL signal").parse::<u64>().unwrap() > 800);
            assert_eq!(eval(client, UNLOCK, &["lock", "signal"]), "not held");
            assert_eq!(client.ask("LRANGE signal 0 -1"), "[1 old]");
        }
    }
}

#[test]
fn a_script_sees_only_what_it_has_stored_in_a_replaced_key() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let client = &mut Client::of(&node);
    let start = "redis.call('incr', KEYS[1]) redis.call('del', 'b', 'c')";
    for (rest, reply, left) in [
        ("return redis.call('get', 'b')", "nil", "[nil nil]"),
        (
            "redis.call('incr', 'b') return redis.call('incr', 'c')",
            "1",
            "[1 1]",
        ),
        (
            "redis.call('incr', 'b') return redis.call('del', 'b')",
            "1",
            "[nil nil]",
        ),
        (
            "redis.call('incr', 'b') return redis.call('nothing')",
            "-ERR",
            "[7 7]",
        ),
    ] {
        assert_eq!(client.ask("MSET b 7 c 7"), "OK");
        let got = eval(client, &format!("{start} {rest}"), &["a"]);
        assert!(got.starts_with(reply), "{rest}: {got}");
        assert_eq!(client.ask("MGET b c"), left, "{rest}");
    }
}
