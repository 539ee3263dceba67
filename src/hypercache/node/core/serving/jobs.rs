//! Runs the jobs of clients: the core's side of [`job`](crate::job).

use std::rc::Rc;
use std::sync::Arc;

use super::Serving;
use super::key_service::Clients;
use crate::ClientProtocol;
use crate::budget::ConnectionBudget;
use crate::clock::{UnixMs, Version};
use crate::cluster::NodeIx;
use crate::cluster::key_events::Choice;
use crate::cluster::pubsub::{Census, Counts, Messages, Question};
use crate::commands::schedule::Footprint;
use crate::commands::waypoints::{Met, Waypoint};
use crate::commands::{Fanout, NotCleared, Via};
use crate::commit_order::Ticket;
use crate::connected::{ClosedElsewhere, Filter, Query, Selected};
use crate::hash::KeyHash;
use crate::job::{Awaited, Boxed, IfOverBudget, Job, JobService};
use crate::keyspace::scan::{self, Matches};
use crate::namespace::Namespace;
use crate::node::core::connection::ConnectionState;
use crate::node::core::env::{Env, LocalView};
use crate::node::core::observation::meter::Piece;
use crate::redis::cluster::map_reads::{MapRead, MapsGiven};
use crate::redis::cluster::scope::CensusScope;
use crate::redis::cluster::sentinels::Probe;
use crate::redis::messaging::Link;
use crate::runtime::{self, BootNs};
use crate::server::pipeline::{FollowUp, Format, JobPlace};
use crate::server::{Calendar, Context, Pipeline};
use crate::service::SAMPLED_KEYS_MAX;
use crate::store::Name;
use crate::telemetry::latency::Operation;
use crate::telemetry::work::Work;

/// After so many steps, a job lets the core's other tasks run after each further one.
const STEPS_PER_TURN: u64 = 2;

/// About the memory of a job's task and of its pipeline.
const TASK_BYTES: usize = 4 << 10;

/// The core, while it runs one job.
struct Runner<'a> {
    env: &'a Env,
    serving: &'a Serving,
    state: &'a ConnectionState,
    steps: u64,
    /// Whether it is an HTTP batch, whose keys only the commands of its one step show.
    is_batch: bool,
    /// Where the job's latency counts from.
    started: BootNs,
    /// The job's own work since its last step.
    piece: Piece,
    /// `None` after a step, until the job asks for it.
    now: Option<UnixMs>,
    /// What the last context refers to.
    lent: Option<(LocalView, Calendar)>,
}

/// See `Service::schedule`. The job becomes a task, which waits for its start.
pub(super) fn schedule<F: Format + 'static>(
    mut job: Job<F>,
    is_last: bool,
    service: &Clients<F>,
    state: &ConnectionState,
    pipeline: &mut Pipeline<F>,
) -> Option<Job<F>> {
    let env = &service.env;
    // Like a command, a job needs no place if it cannot hold up any other request.
    let ends_at_once = |footprint: &Footprint| {
        env.view.borrow().solo()
            && !pipeline.is_waiting()
            && (is_last || footprint.is_on(env.id, env.cores))
    };
    let Some(footprint) = job.footprint.take_if(|it| !ends_at_once(it)) else {
        return Some(job);
    };
    let mut own = service.shared.take_pipeline(service);
    let place = pipeline.add_job(&footprint, job.order, job.weight + TASK_BYTES, &mut own);
    spawn(job, place, own, service, state);
    None
}

/// Spawns the job that a tentative write has turned into.
pub(super) fn follow_up<F: Format + 'static>(
    follow_up: FollowUp,
    waypoint: Option<Waypoint>,
    service: &Clients<F>,
    state: &ConnectionState,
) {
    let Ok(job) = follow_up.job.downcast::<Job<F>>() else {
        unreachable!("a protocol makes jobs of its own format")
    };
    let mut own = service.shared.take_pipeline(service);
    own.begin();
    own.responses.events.running = follow_up.counted_as;
    own.fanout.waypoint = waypoint;
    spawn(*job, follow_up.place, own, service, state);
}

fn spawn<F: Format + 'static>(
    job: Job<F>,
    place: Rc<JobPlace>,
    mut own: Box<Pipeline<F>>,
    service: &Clients<F>,
    state: &ConnectionState,
) {
    let mut memory = ConnectionBudget::new(Rc::clone(&service.shared.budget));
    memory.hold(job.weight + TASK_BYTES);
    let (connection, state) = (Rc::clone(&state.answers), state.fork());
    let (serving, shared) = (Rc::clone(&service.serving), Rc::clone(&service.shared));
    runtime::spawn(async move {
        place.wait_for_start().await;
        run(&serving, job, &state, &mut own, Some(&place)).await;
        serving.env.sampler.costs.charge(&state, &own);
        let responses = std::mem::take(&mut own.responses);
        let met = std::mem::take(&mut own.fanout.met);
        shared.keep_pipeline(own);
        place.finish(responses, memory);
        connection.job_ended(place.entry, met, &state.answers);
    });
}

/// Runs a job of the connection to its end, and records it.
pub(super) async fn run<F: Format + 'static>(
    serving: &Serving,
    job: Job<F>,
    state: &ConnectionState,
    pipeline: &mut Pipeline<F>,
    place: Option<&JobPlace>,
) {
    let env = &*serving.env;
    if !std::mem::take(&mut pipeline.measured.is_of_job) {
        pipeline.measured.subject = None;
        pipeline.measured.keyed = 0;
    }
    if let Some(recording) = &mut pipeline.measured.recording {
        recording.response_at = pipeline.responses.bytes.len();
        pipeline.fanout.context = Some(recording.begun.context);
    }
    let (started, now) = env.meter.now();
    let is_http = (state.source.as_ref()).is_some_and(|it| it.protocol == ClientProtocol::Http);
    let mut runner = Runner {
        is_batch: is_http && job.operation != Operation::Get,
        env,
        serving,
        state,
        steps: 0,
        started,
        piece: env.meter.begin_lightly(Work::Jobs),
        now: Some(now),
        lent: None,
    };
    let command = pipeline.responses.events.running;
    let (operation, via) = (job.run(&mut runner, &env.budget, pipeline, place)).await;
    state.claim_refusals();
    // An error reply takes the command, in order to count once.
    pipeline.responses.events.running = command;
    let worked_ns = env.meter.end_timed(runner.piece) + state.worked_ns.take();
    pipeline.measured.worked_ns += worked_ns;
    env.counters.protocols.add_time(command, worked_ns);
    if let Some(operation) = operation {
        env.meter
            .done(state, pipeline, operation, via, runner.started.elapsed_ns());
    }
    pipeline.fanout.context = None;
    env.spans.end_recording(pipeline, via);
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
        self.state.add_work(self.env.meter.end_timed(self.piece));
        self.state.claim_refusals();
        let result = begin().await;
        self.steps += 1;
        if self.steps > STEPS_PER_TURN {
            // Steps on this core alone never wait.
            runtime::yield_to_io().await;
        }
        (self.piece, self.now) = (self.env.meter.begin_lightly(Work::Jobs), None);
        result
    }
}

impl JobService for Runner<'_> {
    fn context(&mut self) -> Context<'_> {
        let env = self.env;
        let (view, calendar) = &*self.lent.insert((env.view(), env.calendar.get()));
        env.context(view, calendar, *self.now.get_or_insert_with(|| env.now()))
    }

    fn run<'a>(&'a mut self, fanout: &'a mut Fanout, over_budget: IfOverBudget) -> Boxed<'a, Via> {
        let Self { serving, state, .. } = *self;
        if self.is_batch
            && let Some(uses) = self.env.sampler.samples_keys()
        {
            let keys = fanout.keys().take(SAMPLED_KEYS_MAX);
            keys.for_each(|key| self.env.sampler.count_key(state, key, uses));
        }
        Box::pin(self.step(move || async move {
            match over_budget {
                IfOverBudget::Retry => serving.other_cores.run_job(state, fanout).await,
                IfOverBudget::Fail => serving.other_cores.run_all(state, fanout).await,
            }
            fanout.furthest(serving.env.id)
        }))
    }

    fn list<'a>(
        &'a mut self,
        request: &'a scan::Request,
        awaited: Awaited,
    ) -> Boxed<'a, (Matches, Vec<String>)> {
        let Self { serving, state, .. } = *self;
        Box::pin(async move {
            let listed = (self.step(|| serving.list_everywhere(state, request, awaited))).await;
            // Writing the keys is long work.
            self.piece = self.env.meter.begin(Work::Jobs);
            listed
        })
    }

    fn clear(&mut self, namespace: Option<Namespace>) -> Boxed<'_, Result<Version, NotCleared>> {
        let serving = self.serving;
        self.log_flush(namespace);
        Box::pin(self.step(move || serving.clear(namespace)))
    }

    fn invalidate(
        &mut self,
        namespace: Namespace,
        names: Vec<Name>,
    ) -> Boxed<'_, Result<(Version, bool), NotCleared>> {
        let serving = self.serving;
        if names.contains(&Name::namespace(&namespace)) {
            self.log_flush(Some(namespace));
        }
        Box::pin(self.step(move || async move {
            let cleared = serving.forget(namespace, Some(names)).await?;
            Ok((cleared.version, cleared.everywhere))
        }))
    }

    fn publish(&mut self, messages: Arc<Messages>, ticket: Option<Ticket>) -> Boxed<'_, Counts> {
        let Self { serving, state, .. } = *self;
        self.env
            .counters
            .messages_published
            .add(messages.len() as u64);
        Box::pin(self.step(|| serving.messaging.send_messages(state, messages, ticket)))
    }

    fn census(&mut self, question: Arc<Question>, scope: CensusScope) -> Boxed<'_, Census> {
        let Self { serving, state, .. } = *self;
        Box::pin(self.step(|| serving.messaging.census(state, question, scope)))
    }

    fn listen(&mut self, choice: Choice) -> Boxed<'_, Choice> {
        let serving = self.serving;
        Box::pin(self.step(move || serving.messaging.listen(choice)))
    }

    fn open_link<'a>(&'a mut self, link: &'a Rc<Link>) -> Boxed<'a, ()> {
        let serving = self.serving;
        Box::pin(self.step(|| serving.messaging.open_link(link)))
    }

    fn probe(&mut self, node: NodeIx) -> Boxed<'_, Probe> {
        let serving = self.serving;
        Box::pin(self.step(move || serving.probe(node)))
    }

    fn maps_given(&mut self, read: MapRead) -> Boxed<'_, MapsGiven> {
        let serving = self.serving;
        Box::pin(self.step(move || serving.maps_given(read)))
    }

    fn track(&mut self) -> Boxed<'_, ()> {
        let serving = self.serving;
        Box::pin(self.step(|| serving.messaging.start_polling()))
    }

    fn poll_changes(&mut self) -> Boxed<'_, ()> {
        let serving = self.serving;
        Box::pin(self.step(|| serving.messaging.poll_now()))
    }

    fn connections<'a>(&'a mut self, query: &'a Query) -> Boxed<'a, Vec<Selected>> {
        let Self { serving, state, .. } = *self;
        Box::pin(self.step(|| {
            serving
                .other_cores
                .query_clients(state, &serving.register, query)
        }))
    }

    fn close_elsewhere<'a>(&'a mut self, filter: &'a Filter) -> Boxed<'a, ClosedElsewhere> {
        let serving = self.serving;
        Box::pin(self.step(|| serving.close_elsewhere(filter)))
    }

    fn wait_for_value(&mut self, hash: KeyHash, until: UnixMs, again: bool) -> Boxed<'_, bool> {
        let Self { serving, state, .. } = *self;
        Box::pin(async move {
            if serving.register.deadlines.stopping() {
                return false;
            }
            (self.step(|| serving.wait_for_value(state, hash, until, again))).await;
            // The time that another client took to compute the value does not count.
            self.started = BootNs::now();
            true
        })
    }

    fn await_waypoints(&mut self, met: Vec<Met>, makes_strict: bool) -> Boxed<'_, ()> {
        let env = self.env;
        if makes_strict {
            env.cluster.borrow_mut().make_strict(&met);
        }
        Box::pin(self.step(|| env.await_waypoints(met)))
    }

    fn wait<'a>(&'a mut self, until: Boxed<'a, ()>) -> Boxed<'a, ()> {
        Box::pin(async move {
            let began = BootNs::now();
            self.state.add_work(self.env.meter.end_timed(self.piece));
            self.state.claim_refusals();
            until.await;
            self.started.0 += began.elapsed_ns();
            (self.piece, self.now) = (self.env.meter.begin_lightly(Work::Jobs), None);
        })
    }

    fn wake_waiting(&mut self, hash: KeyHash) {
        self.env.cluster.borrow_mut().leases_mut().wake_all(hash);
        self.env.after_cluster();
    }
}
