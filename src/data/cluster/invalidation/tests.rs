//! One node alone. `tests/simulation` has the tests of several.

use super::*;
use crate::clock::{UnixMs, VERSION_AHEAD_MS_MAX};
use crate::cluster::membership::{Config, Identity, ProcessId};

/// After the epoch of versions: before it, every version is zero and so cleared.
const START_MS: u64 = 1_800_000_000_000;
const REMEMBER_MS: u64 = 80_000;

fn lone(id: &str) -> Membership {
    let config = Config {
        heartbeat_ms: 1_000,
        gossip_interval_ms: 1_000,
        indirect_probes: 0,
        stop_window_ms: 0,
        full_grace_ms: 0,
        is_join_timeout_set: false,
        virtual_nodes: 64,
        dead_grace_ms: 20_000,
        join_timeout_ms: 1_000,
        partners: crate::cluster::membership::PartnersWish::Spread,
        remember_ms: REMEMBER_MS,
        replication: 3,
        zone: Default::default(),
    };
    let me = Identity {
        id: id.into(),
        peer_address: id.into(),
        client_address: id.into(),
        cluster_port: None,
        process: ProcessId(id.len() as u64),
    };
    Membership::new(config, me, START_MS, Vec::new(), START_MS)
}

/// A node that has marked the default namespace.
fn with_a_mark() -> (Ledger, Membership) {
    let (mut ledger, mut members) = (Ledger::default(), lone("a"));
    let names = vec![Name::namespace(&Namespace::DEFAULT)];
    let version = Version::at(UnixMs(START_MS));
    ledger.mark(&mut members, names, Vec::new(), version);
    ledger.expire(&mut members, START_MS, CoresKnow::default());
    (ledger, members)
}

#[test]
fn what_is_cleared_only_grows_and_nonsense_is_refused() {
    let now = Version::at(UnixMs(START_MS));
    let (mut ledger, mut members) = (Ledger::default(), lone("a"));
    let mut message = lone("peer").acknowledgement(&"a".into());
    let mut hear = |cleared: Version| {
        message.cleared = cleared;
        ledger.receive(&mut members, START_MS, &mut Rng::new(7), &message);
        ledger.cleared()
    };
    assert_eq!(hear(now.later(VERSION_AHEAD_MS_MAX + 1)), Version::ZERO);
    let hour = now.later(3_600_000);
    assert_eq!(hear(hour), hour, "versions may run ahead of the time");
    assert_eq!(hear(now), hour, "it only grows");
    assert_eq!(ledger.refused(), 1);
    let names = vec![Name::namespace(&Namespace::DEFAULT)];
    ledger.mark(&mut members, names, Vec::new(), now);
    assert!(ledger.marks().is_empty(), "that is cleared already");
}

#[test]
fn a_mark_is_remembered_while_a_core_may_hold_what_it_concerns() {
    let (mut ledger, mut members) = with_a_mark();
    let mut ticks = (START_MS..).step_by(1_000);
    for (removing_since, left) in [(Some(UnixMs(START_MS)), 1), (None, 0)] {
        let cores = CoresKnow {
            removing_since,
            ..CoresKnow::default()
        };
        for now_ms in ticks.by_ref().take(2 * REMEMBER_MS as usize / 1_000) {
            ledger.expire(&mut members, now_ms, cores);
        }
        assert_eq!(ledger.marks().len(), left);
    }
}

#[test]
fn restored_marks_are_remembered_for_a_whole_time_more() {
    let (ledger, members) = with_a_mark();
    let checkpoint = ledger.checkpoint(&members, 7).unwrap();
    let later = START_MS + 100 * REMEMBER_MS;
    let (mut ledger, mut members) = (Ledger::default(), lone("a"));
    members.advance(later);
    ledger.return_from(&mut members, 7, later, checkpoint);
    let marks: Vec<_> = ledger.marks().iter().map(|(_, mark)| mark).collect();
    assert_eq!(marks.len(), 1);
    assert_eq!(marks[0].version, Version::at(UnixMs(START_MS)));
    assert!(marks[0].until.0 >= members.clock().time_at(later).0 + REMEMBER_MS);
}

#[test]
fn a_confirmation_with_an_impossible_version_is_refused() {
    let (mut ledger, mut members) = (Ledger::default(), lone("a"));
    assert!(!ledger.hear_confirmed(&members, Version::MAX));
    assert!(ledger.next_mark(&mut members, START_MS).version < Version::MAX);
    assert_eq!(ledger.refused(), 1);
}

#[test]
fn confirmations_and_messages_are_not_taken_for_each_other() {
    let newest = Version::MAX;
    let bytes = Confirmation { newest }.encoded();
    assert_eq!(Confirmation::decode(&bytes), Ok(Confirmation { newest }));
    assert!(Message::decode(&bytes).is_err());
    for reply in [Some(lone("a").acknowledgement(&"b".into())), None] {
        assert!(Confirmation::decode(&Message::reply_body(reply)).is_err());
    }
}
