//! CLIENT TRACKING. tests/clients/messaging has real clients, on nodes that fail.

use super::client::{Client, LISTENS, request};
use super::pubsub::await_write_timeout;
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{MEMCACHED, Node};

fn tracking(node: &Node, options: &str) -> Client {
    let mut client = Client::of(node);
    client.ask("HELLO 3");
    assert_eq!(client.ask(&format!("CLIENT TRACKING ON {options}")), "OK");
    client
}

fn invalidation(key: &str) -> String {
    format!(">[invalidate [{key}]]")
}

/// What the client has been told of this node's writes so far, sorted.
fn invalidated(client: &mut Client) -> String {
    client.send("PING\r\n");
    let pushes = std::iter::repeat_with(|| client.reply()).take_while(|reply| reply != "PONG");
    let key = |push: String| push[">[invalidate [".len()..push.len() - 2].to_owned();
    let mut keys: Vec<String> = pushes.map(key).collect();
    keys.sort();
    keys.join(" ")
}

/// Sends requests, and returns the last reply.
fn ask_all(client: &mut Client, lines: &[&str]) -> String {
    lines.iter().fold(String::new(), |_, line| client.ask(line))
}

#[test]
fn a_key_that_was_read_is_invalidated_once() {
    let node = Node::start(&[LISTENS]);
    let (mut client, mut writer) = (tracking(&node, ""), Client::of(&node));
    assert_eq!(writer.ask("MSET a 1 b 1 c 1"), "OK");
    ask_all(
        &mut client,
        &["GET a", "MGET b missing", "SELECT 1", "TTL d"],
    );
    ask_all(&mut writer, &["INCR a", "DEL b", "MSET c 2 d 2 missing 2"]);
    assert_eq!(invalidated(&mut client), "a b missing");
    ask_all(&mut writer, &["SET a 3", "SELECT 1", "SET d 3"]);
    assert_eq!(invalidated(&mut client), "d");
    client.ask("GET e");
    until("the key is counted", || node.metric("tracked_keys") == 1);
    drop(client);
    until("it is forgotten", || node.metric("tracked_keys") == 0);
}

#[test]
fn keys_that_scripts_read_are_tracked() {
    let node = Node::start(&[LISTENS]);
    let (mut client, mut writer) = (tracking(&node, ""), Client::of(&node));
    let read = |key| format!("EVAL 'return redis.call(\"get\", KEYS[1])' 1 {key}");
    client.ask(&read("a"));
    client.transaction(&[read("b")]);
    assert_eq!(invalidated(&mut client), "");
    assert_eq!(writer.ask("MSET a 1 b 1 c 1"), "OK");
    assert_eq!(invalidated(&mut client), "a b");
}

#[test]
fn optin_and_optout_apply_to_the_next_command_or_transaction() {
    let node = Node::start(&[LISTENS]);
    let mut clients = [("OPTIN", "YES"), ("OPTOUT", "NO")].map(|(mode, answer)| {
        let mut client = tracking(&node, mode);
        let caching = format!("CLIENT CACHING {answer}");
        ask_all(
            &mut client,
            &["GET a", &caching, "GET b", "GET c", &caching],
        );
        assert_eq!(client.transaction(&["PTTL d", "GET d"]), "[-2 nil]");
        client.ask("GET e");
        client
    });
    Client::of(&node).ask("MSET a 1 b 1 c 1 d 1 e 1");
    assert_eq!(clients.each_mut().map(invalidated), ["b d", "a c e"]);
}

#[test]
fn an_own_write_invalidates_before_its_reply_unless_noloop_is_set() {
    let node = Node::start(&[LISTENS]);
    let mut client = tracking(&node, "");
    client.send("GET a\r\nSET a 1\r\n");
    let replies = [(); 3].map(|()| client.reply());
    assert_eq!(replies, ["nil", &invalidation("a"), "OK"]);

    assert_eq!(client.transaction(&["GET t", "SET t 1"]), "[nil OK]");
    assert_eq!(invalidated(&mut client), "t");

    let mut quiet = tracking(&node, "NOLOOP");
    assert_eq!(ask_all(&mut quiet, &["MGET a b", "SET b 1"]), "OK");
    assert_eq!(quiet.ask("SET a 2 NX"), "nil");
    assert_eq!(invalidated(&mut quiet), "");
    assert_eq!(client.ask("SET a 3"), "OK");
    assert_eq!(invalidated(&mut quiet), "a");
}

#[test]
fn expiry_eviction_and_flushes_invalidate() {
    let small = [
        ("HYPERCACHE_CAPACITY", "100"),
        ("HYPERCACHE_EVICTION", "lru"),
    ];
    let node = Node::start(&[LISTENS, small[0], small[1]]);
    let (mut client, mut writer) = (tracking(&node, ""), Client::of(&node));
    writer.ask("SET brief 1 PX 1000");
    if client.ask("GET brief") == "1" {
        assert_eq!(client.reply(), invalidation("brief"));
    }
    writer.ask("SET old 1");
    assert_eq!(client.ask("GET old"), "1");
    (0..400).for_each(|number| drop(writer.ask(&format!("SET k{number} 1"))));
    assert!(invalidated(&mut client).ends_with("old"));
    assert_eq!(client.ask("GET k399"), "1");
    writer.ask("FLUSHALL");
    assert_eq!(invalidated(&mut client), "k399");
}

#[test]
fn a_full_table_invalidates_keys_to_make_room() {
    const KEYS: usize = 10_000;
    let node = Node::start(&[LISTENS, ("HYPERCACHE_BUFFER_LIMIT", "64MiB")]);
    let mut client = tracking(&node, "");
    let mut invalidations = 0;
    for batch in 0..KEYS / 100 {
        let keys = (0..100).map(|number| format!("{batch}:{number:0>900}"));
        client.send(request(["MGET".to_owned()].into_iter().chain(keys)));
        while client.reply().starts_with('>') {
            invalidations += 1;
        }
    }
    invalidations += invalidated(&mut client).split_whitespace().count();
    assert!(invalidations > KEYS / 2);
    until("the others are tracked", || {
        node.metric("tracked_keys") == (KEYS - invalidations) as u64
    });
}

#[test]
fn tracking_is_refused_where_it_could_not_work_and_ends_with_off_and_reset() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens: [{id: a, token: t, scopes: [read, write]}]",
    );
    let node = Node::start(&[LISTENS, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let [mut client, mut writer] = [(); 2].map(|()| Client::of(&node));
    writer.ask("AUTH t");
    assert!(writer.ask("CLIENT TRACKING ON").contains("RESP3"));
    client.ask("HELLO 3");
    assert!(client.ask("CLIENT TRACKING ON").starts_with("-NOAUTH"));
    client.ask("AUTH t");
    for wrong in [
        "TRACKING ON PREFIX a",
        "TRACKING ON OPTIN OPTOUT",
        "TRACKING X",
        "CACHING YES",
    ] {
        assert!(
            client.ask(&format!("CLIENT {wrong}")).starts_with("-ERR"),
            "{wrong}"
        );
    }
    for end in ["CLIENT TRACKING OFF", "RESET"] {
        let redirect = ask_all(
            &mut client,
            &["CLIENT TRACKING ON", "GET k", "CLIENT GETREDIR"],
        );
        assert_eq!(redirect, "0");
        client.ask(end);
        writer.ask("INCR k");
        assert_eq!(invalidated(&mut client), "");
        assert_eq!(client.ask("CLIENT GETREDIR"), "-1");
    }
}

#[test]
fn a_paused_client_gets_its_invalidations_later() {
    // Longer than an invalidation may wait for a stuck request.
    let node = Node::start(&[LISTENS, ("HYPERCACHE_WRITE_TIMEOUT", "1s")]);
    let (mut client, mut writer) = (tracking(&node, ""), Client::of(&node));
    writer.send(request(["SET", "page", &"x".repeat(1 << 20)]));
    assert_eq!(writer.reply(), "OK");
    assert_eq!(client.ask("GET k"), "nil");
    client.send(request(["MGET"].into_iter().chain(["page"; 16])));
    client.0.stream.peek(&mut [0]).unwrap();
    assert_eq!(writer.ask("SET k new"), "OK");
    await_write_timeout(&node);
    assert!(client.reply().len() > 16 << 20);
    assert_eq!(client.reply(), invalidation("k"));
}

#[test]
fn hello_names_redis_only_if_the_node_is_told_to() {
    let hello = |env: &[_]| Client::of(&Node::start(env)).ask("HELLO 3");
    assert!(hello(&[LISTENS]).starts_with("[server hypercache version 7.2.4"));
    let compatible = ("HYPERCACHE_REDIS_COMPATIBILITY", "true");
    assert!(hello(&[LISTENS, compatible]).starts_with("[server redis version 7.4.0"));
}

/// Reads a key, past the invalidations that other replicas have caused for the same write.
fn cache(client: &mut Client, key: &str) -> String {
    client.send(format!("GET {key}\r\n"));
    let mut replies = std::iter::repeat_with(|| client.reply());
    replies.find(|reply| !reply.starts_with('>')).unwrap()
}

/// Reads a key after each of its invalidations, until it has this value.
fn follow(client: &mut Client, key: &str, value: &str) {
    loop {
        while client.reply() != invalidation(key) {}
        if cache(client, key) == value {
            return;
        }
    }
}

#[test]
fn a_node_without_a_replica_hears_of_writes_in_every_protocol_and_of_tags() {
    let cluster = Cluster::start(4, &[LISTENS, MEMCACHED, ("HYPERCACHE_CORES", "2")]);
    let owners = cluster.owners("k");
    let other = (0..4).find(|node| !owners.contains(node)).unwrap();
    let mut client = tracking(cluster.node(other), "");
    assert_eq!(cache(&mut client, "k"), "nil");

    Client::of(cluster.node(owners[0])).ask("SET k redis");
    follow(&mut client, "k", "redis");
    let mut memcached = cluster.node(owners[1]).connect_to("memcached");
    memcached.send("set k 0 0 9\r\nmemcached\r\n");
    follow(&mut client, "k", "memcached");
    let mut http = cluster.connect(owners[2]);
    http.request("PUT", "/v1/cache/k", "X-Cache-Tags: t\r\n", b"http")
        .done();
    follow(&mut client, "k", "http");
    assert_eq!(http.post("/v1/invalidate", r#"{"tags":["t"]}"#).status, 200);
    follow(&mut client, "k", "nil");
}

#[test]
fn the_invalidation_of_a_tag_leaves_untagged_keys_cached() {
    // With one mark, the later tags go to the tag log.
    for marks in ["4096", "1"] {
        let node = Node::start(&[LISTENS, ("HYPERCACHE_MARKS", marks)]);
        let (mut client, mut http) = (tracking(&node, ""), node.connect());
        ask_all(&mut client, &["SET plain 1", "MGET plain missing"]);
        for tag in 0..200 {
            let tags = format!("X-Cache-Tags: t{tag}\r\n");
            assert_eq!(http.request("PUT", "/v1/cache/k", &tags, b"v").status, 200);
            assert_eq!(client.ask("GET k"), "v");
            let body = format!(r#"{{"tags":["t{tag}"]}}"#);
            assert_eq!(http.post("/v1/invalidate", &body).status, 200);
            assert_eq!(invalidated(&mut client), "k");
        }
        assert_eq!(http.post("/v1/invalidate", r#"{"prefix":"p"}"#).status, 200);
        assert_eq!(invalidated(&mut client), "missing plain");
    }
}

#[test]
#[ignore = "slow"]
fn a_silent_node_invalidates_everything_and_a_stuck_request_disconnects() {
    // No node counts as dead, and no request times out.
    let patient = [
        ("HYPERCACHE_PEER_TIMEOUT", "10m"),
        ("HYPERCACHE_HEARTBEAT", "30s"),
    ];
    let cluster = Cluster::start(3, &[LISTENS, patient[0], patient[1]]);
    let mut client = tracking(cluster.node(0), "");
    assert_eq!(cache(&mut client, "k"), "nil");
    cluster.node(1).signal(libc::SIGSTOP);
    assert_eq!(client.reply(), invalidation("k"));

    // A tracked read needs a quorum, and the next invalidation waits behind its reply.
    cluster.node(2).signal(libc::SIGSTOP);
    client.send("GET k\r\n");
    while let Some(push) = client.try_reply() {
        assert_eq!(push, invalidation("k"));
    }
}

#[test]
fn a_script_is_not_told_of_a_write_that_it_has_read_back() {
    let node = Node::start(&[LISTENS]);
    let mut writer = Client::of(&node);
    let take = r#"EVAL "redis.call('set', KEYS[1], 1, 'px', 60000) return redis.call('get', KEYS[1])" 1 lock"#;
    for (options, times) in [("", 1), ("NOLOOP", 3)] {
        let mut client = tracking(&node, options);
        for _ in 0..times {
            assert_eq!(client.ask(take), "1");
            assert_eq!(invalidated(&mut client), "");
        }
        writer.ask("DEL lock");
        assert_eq!(invalidated(&mut client), "lock");
    }
}

#[test]
fn undeclared_keys_of_scripts_are_tracked() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_PLACEMENT", "slots")]);
    let mut client = tracking(&node, "");
    let read =
        |command, tag| format!(r#"{command} "return redis.call('get', KEYS[1] .. 1)" 1 {{{tag}}}"#);
    client.ask(&read("EVAL", "a"));
    client.ask(&read("EVAL_RO", "b"));
    client.transaction(&[read("EVAL", "c"), "TTL {c}".to_owned()]);
    assert_eq!(invalidated(&mut client), "");
    Client::of(&node).ask("MSET {a} 1 {a}1 1 {b}1 1 {c}1 1");
    assert_eq!(invalidated(&mut client), "{a}1 {b}1 {c}1");
}
