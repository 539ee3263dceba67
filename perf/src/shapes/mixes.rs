//! Mixes of commands from an [`Application`], beside Valkey Cluster.

use std::io;
use std::path::PathBuf;

use hypercache_perf::chance::Zipf;
use hypercache_perf::servers::pin;

use super::application::{Application, Verb};
use super::deployment::{Blueprint, Deployment, FULL_BYTES, keys_to_fill};
use super::traces::{TWITTER, Trace};
use super::{CONNECTIONS, LOAD_CPU, SERVERS_CPU, Server, WARM_UP};
use crate::cases::name_of;
use crate::chart;
use crate::faults::System;
use crate::report::{CPU_US, Table, Targets};

const P50: &str = "p50 us";
const P99: &str = "p99 us";
const MEAN: &str = "geometric mean";
const BASELINE: &str = "baseline";

/// For the mean of Twitter's mixes.
const TARGETS: [(Server, f64); 3] = [
    (Server::HypercacheCluster, 1.1),
    (Server::HypercacheOne, 0.85),
    (Server::HypercacheRedis, 1.35),
];
const LARGE_SET_MAX: f64 = 1.2;

/// Keys are stored in pipelines, or millions would take minutes.
const FILL_PIPELINE: usize = 16;

/// The targets of a run. Those at one entry are for the profile-guided build.
fn bounds(options: &super::Options) -> &'static [(Server, f64)] {
    match (options.mix.one_entry, options.nodes[0], options.cores[0]) {
        (false, ..) => &TARGETS,
        (true, 6, 2) => &[
            (Server::HypercacheCluster, 0.92),
            (Server::HypercacheService, 1.65),
        ],
        (true, 3, 4) => &[(Server::HypercacheService, 1.35)],
        (true, ..) => &[],
    }
}

#[derive(clap::Args)]
pub struct MixOptions {
    /// Measure mixes instead of scenarios, on the first shape: ten of Twitter's, or those named
    #[arg(long, num_args = 0..=1, value_delimiter = ',', default_missing_value = TWITTER, value_parser = Trace::named)]
    pub mixes: Vec<&'static Trace>,
    /// Requests per second; without it, as many as are served
    #[arg(long, requires = "mixes", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// The nodes' HYPERCACHE_IO_DRIVER for mixes
    #[arg(long, default_value = "epoll")]
    driver: String,
    /// How many zones the nodes are in
    #[arg(long, default_value_t = 0)]
    zones: usize,
    /// Give cluster clients the slot map of one zone, as three-pods.yaml does
    #[arg(long, requires_all = ["mixes", "zones"])]
    local_zone: bool,
    /// Send all load to one shard, node or proxy, with 50 connections for each of its cores
    #[arg(long, requires = "mixes", conflicts_with = "full")]
    one_entry: bool,
    /// Give each entry so many connections instead, whatever its cores
    #[arg(long, requires = "one_entry", value_parser = clap::value_parser!(u16).range(1..))]
    connections: Option<u16>,
    /// How many requests of a mix each client sends at once
    #[arg(long, requires = "mixes", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pipeline: u16,
    /// Also measure this binary, like each hypercache among --servers, and print the ratios to it
    #[arg(long, requires = "mixes")]
    baseline: Option<PathBuf>,
}

/// A row of the results.
struct Contender {
    name: String,
    /// Its place among the deployments.
    deployment: usize,
    waits_for: Option<usize>,
    /// How many cores share the connections of one entry.
    entry_cores: usize,
}

pub fn run(options: &super::Options, targets: &mut Targets) -> io::Result<()> {
    let mut running = Vec::new();
    let contenders = start(options, &mut running)?;
    running
        .iter()
        .try_for_each(|it| it.cluster.move_to(SERVERS_CPU))?;
    pin(LOAD_CPU)?;
    let [mut cpu, mut p99, mut ratios, mut to_baseline]: [Table; 4] = Default::default();
    let mut errors = 0;
    for trace in &options.mix.mixes {
        let trace = trace.with_keys(options.keys.map(|keys| keys as usize));
        let rounds = measure(&trace, &contenders, &running, options, &mut errors)?;
        for Contender { name, .. } in &contenders {
            cpu.push(trace.name, name, rounds.get(name, CPU_US).median());
            p99.push(trace.name, name, rounds.get(name, P99).median());
            ratios.push(
                trace.name,
                name,
                rounds
                    .ratio(name, &name_of(&Server::Valkey), CPU_US)
                    .median(),
            );
            for (column, title) in [(CPU_US, "CPU"), (P50, "p50"), (P99, "p99")] {
                let ratio = rounds.ratio(name, &format!("{BASELINE} {name}"), column);
                if !ratio.0.is_empty() {
                    *to_baseline.figure(trace.name, &format!("{name}: {title}")) = ratio;
                }
            }
        }
    }
    add_means(&mut ratios);
    add_means(&mut to_baseline);
    print!("\n**{CPU_US}**\n{cpu}");
    if options.mix.rate.is_some() {
        print!("\n**{P99}**\n{p99}");
    }
    targets.at_most("error replies", errors as f64, 0.0);
    if options.servers.contains(&Server::Valkey) {
        print!("\n**CPU per request, to Valkey**\n{ratios}");
    }
    if options.mix.baseline.is_some() {
        print!("\n**To the {BASELINE}**\n{to_baseline}");
    }
    if let Some(path) = &options.picture {
        std::fs::write(path, picture(&ratios, options))?;
    }
    let large = ratios
        .get("set-500k", &name_of(&Server::HypercacheCluster))
        .median();
    if !large.is_nan() {
        targets.at_most("set-500k", large, LARGE_SET_MAX);
    }
    for &(server, bound) in bounds(options) {
        let mean = ratios.get(MEAN, &name_of(&server)).median();
        if !mean.is_nan() && cpu.rows.join(",") == TWITTER {
            targets.at_most(&format!("{}: {MEAN}", name_of(&server)), mean, bound);
        }
    }
    Ok(())
}

/// Adds a row with the geometric mean of each column's medians.
fn add_means(ratios: &mut Table) {
    let rows = ratios.rows.clone();
    for column in ratios.columns.clone() {
        let logarithms = rows
            .iter()
            .map(|row| ratios.get(row, &column).median().ln());
        let mean = (logarithms.sum::<f64>() / rows.len() as f64).exp();
        ratios.push(MEAN, &column, mean);
    }
}

/// The servers in the picture: those whose writes wait for their replicas.
const DRAWN: [Server; 3] = [
    Server::HypercacheCluster,
    Server::HypercacheService,
    Server::ValkeyWait,
];

fn picture(ratios: &Table, options: &super::Options) -> String {
    let mixes = options.mix.mixes.iter().map(|it| (it.name, it.title()));
    let mut drawn = Table::default();
    for (row, title) in std::iter::once((MEAN, MEAN.to_owned())).chain(mixes) {
        for server in options.servers.iter().filter(|it| DRAWN.contains(it)) {
            drawn.push(
                &title,
                server.label(),
                ratios.get(row, &name_of(server)).median(),
            );
        }
    }
    let entry = if options.mix.one_entry {
        "\nAll load has one entry."
    } else {
        ""
    };
    let caption = format!(
        "{} nodes on {}, and as many primaries of Valkey. Both keep three copies, and all processes count. Medians of {} rounds.{entry}",
        options.nodes[0], options.mix.driver, options.rounds
    );
    chart::svg(&drawn, chart::Bars::OfMixes, chart::TO_VALKEY, &caption)
}

fn start(options: &super::Options, running: &mut Vec<Deployment>) -> io::Result<Vec<Contender>> {
    let servers = options
        .servers
        .iter()
        .filter(|&&it| it != Server::HypercacheHttp);
    let ours = servers.clone().filter(|it| it.system() != System::Valkey);
    let baseline = ours.filter_map(|&it| Some((it, Some(options.mix.baseline.as_deref()?))));
    let (mut contenders, mut default_valkey) = (Vec::new(), None);
    for (server, build) in servers.map(|&it| (it, None)).chain(baseline) {
        let mut settings = vec![("IO_DRIVER", &*options.mix.driver)];
        settings.extend((server == Server::HypercacheOne).then_some(("WRITE_CONSISTENCY", "ONE")));
        let blueprint = Blueprint {
            cores: options.cores[0].into(),
            room: options.full.then_some(FULL_BYTES),
            settings: &settings,
            zones: options.mix.zones,
            has_local_maps: options.mix.local_zone,
            fails_over_early: server == Server::ValkeyCareful,
            is_plain: matches!(
                server,
                Server::HypercacheRedis | Server::HypercacheService | Server::ValkeyProxy
            ),
            build,
            ..Blueprint::new(server.system(), options.nodes[0].into())
        };
        let deployment = match server {
            Server::Valkey | Server::ValkeyWait => *default_valkey.get_or_insert(running.len()),
            _ => running.len(),
        };
        if deployment == running.len() {
            running.push(Deployment::empty(&blueprint)?);
        }
        contenders.push(Contender {
            name: build.map_or_else(
                || name_of(&server),
                |_| format!("{BASELINE} {}", name_of(&server)),
            ),
            deployment,
            waits_for: server.waits_for(),
            entry_cores: match server {
                Server::HypercacheRedis | Server::HypercacheService => blueprint.cores,
                _ => 1,
            },
        });
    }
    for deployment in running.iter().filter(|_| options.full) {
        let filler = Trace::named("aside").map_err(io::Error::other)?;
        let keys = keys_to_fill(options.nodes[0].into(), filler.value_bytes);
        Application::connect(deployment, filler)?.for_each_key(Verb::Set, keys)?;
    }
    Ok(contenders)
}

/// Measures all contenders in each round, and begins each round with another one.
fn measure(
    trace: &Trace,
    contenders: &[Contender],
    running: &[Deployment],
    options: &super::Options,
    errors: &mut usize,
) -> io::Result<Table> {
    let keys = Zipf::new(trace.zipf, trace.keys());
    let connect = |deployment, threads| match options.mix.one_entry {
        true => Application::at_one_entry(deployment, trace, threads),
        false => Application::connect(deployment, trace),
    };
    for deployment in running {
        let mut filler = connect(deployment, CONNECTIONS)?;
        filler.pipeline = FILL_PIPELINE;
        *errors += filler.for_each_key(Verb::Set, trace.keys())?.errors;
    }
    let mut applications = Vec::new();
    for contender in contenders {
        let chosen = options.mix.connections.map(usize::from);
        let threads = chosen.unwrap_or(CONNECTIONS * contender.entry_cores);
        let mut application = connect(&running[contender.deployment], threads)?;
        application.waits_for = contender.waits_for;
        application.pipeline = options.mix.pipeline.into();
        applications.push(application);
    }
    let mut table = Table::default();
    for round in 0..usize::from(options.rounds) {
        for place in (0..contenders.len())
            .cycle()
            .skip(round)
            .take(contenders.len())
        {
            let (name, application) = (&contenders[place].name, &mut applications[place]);
            let warm_up = application.replay(&keys, options.mix.rate, WARM_UP)?;
            let tally = application.replay(&keys, options.mix.rate, options.seconds)?;
            match warm_up.errors + tally.errors {
                0 => {}
                count if name.starts_with(BASELINE) => {
                    eprintln!("the baseline gave {count} errors")
                }
                count => *errors += count,
            }
            table.push(name, CPU_US, tally.cpu_us);
            table.push(name, P50, tally.latencies_us.median());
            table.push(name, P99, tally.latencies_us.quantile(0.99));
        }
    }
    Ok(table)
}
