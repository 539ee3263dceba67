//! An optimization: increments queued for one key are coalesced into the first one's write.
//!
//! Without this a counter advances once in three round trips, however many clients wait.
//!
//! - Only the final sum is written, under the ballot. Each earlier increment returns its own sum
//!   and a version between the old item's and the ballot. No other write can succeed in that range.
//! - Followers stay queued until the write has an outcome, and share it if it is success or
//!   unknown. Otherwise nothing was written, and each gets its own turn.
//! - Any other change, or an increment that would fail, ends the group. Queue order is preserved.

use super::{ChangeWork, Coordinator, Work};
use crate::clock::{UnixMs, Version};
use crate::commands::change::{Made, Present};
use crate::commands::{Action, Addition, Change, Command, Condition, Outcome};
use crate::store::{Attributes, ValueView};

/// Maximum increments coalesced with the first.
const FOLLOWERS_MAX: usize = 64;

/// A change's coalescing state.
#[derive(Debug, Default)]
pub(super) struct Increments {
    /// Set for an unconditional increment. Includes the key, since colliding keys share a queue.
    addition: Option<(Box<[u8]>, Addition)>,
    /// Stamped just before the ballot, one for each follower.
    versions: Vec<Version>,
    /// Version and sum of every increment in the last write; empty if it had no followers.
    sums: Vec<(Version, i128)>,
}

impl Increments {
    pub(super) fn of(command: &Command<'_>) -> Self {
        let addition = match &command.action {
            Action::Change(Condition::Any, Change::Add(addition)) => {
                Some((command.key.into(), *addition))
            }
            _ => None,
        };
        Self {
            addition,
            ..Self::default()
        }
    }
}

impl Coordinator {
    /// The increments queued directly behind `first`.
    fn followers(&self, first: &ChangeWork) -> impl Iterator<Item = Addition> {
        let own = first.increments.addition.as_ref();
        let queue = own.and_then(|_| self.changes.turns.queues.get(&first.hash));
        let slots = queue.into_iter().flat_map(|queue| &queue.slots);
        slots.skip(1).take(FOLLOWERS_MAX).map_while(move |&slot| {
            let Work::Change(work) = &self.operations.pending[slot].work else {
                return None;
            };
            let ((key, _), (other, addition)) = own.zip(work.increments.addition.as_ref())?;
            (other == key).then_some(*addition)
        })
    }

    /// Reserves the followers' versions. Call it before stamping the ballot.
    pub(super) fn stamp_for_followers(&mut self, work: &mut ChangeWork, now: UnixMs) {
        let count = self.followers(work).count();
        // Use adjacent versions: a stamp each would exhaust a millisecond's versions after a clear.
        let first = (count > 0).then(|| self.local.stamp_conditional(now));
        let versions = std::iter::successors(first, |version| Some(version.next().conditional()));
        work.increments.versions = versions.take(count).collect();
        if let Some(&last) = work.increments.versions.last() {
            self.local.observe(last);
        }
        work.increments.sums.clear();
    }

    /// Applies the followers to the first increment's result.
    pub(super) fn add_followers<'a>(
        &self,
        work: &mut ChangeWork,
        mut made: Made<'a>,
        now: UnixMs,
    ) -> Made<'a> {
        let followers: Vec<_> = self.followers(work).collect();
        let Increments { versions, sums, .. } = &mut work.increments;
        let old = work.newest.as_ref().map(|newest| newest.version);
        let versions = versions.iter().filter(|&&version| Some(version) > old);
        for (&version, addition) in versions.zip(followers) {
            let present = Present {
                version,
                value: made.value.as_deref().unwrap_or_default(),
                attributes: Attributes::of(&made.attributes),
                expires_at: made.expires_at,
            };
            let is_visible = made.expires_at.is_none_or(|at| at > now);
            let Ok(next) = addition.make(is_visible.then_some(present)) else {
                break;
            };
            sums.extend(made.number.map(|sum| (version, sum)));
            made = next;
        }
        if !sums.is_empty() {
            sums.extend(made.number.map(|sum| (work.ballot, sum)));
        }
        made
    }

    /// Finishes a write's followers with its outcome. Returns the first increment's outcome.
    pub(super) fn finish_followers(
        &mut self,
        slot: usize,
        outcome: Outcome<ValueView<'static>>,
    ) -> Outcome<ValueView<'static>> {
        let is_unknown = match outcome {
            Outcome::Counted { .. } => false,
            Outcome::Unknown => true,
            _ => return outcome,
        };
        let taken = self.with_change(slot, |_, _, work| {
            (work.hash, std::mem::take(&mut work.increments.sums))
        });
        let Some((hash, sums)) = taken else {
            return outcome;
        };
        let mut outcomes = sums.into_iter().map(|(version, number)| match is_unknown {
            true => Outcome::Unknown,
            false => Outcome::Counted { version, number },
        });
        let first = outcomes.next().unwrap_or(outcome);
        for outcome in outcomes {
            let queue = self.changes.turns.queues.get_mut(&hash);
            if let Some(follower) = queue.and_then(|queue| queue.slots.remove(1)) {
                self.with_change(follower, |_, _, work| work.queued = false);
                self.finish_change(follower, outcome);
            }
        }
        first
    }
}
