//! What the cluster ports and Sentinel report of keys, subscribers and primaries, to clients of each kind.

use std::collections::BTreeSet;

use super::client::{Client, LISTENS};
use super::cluster_mode::{Map, launch, start};
use crate::support::cluster::{Cluster, until};

fn client_of(library: &str, address: &str) -> Client {
    let mut client = Client::at(address);
    assert_eq!(
        client.ask(&format!("CLIENT SETINFO LIB-NAME {library}")),
        "OK"
    );
    client
}

/// What KEYS returns from all shards of a map, on new connections.
fn keys_by(map: &Map, library: &str) -> Vec<String> {
    let shards = map.shards().into_iter();
    let replies = shards.map(|shard| client_of(library, shard).ask("KEYS *"));
    let replies = String::from_iter(replies).replace(['[', ']'], " ");
    replies.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn a_seed_counts_all_keys_whatever_the_client_has_sent() {
    let mut cluster = start(3, &[]);
    Map::with_shards(cluster.node(0), 6).expect(100, |key| format!("SET {key} v"), "OK");
    cluster.stop(2);
    Map::with_shards(cluster.node(0), 4);
    for (first, row) in [
        ("PING", "redisson"),
        ("CLUSTER NODES", "unnamed"),
        ("CLIENT SETINFO LIB-NAME new", "unknown"),
        ("CLIENT SETINFO LIB-NAME valkey-py", "redis-py"),
        ("CLIENT SETNAME ioredis-cluster(ssubscriber)", "ioredis"),
    ] {
        let mut client = Client::at(&cluster.address(0, 17000));
        client.ask(first);
        assert_eq!(client.ask("DBSIZE"), "100", "{first}");
        let id = client.ask("CLIENT ID");
        let line = client.ask(&format!("CLIENT LIST ID {id}"));
        assert!(line.contains(&format!(" treated-as={row} ")), "{line}");
    }
}

#[test]
fn a_new_client_lists_each_key_once_after_a_restart_and_an_old_one_misses_none() {
    let mut cluster = start(3, &[]);
    Map::with_shards(cluster.node(0), 6).expect(100, |key| format!("SET {key} v"), "OK");
    cluster.stop(2);
    Map::with_shards(cluster.node(0), 4);
    Map::with_shards(cluster.node(1), 4);
    let old = Map::read(client_of("old", &cluster.address(0, 17000)));
    launch(&mut cluster, 2, &[]);
    cluster.settle();
    // On a busy machine a node can leave the map again, so each attempt is another client.
    let mut libraries = (0..).map(|number| format!("new{number}"));
    until("a new client lists each key once", || {
        let library = libraries.next().unwrap();
        let map = Map::read(client_of(&library, &cluster.address(1, 17000)));
        map.shards().len() == 6 && keys_by(&map, &library).len() == 100
    });
    // Another process of the old client's application has the new map, from another node.
    Map::read(client_of("old", &cluster.address(2, 17000)));
    assert_eq!(BTreeSet::from_iter(keys_by(&old, "old")).len(), 100);
}

#[test]
fn shards_count_their_own_subscribers_and_redis_py_gets_all_from_the_first() {
    let cluster = start(2, &[]);
    let map = Map::with_shards(cluster.node(0), 4);
    let mut subscribers = Vec::from_iter(map.shards().into_iter().map(Client::at));
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.ask("SUBSCRIBE room"), "[subscribe room 1]");
    }
    // The empty key is in slot 0.
    let first = map.shard_of("");
    until("each shard reports its share", || {
        map.shards().into_iter().all(|shard| {
            let ask = |library| client_of(library, shard).ask("PUBSUB NUMSUB room");
            let share = if shard == first { 4 } else { 0 };
            ask("ioredis") == "[room 1]" && ask("redis-py") == format!("[room {share}]")
        })
    });
}

#[test]
fn sentinel_does_not_name_a_node_that_has_crashed_or_hangs() {
    // No node counts as dead, so only a probe can tell.
    let env = [
        LISTENS,
        ("HYPERCACHE_HEARTBEAT", "30s"),
        ("HYPERCACHE_PEER_TIMEOUT", "5s"),
    ];
    let mut cluster = Cluster::start(3, &env);
    let addresses = [0, 1, 2].map(|node| cluster.node(node).address("redis").to_owned());
    let named_by = |node: usize| {
        let named = Client::at(&addresses[node]).ask("SENTINEL GET-MASTER-ADDR-BY-NAME cache");
        let is_named = |it: &String| named == format!("[{}]", it.replace(':', " "));
        addresses.iter().position(is_named).unwrap()
    };
    let mut primary = 0;
    until("all agree", || {
        primary = named_by(0);
        named_by(1) == primary && named_by(2) == primary
    });
    let others = [1, 2].map(|step| (primary + step) % 3);
    cluster.node(primary).signal(libc::SIGSTOP);
    assert_eq!(others.map(named_by), others);
    cluster.kill(primary);
    assert!(!others.map(named_by).contains(&primary));
    let port = addresses[primary].rsplit(':').next().unwrap();
    let listed = Client::at(&addresses[others[0]]).ask("SENTINEL MASTERS");
    assert!(!listed.contains(&format!(" port {port} ")), "{listed}");
    until("the others agree", || {
        named_by(others[0]) == named_by(others[1])
    });
}
