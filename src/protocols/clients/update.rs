//! General read-modify-write, for updates that no other [`Change`] expresses or that return the old
//! value.
//!
//! The protocol's update logic is sent to the key's core and computes the new value there. It runs
//! as an ordinary conditional write: atomic even during node failures, and queued behind other
//! updates to the same key.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::service::Step;
use crate::cluster::Coordinator;
use crate::commands::change;
use crate::commands::{Action, Change, Command, CommandId, Condition, Consistency, Outcome, Via};
use crate::server::pipeline::{Format, Replier};
use crate::server::{Context, Pipeline};

/// Computes a key's new value, and writes the response from its most recent decision.
pub trait Decide: change::Decide + Replier + 'static {}

impl<D: change::Decide + Replier + 'static> Decide for D {}

/// Runs an update as part of the pipeline, like [`execute`](super::execute): concurrently with the
/// requests on other keys. `format` only names it in metrics.
pub fn execute<F: Format>(
    key: &[u8],
    decides: Arc<impl Decide>,
    format: F,
    cluster: &mut Coordinator,
    pipeline: &mut Pipeline<F>,
    context: &Context<'_>,
) {
    let change = Change::Decided(Arc::clone(&decides) as Arc<dyn change::Decide>);
    let command = Command::new(
        key,
        Action::Change(Condition::Any, change),
        Consistency::Linearizable,
    );
    pipeline.measured.note_key(command.hash, key);
    let owner = command.hash.partition().core(cluster.config().cores);
    if owner == cluster.config().core
        && let Some(outcome) = cluster.write_here(&command, context.now)
    {
        decides.reply(key, outcome, &mut pipeline.responses, context);
        pipeline
            .measured
            .tally
            .count(format.operation(), Via::Local);
        return;
    }
    let asked = pipeline.fanout.add_next(owner, &command);
    pipeline.wait_for_replier(asked, format, decides);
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

/// A read-modify-write job on one key. As a job, it waits for the connection's earlier requests.
#[derive(Debug)]
pub struct Update<D> {
    key: Box<[u8]>,
    /// The protocol's update logic.
    pub decides: Arc<D>,
    asked: Option<CommandId>,
}

impl<D: Decide> Update<D> {
    pub fn new(key: &[u8], decides: D) -> Self {
        Self {
            key: key.into(),
            decides: Arc::new(decides),
            asked: None,
        }
    }

    /// See [`Job::step`](super::service::Job::step).
    pub fn step<F>(&mut self, pipeline: &mut Pipeline<F>, context: &Context<'_>) -> Step {
        let Some(asked) = self.asked else {
            let decides = Arc::clone(&self.decides) as Arc<dyn change::Decide>;
            let action = Action::Change(Condition::Any, Change::Decided(decides));
            let command = Command::new(&self.key, action, Consistency::Linearizable);
            pipeline.fanout.reset();
            self.asked = Some(pipeline.fanout.ask(command));
            return Step::Commands;
        };
        let outcome = pipeline.fanout.outcome(asked);
        // A batch always returns with all its outcomes.
        let outcome = outcome.map_or(Outcome::Unknown, |(_, outcome)| outcome);
        let responses = &mut pipeline.responses;
        self.decides.reply(&self.key, outcome, responses, context);
        Step::Done
    }
}
