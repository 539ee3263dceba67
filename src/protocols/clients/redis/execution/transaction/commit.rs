//! The job that runs some groups of a transaction, each on the core of its key.

use std::sync::Arc;

use super::group::{Access, Common, Group};
use crate::clients::job::IfOverBudget;
use crate::clients::redis::execution::job::read_level;
use crate::clients::redis::execution::script::{self, script_key};
use crate::clients::redis::execution::{Job, Steps};
use crate::clients::redis::reply::Error;
use crate::clients::reply_memory::{ReplyMemory, ReplyMode};
use crate::clients::update;
use crate::commands::change::{Decide, Present};
use crate::commands::{Action, Command, Consistency, Outcome};
use crate::telemetry::latency::Operation;

/// A script that a group calls: its SHA-1, and its text if the transaction has that.
pub type CalledScript = (Vec<u8>, Option<Arc<[u8]>>);

/// Runs groups concurrently. The client waits for the first; the others run ahead.
#[derive(Debug)]
pub struct Commit {
    pub(super) common: Arc<Common>,
    pub(super) groups: Vec<Arc<Group>>,
    pub(super) scripts: Vec<CalledScript>,
}

impl Commit {
    /// The replies go to the groups. `is_tracked` if the client may cache what it reads.
    pub fn job(self, is_tracked: bool) -> Job {
        Job::new(Operation::Put, 0, async move |steps| {
            self.run(is_tracked, steps).await;
        })
    }

    pub(super) async fn run(&self, is_tracked: bool, steps: &mut Steps<'_>) {
        self.fetch_scripts(steps).await;
        let level = read_level(&steps.core.context(), is_tracked);
        let (mut groups, first) = (&self.groups[..], &self.groups[0]);
        for group in &groups[1..] {
            group.begin(ReplyMemory::new(steps.budget().budget(), ReplyMode::Ahead));
        }
        let decided = steps.decide(self.common.requests.held(), async |steps, memory| {
            first.begin(memory);
            read_and_change(groups, level, steps).await;
            groups = &groups[..1];
            first.release()
        });
        if let Err(over) = decided.await {
            first.end(Some(over.into()));
        }
        for group in &self.groups[1..] {
            let _runs_again_in_its_turn = group.release();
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
            self.common.scripts.get().insert(hash, text);
        }
    }
}

/// Reads and changes do not share a step: one whose reads find no memory is run again.
async fn read_and_change(groups: &[Arc<Group>], level: Consistency, steps: &mut Steps<'_>) {
    if let [group] = groups
        && group.slot.is_some()
    {
        // Under slot placement, the reads of one hash tag are linearizable.
        let level = match group.is_in_one_slot() {
            true => Consistency::Linearizable,
            false => level,
        };
        let failure = group.transact(level, steps).await;
        if failure.is_none() {
            group.publish(steps).await;
        }
        return group.end(failure);
    }
    for group in groups.iter().filter(|it| it.access == Access::None) {
        end_read(group, None);
    }
    let large = run_groups(groups, steps, |_, group| {
        (group.access == Access::Read).then(|| Command::new(&group.key, Action::Get, level))
    })
    .await;
    run_groups(groups, steps, |index, group| {
        let changes =
            matches!(group.access, Access::Change | Access::Watched(_)) || large.contains(&index);
        changes.then(|| update::command(&group.key, Arc::clone(group) as _))
    })
    .await;
}

/// Runs the groups for which there is a `command`, and ends them. Returns those that have read only
/// the stub of a collection: they have to run where it is, like changes.
async fn run_groups(
    groups: &[Arc<Group>],
    steps: &mut Steps<'_>,
    command: impl Fn(usize, &Arc<Group>) -> Option<Command<'_>>,
) -> Vec<usize> {
    let fanout = steps.fanout();
    let ask = |(index, group)| Some((index, fanout.ask(command(index, group)?)));
    let asked: Vec<_> = groups.iter().enumerate().filter_map(ask).collect();
    if !asked.is_empty() {
        steps.run(IfOverBudget::Retry).await;
    }
    let mut large = Vec::new();
    for (index, asked) in asked {
        let group = &groups[index];
        match steps.outcome(asked) {
            Outcome::Found(found) if found.present().is_stub() => large.push(index),
            Outcome::Found(found) => {
                if index == 0 && !steps.is_ahead() {
                    // The read has waited for the memory of the reply.
                    let mode = ReplyMode::Reserved(steps.pipeline.responses.room);
                    group.begin(ReplyMemory::new(steps.budget().budget(), mode));
                }
                end_read(group, Some(found.present()));
            }
            Outcome::Missing => end_read(group, None),
            // It ran ahead, and reads again in its turn.
            Outcome::OverBudget if index > 0 => {}
            outcome => {
                let failure = group.settle(&outcome);
                if failure.is_none() {
                    group.publish(steps).await;
                }
                group.end(failure);
            }
        }
    }
    large
}

/// Answers a group that changes nothing.
fn end_read(group: &Group, present: Option<Present<'_>>) {
    let _ = group.decide(present, group.moment().now);
    group.end(None);
}
