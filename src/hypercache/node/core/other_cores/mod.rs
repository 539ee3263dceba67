//! Cross-core requests: sends tasks to the cores that own the keys.
//!
//! A connection, or a job of it, sends a [`Task`] to each core that it needs. A task carries the
//! number of its connection among the core's connections, and returns there.
//!
//! **Backpressure.** A core holds [`Credits`] for each other core, one for each task that it may have
//! outstanding there. A connection takes a credit before it sends, or waits for one; the credit returns
//! with the task. A mailbox has room for the tasks of all credits and for those that return, so no core
//! ever waits to send. A connection that waits is not read. A core divides its credits among the others
//! ([`share`]): otherwise each mailbox would grow with the cores, and fall out of the processor's caches.
//!
//! Once all credits between two cores wait for a hung peer, other operations between them are delayed.
//! Clients wait for a lease on their own core, so that they hold no credit.

mod frames;

use std::rc::Rc;
use std::time::Duration;

use super::connection::ConnectionState;
use super::env::Env;
use super::register::{Register, Visit};
use crate::budget::{RESPONSES_BYTES_MAX, SMALL_BYTES_MAX};
use crate::commands::{Batch, Fanout, ReplyTo};
use crate::connected::{Query, Selected};
use crate::hash::CoreId;
use crate::keyspace::scan::{self, KeyScan};
use crate::node::messages::{CoreMessage, Task};
use crate::runtime::{self, Credits};
use crate::server::memory_queue::{MemoryTurn, wait_for_memory};
use crate::store::Shard;
use crate::telemetry::work::Work;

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
/// How long a listing sleeps until it looks again whether the holds that it has met have ended.
const HOLD_PAUSE: Duration = Duration::from_millis(1);
/// A listing waits for waypoints for 1/N of the peer timeout.
const LISTING_WAIT_SHARE: u32 = 4;
/// A response may have its values in base64, and exist twice while it is built.
const RESPONSE_BYTES_PER_BYTE: usize = 3;

/// How many tasks a core may have outstanding at each other core.
pub fn tasks_max(cores: usize, depth: usize) -> usize {
    share(depth, cores) + SCANS_MAX + share(FRAMES_MAX, cores) + share(DELIVERIES_MAX, cores)
}

/// How many of a core's `credits` are for each other core.
fn share(credits: usize, cores: usize) -> usize {
    credits.div_ceil((cores - 1).clamp(1, SHARES_MAX))
}

struct Sibling {
    batches: Credits,
    scans: Credits,
    frames: Credits,
    deliveries: Credits,
}

impl Sibling {
    fn credits(&self, task: &Task) -> &Credits {
        match task {
            Task::Batch(_) => &self.batches,
            Task::Scan(..) | Task::Clients(_) => &self.scans,
            Task::Frame(_) => &self.frames,
            Task::Subscribers(_) => &self.deliveries,
        }
    }

    fn new(cores: usize, depth: usize) -> Self {
        Self {
            batches: Credits::new(share(depth, cores)),
            scans: Credits::new(SCANS_MAX),
            frames: Credits::new(share(FRAMES_MAX, cores)),
            deliveries: Credits::new(share(DELIVERIES_MAX, cores)),
        }
    }
}

pub struct OtherCores {
    env: Rc<Env>,
    siblings: Vec<Sibling>,
}

impl OtherCores {
    pub fn new(env: &Rc<Env>) -> Rc<Self> {
        let sibling = |_| Sibling::new(env.cores.get(), env.node.settings.mailbox_depth);
        Rc::new(Self {
            env: Rc::clone(env),
            siblings: env.cores.cores().map(sibling).collect(),
        })
    }

    /// Has each command carried out by the core that owns its key.
    pub async fn run_all(&self, state: &ConnectionState, fanout: &mut Fanout) {
        // The core may have become idle while the client read earlier responses.
        self.env.note_activity();
        for slot in 0..fanout.batch_count() {
            if let Some(batch) = fanout.take(slot)
                && let Some(batch) = self.start_batch(state, batch).await
            {
                fanout.put_back(batch);
            }
        }
        self.env.after_cluster();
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
    /// [`Env::after_cluster`] after the last.
    #[inline]
    pub async fn start_batch(
        &self,
        state: &ConnectionState,
        batch: Box<Batch>,
    ) -> Option<Box<Batch>> {
        let target = batch.target();
        if target != self.env.id {
            self.ask(state, target, Task::Batch(batch)).await;
            self.env.counters.batches_sent.add(1);
            return None;
        }
        if let Some(bytes) = self.env.room_for_batch(&batch) {
            // Boxed, or each idle connection would reserve memory for it.
            Box::pin(self.env.make_room(bytes)).await;
        }
        let reply_to = state.reply_to(self.env.id, target);
        let (began, now) = self.env.meter.now();
        let finished = self.env.cluster.borrow_mut().run(batch, reply_to, now);
        if finished.is_none() {
            state.answers.expect_one();
        }
        state.add_work(began.elapsed_ns());
        finished
    }

    /// Has the commands of one job carried out. If memory is over budget, it waits for its turn to try
    /// again: of many jobs at once none may get all the memory it needs, but one after the other does.
    pub async fn run_job(&self, state: &ConnectionState, fanout: &mut Fanout) {
        if fanout.only_reads() {
            fanout.allow_repeats();
        }
        self.run_all(state, fanout).await;
        let Some(needed) = self.memory_lacked(fanout, RESPONSE_BYTES_PER_BYTE) else {
            return;
        };
        fanout.forget_outcomes();
        let turn = wait_for_memory(&self.env.budget, needed).await;
        self.run_in_turn(state, fanout, &turn, RESPONSE_BYTES_PER_BYTE)
            .await;
    }

    /// Runs commands until their values have room, and so many `copies` in a response. Other cores give
    /// turns too, and may take the memory while the commands travel.
    pub async fn run_in_turn(
        &self,
        state: &ConnectionState,
        fanout: &mut Fanout,
        turn: &MemoryTurn<'_>,
        copies: usize,
    ) {
        for tries_left in (0..OVER_BUDGET_TRIES).rev() {
            self.run_all(state, fanout).await;
            let may_wait = tries_left > 0 && !self.env.budget.queue().is_stuck;
            let Some(needed) = self.memory_lacked(fanout, copies).filter(|_| may_wait) else {
                break;
            };
            fanout.forget_outcomes();
            // Two cores that have been in each other's way must not meet again.
            runtime::sleep(OVER_BUDGET_PAUSE * (1 + self.env.id.index() as u32 % 4)).await;
            turn.wait_for_room(needed).await;
        }
    }

    /// The bytes that a job's step needs at least, if it has no room for its values or for a response.
    fn memory_lacked(&self, fanout: &Fanout, copies: usize) -> Option<usize> {
        let room = self.env.budget.response_room();
        if room == RESPONSES_BYTES_MAX && !fanout.is_over_budget() {
            return None;
        }
        let found = fanout.found_bytes();
        let response = copies * found;
        let could_fit = found + response < self.env.budget.budget().limit();
        let lacks_room =
            found > SMALL_BYTES_MAX && response > room && could_fit && fanout.only_reads();
        (lacks_room || fanout.is_over_budget()).then_some(found + response)
    }

    /// Hands the keys of this node to `merge`, which returns each scan that has more to do. Returns the
    /// nanoseconds that all cores have worked.
    pub async fn list_here(
        &self,
        state: &ConnectionState,
        request: &scan::Request,
        mut merge: impl FnMut(KeyScan, &Shard) -> Option<KeyScan>,
    ) -> u64 {
        let (request, mut worked_ns) = (request.here(&self.env.view()), 0);
        let cores = request.cores(self.env.cores, self.env.id);
        let mut scans = Vec::from_iter(cores.map(|core| (core, request.scan())));
        while !scans.is_empty() {
            for (core, mut scan) in self.scan_pages(state, std::mem::take(&mut scans)).await {
                worked_ns += std::mem::take(&mut scan.worked_ns);
                let piece = self.env.meter.begin(Work::Scan);
                let rest = merge(scan, self.env.cluster.borrow().local().shard());
                worked_ns += self.env.meter.end_timed(piece);
                if let Some(rest) = rest {
                    scans.push((core, rest));
                    runtime::yield_to_io().await;
                }
            }
        }
        worked_ns
    }

    /// Has these cores scan at the same time, each until it has a page of keys.
    async fn scan_pages(
        &self,
        state: &ConnectionState,
        scans: Vec<(CoreId, KeyScan)>,
    ) -> Vec<(CoreId, KeyScan)> {
        let mut own = None;
        for (core, scan) in scans {
            match core == self.env.id {
                true => own = Some((core, scan)),
                false => {
                    self.ask(state, core, Task::Scan(core, Box::new(scan)))
                        .await
                }
            }
        }
        if let Some((_, scan)) = &mut own {
            self.scan(scan).await;
        }
        let done = state.answers.take().await.into_iter();
        let scans = done.filter_map(|task| match task {
            Task::Scan(core, scan) => Some((core, *scan)),
            _ => None,
        });
        scans.chain(own).collect()
    }

    /// Runs a query on the connections of every core. `register` is this core's.
    pub async fn query_clients(
        &self,
        state: &ConnectionState,
        register: &Register,
        query: &Query,
    ) -> Vec<Selected> {
        let is_needed = |&core: &CoreId| core != self.env.id && !query.is_about_asker();
        for core in self.env.cores.cores().filter(is_needed) {
            let (query, selected) = (query.clone(), Vec::new());
            let visit = Box::new(Visit { query, selected });
            self.ask(state, core, Task::Clients(visit)).await;
        }
        let mut selected = register.visit_clients(query).await;
        for task in state.answers.take().await {
            if let Task::Clients(visit) = task {
                selected.extend(visit.selected);
            }
        }
        selected.sort_unstable_by_key(|client| client.id);
        selected
    }

    /// Gives another core a task, once there is a credit for it.
    pub async fn ask(&self, state: &ConnectionState, core: CoreId, task: Task) {
        let credits = self.siblings[core.index()].credits(&task);
        // The credit travels with the task.
        std::mem::forget(credits.acquire(1).await);
        state.answers.expect_one();
        self.env.send(
            core,
            CoreMessage::Ask(task, state.reply_to(self.env.id, core)),
        );
    }

    /// A task of this core has come back.
    pub fn task_returned(&self, task: Task, reply_to: ReplyTo) {
        let sibling = &self.siblings[reply_to.served_by.index()];
        sibling.credits(&task).release(1);
        self.env.connections.deliver(reply_to.reply, Some(task));
    }

    pub async fn scan(&self, scan: &mut KeyScan) {
        // A transaction may be acknowledged before its keys are written.
        let present = self.env.cluster.borrow().present_holds();
        while present.is_some_and(|it| self.env.cluster.borrow_mut().awaits_holds(it)) {
            runtime::sleep(HOLD_PAUSE).await;
        }
        if scan.is_alone && !(self.env.cluster.borrow_mut()).may_list_alone(self.env.now()) {
            // It may have begun to ask its peers.
            self.env.after_cluster();
            return scan.decline();
        }
        if !self.env.cluster.borrow().retired().is_empty() {
            // Deletes no longer reach these partitions.
            scan.omit(|partition| self.env.cluster.borrow().retired().contains(partition));
        }
        loop {
            let piece = self.env.meter.begin(Work::Scan);
            let more = {
                let cluster = self.env.cluster.borrow();
                let shard = cluster.local().shard();
                scan.step(shard, self.env.id, self.env.cores, self.env.now())
            };
            scan.worked_ns += self.env.meter.end_timed(piece);
            if !more {
                break;
            }
            runtime::yield_to_io().await;
        }
        // The page may show any write. A peer waits for it, so it does not take the whole timeout.
        let met = self.env.cluster.borrow_mut().open_waypoints(self.env.now());
        if !met.is_empty() {
            let limit = self.env.node.settings.peer_timeout / LISTING_WAIT_SHARE;
            runtime::timeout(limit, Box::pin(self.env.await_waypoints(met))).await;
        }
    }
}
