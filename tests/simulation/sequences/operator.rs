//! The operator and the kubelet. They know only what they have done, and tell from that what may be lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hypercache_data::cluster::membership::ListedNode;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::Consistency;

use super::clients::{Clients, FIRST_RESTING};
use super::install::{COPIES, Install, PODS_MAX, ZONES};
use super::links::{Links, are_linked};
use super::verdict::Verdict;
use crate::GRACE_MS;
use crate::history::{Broken, Done};
use crate::scenarios::{put, run};
use crate::world::{HEARTBEAT_MS, MANY_TOMBSTONES, World, WorldSettings};

pub const FULL_GRACE_MS: u64 = 20 * GRACE_MS;
const ITEMS_PER_CORE: usize = 400;
const STEP_MS: u64 = HEARTBEAT_MS / 2;
const SHUTDOWN_MS: u64 = 24 * HEARTBEAT_MS;
/// How long an owner may take to learn that it has missed writes.
const NOTICE_MS: u64 = 6 * HEARTBEAT_MS;
/// How long a writer may take to ask relays.
const RELAY_MS: u64 = 300;
/// How long a large pod takes to repair after a freeze. That outlasts the notices of its peers.
const REPAIR_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
pub enum Operation {
    Restart(usize),
    /// The pod stops gracefully, and finds no machine.
    Evict(usize),
    /// It stops gracefully, and starts empty in another zone.
    Move(usize),
    Crash(usize),
    /// It crashes, and starts again at once.
    Reboot(usize),
    Freeze(usize),
    /// So many pods restart together, beginning with the seeds.
    RestartFirst(usize),
    RebootFirst(usize),
    /// This and the next four happen to the zone of the pod.
    LoseZone(usize),
    RebootZone(usize),
    CutZone(usize),
    /// Nothing passes between it and the next zone.
    BreakLink(usize),
    /// Nothing passes from the next zone to it.
    BreakOneWay(usize),
    /// By one pod in each zone.
    ScaleOut,
    ScaleIn,
    /// In the last zone.
    AddPod,
    /// All drain. Two thirds stop before the pause and the rest after it, and then all start.
    DrainAll,
    /// All stop, and all but this one start.
    StartLate(usize),
    /// The oldest outage ends: its pods return, or its links work again.
    Return,
    /// The request that ends a wait.
    GiveUp,
}

pub struct Operator {
    pub world: World,
    clients: Clients,
    installed: BTreeSet<usize>,
    first_size: usize,
    /// The pods of a scale-in that may still have had their votes at the next operation.
    just_removed: usize,
    /// What waits for [`Operation::Return`].
    absent: VecDeque<Outage>,
    links: Links,
    /// The pods that start next in another zone, and all that were ever told to.
    moving: BTreeSet<usize>,
    moved: BTreeSet<usize>,
    /// Since when a pod is stopping, stopped or frozen.
    out_since: BTreeMap<usize, u64>,
    /// The pods that start as soon as they have stopped.
    restarting: BTreeSet<usize>,
    /// The pods that have lost their data, and not copied it yet.
    emptied: BTreeSet<usize>,
    woken_at: u64,
    moved_at: Option<u64>,
    resting_keys: usize,
    /// Whether a second cluster was founded where no law forbids it.
    may_have_split: bool,
    pub may_lose_keys: bool,
    /// Whether most owners of some key have lacked its data at once, which no guarantee covers.
    pub may_lose_writes: bool,
    /// Whether no pod has failed so far, no drain has timed out, and two pods have always run.
    is_as_planned: bool,
}

enum Outage {
    Pods(Vec<usize>),
    Links,
}

/// Updates the file that the chart mounts.
fn list_pods(world: &mut World, installed: &BTreeSet<usize>) {
    let listed = world
        .nodes
        .iter()
        .enumerate()
        .map(|(pod, node)| ListedNode {
            id: node.id.as_str().into(),
            address: node.address.as_str().into(),
            is_optional: !installed.contains(&pod),
        });
    world.listed = listed.collect();
    for node in &mut world.nodes {
        node.membership.set_listed_nodes(world.listed.clone());
    }
}

impl Operator {
    fn update_list(&mut self) {
        if !self.world.listed.is_empty() {
            list_pods(&mut self.world, &self.installed);
        }
    }

    pub fn install(seed: u64, install: Install, full_grace_ms: u64) -> Result<Self, Broken> {
        let Install { pods, seeds, .. } = install;
        let settings = WorldSettings {
            nodes: seeds,
            spares: PODS_MAX - seeds,
            dead_grace_ms: GRACE_MS,
            sync_interval_ms: GRACE_MS,
            hint_ttl_ms: GRACE_MS / 2,
            remember_ms: 2 * GRACE_MS,
            keys: pods / ZONES * 2 * ITEMS_PER_CORE,
            items_max: ITEMS_PER_CORE,
            tombstones_max: MANY_TOMBSTONES,
            zones: ZONES,
            replication: COPIES,
        };
        let mut world = World::new(settings, Rng::new(seed));
        (world.are_pods, world.keeps_items) = (true, install.has_snapshots);
        world.pod_zones = install.zones();
        if install.has_list {
            list_pods(&mut world, &(0..pods).collect());
        }
        // As on real nodes, the bootstrap timeout is longer than the time between two syncs.
        (world.full_grace_ms, world.bootstrap_timeout_ms) = (full_grace_ms, 3 * GRACE_MS / 2);
        world.join_timeout_ms = (seed % 2 == 1).then_some(5 * HEARTBEAT_MS);
        world
            .nodes
            .iter_mut()
            .for_each(|pod| pod.clocks.set_right());
        (0..pods).for_each(|pod| world.restart_empty(pod));
        crate::settle(&mut world, 20_000)?;
        for key in (0..settings.keys).rev().filter(|&key| key >= FIRST_RESTING) {
            world.request(key % pods, key, put("value"), Consistency::All);
        }
        let mut operator = Self {
            world,
            clients: Clients::default(),
            installed: (0..pods).collect(),
            first_size: pods,
            just_removed: 0,
            absent: VecDeque::new(),
            links: Links::default(),
            moving: BTreeSet::new(),
            moved: BTreeSet::new(),
            may_have_split: false,
            out_since: BTreeMap::new(),
            restarting: BTreeSet::new(),
            emptied: BTreeSet::new(),
            woken_at: 0,
            moved_at: None,
            resting_keys: 0,
            may_lose_keys: false,
            may_lose_writes: false,
            is_as_planned: true,
        };
        operator.work(HEARTBEAT_MS)?;
        operator.clients.begin_operation(&mut operator.world);
        operator.writes_return()?;
        operator.work(3 * HEARTBEAT_MS)?;
        operator.resting_keys = operator.count_resting_keys();
        Ok(operator)
    }

    pub fn has_outage(&self) -> bool {
        !self.absent.is_empty()
    }

    fn running(&self) -> Vec<usize> {
        let pods = self.installed.iter().copied();
        pods.filter(|pod| !self.out_since.contains_key(pod))
            .collect()
    }

    fn running_beside(&self, pod: usize) -> Vec<usize> {
        let (mut pods, zones) = (self.running(), &self.world.pod_zones);
        pods.retain(|&it| zones[it] == zones[pod]);
        pods
    }

    /// The running pods that reach most of the installed ones.
    fn with_majority(&self) -> Vec<usize> {
        let running = self.running();
        let reached = |pod| {
            running
                .iter()
                .filter(|&&other| are_linked(&self.world, pod, other))
                .count()
        };
        running
            .iter()
            .copied()
            .filter(|&pod| 2 * reached(pod) > self.installed.len())
            .collect()
    }

    /// The running pods, without those that the network keeps from a majority.
    fn in_touch(&self) -> Vec<usize> {
        match self.links.faults() {
            0 => self.running(),
            _ => self.with_majority(),
        }
    }

    /// An operation leaves out the pods that do not run.
    pub fn apply(&mut self, operation: Operation, mut pause_ms: u64) -> Result<(), Broken> {
        use Operation::*;
        if !matches!(
            operation,
            Restart(_) | Evict(_) | Move(_) | ScaleOut | ScaleIn | AddPod | Return | GiveUp
        ) {
            self.end_plan()?;
            if self.links.faults() > 0 {
                // This fault may hit a writer before its notice has gone round the broken link.
                self.clients
                    .excuse_writes(&self.world, self.world.now - RELAY_MS);
            }
        }
        let running = self.running();
        match operation {
            Restart(pod) | Evict(pod) | Move(pod) | Crash(pod) | Reboot(pod) | Freeze(pod)
                if !running.contains(&pod) => {}
            Restart(pod) => self.restart(pod),
            Move(pod) => {
                self.moving.insert(pod);
                self.moved.insert(pod);
                self.moved_at.get_or_insert(self.world.now);
                self.emptied.insert(pod);
                self.restart(pod);
            }
            Evict(pod) => self.take_out(vec![pod], World::drain),
            Freeze(pod) => self.take_out(vec![pod], World::pause),
            Crash(pod) => self.crash(vec![pod]),
            LoseZone(pod) => self.crash(self.running_beside(pod)),
            Reboot(pod) => self.reboot(pod),
            RebootZone(pod) => self
                .running_beside(pod)
                .into_iter()
                .for_each(|it| self.reboot(it)),
            RestartFirst(count) => running
                .into_iter()
                .filter(|&it| it < count)
                .for_each(|it| self.restart(it)),
            RebootFirst(count) => running
                .into_iter()
                .filter(|&it| it < count)
                .for_each(|it| self.reboot(it)),
            CutZone(pod) => self.block(pod, &[(0, 1), (1, 0), (0, 2), (2, 0)]),
            BreakLink(pod) => self.block(pod, &[(0, 1), (1, 0)]),
            BreakOneWay(pod) => self.block(pod, &[(1, 0)]),
            ScaleOut => (0..ZONES).for_each(|zone| self.add_pod(zone)),
            AddPod => self.add_pod(ZONES - 1),
            ScaleIn => {
                if let Some(&pod) = running.last().filter(|&&pod| pod >= ZONES) {
                    self.installed.remove(&pod);
                    self.update_list();
                    self.just_removed += usize::from(pause_ms < 2 * GRACE_MS);
                    self.stop(pod);
                }
            }
            DrainAll => self.stop_and_start(std::mem::take(&mut pause_ms), None)?,
            StartLate(pod) => self.stop_and_start(0, Some(pod))?,
            Return => self.return_pods()?,
            GiveUp => running
                .first()
                .into_iter()
                .for_each(|&pod| self.give_up(pod)),
        }
        self.clients.begin_operation(&mut self.world);
        self.work(pause_ms)
    }

    fn end_plan(&mut self) -> Result<(), Broken> {
        match std::mem::take(&mut self.is_as_planned) {
            true => self.clients.check_outcomes(&self.world),
            false => Ok(()),
        }
    }

    fn stop(&mut self, pod: usize) {
        self.out_since.insert(pod, self.world.now);
        self.world.drain(pod);
    }

    fn restart(&mut self, pod: usize) {
        self.restarting.insert(pod);
        self.stop(pod);
    }

    fn reboot(&mut self, pod: usize) {
        self.emptied.insert(pod);
        self.start(pod);
    }

    /// Blocks pairs of zones (from, to), which are counted from the zone of the pod.
    fn block(&mut self, pod: usize, pairs: &[(usize, usize)]) {
        let zone = |offset| (self.world.pod_zones[pod] + offset) % ZONES;
        let pairs = pairs
            .iter()
            .map(|&(from, to)| (zone(from), zone(to)))
            .collect();
        self.links.block(&mut self.world, pairs);
        self.absent.push_back(Outage::Links);
    }

    fn start(&mut self, pod: usize) {
        if self.moving.remove(&pod) {
            self.world.pod_zones[pod] = (self.world.pod_zones[pod] + 1) % ZONES;
            self.links.follow_pods(&mut self.world);
            // It had the only copy that both ends of a broken link could write to. At one of them, its copying times out.
            let world = &self.world;
            let others = self.running().into_iter();
            let others = others.filter(|&it| world.pod_zones[it] != world.pod_zones[pod]);
            let links = BTreeSet::from_iter(others.map(|it| are_linked(world, pod, it)));
            self.may_lose_writes |= links.len() == 2;
        }

        self.out_since.remove(&pod);
        match self.emptied.contains(&pod) {
            true => self.world.restart_empty(pod),
            false => self.world.restart(pod),
        }
    }

    fn take_out(&mut self, pods: Vec<usize>, how: fn(&mut World, usize)) {
        for &pod in &pods {
            self.out_since.insert(pod, self.world.now);
            how(&mut self.world, pod);
        }
        self.absent.push_back(Outage::Pods(pods));
    }

    fn crash(&mut self, pods: Vec<usize>) {
        self.emptied.extend(&pods);
        self.take_out(pods, World::kill);
    }

    fn add_pod(&mut self, zone: usize) {
        let is_next =
            |&pod: &usize| self.world.pod_zones[pod] == zone && self.world.nodes[pod].life == 0;
        if let Some(pod) = (0..PODS_MAX).find(is_next) {
            self.installed.insert(pod);
            self.update_list();
            self.world.restart_empty(pod);
        }
    }

    fn give_up(&mut self, asked: usize) {
        self.may_lose_keys |= self.world.drive(asked, |_, members, now, rng| {
            let awaited = members.awaited().members.clone();
            let lost = Vec::from_iter(awaited.iter().map(|id| &**id));
            !members.situation().is_majority_lost() && members.recover(now, rng, &lost).is_ok()
        });
    }

    fn stop_and_start(&mut self, pause_ms: u64, late: Option<usize>) -> Result<(), Broken> {
        let (running, restarting) = (self.running(), std::mem::take(&mut self.restarting));
        for &pod in &running {
            self.world
                .drive(pod, |_, members, now, rng| members.drain(now, rng));
        }
        let (first, last) = running.split_at(running.len() * 2 / 3);
        self.work(HEARTBEAT_MS)?;
        first.iter().for_each(|&pod| self.stop(pod));
        self.work(pause_ms)?;
        last.iter().for_each(|&pod| self.stop(pod));
        while self.world.up().any(|pod| !self.world.nodes[pod].paused) {
            self.work(STEP_MS)?;
        }
        for pod in running.into_iter().chain(restarting) {
            match Some(pod) == late {
                true => self.absent.push_back(Outage::Pods(vec![pod])),
                false => self.start(pod),
            }
        }
        Ok(())
    }

    fn return_pods(&mut self) -> Result<(), Broken> {
        let pods = match self.absent.pop_front() {
            Some(Outage::Pods(pods)) => pods,
            Some(Outage::Links) => {
                self.links.mend_oldest(&mut self.world);
                self.woken_at = self.world.now;
                Vec::new()
            }
            None => Vec::new(),
        };
        for pod in pods {
            if !self.world.nodes[pod].paused {
                self.restarting.insert(pod);
                continue;
            }
            let is_calm =
                self.out_since.len() == 1 && self.links.faults() == 0 && self.world.lacking() == 0;
            self.out_since.remove(&pod);
            self.world.resume(pod);
            self.woken_at = self.world.now;
            if is_calm {
                self.world.cannot_repair = Vec::from_iter(0..PODS_MAX);
                self.work(REPAIR_MS)?;
                self.world.cannot_repair.clear();
            }
        }
        self.work(STEP_MS)
    }

    fn work(&mut self, ms: u64) -> Result<(), Broken> {
        for _ in 0..ms / STEP_MS {
            self.note_excuses();
            if self.running().len() < 2 {
                self.end_plan()?;
            }
            self.clients.act(&mut self.world);
            if self.is_as_planned {
                self.clients.contend(&mut self.world);
            }
            run(&mut self.world, STEP_MS);
            crate::trace::members(&self.world);
            self.check_one_cluster()?;
            self.run_kubelet()?;
            let known_at = self.world.now - NOTICE_MS;
            if self.woken_at < known_at && !self.may_lose_writes {
                for pod in self.in_touch() {
                    self.clients.check_reads(&mut self.world, pod, known_at)?;
                }
            }
        }
        Ok(())
    }

    fn run_kubelet(&mut self) -> Result<(), Broken> {
        for (pod, since) in self.out_since.clone() {
            let node = &self.world.nodes[pod];
            if node.up && node.draining && self.world.now >= since + SHUTDOWN_MS {
                self.end_plan()?;
                self.world.say_goodbye(pod);
            } else if !node.up {
                if !self.world.keeps_items && self.installed.contains(&pod) {
                    self.emptied.insert(pod);
                }
                if self.restarting.remove(&pod) {
                    self.start(pod);
                }
            }
        }
        for pod in self.running() {
            let node = &self.world.nodes[pod];
            if node.view.joined() && node.cores.iter().all(|it| it.sync().missing() == 0) {
                self.emptied.remove(&pod);
            }
        }
        Ok(())
    }

    /// How many copies of one key these pods may have. One that has moved may have the keys of either zone.
    fn copies_on<'a>(&self, pods: impl IntoIterator<Item = &'a usize>) -> usize {
        let places = pods
            .into_iter()
            .map(|&pod| match self.moved.contains(&pod) {
                true => ZONES + pod,
                false => self.world.pod_zones[pod],
            });
        BTreeSet::from_iter(places).len().min(COPIES)
    }

    fn note_excuses(&mut self) {
        let world = &self.world;
        let has_pods = |zone| {
            self.installed
                .iter()
                .any(|&pod| world.pod_zones[pod] == zone)
        };
        let cut_off = self.running().into_iter().filter_map(|pod| {
            Some((
                pod,
                self.links.cut_off_since(world.pod_zones[pod], has_pods)?,
            ))
        });
        let out = &BTreeMap::from_iter(cut_off.chain(self.out_since.clone()));
        let out_for = |ms| out.keys().filter(move |&pod| world.now >= out[pod] + ms);
        let is_stopping = |&pod: &usize| world.nodes[pod].draining;
        let needs_new_owners = world.up().any(|pod| world.takes_writes(pod))
            && (self.copies_on(out_for(GRACE_MS)) > 1
                || self.copies_on(out.keys()) > 1 && out.keys().any(is_stopping));
        let has_run_out = out
            .values()
            .chain(&self.moved_at)
            .any(|since| world.now >= since + FULL_GRACE_MS);
        // A pod that has been out for so long drops its snapshot.
        let without_data = self.copies_on(self.emptied.iter().chain(out_for(GRACE_MS)));
        let unavailable = self.copies_on(self.emptied.iter().chain(out.keys()));
        // Newcomers in the other zones may replace one that is cut off. It then returns pod by pod, and the first has no room.
        let may_be_replaced = |pod| {
            self.installed.len() >= self.first_size + ZONES && !self.out_since.contains_key(pod)
        };
        self.may_lose_keys |= out_for(GRACE_MS).any(may_be_replaced);
        // Beside a broken link, a write reaches only two owners.
        let written = COPIES - usize::from(self.links.faults() > 0);
        self.may_lose_keys |=
            needs_new_owners || has_run_out || without_data == COPIES && !self.emptied.is_empty();
        self.may_lose_writes |= !self.emptied.is_empty() && unavailable >= written;
    }

    /// Founders cannot know of a cluster that has fewer than half of the pods, and of which none answers.
    fn check_one_cluster(&mut self) -> Result<(), Broken> {
        if let Some((founder, elders)) = self.world.second_founder.take() {
            let answers = |&pod: &usize| {
                !self.world.nodes[pod].paused && are_linked(&self.world, founder, pod)
            };
            let has_just_returned = self.world.now < self.woken_at + 2 * HEARTBEAT_MS;
            if !self.may_have_split
                && (2 * elders.len() >= self.installed.len()
                    || elders.iter().any(answers) && !has_just_returned)
            {
                return Err(format!(
                    "one cluster: pod {founder} founds another beside {elders:?}"
                ));
            }
            (
                self.may_have_split,
                self.may_lose_keys,
                self.may_lose_writes,
            ) = (true, true, true);
        }
        let clusters = BTreeSet::from_iter(
            self.world
                .members()
                .map(|pod| self.world.nodes[pod].membership.founding().0),
        );
        match clusters.len() > 1 && !self.may_have_split {
            true => Err("one cluster: founders have chosen different rosters".into()),
            false => Ok(()),
        }
    }

    /// Whether the loss of some zone would leave fewer than two zones, or less than half of the pods.
    fn depends_on_one_zone(&self) -> bool {
        (0..ZONES).any(|lost| {
            let zones = self.installed.iter().map(|&pod| self.world.pod_zones[pod]);
            let left = Vec::from_iter(zones.filter(|&zone| zone != lost));
            BTreeSet::from_iter(&left).len() < 2 || 2 * left.len() < self.installed.len()
        })
    }

    /// The verdicts must come to agree, and stay so for a few heartbeats.
    fn check_verdicts(&mut self) -> Result<(), Broken> {
        let (deadline, mut differed_at) = (self.world.now + 2 * GRACE_MS, None);
        loop {
            let pods = self.with_majority().into_iter();
            let verdicts = Vec::from_iter(pods.map(|pod| Verdict::through(&self.world, pod)));
            let must_warn = self.out_since.is_empty() && self.depends_on_one_zone();
            if verdicts
                .iter()
                .any(|it| *it != verdicts[0] || must_warn && !it.warns_of_zone)
            {
                if self.world.now >= deadline {
                    return Err(format!("verdict: the pods say {verdicts:?}"));
                }
                differed_at = Some(self.world.now);
            }
            if differed_at.is_none_or(|at| self.world.now >= at + 5 * HEARTBEAT_MS) {
                return Ok(());
            }
            self.work(STEP_MS)?;
        }
    }

    /// Whether all keys take writes within a few grace periods. `None` if a further fault beside one of the
    /// network, or beside a moved pod, keeps them from it.
    pub fn writes_return(&mut self) -> Result<Option<bool>, Broken> {
        let deadline = self.world.now + 4 * GRACE_MS;
        while self.world.now < deadline {
            let pods = self.in_touch();
            let writes = self.clients.write_busy_keys(&mut self.world, &pods);
            self.work(3 * HEARTBEAT_MS)?;
            let is_done =
                |&it: &usize| matches!(self.world.requests[it].result, Some(Done::Written(_)));
            let is_stopping = self.world.up().any(|pod| self.world.nodes[pod].draining);
            if !writes.is_empty() && writes.iter().all(is_done) && !is_stopping {
                return self.check_verdicts().map(|()| Some(true));
            }
        }
        let is_only_fault = self.absent.len() == 1
            && self.out_since.is_empty()
            && self.moved.is_empty()
            && !self.may_lose_keys
            && !self.with_majority().is_empty();
        if self.links.faults() > 0 && !is_only_fault {
            return Ok(None);
        }
        // Nobody knows that a removed pod stays away. Where its vote decides, `status` has to give the cure.
        let running = self.running();
        let gives_cure = running
            .iter()
            .all(|&pod| self.world.nodes[pod].view.majority_lost());
        let voters = self.installed.len() + if gives_cure { self.just_removed } else { 0 };
        // A new cluster also needs most seeds.
        let seeds = ..self.world.settings().nodes;
        let running_seeds = running.iter().filter(|&pod| seeds.contains(pod)).count();
        let has_cluster = self.world.members().any(|pod| running.contains(&pod))
            || 2 * running_seeds > self.installed.range(seeds).count();
        match self.world.full_grace_ms > 0 && has_cluster && 2 * running.len() > voters {
            true => Err(format!(
                "writes: they fail although pods {:?} run",
                self.running()
            )),
            // A pod in the wrong zone takes a second copy of its keys along, of which `status` has warned.
            false if self.moved.iter().any(|it| self.out_since.contains_key(it)) => Ok(None),
            false => Ok(Some(false)),
        }
    }

    /// Counts those that every running owner has.
    fn count_resting_keys(&self) -> usize {
        let world = &self.world;
        let is_whole = |&key: &usize| {
            let mut owners = world
                .owners(key)
                .into_iter()
                .filter(|&pod| world.nodes[pod].up);
            owners.all(|pod| world.value(pod, key).is_some())
        };
        (FIRST_RESTING..world.keys.len()).filter(is_whole).count()
    }

    /// Waits until the cluster has settled, and checks what the sequence has cost.
    pub fn check_keys(&mut self) -> Result<(), Broken> {
        let (deadline, mut unsettled_at) = (self.world.now + 10 * GRACE_MS, self.world.now);
        while self.world.now < unsettled_at + 3 * HEARTBEAT_MS {
            self.work(STEP_MS)?;
            if !self.world.converged() || self.world.lacking() > 0 {
                unsettled_at = self.world.now;
            }
            if self.world.now >= deadline {
                return Err("the cluster never settles".into());
            }
        }
        let (before, after) = (self.resting_keys, self.count_resting_keys());
        if after * 100 < before * 95 && !self.may_lose_keys {
            return Err(format!("keys: {} % are lost", 100 - after * 100 / before));
        }
        if !self.may_lose_writes {
            Clients::check_history(&self.world)?;
        }
        self.end_plan()?;
        self.clients.check_verdict(&self.world)
    }
}
