//! Finding the cause of an incident: profiles, `top`, the verdict and the logs.

use std::thread;

use serde_json::Value;

use crate::commands::run;
use crate::redis::client::{Client, LISTENS};
use crate::support::cluster::until;
use crate::support::files::Folder;
use crate::support::node::{Node, bearer};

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
}

#[test]
fn a_profile_has_whole_stacks() {
    let driver = if cfg!(feature = "glommio") {
        "auto"
    } else {
        "epoll"
    };
    check_profile_under_load(&Node::start(&[LISTENS, ("HYPERCACHE_IO_DRIVER", driver)]));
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
            .starts_with("-ERR")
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
    assert_eq!(post("log_level=warn&slow_request=0", "admin").status, 200);
    assert_eq!(
        client.ask("CONFIG GET loglevel slowlog-log*"),
        "[loglevel warn slowlog-log-slower-than -1]"
    );
}
