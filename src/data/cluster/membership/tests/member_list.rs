//! The ways in which nodes start with a list of members.

use super::*;

/// Starts nodes of an install that has so many seeds and nodes. Up to n11, the others are optional.
fn start(net: &mut Net, indexes: &[usize], seeds: usize, nodes: usize) {
    for &index in indexes {
        let listed = (0..12).map(|it| ListedNode {
            id: arc(&format!("n{it}")),
            address: arc(&format!("n{it}:7000")),
            is_optional: it >= nodes,
        });
        let (me, now_ms) = (identity(&format!("n{index}")), net.now_ms);
        let seeds = named_seeds(seeds).iter().map(|it| seed(it)).collect();
        net.start(CONFIG, me.clone(), &[]);
        net.node(index).machine =
            Membership::with_list(CONFIG, me, now_ms, seeds, listed.collect(), now_ms);
    }
}

fn clusters(net: &Net) -> usize {
    let joined = net.nodes.values().filter(|it| it.machine.joined());
    std::collections::BTreeSet::from_iter(joined.map(|it| it.machine.founding())).len()
}

#[test]
fn founders_need_most_nodes_and_most_seeds() {
    for (up, seeds, nodes, founds) in [
        (&[0, 1, 2][..], 3, 6, false),
        (&[0, 1, 2, 6, 7], 3, 6, false),
        (&[0, 3, 4, 5], 3, 6, false),
        (&[0, 1, 4, 5], 3, 6, true),
        (&[0, 2], 3, 3, true),
        (&[0, 2], 5, 3, true),
        (&[0], 1, 3, false),
        (&[0, 2], 1, 3, true),
        (&[0], 1, 1, true),
    ] {
        let mut net = Net::new(1);
        start(&mut net, up, seeds, nodes);
        net.run(GRACE_MS);
        assert!(
            up.iter().all(|&it| net.machine(it).joined() == founds),
            "{up:?} of {nodes}, with {seeds} seeds"
        );
    }
}

#[test]
fn a_long_wait_for_the_majority_ends_in_one_cluster() {
    let mut net = Net::new(1);
    start(&mut net, &[0, 1, 2, 3], 3, 9);
    net.run(GRACE_MS);
    start(&mut net, &[8], 3, 9);
    net.run_until(GRACE_MS, |net| {
        assert!(clusters(net) <= 1);
        net.nodes.values().all(|it| it.machine.joined())
    });
}

#[test]
fn seeds_join_a_cluster_of_nodes_that_never_call_them() {
    for nodes in [3, 5] {
        let mut net = Net::new(1);
        net.start(CONFIG, identity("n4"), &[]);
        start(&mut net, &[0, 1, 2], 3, nodes);
        net.run_until(GRACE_MS, |net| {
            assert_eq!(clusters(net), 1);
            net.nodes.values().all(|it| it.machine.joined())
        });
    }
}

#[test]
fn recovery_does_not_replace_most_seeds() {
    let mut net = Net::new(1);
    start(&mut net, &[0], 3, 3);
    net.run(GRACE_MS);
    let now_ms = net.now_ms;
    let Node { machine, rng, .. } = net.node(0);
    assert_eq!(
        machine.recover(now_ms, rng, &["n1", "n2"]),
        Err(NotRecovered::NoFounder)
    );
}
