//! Several processes under one id, as cloned machines and copied configurations make them: one
//! stays, and whoever started another one is told. And a node that comes back is no twin.

use crate::support::cluster::{Cluster, Loopback, PEERS, Place, short_timers, until};
use crate::support::node::{ALL, Node, command};

/// A process that is there answers within two of these, however busy the machine is.
const PATIENT: &[(&str, &str)] = &[("HYPERCACHE_HEARTBEAT", "3s")];

/// The place of a fourth process beside three members.
const FOURTH: usize = 3;

fn start() -> Cluster {
    Cluster::start_with_spares(3, 1, PATIENT)
}

/// Starts the fourth process under the id of a member.
fn launch_under_id_of(cluster: &mut Cluster, member: usize) {
    cluster.launch_with(FOURTH, &[("HYPERCACHE_NODE_ID", &Cluster::id(member))]);
}

/// Waits until a process has ended because `address` has its id.
fn expect_refusal(mut ended: Node, id: &str, address: &str) {
    until("it ends", || !ended.is_running());
    assert_eq!(ended.wait().code(), Some(1));
    // Its log is whole.
    ended.kill();
    let line = format!("hypercache: HYPERCACHE_NODE_ID={id}: another process has this id");
    assert!(ended.has_logged(&line) && ended.has_logged(address));
}

#[test]
fn a_process_under_the_id_of_a_member_ends_and_the_member_serves_on() {
    let mut cluster = start();
    launch_under_id_of(&mut cluster, 0);
    let twin = cluster.take(FOURTH);
    expect_refusal(twin, "node-0", &cluster.address(0, PEERS));
    until("all members count it", || {
        (0..3).all(|member| cluster.metric(member, "IdConflicts") == 1)
    });
    for member in 0..3 {
        assert!(
            cluster
                .node(member)
                .has_logged("another process uses the id of a member")
        );
        cluster
            .connect(member)
            .request("PUT", "/v1/cache/key", ALL, b"value")
            .done();
        // The member's place was never another's.
        assert_eq!(
            cluster
                .node(member)
                .times_logged(&cluster.address(FOURTH, PEERS)),
            1
        );
    }
}

#[test]
fn of_three_processes_that_start_under_one_id_one_stays() {
    let place = Loopback::claim();
    let address = |process: usize| format!("{}.{}:{PEERS}", place.network(), process + 1);
    let seeds: Vec<String> = (0..3).map(address).collect();
    let start = |process: usize| {
        let env = [
            ("HYPERCACHE_NODE_ID", "cloned"),
            ("HYPERCACHE_DIST_ADDR", &address(process)),
            ("HYPERCACHE_SEEDS", &seeds.join(",")),
        ];
        let mut command = command(&env);
        command.envs(PATIENT.iter().copied());
        Node::spawn(command)
    };
    let mut nodes: Vec<Node> = (0..3).map(start).collect();
    until("two have ended", || {
        nodes
            .iter_mut()
            .filter_map(|node| node.is_running().then_some(()))
            .count()
            == 1
    });
    let stays = nodes.iter_mut().position(Node::is_running).unwrap();
    // Most seeds have to be up.
    let _other = Node::spawn(command(&[
        ("HYPERCACHE_NODE_ID", "other"),
        ("HYPERCACHE_DIST_ADDR", &address((stays + 1) % 3)),
        ("HYPERCACHE_SEEDS", &seeds.join(",")),
    ]));
    until("the third serves", || {
        let put = nodes[stays].connect().put("/v1/cache/key", b"value");
        put.status == 200
    });
    nodes.remove(stays);
    for node in nodes {
        expect_refusal(node, "cloned", &address(stays));
    }
}

#[test]
fn a_node_that_was_killed_is_taken_back_at_once_wherever_it_starts() {
    let mut cluster = start();
    cluster.restart(1);
    cluster.kill(1);
    launch_under_id_of(&mut cluster, 1);
    let mut management = cluster.connect_management(FOURTH);
    until("it is ready", || management.get("/health").status == 200);
    cluster
        .connect(0)
        .request("PUT", "/v1/cache/key", ALL, b"value")
        .done();
    for member in [0, 2] {
        assert_eq!(
            cluster.metric(member, "NodesDead"),
            0,
            "nobody waited for that"
        );
        assert_eq!(cluster.metric(member, "IdConflicts"), 0);
    }
}

#[test]
fn one_that_hung_while_another_process_took_its_place_ends() {
    let mut cluster =
        Cluster::start_with_spares(3, 1, &short_timers(&[("HYPERCACHE_HEARTBEAT", "1s")]));
    cluster.node(0).signal(libc::SIGSTOP);
    launch_under_id_of(&mut cluster, 0);
    let mut management = cluster.connect_management(FOURTH);
    until("it has taken the place", || {
        management.get("/health").status == 200
    });
    let hung = cluster.take(0);
    hung.signal(libc::SIGCONT);
    expect_refusal(hung, "node-0", &cluster.address(FOURTH, PEERS));
    cluster
        .connect(1)
        .request("PUT", "/v1/cache/key", ALL, b"value")
        .done();
}
