//! Publishes this core's key events, and tells all nodes which ones its subscribers want.
//! [`cluster::key_events`](crate::cluster::key_events) has the protocol.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::Messaging;
use super::exchange::Request;
use crate::cluster::key_events::{Choice, Listeners, Notice};
use crate::cluster::membership::State;
use crate::cluster::pubsub::StreamId;
use crate::cluster::{NodeIx, View};
use crate::node::core::peers::PeerTasks;
use crate::runtime;

/// A client waits for a node to hear a notice for 1/N of the peer timeout.
const WAIT_SHARE: u32 = 10;

/// The pause after a notice has failed.
const RETRY: Duration = Duration::from_millis(100);

/// The state of one core.
pub(super) struct Announcing {
    listeners: RefCell<Listeners>,
    sending: PeerTasks,
}

impl Announcing {
    pub(super) fn new(core: StreamId) -> Self {
        Self {
            listeners: RefCell::new(Listeners::new(core)),
            sending: PeerTasks::default(),
        }
    }
}

impl Messaging {
    /// No client waits for this, so events add no round trip to a write.
    pub async fn publish_key_events(self: Rc<Self>) {
        let state = self.own_connection();
        loop {
            self.env.output.events.rung().await;
            // Lets the writes of this turn share a batch.
            runtime::yield_to_io().await;
            let events = self.env.cluster.borrow_mut().events_mut().take();
            if !events.is_empty() {
                self.env.counters.key_events.add(events.len() as u64);
                self.send_messages(&state, Arc::new(events), None).await;
            }
        }
    }

    /// Tells all nodes when a subscription ends.
    pub async fn follow_interests(self: Rc<Self>) {
        loop {
            self.pubsub.broker.interests_changed.rung().await;
            self.renew_notice(Choice::default());
        }
    }

    /// See [`JobService::listen`](crate::job::JobService::listen).
    pub async fn listen(self: &Rc<Self>, choice: Choice) -> Choice {
        self.renew_notice(choice);
        let listeners = &self.announcing.listeners;
        let is_awaited = |view: &View| {
            let mut alive = view.nodes().filter(|(_, node)| node.state == State::Alive);
            alive.any(|(_, node)| listeners.borrow().is_behind(node.process))
        };
        let limit = self.env.node.settings.peer_timeout / WAIT_SHARE;
        runtime::wait_until(limit, || !is_awaited(&self.env.view())).await;
        listeners.borrow().choice()
    }

    fn renew_notice(self: &Rc<Self>, choice: Choice) {
        let interests = self.pubsub.broker.interests();
        (self.announcing.listeners.borrow_mut()).set_own(interests, choice);
        self.send_notices();
    }

    pub(super) fn hear(self: &Rc<Self>, notice: &Notice) {
        self.announcing.listeners.borrow_mut().hear(notice);
        self.apply_listeners();
        self.send_notices();
    }

    pub fn follow_listeners(self: &Rc<Self>, view: &View) {
        let has_lost = (self.announcing.listeners.borrow_mut()).retain(|it| view.knows(it));
        if has_lost {
            self.apply_listeners();
        }
        self.send_notices();
    }

    fn apply_listeners(&self) {
        let listeners = self.announcing.listeners.borrow();
        let flags = (listeners.choice()).flags_or(self.env.node.settings.redis_key_events);
        (self.env.cluster.borrow_mut()).listen(flags, &listeners.interests(), self.env.now());
    }

    /// Whether a node, which may be this one, can be sent a notice that it lacks.
    fn lacks_notice(&self, node: NodeIx) -> bool {
        let (view, listeners) = (self.env.view(), self.announcing.listeners.borrow());
        view.reachable(node) && (view.node(node)).is_some_and(|it| listeners.is_behind(it.process))
    }

    /// Starts a task for each node that lacks the notice and has none.
    fn send_notices(self: &Rc<Self>) {
        for (node, _) in self.env.view().nodes() {
            if self.lacks_notice(node) {
                let messaging = Rc::clone(self);
                self.announcing.sending.start(node, async move {
                    while messaging.lacks_notice(node) {
                        messaging.send_notice(node).await;
                    }
                });
            }
        }
    }

    async fn send_notice(self: &Rc<Self>, node: NodeIx) {
        let listeners = &self.announcing.listeners;
        let process = self.env.view().node(node).map(|node| node.process);
        let notice = Arc::new(listeners.borrow().notice().clone());
        let heard = self.ask_node(node, Request::Hear(Arc::clone(&notice)));
        match heard.await.and(process) {
            Some(process) => listeners.borrow_mut().told(process, &notice),
            None => runtime::sleep(RETRY).await,
        }
    }
}
