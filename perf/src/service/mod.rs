//! What a service waits for when its cache is a round trip away, beside Valkey Cluster.

mod background;
mod client;
mod mixes;

use std::io;
use std::num::NonZero;
use std::time::Duration;

use clap::ValueEnum;
use hypercache_perf::distance::Distance;
use hypercache_perf::servers::{ALL_THREADS, usage};
use rustix::thread::set_current_timer_slack;

use crate::cases::{name_of, seconds};
use crate::client::Entry;
use crate::faults::System;
use crate::report::{CPU_US, PER_S, Table, Targets};
use crate::shapes::deployment::{Blueprint, COPIES, Deployment};
use crate::valkey_cluster;
use background::{KeysAtRest, beside_large_writes};
use client::{Pace, Process, Turn};
use mixes::Mix;

const NODES: usize = 6;
const CORES: usize = 2;
const ZONES: usize = 3;

/// The memory for items of a node, and the share of it that keys at rest take.
const ROOM_BYTES: usize = 32 << 20;
const FULL_PERCENT: usize = 75;

const ROUND_TRIP_MS: f64 = 1.0;
const POOL_CONNECTIONS: usize = 60;
const CEILING_IN_FLIGHT: usize = 200;
/// Lets connections between the servers open, and their round trips be learned.
const WARM_UP: Duration = Duration::from_millis(250);

const READ_P50: &str = "GET p50 ms";
const READ_P99: &str = "GET p99 ms";

/// With scripts on one connection to the Service: a GET's median and p99 to Valkey's median, and the
/// ceiling to Valkey's.
const READ_LATENCY_MAX: [(&str, f64); 2] = [(READ_P50, 4.0), (READ_P99, 8.0)];
const CEILING_MIN: f64 = 0.6;

/// Measures the latency of a service whose cache is a round trip away (1 ms unless told), beside Valkey Cluster
#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    distance: Distance,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "service,cluster,valkey,valkey-wait,valkey-proxy"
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
    /// How often to measure each case
    #[arg(long, default_value = "3")]
    rounds: NonZero<usize>,
    /// For how long each time
    #[arg(long, default_value = "1.5", value_parser = seconds)]
    seconds: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Server {
    /// hypercache, through the plain port of any node
    Service,
    /// The same nodes, for a cluster client
    Cluster,
    /// Valkey Cluster, which replicates after it has replied
    Valkey,
    /// The same, with WAIT for both replicas after each write
    ValkeyWait,
    /// As many primaries and replicas, behind a nutcracker in each zone
    ValkeyProxy,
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

/// A server, as a client finds it.
struct Row {
    server: Server,
    entry: Entry,
    pids: Vec<u32>,
}

impl Row {
    fn of(server: Server, deployment: &Deployment) -> Self {
        let nodes = deployment.cluster.addresses.iter();
        Self {
            server,
            entry: match server {
                Server::Service => Entry::Service(nodes.map(|it| it.redis.clone()).collect()),
                Server::ValkeyProxy => Entry::Service(deployment.addresses.clone()),
                _ => Entry::Cluster(deployment.addresses[0].clone()),
            },
            pids: deployment.cluster.pids(),
        }
    }

    fn connect(&self, style: Style) -> io::Result<Process> {
        let connections = if style == Style::Pooled {
            POOL_CONNECTIONS
        } else {
            1
        };
        Process::connect(
            self.entry.clone(),
            connections,
            self.server == Server::ValkeyWait,
        )
    }
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    let round_trip = options.distance.round_trip.or(Some(ROUND_TRIP_MS));
    Distance {
        round_trip,
        ..options.distance
    }
    .enter()?;
    let ours = start(Server::Cluster, &options.servers)?;
    let valkey = start(Server::Valkey, &options.servers)?;
    if let Some(valkey) = valkey.as_ref().filter(|_| options.no_nagle) {
        valkey
            .cluster
            .pids()
            .into_iter()
            .try_for_each(valkey_cluster::turn_off_nagle)?;
    }
    let proxied = start(Server::ValkeyProxy, &options.servers)?;
    let rows = Vec::from_iter(options.servers.iter().filter_map(|&server| {
        let deployment = match server.deployed_as() {
            Server::Valkey => &valkey,
            Server::ValkeyProxy => &proxied,
            _ => &ours,
        };
        Some(Row::of(server, deployment.as_ref()?))
    }));
    // Only now, or the servers would inherit it. Requests are timed from when they are due.
    set_current_timer_slack(NonZero::new(1))?;
    for row in &rows {
        row.connect(Style::Pooled)?.fill()?;
    }
    let at_rest = NODES * ROOM_BYTES / COPIES * FULL_PERCENT / 100;
    let at_rest = ours.as_ref().map(|it| KeysAtRest::store(it, at_rest));
    let at_rest = at_rest.transpose()?;
    let mut errors = 0;
    for &mix in &options.mixes {
        for &style in &options.clients {
            for (name, pace) in paces(style, &options.rates) {
                let case = format!("{}, {name}", name_of(&mix));
                let table = measure(options, &rows, (mix, style, pace), &mut errors)?;
                print!("\n{case}:\n{table}");
                if mix == Mix::Web {
                    judge(&case, style, &table, targets);
                }
            }
        }
    }
    targets.at_most("error replies", errors as f64, 0.0);
    if let Some(mut at_rest) = at_rest {
        targets.at_most("keys lost", at_rest.count_lost()? as f64, 0.0);
    }
    if let Some(Deployment { cluster, .. }) = &ours {
        let left_behind = cluster.total("dist_owners_left_behind_total")?;
        targets.at_most("times that an owner was left behind", left_behind, 0.0);
    }
    Ok(())
}

impl Server {
    /// The server whose processes it shares.
    fn deployed_as(self) -> Self {
        match self {
            Self::Service => Self::Cluster,
            Self::ValkeyWait => Self::Valkey,
            _ => self,
        }
    }
}

/// Starts a cluster if one of the `servers` needs it.
fn start(deployed: Server, servers: &[Server]) -> io::Result<Option<Deployment>> {
    if !servers
        .iter()
        .any(|server| server.deployed_as() == deployed)
    {
        return Ok(None);
    }
    let system = match deployed {
        Server::Cluster => System::HypercacheCluster,
        _ => System::Valkey,
    };
    if system == System::Valkey {
        valkey_cluster::check_installed()?;
    }
    let driver = std::env::var("HYPERCACHE_IO_DRIVER");
    let blueprint = Blueprint {
        cores: CORES,
        zones: ZONES,
        is_plain: deployed == Server::ValkeyProxy,
        room: (system != System::Valkey).then_some(ROOM_BYTES),
        settings: &[("IO_DRIVER", driver.as_deref().unwrap_or("epoll"))],
        ..Blueprint::new(system, NODES)
    };
    Deployment::empty(&blueprint).map(Some)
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
        let mut client = row.connect(style)?;
        client.run(mix, pace, WARM_UP)?;
        clients.push(client);
    }
    let mut table = Table::default();
    for round in 0..options.rounds.get() {
        for index in (0..rows.len()).map(|turn| (round + turn) % rows.len()) {
            let Row { server, pids, .. } = &rows[index];
            let before = usage(pids)?[ALL_THREADS];
            let mut run = || clients[index].run(mix, pace, options.seconds);
            let turn = match options.large_writes {
                Some(bytes) => beside_large_writes(&rows[index].entry, bytes, run)?,
                None => run()?,
            };
            let cpu_s = usage(pids)?[ALL_THREADS].since(before).ran_s;
            *errors += turn.reads.errors + turn.writes.errors;
            record(&mut table, &name_of(server), &turn, cpu_s);
        }
    }
    Ok(table)
}

fn record(table: &mut Table, row: &str, turn: &Turn, cpu_s: f64) {
    let requests = turn.requests() as f64;
    table.push(row, READ_P50, turn.reads.ms(50.0));
    table.push(row, READ_P99, turn.reads.ms(99.0));
    table.push(row, "write p50 ms", turn.writes.ms(50.0));
    table.push(row, "write p99 ms", turn.writes.ms(99.0));
    table.push(row, PER_S, requests / turn.took.as_secs_f64());
    table.push(row, CPU_US, 1e6 * cpu_s / requests);
}

/// Judges one connection to the Service with scripts on it. The targets need scripts on different keys to overlap.
fn judge(case: &str, style: Style, table: &Table, targets: &mut Targets) {
    let [ours, valkey] = [Server::Service, Server::Valkey].map(|server| name_of(&server));
    let scripts_overlap = std::env::var_os("HYPERCACHE_SCRIPT_ORDER").is_none_or(|it| it == "key");
    if !(scripts_overlap && table.rows.contains(&ours) && table.rows.contains(&valkey)) {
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
