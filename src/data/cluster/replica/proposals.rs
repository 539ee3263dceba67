//! The owner's side of a conditional write in one round trip (`paxos::propose`): it promises and
//! accepts in one step, or refuses for good.

use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::coordinator::Coordinator;
use crate::cluster::env::Stamp;
use crate::cluster::message::{Answer, Held, HeldBody, ProposeOp, Refusal, WriteOp};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::Tier;

/// The highest refused proposal of each origin. A core's ballots grow, so this refuses no later one.
#[derive(Debug, Default)]
pub struct Refusals(Vec<Stamp>);

impl Refusals {
    fn covers(&self, (ballot, origin): Stamp) -> bool {
        let mut refused = self.0.iter();
        refused.any(|&(highest, of)| of == origin && highest >= ballot)
    }

    fn add(&mut self, ballot: Stamp) {
        match self.0.iter_mut().find(|known| known.1 == ballot.1) {
            Some(known) => *known = ballot.max(*known),
            None => self.0.push(ballot),
        }
    }
}

impl Coordinator {
    /// Promises and accepts a peer's proposal, or refuses it for good.
    pub(in crate::cluster) fn handle_proposal(
        &mut self,
        hash: KeyHash,
        op: &ProposeOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let ballot = (op.write.version, op.write.origin);
        let (held, holding) = self.report(hash, op.write.key, now);
        if held.is_some_and(|held| held.stamp() == ballot) {
            if planted(Mutation::RepairIsAccepted) {
                return Answer::Stored { holding };
            }
            // A duplicate frame, or a repair has overtaken it. A newer promise still binds.
            return self.accept(hash, op.configuration, Some(op.base), &op.write, now);
        }
        let is_final = self.replica.refusals.covers(ballot) && !planted(Mutation::ForgetRefusals);
        let may_accept = (holding || planted(Mutation::AcceptWhileCopying))
            && !is_final
            && (self.fits_base(op, held, now) || planted(Mutation::SkipBaseCheck))
            && self.has_room_for(&op.write, now)
            && self.replica.lines.is_next(hash, ballot.1, now);
        let answer = if !may_accept {
            Answer::Refused(Refusal::Busy)
        } else if !self.is_configured(hash, op.configuration) {
            Answer::Refused(Refusal::Reconfigured)
        } else {
            let item = held.as_ref().map(Held::stamp);
            match self.give_promise((hash, op.write.key), ballot, false, item, now) {
                // Nothing comes between the promise and its write, so the item is still older.
                Ok(()) => self.store_promised(hash, op.base, &op.write, now),
                Err(refusal) => refusal,
            }
        };
        if !matches!(answer, Answer::Stored { .. }) {
            self.replica.promises.withdraw(hash, ballot);
            let mut refusals = std::mem::take(&mut self.replica.refusals);
            // A late write is refused anyway.
            refusals.0.retain(|known| !self.env.is_late(known.0, now));
            refusals.add(ballot);
            self.replica.refusals = refusals;
        }
        answer
    }

    /// Whether a proposer that also knew this owner's item would have used the same base.
    fn fits_base(&self, op: &ProposeOp<'_>, held: Option<Held<'_>>, now: UnixMs) -> bool {
        let Some(held) = held.or_else(|| self.cleared(op.write.key, now)) else {
            return true;
        };
        let is_item = held.origin < Origin::DENIAL;
        match op.base.1 {
            Origin::DENIAL => !is_item && held.version <= op.base.0,
            // A tag has invalidated the base, and the proposer does not know yet.
            _ if held.stamp() == op.base => !op.has_value || held.body != HeldBody::Tombstone,
            _ => held.stamp() < op.base,
        }
    }

    /// False if the write is to be kept from eviction, and this owner would have objected.
    fn has_room_for(&self, write: &WriteOp<'_>, now: UnixMs) -> bool {
        let tier = || Tier::of(write.attributes, Version::at(now), write.expires_at);
        !write.attributes.is_kept()
            || tier().is_none_or(|tier| !self.env.local.shard().full_tiers().contains(tier))
    }
}
