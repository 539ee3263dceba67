//! A cluster under random faults for a given time, and a load that checks every answer: a
//! node is killed or told to stop and starts again empty, or hangs for a while, or wall clocks step.
//!
//! There is one fault at a time: the next one waits until every node is ready, so that a
//! majority of the owners of every key has its data. What clients can expect then is what
//! docs/consistency.md promises with stable membership. Only clocks stay as they were set, right or
//! wrong, while other faults come: nothing may depend on them.
//!
//! The working set is constant: the same keys are overwritten and deleted. So memory must
//! not grow once the load has been everywhere: what is resident at the end is compared with
//! the most that was in the first fifth of the time. A node that starts again gives back what it
//! leaked, so the first one is never restarted, it only hangs: it is the one whose memory tells.
//!
//! That load gives each key one writer. After the last fault, all clients mix writes on a few keys.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hypercache_perf::chance::Random;
use hypercache_perf::checked::{Clients, Workload};
use hypercache_perf::connection::Connection;
use hypercache_perf::http::request;
use hypercache_perf::install;
use hypercache_perf::servers::{Cluster, await_that, id, resident_bytes, this_build};
use rustix::process::Signal;

use crate::fullness::Fullness;
use crate::hot_keys;
use crate::report::Targets;
use crate::wall_clocks::WallClocks;

/// The node that lives as long as the cluster.
const ELDEST: usize = 0;

/// How much memory it may have at the end, to the most in the first fifth of the time.
const GROWTH_MAX: f64 = 1.3;

/// Clocks are wrong by up to 2^30 seconds: 34 years.
const WRONG_BITS: usize = 31;

/// Enough keys for every node to own one.
const PROBE_KEYS: usize = 16;

/// Plants random faults in a cluster under a load that checks every answer
#[derive(clap::Args)]
pub struct Options {
    #[arg(default_value_t = 600)]
    seconds: u64,
    #[arg(default_value_t = 100_000)]
    keys: usize,
    #[arg(default_value_t = 4_000)]
    requests_per_second: u32,
    #[arg(default_value_t = 16)]
    clients: usize,
    /// Chooses the same faults again
    #[arg(long, env = "HC_SOAK_SEED")]
    seed: Option<u64>,
    #[command(flatten)]
    fullness: Fullness,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_err(io::Error::other)?.as_millis() as u64;
    let seed = options.seed.unwrap_or(now);
    println!("HC_SOAK_SEED={seed}");
    let clocks = WallClocks::new();
    // They would all take the first CPU for their own.
    let mut cluster = install::cluster(&[("PIN_CORES", "false")])?;
    let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    cluster.env.extend(clocks.env().map(owned));
    cluster.all_protocols = true;
    options.fullness.prepare(&mut cluster);
    let mut cluster = cluster.launch_all(&this_build()?)?;
    let workload = Workload {
        keys: options.keys,
        written: options.keys,
        clients: options.clients,
        requests_per_second: options.requests_per_second,
        patience: Duration::from_secs(2),
        seed,
    };
    let clients = options.fullness.start(workload, &cluster)?;
    let whole = Duration::from_secs(options.seconds);
    let (began, mut random) = (Instant::now(), Random::new(seed));
    let eldest = cluster.pids()[ELDEST];
    let (mut early, mut faults) = (resident_bytes(eldest)?, 0);
    while began.elapsed() < whole && clients.findings() == 0 {
        disturb(&mut cluster, &clocks, &clients, &mut random, began)?;
        if began.elapsed() < whole / 5 {
            early = early.max(resident_bytes(eldest)?);
        }
        faults += 1;
    }
    let grown = resident_bytes(eldest)? as f64 / early as f64;
    let report = clients.finish()?;
    options.fullness.verify(&cluster)?;
    print!("\n{faults} faults in {:.0?}\n\n{report}", began.elapsed());
    targets.at_most("promises broken", report.findings.len() as f64, 0.0);
    let what = "memory of the first node at the end, to the most in the first fifth";
    targets.at_most(what, grown, GROWTH_MAX);
    await_links(&cluster)?;
    let failures = hot_keys::mix(&cluster.addresses, seed, whole / 10, &options.fullness);
    targets.at_most(hot_keys::FAILED_MIXES, failures as f64, 0.0);
    Ok(())
}

/// Plants one fault, and returns a while after all nodes are ready again. What it chooses does not
/// depend on how the nodes take it.
fn disturb(
    cluster: &mut Cluster,
    clocks: &WallClocks,
    clients: &Clients,
    random: &mut Random,
    began: Instant,
) -> io::Result<()> {
    let (node, how) = (random.below(cluster.nodes.len()), random.below(4));
    // Shorter than it takes to be found dead as often as longer.
    let span_ms = 100 << random.below(7);
    let span = Duration::from_millis((span_ms + random.below(span_ms)) as u64);
    let calm = Duration::from_millis(random.below(1_000) as u64);
    let at = began.elapsed();
    let what = match how {
        0 if node != ELDEST => {
            cluster.nodes[node] = None;
            sleep(span);
            cluster.launch(node)?;
            format!("{} was killed and gone for {span:.0?}", id(node))
        }
        1 if node != ELDEST => {
            cluster.stop(node)?;
            sleep(span);
            cluster.launch(node)?;
            format!("{} was told to stop and gone for {span:.0?}", id(node))
        }
        2 => step_clocks(clocks, node, cluster.nodes.len(), random),
        _ => {
            cluster.signal(node, Signal::STOP)?;
            // Who has asked it waits in vain; the others are sent elsewhere, as a load
            // balancer does it.
            clients.set_in_service(node, false);
            sleep(span);
            cluster.signal(node, Signal::CONT)?;
            await_links(cluster)?;
            format!("{} hung for {span:.0?}", id(node))
        }
    };
    cluster.await_ready()?;
    clients.set_in_service(node, true);
    println!(
        "{:8.1} s  {what}; all were ready after {:.1?}",
        at.as_secs_f64(),
        began.elapsed() - at
    );
    sleep(calm);
    Ok(())
}

/// Waits until every node reaches every other. After a timeout, a link stays down until its next
/// probe, even if the peer was never suspected. For that long the peer's fault is not over.
fn await_links(cluster: &Cluster) -> io::Result<()> {
    for (node, address) in cluster.targets().iter().enumerate() {
        let mut client = Connection::open(address)?;
        for key in 0..PROBE_KEYS {
            // Nobody writes these keys, so the reads repair nothing that the load checks.
            let target = format!("/v1/cache/probe{key}");
            let read = request("GET", &target, "X-Cache-Consistency: ALL\r\n", b"");
            await_that(&format!("{} reaches all owners", id(node)), || {
                Ok(client.exchange(&read)?.status == 404)
            })?;
        }
    }
    Ok(())
}

/// Sets the wall clocks of this node or of all `count`: right, or wrong by seconds to years.
fn step_clocks(clocks: &WallClocks, node: usize, count: usize, random: &mut Random) -> String {
    let by_s = 1 << random.below(WRONG_BITS);
    let ahead_s = [0, by_s, -by_s][random.below(3)];
    let (nodes, whose) = match random.below(2) {
        0 => (0..count, "all wall clocks are".to_owned()),
        _ => (node..node + 1, format!("{}'s wall clock is", id(node))),
    };
    nodes.for_each(|node| clocks.set(&id(node), ahead_s));
    format!("{whose} wrong by {ahead_s:+} s now")
}
