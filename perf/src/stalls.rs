//! How long a node's core works without letting its loop turn, and what clients notice of it, while
//! the node has much else to do.
//!
//! Each circumstance has a node of its own (the transfer two), filled first. A light load at a fixed
//! rate runs twice: while there is nothing else, and while there is. The longest pieces of work come
//! from `/metrics`, which forget them after a minute: so long it waits when a node was filled.

use std::io;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::http::ask;
use hypercache_perf::joined;
use hypercache_perf::servers::{Cluster, pin};

use crate::cases::seconds;
use crate::load::Load;
use crate::report::{Table, Targets};
use crate::{large_answers, tls};

/// The longest piece of work that is allowed, as metrics name it.
const LONGEST: &str = "2ms";

/// Keys that the light load asks for. Others are numbered from here on.
const KEYS_ASKED: usize = 10_000;

/// Requests a second of the light load, and PUTs a second that fill a node beside it.
const RATE: u32 = 2_000;
const FILL_RATE: u32 = 100_000;

/// For how long a node remembers its longest pieces of work at most.
pub const FORGOTTEN: Duration = Duration::from_secs(61);

/// Life of items that expire: longer than it takes to store a million, to forget that, and to
/// measure the light load alone.
const TTL: (&str, Duration) = ("?ttl=90s", Duration::from_secs(90));

/// How many items a second a node that comes back empty gets at least.
const COPIED_MIN: f64 = 300_000.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Circumstance {
    /// An empty node is filled with all items
    Growth,
    /// A million items expire, as fast as they were stored
    Expiry,
    /// A node that holds as many items as it may gets others
    Eviction,
    /// `POST /clear`
    Clear,
    /// `/metrics` is read ten times a second
    Scrape,
    /// One of two nodes leaves and comes back empty
    Transfer,
    /// Other clients read values of 1 MiB, in the clear and under TLS
    Large,
}

/// Measures how long a busy node's cores are held up
#[derive(clap::Args)]
pub struct Options {
    #[arg(value_enum, default_values_t = Circumstance::value_variants().iter().copied())]
    circumstances: Vec<Circumstance>,
    #[arg(long, default_value_t = 1_000_000)]
    items: usize,
    /// For how long to measure, if what happens does not take longer
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    for &circumstance in &options.circumstances {
        match circumstance {
            Circumstance::Large => tls::with_and_without(&[], |loads| {
                large_answers::measure(loads, options.seconds, targets)
            })?,
            _ => measure(circumstance, options, targets)?,
        }
    }
    Ok(())
}

fn measure(circumstance: Circumstance, options: &Options, targets: &mut Targets) -> io::Result<()> {
    use Circumstance::{Clear, Eviction, Expiry, Growth, Large, Scrape, Transfer};
    let &Options { items, seconds, .. } = options;
    let capacity = if circumstance == Eviction { items } else { 0 }.to_string();
    let settings = [("CAPACITY", &*capacity), ("TRANSFER_RATE", "0")];
    let roles: &[&str] = match circumstance {
        Transfer => &[", who has the items", ", who gets them"],
        _ => &[""],
    };
    let mut cluster = Cluster::start(roles.len(), &[0], &settings)?;
    let management = cluster.addresses[0].management.clone();
    let light = Load {
        targets: vec![cluster.addresses[0].api.clone()],
        connections: 8,
        rate: Some(RATE),
        keys: 0..KEYS_ASKED,
        // Where keys vanish they cannot be asked for.
        put_percent: 100 * usize::from(matches!(circumstance, Eviction | Clear)),
        ..Load::default()
    };
    let (light, end) = (light.stored()?, KEYS_ASKED + items);
    match circumstance {
        Growth => {}
        Expiry => light
            .variant("expiring", |load| load.query = TTL.0)
            .store(KEYS_ASKED..KEYS_ASKED + items.min(1_000_000), None)?,
        _ => light.store(KEYS_ASKED..end, None)?,
    }
    let stored = Instant::now();
    sleep(FORGOTTEN);
    let quiet = light.measure(seconds)?;
    // The second node starts again.
    let before = [longer_than(LONGEST, &cluster, 0)?, 0.0];

    let duration = seconds.max(match circumstance {
        Growth => Duration::from_secs_f64(items as f64 / f64::from(FILL_RATE)),
        Expiry => (TTL.1 + Duration::from_secs(1)).saturating_sub(stored.elapsed()),
        Transfer => Duration::from_secs_f64(items as f64 / COPIED_MIN),
        _ => Duration::ZERO,
    });
    let busy = thread::scope(|scope| {
        let busy = scope.spawn(|| light.measure(duration));
        match circumstance {
            Growth => light.store(KEYS_ASKED..end, Some(FILL_RATE))?,
            Expiry | Large => {}
            Eviction => {
                let more = seconds.as_secs() as usize * FILL_RATE as usize;
                light.store(end..end + more, Some(FILL_RATE))?;
            }
            Clear => drop(ask(&management, "POST", "/clear")?),
            Scrape => {
                while !busy.is_finished() {
                    ask(&management, "GET", "/metrics")?;
                    sleep(Duration::from_millis(100));
                }
            }
            Transfer => cluster.stop(1).and_then(|()| cluster.launch(1))?,
        }
        joined(busy.join())
    })?;

    let mut table = Table::default();
    for (node, role) in roles.iter().enumerate() {
        let (name, (kind, ms)) = (format!("{circumstance:?}{role}"), longest(&cluster, node)?);
        table.push(&format!("{name} ({kind})"), "longest piece, CPU ms", ms);
        let what = format!("{name}: pieces of more than 2 ms of CPU");
        let too_long = longer_than(LONGEST, &cluster, node)? - before[node];
        targets.at_most(&what, too_long, 0.0);
    }
    for (column, outcome) in [("p99.9 quiet, us", quiet), ("p99.9 meanwhile, us", busy)] {
        let us = outcome.latency_ns.value_at_quantile(0.999) as f64 / 1e3;
        table.push(&table.rows[0].clone(), column, us);
    }
    print!("{table}");
    Ok(())
}

/// The kind of the longest piece of work, and its milliseconds of CPU.
pub fn longest(cluster: &Cluster, node: usize) -> io::Result<(String, f64)> {
    let pieces = cluster.samples(node, "work_longest_cpu_seconds")?;
    let longest = pieces.iter().max_by(|one, other| one.1.total_cmp(&other.1));
    let (labels, seconds) = longest.ok_or_else(|| io::Error::other("no work is measured"))?;
    let kind = labels.split("work=\"").nth(1);
    let kind = kind.and_then(|rest| rest.split('"').next());
    Ok((kind.unwrap_or_default().to_owned(), 1e3 * seconds))
}

/// How many pieces had the CPU for longer than one of the metric's thresholds so far.
pub fn longer_than(threshold: &str, cluster: &Cluster, node: usize) -> io::Result<f64> {
    let label = format!("over=\"{threshold}\"");
    let pieces = cluster.samples(node, "work_long_total")?;
    let too_long = pieces.iter().filter(|(labels, _)| labels.contains(&label));
    Ok(too_long.map(|(_, count)| count).sum())
}
