//! The owner's side of a conditional write in one round trip (`paxos::register::propose`): it promises and
//! accepts in one step, or refuses for good.

use super::Replica;
use super::promises::{cleared, is_configured};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Env, Stamp};
use crate::cluster::message::PrepareOp;
use crate::cluster::message::{Answer, Held, HeldBody, ProposeOp, Refusal, WriteOp};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::Tier;

/// The highest refused proposal of each origin. A core's ballots grow, so this seldom refuses another.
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

impl Replica {
    /// Promises and accepts a peer's proposal, or refuses it for good.
    pub fn handle_proposal(
        &mut self,
        env: &mut Env,
        hash: KeyHash,
        op: &ProposeOp<'_>,
        now: UnixMs,
    ) -> Answer<'static> {
        let ballot = (op.write.version, op.write.origin);
        let (held, holding) = self.report(env, hash, op.write.key, now);
        if held.is_some_and(|held| held.stamp() == ballot) {
            if planted(Mutation::RepairIsAccepted) {
                return Answer::Stored { holding };
            }
            // A duplicate frame, or a repair has overtaken it. A newer promise still binds.
            return self.accept(env, hash, op.configuration, Some(op.base), &op.write, now);
        }
        let item = held.as_ref().map(Held::stamp);
        let is_stop = self.tours.admits(env, hash, ballot.1);
        let skips_base = is_stop.is_some() && self.end_turn_of_base(env, hash, op, item, now);
        let is_final = self.refusals.covers(ballot) && !planted(Mutation::ForgetRefusals);
        let may_accept = (holding && self.counts(env, hash.partition())
            || planted(Mutation::AcceptWhileCopying))
            && !is_final
            && (fits_base(env, op, held, now)
                || planted(Mutation::SkipBaseCheck)
                || is_stop.is_some() && planted(Mutation::TrustTheTurn))
            && has_room_for(env, &op.write, now)
            && is_stop.unwrap_or_else(|| self.lines.is_next(hash, ballot.1, now))
            && !self.awaits_transaction(hash, item);
        let answer = if !may_accept {
            Answer::Refused(Refusal::Busy)
        } else if !is_configured(env, hash, op.configuration) {
            Answer::Refused(Refusal::Reconfigured)
        } else {
            let prepare = PrepareOp {
                configuration: op.configuration,
                key: op.write.key,
                ballot: Some(ballot),
                ..PrepareOp::default()
            };
            match self.give_promise(env, hash, &prepare, (ballot, true), item, now) {
                // Nothing comes between the promise and its write, so the item is still older.
                Ok(()) => self.store_promised(
                    env,
                    hash,
                    op.base,
                    &op.write,
                    self.votes(env, hash.partition()),
                    now,
                ),
                Err(refusal) => refusal,
            }
        };
        if !matches!(answer, Answer::Stored { .. }) {
            self.promises.withdraw(hash, ballot);
            if ballot.0.is_credible(now) && !planted(Mutation::ForgetRefusedBase) {
                self.promises.note_proposed(hash, ballot, op.base);
            }
            // A late write is refused anyway.
            let Refusals(refusals) = &mut self.refusals;
            refusals.retain(|known| !env.is_late(known.0, now));
            self.refusals.add(ballot);
        } else if skips_base {
            // It is as if the base had arrived first.
            self.promises.note_shown(hash, op.base);
        }
        answer
    }

    /// On a tour, a proposal's base may be a write that this owner has promised, and stores last. Returns whether it would
    /// vote for that now.
    #[cold]
    fn end_turn_of_base(
        &mut self,
        env: &Env,
        hash: KeyHash,
        op: &ProposeOp<'_>,
        item: Option<Stamp>,
        now: UnixMs,
    ) -> bool {
        self.promises.end_turn(env, hash, op.base, now);
        self.promises.awaits_write(hash, op.base, item) && self.votes(env, hash.partition())
    }
}

/// Whether a proposer that also knew this owner's item would have used the same base.
fn fits_base(env: &Env, op: &ProposeOp<'_>, held: Option<Held<'_>>, now: UnixMs) -> bool {
    let Some(held) = held.or_else(|| cleared(env, op.write.key, now)) else {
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
fn has_room_for(env: &Env, write: &WriteOp<'_>, now: UnixMs) -> bool {
    let tier = || Tier::of(write.attributes, Version::at(now), write.expires_at);
    !write.attributes.is_kept()
        || tier().is_none_or(|tier| {
            !env.local
                .shard()
                .inventory()
                .full_tiers(write.key)
                .contains(tier)
        })
}
