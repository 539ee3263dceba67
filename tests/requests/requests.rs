//! A seeded simulation of whole requests: clients write bytes to real nodes, which run on a simulated kernel.
//! README.md has the laws, and how to run it.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    reason = "a failure here is a failed test"
)]

mod client;
mod corpus;
mod dice;
mod generate;
mod kernel;
mod laws;
mod releases;
mod run;
mod shape;
mod wire;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

use crate::dice::Dice;
use crate::kernel::{Clock, MILLISECOND};
use crate::run::{Coverage, Run};
use crate::shape::Shape;
use crate::world::{Checked, World};

#[derive(Parser)]
struct Options {
    /// The hypercache binary.
    node: PathBuf,
    /// Runs nothing, but writes generated requests for the fuzzer to this folder.
    #[arg(long)]
    corpus: Option<PathBuf>,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// How many seeds run.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Another release, which some pods run. A rollout upgrades them.
    #[arg(long)]
    beside: Option<PathBuf>,
    /// Another release, whose replies, key events and counters must be the same.
    #[arg(long, conflicts_with_all = ["beside", "complete"])]
    compare: Option<PathBuf>,
    /// Goes on after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Goes on, for up to three times the seeds, until they reach every command and branch. The last must repeat exactly.
    #[arg(long)]
    complete: bool,
    /// Prints the nodes' logs.
    #[arg(long)]
    logs: bool,
}

fn main() -> ExitCode {
    let (options, clock, mut coverage) = (Options::parse(), Clock::new(), Coverage::default());
    if let Some(folder) = &options.corpus {
        corpus::write(folder);
        return ExitCode::SUCCESS;
    }
    let mut results = Vec::new();
    for seed in (options.seed..).take(3 * options.seeds as usize) {
        if seed >= options.seed + options.seeds
            && (!options.complete || missed(&coverage).is_empty())
        {
            break;
        }
        let result = simulate(seed, &options, &clock, &mut coverage);
        if let Err(broken) = &result {
            println!("FAILED seed {seed}: {broken}\nTo repeat it, pass --seed {seed}\n");
            if !options.keep_going {
                return ExitCode::FAILURE;
            }
        }
        results.push(result);
    }
    let failed = results.iter().filter(|it| it.is_err()).count();
    println!(
        "{} requests in {} seeds, of which {failed} failed",
        coverage.requests,
        results.len()
    );
    if options.complete {
        println!("reached: {:?}", coverage.branches);
        let missed = missed(&coverage);
        assert!(
            missed.is_empty(),
            "never reached, or the node is no debug build: {missed:?}"
        );
        let last = options.seed + results.len() as u64 - 1;
        assert_eq!(
            Some(simulate(last, &options, &clock, &mut coverage)),
            results.pop(),
            "seed {last} does not repeat"
        );
    }
    u8::from(failed > 0).into()
}

/// Returns a hash of all that has happened.
fn simulate(seed: u64, options: &Options, clock: &Clock, coverage: &mut Coverage) -> Checked<u64> {
    if let Some(release) = &options.compare {
        return releases::compare(seed, &options.node, release, clock)
            .map(|count| coverage.requests += count)
            .and(Ok(0));
    }
    let mut dice = Dice::new(seed);
    let (shape, mut world) = (Shape::of(seed, &mut dice), World::new(clock, dice.fork()));
    let played = Run {
        world: &mut world,
        shape,
        dice,
        program: &options.node,
        first_program: options.beside.as_ref().unwrap_or(&options.node),
        coverage,
    }
    .play();
    // A thread of its own writes each node's log.
    world.pause(10 * MILLISECOND);
    let mut crashes = String::new();
    for (node, line) in world.log() {
        match line.strip_prefix("reached ") {
            Some(branch) => *coverage.branches.entry(branch.to_owned()).or_default() += 1,
            None if !line.starts_with('{') || line.contains("panic") => {
                crashes += &format!("process {node}: {line}\n")
            }
            None if options.logs => println!("process {node}: {line}"),
            None => {}
        }
    }
    match played {
        Ok(()) if crashes.is_empty() => Ok(world.kernel.trace()),
        played => Err(format!(
            "{crashes}{}\n{shape:?}",
            played.err().unwrap_or_default()
        )),
    }
}

/// The commands that were never sent, and the branches that were never reached.
fn missed(coverage: &Coverage) -> Vec<&'static str> {
    let mut missed = generate::rows();
    missed.retain(|&it| !coverage.rows.contains(it));
    missed.extend(branches().filter(|&it| !coverage.branches.contains_key(it)));
    missed
}

fn branches() -> impl Iterator<Item = &'static str> {
    let (_, variants) = include_str!("../../src/data/branches.rs")
        .split_once("enum Branch {")
        .unwrap();
    variants
        .split('}')
        .next()
        .unwrap()
        .split_whitespace()
        .map(|it| it.trim_end_matches(','))
}
