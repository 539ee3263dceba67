//! A majority is lost for good, and an operator has the survivors go on.

use super::*;

fn recover(net: &mut Net, index: usize, lost: &[&str]) -> Result<(), NotRecovered> {
    let now_ms = net.now_ms;
    let Node { machine, rng, .. } = net.node(index);
    machine.recover(now_ms, rng, lost)
}

fn replace(net: &mut Net, indexes: &[usize]) {
    for index in indexes {
        net.start(CONFIG, identity(&format!("n{index}")), &["n0:7000"]);
    }
    net.run(5 * HEARTBEAT_MS);
}

/// Runs until exactly these nodes own partitions, and each of them serves quorums.
fn settle_as(net: &mut Net, indexes: &[usize]) {
    let ids = Vec::from_iter(indexes.iter().map(|index| arc(&format!("n{index}"))));
    net.run_until(2 * GRACE_MS, |net| {
        let first = net.machine(indexes[0]).situation().reading();
        let owners = first.members().iter().map(|member| &member.id);
        let agrees = |&index: &usize| {
            let machine = net.machine(index);
            let works = !machine.fenced() && !machine.situation().is_majority_lost();
            works && machine.placed() && machine.situation().reading() == first
        };
        owners.eq(&ids) && indexes.iter().all(agrees)
    });
}

/// Of `count` nodes, all but the first `survivors` crashed long ago.
fn without_majority(count: usize, survivors: usize) -> Net {
    let mut net = Net::joined(count, CONFIG);
    settle_as(&mut net, &Vec::from_iter(0..count));
    (survivors..count).for_each(|index| net.crash(index));
    net.run(2 * GRACE_MS);
    assert!((0..survivors).all(|index| net.machine(index).situation().is_majority_lost()));
    net
}

#[test]
fn replacements_with_new_ids_take_over_only_after_the_request_to_any_member() {
    for asked in [0, 3] {
        let mut net = without_majority(3, 1);
        replace(&mut net, &[3, 4]);
        net.run(2 * GRACE_MS);
        for index in [0, 3, 4] {
            assert!(
                net.machine(index).situation().is_majority_lost() && net.machine(index).fenced()
            );
        }
        assert_eq!(recover(&mut net, asked, &["n2", "n1"]), Ok(()));
        settle_as(&mut net, &[0, 3, 4]);
    }
}

#[test]
fn replacements_may_come_after_the_request() {
    let mut net = without_majority(3, 1);
    assert_eq!(recover(&mut net, 0, &["n1", "n2"]), Ok(()));
    settle_as(&mut net, &[0]);
    replace(&mut net, &[3, 4]);
    settle_as(&mut net, &[0, 3, 4]);
}

#[test]
fn exactly_half_is_no_majority() {
    let mut net = without_majority(2, 1);
    assert_eq!(recover(&mut net, 0, &["n1"]), Ok(()));
    settle_as(&mut net, &[0]);
    let mut net = without_majority(4, 2);
    assert_eq!(recover(&mut net, 1, &["n2", "n3"]), Ok(()));
    settle_as(&mut net, &[0, 1]);
}

#[test]
fn a_survivor_that_misses_the_announcement_follows_later() {
    let mut net = without_majority(5, 2);
    net.cut(|_, _| true);
    assert_eq!(recover(&mut net, 0, &["n2", "n3", "n4"]), Ok(()));
    net.run(HEARTBEAT_MS);
    net.heal();
    settle_as(&mut net, &[0, 1]);
}

#[test]
fn requests_to_two_survivors_at_once_make_one_cluster() {
    let mut net = without_majority(5, 2);
    for index in 0..2 {
        assert_eq!(recover(&mut net, index, &["n2", "n3", "n4"]), Ok(()));
    }
    settle_as(&mut net, &[0, 1]);
}

#[test]
fn replacements_go_on_when_no_owner_is_left() {
    let mut net = without_majority(3, 1);
    replace(&mut net, &[3, 4]);
    net.crash(0);
    net.run(GRACE_MS);
    assert_eq!(recover(&mut net, 4, &["n0", "n1", "n2"]), Ok(()));
    settle_as(&mut net, &[3, 4]);
}

#[test]
fn a_survivor_that_was_paused_is_not_left_fenced() {
    let mut net = without_majority(3, 1);
    replace(&mut net, &[3, 4]);
    net.node(0).stopped = true;
    net.run(GRACE_MS);
    net.node(0).stopped = false;
    net.run(10 * HEARTBEAT_MS);
    assert_eq!(recover(&mut net, 3, &["n1", "n2"]), Ok(()));
    settle_as(&mut net, &[0, 3, 4]);
}

#[test]
fn members_that_were_only_cut_off_merge_again() {
    for replacements in [&[][..], &[3, 4]] {
        let mut net = Net::joined(3, CONFIG);
        settle_as(&mut net, &[0, 1, 2]);
        let is_far = |address: &str| address == "n1:7000" || address == "n2:7000";
        net.cut(move |from, to| is_far(from) != is_far(to));
        net.run(2 * GRACE_MS);
        assert_eq!(recover(&mut net, 0, &["n1", "n2"]), Ok(()));
        replace(&mut net, replacements);
        settle_as(&mut net, &[&[0], replacements].concat());
        settle_as(&mut net, &[1, 2]);
        net.heal();
        settle_as(&mut net, &[&[0, 1, 2], replacements].concat());
    }
}

#[test]
fn a_request_that_names_other_members_changes_nothing() {
    let mut net = without_majority(3, 1);
    let epoch = net.machine(0).situation().epoch();
    let right = NotRecovered::WrongMembers(vec![arc("n1"), arc("n2")]);
    for lost in [&[][..], &["n1"], &["n0", "n1", "n2"], &["n1", "n2", "n9"]] {
        assert_eq!(recover(&mut net, 0, lost), Err(right.clone()));
    }
    assert!(right.to_string().ends_with("lost=n1,n2"));
    assert_eq!(net.machine(0).situation().epoch(), epoch);
    assert_eq!(net.state(0, "n1"), Some(State::Dead));
}

#[test]
fn a_node_with_a_majority_or_without_a_cluster_refuses() {
    let mut net = Net::joined(3, CONFIG);
    net.crash(2);
    net.run_until(GRACE_MS, |net| net.all_see(&[0], "n2", State::Dead));
    assert_eq!(
        recover(&mut net, 0, &["n2"]),
        Err(NotRecovered::HasMajority)
    );
    net.start(CONFIG, identity("n5"), &["n6@n6:7000"]);
    assert_eq!(recover(&mut net, 5, &["n6"]), Err(NotRecovered::Joining));
}
