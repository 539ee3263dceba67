//! Pub/sub on one node with two cores, and in a cluster.

use std::io::Write;
use std::thread;

use rustls::version::TLS13;

use super::client::{Client, LISTENS, request};
use crate::support::certificates::{Authority, client_config};
use crate::support::cluster::{Cluster, short_timers, until};
use crate::support::files::Folder;
use crate::support::node::{DRIVERS, Node, connect, tls};

/// Publishers wait for every node, so that counts are exact on a busy machine.
const PATIENT: (&str, &str) = ("HYPERCACHE_PEER_TIMEOUT", "10m");

fn subscribed(node: &Node, command: &str, name: &str) -> Client {
    let mut client = Client::of(node);
    let confirmation = client.ask(&format!("{command} {name}"));
    assert_eq!(confirmation, format!("[{command} {name} 1]"));
    client
}

/// Reads whatever is left, up to the end of the connection.
fn drain(mut client: Client) -> usize {
    client.0.rest().unwrap().len()
}

#[test]
fn subscribers_on_every_core_get_a_message_with_either_driver() {
    for &driver in DRIVERS {
        let node = Node::start(&[LISTENS, ("HYPERCACHE_IO_DRIVER", driver)]);
        // The node spreads so many over its cores.
        let mut subscribers = [(); 40].map(|()| subscribed(&node, "subscribe", "news"));
        let mut publisher = Client::of(&node);
        for text in ["one", "two"] {
            assert_eq!(publisher.ask(&format!("PUBLISH news {text}")), "40");
            for subscriber in &mut subscribers {
                assert_eq!(subscriber.reply(), format!("[message news {text}]"));
                assert_eq!(subscriber.ask("PING"), "[pong ]");
            }
        }
        drop(subscribers);
        until("they are gone", || publisher.ask("PUBLISH news x") == "0");
    }
}

#[test]
fn patterns_and_sharded_channels_are_separate_subscriptions() {
    let node = Node::start(&[LISTENS]);
    let (mut client, mut publisher) = (Client::of(&node), Client::of(&node));
    assert_eq!(client.ask("SUBSCRIBE a.b a.b"), "[subscribe a.b 1]");
    assert_eq!(client.reply(), "[subscribe a.b 1]");
    assert_eq!(client.ask("PSUBSCRIBE a.[a-c]"), "[psubscribe a.[a-c] 2]");
    assert_eq!(client.ask("SSUBSCRIBE a.b"), "[ssubscribe a.b 1]");
    for (request, count) in [("PUBLISH a.b 1", "2"), ("SPUBLISH a.b 2", "1")] {
        assert_eq!(publisher.ask(request), count);
    }
    assert_eq!(publisher.ask("PUBLISH a.d 3"), "0");
    assert_eq!(client.reply(), "[message a.b 1]");
    assert_eq!(client.reply(), "[pmessage a.[a-c] a.b 1]");
    assert_eq!(client.reply(), "[smessage a.b 2]");
    let listed = publisher.ask("CLIENT LIST TYPE pubsub");
    assert!(
        listed.contains("flags=P db=0 sub=1 psub=1 ssub=1"),
        "{listed}"
    );
    assert_eq!(client.ask("UNSUBSCRIBE"), "[unsubscribe a.b 1]");
    assert_eq!(client.ask("UNSUBSCRIBE"), "[unsubscribe nil 1]");
    assert_eq!(client.ask("PUNSUBSCRIBE"), "[punsubscribe a.[a-c] 0]");
    assert!(client.ask("GET k").starts_with("-ERR Can't execute 'get'"));
    assert_eq!(client.ask("SUNSUBSCRIBE a.b"), "[sunsubscribe a.b 0]");
    assert_eq!(client.ask("GET k"), "nil");
    assert_eq!(publisher.ask("PUBLISH a.b 4"), "0");
}

#[test]
fn a_resp3_subscriber_runs_commands_until_reset_ends_its_subscriptions() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    client.ask("HELLO 3");
    assert_eq!(client.ask("SUBSCRIBE c"), ">[subscribe c 1]");
    assert_eq!(client.transaction(&["PUBLISH c own", "PING"]), "[1 PONG]");
    assert_eq!(client.reply(), ">[message c own]");
    assert!(client.ask("HELLO 2").starts_with("-ERR"));
    assert!(client.transaction(&["SUBSCRIBE d"]).contains("not allowed"));
    assert_eq!(client.ask("RESET"), "RESET");
    assert_eq!(client.ask("PUBLISH c late"), "0");
}

#[test]
fn no_message_follows_the_confirmation_of_unsubscribe() {
    let node = Node::start(&[LISTENS]);
    let mut subscriber = subscribed(&node, "subscribe", "c");
    let mut publisher = Client::of(&node);
    thread::scope(|scope| {
        scope.spawn(|| while publisher.ask("PUBLISH c m") == "1" {});
        assert_eq!(subscriber.reply(), "[message c m]");
        subscriber.send("UNSUBSCRIBE\r\n");
        while subscriber.reply() != "[unsubscribe c 0]" {}
    });
    assert_eq!(subscriber.ask("PING"), "PONG");
}

#[test]
fn messages_arrive_while_a_request_is_incomplete_or_being_skipped() {
    let node = Node::start(&[LISTENS]);
    let (mut client, mut publisher) = (Client::of(&node), Client::of(&node));
    client.ask("HELLO 3");
    client.ask("SUBSCRIBE c");
    let too_long = request(["ECHO", &"x".repeat(100_000)]);
    client.send(&too_long[..50_000]);
    assert!(client.reply().contains("limited to"));
    for piece in [
        &too_long[50_000..60_000],
        &too_long[60_000..],
        b"*1\r\n$4\r\nPI",
    ] {
        client.send(piece);
        assert_eq!(publisher.ask("PUBLISH c m"), "1");
        assert_eq!(client.reply(), ">[message c m]");
    }
    assert_eq!(client.ask("NG"), "PONG");
}

#[test]
fn a_pipeline_of_messages_is_answered_in_order() {
    let node = Node::start(&[LISTENS]);
    let _subscriber = subscribed(&node, "subscribe", "c");
    let mut client = Client::of(&node);
    let long = format!("PUBLISH {} m", "c".repeat(1025));
    let requests = [
        "PUBLISH c 1",
        "SPUBLISH c 2",
        &long,
        "PUBLISH c 3",
        "PUBLISH c",
        "ECHO e",
    ];
    client.send(requests.join("\r\n") + "\r\n");
    let replies = requests.map(|_| client.reply().chars().take(4).collect::<String>());
    assert_eq!(replies, ["1", "0", "-ERR", "1", "-ERR", "e"]);
}

#[test]
fn a_subscriber_outlasts_the_idle_timeout_but_not_the_node() {
    let mut node = Node::start(&[LISTENS, ("HYPERCACHE_IDLE_TIMEOUT", "2s")]);
    let mut subscriber = subscribed(&node, "subscribe", "c");
    assert_eq!(Client::of(&node).try_reply(), None);
    assert_eq!(Client::of(&node).ask("PUBLISH c m"), "1");
    assert_eq!(subscriber.reply(), "[message c m]");
    node.signal(libc::SIGTERM);
    assert_eq!(subscriber.try_reply(), None);
    assert!(node.wait().success());
}

#[test]
fn a_subscriber_under_tls_gets_messages_after_a_record_without_data() {
    let (folder, authority) = (Folder::new(), Authority::new("test authority"));
    let identity = authority.server(&["localhost"]);
    let node = Node::start(&[
        LISTENS,
        (
            "HYPERCACHE_API_TLS_CERT",
            &folder.file("cert.pem", &identity.cert),
        ),
        (
            "HYPERCACHE_API_TLS_KEY",
            &folder.file("key.pem", &identity.key),
        ),
    ]);
    let [mut subscriber, mut publisher] = [(); 2].map(|()| {
        let config = client_config(&authority, None, &TLS13);
        Client::over(tls(connect(node.address("redis")), "localhost", &config))
    });
    assert_eq!(subscriber.ask("SUBSCRIBE c"), "[subscribe c 1]");
    for text in ["small".to_owned(), "x".repeat(300_000)] {
        subscriber.0.stream.conn.refresh_traffic_keys().unwrap();
        subscriber.0.stream.flush().unwrap();
        publisher.send(request(["PUBLISH", "c", &text]));
        assert_eq!(publisher.reply(), "1");
        assert_eq!(subscriber.reply(), format!("[message c {text}]"));
        assert_eq!(subscriber.ask("PING again"), "[pong again]");
    }
}

#[test]
fn channels_are_authorized_as_keys_of_database_0_for_as_long_as_they_are_read() {
    let folder = Folder::new();
    let policy = |prefix: &str| {
        let shop = format!(
            "{{id: shop, token: s, scopes: ['read:0/{prefix}', 'write:0/shop:', 'read:1']}}"
        );
        let all = "{id: all, token: a, scopes: [read, write]}";
        folder.file("policy.yaml", &format!("tokens: [{shop}, {all}]"))
    };
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_AUTH_CONFIG", &policy("shop:")),
        ("HYPERCACHE_RELOAD_INTERVAL", "10ms"),
        ("HYPERCACHE_CORES", "1"),
    ]);
    let [mut shop, mut all, mut probe] = [(); 3].map(|()| Client::of(&node));
    assert!(shop.ask("SUBSCRIBE shop:1").starts_with("-NOAUTH"));
    let logins = [shop.ask("AUTH s"), probe.ask("AUTH s"), all.ask("AUTH a")];
    assert_eq!(logins, ["OK"; 3]);
    assert_eq!(shop.ask("SELECT 1"), "OK");
    for request in [
        "SUBSCRIBE shop:1 bank",
        "SSUBSCRIBE bank",
        "PSUBSCRIBE shop*",
        "PUBSUB CHANNELS",
        "PUBSUB NUMSUB bank",
    ] {
        assert!(shop.ask(request).starts_with("-NOPERM"), "{request}");
    }
    shop.send("PUBLISH shop:1 m\r\nPUBLISH bank m\r\n");
    assert_eq!(shop.reply(), "0");
    assert!(shop.reply().starts_with("-NOPERM"));
    let script = r#"EVAL "return redis.pcall('publish', 'bank', 'm')" 1 shop:1"#;
    assert_eq!(probe.ask("MULTI"), "OK");
    assert_eq!([probe.ask("GET shop:1"), probe.ask(script)], ["QUEUED"; 2]);
    assert!(probe.ask("EXEC").contains("-NOPERM"));
    assert!(probe.ask(script).starts_with("-NOPERM"));
    assert_eq!(shop.ask("PSUBSCRIBE shop:*"), "[psubscribe shop:* 1]");
    assert_eq!(all.ask("PUBLISH shop:1 m"), "1");
    assert_eq!(shop.reply(), "[pmessage shop:* shop:1 m]");

    policy("other:");
    until("the policy has changed", || {
        probe.ask("GET shop:1") != "nil"
    });
    all.ask("PUBLISH shop:1 secret");
    assert!(shop.reply().starts_with("-NOPERM"));
    assert_eq!(shop.try_reply(), None);
}

#[test]
fn a_subscriber_that_does_not_read_is_dropped_and_holds_up_nobody() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_WRITE_TIMEOUT", "10m")]);
    let [slow, mut prompt] = [(); 2].map(|()| subscribed(&node, "subscribe", "c"));
    let mut client = Client::of(&node);
    let text = "x".repeat(1 << 20);
    let message = format!("[message c {text}]");
    let published = (0..200).take_while(|_| {
        client.send(request(["PUBLISH", "c", &text]));
        let count = client.reply();
        assert!(prompt.reply() == message);
        assert_eq!(client.ask("GET k"), "nil");
        count == "2"
    });
    let published = published.count();
    assert!((32..100).contains(&published), "{published}");
    assert!(drain(slow) < published << 20);
    until("it is counted", || {
        node.metric("push_backlog_disconnects_total") == 1
    });
}

/// Returns after the write timeout has passed: a client that asks for much and reads nothing is gone.
pub fn await_write_timeout(node: &Node) {
    let expired = || node.metric("connections_expired_write_total");
    let (before, mut client) = (expired(), Client::of(node));
    client.send(request(["SET", "large", &"x".repeat(1 << 20)]));
    client.send("GET large\r\n".repeat(20));
    until("a write has timed out", || expired() > before);
}

/// Publishes messages of 64 KiB to one subscriber, and returns the text of each.
fn publish_large(node: &Node, channel: &str, count: usize) -> String {
    let (mut publisher, text) = (Client::of(node), "x".repeat(64 << 10));
    for _ in 0..count {
        publisher.send(request(["PUBLISH", channel, &text]));
        assert_eq!(publisher.reply(), "1");
    }
    text
}

#[test]
fn a_paused_subscriber_outlasts_the_write_timeout() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_WRITE_TIMEOUT", "300ms")]);
    let mut subscriber = subscribed(&node, "subscribe", "c");
    let message = format!("[message c {}]", publish_large(&node, "c", 250));
    await_write_timeout(&node);
    (0..250).for_each(|_| assert!(subscriber.reply() == message));
}

const BUFFERS: (&str, &str) = ("HYPERCACHE_BUFFER_LIMIT", "32MiB");

/// Subscribes to long names until that is refused. Returns the error.
fn subscribe_to_the_limit(client: &mut Client, command: &str) -> String {
    for round in 0.. {
        let names = (0..20).map(|name| format!("{round}:{name:0900}"));
        client.send(request([command.to_owned()].into_iter().chain(names)));
        match client.reply() {
            error if error.starts_with('-') => return error,
            _ => (1..20).for_each(|_| drop(client.reply())),
        }
    }
    unreachable!()
}

#[test]
fn a_connections_subscriptions_have_a_limit() {
    let node = Node::start(&[LISTENS, BUFFERS]);
    let mut client = subscribed(&node, "subscribe", "c");
    let error = subscribe_to_the_limit(&mut client, "SUBSCRIBE");
    assert!(
        error.contains("this connection would take more than 4194304 bytes"),
        "{error}"
    );
    assert_eq!(node.metric("pubsub_subscribes_refused_total"), 1);
    assert_eq!(
        node.metric("pubsub_subscriptions") % 20,
        1,
        "all names or none"
    );
    assert_eq!(Client::of(&node).ask("PUBLISH c m"), "1");
    assert_eq!(client.reply(), "[message c m]");
    client.send("UNSUBSCRIBE\r\n");
    while !client.reply().ends_with(" 0]") {}
    assert_eq!(node.metric("pubsub_subscriptions_size_bytes"), 0);
}

#[test]
fn subscriptions_of_many_connections_leave_room_for_others() {
    let node = Node::start(&[LISTENS, BUFFERS]);
    let commands = ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"].repeat(4);
    let mut clients = Vec::from_iter(commands.iter().map(|_| Client::of(&node)));
    let errors = clients.iter_mut().zip(commands);
    let errors = Vec::from_iter(errors.map(|(client, it)| subscribe_to_the_limit(client, it)));
    assert!(
        errors[1..].iter().all(|it| it.contains("of this node")),
        "{errors:?}"
    );
    assert_eq!(
        node.connect()
            .put("/v1/cache/k", &vec![0; 4_000_000])
            .status,
        200
    );
    let modest = subscribed(&node, "subscribe", "c");
    drop((clients, modest));
    until("all is released", || {
        node.metric("pubsub_subscriptions_size_bytes") == 0
    });
}

#[test]
fn every_node_gets_each_publishers_messages_once_and_in_order() {
    const MESSAGES: usize = 1000;
    let cluster = Cluster::start(3, &[LISTENS, PATIENT, ("HYPERCACHE_CORES", "2")]);
    let subscribers = [0, 1, 1, 2].map(|node| subscribed(cluster.node(node), "subscribe", "c"));
    let mut publishers = [0, 1, 2].map(|node| Client::of(cluster.node(node)));
    for (id, publisher) in publishers.iter_mut().enumerate() {
        let requests = (0..MESSAGES).map(|number| format!("PUBLISH c {id}:{number}\r\n"));
        publisher.send(String::from_iter(requests));
    }
    for mut publisher in publishers {
        (0..MESSAGES).for_each(|_| assert_eq!(publisher.reply(), "4"));
    }
    for mut subscriber in subscribers {
        let mut next = [0; 3];
        for _ in 0..3 * MESSAGES {
            let message = subscriber.reply();
            let id = usize::from(message.as_bytes()["[message c ".len()] - b'0');
            assert_eq!(message, format!("[message c {id}:{}]", next[id]));
            next[id] += 1;
        }
        assert_eq!(subscriber.ask("PING"), "[pong ]");
    }
}

#[test]
fn pubsub_counts_the_subscribers_of_all_nodes() {
    let cluster = Cluster::start(3, &[LISTENS, PATIENT]);
    let _subscribers = [
        (0, "subscribe", "a"),
        (1, "subscribe", "a"),
        (2, "subscribe", "b"),
        (1, "psubscribe", "p*"),
        (2, "psubscribe", "p*"),
        (2, "ssubscribe", "s"),
    ]
    .map(|(node, command, name)| subscribed(cluster.node(node), command, name));
    let mut client = Client::of(cluster.node(0));
    for (question, answer) in [
        ("CHANNELS", "[a b]"),
        ("CHANNELS [b-z]", "[b]"),
        ("NUMSUB b a s", "[b 1 a 2 s 0]"),
        ("NUMPAT", "1"),
        ("SHARDCHANNELS", "[s]"),
        ("SHARDNUMSUB s a", "[s 1 a 0]"),
    ] {
        assert_eq!(client.ask(&format!("PUBSUB {question}")), answer);
    }
    assert!(client.ask("PUBSUB SHARDNUMPAT").starts_with("-ERR"));
}

#[test]
fn a_message_does_not_overtake_the_write_before_it() {
    let quorum = ("HYPERCACHE_REDIS_CONSISTENCY", "QUORUM");
    let cluster = Cluster::start(3, &short_timers(&[LISTENS, PATIENT, quorum]));
    let mut subscriber = subscribed(cluster.node(0), "subscribe", "c");
    let mut writer = Client::of(cluster.node(0));
    // Without a quorum the write cannot finish, so its message has to wait.
    (1..=2).for_each(|node| cluster.node(node).signal(libc::SIGSTOP));
    writer.send("MULTI\r\nSETEX k 600 result\r\nPUBLISH c done\r\nEXEC\r\n");
    let mut other = Client::of(cluster.node(0));
    until("the write has begun", || {
        other.ask("INFO commandstats").contains("cmdstat_exec")
    });
    assert_eq!(subscriber.ask("PING"), "[pong ]");
    (1..=2).for_each(|node| cluster.node(node).signal(libc::SIGCONT));
    assert_eq!(subscriber.reply(), "[message c done]");
}

/// Adds 1 to each key, and publishes the first one's count.
const COUNTS: &str = "local n = 0 \
    for i = #KEYS, 1, -1 do n = redis.call('incr', KEYS[i]) end \
    redis.call('publish', 'c', tostring(n)) \
    if ARGV[1] then error('fails') end \
    return n";

#[test]
fn a_script_publishes_only_if_it_is_committed() {
    let env = [
        LISTENS,
        ("HYPERCACHE_SCRIPTS", "multi-key"),
        ("HYPERCACHE_CORES", "1"),
    ];
    let node = Node::start(&env);
    let (mut subscriber, mut client) = (subscribed(&node, "subscribe", "c"), Client::of(&node));
    let eval = |rest: &str| format!(r#"EVAL "{COUNTS}" {rest}"#);
    for (keys, count) in [("0", "0"), ("1 a", "1"), ("1 a", "2"), ("2 a b", "3")] {
        assert!(client.ask(&eval(&format!("{keys} fail"))).contains("fails"));
        assert_eq!(client.ask(&eval(keys)), count);
        assert_eq!(subscriber.reply(), format!("[message c {count}]"));
    }
    let requests = ["INCR a", "PUBLISH c first", &eval("1 a fail"), &eval("1 a")];
    assert!(client.transaction(&requests).ends_with(" 5]"));
    assert_eq!(subscriber.reply(), "[message c first]");
    assert_eq!(subscriber.reply(), "[message c 5]");

    assert_eq!(client.ask("WATCH a"), "OK");
    assert_eq!(Client::of(&node).ask("INCR a"), "6");
    assert_eq!(client.transaction(&[&eval("1 a"), "PUBLISH c no"]), "nil");
    assert_eq!(subscriber.ask("PING"), "[pong ]");
}

#[test]
fn a_script_that_runs_again_under_contention_publishes_once() {
    let cluster = Cluster::start(3, &[LISTENS, PATIENT]);
    let mut subscriber = subscribed(cluster.node(0), "subscribe", "c");
    let eval = format!(r#"EVAL "{COUNTS}" 1 a"#);
    let mut replies: Vec<String> = thread::scope(|scope| {
        let clients = [0, 1, 2].map(|node| {
            let (mut client, eval) = (Client::of(cluster.node(node)), &eval);
            scope.spawn(move || [(); 30].map(|()| client.ask(eval)))
        });
        clients
            .into_iter()
            .flat_map(|it| it.join().unwrap())
            .collect()
    });
    replies.retain(|reply| !reply.starts_with('-'));
    assert!(replies.len() > 30);
    let mut expected: Vec<_> = replies
        .iter()
        .map(|it| format!("[message c {it}]"))
        .collect();
    let mut messages: Vec<_> = replies.iter().map(|_| subscriber.reply()).collect();
    expected.sort();
    messages.sort();
    assert_eq!(messages, expected);
    assert_eq!(subscriber.ask("PING"), "[pong ]");
}

#[test]
fn a_frozen_node_holds_up_no_publisher_and_catches_up() {
    let cluster = Cluster::start(3, &short_timers(&[LISTENS]));
    let [mut live, mut frozen] = [1, 2].map(|it| subscribed(cluster.node(it), "subscribe", "c"));
    let mut publisher = Client::of(cluster.node(0));
    cluster.node(2).signal(libc::SIGSTOP);
    for number in 0..100 {
        assert_ne!(publisher.ask(&format!("PUBLISH c {number}")), "2");
        assert_eq!(live.reply(), format!("[message c {number}]"));
    }
    cluster.node(2).signal(libc::SIGCONT);
    (0..100).for_each(|number| assert_eq!(frozen.reply(), format!("[message c {number}]")));
}

#[test]
fn a_gap_disconnects_the_subscribers_that_it_concerns() {
    let cluster = Cluster::start(3, &short_timers(&[LISTENS]));
    let frozen = subscribed(cluster.node(2), "subscribe", "c");
    let mut publisher = Client::of(cluster.node(0));
    cluster.node(2).signal(libc::SIGSTOP);
    // More than the log keeps.
    let message = request(["PUBLISH", "c", &"x".repeat(1 << 20)]);
    for _ in 0..40 {
        publisher.send(&message);
        assert_eq!(publisher.reply(), "0");
    }
    cluster.node(2).signal(libc::SIGCONT);
    assert!(drain(frozen) < 40 << 20);
    let gaps = || cluster.node(2).metric("pubsub_gap_disconnects_total");
    until("it is counted", || gaps() == 1);

    let mut again = subscribed(cluster.node(2), "subscribe", "d");
    publisher.ask("PUBLISH d after");
    assert_eq!(again.reply(), "[message d after]");
}
