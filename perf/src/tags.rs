//! Tag invalidation at a steady high rate on five full nodes, and what it costs other requests.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use hypercache_perf::connection::Connection;
use hypercache_perf::http::request;
use hypercache_perf::servers::{ALL_THREADS, resident_bytes, usage};
use hypercache_perf::{fail, in_parallel, joined};

use crate::cases::seconds;
use crate::client::Routing;
use crate::faults::{Fault, FullCluster, System};
use crate::report::{Table, Targets};
use crate::tail::client::{Command, OpenLoop, Schedule};
use crate::tail::latencies::{Latencies, TIMEOUT};

/// Connections that invalidate. Each waits for its response, so they must outnumber those in flight.
const CONNECTIONS: u32 = 200;
/// A response then takes until the slow node runs again.
const CONNECTIONS_BESIDE_SLOW: u32 = 1_000;
/// The time for them to connect, which is not measured.
const CONNECTING: Duration = Duration::from_millis(300);
/// How long each row of a round takes.
const PHASE: Duration = Duration::from_secs(2);
/// One invalidation in so many is of an item that is stored before and read after.
const CHECKED_ONCE_IN: u32 = 50;
/// Tagged items that are never invalidated, which sweeps must check again and again.
const BYSTANDERS: usize = 10_000;
/// The rate of the other requests, which are those of `tail`.
const REQUESTS_PER_SECOND: u32 = 2_000;
const P99_GROWTH_MAX: f64 = 1.2;

const QUIET: &str = "in turn: quiet";
const PUTS: &str = "in turn: PUTs";
const TAGS: &str = "in turn: tags";
const GET_P99: &str = "GET p99 ms";
const P99_GROWTH: &str = "p99 to quiet";

/// Invalidates distinct tags on five full nodes, one per request, and measures GETs meanwhile
#[derive(clap::Args)]
pub struct Options {
    /// How long to invalidate. The log stops growing after five minutes
    #[arg(long, default_value = "600", value_parser = seconds)]
    seconds: Duration,
    /// How long to measure before the invalidations, and beside a slow node at the end
    #[arg(long, default_value = "20", value_parser = seconds)]
    quiet: Duration,
    /// How often to measure in turn, after the long run: no load, PUTs, invalidations
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Tags per second
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
}

/// What the invalidating clients saw.
#[derive(Default)]
struct Seen {
    took: Vec<Duration>,
    /// How long after the start the last request was sent.
    sent_for: Duration,
    refused: u32,
    unconfirmed: u32,
    survived: u32,
}

/// Requests at a fixed rate, each connection waiting for its response.
#[derive(Clone, Copy)]
struct Load<'n> {
    nodes: &'n [String],
    connections: u32,
    rate: u32,
    start: Instant,
    lasts: Duration,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let mut full = FullCluster::start(System::Hypercache)?;
    let nodes = full.cluster.targets();
    store_bystanders(&nodes[0])?;
    let load = |lasts| Load {
        nodes: &nodes,
        connections: CONNECTIONS,
        rate: options.rate,
        start: Instant::now() + CONNECTING,
        lasts,
    };
    let mut table = Table::default();
    beside(&full, "before", load(options.quiet), rest, &mut table)?;
    let steady = load(options.seconds);
    let seen = beside(&full, "during", steady, invalidate, &mut table)?;
    report("during", steady, &seen, &mut table, targets);
    for _ in 0..options.rounds {
        beside(&full, QUIET, load(PHASE), rest, &mut table)?;
        beside(&full, PUTS, load(PHASE), write, &mut table)?;
        beside(&full, TAGS, load(PHASE), invalidate, &mut table)?;
    }
    let healthy = full.healthy_nodes().into_iter();
    let slowed = Load {
        nodes: &Vec::from_iter(healthy.map(|node| nodes[node].clone())),
        connections: CONNECTIONS_BESIDE_SLOW,
        ..load(options.quiet)
    };
    let seen = thread::scope(|scope| {
        let seen = scope.spawn(|| slowed.run(invalidate));
        full.inject(Fault::Slow, slowed.start + slowed.lasts)?;
        joined(seen.join())
    })?;
    report("one node slow", slowed, &seen, &mut table, targets);
    for (row, other) in [("during", "before"), (TAGS, QUIET), (PUTS, QUIET)] {
        let ratio = table.ratio(row, other, GET_P99);
        *table.figure(row, P99_GROWTH) = ratio;
    }
    print!("{table}");
    for row in ["during", TAGS] {
        targets.figure_at_most(&table, row, P99_GROWTH, P99_GROWTH_MAX);
    }
    Ok(())
}

/// Adds what the invalidating clients saw to a row, and checks it.
fn report(row: &str, load: Load, seen: &[Seen], table: &mut Table, targets: &mut Targets) {
    let mut took = Latencies::default();
    let all = seen.iter().flat_map(|seen| &seen.took);
    all.for_each(|&one| took.record(one));
    let total = |count: fn(&Seen) -> u32| f64::from(seen.iter().map(count).sum::<u32>());
    let sent_for = seen.iter().map(|seen| seen.sent_for);
    let rate = took.count() as f64 / sent_for.fold(load.lasts, Duration::max).as_secs_f64();
    table.push(row, "tags/s", rate);
    table.push(row, "invalidation p99 ms", took.ms(99.0));
    table.push(row, "not everywhere", total(|seen| seen.unconfirmed));
    let name = |what| format!("{row}: {what}");
    targets.at_least(&name("tags/s"), rate, 0.99 * f64::from(load.rate));
    targets.at_most(&name("refused"), total(|seen| seen.refused), 0.0);
    targets.at_most(
        &name("items that survived"),
        total(|seen| seen.survived),
        0.0,
    );
}

fn put(client: &mut Connection, key: &str, tags: &str) -> io::Result<()> {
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
    let mut client = Connection::connect(node, TIMEOUT)?;
    (0..BYSTANDERS).try_for_each(|number| {
        let tags = format!("a{number},b{number},c{number}");
        put(&mut client, &format!("page{number}"), &tags)
    })
}

/// Runs a load, and adds a row about the other requests meanwhile.
fn beside<T: Send>(
    full: &FullCluster,
    row: &str,
    load: Load,
    client: fn(Load, u32) -> io::Result<T>,
    table: &mut Table,
) -> io::Result<Vec<T>> {
    thread::scope(|scope| {
        let results = scope.spawn(|| load.run(client));
        measure(full, row, load, table)?;
        joined(results.join())
    })
}

fn measure(full: &FullCluster, row: &str, load: Load, table: &mut Table) -> io::Result<()> {
    let schedule = Schedule {
        per_second: REQUESTS_PER_SECOND,
        start: Instant::now(),
        measured_from: load.start,
        end: load.start + load.lasts,
    };
    let pids = full.cluster.pids();
    let cpu_s = || usage(&pids).map(|threads| threads[ALL_THREADS].ran_s);
    let routing = Routing::RoundRobin((0..full.addresses.len()).collect());
    let before = cpu_s()?;
    let report = OpenLoop::new(full.addresses.clone(), routing, schedule)?.run()?;
    let cpus = (cpu_s()? - before) / schedule.start.elapsed().as_secs_f64();
    let gets = &report.latencies[Command::Get as usize];
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    let log = full.cluster.metric(0, "dist_tag_log_size_bytes")?;
    table.push(row, "GET p50 ms", gets.ms(50.0));
    table.push(row, GET_P99, gets.ms(99.0));
    table.push(row, "CPUs of all nodes", cpus);
    table.push(row, "log MiB", mib(log));
    table.push(row, "resident MiB", mib(resident_bytes(pids[0])? as f64));
    Ok(())
}

impl Load<'_> {
    fn run<T: Send>(self, client: fn(Load, u32) -> io::Result<T>) -> io::Result<Vec<T>> {
        in_parallel(0..self.connections, |number| client(self, number))
    }

    fn connect(self, client: u32) -> io::Result<Connection> {
        Connection::connect(&self.nodes[client as usize % self.nodes.len()], 5 * TIMEOUT)
    }

    /// Yields the numbers of one client's requests, each with the time when it is due, and not before.
    fn paced(self, client: u32) -> impl Iterator<Item = (u32, Instant)> {
        let Self { start, rate, .. } = self;
        let count = (self.lasts.as_secs_f64() * f64::from(rate)) as u32;
        let numbers = (client..count).step_by(self.connections as usize);
        numbers.map(move |number| {
            let due = start + Duration::from_secs(number.into()) / rate;
            sleep(due.saturating_duration_since(Instant::now()));
            (number, due)
        })
    }
}

/// Sends nothing.
fn rest(_: Load, _: u32) -> io::Result<()> {
    Ok(())
}

/// Sends a PUT in place of each invalidation. That shows what any such load costs on this machine.
fn write(load: Load, client: u32) -> io::Result<()> {
    let mut own = load.connect(client)?;
    let mut requests = load.paced(client);
    requests.try_for_each(|_| put(&mut own, &format!("writer{client}"), "writers"))
}

/// Sends one client's share of the invalidations.
fn invalidate(load: Load, client: u32) -> io::Result<Seen> {
    static NEXT_TAG: AtomicU64 = AtomicU64::new(0);
    let (mut own, mut other) = (load.connect(client)?, load.connect(client + 1)?);
    let mut seen = Seen::default();
    for (number, due) in load.paced(client) {
        let tag = format!("tag{}", NEXT_TAG.fetch_add(1, Ordering::Relaxed));
        let is_checked = (number / load.connections + client).is_multiple_of(CHECKED_ONCE_IN);
        if is_checked {
            put(&mut other, &tag, &tag)?;
        }
        let body = format!(r#"{{"tags":["{tag}"]}}"#);
        seen.sent_for = load.start.elapsed();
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
