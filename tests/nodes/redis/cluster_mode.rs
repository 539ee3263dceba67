//! The cluster ports: the slot map, redirects, and Sentinel. tests/clients/cluster has real clients.

use std::collections::{BTreeMap, BTreeSet};

use hypercache::slot::{SLOT_COUNT, slot_of};

use super::client::{Client, LISTENS};
use crate::support::cluster::{Cluster, short_timers, until};
use crate::support::eventually;
use crate::support::files::Folder;
use crate::support::node::{Node, command};

const SLOTS: (&str, &str) = ("HYPERCACHE_PLACEMENT", "slots");
const SEED: (&str, &str) = ("HYPERCACHE_REDIS_CLUSTER_ADDR", "127.0.0.1:0");
const SPARE_PORTS: &str = "HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS";
const SHORT_GRACE: (&str, &str) = ("HYPERCACHE_DEAD_GRACE", "2s");
const TWO_CORES: (&str, &str) = ("HYPERCACHE_CORES", "2");

fn seed(node: &Node) -> Client {
    Client::at(node.address("redis_cluster"))
}

/// Each node has the cluster port 17000 at its own address.
pub fn launch(cluster: &mut Cluster, node: usize, env: &[(&str, &str)]) {
    let seed = cluster.address(node, 17000);
    cluster.launch_with(node, &[&[(SEED.0, &*seed)], env].concat());
}

pub fn start(count: usize, env: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::prepare(count, &[&[SLOTS, TWO_CORES, LISTENS], env].concat());
    (0..count).for_each(|node| launch(&mut cluster, node, &[]));
    cluster.settle();
    // A node is ready before it reports its data. Until one does, the map names all owners for want of a better one.
    // It then names only those that have reported, so that first map is no sign that the cluster has its last.
    for node in 0..count {
        let mut management = cluster.connect_management(node);
        eventually(
            || management.get("/cluster/rebalance").json()["copyingMembers"].take(),
            |copying| copying.as_array().unwrap().is_empty(),
        );
    }
    cluster
}

/// The address of each range's shard, by the range's last slot.
#[derive(Debug, PartialEq)]
pub struct Map(BTreeMap<u16, String>);

impl Map {
    fn of(node: &Node) -> Self {
        Self::at(node.address("redis_cluster"))
    }

    fn at(address: &str) -> Self {
        let mut client = Client::at(address);
        assert_eq!(client.ask("CLIENT SETINFO LIB-NAME tests"), "OK");
        Self::read(client)
    }

    /// The client must have given a library's name, or the map would have replicas.
    pub fn read(mut client: Client) -> Self {
        let reply = client.ask("CLUSTER SLOTS").replace(['[', ']'], "");
        let words = Vec::from_iter(reply.split(' '));
        let (mut ranges, mut next) = (BTreeMap::new(), 0);
        for [first, last, host, port, id] in words.as_chunks().0 {
            assert_eq!((first.parse(), id.len()), (Ok(next), 40));
            next = last.parse::<u16>().unwrap() + 1;
            ranges.insert(next - 1, format!("{host}:{port}"));
        }
        assert_eq!(next, SLOT_COUNT);
        Self(ranges)
    }

    /// Waits until a node announces so many shards.
    pub fn with_shards(node: &Node, count: usize) -> Self {
        eventually(|| Self::of(node), |map| map.shards().len() == count)
    }

    /// Waits until each of its shards has this map too.
    pub fn await_spread(&self) {
        for shard in self.shards() {
            eventually(|| Self::at(shard), |map| map == self);
        }
    }

    pub fn shards(&self) -> BTreeSet<&str> {
        self.0.values().map(|shard| &**shard).collect()
    }

    pub fn shard_of(&self, key: &str) -> &str {
        self.0.range(slot_of(key.as_bytes())..).next().unwrap().1
    }

    pub fn keys_at<'a>(&'a self, shard: &'a str) -> impl Iterator<Item = String> {
        let keys = (0..).map(|number| format!("key{number}"));
        keys.filter(move |key| self.shard_of(key) == shard)
    }

    /// Sends each request to the shard of its key, and expects that reply. It goes in a pipeline, so
    /// that no change of the map on a busy machine redirects it.
    pub fn expect(&self, keys: usize, request: impl Fn(&str) -> String, reply: &str) {
        let shards = self.shards().into_iter();
        let mut clients = BTreeMap::from_iter(shards.map(|it| (it, Client::at(it))));
        for key in (0..keys).map(|number| format!("key{number}")) {
            let client = clients.get_mut(self.shard_of(&key)).unwrap();
            assert_eq!(client.ask(&format!("{}\r\nPING", request(&key))), reply);
            assert_eq!(client.reply(), "PONG");
        }
    }
}

fn routed(cluster: &Cluster, route: &str) -> u64 {
    let name = format!("redis_cluster_requests_total{{route=\"{route}\"}}");
    let nodes = cluster.running();
    nodes.map(|node| cluster.node(node).metric(&name)).sum()
}

/// Repeats a request that is served meanwhile until it is redirected, and returns the redirect.
fn until_moved(client: &mut Client, request: &str) -> String {
    eventually(|| client.ask(request), |reply| reply.starts_with('-'))
}

#[test]
fn the_map_leads_to_the_core_of_the_primary() {
    let cluster = start(5, &[]);
    let map = Map::with_shards(cluster.node(0), 10);
    assert!(map.0.len() <= 2 * 128);
    (1..5).for_each(|node| assert_eq!(Map::with_shards(cluster.node(node), 10), map));
    for key in ["key1", "key2", "key3"] {
        let primary = cluster.address(cluster.owners(key)[0], 1700);
        assert!(map.shard_of(key).starts_with(&primary));
    }
    map.expect(100, |key| format!("SET {key} v"), "OK");
    assert_eq!(routed(&cluster, "direct"), 100);
    assert_eq!(cluster.connect(3).get("/v1/cache/key7").text(), "v");
    assert_eq!(Client::of(cluster.node(2)).ask("GET key8"), "v");
}

#[test]
fn keys_of_several_slots_are_served_together() {
    let cluster = start(3, &[]);
    let mut client = seed(cluster.node(0));
    client.send("MSET a 1 b 2 c 3\r\nMGET a b c\r\n");
    assert_eq!([client.reply(), client.reply()], ["OK", "[1 2 3]"]);
    assert_eq!(client.transaction(&["INCR a", "INCR b"]), "[2 3]");
}

#[test]
fn a_stale_client_is_served_and_then_redirected() {
    let cluster = start(1, &[]);
    let map = Map::with_shards(cluster.node(0), 2);
    let (wrong, right) = (cluster.address(0, 17001), cluster.address(0, 17002));
    let mut keys = map.keys_at(&right);
    let (key, other) = (keys.next().unwrap(), keys.next().unwrap());
    let mut client = Client::at(&wrong);
    assert_eq!(client.ask(&format!("SET {key} 1")), "OK");
    let moved = format!("-MOVED {} {right}", slot_of(key.as_bytes()));
    assert_eq!(until_moved(&mut client, &format!("GET {key}")), moved);

    // A write that was served would overtake the request that is on its way to the other shard.
    client.send(format!("SET {key} 2\r\nSET {other} 2\r\n"));
    assert_eq!([client.reply(), client.reply()], [&*moved, "OK"]);
    let requests = [format!("INCR {other}"), format!("INCR {key}")];
    assert_eq!(client.transaction(&requests), "[3 2]");
    assert_eq!(routed(&cluster, "moved"), 2);
}

#[test]
fn a_frozen_node_leaves_the_map_and_returns() {
    let cluster = start(3, &short_timers(&[]));
    let whole = Map::with_shards(cluster.node(0), 6);
    whole.expect(50, |key| format!("SET {key} v"), "OK");
    cluster.node(2).signal(libc::SIGSTOP);
    let map = Map::with_shards(cluster.node(0), 4);
    map.expect(50, |key| format!("GET {key}"), "v");
    let nodes = seed(cluster.node(0)).ask("CLUSTER NODES");
    let frozen = format!("{}@17001 slave,fail ", cluster.address(2, 17001));
    assert!(nodes.contains(&frozen), "{nodes}");
    assert_eq!(nodes.matches("myself").count(), 1);
    cluster.node(2).signal(libc::SIGCONT);
    assert_eq!(Map::with_shards(cluster.node(0), 6), whole);
}

/// Drains the first of three nodes. Its client must be redirected, and count on elsewhere.
fn follow_drain(cluster: &mut Cluster, map: &Map) -> Node {
    let shard = cluster.address(0, 17001);
    let key = map.keys_at(&shard).next().unwrap();
    let mut client = Client::at(&shard);
    assert_eq!(client.ask(&format!("INCR {key}")), "1");
    let node = cluster.take(0);
    node.signal(libc::SIGTERM);
    let (mut last, mut reply) = (1, String::new());
    until("the client is redirected", || {
        reply = client.ask(&format!("INCR {key}"));
        reply.parse().map(|count| last = count).is_err()
    });
    let next = reply.rsplit(' ').next().unwrap();
    assert!(map.shards().contains(next) && next != shard, "{reply}");
    let count = Client::at(next).ask(&format!("INCR {key}"));
    assert_eq!(count, (last + 1).to_string());
    node
}

#[test]
fn a_draining_node_redirects_before_it_leaves() {
    let mut cluster = start(3, &[("HYPERCACHE_HEARTBEAT", "1s")]);
    let map = Map::with_shards(cluster.node(0), 6);
    assert!(follow_drain(&mut cluster, &map).wait().success());
}

#[test]
fn a_draining_node_redirects_during_a_rebalance() {
    let env = [SLOTS, TWO_CORES, LISTENS, ("HYPERCACHE_HEARTBEAT", "1s")];
    let mut cluster = Cluster::prepare(4, &env);
    let seeds = cluster.seeds();
    let founders = ("HYPERCACHE_SEEDS", seeds.rsplit_once(',').unwrap().0);
    (0..3).for_each(|node| launch(&mut cluster, node, &[founders]));
    cluster.settle();
    let map = Map::with_shards(cluster.node(0), 6);
    let value = "v".repeat(2_000);
    map.expect(600, |key| format!("SET {{{key}}}large {value}"), "OK");
    // At this rate the newcomer copies for a quarter of an hour.
    let slowly = ("HYPERCACHE_TRANSFER_RATE", "1KiB");
    launch(&mut cluster, 3, &[founders, slowly]);
    let is_rebalancing = |cluster: &Cluster, node| {
        let mut management = cluster.connect_management(node);
        management.get("/cluster/rebalance").json()["stage"] == "joint"
    };
    until("the rebalance begins", || {
        (0..3).all(|node| is_rebalancing(&cluster, node))
    });
    follow_drain(&mut cluster, &map);
    assert!(is_rebalancing(&cluster, 1));
}

#[test]
fn the_shards_count_each_key_once() {
    for (shards_max, count) in [("40", 6), ("3", 3)] {
        let cluster = start(3, &[("HYPERCACHE_REDIS_CLUSTER_SHARDS", shards_max)]);
        let map = Map::with_shards(cluster.node(0), count);
        map.expect(100, |key| format!("SET {key} v"), "OK");
        let keys = Vec::from_iter((0..100).map(|number| format!("key{number}")));
        let mut libraries = (0..).map(|number| format!("new{number}"));
        for shard in map.shards() {
            let own = keys.iter().filter(|key| map.shard_of(key) == shard);
            let own = BTreeSet::from_iter(own.map(|key| &**key));
            // On a busy machine a node can leave the map, so each attempt is another client.
            until("the shard lists its own keys", || {
                let name = libraries.next().unwrap();
                let mut client = Client::at(shard);
                client.ask(&format!("CLIENT SETINFO LIB-NAME {name}"));
                client.ask("CLUSTER SLOTS");
                let listed = client.ask("KEYS *").replace(['[', ']'], "");
                BTreeSet::from_iter(listed.split(' ')) == own
                    && client.ask("DBSIZE") == own.len().to_string()
                    && own.contains(&*client.ask("RANDOMKEY"))
            });
        }
        assert_eq!(Client::of(cluster.node(1)).ask("DBSIZE"), "100");
    }
}

#[test]
fn a_listing_by_a_stale_map_misses_no_key() {
    let scan = |client: &mut Client| {
        let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
        loop {
            let reply = client.ask(&format!("SCAN {cursor} COUNT 1000"));
            let mut words = reply.split(['[', ']', ' ']).filter(|it| !it.is_empty());
            cursor = words.next().unwrap().to_owned();
            keys.extend(words.map(str::to_owned));
            if cursor == "0" {
                return keys;
            }
        }
    };
    let mut cluster = start(3, &short_timers(&[]));
    let whole = Map::with_shards(cluster.node(0), 6);
    whole.expect(100, |key| format!("SET {key} v"), "OK");
    cluster.node(2).signal(libc::SIGSTOP);
    let stale = Map::with_shards(cluster.node(0), 4);
    Map::with_shards(cluster.node(1), 4);
    cluster.node(2).signal(libc::SIGCONT);
    for restarts in [false, true] {
        if restarts {
            cluster.stop(0);
            launch(&mut cluster, 0, &[]);
            cluster.settle();
        }
        until("the shards count each key once", || {
            let count = |it| Client::at(it).ask("DBSIZE").parse::<usize>().unwrap();
            whole.shards().into_iter().map(count).sum::<usize>() == 100
        });
        let mut clients = Vec::from_iter(stale.shards().into_iter().map(Client::at));
        assert_eq!(
            BTreeSet::from_iter(clients.iter_mut().flat_map(scan)).len(),
            100
        );
        let listed = String::from_iter(
            clients
                .iter_mut()
                .map(|it| it.ask("KEYS *").replace(['[', ']'], " ")),
        );
        assert_eq!(BTreeSet::from_iter(listed.split_whitespace()).len(), 100);
    }
}

#[test]
fn a_large_cluster_has_one_shard_per_node() {
    let cluster = start(3, &[("HYPERCACHE_REDIS_CLUSTER_SHARDS", "5")]);
    let map = Map::with_shards(cluster.node(1), 3);
    assert_eq!(Vec::from_iter(map.shards()), cluster.addresses(17000));
    assert!(map.0.len() <= 128);
}

#[test]
fn the_local_map_stays_in_its_zone() {
    let local = ("HYPERCACHE_REDIS_CLUSTER_LOCAL_ZONE", "true");
    let mut cluster = Cluster::prepare(5, &short_timers(&[SLOTS, local]));
    for (node, zone) in ["a", "a", "b", "b", "c"].into_iter().enumerate() {
        launch(&mut cluster, node, &[("HYPERCACHE_ZONE", zone)]);
    }
    cluster.settle();
    until("the roster has zones", || {
        (0..5).all(|node| {
            let partitions = cluster
                .connect_management(node)
                .get("/cluster/partitions")
                .json();
            // The only node of zone c then owns everything.
            let owned = partitions["owned"].as_array().unwrap();
            let mut copies = owned
                .iter()
                .map(|it| it["primary"].as_u64().unwrap() + it["replica"].as_u64().unwrap());
            copies.any(|count| partitions["count"] == count)
                && cluster.metric(node, "RosterChanging") == 0
        })
    });
    let near = [0, 1].map(|node| cluster.address(node, 17001));
    let map = Map::with_shards(cluster.node(0), 2);
    assert_eq!(Vec::from_iter(map.shards()), near);
    map.expect(100, |key| format!("GET {key}"), "nil");
    assert_eq!(routed(&cluster, "direct"), 100);
    assert_eq!(Client::at(&near[0]).ask("CLUSTER NODES").lines().count(), 2);

    cluster.kill(1);
    let map = Map::with_shards(cluster.node(0), 1);
    assert_eq!(Vec::from_iter(map.shards()), near[..1]);
}

#[test]
fn a_spare_port_that_cannot_open_stops_the_start() {
    let cluster = Cluster::prepare(1, &[]);
    let _taken = std::net::TcpListener::bind(cluster.address(0, 17003)).unwrap();
    for (port, reason) in [
        (17000, "cannot listen there"),
        (65533, "only 0 ports follow"),
    ] {
        let seed = cluster.address(0, port);
        let env = [SLOTS, TWO_CORES, (SEED.0, &*seed), (SPARE_PORTS, "1")];
        let said = Node::try_spawn(command(&env)).err().unwrap();
        assert!(
            said.contains(SPARE_PORTS) && said.contains(reason),
            "{said}"
        );
    }
}

#[test]
fn http_clients_learn_the_placement() {
    let health = Node::start(&[SLOTS]).connect().get("/healthz");
    assert_eq!(health.header("X-Cache-Placement"), Some("slots"));
}

#[test]
fn the_three_forms_of_the_map_agree() {
    let node = Node::start(&[SLOTS, SEED]);
    let map = Map::with_shards(&node, 2);
    let (shard, slots) = (&map.0[&63], "[0 63 128 191 ");
    let mut client = Client::at(shard);
    let id = client.ask("CLUSTER MYID");
    let port = shard.rsplit(':').next().unwrap();
    let shards = client.ask("CLUSTER SHARDS");
    assert!(shards.starts_with(&format!("[[slots {slots}")), "{shards}");
    assert!(shards.contains(&format!("16319] nodes [[id {id} port {port} ip 127.0.0.1 ")));
    let line = format!("{id} {shard}@{port} myself,master - 0 0 1 connected 0-63 128-191 ");
    assert!(client.ask("CLUSTER NODES").starts_with(&line));
    assert!(
        client
            .ask("CLUSTER INFO")
            .starts_with("cluster_state:ok\r\n")
    );
    assert_eq!(client.ask("CLUSTER KEYSLOT a{foo}"), "12182");
    assert!(
        client
            .ask("CLUSTER MEET a 1")
            .starts_with("-ERR CLUSTER supports")
    );
}

#[test]
fn only_cluster_ports_announce_cluster_mode() {
    let node = Node::start(&[SLOTS, SEED, LISTENS]);
    let (mut plain, mut client) = (Client::of(&node), seed(&node));
    assert_eq!(client.ask("RESET"), "RESET");
    assert!(client.ask("HELLO").contains("mode cluster"));
    assert!(client.ask("INFO").contains("cluster_enabled:1"));
    assert!(plain.ask("HELLO").contains("mode standalone"));
    assert!(plain.ask("INFO").contains("cluster_enabled:0"));
    let refusal = plain.ask("CLUSTER SLOTS");
    assert!(
        refusal.contains("HYPERCACHE_REDIS_CLUSTER_ADDR"),
        "{refusal}"
    );
}

#[test]
fn command_tells_where_keys_are() {
    let node = Node::start(&[SEED]);
    let mut client = seed(&node);
    for (request, reply) in [
        (
            "INFO publish",
            "[[publish 3 [write pubsub] 0 0 0 [] [] [] []]]",
        ),
        (
            "INFO zdiff",
            "[[zdiff -3 [readonly movablekeys] 0 0 0 [] [] [] []]]",
        ),
        (
            "INFO spublish",
            "[[spublish 3 [write pubsub] 1 1 1 [] [] [] []]]",
        ),
        ("GETKEYS EVAL script 2 a b c", "[a b]"),
        ("GETKEYS ZUNIONSTORE a 2 b c WEIGHTS 1 2", "[a b c]"),
        ("GETKEYS MSET a 1 b 2", "[a b]"),
        ("GETKEYS DBSIZE", "-ERR The command has no key arguments"),
        ("GETKEYS nonsense a", "-ERR Invalid command specified"),
    ] {
        assert_eq!(client.ask(&format!("COMMAND {request}")), reply);
    }
}

#[test]
fn without_slots_there_is_one_shard() {
    let host = ("HYPERCACHE_REDIS_ADVERTISE_HOST", "cache.example");
    let node = Node::start(&[SEED, host]);
    let port = node.address("redis_cluster");
    let shard = port.replace("127.0.0.1", host.1);
    assert_eq!(Map::of(&node), Map([(SLOT_COUNT - 1, shard)].into()));
    assert_eq!(seed(&node).ask("SET a 1"), "OK");
}

#[test]
fn sentinel_names_the_plain_port() {
    let node = Node::start(&[LISTENS]);
    let address = node.address("redis");
    let (host, port) = address.split_once(':').unwrap();
    let mut client = Client::of(&node);
    let named = client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME any");
    assert_eq!(named, format!("[{host} {port}]"));
    let listed = format!("[[name mymaster ip {host} port {port} ");
    assert!(client.ask("SENTINEL MASTERS").starts_with(&listed));
    assert!(client.ask("SENTINEL MASTER any").starts_with("[name any "));
    assert_eq!(client.ask("SENTINEL SENTINELS any"), "[]");
    assert!(client.ask("SENTINEL FAILOVER any").starts_with("-ERR"));
}

#[test]
fn a_node_of_the_other_placement_stays_out() {
    let mut cluster = Cluster::start(3, &short_timers(&[("HYPERCACHE_JOIN_TIMEOUT", "1s")]));
    assert_eq!(cluster.connect(0).put("/v1/cache/k", b"v").status, 200);
    cluster.kill(2);
    cluster.launch_with(2, &[SLOTS]);
    let stray = cluster.node(2);
    assert!(stray.has_logged_soon("waiting for incompatible peers"));
    assert!(stray.has_logged("HYPERCACHE_PLACEMENT"));
    let health = stray.connect_management().get("/health");
    assert_eq!((health.status, &*health.text()), (503, "incompatible peer"));
    assert_eq!(cluster.connect(1).get("/v1/cache/k").text(), "v");
}

#[test]
fn a_snapshot_of_the_other_placement_stops_the_start() {
    for (written, other) in [("slots", "hash"), ("hash", "slots")] {
        let folder = Folder::new();
        let dir = folder.path("");
        let env = |placement| [(SLOTS.0, placement), ("HYPERCACHE_SNAPSHOT_DIR", &*dir)];
        let mut node = Node::start(&env(written));
        assert_eq!(node.connect().put("/v1/cache/k", b"v").status, 200);
        node.stop();
        let refusal = Node::try_spawn(command(&env(other))).err().unwrap();
        let way_out = format!("start with HYPERCACHE_PLACEMENT={written}");
        assert!(refusal.contains(&way_out), "{refusal}");
        let node = Node::start(&[&env(written)[..], &[("HYPERCACHE_CORES", "3")]].concat());
        assert_eq!(node.connect().get("/v1/cache/k").text(), "v");
    }
}

#[test]
fn the_ports_of_the_cores_must_exist() {
    let last = (SEED.0, "127.0.0.1:65534");
    let refusal = Node::try_spawn(command(&[SLOTS, last])).err().unwrap();
    assert!(refusal.contains("one for each core"), "{refusal}");
}

#[test]
fn the_state_is_fail_without_a_majority() {
    let mut cluster = start(3, &short_timers(&[]));
    let mut client = seed(cluster.node(0));
    (1..3).for_each(|node| cluster.kill(node));
    until("it says so", || {
        client.ask("CLUSTER INFO").starts_with("cluster_state:fail")
    });
}

#[test]
fn the_shards_of_a_steady_map_list_each_key_once() {
    let node = Node::start(&[SLOTS, SEED]);
    let map = Map::with_shards(&node, 2);
    map.expect(100, |key| format!("SET {key} v"), "OK");
    let count = |shard| Client::at(shard).ask("KEYS *").split(' ').count();
    assert_eq!(map.shards().into_iter().map(count).sum::<usize>(), 100);
}

#[test]
fn a_draining_node_redirects_pipelines() {
    let cluster = start(3, &[("HYPERCACHE_HEARTBEAT", "1s")]);
    let map = Map::with_shards(cluster.node(0), 6);
    let shard = cluster.address(0, 17001);
    let pipeline = format!("GET {}\r\nPING", map.keys_at(&shard).next().unwrap());
    let mut client = Client::at(&shard);
    let mut ask = || [client.ask(&pipeline), client.reply()];
    assert_eq!(ask(), ["nil", "PONG"]);
    cluster.node(0).signal(libc::SIGTERM);
    assert!(eventually(ask, |it| it[0] != "nil")[0].starts_with("-MOVED"));
}

#[test]
fn a_sharded_subscription_ends_with_its_slot_only_if_its_library_subscribes_again() {
    let cluster = start(3, &short_timers(&[]));
    let home = cluster.address(2, 17001);
    let channel = Map::with_shards(cluster.node(0), 6)
        .keys_at(&home)
        .next()
        .unwrap();
    cluster.node(2).signal(libc::SIGSTOP);
    let [map, _] = [0, 1].map(|node| Map::with_shards(cluster.node(node), 4));
    let [mut ended, mut kept @ ..] = ["node-redis", "valkey-py", "new", ""].map(|library| {
        let mut client = Client::at(map.shard_of(&channel));
        if !library.is_empty() {
            client.ask(&format!("CLIENT SETINFO LIB-NAME {library}"));
        }
        client.ask(&format!("SSUBSCRIBE {channel}"));
        client
    });
    cluster.node(2).signal(libc::SIGCONT);
    assert_eq!(ended.reply(), format!("[sunsubscribe {channel} 0]"));
    ended.ask(&format!("SPUBLISH {channel} hello"));
    for client in &mut kept {
        assert_eq!(client.reply(), format!("[smessage {channel} hello]"));
    }
    assert_eq!(ended.ask("PING"), "PONG");
}

#[test]
fn subscribers_add_up_over_shards() {
    let node = Node::start(&[SLOTS, SEED]);
    let map = Map::with_shards(&node, 2);
    let mut subscriber = seed(&node);
    for (subscribe, count) in [("SUBSCRIBE", "NUMSUB"), ("SSUBSCRIBE", "SHARDNUMSUB")] {
        subscriber.ask(&format!("{subscribe} room"));
        let request = format!("PUBSUB {count} room");
        let replies = BTreeSet::from_iter(
            map.shards()
                .into_iter()
                .map(|it| Client::at(it).ask(&request)),
        );
        assert_eq!(Vec::from_iter(replies), ["[room 0]", "[room 1]"]);
        assert_eq!(seed(&node).ask(&request), "[room 1]");
    }
}

#[test]
fn keys_are_found_by_slot() {
    let folder = Folder::new();
    let policy = folder.file("policy.yaml", "tokens: [{id: a, token: all, scopes: [read, write]}, {id: b, token: some, scopes: ['read:1']}]");
    let node = Node::start(&[SLOTS, SEED, ("HYPERCACHE_AUTH_CONFIG", &policy)]);
    let mut client = seed(&node);
    client.ask("AUTH all");
    let neighbour = (0..)
        .map(|it| format!("k{it}"))
        .find(|it| slot_of(it.as_bytes()) == 12183)
        .unwrap();
    assert_eq!(
        client.ask(&format!("MSET {{foo}}a 1 {{foo}}b 1 {neighbour} 1")),
        "OK"
    );
    assert_eq!(client.ask("CLUSTER COUNTKEYSINSLOT 12182"), "2");
    assert_eq!(client.ask("CLUSTER GETKEYSINSLOT 12182 1"), "[{foo}a]");
    assert_eq!(client.ask("SCAN 0 MATCH {foo}*"), "[0 [{foo}a {foo}b]]");
    assert!(
        client
            .ask("CLUSTER COUNTKEYSINSLOT 16384")
            .starts_with("-ERR Invalid slot")
    );
    assert_eq!(client.ask("AUTH some"), "OK");
    assert!(
        client
            .ask("CLUSTER GETKEYSINSLOT 12182 1")
            .starts_with("-NOPERM")
    );
}

#[test]
fn sentinels_agree_and_announce_a_switch() {
    let mut cluster = Cluster::start(3, &[LISTENS]);
    let mut sentinels = [0, 1, 2].map(|node| Client::of(cluster.node(node)));
    let addresses = [0, 1, 2].map(|node| cluster.node(node).address("redis").replace(':', " "));
    let primary = |sentinel: &mut Client| {
        until("it knows the others", || {
            sentinel
                .ask("SENTINEL SENTINELS cache")
                .matches("sentinel")
                .count()
                == 2
        });
        let named = sentinel.ask("SENTINEL GET-MASTER-ADDR-BY-NAME cache");
        addresses
            .iter()
            .position(|it| named == format!("[{it}]"))
            .unwrap()
    };
    let [old, others @ ..] = sentinels.each_mut().map(primary);
    assert_eq!(others, [old; 2]);
    let listener = &mut sentinels[(old + 1) % 3];
    listener.ask("SUBSCRIBE +switch-master");
    cluster.stop(old);
    let new = Client::of(cluster.node((old + 2) % 3)).ask("SENTINEL GET-MASTER-ADDR-BY-NAME cache");
    assert_eq!(
        listener.reply(),
        format!(
            "[message +switch-master cache {} {}",
            addresses[old],
            &new[1..]
        )
    );
}

#[test]
fn a_cluster_client_waits_for_a_starting_node_to_join() {
    let mut cluster = Cluster::prepare(2, &[SLOTS, SEED]);
    cluster.launch(0);
    let mut client = seed(cluster.node(0));
    client.send("PING\r\n");
    cluster.launch(1);
    assert_eq!(client.reply(), "PONG");
}

#[test]
fn a_node_that_has_not_joined_is_no_primary() {
    let mut cluster = Cluster::prepare(3, &[LISTENS]);
    cluster.launch(0);
    for request in ["PING", "SENTINEL GET-MASTER-ADDR-BY-NAME cache"] {
        assert!(
            Client::of(cluster.node(0))
                .ask(request)
                .starts_with("-LOADING")
        );
    }
}

#[test]
fn replicas_are_announced_to_libraries_that_need_them() {
    let node = Node::start(&[SLOTS, SEED]);
    let mut client = seed(&node);
    let replica = node.address("redis_cluster").replace(':', " ");
    assert!(client.ask("CLUSTER SLOTS").contains(&replica));
    let own = format!(
        "{} {}@",
        client.ask("CLUSTER MYID"),
        node.address("redis_cluster")
    );
    let nodes = client.ask("CLUSTER NODES");
    let replicas = Vec::from_iter(nodes.lines().filter(|it| it.contains("slave")));
    assert!(
        matches!(replicas[..], [it] if it.starts_with(&own) && it.contains("myself")),
        "{nodes}"
    );
    client.ask("CLIENT SETINFO LIB-NAME new");
    assert!(!client.ask("CLUSTER SLOTS").contains(&replica));
    assert!(!client.ask("CLUSTER NODES").contains("slave"));
    client.ask("CLIENT SETINFO LIB-NAME Lettuce");
    let id = client.ask("CLUSTER MYID");
    let line = client
        .ask(&format!("CLUSTER REPLICAS {id}"))
        .replace(['[', ']'], "");
    assert!(line.contains(&format!(" slave {id} ")), "{line}");
    assert!(client.ask("CLUSTER NODES").contains(&line));
}

/// Stops the third node. Redisson must find its shards at these ports of the others.
/// With [`SHORT_GRACE`], it looks once the node is no member.
fn expect_failover(nodes: usize, env: &[(&str, &str)], standbys: &[(usize, u16)]) {
    let cluster = start(nodes, &[&[("HYPERCACHE_HEARTBEAT", "1s")], env].concat());
    let (shards, value) = (nodes * standbys.len(), "v".repeat(4_000));
    Map::with_shards(cluster.node(0), shards).expect(100, |key| format!("SET {key} {value}"), "OK");
    let ask = |address: &str, request| {
        let mut client = Client::at(address);
        assert_eq!(client.ask("PING"), "PONG");
        client.ask(request)
    };
    let primaries = || {
        let nodes = ask(&cluster.address(0, 17000), "CLUSTER NODES");
        let lines = nodes
            .lines()
            .filter_map(|line| line.split_once(" connected "));
        BTreeMap::from_iter(lines.map(|(head, slots)| {
            (
                head.split([' ', '@']).nth(1).unwrap().to_owned(),
                slots.to_owned(),
            )
        }))
    };
    let before = primaries();
    assert_eq!(before.len(), shards);
    cluster.node(2).signal(libc::SIGTERM);
    until("it has left", || {
        (0..nodes).filter(|&node| node != 2).all(|node| {
            let nodes = ask(&cluster.address(node, 17000), "CLUSTER NODES");
            let is_its = |line: &&str| {
                [17000, 17001]
                    .iter()
                    .any(|&port| line.contains(&cluster.address(2, port)))
            };
            nodes
                .lines()
                .filter(is_its)
                .all(|line| line.contains("fail") && !env.contains(&SHORT_GRACE))
        })
    });
    let after = primaries();
    let changed = after
        .iter()
        .filter(|&(address, slots)| before.get(address) != Some(slots));
    assert_eq!(
        Vec::from_iter(changed.map(|it| it.0.clone())),
        Vec::from_iter(
            standbys
                .iter()
                .map(|&(node, port)| cluster.address(node, port))
        )
    );
    assert_eq!(
        BTreeSet::from_iter(before.values()),
        BTreeSet::from_iter(after.values())
    );
    let counts = after
        .keys()
        .map(|it| ask(it, "DBSIZE").parse::<usize>().unwrap());
    assert_eq!(counts.sum::<usize>(), 100);
}

#[test]
fn redisson_sees_a_restart_as_a_failover() {
    expect_failover(3, &[], &[(0, 17000), (1, 17000)]);
}

#[test]
fn redisson_keeps_its_standbys_until_the_rebalance() {
    // At this rate the rebalance takes minutes. It would otherwise end while the test looks.
    let env = [SHORT_GRACE, ("HYPERCACHE_TRANSFER_RATE", "1KiB")];
    expect_failover(4, &env, &[(0, 17000), (1, 17000)]);
}

#[test]
fn redisson_fails_over_to_spare_ports_after_the_seeds() {
    let env = [("HYPERCACHE_CORES", "4"), (SPARE_PORTS, "3")];
    expect_failover(3, &env, &[(0, 17000), (0, 17005), (1, 17000), (1, 17005)]);
}

#[test]
fn redisson_fails_over_among_whole_nodes() {
    expect_failover(
        3,
        &[("HYPERCACHE_REDIS_CLUSTER_SHARDS", "1")],
        &[(0, 17001)],
    );
}

#[test]
fn a_draining_node_sends_glide_to_subscribe_elsewhere() {
    let cluster = start(3, &[("HYPERCACHE_HEARTBEAT", "1s")]);
    let shard = cluster.address(0, 17001);
    let channel = Map::with_shards(cluster.node(0), 6)
        .keys_at(&shard)
        .next()
        .unwrap();
    let mut client = Client::at(&shard);
    client.ask("HELLO 3");
    client.ask("CLIENT SETINFO LIB-NAME GlidePy");
    client.ask(&format!("SSUBSCRIBE {channel}"));
    cluster.node(0).signal(libc::SIGTERM);
    assert!(client.reply().contains("sunsubscribe"));
    // The node has had no request, and must stay for its subscriber alone.
    until("the others know", || {
        Map::of(cluster.node(1)).shard_of(&channel) != shard
    });
    assert!(
        client
            .ask(&format!("SSUBSCRIBE {channel}"))
            .starts_with("-MOVED")
    );
}

#[test]
fn a_pipeline_of_large_writes_shares_its_frames() {
    let cluster = start(3, &[("HYPERCACHE_CORES", "1")]);
    let mut client = Client::of(cluster.node(0));
    let frames = || cluster.node(1).metric("peer_frames_total");
    let before = frames();
    let value = "v".repeat(1000);
    let pipeline = String::from_iter((0..24).map(|key| format!("SET {key} {value}\r\n")));
    for _ in 0..100 {
        client.send(&pipeline);
        (0..24).for_each(|_| assert_eq!(client.reply(), "OK"));
    }
    assert!(frames() - before < 400, "{} frames", frames() - before);
}

#[test]
fn dbsize_leaves_out_a_key_as_soon_as_it_has_expired() {
    let cluster = Cluster::start(4, &[SLOTS, LISTENS]);
    let mut client = Client::of(cluster.node(0));
    for database in ["1", "0"] {
        assert_eq!(client.ask_words(["SELECT", database]), "OK");
        assert_eq!(client.ask("MSET {t}a 1 {t}b 2 {t}c 3"), "OK");
        assert_eq!(client.ask("DEL {t}c"), "1");
        assert_eq!(client.ask("SET brief 1 PX 20"), "OK");
        until("it has expired", || client.ask("EXISTS brief") == "0");
        assert_eq!(client.ask("DBSIZE"), "2");
    }
}

#[test]
fn a_node_that_has_found_no_cluster_stops_cleanly() {
    let mut cluster = Cluster::prepare(3, &[SLOTS]);
    launch(&mut cluster, 0, &[]);
    cluster.stop(0);
}
