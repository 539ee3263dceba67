//! The earlier requests on *other* keys that a request waits for. They *lead*, and form a front.
//!
//! | a request | waits for | because |
//! |---|---|---|
//! | any write | [exclusive](Order::Exclusive) ones | its [waypoint](crate::commands::waypoints) must not cover them |
//! | a deletion | writes, except deletions | a crash must not release a lock whose data never arrives |
//! | a read | attempts to take a lock | the winner reads what the last holder has written |
//! | a write of a *strict* key | all | transactions have met waypoints on that key again and again |
//!
//! Each such wait begins a *wave*, and a pipeline that alternates kinds would take one for each request:
//!
//! ```text
//!  SET x ──► DEL a, HSET a ──► DEL b, HSET b ──► DEL c, HSET c ──► …
//! ```
//!
//! So writes and locks lead only within [`LEADING_WAVES_MAX`] waves. Later ones have only their waypoints.

use std::collections::VecDeque;

use super::{Access, ENTRIES_KEPT, EntryId, Kind, Schedule, Stage};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

const LEADING_WAVES_MAX: u32 = 2;

/// A request's place among those on other keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    #[default]
    Plain,
    /// It deletes keys or members, and so may release a lock.
    Deletion,
    /// A script that may delete or store.
    Release,
    /// It may wait for waypoints, so later writes wait for it. If it writes, it also waits for its turn.
    Exclusive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Front {
    Exclusive,
    Writes,
    Locks,
}

impl Front {
    const ALL: [Self; 3] = [Self::Exclusive, Self::Writes, Self::Locks];

    #[inline]
    pub(super) fn awaited_by(order: Order, access: Access) -> &'static [Self] {
        match (access, order) {
            (Access::Read, _) => &[Self::Locks],
            (_, Order::Deletion | Order::Release) if !planted(Mutation::ReleaseAhead) => {
                &[Self::Exclusive, Self::Writes]
            }
            _ if planted(Mutation::WritesPassTransaction) => &[],
            _ => &[Self::Exclusive],
        }
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// The leaders of each front. The first has yet to end.
#[derive(Debug, Default)]
pub(super) struct Fronts([VecDeque<EntryId>; 3]);

impl Fronts {
    #[inline]
    pub(super) fn has(&self, front: Front) -> bool {
        !self.0[front as usize].is_empty()
    }

    pub(super) fn shrink(&mut self) {
        self.0.iter_mut().for_each(|it| it.shrink_to(ENTRIES_KEPT));
    }
}

impl Schedule {
    /// Has later requests wait for the entry of a request. `key` is that of a command.
    #[inline]
    pub(super) fn lead(&mut self, id: EntryId, order: Order, access: Access, key: Option<KeyHash>) {
        match (order, access) {
            (Order::Exclusive, _) => self.join_front(id, Front::Exclusive, key),
            (Order::Plain | Order::Release, Access::Write) => {
                self.join_front(id, Front::Writes, key)
            }
            _ => {}
        }
    }

    #[inline]
    pub(super) fn join_front(&mut self, id: EntryId, front: Front, key: Option<KeyHash>) {
        let entry = self.entry_mut(id);
        if entry.leading_key != key {
            entry.leading_key = key.filter(|_| entry.fronts == 0);
        }
        if entry.fronts & front.bit() == 0
            && (front == Front::Exclusive || self.waves_before(id) <= LEADING_WAVES_MAX)
        {
            self.entry_mut(id).fronts |= front.bit();
            self.fronts.0[front as usize].push_back(id);
        }
    }

    /// Whether an entry has an attempt to take a lock that reads wait for.
    pub fn has_lock(&self, id: EntryId) -> bool {
        (self.entry(id)).is_some_and(|it| it.fronts & Front::Locks.bit() != 0)
    }

    /// Makes a check exclusive, unless a later write has been added. Returns whether it has.
    pub fn make_exclusive(&mut self, check: EntryId) -> bool {
        let is_uncovered = self.after_last_write <= check;
        if is_uncovered {
            self.join_front(check, Front::Exclusive, None);
        }
        is_uncovered
    }

    #[inline]
    pub(super) fn trim_fronts(&mut self) {
        for front in Front::ALL {
            while (self.fronts.0[front as usize].front()).is_some_and(|&it| self.has_ended(it)) {
                self.fronts.0[front as usize].pop_front();
            }
        }
    }

    fn leaders(&self, front: Front) -> impl Iterator<Item = EntryId> {
        let leaders = self.fronts.0[front as usize].iter().copied();
        leaders.filter(|&it| !self.has_ended(it))
    }

    /// Adds the leaders of a front to the blockers, as one entry.
    #[inline(never)]
    pub(super) fn follow(&mut self, front: Front) {
        let leaders = Vec::from_iter(self.leaders(front));
        let leader = match leaders[..] {
            [] => return,
            [only] => only,
            _ => {
                let on_keys = std::mem::replace(&mut self.blockers, leaders);
                let wave = std::mem::take(&mut self.next_wave);
                let gate = self.push_entry(Kind::Gate, None);
                self.fronts.0[front as usize].clear();
                self.fronts.0[front as usize].push_back(gate);
                (self.blockers, self.next_wave) = (on_keys, wave);
                gate
            }
        };
        if !self.blockers.iter().any(|&it| self.waits_for(it, leader)) {
            self.begin_wave_after(leader);
        }
    }

    /// Adds all entries but messages to the blockers.
    #[cold]
    pub(super) fn follow_all(&mut self) {
        for id in (self.oldest..self.end()).rev().map(EntryId) {
            let entry = self.entry_mut(id);
            let is_last = entry.follows_all;
            if entry.stage != Stage::Ended && entry.kind != Kind::Message {
                self.begin_wave_after(id);
            }
            if is_last {
                break;
            }
        }
    }

    fn begin_wave_after(&mut self, leader: EntryId) {
        self.next_wave = self.next_wave.max(self.entry_mut(leader).wave + 1);
        self.blockers.push(leader);
    }

    /// Whether a command that joins a batch would take effect after a front anyway: each leader has only requests on its key
    /// there, or holds up that batch.
    pub(super) fn is_behind(&self, batch: EntryId, hash: KeyHash, front: Front) -> bool {
        let is_on_key = |id| (self.entry(id)).is_some_and(|it| it.leading_key == Some(hash));
        let mut leaders = self.leaders(front);
        leaders.all(|id| is_on_key(id) || self.waits_for(batch, id))
            || planted(Mutation::JoinPastLeaders)
    }

    /// The same for all requests. Only commands on one key join a batch that follows all.
    pub(super) fn is_behind_all(&self, batch: EntryId) -> bool {
        let is_own = |id| self.linked(id).is_some_and(|it| it.entry() == batch);
        let mut later = (batch.0 + 1..self.end()).map(EntryId);
        self.entry(batch).is_some_and(|it| it.follows_all)
            && later.all(|id| is_own(id) || self.has_ended(id))
    }

    /// About how many waves have to end before an entry starts.
    pub(super) fn waves_before(&self, id: EntryId) -> u32 {
        (self.entry(id)).map_or(0, |it| it.wave.saturating_sub(self.first_wave()))
    }

    #[inline]
    pub(super) fn first_wave(&self) -> u32 {
        self.entry(EntryId(self.oldest)).map_or(0, |it| it.wave)
    }

    /// Whether requests alternate so that each adds a wave. Further ones had better be [shared](super::Footprint::Shared).
    #[inline]
    pub fn is_deep(&self) -> bool {
        self.deepest.is_some_and(|id| {
            let is_shared = self.entry(id).is_some_and(|it| it.is_shared);
            self.waves_before(id) >= LEADING_WAVES_MAX + if is_shared { 0 } else { 2 }
        })
    }
}
