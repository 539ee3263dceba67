//! A model of what nodes do not do: hand the changes of a contended key to its first owner.
//!
//! One client of each of six nodes appends to one key, over and over. The owners are the real ones, and only the
//! handover is modelled. It would be quicker than a tour of six nodes, but is not exact unless the owner also replicates
//! which requests it has made. `./perf/simulate handover:: --nocapture` prints the figures.

use std::ops::Range;

use crate::distance::{ROUND_TRIP_MS, start};
use crate::register::{Ask, Came};
use crate::scenarios::run;
use crate::world::{PEER_TIMEOUT_MS, World};

const KEY: usize = 0;
const LASTS_MS: u64 = 1_500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    /// The nodes take turns, as they really do, on a tour.
    Turns,
    /// After the peer timeout, the client gets an error.
    HandOverOrFail,
    /// After the peer timeout, its own node makes the change.
    HandOverOrRepeat,
}

#[derive(Clone, Copy)]
enum Stage {
    /// On its way to the first owner.
    Sent,
    Handed(usize),
    /// The first owner's answer arrives then.
    Answered(u64),
    Own(usize),
}

struct Client {
    node: usize,
    /// What it appends, which no other change does.
    part: String,
    since: u64,
    stage: Stage,
}

#[derive(Debug, Default)]
struct Figures {
    mean_round_trips: f64,
    errors: usize,
    repeated: usize,
}

impl Client {
    fn begin(world: &mut World, node: usize, hands_over: bool) -> Self {
        let part = format!("+{node}.{}", world.now % 10_000);
        let stage = match hands_over {
            true => Stage::Sent,
            false => Stage::Own(world.attempt(node, KEY, Ask::Append(part.clone()))),
        };
        let since = world.now;
        Self {
            node,
            part,
            since,
            stage,
        }
    }

    /// Whether the change has succeeded, once that is known.
    fn step(&mut self, world: &mut World, route: Route, first: usize) -> Option<bool> {
        let ask = Ask::Append(self.part.clone());
        let outcome = |attempt: usize| {
            let attempt = &world.attempts[attempt];
            (attempt.ended < u64::MAX).then_some(matches!(attempt.came, Came::Done(_)))
        };
        let (waited_ms, is_running) = (world.now - self.since, !world.nodes[first].paused);
        self.stage = match self.stage {
            Stage::Own(attempt) => return outcome(attempt),
            Stage::Answered(at) => return (world.now >= at).then_some(true),
            Stage::Sent if waited_ms >= ROUND_TRIP_MS / 2 && is_running => {
                Stage::Handed(world.attempt(first, KEY, ask))
            }
            Stage::Handed(attempt) if outcome(attempt) == Some(true) && is_running => {
                Stage::Answered(world.now + ROUND_TRIP_MS / 2)
            }
            _ if waited_ms < PEER_TIMEOUT_MS => return None,
            _ if route == Route::HandOverOrFail => return Some(false),
            _ => Stage::Own(world.attempt(self.node, KEY, ask)),
        };
        None
    }
}

/// If the first owner has a `stall`, it has no client of its own.
fn measure(route: Route, stall: Range<u64>) -> Figures {
    let mut world = start();
    let first = world.owners(KEY)[0];
    // A node hands over no more once it has waited in vain.
    let mut hands_over = [route != Route::Turns; 6];
    let nodes = (0..6).filter(|&node| node != first || stall.is_empty());
    let mut clients = Vec::from_iter(
        nodes.map(|it| Client::begin(&mut world, it, hands_over[it] && it != first)),
    );
    let (mut figures, mut changes) = (Figures::default(), 0);
    for ms in 0..LASTS_MS {
        match stall.contains(&ms) {
            true => world.pause(first),
            false => world.resume(first),
        }
        run(&mut world, 1);
        for client in &mut clients {
            let Some(has_succeeded) = client.step(&mut world, route, first) else {
                continue;
            };
            changes += 1;
            figures.errors += usize::from(!has_succeeded);
            let node = client.node;
            hands_over[node] &= world.now - client.since < PEER_TIMEOUT_MS;
            *client = Client::begin(&mut world, node, hands_over[node] && node != first);
        }
    }
    run(&mut world, 1_000);
    let value = String::from_utf8(world.value(first, KEY).unwrap()).unwrap();
    let mut parts = Vec::from_iter(value.split('+'));
    parts.sort_unstable();
    figures.repeated = parts.windows(2).filter(|it| it[0] == it[1]).count();
    figures.mean_round_trips =
        (clients.len() as u64 * LASTS_MS) as f64 / (changes * ROUND_TRIP_MS) as f64;
    println!("{route:?}, stall {stall:?}: {figures:.1?}");
    figures
}

#[test]
fn a_handover_would_save_round_trips() {
    let [turns, handed] = [Route::Turns, Route::HandOverOrFail].map(|it| measure(it, 0..0));
    assert_eq!((turns.errors, turns.repeated, handed.errors), (0, 0, 0));
    assert!(turns.mean_round_trips < 16.0 && handed.mean_round_trips < 4.0);
}

#[test]
fn only_turns_are_exact_beside_a_stalled_first_owner() {
    let mut repeated = 0;
    // It stops at each moment of a round.
    for from in 30..30 + ROUND_TRIP_MS {
        let stall = from..from + 2 * PEER_TIMEOUT_MS;
        let turns = measure(Route::Turns, stall.clone());
        assert_eq!((turns.errors, turns.repeated), (0, 0));
        assert!(measure(Route::HandOverOrFail, stall.clone()).errors > 0);
        repeated += measure(Route::HandOverOrRepeat, stall).repeated;
    }
    assert!(repeated > 0);
}
