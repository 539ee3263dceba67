//! The laws of the slot map, checked on seeded random clusters.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::map::Shard;
use super::{CurrentMap, Library, Port, RequestContext, Routing, SlotMap};
use crate::clock::NodeHash;
use crate::cluster::membership::{ClusterPort, ProcessId, State};
use crate::cluster::pubsub::Topic;
use crate::cluster::rng::Rng;
use crate::cluster::view::Node;
use crate::cluster::zone::Zone;
use crate::cluster::{NodeIx, View};
use crate::hash::{CoreCount, PartitionId, Placement};
use crate::keyspace::partition_set::PartitionSet;
use crate::settings::{Invocation, Settings};

const SEEDS: u64 = 40;
const SEED_PORT: u16 = 7000;

struct Cluster {
    rng: Rng,
    settings: Settings,
    zones: usize,
    copies: usize,
    nodes: Vec<Node>,
    /// By node: its view, and the map of each core.
    states: Vec<(View, Vec<Rc<CurrentMap>>)>,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let Ok(Invocation::Run(mut settings)) = Settings::from([], [], "n") else {
            panic!("the defaults are refused");
        };
        settings.placement = Placement::Slots;
        settings.redis_cluster_local_zone = rng.below(3) == 0;
        settings.redis_cluster_shards = [1, 40, 40][rng.below(3)];
        let mut cluster = Self {
            settings: *settings,
            zones: 1 + rng.below(3),
            copies: 1 + rng.below(3),
            nodes: Vec::new(),
            states: Vec::new(),
            rng,
        };
        (0..2 + cluster.rng.below(4)).for_each(|_| cluster.add_node());
        cluster.disturb();
        cluster
    }

    fn add_node(&mut self) {
        let (index, cores) = (self.nodes.len(), 1 + self.rng.below(3));
        let id = format!("n{index}");
        let port = ClusterPort {
            host: id.as_str().into(),
            seed: SEED_PORT,
            cores: CoreCount::new(cores).unwrap(),
        };
        self.nodes.push(Node {
            id: id.as_str().into(),
            hash: NodeHash::of(&id),
            process: ProcessId(index as u64),
            zone: Zone::parse(&format!("z{}", index % self.zones)).unwrap(),
            cluster_port: Some(Arc::new(port)),
            ..View::alone("n", 1, 1).members()[0].clone()
        });
    }

    /// Has some nodes drain, copy, fall behind or die, and the others recover. All learn of it.
    fn disturb(&mut self) {
        let spared = self.rng.below(self.nodes.len());
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let fault = (index != spared).then(|| self.rng.below(8));
            node.draining = fault == Some(0);
            node.holding = fault != Some(1);
            node.state = [State::Alive, State::Dead][usize::from(fault == Some(2))];
            node.takes_clients = fault.is_none_or(|fault| fault > 3);
        }
        self.follow(0);
    }

    /// Gives each node a new view, in which it misses the pings of so many others in a hundred.
    fn follow(&mut self, silent_percent: usize) {
        for me in 0..self.nodes.len() {
            let seen = self.nodes.iter().enumerate().map(|(index, node)| {
                let is_heard = index == me || self.rng.below(100) >= silent_percent;
                let mut node = node.clone();
                node.takes_clients &= is_heard;
                (NodeIx(index as u16), node)
            });
            let view = View::settled(NodeIx(me as u16), seen.collect(), self.copies, 8);
            let port = self.nodes[me].cluster_port.as_ref().unwrap();
            let map = SlotMap::of(&view, port, &self.settings);
            if let Some((old, cores)) = self.states.get_mut(me) {
                *old = view;
                cores.iter().for_each(|it| _ = it.set(map.clone(), true));
                continue;
            }
            let (patience, reads) = (Duration::ZERO, Arc::default());
            let current =
                |core| CurrentMap::new(core, port.cores, patience, map.clone(), Arc::clone(&reads));
            let cores = port.cores.cores().map(current).collect();
            self.states.push((view, cores));
        }
    }

    /// The maps that living nodes give out.
    fn maps(&self) -> Vec<SlotMap> {
        let states = self.states.iter().zip(&self.nodes);
        let alive = states.filter(|(_, node)| node.state == State::Alive);
        Vec::from_iter(alive.map(|((_, cores), _)| cores[0].map.borrow().clone()))
    }

    fn connect(&self, node: usize, port: u16) -> Routing {
        let cores = &self.states[node].1;
        match port - SEED_PORT {
            0 => Routing::new(Rc::clone(&cores[cores.len() - 1]), Port::Seed),
            next => Routing::new(Rc::clone(&cores[usize::from(next) - 1]), Port::OfCore),
        }
    }

    fn connect_to(&self, shard: &Shard) -> Routing {
        self.connect(shard.node.index(), shard.port)
    }

    /// How often the shards of a map cover a partition: at least, and at most.
    fn coverage(&self, map: &SlotMap, scope: fn(&Routing) -> Option<PartitionSet>) -> [usize; 2] {
        let shards = map.named_shards().into_iter();
        let sets = Vec::from_iter(shards.map(|it| scope(&self.connect_to(it)).unwrap()));
        let count = |partition| sets.iter().filter(|it| it.contains(partition)).count();
        let counts = BTreeSet::from_iter(PartitionId::all().map(count));
        [counts.first(), counts.last()].map(|it| *it.unwrap())
    }
}

/// Whether a map stays in one zone, or need not. The shards of several zones each cover all keys with their own.
fn is_of_one_zone(cluster: &Cluster, map: &SlotMap) -> bool {
    let zone = |shard: &Shard| cluster.nodes[shard.node.index()].zone;
    let shards = map.named_shards();
    !cluster.settings.redis_cluster_local_zone
        || shards.iter().all(|it| zone(it) == zone(shards[0]))
}

#[test]
fn redirects_end_although_views_differ() {
    let mut redirects = 0;
    for seed in 0..SEEDS {
        let mut cluster = Cluster::new(seed);
        cluster.follow([0, 30][seed as usize % 2]);
        let libraries = [&Library::UNKNOWN, &Library::UNNAMED, &Library::GLIDE];
        for key in 0..60_u8 {
            let library = libraries[usize::from(key) % libraries.len()];
            let mut at = (cluster.rng.below(cluster.nodes.len()), SEED_PORT + 1);
            let mut path = Vec::new();
            while let Err(moved) = cluster.connect(at.0, at.1).route(
                &[key],
                RequestContext::Alone,
                Duration::default,
                || library,
            ) {
                path.push(at);
                let mut line = Vec::new();
                moved.write(&mut line);
                let line = String::from_utf8(line).unwrap();
                let (_, address) = line.trim_end().split_once(" n").unwrap();
                let (node, port) = address.split_once(':').unwrap();
                at = (node.parse().unwrap(), port.parse().unwrap());
                assert!(
                    !path.contains(&at),
                    "seed {seed}, {}: {path:?}",
                    library.name
                );
            }
            redirects += path.len();
        }
    }
    assert!(redirects > 1_000, "{redirects}");
}

#[test]
fn shards_count_each_key_once() {
    for seed in 0..SEEDS {
        let cluster = Cluster::new(seed);
        for map in cluster
            .maps()
            .iter()
            .filter(|it| is_of_one_zone(&cluster, it))
        {
            assert_eq!(
                cluster.coverage(map, Routing::counted),
                [1, 1],
                "seed {seed}"
            );
        }
    }
}

#[test]
fn shards_count_each_subscriber_once() {
    for seed in 0..SEEDS {
        let cluster = Cluster::new(seed);
        let cores = cluster.states.iter().enumerate();
        let cores = cores.flat_map(|(node, it)| it.1.iter().map(move |it| (node, it.core)));
        let cores = Vec::from_iter(cores);
        let Some(map) = cluster
            .maps()
            .into_iter()
            .find(|it| is_of_one_zone(&cluster, it))
        else {
            continue;
        };
        for library in [&Library::UNKNOWN, &Library::REDIS_PY] {
            for topic in [Topic::Channel, Topic::ShardChannel, Topic::Pattern] {
                let mut counted = Vec::new();
                for shard in map.named_shards() {
                    let (routing, me) = (cluster.connect_to(shard), shard.node.index());
                    let view = &cluster.states[me].0;
                    if !routing.reports_subscribers((topic, b"room"), library) {
                        continue;
                    }
                    let scope = routing.census_scope(topic, library, view);
                    counted.extend(cores.iter().filter(|&&(node, core)| match node == me {
                        true => !scope.skips_other_cores || core == routing.current.core,
                        false => !scope.skipped_nodes.contains(&NodeIx(node as u16)),
                    }));
                }
                counted.sort_by_key(|&(node, core): &(usize, _)| (node, core));
                assert_eq!(counted, cores, "seed {seed}, {topic:?}");
            }
        }
    }
}

#[test]
fn an_old_map_misses_no_key() {
    for seed in 0..SEEDS / 4 {
        let mut cluster = Cluster::new(seed);
        let mut maps = cluster.maps();
        for _ in 0..3 {
            if cluster.rng.below(3) == 0 {
                cluster.add_node();
            }
            cluster.disturb();
            maps.extend(cluster.maps());
        }
        for map in &maps {
            assert!(
                cluster.coverage(map, Routing::listed)[0] >= 1,
                "seed {seed}"
            );
        }
        let for_new_client = |it: &Routing| it.listed_for_new_client().or_else(|| it.listed());
        for map in cluster
            .maps()
            .iter()
            .filter(|it| is_of_one_zone(&cluster, it))
        {
            assert_eq!(cluster.coverage(map, for_new_client), [1, 1], "seed {seed}");
        }
    }
}

#[test]
fn a_connection_from_before_a_change_keeps_the_old_slots() {
    let mut narrowed = 0;
    for seed in 0..SEEDS / 4 {
        let mut cluster = Cluster::new(seed);
        let old = cluster.connect(0, SEED_PORT + 1);
        let layout = old.current.layout();
        cluster.disturb();
        if old.current.layout() != layout {
            assert_eq!(old.listed_for_new_client(), None, "seed {seed}");
            let new = cluster.connect(0, SEED_PORT + 1);
            narrowed += usize::from(new.listed_for_new_client().is_some());
        }
    }
    assert!(narrowed > 0);
}
