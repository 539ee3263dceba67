//! The owner's side of an inquiry (`cluster::inquiry`). Answering one changes nothing.

use super::Replica;
use super::promises::{NO_BALLOT, cleared, is_configured};
use crate::clock::UnixMs;
use crate::cluster::env::{Env, Targets, is_ballot};
use crate::cluster::message::{Answer, InquireOp, Refusal, Testimony};
use crate::hash::KeyHash;

/// The most votes in a testimony. The first few decide, unless their writes all failed.
const LISTED_MAX: usize = 64;

/// Answers an inquiry. `listed` is an empty buffer for the votes.
pub fn testify<'a>(
    env: &Env,
    replica: &Replica,
    op: &InquireOp<'_>,
    listed: &'a mut Vec<u8>,
    now: UnixMs,
) -> Answer<'a> {
    let hash = KeyHash::of(op.key);
    let promises = replica.promises();
    // Under another configuration, the inquirer may not know everyone who votes.
    if !is_configured(env, hash, op.configuration) {
        return Answer::Refused(Refusal::Reconfigured);
    }
    let targets = Targets::of(&env.view, hash.partition());
    let may_testify =
        !env.is_late(op.write.0, now) && !env.continuity.may_lack_votes(op.write.0, &targets);
    let Some(votes) = promises.votes_since(hash, op.write).filter(|_| may_testify) else {
        return Answer::Refused(Refusal::Forgotten);
    };
    // Another plain write was computed from nothing, so it tells nothing of this one.
    let votes = votes.filter(|vote| vote.write == op.write || is_ballot(vote.write));
    let mut votes: Vec<_> = votes.collect();
    votes.sort_by_key(|vote| vote.write);
    votes.dedup();
    for vote in votes.iter().take(LISTED_MAX) {
        vote.encode(listed);
    }
    let (held, holding) = replica.report(env, hash, op.key, now);
    let held = held.or_else(|| cleared(env, op.key, now));
    let item = held.map_or(NO_BALLOT, |held| held.stamp());
    let first_omitted = votes.get(LISTED_MAX);
    let turn = promises.turn(env, hash, Some(item), now);
    Answer::Testimony(Testimony {
        holding,
        is_taken: turn.is_some_and(|ballot| ballot != op.write),
        is_reserved: replica.reservations().contains(hash, now)
            || replica.key_holds().contains(hash),
        sealed: first_omitted.map_or(item, |vote| vote.write.min(item)),
        promised: promises.highest(hash, &votes),
        votes: listed,
    })
}
