//! Collections that their owners hold as ropes.

use std::collections::BTreeSet;

use super::client::{Client, LISTENS};
use super::scripts::eval;
use super::scripts_that_clean_up::PATIENT;
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{Node, key_on};

/// Requests wait for every node, even on a busy machine.
pub const WAITS: (&str, &str) = ("HYPERCACHE_PEER_TIMEOUT", "1m");
/// Comparing replicas would count as bytes between nodes, the more the longer a test takes.
pub const NO_SYNC: (&str, &str) = ("HYPERCACHE_SYNC_INTERVAL", "1h");
const SMALL_VALUES: (&str, &str) = ("HYPERCACHE_VALUE_LIMIT", "64KiB");
const LARGE_COLLECTIONS: (&str, &str) = ("HYPERCACHE_COLLECTION_LIMIT", "8MiB");
const ONE_OWNER: (&str, &str) = ("HYPERCACHE_REPLICATION", "1");
/// Half a megabyte of them.
const MEMBERS: usize = 10_000;

fn member(number: usize) -> String {
    format!("{number:050}")
}

fn fill(client: &mut Client, command: &str, key: &str) {
    for first in (0..MEMBERS).step_by(500) {
        let words = [command.to_owned(), key.to_owned()]
            .into_iter()
            .chain((first..first + 500).map(member));
        let reply = client.ask_words(words);
        assert!(!reply.starts_with('-'), "{reply}");
    }
}

/// A key that only this node owns.
pub fn key_of(cluster: &Cluster, node: usize, prefix: &str) -> String {
    let mut keys = (0..1_000).map(|it| format!("{prefix}{it}"));
    keys.find(|key| cluster.owners(key) == [node]).unwrap()
}

/// The bytes between nodes, once every core has published its counters again.
fn next_peer_bytes(cluster: &Cluster) -> u64 {
    let cpu_us = |node| {
        let stats = cluster.connect_management(node).get("/stats/cores").json();
        stats["cores"][0]["cpu_us"].as_u64().unwrap()
    };
    let before = Vec::from_iter(cluster.running().map(cpu_us));
    until("the cores publish", || {
        cluster.running().all(|node| cpu_us(node) > before[node])
    });
    let received = |node| cluster.metric(node, "PeerBytesReceived");
    cluster.running().map(received).sum()
}

/// The same once they have stopped growing: an owner may get a write after its reply.
pub fn peer_bytes(cluster: &Cluster) -> u64 {
    let mut bytes = next_peer_bytes(cluster);
    until("the owners have all writes", || {
        std::mem::replace(&mut bytes, next_peer_bytes(cluster)) == bytes
    });
    bytes
}

#[test]
fn every_kind_of_write_through_any_node_leaves_the_value_where_it_is() {
    let cluster = Cluster::start(
        5,
        &[
            LISTENS,
            PATIENT,
            WAITS,
            SMALL_VALUES,
            LARGE_COLLECTIONS,
            NO_SYNC,
        ],
    );
    fill(&mut Client::of(cluster.node(0)), "SADD", "set");
    fill(&mut Client::of(cluster.node(1)), "RPUSH", "list");
    let mut subscriber = Client::of(cluster.node(0));
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "[subscribe news 1]");
    let before = peer_bytes(&cluster);
    assert!(before > 2_000_000, "{before}");
    for node in 0..5 {
        let mut client = Client::of(cluster.node(node));
        client.send("SADD set a\r\nEXPIRE set 900\r\nSADD set a\r\nSREM set a\r\nHSET set a b\r\nTTL set\r\n");
        let replies = [(); 6].map(|()| client.reply());
        assert_eq!(replies[..4], ["1", "1", "0", "1"]);
        assert!(
            replies[4].starts_with("-WRONGTYPE") && replies[5].parse::<u64>().is_ok(),
            "{replies:?}"
        );
        assert_eq!(
            client.transaction(&[
                "SADD set b",
                "SREM set b",
                "PUBLISH news multi",
                "SCARD set"
            ]),
            "[1 1 1 10000]"
        );
        assert_eq!(
            client.transaction(&["SISMEMBER set b", "SCARD set"]),
            "[0 10000]"
        );
        assert_eq!(client.ask("WATCH set"), "OK");
        assert_eq!(client.ask("SISMEMBER set c"), "0");
        assert_eq!(client.transaction(&["SADD set c"]), "[1]");
        let script =
            "redis.call('publish', 'news', 'script') return redis.call('srem', KEYS[1], 'c')";
        assert_eq!(eval(&mut client, script, &["set"]), "1");
        assert!(
            eval(
                &mut client,
                "redis.call('del', KEYS[1]) error('no')",
                &["set"]
            )
            .starts_with("-ERR")
        );
        assert_eq!(
            [subscriber.reply(), subscriber.reply()],
            ["[message news multi]", "[message news script]"]
        );
        assert_eq!(
            client.ask(&format!("SMOVE set small {}", member(node))),
            "1"
        );
        assert_eq!(
            client.ask(&format!("SMOVE small set {}", member(node))),
            "1"
        );
        assert_eq!(client.ask("LMOVE list taken LEFT RIGHT"), member(2 * node));
        assert_eq!(
            client.ask("LMPOP 2 none list LEFT"),
            format!("[list [{}]]", member(2 * node + 1))
        );
        assert!(client.ask("GET set").starts_with("-WRONGTYPE"));
        assert!(client.ask("MEMORY USAGE set").parse::<usize>().unwrap() > 500_000);
    }
    let bytes = peer_bytes(&cluster) - before;
    assert!((10_000..400_000).contains(&bytes), "{bytes}");
}

#[test]
fn a_collection_above_the_value_limit_needs_its_setting() {
    let node = Node::start(&[LISTENS, SMALL_VALUES]);
    let words = ["SADD".to_owned(), "set".to_owned()]
        .into_iter()
        .chain((0..2_000).map(member));
    assert!(
        Client::of(&node)
            .ask_words(words)
            .contains("HYPERCACHE_COLLECTION_LIMIT")
    );
    let node = Node::start(&[LISTENS, SMALL_VALUES, LARGE_COLLECTIONS]);
    let mut client = Client::of(&node);
    fill(&mut client, "SADD", "set");
    assert!(
        client
            .ask_words(["SET", "string", &"v".repeat(70_000)])
            .starts_with('-')
    );
}

#[test]
fn a_collection_beyond_the_work_limit_is_renamed_and_copied() {
    let slots = ("HYPERCACHE_PLACEMENT", "slots");
    let cluster = Cluster::start(4, &[LISTENS, SMALL_VALUES, LARGE_COLLECTIONS, slots]);
    (0..3).for_each(|_| fill(&mut Client::of(cluster.node(0)), "RPUSH", "list"));
    for node in 0..4 {
        let mut client = Client::of(cluster.node(node));
        let requests = [
            "RENAME list {list}next",
            "RENAME {list}next other",
            "COPY other list",
            "LLEN list",
            "EXISTS {list}next",
        ];
        assert_eq!(
            requests.map(|it| client.ask(it)),
            ["OK", "OK", "1", "30000", "0"]
        );
    }
}

#[test]
fn a_large_rename_announces_both_keys() {
    let events = ("HYPERCACHE_REDIS_KEY_EVENTS", "Eg");
    let node = Node::start(&[
        LISTENS,
        SMALL_VALUES,
        LARGE_COLLECTIONS,
        events,
        ("HYPERCACHE_CORES", "1"),
    ]);
    let (mut client, mut listener) = (Client::of(&node), Client::of(&node));
    (0..3).for_each(|_| fill(&mut client, "RPUSH", "list"));
    listener.ask("PSUBSCRIBE __keyevent@0__:rename*");
    assert_eq!(client.ask("RENAME list other"), "OK");
    for event in ["rename_from list]", "rename_to other]"] {
        assert!(listener.reply().ends_with(event), "{event}");
    }
}

#[test]
fn a_large_collection_keeps_what_is_added_during_its_rename() {
    let cluster = Cluster::start(4, &[LISTENS, SMALL_VALUES, LARGE_COLLECTIONS]);
    let [mut mover, mut writer] = [0, 1].map(|it| Client::of(cluster.node(it)));
    (0..3).for_each(|_| fill(&mut writer, "RPUSH", "list"));
    mover.send("RENAME list other\r\n");
    let mut length = 3 * MEMBERS;
    until("the source begins anew", || {
        let is_new = writer.ask("RPUSH list more") == "1";
        length += usize::from(!is_new);
        is_new
    });
    assert_eq!(mover.reply(), "OK");
    assert_eq!(mover.ask("RPUSH other last"), (length + 1).to_string());
}

#[test]
fn a_rename_fetches_its_item_at_most_once() {
    let values = ("HYPERCACHE_VALUE_LIMIT", "512KiB");
    let slots = ("HYPERCACHE_PLACEMENT", "slots");
    let cluster = Cluster::start(
        2,
        &[
            LISTENS,
            values,
            LARGE_COLLECTIONS,
            ONE_OWNER,
            NO_SYNC,
            slots,
        ],
    );
    let [mut mover, mut owner] = [0, 1].map(|it| Client::of(cluster.node(it)));
    let [from, to] = ["from", "to"].map(|it| key_of(&cluster, 1, it));
    let (tagged, part) = (format!("{{{from}}}next"), "v".repeat(500_000));
    let mut excess = Vec::new();
    // The first list is beyond the work limit. The next two items replace a large one.
    for (write, parts, to) in [
        ("RPUSH", 7, &to),
        ("RPUSH", 1, &to),
        ("SET", 1, &to),
        ("SET", 1, &tagged),
    ] {
        (0..parts).for_each(|_| assert!(!owner.ask_words([write, &from, &part]).starts_with('-')));
        let before = peer_bytes(&cluster);
        assert_eq!(mover.ask(&format!("RENAME {from} {to}")), "OK");
        // The owner of both keys pulls a list from itself. A string is fetched, and sent in the record and to its destination.
        let trips = (peer_bytes(&cluster) - before) / (parts * 500_000);
        excess
            .extend((trips != 3 * u64::from(write == "SET")).then_some((write, parts, to, trips)));
    }
    assert_eq!(excess, []);
}

#[test]
fn readers_find_a_large_collection_under_exactly_one_name() {
    for nodes in [1, 4] {
        let cluster = Cluster::start(nodes, &[LISTENS, WAITS, SMALL_VALUES, LARGE_COLLECTIONS]);
        let [mut mover, mut reader] = [0, nodes - 1].map(|it| Client::of(cluster.node(it)));
        (0..3).for_each(|_| fill(&mut mover, "RPUSH", "a"));
        std::thread::scope(|scope| {
            let moving = scope.spawn(|| {
                for request in ["RENAME a b", "RENAME b a"].repeat(4) {
                    assert_eq!(mover.ask(request), "OK");
                }
            });
            while !moving.is_finished() {
                let names = reader.transaction(&["EXISTS a", "EXISTS b"]);
                assert!(["[1 0]", "[0 1]"].contains(&&*names), "{names}");
            }
        });
        assert_eq!(reader.ask("LINDEX a -1"), member(MEMBERS - 1));
    }
}

#[test]
fn a_large_move_heeds_its_conditions_and_keeps_its_expiry() {
    let cluster = Cluster::start(4, &[LISTENS, WAITS, LARGE_COLLECTIONS]);
    for node in 0..4 {
        let mut client = Client::of(cluster.node(node));
        fill(&mut client, "SADD", "set");
        for (request, reply) in [
            ("EXPIREAT set 4000000000", "1"),
            ("SET taken old", "OK"),
            ("RENAMENX set taken", "0"),
            ("COPY set taken", "0"),
            ("GET taken", "old"),
            ("COPY set taken REPLACE", "1"),
            ("SADD taken more", "1"),
            ("RENAMENX set free", "1"),
            ("SCARD free", "10000"),
            ("RENAME taken free", "OK"),
            ("SCARD free", "10001"),
            ("EXPIRETIME free", "4000000000"),
            ("DEL set taken free", "1"),
        ] {
            assert_eq!(client.ask(request), reply, "{request}");
        }
    }
}

#[test]
fn a_large_copy_leaves_its_source_unchanged() {
    let cluster = Cluster::start(3, &[LISTENS, WAITS]);
    let [mut watcher, mut copier] = [0, 1].map(|it| Client::of(cluster.node(it)));
    fill(&mut copier, "SADD", "set");
    assert_eq!(watcher.ask("WATCH set"), "OK");
    assert_eq!(copier.ask("COPY set other"), "1");
    assert_eq!(watcher.transaction(&["SADD set more"]), "[1]");
}

#[test]
fn a_move_that_a_core_has_no_room_for_changes_nothing() {
    let memory = ("HYPERCACHE_MEMORY_LIMIT", "64MiB");
    let node = Node::start(&[LISTENS, memory, ("HYPERCACHE_COLLECTION_LIMIT", "32MiB")]);
    let (mut client, part) = (Client::of(&node), "v".repeat(1_000));
    for _ in 0..90 {
        let words = ["RPUSH", "list"].into_iter().chain([&*part; 100]);
        assert!(!client.ask_words(words).starts_with('-'));
    }
    let reply = client.ask("RENAME list other");
    assert!(reply.contains("HYPERCACHE_MEMORY_LIMIT"), "{reply}");
    assert_eq!(client.ask("LLEN list"), "9000");
}

#[test]
fn a_string_beyond_a_record_is_renamed_and_copied() {
    let values = ("HYPERCACHE_VALUE_LIMIT", "24MiB");
    let memory = ("HYPERCACHE_MEMORY_LIMIT", "512MiB");
    let cluster = Cluster::start(4, &[LISTENS, WAITS, values, memory]);
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask("SETRANGE page 22000000 end"), "22000003");
    let requests = ["RENAME page other", "COPY other third", "EXISTS page other"];
    assert_eq!(requests.map(|it| client.ask(it)), ["OK", "1", "1"]);
    assert_eq!(client.ask("GETRANGE third -3 -1"), "end");
}

#[test]
fn an_item_above_a_lowered_limit_stays_at_its_source() {
    let mut cluster = Cluster::prepare(2, &[LISTENS, ("HYPERCACHE_PLACEMENT", "slots")]);
    cluster.launch(0);
    cluster.launch_with(1, &[SMALL_VALUES]);
    cluster.settle();
    let [mut raised, mut lowered] = [0, 1].map(|it| Client::of(cluster.node(it)));
    fill(&mut raised, "RPUSH", "list");
    assert_eq!(
        raised.ask_words(["SET", "page", &"v".repeat(100_000)]),
        "OK"
    );
    for keys in [
        "list {list}next",
        "list other",
        "page {page}next",
        "page other",
    ] {
        assert!(
            lowered.ask(&format!("RENAME {keys}")).starts_with('-'),
            "{keys}"
        );
        assert_eq!(lowered.ask("EXISTS list page"), "2", "{keys}");
    }
}

#[test]
fn a_move_beyond_its_nodes_limit_leaves_its_source() {
    let mut cluster = Cluster::prepare(2, &[LISTENS, SMALL_VALUES]);
    cluster.launch_with(0, &[LARGE_COLLECTIONS]);
    cluster.launch(1);
    cluster.settle();
    (0..3).for_each(|_| fill(&mut Client::of(cluster.node(0)), "RPUSH", "list"));
    let mut client = Client::of(cluster.node(1));
    assert!(
        client
            .ask("RENAME list other")
            .contains("nothing was changed")
    );
    assert_eq!(client.ask("LLEN list"), "30000");
}

#[test]
fn scans_keep_small_pages_under_a_large_value_limit() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_VALUE_LIMIT", "16MiB")]);
    let fields = (0..500).flat_map(|it| [it.to_string(), "v".repeat(10_000)]);
    let mut client = Client::of(&node);
    let words = ["HSET".into(), "hash".into()].into_iter().chain(fields);
    assert_eq!(client.ask_words(words), "500");
    for key in [key_on(0, "hash"), key_on(1, "hash")] {
        assert_eq!(client.ask(&format!("COPY hash {key}")), "1");
        let page = client.ask(&format!("HSCAN {key} 0 NOVALUES"));
        assert!(!page.starts_with("[0 "), "{key}");
    }
}

#[test]
fn a_scan_across_nodes_returns_every_member_that_stays() {
    let cluster = Cluster::start(4, &[LISTENS, WAITS, SMALL_VALUES, LARGE_COLLECTIONS]);
    let mut clients = [0, 1, 2, 3].map(|node| Client::of(cluster.node(node)));
    fill(&mut clients[0], "SADD", "set");
    let (mut cursor, mut seen, mut steps) = ("0".to_owned(), BTreeSet::new(), 0);
    while steps == 0 || cursor != "0" {
        let client = &mut clients[steps % 4];
        let reply = client
            .ask(&format!("SSCAN set {cursor}"))
            .replace(['[', ']'], "");
        let mut words = reply.split(' ').map(str::to_owned);
        cursor = words.next().unwrap();
        seen.extend(words);
        assert_eq!(client.ask(&format!("SREM set {}", member(steps))), "1");
        assert_eq!(client.ask(&format!("SADD set new-{steps}")), "1");
        steps += 1;
    }
    assert!((20..100).contains(&steps), "{steps}");
    assert!((steps..MEMBERS).all(|number| seen.contains(&member(number))));
}

#[test]
fn a_large_collection_outlives_the_replacement_of_every_owner() {
    let mut cluster = Cluster::start(3, &[LISTENS, SMALL_VALUES, LARGE_COLLECTIONS]);
    fill(&mut Client::of(cluster.node(0)), "RPUSH", "list");
    for node in 0..3 {
        cluster.kill(node);
        assert_eq!(
            Client::of(cluster.node((node + 1) % 3)).ask("LPOP list"),
            member(node)
        );
        cluster.launch(node);
        cluster.settle();
    }
    for node in 0..3 {
        let all = Client::of(cluster.node(node)).ask("LRANGE list 0 -1");
        assert!(all == format!("[{}]", Vec::from_iter((3..MEMBERS).map(member)).join(" ")));
    }
}

#[test]
fn a_transaction_on_a_tag_leaves_its_collection_where_it_is() {
    let slots = ("HYPERCACHE_PLACEMENT", "slots");
    let cluster = Cluster::start(
        5,
        &[
            LISTENS,
            WAITS,
            PATIENT,
            slots,
            SMALL_VALUES,
            LARGE_COLLECTIONS,
            NO_SYNC,
        ],
    );
    fill(&mut Client::of(cluster.node(0)), "RPUSH", "{t}list");
    let before = peer_bytes(&cluster);
    assert!(before > 1_000_000, "{before}");
    let take = "local job = redis.call('lpop', KEYS[1]) redis.call('publish', 'taken', job) return redis.call('set', '{t}' .. job, 1)";
    let mut subscriber = Client::of(cluster.node(0));
    assert_eq!(subscriber.ask("SUBSCRIBE taken"), "[subscribe taken 1]");
    for node in 0..5 {
        let mut client = Client::of(cluster.node(node));
        assert_eq!(eval(&mut client, take, &["{t}list"]), "OK");
        assert_eq!(
            subscriber.reply(),
            format!("[message taken {}]", member(node))
        );
        let (watch, delete) = (
            format!("WATCH {{t}}{}", member(node)),
            format!("DEL {{t}}none {{t}}{}", member(node)),
        );
        assert_eq!(client.ask(&watch), "OK");
        let replies = client.transaction(&["RPUSH {t}list x", "INCR {t}count", &delete]);
        assert_eq!(replies, format!("[{MEMBERS} {} 1]", node + 1));
        assert_eq!(client.ask(&watch), "OK");
        assert_eq!(client.ask(&format!("SET {{t}}{} 2", member(node))), "OK");
        assert_eq!(client.transaction(&["RPUSH {t}list y"]), "nil");
    }
    let bytes = peer_bytes(&cluster) - before;
    assert!((10_000..400_000).contains(&bytes), "{bytes}");
}

#[test]
fn a_collection_beyond_the_work_limit_can_be_pruned() {
    let node = Node::start(&[LISTENS, SMALL_VALUES, LARGE_COLLECTIONS]);
    let mut client = Client::of(&node);
    (0..4).for_each(|_| fill(&mut client, "RPUSH", "list"));
    assert_eq!(
        client.transaction(&["LTRIM list -10 -1", "LLEN list"]),
        "[OK 10]"
    );
}

#[test]
fn strings_that_replace_collections_reuse_their_memory() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_MEMORY_LIMIT", "64MiB")]);
    let (mut client, empty) = (Client::of(&node), node.resident_bytes());
    let element = "e".repeat(1_000);
    for number in 0..600 {
        let key = format!("list-{}", number % 100);
        client.ask_words(["RPUSH", &key].into_iter().chain([&*element; 100]));
    }
    assert_eq!(client.ask("FLUSHALL SYNC"), "OK");
    for number in 0..8_000 {
        client.ask_words(["SET", &number.to_string(), &element.repeat(8)]);
    }
    let grown_mib = (node.resident_bytes() - empty) >> 20;
    assert!(grown_mib < 64 + 32, "{grown_mib}");
}

#[test]
fn an_owner_runs_a_script_within_its_callers_scopes() {
    let folder = Folder::new();
    let policy = "allow_anonymous: true
tokens:
- {id: all, token: all, scopes: [read, write]}
- {id: writer, token: writer, scopes: [write, 'read:3/{t}app:']}
- {id: app, token: app, scopes: ['read:3/{t}app:', 'write:3/{t}app:']}";
    let policy = folder.file("policy.yaml", policy);
    let (slots, peers) = (
        ("HYPERCACHE_PLACEMENT", "slots"),
        ("HYPERCACHE_PEER_TOKEN", "a-token-of-the-peers"),
    );
    let cluster = Cluster::start(
        4,
        &[
            LISTENS,
            WAITS,
            PATIENT,
            slots,
            peers,
            ("HYPERCACHE_AUTH_CONFIG", &policy),
        ],
    );
    let client = |node, token| {
        let mut client = Client::of(cluster.node(node));
        assert_eq!(
            [client.ask(&format!("AUTH {token}")), client.ask("SELECT 3")],
            ["OK"; 2]
        );
        client
    };
    fill(&mut client(0, "all"), "RPUSH", "{t}app:list");
    let count = "return redis.call('llen', KEYS[1]) + redis.call('incrby', KEYS[2], 0)";
    let stray = "redis.call('incr', KEYS[2]) return redis.call('get', '{t}secret')";
    for (node, token) in (0..4).flat_map(|node| [(node, "writer"), (node, "app")]) {
        let (mut client, keys) = (client(node, token), ["{t}app:list", "{t}app:count"]);
        assert!(eval(&mut client, stray, &keys).starts_with("-NOPERM"));
        assert_eq!(eval(&mut client, count, &keys), MEMBERS.to_string());
    }
}

#[test]
fn algebra_with_a_small_set_leaves_a_large_one_where_it_is() {
    let cluster = Cluster::start(4, &[LISTENS, WAITS, NO_SYNC]);
    let mut client = Client::of(cluster.node(0));
    fill(&mut client, "SADD", "large");
    assert_eq!(client.ask("ZUNIONSTORE sorted 1 large WEIGHTS 2"), "10000");
    let (early, late) = (member(7), member(9_000));
    assert_eq!(client.ask(&format!("SADD small {late} own {early}")), "3");
    let before = peer_bytes(&cluster);
    for node in 0..4 {
        let mut client = Client::of(cluster.node(node));
        for (request, reply) in [
            ("SINTER small large", &*format!("[{late} {early}]")),
            ("SINTER large small", &format!("[{early} {late}]")),
            ("SINTER large none", "[]"),
            ("SINTERCARD 2 large small", "2"),
            ("SINTERSTORE result large small", "2"),
            ("SDIFF small large", "[own]"),
            ("ZDIFFSTORE result 2 small sorted", "1"),
            ("ZINTERCARD 2 sorted small", "2"),
            (
                "ZINTER 3 sorted small large WITHSCORES",
                &format!("[{early} 4 {late} 4]"),
            ),
        ] {
            assert_eq!(client.ask(request), reply, "{request}");
        }
        assert!(client.ask("SINTER none sorted").starts_with("-WRONGTYPE"));
    }
    let bytes = peer_bytes(&cluster) - before;
    assert!(bytes < 400_000, "{bytes}");
}

#[test]
fn an_intersection_adds_the_scores_of_its_largest_set_last() {
    let node = Node::start(&[LISTENS]);
    let (mut client, shared) = (Client::of(&node), member(7));
    fill(&mut client, "SADD", "large");
    assert_eq!(client.ask(&format!("SADD small a b c {shared}")), "4");
    assert_eq!(
        client.ask("ZINTER 3 large small small WEIGHTS 1 1e30 -1e30 WITHSCORES"),
        format!("[{shared} 1]")
    );
}

#[test]
fn intersections_in_a_transaction_copy_no_large_set() {
    let slots = ("HYPERCACHE_PLACEMENT", "slots");
    let node = Node::start(&[LISTENS, SMALL_VALUES, LARGE_COLLECTIONS, slots]);
    let mut client = Client::of(&node);
    fill(&mut client, "SADD", "{t}large");
    // Four copies would exceed the work limit.
    let mut requests = vec!["SADD {t}small a b", "SADD {t}large a"];
    requests.extend(["SINTER {t}large {t}small"; 4]);
    assert_eq!(client.transaction(&requests), "[2 1 [a] [a] [a] [a]]");
}
