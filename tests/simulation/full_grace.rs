//! Six pods in three zones wait for absent ones, whose keys they have no room for.
//!
//! An absence outlasts the fence, tombstones, marks and the age limit of snapshots.

use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;
use hypercache_data::hash::{KeyHash, PartitionId};

use crate::full::{self, Operate};
use crate::history::{Broken, Done, Kind};
use crate::scenarios::{isolate, put, run};
use crate::world::{HEARTBEAT_MS, TRANSFER_RATE, What, World, WorldSettings};
use crate::{Driver, GRACE_MS, quiet, seeds, serves, settle};

const SEEDS: u64 = 20;
const PODS: usize = 6;
const ZONE: [usize; 2] = [2, 5];
const FULL_GRACE_MS: u64 = 20 * GRACE_MS;

/// The pods are about two thirds full.
const SETTINGS: WorldSettings = WorldSettings {
    nodes: PODS,
    spares: 3,
    dead_grace_ms: GRACE_MS,
    remember_ms: 2 * GRACE_MS,
    sync_interval_ms: GRACE_MS,
    keys: 400,
    items_max: 150,
    zones: 3,
    ..full::SETTINGS
};

const TWO_COPIES: WorldSettings = WorldSettings {
    replication: 2,
    items_max: 85,
    ..SETTINGS
};

fn started(seed: u64, settings: WorldSettings) -> Result<World, Broken> {
    let mut world = World::new(settings, Rng::new(seed));
    (world.are_pods, world.keeps_items) = (true, true);
    world.full_grace_ms = FULL_GRACE_MS;
    for pod in 0..settings.nodes {
        world.nodes[pod].clocks.set_right();
        world.restart_empty(pod);
    }
    settle(&mut world, 20_000)?;
    Ok(world)
}

fn filled(seed: u64, settings: WorldSettings) -> Result<World, Broken> {
    let mut world = started(seed, settings)?;
    serves(&mut world)?;
    Ok(world)
}

fn ensure(holds: bool, otherwise: &str) -> Result<(), Broken> {
    holds.then_some(()).ok_or_else(|| otherwise.to_owned())
}

fn awaits(world: &World, count: usize) -> Result<(), Broken> {
    let awaited = &world.nodes[0].membership.awaited().members;
    ensure(awaited.len() == count, &format!("{awaited:?} are awaited"))
}

#[derive(Clone, Copy, Debug)]
enum Outage {
    Crash,
    Stop,
    Partition,
    Pause,
}

impl Outage {
    const ALL: [Self; 4] = [Self::Crash, Self::Stop, Self::Partition, Self::Pause];

    fn begin(self, world: &mut World, pods: &[usize]) {
        for &pod in pods {
            match self {
                Self::Crash => world.kill(pod),
                Self::Stop => world.drain(pod),
                Self::Partition => isolate(world, pods),
                Self::Pause => world.pause(pod),
            }
        }
    }

    fn end(self, world: &mut World, pod: usize) {
        match self {
            Self::Crash => world.restart_empty(pod),
            Self::Stop => world.restart(pod),
            Self::Partition => world.cut.clear(),
            Self::Pause => world.resume(pod),
        }
    }
}

/// The pods of the zone return one after the other.
fn zone_is_absent(seed: u64, settings: WorldSettings, outage: Outage) -> Result<(), Broken> {
    let mut world = filled(seed, settings)?;
    let owners = |world: &World| Vec::from_iter((0..SETTINGS.keys).map(|key| world.owners(key)));
    let before = owners(&world);
    outage.begin(&mut world, &ZONE);
    run(&mut world, 2 * GRACE_MS);
    awaits(&world, ZONE.len())?;
    world.network.delay_ms_max = 40;
    for pod in ZONE {
        outage.end(&mut world, pod);
        run(&mut world, GRACE_MS / 2);
    }
    settle(&mut world, 20_000)?;
    let mut counters = world.nodes.iter().map(|it| it.membership.counters());
    ensure(
        counters.all(|it| it.nodes_removed == 0),
        "a pod was removed",
    )?;
    ensure(owners(&world) == before, "owners have changed")?;
    let is_whole = |key| {
        world
            .owners(key)
            .iter()
            .all(|&it| world.value(it, key).is_some())
    };
    ensure((0..SETTINGS.keys).all(is_whole), "keys are lost")
}

#[test]
#[ignore = "slow"]
fn an_absent_zone_costs_no_key() {
    for seed in seeds(5) {
        for outage in Outage::ALL {
            assert_eq!(
                zone_is_absent(seed, SETTINGS, outage),
                Ok(()),
                "seed {seed}: {outage:?}"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn with_two_copies_the_pods_of_a_zone_may_return_in_turn() {
    for seed in seeds(3) {
        assert_eq!(
            zone_is_absent(seed, TWO_COPIES, Outage::Crash),
            Ok(()),
            "seed {seed}"
        );
    }
}

/// Whether a write and a read at ALL succeed.
fn serves_at_all(world: &mut World) -> [bool; 2] {
    [put("v"), Kind::Get].map(|kind| {
        let number = world.request(0, 0, kind, Consistency::All);
        run(world, 2 * HEARTBEAT_MS);
        matches!(
            world.requests[number].result,
            Some(Done::Written(_) | Done::Found(..))
        )
    })
}

#[test]
fn requests_at_all_resume_after_the_grace_period_where_every_pod_has_every_key() {
    for seed in seeds(3) {
        for (outage, nodes) in Outage::ALL.into_iter().flat_map(|it| [(it, 3), (it, 5)]) {
            let settings = WorldSettings {
                nodes,
                replication: nodes,
                ..SETTINGS
            };
            let mut world = started(seed, settings).unwrap();
            let case = format!("seed {seed}: {outage:?} among {nodes}");
            outage.begin(&mut world, &[2]);
            run(&mut world, GRACE_MS / 2);
            assert_eq!(serves_at_all(&mut world), [false; 2], "{case}");
            run(&mut world, 2 * GRACE_MS);
            assert_eq!(awaits(&world, usize::from(nodes == 3)), Ok(()), "{case}");
            assert_eq!(serves_at_all(&mut world), [true; 2], "{case}");
            outage.end(&mut world, 2);
            settle(&mut world, 20_000).unwrap();
            assert!(world.value(2, 0).is_some(), "{case}");
            world.kill(1);
            assert_eq!(serves_at_all(&mut world), [false; 2], "{case}");
        }
    }
}

/// The wait would last until the newcomer has its keys, and all that time requests at ALL would need the lost pod.
#[test]
fn a_newcomer_ends_the_wait_at_once_where_every_pod_has_every_key() {
    for seed in seeds(10) {
        let settings = WorldSettings {
            nodes: 3,
            ..SETTINGS
        };
        let mut world = started(seed, settings).unwrap();
        world.kill(2);
        run(&mut world, 2 * GRACE_MS);
        assert_eq!(awaits(&world, 1), Ok(()), "seed {seed}");
        world.restart_empty(5);
        for _ in 0..3 * GRACE_MS / 10 {
            run(&mut world, 10);
            assert!(world.nodes[0].view.roster().count() <= 3, "seed {seed}");
        }
        assert_eq!(awaits(&world, 0), Ok(()), "seed {seed}");
        assert_eq!(serves_at_all(&mut world), [true; 2], "seed {seed}");
    }
}

/// The pod never stands still and keeps its majority, so only its peers know that hints have expired.
#[test]
fn lost_hints_keep_an_owner_behind_until_it_has_synced() {
    let mut world = filled(0, SETTINGS).unwrap();
    let key = (0..SETTINGS.keys)
        .find(|&it| world.owners(it).contains(&5))
        .unwrap();
    world.cannot_repair = Vec::from_iter(0..PODS);
    world.cut.insert((2, 5));
    world.request(2, key, Kind::Delete, Consistency::Quorum);
    run(&mut world, 3 * SETTINGS.hint_ttl_ms);
    world.cut.clear();
    run(&mut world, 15_000);
    let core = world.core_of(5, key).index();
    assert!(world.value(5, key).is_some() && world.nodes[5].cores[core].is_behind());
    world.cannot_repair.clear();
    run(&mut world, 5_000);
    assert!(world.value(5, key).is_none() && !world.nodes[5].cores[core].is_behind());
}

/// A pod that has missed a delete beside a broken link never gets the hint, because the writer stops.
fn writer_stops_beside_a_broken_link(seed: u64) -> Result<(), Broken> {
    let mut world = filled(seed, SETTINGS)?;
    let key = (0..SETTINGS.keys)
        .find(|&it| world.owners(it).contains(&5))
        .unwrap();
    world.cannot_repair = Vec::from_iter(0..PODS);
    world.cut.extend([(2, 5), (5, 2)]);
    world.request(2, key, Kind::Delete, Consistency::Quorum);
    world.drain(2);
    run(&mut world, 15_000);
    let core = world.core_of(5, key).index();
    let is_behind = |world: &World| world.nodes[5].cores[core].is_behind();
    assert!(!world.nodes[2].up && world.value(5, key).is_some());
    ensure(is_behind(&world), "the pod serves the deleted value")?;
    world.cannot_repair.clear();
    run(&mut world, 5_000);
    ensure(
        world.value(5, key).is_none() && !is_behind(&world),
        "the pod does not catch up",
    )
}

#[cfg(feature = "mutations")]
#[test]
fn an_owner_that_serves_without_catching_up_is_found() {
    let fault = hypercache_data::mutation::Mutation::ServeWithoutCatchingUp;
    assert!(crate::planted::is_found(
        fault,
        5,
        writer_stops_beside_a_broken_link
    ));
}

/// A value is superseded by `write`, or else invalidated. Before the pod returns with it, the others have
/// evicted the new value or retired the mark, or the tombstone is overdue.
fn late_return(seed: u64, outage: Outage, write: Option<Kind>) -> Result<(), Broken> {
    let mut world = started(seed, SETTINGS)?;
    world.fill_percent_min = 100;
    let key = (0..SETTINGS.keys)
        .find(|&it| world.owners(it).contains(&5))
        .unwrap();
    world.request(0, key, put("tagged"), Consistency::All);
    run(&mut world, HEARTBEAT_MS);
    outage.begin(&mut world, &[5]);
    run(&mut world, GRACE_MS);
    if let Some(write) = write {
        world.request(0, key, write, Consistency::Quorum);
    } else {
        world.clear(0, What::Tagged);
    }
    run(&mut world, 2 * SETTINGS.remember_ms);
    (0..5).for_each(|pod| world.evict(pod, 1));
    awaits(&world, 1)?;
    assert!(world.nodes[0].view.marks().is_empty() && world.value(5, key).is_some());
    assert!((0..5).all(|pod| world.value(pod, key).is_none()));
    outage.end(&mut world, 5);
    settle(&mut world, 20_000)?;
    run(&mut world, SETTINGS.sync_interval_ms);
    ensure(
        world.up().all(|it| world.value(it, key).is_none()),
        "the value is back",
    )
}

#[test]
#[ignore = "slow"]
fn a_late_pod_brings_back_nothing() {
    for outage in [Outage::Stop, Outage::Partition] {
        for write in [None, Some(Kind::Delete), Some(put("new"))] {
            assert_eq!(
                late_return(0, outage, write.clone()),
                Ok(()),
                "{outage:?} {write:?}"
            );
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum End {
    /// In the zone of the absent pod.
    Newcomer,
    Request,
    Drain,
    Partition,
    Crash,
    PodWithoutGrace,
    Room,
    Time,
}

impl End {
    /// The first four lose no further data.
    const ALL: [Self; 8] = [
        Self::Newcomer,
        Self::Request,
        Self::Drain,
        Self::Partition,
        Self::Crash,
        Self::PodWithoutGrace,
        Self::Room,
        Self::Time,
    ];

    fn happen(self, world: &mut World) {
        match self {
            Self::Newcomer => world.restart_empty(PODS + 2),
            Self::Request => world.drive(0, |_, members, now, rng| {
                members.recover(now, rng, &["node-5"]).unwrap()
            }),
            Self::Drain => world.drain(4),
            Self::Partition => isolate(world, &[4, 5]),
            Self::Crash => world.kill(4),
            Self::PodWithoutGrace => {
                world.full_grace_ms = 0;
                world.restart_empty(2);
            }
            Self::Room => (0..SETTINGS.keys).for_each(|key| {
                world.request(0, key, Kind::Delete, Consistency::Quorum);
            }),
            Self::Time => run(world, FULL_GRACE_MS - 2 * GRACE_MS),
        }
    }
}

fn wait_ends(seed: u64, settings: WorldSettings, end: End) -> Result<(), Broken> {
    let mut world = filled(seed, settings)?;
    world.kill(5);
    run(&mut world, 2 * GRACE_MS);
    awaits(&world, 1)?;
    end.happen(&mut world);
    for _ in 0..3 * GRACE_MS / HEARTBEAT_MS {
        run(&mut world, HEARTBEAT_MS);
        if world.nodes[0].view.roster().all(|id| id != "node-5") {
            return Ok(());
        }
    }
    Err("the wait goes on".into())
}

#[test]
#[ignore = "slow"]
fn the_wait_ends_for_each_of_its_reasons() {
    for seed in seeds(2) {
        for end in End::ALL {
            assert_eq!(
                wait_ends(seed, SETTINGS, end),
                Ok(()),
                "seed {seed}: {end:?}"
            );
        }
        for end in [End::Crash, End::Drain] {
            assert_eq!(
                wait_ends(seed, TWO_COPIES, end),
                Ok(()),
                "seed {seed}: {end:?} with two copies"
            );
        }
    }
}

/// A pod crashes and is back at once. It looks empty while it copies.
fn restart_in_a_wait(seed: u64, pod: usize) -> Result<(), Broken> {
    let mut world = filled(seed, SETTINGS)?;
    world.kill(5);
    run(&mut world, 2 * GRACE_MS);
    world.network.delay_ms_max = 40;
    world.restart_empty(pod);
    settle(&mut world, 20_000)?;
    awaits(&world, 1)?;
    serves(&mut world)
}

#[test]
#[ignore = "slow"]
fn the_wait_outlasts_a_quick_restart_in_any_zone() {
    for pod in [2, 4] {
        assert_eq!(restart_in_a_wait(0, pod), Ok(()), "pod {pod}");
    }
}

/// Three pods take over all keys, and have room for half of them. Reads make their orders of eviction differ.
fn half_of_the_pods_remain(seed: u64) -> Result<(), Broken> {
    let settings = WorldSettings {
        keys: 2_000,
        items_max: 600,
        ..SETTINGS
    };
    TRANSFER_RATE.set(20_000);
    let world = filled(seed, settings);
    TRANSFER_RATE.set(0);
    let mut world = world?;
    serves(&mut world)?;
    ZONE.into_iter().for_each(|pod| world.kill(pod));
    run(&mut world, 2 * GRACE_MS);
    awaits(&world, ZONE.len())?;
    world.kill(4);
    settle(&mut world, 10 * GRACE_MS)?;
    run(&mut world, 2 * GRACE_MS);
    let cores = world.up().flat_map(|pod| &world.nodes[pod].cores);
    let items = Vec::from_iter(cores.map(|core| core.local().shard().len()));
    let are_full = items.iter().all(|it| it * 100 >= settings.items_max * 95);
    ensure(are_full, &format!("the cores hold {items:?} items"))
}

#[test]
fn pods_that_take_over_evict_only_what_does_not_fit() {
    for seed in seeds(3) {
        assert_eq!(half_of_the_pods_remain(seed), Ok(()), "seed {seed}");
    }
}

/// The pods have room for four fifths of the keys.
const OVERFULL: WorldSettings = WorldSettings {
    keys: 2_500,
    items_max: 500,
    spares: 6,
    ..SETTINGS
};

/// The procedures of `tests/deploy/runbooks` that cost a full cache keys.
#[derive(Clone, Copy, Debug)]
enum Procedure {
    DeathBesideAwaitedZone,
    ReplaceMajority,
    ReplaceZoneElsewhere,
    LowerLimit,
    AddZones,
}

impl Procedure {
    fn first_settings(self) -> WorldSettings {
        match self {
            Self::AddZones => WorldSettings {
                zones: 0,
                ..OVERFULL
            },
            _ => OVERFULL,
        }
    }

    fn follow(self, world: &mut World) -> Result<(), Broken> {
        match self {
            Self::DeathBesideAwaitedZone => {
                Outage::Crash.begin(world, &ZONE);
                run(world, 2 * GRACE_MS);
                awaits(world, ZONE.len())?;
                world.kill(4);
            }
            Self::ReplaceMajority => {
                Outage::Crash.begin(world, &[2, 4, 5]);
                run(world, 2 * GRACE_MS);
                let lost = ["node-2", "node-4", "node-5"];
                world.drive(0, |_, members, now, rng| {
                    members.recover(now, rng, &lost).unwrap()
                });
                run(world, GRACE_MS);
                for pod in [7, 8, 11] {
                    world.restart_empty(pod);
                }
            }
            Self::ReplaceZoneElsewhere => {
                Outage::Crash.begin(world, &ZONE);
                run(world, GRACE_MS / 2);
                for pod in [6, 7] {
                    world.restart_empty(pod);
                }
            }
            Self::LowerLimit => {
                let smaller = WorldSettings {
                    items_max: OVERFULL.items_max * 4 / 5,
                    ..OVERFULL
                };
                roll(world, smaller)?;
            }
            Self::AddZones => roll(world, OVERFULL)?,
        }
        Ok(())
    }
}

fn roll(world: &mut World, settings: WorldSettings) -> Result<(), Broken> {
    world.reconfigure(settings);
    for pod in (0..PODS).rev() {
        world.drain(pod);
        run(world, GRACE_MS / 2);
        world.restart_empty(pod);
        settle(world, 20_000)?;
    }
    Ok(())
}

/// How many keys are on all their owners, once no partition moves any more.
fn whole_keys(world: &mut World) -> Result<usize, Broken> {
    let mut epoch = None;
    while epoch.replace(world.nodes[0].view.epoch()) != Some(world.nodes[0].view.epoch()) {
        settle(world, 10 * GRACE_MS)?;
        run(world, 2 * GRACE_MS);
    }
    let has = |pod: usize, key| world.nodes[pod].up && world.value(pod, key).is_some();
    let is_whole = |&key: &usize| world.owners(key).into_iter().all(|pod| has(pod, key));
    Ok((0..world.keys.len()).filter(is_whole).count())
}

fn percent_kept(seed: u64, procedure: Procedure) -> Result<usize, Broken> {
    let mut world = started(seed, procedure.first_settings())?;
    for key in 0..OVERFULL.keys {
        world.request(key % PODS, key, put("v"), Consistency::Quorum);
        run(&mut world, 1);
    }
    let before = whole_keys(&mut world)?;
    procedure.follow(&mut world)?;
    Ok(100 * whole_keys(&mut world)? / before)
}

#[test]
#[ignore = "slow"]
fn procedures_keep_the_keys_that_fit() {
    let percents_min = [
        (Procedure::DeathBesideAwaitedZone, 45),
        (Procedure::ReplaceMajority, 45),
        (Procedure::ReplaceZoneElsewhere, 95),
        (Procedure::LowerLimit, 73),
        (Procedure::AddZones, 78),
    ];
    for seed in seeds(10) {
        for (procedure, percent_min) in percents_min {
            let percent = percent_kept(seed, procedure).unwrap();
            assert!(
                percent >= percent_min,
                "seed {seed}: {procedure:?} keeps {percent} %"
            );
        }
    }
}

/// A new pod has no room for its copies, and dies before it owns them.
fn small_pod_dies_while_it_joins(seed: u64) -> Result<(), Broken> {
    const EVICTED: usize = 50;
    TRANSFER_RATE.set(2_000);
    let world = filled(seed, SETTINGS).map(|mut world| {
        world.restart_empty(PODS);
        world
    });
    TRANSFER_RATE.set(0);
    let mut world = world?;
    let deadline = world.now + 20_000;
    while world.evicted() < EVICTED as u64 {
        ensure(world.now < deadline, "the pod gets no copies")?;
        run(&mut world, 10);
        world.evict(PODS, 1);
    }
    run(&mut world, 100);
    ensure(world.nodes[PODS].view.stage().reads_old(), "it has joined")?;
    world.kill(PODS);
    settle(&mut world, 10 * GRACE_MS)?;
    run(&mut world, 2 * GRACE_MS);
    let is_lost = |&key: &usize| world.up().all(|pod| world.value(pod, key).is_none());
    let lost = (0..SETTINGS.keys).filter(is_lost).count();
    ensure(lost * 4 < EVICTED, &format!("{lost} keys are lost"))
}

#[test]
fn owners_keep_most_of_what_a_dead_newcomer_has_evicted() {
    for seed in seeds(3) {
        assert_eq!(small_pod_dies_while_it_joins(seed), Ok(()), "seed {seed}");
    }
}

/// Two pods that were removed during a partition are a quorum of their old roster.
fn removed_pods_return(seed: u64) -> Result<(), Broken> {
    let mut world = started(seed, SETTINGS)?;
    let epoch = world.nodes[0].view.epoch();
    isolate(&mut world, &[4, 5]);
    run(&mut world, 3 * GRACE_MS);
    assert!(world.nodes[0].view.epoch() > epoch);
    world.network.delay_ms_max = 40;
    world.cut.clear();
    for _ in 0..GRACE_MS {
        run(&mut world, 1);
        let mut views = world.nodes[4..PODS].iter().map(|pod| &pod.view);
        ensure(
            views.all(|view| view.fenced() || view.epoch() > epoch),
            "a pod serves under its old roster",
        )?;
    }
    settle(&mut world, 20_000)?;
    ensure(
        world.up().all(|pod| !world.nodes[pod].view.fenced()),
        "a pod stays fenced",
    )
}

#[test]
#[ignore = "slow"]
fn a_fence_stays_until_the_new_roster_is_known() {
    for seed in seeds(10) {
        assert_eq!(removed_pods_return(seed), Ok(()), "seed {seed}");
    }
}

/// Clients use all pods while one is absent. It returns during the wait, or at any time after its end.
fn drive(seed: u64, operate: Operate) -> Result<World, Broken> {
    let settings = WorldSettings {
        keys: full::SETTINGS.keys,
        ..SETTINGS
    };
    let mut world = started(seed, settings)?;
    world.fill_percent_min = 100;
    // The keys share one partition, and so its floor. Both pods that fail own it.
    let names = (0..).map(|number| format!("key-{number}").into_bytes());
    let partition = |key: &Vec<u8>| KeyHash::of(key).partition();
    let view = &world.nodes[0].view;
    let is_shared =
        |it: &PartitionId| view.owner_ids(*it).filter(|id| *id >= "node-4").count() == 2;
    let shared = PartitionId::all().find(is_shared).unwrap();
    world.keys = names
        .filter(|it| partition(it) == shared)
        .take(settings.keys)
        .collect();
    let mut driver = Driver {
        rng: Rng::new(!seed),
        settings,
        expires: false,
        changes: false,
        clears: false,
        values: 0,
        deadline: 0,
    };
    let mut work = |world: &mut World, ms: u64| {
        for _ in 0..ms / 20 {
            operate(&mut driver, world);
            run(world, 20);
        }
    };
    work(&mut world, GRACE_MS / 2);
    let outage = Outage::ALL[seed as usize % 4];
    outage.begin(&mut world, &[5]);
    work(&mut world, 3 * GRACE_MS);
    awaits(&world, 1)?;
    if let Some(end) = End::ALL[..4].get(seed as usize % 5) {
        end.happen(&mut world);
        let ms = world.rng.below(3 * GRACE_MS as usize);
        work(&mut world, ms as u64);
    }
    world.cut.clear();
    outage.end(&mut world, 5);
    // Further writes would hide a value that has come back.
    if seed.is_multiple_of(3) {
        work(&mut world, GRACE_MS);
    }
    settle(&mut world, 60_000)?;
    quiet(&mut world)?;
    Ok(world)
}

#[test]
#[ignore = "slow"]
fn no_deleted_value_returns() {
    for seed in seeds(SEEDS) {
        assert_eq!(full::under_pressure(seed, drive), Ok(()), "seed {seed}");
        assert_eq!(full::without_pressure(seed, drive), Ok(()), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn no_lock_is_granted_twice() {
    for seed in seeds(SEEDS) {
        assert_eq!(full::locks(seed, drive), Ok(()), "seed {seed}");
    }
}

#[cfg(feature = "mutations")]
#[test]
fn faults_of_the_wait_are_found() {
    use hypercache_data::mutation::Mutation;

    type Check = fn(u64) -> Result<(), Broken>;
    let mut missed: Vec<(Mutation, Check)> = vec![
        (Mutation::RoomWhileCopying, |seed| {
            restart_in_a_wait(seed, 2)
        }),
        (Mutation::RemoveOnReturn, |seed| {
            zone_is_absent(seed, SETTINGS, Outage::Partition)
        }),
        (Mutation::AwaitDespiteLoss, |seed| {
            wait_ends(seed, SETTINGS, End::Crash)
        }),
        (
            Mutation::TrustEndOfRelays,
            writer_stops_beside_a_broken_link,
        ),
        (Mutation::EvictCopiesSilently, half_of_the_pods_remain),
        (Mutation::JoinTakesOver, small_pod_dies_while_it_joins),
        (Mutation::UnfenceOnPing, removed_pods_return),
        (Mutation::IgnoreFence, removed_pods_return),
        (Mutation::SyncIgnoresFloor, |seed| {
            late_return(seed, Outage::Partition, Some(put("new")))
        }),
        (Mutation::KeepOutdated, |seed| {
            late_return(seed, Outage::Stop, None)
        }),
    ];
    missed.retain(|&(mutation, check)| !crate::planted::is_found(mutation, 10, check));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
