//! Handles requests on the peer listener.
//!
//! Connections are steered to the core with the sender's core number ([`runtime::steer`]). If both
//! nodes have the same core count, the whole frame belongs to this core and runs immediately. Other
//! frames are split and forwarded through mailboxes. Membership messages go to the control thread,
//! and the connection waits for its reply.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::other_cores::ConnectionState;
use super::{Core, pubsub};
use crate::auth::Scope;
use crate::clients::keyspace::scan;
use crate::clients::redis::cluster::map_reads::MapRead;
use crate::clock::{NodeHash, UnixMs};
use crate::cluster::Coordinator;
use crate::cluster::key_events::Notice;
use crate::cluster::membership::ProcessId;
use crate::cluster::message;
use crate::cluster::pubsub::{Frame, Question};
use crate::cluster::tracking::{Changes, Cursor, Relay};
use crate::commands::Fanout;
use crate::hash::{CoreCount, CoreId};
use crate::http::{Connection, Head, Method, Status};
use crate::node::access::{ListenerKind, Session};
use crate::node::figures::{Figures, Topic};
use crate::node::messages::ControlMessage;
use crate::peers::receiver::{NAME, SEED, seed_hash};
use crate::peers::{
    CHANGES_PATH, DRAIN_PATH, KEYS_NAME, KEYS_PARAMETERS, KEYS_PATH, KEYS_RECEIVER, LISTENERS_PATH,
    MAP_READS_PATH, MEMBERSHIP_PATH, MESSAGES_PATH, OPERATIONS_PATH, RECEIVER, RELAYS_PATH, SENDER,
    SUBSCRIPTIONS_PATH, address, head,
};
use crate::runtime::{self, Listener, Party, Stream, Transport, Wait, Watch, oneshot};
use crate::server::connection::{self, Service};
use crate::server::http::{AccessDecision, Form, Http, HttpService, Request};
use crate::server::memory_queue::wait_for_memory;
use crate::server::parameters::{self, Meaning};
use crate::server::pipeline::NoFormat;
use crate::server::{self, ApiError, Pipeline, ResponseWriter, checks};
use crate::telemetry::trace::ActiveSpan;
use crate::telemetry::work::Work;
use crate::tls;

/// Peer connections of one core: one with each node of the largest cluster. For another one, the
/// longest idle is closed.
pub const CONNECTIONS_MAX: usize = 1024;

/// How many bytes of keys a node lists for another.
const KEYS_BYTES_MAX: usize = 32 << 20;

/// While memory is crowded, a frame that reads so large a value takes a turn.
const LARGE_ANSWER_BYTES_MIN: usize = 256 << 10;

/// The first byte of a TLS connection (RFC 8446, section 5.1), which no HTTP request begins with.
const TLS_HANDSHAKE: u8 = 22;
/// Kubelets ask for it, without credentials.
const HEALTH_PATH: &[u8] = b"/health";

/// Operations of another node for one core, and the answer to them.
#[derive(Debug)]
pub struct PeerFrame {
    pub(super) core: CoreId,
    bytes: Vec<u8>,
    answer: Vec<u8>,
    malformed: bool,
}

impl PeerFrame {
    pub fn new(core: CoreId, bytes: Vec<u8>) -> Self {
        Self {
            core,
            bytes,
            answer: Vec::new(),
            malformed: false,
        }
    }

    pub fn execute(&mut self, cluster: &mut Coordinator, now: UnixMs) {
        self.malformed = cluster
            .handle_frame(&self.bytes, now, &mut self.answer)
            .is_err();
    }
}

#[derive(Clone, Copy)]
pub enum PeerRoute {
    Health,
    /// A frame of operations, from this core of a node with so many. `None` if the path does not
    /// say so.
    Frame(Option<(CoreId, CoreCount)>),
    Membership,
    Keys,
    Messages,
    Subscriptions,
    Listeners,
    Relays,
    Changes,
    MapReads,
    Report(Topic),
    Drain,
    Unknown,
}

pub enum PeerJob {
    /// A frame for several cores.
    Split(Vec<u8>),
    /// A frame for one other core, or for this one after a wait for memory.
    Frame(PeerFrame),
    /// A message, and the address it came from.
    Membership(Vec<u8>, Option<IpAddr>),
    Keys(scan::Request),
    /// A request for the cores that have subscribers, and its length.
    Subscribers(pubsub::Request, usize),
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
            | Self::Report(_)
            | Self::Drain => 0,
        }
    }
}

/// Serves one connection.
pub struct PeerService {
    core: Rc<Core>,
    /// This node's ID and its advertised address, as requests name them.
    me: [String; 2],
    /// The head of the last frame for this core, up to its length, and the [`Core::peer_terms`] that admitted it.
    admitted: RefCell<Option<(Vec<u8>, u64)>>,
}

impl PeerService {
    pub async fn accept(core: Rc<Core>, listener: Listener) {
        let view = core.view();
        let address = view.node(view.me()).map_or("", |me| &me.peer_address);
        let me = [&*core.node.settings.node_id, address].map(|it| NodeHash::of(it).to_string());
        drop(view);
        let service = || {
            Rc::new(Self {
                core: Rc::clone(&core),
                me: me.clone(),
                admitted: RefCell::default(),
            })
        };
        server::accept(listener, "peers", async |stream, from| {
            core.note_activity();
            match server::make_room(&core.peer_connections, CONNECTIONS_MAX, &stream).await {
                Some(watch) => runtime::spawn(service().serve(stream, from.ip(), watch)),
                None => core.counters.peer_connections_refused.add(1),
            }
        })
        .await;
    }

    async fn serve(self: Rc<Self>, mut stream: Stream, from: IpAddr, watch: Watch) {
        let core = Rc::clone(&self.core);
        stream.aborter().bound_buffers(Party::Peers);
        if !core.dialing.rto_min.is_zero() {
            stream.aborter().set_rto_min(core.dialing.rto_min);
        }
        let ip = address::source(from, stream.local_addr().ok().map(|local| local.ip()));
        let security = core.access.security();
        let in_the_clear = Session::in_the_clear(ListenerKind::Peer);
        let Some(tls) = security.tls(ListenerKind::Peer) else {
            return self.serve_http(in_the_clear, ip, stream, watch).await;
        };
        if security.peers_in_the_clear {
            watch.wait_for(Wait::Idle);
            let first = stream.peek().await;
            watch.wait_for(Wait::Nothing);
            match first {
                Ok(Some(TLS_HANDSHAKE)) => {}
                Ok(Some(_)) => return self.serve_http(in_the_clear, ip, stream, watch).await,
                Ok(None) | Err(_) => return,
            }
        }
        match tls::accept(stream, tls, &core.peer_handshakes, &watch).await {
            Ok(stream) => {
                let session = Session::over_tls(ListenerKind::Peer, &stream, &security);
                self.serve_http(session, ip, stream, watch).await;
            }
            Err(error) => tracing::debug!(%error, "a handshake of a peer failed"),
        }
    }

    fn serve_http(
        self: Rc<Self>,
        session: Session,
        ip: Option<IpAddr>,
        stream: impl Transport,
        watch: Watch,
    ) -> impl Future<Output = ()> {
        let mut state = self.core.connection(session);
        state.ip = ip;
        let shared = Rc::clone(&self.core.peers);
        let protocol = Http::new(&shared.limits);
        connection::serve(self, state, protocol, shared, stream, watch)
    }

    fn respond(
        &self,
        pipeline: &mut Pipeline<NoFormat>,
        form: Form,
        respond: impl FnOnce(&mut ResponseWriter<'_>),
    ) {
        self.core.with_context(self.core.now(), |context| {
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
        let is_own = |(name, own): (&&str, &String)| {
            parameter(query, name).is_none_or(|it| it == own.as_bytes())
        };
        let seeds = &self.core.node.settings.seeds;
        let is_own_seed = |hash| seeds.iter().any(|seed| seed_hash(seed).as_bytes() == hash);
        match names.iter().zip(&self.me).all(is_own)
            || parameter(query, SEED).is_some_and(is_own_seed)
        {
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
        let view = self.core.view();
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
                let core = &self.core;
                let unready = core.node.readiness.unready(core.is_draining());
                self.respond(pipeline, request.form, |writer| writer.health(unready));
                return Ok(None);
            }
            PeerRoute::Report(Topic::Figures) => {
                let figures = Figures::of(&self.core.node, self.core.is_draining());
                self.respond(pipeline, request.form, |writer| {
                    writer.json(Status::Ok, &figures)
                });
                return Ok(None);
            }
            PeerRoute::Membership => PeerJob::Membership(request.body.into_owned(), state.ip),
            PeerRoute::Messages
            | PeerRoute::Subscriptions
            | PeerRoute::Listeners
            | PeerRoute::Relays => {
                self.refusal(head.query).map_or(Ok(()), Err)?;
                let body = &request.body;
                let decoded = match request.route {
                    PeerRoute::Messages => Frame::decode(body)
                        .map(Arc::new)
                        .map(pubsub::Request::Receive),
                    PeerRoute::Listeners => Notice::decode(body)
                        .map(Arc::new)
                        .map(pubsub::Request::Hear),
                    PeerRoute::Relays => Relay::decode(body)
                        .map(Arc::new)
                        .map(pubsub::Request::Relay),
                    _ => Question::decode(body)
                        .map(Arc::new)
                        .map(pubsub::Request::Count),
                };
                PeerJob::Subscribers(decoded.map_err(|_| malformed())?, body.len())
            }
            PeerRoute::Changes => {
                self.refusal(head.query).map_or(Ok(()), Err)?;
                let cursor = Cursor::decode(&request.body).map_err(|_| malformed())?;
                let (process, logs) = (self.core.view().process(), &self.core.node.change_logs);
                let changes = Changes::since(&cursor, process, logs).encode();
                self.respond_bytes(pipeline, request.form, Ok(&changes));
                return Ok(None);
            }
            PeerRoute::MapReads => {
                self.refusal(head.query).map_or(Ok(()), Err)?;
                let read = MapRead::decode(&request.body).ok_or_else(malformed)?;
                let given = self.core.node.map_reads.given(read).encode();
                self.respond_bytes(pipeline, request.form, Ok(&given));
                return Ok(None);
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
        let core = &self.core;
        let (head, body, form) = (request.head, request.body, request.form);
        if let Some(error) = self.refusal(head.query) {
            return Err(error);
        }
        // A probe or a nudge has no operations, so any core can answer it.
        let is_empty = *body == [message::FORMAT];
        core.counters.peer_frames.add(u64::from(!is_empty));
        let serving = core.tracer.begin_remote_part(head.traceparent);
        let (sent_by, cores) = sender.ok_or_else(malformed)?;
        if cores != core.cores && !is_empty {
            return Ok(Some((PeerJob::Split(body.into_owned()), serving)));
        }
        if sent_by != core.id && !is_empty || self.needs_turn(&body) {
            let frame = PeerFrame::new(sent_by, body.into_owned());
            return Ok(Some((PeerJob::Frame(frame), serving)));
        }
        let is_plain = form.connection == Connection::KeepAlive
            && head.traceparent.is_none()
            && !head.expects_continue;
        if is_plain && !is_empty {
            let expected = head::before_length(request.raw_head);
            self.admitted
                .replace(expected.map(|it| (it.to_vec(), core.peer_terms.get())));
        }
        let answer_len = self.execute(&body, form, pipeline);
        if let Some(begun) = &serving {
            core.end_serving(begun, body.len(), answer_len);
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
        let (core, mut answer) = (&self.core, std::mem::take(&mut pipeline.responses.scratch));
        answer.clear();
        let piece = core.meter.begin_lightly(Work::PeerFrames);
        let now = core.meter.began_at(&piece);
        let served = core
            .cluster
            .borrow_mut()
            .handle_frame(frame, now, &mut answer);
        core.after_cluster();
        match (served, form.connection) {
            (Ok(()), Connection::KeepAlive) => {
                head::put_answer(&mut pipeline.responses.bytes, &answer)
            }
            (Ok(()), _) => self.respond_bytes(pipeline, form, Ok(&answer)),
            (Err(_), _) => self.respond_bytes(pipeline, form, Err(&malformed())),
        }
        pipeline.responses.scratch = answer;
        core.meter.end(piece);
        served.is_ok().then_some(pipeline.responses.scratch.len())
    }

    /// Whether a frame has to wait for the memory of its answer.
    fn needs_turn(&self, frame: &[u8]) -> bool {
        let core = &self.core;
        core.peers.budget.is_crowded()
            && (core.cluster.borrow()).reads_large_value(frame, LARGE_ANSWER_BYTES_MIN, core.now())
    }

    /// Has other cores carry out frames, and returns them with their answers.
    async fn elsewhere(
        &self,
        state: &ConnectionState,
        frames: Vec<PeerFrame>,
    ) -> Result<Vec<PeerFrame>, ApiError> {
        self.core.counters.peer_frames_hopped.add(1);
        let frames = self.core.execute_frames(state, frames).await;
        match frames.iter().any(|frame| frame.malformed) {
            true => Err(malformed()),
            false => Ok(frames),
        }
    }

    /// Does a job, and returns the body of the response.
    async fn answer(&self, state: &ConnectionState, job: PeerJob) -> Result<Vec<u8>, ApiError> {
        let core = &self.core;
        match job {
            PeerJob::Split(frame) => {
                let split = message::split(&frame, core.cores).map_err(|_| malformed())?;
                let parts = split.parts.into_iter();
                let parts = parts.map(|(core, bytes)| PeerFrame::new(core, bytes));
                let frames = self.elsewhere(state, parts.collect()).await?;
                let answers = frames.into_iter().map(|frame| (frame.core, frame.answer));
                message::join(&split.order, &answers.collect::<Vec<_>>()).map_err(|_| malformed())
            }
            PeerJob::Frame(frame) => {
                if self.needs_turn(&frame.bytes) {
                    wait_for_memory(&core.peers.budget, 0).await;
                }
                let frames = self.elsewhere(state, vec![frame]).await?;
                Ok(frames.into_iter().flat_map(|frame| frame.answer).collect())
            }
            PeerJob::Membership(message, ip) => {
                let (reply, answer) = oneshot::channel();
                let message = ControlMessage::Membership(message, ip, reply);
                let _ = core.node.control.send(message).await;
                let malformed = |_| ApiError::bad_request("malformed membership message");
                answer.await.map_err(malformed)
            }
            PeerJob::Subscribers(request, _) => {
                let is_question = matches!(request, pubsub::Request::Count(_));
                let tally = core.ask_subscribed_cores(state, request).await;
                Ok(match is_question {
                    true => tally.census.encode(),
                    false => tally.counts.encode(),
                })
            }
            PeerJob::Report(topic) => {
                let (reply, answer) = oneshot::channel();
                let _ = core
                    .node
                    .control
                    .try_send(ControlMessage::Report(topic, reply));
                let busy = |_| ApiError::unavailable("the node is too busy for a report");
                answer.await.map_err(busy)
            }
            PeerJob::Drain => {
                tracing::info!("drain requested");
                core.node.draining.store(true, Ordering::Relaxed);
                let _ = core.node.control.send(ControlMessage::Drain).await;
                Ok(b"draining".to_vec())
            }
            PeerJob::Keys(request) => {
                core.peer_listings.acquire().await;
                let scans = core.list_here(state, &request).await;
                let body = request.answer(scans, KEYS_BYTES_MAX);
                core.peer_listings.release();
                Ok(body)
            }
        }
    }
}

/// The sender's core and how many it has, as they follow [`OPERATIONS_PATH`].
fn sender(path: &[u8]) -> Option<(CoreId, CoreCount)> {
    let (core, cores) = std::str::from_utf8(path).ok()?.split_once('/')?;
    let cores = CoreCount::new(cores.parse().ok()?)?;
    let core: u16 = core.parse().ok()?;
    (usize::from(core) < cores.get()).then(|| (CoreId::new(core), cores))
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
        self.core.access.verify(&state.session, &credentials).await;
    }

    /// The frame again for the cores it goes to, and their answers.
    fn weight(&self, (job, ..): &Self::Job) -> usize {
        match job {
            PeerJob::Split(_) | PeerJob::Frame(_) => 3 * job.frame_len(),
            PeerJob::Membership(message, _) => message.len(),
            PeerJob::Keys(request) => request.weight() * self.core.cores.get(),
            PeerJob::Subscribers(_, bytes) => *bytes,
            PeerJob::Report(_) | PeerJob::Drain => 0,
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
            self.core.end_serving(begun, frame_len, answer);
        }
    }
}

impl HttpService for PeerService {
    type Route<'r> = PeerRoute;

    fn route(&self, method: Method, path: &[u8]) -> PeerRoute {
        let frame = path.strip_prefix(OPERATIONS_PATH.as_bytes());
        match (method, frame) {
            (Method::Post, Some(from)) => PeerRoute::Frame(sender(from)),
            (Method::Get | Method::Head, _) if path == HEALTH_PATH => PeerRoute::Health,
            (Method::Post, _) if path == MEMBERSHIP_PATH.as_bytes() => PeerRoute::Membership,
            (Method::Post, _) if path == MESSAGES_PATH.as_bytes() => PeerRoute::Messages,
            (Method::Post, _) if path == SUBSCRIPTIONS_PATH.as_bytes() => PeerRoute::Subscriptions,
            (Method::Post, _) if path == LISTENERS_PATH.as_bytes() => PeerRoute::Listeners,
            (Method::Post, _) if path == RELAYS_PATH.as_bytes() => PeerRoute::Relays,
            (Method::Post, _) if path == CHANGES_PATH.as_bytes() => PeerRoute::Changes,
            (Method::Post, _) if path == MAP_READS_PATH.as_bytes() => PeerRoute::MapReads,
            (Method::Post, _) if path == DRAIN_PATH.as_bytes() => PeerRoute::Drain,
            (Method::Get, _) if path == KEYS_PATH.as_bytes() => PeerRoute::Keys,
            (Method::Get, _) => {
                let mut topics = Topic::ALL.into_iter();
                let topic = topics.find(|topic| path == topic.path().as_bytes());
                topic.map_or(PeerRoute::Unknown, PeerRoute::Report)
            }
            _ => PeerRoute::Unknown,
        }
    }

    /// Nodes show the peer token or a certificate. People may drain with credentials of their own.
    fn admit(&self, state: &ConnectionState, head: &Head<'_>, route: PeerRoute) -> AccessDecision {
        let core = &self.core;
        if !matches!(route, PeerRoute::Membership) {
            core.note_activity();
        }
        if let Some(expelled) = core.access.check_certificates(&state.session) {
            return expelled;
        }
        if matches!(route, PeerRoute::Health) {
            return AccessDecision::Open;
        }
        let token = &core.dialing.auth.borrow().token;
        let is_peer = match token.is_set() {
            true => token.admits(head.authorization),
            // A node has shown its certificate, or nobody needs credentials here.
            false => {
                state.session.is_encrypted() || !core.access.security().refuses_unknown_peers()
            }
        };
        let drains = matches!(route, PeerRoute::Drain);
        if is_peer && (token.is_set() || !drains) {
            return AccessDecision::Granted;
        }
        if drains {
            let admin = Some(Scope::Admin);
            return core.access.admit(&state.session, head.authorization, admin);
        }
        core.counters.peer_unauthorized.add(1);
        AccessDecision::Denied(ApiError::unauthorized())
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
        let (core, admitted) = (&self.core, self.admitted.borrow());
        let (expected, _) = admitted
            .as_ref()
            .filter(|it| it.1 == core.peer_terms.get())?;
        let (head_len, body_len) = head::lengths(expected, received)?;
        let frame = received.get(head_len..head_len + body_len)?;
        core.note_activity();
        if core.access.check_certificates(&state.session).is_some() || self.needs_turn(frame) {
            return None;
        }
        core.counters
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
