//! CPU profiles of the running process.
//!
//! | file | |
//! |---|---|
//! | [`program`] | unwinds stacks, and names their functions |
//! | [`pprof`], [`flamegraph`] | the two formats |

mod flamegraph;
mod pprof;
mod program;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io, thread};

use crate::runtime::stack_samples::Sampler;
use program::Program;

/// The CPU time between two samples: 99 Hz, which is in step with no timer.
const PERIOD: Duration = Duration::from_micros(10_101);
const DRAIN_INTERVAL: Duration = Duration::from_millis(5);
/// Samples of further stacks count as lost.
const STACKS_MAX: usize = 20_000;

#[derive(Debug)]
pub struct Profile {
    /// Of functions and threads.
    names: Vec<String>,
    /// The samples of each stack: indexes of names, from the thread to the innermost function.
    stacks: BTreeMap<Vec<u32>, u64>,
    began: SystemTime,
    duration: Duration,
}

/// Gives each name a number.
#[derive(Default)]
struct Names(HashMap<String, u32>);

impl Names {
    fn number(&mut self, name: String) -> u32 {
        let next = self.0.len() as u32;
        *self.0.entry(name).or_insert(next)
    }

    fn into_list(self) -> Vec<String> {
        let by_number =
            BTreeMap::from_iter(self.0.into_iter().map(|(name, number)| (number, name)));
        by_number.into_values().collect()
    }
}

impl Profile {
    /// Blocks for `duration`, or until `ends_early` is set. With `merges_cores`, all data cores count as one thread.
    ///
    /// # Errors
    ///
    /// If the program cannot be read, or [sampled](Sampler::start).
    pub fn record(
        duration: Duration,
        merges_cores: bool,
        ends_early: &AtomicBool,
    ) -> io::Result<Self> {
        let mut program = Program::load()?;
        let mut names = Names::default();
        let mut threads = HashMap::new();
        let mut functions = HashMap::new();
        let mut stacks = BTreeMap::new();
        let lost = vec![names.number("[lost]".to_owned())];
        let sampler = Sampler::start(PERIOD)?;
        let began = SystemTime::now();
        let started = Instant::now();
        while started.elapsed() < duration && !ends_early.load(Ordering::Relaxed) {
            thread::sleep(DRAIN_INTERVAL);
            sampler.drain(|thread, registers, memory| {
                let mut stack = vec![
                    *threads
                        .entry(thread)
                        .or_insert_with(|| names.number(thread_name(thread, merges_cores))),
                ];
                for address in program.unwind(registers, memory).into_iter().rev() {
                    stack.push(
                        *functions
                            .entry(address)
                            .or_insert_with(|| names.number(program.name(address))),
                    );
                }
                if stacks.len() >= STACKS_MAX && !stacks.contains_key(&stack) {
                    stack.clone_from(&lost);
                }
                *stacks.entry(stack).or_default() += 1;
            });
        }
        if sampler.lost() > 0 {
            *stacks.entry(lost).or_default() += sampler.lost();
        }
        Ok(Self {
            names: names.into_list(),
            stacks,
            began,
            duration: duration.min(started.elapsed()),
        })
    }
}

fn thread_name(id: i32, merges_cores: bool) -> String {
    let name = fs::read_to_string(format!("/proc/self/task/{id}/comm")).unwrap_or_default();
    match merges_cores && name.starts_with("core-") {
        true => "all cores".to_owned(),
        false => format!("thread {}", name.trim_end()),
    }
}
