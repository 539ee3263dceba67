//! The clusters that are compared, started and filled.

use std::io;
use std::path::Path;
use std::process::Command;

use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{
    ALL_THREADS, Cluster, EVERY_CPU, await_that, number_after, this_build, usage,
};

use crate::faults::{System, check_full};
use crate::files::Folder;
use crate::load::{Awareness, Load};
use crate::protocol::Protocol;
use crate::slots::Slots;
use crate::valkey_cluster;

/// Copies of each key: hypercache's default, and in Valkey a primary with two replicas.
pub const COPIES: usize = 3;

/// The memory for items of a full node. Valkey has a process for each copy, with a third of it.
pub const FULL_BYTES: usize = 16 << 20;

/// About what an item takes beyond its value.
const ITEM_BYTES: usize = 50;

const COUNTERS: usize = 10_000;

/// Keys are stored in so many parts.
const PARTS: usize = 8;

/// Owners tell each other of an item's first hits. With memory to spare that happens once, and only the
/// first scenario would pay for it.
pub const FIRST_READS: usize = 3;

/// Twice as many keys as so many full nodes have room for.
pub fn keys_to_fill(nodes: usize, value_bytes: usize) -> usize {
    2 * nodes * FULL_BYTES / COPIES / (value_bytes + ITEM_BYTES)
}

/// The keys of `INCR`, which follow those of the values.
pub fn counters(values: &Load) -> std::ops::Range<usize> {
    values.keys.end..values.keys.end + COUNTERS
}

/// A cluster to start.
pub struct Blueprint<'a> {
    pub system: System,
    pub nodes: usize,
    pub cores: usize,
    pub copies: usize,
    /// See [`Cluster::zones`].
    pub zones: usize,
    /// Whether a node's slot map names only its own zone.
    pub has_local_maps: bool,
    /// Whether Valkey Cluster has [`valkey_cluster::CAREFUL_TIMEOUT_MS`].
    pub fails_over_early: bool,
    /// Whether its clients ignore slots. They then reach Valkey through a proxy in each zone.
    pub is_plain: bool,
    /// The memory for items of each node, if it is to be full.
    pub room: Option<usize>,
    pub settings: &'a [(&'a str, &'a str)],
    /// Another binary than this build's.
    pub build: Option<&'a Path>,
}

impl Blueprint<'_> {
    pub fn new(system: System, nodes: usize) -> Self {
        Self {
            system,
            nodes,
            cores: 1,
            copies: COPIES,
            zones: 0,
            has_local_maps: false,
            fails_over_early: false,
            is_plain: system == System::Hypercache,
            room: None,
            settings: &[],
            build: None,
        }
    }
}

/// A running cluster.
pub struct Deployment {
    pub system: System,
    pub is_plain: bool,
    pub cluster: Cluster,
    /// Where its Redis clients connect.
    pub addresses: Vec<String>,
    _files: Folder,
}

impl Deployment {
    /// Starts on all CPUs, which is quicker. If `values` may miss, the nodes are full.
    pub fn start(system: System, nodes: usize, cores: usize, values: &Load) -> io::Result<Self> {
        let blueprint = Blueprint {
            cores,
            room: values.may_miss.then_some(FULL_BYTES),
            ..Blueprint::new(system, nodes)
        };
        let started = Self::empty(&blueprint)?;
        started.fill(values).map(|()| started)
    }

    pub fn empty(blueprint: &Blueprint<'_>) -> io::Result<Self> {
        match blueprint.system {
            System::Valkey if blueprint.is_plain => Self::proxied(blueprint),
            System::Valkey => Self::valkey(blueprint),
            _ => Self::hypercache(blueprint),
        }
    }

    fn hypercache(blueprint: &Blueprint<'_>) -> io::Result<Self> {
        let system = blueprint.system;
        let [cores, copies] = [blueprint.cores, blueprint.copies].map(|it| it.to_string());
        let memory = blueprint.room.map(|it| it.to_string());
        // No node has a CPU to itself.
        let mut settings = vec![
            ("CORES", &*cores),
            ("REPLICATION", &*copies),
            ("PIN_CORES", "false"),
        ];
        settings.extend(memory.as_deref().map(|it| ("MEMORY_LIMIT", it)));
        settings.extend(
            blueprint
                .has_local_maps
                .then_some(("REDIS_CLUSTER_LOCAL_ZONE", "true")),
        );
        settings.extend(blueprint.settings);
        let mut cluster = Cluster::new(blueprint.nodes, EVERY_CPU, &settings)?;
        cluster.all_protocols = true;
        cluster.zones = blueprint.zones;
        cluster.cluster_mode = system == System::HypercacheCluster;
        let cluster = cluster.launch_all(blueprint.build.unwrap_or(&this_build()?))?;
        cluster.await_rebalance(0.0)?;
        let addresses = Vec::from_iter(cluster.addresses.iter().map(
            |node| match blueprint.is_plain {
                false => node.redis_cluster.clone(),
                true => node.redis.clone(),
            },
        ));
        if !blueprint.is_plain {
            let maps = if blueprint.has_local_maps {
                blueprint.zones
            } else {
                1
            };
            for first in 0..maps {
                await_map(&Vec::from_iter(
                    addresses[first..].iter().step_by(maps).cloned(),
                ))?;
            }
        }
        Ok(Self {
            system,
            is_plain: blueprint.is_plain,
            cluster,
            addresses,
            _files: Folder::new(),
        })
    }

    fn valkey(blueprint: &Blueprint<'_>) -> io::Result<Self> {
        let primaries = blueprint.nodes;
        let (mut cluster, files) = (
            Cluster::new(blueprint.copies * primaries, EVERY_CPU, &[])?,
            Folder::new(),
        );
        let mut addresses = cluster.targets();
        for (node, address) in addresses.iter().enumerate() {
            cluster.spawn(node, &mut valkey_cluster::server(address, &files)?)?;
        }
        valkey_cluster::form(&addresses, primaries)?;
        if blueprint.fails_over_early {
            let timeout = valkey_cluster::CAREFUL_TIMEOUT_MS;
            valkey_cluster::configure(&addresses, "cluster-node-timeout", timeout)?;
        }
        addresses.truncate(primaries);
        if let Some(room) = blueprint.room {
            let limit = |primary: &String| valkey_cluster::limit(primary, room / blueprint.copies);
            addresses.iter().try_for_each(limit)?;
        }
        Ok(Self {
            system: System::Valkey,
            is_plain: false,
            cluster,
            addresses,
            _files: files,
        })
    }

    /// Primaries that know nothing of each other, behind nutcracker.
    fn proxied(blueprint: &Blueprint<'_>) -> io::Result<Self> {
        let (servers, files) = (blueprint.copies * blueprint.nodes, Folder::new());
        let mut cluster = Cluster::new(servers + blueprint.zones.max(1), EVERY_CPU, &[])?;
        let all = cluster.targets();
        let primaries = &all[..blueprint.nodes];
        for (node, address) in all[..servers].iter().enumerate() {
            let mut valkey = valkey_cluster::standalone(address);
            if node >= primaries.len() {
                valkey
                    .arg("--replicaof")
                    .args(primaries[node % primaries.len()].split(':'));
            }
            cluster.spawn(node, &mut valkey)?;
        }
        for primary in primaries {
            await_that("its replicas are online", || {
                let info = Connection::open(primary)?.ask_text(&["INFO", "replication"])?;
                Ok(info.matches("state=online").count() == blueprint.copies - 1)
            })?;
            if let Some(room) = blueprint.room {
                valkey_cluster::limit(primary, room / blueprint.copies)?;
            }
        }
        let pool = String::from_iter(primaries.iter().map(|it| format!("   - {it}:1\n")));
        for (node, address) in all.iter().enumerate().skip(servers) {
            let config = format!(
                "cache:\n  listen: {address}\n  redis: true\n  hash: murmur\n  servers:\n{pool}"
            );
            let mut proxy = Command::new("nutcracker");
            proxy
                .args(["-o", "/dev/null", "-c", &files.file(address, &config), "-a"])
                .args(address.split(':').next());
            cluster.spawn(node, &mut proxy)?;
        }
        Ok(Self {
            system: System::Valkey,
            is_plain: true,
            cluster,
            addresses: all[servers..].to_vec(),
            _files: files,
        })
    }

    /// Stores the most popular keys last, so that a full cluster has those, and then the counters.
    fn fill(&self, values: &Load) -> io::Result<()> {
        let mut load = self.aim(values);
        for part in (0..PARTS).rev() {
            let [first, end] = [part, part + 1].map(|part| part * values.keys.end / PARTS);
            load.store(first..end, None)?;
        }
        if !values.may_miss {
            (0..FIRST_READS).try_for_each(|_| load.read_all())?;
        }
        load.is_incr = true;
        load.store(counters(values), None)?;
        match self.system {
            _ if !values.may_miss => Ok(()),
            System::Valkey => valkey_cluster::check_full(&self.addresses),
            _ => check_full(&self.cluster),
        }
    }

    /// The CPU time of all its processes so far.
    pub fn ran_s(&self) -> io::Result<f64> {
        Ok(usage(&self.cluster.pids())?[ALL_THREADS].ran_s)
    }

    /// The resident memory of all its processes, without the pages of the program's file, which they share.
    pub fn resident_bytes(&self) -> io::Result<f64> {
        let mut kib = 0.0;
        for pid in self.cluster.pids() {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
            kib += number_after(&status, "RssAnon:", 0)?;
        }
        Ok(kib * 1024.0)
    }

    /// The same load from this cluster's Redis clients.
    pub fn aim(&self, load: &Load) -> Load {
        Load {
            pids: self.cluster.pids(),
            targets: self.addresses.clone(),
            protocol: Protocol::Resp,
            awareness: match self.is_plain {
                true => Awareness::None,
                false => Awareness::Slots,
            },
            ..load.clone()
        }
    }
}

/// Waits until all nodes announce the same map, and all are in it.
fn await_map(seeds: &[String]) -> io::Result<()> {
    let host = |address: &String| address.split(':').next().map(str::to_owned);
    await_that("all nodes are in the slot map", || {
        let mut shards = Vec::new();
        let maps = seeds.iter().map(|seed| Slots::ask(seed, &mut shards));
        let mut maps = maps.collect::<io::Result<Vec<_>>>()?;
        maps.dedup();
        let is_named = |seed| shards.iter().any(|shard| host(shard) == host(seed));
        Ok(maps.len() == 1 && seeds.iter().all(is_named))
    })
}
