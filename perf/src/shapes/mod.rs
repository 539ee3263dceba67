//! Clusters in the shapes that users run, beside Valkey Cluster with as many primaries.
//!
//! All servers share one CPU, and the load has another. A cluster is billed only during its own turn.
//! One shape runs at a time, so that few idle servers disturb it.

mod application;
pub mod copies;
pub mod deployment;
pub mod footprint;
mod hops;
mod mixes;
mod traces;

use std::io;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::fail;
use hypercache_perf::servers::{EVERY_CPU, pin};

use crate::cases::{name_of, seconds};
use crate::faults::System;
use crate::load::{Load, Run};
use crate::protocol::{Protocol, is_redirect};
use crate::report::{CPU_US, Table, Targets};
use crate::{chart, valkey_cluster};
use deployment::{COPIES, Deployment, counters, keys_to_fill};
use hops::{Hops, MISROUTED};

const SERVERS_CPU: &[usize] = &[0];
const LOAD_CPU: &[usize] = &[1];

/// As many as valkey-benchmark opens.
const CONNECTIONS: usize = 50;

const KEYS: u32 = 100_000;

/// How long a cluster that has waited for its turn runs before it is measured.
const WARM_UP: Duration = Duration::from_millis(30);

/// A turn at a fixed rate has at least so many requests, so that it has a p99.
const LATENCIES_MIN: u32 = 2_000;

/// How long idle clusters are watched.
const REST: Duration = Duration::from_secs(1);

/// How often a turn may begin again with a new map.
const REDIRECTS_MAX: usize = 3;

const IDLE: &str = "idle, % of the CPU";
const TO_VALKEY: &str = "to Valkey";

/// What a request may cost to Valkey's: with cluster clients, and with others on five nodes of one core.
fn bounds(shape: Shape, scenario: &str, options: &Options) -> Option<(f64, Option<f64>)> {
    match scenario {
        "get" => Some((0.9, Some(1.4))),
        "get-p16" => Some((0.75, Some(1.5))),
        "put-c120"
            if shape
                == Shape {
                    nodes: 12,
                    cores: 1,
                } =>
        {
            Some((1.45, None))
        }
        "put-p16" if options.full && options.value_bytes == 1_000 => Some((1.5, None)),
        _ => None,
    }
}

const MISROUTED_PERCENT_MAX: f64 = 1.0;

/// Measures clusters of several sizes, with and without cluster clients, beside Valkey Cluster
#[derive(clap::Args)]
pub struct Options {
    /// How many nodes hypercache has, and Valkey primaries
    #[arg(long, value_delimiter = ',', default_value = "5,12", value_parser = clap::value_parser!(u8).range(3..=50))]
    nodes: Vec<u8>,
    /// How many cores each node of hypercache has
    #[arg(long, value_delimiter = ',', default_value = "1,2", value_parser = clap::value_parser!(u8).range(1..))]
    cores: Vec<u8>,
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Server::value_variants().to_vec())]
    servers: Vec<Server>,
    /// get, put, mix or incr, and any of -zipf, -p16 (pipelined), -c200 (connections; 50 by default)
    /// and -5000/s (a fixed rate)
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "get,put,incr,get-p16,put-p16,incr-p16,\
            get-zipf,put-zipf,incr-zipf,get-zipf-p16,put-zipf-p16,incr-zipf-p16,\
            get-5000/s,put-5000/s,incr-5000/s"
    )]
    scenarios: Vec<String>,
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    value_bytes: u16,
    /// How many keys there are; by default 100,000, or up to 20,000 in a mix
    #[arg(long, value_parser = clap::value_parser!(u32).range(1_000..))]
    keys: Option<u32>,
    /// Give each node 16 MiB, and use twice as many keys as fit
    #[arg(long, conflicts_with = "keys")]
    full: bool,
    /// How often to measure each server
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// For how long each time; at a fixed rate, for 2,000 requests at least
    #[arg(long, default_value = "0.1", value_parser = seconds)]
    seconds: Duration,
    /// Also draw the first shape into this SVG file: its mixes, or its scenarios without -zipf or a rate
    #[arg(long)]
    picture: Option<PathBuf>,
    #[command(flatten)]
    mix: mixes::MixOptions,
}

/// A cluster and its clients.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Server {
    /// Slot placement, and cluster clients
    HypercacheCluster,
    /// The same with writes at ONE; only for mixes
    HypercacheOne,
    /// Slot placement, and plain clients spread over the nodes, as by the Service; only for mixes
    HypercacheService,
    /// The default placement, and plain Redis clients spread over the nodes
    HypercacheRedis,
    /// The same nodes, and HTTP clients
    HypercacheHttp,
    /// Valkey Cluster with two asynchronous replicas for each primary
    Valkey,
    /// The same servers, and WAIT 2 behind each pipeline of writes
    ValkeyWait,
    /// Valkey Cluster with a cluster-node-timeout of 2 s, and WAIT for one replica after each write; only for mixes
    ValkeyCareful,
    /// Valkey with as many replicas behind nutcracker, and plain clients; only for mixes
    ValkeyProxy,
}

impl Server {
    fn system(self) -> System {
        match self {
            Self::HypercacheCluster | Self::HypercacheOne | Self::HypercacheService => {
                System::HypercacheCluster
            }
            Self::HypercacheRedis | Self::HypercacheHttp => System::Hypercache,
            Self::Valkey | Self::ValkeyWait | Self::ValkeyCareful | Self::ValkeyProxy => {
                System::Valkey
            }
        }
    }

    /// The replicas that a `WAIT` after each write asks for.
    fn waits_for(self) -> Option<usize> {
        match self {
            Self::ValkeyWait => Some(COPIES - 1),
            Self::ValkeyCareful => Some(valkey_cluster::CAREFUL_REPLICAS),
            _ => None,
        }
    }

    fn is_only_for_mixes(self) -> bool {
        matches!(
            self,
            Self::HypercacheOne | Self::HypercacheService | Self::ValkeyCareful | Self::ValkeyProxy
        )
    }

    /// Its name in the picture.
    fn label(self) -> &'static str {
        match self {
            Self::HypercacheCluster => "hypercache, cluster clients",
            Self::HypercacheOne => "hypercache, writes at ONE",
            Self::HypercacheRedis => "hypercache, plain clients",
            Self::HypercacheHttp => "hypercache, HTTP",
            Self::HypercacheService => "hypercache, through the Service",
            Self::ValkeyProxy => "Valkey behind nutcracker",
            Self::Valkey => "Valkey Cluster",
            Self::ValkeyWait => "Valkey Cluster, WAIT 2",
            Self::ValkeyCareful => "Valkey Cluster, WAIT 1",
        }
    }

    /// Its clients' load; `None` if the scenario is not for them.
    fn load(self, scenario: &Load, deployment: &Deployment) -> Option<Load> {
        let mut load = deployment.aim(scenario);
        load.name = name_of(&self);
        match self {
            Self::HypercacheHttp => {
                (load.protocol, load.targets) = (Protocol::Http, deployment.cluster.targets());
            }
            _ if self.is_only_for_mixes() => return None,
            Self::ValkeyWait if load.put_percent < 100 => return None,
            Self::ValkeyWait => load.protocol = Protocol::RespWait(COPIES - 1),
            _ => {}
        }
        Some(load)
    }
}

impl Options {
    /// The values that so many nodes hold, and the scenarios on them.
    fn loads(&self, nodes: usize) -> io::Result<(Load, Vec<Load>)> {
        let value_bytes = self.value_bytes.into();
        let keys = match self.full {
            true => keys_to_fill(nodes, value_bytes),
            false => self.keys.unwrap_or(KEYS) as usize,
        };
        let values = Load {
            keys: 0..keys,
            value_bytes,
            may_miss: self.full,
            connections: CONNECTIONS,
            ..Load::default()
        };
        let scenarios = self.scenarios.iter().map(|name| {
            let mut load = values.scenario(name).map_err(io::Error::other)?;
            let has_values = load.keys == values.keys && load.value_bytes == value_bytes;
            match load.is_incr {
                false if has_values && !load.is_mget => {}
                true if has_values => load.keys = counters(&values),
                _ => return fail(format!("{name} is no scenario of shapes: see --help")),
            }
            Ok(load)
        });
        let scenarios = scenarios.collect::<io::Result<_>>()?;
        Ok((values, scenarios))
    }

    fn has(&self, system: System) -> bool {
        self.servers.iter().any(|server| server.system() == system)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Shape {
    nodes: usize,
    cores: usize,
}

impl std::fmt::Display for Shape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let plural = if self.cores == 1 { "" } else { "s" };
        write!(f, "{} nodes of {} core{plural}", self.nodes, self.cores)
    }
}

/// What was measured in one scenario: a row for each server.
struct Measured {
    shape: Shape,
    scenario: Load,
    table: Table,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    if options.has(System::Valkey) {
        valkey_cluster::check_installed()?;
    }
    if !options.mix.mixes.is_empty() {
        return mixes::run(options, targets);
    }
    let mut all = Vec::new();
    // What was measured before an error is still reported.
    let mut sizes = options.nodes.iter();
    let ended = sizes.try_for_each(|&nodes| measure_size(nodes.into(), options, &mut all));
    for (column, title) in [
        (TO_VALKEY, "CPU per request, to Valkey"),
        (PER_CORE, PER_CORE),
    ] {
        print!("\n**{title}**\n{}", summary(&all, column));
    }
    all.iter()
        .for_each(|measured| judge(measured, options, targets));
    if let (Some(path), Some(first)) = (&options.picture, all.first()) {
        std::fs::write(path, picture(&all, first.shape, options))?;
    }
    ended
}

/// Measures all shapes with so many nodes. Valkey is the same for all of them.
fn measure_size(nodes: usize, options: &Options, all: &mut Vec<Measured>) -> io::Result<()> {
    let (values, scenarios) = options.loads(nodes)?;
    let mut running: Vec<Deployment> = Vec::new();
    for cores in options.cores.iter().copied().map(usize::from) {
        let (shape, began) = (Shape { nodes, cores }, Instant::now());
        pin(EVERY_CPU)?;
        running.retain(|deployment| deployment.system == System::Valkey);
        for system in [
            System::Valkey,
            System::HypercacheCluster,
            System::Hypercache,
        ] {
            if options.has(system) && running.iter().all(|one| one.system != system) {
                running.push(Deployment::start(system, nodes, cores, &values)?);
            }
        }
        running
            .iter()
            .try_for_each(|one| one.cluster.move_to(SERVERS_CPU))?;
        pin(LOAD_CPU)?;
        println!(
            "\n### {shape}\n\nStarted and filled in {:.0?}.",
            began.elapsed()
        );
        for scenario in scenarios.iter().cloned() {
            println!("\n**{}**", scenario.name);
            let table = measure(&scenario, &running, options)?;
            print!("{table}");
            all.push(Measured {
                shape,
                scenario,
                table,
            });
        }
        print_idle(&running)?;
    }
    Ok(())
}

/// Measures all servers in each round, and begins each round with another one.
fn measure(scenario: &Load, running: &[Deployment], options: &Options) -> io::Result<Table> {
    let cases = Vec::from_iter(options.servers.iter().filter_map(|server| {
        let deployment = running.iter().find(|one| one.system == server.system())?;
        Some((server.load(scenario, deployment)?, deployment))
    }));
    let least = scenario
        .rate
        .map(|rate| Duration::from_secs(LATENCIES_MIN.into()) / rate);
    let duration = options.seconds.max(least.unwrap_or_default());
    let runs = cases.iter().map(|(load, _)| load.begin());
    let (mut runs, mut table) = (runs.collect::<io::Result<Vec<_>>>()?, Table::default());
    for round in 0..usize::from(options.rounds) {
        for place in (0..runs.len()).cycle().skip(round).take(runs.len()) {
            let outcome =
                following_redirects(&mut runs[place], |run| run.measure(WARM_UP, duration))?;
            table.push_outcome(&runs[place].load.name, &outcome);
        }
    }
    for run in &runs {
        derive(run, &mut table);
    }
    for (run, (_, deployment)) in runs.iter_mut().zip(&cases) {
        if deployment.system != System::Valkey {
            let turn = |run: &mut Run| count_hops(run, deployment, options.seconds);
            table.extend(&following_redirects(run, turn)?);
        }
    }
    Ok(table)
}

/// Counts hops in a turn that is not timed: a scrape would disturb the others.
fn count_hops(run: &mut Run, deployment: &Deployment, duration: Duration) -> io::Result<Table> {
    let (before, answered) = (Hops::read(&deployment.cluster)?, run.answered());
    run.measure(WARM_UP, duration)?;
    let (after, mut table) = (Hops::read(&deployment.cluster)?, Table::default());
    // The nodes would have counted requests that the client has not.
    if !run.has_unanswered() {
        after.report(&before, run.load, run.answered() - answered, &mut table);
    }
    Ok(table)
}

/// Takes a turn. After `MOVED` it begins again with a new map: redirects are not served requests.
fn following_redirects<T>(
    run: &mut Run,
    turn: impl Fn(&mut Run) -> io::Result<T>,
) -> io::Result<T> {
    let load = run.load;
    if run.has_unanswered() {
        *run = load.begin()?;
    }
    for _ in 0..=REDIRECTS_MAX {
        match turn(run) {
            Err(error) if is_redirect(&error) => {
                println!("\n{} repeats a turn after MOVED.", load.name);
                *run = load.begin()?;
            }
            ended => return ended.or_else(|error| fail(format!("{}: {error}", load.name))),
        }
    }
    fail(format!("{}: MOVED again with each new map", load.name))
}

/// The share of a CPU that each cluster takes without load.
fn idle_shares(running: &[Deployment]) -> io::Result<Vec<f64>> {
    let before = running
        .iter()
        .map(Deployment::ran_s)
        .collect::<io::Result<Vec<_>>>()?;
    let began = Instant::now();
    sleep(REST);
    let clusters = running.iter().zip(before);
    clusters
        .map(|(one, before)| Ok((one.ran_s()? - before) / began.elapsed().as_secs_f64()))
        .collect()
}

/// Prints what the clusters take without load. A turn is disturbed by that much of the others.
fn print_idle(running: &[Deployment]) -> io::Result<()> {
    let mut table = Table::default();
    for (one, share) in running.iter().zip(idle_shares(running)?) {
        table.push(&name_of(&one.system), IDLE, 100.0 * share);
    }
    print!("{table}");
    Ok(())
}

/// What a whole CPU would serve, if the load kept it busy.
const PER_CORE: &str = "requests/s per core";

/// Adds what follows from a row's rounds.
fn derive(run: &Run, table: &mut Table) {
    let Load {
        name: row, rate, ..
    } = run.load;
    for (other, column) in [
        (Server::Valkey, TO_VALKEY),
        (Server::ValkeyWait, "to WAIT 2"),
    ] {
        let ratio = table.ratio(row, &name_of(&other), CPU_US);
        if !ratio.0.is_empty() && *row != name_of(&other) {
            *table.figure(row, column) = ratio;
        }
    }
    if rate.is_none() {
        table.push(row, PER_CORE, 1e6 / table.get(row, CPU_US).median());
    }
    if run.load.may_miss && run.load.put_percent == 0 {
        let misses = run.misses() as f64 / run.answered() as f64;
        table.push(row, "hits, %", 100.0 - 100.0 * misses);
    }
}

/// The medians of one column: a row for each shape and server, and a column for each scenario.
fn summary(all: &[Measured], column: &str) -> Table {
    let mut summary = Table::default();
    for Measured {
        shape,
        scenario,
        table,
    } in all
    {
        for server in &table.rows {
            let median = table.get(server, column).median();
            if !median.is_nan() {
                summary.push(&format!("{shape}, {server}"), &scenario.name, median);
            }
        }
    }
    summary
}

fn judge(
    Measured {
        shape,
        scenario,
        table,
    }: &Measured,
    options: &Options,
    targets: &mut Targets,
) {
    let name = &scenario.name;
    let Some((direct, plain)) = bounds(*shape, name, options) else {
        return;
    };
    let plain = plain.filter(|_| *shape == Shape { nodes: 5, cores: 1 });
    for (server, column, bound) in [
        (Server::HypercacheCluster, TO_VALKEY, Some(direct)),
        (
            Server::HypercacheCluster,
            MISROUTED,
            Some(MISROUTED_PERCENT_MAX),
        ),
        (Server::HypercacheRedis, TO_VALKEY, plain),
        (Server::HypercacheHttp, TO_VALKEY, plain),
    ] {
        let server = name_of(&server);
        let reached = table.get(&server, column).median();
        if let Some(bound) = bound.filter(|_| !reached.is_nan()) {
            targets.at_most(
                &format!("{shape}, {name}, {server}: {column}"),
                reached,
                bound,
            );
        }
    }
}

fn picture(all: &[Measured], shape: Shape, options: &Options) -> String {
    let mut drawn = Table::default();
    for Measured {
        scenario, table, ..
    } in all.iter().filter(|one| one.shape == shape)
    {
        if scenario.rate.is_some() || scenario.zipf > 0.0 {
            continue;
        }
        let title = scenario.name.replace("get", "GET").replace("put", "SET");
        let title = title
            .replace("incr", "INCR")
            .replace("-p", ", pipelined by ");
        for server in options
            .servers
            .iter()
            .filter(|&&it| !it.is_only_for_mixes())
        {
            let median = table
                .ratio(&name_of(server), &name_of(&Server::Valkey), CPU_US)
                .median();
            let figure = drawn.figure(server.label(), &title);
            figure
                .0
                .extend(Some(median).filter(|median| !median.is_nan()));
        }
    }
    let Options {
        rounds,
        value_bytes,
        ..
    } = options;
    let caption = format!(
        "hypercache has {shape}, and Valkey {} primaries. Both keep {COPIES} copies, and all processes count.\n\
         {CONNECTIONS} connections, values of {value_bytes} bytes, all servers on one CPU. Medians of {rounds} rounds.",
        shape.nodes
    );
    chart::svg(&drawn, chart::Bars::OfServers, chart::TO_VALKEY, &caption)
}
