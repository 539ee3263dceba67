//! Which snapshot files a starting node removes, and which it leaves.

use std::fs;

use crate::support::files::Folder;
use crate::support::node::{Node, command};

const DIR: &str = "HYPERCACHE_SNAPSHOT_DIR";

fn save_a_key(dir: &str) {
    let mut node = Node::start(&[(DIR, dir)]);
    node.connect().put("/v1/cache/k", b"v").done();
    node.stop();
}

/// A start that ends after it has opened the files, when it makes its shards.
fn fail_to_start(dir: &str) {
    let env = [
        (DIR, dir),
        ("HYPERCACHE_MEMORY_LIMIT", "16MiB"),
        ("HYPERCACHE_CORES", "64"),
    ];
    let said = Node::try_spawn(command(&env)).err().unwrap();
    assert!(said.contains("HYPERCACHE_MEMORY_LIMIT: "), "{said}");
}

#[test]
fn a_snapshot_outlasts_two_starts_that_never_serve_but_not_three() {
    for (starts, status) in [(2, 200), (3, 404)] {
        let folder = Folder::new();
        let dir = folder.path("");
        save_a_key(&dir);
        (0..starts).for_each(|_| fail_to_start(&dir));
        let node = Node::start(&[(DIR, &dir)]);
        assert_eq!(node.connect().get("/v1/cache/k").status, status);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}

#[test]
fn a_node_with_a_new_id_names_the_snapshots_that_it_leaves() {
    let folder = Folder::new();
    let dir = folder.path("");
    save_a_key(&dir);
    let node = Node::start(&[(DIR, &dir), ("HYPERCACHE_NODE_ID", "recreated")]);
    assert!(node.has_logged("only snapshots of other node IDs") && node.has_logged("test-node"));
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
}
