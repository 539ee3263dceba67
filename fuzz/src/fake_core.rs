//! A core that serves clients of protocols other than HTTP: alone, in memory, and at one moment.
//!
//! The benchmarks include this file too, and count its instructions.

use std::cell::RefCell;
use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{self, Waker};
use std::time::Duration;

use hypercache::auth::{Identity, Scope};
use hypercache::budget::{Budget, ConnectionBudget, CoreBudget};
use hypercache::clock::{UnixMs, Version};
use hypercache::cluster::key_events::Choice;
use hypercache::cluster::pubsub::{Census, Counts, Messages, Question};
use hypercache::cluster::{Coordinator, NodeIx, View};
use hypercache::commands::waypoints::Met;
use hypercache::commands::{Batch, Fanout, NotCleared, ReplyTo, Schedule, Via};
use hypercache::commit_order::Ticket;
use hypercache::connected::{Query, Selected};
use hypercache::expect_keys;
use hypercache::hash::{CoreCount, CoreId, KeyHash};
use hypercache::job::{Awaited, Boxed, IfOverBudget, Job, JobService};
use hypercache::keyspace::scan::{self, Matches};
use hypercache::namespace::Namespace;
use hypercache::redis::cluster::map_reads::{MapRead, MapsGiven};
use hypercache::redis::cluster::scope::CensusScope;
use hypercache::redis::cluster::sentinels::Probe;
use hypercache::redis::messaging::Link;
use hypercache::server::connection::{Next, Service};
use hypercache::server::pipeline::{FollowUp, Format, JobPlace, Lone};
use hypercache::server::{ApiError, Calendar, Context, Pipeline};
use hypercache::service::KeyService;
use hypercache::settings::Settings;
use hypercache::store::Name;
use hypercache::telemetry::counters::CoreCounters;

pub const NOW: UnixMs = UnixMs(1_800_000_000_000);

/// How many steps a job may take.
const STEPS_MAX: usize = 10_000;

/// What a core checks of its client. `()` checks nothing.
pub trait Checks {
    /// Whether jobs take their places in the schedule, as on a node with peers.
    fn schedules_jobs(&self) -> bool;

    /// See [`KeyService::admit`].
    fn admit<J>(&self, _: Option<&[u8]>, _: Option<Scope>) -> Result<Option<Next<J>>, ApiError> {
        Ok(None)
    }

    fn verify(&self, _credentials: Vec<u8>) {}

    /// Called before a request reaches the store.
    fn serve(&self) {}

    fn prefetch<'k>(
        keys: impl Iterator<Item = &'k [u8]>,
        cluster: &Coordinator,
        to: &mut Schedule,
    ) {
        expect_keys(keys, cluster, to);
    }
}

impl Checks for () {
    fn schedules_jobs(&self) -> bool {
        false
    }
}

/// A job that has yet to start, with its own pipeline and its place.
type Scheduled<F> = (Job<F>, Box<Pipeline<F>>, Rc<JobPlace>);

/// See the module's comment.
pub struct FakeCore<F, C> {
    cluster: RefCell<Coordinator>,
    settings: Rc<Settings>,
    view: Arc<View>,
    calendar: Calendar,
    counters: [Arc<CoreCounters>; 1],
    checks: C,
    jobs: RefCell<Vec<Scheduled<F>>>,
    /// The batch of a lone request.
    returned: RefCell<Option<Box<Batch>>>,
}

impl<F, C> FakeCore<F, C> {
    /// `wall` is the wall clock at [`NOW`].
    pub fn new(
        cluster: Coordinator,
        view: Arc<View>,
        settings: Rc<Settings>,
        wall: UnixMs,
        checks: C,
    ) -> Self {
        Self {
            cluster: RefCell::new(cluster),
            settings,
            view,
            calendar: Calendar::new(wall, NOW),
            counters: Default::default(),
            checks,
            jobs: RefCell::default(),
            returned: RefCell::default(),
        }
    }

    fn context(&self) -> Context<'_> {
        Context {
            settings: &self.settings,
            view: &self.view,
            now: NOW,
            calendar: &self.calendar,
            draining: false,
            caller: None,
        }
    }

    fn run_batch(&self, batch: Box<Batch>) -> Box<Batch> {
        let core = CoreId::new(0);
        let reply_to = ReplyTo {
            core,
            reply: 0,
            served_by: core,
        };
        let finished = self.cluster.borrow_mut().run(batch, reply_to, NOW);
        finished.unwrap_or_else(|| unreachable!("nobody else is asked"))
    }

    fn run_all(&self, fanout: &mut Fanout) {
        for slot in 0..fanout.batch_count() {
            if let Some(batch) = fanout.take(slot) {
                fanout.put_back(self.run_batch(batch));
            }
        }
    }
}

impl<F: Format + 'static, C: Checks> Service for FakeCore<F, C> {
    type State = ();
    type Format = F;
    type Job = Job<F>;

    fn pipeline(&self) -> Pipeline<F> {
        Pipeline::new(Fanout::new(CoreCount::ONE))
    }

    async fn authenticate(&self, (): &(), credentials: Vec<u8>) {
        self.checks.verify(credentials);
    }

    fn schedule(
        &self,
        (): &(),
        mut job: Job<F>,
        _: bool,
        pipeline: &mut Pipeline<F>,
    ) -> Option<Job<F>> {
        let Some(footprint) = job.footprint.take_if(|_| self.checks.schedules_jobs()) else {
            return Some(job);
        };
        let mut own = Box::new(self.pipeline());
        let place = pipeline.add_job(&footprint, job.order, job.weight, &mut own);
        self.jobs.borrow_mut().push((job, own, place));
        None
    }

    async fn start_lone(&self, (): &(), batch: Box<Batch>) {
        self.returned.replace(Some(self.run_batch(batch)));
    }

    fn complete_lone(&self, (): &(), lone: Lone<F>, pipeline: &mut Pipeline<F>) {
        let Some(batch) = self.returned.take() else {
            panic!("a lone request has not started")
        };
        pipeline.complete_lone(lone, batch, CoreId::new(0), &self.context());
    }

    /// Runs all that is scheduled. The latest job goes first, so that it overtakes whatever it may.
    async fn advance(&self, (): &(), pipeline: &mut Pipeline<F>) {
        let run = async |(job, mut own, place): Scheduled<F>| {
            let budget = Rc::new(CoreBudget::new(Budget::unlimited()));
            let mut runner = Runner {
                core: self,
                steps: 0,
            };
            place.wait_for_start().await;
            job.run(&mut runner, &budget, &mut own, Some(&place)).await;
            place.finish(own.responses, ConnectionBudget::new(budget));
            place.entry
        };
        let mut jobs = Vec::from_iter(
            self.jobs
                .take()
                .into_iter()
                .rev()
                .map(|job| Box::pin(run(job))),
        );
        for _ in 0..STEPS_MAX {
            while let Some(batch) = pipeline.next_batch() {
                pipeline.schedule().put_back(self.run_batch(batch));
            }
            for FollowUp { job, place, .. } in pipeline.follow_ups.drain(..) {
                let Ok(job) = job.downcast() else {
                    panic!("a job of another format")
                };
                jobs.push(Box::pin(run((*job, Box::new(self.pipeline()), place))));
            }
            if jobs.is_empty() {
                return;
            }
            jobs.retain_mut(|job| {
                let ended = job
                    .as_mut()
                    .poll(&mut task::Context::from_waker(Waker::noop()));
                ended
                    .map(|entry| pipeline.schedule().end_job(entry))
                    .is_pending()
            });
        }
        panic!("jobs wait for each other");
    }

    async fn complete(&self, (): &(), pipeline: &mut Pipeline<F>) {
        if !pipeline.is_completing() {
            pipeline.begin_completing();
        }
        pipeline.complete(CoreId::new(0), &self.context(), None);
    }

    async fn run(&self, (): &(), job: Job<F>, pipeline: &mut Pipeline<F>) {
        let (core, budget) = (self, Rc::new(CoreBudget::new(Budget::unlimited())));
        let mut runner = Runner { core, steps: 0 };
        job.run(&mut runner, &budget, pipeline, None).await;
    }
}

impl<F: Format + 'static, C: Checks> KeyService for FakeCore<F, C> {
    fn admit(
        &self,
        (): &(),
        shown: Option<&[u8]>,
        scope: Option<Scope>,
        _: impl FnOnce(&Identity, Scope) -> bool,
    ) -> Result<Option<Next<Job<F>>>, ApiError> {
        self.checks.admit(shown, scope)
    }

    #[inline]
    fn with_cluster<R>(
        &self,
        (): &(),
        pipeline: &mut Pipeline<F>,
        handle: impl FnOnce(&mut Coordinator, &mut Pipeline<F>, &Context<'_>) -> R,
    ) -> R {
        self.checks.serve();
        self.counters[0].requests.add(1);
        let context = self.context();
        handle(&mut self.cluster.borrow_mut(), pipeline, &context)
    }

    fn uptime(&self) -> Duration {
        Duration::ZERO
    }

    fn counters(&self) -> &[Arc<CoreCounters>] {
        &self.counters
    }

    fn prefetch_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, pipeline: &mut Pipeline<F>) {
        C::prefetch(keys, &self.cluster.borrow(), pipeline.schedule());
    }
}

/// The core, while it runs one job.
struct Runner<'a, F, C> {
    core: &'a FakeCore<F, C>,
    steps: usize,
}

impl<F, C> Runner<'_, F, C> {
    fn step<T: 'static>(&mut self, result: T) -> Boxed<'static, T> {
        self.steps += 1;
        assert!(self.steps < STEPS_MAX, "a job without end");
        Box::pin(ready(result))
    }
}

impl<F, C> JobService for Runner<'_, F, C> {
    fn context(&mut self) -> Context<'_> {
        self.core.context()
    }

    fn run(&mut self, fanout: &mut Fanout, _: IfOverBudget) -> Boxed<'_, Via> {
        self.core.run_all(fanout);
        self.step(Via::Local)
    }

    /// A lone core is the source of all waypoints.
    fn await_waypoints(&mut self, met: Vec<Met>, _: bool) -> Boxed<'_, ()> {
        Box::pin(async move {
            for waypoint in met.iter().filter_map(|it| it.waypoint.as_ref()) {
                waypoint.passed().await;
            }
        })
    }

    fn list(&mut self, what: &scan::Request, _: Awaited) -> Boxed<'_, (Matches, Vec<String>)> {
        let mut matches = Matches::new(what, scan::SCAN_BYTES_MAX);
        let (mut next, cluster) = (Some(what.scan()), self.core.cluster.borrow());
        while let Some(mut scan) = next {
            while scan.step(cluster.local().shard(), CoreId::new(0), CoreCount::ONE, NOW) {}
            next = matches.merge(scan, cluster.local().shard());
        }
        self.step((matches, Vec::new()))
    }

    /// The threads of a node do that.
    fn clear(&mut self, _: Option<Namespace>) -> Boxed<'_, Result<Version, NotCleared>> {
        self.step(Err(NotCleared::Busy))
    }

    fn invalidate(
        &mut self,
        _: Namespace,
        _: Vec<Name>,
    ) -> Boxed<'_, Result<(Version, bool), NotCleared>> {
        self.step(Err(NotCleared::Busy))
    }

    fn publish(&mut self, messages: Arc<Messages>, _: Option<Ticket>) -> Boxed<'_, Counts> {
        self.step(Counts::zeros(messages.len()))
    }

    fn census(&mut self, _: Arc<Question>, _: CensusScope) -> Boxed<'_, Census> {
        self.step(Census::default())
    }

    fn listen(&mut self, choice: Choice) -> Boxed<'_, Choice> {
        self.step(choice)
    }

    fn open_link(&mut self, link: &Rc<Link>) -> Boxed<'_, ()> {
        link.end();
        self.step(())
    }

    fn probe(&mut self, _: NodeIx) -> Boxed<'_, Probe> {
        self.step(Probe::Silent)
    }

    fn maps_given(&mut self, _: MapRead) -> Boxed<'_, MapsGiven> {
        self.step(MapsGiven::None)
    }

    fn track(&mut self) -> Boxed<'_, ()> {
        self.step(())
    }

    fn poll_changes(&mut self) -> Boxed<'_, ()> {
        self.step(())
    }

    fn connections(&mut self, _: &Query) -> Boxed<'_, Vec<Selected>> {
        self.step(Vec::new())
    }

    fn wait_for_value(&mut self, _: KeyHash, _: UnixMs, _: bool) -> Boxed<'_, bool> {
        self.step(false)
    }

    fn wake_waiting(&mut self, _: KeyHash) {}
}
