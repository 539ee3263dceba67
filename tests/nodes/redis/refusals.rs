//! Refusals that an application may hide reach the metrics, the log and the dashboard's report.

use serde_json::{Value, json};

use super::client::{Client, LISTENS, request};
use crate::support::cluster::Cluster;
use crate::support::eventually;
use crate::support::files::Folder;
use crate::support::node::Node;

const LOGGED: &str = "a Redis request was refused";

fn reported(node: &Node) -> Value {
    node.connect_management().get("/stats/usage").json()["refusals"].take()
}

/// The lines of the metric that are not 0, without its name.
fn counted(metrics: &str) -> Vec<&str> {
    let lines = metrics.lines();
    let series = lines.filter_map(|line| line.strip_prefix("hypercache_redis_refusals_total"));
    series.filter(|line| !line.ends_with(" 0")).collect()
}

/// Sends requests on a new connection, and expects that they count once, for this reason alone.
#[track_caller]
fn assert_counts(node: &Node, reason: &str, requests: &[&str]) {
    let count = || {
        let rows = reported(node);
        let mut rows = rows.as_array().unwrap().iter();
        let row = rows.find(|row| row["reason"] == reason);
        let count = row.map_or(0, |row| row["count"].as_u64().unwrap());
        (count, node.metric("redis_refusals_total"))
    };
    let (before, mut client) = (count(), Client::of(node));
    let replies = Vec::from_iter(requests.iter().map(|request| client.ask(request)));
    let expected = (before.0 + 1, before.1 + 1);
    assert_eq!(count(), expected, "{requests:?}: {replies:?}");
}

#[test]
fn each_refusal_counts_under_its_reason() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_VALUE_LIMIT", "100"),
        ("HYPERCACHE_COLLECTION_LIMIT", "100"),
        ("HYPERCACHE_BATCH_LIMIT", "2"),
    ]);
    let large = |command: &str| format!("{command} {}", "x".repeat(101));
    for (reason, request) in [
        ("unsupported_command", "BLPOP jobs 0"),
        ("unsupported_command", "JSON.GET doc"),
        ("keyspace_events", "SUBSCRIBE __keyevent@0__:expired"),
        ("keyspace_events", "PSUBSCRIBE __key*__:*"),
        ("tracking_mode", "CLIENT TRACKING ON"),
        ("script_cpu", r#"EVAL "while true do end" 1 a"#),
        ("work_limit", r#"EVAL "return string.rep('x', 1e8)" 1 a"#),
        ("value_limit", &large("SET a")),
        ("collection_limit", &large("SADD tags")),
        ("batch_limit", "SUNION a b c"),
    ] {
        assert_counts(&node, reason, &[request]);
    }
    let off = Node::start(&[LISTENS, ("HYPERCACHE_SCRIPTS", "off")]);
    assert_counts(&off, "scripts_off", &[r#"EVAL "return 1" 0"#]);
}

#[test]
fn a_refusal_counts_although_its_script_catches_it() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_VALUE_LIMIT", "100")]);
    for (reason, call) in [
        ("unsupported_command", "redis.pcall('xadd', KEYS[1])"),
        ("unsupported_command", "pcall(redis.call, 'nothing')"),
        ("script_unsupported", "redis.pcall('flushall')"),
        (
            "value_limit",
            "redis.pcall('set', KEYS[1], string.rep('x', 101))",
        ),
    ] {
        assert_counts(
            &node,
            reason,
            &[&format!(r#"EVAL "{call} return 1" 2 a b"#)],
        );
    }
}

#[test]
fn a_refusal_counts_inside_a_transaction() {
    let node = Node::start(&[LISTENS]);
    let script = r#"EVAL "return redis.call('flushall')" 2 a b"#;
    assert_counts(&node, "unsupported_command", &["MULTI", "XLEN a", "EXEC"]);
    assert_counts(&node, "script_unsupported", &["MULTI", script, "EXEC"]);
    assert_counts(
        &node,
        "script_unsupported",
        &["MULTI", "INCR a", script, "EXEC"],
    );
}

#[test]
fn the_verdict_notes_writes_to_a_full_collection_and_leads_to_its_key() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_COLLECTION_LIMIT", "32KiB")]);
    let mut client = Client::of(&node);
    client.send(request(["SADD", "index", &"a".repeat(32_700)]));
    assert_eq!(client.reply(), "1");
    let add = format!("SADD index {}", "b".repeat(100));
    let script = r#"EVAL "redis.pcall('sadd', KEYS[1], string.rep('b', 100))" 1 index"#;
    for requests in [&[&*add][..], &["MULTI", "SET a 1", &add, "EXEC"], &[script]] {
        assert_counts(&node, "collection_limit", requests);
    }
    let report = |route| node.connect_management().get(route).json();
    let verdict = eventually(
        || report("/cluster/stats")["verdict"].take(),
        |verdict| verdict["reasons"][0]["count"] == 3,
    );
    assert_eq!(verdict["health"], "healthy");
    assert_eq!(
        verdict["reasons"][0]["text"],
        "3 writes were refused in the last minute because a collection would exceed \
         HYPERCACHE_COLLECTION_LIMIT: `hypercache top` names the largest keys (EXEC, SADD)"
    );
    assert_eq!(report("/debug/usage")["largest_keys"][0]["key"], "index");
}

#[test]
fn a_cluster_counts_a_refusal_once_and_names_its_client() {
    let cluster = Cluster::start(
        4,
        &[
            LISTENS,
            ("HYPERCACHE_PLACEMENT", "slots"),
            ("HYPERCACHE_VALUE_LIMIT", "32KiB"),
            ("HYPERCACHE_COLLECTION_LIMIT", "32KiB"),
        ],
    );
    let mut clients = Vec::from_iter((0..4).map(|node| Client::of(cluster.node(node))));
    clients[0].send(request(["SADD", "{a}", &"a".repeat(32_700)]));
    assert_eq!(clients[0].reply(), "1");
    clients[0].send(request(["SET", "text", &"a".repeat(32_700)]));
    assert_eq!(clients[0].reply(), "OK");
    let add = format!("SADD {{a}} {}", "b".repeat(100));
    let script = |before: &str| {
        format!(r#"EVAL "{before}('sadd', KEYS[1], string.rep('b', 100))" 2 {{a}} {{a}}b"#)
    };
    let cases = [
        ("collection_limit", &[&*add][..]),
        (
            "collection_limit",
            &["MULTI", &add, &add.replace("SADD", "SREM"), "EXEC"],
        ),
        ("collection_limit", &["MULTI", "INCR {a}b", &add, "EXEC"]),
        ("collection_limit", &[&script("redis.call")]),
        (
            "collection_limit",
            &[&script("redis.call('get', KEYS[2]) redis.call")],
        ),
        ("collection_limit", &[&script("redis.pcall")]),
        ("value_limit", &["SETRANGE text 40000 x"]),
        ("value_limit", &[&add.replace("SADD {a}", "APPEND text")]),
        ("unsupported_command", &["BLPOP jobs 0"]),
    ];
    let total = || {
        (0..4)
            .map(|it| cluster.node(it).metric("redis_refusals_total"))
            .sum::<u64>()
    };
    for (node, client) in clients.iter_mut().enumerate() {
        for (case, (reason, requests)) in cases.iter().enumerate() {
            let (before, name) = (total(), format!(" case-{case}"));
            client.ask(&format!("CLIENT SETNAME{name}"));
            let replies = Vec::from_iter(requests.iter().map(|it| client.ask(it)));
            assert_eq!(total() - before, 1, "{requests:?}: {replies:?}");
            let status = cluster
                .connect_management(node)
                .get("/cluster/status")
                .json();
            let mut rows = status["members"][node]["figures"]["refusals"]
                .as_array()
                .unwrap()
                .iter();
            let row = rows.find(|row| row["reason"] == *reason).unwrap();
            // A refusal that a script catches never reaches the connection.
            assert_eq!(
                row["client"].as_str().unwrap().ends_with(&name),
                replies != ["nil"],
                "{requests:?}: {row}"
            );
        }
    }
    let note = "4 requests were refused in the last minute for a command that this cache lacks (BLPOP): \
                turn that feature of the application off, or keep it on Redis";
    eventually(
        || cluster.connect_management(0).get("/cluster/stats").json()["verdict"].take(),
        |it| {
            it["health"] == "healthy"
                && it["reasons"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .any(|it| it["text"] == note)
        },
    );
    assert!(
        cluster
            .node(0)
            .has_logged_soon(r#""command":"blpop","setting":"none""#)
    );
}

#[test]
fn only_an_admin_sees_the_client_of_a_refusal() {
    let folder = Folder::new();
    let policy =
        "tokens: [{id: r, token: r, scopes: [read]}, {id: a, token: a, scopes: [read, admin]}]";
    let node = Node::start(&[
        LISTENS,
        (
            "HYPERCACHE_AUTH_CONFIG",
            &folder.file("policy.yaml", policy),
        ),
    ]);
    let mut client = Client::of(&node);
    for line in ["AUTH r", "CLIENT SETNAME checkout", "XLEN a"] {
        client.ask(line);
    }
    let shows = |route, token| {
        node.connect_management()
            .get_as(route, token)
            .text()
            .contains("checkout")
    };
    assert!(shows("/cluster/status", "a"));
    for route in ["/cluster/status", "/cluster/stats", "/stats/usage"] {
        assert!(!shows(route, "r"), "{route}");
    }
}

#[test]
fn a_request_that_is_too_large_to_be_read_counts() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    let element = "x".repeat(3 << 20);
    client.send(request(["RPUSH", "a"].into_iter().chain([&*element; 6])));
    assert!(client.reply().starts_with("-ERR the request exceeds"));
    let expected = r#"{reason="body_limit",setting="HYPERCACHE_BODY_LIMIT"} 1"#;
    assert_eq!(counted(&node.metrics()), [expected]);
}

#[test]
fn the_first_advice_for_a_large_value_is_enough() {
    let fixed = [
        ("HYPERCACHE_BODY_LIMIT", "4MiB"),
        ("HYPERCACHE_BUFFER_LIMIT", "16MiB"),
    ];
    // The second value exceeds the limit of requests too.
    for (bytes, set) in [(5_900_000, &[][..]), (17 << 20, &[]), (5_900_000, &fixed)] {
        let value = "x".repeat(bytes);
        let node = Node::start(&[&[LISTENS], set].concat());
        assert!(
            Client::of(&node)
                .ask_words(["SET", "a", &value])
                .starts_with("-ERR")
        );
        let refusal = reported(&node)[0].take();
        assert_eq!(refusal["setting"], "HYPERCACHE_VALUE_LIMIT");
        let cure = refusal["cure"]
            .as_str()
            .unwrap()
            .strip_prefix("raise ")
            .unwrap();
        let raised = cure
            .split(", and ")
            .map(|it| it.split_once(" to ").unwrap());
        let node = Node::start(&Vec::from_iter(
            [LISTENS].iter().chain(set).copied().chain(raised),
        ));
        assert_eq!(
            Client::of(&node).ask_words(["SET", "a", &value]),
            "OK",
            "{cure}"
        );
    }
}

#[test]
fn a_value_beyond_its_quota_gets_no_advice_on_limits() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_NAMESPACE_QUOTA", "1=1MiB")]);
    let mut client = Client::of(&node);
    client.ask("SELECT 1");
    assert!(
        client
            .ask_words(["SET", "a", &"x".repeat(600_000)])
            .starts_with("-ERR")
    );
    let refusal = reported(&node)[0].take();
    assert!(
        refusal["cure"]
            .as_str()
            .unwrap()
            .ends_with("a larger quota"),
        "{refusal}"
    );
    assert_eq!(refusal["setting"], json!(null));
}

#[test]
fn probes_typos_and_allowed_scripts_do_not_count() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for probe in [
        "HELLO 4",
        "CLIENT MAINT_NOTIFICATIONS ON",
        "CLIENT NO-TOUCH ON",
        "CLUSTER SHARDS",
        "CONFIG SET timeout 0",
        "LATENCY LATEST",
        "MODULE LIST",
        "JSON.GET",
        "FT._LIST",
        "COMMANDLOG LEN slow",
        "EVALSHA 0000000000000000000000000000000000000000 0",
        "GTE a",
    ] {
        assert!(client.ask(probe).starts_with('-'), "{probe}");
    }
    let script = r#"EVAL "return redis.call('incr', KEYS[2])" 2 a b"#;
    assert_eq!(client.ask(script), "1");
    assert_eq!(client.ask("PSUBSCRIBE *"), "[psubscribe * 1]");
    // The series are there before the first refusal.
    assert_eq!(node.metric("redis_refusals_total"), 0);
    assert_eq!(reported(&node), json!([]));
}

#[test]
fn forbidden_writes_count_but_not_reads_or_missing_logins() {
    let folder = Folder::new();
    let shop = "{id: shop, token: s, scopes: ['read:0/shop:', 'write:0/shop:']}";
    let policy = format!("tokens: [{shop}, {{id: all, token: a, scopes: [read]}}]");
    let policy = folder.file("policy.yaml", &policy);
    let node = Node::start(&[LISTENS, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = Client::of(&node);
    assert!(client.ask("SET a 1").starts_with("-NOAUTH"));
    assert!(client.ask("XADD a * b c").starts_with('-'));
    assert_eq!(client.ask("AUTH s"), "OK");
    for request in ["GET a", "SLOWLOG LEN", "DEL a", "FLUSHALL"] {
        assert!(client.ask(request).starts_with("-NOPERM"), "{request}");
    }
    let usage = node.connect_management().get_as("/stats/usage", "a").json();
    let [row] = &usage["refusals"].as_array().unwrap()[..] else {
        panic!("{usage}");
    };
    assert_eq!(row["setting"], "HYPERCACHE_AUTH_CONFIG");
    assert_eq!(row["commands"], json!(["del", "flushall"]));
}

#[test]
fn a_refusal_is_logged_once_with_its_setting_and_nothing_that_the_client_sent() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_BATCH_LIMIT", "2")]);
    let mut client = Client::of(&node);
    for round in 0..20 {
        client.ask(&format!("XADD secret{round} * secret secret"));
        client.ask(&format!("FT.secret{round} secret"));
        client.ask(&format!(r#"EVAL "redis.pcall('secret{round}')" 0"#));
    }
    client.ask("SUNION secret1 secret2 secret3");
    assert!(node.has_logged_soon(r#""setting":"HYPERCACHE_BATCH_LIMIT""#));
    assert_eq!(node.times_logged(LOGGED), 4);
    assert_eq!(node.times_logged(r#""command":"xadd","setting":"none""#), 1);

    let (metrics, report) = (node.metrics(), reported(&node));
    let expected = [
        r#"{reason="unsupported_command",setting="none"} 60"#,
        r#"{reason="batch_limit",setting="HYPERCACHE_BATCH_LIMIT"} 1"#,
    ];
    assert_eq!(counted(&metrics), expected);
    assert_eq!(report[0]["commands"], json!(["ft.*", "xadd"]));
    assert!(!node.has_logged("secret") && !format!("{metrics}{report}").contains("secret"));
}

#[test]
fn the_runbook_has_every_reason_with_its_setting() {
    let runbooks = include_str!("../../../docs/operations.md");
    for refusal in hypercache::telemetry::refusals::Refusal::ALL {
        let start = format!("| `{}` |", refusal.name());
        let row = runbooks.lines().find(|line| line.starts_with(&start));
        let setting = refusal.explained().1.unwrap_or("no setting");
        assert!(row.is_some_and(|row| row.contains(setting)), "{start}");
    }
}
