//! What ropes and patched strings cost between nodes, and how an owner catches up on one.

use hypercache_data::clock::Version;
use hypercache_data::cluster::coordinator::Lane;
use hypercache_data::cluster::promises::TURN_MS;
use hypercache_data::commands::Consistency;

use super::lists::Lists;
use super::{Delivery, NODES, ix};

/// Its elements take 5 bytes each.
const LEN: usize = 2_000;

fn start() -> (Lists, [usize; NODES]) {
    start_with("list")
}

fn start_with(kind: &'static str) -> (Lists, [usize; NODES]) {
    let mut lists = Lists::new(1, TURN_MS);
    lists.kind = kind;
    lists.choose_keys(0);
    lists.put(0, 0, LEN);
    lists.finish();
    let nodes = lists.nodes();
    (lists, nodes)
}

fn sent(lists: &Lists) -> usize {
    let nodes = lists.race.nodes.iter();
    nodes
        .map(|node| node.counters().peer_bytes_sent as usize)
        .sum()
}

fn push(lists: &mut Lists, node: usize) {
    lists.change(node, &[0], &[0], None);
    lists.finish();
}

/// Pushes twice through the first owner. The third gets only the second patch, as a repair.
fn push_past_third(lists: &mut Lists, [first, _, third, ..]: [usize; NODES]) {
    lists.change(first, &[0], &[0], None);
    lists.deliver_all(|_, to| to == third);
    lists.race.move_on(first, third, Delivery::Lost);
    lists.deliver_all(|_, _| false);
    // Another owner has not seen the third fail, and sends it no notice.
    lists.change(lists.nodes()[1], &[0], &[0], None);
    lists.deliver_all(|_, _| false);
    assert!(!lists.is_busy());
}

#[test]
fn a_write_through_any_node_sends_only_the_change() {
    ["list", "string"]
        .map(start_with)
        .into_iter()
        .for_each(assert_only_changes_travel);
}

fn assert_only_changes_travel((mut lists, nodes): (Lists, [usize; NODES])) {
    for node in nodes {
        let before = sent(&lists);
        push(&mut lists, node);
        // The reply of an owner that computes the change lists all elements.
        assert!(sent(&lists) - before < 2 * LEN, "node {node}");
        for owner in &nodes[..3] {
            assert_eq!(
                lists.stored(*owner, 0).unwrap().len(),
                LEN + lists.operations.len() - 1
            );
        }
    }
}

#[test]
fn an_owner_that_missed_a_patch_pulls_only_what_follows() {
    for (mut lists, nodes @ [_, second, third, ..]) in ["list", "string"].map(start_with) {
        let before = sent(&lists);
        push_past_third(&mut lists, nodes);
        assert_eq!(lists.stored(third, 0).unwrap().len(), LEN);
        lists.race.carry_bulk();
        assert_eq!(lists.stored(third, 0), lists.stored(second, 0));
        assert!(sent(&lists) - before < LEN);
    }
}

#[test]
fn a_late_follower_leaves_a_group_that_waits_for_its_base() {
    let (mut lists, nodes @ [first, second, third, ..]) = start();
    push_past_third(&mut lists, nodes);
    let node = nodes[3];
    (0..2).for_each(|_| lists.change(node, &[0], &[0], None));
    // These two promise, but only one of them has the base.
    lists.deliver_all(|from, to| from != node || ![second, third].contains(&to));
    // A clear of nothing.
    lists.race.nodes[node]
        .local_mut()
        .clear(Version::ZERO, lists.race.now);
    lists.race.round_trip(node, first);
    lists.finish();
    lists.check(false).unwrap();
}

fn reads_see_acknowledged_patches() -> bool {
    let (mut lists, nodes) = start();
    push_past_third(&mut lists, nodes);
    lists.read(nodes[2], 0, Consistency::One);
    lists.deliver_all(|_, _| false);
    lists.check(false).is_ok()
}

#[test]
fn an_owner_forwards_reads_while_it_pulls() {
    assert!(reads_see_acknowledged_patches());
}

/// Restarts an owner, and pushes between the frames of its copy. Returns whether it holds the
/// partition only once it has the list.
fn holds_only_with_the_rope() -> bool {
    let (mut lists, [first, _, third, ..]) = start();
    lists.restart(third);
    while !lists.race.nodes[third].holds(lists.partition()) {
        lists.race.pass(10);
        for (from, to) in lists.race.links() {
            for _ in 0..8 {
                let Some((sequence, frame)) = lists.race.nodes[from].poll(ix(to), Lane::Bulk)
                else {
                    break;
                };
                let frame = frame.to_vec();
                let answer = lists.race.handle_frame(to, &frame);
                lists.race.nodes[from].answered(
                    ix(to),
                    Lane::Bulk,
                    sequence,
                    &answer,
                    lists.race.now,
                );
            }
        }
        if lists.operations.len() < 30 {
            lists.change(first, &[0], &[0], None);
        }
        lists.deliver_all(|_, _| false);
    }
    lists.stored(third, 0).is_some() && lists.check(false).is_ok()
}

#[test]
fn a_restarted_owner_copies_a_busy_rope_in_pieces() {
    assert!(holds_only_with_the_rope());
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_pulls_are_found() {
    use hypercache_data::mutation::{Mutation, plant};

    plant(Some(Mutation::ServeWhilePulling));
    assert!(!reads_see_acknowledged_patches());
    plant(Some(Mutation::HoldBeforePull));
    assert!(!holds_only_with_the_rope());
    plant(None);
}
