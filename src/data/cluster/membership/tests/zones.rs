//! Rosters with zones, beside members that have none.

use super::*;

/// Starts a node, or starts it anew: in a zone, or without one.
fn start(net: &mut Net, index: usize, zone: &str) {
    let zone = Zone::parse(zone).unwrap();
    let mut me = identity(&format!("n{index}"));
    me.process = ProcessId(net.now_ms + index as u64);
    net.start(Config { zone, ..CONFIG }, me, &["n0:7000", "n1:7000"]);
}

fn in_zones(zones: &[&str]) -> Net {
    let mut net = Net::new(1);
    for (index, zone) in zones.iter().enumerate() {
        start(&mut net, index, zone);
    }
    net
}

/// Whether all go by one roster, in which they have these zones.
fn have_zones(net: &Net, zones: &[&str]) -> bool {
    let roster = |index| net.machine(index).situation().reading();
    (0..zones.len()).all(|index| {
        let machine = net.machine(index);
        let members = roster(index).members().iter();
        let is_settled = machine.joined() && machine.situation().stage() == Stage::Settled;
        is_settled
            && roster(index).id() == roster(0).id()
            && members
                .map(|member| member.zone.name())
                .eq(zones.iter().copied())
    })
}

const LIMIT_MS: u64 = 20 * HEARTBEAT_MS;

#[test]
fn a_roster_has_zones_once_all_members_have_one() {
    let mut net = in_zones(&["a", "b", ""]);
    net.run(LIMIT_MS);
    assert!(have_zones(&net, &["", "", ""]));
    start(&mut net, 2, "c");
    net.run_until(LIMIT_MS, |net| have_zones(net, &["a", "b", "c"]));
}

#[test]
fn a_member_that_comes_back_in_another_zone_changes_the_roster_once() {
    let mut net = in_zones(&["a", "b", "c"]);
    net.run_until(LIMIT_MS, |net| have_zones(net, &["a", "b", "c"]));
    let epoch = net.machine(0).situation().epoch();
    start(&mut net, 2, "a");
    net.run_until(LIMIT_MS, |net| have_zones(net, &["a", "b", "a"]));
    assert_eq!(net.machine(0).situation().epoch(), epoch + 1);
}
