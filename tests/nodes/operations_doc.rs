//! What the pages for operators, alerts and dashboards name exists: metrics, settings, routes, log
//! lines, sections. And every alert has a runbook, and every log line is in the reference.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use hypercache::admin::routes::ENDPOINTS;
use hypercache::api::router;
use hypercache::telemetry::metric::Kind;
use hypercache::telemetry::table::METRICS;

use crate::support::cluster::{Cluster, MANAGEMENT, until};
use crate::support::node::{Client, command};

const OPERATIONS: &str = include_str!("../../docs/operations.md");
const MONITORING: &str = include_str!("../../docs/monitoring.md");
const LOG_LINES: &str = include_str!("../../docs/reference/log-lines.md");
const ROUTES: &str = include_str!("../../docs/reference/routes.md");
const SECURITY: &str = include_str!("../../docs/security.md");
const STATISTICS: &str = include_str!("../../docs/reference/statistics.md");
const CREDENTIALS: &str = include_str!("../../docs/reference/credentials.md");
const ALERTS: &str = include_str!("../../deploy/prometheus/alerts.yaml");
const ALERT_TESTS: &str = include_str!("../../deploy/prometheus/alerts_test.yaml");
const DASHBOARD: &str = include_str!("../../deploy/grafana/hypercache.json");

/// What stands between backticks on any of the pages.
fn words() -> Vec<String> {
    let pages = [
        OPERATIONS,
        MONITORING,
        STATISTICS,
        SECURITY,
        CREDENTIALS,
        LOG_LINES,
        ROUTES,
    ];
    pages.into_iter().flat_map(quoted).collect()
}

/// What stands between backticks on one page, line breaks as spaces.
fn quoted(page: &str) -> Vec<String> {
    let parts = page.split('`').skip(1).step_by(2);
    let words = |part: &str| part.split_whitespace().collect::<Vec<_>>().join(" ");
    parts.map(words).collect()
}

fn is_field(word: &str) -> bool {
    let starts = word.starts_with(|c: char| c.is_ascii_uppercase());
    let mixed = word.chars().any(|c| c.is_ascii_lowercase());
    starts && mixed && word.chars().all(|c| c.is_ascii_alphanumeric()) && word != "CamelCase"
}

fn source_under(directory: &Path, text: &mut String) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            source_under(&path, text);
        } else {
            text.push_str(&fs::read_to_string(path).unwrap());
        }
    }
}

#[test]
fn every_field_that_a_page_names_exists() {
    let cluster = Cluster::start(1, &[]);
    let address = cluster.address(0, MANAGEMENT);
    let metrics = Client::connect(&address).get("/dist/metrics").json();
    let mut named = quoted(OPERATIONS);
    named.retain(|word| is_field(word) && !word.starts_with("Hypercache"));
    assert!(named.len() > 30, "the pages are read: {named:?}");
    for name in named {
        assert!(!metrics[&*name].is_null(), "{name}");
    }
}

#[test]
fn every_series_that_a_page_names_exists() {
    // Some series exist only with a quota, with a peer, or after a request.
    let cluster = Cluster::start(2, &[("HYPERCACHE_NAMESPACE_QUOTA", "shop=1MiB")]);
    cluster.connect(0).put("/v1/cache/key", b"v");
    until("the peer is timed", || {
        cluster.node(0).metrics().contains("round_trip_seconds{")
    });
    until("this node has counted a miss", || {
        cluster.connect(0).get("/v1/cache/absent");
        cluster.node(0).metric("namespace_misses_total") > 0
    });
    let address = cluster.address(0, MANAGEMENT);
    let metrics = Client::connect(&address).get("/metrics").text();
    let mut named = words();
    named.retain(|word| word.starts_with("hypercache_") || word.starts_with("process_"));
    assert!(named.len() > 50, "the pages are read: {named:?}");
    for name in named {
        let found = metrics.lines().any(|line| {
            let Some(rest) = line.strip_prefix(&*name) else {
                return false;
            };
            ["", "_total", "_count"]
                .iter()
                .filter_map(|suffix| rest.strip_prefix(suffix))
                .any(|rest| rest.starts_with([' ', '{']))
        });
        assert!(found, "{name}");
    }
}

#[test]
fn every_setting_and_route_that_a_page_names_exists() {
    let help = command(&[]).arg("--help").output().unwrap().stdout;
    let help = String::from_utf8(help).unwrap();
    let words = words();
    let settings = words.iter().filter(|word| word.starts_with("HYPERCACHE_"));
    assert!(settings.clone().count() > 5);
    for setting in settings {
        let name = setting.split('=').next().unwrap();
        assert!(help.contains(name), "{setting}");
    }
    let routes = words.iter().filter_map(|word| {
        let (method, target) = word.split_once(' ')?;
        ["GET", "POST"]
            .contains(&method)
            .then_some((method, target))
    });
    let (management, peers) = (&ENDPOINTS, ["/dist/drain"]);
    let clients = router::ENDPOINTS.map(|endpoint| endpoint.path);
    for (method, target) in routes {
        let path = target.split('?').next().unwrap();
        let known = management
            .iter()
            .any(|endpoint| endpoint.method.name() == method && endpoint.path == path);
        assert!(
            known || peers.contains(&path) || clients.contains(&path),
            "{method} {target}"
        );
    }
}

/// The last text among the arguments of a call, of which `rest` begins with the first: the
/// message of an event, where what is quoted before it belongs to fields.
fn last_text(rest: &str) -> String {
    let (mut depth, mut last) = (0, String::new());
    let mut chars = rest.chars();
    while let Some(char) = chars.next() {
        match char {
            '(' | '{' | '[' => depth += 1,
            ')' | '}' | ']' if depth == 0 => return last,
            ')' | '}' | ']' => depth -= 1,
            '"' => {
                let text: String = chars.by_ref().take_while(|&char| char != '"').collect();
                if depth == 0 {
                    last = text;
                }
            }
            _ => {}
        }
    }
    panic!("a call that has no end")
}

/// What the node's code logs: the messages of its events, those for debugging left out.
fn logged() -> Vec<String> {
    let mut source = String::new();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    source_under(&directory, &mut source);
    let mut messages = Vec::new();
    for level in ["info", "warn", "error"] {
        for call in source.split(&format!("tracing::{level}!(")).skip(1) {
            messages.push(last_text(call));
        }
    }
    messages
}

#[test]
fn the_reference_lists_the_log_lines_that_there_are() {
    let listed: Vec<&str> = LOG_LINES
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once('`'))
        .map(|(line, _)| line)
        .collect();
    let mut logged = logged();
    // Words of its own, with a reason behind them.
    logged.retain(|message| message != "{warning}");
    assert!(logged.len() > 30, "{logged:?}");
    for message in &logged {
        assert!(listed.contains(&&**message), "not listed: {message}");
    }
    for line in listed {
        assert!(
            logged.iter().any(|message| message == line),
            "not logged: {line}"
        );
    }
}

#[test]
fn every_sentence_that_a_page_quotes_is_in_the_code() {
    let mut source = String::new();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    source_under(&directory, &mut source);
    // A long text goes on in the next line of the code.
    let source = source.replace("\\\n", "");
    let source = source.split_whitespace().collect::<Vec<_>>().join(" ");
    let is_plain = |word: &str| word.chars().all(|c| c.is_alphabetic() || ",:'".contains(c));
    let is_sentence = |text: &String| {
        let starts = text.starts_with(|c: char| c.is_lowercase());
        starts && text.split(' ').count() > 3 && text.split(' ').all(is_plain)
    };
    let quoted: Vec<String> = words().into_iter().filter(is_sentence).collect();
    assert!(quoted.len() > 50, "the pages are read: {quoted:?}");
    for text in quoted {
        assert!(source.contains(&text), "{text}");
    }
}

/// Every series that a scrape can bring.
fn series() -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for metric in METRICS.iter() {
        let name = metric.prometheus_name();
        if metric.kind == Kind::Histogram {
            all.extend(["bucket", "sum", "count"].map(|part| format!("{name}_{part}")));
        } else {
            all.insert(name);
        }
    }
    all
}

/// The words of a text that are names of ours.
fn named(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words
        .filter(|word| word.starts_with("hypercache_") || word.starts_with("process_"))
        .collect()
}

#[test]
fn every_series_in_alerts_and_dashboards_exists() {
    let series = series();
    for (what, text) in [
        ("alerts", ALERTS),
        ("tests of alerts", ALERT_TESTS),
        ("dashboard", DASHBOARD),
    ] {
        let named = named(text);
        assert!(named.len() > 10, "{what} was read: {named:?}");
        for name in named {
            assert!(series.contains(name), "{what}: {name}");
        }
    }
}

#[test]
fn every_alert_leads_to_a_section_that_exists() {
    let anchor = |heading: &str| heading.trim().to_lowercase().replace(' ', "-");
    let sections: BTreeSet<String> = OPERATIONS
        .lines()
        .filter_map(|line| line.strip_prefix("## "))
        .map(anchor)
        .collect();
    let runbooks = ALERTS.lines().filter_map(|line| {
        let place = line.trim().strip_prefix("runbook: ")?;
        Some(place.strip_prefix("docs/operations.md#").expect(place))
    });
    let runbooks: Vec<&str> = runbooks.collect();
    let alerts = ALERTS.matches("- alert: ").count();
    assert_eq!(runbooks.len(), alerts, "each has one");
    for section in runbooks {
        assert!(sections.contains(section), "{section}: {sections:?}");
    }
}

#[test]
fn every_alert_is_tested_and_is_in_the_runbooks() {
    for alert in ALERTS
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
    {
        assert!(ALERT_TESTS.contains(alert), "{alert} has no test");
        assert!(
            OPERATIONS.contains(&format!("`{alert}`")),
            "{alert} is on no page"
        );
    }
}
