//! Scripts that list keys, and delete keys that they have not read.

use std::thread;

use super::client::{Client, LISTENS, request};
use super::scripts::eval;
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::Node;

/// Unoptimised code is too slow for the default.
pub const PATIENT: (&str, &str) = ("HYPERCACHE_SCRIPT_CPU_LIMIT", "1s");

const MULTI_KEY: (&str, &str) = ("HYPERCACHE_SCRIPTS", "multi-key");

/// Each deletes the keys that match ARGV[1], and returns their number.
const BY_SCAN: &str = "local at, count = '0', 0
    repeat
        local page = redis.call('scan', at, 'match', ARGV[1])
        for _, key in ipairs(page[2]) do count = count + redis.call('del', key) end
        at = page[1]
    until at == '0'
    return count";
const BY_KEYS: &str = "local count = 0
    for _, key in ipairs(redis.call('keys', ARGV[1])) do count = count + redis.call('unlink', key) end
    return count";

/// Deletes the members of the set KEYS[1], and the set.
const BY_TAG: &str = "local count = 0
    for _, key in ipairs(redis.call('smembers', KEYS[1])) do count = count + redis.call('del', key) end
    redis.call('del', KEYS[1])
    return count";

/// Makes a script incremental, unless the database is empty: each listing depends on the one before.
const INCREMENTAL: &str =
    "for i = 1, 17 do if #redis.call('keys', string.rep('*', i)) == 0 then break end end";

fn flush(client: &mut Client, script: &str, pattern: &str) -> String {
    client.send(request(["EVAL", script, "0", pattern]));
    client.reply()
}

pub fn fill(client: &mut Client, prefix: &str, count: usize) {
    for some in Vec::from_iter(0..count).chunks(1000) {
        let pairs = some
            .iter()
            .flat_map(|key| [format!("{prefix}{key}"), key.to_string()]);
        client.send(request(["MSET".to_owned()].into_iter().chain(pairs)));
        assert_eq!(client.reply(), "OK");
    }
}

/// Stores so many keys through one client, and has each script delete them through the other.
fn flush_groups(one: &mut Client, other: &mut Client, prefix: &str, count: usize) {
    assert_eq!(one.ask("SET stays 1"), "OK");
    for script in [BY_SCAN, BY_KEYS] {
        fill(one, prefix, count);
        assert_eq!(
            flush(other, script, &format!("{prefix}*")),
            count.to_string()
        );
        assert_eq!(one.ask("KEYS *"), "[stays]");
    }
}

fn on_five_nodes(placement: &str, prefixes: &[&str], count: usize) {
    let env = [
        LISTENS,
        ("HYPERCACHE_CORES", "2"),
        ("HYPERCACHE_PLACEMENT", placement),
        PATIENT,
    ];
    let cluster = Cluster::start(5, &env);
    let [mut one, mut other] = [0, 3].map(|node| Client::of(cluster.node(node)));
    for prefix in prefixes {
        flush_groups(&mut one, &mut other, prefix, count);
    }
}

#[test]
fn a_script_flushes_a_group_on_one_node() {
    for placement in ["hash", "slots"] {
        let node = Node::start(&[LISTENS, ("HYPERCACHE_PLACEMENT", placement), PATIENT]);
        let [mut one, mut other] = [(); 2].map(|()| Client::of(&node));
        for prefix in ["posts:", "{posts}:"] {
            flush_groups(&mut one, &mut other, prefix, 3000);
        }
        assert_eq!(node.metric("redis_refusals_total"), 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_script_flushes_a_group_on_five_nodes() {
    on_five_nodes("hash", &["posts:"], 5000);
    on_five_nodes("slots", &["posts:", "{posts}:"], 3000);
}

pub fn peak_bytes(node: &Node) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    1024 * peak
        .unwrap()
        .trim_end_matches("kB")
        .trim()
        .parse::<usize>()
        .unwrap()
}

#[test]
#[ignore = "slow"]
fn a_scan_deletes_100_000_keys_in_constant_memory() {
    for placement in ["hash", "slots"] {
        let node = Node::start(&[LISTENS, ("HYPERCACHE_PLACEMENT", placement), PATIENT]);
        let mut client = Client::of(&node);
        // The names have 40 MB in all.
        let prefix = "p".repeat(400);
        fill(&mut client, &prefix, 100_000);
        // It is incremental from the start. Otherwise it would first list as much as a transaction may.
        assert_eq!(client.ask("SET x 1"), "OK");
        let start =
            "for i = 1, 17 do if #redis.call('keys', 'x' .. ('*'):rep(i)) == 0 then return end end";
        let before = peak_bytes(&node);
        assert_eq!(
            flush(&mut client, &format!("{start} {BY_SCAN}"), "p*"),
            "100000"
        );
        let grown = peak_bytes(&node) - before;
        assert!(grown < 20 << 20, "{grown}");
        assert_eq!(client.ask("KEYS *"), "[x]");
    }
}

#[test]
#[ignore = "slow"]
fn keys_lists_100_000_keys_but_not_any_number() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let mut client = Client::of(&node);
    fill(&mut client, "posts:", 100_000);
    assert_eq!(flush(&mut client, BY_KEYS, "posts:*"), "100000");
    fill(&mut client, &"p".repeat(1000), 17_000);
    let refused = flush(&mut client, BY_KEYS, "*");
    assert!(refused.ends_with("use SCAN"), "{refused}");
}

#[test]
fn del_counts_the_keys_that_existed_once_each() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let deletes = "return {redis.call('del', 'a', 'none', 'a', '', KEYS[1]), redis.call('del', 'a'), redis.call('del', 'b')}";
    for start in [
        "",
        INCREMENTAL,
        "redis.call('keys', 'a') redis.call('del', 'c')",
    ] {
        assert_eq!(client.ask("MSET a 1 b 1 first 1"), "OK");
        assert_eq!(
            eval(&mut client, &format!("{start} {deletes}"), &["first"]),
            "[2 0 1]"
        );
        assert_eq!(client.ask("DBSIZE"), "0");
    }
}

#[test]
fn of_scripts_that_delete_one_key_only_one_counts_it() {
    let cluster = Cluster::start(3, &[LISTENS]);
    fill(&mut Client::of(cluster.node(0)), "token:", 60);
    let counts = thread::scope(|scope| {
        let takers = [0, 1, 2].map(|node| {
            let mut client = Client::of(cluster.node(node));
            let mut take = move |token| {
                flush(
                    &mut client,
                    "return redis.call('del', ARGV[1])",
                    &format!("token:{token}"),
                )
            };
            scope.spawn(move || (0..60).map(&mut take).filter(|reply| reply == "1").count())
        });
        takers.map(|taker| taker.join().unwrap())
    });
    assert_eq!(counts.iter().sum::<usize>(), 60);
}

#[test]
#[ignore = "slow"]
fn a_script_deletes_the_members_of_its_key() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let mut client = Client::of(&node);
    // The second number is too large for one run.
    for count in [500, 5100] {
        fill(&mut client, "page:", count);
        let members = (0..=count).map(|page| format!("page:{page}"));
        client.send(request(
            ["SADD".to_owned(), "tag".to_owned()]
                .into_iter()
                .chain(members),
        ));
        assert_eq!(client.reply(), (count + 1).to_string());
        assert_eq!(eval(&mut client, BY_TAG, &["tag"]), count.to_string());
        assert_eq!(client.ask("DBSIZE"), "0");
    }
}

#[test]
fn no_page_outlives_its_tag_while_others_add_pages() {
    let cluster = Cluster::start(3, &[LISTENS, PATIENT]);
    let mut flusher = Client::of(cluster.node(0));
    let mut flush = || {
        eval(&mut flusher, BY_TAG, &["tag"])
            .parse::<usize>()
            .unwrap()
    };
    let mut flushed = 0;
    thread::scope(|scope| {
        let writers = [1, 2].map(|node| {
            let mut client = Client::of(cluster.node(node));
            scope.spawn(move || {
                for page in 0..100 {
                    assert_eq!(client.ask(&format!("SET page:{node}:{page} 1")), "OK");
                    assert_eq!(client.ask(&format!("SADD tag page:{node}:{page}")), "1");
                }
            })
        });
        while !writers.iter().all(|writer| writer.is_finished()) {
            flushed += flush();
        }
    });
    assert_eq!(flushed + flush(), 200);
    assert_eq!(flusher.ask("KEYS *"), "[]");
}

#[test]
fn an_error_undoes_the_deletes_unless_the_script_is_incremental() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for end in ["error('no')", "redis.call('llen', 'b')"] {
        assert_eq!(client.ask("MSET a 1 b 1"), "OK");
        let script = format!("redis.call('del', 'a') {end} redis.call('del', 'b')");
        assert!(eval(&mut client, &script, &[]).starts_with('-'));
        assert_eq!(client.ask("MGET a b"), "[1 1]");
        let reply = eval(&mut client, &format!("{INCREMENTAL} {script}"), &[]);
        assert!(
            reply.contains("earlier changes remain") && !reply.contains("nothing"),
            "{reply}"
        );
        assert_eq!(client.ask("MGET a b"), "[nil 1]");
    }
}

#[test]
fn a_script_that_is_stopped_has_deleted_nothing() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("SET a 1"), "OK");
    for start in ["", INCREMENTAL] {
        let script = format!("{start} redis.call('del', 'a') while true do end");
        assert!(eval(&mut client, &script, &[]).contains("nothing was changed"));
        assert_eq!(client.ask("GET a"), "1");
    }
}

#[test]
fn a_paused_script_keeps_its_state_and_its_protected_calls() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("SET a 1"), "OK");
    for (script, reply) in [
        ("return select(2, pcall(redis.call, 'keys', '*'))", "[a]"),
        ("return redis.pcall('scan', 'x')", "-ERR invalid cursor"),
        (
            "return select(2, pcall(redis.call, 'scan', 'x'))",
            "ERR invalid cursor",
        ),
        ("return redis.call('scan', 0, 'type', 'set')", "[0 []]"),
        (
            "math.randomseed(1) local a = math.random(1e6) math.randomseed(1) redis.call('scan', 0) return a - math.random(1e6)",
            "0",
        ),
        (
            "table.foreach(redis.call('keys', '*'), function(_, key) redis.call('del', key) end) return redis.call('keys', '*')",
            "[]",
        ),
    ] {
        for start in ["", INCREMENTAL] {
            assert_eq!(
                eval(&mut client, &format!("{start} {script}"), &[]),
                reply,
                "{script}"
            );
            assert_eq!(client.ask("SET a 1"), "OK");
        }
    }
    let reply = eval(&mut client, &format!("{INCREMENTAL}\nerror('no')"), &[]);
    assert!(reply.ends_with("@user_script:2."), "{reply}");
    let reply = eval(
        &mut client,
        &format!("{INCREMENTAL} table.foreach({{1}}, function() redis.call('scan', 0) end)"),
        &[],
    );
    assert!(reply.ends_with("use a loop"), "{reply}");
}

#[test]
fn a_script_that_lists_keys_may_use_any() {
    let count = "local keys = redis.call('keys', 'n:*')
        for _, key in ipairs(keys) do redis.call('incr', KEYS[1]) redis.call('del', key) end
        return redis.call('get', KEYS[1])";
    let double = "for _, key in ipairs(redis.call('keys', 'n:*')) do redis.call('set', key, 2 * redis.call('get', key)) end";
    let node = Node::start(&[LISTENS, PATIENT]);
    let mut client = Client::of(&node);
    fill(&mut client, "n:", 1100);
    assert_eq!(eval(&mut client, double, &[]), "nil");
    assert_eq!(client.ask("MGET n:1 n:1099"), "[2 2198]");
    assert_eq!(eval(&mut client, count, &["count"]), "1100");
    assert_eq!(client.ask("KEYS *"), "[count]");
}

#[test]
fn an_incremental_script_deletes_an_index_last_and_only_if_it_is_unchanged() {
    let node = Node::start(&[LISTENS]);
    let [mut paused, mut other] = [(); 2].map(|()| Client::of(&node));
    let script = format!(
        "{INCREMENTAL} local pages = redis.call('smembers', KEYS[1])
        redis.call('del', KEYS[1], unpack(pages))
        while redis.call('exists', 'wait') == 1 do end"
    );
    for (write, reply, left) in [
        ("SADD tag late", "'tag' was not deleted because", "[tag]"),
        ("SADD tag page", "nil", "[]"),
    ] {
        assert_eq!(other.ask("MSET page 1 wait 1"), "OK");
        assert_eq!(other.ask("SADD tag page"), "1");
        paused.send(request(["EVAL", &script, "1", "tag"]));
        until("it has deleted the page", || {
            other.ask("EXISTS page") == "0"
        });
        assert_eq!(other.ask("EXISTS tag"), "1");
        assert!(!other.ask(write).starts_with('-'));
        assert_eq!(other.ask("DEL wait"), "1");
        assert!(paused.reply().contains(reply));
        assert_eq!(other.ask("KEYS *"), left);
        other.ask("DEL tag");
    }
}

#[test]
fn only_a_script_that_stores_nothing_is_incremental() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for (name, refusal, left) in [
        ("'set'", "lists too many keys; nothing was changed", "[a]"),
        ("('SET'):lower()", "may only read and delete", "[]"),
    ] {
        assert_eq!(client.ask("SET a 1"), "OK");
        let script = format!("{INCREMENTAL} redis.call('del', 'a') redis.call({name}, 'b', 1)");
        let reply = eval(&mut client, &script, &[]);
        assert!(reply.contains(refusal), "{reply}");
        assert_eq!(client.ask("KEYS *"), left);
    }
}

#[test]
fn the_steps_of_a_script_share_its_memory() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let hoard = "local all = {} for i = 1, 200 do redis.call('scan', 0) all[i] = string.rep('x', 1e6 + i) end";
    let reply = eval(&mut Client::of(&node), hoard, &[]);
    assert!(reply.contains("needs more than"), "{reply}");
}

#[test]
#[ignore = "slow"]
fn an_endless_listing_lets_others_run_and_is_stopped() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_CORES", "1"),
        ("HYPERCACHE_SCRIPT_CPU_LIMIT", "3ms"),
    ]);
    let [mut endless, mut other] = [(); 2].map(|()| Client::of(&node));
    endless.send(request([
        "EVAL",
        "while true do redis.call('scan', 0) redis.call('del', 'k') end",
        "0",
    ]));
    for _ in 0..2 {
        assert_eq!(other.ask("SET k 1"), "OK");
        until("the script deletes it", || other.ask("EXISTS k") == "0");
    }
    let reply = endless.reply();
    assert!(
        reply.contains("stopped after 9s") && reply.contains("HYPERCACHE_SCRIPT_CPU_LIMIT"),
        "{reply}"
    );
}

#[test]
fn a_flush_ends_although_its_client_has_gone() {
    let node = Node::start(&[LISTENS, PATIENT]);
    let mut client = Client::of(&node);
    fill(&mut client, "posts:", 5000);
    Client::of(&node).send(request(["EVAL", BY_SCAN, "0", "posts:*"]));
    until("all keys are gone", || client.ask("DBSIZE") == "0");
}

#[test]
fn a_script_stays_in_its_database() {
    let node = Node::start(&[LISTENS]);
    let [mut first, mut third] = [(); 2].map(|()| Client::of(&node));
    assert_eq!(third.ask("SELECT 3"), "OK");
    assert_eq!(first.ask("MSET a 1 b 1"), "OK");
    for script in [BY_SCAN, BY_KEYS, "return redis.call('del', 'a', 'b')"] {
        assert_eq!(third.ask("SET a 1"), "OK");
        assert_eq!(flush(&mut third, script, "*"), "1");
        assert_eq!((&*first.ask("DBSIZE"), &*third.ask("DBSIZE")), ("2", "0"));
    }
}

#[test]
fn a_read_only_script_lists_but_does_not_delete() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("SET a 1"), "OK");
    assert_eq!(
        client.ask("EVAL_RO \"return redis.call('keys', '*')\" 0"),
        "[a]"
    );
    for script in [BY_SCAN, "redis.call('del', 'a')"] {
        client.send(request(["EVAL_RO", script, "0", "*"]));
        let flagged = format!("#!lua flags=no-writes\n{script}");
        for reply in [client.reply(), flush(&mut client, &flagged, "*")] {
            assert!(reply.contains("not allowed from read-only"), "{reply}");
        }
    }
    assert_eq!(client.ask("GET a"), "1");
}

#[test]
fn a_script_lists_and_deletes_only_within_its_scopes() {
    let folder = Folder::new();
    let policy = "tokens:
- {id: all, token: all, scopes: [read, write]}
- {id: reader, token: reader, scopes: [read]}
- {id: writer, token: writer, scopes: [write, 'read:0/cart:']}
- {id: cart, token: cart, scopes: ['read:0/cart:', 'read:0/price:', 'write:0/cart:']}
- {id: lister, token: lister, scopes: ['read:0', 'write:0/cart:']}";
    let policy = folder.file("policy.yaml", policy);
    let node = Node::start(&[LISTENS, MULTI_KEY, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let [mut all, mut reader, mut writer, mut cart, mut lister] =
        ["all", "reader", "writer", "cart", "lister"].map(|token| {
            let mut client = Client::of(&node);
            assert_eq!(client.ask(&format!("AUTH {token}")), "OK");
            client
        });
    assert_eq!(all.ask("MSET cart:1 1 price:1 1 other 1"), "OK");
    let (delete, get) = (
        "redis.call('del', 'cart:1', ARGV[1])",
        "return redis.call('get', ARGV[1])",
    );
    let delete_later = format!("redis.call('keys', '*') {delete}");
    for reply in [
        flush(&mut reader, BY_SCAN, "*"),
        flush(&mut writer, BY_KEYS, "*"),
        flush(&mut writer, get, "other"),
        flush(&mut cart, BY_SCAN, "cart:*"),
        flush(&mut cart, BY_KEYS, "cart:*"),
        flush(&mut lister, BY_SCAN, "price:*"),
        flush(&mut cart, delete, "price:1"),
        flush(&mut lister, &delete_later, "other"),
        flush(&mut cart, "redis.pcall('incr', ARGV[1])", "price:1"),
    ] {
        assert!(reply.starts_with("-NOPERM "), "{reply}");
    }
    assert_eq!(all.ask("MGET cart:1 price:1 other"), "[1 1 1]");
    assert_eq!(flush(&mut cart, get, "price:1"), "1");
    assert_eq!(flush(&mut lister, BY_SCAN, "cart:*"), "1");
    assert_eq!(lister.ask("SELECT 1"), "OK");
    assert!(flush(&mut lister, BY_SCAN, "cart:*").starts_with("-NOPERM "));
}

#[test]
fn a_flush_keeps_its_place_in_a_pipeline_or_transaction() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let flush = "EVAL \"return redis.call('del', unpack(redis.call('keys', '*')))\" 0";
    client.send(format!("SET a 1\r\n{flush}\r\nSET a 2\r\nGET a\r\n"));
    assert_eq!([(); 4].map(|()| client.reply()), ["OK", "1", "OK", "2"]);
    assert_eq!(
        client.transaction(&["SET b 1", flush, "GET a", "SET c 1"]),
        "[OK 2 nil OK]"
    );
    assert_eq!(client.transaction(&["INCR c", "INCR c", flush]), "[2 3 1]");

    assert_eq!(
        client.transaction(&["SET a 1", flush, "INCR a"]),
        "[OK 1 1]"
    );

    // After WATCH, a transaction is one write or none.
    assert_eq!(client.ask("SET b 1"), "OK");
    assert_eq!(client.ask("WATCH a"), "OK");
    assert_eq!(
        client.transaction(&["DEL a", &format!("EVAL \"{INCREMENTAL}\" 0")]),
        "-ERR after WATCH, a script may use or list at most 10000 keys; nothing was changed"
    );
    assert_eq!(client.ask("GET a"), "1");
}

#[test]
fn deleted_keys_are_not_listed_after_a_join() {
    let mut cluster = Cluster::start_with_spares(3, 1, &[LISTENS, PATIENT]);
    let mut client = Client::of(cluster.node(0));
    fill(&mut client, "posts:", 20_000);
    cluster.launch(3);
    cluster.settle();
    until("it has settled", || {
        (0..3).all(|node| cluster.metric(node, "PartitionsRetired") > 0)
    });
    assert_eq!(flush(&mut client, BY_KEYS, "*"), "20000");
    assert_eq!(client.ask("KEYS *"), "[]");
}
