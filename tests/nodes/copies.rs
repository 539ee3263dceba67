//! One and two copies, and a change of their number.

use crate::redis::client::{Client, LISTENS};
use crate::support::cluster::{AWAITS_NOBODY, Cluster, until};

const KEYS: usize = 60;

fn start(copies: &str) -> Cluster {
    let env = [
        LISTENS,
        ("HYPERCACHE_REPLICATION", copies),
        ("HYPERCACHE_PEER_TIMEOUT", "1s"),
    ];
    Cluster::start(3, &env)
}

/// Sends a request for each key, in which `#` stands for its number.
fn send_all(client: &mut Client, request: &str) {
    (0..KEYS).for_each(|key| client.send(request.replace('#', &key.to_string()) + "\r\n"));
}

fn ask_all(cluster: &Cluster, node: usize, request: &str) -> Vec<String> {
    let mut client = Client::of(cluster.node(node));
    send_all(&mut client, request);
    Vec::from_iter((0..KEYS).map(|_| client.reply()))
}

fn await_settled(cluster: &Cluster, nodes: usize, metric: &str, value: u64) {
    let is_settled = |node| {
        let all = cluster.connect_management(node).get("/dist/metrics").json();
        all[metric] == value && all["RosterChanging"] == 0
    };
    until(metric, || (0..nodes).all(is_settled));
}

fn reasons(cluster: &Cluster) -> String {
    cluster.connect_management(0).get("/cluster/stats").json()["verdict"].to_string()
}

#[test]
#[ignore = "slow"]
fn two_copies_keep_locks_and_take_writes_after_a_crash() {
    let mut cluster = start("2");
    assert_eq!(ask_all(&cluster, 2, "SET lock# a NX"), ["OK"; KEYS]);
    cluster.kill(2);
    await_settled(&cluster, 2, "MembersAway", 1);
    assert_eq!(ask_all(&cluster, 0, "SET lock# b NX"), ["nil"; KEYS]);
    assert_eq!(ask_all(&cluster, 1, "INCR count#"), ["1"; KEYS]);
    assert_eq!(
        Client::of(cluster.node(0))
            .ask("KEYS lock*")
            .split(' ')
            .count(),
        KEYS
    );
    cluster.launch(2);
    cluster.settle();
    cluster.stop(1);
    assert_eq!(ask_all(&cluster, 2, "INCR count#"), ["2"; KEYS]);
}

#[test]
#[ignore = "slow"]
fn a_paused_owner_of_the_only_copy_serves_no_old_value() {
    let cluster = start("1");
    assert_eq!(ask_all(&cluster, 0, "SET key# old"), ["OK"; KEYS]);
    let mut waiting = Client::of(cluster.node(2));
    cluster.node(2).signal(libc::SIGSTOP);
    let replies = ask_all(&cluster, 0, "GET key#");
    let missed = replies.iter().filter(|it| *it == "nil").count();
    assert!(missed > 0 && replies.iter().all(|it| it == "nil" || it == "old"));
    await_settled(&cluster, 2, "MembersAway", 1);
    assert_eq!(cluster.metric(0, "OwnerlessMisses"), missed as u64);
    assert_eq!(ask_all(&cluster, 0, "SET key# new"), ["OK"; KEYS]);
    send_all(&mut waiting, "GET key#");
    cluster.node(2).signal(libc::SIGCONT);
    for reply in (0..KEYS).map(|_| waiting.reply()) {
        assert!(matches!(&*reply, "nil" | "new"), "{reply}");
    }
    await_settled(&cluster, 3, "MembersAway", 0);
    assert_eq!(ask_all(&cluster, 2, "GET key#"), ["new"; KEYS]);
}

#[test]
fn a_new_factor_is_reported_until_all_nodes_have_it() {
    let mut cluster = Cluster::start(3, &[LISTENS]);
    assert_eq!(ask_all(&cluster, 0, "SET lock# a NX"), ["OK"; KEYS]);
    for node in 0..3 {
        cluster.stop(node);
        cluster.launch_with(
            node,
            &[
                ("HYPERCACHE_REPLICATION", "2"),
                ("HYPERCACHE_EVICTION", "lru"),
            ],
        );
        cluster.settle();
        await_settled(&cluster, 3, "Replication", [3, 3, 2][node]);
        for reason in ["replication_pending", "HYPERCACHE_EVICTION"] {
            until(reason, || reasons(&cluster).contains(reason) == (node < 2));
        }
        assert_eq!(ask_all(&cluster, node, "SET lock# b NX"), ["nil"; KEYS]);
    }
}

#[test]
fn a_removed_third_node_leaves_the_cluster_degraded() {
    let mut cluster = Cluster::start(3, &[("HYPERCACHE_DEAD_GRACE", "1s"), AWAITS_NOBODY]);
    cluster.stop(2);
    await_settled(&cluster, 2, "MembersMissing", 1);
    let verdict = reasons(&cluster);
    assert!(
        ["members_missing", "degraded", "start node-2 again"]
            .iter()
            .all(|it| verdict.contains(it)),
        "{verdict}"
    );
}
