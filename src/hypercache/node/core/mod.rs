//! A data core: one thread with its shard, its listeners and its mailbox.
//!
//! | file | what it does |
//! |---|---|
//! | this one | the core's state, and the loop that takes messages of other threads |
//! | [`accept`] | accepts clients |
//! | [`register`] | lists and closes their connections |
//! | [`http_service`] | serves clients over HTTP |
//! | [`key_service`] | serves Redis and memcached clients |
//! | [`jobs`] | runs their requests of several steps |
//! | [`pipelines`] | runs the commands that a connection's schedule starts |
//! | [`other_cores`] | sends commands to the cores that own the keys, and carries out theirs |
//! | [`peer_links`], `peer_frames` | connections to other nodes, and the frames on them |
//! | [`linger`], `nudges` | when a frame waits for more operations, and when an empty one follows it |
//! | [`pubsub`] | takes published messages to subscribers |
//! | [`key_events`] | publishes key events, and tells all nodes which are wanted |
//! | `topology` | what clients of Redis Cluster and Sentinel are told |
//! | [`tracking`] | polls all nodes for changes to keys that clients cache |
//! | [`redirects`] | takes redirected invalidations to their target |
//! | [`peer_service`] | serves other nodes |
//! | [`admin`] | carries out requests of the management listener |
//! | [`inspect`] | reads an item for the dashboard |
//! | [`clearing`] | clears everything, or a namespace |
//! | [`ticks`], [`idle`] | periodic work, and when there is none |
//! | [`prefetch`], [`balance`], [`slices`], [`busy_poll`] | for speed only: skip them at first |
//! | [`meter`], [`stalls`], [`spans`], [`sampling`] | for measuring only: skip them, too |
//!
//! All tasks of a core run on its one thread, so the shard needs no lock; no borrow of it is held across
//! an await.
//!
//! **No deadlocks.** A client batch may wait for other nodes, up to the peer timeout. A peer frame
//! runs immediately and never waits. Frames and listings have separate credits; if they shared
//! credits with client batches, two nodes could deadlock.
//!
//! **Stop.** On [`CoreMessage::Stop`] the listeners close, and connections after their next response.
//! When the last is gone the core reports [`Event::Drained`], and goes on serving the other cores until
//! [`CoreMessage::Exit`].

#[path = "serving/accept.rs"]
mod accept;
pub mod admin;
#[path = "serving/balance.rs"]
pub mod balance;
mod busy_poll;
#[path = "serving/clearing.rs"]
mod clearing;
#[path = "observation/costs.rs"]
pub mod costs;
#[path = "serving/http_service.rs"]
mod http_service;
#[path = "env/idle.rs"]
mod idle;
pub mod inspect;
#[path = "serving/jobs.rs"]
mod jobs;
#[path = "messaging/key_events.rs"]
mod key_events;
#[path = "serving/key_service.rs"]
mod key_service;
#[path = "peers/linger.rs"]
pub mod linger;
#[path = "serving/listing.rs"]
mod listing;
#[path = "env/memory_limit.rs"]
pub mod memory_limit;
#[path = "observation/meter.rs"]
mod meter;
#[path = "peers/nudges.rs"]
mod nudges;
mod other_cores;
#[path = "peers/frames.rs"]
mod peer_frames;
#[path = "peers/links.rs"]
pub mod peer_links;
pub mod peer_service;
#[path = "serving/pipelines.rs"]
mod pipelines;
#[path = "serving/prefetch.rs"]
mod prefetch;
#[path = "messaging/pubsub.rs"]
pub mod pubsub;
#[path = "messaging/redirects.rs"]
mod redirects;
pub mod register;
#[path = "observation/sampling.rs"]
pub mod sampling;
#[path = "env/slices.rs"]
mod slices;
#[path = "observation/spans.rs"]
mod spans;
#[path = "observation/stalls.rs"]
mod stalls;
mod ticks;
#[path = "serving/topology.rs"]
mod topology;
#[path = "messaging/tracking.rs"]
mod tracking;

pub use accept::{ClientPort, OVER_LIMIT_MAX};
pub use other_cores::{SCANS_MAX, mailbox_capacity};

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::access::AccessControl;
use super::messages::{CoreMessage, Event, Task};
use super::security::Security;
use super::{LocalNode, limits};
use crate::budget::{CopyBudget, CoreBudget};
use crate::clients::http::HttpFormat;
use crate::clients::memcached::MemcachedFormat;
use crate::clients::redis::RedisFormat;
use crate::clients::redis::cluster::{CurrentMap, SlotMap};
use crate::clock::UnixMs;
use crate::cluster::coordinator::Lane;
use crate::cluster::membership::Checkpoint;
use crate::cluster::pubsub::StreamId;
use crate::cluster::{Coordinator, NodeIx, View};
use crate::commands::{Batch, ReplyTo};
use crate::hash::{CoreCount, CoreId};
use crate::peers::calls::PeerCalls;
use crate::peers::dialer::Dialing;
use crate::runtime::{self, Aborter, Alarm, Deadlines, Listener, Receiver, Timeouts};
use crate::server::connection::Shared;
use crate::server::pipeline::{Format, NoFormat};
use crate::server::{Calendar, Context, Pipeline};
use crate::store::PREFETCHED_MAX;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::trace::Tracer;
use crate::telemetry::work::Work;
use crate::tls::Handshakes;
use idle::Idle;
use key_events::Announcing;
use meter::Meter;
use other_cores::{ConnectionState, Connections, Credits, Sibling};
use peer_links::PeerLinks;
use peer_service::PeerService;
use prefetch::Prefetcher;
use pubsub::PubSub;
use redirects::Targets;
use register::Register;
use sampling::Sampler;
use tracking::Polling;

/// Hints, repair and listings may take so many times as long as requests of clients.
const BULK_TIMEOUTS: u32 = 5;

/// How many idle connections to each node are kept for calls.
const IDLE_CALLS_MAX: usize = 2;

/// A TLS handshake with a peer may take this long, even if requests may not. It waits for its turn
/// there; nodes under load that gave up early would begin again and again, and lose each other.
const PEER_HANDSHAKE: Duration = Duration::from_secs(2);

/// How one thread connects to other nodes.
pub fn dialing(
    connect: Duration,
    exchange: Duration,
    rto_min: Duration,
    security: &Security,
) -> Dialing {
    Dialing {
        deadlines: Deadlines::new(Timeouts {
            read: exchange.max(PEER_HANDSHAKE),
            write: exchange,
            idle: exchange,
            exchange,
        }),
        timeout: connect,
        rto_min,
        auth: Rc::new(RefCell::new(security.peer_auth.clone())),
    }
}

/// A view that one core's requests share: counting its users touches no line of memory
/// that other cores write.
type LocalView = Rc<Arc<View>>;

pub struct Core {
    id: CoreId,
    cores: CoreCount,
    node: Arc<LocalNode>,
    cluster: RefCell<Coordinator>,
    view: RefCell<LocalView>,
    calendar: Cell<Calendar>,
    started: Instant,
    access: AccessControl,

    // Other cores of this node.
    siblings: Vec<Sibling>,
    waiting: RefCell<Connections>,
    finished: Cell<Vec<(Box<Batch>, ReplyTo)>>,
    /// For what other cores and nodes copy for requests.
    copy_budget: Arc<CopyBudget>,

    // Clients.
    clients: Rc<Shared<HttpFormat>>,
    redis: Rc<Shared<RedisFormat>>,
    memcached: Rc<Shared<MemcachedFormat>>,
    deadlines: Rc<Deadlines>,
    register: Register,
    /// The size of the shard when its free memory was last lent.
    size_at_loan: Cell<usize>,
    /// Only on a node with a cluster port.
    slot_map: Option<Rc<CurrentMap>>,
    /// Of connections above the limit.
    over_limit: Rc<Deadlines>,
    handshakes: Rc<Handshakes>,
    /// Listings in progress on this core, for clients and for peers. Apart, because the former wait
    /// for other nodes.
    listings: Credits,
    peer_listings: Credits,
    prefetcher: Prefetcher,
    pubsub: PubSub,
    announcing: Announcing,
    polling: Polling,
    targets: Targets,

    // Other nodes.
    peer_links: PeerLinks,
    /// Counts the changes of members and of credentials, after which peers have to be admitted again.
    peer_terms: Cell<u64>,
    nudges: nudges::NudgeTimer,
    dirty: Cell<Vec<(NodeIx, Lane)>>,
    dialing: Dialing,
    /// With the timeouts of bulk requests.
    bulk_dialing: Dialing,
    calls: PeerCalls,
    bulk_calls: PeerCalls,
    /// Keeps no connections: a new one tells sooner that a machine is gone.
    listing_calls: PeerCalls,
    peers: Rc<Shared<NoFormat>>,
    peer_answers: Rc<CoreBudget>,
    peer_connections: Rc<Deadlines>,
    /// Apart, so that clients cannot keep peers out.
    peer_handshakes: Rc<Handshakes>,

    // Ticks and measuring.
    idle: Idle,
    /// Wakes [`Core::cluster_tick`] after the core was idle.
    peers_alarm: Alarm,
    /// Tells [`Core::busy_poll`] of work that is no activity, such as the answer of a peer.
    has_coordinated: Cell<bool>,
    counters: Arc<CoreCounters>,
    meter: Meter,
    sampler: Sampler,
    tracer: Tracer,
}

impl Core {
    pub fn new(
        node: Arc<LocalNode>,
        mut cluster: Coordinator,
        view: Arc<View>,
        security: Arc<Security>,
    ) -> Rc<Self> {
        let settings = &node.settings;
        let (id, cores) = (cluster.config().core, cluster.config().cores);
        let (now, wall) = (node.clock.now(), runtime::wall_time());
        let counters = Arc::clone(&node.counters[id.index()]);
        let timeouts = limits::timeouts(settings);
        let timeout = settings.peer_timeout;
        let client_budget = Rc::new(CoreBudget::new(Arc::clone(&node.buffers)));
        let handshakes_max = settings.handshakes.div_ceil(cores.get());
        let rto_min = settings.peer_rto_min;
        let bulk_dialing = dialing(timeout, BULK_TIMEOUTS * timeout, rto_min, &security);
        let dialing = dialing(timeout, timeout, rto_min, &security);
        let steering = Some(peer_links::steering(id, cores));
        let stream = StreamId {
            process: view.process(),
            core: id.index() as u16,
        };
        let pubsub = PubSub::new((stream, cores), settings, &client_budget, &counters);
        let polling = Polling::new(&node, &view, &client_budget, &counters);
        (cluster.local_mut().shard_mut()).log_changes(&node.change_logs[id.index()]);
        let slot_map = node.cluster_port.as_ref();
        let slot_map = slot_map.map(|own| {
            CurrentMap::new(
                id,
                cores,
                settings.heartbeat,
                SlotMap::of(&view, own, settings),
                Arc::clone(&node.map_reads),
            )
        });
        Rc::new(Self {
            id,
            cores,
            cluster: RefCell::new(cluster),
            view: RefCell::new(Rc::new(view)),
            calendar: Cell::new(Calendar::new(wall, now)),
            started: Instant::now(),

            siblings: cores
                .cores()
                .map(|_| Sibling::new(cores.get(), settings.mailbox_depth))
                .collect(),
            waiting: RefCell::default(),
            finished: Cell::default(),
            copy_budget: CopyBudget::of(Arc::clone(&node.buffers)),

            clients: Shared::counting(
                limits::clients(settings),
                Rc::clone(&client_budget),
                &counters,
            ),
            redis: Shared::counting(
                limits::clients(settings),
                Rc::clone(&client_budget),
                &counters,
            ),
            memcached: Shared::counting(limits::clients(settings), client_budget, &counters),
            deadlines: Deadlines::new(timeouts),
            register: Register::default(),
            size_at_loan: Cell::new(0),
            slot_map,
            over_limit: accept::over_limit_deadlines(timeouts),
            handshakes: Handshakes::new(handshakes_max),
            listings: Credits::new(SCANS_MAX),
            peer_listings: Credits::new(SCANS_MAX),
            prefetcher: Prefetcher::default(),
            pubsub,
            announcing: Announcing::new(stream),
            polling,
            targets: Targets::default(),

            peer_links: PeerLinks::default(),
            peer_terms: Cell::new(0),
            nudges: nudges::NudgeTimer::default(),
            dirty: Cell::default(),
            calls: PeerCalls::new(&dialing, steering, IDLE_CALLS_MAX),
            bulk_calls: PeerCalls::new(&bulk_dialing, steering, IDLE_CALLS_MAX),
            listing_calls: PeerCalls::new(&bulk_dialing, None, 0),
            dialing,
            bulk_dialing,
            peers: Shared::new(
                limits::peers(settings),
                Rc::new(CoreBudget::new(Arc::clone(&node.peer_buffers))),
            ),
            peer_answers: Rc::new(CoreBudget::new(Arc::clone(&node.peer_answers))),
            peer_connections: Deadlines::new(limits::peer_timeouts(settings)),
            peer_handshakes: Handshakes::new(handshakes_max),

            idle: Idle::default(),
            peers_alarm: Alarm::default(),
            has_coordinated: Cell::new(false),
            meter: Meter::new(id, Arc::clone(&counters), settings, node.clock.clone()),
            counters,
            sampler: Sampler::new(),
            tracer: node.tracing.tracer(),
            access: AccessControl::new(security, node.verifiers.clone(), wall),
            node,
        })
    }

    pub async fn run(
        self: Rc<Self>,
        listeners: Vec<(ClientPort, Listener)>,
        peer_listener: Listener,
        mut inbox: Receiver<CoreMessage>,
    ) {
        self.lend_free_memory();
        let closers: Vec<_> = listeners.iter().map(|(_, one)| one.aborter()).collect();
        for (port, listener) in listeners {
            runtime::spawn(Rc::clone(&self).accept(port, listener));
        }
        runtime::spawn(PeerService::accept(Rc::clone(&self), peer_listener));
        runtime::spawn(Rc::clone(&self).prefetch_for_all());
        runtime::spawn(Rc::clone(&self).tick());
        runtime::spawn(Rc::clone(&self).cluster_tick());
        runtime::spawn(Rc::clone(&self).busy_poll());
        let core = Rc::clone(&self);
        runtime::spawn(async move { core.nudges.run(|now| core.peer_links.nudge(now)).await });
        runtime::spawn(Rc::clone(&self).publish_key_events());
        runtime::spawn(Rc::clone(&self).follow_interests());
        let mut messages = Vec::new();
        loop {
            inbox.recv_many(&mut messages).await;
            self.note_activity();
            let piece = self.meter.begin_lightly(Work::Mailbox);
            for message in messages.drain(..) {
                match message {
                    CoreMessage::Ask(task, reply_to) => {
                        self.run_for(task, reply_to, self.meter.began_at(&piece));
                    }
                    CoreMessage::Done(task, reply_to) => self.task_returned(task, reply_to),
                    CoreMessage::Adopt(port, stream) => self.adopt(port, stream),
                    CoreMessage::View(known, _) => {
                        let (view, tag_marks) = *known;
                        self.follow_tag_marks(tag_marks);
                        self.set_view(view);
                    }
                    CoreMessage::Security(security, _) => self.set_security(security),
                    CoreMessage::Admin(request) => self.handle_admin(request),
                    CoreMessage::Forget(what, told) => {
                        let mut cluster = self.cluster.borrow_mut();
                        let _ = told.send(cluster.local_mut().forget(&what, self.now()));
                    }
                    CoreMessage::Reached(tag_marks, told) => {
                        let newest = self.cluster.borrow().local().newest();
                        self.follow_tag_marks(*tag_marks);
                        let _ = told.send(newest);
                    }
                    CoreMessage::Shrink => {
                        let core = Rc::clone(&self);
                        runtime::spawn(async move { core.follow_memory_limit().await });
                    }
                    CoreMessage::Stop => {
                        closers.iter().for_each(Aborter::shutdown_both);
                        self.deadlines.stop();
                        self.over_limit.stop();
                        self.cluster.borrow_mut().leases_mut().wake_everybody();
                        self.report_if_drained();
                    }
                    CoreMessage::Exit => return,
                }
            }
            self.after_cluster();
            self.meter.end(piece);
        }
    }

    /// Which core it is.
    pub fn id(&self) -> CoreId {
        self.id
    }

    /// Hands over the file in which its items are kept while the node is stopped.
    ///
    /// # Errors
    ///
    /// The first that `write` returns.
    pub fn save<E>(
        &self,
        checkpoint: &Checkpoint,
        write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.cluster
            .borrow_mut()
            .save(checkpoint, self.now(), write)
    }

    async fn prefetch_for_all(self: Rc<Self>) {
        let run = self.prefetcher.run(|hashes| {
            let cluster = self.cluster.borrow();
            let shard = cluster.local().shard();
            hashes
                .chunks(PREFETCHED_MAX)
                .for_each(|hashes| shard.prefetch(hashes));
        });
        match run.await {}
    }

    fn now(&self) -> UnixMs {
        self.node.clock.now()
    }

    fn view(&self) -> LocalView {
        Rc::clone(&self.view.borrow())
    }

    /// Calls `respond` with what responses depend on besides the request.
    #[inline]
    fn with_context<R>(&self, now: UnixMs, respond: impl FnOnce(&Context<'_>) -> R) -> R {
        respond(&self.context(&self.view(), &self.calendar.get(), now))
    }

    #[inline]
    fn context<'a>(&'a self, view: &'a View, calendar: &'a Calendar, now: UnixMs) -> Context<'a> {
        Context {
            settings: &self.node.settings,
            view,
            now,
            calendar,
            draining: self.is_draining(),
            caller: None,
        }
    }

    /// Counts a client's request, and calls `handle` with what it needs.
    #[inline]
    fn with_cluster<F: Format, R>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        handle: impl FnOnce(&mut Coordinator, &mut Pipeline<F>, &Context<'_>) -> R,
    ) -> R {
        self.counters.requests.add(1);
        let now = pipeline.began.get_or_insert_with(|| self.meter.now()).1;
        let caller = state.session.caller().identity();
        let caller = caller.as_deref().map(|caller| &**caller);
        self.with_context(now, |context| {
            let context = Context { caller, ..*context };
            handle(&mut self.cluster.borrow_mut(), pipeline, &context)
        })
    }

    /// Counts the values that the store has dropped and responses still carry.
    fn count_lent(&self) {
        let lent = self.cluster.borrow().local().shard().lent_bytes();
        self.clients.budget.set_lent(lent);
    }

    fn set_view(self: &Rc<Self>, view: Arc<View>) {
        let piece = self.meter.begin(Work::View);
        // Cluster time steps when the node joins, and absolute expiries are converted to it.
        self.update_calendar(self.now());
        let old = self.view.replace(Rc::new(Arc::clone(&view)));
        self.cluster
            .borrow_mut()
            .set_view(Arc::clone(&view), self.now());
        self.peer_terms.update(|it| it + 1);
        self.peer_links.follow(self, &view);
        for calls in [&self.calls, &self.bulk_calls, &self.listing_calls] {
            calls.follow(&view);
        }
        self.follow_subscribers(&view);
        if !view.differs_only_in_marks(&old) {
            self.follow_topology(&old, &view);
            self.follow_listeners(&old, &view);
        }
        self.publish();
        self.meter.end(piece);
    }

    fn set_security(&self, security: Arc<Security>) {
        for dialing in [&self.dialing, &self.bulk_dialing] {
            dialing.auth.replace(security.peer_auth.clone());
        }
        self.peer_terms.update(|it| it + 1);
        self.access.set_security(security);
    }

    /// Carries out what the coordinator asks for: returns finished batches to their cores, and
    /// wakes connections.
    fn after_cluster(&self) {
        self.has_coordinated.set(true);
        (self.clients.budget.backlog()).update(self.cluster.borrow().delayed_writes());
        self.note_key_events();
        self.follow_shard_size();
        if !self.cluster.borrow().has_output() {
            return;
        }
        let mut finished = self.finished.take();
        let mut dirty = self.dirty.take();
        let mut woken = Vec::new();
        {
            let mut cluster = self.cluster.borrow_mut();
            cluster.take_finished(&mut finished);
            cluster.take_dirty(&mut dirty);
            cluster.leases_mut().take_woken(&mut woken);
        }
        for (batch, reply_to) in finished.drain(..) {
            let task = Task::Batch(batch);
            if reply_to.core == self.id {
                self.deliver(reply_to.reply, Some(task));
            } else {
                self.send(reply_to.core, CoreMessage::Done(task, reply_to));
            }
        }
        for connection in woken {
            self.deliver(connection, None);
        }
        for (node, lane) in dirty.drain(..) {
            self.peer_links.wake(node, lane);
        }
        self.finished.replace(finished);
        self.dirty.replace(dirty);
    }

    fn is_draining(&self) -> bool {
        self.node.draining.load(Ordering::Relaxed)
    }

    fn report_if_drained(&self) {
        if self.deadlines.stopping() && self.deadlines.open() == 0 {
            let _ = self.node.events.send(Event::Drained(self.id));
        }
    }
}
