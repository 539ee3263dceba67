//! Scripts that use more keys than one record may have.

use std::thread;

use super::client::{Client, LISTENS};
use super::scripts::eval;
use super::scripts_that_clean_up::{PATIENT, fill};
use crate::support::cluster::Cluster;
use crate::support::node::Node;

/// Makes a script commit in parts, whatever else it does: it lists keys, and exceeds the work limit.
const IN_PARTS: &str =
    "redis.call('keys', '') for _ = 1, 20 do redis.call('ping', ('x'):rep(1e6)) end";

const PRUNE: &str = "local n = 0 for _, k in ipairs(redis.call('smembers', KEYS[1])) do \
    if redis.call('exists', k) == 0 then n = n + redis.call('srem', KEYS[1], k) end end return n";
const INVALIDATE: &str = "local n = 0 for _, k in ipairs(redis.call('smembers', KEYS[1])) do \
    if redis.call('exists', k) == 1 then n = n + redis.call('del', k) end end redis.call('del', KEYS[1]) return n";

fn in_parts(client: &mut Client, script: &str, keys: &[&str]) -> String {
    eval(client, &format!("{IN_PARTS} {script}"), keys)
}

/// Stores so many pages, and a tag that names twice as many.
fn tag(client: &mut Client, pages: usize) {
    fill(client, "page:", pages);
    let names = (0..2 * pages).map(|page| format!("page:{page}"));
    let added = client.ask_words(["SADD", "tag"].map(String::from).into_iter().chain(names));
    assert_eq!(added, (2 * pages).to_string());
}

#[test]
fn a_script_prunes_a_tag_of_12_000_pages_and_an_error_undoes_it() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let client = &mut Client::of(&node);
    tag(client, 6_000);
    assert_eq!(eval(client, PRUNE, &["tag"]), "6000");
    assert_eq!(client.ask("SCARD tag"), "6000");
    let fails = "for i = 1, 10001 do redis.call('del', 'page:' .. i) end error('no')";
    assert!(eval(client, fails, &[]).contains("no"));
    assert_eq!(client.ask("DBSIZE"), "6001");
    assert_eq!(node.metric("redis_refusals_total"), 0);
}

#[test]
fn a_script_in_parts_computes_what_a_small_one_does() {
    let cluster = Cluster::start(3, &[LISTENS, PATIENT, ("HYPERCACHE_CORES", "2")]);
    let client = &mut Client::of(cluster.node(0));
    let state = "local all = {} for db = 0, 1 do redis.call('select', db) \
        local keys = redis.call('keys', '*') table.sort(keys) \
        for _, k in ipairs(keys) do all[#all + 1] = {k, redis.call('ttl', k) > 0, redis.call('type', k).ok == 'string' and redis.call('get', k)} end \
        end return all";
    for script in [
        PRUNE,
        INVALIDATE,
        "for _, k in ipairs(redis.call('keys', 'page:*')) do redis.call('set', k, 2 * redis.call('get', k)) end",
        "for _, k in ipairs(redis.call('scan', 0, 'match', 'page:*')[2]) do redis.call('expire', k, 100 + redis.call('get', k)) end",
        "for i = 1, 40 do redis.call('rpush', 'q', i) end local n = 0 while redis.call('lpop', 'q') do n = n + 1 end return n",
        "redis.call('rename', 'page:1', 'moved') return {redis.call('keys', 'm*'), redis.call('mget', 'page:1', 'moved')}",
        "redis.call('del', 'page:7') redis.call('set', 'page:77x', 1) return #redis.call('keys', 'page:7*')",
        "redis.call('copy', 'page:2', 'there', 'db', 1) redis.call('select', 1) return redis.call('incr', 'there')",
        "return {redis.pcall('lpop', 'page:1').err, redis.call('del', 'page:1', 'page:1', '', 'none')}",
        "redis.call('hset', 'h', 'a', 1) redis.setresp(3) return redis.call('get', 'none') == nil",
        "return redis.call('del', unpack(redis.call('spop', KEYS[1], 200)))",
    ] {
        let [small, large] = [eval, in_parts].map(|run| {
            assert_eq!(client.ask("FLUSHALL"), "OK");
            tag(client, 100);
            (run(client, script, &["tag"]), eval(client, state, &[]))
        });
        assert!(!small.0.starts_with('-'), "{script}: {}", small.0);
        assert_eq!(small, large, "{script}");
    }
}

#[test]
fn a_transaction_with_such_a_script_is_one_write() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let [mut client, mut listener] = [(); 2].map(|()| Client::of(&node));
    listener.ask("SUBSCRIBE news");
    let script = |end| format!(r#"EVAL "{IN_PARTS} redis.call('incr', 'n') {end}" 0"#);
    let publishes = script("return redis.call('publish', 'news', redis.call('get', 'n'))");
    let requests = ["SET n 1", &publishes, "INCR n", "PUBLISH news end"];
    assert_eq!(client.transaction(&requests), "[OK 1 3 1]");
    let heard = [(); 2].map(|()| listener.reply());
    assert_eq!(heard, ["[message news 2]", "[message news end]"]);

    let replies = client.transaction(&["SET n 10", &script("error('no')"), "SET other 1"]);
    assert!(
        replies.starts_with("[-") && !replies.contains("OK"),
        "{replies}"
    );
    assert_eq!(client.ask("MGET n other"), "[3 nil]");
    assert_eq!(node.metric("redis_split_transactions_total"), 0);
}

#[test]
fn no_page_outlives_its_busy_tag() {
    let cluster = Cluster::start(3, &[LISTENS, PATIENT]);
    let mut flusher = Client::of(cluster.node(0));
    let mut run = |script| {
        let reply = in_parts(&mut flusher, script, &["tag"]);
        reply.parse::<usize>().expect(&reply)
    };
    let mut flushed = 0;
    thread::scope(|scope| {
        let writers = [1, 2].map(|node| {
            let mut client = Client::of(cluster.node(node));
            scope.spawn(move || {
                for page in (0..60).map(|it| format!("page:{node}:{it}")) {
                    let requests = [format!("SET {page} 1"), format!("SADD tag {page}")];
                    assert_eq!(client.transaction(&requests), "[OK 1]");
                }
            })
        });
        while !writers.iter().all(|writer| writer.is_finished()) {
            flushed += run(INVALIDATE);
            assert_eq!(run(PRUNE), 0);
        }
    });
    assert_eq!(flushed + run(INVALIDATE), 120);
    assert_eq!(flusher.ask("KEYS *"), "[]");
}

#[test]
fn a_script_that_stores_is_refused_beyond_the_limits_of_a_transaction() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let client = &mut Client::of(&node);
    assert_eq!(client.ask("SET a 1"), "OK");
    let script = "redis.call('del', 'a') local keys = {} for i = 1, 1000 do keys[i] = i end \
        for i = 1, 251 do redis.call('exists', unpack(keys)) end redis.call('set', 'b', 1)";
    let reply = in_parts(client, script, &[]);
    assert!(
        reply.contains("at most 250000 commands or keys; nothing was changed"),
        "{reply}"
    );
    assert_eq!(client.ask("KEYS *"), "[a]");
}
