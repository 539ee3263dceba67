//! Builds of the node beside each other: by how much each differs from the first, and whether that is
//! more than two nodes of the first build differ by.

use std::io;
use std::path::{Path, PathBuf};

use hypercache_perf::servers::{Cluster, pin};

use crate::cases::{SCENARIOS, Timing};
use crate::load::Load;
use crate::profile::instructions;
use crate::report::{CPU_US, Rounds};

/// Compares builds of the node; `perf/compare` makes them from two commits
#[derive(clap::Args)]
#[command(after_help = SCENARIOS)]
pub struct Options {
    /// The builds, two at least
    #[arg(required = true, num_args = 2..)]
    nodes: Vec<PathBuf>,
    /// Builds of the bench `instructions`, to compare their counts
    #[arg(long, num_args = 2)]
    benches: Vec<PathBuf>,
    #[arg(long, value_delimiter = ',', default_value = "get,get-p16,put,put-p16")]
    scenarios: Vec<Load>,
    /// auto, io_uring or epoll
    #[arg(long, default_value = "auto")]
    driver: String,
    #[command(flatten)]
    timing: Timing,
}

pub fn run(options: &Options) -> io::Result<()> {
    pin(&[1])?;
    println!("\n| scenario | build | first, {CPU_US} | to the first | equal nodes | verdict |");
    println!("|---|---|---|---|---|---|");
    let settings = [("IO_DRIVER", &*options.driver)];
    for scenario in &options.scenarios {
        let (mut running, mut cases) = (Vec::new(), Vec::new());
        for build in [&options.nodes[0]].into_iter().chain(&options.nodes) {
            let node = Cluster::new(1, &[0], &settings)?.launch_all(build)?;
            let mut case = scenario.on(&node).stored()?;
            case.name = cases.len().to_string();
            cases.push(case);
            running.push(node);
        }
        let table = options.timing.measure(&cases)?;
        let (first, equal) = (table.get("0", CPU_US), table.ratio("1", "0", CPU_US));
        for (case, build) in cases[2..].iter().zip(&options.nodes[1..]) {
            let (name, build) = (&scenario.name, build.display());
            let ratio = table.ratio(&case.name, "0", CPU_US);
            let verdict = verdict(&ratio, &equal);
            println!("| {name} | {build} | {first} | {ratio} | {equal} | {verdict} |");
        }
    }
    match &*options.benches {
        [first, second] => compare_instructions(first, second),
        _ => Ok(()),
    }
}

/// Whether the median lies outside of what equal nodes gave in any round.
fn verdict(ratio: &Rounds, equal: &Rounds) -> &'static str {
    match ratio.median() {
        median if median < equal.min() => "**less**",
        median if median > equal.max() => "**more**",
        _ => "within what equal nodes differ by",
    }
}

fn compare_instructions(first: &Path, second: &Path) -> io::Result<()> {
    let count = |bench: &Path| instructions::count(bench, bench.parent().unwrap_or(bench));
    let (first, second) = (count(first)?, count(second)?);
    println!("\n| instructions per request | first | second | ratio |\n|---|---|---|---|");
    for (case, one) in &first {
        if let Some((_, other)) = second.iter().find(|(name, _)| name == case) {
            println!("| {case} | {one:.1} | {other:.1} | {:.4} |", other / one);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_tells_something_only_beyond_that_of_equal_nodes() {
        let rounds = |values: &[f64]| Rounds(values.to_vec());
        let equal = rounds(&[1.1, 0.96, 1.0]);
        let within = verdict(&rounds(&[1.08, 1.04, 1.06]), &equal);
        assert_eq!(within, "within what equal nodes differ by");
        assert_eq!(verdict(&rounds(&[1.2, 1.2]), &equal), "**more**");
        assert_eq!(verdict(&rounds(&[0.8, 0.8]), &equal), "**less**");
    }
}
