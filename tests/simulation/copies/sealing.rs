//! With two copies, a node fails in the last stages of a rebalance.

use std::collections::BTreeMap;

use hypercache_data::cluster::membership::{RosterId, Stage};
use hypercache_data::commands::Consistency;

use super::{SETTINGS, Trial, for_seeds};
use crate::history::{Broken, Kind};
use crate::world::{HEARTBEAT_MS, Network, World, WorldSettings};

const NODES: usize = 6;

/// Lets nodes join the `founders`, until so many have reached a stage. Returns those.
fn join_until(
    seed: u64,
    founders: usize,
    (count, stage): (usize, Stage),
) -> Result<(Trial, Vec<usize>), Broken> {
    let settings = WorldSettings {
        nodes: founders,
        spares: NODES - founders,
        keys: 40,
        ..SETTINGS
    };
    let mut trial = Trial::new(seed, settings, false)?;
    trial.write_all(0, "old");
    trial.world.network.delay_ms_max = 10;
    let epoch = trial.world.nodes[0].membership.situation().epoch();
    let ahead = |world: &World| {
        let has_reached = |&node: &usize| {
            let membership = &world.nodes[node].membership;
            (stage..Stage::Settled).contains(&membership.situation().stage())
                || membership.situation().epoch() > epoch
        };
        Vec::from_iter((0..NODES).filter(has_reached))
    };
    (founders..NODES).for_each(|node| trial.world.restart(node));
    trial.wait_until("reached the stage", |it| ahead(it).len() >= count)?;
    let ahead = ahead(&trial.world);
    Ok((trial, ahead))
}

/// The same until one node has yet to be Ready, or to switch. Returns that node, or any.
fn join_until_last(seed: u64, founders: usize) -> Result<(Trial, usize), Broken> {
    let stage = [Stage::Ready, Stage::Switched][seed as usize % 2];
    let (trial, ahead) = join_until(seed, founders, (NODES - 1, stage))?;
    let last = (0..NODES).find(|node| !ahead.contains(node));
    Ok((trial, last.unwrap_or(seed as usize % NODES)))
}

fn sealed(world: &World) -> impl Iterator<Item = usize> {
    (0..NODES).filter(|&node| world.nodes[node].membership.situation().is_sealed())
}

/// Returns whether so many nodes have sealed before the failure must have been noticed.
fn await_seals(trial: &mut Trial, count: usize) -> bool {
    (0..9 * HEARTBEAT_MS).any(|_| {
        trial.pass(1);
        sealed(&trial.world).count() >= count
    })
}

fn crash(seed: u64) -> Result<(), Broken> {
    let (mut trial, last) = join_until_last(seed, 5)?;
    trial.world.kill(last);
    trial.world.network = Network::default();
    trial.work(9 * HEARTBEAT_MS as usize);
    if let failed @ 1.. = trial.write_all((last + 1) % 5, "new") {
        return Err(format!("{failed} writes fail"));
    }
    trial.world.restart(last);
    trial.check(false)
}

#[test]
fn writes_work_nine_heartbeats_after_a_crash_in_any_stage() {
    for_seeds(20, crash);
}

/// What the nodes have voted for and decided so far.
#[derive(Default)]
struct Record {
    /// By node and epoch: whether it was sealed before the switch.
    votes: BTreeMap<(usize, u64), bool>,
    rosters: BTreeMap<u64, RosterId>,
}

impl Record {
    fn check(&mut self, world: &World) -> Result<(), Broken> {
        for (node, membership) in world.nodes.iter().map(|it| &it.membership).enumerate() {
            let (epoch, stage) = (
                membership.situation().epoch(),
                membership.situation().stage(),
            );
            let vote = stage.reads_old();
            if membership.situation().is_sealed()
                && *self.votes.entry((node, epoch)).or_insert(vote) != vote
            {
                return Err(format!("node {node} has changed its vote"));
            }
            let old = match stage {
                Stage::Switched => membership.situation().also().unwrap().id(),
                _ => membership.situation().reading().id(),
            };
            if *self.rosters.entry(epoch).or_insert(old) != old {
                return Err(format!("epoch {epoch} has two rosters"));
            }
        }
        Ok(())
    }
}

/// A node goes on unheard, and returns while the others seal the rebalance, or just after. One is slow.
fn return_while_sealed(seed: u64) -> Result<(), Broken> {
    return_beside(seed, 2)
}

/// The same with so many requests in each millisecond. Without any, the node closes its rebalance at once.
fn return_beside(seed: u64, requests: usize) -> Result<(), Broken> {
    let (mut trial, last) = join_until_last(seed, [5, 5, 3][seed as usize % 3])?;
    trial.world.cut.extend((0..NODES).map(|to| (last, to)));
    trial.pass(2 * HEARTBEAT_MS);
    trial.isolate(&[last]);
    trial.world.pause(last);
    let (slow, seals) = (trial.below(NODES), 1 + trial.below(3));
    await_seals(&mut trial, seals);
    trial.world.nodes[slow].slow_ms = trial.below(90) as u64;
    // Writes overlap here, so the check is that of linearizability. It takes every key for empty at first.
    trial.world.keys.iter_mut().for_each(|key| key.push(b'+'));
    trial.driver.changes = true;
    let (mut record, return_ms) = (Record::default(), trial.below(80));
    for ms in 0..300 {
        if ms == return_ms {
            trial.world.cut.clear();
            trial.world.resume(last);
        }
        record.check(&trial.world)?;
        (0..requests).for_each(|_| trial.driver.operate(&mut trial.world));
        trial.pass(1);
    }
    trial.check(false)
}

/// A node sleeps through the failover that ends its rebalance, and first hears only of the others' epochs.
fn return_after_failover(seed: u64) -> Result<(), Broken> {
    let (mut trial, ready) = join_until(seed, 5, (1, Stage::Ready))?;
    let sleeper = ready[0];
    let epoch = trial.world.nodes[sleeper].membership.situation().epoch();
    trial.isolate(&[sleeper]);
    trial.world.pause(sleeper);
    trial.wait_until("failed over", |world| {
        (0..NODES).all(|it| it == sleeper || world.nodes[it].membership.situation().epoch() > epoch)
    })?;
    trial.world.network.delay_ms_max = 60;
    trial.world.cut.clear();
    trial.world.resume(sleeper);
    let mut record = Record::default();
    for _ in 0..10 * HEARTBEAT_MS {
        record.check(&trial.world)?;
        trial.pass(1);
    }
    trial.check(false)
}

#[test]
fn a_node_that_missed_a_failover_follows_it() {
    for_seeds(10, return_after_failover);
}

#[test]
fn a_node_that_returns_to_a_sealed_rebalance_breaks_nothing() {
    for_seeds(40, return_while_sealed);
}

/// The two old owners of a key hear only each other: one has missed the switch, and one the decision.
fn read_at_old_owners(seed: u64) -> Result<(), Broken> {
    let (mut trial, ready) = join_until(seed, 3, (1, Stage::Ready))?;
    let reader = ready[0];
    trial
        .world
        .cut
        .extend((0..NODES).map(|from| (from, reader)));
    trial.pass(2 * HEARTBEAT_MS);
    trial.isolate(&[reader]);
    trial.world.pause(reader);
    if !await_seals(&mut trial, 1) {
        // All had heard enough of each other to settle.
        return trial.check(false);
    }
    let deaf = sealed(&trial.world).next().unwrap();
    trial.world.cut.extend((0..NODES).map(|from| (from, deaf)));
    trial.pass(HEARTBEAT_MS);
    let writer = (0..NODES).find(|it| ![reader, deaf].contains(it)).unwrap();
    for (node, kind) in [(writer, Kind::Put(b"new".into())), (reader, Kind::Get)] {
        if node == reader {
            trial
                .world
                .cut
                .retain(|&pair| pair != (reader, deaf) && pair != (deaf, reader));
            trial.world.resume(reader);
        }
        for key in 0..trial.world.keys.len() {
            trial
                .world
                .request(node, key, kind.clone(), Consistency::Quorum);
        }
        trial.pass(HEARTBEAT_MS / 2);
    }
    trial.check(false)
}

#[test]
fn sealed_owners_answer_no_quorum_read() {
    for_seeds(20, read_at_old_owners);
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_sealing_are_found() {
    use hypercache_data::mutation::Mutation;

    type Check = fn(u64) -> Result<(), Broken>;
    let mut missed = vec![
        (Mutation::NeverSeal, crash as Check),
        (Mutation::ServeWhileSealed, read_at_old_owners),
        (Mutation::AdoptWhileSealed, return_while_sealed),
        (Mutation::LaterEpochIsConsent, return_after_failover),
        (Mutation::AbortIsConsent, |seed| return_beside(seed, 0)),
    ];
    missed.retain(|&(mutation, check)| !crate::planted::is_found(mutation, 60, check));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
