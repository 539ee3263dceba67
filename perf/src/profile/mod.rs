//! Where a node spends its time: flamegraphs of a node under load or of one that runs already, and
//! counts of instructions. perf/method.md tells how to read them.

pub mod instructions;
mod stacks;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use hypercache_perf::fail;
use hypercache_perf::servers::{Cluster, output, pin};

use crate::cases::{SCENARIOS, seconds};
use crate::load::Load;
use stacks::Stacks;

/// Samples in a second of each CPU. Not a round number: it must not keep step with what the
/// node does at fixed intervals.
const SAMPLES_PER_SECOND: &str = "997";

/// How long the load goes on beyond the recording, which takes a moment to begin.
const MARGIN: Duration = Duration::from_secs(2);

/// Where files go.
const OUT: &str = "target/profiles";
const RECORDING: &str = "target/profiles/perf.data";

/// Shows where a node spends its time
#[derive(clap::Args)]
#[command(after_help = SCENARIOS)]
pub struct Profile {
    #[arg(value_enum)]
    view: View,
    /// What the node is asked meanwhile
    #[arg(long, default_value = "get")]
    scenario: Load,
    /// How long to record
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
    /// Cores of the node: the first on CPU 0, the load on CPU 1
    #[arg(long, default_value = "1")]
    cores: String,
    /// Record this process, and put no load on it
    #[arg(long)]
    pid: Option<u32>,
    /// The build of the node, or of the bench `instructions`; perf/profile makes it
    #[arg(long, default_value = "target/profiling/hypercache")]
    binary: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum View {
    /// A flamegraph of processor time
    Cpu,
    /// Flamegraphs of where threads leave their CPUs: for how long, and how often
    OffCpu,
    /// Instructions per request on the hot path, by callgrind
    Instructions,
}

impl Profile {
    pub fn run(self) -> io::Result<()> {
        fs::create_dir_all(OUT)?;
        if self.view == View::Instructions {
            println!("| case | instructions per request |\n|---|---|");
            for (case, per_request) in instructions::count(&self.binary, Path::new(OUT))? {
                println!("| {case} | {per_request:.1} |");
            }
            println!("\nBy function: callgrind_annotate {OUT}/callgrind.out.CASE");
            return Ok(());
        }
        let (name, mut recording) = match self.pid {
            Some(pid) => (pid.to_string(), self.record(pid)?),
            None => (self.scenario.name.replace('/', "-"), self.drive()?),
        };
        if !recording.wait()?.success() {
            return fail("perf could not record");
        }
        let script = ["script", "--show-switch-events", "-F", stacks::FIELDS];
        let script = output(Command::new("perf").args(script).args(["-i", RECORDING]))?;
        let (samples, away_us) = stacks::read(&script);
        if self.view == View::Cpu {
            return draw(&format!("cpu-{name}"), "samples of CPU time", &samples);
        }
        draw(&format!("off-cpu-{name}-time"), "us off the CPU", &away_us)?;
        draw(&format!("off-cpu-{name}-switches"), "switches", &samples)
    }

    /// Begins to record a process.
    fn record(&self, pid: u32) -> io::Result<Child> {
        let mut command = Command::new("perf");
        command.args(["record", "--quiet", "--call-graph", "fp"]);
        match self.view {
            // A software event and records of switches: neither takes tracefs, which
            // sched:sched_switch would.
            View::OffCpu => command.args(["-e", "context-switches", "-c", "1", "--switch-events"]),
            _ if counts_cycles()? => command.args(["-e", "cycles", "-F", SAMPLES_PER_SECOND]),
            _ => command.args(["-e", "cpu-clock", "-F", SAMPLES_PER_SECOND]),
        };
        command.args(["-o", RECORDING, "-p", &pid.to_string(), "--", "sleep"]);
        command.arg(self.seconds.as_secs_f64().to_string()).spawn()
    }

    /// Begins to record a node of our own, and drives it until some time after the recording.
    fn drive(&self) -> io::Result<Child> {
        pin(&[1])?;
        let cpus: &[usize] = if self.cores == "1" { &[0] } else { &[0, 1] };
        let node = Cluster::new(1, cpus, &[("CORES", &self.cores)])?.launch_all(&self.binary)?;
        let load = self.scenario.on(&node).stored()?;
        let recording = self.record(load.pids[0])?;
        let outcome = load.measure(self.seconds + MARGIN)?;
        println!(
            "{:.0} requests/s, {:.3} us of server CPU each, recording included",
            outcome.per_s, outcome.cpu_us
        );
        Ok(recording)
    }
}

fn draw(name: &str, unit: &str, stacks: &Stacks) -> io::Result<()> {
    if stacks.is_empty() {
        return fail(format!("{unit}: nothing was recorded"));
    }
    let path = format!("{OUT}/{name}.svg");
    fs::write(&path, svg(name, unit, stacks)?)?;
    println!("{} {unit}: {path}", stacks.values().sum::<u64>());
    Ok(())
}

/// Whether the machine counts cycles: many virtual ones do not.
fn counts_cycles() -> io::Result<bool> {
    let mut command = Command::new("perf");
    let output = command
        .args(["stat", "-x,", "-e", "cycles", "--", "true"])
        .output();
    let output = output.map_err(|error| io::Error::other(format!("perf (linux-perf): {error}")))?;
    Ok(has_count(&String::from_utf8_lossy(&output.stderr)))
}

/// Whether `perf stat -x,` has counted something.
fn has_count(said: &str) -> bool {
    let counts = said.lines().filter_map(|line| line.split(',').next());
    counts.flat_map(str::parse::<u64>).any(|count| count > 0)
}

#[cfg(not(feature = "flamegraphs"))]
fn svg(_: &str, _: &str, _: &Stacks) -> io::Result<Vec<u8>> {
    fail("this build cannot draw: use perf/profile")
}

/// A flamegraph of these stacks.
#[cfg(feature = "flamegraphs")]
fn svg(title: &str, unit: &str, stacks: &Stacks) -> io::Result<Vec<u8>> {
    use inferno::flamegraph::{self, Options, Palette};
    let mut options = Options::default();
    options.title = title.to_owned();
    options.count_name = unit.to_owned();
    // Equal names have equal colours in two pictures that are compared.
    options.deterministic = true;
    options.colors = "rust".parse::<Palette>().unwrap_or_default();
    let lines = stacks
        .iter()
        .map(|(stack, weight)| format!("{stack} {weight}"));
    let lines: Vec<String> = lines.collect();
    let mut picture = Vec::new();
    flamegraph::from_lines(&mut options, lines.iter().map(String::as_str), &mut picture)?;
    Ok(picture)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_without_counters_is_known() {
        assert!(has_count("1234567,,cycles,806000,100.00,,\n"));
        assert!(!has_count("<not supported>,,cycles,0,100.00,,\n"));
        assert!(!has_count("Error:\nNo permission\n"));
    }

    #[test]
    #[cfg(feature = "flamegraphs")]
    fn a_picture_has_the_names_and_the_unit() {
        let stacks = Stacks::from([("core-0;outer;inner<u8>".to_owned(), 1)]);
        let picture = String::from_utf8(svg("cpu-get", "samples", &stacks).unwrap()).unwrap();
        for part in ["<svg", "cpu-get", "outer", "inner&lt;u8&gt; (1 samples"] {
            assert!(picture.contains(part), "{part}");
        }
    }
}
