//! A node beside a peer whose release has another membership format, or too old a protocol.

use std::io::{Read, Write};
use std::net::TcpListener;

use hypercache::cluster::membership::{
    Action, Identity, Membership, Message, ProcessId, Seed, State, Update,
};
use hypercache::cluster::rng::Rng;

use crate::support::cluster::{Cluster, PEERS, short_timers, until};
use crate::support::configs::MEMBERSHIP;
use crate::support::node::{Client, Node};

/// How a ping of format 3 begins: format, kind, joined, id and peer address.
const OLD_PING: &[u8] = b"\x03\x01\x01\x03\x00old\x0b\x00127.0.0.1:1";

/// A ping of today's format from the same address.
fn ping_with(change: impl FnOnce(&mut Message)) -> Vec<u8> {
    let me = Identity {
        id: "old".into(),
        peer_address: "127.0.0.1:1".into(),
        client_address: "".into(),
        cluster_port: None,
        process: ProcessId(1),
    };
    let (id, address) = (None, "seed:1".into());
    let mut old = Membership::new(MEMBERSHIP, me, 1, vec![Seed { id, address }], 0);
    old.tick(0, &mut Rng::new(1));
    let ping = std::iter::from_fn(|| old.poll_action()).find_map(|action| match action {
        Action::Send { message, .. } => Some(message),
        _ => None,
    });
    let (mut ping, mut bytes) = (ping.unwrap(), Vec::new());
    change(&mut ping);
    ping.encode(&mut bytes);
    bytes
}

fn ping_of_0_11_0() -> Vec<u8> {
    ping_with(|ping| ping.standing.protocol = 16)
}

fn ping(peer_address: &str, message: &[u8]) {
    let mut peer = Client::connect(peer_address);
    let answer = peer.request("POST", "/peer/v1/membership", "", message);
    assert_eq!(answer.status, 400);
}

fn health(mut management: Client) -> (u16, String) {
    let answer = management.get("/health");
    (answer.status, answer.text().to_string())
}

/// Gives every message the same answer.
fn answer_all(listener: &TcpListener, status: &str, body: &[u8]) {
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    for mut stream in listener.incoming().flatten() {
        let mut request = [0; 4096];
        let _ = stream.read(&mut request);
        let _ = stream.write_all(&[head.as_bytes(), body].concat());
    }
}

#[test]
fn a_majority_of_seeds_founds_no_cluster_beside_an_incompatible_one() {
    // All releases reject a format that they do not know.
    no_cluster_is_founded_beside("400 Bad Request", Vec::new());
}

#[test]
fn a_seed_of_0_11_0_is_incompatible() {
    no_cluster_is_founded_beside("200 OK", ping_of_0_11_0());
}

#[test]
fn a_seed_with_a_member_of_0_11_0_is_incompatible() {
    let ping = ping_with(|ping| {
        let mut member = Update {
            identity: ping.from.clone(),
            ip: None,
            state: State::Alive,
            incarnation: 2,
            standing: ping.standing,
            places: ping.places,
        };
        member.identity.id = "older".into();
        member.standing.protocol = 16;
        ping.updates.push(member);
    });
    no_cluster_is_founded_beside("200 OK", ping);
}

fn no_cluster_is_founded_beside(status: &'static str, body: Vec<u8>) {
    let mut cluster = Cluster::prepare(3, &short_timers(&[("HYPERCACHE_JOIN_TIMEOUT", "1s")]));
    let old = TcpListener::bind(cluster.address(2, PEERS)).unwrap();
    std::thread::spawn(move || answer_all(&old, status, &body));
    (0..2).for_each(|node| cluster.launch(node));
    for node in 0..2 {
        // Logged after the join timeout, when it would have founded a cluster.
        assert!(
            cluster
                .node(node)
                .has_logged_soon("waiting for incompatible peers")
        );
        assert_eq!(
            cluster
                .node(node)
                .times_logged("incompatible peer: it runs a release"),
            1
        );
        let health = health(cluster.connect_management(node));
        assert_eq!(health, (503, "incompatible peer".to_owned()));
        assert_eq!(cluster.connect(node).put("/v1/cache/k", b"v").status, 503);
    }
}

#[test]
fn a_node_without_seeds_is_unready_when_an_incompatible_peer_calls() {
    for message in [OLD_PING, &ping_of_0_11_0()] {
        let node = Node::start(&[]);
        ping(node.serving["peer"].as_str().unwrap(), message);
        let health = health(node.connect_management());
        assert_eq!(health, (503, "incompatible peer".to_owned()));
        assert!(node.has_logged_soon("127.0.0.1:1"));
        assert!(node.has_logged_soon("one release at a time until they run 0.12.0"));
    }
}

#[test]
fn a_working_cluster_logs_an_incompatible_peer_and_stays_ready() {
    let cluster = Cluster::start(2, &short_timers(&[]));
    until("it takes writes", || {
        cluster.connect(0).put("/v1/cache/k", b"v").status == 200
    });
    ping(&cluster.address(0, PEERS), OLD_PING);
    assert!(cluster.node(0).has_logged_soon("incompatible peer"));
    assert_eq!(health(cluster.connect_management(0)).0, 200);
}
