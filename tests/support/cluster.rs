//! Starts clusters of real nodes, each on an address of its own.

use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use hypercache_perf::network::{NETWORK, Network};
use hypercache_perf::servers::{PORTS, claim_network};

use super::node::{Client, GUARD, Node, command};
pub use super::until;

/// Where clients, management and peers are served.
pub const API: u16 = PORTS[0];
pub const MANAGEMENT: u16 = PORTS[1];
pub const PEERS: u16 = PORTS[2];

/// How the tests pace a cluster: what is awaited never comes by way of a timeout.
const ENV: &[(&str, &str)] = &[
    ("HYPERCACHE_GOSSIP_INTERVAL", "200ms"),
    ("HYPERCACHE_SYNC_INTERVAL", "500ms"),
    ("HYPERCACHE_JOIN_TIMEOUT", "1m"),
    // On a busy machine an unoptimised node can take seconds for a large request.
    ("HYPERCACHE_PEER_TIMEOUT", "30s"),
    ("HYPERCACHE_CORES", "1"),
    ("HYPERCACHE_MEMORY_LIMIT", "64MiB"),
];

/// With this, a full cluster or one of three removes a dead member after `HYPERCACHE_DEAD_GRACE` too.
pub const AWAITS_NOBODY: (&str, &str) = ("HYPERCACHE_FULL_GRACE", "0");

/// Adds the timers for tests of faults: a request to a peer fails after a second, and a member is
/// found dead about as soon. On a busy machine both can happen to a healthy node.
pub fn short_timers<'a>(env: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let timers = [
        ("HYPERCACHE_HEARTBEAT", "200ms"),
        ("HYPERCACHE_PEER_TIMEOUT", "1s"),
    ];
    [&timers, env].concat()
}

/// Where the nodes of a cluster run and have their addresses.
pub trait Place: Send + Sync {
    /// The first three bytes of the addresses.
    fn network(&self) -> &str;
    /// The host that a node's peers are told.
    fn peer_host(&self, node: usize) -> String {
        format!("{}.{}", self.network(), node + 1)
    }
    /// Makes the command of a node run there.
    fn enter(&self, node: usize, command: &mut Command);
}

/// Nodes under the ids `node-0`, `node-1`, …; killed when dropped.
pub struct Cluster {
    place: Arc<dyn Place>,
    env: Vec<(String, String)>,
    /// So many of the nodes, the first ones, are the seeds of all.
    founders: usize,
    nodes: Vec<Option<Node>>,
}

impl Cluster {
    /// Starts `count` nodes and waits until each knows all and has its data.
    pub fn start(count: usize, env: &[(&str, &str)]) -> Self {
        Self::prepare(count, env).started()
    }

    /// The same with `spares` more nodes that are no seeds and not running yet.
    pub fn start_with_spares(founders: usize, spares: usize, env: &[(&str, &str)]) -> Self {
        Self::start_in_with_spares(Arc::new(Loopback::claim()), founders, spares, env)
    }

    /// The same in a place of the test's own.
    pub fn start_in(place: Arc<dyn Place>, count: usize, env: &[(&str, &str)]) -> Self {
        Self::prepare_in(place, count, env).started()
    }

    /// The same with spares.
    pub fn start_in_with_spares(
        place: Arc<dyn Place>,
        founders: usize,
        spares: usize,
        env: &[(&str, &str)],
    ) -> Self {
        let mut cluster = Self::prepare_in(place, founders, env);
        cluster.nodes.resize_with(founders + spares, || None);
        cluster.started()
    }

    /// Nodes that are not running yet.
    pub fn prepare(count: usize, env: &[(&str, &str)]) -> Self {
        Self::prepare_in(Arc::new(Loopback::claim()), count, env)
    }

    pub fn prepare_in(place: Arc<dyn Place>, count: usize, env: &[(&str, &str)]) -> Self {
        Self {
            place,
            env: ENV
                .iter()
                .chain(env)
                .map(|&(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            founders: count,
            nodes: (0..count).map(|_| None).collect(),
        }
    }

    fn started(mut self) -> Self {
        for node in 0..self.founders {
            self.launch(node);
        }
        self.settle();
        self
    }

    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    pub fn id(node: usize) -> String {
        format!("node-{node}")
    }

    /// Where a node listens.
    pub fn address(&self, node: usize, port: u16) -> String {
        format!("{}.{}:{port}", self.place.network(), node + 1)
    }

    /// Where each node listens.
    pub fn addresses(&self, port: u16) -> Vec<String> {
        (0..self.count())
            .map(|node| self.address(node, port))
            .collect()
    }

    /// Where a node's peers are told that it is.
    pub fn peer_address(&self, node: usize) -> String {
        format!("{}:{PEERS}", self.place.peer_host(node))
    }

    pub fn seeds(&self) -> String {
        let seeds = (0..self.founders).map(|node| {
            let address = self.peer_address(node);
            format!("{}@{address}", Self::id(node))
        });
        seeds.collect::<Vec<_>>().join(",")
    }

    /// Starts a node under its id and addresses, empty.
    pub fn launch(&mut self, node: usize) {
        self.launch_with(node, &[]);
    }

    /// The same with settings of its own.
    pub fn launch_with(&mut self, node: usize, env: &[(&str, &str)]) {
        self.launch_by(node, command(&[]), env);
    }

    /// The same by a command of the test's own.
    pub fn launch_by(&mut self, node: usize, mut command: Command, env: &[(&str, &str)]) {
        command
            .envs(self.env.iter().map(|(name, value)| (name, value)))
            .env("HYPERCACHE_NODE_ID", Self::id(node))
            .env("HYPERCACHE_API_ADDR", self.address(node, API))
            .env("HYPERCACHE_MGMT_ADDR", self.address(node, MANAGEMENT))
            .env("HYPERCACHE_DIST_ADDR", self.peer_address(node))
            .env("HYPERCACHE_SEEDS", self.seeds())
            .envs(env.iter().copied());
        self.place.enter(node, &mut command);
        self.nodes[node] = Some(Node::spawn(command));
    }

    pub fn node(&self, node: usize) -> &Node {
        self.nodes[node].as_ref().expect("the node runs")
    }

    /// Takes the node out of the cluster's hands.
    pub fn take(&mut self, node: usize) -> Node {
        self.nodes[node].take().expect("the node runs")
    }

    /// Ends a node as a crash would.
    pub fn kill(&mut self, node: usize) {
        self.take(node).kill();
    }

    /// Has a node leave, and waits until it has.
    #[track_caller]
    pub fn stop(&mut self, node: usize) {
        self.take(node).stop();
    }

    /// Has a node crash and come back empty, and waits until all are ready.
    pub fn restart(&mut self, node: usize) {
        self.kill(node);
        self.launch(node);
        self.settle();
    }

    pub fn connect(&self, node: usize) -> Client {
        Client::connect(&self.address(node, API))
    }

    pub fn connect_management(&self, node: usize) -> Client {
        Client::connect(&self.address(node, MANAGEMENT))
    }

    /// Waits until every running node sees all running nodes alive, and is ready.
    pub fn settle(&self) {
        let running: Vec<usize> = self.running().collect();
        for &node in &running {
            self.await_members(node, |members| {
                running
                    .iter()
                    .all(|&other| state(members, other) == Some("alive"))
            });
        }
        for node in running {
            self.node(node).await_ready();
        }
    }

    /// Waits until all know that all have their data. Until then a listing waits for every other node.
    pub fn await_copies(&self) {
        for node in self.running() {
            let mut management = self.connect_management(node);
            until("it knows that all have their data", || {
                management.get("/cluster/rebalance").json()["copyingMembers"]
                    == serde_json::json!([])
            });
        }
    }

    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.count()).filter(|&node| self.nodes[node].is_some())
    }

    /// Waits until `node` believes this of `other`.
    pub fn await_state(&self, node: usize, other: usize, wanted: &str) {
        self.await_members(node, |members| state(members, other) == Some(wanted));
    }

    /// Waits until the members that `node` tells of are as wanted.
    pub fn await_members(&self, node: usize, wanted: impl Fn(&serde_json::Value) -> bool) {
        let mut events = self.connect_management(node);
        events.send("GET /cluster/events HTTP/1.1\r\nHost: test\r\n\r\n");
        let mut seen = serde_json::Value::Null;
        let start = Instant::now();
        while start.elapsed() < GUARD {
            let line = events.line();
            if line != "event: members" {
                continue;
            }
            let data = events.line();
            let data = data.strip_prefix("data: ").expect("data follows");
            seen = serde_json::from_str(data).expect("members are JSON");
            if wanted(&seen["members"]) {
                return;
            }
        }
        panic!("node-{node} still sees {seen}");
    }

    /// The nodes that own a key, the primary first.
    pub fn owners(&self, key: &str) -> Vec<usize> {
        let asked = self.running().next().expect("a node runs");
        let answer = self.connect(asked).get(&format!("/v1/owners/{key}")).json();
        let owners = answer["owners"].as_array().expect("a list");
        let number = |id: &serde_json::Value| {
            let id = id.as_str().expect("an id");
            id.strip_prefix("node-")
                .and_then(|number| number.parse().ok())
                .expect("one of ours")
        };
        owners.iter().map(number).collect()
    }

    /// One of the fields of a node's `/dist/metrics`.
    pub fn metric(&self, node: usize, name: &str) -> u64 {
        self.node(node).field(name)
    }
}

fn state(members: &serde_json::Value, node: usize) -> Option<&str> {
    let id = Cluster::id(node);
    let member = members
        .as_array()?
        .iter()
        .find(|member| member["ID"] == id)?;
    member["State"].as_str()
}

impl Place for Network {
    fn network(&self) -> &str {
        NETWORK
    }

    fn enter(&self, node: usize, command: &mut Command) {
        Self::enter(self, node, command);
    }
}

/// Loopback addresses that no other test has.
pub struct Loopback {
    network: String,
    /// A listener on the last of them.
    _claim: TcpListener,
}

impl Loopback {
    pub fn claim() -> Self {
        let (network, _claim) = claim_network().expect("some loopback addresses are free");
        Self { network, _claim }
    }
}

impl Place for Loopback {
    fn network(&self) -> &str {
        &self.network
    }

    fn enter(&self, _: usize, _: &mut Command) {}
}
