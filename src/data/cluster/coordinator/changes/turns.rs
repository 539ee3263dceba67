//! Whose turn it is to change a key.

use std::collections::{HashMap, VecDeque};

use crate::clock::UnixMs;
use crate::cluster::promises::TURN_MS;
use crate::hash::KeyHash;

/// Decides who changes a key next: the head of this core's queue, or another node.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Turns {
    pub(super) queues: HashMap<KeyHash, Queue>,
    /// Slots of changes that can advance.
    pub(super) ready: Vec<usize>,
    /// Slots of changes that yielded to another node, until the next tick at most.
    pub(super) resting: Vec<usize>,
}

/// This core's pending changes to one key.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) slots: VecDeque<usize>,
    /// When the head of the queue started its Prepare; `None` while it waits.
    pub(super) since: Option<UnixMs>,
    /// Whether another node was refused meanwhile, and so goes next.
    pub(super) owed: bool,
    /// How many other nodes have had a turn since this one.
    pub(super) given: u32,
}

/// Maximum turns given to other nodes before this node goes again.
pub(super) const GIVEN_MAX: u32 = 2;

impl Turns {
    /// Ends another node's turn on a key, after its Accept or Withdraw.
    pub(in crate::cluster) fn wake(&mut self, hash: KeyHash) {
        if !self.queues.is_empty()
            && let Some(queue) = self.queues.get_mut(&hash)
            && queue.since.is_none()
            && let Some(first) = queue.slots.front()
        {
            queue.given += 1;
            if !std::mem::take(&mut queue.owed) || queue.given >= GIVEN_MAX {
                self.ready.push(*first);
            }
        }
    }

    /// Records that another node was refused because the key was busy.
    pub(in crate::cluster) fn owe(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queues.get_mut(&hash) {
            queue.owed = true;
        }
    }

    /// Whether this core is changing the key and its turn has not timed out.
    pub(in crate::cluster) fn is_taken(&self, hash: KeyHash, now: UnixMs) -> bool {
        let queue = self.queues.get(&hash);
        let since = queue.and_then(|queue| queue.since);
        since.is_some_and(|since| since.0 + TURN_MS > now.0)
    }

    pub(super) fn enter(&mut self, hash: KeyHash, slot: usize) {
        let queue = self.queues.entry(hash).or_default();
        queue.slots.push_back(slot);
        if queue.slots.len() == 1 {
            self.ready.push(slot);
        }
    }

    pub(super) fn is_first(&self, hash: KeyHash, slot: usize) -> bool {
        let queue = self.queues.get(&hash);
        queue.is_some_and(|queue| queue.slots.front() == Some(&slot))
    }

    /// Marks the head of a key's queue as in progress, or as waiting (`None`).
    pub(super) fn set_asking(&mut self, hash: KeyHash, since: Option<UnixMs>) {
        if let Some(queue) = self.queues.get_mut(&hash) {
            queue.since = since;
        }
    }

    pub(super) fn leave(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queues.get_mut(&hash) {
            queue.slots.pop_front();
            (queue.since, queue.given) = (None, 0);
            let is_owed = std::mem::take(&mut queue.owed);
            match queue.slots.front() {
                Some(next) if is_owed => self.resting.push(*next),
                Some(next) => self.ready.push(*next),
                None => drop(self.queues.remove(&hash)),
            }
        }
    }

    /// Resumes changes that yielded a turn which no other node took.
    pub(in crate::cluster) fn end_rest(&mut self) {
        self.ready.append(&mut self.resting);
    }
}
