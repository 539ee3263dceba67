//! How long requests take while several nodes change their key. Times are simulated, and counted in round trips between
//! zones. `./perf/simulate turns:: --nocapture` prints them.

use std::collections::BTreeMap;

use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::commands::Consistency;

use super::lists::Lists;
use super::{Delivery, Race};
use crate::register::{Ask, Came};
use crate::world::STARTS_TOURS;

/// The steps of a round trip between zones, which takes a millisecond. Within a zone it takes a tenth.
const ROUND_TRIP: u64 = 40;
/// For how long clients send requests.
const LOAD_STEPS: u64 = 150 * ROUND_TRIP;
const TICK_STEPS: u64 = 20 * ROUND_TRIP;
/// A seed whose nodes are in three zones, and one whose nodes have none.
const WITH_ZONES: u64 = 5;
const WITHOUT_ZONES: u64 = 1;

/// Nodes whose frames take their time, and one key that has an owner in each zone.
struct Timed {
    lists: Lists,
    /// When each frame or answer arrives.
    arrivals: BTreeMap<(usize, usize, u64, bool), u64>,
    frames: usize,
    round_trip_ms: u64,
}

/// It adds nothing, so that the value stays small.
fn append() -> Ask {
    Ask::Append(String::new())
}

impl Timed {
    fn new(nodes: usize, seed: u64) -> Self {
        let mut race = Race::of_empty_nodes(nodes, seed, PROMISES_KEPT, TURN_MS);
        race.bootstrap();
        race.window = 4;
        let mut lists = Lists::of(race);
        for number in 0.. {
            lists.choose_keys(number);
            let owners = lists.race.nodes[0].view().owners(lists.partition());
            if (0..3).all(|zone| owners.iter().any(|it| it.index() % 3 == zone)) {
                break;
            }
        }
        let (arrivals, frames) = Default::default();
        Self {
            lists,
            arrivals,
            frames,
            round_trip_ms: 1,
        }
    }

    fn race(&mut self) -> &mut Race {
        &mut self.lists.race
    }

    fn step(&mut self) {
        let (round_trip_ms, race) = (self.round_trip_ms, self.race());
        race.step += 1;
        race.now.0 += u64::from(race.step.is_multiple_of(ROUND_TRIP / round_trip_ms));
        if race.step.is_multiple_of(TICK_STEPS / round_trip_ms) {
            race.pass(0);
        }
        if race.step.is_multiple_of(ROUND_TRIP) {
            race.carry_bulk();
        }
        self.lists.collect();
        for (from, to) in Vec::from_iter(self.lists.race.flights.keys().copied()) {
            let stopped = &self.lists.race.stopped;
            if !stopped.contains(&from) && !stopped.contains(&to) {
                self.carry(from, to);
            }
        }
    }

    /// Delivers the frames and answers of a link that are due, in their order.
    fn carry(&mut self, from: usize, to: usize) {
        let race = &mut self.lists.race;
        let followers = race.followers.get_mut(&(from, to)).into_iter().flatten();
        let flights = race.flights.get_mut(&(from, to)).into_iter();
        let (mut is_next, mut answers) = (true, 0);
        for (position, flight) in flights.chain(followers).enumerate() {
            // A frame is noted a step after it has left, and takes up to a tenth more or less.
            let delay = match race.has_zones && from % 3 == to % 3 {
                true => 1,
                false => ROUND_TRIP / 2 - 3 + race.rng.below(5) as u64,
            };
            let name = (from, to, flight.sequence, flight.is_served);
            let is_due = *self.arrivals.entry(name).or_insert(race.step + delay) <= race.step;
            if flight.is_served {
                answers += usize::from(is_due && position == answers);
            } else if is_due && is_next {
                let frame = std::mem::take(&mut flight.bytes);
                (race.nodes[to].handle_frame(&frame, race.now, &mut flight.bytes)).unwrap();
                (flight.is_served, self.frames) = (true, self.frames + 1);
            }
            is_next &= flight.is_served;
        }
        (0..answers).for_each(|_| race.move_on(from, to, Delivery::Arrives));
    }

    /// Calls `load` before each step for a while, and then lets all requests end.
    fn run(&mut self, mut load: impl FnMut(&mut Lists)) {
        for _ in 0..LOAD_STEPS {
            load(&mut self.lists);
            self.step();
        }
        self.finish();
    }

    fn finish(&mut self) {
        for _ in 0..LOAD_STEPS {
            if self.lists.is_busy() || !self.lists.race.open.is_empty() {
                self.step();
            }
        }
        let has_failed = |came: &Came| matches!(came, Came::Unknown | Came::Refused);
        assert!(!self.race().attempts.iter().any(|it| has_failed(&it.came)));
        let open = self.lists.operations.iter().find(|it| it.ended.is_none());
        assert!(open.is_none(), "{open:?}");
    }

    /// The median and the 90th percentile of the attempts that are meant.
    fn round_trips(&self, is_meant: impl Fn(&Ask) -> bool) -> [f64; 2] {
        let attempts = self.lists.race.attempts.iter();
        percentiles((attempts.filter(|it| is_meant(&it.ask))).map(|it| it.ended - it.started))
    }

    /// How many tours have started, and how many have lapsed.
    fn tours(&self) -> [u64; 2] {
        let counters = || self.lists.race.nodes.iter().map(|it| it.counters());
        let started = counters().map(|it| it.tours).sum();
        [started, counters().map(|it| it.tours_lapsed).sum()]
    }
}

fn percentiles(steps: impl Iterator<Item = u64>) -> [f64; 2] {
    let mut steps = Vec::from_iter(steps);
    steps.sort_unstable();
    [50, 90].map(|percent| steps[steps.len() * percent / 100] as f64 / ROUND_TRIP as f64)
}

/// Has two clients of each node append, each as soon as it has its reply.
fn keep_appending(race: &mut Race) {
    keep_asking(race, &append());
}

fn keep_asking(race: &mut Race, ask: &Ask) {
    for node in 0..race.nodes.len() {
        let open = race.open.keys().map(|&it| &race.attempts[it]);
        let open = open.filter(|it| it.node == node && it.ask == *ask);
        (open.count()..2).for_each(|_| race.begin_at(node, ask.clone()));
    }
}

/// Begins a request on any node, so many times in ten round trips.
fn arrive(race: &mut Race, times: usize, ask: &Ask) {
    if race.rng.below(10 * ROUND_TRIP as usize) < times {
        let node = race.rng.below(race.nodes.len());
        race.begin_at(node, ask.clone());
    }
}

/// The medians of changes that arrive at three rates.
fn medians_of_arrivals(nodes: usize, seed: u64) -> [f64; 3] {
    let medians = [3, 10, 40].map(|times| {
        let mut timed = Timed::new(nodes, seed);
        while timed.race().attempts.len() < 600 {
            arrive(timed.race(), times, &append());
            timed.step();
        }
        timed.finish();
        timed.round_trips(|_| true)[0]
    });
    println!("{nodes} nodes, seed {seed}: {medians:.1?}");
    medians
}

#[test]
fn the_line_takes_few_round_trips() {
    STARTS_TOURS.set(false);
    for (nodes, most) in [(3, 4.7), (6, 9.0)] {
        let medians = medians_of_arrivals(nodes, WITHOUT_ZONES);
        assert!(medians.iter().all(|&it| it <= most));
    }
}

#[test]
fn a_tour_takes_fewer() {
    let cases = [
        (3, WITH_ZONES, 2.5),
        (6, WITH_ZONES, 3.5),
        (6, WITHOUT_ZONES, 4.5),
    ];
    for (nodes, seed, most) in cases {
        assert!(
            medians_of_arrivals(nodes, seed)
                .iter()
                .all(|&it| it <= most)
        );
    }
}

#[test]
fn a_turn_takes_half_a_round_trip() {
    for nodes in [3, 4, 6, 9, 12] {
        let mut timed = Timed::new(nodes, WITH_ZONES);
        timed.run(|lists| keep_appending(&mut lists.race));
        let [median, p90] = timed.round_trips(|_| true);
        println!(
            "{nodes} nodes: {median:.1}, p90 {p90:.1}, {:?}",
            timed.tours()
        );
        // Two neighbours are in one zone if the zones differ in size.
        let turns = nodes.next_multiple_of(3) as f64;
        assert!(median <= 0.65 * turns && timed.tours() == [1, 0]);
    }
}

/// The round trips of a request that arrives so many times in ten of them, and of the appends beside it, if any.
fn beside_appends(nodes: usize, times: usize, ask: &Ask, appends: bool) -> [[f64; 2]; 2] {
    let mut timed = Timed::new(nodes, WITH_ZONES);
    for _ in 0..4 {
        timed.run(|lists| {
            if appends {
                keep_appending(&mut lists.race);
            }
            arrive(&mut lists.race, times, ask);
        });
    }
    let own = timed.round_trips(|it| it == ask);
    [own, timed.round_trips(|it| it != ask || !appends)]
}

#[test]
fn other_requests_of_a_toured_key_take_one_more_round_trip() {
    let put = Ask::Put("v".to_owned(), Consistency::Quorum);
    for ask in [Ask::Read, put, Ask::Delete(Consistency::Quorum)] {
        for nodes in [3, 6, 12] {
            let [quiet, toured] = [false, true].map(|it| beside_appends(nodes, 2, &ask, it)[0]);
            println!("{nodes} nodes, {ask:?}: quiet {quiet:.2?}, toured {toured:.2?}");
            assert!(toured[0] <= quiet[0] + 1.0 && toured[1] <= quiet[1] + 1.0);
        }
    }
}

/// Changes have to reserve such a key, or they would starve. Plain writes then wait, with or without tours.
#[test]
fn frequent_plain_writes_take_no_longer_than_in_the_line() {
    let put = Ask::Put("v".to_owned(), Consistency::Quorum);
    for (nodes, times) in [(3, 10), (3, 50), (6, 10), (6, 50)] {
        let [line, tours] = [false, true].map(|starts_tours| {
            STARTS_TOURS.set(starts_tours);
            beside_appends(nodes, times, &put, true)
        });
        println!(
            "{nodes} nodes, {times} plain writes and changes: line {line:.1?}, tours {tours:.1?}"
        );
        assert!(tours[0][0] <= line[0][0] && tours[0][1] <= line[0][1]);
        assert!(tours[1][1] <= line[1][1]);
    }
}

/// Clients of all nodes try to take a lock, which is held for good, or released now and then.
#[test]
fn refusals_take_no_longer_than_in_the_line() {
    let lock = Ask::Create("held".to_owned());
    for (nodes, held_steps) in
        [(3, 10), (6, 10), (12, 30), (6, 1_000)].map(|it| (it.0, it.1 * ROUND_TRIP))
    {
        let [line, tours] = [false, true].map(|starts_tours| {
            STARTS_TOURS.set(starts_tours);
            let mut timed = Timed::new(nodes, WITH_ZONES);
            timed.run(|lists| {
                keep_asking(&mut lists.race, &lock);
                if lists.race.step % held_steps == 0 {
                    lists.race.begin_at(0, Ask::Delete(Consistency::Quorum));
                }
            });
            let attempts = &timed.lists.race.attempts;
            let longest = attempts.iter().map(|it| it.ended - it.started).max();
            (attempts.len(), longest.unwrap() / ROUND_TRIP)
        });
        println!("{nodes} nodes, requests and the longest: line {line:?}, tours {tours:?}");
        assert!(10 * tours.0 >= 9 * line.0 && 5 * tours.1 <= 6 * line.1);
    }
}

/// Has two clients of each node repeat what `load` begins. Meanwhile one of each node after the other runs `single`. Returns how long
/// that takes.
fn beside_stream(
    nodes: usize,
    load: fn(&mut Lists, usize),
    single: fn(&mut Lists, usize),
) -> [f64; 2] {
    let mut timed = Timed::new(nodes, WITH_ZONES);
    let (mut clients, mut singles) = (vec![None::<usize>; 2 * nodes], Vec::new());
    timed.run(|lists| {
        let has_ended = |lists: &Lists, last: Option<usize>| {
            last.is_none_or(|it: usize| lists.operations[it].ended.is_some())
        };
        for (client, last) in clients.iter_mut().enumerate() {
            if has_ended(lists, *last) {
                *last = Some(lists.operations.len());
                load(lists, client);
            }
        }
        if has_ended(lists, singles.last().copied())
            && lists.race.step.is_multiple_of(10 * ROUND_TRIP)
        {
            singles.push(lists.operations.len());
            single(lists, singles.len() % nodes);
        }
    });
    let operations = singles.iter().map(|&it| &timed.lists.operations[it]);
    percentiles(operations.map(|it| it.ended.unwrap() - it.started))
}

#[test]
fn tours_starve_neither_transactions_nor_changes() {
    type Begin = fn(&mut Lists, usize);
    let transaction: Begin =
        |lists, client| lists.transact_plainly(client % lists.race.nodes.len(), &[0, 1]);
    let change: Begin =
        |lists, client| lists.change_as(1, client % lists.race.nodes.len(), &[0], &[0], None);
    // The record and the key each have a tour of their own.
    let both: Begin = |lists, client| match client.checked_sub(lists.race.nodes.len()) {
        Some(node) => lists.change_as(1, node, &[1, 2], &[1, 2], Some(2)),
        None => lists.change_as(1, client, &[0], &[0], None),
    };

    for (load, single) in [
        (transaction, change),
        (change, transaction),
        (both, transaction),
    ] {
        for nodes in [3, 6] {
            let [line, tours] = [false, true].map(|starts_tours| {
                STARTS_TOURS.set(starts_tours);
                beside_stream(nodes, load, single)
            });
            println!("{nodes} nodes: line {line:.1?}, tours {tours:.1?}");
            // A transaction waits for the rest of a lap before it waits in the line.
            assert!(tours[1] <= 2.0 * line[1]);
        }
    }
}

/// Has 24 clients run transactions on two lists, of which a tenth write. Returns the median of the others.
fn hits_of_a_hash_tag(nodes: usize) -> f64 {
    let mut timed = Timed::new(nodes, WITH_ZONES);
    let mut clients = [None::<usize>; 24];
    for _ in 0..8 {
        timed.run(|lists| {
            for (client, last) in clients.iter_mut().enumerate() {
                if last.is_none_or(|it| lists.operations[it].ended.is_some()) {
                    *last = Some(lists.operations.len());
                    let pushes = &[0, 1][..2 * usize::from(lists.race.rng.below(10) == 0)];
                    lists.transact_plainly(client % nodes, pushes);
                }
            }
        });
    }
    let hits = timed
        .lists
        .operations
        .iter()
        .filter(|it| it.pushes.is_empty());
    let [median, p90] = percentiles(hits.map(|it| it.ended.unwrap() - it.started));
    println!(
        "{nodes} nodes: {median:.1}, p90 {p90:.1}, {:?}",
        timed.tours()
    );
    median
}

#[test]
fn hits_of_a_hash_tag_take_few_round_trips() {
    let medians = [3, 6].map(hits_of_a_hash_tag);
    assert!(medians[0] <= 5.5 && medians[1] <= 8.5);
}

/// Has one client of each node run a transaction, as soon as its last one has ended.
fn keep_transacting(lists: &mut Lists, clients: &mut [Option<usize>]) {
    for (node, last) in clients.iter_mut().enumerate() {
        if last.is_none_or(|it| lists.operations[it].ended.is_some()) {
            *last = Some(lists.operations.len());
            lists.transact_plainly(node, &[0, 1]);
        }
    }
}

/// Stops give up on a lap of transactions now and then, although no owner is late.
#[test]
fn long_laps_leave_no_owner_behind() {
    for (nodes, round_trip_ms) in [(6, 2), (6, 4), (9, 2), (9, 4)] {
        let (mut timed, mut clients) = (Timed::new(nodes, WITH_ZONES), vec![None; nodes]);
        timed.round_trip_ms = round_trip_ms;
        for _ in 0..4 * LOAD_STEPS {
            keep_transacting(&mut timed.lists, &mut clients);
            timed.step();
            assert!(!timed.race().nodes.iter().any(|it| it.is_behind()));
        }
    }
}

#[test]
fn tours_starve_no_node_that_is_behind() {
    let [line, tours] = [false, true].map(|starts_tours| {
        STARTS_TOURS.set(starts_tours);
        let (mut timed, mut clients) = (Timed::new(6, WITH_ZONES), [None; 6]);
        timed.round_trip_ms = 4;
        let partition = timed.lists.partition();
        let victim = timed.race().nodes[0].view().owners(partition)[0].index();
        let mut turns = std::collections::BTreeSet::new();
        for step in 0..7 * LOAD_STEPS {
            let is_frozen = (LOAD_STEPS..LOAD_STEPS + 40 * ROUND_TRIP).contains(&step);
            timed.race().stopped = is_frozen.then_some(victim).into_iter().collect();
            keep_transacting(&mut timed.lists, &mut clients);
            timed.step();
            turns.extend(clients[victim].filter(|_| timed.race().nodes[victim].is_behind()));
        }
        turns.len()
    });
    println!("turns while it is behind: line {line}, tours {tours}");
    assert!(line > 10 && 5 * tours >= 4 * line);
}

#[test]
fn tours_of_many_keys_end_with_their_writes() {
    let mut timed = Timed::new(3, WITH_ZONES);
    for _ in 0..3 {
        for number in 0..10_000 {
            timed.race().key = format!("key-{number}").into_bytes();
            (0..3).for_each(|node| timed.race().begin_at(node, append()));
        }
        while !timed.race().open.is_empty() {
            timed.step();
            // Each of the three nodes starts a tour only while it knows fewer than 1,024.
            assert!(timed.race().nodes.iter().all(|it| it.tours() <= 3 * 1024));
        }
    }
    timed.finish();
    (0..10 * ROUND_TRIP).for_each(|_| timed.step());
    let frames = timed.frames;
    (0..TICK_STEPS).for_each(|_| timed.step());
    assert!(timed.tours()[0] > 1_000 && timed.frames == frames);
    assert!(timed.race().nodes.iter().all(|it| it.tours() == 0));
}
