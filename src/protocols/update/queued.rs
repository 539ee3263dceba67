//! The way of a request on one key that may be [put off](super::ahead): a script, a transaction, or a write that returns
//! a value. It joins the commands of its key as a [tentative](Tentative) one, and shares their rounds.

use std::any::Any;
use std::sync::Arc;

use super::ahead::{self, Attempt, RunAhead};
use super::{command, write_here};
use crate::budget::CoreBudget;
use crate::cluster::Coordinator;
use crate::commands::Outcome;
use crate::commands::schedule::{Access, Footprint, Order};
use crate::hash::KeyHash;
use crate::job::{self, Job, Steps};
use crate::reply_memory::{ReplyMemory, ReplyMode};
use crate::server::pipeline::{Format, Replier, Tentative};
use crate::server::{Context, Pipeline, Responses};
use crate::store::ValueView;
use crate::telemetry::latency::Operation;

const WEIGHT_MAX: usize = 256 << 10;

/// Whether a request may be a command. A job's memory is admitted first, and it can wait for more.
pub fn has_room(weight: usize, budget: &CoreBudget) -> bool {
    weight <= WEIGHT_MAX && !budget.is_crowded()
}

/// What such a request supplies beside its decision.
pub trait Request: RunAhead + Sized {
    type Format: Format;

    /// Writes the response from its last decision.
    fn respond(
        self: &Arc<Self>,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    );

    /// Whether it should run as a job once it has come back undecided, and not be sent again.
    fn prefers_job(&self) -> bool {
        false
    }

    /// All of it, as a job.
    fn run(
        self: Arc<Self>,
        key: &[u8],
        steps: &mut Steps<'_, Self::Format>,
    ) -> impl Future<Output = ()> {
        async move { write(key, &self, steps).await }
    }

    /// Takes the outcome of the write after which it goes on.
    fn settle(&self, _outcome: &Outcome<ValueView<'_>>) {}

    /// The response and the rest of a request that [goes on](RunAhead::goes_on) after its write.
    fn go_on(
        self: Arc<Self>,
        _key: &[u8],
        _steps: &mut Steps<'_, Self::Format>,
    ) -> impl Future<Output = ()> {
        async {}
    }
}

/// Makes a request's write as a step of a job, and responds.
pub async fn write<R: Request>(key: &[u8], request: &Arc<R>, steps: &mut Steps<'_, R::Format>) {
    let asked = ahead::ask(key, request, steps).await;
    let outcome = asked.map_or_else(Outcome::from, |asked| {
        job::outcome(&steps.pipeline.fanout, asked)
    });
    request.respond(
        key,
        outcome,
        &mut steps.pipeline.responses,
        &steps.core.context(),
    );
}

pub struct Queued<'a, R: Request> {
    pub key: &'a [u8],
    pub request: Arc<R>,
    /// See [`Job::weight`].
    pub weight: usize,
    pub order: Order,
    /// Only names it in metrics.
    pub format: R::Format,
}

impl<R: Request> Queued<'_, R> {
    /// Adds it to the pipeline, or else returns its job. With `here`, a node without peers may answer it at once.
    #[inline]
    pub fn enqueue(
        self,
        here: Option<(&mut Coordinator, &Context<'_>)>,
        budget: &CoreBudget,
        pipeline: &mut Pipeline<R::Format>,
    ) -> Option<Job<R::Format>> {
        if !has_room(self.weight, budget) {
            return Some(self.job());
        }
        self.add(here, budget, pipeline);
        None
    }

    /// The same for a request that [has room](has_room).
    #[inline]
    pub fn add(
        self,
        here: Option<(&mut Coordinator, &Context<'_>)>,
        budget: &CoreBudget,
        pipeline: &mut Pipeline<R::Format>,
    ) {
        // Behind unwritten replies, its messages would wait for the client, and other publishers for them.
        let mode = match pipeline.is_waiting() {
            true => ReplyMode::Ahead,
            false => ReplyMode::InTurn {
                request_bytes: self.weight,
            },
        };
        let attempt = Attempt::new(self.request, ReplyMemory::new(budget.budget(), mode), true);
        let command = command(self.key, Arc::clone(&attempt) as _);
        pipeline.note_key(command.hash, self.key);
        if !here.is_some_and(|(cluster, context)| {
            write_here(&command, &*attempt, self.format, cluster, pipeline, context)
        }) {
            pipeline.add_tentative(&command, self.format, attempt, self.order, self.weight);
        }
    }

    /// The request as a job, which shares no rounds with the others of its connection.
    #[inline(never)]
    pub fn job(self) -> Job<R::Format> {
        let footprint = Footprint::Keys(vec![KeyHash::of(self.key)], Access::Write);
        let (key, request) = (Box::<[u8]>::from(self.key), self.request);
        let job = Job::new(Operation::Put, self.weight, async move |steps| {
            request.run(&key, steps).await
        });
        job.ordered(self.order).naming(Some(footprint))
    }
}

impl<R: Request> Replier for Attempt<R> {
    fn reply(
        &self,
        key: &[u8],
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        self.change.respond(key, outcome, responses, context);
        if self.take_grant().is_some() {
            self.change.drop_reply();
        }
    }
}

impl<R: Request> Tentative for Attempt<R> {
    fn needs_job(&self, outcome: &Outcome<ValueView<'_>>) -> bool {
        match outcome {
            Outcome::PutOff => self.put_off.get().is_some() || self.change.prefers_job(),
            Outcome::Stored(_) | Outcome::Counted { .. } | Outcome::Unmet { .. } => {
                self.change.goes_on()
            }
            _ => false,
        }
    }

    fn job(&self, key: &[u8], outcome: &Outcome<ValueView<'_>>) -> Box<dyn Any> {
        let grant = self.take_grant();
        let (request, key) = (Arc::clone(&self.change), Box::<[u8]>::from(key));
        let is_put_off = matches!(outcome, Outcome::PutOff);
        request.settle(outcome);
        Box::new(Job::<R::Format>::new(
            Operation::Put,
            0,
            async move |steps| {
                // Its command is counted.
                steps.operation = None;
                if is_put_off {
                    steps.wait_for_turn().await;
                    Arc::clone(&request).run(&key, steps).await;
                } else {
                    Arc::clone(&request).go_on(&key, steps).await;
                }
                request.drop_reply();
                drop(grant);
            },
        ))
    }
}
