//! Large strings that change in part. tests/conformance/collections compares their replies with Valkey's.

use std::thread;

use super::client::{Client, LISTENS};
use super::large_collections::{NO_SYNC, WAITS, peer_bytes};
use super::scripts::eval;
use super::scripts_that_clean_up::PATIENT;
use crate::support::cluster::{Cluster, until};
use crate::support::node::Node;

const SLOTS: (&str, &str) = ("HYPERCACHE_PLACEMENT", "slots");
const BYTES: usize = 2 << 20;

/// A script that runs a command on seven bits of its last key, all over the string.
fn on_seven_bits(command: &str, first: usize) -> String {
    format!(
        "local n = 0 for i = 0, 6 do local key, at = KEYS[#KEYS], {first} + i * 2000000 \
         n = n + redis.call({command}) end redis.call('expire', KEYS[#KEYS], 900) return n"
    )
}

#[test]
fn a_change_of_seven_bytes_through_any_node_sends_only_those() {
    let cluster = Cluster::start(5, &[LISTENS, SLOTS, PATIENT, WAITS, NO_SYNC]);
    let mut clients = [0, 1, 2, 3, 4].map(|node| Client::of(cluster.node(node)));
    assert_eq!(
        clients[0].ask(&format!("SETBIT f {} 0", 8 * BYTES - 1)),
        "0"
    );
    assert_eq!(clients[0].ask("HSET {f}:config size 1"), "1");
    let before = peer_bytes(&cluster);
    for (node, client) in clients.iter_mut().enumerate() {
        for keys in [&["f"][..], &["{f}:config", "f"]] {
            let first = 100 * node + keys.len();
            let add = on_seven_bits("'setbit', key, at, 1", first);
            let check = on_seven_bits("'getbit', key, at", first);
            assert_eq!([add, check].map(|it| eval(client, &it, keys)), ["0", "7"]);
        }
        let at = 100 * node + 64;
        let (set, get) = (format!("SETBIT f {at} 1"), format!("GETBIT f {at}"));
        assert_eq!(client.transaction(&[&set, &get]), "[0 1]");
        assert_eq!(
            client.ask(&format!("SETRANGE f {} @", 900 + node)),
            "2097152"
        );
        assert_eq!(client.ask("BITFIELD f INCRBY u8 #999 0"), "[0]");
    }
    // Forty requests.
    let bytes = peer_bytes(&cluster) - before;
    assert!(bytes < 40 * 16_000, "{bytes}");
    for client in &mut clients {
        assert_eq!(client.ask("BITCOUNT f"), (5 * 16).to_string());
    }
    let value = cluster.connect(0).get("/v1/cache/f").body;
    assert_eq!((value.len(), &value[900..906]), (BYTES, &b"@@@@@\0"[..]));
}

#[test]
fn writes_that_share_a_round_lose_no_byte() {
    let cluster = Cluster::start(4, &[LISTENS, ("HYPERCACHE_READ_CONSISTENCY", "QUORUM")]);
    let mut client = Client::of(cluster.node(0));
    assert_eq!(client.ask("SETRANGE s 19999 ."), "20000");
    thread::scope(|scope| {
        for node in 0..4 {
            let mut client = Client::of(cluster.node(node));
            scope.spawn(move || {
                let turn = |turn: usize| match (turn % 10, 4 * turn + node) {
                    (8, _) => "APPEND s !\r\n".to_owned(),
                    (9, _) => "EXPIRE s 900\r\n".to_owned(),
                    (_, at) => format!("SETRANGE s {at} x\r\n"),
                };
                client.send(String::from_iter((0..50).map(turn)));
                for reply in (0..50).map(|_| client.reply()) {
                    assert!(!reply.starts_with('-'), "{reply}");
                }
            });
        }
    });
    let value = cluster.connect(0).get("/v1/cache/s").body;
    let count = |byte| value.iter().filter(|&&it| it == byte).count();
    assert_eq!((value.len(), count(b'x'), count(b'!')), (20_020, 160, 20));
}

#[test]
#[ignore = "slow"]
fn every_owner_has_a_busy_string_after_a_rolling_restart() {
    let mut cluster = Cluster::start(3, &[LISTENS]);
    assert_eq!(Client::of(cluster.node(0)).ask("SETBIT f 999999 0"), "0");
    let mut bits = 0..;
    for node in 0..3 {
        let mut client = Client::of(cluster.node((node + 1) % 3));
        let mut add = |count| {
            for bit in bits.by_ref().take(count) {
                assert_eq!(client.ask(&format!("SETBIT f {} 1", bit * 997)), "0");
            }
        };
        cluster.stop(node);
        add(20);
        cluster.launch(node);
        add(60);
        cluster.settle();
    }
    for node in 0..3 {
        let mut client = Client::of(cluster.node(node));
        until("it has all bits", || client.ask("BITCOUNT f") == "240");
    }
}

#[test]
fn a_huge_offset_changes_nothing() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for (request, error) in [
        ("SETBIT k 4294967295 1", "536870912 bytes"),
        ("SETBIT k 4294967296 1", "out of range"),
        ("BITFIELD k SET u8 0 1 INCRBY i64 4000000000 1", "bytes"),
        ("BITFIELD k SET i64 #9223372036854775807 1", "out of range"),
    ] {
        let reply = client.ask(request);
        assert!(
            reply.starts_with("-ERR") && reply.contains(error),
            "{reply}"
        );
    }
    assert_eq!(client.ask("GETBIT k 4294967295"), "0");
    assert_eq!(client.ask("EXISTS k"), "0");
}

#[test]
fn a_new_ttl_through_any_node_leaves_the_value_with_its_owners() {
    let cluster = Cluster::start(5, &[LISTENS, WAITS, NO_SYNC]);
    let mut clients = [0, 1, 2, 3, 4].map(|node| Client::of(cluster.node(node)));
    let session = "s".repeat(500_000);
    assert_eq!(clients[0].ask_words(["SET", "k", &session]), "OK");
    let before = peer_bytes(&cluster);
    for client in &mut clients {
        for request in ["EXPIRE k 900", "PERSIST k", "EXPIRE k 900 NX"].repeat(10) {
            assert_eq!(client.ask(request), "1");
        }
    }
    let bytes = peer_bytes(&cluster) - before;
    assert!(bytes < 150 * 2_000, "{bytes}");
    for client in &mut clients {
        assert!(client.ask("GET k") == session && client.ask("TTL k") != "-1");
    }
}

#[test]
#[ignore = "slow"]
fn bitop_combines_more_bitmaps_than_fit_at_once() {
    let cluster = Cluster::start(4, &[LISTENS, SLOTS, WAITS]);
    for tag in ["", "{visits}"] {
        let (days, mut client) = (
            (0..30).map(|day| format!(" {tag}{day}")),
            Client::of(cluster.node(0)),
        );
        for (bit, day) in (5_600_000..).zip(days.clone()) {
            assert_eq!(client.ask(&format!("SETBIT{day} {bit} 1")), "0");
        }
        for mut client in (0..4).map(|node| Client::of(cluster.node(node))) {
            let request = format!("BITOP OR {tag}month{}", String::from_iter(days.clone()));
            assert_eq!(client.ask(&request), "700004");
            assert_eq!(client.ask(&format!("BITCOUNT {tag}month")), "30");
        }
    }
}
