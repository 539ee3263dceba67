//! Serves clients over HTTP: the steps of a request that need this core.
//!
//! ```text
//!  route ─► admit ─► handle ─┬─► response
//!                            ├─► waits for another core ─► complete
//!                            └─► job (a batch, a listing) ─► run
//! ```

use std::rc::Rc;
use std::sync::Arc;
use std::task::{self, Poll};

use super::other_cores::ConnectionState;
use super::{Core, jobs, spans};
use crate::auth::Scope;
use crate::clients::counted;
use crate::clients::http::{self, HttpFormat, Job, Request, Route, prefetch, router};
use crate::commands::{Fanout, Via};
use crate::hash::RoughCores;
use crate::http::{Head, Method};
use crate::server::connection::{Service, Shared};
use crate::server::http::{AccessDecision, Form, HttpService};
use crate::server::{ApiError, Pipeline, ResponseWriter};
use crate::store::SHARED_VALUE_BYTES;
use crate::telemetry::commands::CommandIndex;

impl Service for Core {
    type State = ConnectionState;
    type Format = HttpFormat;
    type Job = Job;

    fn pipeline(&self) -> Pipeline<HttpFormat> {
        Pipeline::new(Fanout::within(self.cores, Arc::clone(&self.copy_budget)))
    }

    async fn prefetch(&self, received: &[u8]) {
        self.prefetch_with_others::<HttpFormat>(received).await;
    }

    async fn authenticate(&self, state: &ConnectionState, credentials: Vec<u8>) {
        self.access.verify(&state.session, &credentials).await;
    }

    #[inline]
    fn overlaps(&self) -> bool {
        self.has_peers()
    }

    fn schedule(
        &self,
        state: &ConnectionState,
        job: Job,
        pipeline: &mut Pipeline<HttpFormat>,
        shared: &Rc<Shared<HttpFormat>>,
    ) -> Option<Job> {
        jobs::schedule(job, self, state, pipeline, shared)
    }

    async fn advance(&self, state: &ConnectionState, pipeline: &mut Pipeline<HttpFormat>) {
        self.advance_pipeline(state, pipeline).await;
    }

    fn poll_returned(&self, state: &ConnectionState, context: &task::Context<'_>) -> Poll<()> {
        state.answers.poll_any(context)
    }

    async fn complete(&self, state: &ConnectionState, pipeline: &mut Pipeline<HttpFormat>) {
        self.complete_pipeline(state, pipeline).await;
    }

    #[inline]
    fn handled(&self, state: &ConnectionState, pipeline: &mut Pipeline<HttpFormat>) {
        self.note_key_events();
        self.sample_client(state);
        self.meter.answered_alone(state, pipeline);
    }

    #[inline]
    fn answered(&self, state: &ConnectionState, pipeline: &Pipeline<HttpFormat>) {
        self.sampler.costs.charge(state, pipeline);
    }

    fn weight(&self, job: &Job) -> usize {
        job.weight
    }

    fn run(
        &self,
        state: &ConnectionState,
        job: Job,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> impl Future<Output = ()> {
        jobs::run(job, state, pipeline, None)
    }
}

impl HttpService for Core {
    type Route<'r> = Route<'r>;

    #[inline]
    fn route<'r>(&self, method: Method, path: &'r [u8]) -> Route<'r> {
        router::route(method, path)
    }

    #[inline]
    fn admit(&self, state: &ConnectionState, head: &Head<'_>, route: Route<'_>) -> AccessDecision {
        self.note_activity();
        if state.is_over_limit && !http::is_liveness(route) {
            return AccessDecision::DeniedAndClose(ApiError::too_many_connections());
        }
        let checks_keys =
            matches!(route, Route::Found(endpoint, _) if endpoint.operation.checks_keys());
        let admit = |scope| {
            let access = &self.access;
            let shown = head.authorization;
            // For which keys is seen when these are decoded.
            access.admit_to_keys(&state.session, shown, scope, |_, _| checks_keys)
        };
        if http::takes_lease(head, route) {
            match admit(Some(Scope::Write)) {
                AccessDecision::Granted => {}
                refused => return refused,
            }
        }
        admit(route.scope())
    }

    fn closes_connections(&self) -> bool {
        self.is_draining()
    }

    #[inline]
    fn handle(
        &self,
        state: &ConnectionState,
        request: Request<'_>,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Option<Self::Job> {
        let events = &mut pipeline.responses.events;
        match counted::of_route(request.route) {
            CommandIndex::OTHER_HTTP => events.refuse(CommandIndex::OTHER_HTTP),
            command => self.counters.protocols.begin(command, events),
        }
        match self.tracer.begin_request(request.head.traceparent) {
            None => self.respond(state, request, pipeline),
            Some(begun) => self.respond_recorded(begun, state, request, pipeline),
        }
    }

    fn deny(&self, request: &Request<'_>, error: &ApiError, pipeline: &mut Pipeline<HttpFormat>) {
        self.counters.requests.add(1);
        let command = counted::of_route(request.route);
        pipeline.responses.events.refuse(command);
        self.respond_error(error, request.form, pipeline);
        // Without its `traceparent`: callers that are refused do not decide what is traced.
        if let Some(begun) = self.tracer.begin_request(None) {
            pipeline.measured.recording = Some(spans::recorded(self, begun, request));
            self.end_recording(pipeline, Via::Local);
        }
    }

    fn refuse(&self, error: &ApiError, form: Form, pipeline: &mut Pipeline<HttpFormat>) {
        self.note_activity();
        // `deny` has counted refused callers.
        let is_malformed = !error.is_about_the_caller();
        self.counters.requests_refused.add(u64::from(is_malformed));
        pipeline.responses.events.refuse(CommandIndex::OTHER_HTTP);
        self.respond_error(error, form, pipeline);
        self.end_recording(pipeline, Via::Local);
    }

    fn prefetch_pipelined(&self, received: &[u8], pipeline: &mut Pipeline<HttpFormat>) {
        if received.is_empty() {
            return pipeline.schedule.expect(RoughCores::default());
        }
        self.prefetch_keys(prefetch::pipelined_keys(received), &mut pipeline.schedule);
    }
}

impl Core {
    /// Responds to a request, or returns the job that it takes.
    #[inline]
    pub(super) fn respond(
        &self,
        state: &ConnectionState,
        request: Request<'_>,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Option<Job> {
        if self.node.readiness.bootstrapping()
            && let Some(error) = http::proxy::refusal_while_starting(&request)
        {
            self.respond_error(&error, request.form, pipeline);
            return None;
        }
        let is_large = request.body.len() >= SHARED_VALUE_BYTES;
        let writes = request.head.method != Method::Get;
        let job = self.with_cluster(state, pipeline, |cluster, pipeline, context| {
            http::handle(request, cluster, pipeline, context)
        });
        if is_large {
            self.count_lent();
        }
        if writes && self.cluster.borrow().leases().has_woken() {
            self.after_cluster();
        }
        job
    }

    fn respond_error(&self, error: &ApiError, form: Form, pipeline: &mut Pipeline<HttpFormat>) {
        self.with_context(self.now(), |context| {
            ResponseWriter::new(&mut pipeline.responses, context, form).error(error);
        });
    }
}
