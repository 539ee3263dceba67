//! What a core knows of a connection, and where the connection gets its tasks back.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use crate::ClientProtocol;
use crate::api::user_agent;
use crate::bytes::Excerpt;
use crate::commands::ReplyTo;
use crate::commands::schedule::EntryId;
use crate::commands::waypoints::Met;
use crate::connected::Profile;
use crate::hash::CoreId;
use crate::node::access::Session;
use crate::node::messages::Task;
use crate::runtime::Aborter;
use crate::telemetry::refusals;

/// The connections of a core by their numbers, which travel with tasks.
#[derive(Debug, Default)]
pub struct Connections {
    slots: RefCell<Vec<Option<Rc<Answers>>>>,
    free: RefCell<Vec<usize>>,
}

impl Connections {
    pub fn open(self: &Rc<Self>, session: impl Into<Rc<Session>>) -> ConnectionState {
        let (answers, mut slots) = (Rc::new(Answers::default()), self.slots.borrow_mut());
        let index = self.free.borrow_mut().pop().unwrap_or_else(|| {
            slots.push(None);
            slots.len() - 1
        });
        slots[index] = Some(Rc::clone(&answers));
        ConnectionState {
            connections: Rc::clone(self),
            index,
            answers,
            session: session.into(),
            ip: None,
            source: None,
            is_over_limit: false,
            user_agent: Cell::default(),
            worked_ns: Cell::new(0),
        }
    }

    /// Ends one wait of a connection: for this task, or else for a value.
    #[inline]
    pub fn deliver(&self, connection: usize, task: Option<Task>) {
        if let Some(Some(answers)) = self.slots.borrow().get(connection) {
            answers.arrived(task);
        }
    }
}

/// Work of a connection that has run as a task of its own.
#[derive(Debug)]
pub(super) enum Ended {
    /// With the open waypoints that it has met.
    Job(EntryId, Vec<Met>),
    /// The wait for those of an entry.
    Wait(EntryId),
}

/// Where a connection gets its tasks back.
#[derive(Debug, Default)]
pub(super) struct Answers {
    outstanding: Cell<usize>,
    done: RefCell<Vec<Task>>,
    ended: RefCell<Vec<Ended>>,
    /// Whether one of its writes has missed its consistency level.
    pub(super) has_failed_write: Cell<bool>,
    is_awaited: Cell<bool>,
    /// Kept after a wake-up, because the same task waits again, and a clone is an atomic operation.
    waker: RefCell<Option<Waker>>,
}

impl Answers {
    #[inline]
    pub(super) fn expect_one(&self) {
        self.outstanding.set(self.outstanding.get() + 1);
    }

    /// An outstanding task has come back, or never will.
    #[inline]
    pub(super) fn arrived(&self, task: Option<Task>) {
        self.done.borrow_mut().extend(task);
        self.outstanding.set(self.outstanding.get() - 1);
        self.wake();
    }

    /// A job of the connection, which had `own` answers, has ended.
    pub(super) fn job_ended(&self, job: EntryId, met: Vec<Met>, own: &Self) {
        if own.has_failed_write.get() {
            self.has_failed_write.set(true);
        }
        self.add_ended(Ended::Job(job, met));
    }

    pub(super) fn add_ended(&self, ended: Ended) {
        self.ended.borrow_mut().push(ended);
        self.wake();
    }

    #[inline]
    pub(super) fn take_one(&self) -> Option<Task> {
        self.done.borrow_mut().pop()
    }

    pub(super) fn take_ended(&self) -> Option<Ended> {
        self.ended.borrow_mut().pop()
    }

    /// Ready if there is a task or something [`Ended`] to take.
    #[inline]
    pub(super) fn poll_any(&self, context: &Context<'_>) -> Poll<()> {
        if !self.done.borrow().is_empty() || !self.ended.borrow().is_empty() {
            return Poll::Ready(());
        }
        self.await_in(context);
        Poll::Pending
    }

    /// Waits until nothing is outstanding, and takes what came back.
    pub(super) async fn take(&self) -> Vec<Task> {
        self.all().await;
        self.done.take()
    }

    pub(super) async fn all(&self) {
        poll_fn(|context| {
            if self.outstanding.get() == 0 {
                return Poll::Ready(());
            }
            self.await_in(context);
            Poll::Pending
        })
        .await;
    }

    #[inline]
    fn await_in(&self, context: &Context<'_>) {
        self.is_awaited.set(true);
        match &mut *self.waker.borrow_mut() {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
    }

    #[inline]
    fn wake(&self) {
        if self.is_awaited.take() {
            self.waker.borrow().iter().for_each(Waker::wake_by_ref);
        }
    }
}

pub struct ConnectionState {
    connections: Rc<Connections>,
    /// Its number among the core's connections.
    pub(super) index: usize,
    pub(super) answers: Rc<Answers>,
    pub(super) session: Rc<Session>,
    /// Where a peer speaks from.
    pub(super) ip: Option<IpAddr>,
    /// Where a client speaks from.
    pub(super) source: Option<Source>,
    /// Whether it was accepted above the limit, for liveness probes only.
    pub(super) is_over_limit: bool,
    pub(super) user_agent: Cell<user_agent::Place>,
    /// The time of its batches and jobs that no command is charged with yet.
    pub(super) worked_ns: Cell<u64>,
}

impl Drop for ConnectionState {
    fn drop(&mut self) {
        self.connections.slots.borrow_mut()[self.index] = None;
        self.connections.free.borrow_mut().push(self.index);
    }
}

impl ConnectionState {
    /// See [`refusals::attribute`].
    #[inline]
    pub fn claim_refusals(&self) {
        refusals::attribute(|| self.source.as_ref()?.describe());
    }

    #[inline]
    pub(super) fn add_work(&self, nanos: u64) {
        self.worked_ns.set(self.worked_ns.get() + nanos);
    }

    /// The state for work of the connection that runs beside its other work, and gets its own tasks back.
    pub(super) fn fork(&self) -> Self {
        let mut fork = self.connections.open(Rc::clone(&self.session));
        fork.source = self.source.clone();
        fork
    }

    #[inline]
    pub(super) fn reply_to(&self, core: CoreId, served_by: CoreId) -> ReplyTo {
        ReplyTo {
            core,
            reply: self.index,
            served_by,
        }
    }
}

/// Where a client connects from.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) protocol: ClientProtocol,
    profile: Rc<Profile>,
    socket: Aborter,
    /// Looked up only if the client is sampled.
    address: OnceCell<Option<SocketAddr>>,
}

impl Source {
    pub(super) fn new(protocol: ClientProtocol, socket: Aborter, profile: Rc<Profile>) -> Self {
        Self {
            protocol,
            socket,
            profile,
            address: OnceCell::new(),
        }
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        let look_up = || {
            self.socket
                .addresses()
                .ok()
                .map(|(peer, _)| SocketAddr::new(peer.ip().to_canonical(), peer.port()))
        };
        *self.address.get_or_init(look_up)
    }

    /// Its address, and its name if it has one.
    #[cold]
    fn describe(&self) -> Option<String> {
        let text = format!("{} {}", self.address()?, self.name().get().escape_ascii());
        Some(text.trim_end().to_owned())
    }

    /// What the client calls itself.
    pub(super) fn name(&self) -> Excerpt {
        let mut name = Excerpt::default();
        name.set(&self.profile.labels.borrow().name);
        name
    }
}
