//! What busy polling gains at a low rate, and that it costs nothing when a node is idle or saturated.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::fail;
use hypercache_perf::http::ask;
use hypercache_perf::servers::{ALL_THREADS, Cluster, Settings, pin, usage};

use crate::cases::{Timing, seconds};
use crate::files::Folder;
use crate::load::Load;
use crate::peer::Peer;
use crate::report::{Table, Targets};

const POLLING: &str = "polling";
const SLEEPING: &str = "not polling";
const VALKEY: &str = "Valkey";

/// With a limit that equals its one CPU, a node is in the place of a pod with exclusive CPUs.
const SERVERS: [(&str, Peer, Settings); 3] = [
    (
        POLLING,
        Peer::HypercacheRedis,
        &[("CPU_LIMIT", "1"), ("PIN_CORES", "required")],
    ),
    (SLEEPING, Peer::HypercacheRedis, &[("BUSY_POLL", "0")]),
    (VALKEY, Peer::Valkey, &[]),
];

/// What a round trip with polling may take, to Valkey's.
const LATENCY_MAX: [(&str, f64); 2] = [("p50 us", 0.75), ("p99 us", 0.85)];

/// What a request to a saturated node may cost with polling, to one without: the same, within the
/// noise of CPU time.
const SATURATED_MAX: f64 = 1.03;

/// Longer than a node polls, and than it takes to publish its counters.
const SETTLE: Duration = Duration::from_millis(300);

/// How often an idle node is probed and scraped.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

const IDLE_CPU: &str = "idle: % of a CPU";
const IDLE_POLLING: &str = "idle: polling, us";

/// Measures the round trip of a GET with busy polling and without, beside Valkey
#[derive(clap::Args)]
pub struct Options {
    /// Requests a second
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// For how many seconds to measure the idle nodes
    #[arg(long, default_value = "10", value_parser = seconds)]
    idle: Duration,
    /// The nodes' HYPERCACHE_IO_DRIVER
    #[arg(long, default_value = "epoll")]
    driver: String,
    #[command(flatten)]
    timing: Timing,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    let files = Folder::new();
    let (mut running, mut paced, mut saturated) = (Vec::new(), Vec::new(), Vec::new());
    for (name, peer, settings) in SERVERS {
        let settings = [settings, &[("IO_DRIVER", &*options.driver)]].concat();
        let Some((server, load)) = peer.start(&Load::default(), &settings, &files)? else {
            return fail("valkey-server must be on the PATH");
        };
        let load = load.stored()?;
        paced.push(load.variant(name, |load| {
            (load.rate, load.connections) = (Some(options.rate), 8);
        }));
        if peer != Peer::Valkey {
            saturated.push(load.variant(format!("saturated, {name}"), |_| {}));
        }
        running.push((name, server));
    }
    let nodes = &running[..saturated.len()];
    if nodes[0].1.metric(0, "busy_poll_seconds")? == 0.0 {
        return fail("the node does not poll: under a CPU quota, set HYPERCACHE_BUSY_POLL");
    }

    let latency = options.timing.measure(&paced)?;
    print!("{latency}");
    for (column, bound) in LATENCY_MAX {
        let reached = latency.ratio(POLLING, VALKEY, column).median();
        targets.at_most(&format!("{column}, to Valkey"), reached, bound);
    }

    let cost = options.timing.measure(&saturated)?;
    print!("{cost}");
    targets.cost_at_most(&cost, &saturated[0].name, &saturated[1].name, SATURATED_MAX);

    let idle = measure_idle(nodes, options.idle)?;
    print!("{idle}");
    targets.figure_at_most(&idle, POLLING, IDLE_POLLING, 0.0);
    Ok(())
}

/// Measures nodes that are only probed and scraped.
fn measure_idle(nodes: &[(&str, Cluster)], duration: Duration) -> io::Result<Table> {
    let read = |(_, node): &(&str, Cluster)| {
        let polling_s = node.metric(0, "core_polling_seconds_total")?;
        Ok((usage(&node.pids())?[ALL_THREADS].ran_s, polling_s))
    };
    let read_all = || nodes.iter().map(read).collect::<io::Result<Vec<_>>>();
    sleep(SETTLE);
    let (before, started) = (read_all()?, Instant::now());
    while started.elapsed() < duration {
        for (_, node) in nodes {
            ask(&node.addresses[0].api, "GET", "/healthz")?;
            ask(&node.addresses[0].management, "GET", "/metrics")?;
        }
        sleep(PROBE_INTERVAL);
    }
    let (after, seconds) = (read_all()?, started.elapsed().as_secs_f64());
    let mut table = Table::default();
    for (((name, _), before), after) in nodes.iter().zip(before).zip(after) {
        table.push(name, IDLE_CPU, 100.0 * (after.0 - before.0) / seconds);
        table.push(name, IDLE_POLLING, 1e6 * (after.1 - before.1));
    }
    Ok(table)
}
