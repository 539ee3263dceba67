//! Every way to list keys works with the few buffers of a full, small pod, however many cores and nodes it asks.
//! A scan for a few keys takes few calls.

use hypercache_perf::files::Folder;
use hypercache_perf::resp::request;
use hypercache_perf::servers::output;

use crate::support::cluster::Cluster;
use crate::support::node::{MEMCACHED, Node, command};

/// Enough that a core hands over several pages, and that the answer of a peer is large.
const KEYS: usize = 3_000;

fn key(number: usize) -> String {
    format!("key-{number:020}")
}

fn assert_lists_all_keys(node: &Node) {
    let mut http = node.connect();
    for max in [KEYS - 1, 50_000] {
        let listed = http.get(&format!("/v1/cache/keys?max={max}&cursor=2990"));
        assert_eq!(listed.status, 200, "{listed:?}");
        let last = Vec::from_iter((2990..KEYS.min(max)).map(key));
        assert_eq!(listed.json()["keys"], serde_json::json!(last));
        assert_eq!(listed.json()["truncated"], max < KEYS);
    }

    let mut redis = node.connect_to("redis");
    assert_eq!(redis.ask(&["KEYS", "*"]).unwrap().elements().len(), KEYS);
    assert_eq!(redis.ask(&["DBSIZE"]).unwrap().number(), Some(KEYS as i64));
    let (mut cursor, mut scanned) = (None, 0);
    while cursor != Some(0) {
        let from = cursor.unwrap_or(0).to_string();
        let page = redis.ask(&["SCAN", &from, "COUNT", "10000"]).unwrap();
        cursor = page.elements()[0].number();
        scanned += page.elements()[1].elements().len();
    }
    assert_eq!(scanned, KEYS);

    let mut memcached = node.connect_to("memcached");
    memcached.send("lru_crawler metadump all\r\n");
    let lines = std::iter::repeat_with(|| memcached.line());
    assert_eq!(lines.take_while(|it| it.starts_with("key=")).count(), KEYS);

    let (source, folder) = (http.stream.peer_addr().unwrap(), Folder::new());
    output(command(&[]).args(["copy", &format!("http://{source}"), &folder.path("backup")]))
        .unwrap();
    let backup = std::fs::read(folder.path("backup")).unwrap();
    assert_eq!(
        backup.windows(8).filter(|it| it == b"key-0000").count(),
        KEYS
    );
}

#[test]
#[ignore = "slow"]
fn a_cluster_with_few_buffers_is_listed_and_backed_up() {
    for placement in ["hash", "slots"] {
        let settings = [
            MEMCACHED,
            ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
            ("HYPERCACHE_PLACEMENT", placement),
            ("HYPERCACHE_BODY_LIMIT", "1MiB"),
            ("HYPERCACHE_VALUE_LIMIT", "1MiB"),
            ("HYPERCACHE_BUFFER_LIMIT", "6MiB"),
        ];
        let cluster = Cluster::start(4, &settings);
        let writes = Vec::from_iter((0..KEYS).map(|it| request(["SET", &key(it), "v"])));
        cluster
            .node(0)
            .connect_to("redis")
            .ask_all(&writes)
            .unwrap();
        assert_lists_all_keys(cluster.node(0));
    }
}

#[test]
#[ignore = "slow"]
fn a_listing_of_long_keys_is_whole() {
    let node = Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_BUFFER_LIMIT", "32MiB"),
    ]);
    let mut redis = node.connect_to("redis");
    let writes =
        Vec::from_iter((0..20_000).map(|it| request(["SET", &format!("{it:01000}"), "v"])));
    for some in writes.chunks(500) {
        redis.ask_all(some).unwrap();
    }
    let listed = node.connect().get("/v1/cache/keys?max=50000").json();
    assert_eq!(listed["total_matched"], writes.len());
}

/// Stores 20 keys in a database, beside 10,000 others in database 0. Returns how many calls of SCAN list them.
fn calls_to_scan(placement: &str, database: &str) -> usize {
    let settings = [
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_PLACEMENT", placement),
    ];
    let cluster = Cluster::start(4, &settings);
    let mut redis = cluster.node(0).connect_to("redis");
    let wanted = Vec::from_iter((10..30).map(|it| format!("page:{it}")));
    let mut writes = Vec::from_iter((0..10_000).map(|it| request(["SET", &key(it), "v"])));
    writes.push(request(["SELECT", database]));
    writes.extend(wanted.iter().map(|key| request(["SET", key, "v"])));
    writes.extend([request(["SET", "page:0", "v"]), request(["DEL", "page:0"])]);
    for some in writes.chunks(500) {
        redis.ask_all(some).unwrap();
    }
    let listed = redis.ask(&["KEYS", "page:*"]).unwrap();
    assert_eq!(listed.elements().len(), wanted.len());
    let (mut cursor, mut found, mut calls) = (None, Vec::new(), 0);
    while cursor != Some(0) {
        let from = cursor.unwrap_or(0).to_string();
        let page = redis
            .ask(&["SCAN", &from, "MATCH", "page:*", "COUNT", "100"])
            .unwrap();
        cursor = page.elements()[0].number();
        found.extend(
            page.elements()[1]
                .elements()
                .iter()
                .map(|it| it.to_string()),
        );
        calls += 1;
    }
    found.sort();
    assert_eq!(found, wanted);
    calls
}

#[test]
#[ignore = "slow"]
fn a_scan_for_a_rare_prefix_takes_few_calls() {
    for placement in ["hash", "slots"] {
        let calls = calls_to_scan(placement, "0");
        assert!((2..=10).contains(&calls), "{placement}: {calls}");
    }
}

#[test]
#[ignore = "slow"]
fn a_scan_of_a_small_database_skips_the_partitions_of_others() {
    for placement in ["hash", "slots"] {
        assert_eq!(calls_to_scan(placement, "1"), 1, "{placement}");
    }
}
