//! Commits a group whose scripts use more keys than one record may have. Their commands are [staged](super::staged) like
//! those of a large MULTI, which a [`Trace`] predicts.
//!
//! ```text
//!  run the scripts on the replies so far ─► stage their commands on further keys ─┐
//!      ▲        │ all are staged: commit                                          │
//!      └────────┴─ a held key gets other commands: abort, and keep the replies ◄──┘
//! ```
//!
//! A held key cannot change, so a script gets to its end although other clients keep writing its index.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::group::{Applied, Common, Group, PartReply};
use super::split::Units;
use super::staged::{self, Failure, Staging};
use crate::budget::ConnectionBudget;
use crate::cluster::pubsub::Messages;
use crate::commands::staged::STAGED_MS;
use crate::keyspace::batch::ITEM_BYTES;
use crate::redis::execution::Steps;
use crate::redis::execution::command::{Run, Source};
use crate::redis::execution::draft::Draft;
use crate::redis::execution::hash_tag::UNITS_MAX;
use crate::redis::execution::script::{Effects, Next, Question, Reach, ReadSet, Restart, Trace};
use crate::redis::lua::{self, Coroutine, Progress};
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;
use crate::runtime;
use crate::telemetry::refusals::Refusal;

/// How often the scripts may run, in all attempts.
const RUNS_MAX: usize = 64;

/// Other connections get a turn after so many requests that are no scripts.
const REQUESTS_PER_TURN: usize = 1_024;

struct Traced<'a> {
    whole: &'a Group,
    /// Time stands still for all attempts, or each would read other TTLs.
    moment: Moment,
    trace: RefCell<Trace>,
    /// It has only answers.
    known: ReadSet,
    runs: usize,
    /// Whether it has failed for another reason than its size.
    is_final: bool,
    memory: ConnectionBudget,
}

/// What a run has made.
#[derive(Default)]
struct Ran {
    /// One for each request that does not publish.
    replies: Vec<PartReply>,
    published: Vec<(usize, Messages)>,
    questions: BTreeSet<Question>,
    /// The error of a script that has written before. To undo only those writes would change what later requests have seen.
    failure: Option<Error>,
}

/// Commits a group, and returns the error if that has failed. If it is too large, its slot then says to restart.
pub(super) async fn commit(whole: &Group, steps: &mut Steps<'_>) -> Option<Error> {
    let (slot, common) = (whole.slot.as_ref()?, &whole.common);
    // Those may have been cut short.
    let answers = std::mem::take(&mut slot.get().known.answers);
    let known = ReadSet::of_answers(answers.emptied());
    let moment = common.moment.at(steps.core.context().now);
    let mut traced = Traced {
        whole,
        moment,
        trace: Trace::new(common.table, moment.in_script()).into(),
        known,
        runs: 0,
        is_final: false,
        memory: steps.memory(),
    };
    let stage =
        async |staging: &mut Staging<'_>, steps: &mut Steps<'_>| traced.stage(staging, steps).await;
    let failure = staged::commit(whole, steps, stage).await;
    let is_too_large = |it: &Error| it.is_beyond_work_limit() || it.is_beyond_buffers();
    let restarts = !traced.is_final && failure.as_ref().is_some_and(is_too_large);
    slot.get().restart = restarts.then_some(Restart::InParts);
    failure
}

fn refusal(why: &str) -> Error {
    let advice = "nothing was changed; have each call of the script do a part of the work";
    Error::new(format!("{why}; {advice}")).refused(Refusal::WorkLimit)
}

impl Traced<'_> {
    /// One attempt. Returns the replies once it has staged all that a run does.
    async fn stage(
        &mut self,
        staging: &mut Staging<'_>,
        steps: &mut Steps<'_>,
    ) -> Result<Vec<PartReply>, Failure> {
        staging.moment = self.moment.in_script();
        self.trace.get_mut().begin_attempt();
        loop {
            let ran = self.run().await.map_err(Failure::Final)?;
            if !ran.questions.is_empty() {
                // A listing would wait for the keys that are held.
                if self.trace.get_mut().has_staged() {
                    return Err(Failure::Outdated);
                }
                (self.fetch(ran.questions, steps).await).map_err(Failure::Final)?;
                continue;
            }
            match (self.trace.get_mut().next(), ran.failure) {
                (Next::Stage(positions), _) => self.stage_calls(&positions, staging, steps).await?,
                (Next::StartOver, _) => return Err(Failure::Outdated),
                (Next::Commit, Some(error)) => return Err(Failure::Final(self.end_with(error))),
                (Next::Commit, None) => {
                    staging.published = ran.published;
                    return Ok(ran.replies);
                }
            }
        }
    }

    fn end_with(&mut self, error: Error) -> Error {
        self.is_final = true;
        error
    }

    async fn fetch(
        &mut self,
        questions: BTreeSet<Question>,
        steps: &mut Steps<'_>,
    ) -> Result<(), Error> {
        let (answers, common) = (&mut self.known.answers, &self.whole.common);
        let fits = answers.fetch(questions, (common.table, common.sample), UNITS_MAX, steps);
        (fits.await?.then_some(())).ok_or_else(|| refusal("the script lists too many keys"))
    }

    async fn stage_calls(
        &mut self,
        positions: &[usize],
        staging: &mut Staging<'_>,
        steps: &mut Steps<'_>,
    ) -> Result<(), Failure> {
        let (trace, all) = (self.trace.get_mut(), &self.whole.common);
        let requests = Arc::new(trace.take_requests());
        for resp in [Resp::V2, Resp::V3] {
            let positions = trace.with_resp(positions, resp).map_err(Failure::Final)?;
            let (requests, publisher) = (Arc::clone(&requests), all.publisher.clone());
            let common = Common {
                flushed: all.flushed,
                ..Common::new(requests, all.table, self.moment, resp, publisher)
            };
            let Some(units) = Units::of(&common, positions.iter().copied()).await else {
                unreachable!("a script calls no script");
            };
            let replies = staging.stage_all(&common, &units, steps).await?;
            for (position, reply) in positions.into_iter().zip(replies) {
                trace.note_staged(&common.requests, position, reply.map(|it| it.reply));
            }
        }
        Ok(())
    }

    /// Runs all requests on the trace.
    async fn run(&mut self) -> Result<Ran, Error> {
        self.runs += 1;
        if self.runs > RUNS_MAX {
            let why = format!("the script still uses other keys or values after {RUNS_MAX} runs");
            return Err(self.end_with(refusal(&why)));
        }
        self.trace.get_mut().begin_run();
        let (whole, mut ran) = (self.whole, Ran::default());
        let deadline = Instant::now() + Duration::from_millis(STAGED_MS);
        for (position, part) in (0..).zip(&whole.parts) {
            let (command, args) = whole.common.requests.get(part.request);
            let (writes, mut reply) = (self.trace.get_mut().writes(), Vec::new());
            let result = match command.run {
                _ if command.publishes() => continue,
                Run::Script(source) => {
                    let script = (position, part.request, source(args));
                    self.run_script(script, deadline, &mut ran, &mut reply)
                        .await?
                }
                _ => {
                    if ran.replies.len().is_multiple_of(REQUESTS_PER_TURN) {
                        self.pause(0, deadline).await?;
                    }
                    let (database, resp) = (
                        whole.common.requests.database(part.request),
                        whole.common.resp,
                    );
                    (self.trace.get_mut()).call(database, (command, args), resp, &mut reply)
                }
            };
            if let (Run::Script(_), Err(error)) = (command.run, &result)
                && self.trace.get_mut().writes() > writes
            {
                ran.failure = Some(error.clone());
                break;
            }
            let existed = false;
            ran.replies
                .push(result.map(|()| Applied { reply, existed }));
        }
        Ok(ran)
    }

    /// Runs the script of a part. The inner error is the script's own.
    async fn run_script(
        &mut self,
        (position, index, source): (u32, usize, Source<'_>),
        deadline: Instant,
        ran: &mut Ran,
        reply: &mut Vec<u8>,
    ) -> Result<Result<(), Error>, Error> {
        let whole = self.whole;
        let (own, earlier_time) = (whole.slot.as_ref().map(|it| it.get()))
            .map(|it| (it.script.clone(), it.times.get(&position).copied()))
            .unwrap_or_default();
        let mut draft = Draft::new(None, self.moment, Resp::V2);
        let request = match own.map_or_else(|| whole.script(index, source, &mut draft), Ok) {
            Ok(request) => request,
            Err(error) => return Ok(Err(error)),
        };
        let mut coroutine = Coroutine::new(Arc::clone(&request.script))?;
        let mut effects = Effects {
            earlier_time: earlier_time.unwrap_or(0),
            ..Effects::default()
        };
        let input = (whole.common.requests.get(index).1, self.moment);
        let result = loop {
            let reach = Reach::Trace(&self.known, &self.trace);
            let resumed = request.resume(&mut coroutine, input, reach, &mut effects, reply);
            if let Err(error) = &resumed
                && lua::exceeded_limit()
            {
                return Err(self.end_with(error.clone()));
            }
            self.pause(coroutine.held() + reply.len(), deadline).await?;
            if resumed != Ok(Progress::Paused) {
                break resumed.map(drop);
            }
        };
        if let (Some(slot), Some(time)) = (&whole.slot, effects.time) {
            slot.get().times.insert(position, time);
        }
        ran.questions.extend(effects.questions);
        let has_messages = result.is_ok() && !effects.messages.is_empty();
        (ran.published).extend(has_messages.then_some((index, effects.messages)));
        Ok(result)
    }

    /// Checks the limits, of which a script takes so many `bytes`, and lets other connections have a turn.
    async fn pause(&mut self, bytes: usize, deadline: Instant) -> Result<(), Error> {
        let trace = self.trace.get_mut();
        if trace.is_full() {
            let why = format!("a script may use at most {UNITS_MAX} commands or keys");
            return Err(refusal(&why));
        } else if Instant::now() > deadline {
            return Err(refusal("the script takes longer than a transaction may"));
        }
        let bytes = bytes + trace.held() + self.known.answers.held();
        self.memory.hold(bytes);
        self.memory.admit(ITEM_BYTES)?;
        runtime::yield_to_io().await;
        Ok(())
    }
}
