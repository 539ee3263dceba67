//! The pub/sub requests that wait for other cores and nodes: PUBLISH and PUBSUB.

use std::sync::Arc;

use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::{push_array, push_bulk, push_integer};
use crate::clients::service::{Answer, Step};
use crate::cluster::pubsub::{Messages, Question, Selection};
use crate::server::Pipeline;

/// Consecutive PUBLISH requests of one connection. As a job, they wait for its earlier writes.
#[derive(Debug)]
pub struct Publish {
    pub messages: Messages,
}

impl Publish {
    /// The messages, and a copy on their way to another node.
    pub fn weight(&self) -> usize {
        2 * self.messages.held()
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(&mut self, pipeline: &mut Pipeline<RedisFormat>, answer: Option<Answer>) -> Step {
        let Some(Answer::Published(counts)) = answer else {
            return Step::Publish(Arc::new(std::mem::take(&mut self.messages)));
        };
        for count in counts.0 {
            push_integer(&mut pipeline.responses.bytes, count.into());
        }
        Step::Done
    }
}

/// A PUBSUB request.
#[derive(Debug)]
pub struct Survey {
    pub question: Arc<Question>,
    /// Whether the reply is only the number of names.
    pub counts_names: bool,
}

impl Survey {
    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(&self, pipeline: &mut Pipeline<RedisFormat>, answer: Option<Answer>) -> Step {
        let Some(Answer::Census(census)) = answer else {
            return Step::Census(Arc::clone(&self.question));
        };
        let out = &mut pipeline.responses.bytes;
        match &self.question.selection {
            _ if self.counts_names => push_integer(out, census.0.len() as i64),
            Selection::Matching(_) => {
                push_array(out, census.0.len());
                census.0.keys().for_each(|name| push_bulk(out, name));
            }
            Selection::Named(names) => {
                push_array(out, 2 * names.len());
                for name in names {
                    push_bulk(out, name);
                    push_integer(out, census.0.get(name).map_or(0, |&count| count.into()));
                }
            }
        }
        Step::Done
    }
}
