//! What every listener refuses, because to do it by half would be worse.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hypercache::admin::routes;
use hypercache::api::router;

use crate::support::node::{Answer, Client, Node};

const ITEMS: &str = r#"{"items":[{"key":"k","value":"new"}]}"#;
const KEYS: &str = r#"{"keys":["k"]}"#;

/// Everything that POST changes, on each listener; the last one has the node drain.
fn controls(node: &Node) -> [(String, &'static str, &'static str); 6] {
    [
        (node.api.clone(), "/v1/cache/batch/put", ITEMS),
        (node.api.clone(), "/v1/cache/batch/delete", KEYS),
        (node.mgmt.clone(), "/evict", ""),
        (node.mgmt.clone(), "/trigger-expiration", ""),
        (node.mgmt.clone(), "/clear", ""),
        (node.address("peer").to_owned(), "/dist/drain", ""),
    ]
}

fn ask(address: &str, method: &str, target: &str, headers: &str, body: &str) -> Answer {
    Client::connect(address).request(method, target, headers, body.as_bytes())
}

/// Fails if anything has changed since the value was put, or the node drains.
fn assert_untouched(node: &Node) {
    assert_eq!(node.connect().get("/v1/cache/k").text(), "old");
    assert_ne!(node.connect_to("peer").get("/health").text(), "draining");
}

#[test]
fn a_misspelt_parameter_stores_and_lists_nothing() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for query in [
        "expire=10s",
        "TTL=10s",
        "ttl_ms=10",
        "ttl=1s&ttl=2s",
        "ttl=%",
    ] {
        let refused = client.put(&format!("/v1/cache/k?{query}"), b"value");
        refused.expect_error(400, "BAD_REQUEST");
        client.get("/v1/cache/k").expect_error(404, "NOT_FOUND");
    }
    let listed = client.get("/v1/cache/keys?prefix=x");
    listed.expect_error(400, "BAD_REQUEST");
    assert!(
        listed.text().contains("q, cursor, limit, max"),
        "{listed:?}"
    );
}

#[test]
fn every_route_ignores_parameters_that_lose_nothing() {
    let node = Node::start(&[]);
    let of_clients = router::ENDPOINTS
        .iter()
        .map(|it| (&node.api, it.method, it.path));
    let of_management = routes::ENDPOINTS
        .iter()
        .map(|it| (&node.mgmt, it.method, it.path));
    let peers = node.address("peer").to_owned();
    let drain = (&peers, hypercache::http::Method::Post, "/dist/drain");
    for (address, method, path) in of_clients.chain(of_management).chain([drain]) {
        let (method, path) = (method.name(), path.replace("{key}", "k"));
        // The stream of events has no end to wait for, and a profile takes long.
        let method = if path == "/cluster/events" || path.starts_with("/debug/pprof/") {
            "HEAD"
        } else {
            method
        };
        let status = |query: &str| {
            node.connect().put("/v1/cache/k", b"1");
            ask(address, method, &format!("{path}{query}"), "", "").status
        };
        let extra = status("?_=123&format=prometheus&refresh=true&t=100%");
        assert_eq!(extra, status(""), "{method} {path}");
    }
}

#[test]
fn a_parameter_is_refused_where_ignoring_it_would_change_more_than_was_asked() {
    let node = Node::start(&[]);
    node.connect().put("/v1/cache/k", b"old");
    for (address, method, target, body, lost) in [
        (
            &node.api,
            "PUT",
            "/v1/cache/k?nx=true",
            "new",
            "a condition",
        ),
        (
            &node.api,
            "PUT",
            "/v1/cache/k?ns=shop",
            "new",
            "a namespace",
        ),
        (
            &node.api,
            "DELETE",
            "/v1/cache/k?if_version=1",
            "",
            "a condition",
        ),
        (
            &node.api,
            "POST",
            "/v1/cache/k/append?ttl=1s",
            "new",
            "a TTL",
        ),
        (
            &node.api,
            "POST",
            "/v1/cache/batch/put?ttl=1s",
            ITEMS,
            "a TTL",
        ),
        (
            &node.api,
            "POST",
            "/v1/cache/batch/delete?db=1",
            KEYS,
            "a namespace",
        ),
        (&node.mgmt, "POST", "/clear?prefix=a", "", "a filter"),
        (&node.mgmt, "POST", "/clear?Namespace=a", "", "a namespace"),
        (
            &node.address("peer").to_owned(),
            "GET",
            "/peer/v1/keys?later=1",
            "",
            "a filter",
        ),
    ] {
        let refused = ask(address, method, target, "", body);
        refused.expect_error(400, "BAD_REQUEST");
        assert!(refused.text().contains(lost), "{target}: {refused:?}");
    }
    assert_untouched(&node);
}

#[test]
fn nothing_is_written_on_a_condition_that_nobody_looks_at() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.put("/v1/cache/k", b"old");
    let expect_refusal = |refused: Answer, condition: &str| {
        refused.expect_error(501, "NOT_IMPLEMENTED");
        let name = condition.split_once(':').unwrap().0;
        assert!(refused.text().contains(name), "{refused:?}");
    };
    for condition in [
        "If-Match: \"1\"",
        "If-None-Match: *",
        "If-Unmodified-Since: Thu, 01 Jan 1970 00:00:00 GMT",
    ] {
        let header = format!("{condition}\r\n");
        for (address, target, body) in controls(&node) {
            expect_refusal(ask(&address, "POST", target, &header, body), condition);
        }
        assert_untouched(&node);
        // What only reads gives more than was asked for at most.
        let read = client.request("GET", "/v1/cache/k", &header, b"");
        assert_eq!(read.text(), "old");
    }
    let since = "If-Unmodified-Since: Thu, 01 Jan 1970 00:00:00 GMT";
    for method in ["PUT", "DELETE"] {
        let refused = client.request(method, "/v1/cache/k", &format!("{since}\r\n"), b"new");
        expect_refusal(refused, since);
    }
    assert_untouched(&node);
    let part = client.request(
        "PUT",
        "/v1/cache/k",
        "Content-Range: bytes 0-1/3\r\n",
        b"ne",
    );
    part.expect_error(400, "BAD_REQUEST");
    assert_untouched(&node);
    // These say nothing about a write (RFC 9110 sections 13.1.3 and 13.1.5).
    let ignored = "If-Modified-Since: Thu, 01 Jan 1970 00:00:00 GMT\r\nIf-Range: \"1\"\r\n";
    client.request("PUT", "/v1/cache/k", ignored, b"new").done();
}

#[test]
fn pages_of_other_sites_change_nothing() {
    let node = Node::start(&[]);
    node.connect().put("/v1/cache/k", b"old");
    let password = format!(
        "Authorization: Basic {}\r\n",
        STANDARD.encode("olga:sesame")
    );
    for page in [
        "Origin: https://elsewhere.example\r\n",
        "Origin: null\r\n",
        "Origin: http://test\r\nSec-Fetch-Site: cross-site\r\n",
        "Sec-Fetch-Site: same-site\r\n",
        // A page may send these without asking the node first.
        "Origin: null\r\nContent-Type: text/plain; x=application/json\r\n",
        "Origin: null\r\nX-Requested-With: com.example.app\r\n",
    ] {
        for (address, target, body) in controls(&node) {
            for shown in ["", &password, "Authorization: Bearer\r\n"] {
                let refused = ask(&address, "POST", target, &format!("{page}{shown}"), body);
                refused.expect_error(403, "FORBIDDEN");
            }
        }
        ask(&node.mgmt, "GET", "/stats", page, "").done();
    }
    assert_untouched(&node);
}

#[test]
fn the_nodes_own_page_and_who_shows_a_token_may_change_things() {
    for headers in [
        "Origin: http://TEST\r\n",
        // Through a proxy that gives the node another name.
        "Origin: https://cache.example\r\nSec-Fetch-Site: same-origin\r\n",
        // A monitor's server passes on what its browser sent.
        "Origin: https://monitor.example\r\nAuthorization: Bearer anything\r\n",
        "Sec-Fetch-Site: cross-site\r\nAuthorization: bearer anything\r\n",
        "Origin: https://monitor.example\r\nContent-Type: application/json; charset=utf-8\r\n",
        "Sec-Fetch-Site: cross-site\r\nX-Requested-With: XMLHttpRequest\r\n",
    ] {
        let node = Node::start(&[]);
        for (address, target, body) in controls(&node) {
            let done = ask(&address, "POST", target, headers, body);
            assert!(
                (200..300).contains(&done.status),
                "{target}: {headers}{done:?}"
            );
        }
    }
}
