//! Clients without credentials under `HYPERCACHE_AUTH_MODE=accept`.

use crate::support::node::Node;

pub fn accepting() -> Node {
    Node::start(&[
        ("HYPERCACHE_AUTH_MODE", "accept"),
        ("HYPERCACHE_AUTH_TOKEN", "token-of-the-clients"),
        ("HYPERCACHE_PEER_TOKEN", "token-of-the-peers"),
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
    ])
}

#[test]
fn tracking_may_come_before_any_key() {
    let node = accepting();
    let mut client = node.connect_to("redis");
    client.ask(&["HELLO", "3"]).unwrap();
    client.send("CLIENT TRACKING ON OPTIN\r\n");
    assert_eq!(client.line(), "+OK");
}

#[test]
fn an_unused_connection_is_listed_as_anonymous() {
    let node = accepting();
    let [mut unused, mut operator] = [(); 2].map(|()| node.connect_to("redis"));
    unused.ask(&["PING"]).unwrap();
    operator.ask(&["AUTH", "token-of-the-clients"]).unwrap();
    let list = operator.ask(&["CLIENT", "LIST"]).unwrap().to_string();
    assert_eq!(list.matches("user=anonymous").count(), 1, "{list}");
}

#[test]
fn the_log_warns_that_everybody_gets_in() {
    assert!(accepting().has_logged_soon("credentials are optional"));
}
