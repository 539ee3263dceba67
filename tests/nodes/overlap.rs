//! A connection never stops for one request. While a node's peers are frozen no round trip ends, so the
//! operations that it has in flight are exactly those that wait for no earlier one.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use hypercache::cluster::coordinator::ACK_WINDOW_MS;
use hypercache::cluster::rng::Rng;
use hypercache::redis::command_syntaxes;

use crate::redis::client::{Client, LISTENS, request};
use crate::support::cluster::Cluster;
use crate::support::node::{self, MEMCACHED, Node};
use crate::support::until;

const SLOTS: (&str, &str) = ("HYPERCACHE_PLACEMENT", "slots");
const AT_QUORUM: (&str, &str) = ("HYPERCACHE_READ_CONSISTENCY", "QUORUM");

/// Nobody takes a frozen node for dead, and requests wait for it.
const PATIENT: [(&str, &str); 3] = [
    LISTENS,
    ("HYPERCACHE_PEER_TIMEOUT", "10m"),
    ("HYPERCACHE_HEARTBEAT", "1m"),
];

const LIMITER: &str = "local n = redis.call('incr', KEYS[1]) \
    if n == 1 then redis.call('expire', KEYS[1], 600) end return n";
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then \
    return redis.call('del', KEYS[1]) end return 0";
const READER: &str = "return redis.call('get', KEYS[1])";

/// The commands that concern the whole connection or database, and so wait for all before them.
const BARRIERS: &str = "client dbsize flushall flushdb info keys psubscribe pubsub punsubscribe quit \
    randomkey reset scan script slowlog ssubscribe subscribe sunsubscribe unsubscribe wait watch";

/// How often each request is sent.
const REPEATS: u64 = 5;

fn in_flight(node: &Node) -> u64 {
    node.metric("dist_operations_in_flight")
}

/// Waits until every core has published its counts anew. Each does so at its own time.
fn await_all_counts(node: &Node) {
    let cpu_times = || {
        let stats = node.connect_management().get("/stats/cores").json();
        let cores = stats["cores"].as_array().unwrap().iter();
        Vec::from_iter(cores.map(|core| core["cpu_us"].as_u64().unwrap()))
    };
    let before = cpu_times();
    until("every core publishes", || {
        cpu_times()
            .iter()
            .zip(&before)
            .all(|(now, then)| now > then)
    });
}

fn signal(cluster: &Cluster, nodes: &[usize], signal: i32) {
    nodes
        .iter()
        .for_each(|&node| cluster.node(node).signal(signal));
}

/// Freezes the peers of the first of three nodes, once no earlier write waits for the last of them.
fn freeze_peers(cluster: &Cluster) {
    until("nothing is in flight", || in_flight(cluster.node(0)) == 0);
    signal(cluster, &[1, 2], libc::SIGSTOP);
}

/// Sends the first of `requests`, and when that is under way, the others. Checks that all are under way
/// together, and then `last`, which is one operation.
#[track_caller]
fn assert_overlap(node: &Node, client: &mut node::Client, requests: &[Vec<u8>], last: &[u8]) {
    let mut expected = in_flight(node);
    if let [first, others @ ..] = requests {
        client.send(first);
        until(&String::from_utf8_lossy(first), || {
            in_flight(node) > expected
        });
        await_all_counts(node);
        let each = in_flight(node) - expected;
        client.send(others.concat());
        expected += each * requests.len() as u64;
    }
    client.send(last);
    let shown = String::from_utf8_lossy(requests.first().map_or(last, |it| it));
    until(&shown, || in_flight(node) > expected);
    assert_eq!(in_flight(node), expected + 1, "{shown}");
}

/// Inline Redis requests, in which `#` stands for what makes a key their own.
fn numbered(template: &str, name: &str) -> Vec<Vec<u8>> {
    let own = |number| template.replace('#', &format!("{name}.{number}")) + "\r\n";
    (0..REPEATS).map(|number| own(number).into()).collect()
}

/// A request by a command's syntax. Where it may name several keys, it names two.
fn example(syntax: &str, reader: &str) -> String {
    let (required, optional) = syntax.split_once(" [").unwrap_or((syntax, ""));
    let name = required.split(' ').next().unwrap();
    let special = match name {
        "eval" | "eval_ro" => format!("\"{READER}\" 1 a#"),
        "evalsha" | "evalsha_ro" => format!("{reader} 1 a#"),
        "lmpop" => "2 a# b# LEFT".into(),
        "zmpop" => "2 a# b# MIN".into(),
        "setlease" => "a# 7999297475791130624 1".into(),
        "zadd" => "a# 1 x".into(),
        "bitfield" => "a# INCRBY u8 0 1".into(),
        "pfmerge" => "c# a# b#".into(),
        "auth" => "password".into(),
        "mset" => "a# 1 b# 1".into(),
        "getex" => "a# EX 600".into(),
        "memory" => "usage a#".into(),
        "object" => "encoding a#".into(),
        "acl" => "whoami".into(),
        "config" => "get maxmemory".into(),
        "function" => "list".into(),
        "sentinel" => "masters".into(),
        _ => {
            let words = required.split(' ').skip(1).map(|word| match word {
                "key" if optional.starts_with("key ...") => "a# b#",
                "key" | "source" => "a#",
                "destination" | "new-key" => "c#",
                "key-count" => "2",
                "min" | "max" if name.contains("lex") => "[a",
                "cursor" | "index" | "database" => "0",
                _ if word.contains("unix") => "4000000000000",
                _ => word.split_once('|').map_or("1", |(first, _)| first),
            });
            Vec::from_iter(words).join(" ")
        }
    };
    format!("{name} {special}")
}

/// Has the key `a#` hold what a command needs.
fn preparation(name: &str) -> &'static str {
    match name {
        "lset" => "RPUSH a# x",
        "rename" | "renamenx" => "SET a# 1",
        _ => "DEL a#",
    }
}

/// A client that is known to pipeline, which io_uring needs in order to read on.
fn pipelining(node: &Node, requests: &[Vec<u8>]) -> Client {
    let mut client = Client::of(node);
    client.send(requests.concat());
    requests.iter().for_each(|_| drop(client.reply()));
    client
}

/// Reads the replies up to that of the last request, which is `INCRBY last# 4711`, or to an error.
fn first_error(client: &mut Client) -> Option<String> {
    let mut replies = std::iter::repeat_with(|| client.reply()).take_while(|it| it != "4711");
    replies.find(|reply| reply.starts_with('-') && reply.parse::<i64>().is_err())
}

#[test]
#[ignore = "slow"]
fn no_redis_command_but_a_barrier_stops_its_connection() {
    let cluster = Cluster::start(3, &[&PATIENT[..], &[SLOTS, AT_QUORUM]].concat());
    let node = cluster.node(0);
    let reader = Client::of(node).ask_words(["SCRIPT", "LOAD", READER]);
    Client::of(node).ask_words(["SCRIPT", "LOAD", LIMITER]);
    let is_barrier = |name: &str| BARRIERS.split_whitespace().any(|it| it == name);
    let rows = command_syntaxes().map(|syntax| (syntax.split(' ').next().unwrap(), syntax));
    let rows = rows.filter(|(name, _)| !is_barrier(name) && !matches!(*name, "exec" | "discard"));
    let mut cases = Vec::from_iter(rows.map(|(name, syntax)| (name, example(syntax, &reader))));
    // Transactions follow below, and the plain port refuses CLUSTER.
    cases.retain(|(name, _)| !matches!(*name, "multi" | "cluster"));
    cases.extend([
        ("limiter", format!("EVAL \"{LIMITER}\" 1 a#")),
        (
            "one-key",
            "MULTI\r\nINCR a#\r\nEXPIRE a# 600\r\nEXEC".into(),
        ),
        ("one-tag", "MULTI\r\nINCR {#}a\r\nINCR {#}b\r\nEXEC".into()),
        (
            "mixed",
            "MULTI\r\nINCR a#\r\nSET b# 1\r\nGET a#\r\nEXEC".into(),
        ),
        (
            "discarded",
            "MULTI\r\nSET b# 1\r\nDISCARD\r\nSET a# 1".into(),
        ),
        ("tagged", "MSET {#}a 1 {#}b 1".into()),
        ("pair", "INCR a#\r\nPTTL a#".into()),
        ("renewal", "GET a#\r\nEXPIRE a# 600".into()),
        ("message", "SET a# 1\r\nPUBLISH news #".into()),
        (
            "large",
            format!(
                "*3\r\n$3\r\nSET\r\n$8\r\na#\r\n$20000\r\n{}",
                "v".repeat(20_000)
            ),
        ),
    ]);
    let prepared = |(name, _): &(&str, _)| pipelining(node, &numbered(preparation(name), name));
    let mut clients = Vec::from_iter(cases.iter().map(prepared));

    freeze_peers(&cluster);
    let frozen_at = Instant::now();
    for ((name, template), client) in cases.iter().zip(&mut clients) {
        let mut requests = numbered(template, name);
        let last = format!("INCRBY last.{name} 4711\r\n");
        // Writes wait for these, and only a read shows that the connection goes on.
        if ["b#", "c#", "{#}b"].iter().any(|it| template.contains(it))
            && !matches!(*name, "mset" | "mget" | "tagged" | "discarded")
        {
            let before = in_flight(node);
            client.send(requests.concat());
            until(template, || in_flight(node) > before);
            await_all_counts(node);
            let read = format!("GET last.{name}\r\n{last}");
            assert_overlap(node, &mut client.0, &[], read.as_bytes());
            continue;
        }
        // These have no operation.
        if !template.contains('#') {
            let first = [format!("SET first.{name} 1\r\n").into(), requests.concat()].concat();
            assert_overlap(node, &mut client.0, &[], &first);
            requests.clear();
        }
        assert_overlap(node, &mut client.0, &requests, last.as_bytes());
    }
    signal(&cluster, &[1, 2], libc::SIGCONT);
    let errors = (cases.iter().zip(&mut clients))
        .filter_map(|((name, _), client)| Some((*name, first_error(client)?)));
    let mut errors = Vec::from_iter(errors);
    // Owners remember a batch only for so long, whatever the peer timeout is.
    if frozen_at.elapsed() > Duration::from_millis(ACK_WINDOW_MS) {
        let is_batch = |name| matches!(name, "mset" | "tagged" | "del" | "unlink");
        errors.retain(|(name, error)| !(is_batch(name) && error.starts_with("-UNKNOWN")));
    }
    assert_eq!(errors, []);
}

#[test]
fn a_write_waits_for_transactions_that_read_and_a_deletion_for_all_writes() {
    let cluster = Cluster::start(3, &[&PATIENT[..], &[SLOTS, AT_QUORUM]].concat());
    let node = cluster.node(0);
    let script = format!("EVAL \"{LIMITER}\" 1 a#;@");
    // Each with whether it holds up all writes.
    let shapes = [
        (&*script, false),
        ("MSET a# 1 b# 1;@", false),
        ("RENAME a# b#;@", true),
        ("MULTI;INCR {#}a;INCR {#}b;EXEC;@", true),
        ("MULTI;SET a# 1;SET b# 1;EXEC;@", false),
    ];
    // Each with whether it deletes.
    let writes = [
        ("DEL lock#", true),
        ("UNLINK lock# second#", true),
        ("GETDEL lock#", true),
        ("ZREM lock# holder", true),
        ("EXPIRE lock# 0", true),
        ("EXPIRE lock# 600", false),
        ("SET lock# free", false),
        ("HSET lock# a 1", false),
    ];
    let cases = shapes
        .iter()
        .flat_map(|shape| writes.iter().map(move |write| (shape, write)));
    let prepare = |(number, case)| {
        let requests = [
            format!("SET a{number} 1\r\n").into(),
            request(["EVAL", LIMITER, "1", "warm"]),
        ];
        (number, case, pipelining(node, &requests))
    };
    let mut cases = Vec::from_iter(cases.enumerate().map(prepare));
    freeze_peers(&cluster);
    let mut expected = 0;
    for (number, ((shape, holds_up), (write, deletes)), client) in &mut cases {
        // The read waits for nothing, and shows that the node has seen the write.
        let requests = shape.replace('@', write) + ";GET other#;ECHO 4711;";
        client.send(
            requests
                .replace('#', &number.to_string())
                .replace(';', "\r\n"),
        );
        expected += 2 + u64::from(!*holds_up && !*deletes);
    }
    until("the reads are under way", || in_flight(node) >= expected);
    assert_eq!(in_flight(node), expected);
    signal(&cluster, &[1, 2], libc::SIGCONT);
    for (_, case, client) in &mut cases {
        assert_eq!(first_error(client), None, "{case:?}");
    }
}

#[test]
fn a_deletion_waits_for_plain_writes_in_every_protocol() {
    let cluster = Cluster::start(3, &[&PATIENT[..], &[MEMCACHED, AT_QUORUM]].concat());
    let node = cluster.node(0);
    let http = |method, key: &str, headers, body: &str| {
        let request = node::request(
            method,
            &format!("/v1/cache/{key}"),
            headers,
            body.as_bytes(),
        );
        String::from_utf8(request).unwrap()
    };
    let redis = "DEL lock#|DEL lock# other#|GETDEL lock#|HDEL lock# me|EXPIRE lock# 0|MULTI\r\nDEL lock#\r\nEXEC";
    let redis = (redis.split('|')).map(|it| format!("HSET data# n 1\r\n{it}\r\nGET last#\r\n"));
    let memcached = ["delete lock#", "md lock#", "touch lock# -1", "gat -1 lock#"]
        .map(|it| format!("set data# 0 0 1\r\n1\r\n{it}\r\nget last#\r\n"));
    let http = [
        http("DELETE", "lock#", "", ""),
        http("DELETE", "lock#", "If-Match: *\r\n", ""),
        http("POST", "batch/delete", "", r#"{"keys":["lock"]}"#),
    ]
    .map(|it| http("PUT", "data#", "", "1") + &it + &http("GET", "last#", "", ""));
    let mut cases =
        Vec::from_iter(redis.map(|it| (pipelining(node, &numbered("GET #", "a")).0, it)));
    cases.extend(memcached.map(|requests| {
        let mut client = node.connect_to("memcached");
        client.send("get a b\r\n");
        assert_eq!(client.line(), "END");
        (client, requests)
    }));
    cases.extend(http.map(|requests| {
        let mut client = node.connect();
        client.send(node::request("GET", "/v1/cache/a", "", b"").repeat(2));
        assert_eq!([client.answer().status, client.answer().status], [404; 2]);
        (client, requests)
    }));

    freeze_peers(&cluster);
    for (number, (client, requests)) in cases.iter_mut().enumerate() {
        client.send(requests.replace('#', &number.to_string()));
    }
    // Each read waits for nothing, and shows that the node has seen the deletion.
    let expected = 2 * cases.len() as u64;
    until("the reads are under way", || in_flight(node) >= expected);
    await_all_counts(node);
    assert_eq!(in_flight(node), expected);
}

#[test]
fn a_transactions_messages_keep_their_order_beside_a_script_without_keys() {
    let cluster = Cluster::start(2, &[LISTENS, SLOTS]);
    let [mut client, mut subscriber] = [(); 2].map(|()| Client::of(cluster.node(0)));
    subscriber.ask("SUBSCRIBE news");
    let script = |rest| format!("EVAL \"redis.call('publish', 'news', ARGV[1])\" {rest}");
    let requests = ["INCR k", &script("0 1"), "PUBLISH news 2", &script("1 k 3")];
    assert_eq!(client.transaction(&requests), "[1 nil 1 nil]");
    for number in 1..=3 {
        assert_eq!(subscriber.reply(), format!("[message news {number}]"));
    }
}

#[test]
fn memcached_and_http_requests_overlap() {
    let cluster = Cluster::start(3, &[&PATIENT[..], &[MEMCACHED, AT_QUORUM]].concat());
    let node = cluster.node(0);
    let mut memcached = node.connect_to("memcached");
    memcached.send("get a b\r\n");
    assert_eq!(memcached.line(), "END");
    let get = |key: &str| node::request("GET", &format!("/v1/cache/{key}"), "", b"");
    let [mut http, mut deleting] = [(); 2].map(|()| {
        let mut http = node.connect();
        http.send([get("a"), get("b")].concat());
        assert_eq!([http.answer().status, http.answer().status], [404; 2]);
        http
    });

    freeze_peers(&cluster);
    let templates = "set # 0 0 1\r\n1|replace # 0 0 1\r\n1|append # 0 0 1\r\n1|\
        prepend # 0 0 1\r\n1|cas # 0 0 1 7\r\n1|get # #b|gets #|gat 9 #|gats 9 #|touch # 9|incr # 1|\
        decr # 1|mg # v|mg # v T9|ms # 1\r\n1|ma #|ma # v T9";
    // A deletion would wait for the writes before it.
    let templates = format!("delete #|md #|{templates}");
    for (number, template) in templates.split('|').enumerate() {
        let (requests, last) = (numbered(template, &format!("m{number}")), b"get last\r\n");
        assert_overlap(node, &mut memcached, &requests, last);
    }
    // A read would wait for these attempts to lock.
    let requests = numbered("add # 0 0 1\r\n1", "lock");
    assert_overlap(node, &mut memcached, &requests, b"incr counter 1\r\n");
    let routes = [
        ("GET", "#", ""),
        ("GET", "#?lease=1s&wait=1ms", ""),
        ("DELETE", "#", ""),
        ("PUT", "#", "1"),
        ("POST", "#/add", ""),
        (
            "POST",
            "batch/put",
            r##"{"items":[{"key":"#","value":"v"}]}"##,
        ),
        // A write would wait for these.
        ("POST", "batch/get", r##"{"keys":["#","#b"]}"##),
    ];
    for (route, (method, target, body)) in routes.iter().enumerate() {
        let own = |number| {
            let own = |text: &str| text.replace('#', &format!("h{route}.{number}"));
            let target = format!("/v1/cache/{}", own(target));
            node::request(method, &target, "", own(body).as_bytes())
        };
        let requests = Vec::from_iter((0..REPEATS).map(own));
        assert_overlap(node, &mut http, &requests, &get("last"));
    }
    let delete = |key| {
        node::request(
            "POST",
            "/v1/cache/batch/delete",
            "",
            format!(r#"{{"keys":["d{key}"]}}"#).as_bytes(),
        )
    };
    assert_overlap(
        node,
        &mut deleting,
        &Vec::from_iter((0..REPEATS).map(delete)),
        &get("last"),
    );
    signal(&cluster, &[1, 2], libc::SIGCONT);
    memcached.send("mn\r\n");
    for line in std::iter::repeat_with(|| memcached.line()).take_while(|it| it != "MN") {
        assert!(!line.contains("ERROR"), "{line}");
    }
    for _ in 0..routes.len() as u64 * (REPEATS + 1) {
        let answer = http.answer();
        assert!(matches!(answer.status, 200 | 404), "{}", answer.text());
    }
}

#[test]
fn a_lone_request_keeps_its_order_and_its_key_when_a_second_one_arrives() {
    let cluster = Cluster::start(3, &PATIENT);
    let node = cluster.node(0);
    let script = format!("EVAL \"{LIMITER}\" 1 #");
    let cases = [
        ("SET # 5", "OK 6"),
        ("INCR #", "1 2"),
        ("INCRBYFLOAT # 2", "2 3"),
        (&script, "1 2"),
        (
            "MULTI\r\nINCR #\r\nINCR #\r\nEXEC",
            "OK QUEUED QUEUED [1 2] 3",
        ),
    ];
    let mut client = pipelining(node, &numbered(&script, "warm"));
    assert_eq!(client.ask("CONFIG SET slowlog-log-slower-than 1"), "OK");
    for (number, (first, replies)) in cases.into_iter().enumerate() {
        let key = format!("lone{number}");
        freeze_peers(&cluster);
        client.send(first.replace('#', &key) + "\r\n");
        until(first, || in_flight(node) == 1);
        client.send(format!("INCRBY {key} 1\r\nSET other 1\r\n"));
        until(first, || in_flight(node) > 1);
        assert_eq!(in_flight(node), 2, "INCRBY waits for {first}");
        signal(&cluster, &[1, 2], libc::SIGCONT);
        let got = Vec::from_iter((0..first.lines().count() + 2).map(|_| client.reply()));
        assert_eq!(got.join(" "), format!("{replies} OK"));
        let name = first.lines().last().unwrap().split(' ').next().unwrap();
        let logged = client.ask("SLOWLOG GET 128").to_lowercase();
        assert!(
            logged.contains(&format!("[{} {key}", name.to_lowercase())),
            "{first}: {logged}"
        );
    }
}

#[test]
fn transactions_on_one_key_do_not_wait_for_each_other() {
    let cluster = Cluster::start(3, &PATIENT);
    let node = cluster.node(0);
    let mut client = pipelining(node, &numbered("DEL #", "warm"));
    freeze_peers(&cluster);
    client.send("MULTI\r\nINCR user\r\nEXPIRE user 600\r\nEXEC\r\n".repeat(50));
    // Those of the first pass over the input. The others share the next batch.
    until("they are under way together", || in_flight(node) >= 25);
    signal(&cluster, &[1, 2], libc::SIGCONT);
    for count in 1..=50 {
        let replies = [(); 4].map(|()| client.reply()).join(" ");
        assert_eq!(replies, format!("OK QUEUED QUEUED [{count} 1]"));
    }
}

/// Five nodes, of which two are frozen. A write of `guarded` cannot end, and one of the `free` keys can.
struct Stuck {
    cluster: Cluster,
    frozen: Vec<usize>,
    guarded: String,
    free: Vec<String>,
}

impl Stuck {
    fn prepare(env: &[(&str, &str)]) -> Self {
        let cluster = Cluster::start(5, &[&PATIENT, env].concat());
        let keys =
            (0..).map(|number| (format!("k{number}"), cluster.owners(&format!("k{number}"))));
        let (guarded, owners) = keys.clone().next().unwrap();
        let frozen = Vec::from_iter(owners.into_iter().filter(|&node| node != 0).take(2));
        let free = keys.filter(|(_, owners)| !owners.iter().any(|it| frozen.contains(it)));
        let free = free.map(|(key, _)| key).take(8).collect();
        Self {
            cluster,
            frozen,
            guarded,
            free,
        }
    }

    /// Sends a write that cannot end, and then `requests`. The scripts are looked up before nodes freeze.
    fn send(&self, client: &mut Client, requests: &[Vec<&str>]) {
        for script in requests.iter().filter(|it| it[0] == "EVAL") {
            client.ask_words(["SCRIPT", "LOAD", script[1]]);
        }
        signal(&self.cluster, &self.frozen, libc::SIGSTOP);
        let first = vec!["SET", &self.guarded, "new"];
        client.send(Vec::from_iter(
            [&first].into_iter().chain(requests).flat_map(request),
        ));
    }

    /// Thaws the nodes, and returns the replies after that of the write.
    fn replies(&self, client: &mut Client, count: usize) -> String {
        signal(&self.cluster, &self.frozen, libc::SIGCONT);
        assert_eq!(client.reply(), "OK");
        Vec::from_iter((0..count).map(|_| client.reply())).join(" ")
    }
}

#[test]
fn a_script_on_two_keys_waits_for_earlier_writes_and_holds_up_later_ones() {
    let stuck = Stuck::prepare(&[]);
    let [mut client, mut observer] = [(); 2].map(|()| Client::of(stuck.cluster.node(0)));
    let [counted, other, second] = [0, 1, 2].map(|index| &*stuck.free[index]);
    let requests = [
        vec!["EVAL", LIMITER, "2", counted, second],
        vec!["INCR", counted],
        vec!["INCR", other],
    ];
    stuck.send(&mut client, &requests);
    let node = stuck.cluster.node(0);
    until("the script waits", || {
        node.metric("redis_queued_scripts_total") == 1
    });
    assert_eq!(observer.ask_words(["INCRBY", other, "20"]), "20");
    assert_eq!(observer.ask_words(["INCRBY", counted, "10"]), "10");
    assert_eq!(stuck.replies(&mut client, 3), "11 12 21");
    let queued = stuck.cluster.node(0).metric("redis_queued_scripts_total");
    assert_eq!(queued, 1);
}

#[test]
fn waiting_scripts_share_a_commit_and_keep_their_order() {
    const APPENDS: &str = "redis.call('append', KEYS[1], ARGV[1]) \
        if ARGV[1] == '!' then error('undone') end return redis.call('get', KEYS[1])";
    let stuck = Stuck::prepare(&[]);
    let node = stuck.cluster.node(0);
    let commits = || {
        await_all_counts(node);
        node.metric("dist_conditional_attempts_total")
    };
    for (name, keys) in [("one", 1), ("several", 4)] {
        let keys = Vec::from_iter((0..keys).map(|key| format!("{name}{key}")));
        let letters = Vec::from_iter("abcdefghij!klmnopqrstuvw".chars().map(String::from));
        let (mut requests, mut values) = (Vec::new(), vec![String::new(); keys.len()]);
        let mut expected = Vec::new();
        for (letter, key) in letters.iter().zip((0..keys.len()).cycle()) {
            if letter == "p" {
                requests.push(vec!["SET", &keys[key], "-"]);
                values[key] = "-".into();
                expected.push("OK".to_owned());
            }
            requests.push(vec!["EVAL", APPENDS, "2", &keys[key], "unused", letter]);
            values[key] += letter.trim_matches('!');
            expected.push(
                if letter == "!" {
                    "undone"
                } else {
                    &values[key]
                }
                .into(),
            );
        }
        let (mut client, before) = (Client::of(node), commits());
        let queued = node.metric("redis_queued_scripts_total");
        stuck.send(&mut client, &requests);
        until("the scripts wait", || {
            node.metric("redis_queued_scripts_total") > queued
        });
        signal(&stuck.cluster, &stuck.frozen, libc::SIGCONT);
        assert_eq!(client.reply(), "OK");
        for expected in expected {
            let reply = client.reply();
            let is_error = reply.starts_with("-ERR") && reply.contains(&expected);
            assert!(reply == expected || is_error, "{reply}, not {expected}");
        }
        // One on each side of the SET.
        assert_eq!(commits() - before, 2, "{name}");
    }
}

#[test]
fn a_script_on_one_key_waits_only_if_it_may_delete_or_has_published() {
    let stuck = Stuck::prepare(&[]);
    let [mut client, mut observer, mut subscriber] =
        [(); 3].map(|()| Client::of(stuck.cluster.node(0)));
    let [deleted, shrunk, announced, compared, counted] =
        [0, 1, 2, 3, 4].map(|index| &*stuck.free[index]);
    for key in [deleted, compared] {
        assert_eq!(client.ask_words(["SET", key, "7", "EX", "9000"]), "OK");
    }
    assert_eq!(client.ask_words(["SADD", shrunk, "a", "b"]), "2");
    subscriber.ask("SUBSCRIBE news");
    let announces = "redis.call('publish', 'news', 'first') return redis.call('incr', KEYS[1])";
    let shrinks = "return redis.call('srem', KEYS[1], 'a')";
    let requests = [
        vec!["EVAL", RELEASE, "1", deleted, "7"],
        vec!["EVAL", LIMITER, "1", deleted],
        vec!["EVAL", shrinks, "1", shrunk],
        vec!["EVAL", announces, "1", announced],
        vec!["DELIFEQ", compared, "7"],
        vec!["PUBLISH", "news", "second"],
        vec!["EVAL", LIMITER, "1", counted],
        vec!["EVAL", LIMITER, "1", counted],
    ];
    stuck.send(&mut client, &requests);
    let mut reader = Client::of(stuck.cluster.node(0));
    let has_waited = || stuck.cluster.node(0).metric("waypoint_waits_total") > 0;
    until("a reader waits for the write before the limiter", || {
        reader.send(request(["GET", counted]));
        has_waited()
    });
    assert_eq!(observer.ask_words(["MGET", deleted, compared]), "[7 7]");
    assert_eq!(observer.ask_words(["SCARD", shrunk]), "2");
    assert_eq!(observer.ask_words(["EXISTS", announced]), "0");
    assert_eq!(subscriber.ask("PING"), "[pong ]");
    assert_eq!(stuck.replies(&mut client, 8), "1 1 1 1 1 1 1 2");
    reader.send(request(["GET", counted]));
    until("the reader sees the count", || reader.reply() == "2");
    for message in ["first", "second"] {
        assert_eq!(subscriber.reply(), format!("[message news {message}]"));
    }
}

/// A request or a transaction on a few keys, some of which share a hash tag.
fn random_request(rng: &mut Rng) -> Vec<Vec<u8>> {
    let number = rng.below(1000).to_string();
    let mut key = |kind: &str| format!("{{{}}}{kind}{}", rng.below(3), rng.below(2));
    let (a, b, list, other_list) = (key("n"), key("n"), key("l"), key("l"));
    let (tag, _) = a.split_at(3);
    let sibling = "return redis.call('incr', string.sub(KEYS[1], 1, 4) .. '0')";
    let cleaner = "return redis.call('del', ARGV[1])";
    let one = |words: &[&str]| vec![request(words)];
    match rng.below(29) {
        0..=3 => one(&["GET", &a]),
        4 | 5 => one(&["SET", &a, &number]),
        6 | 7 => one(&["INCR", &a]),
        8 => one(&["DEL", &a, &b]),
        9 => one(&["MSET", &a, &number, &b, "1"]),
        10 => one(&["MGET", &a, &b]),
        11 => one(&["EXISTS", &a, &b]),
        12 => one(&["GETEX", &a, "EX", "9000"]),
        13 => one(&["DELIFEQ", &a, "1"]),
        14..=16 => one(&["EVAL", LIMITER, "1", &a]),
        17 => one(&["EVAL", RELEASE, "1", &a, "1"]),
        18 => one(&["EVAL", sibling, "1", &format!("{tag}n0")]),
        19 => one(&["EVAL", cleaner, "1", &a, &b]),
        20 => one(&["RPUSH", &list, &number]),
        21 => one(&["RPOPLPUSH", &list, &other_list]),
        22 => one(&["LRANGE", &list, "0", "-1"]),
        23 => one(&["PUBLISH", "news", &number]),
        24..=26 => {
            let last = ["GET", "DEL", "INCR", "GETDEL", "LLEN"][rng.below(5)];
            [
                one(&["MULTI"]),
                one(&["INCR", &a]),
                one(&[last, &a]),
                one(&["EXEC"]),
            ]
            .concat()
        }
        _ => {
            let inner = Vec::from_iter((0..1 + rng.below(4)).map(|_| random_request(rng)));
            // A script's reach in a transaction depends on its company.
            let is_plain =
                |it: &Vec<Vec<u8>>| it.len() == 1 && !it[0].windows(4).any(|it| it == b"ARGV");
            let inner = inner.into_iter().filter(is_plain).flatten();
            [request(["MULTI"])]
                .into_iter()
                .chain(inner)
                .chain([request(["EXEC"])])
                .collect()
        }
    }
}

/// Compares the replies and messages of pipelines with those of a single node that gets one request at a time.
fn assert_pipelines_run_as_if_one_by_one(nodes: usize, env: &[(&str, &str)]) {
    let env = [&PATIENT, env, &[("HYPERCACHE_CORES", "2")]].concat();
    let (cluster, alone) = (Cluster::start(nodes, &env), Node::start(&env));
    let _uploads = env.contains(&CROWDED[0]).then(|| crowd(cluster.node(0)));
    let [mut client, mut subscriber] = [(); 2].map(|()| Client::of(cluster.node(0)));
    let [mut reference, mut listener] = [(); 2].map(|()| Client::of(&alone));
    assert_eq!(
        subscriber.ask("SUBSCRIBE news"),
        listener.ask("SUBSCRIBE news")
    );
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // Delays what the peers answer, each by another time.
        scope.spawn(|| {
            let mut rng = Rng::new(0);
            while !is_over.load(Relaxed) {
                let node = [1 + rng.below(nodes - 1)];
                signal(&cluster, &node, libc::SIGSTOP);
                std::thread::sleep(Duration::from_micros(rng.below(3000) as u64));
                signal(&cluster, &node, libc::SIGCONT);
            }
        });
        let compared = scope.spawn(|| {
            for seed in 0..12 {
                let mut rng = Rng::new(seed);
                let requests = Vec::from_iter((0..80).flat_map(|_| random_request(&mut rng)));
                for part in requests.chunks(1 + rng.below(40)) {
                    client.send(part.concat());
                }
                for (index, request) in requests.iter().enumerate() {
                    reference.send(request);
                    let shown = request.escape_ascii();
                    assert_eq!(
                        client.reply(),
                        reference.reply(),
                        "seed {seed}, {index}: {shown}"
                    );
                }
            }
            assert_eq!(
                client.ask("PUBLISH news end"),
                reference.ask("PUBLISH news end")
            );
            while let message = listener.reply()
                && message != "[message news end]"
            {
                assert_eq!(subscriber.reply(), message);
            }
        });
        let compared = compared.join();
        is_over.store(true, Relaxed);
        compared.unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn random_pipelines_run_as_if_one_by_one() {
    assert_pipelines_run_as_if_one_by_one(3, &[]);
}

#[test]
#[ignore = "slow"]
fn random_pipelines_run_as_if_one_by_one_on_slots() {
    assert_pipelines_run_as_if_one_by_one(4, &[SLOTS, AT_QUORUM]);
}

#[test]
#[ignore = "slow"]
fn large_replies_of_overlapping_jobs_wait_for_memory() {
    let cluster = Cluster::start(3, &[LISTENS, ("HYPERCACHE_BUFFER_LIMIT", "32MiB")]);
    let (mut client, value) = (Client::of(cluster.node(0)), "v".repeat(400_000));
    let keys = Vec::from_iter((0..100).map(|number| format!("k{number}")));
    for key in &keys {
        assert_eq!(client.ask_words(["SET", key, &value]), "OK");
    }
    let transaction = "MULTI\r\nGET #\r\nPERSIST #\r\nEXEC";
    for (template, replies) in [
        ("GETEX #", 1),
        (&format!("EVAL \"{READER}\" 1 #"), 1),
        (transaction, 4),
    ] {
        client.send(String::from_iter(
            keys.iter().map(|key| template.replace('#', key) + "\r\n"),
        ));
        for _ in &keys {
            let last = (0..replies)
                .map(|_| client.reply())
                .reduce(|_, it| it)
                .unwrap();
            assert!(last.contains(&value), "{template}: {last:.200}");
        }
    }
}

#[test]
fn requests_of_a_client_that_has_gone_end_and_return_their_memory() {
    let cluster = Cluster::start(3, &PATIENT);
    let node = cluster.node(0);
    freeze_peers(&cluster);
    let mut client = Client::of(node);
    client.send("MULTI\r\nINCR a\r\nINCR a\r\nEXEC\r\nMSET b 1 c 1\r\n".repeat(300));
    until("its pipeline is full", || {
        node.metric("pipelines_full_total") > 0
    });
    drop(client);
    signal(&cluster, &[1, 2], libc::SIGCONT);
    until("it is closed", || node.metric("connections_open") == 0);
    until("its memory is free", || node.metric("buffered_bytes") == 0);
    let count: u64 = Client::of(node).ask("GET a").parse().unwrap();
    assert!(count >= 256 && count.is_multiple_of(2), "{count}");
}

/// Fills over half of a buffer limit of 22 MiB with writes that never end.
fn crowd(node: &Node) -> [Client; 4] {
    let upload = request(["SET", "upload", &"v".repeat(3 << 20)]);
    let mut clients = [(); 4].map(|()| Client::of(node));
    for client in &mut clients {
        client.send(&upload[..upload.len() - 3]);
    }
    until("memory is crowded", || {
        node.metric("buffered_bytes") > 11 << 20
    });
    clients
}

const CROWDED: [(&str, &str); 2] = [
    ("HYPERCACHE_BUFFER_LIMIT", "22MiB"),
    ("HYPERCACHE_READ_TIMEOUT", "10m"),
];

#[test]
fn scripts_overlap_while_memory_is_crowded() {
    let cluster = Cluster::start(3, &[&PATIENT[..], &CROWDED].concat());
    let (node, script) = (cluster.node(0), format!("EVAL \"{LIMITER}\" 1 a#"));
    let _uploads = crowd(node);
    let mut client = pipelining(node, &numbered("DEL #", "warm"));
    assert_eq!(client.ask(&script.replace('#', "first")), "1");
    freeze_peers(&cluster);
    let scripts = numbered(&script, "k");
    assert_overlap(node, &mut client.0, &scripts, b"INCR last\r\n");
}

#[test]
#[ignore = "slow"]
fn random_pipelines_run_as_if_one_by_one_while_crowded() {
    assert_pipelines_run_as_if_one_by_one(3, &[SLOTS, CROWDED[0], CROWDED[1]]);
}
