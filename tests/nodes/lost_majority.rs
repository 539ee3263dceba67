//! Real nodes lose their majority for good, and an operator recovers the cluster.

use serde_json::json;

use crate::support::cluster::{Cluster, PEERS, short_timers, until};
use crate::support::eventually;
use crate::support::files::Folder;
use crate::support::node::{ALL, Client, Node, ONE, QUORUM};

const KEYS: usize = 100;

fn path(key: usize) -> String {
    format!("/v1/cache/{key}")
}

fn fill(cluster: &Cluster) {
    let mut client = cluster.connect(0);
    for key in 0..KEYS {
        assert_eq!(client.request("PUT", &path(key), ALL, b"old").status, 200);
    }
}

fn health(cluster: &Cluster, node: usize) -> (u16, String) {
    let answer = cluster.connect_management(node).get("/health");
    (answer.status, answer.text())
}

fn await_lost_majority(cluster: &Cluster, node: usize, lost: &[usize]) {
    for &other in lost {
        cluster.await_state(node, other, "dead");
    }
    assert_eq!(cluster.node(node).metric("dist_majority_lost"), 1);
}

fn await_owners(cluster: &Cluster, nodes: &[usize]) {
    let ids = json!(Vec::from_iter(nodes.iter().map(|&node| Cluster::id(node))));
    for &node in nodes {
        let mut management = cluster.connect_management(node);
        until("the cluster has settled", || {
            let rebalance = management.get("/cluster/rebalance").json();
            let is_whole = rebalance["stage"] == "settled" && rebalance["partitionsToGo"] == 0;
            is_whole && rebalance["owners"] == ids && health(cluster, node).1 == "ok"
        });
    }
}

/// Waits until a QUORUM read of the key is answered, and returns its status.
fn status_at_quorum(client: &mut Client, key: usize) -> u16 {
    let read = || client.request("GET", &path(key), QUORUM, b"").status;
    eventually(read, |&status| status != 503)
}

/// A node that has served no read has no read lease.
#[test]
fn the_first_read_of_a_node_needs_only_one_owner() {
    let mut cluster = Cluster::start(6, &[]);
    let owners = cluster.owners("0");
    let others = (0..6).filter(|it| !owners.contains(it));
    let others = Vec::from_iter(others);
    let mut writer = cluster.connect(others[0]);
    assert_eq!(writer.request("PUT", &path(0), ALL, b"old").status, 200);
    owners[1..].iter().for_each(|&node| cluster.kill(node));
    for node in [others[1], owners[0]] {
        assert_eq!(cluster.connect(node).get(&path(0)).text(), "old");
    }
}

#[test]
fn a_survivor_that_is_set_to_read_at_one_stays_ready_and_serves() {
    let mut cluster = Cluster::start(3, &short_timers(&[("HYPERCACHE_READ_CONSISTENCY", "ONE")]));
    fill(&cluster);
    (1..3).for_each(|node| cluster.kill(node));
    await_lost_majority(&cluster, 0, &[1, 2]);
    assert_eq!(health(&cluster, 0), (200, "majority lost".to_owned()));
    assert_eq!(cluster.connect(0).get(&path(0)).text(), "old");
}

#[test]
#[ignore = "slow"]
fn one_request_lets_replacements_with_new_ids_take_over() {
    let mut cluster =
        Cluster::start_with_spares(3, 2, &short_timers(&[("HYPERCACHE_DEAD_GRACE", "4s")]));
    fill(&cluster);
    (1..3).for_each(|node| cluster.kill(node));
    await_lost_majority(&cluster, 0, &[1, 2]);
    (3..5).for_each(|node| cluster.launch(node));
    (3..5).for_each(|node| cluster.await_state(0, node, "alive"));
    until("it is fenced", || cluster.metric(0, "Fenced") == 1);

    let (mut client, mut management) = (cluster.connect(0), cluster.connect_management(0));
    assert_eq!(client.put("/v1/cache/new", b"v").status, 500);
    assert_eq!(client.get(&path(0)).status, 503);
    assert_eq!(client.request("GET", &path(0), ONE, b"").text(), "old");
    let probe = Client::connect(&cluster.address(0, PEERS)).get("/health");
    assert_eq!((probe.status, &*probe.text()), (503, "cut off"));
    assert_eq!(management.get("/healthz").text(), "ok");
    assert_eq!(cluster.node(0).metric("dist_majority_lost"), 1);
    assert!(cluster.node(0).has_logged_soon("majority lost: bring"));
    let rebalance = management.get("/cluster/rebalance").json();
    assert_eq!(rebalance["majorityLost"], true);
    assert_eq!(rebalance["unreachableOwners"], json!(["node-1", "node-2"]));

    for target in ["/cluster/recover", "/cluster/recover?lost=node-1"] {
        let refused = management.post(target, "");
        refused.expect_error(409, "CONFLICT");
        assert!(refused.text().contains("lost=node-1,node-2"), "{refused:?}");
    }
    let recovered = management.post("/cluster/recover?lost=node-1,node-2", "");
    assert_eq!(recovered.json()["owners"], json!(["node-0"]));
    await_owners(&cluster, &[0, 3, 4]);
    assert_eq!(client.put("/v1/cache/new", b"v").status, 200);
    assert_eq!(cluster.node(0).metric("dist_majority_lost"), 0);

    // The replacements have their own copies.
    cluster.kill(0);
    let mut client = cluster.connect(3);
    assert!((0..KEYS).all(|key| status_at_quorum(&mut client, key) == 200));
    client
        .request("PUT", "/v1/cache/lock", "If-None-Match: *\r\n", b"v")
        .done();
}

#[test]
#[ignore = "slow"]
fn two_survivors_of_five_keep_every_key_that_one_of_them_had() {
    let mut cluster = Cluster::start(5, &short_timers(&[]));
    fill(&cluster);
    let survives = |key: usize| {
        cluster
            .owners(&key.to_string())
            .iter()
            .any(|&node| node < 2)
    };
    let survives = Vec::from_iter((0..KEYS).map(survives));
    assert!(survives.contains(&false));
    (2..5).for_each(|node| cluster.kill(node));
    await_lost_majority(&cluster, 1, &[2, 3, 4]);
    let target = "/cluster/recover?lost=node-2,node-3,node-4";
    assert_eq!(cluster.connect_management(1).post(target, "").status, 200);
    await_owners(&cluster, &[0, 1]);
    let mut client = cluster.connect(0);
    let found = (0..KEYS).map(|key| status_at_quorum(&mut client, key) == 200);
    assert_eq!(Vec::from_iter(found), survives);
    assert_eq!(client.put("/v1/cache/new", b"v").status, 200);
}

#[test]
fn recovery_needs_the_admin_scope_and_a_lost_majority() {
    let folder = Folder::new();
    let policy = "tokens: [{id: a, token: writer, scopes: [read, write]}, \
                  {id: b, token: admin, scopes: [admin]}]";
    let node = Node::start(&[(
        "HYPERCACHE_AUTH_CONFIG",
        &folder.file("policy.yaml", policy),
    )]);
    for (token, status) in [("writer", 403), ("admin", 409)] {
        let bearer = format!("Authorization: Bearer {token}\r\n");
        let mut management = node.connect_management();
        let answer = management.request("POST", "/cluster/recover?lost=a", &bearer, b"");
        assert_eq!(answer.status, status, "{answer:?}");
    }
}
