//! Two nodes that compare what they hold, back to back: what they come to hold, and what
//! that costs.

use super::*;
use crate::clock::SteadyMs;
use crate::cluster::message::{
    Hashes, Items, Verdict, partition_digests, put_hash, put_partition_digests,
};
use crate::cluster::repair::DROPPED_KEYS_MAX;
use crate::cluster::repair::serve::{HANDED_BYTES_MAX, HANDED_ITEMS_MAX, SCANNED_KEYS_MAX};
use crate::collections::{Editor, Kind, Value};
use crate::hash::PARTITION_COUNT;
use crate::store::{Content, Digest, Write};

/// What the heads of a request and of its answer take, and more.
const HEADS_BYTES: usize = 512;

/// What passed between two nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Traffic {
    frames: usize,
    /// Of frames and answers.
    bytes: usize,
    /// Entries of exchanges.
    entries: usize,
    /// Items, whichever way.
    items: usize,
}

struct Pair {
    nodes: [Coordinator; 2],
    now: UnixMs,
}

impl Pair {
    /// Two nodes that own everything and may hold so many items each; 0 for any number.
    fn new(items_max: usize) -> Self {
        let nodes = [0, 1].map(|me| {
            let view = view_of(me, 2, 2);
            coordinator_of_size(&format!("n{me}"), &view, items_max)
        });
        Self { nodes, now: NOW }
    }

    /// Has a node hold a key, stamped `at` milliseconds after the beginning.
    fn store(&mut self, node: usize, key: &[u8], at: u64, value: &[u8]) {
        let content = Content::Value {
            value: ValueIn::Bytes(value),
            attributes: Attributes::NONE,
            expires_at: None,
        };
        let version = Version::at(NOW).later(at);
        let hash = KeyHash::of(key);
        let local = self.nodes[node].local_mut();
        let stored = local.apply_copied(from_elsewhere(hash, key, version, content), NOW);
        stored.unwrap();
    }

    /// The same as a write from a client.
    fn write(&mut self, node: usize, key: &[u8], at: u64) {
        let content = Content::Value {
            value: ValueIn::Bytes(b"written"),
            attributes: Attributes::NONE,
            expires_at: None,
        };
        let write = from_elsewhere(KeyHash::of(key), key, Version::at(NOW).later(at), content);
        self.nodes[node].local_mut().apply(write, NOW).unwrap();
    }

    /// Runs one session of a node with the other, which has none of its own.
    fn session(&mut self, asking: usize) -> Traffic {
        let mut traffic = Traffic::default();
        let done = |nodes: &[Coordinator; 2]| nodes[asking].sync().counters().syncs;
        let before = done(&self.nodes);
        let asked = NodeIx(1 - asking as u16);
        while done(&self.nodes) == before {
            let (sequence, frame) = loop {
                // Between sessions: the next is due when its time has come.
                if let Some((sequence, frame)) = self.nodes[asking].poll(asked, Lane::Bulk) {
                    break (sequence, frame.to_vec());
                }
                self.now = UnixMs(self.now.0 + 1_000);
                self.nodes[asking].tick(self.now);
            };
            let mut reply = Vec::new();
            let serving = &mut self.nodes[asked.index()];
            serving.handle_frame(&frame, self.now, &mut reply).unwrap();
            traffic.frames += 1;
            traffic.bytes += frame.len() + reply.len();
            traffic.count(&frame, &reply);
            self.nodes[asking].answered(asked, Lane::Bulk, sequence, &reply, self.now);
        }
        assert_eq!(self.nodes[asking].sync().counters().failed, 0);
        traffic
    }

    fn in_step(&self) -> bool {
        let [one, other] = [0, 1].map(|node| self.nodes[node].local().shard());
        PartitionId::all()
            .all(|partition| one.contents().digest(partition) == other.contents().digest(partition))
    }

    fn keys_scanned(&self) -> [u64; 2] {
        [0, 1].map(|node| self.nodes[node].sync().counters().keys_scanned)
    }
}

impl Traffic {
    /// Counts what a frame and its answer carry, which has bounds.
    fn count(&mut self, frame: &[u8], reply: &[u8]) {
        for body in Frames::new(frame).unwrap() {
            match PeerOp::decode(body.unwrap()).unwrap() {
                PeerOp::Exchange(op) => self.entries += op.entries.iter().count(),
                PeerOp::Offer(_) => self.items += 1,
                PeerOp::CompareMany { .. } | PeerOp::Compare { .. } | PeerOp::Fetch { .. } => {}
                PeerOp::Pull(_) | PeerOp::Evicted(_) | PeerOp::Overwritten { .. } => {}
                op => panic!("{op:?}"),
            }
        }
        let (mut handed, mut handed_bytes) = (0, 0);
        let mut hand = |items: Items<'_>| {
            for write in items.iter() {
                handed += 1;
                handed_bytes += write.key.len() + write.value.map_or(0, <[u8]>::len);
            }
        };
        for body in message::answers(reply).unwrap().1 {
            match Answer::decode(body.unwrap()).unwrap() {
                Answer::Exchanged { items, .. } | Answer::Fetched { items, .. } => hand(items),
                _ => {}
            }
        }
        let item_bytes_max = 64 << 10;
        assert!(handed <= HANDED_ITEMS_MAX && handed_bytes <= HANDED_BYTES_MAX + item_bytes_max);
        self.items += handed;
    }
}

/// So many keys of one partition.
fn keys_of_one_partition(count: usize) -> Vec<[u8; 8]> {
    keys_of(5..6, count)
}

/// So many keys of these partitions together.
fn keys_of(partitions: std::ops::Range<usize>, count: usize) -> Vec<[u8; 8]> {
    let keys = (0_u64..).map(u64::to_le_bytes);
    let here = keys.filter(|key| partitions.contains(&KeyHash::of(key).partition().index()));
    here.take(count).collect()
}

#[test]
fn a_core_says_for_how_long_it_has_nothing_to_do() {
    let mut alone = coordinator("n0", &view_of(0, 1, 1));
    alone.tick(NOW);
    alone.take_activities();
    assert_eq!(alone.quiet_ms(NOW), Some(u64::MAX));

    let mut pair = Pair::new(0);
    assert_eq!(
        pair.nodes[0].quiet_ms(NOW),
        None,
        "it lacks all that it owns"
    );
    pair.session(0);
    let (now, cluster) = (pair.now, &mut pair.nodes[0]);
    cluster.tick(now);
    assert_eq!(cluster.quiet_ms(now), None, "what it did is to be told");
    cluster.take_activities();
    let quiet = cluster.quiet_ms(now).expect("it is in step");
    assert!(quiet >= 1_000, "{quiet} ms to the next session");

    let later = UnixMs(now.0 + 700);
    assert_eq!(
        cluster.quiet_ms(later),
        Some(quiet - 700),
        "it was not told the time"
    );
    cluster.tick(later);
    assert_eq!(cluster.quiet_ms(later), Some(quiet - 700));
    assert!(cluster.poll(NodeIx(1), Lane::Bulk).is_none());

    let _put = start(cluster, put(), Consistency::Quorum);
    assert_eq!(cluster.quiet_ms(later), None, "an command waits");
}

#[test]
fn one_frame_has_few_keys_looked_through_however_much_it_asks() {
    const PARTITIONS: usize = 8;
    let mut pair = Pair::new(0);
    for key in keys_of(0..PARTITIONS, 2 * SCANNED_KEYS_MAX) {
        pair.store(1, &key, 0, b"v");
    }
    let mut frame = vec![FORMAT];
    for partition in PartitionId::all().take(PARTITIONS) {
        let digest = Digest::default();
        let span = partition.into();
        PeerOp::Compare { span, digest }.encode(&mut frame);
    }
    let mut reply = Vec::new();
    pair.nodes[1]
        .handle_frame(&frame, pair.now, &mut reply)
        .unwrap();
    let shard = pair.nodes[1].local().shard();
    let lens = PartitionId::all().map(|partition| shard.contents().stored_len(partition));
    let largest = lens.max().unwrap();
    let scanned = pair.keys_scanned()[1] as usize;
    let bounds = SCANNED_KEYS_MAX - largest..=SCANNED_KEYS_MAX + largest;
    assert!(bounds.contains(&scanned), "{scanned} not in {bounds:?}");
    let answers = message::answers(&reply).unwrap().1;
    let later = answers.filter(|body| {
        let answer = Answer::decode(body.as_ref().copied().unwrap());
        answer.unwrap() == Answer::Refused(Refusal::Later)
    });
    assert!(
        later.count() >= PARTITIONS / 2 - 1,
        "the others are asked again"
    );
}

#[test]
fn one_tick_removes_few_of_the_items_that_were_cleared() {
    const ITEMS: usize = 3 * CLEAR_STEPS;
    let mut pair = Pair::new(0);
    for key in 0..ITEMS as u64 {
        pair.store(0, &key.to_le_bytes(), 0, b"v");
    }
    let cluster = &mut pair.nodes[0];
    cluster.local_mut().clear(Version::at(NOW).later(1), NOW);
    let mut left = ITEMS;
    while left > 0 {
        pair.now = UnixMs(pair.now.0 + 20);
        cluster.tick(pair.now);
        let removed = left - cluster.local().shard().len();
        assert!((1..=CLEAR_STEPS).contains(&removed), "{removed} of {left}");
        left -= removed;
    }
}

#[test]
fn one_tick_drops_few_keys_of_a_partition_that_others_own() {
    const KEYS: usize = 2 * DROPPED_KEYS_MAX + 10;
    let keys = keys_of_one_partition(KEYS);
    let partition = KeyHash::of(&keys[0]).partition();
    let views = [0, 1].map(|me| view_of(me, 2, 1));
    let view = views.iter().find(|view| !view.takes(view.me(), partition));
    let view = view.unwrap();
    let mut cluster = coordinator_of_size("n", view, 0);
    let content = || Content::Value {
        value: ValueIn::Bytes(b"v"),
        attributes: Attributes::NONE,
        expires_at: None,
    };
    for key in &keys {
        let (hash, version) = (KeyHash::of(key), Version::at(NOW));
        let local = cluster.local_mut();
        let stored = local.apply(from_elsewhere(hash, key, version, content()), NOW);
        stored.unwrap();
    }
    cluster.replica.retired_mut().add(partition, SteadyMs(0));
    let owner = view.owners(partition)[0];
    cluster
        .replica
        .retired_mut()
        .in_step(partition, owner, true);
    for second in 1..=3 {
        cluster.env.steady.advance(UnixMs(NOW.0 + 1_000 * second));
    }
    let mut lens = Vec::new();
    while cluster.retired().contains(partition) {
        cluster
            .repair
            .drop_retired(&mut cluster.env, &mut cluster.replica);
        lens.push(cluster.local().shard().contents().stored_len(partition));
    }
    assert_eq!(lens, [KEYS - DROPPED_KEYS_MAX, 10, 0]);
}

#[test]
fn comparing_nodes_in_step_costs_little_and_looks_through_no_key() {
    let mut pair = Pair::new(0);
    for key in 0..60_000_u64 {
        for node in [0, 1] {
            pair.store(node, &key.to_le_bytes(), key, b"v");
        }
    }
    let held = PartitionId::all().filter(|&partition| {
        pair.nodes[0]
            .local()
            .shard()
            .contents()
            .stored_len(partition)
            > 0
    });
    assert_eq!(held.count(), PARTITION_COUNT);

    let traffic = pair.session(0);
    let bytes = traffic.bytes + traffic.frames * HEADS_BYTES;
    assert!(bytes < 48 << 10, "{bytes} bytes, {traffic:?}");
    assert_eq!(pair.keys_scanned(), [0, 0]);
    assert_eq!(pair.nodes[0].sync().missing(), 0);
}

#[test]
fn a_partition_of_many_answers_is_sent_once_and_looked_through_once() {
    const KEYS: usize = 500;
    let value = vec![7; 10 << 10];
    let mut pair = Pair::new(0);
    for key in keys_of_one_partition(KEYS) {
        pair.store(1, &key, 0, &value);
    }
    let traffic = pair.session(0);
    assert!(pair.in_step());
    assert!(traffic.frames > 4, "{traffic:?}");
    assert_eq!((traffic.items, traffic.entries), (KEYS, 0));
    // Each answer has room for few of the items that were asked for.
    let asked = traffic.frames * HANDED_ITEMS_MAX * size_of::<u64>();
    assert!(traffic.bytes < KEYS * (value.len() + 64) + asked + (48 << 10));
    assert_eq!(pair.keys_scanned(), [0, KEYS as u64]);
}

/// A node that restarted empty between an exchange and a fetch answers the fetch with nothing.
/// Has an empty node copy `keys` from two others that hold them, whose answers come by
/// turns, until so many sessions ended well; what passed. One of the others may answer no
/// more from some frame on.
fn copied_from_two(keys: &[[u8; 8]], gone: Option<(u16, usize)>, sessions: u64) -> Traffic {
    let mut nodes =
        [0, 1, 2].map(|me| coordinator_of_size(&format!("n{me}"), &view_of(me, 3, 3), 0));
    for node in &mut nodes[1..] {
        for key in keys {
            let content = Content::Value {
                value: ValueIn::Bytes(b"v"),
                attributes: Attributes::NONE,
                expires_at: None,
            };
            let (hash, version) = (KeyHash::of(key), Version::at(NOW));
            let local = node.local_mut();
            let stored = local.apply(from_elsewhere(hash, key, version, content), NOW);
            stored.unwrap();
        }
    }
    let [asking, others @ ..] = &mut nodes;
    let (mut traffic, mut now, mut sent) = (Traffic::default(), NOW, [0; 3]);
    for round in 0.. {
        assert!(round < 10_000, "it comes to no end");
        let mut quiet = true;
        for node in [1, 2] {
            let asked = NodeIx(node);
            let Some((sequence, frame)) = asking.poll(asked, Lane::Bulk) else {
                continue;
            };
            let frame = frame.to_vec();
            quiet = false;
            sent[usize::from(node)] += 1;
            if gone.is_some_and(|(gone, from)| gone == node && sent[usize::from(node)] > from) {
                asking.failed(asked, Lane::Bulk, sequence, now);
                continue;
            }
            let mut reply = Vec::new();
            let serving = &mut others[usize::from(node) - 1];
            serving.handle_frame(&frame, now, &mut reply).unwrap();
            traffic.frames += 1;
            traffic.bytes += frame.len() + reply.len();
            traffic.count(&frame, &reply);
            asking.answered(asked, Lane::Bulk, sequence, &reply, now);
        }
        if quiet {
            if asking.sync().counters().syncs >= sessions {
                break;
            }
            now = UnixMs(now.0 + 200);
            asking.tick(now);
        }
    }
    assert_eq!(asking.sync().counters().bootstrap_timeouts, 0);
    let shards = [asking.local().shard(), others[0].local().shard()];
    let [copied, held] = shards.map(Shard::len);
    assert_eq!((copied, held), (keys.len(), keys.len()));
    traffic
}

#[test]
fn what_two_nodes_hold_is_copied_from_one_of_them() {
    let keys = keys_of(0..16, 8_000);
    let traffic = copied_from_two(&keys, None, 2);
    assert_eq!(traffic.items, keys.len());
    assert!(traffic.entries < keys.len() / 4, "{traffic:?}");
}

#[test]
fn what_one_of_two_nodes_was_to_send_the_other_sends_when_the_first_is_gone() {
    let keys = keys_of(0..16, 8_000);
    for gone in [(1, 0), (1, 1), (1, 3), (2, 3), (2, 6)] {
        let traffic = copied_from_two(&keys, Some(gone), 1);
        // What was on its way is sent again, no more than that.
        let twice = traffic.items - keys.len();
        assert!(twice <= 2 * HANDED_ITEMS_MAX, "{traffic:?}");
    }
}

#[test]
fn the_answer_to_a_fetch_says_whether_the_partition_is_held() {
    let mut pair = Pair::new(0);
    let key = keys_of_one_partition(1)[0];
    pair.store(1, &key, 0, b"v");
    let mut bytes = Vec::new();
    put_hash(&mut bytes, KeyHash::of(&key));
    let mut frame = vec![FORMAT];
    let fetch = PeerOp::Fetch {
        partition: KeyHash::of(&key).partition(),
        hashes: Hashes(&bytes),
    };
    fetch.encode(&mut frame);
    for held in [false, true] {
        let mut reply = Vec::new();
        pair.nodes[1]
            .handle_frame(&frame, pair.now, &mut reply)
            .unwrap();
        let body = message::answers(&reply).unwrap().1.next().unwrap().unwrap();
        let Answer::Fetched {
            holding,
            done,
            items,
        } = Answer::decode(body).unwrap()
        else {
            panic!("another answer");
        };
        assert_eq!((holding, done, items.iter().count()), (held, 1, 1));
        // Being in step with the only co-owner is enough to hold it.
        pair.session(1);
    }
}

#[test]
fn a_node_that_deals_with_nothing_is_not_asked_for_ever() {
    let mut pair = Pair::new(0);
    for key in keys_of_one_partition(500) {
        pair.store(1, &key, 0, &[7; 10 << 10]);
    }
    for _ in 0..100 {
        pair.now = UnixMs(pair.now.0 + 100);
        pair.nodes[0].tick(pair.now);
        let [asking, asked] = &mut pair.nodes;
        let Some((sequence, frame)) = asking.poll(NodeIx(1), Lane::Bulk) else {
            break;
        };
        let mut reply = Vec::new();
        message::begin_answers(&mut reply, asked.view().terms());
        let head = reply.len();
        for body in Frames::new(frame.parts().0).unwrap().flatten() {
            let op = PeerOp::decode(body).unwrap();
            if matches!(op, PeerOp::Fetch { .. }) {
                let nothing = Answer::Fetched {
                    holding: true,
                    done: 0,
                    items: Items(&[]),
                };
                nothing.encode(&mut reply);
            } else {
                let (mut alone, mut answer) = (vec![FORMAT], Vec::new());
                op.encode(&mut alone);
                asked.handle_frame(&alone, pair.now, &mut answer).unwrap();
                reply.extend_from_slice(&answer[head..]);
            }
        }
        asking.answered(NodeIx(1), Lane::Bulk, sequence, &reply, pair.now);
    }
    assert_eq!(pair.nodes[0].sync().counters().failed, 1);
    let partition = KeyHash::of(&keys_of_one_partition(1)[0]).partition();
    assert!(!pair.nodes[0].holds(partition));
}

#[test]
fn what_either_has_newer_goes_over_once_each_way() {
    const KEYS: usize = 600;
    let value = vec![7; 5 << 10];
    let mut pair = Pair::new(0);
    for (number, key) in keys_of_one_partition(KEYS).iter().enumerate() {
        let number = number as u64;
        match number % 4 {
            // Newer here, newer there, only here, only there.
            0 => {
                pair.store(0, key, number + 1, &value);
                pair.store(1, key, number, &value);
            }
            1 => {
                pair.store(0, key, number, &value);
                pair.store(1, key, number + 1, &value);
            }
            2 => pair.store(0, key, number, &value),
            _ => pair.store(1, key, number, &value),
        }
    }
    let traffic = pair.session(0);
    assert!(pair.in_step());
    assert_eq!(traffic.items, KEYS);
    assert_eq!(traffic.entries, KEYS * 3 / 4);
    // Once for the leaves and once for what is in them.
    assert_eq!(pair.keys_scanned(), [KEYS as u64 * 3 / 2; 2]);
    let counters = *pair.nodes[0].sync().counters();
    let half = KEYS as u64 / 2;
    assert_eq!((counters.keys_pulled, counters.keys_pushed), (half, half));
}

#[test]
fn a_partition_is_not_held_while_a_rope_finds_the_pull_queue_full() {
    let mut pair = Pair::new(0);
    let keys = Vec::from_iter((0..200_u32).map(u32::to_le_bytes));
    let list = Editor::build(Kind::List, (0..70).map(|_| (&[7; 1000][..], Value::None))).unwrap();
    let attributes = Attributes::NONE.as_collection(Kind::List as u8);
    for key in &keys {
        let content = Content::Value {
            value: ValueIn::Bytes(&list),
            attributes: Attributes::of(&attributes),
            expires_at: None,
        };
        let write = from_elsewhere(KeyHash::of(key), key, Version::at(NOW), content);
        pair.nodes[1].local_mut().apply(write, NOW).unwrap();
    }
    let queue = pair.nodes[0].replica.outdated_mut();
    for key in (0..u64::MAX).map(u64::to_le_bytes) {
        let write = WriteOp::tombstone(&key, crate::store::Resident::denial(Version::at(NOW)));
        if !queue.add(KeyHash::of(&key), &write) {
            break;
        }
    }
    pair.session(0);
    let node = &pair.nodes[0];
    assert_eq!(node.local().shard().len(), 0);
    let is_held = |key: &&[u8; 4]| node.replica.holds(KeyHash::of(*key).partition());
    assert_eq!(keys.iter().filter(is_held).count(), 0);
}

#[test]
fn full_nodes_converge_and_then_exchange_nothing() {
    const ITEMS_MAX: u64 = 1_000;
    let mut pair = Pair::new(ITEMS_MAX as usize);
    for node in [0, 1] {
        for key in 0..ITEMS_MAX {
            let name = key | (node as u64) << 32;
            pair.store(node, &name.to_le_bytes(), 0, &[7; 100]);
        }
    }
    // Horizons must pass the tombstones of what was evicted while partitions were copied.
    for session in 0..12 {
        pair.session(session % 2);
        // Overdue tombstones are not exchanged, but forgotten.
        for node in &mut pair.nodes {
            while node.reap(pair.now, 100) {}
        }
    }
    assert!(pair.in_step());
    assert!(!pair.nodes[0].local().shard().is_empty());
    let scanned = pair.keys_scanned();
    pair.session(0);
    pair.session(1);
    assert_eq!(pair.keys_scanned(), scanned);
}

#[test]
fn a_full_node_makes_room_for_items_that_were_hot_at_their_source() {
    for eviction in EvictionPolicy::ALL {
        let nodes = [0, 1]
            .map(|me| coordinator_with(&format!("n{me}"), &view_of(me, 2, 2), 1_000, eviction));
        let mut pair = Pair { nodes, now: NOW };
        for key in 0..1_000_u64 {
            pair.store(0, &(key | 1 << 32).to_le_bytes(), 0, b"cold");
            pair.store(1, &key.to_le_bytes(), 0, b"some are hot");
        }
        let hot: Vec<_> = (0..50_u64).map(u64::to_le_bytes).collect();
        for key in hot.iter().cycle().take(4 * hot.len()) {
            pair.nodes[1].local_mut().get(KeyHash::of(key), key, NOW);
        }
        pair.session(0);
        // Further writes push out whatever is not known to be hot.
        for key in 0..300_u64 {
            pair.store(0, &(key | 2 << 32).to_le_bytes(), 1, b"new");
        }
        let shard = pair.nodes[0].local().shard();
        let has = |key: &&[u8; 8]| shard.peek(KeyHash::of(*key), *key, NOW).is_some();
        assert_eq!(hot.iter().filter(has).count(), hot.len(), "{eviction}");
    }
}

/// How many of 50 hot items a node keeps that copies them from a full one, and then gets more writes.
/// `before_copy` is given the hot keys.
fn hot_items_kept(eviction: EvictionPolicy, before_copy: impl Fn(&mut Pair, &[[u8; 8]])) -> usize {
    let nodes =
        [0, 1].map(|me| coordinator_with(&format!("n{me}"), &view_of(me, 2, 2), 1_000, eviction));
    let mut pair = Pair { nodes, now: NOW };
    pair.session(1);
    for key in 0..1_000_u64 {
        pair.write(1, &key.to_le_bytes(), 0);
    }
    let hot: Vec<_> = (0..50_u64).map(u64::to_le_bytes).collect();
    for key in hot.iter().cycle().take(4 * hot.len()) {
        pair.nodes[1].local_mut().get(KeyHash::of(key), key, NOW);
    }
    before_copy(&mut pair, &hot);
    pair.session(0);
    for key in 0..300_u64 {
        pair.write(0, &(key | 2 << 32).to_le_bytes(), 2);
    }
    let shard = pair.nodes[0].local().shard();
    let has = |key: &&[u8; 8]| shard.peek(KeyHash::of(*key), *key, NOW).is_some();
    hot.iter().filter(has).count()
}

#[test]
fn hot_items_that_were_written_before_their_partition_was_copied_stay_hot() {
    for eviction in EvictionPolicy::ALL {
        let kept = hot_items_kept(eviction, |pair, hot| {
            for key in hot {
                (0..2).for_each(|node| pair.write(node, key, 1));
            }
        });
        assert_eq!(kept, 50, "{eviction}");
    }
}

#[test]
fn a_flood_of_writes_before_the_copy_does_not_push_out_the_hot_items() {
    let kept = hot_items_kept(EvictionPolicy::S3Fifo, |pair, _| {
        (0..1_000_u64).for_each(|key| pair.write(0, &(key | 1 << 32).to_le_bytes(), 0));
    });
    assert_eq!(kept, 50);
}

#[test]
fn a_node_that_owns_nothing_there_has_a_verdict_for_each_partition() {
    let mut here = coordinator("n0", &view_of(0, 2, 1));
    let all: Vec<_> = PartitionId::all()
        .map(|partition| (partition, here.local().shard().contents().digest(partition)))
        .collect();
    let mut bytes = Vec::new();
    put_partition_digests(&mut bytes, &all);
    let digests = partition_digests(&bytes).unwrap();
    let mut frame = vec![FORMAT];
    PeerOp::CompareMany { digests }.encode(&mut frame);
    let mut reply = Vec::new();
    here.handle_frame(&frame, NOW, &mut reply).unwrap();
    let body = message::answers(&reply).unwrap().1.next().unwrap().unwrap();
    let Answer::Compared { verdicts, .. } = Answer::decode(body).unwrap() else {
        panic!("another answer");
    };
    for (partition, verdict) in PartitionId::all().zip(verdicts.iter()) {
        let refused = verdict == Verdict::Refused;
        assert_eq!(refused, !here.view().owns(partition), "{partition:?}");
    }
}

#[test]
fn a_node_that_waits_for_one_owner_does_not_go_on_asking_all_others() {
    const COUNT: u16 = 30;
    let start = |me| coordinator(&format!("n{me}"), &view_of(me, COUNT, 3));
    let mut others: Vec<_> = (1..COUNT).map(start).collect();
    let (mut node, mut now, mut frames) = (start(0), NOW, 0);
    for _ in 0..500 {
        now = UnixMs(now.0 + 20);
        node.tick(now);
        for (other, ix) in others.iter_mut().zip((1..).map(NodeIx)) {
            while let Some((sequence, frame)) = node.poll(ix, Lane::Bulk) {
                let (frame, mut reply) = (frame.to_vec(), Vec::new());
                if ix == NodeIx(1) {
                    node.failed(ix, Lane::Bulk, sequence, now);
                    continue;
                }
                other.handle_frame(&frame, now, &mut reply).unwrap();
                node.answered(ix, Lane::Bulk, sequence, &reply, now);
                frames += 1;
            }
        }
    }
    assert!(node.sync().missing() > 0);
    // Ten seconds are 50 times the shortest interval.
    assert!(frames < 10 * usize::from(COUNT), "{frames} frames");
}

/// Two nodes that were in step, until the second has started again, empty.
fn restarted(items: usize) -> Pair {
    let mut pair = Pair::new(0);
    pair.session(0);
    for key in keys_of_one_partition(items) {
        pair.store(0, &key, 0, b"v");
    }
    let view = view_where(0, 2, 2, |node| {
        node.process.0 = u64::from(&*node.id == "n1")
    });
    pair.nodes[0].set_view(view, pair.now);
    pair
}

#[test]
fn a_restarted_node_is_not_sent_what_it_copies_itself() {
    let mut pair = restarted(100);
    assert_eq!(pair.session(0).items, 0);
    assert_eq!(pair.session(1).items, 100);
}

#[test]
fn a_restarted_node_that_cannot_ask_is_sent_its_items_in_the_second_session() {
    let mut pair = restarted(100);
    pair.session(0);
    assert_eq!(pair.nodes[0].sync().backoff(), 1);
    pair.session(0);
    assert!(pair.in_step());
}

#[test]
fn more_members_mean_more_idle_sessions_only_where_tombstones_demand_them() {
    let sessions = |members: u16, interval_ms_max| {
        let node = |me| coordinator(&format!("n{me}"), &view_of(me, members, 3));
        let (mut asking, mut peers) = (node(0), (1..members).map(node).collect::<Vec<_>>());
        asking.env.config.sync_interval_ms = 1_000;
        asking.env.config.sync_interval_ms_max = interval_ms_max;
        let mut at_start = 0;
        for second in 0..200 {
            let now = UnixMs(NOW.0 + second * 1_000);
            asking.tick(now);
            for (ix, peer) in (1..).map(NodeIx).zip(&mut peers) {
                while let Some((sequence, frame)) = asking.poll(ix, Lane::Bulk) {
                    let mut reply = Vec::new();
                    peer.handle_frame(&frame.to_vec(), now, &mut reply).unwrap();
                    asking.answered(ix, Lane::Bulk, sequence, &reply, now);
                }
            }
            if second == 50 {
                at_start = asking.sync().counters().syncs;
            }
        }
        asking.sync().counters().syncs - at_start
    };
    let (few, many) = (sessions(5, u64::MAX), sessions(17, u64::MAX));
    assert!(many > 0 && many < few * 3 / 2, "{few} and {many} sessions");
    assert!(sessions(17, 8_000) > 3 * few);
}

/// A write that a third node stamped.
fn from_elsewhere<'a>(
    hash: KeyHash,
    key: &'a [u8],
    version: Version,
    content: Content<'a>,
) -> Write<'a> {
    Write {
        hash,
        key,
        version,
        origin: Origin(7),
        content,
    }
}
