//! Each core queues its own changes per key, and only the head of a queue asks the owners. Among
//! nodes, the key's first owner keeps the order (`replica::lines`).

use std::collections::VecDeque;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::clock::SteadyMs;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// One core's queues.
#[derive(Debug, Default)]
pub struct Queues {
    by_key: HashTable<Queue>,
    /// Slots of changes that can advance.
    pub ready: Vec<usize>,
}

/// This core's pending changes to one key.
#[derive(Debug)]
struct Queue {
    hash: KeyHash,
    head: usize,
    rest: VecDeque<usize>,
    /// Whether the head waits for another node's turn to end.
    is_paused: bool,
    /// No change times out before this. A long queue is no failure while it moves.
    patience: SteadyMs,
}

impl Queues {
    fn queue(&self, hash: KeyHash) -> Option<&Queue> {
        self.by_key
            .find(hash.for_table(), |queue| queue.hash == hash)
    }

    fn queue_mut(&mut self, hash: KeyHash) -> Option<&mut Queue> {
        self.by_key
            .find_mut(hash.for_table(), |queue| queue.hash == hash)
    }

    pub fn enter(&mut self, hash: KeyHash, slot: usize) {
        let same = |queue: &Queue| queue.hash == hash;
        match self
            .by_key
            .entry(hash.for_table(), same, |queue| queue.hash.for_table())
        {
            Entry::Occupied(queue) if planted(Mutation::JumpQueue) => {
                queue.into_mut().rest.push_front(slot)
            }
            Entry::Occupied(queue) => queue.into_mut().rest.push_back(slot),
            Entry::Vacant(place) => {
                place.insert(Queue {
                    hash,
                    head: slot,
                    rest: VecDeque::new(),
                    is_paused: false,
                    patience: SteadyMs::default(),
                });
                self.ready.push(slot);
            }
        }
    }

    pub fn is_first(&self, hash: KeyHash, slot: usize) -> bool {
        self.head(hash) == Some(slot)
    }

    pub fn head(&self, hash: KeyHash) -> Option<usize> {
        self.queue(hash).map(|queue| queue.head)
    }

    /// Has the head go on in another slot.
    pub fn move_head(&mut self, hash: KeyHash, slot: usize) {
        if let Some(queue) = self.queue_mut(hash) {
            queue.head = slot;
            self.ready.push(slot);
        }
    }

    /// Gives the changes behind the head a new deadline, because the owners have decided the head.
    pub fn note_progress(&mut self, hash: KeyHash, patience: SteadyMs) {
        if let Some(queue) = self.queue_mut(hash) {
            queue.patience = patience;
        }
    }

    pub fn patience(&self, hash: KeyHash) -> SteadyMs {
        self.queue(hash).map(|it| it.patience).unwrap_or_default()
    }

    /// How many changes wait behind the head.
    pub fn followers(&self, hash: KeyHash) -> usize {
        self.queue(hash).map_or(0, |queue| queue.rest.len())
    }

    pub fn follower(&self, hash: KeyHash, position: usize) -> Option<usize> {
        self.queue(hash)?.rest.get(position).copied()
    }

    /// The head is member 0.
    pub fn member(&self, hash: KeyHash, number: usize) -> Option<usize> {
        number
            .checked_sub(1)
            .map_or(self.head(hash), |it| self.follower(hash, it))
    }

    /// Removes the change directly behind the head.
    pub fn take_follower(&mut self, hash: KeyHash) -> Option<usize> {
        self.queue_mut(hash)?.rest.pop_front()
    }

    /// Removes the head, and lets the next change begin.
    pub fn leave(&mut self, hash: KeyHash) {
        self.leave_with_progress(hash, SteadyMs::default());
    }

    /// The same, and the changes behind the head get at least this deadline.
    #[inline]
    pub fn leave_with_progress(&mut self, hash: KeyHash, patience: SteadyMs) {
        let Ok(mut entry) = self
            .by_key
            .find_entry(hash.for_table(), |queue| queue.hash == hash)
        else {
            return;
        };
        let queue = entry.get_mut();
        match queue.rest.pop_front() {
            Some(next) => {
                (queue.head, queue.is_paused) = (next, false);
                queue.patience = patience.max(queue.patience);
                self.ready.push(next);
            }
            None => drop(entry.remove()),
        }
    }

    pub fn pause(&mut self, hash: KeyHash) {
        if let Some(queue) = self.queue_mut(hash) {
            queue.is_paused = true;
        }
    }

    /// Resumes a paused change, because another node's turn on the key has ended.
    pub fn wake(&mut self, hash: KeyHash) {
        if self.end_pause(hash) {
            self.ready.extend(self.head(hash));
        }
    }

    /// Returns whether the head was paused. The caller then advances it.
    pub fn end_pause(&mut self, hash: KeyHash) -> bool {
        self.queue_mut(hash)
            .is_some_and(|it| std::mem::take(&mut it.is_paused))
    }
}
