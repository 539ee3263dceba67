//! Items that were stored under higher limits than a node has now.

use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::Node;

type Settings = &'static [(&'static str, &'static str)];

const LOWER_VALUE_LIMIT: Settings = &[("HYPERCACHE_VALUE_LIMIT", "1000")];
/// An item may take half of a core's share.
const LESS_MEMORY: Settings = &[
    ("HYPERCACHE_MEMORY_LIMIT", "16MiB"),
    ("HYPERCACHE_CORES", "4"),
];
const LARGE_BYTES: usize = 3 << 20;

fn store(node: &Node) {
    let mut client = node.connect();
    let large = vec![7; LARGE_BYTES];
    assert_eq!(client.put("/v1/cache/large", &large).status, 200);
    assert_eq!(client.put("/v1/cache/small", b"v").status, 200);
}

/// The length of the large value, if the node serves it. It must serve the small one.
fn served(node: &Node) -> Option<usize> {
    let mut client = node.connect();
    assert_eq!(client.get("/v1/cache/small").status, 200);
    let answer = client.get("/v1/cache/large");
    assert!([200, 404].contains(&answer.status), "{}", answer.status);
    (answer.status == 200).then_some(answer.body.len())
}

fn rejoined_with(settings: Settings) -> Cluster {
    let mut cluster = Cluster::start(3, &[]);
    store(cluster.node(0));
    cluster.kill(2);
    cluster.launch_with(2, settings);
    cluster.settle();
    assert_eq!(cluster.metric(2, "BootstrapTimeouts"), 0);
    cluster
}

fn restarted_with(settings: Settings) -> Node {
    let folder = Folder::new();
    let dir = folder.path("");
    let snapshots = ("HYPERCACHE_SNAPSHOT_DIR", &*dir);
    let mut node = Node::start(&[snapshots]);
    store(&node);
    node.stop();
    Node::start(&[&[snapshots], settings].concat())
}

#[test]
fn a_lower_value_limit_binds_clients_but_not_replicas() {
    let cluster = rejoined_with(LOWER_VALUE_LIMIT);
    assert_eq!(served(cluster.node(2)), Some(LARGE_BYTES));
    let put = |node, headers| {
        let mut client = cluster.connect(node);
        (client.request("PUT", "/v1/cache/k", headers, &[7; 1001])).status
    };
    assert_eq!(put(2, ""), 413);
    assert_eq!(put(0, "X-Cache-Consistency: ALL\r\n"), 200);
}

#[test]
fn an_item_that_does_not_fit_a_replica_is_evicted() {
    let cluster = rejoined_with(LESS_MEMORY);
    for node in 0..3 {
        until("it is gone", || served(cluster.node(node)).is_none());
    }
    until("it is counted", || {
        cluster.node(2).metric("values_too_large_total") > 0
    });
}

#[test]
fn a_snapshot_opens_whole_under_a_lower_value_limit() {
    let node = restarted_with(LOWER_VALUE_LIMIT);
    assert!(node.has_logged("snapshot restored"));
    assert_eq!(served(&node), Some(LARGE_BYTES));
}

#[test]
fn a_snapshot_item_that_does_not_fit_is_reported() {
    let node = restarted_with(LESS_MEMORY);
    for said in ["partially restored", r#""items":1,"#, r#""too_large":1,"#] {
        assert!(node.has_logged(said), "{said}");
    }
    assert_eq!(served(&node), None);
}
