//! Runs and stores scripts.
//!
//! | file | |
//! |---|---|
//! | [`invocation`] | a script with its arguments, as a change of its first key |
//! | [`host`] | the commands that it calls, on drafts of its keys |
//! | [`several_keys`] | commits a script key by key, if it uses more than its first |
//! | [`stream`] | runs a script that lists keys, in steps |
//! | [`known`] | the keys that these two have read, and their deletes |
//! | [`index`] | their changes of collections that they have not read |
//! | [`read_ahead`] | predicts the keys of a script in a slot |
//! | [`recent`] | the scripts that a connection need not look up again |
//!
//! Scripts are stored as cache items under their SHA-1, which makes them visible on every node. One
//! from SCRIPT LOAD is protected from eviction. One from EVAL is evicted when unused, as in Redis:
//! programs that generate scripts would fill the protected share. Both outlive FLUSHALL.
//!
//! ```text
//!  EVAL:    look the script up ─► store it if missing ─┬─► run it on its first key ─► in its slot, on several, or as a stream
//!  EVALSHA: look the script up ────────────────────────┘
//! ```

mod host;
mod index;
mod invocation;
mod known;
mod read_ahead;
mod recent;
mod several_keys;
mod stream;

use std::sync::Arc;

pub use host::Restart;
#[cfg(test)]
pub use host::{lists_keys, runs_without_key};
pub use invocation::{Invocation, Request, fresh_seed};
pub use known::{Known, STAND_IN};
pub use recent::Recent;

use super::command::Run;
use super::listing::Sample;
use super::transaction::slot;
use super::{Call, Called, Command as Row, Job, Steps, Table, job};
use crate::clients::commit_order::Ticket;
use crate::clients::keyspace::keys::value_in;
use crate::clients::redis::lua::{self, Script};
pub use crate::clients::redis::lua::{HASH_DIGITS, hash_of};
use crate::clients::redis::messaging::channels::Publisher;
use crate::clients::redis::parser::{Args, OwnedArgs, integer};
use crate::clients::redis::render::{RedisFormat, Reply};
use crate::clients::redis::reply::{Error, Resp, push_bulk};
use crate::clients::redis::time::Moment;
use crate::clients::update;
use crate::cluster::pubsub::Messages;
use crate::commands::{Action, Command, Condition, Consistency, Outcome};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::settings::Scripts;
use crate::store::{Attributes, ValueIn};
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;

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
        )
        .refused(Refusal::ScriptsOff)),
        Scripts::SingleKey | Scripts::Auto | Scripts::MultiKey => Ok(()),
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

/// Whether a request runs a script that may write several of its declared keys.
pub fn may_span_keys(command: &Row, args: Args<'_>, moment: &Moment) -> bool {
    moment.scripts == Scripts::MultiKey
        && matches!(command.run, Run::Script(_))
        && declared_keys(args).is_ok_and(|keys| keys.len() > 1)
}

/// What a script needs to reach keys besides its first.
#[derive(Clone, Copy, Debug)]
struct Place {
    database: Namespace,
    sample: Sample,
}

/// All that a run needs besides its script.
#[derive(Debug)]
struct ToRun {
    /// The first key, in stored form.
    key: Option<Box<[u8]>>,
    /// Why the first key cannot exist. The script may still run, as long as it stores nothing there.
    bad_key: Option<Error>,
    /// `None` if its transaction limits it to that key.
    place: Option<Place>,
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
    match source {
        Source::Text(text) => {
            let script = parse(text, &moment)?;
            let note = call.session.scripts.note(call.context);
            job(Operation::Put, to_run.weight(), async move |steps| {
                // It runs even if its text cannot be looked up or stored.
                if store(&script, steps).await {
                    note.is_stored(&script);
                }
                to_run.run(script, steps).await
            })
        }
        Source::Hash(hash) if hash.len() == HASH_DIGITS => {
            let (key, note) = (script_key(hash), call.session.scripts.note(call.context));
            job(Operation::Put, to_run.weight(), async move |steps| {
                let script = fetch(&key, &to_run.moment, steps).await?;
                note.is_stored(&script);
                to_run.run(script, steps).await
            })
        }
        Source::Hash(_) => Err(no_script()),
    }
}

/// Stores the text that came with EVAL if it is missing. Returns whether it is now stored.
async fn store(script: &Script, steps: &mut Steps<'_>) -> bool {
    let key = script_key(&script.hash);
    let mut outcome = (steps.ask(Command::new(&key, Action::Get, Consistency::One))).await;
    if matches!(outcome, Outcome::Missing) {
        let put = put_if_missing(&script.text);
        outcome = (steps.ask(Command::new(&key, put, Consistency::Quorum))).await;
    }
    Error::of(&outcome, true).is_none()
}

/// Compiles a stored script. Scripts are content-addressed, so any one replica that has it will do.
async fn fetch(key: &[u8], moment: &Moment, steps: &mut Steps<'_>) -> Result<Arc<Script>, Error> {
    for level in [Consistency::One, Consistency::Quorum] {
        match steps.ask(Command::new(key, Action::Get, level)).await {
            Outcome::Found(found) => return parse(found.value.bytes(), moment),
            other => Error::of(&other, true).map_or(Ok(()), Err)?,
        }
    }
    Err(no_script())
}

/// Stores a script, if it compiles.
pub fn load(call: &Call<'_, '_>, text: &[u8]) -> Called {
    let script = parse(text, &call.moment())?;
    job(Operation::Put, 2 * text.len(), async move |steps| {
        let kept = Some(ValueIn::Bytes(Attributes::KEPT.bytes()));
        let put = Action::put_if(Condition::Any, value_in(&script.text), kept, None);
        let key = script_key(&script.hash);
        let outcome = (steps.ask(Command::new(&key, put, Consistency::Quorum))).await;
        Error::of(&outcome, true).map_or(Ok(()), Err)?;
        push_bulk(&mut steps.pipeline.responses.bytes, &script.hash);
        Ok(())
    })
}

/// Sends a script's messages. That comes last, once it is committed and has replied.
async fn publish(messages: Messages, ticket: Option<Ticket>, steps: &mut Steps<'_>) {
    if !messages.is_empty() {
        steps.core.publish(Arc::new(messages), ticket).await;
    }
}

/// The job that sends the messages of a script that has replied.
pub fn publish_job(messages: Messages, ticket: Option<Ticket>) -> Job {
    Job::new(Operation::Put, 0, async |steps| {
        publish(messages, ticket, steps).await
    })
}

/// What is left to do for a script that has run on its first key, if anything.
fn after_first_run(invocation: Arc<Invocation>, place: Option<Place>) -> Option<Job> {
    if invocation.restart().is_some() {
        return Some(finish_job(invocation, place));
    }
    let messages = invocation.take_messages();
    (!messages.is_empty()).then(|| publish_job(messages, invocation.take_ticket()))
}

fn finish_job(invocation: Arc<Invocation>, place: Option<Place>) -> Job {
    Job::new(Operation::Put, 0, async move |steps| {
        if let Err(error) = finish(invocation, place, steps).await {
            error.answer(&mut steps.pipeline.responses);
        }
    })
}

/// Follows the run on the first key. A script that needs other keys starts over with them.
async fn finish(
    invocation: Arc<Invocation>,
    place: Option<Place>,
    steps: &mut Steps<'_>,
) -> Result<(), Error> {
    let (Some(restart), Some(place)) = (invocation.restart(), place) else {
        publish(invocation.take_messages(), invocation.take_ticket(), steps).await;
        return Ok(());
    };
    go_on(restart, invocation, place, steps).await
}

/// Runs a script that needs more than its first key, in the most atomic way that reaches its keys.
async fn go_on(
    mut restart: Restart,
    invocation: Arc<Invocation>,
    place: Place,
    steps: &mut Steps<'_>,
) -> Result<(), Error> {
    if restart == Restart::InSlot {
        match Box::pin(slot::run_script(&invocation, place.database, steps)).await? {
            Some(wider) => restart = wider,
            None => return Ok(()),
        }
    }
    // All are boxed, or a script on one key would pay for their size.
    if restart == Restart::OnSeveralKeys
        && let Some(messages) = Box::pin(several_keys::run(
            Arc::clone(&invocation),
            place.database,
            steps,
        ))
        .await?
    {
        publish(messages, None, steps).await;
        return Ok(());
    }
    Box::pin(stream::run(invocation, place, steps)).await
}

impl ToRun {
    fn of(call: &Call<'_, '_>, moment: Moment) -> Result<Self, Error> {
        let keys = declared_keys(call.args)?;
        let first = keys.from(0).next().map(|key| call.session.stored(key));
        let exec = call.session.exec.as_ref();
        let place = exec
            .is_none_or(|it| it.lets_scripts_reach())
            .then(|| Place {
                database: call.session.database,
                sample: Sample::of(call.cluster),
            });
        Ok(Self {
            bad_key: first.clone().and_then(Result::err),
            key: first.and_then(Result::ok).map(|key| (&*key).into()),
            place,
            command: call.command,
            args: OwnedArgs::new(call.args),
            table: call.table,
            moment,
            resp: call.session.resp,
            publisher: Publisher::of(call.context.caller),
        })
    }

    /// Whether it declares several keys that can be committed together. It most likely uses them.
    fn declares_one_slot(&self) -> bool {
        let is_one_slot = |keys: Args<'_>| keys.len() > 1 && slot::of(keys.from(0)).is_some();
        slot::exist()
            && self.place.is_some()
            && self.moment.scripts != Scripts::SingleKey
            && declared_keys(self.args.get()).is_ok_and(is_one_slot)
    }

    /// Estimated memory use: the request, plus a value built from it.
    fn weight(&self) -> usize {
        2 * self.args.held()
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
            .going_on_if(self.place.is_some())
    }

    /// Runs the script at once, if that needs no other core or node and overtakes no request.
    fn start(mut self, script: Arc<Script>, call: Call<'_, '_>) -> Called {
        if lua::last_cpu_time().is_some() || self.declares_one_slot() {
            // A job ends the pass over the pipeline, so other clients get a turn between slow scripts.
            return self.job(script);
        }
        let (pipeline, config) = (call.pipeline, call.cluster.config());
        let place = self.place;
        if self.key.is_none() {
            let invocation = Arc::new(self.invocation(script));
            invocation.run_without_keys(&mut pipeline.responses);
            return Ok(after_first_run(invocation, place));
        }
        let is_here = |key: &mut Box<[u8]>| {
            call.context.view.solo()
                && !pipeline.is_waiting()
                && KeyHash::of(key).partition().core(config.cores) == config.core
        };
        let Some(key) = self.key.take_if(is_here) else {
            return self.job(script);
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
        if !pipeline.is_waiting() {
            return Ok(after_first_run(invocation, place));
        }
        // It runs in the pipeline, and only then is it known what is left.
        Ok(Some(finish_job(invocation, place)))
    }

    fn job(self, script: Arc<Script>) -> Called {
        job(Operation::Put, self.weight(), async |steps| {
            self.run(script, steps).await
        })
    }

    async fn run(mut self, script: Arc<Script>, steps: &mut Steps<'_>) -> Result<(), Error> {
        let (key, place, is_in_slot) = (self.key.take(), self.place, self.declares_one_slot());
        let invocation = Arc::new(self.invocation(script));
        if let Some(place) = place.filter(|_| is_in_slot) {
            return go_on(Restart::InSlot, invocation, place, steps).await;
        }
        match &key {
            Some(key) => update::run(key, &invocation, steps).await,
            None => invocation.run_without_keys(&mut steps.pipeline.responses),
        }
        finish(invocation, place, steps).await
    }
}
