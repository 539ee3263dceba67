//! What an item carries beside its value, on one node and through every way between nodes.

use crate::support::cluster::Cluster;
use crate::support::node::{Answer, Node, key_on};

const JSON_GZIP: &str =
    "Content-Type: application/json; charset=utf-8\r\nContent-Encoding: gzip\r\n";

/// The type and the encoding that an answer tells.
fn told(answer: &Answer) -> (Option<&str>, Option<&str>) {
    assert_eq!(answer.status, 200, "{answer:?}");
    let field = |name| answer.header(name);
    (field("Content-Type"), field("Content-Encoding"))
}

const IS_JSON_GZIP: (Option<&str>, Option<&str>) =
    (Some("application/json; charset=utf-8"), Some("gzip"));
const IS_OCTETS: (Option<&str>, Option<&str>) = (Some("application/octet-stream"), None);

#[test]
fn type_and_encoding_come_back_through_every_core_until_the_next_put() {
    let node = Node::start(&[]);
    let key = format!("/v1/cache/{}", key_on(1, "k"));
    for core in [0, 1] {
        let mut client = node.connect_to_core(core);
        client.request("PUT", &key, JSON_GZIP, b"1");
        // Often enough for a copy on the other core.
        for _ in 0..200 {
            assert_eq!(told(&client.get(&key)), IS_JSON_GZIP);
        }
        assert_eq!(told(&client.request("HEAD", &key, "", b"")), IS_JSON_GZIP);
        client.request("POST", &format!("{key}/append"), JSON_GZIP, b"0");
        client.post(&format!("{key}/add"), "");
        client.request("PATCH", &format!("{key}?ttl=1h"), "", b"");
        let changed = client.get(&key);
        assert_eq!(
            (told(&changed), changed.text()),
            (IS_JSON_GZIP, "11".into())
        );
        let present = format!("If-Match: *\r\n{JSON_GZIP}");
        client.request("PUT", &key, &present, b"2");
        assert_eq!(told(&client.get(&key)), IS_JSON_GZIP);
        client.put(&key, b"3");
        assert_eq!(told(&client.get(&key)), IS_OCTETS);
    }
}

/// An empty gzip member.
const GZIPPED: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x03\0\0\0\0\0\0\0\0\0";

fn encoded(encoding: &str) -> String {
    match encoding {
        "" => String::new(),
        _ => format!("Content-Encoding: {encoding}\r\n"),
    }
}

#[test]
fn append_needs_the_encoding_of_its_value() {
    let cluster = Cluster::start(4, &[]);
    let (text, none): (&[u8], &[u8]) = (b"text", b"");
    // A value that takes patches, of which another node gets only parts.
    let large = &vec![b'v'; 300_000][..];
    let cases = [
        (("", text), ("gzip", GZIPPED), false),
        (("", large), ("gzip", GZIPPED), false),
        (("gzip", GZIPPED), ("", text), false),
        (("gzip", GZIPPED), ("", &GZIPPED[9..]), false),
        (("gzip", GZIPPED), ("identity", text), false),
        (("gzip", GZIPPED), ("br", text), false),
        (("br", large), ("", GZIPPED), false),
        (("br", large), ("BR", text), false),
        (("deflate", text), ("deflate", text), false),
        (("deflate", text), ("", text), false),
        (("gzip, gzip", GZIPPED), ("gzip, gzip", GZIPPED), false),
        (("gzip, br", text), ("gzip", GZIPPED), false),
        (("zstd", large), ("ZSTD", text), true),
        (("gzip", GZIPPED), ("", GZIPPED), true),
        (("", GZIPPED), ("gzip", GZIPPED), true),
        (("", GZIPPED), ("", text), true),
        (("", text), ("UTF-8", text), true),
        (("gzip", GZIPPED), ("", none), true),
        (("", none), ("gzip", GZIPPED), true),
        (("", GZIPPED), ("x-gzip", GZIPPED), true),
        (("", text), ("ISO-8859-1", text), true),
        (("", text), ("binary", text), true),
        (("Shift_JIS", text), ("", text), true),
        (("", text), ("latin1, br", text), false),
    ];
    for (number, ((stored, value), (given, part), fits)) in cases.into_iter().enumerate() {
        for node in 0..4 {
            let (mut client, key) = (cluster.connect(node), format!("/v1/cache/{number}"));
            let (verb, joined) = match node % 2 {
                0 => ("append", [value, part].concat()),
                _ => ("prepend", [part, value].concat()),
            };
            client.request("PUT", &key, &encoded(stored), value);
            let answer = client.request("POST", &format!("{key}/{verb}"), &encoded(given), part);
            assert_eq!(answer.status, if fits { 200 } else { 415 }, "case {number}");
            assert!(fits || answer.text().contains("Content-Encoding"));
            let read = client.get(&key);
            assert!(
                read.body == if fits { &joined } else { value },
                "case {number}"
            );
            assert_eq!(told(&read).1.unwrap_or_default(), stored);
        }
    }
}

#[test]
fn append_gives_a_new_value_its_encoding() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.request("POST", "/v1/cache/log/append", &encoded("gzip"), GZIPPED);
    assert_eq!(told(&client.get("/v1/cache/log")).1, Some("gzip"));
}

#[test]
fn json_body_is_refused_only_if_it_is_encoded() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for (path, json) in [
        ("/v1/cache/batch/get", r#"{"keys":[]}"#),
        ("/v1/ns/a/cache/batch/put", r#"{"items":[]}"#),
        ("/v1/invalidate", r#"{"prefix":"a"}"#),
    ] {
        let refused = client.request("POST", path, &encoded("gzip"), GZIPPED);
        refused.expect_error(415, "BAD_REQUEST");
        assert!(refused.text().contains("Content-Encoding"), "{refused:?}");
        for encoding in ["identity", "UTF-8", "gzip"] {
            let answer = client.request("POST", path, &encoded(encoding), json.as_bytes());
            assert_eq!(answer.status, 200, "{answer:?}");
        }
    }
}

#[test]
fn a_type_that_clients_send_unasked_is_none() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for unasked in [
        "application/x-www-form-urlencoded",
        "application/x-www-form-urlencoded; charset=UTF-8",
        "Application/Octet-Stream",
        "",
    ] {
        let fields = format!("Content-Type: {unasked}\r\nContent-Encoding: identity\r\n");
        client.request("PUT", "/v1/cache/k", &fields, b"v");
        assert_eq!(told(&client.get("/v1/cache/k")), IS_OCTETS, "{unasked}");
    }
}

#[test]
fn a_value_is_stored_without_a_type_that_cannot_be_kept() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let long = format!("Content-Type: text/plain; x={}\r\n", "y".repeat(288));
    let twice = "Content-Type: text/plain\r\nContent-Type: text/html\r\n";
    for fields in [&*long, twice] {
        let put = client.request("PUT", "/v1/cache/k", fields, fields.as_bytes());
        assert_eq!(put.status, 200, "{put:?}");
        let got = client.get("/v1/cache/k");
        assert_eq!((&*got.text(), told(&got)), (fields, IS_OCTETS));
    }
}

/// Whoever may write could else have the browser of whoever may do more act for them.
#[test]
fn a_page_that_was_put_has_no_rights_in_a_browser() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.request(
        "PUT",
        "/v1/cache/k",
        "Content-Type: text/html\r\n",
        b"<script>",
    );
    for method in ["GET", "HEAD"] {
        let page = client.request(method, "/v1/cache/k", "", b"");
        let policy = page.header("Content-Security-Policy").unwrap();
        assert!(policy.contains("sandbox") && policy.contains("default-src 'none'"));
        assert_eq!(page.header("X-Content-Type-Options"), Some("nosniff"));
    }
    client.put("/v1/cache/k", b"<script>");
    let bytes = client.get("/v1/cache/k");
    assert_eq!(bytes.header("X-Content-Type-Options"), Some("nosniff"));
}

#[test]
fn they_are_the_same_at_every_node_also_at_one_that_was_away() {
    let mut cluster = Cluster::start(4, &[]);
    let keys: Vec<_> = (0..20).map(|key| format!("/v1/cache/{key}")).collect();
    let large = vec![7; 20_000];
    let put = |cluster: &Cluster, key: usize, by: usize| {
        let value = if key.is_multiple_of(2) {
            &large[..]
        } else {
            b"v"
        };
        let mut client = cluster.connect(by);
        let put = client.request("PUT", &keys[key], JSON_GZIP, value);
        assert_eq!(put.status, 200, "{put:?}");
    };
    let check = |cluster: &Cluster| {
        for node in 0..4 {
            let mut client = cluster.connect(node);
            for key in &keys {
                for level in ["ONE", "QUORUM", "ALL", "LINEARIZABLE"] {
                    let level = format!("X-Cache-Consistency: {level}\r\n");
                    let found = client.request("GET", key, &level, b"");
                    assert_eq!(told(&found), IS_JSON_GZIP, "{key} by {node} at {level}");
                }
            }
        }
    };
    (0..10).for_each(|key| put(&cluster, key, key % 4));
    cluster.kill(3);
    // Kept for it as hints, or found when it compares.
    (10..20).for_each(|key| put(&cluster, key, key % 3));
    cluster.launch(3);
    cluster.settle();
    check(&cluster);
}
