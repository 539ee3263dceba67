//! Keys that stay busy for long enough that most of their changes are made on tours, in any order of messages.

use hypercache_data::cluster::message::{FORMAT, Lap, PeerOp, Stop, TourOp};
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};

use super::lists::Lists;
use super::{Delivery, NODES, Race};
use crate::history::Broken;
use crate::register::{Came, is_linearizable};
use crate::seeds;

const HISTORIES: usize = 6;
const OPERATIONS: usize = 120;
const TRANSACTIONS: usize = 28;
const CLIENTS: usize = 7;

/// Five nodes in three zones, so that some have sponsors.
fn start(seed: u64) -> Race {
    Race::new(seed / 4 * 8 + 4 + seed % 4, PROMISES_KEPT, TURN_MS)
}

/// Little time passes during a tour, so that few lapse, and much while the nodes keep to the line.
fn pass_time(race: &mut Race) {
    let is_touring = race.nodes.iter().any(|it| it.tours() > 0);
    race.pass(if is_touring { 2 } else { TURN_MS / 3 });
}

/// Unless frames are lost, every outcome must be known.
fn history(race: &mut Race, number: usize) -> Result<(), Broken> {
    race.key = format!("key-{number}").into_bytes();
    race.attempts.clear();
    let loses_frames = number % 2 == 1;
    while race.attempts.len() < OPERATIONS || !race.open.is_empty() {
        race.step += 1;
        match race.rng.below(1000) {
            0..200 if race.open.len() < CLIENTS && race.attempts.len() < OPERATIONS => {
                let writes_plainly = race.rng.below(3) == 0;
                let ask = race.choose(writes_plainly);
                race.begin(ask);
            }
            200..210 => race.repair(),
            210..212 => pass_time(race),
            212..214 => race.jump_clock(),
            214 if loses_frames => race.deliver(Delivery::Lost),
            _ => race.deliver(Delivery::Arrives),
        }
        (race.flights.values_mut()).for_each(|it| it.slowness = it.slowness.min(8));
        race.collect();
    }
    let mut failed =
        (race.attempts.iter()).filter(|it| matches!(it.came, Came::Unknown | Came::Refused));
    if let Some(failed) = failed.next().filter(|_| !loses_frames) {
        return Err(format!("without a fault: {failed}"));
    }
    // The links come up again.
    race.pass(1_000);
    race.collect();
    while !race.flights.is_empty() {
        race.deliver(Delivery::Arrives);
        race.collect();
    }
    is_linearizable(&Vec::from_iter(&race.attempts))
}

/// Returns how many turns of tours the nodes have used. While one is behind they keep to the line, so it then goes on.
fn busy_key(seed: u64) -> Result<u64, Broken> {
    let mut race = start(seed);
    let turns = |race: &Race| race.nodes.iter().map(|it| it.counters().tour_turns).sum();
    for number in 0..4 * HISTORIES {
        if number < HISTORIES || turns(&race) == 0 {
            history(&mut race, number)?;
        }
    }
    Ok(turns(&race))
}

#[test]
fn every_order_of_a_busy_key_is_linearizable() {
    for seed in seeds(100) {
        match busy_key(seed) {
            Ok(turns) => assert!(turns > 0, "seed {seed} has no tour"),
            Err(broken) => {
                panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate busy_key")
            }
        }
    }
}

/// Like `history`, mostly with transactions.
fn history_of_tag(lists: &mut Lists, number: usize) -> Result<(), Broken> {
    lists.choose_keys(number);
    let (loses_frames, evicts, failed) = (number % 2 == 1, number % 5 == 4, lists.outcomes[1]);
    while lists.operations.len() < TRANSACTIONS || lists.is_busy() {
        lists.race.step += 1;
        let open = lists.operations.iter().filter(|it| it.ended.is_none());
        let may_begin =
            lists.operations.len() < TRANSACTIONS && (open.count() < CLIENTS || !lists.is_busy());
        match lists.race.rng.below(1000) {
            0..25 if may_begin => lists.begin_any(true, true),
            25..100 if may_begin => {
                let (node, written) = (lists.race.rng.below(NODES), lists.race.rng.below(3));
                lists.change(node, &[0, 1], &[0, 1][..written], Some(2));
            }
            100..105 if loses_frames => lists.repair(),
            110..112 => pass_time(&mut lists.race),
            112..114 => lists.race.jump_clock(),
            114..116 if loses_frames => lists.race.deliver(Delivery::Lost),
            116 if evicts => lists.evict(),
            120..140 => lists.race.carry_bulk(),
            _ => lists.race.deliver(Delivery::Arrives),
        }
        (lists.race.flights.values_mut()).for_each(|it| it.slowness = it.slowness.min(8));
        lists.collect();
    }
    if !loses_frames && lists.outcomes[1] > failed {
        return Err(format!("without a fault: {:?}", lists.operations));
    }
    lists
        .check(evicts)
        .map_err(|broken| format!("history {number}: {broken}"))
}

fn busy_tag(seed: u64) -> Result<(), Broken> {
    let mut lists = Lists::of(start(seed));
    lists.kind = ["list", "string"][seed as usize % 2];
    (0..20).try_for_each(|number| history_of_tag(&mut lists, number))
}

#[test]
fn every_order_of_a_busy_hash_tag_is_serial() {
    for seed in seeds(50) {
        if let Err(broken) = busy_tag(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate busy_hash_tag");
        }
    }
}

/// Gives the node at `stop` its turn on a key.
fn give_turn(lists: &mut Lists, key: &[u8], nodes: &[usize], (number, stop): (u64, u8)) {
    let mut route = Vec::new();
    for &node in nodes {
        let (process, idle_laps) = (lists.race.nodes[node].view().process(), 0);
        Stop { process, idle_laps }.encode(&mut route);
    }
    let op = TourOp {
        key,
        lap: Lap {
            number,
            stop,
            ..Lap::default()
        },
        has_ended: false,
        route: &route,
    };
    let mut frame = vec![FORMAT];
    PeerOp::Tour(op).encode(&mut frame);
    lists.race.handle_frame(nodes[usize::from(stop)], &frame);
    lists.collect();
}

/// The writes of `a`, `b` and `c` build on each other. That of `c` overtakes the others on their way to `a`, and `c` then dies.
/// So `a` has the only record of what `b` has built on: the proposal that it has refused.
fn an_overtaken_write_learns_its_outcome(_: u64) -> Result<(), Broken> {
    let mut lists = Lists::new(1, TURN_MS);
    let [a, b, c, leader, _] = lists.nodes();
    lists.put(a, 0, 1);
    lists.finish();
    let (key, route) = (lists.keys[0].clone(), [leader, a, b, c]);
    (1..=3).for_each(|stop| give_turn(&mut lists, &key, &route, (1, stop)));
    lists.deliver_all(|_, to| to == leader);
    [a, b, c]
        .into_iter()
        .for_each(|node| lists.change(node, &[0], &[0], None));
    give_turn(&mut lists, &key, &route, (2, 1));
    for (from, to) in [(a, b), (b, c), (c, a)] {
        lists.race.move_on(from, to, Delivery::Arrives);
        lists.collect();
    }
    lists.race.stopped.push(c);
    lists.race.flights.retain(|&(from, _), _| from != c);
    lists.race.move_on(b, c, Delivery::Lost);
    (0..100).for_each(|_| lists.rest(20));
    match lists.operations[1..3].iter().find(|it| it.ended.is_none()) {
        Some(unknown) => Err(format!("{unknown:?}")),
        None => Ok(()),
    }
}

#[test]
fn tours_survive_the_worst_order() {
    an_overtaken_write_learns_its_outcome(0).unwrap();
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_tours_are_found() {
    use hypercache_data::mutation::Mutation;

    type Check = fn(u64) -> Result<(), Broken>;
    let one_key: Check = |seed| busy_key(seed).map(drop);
    let mut missed = vec![
        (Mutation::TrustTheTurn, one_key),
        (Mutation::AcceptWithoutSuccessor, one_key),
        (Mutation::SponsorAcceptsFirst, one_key),
        (Mutation::ConfirmUnshown, one_key),
        (Mutation::RepeatUnknown, one_key),
        (
            Mutation::ForgetRefusedBase,
            an_overtaken_write_learns_its_outcome,
        ),
    ];
    missed.retain(|&(fault, check)| !crate::planted::is_found(fault, 200, check));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
