//! Polls all nodes for their changes while this core has tracking clients.
//! [`cluster::tracking`](crate::cluster::tracking) has the protocol.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Core;
use crate::budget::CoreBudget;
use crate::clients::redis::messaging::{Home, Invalidator};
use crate::cluster::tracking::{Changes, POLL_MS, Poll};
use crate::cluster::{NodeIx, View};
use crate::node::LocalNode;
use crate::peers::CHANGES_PATH;
use crate::runtime;
use crate::telemetry::counters::CoreCounters;
use crate::telemetry::work::Work;

/// The cores' tables of tracked keys take 1/N of the buffer limit.
const TABLE_SHARE: usize = 8;

/// The first clients wait for the first polls for at most 1/N of the peer timeout.
const START_SHARE: u32 = 10;

/// How long a script waits for the reports of its own writes. A later one invalidates needlessly.
const PROMPT_MS: u64 = 50;

/// The pause after a poll has failed.
const RETRY: Duration = Duration::from_millis(100);

/// The tracking state of one core.
pub(super) struct Polling {
    pub(super) invalidator: Rc<Invalidator>,
    /// Since when the task runs.
    began: Cell<Option<Instant>>,
    in_flight: RefCell<HashSet<NodeIx>>,
}

impl Polling {
    pub(super) fn new(
        node: &LocalNode,
        view: &View,
        budget: &Rc<CoreBudget>,
        counters: &Arc<CoreCounters>,
    ) -> Self {
        let home = Home {
            node: view.me(),
            process: view.process(),
            logs: node.change_logs.clone(),
        };
        let bytes_max = node.settings.buffer_limit.0 as usize / TABLE_SHARE / home.logs.len();
        Self {
            invalidator: Rc::new(Invalidator::new(home, bytes_max, budget, counters)),
            began: Cell::new(None),
            in_flight: RefCell::default(),
        }
    }
}

impl Core {
    /// Called for each client that has turned tracking on. Waits for the first answers, which would
    /// invalidate its first reads.
    pub(super) async fn start_polling(self: &Rc<Self>) {
        let polling = &self.polling;
        let began = polling.began.get().unwrap_or_else(|| {
            let core = Rc::clone(self);
            self.poll_changes();
            runtime::spawn(async move {
                runtime::sleep(Duration::from_millis(POLL_MS)).await;
                while core.poll_changes() {
                    runtime::sleep(Duration::from_millis(POLL_MS)).await;
                }
                core.polling.began.set(None);
            });
            Instant::now()
        });
        polling.began.set(Some(began));
        let limit = self.node.settings.peer_timeout / START_SHARE;
        while !polling.invalidator.has_heard_all() && began.elapsed() < limit {
            runtime::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Polls all nodes out of turn, and waits for their answers.
    pub(super) async fn poll_now(self: &Rc<Self>) {
        let invalidator = &self.polling.invalidator;
        let began_ms = runtime::boot_ms();
        let is_awaited = || {
            !invalidator.has_heard_all_after(began_ms) && runtime::boot_ms() < began_ms + PROMPT_MS
        };
        invalidator.catch_up();
        while !self.view().solo() && is_awaited() {
            self.poll_changes();
            runtime::sleep(Duration::from_millis(1)).await;
        }
    }

    /// False if no client is left.
    fn poll_changes(self: &Rc<Self>) -> bool {
        let (polling, view, now_ms) = (&self.polling, self.view(), runtime::boot_ms());
        let piece = self.meter.begin_lightly(Work::Housekeeping);
        let has_clients = polling.invalidator.tick(&view, now_ms);
        self.meter.end(piece);
        for (node, _) in view.nodes().filter(|(node, _)| *node != view.me()) {
            if view.reachable(node)
                && let Some(poll) = polling.invalidator.poll(node, now_ms)
                && polling.in_flight.borrow_mut().insert(node)
            {
                runtime::spawn(Rc::clone(self).send_poll(node, poll));
            }
        }
        has_clients
    }

    async fn send_poll(self: Rc<Self>, node: NodeIx, poll: Poll) {
        let (polling, body) = (&self.polling, poll.cursor.encode());
        let answer = self.post(&self.calls, node, CHANGES_PATH, &body).await;
        match answer.ok().and_then(|bytes| Changes::decode(&bytes).ok()) {
            Some(changes) => {
                let piece = self.meter.begin_lightly(Work::PeerAnswers);
                polling.invalidator.answered(&poll, changes);
                self.meter.end(piece);
            }
            None => runtime::sleep(RETRY).await,
        }
        polling.in_flight.borrow_mut().remove(&node);
    }
}
