//! Runs and stores the single-key scripts that lock and counter libraries use.
//!
//! [`lua`](crate::clients::redis::lua) interprets a script against a [`Draft`] of its key, so its effects are
//! atomic on any node.
//!
//! Scripts are stored as cache items under their SHA-1, which makes them visible on every node. One
//! from SCRIPT LOAD is protected from eviction, and FLUSHALL stores them again. One from EVAL is
//! evicted when unused, as in Redis: programs that generate scripts would fill the protected share.
//!
//! ```text
//!  EVAL:    run the script and look it up in parallel ─► store it if missing
//!  EVALSHA: look the script up ─► run it
//! ```

use std::rc::Rc;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::command::{Combine, Run as Function};
use super::draft::Draft;
use super::plan::{Plan, Work as KeyWork};
use super::{Call, Called, Job, Table};
use crate::clients::keyspace::keys::value_in;
use crate::clients::redis::lua::{Run, Script, Value};
use crate::clients::redis::parser::{Args, OwnedArgs, integer};
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::{
    Error, Resp, push_array, push_bulk, push_integer, push_null, push_word,
};
use crate::clients::redis::time::Moment;
use crate::clients::service::Step;
use crate::clients::update::Update;
use crate::commands::{Action, Command, CommandId, Condition, Consistency, Fanout, Outcome};
use crate::namespace::Namespace;
use crate::server::{Context, Pipeline};
use crate::store::{Attributes, ValueIn, ValueView};

/// The length of a SHA-1 in hexadecimal.
pub const HASH_DIGITS: usize = 40;

/// The stored key of the script with this SHA-1.
pub fn script_key(hash: &[u8]) -> Vec<u8> {
    let hash = hash.to_ascii_lowercase();
    Namespace::SCRIPTS.stored(&hash).into_owned()
}

/// Stores a script's text, unless it is there: that item may be protected from eviction.
pub fn put_if_missing(text: &[u8]) -> Action<'_> {
    Action::put_if(Condition::Absent, value_in(text), None, None)
}

/// The SHA-1 of a script, in hexadecimal.
pub fn hash_of(text: &[u8]) -> Vec<u8> {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    let digits = digest.as_ref().iter().map(|byte| format!("{byte:02x}"));
    digits.collect::<String>().into_bytes()
}

/// Runs a script. `args` holds the key count, the keys, and then the other arguments.
///
/// # Errors
///
/// If the script fails or exceeds a limit.
pub fn run(
    script: &Script,
    args: Args<'_>,
    table: &Table,
    draft: &mut Draft<'_>,
    resp: Resp,
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    draft.as_script(|draft| run_on(script, args, table, draft, resp, reply))
}

fn run_on(
    script: &Script,
    args: Args<'_>,
    table: &Table,
    draft: &mut Draft<'_>,
    resp: Resp,
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    let (keys, args) = (number_of_keys(args.get(0))?, args.without(1));
    let texts = |args: Args<'_>| Value::list(args.from(0).map(Value::text));
    let mut call = |parts: &[Rc<[u8]>]| {
        let request = OwnedArgs::of(parts);
        let request = request.get();
        let command = (table.find)(request.get(0))?;
        if request.len() < 2 || command.key(request) != args.get(0) {
            return Err(Error::new("a script may access only KEYS[1]"));
        }
        let mut reply = Vec::new();
        if let Function::OnEachKey(_, Combine::Array) = command.run {
            push_array(&mut reply, 1);
        }
        draft.request(command, request, &mut reply)?;
        value_of(&mut &reply[..])
    };
    let mut run = Run::new(&mut call);
    run.define("KEYS", texts(args.first(keys)));
    run.define("ARGV", texts(args.without(keys)));
    let returned = run.script(script)?;
    draft.charge(returned.bytes())?;
    push(&returned, resp, reply);
    Ok(())
}

fn number_of_keys(text: &[u8]) -> Result<usize, Error> {
    match usize::try_from(integer(text)?) {
        Ok(keys @ 1..) => Ok(keys),
        _ => Err(Error::new(
            "a script needs at least one key, which determines where it runs",
        )),
    }
}

/// Converts the first RESP2 reply in `rest` to a Lua value, and advances past it.
fn value_of(rest: &mut &[u8]) -> Result<Value, Error> {
    let end = memchr::memchr(b'\r', rest).unwrap_or(rest.len());
    let (kind, line) = (rest.first().copied(), rest.get(1..end).unwrap_or_default());
    *rest = rest.get(end + 2..).unwrap_or_default();
    let number = integer(line).ok();
    let length = number.and_then(|length| usize::try_from(length).ok());
    Ok(match (kind, length) {
        (Some(b':'), _) => number.map_or(Value::Nil, |number| Value::Number(number as f64)),
        (Some(b'$'), Some(length)) => {
            let text = Value::text(rest.get(..length).unwrap_or_default());
            *rest = rest.get(length + 2..).unwrap_or_default();
            text
        }
        (Some(b'*'), Some(length)) => {
            let items: Result<Vec<_>, _> = (0..length).map(|_| value_of(rest)).collect();
            Value::List(Rc::new(items?))
        }
        (Some(b'$' | b'*'), None) => Value::Boolean(false),
        (Some(b'-'), _) => return Err(Error::parse(line)),
        _ => Value::Status(line.into()),
    })
}

/// Writes a script's return value as a reply.
fn push(value: &Value, resp: Resp, out: &mut Vec<u8>) {
    match value {
        Value::Nil | Value::Boolean(false) => push_null(out, resp),
        Value::Boolean(true) => push_integer(out, 1),
        // Truncate the fraction, as Redis does.
        Value::Number(number) => push_integer(out, *number as i64),
        Value::Text(text) => push_bulk(out, text),
        // Escape the status: a newline would end the reply early.
        Value::Status(word) => push_word(out, &word.escape_ascii().to_string()),
        Value::List(items) => {
            let length = items.iter().position(|item| *item == Value::Nil);
            let items = &items[..length.unwrap_or(items.len())];
            push_array(out, items.len());
            for item in items {
                push(item, resp, out);
            }
        }
    }
}

/// An EVAL, EVALSHA or SCRIPT LOAD in progress.
#[derive(Debug)]
pub struct Work {
    /// The script's SHA-1 in hexadecimal.
    hash: Vec<u8>,
    table: &'static Table,
    stage: Stage,
    /// The pending command that reads or stores the script's source.
    asked: Option<CommandId>,
}

#[derive(Debug)]
enum Stage {
    /// EVALSHA: fetching the source at this level. Scripts are content-addressed, so any one
    /// replica will do. A miss is retried at QUORUM.
    LooksUp(Consistency, ToRun),
    /// Running the script. EVAL also holds the source here, and checks whether it is stored.
    Runs(Update<Plan>, Option<Box<[u8]>>),
    /// Storing the source. This is the only stage of SCRIPT LOAD.
    Keeps {
        text: Box<[u8]>,
        loads: bool,
    },
    Done,
}

/// The inputs of a script.
#[derive(Debug)]
struct ToRun {
    /// The first key, in stored form.
    key: Box<[u8]>,
    /// The arguments, starting at the key count.
    args: OwnedArgs,
    moment: Moment,
    resp: Resp,
}

/// How a request names its script.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    Text(&'a [u8]),
    /// The SHA-1 of a stored script.
    Hash(&'a [u8]),
}

/// Runs a script alone. One that is given as text is also stored.
pub fn begin(call: &Call<'_, '_>, source: Source<'_>) -> Called {
    match source {
        Source::Text(text) => {
            let script = parse(text, call.table)?;
            let ToRun { key, args, .. } = to_run(call)?;
            let update = call.update(&key, KeyWork::Script(script, args));
            start(call, hash_of(text), Stage::Runs(update, Some(text.into())))
        }
        Source::Hash(hash) if hash.len() != HASH_DIGITS => Err(no_script()),
        Source::Hash(hash) => {
            let stage = Stage::LooksUp(Consistency::One, to_run(call)?);
            start(call, hash.to_vec(), stage)
        }
    }
}

/// Stores a script, if it parses.
pub fn load(call: &Call<'_, '_>, text: &[u8]) -> Called {
    parse(text, call.table)?;
    let stage = Stage::Keeps {
        text: text.into(),
        loads: true,
    };
    start(call, hash_of(text), stage)
}

/// Parses a script, and checks the commands that it names.
pub fn parse(text: &[u8], table: &Table) -> Result<Script, Error> {
    Script::parse(text, &|name| (table.find)(name)?.check_part())
}

/// The error for a SHA-1 that names no stored script.
pub fn no_script() -> Error {
    Error::coded("NOSCRIPT", "No matching script. Please use EVAL.")
}

/// Checks the key count of a request that runs a script.
///
/// # Errors
///
/// If it is not between 1 and the number of arguments.
pub fn check_keys(args: Args<'_>) -> Result<(), Error> {
    if number_of_keys(args.get(2))? > args.len() - 3 {
        return Err(Error::new(
            "Number of keys can't be greater than number of args",
        ));
    }
    Ok(())
}

fn to_run(call: &Call<'_, '_>) -> Result<ToRun, Error> {
    let args = call.args;
    check_keys(args)?;
    Ok(ToRun {
        moment: call.moment(),
        key: (&*call.session.stored(args.get(3))?).into(),
        args: OwnedArgs::new(args.without(2)),
        resp: call.session.resp,
    })
}

fn start(call: &Call<'_, '_>, hash: Vec<u8>, stage: Stage) -> Called {
    let work = Work {
        hash,
        table: call.table,
        stage,
        asked: None,
    };
    Ok(Some(Job::Script(work)))
}

impl Work {
    /// Estimated memory use in bytes.
    pub fn weight(&self) -> usize {
        match &self.stage {
            Stage::LooksUp(_, to_run) => 2 * to_run.args.held(),
            Stage::Runs(update, text) => {
                update.decides.weight() + text.as_ref().map_or(0, |text| text.len())
            }
            Stage::Keeps { text, .. } => 2 * text.len(),
            Stage::Done => 0,
        }
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(
        &mut self,
        pipeline: &mut Pipeline<RedisFormat>,
        context: &Context<'_>,
    ) -> Result<Step, Error> {
        let asked = self.asked.take();
        match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::LooksUp(level, to_run) => {
                let Some(asked) = asked else {
                    pipeline.fanout.reset();
                    self.ask(Action::Get, level, &mut pipeline.fanout);
                    self.stage = Stage::LooksUp(level, to_run);
                    return Ok(Step::Commands);
                };
                let script = match outcome(&pipeline.fanout, asked) {
                    Outcome::Found(found) => parse(found.value.bytes(), self.table)?,
                    Outcome::Missing if level == Consistency::One => {
                        self.stage = Stage::LooksUp(Consistency::Quorum, to_run);
                        return self.step(pipeline, context);
                    }
                    failed => return Err(Error::of(&failed, true).unwrap_or_else(no_script)),
                };
                let ToRun {
                    key,
                    args,
                    moment,
                    resp,
                } = to_run;
                let plan = Plan::new(KeyWork::Script(script, args), self.table, moment, resp);
                self.stage = Stage::Runs(Update::new(&key, plan), None);
                self.step(pipeline, context)
            }
            Stage::Runs(mut update, text) => {
                let step = update.step(pipeline, context);
                if !matches!(step, Step::Done) {
                    // Add the lookup only now, because `update.step` resets the fanout.
                    if text.is_some() {
                        self.ask(Action::Get, Consistency::One, &mut pipeline.fanout);
                    }
                    self.stage = Stage::Runs(update, text);
                    return Ok(step);
                }
                let is_missing =
                    |asked| matches!(outcome(&pipeline.fanout, asked), Outcome::Missing);
                match text.filter(|_| asked.is_some_and(is_missing)) {
                    None => Ok(Step::Done),
                    Some(text) => {
                        self.stage = Stage::Keeps { text, loads: false };
                        self.step(pipeline, context)
                    }
                }
            }
            Stage::Keeps { text, loads } => {
                let Some(asked) = asked else {
                    pipeline.fanout.reset();
                    let kept = Some(ValueIn::Bytes(Attributes::KEPT.bytes()));
                    let put = match loads {
                        true => Action::put_if(Condition::Any, value_in(&text), kept, None),
                        false => put_if_missing(&text),
                    };
                    self.ask(put, Consistency::Quorum, &mut pipeline.fanout);
                    self.stage = Stage::Keeps { text, loads };
                    return Ok(Step::Commands);
                };
                // EVAL has already replied, and ignores a failure to store the source.
                if loads {
                    if let Some(error) = Error::of(&outcome(&pipeline.fanout, asked), true) {
                        return Err(error);
                    }
                    push_bulk(&mut pipeline.responses.bytes, &self.hash);
                }
                Ok(Step::Done)
            }
            Stage::Done => Ok(Step::Done),
        }
    }

    /// Adds a command on the item that stores the script's source.
    fn ask(&mut self, action: Action<'_>, level: Consistency, fanout: &mut Fanout) {
        let key = script_key(&self.hash);
        self.asked = Some(fanout.ask(Command::new(&key, action, level)));
    }
}

/// The outcome of a command that has returned.
pub fn outcome(fanout: &Fanout, asked: CommandId) -> Outcome<ValueView<'_>> {
    let outcome = fanout.outcome(asked);
    // A batch always returns with all its outcomes.
    outcome.map_or(Outcome::Unknown, |(_, outcome)| outcome)
}
