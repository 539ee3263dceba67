//! Settings and credential files as people write them, on a real node.

use std::fs;

use crate::support::certificates::Authority;
use crate::support::files::Folder;
use crate::support::node::{Node, check_config, command};

fn status_with(node: &Node, token: &str) -> u16 {
    node.connect().get_as("/v1/me", token).status
}

#[test]
fn a_comment_in_a_token_file_does_not_log_in() {
    let folder = Folder::new();
    let text = "\u{feff}#production\r\nsesame # ours\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &utf16] {
        let path = folder.path("tokens");
        fs::write(&path, bytes).unwrap();
        let node = Node::start(&[("HYPERCACHE_AUTH_TOKEN_FILE", &path)]);
        assert_eq!(status_with(&node, "#production"), 401);
        assert_eq!(status_with(&node, "sesame"), 200);
    }
}

#[test]
fn a_placeholder_in_a_policy_is_named_at_startup_and_does_not_log_in() {
    let folder = Folder::new();
    let policy = "tokens:\n- id: a\n  token: ${CACHE_TOKEN}\n  scopes: read\n\
                  - id: b\n  token: sesame\n  scopes: read\n";
    let node = Node::start(&[("HYPERCACHE_AUTH_CONFIG", &folder.file("policy", policy))]);
    assert!(node.has_logged("tokens[0] is ignored: the token is a placeholder"));
    assert_eq!(status_with(&node, "${CACHE_TOKEN}"), 401);
    assert_eq!(status_with(&node, "sesame"), 200);
}

#[test]
fn a_placeholder_as_the_only_token_stops_the_start() {
    for variable in ["HYPERCACHE_AUTH_TOKEN", "HYPERCACHE_PEER_TOKEN"] {
        let (accepted, printed) = check_config(&[(variable, "$(TOKEN)")]);
        assert!(!accepted && printed.contains("placeholder"), "{printed}");
    }
}

#[test]
fn quotes_around_a_token_are_named_at_startup() {
    let env = [("HYPERCACHE_AUTH_TOKEN", "\"sesame\"")];
    let warning = "HYPERCACHE_AUTH_TOKEN: the token has quotes around it";
    let node = Node::start(&env);
    assert!(node.has_logged(warning) && !node.has_logged("sesame"));
    assert_eq!(status_with(&node, "\"sesame\""), 200);
    assert!(check_config(&env).1.contains(warning));
}

#[test]
fn a_secret_in_place_of_its_path_is_not_printed() {
    let folder = Folder::new();
    let server = Authority::new("test").server(&["localhost"]);
    let certificate = folder.file("tls.crt", &server.cert);
    let line = server.key.lines().nth(1).unwrap();
    for key in [&server.key, line] {
        let (accepted, printed) = check_config(&[
            ("HYPERCACHE_API_TLS_CERT", &certificate),
            ("HYPERCACHE_API_TLS_KEY", key),
        ]);
        assert!(!accepted && printed.contains("HYPERCACHE_API_TLS_KEY=…"));
        assert!(printed.contains("the path of a file") && !printed.contains(line));
    }
    for (variable, secret) in [
        ("HYPERCACHE_AUTH_TOKEN_FILE", "sesame"),
        ("HYPERCACHE_PEER_TOKEN_FILE", "sesame"),
        ("HYPERCACHE_AUTH_CONFIG", "tokens: [{token: sesame}]"),
    ] {
        let (accepted, printed) = check_config(&[(variable, secret)]);
        assert!(!accepted && !printed.contains("sesame"), "{printed}");
    }
}

#[test]
fn raising_the_value_limit_is_enough_to_store_large_values() {
    let node = Node::start(&[("HYPERCACHE_VALUE_LIMIT", "16MiB")]);
    let mut client = node.connect();
    assert_eq!(client.put("/v1/cache/k", &vec![7; 6_000_000]).status, 200);
    client.send("PUT /v1/cache/k HTTP/1.1\r\nHost: test\r\nContent-Length: 17000000\r\n\r\n");
    let refused = client.answer();
    refused.expect_error(413, "TOO_LARGE");
    assert!(refused.text().contains("HYPERCACHE_BODY_LIMIT"));
}

#[test]
fn the_limits_on_targets_and_headers_apply() {
    let node = Node::start(&[
        ("HYPERCACHE_TARGET_LIMIT", "256"),
        ("HYPERCACHE_HEADERS_LIMIT", "100"),
    ]);
    let long = format!("/v1/cache/{}", "k".repeat(300));
    assert_eq!(node.connect().get(&long).status, 414);
    let with_headers = |count| {
        let headers = "X-A: b\r\n".repeat(count);
        node.connect().request("GET", "/healthz", &headers, b"")
    };
    assert_eq!(with_headers(90).status, 200);
    assert_eq!(with_headers(101).status, 431);
}

#[test]
fn the_clock_skew_setting_warns_once_and_is_shown() {
    let node = Node::start(&[("HYPERCACHE_CLOCK_SKEW", "1m")]);
    assert_eq!(node.times_logged("HYPERCACHE_CLOCK_SKEW"), 1);
    let shown = &node.connect_management().get("/config").json()["settings"];
    assert_eq!(shown["HYPERCACHE_CLOCK_SKEW"], "1m");
    assert_eq!(shown["HYPERCACHE_TARGET_LIMIT"], "8KiB");
    assert_eq!(shown["HYPERCACHE_HINT_BYTES_PER_NODE"], "64MiB");
}

#[test]
fn lists_may_be_on_several_lines() {
    for quotas in [
        "shop=2MiB\nblog=3MiB\n",
        "shop = 2MiB,\r\n\r\nblog = 3MiB\r\n",
        "# tenants\n- shop=2MiB # the largest\n- 'blog=3MiB'\n#- wiki=1MiB\n",
        "[\n  \"shop=2MiB\",\n  \"blog=3MiB\"\n]",
    ] {
        let node = Node::start(&[
            ("HYPERCACHE_NAMESPACE_QUOTA", quotas),
            ("HYPERCACHE_NAMESPACE_TTL", "shop = 1h\nblog=2s/1m\n"),
        ]);
        let config = node.connect_management().get("/config");
        assert!(
            config.text().contains("\"shop=2MiB,blog=3MiB\""),
            "{config:?}"
        );
        let put = node.connect().put("/v1/ns/blog/cache/k", b"v");
        assert_eq!(put.json()["ttl_ms"], 2000);
    }
}

#[test]
fn refused_lists_name_the_entry_and_the_form() {
    for (name, list, cause) in [
        ("NAMESPACE_QUOTA", "a=1GiB\nb=512", "b=512 is not valid"),
        (
            "NAMESPACE_QUOTA",
            "a: 1GiB\nb: 2GiB",
            "a: 1GiB is not valid",
        ),
        ("NAMESPACE_QUOTA", "a=1GiB b=2GiB", "expected a comma list"),
        ("NAMESPACE_QUOTA", "a=1GiB\na=2GiB", "each once"),
        ("NAMESPACE_TTL", "a=1h;b=2h", "expected a comma list"),
        ("NAMESPACE_TTL", "a=1h\nb=60", "b=60 is not valid"),
        ("NAMESPACE_TTL", "a=1h\nb=2h/1h", "b=2h/1h is not valid"),
        ("SEEDS", "a,b:7946", "a is not valid"),
        ("SEEDS", "- a:7946\n- b\n", "b is not valid"),
    ] {
        let (accepted, printed) = check_config(&[(&format!("HYPERCACHE_{name}"), list)]);
        assert!(!accepted && printed.contains(cause), "{list}: {printed}");
    }
}

#[test]
fn lists_in_several_arguments_are_explained() {
    for (flags, cause) in [
        (
            "--namespace-ttl a=1h --namespace-ttl b=1h",
            "only its last value counts",
        ),
        ("--namespace-ttl a=1h, b=1h", "needs quotes"),
    ] {
        let output = command(&[])
            .arg("--check-config")
            .args(flags.split(' '))
            .output();
        let printed = String::from_utf8(output.unwrap().stderr).unwrap();
        assert!(printed.contains(cause), "{printed}");
    }
}
