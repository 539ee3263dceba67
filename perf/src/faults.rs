//! Full clusters of hypercache and of Valkey, and the faults that one of their nodes can have.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{Cluster, EVERY_CPU, await_that, this_build};
use hypercache_perf::{fail, in_parallel};
use rustix::process::Signal;

use crate::files::Folder;
use crate::resp::{Value, request};
use crate::slots::{Slots, slot};
use crate::valkey_cluster;

/// The keys that fill a cluster, about twice as many as it has room for.
pub const KEYS: usize = 100_000;
pub const VALUE_BYTES: usize = 1_000;

/// Each node's memory for items.
const MEMORY_MIB: usize = 32;

/// Valkey has as many primaries.
const NODES: usize = 5;
/// Valkey has a process for each copy, and these share a node's memory.
const COPIES: usize = 3;

/// The node that has the fault. In Valkey it is a primary.
pub const FAULTY: usize = 2;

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
    /// Five nodes under slot placement, with a cluster client
    HypercacheCluster,
    /// Five nodes, with plain clients spread over them
    Hypercache,
    /// Valkey Cluster: five primaries with two replicas each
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
    pub system: System,
    pub cluster: Cluster,
    /// Where each node speaks RESP: to cluster clients, if the system has those.
    pub addresses: Vec<String>,
    files: Folder,
}

impl FullCluster {
    pub fn start(system: System) -> io::Result<Self> {
        let full = match system {
            System::Hypercache | System::HypercacheCluster => Self::hypercache(system)?,
            System::Valkey => Self::valkey()?,
        };
        full.fill().map(|()| full)
    }

    fn hypercache(system: System) -> io::Result<Self> {
        let limit = format!("{MEMORY_MIB}MiB");
        let mut cluster = Cluster::new(NODES, EVERY_CPU, &[("MEMORY_LIMIT", &limit)])?;
        cluster.all_protocols = true;
        cluster.cluster_mode = system == System::HypercacheCluster;
        let cluster = cluster.launch_all(&this_build()?)?;
        cluster.await_rebalance(0.0)?;
        let addresses = cluster.addresses.iter().map(|node| match system {
            System::HypercacheCluster => node.redis_cluster.clone(),
            _ => node.redis.clone(),
        });
        Ok(Self {
            system,
            addresses: addresses.collect(),
            cluster,
            files: Folder::new(),
        })
    }

    fn valkey() -> io::Result<Self> {
        let cluster = Cluster::new(COPIES * NODES, EVERY_CPU, &[])?;
        let mut full = Self {
            system: System::Valkey,
            addresses: cluster.targets(),
            cluster,
            files: Folder::new(),
        };
        (0..full.addresses.len()).try_for_each(|node| full.launch(node))?;
        valkey_cluster::form(&full.addresses, NODES)?;
        for primary in &full.addresses[..NODES] {
            valkey_cluster::limit(primary, (MEMORY_MIB << 20) / COPIES)?;
        }
        Ok(full)
    }

    /// Starts a node that does not run.
    fn launch(&mut self, node: usize) -> io::Result<()> {
        if self.system != System::Valkey {
            return self.cluster.launch(node);
        }
        let mut command = valkey_cluster::server(&self.addresses[node], &self.files)?;
        // This bounds the replicas, which do not evict by themselves, should one be promoted.
        command.args(["--maxmemory", &format!("{}mb", MEMORY_MIB / 2)]);
        self.cluster.spawn(node, &mut command)
    }

    /// The servers that a client knows, and the slots if it is a cluster client.
    pub fn servers(&self) -> io::Result<(Vec<String>, Option<Slots>)> {
        let mut servers = self.addresses.clone();
        let slots = match self.system {
            System::Hypercache => None,
            _ => Some(Slots::ask(&self.addresses[0], &mut servers)?),
        };
        Ok((servers, slots))
    }

    /// Stores all keys, the lowest numbers last, and checks that each node has evicted.
    fn fill(&self) -> io::Result<()> {
        let ((servers, slots), value) = (self.servers()?, "v".repeat(VALUE_BYTES));
        let mut shares = vec![Vec::new(); servers.len()];
        for number in (0..KEYS).rev() {
            let (key, any) = (key(number), number % servers.len());
            let server = slots.as_ref().map(|slots| slots.server(slot(&key)));
            shares[server.unwrap_or(any)].push(key);
        }
        in_parallel(servers.iter().zip(shares), |(server, keys)| {
            let mut connection = Connection::open(server)?;
            for batch in keys.chunks(FILL_BATCH) {
                let requests = batch.iter().map(|key| request(["SET", key, &value]));
                for reply in connection.ask_all(&Vec::from_iter(requests))? {
                    if let Value::Error(error) = reply {
                        return fail(format!("filling the cluster: {error}"));
                    }
                }
            }
            Ok(())
        })?;
        match self.system {
            System::Valkey => valkey_cluster::check_full(&self.addresses[..NODES]),
            _ => check_full(&self.cluster),
        }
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
        let mut primary = Connection::open(&self.addresses[FAULTY])?;
        let mut replica = Connection::open(&self.addresses[FAULTY + NODES])?;
        replica.ask(&["CLUSTER", "FAILOVER"])?;
        await_that("the primary has become a replica", || {
            Ok(primary
                .ask_text(&["INFO", "replication"])?
                .contains("role:slave"))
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

/// Fails unless each node of hypercache has evicted. One with a smaller share may only follow the evictions of others.
pub fn check_full(cluster: &Cluster) -> io::Result<()> {
    for (node, addresses) in cluster.addresses.iter().enumerate() {
        if cluster.metric(node, "evicted_items_total")?
            + cluster.metric(node, "dist_denied_total")?
            == 0.0
        {
            return fail(format!("{} is not full", addresses.api));
        }
    }
    Ok(())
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
