//! What a job that overlaps other requests shares with its connection.
//!
//! The job runs as a task of its own, so that it never waits for its client. The connection tells it
//! when to start and when it has its turn, and later takes its response from here.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

use super::Responses;
use super::tentative::Trial;
use crate::budget::ConnectionBudget;
use crate::commands::schedule::EntryId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// It waits for earlier requests on its keys.
    Blocked,
    /// It runs ahead of earlier requests on other keys.
    Ahead,

    /// All earlier requests have ended.
    InTurn,
}

/// A job's place among the requests of its connection.
#[derive(Debug)]
pub struct JobPlace {
    pub entry: EntryId,
    /// Its [company](crate::commands::schedule::Schedule::company) when it got its turn.
    pub company: Cell<usize>,
    stage: Cell<Stage>,
    waker: RefCell<Option<Waker>>,
    pub(super) trial: Option<Trial>,
    /// With the account that pays for it.
    response: RefCell<Option<(Responses, ConnectionBudget)>>,
}

impl JobPlace {
    pub(super) fn new(entry: EntryId, trial: Option<Trial>) -> Self {
        Self {
            entry,
            company: Cell::new(0),
            stage: Cell::new(Stage::Blocked),
            waker: RefCell::new(None),
            trial,
            response: RefCell::new(None),
        }
    }

    pub(super) fn advance(&self, stage: Stage) {
        self.stage.set(stage.max(self.stage.get()));
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Whether earlier requests have yet to end.
    pub fn is_ahead(&self) -> bool {
        self.stage.get() < Stage::InTurn
    }

    pub async fn wait_for_start(&self) {
        wait_until(&self.waker, || self.stage.get() >= Stage::Ahead).await;
    }

    pub async fn wait_for_turn(&self) {
        wait_until(&self.waker, || !self.is_ahead()).await;
    }

    /// Leaves the response for the connection, and `memory` to pay for it.
    pub fn finish(&self, responses: Responses, mut memory: ConnectionBudget) {
        memory.hold(responses.held().max(responses.len()));
        self.response.replace(Some((responses, memory)));
    }

    pub(super) fn take_response(&self) -> Option<Responses> {
        self.response.take().map(|(responses, _)| responses)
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
