//! How well a full cluster predicts its hit ratio at other sizes, against real runs at those sizes.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use hypercache_perf::fail;
use hypercache_perf::servers::Cluster;

use crate::full::{Trace, hit_ratio, start};
use crate::report::{Table, Targets};

const FACTORS: [f64; 3] = [0.5, 2.0, 4.0];
const KEYS_PER_ITEM: usize = 20;
const READS_PER_ITEM: usize = 50;
const ERROR_POINTS_MAX: f64 = 2.0;

/// How long cores may take to publish their last counts.
const PUBLISHED: Duration = Duration::from_secs(3);

/// Compares the estimated hit ratios of a full cluster with real runs at the other sizes
#[derive(clap::Args)]
pub struct Options {
    #[arg(long, default_value_t = 5)]
    nodes: usize,
    /// What each node holds
    #[arg(long, default_value_t = 40_000)]
    items: usize,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    // The estimates include the cold start, so nothing warms up.
    let trace = Trace {
        keys: KEYS_PER_ITEM * options.items,
        warm_up: 0,
        reads: READS_PER_ITEM * options.items,
    };
    let replay = |factor: f64| {
        let items = (factor * options.items as f64) as usize;
        let cluster = start(&vec![""; options.nodes], items)?;
        io::Result::Ok((hit_ratio(&cluster, options.nodes, trace)?, cluster))
    };
    let (_, cluster) = replay(1.0)?;
    sleep(PUBLISHED);
    let estimates = FACTORS.map(|factor| estimate(&cluster, factor));
    drop(cluster);
    let mut table = Table::default();
    for (factor, estimate) in FACTORS.into_iter().zip(estimates) {
        let (row, estimate, (real, _)) = (format!("{factor} times"), estimate?, replay(factor)?);
        table.push(&row, "estimated hits, %", estimate);
        table.push(&row, "real hits, %", real);
        let error = (estimate - real).abs();
        targets.at_most(&format!("{row}: error, points"), error, ERROR_POINTS_MAX);
    }
    print!("{table}");
    Ok(())
}

/// The mean of the nodes' estimates, in percent.
fn estimate(cluster: &Cluster, factor: f64) -> io::Result<f64> {
    let mut sum = 0.0;
    for node in 0..cluster.nodes.len() {
        let samples = cluster.samples(node, "estimated_hit_ratio")?;
        let label = format!("factor=\"{factor}\"");
        match samples.iter().find(|(labels, _)| labels.contains(&label)) {
            Some((_, ratio)) => sum += ratio,
            None => return fail(format!("node {node} has no estimate for {label}")),
        }
    }
    Ok(100.0 * sum / cluster.nodes.len() as f64)
}
