//! Hinted handoff: writes that an owner missed, queued until it is back.
//!
//! Only the newest write per node and key is kept. Hints have a TTL, and their count and bytes are
//! limited per node and in total. Dropped hints are counted and left to anti-entropy. Hints are
//! replayed in batches, oldest first. A hint is removed when its node has responded to exactly that
//! write.
//!
//! A hint never counts towards a quorum.

use std::collections::BTreeMap;

use super::message::{Items, WriteOp};
use super::view::NodeIx;
use crate::clock::{Origin, SteadyMs, Version};
use crate::mutation::{Mutation, planted};

/// How many hints one replay sends.
pub const REPLAY_BATCH: usize = 256;

/// Approximate cost of a hint's two map entries, on top of its write and the copy of its key.
const OVERHEAD_BYTES: usize = 128;

/// Limits on queued hints.
#[derive(Clone, Copy, Debug)]
pub struct HintLimits {
    /// How long a hint is kept.
    pub ttl_ms: u64,
    /// Hints for one node.
    pub per_node: usize,
    /// Bytes for one node.
    pub per_node_bytes: usize,
    /// Hints for all nodes.
    pub total: usize,
    /// Bytes for all nodes.
    pub total_bytes: usize,
}

/// Cumulative hint counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintCounters {
    /// Hints queued.
    pub queued: u64,
    /// Hints delivered.
    pub replayed: u64,
    /// Hints that exceeded their TTL.
    pub expired: u64,
    /// Hints dropped at a per-node limit.
    pub dropped: u64,
    /// Hints dropped at a total limit.
    pub global_dropped: u64,
    /// Undeliverable hints: the node was removed, no longer owns the key, or refused the write.
    pub discarded: u64,
}

#[derive(Debug)]
struct Hint {
    version: Version,
    origin: Origin,
    added_at: SteadyMs,
    key_len: usize,
    /// A frame containing only this write.
    encoded: Vec<u8>,
}

impl Hint {
    fn write(&self) -> Option<WriteOp<'_>> {
        Items(&self.encoded[1..]).iter().next()
    }

    fn charge(&self) -> usize {
        self.encoded.len() + self.key_len + OVERHEAD_BYTES
    }
}

/// The hints for one node, oldest first.
#[derive(Debug, Default)]
struct NodeHints {
    hints: BTreeMap<u64, Hint>,
    by_key: BTreeMap<Vec<u8>, u64>,
    bytes: usize,
    /// Whether a hint was dropped or expired since the last `take_lost`.
    lost_any: bool,
}

impl NodeHints {
    fn remove(&mut self, number: u64) -> Option<Hint> {
        let hint = self.hints.remove(&number)?;
        self.bytes -= hint.charge();
        if let Some(write) = hint.write() {
            self.by_key.remove(write.key);
        }
        Some(hint)
    }
}

/// The hints of one core.
#[derive(Debug)]
pub struct Hints {
    limits: HintLimits,
    nodes: Vec<NodeHints>,
    count: usize,
    bytes: usize,
    next_number: u64,
    counters: HintCounters,
}

impl Hints {
    /// Creates an empty hint store.
    pub fn new(limits: HintLimits) -> Self {
        Self {
            limits,
            nodes: Vec::new(),
            count: 0,
            bytes: 0,
            next_number: 0,
            counters: HintCounters::default(),
        }
    }

    /// How many hints are kept.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no hints.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The hints' approximate memory use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The cumulative counters.
    pub fn counters(&self) -> &HintCounters {
        &self.counters
    }

    /// The number of hints for one node.
    pub fn len_for(&self, node: NodeIx) -> usize {
        self.nodes
            .get(node.index())
            .map_or(0, |node| node.hints.len())
    }

    /// Queues a write for a node.
    pub fn add(&mut self, node: NodeIx, write: &WriteOp<'_>, now: SteadyMs) {
        if planted(Mutation::SkipHints) {
            return;
        }
        if self.nodes.len() <= node.index() {
            self.nodes.resize_with(node.index() + 1, NodeHints::default);
        }
        let kept = &mut self.nodes[node.index()];
        if let Some(&number) = kept.by_key.get(write.key) {
            let newer = kept.hints.get(&number).is_some_and(|hint| {
                (hint.version, hint.origin) >= (write.version, write.origin)
                    || planted(Mutation::KeepFirstHint)
            });
            if newer {
                return;
            }
            if let Some(old) = kept.remove(number) {
                self.count -= 1;
                self.bytes -= old.charge();
            }
        }
        let mut encoded = vec![super::message::FORMAT];
        write.encode(&mut encoded);
        let hint = Hint {
            version: write.version,
            origin: write.origin,
            added_at: now,
            key_len: write.key.len(),
            encoded,
        };
        let charge = hint.charge();
        if kept.hints.len() >= self.limits.per_node
            || kept.bytes + charge > self.limits.per_node_bytes
        {
            self.counters.dropped += 1;
            kept.lost_any = true;
            return;
        }
        if self.count >= self.limits.total || self.bytes + charge > self.limits.total_bytes {
            self.counters.global_dropped += 1;
            kept.lost_any = true;
            return;
        }
        kept.by_key.insert(write.key.to_vec(), self.next_number);
        kept.hints.insert(self.next_number, hint);
        kept.bytes += charge;
        self.next_number += 1;
        self.count += 1;
        self.bytes += charge;
        self.counters.queued += 1;
    }

    /// The oldest hints for a node, [`REPLAY_BATCH`] at most, each with its number.
    pub fn oldest(&self, node: NodeIx) -> impl Iterator<Item = (u64, WriteOp<'_>)> {
        let hints = self.nodes.get(node.index()).map(|node| node.hints.iter());
        hints
            .into_iter()
            .flatten()
            .take(REPLAY_BATCH)
            .filter_map(|(&number, hint)| Some((number, hint.write()?)))
    }

    /// Removes a delivered hint.
    pub fn replayed(&mut self, node: NodeIx, number: u64) {
        if self.forget(node, number) {
            self.counters.replayed += 1;
        }
    }

    /// Removes a hint that the node will never accept.
    pub fn refused(&mut self, node: NodeIx, number: u64) {
        if self.forget(node, number) {
            self.counters.discarded += 1;
        }
    }

    /// Forgets all hints for a node that left.
    pub fn forget_node(&mut self, node: NodeIx) {
        if let Some(kept) = self.nodes.get_mut(node.index()) {
            let gone = std::mem::take(kept);
            self.count -= gone.hints.len();
            self.bytes -= gone.bytes;
            self.counters.discarded += gone.hints.len() as u64;
        }
    }

    /// Drops expired hints, at most `steps_max` per node.
    pub fn expire(&mut self, now: SteadyMs, steps_max: usize) {
        for index in 0..self.nodes.len() {
            for _ in 0..steps_max {
                let oldest = self.nodes[index].hints.first_key_value();
                let Some((&number, hint)) = oldest else {
                    break;
                };
                if now.since(hint.added_at) < self.limits.ttl_ms {
                    break;
                }
                self.forget(NodeIx(index as u16), number);
                self.nodes[index].lost_any = true;
                self.counters.expired += 1;
            }
        }
    }

    /// Takes the nodes that lost hints to a limit or the TTL. Only anti-entropy can repair them.
    pub fn take_lost(&mut self) -> impl Iterator<Item = NodeIx> {
        let nodes = self.nodes.iter_mut().enumerate();
        nodes.filter_map(|(index, node)| {
            std::mem::take(&mut node.lost_any).then_some(NodeIx(index as u16))
        })
    }

    fn forget(&mut self, node: NodeIx, number: u64) -> bool {
        let kept = self.nodes.get_mut(node.index());
        let Some(hint) = kept.and_then(|kept| kept.remove(number)) else {
            return false;
        };
        self.count -= 1;
        self.bytes -= hint.charge();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Attributes;

    const LIMITS: HintLimits = HintLimits {
        ttl_ms: 1_000,
        per_node: 3,
        per_node_bytes: 10_000,
        total: 4,
        total_bytes: 20_000,
    };
    const A: NodeIx = NodeIx(0);
    const B: NodeIx = NodeIx(1);

    fn write(key: &[u8], version: u64) -> WriteOp<'_> {
        WriteOp {
            key,
            version: Version::new(version).unwrap(),
            origin: Origin(1),
            value: Some(b"value"),
            attributes: Attributes::NONE,
            expires_at: None,
            heat: Default::default(),
        }
    }

    fn kept(hints: &Hints, node: NodeIx) -> Vec<(Vec<u8>, u64)> {
        let oldest = hints.oldest(node);
        oldest
            .map(|(_, write)| (write.key.to_vec(), write.version.get()))
            .collect()
    }

    #[test]
    fn the_newest_write_of_a_key_is_kept_whatever_the_order() {
        let mut hints = Hints::new(LIMITS);
        for version in [2, 5, 3] {
            hints.add(A, &write(b"k", version), SteadyMs(0));
        }
        assert_eq!(kept(&hints, A), [(b"k".to_vec(), 5)]);
        assert_eq!(hints.len(), 1);
    }

    #[test]
    fn a_hint_older_than_its_ttl_is_dropped_and_counted() {
        let mut hints = Hints::new(LIMITS);
        hints.add(A, &write(b"old", 1), SteadyMs(0));
        hints.add(A, &write(b"young", 1), SteadyMs(500));
        hints.expire(SteadyMs(1_000), 10);
        assert_eq!(kept(&hints, A), [(b"young".to_vec(), 1)]);
        assert_eq!(hints.counters().expired, 1);
        assert_eq!(hints.take_lost().collect::<Vec<_>>(), [A]);
        assert_eq!(hints.take_lost().count(), 0);
    }

    #[test]
    fn caps_of_one_node_and_of_all_hold_and_are_counted_apart() {
        let mut hints = Hints::new(LIMITS);
        for key in [b"a", b"b", b"c", b"d"] {
            hints.add(A, &write(key, 1), SteadyMs(0));
        }
        assert_eq!((hints.len(), hints.counters().dropped), (3, 1));
        hints.add(B, &write(b"a", 1), SteadyMs(0));
        hints.add(B, &write(b"b", 1), SteadyMs(0));
        assert_eq!((hints.len(), hints.counters().global_dropped), (4, 1));
    }

    #[test]
    fn hints_for_a_node_that_was_removed_do_not_count_as_dropped_for_a_bound() {
        let mut hints = Hints::new(LIMITS);
        hints.add(A, &write(b"a", 1), SteadyMs(0));
        hints.add(B, &write(b"a", 1), SteadyMs(0));
        hints.forget_node(A);
        let (number, _) = hints.oldest(B).next().unwrap();
        hints.refused(B, number);
        assert_eq!((hints.len(), hints.bytes()), (0, 0));
        let counters = hints.counters();
        assert_eq!((counters.discarded, counters.dropped), (2, 0));
    }

    #[test]
    fn bytes_are_bounded() {
        let mut hints = Hints::new(LIMITS);
        let value = vec![0; 6_000];
        for key in [b"a", b"b"] {
            let write = WriteOp {
                value: Some(&value),
                ..write(key, 1)
            };
            hints.add(A, &write, SteadyMs(0));
        }
        assert_eq!((hints.len(), hints.counters().dropped), (1, 1));
        assert!(hints.bytes() <= LIMITS.per_node_bytes);
    }

    #[test]
    fn a_hint_that_was_replaced_meanwhile_is_not_forgotten() {
        let mut hints = Hints::new(LIMITS);
        hints.add(A, &write(b"k", 1), SteadyMs(0));
        let (number, _) = hints.oldest(A).next().unwrap();
        hints.add(A, &write(b"k", 2), SteadyMs(0));
        hints.replayed(A, number);
        assert_eq!(kept(&hints, A), [(b"k".to_vec(), 2)]);
        assert_eq!(hints.counters().replayed, 0);
    }
}
