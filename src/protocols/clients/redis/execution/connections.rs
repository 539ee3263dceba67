//! Runs a query on the node's connections, and replies with its result.

use crate::clients::connected::{Action, Query};
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::{Error, OK, push_bulk, push_integer};
use crate::clients::service::{Answer, Step};
use crate::server::Pipeline;

/// What the reply says about the selected connections.
#[derive(Clone, Copy, Debug)]
pub enum Reply {
    /// A line for each.
    Text,
    Count,
    /// `OK`, or an error if there is none.
    OkIfAny,
}

/// A query in progress.
#[derive(Debug)]
pub struct Work {
    query: Box<Query>,
    reply: Reply,
}

impl Work {
    pub fn new(query: Query, reply: Reply) -> Self {
        let query = Box::new(query);
        Self { query, reply }
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(
        &self,
        pipeline: &mut Pipeline<RedisFormat>,
        answer: Option<Answer>,
    ) -> Result<Step, Error> {
        let Some(Answer::Connections(selected)) = answer else {
            return Ok(Step::Connections(self.query.clone()));
        };
        let out = &mut pipeline.responses.bytes;
        match self.reply {
            Reply::Text => {
                let lines = selected.iter().flat_map(|it| [&*it.description, "\n"]);
                push_bulk(out, String::from_iter(lines).as_bytes());
            }
            Reply::Count => push_integer(out, selected.len() as i64),
            Reply::OkIfAny if selected.is_empty() => return Err(Error::new("No such client")),
            Reply::OkIfAny => out.extend_from_slice(OK),
        }
        pipeline.closes |= matches!(self.query.action, Action::Close)
            && selected.iter().any(|it| it.id == self.query.asker);
        Ok(Step::Done)
    }
}
