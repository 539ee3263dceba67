//! What a service waits for when its cache is a round trip away, beside Valkey Cluster.

mod background;
mod client;
mod crash;
mod hot_counter;
mod mixes;
mod servers;
mod staleness;

use std::io;
use std::num::NonZero;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::distance::Distance;
use hypercache_perf::servers::await_that;
use rustix::thread::set_current_timer_slack;

use crate::cases::{name_of, seconds};
use crate::report::{CPU_US, PER_S, Table, Targets};
use crate::shapes::deployment::{COPIES, FIRST_READS};
use background::{KeysAtRest, beside_large_writes};
use client::{Pace, Process, Turn};
use mixes::{Mix, Verb};
use servers::{ROOM_BYTES, Row, Server, ZONES, clusters};
use staleness::count_stale_reads;

const NODES_MAX: usize = 12;

/// The share of a node's memory for items that keys at rest take.
const FULL_PERCENT: usize = 75;

const ROUND_TRIP_MS: f64 = 1.0;
const POOL_CONNECTIONS: usize = 60;
const CEILING_IN_FLIGHT: usize = 200;
/// Lets connections between the servers open, and their round trips be learned.
const WARM_UP: Duration = Duration::from_millis(250);

const READ_P50: &str = "GET p50 ms";
const READ_P99: &str = "GET p99 ms";
const ZONE_BYTES: &str = "bytes between zones/request";
const STALE: &str = "stale reads";

/// For a GET through the Service.
const ZONE_BYTES_MAX: f64 = 50.0;

/// With scripts on one connection to the Service: a GET's median and p99 to Valkey's median, and the
/// ceiling to Valkey's.
const READ_LATENCY_MAX: [(&str, f64); 2] = [(READ_P50, 4.0), (READ_P99, 8.0)];
const CEILING_MIN: f64 = 0.6;

/// Measures the latency of a service whose cache is a round trip away (1 ms unless told), beside Valkey Cluster
#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    distance: Distance,
    /// Put the round trip only between zones, and the service in one of them. Count the bytes between zones, and stale reads
    #[arg(long)]
    zones: bool,
    /// How many nodes hypercache has, and Valkey primaries
    #[arg(long, default_value_t = 6, value_parser = node_count)]
    nodes: usize,
    /// How many cores each node of hypercache has
    #[arg(long, default_value = "2")]
    cores: NonZero<usize>,
    /// Also measure this binary, like each hypercache among --servers
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// At most 1024, so that the values fit beside the keys at rest
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(1..=1024))]
    value_bytes: u16,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "service,cluster,valkey,valkey-wait,valkey-proxy",
        default_value_if("crash", "true", "service,cluster,valkey,valkey-careful"),
        default_value_if("zones", "true", "service,cluster,cluster-local,valkey,valkey-local")
    )]
    servers: Vec<Server>,
    #[arg(long, value_delimiter = ',', default_value = "cache,web")]
    mixes: Vec<Mix>,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "pooled,multiplexed,ceiling"
    )]
    clients: Vec<Style>,
    /// Requests a second of the pooled and the multiplexed client
    #[arg(long, value_delimiter = ',', default_value = "2000")]
    rates: Vec<NonZero<u32>>,
    /// Have another client store a value of so many bytes each second
    #[arg(long, value_name = "BYTES")]
    large_writes: Option<usize>,
    /// Turn off Nagle's algorithm in Valkey Cluster's replicas, which have no setting for that. Needs root
    #[arg(long)]
    no_nagle: bool,
    /// Instead of the mixes, kill a server under writes. Measure for how long they fail, and how many are lost
    #[arg(long, requires = "zones", conflicts_with_all = ["mixes", "clients", "rates", "baseline", "seconds"])]
    crash: bool,
    /// Instead of the mixes, have cluster clients in all zones change one counter
    #[arg(long, requires = "zones", conflicts_with_all = ["servers", "mixes", "clients", "rates", "baseline", "crash"])]
    hot_counter: bool,
    /// How often to measure each case
    #[arg(long, default_value = "3")]
    rounds: NonZero<usize>,
    /// For how long each time
    #[arg(long, default_value = "1.5", value_parser = seconds)]
    seconds: Duration,
}

fn node_count(text: &str) -> Result<usize, String> {
    let count = (ZONES..=NODES_MAX)
        .step_by(ZONES)
        .find(|&it| text.parse() == Ok(it));
    count.ok_or_else(|| format!("expected a multiple of {ZONES}, up to {NODES_MAX}"))
}

impl Options {
    fn distance(&self) -> Distance {
        let round_trip = self.distance.round_trip.or(Some(ROUND_TRIP_MS));
        Distance {
            round_trip,
            ..self.distance
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Style {
    /// 60 connections, of which each request takes the least busy
    Pooled,
    /// One connection, or one to each shard
    Multiplexed,
    /// The same, with 200 requests in flight
    Ceiling,
}

impl Row {
    fn connect(&self, style: Style, options: &Options) -> io::Result<Process> {
        let connections = if style == Style::Pooled {
            POOL_CONNECTIONS
        } else {
            1
        };
        Process::connect(
            self.entry.clone(),
            connections,
            self.server.waits_for(),
            options.value_bytes.into(),
        )
    }

    /// Gives the keys of the mixes their values. An owner that this left behind would send its reads to another zone.
    fn fill(&self, options: &Options) -> io::Result<()> {
        let mut process = self.connect(Style::Pooled, options)?;
        process.for_each_key(Verb::Set)?;
        if options.zones {
            (0..FIRST_READS).try_for_each(|_| process.for_each_key(Verb::Get))?;
        }
        await_that("no owner is behind", || {
            Ok(!self.server.is_ours() || self.deployment.cluster.total("dist_behind")? == 0.0)
        })
    }

    /// The bytes between zones so far; 0 without `--zones`.
    fn zone_bytes(&self) -> f64 {
        let hosts = self.deployment.cluster.hosts.as_ref();
        hosts
            .and_then(|it| it.bytes_between_zones())
            .unwrap_or_default() as f64
    }

    /// The error replies that miss a target. Those of the baseline are only reported.
    fn judged_errors(&self, count: usize) -> usize {
        if self.is_baseline && count > 0 {
            eprintln!("{} gave {count} errors", self.name);
            return 0;
        }
        count
    }
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    if options.crash {
        return crash::run(options, targets);
    }
    if options.hot_counter {
        return hot_counter::run(options);
    }
    let rows = servers::start(options)?;
    if options.zones {
        println!("except within a zone, where links have no delay, loss or limit");
    }
    // Only now, or the servers would inherit it. Requests are timed from when they are due.
    set_current_timer_slack(NonZero::new(1))?;
    let bytes_at_rest = options.nodes * ROOM_BYTES / COPIES * FULL_PERCENT / 100;
    let mut ours = Vec::new();
    for row in clusters(&rows).filter(|it| it.server.is_ours()) {
        ours.push((row, KeysAtRest::store(&row.deployment, bytes_at_rest)?));
    }
    let mut errors = 0;
    for &mix in &options.mixes {
        // The mix before it may have deleted keys.
        clusters(&rows).try_for_each(|row| row.fill(options))?;
        for &style in &options.clients {
            for (name, pace) in paces(style, &options.rates) {
                let case = format!("{}, {name}", name_of(&mix));
                let table = measure(options, &rows, (mix, style, pace), &mut errors)?;
                print!("\n{case}:\n{table}");
                if options.zones {
                    judge_zones(&case, (mix, style), &table, targets);
                } else if mix == Mix::Web {
                    judge(&case, style, &table, targets);
                }
            }
        }
    }
    if options.zones {
        print!("\nwithout load:\n{}", idle_traffic(&rows, options.seconds));
    }
    targets.at_most("error replies", errors as f64, 0.0);
    for (row, at_rest) in ours.iter_mut().filter(|(row, _)| !row.is_baseline) {
        let Row {
            name, deployment, ..
        } = row;
        targets.at_most(
            &format!("{name}: keys lost"),
            at_rest.count_lost()? as f64,
            0.0,
        );
        let left_behind = deployment.cluster.total("dist_owners_left_behind_total")?;
        targets.at_most(
            &format!("{name}: times that an owner was left behind"),
            left_behind,
            0.0,
        );
    }
    Ok(())
}

/// What the clusters send between zones by themselves, such as gossip. The bytes per request include it.
fn idle_traffic(rows: &[Row], lasts: Duration) -> Table {
    let (before, began) = (
        Vec::from_iter(rows.iter().map(Row::zone_bytes)),
        Instant::now(),
    );
    sleep(lasts);
    let mut table = Table::default();
    for (row, before) in rows.iter().zip(before) {
        let rate = (row.zone_bytes() - before) / began.elapsed().as_secs_f64();
        table.push(&row.name, "bytes between zones/s", rate);
    }
    table
}

/// The paces of a client, each with its name.
fn paces(style: Style, rates: &[NonZero<u32>]) -> Vec<(String, Pace)> {
    let name = name_of(&style);
    let at_rate =
        |rate: &NonZero<u32>| (format!("{name}, {rate}/s"), Pace::Rate(rate.get().into()));
    match style {
        Style::Ceiling => vec![(name, Pace::InFlight(CEILING_IN_FLIGHT))],
        _ => rates.iter().map(at_rate).collect(),
    }
}

/// Gives each server a turn in each round.
fn measure(
    options: &Options,
    rows: &[Row],
    (mix, style, pace): (Mix, Style, Pace),
    errors: &mut usize,
) -> io::Result<Table> {
    let mut clients = Vec::new();
    for row in rows {
        let mut client = row.connect(style, options)?;
        client.run(mix, pace, WARM_UP)?;
        clients.push(client);
    }
    let mut table = Table::default();
    for round in 0..options.rounds.get() {
        for index in (0..rows.len()).map(|turn| (round + turn) % rows.len()) {
            let row = &rows[index];
            let (ran_s, zone_bytes) = (row.deployment.ran_s()?, row.zone_bytes());
            let mut run = || clients[index].run(mix, pace, options.seconds);
            let turn = match options.large_writes {
                Some(bytes) => beside_large_writes(&row.entry, bytes, run)?,
                None => run()?,
            };
            let zone_bytes = row.zone_bytes() - zone_bytes;
            let cpu_s = row.deployment.ran_s()? - ran_s;
            *errors += row.judged_errors(turn.errors());
            record(&mut table, &row.name, mix, &turn, cpu_s);
            if options.zones {
                table.push(&row.name, ZONE_BYTES, zone_bytes / turn.requests() as f64);
            }
        }
    }
    // In a turn that is not timed, because these writes would count as the mix's CPU and bytes.
    for (row, client) in rows.iter().zip(&mut clients).filter(|_| options.zones) {
        let load = || client.run(mix, pace, options.seconds);
        let (turn, counts) = count_stale_reads(&row.entry, row.server.waits_for(), load)?;
        *errors += row.judged_errors(turn.errors() + counts.errors);
        table.push(&row.name, "reads after a write", counts.reads as f64);
        table.push(&row.name, STALE, counts.stale as f64);
    }
    Ok(table)
}

fn record(table: &mut Table, row: &str, mix: Mix, turn: &Turn, cpu_s: f64) {
    let requests = turn.requests() as f64;
    let only = |verb| turn.by_verb.get(&verb).filter(|_| mix == Mix::Writes);
    for (column, latencies, percent) in [
        (READ_P50, Some(&turn.reads), 50.0),
        (READ_P99, Some(&turn.reads), 99.0),
        ("write p50 ms", Some(&turn.writes), 50.0),
        ("write p99 ms", Some(&turn.writes), 99.0),
        ("SET p50 ms", only(Verb::Set), 50.0),
        ("DEL p50 ms", only(Verb::Del), 50.0),
        ("INCR p50 ms", only(Verb::Incr), 50.0),
        ("sent late, p99 ms", Some(&turn.sent_late), 99.0),
    ] {
        if let Some(latencies) = latencies.filter(|it| it.count() > 0) {
            table.push(row, column, latencies.ms(percent));
        }
    }
    table.push(row, PER_S, requests / turn.took.as_secs_f64());
    table.push(row, CPU_US, 1e6 * cpu_s / requests);
}

/// Judges our stale reads, and GETs through the Service at a fixed rate.
fn judge_zones(case: &str, (mix, style): (Mix, Style), table: &Table, targets: &mut Targets) {
    // A figure is NaN if its server did not run.
    let mut at_most = |what: String, reached: f64, bound| {
        if !reached.is_nan() {
            targets.at_most(&format!("{case}, {what}"), reached, bound);
        }
    };
    for ours in Server::value_variants()
        .iter()
        .filter(|it| it.is_ours())
        .map(name_of)
    {
        at_most(
            format!("{ours}: {STALE}"),
            table.get(&ours, STALE).max(),
            0.0,
        );
    }
    if mix == Mix::Get && style != Style::Ceiling {
        let [ours, valkey] = [Server::Service, Server::Valkey].map(|server| name_of(&server));
        let p99 = table.ratio(&ours, &valkey, READ_P99).median();
        at_most(format!("{ours}: {READ_P99}, to Valkey's"), p99, 1.0);
        let bytes = table.get(&ours, ZONE_BYTES).median();
        at_most(format!("{ours}: {ZONE_BYTES}"), bytes, ZONE_BYTES_MAX);
    }
}

/// Judges one connection to the Service with scripts on it.
fn judge(case: &str, style: Style, table: &Table, targets: &mut Targets) {
    let [ours, valkey] = [Server::Service, Server::Valkey].map(|server| name_of(&server));
    if !(table.rows.contains(&ours) && table.rows.contains(&valkey)) {
        return;
    }
    match style {
        Style::Pooled => {}
        Style::Multiplexed => {
            for (column, bound) in READ_LATENCY_MAX {
                let reached =
                    table.get(&ours, column).median() / table.get(&valkey, READ_P50).median();
                targets.at_most(
                    &format!("{case}: {column}, to Valkey's median"),
                    reached,
                    bound,
                );
            }
        }
        Style::Ceiling => {
            let reached = table.ratio(&ours, &valkey, PER_S).median();
            targets.at_least(&format!("{case}, to Valkey's"), reached, CEILING_MIN);
        }
    }
}
