//! One owner that is slow or frozen delays no request through another node for long, and serves no old values after that. Times are simulated.

use hypercache_data::cluster::message::{FORMAT, PeerOp};
use hypercache_data::cluster::read_lease::READ_LEASE_MS;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::{Action, Consistency, LeaseAsk, Refresh};
use hypercache_data::hash::KeyHash;

use crate::history::{Done, Kind};
use crate::leases::Told;
use crate::register::{Ask, Attempt, Came};
use crate::scenarios::{SETTINGS, put, run};
use crate::settle;
use crate::world::{TICK_MS, World, WorldSettings};

const KEYS: usize = 40;
const SLOW: usize = 4;
/// The node whose first choice for reads is [`SLOW`].
const READER: usize = SLOW - 1;
/// A writer gives an owner 60 ms, and waits out its read lease. It acts with its next tick.
const STALL_MS_MAX: u64 = 60 + READ_LEASE_MS + TICK_MS;

fn start() -> World {
    start_with_replicas(3)
}

fn start_with_replicas(replication: usize) -> World {
    let settings = WorldSettings {
        replication,
        keys: KEYS,
        ..SETTINGS
    };
    let mut world = World::new(settings, Rng::new(1));
    settle(&mut world, 20_000).unwrap();
    // Node 0 and the reader forward their requests for key 0 to the node that becomes slow.
    let is_forwarded = |owners: &[usize]| !owners.contains(&0) && !owners.contains(&READER);
    while world.owners(0)[0] != SLOW || !is_forwarded(&world.owners(0)) {
        world.keys[0].push(b'+');
    }
    for key in 0..KEYS {
        world.request(0, key, put("value"), Consistency::All);
    }
    run(&mut world, 100);
    world
}

/// Reads at both levels through [`READER`], and returns the longest wait.
fn longest_wait_ms(world: &mut World) -> u64 {
    let reads = world.requests.len();
    for key in 0..KEYS {
        world.request(READER, key, Kind::Get, Consistency::One);
        world.request(READER, key, Kind::Get, Consistency::Quorum);
        run(world, 2);
    }
    run(world, 400);
    let reads = world.requests[reads..].iter().map(|read| {
        assert!(matches!(read.result, Some(Done::Found(..))), "{read}");
        read.ended - read.started
    });
    reads.max().unwrap()
}

fn hedges(world: &World) -> u64 {
    let cores = world.nodes[READER].cores.iter();
    cores.map(|core| core.counters().hedges).sum()
}

#[test]
fn a_slow_owner_delays_reads_briefly_and_then_not_at_all() {
    let mut world = start();
    let healthy = longest_wait_ms(&mut world);
    assert_eq!(hedges(&world), 0);
    world.nodes[SLOW].slow_ms = 150;
    let onset = longest_wait_ms(&mut world);
    assert!(onset <= 50 && hedges(&world) > 0, "{onset} ms");
    let later = longest_wait_ms(&mut world);
    assert!(later <= 2 * healthy, "{later} ms after {healthy}");
}

#[test]
fn a_frozen_owner_delays_reads_briefly() {
    let mut world = start();
    world.pause(SLOW);
    let onset = longest_wait_ms(&mut world);
    assert!(onset <= 50 && hedges(&world) > 0, "{onset} ms");
}

#[test]
fn an_owner_that_has_recovered_is_used_again() {
    let mut world = start();
    let is_avoided = |world: &World| {
        world.nodes[READER]
            .cores
            .iter()
            .any(|core| core.slow_peers() > 0)
    };
    world.nodes[SLOW].slow_ms = 150;
    longest_wait_ms(&mut world);
    assert!(is_avoided(&world));
    world.nodes[SLOW].slow_ms = 0;
    run(&mut world, 6_000);
    longest_wait_ms(&mut world);
    assert!(!is_avoided(&world));
}

#[test]
fn nothing_is_hedged_while_all_owners_are_equally_slow() {
    let mut world = start();
    let peers = (0..=SLOW).filter(|&node| node != READER);
    peers.for_each(|node| world.nodes[node].slow_ms = 25);
    // Until the round trips have been learned, and the first verdicts have expired.
    for _ in 0..30 {
        longest_wait_ms(&mut world);
    }
    let before = hedges(&world);
    longest_wait_ms(&mut world);
    assert_eq!(hedges(&world), before);
}

/// Runs until `is_done`, and returns how long that took.
pub fn time_until(world: &mut World, is_done: impl Fn(&World) -> bool) -> u64 {
    let began = world.now;
    while !is_done(world) {
        run(world, 1);
    }
    world.now - began
}

/// Does this with every key in turn, through the healthy nodes, and returns the longest wait.
fn longest_ms(world: &mut World, ask: fn() -> Ask) -> u64 {
    let waits = (0..KEYS).map(|key| {
        let attempt = world.attempt(key % SLOW, key, ask());
        let wait = time_until(world, |world| world.attempts[attempt].ended < u64::MAX);
        let came = &world.attempts[attempt].came;
        assert!(!matches!(came, Came::Unknown | Came::Refused), "{came:?}");
        wait
    });
    waits.max().unwrap()
}

const WRITES: [fn() -> Ask; 4] = [
    || Ask::Put("value".to_owned(), Consistency::Quorum),
    || Ask::Append("+".to_owned()),
    || Ask::Create("unmet".to_owned()),
    || Ask::Read,
];

#[test]
fn a_slow_owner_delays_writes_briefly_and_then_not_at_all() {
    for ask in WRITES {
        let mut world = start();
        let healthy = longest_ms(&mut world, ask);
        world.nodes[SLOW].slow_ms = 150;
        let onset = longest_ms(&mut world, ask).max(longest_ms(&mut world, ask));
        assert!(onset <= STALL_MS_MAX, "{:?}: {onset} ms", ask());
        let later = longest_ms(&mut world, ask);
        assert!(
            later <= 2 * healthy,
            "{:?}: {later} ms after {healthy}",
            ask()
        );
    }
}

#[test]
fn a_frozen_owner_delays_writes_briefly() {
    for ask in WRITES {
        let mut world = start();
        world.pause(SLOW);
        let onset = longest_ms(&mut world, ask);
        assert!(onset <= STALL_MS_MAX, "{:?}: {onset} ms", ask());
        let later = longest_ms(&mut world, ask);
        assert!(later <= 100, "{:?}: {later} ms", ask());
    }
}

const LEASE: Action<'static> = Action::Lease(LeaseAsk {
    lease_ms: 10_000,
    of_missing: true,
    refresh: Refresh::Never,
});

/// How many clients got the lease, and how many were told that another has it.
fn told_to_compute(world: &World) -> (usize, usize) {
    let count = |is_holder| {
        let told = world.told.iter().flatten();
        told.filter(|told| matches!(told, Told::Due(lease) if lease.is_some() == is_holder))
            .count()
    };
    (count(true), count(false))
}

#[test]
fn leases_go_on_without_a_grantor_that_writes_have_left_behind() {
    let mut world = start();
    world.request(0, 0, Kind::Delete, Consistency::All);
    run(&mut world, 20);
    world.pause(SLOW);
    // Another key of the same partition, so that the same cores write it.
    let partition = KeyHash::of(&world.keys[0]).partition();
    let mut names = (0..).map(|number| format!("other-{number}").into_bytes());
    world.keys[1] = names
        .find(|key| KeyHash::of(key).partition() == partition)
        .unwrap();
    for node in 0..SLOW {
        world.request(node, 1, put("value"), Consistency::Quorum);
        world.command(node, 0, LEASE, Consistency::One);
    }
    let wait = time_until(&mut world, |world| world.told.iter().all(Option::is_some));
    assert!(wait <= 100, "{wait} ms");
    assert_eq!(told_to_compute(&world), (1, SLOW - 1));
}

#[test]
fn all_nodes_go_on_changing_one_key_whose_first_owner_freezes() {
    let mut world = start();
    let append = |world: &mut World, node| world.attempt(node, 0, Ask::Append("+".to_owned()));
    let mut clients: Vec<_> = (0..SLOW).map(|node| append(&mut world, node)).collect();
    for ms in 0..1_000 {
        if ms == 200 {
            world.pause(SLOW);
        }
        run(&mut world, 1);
        for (node, attempt) in clients.iter_mut().enumerate() {
            if world.attempts[*attempt].ended < u64::MAX {
                *attempt = append(&mut world, node);
            }
        }
    }
    run(&mut world, 100);
    let is_stalled = |it: &&Attempt| it.ended - it.started > 120;
    assert!(
        world.attempts.iter().filter(is_stalled).count() <= SLOW,
        "each node waits once"
    );
    for attempt in &world.attempts {
        let wait = attempt.ended - attempt.started;
        assert!(
            matches!(attempt.came, Came::Done(_)) && wait <= STALL_MS_MAX,
            "{:?} after {wait} ms",
            attempt.came
        );
    }
}

/// Writes each key through a healthy node, then reads it at once through all. Counts old values.
fn stale_reads(world: &mut World) -> usize {
    let mut stale = 0;
    for key in 0..KEYS {
        let value = format!("at {}", world.now);
        let write = world.request(key % SLOW, key, put(&value), Consistency::Quorum);
        time_until(world, |world| world.requests[write].result.is_some());
        let reads = (0..=SLOW).map(|node| world.request(node, key, Kind::Get, Consistency::One));
        for read in reads.collect::<Vec<_>>() {
            time_until(world, |world| world.requests[read].result.is_some());
            let result = &world.requests[read].result;
            stale += usize::from(
                !matches!(result, Some(Done::Found(found, _)) if found == value.as_bytes()),
            );
        }
    }
    stale
}

fn left_behind(world: &World) -> u64 {
    let cores = world.nodes.iter().flat_map(|node| &node.cores);
    cores.map(|core| core.counters().left_behind).sum()
}

fn stale_reads_when_healthy() -> usize {
    let mut world = start();
    world.network.delay_ms_max = 8;
    let stale = (0..5).map(|_| stale_reads(&mut world)).sum();
    assert_eq!(left_behind(&world), 0);
    stale
}

/// The slow node's answers are late, and with one frame in flight so are the writes to it.
fn stale_reads_after_the_onset() -> usize {
    let mut world = start();
    world.nodes[SLOW].slow_ms = 150;
    for _ in 0..4 {
        longest_ms(&mut world, WRITES[0]);
    }
    run(&mut world, 400);
    let mut stale = 0;
    for round in 0..10 {
        // The first write keeps the connection busy while the second is acknowledged.
        for value in ["old", &format!("new {round}")] {
            let write = world.request(0, 0, put(value), Consistency::Quorum);
            time_until(&mut world, |world| world.requests[write].result.is_some());
        }
        let read = world.request(SLOW, 0, Kind::Get, Consistency::One);
        time_until(&mut world, |world| world.requests[read].result.is_some());
        let Some(Done::Found(value, _)) = &world.requests[read].result else {
            panic!("{}", world.requests[read]);
        };
        stale += usize::from(*value != format!("new {round}").into_bytes());
    }
    stale
}

#[test]
fn default_reads_see_acknowledged_writes() {
    assert_eq!(stale_reads_when_healthy(), 0);
}

#[test]
fn an_owner_that_was_left_behind_serves_no_old_value() {
    assert_eq!(stale_reads_after_the_onset(), 0);
}

#[test]
fn an_owner_that_keeps_up_again_is_awaited_and_reads_alone() {
    let mut world = start();
    let is_behind = |world: &World| world.nodes[SLOW].cores.iter().any(|core| core.is_behind());
    world.nodes[SLOW].slow_ms = 150;
    longest_ms(&mut world, WRITES[0]);
    run(&mut world, 500);
    assert!(is_behind(&world) && left_behind(&world) > 0);
    world.nodes[SLOW].slow_ms = 0;
    run(&mut world, 10_000);
    assert!(!is_behind(&world));
    world.network.delay_ms_max = 8;
    assert_eq!(stale_reads(&mut world), 0);
}

#[test]
fn owners_that_are_all_behind_still_serve_the_newest_value() {
    let mut world = start();
    world.network.delay_ms_max = 2;
    for node in 0..=SLOW {
        let now = world.time_of(node);
        let mut notice = vec![FORMAT];
        PeerOp::Behind { lost_hints: false }.encode(&mut notice);
        for core in &mut world.nodes[node].cores {
            core.handle_frame(&notice, now, &mut Vec::new()).unwrap();
        }
    }
    assert_eq!(stale_reads(&mut world), 0);
    assert!(longest_ms(&mut world, WRITES[1]) <= 50);
}

#[cfg(feature = "mutations")]
#[test]
fn faults_that_make_reads_stale_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::ReplyAtQuorum));
    let healthy = stale_reads_when_healthy();
    plant(Some(Mutation::IgnoreNotice));
    let slow = stale_reads_after_the_onset();
    plant(None);
    assert!(healthy > 0 && slow > 0, "{healthy}, {slow}");
}

#[test]
fn a_grantor_that_a_stampede_makes_late_still_grants_the_only_lease() {
    let mut world = start();
    world.request(0, 0, Kind::Delete, Consistency::All);
    run(&mut world, 20);
    world.nodes[SLOW].slow_ms = 150;
    for node in 0..=SLOW {
        world.command(node, 0, LEASE, Consistency::One);
    }
    time_until(&mut world, |world| world.told.iter().all(Option::is_some));
    assert_eq!(told_to_compute(&world), (1, SLOW));
}

#[test]
fn a_lease_is_not_lost_by_giving_up_on_the_only_owner() {
    let mut world = start_with_replicas(1);
    world.request(0, 0, Kind::Delete, Consistency::All);
    run(&mut world, 20);
    // The answer to a write is too late, which leaves the owner behind.
    world.nodes[SLOW].slow_ms = 210;
    world.request(0, 0, Kind::Delete, Consistency::Quorum);
    run(&mut world, 5);
    world.nodes[SLOW].slow_ms = 90;
    run(&mut world, 600);
    assert!(left_behind(&world) > 0);
    world.command(0, 0, LEASE, Consistency::One);
    time_until(&mut world, |world| world.told.iter().all(Option::is_some));
    assert_eq!(told_to_compute(&world), (1, 0));
}

/// On busy machines, healthy peers are late now and then too.
#[test]
fn reads_avoid_a_frozen_owner_although_the_others_were_late_once() {
    let mut world = start();
    for node in 0..READER {
        world.nodes[node].slow_ms = 30;
        longest_wait_ms(&mut world);
        world.nodes[node].slow_ms = 0;
    }
    world.pause(SLOW);
    let onset = longest_wait_ms(&mut world);
    assert!(onset <= 50, "{onset} ms");
}

/// A proposal that the running owner refuses would wait for the frozen one, which may have stored it.
#[test]
fn racing_changes_leave_out_a_frozen_owner_although_the_other_is_late() {
    let mut world = start();
    let running = Vec::from_iter(world.owners(0).into_iter().filter(|&node| node != SLOW));
    world.pause(SLOW);
    let put = |world: &mut World, ms| {
        for &node in &running {
            world.attempt(node, 0, WRITES[0]());
        }
        run(world, ms);
    };
    put(&mut world, 90);
    running
        .iter()
        .for_each(|&node| world.nodes[node].slow_ms = 40);
    put(&mut world, 30);
    for &node in &running {
        world.attempt(node, 0, WRITES[1]());
    }
    running
        .iter()
        .for_each(|&node| world.nodes[node].slow_ms = 0);
    run(&mut world, 500);
    // The frozen owner may have built on a plain write that has met a change, so that one may fail.
    let (before, changes) = world.attempts.split_at(2 * running.len());
    for attempt in before[..running.len()].iter().chain(changes) {
        assert!(matches!(attempt.came, Came::Done(_)), "{:?}", attempt.came);
    }
}
