//! A data core: one thread with its shard, its listeners and its mailbox.
//!
//! [`Core`] assembles these parts, and passes them the messages of other threads. Each part keeps its state to
//! itself, and holds only parts below it.
//!
//! | part | job |
//! |---|---|
//! | [`ticks`], [`admin`], [`inspect`], [`busy_poll`] | the core's own work: periodic, for the management listener, and polling |
//! | [`serving`] | serves clients |
//! | [`peer_service`] | serves other nodes |
//! | [`messaging`] | delivers messages, key events and invalidations |
//! | [`peers`] | sends to other nodes |
//! | [`other_cores`] | has commands carried out by the cores that own their keys |
//! | [`register`] | lists and closes the connections of clients |
//! | [`mod@env`] | what all parts above share: the coordinator, the view, the time and the budgets |
//! | [`observation`] | measures |
//! | [`connection`] | the state of one connection |
//!
//! All tasks of a core run on its one thread, so the shard needs no lock; no borrow of it is held across
//! an await.
//!
//! **No deadlocks.** A client batch may wait for other nodes, up to the peer timeout. A peer frame
//! runs immediately and never waits. Frames and listings have separate credits; if they shared
//! credits with client batches, two nodes could deadlock.
//!
//! **Stop.** On [`CoreMessage::Stop`] the listeners close, and connections after their next response.
//! When the last is gone the core reports `Event::Drained`, and goes on serving the other cores until
//! [`CoreMessage::Exit`].

pub mod admin;
mod busy_poll;
mod connection;
mod env;
pub mod inspect;
mod messaging;
mod observation;
mod other_cores;
pub mod peer_service;
mod peers;
mod register;
mod serving;
mod ticks;

pub use messaging::exchange::Exchange;
pub use observation::ranking::{Client, Shares};
pub use observation::sampling::Samples;
pub use other_cores::SCANS_MAX;
pub use peers::linger::Lingering;
pub use peers::{address_of, dialing};
pub use register::{Shed, Visit};
pub use serving::accept::OVER_LIMIT_MAX;
pub use serving::balance::Balancer;
pub use serving::client_port::ClientPort;

use std::rc::Rc;
use std::sync::Arc;

use super::LocalNode;
use super::messages::{CoreMessage, Task};
use super::security::Security;
use crate::clock::UnixMs;
use crate::cluster::membership::Checkpoint;
use crate::cluster::{Coordinator, View};
use crate::commands::{Batch, ReplyTo};
use crate::hash::CoreId;
use crate::runtime::{self, Aborter, Alarm, BootNs, Listener, Receiver};
use crate::store::TagMarks;
use crate::telemetry::work::Work;
use admin::ADMIN_REQUESTS_MAX;
use env::Env;
use messaging::Messaging;
use other_cores::OtherCores;
use peer_service::PeerListener;
use peers::Peers;
use register::Register;
use serving::Serving;
use serving::balance::MOVING_MAX;

/// How many messages a mailbox must hold on a node of `cores` cores, each of which may have `depth`
/// batches outstanding at the others (see [`other_cores`]).
pub fn mailbox_capacity(cores: usize, depth: usize) -> usize {
    const CONTROL: usize = 16 + ADMIN_REQUESTS_MAX;
    let of_each_core = 2 * other_cores::tasks_max(cores, depth) + env::handovers_max(cores);
    of_each_core * (cores - 1) + MOVING_MAX + CONTROL
}

pub struct Core {
    env: Rc<Env>,
    register: Rc<Register>,
    other_cores: Rc<OtherCores>,
    peers: Rc<Peers>,
    messaging: Rc<Messaging>,
    peer_listener: Rc<PeerListener>,
    serving: Rc<Serving>,
    /// Wakes [`Core::cluster_tick`] after the core was idle.
    peers_alarm: Alarm,
}

impl Core {
    pub fn new(
        node: Arc<LocalNode>,
        cluster: Coordinator,
        view: Arc<View>,
        security: Arc<Security>,
    ) -> Rc<Self> {
        let env = Env::new(node, cluster, view, security);
        let (register, other_cores) = (Register::new(&env), OtherCores::new(&env));
        let peers = Peers::new(&env);
        let messaging = Messaging::new(&env, &other_cores, &peers, &register);
        Rc::new(Self {
            peer_listener: PeerListener::new(&env, &other_cores, &register, &messaging),
            serving: Serving::new(&env, &other_cores, &peers, &register, &messaging),
            env,
            register,
            other_cores,
            peers,
            messaging,
            peers_alarm: Alarm::default(),
        })
    }

    pub async fn run(
        self: Rc<Self>,
        listeners: Vec<(ClientPort, Listener)>,
        peer_listener: Listener,
        mut inbox: Receiver<CoreMessage>,
    ) {
        self.env.lend_free_memory();
        let closers: Vec<_> = listeners.iter().map(|(_, one)| one.aborter()).collect();
        for (port, listener) in listeners {
            runtime::spawn(Rc::clone(&self.serving).accept(port, listener));
        }
        runtime::spawn(Rc::clone(&self.peer_listener).accept(peer_listener));
        runtime::spawn(Rc::clone(&self.serving).prefetch_for_all());
        runtime::spawn(Rc::clone(&self).tick());
        runtime::spawn(Rc::clone(&self).cluster_tick());
        runtime::spawn(Rc::clone(&self).busy_poll());
        runtime::spawn(Rc::clone(&self.peers).send_nudges());
        runtime::spawn(Rc::clone(&self.other_cores).carry_own_frames());
        runtime::spawn(Rc::clone(&self.messaging).publish_key_events());
        runtime::spawn(Rc::clone(&self.messaging).follow_interests());
        let mut messages = Vec::new();
        loop {
            inbox.recv_many(&mut messages).await;
            self.env.note_activity();
            let piece = self.env.meter.begin_lightly(Work::Mailbox);
            // A batch begins when the one before it has ended, so each reads the clock once.
            let mut last_end = Some(piece.began);
            for message in messages.drain(..) {
                let began = last_end.take();
                match message {
                    CoreMessage::Ask(task, reply_to) => {
                        last_end =
                            self.run_for(task, reply_to, began, self.env.meter.began_at(&piece));
                    }
                    CoreMessage::Done(task, reply_to) => {
                        self.other_cores.task_returned(task, reply_to)
                    }
                    CoreMessage::KeyEvents(events, _) => {
                        (self.env.cluster.borrow_mut().events_mut()).take_over(&events)
                    }
                    CoreMessage::Adopt(port, stream) => self.serving.adopt(port, stream),
                    CoreMessage::View(known, _) => {
                        let (view, tag_marks) = *known;
                        self.follow_tag_marks(tag_marks);
                        self.set_view(view);
                    }
                    CoreMessage::Security(security, _) => self.set_security(security),
                    CoreMessage::Admin(request) => self.handle_admin(request),
                    CoreMessage::Forget(what, told) => {
                        let mut cluster = self.env.cluster.borrow_mut();
                        let _ = told.send(cluster.local_mut().forget(&what, self.env.now()));
                    }
                    CoreMessage::Reached(tag_marks, told) => {
                        let newest = self.env.cluster.borrow().local().newest();
                        self.follow_tag_marks(*tag_marks);
                        let _ = told.send(newest);
                    }
                    CoreMessage::Shed(order) => self.register.shed(*order),
                    CoreMessage::Shrink => {
                        let core = Rc::clone(&self);
                        runtime::spawn(async move { core.env.follow_memory_limit().await });
                    }
                    CoreMessage::Stop => {
                        closers.iter().for_each(Aborter::shutdown_both);
                        self.serving.stop();
                    }
                    CoreMessage::Exit => return self.env.counters.ticks.set(0),
                }
            }
            self.env.after_cluster();
            self.env.meter.end(piece);
        }
    }

    /// Which core it is.
    pub fn id(&self) -> CoreId {
        self.env.id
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
        self.env
            .cluster
            .borrow_mut()
            .save(checkpoint, self.env.now(), write)
    }

    /// Carries out a task of another core, and sends it back. Returns when it has ended, if that was read.
    fn run_for(
        self: &Rc<Self>,
        task: Task,
        reply_to: ReplyTo,
        began: Option<BootNs>,
        now: UnixMs,
    ) -> Option<BootNs> {
        match task {
            Task::Batch(batch) if let Some(bytes) = self.env.room_for_batch(&batch) => {
                let core = Rc::clone(self);
                runtime::spawn(async move {
                    core.env.make_room(bytes).await;
                    let (began, now) = core.env.meter.now();
                    core.run_batch_for(batch, reply_to, began, now);
                    core.env.after_cluster();
                });
            }
            Task::Batch(batch) => {
                let began = began.unwrap_or_else(BootNs::now);
                return Some(self.run_batch_for(batch, reply_to, began, now));
            }
            Task::Frame(mut frame) => {
                frame.execute(&self.env);
                self.env.send(
                    reply_to.core,
                    CoreMessage::Done(Task::Frame(frame), reply_to),
                );
            }
            Task::Subscribers(mut exchange) => {
                let core = Rc::clone(self);
                runtime::spawn(async move {
                    exchange.tally = core.messaging.serve_subscribers(&exchange.request).await;
                    let done = CoreMessage::Done(Task::Subscribers(exchange), reply_to);
                    core.env.send(reply_to.core, done);
                });
            }
            Task::Clients(mut visit) => {
                let core = Rc::clone(self);
                runtime::spawn(async move {
                    visit.selected = core.register.visit_clients(&visit.query).await;
                    let done = CoreMessage::Done(Task::Clients(visit), reply_to);
                    core.env.send(reply_to.core, done);
                });
            }
            Task::Scan(id, mut scan) => {
                let core = Rc::clone(self);
                runtime::spawn(async move {
                    core.other_cores.scan(&mut scan).await;
                    core.env.send(
                        reply_to.core,
                        CoreMessage::Done(Task::Scan(id, scan), reply_to),
                    );
                });
            }
        }
        None
    }

    #[inline]
    fn run_batch_for(
        &self,
        batch: Box<Batch>,
        reply_to: ReplyTo,
        began: BootNs,
        now: UnixMs,
    ) -> BootNs {
        let env = &self.env;
        env.counters.operations_for_others.add(batch.len() as u64);
        let finished = env.cluster.borrow_mut().run(batch, reply_to, now);
        let ended = BootNs::now();
        match finished {
            Some(mut batch) => {
                batch.worked_ns = ended.ns_since(began);
                let done = CoreMessage::Done(Task::Batch(batch), reply_to);
                env.send(reply_to.core, done);
            }
            // It waits for other nodes, and `after_cluster` will send it back.
            None => env.cluster.borrow_mut().charge(ended.ns_since(began)),
        }
        ended
    }

    fn follow_tag_marks(&self, marks: TagMarks) {
        let mut cluster = self.env.cluster.borrow_mut();
        cluster.local_mut().follow_tag_marks(marks, self.env.now());
    }

    fn set_view(&self, view: Arc<View>) {
        let piece = self.env.meter.begin(Work::View);
        // Cluster time steps when the node joins, and absolute expiries are converted to it.
        self.env.update_calendar(self.env.now());
        let old = self.env.view.replace(Rc::new(Arc::clone(&view)));
        self.env
            .cluster
            .borrow_mut()
            .set_view(Arc::clone(&view), self.env.now());
        self.peer_listener.admit_again();
        self.peers.follow(&view);
        self.messaging.follow_subscribers(&view);
        if !view.differs_only_in_marks(&old) {
            observation::sampling::choose_counted_partitions(&mut self.env.cluster.borrow_mut());
            self.serving.follow_topology(&old, &view);
            self.messaging.follow_listeners(&view);
        }
        self.publish();
        self.env.meter.end(piece);
    }

    fn set_security(&self, security: Arc<Security>) {
        self.peers.set_security(&security);
        self.peer_listener.admit_again();
        self.env.access.set_security(security);
    }
}
