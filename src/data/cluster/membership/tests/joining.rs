//! Several nodes join at about the same time, as the pods of a StatefulSet do.

use super::*;

/// A step in which each message may be held back, and so be overtaken.
fn uneven_step(net: &mut Net) {
    let packets = std::mem::take(&mut net.under_way).into_iter();
    let (late, prompt): (Vec<_>, _) = packets.partition(|_| net.chance.below(2) == 0);
    net.under_way = prompt;
    net.step();
    net.under_way.extend(late);
}

fn settles_after_joins(seed: u64, replication: usize) -> bool {
    let config = Config {
        replication,
        ..CONFIG
    };
    let founders = 1 + seed as usize % 3;
    let mut net = Net::joined(founders, config);
    net.run(5 * HEARTBEAT_MS);
    net.chance = Rng::new(seed);
    for index in founders..founders + 3 {
        let seed = format!("n{}:7000", net.chance.below(founders));
        net.start(config, identity(&format!("n{index}")), &[&seed]);
        for _ in 0..net.chance.below(30) {
            uneven_step(&mut net);
        }
    }
    let is_settled = |node: &Node| {
        node.machine.placed() && node.machine.situation().reading().members.len() == founders + 3
    };
    (0..30 * HEARTBEAT_MS / LATENCY_MS).any(|_| {
        uneven_step(&mut net);
        net.nodes.values().all(is_settled)
    })
}

#[test]
fn nodes_that_join_close_together_all_become_owners() {
    let runs = (0..150).flat_map(|seed| [(seed, 3), (seed, 2), (seed, 1)]);
    let stuck = runs.filter(|&(seed, copies)| !settles_after_joins(seed, copies));
    assert_eq!(Vec::from_iter(stuck), []);
}
