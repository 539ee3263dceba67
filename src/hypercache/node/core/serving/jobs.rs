//! Runs the jobs of clients: the core's side of [`clients::job`](crate::clients::job).

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use super::meter::Piece;
use super::other_cores::ConnectionState;
use super::{Core, LocalView};
use crate::budget::ConnectionBudget;
use crate::clients::commit_order::Ticket;
use crate::clients::connected::{Query, Selected};
use crate::clients::job::{Awaited, Boxed, IfOverBudget, Job, JobService};
use crate::clients::keyspace::scan::{self, KeyScan};
use crate::clients::redis::cluster::map_reads::{MapRead, MapsGiven};
use crate::clients::redis::cluster::scope::CensusScope;
use crate::clients::redis::cluster::sentinels::Probe;
use crate::clients::redis::messaging::Link;
use crate::clock::{UnixMs, Version};
use crate::cluster::NodeIx;
use crate::cluster::key_events::Choice;
use crate::cluster::pubsub::{Census, Counts, Messages, Question};
use crate::commands::schedule::Footprint;
use crate::commands::{Fanout, NotCleared, Via};
use crate::hash::KeyHash;
use crate::namespace::Namespace;
use crate::runtime;
use crate::server::connection::{Service, Shared};
use crate::server::pipeline::{FollowUp, Format, JobPlace};
use crate::server::{Calendar, Context, Pipeline};
use crate::store::Name;
use crate::telemetry::work::Work;

/// After so many steps, a job lets the core's other tasks run after each further one.
const STEPS_PER_TURN: u64 = 2;

/// About the memory of a job's task and of its pipeline.
const TASK_BYTES: usize = 4 << 10;

/// The core, while it runs one job.
struct Runner<'a> {
    core: &'a Rc<Core>,
    state: &'a ConnectionState,
    steps: u64,
    /// Where the job's latency counts from.
    started: Instant,
    /// The job's own work since its last step.
    piece: Piece,
    /// `None` after a step, until the job asks for it.
    now: Option<UnixMs>,
    /// What the last context refers to.
    lent: Option<(LocalView, Calendar)>,
}

/// See [`Service::schedule`]. The job becomes a task, which waits for its start.
pub(super) fn schedule<F: Format + 'static>(
    mut job: Job<F>,
    is_last: bool,
    service: &impl Service<Format = F>,
    state: &ConnectionState,
    pipeline: &mut Pipeline<F>,
    shared: &Rc<Shared<F>>,
) -> Option<Job<F>> {
    let core = &state.core;
    // Like a command, a job needs no place if it cannot hold up any other request.
    let ends_at_once = |footprint: &Footprint| {
        core.view.borrow().solo()
            && !pipeline.is_waiting()
            && (is_last || footprint.is_on(core.id, core.cores))
    };
    let Some(footprint) = job.footprint.take_if(|it| !ends_at_once(it)) else {
        return Some(job);
    };
    let mut own = shared.take_pipeline(service);
    let place = pipeline.add_job(&footprint, job.order, job.weight + TASK_BYTES, &mut own);
    spawn(job, place, own, state, shared);
    None
}

/// Spawns the job that a tentative write has turned into.
pub(super) fn follow_up<F: Format + 'static>(
    follow_up: FollowUp,
    service: &impl Service<Format = F>,
    state: &ConnectionState,
    shared: &Rc<Shared<F>>,
) {
    let Ok(job) = follow_up.job.downcast::<Job<F>>() else {
        unreachable!("a protocol makes jobs of its own format")
    };
    let mut own = shared.take_pipeline(service);
    own.begin();
    own.responses.events.running = follow_up.counted_as;
    spawn(*job, follow_up.place, own, state, shared);
}

fn spawn<F: Format + 'static>(
    job: Job<F>,
    place: Rc<JobPlace>,
    mut own: Box<Pipeline<F>>,
    state: &ConnectionState,
    shared: &Rc<Shared<F>>,
) {
    let mut memory = ConnectionBudget::new(Rc::clone(&shared.budget));
    memory.hold(job.weight + TASK_BYTES);
    let (connection, state) = (Rc::clone(&state.answers), state.fork());
    let shared = Rc::clone(shared);
    runtime::spawn(async move {
        place.wait_for_start().await;
        run(job, &state, &mut own, Some(&place)).await;
        state.core.sampler.costs.charge(&state, &own);
        let responses = std::mem::take(&mut own.responses);
        shared.keep_pipeline(own);
        place.finish(responses, memory).await;
        connection.job_ended(place.entry, &state.answers);
    });
}

/// Runs a job of the connection to its end, and records it.
pub(super) async fn run<F: Format + 'static>(
    job: Job<F>,
    state: &ConnectionState,
    pipeline: &mut Pipeline<F>,
    place: Option<&JobPlace>,
) {
    let core = &state.core;
    if !std::mem::take(&mut pipeline.measured.is_of_job) {
        pipeline.measured.subject = None;
        pipeline.measured.keyed = 0;
    }
    if let Some(recording) = &mut pipeline.measured.recording {
        recording.response_at = pipeline.responses.bytes.len();
        pipeline.fanout.context = Some(recording.begun.context);
    }
    let (started, now) = core.meter.now();
    let mut runner = Runner {
        core,
        state,
        steps: 0,
        started,
        piece: core.meter.begin_lightly(Work::Jobs),
        now: Some(now),
        lent: None,
    };
    let (operation, via) = (job.run(&mut runner, &core.clients.budget, pipeline, place)).await;
    let worked_ns = core.meter.end_timed(runner.piece) + state.worked_ns.take();
    pipeline.measured.worked_ns += worked_ns;
    core.counters
        .protocols
        .add_time(pipeline.responses.events.running, worked_ns);
    if let Some(operation) = operation {
        core.meter
            .done(state, pipeline, operation, via, runner.started);
    }
    pipeline.fanout.context = None;
    core.end_recording(pipeline, via);
}

impl Runner<'_> {
    fn log_flush(&self, namespace: Option<Namespace>) {
        if let Some(source) = &self.state.source {
            let client = source
                .address()
                .map(|it| it.to_string())
                .unwrap_or_default();
            self.state
                .session
                .log_flush(source.protocol.name(), client, namespace);
        }
    }

    /// Waits for a step, which is not the job's own work. `begin` makes the future here, so that it
    /// is not stored twice.
    async fn step<S: Future>(&mut self, begin: impl FnOnce() -> S) -> S::Output {
        self.state.add_work(self.core.meter.end_timed(self.piece));
        let result = begin().await;
        self.steps += 1;
        if self.steps > STEPS_PER_TURN {
            // Steps on this core alone never wait.
            runtime::yield_to_io().await;
        }
        (self.piece, self.now) = (self.core.meter.begin_lightly(Work::Jobs), None);
        result
    }
}

impl JobService for Runner<'_> {
    fn context(&mut self) -> Context<'_> {
        let core = self.core;
        let (view, calendar) = &*self.lent.insert((core.view(), core.calendar.get()));
        core.context(view, calendar, *self.now.get_or_insert_with(|| core.now()))
    }

    fn run<'a>(&'a mut self, fanout: &'a mut Fanout, over_budget: IfOverBudget) -> Boxed<'a, Via> {
        let Self { core, state, .. } = *self;
        Box::pin(self.step(move || async move {
            match over_budget {
                IfOverBudget::Retry => core.run_job(state, fanout).await,
                IfOverBudget::Fail => core.run_all(state, fanout).await,
            }
            fanout.furthest(core.id)
        }))
    }

    fn list<'a>(
        &'a mut self,
        request: &'a scan::Request,
        awaited: Awaited,
    ) -> Boxed<'a, (Vec<KeyScan>, Vec<String>)> {
        let Self { core, state, .. } = *self;
        Box::pin(async move {
            let listed = (self.step(|| core.list_everywhere(state, request, awaited))).await;
            // Merging the scans is long work.
            self.piece = core.meter.begin(Work::Jobs);
            listed
        })
    }

    fn clear(&mut self, namespace: Option<Namespace>) -> Boxed<'_, Result<Version, NotCleared>> {
        let core = self.core;
        self.log_flush(namespace);
        Box::pin(self.step(move || core.clear(namespace)))
    }

    fn invalidate(
        &mut self,
        namespace: Namespace,
        names: Vec<Name>,
    ) -> Boxed<'_, Result<(Version, bool), NotCleared>> {
        let core = self.core;
        if names.contains(&Name::namespace(&namespace)) {
            self.log_flush(Some(namespace));
        }
        Box::pin(self.step(move || async move {
            let cleared = core.forget(namespace, Some(names)).await?;
            Ok((cleared.version, cleared.everywhere))
        }))
    }

    fn publish(&mut self, messages: Arc<Messages>, ticket: Option<Ticket>) -> Boxed<'_, Counts> {
        let Self { core, state, .. } = *self;
        core.counters.messages_published.add(messages.len() as u64);
        Box::pin(self.step(|| core.send_messages(state, messages, ticket)))
    }

    fn census(&mut self, question: Arc<Question>, scope: CensusScope) -> Boxed<'_, Census> {
        let Self { core, state, .. } = *self;
        Box::pin(self.step(|| core.census(state, question, scope)))
    }

    fn listen(&mut self, choice: Choice) -> Boxed<'_, Choice> {
        let core = self.core;
        Box::pin(self.step(move || core.listen(choice)))
    }

    fn open_link<'a>(&'a mut self, link: &'a Rc<Link>) -> Boxed<'a, ()> {
        let core = self.core;
        Box::pin(self.step(|| core.open_link(link)))
    }

    fn probe(&mut self, node: NodeIx) -> Boxed<'_, Probe> {
        let core = self.core;
        Box::pin(self.step(move || core.probe(node)))
    }

    fn maps_given(&mut self, read: MapRead) -> Boxed<'_, MapsGiven> {
        let core = self.core;
        Box::pin(self.step(move || core.maps_given(read)))
    }

    fn track(&mut self) -> Boxed<'_, ()> {
        let core = self.core;
        Box::pin(self.step(|| core.start_polling()))
    }

    fn poll_changes(&mut self) -> Boxed<'_, ()> {
        let core = self.core;
        Box::pin(self.step(|| core.poll_now()))
    }

    fn connections<'a>(&'a mut self, query: &'a Query) -> Boxed<'a, Vec<Selected>> {
        let Self { core, state, .. } = *self;
        Box::pin(self.step(|| core.query_clients(state, query)))
    }

    fn wait_for_value(&mut self, hash: KeyHash, until: UnixMs, again: bool) -> Boxed<'_, bool> {
        let Self { core, state, .. } = *self;
        Box::pin(async move {
            if core.deadlines.stopping() {
                return false;
            }
            (self.step(|| core.wait_for_value(state, hash, until, again))).await;
            // The time that another client took to compute the value does not count.
            self.started = Instant::now();
            true
        })
    }

    fn wait<'a>(&'a mut self, until: Boxed<'a, ()>) -> Boxed<'a, ()> {
        Box::pin(async move {
            let began = Instant::now();
            self.state.add_work(self.core.meter.end_timed(self.piece));
            until.await;
            self.started += began.elapsed();
            (self.piece, self.now) = (self.core.meter.begin_lightly(Work::Jobs), None);
        })
    }

    fn wake_waiting(&mut self, hash: KeyHash) {
        self.core.cluster.borrow_mut().leases_mut().wake_all(hash);
        self.core.after_cluster();
    }
}
