//! A plain write loses a tie of versions, and its coordinator stalls at each step of the inquiry in turn.
//! If a conditional write builds on the write meanwhile, it must not be made again.

use hypercache_data::clock::{Origin, Version};
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};

use super::scripted::{append, put};
use super::{Delivery, Race, ix};

/// Several turns. After the window for acknowledgements, a stall would be a fault.
const STALL_MS: u64 = 3 * TURN_MS;

struct Tie {
    race: Race,
    /// The last has the write "w", and the others "x".
    owners: [usize; 3],
    version: Version,
}

impl Tie {
    fn new() -> Self {
        let mut race = Race::new(0, PROMISES_KEPT, TURN_MS);
        race.pass(10);
        race.key = b"key".to_vec();
        let owners = race.nodes[0].view().owners(race.hash().partition());
        let mut owners = [0, 1, 2].map(|position| owners[position].index());
        owners.sort_by_key(|&owner| race.nodes[owner].local().origin());
        let [a, b, c] = owners;
        let before = Version::new(Version::at(race.now).later(1).get() - 10).unwrap();
        let [version, other] = [(a, "x"), (c, "w")].map(|(node, value)| {
            race.nodes[node].local_mut().observe(before);
            race.start(node, put(value));
            race.nodes[node].local().newest()
        });
        assert_eq!(version, other);
        race.round_trip(a, b);
        race.round_trip(a, c);
        race.nodes[a].note_slow(ix(b));
        Self {
            race,
            owners,
            version,
        }
    }

    /// Moves a frame on, on each of the chosen links in turn. False if they have none.
    fn hop(&mut self, is_chosen: impl Fn(usize, usize) -> bool) -> bool {
        let links = self.race.flights.keys().copied();
        let links = Vec::from_iter(links.filter(|&(from, to)| is_chosen(from, to)));
        self.race.step += 1;
        let link = links.get(self.race.step as usize % links.len().max(1));
        link.inspect(|it| self.race.hop(it.0, it.1, Delivery::Arrives))
            .is_some()
    }

    fn run(&mut self, ms: u64, is_chosen: impl Fn(usize, usize) -> bool) {
        for _ in 0..ms / 10 {
            (0..20).for_each(|_| _ = self.hop(&is_chosen));
            self.race.pass(10);
            self.race.collect();
        }
    }

    /// Lets an append run. It reaches the owner of "w", whose own frames stand still.
    fn takes_effect_once(mut self) -> bool {
        let [a, _, c] = self.owners;
        self.race.start(a, append("+1"));
        self.run(STALL_MS, |_, to| to == c);
        let was_used = self.race.value(c) == "w+1";
        self.run(STALL_MS, |_, _| true);
        assert!(self.race.open.is_empty());
        !was_used || self.race.value(c) == "w+1"
    }
}

/// The tie after each number of steps, until the write is acknowledged.
fn ties() -> impl Iterator<Item = Tie> {
    (0..).map_while(|steps| {
        let mut tie = Tie::new();
        let coordinator = tie.owners[2];
        (0..steps)
            .all(|_| tie.hop(|from, _| from == coordinator))
            .then_some(tie)
    })
}

fn a_guard_outlasts_a_turn() -> bool {
    ties().all(Tie::takes_effect_once)
}

fn a_shared_guard_outlasts_the_other_inquiry() -> bool {
    ties().all(|mut tie| {
        let guard = (tie.version.conditional(), Origin::DOUBT);
        for owner in tie.owners {
            tie.race.set_promised(owner, guard, true);
            tie.race.set_promised(owner, guard, false);
        }
        tie.takes_effect_once()
    })
}

#[test]
fn a_write_that_loses_a_tie_takes_effect_once() {
    assert!(a_guard_outlasts_a_turn());
    assert!(a_shared_guard_outlasts_the_other_inquiry());
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_guards_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::GuardForOneTurn));
    assert!(!a_guard_outlasts_a_turn());
    plant(Some(Mutation::LowerSharedGuard));
    assert!(!a_shared_guard_outlasts_the_other_inquiry());
}
