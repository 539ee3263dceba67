//! Measures hypercache. Each command answers one question; perf/README.md lists them with their
//! last answers.

mod at_rest;
mod cases;
mod chart;
mod cluster;
mod compare;
mod conditional;
mod cores;
mod floor;
mod hop;
mod large_answers;
mod members;
mod memory;
mod peers;
mod profile;
mod quorum;
mod rolling_restart;
mod snapshot;
mod soak;
mod stalls;
mod stampede;
mod tls;

#[path = "../../tests/support/certificates.rs"]
mod certificates;
#[path = "../../tests/support/files.rs"]
mod files;
#[path = "../../tests/support/wall_clocks.rs"]
mod wall_clocks;

use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use hypercache_perf::report::print_machine;
use rustix::process::{Resource, getrlimit, setrlimit};

/// Measures hypercache.
#[derive(Parser)]
struct Program {
    #[command(subcommand)]
    command: Command,
    /// Measure the node beside this program as it is, instead of building it first
    #[arg(long, global = true)]
    no_build: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    Compare(compare::Compare),
    Peers(peers::Peers),
    Hop(hop::Hop),
    Cores(cores::Cores),
    Quorum(quorum::Quorum),
    Conditional(conditional::Conditional),
    Members(members::Members),
    Tls(tls::Tls),
    Stalls(stalls::Stalls),
    Stampede(stampede::Stampede),
    AtRest(at_rest::AtRest),
    Memory(memory::Memory),
    RollingRestart(rolling_restart::RollingRestart),
    Snapshot(snapshot::Snapshot),
    Soak(soak::Soak),
    Cluster(cluster::Cluster),
    Profile(profile::Profile),
    #[command(hide = true)]
    Floor(floor::Floor),
}

fn main() -> ExitCode {
    let program = Program::parse();
    match run(program) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(program: Program) -> io::Result<()> {
    let command = match program.command {
        Command::Floor(floor) => return floor.run(),
        Command::Profile(profile) => return profile.run(),
        command => command,
    };
    if !program.no_build && !matches!(command, Command::Compare(_)) {
        build()?;
    }
    // As many connections as the system allows; where that is too few, connecting fails.
    let mut descriptors = getrlimit(Resource::Nofile);
    descriptors.current = descriptors.maximum;
    setrlimit(Resource::Nofile, descriptors)?;
    print_machine();
    match command {
        Command::Compare(command) => command.run(),
        Command::Peers(command) => command.run(),
        Command::Hop(command) => command.run(),
        Command::Cores(command) => command.run(),
        Command::Quorum(command) => command.run(),
        Command::Conditional(command) => command.run(),
        Command::Members(command) => command.run(),
        Command::Tls(command) => command.run(),
        Command::Stalls(command) => command.run(),
        Command::Stampede(command) => command.run(),
        Command::AtRest(command) => command.run(),
        Command::Memory(command) => command.run(),
        Command::RollingRestart(command) => command.run(),
        Command::Snapshot(command) => command.run(),
        Command::Soak(command) => command.run(),
        Command::Cluster(command) => command.run(),
        Command::Profile(_) | Command::Floor(_) => Ok(()),
    }
}

/// Builds the node.
fn build() -> io::Result<()> {
    let status = std::process::Command::new("cargo")
        .args(["build", "--quiet", "--release", "--bin", "hypercache"])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .status()?;
    match status.success() {
        true => Ok(()),
        false => Err(io::Error::other("the release build failed")),
    }
}
