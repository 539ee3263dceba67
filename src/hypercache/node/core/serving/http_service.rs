//! Serves clients over HTTP: the steps of a request that need this core.
//!
//! ```text
//!  route ─► admit ─► handle ─┬─► response
//!                            ├─► waits for another core ─► complete
//!                            └─► job (a batch, a listing) ─► run
//! ```

use super::key_service::Clients;
use crate::api::{self, HttpFormat, Job, Request, Route, prefetch, router, user_agent};
use crate::auth::Scope;
use crate::commands::Via;
use crate::connected::Closing;
use crate::counted;
use crate::hash::RoughCores;
use crate::http::{Head, Method};
use crate::node::core::connection::ConnectionState;
use crate::node::core::observation::spans;
use crate::server::http::{AccessDecision, Form, HttpService};
use crate::server::{ApiError, Pipeline, ResponseWriter};
use crate::store::SHARED_VALUE_BYTES;
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::trace::ActiveSpan;

impl HttpService for Clients<HttpFormat> {
    type Route<'r> = Route<'r>;

    #[inline]
    fn route<'r>(&self, method: Method, path: &'r [u8]) -> Route<'r> {
        router::route(method, path)
    }

    #[inline]
    fn admit(&self, state: &ConnectionState, head: &Head<'_>, route: Route<'_>) -> AccessDecision {
        self.env.note_activity();
        if state.is_over_limit && !api::is_liveness(route) {
            return AccessDecision::DeniedAndClose(ApiError::too_many_connections());
        }
        let checks_keys =
            matches!(route, Route::Found(endpoint, _) if endpoint.operation.checks_keys());
        let admit = |scope| {
            let access = &self.env.access;
            let shown = head.authorization;
            // For which keys is seen when these are decoded.
            access.admit_to_keys(&state.session, shown, scope, |_, _| checks_keys)
        };
        if api::takes_lease(head, route) {
            match admit(Some(Scope::Write)) {
                AccessDecision::Granted => {}
                refused => return refused,
            }
        }
        admit(route.scope())
    }

    fn may_have_items(&self, method: Method) -> bool {
        method == Method::Post
    }

    #[inline]
    fn closes_after_response(&self, is_pipelined: bool) -> bool {
        let profile = &self.profile;
        if is_pipelined {
            // The requests behind a close would get no response.
            profile.is_pinned.set(true);
        } else if profile.closing.get() == Closing::WithLoneReply && !profile.is_pinned.get() {
            profile.closing.set(Closing::WithThisReply);
            return true;
        }
        self.env.is_draining()
    }

    #[inline]
    fn handle(
        &self,
        state: &ConnectionState,
        request: Request<'_>,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Option<Self::Job> {
        user_agent::note(&request, &state.user_agent, &self.profile);
        let events = &mut pipeline.responses.events;
        match counted::of_route(request.route) {
            CommandIndex::OTHER_HTTP => events.refuse(CommandIndex::OTHER_HTTP),
            command => self.env.counters.protocols.begin(command, events),
        }
        let tracer = &self.env.spans.tracer;
        match tracer.begin_request(request.head.traceparent) {
            None => self.respond(state, request, pipeline),
            Some(begun) => self.respond_recorded(begun, state, request, pipeline),
        }
    }

    fn deny(&self, request: &Request<'_>, error: &ApiError, pipeline: &mut Pipeline<HttpFormat>) {
        self.env.counters.requests.add(1);
        let command = counted::of_route(request.route);
        pipeline.responses.events.refuse(command);
        self.respond_error(error, request.form, pipeline);
        // Without its `traceparent`: callers that are refused do not decide what is traced.
        if let Some(begun) = self.env.spans.tracer.begin_request(None) {
            pipeline.measured.recording = Some(spans::recorded(&self.env.access, begun, request));
            self.env.spans.end_recording(pipeline, Via::Local);
        }
    }

    fn refuse(&self, error: &ApiError, form: Form, pipeline: &mut Pipeline<HttpFormat>) {
        self.env.note_activity();
        // `deny` has counted refused callers.
        let is_malformed = !error.is_about_the_caller();
        self.env
            .counters
            .requests_refused
            .add(u64::from(is_malformed));
        pipeline.responses.events.refuse(CommandIndex::OTHER_HTTP);
        self.respond_error(error, form, pipeline);
        self.env.spans.end_recording(pipeline, Via::Local);
    }

    fn prefetch_pipelined(&self, received: &[u8], pipeline: &mut Pipeline<HttpFormat>) {
        if received.is_empty() {
            return pipeline.schedule().expect(RoughCores::default());
        }
        self.serving
            .prefetch_keys(prefetch::pipelined_keys(received), pipeline.schedule());
    }
}

impl Clients<HttpFormat> {
    /// Responds to a request, or returns the job that it takes.
    #[inline]
    fn respond(
        &self,
        state: &ConnectionState,
        request: Request<'_>,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Option<Job> {
        if self.env.node.readiness.bootstrapping()
            && let Some(error) = api::proxy::refusal_while_starting(&request)
        {
            self.respond_error(&error, request.form, pipeline);
            return None;
        }
        if let Some(uses) = self.env.sampler.samples_keys()
            && let Some(key) = api::stored_key(&request)
        {
            self.env.sampler.count_key(state, &key, uses);
        }
        let is_large = request.body.len() >= SHARED_VALUE_BYTES;
        let writes = request.head.method != Method::Get;
        let job = self.handle_counted(state, pipeline, |cluster, pipeline, context| {
            api::handle(request, cluster, pipeline, context)
        });
        if is_large {
            self.env.count_lent();
        }
        if writes && self.env.cluster.borrow().leases().has_woken() {
            self.env.after_cluster();
        }
        job
    }

    /// As [`Self::respond`], for a traced request.
    #[cold]
    fn respond_recorded(
        &self,
        begun: ActiveSpan,
        state: &ConnectionState,
        request: Request<'_>,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Option<Job> {
        pipeline.measured.recording = Some(spans::recorded(&self.env.access, begun, &request));
        pipeline.fanout.context = Some(begun.context);
        let job = self.respond(state, request, pipeline);
        pipeline.fanout.context = None;
        if job.is_none() {
            self.env.spans.end_recording(pipeline, Via::Local);
        }
        job
    }

    fn respond_error(&self, error: &ApiError, form: Form, pipeline: &mut Pipeline<HttpFormat>) {
        self.env.with_context(self.env.now(), |context| {
            ResponseWriter::new(&mut pipeline.responses, context, form).error(error);
        });
    }
}
