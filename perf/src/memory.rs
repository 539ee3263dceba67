//! What an item takes beside redis and memcached, whether what the node believes to take is what it
//! takes while sizes change, and what idle connections take.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::chance::Random;
use hypercache_perf::http::request;
use hypercache_perf::load::{Load, Pipeline};
use hypercache_perf::protocol::Protocol;
use hypercache_perf::report::{Table, Targets};
use hypercache_perf::servers::{Cluster, Server, beside, pin, resident_bytes};
use rustls::version::TLS13;

use crate::cases::seconds;
use crate::peers::{memcached, redis};
use crate::tls::Secured;

/// Keys of one length: `key` and ten digits.
const KEYS_FROM: usize = 1_000_000_000;
const KEY_BYTES: f64 = 13.0;

/// What an item may take beyond its key and value.
const OVERHEAD_MAX: f64 = 32.0;

/// What the idle connections may take, by default 10,000 of them.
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
const SETTLED: Duration = Duration::from_secs(2);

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
pub struct Memory {
    #[arg(value_enum, default_values_t = Part::value_variants().iter().copied())]
    parts: Vec<Part>,
    #[arg(long, default_value_t = 5_000_000)]
    items: usize,
    #[arg(long, default_value_t = 10_000)]
    connections: usize,
    /// How long each churn lasts
    #[arg(long, default_value = "120", value_parser = seconds)]
    seconds: Duration,
}

impl Memory {
    pub fn run(self) -> io::Result<()> {
        pin(1)?;
        let (mut table, mut targets) = (Table::default(), Vec::new());
        for part in &self.parts {
            match part {
                Part::Items => targets.push(self.items(&mut table)?),
                Part::Churn => targets.push(self.churn(&MIXED)?),
                Part::Large => targets.push(self.churn(&LARGE)?),
                Part::Idle => targets.extend(self.idle()?),
            }
        }
        print!("{table}");
        let mut judged = Targets::default();
        for (what, reached, bound) in targets {
            judged.at_most(what, reached, bound);
        }
        judged.finish()
    }

    fn items(&self, table: &mut Table) -> io::Result<(&'static str, f64, f64)> {
        const BEYOND: &str = "bytes per item beyond key and value";
        let env = [("HYPERCACHE_MEMORY_LIMIT", "16GiB")];
        for (name, protocol, server) in [
            (
                "hypercache",
                Protocol::Http,
                Server::node(&beside("hypercache")?, &[0], &env),
            ),
            ("redis", Protocol::Resp, redis()),
            ("memcached", Protocol::Memcached, memcached()),
        ] {
            let server = match server {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    println!("\n{name} is not installed");
                    continue;
                }
                server => server?,
            };
            let before = resident_bytes(server.pid())?;
            let load = Load {
                targets: vec![server.address.clone()],
                protocol,
                keys: KEYS_FROM..KEYS_FROM + self.items,
                ..Load::default()
            };
            load.store(None)?;
            sleep(SETTLED);
            let taken = resident_bytes(server.pid())?.saturating_sub(before) as f64;
            let each = taken / self.items as f64 - KEY_BYTES - load.value_bytes as f64;
            table.push(name, BEYOND, each);
        }
        let reached = table.get("hypercache", BEYOND).median();
        Ok((BEYOND, reached, OVERHEAD_MAX))
    }

    /// Writes and deletes as fast as one connection can.
    fn churn(&self, churn: &Churn) -> io::Result<(&'static str, f64, f64)> {
        let env = [("HYPERCACHE_MEMORY_LIMIT", CHURN_LIMIT)];
        let cluster = Cluster::start(1, &[0], &env)?;
        let limit = cluster.metric(0, "memory_limit_bytes")?;
        let target = &cluster.addresses[0].api;
        let mut pipeline = Pipeline::connect(target, Protocol::Http, None)?;
        let (mut random, mut worst) = (Random::new(1), f64::NAN);
        let (started, mut looked) = (Instant::now(), Instant::now());
        while started.elapsed() < self.seconds {
            let range = (started.elapsed().as_secs() / RANGE_S) as usize % churn.ranges.len();
            let (least, greatest, keys) = churn.ranges[range];
            let (mut bytes, mut count) = (Vec::new(), 0);
            while bytes.len() < BATCH_BYTES {
                let key = range * CHURN_KEYS + random.below(keys);
                let at = random.below(1 << 20) as f64 / f64::from(1 << 20);
                let size = least as f64 * (greatest as f64 / least as f64).powf(at);
                match random.below(DELETE_SHARE) {
                    0 => {
                        let target = format!("/v1/cache/key{key}");
                        bytes.extend(request("DELETE", &target, "", b""));
                    }
                    _ => Protocol::Http.write_put(key, size as usize, "", "", &mut bytes),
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
            return Err(io::Error::other(
                "the store never got full: give it more seconds",
            ));
        }
        Ok((churn.what, worst, churn.resident_max))
    }

    fn idle(&self) -> io::Result<Vec<(&'static str, f64, f64)>> {
        let mut targets = Vec::new();
        let connections = (self.connections + 100).to_string();
        let env = [
            ("HYPERCACHE_CONNECTIONS", &*connections),
            ("HYPERCACHE_IDLE_TIMEOUT", "10m"),
        ];
        let secured = Secured::start(&env)?;
        let clear = Server::node(&beside("hypercache")?, &[0], &env)?;
        for (name, server, tls) in [
            ("MiB of idle connections in the clear", &clear, None),
            (
                "MiB of idle connections under TLS",
                &secured.server,
                Some(secured.client(&TLS13, false)),
            ),
        ] {
            let (before, mut open) = (resident_bytes(server.pid())?, Vec::new());
            for _ in 0..self.connections {
                let connection = Pipeline::connect(&server.address, Protocol::Http, tls.as_ref());
                let mut connection = connection?;
                connection.ask(&request("GET", "/healthz", "", b""), 1)?;
                open.push(connection);
            }
            sleep(SETTLED);
            let taken = resident_bytes(server.pid())?.saturating_sub(before) as f64;
            targets.push((name, taken / f64::from(1 << 20), IDLE_MIB_MAX));
        }
        Ok(targets)
    }
}
