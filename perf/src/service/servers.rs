//! The servers that are compared: their clusters, their zones, and where the service enters them.

use std::io;
use std::path::Path;
use std::rc::Rc;

use clap::ValueEnum;
use hypercache_perf::distance::CLIENTS_ZONE;

use super::Options;
use crate::cases::name_of;
use crate::client::Entry;
use crate::faults::System;
use crate::shapes::deployment::{Blueprint, COPIES, Deployment};
use crate::valkey_cluster;

pub const ZONES: usize = 3;

/// The memory for items of a node.
pub const ROOM_BYTES: usize = 32 << 20;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Server {
    /// hypercache, through the plain port of any node
    Service,
    /// The same nodes, for a cluster client
    Cluster,
    /// Nodes that give a cluster client the map of its zone
    ClusterLocal,
    /// Valkey Cluster, which replicates after it has replied
    Valkey,
    /// The same, with reads from the primary or replica in the client's zone
    ValkeyLocal,
    /// The same, with reads from the primary, and WAIT for both replicas after each write
    ValkeyWait,
    /// Valkey Cluster with a cluster-node-timeout of 2 s, and WAIT for one replica after each write
    ValkeyCareful,
    /// As many primaries and replicas, behind a nutcracker in each zone
    ValkeyProxy,
}

impl Server {
    /// The server whose processes it shares.
    fn deployed_as(self) -> Self {
        match self {
            Self::Service => Self::Cluster,
            Self::ValkeyLocal | Self::ValkeyWait => Self::Valkey,
            _ => self,
        }
    }

    /// The replicas that a `WAIT` after each write asks for.
    pub fn waits_for(self) -> Option<usize> {
        match self {
            Self::ValkeyWait => Some(COPIES - 1),
            Self::ValkeyCareful => Some(valkey_cluster::CAREFUL_REPLICAS),
            _ => None,
        }
    }

    pub fn is_ours(self) -> bool {
        matches!(self, Self::Service | Self::Cluster | Self::ClusterLocal)
    }

    /// The zone of each of its processes. Valkey's are the primaries, each round of their replicas, and the proxies.
    fn zones(self, nodes: usize) -> Vec<usize> {
        let copies = if self.is_ours() { 1 } else { COPIES };
        let proxies = if self == Self::ValkeyProxy { ZONES } else { 0 };
        let servers =
            (0..copies).flat_map(|copy| (0..nodes).map(move |node| (node + copy) % ZONES));
        servers.chain(0..proxies).collect()
    }
}

/// A server, as a client finds it.
pub struct Row {
    pub name: String,
    pub server: Server,
    pub is_baseline: bool,
    pub entry: Entry,
    pub deployment: Rc<Deployment>,
}

/// Enters the network, and starts each cluster that a server needs. Rows of one cluster are adjacent.
pub fn start(options: &Options) -> io::Result<Vec<Row>> {
    let mut clusters = Vec::new();
    for deployed in options.servers.iter().map(|it| it.deployed_as()) {
        if !clusters.contains(&(deployed, None)) {
            clusters.push((deployed, None));
            let baseline = options.baseline.as_deref().filter(|_| deployed.is_ours());
            clusters.extend(baseline.map(|build| (deployed, Some(build))));
        }
    }
    let hosts = clusters.iter().map(|(it, _)| it.zones(options.nodes).len());
    options.distance().enter_with(hosts.sum())?;
    let mut rows = Vec::new();
    for (deployed, build) in clusters {
        let deployment = Rc::new(deploy(deployed, build, options)?);
        let servers = options
            .servers
            .iter()
            .filter(|it| it.deployed_as() == deployed);
        rows.extend(servers.map(|&server| Row {
            name: format!("{}{}", build.map_or("", |_| "baseline "), name_of(&server)),
            server,
            is_baseline: build.is_some(),
            entry: entry(server, &deployment, options),
            deployment: Rc::clone(&deployment),
        }));
    }
    Ok(rows)
}

/// One row of each cluster.
pub fn clusters(rows: &[Row]) -> impl Iterator<Item = &Row> {
    rows.chunk_by(|one, next| Rc::ptr_eq(&one.deployment, &next.deployment))
        .map(|rows| &rows[0])
}

pub fn deploy(server: Server, build: Option<&Path>, options: &Options) -> io::Result<Deployment> {
    let system = match server.is_ours() {
        true => System::HypercacheCluster,
        false => valkey_cluster::check_installed().map(|()| System::Valkey)?,
    };
    let driver = std::env::var("HYPERCACHE_IO_DRIVER");
    let mut deployment = Deployment::empty(&Blueprint {
        cores: options.cores.get(),
        zones: ZONES,
        has_local_maps: server == Server::ClusterLocal,
        fails_over_early: server == Server::ValkeyCareful,
        is_plain: server == Server::ValkeyProxy,
        room: server.is_ours().then_some(ROOM_BYTES),
        settings: &[("IO_DRIVER", driver.as_deref().unwrap_or("epoll"))],
        build,
        ..Blueprint::new(system, options.nodes)
    })?;
    if matches!(server, Server::Valkey | Server::ValkeyCareful) && options.no_nagle {
        let mut pids = deployment.cluster.pids().into_iter();
        pids.try_for_each(valkey_cluster::turn_off_nagle)?;
    }
    if let Some(hosts) = deployment.cluster.hosts.as_mut().filter(|_| options.zones) {
        hosts.place(&server.zones(options.nodes));
    }
    Ok(deployment)
}

fn entry(server: Server, deployment: &Deployment, options: &Options) -> Entry {
    let Deployment {
        cluster, addresses, ..
    } = deployment;
    // Nodes and proxies take the zones in turn.
    let service = |all: Vec<String>| match options.zones {
        true => Entry::Service(all.into_iter().skip(CLIENTS_ZONE).step_by(ZONES).collect()),
        false => Entry::Service(all),
    };
    let seed = addresses[CLIENTS_ZONE].clone();
    match server {
        Server::Service => service(
            cluster
                .addresses
                .iter()
                .map(|it| it.redis.clone())
                .collect(),
        ),
        Server::ValkeyProxy => service(addresses.clone()),
        Server::ValkeyLocal => {
            let copies = addresses.iter().cloned().cycle().zip(cluster.targets());
            let zoned = copies.zip(server.zones(options.nodes));
            let near = zoned.filter_map(|(copy, zone)| (zone == CLIENTS_ZONE).then_some(copy));
            Entry::Replicas {
                seed,
                readers: near.collect(),
            }
        }
        _ => Entry::Cluster(seed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_of_valkey_has_a_copy_in_each_zone() {
        for primaries in [3, 6, 9] {
            let zones = Server::Valkey.zones(primaries);
            for shard in 0..primaries {
                let mut own = Vec::from_iter(zones[shard..].iter().copied().step_by(primaries));
                own.sort_unstable();
                assert_eq!(own, [0, 1, 2], "shard {shard} of {primaries}");
            }
        }
    }
}
