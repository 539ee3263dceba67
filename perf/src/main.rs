//! Measures hypercache. Each command answers one question; perf/README.md lists them with their
//! last answers.

mod at_rest;
mod cases;
mod chart;
mod client;
mod cluster;
mod collections;
mod compare;
mod conditional;
mod copy;
mod exchanges;
mod faults;
mod floor;
mod full;
mod fullness;
mod hop;
mod hot_keys;
mod instructions;
mod large_answers;
mod large_collections;
mod load;
mod lost_keys;
mod members;
mod memory;
mod neighbours;
mod overload;
mod peer;
mod peers;
mod profile;
mod protocol;
mod report;
mod rolling_restart;
mod round_trip;
mod scripts;
mod service;
mod shapes;
mod size;
mod slots;
mod snapshot;
mod soak;
mod socket;
mod stale_reads;
mod stalls;
mod tags;
mod tail;
mod tls;
mod tracking;
mod valkey_cluster;
mod workloads;

use std::io;
use std::path::PathBuf;
use std::process::{self, ExitCode, Stdio};

use clap::Parser;
use hypercache_perf::servers::{CHOSEN_BUILD, output};
use hypercache_perf::{certificates, files, resp, wall_clocks};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::cases::Timing;
use crate::report::{Targets, print_machine};

/// Measures hypercache.
#[derive(Parser)]
struct Program {
    #[command(subcommand)]
    command: Command,
    /// Measure the node beside this program as it is, instead of building it first
    #[arg(long, global = true)]
    no_build: bool,
    /// Measure this binary of the node, and build none
    #[arg(long, global = true)]
    node: Option<PathBuf>,
}

#[derive(clap::Subcommand)]
enum Command {
    Workloads(workloads::Options),
    Compare(compare::Options),
    Peers(peers::Options),
    RoundTrip(round_trip::Options),
    Service(service::Options),
    Shapes(shapes::Options),
    /// Measures memory, CPU and a crash with one, two and three copies, beside Valkey Cluster
    Copies,
    Footprint(shapes::footprint::Options),
    /// Counts the keys that pods in zones lose when one is lost for good, and when more are added
    LostKeys,
    Instructions(instructions::Options),
    Tail(tail::Options),
    StaleReads(stale_reads::Options),
    HotKeys(hot_keys::Options),
    Overload(overload::Options),
    Tags(tags::Options),
    /// Measures what it costs that a key belongs to another core
    Hop(Timing),
    /// Measures conditional writes, linearizable reads and a contended counter
    Conditional(Timing),
    Collections(collections::Options),
    LargeCollections(large_collections::Options),
    Scripts(scripts::Options),
    /// Measures how soon a write reaches a client that caches its key
    Tracking,
    Members(members::Options),
    Stalls(stalls::Options),
    Neighbours(neighbours::Options),
    AtRest(at_rest::Options),
    Memory(memory::Options),
    Full(full::Options),
    Size(size::Options),
    RollingRestart(rolling_restart::Options),
    Snapshot(snapshot::Options),
    Copy(copy::Options),
    Soak(soak::Options),
    Cluster(cluster::Options),
    Profile(profile::Profile),
    #[command(hide = true)]
    Floor(floor::Floor),
}

fn main() -> ExitCode {
    let mut targets = Targets::default();
    match run(Program::parse(), &mut targets).and(targets.finish()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(program: Program, targets: &mut Targets) -> io::Result<()> {
    let command = match program.command {
        Command::Floor(floor) => return floor.run(),
        Command::Profile(profile) => return profile.run(),
        command => command,
    };
    if let Some(node) = program.node {
        let node = node.canonicalize()?;
        CHOSEN_BUILD.get_or_init(|| node);
    } else if !program.no_build && !matches!(command, Command::Compare(_)) {
        let mut cargo = process::Command::new("cargo");
        cargo.args(["build", "--quiet", "--release", "--bin", "hypercache"]);
        cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        output(cargo.stderr(Stdio::inherit()))?;
    }
    // As many connections as the system allows; where that is too few, connecting fails.
    let mut descriptors = getrlimit(Resource::Nofile);
    descriptors.current = descriptors.maximum;
    setrlimit(Resource::Nofile, descriptors)?;
    print_machine();
    match command {
        Command::Workloads(options) => workloads::run(&options),
        Command::Compare(options) => compare::run(&options),
        Command::Peers(options) => peers::run(&options, targets),
        Command::RoundTrip(options) => round_trip::run(&options, targets),
        Command::Service(options) => service::run(&options, targets),
        Command::Shapes(options) => shapes::run(&options, targets),
        Command::Copies => shapes::copies::run(targets),
        Command::Footprint(options) => shapes::footprint::run(&options, targets),
        Command::Instructions(options) => instructions::run(&options),
        Command::Tail(options) => tail::run(&options, targets),
        Command::Tags(options) => tags::run(&options, targets),
        Command::StaleReads(options) => stale_reads::run(&options, targets),
        Command::HotKeys(options) => hot_keys::run(&options, targets),
        Command::LostKeys => lost_keys::run(targets),
        Command::Overload(options) => overload::run(&options, targets),
        Command::Hop(timing) => hop::run(timing, targets),
        Command::Conditional(timing) => conditional::run(timing, targets),
        Command::Collections(options) => collections::run(&options, targets),
        Command::LargeCollections(options) => large_collections::run(&options, targets),
        Command::Scripts(options) => scripts::run(&options, targets),
        Command::Tracking => tracking::run(targets),
        Command::Members(options) => members::run(&options, targets),
        Command::Stalls(options) => stalls::run(&options, targets),
        Command::Neighbours(options) => neighbours::run(&options, targets),
        Command::Size(options) => size::run(&options, targets),
        Command::AtRest(options) => at_rest::run(&options, targets),
        Command::Memory(options) => memory::run(&options, targets),
        Command::Full(options) => full::run(&options, targets),
        Command::RollingRestart(options) => rolling_restart::run(&options, targets),
        Command::Snapshot(options) => snapshot::run(&options, targets),
        Command::Copy(options) => copy::run(&options, targets),
        Command::Soak(options) => soak::run(&options, targets),
        Command::Cluster(options) => cluster::run(&options),
        Command::Profile(_) | Command::Floor(_) => Ok(()),
    }
}
