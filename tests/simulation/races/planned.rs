//! Hot keys while pods join, leave and restart as planned. The law: unless a node crashes, stalls or is cut off,
//! every write gets a definite answer and takes effect once.

use hypercache_data::cluster::promises::{PROMISES_KEPT, TURN_MS};

use super::lists::Lists;
use super::pods::{GRACE_MS, Phase, Pods};
use super::serial::{KEYS, is_serial};
use super::{Delivery, Race, ix};
use crate::history::Broken;
use crate::seeds;

const OPERATIONS: usize = 26;
const CLIENTS: usize = 7;
/// How long an operator waits for one step.
const STEP_MS_MAX: u64 = 20_000;

#[derive(Clone, Copy, Debug)]
enum Plan {
    /// Three pods join, one after the other.
    Join,
    JoinAtOnce,
    /// Three pods restart, each once the one before is ready.
    Roll,
    /// A pod leaves, and loses its place after the grace period.
    Depart,
    /// Two pods of different zones leave at once, and so have to hand their keys over.
    HandOver,
}

const PLANS: [(Plan, usize); 8] = [
    (Plan::Join, 3),
    (Plan::Roll, 3),
    (Plan::JoinAtOnce, 3),
    (Plan::Depart, 6),
    (Plan::Roll, 6),
    (Plan::HandOver, 6),
    (Plan::JoinAtOnce, 6),
    (Plan::Join, 6),
];

struct Install {
    lists: Lists,
    pods: Pods,
    transacts: bool,
    histories: usize,
    /// The pod whose keys the clients prefer.
    changing: usize,
}

impl Install {
    fn step(&mut self) {
        let race = &mut self.lists.race;
        race.step += 1;
        match race.rng.below(1000) {
            0..2 => race.pass(3),
            2..4 => race.jump_clock(),
            4..24 => self.pods.gossip(race),
            24..34 => race.carry_bulk(),
            34..64 => {
                let pod = race.rng.below(race.nodes.len());
                self.pods.control(race, pod);
            }
            _ => race.deliver(Delivery::Arrives),
        }
        self.lists.collect();
    }

    /// Lets time pass without clients.
    fn rest(&mut self, ms: u64) {
        let race = &mut self.lists.race;
        for _ in 0..ms / 10 {
            race.pass(10);
            race.carry_bulk();
            self.pods.gossip(race);
            (0..race.nodes.len()).for_each(|pod| self.pods.control(race, pod));
            race.collect();
            for (from, to) in Vec::from_iter(race.flights.keys().copied()) {
                race.move_on(from, to, Delivery::Arrives);
            }
        }
    }

    fn choose_keys(&mut self) {
        for _ in 0..4 {
            self.histories += 1;
            self.lists.choose_keys(self.histories);
            let (view, partition) = (
                self.lists.race.nodes[self.pods.ready()[0]].view(),
                self.lists.partition(),
            );
            if view.has_learners(partition)
                || view.owners_also(partition).is_none() && view.takes(ix(self.changing), partition)
            {
                return;
            }
        }
    }

    fn history(&mut self) -> Result<(), Broken> {
        self.choose_keys();
        while self.lists.operations.len() < OPERATIONS || self.lists.is_busy() {
            let lists = &mut self.lists;
            let open = || {
                lists
                    .operations
                    .iter()
                    .filter(|it| it.ended.is_none())
                    .count()
            };
            if lists.race.rng.below(10) == 0
                && lists.operations.len() < OPERATIONS
                && open() < CLIENTS
            {
                let ready = self.pods.ready();
                let pod = ready[lists.race.rng.below(ready.len())];
                lists.begin_any_at(pod, self.transacts, true);
            }
            self.step();
            self.check_answers()?;
        }
        self.lists
            .change(self.pods.ready()[0], &[0, 1, 2], &[], Some(KEYS));
        while self.lists.is_busy() {
            self.step();
        }
        self.check_answers()?;
        let operations = &mut self.lists.operations;
        operations.iter_mut().for_each(|it| it.is_once = true);
        match is_serial(Default::default(), operations, false) {
            true => Ok(()),
            false => Err(format!("no order explains this: {operations:?}")),
        }
    }

    fn check_answers(&self) -> Result<(), Broken> {
        let mut nodes = self.lists.race.nodes.iter();
        match nodes.position(|it| it.counters().inquiries_failed > 0) {
            Some(pod) => Err(format!("an inquiry of pod {pod} has failed")),
            None if self.lists.outcomes[1] > 0 => Err("an operation has failed".into()),
            None => Ok(()),
        }
    }

    fn serve_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Broken> {
        let deadline = self.lists.race.now.0 + STEP_MS_MAX;
        while self.lists.race.now.0 < deadline {
            self.history()?;
            if is_done(self) {
                return Ok(());
            }
        }
        Err("the operation never ends".into())
    }

    fn start(&mut self, pod: usize) -> Result<(), Broken> {
        self.pods.start(&mut self.lists.race, pod);
        self.serve_until(|it| it.pods.phase(pod) == Phase::Ready)
    }

    fn stop(&mut self, pod: usize) -> Result<(), Broken> {
        self.changing = pod;
        self.pods.drain(&mut self.lists.race, pod);
        self.serve_until(|it| it.pods.phase(pod) == Phase::Stopped)
    }

    fn carry_out(&mut self, plan: Plan, pods: usize) -> Result<(), Broken> {
        match plan {
            Plan::Join => (pods..pods + 3).try_for_each(|pod| self.start(pod))?,
            Plan::JoinAtOnce => {
                (pods..pods + 3).for_each(|pod| self.pods.start(&mut self.lists.race, pod))
            }
            Plan::Roll => {
                for pod in 0..3 {
                    self.stop(pod)?;
                    self.history()?;
                    self.start(pod)?;
                }
            }
            Plan::Depart => {
                self.stop(pods - 1)?;
                self.history()?;
                self.rest(GRACE_MS * 4 / 5);
                self.serve_until(|it| it.lists.race.nodes[0].view().roster().count() < pods)?;
            }
            Plan::HandOver => {
                self.pods.drain(&mut self.lists.race, pods - 2);
                self.stop(pods - 1)?;
            }
        }
        self.serve_until(|it| it.pods.are_settled())
    }
}

fn race(seed: u64) -> Result<(), Broken> {
    let (plan, count) = PLANS[seed as usize % PLANS.len()];
    play(seed, plan, count, seed % 3 == 2)
}

fn play(seed: u64, plan: Plan, count: usize, transacts: bool) -> Result<(), Broken> {
    let spare = if matches!(plan, Plan::Join | Plan::JoinAtOnce) {
        3
    } else {
        0
    };
    let mut race = Race::of_empty_nodes(count + spare, seed, PROMISES_KEPT, TURN_MS);
    let pods = Pods::install(&mut race, count);
    let mut install = Install {
        lists: Lists::of(race),
        pods,
        transacts,
        histories: 0,
        changing: 0,
    };
    while install.pods.ready().len() < count {
        install.rest(10);
    }
    let served = install
        .serve_until(|it| it.pods.are_settled())
        .and_then(|()| match install.lists.race.nodes[0].view().epoch() {
            1 => install.carry_out(plan, count),
            epoch => Err(format!("a new cluster has passed through {epoch} rosters")),
        });
    served.map_err(|broken| format!("{plan:?} on {count} pods, transacts: {transacts}: {broken}"))
}

#[test]
#[ignore = "slow"]
fn planned_operations_keep_writes_exactly_once() {
    let broken = seeds(80).filter_map(|seed| Some((seed, race(seed).err()?)));
    let broken = broken.inspect(|(seed, broken)| println!("seed {seed}: {broken}"));
    assert_eq!(
        broken.count(),
        0,
        "replay one: HC_SIM_SEED=N ./perf/simulate planned_operations"
    );
}

/// In these seeds, the rewrite of a commit record needs a rewrite itself, after its key's queue has gone on.
#[test]
#[ignore = "slow"]
fn a_rewrite_that_inquires_holds_up_no_drain() {
    for seed in [428, 1364] {
        assert_eq!(race(seed), Ok(()), "seed {seed}");
    }
}

/// In this seed, a node rewrites a key while one of its changes has that key's turn.
#[test]
#[ignore = "slow"]
fn a_rewrite_gives_way_to_a_change_of_its_own_node() {
    assert_eq!(race(73), Ok(()));
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_planned_changes_are_found() {
    use hypercache_data::mutation::Mutation;

    let mut missed = vec![
        Mutation::InquiryKeepsView,
        Mutation::RestampInNewView,
        Mutation::AbsentOwnerMayVote,
        Mutation::BothRostersChoose,
        Mutation::LeaveAtOnce,
        Mutation::CloseAtOnce,
    ];
    missed.retain(|&fault| !crate::planted::is_found(fault, 200, race));
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[cfg(feature = "mutations")]
#[test]
fn wrong_voters_of_moving_keys_are_found() {
    use hypercache_data::mutation::Mutation;

    let mut missed = vec![Mutation::ForgetOldRoster, Mutation::LearnersVote];
    // A key can get three new owners here. About one seed in 200 shows the first fault.
    missed.retain(|&fault| {
        !crate::planted::is_found(fault, 1000, |seed| play(seed, Plan::JoinAtOnce, 3, false))
    });
    assert!(missed.is_empty(), "not found: {missed:?}");
}
