//! `/v1/scan`, `/v1/export` and `/v1/import`, in what `hypercache copy` does not show.

use hypercache::clock::UnixMs;
use hypercache::keyspace::record::{self, Record};
use hypercache::namespace::Namespace;
use serde_json::json;

use crate::support::cluster::{Cluster, short_timers};
use crate::support::files::Folder;
use crate::support::node::Node;

const NOW: UnixMs = UnixMs(1000);

fn record(key: &[u8]) -> Record<'_> {
    Record::of_key(Namespace::DEFAULT, key)
}

#[test]
fn an_invalid_record_fails_alone() {
    let with = |attributes: &'static [u8]| Record {
        attributes: attributes.into(),
        ..record(b"bad")
    };
    let invalid = [
        record(b""),
        Record {
            kind: 1,
            ..record(b"bad")
        },
        // A set with one member twice, and a stream.
        Record {
            kind: 3,
            value: b"\x08\x01\x01aa"[..].into(),
            ..record(b"bad")
        },
        Record {
            kind: 5,
            ..record(b"bad")
        },
        Record {
            expires_at: Some(NOW),
            ..record(b"bad")
        },
        // A line break in a content type, an unknown attribute, one given twice, and a torn one.
        with(b"\x02\x05a\r\nb:"),
        with(b"\x63\x00"),
        with(b"\x04\x00\x04\x00"),
        with(b"\x01\x04\x00"),
    ];
    let node = Node::start(&[]);
    let mut client = node.connect();
    let far = Record {
        expires_at: Some(UnixMs(u64::MAX)),
        ..record(b"good")
    };
    let body = record::encode_body(NOW, invalid.iter().chain([&far]));
    let answer = client.request("POST", "/v1/import", "", &body).json();
    let statuses = Vec::from_iter(
        answer["failed"]
            .as_array()
            .unwrap()
            .iter()
            .map(|failed| &failed["status"]),
    );
    assert_eq!(statuses, [400; 9], "{answer}");
    assert_eq!(client.get("/v1/cache/bad").status, 404);
    client.request("HEAD", "/v1/cache/good", "", b"").done();
}

#[test]
fn an_export_needs_the_right_to_each_key() {
    let folder = Folder::new();
    let policy = folder.file(
        "policy",
        "tokens: [{id: a, token: a, scopes: ['read:0/public']}]",
    );
    let node = Node::start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]);
    for (key, status) in [(&b"public1"[..], 200), (b"secret", 403)] {
        let body = record::encode_body(NOW, [record(b"public"), record(key)]);
        let answer =
            node.connect()
                .request("POST", "/v1/export", "Authorization: Bearer a\r\n", &body);
        assert_eq!(answer.status, status);
    }
}

#[test]
fn a_scan_of_all_namespaces_leaves_out_scripts_and_what_was_invalidated() {
    let node = Node::start(&[("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0")]);
    let mut redis = node.connect_to("redis");
    redis.send("*3\r\n$6\r\nSCRIPT\r\n$4\r\nLOAD\r\n$8\r\nreturn 1\r\n");
    assert_eq!(redis.line(), "$40");
    let mut client = node.connect();
    client.put("/v1/ns/gone/cache/k", b"");
    client.put("/v1/ns/kept/cache/k", b"");
    client.post("/v1/invalidate", r#"{"namespace": "gone"}"#);
    let page = json!({"keys": [{"namespace": "kept", "key": "k"}], "next_cursor": null});
    assert_eq!(client.get("/v1/scan?partitions=4096").json(), page);
}

#[test]
#[ignore = "slow"]
fn a_scan_fails_if_keys_may_be_only_on_a_node_that_does_not_answer() {
    let mut cluster = Cluster::start(2, &short_timers(&[("HYPERCACHE_REPLICATION", "1")]));
    cluster.kill(1);
    assert_eq!(cluster.connect(0).get("/v1/scan").status, 503);
}
