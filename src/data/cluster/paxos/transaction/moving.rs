//! Has the owners of a [move](crate::commands::moves)'s destination pull its item, before the source is installed.
//!
//! The reference goes out as a repair, which ends no hold. An owner refuses that while it pulls, so the coordinator asks
//! that owner again. Once a quorum has the item, the record is installed like any other.

use super::Transaction;
use super::owners::Owner;
use crate::clock::SteadyMs;
use crate::cluster::env::{Env, OwnerSet, Targets};
use crate::cluster::message::{Answer, InstallOp, Installs, PeerOp, Refusal};
use crate::cluster::paxos::step::{Request, Step};
use crate::cluster::promises::TURN_MS;
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::staged::STAGED_MS;
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};

/// The wait for the item of a move.
#[derive(Debug)]
pub(super) struct Moving {
    /// Until when to ask. After that its finishers go on.
    until: SteadyMs,
    asked_at: SteadyMs,
}

impl Moving {
    /// `None` unless the record is a move's.
    pub fn of(env: &Env, record: Installs<'_>) -> Option<Self> {
        record.iter().next()?.write.source()?;
        let now = env.steady.now();
        (!planted(Mutation::InstallSourceFirst)).then(|| Self {
            until: now.later(STAGED_MS),
            asked_at: now,
        })
    }
}

impl Transaction {
    /// Whether the group is a move.
    pub(super) fn refers(&self) -> bool {
        self.members.first().is_some_and(|it| it.refers())
    }

    /// Sends the reference. The holds of the record's keys stay, and any others end.
    pub(super) fn ask_to_move(&mut self, here: &mut Here<'_>, record: Installs<'_>) {
        let Some(InstallOp { write, .. }) = record.iter().next() else {
            return;
        };
        for key in record.entries().filter_map(|op| op.key()) {
            let register = self.keys.get_mut(key).map(|it| &mut it.register);
            if let Some(register) = register.filter(|it| it.ballot() == write.version) {
                register.set_promised(OwnerSet::NONE);
            }
        }
        self.withdraw_keys(here);
        if let Some(moving) = &mut self.moving {
            moving.asked_at = here.env.steady.now();
        }
        let partition = KeyHash::of(write.key).partition();
        here.env.spans_cores |= !here.env.is_here(partition);
        let targets = Targets::of(&here.env.view, partition);
        self.send_key(here, (&targets, targets.all()), &PeerOp::Apply(write));
    }

    /// Records an owner's answer to the reference. Any later write shows that it is past the move.
    pub(super) fn note_moved(&mut self, node: NodeIx, answer: &Answer<'_>) {
        let owner = self.owners.get(node);
        match *answer {
            Answer::Stored { holding } | Answer::Stale { holding, .. } => {
                owner.is_copying = !holding
            }
            refusal => {
                (owner.has_failed, owner.is_pulling) =
                    (true, refusal == Answer::Refused(Refusal::Pulling));
            }
        }
    }

    /// Has the members take another record, if this one has a move whose coordinator is at work.
    pub(super) fn avoid_move(
        &mut self,
        here: &Here<'_>,
        first: &Request<'_>,
        live: Installs<'_>,
    ) -> Option<Step> {
        live.iter().next()?.write.source()?;
        (first.settles.is_none() && self.is_spared(here)).then(|| self.leave_record())?
    }

    /// `None` if no quorum has the item, and there is no point in asking again.
    pub(super) fn after_asking_to_move(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        has_quorum: bool,
    ) -> Option<Step> {
        let (now, Moving { until, asked_at }) = (here.env.steady.now(), self.moving.as_mut()?);
        if has_quorum {
            // The last owner would start over if the source went just before it is done.
            *until = now.later(TURN_MS).min(*until);
        }
        let is_awaited = |node, it: &Owner| {
            it.is_pulling || it.owed > 0 && !(has_quorum && here.env.is_slow(node))
        };
        if now >= *until || !self.owners.any(is_awaited) {
            self.moving.take_if(|_| has_quorum)?;
            return Some(self.install(here, first));
        }
        // This node's own answers take no time, so it would spin on them.
        let me = here.env.view.me();
        if now > *asked_at || self.owners.any(|node, it| node != me && it.is_pulling) {
            *asked_at = now;
            self.ask_again(here);
        }
        here.env.operations.pause(self.proposer.slot());
        Some(Step::Wait)
    }

    /// Sends the reference to the owners that were still pulling.
    fn ask_again(&mut self, here: &mut Here<'_>) {
        let (record, targets) = (std::mem::take(&mut self.record), self.written[0]);
        let pulling = targets.filter(targets.all(), |node| {
            self.owners.is(node, |it| it.is_pulling)
        });
        for (_, node) in targets.among(pulling) {
            let owner = self.owners.get(node);
            (owner.has_failed, owner.is_pulling) = (false, false);
        }
        if let Some(InstallOp { write, .. }) = Installs(&record).iter().next() {
            self.send_key(here, (&targets, pulling), &PeerOp::Apply(write));
        }
        self.record = record;
    }
}
