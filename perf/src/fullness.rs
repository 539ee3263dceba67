//! Whether a checked load runs with memory to spare or on a full cluster.

use std::io;

use hypercache_perf::checked::full::{self, MEMORY_LIMIT};
use hypercache_perf::checked::{Clients, Workload, quorum};
use hypercache_perf::servers::{Addresses, Cluster};

/// The keys that clients of a full cluster write: few, so that each is written again and again.
const WRITTEN_MAX: usize = 10_000;

#[derive(clap::Args)]
pub struct Fullness {
    /// Keep the nodes full, and use all three protocols at their default consistency
    #[arg(long)]
    pub full: bool,
}

impl Fullness {
    /// Sets up nodes that have not started yet.
    pub fn prepare(&self, cluster: &mut Cluster) {
        if self.full {
            cluster.all_protocols = true;
            cluster
                .env
                .push(("HYPERCACHE_MEMORY_LIMIT".into(), MEMORY_LIMIT.into()));
        }
    }

    pub fn start(&self, mut workload: Workload, cluster: &Cluster) -> io::Result<Clients> {
        if !self.full {
            return quorum::start(workload, &cluster.targets(), cluster.nodes.len());
        }
        workload.written = workload.written.min(WRITTEN_MAX);
        let nodes = cluster.addresses.iter().map(Addresses::client_ports);
        Ok(full::start(workload, &Vec::from_iter(nodes)))
    }

    /// Fails if the cluster was to be full and has evicted nothing.
    pub fn verify(&self, cluster: &Cluster) -> io::Result<()> {
        match self.full && cluster.total("evicted_items_total")? == 0.0 {
            true => hypercache_perf::fail("the nodes never became full"),
            false => Ok(()),
        }
    }
}
