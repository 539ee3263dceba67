//! An address that leads to another node than was meant, as when a pod gets the IP of a stopped one.

use std::net::{Shutdown, TcpListener, TcpStream};

use hypercache::peers::MEMBERSHIP_PATH;
use hypercache::peers::receiver::{SEED, query_for};

use crate::support::cluster::{Cluster, PEERS, short_timers, until};
use crate::support::eventually;
use crate::support::node::Node;

const LOGGED: &str = "another node answers at a peer's address";

/// Has the address `from` lead to `to`.
fn forward(from: &str, to: String) {
    // With io_uring, the kernel closes the listeners of a killed node after the process has ended.
    let listener = eventually(|| TcpListener::bind(from), Result::is_ok).unwrap();
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(&to) else {
                return;
            };
            let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
            for (mut from, mut to) in [(near, far), back] {
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
}

fn members(cluster: &Cluster, node: usize) -> usize {
    let answer = cluster.connect_management(node).get("/cluster/members");
    answer.json()["members"].as_array().unwrap().len()
}

fn alone(id: &str) -> [(&str, &str); 2] {
    [("HYPERCACHE_NODE_ID", id), ("HYPERCACHE_SEEDS", "")]
}

#[test]
fn a_node_with_another_id_at_a_members_address_stays_apart() {
    let mut cluster = Cluster::start(2, &short_timers(&[]));
    cluster.kill(1);
    cluster.launch_with(1, &alone("trial"));
    assert!(cluster.node(0).has_logged_soon(LOGGED));
    assert_eq!([0, 1].map(|node| members(&cluster, node)), [2, 1]);
}

/// Three members, of which the last is dead. Its address leads to the fourth node, which has its ID and a key.
fn beside_a_namesake(heartbeat: &str) -> Cluster {
    let mut cluster = Cluster::start_with_spares(3, 1, &[("HYPERCACHE_HEARTBEAT", heartbeat)]);
    cluster.launch_with(3, &alone("node-2"));
    cluster.connect(3).put("/v1/cache/foreign", b"v").done();
    cluster.kill(2);
    forward(&cluster.address(2, PEERS), cluster.address(3, PEERS));
    cluster
}

#[test]
fn a_node_with_a_members_id_and_another_name_stays_apart() {
    let cluster = beside_a_namesake("200ms");
    assert!((0..2).all(|node| cluster.node(node).has_logged_soon(LOGGED)));
    assert_eq!(members(&cluster, 3), 1);
}

#[test]
fn such_a_node_adds_nothing_to_listings_and_reports() {
    let cluster = beside_a_namesake("3s");
    let listed = cluster.connect(0).get("/v1/cache/keys").json();
    assert_eq!(listed["keys"], serde_json::json!([]), "{listed}");
    let stats = cluster.connect_management(0).get("/cluster/stats").json();
    assert_eq!(stats["members"][2]["reporting"], "silent");
}

#[test]
fn a_seed_with_an_id_is_not_any_node_at_its_address() {
    let mut cluster = Cluster::prepare(2, &short_timers(&[]));
    cluster.launch_with(0, &alone("trial"));
    cluster.launch(1);
    assert!(cluster.node(1).has_logged_soon(LOGGED));
    assert_eq!(members(&cluster, 0), 1);
}

#[test]
fn a_seed_without_an_id_may_return_under_another() {
    let mut cluster = Cluster::prepare(2, &short_timers(&[]));
    cluster.launch_with(0, &alone("node-0"));
    cluster.launch_with(1, &[("HYPERCACHE_SEEDS", &cluster.address(0, PEERS))]);
    cluster.settle();
    cluster.kill(0);
    cluster.launch_with(0, &alone("new"));
    until("they have met", || members(&cluster, 1) == 3);
}

#[test]
fn a_seed_may_be_named_by_an_alias() {
    let mut cluster = Cluster::prepare(2, &short_timers(&[]));
    let alias = cluster.address(2, PEERS);
    cluster.launch_with(0, &alone("node-0"));
    forward(&alias, cluster.address(0, PEERS));
    cluster.launch_with(1, &[("HYPERCACHE_SEEDS", &format!("node-0@{alias}"))]);
    cluster.settle();
}

#[test]
fn a_running_cluster_takes_no_node_with_other_seeds_for_its_own() {
    let mut cluster = Cluster::prepare(3, &short_timers(&[("HYPERCACHE_JOIN_TIMEOUT", "1s")]));
    (0..2).for_each(|node| cluster.launch(node));
    (0..2).for_each(|node| cluster.node(node).await_ready());
    let mut other = Cluster::prepare(3, &short_timers(&[]));
    other.launch(2);
    forward(&cluster.address(2, PEERS), other.address(2, PEERS));
    until("it has been asked", || {
        cluster.node(0).has_logged(LOGGED) || members(&other, 2) > 1
    });
    assert_eq!(members(&other, 2), 1);
}

#[test]
fn nodes_that_share_a_list_of_seeds_meet_whatever_ids_it_has() {
    let mut cluster = Cluster::prepare(2, &short_timers(&[]));
    cluster.launch_with(0, &[("HYPERCACHE_NODE_ID", "a")]);
    cluster.launch_with(1, &[("HYPERCACHE_NODE_ID", "b")]);
    until("they have met", || members(&cluster, 0) == 2);
}

#[test]
fn only_a_node_without_a_domain_is_a_seed_under_another_name() {
    let query = query_for("node-0", "node-0.hyc.shop.svc:7946");
    let target = format!("{MEMBERSHIP_PATH}?{query}&{SEED}0");
    // The empty message is malformed, which only its receiver finds out.
    for (name, status) in [
        ("127.0.0.1", 400),
        ("node-0.cache.test", 404),
        ("node-0.hyc.trial.svc", 404),
    ] {
        let address = format!("{name}:0");
        let node = Node::start(&[
            ("HYPERCACHE_NODE_ID", "node-0"),
            ("HYPERCACHE_DIST_ADDR", &address),
        ]);
        let answer = node.connect_to("peer").request("POST", &target, "", b"");
        assert_eq!(answer.status, status, "{name}");
    }
}
