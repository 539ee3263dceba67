//! Clusters that are founded while nodes meet late, or not all.

use super::*;
use crate::cluster::placement::Partners;

/// The clusters that nodes know, by the rosters these were founded with.
fn clusters(net: &Net) -> Vec<RosterId> {
    let joined = net.nodes.values().filter(|node| node.machine.joined());
    let mut founded: Vec<_> = joined.map(|node| node.machine.founding()).collect();
    founded.sort_unstable();
    founded.dedup();
    founded
}

/// As when names resolve late, on each node at another moment: by then nobody waits any more.
#[test]
fn nodes_that_name_the_same_seeds_found_one_cluster_whoever_meets_whom_first() {
    for seed in 0..300 {
        let (mut net, seeds) = (Net::new(seed), named_seeds(3 + seed as usize % 3));
        for index in 0..seeds.len() {
            start_named(&mut net, index, &seeds);
        }
        net.cut(|_, _| true);
        net.run(CONFIG.join_timeout_ms);
        let begun_ms = net.now_ms;
        while net.now_ms < begun_ms + 2 * HEARTBEAT_MS {
            let passed_ms = net.now_ms - begun_ms;
            net.cut(move |from, to| {
                let way = format!("{from}>{to}");
                let way = xxhash_rust::xxh3::xxh3_64_with_seed(way.as_bytes(), seed);
                way % (2 * HEARTBEAT_MS) > passed_ms
            });
            net.run(LATENCY_MS);
            assert!(
                clusters(&net).len() <= 1,
                "seed {seed}: {:?}",
                clusters(&net)
            );
        }
        net.heal();
        net.run(5 * HEARTBEAT_MS);
        assert!(net.all_alive(seeds.len()) && clusters(&net).len() == 1);
        let settled = |node: &Node| node.machine.placed();
        assert!(net.nodes.values().all(settled), "seed {seed}");
    }
}

/// All seeds of a grown cluster stop, gracefully or not, and return together at any moment.
#[test]
fn seeds_that_restart_join_the_members_that_reach_them() {
    for seed in 0..72 {
        let (mut net, count) = (Net::new(seed), [1, 3, 5][seed as usize % 3]);
        let (has_ids, is_graceful) = (seed % 2 == 0, seed % 4 < 2);
        let mut seeds = named_seeds(count);
        if !has_ids {
            seeds.iter_mut().for_each(|it| *it = it.split_off(3));
        }
        (0..2 * count + 1).for_each(|index| start_named(&mut net, index, &seeds));
        net.run(10 * HEARTBEAT_MS);
        let first = clusters(&net);
        assert_eq!(first.len(), 1, "seed {seed}");
        for index in 0..count {
            if is_graceful {
                let now_ms = net.now_ms;
                net.node(index).machine.leave(now_ms);
                net.step();
            }
            net.crash(index);
        }
        let away_ms = net.chance.below(2 * GRACE_MS as usize) as u64;
        net.run(away_ms);
        (0..count).for_each(|index| start_named(&mut net, index, &seeds));
        // A second cluster could have the same first roster, but would not know the others.
        net.run_until(10 * HEARTBEAT_MS, |net| {
            let joined = (0..count)
                .map(|it| net.machine(it))
                .filter(|it| it.joined());
            let knows_cluster = |it: &Membership| it.members().count() > count;
            assert!(joined.clone().all(knows_cluster), "seed {seed}");
            joined.count() == count
        });
        assert_eq!(clusters(&net), first, "seed {seed}");
    }
}

#[test]
fn seeds_without_ids_found_a_cluster_only_if_most_are_up() {
    for (up, count, founds) in [
        (1, 3, false),
        (1, 2, false),
        (2, 4, false),
        (2, 3, true),
        (1, 1, true),
    ] {
        let mut net = Net::new(1);
        let seeds = Vec::from_iter((0..count).map(|it| format!("n{it}:7000")));
        (0..up).for_each(|index| start_named(&mut net, index, &seeds));
        net.run(GRACE_MS);
        assert_eq!(clusters(&net).len(), usize::from(founds), "{up} of {count}");
    }
}

#[test]
fn a_node_whose_only_seed_is_its_own_alias_founds_a_cluster() {
    let mut net = Net::new(1);
    net.start(CONFIG, identity_at("n0", "n0:7000"), &["alias:7000"]);
    let node = net.nodes.remove("n0:7000").unwrap();
    net.nodes.insert(arc("alias:7000"), node);
    net.run(CONFIG.join_timeout_ms + HEARTBEAT_MS);
    assert_eq!(clusters(&net).len(), 1);
}

#[test]
fn a_node_without_seeds_founds_at_once() {
    let mut net = Net::new(1);
    start_named(&mut net, 0, &[]);
    assert!(net.machine(0).joined());
}

#[test]
fn those_that_are_not_there_lose_their_places_at_once() {
    let (mut net, seeds) = (Net::new(1), named_seeds(5));
    (0..3).for_each(|index| start_named(&mut net, index, &seeds));
    net.run(CONFIG.join_timeout_ms + 2 * HEARTBEAT_MS);
    for index in 0..3 {
        let members = net.machine(index).situation().reading().members().iter();
        let members: Vec<&str> = members.map(|member| &*member.id).collect();
        assert_eq!(members, ["n0", "n1", "n2"]);
    }
    (3..5).for_each(|index| start_named(&mut net, index, &seeds));
    net.run(5 * HEARTBEAT_MS);
    assert_eq!(net.machine(0).situation().reading().members().len(), 5);
}

#[test]
fn one_that_is_no_seed_does_not_found_a_cluster_with_those_that_are() {
    let (mut net, seeds) = (Net::new(1), named_seeds(3));
    // It is the first that meets all.
    net.cut(|from, to| from != "n3:7000" && to != "n3:7000");
    (0..4).for_each(|index| start_named(&mut net, index, &seeds));
    net.run(2 * HEARTBEAT_MS);
    assert_eq!(clusters(&net), []);
    net.heal();
    net.run(5 * HEARTBEAT_MS);
    assert_eq!(clusters(&net).len(), 1);
    assert!(net.all_alive(4));
}

#[test]
fn where_settings_name_other_seeds_on_each_node_they_come_together_all_the_same() {
    let mut net = Net::new(1);
    for index in 0..3 {
        let next = (index + 1) % 3;
        start_named(&mut net, index, &[format!("n{next}@n{next}:7000")]);
    }
    net.run(3 * CONFIG.join_timeout_ms);
    assert!(net.all_alive(3) && clusters(&net).len() == 1);
}

/// Two of three seeds, a majority, that have met a peer of another release at `address`.
fn beside_an_incompatible_peer(address: &str) -> (Net, Vec<String>) {
    let (mut net, seeds) = (Net::new(1), named_seeds(3));
    net.cut(|_, to| to == "n2:7000");
    for index in 0..2 {
        start_named(&mut net, index, &seeds);
        let now_ms = net.now_ms;
        let machine = &mut net.node(index).machine;
        assert!(machine.meet_incompatible(now_ms, arc(address)));
        assert!(!machine.meet_incompatible(now_ms, arc(address)));
    }
    net.run(5 * CONFIG.join_timeout_ms);
    assert_eq!(clusters(&net), []);
    (net, seeds)
}

#[test]
fn no_cluster_is_founded_until_an_incompatible_seed_is_upgraded() {
    let (mut net, seeds) = beside_an_incompatible_peer("n2:7000");
    start_named(&mut net, 2, &seeds);
    net.heal();
    net.run(5 * HEARTBEAT_MS);
    assert!(net.all_alive(3) && clusters(&net).len() == 1);
}

#[test]
fn a_cluster_is_founded_once_an_incompatible_seed_has_stopped() {
    let (mut net, _) = beside_an_incompatible_peer("n2:7000");
    net.heal();
    net.run(CONFIG.join_timeout_ms + 2 * HEARTBEAT_MS);
    assert_eq!(clusters(&net).len(), 1);
}

#[test]
fn an_incompatible_peer_that_stays_silent_is_forgotten() {
    let (mut net, _) = beside_an_incompatible_peer("old:7000");
    net.run(crate::cluster::membership::incompatible::SILENT_HEARTBEATS * HEARTBEAT_MS);
    assert_eq!(clusters(&net).len(), 1);
}

#[test]
fn a_new_cluster_has_fixed_partners_only_if_all_founders_ask() {
    use PartnersWish::{Auto, Fixed};
    for (wishes, rule) in [
        ([Auto, Auto, Auto], Partners::Spread),
        ([Fixed, Fixed, Auto], Partners::Spread),
        ([Fixed, Fixed, Fixed], Partners::Fixed),
    ] {
        let (mut net, seeds) = (Net::new(1), named_seeds(3));
        let seeds = Vec::from_iter(seeds.iter().map(String::as_str));
        for (index, partners) in wishes.into_iter().enumerate() {
            let config = Config { partners, ..CONFIG };
            net.start(config, identity(&format!("n{index}")), &seeds);
        }
        net.run(5 * HEARTBEAT_MS);
        assert_eq!(clusters(&net).len(), 1, "{wishes:?}");
        assert_eq!(
            net.machine(0).situation().reading().partners(),
            rule,
            "{wishes:?}"
        );
    }
}
