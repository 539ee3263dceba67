//! Takes published messages to the subscribers on this core, on the other cores, and on other nodes.
//!
//! A publisher waits until the cores of its node and the prompt nodes have queued its messages, so
//! its next ones cannot overtake them. It never waits for a subscriber. Only cores that have
//! subscribers are asked. [`cluster::pubsub`](crate::cluster::pubsub) has the protocol between nodes.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::Messaging;
use super::exchange::{Exchange, Request, Tally};
use crate::budget::ConnectionBudget;
use crate::cluster::coordinator::Lane;
use crate::cluster::membership::State;
use crate::cluster::pubsub::{
    Broadcast, BroadcastLimits, Census, Counts, Messages, Question, Sequence, StreamId, Streams,
};
use crate::cluster::view::Node;
use crate::cluster::{NodeIx, View};
use crate::commit_order::Ticket;
use crate::hash::CoreId;
use crate::node::access::Session;
use crate::node::core::connection::ConnectionState;
use crate::node::core::env::Env;
use crate::node::core::peers::PeerTasks;
use crate::node::messages::Task;
use crate::node::security::ListenerKind;
use crate::peers::{LISTENERS_PATH, MESSAGES_PATH, RELAYS_PATH, SUBSCRIPTIONS_PATH};
use crate::redis::cluster::scope::CensusScope;
use crate::redis::messaging::Broker;
use crate::runtime::{self, BootNs, Credits};

/// A publisher waits for a node for 1/N of the peer timeout.
const WAIT_SHARE: u32 = 10;

/// The cores' logs for lagging nodes take 1/N of the buffer limit.
const LOG_SHARE: usize = 8;

/// The pause after a frame has failed.
const RETRY: Duration = Duration::from_millis(200);

/// After delivering this many bytes, a core lets its other tasks run.
const WORK_PER_TURN: usize = 256 << 10;

/// With fewer subscriptions on a core, a delivery is too little work to read the clock for.
const TIMED_SUBSCRIPTIONS_MIN: u64 = 16;

/// The pub/sub state of one core.
pub(super) struct PubSub {
    /// Names this core in the cluster.
    pub(super) stream: StreamId,
    pub(super) broker: Rc<Broker>,
    /// How long a publisher waits for a node.
    pub(super) wait: Duration,
    streams: RefCell<Streams>,
    /// One delivery at a time, so that one that has yielded is not overtaken.
    turn: Credits,
    broadcast: RefCell<Broadcast>,
    log_budget: RefCell<ConnectionBudget>,
    sending: PeerTasks,
    /// Publishers that wait for other nodes.
    waiting: RefCell<Vec<Waker>>,
    was_fenced: Cell<bool>,
}

impl PubSub {
    pub(super) fn new(env: &Env, stream: StreamId) -> Self {
        let settings = &env.node.settings;
        let limits = BroadcastLimits {
            wait_ms: (settings.peer_timeout / WAIT_SHARE).as_millis().max(1) as u64,
            bytes_max: settings.buffer_limit.0 as usize / LOG_SHARE / env.cores.get(),
        };
        Self {
            stream,
            broker: Rc::new(Broker::new(&env.budget, &env.counters)),
            wait: Duration::from_millis(limits.wait_ms),
            streams: RefCell::default(),
            turn: Credits::new(1),
            broadcast: RefCell::new(Broadcast::new(stream, limits)),
            log_budget: RefCell::new(ConnectionBudget::new(Rc::clone(&env.budget))),
            sending: PeerTasks::default(),
            waiting: RefCell::default(),
            was_fenced: Cell::new(false),
        }
    }

    /// The nodes that publishers wait for.
    pub(super) fn prompt_nodes(&self, now_ms: u64) -> Vec<NodeIx> {
        self.broadcast.borrow().prompt(now_ms).collect()
    }

    /// Called when the log has changed.
    fn account(&self) {
        let bytes = self.broadcast.borrow().bytes();
        self.log_budget.borrow_mut().hold(bytes);
    }
}

/// The other nodes.
fn peers(view: &View) -> impl Iterator<Item = (NodeIx, &Node)> {
    view.nodes().filter(|(ix, _)| *ix != view.me())
}

impl Messaging {
    /// The state with which a task that serves no connection asks other cores.
    pub(super) fn own_connection(&self) -> ConnectionState {
        self.env
            .connections
            .open(Session::in_the_clear(ListenerKind::Peer))
    }

    /// Has all cores of a node, which may be this one, carry out a [`Request::Hear`] or [`Request::Relay`].
    /// Returns whether any counted it; `None` if the node did not answer.
    pub(super) async fn ask_node(self: &Rc<Self>, node: NodeIx, request: Request) -> Option<bool> {
        let counts = if node == self.env.view().me() {
            let state = self.own_connection();
            self.ask_subscribed_cores(&state, request).await.counts
        } else {
            let (path, body) = match request {
                Request::Hear(notice) => (LISTENERS_PATH, notice.encode()),
                Request::Relay(relay) => (RELAYS_PATH, relay.encode()),
                _ => return None,
            };
            let answer = self.peers.post(Lane::Data, node, path, &body).await;
            Counts::decode(&answer.ok()?).ok()?
        };
        Some(counts.0.iter().any(|&count| count > 0))
    }

    pub fn follow_subscribers(self: &Rc<Self>, view: &View) {
        let pubsub = &self.pubsub;
        let processes = peers(view).map(|(ix, node)| (ix, node.process));
        (pubsub.broadcast.borrow_mut()).follow(processes, self.env.uptime_ms());
        (pubsub.streams.borrow_mut()).retain(|process| view.knows(process));
        if !pubsub.was_fenced.replace(view.fenced()) && view.fenced() {
            // The other nodes could report the loss only once they reach this one again.
            pubsub.broker.disconnect(Duration::MAX);
        }
        self.send_frames();
    }

    /// Publishes messages, and returns how many subscribers got each.
    pub async fn send_messages(
        self: &Rc<Self>,
        state: &ConnectionState,
        messages: Arc<Messages>,
        mut ticket: Option<Ticket>,
    ) -> Counts {
        if let Some(ticket) = &mut ticket {
            ticket.wait(self.env.id).await;
            self.follow_earlier_writes(ticket).await;
        }
        self.env.node.lingering.flush().await;
        let batch = (self.pubsub.broadcast.borrow_mut()).publish(&messages, self.env.uptime_ms());
        if batch.is_some() {
            self.send_frames();
        }
        let here = self.ask_subscribed_cores(state, Request::Deliver(messages));
        let mut counts = here.await.counts;
        let _until_other_nodes_have_them = ticket.map(|ticket| ticket.delivered(self.env.id));
        if let Some(batch) = batch {
            counts.add(&self.counts_elsewhere(batch).await.0);
        }
        counts
    }

    async fn counts_elsewhere(&self, batch: Sequence) -> Counts {
        loop {
            let now_ms = self.env.uptime_ms();
            let polled = (self.pubsub.broadcast.borrow_mut()).poll_counts(batch, now_ms);
            let until_ms = match polled {
                Ok(counts) => return counts,
                Err(until_ms) => until_ms,
            };
            let mut has_waited = false;
            let frame_ended = poll_fn(|context| {
                if std::mem::replace(&mut has_waited, true) {
                    return Poll::Ready(());
                }
                (self.pubsub.waiting.borrow_mut()).push(context.waker().clone());
                Poll::Pending
            });
            runtime::timeout(Duration::from_millis(until_ms - now_ms), frame_ended).await;
        }
    }

    /// Starts a task for each node that is behind and has none.
    fn send_frames(self: &Rc<Self>) {
        self.pubsub.account();
        for node in self.pubsub.broadcast.borrow().behind() {
            let messaging = Rc::clone(self);
            self.pubsub.sending.start(node, async move {
                // Lets the publishers of this turn share a frame.
                runtime::yield_to_io().await;
                while messaging.send_frame(node).await {}
            });
        }
    }

    /// False if the node is not behind.
    async fn send_frame(&self, node: NodeIx) -> bool {
        let pubsub = &self.pubsub;
        let polled = pubsub
            .broadcast
            .borrow()
            .poll_frame(node, self.env.uptime_ms());
        let Some((ticket, frame)) = polled else {
            return false;
        };
        let answer = self
            .peers
            .post(Lane::Bulk, node, MESSAGES_PATH, &frame)
            .await;
        drop(frame);
        let counts = answer.ok().and_then(|it| Counts::decode(&it).ok());
        match &counts {
            Some(counts) => {
                (pubsub.broadcast.borrow_mut()).answered(&ticket, counts, self.env.uptime_ms());
            }
            None => (pubsub.broadcast.borrow_mut()).failed(&ticket, self.env.uptime_ms()),
        }
        pubsub.account();
        pubsub.waiting.take().into_iter().for_each(Waker::wake);
        if counts.is_none() {
            runtime::sleep(RETRY).await;
        }
        true
    }

    /// Counts the subscribers in a scope: of this node, and of the live nodes that answer in time.
    pub async fn census(
        self: &Rc<Self>,
        state: &ConnectionState,
        question: Arc<Question>,
        scope: CensusScope,
    ) -> Census {
        let view = self.env.view();
        let live = peers(&view)
            .filter(|(ix, node)| node.state == State::Alive && !scope.skipped_nodes.contains(ix));
        let mut answers = self.peers.ask_each(
            live.map(|(ix, _)| ix),
            SUBSCRIPTIONS_PATH,
            &question.encode(),
        );
        let request = Request::Count(question);
        let mut census = match scope.skips_other_cores {
            true => self.serve_subscribers(&request).await.census,
            false => self.ask_subscribed_cores(state, request).await.census,
        };
        while let Some(answer) = answers.next().await {
            if let Ok(bytes) = answer {
                census.add(Census::decode(&bytes).unwrap_or_default());
            }
        }
        census
    }

    /// Has each core of this node that has subscribers carry out a request.
    pub async fn ask_subscribed_cores(
        self: &Rc<Self>,
        state: &ConnectionState,
        request: Request,
    ) -> Tally {
        // A client learns of a subscription through sockets, which order this load after its store.
        let has_subscribers =
            |core: CoreId| self.env.node.counters[core.index()].subscriptions.get() > 0;
        let is_for_all = matches!(request, Request::Hear(_) | Request::Relay(_));
        for core in self.env.cores.cores() {
            if core != self.env.id && (is_for_all || has_subscribers(core)) {
                let (request, tally) = (request.clone(), Tally::default());
                let task = Task::Subscribers(Box::new(Exchange { request, tally }));
                self.other_cores.ask(state, core, task).await;
            }
        }
        let mut total = self.serve_subscribers(&request).await;
        for task in state.answers.take().await {
            if let Task::Subscribers(exchange) = task {
                total.counts.add(&exchange.tally.counts.0);
                total.census.add(exchange.tally.census);
                total.worked_ns += exchange.tally.worked_ns;
            }
        }
        state.add_work(total.worked_ns);
        total
    }

    /// Carries out a request on this core.
    pub async fn serve_subscribers(self: &Rc<Self>, request: &Request) -> Tally {
        let (pubsub, mut tally) = (&self.pubsub, Tally::default());
        let _turn = pubsub.turn.acquire(1).await;
        match request {
            Request::Count(question) => tally.census = pubsub.broker.census(question),
            Request::Hear(notice) => self.hear(notice),
            Request::Relay(relay) => tally.counts = Counts(vec![self.receive_relay(relay).into()]),
            Request::Deliver(messages) => {
                let batches = std::slice::from_ref(&**messages);
                (tally.counts, tally.worked_ns) =
                    self.deliver_messages(batches, messages.len()).await;
            }
            Request::Receive(frame) => {
                let accepted = pubsub.streams.borrow_mut().accept(frame);
                if let Some(age) = accepted.loss_age_ms.map(Duration::from_millis)
                    && let Some(published) = self.env.started.elapsed().checked_sub(age)
                {
                    pubsub.broker.disconnect(published);
                }
                let delivered = self.deliver_messages(accepted.batches, frame.message_count());
                (tally.counts, tally.worked_ns) = delivered.await;
            }
        }
        tally
    }

    /// Returns `total` counts, of which the last are those of `batches`, and the nanoseconds of the work.
    async fn deliver_messages(&self, batches: &[Messages], total: usize) -> (Counts, u64) {
        let (mut counts, subscriptions) =
            (Counts::zeros(total), self.env.counters.subscriptions.get());
        if subscriptions == 0 {
            return (counts, 0);
        }
        let repeated = total - batches.iter().map(Messages::len).sum::<usize>();
        let messages = batches.iter().flat_map(Messages::iter);
        let begin = || (subscriptions >= TIMED_SUBSCRIPTIONS_MIN).then(BootNs::now);
        let (mut work, mut began, mut worked_ns) = (0, begin(), 0);
        for (count, message) in counts.0[repeated..].iter_mut().zip(messages) {
            if work >= WORK_PER_TURN {
                worked_ns += began.map_or(0, |it| it.elapsed_ns());
                runtime::yield_to_io().await;
                (work, began) = (0, begin());
            }
            let delivery = self.pubsub.broker.deliver(message);
            *count = delivery.receivers;
            work += delivery.work;
        }
        (counts, worked_ns + began.map_or(0, |it| it.elapsed_ns()))
    }
}
