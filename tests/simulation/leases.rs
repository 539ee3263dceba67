//! Clients that want a value which nobody has: who computes it, and what they may store.

use hypercache_data::clock::{UnixMs, Version};
use hypercache_data::cluster::rng::Rng;
use hypercache_data::commands::{
    Action, Change, Condition, Consistency, Found, LeaseAsk, LeaseToken, Outcome, Refresh,
};
use hypercache_data::hash::{KeyHash, PartitionId};
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{ValueIn, ValueView};

use crate::history::Broken;
use crate::scenarios::run;
use crate::world::{NEVER_MS, Network, What, World, WorldSettings};
use crate::{seeds, settle};

const SEEDS: u64 = 150;
const CLIENTS: usize = 200;
/// How long it takes to compute the value.
const COMPUTING_MS: u64 = 200;
/// How often clients look at what they were told.
const STEP_MS: u64 = 5;
/// How long the value takes to reach all of them at most, whatever fails.
const SERVED_MS: u64 = 30_000;

const ASK: LeaseAsk = LeaseAsk {
    lease_ms: 10_000,
    of_missing: true,
    refresh: Refresh::Never,
};

/// What became of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// The key's value.
    Found(Vec<u8>),
    Missing,
    /// It is to be computed: by the one that was told a token.
    Due(Option<LeaseToken>),
    /// Something was written.
    Written(Version),
    /// Nothing was, for something has happened to the key.
    Unmet,
    /// A transaction has met one of this record.
    Met(KeyHash, PartitionId),
    /// Nobody knows, or nothing could be done.
    Failed,
}

impl Told {
    pub fn of(outcome: Outcome<ValueView<'_>>) -> Self {
        let value = |found: Found<ValueView<'_>>| found.value.bytes().to_vec();
        match outcome {
            Outcome::Found(found) => Self::Found(value(found)),
            Outcome::Missing => Self::Missing,
            Outcome::Due { lease, .. } => Self::Due(lease),
            Outcome::Stored(version) | Outcome::Deleted(version) => Self::Written(version),
            Outcome::Counted { version, .. } => Self::Written(version),
            Outcome::Unmet { .. } => Self::Unmet,
            Outcome::Met { key, record } => Self::Met(key, record),
            _ => Self::Failed,
        }
    }
}

fn settings(nodes: usize) -> WorldSettings {
    WorldSettings {
        nodes,
        spares: 0,
        dead_grace_ms: NEVER_MS,
        replication: 3,
        sync_interval_ms: 500,
        hint_ttl_ms: NEVER_MS,
        keys: 1,
        items_max: 0,
        tombstones_max: crate::world::MANY_TOMBSTONES,
        remember_ms: NEVER_MS,
        zones: 0,
    }
}

fn fill(token: LeaseToken) -> Action<'static> {
    let put = Change::Put {
        value: ValueIn::Bytes(b"computed"),
        attributes: Some(ValueIn::Bytes(b"computed")),
        expires_at: None,
    };
    Action::Change(Condition::Lease(token), put)
}

/// What a client is doing.
#[derive(Clone, Copy, Debug)]
enum Doing {
    /// It has asked this.
    Asks(usize),
    Waits,
    Computes {
        until: u64,
        token: LeaseToken,
    },
    /// It stores what it has computed, by this command.
    Fills(usize),
    /// It has the value.
    Rests,
}

struct Client {
    node: usize,
    life: u32,
    waited: bool,
    doing: Doing,
}

impl Client {
    /// Asks a node that is there.
    fn ask(&mut self, world: &mut World, rng: &mut Rng) {
        if !self.is_served(world) {
            let up: Vec<usize> = world.up().collect();
            self.node = up[rng.below(up.len())];
            (self.life, self.waited) = (world.nodes[self.node].life, false);
        }
        let asked = world.command(self.node, 0, Action::Lease(ASK), Consistency::One);
        self.doing = Doing::Asks(asked);
    }

    fn is_served(&self, world: &World) -> bool {
        let node = &world.nodes[self.node];
        node.up && node.life == self.life
    }

    /// Goes on with what it was told; whether it was told to compute the value.
    fn step(&mut self, number: usize, world: &mut World, rng: &mut Rng) -> bool {
        if !self.is_served(world) && !matches!(self.doing, Doing::Rests) {
            self.ask(world, rng);
            return false;
        }
        match self.doing {
            Doing::Asks(asked) => match world.told[asked].clone() {
                None => {}
                Some(Told::Found(_)) => self.doing = Doing::Rests,
                Some(Told::Due(Some(token))) => {
                    let until = world.now + COMPUTING_MS;
                    self.doing = Doing::Computes { until, token };
                    return true;
                }
                Some(Told::Due(None)) => {
                    let until = UnixMs(u64::MAX);
                    let core = world.core_of(self.node, 0).index();
                    let hash = KeyHash::of(&world.keys[0]);
                    let leases = world.nodes[self.node].cores[core].leases_mut();
                    leases.wait(hash, number, until, self.waited);
                    (self.waited, self.doing) = (true, Doing::Waits);
                }
                Some(_) => self.ask(world, rng),
            },
            Doing::Computes { until, token } if until <= world.now => {
                let filled = world.command(self.node, 0, fill(token), Consistency::Quorum);
                self.doing = Doing::Fills(filled);
            }
            Doing::Fills(filled) => match &world.told[filled] {
                None => {}
                Some(Told::Written(_)) => self.doing = Doing::Rests,
                Some(_) => self.ask(world, rng),
            },
            _ => {}
        }
        false
    }
}

/// All clients want the same missing key at once, at all nodes, while some of its owners fail, for good or not; how many of
/// them were told to compute it.
fn stampede(seed: u64, failing: usize, returns: bool) -> Result<usize, Broken> {
    let mut rng = Rng::new(seed);
    let mut world = World::new(settings(3 + rng.below(4)), Rng::new(rng.next_u64()));
    settle(&mut world, 20_000)?;
    world.network = Network {
        loss_percent: 0,
        duplicate_percent: 0,
        delay_ms_max: 1 + rng.below(20) as u64,
    };
    let mut clients: Vec<Client> = Vec::new();
    let (mut leases, mut failed) = (0, 0);
    let begun = world.now;
    while clients.len() < CLIENTS || clients.iter().any(|one| !matches!(one.doing, Doing::Rests)) {
        if world.now > begun + SERVED_MS {
            return Err("a client never got the value".to_owned());
        }
        for _ in 0..rng.below(40).min(CLIENTS - clients.len()) {
            let node = rng.below(world.nodes.len());
            let mut client = Client {
                node,
                life: world.nodes[node].life,
                waited: false,
                doing: Doing::Waits,
            };
            client.ask(&mut world, &mut rng);
            clients.push(client);
        }
        if failed < failing && world.now > begun + 50 * (1 + failed as u64) {
            let owners = world.owners(0);
            let first = owners.into_iter().find(|&owner| world.nodes[owner].up);
            let first = first.ok_or("no owner is left")?;
            match returns {
                true => world.restart_empty(first),
                false => world.kill(first),
            }
            failed += 1;
        }
        run(&mut world, STEP_MS);
        let mut woken = Vec::new();
        for node in &mut world.nodes {
            let cores = node.cores.iter_mut();
            cores.for_each(|core| core.leases_mut().take_woken(&mut woken));
        }
        for number in woken {
            if matches!(clients[number].doing, Doing::Waits) {
                clients[number].ask(&mut world, &mut rng);
            }
        }
        for (number, client) in clients.iter_mut().enumerate() {
            leases += usize::from(client.step(number, &mut world, &mut rng));
        }
    }
    Ok(leases)
}

#[test]
fn of_all_who_want_a_missing_key_one_computes_it_and_one_more_for_each_owner_that_fails() {
    for seed in seeds(SEEDS) {
        // One that comes back knows nothing of the leases that it gave. Others hear of it one after the other, and refuse its
        // questions until then, so its clients may come to the last owner.
        for (failing, returns, most) in [(0, false, 1), (1, false, 2), (1, true, 4)] {
            let leases = stampede(seed, failing, returns);
            assert!(
                leases
                    .as_ref()
                    .is_ok_and(|leases| (1..=most).contains(leases)),
                "{leases:?} with {failing} failing, returning {returns}\n\
                 replay it: HC_SIM_SEED={seed} ./perf/simulate leases::"
            );
        }
    }
}

/// Clients compute a value again and again, others delete it, replace it or make it stale, and everything fails now and then.
/// What was computed before that was acknowledged must not be stored after it.
fn invalidate(seed: u64) -> Result<(), Broken> {
    struct Write {
        started: u64,
        told: usize,
        ended: Option<u64>,
    }
    /// A lease, since when its holder knows of it, and the command by which it stores the value.
    struct Filled {
        known: u64,
        until: u64,
        token: LeaseToken,
        filled: Option<(u64, usize)>,
    }
    let mut rng = Rng::new(seed);
    let mut world = World::new(settings(3 + rng.below(3)), Rng::new(rng.next_u64()));
    settle(&mut world, 20_000)?;
    let (mut asked, mut writes, mut fills) =
        (Vec::new(), Vec::<Write>::new(), Vec::<Filled>::new());
    let end = world.now + 4_000;
    while world.now < end {
        disturb(&mut world, &mut rng);
        let node = rng.below(world.nodes.len());
        if world.takes_writes(node) {
            match rng.below(13) {
                0 if world.nodes[node].view.joined() => {
                    world.clear(node, What::NamespaceSoftly(Namespace::DEFAULT));
                }
                0..3 => {
                    let (started, ended) = (world.now, None);
                    let told = world.command(node, 0, Action::Delete, Consistency::Quorum);
                    writes.push(Write {
                        started,
                        told,
                        ended,
                    });
                }
                3..5 => {
                    let (started, ended) = (world.now, None);
                    let put = Action::Put {
                        value: ValueIn::Bytes(b"other"),
                        attributes: Some(ValueIn::Bytes(b"other")),
                        expires_at: None,
                    };
                    let told = world.command(node, 0, put, Consistency::Quorum);
                    writes.push(Write {
                        started,
                        told,
                        ended,
                    });
                }
                _ => {
                    let level = [Consistency::One, Consistency::Quorum][rng.below(2)];
                    asked.push(world.command(node, 0, Action::Lease(ASK), level));
                }
            }
        }
        run(&mut world, rng.below(12) as u64);
        world.follow_clears();
        let now = world.now;
        for write in writes.iter_mut().filter(|write| write.ended.is_none()) {
            let is_acknowledged = matches!(world.told[write.told], Some(Told::Written(_)));
            write.ended = is_acknowledged.then_some(now);
        }
        asked.retain(|&asked| {
            if let Some(Told::Due(Some(token))) = world.told[asked] {
                let until = now + rng.below(400) as u64;
                fills.push(Filled {
                    known: now,
                    until,
                    token,
                    filled: None,
                });
            }
            world.told[asked].is_none()
        });
        for fill_of in fills
            .iter_mut()
            .filter(|one| one.filled.is_none() && one.until <= now)
        {
            let node = rng.below(world.nodes.len());
            if world.takes_writes(node) {
                let told = world.command(node, 0, fill(fill_of.token), Consistency::Quorum);
                fill_of.filled = Some((now, told));
            }
        }
    }
    for Filled { known, filled, .. } in &fills {
        let Some((started, told)) = filled else {
            continue;
        };
        if !matches!(world.told[*told], Some(Told::Written(_))) {
            continue;
        }
        let written = writes.iter().map(|write| (write.started, write.ended));
        let made_stale = world.clears.iter().map(|clear| (clear.asked, clear.known));
        let mut between = written
            .chain(made_stale)
            .filter(|(begun, ended)| begun > known && ended.is_some_and(|ended| ended < *started));
        if let Some((begun, _)) = between.next() {
            return Err(format!(
                "stored at {started} under a lease of {known}, though something happened to the key from {begun} on"
            ));
        }
    }
    Ok(())
}

fn disturb(world: &mut World, rng: &mut Rng) {
    let nodes = world.nodes.len();
    let (one, other) = (rng.below(nodes), rng.below(nodes));
    match rng.below(120) {
        0 => {
            world.network = Network {
                loss_percent: rng.below(20),
                duplicate_percent: rng.below(30),
                delay_ms_max: rng.below(60) as u64,
            }
        }
        1 => world.cut.extend([(one, other), (other, one)]),
        2 => {
            world.cut.insert((one, other));
        }
        3 | 4 => world.cut.clear(),
        5 => world.pause(one),
        6 | 7 => (0..nodes).for_each(|node| world.resume(node)),
        8 => world.nodes[one].slow_ms = rng.below(80) as u64,
        9 => {
            let (now, clocks) = (world.now, &mut world.nodes[one].clocks);
            clocks.disturb(now, rng);
        }
        10 if world.survivable() > world.weakness() => world.restart_empty(one),
        _ => {}
    }
}

#[test]
fn what_was_computed_before_a_key_was_written_is_not_stored_after_it() {
    for seed in seeds(SEEDS) {
        if let Err(broken) = invalidate(seed) {
            panic!("{broken}\nreplay it: HC_SIM_SEED={seed} ./perf/simulate leases::");
        }
    }
}

#[cfg(feature = "mutations")]
#[test]
fn planted_faults_of_leases_are_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::GiveLeasesTwice));
    let twice = (0..SEEDS).any(|seed| stampede(seed, 0, false).is_ok_and(|leases| leases > 1));
    plant(Some(Mutation::FillWhateverCame));
    let stale = (0..SEEDS).any(|seed| invalidate(seed).is_err());
    plant(None);
    assert!(twice && stale);
}
