//! Stages the [parts](crate::commands::staged) of a large transaction, and ends them once their verdict is known.

use super::Transaction;
use crate::cluster::env::{OwnerSet, Targets};
use crate::cluster::message::{InstallOp, Installs, PeerOp};
use crate::cluster::paxos::step::{Request, Step};
use crate::cluster::replica::Here;
use crate::commands::Transact;
use crate::commands::staged::{COMMIT, Staging, Verdict};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::namespace::is_of_transaction;

/// The key of a transaction's verdict, if it is a part.
pub(super) fn verdict_key(transaction: &dyn Transact) -> Option<&[u8]> {
    match transaction.staging()? {
        Staging::Part(key) => Some(key),
        Staging::End(..) => None,
    }
}

/// Ends the hold of a key that a record does not write. Its owners finish the hold themselves if this is lost.
pub(super) fn release(here: &mut Here<'_>, key: &[u8], withdrawal: &PeerOp<'_>) {
    let hash = KeyHash::of(key);
    here.env.spans_cores |= !here.env.is_here(hash.partition());
    for &owner in Targets::of(&here.env.view, hash.partition()).as_slice() {
        here.tell(owner, hash, withdrawal);
    }
}

impl Transaction {
    pub(super) fn is_part(&self) -> bool {
        (self.members.first()).is_some_and(|it| verdict_key(&**it).is_some())
    }

    /// Whether its holds may last for seconds, so that others stand aside and spare it.
    pub(super) fn holds_long(&self) -> bool {
        self.is_part() || self.refers()
    }

    /// Whether the coordinator of the newest record may still be at work.
    pub(super) fn is_spared(&self, here: &Here<'_>) -> bool {
        self.proposer.register.newest().is_some_and(|it| {
            let age_ms = here.now.0.saturating_sub(it.version.stamped_at().0);
            here.env.spares(it.origin, age_ms)
        })
    }

    /// Whether the record of the Accept round is this part's own.
    pub(super) fn is_staging(&self) -> bool {
        self.is_part() && self.purpose.is_own()
    }

    /// The beginning of the record. If the holds last long, it also ends those of the keys that it does not write.
    pub(super) fn begin_record(&self, here: &Here<'_>) -> Vec<u8> {
        let (mut record, ballot) = (Vec::new(), self.proposer.register.ballot());
        if let Some(key) = self.members.first().and_then(|it| verdict_key(&**it)) {
            PeerOp::Finish { key, ballot }.encode(&mut record);
        }
        if self.holds_long() {
            for it in self.keys.iter().filter(|it| !it.has_write()) {
                let (key, ballot) = (&it.name, (ballot, here.env.origin_for(it.register.hash())));
                PeerOp::Withdraw { key, ballot }.encode(&mut record);
            }
        }
        record
    }

    /// Goes on once a quorum has a record. A part leaves its holds in place, and any verdict is now final.
    pub(super) fn after_staging(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
    ) -> Option<Step> {
        match Installs(&self.record).entries().next()? {
            PeerOp::Finish { key, .. } => {
                self.keys.set_promised(OwnerSet::NONE);
                let events = self.proposer.group.take_events();
                here.env.stage_events(key, first.hash.partition(), events);
                return Some(Step::Unchanged(self.outcome()));
            }
            PeerOp::Install(InstallOp { write, .. }) if is_of_transaction(write.key) => {
                here.env.note_verdict(write.key, write.value? == COMMIT);
            }
            _ => {}
        }
        None
    }

    /// Ends a part whose record may or may not be staged. Its transaction aborts, so its keys are free.
    pub(super) fn give_up_part(&mut self) -> Step {
        self.proposer.register.set_promised(OwnerSet::NONE);
        self.proposer.give_up()
    }

    /// What to do about a newest record that is staged.
    pub(super) fn meet_staged(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        (staged, key): (Installs<'_>, &[u8]),
    ) -> Step {
        let is_spared = self.is_spared(here);
        let guess = match is_spared {
            false if planted(Mutation::AbortWithoutVerdict) => Some(false),
            _ => planted(Mutation::InstallWithoutVerdict).then_some(true),
        };
        if let Some(commits) = here.env.verdict(key).or(guess) {
            return self.supersede(here, first, ended(staged, commits));
        }
        if !is_spared {
            here.env.want_verdict(Verdict::to_abort(key));
        }
        self.leave_record().unwrap_or(Step::Pause)
    }
}

/// The record that installs or drops a staged one.
fn ended(staged: Installs<'_>, commits: bool) -> Vec<u8> {
    let mut record = Vec::with_capacity(staged.0.len() * usize::from(commits));
    for op in staged.entries().skip(1) {
        match op {
            PeerOp::Install(InstallOp { write, .. }) if !commits => {
                let (key, ballot) = (write.key, (write.version, write.origin));
                PeerOp::Withdraw { key, ballot }.encode(&mut record);
            }
            _ => op.encode(&mut record),
        }
    }
    record
}
