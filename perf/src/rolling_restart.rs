//! Restarts all nodes in turn, as Kubernetes does it for a new image, under a load that checks every
//! answer. They may run an older release at first, which is then updated.

use std::io;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::checked::Workload;
use hypercache_perf::connection::{Connection, PATIENCE};
use hypercache_perf::http::request;
use hypercache_perf::install;
use hypercache_perf::servers::{id, this_build};

use crate::cases::timed;
use crate::fullness::Fullness;
use crate::report::{Table, Targets};

/// How long the load runs before the first restart and after the last one.
const CALM: Duration = Duration::from_secs(2);

/// How long the load takes to turn a full cluster over.
const FILLING: Duration = Duration::from_secs(15);

/// How often to ask whether something has come about.
const POLL: Duration = Duration::from_millis(50);

/// What the whole restart may take, in seconds, and items a second that a node gets back.
const RESTART_MAX: f64 = 60.0;
const ITEMS_MIN: f64 = 300_000.0;

/// Restarts all nodes in turn under a load that checks every answer
#[derive(clap::Args)]
pub struct Options {
    #[arg(default_value_t = 1_000_000)]
    keys: usize,
    #[arg(default_value_t = 4_000)]
    requests_per_second: u32,
    #[arg(default_value_t = 16)]
    clients: usize,
    /// The older release that the nodes run at first
    #[arg(long)]
    from: Option<PathBuf>,
    #[command(flatten)]
    fullness: Fullness,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let first = options.from.clone().unwrap_or(this_build()?);
    let mut cluster = install::cluster(&[])?;
    options.fullness.prepare(&mut cluster);
    let mut cluster = cluster.launch_all(&first)?;
    let workload = Workload {
        keys: options.keys,
        written: options.keys / 10,
        clients: options.clients,
        requests_per_second: options.requests_per_second,
        patience: Duration::from_secs(5),
        seed: 7,
    };
    let clients = options.fullness.start(workload, &cluster)?;
    sleep(if options.fullness.full { FILLING } else { CALM });
    let (mut table, began) = (Table::default(), Instant::now());
    for node in 0..cluster.nodes.len() {
        table.push(&id(node), "to drain, s", timed(|| cluster.stop(node))?);
        let bootstrap = timed(|| cluster.launch(node))?;
        let items = cluster.metric(node, "items")?;
        table.push(&id(node), "to get its items, s", bootstrap);
        table.push(&id(node), "items", items);
        table.push(&id(node), "items/s", items / bootstrap);
    }
    let took = began.elapsed().as_secs_f64();
    // What only this release knows works once all nodes run it.
    let mut client = Connection::connect(&cluster.addresses[0].api, PATIENCE)?;
    let conditional = request("PUT", "/v1/cache/updated", "If-None-Match: *\r\n", b"v");
    let deadline = Instant::now() + PATIENCE;
    while client.exchange(&conditional)?.status != 200 {
        if Instant::now() > deadline {
            return hypercache_perf::fail("conditional writes do not work after the restart");
        }
        sleep(POLL);
    }
    sleep(CALM);
    let report = clients.finish()?;
    options.fullness.verify(&cluster)?;
    print!("{table}\n{report}");
    targets.at_most("the whole restart, s", took, RESTART_MAX);
    // Few keys give no rate, and in an update it depends on the older release that sends them.
    if options.keys >= 1_000_000 && options.from.is_none() && !options.fullness.full {
        let rates = (0..cluster.nodes.len()).map(|node| table.get(&id(node), "items/s").median());
        let slowest = rates.fold(f64::INFINITY, f64::min);
        targets.at_least("the slowest node, items/s", slowest, ITEMS_MIN);
    }
    targets.at_most("promises broken", report.findings.len() as f64, 0.0);
    Ok(())
}
