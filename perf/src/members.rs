//! What members cost each other: real nodes of one core each start together on this machine, then sit idle.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::report::{Table, Targets};
use hypercache_perf::servers::{Cluster, EVERY_CPU, usage, usage_by_thread};

use crate::cases::seconds;

const READY: &str = "all ready after, s";
const DEAD: &str = "declared dead";
const IDLE: &str = "idle, % of a core each";

/// After this time the news of the start have died down.
const WARM_UP: Duration = Duration::from_secs(30);

/// Measures how clusters of several sizes form, and what an idle member costs
#[derive(clap::Args)]
pub struct Members {
    /// The targets compare the last size with the first
    #[arg(long, value_delimiter = ',', default_value = "5,50,100", value_parser = clap::value_parser!(u8).range(2..=250))]
    nodes: Vec<u8>,
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// How long to measure idle nodes. By default every node compares its replicas with every other in that time
    #[arg(long, default_value = "155", value_parser = seconds)]
    seconds: Duration,
}

impl Members {
    pub fn run(self) -> io::Result<()> {
        let mut table = Table::default();
        let rows: Vec<String> = self
            .nodes
            .iter()
            .map(|nodes| format!("{nodes} nodes"))
            .collect();
        for _ in 0..self.rounds {
            for (row, &nodes) in rows.iter().zip(&self.nodes) {
                self.measure(nodes.into(), row, &mut table)?;
            }
        }
        print!("{table}");
        let mut targets = Targets::default();
        if let [first, .., last] = &rows[..] {
            targets.at_most(
                &format!("{last}: {READY}"),
                table.get(last, READY).median(),
                60.0,
            );
            targets.at_most(&format!("{last}: {DEAD}"), table.get(last, DEAD).max(), 0.0);
            targets.at_most(
                &format!("an idle node among {last}, to {first}"),
                table.ratio(last, first, IDLE).median(),
                2.0,
            );
        }
        targets.finish()
    }

    fn measure(&self, nodes: usize, row: &str, table: &mut Table) -> io::Result<()> {
        let began = Instant::now();
        let env = [
            ("HYPERCACHE_MEMORY_LIMIT", "64MiB"),
            ("HYPERCACHE_JOIN_TIMEOUT", "1m"),
        ];
        let cluster = Cluster::start(nodes, EVERY_CPU, &env)?;
        table.push(row, READY, began.elapsed().as_secs_f64());
        let pids = cluster.pids();
        let each_s = |ns: u64| ns as f64 / 1e9 / nodes as f64;
        table.push(row, "CPU until then, s each", each_s(usage(&pids)?.ran_ns));
        sleep(WARM_UP);
        let of_cores =
            || io::Result::Ok(usage_by_thread(&pids)?.remove("core-0").unwrap_or_default());
        let (all, cores, began) = (usage(&pids)?, of_cores()?, Instant::now());
        sleep(self.seconds);
        let (all, cores) = (usage(&pids)? - all, of_cores()? - cores);
        let seconds = began.elapsed().as_secs_f64();
        table.push(row, IDLE, 100.0 * each_s(all.ran_ns) / seconds);
        table.push(
            row,
            "of that on the data core",
            100.0 * each_s(cores.ran_ns) / seconds,
        );
        table.push(
            row,
            "wake-ups/s each",
            all.wakes as f64 / nodes as f64 / seconds,
        );
        let dead = (0..nodes).map(|node| cluster.metric(node, "dist_nodes_dead_total"));
        table.push(row, DEAD, dead.sum::<io::Result<f64>>()?);
        Ok(())
    }
}
