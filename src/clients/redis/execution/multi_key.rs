//! Requests on several keys.
//!
//! A request that returns an array runs as a sequence of commands. One with a combined reply is
//! [`Work`]: its keys are processed concurrently and the outcomes counted. This is not atomic, so a
//! failed request may have changed some keys.

use std::borrow::Cow;

use super::command::{Combine, Run};
use super::effect::Translate;
use super::{Call, Called, Command, Effect, Job};
use crate::clients::keyspace::batch::{ITEM_BYTES, Kind};
use crate::clients::keyspace::keys;
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::render::{RedisFormat, Reply};
use crate::clients::redis::reply::{Error, OK, push_array, push_integer};
use crate::clients::redis::time::Moment;
use crate::clients::service::Step;
use crate::clients::{execute, expect};
use crate::commands::{Action, Command as KeyCommand, CommandId, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::server::Pipeline;
use crate::store::PREFETCHED_MAX;

/// Translates the arguments for one key.
#[inline]
fn action<'a>(
    translate: Translate,
    args: Args<'a>,
    moment: &Moment,
) -> Result<(Action<'a>, Reply), Error> {
    match translate(args, moment)? {
        Effect::Action(action, reply) => Ok((action, reply)),
        Effect::Decided(_) => Err(Error::new("this command takes only one key")),
    }
}

/// Counts and validates the keys.
fn check_keys(call: &Call<'_, '_>) -> Result<usize, Error> {
    let count = call.command.key_count(call.args)?;
    call.check_keys(count)?;
    for key in call.command.concerns(call.args) {
        keys::check(&call.session.database, key)?;
    }
    Ok(count)
}

/// Reads each key, and replies with an array.
pub fn array(call: Call<'_, '_>, translate: Translate) -> Called {
    let count = check_keys(&call)?;
    // A read differs only in its key, so one translation serves all.
    let first = call.command.for_key(call.args, 0);
    let (_, reply) = action(translate, first, &call.moment())?;
    let (database, resp) = (&call.session.database, call.session.resp);
    let consistency = call.read_level();
    push_array(&mut call.pipeline.responses.bytes, count);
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
            let command = KeyCommand {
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

/// Runs the command on each key, and replies once.
pub fn combined(call: Call<'_, '_>, translate: Translate) -> Called {
    let work = Work {
        keys: check_keys(&call)?,
        command: call.command,
        translate,
        args: OwnedArgs::new(call.args),
        moment: call.moment(),
        database: call.session.database,
        consistency: match call.command.writes() {
            true => call.write_level(),
            false => call.read_level(),
        },
        asked: Vec::new(),
    };
    Ok(Some(Job::Several(work)))
}

/// A multi-key request in progress.
#[derive(Debug)]
pub struct Work {
    command: &'static Command,
    translate: Translate,
    args: OwnedArgs,
    keys: usize,
    moment: Moment,
    database: Namespace,
    consistency: Consistency,
    asked: Vec<CommandId>,
}

impl Work {
    pub fn kind(&self) -> Kind {
        match self.command.run {
            Run::OnEachKey(_, Combine::AllOk) => Kind::Put,
            _ if self.command.writes() => Kind::Delete,
            _ => Kind::Get,
        }
    }

    /// Estimated memory use: the request, its copy in the fanout, and the overhead per key.
    pub fn weight(&self) -> usize {
        2 * self.args.held() + self.keys * ITEM_BYTES
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(&mut self, pipeline: &mut Pipeline<RedisFormat>) -> Result<Step, Error> {
        if self.asked.is_empty() {
            pipeline.fanout.reset();
            self.ask(pipeline)?;
            return Ok(Step::Commands);
        }
        let mut count = 0;
        for &asked in &self.asked {
            let Some((_, outcome)) = pipeline.fanout.outcome(asked) else {
                continue;
            };
            match Error::of(&outcome, self.kind() == Kind::Put) {
                Some(error) if self.kind() == Kind::Get => return Err(error),
                Some(error) => return Err(error.of_some_keys()),
                None => {}
            }
            count += i64::from(!matches!(outcome, Outcome::Missing | Outcome::Unmet { .. }));
        }
        match self.kind() {
            Kind::Put => pipeline.responses.bytes.extend_from_slice(OK),
            Kind::Get | Kind::Delete => push_integer(&mut pipeline.responses.bytes, count),
        }
        Ok(Step::Done)
    }

    fn ask(&mut self, pipeline: &mut Pipeline<RedisFormat>) -> Result<(), Error> {
        for index in 0..self.keys {
            let args = self.command.for_key(self.args.get(), index);
            let (action, _) = action(self.translate, args, &self.moment)?;
            let key = self.database.stored(args.get(1));
            let command = KeyCommand::new(&key, action, self.consistency);
            self.asked.push(pipeline.fanout.ask(command));
        }
        Ok(())
    }
}
