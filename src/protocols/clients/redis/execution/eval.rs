//! Runs a script that comes alone, in the most atomic way that reaches its keys.
//!
//! ```text
//!  EVAL:    look the script up ─► store it if missing ─┬─► run it on its first key ─► in its slot, on several, or incrementally
//!  EVALSHA: look the script up ────────────────────────┘
//! ```
//!
//! A script that this core knows, and that names one key, skips these steps: it is a
//! tentative command (`server::pipeline::tentative`).
//!
//! A script waits for all earlier requests of its connection. With `HYPERCACHE_SCRIPT_ORDER=key` it first
//! tries to [run ahead](crate::clients::update::ahead) of those on other keys. Later requests wait for it
//! if they use a key that it may use, or [may release a lock](crate::commands::order).

use std::any::Any;
use std::sync::Arc;

use super::listing::Sample;
use super::script::{
    FurtherKeys, Invocation, Place, Request, Restart, Source, check_enabled, declared_keys, fetch,
    fresh_seed, further_keys, incremental, no_script, parse, publish, publish_job, script_key,
    several_keys, store,
};
use super::transaction::slot;
use super::{Call, Called, Command as Row, Job, Steps, Table};
use crate::budget::RESPONSE_BYTES_ALWAYS;
use crate::clients::redis::execution::hash_tag;
use crate::clients::redis::lua::HASH_DIGITS;
use crate::clients::redis::lua::{self, Script};
use crate::clients::redis::messaging::channels::Publisher;
use crate::clients::redis::messaging::script_reads::ScriptReads;
use crate::clients::redis::parser::{Args, OwnedArgs};
use crate::clients::redis::render::{RedisFormat, Reply};
use crate::clients::redis::reply::{Error, Resp};
use crate::clients::redis::time::Moment;
use crate::clients::update;
use crate::clients::update::ahead::{Attempt, FirstAttempt};
use crate::commands::Outcome;
use crate::commands::order::Rank;
use crate::commands::schedule::{Access, Footprint};
use crate::hash::KeyHash;
use crate::server::Context;
use crate::server::pipeline::{QueuedWrite, Replier, Responses, Tentative};
use crate::settings::{ScriptOrder, Scripts};
use crate::store::ValueView;
use crate::telemetry::latency::Operation;
use crate::telemetry::protocols;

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
    reads: ScriptReads,
    order: ScriptOrder,
}

/// Runs a script alone. One that is given as text is also stored.
pub fn begin(call: Call<'_, '_>, source: Source<'_>) -> Called {
    let moment = call.moment();
    check_enabled(&moment)?;
    let to_run = ToRun::of(&call, moment)?;
    let script = match (call.session.scripts.find(source, call.context), source) {
        (Some((script, true)), _) => return to_run.start(script, call),
        (Some((script, false)), _) => script,
        (None, Source::Text(text)) => parse(text, &moment)?,
        (None, Source::Hash(hash)) if hash.len() == HASH_DIGITS => {
            return Ok(Some(to_run.fetching_job(hash, call)));
        }
        (None, Source::Hash(_)) => return Err(no_script()),
    };
    let note = call.session.scripts.note(call.context);
    note.is_being_stored(&script);
    let footprint = to_run.footprint(&script, &call);
    Ok(Some(to_run.job(footprint, async move |steps| {
        // It runs even if its text cannot be looked up or stored.
        if store(&script, steps).await {
            note.is_stored(&script);
        }
        Ok(script)
    })))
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

/// A script's run as a command.
#[derive(Debug)]
struct FirstRun {
    attempt: Arc<Attempt<Invocation>>,
    place: Option<Place>,
}

impl Replier for FirstRun {
    fn reply(
        &self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        self.attempt.change.reply(key, outcome, responses, context);
    }
}

impl Tentative for FirstRun {
    fn is_done(&self) -> bool {
        !self.attempt.is_put_off() && !self.attempt.change.goes_on()
    }

    fn follow_up(
        &self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        write: Option<&QueuedWrite>,
    ) -> Option<Box<dyn Any>> {
        let (invocation, place) = (&self.attempt.change, self.place);
        let is_put_off = self.attempt.conclude(outcome, write).is_some();
        (is_put_off || invocation.goes_on() && Error::of(&outcome, false).is_none())
            .then_some(())?;
        let (invocation, key) = (Arc::clone(invocation), Box::<[u8]>::from(key));
        Some(Box::new(Job::new(Operation::Put, 0, async move |steps| {
            // Its command is counted.
            steps.operation = None;
            if is_put_off {
                steps.wait_for_turn().await;
                update::run(&key, &invocation, steps).await;
            } else {
                invocation.answer(&mut steps.pipeline.responses);
            }
            if let Err(error) = finish(invocation, place, steps).await {
                error.answer(&mut steps.pipeline.responses);
            }
        })))
    }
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
    Box::pin(incremental::run(invocation, place, steps)).await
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
            reads: call.session.script_reads(),
            order: call.context.settings.script_order,
        })
    }

    /// Whether it declares several keys that can be committed together. It most likely uses them.
    fn declares_one_slot(&self) -> bool {
        let is_one_slot =
            |keys: Args<'_>| keys.len() > 1 && hash_tag::common_slot(keys.from(0)).is_some();
        hash_tag::is_enabled()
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
            reads: self.reads,
            seed: fresh_seed(),
        };
        Invocation::new(request, self.args, self.moment, self.bad_key)
            .going_on_if(self.place.is_some())
    }

    /// Runs the script at once if that needs no other core or node, or else as a command if that overtakes no request.
    fn start(mut self, script: Arc<Script>, call: Call<'_, '_>) -> Called {
        let is_crowded = call.budget.core().is_crowded();
        if lua::last_cpu_time().is_some() || self.declares_one_slot() || is_crowded {
            // A job ends the pass over the pipeline, so other clients get a turn between slow scripts.
            // It can also wait for the memory of its reply.
            return self.job_for(script, &call);
        }
        let config = call.cluster.config();
        let place = self.place;
        if self.key.is_none() {
            let invocation = Arc::new(self.invocation(script));
            invocation.run_without_keys(&mut call.pipeline.responses);
            return Ok(after_first_run(invocation, place));
        }
        let hash = KeyHash::of(self.key.as_deref().unwrap_or_default());
        let is_here = call.context.view.solo()
            && !call.pipeline.is_waiting()
            && hash.partition().core(config.cores) == config.core;
        let is_command = is_here
            || !call.pipeline.schedule().uses(hash) && self.may_be_tentative(&script, &call);
        let Some(key) = self.key.take_if(|_| is_command) else {
            return self.job_for(script, &call);
        };
        let format = RedisFormat {
            reply: Reply::Number,
            resp: self.resp,
        };
        if !is_here {
            self.add_tentative((&key, hash), script, format, call);
            return Ok(None);
        }
        let invocation = Arc::new(self.invocation(script));
        update::execute(
            &key,
            Arc::clone(&invocation),
            format,
            call.cluster,
            call.pipeline,
            call.context,
        );
        if !call.pipeline.is_waiting() {
            return Ok(after_first_run(invocation, place));
        }
        // It runs in the pipeline, and only then is it known what is left.
        Ok(Some(finish_job(invocation, place)))
    }

    /// Whether it is a small request on one key that need not wait for requests on others.
    fn may_be_tentative(&self, script: &Script, call: &Call<'_, '_>) -> bool {
        let has_one_key = |keys: Args<'_>| {
            keys.len() == 1
                && matches!(
                    further_keys(script, keys.get(0), &self.moment, self.table),
                    FurtherKeys::None
                )
        };
        (self.order == ScriptOrder::Key || !call.pipeline.is_waiting())
            && !self.reads.is_enabled()
            && self.weight() <= RESPONSE_BYTES_ALWAYS
            && declared_keys(call.args).is_ok_and(has_one_key)
    }

    fn add_tentative(
        self,
        key: (&[u8], KeyHash),
        script: Arc<Script>,
        format: RedisFormat,
        call: Call<'_, '_>,
    ) {
        let place = self.place;
        let first = FirstAttempt {
            key,
            request_bytes: self.weight(),
            is_queued: self.order == ScriptOrder::Key,
            rank: Rank::Compound,
            change: Arc::new(self.invocation(script)),
        };

        first.send(format, call.budget.core(), call.pipeline, |attempt| {
            FirstRun { attempt, place }
        });
    }

    /// What requests on other keys may overlap. `None` if the script may use any key, or what it reads has
    /// to be tracked before the next request.
    fn footprint(&self, script: &Script, call: &Call<'_, '_>) -> Option<Footprint> {
        let declared = declared_keys(call.args).ok()?;
        let keys = call.hashes(declared.from(0))?;
        let shares_write = self.order == ScriptOrder::Key && declared.len() == 1;
        match further_keys(script, declared.get(0), &self.moment, self.table) {
            _ if self.reads.is_enabled() => None,
            FurtherKeys::None if shares_write && self.key.is_some() => {
                Some(Footprint::Keys(keys, Access::Queued))
            }
            FurtherKeys::None => Some(Footprint::Keys(keys, Access::Write)),
            FurtherKeys::InSlot if self.key.is_some() => Some(Footprint::Partition(keys)),
            FurtherKeys::InSlot | FurtherKeys::Any => None,
        }
    }

    /// The job that runs the script which `find` returns.
    fn job(
        self,
        footprint: Option<Footprint>,
        find: impl AsyncFnOnce(&mut Steps<'_>) -> Result<Arc<Script>, Error> + 'static,
    ) -> Job {
        let job = Job::new(Operation::Put, self.weight(), async |steps| {
            let ran = async { self.run(find(steps).await?, steps).await };
            if let Err(error) = ran.await {
                error.answer(&mut steps.pipeline.responses);
            }
        });
        job.naming(footprint)
    }

    fn job_for(self, script: Arc<Script>, call: &Call<'_, '_>) -> Called {
        let footprint = self.footprint(&script, call);
        Ok(Some(self.job(footprint, async |_| Ok(script))))
    }

    /// The job for a script that has to be looked up. Its keys are known only if this core has run it before.
    fn fetching_job(self, hash: &[u8], call: Call<'_, '_>) -> Job {
        let footprint = lua::compiled(hash).and_then(|script| self.footprint(&script, &call));
        let (key, note) = (script_key(hash), call.session.scripts.note(call.context));
        let moment = self.moment;
        self.job(footprint, async move |steps| {
            let was_ahead = steps.is_ahead();
            let mut found = fetch(&key, &moment, steps).await;
            if found.is_err() && was_ahead {
                // An earlier request may store it.
                steps.wait_for_turn().await;
                found = fetch(&key, &moment, steps).await;
            }
            found.inspect(|script| note.is_stored(script))
        })
    }

    async fn run(mut self, script: Arc<Script>, steps: &mut Steps<'_>) -> Result<(), Error> {
        let (key, place, is_in_slot) = (self.key.take(), self.place, self.declares_one_slot());
        if self.order == ScriptOrder::Connection && steps.is_ahead() {
            protocols::count_queued_script();
        }
        if self.order == ScriptOrder::Connection || key.is_none() || is_in_slot {
            steps.wait_for_turn().await;
        }
        let invocation = Arc::new(self.invocation(script));
        if let Some(place) = place.filter(|_| is_in_slot) {
            return go_on(Restart::InSlot, invocation, place, steps).await;
        }
        match &key {
            Some(key) => update::run(key, &invocation, steps).await,
            None => invocation.run_without_keys_in_job(steps).await?,
        }
        finish(invocation, place, steps).await
    }
}
