//! Handles requests on the peer listener.
//!
//! Connections are steered to the core with the sender's core number (`runtime::steer`). If both
//! nodes have the same core count, the whole frame belongs to this core and runs immediately, unless it has keys of a transaction. Other
//! frames are split and forwarded through mailboxes. Membership messages go to the control thread,
//! and the connection waits for its reply.

mod listener;
mod routes;

pub use listener::{CONNECTIONS_MAX, PeerListener};

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use super::connection::ConnectionState;
use super::env::Env;
use super::messaging::exchange;
use super::observation::costs::FrameWork;
use crate::auth::Scope;
use crate::budget::ConnectionBudget;
use crate::cluster::membership::ProcessId;
use crate::cluster::message;
use crate::commands::Fanout;
use crate::connected::{Action, Filter, Query};
use crate::hash::{CoreCount, CoreId};
use crate::http::{Connection, Head, Method, Status};
use crate::keyspace::scan;
use crate::node::figures::{Figures, Topic};
use crate::node::messages::{ControlMessage, PeerFrame};
use crate::peers::receiver::{NAME, SEED, SOUGHT, seed_hash};
use crate::peers::{KEYS_NAME, KEYS_PARAMETERS, KEYS_RECEIVER, RECEIVER, SENDER, head, token};
use crate::runtime::oneshot;
use crate::server::connection::Service;
use crate::server::http::{AccessDecision, Form, HttpService, Request};
use crate::server::memory_queue::wait_for_memory;
use crate::server::parameters::{self, Meaning};
use crate::server::pipeline::NoFormat;
use crate::server::{ApiError, Pipeline, ResponseWriter, checks};
use crate::settings::security::AuthMode;
use crate::telemetry::trace::ActiveSpan;
use crate::telemetry::work::Work;
use routes::PeerRoute;

/// How many bytes of keys a node lists for another.
const KEYS_BYTES_MAX: usize = 32 << 20;

/// While memory is crowded, a frame that reads so large a value takes a turn.
const LARGE_ANSWER_BYTES_MIN: usize = 256 << 10;

pub enum PeerJob {
    /// A frame for several cores.
    Split(Vec<u8>),
    /// A frame for one other core, or for this one after a wait for memory.
    Frame(PeerFrame),
    /// A message, and the address it came from.
    Membership(Vec<u8>, Option<IpAddr>),
    Keys(scan::Request),
    /// A request for the cores that have subscribers, and its length.
    Subscribers(exchange::Request, usize),
    CloseClients(Box<Filter>),
    Report(Topic),
    Drain,
}

impl PeerJob {
    fn frame_len(&self) -> usize {
        match self {
            Self::Split(bytes) | Self::Frame(PeerFrame { bytes, .. }) => bytes.len(),
            Self::Membership(..)
            | Self::Keys(_)
            | Self::Subscribers(..)
            | Self::CloseClients(_)
            | Self::Report(_)
            | Self::Drain => 0,
        }
    }
}

/// Serves one connection.
struct PeerService {
    env: Rc<Env>,
    listener: Rc<PeerListener>,
    /// The head of the last frame for this core, up to its length, and the [`PeerListener::terms`] that admitted it.
    admitted: RefCell<Option<(Vec<u8>, u64)>>,
    work: FrameWork,
}

impl PeerService {
    /// Counts the time of a frame, and now and then reports it behind the answers, for the sender's clients.
    #[inline]
    fn report_work(&self, nanos: u64, answers: &mut Vec<u8>) {
        if let Some(nanos) = self.work.add(nanos) {
            message::put_work(answers, nanos);
        }
    }

    fn respond(
        &self,
        pipeline: &mut Pipeline<NoFormat>,
        form: Form,
        respond: impl FnOnce(&mut ResponseWriter<'_>),
    ) {
        self.env.with_context(self.env.now(), |context| {
            respond(&mut ResponseWriter::new(
                &mut pipeline.responses,
                context,
                form,
            ));
        });
    }

    fn respond_bytes(
        &self,
        pipeline: &mut Pipeline<NoFormat>,
        form: Form,
        body: Result<&[u8], &ApiError>,
    ) {
        self.respond(pipeline, form, |writer| match body {
            Ok(body) => writer.respond(Status::Ok, "application/octet-stream", body, &[]),
            Err(error) => writer.error(error),
        });
    }

    /// Fails if the parameters for an ID and an advertised address say that the request is for another node.
    fn check_receiver(&self, query: Option<&[u8]>, names: [&str; 2]) -> Result<(), ApiError> {
        let is_own =
            |name: &str, own: &str| parameter(query, name).is_none_or(|it| it == own.as_bytes());
        let seeds = &self.env.node.settings.seeds;
        let is_own_seed = |hash| seeds.iter().any(|seed| seed_hash(seed).as_bytes() == hash);
        let seed = parameter(query, SEED);
        let [has_id, has_name] = [0, 1].map(|at| is_own(names[at], &self.listener.me[at]));
        let may_be_alias = seed.is_some() && !self.listener.has_domain;
        // A node with seeds finds its cluster by itself, so no other cluster may take it for an alias.
        let is_sought = seed.is_none() || seeds.is_empty() || is_own(SOUGHT, &self.listener.me[1]);
        match has_id && (has_name || may_be_alias) && is_sought || seed.is_some_and(is_own_seed) {
            true => Ok(()),
            false => Err(ApiError::not_found("this is another node")),
        }
    }

    /// Why a frame is refused: it is for another node, or its sender is no member. The sender may
    /// have lost its place to another process, or this node may not have heard of it yet.
    fn refusal(&self, query: Option<&[u8]>) -> Option<ApiError> {
        if let Err(error) = self.check_receiver(query, [RECEIVER, NAME]) {
            return Some(error);
        }
        let view = self.env.view();
        let is_member = |sender| process(sender).is_some_and(|sender| view.knows(sender));
        let is_stranger = parameter(query, SENDER).is_some_and(|sender| !is_member(sender));
        is_stranger.then(|| ApiError::unavailable("no member is known by this process"))
    }

    /// Responds to a request, or returns the job that it takes, and its span if it is traced.
    fn plan(
        &self,
        state: &ConnectionState,
        request: Request<'_, PeerRoute>,
        pipeline: &mut Pipeline<NoFormat>,
    ) -> Result<Option<(PeerJob, Option<ActiveSpan>)>, ApiError> {
        let head = request.head;
        if head.method == Method::Post {
            checks::write(head)?;
        }
        if matches!(request.route, PeerRoute::Membership | PeerRoute::Report(_)) {
            self.check_receiver(head.query, [RECEIVER, NAME])?;
        }
        let job = match request.route {
            PeerRoute::Frame(sender) => return self.frame(sender, request, pipeline),
            PeerRoute::Health => {
                let env = &self.env;
                let unready = env.node.readiness.unready(env.is_draining());
                self.respond(pipeline, request.form, |writer| writer.health(unready));
                return Ok(None);
            }
            PeerRoute::Report(Topic::Figures) => {
                let figures = Figures::of(&self.env.node, self.env.is_draining());
                self.respond(pipeline, request.form, |writer| {
                    writer.json(Status::Ok, &figures)
                });
                return Ok(None);
            }
            PeerRoute::Membership => {
                let is_of_body = |it| it == token::digest(&request.body).as_bytes();
                if !parameter(head.query, token::DIGEST).is_none_or(is_of_body) {
                    return Err(unproved());
                }
                PeerJob::Membership(request.body.into_owned(), state.ip)
            }
            PeerRoute::Subscribers(decode) => {
                self.refusal(head.query).map_or(Ok(()), Err)?;
                let decoded = decode(&request.body).ok_or_else(malformed)?;
                PeerJob::Subscribers(decoded, request.body.len())
            }
            PeerRoute::Question(answer) => {
                self.refusal(head.query).map_or(Ok(()), Err)?;
                let answer = answer(&self.env, &request.body).ok_or_else(malformed)?;
                self.respond_bytes(pipeline, request.form, Ok(&answer));
                return Ok(None);
            }
            PeerRoute::CloseClients => {
                self.refusal(head.query).map_or(Ok(()), Err)?;
                let filter = serde_json::from_slice(&request.body);
                PeerJob::CloseClients(
                    filter.map_err(|_| ApiError::bad_request("malformed filter"))?,
                )
            }
            PeerRoute::Drain => PeerJob::Drain,
            PeerRoute::Report(topic) => PeerJob::Report(topic),
            PeerRoute::Keys => {
                parameters::check(head.query, KEYS_PARAMETERS, &[Meaning::Any])?;
                self.check_receiver(head.query, [KEYS_RECEIVER, KEYS_NAME])?;
                PeerJob::Keys(scan::Request::of_peer(head.query)?)
            }
            PeerRoute::Unknown => return Err(ApiError::not_found("no such route")),
        };
        Ok(Some((job, None)))
    }

    /// Carries out a frame if it is for this core alone.
    fn frame(
        &self,
        sender: Option<(CoreId, CoreCount)>,
        request: Request<'_, PeerRoute>,
        pipeline: &mut Pipeline<NoFormat>,
    ) -> Result<Option<(PeerJob, Option<ActiveSpan>)>, ApiError> {
        let env = &self.env;
        let (head, body, form) = (request.head, request.body, request.form);
        if let Some(error) = self.refusal(head.query) {
            return Err(error);
        }
        // A probe or a nudge has no operations, so any core can answer it.
        let is_empty = *body == [message::FORMAT];
        env.counters.peer_frames.add(u64::from(!is_empty));
        let serving = env.spans.tracer.begin_remote_part(head.traceparent);
        let (sent_by, cores) = sender.ok_or_else(malformed)?;
        if cores != env.cores && !is_empty {
            return Ok(Some((PeerJob::Split(body.into_owned()), serving)));
        }
        if sent_by != env.id && !is_empty || self.must_wait(&body) {
            let frame = PeerFrame::new(sent_by, body.into_owned());
            return Ok(Some((PeerJob::Frame(frame), serving)));
        }
        let is_plain = form.connection == Connection::KeepAlive
            && head.traceparent.is_none()
            && !head.expects_continue;
        if is_plain && !is_empty {
            let expected = head::before_length(request.raw_head);
            self.admitted
                .replace(expected.map(|it| (it.to_vec(), self.listener.terms.get())));
        }
        let answer_len = self.execute(&body, form, pipeline);
        if let Some(begun) = &serving {
            env.spans.end_serving(begun, body.len(), answer_len);
        }
        Ok(None)
    }

    /// Carries out a frame for this core, and responds. Returns the length of the answer, unless it was malformed.
    fn execute(
        &self,
        frame: &[u8],
        form: Form,
        pipeline: &mut Pipeline<NoFormat>,
    ) -> Option<usize> {
        let env = &self.env;
        let piece = env.meter.begin_lightly(Work::PeerFrames);
        let now = env.meter.began_at(&piece);
        let serve = |out: &mut Vec<u8>| {
            let served = env.cluster.borrow_mut().handle_frame(frame, now, out);
            self.report_work(env.meter.end_timed(piece), out);
            served
        };
        let served = if form.connection == Connection::KeepAlive {
            head::put_answer(
                &mut pipeline.responses.bytes,
                &env.calendar.get().date,
                serve,
            )
        } else {
            let mut answer = Vec::new();
            serve(&mut answer).map(|()| {
                self.respond_bytes(pipeline, form, Ok(&answer));
                answer.len()
            })
        };
        env.after_cluster();
        if served.is_err() {
            self.respond_bytes(pipeline, form, Err(&malformed()));
        }
        served.ok()
    }

    #[inline]
    fn must_wait(&self, frame: &[u8]) -> bool {
        self.needs_turn(frame) || self.env.room_for_frame(frame).is_some()
    }

    /// Whether a frame has to wait for the memory of its answer.
    fn needs_turn(&self, frame: &[u8]) -> bool {
        let env = &self.env;
        self.listener.shared.budget.is_crowded()
            && (env.cluster.borrow()).reads_large_value(frame, LARGE_ANSWER_BYTES_MIN, env.now())
    }

    /// Does a job, and returns the body of the response.
    async fn answer(&self, state: &ConnectionState, job: PeerJob) -> Result<Vec<u8>, ApiError> {
        let env = &self.env;
        match job {
            PeerJob::Split(frame) => {
                env.counters.peer_frames_hopped.add(1);
                let served = self.listener.other_cores.run_split(state, &frame).await;
                let (mut joined, worked_ns) = served.map_err(|_| malformed())?;
                self.report_work(worked_ns, &mut joined);
                Ok(joined)
            }
            PeerJob::Frame(frame) => {
                if self.needs_turn(&frame.bytes) {
                    wait_for_memory(&self.listener.shared.budget, 0).await;
                }
                env.counters.peer_frames_hopped.add(1);
                let served = self
                    .listener
                    .other_cores
                    .run_frames(state, vec![frame])
                    .await;
                let mut frame = served
                    .ok()
                    .and_then(|mut it| it.pop())
                    .ok_or_else(malformed)?;
                self.report_work(frame.worked_ns, &mut frame.answer);
                Ok(frame.answer)
            }
            PeerJob::Membership(message, ip) => {
                let (reply, answer) = oneshot::channel();
                let message = ControlMessage::Membership(message, ip, reply);
                let _ = env.node.control.send(message).await;
                let malformed = |_| ApiError::bad_request("malformed membership message");
                answer.await.map_err(malformed)
            }
            PeerJob::Subscribers(request, _) => {
                let is_question = matches!(request, exchange::Request::Count(_));
                let tally = self
                    .listener
                    .messaging
                    .ask_subscribed_cores(state, request)
                    .await;
                Ok(match is_question {
                    true => tally.census.encode(),
                    false => tally.counts.encode(),
                })
            }
            PeerJob::CloseClients(filter) => {
                // No connection has the ID 0.
                let (asker, filter, action) = (0, *filter, Action::Close);
                let (query, listener) = (
                    Query {
                        asker,
                        filter,
                        action,
                    },
                    &self.listener,
                );
                let closed = listener
                    .other_cores
                    .query_clients(state, &listener.register, &query);
                Ok(closed.await.len().to_string().into_bytes())
            }
            PeerJob::Report(topic) => {
                let (reply, answer) = oneshot::channel();
                let _ = env
                    .node
                    .control
                    .try_send(ControlMessage::Report(topic, reply));
                let busy = |_| ApiError::unavailable("the node is too busy for a report");
                answer.await.map_err(busy)
            }
            PeerJob::Drain => {
                tracing::info!("drain requested");
                env.node.draining.store(true, Ordering::Relaxed);
                let _ = env.node.control.send(ControlMessage::Drain).await;
                Ok(b"draining".to_vec())
            }
            PeerJob::Keys(request) => {
                let _turn = self.listener.listings.acquire(1).await;
                let mut memory = ConnectionBudget::new(Rc::clone(&self.listener.shared.budget));
                memory.hold(request.weight(&env.node.settings));
                let mut matches = request.matches(env.node.buffers.limit());
                let cores = &self.listener.other_cores;
                cores
                    .list_here(state, &request, |scan, shard| matches.merge(scan, shard))
                    .await;
                match matches.is_declined() {
                    true => Err(ApiError::unavailable("this node may lack writes")),
                    false => Ok(matches.into_answer(KEYS_BYTES_MAX)),
                }
            }
        }
    }
}

/// The value of a query parameter.
fn parameter<'a>(query: Option<&'a [u8]>, name: &str) -> Option<&'a [u8]> {
    let mut parts = query?.split(|byte| *byte == b'&');
    parts.find_map(|part| part.strip_prefix(name.as_bytes()))
}

/// The inverse of how a process is displayed.
fn process(text: &[u8]) -> Option<ProcessId> {
    let text = std::str::from_utf8(text).ok()?;
    u64::from_str_radix(text, 16).ok().map(ProcessId)
}

fn unproved() -> ApiError {
    ApiError {
        challenge: Some(token::CHALLENGE),
        ..ApiError::unauthorized()
    }
}

fn malformed() -> ApiError {
    ApiError::bad_request("malformed peer frame")
}

impl Service for PeerService {
    type State = ConnectionState;
    type Format = NoFormat;
    type Job = (PeerJob, Form, Option<ActiveSpan>);

    fn pipeline(&self) -> Pipeline<NoFormat> {
        Pipeline::new(Fanout::new(CoreCount::ONE))
    }

    async fn authenticate(&self, state: &ConnectionState, credentials: Vec<u8>) {
        self.env.access.verify(&state.session, &credentials).await;
    }

    /// The frame again for the cores it goes to, and their answers.
    fn weight(&self, (job, ..): &Self::Job) -> usize {
        match job {
            PeerJob::Split(_) | PeerJob::Frame(_) => 3 * job.frame_len(),
            PeerJob::Membership(message, _) => message.len(),
            PeerJob::Subscribers(_, bytes) => *bytes,
            // All nodes may list at once, so a listing counts only while it runs.
            PeerJob::Keys(_) | PeerJob::CloseClients(_) | PeerJob::Report(_) | PeerJob::Drain => 0,
        }
    }

    async fn run(
        &self,
        state: &ConnectionState,
        (job, form, serving): Self::Job,
        pipeline: &mut Pipeline<NoFormat>,
    ) {
        let (frame_len, is_for_people) = (job.frame_len(), matches!(job, PeerJob::Drain));
        let body = self.answer(state, job).await;
        match &body {
            Ok(text) if is_for_people => self.respond(pipeline, form, |writer| {
                writer.respond(Status::Ok, "text/plain", text, &[]);
            }),
            body => self.respond_bytes(pipeline, form, body.as_ref().map(Vec::as_slice)),
        }
        if let Some(begun) = &serving {
            let answer = body.as_ref().ok().map(Vec::len);
            self.env.spans.end_serving(begun, frame_len, answer);
        }
    }
}

impl HttpService for PeerService {
    type Route<'r> = PeerRoute;

    fn route(&self, method: Method, path: &[u8]) -> PeerRoute {
        routes::route(method, path)
    }

    /// Nodes prove the peer token or show a certificate. People may drain with credentials of their own.
    fn admit(&self, state: &ConnectionState, head: &Head<'_>, route: PeerRoute) -> AccessDecision {
        let env = &self.env;
        if !matches!(route, PeerRoute::Membership) {
            env.note_activity();
        }
        if let Some(expelled) = env.access.check_certificates(&state.session) {
            return expelled;
        }
        if matches!(route, PeerRoute::Health) {
            return AccessDecision::Open;
        }
        let security = env.access.security();
        let token = &security.peer_auth.token;
        let is_peer = match token.is_set() {
            true => {
                let query = head.query.unwrap_or_default();
                (head.authorization).is_some_and(|shown| token.admits(shown, head.path, query))
                    || env.node.settings.security.auth_mode == AuthMode::Accept
            }
            // A node has shown its certificate, or nobody needs credentials here.
            false => state.session.is_encrypted() || !security.refuses_unknown_peers(),
        };
        let drains = matches!(route, PeerRoute::Drain);
        if is_peer && (token.is_set() || !drains) {
            return AccessDecision::Granted;
        }
        if drains {
            let admin = Some(Scope::Admin);
            return env.access.admit(&state.session, head.authorization, admin);
        }
        env.counters.peer_unauthorized.add(1);
        AccessDecision::Denied(unproved())
    }

    fn handle(
        &self,
        state: &ConnectionState,
        request: Request<'_, PeerRoute>,
        pipeline: &mut Pipeline<NoFormat>,
    ) -> Option<Self::Job> {
        let form = request.form;
        match self.plan(state, request, pipeline) {
            Ok(job) => job.map(|(job, serving)| (job, form, serving)),
            Err(error) => {
                self.respond_bytes(pipeline, form, Err(&error));
                None
            }
        }
    }

    #[inline]
    fn handle_repeated(
        &self,
        state: &ConnectionState,
        received: &[u8],
        pipeline: &mut Pipeline<NoFormat>,
    ) -> Option<usize> {
        let (env, admitted) = (&self.env, self.admitted.borrow());
        let (expected, _) = admitted
            .as_ref()
            .filter(|it| it.1 == self.listener.terms.get())?;
        let (head_len, body_len) = head::lengths(expected, received)?;
        let frame = received.get(head_len..head_len + body_len)?;
        env.note_activity();
        if env.access.check_certificates(&state.session).is_some() || self.must_wait(frame) {
            return None;
        }
        env.counters
            .peer_frames
            .add(u64::from(frame != [message::FORMAT]));
        let form = Form {
            connection: Connection::KeepAlive,
            head_only: false,
        };
        self.execute(frame, form, pipeline);
        Some(head_len + body_len)
    }

    fn refuse(&self, error: &ApiError, form: Form, pipeline: &mut Pipeline<NoFormat>) {
        self.respond_bytes(pipeline, form, Err(error));
    }
}
