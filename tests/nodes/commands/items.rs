//! `get`, `set`, `del` and `keys`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use serde_json::json;

use super::{Ran, closed_port, run, run_with, url};
use crate::support::node::Node;

/// Runs a command as `docker exec` would: with the node's environment, and no URL.
fn beside(node: &Node, arguments: &[&str]) -> Ran {
    run_with(arguments, &[("HYPERCACHE_API_ADDR", &node.api)], b"")
}

#[test]
fn a_value_is_set_read_and_deleted_on_the_local_node() {
    let node = Node::start(&[]);
    for key in ["user/42 a%b?", "keys", "..", "é"] {
        assert_eq!(beside(&node, &["set", key, "-1"]).exits(0).out(), "");
        assert_eq!(beside(&node, &["get", key]).exits(0).out(), "-1");
        beside(&node, &["del", "other", key]).exits(0);
        beside(&node, &["get", key]).exits(1).complains("not found");
    }
}

#[test]
fn any_bytes_pass_unchanged_as_key_and_value() {
    let node = Node::start(&[]);
    let url = url(&node);
    let env = [("HYPERCACHE_API_URL", url.as_str())];
    let (key, value) = (OsStr::from_bytes(b"\xFF\n"), Vec::from_iter(0..=255));
    run_with(&["set".as_ref(), key], &env, &value).exits(0);
    assert_eq!(node.connect().get("/v1/cache/%FF%0A").body, value);
    assert_eq!(run_with(&["get".as_ref(), key], &env, b"").0.stdout, value);
    assert_eq!(run_with(&["keys"], &env, b"").out(), "\\xff\\n\n");
    let listed = run_with(&["keys", "--json"], &env, b"").json();
    assert_eq!(listed, json!({"namespace": "0", "key_base64": "/wo="}));
}

#[test]
fn a_key_named_keys_is_no_listing() {
    let (node, other) = (Node::start(&[]), Node::start(&[]));
    for namespace in ["0", "shop"] {
        beside(&node, &["set", "keys", "v", "-n", namespace]).exits(0);
        run(&["copy", &url(&node), &url(&other)]).exits(0);
        assert_eq!(beside(&other, &["get", "keys", "-n", namespace]).out(), "v");
        beside(&other, &["del", "keys", "-n", namespace]).exits(0);
        beside(&other, &["get", "keys", "-n", namespace]).exits(1);
    }
}

#[test]
fn set_takes_a_namespace_a_ttl_tags_a_type_and_a_condition() {
    let node = Node::start(&[]);
    let set =
        "set -n shop k v --ttl 1h --tag a --tag b --content-type text/plain --if-absent --json";
    let set = Vec::from_iter(set.split(' '));
    assert_eq!(beside(&node, &set).exits(0).json()["ttl_ms"], 3_600_000);
    assert_eq!(beside(&node, &set).exits(1).json()["stored"], false);
    let mut client = node.connect();
    assert_eq!(
        client.get("/v1/ns/shop/cache/k").header("Content-Type"),
        Some("text/plain")
    );
    let get = ["get", "-n", "shop", "k", "--json"];
    assert_eq!(beside(&node, &get).exits(0).json()["value"], "dg==");
    client.post("/v1/invalidate", r#"{"namespace": "shop", "tags": ["b"]}"#);
    assert_eq!(beside(&node, &get).exits(1).json()["found"], false);
}

#[test]
fn keys_lists_the_matching_keys_of_one_namespace() {
    let node = Node::start(&[]);
    for path in [
        "cache/user:1",
        "cache/user:a%2Fb",
        "cache/page:1",
        "ns/shop/cache/user:2",
    ] {
        node.connect().put(&format!("/v1/{path}"), b"");
    }
    let listed = beside(&node, &["keys", "user:*"]).exits(0).out();
    assert_eq!(
        BTreeSet::from_iter(listed.lines()),
        ["user:1", "user:a/b"].into()
    );
    assert_eq!(beside(&node, &["keys", "-n", "shop"]).out(), "user:2\n");
}

#[test]
fn a_wrong_argument_and_a_wrong_address_are_not_taken_for_a_miss() {
    let node = Node::start(&[]);
    beside(&node, &["set", "k", "v", "--ttl", "soon"])
        .exits(2)
        .complains("soon");
    beside(&node, &["get", ""])
        .exits(2)
        .complains("missing key");
    run(&["get", "k", "--url", "localhost:80808"]).exits(2);
    for command in ["get", "del", "keys"] {
        run(&[command, "k", "--url", &node.mgmt])
            .exits(3)
            .complains("not the client listener");
    }
    let (_socket, nowhere) = closed_port();
    let failed = run(&["get", "k", "--url", &nowhere, "--json"]).exits(3);
    assert!(failed.json()["error"].as_str().unwrap().contains(&nowhere));
}
