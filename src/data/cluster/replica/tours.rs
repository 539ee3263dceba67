//! What one core knows of the tours that come by it. `paxos::tours` moves them.
//!
//! Like the line, this decides who is refused, which is always safe. It also tells when rule 8 of `promises` applies.

use std::collections::HashMap;

use super::promises::TURN_MS;
use crate::clock::{Origin, SteadyMs, Version};
use crate::cluster::env::Env;
use crate::cluster::membership::ProcessId;
use crate::cluster::message::{Lap, Stop};
use crate::hash::KeyHash;

/// A core that takes part in so many tours starts no further one.
const TOURS_MAX: usize = 1024;
/// How many times as long the leader waits for a lap whose stops keep asking for promises.
const BUSY_LAP_FACTOR: u64 = 8;

/// Whose turn it is on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// No tour comes by this node.
    Open,
    Awaited,
    Held,
}

/// The turn on a key, and the order in which nodes get it.
#[derive(Clone, Debug)]
pub struct Tour {
    pub key: Box<[u8]>,
    pub lap: Lap,
    /// It begins with the *leader*: the first owner, which has started the tour.
    pub route: Vec<Stop>,
}

impl Tour {
    pub fn leader(&self) -> ProcessId {
        self.route[0].process
    }

    /// The stop of the node that has this name in ballots and in the line.
    #[inline(never)]
    pub fn stop_of(&self, env: &Env, origin: Origin) -> Option<&Stop> {
        let (_, node) = env.view.nodes().find(|it| it.1.hash == origin.node())?;
        self.route.iter().find(|it| it.process == node.process)
    }

    /// For how long the tour may stay away: as long as a late frame, and about half a round trip for each stop.
    /// A stop that has failed must not hold up the others for longer than a turn in the line would.
    pub fn lapse_ms(&self, env: &Env) -> u64 {
        let late_ms = env.peers.late_ms.min(TURN_MS);
        TURN_MS.min(late_ms + late_ms * self.route.len() as u64 / 8)
    }
}

/// A tour as it was when it last came by.
#[derive(Debug)]
struct Visit {
    tour: Tour,
    is_held: bool,
    came_at: SteadyMs,
    lapses_at: SteadyMs,
    /// The work of other stops puts the lapse off until then at most.
    lapses_by: SteadyMs,
    /// Until then a Look may have reported an older item than those that this owner accepts.
    read_until: SteadyMs,
    /// Whether the last change of this node has found its condition unmet.
    was_unmet: bool,
    /// Whether this tour holds up a request that it cannot serve.
    is_in_the_way: bool,
}

/// One core's tours.
#[derive(Debug, Default)]
pub struct Tours {
    visits: HashMap<KeyHash, Visit>,
    /// The keys whose tours this core is about to start.
    to_start: Vec<Box<[u8]>>,
    laps: u64,
}

impl Tours {
    pub fn len(&self) -> usize {
        self.visits.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.visits.is_empty()
    }

    #[inline(always)]
    fn visit(&self, hash: KeyHash) -> Option<&Visit> {
        (!self.is_empty()).then(|| self.find(hash))?
    }

    /// Out of line, so that a core without tours pays only for the test.
    #[cold]
    fn find(&self, hash: KeyHash) -> Option<&Visit> {
        self.visits.get(&hash)
    }

    #[inline]
    fn visit_mut(&mut self, hash: KeyHash) -> Option<&mut Visit> {
        (!self.is_empty()).then(|| self.visits.get_mut(&hash))?
    }

    #[inline]
    pub fn get(&self, hash: KeyHash) -> Option<&Tour> {
        Some(&self.visit(hash)?.tour)
    }

    #[inline]
    pub fn turn(&self, hash: KeyHash) -> Turn {
        match self.visit(hash) {
            None => Turn::Open,
            Some(visit) if visit.is_held => Turn::Held,
            Some(_) => Turn::Awaited,
        }
    }

    /// If the key has a tour: whether that comes by the node of this ballot.
    #[inline(always)]
    pub(super) fn admits(&self, env: &Env, hash: KeyHash, origin: Origin) -> Option<bool> {
        Some(self.get(hash)?.stop_of(env, origin).is_some())
    }

    /// Has this core start a tour of the key before the present event ends. Returns false if it may not.
    pub(super) fn ask_to_start(&mut self, env: &Env, key: &[u8]) -> bool {
        let has_room = self.len() + self.to_start.len() < TOURS_MAX;
        let may_start = env.config.starts_tours && has_room && may_run(env);
        self.to_start.extend(may_start.then(|| key.into()));
        may_start
    }

    #[inline]
    pub fn next_to_start(&mut self) -> Option<Box<[u8]>> {
        self.to_start.pop()
    }

    pub fn next_lap_number(&mut self) -> u64 {
        self.laps += 1;
        self.laps
    }

    /// Begins this node's turn.
    pub fn hold(&mut self, env: &Env, hash: KeyHash, tour: Tour) {
        let (now, before) = (env.steady.now(), self.visit(hash));
        let lapse_ms = tour.lapse_ms(env);
        // Only the leader knows that those stops have not gone back to its line.
        let busy_ms = match tour.leader() == env.view.process() {
            true => BUSY_LAP_FACTOR * lapse_ms,
            false => lapse_ms + before.map_or(0, |it| 2 * now.since(it.came_at)),
        };
        let visit = Visit {
            is_held: true,
            came_at: now,
            lapses_at: now.later(lapse_ms),
            lapses_by: now.later(busy_ms),
            read_until: before.map_or(now, |it| it.read_until),
            was_unmet: before.is_some_and(|it| it.was_unmet),
            is_in_the_way: false,
            tour,
        };
        self.visits.insert(hash, visit);
    }

    /// Records that an operation has gone on in this node's turn, under this ballot.
    pub fn note_use(&mut self, env: &Env, hash: KeyHash, ballot: Version, has_written: bool) {
        if let Some(Visit {
            tour, lapses_at, ..
        }) = self.visit_mut(hash)
        {
            *lapses_at = env.steady.now().later(tour.lapse_ms(env));
            tour.route[usize::from(tour.lap.stop)].idle_laps = 0;
            tour.lap.ballot = tour.lap.ballot.max(ballot);
            if has_written {
                tour.lap.unwritten_laps = 0;
            }
        }
    }

    /// Ends this node's turn, and returns the tour.
    pub fn release(&mut self, hash: KeyHash) -> Option<&mut Tour> {
        let visit = self.visit_mut(hash)?;
        std::mem::take(&mut visit.is_held).then_some(&mut visit.tour)
    }

    /// Has this owner wait longer for the tour, because a stop is at work. A node that is no owner may give up too early,
    /// and then only polls.
    pub(super) fn note_progress(&mut self, env: &Env, hash: KeyHash) {
        if let Some(visit) = self.visit_mut(hash) {
            let renewed = env.steady.now().later(visit.tour.lapse_ms(env));
            visit.lapses_at = visit.lapses_at.max(renewed.min(visit.lapses_by));
        }
    }

    /// Records that this owner has reported the key's item to a Look.
    pub(super) fn note_read(&mut self, env: &Env, hash: KeyHash) {
        if let Some(visit) = self.visit_mut(hash) {
            visit.read_until = env.steady.now().later(env.peers.late_ms);
        }
    }

    /// Whether the key has a tour, and a Look may be in progress.
    #[inline(always)]
    pub(super) fn is_read(&self, env: &Env, hash: KeyHash) -> bool {
        self.visit(hash)
            .is_some_and(|it| env.steady.now() < it.read_until)
    }

    /// Records how a change of this node has ended.
    #[inline]
    pub fn note_unmet(&mut self, hash: KeyHash, is_unmet: bool) {
        if let Some(visit) = self.visit_mut(hash) {
            visit.was_unmet = is_unmet;
        }
    }

    pub fn was_unmet(&self, hash: KeyHash) -> bool {
        self.visit(hash).is_some_and(|it| it.was_unmet)
    }

    /// Has this node end a tour when it next comes by. Returns whether there is one.
    pub(super) fn note_in_the_way(&mut self, hash: KeyHash) -> bool {
        self.visit_mut(hash)
            .map(|it| it.is_in_the_way = true)
            .is_some()
    }

    pub fn is_in_the_way(&self, hash: KeyHash) -> bool {
        self.visit(hash).is_some_and(|it| it.is_in_the_way)
    }

    pub fn remove(&mut self, hash: KeyHash) {
        self.visits.remove(&hash);
    }

    /// Forgets the tours that have stayed away for too long, and returns them.
    pub fn take_lapsed(&mut self, now: SteadyMs) -> Vec<Tour> {
        self.take_if(|it| now >= it.lapses_at)
    }

    /// The same for those that come by a process.
    pub fn take_through(&mut self, process: ProcessId) -> Vec<Tour> {
        self.take_if(|it| it.tour.route.iter().any(|stop| stop.process == process))
    }

    fn take_if(&mut self, is_meant: impl Fn(&Visit) -> bool) -> Vec<Tour> {
        let taken = self.visits.extract_if(|_, it| is_meant(it));
        let mut tours = Vec::from_iter(taken.map(|(_, visit)| visit.tour));
        // The order of a hash map would keep a simulation from repeating.
        tours.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        tours
    }
}

/// Whether tours may start or go on.
pub fn may_run(env: &Env) -> bool {
    !env.view.is_rebalancing()
}
