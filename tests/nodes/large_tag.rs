//! Slot placement with one hash tag that has more keys than a listing may hold at once.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::commands::{run, url};
use crate::redis::client::{Client as Redis, LISTENS, request};
use crate::support::cluster::{Cluster, until};
use crate::support::files::Folder;
use crate::support::node::{Client, Node};

const SLOTS: (&str, &str) = ("HYPERCACHE_PLACEMENT", "slots");

/// A listing holds 50,000 keys at once.
const TAGGED: usize = 52_000;
const SPREAD: usize = 2_000;

fn keys(tagged: usize) -> BTreeSet<String> {
    let spread = (0..SPREAD).map(|key| format!("spread:{key}"));
    spread
        .chain((0..tagged).map(|key| format!("{{app}}:{key}")))
        .collect()
}

fn fill(node: &Node, keys: &BTreeSet<String>) {
    let mut client = Redis::of(node);
    for some in Vec::from_iter(keys).chunks(200) {
        let pairs = some.iter().flat_map(|key| [key.as_str(); 2]);
        client.send(request(["MSET"].into_iter().chain(pairs)));
        assert_eq!(client.reply(), "OK");
    }
}

fn filled(env: &[(&str, &str)], keys: &BTreeSet<String>) -> Node {
    let node = Node::start(&[&[LISTENS], env].concat());
    fill(&node, keys);
    node
}

fn words(reply: &str) -> impl Iterator<Item = String> {
    let words = reply.split([' ', '[', ']']).filter(|word| !word.is_empty());
    words.map(str::to_owned)
}

fn scan(client: &mut Redis, options: &str) -> Vec<String> {
    let (mut cursor, mut keys) = (0, Vec::new());
    loop {
        let reply = client.ask(&format!("SCAN {cursor} {options}"));
        let mut words = words(&reply);
        cursor = words.next().unwrap().parse::<i32>().expect(&reply);
        keys.extend(words);
        if cursor == 0 {
            return keys;
        }
    }
}

/// The keys of all pages of a route. No page may be large.
fn pages(client: &mut Client, route: &str, key: fn(&Value) -> &Value) -> Vec<String> {
    let (mut cursor, mut keys) = (Value::from(0), Vec::new());
    while !cursor.is_null() {
        let page = client.get(&format!("{route}cursor={cursor}")).json();
        let listed = page["keys"].as_array().unwrap_or_else(|| panic!("{page}"));
        assert!(listed.len() < 5_000, "{}", listed.len());
        keys.extend(
            listed
                .iter()
                .map(|one| key(one).as_str().unwrap().to_owned()),
        );
        cursor = page["next_cursor"].clone();
    }
    keys
}

#[track_caller]
fn assert_each_once(mut listed: Vec<String>, keys: &BTreeSet<String>) {
    listed.sort();
    assert_eq!(listed.len(), keys.len());
    assert!(listed.iter().eq(keys));
}

fn copied(arguments: &[&str]) -> Value {
    let ran = run(&[&["copy", "--json"], arguments].concat());
    ran.exits(0).json()["copied"].clone()
}

#[test]
#[ignore = "slow"]
fn listings_are_complete_after_a_node_has_copied_the_tag() {
    let mut cluster = Cluster::start(3, &[LISTENS, SLOTS, ("HYPERCACHE_CORES", "2")]);
    let keys = keys(TAGGED);
    fill(cluster.node(0), &keys);
    cluster.restart(2);
    let mut management = cluster.connect_management(2);
    assert_each_once(pages(&mut management, "/internal/keys?", |key| key), &keys);

    let mut redis = Redis::of(cluster.node(1));
    assert_eq!(redis.ask("DBSIZE"), keys.len().to_string());
    assert_each_once(scan(&mut redis, "COUNT 1000"), &keys);
    assert_each_once(words(&redis.ask("KEYS *")).collect(), &keys);
    assert_eq!(scan(&mut redis, "MATCH *}:777 COUNT 1000"), ["{app}:777"]);

    let mut http = cluster.connect(1);
    let scanned = pages(&mut http, "/v1/scan?partitions=4096&", |one| &one["key"]);
    assert_each_once(scanned, &keys);
    let listed = http.get("/v1/cache/keys?q=*:777").json();
    assert_eq!(
        listed["keys"],
        serde_json::json!(["spread:777", "{app}:777"])
    );

    assert_eq!(redis.ask("FLUSHALL"), "OK");
    assert_eq!([redis.ask("DBSIZE"), redis.ask("RANDOMKEY")], ["0", "nil"]);
}

#[test]
#[ignore = "slow"]
fn copy_moves_a_cache_between_placements() {
    let keys = keys(TAGGED);
    let source = filled(&[SLOTS], &keys);
    assert_each_once(
        words(
            &run(&["keys", "--url", &url(&source)])
                .exits(0)
                .out()
                .replace('\n', " "),
        )
        .collect(),
        &keys,
    );
    let folder = Folder::new();
    let backup = folder.path("backup");
    assert_eq!(copied(&[&url(&source), &backup]), keys.len());

    let [by_hash, by_slots] = [&[LISTENS][..], &[LISTENS, SLOTS]].map(Node::start);
    for (from, to) in [(&source, &by_hash), (&by_hash, &by_slots)] {
        assert_eq!(copied(&[&url(from), &url(to)]), keys.len());
        let mut redis = Redis::of(to);
        assert_each_once(scan(&mut redis, "COUNT 5000"), &keys);
        assert_eq!(redis.ask("GET {app}:777"), "{app}:777");
    }
}

#[test]
fn random_keys_come_from_all_of_a_tag() {
    let keys = BTreeSet::from_iter((0..5_000).map(|key| format!("{{app}}:{key}")));
    let node = filled(&[SLOTS], &keys);
    let mut redis = Redis::of(&node);
    let first_half = BTreeSet::from_iter(scan(&mut redis, "").into_iter().take(2_500));
    until("a key of the second half is picked", || {
        let key = redis.ask("RANDOMKEY");
        assert!(keys.contains(&key), "{key}");
        !first_half.contains(&key)
    });
}
