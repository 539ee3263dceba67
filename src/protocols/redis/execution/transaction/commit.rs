//! The job that runs a group of a transaction.

use std::sync::Arc;

use super::group::{Access, Group};
use crate::commands::change::{Decide, Present};
use crate::commands::{Action, Command, Consistency, Outcome, Transact};
use crate::job::IfOverBudget;
use crate::joint_reads;
use crate::redis::execution::job::read_level;
use crate::redis::execution::script::{self, script_key};
use crate::redis::execution::{Job, Steps};
use crate::redis::reply::Error;
use crate::reply_memory::{ReplyMemory, ReplyMode};
use crate::telemetry::latency::Operation;
use crate::update;

/// A script that a group calls: its SHA-1, and its text if the transaction has that.
pub type CalledScript = (Vec<u8>, Option<Arc<[u8]>>);

/// A run of a group, and the scripts that it needs first.
#[derive(Debug)]
pub struct Commit {
    pub(super) group: Arc<Group>,
    pub(super) scripts: Vec<CalledScript>,
}

impl Commit {
    /// The replies go to the group. `is_tracked` if the client may cache what it reads.
    pub fn job(self, is_tracked: bool) -> Job {
        Job::new(Operation::Put, 0, async move |steps| {
            self.run(is_tracked, steps).await;
        })
    }

    pub(super) async fn run(&self, is_tracked: bool, steps: &mut Steps<'_>) {
        self.fetch_scripts(steps).await;
        let (group, level) = (&self.group, read_level(&steps.core.context(), is_tracked));
        let decided = steps.decide(group.common.requests.held(), async |steps, memory| {
            group.begin(memory);
            read_or_change(group, level, steps).await;
            group.release()
        });
        if let Err(over) = decided.await {
            group.end(Some(over.into()));
        }
    }

    /// Stores the scripts that came as text, and fetches the others.
    async fn fetch_scripts(&self, steps: &mut Steps<'_>) {
        if self.scripts.is_empty() {
            return;
        }
        let fanout = steps.fanout();
        let ask = |(hash, text): &CalledScript| {
            let action = text.as_deref().map_or(Action::Get, script::put_if_missing);
            fanout.ask(Command::new(&script_key(hash), action, Consistency::Quorum))
        };
        let asked: Vec<_> = self.scripts.iter().map(ask).collect();
        steps.run(IfOverBudget::Retry).await;
        for ((hash, text), asked) in self.scripts.iter().cloned().zip(asked) {
            let text = match (text, steps.outcome(asked)) {
                (Some(text), _) => Ok(text),
                (None, Outcome::Found(found)) => Ok(found.value.bytes().into()),
                (None, failed) => Err(Error::of(&failed, false).unwrap_or_else(script::no_script)),
            };
            self.group.common.scripts.get().insert(hash, text);
        }
    }
}

async fn read_or_change(group: &Arc<Group>, level: Consistency, steps: &mut Steps<'_>) {
    if group.slot.is_some() {
        if group.access == Access::Read && read_keys(group, level, steps).await {
            return;
        }
        let level = match group.is_linearizable {
            true => Consistency::Linearizable,
            false => level,
        };
        let failure = group.transact(level, steps).await;
        return finish(group, failure, steps).await;
    }
    let read = || Command::new(&group.key, Action::Get, level);
    match group.access {
        Access::None => end_read(group, None),
        Access::Read if ask(group, read(), steps).await => {}
        _ => _ = ask(group, update::command(&group.key, group.clone()), steps).await,
    }
}

/// Ends a group on several keys with ordinary reads, which one owner of each can answer. Returns false if one has read only
/// the stub of a collection.
async fn read_keys(group: &Group, level: Consistency, steps: &mut Steps<'_>) -> bool {
    let (fanout, mut asked) = (steps.fanout(), Vec::new());
    group.keys(&mut |key, _| asked.push(fanout.ask(Command::new(key, Action::Get, level))));
    joint_reads::run(level, steps).await;
    let outcomes = Vec::from_iter(asked.into_iter().map(|it| steps.outcome(it)));
    let mut items = Vec::with_capacity(outcomes.len());
    for outcome in &outcomes {
        items.push(match outcome {
            Outcome::Found(found) if found.present().is_stub() => return false,
            Outcome::Found(found) => Some(found.present()),
            Outcome::Missing => None,
            failed => {
                group.end(group.settle(failed));
                return true;
            }
        });
    }
    Transact::decide(group, &items, group.moment().now);
    group.end(None);
    true
}

/// Runs the `command` of a group on one key, and ends the group. Returns false if it has read only
/// the stub of a collection: then it has to run where that is, like a change.
async fn ask(group: &Group, command: Command<'_>, steps: &mut Steps<'_>) -> bool {
    let asked = steps.fanout().ask(command);
    steps.run(IfOverBudget::Retry).await;
    match steps.outcome(asked) {
        Outcome::Found(found) if found.present().is_stub() => return false,
        Outcome::Found(found) => {
            if !steps.is_ahead() {
                // The read has waited for the memory of the reply.
                let mode = ReplyMode::Reserved(steps.pipeline.responses.room);
                group.begin(ReplyMemory::new(steps.budget().budget(), mode));
            }
            end_read(group, Some(found.present()));
        }
        Outcome::Missing => end_read(group, None),
        outcome => {
            let failure = group.settle(&outcome);
            finish(group, failure, steps).await;
        }
    }
    true
}

/// Ends a group's run, after it has sent the messages of a commit.
async fn finish(group: &Group, failure: Option<Error>, steps: &mut Steps<'_>) {
    if failure.is_none() {
        group.publish(steps).await;
    }
    group.end(failure);
}

/// Answers a group that changes nothing.
fn end_read(group: &Group, present: Option<Present<'_>>) {
    let _ = Decide::decide(group, present, group.moment().now);
    group.end(None);
}
