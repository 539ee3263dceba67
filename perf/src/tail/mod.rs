//! Latency percentiles while one node has a fault, beside Valkey Cluster.

pub mod client;
pub mod latencies;
mod plot;

use std::io;
use std::path::PathBuf;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hypercache_perf::connection::Connection;
use hypercache_perf::{in_parallel, joined};

use crate::cases::{name_of, seconds};
use crate::client::Routing;
use crate::faults::{Fault, FullCluster, System};
use crate::report::{Rounds, Table, Targets, figure};
use crate::resp::{Value, request};
use crate::valkey_cluster;
use client::{Command, Mix, OpenLoop, Report, Schedule};
use latencies::Latencies;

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
    /// How often to measure. Tables have the medians, and the picture a median run
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Give the faulty node no plain clients
    #[arg(long)]
    avoid_faulty: bool,
    /// Also send as much as the nodes answer, and count hedges
    #[arg(long)]
    overload: bool,
    /// Also draw the results into this SVG file
    #[arg(long)]
    picture: Option<PathBuf>,
}

/// The clients whose requests make a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clients {
    Plain,
    PlainOfOthers,
    PlainOfFaulty,
    Cluster,
    Valkey,
}

impl Clients {
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "hypercache, all plain clients",
            Self::PlainOfOthers => "hypercache, plain clients of the other four nodes",
            Self::PlainOfFaulty => "hypercache, plain clients of the faulty node",
            Self::Cluster => "hypercache, all cluster clients",
            Self::Valkey => "Valkey Cluster, all clients",
        }
    }

    fn system(self) -> System {
        match self {
            Self::Plain | Self::PlainOfOthers | Self::PlainOfFaulty => System::Hypercache,
            Self::Cluster => System::HypercacheCluster,
            Self::Valkey => System::Valkey,
        }
    }
}

impl Options {
    fn clients(&self) -> Vec<Clients> {
        let mut all = vec![Clients::PlainOfOthers];
        if !self.avoid_faulty {
            all.extend([Clients::PlainOfFaulty, Clients::Plain]);
        }
        all.extend([Clients::Cluster, Clients::Valkey]);
        all.retain(|clients| self.systems.contains(&clients.system()));
        all
    }
}

/// One system under one fault.
struct Run {
    system: System,
    fault: Fault,
    report: Report,
}

/// All runs, in the order in which they were measured.
struct Runs(Vec<Run>);

pub fn run(options: &Options, targets: &mut Targets) -> io::Result<()> {
    if options.systems.contains(&System::Valkey) {
        valkey_cluster::check_installed()?;
    }
    let (mut runs, mut notes) = (Runs(Vec::new()), Table::default());
    for _ in 0..options.runs {
        for &system in &options.systems {
            runs.0.extend(measure_faults(system, options, &mut notes)?);
        }
    }
    if options.overload {
        overload(&FullCluster::start(System::Hypercache)?, &mut notes)?;
    }
    runs.print(options);
    print!("{notes}");
    for run in &runs.0 {
        if let Some(error) = &run.report.first_error {
            println!("\nThe first error of {}: {error}", run.name());
        }
    }
    if let Some(path) = &options.picture {
        std::fs::write(path, runs.picture(options))?;
    }
    if options.systems.contains(&System::Hypercache) {
        judge(&runs, &notes, &options.faults, targets);
    }
    Ok(())
}

/// Measures each fault once, on a cluster that has had none.
fn measure_faults(system: System, options: &Options, notes: &mut Table) -> io::Result<Vec<Run>> {
    let (mut runs, mut unharmed) = (Vec::new(), None);
    for &fault in &options.faults {
        let mut full = match unharmed.take() {
            Some(full) => full,
            None => FullCluster::start(system)?,
        };
        let run = measure(&mut full, fault, options, notes)?;
        let p99 = run.report.latencies[Command::Get as usize].ms(99.0);
        eprintln!("{}: p99 of all GETs, ms: {}", run.name(), cell(p99));
        runs.push(run);
        unharmed = (fault == Fault::Healthy).then_some(full);
    }
    Ok(runs)
}

/// Runs the load, and adds a row to `notes`.
fn measure(
    full: &mut FullCluster,
    fault: Fault,
    options: &Options,
    notes: &mut Table,
) -> io::Result<Run> {
    let (system, (servers, slots)) = (full.system, full.servers()?);
    let routing = match slots {
        Some(slots) => Routing::BySlot(slots),
        None if options.avoid_faulty => Routing::RoundRobin(full.healthy_nodes()),
        None => Routing::RoundRobin((0..servers.len()).collect()),
    };
    let hedges = (system != System::Valkey).then(|| Hedges::read(full));
    let hedges = hedges.transpose()?;
    let start = Instant::now();
    let schedule = Schedule {
        per_second: options.rate,
        start,
        measured_from: start + WARM_UP,
        end: start + WARM_UP + options.seconds,
    };
    let mut client = OpenLoop::new(servers, routing, schedule)?;
    // A cluster that got the same requests before would have all their keys, and evict nothing.
    client.seed = fault as u64;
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
        notes.push(&run.name(), HEDGED, before.percent_since(full)?);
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

    fn of(&self, clients: Clients, command: Command) -> &Latencies {
        let part = match clients {
            Clients::PlainOfOthers => &self.report.through_others,
            Clients::PlainOfFaulty => &self.report.through_faulty,
            Clients::Plain | Clients::Cluster | Clients::Valkey => &self.report.latencies,
        };
        &part[command as usize]
    }
}

impl Runs {
    fn under(&self, fault: Fault, system: System) -> impl Iterator<Item = &Run> {
        let runs = self.0.iter();
        runs.filter(move |run| (run.fault, run.system) == (fault, system))
    }

    /// A percentile of each run.
    fn ms(&self, fault: Fault, clients: Clients, command: Command, percent: f64) -> Rounds {
        let runs = self.under(fault, clients.system());
        Rounds(
            runs.map(|run| run.of(clients, command).ms(percent))
                .collect(),
        )
    }

    /// The p99 of each run, to that of the healthy run before it. Empty if either was left out.
    fn growth(&self, fault: Fault, clients: Clients, command: Command) -> Rounds {
        let [faulty, healthy] =
            [fault, Fault::Healthy].map(|one| self.ms(one, clients, command, 99.0));
        Rounds(
            std::iter::zip(faulty.0, healthy.0)
                .map(|(p99, healthy)| p99 / healthy)
                .collect(),
        )
    }

    /// The latencies to draw: those of the run with the median p99, which the table has too.
    fn median(&self, fault: Fault, clients: Clients, command: Command) -> Option<&Latencies> {
        let median = self.ms(fault, clients, command, 99.0).median();
        let mut all = self
            .under(fault, clients.system())
            .map(|run| run.of(clients, command));
        all.find(|it| it.ms(99.0).total_cmp(&median).is_eq())
    }

    fn picture(&self, options: &Options) -> String {
        let mut clients = options.clients();
        // Its two parts are drawn.
        clients.retain(|&clients| clients != Clients::Plain);
        let Options {
            rate,
            seconds,
            runs,
            ..
        } = options;
        let which = match runs {
            1 => "One run".to_owned(),
            _ => format!("The median of {runs} runs"),
        };
        let caption = format!(
            "Lines run from p50 to p99.9. The dot and the number are p99. A request fails after 2 s.\n\
             {which}: {rate} requests/s for {seconds:?} from the onset. Five nodes or primaries, three copies.\n\
             Cluster clients reload the slot map every 100 ms."
        );
        plot::svg(self, &options.faults, &clients, &caption)
    }

    /// Prints medians, and the sums of the counts.
    fn print(&self, options: &Options) {
        println!(
            "\n| fault | clients | command | p50 ms | p90 | p99 | p99.9 | max | p99 to healthy | requests | errors | timeouts |"
        );
        println!("|{}", "---|".repeat(12));
        for &fault in &options.faults {
            for clients in options.clients() {
                for command in Command::ALL {
                    println!("| {} |", self.row(fault, clients, command).join(" | "));
                }
            }
        }
    }

    fn row(&self, fault: Fault, clients: Clients, command: Command) -> Vec<String> {
        let mut cells = vec![
            name_of(&fault),
            clients.name().into(),
            command.name().into(),
        ];
        let percentiles = [50.0, 90.0, 99.0, 99.9, 100.0];
        cells.extend(
            percentiles.map(|percent| cell(self.ms(fault, clients, command, percent).median())),
        );
        let growth = self.growth(fault, clients, command);
        cells.push(
            match fault != Fault::Healthy && growth.median().is_finite() {
                true => growth.to_string(),
                false => String::new(),
            },
        );
        let counts: [fn(&Latencies) -> usize; 3] =
            [Latencies::count, |one| one.errors, |one| one.timeouts];
        cells.extend(counts.map(|count| {
            let runs = self.under(fault, clients.system());
            runs.map(|run| count(run.of(clients, command)))
                .sum::<usize>()
                .to_string()
        }));
        cells
    }
}

fn cell(ms: f64) -> String {
    match ms {
        f64::INFINITY => "failed".to_owned(),
        ms => figure(ms),
    }
}

/// The targets are for plain clients of the healthy nodes: the others wait for the faulty one.
fn judge(runs: &Runs, notes: &Table, faults: &[Fault], targets: &mut Targets) {
    let clients = Clients::PlainOfOthers;
    let healthy = runs.under(Fault::Healthy, System::Hypercache).next();
    if let Some(healthy) = healthy {
        targets.figure_at_most(notes, &healthy.name(), HEDGED, HEDGED_PERCENT_MAX);
    }
    for &fault in faults {
        let name = format!("{}, plain clients of the other nodes", name_of(&fault));
        let all = runs.under(fault, System::Hypercache);
        let all = Vec::from_iter(all.flat_map(|run| &run.report.through_others));
        let failed: usize = all.iter().map(|one| one.failed()).sum();
        targets.at_most(&format!("{name}: failed requests"), failed as f64, 0.0);
        if !matches!(fault, Fault::Slow | Fault::Frozen) {
            continue;
        }
        let slowest = all.iter().map(|one| one.ms(100.0)).fold(0.0, f64::max);
        targets.at_most(
            &format!("{name}: slowest request, ms"),
            slowest,
            LATENCY_MAX_MS,
        );
        if healthy.is_none() {
            continue;
        }
        for command in Command::ALL {
            let what = format!("{name}: p99 of {}, to healthy", command.name());
            let growth = runs.growth(fault, clients, command).median();
            targets.at_most(&what, growth, P99_GROWTH_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_picture_has_the_medians_of_the_table() {
        let run = |fault, ms| {
            let mut report = Report::default();
            report.latencies[Command::Get as usize].record(Duration::from_millis(ms));
            let system = System::Valkey;
            Run {
                system,
                fault,
                report,
            }
        };
        // The two medians are of different runs.
        let pairs = [(2, 1), (1, 10), (6, 12)].into_iter();
        let runs = pairs
            .flat_map(|(healthy, slow)| [run(Fault::Healthy, healthy), run(Fault::Slow, slow)]);
        let runs = Runs(runs.collect());
        let drawn = [Fault::Healthy, Fault::Slow].map(|fault| {
            runs.median(fault, Clients::Valkey, Command::Get)
                .unwrap()
                .ms(99.0)
        });
        assert_eq!(drawn, [2.0, 10.0]);
    }
}
