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
//! - A request for a lock does not share the write that releases it while other nodes want the key, or none of them would
//!   ever find the lock free.

use super::delegation::Delegation;
use super::making::{content, make};
use super::protection::{NoRoom, Replaced, protect};
use super::step::Request;
use crate::branches::{Branch, reached};
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::env::{Best, Env};
use crate::cluster::message::{ProposeOp, WriteOp};
use crate::cluster::pubsub::Messages;
use crate::cluster::replica::Here;
use crate::cluster::replica::promises::TURN_MS;
use crate::cluster::replica::runs::Decision;
use crate::cluster::replica::tours::Turn;
use crate::cluster::view::Configuration;
use crate::commands::change::{Made, Present, Unchanged};
use crate::commands::{Action, Command, Outcome, Series};
use crate::hash::KeyHash;
use crate::mutation::{Mutation, planted};
use crate::store::{Resident, Tiers, ValueView};

/// Maximum bytes of values that a group's followers work on. It bounds how long they hold the core.
const WORKED_BYTES_MAX: usize = 4 << 20;

/// The outcomes of a group's members, in their order.
pub type Outcomes = Vec<Outcome<ValueView<'static>>>;

/// What the members run on.
pub struct Basis<'a> {
    /// The newest item, even if it is deleted or expired.
    pub newest: Option<&'a Best>,
    pub ballot: Version,
    /// The tiers in which an owner has no room to keep an item.
    pub full: Tiers,
    /// What an owner has made of the item, if one was asked.
    pub delegation: Option<&'a mut Delegation>,
}

impl<'a> Basis<'a> {
    fn visible(&self, now: UnixMs) -> Option<&'a Best> {
        self.newest.filter(|it| it.is_visible(now))
    }

    fn next_delegated(&mut self) -> Option<Decision> {
        self.delegation.as_mut()?.next()
    }
}

/// The changes that share one write.
#[derive(Debug, Default)]
pub struct Group {
    /// How many followers were queued when the owners were asked.
    followers: usize,
    /// The count of [invalidations](crate::cluster::LocalStore::invalidations) then.
    invalidations: u32,
    /// The outcome of every member, the first change included. Empty if it has no followers.
    outcomes: Outcomes,
    /// How many values and deletes a later member has replaced.
    overwritten: (u32, u32),
    /// The key events of the last decision, to announce once that is committed.
    events: Messages,
}

impl Group {
    /// Counts the followers, because the owners are about to be asked.
    pub fn begin(&mut self, env: &Env, first: &Request<'_>) {
        (self.followers, self.invalidations) = (first.count_followers(), env.local.invalidations());
    }

    /// Whether it has only its first change, and nothing to announce.
    #[inline]
    pub fn is_blank(&self) -> bool {
        self.outcomes.is_empty() && self.events.is_empty()
    }

    pub fn followers(&self) -> usize {
        self.followers
    }

    pub fn invalidations(&self) -> u32 {
        self.invalidations
    }

    pub fn outcomes(&self) -> &[Outcome<ValueView<'static>>] {
        &self.outcomes
    }

    /// Gives each member its own outcome, and returns those that they had.
    pub fn replace_outcomes(&mut self, outcomes: Outcomes) -> Outcomes {
        std::mem::replace(&mut self.outcomes, outcomes)
    }

    pub fn set_events(&mut self, events: Messages) {
        self.events = events;
    }

    pub fn take_events(&mut self) -> Messages {
        std::mem::take(&mut self.events)
    }

    /// Announces and counts what the members have done.
    pub fn commit(&self, env: &mut Env, hash: KeyHash) {
        env.events.commit(&self.events);
        if self.overwritten != (0, 0) {
            env.count_overwritten(hash.partition(), self.overwritten);
        }
    }

    /// If the write has taken effect, nobody announces it. To announce it here could repeat an expiry.
    pub fn drop_events(&self, env: &mut Env) {
        env.events.count_dropped(self.events.len() as u64);
    }

    /// Whether a follower would need all of a large string, so that a stub is of no use.
    pub fn needs_whole(&self, env: &Env, first: &Request<'_>) -> bool {
        first.followers(env, self.followers).any(|it| {
            matches!(it.action, Action::Change(_, change) if change.needs_value() && !change.inputs().parts)
        })
    }

    /// How many followers a write may take now, with the late ones.
    fn count_followers_of_write(
        &self,
        env: &Env,
        first: &Request<'_>,
        ballot: Version,
        now: UnixMs,
    ) -> usize {
        let is_valid = self.invalidations == env.local.invalidations()
            || planted(Mutation::JoinAcrossInvalidation);
        // Leases rely on a write's version being close to the time when it began.
        let is_recent = || ballot.later(TURN_MS) >= Version::at(now);
        match first.count_followers() {
            queued if queued > self.followers && is_valid && is_recent() => queued,
            _ => self.followers,
        }
    }

    /// Stamps a ballot, and leaves versions below it for the members, and for so many `late` ones.
    pub fn stamp_ballot(&mut self, env: &mut Env, late: usize, now: UnixMs) -> Version {
        if let count @ 1.. = self.followers + late {
            // Use adjacent versions: a stamp each would exhaust a millisecond's versions after a clear.
            let first = env.local.stamp_conditional(now);
            let last = Version::new(first.get() + 2 * (count as u64 - 1));
            env.local.observe(last.unwrap_or(first));
        }
        self.outcomes.clear();
        self.overwritten = (0, 0);
        env.local.stamp_conditional(now)
    }

    /// The proposal of the group's write, which was made of the `base`.
    #[inline]
    pub fn proposal<'a>(
        &self,
        configuration: Configuration,
        base: Option<&Best>,
        write: WriteOp<'a>,
        now: UnixMs,
    ) -> ProposeOp<'a> {
        // Absence is not proven up to any particular floor, so claim it for all versions below the members'.
        let first = version_before(write.version, self.followers);
        ProposeOp {
            configuration,
            base: base.map_or((first.previous(), Origin::DENIAL), Best::stamp),
            has_value: base.is_some_and(|it| it.is_visible(now)),
            write,
        }
    }

    /// Turns a member's result into the item to write: decides whether it is kept, and runs the further followers.
    #[inline(always)]
    pub fn complete<'a>(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        basis: Basis<'_>,
        (mut made, before): (Made<'a>, Outcomes),
    ) -> Result<Made<'a>, NoRoom> {
        let (newest, now) = (basis.newest, here.now);
        let replaced = Replaced::of(basis.visible(now), now);
        protect(here.env, first.key, &mut made, replaced, basis.full, now)?;
        self.events = Messages::default();
        let replaced = (first.key, || newest.map(Best::resident));
        (here.env.events).stage(&mut self.events, replaced, &made, now);
        // An earlier decision under this ballot may have had late followers.
        self.outcomes.clear();
        self.overwritten = (0, 0);
        let size = self.count_followers_of_write(here.env, first, basis.ballot, now);
        // What cannot be stored fails alone, even if a follower would replace it.
        if size == 0 || !fits(here.env, first, &made, now) {
            return Ok(made);
        }
        Ok(self.add_followers(here, first, (basis, size), (made, before)))
    }

    /// Runs the further followers, up to `size`, on the group's first result, and returns the item to write. `outcomes` are those of
    /// the members before the one that has `made` it.
    #[inline(never)]
    fn add_followers<'a>(
        &mut self,
        here: &mut Here<'_>,
        first: &Request<'_>,
        (mut basis, size): (Basis<'_>, usize),
        (made, mut outcomes): (Made<'a>, Outcomes),
    ) -> Made<'a> {
        let (env, now) = (&mut *here.env, here.now);
        let was_lock = basis.newest.is_some_and(|it| it.is_kept_value(now));
        let lines = here.replica.lines();
        let has_rivals = || first.turn != Turn::Open || lines.is_contended(first.hash);
        let done = outcomes.len();
        let writer = done.checked_sub(1).and_then(|at| first.follower(env, at));
        let Action::Change(_, change) = writer.as_ref().map_or(&first.action, |it| &it.action)
        else {
            return made;
        };
        let old = basis.newest.map(|newest| newest.version);
        let versions = (1..=size).rev().map(|it| version_before(basis.ballot, it));
        let versions = Vec::from_iter(versions.filter(|&new| Some(new) > old));
        let mut versions = versions.into_iter().chain([basis.ballot]).peekable();
        let mut version = versions.next().unwrap_or(basis.ballot);
        outcomes.push(change.outcome(version, made.number));
        let (mut worked_bytes, mut was_slow) = (0, change.was_slow());
        let base = basis.newest.filter(|_| made.patch().is_some());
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
            let patched = basis.newest.filter(|_| series.made.is_string_patch());
            let base = patched.and_then(|newest| env.base_of(first, newest, now));
            let present = series.present(base, version, now);
            worked_bytes += series.made.value.as_ref().map_or(0, |value| value.len());
            let follower = first.follower(env, position);
            let Some(Action::Change(condition, change)) = follower.map(|command| command.action)
            else {
                break;
            };
            let may_work = worked_bytes <= WORKED_BYTES_MAX && !was_slow;
            let after = basis.next_delegated().or_else(|| {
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
            // A value that has expired already would have been stored as a tombstone.
            let replaces_value = present.is_some();
            if was_lock && !replaces_value && has_rivals() && !planted(Mutation::HandOverLock) {
                break;
            }
            // A follower that cannot be stored fails alone, in its own turn.
            let replaced = present.map_or(Replaced::Nothing, as_replaced);
            if !fits(env, first, &after, now)
                || protect(env, first.key, &mut after, replaced, basis.full, now).is_err()
            {
                break;
            }
            outcomes.push(outcome);
            (env.events).stage(&mut self.events, (first.key, || None), &after, now);
            let (sets, removes) = &mut self.overwritten;
            *if replaces_value { sets } else { removes } += 1;
            series.push(after);
            version = next;
            versions.next();
        }
        for outcome in &mut outcomes {
            replace_version(outcome, version, basis.ballot);
        }
        self.outcomes = outcomes;
        series.made
    }

    /// Finds the followers that leave the proven item unchanged, as the first change does. Returns
    /// the first change's outcome.
    pub fn add_unchanged_followers(
        &mut self,
        here: &Here<'_>,
        first: &Request<'_>,
        basis: Basis<'_>,
        unchanged: Unchanged,
    ) -> Outcome<ValueView<'static>> {
        let size = match planted(Mutation::AnswerLateFollowers) {
            true => first.count_followers(),
            false => self.followers,
        };
        (self.outcomes, _) = run_until_write(here, first, basis, unchanged, size);
        self.outcomes[0]
    }

    /// What the first follower that writes makes of the newest item, and the outcomes of the members before it.
    pub fn write_of_follower(
        &self,
        here: &Here<'_>,
        first: &Request<'_>,
        basis: Basis<'_>,
        unchanged: Unchanged,
    ) -> Option<(Made<'static>, Outcomes)> {
        let size = self.count_followers_of_write(here.env, first, basis.ballot, here.now);
        if size == 0 {
            return None;
        }
        let (outcomes, made) = run_until_write(here, first, basis, unchanged, size);
        let made = made.filter(|it| fits(here.env, first, it, here.now))?;
        reached(Branch::ShareFollowersWrite);
        Some((made, outcomes))
    }
}

/// Runs up to so many followers on the newest item, until one writes.
fn run_until_write(
    here: &Here<'_>,
    first: &Request<'_>,
    mut basis: Basis<'_>,
    unchanged: Unchanged,
    size: usize,
) -> (Outcomes, Option<Made<'static>>) {
    let (env, now) = (&*here.env, here.now);
    let newest = basis.newest;
    let present = basis.visible(now).map(|newest| newest.version);
    let (mut outcomes, mut goes_on) = (vec![unchanged.outcome(present)], !was_slow(first));
    for follower in first.followers(env, size) {
        if is_behind_put_off(env, first, &outcomes) {
            outcomes.push(Outcome::PutOff);
            continue;
        }
        let delegated = basis.next_delegated();
        match delegated.or_else(|| goes_on.then(|| make(env, &follower, newest, now))?) {
            Some(Err(unchanged)) => outcomes.push(unchanged.outcome(present)),
            Some(Ok(made)) => return (outcomes, Some(made.into_owned())),
            None => break,
        }
        goes_on = !was_slow(&follower);
    }
    (outcomes, None)
}

/// The conditional version that lies `count` such versions below the ballot.
fn version_before(ballot: Version, count: usize) -> Version {
    Version::new(ballot.get().saturating_sub(2 * count as u64)).unwrap_or_default()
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
fn as_replaced(present: Present<'_>) -> Replaced {
    match present.attributes.is_kept() {
        true => Replaced::Kept(Resident {
            version: present.version,
            origin: Origin(0),
            tombstone: false,
            expires_at: present.expires_at,
        }),
        false => Replaced::Evictable,
    }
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
