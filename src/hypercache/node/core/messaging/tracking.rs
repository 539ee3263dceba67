//! Polls all nodes for their changes while this core has tracking clients.
//! [`cluster::tracking`](crate::cluster::tracking) has the protocol.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::Messaging;
use crate::cluster::NodeIx;
use crate::cluster::coordinator::Lane;
use crate::cluster::tracking::{Changes, POLL_MS, Poll};
use crate::node::core::env::Env;
use crate::node::core::peers::PeerTasks;
use crate::peers::CHANGES_PATH;
use crate::redis::messaging::{Home, Invalidator};
use crate::runtime;
use crate::telemetry::work::Work;

/// The cores' tables of tracked keys take 1/N of the buffer limit.
const TABLE_SHARE: usize = 8;

/// The first clients wait for the first polls for at most 1/N of the peer timeout.
const START_SHARE: u32 = 10;

/// How long a script waits for the reports of its own writes. A later one invalidates needlessly.
const PROMPT: Duration = Duration::from_millis(50);

/// The pause after a poll has failed.
const RETRY: Duration = Duration::from_millis(100);

/// The tracking state of one core.
pub(super) struct Polling {
    pub(super) invalidator: Rc<Invalidator>,
    /// Since when the task runs.
    began: Cell<Option<Instant>>,
    in_flight: PeerTasks,
}

impl Polling {
    pub(super) fn new(env: &Env) -> Self {
        let (node, view) = (&env.node, env.view());
        let home = Home {
            node: view.me(),
            process: view.process(),
            logs: node.change_logs.clone(),
        };
        let bytes_max = node.settings.buffer_limit.0 as usize / TABLE_SHARE / home.logs.len();
        Self {
            invalidator: Rc::new(Invalidator::new(
                home,
                bytes_max,
                &env.budget,
                &env.counters,
            )),
            began: Cell::new(None),
            in_flight: PeerTasks::default(),
        }
    }
}

impl Messaging {
    /// Called for each client that has turned tracking on. Waits for the first answers, which would
    /// invalidate its first reads.
    pub async fn start_polling(self: &Rc<Self>) {
        let polling = &self.polling;
        let began = polling.began.get().unwrap_or_else(|| {
            let messaging = Rc::clone(self);
            self.poll_changes();
            runtime::spawn(async move {
                runtime::sleep(Duration::from_millis(POLL_MS)).await;
                while messaging.poll_changes() {
                    runtime::sleep(Duration::from_millis(POLL_MS)).await;
                }
                messaging.polling.began.set(None);
            });
            Instant::now()
        });
        polling.began.set(Some(began));
        let limit = self.env.node.settings.peer_timeout / START_SHARE;
        let left = limit.saturating_sub(began.elapsed());
        runtime::wait_until(left, || polling.invalidator.has_heard_all()).await;
    }

    /// Polls all nodes out of turn, and waits for their answers.
    pub async fn poll_now(self: &Rc<Self>) {
        let invalidator = &self.polling.invalidator;
        let began_ms = runtime::boot_ms();
        let has_heard = || {
            let has_heard = self.env.view().solo() || invalidator.has_heard_all_after(began_ms);
            if !has_heard {
                self.poll_changes();
            }
            has_heard
        };
        invalidator.catch_up();
        runtime::wait_until(PROMPT, has_heard).await;
    }

    /// False if no client is left.
    fn poll_changes(self: &Rc<Self>) -> bool {
        let (polling, view, now_ms) = (&self.polling, self.env.view(), runtime::boot_ms());
        let piece = self.env.meter.begin_lightly(Work::Housekeeping);
        let has_clients = polling.invalidator.tick(&view, now_ms);
        self.env.meter.end(piece);
        for (node, _) in view.nodes().filter(|(node, _)| *node != view.me()) {
            if view.reachable(node)
                && let Some(poll) = polling.invalidator.poll(node, now_ms)
            {
                polling
                    .in_flight
                    .start(node, Rc::clone(self).send_poll(node, poll));
            }
        }
        has_clients
    }

    async fn send_poll(self: Rc<Self>, node: NodeIx, poll: Poll) {
        let (polling, body) = (&self.polling, poll.cursor.encode());
        let answer = self.peers.post(Lane::Data, node, CHANGES_PATH, &body).await;
        match answer.ok().and_then(|bytes| Changes::decode(&bytes).ok()) {
            Some(changes) => {
                let piece = self.env.meter.begin_lightly(Work::PeerAnswers);
                polling.invalidator.answered(&poll, changes);
                self.env.meter.end(piece);
            }
            None => runtime::sleep(RETRY).await,
        }
    }
}
