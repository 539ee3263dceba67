//! The rounds in which owners store an item: Accept, Confirm and Install.

use super::{Register, Role};
use crate::clock::Origin;
use crate::cluster::env::{Call, Env, OwnerSet, Stamp, is_plain};
use crate::cluster::message::{Answer, InstallOp, PeerOp, ProposeOp, Refusal, WriteOp};
use crate::cluster::paxos::deltas::{Delta, delta_of, push_change};
use crate::cluster::paxos::making::renewed;
use crate::cluster::quorum::spread::Missed;
use crate::cluster::replica::Here;
use crate::cluster::view::Configuration;
use crate::collections::patch::{HEAD_BYTES, Head};
use crate::commands::Command;
use crate::commands::change::Made;
use crate::store::{Attributes, Heat};

impl Register {
    /// Makes the round that has just begun an Accept.
    pub fn begin_accepting(&mut self) {
        (self.votes.is_on_new_item, self.missed) = (true, Missed::default());
    }

    /// Sends the new item to all owners, once a quorum has promised.
    pub fn send_write(
        &mut self,
        here: &mut Here<'_>,
        call: Call,
        command: &Command<'_>,
        write: WriteOp<'_>,
    ) {
        // Count cleared versions as seen, or a cleared write would look as if never accepted.
        let cleared = (
            here.env.local.shard().invalidations().kept_from(write.key),
            Origin(u32::MAX),
        );
        let op = self.accept_op(Some(self.stamp().unwrap_or(cleared)), write);
        let delta = delta_of(here, command, self.newest(), &op);
        let me = self.targets().bit(here.env.view.me());
        self.store_here(here, me, &op);
        // Otherwise this node has since promised a newer ballot.
        if me.is_empty() || self.votes.may_have_effect() {
            self.promised = OwnerSet::NONE;
            let unsent = self.send(here.env, call, !me, &op, delta.as_ref());
            if unsent.any() {
                self.missed.note(unsent, &write);
            }
        }
    }

    /// Sends a record to the other owners. This one stores it last, like a proposal: if all others
    /// refuse, nobody has it.
    pub fn send_record(
        &mut self,
        here: &mut Here<'_>,
        call: Call,
        op: &PeerOp<'_>,
        delta: Option<&Delta>,
    ) {
        self.survey.unasked = self.targets().bit(here.env.view.me());
        self.send(here.env, call, !self.survey.unasked, op, delta);
        if self.suffices(self.survey.unasked) {
            self.store_last(here, call, op);
        }
    }

    /// Writes the newest item back to the owners not known to have it. Returns false if that needs its value first.
    pub fn write_back(&mut self, here: &mut Here<'_>, call: Call, command: &Command<'_>) -> bool {
        let Some(newest) = &self.survey.newest else {
            return true;
        };
        let Some(copy) = renewed(here.env, command, Some(newest), here.now) else {
            self.votes.is_outrun = !newest.is_elsewhere() && is_plain(newest.stamp());
            self.votes.heard = true;
            return false;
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
        let (op, whom) = (self.accept_op(None, write), !self.survey.same);
        let me = self.targets().bit(here.env.view.me());
        self.store_here(here, whom & me, &op);
        self.send(here.env, call, whom & !me, &op, None);
        true
    }

    /// The operation that stores a write over the newest item, under its promise.
    pub fn successor<'a>(&self, write: WriteOp<'a>) -> PeerOp<'a> {
        self.accept_op(Some(self.base_of(&write)), write)
    }

    /// The same for a write of a record.
    pub fn install_op<'a>(&self, write: WriteOp<'a>) -> PeerOp<'a> {
        PeerOp::Install(InstallOp {
            configuration: Configuration::default(),
            base: self.base_of(&write),
            write,
        })
    }

    fn base_of(&self, write: &WriteOp<'_>) -> Stamp {
        (self.stamp()).unwrap_or((write.version.previous(), Origin::DENIAL))
    }

    fn accept_op<'a>(&self, made_from: Option<Stamp>, write: WriteOp<'a>) -> PeerOp<'a> {
        let configuration = self.survey.configuration;
        PeerOp::Accept {
            configuration,
            made_from,
            write,
        }
    }

    /// Returns those of `peers` to which it could not be sent.
    #[inline]
    pub(super) fn send(
        &mut self,
        env: &mut Env,
        call: Call,
        peers: OwnerSet,
        op: &PeerOp<'_>,
        delta: Option<&Delta>,
    ) -> OwnerSet {
        for (bit, owner) in self.survey.targets.among(peers) {
            self.votes.open |= bit.when(push_change(env, owner, call, op, delta));
        }
        peers & self.targets().all() & !self.votes.open
    }

    /// Stores a proposal at its sponsor, or a record here, if that is still to do. Stored there first, a write that all
    /// others refuse could still take effect.
    #[inline(always)]
    pub fn store_last(&mut self, here: &mut Here<'_>, call: Call, op: &PeerOp<'_>) {
        let last = self.take_unasked();
        match op {
            PeerOp::Propose(op) if last.any() && last != self.targets().bit(here.env.view.me()) => {
                self.send_to_sponsor(here.env, call, last, op)
            }
            _ => self.store_here(here, last, op),
        }
    }

    #[inline(never)]
    fn send_to_sponsor(
        &mut self,
        env: &mut Env,
        call: Call,
        sponsor: OwnerSet,
        op: &ProposeOp<'_>,
    ) {
        let accept = self.accept_op(Some(op.base), op.write);
        if self.send(env, call, sponsor, &accept, None).any() {
            self.missed.note(sponsor, &op.write);
        }
    }

    fn store_here(&mut self, here: &mut Here<'_>, me: OwnerSet, op: &PeerOp<'_>) {
        let (configuration, made_from, write) = match op {
            _ if me.is_empty() => return,
            PeerOp::Propose(op) => (op.configuration, Some(op.base), &op.write),
            PeerOp::Accept {
                configuration,
                made_from,
                write,
            } => (*configuration, *made_from, write),
            _ => return,
        };
        let Here { env, replica, now } = here;
        let answer = replica.accept(env, self.hash, configuration, made_from, write, *now);
        self.note_accepted(here, me, write, &answer);
    }

    pub(super) fn note_accepted(
        &mut self,
        here: &mut Here<'_>,
        bit: OwnerSet,
        write: &WriteOp<'_>,
        answer: &Answer<'_>,
    ) {
        let Self { votes, survey, .. } = self;
        if !matches!(answer, Answer::Stored { .. }) {
            votes.refused = true;
            if votes.is_on_new_item {
                self.missed.note(bit, write);
            }
        }
        match *answer {
            Answer::Stored { holding } => {
                votes.done |= bit;
                survey.held |= bit.when(holding);
                survey.same |= bit.when(!votes.is_on_new_item);
            }
            // Once it has pulled the base, a duplicate of the frame could still succeed.
            Answer::Refused(Refusal::Pulling) => votes.lost |= bit,
            // A newer item confirms nothing. We may be writing back the first stamp of a plain
            // write that began after that item was acknowledged and has not taken effect yet.
            Answer::Stale {
                version, origin, ..
            } if version.is_credible(here.now) => {
                // An owner calls a plain write conditional if it has voted for the one before.
                votes.is_outrun |=
                    is_plain((version, origin)) || is_plain((write.version, write.origin));
                match votes.is_on_new_item && self.ask.role == Role::OnlyKey {
                    true => votes.outbid_by = version.max(votes.outbid_by),
                    false => here.env.local.observe(version),
                }
            }
            _ => {}
        }
    }

    /// Records that the ballot has rewritten the newest item.
    pub fn note_rewritten(&mut self, origin: Origin) {
        if let Some(newest) = &mut self.survey.newest {
            (newest.version, newest.origin) = (self.ballot, origin);
        }
    }

    /// Records that an earlier round's write has taken effect, and that these owners have it or a newer one.
    pub fn note_effective(&mut self, owners: OwnerSet) {
        self.missed.owners = self.targets().all() & !owners;
        // The answers that are still to come are about another round.
        self.stop_waiting();
    }

    /// A copy of the ballot's write, if an owner lacks it.
    pub fn missed_write(&self) -> Option<WriteOp<'_>> {
        self.missed.write()
    }

    pub fn take_missed(&mut self) -> Missed {
        std::mem::take(&mut self.missed)
    }

    /// Tells the owners that lack the base of a patch to pull it.
    pub fn urge_to_pull(&self, here: &mut Here<'_>, key: &[u8], made: &Made<'_>) {
        let Some((patch, head)) = made.patch().and_then(|it| Some((it, Head::of(it)?))) else {
            return;
        };
        // No owner can store this write: it has that version, or lacks the base.
        let write = WriteOp {
            key,
            version: head.base.0,
            origin: head.base.1,
            value: Some(&patch[..HEAD_BYTES]),
            attributes: Attributes::of(&made.attributes),
            expires_at: made.expires_at,
            heat: Heat::UNKNOWN,
        };
        self.repair(here, self.votes.done & !self.survey.have, &write);
    }

    /// Sends a write that ignores promises, and waits for no answer.
    pub fn repair(&self, here: &mut Here<'_>, whom: OwnerSet, write: &WriteOp<'_>) {
        for (_, owner) in self.targets().among(whom) {
            here.tell(owner, self.hash, &PeerOp::Apply(*write));
        }
    }
}
