//! What monitors learn from INFO, SLOWLOG and memcached's `stats`. tests/clients/exporters runs the
//! real exporters.

use std::time::{Duration, Instant};

use super::client::{Client, LISTENS, request};
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{MEMCACHED, Node, key_on};

fn field(client: &mut Client, name: &str) -> Option<String> {
    let info = client.ask("INFO all");
    let mut lines = info.lines().filter_map(|line| line.split_once(':'));
    let line = lines.find(|(field, _)| *field == name);
    line.map(|(_, value)| value.to_owned())
}

/// The hits of both nodes. A core publishes its counters together, so a miss after a request marks that.
fn hits(cluster: &Cluster, client: &mut Client) -> u64 {
    let total = |name| {
        (0..2)
            .map(|node| {
                field(&mut Client::of(cluster.node(node)), name)
                    .unwrap()
                    .parse::<u64>()
                    .unwrap()
            })
            .sum::<u64>()
    };
    let misses = total("keyspace_misses");
    (0..64).for_each(|key| assert_eq!(client.ask(&format!("GET {key}")), "nil"));
    until("the misses show", || {
        total("keyspace_misses") >= misses + 64
    });
    total("keyspace_hits")
}

#[test]
fn info_counts_the_commands_and_errors_of_all_connections() {
    let node = Node::start(&[LISTENS]);
    for _ in 0..8 {
        let mut client = Client::of(&node);
        for line in ["SET a text", "GET a", "GET b", "INCR a", "EVALSHA 00 1 a"] {
            client.ask(line);
        }
    }
    let mut client = Client::of(&node);
    for (name, begins) in [
        ("cmdstat_get", "calls=16,usec="),
        ("cmdstat_incr", "calls=8,usec="),
        ("errorstat_ERR", "count=8"),
        ("errorstat_NOSCRIPT", "count=8"),
        ("total_error_replies", "16"),
        ("maxmemory", "268435456"),
    ] {
        let value = field(&mut client, name).unwrap_or_default();
        assert!(value.starts_with(begins), "{name}: {value}");
    }
    assert_eq!(field(&mut client, "cmdstat_del"), None);
    assert!(!client.ask("INFO").contains("cmdstat_"), "only on request");
}

#[test]
fn changes_count_the_hits_and_misses_of_their_reads_and_no_others() {
    let cluster = Cluster::start(2, &[LISTENS, ("HYPERCACHE_REPLICATION", "1")]);
    let mut client = Client::of(cluster.node(0));
    let script =
        "redis.call('GET', KEYS[1]) redis.call('GET', KEYS[2]) redis.call('INCR', KEYS[1])";
    for number in 0..8 {
        let [a, b, none] = ["a", "b", "none"].map(|it| format!("{it}{number}"));
        assert_eq!(client.ask(&format!("MSET {a} 1 {b} 1")), "OK");
        for key in [&a, &none] {
            client.ask(&format!("EXPIRE {key} 600"));
            client.ask(&format!("GETEX {key} EX 600"));
            client.transaction(&[format!("GET {key}"), format!("EXPIRE {key} 600")]);
            client.transaction(&[format!("GET {key}"), format!("INCR {b}")]);
            client.transaction(&[format!("GET {b}"), format!("GET {key}")]);
            assert_eq!(client.ask_words(["EVAL", script, "2", &b, key]), "nil");
        }
    }
    let counted = || {
        let of_node = |node, name| cluster.node(node).metric(name);
        ["hits_total", "gets_total"].map(|name| of_node(0, name) + of_node(1, name))
    };
    until("all reads show", || counted()[1] >= 8 * 14);
    assert_eq!(counted(), [8 * 9, 8 * 14]);
}

#[test]
fn set_algebra_counts_one_hit_for_each_set() {
    let cluster = Cluster::start(2, &[LISTENS, ("HYPERCACHE_REPLICATION", "1")]);
    let mut clients = [0, 1].map(|node| Client::of(cluster.node(node)));
    for (key, size) in [("small", 1), ("large", 5000), ("other", 5000)] {
        let members = String::from_iter((0..size).map(|it| format!(" {it}")));
        clients[0].send(request(format!("SADD {key}{members}").split(' ')));
        assert_eq!(clients[0].reply(), size.to_string());
    }
    for client in &mut clients {
        let before = hits(&cluster, client);
        for line in [
            "SINTER small large",
            "SDIFF large other",
            "ZINTERCARD 2 large small",
        ] {
            assert!(!client.ask(line).starts_with('-'));
        }
        assert_eq!(hits(&cluster, client) - before, 6);
    }
}

#[test]
fn a_command_that_needs_working_memory_counts_the_hits_of_a_smaller_one() {
    let cluster = Cluster::start(
        2,
        &[
            LISTENS,
            ("HYPERCACHE_REPLICATION", "1"),
            ("HYPERCACHE_PLACEMENT", "slots"),
            ("HYPERCACHE_COLLECTION_LIMIT", "16MiB"),
        ],
    );
    let mut clients = [0, 1].map(|node| Client::of(cluster.node(node)));
    let string = |bytes| vec!["x".repeat(bytes)];
    let set = |members| Vec::from_iter((0..members).map(|it| format!("{it:0100}")));
    let strings = ("SET", [string(1_000), string(300_000)]);
    let sets = ("SADD", [set(400), set(22_000)]);
    let mut differences = Vec::new();
    for ((write, contents), source, line) in [
        (&strings, "a", "RENAME a b"),
        (&sets, "a", "RENAME a b"),
        (&strings, "{t}a", "RENAME {t}a {t}b"),
        (&strings, "{t}a", "BITOP NOT {t}b {t}a"),
        (&sets, "{t}a", "SUNIONSTORE {t}b {t}a"),
    ] {
        for (node, client) in clients.iter_mut().enumerate() {
            let [small, large] = contents.each_ref().map(|contents| {
                client.ask("DEL a b {t}a {t}b");
                let contents = contents.iter().map(String::as_str);
                client.send(request([*write, source].into_iter().chain(contents)));
                assert!(!client.reply().starts_with('-'));
                let before = hits(&cluster, client);
                assert!(!client.ask(line).starts_with('-'), "{line}");
                hits(&cluster, client) - before
            });
            differences.extend((small != large).then_some((write, line, node, small, large)));
        }
    }
    assert_eq!(differences, []);
}

#[test]
fn info_keeps_the_peak_of_memory() {
    let node = Node::start(&[LISTENS]);
    let number = |name| {
        field(&mut Client::of(&node), name)
            .unwrap()
            .parse::<f64>()
            .unwrap()
    };
    let mut client = Client::of(&node);
    assert_eq!(client.ask("SETRANGE large 3999999 x"), "4000000");
    until("the value counts", || number("used_memory") > 4e6);
    assert_eq!(client.ask("DEL large"), "1");
    until("it is freed", || number("used_memory") < 4e6);
    assert!(number("used_memory_peak") > 4e6);
    assert!(number("mem_fragmentation_ratio") > 1.0);
    assert_eq!(
        number("used_cpu_sys_children") + number("used_cpu_user_children"),
        0.0
    );
    assert_eq!(field(&mut client, "used_memory_lua"), None);
}

#[test]
fn info_says_loading_while_commands_do() {
    let seeds = ("HYPERCACHE_SEEDS", "a@127.0.0.1:1,b@127.0.0.1:2");
    let joining = Node::start(&[LISTENS, seeds, ("HYPERCACHE_JOIN_TIMEOUT", "24h")]);
    for (node, loading, reply) in [
        (joining, "1", "-LOADING"),
        (Node::start(&[LISTENS]), "0", "nil"),
    ] {
        let mut client = Client::of(&node);
        assert_eq!(field(&mut client, "loading").unwrap(), loading);
        assert!(client.ask("GET k").starts_with(reply));
    }
}

#[test]
fn info_identifies_the_process() {
    let ids = [(); 2].map(|()| {
        let node = Node::start(&[LISTENS]);
        let mut client = Client::of(&node);
        let address = format!("127.0.0.1:{}", field(&mut client, "tcp_port").unwrap());
        assert_eq!(node.serving["redis"], address);
        let id = field(&mut client, "run_id").unwrap();
        assert_eq!(field(&mut Client::of(&node), "run_id").unwrap(), id);
        id
    });
    assert!(ids[0].len() == 40 && ids[0] != ids[1], "{ids:?}");
}

#[test]
fn info_shows_memory_and_load_to_people() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    client.send(request(["SET", "k", &"x".repeat(3 << 20)]));
    assert_eq!(client.reply(), "OK");
    assert_eq!(field(&mut client, "maxmemory_human").unwrap(), "256.00M");
    until("the cores have counted", || {
        let mut number = |name| field(&mut client, name).unwrap();
        let mebibytes = number("used_memory").parse::<f64>().unwrap() / 1048576.0;
        number("used_memory_human") == format!("{mebibytes:.2}M")
            && number("instantaneous_ops_per_sec") != "0"
    });
}

#[test]
fn info_tells_refused_calls_from_failed_ones() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for line in ["SET a text", "INCR a", "INCR a", "INCR", "TTL"] {
        client.ask(line);
    }
    for (name, begins, ends) in [
        (
            "cmdstat_incr",
            "calls=2,",
            "rejected_calls=1,failed_calls=2",
        ),
        ("cmdstat_ttl", "calls=0,", "rejected_calls=1,failed_calls=0"),
    ] {
        let value = field(&mut client, name).unwrap_or_default();
        assert!(
            value.starts_with(begins) && value.ends_with(ends),
            "{value}"
        );
    }
}

#[test]
fn info_counts_values_with_a_ttl_but_no_tombstones() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for line in [
        "SET a 1 EX 600",
        "SET b 1",
        "SET c 1 EX 600",
        "DEL c",
        "SET d 1",
    ] {
        client.ask(line);
    }
    until("the cores have counted", || {
        let line = field(&mut client, "db0").unwrap();
        line.starts_with("keys=3,expires=1,avg_ttl=")
    });
}

#[test]
fn info_has_a_line_for_each_database_with_items() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for line in [
        "SELECT 3",
        "SET a 1 EX 1000",
        "SET b 1 EX 3000",
        "SET c 1",
        "SELECT 4",
        "GET a",
    ] {
        client.ask(line);
    }
    node.connect().put("/v1/ns/03/cache/a", b"1");
    until("the cores have counted", || node.metric("items") == 4);
    let line = field(&mut client, "db3").unwrap();
    let ttl_ms = line.strip_prefix("keys=3,expires=2,avg_ttl=").expect(&line);
    assert!(
        (1_900_000..=2_000_000).contains(&ttl_ms.parse().unwrap()),
        "{line}"
    );
    let default = field(&mut client, "db0").unwrap();
    assert_eq!(default, "keys=0,expires=0,avg_ttl=0");
    assert_eq!(field(&mut client, "db4"), None);
}

#[test]
fn the_first_request_of_a_monitor_sees_its_own_connection_and_bytes() {
    let node = Node::start(&[MEMCACHED]);
    let mut client = node.connect_to("memcached");
    client.send("stats\r\n");
    let lines = std::iter::repeat_with(|| client.line()).take_while(|line| line != "END");
    let lines = Vec::from_iter(lines);
    for stat in [
        "curr_connections 1",
        "bytes_read 7",
        "limit_maxbytes 268435456",
        "cas_hits 0",
    ] {
        assert!(lines.contains(&format!("STAT {stat}")), "{stat}: {lines:?}");
    }
}

#[test]
fn the_slow_log_names_commands_keys_and_clients() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_SLOW_REQUEST", "1ns")]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("SLOWLOG GET"), "[]");
    for _ in 0..300 {
        client.ask("SET secret 1");
    }
    client.ask("CLIENT SETNAME nightly");
    client.ask("GET secret");
    assert_eq!(client.ask("SLOWLOG LEN"), "128");
    let two = client.ask("SLOWLOG GET 2");
    let operations = two.split('[').filter_map(|part| part.split_once(" via="));
    let operations = Vec::from_iter(operations.map(|(operation, _)| operation));
    assert_eq!(operations, ["get secret", "set secret"], "{two}");
    assert!(
        two.contains("] 127.0.0.1:") && two.contains(" nightly]"),
        "{two}"
    );
    assert!(node.has_logged_soon("slow request") && !node.has_logged("secret"));
    for wrong in [
        "SLOWLOG GET -2",
        "SLOWLOG GET x",
        "SLOWLOG LEN 1",
        "SLOWLOG NO",
    ] {
        assert!(client.ask(wrong).starts_with("-ERR"), "{wrong}");
    }
    assert_eq!(client.ask("SLOWLOG RESET"), "OK");
    assert_eq!(client.ask("SLOWLOG LEN"), "0");
}

/// The reply is larger than the sockets' buffers, so the node has to wait for its reader.
#[test]
fn the_slow_log_has_the_work_on_a_reply_in_pieces() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_COLLECTION_LIMIT", "32MiB")]);
    let (mut client, mut monitor) = (Client::of(&node), Client::of(&node));
    let number = |text: &str| text.parse::<u64>().unwrap();
    let worked_us = |client: &mut Client| {
        let stats = field(client, "cmdstat_lrange");
        stats.map_or(0, |it| number(it.split([',', '=']).nth(3).unwrap()))
    };
    let (elements, mut count) = (vec!["v".repeat(1_500); 1_000], 0);
    for key in [key_on(0, "list"), key_on(1, "list")] {
        monitor.ask("CONFIG SET slowlog-log-slower-than -1");
        for _ in 0..10 {
            client.ask_words(
                ["RPUSH", &key]
                    .into_iter()
                    .chain(elements.iter().map(|it| &**it)),
            );
        }
        // With the second threshold, the request is slow before its first piece.
        for threshold_us in [1_000, 1] {
            monitor.ask(&format!(
                "CONFIG SET slowlog-log-slower-than {threshold_us}"
            ));
            let (before, began) = (worked_us(&mut client), Instant::now());
            client.send(format!("LRANGE {key} 0 -1\r\n"));
            assert_eq!(client.0.line(), "*10000");
            let until_head_us = began.elapsed().as_micros() as u64;
            std::thread::sleep(Duration::from_millis(100));
            assert!((0..10_000).all(|_| client.reply() == elements[0]));
            let (worked, log) = (worked_us(&mut client) - before, client.ask("SLOWLOG GET"));
            count += 1;
            assert_eq!(client.ask("SLOWLOG LEN"), count.to_string(), "{log}");
            assert!(log.contains(&format!("[lrange {key} via=")), "{log}");
            let logged = number(log.split(' ').nth(2).unwrap());
            // Both have the same time for the pieces. They measure the work before those apart.
            assert!(logged.abs_diff(worked) <= until_head_us, "{worked} {log}");
        }
    }
    assert_eq!(node.metric("slow_requests_total"), count);
    assert!(node.has_logged_soon("\"answer_bytes\":15090000"));
}

#[test]
fn the_slow_log_needs_the_admin_scope() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens: [{id: a, token: t, scopes: [read, write]}]",
    );
    let node = Node::start(&[LISTENS, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("AUTH t"), "OK");
    assert!(client.ask("SLOWLOG LEN").starts_with("-NOPERM"));
}

#[test]
fn an_unsupported_admin_command_names_its_equivalent() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for (line, equivalent) in [
        ("BGSAVE", "HYPERCACHE_SNAPSHOT_DIR"),
        ("cluster nodes", "/cluster/members"),
        ("LATENCY LATEST", "SLOWLOG"),
    ] {
        let reply = client.ask(line);
        assert!(
            reply.starts_with("-ERR unknown command") && reply.contains(equivalent),
            "{reply}"
        );
    }
}

#[test]
fn info_shows_that_generated_scripts_evict_only_each_other() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_MEMORY_LIMIT", "16MiB")]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("SET key value"), "OK");
    let loaded = client.ask("SCRIPT LOAD 'return 7'");
    let comment = "-".repeat(50_000);
    for number in 0..400 {
        let script = format!("return {number} {comment}");
        assert_eq!(client.ask_words(["EVAL", &script, "0"]), number.to_string());
    }
    assert_eq!(client.ask("GET key"), "value");
    assert_eq!(client.ask(&format!("EVALSHA {loaded} 0")), "7");
    let mut number = |name| field(&mut client, name).unwrap().parse::<u64>().unwrap();
    until("all are counted", || {
        number("evicted_scripts") + number("number_of_cached_scripts") == 401
    });
    assert!(number("used_memory_scripts") <= number("maxmemory_eval_scripts") + 200);
    assert!(number("maxmemory_eval_scripts") <= number("maxmemory") / 32);
    assert_eq!(number("evicted_keys"), 0);
}
