//! A read at ONE needs no quorum, even if it has shared the rounds of changes that did not find one.

use super::making::make_here;
use crate::clock::Version;

use crate::cluster::replica::Here;
use crate::commands::queued_read::FailedRead;
use crate::commands::{Action, Outcome};
use crate::mutation::{Mutation, planted};
use crate::store::ValueView;

/// The outcome of the change in `slot`, if it is a read that need not fail with its group. `unconfirmed` is the first
/// ballot under which that may have written.
#[cold]
pub(super) fn conclude(
    here: &Here<'_>,
    slot: usize,
    unconfirmed: Option<Version>,
) -> Option<Outcome<ValueView<'static>>> {
    let (env, replica) = (&*here.env, &*here.replica);
    let (batch, index) = env.operations.place(slot);
    let command = env.operations.batches[batch].as_ref()?.batch.command(index);
    let Action::Change(condition, change) = &command.action else {
        return None;
    };
    let (level, now) = (change.inputs().read_level?, env.steady.told());
    match FailedRead::of(level, unconfirmed.is_some()) {
        FailedRead::Fails => None,
        FailedRead::Repeats => Some(Outcome::PutOff),
        FailedRead::IsAnswered => {
            let local = env
                .local
                .known(command.hash, command.key)
                .map(|it| it.version);
            // An owner that lacks the group's write can answer without it, in case it never takes effect.
            let is_before = local < unconfirmed || planted(Mutation::AnswerOvertakenRead);
            if is_before
                && env.view.has_lease(now)
                && replica.has_readable_item(env, command.hash, level)
                && let Err(outcome) = make_here(env, &command, *condition, change, now)
                && !matches!(outcome, Outcome::PutOff)
            {
                return Some(outcome);
            }
            // No item has the version below the ballot, so no condition can be met with it.
            Some(Outcome::Unmet {
                present: unconfirmed.map(Version::previous),
            })
        }
    }
}
