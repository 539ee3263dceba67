//! What a cluster costs that nobody uses: heartbeats, comparisons of replicas and metrics of nodes that
//! hold data and have no clients.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::http::ask;
use hypercache_perf::servers::{ALL_THREADS, Cluster, EVERY_CPU, usage};

use crate::cases::seconds;
use crate::load::Load;
use crate::report::{Table, Targets};

const ROUNDS: usize = 2;

/// What all nodes together may take of one core, in per cent.
const PERCENT_MAX: f64 = 0.5;

/// How often a monitor reads the metrics.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);

/// Measures five nodes that hold a million keys and have no clients
#[derive(clap::Args)]
pub struct Options {
    /// For how long to measure, and to wait before that
    #[arg(long, default_value = "90", value_parser = seconds)]
    seconds: Duration,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let cluster = Cluster::start(5, EVERY_CPU, &[])?;
    Load::default().on(&cluster).store(0..1_000_000, None)?;
    sleep(options.seconds);
    let mut table = Table::default();
    let ways = [
        ("% of a core", "wake-ups/s", false),
        ("scraped: % of a core", "scraped: wake-ups/s", true),
    ];
    for (percent, wakes, scrapes) in ways.repeat(ROUNDS) {
        let (before, started) = (usage(&cluster.pids())?, Instant::now());
        while started.elapsed() < options.seconds {
            for node in cluster.addresses.iter().filter(|_| scrapes) {
                ask(&node.management, "GET", "/metrics")?;
            }
            sleep(SCRAPE_INTERVAL.min(options.seconds.saturating_sub(started.elapsed())));
        }
        let seconds = started.elapsed().as_secs_f64();
        for (thread, now) in usage(&cluster.pids())? {
            let used = now.since(before.get(&thread).copied().unwrap_or_default());
            if used.wakes > 0.0 {
                table.push(&thread, percent, 100.0 * used.ran_s / seconds);
                table.push(&thread, wakes, used.wakes / seconds);
            }
        }
    }
    print!("{table}");
    for (percent, ..) in ways {
        targets.figure_at_most(&table, ALL_THREADS, percent, PERCENT_MAX);
    }
    Ok(())
}
