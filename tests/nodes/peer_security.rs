//! What nodes show each other, in clusters of real ones: certificates, tokens, and both
//! replaced while clients write.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use hypercache::cluster::message::{FORMAT, PeerOp};
use rustls::ClientConfig;
use rustls::version::TLS13;
use serde_json::{Value, json};

use crate::support::certificates::{Authority, Identity, client_config};
use crate::support::cluster::{Cluster, PEERS, short_timers, until};
use crate::support::eventually;
use crate::support::files::Folder;
use crate::support::node::{Client, QUORUM, StopOnDrop, connect, request, tls};

const NAME: &str = "node.test";
const SOON: (&str, &str) = ("HYPERCACHE_RELOAD_INTERVAL", "10ms");

fn env(folder: &Folder) -> Vec<(&'static str, String)> {
    vec![
        ("HYPERCACHE_PEER_TLS_CERT", folder.path("cert.pem")),
        ("HYPERCACHE_PEER_TLS_KEY", folder.path("key.pem")),
        ("HYPERCACHE_PEER_TLS_CA", folder.path("ca.pem")),
    ]
}

fn borrowed<'a>(env: &'a [(&'static str, String)]) -> Vec<(&'a str, &'a str)> {
    env.iter().map(|(name, value)| (*name, &**value)).collect()
}

fn install(folder: &Folder, identity: &Identity) {
    folder.file("cert.pem", &identity.cert);
    folder.file("key.pem", &identity.key);
}

/// Asks a peer listener over TLS, showing what `config` has.
fn is_served(address: &str, config: &Arc<ClientConfig>) -> bool {
    let mut peer = Client::over(tls(connect(address), NAME, config));
    let answer = peer.exchange(&request("GET", "/health", "", b""));
    answer.is_ok_and(|answer| answer.status == 200)
}

/// Writes and reads at QUORUM through all nodes until told to stop; panics when one is
/// refused. Says how often.
fn write_until(cluster: &Cluster, stop: &AtomicBool, rounds: &AtomicU64) {
    let mut clients: Vec<Client> = (0..3).map(|node| cluster.connect(node)).collect();
    let mut round = 0;
    while !stop.load(Ordering::Relaxed) {
        for client in &mut clients {
            let target = format!("/v1/cache/k{}", round % 100);
            client.request("PUT", &target, QUORUM, b"v").done();
            client.request("GET", &target, QUORUM, b"").done();
        }
        round += 1;
        rounds.store(round, Ordering::Relaxed);
    }
}

/// Does `change` while clients write, and has them write on for a while after it.
fn while_clients_write(cluster: &Cluster, change: impl FnOnce()) {
    let (stop, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let _ends = StopOnDrop(&stop);
        let writer = scope.spawn(|| write_until(cluster, &stop, &rounds));
        let some_rounds = || {
            let from = rounds.load(Ordering::Relaxed);
            until("clients write", || {
                writer.is_finished() || rounds.load(Ordering::Relaxed) > from + 20
            });
        };
        some_rounds();
        change();
        some_rounds();
    });
}

#[test]
fn nodes_know_each_other_by_certificates_and_nobody_else_is_served() {
    let (folder, authority) = (Folder::new(), Authority::new("cluster"));
    install(&folder, &authority.node(&[NAME]));
    folder.file("ca.pem", &authority.pem());
    let mut settings = env(&folder);
    settings.push(("HYPERCACHE_PEER_TLS_SERVER_NAME", NAME.to_owned()));
    let mut cluster = Cluster::start_with_spares(3, 1, &borrowed(&settings));
    while_clients_write(&cluster, || {});

    let address = cluster.address(0, PEERS);
    let member = authority.client("any");
    assert!(is_served(
        &address,
        &client_config(&authority, Some(&member), &TLS13)
    ));
    assert!(!is_served(
        &address,
        &client_config(&authority, None, &TLS13)
    ));
    let other = Authority::new("another");
    let stranger = other.client("any");
    assert!(!is_served(
        &address,
        &client_config(&authority, Some(&stranger), &TLS13)
    ));
    let mut plain = Client::connect(&address);
    plain.send("GET /health HTTP/1.1\r\nHost: t\r\n\r\n");
    let mut seen = Vec::new();
    let _ = plain.stream.read_to_end(&mut seen);
    assert!(!seen.starts_with(b"HTTP/"), "answered in the clear");

    // A node that another authority vouches for does not come in.
    let foreign = Folder::new();
    install(&foreign, &other.node(&[NAME]));
    foreign.file("ca.pem", &format!("{}{}", authority.pem(), other.pem()));
    let before = cluster.node(0).metric("handshakes_failed_total");
    cluster.launch_with(3, &borrowed(&env(&foreign)));
    until("the stranger is refused", || {
        cluster.node(0).metric("handshakes_failed_total") > before
    });
    let members = cluster.connect_management(0).get("/cluster/members").json();
    assert_eq!(members["members"].as_array().unwrap().len(), 3);
}

#[test]
fn without_a_name_of_the_cluster_a_node_is_expected_under_its_address() {
    let (folder, authority) = (Folder::new(), Authority::new("cluster"));
    let settings = env(&folder);
    let mut cluster = Cluster::prepare(2, &borrowed(&settings));
    let hosts: Vec<String> = (0..2)
        .map(|node| cluster.address(node, PEERS))
        .map(|address| address.split(':').next().unwrap().to_owned())
        .collect();
    let hosts: Vec<&str> = hosts.iter().map(|host| &**host).collect();
    install(&folder, &authority.node(&hosts));
    folder.file("ca.pem", &authority.pem());
    cluster.launch(0);
    cluster.launch(1);
    cluster.settle();

    // One whose certificate names another address is taken for an impostor.
    let elsewhere = Folder::new();
    install(&elsewhere, &authority.node(&["192.0.2.1"]));
    elsewhere.file("ca.pem", &authority.pem());
    cluster.kill(1);
    cluster.launch_with(1, &borrowed(&env(&elsewhere)));
    let handshakes = || cluster.node(1).metric("handshakes_failed_total");
    until("the other hangs up", || handshakes() > 0);
}

#[test]
#[ignore = "slow"]
fn the_authority_of_nodes_is_replaced_while_clients_write() {
    let (folder, old) = (Folder::new(), Authority::new("old"));
    install(&folder, &old.node(&[NAME]));
    folder.file("ca.pem", &old.pem());
    let mut settings = env(&folder);
    settings.push(("HYPERCACHE_PEER_TLS_SERVER_NAME", NAME.to_owned()));
    settings.push((SOON.0, SOON.1.to_owned()));
    let cluster = Cluster::start(3, &borrowed(&settings));
    let new = Authority::new("new");
    let by_old = client_config(&old, Some(&old.client("any")), &TLS13);
    let by_new = client_config(&new, Some(&new.client("any")), &TLS13);
    let on_all = |what: &str, holds: &dyn Fn(&str) -> bool| {
        until(what, || {
            (0..3).all(|node| holds(&cluster.address(node, PEERS)))
        });
    };
    let reloads = |count: u64| {
        until("all nodes have seen it", || {
            (0..3).all(|node| cluster.node(node).metric("security_reloads_total") >= count)
        });
    };
    while_clients_write(&cluster, || {
        folder.file("ca.pem", &format!("{}{}", old.pem(), new.pem()));
        reloads(1);
        install(&folder, &new.node(&[NAME]));
        on_all("nodes show new certificates", &|address| {
            is_served(address, &by_new)
        });
        reloads(2);
        folder.file("ca.pem", &new.pem());
        on_all("the old ones count no more", &|address| {
            !is_served(address, &by_old)
        });
        assert!(is_served(&cluster.address(0, PEERS), &by_new));
    });
}

#[test]
fn a_revoked_token_stops_the_frames_of_an_open_connection() {
    let folder = Folder::new();
    let file = folder.secret("token", "old\n");
    let cluster = Cluster::start(
        1,
        &[
            ("HYPERCACHE_PEER_TOKEN_FILE", &file),
            ("HYPERCACHE_CORES", "1"),
            SOON,
        ],
    );
    let mut peer = Client::connect(&cluster.address(0, PEERS));
    let mut frame = vec![FORMAT];
    PeerOp::Get { key: b"k" }.encode(&mut frame);
    let head = format!(
        "POST /peer/v1/operations/0/1 HTTP/1.1\r\nHost: n\r\nAuthorization: Bearer old\r\nContent-Length: {}\r\n\r\n",
        frame.len()
    );
    let mut status = || {
        peer.send([head.as_bytes(), &frame].concat());
        peer.answer().status
    };
    assert_eq!([status(), status()], [200, 200]);
    folder.replace_secret("token", "new\n");
    until("the same head is refused", || status() == 401);
}

#[test]
fn the_token_of_peers_is_replaced_while_clients_write() {
    let folder = Folder::new();
    let file = folder.secret("token", "old\n");
    let cluster = Cluster::start(3, &[("HYPERCACHE_PEER_TOKEN_FILE", &file), SOON]);
    let admits = |token: &str| {
        (0..3).all(|node| {
            let mut peer = Client::connect(&cluster.address(node, PEERS));
            peer.get_as("/peer/v1/keys", token).status == 200
        })
    };
    assert!(admits("old") && !admits("new"));
    while_clients_write(&cluster, || {
        folder.replace_secret("token", "old\nnew\n");
        until("all nodes take both", || admits("new"));
        folder.replace_secret("token", "new\nold\n");
        until("all nodes have seen it", || {
            (0..3).all(|node| cluster.node(node).metric("security_reloads_total") == 2)
        });
        folder.replace_secret("token", "new\n");
        until("the old one counts no more", || !admits("old"));
        assert!(admits("new"));
    });
    assert_eq!(cluster.node(0).metric("security_reload_failures_total"), 0);
}

#[test]
#[ignore = "slow"]
fn a_cluster_goes_over_to_tls_in_steps_whose_neighbours_speak_to_each_other() {
    let (folder, authority) = (Folder::new(), Authority::new("cluster"));
    install(&folder, &authority.node(&[NAME]));
    folder.file("ca.pem", &authority.pem());
    for step in [
        ["off", "accept"],
        ["accept", "prefer"],
        ["prefer", "require"],
    ] {
        let mut cluster = Cluster::prepare(3, &[]);
        for node in 0..3 {
            let mode = step[usize::from(node > 0)];
            let mut settings = env(&folder);
            settings.push(("HYPERCACHE_PEER_TLS_SERVER_NAME", NAME.to_owned()));
            settings.push(("HYPERCACHE_PEER_TLS_MODE", mode.to_owned()));
            if mode == "off" {
                settings.clear();
            }
            cluster.launch_with(node, &borrowed(&settings));
        }
        cluster.settle();
        while_clients_write(&cluster, || {});
        let tls: u64 = (0..3)
            .map(|node| cluster.node(node).metric("handshakes_total"))
            .sum();
        assert_eq!(tls > 0, step[1] != "accept", "{step:?}");
    }
}

#[test]
fn a_node_lists_no_keys_in_place_of_another() {
    let node = crate::support::node::Node::start(&[]);
    let mut peer = node.connect_to("peer");
    let mut status = |id: &str| {
        let receiver = hypercache::clock::NodeHash::of(id);
        peer.get(&format!("/peer/v1/keys?receiver={receiver}"))
            .status
    };
    assert_eq!([status("test-node"), status("another")], [200, 404]);
}

#[test]
fn nodes_that_accept_a_token_work_with_those_before_and_after_that_step() {
    let require = [("HYPERCACHE_PEER_TOKEN", "of-the-peers")];
    let accept = [require[0], ("HYPERCACHE_AUTH_MODE", "accept")];
    for neighbour in [&[][..], &require] {
        let mut cluster = Cluster::prepare(3, &[]);
        cluster.launch_with(0, neighbour);
        (1..3).for_each(|node| cluster.launch_with(node, &accept));
        cluster.settle();
        while_clients_write(&cluster, || {});
        await_reason(
            &cluster,
            0,
            &json!({"cause": "permissive", "setting": "HYPERCACHE_AUTH_MODE", "count": 2, "text": "2 of 3 nodes are not protected until you set HYPERCACHE_AUTH_MODE=require", "health": "healthy"}),
        );
    }
}

fn await_reason(cluster: &Cluster, node: usize, reason: &Value) {
    let mut management = cluster.connect_management(node);
    let reasons = || management.get("/cluster/stats").json()["verdict"]["reasons"].take();
    eventually(reasons, |all| all.as_array().unwrap().contains(reason));
}

#[test]
fn the_verdict_names_peers_that_refuse_a_token_or_a_certificate() {
    for credential in ["token", "certificate"] {
        let (folders, old) = ([Folder::new(), Folder::new()], Authority::new("peers"));
        let mut cluster = Cluster::prepare(2, &[SOON, ("HYPERCACHE_PEER_TLS_SERVER_NAME", NAME)]);
        let issue = |folder: &Folder, authority: &Authority| {
            install(folder, &authority.node(&[NAME]));
            folder.file("ca.pem", &authority.pem());
        };
        for (node, folder) in folders.iter().enumerate() {
            issue(folder, &old);
            let mut settings = env(folder);
            settings.push(("HYPERCACHE_PEER_TOKEN_FILE", folder.secret("token", "old")));
            cluster.launch_with(node, &borrowed(&settings));
        }
        cluster.settle();
        match credential {
            "token" => folders[1].replace_secret("token", "new"),
            _ => issue(&folders[1], &Authority::new("peers")),
        }
        for node in 0..2 {
            let reason = json!({
                "cause": "credential_refused",
                "credential": credential,
                "text": format!("a peer {credential} is refused between {} and {}", Cluster::id(node), Cluster::id(1 - node)),
                "id": Cluster::id(node),
                "ids": [Cluster::id(1 - node)],
                "health": "healthy",
            });
            await_reason(&cluster, node, &reason);
        }
    }
}

const TOKEN: (&str, &str) = ("HYPERCACHE_AUTH_TOKEN", "of-clients-and-admins");

/// Takes the next request, and asks for the token itself. Returns its head and its body.
fn overhear(stranger: &TcpListener) -> (String, Vec<u8>) {
    let mut stream = BufReader::new(stranger.accept().unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).unwrap() > 0, "{head}");
    }
    let length = head
        .lines()
        .find_map(|it| it.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut body).unwrap();
    let refusal = "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"hypercache\"\r\n\
                   Content-Length: 0\r\n\r\n";
    stream.get_mut().write_all(refusal.as_bytes()).unwrap();
    (head, body)
}

#[test]
fn a_stranger_at_a_seeds_address_never_gets_the_token() {
    let mut cluster = Cluster::prepare(3, &short_timers(&[TOKEN]));
    let stranger = TcpListener::bind(cluster.address(2, PEERS)).unwrap();
    // Before and after the others have formed their cluster.
    for node in 0..2 {
        cluster.launch(node);
        for _ in 0..5 {
            let (head, _) = overhear(&stranger);
            assert!(head.contains("Authorization: Proof ") && !head.contains(TOKEN.1));
        }
    }
}

#[test]
fn an_overheard_proof_admits_no_other_request() {
    let mut cluster = Cluster::prepare(2, &[TOKEN]);
    let stranger = TcpListener::bind(cluster.address(1, PEERS)).unwrap();
    cluster.launch(0);
    let (head, mut body) = overhear(&stranger);
    drop(stranger);
    cluster.launch(1);

    let target = head.split(' ').nth(1).unwrap();
    let proof = head.lines().find(|it| it.starts_with("Authorization: "));
    let proof = format!("{}\r\n", proof.unwrap());
    let status = |listener, method, target, body: &[u8]| {
        let mut client = cluster.node(1).connect_to(listener);
        client.request(method, target, &proof, body).status
    };
    assert_eq!(status("peer", "POST", target, &body), 200);
    body.push(0);
    assert_eq!(status("peer", "POST", target, &body), 401);
    assert_eq!(status("peer", "GET", "/peer/v1/keys", b""), 401);
    assert_eq!(status("peer", "POST", "/dist/drain", b""), 401);
    assert_eq!(status("api", "GET", "/v1/me", b""), 401);
}
