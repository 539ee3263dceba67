//! Transactions that only read, and so ask for no promises.

use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::message::{Answer, FORMAT, Frames, PeerOp, Refusal};
use hypercache_data::cluster::promises::TURN_MS;
use hypercache_data::commands::Consistency;
use hypercache_data::mutation::Mutation;

use super::lists::Lists;
use super::transactions::{carry, commit_record_on};
use super::{Delivery, NODES};

/// Two short lists, which every node has read before.
fn trained() -> Lists {
    let mut lists = Lists::new(1, TURN_MS);
    lists.change(0, &[0, 1], &[0, 1], Some(2));
    lists.finish();
    lists.train_readers();
    lists.rest(1_000);
    lists
}

fn read(lists: &mut Lists, node: usize) {
    lists.change(node, &[0, 1], &[], Some(2));
}

/// Serves the next frame of a link, and delivers its answer.
fn exchange(lists: &mut Lists, from: usize, to: usize) {
    for _ in 0..2 {
        lists.race.move_on(from, to, Delivery::Arrives);
        lists.collect();
    }
}

/// Moves all frames there and back in lockstep.
fn round_trip(lists: &mut Lists) {
    for _ in 0..2 {
        for (from, to) in Vec::from_iter(lists.race.flights.keys().copied()) {
            lists.race.move_on(from, to, Delivery::Arrives);
        }
        lists.collect();
    }
}

/// Has every node read again and again, and one write instead during the first `writing` round trips. Returns how many
/// operations each node has begun in each 50 round trips.
fn keep_busy(writing: usize) -> [[usize; NODES]; 3] {
    let (mut lists, mut counts) = (trained(), [[0; NODES]; 3]);
    for round in 0..150 {
        for (node, count) in counts[round / 50].iter_mut().enumerate() {
            if lists
                .operations
                .iter()
                .all(|it| it.node != node || it.ended.is_some())
            {
                let pushes: &[usize] = if node == 0 && round < writing {
                    &[2]
                } else {
                    &[]
                };
                let keys: &[usize] = if round < writing { &[0, 2] } else { &[0, 1] };
                lists.change(node, keys, pushes, Some(2));
                *count += 1;
            }
        }
        round_trip(&mut lists);
    }
    assert_eq!(lists.outcomes[1], 0);
    counts
}

#[test]
fn readers_on_all_nodes_take_one_round_trip() {
    assert_eq!(keep_busy(0), [[50; NODES]; 3]);
}

#[test]
fn readers_stop_taking_turns_once_the_writes_end() {
    for writing in [1, 20, 50] {
        assert_eq!(keep_busy(writing)[2], [50; NODES], "{writing}");
    }
}

#[test]
fn neither_readers_nor_a_writer_starve() {
    let counts = keep_busy(150);
    assert!(
        counts.as_flattened().iter().all(|it| *it >= 2),
        "{counts:?}"
    );
}

/// A committed transaction has written one key at every owner, and the other at none.
fn half_a_transaction_is_not_read() -> bool {
    let mut lists = commit_record_on(trained(), 3);
    let [owners @ .., writer, reader] = lists.nodes();
    while lists.stored(owners[0], 0) == Some(vec![0]) {
        for owner in owners {
            let flight = lists.race.flights.get(&(writer, owner));
            if flight.is_some_and(|it| it.is_served) {
                lists.race.move_on(writer, owner, Delivery::Arrives);
            }
        }
        lists.collect();
        serve_part(&mut lists, (writer, owners[0]), 0);
    }
    lists.copy(owners[0], owners[1], 0);
    lists.copy(owners[0], owners[2], 0);
    lists.restart(writer);
    read(&mut lists, reader);
    lists.finish();
    lists.check(false).is_ok()
}

/// Has an owner serve a frame up to this key, and put off the rest.
fn serve_part(lists: &mut Lists, link: (usize, usize), key: usize) {
    let mut flight = lists.race.flights.remove(&link).unwrap();
    let mut answers = lists.race.handle_frame(link.1, &[FORMAT]);
    let (head, mut is_over) = (answers.len(), false);
    for body in Frames::new(&flight.bytes).unwrap().flatten() {
        let (op, mut frame) = (PeerOp::decode(body).unwrap(), vec![FORMAT]);
        op.encode(&mut frame);
        match is_over {
            true => Answer::Refused(Refusal::Later).encode(&mut answers),
            false => answers.extend(&lists.race.handle_frame(link.1, &frame)[head..]),
        }
        is_over |= op.key() == Some(&lists.keys[key]);
    }
    (flight.bytes, flight.is_served) = (answers, true);
    lists.race.flights.insert(link, flight);
}

/// Delivers a node's frames to these owners, and loses the others.
fn reach(lists: &mut Lists, node: usize, owners: &[usize]) {
    carry(lists, |from, to| {
        let delivery = if owners.contains(&to) {
            Delivery::Arrives
        } else {
            Delivery::Lost
        };
        (from == node).then_some(delivery)
    });
}

/// Every owner reports the first key before two writes, and the second key after them.
fn answers_in_two_frames_are_checked(looks_before: usize) -> bool {
    let mut lists = trained();
    let [owners @ .., writer, reader] = lists.nodes();
    read(&mut lists, reader);
    for look in 0..=looks_before {
        for owner in owners {
            serve_part(&mut lists, (reader, owner), 0);
            lists.race.move_on(reader, owner, Delivery::Arrives);
        }
        lists.collect();
        if look < looks_before {
            round_trip(&mut lists);
        }
    }
    for key in [0, 1] {
        lists.put(writer, key, 2);
        reach(&mut lists, writer, &owners);
    }
    lists.finish();
    lists.check(false).is_ok()
}

/// Two owners report the same items. In between, a write of the second key ends, and then a read misses that of the first.
fn a_quorum_is_looked_at_twice() -> bool {
    let mut lists = trained();
    let [first, second, third, writer, reader] = lists.nodes();
    lists.put(first, 0, 2);
    read(&mut lists, reader);
    exchange(&mut lists, reader, first);
    lists.put(writer, 1, 2);
    reach(&mut lists, writer, &[first, third]);
    lists.read(third, 0, Consistency::Linearizable);
    reach(&mut lists, third, &[second]);
    exchange(&mut lists, first, second);
    reach(&mut lists, reader, &[first, second]);
    lists.finish();
    lists.check(false).is_ok()
}

/// A key is renewed while the answers are on their way, and they come after its old expiry.
fn a_renewed_key_is_never_missing() -> bool {
    let mut lists = trained();
    let [owners @ .., writer, reader] = lists.nodes();
    lists.put_until(writer, 0, 2, Some(UnixMs(lists.race.now.0 + 5)));
    lists.finish();
    read(&mut lists, reader);
    for owner in owners {
        lists.race.move_on(reader, owner, Delivery::Arrives);
    }
    lists.put(writer, 0, 2);
    reach(&mut lists, writer, &owners);
    lists.race.pass(10);
    lists.finish();
    lists.check(false).is_ok()
}

/// Each with the fault that it finds.
const SCENARIOS: [(fn() -> bool, Mutation); 5] = [
    (half_a_transaction_is_not_read, Mutation::LookPastPromises),
    (
        || answers_in_two_frames_are_checked(0),
        Mutation::LookAcrossFrames,
    ),
    (
        || answers_in_two_frames_are_checked(1),
        Mutation::LookTwiceAtAnything,
    ),
    (a_quorum_is_looked_at_twice, Mutation::LookAtQuorumOnce),
    (a_renewed_key_is_never_missing, Mutation::ExpireAfterLook),
];

#[test]
fn readers_survive_the_worst_orders() {
    for (holds, against) in SCENARIOS {
        assert!(holds(), "{against:?}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_readers_are_found() {
    use hypercache_data::mutation::plant;

    let mut missed = Vec::from(SCENARIOS);
    missed.retain(|&(holds, mutation)| {
        plant(Some(mutation));
        holds()
    });
    plant(None);
    assert!(missed.is_empty(), "not found: {missed:?}");
}
