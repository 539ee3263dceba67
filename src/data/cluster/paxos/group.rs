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
//!   They must have been queued before the owners were asked. If it has promises already, the first follower that
//!   writes uses them, and the members before it take effect just before that write.
//! - A write also takes *late* followers, which were queued during its Prepare round. It takes effect after they
//!   began, and a quorum that has stored a newer write meanwhile refuses it. But an invalidation meanwhile would cover them.
//! - A member that is put off takes the later members of its batch along, undecided.
//! - A change that needs the version of a stored item ends the group. So does a slow script.

use super::making::{content, make};
use super::protection::protect;
use super::state::{Ballot, ChangeWork, Request};
use crate::branches::{Branch, reached};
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

/// The outcomes of a group's members, in their order.
pub(super) type Outcomes = Vec<Outcome<ValueView<'static>>>;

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

    /// Whether one of those would need all of a large string, so that a stub is of no use.
    pub(super) fn has_follower_on_whole(&self, env: &Env, first: &Request<'_>) -> bool {
        (0..self.survey.followers).map_while(|at| follower(env, first, at)).any(|it| {
            matches!(it.action, Action::Change(_, change) if change.needs_value() && !change.inputs().parts)
        })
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
        env.local.observe(self.op.contention.begin_ballot());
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

    /// Runs the further followers on the group's first result, and returns the item to write. `outcomes` are those of
    /// the members before the one that has `made` it.
    pub(super) fn add_followers<'a>(
        &mut self,
        env: &mut Env,
        first: &Request<'_>,
        (made, mut outcomes): (Made<'a>, Outcomes),
        now: UnixMs,
    ) -> Made<'a> {
        self.ballot.group.overwritten = (0, 0);
        let size = self.count_followers_of_write(env, first, now);
        // What cannot be stored fails alone, even if a follower would replace it.
        if size == 0 || !fits(env, first, &made, now) {
            // An earlier decision under this ballot may have had late followers.
            self.ballot.group.outcomes.clear();
            return made;
        }
        let done = outcomes.len();
        let writer = done.checked_sub(1).and_then(|at| follower(env, first, at));
        let Action::Change(_, change) = writer.as_ref().map_or(&first.action, |it| &it.action)
        else {
            return made;
        };
        let old = self.survey.newest.as_ref().map(|newest| newest.version);
        let versions = (1..=size).rev().map(|it| self.version_before_ballot(it));
        let versions = Vec::from_iter(versions.filter(|&new| Some(new) > old));
        let mut versions = versions.into_iter().chain([self.ballot.version]).peekable();
        let mut version = versions.next().unwrap_or(self.ballot.version);
        outcomes.push(change.outcome(version, made.number));
        let (mut worked_bytes, mut was_slow) = (0, change.was_slow());
        let mut delegation = self.round.delegation.as_mut().filter(|it| it.has_decided());
        let base = self
            .survey
            .newest
            .as_ref()
            .filter(|_| made.patch().is_some());
        let base = base.and_then(|newest| env.value_of(first, newest, now));
        let mut series = Series::new(made, base.and_then(|(value, _)| value.rope()));
        for position in done..size {
            if is_behind_put_off(env, first, &outcomes) {
                outcomes.push(Outcome::PutOff);
                continue;
            }
            let Some(&next) = versions.peek() else { break };
            series.made.expires_at = env.end_of(first.key, series.made.expires_at, now);
            series.catch_up();
            let patched = (self.survey.newest.as_ref()).filter(|_| series.made.is_string_patch());
            let base = patched.and_then(|newest| env.base_of(first, newest, now));
            let present = series.present(base, version, now);
            worked_bytes += series.made.value.as_ref().map_or(0, |value| value.len());
            let follower = follower(env, first, position);
            let Some(Action::Change(condition, change)) = follower.map(|command| command.action)
            else {
                break;
            };
            let may_work = worked_bytes <= WORKED_BYTES_MAX && !was_slow;
            let after = delegation.as_mut().and_then(|it| it.next()).or_else(|| {
                (may_work && !change.lacks_elements(present))
                    .then(|| change.make(condition, present, now))
            });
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
            if !fits(env, first, &after, now)
                || protect(env, first.key, &mut after, kept, self.survey.full, now).is_err()
            {
                break;
            }
            outcomes.push(outcome);
            (env.events).stage(&mut self.op.events, (first.key, || None), &after, now);
            let (sets, removes) = &mut self.ballot.group.overwritten;
            *series.made.value.as_ref().map_or(removes, |_| sets) += 1;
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
        let size = match planted(Mutation::AnswerLateFollowers) {
            true => self.count_followers(first),
            false => self.survey.followers,
        };
        (self.ballot.group.outcomes, _) = self.run_until_write(env, first, unchanged, size, now);
        self.ballot.group.outcomes[0]
    }

    /// What the first follower that writes makes of the newest item, and the outcomes of the members before it.
    pub(super) fn write_of_follower(
        &mut self,
        env: &Env,
        first: &Request<'_>,
        unchanged: Unchanged,
        now: UnixMs,
    ) -> Option<(Made<'static>, Outcomes)> {
        let size = Some(self.count_followers_of_write(env, first, now)).filter(|&it| it > 0)?;
        let (outcomes, made) = self.run_until_write(env, first, unchanged, size, now);
        let made = made.filter(|it| fits(env, first, it, now))?;
        reached(Branch::ShareFollowersWrite);
        Some((made, outcomes))
    }

    fn run_until_write(
        &mut self,
        env: &Env,
        first: &Request<'_>,
        unchanged: Unchanged,
        size: usize,
        now: UnixMs,
    ) -> (Outcomes, Option<Made<'static>>) {
        let newest = self.survey.newest.as_ref();
        let present = newest.filter(|newest| newest.is_visible(now));
        let present = present.map(|newest| newest.version);
        let (mut outcomes, mut goes_on) = (vec![unchanged.outcome(present)], !was_slow(first));
        let mut delegation = self.round.delegation.as_mut().filter(|it| it.has_decided());
        for follower in (0..size).map_while(|position| follower(env, first, position)) {
            if is_behind_put_off(env, first, &outcomes) {
                outcomes.push(Outcome::PutOff);
                continue;
            }
            let delegated = delegation.as_mut().and_then(|it| it.next());
            match delegated.or_else(|| goes_on.then(|| make(env, &follower, newest, now))?) {
                Some(Err(unchanged)) => outcomes.push(unchanged.outcome(present)),
                Some(Ok(made)) => return (outcomes, Some(made.into_owned())),
                None => break,
            }
            goes_on = !was_slow(&follower);
        }
        (outcomes, None)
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

/// Whether the next member follows one of its own batch that is put off. A batch's changes of a key are neighbours in its queue.
fn is_behind_put_off(env: &Env, first: &Request<'_>, outcomes: &Outcomes) -> bool {
    let batch_of = |member: usize| {
        Some(
            env.operations
                .place(first.queues.member(first.hash, member)?)
                .0,
        )
    };
    matches!(outcomes.last(), Some(Outcome::PutOff))
        && batch_of(outcomes.len()) == batch_of(outcomes.len() - 1)
        && !planted(Mutation::OvertakePutOff)
}

/// Whether the store would take a member's write.
fn fits(env: &Env, first: &Request<'_>, made: &Made<'_>, now: UnixMs) -> bool {
    let content = content(env, first.key, made, now);
    let write = env
        .local
        .own_write(first.hash, first.key, Version::at(now), content);
    env.local.shard().accepts(&write).is_ok()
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
