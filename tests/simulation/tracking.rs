//! Client tracking: a client caches what it reads at QUORUM, while writes reach their owners late or
//! never, and nodes fall silent, die and restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use hypercache_data::cluster::NodeIx;
use hypercache_data::cluster::membership::ProcessId;
use hypercache_data::cluster::rng::Rng;
use hypercache_data::cluster::tracking::{
    Changes, ClientId, Cursor, POLL_MS, Poll, SILENCE_MS, Tracker,
};
use hypercache_data::hash::KeyHash;
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{ChangeLog, Content, Mark, Name, NewAttributes, Shard, Tag, ValueIn};
use hypercache_test_support::store::{NOW, peek, roomy, set, version, write};

const NODES: usize = 4;
const KEYS: usize = 48;
const LOG_CAPACITY: usize = 128;
const END_MS: u64 = 12_000;
/// An invalidation waits behind the reply to a read, which takes at most this long.
const READ_MS_MAX: u64 = 20;

#[derive(Clone, Copy)]
struct Settings {
    has_faults: bool,
    table_bytes: usize,
    /// How many owners answer a read.
    read_owners: usize,
}

const FAULTY: Settings = Settings {
    has_faults: true,
    table_bytes: 1 << 20,
    read_owners: 2,
};

const CROWDED: Settings = Settings {
    table_bytes: 4 << 10,
    ..FAULTY
};

struct Node {
    shard: Shard,
    process: ProcessId,
    log: Arc<ChangeLog>,
    /// Until then it stores writes and answers reads, but the answers to polls are held up.
    mute_until_ms: u64,
    is_dead: bool,
    is_polled: bool,
}

#[derive(Clone, Copy, Default)]
enum Cached {
    #[default]
    Nothing,
    /// How many answers are missing, the newest version so far, and whether it is invalid already.
    Reading(usize, u64, bool),
    Version(u64),
}

enum Event {
    Write {
        node: usize,
        key: usize,
        version: u64,
    },
    Read {
        node: usize,
        key: usize,
    },
    Poll(usize, Poll),
    Answer(usize, Poll, Changes),
    Dies(usize),
    Restarts(usize),
}

struct World {
    settings: Settings,
    rng: Rng,
    now_ms: u64,
    nodes: [Node; NODES],
    tracker: Tracker,
    cache: [Cached; KEYS],
    events: BTreeMap<u64, Vec<Event>>,
    /// How many owners have stored each version.
    stored: Vec<usize>,
    /// For each key, the acknowledged versions and when.
    acknowledged: [Vec<(u64, u64)>; KEYS],
    /// The longest that the client has kept a value after a newer one was acknowledged.
    stale_ms_max: u64,
    /// Milliseconds that keys have spent in the cache.
    cached_ms: u64,
}

fn name(key: usize) -> [u8; 1] {
    [key as u8]
}

fn owners(key: usize) -> [usize; 3] {
    [0, 1, 2].map(|place| (key + place) % NODES)
}

/// The client's side of an invalidation.
fn tell(cache: &mut [Cached; KEYS]) -> impl FnMut(ClientId, &[u8]) {
    |_, key| match &mut cache[usize::from(key[0])] {
        Cached::Reading(_, _, is_invalid) => *is_invalid = true,
        cached => *cached = Cached::Nothing,
    }
}

impl Node {
    fn new() -> Self {
        let mut shard = Shard::new(roomy()).unwrap();
        let log = Arc::new(ChangeLog::with_capacity(LOG_CAPACITY));
        shard.changes_mut().log_to(&log);
        Self {
            shard,
            process: ProcessId(1),
            log,
            mute_until_ms: 0,
            is_dead: false,
            is_polled: false,
        }
    }

    /// Changes keys that the client does not read.
    fn change_others(&self, count: u64) {
        (0..count).for_each(|_| self.log.record(KeyHash(u64::MAX)));
    }

    /// A node answers reads only once it has its data back, so the model keeps that.
    fn restart(&mut self) {
        let written = self.log.end();
        self.log = Arc::new(ChangeLog::with_capacity(LOG_CAPACITY));
        self.shard.changes_mut().log_to(&self.log);
        (self.process.0, self.is_dead) = (self.process.0 + 1, false);
        // Another tracker has started the new log, which happens to have got as far as the old one.
        self.log.read(&mut 0, &mut Vec::new());
        self.change_others(written);
    }
}

impl World {
    fn run(seed: u64, settings: Settings) -> Self {
        let mut world = Self {
            settings,
            rng: Rng::new(seed),
            now_ms: 0,
            nodes: std::array::from_fn(|_| Node::new()),
            tracker: Tracker::new(settings.table_bytes),
            cache: [Cached::Nothing; KEYS],
            events: BTreeMap::new(),
            stored: vec![0],
            acknowledged: std::array::from_fn(|_| Vec::new()),
            stale_ms_max: 0,
            cached_ms: 0,
        };
        while world.now_ms < END_MS {
            if world.now_ms.is_multiple_of(POLL_MS) {
                world.tick();
            }
            world.act();
            for event in world.events.remove(&world.now_ms).unwrap_or_default() {
                world.handle(event);
            }
            world.check();
            world.now_ms += 1;
        }
        world
    }

    fn after(&mut self, delay_ms: u64, event: Event) {
        let due = self.events.entry(self.now_ms + 1 + delay_ms);
        due.or_default().push(event);
    }

    /// A random delay up to `ms`, or none without faults.
    fn delay(&mut self, ms: u64) -> u64 {
        self.rng.below(ms as usize) as u64 * u64::from(self.settings.has_faults)
    }

    fn tick(&mut self) {
        let live = (0..NODES).filter(|&node| !self.nodes[node].is_dead);
        let live: Vec<_> = live.map(|node| NodeIx(node as u16)).collect();
        self.tracker.follow(&live, self.now_ms);
        self.tracker.tick(self.now_ms, tell(&mut self.cache));
        for node in live {
            if !std::mem::replace(&mut self.nodes[node.index()].is_polled, true) {
                let poll = self.tracker.poll(node, self.now_ms).unwrap();
                self.after(0, Event::Poll(node.index(), poll));
            }
        }
    }

    fn act(&mut self) {
        let key = self.rng.below(KEYS);
        if self.rng.below(25) == 0 {
            self.write(key);
        } else if matches!(self.cache[key], Cached::Nothing) {
            self.read(key);
        }
        if self.settings.has_faults && self.rng.below(2_500) == 0 {
            let (node, mute_ms) = (self.rng.below(NODES), self.delay(900));
            self.nodes[node].mute_until_ms = self.now_ms + mute_ms;
            match self.rng.below(4) {
                0 => self.nodes[node].mute_until_ms += self.delay(4_000),
                1 => self.after(mute_ms.saturating_sub(2), Event::Dies(node)),
                2 => self.after(mute_ms.saturating_sub(2), Event::Restarts(node)),
                _ => self.nodes[node].change_others(LOG_CAPACITY as u64 - 2),
            }
        }
    }

    fn write(&mut self, key: usize) {
        let version = self.stored.len() as u64;
        self.stored.push(0);
        // The writer may die once a quorum has the write.
        let missed = self.delay(4) as usize;
        for (place, node) in owners(key).into_iter().enumerate() {
            if place + 1 != missed {
                let delay_ms = self.delay(400);
                self.after(delay_ms, Event::Write { node, key, version });
            }
        }
    }

    fn read(&mut self, key: usize) {
        let mut owners = owners(key).to_vec();
        owners.retain(|&node| !self.nodes[node].is_dead);
        self.rng.shuffle(&mut owners);
        let Some(asked) = owners.get(..self.settings.read_owners) else {
            return;
        };
        let (hash, client) = (KeyHash::of(&name(key)), ClientId(1));
        (self.tracker).track(hash, &name(key), client, tell(&mut self.cache));
        assert!(self.tracker.counts().bytes <= self.settings.table_bytes);
        self.cache[key] = Cached::Reading(asked.len(), 0, false);
        for &node in asked {
            let delay_ms = self.delay(READ_MS_MAX);
            self.after(delay_ms, Event::Read { node, key });
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Write { node, .. } if self.nodes[node].is_dead => {}
            Event::Write { node, key, version } => self.store(node, key, version),
            Event::Read { node, key } => {
                let name = name(key);
                let held = self.nodes[node].shard.resident(KeyHash::of(&name), &name);
                let held = held.map_or(0, |item| item.version.get());
                self.cache[key] = match self.cache[key] {
                    Cached::Reading(1, _, true) => Cached::Nothing,
                    Cached::Reading(1, best, false) => Cached::Version(held.max(best)),
                    Cached::Reading(open, best, is_invalid) => {
                        Cached::Reading(open - 1, held.max(best), is_invalid)
                    }
                    _ => unreachable!("a read is in flight"),
                };
            }
            Event::Poll(node, _) if self.nodes[node].is_dead => self.nodes[node].is_polled = false,
            Event::Poll(index, poll) => {
                let node = &self.nodes[index];
                let cursor = Cursor::decode(&poll.cursor.encode()).unwrap();
                let changes = Changes::since(&cursor, node.process, &[Arc::clone(&node.log)]);
                let changes = Changes::decode(&changes.encode()).unwrap();
                let delay_ms = node.mute_until_ms.saturating_sub(self.now_ms);
                self.after(delay_ms, Event::Answer(index, poll, changes));
            }
            Event::Answer(node, poll, changes) => {
                self.nodes[node].is_polled = false;
                self.tracker.answered(&poll, changes, tell(&mut self.cache));
            }
            Event::Dies(node) => {
                self.nodes[node].is_dead = true;
                let delay_ms = self.delay(6_000);
                self.after(delay_ms, Event::Restarts(node));
            }
            Event::Restarts(node) => self.nodes[node].restart(),
        }
    }

    fn store(&mut self, node: usize, key: usize, version: u64) {
        let node = &mut self.nodes[node];
        set(&mut node.shard, &name(key), version, b"value").unwrap();
        if self.now_ms < node.mute_until_ms && self.rng.below(20) == 0 {
            node.change_others(LOG_CAPACITY as u64);
        }
        self.stored[version as usize] += 1;
        if self.stored[version as usize] == 2 {
            self.acknowledged[key].push((version, self.now_ms));
        }
    }

    fn check(&mut self) {
        for (cached, acknowledged) in self.cache.iter().zip(&self.acknowledged) {
            if let &Cached::Version(version) = cached {
                self.cached_ms += 1;
                let newer = acknowledged.iter().find(|(newer, _)| *newer > version);
                let stale_ms = newer.map_or(0, |(_, at_ms)| self.now_ms - at_ms);
                self.stale_ms_max = self.stale_ms_max.max(stale_ms);
            }
        }
    }
}

/// The first seed in which the client keeps an outdated value for too long.
fn first_broken(seeds: u64, settings: Settings) -> Option<u64> {
    let bound_ms = SILENCE_MS + POLL_MS + READ_MS_MAX;
    (0..seeds).find(|&seed| World::run(seed, settings).stale_ms_max > bound_ms)
}

#[test]
fn an_acknowledged_write_invalidates_the_copy_whichever_node_fails() {
    assert_eq!(first_broken(8, FAULTY), None);
    assert_eq!(first_broken(2, CROWDED), None);
}

#[test]
#[ignore = "slow"]
fn the_same_holds_for_a_thousand_seeds() {
    assert_eq!(first_broken(800, FAULTY), None);
    assert_eq!(first_broken(200, CROWDED), None);
}

#[test]
fn without_faults_keys_stay_cached_and_are_invalidated_within_a_poll() {
    let healthy = Settings {
        has_faults: false,
        ..FAULTY
    };
    let world = World::run(0, healthy);
    assert!(world.stale_ms_max <= POLL_MS + 2, "{}", world.stale_ms_max);
    assert!(world.cached_ms > END_MS * KEYS as u64 * 9 / 10);
}

#[test]
fn a_client_that_overlooks_a_repeated_invalidation_hears_of_the_next_write() {
    let (mut tracker, mut told) = (Tracker::new(1 << 20), 0);
    let (hash, nodes) = (KeyHash::of(b"k"), [NodeIx(0), NodeIx(1)]);
    let logs = [Arc::new(ChangeLog::default())];
    tracker.follow(&nodes, 0);
    // The first answer, a late report of the write that the client has read, and two more writes.
    for (now_ms, expected) in [(0, 0), (10, 1), (900, 2), (910, 2)] {
        tracker.tick(now_ms, |_, _| told += 1);
        logs[0].record(hash);
        let poll = tracker.poll(nodes[1], now_ms).unwrap();
        let changes = Changes::since(&poll.cursor, ProcessId(1), &logs);
        tracker.answered(&poll, changes, |_, _| told += 1);
        assert_eq!(told, expected);
        if now_ms == 0 {
            tracker.track(hash, b"k", ClientId(1), |_, _| told += 1);
        }
    }
}

#[test]
fn reads_at_one_would_break_the_promise() {
    let at_one = Settings {
        read_owners: 1,
        ..FAULTY
    };
    assert!(first_broken(20, at_one).is_some());
}

/// What a shard reports for a tag mark, of `count` tagged keys and a plain one. `before` runs ahead of
/// the log's first reader, and `after` behind it. `None` is all keys.
fn reported_for_a_tag(
    count: u16,
    before: fn(&mut Shard, &[u8]),
    after: fn(&mut Shard, &[u8]),
) -> Option<usize> {
    let (mut shard, log) = (Shard::new(roomy()).unwrap(), Arc::default());
    shard.changes_mut().log_to(&log);
    let tag = Tag::of(&Namespace::DEFAULT, b"tag");
    let attributes = NewAttributes::default().with_tags(&[tag]).unwrap();
    let mut keys = Vec::from_iter((0..count).map(|key| key.to_le_bytes().to_vec()));
    for key in &keys {
        let content = Content::Value {
            value: ValueIn::Bytes(b"tagged"),
            attributes: attributes.get(),
            expires_at: None,
        };
        shard.apply(write(key, 1, 1, content), NOW).unwrap();
    }
    set(&mut shard, b"plain", 1, b"value").unwrap();
    keys.push(b"plain".to_vec());
    let (mut position, mut hashes) = (0, Vec::new());
    keys.iter().for_each(|key| before(&mut shard, key));
    log.read(&mut position, &mut hashes);
    keys.iter().for_each(|key| after(&mut shard, key));
    let mark = Mark {
        version: version(2),
        until: NOW,
    };
    shard.mark(&[Name::tag(tag)], mark, NOW);
    let is_whole = log.read(&mut position, &mut hashes);
    assert!(!hashes.contains(&KeyHash::of(b"plain")));
    is_whole.then_some(hashes.len())
}

fn unread(_: &mut Shard, _: &[u8]) {}

fn get(shard: &mut Shard, key: &[u8]) {
    shard.get(KeyHash::of(key), key, NOW).unwrap();
}

fn lend(shard: &mut Shard, key: &[u8]) {
    shard.lend(KeyHash::of(key), key, true, NOW).unwrap();
}

#[test]
fn a_tag_mark_reports_the_tagged_values_that_a_client_may_have() {
    let in_a_script = |shard: &mut Shard, key: &[u8]| assert!(peek(shard, key, NOW).is_some());
    assert_eq!(reported_for_a_tag(3, unread, unread), Some(0));
    assert_eq!(reported_for_a_tag(3, unread, get), Some(3));
    assert_eq!(reported_for_a_tag(3, unread, in_a_script), Some(3));
    assert_eq!(reported_for_a_tag(3, lend, unread), Some(3));
    assert_eq!(reported_for_a_tag(14_000, unread, get), Some(14_000));
    assert_eq!(reported_for_a_tag(20_000, unread, get), None);
}

#[cfg(feature = "mutations")]
#[test]
fn planted_faults_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    for (fault, settings) in [
        (Mutation::IgnoreSilence, FAULTY),
        (Mutation::ForgetDeadSources, FAULTY),
        (Mutation::IgnoreRestarts, FAULTY),
        (Mutation::IgnoreOverruns, FAULTY),
        (Mutation::MissCreations, FAULTY),
        (Mutation::DisplaceSilently, CROWDED),
    ] {
        plant(Some(fault));
        assert!(first_broken(300, settings).is_some(), "{fault:?}");
    }
    plant(Some(Mutation::ForgetTaggedReads));
    assert_eq!(reported_for_a_tag(3, unread, get), Some(0));
    plant(Some(Mutation::ForgetTaggedCopies));
    assert_eq!(reported_for_a_tag(3, lend, unread), Some(0));
    plant(None);
}
