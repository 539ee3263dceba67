//! Scripts on one key: they stay loaded, and within their limits.

use std::collections::HashSet;
use std::time::UNIX_EPOCH;

use super::client::{Client, LISTENS, cluster, request};
use crate::support::cluster::{Cluster, until};
use crate::support::node::Node;
use crate::support::wall_clocks::WallClocks;

const LOAD: &str = "SCRIPT LOAD 'return redis.call(\"incr\", KEYS[1])'";

#[test]
fn flushall_keeps_scripts_on_every_node() {
    let cluster = cluster();
    let mut clients = [0, 1, 2].map(|node| Client::of(cluster.node(node)));
    let run = format!("EVALSHA {} 1 n", clients[0].ask(LOAD));
    assert_eq!(clients[0].ask("SET n 100"), "OK");
    assert_eq!(clients[1].ask("FLUSHALL"), "OK");
    assert_eq!(clients.map(|mut client| client.ask(&run)), ["1", "2", "3"]);
}

#[test]
fn scripts_outlive_concurrent_flushes_but_not_a_clear() {
    let cluster = Cluster::start(5, &[LISTENS]);
    let hashes = std::thread::scope(|scope| {
        let loaders = [0, 1, 2, 3, 4].map(|node| {
            let mut client = Client::of(cluster.node(node));
            scope.spawn(move || {
                let load_and_flush = |turn| {
                    let hash = client.ask(&format!("SCRIPT LOAD 'return {node}{turn}'"));
                    assert_eq!(client.ask("FLUSHALL"), "OK");
                    hash
                };
                Vec::from_iter((0..4).map(load_and_flush))
            })
        });
        loaders.map(|loader| loader.join().unwrap()).concat()
    });
    let exists = format!("SCRIPT EXISTS {}", hashes.join(" "));
    let all = |answer| format!("[{}]", [answer; 20].join(" "));
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask(&exists), all("1"));
    assert_eq!(cluster.connect_management(1).post("/clear", "").status, 200);
    assert_eq!(client.ask(&exists), all("0"));
}

#[test]
fn flushall_brings_no_flushed_script_back() {
    let cluster = cluster();
    let mut clients = [0, 1, 2].map(|node| Client::of(cluster.node(node)));
    let exists = format!("SCRIPT EXISTS {}", clients[0].ask(LOAD));
    assert_eq!(clients[1].ask("SCRIPT FLUSH"), "OK");
    assert_eq!(clients[2].ask("FLUSHALL"), "OK");
    assert_eq!(clients.map(|mut client| client.ask(&exists)), ["[0]"; 3]);
}

#[test]
fn a_stopped_script_runs_once() {
    let cluster = cluster();
    let mut client = Client::of(cluster.node(0));
    let runaway = "EVAL 'while true do end' 1 k";
    assert!(client.ask(runaway).contains("was stopped"));
    let reply = client.transaction(&["GET k", runaway]);
    assert!(reply.contains("was stopped"), "{reply}");
    assert_eq!(cluster.node(0).metric("scripts_stopped_total"), 2);
}

#[test]
fn the_cpu_limit_is_40_ms_unless_given() {
    for (given, limit) in [("", "40ms"), ("auto", "40ms"), ("5ms", "5ms")] {
        let node = Node::start(&[LISTENS, ("HYPERCACHE_SCRIPT_CPU_LIMIT", given)]);
        let reply = Client::of(&node).ask("EVAL 'while true do end' 0");
        assert!(reply.contains(&format!("after {limit} of CPU")), "{reply}");
    }
}

#[test]
fn an_empty_declared_key_is_missing_and_takes_no_value() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let look = "return {redis.call('exists', KEYS[1]), redis.call('del', KEYS[1])}";
    let store = "return redis.call('set', KEYS[1], 1)";
    for keys in [&[""][..], &["", ""], &["", "k"]] {
        assert_eq!(eval(&mut client, look, keys), "[0 0]");
        let refused = eval(&mut client, store, keys);
        assert!(refused.starts_with(&client.ask("SET '' 1")), "{refused}");
    }
    let count = "return redis.call('incr', KEYS[3])";
    assert_eq!(eval(&mut client, count, &["", "a", "n"]), "1");
    assert_eq!(eval(&mut client, count, &["a", "", "n"]), "2");
}

#[test]
fn time_never_goes_back_for_a_key_on_skewed_clocks() {
    let wall = WallClocks::new();
    let [library, clocks] = wall.env();
    let cluster = Cluster::start(3, &[LISTENS, library, clocks]);
    let mut clients = [0, 1, 2].map(|node| Client::of(cluster.node(node)));
    let now = "local t = redis.call('time') local now = t[1] * 1e6 + t[2]";
    let step = format!(
        "{now} local last = redis.call('get', KEYS[1]) or now
        redis.call('set', KEYS[1], now) redis.call('pexpireat', KEYS[1], t[1] * 1000 + 600000)
        return now - last"
    );
    let mut steps = |key| {
        let step = |turn: usize| eval(&mut clients[turn % 3], &step, &[key]).parse();
        Result::<Vec<i64>, _>::from_iter((0..30).map(step).skip(1)).unwrap()
    };
    wall.set(&Cluster::id(0), -3_600);
    let mut client = Client::of(cluster.node(0));
    until("its scripts follow the other members", || {
        let in_script = eval(&mut client, &format!("{now} return t[1]"), &[]);
        let own = client.ask("TIME")[1..11].parse::<i64>().unwrap();
        in_script.parse::<i64>().unwrap() - own > 3_590
    });
    let late = steps("late");
    assert!(
        late.iter().all(|it| (1..600_000_000).contains(it)),
        "{late:?}"
    );
    let ttl: i64 = client.ask("TTL late").parse().unwrap();
    assert!((500..=600).contains(&ttl), "{ttl}");

    // Scripts follow most clocks back, so only the key's note keeps its time from doing so.
    (0..3).for_each(|node| wall.set(&Cluster::id(node), -8));
    until("its scripts follow the step", || {
        let true_s = UNIX_EPOCH.elapsed().unwrap().as_secs();
        let in_script = eval(&mut client, &format!("{now} return t[1]"), &[]);
        in_script.parse::<u64>().unwrap() + 6 < true_s
    });
    let micros: i64 = eval(&mut client, &step, &["late"]).parse().unwrap();
    assert!(micros > 0, "{micros}");
}

/// Asserts that a script sees the true time, and that an expiry computed from it holds.
#[track_caller]
fn assert_true_time(client: &mut Client, keys: &[&str]) {
    let script = "local now = redis.call('time')[1]
        for _, key in ipairs(KEYS) do
            redis.call('zadd', key, now, 'last') redis.call('expireat', key, now + 600)
        end
        return now";
    let seen = eval(client, script, keys);
    let seen: i64 = seen.parse().expect(&seen);
    let off_s = seen - UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    assert!(off_s.abs() < 100, "{keys:?}: TIME is off by {off_s} s");
    let ttl = eval(client, "return redis.call('ttl', KEYS[1])", &keys[..1]);
    assert!((500..700).contains(&ttl.parse().unwrap_or(0)), "TTL {ttl}");
}

#[test]
fn delegated_scripts_ignore_a_wrong_clock() {
    let wall = WallClocks::new();
    let [library, clocks] = wall.env();
    let slots = ("HYPERCACHE_PLACEMENT", "slots");
    let cluster = Cluster::start(5, &[LISTENS, slots, library, clocks]);
    wall.set(&Cluster::id(0), 3_600);
    assert!(cluster.node(0).has_logged_soon("clock skew"));
    // A node that lacks a collection of this size has an owner run the script.
    let fill = "for n = 1, 40 do redis.call('zadd', KEYS[1], n, n .. ('x'):rep(1000)) end return 1";
    let mut clients = [0, 1, 2, 3, 4].map(|node| Client::of(cluster.node(node)));
    for tag in 0..10 {
        let [large, small] = ["large", "small"].map(|name| format!("{{{tag}}}{name}"));
        assert_eq!(eval(&mut clients[1], fill, &[&large]), "1");
        for client in &mut clients {
            assert_true_time(client, &[&large]);
            assert_true_time(client, &[&large, &small]);
        }
    }
}

#[test]
fn scripts_ignore_a_step_of_one_clock() {
    let wall = WallClocks::new();
    let [library, clocks] = wall.env();
    let multi_key = ("HYPERCACHE_SCRIPTS", "multi-key");
    let cluster = Cluster::start(3, &[LISTENS, multi_key, library, clocks]);
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask("SET marker v EX 100000"), "OK");
    let expiry = |client: &mut Client| client.ask("EXPIRETIME marker").parse::<i64>().unwrap();
    let true_expiry = expiry(&mut client);
    for ahead_s in [3_600, 0, -3_600, 0] {
        wall.set(&Cluster::id(0), ahead_s);
        until("the core has seen the step", || {
            let has_seen = expiry(&mut client).abs_diff(true_expiry + ahead_s) <= 2;
            assert_true_time(&mut client, &["key"]);
            assert_true_time(&mut client, &["one", "other"]);
            has_seen
        });
    }
}

#[test]
fn a_loaded_script_is_not_evicted_even_after_flushall() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_CAPACITY", "200"),
        ("HYPERCACHE_EVICTION", "lru"),
    ]);
    let mut client = Client::of(&node);
    let run = format!("EVALSHA {} 1 n", client.ask(LOAD));
    for _ in 0..2 {
        let pairs = (0..2000).flat_map(|key| [key.to_string(), "v".to_owned()]);
        client.send(request(["MSET".to_owned()].into_iter().chain(pairs)));
        assert_eq!(client.reply(), "OK");
        assert_eq!(client.ask(&run), "1");
        assert_eq!(client.ask("FLUSHALL"), "OK");
    }
}

pub fn eval(client: &mut Client, script: &str, keys: &[&str]) -> String {
    let count = keys.len().to_string();
    client.send(request(["EVAL", script, &count].iter().chain(keys)));
    client.reply()
}

#[test]
fn a_flush_on_any_node_ends_a_script_that_a_connection_has_just_run() {
    let cluster = cluster();
    let mut clients = [0, 1].map(|node| Client::of(cluster.node(node)));
    for flusher in 0..2 {
        let run = format!("EVALSHA {} 1 n{flusher}", clients[0].ask(LOAD));
        assert_eq!([(); 2].map(|()| clients[0].ask(&run)), ["1", "2"]);
        assert_eq!(clients[flusher].ask("SCRIPT FLUSH"), "OK");
        assert!(clients[0].ask(&run).starts_with("-NOSCRIPT "));
    }
}

#[test]
fn a_script_that_exceeds_a_limit_changes_nothing() {
    let cluster = cluster();
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask("SET k before"), "OK");
    for (excess, error) in [
        ("while true do end", "HYPERCACHE_SCRIPT_CPU_LIMIT"),
        ("string.rep('x', 1e9)", "MiB"),
        (
            "while true do redis.pcall('get', KEYS[1]) end",
            "nothing was changed",
        ),
    ] {
        let script =
            format!("redis.call('set', KEYS[1], 'after') pcall(function() {excess} end) return 1");
        let reply = eval(&mut client, &script, &["k"]);
        assert!(reply.contains(error), "{excess}: {reply}");
        assert_eq!(client.ask("GETEX k PERSIST"), "before");
    }
    assert!(cluster.node(0).metric("scripts_stopped_total") >= 2);
}

#[test]
#[ignore = "slow"]
fn other_clients_get_a_turn_between_the_runaway_scripts_of_one() {
    assert_others_get_a_turn("auto");
}

#[test]
#[ignore = "slow"]
#[cfg(not(feature = "glommio"))] // Which has no epoll.
fn other_clients_get_a_turn_with_epoll_too() {
    assert_others_get_a_turn("epoll");
}

fn assert_others_get_a_turn(driver: &str) {
    let driver = ("HYPERCACHE_IO_DRIVER", driver);
    let node = Node::start(&[LISTENS, ("HYPERCACHE_CORES", "1"), driver]);
    let (mut client, mut other) = (Client::of(&node), Client::of(&node));
    let runaway = "EVAL 'while true do end' 0\r\n";
    // The lookup of a new script would end the pass over the pipeline by itself.
    assert!(client.ask(runaway.trim_end()).starts_with("-ERR "));
    // So would a pipeline that is too long for the first read.
    client.send(format!("{}GET seen\r\n", runaway.repeat(60)));
    assert!(client.reply().starts_with("-ERR "));
    assert_eq!(other.ask("SET seen yes"), "OK");
    assert_eq!((0..60).map(|_| client.reply()).last().unwrap(), "yes");

    // DBSIZE runs after all that is queued before it.
    let queued = format!("SET begun yes\r\n{}DBSIZE\r\n", runaway.repeat(60));
    client.send(format!("MULTI\r\n{queued}"));
    assert_eq!((0..63).map(|_| client.reply()).last().unwrap(), "QUEUED");
    client.send("EXEC\r\n");
    until("the transaction begins", || other.ask("GET begun") == "yes");
    assert_eq!(other.ask("SET meanwhile yes"), "OK");
    assert!(client.reply().ends_with(" 3]"), "it kept its core");
}

#[test]
fn a_lock_that_gets_its_expiry_from_a_second_command_is_not_evicted() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_CAPACITY", "200"),
        ("HYPERCACHE_EVICTION", "lru"),
    ]);
    let mut client = Client::of(&node);
    let take = "redis.call('incr', KEYS[1]) return redis.call('pexpire', KEYS[1], 600000)";
    let grow = "return redis.call('append', KEYS[1], ('x'):rep(300))";
    assert_eq!(eval(&mut client, take, &["lock"]), "1");
    assert_eq!(eval(&mut client, take, &["grown"]), "1");
    assert_eq!(eval(&mut client, grow, &["grown"]), "301");
    let pairs = (0..2000).flat_map(|key| [key.to_string(), "v".to_owned()]);
    client.send(request(["MSET".to_owned()].into_iter().chain(pairs)));
    assert_eq!(client.reply(), "OK");
    assert_eq!(client.ask("MGET lock grown"), "[1 nil]");
}

#[test]
fn a_key_that_only_scripts_read_is_not_evicted() {
    for count in [1, 3] {
        let cluster = Cluster::start(count, &[LISTENS, ("HYPERCACHE_CAPACITY", "500")]);
        let mut client = Client::of(cluster.node(0));
        assert_eq!(client.ask("SET limit reached"), "OK");
        for turn in 0..30 {
            let read = eval(&mut client, "return redis.call('get', KEYS[1])", &["limit"]);
            assert_eq!(read, "reached", "{count} nodes, turn {turn}");
            let pairs = String::from_iter((0..40).map(|key| format!(" {turn}-{key} v")));
            assert_eq!(client.ask(&format!("MSET{pairs}")), "OK");
        }
    }
}

#[test]
fn each_request_draws_its_own_random_numbers() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let draw = "EVAL 'return math.random(1e9)' 1 k";
    let replies = [
        client.ask(draw),
        client.ask(draw),
        client.transaction(&[draw, draw]),
    ]
    .join(" ");
    let numbers: HashSet<_> = replies
        .split([' ', '[', ']'])
        .flat_map(str::parse::<u32>)
        .collect();
    assert_eq!(numbers.len(), 4, "{replies}");
}

#[test]
fn the_scripts_of_a_watched_transaction_share_a_limit() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("WATCH k"), "OK");
    let reply = client.transaction(&["EVAL 'while true do end' 1 k"; 100]);
    assert!(reply.starts_with("-ERR the script "), "{reply}");
    assert!(node.metric("scripts_stopped_total") < 30);
}

#[test]
fn scripts_can_be_turned_off() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_SCRIPTS", "off")]);
    let mut client = Client::of(&node);
    let refusal = "-ERR scripts are turned off on this server; see HYPERCACHE_SCRIPTS";
    let by_hash = format!("EVALSHA_RO {} 1 k", "0".repeat(40));
    for line in [LOAD, "EVAL 'return 1' 0", "EVAL 'return 1' 1 k", &by_hash] {
        assert_eq!(client.ask(line), refusal);
        assert_eq!(
            client.transaction(&["GET k", line]),
            format!("[nil {refusal}]")
        );
    }
}

#[test]
fn evalsha_does_not_find_the_script_of_a_later_eval() {
    let cluster = Cluster::start(3, &[LISTENS]);
    let mut client = Client::of(cluster.node(0));
    for number in 0..12 {
        let hash = client.ask(&format!("SCRIPT LOAD 'return {number}'"));
        client.ask(&format!("EVALSHA {hash} 1 other"));
        let key = format!("key{number}");
        client.send(format!(
            "SCRIPT FLUSH\r\nINCR {key}\r\nEVALSHA {hash} 1 {key}\r\nEVAL 'return {number}' 1 {key}\r\n"));
        let [_, _, by_hash, by_text] = [(); 4].map(|()| client.reply());
        assert!(by_hash.starts_with("-NOSCRIPT"), "{by_hash}");
        assert_eq!(by_text, number.to_string());
    }
}

#[test]
fn evalsha_does_not_find_the_script_of_a_later_eval_on_another_key() {
    let cluster = cluster();
    let mut client = Client::of(cluster.node(0));
    let slow = "HINCRBYFLOAT hash field 1\r\nSDIFF one other\r\n";
    for number in 0..12 {
        let hash = client.ask(&format!("SCRIPT LOAD 'return {number}'"));
        let (by_hash, by_text) = (
            format!("EVALSHA {hash} 1 hash\r\n"),
            format!("EVAL 'return {number}' 1 key{number}\r\n"),
        );
        for (earlier, replies) in [
            (format!("MULTI\r\nINCR count\r\n{by_hash}EXEC\r\n"), 4),
            (by_hash, 1),
        ] {
            for (later, later_replies) in [
                (by_text.clone(), 1),
                (format!("MULTI\r\n{by_text}EXEC\r\n"), 3),
            ] {
                assert_eq!(client.ask("SCRIPT FLUSH"), "OK");
                client.send(format!("{slow}{earlier}{later}"));
                let all = Vec::from_iter((0..2 + replies + later_replies).map(|_| client.reply()));
                assert!(
                    all[1 + replies].contains("NOSCRIPT"),
                    "{earlier}{later}{all:?}"
                );
            }
        }
    }
}
