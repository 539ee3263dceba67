//! A queue of items, the oldest first, that can also be entered by age.
//!
//! A few of its items are *milestones*. A copy from another owner goes next to the milestone of its
//! age, as in a sample sort. Milestones also tell which items their writers have had time to read.

use super::super::item::ItemId;
use super::super::list::List;
use super::super::slab::Slab;
use super::SWEEP_MAX;
use crate::clock::Version;

const MILESTONES_MAX: usize = 64;

/// The milestones among new items are 1/N of the queue apart.
const STRIDE_SHARE: usize = 16;

#[derive(Default)]
pub(super) struct Queue {
    list: List,
    /// In the order of the queue.
    milestones: Vec<ItemId>,
    /// When each milestone was written, in ascending order.
    versions: Vec<Version>,
    /// How many items were pushed since the last milestone.
    pushed: usize,
}

impl Queue {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    #[inline]
    pub(super) fn front(&self) -> Option<ItemId> {
        self.list.front()
    }

    /// Adds an item as the newest.
    #[inline]
    pub(super) fn push_back(&mut self, slab: &mut Slab, id: ItemId) {
        self.list.push_back(slab, id);
        self.pushed += 1;
        if self.pushed >= SWEEP_MAX.max(self.len() / STRIDE_SHARE) {
            self.push_milestone(id, slab[id].version());
        }
    }

    #[cold]
    fn push_milestone(&mut self, id: ItemId, version: Version) {
        if self.milestones.len() == MILESTONES_MAX {
            (0..MILESTONES_MAX / 2).for_each(|at| self.drop_milestone(at));
        }
        let last = self.versions.last().copied().unwrap_or_default();
        self.milestones.push(id);
        self.versions.push(version.max(last));
        self.pushed = 0;
    }

    fn drop_milestone(&mut self, at: usize) {
        self.milestones.remove(at);
        self.versions.remove(at);
    }

    /// Moves an item to the back, which makes no other item older.
    #[inline]
    pub(super) fn requeue(&mut self, slab: &mut Slab, id: ItemId) {
        self.remove(slab, id);
        self.list.push_back(slab, id);
    }

    /// Adds an item near those that were written at the same time.
    pub(super) fn insert_by_age(&mut self, slab: &mut Slab, id: ItemId) {
        let version = slab[id].version();
        let at = self.versions.partition_point(|&other| other <= version);
        let first = match at.checked_sub(1) {
            Some(older) => slab[self.milestones[older]].next().some(),
            None => self.front(),
        };
        let newer = first.filter(|&first| slab[first].version() > version);
        match newer.or(self.milestones.get(at).copied()) {
            Some(next) => self.list.insert_before(slab, id, next),
            None => self.list.push_back(slab, id),
        }
        // Copies come in the order of their hashes, so the first are a sample of all ages.
        if self.milestones.len() < MILESTONES_MAX * 3 / 4 {
            self.milestones.insert(at, id);
            self.versions.insert(at, version);
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        if let Some(at) = self.milestone_of(id) {
            self.drop_milestone(at);
        }
        self.list.remove(slab, id);
    }

    pub(super) fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId) {
        if let Some(at) = self.milestone_of(from) {
            self.milestones[at] = to;
        }
        self.list.moved(slab, to);
    }

    #[inline]
    fn milestone_of(&self, id: ItemId) -> Option<usize> {
        let mut milestones = self.milestones.iter();
        // Nearly no item is one, and a loop without an early exit compares several at once.
        let is_one = milestones.clone().fold(false, |is, &it| is | (it == id));
        is_one.then(|| milestones.position(|&it| it == id))?
    }

    /// The victim of a sweep that met only used items: one that has gone unused for a whole stride.
    pub(super) fn unused(&mut self, slab: &Slab) -> Option<ItemId> {
        let mut at = self.milestones.len().checked_sub(2)?;
        for _ in 0..SWEEP_MAX {
            let older = slab[self.milestones[at]].prev().some()?;
            if slab[older].state() == 0 {
                return Some(older);
            }
            // The milestone moves along, so that the next search resumes here.
            if at > 0 && self.milestones[at - 1] == older {
                self.drop_milestone(at);
                at -= 1;
            }
            self.milestones[at] = older;
        }
        None
    }
}
