//! General read-modify-write, for updates that no other [`Change`] expresses or that return the old
//! value.
//!
//! The protocol's update logic is sent to the key's core and computes the new value there. It runs
//! as an ordinary conditional write: atomic even during node failures, and queued behind other
//! updates to the same key.

pub mod ahead;
pub mod follower;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ahead::RunAhead;

use super::job::{self, Job, Steps};
use crate::cluster::Coordinator;
use crate::commands::change;
use crate::commands::schedule::{Access, Footprint};
use crate::commands::{Action, Change, Command, Condition, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::server::pipeline::{Format, Replier};
use crate::server::{Context, Pipeline};
use crate::telemetry::latency::Operation;

/// Computes a key's new value, and writes the response from its most recent decision.
pub trait Decide: RunAhead + Replier {}

impl<D: RunAhead + Replier> Decide for D {}

/// The command that has the key's core decide.
#[inline]
pub fn command(key: &[u8], decides: Arc<dyn change::Decide>) -> Command<'_> {
    hashed_command((key, KeyHash::of(key)), decides)
}

#[inline]
fn hashed_command((key, hash): (&[u8], KeyHash), decides: Arc<dyn change::Decide>) -> Command<'_> {
    Command {
        hash,
        key,
        action: Action::Change(Condition::Any, Change::Decided(decides)),
        consistency: Consistency::Linearizable,
    }
}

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
    let command = command(key, Arc::clone(&decides) as Arc<dyn change::Decide>);
    pipeline.note_key(command.hash, key);
    let owner = command.hash.partition().core(cluster.config().cores);
    if owner == cluster.config().core
        && !pipeline.schedule().holds_up(&command)
        && let Some(outcome) = cluster.write_here(&command, context.now)
    {
        let request = pipeline.answering(format, &outcome);
        decides.reply(key, outcome, &mut pipeline.responses, context);
        pipeline.answered(request, format, key);
        return;
    }
    super::defer(&command, owner, format, Some(decides), cluster, pipeline);
}

/// Runs an update as a job. Unlike one in a batch, that can wait for the memory of a large reply.
#[inline(never)]
pub fn job<F: 'static>(key: &[u8], decides: impl Decide, weight: usize) -> Job<F> {
    let footprint = Footprint::Keys(vec![KeyHash::of(key)], Access::Queued);
    let (key, decides) = (Box::<[u8]>::from(key), Arc::new(decides));
    Job::new(Operation::Put, weight, async move |steps| {
        run(&key, &decides, steps).await;
    })
    .naming(Some(footprint))
}

/// Runs an update as a job that takes effect after all earlier requests of its connection.
#[inline(never)]
pub fn job_in_turn<F: 'static>(key: &[u8], decides: impl Decide, weight: usize) -> Job<F> {
    let footprint = Footprint::Keys(vec![KeyHash::of(key)], Access::Queued);
    let (key, decides) = (Box::<[u8]>::from(key), Arc::new(decides));
    Job::new(Operation::Put, weight, async move |steps| {
        steps.wait_for_queue_turn().await;
        run(&key, &decides, steps).await;
    })
    .naming(Some(footprint))
}

/// Runs an update as a step of a job, and writes its response.
pub async fn run<F>(key: &[u8], decides: &Arc<impl Decide>, steps: &mut Steps<'_, F>) {
    let asked = ahead::ask(key, decides, steps).await;
    let fanout = &steps.pipeline.fanout;
    let outcome = asked.map_or_else(Outcome::from, |asked| job::outcome(fanout, asked));
    let responses = &mut steps.pipeline.responses;
    decides.reply(key, outcome, responses, &steps.core.context());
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
