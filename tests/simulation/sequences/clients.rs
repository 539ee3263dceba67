//! The clients of the operator's pods, and the laws that they can check: truth and verdict.

use std::ops::Range;

use hypercache_data::commands::{Consistency, Outcome};
use hypercache_data::hash::KeyHash;

use crate::history::{self, Broken, Done, Kind};
use crate::register::{Ask, Came};
use crate::scenarios::{put, run};
use crate::world::World;

/// These keys are written all the time.
const BUSY: Range<usize> = 0..40;
/// These are written once in each operation, so that their hints expire.
const RARE: Range<usize> = 40..60;
/// These are locks, which nobody releases. Each operation adds one.
const LOCKS: Range<usize> = 60..72;
/// Plain and conditional writes meet on these.
const HOT: Range<usize> = 72..76;
/// The keys from here on fill the pods.
pub const FIRST_RESTING: usize = HOT.end;

#[derive(Default)]
pub struct Clients {
    operations: usize,
    rare_writes: Vec<usize>,
    /// The pod of each request since the pods were filled, and its life.
    entries: Vec<(usize, u32, Asked)>,
}

#[derive(Clone, Copy, Debug)]
enum Asked {
    Request(usize),
    Attempt(usize),
}

impl Asked {
    fn has_failed(self, world: &World) -> bool {
        match self {
            Self::Request(number) => world.requests[number].result == Some(Done::Failed),
            Self::Attempt(number) => {
                let attempt = &world.attempts[number];
                attempt.ended != u64::MAX && matches!(attempt.came, Came::Refused | Came::Unknown)
            }
        }
    }
}

/// Any pod that the Service may choose.
fn entry(world: &mut World) -> Option<usize> {
    let is_ready = |&pod: &usize| world.takes_writes(pod) && world.nodes[pod].view.joined();
    let ready = Vec::from_iter(world.up().filter(is_ready));
    (!ready.is_empty()).then(|| super::pick(&mut world.rng, &ready))
}

impl Clients {
    fn request(&mut self, world: &mut World, key: usize, kind: Kind) -> Option<usize> {
        let pod = entry(world)?;
        let number = world.request(pod, key, kind, Consistency::Quorum);
        self.entries
            .push((pod, world.nodes[pod].life, Asked::Request(number)));
        Some(number)
    }

    fn write(&mut self, world: &mut World, keys: Range<usize>) -> Vec<usize> {
        let value = put(&format!("value-{}", world.requests.len()));
        keys.filter_map(|key| self.request(world, key, value.clone()))
            .collect()
    }

    /// Returns the requests that have entered through these pods.
    pub fn write_busy_keys(&mut self, world: &mut World, pods: &[usize]) -> Vec<usize> {
        let first = self.entries.len();
        let writes = self
            .write(world, BUSY)
            .into_iter()
            .zip(&self.entries[first..]);
        writes
            .filter(|(_, entry)| pods.contains(&entry.0))
            .map(|(number, _)| number)
            .collect()
    }

    pub fn begin_operation(&mut self, world: &mut World) {
        self.operations += 1;
        let writes = self.write(world, RARE);
        self.rare_writes.extend(writes);
    }

    /// Asks no reader to see the writes that have ended since then, or not yet.
    pub fn excuse_writes(&mut self, world: &World, since: u64) {
        self.rare_writes
            .retain(|&it| world.requests[it].ended < since);
    }

    pub fn act(&mut self, world: &mut World) {
        let [written, read] = [(); 2].map(|()| world.rng.below(BUSY.end));
        self.write(world, written..written + 1);
        self.request(world, read, Kind::Get);
        if let Some(pod) = entry(world) {
            let lock = LOCKS.start + world.rng.below(LOCKS.len().min(6 + self.operations));
            let number = world.attempt(pod, lock, Ask::Create(format!("v{}", world.now)));
            self.entries
                .push((pod, world.nodes[pod].life, Asked::Attempt(number)));
        }
    }

    /// Has several pods use one key at once.
    pub fn contend(&mut self, world: &mut World) {
        let key = HOT.start + world.rng.below(HOT.len());
        for _ in 0..4 {
            let number = world.attempts.len();
            let ask = match world.rng.below(5) {
                0 | 1 => Ask::Put(format!("v{number}."), Consistency::Quorum),
                2 | 3 => Ask::Append(format!("+{number}.")),
                _ => Ask::Read,
            };
            if let Some(pod) = entry(world) {
                world.attempt(pod, key, ask);
                self.entries
                    .push((pod, world.nodes[pod].life, Asked::Attempt(number)));
            }
            run(world, 1);
        }
    }

    /// Checks the requests that have ended so far.
    pub fn check_outcomes(&self, world: &World) -> Result<(), Broken> {
        if let Some((pod, _, asked)) = self.entries.iter().find(|it| it.2.has_failed(world)) {
            return Err(format!("outcomes: {asked:?} has failed on pod {pod}"));
        }
        for read in &world.attempts {
            let Came::Seen(Some((value, seen_at))) = &read.came else {
                continue;
            };
            // A write that is seen before the version of its answer has been made again.
            let mut writes = value
                .split_terminator('.')
                .map(|part| &world.attempts[part[1..].parse::<usize>().unwrap()]);
            if let Some(write) =
                writes.find(|it| matches!(it.came, Came::Done(version) if version > *seen_at))
            {
                return Err(format!("outcomes: {write} took effect before, for {read}"));
            }
        }
        Ok(())
    }

    /// What a pod serves alone is no older than any write that was acknowledged before `known_at`.
    pub fn check_reads(&self, world: &mut World, pod: usize, known_at: u64) -> Result<(), Broken> {
        let now = world.time_of(pod);
        for write in self.rare_writes.iter().map(|&it| &world.requests[it]) {
            let (key, core) = (&world.keys[write.key], world.core_of(pod, write.key));
            let core = &mut world.nodes[pod].cores[core.index()];
            if let Some(Done::Written(Some(version))) = write.result
                && write.ended < known_at
                && let Some(Outcome::Found(item)) =
                    core.get_here(KeyHash::of(key), key, Consistency::One, now)
                && item.version < version
            {
                return Err(format!(
                    "old reads: pod {pod} serves a value from before {write}"
                ));
            }
        }
        Ok(())
    }

    pub fn check_history(world: &World) -> Result<(), Broken> {
        for lock in LOCKS {
            let attempts = world.attempts.iter().filter(|it| it.key == lock);
            if attempts
                .filter(|it| matches!(it.came, Came::Done(_)))
                .count()
                > 1
            {
                return Err(format!("truth: lock {lock} is granted twice"));
            }
        }
        BUSY.into_iter().try_for_each(|key| {
            // Full pods may miss.
            let requests = world.requests.iter().filter(|it| it.key == key);
            let history = Vec::from_iter(requests.filter(|it| it.result != Some(Done::Missing)));
            history::nothing_is_made_up(&history)?;
            history::quorum_reads(&history)
        })
    }

    pub fn check_verdict(&self, world: &World) -> Result<(), Broken> {
        for (pod, node) in world.nodes.iter().enumerate() {
            let entered = self
                .entries
                .iter()
                .filter(|it| (it.0, it.1) == (pod, node.life));
            let failed = entered.filter(|it| it.2.has_failed(world)).count() as u64;
            let counted: u64 = node
                .cores
                .iter()
                .map(|it| it.counters().failed_requests())
                .sum();
            if counted < failed {
                return Err(format!(
                    "verdict: pod {pod} counts {counted} of {failed} failed requests"
                ));
            }
        }
        Ok(())
    }
}
