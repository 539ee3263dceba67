//! Holds in orders that are chosen. Each plot is one that random orders seldom reach.

use hypercache_data::cluster::message::{Frames, PeerOp};
use hypercache_data::cluster::promises::TURN_MS;
use hypercache_data::commands::Consistency;
use hypercache_data::mutation::{Mutation, plant};

use super::lists::{Lists, Spread};
use super::transactions::carry;
use super::{Delivery, NODES};

/// Three keys of different partitions with the same owners, each with a short list.
fn start() -> Lists {
    let mut lists = Lists::new(1, TURN_MS);
    lists.spread = Spread::OverSameOwners;
    lists.choose_keys(1);
    for key in 0..3 {
        lists.put(0, key, 1);
        lists.finish();
    }
    lists.rest(10);
    lists
}

/// Whether the next frame of a link has yet to arrive, and has such an operation.
pub fn carries(
    lists: &Lists,
    link: (usize, usize),
    is_meant: impl Fn(&PeerOp<'_>) -> bool,
) -> bool {
    let flight = lists.race.flights.get(&link).filter(|it| !it.is_served);
    flight.is_some_and(|it| {
        let bodies = Frames::new(&it.bytes).unwrap().flatten();
        bodies.flat_map(PeerOp::decode).any(|op| is_meant(&op))
    })
}

/// Moves a node's frames to these owners on, up to its Install.
fn commit(lists: &mut Lists, node: usize, owners: &[usize]) {
    let is_due = |lists: &Lists, owner: usize| {
        lists.race.flights.contains_key(&(node, owner))
            && !carries(lists, (node, owner), |op| matches!(op, PeerOp::Install(_)))
    };
    while let Some(&owner) = owners.iter().find(|&&it| is_due(lists, it)) {
        lists.race.move_on(node, owner, Delivery::Arrives);
        lists.collect();
    }
}

/// Delivers all frames of a link.
fn flush(lists: &mut Lists, link: (usize, usize), delivery: Delivery) {
    carry(lists, |from, to| ((from, to) == link).then_some(delivery));
}

fn holders(lists: &Lists) -> usize {
    (lists.race.nodes.iter())
        .filter(|it| it.held_keys() > 0)
        .count()
}

/// Two owners lose their data at once. The third has holds that only a quorum can end.
fn holds_do_not_keep_two_owners_empty() -> bool {
    let mut lists = start();
    let [first, second, third, coordinator, _] = lists.nodes();
    lists.transact_plainly(coordinator, &[0, 1]);
    commit(&mut lists, coordinator, &[first, second, third]);
    for node in [coordinator, first, second] {
        lists.restart(node);
    }
    (0..1_000).any(|_| {
        lists.rest(50);
        holders(&lists) == 0 && lists.race.nodes.iter().all(|it| it.sync().missing() == 0)
    })
}

/// Two owners restart after each other, before anybody has finished an acknowledged transaction. Its record is elsewhere.
fn a_roll_waits_for_holds() -> bool {
    let mut lists = start();
    let [first, second, third, coordinator, _] = lists.nodes();
    lists.transact_plainly(coordinator, &[0, 1]);
    commit(&mut lists, coordinator, &[first, second, third]);
    lists.restart(coordinator);
    for owner in [first, second] {
        lists.restart(owner);
        lists.bootstrap_with_clients();
    }
    lists.change(first, &[0], &[0], None);
    lists.deliver_all(|from, to| from == third || to == third);
    lists.finish();
    lists.check(false).is_ok()
}

/// A plain write comes between the holds of two keys, and another follows it on the second key.
fn a_plain_write_waits_for_a_hold() -> bool {
    let mut lists = start();
    let [first, second, third, coordinator, writer] = lists.nodes();
    lists.race.pass(5);
    lists.change_as(1, coordinator, &[0, 1], &[1], Some(1));
    for owner in [first, second, third] {
        (0..2).for_each(|_| lists.race.move_on(coordinator, owner, Delivery::Arrives));
    }
    lists.race.pass(5);
    lists.put(writer, 0, 2);
    lists.deliver_all(|from, _| from == coordinator);
    let has_passed = lists.operations.last().unwrap().ended.is_some();
    lists.finish();
    !has_passed && lists.check(false).is_ok()
}

/// One owner is prompt, but has not got its holds. A reader sees a write at another, and then asks that one.
fn all_prompt_owners_hold() -> bool {
    let mut lists = start();
    let [first, _, third, coordinator, _] = lists.nodes();
    lists.transact_plainly(coordinator, &[0, 1]);
    lists.race.pass(15);
    carry(&mut lists, |_, to| {
        (to != third).then_some(Delivery::Arrives)
    });
    lists.race.pass(15);
    carry(&mut lists, |_, to| {
        (to != third).then_some(Delivery::Arrives)
    });
    lists.read(first, 0, Consistency::One);
    lists.race.step += 1;
    lists.read(third, 1, Consistency::One);
    lists.finish();

    lists.check(false).is_ok()
}

/// An owner misses the Install of a transaction that was acknowledged before it, and its coordinator dies.
fn an_owner_fetches_before_it_ends_a_hold() -> bool {
    let mut lists = start();
    let [first, second, third, coordinator, _] = lists.nodes();
    lists.transact_plainly(coordinator, &[0, 1]);
    commit(&mut lists, coordinator, &[first, second, third]);
    assert!(lists.operations.last().unwrap().ended.is_some() && holders(&lists) == 3);
    for owner in [first, second, first, second] {
        flush(&mut lists, (coordinator, owner), Delivery::Arrives);
    }
    lists.restart(coordinator);
    lists.read(third, 0, Consistency::One);
    while lists.is_busy() {
        lists.race.pass(20);
        lists.deliver_all(|_, _| false);
    }
    lists.check(false).is_ok()
}

/// A transaction is acknowledged, and its coordinator dies before any owner has its writes.
fn a_hold_lasts_until_its_record_is_finished() -> bool {
    let mut lists = start();
    let [first, second, third, coordinator, _] = lists.nodes();
    lists.transact_plainly(coordinator, &[0, 1]);
    commit(&mut lists, coordinator, &[first, second, third]);
    assert!(lists.operations.last().unwrap().ended.is_some());
    (lists.race.flights).retain(|&(from, _), _| from != coordinator);
    lists.restart(coordinator);
    lists.race.step += 1;
    lists.read(third, 0, Consistency::One);
    lists.read(third, 1, Consistency::One);
    while lists.is_busy() {
        lists.race.pass(20);
        lists.deliver_all(|_, _| false);
    }
    lists.check(false).is_ok()
}

/// The next transaction holds the key by the time that a read through another node asks again.
fn a_read_waits_for_one_hold() -> bool {
    let mut lists = start();
    let [first, second, third, coordinator, reader] = lists.nodes();
    let owners = [first, second, third];
    lists.transact_plainly(coordinator, &[0, 1]);
    commit(&mut lists, coordinator, &owners);
    let read = lists.operations.len();
    lists.read(reader, 0, Consistency::One);
    for owner in owners {
        if lists.race.flights.contains_key(&(reader, owner)) {
            (0..2).for_each(|_| lists.race.move_on(reader, owner, Delivery::Arrives));
        }
    }
    lists.deliver_all(|from, _| from == reader);
    lists.transact_plainly(coordinator, &[0, 1]);
    commit(&mut lists, coordinator, &owners);
    assert!(lists.operations[read].ended.is_none() && holders(&lists) == 3);
    for _ in 0..3 {
        lists.race.pass(20);
        lists.deliver_all(|from, _| from != reader);
    }
    let has_ended = lists.operations[read].ended.is_some();
    lists.finish();
    has_ended && lists.check(false).is_ok()
}

/// A reader stalls between two holds. Its first is finished, and both keys are written, the second by a slow clock.
fn a_reader_checks_that_its_holds_have_lasted() -> bool {
    let mut lists = start();
    let [first, second, third, reader, writer] = lists.nodes();
    let local = lists.race.nodes[reader].local_mut();
    let ahead = local.stamp(lists.race.now).later(3_000);
    local.observe(ahead);
    lists.change_as(1, reader, &[0, 1], &[], Some(1));
    for owner in [first, second, third] {
        (0..2).for_each(|_| lists.race.move_on(reader, owner, Delivery::Arrives));
    }
    lists.collect();
    lists.put(writer, 0, 2);
    for _ in 0..20 {
        lists.race.pass(20);
        lists.deliver_all(|from, _| from == reader);
    }
    let has_ended = lists.operations.last().unwrap().ended.is_some();
    lists.finish();
    has_ended && lists.check(false).is_ok()
}

/// A transaction builds on a plain write that only one owner has, and that the others evict before the Install.
fn a_plain_write_that_a_transaction_has_used_is_not_made_again() -> bool {
    (0..NODES as u64 * 4).all(|seed| {
        let mut lists = start();
        lists.race.rng = hypercache_data::cluster::rng::Rng::new(seed);
        let [first, second, third, coordinator, _] = lists.nodes();
        lists.put(first, 0, 2);
        lists.operations.last_mut().unwrap().is_once = true;
        lists.race.pass(5);
        lists.transact_plainly(coordinator, &[0, 1]);
        commit(&mut lists, coordinator, &[first, second, third]);
        lists.deliver_all(|from, _| from == first);
        lists.put(second, 0, 7);
        lists.deliver_all(|from, _| from == first);
        lists.finish();
        lists.outcomes[1] == 0 && lists.check(false).is_ok()
    })
}

/// Each with the fault that it finds.
/// The coordinator takes two turns for each of its rounds, while a reader waits for one of its keys.
fn a_slow_transaction_commits() -> bool {
    let mut lists = start();
    let [first, second, third, coordinator, _] = lists.nodes();
    let number = lists.operations.len();
    lists.transact_plainly(coordinator, &[0, 1]);
    for _ in 0..15 {
        for owner in [first, second, third] {
            if lists.race.flights.contains_key(&(coordinator, owner)) {
                (0..2).for_each(|_| lists.race.move_on(coordinator, owner, Delivery::Arrives));
            }
        }
        lists.read(first, 0, Consistency::One);
        for _ in 0..10 {
            lists.race.pass(TURN_MS / 5);
            lists.deliver_all(|from, to| from == coordinator && to != coordinator);
        }
    }
    let has_ended = lists.operations[number].ended.is_some();
    lists.finish();
    has_ended && lists.check(false).is_ok()
}

/// One owner is down. A plain write reaches another before a hold, and the last behind it. The hold lasts many round trips.
fn a_plain_write_outlasts_a_hold_beside_a_dead_owner() -> bool {
    let mut lists = start();
    let [first, second, third, coordinator, _] = lists.nodes();
    lists.race.stopped.push(third);
    lists.transact_plainly(coordinator, &[0, 1]);
    flush(&mut lists, (coordinator, first), Delivery::Arrives);
    assert_eq!(holders(&lists), 1);
    lists.put(second, 0, 2);
    lists.deliver_all(|from, _| from == coordinator);
    lists.finish();
    lists.race.stopped.clear();
    lists.outcomes[1] == 0 && lists.check(false).is_ok()
}

const PLOTS: [(fn() -> bool, Mutation); 10] = [
    (
        a_plain_write_outlasts_a_hold_beside_a_dead_owner,
        Mutation::GiveUpBeforeCut,
    ),
    (
        a_hold_lasts_until_its_record_is_finished,
        Mutation::FinishAtOnce,
    ),
    (a_read_waits_for_one_hold, Mutation::ReadAwaitsEveryHold),
    (a_slow_transaction_commits, Mutation::HurrySlowTransaction),
    (a_roll_waits_for_holds, Mutation::CopyPastHolds),
    (
        holds_do_not_keep_two_owners_empty,
        Mutation::CopyAwaitsEveryHold,
    ),
    (
        a_plain_write_waits_for_a_hold,
        Mutation::PlainWritePassesHold,
    ),
    (all_prompt_owners_hold, Mutation::HoldAtQuorumOnly),
    (
        an_owner_fetches_before_it_ends_a_hold,
        Mutation::ReleaseWithoutWrite,
    ),
    (
        a_plain_write_that_a_transaction_has_used_is_not_made_again,
        Mutation::InstallIsNoVote,
    ),
];

#[test]
fn holds_survive_the_worst_orders() {
    assert!(a_reader_checks_that_its_holds_have_lasted());
    for (holds, against) in PLOTS {
        assert!(holds(), "{against:?}");
    }
}

#[test]
fn each_plot_finds_its_fault() {
    let mut missed = Vec::from(PLOTS);
    missed.retain(|&(holds, mutation)| {
        plant(Some(mutation));
        std::panic::catch_unwind(holds).unwrap_or(false)
    });
    plant(None);
    assert!(missed.is_empty(), "not found: {missed:?}");
}
