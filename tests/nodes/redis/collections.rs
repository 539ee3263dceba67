//! Collections as items of a cluster. tests/conformance/collections compares their replies with Valkey's.

use std::collections::BTreeSet;
use std::thread;

use super::client::{Client, LISTENS, cluster, request};
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{MEMCACHED, Node};

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// For each type: a write, a read, and its reply.
const SAMPLES: [(&str, &str, &str); 4] = [
    ("HSET hash a 1 b 2", "HGETALL hash", "[a 1 b 2]"),
    ("RPUSH list a b", "LRANGE list 0 -1", "[a b]"),
    ("SADD set a b", "SMEMBERS set", "[a b]"),
    (
        "ZADD zset 2 b 0.5 a",
        "ZRANGE zset 0 -1 WITHSCORES",
        "[a 0.5 b 2]",
    ),
];

pub fn write_samples(client: &mut Client) {
    for (write, ..) in SAMPLES {
        assert_eq!(client.ask(write), "2", "{write}");
    }
}

pub fn assert_samples(client: &mut Client) {
    for (_, read, reply) in SAMPLES {
        assert_eq!(client.ask(read), reply, "{read}");
    }
}

#[test]
fn a_collection_expires_as_a_whole() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let replies = client.transaction(&["SADD set a", "PEXPIRE set 50", "SADD set b", "PTTL set"]);
    assert_eq!(replies, "[1 1 1 50]");
    until("the set expires", || client.ask("SCARD set") == "0");
    assert_eq!(client.transaction(&["RPUSH set c", "TTL set"]), "[1 -1]");
}

#[test]
fn a_full_node_evicts_collections_but_not_a_lock_in_a_hash() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_CAPACITY", "200")]);
    let mut client = Client::of(&node);
    let lock = "EVAL 'redis.call(\"hincrby\", KEYS[1], \"owner\", 1) \
                return redis.call(\"pexpire\", KEYS[1], 600000)' 1";
    assert_eq!(client.ask(&format!("{lock} lock")), "1");
    // One that has outgrown the size of a lock is an ordinary item again.
    assert_eq!(client.ask(&format!("{lock} grown")), "1");
    assert_eq!(
        client.ask(&format!("HSET grown more {}", "x".repeat(300))),
        "1"
    );
    let fill = |key| format!("SADD {key} a b\r\nSCARD {key}\r\nSCARD {key}\r\n");
    client.send(String::from_iter((0..2000).map(fill)));
    (0..3 * 2000).for_each(|_| drop(client.reply()));
    client.send(String::from_iter(
        (0..2000).map(|key| format!("SCARD {key}\r\n")),
    ));
    let sizes = BTreeSet::from_iter((0..2000).map(|_| client.reply()));
    assert_eq!(Vec::from_iter(sizes), ["0", "2"]);
    assert_eq!(client.ask("HGET lock owner"), "1");
    assert_eq!(client.ask("EXISTS grown"), "0");
}

#[test]
#[ignore = "slow"]
fn collections_are_repaired_until_every_node_has_been_replaced() {
    let mut cluster = cluster();
    write_samples(&mut Client::of(cluster.node(0)));
    for node in 0..3 {
        cluster.restart(node);
    }
    (0..3).for_each(|node| assert_samples(&mut Client::of(cluster.node(node))));
}

#[test]
fn a_snapshot_keeps_types_and_expiries() {
    let folder = Folder::new();
    let settings = [LISTENS, ("HYPERCACHE_SNAPSHOT_DIR", &folder.path(""))];
    let mut node = Node::start(&settings);
    write_samples(&mut Client::of(&node));
    assert_eq!(Client::of(&node).ask("EXPIRE zset 3600"), "1");
    node.stop();

    let node = Node::start(&settings);
    let mut client = Client::of(&node);
    assert_samples(&mut client);
    assert_eq!(client.ask("PERSIST zset"), "1");
}

#[test]
fn a_write_beyond_the_size_limit_changes_nothing() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_VALUE_LIMIT", "1000")]);
    let mut client = Client::of(&node);
    let [a, b] = ["a", "b"].map(|letter| letter.repeat(600));
    assert_eq!(client.ask(&format!("SADD one {a}")), "1");
    assert_eq!(client.ask(&format!("SADD other {b}")), "1");
    let refusal = "-ERR the set would have 1205 bytes, more than 1000; nothing was changed: \
                   see HYPERCACHE_COLLECTION_LIMIT";
    assert_eq!(client.ask(&format!("SADD one {b}")), refusal);
    assert_eq!(client.ask("SUNIONSTORE one one other"), refusal);
    assert_eq!(client.ask(&format!("SMOVE other one {b}")), refusal);
    assert_eq!(client.ask("SMEMBERS one"), format!("[{a}]"));
    assert_eq!(client.ask("SMEMBERS other"), format!("[{b}]"));
    for repeats in ["-2000", "-9223372036854775807"] {
        let reply = client.ask(&format!("SRANDMEMBER one {repeats}"));
        assert_eq!(reply, "-ERR the reply would exceed 1052576 bytes");
    }
}

#[test]
fn other_protocols_neither_read_nor_extend_a_collection() {
    let node = Node::start(&[LISTENS, MEMCACHED]);
    let (mut redis, mut http) = (Client::of(&node), node.connect());
    write_samples(&mut redis);
    assert_eq!(http.get("/v1/cache/set").status, 409);
    for route in ["append", "prepend", "add"] {
        let body = if route == "add" { "" } else { "1" };
        assert_eq!(
            http.post(&format!("/v1/cache/set/{route}"), body).status,
            409
        );
    }
    let batch = http
        .post("/v1/cache/batch/get", r#"{"keys": ["set"]}"#)
        .json();
    assert_eq!(batch["results"][0]["code"], "CONFLICT", "{batch}");
    assert_eq!(http.request("HEAD", "/v1/cache/set", "", b"").status, 200);
    http.request("PATCH", "/v1/cache/set?ttl=1h", "", b"")
        .done();

    let mut memcached = node.connect_to("memcached");
    for (request, reply) in [
        ("get set", "END"),
        ("gat 3600 set", "END"),
        ("mg set v", "EN"),
        ("add set 0 0 1\r\nx", "NOT_STORED"),
        ("append set 0 0 1\r\nx", "CLIENT_ERROR the key holds a hash"),
        ("incr set 1", "CLIENT_ERROR the key holds a hash"),
    ] {
        memcached.send(format!("{request}\r\n"));
        let line = memcached.line();
        assert!(line.starts_with(reply), "{request}: {line}");
    }
    assert_samples(&mut redis);
    assert_eq!(http.put("/v1/cache/set", b"text").status, 200);
    assert_eq!(redis.ask("SCARD set"), WRONG_TYPE);
}

#[test]
fn scan_finds_the_keys_of_one_type_on_all_nodes() {
    let cluster = Cluster::start(4, &[LISTENS]);
    let mut client = Client::of(cluster.node(0));
    write_samples(&mut client);
    client.ask("SET string 1");
    client.ask("HSET entry absexp -1 sldexp -1 data x");
    for node in 0..4 {
        let mut client = Client::of(cluster.node(node));
        for (name, keys) in [
            ("HASH", "entry hash"),
            ("zset", "zset"),
            ("string", "string"),
            ("stream", ""),
        ] {
            let page = client.ask(&format!("SCAN 0 TYPE {name} COUNT 10000"));
            assert_eq!(page, format!("[0 [{keys}]]"));
        }
    }
}

#[test]
fn of_concurrent_renames_one_succeeds() {
    let cluster = cluster();
    let mut clients = [0, 1, 2].map(|node| Client::of(cluster.node(node)));
    for round in 0..10 {
        assert_eq!(clients[0].ask("HSET session user ann"), "1");
        for (node, client) in clients.iter_mut().enumerate() {
            client.send(format!("RENAME session {round}-{node}\r\n"));
        }
        let mut replies = clients.each_mut().map(Client::reply);
        replies.sort();
        assert_eq!(replies, ["-ERR no such key", "-ERR no such key", "OK"]);
    }
}

#[test]
fn random_picks_reach_every_member() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for request in ["SRANDMEMBER set", "SRANDMEMBER set 2", "SPOP set"] {
        let pick = |_| {
            client.ask("SADD set a b c d e");
            let reply = client.ask(request);
            reply.trim_start_matches('[')[..1].to_owned()
        };
        assert_eq!(
            BTreeSet::from_iter((0..200).map(pick)).len(),
            5,
            "{request}"
        );
    }
}

#[test]
fn concurrent_pops_give_each_element_to_one_client() {
    let cluster = cluster();
    let elements = Vec::from_iter((100..160).map(|element| element.to_string()));
    let pushed = Client::of(cluster.node(0)).ask(&format!("RPUSH jobs {}", elements.join(" ")));
    assert_eq!(pushed, "60");
    let mut popped: Vec<String> = thread::scope(|scope| {
        let pop = |node| {
            let mut client = Client::of(cluster.node(node));
            scope.spawn(move || Vec::from_iter((0..20).map(|_| client.ask("LPOP jobs"))))
        };
        let threads = [0, 1, 2].map(pop);
        threads
            .into_iter()
            .flat_map(|one| one.join().unwrap())
            .collect()
    });
    popped.sort();
    assert_eq!(popped, elements);
}

#[test]
fn every_key_of_a_command_needs_its_scope() {
    let folder = Folder::new();
    let policy = "tokens: [{id: a, token: a, scopes: ['read:0/my', 'write:0/my', 'write:0/drop']}]";
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_AUTH_CONFIG", &folder.file("policy", policy)),
    ]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("AUTH a"), "OK");
    assert_eq!(client.ask("SADD my1 a"), "1");
    assert_eq!(client.ask("ZUNIONSTORE my2 1 my1 WEIGHTS 2"), "1");
    assert_eq!(client.ask("COPY my1 my3 DB 0"), "1");
    for request in [
        "RENAME my1 other",
        "RENAME drop my1",
        "COPY my1 my2 DB 1",
        "SUNION my1 other",
        "SUNIONSTORE my1 drop",
        "ZUNIONSTORE other 1 my1",
        "ZUNIONSTORE my2 2 my1 other",
        "ZRANGESTORE my2 other 0 -1",
        "LMPOP 2 my1 other LEFT",
        "SPOP drop",
    ] {
        let reply = client.ask(request);
        assert!(reply.starts_with("-NOPERM"), "{request}: {reply}");
    }
}

#[test]
fn copy_reaches_another_database() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    write_samples(&mut client);
    for key in ["hash", "list", "set", "zset"] {
        assert_eq!(client.ask(&format!("COPY {key} {key} DB 3")), "1");
    }
    assert_eq!(
        client.ask("COPY set set DB 16"),
        "-ERR DB index is out of range"
    );
    assert_eq!(client.ask("SELECT 3"), "OK");
    assert_samples(&mut client);
}

/// Sends a command with many arguments, and reads its reply.
fn ask_with(client: &mut Client, first: &str, rest: impl IntoIterator<Item = String>) -> String {
    client.send(request(first.split(' ').map(str::to_owned).chain(rest)));
    client.reply()
}

/// Members times keys would take longer than the client waits.
#[test]
fn a_difference_takes_many_members_and_many_keys() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let members = (0..60_000).map(|member| member.to_string());
    assert_eq!(ask_with(&mut client, "SADD all", members), "60000");
    for seen in 0..100 {
        assert_eq!(client.ask(&format!("SADD seen:{seen} {seen} other")), "2");
    }
    for command in ["SDIFFSTORE left all", "ZDIFFSTORE left 9001 all"] {
        let keys = (0..9000).map(|seen| format!("seen:{seen}"));
        assert_eq!(ask_with(&mut client, command, keys), "59900");
    }
}

#[test]
fn a_repeated_set_counts_once() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let members = (0..1000).map(|member| format!("{member:0100}"));
    assert_eq!(ask_with(&mut client, "SADD big", members), "1000");
    assert_eq!(client.ask("SADD small a"), "1");
    for (command, count) in [
        ("SUNIONSTORE result small", "1001"),
        ("SINTERCARD 5000", "1000"),
        ("ZINTERCARD 5000", "1000"),
        ("SDIFFSTORE result", "0"),
        ("ZDIFFSTORE result 5001 small", "1"),
    ] {
        let keys = vec!["big".to_owned(); 5000];
        assert_eq!(ask_with(&mut client, command, keys), count, "{command}");
    }
    let weighted = client.ask("ZUNION 2 small small WEIGHTS 2 3 WITHSCORES");
    assert_eq!(weighted, "[a 5]");
}

#[test]
fn a_union_into_one_of_its_sources_loses_no_members() {
    let cluster = cluster();
    let mut clients = [0, 1, 2, 0].map(|node| Client::of(cluster.node(node)));
    for round in 0..10 {
        for (own, client) in clients.iter_mut().enumerate() {
            client.ask(&format!("SADD own{own} {own}.{round}"));
        }
        for union in ["SUNIONSTORE set set", "ZUNIONSTORE sorted 2 sorted"] {
            for (own, client) in clients.iter_mut().enumerate() {
                client.send(format!("{union} own{own}\r\n"));
            }
            // Each has added one member to what the one before it left.
            let mut sizes = clients
                .each_mut()
                .map(|it| it.reply().parse::<u32>().unwrap());
            sizes.sort_unstable();
            assert_eq!(sizes, [1, 2, 3, 4].map(|added| 4 * round + added));
        }
    }
}

/// Reads of parts of values of 800 KB, through an owner and through a node that is none.
fn parts_are_computed_by_an_owner(level: &str) {
    let cluster = Cluster::start(5, &[LISTENS, ("HYPERCACHE_REDIS_CONSISTENCY", level)]);
    let members = || (0..2_000).map(|n| format!("{n:0400}"));
    let pairs = || {
        members()
            .enumerate()
            .flat_map(|(n, it)| [n.to_string(), it])
    };
    let writes: [(_, Vec<_>, _); 5] = [
        (
            "HSET",
            pairs().collect(),
            "HGET k 7;HMGET k 1 x;HLEN k;HEXISTS k x;HSTRLEN k 3",
        ),
        (
            "RPUSH",
            members().collect(),
            "LRANGE k -3 -1;LINDEX k 9;LLEN k",
        ),
        (
            "SADD",
            members().collect(),
            "SISMEMBER k x;SCARD k;MEMORY USAGE k",
        ),
        (
            "ZADD",
            pairs().collect(),
            "ZRANGE k 5 6 WITHSCORES;ZCOUNT k 3 (9;ZSCORE k x",
        ),
        (
            "SET",
            vec![members().collect()],
            "STRLEN k;GETRANGE k 90 99",
        ),
    ];
    let owners = cluster.owners("k");
    let outsider = (0..5).find(|node| !owners.contains(node)).unwrap();
    let received = || cluster.metric(outsider, "PeerBytesReceived");
    let [mut near, mut far] = [owners[0], outsider].map(|node| Client::of(cluster.node(node)));
    for (write, arguments, reads) in writes {
        near.ask("DEL k");
        ask_with(&mut near, &format!("{write} k"), arguments);
        assert_eq!(near.ask("EXPIREAT k 4000000000"), "1");
        // Now every owner that answers has it.
        until("the expiry is seen", || far.ask("TTL k").len() > 2);
        let before = received();
        let common = "TYPE k;EXISTS k;EXISTS k k x;OBJECT ENCODING k";
        for read in reads.split(';').chain(common.split(';')) {
            for hello in ["HELLO 2", "HELLO 3"] {
                let [expected, reply] = [&mut near, &mut far].map(|client| {
                    client.ask(hello);
                    client.ask(read)
                });
                assert_eq!(reply, expected, "{read} after {hello}");
                assert!(!reply.starts_with('-'), "{read}: {reply}");
            }
        }
        let expiry: i64 = far.ask("EXPIRETIME k").parse().unwrap();
        assert!(expiry.abs_diff(4_000_000_000) <= 1, "{expiry}");
        let bytes = received() - before;
        // Less than one copy of the value: anti-entropy's digests count too.
        assert!(bytes < 400_000, "{bytes} bytes after {write}");
    }
    assert_eq!(far.ask("HGET k a"), WRONG_TYPE);
}

#[test]
fn a_node_without_the_key_fetches_only_the_reply() {
    parts_are_computed_by_an_owner("ONE");
}

#[test]
fn a_quorum_read_fetches_only_the_reply() {
    parts_are_computed_by_an_owner("QUORUM");
}
