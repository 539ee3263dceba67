//! memcached's key listings. `tests/clients/proxies` has PHP and memcached-tool use them.

use std::collections::BTreeSet;

use crate::support::cluster::{Cluster, short_timers};
use crate::support::files::Folder;
use crate::support::node::{Client, MEMCACHED, Node};

/// The lines before `END`.
fn list(client: &mut Client, request: &str) -> Vec<String> {
    client.send(format!("{request}\r\n"));
    let lines = std::iter::repeat_with(|| client.line());
    let lines = lines.inspect(|line| assert!(!line.contains("ERROR"), "{line}"));
    lines.take_while(|line| line != "END").collect()
}

#[test]
fn listings_have_each_key_of_the_cluster_once() {
    for placement in ["hash", "slots"] {
        let cluster = Cluster::start(4, &[MEMCACHED, ("HYPERCACHE_PLACEMENT", placement)]);
        let mut client = cluster.node(0).connect_to("memcached");
        // Under slots, the tagged ones are more than a page in one partition.
        let tagged = (0..1500).map(|number| format!("{{tag}}{number}"));
        let keys = BTreeSet::from_iter(tagged.chain((0..500).map(|number| number.to_string())));
        for keys in Vec::from_iter(&keys).chunks(100) {
            client.send(String::from_iter(
                keys.iter().map(|key| format!("set {key} 0 0 1\r\nv\r\n")),
            ));
            keys.iter()
                .for_each(|_| assert_eq!(client.line(), "STORED"));
        }
        let mut lines = list(&mut client, "stats cachedump 1 0");
        lines.sort();
        let mut expected = Vec::from_iter(keys.iter().map(|key| format!("ITEM {key} [1 b; 0 s]")));
        expected.sort();
        assert_eq!(lines, expected, "{placement}");
        assert_eq!(list(&mut client, "stats cachedump 1 200").len(), 200);
        assert_eq!(list(&mut client, "stats cachedump 2 0"), [""; 0]);
    }
}

#[test]
fn metadump_describes_only_what_memcached_can_read() {
    let node = Node::start(&[MEMCACHED, ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0")]);
    for target in [
        "cache/a%20b",
        "ns/shop/cache/k",
        &format!("cache/{}", "k".repeat(251)),
    ] {
        assert_eq!(
            node.connect().put(&format!("/v1/{target}"), b"v").status,
            200
        );
    }
    let mut redis = node.connect_to("redis");
    redis.send("SADD set a\r\n");
    assert_eq!(redis.line(), ":1");
    let mut client = node.connect_to("memcached");
    client.send("ms a:b 2 T3000000000 c\r\nhi\r\n");
    let cas = client.line().replace("HD c", "");
    // What follows in the pipeline waits for its end.
    let lines = list(&mut client, "lru_crawler metadump all\r\nmn");
    assert_eq!(
        lines,
        [format!("key=a%3Ab exp=3000000000 cas={cas} cls=1 size=2")]
    );
    assert_eq!(client.line(), "MN");
}

#[test]
fn listing_needs_the_whole_namespace() {
    let folder = Folder::new();
    let policy = "tokens: [{id: cart, token: secret, scopes: ['read:0/cart:']}]";
    let policy = folder.file("policy.yaml", policy);
    let node = Node::start(&[MEMCACHED, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    for request in ["lru_crawler metadump all\r\n", "stats cachedump 1 0\r\n"] {
        let mut client = node.connect_to("memcached");
        client.send("set login 0 0 6\r\nsecret\r\n");
        assert_eq!(client.line(), "STORED");
        client.send(request);
        assert!(client.line().starts_with("CLIENT_ERROR "), "{request}");
        client.expect_closed();
    }
}

#[test]
fn listing_without_a_quorum_fails_and_closes() {
    let mut cluster = Cluster::start(3, &short_timers(&[MEMCACHED]));
    cluster.kill(1);
    cluster.kill(2);
    let mut client = cluster.node(0).connect_to("memcached");
    client.send("lru_crawler metadump all\r\n");
    assert!(client.line().starts_with("SERVER_ERROR cannot list"));
    client.expect_closed();
}
