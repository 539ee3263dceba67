//! Finishes what an earlier transaction has left in the record, before that is replaced.

use super::{Purpose, Transaction};
use crate::clock::Version;
use crate::cluster::env::{Best, Env};
use crate::cluster::message::{InstallOp, Installs, PeerOp, WriteOp};
use crate::cluster::paxos::contention::Setback;
use crate::cluster::paxos::step::{Phase, Request, Step};
use crate::cluster::records::retirement;
use crate::cluster::replica::Here;
use crate::cluster::replica::tours::Turn;
use crate::commands::Outcome;
use crate::mutation::{Mutation, planted};
use crate::store::Resident;

/// What a group has done about earlier records.
#[derive(Debug, Default)]
pub(super) struct Predecessors {
    has_awaited_retirement: bool,
    /// The version of the writes that it has last installed for one.
    pub installed: Option<Version>,
}

impl Transaction {
    /// Whether the newest record is this group's own, which it has sent without learning its fate.
    fn has_decided(&self, env: &Env) -> bool {
        let is_own =
            |it: &Best| it.origin == env.local.origin() && self.decided.0.contains(&it.version);
        self.proposer.unconfirmed().is_some() && self.proposer.register.newest().is_some_and(is_own)
    }

    /// The value of the newest record, unless that is retired. The error is the step that fetches it.
    pub(super) fn live_record(
        &mut self,
        here: &Here<'_>,
        first: &Request<'_>,
    ) -> Result<Option<Vec<u8>>, Step> {
        let Some(newest) = self.proposer.register.visible(here.now) else {
            return Ok(None);
        };
        match here.env.value_of(first, newest, here.now) {
            Some((value, _)) => Ok(Some(value.bytes().to_vec())),
            None => Err(self.proposer.again_with_values()),
        }
    }

    /// `None` if the group may go on.
    pub(super) fn finish_predecessor(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
    ) -> Option<Step> {
        let has_decided = self.has_decided(here.env);
        if !has_decided && !self.proposer.may_write(here, first.key) {
            return Some(Step::Done(Outcome::Unknown));
        }
        let live = match self.live_record(here, first) {
            Ok(live) => live.unwrap_or_default(),
            Err(step) => return Some(step),
        };
        if let Some(key) = Installs(&live).verdict_key() {
            return Some(self.meet_staged(here, first, (Installs(&live), key)));
        }
        if has_decided {
            return Some(self.commit_again(here, first, live));
        }
        if self.is_installed(here.env, Installs(&live)) || planted(Mutation::ReplaceLiveRecord) {
            // The holds of its own unconfirmed record are in the way until that is superseded.
            let has_holds = self.proposer.unconfirmed().is_some();
            return has_holds.then(|| self.supersede(here, first, Vec::new()));
        }
        if let Some(step) = self.avoid_move(here, first, Installs(&live)) {
            return Some(step);
        }
        if self.proposer.register.survey().is_undecidable {
            return Some(self.evict_writes(here, first, Installs(&live)));
        }
        // A tour moves on together with the Install, so the retirement is most likely on its way.
        let has_awaited = &mut self.predecessors.has_awaited_retirement;
        if first.turn == Turn::Held && !std::mem::replace(has_awaited, true) {
            self.proposer.contention.note(Setback::Interrupted);
            return Some(Step::Ask(Phase::Prepare));
        }
        Some(self.supersede(here, first, live))
    }

    /// Whether a quorum is known to have each write of the newest record.
    fn is_installed(&self, env: &Env, record: Installs<'_>) -> bool {
        let is_stored = |InstallOp { write, .. }: InstallOp<'_>| {
            let register = self.keys.get(write.key).map(|it| &it.register);
            // Finishers that each commit the record again before the other retires it would go on for ever.
            self.predecessors.installed == Some(write.version)
                || register.is_some_and(|it| {
                    it.stamp() >= Some((write.version, write.origin))
                        && it.suffices(it.survey().have)
                })
        };
        let register = &self.proposer.register;
        let version = register.newest().map_or(Version::ZERO, |it| it.version);
        record.iter().all(is_stored)
            || retirement(env.local.shard(), register.hash().partition()) > version
    }

    /// Commits a record in place of all earlier ones, installs and retires it. The group then starts over.
    pub(super) fn supersede(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        record: Vec<u8>,
    ) -> Step {
        self.commit_record(here, first, Purpose::Supersede, record)
    }

    /// Commits the group's own record once more.
    fn commit_again(&mut self, here: &mut Here<'_>, first: &Request<'_>, record: Vec<u8>) -> Step {
        self.decided.0.push(self.proposer.register.ballot());
        self.proposer.group.replace_outcomes(self.decided.1.clone());
        self.commit_record(here, first, Purpose::CommitAgain, record)
    }

    /// Replaces an undecidable record that has nothing left to install with an empty one. The group then starts over.
    pub(super) fn replace_undecidable(&mut self, here: &mut Here<'_>, first: &Request<'_>) -> Step {
        // The record may be this transaction's own.
        if self.proposer.unconfirmed().is_some() {
            return Step::Done(Outcome::Unknown);
        }
        // An owner takes a write over the record itself as proof that it was committed.
        self.proposer.register.follow_denial(here.env);
        self.commit_record(here, first, Purpose::ReplaceUndecidable, Vec::new())
    }

    /// Replaces an undecidable record with one that evicts its writes. That is right whether or not it was committed
    /// (`register::denials`). A lock must not look free, so it waits.
    fn evict_writes(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        live: Installs<'_>,
    ) -> Step {
        // The record may be this transaction's own.
        if self.proposer.unconfirmed().is_some() {
            return Step::Done(Outcome::Unknown);
        }
        if live.iter().any(|it| it.write.attributes.is_kept())
            && !planted(Mutation::EvictUndecidedLock)
        {
            return Step::Pause;
        }
        let mut record = Vec::new();
        for op in live.iter().filter(|_| !planted(Mutation::DropUndecidable)) {
            let write = WriteOp::tombstone(op.write.key, Resident::denial(op.write.version));
            PeerOp::Install(InstallOp { write, ..op }).encode(&mut record);
        }
        // An owner takes a write over the record itself as proof that it was committed.
        self.proposer.register.follow_denial(here.env);
        self.supersede(here, first, record)
    }
}
