//! The fate of an *unconfirmed* write: an owner may have stored it, but no quorum is known to.
//!
//! An inquiry decides (`cluster::inquiry`), unless the only owner that may have the write has failed,
//! or an owner has crashed. Each accepted write also names its predecessor
//! (`made_from`), so the proven newest item then decides:
//!
//! | that item | the unconfirmed write |
//! |---|---|
//! | is the write, or was made from it | succeeded |
//! | is newer, and was made from an older one | had no effect and never will; the change starts over |
//! | is older | has had no effect yet; the change is made again under a higher ballot, which supersedes it |
//! | is anything else | is unknown |
//!
//! If the change no longer meets its condition, the older item is rewritten instead. Either way it
//! stays unconfirmed until that write is committed. A new ballot replaces the change's outcome, so
//! that is unknown if the earlier write then turns up after all.

use super::state::{ChangeWork, Phase, Step, Survey, Unconfirmed};
use super::work::committed;
use crate::clock::{Origin, UnixMs};
use crate::cluster::env::{Best, Env, OwnerSet};
use crate::cluster::inquiry::{Inquiry, SplitWrite};
use crate::commands::{Command, Consistency, Outcome};
use crate::mutation::{Mutation, planted};

impl Unconfirmed {
    /// Whether an item may be gone without a trace.
    fn has_expired(&self, now: UnixMs) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }
}

impl ChangeWork {
    /// Records that the Accept round has ended without a quorum. `expires_at` is its item's.
    pub(super) fn note_unconfirmed(&mut self, expires_at: Option<UnixMs>) {
        let (before, members) = (self.op.unconfirmed, &mut self.op.were_put_off);
        members.retain(|_| before.is_some());
        members.resize(members.len().max(self.ballot.group.members()).max(1), true);
        let outcomes = self.ballot.group.outcomes.iter();
        members[0] &= outcomes.len() > 0;
        members
            .iter_mut()
            .zip(outcomes)
            .for_each(|(was, now)| *was &= matches!(now, Outcome::PutOff));
        let expiries = [expires_at, before.and_then(|it| it.expires_at)];
        self.op.unconfirmed = Some(Unconfirmed {
            first: before.map_or(self.ballot.version, |it| it.first),
            last: self.ballot.version,
            expires_at: expiries.into_iter().flatten().min(),

            is_accepted: self.round.votes.done.any(),
        });
    }

    /// Whether an inquiry can decide the write of the Accept round.
    pub(super) fn may_inquire(&self, env: &Env) -> bool {
        let (votes, Survey { view, targets, .. }) = (&self.round.votes, &self.survey);
        let has_failed = |owner| !env.view.is_starting(owner);
        let failed = || {
            targets.filter(votes.lost & !env.in_reach(targets), has_failed)
                & !env.continuity.abstainers(*view, targets)
        };
        self.op.unconfirmed.is_none()
            && (votes.done.any() || votes.lost.is_empty() || failed().is_empty())
    }

    pub(super) fn begin_inquiry(&mut self, env: &mut Env, command: &Command<'_>) {
        let write = SplitWrite {
            slot: self.slot,
            key: command.key.into(),
            stamp: (self.ballot.version, env.local.origin()),
            level: Consistency::Quorum,
            targets: self.survey.targets,
            sent_in: (self.survey.view, self.survey.configuration),
        };
        self.round.inquiry = Some(Inquiry::new(env, write));
    }

    /// Decides the next step once the newest item is proven.
    pub(super) fn learn_fate(
        &mut self,
        env: &Env,
        command: &Command<'_>,
        unconfirmed: Unconfirmed,
        now: UnixMs,
    ) -> Step {
        let own = |ballot| (ballot, env.local.origin());
        let newest = self.survey.newest.as_ref();
        let stamp = newest.map(Best::stamp);
        let made_from = newest.and_then(|newest| newest.made_from);
        let has_outcome =
            self.ballot.version == unconfirmed.last || planted(Mutation::RenewalIsChange);
        if has_outcome && [stamp, made_from].contains(&Some(own(self.ballot.version))) {
            // The answers that are still to come are about another round.
            (self.ballot.missed.owners, self.round.votes.open) = (
                self.survey.targets.all() & !self.survey.same,
                OwnerSet::NONE,
            );
            return committed(command, self);
        }
        // The owners that promised the newest item had not seen ours, and now refuse it.
        let is_superseded = made_from.is_some_and(|it| it < own(unconfirmed.first))
            && stamp > Some(own(unconfirmed.last));
        if is_superseded && !unconfirmed.has_expired(now) {
            self.op.unconfirmed = None;
            return Step::Ask(Phase::Start);
        }
        match self.may_write(env, command, now) {
            true => Step::Ask(Phase::Prepare),
            false => Step::Done(Outcome::Unknown),
        }
    }

    /// Whether the newest item that a quorum reports shows that no unconfirmed write has had an effect.
    pub(super) fn may_write(&self, env: &Env, command: &Command<'_>, now: UnixMs) -> bool {
        let Some(unconfirmed) = self.op.unconfirmed else {
            return true;
        };
        let first = (unconfirmed.first, env.local.origin());
        let is_older = self
            .survey
            .newest
            .as_ref()
            .is_none_or(|it| it.stamp() < first)
            || self.round.phase == Phase::Prepare && planted(Mutation::RepeatOverNewer);
        let cleared = (env.local.shard().kept_from(command.key), Origin(u32::MAX));
        is_older
            && !unconfirmed.has_expired(now)
            && (cleared < first || planted(Mutation::RepeatCleared))
    }
}
