//! Clusters whose memory is full, at default consistency and through all three protocols.

use hypercache_perf::cache_client::{Protocol, Reply, Request};

use crate::redis::client::{Client, LISTENS};
use crate::support::cluster::{AWAITS_NOBODY, Cluster, short_timers, until};
use crate::support::files::Folder;
use crate::support::node::{MEMCACHED, Node};

/// Items that a node has room for.
const CAPACITY: usize = 2_000;

/// A cluster whose nodes serve all protocols.
struct Nodes {
    cluster: Cluster,
    fillers: usize,
}

impl Nodes {
    fn start(count: usize, env: &[(&str, &str)]) -> Self {
        let capacity = CAPACITY.to_string();
        let own = [("HYPERCACHE_CAPACITY", &*capacity), LISTENS, MEMCACHED];
        Self {
            cluster: Cluster::start(count, &short_timers(&[&own, env].concat())),
            fillers: 0,
        }
    }

    fn full(count: usize, env: &[(&str, &str)]) -> Self {
        let mut nodes = Self::start(count, env);
        nodes.fill(count * CAPACITY / 2);
        nodes
    }

    fn ask(
        &self,
        node: usize,
        protocol: Protocol,
        keys: &[String],
        request: Request<'_>,
    ) -> Vec<Reply> {
        let listener = ["api", "redis", "memcached"][protocol as usize];
        let mut client = self.cluster.node(node).connect_to(listener);
        protocol.ask_for_all(&mut client, keys, request).unwrap()
    }

    fn redis(&self, node: usize) -> Client {
        Client::of(self.cluster.node(node))
    }

    fn evicted_persistent(&self) -> u64 {
        let nodes = self.cluster.running().map(|node| self.cluster.node(node));
        nodes
            .map(|node| node.metric("evicted_persistent_items_total"))
            .sum()
    }

    /// Makes a write for each key, and returns how many were made.
    fn write(
        &self,
        node: usize,
        protocol: Protocol,
        keys: &[String],
        request: Request<'_>,
    ) -> usize {
        let replies = self.ask(node, protocol, keys, request);
        let error = replies
            .iter()
            .find(|reply| matches!(reply, Reply::Error(_)));
        assert_eq!(error, None);
        replies
            .iter()
            .filter(|reply| **reply == Reply::Done)
            .count()
    }

    fn set(&self, keys: &[String], value: &str) {
        self.write(0, Protocol::Redis, keys, Request::Set(value, None));
    }

    fn hits(&self, node: usize, keys: &[String]) -> usize {
        let replies = self.ask(node, Protocol::Redis, keys, Request::Get);
        replies
            .iter()
            .filter(|reply| matches!(reply, Reply::Value(_)))
            .count()
    }

    /// Writes new keys through the first node.
    fn fill(&mut self, count: usize) {
        self.fillers += 1;
        self.set(&keys(&format!("filler{}-", self.fillers), count), "filler");
    }

    /// Stores keys and reads them through the first node only, while the cache turns over twice.
    fn make_hot(&mut self, keys: &[String]) {
        self.set(keys, "100");
        for _ in 0..20 * self.cluster.count().max(3) / 3 {
            self.hits(0, keys);
            self.hits(0, keys);
            self.fill(CAPACITY / 10);
        }
        let evicted = || self.cluster.node(0).metric("evicted_items_total");
        until("the cache has turned over", || evicted() > CAPACITY as u64);
    }

    fn await_gone(&self, keys: &[String]) {
        for node in self.cluster.running() {
            until("no node serves them", || self.hits(node, keys) == 0);
        }
    }

    /// Runs `meanwhile` while the last node is frozen and known to be dead.
    fn without_last(&self, meanwhile: impl FnOnce()) {
        let last = self.cluster.count() - 1;
        self.cluster.node(last).signal(libc::SIGSTOP);
        (0..last).for_each(|node| self.cluster.await_state(node, last, "dead"));
        meanwhile();
        self.cluster.node(last).signal(libc::SIGCONT);
        self.cluster.settle();
    }
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|key| format!("{prefix}{key}")).collect()
}

#[test]
#[ignore = "slow"]
fn keys_read_through_one_node_stay_on_all_under_every_policy() {
    for policy in ["s3fifo", "sieve", "lru", "lfu", "clock"] {
        let mut nodes = Nodes::full(3, &[("HYPERCACHE_EVICTION", policy)]);
        let hot = keys("hot", 600);
        nodes.make_hot(&hot);
        let hits = [0, 1, 2].map(|node| nodes.hits(node, &hot));
        assert_eq!(hits, [600; 3], "{policy}");
    }
}

#[test]
fn a_delete_through_any_protocol_reaches_the_node_that_serves_the_key() {
    let mut nodes = Nodes::full(3, &[]);
    let hot = keys("hot", 90);
    nodes.make_hot(&hot);
    for (protocol, keys) in Protocol::ALL.into_iter().zip(hot.chunks(30)) {
        nodes.write(1, protocol, keys, Request::Delete);
    }
    nodes.await_gone(&hot);
}

#[test]
fn a_counter_that_is_read_through_one_node_counts_on_through_another() {
    let mut nodes = Nodes::full(3, &[]);
    let counters = keys("counter", 600);
    nodes.make_hot(&counters);
    let mut client = nodes.cluster.connect(1);
    for key in &counters {
        let counted = client.post(&format!("/v1/cache/{key}/add"), "");
        assert_eq!(counted.json()["value"], 101, "{counted:?}");
    }
}

/// Five full nodes in which each of 200 hot pages has a tag set, which nobody has read.
fn with_tagged_pages(policy: &str) -> Nodes {
    let nodes = Nodes::start(5, &[("HYPERCACHE_EVICTION", policy)]);
    let (pages, page) = (keys("page", 200), Request::Set("old", Some(3600)));
    nodes.write(0, Protocol::Redis, &pages, page);
    let mut client = nodes.redis(0);
    for page in &pages {
        assert_eq!(client.ask(&format!("SADD tag:{page} {page}")), "1");
    }
    for round in 0..40 {
        nodes.hits(0, &pages);
        nodes.hits(0, &pages);
        let others = keys(&format!("other{round}-"), CAPACITY / 10);
        nodes.write(0, Protocol::Redis, &others, page);
    }
    for node in nodes.cluster.running() {
        let evicted = || nodes.cluster.node(node).metric("evicted_items_total");
        until("the node has evicted", || evicted() > 0);
    }
    assert_eq!(nodes.hits(0, &pages), pages.len());
    nodes
}

/// Invalidates every tag as libraries do, and returns how many pages are still served.
fn stale_pages(nodes: &Nodes) -> usize {
    let mut client = nodes.redis(1);
    let is_stale = |page: &String| {
        let members = client.ask(&format!("SMEMBERS tag:{page}"));
        for member in members.trim_matches(['[', ']']).split_whitespace() {
            client.ask(&format!("DEL {member}"));
        }
        client.ask(&format!("GET {page}")) == "old"
    };
    keys("page", 200).into_iter().filter(is_stale).count()
}

#[test]
#[ignore = "slow"]
fn the_default_policy_spares_tag_sets_and_counts_other_items_without_a_ttl() {
    let mut nodes = with_tagged_pages("s3fifo");
    assert_eq!((stale_pages(&nodes), nodes.evicted_persistent()), (0, 0));
    nodes.fill(2 * CAPACITY);
    until("they are counted", || nodes.evicted_persistent() > 0);
}

#[test]
#[ignore = "slow"]
fn tag_sets_outlive_their_pages_under_a_volatile_policy() {
    let mut nodes = with_tagged_pages("volatile-s3fifo");
    // The sets are older than every floor by now, and must be copied all the same.
    nodes.cluster.stop(2);
    nodes.cluster.launch(2);
    nodes.cluster.settle();
    assert_eq!(stale_pages(&nodes), 0);
    assert_eq!(nodes.evicted_persistent(), 0);
}

#[test]
fn a_volatile_policy_is_reported_as_libraries_expect() {
    let nodes = Nodes::start(1, &[("HYPERCACHE_EVICTION", "volatile-lru")]);
    let mut client = nodes.redis(0);
    let config = client.ask("CONFIG GET maxmemory-policy");
    assert_eq!(config, "[maxmemory-policy volatile-lru]");
    let info = client.ask("INFO Memory");
    assert!(info.contains("maxmemory_policy:volatile-lru\r\n"), "{info}");
}

/// Hints would hide whether anti-entropy is enough.
const NO_HINTS: (&str, &str) = ("HYPERCACHE_HINT_TTL", "1ms");

#[test]
#[ignore = "slow"]
fn values_stay_gone_whose_replacements_expired_while_a_node_was_frozen() {
    let nodes = Nodes::start(3, &[NO_HINTS]);
    let all = keys("key", 1_000);
    nodes.set(&all, "old");
    until("all have them", || nodes.hits(2, &all) == all.len());
    nodes.without_last(|| {
        nodes.write(0, Protocol::Redis, &all, Request::Set("new", Some(1)));
        let expired = |node| nodes.cluster.node(node).metric("expired_items_total");
        until("they are reaped", || expired(0) + expired(1) == 2_000);
    });
    nodes.await_gone(&all);
}

#[test]
#[ignore = "slow"]
fn deletes_beyond_the_tombstone_limit_reach_a_node_that_was_frozen() {
    let nodes = Nodes::start(3, &[NO_HINTS, ("HYPERCACHE_TOMBSTONES", "100")]);
    let all = keys("key", 1_000);
    nodes.set(&all, "old");
    until("all have them", || nodes.hits(2, &all) == all.len());
    nodes.without_last(|| {
        assert_eq!(
            nodes.write(0, Protocol::Redis, &all, Request::Delete),
            1_000
        )
    });
    nodes.await_gone(&all);
}

#[test]
#[ignore = "slow"]
fn hot_keys_survive_a_restart_of_the_node_that_serves_them() {
    let mut nodes = Nodes::full(3, &[]);
    let hot = keys("hot", 100);
    nodes.make_hot(&hot);
    nodes.cluster.stop(0);
    nodes.cluster.launch(0);
    nodes.cluster.settle();
    // They have come back as hot keys, which one turnover does not evict.
    nodes.fill(CAPACITY);
    assert_eq!(nodes.hits(0, &hot), hot.len());
}

#[test]
#[ignore = "slow"]
fn hot_keys_get_their_replicas_back_when_a_full_cluster_shrinks() {
    let mut nodes = Nodes::full(5, &[("HYPERCACHE_DEAD_GRACE", "2s"), AWAITS_NOBODY]);
    let hot = keys("hot", 100);
    nodes.make_hot(&hot);
    for node in [4, 3] {
        let epoch = nodes.cluster.metric(0, "RosterEpoch");
        nodes.cluster.kill(node);
        for node in nodes.cluster.running() {
            until("the others take over", || {
                nodes.cluster.metric(node, "RosterEpoch") > epoch
            });
        }
    }
    // Each of the three now owns every key, and answers from its own memory.
    assert_eq!([0, 1, 2].map(|node| nodes.hits(node, &hot)), [100; 3]);
}

#[test]
#[ignore = "slow"]
fn hot_keys_are_still_hot_after_a_restart_from_a_snapshot() {
    let folder = Folder::new();
    let mut nodes = Nodes::full(1, &[("HYPERCACHE_SNAPSHOT_DIR", &folder.path(""))]);
    nodes.fill(CAPACITY);
    let hot = keys("hot", 100);
    nodes.make_hot(&hot);
    nodes.cluster.stop(0);
    nodes.cluster.launch(0);
    nodes.cluster.settle();
    nodes.fill(2 * CAPACITY);
    assert_eq!(nodes.hits(0, &hot), hot.len());
}

#[test]
fn locks_of_every_protocol_have_one_holder_beside_long_lived_keys() {
    const DAY: u32 = 86_400;
    let mut nodes = Nodes::full(3, &[]);
    nodes.write(
        0,
        Protocol::Redis,
        &keys("idempotency", 500),
        Request::Add("1", DAY),
    );
    let locks = keys("lock", 60);
    let take = |nodes: &Nodes, node| -> usize {
        let shares = Protocol::ALL.into_iter().zip(locks.chunks(20));
        shares
            .map(|(protocol, locks)| nodes.write(node, protocol, locks, Request::Add("mine", 600)))
            .sum()
    };
    assert_eq!(take(&nodes, 0), locks.len());
    nodes.fill(2 * CAPACITY);
    assert_eq!(take(&nodes, 1), 0);
}

#[test]
fn a_lock_stays_protected_when_it_gets_its_expiry_later_or_is_extended() {
    let node = Node::start(&[("HYPERCACHE_CAPACITY", "200")]);
    let mut client = node.connect();
    let absent = "If-None-Match: *\r\n";
    // These use up the room for locks without an expiry.
    for key in 0..20 {
        client.request("PUT", &format!("/v1/cache/fill{key}"), absent, b"");
    }
    client.request("PUT", "/v1/cache/later", absent, b"mine");
    client.request("PATCH", "/v1/cache/later?ttl=30s", "", b"");
    let taken = client.request("PUT", "/v1/cache/extended?ttl=30s", absent, b"mine");
    let unchanged = format!("If-Match: {}\r\n", taken.header("ETag").unwrap());
    client.request("PUT", "/v1/cache/extended?ttl=50s", &unchanged, b"mine");
    for key in 0..1_000 {
        client.put(&format!("/v1/cache/{key}"), b"");
    }
    for lock in ["later", "extended"] {
        assert_eq!(
            client.get(&format!("/v1/cache/{lock}")).status,
            200,
            "{lock}"
        );
    }
}

#[test]
fn longer_locks_that_lose_their_protection_in_a_full_cache_are_counted() {
    let nodes = Nodes::start(3, &[]);
    let take = |name| {
        let locks = keys(name, CAPACITY * 3 / 4);
        let taken = nodes.write(0, Protocol::Memcached, &locks, Request::Add("mine", 600));
        assert_eq!(taken, locks.len());
    };
    let metric = |name| nodes.cluster.node(0).metric(name);
    take("first");
    until("a tenth is kept", || {
        metric("kept_items") == CAPACITY as u64 / 10
    });
    assert_eq!(metric("unkept_items_total"), 0);
    take("second");
    until("some are counted", || metric("unkept_items_total") > 0);
}

#[test]
fn a_new_long_lock_outlasts_the_fills_of_every_protocol() {
    let mut nodes = Nodes::start(3, &[]);
    let fills = keys("fill", 3 * CAPACITY / 4);
    for (protocol, fills) in Protocol::ALL.into_iter().zip(fills.chunks(CAPACITY / 4)) {
        nodes.write(0, protocol, fills, Request::Add("value", 86_400));
    }
    let locks = keys("lock", 40);
    let take = |nodes: &Nodes| nodes.write(1, Protocol::Redis, &locks, Request::Add("mine", 1_800));
    assert_eq!(take(&nodes), locks.len());
    nodes.fill(2 * CAPACITY);
    assert_eq!(take(&nodes), 0);
    assert!(nodes.hits(2, &fills) < CAPACITY / 20);
}

#[test]
fn a_counter_with_a_ttl_outlasts_a_turnover() {
    for count in [1, 3] {
        let mut nodes = Nodes::full(count, &[]);
        let mut client = nodes.redis(0);
        assert_eq!(client.transaction(&["INCR a", "EXPIRE a 60"]), "[1 1]");
        let requests = [
            "INCR b",
            "EXPIRE b 3600",
            "INCR c",
            "EXPIRE c 60",
            "PERSIST c",
        ];
        assert_eq!(requests.map(|it| client.ask(it)), ["1"; 5]);
        nodes.fill(4 * CAPACITY);
        assert_eq!(["INCR a", "INCR b"].map(|it| client.ask(it)), ["2"; 2]);
        let kept = || nodes.cluster.node(0).metric("kept_items");
        until("only those with a TTL are kept", || kept() == 2);
    }
}

#[test]
fn an_item_that_asks_to_be_kept_stays_or_is_refused() {
    // The first fill the share of the items, and the others that of the bytes.
    for (count, bytes) in [(CAPACITY / 4, 10), (12, 300_000)] {
        let mut nodes = Nodes::start(3, &[("HYPERCACHE_MEMORY_LIMIT", "16MiB")]);
        let mut client = nodes.cluster.connect(0);
        let mut stored = keys("setting", count);
        stored.retain(|key| {
            let answer = client.put(&format!("/v1/cache/{key}?keep=true"), &vec![b'v'; bytes]);
            assert!([200, 503].contains(&answer.status), "{answer:?}");
            answer.status == 200
        });
        assert!((1..count).contains(&stored.len()), "{}", stored.len());
        let kept = || nodes.cluster.node(1).metric("kept_items");
        until("all are kept", || kept() == stored.len() as u64);
        nodes.fill(2 * CAPACITY);
        assert_eq!(nodes.hits(1, &stored), stored.len());
    }
}

#[test]
fn a_brief_lock_beside_many_longer_ones_is_not_granted_twice() {
    let mut nodes = Nodes::full(3, &[]);
    nodes.write(
        0,
        Protocol::Redis,
        &keys("limit", CAPACITY),
        Request::Add("1", 600),
    );
    let locks = keys("lock", 100);
    let take = |nodes: &Nodes| nodes.write(1, Protocol::Redis, &locks, Request::Add("mine", 60));
    assert_eq!(take(&nodes), locks.len());
    nodes.fill(2 * CAPACITY);
    assert_eq!(take(&nodes), 0);
}

#[test]
fn brief_locks_without_room_are_refused() {
    let nodes = Nodes::start(3, &[]);
    nodes.ask(
        0,
        Protocol::Redis,
        &keys("lock", CAPACITY * 3 / 4),
        Request::Add("mine", 30),
    );
    let one_more = keys("another", 1);
    for protocol in Protocol::ALL {
        let replies = nodes.ask(1, protocol, &one_more, Request::Add("mine", 30));
        let names_cause = |error: &String| error.contains("no room to protect this lock");
        assert!(
            matches!(&replies[0], Reply::Error(error) if names_cause(error)),
            "{replies:?}"
        );
    }
    assert_eq!(nodes.hits(1, &one_more), 0);
    // A value that fills the cache for good is no lock.
    assert_eq!(
        nodes.write(1, Protocol::Memcached, &one_more, Request::Add("value", 0)),
        1
    );
}
