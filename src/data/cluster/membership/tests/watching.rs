//! Which members take clients of Redis Cluster.

use super::*;
use crate::hash::CoreCount;

fn with_cluster_ports(count: usize) -> Net {
    let mut net = Net::new(1);
    for id in (0..count).map(|index| format!("n{index}")) {
        let port = ClusterPort {
            host: arc(&id),
            seed: 7000,
            cores: CoreCount::ONE,
        };
        let me = Identity {
            cluster_port: Some(Arc::new(port)),
            ..identity(&id)
        };
        net.start(CONFIG, me, &["n0:7000"]);
    }
    net.run_until(20 * HEARTBEAT_MS, |net| all_see_takers(net, count, count));
    net
}

/// Whether each of the first `observers` finds that so many members take clients.
fn all_see_takers(net: &Net, observers: usize, takers: usize) -> bool {
    (0..observers).map(|index| net.machine(index)).all(|it| {
        let members = it.members();
        members.filter(|member| it.takes_clients(member)).count() == takers
    })
}

#[test]
fn a_silent_member_takes_no_clients_within_two_heartbeats() {
    for count in [3, 12, 30] {
        let mut net = with_cluster_ports(count);
        net.node(count - 1).stopped = true;
        let rest = count - 1;
        net.run_until(2 * HEARTBEAT_MS, |net| all_see_takers(net, rest, rest));
        net.node(count - 1).stopped = false;
        net.run_until(2 * HEARTBEAT_MS, |net| all_see_takers(net, count, count));
    }
}

#[test]
fn healthy_members_keep_their_clients() {
    let mut net = with_cluster_ports(12);
    net.run(5 * HEARTBEAT_MS);
    let version = net.machine(3).version();
    net.run(30 * HEARTBEAT_MS);
    assert_eq!(net.machine(3).version(), version);
    assert!(all_see_takers(&net, 12, 12));
}

#[test]
fn all_hear_within_a_heartbeat_that_a_member_is_behind() {
    let mut net = with_cluster_ports(30);
    for (is_behind, takers) in [(true, 29), (false, 30)] {
        let Node { machine, rng, .. } = net.node(7);
        machine.set_behind(is_behind, rng);
        net.run_until(HEARTBEAT_MS, |net| all_see_takers(net, 30, takers));
    }
}

#[test]
fn a_majority_that_is_behind_keeps_its_clients() {
    let mut net = with_cluster_ports(5);
    for (node, takers) in [4, 3, 5, 5].into_iter().enumerate() {
        let Node { machine, rng, .. } = net.node(node);
        machine.set_behind(true, rng);
        net.run(HEARTBEAT_MS);
        assert!(all_see_takers(&net, 5, takers), "{takers}");
    }
}

#[test]
fn a_node_without_a_cluster_port_never_says_that_it_is_behind() {
    let mut net = Net::joined(2, CONFIG);
    let Node { machine, rng, .. } = net.node(0);
    machine.set_behind(true, rng);
    assert!(machine.members().all(|member| !member.standing.behind));
}
