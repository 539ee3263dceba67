//! A real node follows a cgroup limit that changes while it runs.
//!
//! The node runs in a mount namespace of its own, where a folder of the test hides the machine's
//! cgroup files. That needs util-linux and the right to make a user namespace.

use std::fs;
use std::process::{Command, Stdio};

use crate::support::cluster::until;
use crate::support::files::Folder;
use crate::support::node::{Node, command};
use crate::support::skip::skip;

const MIB: u64 = 1 << 20;
const NAMESPACES: [&str; 2] = ["--map-root-user", "--mount"];

/// Writes the limit where version 1 and version 2 have it.
fn set_limit(cgroups: &Folder, bytes: u64) {
    fs::create_dir_all(cgroups.path("memory")).unwrap();
    for file in ["memory.max", "memory/memory.limit_in_bytes"] {
        let next = cgroups.file("next", &bytes.to_string());
        fs::rename(next, cgroups.path(file)).unwrap();
    }
}

fn start_in(cgroups: &Folder) -> Node {
    let node = command(&[("HYPERCACHE_MEMORY_LIMIT", "50%")]);
    let settings = node
        .get_envs()
        .filter_map(|(name, value)| Some((name, value?)));
    let mut unshare = Command::new("unshare");
    unshare
        .args(NAMESPACES)
        .args(["setpriv", "--pdeathsig=KILL", "sh", "-c"])
        .arg(r#"mount --bind "$0" /sys/fs/cgroup && exec "$1""#)
        .arg(cgroups.path(""))
        .arg(node.get_program())
        .envs(settings)
        .stderr(Stdio::piped());
    Node::spawn(unshare)
}

/// Writes 78 MB, and waits until the node has counted them.
fn fill(node: &Node, prefix: &str) {
    let (mut client, sets) = (node.connect(), node.metric("sets_total"));
    for key in 0..1_300 {
        let put = client.put(&format!("/v1/cache/{prefix}{key}"), &[1; 60_000]);
        assert_eq!(put.status, 200);
    }
    until("they are counted", || {
        node.metric("sets_total") == sets + 1_300
    });
}

#[test]
#[ignore = "slow"]
fn the_store_shrinks_and_grows_with_its_container() {
    let tried = Command::new("unshare")
        .args(NAMESPACES)
        .arg("true")
        .output();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        return skip("a changing cgroup limit", &format!("unshare: {tried:?}"));
    }
    let cgroups = Folder::new();
    set_limit(&cgroups, 128 * MIB);
    let node = start_in(&cgroups);
    assert_eq!(node.metric("memory_limit_bytes"), 64 * MIB);
    fill(&node, "a");
    node.connect()
        .put("/v1/cache/lock?keep=true&ttl=1h", b"mine")
        .done();
    let resident = || hypercache_perf::servers::resident_bytes(node.pid()).unwrap();
    let before = resident();

    set_limit(&cgroups, 64 * MIB);
    until("it has shrunk", || node.metric("store_bytes") <= 32 * MIB);
    assert_eq!(node.metric("memory_limit_bytes"), 32 * MIB);
    assert_eq!(node.metric("process_memory_limit_bytes"), 64 * MIB);
    assert!(
        node.metric("store_bytes") > 24 * MIB,
        "it evicts no more than it must"
    );
    assert!(resident() < before - 24 * MIB, "{} of {before}", resident());
    assert_eq!(node.connect().get("/v1/cache/lock").text(), "mine");
    fill(&node, "b");
    assert!(node.metric("store_bytes") <= 32 * MIB);

    set_limit(&cgroups, 256 * MIB);
    until("it has noticed", || {
        node.metric("memory_limit_bytes") == 128 * MIB
    });
    fill(&node, "c");
    assert!(node.metric("store_bytes") > 64 * MIB);
}
