//! How a change weighs denials: the floors that owners report in place of an item.
//!
//! A denial above the newest item means that the key is absent, unless that item is a kept value.
//! Then a quorum decides (`replica::disputes`):
//!
//! - If a quorum does not deny the value, no acknowledged write has superseded it, and it stands.
//! - If a quorum denies it, it was superseded or never acknowledged, and the key is absent.
//! - Otherwise the operation waits for more owners, and fails when its time is up. If all owners
//!   have answered, nothing will ever decide. The value is then given up once it is older than any
//!   lock.
//!
//! A commit record would hold up its whole partition for that long, so a transaction evicts its keys
//! instead. That is right whether or not the record was committed. Only kept keys have to wait.

use super::{Register, Role};
use crate::clock::{UnixMs, Version};
use crate::cluster::env::{Best, Env, OwnerSet};
use crate::cluster::message::{Held, WriteOp};
use crate::cluster::replica::Here;
use crate::mutation::{Mutation, planted};
use crate::store::{LOCK_MS_MAX, Resident};

/// One owner's denial.
#[derive(Clone, Copy, Debug)]
pub(super) struct Denial {
    /// The owner's bit.
    pub owner: OwnerSet,
    pub version: Version,
    pub sure: bool,
}

impl Register {
    fn deniers(&self, is_meant: impl Fn(&Denial) -> bool) -> OwnerSet {
        let denials = self.survey.denials.iter().filter(|denial| is_meant(denial));
        denials.fold(OwnerSet::NONE, |owners, denial| owners | denial.owner)
    }

    fn highest_denial(&self) -> Option<Version> {
        let denials = self.survey.denials.iter();
        denials.map(|denial| denial.version).max()
    }

    /// Makes the highest denial the newest item, if it wins. A quorum must have answered. Returns
    /// false if the operation has to wait for the verdict of a dispute.
    pub fn weigh_denials(&mut self, env: &mut Env, now: UnixMs) -> bool {
        let Some(highest) = self.highest_denial() else {
            return true;
        };
        if let Some(newest) = self.newest() {
            if newest.version > highest {
                return true;
            }
            let deniers = self.deniers(|denial| denial.version >= newest.version);
            let is_kept = newest.is_kept_value(now) && !planted(Mutation::DenialDropsKept);
            if is_kept && !self.suffices(deniers) {
                let stands = self.suffices(self.votes.done & !deniers);
                if stands || self.votes.done != self.targets().all() {
                    return stands;
                }
                if newest.version.later(LOCK_MS_MAX) >= Version::at(now) {
                    self.survey.is_undecidable = true;
                    return self.ask.role == Role::Record;
                }
            }
        }
        self.follow_denial(env);
        true
    }

    /// Makes the highest denial the newest item.
    pub fn follow_denial(&mut self, env: &mut Env) {
        if let Some(highest) = self.highest_denial() {
            let denial = Best::local(&Held::of(Resident::denial(highest)), env.view.me());
            self.replace_newest(env, Some(denial));
            self.survey.same = self.deniers(|denial| denial.version == highest && denial.sure);
        }
    }

    /// Sends a proven denial to the owners outside the quorum, which may still serve a value.
    pub fn spread_denial(&self, here: &mut Here<'_>, key: &[u8]) {
        if let Some(denial) = self.newest().filter(|it| it.is_denial()) {
            let others = !(self.survey.same | self.targets().bit(here.env.view.me()));
            self.repair(here, others, &WriteOp::tombstone(key, denial.resident()));
        }
    }
}
