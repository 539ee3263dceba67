//! A burst of writes overtakes the version of a clear or mark that another node picks.
//!
//! Three membership machines with one store each exchange their messages at once, within a single
//! millisecond. So no periodic message can carry the newest version: only confirmations do.

use std::sync::Arc;

use hypercache_data::clock::{Origin, UnixMs};
use hypercache_data::cluster::LocalStore;
use hypercache_data::cluster::membership::{
    Action, Confirmation, Identity, Membership, Message, ProcessId, Seed,
};
use hypercache_data::cluster::rng::Rng;
use hypercache_data::hash::{CoreCount, CoreId, KeyHash};
use hypercache_data::namespace::Namespace;
use hypercache_data::store::{
    EvictionPolicy, Name, NewAttributes, Shard, ShardConfig, Tag, ValueIn,
};
use hypercache_test_support::configs::MEMBERSHIP;

const NODES: usize = 3;
const START_MS: u64 = 1_700_000_000_000;

struct Cluster {
    members: Vec<Membership>,
    stores: Vec<LocalStore>,
    rng: Rng,
    now_ms: u64,
}

fn name_of(node: usize) -> Arc<str> {
    Arc::from(node.to_string())
}

fn member(node: usize) -> Membership {
    let me = Identity {
        id: name_of(node),
        peer_address: name_of(node),
        client_address: name_of(node),
        cluster_port: None,
        process: ProcessId(node as u64 + 1),
    };
    let seeds = (0..NODES).map(|seed| Seed {
        id: Some(name_of(seed)),
        address: name_of(seed),
    });
    let mut member = Membership::new(MEMBERSHIP, me, START_MS, seeds.collect(), START_MS);
    member.set_wall(START_MS, UnixMs(START_MS));
    member
}

fn store(node: usize) -> LocalStore {
    let shard = Shard::new(ShardConfig {
        cores: CoreCount::ONE,
        core: CoreId::new(0),
        items_max: 0,
        bytes_max: 16 << 20,
        value_bytes_max: 100,
        tombstones_max: 100,
        tombstone_ttl_ms: MEMBERSHIP.remember_ms,
        eviction: EvictionPolicy::ALL[0],
    });
    LocalStore::new(shard.unwrap(), Origin::of(&name_of(node), 0))
}

fn tag(text: &str) -> Tag {
    Tag::of(&Namespace::DEFAULT, text.as_bytes())
}

impl Cluster {
    fn joined() -> Self {
        let mut cluster = Self {
            members: (0..NODES).map(member).collect(),
            stores: (0..NODES).map(store).collect(),
            rng: Rng::new(1),
            now_ms: START_MS,
        };
        for _ in 0..30 {
            cluster.now_ms += 100;
            for node in 0..NODES {
                cluster.members[node].tick(cluster.now_ms, &mut cluster.rng);
                cluster.send(node);
            }
        }
        assert!(cluster.members.iter().all(Membership::joined));
        cluster
    }

    fn now(&self) -> UnixMs {
        self.members[0].time_at(self.now_ms)
    }

    fn send(&mut self, from: usize) {
        while let Some(action) = self.members[from].poll_action() {
            if let Action::Send { to, message, .. } = action {
                self.deliver(from, to.parse().unwrap(), &message);
            }
        }
    }

    /// Handles a message and its reply as the control thread does.
    fn deliver(&mut self, from: usize, to: usize, message: &Message) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let message = Message::decode(&bytes).unwrap();
        let (now, wants_confirmation) = (self.now(), message.wants_confirmation);
        let newest = self.stores[to].newest();
        let reply = self.members[to].receive(self.now_ms, &mut self.rng, message);
        self.stores[to].clear(self.members[to].cleared(), now);
        self.stores[to].follow_marks(self.members[to].marks(), now);
        if let Some(reply) = reply {
            self.deliver(to, from, &reply);
        } else if wants_confirmation {
            let mut bytes = Vec::new();
            Confirmation { newest }.encode(&mut bytes);
            self.members[from].confirm(Confirmation::decode(&bytes).unwrap());
        }
    }

    /// Has `node` mark a name, or clear everything. Returns the number of rounds.
    fn invalidate(&mut self, node: usize, name: Option<Name>) -> usize {
        let (now, names) = (self.now(), Vec::from_iter(name));
        for round in 1..=2 {
            let member = &mut self.members[node];
            let what = member.to_forget(self.now_ms, names.is_empty(), names.clone());
            let version = self.stores[node].forget(&what, now);
            match what.everything {
                true => member.clear(self.now_ms, version),
                false => member.mark(self.now_ms, names.clone(), version),
            };
            self.send(node);
            if !self.members[node].is_overtaken(version) {
                return round;
            }
        }
        2
    }

    fn put(&mut self, node: usize, times: usize) {
        let now = self.now();
        let tagged = NewAttributes::default().with_tags(&[tag("t")]).unwrap();
        for _ in 0..times {
            let (hash, value) = (KeyHash::of(b"key"), ValueIn::Bytes(b"old"));
            let put = self.stores[node].put(hash, b"key", value, tagged.get(), None, now);
            put.unwrap();
        }
    }

    fn serves(&mut self, node: usize) -> bool {
        let now = self.now();
        let found = self.stores[node].get(KeyHash::of(b"key"), b"key", now);
        found.is_some()
    }
}

/// Everything, a namespace, a prefix and a tag.
fn kinds() -> [Option<Name>; 4] {
    [
        None,
        Some(Name::namespace(&Namespace::DEFAULT)),
        Name::prefix(&Namespace::DEFAULT, b"k"),
        Some(Name::tag(tag("t"))),
    ]
}

fn survives_after_a_burst(name: Option<Name>) -> bool {
    let mut cluster = Cluster::joined();
    cluster.invalidate(2, Some(Name::tag(tag("other"))));
    cluster.put(0, 5_000);
    assert!(cluster.serves(0));
    cluster.invalidate(2, name);
    cluster.serves(0)
}

#[test]
fn an_invalidation_covers_a_burst_of_writes_on_another_node() {
    for name in kinds() {
        assert!(!survives_after_a_burst(name.clone()), "{name:?}");
    }
}

#[test]
fn an_invalidation_that_is_not_overtaken_takes_one_round() {
    for name in kinds() {
        let mut cluster = Cluster::joined();
        cluster.put(0, 5_000);
        assert_eq!(cluster.invalidate(2, name), 1);
        assert!(!cluster.serves(0));
    }
}

#[cfg(feature = "mutations")]
#[test]
fn a_skipped_repeat_is_found() {
    use hypercache_data::mutation::{Mutation, plant};
    plant(Some(Mutation::SkipRepeat));
    let found = kinds().map(survives_after_a_burst);
    plant(None);
    assert_eq!(found, [true; 4]);
}
