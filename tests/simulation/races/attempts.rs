//! The first try of a write: orders of messages in which it needs what it does not keep, and the law that unpacking it
//! changes nothing. Each plot fails with its planted fault.

use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;
use hypercache_data::mutation::Mutation;

use super::scripted::{a_proposal_without_an_answer_keeps_its_promise, append, put};
use super::{Delivery, NODES, Race};
use crate::register::Came;
use crate::seeds;

impl Race {
    /// A key with the value "v", its three owners, and the two other nodes.
    fn with_strangers() -> (Self, [usize; 3], [usize; 2]) {
        let (race, owners) = Self::with_value();
        let strangers = Vec::from_iter((0..NODES).filter(|it| !owners.contains(it)));
        (race, owners, strangers.try_into().unwrap())
    }

    /// Delivers what one node sends to some others, until it has ended its operations or sends no more.
    fn reach(&mut self, from: usize, others: &[usize]) {
        while let Some(&to) = (others.iter()).find(|&&to| self.flights.contains_key(&(from, to))) {
            self.round_trip(from, to);
        }
    }

    fn serves_alone(&mut self, node: usize) -> bool {
        let (hash, now) = (self.hash(), self.now);
        (self.nodes[node].get_here(hash, &self.key, Consistency::One, now)).is_some()
    }

    fn unpacked(&self) -> u64 {
        let counters = self.nodes.iter().map(|it| it.counters());
        counters.map(|it| it.attempts_unpacked).sum()
    }
}

/// All owners store a stranger's write, and a change builds on it before the frames come again.
fn a_resent_write_takes_effect_once() -> bool {
    let (mut race, owners @ [a, b, c], [stranger, _]) = Race::with_strangers();
    let write = race.start(stranger, put("w"));
    for owner in owners {
        race.hop(stranger, owner, Delivery::Arrives);
    }
    race.start(a, append("+1"));
    race.reach(a, &[b, c]);
    for owner in owners {
        race.hop(stranger, owner, Delivery::Resent);
        race.round_trip(stranger, owner);
    }
    race.come_to_rest();
    race.value(a) == "w+1" && matches!(race.attempts[write].came, Came::Done(_))
}

fn a_resent_proposal_takes_effect_once() -> bool {
    let (mut race, [a, b, c], _) = Race::with_strangers();
    race.start(a, append("+1"));
    for owner in [b, c] {
        race.hop(a, owner, Delivery::Arrives);
    }
    race.start(b, append("+2"));
    race.reach(b, &[c]);
    for owner in [b, c] {
        race.hop(a, owner, Delivery::Resent);
    }
    race.come_to_rest();
    race.value(a) == "v+1+2"
}

/// Only `b` has accepted a proposal, and anti-entropy takes it to `c`.
fn a_copy_of_an_undecided_write_is_not_served() -> bool {
    let (mut race, [a, b, c], _) = Race::with_strangers();
    race.start(a, append("+1"));
    race.hop(a, b, Delivery::Arrives);
    race.copy_item(b, c);
    assert_eq!(race.value(c), "v+1");
    let is_hidden = !race.serves_alone(c);
    race.come_to_rest();
    // The news that it is chosen travels with the next frames.
    race.start(a, put("w"));
    race.drain();
    assert!(race.serves_alone(c));
    is_hidden
}

/// Only `c` has a stranger's write when it changes the key. `b` accepts that change if it `is_reached`. Then a plain write
/// replaces it, so that only votes tell `a` and `b` that the first write was used.
fn a_used_write_is_not_made_again(is_reached: bool) -> bool {
    let (mut race, [a, b, c], [stranger, _]) = Race::with_strangers();
    race.start(stranger, put("w"));
    race.round_trip(stranger, c);
    race.start(c, append("+1"));
    race.round_trip(c, a);
    match is_reached {
        true => race.round_trip(c, b),
        false => race.hop(c, b, Delivery::Lost),
    }
    race.start(a, put("p"));
    race.reach(a, &[b, c]);
    for _ in 0..3 {
        for owner in [a, b] {
            if race.flights.contains_key(&(stranger, owner)) {
                race.round_trip(stranger, owner);
            }
        }
    }
    race.come_to_rest();
    race.value(a) == "p"
}

/// A stranger outbids the proposal of `a`, with the promises of `a` and `c`, while the answer of `b` is on its way.
fn an_outbid_proposal_is_not_committed() -> bool {
    let (mut race, [a, b, c], [stranger, _]) = Race::with_strangers();
    let change = race.start(a, append("+1"));
    race.hop(a, b, Delivery::Arrives);
    race.now.0 += TURN_MS;
    race.start(stranger, append("+2"));
    race.round_trip(stranger, a);
    race.round_trip(stranger, c);
    race.hop(a, b, Delivery::Arrives);
    race.come_to_rest();
    !matches!(race.attempts[change].came, Came::Done(_)) || race.value(a).contains("+1")
}

fn an_unpacked_change_takes_effect_once() -> bool {
    let (mut race, [a, b, c], _) = Race::with_strangers();
    race.start(a, append("+1"));
    for owner in [b, c] {
        race.hop(a, owner, Delivery::Arrives);
    }
    race.nodes[a].unpack_attempts(race.now);
    race.come_to_rest();
    race.value(a) == "v+1"
}

fn an_unpacked_write_keeps_its_answers() -> bool {
    let (mut race, [a, b, c], _) = Race::with_strangers();
    let write = race.start(a, put("w"));
    race.hop(a, c, Delivery::Lost);
    race.round_trip(a, b);
    matches!(race.attempts[write].came, Came::Done(_))
}

/// `b` stores a stranger's write, restarts empty, and copies the old value from the others.
fn a_former_process_is_no_part_of_a_quorum() -> bool {
    let (mut race, owners @ [a, b, c], [stranger, _]) = Race::with_strangers();
    let write = race.start(stranger, put("w"));
    race.round_trip(stranger, b);
    race.restart(b);
    race.bootstrap();
    race.round_trip(stranger, c);
    race.drain_without(a);
    let stored = owners.iter().filter(|&&it| race.value(it) == "w").count();
    stored >= 2 || !matches!(race.attempts[write].came, Came::Done(_))
}

/// Each with the fault that it finds.
const PLOTS: [(fn() -> bool, Mutation); 11] = [
    (a_resent_write_takes_effect_once, Mutation::TrustResentWrite),
    (
        a_resent_proposal_takes_effect_once,
        Mutation::TrustResentRefusal,
    ),
    (
        a_copy_of_an_undecided_write_is_not_served,
        Mutation::RepairDropsMark,
    ),
    (
        || a_used_write_is_not_made_again(true),
        Mutation::WriteIgnoresVotes,
    ),
    (
        || a_used_write_is_not_made_again(false),
        Mutation::TestimonyIgnoresVotes,
    ),
    (
        an_outbid_proposal_is_not_committed,
        Mutation::StoreUnchecked,
    ),
    (
        a_proposal_without_an_answer_keeps_its_promise,
        Mutation::HiddenPromise,
    ),
    (
        a_proposal_without_an_answer_keeps_its_promise,
        Mutation::UnpackWithdraws,
    ),
    (
        an_unpacked_change_takes_effect_once,
        Mutation::UnpackStartsOver,
    ),
    (
        an_unpacked_write_keeps_its_answers,
        Mutation::UnpackForgetsStored,
    ),
    (
        a_former_process_is_no_part_of_a_quorum,
        Mutation::PackedInNewView,
    ),
];

#[test]
fn attempts_survive_the_worst_orders() {
    let broken = PLOTS.iter().filter(|(holds, _)| !holds());
    assert_eq!(Vec::from_iter(broken.map(|it| it.1)), []);
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_attempts_are_found() {
    use hypercache_data::mutation::plant;

    let missed = PLOTS.iter().filter(|&&(holds, fault)| {
        plant(Some(fault));
        holds()
    });
    assert_eq!(Vec::from_iter(missed.map(|it| it.1)), []);
}

#[test]
fn quiet_writes_stay_packed_and_leave_no_promise() {
    let (mut race, owners, [stranger, _]) = Race::with_strangers();
    let asks = owners
        .into_iter()
        .flat_map(|it| [(it, put("w")), (it, append("+1"))]);
    for (node, ask) in asks.chain([(stranger, put("w")), (stranger, append("+2"))]) {
        race.pass(1);
        let write = race.start(node, ask);
        race.drain();
        assert!(matches!(race.attempts[write].came, Came::Done(_)));
    }
    assert_eq!(owners.map(|it| race.value(it)), ["w+2"; 3]);
    assert_eq!(race.unpacked(), 0);
    assert!(race.nodes.iter().all(|it| it.promises().is_empty()));
}

/// The outcomes of a seed's first histories, with their times, and how many attempts were unpacked.
fn outcomes(seed: u64, unpacking: Option<Rng>) -> (Vec<String>, u64) {
    let mut race = Race::new(seed, PROMISES_KEPT, TURN_MS);
    race.unpacking = unpacking;
    let histories = (1..20).flat_map(|number| {
        race.history(number).unwrap();
        Vec::from_iter(race.attempts.iter().map(ToString::to_string))
    });
    (histories.collect(), race.unpacked())
}

#[test]
fn unpacking_changes_no_outcome() {
    // A tour gives its tries only to a change that is unpacked.
    crate::world::STARTS_TOURS.set(false);
    let mut idle = Vec::new();
    for seed in seeds(100) {
        let (packed, unpacked) = (outcomes(seed, None), outcomes(seed, Some(Rng::new(seed))));
        assert_eq!(packed.0, unpacked.0, "seed {seed}");
        idle.extend((packed.1 >= unpacked.1).then_some(seed));
    }
    // Chance may hit only attempts that a fault unpacks anyway.
    assert!(
        20 * idle.len() <= seeds(100).count(),
        "{idle:?} unpack nothing"
    );
}
