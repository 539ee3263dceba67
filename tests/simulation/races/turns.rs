//! How long a change of one key takes while several nodes change it. Times are simulated.

use std::collections::BTreeMap;

use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};

use super::{Delivery, Race};
use crate::register::{Ask, Came};

/// The steps of a round trip, which takes a millisecond.
const ROUND_TRIP: u64 = 20;

/// The median in round trips, with so many arrivals in ten round trips, at random among all nodes.
fn median_round_trips(nodes: usize, arrivals: usize) -> f64 {
    let mut race = Race::of_empty_nodes(nodes, 1, PROMISES_KEPT, TURN_MS);
    race.bootstrap();
    (race.key, race.window) = (b"hot".to_vec(), 4);
    let mut arrives_at = BTreeMap::new();
    while race.attempts.len() < 600 || !race.open.is_empty() {
        race.step += 1;
        if race.step.is_multiple_of(ROUND_TRIP) {
            race.pass(1);
        }
        if race.attempts.len() < 600 && race.rng.below(10 * ROUND_TRIP as usize) < arrivals {
            let node = race.rng.below(nodes);
            race.begin_at(node, Ask::Append("+".to_owned()));
        }
        race.collect();
        for (from, to) in race.links() {
            let followers = race.followers.get_mut(&(from, to)).into_iter().flatten();
            let (mut is_next, mut answers) = (true, 0);
            for (position, flight) in race
                .flights
                .get_mut(&(from, to))
                .into_iter()
                .chain(followers)
                .enumerate()
            {
                // A frame is noted a step after it has left, and takes up to a tenth more or less than half a round trip.
                let arrival = race.step + ROUND_TRIP / 2 - 2 + race.rng.below(3) as u64;
                let is_due = *arrives_at
                    .entry((from, to, flight.sequence, flight.is_served))
                    .or_insert(arrival)
                    <= race.step;
                if flight.is_served {
                    answers += usize::from(is_due && position == answers);
                } else if is_due && is_next {
                    let frame = std::mem::take(&mut flight.bytes);
                    race.nodes[to]
                        .handle_frame(&frame, race.now, &mut flight.bytes)
                        .unwrap();
                    flight.is_served = true;
                }
                is_next &= flight.is_served;
            }
            (0..answers).for_each(|_| race.move_on(from, to, Delivery::Arrives));
        }
    }
    assert!(
        race.attempts
            .iter()
            .all(|it| matches!(it.came, Came::Done(_)))
    );
    let mut steps = Vec::from_iter(race.attempts.iter().map(|it| it.ended - it.started));
    steps.sort_unstable();
    steps[steps.len() / 2] as f64 / ROUND_TRIP as f64
}

#[test]
fn a_contended_change_takes_few_round_trips() {
    for (nodes, most) in [(3, 4.7), (6, 9.0)] {
        let medians = [3, 10, 40].map(|arrivals| median_round_trips(nodes, arrivals));
        println!("{nodes} nodes: {medians:.1?}");
        assert!(medians.iter().all(|&it| it <= most));
    }
}
