//! One, two, three and five copies, and changes between them, under partitions, pauses and crashes.

mod sealing;

use hypercache_data::cluster::membership::PartnersWish;
use hypercache_data::cluster::membership::Stage;
use hypercache_data::cluster::placement::Partners;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use crate::full::undo_renewals;
use crate::history::{self, Broken, Done, Kind, Request};
use crate::register::{Ask, Came};
use crate::world::{HEARTBEAT_MS, MANY_TOMBSTONES, NEVER_MS, Network, World, WorldSettings};
use crate::{Driver, agreement, registers, seeds, serves, setting, settle};

const SETTINGS: WorldSettings = WorldSettings {
    nodes: 3,
    spares: 0,
    dead_grace_ms: NEVER_MS,
    replication: 2,
    sync_interval_ms: 500,
    hint_ttl_ms: 3_600_000,
    keys: 12,
    items_max: 0,
    tombstones_max: MANY_TOMBSTONES,
    remember_ms: NEVER_MS,
    zones: 0,
};

struct Trial {
    world: World,
    driver: Driver,
}

impl Trial {
    fn new(seed: u64, settings: WorldSettings, changes: bool) -> Result<Self, Broken> {
        let mut world = World::new(settings, Rng::new(seed));
        settle(&mut world, 20_000)?;
        let driver = Driver {
            rng: Rng::new(!seed),
            settings,
            expires: false,
            changes,
            clears: false,
            values: 0,
            deadline: 0,
        };
        Ok(Self { world, driver })
    }

    fn below(&mut self, bound: usize) -> usize {
        self.driver.rng.below(bound)
    }

    fn pass(&mut self, ms: u64) {
        self.world.run_until(self.world.now + ms);
    }

    /// Has clients work for so long.
    fn work(&mut self, ms: usize) {
        for _ in 0..ms / 10 {
            self.driver.operate(&mut self.world);
            self.pass(10);
        }
    }

    fn work_until(&mut self, what: &str, is_done: impl Fn(&World) -> bool) -> Result<(), Broken> {
        for _ in 0..200 {
            self.work(100);
            if is_done(&self.world) {
                return Ok(());
            }
        }
        Err(format!("never {what}"))
    }

    fn wait_until(&mut self, what: &str, is_done: impl Fn(&World) -> bool) -> Result<(), Broken> {
        for _ in 0..20_000 {
            self.pass(1);
            if is_done(&self.world) {
                return Ok(());
            }
        }
        Err(format!("never {what}"))
    }

    fn recover(&mut self) -> Result<(), Broken> {
        self.driver.heal(&mut self.world);
        self.work_until("recovered", |it| it.converged() && it.lacking() == 0)
    }

    fn isolate(&mut self, side: &[usize]) {
        for other in (0..self.world.nodes.len()).filter(|it| !side.contains(it)) {
            let both_ways = side.iter().flat_map(|&it| [(it, other), (other, it)]);
            self.world.cut.extend(both_ways);
        }
    }

    /// Any fault that destroys no data. It may last long enough for a failover, or end in the middle of one.
    fn disturb(&mut self) {
        let nodes = self.world.nodes.len();
        let [one, other] = [(); 2].map(|()| self.below(nodes));
        match self.below(8) {
            0 | 1 => self.isolate(&[one]),
            2 => self.isolate(&[one, other]),
            3 => self.world.cut.extend((0..nodes).map(|from| (from, one))),
            4 => self
                .world
                .cut
                .extend((0..nodes).filter(|&to| to != other).map(|to| (one, to))),
            5 => self.world.pause(one),
            _ => {
                self.world.network = Network {
                    loss_percent: self.below(20),
                    duplicate_percent: self.below(30),
                    delay_ms_max: self.below(60) as u64,
                }
            }
        }
        let lasts_ms = 500 + self.below(700);
        self.work(lasts_ms);
        if self.below(3) > 0 {
            self.world.cut.clear();
            (0..nodes).for_each(|node| self.world.resume(node));
            let calm_ms = self.below(300);
            self.work(calm_ms);
        }
    }

    /// Restarts a node of a whole cluster, after a crash or a drain.
    fn replace(&mut self, node: usize, crashes: bool) -> Result<(), Broken> {
        if crashes {
            self.world.kill(node);
        } else {
            self.world.drain(node);
            self.work_until("drained", |it| !it.nodes[node].up)?;
        }
        let down_ms = self.below(1_200);
        self.work(down_ms);
        self.world.restart(node);
        Ok(())
    }

    /// Checks the history. If `may_lose`, a miss is always allowed.
    fn check(&mut self, may_lose: bool) -> Result<(), Broken> {
        self.recover()?;
        // A link that was cut stays down until its next probe, and here no quorum can spare it.
        self.pass(2_000);
        let world = &mut self.world;
        settle(world, 60_000)?;
        agreement(world)?;
        if self.driver.changes {
            return registers(world).map(drop);
        }
        // An owner that has missed a kept value can dispute it.
        undo_renewals(world);
        for key in 0..world.keys.len() {
            let is_excused = |it: &Request| may_lose && it.result == Some(Done::Missing);
            let requests = world
                .requests
                .iter()
                .filter(|it| it.key == key && !is_excused(it));
            let mut requests = Vec::from_iter(requests.cloned());
            if may_lose && self.driver.settings.replication == world.settings().replication {
                // With one copy, reads at ONE promise as much as any other.
                let reads = requests.iter_mut().filter(|it| it.kind == Kind::Get);
                reads.for_each(|it| it.consistency = Consistency::Quorum);
            }
            let history = Vec::from_iter(&requests);
            history::nothing_is_made_up(&history)?;
            history::quorum_reads(&history)?;
            let value = world.value(world.owners(key)[0], key);
            if value.is_some() || !may_lose {
                history::ends_with(&history, value.as_deref(), world.now)?;
            }
        }
        serves(world)
    }

    /// Sends one request for each key, and returns the results.
    fn ask_all(&mut self, node: usize, kind: &Kind, level: Consistency) -> Vec<Done> {
        let keys = 0..self.world.keys.len();
        let asked =
            Vec::from_iter(keys.map(|key| self.world.request(node, key, kind.clone(), level)));
        // A write waits once for the read lease of an owner that is cut off.
        self.pass(300);
        Vec::from_iter(
            asked
                .iter()
                .map(|&it| self.world.requests[it].result.clone().unwrap()),
        )
    }

    fn write_all(&mut self, node: usize, value: &str) -> usize {
        let results = self.ask_all(node, &Kind::Put(value.into()), Consistency::Quorum);
        results.iter().filter(|it| **it == Done::Failed).count()
    }

    fn count_found(&mut self, node: usize, value: &str) -> usize {
        let results = self.ask_all(node, &Kind::Get, Consistency::One);
        assert!(!results.contains(&Done::Failed));
        let is_it = |it: &&Done| matches!(it, Done::Found(found, _) if found == value.as_bytes());
        results.iter().filter(is_it).count()
    }
}

/// Starts with `from` copies, and restarts each node with `to` between faults.
fn run(seed: u64, from: usize, to: usize) -> Result<(), Broken> {
    let mut rng = Rng::new(seed);
    let settings = WorldSettings {
        nodes: [3, 3, 4, 5, 6][rng.below(5)].max(from).max(to),
        replication: from,
        zones: [0, 0, 3][rng.below(3)],
        keys: 8,
        hint_ttl_ms: [300, 3_600_000][rng.below(2)],
        ..SETTINGS
    };
    // With one copy only planned changes keep everything.
    let has_faults = from.min(to) > 1 || rng.below(4) > 0;
    let may_lose = from.min(to) == 1 && has_faults;
    let mut trial = Trial::new(seed, settings, !may_lose && rng.below(2) == 0)?;
    trial.world.keeps_items = rng.below(3) == 0;
    trial.world.set_replication(to);
    trial.world.partners = [PartnersWish::Spread, PartnersWish::Fixed][seed as usize % 2];
    let result = (0..settings.nodes).try_for_each(|node| {
        trial.replace(node, has_faults && rng.below(2) == 0)?;
        if has_faults {
            (0..rng.below(4)).for_each(|_| trial.disturb());
        }
        trial.recover()
    });
    let result = result.and_then(|()| trial.check(may_lose));
    if result.is_err() && setting("HC_SIM_SEED").is_some() {
        eprintln!("{settings:?}\n{}", trial.world.describe());
    }
    result?;
    match trial.world.owners(0).len() {
        owners if owners == to => Ok(()),
        owners => Err(format!("a key has {owners} owners")),
    }
}

fn change(seed: u64) -> Result<(), Broken> {
    let changes = [
        (2, 3),
        (3, 2),
        (3, 1),
        (1, 3),
        (1, 2),
        (2, 1),
        (3, 5),
        (5, 2),
    ];
    let (from, to) = changes[seed as usize % changes.len()];
    run(seed, from, to)
}

fn for_seeds(all: u64, run: impl Fn(u64) -> Result<(), Broken>) {
    for seed in seeds(all) {
        if let Err(broken) = run(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate copies::");
        }
    }
}

#[test]
fn two_copies_lose_nothing() {
    for_seeds(50, |seed| run(seed, 2, 2));
}

#[test]
fn one_copy_never_returns_a_superseded_value() {
    for_seeds(50, |seed| run(seed, 1, 1));
}

#[test]
fn a_change_of_the_factor_keeps_the_guarantees() {
    for_seeds(80, change);
}

fn filled(replication: usize, nodes: usize, zones: usize) -> Trial {
    let settings = WorldSettings {
        replication,
        nodes,
        zones,
        keys: 40,
        ..SETTINGS
    };
    let mut trial = Trial::new(1, settings, false).unwrap();
    assert_eq!(trial.write_all(0, "old"), 0);
    trial
}

#[test]
fn writes_work_ten_heartbeats_after_a_crash() {
    for (copies, nodes, zones, killed) in [
        (1, 3, 0, &[2][..]),
        (2, 3, 0, &[2]),
        (1, 5, 0, &[1, 2]),
        (2, 6, 3, &[2, 5]),
    ] {
        let mut trial = filled(copies, nodes, zones);
        let has_owner = |key: &usize| {
            trial
                .world
                .owners(*key)
                .iter()
                .any(|it| !killed.contains(it))
        };
        let left = (0..40).filter(has_owner).count();
        let end = trial.world.now + 10 * HEARTBEAT_MS;
        killed.iter().for_each(|&node| trial.world.kill(node));
        assert_eq!(trial.count_found(0, "old"), left);
        trial.world.run_until(end);
        assert_eq!(trial.count_found(0, "old"), left);
        assert_eq!(
            trial.write_all(0, "new"),
            0,
            "{copies} copies on {nodes} nodes"
        );
        killed.iter().for_each(|&node| trial.world.restart(node));
        settle(&mut trial.world, 20_000).unwrap();
        assert_eq!(trial.count_found(2, "new"), 40);
    }
}

#[test]
fn a_rolling_restart_with_two_copies_moves_nothing_and_fails_nothing() {
    let mut trial = filled(2, 3, 0);
    let owners = Vec::from_iter((0..40).map(|key| trial.world.owners(key)));
    for node in 0..3 {
        let first = trial.world.requests.len();
        trial.world.drain(node);
        while trial.world.nodes[node].up {
            trial.world.request(
                (node + 1) % 3,
                trial.world.now as usize % 40,
                Kind::Put(b"old".into()),
                Consistency::Quorum,
            );
            trial.pass(1);
        }
        for (key, owners) in owners.iter().enumerate() {
            assert!(trial.world.owners(key).iter().all(|it| owners.contains(it)));
        }
        trial.world.restart(node);
        for turn in 0..1_000 {
            trial.world.request(
                (node + 1) % 3,
                turn % 40,
                Kind::Put(b"old".into()),
                Consistency::Quorum,
            );
            trial.pass(1);
        }
        assert!(trial.world.converged());
        assert!(
            trial.world.requests[first..]
                .iter()
                .all(|it| it.result != Some(Done::Failed))
        );
        assert_eq!(trial.count_found(node, "old"), 40);
    }
}

/// Nodes with three copies restart in turn with two. The links to the last one go down, because a client writes meanwhile.
fn rollout_of_two_copies(seed: u64) -> Result<(), Broken> {
    let mut trial = filled(3, 3, 0);
    trial.world.set_replication(2);
    for node in 0..2 {
        trial.world.restart(node);
        settle(&mut trial.world, 20_000)?;
        trial.pass(1_000);
    }
    trial.world.rng = Rng::new(seed);
    trial.world.network.delay_ms_max = 1 + seed % 4;
    let first = trial.world.requests.len();
    trial.world.kill(2);
    for ms in 0..2_500 {
        if ms == 1_500 + seed % 100 {
            trial.world.restart(2);
        }
        let (key, kind) = (ms as usize % 40, Kind::Put(b"old".into()));
        trial.world.request(0, key, kind, Consistency::Quorum);
        trial.pass(1);
    }
    let requests = &trial.world.requests[first..];
    match requests.iter().find(|it| it.result == Some(Done::Failed)) {
        Some(failed) => Err(format!("failed: {failed}")),
        None if trial.world.owners(0).len() == 3 => Err("the factor has stayed".into()),
        None => Ok(()),
    }
}

#[test]
fn a_rollout_of_two_copies_fails_no_write() {
    for_seeds(8, rollout_of_two_copies);
}

#[test]
fn snapshots_open_whole_under_another_factor() {
    for (from, to) in [(3, 1), (1, 3), (3, 2), (2, 3)] {
        let mut trial = filled(from, 5, 0);
        trial.world.keeps_items = true;
        trial.world.set_replication(to);
        (0..5).for_each(|node| trial.world.kill(node));
        trial.pass(500);
        (0..5).for_each(|node| trial.world.restart(node));
        trial.pass(3_000);
        assert_eq!(trial.world.owners(0).len(), to);
        assert_eq!(trial.count_found(0, "old"), 40, "from {from} to {to}");
    }
}

#[test]
fn partners_change_only_on_request() {
    let mut trial = filled(3, 5, 0);
    trial.world.keeps_items = true;
    for (wish, partners) in [
        (PartnersWish::Fixed, Partners::Fixed),
        (PartnersWish::Auto, Partners::Fixed),
        (PartnersWish::Spread, Partners::Spread),
        (PartnersWish::Auto, Partners::Spread),
    ] {
        trial.world.partners = wish;
        for node in 0..5 {
            trial.world.restart(node);
            settle(&mut trial.world, 20_000).unwrap();
        }
        let has_rule = |world: &World| {
            world.nodes[..5]
                .iter()
                .all(|it| it.view.partners() == partners)
        };
        assert!(has_rule(&trial.world), "{wish:?}");
        (0..5).for_each(|node| trial.world.kill(node));
        trial.pass(500);
        (0..5).for_each(|node| trial.world.restart(node));
        trial.pass(3_000);
        assert!(has_rule(&trial.world), "{wish:?}, from snapshots");
        assert_eq!(trial.count_found(0, "old"), 40);
    }
}

#[test]
fn founders_with_different_factors_agree_on_one() {
    for (factors, agreed) in [([2, 2, 3], 2), ([1, 2, 3], 3)] {
        let mut world = World::new(SETTINGS, Rng::new(1));
        for (node, factor) in factors.into_iter().enumerate() {
            world.set_replication(factor);
            world.restart(node);
        }
        settle(&mut world, 20_000).unwrap();
        assert!(world.nodes.iter().all(|it| it.view.replication() == agreed));
    }
}

fn shrink_after_missed_write(seed: u64) -> Result<(), Broken> {
    let settings = WorldSettings {
        replication: 3,
        keys: 40,
        sync_interval_ms: NEVER_MS,
        hint_ttl_ms: 1,
        nodes: 4,
        ..SETTINGS
    };
    let mut trial = Trial::new(seed, settings, false)?;
    trial.world.set_replication(2);
    for node in 0..3 {
        trial.world.restart(node);
        settle(&mut trial.world, 20_000)?;
    }
    trial.world.cut.insert((3, 1));
    trial.write_all(3, "v");
    // Its hints are lost.
    trial.world.restart(3);
    trial.world.cut.clear();
    // The owner knows that it is behind. The change must wait until it has caught up.
    let has_shrunk = |it: &World| it.nodes[0].view.replication() == 2;
    let repairs_at = trial.world.now + 1_000;
    trial.world.cannot_repair.push(1);
    trial.wait_until("a second", |it| has_shrunk(it) || it.now >= repairs_at)?;
    trial.world.cannot_repair.clear();
    trial.wait_until("shrank", has_shrunk)?;
    let has_missed =
        |key: &usize| trial.world.owners(*key).contains(&1) && trial.world.value(1, *key).is_none();
    match (0..settings.keys).find(has_missed) {
        Some(key) => Err(format!("key {key} has one copy")),
        None => Ok(()),
    }
}

#[test]
fn the_two_owners_left_of_three_have_every_write() {
    for_seeds(10, shrink_after_missed_write);
}

fn both_owners_cut_off(seed: u64) -> Result<(), Broken> {
    let mut trial = filled(2, 5, 0);
    let owners = trial.world.owners(seed as usize % 40);
    let other = (0..5).find(|it| !owners.contains(it)).unwrap();
    trial.isolate(&owners);
    trial.pass(20 * HEARTBEAT_MS);
    if trial.world.nodes[other]
        .membership
        .situation()
        .is_failing_over()
    {
        return Err("a failover has begun that cannot end".into());
    }
    match trial
        .ask_all(other, &Kind::Get, Consistency::Quorum)
        .contains(&Done::Missing)
    {
        true => Err("a write is lost".into()),
        false => Ok(()),
    }
}

#[test]
fn two_owners_are_not_both_failed_over() {
    for_seeds(10, both_owners_cut_off);
}

fn return_during_failover(seed: u64) -> Result<(), Broken> {
    let mut trial = Trial::new(
        seed,
        WorldSettings {
            replication: 1,
            ..SETTINGS
        },
        false,
    )?;
    let ready = |world: &World| {
        (0..2).find(|&it| world.nodes[it].membership.situation().stage() == Stage::Ready)
    };
    trial.isolate(&[2]);
    trial.wait_until("failed over", |it| ready(it).is_some())?;
    trial.world.cut.clear();
    trial.isolate(&[1 - ready(&trial.world).unwrap()]);
    for _ in 0..20 {
        trial.pass(HEARTBEAT_MS);
        let view = &trial.world.nodes[2].view;
        if view.has_lease(trial.world.time_of(2)) && !view.is_away(view.me()) {
            return Err("it serves, and its stand-in may too".into());
        }
    }
    Ok(())
}

#[test]
fn a_node_that_returns_during_its_failover_gets_no_lease() {
    for_seeds(10, return_during_failover);
}

/// A node spreads that another is dead, whose grants are still fresh.
fn death_by_rumour(seed: u64) -> Result<(), Broken> {
    let mut trial = Trial::new(
        seed,
        WorldSettings {
            replication: 1,
            ..SETTINGS
        },
        false,
    )?;
    trial.pass(seed % 10 * 20);
    trial.isolate(&[2]);
    tell_death(&mut trial.world, 0, 2);
    for _ in 0..100 {
        trial.pass(10);
        let nodes = &trial.world.nodes;
        if nodes[1].view.away().any(|id| *id == *nodes[2].id)
            && nodes[2].view.has_lease(trial.world.time_of(2))
        {
            return Err("it serves beside its stand-in".into());
        }
    }
    Ok(())
}

/// Adds a death to a node's next message, and hands that to all others.
fn tell_death(world: &mut World, teller: usize, dead: usize) {
    use hypercache_data::cluster::membership::{Action, State, Update};

    world.now += HEARTBEAT_MS;
    let message = world.drive(teller, |_, members, now, rng| {
        members.tick(now, rng);
        let mut actions = std::iter::from_fn(|| members.poll_action());
        let mut message = actions
            .find_map(|action| match action {
                Action::Send { message, .. } => Some(message),
                _ => None,
            })
            .expect("a heartbeat has a ping");
        let member = members.members().nth(dead).unwrap();
        message.updates.push(Update {
            identity: member.identity.clone(),
            ip: None,
            state: State::Dead,
            incarnation: member.incarnation,
            standing: member.standing,
            places: Default::default(),
        });
        message
    });
    for node in Vec::from_iter(world.up().filter(|it| ![teller, dead].contains(it))) {
        world.drive(node, |invalidation, members, now, rng| {
            invalidation.receive(members, now, rng, &message)
        });
    }
}

#[test]
fn a_stand_in_waits_for_the_end_of_the_lease() {
    for_seeds(30, death_by_rumour);
}

/// Nodes with one copy of each key, which has been written. So many of them, the first ones, begin no failover.
fn without_failover(seed: u64, nodes: usize) -> Result<Trial, Broken> {
    let settings = WorldSettings {
        replication: 1,
        ..SETTINGS
    };
    let mut trial = Trial::new(seed, settings, false)?;
    for node in &mut trial.world.nodes[..nodes] {
        node.membership.set_one_copy_failover(false);
    }
    match trial.write_all(0, "v") {
        0 => Ok(trial),
        failed => Err(format!("{failed} writes failed")),
    }
}

fn pause_without_failover(seed: u64, nodes: usize) -> Result<(), Broken> {
    let mut trial = without_failover(seed, nodes)?;
    trial.world.pause(2);
    trial.pass(30 * HEARTBEAT_MS);
    trial.world.resume(2);
    trial.wait_until("converged", World::converged)?;
    trial.pass(2_000);
    let reads = trial.ask_all(0, &Kind::Get, Consistency::One);
    let is_lost = |read: &Done| matches!(read, Done::Missing | Done::Failed);
    match reads.iter().any(is_lost) {
        true => Err(format!("{reads:?}")),
        false => Ok(()),
    }
}

#[test]
fn without_failover_a_pause_loses_no_key() {
    for_seeds(10, |seed| pause_without_failover(seed, 3));
}

#[test]
fn without_failover_the_last_survivor_serves_its_keys() {
    for_seeds(10, |seed| {
        let mut trial = without_failover(seed, 3)?;
        let keys = 0..trial.world.keys.len();
        let own = keys
            .clone()
            .filter(|&key| trial.world.owners(key) == [0])
            .count();
        (1..3).for_each(|node| trial.world.kill(node));
        trial.pass(30 * HEARTBEAT_MS);
        let reads = trial.ask_all(0, &Kind::Get, Consistency::One);
        let hits = reads
            .iter()
            .filter(|it| !matches!(it, Done::Missing | Done::Failed));
        match (hits.count(), keys.len() - trial.write_all(0, "w")) {
            served if served == (own, own) && own > 0 => Ok(()),
            served => Err(format!("hits and writes: {served:?} of {own}")),
        }
    });
}

#[test]
fn one_node_without_failover_keeps_the_keys_of_a_paused_one() {
    for_seeds(10, |seed| pause_without_failover(seed, 1));
}

fn hint_after_restart(seed: u64) -> Result<(), Broken> {
    let mut trial = Trial::new(
        seed,
        WorldSettings {
            replication: 1,
            ..SETTINGS
        },
        false,
    )?;
    trial.world.cut.insert((2, 0));
    trial.write_all(0, "old");
    trial.write_all(1, "new");
    trial.world.restart(2);
    trial.world.cut.clear();
    trial.pass(3_000);
    match trial.count_found(1, "old") {
        0 => Ok(()),
        keys => Err(format!("{keys} superseded values have returned")),
    }
}

#[test]
fn a_hint_revives_nothing_on_an_empty_owner() {
    for_seeds(10, hint_after_restart);
}

/// A member that has reported its copies crashes, and the newcomer finishes before anyone notices.
fn crash_during_join(seed: u64) -> Result<(), Broken> {
    let settings = WorldSettings {
        replication: 1 + seed as usize % 2,
        nodes: 5,
        spares: 1,
        keys: 40,
        ..SETTINGS
    };
    let mut trial = Trial::new(seed, settings, false)?;
    trial.write_all(0, "old");
    trial.world.cut.insert((5, 3));
    trial.world.restart(5);
    trial.wait_until("copied", |it| it.nodes[2].view.companions() != 0)?;
    trial.pass(HEARTBEAT_MS);
    trial.world.kill(2);
    trial.world.cut.clear();
    trial.pass(10 * HEARTBEAT_MS);
    match trial.write_all(0, "new") {
        0 => Ok(()),
        failed => Err(format!("{failed} writes fail")),
    }
}

#[test]
fn writes_work_ten_heartbeats_after_a_crash_during_a_join() {
    for_seeds(10, crash_during_join);
}

fn drain_after_crash(seed: u64) -> Result<(), Broken> {
    let mut trial = Trial::new(
        seed,
        WorldSettings {
            nodes: 6,
            keys: 200,
            ..SETTINGS
        },
        false,
    )?;
    trial.write_all(0, "old");
    trial.world.kill(5);
    trial.pass(10 * HEARTBEAT_MS);
    trial.world.drain(4);
    trial.wait_until("drained", |it| !it.nodes[4].up)?;
    match trial.count_found(0, "old") {
        200 => Ok(()),
        found => Err(format!("{found} of 200 keys are left")),
    }
}

#[test]
fn a_drain_after_a_crash_hands_its_keys_over() {
    for_seeds(10, drain_after_crash);
}

/// A snapshot has locks that were overwritten, and have expired, while its node was away.
fn outdated_locks(seed: u64) -> Result<(), Broken> {
    let mut trial = Trial::new(
        seed,
        WorldSettings {
            replication: 1,
            ..SETTINGS
        },
        false,
    )?;
    let take_all = |trial: &mut Trial| {
        let keys = 0..SETTINGS.keys;
        let asked = Vec::from_iter(
            keys.map(|key| trial.world.attempt(0, key, Ask::Create("holder".into()))),
        );
        trial.pass(1_000);
        match asked
            .iter()
            .find(|&&it| !matches!(trial.world.attempts[it].came, Came::Done(_)))
        {
            Some(&refused) => Err(format!(
                "a free lock is refused: {}",
                trial.world.attempts[refused]
            )),
            None => Ok(()),
        }
    };
    take_all(&mut trial)?;
    let files = trial.world.files_of(2);
    trial.world.drain(2);
    trial.wait_until("drained", |it| !it.nodes[2].up)?;
    for key in 0..SETTINGS.keys {
        let done = Kind::Put(b"done".into());
        trial
            .world
            .request_expiring(0, key, done, Consistency::Quorum, Some(100));
    }
    trial.pass(1_000);
    trial.world.restart_with(2, files);
    settle(&mut trial.world, 20_000)?;
    take_all(&mut trial)
}

#[test]
fn outdated_locks_of_a_snapshot_block_no_key() {
    for_seeds(10, outdated_locks);
}

#[cfg(feature = "mutations")]
#[test]
fn faults_with_fewer_copies_are_found() {
    use hypercache_data::mutation::Mutation;

    type Check = fn(u64) -> Result<(), Broken>;
    let one: Check = |seed| run(seed, 1, 1);
    let mut missed = vec![
        (Mutation::ServeWithoutLease, one),
        (Mutation::IgnoreGrants, death_by_rumour),
        (Mutation::GrantDuringFailover, return_during_failover),
        (Mutation::GrantFromLaterEpoch, one),
        (Mutation::EmptyOwnerWithoutFloor, hint_after_restart),
        (Mutation::BothOwnersAway, both_owners_cut_off),
        (Mutation::OwnReplicationFactor, change),
        (Mutation::ChangeFactorAtOnce, rollout_of_two_copies),
        (Mutation::ShrinkWithoutSync, shrink_after_missed_write),
        (Mutation::ReadyWithoutRollCall, crash_during_join),
        (Mutation::HandoverAwaitsAway, drain_after_crash),
        (Mutation::DoubtOnlyOwner, outdated_locks),
    ];
    missed.retain(|&(mutation, check)| !crate::planted::is_found(mutation, 200, check));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
