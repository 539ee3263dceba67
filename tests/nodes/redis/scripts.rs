//! Loaded scripts stay loaded.

use super::client::{Client, LISTENS, cluster, request};
use crate::support::node::Node;

const LOAD: &str = "SCRIPT LOAD 'return redis.call(\"incr\", KEYS[1])'";

#[test]
fn flushall_keeps_scripts_on_every_node() {
    let cluster = cluster();
    let mut clients = [0, 1, 2].map(|node| Client::of(cluster.node(node)));
    let run = format!("EVALSHA {} 1 n", clients[0].ask(LOAD));
    assert_eq!(clients[0].ask("SET n 100"), "OK");
    assert_eq!(clients[1].ask("FLUSHALL"), "OK");
    assert_eq!(clients.map(|mut client| client.ask(&run)), ["1", "2", "3"]);
}

#[test]
fn a_loaded_script_is_not_evicted_even_after_flushall() {
    let node = Node::start(&[
        LISTENS,
        ("HYPERCACHE_CAPACITY", "200"),
        ("HYPERCACHE_EVICTION", "lru"),
    ]);
    let mut client = Client::of(&node);
    let run = format!("EVALSHA {} 1 n", client.ask(LOAD));
    for _ in 0..2 {
        let pairs = (0..2000).flat_map(|key| [key.to_string(), "v".to_owned()]);
        client.send(request(["MSET".to_owned()].into_iter().chain(pairs)));
        assert_eq!(client.reply(), "OK");
        assert_eq!(client.ask(&run), "1");
        assert_eq!(client.ask("FLUSHALL"), "OK");
    }
}
