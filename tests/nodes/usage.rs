//! Who uses a node, quotas for namespaces, and the hit ratio at other sizes.

use hypercache_perf::chance::{Random, Zipf};
use serde_json::{Value, json};

use crate::redis::client::{Client as Redis, LISTENS, request};
use crate::support::cluster::{Cluster, short_timers, until};
use crate::support::files::Folder;
use crate::support::node::{MEMCACHED, Node, key_on};

const QUOTA: &str = "HYPERCACHE_NAMESPACE_QUOTA";

fn usage(node: &Node) -> Value {
    node.connect_management().get("/stats/usage").json()
}

fn namespace(node: &Node, name: &str) -> Value {
    let usage = usage(node);
    let mut rows = usage["namespaces"].as_array().unwrap().iter();
    let row = rows.find(|row| row["name"] == name);
    row.cloned().unwrap_or_default()
}

/// The requests, errors and refusals of each command of a protocol.
fn commands(node: &Node, protocol: &str) -> Value {
    let usage = usage(node);
    let rows = usage["commands"].as_array().unwrap().iter();
    let counts = rows.filter(|row| row["protocol"] == protocol).map(|row| {
        let counts = json!([row["requests"], row["errors"], row["refused"]]);
        (row["command"].as_str().unwrap().to_owned(), counts)
    });
    Value::Object(counts.collect())
}

/// Sends requests in pipelines, and returns the replies.
fn ask_all(client: &mut Redis, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut replies = Vec::new();
    for lines in Vec::from_iter(lines).chunks(100) {
        let requests = lines.iter().map(|line| request(line.split(' ')));
        client.send(Vec::from_iter(requests).concat());
        replies.extend(lines.iter().map(|_| client.reply()));
    }
    replies
}

/// A Redis database and its keys.
struct Tenant(Redis);

impl Tenant {
    fn of(node: &Node, database: u32) -> Self {
        let mut client = Redis::of(node);
        assert_eq!(client.ask(&format!("SELECT {database}")), "OK");
        Self(client)
    }

    fn fill(&mut self, prefix: &str, count: usize, bytes: usize) {
        let value = "v".repeat(bytes);
        let sets = (0..count).map(|key| format!("SET {prefix}{key} {value}"));
        let replies = ask_all(&mut self.0, sets);
        assert_eq!(replies.iter().find(|reply| *reply != "OK"), None);
    }

    fn hits(&mut self, prefix: &str, count: usize) -> usize {
        let reads = (0..count).map(|key| format!("EXISTS {prefix}{key}"));
        let replies = ask_all(&mut self.0, reads);
        replies.iter().filter(|reply| *reply == "1").count()
    }
}

#[test]
fn each_namespace_has_its_own_items_hits_and_misses() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.put("/v1/ns/shop/cache/a?ttl=1h", &[0; 1_000]);
    client.put("/v1/ns/shop/cache/b", &[0; 1_000]);
    client.put("/v1/cache/a", b"1");
    // Often enough on each core that one reads from a hot copy.
    for core in 0..2 {
        let mut client = node.connect_to_core(core);
        (0..500).for_each(|_| assert_eq!(client.get("/v1/ns/shop/cache/a").status, 200));
    }
    client.get("/v1/ns/shop/cache/none");
    until("all is counted", || {
        let shop = namespace(&node, "shop");
        let counts = ["items", "expiring_items", "hits", "misses"].map(|field| &shop[field]);
        json!(counts) == json!([2, 1, 1_000, 1]) && namespace(&node, "0")["items"] == 1
    });
    until("a copy was read", || node.metric("hot_copy_hits_total") > 0);
    let bytes = namespace(&node, "shop")["bytes"].as_u64().unwrap();
    assert!((2_000..2_400).contains(&bytes), "{bytes}");
    let metrics = node.metrics();
    for series in [
        format!("hypercache_namespace_size_bytes{{cache_namespace=\"shop\"}} {bytes}\n"),
        "hypercache_namespace_hits_total{cache_namespace=\"shop\"} 1000\n".to_owned(),
        "hypercache_namespace_hits_total{cache_namespace=\"0\"} 0\n".to_owned(),
    ] {
        assert!(metrics.contains(&series), "{series}");
    }
}

#[test]
fn any_number_of_namespaces_has_a_bounded_number_of_series() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for number in 0..400 {
        client.put(&format!("/v1/ns/n{number}/cache/key"), b"1");
    }
    until("all are counted", || node.metric("namespace_items") == 400);
    assert_eq!(usage(&node)["namespaces"].as_array().unwrap().len(), 130);
    assert_eq!(namespace(&node, "_other")["items"], 400 - 128);
}

#[test]
fn redis_errors_count_for_their_command_wherever_it_ran() {
    let node = Node::start(&[LISTENS]);
    let (here, there) = (key_on(0, "k"), key_on(1, "k"));
    let lines = format!(
        "SET {here} x,SET {there} x,INCR {here},INCR {there},GET none,GET,GET a b,SET k v EX x,\
         XADD s * a b,hunter2"
    );
    ask_all(&mut Redis::of(&node), lines.split(',').map(str::to_owned));
    let expected = json!({
        "set": [3, 1, 0],
        "incr": [2, 2, 0],
        "get": [3, 2, 2],
        "xadd": [1, 1, 1],
        "_other": [1, 1, 1],
    });
    assert_eq!(commands(&node, "redis"), expected);
    let refused = "command_refused_total{protocol=\"redis\",command=\"xadd\"}";
    assert_eq!(node.metric(refused), 1);
}

#[test]
fn http_misses_and_unmet_conditions_are_no_errors() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for key in [key_on(0, "k"), key_on(1, "k")] {
        let path = format!("/v1/cache/{key}");
        assert_eq!(client.get(&path).status, 404);
        client.put(&path, b"text");
        let unmet = client.request("PUT", &path, "If-None-Match: *\r\n", b"");
        assert_eq!(unmet.status, 412);
        client.post(&format!("{path}/add"), "");
    }
    client.put("/v1/cache/k?ttl=soon", b"");
    client.post("/v1/cache/batch/get", "{");
    client.get("/nowhere");
    let expected = json!({
        "get": [2, 0, 0],
        "put": [5, 1, 0],
        "add": [2, 2, 0],
        "batch_get": [1, 1, 0],
        "_other": [1, 1, 1],
    });
    assert_eq!(commands(&node, "http"), expected);
}

#[test]
fn memcached_requests_count_by_what_they_do() {
    let node = Node::start(&[MEMCACHED]);
    let mut client = node.connect_to("memcached");
    client.send("set k 0 0 1\r\nx\r\nincr k 1\r\nget none\r\nmg none\r\nslabs\r\nmn\r\n");
    while client.line() != "MN" {}
    let expected = json!({
        "set": [1, 0, 0],
        "incr": [1, 1, 0],
        "get": [2, 0, 0],
        "noop": [1, 0, 0],
        "_other": [1, 1, 1],
    });
    assert_eq!(commands(&node, "memcached"), expected);
}

#[test]
fn only_admins_see_the_largest_prefix_the_hottest_key_and_the_busiest_client() {
    let folder = Folder::new();
    let policy = "tokens:
  - {id: shop, token: shop-token, scopes: [read, write]}
  - {id: operator, token: operator-token, scopes: [read, admin]}
";
    let policy = folder.file("policy.yaml", policy);
    let node = Node::start(&[LISTENS, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = Redis::of(&node);
    assert!(client.ask("GET k").starts_with("-NOAUTH"));
    assert_eq!(node.connect().get("/v1/cache/k").status, 401);
    client.ask("AUTH shop-token");
    client.ask("SELECT 2");
    let mut shop = Tenant(client);
    shop.fill("app:user:", 12_000, 10);
    shop.fill("app:page:", 2_000, 1_000);
    ask_all(&mut shop.0, vec!["GET app:user:7".to_owned(); 5_000]);

    let get = |path, token| {
        let header = format!("Authorization: Bearer {token}-token\r\n");
        node.connect_management().request("GET", path, &header, b"")
    };
    assert_eq!(get("/debug/usage", "shop").status, 403);
    for path in ["/stats/usage", "/metrics"] {
        assert!(!get(path, "shop").text().contains("app:"));
    }
    let metrics = get("/metrics", "shop").text();
    for protocol in ["redis", "http"] {
        let series = format!("refused_total{{protocol=\"{protocol}\",command=\"get\"}} 1\n");
        assert!(metrics.contains(&series), "{series}");
    }
    let top = get("/debug/usage", "operator").json();
    let (prefixes, key, client) = (&top["prefixes"], &top["hot_keys"][0], &top["clients"][0]);
    for (row, prefix, items) in [(0, "app:page:", 2_000.0), (1, "app:user:", 12_000.0)] {
        assert_eq!(prefixes[row]["prefix"], prefix, "{top}");
        let found = prefixes[row]["items"].as_f64().unwrap();
        assert!((found / items - 1.0).abs() < 0.1, "{top}");
    }
    assert_eq!(
        json!([key["namespace"], key["key"]]),
        json!(["2", "app:user:7"])
    );
    let who = json!([client["protocol"], client["address"], client["identity"]]);
    assert_eq!(who, json!(["redis", "127.0.0.1", "shop"]));
}

#[test]
fn a_flooding_tenant_with_a_quota_evicts_only_its_own_items() {
    let survivors = |quota| {
        let node = Node::start(&[
            LISTENS,
            ("HYPERCACHE_MEMORY_LIMIT", "16MiB"),
            (QUOTA, quota),
        ]);
        let mut quiet = Tenant::of(&node, 1);
        quiet.fill("quiet", 1_000, 100);
        Tenant::of(&node, 2).fill("flood", 4_000, 10_000);
        (quiet.hits("quiet", 1_000), node)
    };
    assert!(survivors("").0 < 100);
    let (hits, node) = survivors("2=4MiB");
    assert_eq!(hits, 1_000);
    until("the flood is counted", || {
        let flood = namespace(&node, "2");
        let number = |field| flood[field].as_u64().unwrap_or(0);
        number("items") + number("quota_evictions") == 4_000
    });
    let flood = namespace(&node, "2");
    assert_eq!(flood["quota_bytes"], 4 << 20);
    assert!((4_100_000..=4 << 20).contains(&flood["bytes"].as_u64().unwrap()));
}

#[test]
fn a_value_that_cannot_fit_its_quota_is_refused() {
    let node = Node::start(&[(QUOTA, "shop=1MiB")]);
    let large = vec![0; 600_000];
    let refused = node.connect().put("/v1/ns/shop/cache/k", &large);
    assert_eq!(refused.status, 413, "{refused:?}");
    assert!(refused.text().contains(QUOTA), "{refused:?}");
    assert_eq!(node.connect().put("/v1/cache/k", &large).status, 200);
}

/// Three nodes of 16 MiB, where database 2 has a quota.
fn cluster_with_quota(policy: &str) -> Cluster {
    let limit = ("HYPERCACHE_MEMORY_LIMIT", "16MiB");
    let policy = ("HYPERCACHE_EVICTION", policy);
    Cluster::start(
        3,
        &short_timers(&[LISTENS, limit, policy, (QUOTA, "2=2MiB")]),
    )
}

/// Waits until every node has compared its partitions with both others.
fn await_sync(cluster: &Cluster) {
    for node in cluster.running() {
        let syncs = || cluster.node(node).metric("dist_merkle_syncs_total");
        let before = syncs();
        until("replicas are compared", || syncs() >= before + 4);
    }
}

#[test]
#[ignore = "slow"]
fn in_a_full_cluster_a_quiet_tenant_keeps_its_keys_under_every_policy() {
    for policy in ["s3fifo", "sieve", "lru", "lfu", "clock"] {
        let cluster = cluster_with_quota(policy);
        let mut flood = Tenant::of(cluster.node(0), 2);
        flood.fill("first", 1_000, 4_000);
        Tenant::of(cluster.node(2), 0).fill("filler", 2_000, 10_000);
        let mut quiet = Tenant::of(cluster.node(1), 1);
        std::thread::scope(|scope| {
            scope.spawn(|| flood.fill("flood", 10_000, 4_000));
            quiet.fill("quiet", 1_000, 10);
        });
        await_sync(&cluster);
        for node in (0..3).map(|node| cluster.node(node)) {
            assert_eq!(Tenant::of(node, 1).hits("quiet", 1_000), 1_000, "{policy}");
            assert!(namespace(node, "0")["evictions"].as_u64() > Some(0));
            let bytes = namespace(node, "2")["bytes"].as_u64().unwrap();
            assert!((1 << 20..=2 << 20).contains(&bytes), "{policy}: {bytes}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_missed_a_quiet_tenants_writes_does_not_deny_them_after_a_flood() {
    let cluster = cluster_with_quota("s3fifo");
    Tenant::of(cluster.node(0), 0).fill("filler", 2_000, 10_000);
    await_sync(&cluster);
    cluster.node(2).signal(libc::SIGSTOP);
    (0..2).for_each(|node| cluster.await_state(node, 2, "dead"));
    Tenant::of(cluster.node(1), 1).fill("quiet", 1_000, 10);
    Tenant::of(cluster.node(0), 2).fill("flood", 4_000, 4_000);
    // The flood reaches the returning node first.
    cluster.node(1).signal(libc::SIGSTOP);
    cluster.node(2).signal(libc::SIGCONT);
    cluster.await_state(0, 2, "alive");
    Tenant::of(cluster.node(0), 2).fill("more", 2_000, 4_000);
    cluster.node(1).signal(libc::SIGCONT);
    cluster.settle();
    await_sync(&cluster);
    for node in 0..3 {
        let mut quiet = Tenant::of(cluster.node(node), 1);
        until("the node has them", || quiet.hits("quiet", 1_000) == 1_000);
    }
}

/// Reads keys through the nodes in turn, and fills the misses. Returns the hit ratio.
fn replay(nodes: &[&Node], value_bytes: usize) -> f64 {
    const READS: usize = 80_000;
    let (zipf, mut random) = (Zipf::new(0.8, 120_000), Random::new(8));
    let mut draw = |count| Vec::from_iter((0..count).map(|_| zipf.draw(&mut random)));
    let set = |key: &usize| format!("SET key{key} {}", "v".repeat(1 + key * 31 % value_bytes));
    let mut clients = Vec::from_iter(nodes.iter().map(|node| Redis::of(node)));
    // Writes warm the cache as reads and fills would, and leave cold misses out of the curve.
    for _ in 0..120 {
        ask_all(&mut clients[0], draw(1_000).iter().map(set));
    }
    let mut misses = 0;
    for round in 0..READS / 100 {
        let (client, keys) = (&mut clients[round % nodes.len()], draw(100));
        let replies = ask_all(client, keys.iter().map(|key| format!("GET key{key}")));
        let missed = keys.iter().zip(replies).filter(|(_, reply)| reply == "nil");
        misses += ask_all(client, missed.map(|(key, _)| set(key))).len();
    }
    1.0 - misses as f64 / READS as f64
}

/// Checks a node's estimates against `real`, which runs the same requests at a multiple of its size.
fn check_curve(node: &Node, real: impl Fn(f64) -> f64) {
    let curve = usage(node)["hit_ratio_curve"].take();
    assert_eq!(
        node.metric("estimated_hit_ratio{factor=\"4\"}"),
        0,
        "below 1"
    );
    for point in [0, 2, 3].map(|point| &curve["points"][point]) {
        let [factor, estimate] = ["factor", "hit_ratio"].map(|it| point[it].as_f64().unwrap());
        let real = real(factor);
        println!("factor {factor}: estimated {estimate:.4}, real {real:.4}");
        assert!((estimate - real).abs() <= 0.02, "{real} in {curve}");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_predicts_its_hit_ratio_at_other_memory_limits() {
    let run = |factor: f64| {
        let limit = format!("{}MiB", 32.0 * factor);
        let node = Node::start(&[LISTENS, ("HYPERCACHE_MEMORY_LIMIT", &limit)]);
        (replay(&[&node], 4_000), node)
    };
    check_curve(&run(1.0).1, |factor| run(factor).0);
}
