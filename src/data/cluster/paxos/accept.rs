//! The rounds in which owners store an item: Accept and Confirm.

use super::contention::Setback;
use super::deltas::push_change;
use super::making::{content, renewed};
use super::state::{ChangeWork, Phase, Request, Step};
use crate::clock::{Origin, UnixMs};
use crate::cluster::env::{Best, Env, OwnerSet, PeerAnswer, Stamp, is_plain};
use crate::cluster::message::{Answer, PeerOp, Refusal, WriteOp};
use crate::cluster::replica::Here;
use crate::commands::change::Made;
use crate::commands::{Command, Outcome};
use crate::store::{Attributes, Heat};

impl ChangeWork {
    /// Sends the new item to all owners, once a quorum has promised.
    pub(super) fn have_accepted(
        &mut self,
        here: &mut Here<'_>,
        command: &Request<'_>,
        made: &Made<'_>,
    ) -> Step {
        debug_assert!(
            self.suffices(self.round.votes.done),
            "a quorum has promised"
        );
        debug_assert!(self.ballot.version.is_conditional());
        let (hash, key) = (command.hash, command.key);
        let content = content(here.env, key, made, here.now);
        let write = here
            .env
            .local
            .own_write(hash, key, self.ballot.version, content);
        if let Err(too_large) = here.env.local.shard().accepts(&write) {
            return Step::Done(Outcome::TooLarge(too_large));
        }
        let write = WriteOp::of(&write);
        self.begin_accepting(here.env, made, &write);
        // Count cleared versions as seen, or a cleared write would look as if never accepted.
        let cleared = (here.env.local.shard().kept_from(key), Origin(u32::MAX));
        let made_from = self.survey.newest.as_ref().map_or(cleared, Best::stamp);
        self.send_accept(here, command, Some(made_from), &write);
        match self.round.votes.open {
            // No response is coming, for example because this node promised a newer ballot.
            OwnerSet::NONE => Step::Sent,
            _ => Step::Wait,
        }
    }

    /// Writes the newest item back to the owners not known to have it.
    pub(super) fn confirm(&mut self, here: &mut Here<'_>, command: &Command<'_>) {
        let Some(newest) = &self.survey.newest else {
            return;
        };
        let Some(copy) = renewed(here.env, command, Some(newest), here.now) else {
            // Look again, this time requesting the value.
            (self.op.values, self.round.votes.heard) = (true, true);
            self.round.votes.is_outrun = !newest.is_elsewhere() && is_plain(newest.stamp());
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
                    .max(Some(here.env.local.tombstone_expiry(here.now))),
            },
            value: copy.value.as_deref(),
            attributes: Attributes::of(&copy.attributes),
            heat: Heat::UNKNOWN,
        };
        self.send_accept(here, command, None, &write);
    }

    /// Sends a new item to all owners or, without `made_from`, the newest to those that may lack it.
    fn send_accept(
        &mut self,
        here: &mut Here<'_>,
        command: &Command<'_>,
        made_from: Option<Stamp>,
        write: &WriteOp<'_>,
    ) {
        let (call, configuration) = (
            here.env.operations.call(self.slot),
            self.survey.configuration,
        );
        let op = PeerOp::Accept {
            configuration,
            made_from,
            write: *write,
        };
        let targets = self.survey.targets;
        let (whom, delta) = match made_from {
            Some(_) => (
                targets.all(),
                self.delta_of(here.env, command, &op, here.now),
            ),
            None => (targets.all() & !self.survey.same, None),
        };
        let me = targets.bit(here.env.view.me()) & whom;
        if me.any() {
            let answer = here.replica.accept(
                here.env,
                self.hash,
                configuration,
                made_from,
                write,
                here.now,
            );
            self.note_accepted(here.env, me, write, &answer, here.now);
            if made_from.is_some() && !self.round.votes.may_have_effect() {
                // This node has since promised a newer ballot, so skip the other owners.
                return;
            }
        }
        self.ballot.promised = OwnerSet::NONE;
        for (bit, owner) in targets.among(whom & !me) {
            if push_change(here.env, owner, call, &op, delta.as_ref()) {
                self.round.votes.open |= bit;
            } else if made_from.is_some() {
                self.ballot.missed.note(bit, write);
            }
        }
    }

    /// Records an owner's response to the present round.
    pub(super) fn note_vote(
        &mut self,
        here: &mut Here<'_>,
        op: &PeerOp<'_>,
        peer: &PeerAnswer<'_>,
    ) {
        let PeerAnswer { node, answer, .. } = *peer;
        let bit = self.survey.targets.bit(node);
        self.round.votes.open &= !bit;
        self.round.votes.heard = true;
        match (op.write(), answer) {
            // Under other rosters its quorums may not overlap with ours, so it counts for nothing.
            (write, Answer::Stored { .. } | Answer::Promised { .. }) if !peer.agrees => {
                self.lose(bit, write)
            }
            (Some(write), _) => self.note_accepted(here.env, bit, write, answer, here.now),
            (None, _) => self.note_promised(here, node, answer),
        }
    }

    pub(super) fn note_accepted(
        &mut self,
        env: &mut Env,
        bit: OwnerSet,
        write: &WriteOp<'_>,
        answer: &Answer<'_>,
        now: UnixMs,
    ) {
        if !matches!(answer, Answer::Stored { .. }) {
            self.round.votes.refused = true;
            if self.is_accepting() {
                self.ballot.missed.note(bit, write);
            }
        }
        match *answer {
            Answer::Stored { holding } => {
                self.round.votes.done |= bit;
                self.survey.held |= bit.when(holding);
                self.survey.same |= bit.when(self.round.phase == Phase::Confirm);
            }
            // Once it has pulled the base, a duplicate of the frame could still succeed.
            Answer::Refused(Refusal::Pulling) => self.round.votes.lost |= bit,
            // A newer item confirms nothing. We may be writing back the first stamp of a plain
            // write that began after that item was acknowledged and has not taken effect yet.
            Answer::Stale {
                version, origin, ..
            } if version.is_credible(now) => {
                // An owner calls a plain write conditional if it has voted for the one before.
                self.round.votes.is_outrun |=
                    is_plain((version, origin)) || is_plain((write.version, write.origin));
                match self.is_accepting() && self.transaction.is_none() && !self.op.in_transaction {
                    true => self.op.contention.note(Setback::Outbid(version)),
                    false => env.local.observe(version),
                }
            }
            _ => {}
        }
    }
}
