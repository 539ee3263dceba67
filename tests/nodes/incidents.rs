//! Finding the cause of an incident: profiles, `top`, the verdict and the logs.

use std::{fs, thread};

use serde_json::{Value, json};

use crate::commands::run;
use crate::redis::client::{Client, LISTENS};
use crate::support::cluster::{Cluster, MANAGEMENT, until};
use crate::support::files::Folder;
use crate::support::node::{ALL, CONTAINER_DRIVER, Node, bearer, key_on};

fn management(node: &Node) -> String {
    format!("http://{}", node.address("mgmt"))
}

fn top(node: &Node) -> Value {
    run(&["top", "--json", &management(node)]).exits(0).json()
}

/// Sends requests in pipelines, and allows no error.
fn repeat(client: &mut Client, count: usize, request: impl Fn(usize) -> String) {
    for first in (0..count).step_by(100) {
        client.send(String::from_iter(
            (first..first + 100).map(|it| request(it) + "\r\n"),
        ));
        (0..100).for_each(|_| assert!(!client.reply().starts_with('-')));
    }
}

/// Profiles a node while its scripts raise errors, which Luau does with C++ exceptions.
pub fn check_profile_under_load(node: &Node) {
    let mut client = Client::of(node);
    let url = management(node);
    let recording = thread::spawn(move || run(&["profile", "--seconds", "2", &url]).exits(0).out());
    while !recording.is_finished() {
        repeat(&mut client, 100, |key| {
            format!(r#"EVAL "pcall(error) return redis.call('incr', KEYS[1])" 1 {key}"#)
        });
    }
    let picture = recording.join().unwrap();
    for frame in [
        "<title>thread ",
        "in_own_frame",
        "redis::lua",
        "luau_execute",
    ] {
        assert!(picture.contains(frame), "{frame} is not in {picture:.3000}");
    }
    let mangled = picture
        .split("<title>")
        .find(|title| title.starts_with("_Z"));
    assert_eq!(mangled, None);
}

#[test]
fn a_profile_has_whole_stacks() {
    let driver = ("HYPERCACHE_IO_DRIVER", CONTAINER_DRIVER);
    check_profile_under_load(&Node::start(&[LISTENS, driver]));
}

#[test]
fn a_flamegraph_merges_its_cores_on_request() {
    let node = Node::start(&[LISTENS]);
    let (mut client, url) = (Client::of(&node), management(&node));
    run(&["profile", "--merge-cores", "--format", "pprof", &url]).exits(2);
    let unclear = node
        .connect_management()
        .get("/debug/pprof/flamegraph?merge_cores=both");
    assert_eq!(unclear.status, 400);
    let record = move || {
        run(&["profile", "--seconds", "1", "--merge-cores", &url])
            .exits(0)
            .out()
    };
    let recording = thread::spawn(record);
    while !recording.is_finished() {
        repeat(&mut client, 100, |key| format!("INCR {key}"));
    }
    let picture = recording.join().unwrap();
    assert_eq!(picture.matches("<title>all cores ").count(), 1);
    assert!(!picture.contains("thread core-"));
}

#[test]
fn profiles_are_bounded_and_run_one_at_a_time() {
    let mut node = Node::start(&[]);
    let ask = |query| {
        node.connect_management()
            .get(&format!("/debug/pprof/profile?{query}"))
    };
    for query in ["seconds=0", "seconds=121", "seconds=x"] {
        assert_eq!(ask(query).status, 400, "{query}");
    }
    assert_eq!(ask("seconds=1").body[..2], [0x1f, 0x8b]);
    let mut long = node.connect_management();
    until("a long profile keeps others out", || {
        long.send("GET /debug/pprof/profile?seconds=120 HTTP/1.1\r\nHost: localhost\r\n\r\n");
        ask("seconds=1").status == 409
    });
    node.stop();
}

#[test]
fn an_abandoned_profile_makes_way_for_the_next() {
    let node = Node::start(&[]);
    let mut long = node.connect_management();
    long.send("GET /debug/pprof/profile?seconds=120 HTTP/1.1\r\nHost: localhost\r\n\r\n");
    until("it records", || {
        let threads = fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
        let mut names = threads.flat_map(|it| fs::read_to_string(it.unwrap().path().join("comm")));
        names.any(|name| name == "profiler\n")
    });
    // As the last alert of TLS would be, this is unread when the connection ends.
    long.send("\r\n");
    drop(long);
    node.connect_management()
        .get("/debug/pprof/profile?seconds=1")
        .done();
}

#[test]
fn a_profiler_can_neither_read_nor_flush() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy.yaml",
        "tokens: [{id: a, token: t, scopes: ['admin:profile']}]",
    );
    let node = Node::start(&[LISTENS, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask("AUTH t"), "OK");
    for request in ["GET k", "FLUSHALL", "FLUSHDB", "SLOWLOG GET"] {
        assert!(client.ask(request).starts_with("-NOPERM"), "{request}");
    }
    run(&[
        "profile",
        "--seconds",
        "1",
        "--token",
        "t",
        &management(&node),
    ])
    .exits(0);
}

/// Stores a hash whose `HGETALL` takes milliseconds.
fn store_large_hash(client: &mut Client, key: &str) {
    let pairs = (0..20_000).flat_map(|it| [format!("field{it}"), "v".to_owned()]);
    let words = ["HSET", key].map(String::from).into_iter().chain(pairs);
    assert_eq!(client.ask_words(words), "20000");
}

/// Sends one pipeline, and allows no error.
fn pipeline(client: &mut Client, requests: &[String]) {
    client.send(requests.join("\r\n") + "\r\n");
    requests
        .iter()
        .for_each(|_| assert!(!client.reply().starts_with('-')));
}

#[test]
fn the_slow_log_names_the_slow_request_of_a_pipeline() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_SLOW_REQUEST", "1ns")]);
    let client = &mut Client::of(&node);
    // Both are on the connection's core, and then both on the other.
    for core in 0..2 {
        let [small, large] = ["small", "large"].map(|name| key_on(core, name));
        store_large_hash(client, &large);
        for slow in [
            format!("hgetall {large}"),
            format!("hscan {large} 0 MATCH none"),
        ] {
            client.ask("SLOWLOG RESET");
            pipeline(client, &[format!("GET {small}"), slow.clone()]);
            let log = client.ask("SLOWLOG GET");
            let (command, _) = slow.split_once(' ').unwrap();
            assert!(
                log.contains(&format!("[{command} {large} ")) && !log.contains(&small),
                "{log}"
            );
        }
    }
}

#[test]
fn commandstats_charges_the_slow_request_of_a_pipeline() {
    let node = Node::start(&[LISTENS]);
    let client = &mut Client::of(&node);
    for core in 0..2 {
        let large = key_on(core, "large");
        store_large_hash(client, &large);
        let mut requests = vec![format!("GET {}", key_on(core, "small")); 8];
        requests.push(format!("HGETALL {large}"));
        (0..3).for_each(|_| pipeline(client, &requests));
    }
    let stats = client.ask("INFO commandstats");
    let [get, hgetall] = ["cmdstat_get:", "cmdstat_hgetall:"].map(|name| {
        let fields = stats.split_once(name).unwrap().1;
        fields
            .split(['=', ','])
            .nth(3)
            .unwrap()
            .parse::<u64>()
            .unwrap()
    });
    assert!(get < hgetall / 2, "{stats}");
}

#[test]
fn top_names_long_keys_whole() {
    let node = Node::start(&[LISTENS]);
    let mut client = node.connect();
    let keys = ["a", "b"].map(|end| "p".repeat(200) + end);
    for (key, bytes) in keys.iter().zip([3_000_000, 500_000]) {
        client
            .put(&format!("/v1/cache/{key}"), &vec![0; bytes])
            .done();
    }
    let rows = top(&node)["keys_by_bytes"].take();
    assert_eq!([&rows[0]["key"], &rows[1]["key"]], [&keys[0], &keys[1]]);
}

#[test]
fn top_tells_binary_keys_apart() {
    let node = Node::start(&[]);
    for key in ["id:%80", "id:%81"] {
        node.connect()
            .put(&format!("/v1/cache/{key}"), &[0; 50_000])
            .done();
    }
    let text = run(&["top", &management(&node)]).exits(0).out();
    assert!(
        text.contains(r"id:\x80") && text.contains(r"id:\x81"),
        "{text}"
    );
    assert!(!text.contains('\u{fffd}'), "{text}");
}

#[test]
fn top_makes_no_rate_of_three_requests() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    (0..3).for_each(|_| assert_eq!(client.ask("GET k"), "nil"));
    let top = top(&node);
    for list in [
        "clients",
        "clients_by_bytes",
        "keys_by_bytes",
        "hot_keys",
        "missed_prefixes",
    ] {
        assert_eq!(top[list], json!([]), "{list}");
    }
}

#[test]
#[ignore = "slow"]
fn status_and_the_dashboard_agree_on_recent_failures() {
    let mut cluster = Cluster::start(3, &[("HYPERCACHE_PEER_TIMEOUT", "2s")]);
    cluster.kill(2);
    for _ in 0..2 {
        assert_eq!(cluster.connect(1).at(ALL, "PUT", "k", b"v").status, 500);
    }
    cluster.launch(2);
    cluster.settle();
    // Enough requests succeed that the failures are not the most.
    let mut client = cluster.connect(1);
    (0..10).for_each(|_| drop(client.get("/v1/cache/k")));
    let reason = json!({"cause": "quorum_failures", "count": 2, "text": "2 requests had no quorum in the last minute", "health": "degraded"});
    until("the failures are the dashboard's only complaint", || {
        let verdict = cluster.connect_management(0).get("/cluster/stats").json()["verdict"].take();
        let reasons = verdict["reasons"].as_array().unwrap().iter();
        verdict["health"] == "degraded"
            && reasons.filter(|it| it["health"] != "healthy").eq([&reason])
    });
    let status = run(&["status", "--json", &cluster.address(0, MANAGEMENT)])
        .exits(1)
        .json();
    let problem = json!("2 requests had no quorum in the last minute");
    assert!(
        status["problems"].as_array().unwrap().contains(&problem),
        "{status}"
    );
}

#[test]
fn config_shows_live_changes() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_SLOW_REQUEST", "0.5s")]);
    let shown = || {
        let settings = node.connect_management().get("/config").json()["settings"].take();
        ["HYPERCACHE_LOG_LEVEL", "HYPERCACHE_SLOW_REQUEST"].map(|name| settings[name].clone())
    };
    assert_eq!(shown(), ["info", "0.5s"]);
    let changed = Client::of(&node).ask("CONFIG SET loglevel warn slowlog-log-slower-than 20000");
    assert_eq!(changed, "OK");
    assert_eq!(shown(), ["warn", "20ms"]);
}

#[test]
fn the_client_port_points_a_browser_to_the_dashboard() {
    let cluster = Cluster::start(1, &[]);
    let answer = cluster.connect(0).get("/");
    let way = format!("the dashboard is on the management port, {MANAGEMENT}");
    assert!(
        answer.status == 404 && answer.text().contains(&way),
        "{answer:?}"
    );
}

#[test]
fn the_bytes_of_peers_count_frames_and_responses_on_both_sides() {
    let cluster = Cluster::start(2, &[]);
    cluster.connect(0).at(ALL, "PUT", "k", &[0; 100_000]).done();
    until("the replica has counted the frame", || {
        cluster.metric(1, "PeerBytesReceived") >= 100_000
    });
    let metrics = cluster.node(1).metrics();
    let help = metrics
        .lines()
        .find(|line| line.starts_with("# HELP hypercache_dist_peer_received_bytes"));
    assert!(help.unwrap().contains("their frames"), "{help:?}");
}

#[test]
fn a_few_large_values_show_among_many_small_ones() {
    let node = Node::start(&[LISTENS]);
    let client = &mut Client::of(&node);
    repeat(client, 40_000, |key| format!("SET session:{key} v"));
    for key in 0..4 {
        assert_eq!(
            client.ask_words([
                "SET".to_owned(),
                format!("report:{key}"),
                "v".repeat(1_000_000 + 100_000 * key)
            ]),
            "OK"
        );
    }
    let top = top(&node);
    assert_eq!(top["prefixes"][0]["prefix"], "report:");
    assert!(
        (4.6e6..4.7e6).contains(&top["prefixes"][0]["bytes"].as_f64().unwrap()),
        "{top}"
    );
    assert_eq!(top["largest_keys"][0]["key"], "report:3");
}

#[test]
fn a_few_heavy_requests_show_among_many_light_ones() {
    let node = Node::start(&[LISTENS]);
    let mut exporter = node.connect();
    let path = "/v1/cache/export%1B%5B2J";
    assert_eq!(exporter.put(path, &[0; 2_000_000]).status, 200);
    (0..10).for_each(|_| assert_eq!(exporter.get(path).status, 200));
    repeat(&mut Client::of(&node), 5_000, |key| {
        format!("GET page:{key}")
    });
    let top = top(&node);
    assert_eq!(top["clients"][0]["protocol"], "redis");
    assert_eq!(top["clients_by_bytes"][0]["protocol"], "http");
    assert_eq!(top["keys_by_bytes"][0]["key"], "export\x1b[2J");
    assert_eq!(top["missed_prefixes"][0]["prefix"], "page:");
    let text = run(&["top", &management(&node)]).exits(0).out();
    assert!(text.contains("export") && !text.contains('\x1b'), "{text}");
}

#[test]
fn the_time_of_a_command_includes_other_cores() {
    let node = Node::start(&[LISTENS]);
    // Connections are spread over the two cores.
    let mut clients = [(); 2].map(|()| Client::of(&node));
    let members = (0..50_000).map(|it| it.to_string());
    clients[0].ask_words(
        ["SADD", "catalog"]
            .map(String::from)
            .into_iter()
            .chain(members),
    );
    let mut before = 0;
    for client in &mut clients {
        (0..5).for_each(|_| assert_eq!(client.ask("SSCAN catalog 0 MATCH *none*"), "[0 []]"));
        let stats = client.ask("INFO commandstats");
        let fields = stats.split_once("cmdstat_sscan:").unwrap().1;
        let micros: u64 = fields.split(['=', ',']).nth(3).unwrap().parse().unwrap();
        // No machine matches a member in 4 ns.
        assert!(micros - before > 1_000, "{stats}");
        before = micros;
    }
    assert_eq!(top(&node)["keys_by_time"][0]["key"], "catalog");
}

#[test]
fn a_hash_tag_that_fills_a_core_is_named() {
    for (prefix, is_crowded) in [("shop", false), ("{shop}", true)] {
        let node = Node::start(&[
            LISTENS,
            ("HYPERCACHE_PLACEMENT", "slots"),
            ("HYPERCACHE_MEMORY_LIMIT", "16MiB"),
        ]);
        let value = "v".repeat(4_000);
        repeat(&mut Client::of(&node), 5_000, |key| {
            format!("SET {prefix}:{key} {value}")
        });
        until("it evicts", || node.metric("evicted_items_total") > 0);
        let status = run(&["status", &management(&node)])
            .exits(is_crowded.into())
            .out();
        assert_eq!(
            status.contains("one hash tag fills a core"),
            is_crowded,
            "{status}"
        );
        assert_eq!(top(&node)["hash_tags"][0]["tag"] == "shop", is_crowded);
    }
}

#[test]
fn flushes_are_logged_with_their_client() {
    let node = Node::start(&[LISTENS]);
    assert_eq!(Client::of(&node).ask("FLUSHDB"), "OK");
    assert_eq!(
        node.connect()
            .post("/v1/invalidate", r#"{"namespace": "0"}"#)
            .status,
        200
    );
    assert_eq!(node.connect_management().post("/clear", "").status, 200);
    for protocol in ["redis", "http", "management"] {
        assert!(
            node.has_logged_soon(&format!(
                r#""flush requested","protocol":"{protocol}","client":"127.0.0.1"#
            )),
            "{protocol}"
        );
    }
}

#[test]
fn only_admins_profile_and_change_settings() {
    let folder = Folder::new();
    let policy = "tokens: [{id: a, token: admin, scopes: [read, write, admin]}, {id: b, token: user, scopes: [read, write]}]";
    let node = Node::start(&[
        LISTENS,
        (
            "HYPERCACHE_AUTH_CONFIG",
            &folder.file("policy.yaml", policy),
        ),
    ]);
    let post = |query, token| {
        node.connect_management().request(
            "POST",
            &format!("/debug/logging?{query}"),
            &bearer(token),
            b"",
        )
    };
    let mut client = Client::of(&node);
    client.ask("AUTH user");
    assert!(
        client
            .ask("CONFIG SET loglevel debug")
            .starts_with("-NOPERM")
    );
    assert!(
        client
            .ask("CONFIG SET notify-keyspace-events E loglevel debug")
            .starts_with("-NOPERM")
    );
    assert_eq!(post("log_level=debug", "user").status, 403);
    assert_eq!(
        post("log_level=debug&slow_request=soon", "admin").status,
        400
    );
    assert_eq!(
        node.connect_management()
            .get_as("/debug/pprof/profile", "user")
            .status,
        403
    );
    assert_eq!(client.ask("CONFIG GET loglevel"), "[loglevel info]");

    client.ask("AUTH admin");
    assert_eq!(
        client.ask("CONFIG SET loglevel debug slowlog-log-slower-than 0"),
        "OK"
    );
    client.ask(r#"EVAL "redis.log(redis.LOG_WARNING, 'from a script')" 1 key"#);
    assert!(node.has_logged_soon("from a script"));
    assert!(client.ask("SLOWLOG GET").contains("[eval key "));
    for keys in ["0", "1 key", "2 {a}1 {a}2"] {
        client.ask("SLOWLOG RESET");
        assert!(
            client
                .ask(&format!(r#"EVAL "while true do end" {keys}"#))
                .starts_with('-')
        );
        let log = client.ask("SLOWLOG GET");
        assert!(log.contains("[eval ") && !log.contains("[put "), "{log}");
    }
    assert_eq!(post("log_level=warn&slow_request=0", "admin").status, 200);
    assert_eq!(
        client.ask("CONFIG GET loglevel slowlog-log*"),
        "[loglevel warn slowlog-log-slower-than -1]"
    );
}
