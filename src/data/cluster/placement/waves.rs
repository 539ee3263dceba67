//! Plans a change of owners in waves, so that no member needs room for its old and its new runs at once.
//!
//! A member gets its new runs while it still serves the old ones. If it both gains and loses many, it
//! would evict although its share fits before and after. So a wave gives a member only as many runs as it
//! has room for, and the others keep *interim* owners. The next wave uses the room that this one has freed.
//!
//! The first wave replaces every member that has left, if necessary by a member that will not keep the run.
//! So each wave has the members of the final table, and all copies.
//!
//! Every node plans for itself, so all releases must plan alike, as they compute the same [`Table`].

use std::sync::Arc;

use super::{Placed, Table, scrambled_partitions};
use crate::mutation::{Mutation, planted};

/// A wave moves at least 1/N of all replicas if the headroom allows that, so that waves are few.
const PROGRESS_SHARE: usize = 32;
/// During a wave, a member may exceed the largest final share by 1/N.
const HEADROOM_SHARE: usize = 16;

/// The runs that do not have their final owners yet: each as its number, followed by its owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interim(pub Arc<[u16]>);

impl Interim {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The next wave on the way from one table to another. Empty if it is the last.
    pub fn plan(from: (&[Placed], &Table), (members, goal): (&[Placed], &Table)) -> Self {
        let (old_members, old) = from;
        if old.replication != goal.replication || planted(Mutation::MoveAllAtOnce) {
            return Self::default();
        }
        let index = |old: &Placed| members.iter().position(|new| new.id == old.id);
        let indices = Vec::from_iter(old_members.iter().map(|it| Some(index(it)? as u16)));
        let owners = Vec::from_iter(old.owners.iter().map(|&it| indices[usize::from(it)]));
        let final_loads = loads(goal.owners.iter().copied(), members.len());
        let most = final_loads.iter().copied().max().unwrap_or_default();
        let ceiling = most + most / HEADROOM_SHARE;
        // In a full cache any excess evicts, so it is taken only for progress, or to restore lost copies.
        let mut limits = match owners.contains(&None) {
            true => vec![ceiling; members.len()],
            false => final_loads.clone(),
        };
        let load = loads(owners.iter().flatten().copied(), members.len());
        loop {
            let mut wave = Wave {
                members,
                goal,
                final_loads: &final_loads,
                limits: &limits,
                owners: owners.clone(),
                peak: load.clone(),
                load: load.clone(),
                moved: 0,
            };
            let interim = wave.plan();
            let may_grow = limits.iter().any(|&limit| limit < ceiling);
            let is_enough =
                wave.moved * PROGRESS_SHARE >= owners.len() || wave.moved > 0 && !may_grow;
            if interim.is_empty() || is_enough {
                return interim;
            }
            // Members that trade runs in a circle need some slack.
            let slack = goal.runs.div_ceil(crate::hash::SLOT_RUNS);
            let limit_max = if may_grow { ceiling } else { usize::MAX };
            for limit in &mut limits {
                *limit = limit_max.min(*limit + slack);
            }
        }
    }
}

impl Table {
    /// This table with interim owners. Ignores entries that do not fit it, since they may come from a peer.
    pub fn with_interim(&self, interim: &Interim, members: usize) -> Self {
        let mut table = self.clone();
        for entry in interim.0.chunks_exact(1 + self.replication) {
            let (run, owners) = (usize::from(entry[0]), &entry[1..]);
            let is_valid = |(place, &owner): (usize, &u16)| {
                usize::from(owner) < members && !owners[..place].contains(&owner)
            };
            if run < self.runs && owners.iter().enumerate().all(is_valid) {
                table.owners[run * self.replication..][..self.replication].copy_from_slice(owners);
            }
        }
        table
    }
}

fn loads(owners: impl Iterator<Item = u16>, members: usize) -> Vec<usize> {
    let mut loads = vec![0; members];
    owners.for_each(|owner| loads[usize::from(owner)] += 1);
    loads
}

/// A wave under construction. Members are identified by their index in the final table.
struct Wave<'a> {
    members: &'a [Placed],
    goal: &'a Table,
    final_loads: &'a [usize],
    /// How many runs each member may have during the wave.
    limits: &'a [usize],
    /// The owners of each run in turn; `None` for one that has left.
    owners: Vec<Option<u16>>,
    /// Each member's runs during the wave, and after it.
    peak: Vec<usize>,
    load: Vec<usize>,
    moved: usize,
}

impl Wave<'_> {
    fn plan(&mut self) -> Interim {
        let (runs, width) = (self.goal.runs, self.goal.replication);
        let places = || scrambled_partitions(runs).flat_map(|run| run * width..(run + 1) * width);
        for place in places() {
            if self.owners[place].is_none()
                && let Some(heir) = self.heir_with_room(place)
            {
                self.assign(place, heir);
            }
        }
        for place in places() {
            if self.owners[place].is_none()
                && let Some(substitute) = self.substitute(place)
            {
                self.assign(place, substitute);
            }
        }
        for run in scrambled_partitions(runs) {
            while let Some((place, heir)) = self.next_move(run) {
                self.assign(place, heir);
            }
        }
        debug_assert!(!self.owners.contains(&None), "a wave has all copies");
        let mut interim = Vec::new();
        for run in (0..runs).filter(|&run| self.missing(run).next().is_some()) {
            interim.push(run as u16);
            interim.extend(self.present(run));
        }
        Interim(interim.into())
    }

    fn present(&self, run: usize) -> impl Iterator<Item = u16> + use<'_> {
        let width = self.goal.replication;
        self.owners[run * width..][..width]
            .iter()
            .flatten()
            .copied()
    }

    fn wanted(&self, run: usize) -> impl Iterator<Item = u16> + use<'_> {
        let width = self.goal.replication;
        self.goal.owners[run * width..][..width].iter().copied()
    }

    /// The final owners that a run does not have yet.
    fn missing(&self, run: usize) -> impl Iterator<Item = u16> + use<'_> {
        let wanted = self.wanted(run);
        wanted.filter(move |&it| self.present(run).all(|owner| owner != it))
    }

    fn share_zone(&self, one: u16, other: u16) -> bool {
        self.members[usize::from(one)].zone == self.members[usize::from(other)].zone
    }

    /// Compares a run's owners in a member's zone with its final owners there.
    fn zone_balance(&self, run: usize, member: u16) -> std::cmp::Ordering {
        let is_near = |&other: &u16| self.share_zone(member, other);
        let present = self.present(run).filter(is_near).count();
        present.cmp(&self.wanted(run).filter(is_near).count())
    }

    /// The final owners that can take a place without making its run's zones less even.
    fn heirs(&self, place: usize) -> impl Iterator<Item = u16> + use<'_> {
        let (run, owner) = (place / self.goal.replication, self.owners[place]);
        self.missing(run).filter(move |&heir| {
            owner.is_some_and(|owner| self.share_zone(owner, heir))
                || self.zone_balance(run, heir).is_lt()
                    && owner.is_none_or(|owner| self.zone_balance(run, owner).is_gt())
        })
    }

    fn heir_with_room(&self, place: usize) -> Option<u16> {
        self.heirs(place).find(|&heir| self.has_room(heir))
    }

    /// Who takes a vacant place for which no heir has room: the least loaded member of an heir's zone,
    /// or of a zone that has no copy of the run.
    fn substitute(&self, place: usize) -> Option<u16> {
        let (run, heir) = (place / self.goal.replication, self.heirs(place).next()?);
        let is_free = |&member: &u16| {
            let is_first_in_zone = self.present(run).all(|it| !self.share_zone(member, it));
            (self.share_zone(member, heir) || is_first_in_zone)
                && self.has_room(member)
                && self.present(run).all(|owner| owner != member)
        };
        let free = (0..self.members.len() as u16).filter(is_free);
        free.min_by_key(|&it| self.peak[usize::from(it)])
            .or(Some(heir))
    }

    /// The place in a run whose owner is furthest above its final share, among those that an heir can take.
    fn next_move(&self, run: usize) -> Option<(usize, u16)> {
        let width = self.goal.replication;
        let moves = (run * width..(run + 1) * width).filter_map(|place| {
            let owner = self.owners[place].filter(|&it| self.wanted(run).all(|of| of != it))?;
            let heir = self.heir_with_room(place)?;
            let owner = usize::from(owner);
            let excess = self.load[owner] as isize - self.final_loads[owner] as isize;
            Some((excess, place, heir))
        });
        moves.max().map(|(_, place, heir)| (place, heir))
    }

    fn has_room(&self, member: u16) -> bool {
        self.peak[usize::from(member)] < self.limits[usize::from(member)]
    }

    fn assign(&mut self, place: usize, member: u16) {
        if let Some(former) = self.owners[place].replace(member) {
            self.load[usize::from(former)] -= 1;
        }
        self.load[usize::from(member)] += 1;
        self.peak[usize::from(member)] += 1;
        self.moved += 1;
    }
}

#[cfg(test)]
mod tests;
