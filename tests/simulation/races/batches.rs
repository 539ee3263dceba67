//! Batches among other requests: in random orders, and in plots that those seldom reach.

use std::sync::Mutex;

use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::Coordinator;
use hypercache_data::cluster::coordinator::ACK_WINDOW_MS;
use hypercache_data::cluster::message::{Ending, PeerOp};
use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};
use hypercache_data::commands::Consistency;
use hypercache_data::commands::change::{Made, Present};
use hypercache_data::commands::transaction::{Transact, Writes};
use hypercache_data::hash::KeyHash;
use hypercache_data::mutation::{Mutation, plant};

use super::holds::carries;
use super::lists::{Lists, Spread};
use super::transactions::carry;
use super::{Delivery, NODES, Race};
use crate::history::Broken;
use crate::seeds;

/// Gives its keys one value, or deletes them.
#[derive(Debug)]
pub struct Overwrite {
    pub keys: Vec<Vec<u8>>,
    pub made: Made<'static>,
    /// Which keys a deletion has found.
    pub found: Mutex<Vec<bool>>,
}

impl Transact for Overwrite {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        self.keys.iter().for_each(|key| visit(key, false));
    }

    fn is_blind(&self) -> bool {
        self.made.value.is_some()
    }

    fn is_batch(&self) -> bool {
        true
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        let found = items.iter().filter(|_| !self.is_blind());
        *self.found.lock().unwrap() = found.map(Option::is_some).collect();
        Some((0..items.len()).map(|it| (it, self.made.clone())).collect())
    }
}

/// A batch that is too late has no outcome, so these nodes have the product's time for that.
fn new_lists(seed: u64, turn_ms: u64) -> Lists {
    let mut race = Race::of_empty_nodes(NODES, seed, PROMISES_KEPT, turn_ms);
    race.ack_window_ms = ACK_WINDOW_MS;
    race.nodes = Vec::from_iter((0..NODES).map(|node| race.empty_node(node)));
    race.bootstrap();
    Lists::of(race)
}

fn race(seed: u64) -> Result<(), Broken> {
    let mut lists = new_lists(seed, [0, TURN_MS][seed as usize % 2]);
    lists.has_batches = true;
    lists.spread = [Spread::OverSameOwners, Spread::Anywhere][seed as usize / 2 % 2];
    let (tried, mut batches) = (
        |it: &Coordinator| it.counters().batches + it.counters().batches_withdrawn,
        0,
    );
    for number in 0..12 {
        // A node begins no batch while it has left an owner behind.
        while (lists.race.nodes.iter()).any(|it| it.peers_behind().next().is_some()) {
            lists.rest(200);
        }
        let before = Vec::from_iter(lists.race.nodes.iter().map(tried));
        lists.history(number, true)?;
        let nodes = lists.race.nodes.iter().zip(before);
        batches += nodes
            .map(|(it, before)| tried(it).saturating_sub(before))
            .sum::<u64>();
    }
    match lists.outcomes {
        [known, unknown] if unknown * 2 > known || batches < 10 => Err(format!(
            "{unknown} operations have failed, {known} not, and {batches} tries were batches"
        )),
        _ => Ok(()),
    }
}

#[test]
fn every_order_of_messages_with_batches_is_serial() {
    for seed in seeds(12) {
        if let Err(broken) = race(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate with_batches");
        }
    }
}

/// Two nodes own only the first key, and two only the second. The third key is in the partition of the second.
const A: usize = 0;
const B: usize = 1;
const BOTH: usize = 2;
const D: usize = 3;
const E: usize = 4;

/// Each plot is played so often, with other owners of its verdict.
const VARIANTS: u64 = 4;

fn start(variant: u64) -> Lists {
    let mut lists = new_lists(1, TURN_MS);
    let (view, mut names) = (
        lists.race.view(0),
        (0..).map(|it| format!("list-{it}").into_bytes()),
    );
    let partition = |name: &[u8]| KeyHash::of(name).partition();
    let is_on = |name: &[u8], nodes: [usize; 3]| {
        (view.owners(partition(name)).iter()).all(|it| nodes.contains(&it.index()))
    };
    let second = names.find(|it| is_on(it, [BOTH, D, E])).unwrap();
    let first = names.find(|it| is_on(it, [A, B, BOTH]) && partition(it) > partition(&second));
    let third = names.find(|it| partition(it) == partition(&second));
    lists.keys = [first.unwrap(), second, third.unwrap()];
    lists.spread = Spread::Anywhere;
    for key in 0..3 {
        lists.put(BOTH, key, 1);
        lists.finish();
    }
    lists.rest(10 + variant);
    lists
}

impl Lists {
    /// Delivers a node's next frames to these owners, and their answers.
    fn reach(&mut self, from: usize, owners: &[usize]) {
        for &to in owners {
            for _ in 0..2 {
                if self.race.flights.contains_key(&(from, to)) {
                    self.race.step += 1;
                    self.race.move_on(from, to, Delivery::Arrives);
                }
            }
        }
        self.collect();
    }

    fn lose(&mut self, from: usize, owners: &[usize]) {
        carry(self, |sender, to| {
            (sender == from && owners.contains(&to)).then_some(Delivery::Lost)
        });
    }

    fn crash(&mut self, node: usize) {
        self.race.flights.retain(|&(from, _), _| from != node);
        self.race.followers.retain(|&(from, _), _| from != node);
        self.restart(node);
    }

    /// Lets time pass without repairs. The frames to these nodes are lost, and those of `is_held` wait.
    fn pass_without(
        &mut self,
        ms: u64,
        silent: &[usize],
        is_held: impl Fn(&Self, (usize, usize)) -> bool,
    ) {
        for _ in 0..ms / 20 {
            self.race.pass(20);
            self.collect();
            for _ in 0..200 {
                let links = Vec::from_iter(
                    (self.race.flights.keys().copied()).filter(|&it| !is_held(self, it)),
                );
                let Some(&(from, to)) = links.get(self.race.rng.below(links.len().max(1))) else {
                    break;
                };
                let is_lost = silent.contains(&to);
                self.race.step += 1;
                (self.race).move_on(
                    from,
                    to,
                    [Delivery::Arrives, Delivery::Lost][usize::from(is_lost)],
                );
                self.collect();
            }
        }
    }

    /// Stops a node's clock, and so its coordinator.
    fn freeze(&mut self, node: usize) {
        self.race.stopped.push(node);
    }

    fn put_clock_ahead(&mut self, node: usize) {
        let local = self.race.nodes[node].local_mut();
        let ahead = local.stamp(self.race.now).later(1_000);
        local.observe(ahead);
    }

    fn is_serial(&mut self) -> bool {
        self.race.stopped.clear();
        self.finish();
        self.bootstrap_with_clients();
        self.check(false).is_ok()
    }
}

fn carries_commit(lists: &Lists, link: (usize, usize)) -> bool {
    carries(lists, link, |op| {
        matches!(op, PeerOp::End(_, Ending::Commit))
    })
}

/// The node that owns both keys has replied, and its Commits are on their way.
fn acknowledged(variant: u64) -> Lists {
    let mut lists = start(variant);
    lists.batch(BOTH, &[0, 1], 2);
    lists.reach(BOTH, &[A, B, D, E]);
    assert!(lists.operations.last().unwrap().ended.is_some());
    lists
}

/// Only one owner lacks its share. The coordinator is frozen, with its Withdraws on their way.
fn split(variant: u64) -> Lists {
    let mut lists = start(variant);
    lists.batch(A, &[0, 1], 2);
    lists.lose(A, &[E]);
    lists.reach(A, &[B, BOTH, D]);
    lists.freeze(A);
    lists
}

#[test]
fn a_batch_takes_one_round_trip_and_no_record() {
    let mut lists = acknowledged(0);
    assert!((lists.race.nodes.iter()).all(|it| it.local().records().is_empty()));
    lists.reach(BOTH, &[A, B, D, E]);
    assert_eq!(
        [lists.stored(A, 0), lists.stored(E, 1)],
        [(); 2].map(|()| Some(vec![3; 2]))
    );
    lists.rest(20);
    assert!((lists.race.nodes.iter()).all(|it| it.held_keys() + it.shares() == 0));
}

fn a_batch_that_reached_one_key_is_dropped(variant: u64) -> bool {
    let mut lists = start(variant);
    lists.batch(BOTH, &[0, 1], 2);
    lists.reach(BOTH, &[A, B]);
    lists.crash(BOTH);
    lists.is_serial()
}

fn an_acknowledged_batch_outlives_its_coordinator(variant: u64) -> bool {
    let mut lists = acknowledged(variant);
    lists.crash(BOTH);
    lists.is_serial()
}

fn a_batch_that_one_key_has_stored_is_completed(variant: u64) -> bool {
    let mut lists = acknowledged(variant);
    lists.reach(BOTH, &[A, B]);
    lists.crash(BOTH);
    lists.is_serial()
}

fn shares_stay_while_a_commit_is_missing(variant: u64) -> bool {
    let mut lists = acknowledged(variant);
    lists.lose(BOTH, &[D, E]);
    lists.pass_without(100, &[D, E], |_, _| false);
    lists.crash(BOTH);
    lists.is_serial()
}

fn a_batch_from_a_slow_clock_is_not_lost(variant: u64) -> bool {
    let mut lists = start(variant);
    lists.put_clock_ahead(A);
    lists.put(A, 0, 5);
    lists.finish();
    lists.batch(D, &[0, 1], 2);
    lists.is_serial()
}

fn a_batch_does_not_pass_a_promise(variant: u64) -> bool {
    let mut lists = start(variant);
    lists.put_clock_ahead(E);
    lists.change(E, &[0], &[0], None);
    let is_held =
        |lists: &Lists, link| carries(lists, link, |op| matches!(op, PeerOp::Accept { .. }));
    lists.pass_without(20, &[], is_held);
    lists.batch(D, &[0, 1], 2);
    lists.pass_without(20, &[], is_held);
    lists.is_serial()
}

fn a_quorum_is_too_few_for_a_reply(variant: u64) -> bool {
    let mut lists = start(variant);
    lists.batch(BOTH, &[0, 1], 2);
    lists.lose(BOTH, &[E]);
    lists.reach(BOTH, &[A, B, D]);
    lists.crash(BOTH);
    lists.is_serial()
}

/// A plain write has reached only the owner that answers last.
fn a_deletion_counts_what_all_owners_have(variant: u64) -> bool {
    let mut lists = start(variant);
    lists.put(A, 0, 0);
    lists.finish();
    lists.put(E, 0, 5);
    lists.operations.last_mut().unwrap().is_once = true;
    lists.reach(E, &[A]);
    lists.race.pass(5);
    lists.batch(BOTH, &[0, 1], 0);
    lists.reach(BOTH, &[B, D, E, A]);
    lists.deliver_all(|from, _| from == E);
    lists.is_serial()
}

/// A transaction on the third key has the record that the holds of the batch name. Its coordinator is silent.
fn no_record_ends_the_holds_of_a_batch(variant: u64) -> bool {
    let mut lists = acknowledged(variant);
    lists.race.pass(5);
    lists.change_as(1, A, &[2], &[2], Some(1));
    for _ in 0..4 {
        let is_asked =
            |&it: &usize| carries(&lists, (A, it), |op| matches!(op, PeerOp::Prepare(_)));
        lists.reach(
            A,
            &Vec::from_iter([BOTH, D, E].into_iter().filter(is_asked)),
        );
    }
    lists.read(D, 2, Consistency::One);
    lists.read(D, 1, Consistency::One);
    lists.pass_without(1_500, &[A, B, BOTH], |_, (from, _)| from < D);
    lists.is_serial()
}

/// The Stages of the second key arrive after a poll has found none, and its Aborts are lost.
fn a_share_that_was_lacking_is_not_staged(variant: u64) -> bool {
    let mut lists = start(variant);
    lists.batch(BOTH, &[0, 1], 2);
    lists.reach(BOTH, &[A, B]);
    lists.freeze(BOTH);
    lists.change(A, &[0], &[0], None);
    let is_abort = |op: &PeerOp<'_>| matches!(op, PeerOp::End(_, Ending::Abort));
    lists.pass_without(300, &[], |lists, link| {
        link.0 == BOTH || link.1 >= D && carries(lists, link, is_abort)
    });
    [A, B]
        .into_iter()
        .for_each(|node| lists.lose(node, &[D, E]));
    lists.pass_without(1_500, &[], |_, (from, _)| from == BOTH);
    lists.race.stopped.clear();
    lists.reach(BOTH, &[D, E]);
    lists.is_serial()
}

/// One poll does not hear the owner that lacks its share. Another does, but not the owner that has polled first.
fn two_polls_agree(variant: u64) -> bool {
    let mut lists = split(variant);
    lists.read(B, 0, Consistency::One);
    lists.pass_without(500, &[E], |lists, link| {
        link.0 != B || carries_commit(lists, link)
    });
    lists.read(D, 1, Consistency::One);
    lists.pass_without(1_000, &[B], |_, (from, _)| from <= B);
    lists.crash(A);
    lists.is_serial()
}

fn a_polled_share_is_not_withdrawn(variant: u64) -> bool {
    let mut lists = split(variant);
    lists.read(B, 0, Consistency::One);
    lists.pass_without(600, &[E], |lists, link| {
        link.0 != B || carries_commit(lists, link)
    });
    lists.reach(A, &[BOTH, D]);
    lists.crash(A);
    lists.is_serial()
}

/// The coordinator wakes up after a poll has committed its batch, and a plain write has replaced a key.
fn a_batch_is_not_made_twice(variant: u64) -> bool {
    let mut lists = split(variant);
    lists.read(B, 0, Consistency::One);
    lists.pass_without(600, &[E], |_, (from, _)| from == A || from == E);
    lists.put(B, 0, 5);
    lists.operations.last_mut().unwrap().is_once = true;
    lists.pass_without(400, &[], |_, (from, _)| from == A);
    lists.is_serial()
}

fn an_owner_without_its_share_serves_no_old_value(variant: u64) -> bool {
    let mut lists = split(variant);
    lists.read(B, 0, Consistency::One);
    lists.pass_without(600, &[E], |_, (from, _)| from == A || from == E);
    lists.pass_without(1_500, &[], |_, (from, _)| from == A);
    lists.read(E, 1, Consistency::One);
    lists.pass_without(100, &[], |_, (from, _)| from == A);
    lists.is_serial()
}

/// One owner hears nothing until the others have stored the batch, and forgotten it.
fn an_owner_fetches_before_it_drops_a_share(variant: u64) -> bool {
    let mut lists = acknowledged(variant);
    lists.pass_without(12_000, &[E], |_, (from, _)| from == E);
    lists.pass_without(1_500, &[], |_, _| false);
    lists.read(E, 1, Consistency::One);
    lists.is_serial()
}

/// All owners of the first key restart in turn, while those of the second still wait for the Commit.
fn a_roll_keeps_a_stored_share(variant: u64) -> bool {
    let mut lists = acknowledged(variant);
    lists.reach(BOTH, &[A, B]);
    let partition = KeyHash::of(&lists.keys[0]).partition();
    for node in [BOTH, A, B] {
        lists.crash(node);
        while !lists.race.nodes[node].holds(partition) {
            lists.pass_without(20, &[], |_, (from, to)| from >= D || to >= D);
            lists.race.carry_bulk();
        }
    }
    (D..NODES).for_each(|node| lists.lose(node, &[A, B, BOTH]));
    lists.pass_without(2_000, &[], |_, (from, _)| from < D);
    lists.is_serial()
}

type Plot = fn(u64) -> bool;

/// Each with the faults that it finds.
const PLOTS: [(Plot, &[Mutation]); 16] = [
    (
        a_batch_that_reached_one_key_is_dropped,
        &[Mutation::StoreAtOnce, Mutation::CommitWithoutPoll],
    ),
    (
        an_acknowledged_batch_outlives_its_coordinator,
        &[Mutation::SilenceIsNo, Mutation::CopierSaysNo],
    ),
    (
        a_batch_that_one_key_has_stored_is_completed,
        &[Mutation::ForgetAtCommit],
    ),
    (
        shares_stay_while_a_commit_is_missing,
        &[Mutation::ForgetEarly],
    ),
    (
        a_batch_from_a_slow_clock_is_not_lost,
        &[Mutation::StageBelowItem],
    ),
    (
        a_batch_does_not_pass_a_promise,
        &[Mutation::StagePastPromise],
    ),
    (a_quorum_is_too_few_for_a_reply, &[Mutation::BatchAtQuorum]),
    (
        a_deletion_counts_what_all_owners_have,
        &[Mutation::CountDisputed],
    ),
    (
        no_record_ends_the_holds_of_a_batch,
        &[Mutation::RecordEndsBatch],
    ),
    (
        a_share_that_was_lacking_is_not_staged,
        &[Mutation::PollWithoutFence],
    ),
    (two_polls_agree, &[Mutation::DecideWithoutVerdict]),
    (a_polled_share_is_not_withdrawn, &[Mutation::WithdrawPolled]),
    (a_batch_is_not_made_twice, &[Mutation::RetryAtOnce]),
    (
        an_owner_without_its_share_serves_no_old_value,
        &[Mutation::CommitPastOwner],
    ),
    (
        an_owner_fetches_before_it_drops_a_share,
        &[Mutation::AbortWithoutFetch],
    ),
    (a_roll_keeps_a_stored_share, &[Mutation::CopyPastShares]),
];

#[test]
fn batches_survive_the_worst_orders() {
    let failed = PLOTS.iter().filter(|(plot, _)| !(0..VARIANTS).all(plot));
    assert_eq!(Vec::from_iter(failed.map(|it| it.1[0])), []);
}

#[test]
fn each_plot_finds_its_fault() {
    let faults = PLOTS
        .iter()
        .flat_map(|(plot, faults)| faults.iter().map(move |it| (plot, *it)));
    let missed = Vec::from_iter(faults.filter_map(|(plot, fault)| {
        plant(Some(fault));
        (0..VARIANTS).all(plot).then_some(fault)
    }));
    plant(None);
    assert_eq!(missed, []);
}
