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
use crate::clients::keyspace::batch::{ITEM_BYTES, Kind};
use crate::clients::keyspace::keys::{self, value_in};
use crate::clients::service::Step;
use crate::clients::{execute, expect};
use crate::commands::{Action, Change, Command, CommandId, Condition, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::server::Pipeline;
use crate::store::PREFETCHED_MAX;

fn arguments_per_key(kind: Kind) -> usize {
    if kind == Kind::Put { 2 } else { 1 }
}

/// MGET
pub fn mget(call: Call<'_, '_>) -> Called {
    call.check_keys(call.args.len() - 1)?;
    let database = &call.session.database;
    // Validate all keys before starting the array reply.
    for key in call.args.from(1) {
        keys::check(database, key)?;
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
    work(call, Kind::Put)
}

/// MSETNX of several keys
pub fn msetnx(_: Call<'_, '_>) -> Called {
    Err(Error::new(
        "MSETNX supports only one key: multi-key writes are not atomic",
    ))
}

/// DEL and UNLINK of several keys
pub fn delete(call: Call<'_, '_>) -> Called {
    work(call, Kind::Delete)
}

/// EXISTS and TOUCH of several keys
pub fn exists(call: Call<'_, '_>) -> Called {
    work(call, Kind::Get)
}

fn work(call: Call<'_, '_>, kind: Kind) -> Called {
    let keys = call.args.from(1).step_by(arguments_per_key(kind));
    call.check_keys(keys.clone().count())?;
    for key in keys {
        call.session.stored(key)?;
    }
    let work = Work {
        args: OwnedArgs::new(call.args),
        kind,
        database: call.session.database,
        consistency: match kind {
            Kind::Get => call.read_level(),
            Kind::Delete | Kind::Put => call.write_level(),
        },
        asked: Vec::new(),
    };
    Ok(Some(Job::Several(work)))
}

/// A multi-key request in progress.
#[derive(Debug)]
pub struct Work {
    args: OwnedArgs,
    pub kind: Kind,
    database: Namespace,
    consistency: Consistency,
    asked: Vec<CommandId>,
}

impl Work {
    /// Estimated memory use: the request, its copy in the fanout, and the overhead per key.
    pub fn weight(&self) -> usize {
        let keys = self.args.get().len() / arguments_per_key(self.kind);
        2 * self.args.held() + keys * ITEM_BYTES
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(&mut self, pipeline: &mut Pipeline<RedisFormat>) -> Result<Step, Error> {
        if self.asked.is_empty() {
            pipeline.fanout.reset();
            self.ask(pipeline);
            return Ok(Step::Commands);
        }
        let mut count = 0;
        for &asked in &self.asked {
            let Some((_, outcome)) = pipeline.fanout.outcome(asked) else {
                continue;
            };
            match Error::of(&outcome, self.kind == Kind::Put) {
                Some(error) if self.kind == Kind::Get => return Err(error),
                Some(error) => return Err(error.of_some_keys()),
                None => {}
            }
            count += i64::from(!matches!(outcome, Outcome::Missing | Outcome::Unmet { .. }));
        }
        match self.kind {
            Kind::Put => pipeline.responses.bytes.extend_from_slice(OK),
            Kind::Get | Kind::Delete => push_integer(&mut pipeline.responses.bytes, count),
        }
        Ok(Step::Done)
    }

    fn ask(&mut self, pipeline: &mut Pipeline<RedisFormat>) {
        let args = self.args.get();
        for index in (1..args.len()).step_by(arguments_per_key(self.kind)) {
            let action = match self.kind {
                Kind::Get => Action::Get,
                Kind::Delete => Action::Change(Condition::Present, Change::Delete),
                Kind::Put => Action::Put {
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
