//! Publishes this core's key events, and tells all nodes which ones its subscribers want.
//! [`cluster::key_events`](crate::cluster::key_events) has the protocol.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Core;
use super::pubsub::Request;
use crate::cluster::key_events::{Choice, Listeners, Notice};
use crate::cluster::membership::State;
use crate::cluster::pubsub::StreamId;
use crate::cluster::{Feature, NodeIx, View};
use crate::commands::EventFlags;
use crate::runtime::{self, Alarm};

/// A client waits for a node to hear a notice for 1/N of the peer timeout.
const WAIT_SHARE: u32 = 10;

/// The pause after a notice has failed.
const RETRY: Duration = Duration::from_millis(100);

/// The state of one core.
pub(super) struct Announcing {
    listeners: RefCell<Listeners>,
    /// The nodes for which a task is sending notices.
    sending: RefCell<HashSet<NodeIx>>,
    /// Rings when the coordinator has events.
    alarm: Alarm,
}

impl Announcing {
    pub(super) fn new(core: StreamId) -> Self {
        Self {
            listeners: RefCell::new(Listeners::new(core)),
            sending: RefCell::default(),
            alarm: Alarm::default(),
        }
    }
}

impl Core {
    /// Call it after the coordinator may have committed a write.
    #[inline]
    pub(super) fn note_key_events(&self) {
        if self.cluster.borrow().events().queued() > 0 {
            self.announcing.alarm.ring();
        }
    }

    /// No client waits for this, so events add no round trip to a write.
    pub(super) async fn publish_key_events(self: Rc<Self>) {
        let state = self.own_connection();
        loop {
            self.announcing.alarm.rung().await;
            // Lets the writes of this turn share a batch.
            runtime::yield_to_io().await;
            let events = self.cluster.borrow_mut().events_mut().take();
            if !events.is_empty() {
                self.counters.key_events.add(events.len() as u64);
                self.send_messages(&state, Arc::new(events), None).await;
            }
        }
    }

    /// Tells the nodes of subscriptions that have ended.
    pub(super) async fn follow_interests(self: Rc<Self>) {
        loop {
            self.pubsub.broker.interests_changed.rung().await;
            self.renew_notice(Choice::default());
        }
    }

    /// See [`JobService::listen`](crate::clients::job::JobService::listen).
    pub(super) async fn listen(self: &Rc<Self>, choice: Choice) -> Choice {
        self.renew_notice(choice);
        let (began, listeners) = (Instant::now(), &self.announcing.listeners);
        let is_awaited = |view: &View| {
            let mut alive = view.nodes().filter(|(_, node)| node.state == State::Alive);
            view.supports(Feature::KeyEvents)
                && alive.any(|(_, node)| listeners.borrow().is_behind(node.process))
        };
        let limit = self.node.settings.peer_timeout / WAIT_SHARE;
        while is_awaited(&self.view()) && began.elapsed() < limit {
            runtime::sleep(Duration::from_millis(1)).await;
        }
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

    pub(super) fn follow_listeners(self: &Rc<Self>, old: &View, view: &View) {
        let has_lost = (self.announcing.listeners.borrow_mut()).retain(|it| view.knows(it));
        let [had_events, has_events] = [old, view].map(|it| it.supports(Feature::KeyEvents));
        if !has_events && self.cluster.borrow().events().is_on() {
            self.pubsub.broker.disconnect_listeners();
        }
        if has_lost || had_events != has_events {
            self.apply_listeners();
        }
        self.send_notices();
    }

    fn apply_listeners(&self) {
        let listeners = self.announcing.listeners.borrow();
        let flags = match self.view().supports(Feature::KeyEvents) {
            true => (listeners.choice()).flags_or(self.node.settings.redis_key_events),
            false => EventFlags::default(),
        };
        (self.cluster.borrow_mut()).listen(flags, &listeners.interests(), self.now());
    }

    /// Whether a node, which may be this one, can be sent a notice that it lacks.
    fn lacks_notice(&self, node: NodeIx) -> bool {
        let (view, listeners) = (self.view(), self.announcing.listeners.borrow());
        view.supports(Feature::KeyEvents)
            && view.reachable(node)
            && (view.node(node)).is_some_and(|it| listeners.is_behind(it.process))
    }

    /// Starts a task for each node that lacks the notice and has none.
    fn send_notices(self: &Rc<Self>) {
        for (node, _) in self.view().nodes() {
            if self.lacks_notice(node) && self.announcing.sending.borrow_mut().insert(node) {
                let core = Rc::clone(self);
                runtime::spawn(async move {
                    while core.lacks_notice(node) {
                        core.send_notice(node).await;
                    }
                    core.announcing.sending.borrow_mut().remove(&node);
                });
            }
        }
    }

    async fn send_notice(self: &Rc<Self>, node: NodeIx) {
        let listeners = &self.announcing.listeners;
        let process = self.view().node(node).map(|node| node.process);
        let notice = Arc::new(listeners.borrow().notice().clone());
        let heard = self.ask_node(node, Request::Hear(Arc::clone(&notice)));
        match heard.await.and(process) {
            Some(process) => listeners.borrow_mut().told(process, &notice),
            None => runtime::sleep(RETRY).await,
        }
    }
}
