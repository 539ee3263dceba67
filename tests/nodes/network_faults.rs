//! What a cluster of real nodes promises (docs/consistency.md) on a network that loses, delays
//! and throttles packets, cuts nodes off in one or both directions, and calls them by names that
//! lead elsewhere.
//!
//! The nodes run in network namespaces, between which `perf/src/network.rs` carries the packets.
//! Where those cannot be made, no case runs, and one line on stderr says so: this file has its
//! own `main`, because what a passing `#[test]` prints is not shown, and because the process
//! must move into a namespace while it has one thread.
//!
//! Cases run one after the other. They wait for what must come about, never for a time. They are
//! slow, so they run only with `--ignored` or `--include-ignored`.

#![allow(missing_docs, clippy::unwrap_used, clippy::expect_used)]

use hypercache_test_support::{cases, clients, cluster, history, names, network, node};

use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use clients::{Load, go_on};
use cluster::{API, Cluster, Place, short_timers, until};
use history::{Done, Request};
use names::NameServer;
use network::{CLIENTS_ADDRESS, CUT, Link, Network};
use node::{ALL, Client, ONE, QUORUM};

const CASES: &[(&str, fn())] = cases![
    no_promise_is_broken_by_loss_and_delay,
    forgotten_connections_cost_no_error,
    a_partition_is_served_where_a_majority_is_and_heals,
    a_link_that_is_cut_one_way_costs_no_request_and_no_member,
    a_replica_that_missed_a_delete_does_not_get_its_key_listed,
    a_listing_replaces_its_forgotten_connections,
    a_node_with_a_slow_link_serves_while_it_catches_up,
    a_node_that_nothing_reaches_is_found_dead_and_gets_what_it_missed,
    a_node_is_reached_where_it_is_although_its_name_leads_to_where_it_was,
    a_node_that_another_cannot_connect_to_is_not_ready,
    a_node_says_which_names_of_its_seeds_do_not_resolve,
    nodes_change_their_names_one_at_a_time,
    a_single_seed_with_another_name_is_a_stranger_unless_aliases_are_allowed,
    all_keys_are_listed_behind_sidecars_that_connect_from_the_own_address,
];

fn main() -> ExitCode {
    let isolate = || network::isolate().and_then(|()| names::ask(CLIENTS_ADDRESS));
    cases::run("network faults", CASES, true, isolate)
}

/// A cluster on a network without faults yet.
fn start(nodes: usize, env: &[(&str, &str)]) -> (Arc<Network>, Cluster) {
    // Slower than other tests: a member is to be found dead because of a fault, and not
    // because it waited for the CPU that all nodes here share.
    let env = [&[("HYPERCACHE_HEARTBEAT", "500ms")], env].concat();
    let network = Arc::new(Network::between(nodes).unwrap());
    let cluster = Cluster::start_in(network.clone(), nodes, &short_timers(&env));
    (network, cluster)
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("key-{number}")).collect()
}

/// Writes, reads and deletes through a node, all of which must be done.
#[track_caller]
fn expect_service(client: &mut Client, key: &str) {
    client.at(QUORUM, "PUT", key, b"v").done();
    let found = client.at(QUORUM, "GET", key, b"");
    assert_eq!((found.status, &*found.body), (200, &b"v"[..]), "{found:?}");
    client.at(QUORUM, "DELETE", key, b"").done();
    client
        .at(QUORUM, "GET", key, b"")
        .expect_error(404, "NOT_FOUND");
}

/// Waits until all nodes tell of the same members, all alive.
fn await_agreement(cluster: &Cluster) {
    cluster.settle();
    until("all nodes agree on the members", || {
        let told = |node| {
            cluster
                .connect_management(node)
                .get("/cluster/members")
                .json()
        };
        let first = told(0);
        (1..cluster.count()).all(|node| told(node)["members"] == first["members"])
    });
}

/// Waits until all owners of a key hold the same, which must be one of these values. At ONE
/// an owner answers by itself.
fn await_one_of(cluster: &Cluster, key: &str, values: &[Option<&[u8]>]) {
    let owners = cluster.owners(key);
    let mut clients: Vec<Client> = owners.iter().map(|&node| cluster.connect(node)).collect();
    until("the replicas agree", || {
        let held = clients.iter_mut().map(|client| {
            let head = client.at(ONE, "HEAD", key, b"");
            let version = head.header("X-Cache-Version").map(str::to_owned);
            (head.status, version)
        });
        let held: Vec<_> = held.collect();
        held[0].0 != 503 && held.iter().all(|other| *other == held[0])
    });
    for client in &mut clients {
        let answer = client.at(ONE, "GET", key, b"");
        let value = (answer.status != 404).then_some(&*answer.body);
        assert!(values.contains(&value), "{key}: {answer:?}");
    }
}

fn no_promise_is_broken_by_loss_and_delay() {
    const LOAD: Load = Load {
        clients: 24,
        keys: 6,
    };
    const LOSSY: Link = Link {
        loss_percent: 15.0,
        delay: Duration::from_millis(20),
        jitter: Duration::from_millis(30),
        rate: None,
        refuses_connections: false,
        forgets_connections: false,
    };
    let (network, cluster) = start(5, &[]);
    let nodes: Vec<usize> = (0..cluster.count()).collect();
    let history = LOAD.record(&cluster.addresses(API), |clients| {
        network.set_between(&nodes, &nodes, LOSSY);
        go_on(clients, 800);
        network.heal();
        cluster.settle();
    });
    LOAD.check(&cluster, &history);
    assert!(network.lost() > 0);
    let is_failed = |request: &&Request| request.result == Some(Done::Failed);
    let failed = history.iter().filter(is_failed).count();
    assert!(
        failed < history.len() / 2,
        "{failed} of {} failed",
        history.len()
    );
}

fn forgotten_connections_cost_no_error() {
    const NODES: [usize; 3] = [0, 1, 2];
    let env = [
        ("HYPERCACHE_PEER_TIMEOUT", "5s"),
        ("HYPERCACHE_HEARTBEAT", "5s"),
    ];
    let (network, cluster) = start(NODES.len(), &env);
    let mut clients = NODES.map(|node| cluster.connect(node));
    let mut write_through_all = || {
        for client in &mut clients {
            client.at(ALL, "PUT", "key", b"v").done();
        }
    };
    write_through_all();
    let forgetful = Link {
        forgets_connections: true,
        ..Link::default()
    };
    network.set_between(&NODES, &NODES, forgetful);
    write_through_all();
    for node in NODES {
        until("the node tells what has happened", || {
            let count = |name| cluster.node(node).metric(name);
            count("dist_peer_redials_total") >= 2 && count("dist_peer_retransmissions_total") > 0
        });
    }
}

fn a_partition_is_served_where_a_majority_is_and_heals() {
    const SMALLER: &[usize] = &[0, 1];
    const LARGER: &[usize] = &[2, 3, 4];
    let (network, cluster) = start(5, &[]);
    let keys = keys(200);
    for key in &keys {
        cluster.connect(0).at(ALL, "PUT", key, b"before").done();
    }
    let owners: Vec<Vec<usize>> = keys.iter().map(|key| cluster.owners(key)).collect();
    let conflicts = || -> u64 {
        let nodes = 0..cluster.count();
        nodes
            .map(|node| cluster.metric(node, "VersionConflicts"))
            .sum()
    };
    let conflicts_before = conflicts();
    network.set_between(SMALLER, LARGER, CUT);
    for (side, others) in [(SMALLER, LARGER), (LARGER, SMALLER)] {
        for &node in side {
            for &other in others {
                cluster.await_state(node, other, "dead");
            }
        }
    }
    let mut ends = Vec::new();
    for (number, key) in keys.iter().enumerate() {
        let with_larger = owners[number]
            .iter()
            .filter(|owner| LARGER.contains(owner))
            .count();
        let (majority, minority) = match with_larger {
            3 | 2 => (LARGER, SMALLER),
            _ => (SMALLER, LARGER),
        };
        let majority = &mut cluster.connect(majority[number % majority.len()]);
        let minority = &mut cluster.connect(minority[number % minority.len()]);
        ends.push(match number % 4 {
            0 => put_at_quorum(majority, minority, key),
            1 => delete_at_quorum(majority, key),
            2 => put_without_quorum(minority, key),
            _ if with_larger == 3 => put_without_owner(minority, key),
            _ => put_on_both_sides(majority, minority, key),
        });
    }
    network.heal();
    await_agreement(&cluster);
    for (key, end) in keys.iter().zip(ends) {
        await_one_of(&cluster, key, end);
    }
    until("conflicts are counted", || conflicts() > conflicts_before);
}

/// What a key may hold after a partition has healed.
type Ends = &'static [Option<&'static [u8]>];

fn put_at_quorum(majority: &mut Client, minority: &mut Client, key: &str) -> Ends {
    majority.at(QUORUM, "PUT", key, b"written").done();
    let found = majority.at(QUORUM, "GET", key, b"");
    assert_eq!(found.body, b"written", "{found:?}");
    minority
        .at(QUORUM, "GET", key, b"")
        .expect_error(503, "INTERNAL");
    &[Some(b"written")]
}

fn delete_at_quorum(majority: &mut Client, key: &str) -> Ends {
    majority.at(QUORUM, "DELETE", key, b"").done();
    majority
        .at(QUORUM, "GET", key, b"")
        .expect_error(404, "NOT_FOUND");
    &[None]
}

fn put_without_quorum(minority: &mut Client, key: &str) -> Ends {
    let refused = minority.at(QUORUM, "PUT", key, b"refused");
    refused.expect_error(500, "INTERNAL");
    assert!(refused.header("Retry-After").is_some());
    &[Some(b"before"), Some(b"refused")]
}

fn put_without_owner(minority: &mut Client, key: &str) -> Ends {
    minority
        .at(ONE, "PUT", key, b"refused")
        .expect_error(500, "INTERNAL");
    &[Some(b"before"), Some(b"refused")]
}

fn put_on_both_sides(majority: &mut Client, minority: &mut Client, key: &str) -> Ends {
    majority.at(ONE, "PUT", key, b"majority's").done();
    minority.at(ONE, "PUT", key, b"minority's").done();
    &[Some(b"majority's"), Some(b"minority's")]
}

fn a_replica_that_missed_a_delete_does_not_get_its_key_listed() {
    let (network, cluster) = start(3, &[("HYPERCACHE_SYNC_INTERVAL", "2m")]);
    let client = &mut cluster.connect(0);
    for key in ["deleted", "stays"] {
        client.at(ALL, "PUT", key, b"v").done();
    }
    network.set_between(&[0], &[2], CUT);
    client.at(QUORUM, "DELETE", "deleted", b"").done();
    let listed = cluster.connect(1).get("/v1/cache/keys").json();
    assert_eq!(listed["keys"], serde_json::json!(["stays"]));
}

/// To a listing, the connection that it has kept to a lost machine is as silent as these.
fn a_listing_replaces_its_forgotten_connections() {
    const NODES: [usize; 3] = [0, 1, 2];
    let env = [
        ("HYPERCACHE_PEER_TIMEOUT", "5s"),
        ("HYPERCACHE_HEARTBEAT", "5s"),
    ];
    let (network, cluster) = start(NODES.len(), &env);
    let client = &mut cluster.connect(0);
    client.at(ALL, "PUT", "key", b"v").done();
    let before = client.get("/v1/cache/keys").json();
    assert_eq!(before["keys"], serde_json::json!(["key"]));
    let forgetful = Link {
        forgets_connections: true,
        ..Link::default()
    };
    network.set_between(&NODES, &NODES, forgetful);
    // A node that has not answered would be named.
    assert_eq!(client.get("/v1/cache/keys").json(), before);
}

fn a_link_that_is_cut_one_way_costs_no_request_and_no_member() {
    // Who is found dead is soon removed.
    let (network, cluster) = start(5, &[("HYPERCACHE_DEAD_GRACE", "3s")]);
    let nodes = 0..cluster.count();
    network.set(0, 1, CUT);
    for node in [0, 1] {
        until("others confirm that the far end is there", || {
            cluster.metric(node, "IndirectProbeSuccess") >= 5
        });
    }
    for node in nodes.clone() {
        let mut client = cluster.connect(node);
        for key in keys(40) {
            expect_service(&mut client, &key);
        }
    }
    network.heal();
    await_agreement(&cluster);
    for node in nodes {
        assert_eq!(cluster.metric(node, "NodesRemoved"), 0);
    }
}

fn a_node_with_a_slow_link_serves_while_it_catches_up() {
    const SLOW: Link = Link {
        loss_percent: 0.0,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        rate: Some(1_000_000),
        refuses_connections: false,
        forgets_connections: false,
    };
    let env = [
        // Nothing but its data makes it ready.
        ("HYPERCACHE_BOOTSTRAP_TIMEOUT", "1h"),
        // Heartbeats must be answered in time although they wait for the link.
        ("HYPERCACHE_HEARTBEAT", "1s"),
    ];
    let (network, mut cluster) = start(3, &env);
    let keys = keys(60);
    let value = vec![b'v'; 4 * 1024];
    for key in &keys {
        cluster.connect(0).at(ALL, "PUT", key, &value).done();
    }
    cluster.kill(2);
    network.set_between(&[2], &[0, 1], SLOW);
    cluster.launch(2);
    let mut management = cluster.connect_management(2);
    let mut clients: Vec<Client> = (0..3).map(|node| cluster.connect(node)).collect();
    let mut served = 0;
    until("the node has caught up", || {
        expect_service(&mut clients[0], "by-node-0");
        expect_service(&mut clients[1], "by-node-1");
        let written = clients[2].at(QUORUM, "PUT", "by-node-2", b"v").status == 200;
        let found = clients[2].at(QUORUM, "GET", "by-node-2", b"").body == b"v";
        let health = management.get("/health");
        if health.text() == "bootstrapping" && written && found {
            served += 1;
        }
        health.status == 200
    });
    assert!(served > 0, "it was ready before it served");
    network.heal();
    await_agreement(&cluster);
    for key in &keys {
        await_one_of(&cluster, key, &[Some(&value)]);
    }
}

fn a_node_that_nothing_reaches_is_found_dead_and_gets_what_it_missed() {
    let (network, cluster) = start(3, &[]);
    let keys = keys(60);
    let mut clients: Vec<Client> = (0..3).map(|node| cluster.connect(node)).collect();
    for key in &keys {
        clients[0].at(ALL, "PUT", key, b"old").done();
    }
    network.set_between(&[2], &[0, 1], CUT);
    for (number, key) in keys.iter().enumerate() {
        let client = &mut clients[number % 2];
        expect_service(client, "service");
        match number % 3 {
            0 => client.at(QUORUM, "DELETE", key, b"").done(),
            _ => client.at(QUORUM, "PUT", key, b"new").done(),
        };
        if number == keys.len() / 2 {
            cluster.await_state(0, 2, "dead");
            cluster.await_state(1, 2, "dead");
        }
    }
    clients[2]
        .at(QUORUM, "PUT", "alone", b"v")
        .expect_error(500, "INTERNAL");
    network.heal();
    await_agreement(&cluster);
    for (number, key) in keys.iter().enumerate() {
        let end = match number % 3 {
            0 => None,
            _ => Some(&b"new"[..]),
        };
        await_one_of(&cluster, key, &[end]);
    }
}

/// A network whose nodes tell their names, not their addresses.
struct Named(Arc<Network>);

impl Place for Named {
    fn network(&self) -> &str {
        self.0.network()
    }

    fn peer_host(&self, node: usize) -> String {
        format!("node-{node}.test")
    }

    fn enter(&self, node: usize, command: &mut Command) {
        self.0.enter(node, command);
    }
}

/// As when the machine of a pod is lost during a rolling update: the pod starts on another one,
/// and resolvers go on giving its old address, and take their time.
fn a_node_is_reached_where_it_is_although_its_name_leads_to_where_it_was() {
    const MOVED: usize = 1;
    const NEXT: usize = 2;
    const NEW_PLACE: usize = 3;
    let network = Arc::new(Network::between(4).unwrap());
    let named = Named(Arc::clone(&network));
    let names = NameServer::get();
    for node in 0..3 {
        names.set(&named.peer_host(node), &network.peer_host(node));
    }
    let (id, address) = (Cluster::id(MOVED), named.peer_host(MOVED) + ":17946");
    let env = [("HYPERCACHE_HEARTBEAT", "1s")];
    let mut cluster = Cluster::start_in_with_spares(Arc::new(named), 3, 1, &short_timers(&env));
    names.answer_late(Duration::from_secs(1));
    network.set_between(&[MOVED], &[0, NEXT, NEW_PLACE], CUT);
    cluster.kill(MOVED);
    let moved = [
        ("HYPERCACHE_NODE_ID", &*id),
        ("HYPERCACHE_DIST_ADDR", &*address),
    ];
    cluster.launch_with(NEW_PLACE, &moved);
    let mut management = cluster.connect_management(NEW_PLACE);
    until("the node that moved is ready", || {
        management.get("/health").status == 200
    });
    let mut next = cluster.take(NEXT);
    next.signal(libc::SIGTERM);
    until("the next one has left", || !next.is_running());
    for node in [0, NEW_PLACE] {
        let mut client = cluster.connect(node);
        for key in keys(40) {
            expect_service(&mut client, &key);
        }
    }
}

fn a_node_that_another_cannot_connect_to_is_not_ready() {
    let refused = Link {
        refuses_connections: true,
        ..Link::default()
    };
    let env = [
        ("HYPERCACHE_JOIN_TIMEOUT", "2s"),
        ("HYPERCACHE_BOOTSTRAP_TIMEOUT", "1h"),
    ];
    let (network, mut cluster) = start(3, &env);
    cluster.kill(2);
    network.set(0, 2, refused);
    cluster.launch(2);
    let waits = "waiting for members that cannot connect to this node";
    assert!(cluster.node(2).has_logged_soon(waits));
    let health = cluster.connect_management(2).get("/health");
    assert_eq!((health.status, &*health.text()), (503, "bootstrapping"));
    network.heal();
    cluster.settle();
}

fn a_node_says_which_names_of_its_seeds_do_not_resolve() {
    let network = Network::between(1).unwrap();
    NameServer::get();
    let mut command = node::command(&[
        ("HYPERCACHE_SEEDS", "other@nowhere.test:7946"),
        ("HYPERCACHE_JOIN_TIMEOUT", "1s"),
    ]);
    network.enter(0, &mut command);
    let node = node::Node::spawn(command);
    assert!(node.has_logged_soon("nowhere.test:7946: the name does not resolve: "));
}

/// Starts a node of three that all have their names in `domain`.
fn launch_in_domain(cluster: &mut Cluster, node: usize, domain: &str, env: &[(&str, &str)]) {
    let address = |node| format!("node-{node}.{domain}:{}", cluster::PEERS);
    let seeds = [0, 1, 2]
        .map(|it| format!("node-{it}@{}", address(it)))
        .join(",");
    let names = [
        ("HYPERCACHE_DIST_ADDR", &*address(node)),
        ("HYPERCACHE_SEEDS", &*seeds),
    ];
    cluster.launch_with(node, &[&names, env].concat());
}

/// From IP addresses to names, and then to other names.
fn nodes_change_their_names_one_at_a_time() {
    let ((network, mut cluster), names) = (start(3, &[]), NameServer::get());
    cluster.connect(0).at(ALL, "PUT", "a", b"v").done();
    for domain in ["old.test", "new.test"] {
        (0..3).for_each(|it| names.set(&format!("node-{it}.{domain}"), &network.peer_host(it)));
        for node in 0..3 {
            cluster.stop(node);
            launch_in_domain(&mut cluster, node, domain, &[]);
            cluster.settle();
        }
    }
    assert_eq!(cluster.connect(0).at(QUORUM, "GET", "a", b"").body, b"v");
}

fn a_single_seed_with_another_name_is_a_stranger_unless_aliases_are_allowed() {
    let (network, names) = (Arc::new(Network::between(2).unwrap()), NameServer::get());
    for (name, node) in [
        ("node-0.shop.test", 0),
        ("node-0.stage.test", 0),
        ("node-1.stage.test", 1),
    ] {
        names.set(name, &network.peer_host(node));
    }
    let mut cluster = Cluster::prepare_in(network, 2, &short_timers(&[]));
    launch_in_domain(&mut cluster, 0, "shop.test", &[("HYPERCACHE_SEEDS", "")]);
    launch_in_domain(&mut cluster, 1, "stage.test", &[]);
    let has_joined = || cluster.connect_management(1).get("/health").status == 200;
    until("it has asked", || {
        cluster.node(1).has_logged("another node answers") || has_joined()
    });
    assert!(!has_joined());
    cluster.kill(1);
    launch_in_domain(
        &mut cluster,
        1,
        "stage.test",
        &[("HYPERCACHE_SEED_ALIASES", "true")],
    );
    cluster.settle();
}

/// Takes connections in the namespace `front`, and passes them to a node from the node's own
/// address, as Linkerd's proxy does.
fn start_sidecar(network: &Network, front: usize, node: usize) {
    let listener = network.spawn_in(front, || TcpListener::bind(("0.0.0.0", cluster::PEERS)));
    let listener = listener.join().unwrap().unwrap();
    let own = network.peer_host(node);
    network.spawn_in(node, move || {
        for outer in listener.incoming().flatten() {
            let Ok(inner) = TcpStream::connect((&*own, cluster::PEERS)) else {
                continue;
            };
            let back = (inner.try_clone().unwrap(), outer.try_clone().unwrap());
            for (mut from, mut to) in [(outer, inner), back] {
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
}

fn all_keys_are_listed_behind_sidecars_that_connect_from_the_own_address() {
    const NODES: [usize; 3] = [0, 1, 2];
    const KEYS: usize = 60;
    let network = Arc::new(Network::between(2 * NODES.len()).unwrap());
    // Nodes reach each other through their sidecars only.
    network.set_between(&NODES, &NODES, CUT);
    let (named, names) = (Arc::new(Named(Arc::clone(&network))), NameServer::get());
    let env = [
        ("HYPERCACHE_HEARTBEAT", "500ms"),
        ("HYPERCACHE_REPLICATION", "1"),
    ];
    let mut cluster = Cluster::prepare_in(named.clone(), NODES.len(), &short_timers(&env));
    for node in NODES {
        let front = NODES.len() + node;
        // A node listens on the address that its name has when it starts.
        names.set(&named.peer_host(node), &network.peer_host(node));
        cluster.launch(node);
        start_sidecar(&network, front, node);
        names.set(&named.peer_host(node), &network.peer_host(front));
    }
    cluster.settle();
    let mut client = cluster.connect(0);
    for key in 0..KEYS {
        until("the key is stored", || {
            client.put(&format!("/v1/cache/{key}"), b"v").status == 200
        });
    }
    for node in NODES {
        let listed = cluster.connect(node).get("/v1/cache/keys?limit=100").json();
        assert_eq!(listed["keys"].as_array().unwrap().len(), KEYS, "{listed}");
    }
}
