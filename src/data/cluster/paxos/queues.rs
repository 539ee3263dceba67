//! Whose turn it is to change a key.
//!
//! Each core queues its own changes per key, and only the head of a queue asks the owners. Among
//! nodes, the key's first owner keeps a *line* of those that it has refused, and admits them in
//! order. All this is only for speed and fairness: refusing is always safe.

use std::collections::{HashMap, VecDeque};

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::clock::{Origin, UnixMs};
use crate::cluster::promises::TURN_MS;
use crate::hash::KeyHash;

/// A node that has not asked again within this time loses its place in a line.
const PLACE_MS: u64 = TURN_MS / 2;
/// Maximum contended keys per core. Beyond it, nodes compete for a key in no order.
const CONTENDED_MAX: usize = 4096;

/// One core's queues and lines.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Turns {
    queues: HashTable<Queue>,
    /// Slots of changes that can advance.
    pub(super) ready: Vec<usize>,
    contended: HashMap<KeyHash, Contention>,
}

/// This core's pending changes to one key.
#[derive(Debug)]
struct Queue {
    hash: KeyHash,
    head: usize,
    rest: VecDeque<usize>,
    /// Whether the head waits for another node's turn to end.
    is_paused: bool,
}

/// A key that several nodes want to change.
#[derive(Debug, Default)]
struct Contention {
    last_refusal: UnixMs,
    /// Each node with the time when it last asked.
    line: VecDeque<(Origin, UnixMs)>,
}

impl Turns {
    fn queue(&self, hash: KeyHash) -> Option<&Queue> {
        self.queues
            .find(hash.for_table(), |queue| queue.hash == hash)
    }

    fn queue_mut(&mut self, hash: KeyHash) -> Option<&mut Queue> {
        self.queues
            .find_mut(hash.for_table(), |queue| queue.hash == hash)
    }

    pub(super) fn enter(&mut self, hash: KeyHash, slot: usize) {
        let same = |queue: &Queue| queue.hash == hash;
        match self
            .queues
            .entry(hash.for_table(), same, |queue| queue.hash.for_table())
        {
            Entry::Occupied(queue) => queue.into_mut().rest.push_back(slot),
            Entry::Vacant(place) => {
                place.insert(Queue {
                    hash,
                    head: slot,
                    rest: VecDeque::new(),
                    is_paused: false,
                });
                self.ready.push(slot);
            }
        }
    }

    pub(super) fn is_first(&self, hash: KeyHash, slot: usize) -> bool {
        self.queue(hash).is_some_and(|queue| queue.head == slot)
    }

    /// How many changes wait behind the head.
    pub(super) fn followers(&self, hash: KeyHash) -> usize {
        self.queue(hash).map_or(0, |queue| queue.rest.len())
    }

    pub(super) fn follower(&self, hash: KeyHash, position: usize) -> Option<usize> {
        self.queue(hash)?.rest.get(position).copied()
    }

    /// Removes the change directly behind the head.
    pub(super) fn take_follower(&mut self, hash: KeyHash) -> Option<usize> {
        self.queue_mut(hash)?.rest.pop_front()
    }

    /// Removes the head, and lets the next change begin.
    pub(super) fn leave(&mut self, hash: KeyHash) {
        let Ok(mut entry) = self
            .queues
            .find_entry(hash.for_table(), |queue| queue.hash == hash)
        else {
            return;
        };
        let queue = entry.get_mut();
        match queue.rest.pop_front() {
            Some(next) => {
                (queue.head, queue.is_paused) = (next, false);
                self.ready.push(next);
            }
            None => drop(entry.remove()),
        }
    }

    pub(super) fn pause(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queue_mut(hash) {
            queue.is_paused = true;
        }
    }

    /// Resumes a paused change, because another node's turn on the key has ended.
    pub(in crate::cluster) fn wake(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queue_mut(hash)
            && std::mem::take(&mut queue.is_paused)
        {
            let head = queue.head;
            self.ready.push(head);
        }
    }

    /// Whether a change of the key was refused recently, by this core or to it.
    pub(super) fn is_contended(&self, hash: KeyHash) -> bool {
        !self.contended.is_empty() && self.contended.contains_key(&hash)
    }

    /// Records a refusal. A `waiting` node joins the line, or keeps its place there.
    pub(in crate::cluster) fn note_refusal(
        &mut self,
        hash: KeyHash,
        waiting: Option<Origin>,
        now: UnixMs,
    ) {
        if self.contended.len() >= CONTENDED_MAX && !self.is_contended(hash) {
            return;
        }
        let contention = self.contended.entry(hash).or_default();
        contention.last_refusal = now;
        if let Some(node) = waiting {
            match contention.line.iter_mut().find(|place| place.0 == node) {
                Some(place) => place.1 = now,
                None => contention.line.push_back((node, now)),
            }
        }
    }

    /// Whether no other node is ahead of this one in the key's line.
    pub(in crate::cluster) fn is_next(&self, hash: KeyHash, node: Origin, now: UnixMs) -> bool {
        if !self.is_contended(hash) {
            return true;
        }
        let mut line = self.contended[&hash].line.iter();
        let next = line.find(|(other, asked)| *other == node || asked.0 + PLACE_MS > now.0);
        next.is_none_or(|(other, _)| *other == node)
    }

    pub(in crate::cluster) fn leave_line(&mut self, hash: KeyHash, node: Origin) {
        if !self.contended.is_empty()
            && let Some(contention) = self.contended.get_mut(&hash)
        {
            contention.line.retain(|(other, _)| *other != node);
        }
    }

    /// Forgets the contention that has ended.
    pub(in crate::cluster) fn tick(&mut self, now: UnixMs) {
        self.contended.retain(|_, contention| {
            let is_recent = |time: UnixMs| time.0.abs_diff(now.0) < TURN_MS;
            contention.line.retain(|(_, asked)| is_recent(*asked));
            is_recent(contention.last_refusal)
        });
    }
}
