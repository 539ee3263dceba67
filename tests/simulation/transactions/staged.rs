//! Transactions that commit in parts, among the others.

use std::sync::{Arc, Mutex};

use hypercache_data::commands::staged::Attempt;
use hypercache_data::commands::{Action, Command, Consistency};
use hypercache_data::hash::{KeyHash, PartitionId};

use super::{Append, Clients, KEYS, Operation, through_faults_with};
use crate::history::Broken;
use crate::leases::Told;
use crate::scenarios::{isolate, run};
use crate::seeds;
use crate::world::World;

/// The coordinator of one such transaction. It has one command under way.
#[derive(Debug)]
pub struct Large {
    number: usize,
    attempt: Attempt,
    parts: Vec<Arc<Append>>,
    doing: Doing,
    command: usize,
    has_ended_all: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Doing {
    Staging(usize, PartitionId),
    Proposing { tries: usize },
    Ending { commits: bool },
    Deleting,
}

impl Large {
    fn stage(&mut self, part: usize) -> Option<(Doing, Command<'static>)> {
        let Some(next) = self.parts.get(part) else {
            return Some((Doing::Proposing { tries: 1 }, self.attempt.propose()?));
        };
        let near = KeyHash::of(&next.keys[0]).partition();
        let command = self.attempt.stage(Arc::clone(next) as _, near)?;
        Some((Doing::Staging(part, command.hash.partition()), command))
    }

    fn end(&mut self, commits: bool) -> Option<(Doing, Command<'static>)> {
        let record = self.attempt.staged.pop_first()?;
        Some((Doing::Ending { commits }, self.attempt.end(record, commits)))
    }

    /// Takes the outcome of its command, and submits the next. Returns whether there is one.
    fn go_on(&mut self, told: &Told, world: &mut World, operation: &mut Operation) -> bool {
        let is_done = matches!(told, Told::Written(_));
        let next = match self.doing {
            Doing::Staging(part, _) if is_done => self.stage(part + 1),
            Doing::Staging(part, record) if matches!(told, Told::Unmet) => {
                self.attempt.staged.remove(&record);
                self.stage(part)
            }
            Doing::Staging(..) => self.end(false),
            Doing::Proposing { .. } if is_done => {
                // The holds hide the old items, so the transaction has taken effect by now.
                if self.attempt.commits() {
                    self.report(operation, world);
                }
                self.end(self.attempt.commits())
            }
            Doing::Proposing { tries: 8 } | Doing::Deleting => return false,
            Doing::Proposing { tries } => {
                let again = Doing::Proposing { tries: tries + 1 };
                self.attempt.propose().map(|it| (again, it))
            }
            Doing::Ending { commits } => {
                self.has_ended_all &= is_done || matches!(told, Told::Unmet);
                self.end(commits)
            }
        };
        let delete = Command::new(self.attempt.key(), Action::Delete, Consistency::Quorum);
        let next = next.or(self.has_ended_all.then_some((Doing::Deleting, delete)));
        next.map(|(doing, command)| {
            (self.doing, self.command) = (doing, world.submit(operation.node.0, command));
        })
        .is_some()
    }

    fn report(&self, operation: &mut Operation, world: &World) {
        let saw = |&key: &usize| {
            let mut parts = self.parts.iter();
            parts.find_map(|part| {
                let position = part.keys.iter().position(|it| *it == world.keys[key])?;
                Some(part.saw.lock().unwrap()[position].clone())
            })
        };
        operation.saw = operation.keys.iter().filter_map(saw).collect();
        operation.ended = Some(world.now);
    }
}

impl Clients {
    /// Begins a transaction on some of these keys, with one or two in each part.
    pub(super) fn begin_large(&mut self, node: usize, mut keys: Vec<usize>) {
        keys.truncate(3 + self.rng.below(3));
        let (number, written) = (self.history.len(), keys.len() - self.rng.below(3));
        let world = &mut self.world;
        let attempt = Attempt::new(number as u64, world.time_of(node));
        let mut sorted = Vec::from_iter(keys.iter().map(|&it| &world.keys[it]).zip(0..));
        sorted.sort_by_key(|(key, _)| KeyHash::of(key).0);
        let part = |keys: &mut [(&Vec<u8>, usize)]| {
            keys.sort_by_key(|it| it.1);
            Arc::new(Append {
                number: number as u16,
                keys: keys.iter().map(|it| it.0.clone()).collect(),
                written: keys.iter().filter(|it| it.1 < written).count(),
                saw: Mutex::default(),
                part_of: Some(Arc::clone(attempt.key())),
            })
        };
        let parts = sorted.chunks_mut(1 + self.rng.below(2)).map(part).collect();
        let mut large = Large {
            number,
            attempt,
            parts,
            doing: Doing::Deleting,
            command: 0,
            has_ended_all: true,
        };
        let (doing, command) = large.stage(0).unwrap();
        (large.doing, large.command) = (doing, world.submit(node, command));
        self.history.push(Operation {
            node: (node, world.nodes[node].life),
            keys,
            written,
            transaction: None,
            command: large.command,
            started: world.now,
            ended: None,
            saw: Vec::new(),
        });
        self.large.push(large);
        self.has_had_large = true;
    }

    pub(super) fn go_on_with_large(&mut self) {
        let world = &mut self.world;
        self.large.retain_mut(|large| {
            let operation = &mut self.history[large.number];
            let (node, life) = operation.node;
            let goes_on = world.nodes[node].up
                && world.nodes[node].life == life
                && (world.told[large.command].clone()).is_none_or(|told| {
                    !world.takes_writes(node) || large.go_on(&told, world, operation)
                });
            self.failures += usize::from(!goes_on && operation.ended.is_none());
            goes_on
        });
    }
}

fn parts_through_faults(seed: u64) -> Result<(), Broken> {
    through_faults_with(seed, 4)
}

#[test]
fn parts_commit_together_through_faults() {
    for seed in seeds(60) {
        if let Err(broken) = parts_through_faults(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate parts_commit_together");
        }
    }
}

#[test]
fn a_healthy_cluster_commits_all_parts_and_hides_them_until_then() {
    for seed in seeds(30) {
        let read_level = (!seed.is_multiple_of(3)).then_some(Consistency::One);
        let nodes = [1, 3, 3, 5, 6][seed as usize % 5];
        let mut clients = Clients::new(seed, nodes, read_level).unwrap();
        clients.large_share = 8;
        clients.fill().unwrap();
        clients.serve(2_000, |_| true).unwrap();
        assert_eq!(clients.check(), Ok(()), "seed {seed}");
        assert_eq!(clients.failures, 0, "seed {seed}");
    }
}

/// A cluster whose first node has got through so many commands of a large transaction.
fn amid_a_transaction(seed: u64, commands: u64) -> Result<Clients, Broken> {
    let mut clients = Clients::new(seed, 3 + seed as usize % 3, Some(Consistency::Quorum))?;
    clients.fill()?;
    clients.begin_large(0, (0..KEYS).collect());
    for _ in 0..commands {
        let command = clients.large.first().map(|it| it.command);
        while command.is_some() && clients.large.first().map(|it| it.command) == command {
            run(&mut clients.world, 1);
            clients.collect();
        }
    }
    Ok(clients)
}

/// The coordinator is paused and then goes on, or it dies, or it restarts at once.
fn with_a_lost_coordinator(seed: u64) -> Result<(), Broken> {
    let (mut clients, fate) = (amid_a_transaction(seed, seed / 9 % 8)?, seed / 3 % 3);
    match fate {
        0 => clients.world.pause(0),
        1 => clients.world.kill(0),
        _ => clients.world.restart_empty(0),
    }
    run(&mut clients.world, 5_000);
    let cores = (clients.world.nodes[1..].iter()).flat_map(|node| &node.cores);
    if cores.map(|it| it.held_keys()).sum::<usize>() > 0 {
        return Err("keys are still held".to_owned());
    }
    match fate {
        0 => clients.world.resume(0),
        1 => clients.world.restart_empty(0),
        _ => {}
    }
    clients.serve(300, |it| it.settled() && it.lacking() == 0)?;
    clients.check()
}

#[test]
fn the_parts_of_a_lost_coordinator_end_alike_within_seconds() {
    for seed in seeds(72) {
        assert_eq!(with_a_lost_coordinator(seed), Ok(()), "seed {seed}");
    }
}

/// Otherwise the next transaction on these keys would wait a second for each part.
#[test]
fn an_owner_that_has_missed_the_end_of_one_part_asks_for_all() {
    crate::world::PEER_TIMEOUT.set(1_000);
    for seed in seeds(40) {
        let mut clients = Clients::new(seed, 3, None).unwrap();
        clients.fill().unwrap();
        clients.begin_large(0, (0..KEYS).collect());
        while !matches!(clients.large[0].doing, Doing::Proposing { .. }) {
            clients.wait(1);
        }
        let key = clients.history.last().unwrap().keys[0];
        isolate(&mut clients.world, &[2]);
        clients.wait(300);
        clients.world.cut.clear();
        clients.begin(2, vec![key], 1);
        clients.wait(3_000);
        let core = clients.world.core_of(2, key).index();
        let held = clients.world.nodes[2].cores[core].held_keys();
        assert_eq!((held, clients.check()), (0, Ok(())), "seed {seed}");
    }
}

/// All nodes start from snapshots. Two restart empty after each other, and their clients go on beside a paused third.
fn with_a_roll_after_a_full_stop(seed: u64) -> Result<(), Broken> {
    let mut clients = amid_a_transaction(seed, 3 + seed / 3 % 4)?;
    clients.stop_and_start_all();
    for node in 0..2 {
        while !clients.world.settled() || clients.world.lacking() > 0 {
            run(&mut clients.world, 1);
        }
        clients.world.restart_empty(node);
    }
    clients.serve(0, |it| it.settled() && it.lacking() == 0)?;
    clients.world.pause(2);
    clients.serve(500, |_| true)?;
    clients.world.resume(2);
    clients.serve(300, |it| it.settled() && it.lacking() == 0)?;
    clients.check()
}

#[test]
fn holds_outlast_a_roll_after_a_full_stop() {
    for seed in seeds(48) {
        assert_eq!(with_a_roll_after_a_full_stop(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn faults_of_parts_are_found() {
    use hypercache_data::mutation::Mutation;

    let mut missed = vec![
        Mutation::OverruleVerdict,
        Mutation::AbortWithoutVerdict,
        Mutation::InstallWithoutVerdict,
    ];
    missed.retain(|&fault| !crate::planted::is_found(fault, 72, with_a_lost_coordinator));
    assert!(missed.is_empty(), "not found: {missed:?}");
    let fault = Mutation::CopyWithoutHolds;
    assert!(crate::planted::is_found(
        fault,
        48,
        with_a_roll_after_a_full_stop
    ));
}
