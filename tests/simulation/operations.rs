//! The law of operations: if the data fits before and after one, none is lost during it.
//!
//! Pods have a memory limit, and at most five of them are seeds. The fullest core at rest is 90 % full.

use std::collections::BTreeSet;

use hypercache_data::cluster::membership::PartnersWish;
use hypercache_data::cluster::placement::{Partners, Placed, Table};
use hypercache_data::cluster::rng::Rng;
use hypercache_data::cluster::zone::Zone;
use hypercache_data::commands::Consistency;
use hypercache_data::hash::{CoreCount, KeyHash, Placement};

use crate::history::{self, Broken};
use crate::scenarios::put;
use crate::world::{HEARTBEAT_MS, MANY_TOMBSTONES, NEVER_MS, World, WorldSettings};
use crate::{Driver, seeds, setting};

const PODS_MAX: usize = 12;
const SEEDS_MAX: usize = 5;
const KEYS: usize = 3_000;
/// The first keys are written, deleted and read all the time.
const BUSY_KEYS: usize = 6;

#[derive(Clone, Copy, Debug)]
struct Shape {
    pods: usize,
    zones: usize,
    copies: usize,
    partners: Partners,
}

#[derive(Clone, Debug)]
enum Operation {
    Add(Vec<usize>),
    Remove(Vec<usize>),
    /// A pod crashes, and stays away.
    Lose(usize),
    Restart {
        pod: usize,
        crashes: bool,
    },
    /// All pods stop, `gap_ms` apart. Those that are no seeds start `late_ms` after the others.
    FullStop {
        gap_ms: u64,
        late_ms: u64,
        saves_members: bool,
    },
}

impl Operation {
    fn draw(rng: &mut Rng, pods: &BTreeSet<usize>, seeds: usize) -> Self {
        let count = 1 + rng.below(3);
        let pod = *pods.iter().nth(rng.below(pods.len())).unwrap();
        let operation = match rng.below(6) {
            0 => Self::Add(
                (0..PODS_MAX)
                    .filter(|it| !pods.contains(it))
                    .take(count)
                    .collect(),
            ),
            1 => Self::Remove(pods.iter().copied().rev().take(count).collect()),
            2 => Self::Lose(pod),
            3 => Self::Restart {
                pod,
                crashes: rng.below(2) == 0,
            },
            _ => Self::FullStop {
                gap_ms: [0, 50, 200][rng.below(3)],
                late_ms: [0, 400, 800][rng.below(3)],
                saves_members: rng.below(3) > 0,
            },
        };
        let after = operation.pods_after(pods);
        let keeps_majorities =
            2 * after.len() > pods.len() && 2 * after.range(..seeds).count() > seeds;
        match after.len() >= 3 && keeps_majorities {
            true => operation,
            false => Self::draw(rng, pods, seeds),
        }
    }

    fn pods_after(&self, pods: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut pods = pods.clone();
        match self {
            Self::Add(added) => pods.extend(added),
            Self::Remove(removed) => pods.retain(|pod| !removed.contains(pod)),
            Self::Lose(lost) => pods.retain(|pod| pod != lost),
            Self::Restart { .. } | Self::FullStop { .. } => {}
        }
        pods
    }
}

impl Shape {
    /// How many keys the fullest core of these pods owns.
    fn most_keys(self, pods: &BTreeSet<usize>) -> usize {
        let members = Vec::from_iter(pods.iter().map(|pod| Placed {
            id: format!("node-{pod}").into(),
            zone: match self.zones {
                0 => Zone::NONE,
                zones => Zone::parse(&format!("zone-{}", pod % zones)).unwrap(),
            },
        }));
        let table = Table::with_partners(self.partners, &members, 64, self.copies);
        let mut keys = vec![[0; 2]; pods.len()];
        for key in 0..KEYS {
            let partition = KeyHash::of(format!("key-{key}").as_bytes()).partition();
            let core = partition.core(CoreCount::new(2).unwrap()).index();
            table
                .owners(partition)
                .iter()
                .for_each(|&owner| keys[usize::from(owner)][core] += 1);
        }
        keys.into_iter().flatten().max().unwrap()
    }
}

struct Pods {
    world: World,
    driver: Driver,
}

impl Pods {
    fn started(seed: u64, shape: Shape, items_max: usize) -> Result<Self, Broken> {
        let seeds = shape.pods.min(SEEDS_MAX);
        let settings = WorldSettings {
            nodes: seeds,
            spares: PODS_MAX - seeds,
            dead_grace_ms: 30 * HEARTBEAT_MS,
            replication: shape.copies,
            sync_interval_ms: 2_000,
            hint_ttl_ms: NEVER_MS,
            keys: KEYS,
            items_max,
            tombstones_max: MANY_TOMBSTONES,
            remember_ms: NEVER_MS,
            zones: shape.zones,
        };
        let mut world = World::new(settings, Rng::new(seed));
        (world.are_pods, world.keeps_items) = (true, true);
        world.partners = match shape.partners {
            Partners::Fixed => PartnersWish::Fixed,
            Partners::Spread => PartnersWish::Spread,
        };
        (0..shape.pods).for_each(|pod| world.restart_empty(pod));
        let driver = Driver {
            rng: Rng::new(!seed),
            settings: WorldSettings {
                keys: BUSY_KEYS,
                ..settings
            },
            expires: false,
            changes: false,
            clears: false,
            values: 0,
            deadline: 0,
        };
        let mut pods = Self { world, driver };
        pods.settle()?;
        Ok(pods)
    }

    fn fill(&mut self) {
        let pods = self.world.up().count();
        for key in BUSY_KEYS..KEYS {
            self.world
                .request(key % pods, key, put("value"), Consistency::All);
        }
        self.work(2 * HEARTBEAT_MS);
    }

    fn work(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.driver.operate(&mut self.world);
            self.world.run_until(self.world.now + 10);
        }
    }

    fn work_until(&mut self, what: &str, is_done: impl Fn(&World) -> bool) -> Result<(), Broken> {
        for _ in 0..1_000 {
            self.work(20);
            if is_done(&self.world) {
                return Ok(());
            }
        }
        Err(format!("the cluster never {what}"))
    }

    /// Works until the pods that are up are the roster, and have their data.
    fn settle(&mut self) -> Result<(), Broken> {
        self.work_until("settled", |world| {
            let is_whole =
                |pod: usize| world.nodes[pod].view.roster().count() == world.up().count();
            world.up().all(is_whole) && world.converged() && world.lacking() == 0
        })
    }

    fn apply(&mut self, operation: &Operation) -> Result<(), Broken> {
        match *operation {
            Operation::Add(ref pods) => pods.iter().for_each(|&pod| self.world.restart_empty(pod)),
            Operation::Remove(ref pods) => {
                pods.iter().for_each(|&pod| self.world.drain(pod));
                self.work_until("let pods go", |it| {
                    pods.iter().all(|&pod| !it.nodes[pod].up)
                })?;
            }
            Operation::Lose(pod) => self.world.kill(pod),
            Operation::Restart { pod, crashes: true } => self.world.restart_empty(pod),
            Operation::Restart {
                pod,
                crashes: false,
            } => {
                self.world.drain(pod);
                self.work_until("let a pod go", |it| !it.nodes[pod].up)?;
                self.world.restart(pod);
            }
            Operation::FullStop {
                gap_ms,
                late_ms,
                saves_members,
            } => {
                self.world.saves_members = saves_members;
                self.stop_and_start(gap_ms, late_ms)?;
            }
        }
        self.settle()
    }

    fn await_stop(&mut self) -> Result<(), Broken> {
        let deadline = self.world.now + 12 * HEARTBEAT_MS;
        self.work_until("stopped", |it| it.up().count() == 0 || it.now >= deadline)?;
        match self.world.up().count() {
            0 => Ok(()),
            left => Err(format!("{left} pods wait in a full stop")),
        }
    }

    fn stop_and_start(&mut self, gap_ms: u64, late_ms: u64) -> Result<(), Broken> {
        let pods = Vec::from_iter(self.world.up());
        for &pod in &pods {
            self.world.drain(pod);
            self.work(gap_ms);
        }
        self.await_stop()?;
        if pods
            .iter()
            .any(|&pod| self.world.nodes[pod].view.roster().count() < pods.len())
        {
            return Err("a full stop has moved data".into());
        }
        let (seeds, others) =
            pods.split_at(pods.partition_point(|&it| it < self.world.settings().nodes));
        seeds.iter().for_each(|&pod| self.world.restart(pod));
        self.work(late_ms);
        others.iter().for_each(|&pod| self.world.restart(pod));
        Ok(())
    }

    /// How many of the keys that nobody changes are missing on an owner.
    fn lost(&self) -> usize {
        let world = &self.world;
        let is_lost = |&key: &usize| {
            world
                .owners(key)
                .iter()
                .any(|&it| world.value(it, key).is_none())
        };
        (BUSY_KEYS..KEYS).filter(is_lost).count()
    }

    fn check(&self) -> Result<(), Broken> {
        if let lost @ 1.. = self.lost() {
            return Err(format!("{lost} of {KEYS} keys are lost"));
        }
        (0..BUSY_KEYS).try_for_each(|key| {
            let history = Vec::from_iter(self.world.requests.iter().filter(|it| it.key == key));
            history::nothing_is_made_up(&history)?;
            history::quorum_reads(&history)
        })
    }
}

fn run(seed: u64, shape: Shape, operations: &[Operation]) -> Result<(), Broken> {
    let mut members = BTreeSet::from_iter(0..shape.pods);
    let mut most_keys = shape.most_keys(&members);
    for operation in operations {
        members = operation.pods_after(&members);
        most_keys = most_keys.max(shape.most_keys(&members));
    }
    let mut pods = Pods::started(seed, shape, (most_keys * 10).div_ceil(9))?;
    pods.fill();
    for operation in operations {
        if let Err(broken) = pods.apply(operation).and_then(|()| pods.check()) {
            if setting("HC_SIM_SEED").is_some() {
                eprintln!("{}", pods.world.describe());
            }
            return Err(format!(
                "{broken} in {operation:?} of {operations:?} on {shape:?}"
            ));
        }
    }
    Ok(())
}

/// Those that a running cluster may have kept from an earlier release.
fn inherited_partners() -> Partners {
    match Placement::chosen() {
        Placement::Hash => Partners::Spread,
        Placement::Slots => Partners::Fixed,
    }
}

fn random_operations(seed: u64) -> Result<(), Broken> {
    let mut rng = Rng::new(seed);
    let shape = Shape {
        pods: 3 + rng.below(PODS_MAX - 2),
        zones: [0, 3][rng.below(2)],
        copies: 2 + rng.below(2),
        partners: [inherited_partners(), Partners::Spread][rng.below(2)],
    };
    let mut pods = BTreeSet::from_iter(0..shape.pods);
    let operations = [(); 3].map(|()| {
        let operation = Operation::draw(&mut rng, &pods, shape.pods.min(SEEDS_MAX));
        pods = operation.pods_after(&pods);
        operation
    });
    run(seed, shape, &operations)
}

#[test]
#[ignore = "slow"]
fn operations_lose_no_key_that_fits() {
    for seed in seeds(10) {
        if let Err(broken) = random_operations(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate operations::");
        }
    }
}

const SEVEN: Shape = Shape {
    pods: 7,
    zones: 0,
    copies: 3,
    partners: Partners::Spread,
};

#[test]
fn snapshots_without_members_open_whole() {
    let stop = Operation::FullStop {
        gap_ms: 0,
        late_ms: 400,
        saves_members: false,
    };
    run(
        0,
        Shape {
            zones: 3,
            pods: 6,
            partners: inherited_partners(),
            ..SEVEN
        },
        &[stop],
    )
    .unwrap();
}

fn stopped(shape: Shape) -> Pods {
    let mut pods = Pods::started(0, shape, 0).unwrap();
    (0..shape.pods).for_each(|pod| pods.world.kill(pod));
    // Their last messages must not reach the next processes.
    pods.world.run_until(pods.world.now + HEARTBEAT_MS);
    pods
}

#[test]
fn seeds_without_snapshots_learn_the_saved_roster() {
    let mut pods = stopped(SEVEN);
    (3..SEVEN.pods).for_each(|pod| pods.world.restart(pod));
    (0..3).for_each(|pod| pods.world.restart_empty(pod));
    pods.settle().unwrap();
    assert_eq!(
        pods.world.nodes[0].view.epoch(),
        1,
        "it was founded with all members"
    );
}

#[test]
fn a_minority_of_the_saved_roster_starts_in_the_end() {
    let mut pods = stopped(SEVEN);
    (0..3).for_each(|pod| pods.world.restart(pod));
    pods.settle().unwrap();
}

#[test]
fn a_join_timeout_that_was_set_decides_alone() {
    // Unset, founders wait 3 s for saved members, and 1 s if snapshots name none.
    for (saves_members, timeout_ms) in [(true, 500), (false, 2_000)] {
        let mut pods = stopped(SEVEN);
        pods.world.saves_members = saves_members;
        pods.world.join_timeout_ms = Some(timeout_ms);
        (0..6).for_each(|pod| pods.world.restart(pod));
        pods.work(timeout_ms - HEARTBEAT_MS);
        assert!(!pods.world.nodes[0].view.joined());
        pods.work(5 * HEARTBEAT_MS);
        assert!(pods.world.nodes[0].view.joined());
    }
}

fn slow_full_stop(seed: u64) -> Result<(), Broken> {
    // The last pods start after the join timeout.
    let stop = Operation::FullStop {
        gap_ms: 200,
        late_ms: 1_500,
        saves_members: true,
    };
    run(seed, SEVEN, &[stop])
}

/// The last two pods are a quorum of some keys, whose writes would fail.
fn seeds_wait_for_the_rest() -> Result<(), Broken> {
    let mut pods = stopped(SEVEN);
    (0..SEEDS_MAX).for_each(|pod| pods.world.restart(pod));
    pods.work(1_500);
    match pods.world.nodes[0].view.joined() {
        true => Err("the seeds serve without the rest".into()),
        false => Ok(()),
    }
}

#[test]
fn founders_wait_for_the_saved_roster() {
    seeds_wait_for_the_rest().unwrap();
    slow_full_stop(0).unwrap();
}

#[test]
fn a_full_stop_waits_for_no_dead_pod() {
    let mut pods = Pods::started(0, SEVEN, 0).unwrap();
    pods.world.kill(0);
    (1..SEVEN.pods).for_each(|pod| pods.world.drain(pod));
    pods.await_stop().unwrap();
}

#[test]
fn a_full_stop_offers_no_retired_partitions() {
    let mut pods = Pods::started(0, SEVEN, 0).unwrap();
    pods.fill();
    pods.world.cannot_repair = vec![0];
    pods.world.restart_empty(7);
    // It does not settle if a further wave waits for those partitions.
    let has_retired = |world: &World| {
        world.nodes[0]
            .cores
            .iter()
            .any(|it| !it.retired().is_empty())
    };
    pods.work_until("retired partitions", has_retired).unwrap();
    (0..8).for_each(|pod| pods.world.drain(pod));
    pods.await_stop().unwrap();
}

fn loss_in_zones(seed: u64) -> Result<(), Broken> {
    let shape = Shape {
        pods: 9,
        zones: 3,
        partners: inherited_partners(),
        ..SEVEN
    };
    run(seed, shape, &[Operation::Lose(1)])
}

#[test]
fn the_loss_of_a_pod_in_zones_evicts_nothing() {
    loss_in_zones(0).unwrap();
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_operations_are_found() {
    use hypercache_data::mutation::Mutation;

    type Check = fn(u64) -> Result<(), Broken>;
    let mut missed = vec![
        (Mutation::ForgetSavedRoster, slow_full_stop as Check),
        (Mutation::FoundWithoutLateMembers, |_| {
            seeds_wait_for_the_rest()
        }),
        (Mutation::HandOverInFullStop, slow_full_stop),
    ];
    if Placement::chosen() == Placement::Slots {
        missed.push((Mutation::MoveAllAtOnce, loss_in_zones));
        missed.push((Mutation::WaveBeforeDrop, loss_in_zones));
    }
    missed.retain(|&(mutation, check)| !crate::planted::is_found(mutation, 3, check));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
