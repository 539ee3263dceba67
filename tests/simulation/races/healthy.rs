//! Plain and conditional writes on the same keys, in any order of messages but without a fault. Every
//! operation must have a known outcome, and take effect once.

use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::commands::{Command, Consistency, Fanout, ReplyTo};
use hypercache_data::hash::{CoreCount, CoreId, KeyHash};

use super::lists::Lists;
use super::{Delivery, NODES, Race};
use crate::history::Broken;
use crate::register::{Ask, Came};
use crate::seeds;
use crate::world::{action, came};

const HISTORIES: usize = 30;
const OPERATIONS: usize = 26;
const CLIENTS: usize = 7;

fn may_begin(lists: &Lists) -> bool {
    let open = lists.operations.iter().filter(|it| it.ended.is_none());
    open.count() < CLIENTS && lists.operations.len() < OPERATIONS
}

fn history(lists: &mut Lists, number: usize, transacts: bool) -> Result<(), Broken> {
    lists.choose_keys(number);
    let evicts = number % 8 == 7;
    while lists.operations.len() < OPERATIONS || lists.is_busy() {
        lists.race.step += 1;
        match lists.race.rng.below(1000) {
            0..100 if may_begin(lists) => lists.begin_any(transacts, true),
            // A plain write that a repair brings can replace a transaction's reserved key.
            100..110 if !transacts => lists.repair(),
            110..112 => lists.race.pass(3),
            112..114 => lists.race.jump_clock(),
            114 if evicts => lists.evict(),
            120..140 => lists.race.carry_bulk(),
            _ => lists.race.deliver(Delivery::Arrives),
        }
        lists.collect();
        if lists.outcomes[1] > 0 {
            return Err(format!("an operation has failed: {:?}", lists.operations));
        }
    }
    lists.operations.iter_mut().for_each(|it| it.is_once = true);
    lists.check(evicts).map_err(|broken| {
        format!("history {number}, evicts: {evicts}, transacts: {transacts}: {broken}")
    })
}

fn race(seed: u64, transacts: bool) -> Result<(), Broken> {
    // Short turns end while their writes are on the way, as under load.
    let turn_ms = [6, TURN_MS][(seed as usize % 2) | usize::from(transacts)];
    let mut lists = Lists::new(seed, turn_ms);
    (0..HISTORIES).try_for_each(|number| history(&mut lists, number, transacts))?;
    let nodes = lists.race.nodes.iter();
    match nodes
        .map(|node| node.counters().inquiries_failed)
        .sum::<u64>()
    {
        0 => Ok(()),
        failed => Err(format!("{failed} inquiries have failed")),
    }
}

#[test]
fn healthy_writes_take_effect_exactly_once() {
    for seed in seeds(30) {
        if let Err(broken) = race(seed, false).and_then(|()| race(seed, true)) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate healthy_writes");
        }
    }
}

/// Connections break, and their frames come twice. A write may then fail, but none takes effect twice.
fn race_with_resent_frames(seed: u64) -> Result<(), Broken> {
    let mut lists = Lists::new(seed, TURN_MS);
    (0..HISTORIES).try_for_each(|number| {
        lists.choose_keys(number);
        while lists.operations.len() < OPERATIONS || lists.is_busy() {
            lists.race.step += 1;
            match lists.race.rng.below(100) {
                0..10 if may_begin(&lists) => lists.begin_any(false, true),
                10..50 => lists.race.deliver(Delivery::Resent),
                50 => lists.race.pass(3),
                51..53 => lists.race.carry_bulk(),
                _ => lists.race.deliver(Delivery::Arrives),
            }
            lists.collect();
        }
        lists.operations.iter_mut().for_each(|it| it.is_once = true);
        lists
            .check(false)
            .map_err(|broken| format!("history {number}: {broken}"))
    })
}

#[test]
fn resent_writes_take_effect_at_most_once() {
    for seed in seeds(30) {
        if let Err(broken) = race_with_resent_frames(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate resent_writes");
        }
    }
}

fn put(value: &str) -> Ask {
    Ask::Put(value.to_owned(), Consistency::Quorum)
}

/// Moves any frame on, however slow it is.
fn step(race: &mut Race) {
    race.step += 1;
    if race.step.is_multiple_of(200) {
        race.pass(1);
    }
    race.flights.values_mut().for_each(|it| it.slowness = 1);
    race.deliver(Delivery::Arrives);
    race.collect();
}

/// Runs `single` through each node in turn, while 30 clients repeat `stream`.
fn ends_beside(seed: u64, single: &Ask, stream: &Ask) -> Result<(), Broken> {
    let mut race = Race::new(seed, PROMISES_KEPT, TURN_MS);
    race.key = b"hot".to_vec();
    for node in 0..NODES {
        let (attempt, started) = (race.attempts.len(), race.step);
        race.begin_at(node, single.clone());
        while race.open.contains_key(&attempt) {
            if race.open.len() <= 30 {
                race.begin(stream.clone());
            }
            step(&mut race);
            // A round trip takes about 25 steps.
            if race.step - started > 2_500 {
                return Err(format!("{single:?} starves beside {stream:?}"));
            }
        }
    }
    let mut ended = race.attempts.iter().filter(|it| it.ended != u64::MAX);
    match ended.find(|it| matches!(it.came, Came::Unknown | Came::Refused)) {
        Some(failed) => Err(failed.to_string()),
        None => Ok(()),
    }
}

fn nothing_starves(seed: u64) -> Result<(), Broken> {
    let append = Ask::Append("+".to_owned());
    ends_beside(seed, &append, &put("v"))?;
    ends_beside(seed, &Ask::Create("c".to_owned()), &put("v"))?;
    ends_beside(seed, &Ask::Read, &put("v"))?;
    ends_beside(seed, &put("v"), &append)
}

#[test]
fn healthy_streams_starve_no_other_write() {
    for seed in seeds(10) {
        nothing_starves(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
    }
}

/// Sends a pipeline while other clients append, through nodes whose versions run ahead.
fn pipelines_keep_their_order(seed: u64) -> Result<(), Broken> {
    let mut race = Race::new(seed, PROMISES_KEPT, TURN_MS);
    let core = CoreId::new(0);
    for number in 0..50 {
        race.key = format!("key-{number}").into_bytes();
        let mut fanout = Fanout::new(CoreCount::ONE);
        let ids = [put("a"), put("b"), Ask::Append("+c".to_owned())].map(|ask| {
            let (action, level) = action(&ask);
            fanout.add(core, Command::new(&race.key, action, level))
        });
        for _ in 0..3 {
            race.jump_clock();
            race.begin(Ask::Append("+".to_owned()));
            (0..race.rng.below(6)).for_each(|_| step(&mut race));
        }
        let reply_to = ReplyTo {
            core,
            reply: usize::MAX,
            served_by: core,
        };
        race.nodes[number % NODES].run(fanout.take(0).unwrap(), reply_to, race.now);
        while race.returned.is_empty() || !race.open.is_empty() {
            step(&mut race);
        }
        fanout.put_back(race.returned.pop().unwrap().1);
        let outcomes = ids.map(|id| came(fanout.outcome(id).unwrap().1));
        let owner = race.some_owner();
        let shard = race.nodes[owner].local().shard();
        let item = shard.peek(KeyHash::of(&race.key), &race.key, race.now);
        let value = String::from_utf8_lossy(item.unwrap().value.bytes()).replace('+', "");
        match outcomes {
            [Came::Done(a), Came::Done(b), Came::Done(c)] if a < b && b < c && value == "bc" => {}
            _ => return Err(format!("the key has {value:?} after {outcomes:?}")),
        }
    }
    Ok(())
}

#[test]
fn healthy_pipelines_keep_their_order() {
    for seed in seeds(10) {
        pipelines_keep_their_order(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_healthy_clusters_are_found() {
    use hypercache_data::mutation::Mutation;

    type Check = fn(u64) -> Result<(), Broken>;
    let one_key: Check = |seed| race(seed, false);
    let mut missed = vec![
        (Mutation::RestampBlindly, one_key),
        (Mutation::VoidIfAmbiguous, one_key),
        (Mutation::OneVoteChooses, one_key),
        (Mutation::CutBelowPromises, one_key),
        (Mutation::IgnoreBases, one_key),
        (Mutation::ForgetShown, one_key),
        (Mutation::TrustResentWrite, race_with_resent_frames),
        (Mutation::IgnoreReservations, nothing_starves),
        (Mutation::OvertakeWrite, pipelines_keep_their_order),
        (Mutation::RestampOverwritten, pipelines_keep_their_order),
    ];
    missed.retain(|&(mutation, check)| !crate::planted::is_found(mutation, 100, check));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
