//! The settings that let an application keep its Sentinel configuration.

use super::client::{Client, LISTENS};
use crate::support::cluster::{Cluster, until};
use crate::support::node::Node;

const TOKEN: (&str, &str) = ("HYPERCACHE_AUTH_TOKEN", "a-token-of-this-test");
const NAMES: (&str, &str) = ("HYPERCACHE_SENTINEL_NAMES", "shop, harbor");
const ANONYMOUS: (&str, &str) = ("HYPERCACHE_SENTINEL_ANONYMOUS", "true");
const LOCAL: (&str, &str) = ("HYPERCACHE_SENTINEL_LOCAL_ZONE", "true");
const PRIMARY: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME shop";

#[test]
fn masters_lists_every_name() {
    let listed = Client::of(&Node::start(&[LISTENS, NAMES])).ask("SENTINEL MASTERS");
    let names = listed
        .split("[name ")
        .skip(1)
        .flat_map(|it| it.split(' ').next());
    assert_eq!(Vec::from_iter(names), ["shop", "harbor"]);
}

#[test]
fn discovery_needs_a_login_by_default() {
    let node = Node::start(&[LISTENS, TOKEN]);
    for line in [PRIMARY, "SUBSCRIBE +switch-master"] {
        assert!(Client::of(&node).ask(line).starts_with("-NOAUTH"), "{line}");
    }
}

#[test]
fn anonymous_discovery_opens_nothing_else() {
    let node = Node::start(&[LISTENS, TOKEN, ANONYMOUS]);
    let mut client = Client::of(&node);
    assert!(client.ask(PRIMARY).starts_with("[127."));
    for line in [
        "GET a",
        "INFO",
        "SUBSCRIBE +switch-master news",
        "PSUBSCRIBE *",
        "PUBLISH +switch-master x",
    ] {
        assert!(client.ask(line).starts_with("-NOAUTH"), "{line}");
    }
}

/// Health checks and redis-rs' check of a primary rely on these replies, so Redisson and redis-rs need their own ways.
#[test]
fn a_sentinel_greets_as_a_primary() {
    let node = Node::start(&[LISTENS, TOKEN]);
    assert_eq!(Client::of(&node).ask("PING"), "PONG");
    let url = format!("redis://:{}@{}", TOKEN.1, node.address("redis"));
    let mut plain = redis::Client::open(url).unwrap().get_connection().unwrap();
    let role = redis::cmd("ROLE").query(&mut plain).unwrap();
    assert!(matches!(role, redis::Role::Primary { .. }), "{role:?}");
}

/// Three nodes in three zones, and their addresses as Sentinel writes them.
fn zoned(local: (&str, &str)) -> (Cluster, [String; 3]) {
    let mut cluster = Cluster::prepare(3, &[LISTENS, TOKEN, NAMES, ANONYMOUS, local]);
    for (node, zone) in ["a", "b", "c"].into_iter().enumerate() {
        cluster.launch_with(node, &[("HYPERCACHE_ZONE", zone)]);
    }
    let addresses = [0, 1, 2].map(|node| {
        let mut client = Client::of(cluster.node(node));
        until("it knows the others", || {
            client
                .ask("SENTINEL SENTINELS shop")
                .matches("sentinel")
                .count()
                == 2
        });
        cluster.node(node).address("redis").replace(':', " ")
    });
    (cluster, addresses)
}

#[test]
fn a_node_names_its_own_zone_unless_the_library_would_flap() {
    let (cluster, addresses) = zoned(LOCAL);
    let named = |greeting| {
        [0, 1, 2].map(|node| {
            let mut client = Client::of(cluster.node(node));
            client.ask(greeting);
            client.ask(PRIMARY)
        })
    };
    assert_eq!(
        named("CLIENT SETINFO LIB-NAME redis-py"),
        addresses.map(|it| format!("[{it}]"))
    );
    for greeting in ["PING", "CLIENT SETINFO LIB-NAME jedis"] {
        let [first, others @ ..] = named(greeting);
        assert_eq!(others, [&*first; 2], "{greeting}");
    }
}

#[test]
fn a_subscriber_hears_under_every_name_that_the_primary_of_another_zone_is_gone() {
    let (mut cluster, [own, gone, _]) = zoned(LOCAL);
    let mut client = Client::of(cluster.node(0));
    assert_eq!(
        client.ask("SUBSCRIBE +switch-master"),
        "[subscribe +switch-master 1]"
    );
    cluster.kill(1);
    for name in ["shop", "harbor"] {
        assert_eq!(
            client.reply(),
            format!("[message +switch-master {name} {gone} {own}]")
        );
    }
}

#[test]
fn nodes_with_zonal_slot_maps_name_the_same_primary() {
    let (cluster, _) = zoned(("HYPERCACHE_REDIS_CLUSTER_LOCAL_ZONE", "true"));
    let [first, others @ ..] = [0, 1, 2].map(|node| {
        let mut client = Client::of(cluster.node(node));
        client.ask("CLIENT SETINFO LIB-NAME redis-py");
        client.ask(PRIMARY)
    });
    assert_eq!(others, [&*first; 2]);
}
