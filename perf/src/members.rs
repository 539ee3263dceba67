//! What members cost each other: real nodes of one core each start together on this machine, then sit idle.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::servers::{ALL_THREADS, Cluster, EVERY_CPU, usage};

use crate::cases::seconds;
use crate::report::{Table, Targets};

const READY: &str = "all ready after, s";
const DEAD: &str = "declared dead";
const IDLE: &str = "idle, % of a core each";

/// After this time the news of the start have died down.
const WARM_UP: Duration = Duration::from_secs(30);

/// Measures how clusters of several sizes form, and what an idle member costs
#[derive(clap::Args)]
pub struct Options {
    /// The targets compare the last size with the first
    #[arg(long, value_delimiter = ',', default_value = "5,50,100", value_parser = clap::value_parser!(u8).range(2..=250))]
    nodes: Vec<u8>,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// How long to measure idle nodes. By default every node compares its replicas with every other in that time
    #[arg(long, default_value = "155", value_parser = seconds)]
    seconds: Duration,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let mut table = Table::default();
    for nodes in options.nodes.repeat(options.rounds) {
        let (row, began) = (format!("{nodes} nodes"), Instant::now());
        let settings = [("MEMORY_LIMIT", "64MiB"), ("JOIN_TIMEOUT", "1m")];
        let cluster = Cluster::start(nodes.into(), EVERY_CPU, &settings)?;
        table.push(&row, READY, began.elapsed().as_secs_f64());
        let ran_s = || usage(&cluster.pids()).map(|all| all[ALL_THREADS].ran_s / f64::from(nodes));
        table.push(&row, "CPU until then, s each", ran_s()?);
        sleep(WARM_UP);
        let (before, began) = (ran_s()?, Instant::now());
        sleep(options.seconds);
        let share = (ran_s()? - before) / began.elapsed().as_secs_f64();
        table.push(&row, IDLE, 100.0 * share);
        table.push(&row, DEAD, cluster.total("dist_nodes_dead_total")?);
    }
    print!("{table}");
    if let [first, .., last] = &table.rows[..] {
        targets.figure_at_most(&table, last, READY, 60.0);
        targets.at_most(&format!("{last}: {DEAD}"), table.get(last, DEAD).max(), 0.0);
        let what = format!("an idle node among {last}, to {first}");
        targets.at_most(&what, table.ratio(last, first, IDLE).median(), 2.0);
    }
    Ok(())
}
