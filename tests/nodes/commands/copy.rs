//! `copy` between nodes and files.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::{Ran, closed_port, command, run, run_with, url};
use crate::redis::client::{Client as Redis, LISTENS};
use crate::redis::collections::{assert_samples, write_samples};
use crate::support::cluster::{API, Cluster, short_timers, until};
use crate::support::files::Folder;
use crate::support::node::{Client, MEMCACHED, Node};

fn copy(source: &str, destination: &str, more: &[&str]) -> Ran {
    run(&[&["copy", "--json", source, destination], more].concat())
}

/// Stores the keys `k0`, `k1`, …, each with its number as its value.
fn fill(client: &mut Client, count: usize) {
    let item = |number: usize| json!({"key": format!("k{number}"), "value": number.to_string()});
    for some in Vec::from_iter((0..count).map(item)).chunks(500) {
        let stored = client.post("/v1/cache/batch/put", &json!({"items": some}).to_string());
        assert!(!stored.text().contains("error"), "{}", stored.text());
    }
}

fn filled(count: usize) -> Node {
    let node = Node::start(&[]);
    fill(&mut node.connect(), count);
    node
}

fn count(client: &mut Client) -> Value {
    client.get("/v1/cache/keys?limit=1&max=50000").json()["total_matched"].clone()
}

fn memcached(node: &Node, request: &str) -> String {
    let mut client = node.connect_to("memcached");
    client.send(request);
    client.line()
}

#[test]
fn a_backup_and_a_restore_keep_everything_about_an_item() {
    let (source, destination) = (Node::start(&[MEMCACHED]), Node::start(&[MEMCACHED]));
    let mut client = source.connect();
    let described = "Content-Type: text/html\r\nContent-Encoding: br\r\nX-Cache-Tags: a, b\r\n";
    client.request("PUT", "/v1/ns/shop/cache/page?ttl=1h", described, b"<p>");
    client.put("/v1/cache/%FF%00%2F", b"\0\xFF");
    client.put("/v1/cache/empty", b"");
    client.put("/v1/cache/stale?ttl=1ms&stale=1h", b"old");
    client.put("/v1/cache/fresh?ttl=1h&stale=1h", b"new");
    assert_eq!(memcached(&source, "set flagged 77 0 1\r\nv\r\n"), "STORED");
    let folder = Folder::new();
    let file = folder.path("backup");
    assert_eq!(copy(&url(&source), &file, &[]).exits(0).json()["copied"], 6);
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(
        copy(&file, &url(&destination), &[]).exits(0).json()["copied"],
        6
    );

    let mut client = destination.connect();
    let page = client.request("HEAD", "/v1/ns/shop/cache/page", "", b"");
    assert_eq!(page.header("Content-Type"), Some("text/html"));
    assert_eq!(page.header("Content-Encoding"), Some("br"));
    let ttl_ms: u64 = page.header("X-Cache-Ttl-Ms").unwrap().parse().unwrap();
    assert!((3_000_000..3_601_000).contains(&ttl_ms), "{ttl_ms}");
    assert_eq!(client.get("/v1/cache/%FF%00%2F").body, b"\0\xFF");
    let empty = client.request("HEAD", "/v1/cache/empty", "", b"");
    assert_eq!((empty.status, empty.header("X-Cache-Ttl-Ms")), (200, None));
    assert_eq!(
        client.get("/v1/cache/stale").header("X-Cache-Stale"),
        Some("1")
    );
    assert_eq!(client.get("/v1/cache/fresh").header("X-Cache-Stale"), None);
    assert_eq!(
        memcached(&destination, "get flagged\r\n"),
        "VALUE flagged 77 1"
    );
    client.post("/v1/invalidate", r#"{"namespace": "shop", "tags": ["b"]}"#);
    assert_eq!(client.get("/v1/ns/shop/cache/page").status, 404);
}

#[test]
fn collections_keep_their_types_between_nodes_and_through_a_file() {
    let [source, second, third] = [(); 3].map(|()| Node::start(&[LISTENS]));
    write_samples(&mut Redis::of(&source));
    let folder = Folder::new();
    let file = folder.path("backup");
    for (from, to) in [
        (&url(&source), &url(&second)),
        (&url(&second), &file),
        (&file, &url(&third)),
    ] {
        assert_eq!(copy(from, to, &[]).exits(0).json()["copied"], 4);
    }
    assert_samples(&mut Redis::of(&third));
}

#[test]
fn what_a_node_has_noted_about_an_item_does_not_fail_its_copy() {
    let (source, destination) = (Node::start(&[MEMCACHED]), Node::start(&[]));
    assert_eq!(memcached(&source, "add added 0 0 1\r\nv\r\n"), "STORED");
    assert_eq!(memcached(&source, "set touched 0 0 1\r\nv\r\n"), "STORED");
    assert_eq!(memcached(&source, "touch touched 3600\r\n"), "TOUCHED");
    let copied = copy(&url(&source), &url(&destination), &[]);
    assert_eq!(copied.exits(0).json()["copied"], 2);
}

#[test]
#[ignore = "slow"]
fn a_key_that_expires_after_the_backup_is_not_restored() {
    let (source, folder) = (Node::start(&[]), Folder::new());
    let file = folder.path("backup");
    source.connect().put("/v1/cache/k?ttl=5s", b"v");
    assert_eq!(copy(&url(&source), &file, &[]).exits(0).json()["copied"], 1);
    until("the key expires", || {
        source.connect().get("/v1/cache/k").status == 404
    });
    until("the copy of it expires", || {
        copy(&file, "/dev/null", &[]).exits(0).json()["copied"] == 0
    });
    copy(&file, &url(&source), &[]).exits(0);
    assert_eq!(source.connect().get("/v1/cache/k").status, 404);
}

#[test]
fn a_key_at_the_destination_is_replaced_only_on_request() {
    let (source, destination) = (filled(3), Node::start(&[]));
    let (from, to, mut client) = (url(&source), url(&destination), destination.connect());
    client.put("/v1/cache/k1", b"newer");
    let first = copy(&from, &to, &[]).exits(0).json();
    assert_eq!(
        (&first["copied"], &first["skipped"]),
        (&json!(2), &json!({"exists": 1}))
    );
    assert_eq!(
        copy(&from, &to, &[]).exits(0).json()["skipped"],
        json!({"exists": 3})
    );
    assert_eq!(client.get("/v1/cache/k1").text(), "newer");
    assert_eq!(
        copy(&from, &to, &["--overwrite"]).exits(0).json()["copied"],
        3
    );
    assert_eq!(client.get("/v1/cache/k1").text(), "1");
}

#[test]
fn a_file_is_replaced_only_on_request() {
    let (source, folder) = (filled(1), Folder::new());
    let file = folder.file("backup", "precious");
    copy(&url(&source), &file, &[])
        .exits(2)
        .complains("--overwrite");
    assert_eq!(fs::read_to_string(&file).unwrap(), "precious");
    copy(&url(&source), &file, &["--overwrite"]).exits(0);
    assert_eq!(copy(&file, "/dev/null", &[]).exits(0).json()["copied"], 1);
}

#[test]
fn a_pattern_and_namespaces_select_the_same_keys_of_a_node_and_of_a_file() {
    let (source, folder) = (filled(20), Folder::new());
    for namespace in ["a", "b"] {
        source
            .connect()
            .put(&format!("/v1/ns/{namespace}/cache/k1%2F"), b"v");
    }
    let file = folder.path("backup");
    copy(&url(&source), &file, &[]).exits(0);
    for from in [url(&source), file] {
        let copied = |more| copy(&from, "/dev/null", more).exits(0).json()["copied"].clone();
        assert_eq!(copied(&["--match", "k1*"]), 13);
        assert_eq!(copied(&["--match", "k1*", "-n", "0", "-n", "b"]), 12);
        assert_eq!(copied(&["-n", "a"]), 1);
    }
}

#[test]
fn a_torn_damaged_or_foreign_file_is_refused_by_name_before_anything_is_written() {
    let (source, destination, folder) = (Node::start(&[]), Node::start(&[]), Folder::new());
    // Enough for several blocks.
    for key in 0..8 {
        source
            .connect()
            .put(&format!("/v1/cache/{key}"), &[key; 300_000]);
    }
    let file = folder.path("monday.backup");
    copy(&url(&source), &file, &[]).exits(0);
    let whole = fs::read(&file).unwrap();
    let changed = |at: usize| {
        let mut bytes = whole.clone();
        bytes[at] ^= 2;
        bytes
    };
    for (bytes, why) in [
        (whole[..whole.len() - 1].to_vec(), "is torn"),
        (whole[..whole.len() - 16].to_vec(), "is torn"),
        (changed(whole.len() - 100), "is damaged"),
        (changed(8), "has format version 3"),
        (b"REDIS0011".to_vec(), "is a Redis dump"),
        (b"\x28\xb5\x2f\xfd".to_vec(), "is compressed with zstd"),
        (b"key,value\n".to_vec(), "is not a hypercache backup"),
    ] {
        fs::write(&file, bytes).unwrap();
        copy(&file, &url(&destination), &[])
            .exits(3)
            .complains(&format!("monday.backup {why}"));
    }
    assert_eq!(count(&mut destination.connect()), 0);
}

#[test]
fn a_backup_can_go_through_a_pipe_from_and_to_the_local_node() {
    let (source, destination) = (filled(3), Node::start(&[]));
    let backup = run_with(
        &["copy", "local", "-"],
        &[("HYPERCACHE_API_ADDR", &source.api)],
        b"",
    );
    let backup = backup.exits(0).complains("Copied 3 keys").0.stdout;
    let restore = |bytes| {
        run_with(
            &["copy", "-"],
            &[("HYPERCACHE_API_ADDR", &destination.api)],
            bytes,
        )
    };
    restore(&backup[..backup.len() - 1])
        .exits(3)
        .complains("standard input is torn");
    restore(&backup).exits(0);
    assert_eq!(count(&mut destination.connect()), 3);
}

#[test]
fn gzip_is_written_by_name_and_read_by_contents() {
    let (source, folder) = (filled(3), Folder::new());
    let (file, mut plain) = (folder.path("backup.gz"), Vec::new());
    copy(&url(&source), &file, &[]).exits(0);
    let written = fs::read(&file).unwrap();
    GzDecoder::new(&written[..])
        .read_to_end(&mut plain)
        .unwrap();
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(&plain).unwrap();
    let packed = encoder.finish().unwrap();
    // Release 0.3.0 did not compress, whatever the name.
    for bytes in [&written, &plain, &packed] {
        fs::write(&file, bytes).unwrap();
        assert_eq!(copy(&file, "/dev/null", &[]).exits(0).json()["copied"], 3);
        let piped = run_with(&["copy", "--json", "-", "/dev/null"], &[], bytes);
        assert_eq!(piped.exits(0).json()["copied"], 3);
    }
    fs::write(&file, &written[..written.len() - 1]).unwrap();
    copy(&file, "/dev/null", &[]).exits(3).complains("is torn");
}

#[test]
fn standard_output_by_another_name_gets_only_the_backup() {
    let (source, folder) = (filled(3), Folder::new());
    for name in ["/dev/stdout", "/dev/fd/1"] {
        let piped = copy(&url(&source), name, &[]).exits(0).0.stdout;
        run_with(&["copy", "-", "/dev/null"], &[], &piped).exits(0);
        let file = folder.path("backup");
        let mut redirected = command(&["copy", &url(&source), name], &[]);
        redirected.stdout(File::create(&file).unwrap());
        Ran(redirected.output().unwrap()).exits(0);
        assert_eq!(copy(&file, "/dev/null", &[]).exits(0).json()["copied"], 3);
    }
    copy(&url(&source), "/dev/stderr", &[])
        .exits(2)
        .complains("standard error");
}

#[test]
fn a_report_overwrites_no_other_file_of_the_copy() {
    let (source, folder) = (filled(3), Folder::new());
    let (node, token) = (url(&source), folder.file("token", "secret"));
    let [file, link, new] = ["backup", "link", "new"].map(|name| folder.path(name));
    copy(&node, &file, &[]).exits(0);
    fs::hard_link(&file, &link).unwrap();
    let whole = fs::read(&file).unwrap();
    for (from, to, report, role) in [
        (&*file, &*node, &*link, "the source"),
        ("-", &node, &file, "the source"),
        (&node, &file, &file, "the destination"),
        (&node, &new, &new, "the destination"),
        (&node, "-", "/dev/stdout", "the destination"),
        (&node, &new, &token, "a file of credentials"),
    ] {
        let options = ["--report", report, "--overwrite", "--token-file", &token];
        let mut copy = command(&[&["copy", from, to], &options[..]].concat(), &[]);
        let ran = Ran(copy.stdin(File::open(&file).unwrap()).output().unwrap());
        ran.exits(2).complains(&format!("would overwrite {role}"));
        assert_eq!(fs::read(&file).unwrap(), whole);
    }
    copy(&file, "/dev/null", &["--report", "/dev/null"]).exits(0);
}

#[test]
fn a_bare_host_is_not_silently_a_file() {
    let (source, folder) = (filled(1), Folder::new());
    copy(&url(&source), &folder.path("backup"), &[]).exits(0);
    let restore = |to| {
        let mut restore = command(&["copy", "backup", to], &[]);
        Ran(restore.current_dir(folder.path("")).output().unwrap())
    };
    for host in ["localhost", "127.0.0.1"] {
        restore(host).exits(2).complains("write http://");
    }
    assert_eq!(fs::read_dir(folder.path("")).unwrap().count(), 1);
    restore("cache").exits(0).complains("http://cache:8080");
    copy("old-cache", "/dev/null", &[])
        .exits(3)
        .complains("write http://");
}

#[test]
fn values_as_large_as_the_default_limit_are_copied() {
    let (source, destination) = (filled(50), Node::start(&[]));
    for key in 0..3 {
        assert_eq!(
            source
                .connect()
                .put(&format!("/v1/cache/{key}"), &vec![key; 4 << 20])
                .status,
            200
        );
    }
    assert_eq!(
        copy(&url(&source), &url(&destination), &[]).exits(0).json()["copied"],
        53
    );
    assert!(destination.connect().get("/v1/cache/2").body == vec![2; 4 << 20]);
}

#[test]
#[ignore = "slow"]
fn a_value_of_8_mib_passes_through_set_a_backup_and_get() {
    let settings = [("HYPERCACHE_MEMORY_LIMIT", "2GiB")];
    let (source, destination) = (Node::start(&settings), Node::start(&settings));
    let (folder, value) = (Folder::new(), vec![7; 8 << 20]);
    let backup = folder.path("backup");
    run_with(&["set", "k", "-u", &url(&source)], &[], &value).exits(0);
    copy(&url(&source), &backup, &[]).exits(0);
    copy(&backup, &url(&destination), &[]).exits(0);
    assert!(run(&["get", "k", "-u", &url(&destination)]).0.stdout == value);
}

#[test]
fn a_retired_option_is_accepted_without_effect() {
    let (node, (_socket, nowhere)) = (filled(3), closed_port());
    let copied = copy(&url(&node), "/dev/null", &["--source-management", &nowhere]);
    assert_eq!(copied.exits(0).json()["copied"], 3);
    assert!(!run(&["copy", "--help"]).out().contains("source-management"));
}

#[test]
fn small_limits_shrink_the_batches_and_every_refused_key_is_reported() {
    let small = [
        ("HYPERCACHE_BATCH_LIMIT", "7"),
        ("HYPERCACHE_BODY_LIMIT", "64KiB"),
    ];
    let source = Node::start(&small[..1]);
    let destination = Node::start(&[small[0], small[1], ("HYPERCACHE_VALUE_LIMIT", "1000")]);
    let mut client = source.connect();
    for key in 0..30 {
        client.put(&format!("/v1/cache/small{key}"), b"v");
        client.put(&format!("/v1/cache/large{key}"), &[0; 1001]);
    }
    client.put("/v1/cache/large-body", &vec![0; 900 << 10]);
    client.put("/v1/cache/large-announced", &vec![0; 2 << 20]);
    let folder = Folder::new();
    let report = folder.path("report");
    let said = run(&[
        "copy",
        &url(&source),
        &url(&destination),
        "--report",
        &report,
    ])
    .exits(1)
    .out();
    for line in [
        "Copied 30 keys",
        "Skipped 32 keys: refused by the destination",
        "and 12 more",
    ] {
        assert!(said.contains(line), "{said}");
    }
    let lines = fs::read_to_string(report).unwrap();
    let skipped = Vec::from_iter(
        lines
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap()),
    );
    assert_eq!(skipped.len(), 32);
    assert!(
        skipped.iter().all(|line| line["reason"] == "refused"
            && line["key"].as_str().unwrap().starts_with("large"))
    );
}

#[test]
fn a_destination_that_evicts_what_it_got_is_reported() {
    let (source, destination) = (filled(1000), Node::start(&[("HYPERCACHE_CAPACITY", "500")]));
    let copied = copy(&url(&source), &url(&destination), &[]).exits(1);
    assert_eq!(
        copied.complains("too little memory").json()["complete"],
        false
    );
}

#[test]
fn each_end_has_its_own_token_and_scopes_are_enforced() {
    let folder = Folder::new();
    let tokens = "tokens: [{id: all, token: all, scopes: [read, write]}, \
        {id: writer, token: writer, scopes: [write]}, \
        {id: shop, token: shop, scopes: [read:shop, write:shop]}]";
    let policy = folder.file("policy", tokens);
    let [source, destination] =
        [(); 2].map(|()| Node::start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]));
    for path in ["/v1/cache/k", "/v1/ns/shop/cache/k"] {
        source
            .connect()
            .request("PUT", path, "Authorization: Bearer all\r\n", b"v");
    }
    let (from, to) = (url(&source), url(&destination));
    copy(&from, &to, &["--source-token", "all"]).exits(4);
    copy(&from, &to, &["--token", "shop"])
        .exits(4)
        .complains("name a namespace");
    copy(&from, &to, &["--token", "shop", "-n", "0"]).exits(4);
    let partly = copy(&from, &to, &["--source-token", "all", "--token", "shop"])
        .exits(1)
        .json();
    assert_eq!(
        (&partly["copied"], &partly["skipped"]),
        (&json!(1), &json!({"refused": 1}))
    );
    copy(&from, &to, &["--token", "shop", "-n", "shop"]).exits(0);
    copy(&from, &to, &["--source-token", "all", "--token", "writer"])
        .exits(0)
        .complains("cannot tell whether it had room");
}

#[test]
fn the_rate_is_not_exceeded() {
    let (source, started) = (filled(100), Instant::now());
    copy(&url(&source), "/dev/null", &["--rate", "200"]).exits(0);
    assert!(started.elapsed() >= Duration::from_millis(500));
}

#[test]
fn an_interrupted_backup_leaves_the_previous_one_and_nothing_else() {
    let (source, folder) = (filled(1000), Folder::new());
    let file = folder.file("backup", "previous");
    let child = command(
        &["copy", &url(&source), &file, "--overwrite", "--rate", "1"],
        &[],
    )
    .spawn()
    .unwrap();
    let files = || fs::read_dir(folder.path("")).unwrap().count();
    until("the backup has begun", || files() == 2);
    rustix::process::kill_process(
        rustix::process::Pid::from_child(&child),
        rustix::process::Signal::INT,
    )
    .unwrap();
    Ran(child.wait_with_output().unwrap()).exits(130);
    assert_eq!(
        (files(), &*fs::read_to_string(file).unwrap()),
        (1, "previous")
    );
}

#[test]
fn a_wrong_end_fails_at_once() {
    let (node, (_socket, nowhere)) = (filled(1), closed_port());
    assert_eq!(
        copy(&url(&node), &nowhere, &[]).exits(3).json()["complete"],
        false
    );
    copy(&nowhere, &url(&node), &[])
        .exits(3)
        .complains("cannot reach");
    copy(&format!("http://{}", node.mgmt), &url(&node), &[])
        .exits(3)
        .complains("not the client listener");
    copy(&url(&node), &node.api, &[])
        .exits(2)
        .complains("http://");
    copy(&url(&node), &nowhere.replace("http", "redis"), &[])
        .exits(3)
        .complains("cannot reach Redis");
    copy(&url(&node), "/dev/full", &[])
        .exits(3)
        .complains("No space left");
}

#[test]
#[ignore = "slow"]
fn a_copy_between_clusters_survives_the_loss_of_a_node_at_each_end() {
    const KEYS: usize = 6000;
    let (mut source, mut destination) = (
        Cluster::start(4, &short_timers(&[])),
        Cluster::start(3, &short_timers(&[])),
    );
    fill(&mut source.connect(0), KEYS);
    for key in 0..50 {
        source
            .connect(0)
            .put(&format!("/v1/ns/n{key}/cache/k"), b"v")
            .done();
    }
    let [from, to] =
        [&source, &destination].map(|cluster| format!("http://{}", cluster.address(0, API)));
    let child = command(&["copy", &from, &to, "--rate", "2000"], &[])
        .spawn()
        .unwrap();
    until("the copy has begun", || {
        count(&mut destination.connect(0)) != 0
    });
    source.kill(1);
    destination.kill(1);
    Ran(child.wait_with_output().unwrap()).exits(0);
    let mut client = destination.connect(2);
    assert_eq!(count(&mut client), KEYS);
    for key in 0..50 {
        let quorum = "X-Cache-Consistency: QUORUM\r\n";
        assert_eq!(
            client
                .request("GET", &format!("/v1/ns/n{key}/cache/k"), quorum, b"")
                .text(),
            "v"
        );
    }
}

/// Copies at ONE from the only node that is left of a cluster with 200 keys. Also returns how many
/// of them it owns.
fn rescue(nodes: usize) -> (Ran, usize) {
    let mut source = Cluster::start(
        nodes,
        &short_timers(&[("HYPERCACHE_WRITE_CONSISTENCY", "ALL")]),
    );
    fill(&mut source.connect(0), 200);
    let owned = (0..200).filter(|key| source.owners(&format!("k{key}")).contains(&0));
    let owned = owned.count();
    (1..nodes).for_each(|node| source.kill(node));
    source.await_state(0, 1, "dead");
    assert_eq!(source.connect(0).get("/v1/scan").status, 503);
    let from = format!("http://{}", source.address(0, API));
    (
        copy(&from, "/dev/null", &["--source-consistency", "ONE"]),
        owned,
    )
}

#[test]
#[ignore = "slow"]
fn a_source_without_quorum_is_read_at_one() {
    let copied = rescue(3).0.exits(0).complains("no quorum");
    assert_eq!(copied.json()["copied"], 200);
}

#[test]
#[ignore = "slow"]
fn keys_without_an_owner_make_a_copy_at_one_incomplete() {
    let (copied, owned) = rescue(5);
    let copied = copied.exits(1).complains("no owner");
    assert_eq!(copied.json()["copied"], owned);
}
