//! Key events and `notify-keyspace-events`. tests/simulation/key_events.rs has the faults.

use std::collections::BTreeSet;

use super::client::{Client, LISTENS};
use super::cluster_mode::{self, Map};
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{MEMCACHED, Node};

const ONE_CORE: (&str, &str) = ("HYPERCACHE_CORES", "1");
const SLOTS: (&str, &str) = ("HYPERCACHE_PLACEMENT", "slots");
const ALL_EVENTS: (&str, &str) = ("HYPERCACHE_REDIS_KEY_EVENTS", "AE");

/// Requests in their order, each with its events. `a` and `b` are the keys. Valkey 9.1 sends the same,
/// but `expired` for the negative `EXPIRE`, where Redis documents `del`.
const EVENTS: &[(&str, &str)] = &[
    ("SET a 1", "set a"),
    ("SET a 1 EX 600", "set a, expire a"),
    ("SET a 2 NX", ""),
    ("SET a 2 KEEPTTL", "set a"),
    ("SET a 2 GET EX 600", "set a, expire a"),
    ("DECRBY a 2", "incrby a"),
    ("INCRBYFLOAT a 0.5", "incrbyfloat a"),
    ("APPEND a x", "append a"),
    ("SETRANGE a 1 y", "setrange a"),
    ("INCR a", ""),
    ("PERSIST a", "persist a"),
    ("PERSIST a", ""),
    ("GETEX a EX 600", "expire a"),
    ("EXPIRE a 900 GT", "expire a"),
    ("GETSET a 1", "set a"),
    ("COPY a b", "copy_to b"),
    ("RENAME a b", "rename_from a, rename_to b"),
    ("UNLINK a b", "del b"),
    ("MSET a 1 b 2", "set a, set b"),
    ("GETDEL a", "del a"),
    ("EXPIRE b -1", "del b"),
    ("EXPIRE b 5", ""),
    ("SETBIT a 9 1", "setbit a"),
    ("BITFIELD a SET u4 0 3", "setbit a"),
    ("BITOP NOT b a", "set b"),
    ("DEL a", "del a"),
    ("BITOP OR b a", "del b"),
    ("PFADD a 1", "pfadd a"),
    ("PFADD a 1", ""),
    ("PFMERGE a a", "pfadd a"),
    ("DEL a", "del a"),
    ("HSET a f 1", "hset a"),
    ("HMSET a f 1", "hset a"),
    ("HSETNX a f 2", ""),
    ("HINCRBY a f 1", "hincrby a"),
    ("HINCRBYFLOAT a f 1", "hincrbyfloat a"),
    ("HDEL a g", ""),
    ("HDEL a f", "hdel a, del a"),
    ("RPUSH a 1 2 3 4 5", "rpush a"),
    ("LPUSHX a 0", "lpush a"),
    ("LINSERT a BEFORE 1 x", "linsert a"),
    ("LSET a 0 y", "lset a"),
    ("LREM a 0 x", "lrem a"),
    ("LTRIM a 1 -1", "ltrim a"),
    ("LMOVE a a LEFT RIGHT", "rpush a, lpop a"),
    ("LMPOP 2 b a RIGHT", "rpop a"),
    ("LPOP a 9", "lpop a, del a"),
    ("SADD a 1 2", "sadd a"),
    ("SADD a 1", ""),
    ("SMOVE a b 1", "srem a, sadd b"),
    ("SUNIONSTORE b a b", "sunionstore b"),
    ("SDIFFSTORE b a b", "del b"),
    ("SPOP a", "spop a, del a"),
    ("ZADD a 1 x 2 y 3 z", "zadd a"),
    ("ZADD a INCR 1 x", "zincr a"),
    ("ZINCRBY a 1 x", "zincr a"),
    ("ZRANGESTORE b a 0 0", "zrangestore b"),
    ("ZMPOP 1 b MAX", "zpopmax b, del b"),
    ("ZREMRANGEBYRANK a 0 0", "zremrangebyrank a"),
    ("ZREM a x z", "zrem a, del a"),
    (
        r#"EVAL "for i = 1, 9 do redis.call('incr', KEYS[1]) end redis.call('del', KEYS[1])" 1 a"#,
        "incrby a, incrby a, incrby a, incrby a, incrby a, incrby a, incrby a, incrby a, incrby a, del a",
    ),
];

fn subscriber(mut client: Client, pattern: &str) -> Client {
    let confirmed = client.ask(&format!("PSUBSCRIBE {pattern}"));
    assert_eq!(confirmed, format!("[psubscribe {pattern} 1]"));
    client
}

fn listener(node: &Node) -> Client {
    subscriber(Client::of(node), "__keyevent@0__:*")
}

/// The end of the next message's channel, and its payload.
fn next_event(listener: &mut Client) -> String {
    let message = listener.reply();
    let (_, event) = message.rsplit_once("__:").expect(&message);
    event.trim_end_matches(']').to_owned()
}

/// The events up to that of a write which it makes now. The writer's node must have one core.
fn events_so_far(listener: &mut Client, writer: &mut Client) -> String {
    assert_eq!(writer.ask("SET end 1"), "OK");
    let events = std::iter::repeat_with(|| next_event(listener));
    Vec::from_iter(events.take_while(|event| event != "set end")).join(", ")
}

/// `run` sends a request, whose keys have got this `tag`.
fn check_events(nodes: [&Node; 2], tag: &str, run: impl Fn(&mut Client, &str)) {
    let (mut listener, mut writer) = (listener(nodes[0]), Client::of(nodes[1]));
    let tagged = |word: &str| match word {
        "a" | "b" => format!("{tag}{word}"),
        _ => word.to_owned(),
    };
    for (request, expected) in EVENTS {
        run(
            &mut writer,
            &Vec::from_iter(request.split(' ').map(tagged)).join(" "),
        );
        let heard = events_so_far(&mut listener, &mut writer).replace(tag, "");
        assert_eq!(heard, *expected, "{request}");
    }
}

fn alone(writer: &mut Client, request: &str) {
    writer.ask(request);
}

fn in_transaction(writer: &mut Client, request: &str) {
    writer.transaction(&["GET {t}c", request]);
}

#[test]
fn commands_have_the_events_of_redis_on_a_single_node() {
    let node = Node::start(&[LISTENS, ONE_CORE, SLOTS, ALL_EVENTS]);
    check_events([&node; 2], "{t}", alone);
    check_events([&node; 2], "{t}", in_transaction);
}

#[test]
fn commands_have_them_once_in_a_cluster() {
    let cluster = Cluster::start(4, &[LISTENS, SLOTS, ALL_EVENTS]);
    let owners = cluster.owners("{t}");
    let other = cluster.node((0..4).find(|it| !owners.contains(it)).unwrap());
    let owner = cluster.node(owners[0]);
    check_events([owner, other], "{t}", alone);
    check_events([other, owner], "{t}", alone);
    check_events([other, owner], "{t}", in_transaction);
}

#[test]
fn a_script_that_fails_announces_nothing() {
    let node = Node::start(&[LISTENS, ONE_CORE, ALL_EVENTS]);
    let (mut listener, mut writer) = (listener(&node), Client::of(&node));
    let failing = r#"EVAL "redis.call('del', KEYS[1]) error('no')" 1 a"#;
    writer.transaction(&["SET a 1", failing, "APPEND a 2"]);
    assert_eq!(events_so_far(&mut listener, &mut writer), "set a, append a");
}

#[test]
fn a_change_that_an_owner_computes_for_another_node_has_its_events() {
    let cluster = Cluster::start(4, &[LISTENS, SLOTS, ALL_EVENTS]);
    let owners = cluster.owners("big");
    let other = cluster.node((0..4).find(|it| !owners.contains(it)).unwrap());
    let (mut listener, mut writer) = (listener(other), Client::of(other));
    let members = (0..3000).map(|number| format!("member{number}"));
    writer.ask_words(
        ["SADD".to_owned(), "big".to_owned()]
            .into_iter()
            .chain(members),
    );
    writer.ask("SREM big member1");
    writer.ask("EXPIRE big 600");
    writer.ask("SMOVE big {big}2 member2");
    assert_eq!(
        events_so_far(&mut listener, &mut writer),
        "sadd big, srem big, expire big, srem big, sadd {big}2"
    );
}

#[test]
fn other_protocols_have_events_too_but_flushes_have_none() {
    let node = Node::start(&[LISTENS, MEMCACHED, ONE_CORE, ALL_EVENTS]);
    let (mut listener, mut writer) = (listener(&node), Client::of(&node));
    node.connect().put("/v1/cache/a", b"1");
    assert_eq!(next_event(&mut listener), "set a");
    node.connect().put("/v1/ns/shop/cache/a", b"1");
    let mut memcached = node.connect_to("memcached");
    memcached.send("touch a 600\r\ndelete a\r\nset b 0 0 1\r\n1\r\n");
    assert_eq!(
        [(); 3].map(|()| memcached.line()),
        ["TOUCHED", "DELETED", "STORED"]
    );
    writer.ask("FLUSHALL");
    assert_eq!(
        events_so_far(&mut listener, &mut writer),
        "expire a, del a, set b"
    );
}

#[test]
fn an_event_goes_to_the_channel_of_its_key_and_names_its_database() {
    let node = Node::start(&[LISTENS]);
    let [mut listener, mut writer] = [(); 2].map(|()| Client::of(&node));
    listener.ask("SUBSCRIBE __keyspace@12__:h*");
    assert_eq!(writer.ask("CONFIG SET notify-keyspace-events Kh"), "OK");
    for request in [
        "HSET h* f 1",
        "SELECT 12",
        "HSET g f 1",
        "SET h* 1",
        "DEL h*",
        "HINCRBY h* f 1",
    ] {
        writer.ask(request);
    }
    assert_eq!(listener.reply(), "[message __keyspace@12__:h* hincrby]");
    until("it is counted", || node.metric("key_events_total") > 0);
    assert_eq!(node.metric("key_events_total"), 1);
}

/// Stores keys that expire soon, half of them as locks.
fn store_brief(writer: &mut Client, keys: usize) {
    let set = |key| format!("SET k{key} 1 PX 300{}\r\n", ["", " NX"][key % 2]);
    for first in (0..keys).step_by(500) {
        let some = first..keys.min(first + 500);
        writer.send(String::from_iter(some.clone().map(set)));
        some.for_each(|_| assert_eq!(writer.reply(), "OK"));
    }
}

fn expect_each_expiry_once(listener: &mut Client, keys: usize) {
    let heard = BTreeSet::from_iter((0..keys).map(|_| next_event(listener)));
    assert_eq!(
        heard,
        (0..keys).map(|key| format!("expired k{key}")).collect()
    );
}

#[test]
fn an_expiry_is_announced_without_a_read() {
    let expiries = ("HYPERCACHE_REDIS_KEY_EVENTS", "Ex");
    for nodes in [1, 4] {
        let cluster = Cluster::start(nodes, &[LISTENS, expiries, ("HYPERCACHE_CORES", "2")]);
        let mut listener = listener(cluster.node(0));
        store_brief(&mut Client::of(cluster.node(nodes - 1)), 200);
        expect_each_expiry_once(&mut listener, 200);
        let sum = |name| {
            (0..nodes)
                .map(|it| cluster.node(it).metric(name))
                .sum::<u64>()
        };
        until("no owner has a value", || sum("items") == 0);
        assert_eq!(sum("key_events_total"), 200);
    }
}

#[test]
fn an_eviction_is_announced() {
    let small = [
        ("HYPERCACHE_CAPACITY", "100"),
        ("HYPERCACHE_EVICTION", "lru"),
    ];
    let evictions = ("HYPERCACHE_REDIS_KEY_EVENTS", "Ee");
    let node = Node::start(&[LISTENS, ONE_CORE, evictions, small[0], small[1]]);
    let (mut listener, mut writer) = (listener(&node), Client::of(&node));
    (0..120).for_each(|key| drop(writer.ask(&format!("SET k{key} 1"))));
    assert_eq!(next_event(&mut listener), "evicted k0");
}

#[test]
fn each_shard_announces_its_own_slots() {
    let cluster = cluster_mode::start(2, &[("HYPERCACHE_REDIS_KEY_EVENTS", "E$")]);
    let map = Map::with_shards(cluster.node(0), 4);
    map.await_spread();
    let listen = |shard| (shard, subscriber(Client::at(shard), "__keyevent@0__:*"));
    let listeners = Vec::from_iter(map.shards().into_iter().map(listen));
    map.expect(60, |key| format!("SET {key} v"), "OK");
    for (shard, mut listener) in listeners {
        let keys = (0..60).map(|key| format!("key{key}"));
        let own = keys.filter(|key| map.shard_of(key) == shard);
        let expected = BTreeSet::from_iter(own.map(|key| format!("set {key}")));
        let heard = BTreeSet::from_iter(expected.iter().map(|_| next_event(&mut listener)));
        assert_eq!(heard, expected);
    }
}

#[test]
fn shards_and_standbys_announce_each_key_once_while_a_node_drains() {
    let cluster = cluster_mode::start(3, &[("HYPERCACHE_REDIS_KEY_EVENTS", "KE$")]);
    let map = Map::with_shards(cluster.node(0), 6);
    let like_redisson = |address: &str| {
        let mut client = Client::at(address);
        assert_eq!(client.ask("PING"), "PONG");
        client
    };
    let listen = |address: &str| subscriber(like_redisson(address), "__keyevent@0__:*");
    let mut listeners = Vec::from_iter(map.shards().into_iter().map(listen));
    let home = cluster.address(2, 17001);
    let (watched, mut watcher) = (map.keys_at(&home).next().unwrap(), Client::at(&home));
    watcher.ask(&format!("SUBSCRIBE __keyspace@0__:{watched}"));
    let mut peer = crate::support::node::Client::connect(&cluster.peer_address(2));
    assert_eq!(peer.request("POST", "/dist/drain", "", b"").status, 200);
    (0..3).for_each(|node| _ = Map::with_shards(cluster.node(node), 4));
    let standbys = [0, 1].map(|node| cluster.address(node, 17000));
    let mut plain = listen(&standbys[0]);
    like_redisson(&standbys[0]).ask("CLUSTER NODES");
    listeners.extend(standbys.iter().map(|it| listen(it)));

    let mut writer = Client::of(cluster.node(0));
    let mut expected = Vec::from_iter((0..60).map(|key| format!("set key{key}")));
    for event in &expected {
        assert_eq!(writer.ask(&format!("{event} v")), "OK");
        assert_eq!(next_event(&mut plain), *event);
    }
    let mut heard = Vec::new();
    until("all events have come", || {
        for listener in &mut listeners {
            listener.send("PING\r\n");
            let replies = std::iter::repeat_with(|| listener.reply());
            let events = replies.take_while(|it| it != "[pong ]");
            heard.extend(events.map(|it| it.rsplit(':').next().unwrap().replace(']', "")));
        }
        heard.len() >= expected.len()
    });
    heard.sort();
    expected.sort();
    assert_eq!(heard, expected);
    writer.ask(&format!("SET {watched} v"));
    assert_eq!(
        watcher.reply(),
        format!("[message __keyspace@0__:{watched} set]")
    );
}

#[test]
fn the_choice_of_events_outlives_flushes_and_restarts() {
    let mut cluster = Cluster::start(3, &[LISTENS, ALL_EVENTS]);
    let get = |node: &Node| Client::of(node).ask("CONFIG GET notify-*");
    assert_eq!(get(cluster.node(0)), "[notify-keyspace-events AE]");
    for request in [
        "CONFIG SET notify-keyspace-events E$x",
        "FLUSHALL",
        "SCRIPT FLUSH",
    ] {
        assert_eq!(Client::of(cluster.node(0)).ask(request), "OK");
    }
    let mut listener = listener(cluster.node(1));
    cluster.stop(0);
    cluster.launch(0);
    cluster.settle();
    assert_eq!(get(cluster.node(0)), "[notify-keyspace-events $xE]");
    let mut writer = Client::of(cluster.node(0));
    until("the new process knows of the listener", || {
        writer.ask("SET a 1 EX 600");
        cluster.node(0).metric("key_events_total") > 0
    });
    assert!(!events_so_far(&mut listener, &mut writer).contains("expire"));
}

#[test]
fn the_choice_of_events_is_in_a_snapshot() {
    let folder = Folder::new();
    let path = folder.path("");
    let env = [LISTENS, ("HYPERCACHE_SNAPSHOT_DIR", path.as_str())];
    let mut node = Node::start(&env);
    Client::of(&node).ask("CONFIG SET notify-keyspace-events E$");
    Client::of(&node).ask("FLUSHALL");
    node.stop();
    let node = Node::start(&env);
    assert_eq!(
        events_so_far(&mut listener(&node), &mut Client::of(&node)),
        ""
    );
}

#[test]
fn unknown_letters_change_nothing() {
    let node = Node::start(&[LISTENS, ALL_EVENTS]);
    let mut client = Client::of(&node);
    for flags in ["En", "Km", "?", "E loglevel debug"] {
        let reply = client.ask(&format!("CONFIG SET notify-keyspace-events {flags}"));
        assert!(reply.starts_with("-ERR notify-keyspace-events"), "{reply}");
    }
    assert_eq!(
        client.ask("CONFIG GET notify-*"),
        "[notify-keyspace-events AE]"
    );
}

#[test]
fn an_identity_hears_only_of_keys_that_it_may_read() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens: [{id: all, token: all, scopes: [read, write]}, {id: one, token: one, scopes: ['read:0/e', 'write:0/e']}]",
    );
    let node = Node::start(&[
        LISTENS,
        ONE_CORE,
        ALL_EVENTS,
        ("HYPERCACHE_AUTH_CONFIG", &policy),
    ]);
    let [mut writer, mut one, mut narrowed] = ["all", "one", "all"].map(|token| {
        let mut client = Client::of(&node);
        assert_eq!(client.ask(&format!("AUTH {token}")), "OK");
        client
    });
    assert!(
        one.ask("CONFIG SET notify-keyspace-events K")
            .starts_with("-NOPERM")
    );
    let mut one = subscriber(one, "__key*");
    for request in ["HELLO 3", "PSUBSCRIBE __key*", "AUTH one"] {
        narrowed.ask(request);
    }
    for request in [
        "SET secret 1",
        "PUBLISH __keyring 1",
        "SELECT 1",
        "SET e1 1",
        "SELECT 0",
        "SET e2 1",
    ] {
        writer.ask(request);
    }
    assert_eq!(events_so_far(&mut one, &mut writer), "set e2");
    assert!(narrowed.reply().starts_with("-NOPERM"));
}

#[test]
#[ignore = "slow"]
fn more_expiries_than_the_queues_hold_are_all_announced() {
    const KEYS: usize = 30_000;
    let cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_REDIS_KEY_EVENTS", "Ex")]);
    let mut listener = listener(cluster.node(0));
    store_brief(&mut Client::of(cluster.node(1)), KEYS);
    expect_each_expiry_once(&mut listener, KEYS);
}

#[test]
fn the_event_of_a_move_precedes_those_of_later_writes() {
    const MOVES: usize = 200;
    let settings = [
        LISTENS,
        ("HYPERCACHE_REDIS_KEY_EVENTS", "Kl"),
        ("HYPERCACHE_CORES", "4"),
    ];
    let cluster = Cluster::start(3, &settings);
    let (mut listener, mut client) = (Client::of(cluster.node(1)), Client::of(cluster.node(0)));
    listener.ask("PSUBSCRIBE __keyspace@0__:to*");
    let requests = (0..MOVES).map(|it| {
        format!("RPUSH from{it} a b\r\nLMOVE from{it} to{it} LEFT RIGHT\r\nLSET to{it} 0 x\r\n")
    });
    client.send(String::from_iter(requests));
    for _ in 0..MOVES {
        assert_eq!([(); 3].map(|()| client.reply()), ["2", "a", "OK"]);
    }
    let mut pushed = BTreeSet::new();
    for _ in 0..2 * MOVES {
        let message = listener.reply();
        match message.rsplit_once(' ').unwrap() {
            (channel, "rpush]") => assert!(pushed.insert(channel.to_owned())),
            (channel, _) => assert!(pushed.contains(channel), "{message} comes first"),
        }
    }
}
