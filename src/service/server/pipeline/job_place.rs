//! What a job that overlaps other requests shares with its connection.
//!
//! The job runs as a task of its own, so that it never waits for its client. The connection tells it
//! when to start and when it has its turn, and later takes its response from here.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Poll, Waker};

use super::Responses;
use super::tentative::Tried;
use crate::budget::ConnectionBudget;
use crate::commands::schedule::EntryId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// It waits for earlier requests on its keys.
    Blocked,
    /// It runs ahead of earlier requests on other keys.
    Ahead,
    /// The earlier requests that have yet to end are all in its key's queue.
    InQueueTurn,
    /// All earlier requests have ended.
    InTurn,
}

/// A job's place among the requests of its connection.
#[derive(Debug)]
pub struct JobPlace {
    pub entry: EntryId,
    stage: Cell<Stage>,
    waker: RefCell<Option<Waker>>,
    /// For a job with [queued access](crate::commands::schedule::Access::Queued): its own write, and
    /// that of the job before it on its key.
    pub write: Option<Rc<QueuedWrite>>,
    pub write_before: Option<Rc<QueuedWrite>>,
    pub(super) tried: Option<Tried>,
    /// With the account that pays for it.
    response: RefCell<Option<(Responses, ConnectionBudget)>>,
}

/// What the next job on a key has to know of a conditional write, in order to share its rounds.
#[derive(Debug)]
pub struct QueuedWrite {
    pub decided: Arc<Decided>,
    is_sent: Cell<bool>,
    /// Whether the next write has been sent behind its last attempt.
    is_followed: Cell<bool>,
    is_done: Cell<bool>,
    follower: RefCell<Option<Waker>>,
}

/// Whether a write and all before it in its chain have been decided, so that the next may build on them.
/// The key's core sets and reads this.
#[derive(Debug)]
pub struct Decided {
    /// Counts how often a write of the chain was decided again, and put off. That voids the later decisions.
    epoch: Arc<AtomicU64>,
    /// The epoch of its decision, [`UNDECIDED`] or [`ENDED`].
    at: AtomicU64,
}

const UNDECIDED: u64 = 0;
const ENDED: u64 = u64::MAX;

impl Decided {
    pub fn holds(&self) -> bool {
        [self.epoch.load(Relaxed), ENDED].contains(&self.at.load(Relaxed))
    }

    pub fn set(&self, is_decided: bool) {
        if is_decided {
            self.at.store(self.epoch.load(Relaxed), Relaxed);
        } else if self.at.swap(UNDECIDED, Relaxed) != UNDECIDED {
            self.epoch.fetch_add(1, Relaxed);
        }
    }
}

impl JobPlace {
    pub(super) fn new(
        entry: EntryId,
        is_queued: bool,
        write_before: Option<Rc<QueuedWrite>>,
    ) -> Self {
        Self {
            entry,
            stage: Cell::new(Stage::Blocked),
            waker: RefCell::new(None),
            write: is_queued.then(|| Rc::new(QueuedWrite::after(write_before.as_deref()))),
            write_before,
            tried: None,
            response: RefCell::new(None),
        }
    }

    pub(super) fn advance(&self, stage: Stage) {
        debug_assert!(self.stage.get() < stage);
        self.stage.set(stage);
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Whether earlier requests have yet to end.
    pub fn is_ahead(&self) -> bool {
        self.stage.get() < Stage::InTurn
    }

    /// Whether some of those are outside its key's queue.
    pub fn overtakes(&self) -> bool {
        self.stage.get() < Stage::InQueueTurn
    }

    pub async fn wait_for_queue_turn(&self) {
        wait_until(&self.waker, || !self.overtakes()).await;
    }

    pub async fn wait_for_start(&self) {
        wait_until(&self.waker, || self.stage.get() >= Stage::Ahead).await;
    }

    pub async fn wait_for_turn(&self) {
        wait_until(&self.waker, || !self.is_ahead()).await;
    }

    /// Leaves the response for the connection, and `memory` to pay for it.
    pub async fn finish(&self, responses: Responses, mut memory: ConnectionBudget) {
        memory.hold(responses.held().max(responses.len()));
        self.response.replace(Some((responses, memory)));
        if let Some(write) = &self.write {
            // A write that has failed says nothing of those before it.
            if !write.is_done.get() {
                self.wait_for_turn().await;
            }
            write.end();
        }
    }

    pub(super) fn take_response(&self) -> Option<Responses> {
        self.response.take().map(|(responses, _)| responses)
    }
}

impl QueuedWrite {
    pub(super) fn end(&self) {
        self.decided.at.store(ENDED, Relaxed);
        self.set_sent(true);
    }

    pub fn after(before: Option<&Self>) -> Self {
        let first = || Arc::new(AtomicU64::new(UNDECIDED + 1));
        let epoch = before.map_or_else(first, |it| Arc::clone(&it.decided.epoch));
        let at = AtomicU64::new(UNDECIDED);
        Self {
            decided: Arc::new(Decided { epoch, at }),
            is_sent: Cell::new(false),
            is_followed: Cell::new(false),
            is_done: Cell::new(false),
            follower: RefCell::new(None),
        }
    }

    /// Notes that its last decision has taken effect.
    pub fn note_done(&self) {
        self.is_done.set(true);
    }

    /// Whether the next write may be sent. Behind the same attempt, it would only be put off again.
    pub fn may_be_followed(&self) -> bool {
        self.is_sent.get() && !self.is_followed.get() || self.decided.at.load(Relaxed) == ENDED
    }

    pub fn note_followed(&self) {
        self.is_followed.set(true);
    }

    /// Tells whether the write is on its way to the key's core, or done.
    pub fn set_sent(&self, is_sent: bool) {
        self.is_sent.set(is_sent);
        self.is_followed.set(false);
        if is_sent {
            self.follower.take().into_iter().for_each(Waker::wake);
        }
    }

    pub async fn wait_until_sent(&self) {
        wait_until(&self.follower, || self.may_be_followed()).await;
    }
}

async fn wait_until(waker: &RefCell<Option<Waker>>, holds: impl Fn() -> bool) {
    poll_fn(|context| {
        if holds() {
            return Poll::Ready(());
        }
        waker.replace(Some(context.waker().clone()));
        Poll::Pending
    })
    .await;
}
