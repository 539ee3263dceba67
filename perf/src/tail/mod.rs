//! Latency percentiles while one node has a fault, beside Valkey Cluster.

pub mod client;
pub mod latencies;
mod plot;

use std::io;
use std::path::PathBuf;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::{fail, in_parallel, joined};

use crate::cases::{name_of, seconds};
use crate::faults::{Fault, FullCluster, System};
use crate::report::{Table, Targets, figure};
use crate::resp::{Connection, Value, request};
use client::{Client, Command, Mix, Report, Routing, Schedule};

/// How long the load runs before the fault and the measurement begin.
const WARM_UP: Duration = Duration::from_secs(2);

/// The closed loop that overloads the nodes.
const OVERLOAD: Duration = Duration::from_secs(5);
const OVERLOAD_CLIENTS: u64 = 64;
const OVERLOAD_PIPELINE: usize = 64;

/// The targets with a slow or frozen node: p99 as a multiple of the healthy one, and the maximum.
const P99_GROWTH_MAX: f64 = 2.0;
const LATENCY_MAX_MS: f64 = 100.0;
const HEDGED_PERCENT_MAX: f64 = 2.0;

const HEDGED: &str = "hedges, % of operations sent to peers";

/// Measures latency while one node is slow, frozen, killed or restarting, beside Valkey Cluster
#[derive(clap::Args)]
pub struct Options {
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = System::value_variants().to_vec())]
    systems: Vec<System>,
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Fault::value_variants().to_vec())]
    faults: Vec<Fault>,
    /// How long to measure each fault. Valkey replaces a lost primary after 15 to 22 s
    #[arg(long, default_value = "30", value_parser = seconds)]
    seconds: Duration,
    /// Requests per second, in equal parts GET, SET, INCR and MGET
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(100..=100_000))]
    rate: u32,
    /// Also send requests to hypercache's faulty node, as if its clients knew nothing of the fault
    #[arg(long)]
    through_all: bool,
    /// Also draw the results into this SVG file
    #[arg(long)]
    picture: Option<PathBuf>,
}

/// One system under one fault.
struct Run {
    system: System,
    fault: Fault,
    report: Report,
}

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    if options.systems.contains(&System::Valkey) && !crate::peer::is_installed("valkey-server") {
        return fail(
            "valkey-server is not installed: use ./perf/with-peers or --systems hypercache",
        );
    }
    let (mut runs, mut notes) = (Vec::new(), Table::default());
    println!(
        "\n| fault | system | command | p50 ms | p90 | p99 | p99.9 | max | requests | errors | timeouts |"
    );
    println!("|{}", "---|".repeat(11));
    for &fault in &options.faults {
        for &system in &options.systems {
            let run = measure(system, fault, options, &mut notes)?;
            run.print();
            runs.push(run);
        }
    }
    print!("{notes}");
    for run in &runs {
        if let Some(error) = &run.report.first_error {
            println!("\nThe first error of {}: {error}", run.name());
        }
    }
    if let Some(path) = &options.picture {
        let nodes = match options.through_all {
            true => "all its nodes",
            false => "its healthy nodes",
        };
        let caption = format!(
            "{} requests/s for {:?} from the onset. hypercache is asked through {nodes}, Valkey at each key's primary.",
            options.rate, options.seconds
        );
        std::fs::write(path, plot::svg(&runs, &caption))?;
    }
    if !options.through_all {
        judge(&runs, &notes, targets);
    }
    Ok(())
}

/// Runs the load on a new cluster, and adds a row to `notes`.
fn measure(system: System, fault: Fault, options: &Options, notes: &mut Table) -> io::Result<Run> {
    let mut full = FullCluster::start(system)?;
    let routing = match &full.slots {
        Some(slots) => Routing::BySlot(slots.clone()),
        None if options.through_all => Routing::RoundRobin((0..full.addresses.len()).collect()),
        None => Routing::RoundRobin(full.healthy_nodes()),
    };
    let hedges = (system == System::Hypercache).then(|| Hedges::read(&full));
    let hedges = hedges.transpose()?;
    let start = Instant::now();
    let schedule = Schedule {
        per_second: options.rate,
        start,
        measured_from: start + WARM_UP,
        end: start + WARM_UP + options.seconds,
    };
    let client = Client::new(full.addresses.clone(), routing, schedule);
    let report = thread::scope(|scope| {
        let client = scope.spawn(|| client.run());
        sleep(WARM_UP);
        full.inject(fault, schedule.end)?;
        joined(client.join())
    })?;
    let run = Run {
        system,
        fault,
        report,
    };
    let gets = &run.report.latencies[Command::Get as usize];
    let hits = 100.0 * run.report.hits as f64 / (gets.count() - gets.failed()) as f64;
    notes.push(&run.name(), "hits, % of answered GETs", hits);
    let late = run.report.sent_late.ms(99.0);
    notes.push(&run.name(), "sent late, p99 ms", late);
    if let Some(before) = hedges {
        notes.push(&run.name(), HEDGED, before.percent_since(&full)?);
        if fault == Fault::Healthy {
            overload(&full, notes)?;
        }
    }
    Ok(run)
}

/// Sends the same mix as fast as the nodes answer, to see whether hedges add to an overload.
fn overload(full: &FullCluster, notes: &mut Table) -> io::Result<()> {
    let (before, end) = (Hedges::read(full)?, Instant::now() + OVERLOAD);
    let clients = (0..OVERLOAD_CLIENTS).zip(full.addresses.iter().cycle());
    let counts = in_parallel(clients, |(seed, address)| {
        let (mut connection, mut mix) = (Connection::open(address)?, Mix::new(seed));
        let (mut replies, mut errors) = (0, 0);
        while Instant::now() < end {
            let requests = (0..OVERLOAD_PIPELINE).map(|_| request(&mix.draw().1));
            for reply in connection.ask_all(&Vec::from_iter(requests))? {
                replies += 1;
                errors += usize::from(matches!(reply, Value::Error(_)));
            }
        }
        Ok([replies, errors])
    })?;
    let total = |column: usize| counts.iter().map(|one| one[column]).sum::<usize>() as f64;
    let row = "overloaded, hypercache";
    notes.push(row, HEDGED, before.percent_since(full)?);
    notes.push(row, "requests/s", total(0) / OVERLOAD.as_secs_f64());
    notes.push(row, "errors", total(1));
    Ok(())
}

/// The counters of the healthy nodes at one moment.
struct Hedges {
    hedges: f64,
    operations: f64,
}

impl Hedges {
    fn read(full: &FullCluster) -> io::Result<Self> {
        Ok(Self {
            hedges: full.total("dist_hedges_total")?,
            operations: full.total("dist_peer_operations_sent_total")?,
        })
    }

    fn percent_since(&self, full: &FullCluster) -> io::Result<f64> {
        let now = Self::read(full)?;
        Ok(100.0 * (now.hedges - self.hedges) / (now.operations - self.operations))
    }
}

impl Run {
    fn name(&self) -> String {
        format!("{}, {}", name_of(&self.fault), name_of(&self.system))
    }

    fn print(&self) {
        let (fault, system) = (name_of(&self.fault), name_of(&self.system));
        for (command, latencies) in Command::ALL.iter().zip(&self.report.latencies) {
            let cells =
                [50.0, 90.0, 99.0, 99.9, 100.0].map(|percent| match latencies.ms(percent) {
                    f64::INFINITY => "failed".to_owned(),
                    ms => figure(ms),
                });
            let (command, cells) = (command.name(), cells.join(" | "));
            let (count, errors, timeouts) =
                (latencies.count(), latencies.errors, latencies.timeouts);
            println!(
                "| {fault} | {system} | {command} | {cells} | {count} | {errors} | {timeouts} |"
            );
        }
    }
}

fn judge(runs: &[Run], notes: &Table, targets: &mut Targets) {
    let ours = || runs.iter().filter(|run| run.system == System::Hypercache);
    let healthy = ours().find(|run| run.fault == Fault::Healthy);
    if let Some(healthy) = healthy {
        targets.figure_at_most(notes, &healthy.name(), HEDGED, HEDGED_PERCENT_MAX);
    }
    for run in ours() {
        let (fault, latencies) = (name_of(&run.fault), &run.report.latencies);
        let failed: usize = latencies.iter().map(|one| one.failed()).sum();
        targets.at_most(&format!("{fault}: failed requests"), failed as f64, 0.0);
        if !matches!(run.fault, Fault::Slow | Fault::Frozen) {
            continue;
        }
        let slowest = latencies
            .iter()
            .map(|one| one.ms(100.0))
            .fold(0.0, f64::max);
        targets.at_most(
            &format!("{fault}: slowest request, ms"),
            slowest,
            LATENCY_MAX_MS,
        );
        let Some(healthy) = healthy else { continue };
        for command in Command::ALL {
            let p99 = |run: &Run| run.report.latencies[command as usize].ms(99.0);
            let what = format!("{fault}: p99 of {}, to healthy", command.name());
            targets.at_most(&what, p99(run) / p99(healthy), P99_GROWTH_MAX);
        }
    }
}
