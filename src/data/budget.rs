//! Memory budgets for requests and responses in flight.
//!
//! ```text
//!   Budget (the node's clients)                        limit
//!    |-- CoreBudget (a core's client listener) --- ConnectionBudget, ConnectionBudget, ...
//!    |-- CoreBudget (another core's)           --- ...
//!    `-- CopyBudget (a batch request) --- CopyGrant: what a message between cores copies
//!   Budget (peers' requests), Budget (their answers), Budget (the management listener): apart, so
//!   that clients cannot keep peers and operators out
//! ```
//!
//! **Accounting.** Before it waits, a connection reports its memory use to its
//! [`ConnectionBudget`], which releases it on drop. A [`CoreBudget`] sums these in plain cells. It
//! reserves from the node's [`Budget`] in chunks, so the shared atomic rarely changes and one core
//! can use what the others do not. The few KiB of an idle connection (`server::connection`) are not
//! counted. Values dropped by the store but still held by responses are counted
//! ([`CoreBudget::set_lent`]).
//!
//! **Crowded.** Above half of the limit, large requests and responses take turns in their core's
//! [`MemoryQueue`], and each waits until at most 5/8 are in use. So those that wait cannot hold all the
//! memory that they wait for, and room remains for work that cannot wait. In its turn a request
//! [reserves](ConnectionBudget::reserve) all that it may need until it ends, so it waits once.
//! A large request that needs no turn reserves too, for as long as it runs.
//!
//! **Passing.** The queue may stand for seconds behind slow readers. So a connection that needs at most
//! 1/[`PASSING_SHARE`] of the limit takes no turn, while all that have passed hold at most
//! 1/[`ALL_PASSING_SHARE`]. That is too little to keep the first in the queue waiting. What arrives and
//! what leaves have that share each, so slow readers never use up the share of requests.
//!
//! **Parts.** Nothing tells a modest transaction or chunked body from a large one at its start. So they
//! pass in a third share, and leave that of other requests alone. Their turn reserves for the largest, which a
//! slow client must not keep: it [pauses](ConnectionBudget::try_pause), and takes another turn when it sends
//! again. Those that passed or paused will wait for turns, so what they hold raises the 5/8, to at most 11/16.
//!
//! **Over budget.** Callers ask before they allocate, and refusal is immediate.
//! Below 7/8 of the limit everything is granted; above it, only up to [`SMALL_BYTES_MAX`]. At the
//! limit, requests cannot outgrow an idle connection's buffer and responses are capped at
//! [`RESPONSE_BYTES_ALWAYS`], so small requests are still served.
//!
//! **Elastic.** The automatic limit for clients is what a full node can spare. While its shards have room, they
//! add a *loan* to it. That shrinks as they fill, and items leave alone what is still in use of it.
//!
//! **Soft.** The budgets for peers only make them take turns at their limit, and refuse at a higher
//! *ceiling*. A refused frame would fail the requests of many clients.
//!
//! **Invariant.** The bytes reserved from a budget cover the bytes held. They exceed the limit by
//! at most one response and one chunk per core, plus [`RESPONSE_BYTES_ALWAYS`] per connection.
//!
//! **Not counted** are the empty batches and pipelines that a core keeps for the next requests. Their pools
//! have fixed bounds.

pub mod working;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

/// The largest allocation granted above 7/8 of the limit. It covers the largest request head and
/// the largest copied value.
pub const SMALL_BYTES_MAX: usize = 16 << 10;

/// The response size that is allowed even when over budget.
pub const RESPONSE_BYTES_ALWAYS: usize = 4 << 10;

/// The memory limit for the responses of one socket write, including intermediate forms: twice the
/// largest batch response.
pub const RESPONSES_BYTES_MAX: usize = 128 << 20;

/// 1/N of the limit is reserved for small allocations.
const RESERVE_SHARE: usize = 8;

/// Connections retain large buffers between requests while at most 1/N of the limit is in use.
const KEEPING_SHARE: usize = 4;

/// What one connection, and what all together, may take of the limit without a turn while memory is
/// crowded.
const PASSING_SHARE: usize = 64;
const ALL_PASSING_SHARE: usize = 16;

/// What paused requests may hold of the limit together. With half of the limit and the share of
/// [`Passing::Parts`], that stays below the 11/16 up to which turns then come.
const PAUSED_SHARE: usize = 12;

/// Cores reserve in chunks of 1/[`CHUNK_SHARE`] of the limit, capped at this size.
const CHUNK_BYTES_MAX: usize = 256 << 10;
const CHUNK_SHARE: usize = 256;

/// The minimum that a grant reserves at a time.
const GRANT_BYTES: usize = 64 << 10;

/// Replaces one part of a sum that cores share.
#[inline]
fn set_part(sum: &AtomicUsize, old: usize, new: usize) {
    if new != old {
        let before = sum.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
        debug_assert!(old <= before, "a sum has all its parts");
    }
}

/// What a connection passes the queue with.
#[derive(Clone, Copy)]
pub enum Passing {
    Input,
    Output,
    /// The parts of a transaction or a chunked body that has not ended.
    Parts,
}

/// Bytes that are held without a turn: by [`Passing`], and last those of paused requests.
type Shares<T> = [T; PAUSED + 1];
const PAUSED: usize = Passing::Parts as usize + 1;
const NO_SHARES: Shares<usize> = [0; PAUSED + 1];

/// A limit that several cores share. Each request reads it, so it has cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Budget {
    /// The limit without any loan, and the most that loans make of it.
    base: usize,
    limit_max: usize,
    /// How far above the limit refusals begin. 0 unless that is soft.
    grace: usize,
    /// What the cores' shards have lent, and how much of that they still have free.
    loans: AtomicUsize,
    cover: AtomicUsize,
    taken: AtomicUsize,
    /// The part of `taken` that requests have reserved. They end without waiting again.
    reserved: AtomicUsize,
    /// The parts of `taken` that connections hold which have passed the queue, or paused.
    passing: Shares<AtomicUsize>,
    progress: AtomicUsize,
    large_jobs: AtomicUsize,
    refused: AtomicUsize,
    working: working::WorkingMemory,
}

impl Budget {
    pub fn new(limit: usize) -> Arc<Self> {
        Self::elastic(limit, limit)
    }

    pub fn elastic(base: usize, limit_max: usize) -> Arc<Self> {
        Arc::new(Self {
            base,
            limit_max,
            ..Self::default()
        })
    }

    pub fn soft(limit: usize, ceiling: usize) -> Arc<Self> {
        Arc::new(Self {
            base: limit,
            limit_max: limit,
            grace: ceiling - limit,
            ..Self::default()
        })
    }

    pub fn unlimited() -> Arc<Self> {
        Self::new(usize::MAX / 2)
    }

    #[inline]
    pub fn limit(&self) -> usize {
        (self.base + self.loans.load(Ordering::Relaxed)).min(self.limit_max)
    }

    /// What is in use beyond the base, if free memory no longer covers it. Items have to leave it alone.
    pub fn overdraft(&self) -> usize {
        let taken = self.taken();
        match self.limit_max > self.base && taken > self.base + self.cover.load(Ordering::Relaxed) {
            true => taken - self.base,
            false => 0,
        }
    }

    /// Why a request was refused that needs `bytes` in all. Others always hold some of the limit.
    pub fn refusal(&self, bytes: usize) -> OverBudget {
        let ceiling = self.bound(true);
        match bytes > ceiling - ceiling / KEEPING_SHARE {
            true => OverBudget::Request,
            false => OverBudget::Node,
        }
    }

    pub fn is_soft(&self) -> bool {
        self.grace > 0
    }

    /// The bytes reserved, in whole chunks.
    #[inline]
    pub fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// The same with the [`working`] memory of commands.
    pub fn in_flight(&self) -> usize {
        self.taken() + self.working.taken()
    }

    /// Whether a command runs in the node's turn for that.
    pub fn is_working(&self) -> bool {
        self.working.in_turn.load(Ordering::Relaxed) > 0
    }

    /// Notes a job that will return much memory when it ends, until the result is dropped.
    pub fn begin_large_job(&self) -> LargeJob<'_> {
        self.large_jobs.fetch_add(1, Ordering::Relaxed);
        LargeJob(self)
    }

    pub fn has_large_job(&self) -> bool {
        self.large_jobs.load(Ordering::Relaxed) > 0
    }

    /// Changes whenever a request with a reservation gets on, which [`Budget::taken`] does not show.
    pub fn progress(&self) -> usize {
        self.progress.load(Ordering::Relaxed)
    }

    pub fn grants_refused(&self) -> usize {
        self.refused.load(Ordering::Relaxed)
    }

    /// The effective limit for a small or a large allocation.
    #[inline]
    fn bound(&self, small: bool) -> usize {
        let ceiling = self.limit() + self.grace;
        if small {
            ceiling
        } else {
            ceiling - ceiling / RESERVE_SHARE
        }
    }

    #[inline]
    fn chunk(&self) -> usize {
        (self.base / CHUNK_SHARE).clamp(1, CHUNK_BYTES_MAX)
    }

    fn take(&self, bytes: usize) {
        self.taken.fetch_add(bytes, Ordering::Relaxed);
    }

    fn give_back(&self, bytes: usize) {
        let taken = self.taken.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(bytes <= taken, "only what was taken is given back");
    }

    #[inline]
    fn is_crowded(&self) -> bool {
        self.taken() > self.limit() / 2
    }

    /// Whether `bytes` more may be held that could just as well be freed, or wait.
    #[inline]
    pub fn is_roomy_with(&self, bytes: usize) -> bool {
        self.taken() + bytes <= self.limit() / KEEPING_SHARE
    }

    /// The most that a request or a response may take now without a turn.
    #[inline]
    fn passing_max(&self, kind: Passing) -> usize {
        if !self.is_crowded() {
            return usize::MAX;
        }
        let passing = self.passing[kind as usize].load(Ordering::Relaxed);
        let left = (self.limit() / ALL_PASSING_SHARE).saturating_sub(passing);
        // Only a part of what is left, so that slow clients who pass leave room for smaller needs.
        let part = left / (PASSING_SHARE / ALL_PASSING_SHARE);
        part.min(self.passing_room(kind))
    }

    /// Responses stop passing first, and requests well before they would be refused.
    #[inline]
    fn passing_room(&self, kind: Passing) -> usize {
        let below =
            |sixteenths: usize| (self.limit() / 16 * sixteenths).saturating_sub(self.taken());
        match kind {
            Passing::Input | Passing::Parts => below(14) / 2,
            Passing::Output => below(13),
        }
    }

    /// What unfinished requests hold that they may not return before they have had a turn.
    fn unfinished(&self) -> usize {
        let held = |share: usize| self.passing[share].load(Ordering::Relaxed);
        held(Passing::Parts as usize) + held(PAUSED)
    }

    /// Reserves `bytes`, unless that would use the share set aside for small allocations.
    fn try_take(&self, bytes: usize) -> bool {
        let before = self.taken.fetch_add(bytes, Ordering::Relaxed);
        let granted = before.saturating_add(bytes) <= self.bound(false);
        if !granted {
            self.give_back(bytes);
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
        granted
    }
}

/// See [`Budget::begin_large_job`].
pub struct LargeJob<'a>(&'a Budget);

impl Drop for LargeJob<'_> {
    fn drop(&mut self) {
        self.0.large_jobs.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Limits the bytes copied for one batch request, across all cores and nodes.
#[derive(Debug)]
pub struct CopyBudget {
    budget: Arc<Budget>,
    left: AtomicUsize,
}

impl CopyBudget {
    pub fn new(budget: Arc<Budget>, limit: usize) -> Arc<Self> {
        Arc::new(Self {
            budget,
            left: AtomicUsize::new(limit),
        })
    }

    /// A copy budget limited only by `budget`.
    pub fn of(budget: Arc<Budget>) -> Arc<Self> {
        Self::new(budget, usize::MAX / 2)
    }

    #[inline]
    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }
}

/// Which budget is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverBudget {
    /// The request's budget, or all that the node has. A retry does not help.
    Request,
    /// The node's budget.
    Node,
}

/// One batch's reservation from a [`CopyBudget`], released on drop.
#[derive(Debug)]
pub struct CopyGrant {
    budget: Arc<CopyBudget>,
    taken: usize,
    used: usize,
}

impl CopyGrant {
    pub fn new(budget: Arc<CopyBudget>) -> Self {
        Self {
            budget,
            taken: 0,
            used: 0,
        }
    }

    /// An empty grant of the same budget.
    #[must_use]
    pub fn sibling(&self) -> Self {
        Self::new(Arc::clone(&self.budget))
    }

    /// Releases the reservation and switches to `budget`.
    pub fn renew(&mut self, budget: &Arc<CopyBudget>) {
        self.release();
        if !Arc::ptr_eq(&self.budget, budget) {
            self.budget = Arc::clone(budget);
        }
    }

    /// Asks to copy `bytes` more. The first [`SMALL_BYTES_MAX`] of a message are free.
    #[inline]
    pub fn ask(&mut self, bytes: usize) -> Result<(), OverBudget> {
        let used = self.used + bytes;
        if used > self.taken + SMALL_BYTES_MAX {
            self.take(used - self.taken - SMALL_BYTES_MAX)?;
        }
        self.used = used;
        debug_assert!(
            used <= self.taken + SMALL_BYTES_MAX,
            "all copies are paid for"
        );
        Ok(())
    }

    /// Like [`CopyGrant::ask`], but false if `bytes` would need a further reservation.
    #[inline]
    pub fn take_free(&mut self, bytes: usize) -> bool {
        self.used + bytes <= self.taken + SMALL_BYTES_MAX && self.ask(bytes).is_ok()
    }

    /// Whether a read that can wait for its turn should, instead of copying `bytes` more.
    #[inline]
    pub fn is_crowded_for(&self, bytes: usize) -> bool {
        let node = &self.budget.budget;
        // The response has a second copy. With both, a few such reads would leave no room for any.
        let would_crowd =
            || bytes > node.limit() / 16 && node.taken() + 2 * bytes > node.limit() / 2;
        let is_crowded = self.used + bytes > self.taken + SMALL_BYTES_MAX
            && (self.used + bytes > node.passing_max(Passing::Output) || would_crowd());
        if is_crowded {
            node.refused.fetch_add(1, Ordering::Relaxed);
        }
        is_crowded
    }

    #[cold]
    fn take(&mut self, needed: usize) -> Result<(), OverBudget> {
        let bytes = needed.max(GRANT_BYTES);
        let left = &self.budget.left;
        left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
            left.checked_sub(bytes)
        })
        .map_err(|_| OverBudget::Request)?;
        if !self.budget.budget.try_take(bytes) {
            left.fetch_add(bytes, Ordering::Relaxed);
            return Err(OverBudget::Node);
        }
        self.taken += bytes;
        Ok(())
    }

    #[inline]
    pub fn taken(&self) -> usize {
        self.taken
    }

    pub fn budget(&self) -> &Budget {
        &self.budget.budget
    }

    pub fn release(&mut self) {
        if self.taken > 0 {
            self.budget.budget.give_back(self.taken);
            self.budget.left.fetch_add(self.taken, Ordering::Relaxed);
        }
        self.taken = 0;
        self.used = 0;
    }
}

impl Drop for CopyGrant {
    fn drop(&mut self) {
        self.release();
    }
}

/// The connections of one core that wait for memory, in the order of their tickets.
#[derive(Debug, Default)]
pub struct MemoryQueue {
    waiting: VecDeque<Option<Waker>>,
    /// The ticket of the first.
    served: u64,
    /// Whether the last one has waited in vain.
    pub is_stuck: bool,
    /// How many requests wait beside the queue, in order to pass it.
    pub beside: usize,
}

impl MemoryQueue {
    /// How many have ever entered.
    pub fn entered(&self) -> u64 {
        self.served + self.waiting.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the ticket.
    pub fn enter(&mut self) -> u64 {
        self.waiting.push_back(None);
        self.entered() - 1
    }

    /// If it is not, `waker` is woken when it is.
    pub fn is_first(&mut self, ticket: u64, waker: &Waker) -> bool {
        self.waiting[(ticket - self.served) as usize] = Some(waker.clone());
        ticket == self.served
    }

    /// Removes the first.
    pub fn leave(&mut self) {
        debug_assert!(!self.waiting.is_empty(), "each ticket leaves once");
        self.waiting.pop_front();
        self.served += 1;
        self.wake_first();
    }

    fn wake_first(&self) {
        if let Some(Some(first)) = self.waiting.front() {
            first.wake_by_ref();
        }
    }
}

/// The writes of one core that wait for room in an outbox, and the large requests that wait for them.
#[derive(Debug, Default)]
pub struct WriteBacklog {
    /// How many writes have ever begun to wait, and how many of them have gone on.
    pub delayed: u64,
    pub resumed: u64,
    pub requests: MemoryQueue,
}

impl WriteBacklog {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.resumed == self.delayed && self.requests.waiting.is_empty()
    }

    /// Of the writes that were ever `delayed`, so many are still `waiting`.
    #[inline]
    pub fn update(&mut self, (delayed, waiting): (u64, usize)) {
        let resumed = delayed - waiting as u64;
        self.delayed = delayed;
        if std::mem::replace(&mut self.resumed, resumed) != resumed {
            self.requests.wake_first();
        }
    }
}

#[derive(Debug)]
pub struct CoreBudget {
    queue: RefCell<MemoryQueue>,
    working_queue: RefCell<MemoryQueue>,
    backlog: RefCell<WriteBacklog>,
    budget: Arc<Budget>,
    granted: Cell<usize>,
    held: Cell<usize>,
    lent: Cell<usize>,
    /// Its parts of [`Budget::loans`] and of their cover.
    loan: Cell<usize>,
    cover: Cell<usize>,
    refused: Cell<u64>,
}

impl CoreBudget {
    pub fn new(budget: Arc<Budget>) -> Self {
        Self {
            budget,
            queue: RefCell::default(),
            working_queue: RefCell::default(),
            backlog: RefCell::default(),
            granted: Cell::new(0),
            held: Cell::new(0),
            lent: Cell::new(0),
            loan: Cell::new(0),
            cover: Cell::new(0),
            refused: Cell::new(0),
        }
    }

    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Bytes held by connections, and lent by the store.
    #[inline]
    pub fn held(&self) -> usize {
        self.held.get() + self.lent.get()
    }

    /// Requests refused because memory was over budget.
    pub fn refused(&self) -> u64 {
        self.refused.get()
    }

    pub fn count_refused(&self, requests: u64) {
        self.refused.set(self.refused.get() + requests);
    }

    /// Sets the size of the values that the store has dropped but responses still hold.
    #[inline]
    pub fn set_lent(&self, bytes: usize) {
        if self.lent.replace(bytes) != bytes {
            self.adjust();
        }
    }

    /// Sets how much of its shard's memory this core adds to an elastic limit. That falls no further than to
    /// twice what may be held by those who wait, or their turn would never come.
    pub fn set_loan(&self, bytes: usize) {
        let node = &self.budget;
        let may_wait = node
            .taken()
            .saturating_sub(node.reserved.load(Ordering::Relaxed));
        let spare = (node.base + node.loans.load(Ordering::Relaxed)).saturating_sub(2 * may_wait);
        let loan = bytes.max(self.loan.get().saturating_sub(spare));
        set_part(&node.loans, self.loan.replace(loan), loan);
        set_part(&node.cover, self.cover.replace(bytes), bytes);
    }

    /// The bytes now available for the responses of one socket write: between
    /// [`RESPONSE_BYTES_ALWAYS`] and [`RESPONSES_BYTES_MAX`].
    #[inline]
    pub fn response_room(&self) -> usize {
        self.room(false)
            .min(RESPONSES_BYTES_MAX)
            .max(self.room(true).min(SMALL_BYTES_MAX))
            .max(RESPONSE_BYTES_ALWAYS)
    }

    /// Whether large requests and responses have to take turns.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.budget.is_crowded()
    }

    /// The size of the largest response that need not take a turn now.
    #[inline]
    pub fn passing_max(&self) -> usize {
        self.budget.passing_max(Passing::Output)
    }

    /// Whether a request that takes `bytes` is small enough to pass the queue, but finds no room.
    pub fn is_too_full_to_pass(&self, bytes: usize) -> bool {
        bytes <= self.budget.limit() / PASSING_SHARE
            && bytes > self.budget.passing_room(Passing::Input)
    }

    /// Whether the first in the queue may go on, if it is known to need `bytes`.
    pub fn has_room_for_turn(&self, bytes: usize) -> bool {
        self.budget.taken() <= self.taken_max_for_turn(bytes)
    }

    /// Whether it may once the requests with reservations have ended.
    pub fn will_have_room_for_turn(&self, bytes: usize) -> bool {
        let reserved = self.budget.reserved.load(Ordering::Relaxed);
        self.budget.taken() <= self.taken_max_for_turn(bytes) + reserved
    }

    fn taken_max_for_turn(&self, bytes: usize) -> usize {
        let eighth = self.budget.limit() / 8;
        let free_min = 2 * eighth - self.budget.unfinished().min(eighth / 2);
        7 * eighth - bytes.clamp(free_min, 6 * eighth)
    }

    pub fn queue(&self) -> RefMut<'_, MemoryQueue> {
        self.queue.borrow_mut()
    }

    /// Those that wait for [`working`] memory.
    pub fn working_queue(&self) -> RefMut<'_, MemoryQueue> {
        self.working_queue.borrow_mut()
    }

    #[inline]
    pub fn backlog(&self) -> RefMut<'_, WriteBacklog> {
        self.backlog.borrow_mut()
    }

    /// Whether connections may retain large buffers between requests.
    #[inline]
    pub fn is_roomy(&self) -> bool {
        self.budget.is_roomy_with(0)
    }

    #[inline]
    fn room(&self, small: bool) -> usize {
        let spare = self.granted.get().saturating_sub(self.held());
        let bound = self.budget.bound(small);
        (bound + spare).saturating_sub(self.budget.taken())
    }

    /// Reserves or releases chunks of the node's budget to match the bytes held.
    #[inline]
    fn adjust(&self) {
        let (held, granted) = (self.held(), self.granted.get());
        let chunk = self.budget.chunk();
        if held > granted || granted - held > 2 * chunk {
            self.take_chunks(held.next_multiple_of(chunk));
        }
        debug_assert!((held..=held + 2 * chunk).contains(&self.granted.get()));
        debug_assert!(self.granted.get() <= self.budget.taken());
    }

    #[cold]
    fn take_chunks(&self, wanted: usize) {
        let granted = self.granted.replace(wanted);
        if wanted > granted {
            self.budget.take(wanted - granted);
        } else {
            self.budget.give_back(granted - wanted);
        }
    }
}

impl Drop for CoreBudget {
    fn drop(&mut self) {
        debug_assert_eq!(self.held.get(), 0, "all connections have ended");
        self.budget.give_back(self.granted.get());
    }
}

/// Tracks one connection's memory use.
#[derive(Debug)]
pub struct ConnectionBudget {
    core: Rc<CoreBudget>,
    held: usize,
    /// It counts as holding at least this.
    reserved: usize,
    /// Its parts of [`Budget::passing`].
    passing: Shares<usize>,
}

impl ConnectionBudget {
    pub fn new(core: Rc<CoreBudget>) -> Self {
        Self {
            core,
            held: 0,
            reserved: 0,
            passing: NO_SHARES,
        }
    }

    pub fn core(&self) -> &Rc<CoreBudget> {
        &self.core
    }

    pub fn held(&self) -> usize {
        self.held
    }

    /// Sets how much this connection holds.
    #[inline(always)]
    pub fn hold(&mut self, bytes: usize) {
        if bytes == self.held {
            return;
        }
        // Every request comes here twice, and nearly all are small.
        match bytes <= SMALL_BYTES_MAX && !self.is_reserved() && self.passing == NO_SHARES {
            true => self.count(bytes, 0),
            false => self.hold_for(Passing::Output, bytes),
        }
    }

    /// Like [`Self::hold`], and says what it grows for.
    pub fn hold_for(&mut self, kind: Passing, bytes: usize) {
        if bytes == self.held {
            return;
        }
        if self.passing != NO_SHARES || bytes > SMALL_BYTES_MAX && self.core.is_crowded() {
            self.count_passing(kind, bytes, bytes > self.held);
        }
        self.count(bytes, self.reserved);
    }

    /// Sets memory aside for a large request, until this is called with 0.
    pub fn reserve(&mut self, bytes: usize) {
        if bytes > 0 {
            self.set_passing(NO_SHARES);
        }
        set_part(&self.core.budget.reserved, self.reserved, bytes);
        self.count(self.held, bytes);
    }

    /// Extends a reservation towards `bytes`, which its request may never need. It stops at three quarters of the
    /// limit, because requests and responses pass the queue in the room above that.
    pub fn reserve_spare(&mut self, bytes: usize) {
        let node = &self.core.budget;
        let spare = (node.limit() / 4 * 3).saturating_sub(node.taken());
        let wanted = bytes.min(self.held.max(self.reserved) + spare);
        if wanted > self.reserved {
            self.reserve(wanted);
        }
    }

    /// Counts a request whose parts have grown to `bytes` without a turn. Each part has a brief reservation, under
    /// which [`Self::hold`] takes no growth for passing.
    pub fn count_parts(&mut self, bytes: usize) {
        self.count_passing(Passing::Parts, bytes, true);
    }

    /// Ends the reservation of an unfinished request, unless paused requests would then hold too much.
    pub fn try_pause(&mut self) -> bool {
        let node = &self.core.budget;
        let others = node.passing[PAUSED].load(Ordering::Relaxed);
        let fits = others + self.held <= node.limit() / PAUSED_SHARE;
        if fits {
            let mut shares = NO_SHARES;
            shares[PAUSED] = self.held;
            self.set_passing(shares);
            self.reserve(0);
        }
        fits
    }

    #[inline]
    pub fn is_reserved(&self) -> bool {
        self.reserved > 0
    }

    #[inline(always)]
    fn count(&mut self, held: usize, reserved: usize) {
        let (core, before) = (&self.core, self.held.max(self.reserved));
        core.held.set(core.held.get() - before + held.max(reserved));
        if self.is_reserved() {
            core.budget.progress.fetch_add(1, Ordering::Relaxed);
        }
        (self.held, self.reserved) = (held, reserved);
        core.adjust();
    }

    /// A connection has passed the queue if it grows without a turn while memory is crowded. It has had
    /// a turn if it takes more than may pass, even with a buffer of twice the size.
    #[cold]
    fn count_passing(&mut self, kind: Passing, bytes: usize, has_grown: bool) {
        let node = &self.core.budget;
        let may_pass = (SMALL_BYTES_MAX + 1..=node.limit() / PASSING_SHARE).contains(&bytes)
            && !self.is_reserved()
            && node.is_crowded();
        let most = if may_pass { bytes } else { 0 };
        let mut shares = self.passing.map(|share| share.min(most));
        shares[PAUSED] = self.passing[PAUSED].min(bytes);
        if has_grown && bytes / 2 <= node.passing_max(kind) {
            shares[kind as usize] = most;
        }
        self.set_passing(shares);
    }

    fn set_passing(&mut self, shares: Shares<usize>) {
        let sums = &self.core.budget.passing;
        for ((sum, old), new) in sums.iter().zip(self.passing).zip(shares) {
            set_part(sum, old, new);
        }
        self.passing = shares;
    }

    /// Whether this connection has to wait for its turn before it grows by `more` bytes, for a request
    /// that is known to take `total`.
    #[inline]
    pub fn needs_turn(&self, kind: Passing, more: usize, total: usize) -> bool {
        self.held + more > SMALL_BYTES_MAX
            && !self.is_reserved()
            && total.max(self.held + more) > self.core.budget.passing_max(kind)
    }

    #[inline]
    pub fn has_room_for(&self, more: usize) -> bool {
        let small = self.held + more <= SMALL_BYTES_MAX;
        more <= self.core.room(small) + self.reserved.saturating_sub(self.held)
    }

    /// Checks that this connection may grow by `more` bytes.
    ///
    /// # Errors
    ///
    /// If it may not, which counts as a refused request.
    #[inline]
    pub fn admit(&self, more: usize) -> Result<(), OverBudget> {
        if self.has_room_for(more) {
            return Ok(());
        }
        self.core.count_refused(1);
        Err(self.core.budget.refusal(self.held + more))
    }
}

impl Drop for ConnectionBudget {
    fn drop(&mut self) {
        self.hold(0);
        self.reserve(0);
    }
}

#[cfg(test)]
mod tests {
    use super::Passing::{Input, Parts};
    use super::*;

    const KIB: usize = 1 << 10;
    const MIB: usize = 1 << 20;

    fn core(budget: &Arc<Budget>) -> Rc<CoreBudget> {
        Rc::new(CoreBudget::new(Arc::clone(budget)))
    }

    #[test]
    fn what_connections_hold_is_taken_and_comes_back_with_them() {
        let budget = Budget::new(16 * MIB);
        let (one, other) = (core(&budget), core(&budget));
        let mut first = ConnectionBudget::new(Rc::clone(&one));
        let mut second = ConnectionBudget::new(Rc::clone(&other));
        first.hold(3 * MIB);
        second.hold(MIB);
        first.hold(2 * MIB);
        assert_eq!((one.held(), other.held()), (2 * MIB, MIB));
        assert!((3 * MIB..4 * MIB).contains(&budget.taken()), "{budget:?}");
        drop((first, second));
        assert_eq!((one.held(), other.held()), (0, 0));
        assert!(budget.taken() <= 4 * budget.chunk());
        drop((one, other));
        assert_eq!(budget.taken(), 0);
    }

    #[test]
    fn one_core_may_use_what_the_others_do_not() {
        let budget = Budget::new(16 * MIB);
        let (one, _idle) = (core(&budget), core(&budget));
        let account = ConnectionBudget::new(one);
        assert!(account.admit(14 * MIB).is_ok());
        assert!(
            account.admit(14 * MIB + 1).is_err(),
            "the rest is for small needs"
        );
    }

    #[test]
    fn the_last_eighth_is_for_small_needs_and_small_answers_always_go() {
        let budget = Budget::new(16 * MIB);
        let buffers = core(&budget);
        let mut large = ConnectionBudget::new(Rc::clone(&buffers));
        let mut small = ConnectionBudget::new(Rc::clone(&buffers));
        large.hold(14 * MIB);
        assert!(large.admit(1).is_err() && small.admit(SMALL_BYTES_MAX + 1).is_err());
        assert!(small.admit(SMALL_BYTES_MAX).is_ok());
        assert_eq!(buffers.response_room(), SMALL_BYTES_MAX);
        small.hold(1);
        assert!(
            small.admit(SMALL_BYTES_MAX).is_err(),
            "together it is not small"
        );
        large.hold(16 * MIB);
        assert!(small.admit(KIB).is_err());
        assert_eq!(buffers.response_room(), RESPONSE_BYTES_ALWAYS);
        large.hold(0);
        assert!(small.admit(8 * MIB).is_ok());
        assert!(buffers.response_room() > 8 * MIB);
    }

    #[test]
    fn modest_requests_pass_the_queue_up_to_their_share() {
        let buffers = core(&Budget::new(64 * MIB));
        let connection = || ConnectionBudget::new(Rc::clone(&buffers));
        let mut readers = connection();
        readers.hold(41 * MIB);
        assert!(connection().needs_turn(Input, 32 * KIB, MIB + 1));
        let mut passing = Vec::new();
        while !connection().needs_turn(Input, MIB / 2, 0) {
            passing.push(connection());
            passing.last_mut().unwrap().hold_for(Input, MIB / 2);
        }
        assert_eq!(passing.len(), 5);
        assert!(
            !connection().needs_turn(Input, MIB / 4, 0),
            "smaller ones pass"
        );
        passing.pop();
        assert!(!connection().needs_turn(Input, MIB / 2, 0));
        readers.hold(52 * MIB);
        assert_eq!(buffers.passing_max(), 0, "responses stop first");
        assert!(!connection().needs_turn(Input, 32 * KIB, 0));
        readers.hold(54 * MIB);
        assert!(connection().needs_turn(Input, 32 * KIB, 0), "nothing fits");
    }

    #[test]
    fn responses_that_had_a_turn_leave_room_to_pass() {
        let buffers = core(&Budget::new(256 * MIB));
        let connection = || ConnectionBudget::new(Rc::clone(&buffers));
        let mut readers = Vec::new();
        while buffers.has_room_for_turn(0) {
            readers.push(connection());
            readers.last_mut().unwrap().hold(3 * MIB);
        }
        assert!((100 * KIB..3 * MIB).contains(&buffers.passing_max()));
        assert!(!connection().needs_turn(Input, 100 * KIB, 0));
    }

    #[test]
    fn a_response_that_grows_in_its_turn_leaves_room_to_pass() {
        let buffers = core(&Budget::new(256 * MIB));
        let mut readers = [(); 9].map(|()| ConnectionBudget::new(Rc::clone(&buffers)));
        let mut others = ConnectionBudget::new(Rc::clone(&buffers));
        others.hold(130 * MIB);
        readers.iter_mut().for_each(|it| it.hold(20 * KIB));
        readers.iter_mut().for_each(|it| it.hold(3 * MIB));
        assert!(buffers.passing_max() > 100 * KIB);
    }

    #[test]
    fn slow_readers_of_any_size_leave_requests_room_to_pass() {
        for bytes in [20 * KIB, 100 * KIB, 300 * KIB] {
            let buffers = core(&Budget::new(22 * MIB));
            let connection = || ConnectionBudget::new(Rc::clone(&buffers));
            let mut readers = Vec::new();
            while buffers.has_room_for_turn(0) {
                readers.push(connection());
                readers.last_mut().unwrap().hold(bytes);
            }
            assert!(!connection().needs_turn(Input, 90 * KIB, 0), "{bytes}");
        }
    }

    #[test]
    fn parts_that_pass_leave_room_for_turns_and_other_requests() {
        let buffers = core(&Budget::new(64 * MIB));
        let connection = || ConnectionBudget::new(Rc::clone(&buffers));
        let mut readers = connection();
        readers.hold(39 * MIB);
        let mut transactions = Vec::new();
        while !connection().needs_turn(Parts, 100 * KIB, 0) {
            let mut transaction = connection();
            transaction.reserve(300 * KIB);
            transaction.hold(100 * KIB);
            transaction.reserve(0);
            transaction.count_parts(100 * KIB);
            transactions.push(transaction);
        }
        assert_eq!(transactions.len(), 37);
        assert!(buffers.has_room_for_turn(0));
        assert!(!connection().needs_turn(Input, MIB, 0));
    }

    #[test]
    fn requests_pause_only_while_turns_still_come() {
        let buffers = core(&Budget::new(64 * MIB));
        let mut readers = ConnectionBudget::new(Rc::clone(&buffers));
        readers.hold(38 * MIB);
        let mut slow = [(); 6].map(|()| ConnectionBudget::new(Rc::clone(&buffers)));
        let have_paused = slow.each_mut().map(|request| {
            assert!(buffers.has_room_for_turn(0));
            request.reserve(8 * MIB);
            request.hold(MIB);
            request.try_pause()
        });
        assert_eq!(have_paused, [true, true, true, true, true, false]);
        slow[0].hold(0);
        assert!(slow[5].try_pause());
    }

    #[test]
    fn a_spare_reservation_leaves_room_to_pass() {
        let buffers = core(&Budget::new(64 * MIB));
        let [mut readers, mut upload] =
            [(); 2].map(|()| ConnectionBudget::new(Rc::clone(&buffers)));
        readers.hold(40 * MIB);
        upload.reserve_spare(16 * MIB);
        assert_eq!((buffers.held(), buffers.passing_max()), (48 * MIB, MIB));
        readers.hold(20 * MIB);
        upload.reserve_spare(16 * MIB);
        assert_eq!(buffers.held(), 36 * MIB);
    }

    #[test]
    fn a_reservation_keeps_room_for_its_request() {
        let buffers = core(&Budget::new(16 * MIB));
        let mut first = ConnectionBudget::new(Rc::clone(&buffers));
        let mut others = ConnectionBudget::new(Rc::clone(&buffers));
        first.reserve(4 * MIB);
        first.hold(MIB);
        others.hold(10 * MIB);
        assert!(others.admit(MIB).is_err());
        assert!(!first.needs_turn(Input, 3 * MIB, 0) && first.admit(3 * MIB).is_ok());
        drop(first);
        assert_eq!(buffers.held(), 10 * MIB);
    }

    #[test]
    fn values_that_only_answers_carry_count() {
        let budget = Budget::new(16 * MIB);
        let buffers = core(&budget);
        let account = ConnectionBudget::new(Rc::clone(&buffers));
        buffers.set_lent(14 * MIB);
        assert_eq!(buffers.held(), 14 * MIB);
        assert!(account.admit(MIB).is_err());
        buffers.set_lent(0);
        assert!(account.admit(MIB).is_ok());
    }

    #[test]
    fn idle_connections_keep_no_large_buffers_once_a_quarter_is_taken() {
        let budget = Budget::new(16 * MIB);
        let buffers = core(&budget);
        let mut account = ConnectionBudget::new(Rc::clone(&buffers));
        account.hold(3 * MIB);
        assert!(buffers.is_roomy());
        account.hold(5 * MIB);
        assert!(!buffers.is_roomy());
    }

    #[test]
    fn a_request_is_refused_over_its_own_budget_and_over_that_of_the_node() {
        let budget = Budget::new(16 * MIB);
        let own = CopyBudget::new(Arc::clone(&budget), 2 * MIB);
        let mut grant = CopyGrant::new(own);
        grant.ask(SMALL_BYTES_MAX).unwrap();
        assert_eq!(budget.taken(), 0, "the first few are free");
        grant.ask(2 * MIB).unwrap();
        assert_eq!(grant.ask(1), Err(OverBudget::Request));

        let mut other = CopyGrant::new(CopyBudget::of(Arc::clone(&budget)));
        other.ask(11 * MIB).unwrap();
        assert_eq!(other.ask(4 * MIB), Err(OverBudget::Node));
        assert_eq!(budget.grants_refused(), 1);
        drop(other);
        grant.release();
        assert_eq!(budget.taken(), 0);
        grant.ask(2 * MIB).unwrap();
    }
}
