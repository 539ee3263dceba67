//! The retention horizon, and whether this node's snapshot is older. See [`super::returning`].

use super::members::Members;
use super::message::Message;
use crate::clock::UnixMs;
use crate::mutation::{Mutation, planted};

#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The latest known retention horizon; 0 if unknown.
    from: UnixMs,
    /// When this node joined, or was last out of touch.
    since: Option<UnixMs>,
    /// The time up to which the restored items are complete; `None` once caught up.
    former: Option<UnixMs>,
    /// Whether the restored items must be dropped.
    outdated: bool,
}

impl Retention {
    /// Stops the horizon. A node that is out of touch forgets nothing, and must not make others drop their
    /// snapshots, which may have the only copies of later writes.
    pub(super) fn pause(&mut self) {
        self.since = None;
    }

    /// Resumes from the horizon of a checkpoint, whose items may lack deletes after `former`.
    pub(super) fn restore(&mut self, from: UnixMs, former: Option<UnixMs>) {
        (self.from, self.former) = (from, former);
    }

    pub(super) fn former(&self) -> Option<UnixMs> {
        self.former
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.outdated
    }

    /// The time since which the cluster remembers deletes and marks; 0 if unknown.
    pub(super) fn horizon(&self, members: &Members, now: UnixMs) -> UnixMs {
        let moving = steady_horizon(members, now);
        let moves = self.since.is_some_and(|since| since <= moving);
        match moves {
            true => moving.max(self.from),
            false => self.from,
        }
    }

    /// Takes in the horizon of a message, which may show that the restored items are outdated.
    pub(super) fn hear(&mut self, members: &mut Members, now: UnixMs, message: &Message) {
        let heard = match message.remembered_from {
            // The sender has not ticked since it founded its cluster.
            UnixMs(0) if message.joined => steady_horizon(members, message.time),
            from => from.min(message.time),
        };
        let from = heard.max(self.horizon(members, now));
        self.from = from;
        let is_older = |complete: &mut UnixMs| *complete < from && !planted(Mutation::KeepOutdated);
        if !members.joined && self.former.take_if(is_older).is_some() {
            self.outdated = true;
            members.mark_changed();
        }
    }

    /// Call it on each tick of a node that has joined.
    pub(super) fn tick(&mut self, members: &Members, now: UnixMs, is_in_touch: bool) {
        if !is_in_touch {
            self.pause();
        }
        if self.since.is_none() {
            self.since = Some(now);
            if self.from == UnixMs(0) {
                self.from = steady_horizon(members, now);
            }
        }
        if members.me.standing.holding {
            self.former = None;
        }
    }
}

/// The retention horizon of a long-running cluster.
fn steady_horizon(members: &Members, now: UnixMs) -> UnixMs {
    UnixMs(now.0.saturating_sub(members.config.remember_ms / 4 * 3))
}
