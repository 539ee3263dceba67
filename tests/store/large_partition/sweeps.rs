//! Anti-entropy of a large partition between two nodes.

use std::sync::Arc;

use hypercache_data::clock::{NodeHash, Origin, UnixMs, Version};
use hypercache_data::cluster::coordinator::{Config, Lane};
use hypercache_data::cluster::membership::State;
use hypercache_data::cluster::message::{FORMAT, PeerOp, WriteOp};
use hypercache_data::cluster::repair::SPAN_KEYS_MAX;
use hypercache_data::cluster::view::Node;
use hypercache_data::cluster::zone::Zone;
use hypercache_data::cluster::{Coordinator, LocalStore, NodeIx, View};
use hypercache_data::hash::KeyHash;
use hypercache_data::store::Shard;

use crate::configs::COORDINATOR;
use crate::support::{NOW, read, roomy, value, write};
use crate::tagged;

const KEYS: usize = 30_000;

/// What a frame may scan.
const SCANNED_KEYS_MAX: usize = 4 << 10;

/// Enough for a sweep of several round trips.
const FEW_KEYS: usize = 10_000;

/// Node 0 runs the sessions. Neither node holds a partition before its first.
struct Pair {
    nodes: [Coordinator; 2],
    now: UnixMs,
}

/// The first `count` nodes of the cluster with this name.
fn view(name: u32, me: u16, count: u16, replication: usize) -> Arc<View> {
    let node = |index: u16| Node {
        hash: NodeHash::of(&format!("{name}-{index}")),
        id: format!("{name}-{index}").into(),
        peer_address: "".into(),
        peer_ip: None,
        process: Default::default(),
        client_address: "".into(),
        cluster_port: None,
        redis_address: None,
        spare_ports: 0,
        abstention: Default::default(),
        takes_clients: false,
        state: State::Alive,
        incarnation: 1,
        placed: true,
        holding: true,
        draining: false,
        zone: Zone::NONE,
    };
    let nodes = (0..count).map(|index| (NodeIx(index), node(index)));
    Arc::new(View::settled(NodeIx(me), nodes.collect(), replication, 8))
}

fn at(ms: u64) -> Version {
    Version::at(NOW).later(ms)
}

fn store(node: &mut Coordinator, keys: &[Vec<u8>], ms: u64) {
    for key in keys {
        let write = write(key, at(ms).get(), 1, value(b"v"));
        node.local_mut().apply_copied(write, NOW).unwrap();
    }
}

fn shard(node: &Coordinator) -> &Shard {
    node.local().shard()
}

fn scanned(node: &Coordinator) -> usize {
    node.sync().counters().keys_scanned as usize
}

impl Pair {
    fn new() -> Self {
        Self::of(|me| view(0, me, 2, 2))
    }

    fn of(view: impl Fn(u16) -> Arc<View>) -> Self {
        let nodes = [0, 1].map(|me| {
            let config = Config {
                span_keys_max: SPAN_KEYS_MAX,
                ..COORDINATOR
            };
            let origin = Origin::of(&format!("n{me}"), 0);
            let local = LocalStore::new(Shard::new(roomy()).unwrap(), origin);
            Coordinator::new(config, local, view(me), 1, NOW)
        });
        Self { nodes, now: NOW }
    }

    /// Runs one session, and calls `meanwhile` after each frame. No turn may scan many keys.
    fn session(&mut self, mut meanwhile: impl FnMut(&mut [Coordinator; 2])) {
        let syncs = self.nodes[0].sync().counters().syncs;
        while self.nodes[0].sync().counters().syncs == syncs {
            let before = self.nodes.each_ref().map(scanned);
            let [asking, asked] = &mut self.nodes;
            if let Some((sequence, frame)) = asking.poll(NodeIx(1), Lane::Bulk) {
                let mut reply = Vec::new();
                asked
                    .handle_frame(&frame.to_vec(), self.now, &mut reply)
                    .unwrap();
                asking.answered(NodeIx(1), Lane::Bulk, sequence, &reply, self.now);
            } else {
                self.now = UnixMs(self.now.0 + 1_000);
                assert!(self.now.0 < NOW.0 + 100_000, "no session is due");
                asking.tick(self.now);
            }
            for (node, before) in self.nodes.iter().zip(before) {
                let keys = scanned(node) - before;
                assert!(keys <= SCANNED_KEYS_MAX, "one turn scanned {keys} keys");
            }
            assert_eq!(self.nodes[0].sync().counters().failed, 0);
            meanwhile(&mut self.nodes);
        }
    }
}

#[test]
fn either_node_gets_what_it_lacks_in_short_turns() {
    let (keys, partition) = tagged(KEYS);
    for (first, second) in [(0, KEYS), (KEYS, 0), (KEYS / 3, KEYS - KEYS / 3)] {
        let mut pair = Pair::new();
        store(&mut pair.nodes[0], &keys[..first], 0);
        store(&mut pair.nodes[1], &keys[KEYS - second..], 0);
        pair.session(|_| {});
        let [one, other] = pair.nodes.each_ref().map(shard);
        assert_eq!((one.len(), other.len()), (KEYS, KEYS));
        assert_eq!(
            one.contents().digest(partition),
            other.contents().digest(partition)
        );
        assert!(pair.nodes[0].holds(partition));
    }
}

#[test]
fn one_difference_costs_one_span() {
    let (keys, partition) = tagged(KEYS);
    let mut pair = Pair::new();
    pair.nodes.iter_mut().for_each(|node| store(node, &keys, 0));
    store(&mut pair.nodes[1], &keys[777..778], 1);
    pair.session(|_| {});
    let [one, other] = pair.nodes.each_ref().map(shard);
    assert_eq!(
        one.contents().digest(partition),
        other.contents().digest(partition)
    );
    let most = 2 * SPAN_KEYS_MAX;
    assert!(pair.nodes.iter().all(|node| scanned(node) <= most));
}

#[test]
fn a_retired_partition_hands_over_a_write_during_its_sweep() {
    let (keys, partition) = tagged(FEW_KEYS);
    let name = (0..)
        .find(|&name| view(name, 1, 2, 1).owns(partition))
        .unwrap();
    let mut pair = Pair::of(|me| view(name, me, 1 + me, 1));
    let [former, owner] = &mut pair.nodes;
    store(former, &keys[1..], 0);
    store(owner, &keys[1..], 1);
    former.set_view(view(name, 0, 2, 1), NOW);
    let mut late = Some(&keys[0]);
    pair.session(|[former, _]| {
        if let Some(key) = late.take_if(|_| scanned(former) > FEW_KEYS) {
            let (mut frame, write) = (vec![FORMAT], write(key, at(2).get(), 1, value(b"late")));
            PeerOp::Apply(WriteOp::of(&write)).encode(&mut frame);
            former.handle_frame(&frame, NOW, &mut Vec::new()).unwrap();
        }
    });
    assert_eq!((late, read(shard(&pair.nodes[1]), &keys[0])), (None, None));
    pair.session(|_| {});
    assert_eq!(read(shard(&pair.nodes[1]), &keys[0]), Some(&b"late"[..]));
    pair.session(|_| {});
    for _ in 0..FEW_KEYS / 100 {
        pair.nodes[0].tick(UnixMs(pair.now.0 + 1_000));
    }
    assert!(shard(&pair.nodes[0]).is_empty());
}

/// Defines a test that the scenario holds, and one that it does not with the fault.
macro_rules! rule {
    ($scenario:ident, broken by $fault:ident) => {
        mod $scenario {
            #[test]
            fn holds() {
                assert!(super::$scenario());
            }

            #[cfg(feature = "mutations")]
            #[test]
            fn its_fault_is_found() {
                use hypercache_data::mutation::{Mutation, plant};
                plant(Some(Mutation::$fault));
                let holds = super::$scenario();
                plant(None);
                assert!(!holds);
            }
        }
    };
}

rule!(items_below_the_floor_are_copied, broken by AdoptBeforeFetch);
fn items_below_the_floor_are_copied() -> bool {
    let (keys, partition) = tagged(FEW_KEYS);
    let mut pair = Pair::new();
    store(&mut pair.nodes[1], &keys, 0);
    pair.nodes[1].local_mut().raise_floor(partition, at(5));
    pair.session(|_| {});
    let copy = shard(&pair.nodes[0]);
    copy.len() == FEW_KEYS && copy.floors().floor(partition) == at(5)
}

rule!(a_new_holder_drops_a_late_old_value, broken by SweepOnce);
fn a_new_holder_drops_a_late_old_value() -> bool {
    let (keys, partition) = tagged(FEW_KEYS);
    let mut pair = Pair::new();
    store(&mut pair.nodes[1], &keys[1..], 0);
    pair.nodes[1].local_mut().raise_floor(partition, at(5));
    let mut has_arrived = false;
    pair.session(|[copy, _]| {
        if !has_arrived && read(shard(copy), &keys[1]).is_some() {
            store(copy, &keys[..1], 0);
            has_arrived = read(shard(copy), &keys[0]).is_some();
        }
    });
    assert!(has_arrived);
    read(shard(&pair.nodes[0]), &keys[0]).is_none()
}

rule!(a_new_holder_denies_what_was_forgotten_meanwhile, broken by InheritFirstFloor);
fn a_new_holder_denies_what_was_forgotten_meanwhile() -> bool {
    let (keys, _) = tagged(FEW_KEYS);
    let (others, last) = keys.split_at(FEW_KEYS - 1);
    let mut pair = Pair::new();
    // The oldest arrival is evicted first.
    store(&mut pair.nodes[1], last, 5);
    store(&mut pair.nodes[1], others, 0);
    let hash = KeyHash::of(&last[0]);
    let source = pair.nodes[1].local_mut().shard_mut();
    source.set_horizon(hash.partition(), Some(Version::ZERO));
    pair.session(|[copy, source]| {
        if !shard(copy).is_empty() && shard(source).len() == FEW_KEYS {
            source.local_mut().shard_mut().evict(1);
        }
    });
    assert_eq!(read(shard(&pair.nodes[0]), &last[0]), None);
    let known = pair.nodes[0].local().known(hash, &last[0]);
    known.is_some_and(|known| known.version >= at(5))
}

rule!(the_version_of_a_denied_key_never_falls, broken by DropAboveFloor);
fn the_version_of_a_denied_key_never_falls() -> bool {
    let (keys, partition) = tagged(FEW_KEYS);
    let mut pair = Pair::new();
    pair.session(|_| {});
    store(&mut pair.nodes[0], &keys, 3);
    store(&mut pair.nodes[1], &keys[1..], 4);
    pair.nodes[1].local_mut().raise_floor(partition, at(5));
    let mut never_fell = true;
    pair.session(|[owner, _]| {
        let known = owner.local().known(KeyHash::of(&keys[0]), &keys[0]);
        never_fell &= known.is_some_and(|known| known.version >= at(3));
    });
    assert_eq!(read(shard(&pair.nodes[0]), &keys[0]), None);
    never_fell
}
