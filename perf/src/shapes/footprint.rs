//! What memory buys on three pods, beside Valkey Cluster: the resident bytes of a small item, and the hit ratio in
//! equal resident memory.
//!
//! Both count what the processes grow by. What they take empty matters at this size, and not in a pod of gigabytes.

use std::io;
use std::num::NonZero;
use std::thread::sleep;

use clap::ValueEnum;
use hypercache_perf::chance::{Random, Zipf};
use hypercache_perf::connection::Connection;
use hypercache_perf::fail;
use hypercache_perf::servers::number_after;

use super::application::{Application, Verb};
use super::deployment::{Blueprint, COPIES, Deployment};
use super::traces::Trace;
use crate::faults::{System, check_full};
use crate::memory::SETTLED;
use crate::report::{Table, Targets};
use crate::valkey_cluster::{self, BACKLOG_BYTES};

/// As in three-pods.yaml, with one pod in each zone.
const PODS: usize = 3;
const CORES: usize = 4;

const MIB: usize = 1 << 20;
/// The memory for items of a node that must not evict.
const AMPLE_BYTES: usize = 4096 * MIB;
const PIPELINE: usize = 16;

/// Hash tables double, so an item's share of them is measured at these tenths of `--items`.
const TENTHS: [usize; 5] = [6, 7, 8, 9, 10];

const SKEW: f64 = 0.9;
/// The values of all keys take so many times a pod's memory for items.
const OVERSUBSCRIPTION: usize = 4;
/// A pass has as many reads as there are keys. One more follows, and is counted.
const WARM_UP_PASSES: usize = 2;
/// Valkey's memory is looked at so often in a pass.
const STEPS: usize = 200;
/// Memory that differs by more is not equal.
const UNEQUAL_PERCENT: f64 = 5.0;

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// The resident bytes for each copy of an item
    Items,
    /// The hit ratio in equal resident memory
    Hits,
}

/// Measures the resident memory of small items on three pods, and the hit ratio in equal memory, beside Valkey Cluster
#[derive(clap::Args)]
pub struct Options {
    #[arg(value_enum, default_values_t = Part::value_variants().iter().copied())]
    parts: Vec<Part>,
    /// At least 21, or Valkey would store the values as integers
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(21..=4096))]
    value_bytes: u16,
    /// How many items the first part stores
    #[arg(long, default_value_t = 2_000_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    items: u32,
    /// Each pod's memory for items in the second part
    #[arg(long, default_value = "128")]
    mib: NonZero<usize>,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    valkey_cluster::check_installed()?;
    let trace = Trace::read_through(options.value_bytes.into(), SKEW);
    options.parts.iter().try_for_each(|part| match part {
        Part::Items => items(&trace, options.items as usize),
        Part::Hits => hits(&trace, options.mib.get() * MIB, targets),
    })
}

fn items(trace: &Trace, count: usize) -> io::Result<()> {
    let mut table = Table::default();
    for (name, cache) in [
        ("hypercache", Cache::hypercache(AMPLE_BYTES)?),
        ("valkey", Cache::valkey("allkeys-lru")?),
    ] {
        let (mut application, mut stored) = (cache.connect(trace)?, 0);
        for size in TENTHS.map(|tenths| count * tenths / 10) {
            count_hits(&mut application, Verb::Set, stored..size)?;
            stored = size;
            sleep(SETTLED);
            let each = cache.growth()? / (size * COPIES) as f64;
            table.push(name, "resident bytes for each copy", each);
        }
        table.push(name, "empty, MiB", cache.empty_bytes / MIB as f64);
        let found = count_hits(&mut application, Verb::Get, 0..count)?;
        if found != count {
            return fail(format!("{name} has {found} of {count} items"));
        }
    }
    print!("{table}");
    Ok(())
}

fn hits(trace: &Trace, room: usize, targets: &mut Targets) -> io::Result<()> {
    let trace = trace.with_keys(Some(OVERSUBSCRIPTION * room / trace.value_bytes));
    let mut table = Table::default();
    let mut measure = |name: &str, cache: Cache, budget| {
        table.push(name, "hits, %", cache.hit_percent(&trace, budget)?);
        sleep(SETTLED);
        let growth = cache.growth()?;
        table.push(name, "growth, MiB", growth / MIB as f64);
        io::Result::Ok(growth)
    };
    let ours = measure("hypercache", Cache::hypercache(room)?, None)?;
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let name = format!("valkey, {policy}");
        let theirs = measure(&name, Cache::valkey(policy)?, Some(ours))?;
        let difference = 100.0 * (theirs / ours - 1.0).abs();
        targets.at_most(
            &format!("{name}: difference in memory, %"),
            difference,
            UNEQUAL_PERCENT,
        );
    }
    print!("{table}");
    Ok(())
}

/// Fails on an error reply.
fn count_hits(
    application: &mut Application<'_>,
    verb: Verb,
    keys: impl Iterator<Item = usize>,
) -> io::Result<usize> {
    let tally = application.for_keys(verb, keys)?;
    match tally.errors {
        0 => Ok(tally.hits),
        errors => fail(format!("{errors} replies were errors")),
    }
}

struct Cache {
    deployment: Deployment,
    empty_bytes: f64,
}

impl Cache {
    fn hypercache(room: usize) -> io::Result<Self> {
        Self::start(&Blueprint {
            cores: CORES,
            zones: PODS,
            has_local_maps: true,
            is_plain: true,
            room: Some(room),
            settings: &[("IO_DRIVER", "epoll")],
            ..Blueprint::new(System::HypercacheCluster, PODS)
        })
    }

    fn valkey(policy: &str) -> io::Result<Self> {
        let cache = Self::start(&Blueprint::new(System::Valkey, PODS))?;
        let servers = cache.deployment.cluster.targets();
        valkey_cluster::configure(&servers, "maxmemory-policy", policy)?;
        valkey_cluster::configure(&servers, "repl-backlog-size", &BACKLOG_BYTES.to_string())?;
        Ok(cache)
    }

    fn start(blueprint: &Blueprint<'_>) -> io::Result<Self> {
        let deployment = Deployment::empty(blueprint)?;
        Ok(Self {
            empty_bytes: deployment.resident_bytes()?,
            deployment,
        })
    }

    fn connect<'a>(&'a self, trace: &'a Trace) -> io::Result<Application<'a>> {
        let mut application = Application::connect(&self.deployment, trace)?;
        application.pipeline = PIPELINE;
        Ok(application)
    }

    fn growth(&self) -> io::Result<f64> {
        Ok(self.deployment.resident_bytes()? - self.empty_bytes)
    }

    /// Every cache gets the same reads. Valkey begins to evict once it has grown by `budget`.
    fn hit_percent(&self, trace: &Trace, mut budget: Option<f64>) -> io::Result<f64> {
        let mut application = self.connect(trace)?;
        let (zipf, mut random) = (Zipf::new(trace.zipf, trace.keys()), Random::new(2));
        let mut read = |count: usize| {
            let keys = (0..count).map(|_| zipf.draw(&mut random));
            count_hits(&mut application, Verb::Get, keys)
        };
        for _ in 0..WARM_UP_PASSES * STEPS {
            read(trace.keys() / STEPS)?;
            let growth = self.growth()?;
            if budget.take_if(|budget| growth >= *budget).is_some() {
                self.limit_valkey_to_present_use()?;
            }
        }
        match self.deployment.system {
            System::Valkey => valkey_cluster::check_full(&self.deployment.addresses)?,
            _ => check_full(&self.deployment.cluster)?,
        }
        Ok(100.0 * read(trace.keys())? as f64 / trace.keys() as f64)
    }

    fn limit_valkey_to_present_use(&self) -> io::Result<()> {
        for primary in &self.deployment.addresses {
            let mut primary = Connection::open(primary)?;
            let used = number_after(&primary.ask_text(&["INFO", "memory"])?, "used_memory:", 0)?;
            primary.ask(&["CONFIG", "SET", "maxmemory", &used.to_string()])?;
        }
        Ok(())
    }
}
