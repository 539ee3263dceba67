//! `top` and `commandstats` name the client and the key that cost most, wherever their work runs.

use serde_json::Value;

use crate::commands::run;
use crate::redis::client::{Client, LISTENS, cluster};
use crate::support::cluster::Cluster;
use crate::support::node::{self, Node, key_on};

fn top(node: &Node) -> Value {
    let address = node.address("mgmt");
    run(&["top", "--json", "--rows", "20", address])
        .exits(0)
        .json()
}

fn named(node: &Node, name: &str) -> Client {
    let mut client = Client::of(node);
    assert_eq!(client.ask(&format!("CLIENT SETNAME {name}")), "OK");
    client
}

/// Sends a request in pipelines of 100, and allows no error.
fn repeat(client: &mut Client, count: usize, request: &str) {
    for _ in 0..count / 100 {
        client.send(format!("{request}\r\n").repeat(100));
        (0..100).for_each(|_| assert!(!client.reply().starts_with('-')));
    }
}

fn store_members(client: &mut Client, key: &str) {
    let members = (0..40_000).map(|it| format!("member{it}"));
    let words = ["SADD", key].map(String::from).into_iter().chain(members);
    assert_eq!(client.ask_words(words), "40000");
}

fn micros_of(client: &mut Client, command: &str) -> f64 {
    let stats = client.ask("INFO commandstats");
    let fields = stats.split_once(&format!("cmdstat_{command}:")).unwrap().1;
    fields.split(['=', ',']).nth(3).unwrap().parse().unwrap()
}

/// The amount of the row of a list that has this `key` or `name`.
fn amount(list: &Value, name: &str, field: &str) -> f64 {
    let mut rows = list.as_array().unwrap().iter();
    let row = rows.find(|row| row["key"] == name || row["name"] == name);
    row.map_or(0.0, |row| row[field].as_f64().unwrap())
}

#[test]
fn a_reply_in_pieces_counts_for_its_client_and_its_key() {
    let node = Node::start(&[LISTENS]);
    let (mut writer, mut reader) = (named(&node, "writer"), named(&node, "reader"));
    let key = "k".repeat(200);
    store_members(&mut writer, &key);
    (0..10).for_each(|_| assert!(reader.ask(&format!("SMEMBERS {key}")).starts_with('[')));
    let expected = micros_of(&mut reader, "smembers") / micros_of(&mut reader, "sadd");
    let top = top(&node);
    let time = |name| amount(&top["clients_by_time"], name, "ns_per_second");
    assert!(
        time("reader") / time("writer") > expected / 4.0,
        "{expected} {top}"
    );
    assert!(
        amount(&top["keys_by_time"], &key, "ns_per_second") > time("reader"),
        "{top}"
    );
}

/// A key of this core that the first node owns, or does not own.
fn key_of(cluster: &Cluster, core: usize, is_owned: bool) -> String {
    let mut keys = (0..).map(|it| key_on(core, &format!("key{it}-")));
    keys.find(|key| cluster.owners(key).contains(&0) == is_owned)
        .unwrap()
}

#[test]
#[ignore = "slow"]
fn a_search_on_another_node_counts_for_its_client() {
    let cluster = Cluster::start(4, &[LISTENS]);
    let key = key_of(&cluster, 0, false);
    store_members(&mut Client::of(cluster.node(cluster.owners(&key)[0])), &key);
    let mut searcher = named(cluster.node(0), "searcher");
    for _ in 0..20 {
        assert_eq!(
            searcher.ask(&format!("SSCAN {key} 0 MATCH *none*")),
            "[0 []]"
        );
    }
    let owner = &mut Client::of(cluster.node(cluster.owners(&key)[0]));
    (0..20).for_each(|_| drop(owner.ask(&format!("SSCAN {key} 0 MATCH *none*"))));
    let (forwarded, local) = (micros_of(&mut searcher, "sscan"), micros_of(owner, "sscan"));
    assert!(forwarded > local / 5.0, "{forwarded} us against {local}");
    let clients = top(cluster.node(1))["clients_by_time"].take();
    let most = clients[0]["ns_per_second"].as_f64().unwrap();
    assert!(
        amount(&clients, "searcher", "ns_per_second") > most / 20.0,
        "{clients}"
    );
}

#[test]
#[ignore = "slow"]
fn a_script_counts_on_any_core_and_any_node() {
    let cluster = Cluster::start(4, &[LISTENS]);
    let script =
        "local n = 0 for i = 1, 200000 do n = n + i end return redis.call('incr', KEYS[1])";
    let mut client = Client::of(cluster.node(0));
    let (mut micros, mut before) = (Vec::new(), 0.0);
    for (core, is_owned) in [(0, true), (1, true), (0, false), (1, false)] {
        let request = ["EVAL", script, "1", &key_of(&cluster, core, is_owned)];
        (1..=20).for_each(|count| assert_eq!(client.ask_words(request), count.to_string()));
        let total = micros_of(&mut client, "eval");
        micros.push(total - std::mem::replace(&mut before, total));
    }
    let most = micros.iter().copied().fold(0.0, f64::max);
    assert!(micros.iter().all(|&it| it > most / 10.0), "{micros:?}");
}

#[test]
fn a_listing_counts_with_its_scans() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    for first in (0..50_000).step_by(500) {
        let pairs = (first..first + 500).flat_map(|it| [format!("key{it}"), "v".to_owned()]);
        assert_eq!(
            client.ask_words(["MSET".to_owned()].into_iter().chain(pairs)),
            "OK"
        );
    }
    (0..5).for_each(|_| assert_eq!(client.ask("KEYS *none*"), "[]"));
    // No machine matches a key in 10 ns.
    assert!(micros_of(&mut client, "keys") > 2_500.0);
}

#[test]
fn a_write_counts_once_for_a_hot_key() {
    let cluster = cluster();
    repeat(&mut Client::of(cluster.node(0)), 5_000, "SET written v");
    repeat(&mut Client::of(cluster.node(1)), 10_000, "GET read");
    let keys = top(cluster.node(2))["hot_keys"].take();
    let [written, read] = ["written", "read"].map(|key| amount(&keys, key, "uses_per_second"));
    assert!((1.3..3.0).contains(&(read / written)), "{keys}");
}

#[test]
fn the_keys_of_all_kinds_of_requests_can_be_hot() {
    let node = Node::start(&[LISTENS, ("HYPERCACHE_MEMCACHED_ADDR", "127.0.0.1:0")]);
    let (mut redis, mut http) = (Client::of(&node), node.connect());
    // In turns, so that the counts of all keys age alike.
    for _ in 0..10 {
        repeat(&mut redis, 100, "MGET first second");
        (0..50).for_each(|_| drop(redis.transaction(&["INCR queued", "INCR queued"])));
        for _ in 0..100 {
            drop(http.get("/v1/ns/shop/cache/a%20b"));
            drop(http.post("/v1/cache/batch/get", r#"{"keys": ["batched"]}"#));
        }
        let mut memcached = node::Client::connect(node.address("memcached"));
        memcached.send("get classic\r\n".repeat(100) + "quit\r\n");
        std::io::copy(&mut memcached.stream, &mut std::io::sink()).unwrap();
    }
    let keys = top(&node)["hot_keys"].take();
    for key in ["first", "second", "queued", "a b", "batched", "classic"] {
        assert!(amount(&keys, key, "uses_per_second") > 0.0, "{key}: {keys}");
    }
}

#[test]
fn even_traffic_has_no_hot_key_and_a_costly_one_in_a_pipeline_shows() {
    let node = Node::start(&[LISTENS]);
    let mut client = Client::of(&node);
    assert_eq!(client.ask_words(["SET", "key7", &"v".repeat(12_000)]), "OK");
    let pipeline = String::from_iter((0..200).map(|it| format!("GET key{it}\r\n")));
    for _ in 0..200 {
        client.send(&pipeline);
        (0..200).for_each(|_| drop(client.reply()));
    }
    let top = top(&node);
    assert_eq!(top["hot_keys"], serde_json::json!([]));
    assert_eq!(top["keys_by_bytes"][0]["key"], "key7", "{top}");
}

#[test]
fn clients_of_one_address_show_by_their_names() {
    let node = Node::start(&[LISTENS]);
    repeat(&mut named(&node, "checkout"), 9_000, "GET cart");
    repeat(&mut named(&node, "reports"), 3_000, "GET cart");
    let top = top(&node);
    let names = top["clients"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["name"]);
    assert!(names.eq(["checkout", "reports"].iter()), "{top}");
    assert_eq!(top["hot_keys"][0]["busiest_client"]["name"], "checkout");
    let text = run(&["top", node.address("mgmt")]).exits(0).out();
    assert!(
        text.contains("% from 127.0.0.1 checkout redis anonymous)"),
        "{text}"
    );
}

#[test]
fn http_clients_on_one_connection_show_by_their_user_agents() {
    let node = Node::start(&[]);
    let mut sidecar = node.connect();
    for _ in 0..1_000 {
        for (agent, key) in [("shop/1", "cart"), ("blog/1", "post"), ("blog/1", "post")] {
            let fields = format!("User-Agent: {agent}\r\n");
            sidecar.request("GET", &format!("/v1/cache/{key}"), &fields, b"");
        }
    }
    let keys = top(&node)["hot_keys"].take();
    let names = |row: &Value| format!("{} {}", row["key"], row["busiest_client"]["name"]);
    let mut found = Vec::from_iter(keys.as_array().unwrap().iter().map(names));
    found.sort();
    assert_eq!(found, [r#""cart" "shop/1""#, r#""post" "blog/1""#]);
}

#[test]
fn a_name_for_each_connection_does_not_hide_an_address() {
    let node = Node::start(&[LISTENS]);
    for worker in 0..100 {
        repeat(&mut named(&node, &format!("worker-{worker}")), 200, "GET k");
    }
    let clients = node.connect_management().get("/debug/usage").json()["clients"].take();
    assert_eq!(clients[0].get("name"), None);
    assert!(clients[0]["share"].as_f64().unwrap() > 0.5, "{clients}");
}
