//! What people type instead of what the help says: it works, or the message names the cause.

use super::{ready, run, url};
use crate::support::node::Node;

fn typed(line: &str) -> super::Ran {
    run(&Vec::from_iter(line.split(' ')))
}

#[test]
fn options_may_come_before_the_command() {
    let node = ready(&[]);
    let (api, mgmt) = (&node.api, &node.mgmt);
    // The namespace has the name of a command.
    typed(&format!("--url {api} -n keys --if-absent set k v")).exits(0);
    assert_eq!(node.connect().get("/v1/ns/keys/cache/k").text(), "v");
    assert_eq!(
        typed(&format!("-nkeys --url={api} get k")).exits(0).out(),
        "v"
    );
    let health = typed(&format!("--json -u {mgmt} health")).exits(0);
    assert_eq!(health.json()["healthy"], true);
}

#[test]
fn options_without_a_command_ask_for_one() {
    let node = Node::start(&[]);
    typed(&format!("--url {}", node.api))
        .exits(2)
        .complains("<COMMAND>");
}

#[test]
fn commands_may_be_in_upper_case() {
    let node = Node::start(&[]);
    typed(&format!("SET K v -u {}", node.api)).exits(0);
    assert_eq!(node.connect().get("/v1/cache/K").text(), "v");
}

#[test]
fn misspelt_words_get_a_suggestion() {
    for (line, meant) in [
        ("stauts", "'status'"),
        ("delete k", "'del'"),
        ("--json helth", "'health'"),
        ("set k v --tags a", "'--tag'"),
        ("-n shop --namespce x del k", "'--namespce'"),
        ("-check-config", "two dashes"),
        ("serve", "runs a node"),
    ] {
        typed(line).exits(2).complains(meant);
    }
}

#[test]
fn a_port_alone_is_on_this_machine() {
    let node = Node::start(&[]);
    node.connect().put("/v1/cache/k", b"v");
    let (_, port) = node.api.rsplit_once(':').unwrap();
    for url in [format!(":{port}"), format!("\"{port}\"\r\n")] {
        assert_eq!(run(&["get", "k", "-u", &url]).exits(0).out(), "v");
    }
}

#[test]
fn a_route_in_the_url_is_named() {
    let node = Node::start(&[]);
    let url = url(&node);
    for path in ["v1/cache", "v1/ns/shop/cache/"] {
        typed(&format!("set k v -u {url}/{path}"))
            .exits(2)
            .complains("leave out /v1/");
    }
    typed(&format!("status {}/metrics", node.mgmt))
        .exits(3)
        .complains("leave out the path");
}

#[test]
fn tags_count_as_they_are_typed() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for (typed, invalidated) in [
        ("Paris, France", "Paris, France"),
        ("5%2C, 東京,", "5%2C, 東京,"),
        ("Zürich", "Zürich"),
        ("a,b", "b"),
    ] {
        run(&["set", "k", "v", "--tag", typed, "-u", &node.api]).exits(0);
        assert_eq!(client.get("/v1/cache/k").status, 200);
        let tags = serde_json::json!({"tags": [invalidated]});
        client.post("/v1/invalidate", &tags.to_string());
        assert_eq!(client.get("/v1/cache/k").status, 404, "{typed}");
    }
}

#[test]
fn empty_tags_are_ignored_with_a_warning() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for empty in ["", " "] {
        let set = ["set", "k", "v", "--tag", empty, "-u", &node.api];
        run(&set).exits(0).complains("ignoring an empty --tag");
        assert_eq!(client.get("/v1/cache/k").text(), "v");
        run(&[&set[..], &["--tag", "a"]].concat()).exits(0);
        client.post("/v1/invalidate", r#"{"tags":["a"]}"#);
        assert_eq!(client.get("/v1/cache/k").status, 404);
    }
}

#[test]
fn lists_of_tags_are_refused() {
    let node = Node::start(&[]);
    run(&["set", "k", "v", "--tag", "a\nb", "-u", &node.api])
        .exits(2)
        .complains("repeat --tag");
}

#[test]
fn del_says_that_it_takes_no_list_or_pattern() {
    let node = Node::start(&[]);
    for (key, cause) in [
        ("a\nb", "line breaks"),
        ("a\r", "line breaks"),
        ("user:*", "not as a pattern"),
    ] {
        run(&["del", key, "-u", &node.api])
            .exits(0)
            .complains(cause);
    }
}

#[test]
fn a_miss_names_its_namespace() {
    let node = Node::start(&[]);
    typed(&format!("get k -n default -u {}", node.api))
        .exits(1)
        .complains("not found in the namespace default");
}

#[test]
fn wrong_urls_name_the_cause() {
    let node = Node::start(&[("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0")]);
    let redis = node.address("redis");
    for (url, code, cause) in [
        (format!("https://{}", node.api), 3, "does it need http://?"),
        (redis.to_owned(), 3, "a port of Redis"),
        (format!("{}/#members", node.mgmt), 2, "expected one URL"),
    ] {
        run(&["get", "k", "-u", &url]).exits(code).complains(cause);
    }
}

#[test]
fn set_names_what_it_cannot_store() {
    let node = Node::start(&[]);
    let set = |option: &str| typed(&format!("set k v -u {} {option}", node.api));
    set("--ttl -5s").exits(2).complains("non-negative");
    for media_type in ["application/x-www-form-urlencoded", &"a/b".repeat(41)] {
        set(&format!("--content-type {media_type}"))
            .exits(0)
            .complains("stored without");
    }
    assert_eq!(set("--content-type text/html").exits(0).err(), "");
}

#[test]
fn help_survives_a_closed_output() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut help = super::command(&["--help"], &[]);
    super::Ran(help.stdout(writer).output().unwrap()).exits(0);
}
