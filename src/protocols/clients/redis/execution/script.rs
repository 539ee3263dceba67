//! Runs and stores scripts.
//!
//! | file | |
//! |---|---|
//! | [`invocation`] | a script with its arguments, as a change of its first key |
//! | [`host`] | the commands that it calls, on drafts of its keys |
//! | [`several_keys`] | commits a script key by key, if the operator allows that |
//! | [`recent`] | the scripts that a connection need not look up again |
//!
//! Scripts are stored as cache items under their SHA-1, which makes them visible on every node. One
//! from SCRIPT LOAD is protected from eviction. One from EVAL is evicted when unused, as in Redis:
//! programs that generate scripts would fill the protected share. Both outlive FLUSHALL.
//!
//! ```text
//!  EVAL:    look the script up ─► store it if missing ─┬─► run it on its first key ─► on all its keys
//!  EVALSHA: look the script up ────────────────────────┘
//! ```

mod host;
mod invocation;
mod recent;
mod several_keys;

use std::sync::Arc;

#[cfg(test)]
pub use host::runs_without_key;
pub use invocation::{Request, fresh_seed};
pub use recent::Recent;

use self::invocation::Invocation;
use self::recent::Note;
use super::command::Run;
use super::{Call, Called, Command as Row, Job, Table};
use crate::clients::keyspace::keys::value_in;
use crate::clients::redis::lua::{self, Script};
pub use crate::clients::redis::lua::{HASH_DIGITS, hash_of};
use crate::clients::redis::messaging::channels::Publisher;
use crate::clients::redis::parser::{Args, OwnedArgs, integer};
use crate::clients::redis::render::{RedisFormat, Reply};
use crate::clients::redis::reply::{Error, Resp, push_bulk};
use crate::clients::redis::time::Moment;
use crate::clients::service::Step;
use crate::clients::update::{self, Update};
use crate::cluster::pubsub::Messages;
use crate::commands::{Action, Command, CommandId, Condition, Consistency, Fanout, Outcome};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::server::{Context, Pipeline};
use crate::settings::Scripts;
use crate::store::{Attributes, ValueIn, ValueView};

/// The stored key of the script with this SHA-1.
pub fn script_key(hash: &[u8]) -> Vec<u8> {
    let hash = hash.to_ascii_lowercase();
    Namespace::SCRIPTS.stored(&hash).into_owned()
}

/// Stores a script's text, unless it is there: that item may be protected from eviction.
pub fn put_if_missing(text: &[u8]) -> Action<'_> {
    Action::put_if(Condition::Absent, value_in(text), None, None)
}

/// How a request names its script.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    Text(&'a [u8]),
    /// The SHA-1 of a stored script.
    Hash(&'a [u8]),
}

/// Checks that the operator allows scripts.
pub fn check_enabled(moment: &Moment) -> Result<(), Error> {
    match moment.scripts {
        Scripts::Off => Err(Error::new(
            "scripts are turned off on this server; see HYPERCACHE_SCRIPTS",
        )),
        Scripts::SingleKey | Scripts::MultiKey => Ok(()),
    }
}

/// Compiles a script, if scripts are allowed.
pub fn parse(text: &[u8], moment: &Moment) -> Result<Arc<Script>, Error> {
    check_enabled(moment)?;
    lua::compile(hash_of(text), text)
}

/// The error for a SHA-1 that names no stored script.
pub fn no_script() -> Error {
    Error::coded("NOSCRIPT", "No matching script. Please use EVAL.")
}

/// The keys that a request for a script declares.
///
/// # Errors
///
/// If their number is not between 0 and the number of arguments.
pub fn declared_keys(args: Args<'_>) -> Result<Args<'_>, Error> {
    match usize::try_from(integer(args.get(2))?) {
        Ok(count) if count <= args.len() - 3 => Ok(args.without(3).first(count)),
        Ok(_) => Err(Error::new(
            "Number of keys can't be greater than number of args",
        )),
        Err(_) => Err(Error::new("Number of keys can't be negative")),
    }
}

/// Whether a request runs a script that may access more than its first key.
pub fn may_span_keys(command: &Row, args: Args<'_>, moment: &Moment) -> bool {
    moment.scripts == Scripts::MultiKey
        && matches!(command.run, Run::Script(_))
        && declared_keys(args).is_ok_and(|keys| keys.len() > 1)
}

/// An EVAL, EVALSHA or SCRIPT LOAD in progress.
#[derive(Debug)]
pub struct Work {
    stage: Stage,
    /// The pending command that reads or stores the script's text.
    asked: Option<CommandId>,
}

#[derive(Debug)]
enum Stage {
    /// Fetching the text at this level. Scripts are content-addressed, so any one replica will do.
    LooksUp(Consistency, Box<Pending>),
    /// Storing the text that came with EVAL.
    Stores(Arc<Script>, Box<Pending>),
    /// SCRIPT LOAD
    Loads(Arc<Script>),
    /// Running on the first key. If the script wants the others too, it goes on with them.
    Runs(Update<Invocation>, Option<several_keys::Keys>),
    RunsOnAll(Box<several_keys::Work>),
    RunsWithoutKeys(Box<Invocation>),
    /// It has replied in the pipeline, and may have messages.
    Replied(Arc<Invocation>),
    /// It is committed and has replied. Its messages are sent last.
    Publishes(Messages),
    Done,
}

/// A request that waits for its script to be found or stored.
#[derive(Debug)]
struct Pending {
    hash: Box<[u8]>,
    /// The script, if its text came with the request.
    script: Option<Arc<Script>>,
    to_run: ToRun,
    note: Note,
}

/// All that a run needs besides its script.
#[derive(Debug)]
struct ToRun {
    /// The first key, in stored form.
    key: Option<Box<[u8]>>,
    /// Why the first key cannot exist. The script may still run, as long as it stores nothing there.
    bad_key: Option<Error>,
    /// All keys, if the script may access more than the first.
    several: Option<several_keys::Keys>,
    command: &'static Row,
    args: OwnedArgs,
    table: &'static Table,
    moment: Moment,
    resp: Resp,
    publisher: Publisher,
}

/// Runs a script alone. One that is given as text is also stored.
pub fn begin(call: Call<'_, '_>, source: Source<'_>) -> Called {
    let moment = call.moment();
    check_enabled(&moment)?;
    let to_run = ToRun::of(&call, moment)?;
    if let Some(script) = call.session.scripts.find(source, call.context) {
        return to_run.start(script, call);
    }
    let (hash, script) = match source {
        Source::Text(text) => {
            let script = parse(text, &moment)?;
            (script.hash.into(), Some(script))
        }
        Source::Hash(hash) if hash.len() == HASH_DIGITS => (hash.into(), None),
        Source::Hash(_) => return Err(no_script()),
    };
    let pending = Pending {
        hash,
        script,
        to_run,
        note: call.session.scripts.note(call.context),
    };
    Ok(job(Stage::LooksUp(Consistency::One, Box::new(pending))))
}

/// Stores a script, if it compiles.
pub fn load(call: &Call<'_, '_>, text: &[u8]) -> Called {
    Ok(job(Stage::Loads(parse(text, &call.moment())?)))
}

/// The job that sends the messages of a script in a transaction.
pub fn publish(messages: Messages) -> Job {
    let stage = Stage::Publishes(messages);
    Job::Script(Work { stage, asked: None })
}

fn job(stage: Stage) -> Option<Job> {
    Some(Job::Script(Work { stage, asked: None }))
}

impl ToRun {
    fn of(call: &Call<'_, '_>, moment: Moment) -> Result<Self, Error> {
        let keys = declared_keys(call.args)?;
        let first = keys.from(0).next().map(|key| call.session.stored(key));
        let may_span = may_span_keys(call.command, call.args, &moment);
        Ok(Self {
            bad_key: first.clone().and_then(Result::err),
            key: first.and_then(Result::ok).map(|key| (&*key).into()),
            several: may_span.then(|| several_keys::Keys::of(call, keys)),
            command: call.command,
            args: OwnedArgs::new(call.args),
            table: call.table,
            moment,
            resp: call.session.resp,
            publisher: Publisher::of(call.context.caller),
        })
    }

    fn invocation(self, script: Arc<Script>) -> Invocation {
        let request = Request {
            script,
            command: self.command,
            table: self.table,
            resp: self.resp,
            publisher: self.publisher,
            seed: fresh_seed(),
        };
        Invocation::new(request, self.args, self.moment, self.bad_key)
    }

    /// Runs the script at once, if that needs no other core or node and overtakes no request.
    fn start(mut self, script: Arc<Script>, call: Call<'_, '_>) -> Called {
        if lua::last_cpu_time().is_some() {
            // A job ends the pass over the pipeline, so other clients get a turn between slow scripts.
            return self.stage(script).map(job);
        }
        let (pipeline, config) = (call.pipeline, call.cluster.config());
        if self.key.is_none() && self.several.is_none() {
            let invocation = self.invocation(script);
            invocation.run_without_keys(&mut pipeline.responses);
            return Ok(Stage::after_reply(&invocation).and_then(job));
        }
        let is_here = |key: &mut Box<[u8]>| {
            call.context.view.solo()
                && self.several.is_none()
                && !pipeline.is_waiting()
                && KeyHash::of(key).partition().core(config.cores) == config.core
        };
        let Some(key) = self.key.take_if(is_here) else {
            return self.stage(script).map(job);
        };
        let format = RedisFormat {
            reply: Reply::Number,
            resp: self.resp,
        };
        let invocation = Arc::new(self.invocation(script));
        update::execute(
            &key,
            Arc::clone(&invocation),
            format,
            call.cluster,
            pipeline,
            call.context,
        );
        Ok(match pipeline.is_waiting() {
            true => job(Stage::Replied(invocation)),
            false => Stage::after_reply(&invocation).and_then(job),
        })
    }

    /// The stage that runs the script.
    fn stage(mut self, script: Arc<Script>) -> Result<Stage, Error> {
        let (key, several) = (self.key.take(), self.several.take());
        let invocation = self.invocation(script);
        let Some(key) = key else {
            return match several {
                Some(keys) => Stage::on_all(Arc::new(invocation), keys),
                None => Ok(Stage::RunsWithoutKeys(Box::new(invocation))),
            };
        };
        let invocation = invocation.going_on_if(several.is_some());
        Ok(Stage::Runs(Update::new(&key, invocation), several))
    }
}

impl Work {
    /// Estimated memory use in bytes.
    pub fn weight(&self) -> usize {
        match &self.stage {
            Stage::LooksUp(_, pending) | Stage::Stores(_, pending) => {
                2 * pending.to_run.args.held()
            }
            Stage::Runs(update, _) => update.decides.weight(),
            Stage::RunsWithoutKeys(invocation) => invocation.weight(),
            Stage::Loads(script) => 2 * script.text.len(),
            Stage::RunsOnAll(_) | Stage::Replied(_) | Stage::Publishes(_) | Stage::Done => 0,
        }
    }

    /// The size of the values that a script on several keys has read.
    pub fn collected(&self) -> usize {
        match &self.stage {
            Stage::RunsOnAll(several) => several.collected(),
            _ => 0,
        }
    }

    /// See [`Job::step`](crate::clients::service::Job::step).
    pub fn step(
        &mut self,
        pipeline: &mut Pipeline<RedisFormat>,
        context: &Context<'_>,
    ) -> Result<Step, Error> {
        loop {
            let stage = std::mem::replace(&mut self.stage, Stage::Done);
            self.stage = match (stage, self.asked.take()) {
                (Stage::Done, _) => return Ok(Step::Done),
                (Stage::Replied(run), _) => Stage::Publishes(run.take_messages()),
                (Stage::Publishes(messages), _) if messages.is_empty() => Stage::Done,
                (Stage::Publishes(messages), _) => return Ok(Step::Publish(Arc::new(messages))),
                (Stage::Runs(mut update, several), _) => match update.step(pipeline, context) {
                    Step::Done => match several.filter(|_| update.decides.wants_other_keys()) {
                        Some(keys) => Stage::on_all(update.decides, keys)?,
                        None => Stage::Replied(update.decides),
                    },
                    step => {
                        self.stage = Stage::Runs(update, several);
                        return Ok(step);
                    }
                },
                (Stage::RunsOnAll(mut several), _) => match several.step(pipeline, context)? {
                    Step::Done => Stage::Publishes(several.messages),
                    step => {
                        self.stage = Stage::RunsOnAll(several);
                        return Ok(step);
                    }
                },
                (Stage::RunsWithoutKeys(invocation), _) => {
                    invocation.run_without_keys(&mut pipeline.responses);
                    Stage::Publishes(invocation.take_messages())
                }
                (stage, None) => {
                    self.asked = stage.ask(&mut pipeline.fanout);
                    self.stage = stage;
                    return Ok(Step::Commands);
                }
                (stage, Some(asked)) => stage.after(asked, pipeline)?,
            };
        }
    }
}

impl Stage {
    fn on_all(invocation: Arc<Invocation>, keys: several_keys::Keys) -> Result<Self, Error> {
        let work = several_keys::Work::new(invocation, keys)?;
        Ok(Self::RunsOnAll(Box::new(work)))
    }

    /// What is left to do for a script that has replied, if anything.
    fn after_reply(invocation: &Invocation) -> Option<Self> {
        let messages = invocation.take_messages();
        (!messages.is_empty()).then_some(Self::Publishes(messages))
    }

    /// Adds this stage's command on the item that stores the script's text.
    fn ask(&self, fanout: &mut Fanout) -> Option<CommandId> {
        let (hash, action, level): (&[u8], _, _) = match self {
            Self::LooksUp(level, pending) => (&pending.hash, Action::Get, *level),
            Self::Stores(script, _) => {
                let put = put_if_missing(&script.text);
                (&script.hash, put, Consistency::Quorum)
            }
            Self::Loads(script) => {
                let kept = Some(ValueIn::Bytes(Attributes::KEPT.bytes()));
                let put = Action::put_if(Condition::Any, value_in(&script.text), kept, None);
                (&script.hash, put, Consistency::Quorum)
            }
            _ => return None,
        };
        fanout.reset();
        Some(fanout.ask(Command::new(&script_key(hash), action, level)))
    }

    /// The stage that follows once that command has returned.
    fn after(self, asked: CommandId, pipeline: &mut Pipeline<RedisFormat>) -> Result<Self, Error> {
        let outcome = outcome(&pipeline.fanout, asked);
        let failure = Error::of(&outcome, true);
        let (script, pending) = match self {
            Self::LooksUp(level, mut pending) => match (pending.script.take(), outcome) {
                (Some(script), Outcome::Missing) => return Ok(Self::Stores(script, pending)),
                // EVAL runs even if its text cannot be looked up or stored.
                (Some(script), _) => (script, pending),
                (None, Outcome::Found(found)) => {
                    (parse(found.value.bytes(), &pending.to_run.moment)?, pending)
                }
                (None, Outcome::Missing) if level == Consistency::One => {
                    return Ok(Self::LooksUp(Consistency::Quorum, pending));
                }
                (None, _) => return Err(failure.unwrap_or_else(no_script)),
            },
            Self::Stores(script, pending) => (script, pending),
            Self::Loads(script) => {
                failure.map_or(Ok(()), Err)?;
                push_bulk(&mut pipeline.responses.bytes, &script.hash);
                return Ok(Self::Done);
            }
            other => return Ok(other),
        };
        if failure.is_none() {
            pending.note.is_stored(&script);
        }
        pending.to_run.stage(script)
    }
}

/// The outcome of a command that has returned.
pub fn outcome(fanout: &Fanout, asked: CommandId) -> Outcome<ValueView<'_>> {
    let outcome = fanout.outcome(asked);
    // A batch always returns with all its outcomes.
    outcome.map_or(Outcome::Unknown, |(_, outcome)| outcome)
}
