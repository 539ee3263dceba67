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
use hypercache_perf::load::{Load, Outcome};
use hypercache_perf::report::Targets;
use hypercache_perf::servers::{Cluster, pin, samples};

use crate::cases::seconds;
use crate::large_answers;

/// The longest piece of work that is allowed, as metrics name it.
const LONGEST: &str = "over=\"2ms\"";

/// Keys that the light load asks for. Others are numbered from here on.
const KEYS_ASKED: usize = 10_000;

/// Requests a second of the light load, and PUTs a second that fill a node beside it.
const RATE: u32 = 2_000;
const FILL_RATE: u32 = 100_000;

/// For how long a node remembers its longest pieces of work at most.
const FORGOTTEN: Duration = Duration::from_secs(61);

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
pub struct Stalls {
    #[arg(value_enum, default_values_t = Circumstance::value_variants().iter().copied())]
    circumstances: Vec<Circumstance>,
    #[arg(long, default_value_t = 1_000_000)]
    items: usize,
    /// For how long to measure, if what happens does not take longer
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
}

impl Stalls {
    pub fn run(self) -> io::Result<()> {
        pin(1)?;
        let (large, others): (Vec<_>, Vec<_>) = self
            .circumstances
            .iter()
            .partition(|&&one| one == Circumstance::Large);
        if !others.is_empty() {
            println!(
                "\n| circumstance, node | longest piece, CPU ms | p99.9 quiet, us | p99.9 meanwhile, us |\n\
             |---|---|---|---|"
            );
        }
        let mut all = Vec::new();
        for circumstance in others {
            all.extend(self.measure(circumstance)?);
        }
        let mut targets = Targets::default();
        if !large.is_empty() {
            large_answers::measure(self.seconds, &mut targets)?;
        }
        for (node, too_long) in all {
            let what = format!("{node}: pieces of more than 2 ms of CPU");
            targets.at_most(&what, too_long, 0.0);
        }
        targets.finish()
    }

    /// Prints what became of each node; how many pieces of work were too long.
    fn measure(&self, circumstance: Circumstance) -> io::Result<Vec<(String, f64)>> {
        use Circumstance::{Clear, Eviction, Expiry, Growth, Large, Scrape, Transfer};
        let capacity = match circumstance {
            Eviction => self.items.to_string(),
            _ => "0".to_owned(),
        };
        let env = [
            ("HYPERCACHE_CAPACITY", &*capacity),
            ("HYPERCACHE_TRANSFER_RATE", "0"),
        ];
        let count = if circumstance == Transfer { 2 } else { 1 };
        let mut cluster = Cluster::start(count, &[0], &env)?;
        let management = cluster.addresses[0].management.clone();
        let mut light = Load {
            targets: vec![cluster.addresses[0].api.clone()],
            connections: 8,
            rate: Some(RATE),
            keys: 0..KEYS_ASKED,
            // Where keys vanish they cannot be asked for.
            put_percent: if matches!(circumstance, Eviction | Clear) {
                100
            } else {
                0
            },
            duration: self.seconds,
            ..Load::default()
        };
        light.store(None)?;
        let mut items = Load {
            keys: KEYS_ASKED..KEYS_ASKED + self.items,
            ..light.clone()
        };
        if circumstance == Expiry {
            items.keys.end = items.keys.end.min(KEYS_ASKED + 1_000_000);
            items.query = TTL.0;
        }
        if circumstance != Growth {
            items.store(None)?;
        }
        let stored = Instant::now();
        sleep(FORGOTTEN);
        let served = [cluster.pids()[0]];
        let quiet = light.measure(&served)?;
        let before = too_long(&management)?;

        let whole = self.items as f64;
        light.duration = self.seconds.max(match circumstance {
            Growth => Duration::from_secs_f64(whole / f64::from(FILL_RATE)),
            Expiry => (TTL.1 + Duration::from_secs(1)).saturating_sub(stored.elapsed()),
            Transfer => Duration::from_secs_f64(whole / COPIED_MIN),
            _ => Duration::ZERO,
        });
        let busy = thread::scope(|scope| {
            let busy = scope.spawn(|| light.measure(&served));
            match circumstance {
                Growth => items.store(Some(FILL_RATE))?,
                Expiry | Large => {}
                Eviction => {
                    let more = self.seconds.as_secs() as usize * FILL_RATE as usize;
                    items.keys = items.keys.end..items.keys.end + more;
                    items.store(Some(FILL_RATE))?;
                }
                Clear => drop(ask(&management, "POST", "/clear")?),
                Scrape => {
                    while !busy.is_finished() {
                        ask(&management, "GET", "/metrics")?;
                        sleep(Duration::from_millis(100));
                    }
                }
                Transfer => {
                    cluster.stop(1)?;
                    cluster.launch(1)?;
                    cluster.await_data(1)?;
                }
            }
            let busy = busy.join();
            busy.unwrap_or_else(|_| Err(io::Error::other("the load panicked")))
        })?;

        let mut all = Vec::new();
        for (node, addresses) in cluster.addresses.iter().enumerate() {
            let name = match (circumstance, node) {
                (Transfer, 0) => "Transfer, who has the items".to_owned(),
                (Transfer, _) => "Transfer, who gets them".to_owned(),
                _ => format!("{circumstance:?}"),
            };
            let (kind, ms) = longest(&addresses.management)?;
            let seen = match node {
                0 => format!("{:.0} | {:.0}", slowest_us(&quiet), slowest_us(&busy)),
                _ => " | ".to_owned(),
            };
            println!("| {name} | {ms:.2} ({kind}) | {seen} |");
            let earlier = if node == 0 { before } else { 0.0 };
            all.push((name, too_long(&addresses.management)? - earlier));
        }
        Ok(all)
    }
}

fn slowest_us(outcome: &Outcome) -> f64 {
    outcome.latency_ns.value_at_quantile(0.999) as f64 / 1e3
}

/// The kind of the longest piece of work, and its milliseconds of CPU.
fn longest(management: &str) -> io::Result<(String, f64)> {
    let metrics = ask(management, "GET", "/metrics")?;
    let pieces = samples(&metrics, "work_longest_cpu_seconds");
    let longest = pieces.max_by(|one, other| one.1.total_cmp(&other.1));
    let (labels, seconds) = longest.ok_or_else(|| io::Error::other("no work is measured"))?;
    let kind = labels.split("work=\"").nth(1);
    let kind = kind.and_then(|rest| rest.split('"').next());
    Ok((kind.unwrap_or_default().to_owned(), 1e3 * seconds))
}

/// How many pieces had the CPU for too long so far.
fn too_long(management: &str) -> io::Result<f64> {
    let metrics = ask(management, "GET", "/metrics")?;
    let pieces = samples(&metrics, "work_long_total");
    let too_long = pieces.filter(|(labels, _)| labels.contains(LONGEST));
    Ok(too_long.map(|(_, count)| count).sum())
}
