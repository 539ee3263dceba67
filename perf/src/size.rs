//! The same traffic beside few and many resting keys: the CPU and the bytes between nodes must not follow the store.

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use hypercache_perf::connection::Connection;
use hypercache_perf::servers::{ALL_THREADS, usage};
use hypercache_perf::{fail, http, in_parallel};

use crate::faults::System;
use crate::report::{Table, Targets};
use crate::resp::{Value, request};
use crate::shapes::deployment::{Blueprint, Deployment};

/// The larger cluster has so many times the keys, and may cost so many times as much.
const GROWTH: usize = 10;
const COST_MAX: f64 = 1.2;

/// Each second has so many pipelines of so many new keys.
const PIPELINES: usize = 100;
const WRITES: usize = 5;

/// The longest period of the sweeps for tags. The median of shorter rounds would leave them out.
const SWEEP_PERIOD_S: usize = 131;

const KEYS_PER_MSET: usize = 5_000;
const COLUMNS: [&str; 3] = ["CPU ms/s", "peer KB/s", "keys scanned/s"];

/// Measures the same traffic on three nodes of one core with ten times the keys, roomy and full
#[derive(clap::Args)]
pub struct Options {
    /// The keys of the smaller clusters
    #[arg(long, default_value_t = 250_000)]
    keys: usize,
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "long-ttls,short-ttls,deletes,tags,tags-and-dbsize"
    )]
    traffic: Vec<Traffic>,
    /// Rounds for each traffic, after one in which it takes effect
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The length of a round. With `tags`, it is at least the period of the sweeps
    #[arg(long, default_value_t = 30)]
    seconds: usize,
}

/// 500 writes a second, and a monitor's DBSIZE and INFO every five seconds.
#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
enum Traffic {
    LongTtls,
    /// Of ten seconds
    ShortTtls,
    /// Each key is deleted a second later
    Deletes,
    /// Each second, a tagged key is written and its tag invalidated. The monitor sends only INFO
    Tags,
    /// The same with DBSIZE, which looks at every key while a sweep is pending. Its CPU has no target
    TagsAndDbsize,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let sizes = [options.keys, GROWTH * options.keys];
    let mut clusters = Vec::new();
    for (room, capacity) in [("roomy", 0), ("full", 1)] {
        for keys in sizes {
            clusters.push((format!("{room}, {keys}"), filled(keys, capacity * keys)?));
        }
    }
    let mut table = Table::default();
    for &traffic in &options.traffic {
        let row = |cluster: &(String, _)| format!("{traffic:?}, {}", cluster.0);
        for round in 0..=options.rounds {
            let seconds = match traffic {
                Traffic::Tags if round > 0 => options.seconds.max(SWEEP_PERIOD_S),
                _ => options.seconds,
            };
            // All at once, so that they share the machine's noise.
            let costs = in_parallel(clusters.iter(), |it| {
                measure(&it.1, traffic, round, seconds)
            })?;
            for (cluster, costs) in clusters.iter().zip(costs).filter(|_| round > 0) {
                for (column, cost) in COLUMNS.into_iter().zip(costs) {
                    table.push(&row(cluster), column, cost);
                }
            }
        }
        let with_target = match traffic {
            Traffic::TagsAndDbsize => &COLUMNS[1..2],
            _ => &COLUMNS[..2],
        };
        for [small, large] in clusters.as_chunks().0 {
            for column in with_target {
                let ratio = table.ratio(&row(large), &row(small), column).median();
                targets.at_most(&format!("{}: {column}", row(large)), ratio, COST_MAX);
            }
        }
    }
    print!("\n{table}");
    Ok(())
}

fn filled(keys: usize, capacity: usize) -> io::Result<Deployment> {
    let capacity = capacity.to_string();
    let deployment = Deployment::empty(&Blueprint {
        settings: &[("CAPACITY", &capacity), ("IO_DRIVER", "epoll")],
        ..Blueprint::new(System::HypercacheCluster, 3)
    })?;
    let mut client = Connection::open(&deployment.cluster.addresses[0].redis)?;
    for first in (0..keys).step_by(KEYS_PER_MSET) {
        let pairs = (first..keys.min(first + KEYS_PER_MSET))
            .flat_map(|key| [format!("k{key}"), "v".into()]);
        succeeded(client.ask_all(&[request(["MSET".to_owned()].into_iter().chain(pairs))])?)?;
    }
    Ok(deployment)
}

fn succeeded(replies: Vec<Value>) -> io::Result<()> {
    let error = replies.into_iter().find(|it| matches!(it, Value::Error(_)));
    error.map_or(Ok(()), |error| fail(format!("{error:?}")))
}

/// The [`COLUMNS`] of one round.
fn measure(
    deployment: &Deployment,
    traffic: Traffic,
    round: usize,
    seconds: usize,
) -> io::Result<[f64; 3]> {
    let (cluster, node) = (&deployment.cluster, &deployment.cluster.addresses[0]);
    let totals = || {
        io::Result::Ok([
            usage(&cluster.pids())?[ALL_THREADS].ran_s * 1e3,
            cluster.total("dist_peer_sent_bytes_total")? / 1e3,
            cluster.total("dist_sync_keys_scanned_total")?,
        ])
    };
    let (mut redis, mut web) = (Connection::open(&node.redis)?, Connection::open(&node.api)?);
    let ttl = if traffic == Traffic::ShortTtls {
        "10"
    } else {
        "3600"
    };
    let keys = |turn: usize| (0..WRITES).map(move |it| format!("{traffic:?}.{round}.{turn}.{it}"));
    let (before, began) = (totals()?, Instant::now());
    for turn in 0..seconds * PIPELINES {
        let mut requests =
            Vec::from_iter(keys(turn).map(|key| request(["SET", &key, "v", "EX", ttl])));
        if let (Traffic::Deletes, Some(earlier)) = (traffic, turn.checked_sub(PIPELINES)) {
            requests.extend(keys(earlier).map(|key| request(["DEL", &key])));
        }
        if turn.is_multiple_of(5 * PIPELINES) {
            requests.extend((traffic != Traffic::Tags).then(|| request(["DBSIZE"])));
            requests.push(request(["INFO"]));
        }
        succeeded(redis.ask_all(&requests)?)?;
        if matches!(traffic, Traffic::Tags | Traffic::TagsAndDbsize)
            && turn.is_multiple_of(PIPELINES)
        {
            let tag = format!("{traffic:?}.{round}.{turn}");
            web.exchange(&http::request(
                "PUT",
                &format!("/v1/cache/{tag}"),
                &format!("X-Cache-Tags: {tag}\r\n"),
                b"v",
            ))?
            .done();
            web.exchange(&http::request(
                "POST",
                "/v1/invalidate",
                "",
                format!(r#"{{"tags": ["{tag}"]}}"#).as_bytes(),
            ))?
            .done();
        }
        sleep(
            (Duration::from_secs(turn as u64 + 1) / PIPELINES as u32)
                .saturating_sub(began.elapsed()),
        );
    }
    let after = totals()?;
    Ok(std::array::from_fn(|at| {
        (after[at] - before[at]) / seconds as f64
    }))
}
