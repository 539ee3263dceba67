//! Group commit: the changes queued behind a key's first one, its *followers*, share its rounds.
//!
//! Without this a key advances once in three round trips, however many clients wait.
//!
//! - Followers run in queue order, each on the result of the one before. Only the last result is
//!   written, under the ballot. Each earlier one gets a version between the old item's and the
//!   ballot. No other write can succeed in that range.
//! - Followers stay queued until the write has an outcome, and share it if it is success or unknown,
//!   even those that changed nothing. Otherwise nothing was written, and each gets its own turn.
//! - If the first change finds its condition unmet, so may its followers, on the same proven item.
//!   They must have been queued before the owners were asked.
//! - A write also takes *late* followers, which were queued during its Prepare round. It takes effect after they
//!   began, and a quorum that has stored a newer write meanwhile refuses it. But an invalidation meanwhile would cover them.
//! - A change that needs the version of a stored item ends the group. So does a slow script.

use super::making::{content, make};
use super::protection::protect;
use super::state::{Ballot, ChangeWork, Request};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::Env;
use crate::cluster::replica::promises::TURN_MS;
use crate::commands::change::{Made, Present, Unchanged};
use crate::commands::{Action, Command, Outcome, Series};
use crate::mutation::{Mutation, planted};
use crate::store::{Resident, ValueView};

/// Maximum followers of one change.
const FOLLOWERS_MAX: usize = 128;
/// The same for a transaction on several keys.
const TRANSACTION_FOLLOWERS_MAX: usize = 64;
/// A contended key's ballot is often just above its item. So it leaves versions for this many late followers.
const LATE_VERSIONS: usize = 8;
/// Maximum bytes of values that a group's followers work on. It bounds how long they hold the core.
const WORKED_BYTES_MAX: usize = 4 << 20;

impl ChangeWork {
    /// How many of the changes that are queued by now may join the group.
    pub(super) fn count_followers(&self, first: &Request<'_>) -> usize {
        match self.op.queued {
            true if self.transaction.is_some() => first
                .queues
                .followers(self.hash)
                .min(TRANSACTION_FOLLOWERS_MAX),
            true => first.queues.followers(self.hash).min(FOLLOWERS_MAX),
            false => 0,
        }
    }

    /// How many followers a write may take now, with the late ones.
    fn count_followers_of_write(&self, env: &Env, first: &Request<'_>, now: UnixMs) -> usize {
        let is_valid = self.survey.invalidations == env.local.invalidations()
            || planted(Mutation::JoinAcrossInvalidation);
        // Leases rely on a write's version being close to the time when it began.
        let is_recent = || self.ballot.version.later(TURN_MS) >= Version::at(now);
        match self.count_followers(first) {
            queued if queued > self.survey.followers && is_valid && is_recent() => queued,
            _ => self.survey.followers,
        }
    }

    /// Stamps the ballot, and leaves versions below it for the group's changes.
    pub(super) fn stamp_ballot(&mut self, env: &mut Env, has_rivals: bool, now: UnixMs) {
        env.local.observe(self.op.outbid_by);
        debug_assert!(
            self.ballot.promised.is_empty(),
            "the last ballot is used or withdrawn"
        );
        if let count @ 1.. = self.survey.followers + LATE_VERSIONS * usize::from(has_rivals) {
            // Use adjacent versions: a stamp each would exhaust a millisecond's versions after a clear.
            let first = env.local.stamp_conditional(now);
            let last = Version::new(first.get() + 2 * (count as u64 - 1));
            env.local.observe(last.unwrap_or(first));
        }
        self.ballot = Ballot {
            version: env.local.stamp_conditional(now),
            ..Ballot::default()
        };
    }

    /// The conditional version that lies `count` such versions below the ballot.
    pub(super) fn version_before_ballot(&self, count: usize) -> Version {
        let version = self.ballot.version.get().saturating_sub(2 * count as u64);
        Version::new(version).unwrap_or_default()
    }

    /// Runs the followers on the first change's result, and returns the item to write.
    pub(super) fn add_followers<'a>(
        &mut self,
        env: &mut Env,
        first: &Request<'_>,
        made: Made<'a>,
        now: UnixMs,
    ) -> Made<'a> {
        let size = self.count_followers_of_write(env, first, now);
        let (Action::Change(_, change), 1..) = (&first.action, size) else {
            return made;
        };
        let old = self.survey.newest.as_ref().map(|newest| newest.version);
        let versions = (1..=size).rev().map(|it| self.version_before_ballot(it));
        let versions = Vec::from_iter(versions.filter(|&new| Some(new) > old));
        let mut versions = versions.into_iter().chain([self.ballot.version]).peekable();
        let mut version = versions.next().unwrap_or(self.ballot.version);
        let mut outcomes = vec![change.outcome(version, made.number)];
        let (mut worked_bytes, mut was_slow) = (0, change.was_slow());
        let mut delegation = self.round.delegation.as_mut().filter(|it| it.has_decided());
        let base = self
            .survey
            .newest
            .as_ref()
            .filter(|_| made.patch().is_some());
        let base = base.and_then(|newest| env.value_of(first, newest, now));
        let mut series = Series::new(made, base.and_then(|(value, _)| value.rope()));
        for position in 0..size {
            let Some(&next) = versions.peek() else { break };
            series.made.expires_at = env.end_of(first.key, series.made.expires_at, now);
            series.catch_up();
            let patched = (self.survey.newest.as_ref()).filter(|_| series.made.is_string_patch());
            let base = patched.and_then(|newest| env.base_of(first, newest, now));
            let present = series.present(base, version, now);
            worked_bytes += series.made.value.as_ref().map_or(0, |value| value.len());
            let follower = follower(env, first, position);
            let Some(Action::Change(condition, change)) = follower
                .filter(|_| worked_bytes <= WORKED_BYTES_MAX && !was_slow || delegation.is_some())
                .map(|command| command.action)
            else {
                break;
            };
            let after = match &mut delegation {
                Some(delegation) => delegation.next(),
                None => {
                    (!change.lacks_elements(present)).then(|| change.make(condition, present, now))
                }
            };
            let Some(after) = after else { break };
            was_slow = change.was_slow();
            let (mut after, outcome) = match after {
                Ok(after) => {
                    let outcome = change.outcome(next, after.number);
                    (after.into_owned(), outcome)
                }
                Err(unchanged) => {
                    outcomes.push(unchanged.outcome(present.map(|_| version)));
                    continue;
                }
            };
            // A follower that cannot be stored fails alone, in its own turn.
            let kept = present.and_then(as_kept);
            let content = content(env, first.key, &after, now);
            let write = env.local.own_write(first.hash, first.key, next, content);
            if env.local.shard().accepts(&write).is_err()
                || protect(env, first.key, &mut after, kept, self.survey.full, now).is_err()
            {
                break;
            }
            outcomes.push(outcome);
            (env.events).stage(&mut self.op.events, (first.key, || None), &after, now);
            series.push(after);
            version = next;
            versions.next();
        }
        for outcome in &mut outcomes {
            replace_version(outcome, version, self.ballot.version);
        }
        self.ballot.group.outcomes = outcomes;
        series.made
    }

    /// Finds the followers that leave the proven item unchanged, as the first change does. Returns
    /// the first change's outcome.
    pub(super) fn add_unchanged_followers(
        &mut self,
        env: &Env,
        first: &Request<'_>,
        unchanged: Unchanged,
        now: UnixMs,
    ) -> Outcome<ValueView<'static>> {
        let newest = self.survey.newest.as_ref();
        let present = newest.filter(|newest| newest.is_visible(now));
        let present = present.map(|newest| newest.version);
        let size = match planted(Mutation::AnswerLateFollowers) {
            true => first.queues.followers(self.hash) * usize::from(self.op.queued),
            false => self.survey.followers,
        };
        let mut goes_on = !was_slow(first);
        let mut delegation = self.round.delegation.as_mut().filter(|it| it.has_decided());
        let followers = (0..size).map_while(|position| {
            if let Some(delegation) = &mut delegation {
                return delegation.next()?.err();
            }
            let follower = follower(env, first, position).filter(|_| goes_on)?;
            let unchanged = make(env, &follower, newest, now)?.err();
            goes_on = !was_slow(&follower);
            unchanged
        });
        let all = std::iter::once(unchanged).chain(followers);
        self.ballot.group.outcomes = all.map(|unchanged| unchanged.outcome(present)).collect();
        unchanged.outcome(present)
    }
}

/// The command of a follower, if it can join the group.
pub(super) fn follower<'a>(
    env: &'a Env,
    first: &Request<'a>,
    position: usize,
) -> Option<Command<'a>> {
    let slot = first.queues.follower(first.hash, position)?;
    let (batch, index) = env.operations.place(slot);
    // The only batch that is taken out is the first change's.
    let held = env.operations.batches[batch].as_ref();
    let command = held.map_or(first.batch, |held| &held.batch).command(index);
    let joins = match &command.action {
        Action::Change(condition, change) => !change.needs_version(*condition),
        _ => false,
    };
    // Keys with the same hash share a queue.
    (joins && command.key == first.key).then_some(command)
}

fn was_slow(command: &Command<'_>) -> bool {
    matches!(&command.action, Action::Change(_, change) if change.was_slow())
}

/// A value's metadata, if it is kept from eviction.
fn as_kept(present: Present<'_>) -> Option<Resident> {
    present.attributes.is_kept().then_some(Resident {
        version: present.version,
        origin: Origin(0),
        tombstone: false,
        expires_at: present.expires_at,
    })
}

fn replace_version<V>(outcome: &mut Outcome<V>, old: Version, new: Version) {
    match outcome {
        Outcome::Stored(version)
        | Outcome::Deleted(version)
        | Outcome::Counted { version, .. }
        | Outcome::Unmet {
            present: Some(version),
        } if *version == old => *version = new,
        _ => {}
    }
}
