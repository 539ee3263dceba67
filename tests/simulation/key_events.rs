//! Key events on a cluster whose nodes stall and die, and whose network loses frames.

use hypercache_data::clock::UnixMs;
use hypercache_data::cluster::key_events::{Interests, KeyEvent};
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::{Action, Change, Condition, Consistency, Event, EventFlags};
use hypercache_data::store::ValueIn;

use crate::history::Broken;
use crate::leases::Told;
use crate::scenarios::{SETTINGS, run};
use crate::world::{World, WorldSettings};
use crate::{seeds, settle};

const SEEDS: u64 = 40;
const NODES: usize = 5;
const KEYS: usize = 24;
const TTL_MS: u64 = 2_000;
const STEP_MS: u64 = 10;

/// A cluster with a subscriber of all events.
struct Listening {
    world: World,
    /// The key, the event, and when it was published.
    heard: Vec<(usize, Event, u64)>,
}

impl Listening {
    fn start(seed: u64) -> Self {
        Self::with_spares(seed, 0)
    }

    fn with_spares(seed: u64, spares: usize) -> Self {
        let settings = WorldSettings {
            nodes: NODES,
            spares,
            replication: 3,
            keys: KEYS,
            ..SETTINGS
        };
        let mut world = World::new(settings, Rng::new(seed));
        settle(&mut world, 20_000).unwrap();
        // Wall clocks were wrong when it was founded: until the nodes have agreed on the time.
        run(&mut world, 20_000);
        let heard = Vec::new();
        let mut listening = Self { world, heard };
        listening.subscribe();
        listening
    }

    fn subscribe(&mut self) {
        let flags = EventFlags::parse("AE").unwrap();
        for core in self.world.nodes.iter_mut().flat_map(|node| &mut node.cores) {
            core.listen(flags, &Interests::everything(), UnixMs(0));
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(STEP_MS) {
            run(&mut self.world, STEP_MS);
            let World {
                nodes, keys, now, ..
            } = &mut self.world;
            let running = nodes.iter_mut().filter(|node| node.up && !node.paused);
            for core in running.flat_map(|node| &mut node.cores) {
                for event in core.events_mut().take().iter().filter_map(KeyEvent::of) {
                    let key = keys.iter().position(|key| key == event.key).unwrap();
                    self.heard.push((key, event.event, *now));
                }
            }
        }
    }

    fn times(&self, key: usize, event: Event) -> Vec<u64> {
        let heard = self.heard.iter().filter(|it| (it.0, it.1) == (key, event));
        heard.map(|it| it.2).collect()
    }

    /// How many keys have had no `expired`, and how many events count as dropped.
    fn lost_and_dropped(&self) -> (u64, u64) {
        let lost = (0..KEYS).filter(|&key| self.times(key, Event::Expired).is_empty());
        let cores = self.world.nodes.iter().flat_map(|node| &node.cores);
        (
            lost.count() as u64,
            cores.map(|core| core.events().dropped()).sum(),
        )
    }

    fn expiry(&self, node: usize, ttl_ms: u64) -> Option<UnixMs> {
        Some(UnixMs(self.world.time_of(node).0 + ttl_ms))
    }

    /// Stores every key at all its owners, and returns when they expire.
    fn store_all(&mut self) -> u64 {
        let deadline = self.world.now + TTL_MS;
        for key in 0..KEYS {
            let (value, expires_at) = (ValueIn::Bytes(b"session"), self.expiry(0, TTL_MS));
            let put = Action::put_if(Condition::Any, value, None, expires_at);
            self.world.command(0, key, put, Consistency::All);
        }
        self.run(300);
        deadline
    }

    fn change(&mut self, node: usize, key: usize, change: Change<ValueIn<'_>>) -> usize {
        let action = Action::Change(Condition::Any, change);
        self.world.command(node, key, action, Consistency::Quorum)
    }

    fn renew(&mut self, node: usize, key: usize) -> usize {
        let expires_at = self.expiry(node, 3_600_000);
        self.change(node, key, Change::Touch { expires_at })
    }

    fn is_written(&self, command: usize) -> bool {
        matches!(self.world.told[command], Some(Told::Written(_)))
    }
}

/// One node is cut off, stalls or dies before some keys are renewed, and stays so until all are due. Keys
/// are renewed at any time up to their deadline, or just too late.
fn keys_expire_beside_a_fault(seed: u64) -> Result<(), Broken> {
    let (mut rng, mut it) = (Rng::new(seed), Listening::start(seed));
    let deadline = it.store_all();
    let (faulty, fault) = (1 + rng.below(NODES - 1), seed % 4);
    match fault {
        0 => {}
        1 => it.world.pause(faulty),
        2 => it.world.kill(faulty),
        _ => crate::scenarios::isolate(&mut it.world, &[faulty]),
    }
    let mut renewals = Vec::new();
    for key in 0..KEYS / 2 {
        let due = if key < KEYS / 4 { 0 } else { deadline - 30 };
        it.run(due.saturating_sub(it.world.now) + rng.below(20) as u64);
        let node = (faulty + 1 + rng.below(NODES - 1)) % NODES;
        renewals.push(it.renew(node, key));
    }
    it.run(1_500 + rng.below(3_000) as u64);
    it.world.cut.clear();
    if fault == 1 {
        it.world.resume(faulty);
    }
    it.run(6_000);
    if !renewals.iter().any(|&at| it.is_written(at)) {
        return Err("no renewal has succeeded".to_owned());
    }
    // These succeed for the keys that still exist.
    let probes = Vec::from_iter((0..renewals.len()).map(|key| it.renew(0, key)));
    it.run(2_000);
    for key in 0..KEYS {
        let told = renewals.get(key).map(|&at| it.world.told[at].clone());
        let times = it.times(key, Event::Expired);
        let is_right = match (&told, &times[..]) {
            (Some(Some(Told::Written(_))), times) => {
                times.is_empty() && probes.get(key).is_some_and(|&at| it.is_written(at))
            }
            (Some(None | Some(Told::Failed | Told::Missing)), times) => times.len() <= 1,
            (_, &[at]) => at <= deadline + if fault == 0 { 700 } else { 1_300 },
            _ => false,
        };
        if !is_right {
            let after = Vec::from_iter(times.iter().map(|&at| at as i64 - deadline as i64));
            return Err(format!(
                "key {key}, renewal {told:?}: expired after {after:?} ms"
            ));
        }
    }
    Ok(())
}

/// All nodes append to a few keys at once. With `loss_percent`, some outcomes are unknown.
fn writes_contend(seed: u64, loss_percent: usize) -> Result<(), Broken> {
    let (mut rng, mut it) = (Rng::new(seed), Listening::start(seed));
    it.world.network.loss_percent = loss_percent;
    let mut appends = [const { Vec::new() }; 3];
    for _ in 0..150 {
        let (node, key) = (rng.below(NODES), rng.below(appends.len()));
        appends[key].push(it.change(node, key, Change::Append(ValueIn::Bytes(b"+"))));
        it.run(STEP_MS * u64::from(rng.below(8) == 0));
    }
    it.run(20_000);
    for (key, appends) in appends.iter().enumerate() {
        let written = appends.iter().filter(|&&at| it.is_written(at)).count();
        let heard = it.times(key, Event::Append).len();
        if heard != written || loss_percent == 0 && written != appends.len() {
            return Err(format!("key {key}: {heard} events of {written} writes"));
        }
    }
    Ok(())
}

fn check(run: impl Fn(u64) -> Result<(), Broken>) {
    for seed in seeds(SEEDS) {
        if let Err(broken) = run(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate key_events::");
        }
    }
}

#[test]
fn a_key_expires_once_and_in_time_unless_it_was_renewed() {
    check(keys_expire_beside_a_fault);
}

#[test]
fn each_acknowledged_write_is_announced_once() {
    check(|seed| writes_contend(seed, seed as usize % 2 * 3));
}

#[test]
fn a_write_that_finds_its_key_expired_announces_that_first() {
    let mut it = Listening::start(1);
    let deadline = it.store_all();
    it.run(deadline + 50 - it.world.now);
    for key in 0..KEYS {
        it.change(key % NODES, key, Change::Append(ValueIn::Bytes(b"+")));
    }
    it.run(3_000);
    for key in 0..KEYS {
        let [expired, appended] = [Event::Expired, Event::Append].map(|event| it.times(key, event));
        assert!(
            expired.len() == 1 && expired <= appended,
            "{key}: {expired:?}"
        );
    }
}

#[test]
fn an_expiry_of_unknown_outcome_counts_as_dropped() {
    let mut lost_in_all = 0;
    for seed in 0..4 {
        let mut it = Listening::start(seed);
        let deadline = it.store_all();
        it.run(deadline - it.world.now);
        it.world.network.loss_percent = 50;
        it.run(8_000);
        it.world.network.loss_percent = 0;
        it.run(20_000);
        let (lost, dropped) = it.lost_and_dropped();
        assert!(
            lost <= dropped,
            "seed {seed}: {lost} lost, {dropped} counted"
        );
        lost_in_all += lost;
    }
    assert!(lost_in_all > 0, "no outcome was unknown");
}

#[test]
fn keys_that_expire_while_nodes_join_are_announced() {
    for seed in seeds(8) {
        let mut it = Listening::with_spares(seed, 2);
        let deadline = it.store_all();
        it.run(deadline - it.world.now - seed % 8 * 100);
        (NODES..NODES + 2).for_each(|node| it.world.restart_empty(node));
        it.subscribe();
        it.run(8_000);
        assert_eq!(it.lost_and_dropped(), (0, 0), "seed {seed}");
        assert!(
            (0..KEYS).all(|key| it.times(key, Event::Expired).len() <= 1),
            "seed {seed}"
        );
    }
}

#[cfg(feature = "mutations")]
#[test]
fn planted_faults_are_found() {
    use hypercache_data::mutation::Mutation::{AnnounceReaped, ExpireUnchecked};
    // These seeds stall a node, or cut it off.
    let stalls = |seed| keys_expire_beside_a_fault(2 * seed + 1);
    for fault in [AnnounceReaped, ExpireUnchecked] {
        assert!(crate::planted::is_found(fault, 20, stalls), "{fault:?}");
    }
}
