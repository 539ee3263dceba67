//! More writes than the links between nodes can carry.

use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::commands::{
    Action, Change, Command, Condition, Consistency, Fanout, Outcome, ReplyTo,
};
use hypercache_data::hash::{CoreCount, CoreId};
use hypercache_data::store::ValueIn;

use super::{Delivery, Race};
use crate::history::Broken;
use crate::register::Ask;

const WRITES: usize = 40_000;
const VALUE: [u8; 1000] = [7; 1000];

/// Starts several outboxes' worth of writes on the first node. Each tenth is conditional.
fn flood(race: &mut Race) -> impl FnOnce(&mut Race) -> usize + use<> {
    let core = CoreId::new(0);
    let mut fanout = Fanout::new(CoreCount::ONE);
    let ids = Vec::from_iter((0..WRITES).map(|number| {
        let (key, value) = (format!("key-{}", number % 1000), ValueIn::Bytes(&VALUE));
        let (attributes, expires_at) = (None, None);
        let action = match number % 10 {
            0 => Action::Change(
                Condition::Any,
                Change::Put {
                    value,
                    attributes,
                    expires_at,
                },
            ),
            _ => Action::Put {
                value,
                attributes,
                expires_at,
            },
        };
        fanout.add(
            core,
            Command::new(key.as_bytes(), action, Consistency::Quorum),
        )
    }));
    let reply = usize::MAX;
    for slot in 0..fanout.batch_count() {
        let reply_to = ReplyTo {
            core,
            reply,
            served_by: core,
        };
        let returned = race.nodes[0].run(fanout.take(slot).unwrap(), reply_to, race.now);
        race.returned.extend(returned.map(|batch| (reply, batch)));
    }
    // Counts those that have succeeded.
    move |race| {
        race.returned
            .drain(..)
            .for_each(|(_, batch)| fanout.put_back(batch));
        let is_stored = |&&id: &&_| matches!(fanout.outcome(id), Some((_, Outcome::Stored(_))));
        ids.iter().filter(is_stored).count()
    }
}

/// Lets 10 ms pass. Each frame moves on with a chance, unless its receiver is `frozen`.
fn step(race: &mut Race, once_in: usize, frozen: &[usize]) {
    race.pass(10);
    race.collect();
    for (from, to) in Vec::from_iter(race.flights.keys().copied()) {
        if race.rng.below(once_in) == 0 && !frozen.contains(&to) {
            race.move_on(from, to, Delivery::Arrives);
        }
    }
    race.collect();
}

fn flood_waits(seed: u64) -> Result<(), Broken> {
    let mut race = Race::new(seed, PROMISES_KEPT, TURN_MS);
    let count_stored = flood(&mut race);
    race.key = b"light".to_vec();
    race.begin_at(0, Ask::Put("v".to_owned(), Consistency::Quorum));
    let mut behind_light = 0;
    while race.nodes[0].waiting() > 0 {
        if !race.open.is_empty() {
            behind_light = race.nodes[0].waiting();
        }
        step(&mut race, 2, &[]);
    }
    match (
        count_stored(&mut race),
        race.nodes[0].counters().left_behind,
    ) {
        (WRITES, 0) if behind_light > WRITES / 2 => Ok(()),
        other => Err(format!(
            "stored, left behind: {other:?}; a small write passed {behind_light}"
        )),
    }
}

#[test]
fn overload_fails_no_write_and_leaves_nobody_behind() {
    flood_waits(0).unwrap();
}

#[test]
fn overload_does_not_wait_for_a_frozen_owner() {
    let mut race = Race::new(0, PROMISES_KEPT, TURN_MS);
    let count_stored = flood(&mut race);
    (0..1_000).for_each(|_| step(&mut race, 1, &[3]));
    assert_eq!(count_stored(&mut race), WRITES);
}

#[test]
fn only_a_minority_is_left_behind_for_being_late_and_others_once_they_are_silent() {
    let mut race = Race::new(0, PROMISES_KEPT, TURN_MS);
    for (frozen, steps, behind) in [(1, 50, 1), (2, 50, 2), (3, 19, 2), (3, 31, 3)] {
        for key in 0..steps {
            race.key = format!("key-{key}").into_bytes();
            race.begin_at(0, Ask::Put("v".to_owned(), Consistency::Quorum));
            step(&mut race, 1, &[frozen]);
        }
        assert_eq!(race.nodes[0].peers_behind().count(), behind);
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_overload_are_found() {
    use hypercache_data::mutation::Mutation;
    assert!(crate::planted::is_found(
        Mutation::NoBackpressure,
        1,
        flood_waits
    ));
}
