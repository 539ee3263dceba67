//! Requests that take several steps.

use super::{across, connections, flush, listing, multi_key, plan, pubsub, script, transaction};
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::OK;
use crate::clients::service::{self, Answer, Step};
use crate::clients::update::Update;
use crate::server::{Context, Pipeline};
use crate::telemetry::latency::Operation;

/// A request that takes more than one command.
#[derive(Debug)]
pub enum Job {
    /// A read-modify-write on one key.
    Change(Update<plan::Plan>),
    /// EVAL, EVALSHA or SCRIPT LOAD.
    Script(script::Work),
    /// A multi-key command with one combined reply.
    Several(multi_key::Work),
    /// A command that carries data between keys.
    Across(across::Work),
    /// The commands that a transaction has for some of its keys.
    Transaction(transaction::Commit),
    /// A key listing.
    Keys(listing::Work),
    /// A flush of one database, or of all.
    Clear(flush::Work),
    /// PUBLISH or SPUBLISH.
    Publish(pubsub::Publish),
    /// PUBSUB.
    Survey(pubsub::Survey),
    /// CLIENT TRACKING ON.
    Track { has_waited: bool },
    /// CLIENT INFO, LIST or KILL.
    Connections(connections::Work),
}

impl service::Job<RedisFormat> for Job {
    fn operation(&self) -> Operation {
        match self {
            Self::Change(_) | Self::Script(_) | Self::Transaction(_) => Operation::Put,
            Self::Publish(_) => Operation::Put,
            Self::Survey(_) | Self::Track { .. } => Operation::List,
            Self::Several(work) => work.kind().operation(),
            Self::Across(work) => work.operation(),
            Self::Keys(_) | Self::Connections(_) => Operation::List,
            Self::Clear(_) => Operation::BatchDelete,
        }
    }

    fn weight(&self) -> usize {
        match self {
            Self::Change(update) => update.decides.weight(),
            Self::Script(work) => work.weight(),
            Self::Several(work) => work.weight(),
            Self::Across(work) => work.weight,
            Self::Publish(batch) => batch.weight(),
            Self::Survey(_) | Self::Track { .. } => 0,
            Self::Keys(work) => work.weight,
            Self::Transaction(_) | Self::Clear(_) | Self::Connections(_) => 0,
        }
    }

    fn collected(&self) -> usize {
        match self {
            Self::Script(work) => work.collected(),
            Self::Across(work) => work.collected,
            Self::Keys(work) => work.collected(),
            _ => 0,
        }
    }

    fn step(
        &mut self,
        pipeline: &mut Pipeline<RedisFormat>,
        answer: Option<Answer>,
        context: &Context<'_>,
    ) -> Step {
        let step = match self {
            Self::Change(update) => Ok(update.step(pipeline, context)),
            Self::Script(work) => work.step(pipeline, context),
            Self::Several(work) => work.step(pipeline),
            Self::Across(work) => work.step(pipeline),
            Self::Transaction(commit) => Ok(commit.step(pipeline, context)),
            Self::Keys(work) => work.step(pipeline, answer, context),
            Self::Clear(work) => work.step(pipeline, answer),
            Self::Publish(batch) => Ok(batch.step(pipeline, answer)),
            Self::Survey(survey) => Ok(survey.step(pipeline, answer)),
            Self::Track { has_waited } => Ok(match std::mem::replace(has_waited, true) {
                false => Step::Track,
                true => {
                    pipeline.responses.bytes.extend_from_slice(OK);
                    Step::Done
                }
            }),
            Self::Connections(work) => work.step(pipeline, answer),
        };
        step.unwrap_or_else(|error| {
            error.answer(&mut pipeline.responses);
            Step::Done
        })
    }
}
