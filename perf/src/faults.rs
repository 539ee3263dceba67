//! Full clusters of hypercache and of Valkey, and the faults that one of their nodes can have.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::fail;
use hypercache_perf::servers::{Cluster, EVERY_CPU, await_that, number_after, this_build};
use rustix::process::Signal;

use crate::files::Folder;
use crate::peer::like_redis;
use crate::resp::{Connection, Value, request};
use crate::slots::{SLOTS, Slots, slot};

/// The keys that fill a cluster, about twice as many as it has room for.
pub const KEYS: usize = 100_000;
pub const VALUE_BYTES: usize = 1_000;

/// Each node's memory for items.
const MEMORY_MIB: usize = 32;

const HYPERCACHE_NODES: usize = 5;
/// Each has one replica.
const VALKEY_PRIMARIES: usize = 3;

/// The node that has the fault. In Valkey it is a primary.
pub const FAULTY: usize = VALKEY_PRIMARIES - 1;

/// A slow node stops and runs for so long in turn, as under a CPU quota.
const SLOW_STOPS: Duration = Duration::from_millis(190);
const SLOW_RUNS: Duration = Duration::from_millis(10);

/// Keys that are stored in one step.
const FILL_BATCH: usize = 200;

pub fn key(number: usize) -> String {
    format!("key{number}")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    /// Five nodes
    Hypercache,
    /// Valkey Cluster: three primaries with a replica each
    Valkey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    Healthy,
    /// One node runs for 10 ms of every 200
    Slow,
    /// One node stops, and its connections stay open
    Frozen,
    /// One node gets SIGKILL and stays away
    Killed,
    /// One node gets SIGTERM, and starts again empty
    Restarting,
}

/// A cluster that evicts for each new key.
pub struct FullCluster {
    system: System,
    pub cluster: Cluster,
    /// Where each node speaks RESP.
    pub addresses: Vec<String>,
    /// Valkey's primaries when it was filled.
    pub slots: Option<Slots>,
    files: Folder,
}

impl FullCluster {
    pub fn start(system: System) -> io::Result<Self> {
        let full = match system {
            System::Hypercache => Self::hypercache()?,
            System::Valkey => Self::valkey()?,
        };
        full.fill().map(|()| full)
    }

    fn hypercache() -> io::Result<Self> {
        let limit = format!("{MEMORY_MIB}MiB");
        let mut cluster = Cluster::new(HYPERCACHE_NODES, EVERY_CPU, &[("MEMORY_LIMIT", &limit)])?;
        cluster.all_protocols = true;
        Ok(Self {
            system: System::Hypercache,
            addresses: Vec::from_iter(cluster.addresses.iter().map(|node| node.redis.clone())),
            cluster: cluster.launch_all(&this_build()?)?,
            slots: None,
            files: Folder::new(),
        })
    }

    fn valkey() -> io::Result<Self> {
        let cluster = Cluster::new(2 * VALKEY_PRIMARIES, EVERY_CPU, &[])?;
        let mut full = Self {
            system: System::Valkey,
            addresses: cluster.targets(),
            cluster,
            slots: None,
            files: Folder::new(),
        };
        (0..full.addresses.len()).try_for_each(|node| full.launch(node))?;
        let mut nodes = full.connect()?;
        form_valkey_cluster(&mut nodes, &full.addresses)?;
        let slots = nodes[0].ask(&["CLUSTER", "SLOTS"])?;
        full.slots = Some(Slots::new(&slots, &full.addresses)?);
        Ok(full)
    }

    /// Starts a node that does not run.
    fn launch(&mut self, node: usize) -> io::Result<()> {
        if self.system == System::Hypercache {
            return self.cluster.launch(node);
        }
        let (host, _) = self.addresses[node].split_once(':').unwrap_or_default();
        let folder = self.files.path(host);
        std::fs::create_dir_all(&folder)?;
        let mut command = like_redis("valkey-server", &self.addresses[node]);
        command.args(["--dir", &folder, "--cluster-enabled", "yes"]);
        command.args(["--cluster-announce-ip", host]);
        command.args(["--maxmemory", &format!("{MEMORY_MIB}mb")]);
        command.args(["--maxmemory-policy", "allkeys-lru"]);
        self.cluster.spawn(node, &mut command)
    }

    /// Opens a connection to each node.
    pub fn connect(&self) -> io::Result<Vec<Connection>> {
        let addresses = self.addresses.iter();
        addresses.map(|address| Connection::open(address)).collect()
    }

    /// Stores all keys, the lowest numbers last, and checks that each node has evicted.
    fn fill(&self) -> io::Result<()> {
        let (mut nodes, value) = (self.connect()?, "v".repeat(VALUE_BYTES));
        for batch in Vec::from_iter((0..KEYS).rev()).chunks(FILL_BATCH) {
            let mut requests = vec![Vec::new(); nodes.len()];
            for &number in batch {
                let (key, any) = (key(number), number % nodes.len());
                let primary = self.slots.as_ref().map(|slots| slots.server(slot(&key)));
                requests[primary.unwrap_or(any)].push(request(&["SET", &key, &value]));
            }
            for (node, requests) in nodes.iter_mut().zip(requests) {
                for reply in node.ask_all(&requests)? {
                    if let Value::Error(error) = reply {
                        return fail(format!("filling the cluster: {error}"));
                    }
                }
            }
        }
        let evicting = match self.system {
            System::Hypercache => HYPERCACHE_NODES,
            System::Valkey => VALKEY_PRIMARIES,
        };
        for (number, node) in nodes[..evicting].iter_mut().enumerate() {
            let evicted = match self.system {
                System::Hypercache => self.cluster.metric(number, "evicted_items_total")?,
                System::Valkey => number_after(&text(node, &["INFO"])?, "evicted_keys:", 0)?,
            };
            if evicted == 0.0 {
                return fail(format!("{} is not full", self.addresses[number]));
            }
        }
        Ok(())
    }

    /// Gives the [`FAULTY`] node a fault, and returns at `end` or when it is over. Call it on the
    /// thread that started the cluster: a node ends with the thread that started it.
    pub fn inject(&mut self, fault: Fault, end: Instant) -> io::Result<()> {
        match fault {
            Fault::Healthy => Ok(()),
            Fault::Frozen => self.cluster.signal(FAULTY, Signal::STOP),
            Fault::Killed => self.cluster.signal(FAULTY, Signal::KILL),
            Fault::Restarting => {
                if self.system == System::Valkey {
                    self.promote_replica()?;
                }
                self.cluster.stop(FAULTY)?;
                self.launch(FAULTY)
            }
            Fault::Slow => slow_down(&self.cluster, FAULTY, || Instant::now() >= end),
        }
    }

    /// Fails over as an operator does before a restart. Otherwise the primary would return empty,
    /// and its replica would drop its keys too.
    fn promote_replica(&self) -> io::Result<()> {
        let mut nodes = self.connect()?;
        nodes[FAULTY + VALKEY_PRIMARIES].ask(&["CLUSTER", "FAILOVER"])?;
        await_that("the primary has become a replica", || {
            Ok(text(&mut nodes[FAULTY], &["INFO", "replication"])?.contains("role:slave"))
        })
    }

    /// The nodes that have no fault.
    pub fn healthy_nodes(&self) -> Vec<usize> {
        Vec::from_iter((0..self.addresses.len()).filter(|&node| node != FAULTY))
    }

    /// One of hypercache's metrics, summed over the nodes that have no fault.
    pub fn total(&self, name: &str) -> io::Result<f64> {
        let nodes = self.healthy_nodes().into_iter();
        nodes.map(|node| self.cluster.metric(node, name)).sum()
    }
}

/// Makes the first half of the nodes primaries, and the others their replicas.
fn form_valkey_cluster(nodes: &mut [Connection], addresses: &[String]) -> io::Result<()> {
    for (number, node) in nodes.iter_mut().enumerate() {
        // With equal epochs the nodes would take seconds to settle on different ones.
        node.ask(&["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()])?;
        if number < VALKEY_PRIMARIES {
            let [first, end] = [number, number + 1].map(|part| part * SLOTS / VALKEY_PRIMARIES);
            let [first, last] = [first, end - 1].map(|slot| slot.to_string());
            node.ask(&["CLUSTER", "ADDSLOTSRANGE", &first, &last])?;
        }
    }
    for (number, node) in nodes.iter_mut().enumerate() {
        for address in &addresses[..number] {
            let (host, port) = address.split_once(':').unwrap_or_default();
            node.ask(&["CLUSTER", "MEET", host, port])?;
        }
    }
    let (primaries, replicas) = nodes.split_at_mut(VALKEY_PRIMARIES);
    for (primary, replica) in primaries.iter_mut().zip(replicas) {
        let id = text(primary, &["CLUSTER", "MYID"])?;
        await_that("a replica knows its primary", || {
            Ok(text(replica, &["CLUSTER", "NODES"])?.contains(&id))
        })?;
        replica.ask(&["CLUSTER", "REPLICATE", &id])?;
    }
    for (number, node) in nodes.iter_mut().enumerate() {
        await_that("Valkey Cluster is complete", || {
            let replicas = text(node, &["CLUSTER", "NODES"])?.matches("slave").count();
            Ok(replicas == VALKEY_PRIMARIES
                && text(node, &["CLUSTER", "INFO"])?.contains("cluster_state:ok")
                && (number >= VALKEY_PRIMARIES || text(node, &["INFO"])?.contains("state=online")))
        })?;
    }
    Ok(())
}

fn text(node: &mut Connection, words: &[&str]) -> io::Result<String> {
    match node.ask(words)? {
        Value::Text(text) => Ok(text),
        other => fail(format!("{words:?}: {other:?}")),
    }
}

/// Makes a node slow until `is_over`.
pub fn slow_down(cluster: &Cluster, node: usize, is_over: impl Fn() -> bool) -> io::Result<()> {
    while !is_over() {
        cluster.signal(node, Signal::STOP)?;
        sleep(SLOW_STOPS);
        cluster.signal(node, Signal::CONT)?;
        sleep(SLOW_RUNS);
    }
    Ok(())
}
