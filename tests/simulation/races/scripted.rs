//! Orders of messages that random races do not reach. Each scenario fails with its planted fault.

use hypercache_data::clock::{Origin, Version};
use hypercache_data::cluster::message::{FORMAT, PeerOp, PrepareOp};
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::commands::Consistency;
use hypercache_data::hash::KeyHash;

use super::{Delivery, NODES, Race, ix};
use crate::register::{Ask, Came};

impl Race {
    /// A key with the value "v", and its three owners.
    pub(super) fn with_value() -> (Self, [usize; 3]) {
        let mut race = Self::new(0, PROMISES_KEPT, TURN_MS);
        race.key = b"key".to_vec();
        let owners = race.nodes[0].view().owners(race.hash().partition());
        let owners = [0, 1, 2].map(|position| owners[position].index());
        race.start(owners[0], put("v"));
        race.drain();
        race.pass(10);
        (race, owners)
    }

    pub(super) fn hash(&self) -> KeyHash {
        KeyHash::of(&self.key)
    }

    pub(super) fn start(&mut self, node: usize, ask: Ask) -> usize {
        self.begin_at(node, ask);
        self.collect();
        self.attempts.len() - 1
    }

    /// Moves the frame between two nodes, or its answer, one step on.
    pub(super) fn hop(&mut self, from: usize, to: usize, delivery: Delivery) {
        self.move_on(from, to, delivery);
        self.collect();
    }

    pub(super) fn round_trip(&mut self, from: usize, to: usize) {
        self.hop(from, to, Delivery::Arrives);
        self.hop(from, to, Delivery::Arrives);
    }

    pub(super) fn drain(&mut self) {
        self.collect();
        while let Some((&(from, to), _)) = self.flights.first_key_value() {
            self.hop(from, to, Delivery::Arrives);
        }
    }

    /// Lets everything in progress end, and the replicas agree.
    pub(super) fn come_to_rest(&mut self) {
        self.drain();
        while !self.open.is_empty() {
            self.pass(20);
            self.drain();
        }
        (0..100).for_each(|_| self.repair());
    }

    pub(super) fn value(&self, node: usize) -> String {
        let shard = self.nodes[node].local().shard();
        let item = shard.peek(self.hash(), &self.key, self.now);
        item.map_or_else(String::new, |item| {
            String::from_utf8_lossy(item.value.bytes()).into_owned()
        })
    }

    /// Has an owner promise a ballot to a stranger, or hear that it is withdrawn.
    fn set_taken(&mut self, owner: usize, is_taken: bool) {
        self.set_promised(
            owner,
            (Version::at(self.now).previous(), Origin(7)),
            is_taken,
        );
    }

    pub(super) fn set_promised(&mut self, owner: usize, ballot: (Version, Origin), is_taken: bool) {
        let key = self.key.clone();
        let op = match is_taken {
            true => PeerOp::Prepare(PrepareOp {
                configuration: self.nodes[owner]
                    .view()
                    .configuration(self.hash().partition()),
                key: &key,
                value: false,
                takes_stub: false,
                is_retry: false,
                ballot: Some(ballot),
                queues: false,
                in_transaction: false,
                is_behind: false,
                reserves: false,
                whole: false,
                is_alone: false,
                hold: None,
            }),
            false => PeerOp::Withdraw { key: &key, ballot },
        };
        let mut frame = vec![FORMAT];
        op.encode(&mut frame);
        self.handle_frame(owner, &frame);
    }

    /// Delivers everything, except what goes to `gone`.
    pub(super) fn drain_without(&mut self, gone: usize) {
        while let Some((&(from, to), _)) = self.flights.first_key_value() {
            match to == gone {
                true => self.hop(from, to, Delivery::Lost),
                false => self.hop(from, to, Delivery::Arrives),
            }
        }
    }

    /// Has `b` refuse a proposal of `a`, and `c` store it without a word. Returns the attempt.
    fn leave_unconfirmed(&mut self, [a, b, c]: [usize; 3]) -> usize {
        self.set_taken(b, true);
        let change = self.start(a, append("+1"));
        self.round_trip(a, b);
        self.set_taken(b, false);
        self.hop(a, c, Delivery::Arrives);
        self.hop(a, c, Delivery::Lost);
        change
    }

    /// Has `a` miss the value "w", and propose a change that its own item allows.
    fn start_outdated(&mut self, [a, _, c]: [usize; 3], ask: Ask) -> usize {
        if matches!(ask, Ask::Create(_)) {
            self.start(c, Ask::Delete(Consistency::Quorum));
            self.drain();
        }
        self.start(c, put("w"));
        self.drain_without(a);
        self.now.0 += 10;
        self.start(a, ask)
    }

    /// Has both other owners refuse a proposal of `a`. Returns its frame.
    fn refuse_proposal(&mut self, [a, b, c]: [usize; 3]) -> Vec<u8> {
        [b, c]
            .into_iter()
            .for_each(|owner| self.set_taken(owner, true));
        self.start(a, append("+1"));
        let frame = self.flights[&(a, b)].bytes.clone();
        for owner in [b, c] {
            self.round_trip(a, owner);
            self.set_taken(owner, false);
        }
        frame
    }
}

pub(super) fn put(value: &str) -> Ask {
    Ask::Put(value.to_owned(), Consistency::Quorum)
}

pub(super) fn append(more: &str) -> Ask {
    Ask::Append(more.to_owned())
}

#[test]
fn an_owner_changes_a_key_in_one_round_trip() {
    let (mut race, [a, b, c]) = Race::with_value();
    let change = race.start(b, append("+1"));
    race.round_trip(b, a);
    race.round_trip(b, c);
    assert!(matches!(race.attempts[change].came, Came::Done(_)));
    assert_eq!([a, b, c].map(|owner| race.value(owner)), ["v+1"; 3]);
}

#[test]
fn a_proposal_goes_to_a_slow_owner_when_the_prompt_one_dies() {
    let (mut race, [a, b, c]) = Race::with_value();
    race.nodes[a].note_slow(ix(b));
    let change = race.start(a, append("+1"));
    race.hop(a, c, Delivery::Lost);
    race.round_trip(a, b);
    assert!(matches!(race.attempts[change].came, Came::Done(_)));
    assert_eq!([a, b].map(|owner| race.value(owner)), ["v+1"; 2]);
}

#[test]
fn a_proposal_goes_to_a_slow_owner_when_the_prompt_one_stalls() {
    let (mut race, [a, b, _]) = Race::with_value();
    race.nodes[a].note_slow(ix(b));
    let change = race.start(a, append("+1"));
    let pass = |race: &mut Race, ms: u64| {
        for _ in 0..ms / 10 {
            race.pass(10);
            race.collect();
            if race.flights.contains_key(&(a, b)) {
                race.round_trip(a, b);
            }
        }
    };
    pass(&mut race, 100);
    assert_eq!([a, b].map(|owner| race.value(owner)), ["v+1"; 2]);
    // The reply waits out the read lease of the silent owner.
    pass(&mut race, 200);
    assert!(matches!(race.attempts[change].came, Came::Done(_)));
}

#[test]
fn a_write_that_only_a_dead_owner_may_have_is_made_again() {
    let (mut race, owners @ [.., c]) = Race::with_value();
    let change = race.leave_unconfirmed(owners);
    race.drain_without(c);
    assert!(matches!(race.attempts[change].came, Came::Done(_)));
    race.come_to_rest();
    assert_eq!(owners.map(|owner| race.value(owner)), ["v+1"; 3]);
}

#[test]
fn a_proposal_from_an_outdated_item_gets_an_outcome_although_an_owner_dies() {
    for (ask, value) in [(Ask::Create("mine".to_owned()), "w"), (append("+1"), "w+1")] {
        let (mut race, owners @ [a, b, c]) = Race::with_value();
        let change = race.start_outdated(owners, ask);
        race.drain_without(c);
        let came = &race.attempts[change].came;
        assert!(matches!(came, Came::Done(_) | Came::Unmet(_)), "{came:?}");
        assert_eq!([a, b].map(|owner| race.value(owner)), [value; 2]);
    }
}

fn a_rewrite_is_not_taken_for_the_change() -> bool {
    let (mut race, owners @ [a, b, c]) = Race::with_value();
    let change = race.start_outdated(owners, Ask::Create("mine".to_owned()));
    race.hop(a, c, Delivery::Lost);
    while race.value(a) != "w" {
        race.round_trip(a, b);
    }
    race.hop(a, b, Delivery::Lost);
    race.come_to_rest();
    matches!(race.attempts[change].came, Came::Unmet(_))
}

/// The proposal of `a` is so slow that `c` outbids it, with promises of `a` and `c`.
fn a_repair_does_not_accept_a_proposal() -> bool {
    let (mut race, [a, b, c]) = Race::with_value();
    let slow = race.start(a, append("+1"));
    race.now.0 += TURN_MS;
    let other = (0..NODES).find(|node| ![a, b, c].contains(node)).unwrap();
    race.start(other, append("+2"));
    race.round_trip(other, a);
    race.hop(other, c, Delivery::Arrives);
    race.round_trip(a, b);
    race.copy_item(b, c);
    race.round_trip(a, c);
    race.hop(other, c, Delivery::Arrives);
    race.come_to_rest();
    !matches!(race.attempts[slow].came, Came::Done(_)) || race.value(a).contains("+1")
}

fn a_write_that_turns_up_late_is_not_made_again() -> bool {
    let (mut race, [a, b, c]) = Race::with_value();
    race.leave_unconfirmed([b, a, c]);
    // The old item is proven, and the first owner is asked for a promise.
    race.round_trip(b, a);
    race.copy_item(c, b);
    race.come_to_rest();
    race.value(a) == "v+1"
}

/// Another node may have read the first write before the clear.
fn a_write_that_was_cleared_is_not_made_again() -> bool {
    let (mut race, [a, b, c]) = Race::with_value();
    race.start(a, Ask::Delete(Consistency::Quorum));
    race.drain();
    race.start(a, Ask::Create("new".to_owned()));
    for owner in [b, c] {
        race.hop(a, owner, Delivery::Arrives);
    }
    race.hop(a, c, Delivery::Lost);
    let (now, version) = (race.now, Version::at(race.now).later(1));
    for owner in [a, b, c] {
        race.nodes[owner].local_mut().clear(version, now);
    }
    race.hop(a, b, Delivery::Lost);
    race.come_to_rest();
    race.value(a).is_empty()
}

fn a_refused_proposal_stays_refused() -> bool {
    let (mut race, owners @ [a, b, c]) = Race::with_value();
    let frame = race.refuse_proposal(owners);
    race.handle_frame(b, &frame);
    race.handle_frame(c, &frame);
    race.come_to_rest();
    race.value(a) == "v+1"
}

fn a_refused_proposal_leaves_no_hint() -> bool {
    let (mut race, owners @ [a, ..]) = Race::with_value();
    race.refuse_proposal(owners);
    race.pass(110);
    race.carry_bulk();
    race.come_to_rest();
    race.value(a) == "v+1"
}

/// Only `b` and `c` have the last write, and `b` restarts.
fn an_empty_owner_accepts_no_proposal() -> bool {
    let (mut race, [a, b, c]) = Race::with_value();
    race.start(c, put("w"));
    race.hop(c, a, Delivery::Lost);
    race.drain();
    race.restart(b);
    race.now.0 += 10;
    race.start(a, append("+1"));
    race.round_trip(a, b);
    race.come_to_rest();
    race.value(a) == "w+1"
}

pub(super) fn a_proposal_without_an_answer_keeps_its_promise() -> bool {
    no_write_slips_below_a_proposal(|_, _| {})
}

fn a_withdrawal_leaves_the_promise_before_it() -> bool {
    no_write_slips_below_a_proposal(|race, proposer| {
        race.now.0 += 2 * TURN_MS;
        race.set_taken(proposer, true);
        race.set_taken(proposer, false);
        race.now.0 -= 2 * TURN_MS;
    })
}

/// A plain write with an older version meets a proposal that one owner has.
fn no_write_slips_below_a_proposal(meanwhile: fn(&mut Race, usize)) -> bool {
    let (mut race, [a, b, c]) = Race::with_value();
    let ahead = Version::at(race.now).later(50);
    race.nodes[a].local_mut().observe(ahead);
    race.start(a, append("+1"));
    race.hop(a, b, Delivery::Arrives);
    race.hop(a, b, Delivery::Lost);
    race.hop(a, c, Delivery::Lost);
    meanwhile(&mut race, a);
    race.start(c, put("w"));
    race.round_trip(c, a);
    race.copy_item(b, c);
    race.copy_item(b, a);
    race.come_to_rest();
    race.value(a).starts_with('w')
}

fn a_follower_gets_no_answer_from_before_it_began() -> bool {
    let (mut race, [a, b, c]) = Race::with_value();
    race.start(a, Ask::Create("first".to_owned()));
    race.hop(a, b, Delivery::Arrives);
    let delete = race.start(b, Ask::Delete(Consistency::Quorum));
    race.round_trip(b, a);
    race.round_trip(b, c);
    assert!(matches!(race.attempts[delete].came, Came::Done(_)));
    let second = race.start(a, Ask::Create("second".to_owned()));
    race.hop(a, b, Delivery::Arrives);
    race.come_to_rest();
    !matches!(race.attempts[second].came, Came::Unmet(_)) || race.value(a) == "first"
}

fn a_follower_outlives_the_clear_before_it() -> bool {
    let (mut race, owners) = Race::with_value();
    let node = (0..NODES).find(|node| !owners.contains(node)).unwrap();
    race.start(node, append("+1"));
    for owner in owners {
        race.hop(node, owner, Delivery::Arrives);
    }
    let (now, version) = (race.now, Version::at(race.now).later(1));
    race.nodes[node].local_mut().clear(version, now);
    race.start(node, append("+2"));
    race.come_to_rest();
    race.nodes[owners[0]].local_mut().clear(version, now);
    race.value(owners[0]).ends_with("+2")
}

fn an_owner_that_refused_has_the_write_before_the_reply() -> bool {
    [append("+1"), put("v+1")].into_iter().all(|ask| {
        [0, 1].into_iter().all(|refuses_first| {
            let (mut race, [a, b, c]) = Race::with_value();
            // A stranger's promise above the write's version.
            race.now.0 += 5;
            race.set_taken(c, true);
            race.now.0 -= 5;
            let write = race.start(a, ask.clone());
            race.round_trip(a, [b, c][refuses_first]);
            race.round_trip(a, [c, b][refuses_first]);
            while race.open.contains_key(&write) {
                let (&(from, to), _) = race.flights.first_key_value().unwrap();
                race.round_trip(from, to);
            }
            race.value(c) == "v+1"
        })
    })
}

#[test]
fn queued_changes_share_a_write_and_keep_their_order() {
    let (mut race, owners) = Race::with_value();
    let node = (0..NODES).find(|node| !owners.contains(node)).unwrap();
    let before = race.nodes[node].sent().1;
    let asks = ["a", "b"].map(append).into_iter();
    let asks = asks.chain([Ask::Create("unmet".to_owned()), append("c"), append("d")]);
    let changes: Vec<_> = asks.map(|ask| race.start(node, ask)).collect();
    race.drain();
    assert_eq!(race.value(owners[0]), "vabcd");
    // One write of two rounds, each with three owners.
    assert_eq!(race.nodes[node].sent().1 - before, 6);
    let came: Vec<_> = changes
        .iter()
        .map(|&change| race.attempts[change].came.clone())
        .collect();
    let [
        Came::Done(a),
        Came::Done(b),
        Came::Unmet(Some(seen)),
        Came::Done(c),
        Came::Done(d),
    ] = came[..]
    else {
        panic!("{came:?}");
    };
    assert!(a < b && b == seen && b < c && c < d, "{came:?}");
    let stored = race.nodes[owners[0]]
        .local()
        .resident(race.hash(), &race.key);
    assert_eq!(stored.unwrap().version, d);
}

type Scenario = fn() -> bool;

const SCENARIOS: [(&str, Scenario); 12] = [
    (
        "JoinAcrossInvalidation",
        a_follower_outlives_the_clear_before_it,
    ),
    ("ForgetRefusals", a_refused_proposal_stays_refused),
    ("HintUncommitted", a_refused_proposal_leaves_no_hint),
    ("AcceptWhileCopying", an_empty_owner_accepts_no_proposal),
    (
        "WithdrawLostProposal",
        a_proposal_without_an_answer_keeps_its_promise,
    ),
    (
        "AnswerLateFollowers",
        a_follower_gets_no_answer_from_before_it_began,
    ),
    (
        "RefusalIsStored",
        an_owner_that_refused_has_the_write_before_the_reply,
    ),
    (
        "RepeatOverNewer",
        a_write_that_turns_up_late_is_not_made_again,
    ),
    ("RepeatCleared", a_write_that_was_cleared_is_not_made_again),
    ("RenewalIsChange", a_rewrite_is_not_taken_for_the_change),
    ("RepairIsAccepted", a_repair_does_not_accept_a_proposal),
    ("WithdrawEarlier", a_withdrawal_leaves_the_promise_before_it),
];

#[test]
fn every_scenario_holds() {
    let broken = SCENARIOS.iter().filter(|(_, holds)| !holds());
    assert_eq!(broken.map(|(name, _)| *name).collect::<Vec<_>>(), [""; 0]);
}

#[cfg(feature = "mutations")]
#[test]
fn every_scenario_finds_its_fault() {
    use hypercache_data::mutation::{Mutation, plant};
    let faults = [
        Mutation::JoinAcrossInvalidation,
        Mutation::ForgetRefusals,
        Mutation::HintUncommitted,
        Mutation::AcceptWhileCopying,
        Mutation::WithdrawLostProposal,
        Mutation::AnswerLateFollowers,
        Mutation::RefusalIsStored,
        Mutation::RepeatOverNewer,
        Mutation::RepeatCleared,
        Mutation::RenewalIsChange,
        Mutation::RepairIsAccepted,
        Mutation::WithdrawEarlier,
    ];
    let missed = faults
        .into_iter()
        .zip(SCENARIOS)
        .filter(|(fault, (_, holds))| {
            plant(Some(*fault));
            let holds = holds();
            plant(None);
            holds
        });
    assert_eq!(missed.map(|(fault, _)| fault).collect::<Vec<_>>(), []);
}
