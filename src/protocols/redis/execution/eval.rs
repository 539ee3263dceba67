//! Runs a script that comes alone, in the most atomic way that reaches its keys.
//!
//! ```text
//!  EVAL:    look the script up ─► store it if missing ─┬─► run it on its first key ─► as a transaction, or incrementally
//!  EVALSHA: look the script up ────────────────────────┘
//! ```
//!
//! A script that this core knows, and that names one key, skips these steps and is [queued].
//! On a busy key, its lookup then runs beside it.
//!
//! A script on one key is a write like any other. Any other waits for all earlier requests of its connection, and
//! [shares its commit](super::transaction::Waiting) with those that wait beside it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::listing::Sample;
use super::script::{
    Invocation, Place, Request, Restart, Source, check_enabled, declared_keys, fetch, fresh_seed,
    may_delete, names_only_declared_keys, no_script, only_computes_keys, parse, publish,
    publish_job, script_key, store,
};
use super::transaction::{Waiting, slot};
use super::{Call, Called, Command as Row, Job, Steps, Table, incremental};

use crate::commands::Outcome;
use crate::commands::schedule::{Access, Footprint, Order};
use crate::hash::KeyHash;
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::redis::lua::HASH_DIGITS;
use crate::redis::lua::{self, Script};
use crate::redis::messaging::channels::Publisher;
use crate::redis::messaging::script_reads::ScriptReads;
use crate::redis::parser::{Args, OwnedArgs};
use crate::redis::render::{RedisFormat, Reply};
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;
use crate::server::Context;
use crate::server::pipeline::{Replier, Responses};
use crate::store::ValueView;
use crate::telemetry::latency::Operation;
use crate::telemetry::protocols;
use crate::update;
use crate::update::queued::{self, Queued};

/// A script whose run on its first key has needed further keys so often in a row skips that run, except one time in 16.
const RUNS_BEYOND_FIRST_KEY_MAX: u32 = 3;

/// All that a run needs besides its script.
#[derive(Debug)]
struct ToRun {
    /// The first key, in stored form.
    key: Option<Box<[u8]>>,
    /// Why the first key cannot exist. The script may still run, as long as it stores nothing there.
    bad_key: Option<Error>,
    /// `None` if its transaction limits it to that key.
    place: Option<Place>,
    database: Namespace,
    command: &'static Row,
    args: OwnedArgs,
    table: &'static Table,
    moment: Moment,
    resp: Resp,
    publisher: Publisher,
    reads: ScriptReads,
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
    let follows_search = call.session.scripts.is_searching();
    Ok(Some(to_run.look_up(
        Some(Arc::clone(&script)),
        true,
        call,
        async move |steps| {
            // It runs even if its text cannot be looked up or stored.
            if store(&script, follows_search, steps).await {
                note.is_stored(&script);
            }
            Ok(script)
        },
    )))
}

/// What is left to do for a script that has run on its first key, if anything.
fn after_first_run(invocation: Arc<Invocation>) -> Option<Job> {
    if invocation.restart().is_some() {
        return Some(finish_job(invocation));
    }
    let messages = invocation.take_messages();
    (!messages.is_empty()).then(|| publish_job(messages, invocation.take_ticket()))
}

fn finish_job(invocation: Arc<Invocation>) -> Job {
    Job::new(Operation::Put, 0, async move |steps| {
        finish(invocation, steps).await
    })
}

impl queued::Request for Invocation {
    type Format = RedisFormat;

    fn respond(
        self: &Arc<Self>,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        self.reply(key, &[], outcome, responses, context);
    }

    fn prefers_job(&self) -> bool {
        self.request.script.takes_turns.load(Relaxed)
    }

    async fn run(self: Arc<Self>, key: &[u8], steps: &mut Steps<'_>) {
        if self.is_unconfirmed.load(Relaxed)
            && let Err(error) = fetch(
                &script_key(&self.request.script.hash),
                &self.moment(),
                steps,
            )
            .await
        {
            return error.answer(&mut steps.pipeline.responses);
        }
        queued::write(key, &self, steps).await;
        finish(self, steps).await;
    }

    fn settle(&self, outcome: &Outcome<ValueView<'_>>) {
        self.settle_ticket(outcome);
    }

    async fn go_on(self: Arc<Self>, key: &[u8], steps: &mut Steps<'_>) {
        self.note_lookups(key);
        self.answer(&mut steps.pipeline.responses);
        finish(self, steps).await;
    }
}

/// Follows the run on the first key. A script that needs other keys starts over with them.
async fn finish(invocation: Arc<Invocation>, steps: &mut Steps<'_>) {
    let (Some(restart), Some(place)) = (invocation.restart(), invocation.place) else {
        return publish(invocation.take_messages(), invocation.take_ticket(), steps).await;
    };
    if let Err(error) = go_on(restart, invocation, place, steps).await {
        error.answer(&mut steps.pipeline.responses);
    }
}

/// Runs a script that needs more than its first key, in the most atomic way that reaches its keys.
async fn go_on(
    mut restart: Restart,
    mut invocation: Arc<Invocation>,
    place: Place,
    steps: &mut Steps<'_>,
) -> Result<(), Error> {
    if restart != Restart::Later {
        match Box::pin(slot::run_script(&invocation, place, steps)).await? {
            Some(wider) => restart = wider,
            None => return Ok(()),
        }
    }
    if restart == Restart::Later {
        invocation = Arc::new(invocation.again());
        if !Box::pin(run_later(&invocation, place, steps)).await? {
            publish(invocation.take_messages(), invocation.take_ticket(), steps).await;
            return Ok(());
        }
    }
    // It is boxed, or a script on one key would pay for its size.
    Box::pin(incremental::run(invocation, place, steps)).await
}

/// Runs a script that was put off, on its first key or in its slot. Returns whether it has to run incrementally instead.
async fn run_later(
    invocation: &Arc<Invocation>,
    place: Place,
    steps: &mut Steps<'_>,
) -> Result<bool, Error> {
    // An earlier request may have been put off too.
    steps.wait_for_turn().await;
    steps.wait(lua::wait_to_run()).await;
    let first = declared_keys(invocation.args.get())?.from(0).next();
    match first.and_then(|key| keys::stored(&place.database, key).ok()) {
        Some(key) => queued::write(&key, invocation, steps).await,
        None => invocation.run_without_keys_in_job(steps).await?,
    }
    Ok(invocation.restart().is_some()
        && slot::run_script(invocation, place, steps).await?.is_some())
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
            database: call.session.database,
            command: call.command,
            args: OwnedArgs::new(call.args),
            table: call.table,
            moment,
            resp: call.session.resp,
            publisher: Publisher::of(call.context.caller),
            reads: call.session.script_reads(),
        })
    }

    /// Whether it declares several keys that can be committed together. It most likely uses them.
    fn declares_several_keys(&self) -> bool {
        self.place.is_some() && declared_keys(self.args.get()).is_ok_and(|keys| keys.len() > 1)
    }

    /// Estimated memory use: the request, plus a value built from it.
    fn weight(&self) -> usize {
        2 * self.args.held()
    }

    fn invocation(self, script: Arc<Script>) -> Arc<Invocation> {
        let request = Request {
            script,
            command: self.command,
            database: Some(self.database),
            table: self.table,
            resp: self.resp,
            publisher: self.publisher,
            reads: self.reads,
            seed: fresh_seed(),
            may_be_put_off: self.place.is_some(),
        };
        let mut invocation = Invocation::new(request, self.args, self.moment, self.bad_key)
            .going_on_if(self.place.is_some());
        invocation.place = self.place;
        Arc::new(invocation)
    }

    /// Runs the script at once if that needs no other core or node, or else queues it if it has one key.
    fn start(mut self, script: Arc<Script>, mut call: Call<'_, '_>) -> Called {
        let config = call.cluster.config();
        let is_here = self.key.as_deref().is_none_or(|key| {
            call.context.view.solo()
                && !call.pipeline.is_waiting()
                && KeyHash::of(key).partition().core(config.cores) == config.core
        });
        if !is_here && self.may_queue(&script, &call) {
            self.enqueue(script, &mut call);
            return Ok(None);
        }
        if !is_here
            || lua::last_cpu_time().is_some()
            || self.declares_several_keys()
            || call.budget.core().is_crowded()
        {
            // A job ends the pass over the pipeline, so other clients get a turn between slow scripts.
            // It can also wait for the memory of its reply.
            let known = Some((Arc::clone(&script), true));
            return Ok(Some(self.job(known, &mut call, async |_| Ok(script))));
        }
        let (key, format, invocation) = (self.key.take(), self.format(), self.invocation(script));
        let Some(key) = key else {
            invocation.run_without_keys(&mut call.pipeline.responses);
            return Ok(after_first_run(invocation));
        };
        update::execute(
            &key,
            Arc::clone(&invocation),
            format,
            call.cluster,
            call.pipeline,
            call.context,
        );
        if !call.pipeline.is_waiting() {
            return Ok(after_first_run(invocation));
        }
        // It runs in the pipeline, and only then is it known what is left.
        Ok(Some(finish_job(invocation)))
    }

    fn format(&self) -> RedisFormat {
        let (reply, resp) = (Reply::Number, self.resp);
        RedisFormat { reply, resp }
    }

    /// Its place among the requests on other keys.
    fn order(&self, script: &Script, call: &Call<'_, '_>) -> Order {
        let has_one_key =
            |keys: Args<'_>| keys.len() == 1 && names_only_declared_keys(script, self.table);
        if !declared_keys(call.args).is_ok_and(has_one_key)
            || self.key.is_none()
            || call.context.view.has_older_member()
            || call.pipeline.is_deep()
        {
            Order::Exclusive
        } else if may_delete(script, self.table) {
            Order::Release
        } else {
            Order::Plain
        }
    }

    /// Whether it is a request on one key that need not wait for requests on others.
    fn may_queue(&self, script: &Script, call: &Call<'_, '_>) -> bool {
        self.order(script, call) != Order::Exclusive
            && !self.reads.is_enabled()
            && queued::has_room(self.weight(), call.budget.core())
    }

    fn enqueue(mut self, script: Arc<Script>, call: &mut Call<'_, '_>) -> Arc<Invocation> {
        let order = self.order(&script, call);
        let (key, weight, format) = (
            self.key.take().unwrap_or_default(),
            self.weight(),
            self.format(),
        );
        let invocation = self.invocation(script);
        let queued = Queued {
            key: &key,
            request: Arc::clone(&invocation),
            weight,
            order,
            format,
        };
        queued.add(None, call.budget.core(), call.pipeline);
        invocation
    }

    /// The job that looks a script up with `find`, and runs it unless it is `known` and can be queued on a busy key.
    /// It then counts only if it is found, or if it `is_given` as text.
    fn look_up(
        self,
        known: Option<Arc<Script>>,
        is_given: bool,
        mut call: Call<'_, '_>,
        find: impl AsyncFnOnce(&mut Steps<'_>) -> Result<Arc<Script>, Error> + 'static,
    ) -> Job {
        let is_busy = self
            .key
            .as_deref()
            .is_some_and(|key| call.pipeline.claimed_schedule().uses(KeyHash::of(key)));
        let stores_early = is_given && call.session.scripts.is_searching();
        let script = match known {
            Some(script) if is_busy && !stores_early && self.may_queue(&script, &call) => script,
            _ => return self.job(known.map(|script| (script, false)), &mut call, find),
        };
        let invocation = self.enqueue(script, &mut call);
        invocation.is_unconfirmed.store(!is_given, Relaxed);
        let job = Job::new(Operation::Put, 0, async move |steps| {
            steps.operation = None;
            invocation
                .is_unconfirmed
                .store(find(steps).await.is_err(), Relaxed);
        });
        job.naming(Some(Footprint::Chore))
    }

    /// What requests on other keys may overlap. `None` if the script may list keys, or what it reads has
    /// to be tracked before the next request.
    fn footprint(&self, script: &Script, call: &Call<'_, '_>) -> Option<Footprint> {
        let declared = declared_keys(call.args).ok()?;
        let keys = call.hashes(declared.from(0))?;
        if self.reads.is_enabled() {
            None
        } else if names_only_declared_keys(script, self.table) {
            Some(Footprint::Keys(keys, Access::Write))
        } else {
            let computes = call.session.exec.is_none() && only_computes_keys(script, self.table);
            computes.then_some(Footprint::AnyKey { is_shared: false })
        }
    }

    /// Whether it waits for other requests, and may share a commit with the scripts among them.
    fn may_share(&self, script: &Script, call: &Call<'_, '_>) -> bool {
        let are_valid = |keys: Args<'_>| keys.from(0).all(|it| call.session.stored(it).is_ok());
        call.may_share()
            && self.key.is_some()
            && Waiting::may_run(script)
            && declared_keys(call.args).is_ok_and(are_valid)
    }

    /// The job that runs the script which `find` returns. This core may have `known` it, with whether it is stored.
    fn job(
        self,
        known: Option<(Arc<Script>, bool)>,
        call: &mut Call<'_, '_>,
        find: impl AsyncFnOnce(&mut Steps<'_>) -> Result<Arc<Script>, Error> + 'static,
    ) -> Job {
        let footprint = (known.as_ref()).and_then(|(script, _)| self.footprint(script, call));
        let order = (known.as_ref()).map_or(Order::Exclusive, |it| self.order(&it.0, call));
        // A shared commit does not check the keys that a script computes.
        let may_share = |it: &(Arc<Script>, bool)| match footprint {
            _ if order != Order::Exclusive => false,
            Some(Footprint::Keys(..)) => self.may_share(&it.0, call),
            Some(_) => self.may_share(&it.0, call) && self.publisher.restricted().is_none(),
            None => false,
        };
        let waiting = known.filter(may_share).map(|(script, is_stored)| {
            let waiting = call.waiting().running(script, is_stored);
            waiting.join(&mut call.session.last_waiting)
        });
        let footprint = footprint.map(|footprint| match footprint {
            _ if waiting.is_none() => footprint,
            Footprint::Keys(keys, _) => Footprint::Shared(keys),
            _ => Footprint::AnyKey { is_shared: true },
        });
        let weight = self.weight() + waiting.as_ref().map_or(0, |_| self.args.held());
        let job = Job::new(Operation::Put, weight, async move |steps| {
            if waiting.as_ref().is_some_and(|it| it.reply(steps)) {
                return;
            }
            let found = find(steps).await;
            if order == Order::Exclusive && steps.is_ahead() {
                protocols::count_queued_script();
            }
            if let Some(waiting) = waiting {
                found.iter().for_each(|_| waiting.note_stored());
                waiting.share_commit(steps).await;
                if waiting.reply(steps) {
                    return;
                }
            }
            if order == Order::Exclusive {
                steps.wait_for_turn().await;
            }
            if let Err(error) = async { self.run(found?, steps).await }.await {
                error.answer(&mut steps.pipeline.responses);
            }
        });
        job.naming(footprint).ordered(order)
    }

    /// The job for a script that has to be looked up. Its keys are known only if this core has run it before.
    fn fetching_job(self, hash: &[u8], call: Call<'_, '_>) -> Job {
        let (key, note) = (script_key(hash), call.session.scripts.note(call.context));
        let (moment, search) = (self.moment, call.session.scripts.begin_search());
        self.look_up(lua::compiled(hash), false, call, async move |steps| {
            let was_ahead = steps.is_ahead();
            let mut found = fetch(&key, &moment, steps).await;
            if found.is_err() && was_ahead {
                // An earlier request may store it.
                steps.wait_for_turn().await;
                found = fetch(&key, &moment, steps).await;
            }
            drop(search);
            found.inspect(|script| note.is_stored(script))
        })
    }

    async fn run(mut self, script: Arc<Script>, steps: &mut Steps<'_>) -> Result<(), Error> {
        let (key, place, is_in_slot) = (self.key.take(), self.place, self.declares_several_keys());
        let invocation = self.invocation(script);
        let runs_beyond = &invocation.request.script.runs_beyond_first_key;
        let skips_first_run = runs_beyond.load(Relaxed) >= RUNS_BEYOND_FIRST_KEY_MAX
            && !invocation.request.seed.is_multiple_of(16)
            && !steps.is_ahead();
        if let Some(place) = place.filter(|_| is_in_slot || skips_first_run) {
            return go_on(Restart::InSlot, invocation, place, steps).await;
        }
        match &key {
            Some(key) => queued::write(key, &invocation, steps).await,
            None => invocation.run_without_keys_in_job(steps).await?,
        }
        let is_beyond = invocation.restart() == Some(Restart::InSlot);
        let runs = runs_beyond.load(Relaxed).saturating_add(1);
        runs_beyond.store(if is_beyond { runs } else { 0 }, Relaxed);
        finish(invocation, steps).await;
        Ok(())
    }
}
