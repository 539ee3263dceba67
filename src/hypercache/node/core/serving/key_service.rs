//! Serves the connection of a client: the core's side of [`service`](crate::service).

use std::rc::Rc;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use super::{Serving, jobs};
use crate::ClientProtocol;
use crate::auth::{Identity, Scope};
use crate::cluster::Coordinator;
use crate::commands::{Batch, Via};
use crate::connected::{Closing, Profile};
use crate::job::Job;
use crate::node::access::Session;
use crate::node::core::connection::{ConnectionState, Source};
use crate::node::core::env::Env;
use crate::node::core::observation::spans;
use crate::redis::messaging::Endpoint;
use crate::requests::{KeyProtocol, Requests};
use crate::runtime::{self, Aborter, Transport, Watch};
use crate::server::connection::{self, Next, Service, Shared};
use crate::server::http::AccessDecision;
use crate::server::pipeline::{Format, Lone, LongBody};
use crate::server::{ApiError, Context, Pipeline};
use crate::service::{KeyService, Usage};
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::trace;

/// Serves connections of one protocol, with the format `F`.
pub(super) struct Clients<F> {
    pub(super) env: Rc<Env>,
    pub(super) serving: Rc<Serving>,
    is_http: bool,
    socket: Aborter,
    pub(super) profile: Rc<Profile>,
    pub(super) shared: Rc<Shared<F>>,
}

impl<F: Format> Clients<F> {
    pub(super) fn new(
        serving: Rc<Serving>,
        protocol: ClientProtocol,
        shared: &Rc<Shared<F>>,
        watch: &Watch,
    ) -> Rc<Self> {
        Rc::new(Self {
            is_http: protocol == ClientProtocol::Http,
            socket: watch.socket(),
            profile: serving.register.profile(watch),
            env: Rc::clone(&serving.env),
            serving,
            shared: Rc::clone(shared),
        })
    }

    /// Counts a client's request, and calls `handle` with what it needs.
    #[inline]
    pub(super) fn handle_counted<R>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        handle: impl FnOnce(&mut Coordinator, &mut Pipeline<F>, &Context<'_>) -> R,
    ) -> R {
        self.env.counters.requests.add(1);
        let now = pipeline.began.get_or_insert_with(|| self.env.meter.now()).1;
        let caller = state.session.caller().identity();
        let caller = caller.as_deref().map(|caller| &**caller);
        self.env.with_context(now, |context| {
            let context = Context { caller, ..*context };
            handle(&mut self.env.cluster.borrow_mut(), pipeline, &context)
        })
    }
}

impl<F: Format + 'static> Service for Clients<F> {
    type State = ConnectionState;
    type Format = F;
    type Job = Job<F>;

    fn pipeline(&self) -> Pipeline<F> {
        Pipeline::new(self.env.fanout())
    }

    /// Redis and memcached clients expect a connection to stay open. One that still has to log in
    /// must not keep its place for ever.
    #[inline]
    fn may_idle(&self, state: &ConnectionState) -> bool {
        !self.is_http
            && !self.env.node.settings.closes_all_idle
            && self.env.access.knows(&state.session)
    }

    #[inline]
    fn prefetch(&self, received: &[u8]) -> impl Future<Output = ()> {
        self.serving.prefetch_with_others::<F>(received)
    }

    async fn authenticate(&self, state: &ConnectionState, credentials: Vec<u8>) {
        let access = &self.env.access;
        access.verify(&state.session, &credentials).await;
    }

    fn schedule(
        &self,
        state: &ConnectionState,
        job: Job<F>,
        is_last: bool,
        pipeline: &mut Pipeline<F>,
    ) -> Option<Job<F>> {
        jobs::schedule(job, is_last, self, state, pipeline)
    }

    #[inline]
    fn start_lone(&self, state: &ConnectionState, batch: Box<Batch>) -> impl Future<Output = ()> {
        self.serving.start_lone(state, batch)
    }

    #[inline]
    fn complete_lone(&self, state: &ConnectionState, lone: Lone<F>, pipeline: &mut Pipeline<F>) {
        self.serving.complete_lone(state, lone, pipeline);
        state.claim_refusals();
    }

    async fn advance(&self, state: &ConnectionState, pipeline: &mut Pipeline<F>) {
        pipeline.is_solo = self.env.view.borrow().solo();
        self.serving.advance_pipeline(state, pipeline).await;
        while let Some(follow_up) = pipeline.follow_ups.pop() {
            let waypoint = pipeline.schedule().waypoint_before(follow_up.place.entry);
            jobs::follow_up(follow_up, waypoint, self, state);
        }
    }

    #[inline]
    fn poll_returned(&self, state: &ConnectionState, context: &task::Context<'_>) -> Poll<()> {
        state.answers.poll_any(context)
    }

    async fn complete(&self, state: &ConnectionState, pipeline: &mut Pipeline<F>) {
        self.serving.complete_pipeline(state, pipeline).await;
        state.claim_refusals();
    }

    #[inline]
    fn handled(&self, state: &ConnectionState, pipeline: &mut Pipeline<F>) {
        state.claim_refusals();
        self.env.follow_shard_size();
        self.env.note_key_events();
        self.env
            .sampler
            .sample_client(self.env.counters.requests.get(), state);
        self.env.meter.answered_alone(state, pipeline);
    }

    #[inline]
    fn answered(&self, state: &ConnectionState, pipeline: &Pipeline<F>) {
        self.env.sampler.costs.charge(state, pipeline);
    }

    fn sent_pieces(&self, state: &ConnectionState, body: &LongBody) {
        self.env.meter.sent_pieces(state, body);
        self.env.sampler.costs.charge_pieces(state, body);
    }

    fn weight(&self, job: &Job<F>) -> usize {
        job.weight
    }

    fn run(
        &self,
        state: &ConnectionState,
        job: Job<F>,
        pipeline: &mut Pipeline<F>,
    ) -> impl Future<Output = ()> {
        jobs::run(&self.serving, job, state, pipeline, None)
    }
}

impl<F: Format + 'static> KeyService for Clients<F> {
    #[inline]
    fn admit(
        &self,
        state: &ConnectionState,
        shown: Option<&[u8]>,
        scope: Option<Scope>,
        is_within: impl FnOnce(&Identity, Scope) -> bool,
    ) -> Result<Option<Next<Job<F>>>, ApiError> {
        self.env.note_activity();
        let access = &self.env.access;
        match access.admit_to_keys(&state.session, shown, scope, is_within) {
            AccessDecision::Granted | AccessDecision::Open => Ok(None),
            AccessDecision::Denied(error) => Err(error),
            AccessDecision::DeniedAndClose(error) => Ok(Some(Next::Refuse(error))),
            AccessDecision::Unverified => {
                Ok(Some(Next::Authenticate(shown.unwrap_or_default().to_vec())))
            }
        }
    }

    fn refuse_lapsed_login(&self, state: &ConnectionState) -> bool {
        self.env.access.refuse_lapsed_login(&state.session)
    }

    #[inline]
    fn with_cluster<R>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        handle: impl FnOnce(&mut Coordinator, &mut Pipeline<F>, &Context<'_>) -> R,
    ) -> R {
        let handled = self.handle_counted(state, pipeline, handle);
        self.env.count_lent();
        handled
    }

    #[inline]
    fn samples_keys(&self) -> Option<u64> {
        self.env.sampler.samples_keys()
    }

    fn count_key(&self, state: &ConnectionState, key: &[u8], uses: u64) {
        self.env.sampler.count_key(state, key, uses);
    }

    #[inline]
    fn begin_span(&self, pipeline: &mut Pipeline<F>, describe: impl FnOnce() -> trace::Request) {
        if let Some(begun) = self.env.spans.tracer.begin_root() {
            spans::record_command(begun, describe(), pipeline);
        }
    }

    fn end_span(&self, pipeline: &mut Pipeline<F>) {
        self.env.spans.end_recording(pipeline, Via::Local);
    }

    #[inline]
    fn closes_after_reply(&self, must_stay_open: bool) -> bool {
        self.profile.must_stay_open.set(must_stay_open);
        let closes =
            self.profile.closing.get().is_due(must_stay_open) && self.socket.prepare_to_close();
        if closes && !self.profile.reads_replies() {
            // Lingering would discard its writes unnoticed.
            self.socket.shutdown_read();
        }
        closes
    }

    #[inline]
    fn is_dismissed(&self) -> bool {
        self.profile.closing.get() == Closing::Now
    }

    fn has_older_peer(&self) -> bool {
        self.env.view.borrow().has_older_member()
    }

    fn uptime(&self) -> Duration {
        self.env.started.elapsed()
    }

    fn counters(&self) -> &[Arc<CoreCounters>] {
        &self.env.node.counters
    }

    #[inline]
    fn core_index(&self) -> usize {
        self.env.id.index()
    }

    fn endpoint(&self, state: &ConnectionState) -> Endpoint {
        Endpoint {
            invalidator: self.serving.messaging.invalidator(),
            is_anonymous: !self.env.access.knows(&state.session),
            broker: self.serving.messaging.broker(),
            socket: self.socket.clone(),
        }
    }

    fn take_write_failure(&self, state: &ConnectionState) -> bool {
        state.answers.has_failed_write.take()
    }

    fn usage(&self) -> Usage {
        let process = runtime::cpu_and_memory_usage();
        Usage {
            memory_limit_bytes: self.env.node.memory.items.get(),
            resident_bytes: process.resident_bytes,
            user_cpu: Duration::from_millis(process.cpu_ms.saturating_sub(process.system_ms)),
            system_cpu: Duration::from_millis(process.system_ms),
        }
    }

    fn prefetch_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, pipeline: &mut Pipeline<F>) {
        self.serving.prefetch_keys(keys, pipeline.schedule());
    }
}

impl Serving {
    /// Serves one connection.
    pub(super) fn serve_keys<F: Format + 'static, P: KeyProtocol<Clients<F>>>(
        self: Rc<Self>,
        protocol: P,
        shared: Rc<Shared<F>>,
        session: Rc<Session>,
        stream: impl Transport,
        watch: Watch,
    ) -> impl Future<Output = ()> {
        let mut state = self.env.connections.open(session);
        let profile = self.register.profile(&watch);
        profile.must_stay_open.set(protocol.must_stay_open());
        state.source = Some(Source::new(P::PROTOCOL, watch.socket(), profile));
        watch.read_ahead_within(&shared.budget);
        let protocol = Requests::new(&shared.limits, protocol);
        let service = Clients::new(self, P::PROTOCOL, &shared, &watch);
        connection::serve(service, state, protocol, shared, stream, watch)
    }
}
