//! Reads that compute their reply from the value and the request, such as HGET and ZRANGE.
//!
//! They take the path of a GET. Only one that has to wait for another core copies its request.

use std::sync::Arc;

use super::effect::Query;
use super::{Call, Called, Lookup};
use crate::clients;
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::render::{RedisFormat, Reply, over_budget};
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::commands::{Action, Command, Outcome};
use crate::server::pipeline::Replier;
use crate::server::{Context, Responses};
use crate::store::ValueView;

/// Reads the key, and replies with what `query` makes of it.
#[inline]
pub fn run(call: Call<'_, '_>, query: Query) -> Called {
    let (args, resp) = (call.args, call.session.resp);
    call.session.queries += 1;
    // Both counts tell apart the requests of one millisecond.
    let reads = call.cluster.local().shard().stats().hits;
    let question = Question {
        query,
        moment: call.moment(),
        resp,
        seed: call.context.now.0 ^ reads << 20 ^ call.session.queries << 40,
    };
    let Ok(key) = call.session.stored(args.get(1)) else {
        question.answer(args, Outcome::Missing, &mut call.pipeline.responses);
        return Ok(None);
    };
    let reply = Reply::Value;
    clients::read(
        &Command::new(&key, Action::Get, call.read_level()),
        RedisFormat { reply, resp },
        call.cluster,
        call.pipeline,
        call.context,
        |outcome, responses| question.answer(args, outcome, responses),
        || Arc::new(Waiting(question, OwnedArgs::new(args))),
    );
    Ok(None)
}

#[derive(Clone, Copy, Debug)]
struct Question {
    query: Query,
    moment: Moment,
    resp: Resp,
    seed: u64,
}

impl Question {
    #[inline]
    fn answer(&self, args: Args<'_>, outcome: Outcome<ValueView<'_>>, responses: &mut Responses) {
        let present = match outcome {
            Outcome::Found(found) => Some(found.present()),
            Outcome::Missing => None,
            Outcome::OverBudget => return over_budget(responses),
            failed => {
                let error = Error::of(&failed, false);
                return error.iter().for_each(|error| error.answer(responses));
            }
        };
        let lookup = Lookup {
            args,
            present,
            rope: None,
            moment: self.moment,
            resp: self.resp,
            seed: self.seed,
        };
        let start = responses.bytes.len();
        let result = (self.query)(&lookup, &mut responses.bytes);
        if result.is_ok() && responses.has_room_for(0) {
            return;
        }
        responses.bytes.truncate(start);
        match result {
            Ok(()) => over_budget(responses),
            Err(error) => error.answer(responses),
        }
    }
}

/// A request whose key is read by another core or node.
#[derive(Debug)]
struct Waiting(Question, OwnedArgs);

impl Replier for Waiting {
    fn reply(
        &self,
        _: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        _: &Context<'_>,
    ) {
        self.0.answer(self.1.get(), outcome, responses);
    }
}
