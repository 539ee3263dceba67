//! Cross-core requests: sends tasks to the cores that own the keys, and runs tasks from other
//! cores.
//!
//! A connection, or a job of it, sends a [`Task`] to each core that it needs. A task carries the
//! number of its connection among the core's [`Connections`], and returns there.
//!
//! **Backpressure.** A core holds [`Credits`] for each other core, one for each task that it may have
//! outstanding there. A connection takes a credit before it sends, or waits for one; the credit returns
//! with the task. A mailbox has room for the tasks of all credits and for those that return, so no core
//! ever waits to send. A connection that waits is not read. A core divides its credits among the others
//! ([`share`]): otherwise each mailbox would grow with the cores, and fall out of the processor's caches.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::IpAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::Core;
use super::admin::ADMIN_REQUESTS_MAX;
use super::balance::MOVING_MAX;
use super::peer_service::PeerFrame;
use super::register::Visit;
use super::sampling::Source;
use crate::budget::{RESPONSES_BYTES_MAX, SMALL_BYTES_MAX};
use crate::clients::connected::{Query, Selected};
use crate::clients::keyspace::scan::{self, KeyScan};
use crate::clock::UnixMs;
use crate::commands::schedule::EntryId;
use crate::commands::{Batch, Fanout, ReplyTo};
use crate::hash::{CoreId, KeyHash};
use crate::node::access::Session;
use crate::node::messages::{CoreMessage, Task};
use crate::runtime;
use crate::server::memory_queue::{MemoryTurn, wait_for_memory};
use crate::telemetry::trace::nanos;
use crate::telemetry::work::Work;
use std::time::Instant;

/// How many listings for clients one core has in progress at another, and itself; and as many for
/// peers.
pub const SCANS_MAX: usize = 2;

/// How many frames of peers one core has outstanding at the others. They come back after one turn.
const FRAMES_MAX: usize = 64;

/// How many requests about subscribers one core has outstanding at the others.
const DELIVERIES_MAX: usize = 32;

/// Credits are divided by at most this, so that each pair of cores has enough to keep busy.
const SHARES_MAX: usize = 16;

/// When memory is over budget: how often a job tries again in its turn, and after how long.
const OVER_BUDGET_TRIES: usize = 5;
const OVER_BUDGET_PAUSE: Duration = Duration::from_millis(10);
/// A response may have its values in base64, and exist twice while it is built.
const RESPONSE_BYTES_PER_BYTE: usize = 3;

/// How many messages a mailbox must hold on a node of `cores` cores, each of which may have `depth`
/// batches outstanding at the others (see the module's comment).
pub fn mailbox_capacity(cores: usize, depth: usize) -> usize {
    const CONTROL: usize = 16 + ADMIN_REQUESTS_MAX;
    let credits =
        share(depth, cores) + SCANS_MAX + share(FRAMES_MAX, cores) + share(DELIVERIES_MAX, cores);
    2 * credits * (cores - 1) + MOVING_MAX + CONTROL
}

/// How many of a core's `credits` are for each other core.
fn share(credits: usize, cores: usize) -> usize {
    credits.div_ceil((cores - 1).clamp(1, SHARES_MAX))
}

pub(super) struct Sibling {
    batches: Credits,
    scans: Credits,
    frames: Credits,
    deliveries: Credits,
}

impl Sibling {
    fn credits(&self, task: &Task) -> &Credits {
        match task {
            Task::Batch(_) => &self.batches,
            Task::Scan(_) | Task::Clients(_) => &self.scans,
            Task::Frame(_) => &self.frames,
            Task::Subscribers(_) => &self.deliveries,
        }
    }

    pub(super) fn new(cores: usize, depth: usize) -> Self {
        Self {
            batches: Credits::new(share(depth, cores)),
            scans: Credits::new(SCANS_MAX),
            frames: Credits::new(share(FRAMES_MAX, cores)),
            deliveries: Credits::new(share(DELIVERIES_MAX, cores)),
        }
    }
}

/// Permits for messages to one other core.
#[derive(Debug)]
pub(super) struct Credits {
    available: Cell<usize>,
    waiting: RefCell<VecDeque<Waker>>,
}

impl Credits {
    pub(super) fn new(available: usize) -> Self {
        Self {
            available: Cell::new(available),
            waiting: RefCell::new(VecDeque::new()),
        }
    }

    pub(super) async fn acquire(&self) {
        poll_fn(|context| match self.available.get() {
            0 => {
                self.waiting.borrow_mut().push_back(context.waker().clone());
                Poll::Pending
            }
            available => {
                self.available.set(available - 1);
                Poll::Ready(())
            }
        })
        .await;
    }

    pub(super) fn release(&self) {
        self.available.set(self.available.get() + 1);
        if let Some(waker) = self.waiting.borrow_mut().pop_front() {
            waker.wake();
        }
    }
}

/// The connections of a core by their numbers, which travel with tasks.
#[derive(Debug, Default)]
pub(super) struct Connections {
    slots: Vec<Option<Rc<Answers>>>,
    free: Vec<usize>,
}

/// Where a connection gets its tasks back.
#[derive(Debug, Default)]
pub(super) struct Answers {
    outstanding: Cell<usize>,
    done: RefCell<Vec<Task>>,
    /// Its jobs that have ended.
    ended: RefCell<Vec<EntryId>>,
    /// Whether one of its writes has missed its consistency level.
    pub(super) has_failed_write: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Answers {
    pub(super) fn expect_one(&self) {
        self.outstanding.set(self.outstanding.get() + 1);
    }

    /// An outstanding task has come back, or never will.
    pub(super) fn arrived(&self, task: Option<Task>) {
        self.done.borrow_mut().extend(task);
        self.outstanding.set(self.outstanding.get() - 1);
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// A job of the connection, which had `own` answers, has ended.
    pub(super) fn job_ended(&self, job: EntryId, own: &Self) {
        self.ended.borrow_mut().push(job);
        if own.has_failed_write.get() {
            self.has_failed_write.set(true);
        }
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    pub(super) fn take_one(&self) -> Option<Task> {
        self.done.borrow_mut().pop()
    }

    pub(super) fn take_ended_job(&self) -> Option<EntryId> {
        self.ended.borrow_mut().pop()
    }

    /// Ready if there is a task or an ended job to take.
    pub(super) fn poll_any(&self, context: &Context<'_>) -> Poll<()> {
        if !self.done.borrow().is_empty() || !self.ended.borrow().is_empty() {
            return Poll::Ready(());
        }
        self.waker.replace(Some(context.waker().clone()));
        Poll::Pending
    }

    /// Waits until nothing is outstanding, and takes what came back.
    pub(super) async fn take(&self) -> Vec<Task> {
        self.all().await;
        self.done.take()
    }

    async fn all(&self) {
        poll_fn(|context| {
            if self.outstanding.get() == 0 {
                return Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

pub struct ConnectionState {
    pub(super) core: Rc<Core>,
    /// Its number among the core's connections.
    index: usize,
    pub(super) answers: Rc<Answers>,
    pub(super) session: Rc<Session>,
    /// Where a peer speaks from.
    pub(super) ip: Option<IpAddr>,
    /// Where a client speaks from.
    pub(super) source: Option<Source>,
    /// Whether it was accepted above the limit, for liveness probes only.
    pub(super) is_over_limit: bool,
    /// The time of its batches and jobs that no command is charged with yet.
    pub(super) worked_ns: Cell<u64>,
}

impl Drop for ConnectionState {
    fn drop(&mut self) {
        let mut connections = self.core.waiting.borrow_mut();
        connections.slots[self.index] = None;
        connections.free.push(self.index);
    }
}

impl ConnectionState {
    #[inline]
    pub(super) fn add_work(&self, nanos: u64) {
        self.worked_ns.set(self.worked_ns.get() + nanos);
    }

    /// The state for work of the connection that runs beside its other work, and gets its own tasks back.
    pub(super) fn fork(&self) -> Self {
        let mut fork = self.core.connection(Rc::clone(&self.session));
        fork.source = self.source.clone();
        fork
    }

    fn reply_to(&self, served_by: CoreId) -> ReplyTo {
        ReplyTo {
            core: self.core.id,
            reply: self.index,
            served_by,
        }
    }
}

impl Core {
    pub(super) fn connection(self: &Rc<Self>, session: impl Into<Rc<Session>>) -> ConnectionState {
        let answers = Rc::new(Answers::default());
        let mut connections = self.waiting.borrow_mut();
        let index = connections.free.pop().unwrap_or_else(|| {
            connections.slots.push(None);
            connections.slots.len() - 1
        });
        connections.slots[index] = Some(Rc::clone(&answers));
        ConnectionState {
            core: Rc::clone(self),
            index,
            answers,
            session: session.into(),
            ip: None,
            source: None,
            is_over_limit: false,
            worked_ns: Cell::new(0),
        }
    }

    /// Has each command carried out by the core that owns its key.
    pub(super) async fn run_all(&self, state: &ConnectionState, fanout: &mut Fanout) {
        // The core may have become idle while the client read earlier responses.
        self.note_activity();
        for slot in 0..fanout.batch_count() {
            if let Some(batch) = fanout.take(slot)
                && let Some(batch) = self.start_batch(state, batch).await
            {
                fanout.put_back(batch);
            }
        }
        self.after_cluster();
        state.answers.all().await;
        while let Some(task) = state.answers.take_one() {
            if let Task::Batch(mut batch) = task {
                state.add_work(std::mem::take(&mut batch.worked_ns));
                fanout.put_back(batch);
            }
        }
        if fanout.has_failed_write() {
            state.answers.has_failed_write.set(true);
        }
    }

    /// Hands a batch to its core. Returns it if that is this one, and no other node is needed. Call
    /// [`Core::after_cluster`] after the last.
    #[inline]
    pub(super) async fn start_batch(
        &self,
        state: &ConnectionState,
        batch: Box<Batch>,
    ) -> Option<Box<Batch>> {
        let target = batch.target();
        if target != self.id {
            self.ask(state, target, Task::Batch(batch)).await;
            self.counters.batches_sent.add(1);
            return None;
        }
        let reply_to = state.reply_to(target);
        let (began, now) = self.meter.now();
        let finished = self.cluster.borrow_mut().run(batch, reply_to, now);
        if finished.is_none() {
            state.answers.expect_one();
        }
        state.add_work(nanos(began.elapsed()));
        finished
    }

    /// Waits until the key may have a value, and no longer than `until`. `again` if this request
    /// has waited for it before.
    pub(super) async fn wait_for_value(
        &self,
        state: &ConnectionState,
        hash: KeyHash,
        until: UnixMs,
        again: bool,
    ) {
        state.answers.expect_one();
        self.cluster
            .borrow_mut()
            .leases_mut()
            .wait(hash, state.index, until, again);
        state.answers.all().await;
    }

    /// Has the commands of one job carried out. If memory is over budget, it waits for its turn to try
    /// again: of many jobs at once none may get all the memory it needs, but one after the other does.
    pub(super) async fn run_job(&self, state: &ConnectionState, fanout: &mut Fanout) {
        if fanout.only_reads() {
            fanout.allow_repeats();
        }
        self.run_all(state, fanout).await;
        let Some(needed) = self.memory_lacked(fanout, RESPONSE_BYTES_PER_BYTE) else {
            return;
        };
        fanout.forget_outcomes();
        let turn = wait_for_memory(&self.clients.budget, needed).await;
        self.run_in_turn(state, fanout, &turn, RESPONSE_BYTES_PER_BYTE)
            .await;
    }

    /// Runs commands until their values have room, and so many `copies` in a response. Other cores give
    /// turns too, and may take the memory while the commands travel.
    pub(super) async fn run_in_turn(
        &self,
        state: &ConnectionState,
        fanout: &mut Fanout,
        turn: &MemoryTurn<'_>,
        copies: usize,
    ) {
        for tries_left in (0..OVER_BUDGET_TRIES).rev() {
            self.run_all(state, fanout).await;
            let may_wait = tries_left > 0 && !self.clients.budget.queue().is_stuck;
            let Some(needed) = self.memory_lacked(fanout, copies).filter(|_| may_wait) else {
                break;
            };
            fanout.forget_outcomes();
            // Two cores that have been in each other's way must not meet again.
            runtime::sleep(OVER_BUDGET_PAUSE * (1 + self.id.index() as u32 % 4)).await;
            turn.wait_for_room(needed).await;
        }
    }

    /// The bytes that a job's step needs at least, if it has no room for its values or for a response.
    fn memory_lacked(&self, fanout: &Fanout, copies: usize) -> Option<usize> {
        let room = self.clients.budget.response_room();
        if room == RESPONSES_BYTES_MAX && !fanout.is_over_budget() {
            return None;
        }
        let found = fanout.found_bytes();
        let response = copies * found;
        let could_fit = found + response < self.clients.budget.budget().limit();
        let lacks_room =
            found > SMALL_BYTES_MAX && response > room && could_fit && fanout.only_reads();
        (lacks_room || fanout.is_over_budget()).then_some(found + response)
    }

    /// Has frames of a peer carried out by their cores. They come back in no order.
    pub(super) async fn execute_frames(
        &self,
        state: &ConnectionState,
        frames: Vec<PeerFrame>,
    ) -> Vec<PeerFrame> {
        let mut served = Vec::new();
        for mut frame in frames {
            if frame.core == self.id {
                frame.execute(&mut self.cluster.borrow_mut(), self.now());
                self.after_cluster();
                served.push(frame);
            } else {
                let core = frame.core;
                self.ask(state, core, Task::Frame(Box::new(frame))).await;
            }
        }
        let done = state.answers.take().await.into_iter();
        served.extend(done.filter_map(|task| match task {
            Task::Frame(frame) => Some(*frame),
            _ => None,
        }));
        served
    }

    /// The keys of this node.
    pub(super) async fn list_here(
        &self,
        state: &ConnectionState,
        request: &scan::Request,
    ) -> Vec<KeyScan> {
        let request = request.here(&self.view());
        for core in self.cores.cores().filter(|&core| core != self.id) {
            let scan = Box::new(request.scan());
            self.ask(state, core, Task::Scan(scan)).await;
        }
        let mut own = request.scan();
        self.scan(&mut own).await;
        let done = state.answers.take().await.into_iter();
        let scans = done.filter_map(|task| match task {
            Task::Scan(scan) => Some(*scan),
            _ => None,
        });
        scans.chain([own]).collect()
    }

    /// Runs a query on the connections of every core.
    pub(super) async fn query_clients(
        &self,
        state: &ConnectionState,
        query: &Query,
    ) -> Vec<Selected> {
        let is_needed = |&core: &CoreId| core != self.id && !query.is_about_asker();
        for core in self.cores.cores().filter(is_needed) {
            let (query, selected) = (query.clone(), Vec::new());
            let visit = Box::new(Visit { query, selected });
            self.ask(state, core, Task::Clients(visit)).await;
        }
        let mut selected = self.visit_clients(query).await;
        for task in state.answers.take().await {
            if let Task::Clients(visit) = task {
                selected.extend(visit.selected);
            }
        }
        selected.sort_unstable_by_key(|client| client.id);
        selected
    }

    /// Gives another core a task, once there is a credit for it.
    pub(super) async fn ask(&self, state: &ConnectionState, core: CoreId, task: Task) {
        let credits = self.siblings[core.index()].credits(&task);
        credits.acquire().await;
        state.answers.expect_one();
        self.send(core, CoreMessage::Ask(task, state.reply_to(core)));
    }

    /// Sends a message that holds a credit, so there is room (see the module's comment).
    pub(super) fn send(&self, to: CoreId, message: CoreMessage) {
        if self.node.mailboxes[to.index()].try_send(message).is_err() {
            tracing::error!(
                core = to.index(),
                "a mailbox refused a message it has room for"
            );
        }
    }

    /// Carries out a task of another core, and sends it back.
    pub(super) fn run_for(self: &Rc<Self>, task: Task, reply_to: ReplyTo, now: UnixMs) {
        let done = match task {
            Task::Batch(batch) => {
                self.counters.operations_for_others.add(batch.len() as u64);
                let began = Instant::now();
                match self.cluster.borrow_mut().run(batch, reply_to, now) {
                    Some(mut batch) => {
                        batch.worked_ns = nanos(began.elapsed());
                        Task::Batch(batch)
                    }
                    // It waits for other nodes; `after_cluster` will send it back.
                    None => return,
                }
            }
            Task::Frame(mut frame) => {
                frame.execute(&mut self.cluster.borrow_mut(), self.now());
                Task::Frame(frame)
            }
            Task::Subscribers(mut exchange) => {
                let core = Rc::clone(self);
                return runtime::spawn(async move {
                    exchange.tally = core.serve_subscribers(&exchange.request).await;
                    let done = CoreMessage::Done(Task::Subscribers(exchange), reply_to);
                    core.send(reply_to.core, done);
                });
            }
            Task::Clients(mut visit) => {
                let core = Rc::clone(self);
                return runtime::spawn(async move {
                    visit.selected = core.visit_clients(&visit.query).await;
                    let done = CoreMessage::Done(Task::Clients(visit), reply_to);
                    core.send(reply_to.core, done);
                });
            }
            Task::Scan(mut scan) => {
                let core = Rc::clone(self);
                return runtime::spawn(async move {
                    core.scan(&mut scan).await;
                    core.send(reply_to.core, CoreMessage::Done(Task::Scan(scan), reply_to));
                });
            }
        };
        self.send(reply_to.core, CoreMessage::Done(done, reply_to));
    }

    /// A task of this core has come back.
    pub(super) fn task_returned(&self, task: Task, reply_to: ReplyTo) {
        let sibling = &self.siblings[reply_to.served_by.index()];
        sibling.credits(&task).release();
        self.deliver(reply_to.reply, Some(task));
    }

    /// Ends one wait of a connection: for this task, or else for a value.
    pub(super) fn deliver(&self, connection: usize, task: Option<Task>) {
        let connections = self.waiting.borrow();
        if let Some(Some(answers)) = connections.slots.get(connection) {
            answers.arrived(task);
        }
    }

    async fn scan(&self, scan: &mut KeyScan) {
        if !self.cluster.borrow().retired().is_empty() {
            // Deletes no longer reach these partitions.
            scan.omit(|partition| self.cluster.borrow().retired().contains(partition));
        }
        loop {
            let piece = self.meter.begin(Work::Scan);
            let more = {
                let cluster = self.cluster.borrow();
                let shard = cluster.local().shard();
                scan.step(shard, self.id, self.cores, self.now())
            };
            self.meter.end(piece);
            if !more {
                return;
            }
            runtime::yield_to_io().await;
        }
    }
}
