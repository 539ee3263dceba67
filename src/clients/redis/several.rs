//! Multi-key commands.
//!
//! MGET returns an array, so it runs as a sequence of commands. A command with one combined reply
//! is [`Work`]: its keys are processed concurrently and the outcomes counted. This is not atomic,
//! so a failed request may have changed some keys.

use std::borrow::Cow;

use super::Job;
use super::commands::{Call, Called};
use super::parser::OwnedArgs;
use super::render::{RedisFormat, Reply};
use super::reply::{Error, OK, push_array, push_integer};
use crate::clients::http::batch::ITEM_BYTES;
use crate::clients::http::key_requests::{self, value_in};
use crate::clients::service::Step;
use crate::clients::{execute, expect};
use crate::commands::{Action, Change, Command, CommandId, Condition, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::server::Pipeline;
use crate::store::PREFETCHED_MAX;
use crate::telemetry::latency::Operation;

/// What the reply counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    /// Keys that exist.
    Existing,
    /// Keys that were deleted.
    Deleted,
    /// Nothing: the reply is OK or an error.
    Stored,
}

impl Count {
    /// The label for latency metrics.
    pub fn operation(self) -> Operation {
        match self {
            Self::Existing => Operation::BatchGet,
            Self::Deleted => Operation::BatchDelete,
            Self::Stored => Operation::BatchPut,
        }
    }

    /// The number of arguments per key.
    fn step(self) -> usize {
        match self {
            Self::Stored => 2,
            _ => 1,
        }
    }
}

/// MGET
pub fn mget(call: Call<'_, '_>) -> Called {
    call.check_keys(call.args.len() - 1)?;
    let database = &call.session.database;
    // Validate all keys before starting the array reply.
    for key in call.args.from(1) {
        key_requests::check(database, key)?;
    }
    let (reply, resp) = (Reply::Value, call.session.resp);
    let consistency = call.read_level();
    push_array(&mut call.pipeline.responses.bytes, call.args.len() - 1);
    let mut keys = call.args.from(1);
    loop {
        let mut hashes = [KeyHash(0); PREFETCHED_MAX];
        let mut ahead: [Cow<'_, [u8]>; PREFETCHED_MAX] = [const { Cow::Borrowed(&[]) }; _];
        let mut count = 0;
        for key in keys.by_ref().take(PREFETCHED_MAX) {
            ahead[count] = database.stored(key);
            hashes[count] = KeyHash::of(&ahead[count]);
            count += 1;
        }
        if count == 0 {
            return Ok(None);
        }
        let mut sorted = hashes;
        let fanout = &mut call.pipeline.fanout;
        expect(&mut sorted[..count], call.cluster, fanout);
        for (&hash, key) in hashes[..count].iter().zip(&ahead) {
            let command = Command {
                hash,
                key,
                action: Action::Get,
                consistency,
            };
            let format = RedisFormat { reply, resp };
            execute(&command, format, call.cluster, call.pipeline, call.context);
        }
    }
}

/// MSET of several keys
pub fn mset(call: Call<'_, '_>) -> Called {
    if call.args.len().is_multiple_of(2) {
        return Err(Error::new("wrong number of arguments for 'mset' command"));
    }
    work(call, Count::Stored)
}

/// MSETNX of several keys
pub fn msetnx(_: Call<'_, '_>) -> Called {
    Err(Error::new(
        "MSETNX supports only one key: multi-key writes are not atomic",
    ))
}

/// DEL and UNLINK of several keys
pub fn delete(call: Call<'_, '_>) -> Called {
    work(call, Count::Deleted)
}

/// EXISTS and TOUCH of several keys
pub fn exists(call: Call<'_, '_>) -> Called {
    work(call, Count::Existing)
}

fn work(call: Call<'_, '_>, counts: Count) -> Called {
    let keys = call.args.from(1).step_by(counts.step());
    call.check_keys(keys.clone().count())?;
    for key in keys {
        call.session.stored(key)?;
    }
    let work = Work {
        args: OwnedArgs::new(call.args),
        counts,
        database: call.session.database,
        consistency: match counts {
            Count::Existing => call.read_level(),
            Count::Deleted | Count::Stored => call.write_level(),
        },
        asked: Vec::new(),
    };
    Ok(Some(Job::Several(work)))
}

/// A multi-key request in progress.
#[derive(Debug)]
pub struct Work {
    args: OwnedArgs,
    pub counts: Count,
    database: Namespace,
    consistency: Consistency,
    asked: Vec<CommandId>,
}

impl Work {
    /// Estimated memory use: the request, its copy in the fanout, and the overhead per key.
    pub fn weight(&self) -> usize {
        let keys = self.args.get().len() / self.counts.step();
        2 * self.args.held() + keys * ITEM_BYTES
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(&mut self, pipeline: &mut Pipeline<RedisFormat>) -> Step {
        if self.asked.is_empty() {
            pipeline.fanout.reset();
            self.ask(pipeline);
            return Step::Commands;
        }
        let mut count = 0;
        let mut failed = None;
        for &asked in &self.asked {
            let Some((_, outcome)) = pipeline.fanout.outcome(asked) else {
                continue;
            };
            failed = failed.or_else(|| Error::of(&outcome, self.counts == Count::Stored));
            count += i64::from(!matches!(outcome, Outcome::Missing | Outcome::Unmet { .. }));
        }
        let out = &mut pipeline.responses.bytes;
        match (failed, self.counts) {
            (Some(error), Count::Existing) => error.write(out),
            (Some(error), _) => error.of_some_keys().write(out),
            (None, Count::Stored) => out.extend_from_slice(OK),
            (None, _) => push_integer(out, count),
        }
        Step::Done
    }

    fn ask(&mut self, pipeline: &mut Pipeline<RedisFormat>) {
        let args = self.args.get();
        for index in (1..args.len()).step_by(self.counts.step()) {
            let action = match self.counts {
                Count::Existing => Action::Get,
                Count::Deleted => Action::Change(Condition::Present, Change::Delete),
                Count::Stored => Action::Put {
                    value: value_in(args.get(index + 1)),
                    attributes: None,
                    expires_at: None,
                },
            };
            let key = self.database.stored(args.get(index));
            let command = Command::new(&key, action, self.consistency);
            self.asked.push(pipeline.fanout.ask(command));
        }
    }
}
