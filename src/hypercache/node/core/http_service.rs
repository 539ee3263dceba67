//! Serves clients over HTTP: the steps of a request that need this core.
//!
//! ```text
//!  route ─► admit ─► handle ─┬─► response
//!                            ├─► waits for another core ─► complete
//!                            └─► job (a batch, a listing) ─► run
//! ```

use std::sync::Arc;
use std::time::Instant;

use serde_json::json;

use super::listing::Awaited;
use super::other_cores::ConnectionState;
use super::{Core, spans};
use crate::auth::Scope;
use crate::clients::counted;
use crate::clients::http::{
    self, HttpFormat, Job, Request, Route, batch, leases, list, prefetch, router,
};
use crate::clock::UnixMs;
use crate::commands::{Fanout, Outcome, Via};
use crate::hash::RoughCores;
use crate::http::{Head, Method, Status};
use crate::namespace::Namespace;
use crate::server::connection::Service;
use crate::server::http::{AccessDecision, Form, HttpService};
use crate::server::pipeline::Format;
use crate::server::{ApiError, Pipeline, ResponseWriter};
use crate::store::{Name, SHARED_VALUE_BYTES};
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::latency::Operation;
use crate::telemetry::work::Work;

/// What the meter records of a job: what it was, how far it went, and when it started.
pub(super) type Done = (Operation, Via, Instant);

impl Service for Core {
    type State = ConnectionState;
    type Format = HttpFormat;
    type Job = (Job, Form);

    fn pipeline(&self) -> Pipeline<HttpFormat> {
        Pipeline::new(Fanout::within(self.cores, Arc::clone(&self.copy_budget)))
    }

    async fn prefetch(&self, received: &[u8]) {
        self.prefetch_with_others::<HttpFormat>(received).await;
    }

    async fn authenticate(&self, state: &ConnectionState, credentials: Vec<u8>) {
        self.access.verify(&state.session, &credentials).await;
    }

    async fn complete(&self, state: &ConnectionState, pipeline: &mut Pipeline<HttpFormat>) {
        self.complete_pipeline(state, pipeline).await;
    }

    #[inline]
    fn handled(&self, state: &ConnectionState, pipeline: &mut Pipeline<HttpFormat>) {
        self.sample_client(state);
        self.meter.answered_alone(pipeline);
    }

    fn weight(&self, (job, _): &Self::Job) -> usize {
        let places = match job {
            Job::Batch(_) | Job::Transfer(_) | Job::Lease(_) | Job::Invalidate(_) => 1,
            Job::List(_) | Job::Scan(_) => self.cores.get() + self.view().nodes().count() - 1,
        };
        let weight = job.weight(self.node.settings.batch_limit);
        weight.saturating_mul(places)
    }

    async fn run(
        &self,
        state: &ConnectionState,
        (job, form): Self::Job,
        pipeline: &mut Pipeline<HttpFormat>,
    ) {
        pipeline.measured.subject = None;
        let recording = pipeline.measured.recording.as_ref();
        pipeline.fanout.context = recording.map(|recorded| recorded.begun.context);
        let done = match job {
            Job::List(request) => Some(self.list(state, &request, form, pipeline).await),
            Job::Scan(request) => Some(self.scan_page(state, &request, form, pipeline).await),
            Job::Transfer(request) => self.transfer(state, *request, form, pipeline).await,
            Job::Batch(request) => self.batch(state, *request, form, pipeline).await,
            Job::Invalidate(named) => Some(self.invalidate(*named, form, pipeline).await),
            Job::Lease(request) => Some(self.lease(state, &request, form, pipeline).await),
        };
        pipeline.fanout.reset();
        pipeline.fanout.context = None;
        if let Some((operation, via, started)) = done {
            self.meter.done(pipeline, operation, via, started);
        }
        self.end_recording(pipeline, done.map_or(Via::Local, |(_, via, _)| via));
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
            return pipeline.fanout.expect(RoughCores::default());
        }
        self.prefetch_keys(prefetch::pipelined_keys(received), &mut pipeline.fanout);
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
    ) -> Option<(Job, Form)> {
        let form = request.form;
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
        job.map(|job| (job, form))
    }

    pub(super) fn respond_error(
        &self,
        error: &ApiError,
        form: Form,
        pipeline: &mut Pipeline<HttpFormat>,
    ) {
        self.with_context(self.now(), |context| {
            ResponseWriter::new(&mut pipeline.responses, context, form).error(error);
        });
    }

    /// Responds to a batch request; `None` if it is refused.
    async fn batch(
        &self,
        state: &ConnectionState,
        mut request: batch::Request,
        form: Form,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Option<Done> {
        let (started, now) = self.meter.now();
        let piece = self.meter.begin_lightly(Work::Jobs);
        let items_max = self.node.settings.batch_limit;
        let asked = request.ask(&mut pipeline.fanout, items_max, now);
        self.meter.end(piece);
        let entries = match asked {
            Ok(entries) => entries,
            Err(error) => {
                self.respond_error(&error, form, pipeline);
                return None;
            }
        };
        self.run_job(state, &mut pipeline.fanout).await;
        pipeline.responses.room = self.clients.budget.response_room();
        let piece = self.meter.begin_lightly(Work::Jobs);
        self.with_context(now, |context| {
            let mut writer = ResponseWriter::new(&mut pipeline.responses, context, form);
            request.respond(&entries, &pipeline.fanout, &mut writer);
        });
        self.meter.end(piece);
        let via = pipeline.fanout.furthest(self.id);
        Some((request.kind.operation(), via, started))
    }

    async fn invalidate(
        &self,
        (namespace, names): (Namespace, Vec<Name>),
        form: Form,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Done {
        let (started, now) = self.meter.now();
        let forgotten = self.forget(namespace, Some(names)).await;
        self.with_context(now, |context| {
            let mut writer = ResponseWriter::new(&mut pipeline.responses, context, form);
            match forgotten {
                Ok(cleared) => {
                    let (version, everywhere) = (cleared.version.get(), cleared.everywhere);
                    let body =
                        json!({"invalidated": true, "version": version, "everywhere": everywhere});
                    writer.json(Status::Ok, &body);
                }
                Err(not_cleared) => writer.error(&not_cleared.into()),
            }
        });
        let via = match self.view().solo() {
            true => Via::Local,
            false => Via::Forwarded,
        };
        (Operation::BatchDelete, via, started)
    }

    /// Answers a read once there is a value, or this client is to compute it, or its time to wait
    /// is over.
    async fn lease(
        &self,
        state: &ConnectionState,
        request: &leases::Request,
        form: Form,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Done {
        let (mut started, now) = self.meter.now();
        let until = UnixMs(now.0.saturating_add(request.asked.wait_ms));
        let command = request.command();
        let (hash, core) = (command.hash, command.hash.partition().core(self.cores));
        let mut waited = false;
        let asked = loop {
            pipeline.fanout.reset();
            let asked = pipeline.fanout.add(core, request.command());
            self.run_all(state, &mut pipeline.fanout).await;
            let waits = match pipeline.fanout.outcome(asked) {
                Some((_, Outcome::Found(_))) if waited => {
                    // Other requests that wait for the value need not ask one by one.
                    self.cluster.borrow_mut().leases_mut().wake_all(hash);
                    self.after_cluster();
                    false
                }
                Some((_, Outcome::Due { lease, found })) => lease.is_none() && found.is_none(),
                _ => false,
            };
            if !waits || self.now() >= until || self.deadlines.stopping() {
                break asked;
            }
            self.wait_for_value(state, hash, until, waited).await;
            waited = true;
            // The time that another client took to compute the value does not count.
            started = Instant::now();
        };
        pipeline.responses.room = self.clients.budget.response_room();
        let format = HttpFormat {
            body: request.body,
            form,
            is_conditional: false,
        };
        if let Some((key, outcome)) = pipeline.fanout.outcome(asked) {
            let responses = &mut pipeline.responses;
            self.with_context(self.now(), |context| {
                format.write(key, outcome, responses, context);
            });
        }
        let via = pipeline.fanout.furthest(self.id);
        (Operation::Get, via, started)
    }

    async fn list(
        &self,
        state: &ConnectionState,
        request: &list::Request,
        form: Form,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Done {
        let (started, now) = self.meter.now();
        let (scans, silent) = self
            .list_everywhere(state, &request.scan, Awaited::All)
            .await;
        let piece = self.meter.begin(Work::Jobs);
        self.with_context(now, |context| {
            let mut writer = ResponseWriter::new(&mut pipeline.responses, context, form);
            request.respond(scans, silent, &mut writer);
        });
        self.meter.end(piece);
        (Operation::List, self.listing_via(), started)
    }
}
