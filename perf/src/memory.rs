//! What an item takes beside redis and memcached, whether what the node believes to take is what it
//! takes while sizes change, and what idle connections take.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::chance::Random;
use hypercache_perf::fail;
use hypercache_perf::http::request;
use hypercache_perf::servers::{Cluster, pin, resident_bytes};

use crate::cases::seconds;
use crate::files::Folder;
use crate::load::Load;
use crate::peer::Peer;
use crate::report::{Table, Targets};
use crate::tls;

/// Keys of one length: `key` and ten digits.
const KEYS_FROM: usize = 1_000_000_000;
const KEY_BYTES: f64 = 13.0;

/// What an item may take beyond its key and value.
const OVERHEAD_MAX: f64 = 32.0;

/// Idle connections, and what they may take.
const CONNECTIONS: usize = 10_000;
const IDLE_MIB_MAX: f64 = 100.0;

/// What the store may take under churn.
const CHURN_LIMIT: &str = "700MiB";

/// Writes and deletes of values whose sizes change.
struct Churn {
    what: &'static str,
    /// Sizes go through these ranges, each as likely at any magnitude. With each, how many keys it has: more than fit.
    ranges: [(usize, usize, usize); 4],
    /// How much more the process may take than its store believes to take.
    resident_max: f64,
}

const MIXED: Churn = Churn {
    what: "resident memory under churn, to what the store believes to take",
    ranges: [
        (16, 64 << 10, CHURN_KEYS),
        (16, 300, CHURN_KEYS),
        (300, 5000, CHURN_KEYS),
        (5000, 64 << 10, CHURN_KEYS),
    ],
    resident_max: 1.15,
};

/// About half of the keys fit, so overwrites and deletes leave holes anywhere.
const LARGE: Churn = Churn {
    what: "resident memory with large values, to what the store believes to take",
    ranges: [
        (16 << 10, 4 << 20, 2_000),
        (16 << 10, 64 << 10, 40_000),
        (512 << 10, 4 << 20, 800),
        (64 << 10, 512 << 10, 6_000),
    ],
    resident_max: 1.08,
};

/// For how long one range lasts.
const RANGE_S: u64 = 10;
/// The most keys that a range has.
const CHURN_KEYS: usize = 3_000_000;
/// One in so many operations deletes.
const DELETE_SHARE: usize = 10;
/// Bytes of requests sent before their answers are awaited.
const BATCH_BYTES: usize = 128 << 10;

/// What nodes count is published ten times a second, and memory settles a little later.
pub const SETTLED: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// What an item takes, beside redis and memcached
    Items,
    /// What the process takes beyond what the store believes, while sizes change
    Churn,
    /// The same with values from 16 KiB to the limit of 4 MiB
    Large,
    /// What idle connections take
    Idle,
}

/// Measures what items, changing sizes and idle connections take
#[derive(clap::Args)]
pub struct Options {
    #[arg(value_enum, default_values_t = Part::value_variants().iter().copied())]
    parts: Vec<Part>,
    #[arg(long, default_value_t = 5_000_000)]
    items: usize,
    /// How long each churn lasts
    #[arg(long, default_value = "120", value_parser = seconds)]
    seconds: Duration,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    pin(&[1])?;
    options.parts.iter().try_for_each(|part| match part {
        Part::Items => items(options.items, targets),
        Part::Churn => churn(&MIXED, options.seconds, targets),
        Part::Large => churn(&LARGE, options.seconds, targets),
        Part::Idle => idle(targets),
    })
}

/// By how many bytes the server of a load grows through some work.
fn growth(load: &Load, work: impl FnOnce() -> io::Result<()>) -> io::Result<f64> {
    let before = resident_bytes(load.pids[0])?;
    work()?;
    sleep(SETTLED);
    Ok(resident_bytes(load.pids[0])?.saturating_sub(before) as f64)
}

fn items(count: usize, targets: &mut Targets) -> io::Result<()> {
    const BEYOND: &str = "bytes per item beyond key and value";
    let (files, mut table) = (Folder::new(), Table::default());
    for peer in [Peer::Hypercache, Peer::Redis, Peer::Memcached] {
        let settings = [("MEMORY_LIMIT", "16GiB")];
        if let Some((_running, load)) = peer.start(&Load::default(), &settings, &files)? {
            let taken = growth(&load, || load.store(KEYS_FROM..KEYS_FROM + count, None))?;
            let each = taken / count as f64 - KEY_BYTES - load.value_bytes as f64;
            table.push(&load.name, BEYOND, each);
        }
    }
    print!("{table}");
    targets.figure_at_most(&table, "hypercache", BEYOND, OVERHEAD_MAX);
    Ok(())
}

/// Writes and deletes as fast as one connection can.
fn churn(churn: &Churn, duration: Duration, targets: &mut Targets) -> io::Result<()> {
    let cluster = Cluster::start(1, &[0], &[("MEMORY_LIMIT", CHURN_LIMIT)])?;
    let limit = cluster.metric(0, "memory_limit_bytes")?;
    let mut load = Load::default().on(&cluster);
    let mut pipeline = load.open()?;
    let (mut random, mut worst) = (Random::new(1), f64::NAN);
    let (started, mut looked) = (Instant::now(), Instant::now());
    while started.elapsed() < duration {
        let range = (started.elapsed().as_secs() / RANGE_S) as usize % churn.ranges.len();
        let (least, greatest, keys) = churn.ranges[range];
        let (mut bytes, mut count) = (Vec::new(), 0);
        while bytes.len() < BATCH_BYTES {
            let key = range * CHURN_KEYS + random.below(keys);
            let at = random.below(1 << 20) as f64 / f64::from(1 << 20);
            let size = least as f64 * (greatest as f64 / least as f64).powf(at);
            load.value_bytes = size as usize;
            match random.below(DELETE_SHARE) {
                0 => bytes.extend(request("DELETE", &format!("/v1/cache/key{key}"), "", b"")),
                _ => load.write(key, true, &mut bytes),
            }
            count += 1;
        }
        pipeline.ask(&bytes, count)?;
        if looked.elapsed() >= Duration::from_millis(100) {
            looked = Instant::now();
            let believed = cluster.metric(0, "store_bytes")?;
            // Once it is full: what a node takes without a store is nothing to compare with.
            if believed > 0.95 * limit {
                let resident = resident_bytes(cluster.pids()[0])? as f64;
                worst = worst.max(resident / believed);
            }
        }
    }
    if worst.is_nan() {
        return fail("the store never got full: give it more seconds");
    }
    targets.at_most(churn.what, worst, churn.resident_max);
    Ok(())
}

fn idle(targets: &mut Targets) -> io::Result<()> {
    let allowed = (CONNECTIONS + 100).to_string();
    let settings = [("CONNECTIONS", &*allowed), ("IDLE_TIMEOUT", "10m")];
    tls::with_and_without(&settings, |loads| {
        for load in loads {
            let (mut open, get) = (Vec::new(), request("GET", "/healthz", "", b""));
            let connect = |_| open.push_mut(load.open()?).ask(&get, 1);
            let taken = growth(&load, || (0..CONNECTIONS).try_for_each(connect))?;
            let what = format!("MiB of idle connections {}", load.name);
            targets.at_most(&what, taken / f64::from(1 << 20), IDLE_MIB_MAX);
        }
        Ok(())
    })
}
