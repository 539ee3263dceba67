//! All nodes append to one key, while one of them freezes, dies or restarts at any moment. The law: the clients of the
//! others fare no worse on tours than in the line. Times are simulated.

use hypercache_data::cluster::read_lease::READ_LEASE_MS;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use crate::history::Broken;
use crate::register::{Ask, Attempt, Came, is_linearizable};
use crate::scenarios::{SETTINGS, put, run};
use crate::world::{PEER_TIMEOUT_MS, STARTS_TOURS, World, WorldSettings};
use crate::{seeds, settle};

const KEY: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Freeze,
    Kill,
    Restart,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    nodes: usize,
    fault: Fault,
    /// Whether a tenth of the requests are plain writes.
    has_puts: bool,
}

/// What the clients of the healthy nodes have met.
#[derive(Debug, Default)]
struct Figures {
    requests: usize,
    unknown: usize,
    refused: usize,
    /// The longest request of each history.
    longest_ms: Vec<u64>,
}

fn start(nodes: usize, seed: u64) -> World {
    let settings = WorldSettings {
        nodes,
        replication: 3,
        zones: 3 * (seed as usize % 2),
        keys: 1,
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(seed));
    settle(&mut world, 20_000).unwrap();
    // A message takes 1 to 3 ms, so that one can overtake another.
    (world.window, world.network.delay_ms_max) = (4, 2);
    world.request(0, KEY, put(""), Consistency::All);
    run(&mut world, 100);
    world
}

fn history(case: Case, seed: u64, figures: &mut Figures) -> Result<(), Broken> {
    let (mut world, mut rng) = (start(case.nodes, seed), Rng::new(seed));
    let (victim, from) = (rng.below(case.nodes), 40 + rng.below(40) as u64);
    let mut clients = vec![None::<usize>; case.nodes];
    for ms in 0..from + 3 * PEER_TIMEOUT_MS / 2 {
        match case.fault {
            Fault::Freeze if ms == from => world.pause(victim),
            Fault::Freeze if ms == from + 5 * PEER_TIMEOUT_MS / 4 => world.resume(victim),
            Fault::Kill if ms == from => world.kill(victim),
            Fault::Restart if ms == from => world.restart_empty(victim),
            _ => {}
        }
        for (node, client) in clients.iter_mut().enumerate() {
            let is_free = client.is_none_or(|it| world.attempts[it].ended < u64::MAX);
            if is_free && (node != victim || ms < from) {
                let part = format!("{}.", world.attempts.len());
                let ask = match case.has_puts && rng.below(10) == 0 {
                    true => Ask::Put(part, Consistency::Quorum),
                    false => Ask::Append(format!("+{part}")),
                };
                *client = Some(world.attempt(node, KEY, ask));
            }
        }
        run(&mut world, 1);
    }
    let is_open = |it: &Attempt| it.ended == u64::MAX && it.node != victim;
    for _ in 0..10 * PEER_TIMEOUT_MS {
        if world.attempts.iter().any(is_open) {
            run(&mut world, 1);
        }
    }
    world.attempt((victim + 1) % case.nodes, KEY, Ask::Read);
    run(&mut world, 30);

    let mut longest_ms = 0;
    for attempt in world.attempts.iter().filter(|it| it.node != victim) {
        figures.requests += 1;
        figures.unknown += usize::from(attempt.came == Came::Unknown);
        figures.refused += usize::from(attempt.came == Came::Refused);
        let took_ms = attempt.ended.min(world.now) - attempt.started;
        longest_ms = took_ms.max(longest_ms);
    }
    figures.longest_ms.push(longest_ms);
    is_linearizable(&Vec::from_iter(&world.attempts))
        .map_err(|broken| format!("seed {seed}, {case:?}: {broken}"))
}

fn cases(has_puts: bool) -> impl Iterator<Item = Case> {
    let faults = [Fault::Freeze, Fault::Kill, Fault::Restart].into_iter();
    faults.flat_map(move |fault| {
        [3, 6].map(|nodes| Case {
            nodes,
            fault,
            has_puts,
        })
    })
}

/// Only a plain write can hide what a failed owner has done, or the loss of that owner's votes in a restart.
fn changes_succeed(seed: u64) -> Result<(), Broken> {
    for case in cases(false).filter(|it| it.fault != Fault::Restart) {
        let mut figures = Figures::default();
        history(case, seed, &mut figures)?;
        if figures.unknown + figures.refused > 0 {
            return Err(format!("{case:?}: {figures:?}"));
        }
    }
    Ok(())
}

#[test]
fn a_fault_fails_no_change_of_another_node() {
    for seed in seeds(100) {
        if let Err(broken) = changes_succeed(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate fails_no_change");
        }
    }
}

/// It compares the worst of many histories, so it always takes the same seeds.
#[test]
fn tours_fare_no_worse_than_the_line() {
    let mut totals = [(0, 0, 0); 2];
    for case in cases(false).chain(cases(true)) {
        let [line, tours] = [false, true].map(|starts_tours| {
            STARTS_TOURS.set(starts_tours);
            let mut figures = Figures::default();
            (0..120).for_each(|seed| history(case, seed, &mut figures).unwrap());
            figures.longest_ms.sort_unstable();
            println!("{case:?}, tours {starts_tours}: {figures:?}");
            let (requests, unknown, refused) = &mut totals[usize::from(starts_tours)];
            *requests += figures.requests;
            (*unknown, *refused) = (*unknown + figures.unknown, *refused + figures.refused);
            figures
        });
        let ratio = |rank: usize| tours.longest_ms[rank] as f64 / line.longest_ms[rank] as f64;
        let (median, worst) = (ratio(60), ratio(119));
        assert!(tours.requests > line.requests && median <= 1.2 && worst <= 1.2);
        // The manual allows 0.3 s, most of which both wait for the read lease of the failed owner.
        assert!(tours.longest_ms[60] <= READ_LEASE_MS + 50);
    }
    let share = |count: usize, requests: usize| count as f64 / requests as f64;
    let [line, tours] = totals.map(|it| (share(it.1, it.0), share(it.2, it.0)));
    assert!(tours.0 <= line.0 && tours.1 <= line.1, "{totals:?}");
}

#[cfg(feature = "mutations")]
#[test]
fn a_missing_inquiry_is_found() {
    use hypercache_data::mutation::Mutation;

    assert!(crate::planted::is_found(
        Mutation::ToursDoNotInquire,
        100,
        changes_succeed
    ));
}
