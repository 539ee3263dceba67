//! The rounds in which owners store an item: Accept and Confirm.

use super::group::Request;
use super::rounds::{ChangeWork, Round, Step};
use crate::clock::{Origin, UnixMs};
use crate::cluster::coordinator::Coordinator;
use crate::cluster::env::{Best, Stamp};
use crate::cluster::message::{Answer, PeerOp, WriteOp};
use crate::cluster::quorum::spread::Missed;
use crate::commands::change::Made;
use crate::commands::{Command, Outcome};
use crate::store::{Attributes, Heat};

impl Coordinator {
    /// Sends the new item to all owners, once a quorum has promised.
    pub(super) fn have_accepted(
        &mut self,
        command: &Request<'_>,
        work: &mut ChangeWork,
        made: &Made<'_>,
        now: UnixMs,
    ) -> Step {
        debug_assert!(work.suffices(work.done), "a quorum has promised");
        debug_assert!(work.ballot.is_conditional());
        let (hash, key) = (command.hash, command.key);
        let content = self.content(key, made, now);
        let write = self.env.local.own_write(hash, key, work.ballot, content);
        if let Err(too_large) = self.env.local.shard().accepts(&write) {
            return Step::Done(Outcome::TooLarge(too_large));
        }
        let write = WriteOp::of(&write);
        (work.number, work.expires_at) = (made.number, write.expires_at);
        self.ask(command, work, Round::Accept, now);
        work.missed = Missed::default();
        // Count cleared versions as seen, or a cleared write would look as if never accepted.
        let cleared = (self.env.local.shard().kept_from(key), Origin(u32::MAX));
        let made_from = work.newest.as_ref().map_or(cleared, Best::stamp);
        self.send_accept(command, work, Some(made_from), &write, now);
        match work.open {
            // No response is coming, for example because this node promised a newer ballot.
            0 => self.step_of_change(command, work, now),
            _ => Step::Wait,
        }
    }

    /// Writes the newest item back to the owners not known to have it.
    pub(super) fn confirm(&mut self, command: &Command<'_>, work: &mut ChangeWork, now: UnixMs) {
        let Some(newest) = &work.newest else {
            return;
        };
        let Some(copy) = self.renewed(command, Some(newest), now) else {
            // Look again, this time requesting the value.
            (work.values, work.heard) = (true, true);
            return;
        };
        let write = WriteOp {
            key: command.key,
            version: newest.version,
            origin: newest.origin,
            expires_at: match copy.value {
                Some(_) => newest.expires_at,
                None if newest.is_denial() => newest.expires_at,
                // Deleted or expired: a tombstone keeps older values from reappearing.
                None => newest
                    .expires_at
                    .max(Some(self.env.local.tombstone_expiry(now))),
            },
            value: copy.value.as_deref(),
            attributes: Attributes::of(&copy.attributes),
            heat: Heat::UNKNOWN,
        };
        self.send_accept(command, work, None, &write, now);
    }

    /// Sends a new item to all owners or, without `made_from`, the newest to those that may lack it.
    fn send_accept(
        &mut self,
        command: &Command<'_>,
        work: &mut ChangeWork,
        made_from: Option<Stamp>,
        write: &WriteOp<'_>,
        now: UnixMs,
    ) {
        let (call, configuration) = (self.env.operations.call(work.slot), work.configuration);
        let op = PeerOp::Accept {
            configuration,
            made_from,
            write: *write,
        };
        let targets = work.targets;
        let (whom, delta) = match made_from {
            Some(_) => (targets.all(), self.delta_of(command, work, &op, now)),
            None => (targets.all() & !work.same, None),
        };
        let me = targets.bit(self.env.view.me()) & whom;
        if me != 0 {
            let answer = self.replica.accept(
                &mut self.env,
                work.hash,
                configuration,
                made_from,
                write,
                now,
            );
            self.note_accepted(work, me, write, &answer, now);
            if made_from.is_some() && work.done == 0 {
                // This node has since promised a newer ballot, so skip the other owners.
                return;
            }
        }
        work.promised = 0;
        for (bit, owner) in targets.among(whom & !me) {
            if self.push_change(owner, call, &op, delta.as_ref()) {
                work.open |= bit;
            } else if made_from.is_some() {
                work.missed.note(bit, write);
            }
        }
    }

    pub(super) fn note_accepted(
        &mut self,
        work: &mut ChangeWork,
        bit: u32,
        write: &WriteOp<'_>,
        answer: &Answer<'_>,
        now: UnixMs,
    ) {
        if !matches!(answer, Answer::Stored { .. }) {
            work.refused = true;
            if work.round == Round::Accept {
                work.missed.note(bit, write);
            }
        }
        match *answer {
            Answer::Stored { holding } => {
                work.done |= bit;
                work.held |= if holding { bit } else { 0 };
                work.same |= if work.round == Round::Confirm { bit } else { 0 };
            }
            // A newer item confirms nothing. We may be writing back the first stamp of a plain
            // write that began after that item was acknowledged and has not taken effect yet.
            Answer::Stale { version, .. } if version.is_credible(now) => {
                self.env.local.observe(version)
            }
            _ => {}
        }
    }
}
