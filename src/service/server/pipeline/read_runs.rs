//! A *run* is the reads behind a connection's last write or job. They start together, and still see their keys in order.
//!
//! A read whose item was stored before its pass began holds at that moment, and so before all later reads. Any other is
//! *young*, and puts the later ones in doubt. So does an attempt to lock that has waited for a waypoint. The connection then takes
//! no further request, and asks for the versions of the doubted reads. If those are the same, the reads hold now. The first that
//! differs runs again, and puts the rest in doubt once more.
//!
//! Reads before a write stay as they are. Repeated, they might follow the release of their lock.

use std::collections::VecDeque;

use super::{Format, Pipeline};
use crate::branches::{Branch, reached};
use crate::clock::{Origin, UnixMs, Version};
use crate::commands::schedule::EntryId;
use crate::commands::{Action, CommandId, Outcome, Schedule, VERSION_AGAIN};
use crate::mutation::{Mutation, planted};
use crate::store::ValueIn;

/// After a read has differed, at least so many are asked about next.
const WINDOW_MIN: usize = 8;

/// The number of a pass, and an index among its places.
pub(super) type Position = (u64, usize);

#[derive(Debug, Default)]
pub(super) struct Run {
    /// The reads before this belong to no run, or are settled.
    pub(super) start: Position,
    /// Whether it has a read that waits. Later ones then need a place too, so that they can be repeated.
    pub(super) is_open: bool,
    /// The reads of the passes before this are in doubt.
    pub(super) doubted_until: u64,
    doubted: VecDeque<Doubted>,
    /// The questions about the first of those.
    asked: Vec<CommandId>,
    /// How many are asked about at once. It follows the distance between those that differ.
    window: usize,
    /// When the first of their passes began.
    began: UnixMs,
}

#[derive(Clone, Copy, Debug)]
struct Doubted {
    position: Position,
    /// The check of the joint read to which it belongs.
    joint: Option<EntryId>,
}

impl Run {
    /// Whether reads are being repeated.
    #[inline]
    pub(super) fn is_in_doubt(&self) -> bool {
        !self.doubted.is_empty() || self.window > 0
    }
}

/// The stamp of what a read has found, or `Some(None)` for a miss. `None` if it has failed.
fn stamp(schedule: &Schedule, read: CommandId) -> Option<Option<(Version, Origin)>> {
    match schedule.outcome(read)?.1 {
        Outcome::Found(it) | Outcome::Computed(it) => Some(Some((it.version, it.origin))),
        Outcome::Missing => Some(None),
        _ => None,
    }
}

impl<F: Format> Pipeline<F> {
    /// Comes after a command has got its place.
    #[inline]
    pub(super) fn note_in_run(&mut self, is_read: bool) {
        match is_read {
            true => self.run.is_open |= !self.open_read.is_open(),
            false => self.end_run((self.passes.current(), self.waiting.len())),
        }
    }

    #[inline]
    pub(super) fn end_run(&mut self, next: Position) {
        (self.run.start, self.run.is_open) = (next, false);
    }

    /// Whether the reads of the oldest pass, which all have outcomes, are in order. Otherwise it starts what that takes.
    #[inline]
    pub(super) fn settle_run(&mut self) -> bool {
        if !self.run.is_in_doubt() {
            let Some(first) = self.first_doubted().filter(|_| !self.is_crowded) else {
                return true;
            };
            self.doubt_from(first);
        }
        !self.run.is_in_doubt() || self.repeat_doubted()
    }

    #[inline]
    fn first_doubted(&mut self) -> Option<Position> {
        let (number, began, places) = self.passes.oldest()?;
        let first = match self.run.start {
            (pass, _) if pass > number || planted(Mutation::TrustRunOfReads) => return None,
            (pass, index) => index * usize::from(pass == number),
        };
        self.run.began = began;
        if number < self.run.doubted_until {
            return Some((number, first));
        }
        let mut reads = places.get(first..)?.iter();
        let young = reads.position(|it| self.schedule.stored_by(it.command) >= self.run.began)?;
        Some((number, first + young + 1))
    }

    #[inline(never)]
    fn doubt_from(&mut self, (first_pass, first_index): Position) {
        let current = self.passes.current();
        for pass in first_pass..current {
            let count = self.passes.waiting_of(pass).map_or(0, |it| it.len());
            let first = first_index * usize::from(pass == first_pass);
            let mut joints = self.passes.joint_reads_of(pass).peekable();
            for index in first..count {
                while joints.next_if(|(_, places)| places.end <= index).is_some() {}
                let joint = joints.peek().filter(|(_, places)| places.start <= index);
                // A joint read that has a young item has seen to its own keys.
                if joint.is_none_or(|(_, places)| places.start >= first) {
                    let (position, joint) = ((pass, index), joint.map(|it| it.0));
                    self.run.doubted.push_back(Doubted { position, joint });
                }
            }
        }
        self.run.window = self.run.doubted.len();
        self.run.start = (current, 0);
    }

    fn command_at(&mut self, (pass, index): Position) -> &mut CommandId {
        let Some(places) = self.passes.waiting_of(pass) else {
            unreachable!("a pass stays until its reads are settled")
        };
        let command = &mut places[index].command;
        // This turns a link into its command.
        self.schedule.has_outcome(command);
        command
    }

    /// Takes the next step once nothing else is in progress. Returns whether all are settled.
    #[inline(never)]
    fn repeat_doubted(&mut self) -> bool {
        if !self.schedule.is_idle() || !self.waits.is_empty() {
            return false;
        }
        if self.compare_asked() {
            return false;
        }
        if self.schedule.has_postponed() || self.is_crowded {
            self.run.doubted.clear();
        }
        let mut last = None;
        for number in 0..self.run.doubted.len() {
            let Doubted { position, joint } = self.run.doubted[number];
            if number >= self.run.window && (joint.is_none() || joint != last) {
                break;
            }
            let (read, ask) = (*self.command_at(position), ValueIn::Bytes(VERSION_AGAIN));
            (self.run.asked).push(self.schedule.add_like(read, Some(Action::Query(ask))));
            last = joint;
        }
        if self.run.asked.is_empty() {
            (self.run.doubted, self.run.asked, self.run.window) = Default::default();
        }
        self.run.asked.is_empty()
    }

    /// Settles the reads that were asked about, up to the first that differs. Returns whether that runs again.
    fn compare_asked(&mut self) -> bool {
        let asked = std::mem::take(&mut self.run.asked);
        let differing = (0..asked.len()).find(|&number| {
            let read = *self.command_at(self.run.doubted[number].position);
            match [read, asked[number]].map(|it| stamp(&self.schedule, it)) {
                // The key may have come and gone.
                [Some(None), Some(None)] => {
                    self.schedule.stored_by(asked[number]) >= self.run.began
                }
                [before, now] => before.is_some() && now.is_some() && before != now,
            }
        });
        asked.iter().for_each(|&it| self.schedule.answered(it));
        self.run.doubted.drain(..differing.unwrap_or(asked.len()));
        let Some(distance) = differing else {
            self.run.window = self.run.window.max(2 * asked.len());
            return false;
        };
        reached(Branch::RepeatReadOfRun);
        self.run.window = WINDOW_MIN.max(2 * distance);
        match self.run.doubted.pop_front() {
            Some(Doubted {
                joint: Some(check), ..
            }) => {
                self.run.doubted.retain(|it| it.joint != Some(check));
                self.read_jointly_again(check);
            }
            Some(Doubted { position, .. }) => {
                let read = *self.command_at(position);
                let again = self.schedule.repeat(read);
                *self.command_at(position) = again;
            }
            None => {}
        }
        !self.schedule.is_idle()
    }
}
