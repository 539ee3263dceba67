//! Has writes wait while the outbox to an owner is long.
//!
//! A connection is not read while its requests wait, so TCP slows the client. Without this a burst would
//! overflow the outboxes, and turn into errors, hints and repairs.
//!
//! A write waits for the owners that its reply would wait for anyway, so not for one that is behind. A
//! small batch passes the queue, because it adds little and its client is not the cause.

use super::Env;
use super::calls::Call;
use super::targets::Targets;
use crate::cluster::outbox::{Backlog, Outbox};
use crate::cluster::view::NodeIx;
use crate::commands::Consistency;
use crate::mutation::{Mutation, planted};

impl Env {
    /// Queues a call at the owner with the longest outbox, if that is longer than `allowed`. Returns
    /// whether it has.
    #[inline]
    pub fn wait_for_room(
        &mut self,
        call: Call,
        targets: &Targets,
        level: Consistency,
        allowed: Backlog,
    ) -> bool {
        self.peers.has_backlog && self.queue_at_longest(call, targets, level, allowed)
    }

    #[cold]
    fn queue_at_longest(
        &mut self,
        call: Call,
        targets: &Targets,
        level: Consistency,
        allowed: Backlog,
    ) -> bool {
        let in_reach = self.in_reach(targets);
        let awaited = targets.filter(in_reach, |owner| self.waits_for(owner));
        let needed = match targets.suffice(level, awaited, awaited) {
            true => awaited,
            false => in_reach,
        };
        let outbox = |owner: NodeIx| -> &Outbox<Call> { &self.peers.links[owner.index()].data };
        let owners = targets.among(needed).map(|(_, owner)| owner);
        let longest = owners
            .filter(|&owner| outbox(owner).backlog() > allowed)
            .max_by_key(|&owner| outbox(owner).bytes());
        let Some(owner) = longest.filter(|_| !planted(Mutation::NoBackpressure)) else {
            return false;
        };
        self.counters.writes_delayed += 1;
        let waiting = &mut self.peers.links[owner.index()].waiting;
        match allowed {
            Backlog::Short => waiting.push_back(call),
            _ => waiting.push_front(call),
        }
        true
    }

    /// How many calls wait for room.
    #[inline]
    pub fn calls_waiting(&self) -> usize {
        match self.peers.has_backlog {
            true => self.peers.links.iter().map(|link| link.waiting.len()).sum(),
            false => 0,
        }
    }

    /// The next call that has room now.
    #[inline]
    pub fn next_with_room(&mut self) -> Option<Call> {
        if !self.peers.has_backlog {
            return None;
        }
        let mut has_backlog = false;
        for link in &mut self.peers.links {
            if link.data.backlog() > Backlog::Short {
                has_backlog = true;
            } else if let Some(call) = link.waiting.pop_front() {
                return Some(call);
            }
        }
        self.peers.has_backlog = has_backlog;
        None
    }
}
