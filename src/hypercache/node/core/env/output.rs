//! Carries out what the coordinator asks for: returns finished batches to their cores, and wakes
//! connections and the tasks that send.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use super::Env;
use crate::cluster::NodeIx;
use crate::cluster::coordinator::Lane;
use crate::commands::{Batch, ReplyTo};
use crate::hash::CoreId;
use crate::node::messages::{CoreMessage, Task};
use crate::runtime::Alarm;

/// How many messages with key events a core may have in the mailboxes of the others. It publishes further ones itself.
pub fn handovers_max(cores: usize) -> usize {
    512_usize.div_ceil((cores - 1).clamp(1, 32))
}

#[derive(Default)]
pub struct Output {
    finished: Cell<Vec<(Box<Batch>, ReplyTo)>>,
    dirty: Cell<Vec<(NodeIx, Lane)>>,
    /// By node and lane.
    outboxes: RefCell<Vec<[Rc<Alarm>; 2]>>,
    /// Rings when the coordinator has key events.
    pub events: Alarm,
    /// Counts those messages.
    handovers: Arc<()>,
    /// Tells busy polling of work that is no activity, such as the answer of a peer.
    pub has_coordinated: Cell<bool>,
}

impl Output {
    /// A new alarm, which from now on rings when this outbox may have something to send.
    pub fn watch_outbox(&self, node: NodeIx, lane: Lane) -> Rc<Alarm> {
        let (alarm, mut outboxes) = (Rc::default(), self.outboxes.borrow_mut());
        if outboxes.len() <= node.index() {
            outboxes.resize_with(node.index() + 1, Default::default);
        }
        outboxes[node.index()][lane as usize] = Rc::clone(&alarm);
        alarm
    }
}

impl Env {
    /// Call it after the coordinator has handled anything.
    pub fn after_cluster(&self) {
        self.output.has_coordinated.set(true);
        (self.budget.backlog()).update(self.cluster.borrow().delayed_writes());
        self.note_key_events();
        self.follow_shard_size();
        if !self.cluster.borrow().has_output() {
            return;
        }
        let mut finished = self.output.finished.take();
        let mut dirty = self.output.dirty.take();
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
                self.connections.deliver(reply_to.reply, Some(task));
            } else {
                self.send(reply_to.core, CoreMessage::Done(task, reply_to));
            }
        }
        for connection in woken {
            self.connections.deliver(connection, None);
        }
        for (node, lane) in dirty.drain(..) {
            if let Some(lanes) = self.output.outboxes.borrow().get(node.index()) {
                lanes[lane as usize].ring();
            }
        }
        self.output.finished.replace(finished);
        self.output.dirty.replace(dirty);
    }

    /// Call it after the coordinator may have committed a write.
    #[inline]
    pub fn note_key_events(&self) {
        if self.cluster.borrow().events().has_of_others() {
            self.hand_over_key_events();
        }
        if self.cluster.borrow().events().queued() > 0 {
            self.output.events.ring();
        }
    }

    #[cold]
    fn hand_over_key_events(&self) {
        let (mut cluster, count) = (self.cluster.borrow_mut(), &self.output.handovers);
        for (core, events) in cluster.events_mut().take_of_others() {
            match Arc::strong_count(count) <= handovers_max(self.cores.get()) {
                true => self.send(
                    core,
                    CoreMessage::KeyEvents(events.into(), Arc::clone(count)),
                ),
                false => cluster.events_mut().take_over(&events),
            }
        }
    }

    /// Sends a message that holds a credit, so there is room for it.
    pub fn send(&self, to: CoreId, message: CoreMessage) {
        let sent = self.node.mailboxes[to.index()].try_send(message);
        // While the node stops, the other core may have ended already.
        if sent.is_err_and(|it| it.is_full()) {
            tracing::error!(
                core = to.index(),
                "a mailbox refused a message it has room for"
            );
        }
    }
}
