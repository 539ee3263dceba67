//! General read-modify-write, for updates that no other [`Change`] expresses or that return the old
//! value.
//!
//! The protocol's update logic is sent to the key's core and computes the new value there. It runs
//! as an ordinary conditional write: atomic even during node failures, and queued behind other
//! updates to the same key.

pub mod ahead;
pub mod queued;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::cluster::Coordinator;
use crate::commands::change::Decide;
use crate::commands::{Action, Change, Command, Condition, Consistency, Outcome};
use crate::server::pipeline::{Format, Replier};
use crate::server::{Context, Pipeline};

/// The command that has the key's core decide.
#[inline]
pub fn command(key: &[u8], decides: Arc<dyn Decide>) -> Command<'_> {
    let action = Action::Change(Condition::Any, Change::Decided(decides));
    Command::new(key, action, Consistency::Linearizable)
}

/// Runs an update that is never put off as part of the pipeline, like [`execute`](super::execute): concurrently with the
/// requests on other keys. `format` only names it in metrics.
pub fn execute<F: Format>(
    key: &[u8],
    decides: Arc<impl Decide + Replier + 'static>,
    format: F,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<F>,
    context: &Context<'_>,
) {
    let command = command(key, Arc::clone(&decides) as _);
    pipeline.note_key(command.hash, key);
    if !write_here(&command, &*decides, format, cluster, pipeline, context) {
        let owner = command.hash.partition().core(cluster.config().cores);
        super::defer(&command, owner, format, Some(decides), cluster, pipeline);
    }
}

/// Makes an update and responds, if this core can do so alone. Returns whether it did.
#[inline(always)]
fn write_here<F: Format>(
    command: &Command<'_>,
    replier: &impl Replier,
    format: F,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<F>,
    context: &Context<'_>,
) -> bool {
    if command.hash.partition().core(cluster.config().cores) == cluster.config().core
        && !pipeline.holds_up(command)
        && let Some(outcome) = cluster.write_here(command, context.now)
        && !matches!(outcome, Outcome::PutOff)
    {
        let request = pipeline.answering(format, &outcome);
        replier.reply(command.key, &[], outcome, &mut pipeline.responses, context);
        pipeline.answered(request, format, command.key);
        return true;
    }
    false
}

/// State shared by the key's core and the connection's core. They take turns, so the lock is never
/// contended.
#[derive(Debug, Default)]
pub struct Shared<T>(Mutex<T>);

impl<T> From<T> for Shared<T> {
    fn from(state: T) -> Self {
        Self(Mutex::new(state))
    }
}

impl<T> Shared<T> {
    /// Locks the state, ignoring poisoning.
    pub fn get(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
