//! Marks: who hears of them and when, and how they end.

use super::*;
use crate::namespace::Namespace;
use crate::store::{Mark, Name, Tag};

fn name(number: u32) -> Name {
    Name::namespace(&Namespace::of_database(number))
}

/// Up to which version a node knows a name to be marked.
fn marked(net: &Net, index: usize, number: u32) -> Option<Version> {
    let mark = net.machine(index).marks().get(&name(number));
    mark.map(|mark| mark.version)
}

fn mark(net: &mut Net, index: usize, number: u32) -> Version {
    let (now_ms, version) = (net.now_ms, Version::new(net.now_ms).unwrap());
    let machine = &mut net.node(index).machine;
    assert!(machine.mark(now_ms, vec![name(number)], version));
    version
}

#[test]
fn all_that_are_there_know_of_a_mark_once_a_message_has_reached_them() {
    let mut net = Net::joined(5, CONFIG);
    let version = mark(&mut net, 3, 1);
    net.run(2 * LATENCY_MS);
    for index in 0..5 {
        assert_eq!(marked(&net, index, 1), Some(version));
        assert_eq!(marked(&net, index, 2), None);
    }
}

#[test]
fn halves_that_marked_different_names_know_of_both_when_they_meet() {
    let mut net = Net::joined(5, CONFIG);
    net.cut(|from, to| is_across(2, from, to));
    let versions = [mark(&mut net, 0, 1), mark(&mut net, 4, 2)];
    net.run(2 * HEARTBEAT_MS);
    assert_eq!(marked(&net, 4, 1), None);
    net.heal();
    net.run(3 * HEARTBEAT_MS);
    for index in 0..5 {
        let known = [1, 2].map(|number| marked(&net, index, number));
        assert_eq!(known, versions.map(Some), "n{index}");
    }
}

#[test]
fn a_node_that_starts_knows_all_marks_before_it_is_a_member() {
    let mut net = Net::joined(3, CONFIG);
    let version = mark(&mut net, 0, 1);
    net.run(HEARTBEAT_MS);
    net.start(CONFIG, identity("n3"), &["n0:7000"]);
    net.run_until(5 * HEARTBEAT_MS, |net| {
        let machine = net.machine(3);
        assert!(!machine.joined() || marked(net, 3, 1) == Some(version));
        machine.joined()
    });
}

/// Runs for so long, and counts the messages that bring marks.
fn lists_within(net: &mut Net, ms: u64) -> usize {
    let steps = 0..ms / LATENCY_MS;
    let lists = steps.map(|_| {
        net.step();
        let messages = net.under_way.iter().map(|packet| &packet.message);
        messages.filter(|message| !message.marks.is_empty()).count()
    });
    lists.sum()
}

#[test]
fn a_list_is_sent_only_where_digests_differ() {
    let mut net = Net::joined(3, CONFIG);
    mark(&mut net, 0, 1);
    net.run(HEARTBEAT_MS);
    assert_eq!(lists_within(&mut net, 10 * HEARTBEAT_MS), 0);
    assert_ne!(net.machine(1).marks().digest(), 0);
}

#[test]
fn marks_are_forgotten_once_everything_is_cleared() {
    let mut net = Net::joined(2, CONFIG);
    let version = mark(&mut net, 0, 1);
    net.run(2 * LATENCY_MS);
    let now_ms = net.now_ms;
    assert!(net.node(1).machine.clear(now_ms, version.next()));
    net.run(2 * LATENCY_MS);
    for index in 0..2 {
        assert!(net.machine(index).marks().is_empty());
        assert_eq!(net.machine(index).cleared(), version.next());
    }
    let machine = &mut net.node(0).machine;
    assert!(
        !machine.mark(now_ms, vec![name(1)], version),
        "that is cleared already"
    );
}

#[test]
fn a_mark_ends_on_all_nodes_when_its_time_is_over_and_stays_away() {
    let mut net = Net::joined(3, CONFIG);
    mark(&mut net, 0, 1);
    net.run(CONFIG.remember_ms - HEARTBEAT_MS);
    assert!((0..3).all(|index| marked(&net, index, 1).is_some()));
    net.run(CONFIG.remember_ms / 8);
    assert!((0..3).all(|index| net.machine(index).marks().is_empty()));
    assert_eq!(lists_within(&mut net, 5 * HEARTBEAT_MS), 0);
}

#[test]
fn a_mark_is_remembered_while_a_core_may_hold_what_it_concerns() {
    let mut machine = lone("a");
    machine.mark(START_MS, vec![name(1)], Version::new(START_MS).unwrap());
    machine.mind_marks(START_MS, CoresKnow::default());
    let over_ms = START_MS + 2 * CONFIG.remember_ms;
    let mut ms = START_MS;
    while ms < over_ms {
        ms += HEARTBEAT_MS;
        let cores = CoresKnow {
            removing_since: Some(UnixMs(START_MS)),
            ..CoresKnow::default()
        };
        machine.mind_marks(ms, cores);
    }
    assert_eq!(machine.marks().len(), 1);
    while ms < over_ms + 2 * CONFIG.remember_ms {
        ms += HEARTBEAT_MS;
        machine.mind_marks(ms, CoresKnow::default());
    }
    assert!(machine.marks().is_empty());
}

/// One of five nodes is cut off for so long, while another is asked to mark a name.
fn one_is_cut_off(away_ms: u64) -> (Net, Version) {
    let mut net = Net::joined(5, CONFIG);
    net.run(HEARTBEAT_MS);
    net.cut(|from, to| is_across(1, from, to));
    net.run(HEARTBEAT_MS);
    let version = mark(&mut net, 4, 1);
    net.run(away_ms);
    net.heal();
    net.run(10 * HEARTBEAT_MS);
    (net, version)
}

#[test]
fn one_that_is_back_while_marks_are_remembered_learns_them() {
    let (net, version) = one_is_cut_off(CONFIG.remember_ms / 2);
    assert_eq!(marked(&net, 0, 1), Some(version));
    assert!(net.gave_way.is_empty());
}

#[test]
fn one_that_was_away_for_longer_than_a_mark_was_remembered_has_to_start_over() {
    let (net, _) = one_is_cut_off(3 * CONFIG.remember_ms / 2);
    assert_eq!(net.gave_way, [arc("n0:7000")]);
}

#[test]
fn nobody_starts_over_and_nothing_is_forgotten_when_all_were_cut_off() {
    let mut net = Net::joined(4, CONFIG);
    net.cut(|from, to| is_across(2, from, to));
    net.run(10 * HEARTBEAT_MS);
    let versions = [mark(&mut net, 0, 1), mark(&mut net, 3, 2)];
    net.run(2 * CONFIG.remember_ms);
    net.heal();
    net.run(10 * HEARTBEAT_MS);
    for index in 0..4 {
        let known = [1, 2].map(|number| marked(&net, index, number));
        assert_eq!(known, versions.map(Some), "n{index}");
    }
    assert!(net.gave_way.is_empty());
}

#[test]
fn a_mark_covers_what_others_have_stamped_far_ahead_of_the_time() {
    let mut net = Net::joined(3, CONFIG);
    let now_ms = net.now_ms;
    let ahead = Version::at(UnixMs(now_ms)).later(3_600_000);
    let cores = CoresKnow {
        newest: ahead,
        ..CoresKnow::default()
    };
    net.node(2).machine.mind_marks(now_ms, cores);
    assert!(net.machine(0).covering() < ahead);
    net.run(2 * HEARTBEAT_MS);
    assert_eq!(net.machine(0).covering(), ahead);
}

#[test]
fn a_long_list_of_long_names_is_read_as_it_was_written() {
    let listed = (1..3_000_u64).map(|number| {
        let name = Name::of_bytes(format!("{number:0255}").as_bytes()).unwrap();
        let version = Version::new(number).unwrap();
        let until = UnixMs(number);
        (name, Mark { version, until })
    });
    let message = Message {
        marks_digest: 7,
        retired: UnixMs(8),
        newest: Version::MAX,
        marks: listed.chain([(name(0), Mark::default())]).collect(),
        ..ping(identity("a"), 1)
    };
    assert_eq!(Message::decode(&encoded(&message)), Ok(message));
}

#[test]
fn a_mark_that_a_later_one_covers_is_still_confirmed_by_every_peer() {
    let mut net = Net::joined(3, CONFIG);
    let later = mark(&mut net, 0, 1);
    net.collect();
    let now_ms = net.now_ms;
    let machine = &mut net.node(0).machine;
    assert!(!machine.mark(now_ms, vec![name(1)], later.previous()));
    let asked = std::iter::from_fn(|| machine.poll_action()).filter(
        |action| matches!(action, Action::Send { message, .. } if message.wants_confirmation),
    );
    assert_eq!(asked.count(), 2);
}

#[test]
fn a_confirmation_with_an_impossible_version_is_refused() {
    let mut machine = lone("a");
    let newest = Version::MAX;
    machine.confirm(Confirmation { newest });
    assert!(!machine.is_overtaken(Version::ZERO));
    assert_eq!(machine.counters().clears_refused, 1);
}

#[test]
fn confirmations_and_messages_are_not_taken_for_each_other() {
    let (mut bytes, newest) = (Vec::new(), Version::MAX);
    Confirmation { newest }.encode(&mut bytes);
    assert_eq!(Confirmation::decode(&bytes), Ok(Confirmation { newest }));
    assert_eq!(Message::decode(&bytes), Err(Malformed));
    for reply in [encoded(&ping(identity("a"), 1)), Vec::new()] {
        assert_eq!(Confirmation::decode(&reply), Err(Malformed));
    }
}

#[test]
fn the_namespace_of_each_tag_travels_with_its_mark() {
    let marks = (0..1_000).map(|number| {
        let namespace = Namespace::of_database(number);
        let tag = Name::tag_in(&namespace, Tag::of(&namespace, b"t"));
        // Some fields have no tag at all.
        let name = if number < 700 { name(number) } else { tag };
        (name, Mark::default())
    });
    let sent = Message {
        marks: marks.collect(),
        ..ping(identity("a"), 1)
    };
    let namespaces = |message: &Message| {
        Vec::from_iter(message.marks.iter().map(|(name, _)| name.tag_namespace()))
    };
    let received = Message::decode(&encoded(&sent)).unwrap();
    assert_eq!(namespaces(&received), namespaces(&sent));
}
