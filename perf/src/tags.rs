//! Tag invalidation at a steady high rate on five full nodes, and what it costs other requests.

use std::io;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use hypercache_perf::http::{Client as Http, request};
use hypercache_perf::servers::resident_bytes;
use hypercache_perf::{fail, in_parallel, joined};

use crate::cases::seconds;
use crate::faults::{FullCluster, System};
use crate::report::{Table, Targets};
use crate::tail::client::{Client, Command, Routing, Schedule};
use crate::tail::latencies::{Latencies, TIMEOUT};

/// Connections that invalidate. Each waits for its response, so they must outnumber those in flight.
const INVALIDATORS: u32 = 200;
/// One invalidation in so many is of an item that is stored before and read after.
const CHECKED_ONCE_IN: u32 = 50;
/// Tagged items that are never invalidated, which sweeps must check again and again.
const BYSTANDERS: usize = 10_000;
/// The rate of the other requests, which are those of `tail`.
const REQUESTS_PER_SECOND: u32 = 2_000;
const P99_GROWTH_MAX: f64 = 1.2;

/// Invalidates distinct tags on five full nodes, one per request, and measures GETs meanwhile
#[derive(clap::Args)]
pub struct Options {
    /// How long to invalidate. The log stops growing after five minutes
    #[arg(long, default_value = "600", value_parser = seconds)]
    seconds: Duration,
    /// How long to measure without invalidations, before and after
    #[arg(long, default_value = "20", value_parser = seconds)]
    quiet: Duration,
    /// Tags per second
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
}

/// What the invalidating clients saw.
#[derive(Default)]
struct Seen {
    took: Vec<Duration>,
    refused: u32,
    unconfirmed: u32,
    survived: u32,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let full = FullCluster::start(System::Hypercache)?;
    let nodes = full.cluster.targets();
    store_bystanders(&nodes[0])?;
    let mut table = Table::default();
    let before = measure(&full, "before", options.quiet, &mut table)?;
    let beside_puts = thread::scope(|scope| {
        let (start, nodes) = (Instant::now(), &nodes);
        let write = move |client| write(nodes, client, start, options);
        let written = scope.spawn(move || in_parallel(0..INVALIDATORS, write));
        let p99 = measure(&full, "beside as many PUTs", options.quiet, &mut table)?;
        joined(written.join()).map(|_| p99)
    })?;
    let start = Instant::now();
    let (during, seen) = thread::scope(|scope| {
        let invalidate = |client| invalidate(&nodes, client, start, options);
        let seen = scope.spawn(move || in_parallel(0..INVALIDATORS, invalidate));
        let during = measure(&full, "during", options.seconds, &mut table)?;
        io::Result::Ok((during, joined(seen.join())?))
    })?;
    let elapsed = start.elapsed();
    // Not quiet yet: the log is still being retired.
    measure(&full, "after", options.quiet, &mut table)?;
    let mut took = Latencies::default();
    let all = seen.iter().flat_map(|seen| &seen.took);
    all.for_each(|&one| took.record(one));
    let total = |count: fn(&Seen) -> u32| f64::from(seen.iter().map(count).sum::<u32>());
    let rate = took.count() as f64 / elapsed.as_secs_f64();
    table.push("during", "tags/s", rate);
    table.push("during", "invalidation p99 ms", took.ms(99.0));
    table.push("during", "not everywhere", total(|seen| seen.unconfirmed));
    table.push("during", "p99 to beside PUTs", during / beside_puts);
    print!("{table}");
    targets.at_least("tags/s", rate, 0.99 * f64::from(options.rate));
    targets.at_most("refused", total(|seen| seen.refused), 0.0);
    targets.at_most("items that survived", total(|seen| seen.survived), 0.0);
    targets.at_most("p99 of GET, to before", during / before, P99_GROWTH_MAX);
    Ok(())
}

fn put(client: &mut Http, key: &str, tags: &str) -> io::Result<()> {
    let (path, field) = (
        format!("/v1/cache/{key}"),
        format!("X-Cache-Tags: {tags}\r\n"),
    );
    match client.exchange(&request("PUT", &path, &field, b"v"))? {
        answer if answer.status == 200 => Ok(()),
        answer => fail(format!("storing a tagged item: {}", answer.text())),
    }
}

fn store_bystanders(node: &str) -> io::Result<()> {
    let mut client = Http::connect(node, TIMEOUT)?;
    (0..BYSTANDERS).try_for_each(|number| {
        let tags = format!("a{number},b{number},c{number}");
        put(&mut client, &format!("page{number}"), &tags)
    })
}

/// Runs the other requests, adds a row, and returns the p99 of GET.
fn measure(full: &FullCluster, row: &str, lasts: Duration, table: &mut Table) -> io::Result<f64> {
    let start = Instant::now();
    let schedule = Schedule {
        per_second: REQUESTS_PER_SECOND,
        start,
        measured_from: start,
        end: start + lasts,
    };
    let routing = Routing::RoundRobin((0..full.addresses.len()).collect());
    let report = Client::new(full.addresses.clone(), routing, schedule).run()?;
    let gets = &report.latencies[Command::Get as usize];
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    let log = full.cluster.metric(0, "dist_tag_log_size_bytes")?;
    let resident = resident_bytes(full.cluster.pids()[0])?;
    table.push(row, "GET p50 ms", gets.ms(50.0));
    table.push(row, "GET p99 ms", gets.ms(99.0));
    table.push(row, "log MiB", mib(log));
    table.push(row, "resident MiB", mib(resident as f64));
    Ok(gets.ms(99.0))
}

/// Yields the numbers of one client's requests, each with the time when it is due, and not before.
fn paced(
    client: u32,
    start: Instant,
    lasts: Duration,
    rate: u32,
) -> impl Iterator<Item = (u32, Instant)> {
    let count = (lasts.as_secs_f64() * f64::from(rate)) as u32;
    let numbers = (client..count).step_by(INVALIDATORS as usize);
    numbers.map(move |number| {
        let due = start + Duration::from_secs(number.into()) / rate;
        sleep(due.saturating_duration_since(Instant::now()));
        (number, due)
    })
}

/// Sends a PUT in place of each invalidation. That shows what any such load costs on this machine.
fn write(nodes: &[String], client: u32, start: Instant, options: &Options) -> io::Result<()> {
    let mut own = Http::connect(&nodes[client as usize % nodes.len()], 5 * TIMEOUT)?;
    let mut requests = paced(client, start, options.quiet, options.rate);
    requests.try_for_each(|_| put(&mut own, &format!("writer{client}"), "writers"))
}

/// Sends one client's share of the invalidations.
fn invalidate(
    nodes: &[String],
    client: u32,
    start: Instant,
    options: &Options,
) -> io::Result<Seen> {
    let connect = |node: u32| Http::connect(&nodes[node as usize % nodes.len()], 5 * TIMEOUT);
    let (mut own, mut other) = (connect(client)?, connect(client + 1)?);
    let mut seen = Seen::default();
    for (number, due) in paced(client, start, options.seconds, options.rate) {
        let tag = format!("tag{number}");
        let is_checked = (number / INVALIDATORS + client).is_multiple_of(CHECKED_ONCE_IN);
        if is_checked {
            put(&mut other, &tag, &tag)?;
        }
        let body = format!(r#"{{"tags":["{tag}"]}}"#);
        let answer = own.exchange(&request("POST", "/v1/invalidate", "", body.as_bytes()))?;
        seen.took.push(due.elapsed());
        if answer.status != 200 {
            seen.refused += 1;
        } else if answer.json()["everywhere"] != true {
            seen.unconfirmed += 1;
        } else if is_checked {
            let read = other.exchange(&request("GET", &format!("/v1/cache/{tag}"), "", b""))?;
            seen.survived += u32::from(read.status == 200);
        }
    }
    Ok(seen)
}
