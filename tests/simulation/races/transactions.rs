//! Transactions in orders that are chosen, and without faults.

use hypercache_data::clock::{UnixMs, Version};
use hypercache_data::cluster::message::{FORMAT, Frames, PeerOp};
use hypercache_data::cluster::promises::{BRIEF_TURN_MS, TURN_MS};
use hypercache_data::mutation::Mutation;

use super::lists::{BULKY, BULKY_BYTES, Lists};
use super::serial::KEYS;
use super::{Delivery, NODES};

#[test]
fn busy_keys_starve_neither_transactions_nor_changes() {
    for seed in 0..20 {
        let mut lists = Lists::new(seed, TURN_MS);
        for node in 0..NODES {
            lists.change(node, &[0, 1], &[0, 1], Some(2));
            lists.change(node, &[node % 2], &[node % 2], None);
            lists.change(node, &[1, 0], &[1, 0], Some(2));
        }
        // No time passes, so nobody waits for a turn or a place to time out.
        lists.deliver_all(|_, _| false);
        assert_eq!(lists.outcomes, [3 * NODES, 0], "seed {seed}");
        lists.check(false).unwrap();
    }
}

/// A change that meets a transaction waits at the end of its node's transactions, which take a turn each.
#[test]
fn a_change_outlasts_a_long_queue_of_transactions() {
    let mut lists = Lists::new(1, TURN_MS);
    let [owner, ..] = lists.nodes();
    // Jobs with even numbers share no turn while they find their keys.
    (0..200).for_each(|_| lists.change_as(2, owner, &[0, 1], &[0], Some(1)));
    lists.change_as(1, owner, &[0], &[0], None);
    while lists.is_busy() {
        lists.race.pass(TURN_MS / 2);
        for (from, to) in Vec::from_iter(lists.race.flights.keys().copied()) {
            lists.race.move_on(from, to, Delivery::Arrives);
        }
        lists.collect();
    }
    assert_eq!(lists.outcomes, [201, 0]);
}

/// Moves the frames of those links on that have a `rule`, until they are all idle.
pub fn carry(lists: &mut Lists, rule: impl Fn(usize, usize) -> Option<Delivery>) {
    lists.collect();
    while let Some((from, to, delivery)) =
        (lists.race.flights.keys()).find_map(|&(from, to)| Some((from, to, rule(from, to)?)))
    {
        lists.race.step += 1;
        lists.race.move_on(from, to, delivery);
        lists.collect();
    }
}

/// Has a node that owns nothing begin a transaction on two new keys, until so many owners have its record.
fn commit_record(turn_ms: u64, owners: usize) -> Lists {
    commit_record_on(Lists::new(1, turn_ms), owners)
}

pub fn commit_record_on(mut lists: Lists, owners: usize) -> Lists {
    let nodes = lists.nodes();
    lists.change(nodes[3], &[0, 1], &[0, 1], Some(2));
    let has_record =
        |lists: &Lists, node: usize| !lists.race.nodes[node].local().records().is_empty();
    while !nodes[..owners]
        .iter()
        .all(|&owner| has_record(&lists, owner))
    {
        let mut flights = lists.race.flights.keys();
        let &(from, to) = flights.find(|&&(_, to)| !has_record(&lists, to)).unwrap();
        lists.race.move_on(from, to, Delivery::Arrives);
        lists.collect();
    }
    lists
}

/// The node then dies, before it writes the keys.
fn abandon() -> Lists {
    let mut lists = commit_record(TURN_MS, 3);
    lists.restart(lists.nodes()[3]);
    lists
}

fn full_owners_finish_an_abandoned_transaction() -> bool {
    let mut lists = abandon();
    for node in &mut lists.race.nodes {
        node.local_mut().shard_mut().evict(usize::MAX);
    }
    (0..20).for_each(|_| lists.rest(100));
    lists.nodes()[..3].iter().all(|&owner| {
        [0, 1].map(|key| lists.stored(owner, key)) == [Some(vec![0]), Some(vec![0])]
            && lists.race.nodes[owner].local().records().is_empty()
    })
}

/// Only one owner gets the writes. Its record spreads, and then it restarts, as does the coordinator.
fn a_record_stays_until_a_quorum_has_its_writes() -> bool {
    let mut lists = commit_record(TURN_MS, 3);
    let [first, second, third, coordinator, _] = lists.nodes();
    for owner in [second, third] {
        lists.race.move_on(coordinator, owner, Delivery::Arrives);
    }
    carry(&mut lists, |from, to| {
        ((from, to) == (coordinator, first)).then_some(Delivery::Arrives)
    });
    assert_eq!(
        [first, second].map(|it| lists.stored(it, 0)),
        [Some(vec![0]), None]
    );
    for owner in [second, third] {
        lists.copy(first, owner, KEYS);
    }
    lists.restart(coordinator);
    lists.restart(first);
    (0..30).for_each(|_| lists.rest(100));
    [0, 1].map(|key| lists.stored(second, key)) == [Some(vec![0]), Some(vec![0])]
}

/// The transaction reads a plain write that only one owner has, and that owner then restarts.
fn what_a_transaction_has_read_stays() -> bool {
    let mut lists = Lists::new(1, TURN_MS);
    let [first, .., reader] = lists.nodes();
    lists.put(first, 0, 2);
    lists.race.pass(1);
    lists.change(reader, &[0, 1], &[], Some(2));
    lists.deliver_all(|from, _| from == first);
    assert_eq!(lists.operations[1].saw[0].1, Some(vec![0, 0]));
    lists.restart(first);
    lists.bootstrap_with_clients();
    lists.check(false).is_ok()
}

/// Each round trip takes longer than a turn.
fn slow_owners_send_an_abandoned_transaction_only_a_few_times() -> bool {
    let mut lists = Lists::new(1, BRIEF_TURN_MS);
    lists.kind = BULKY;
    lists.choose_keys(1);
    let mut lists = commit_record_on(lists, 3);
    lists.restart(lists.nodes()[3]);
    let mut bytes = 0;
    for step in 0..1_000 {
        // Clients of all owners go on using the slot.
        if step < 150 && step % 3 == 0 {
            lists.change(lists.nodes()[step / 3 % 3], &[2, 2], &[], Some(2));
        }
        lists.race.pass(BRIEF_TURN_MS * 3 / 5);
        lists.collect();
        for link in Vec::from_iter(lists.race.flights.keys().copied()) {
            bytes += lists.race.flights[&link].bytes.len();
            lists.race.move_on(link.0, link.1, Delivery::Arrives);
        }
    }
    bytes < 4 * 2 * BULKY_BYTES
        && lists.nodes()[..3].iter().all(|&owner| {
            lists.stored(owner, 1).is_some() && lists.race.nodes[owner].local().records().is_empty()
        })
}

/// The coordinator pauses before or after the commit, or dies.
fn a_patch_outlasts_the_expiry_that_it_removes() -> bool {
    [(1, false), (3, false), (3, true)]
        .into_iter()
        .all(|(owners, dies)| {
            let mut lists = Lists::new(1, TURN_MS);
            let nodes = lists.nodes();
            lists.put_until(nodes[0], 0, 20, Some(UnixMs(lists.race.now.0 + 100)));
            lists.deliver_all(|_, _| false);
            let mut lists = commit_record_on(lists, owners);
            lists.race.pass(700);
            for node in &mut lists.race.nodes {
                while node.reap(lists.race.now, 100) {}
            }
            if dies {
                lists.restart(nodes[3]);
            }
            (0..30).for_each(|_| lists.rest(100));
            nodes[..3]
                .iter()
                .all(|&owner| lists.stored(owner, 0).map(|it| it.len()) == Some(21))
        })
}

fn a_clear_hides_all_keys_or_none() -> bool {
    (0..3).all(|owner| {
        (0..3).all(|step| {
            [false, true]
                .into_iter()
                .all(|is_trained| reads_during_a_clear(owner, step, is_trained))
        })
    })
}

/// One owner hears of the clear between two promises, as it can if they come in two frames.
fn reads_during_a_clear(owner: usize, step: usize, is_trained: bool) -> bool {
    let mut lists = Lists::new(1, TURN_MS);
    let nodes = lists.nodes();
    lists.change(nodes[0], &[0, 1], &[0, 1], Some(2));
    lists.finish();
    if is_trained {
        lists.train_readers();
    }
    lists.rest(1_000);
    let now = lists.race.now;
    // If owners disagree about a recent version, the transaction asks again anyway.
    lists.rest(6_000);
    lists.change(nodes[3], &[0, 1], &[], Some(2));
    let link = (nodes[3], nodes[owner]);
    let mut flight = lists.race.flights.remove(&link).unwrap();
    let mut answers = lists.race.handle_frame(link.1, &[FORMAT]);
    let head = answers.len();
    for (index, body) in Frames::new(&flight.bytes).unwrap().flatten().enumerate() {
        if index == step {
            lists.race.nodes[link.1]
                .local_mut()
                .clear(Version::at(now), now);
        }
        let mut frame = vec![FORMAT];
        PeerOp::decode(body).unwrap().encode(&mut frame);
        answers.extend(&lists.race.handle_frame(link.1, &frame)[head..]);
    }
    flight.bytes = answers;
    flight.is_served = true;
    lists.race.flights.insert(link, flight);
    lists.deliver_all(|_, _| false);
    for node in &mut lists.race.nodes {
        node.local_mut().clear(Version::at(now), now);
    }
    lists.finish();
    let saw = &lists.operations[1].saw;
    saw[0].1 == saw[1].1
}

/// Whether the horizons stay below a record that nobody can finish, while anti-entropy goes on.
fn horizons_wait_for_the_record() -> bool {
    let mut lists = abandon();
    let (owner, partition) = (lists.nodes()[0], lists.partition());
    for _ in 0..100 {
        lists.race.pass(100);
        lists.race.carry_bulk();
    }
    let local = lists.race.nodes[owner].local();
    local.shard().floors().horizon(partition) < Some(local.records().version(partition).unwrap())
}

/// One owner has the record and one of its writes, the second restarts, and the floor of the third denies it.
fn leave_an_undecidable_record(lists: &mut Lists) {
    let [first, second, third, coordinator, _] = lists.nodes();
    lists.change(coordinator, &[0, 1], &[0, 1], Some(2));
    let partition = lists.partition();
    let record = |lists: &Lists, node: usize| {
        let records = lists.race.nodes[node].local().records();
        records.version(partition)
    };
    let before = lists.stored(second, 0);
    while lists.stored(second, 0) == before {
        for owner in [first, second, third] {
            let is_late = record(lists, first).is_some() && owner == third;
            let is_installing = record(lists, first).is_some() && owner == first;
            let flight = lists.race.flights.get(&(coordinator, owner));
            if flight.is_some_and(|it| it.is_served || !is_late && !is_installing) {
                lists.race.move_on(coordinator, owner, Delivery::Arrives);
            }
        }
        lists.collect();
    }
    lists.copy(second, first, 0);
    lists.restart(coordinator);
    assert_eq!(record(lists, third), None);
    let version = record(lists, first).unwrap();
    let denier = lists.race.nodes[third].local_mut();
    denier.raise_floor(partition, version);
    lists.restart(second);
}

fn an_undecidable_record_costs_only_its_keys() -> bool {
    let mut lists = Lists::new(1, TURN_MS);
    for key in 0..KEYS {
        lists.put(0, key, 1);
        lists.finish();
    }
    leave_an_undecidable_record(&mut lists);
    lists.bootstrap_with_clients();
    lists.check(true).is_ok() && lists.operations.last().unwrap().saw[2].1.is_some()
}

fn an_undecidable_record_frees_no_lock() -> bool {
    let mut lists = Lists::new(1, TURN_MS);
    lists.keeps = true;
    lists.put(0, 1, 1);
    lists.finish();
    leave_an_undecidable_record(&mut lists);
    (0..30).for_each(|_| lists.rest(100));
    // The transaction renews the lock, so its record must not become one that evicts the keys.
    let first = lists.nodes()[0];
    let local = lists.race.nodes[first].local();
    let records = local.records().values(local.shard(), lists.race.now);
    let writes = records.flat_map(|(_, record)| record.iter());
    writes.filter(|it| it.write.value.is_some()).count() == 2
        && lists.stored(first, 1) == Some(vec![0])
}

/// Each with the fault that it finds.
const SCENARIOS: [(fn() -> bool, Mutation); 9] = [
    (what_a_transaction_has_read_stays, Mutation::ReadUnproven),
    (
        a_record_stays_until_a_quorum_has_its_writes,
        Mutation::RetireEarly,
    ),
    (
        full_owners_finish_an_abandoned_transaction,
        Mutation::EvictRecord,
    ),
    (
        slow_owners_send_an_abandoned_transaction_only_a_few_times,
        Mutation::OutbidRecovery,
    ),
    (
        a_patch_outlasts_the_expiry_that_it_removes,
        Mutation::ReapAwaitedBase,
    ),
    (a_clear_hides_all_keys_or_none, Mutation::TearByClear),
    (horizons_wait_for_the_record, Mutation::HorizonPassesRecord),
    (
        an_undecidable_record_costs_only_its_keys,
        Mutation::DropUndecidable,
    ),
    (
        an_undecidable_record_frees_no_lock,
        Mutation::EvictUndecidedLock,
    ),
];

#[test]
fn transactions_survive_the_worst_orders() {
    for (holds, against) in SCENARIOS {
        assert!(holds(), "{against:?}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_that_need_the_worst_orders_are_found() {
    use hypercache_data::mutation::plant;

    let mut missed = Vec::from(SCENARIOS);
    missed.retain(|&(holds, mutation)| {
        plant(Some(mutation));
        holds()
    });
    plant(None);
    assert!(missed.is_empty(), "not found: {missed:?}");
}
