//! Real nodes that are stopped and started again with the items they had.

use std::collections::BTreeSet;
use std::fs;

use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{Node, command};

/// The settings of a node that keeps its items in a folder.
fn keeping(folder: &str) -> [(&str, &str); 1] {
    [("HYPERCACHE_SNAPSHOT_DIR", folder)]
}

/// Stops a node that has 1,000 items; returns its files.
fn stopped_with_items(folder: &Folder) -> Vec<String> {
    let mut node = Node::start(&keeping(&folder.path("")));
    let mut client = node.connect();
    for key in 0..1_000 {
        client.put(&format!("/v1/cache/{key}"), b"value").done();
    }
    drop(client);
    node.stop();
    let files = [0, 1].map(|core| folder.path(&format!("test-node.{core}.snapshot")));
    files.to_vec()
}

fn items(node: &Node) -> usize {
    let mut client = node.connect();
    let is_there = |key: &usize| client.get(&format!("/v1/cache/{key}")).status == 200;
    (0..1_000).filter(is_there).count()
}

#[test]
fn a_cluster_that_was_stopped_as_a_whole_comes_back_with_its_items() {
    let folder = Folder::new();
    let dir = folder.path("");
    let mut cluster = Cluster::start(3, &keeping(&dir));
    let mut client = cluster.connect(0);
    let large = vec![7; 100_000];
    let tagged = "X-Cache-Tags: a\r\nContent-Type: text/x\r\n";
    let absent = "If-None-Match: *\r\n";
    for (target, headers, value) in [
        ("large", "", &large[..]),
        ("tagged", tagged, b"1"),
        ("lock?keep=true&ttl=1h", absent, b"mine"),
        ("deleted", "", b"1"),
    ] {
        client
            .request("PUT", &format!("/v1/cache/{target}"), headers, value)
            .done();
    }
    client
        .request("DELETE", "/v1/cache/deleted", "", b"")
        .done();
    drop(client);

    let nodes: Vec<Node> = (0..3).map(|node| cluster.take(node)).collect();
    for node in &nodes {
        node.signal(libc::SIGTERM);
    }
    for mut node in nodes {
        assert!(node.wait().success());
    }
    // With another number of cores than before.
    (0..3).for_each(|node| cluster.launch_with(node, &[("HYPERCACHE_CORES", "2")]));
    cluster.settle();

    let mut client = cluster.connect(1);
    assert!(client.get("/v1/cache/large").body == large);
    let tagged = client.get("/v1/cache/tagged");
    assert_eq!(tagged.header("Content-Type"), Some("text/x"));
    assert_eq!(client.get("/v1/cache/deleted").status, 404);
    let lock = client.request("PUT", "/v1/cache/lock", absent, b"yours");
    assert_eq!(lock.status, 412, "somebody has it");
    client.post("/v1/invalidate", r#"{"tags":["a"]}"#);
    assert_eq!(client.get("/v1/cache/tagged").status, 404);
    assert_eq!(
        fs::read_dir(&dir).unwrap().count(),
        0,
        "files are read once"
    );
}

#[test]
#[ignore = "slow"]
fn seeds_wait_for_the_members_that_their_snapshots_name() {
    let folder = Folder::new();
    let dir = folder.path("");
    let mut cluster = Cluster::start_with_spares(2, 3, &keeping(&dir));
    (2..5).for_each(|node| cluster.launch(node));
    cluster.settle();
    let progress = |cluster: &Cluster, node| {
        cluster
            .connect_management(node)
            .get("/cluster/rebalance")
            .json()
    };
    let is_whole = |it: serde_json::Value| it["stage"] == "settled" && it["owners"][4].is_string();
    until("five nodes own keys", || {
        (0..5).all(|node| is_whole(progress(&cluster, node)))
    });
    let take_locks = |cluster: &Cluster| {
        let mut client = cluster.connect(0);
        let take = |lock| {
            client
                .request(
                    "PUT",
                    &format!("/v1/cache/{lock}"),
                    "If-None-Match: *\r\n",
                    b"1",
                )
                .status
        };
        BTreeSet::from_iter((0..100).map(take))
    };
    assert_eq!(take_locks(&cluster), [200].into());

    let nodes = Vec::from_iter((0..5).map(|node| cluster.take(node)));
    nodes.iter().for_each(|node| node.signal(libc::SIGTERM));
    nodes
        .into_iter()
        .for_each(|mut node| assert!(node.wait().success()));
    (0..2).for_each(|node| cluster.launch_with(node, &[("HYPERCACHE_JOIN_TIMEOUT", "")]));
    assert!(
        cluster
            .node(0)
            .has_logged_soon("waiting for the members that the snapshots name")
    );
    (2..5).for_each(|node| cluster.launch(node));
    cluster.settle();
    assert_eq!(progress(&cluster, 0)["epoch"], 1, "nothing has moved");
    assert_eq!(take_locks(&cluster), [412].into());
}

#[test]
#[ignore = "slow"]
fn a_node_alone_has_its_items_back_but_not_after_a_crash() {
    let folder = Folder::new();
    stopped_with_items(&folder);
    let dir = folder.path("");
    let mut node = Node::start(&keeping(&dir));
    assert_eq!(items(&node), 1_000);
    node.kill();
    assert_eq!(items(&Node::start(&keeping(&dir))), 0);
}

#[test]
fn of_a_torn_file_what_stands_before_the_tear_is_used() {
    let folder = Folder::new();
    let files = stopped_with_items(&folder);
    let whole = fs::read(&files[0]).unwrap();
    fs::write(&files[0], &whole[..whole.len() / 2]).unwrap();
    let mut bytes = fs::read(&files[1]).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&files[1], bytes).unwrap();
    let node = Node::start(&keeping(&folder.path("")));
    let back = items(&node);
    assert!((300..700).contains(&back), "{back}");
    assert_eq!(node.times_logged("partially restored"), 1);
    assert_eq!(node.metric("snapshot_files_failed"), 2);
}

#[test]
fn files_of_another_node_and_of_another_release_are_left_alone() {
    let folder = Folder::new();
    let files = stopped_with_items(&folder);
    fs::rename(&files[0], folder.path("other.0.snapshot")).unwrap();
    let mut later = fs::read(&files[1]).unwrap();
    later[8] += 1;
    fs::write(&files[1], &later).unwrap();
    let dir = folder.path("");

    let node = Node::start(&keeping(&dir));
    assert!(node.has_logged("unknown snapshot format"));
    assert_eq!(items(&node), 0);
    assert!(fs::read(&files[1]).unwrap() == later);

    let other = [keeping(&dir)[0], ("HYPERCACHE_NODE_ID", "other")];
    let node = Node::start(&other);
    assert!(node.has_logged("the file belongs to test-node"));
    assert_eq!(items(&node), 0);
}

fn check_config(folder: &str) -> (Option<i32>, String) {
    let mut command = command(&keeping(folder));
    let output = command.arg("--check-config").output().unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[test]
fn a_missing_directory_fails_the_check_and_the_start() {
    let folder = Folder::new();
    let missing = folder.path("missing");
    let (code, checked) = check_config(&missing);
    let started = Node::try_spawn(command(&keeping(&missing))).err().unwrap();
    assert_eq!(code, Some(2));
    for said in [checked, started] {
        assert!(
            said.contains(&format!("HYPERCACHE_SNAPSHOT_DIR={missing}")),
            "{said}"
        );
    }
}

#[test]
fn an_unwritable_directory_is_reported_and_the_node_still_starts() {
    // Not even root can create a file there.
    const UNWRITABLE: &str = "/proc";
    let (code, said) = check_config(UNWRITABLE);
    assert_eq!(
        code,
        Some(0),
        "a service manager may run the check before each start"
    );
    assert!(said.contains("is not writable"), "{said}");
    let node = Node::start(&keeping(UNWRITABLE));
    assert!(node.has_logged("the snapshot directory is not writable"));
    assert_eq!(node.metric("snapshot_directory_unwritable"), 1);
}

#[test]
fn the_check_leaves_a_snapshot_as_it_is() {
    let folder = Folder::new();
    stopped_with_items(&folder);
    let dir = folder.path("");
    assert_eq!(check_config(&dir), (Some(0), String::new()));
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
    let node = Node::start(&keeping(&dir));
    assert!(node.has_logged("snapshot restored"));
    assert_eq!(node.metric("snapshot_files_failed"), 0);
    assert_eq!(node.metric("snapshot_directory_unwritable"), 0);
}

#[test]
fn the_missing_file_of_any_core_is_an_error() {
    for core in 0..2 {
        let folder = Folder::new();
        let files = stopped_with_items(&folder);
        fs::remove_file(&files[core]).unwrap();
        let dir = folder.path("");
        // The present number of cores says nothing about the snapshot.
        let node = Node::start(&[keeping(&dir)[0], ("HYPERCACHE_CORES", "1")]);
        assert!(node.has_logged("a snapshot file is missing") && node.has_logged(&files[core]));
        assert_eq!(node.times_logged("ERROR"), 2, "the file, and the summary");
        assert_eq!(node.metric("snapshot_files_failed"), 1);
        assert!((300..700).contains(&items(&node)));
    }
}

#[test]
fn a_failed_save_is_an_error_at_the_stop_and_at_the_next_start() {
    let folder = Folder::new();
    let dir = folder.path("");
    let mut node = Node::start(&keeping(&dir));
    // A file cannot be written in place of a directory.
    fs::create_dir(folder.path("test-node.1.snapshot")).unwrap();
    node.stop();
    assert!(node.has_logged_soon("failed to write a complete snapshot"));
    assert_eq!(node.times_logged("ERROR"), 1);
    assert_eq!(
        Node::start(&keeping(&dir)).metric("snapshot_files_failed"),
        1
    );
}
