//! A read at ONE needs no quorum, even if it has shared the rounds of changes that did not find one.
//!
//! It cannot start over, because it might then see a write that follows it. So an owner answers it from its own item, before
//! the key's next change begins. The failed writes before it are not acknowledged, so it need not see them.

use super::making::make_here;
use crate::clock::Version;
use crate::cluster::env::Env;
use crate::cluster::replica::Replica;
use crate::commands::{Action, Change, Outcome};
use crate::mutation::{Mutation, planted};
use crate::store::ValueView;

/// The outcome of the change in `slot` on the local item, if it is such a read. `unconfirmed` is the first ballot
/// under which its group may have written.
#[cold]
pub(super) fn answer_locally(
    env: &Env,
    replica: &Replica,
    slot: usize,
    unconfirmed: Option<Version>,
) -> Option<Outcome<ValueView<'static>>> {
    let (batch, index) = env.operations.place(slot);
    let command = env.operations.batches[batch].as_ref()?.batch.command(index);
    let Action::Change(condition, change @ Change::Decided(read)) = &command.action else {
        return None;
    };
    let now = env.steady.told();
    let local = env.local.known(command.hash, command.key);
    let is_overtaken = local
        .zip(unconfirmed)
        .is_some_and(|(item, ballot)| item.version >= ballot)
        && !planted(Mutation::AnswerOvertakenRead);
    if is_overtaken
        || !env.view.has_lease(now)
        || !replica.answers_alone(env, command.hash, read.read_level()?)
    {
        return None;
    }
    let outcome = make_here(env, &command, *condition, change, now).err();
    // Its job may have put it off.
    outcome.filter(|_| read.read_level().is_some())
}
