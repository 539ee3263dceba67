//! Restarts five nodes in turn, as Kubernetes does it for a new image, under a load that checks every
//! answer. They may run an older release at first, which is then updated.

use std::io::{self, Write};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::checked::{Clients, Workload};
use hypercache_perf::http::{Client, request};
use hypercache_perf::report::{Table, Targets};
use hypercache_perf::servers::{Cluster, EVERY_CPU, beside, id};

const NODES: usize = 5;

/// How long the load runs before the first restart and after the last one.
const CALM: Duration = Duration::from_secs(2);

/// How often to ask whether something has come about.
const POLL: Duration = Duration::from_millis(50);

/// What the whole restart may take, in seconds, and items a second that a node gets back.
const RESTART_MAX: f64 = 60.0;
const ITEMS_MIN: f64 = 300_000.0;

/// Restarts five nodes in turn under a load that checks every answer
#[derive(clap::Args)]
pub struct RollingRestart {
    #[arg(default_value_t = 1_000_000)]
    keys: usize,
    #[arg(default_value_t = 4_000)]
    requests_per_second: u32,
    #[arg(default_value_t = 16)]
    clients: usize,
    /// The older release that the nodes run at first
    #[arg(long)]
    from: Option<PathBuf>,
}

impl RollingRestart {
    pub fn run(self) -> io::Result<()> {
        let mut cluster = match &self.from {
            Some(older) => Cluster::start_build(older, NODES, EVERY_CPU, &[])?,
            None => Cluster::start(NODES, EVERY_CPU, &[])?,
        };
        cluster.binary = beside("hypercache")?;
        let workload = Workload {
            keys: self.keys,
            written: self.keys / 10,
            clients: self.clients,
            requests_per_second: self.requests_per_second,
            patience: Duration::from_secs(5),
            seed: 7,
        };
        let clients = Clients::start(workload, &cluster.targets(), NODES)?;
        sleep(CALM);
        let (mut table, began) = (Table::default(), Instant::now());
        for node in 0..NODES {
            let stopped = Instant::now();
            cluster.stop(node)?;
            let started = Instant::now();
            cluster.launch(node)?;
            cluster.await_data(node)?;
            let bootstrap = started.elapsed().as_secs_f64();
            let items = cluster.metric(node, "items")?;
            let drained = (started - stopped).as_secs_f64();
            table.push(&id(node), "to drain, s", drained);
            table.push(&id(node), "to get its items, s", bootstrap);
            table.push(&id(node), "items", items);
            table.push(&id(node), "items/s", items / bootstrap);
        }
        let took = began.elapsed().as_secs_f64();
        // What only this release knows works once all nodes run it.
        let mut client = Client::connect(&cluster.addresses[0].api, Duration::from_secs(10))?;
        let conditional = request("PUT", "/v1/cache/updated", "If-None-Match: *\r\n", b"v");
        while {
            client.stream.write_all(&conditional)?;
            client.answer()?.status != 200
        } {
            sleep(POLL);
        }
        sleep(CALM);
        let report = clients.finish()?;
        print!("{table}\n{report}");
        let mut targets = Targets::default();
        targets.at_most("the whole restart, s", took, RESTART_MAX);
        // Few keys give no rate, and in an update it depends on the older release that sends them.
        if self.keys >= 1_000_000 && self.from.is_none() {
            let rates = (0..NODES).map(|node| table.get(&id(node), "items/s").median());
            let slowest = rates.fold(f64::INFINITY, f64::min);
            targets.at_least("the slowest node, items/s", slowest, ITEMS_MIN);
        }
        targets.at_most("promises broken", report.findings.len() as f64, 0.0);
        targets.finish()
    }
}
