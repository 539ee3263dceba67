//! The management listener: health, metrics and the state of the cluster, for kubelets
//! and monitoring.
//!
//! Runs on the control thread and uses the same connection loop as the other listeners. It reads
//! counters directly, and waits for the cores only in [`requests`]. At the connection limit, a new
//! connection replaces the longest-idle one, so kubelet probes always get through
//! ([`server::make_room`]).

mod cluster;
mod dashboard;
mod history;
mod inspector;
pub mod key_count;
mod live_settings;
mod prefixes;
pub mod profile;
pub mod rankings;
mod recovery;
mod reports;
mod requests;
pub mod routes;
mod stats;
pub mod status;
mod usage;
pub mod verdict;
pub mod wording;

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::{Value, json};

use crate::auth::Scope;
use crate::budget::{Budget, CoreBudget};
use crate::commands::Fanout;
use crate::hash::{CoreCount, PartitionId};
use crate::http::{Head, Method, Query, Status};
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::node::access::Session;
use crate::node::control::Control;
use crate::node::core::admin::AdminRequest;
use crate::node::figures::{Figures, Topic};
use crate::node::security::ListenerKind;
use crate::node::traffic::Traffic;
use crate::node::usage::CountedKeys;
use crate::node::{LocalNode, limits, symptoms};
use crate::runtime::{
    self, Aborter, Alarm, Listener, Stream, Transport, Watch, oneshot, wall_time,
};
use crate::server::connection::{self, Service, Shared};
use crate::server::http::{AccessDecision, Form, Http, HttpService, Request};
use crate::server::owners::{Members, OwnerIds};
use crate::server::pipeline::NoFormat;
use crate::server::response::{as_text, to_json};
use crate::server::routes as endpoints;
use crate::server::{self, ApiError, Calendar, Context, Pipeline, ResponseWriter, checks};
use crate::telemetry::cluster::{ClusterCounts, SharedCounts};
use crate::telemetry::prometheus::{self, Format};
use crate::telemetry::refusals;
use crate::telemetry::snapshot::{NodeState, Snapshot, Sources};
use crate::telemetry::usage::StoreUsage;
use crate::tls::{self, Handshakes};
use cluster::{DistMetrics, Pace};
use history::{Reading, Timeline};
use profile::{ProfileRequest, Profiler};
use requests::Cores;
use routes::{ENDPOINTS, Operation, Route};
use stats::{Config, Stats};

/// How many management connections may be open.
pub const CONNECTIONS_MAX: usize = 256;

/// What their requests and responses may take together while in flight.
const BUFFER_BYTES_MAX: usize = 32 << 20;

/// Between two heartbeat events.
const EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// For responses that may hold keys or values.
const NOT_STORED: &[(&str, &[u8])] = &[crate::http::NO_STORE];

const VARIES: &[(&str, &[u8])] = &[("Vary", b"Accept"), crate::http::NO_STORE];

/// The head of the event stream, which has no length: it ends with the connection.
const EVENTS_HEAD: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\
    Cache-Control: no-store\r\nX-Accel-Buffering: no\r\nConnection: close\r\n\r\n";

/// What events begin with: how long a client waits before it connects again.
const EVENTS_START: &[u8] = b"retry: 5000\n\n";

struct Admin {
    node: Arc<LocalNode>,
    control: Rc<Control>,
    sources: Arc<Sources>,
    cores: Cores,
    profiler: Profiler,
    reports: reports::Collector,
    started: Instant,
    shared: Rc<Shared<NoFormat>>,
    handshakes: Rc<Handshakes>,
    pace: RefCell<Pace>,
    timeline: RefCell<Timeline>,
}

/// Serves the management listener until the process ends.
pub async fn run(
    node: Arc<LocalNode>,
    control: Rc<Control>,
    sources: Arc<Sources>,
    listener: Listener,
) {
    let buffers = CoreBudget::new(Budget::new(BUFFER_BYTES_MAX));
    let at_start = node.minute_ago().clone();
    let admin = Rc::new(Admin {
        cores: Cores::new(Arc::clone(&node)),
        profiler: Profiler::default(),
        reports: reports::Collector::default(),
        started: Instant::now(),
        shared: Shared::new(limits::management(&node.settings), Rc::new(buffers)),
        handshakes: Handshakes::new(CONNECTIONS_MAX),
        pace: RefCell::default(),
        timeline: RefCell::new(Timeline::new(at_start)),
        node,
        control,
        sources,
    });
    let reporter = Rc::downgrade(&admin);
    admin.control.report_with(move |topic| {
        let admin = reporter.upgrade();
        Box::pin(async move { admin?.report(topic).await })
    });
    runtime::spawn(Rc::clone(&admin).tick());
    let (connections, counters) = (admin.control.connections(), &admin.node.security_counters);
    server::accept(listener, "management", async |stream, from| {
        let room = server::make_room(connections, CONNECTIONS_MAX, &stream).await;
        match room {
            Some(watch) => runtime::spawn(Rc::clone(&admin).serve(stream, from.ip(), watch)),
            None => counters.management_connections_refused.count(),
        }
    })
    .await;
}

impl Admin {
    async fn tick(self: Rc<Self>) {
        let mut history = symptoms::History::default();
        loop {
            self.control.ticked().await;
            self.publish();
            let now = Instant::now();
            history.update(&self.node, &self.control.view(), now);
            self.pace.borrow_mut().note(self.partitions_missing(), now);
            if self.timeline.borrow().is_due(now) {
                let minute_ago = self.timeline.borrow_mut().add(self.reading()).clone();
                *self.node.minute_ago() = minute_ago;
            }
        }
    }

    fn reading(&self) -> Reading {
        let node = &self.node;
        Reading {
            traffic: Traffic::of(node),
            memory_bytes: node.counters.iter().map(|core| core.bytes.get()).sum(),
            replicas: CountedKeys::of(&StoreUsage::of(&node.counters)),
        }
    }

    async fn serve(self: Rc<Self>, stream: Stream, from: IpAddr, watch: Watch) {
        let kind = ListenerKind::Management;
        let security = self.control.access().security();
        match security.tls(kind) {
            None => {
                let session = Session::in_the_clear(kind);
                self.serve_http(session, from, stream, watch).await;
            }
            Some(tls) => match tls::accept(stream, tls, &self.handshakes, &watch).await {
                Ok(stream) => {
                    let session = Session::over_tls(kind, &stream, &security);
                    self.serve_http(session, from, stream, watch).await;
                }
                Err(error) => {
                    tracing::debug!(%error, "a handshake on the management listener failed");
                }
            },
        }
    }

    fn serve_http(
        self: Rc<Self>,
        session: Session,
        from: IpAddr,
        stream: impl Transport,
        watch: Watch,
    ) -> impl Future<Output = ()> {
        let state = ConnectionState {
            view_changes: self.control.watch(),
            last_members: RefCell::default(),
            session,
            from,
            socket: watch.socket(),
            heartbeat: Cell::new(Instant::now()),
        };
        let shared = Rc::clone(&self.shared);
        let protocol = Http::new(&shared.limits);
        connection::serve(self, state, protocol, shared, stream, watch)
    }

    /// Copies what this thread counts to where exporters read it.
    fn publish(&self) {
        let control = &self.control;
        self.sources.publish(NodeState {
            view: control.view(),
            membership: control.counters(),
            invalidation: control.invalidation_counts(),
            draining: self.is_draining(),
            bootstrapping: self.node.readiness.bootstrapping(),
            awaited: control.awaited(),
            critical_zone: control.critical_zone(),
            clock_offset_ms: control.wall_offset_ms().unsigned_abs(),
        });
        let counters = &self.node.security_counters;
        let displaced = control.connections().displaced();
        counters.management_connections_displaced.set(displaced);
        let refused = control.access().refused();
        counters.management_unauthorized.set(refused.unauthorized);
        counters.management_forbidden.set(refused.forbidden);
        counters.management_verifications_refused.set(refused.busy);
        let handshakes = self.handshakes.counts();
        counters.management_handshakes.set(handshakes.completed);
        counters.management_handshakes_failed.set(handshakes.failed);
        let timed_out = handshakes.timed_out;
        counters.management_handshakes_timed_out.set(timed_out);
        counters
            .management_handshakes_refused
            .set(handshakes.refused);
    }

    fn counts(&self) -> Vec<ClusterCounts> {
        Vec::from_iter(self.sources.cluster.iter().map(SharedCounts::read))
    }

    fn partitions_missing(&self) -> u64 {
        cluster::sum(&self.counts(), |core| core.partitions_missing)
    }

    fn heartbeat(&self) -> Value {
        cluster::heartbeat(&self.control.counters(), &self.counts())
    }

    fn rebalance(&self) -> Value {
        let (view, pace) = (self.control.view(), self.pace.borrow());
        let mut rebalance = cluster::rebalance(&view, &self.counts(), &pace, self.is_draining());
        let unreachable = self.control.unreachable_owners();
        rebalance["unreachableOwners"] = unreachable.iter().map(|id| &**id).collect();
        rebalance
    }

    fn core_stats(&self, snapshot: &Snapshot) -> Value {
        stats::cores(
            snapshot,
            wall_time().0,
            self.started.elapsed().as_secs_f64(),
        )
    }

    /// This node's part of `/cluster/status`, `/cluster/stats`, `/cluster/debug` or `/cluster/history`.
    async fn report(&self, topic: Topic) -> Option<Value> {
        let node = &self.node.settings.node_id;
        Some(match topic {
            Topic::Figures => json!(Figures::of(&self.node, self.is_draining())),
            Topic::Stats => {
                let (snapshot, usage) = (self.snapshot(), StoreUsage::of(&self.node.counters));
                json!({
                    "node": node,
                    "unready": self.node.readiness.unready(self.is_draining()),
                    "replication": self.node.settings.replication,
                    "settings": self.node.settings.shared_digests(),
                    "permissive_modes": self.node.settings.security.permissive_modes(),
                    "credential_mismatches": self.node.credential_mismatches.read(),
                    "broken_links": *self.node.broken_links(),
                    "lost_members": *self.node.lost_members(),
                    "crowded_core": usage.crowded_core,
                    "hung_core": crate::telemetry::hung_cores::first(),
                    "cpu_limit_change": *self.node.cpu_limit_change(),
                    "memory_bytes": snapshot.sum(|core| core.bytes.get()),
                    "memory_limit_bytes": snapshot.memory().items.get(),
                    "evicted_for_copies": snapshot.sum(|core| core.evicted_for_copies.get()),
                    "recently_evicted_for_copies": usage.evicted_for_copies,
                    "symptoms": self.node.symptoms.read(),
                    "refusals": refusals::occurred(false),
                    "stats": self.core_stats(&snapshot),
                    "metrics": DistMetrics(&snapshot),
                    "rebalance": self.rebalance(),
                    "usage": self.usage(),
                })
            }
            Topic::History => self.timeline.borrow().report(&self.reading()),
            Topic::Debug => json!({
                "node": node,
                "usage": self.top().await.ok()?,
                "refusals": refusals::occurred(true),
                "slow_requests": stats::slow_requests(&self.node.counters),
            }),
        })
    }

    /// The reports of all members, and the caller's scopes: the page asks only for what it may see.
    async fn all_reports(&self, topic: Topic, session: &Session) -> Result<Value, ApiError> {
        let scopes = session.caller().identity().map(|caller| caller.scopes);
        let scopes = scopes.iter().flat_map(|it| it.iter()).map(Scope::name);
        let mut all = self
            .reports
            .collect(&self.control, &self.node.settings, topic)
            .await;
        all["scopes"] = scopes.collect();
        match topic {
            Topic::Debug => all["rankings"] = rankings::of(&all),
            Topic::History => return Ok(history::of(&all)),
            Topic::Stats | Topic::Figures => {
                all["verdict"] = wording::verdict_json(&status::Status::of(&all)?);
                all["keys"] = key_count::of(&all);
            }
        }
        Ok(all)
    }

    async fn inspect(&self, request: &inspector::Request) -> Result<Value, ApiError> {
        let item = self.cores.inspect(request.stored.clone()).await?;
        Ok(request.describe(item, &self.control.view()))
    }

    fn snapshot(&self) -> Snapshot {
        self.publish();
        self.sources.snapshot()
    }

    fn is_draining(&self) -> bool {
        self.node.draining.load(Ordering::Relaxed)
    }

    /// Responds, with an error if there is one.
    fn respond<T>(
        &self,
        pipeline: &mut Pipeline<NoFormat>,
        form: Form,
        respond: impl FnOnce(&mut ResponseWriter<'_>) -> Result<T, ApiError>,
    ) -> Option<T> {
        let context = Context {
            settings: &self.node.settings,
            view: &self.control.view(),
            now: self.node.clock.now(),
            calendar: &Calendar::new(wall_time(), self.node.clock.now()),
            draining: self.is_draining(),
            caller: None,
        };
        let mut writer = ResponseWriter::new(&mut pipeline.responses, &context, form);
        respond(&mut writer)
            .inspect_err(|error| writer.error(error))
            .ok()
    }

    /// Responds to a request, or returns the job that it takes.
    fn answer(
        &self,
        state: &ConnectionState,
        request: &Request<'_, Route<'_>>,
        writer: &mut ResponseWriter<'_>,
    ) -> Result<Option<Job>, ApiError> {
        let head = request.head;
        let (endpoint, file) = endpoints::endpoint(&ENDPOINTS, request.route)?;
        endpoint.check_query(head)?;
        if head.method == Method::Post {
            checks::write(head)?;
        }
        let view = writer.context.view;
        match endpoint.operation {
            Operation::Clear => {
                return Ok(Some(Job::Clear(requests::cleared_namespace(head.query)?)));
            }
            Operation::Status => return Ok(Some(Job::Status)),
            Operation::ClusterStats => return Ok(Some(Job::Reports(Topic::Stats))),
            Operation::ClusterDebug => return Ok(Some(Job::Reports(Topic::Debug))),
            Operation::ClusterHistory => return Ok(Some(Job::Reports(Topic::History))),
            Operation::Inspect => {
                let (security, settings) = (self.control.access().security(), &self.node.settings);
                let request = inspector::Request::parse(
                    head.query,
                    &state.session,
                    state.from,
                    &security,
                    settings,
                )?;
                return Ok(Some(Job::Inspect(request)));
            }
            Operation::HotKeys => return Ok(Some(Job::HotKeys)),
            Operation::Top => return Ok(Some(Job::Top)),
            Operation::Profile | Operation::Flamegraph => {
                let request =
                    ProfileRequest::parse(head.query, endpoint.operation == Operation::Flamegraph)?;
                if head.method != Method::Head {
                    return Ok(Some(Job::Profile(request)));
                }
                writer.respond(Status::Ok, request.media_type(), b"", NOT_STORED);
            }
            Operation::Logging => writer.json(Status::Ok, &live_settings::change(head.query)?),
            Operation::Keys => return Ok(Some(Job::Keys(requests::position(head.query)?))),
            Operation::Digests => return Ok(Some(Job::Digests(requests::cursor(head.query)?))),
            Operation::Events => return Ok(Some(Job::Events)),
            Operation::Dashboard => dashboard::respond(writer),
            Operation::DashboardFile => dashboard::respond_with_file(file, writer)?,
            Operation::Runbooks => dashboard::respond_with_runbooks(writer),
            Operation::Health => {
                let readiness = &self.node.readiness;
                writer.health(readiness.unready(self.is_draining()));
            }
            Operation::Liveness => writer.liveness(&[]),
            Operation::Members => writer.json(Status::Ok, &Members::of(view)),
            Operation::Ring => writer.json(Status::Ok, &cluster::ring(view)),
            Operation::Heartbeat => writer.json(Status::Ok, &self.heartbeat()),
            Operation::Rebalance => writer.json(Status::Ok, &self.rebalance()),
            Operation::DistMetrics => writer.json(Status::Ok, &DistMetrics(&self.snapshot())),
            Operation::Owners => {
                let key = Query::first(head.query, b"key").unwrap_or_default();
                let stored = keys::stored(&Namespace::DEFAULT, &key)?;
                let (text, owners) = (as_text(&key), OwnerIds::of(view, &stored));
                writer.json(Status::Ok, &json!({"key": text, "owners": owners}));
            }
            Operation::Stats => writer.json(Status::Ok, &Stats(&self.snapshot())),
            Operation::Usage => writer.json(Status::Ok, &self.usage()),
            Operation::Cores => writer.json(Status::Ok, &self.core_stats(&self.snapshot())),
            Operation::Config => {
                let snapshot = self.snapshot();
                let config = Config::of(&self.node.settings, &snapshot, view);
                writer.json(Status::Ok, &config);
            }
            Operation::Partitions => {
                let partitions = stats::partitions(view, self.partitions_missing());
                writer.json(Status::Ok, &partitions);
            }
            Operation::Metrics => {
                self.publish();
                let format = Format::accepted(Some(&request.accept()));
                let text = prometheus::render(&self.sources, format)
                    .map_err(|_| ApiError::internal("the metrics could not be written"))?;
                writer.respond(Status::Ok, format.media_type(), text.as_bytes(), VARIES);
            }
            Operation::Recover => {
                writer.json(Status::Ok, &recovery::recover(&self.control, head.query)?);
            }
            Operation::Evict => self.start(AdminRequest::Evict, writer)?,
            Operation::Expire => self.start(AdminRequest::Expire, writer)?,
        }
        Ok(None)
    }

    fn start(
        &self,
        request: fn(oneshot::Sender<()>) -> AdminRequest,
        writer: &mut ResponseWriter<'_>,
    ) -> Result<(), ApiError> {
        self.cores.start(request)?;
        writer.json(Status::Accepted, &json!({"accepted": true}));
        Ok(())
    }

    async fn status(&self, session: &Session) -> Result<Value, ApiError> {
        let all = self
            .reports
            .collect(&self.control, &self.node.settings, Topic::Figures);
        let mut status = status::Status::of(&all.await)?;
        let caller = session.caller().identity();
        if !caller.is_some_and(|it| it.scopes.contains(Scope::Admin)) {
            status.hide_clients();
        }
        Ok(json!(status))
    }

    /// Clears everything, or one namespace.
    async fn clear(&self, namespace: Option<Namespace>) -> Result<Value, ApiError> {
        if namespace.is_none() {
            // Scripts would outlive the clear. It does not depend on room for this mark.
            let _ = self.control.clear(Some(Namespace::SCRIPTS)).await;
        }
        let cleared = self.control.clear(namespace).await;
        let version = cleared.map_err(ApiError::from)?.version;
        Ok(json!({"cleared": true, "version": version.get()}))
    }
}

/// Requests that cannot be answered at once.
pub enum Job {
    /// Clear everything, or one namespace.
    Clear(Option<Namespace>),
    HotKeys,
    /// The largest prefixes, the hottest keys and the busiest clients.
    Top,
    Profile(ProfileRequest),
    Status,
    Reports(Topic),
    Inspect(inspector::Request),
    /// List the keys of partitions from this one on.
    Keys(crate::store::Position),
    Digests(PartitionId),
    /// Stream events until the client closes the connection.
    Events,
}

pub struct ConnectionState {
    session: Session,
    from: IpAddr,
    socket: Aborter,
    view_changes: Rc<Alarm>,
    /// The last `members` event. Views change more often than the members in it.
    last_members: RefCell<Vec<u8>>,
    /// When the next heartbeat is due.
    heartbeat: Cell<Instant>,
}

impl Service for Admin {
    type State = ConnectionState;
    type Format = NoFormat;
    type Job = (Job, Form);

    fn pipeline(&self) -> Pipeline<NoFormat> {
        Pipeline::new(Fanout::new(CoreCount::ONE))
    }

    async fn authenticate(&self, state: &ConnectionState, credentials: Vec<u8>) {
        let access = self.control.access();
        access.verify(&state.session, &credentials).await;
    }

    async fn run(
        &self,
        state: &ConnectionState,
        (job, form): Self::Job,
        pipeline: &mut Pipeline<NoFormat>,
    ) {
        let body = match job {
            Job::Clear(namespace) => {
                state.session.log_flush("management", state.from, namespace);
                self.clear(namespace).await
            }
            Job::Status => self.status(&state.session).await,
            Job::Reports(topic) => self.all_reports(topic, &state.session).await,
            Job::Inspect(request) => self.inspect(&request).await,
            Job::HotKeys => self.cores.hot_keys().await,
            Job::Top => self.top().await,
            Job::Keys(from) => self.cores.keys(from).await,
            Job::Digests(from) => self.cores.digests(from).await,
            Job::Profile(request) => {
                let node = self.node.settings.node_id.clone();
                let profile = self.profiler.run(request, node, &state.socket).await;
                self.respond(pipeline, form, |writer| {
                    profile.map(|body| {
                        writer.respond(Status::Ok, request.media_type(), &body, NOT_STORED)
                    })
                });
                return;
            }
            Job::Events => {
                pipeline.closes = true;
                pipeline.streams = !form.head_only;
                pipeline.responses.bytes.extend_from_slice(EVENTS_HEAD);
                if pipeline.streams {
                    pipeline.responses.bytes.extend_from_slice(EVENTS_START);
                }
                return;
            }
        };
        self.respond(pipeline, form, |writer| {
            body.map(|body| writer.json(Status::Ok, &body))
        });
    }

    /// Sends `members` at once and on each change, and `heartbeat` at once and each second.
    async fn next_part(&self, state: &ConnectionState, pipeline: &mut Pipeline<NoFormat>) {
        let due = state.heartbeat.get();
        let pause = due.saturating_duration_since(Instant::now());
        let change = runtime::timeout(pause, state.view_changes.rung()).await;
        let control = &self.control;
        control.access().set_now(wall_time());
        let out = &mut pipeline.responses.bytes;
        if !control
            .access()
            .still_admits(&state.session, Some(Scope::Read))
        {
            pipeline.streams = false;
        } else if change.is_some() {
            push_event(out, "members", &Members::of(&control.view()));
            if *out == *state.last_members.borrow() {
                out.clear();
            } else {
                state.last_members.replace(out.clone());
            }
        } else {
            state.heartbeat.set(Instant::now() + EVENT_INTERVAL);
            push_event(out, "heartbeat", &self.heartbeat());
        }
    }
}

fn push_event(out: &mut Vec<u8>, name: &str, body: &impl Serialize) {
    out.extend_from_slice(b"event: ");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\ndata: ");
    if to_json(out, body).is_err() {
        out.extend_from_slice(b"{}");
    }
    out.extend_from_slice(b"\n\n");
}

impl HttpService for Admin {
    type Route<'r> = Route<'r>;

    fn route<'r>(&self, method: Method, path: &'r [u8]) -> Route<'r> {
        routes::route(method, path)
    }

    fn admit(&self, state: &ConnectionState, head: &Head<'_>, route: Route<'_>) -> AccessDecision {
        let access = self.control.access();
        access.set_now(wall_time());
        // For which key is checked when it is decoded.
        let checks_key = matches!(route, Route::Found(it, _) if it.operation == Operation::Inspect);
        let (shown, scope) = (head.authorization, route.scope());
        access.admit_to_keys(&state.session, shown, scope, |_, _| checks_key)
    }

    fn handle(
        &self,
        state: &ConnectionState,
        request: Request<'_, Route<'_>>,
        pipeline: &mut Pipeline<NoFormat>,
    ) -> Option<Self::Job> {
        let form = request.form;
        let answered = self.respond(pipeline, form, |writer| {
            self.answer(state, &request, writer)
        });
        answered.flatten().map(|job| (job, form))
    }

    fn refuse(&self, error: &ApiError, form: Form, pipeline: &mut Pipeline<NoFormat>) {
        self.respond(pipeline, form, |_| Err::<(), _>(error.clone()));
    }
}
