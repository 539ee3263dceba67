//! Timeouts of connections, without a timer per read and without ever dropping a
//! pending read or write.
//!
//! Each connection keeps one entry in its core's [`Deadlines`]: what it waits
//! for and until when. The core's tick sweeps the entries; one that is overdue
//! has its socket shut down, so that the pending call completes by itself (a read
//! with end of file, a write with an error) and the connection, which still owns
//! its buffers, learns from [`Watch::expired`] why. Cost on the request path: a
//! few stores. Precision: one tick.
//!
//! A request or a response may take longer than its timeout while it moves: each time it is due, it
//! gets another period if it has kept up [`BYTES_PER_S_MIN`] during the last one. A client that gets
//! pushes may also read nothing, as long as the node has memory to spare ([`Watch::allow_pause`]).
//!
//! An idle core need not sweep so often: it pauses the sweeps ([`Deadlines::pause`]) until the
//! next deadline, and an alarm wakes it when a sooner one is set. During a pause each new
//! deadline reads the clock, because the time of the last sweep is too old.
//!
//! Shutdown uses the same mechanism. Idle connections are immediately shut down for reading, and
//! requests that have already arrived are still answered. TLS handshakes are aborted. Lingering
//! connections keep their time.
//!
//! At a connection limit, [`Deadlines::make_room`] closes the longest-idle connection the same way.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::read_ahead::ReadAhead;
use super::{Aborter, Alarm};
use crate::budget::CoreBudget;

#[derive(Clone, Copy, Debug, Default)]
pub struct Timeouts {
    /// To receive the rest of a request whose first byte has arrived, and for a client's handshake.
    pub read: Duration,
    /// For the client to read a response.
    pub write: Duration,
    /// Until the next request.
    pub idle: Duration,
    /// For a peer to read a request and to answer it.
    pub exchange: Duration,
}

/// How long a client may take to close its side after the last response, so that it reads that
/// before it sees a reset.
const LINGER: Duration = Duration::from_secs(2);

/// The slowest transfer that counts as progress. It bounds how long a client can hold a buffer.
const BYTES_PER_S_MIN: u64 = 16 << 10;

/// A peer that is slower than this is stuck, not overloaded.
const PEER_BYTES_PER_MS_MIN: u64 = 1 << 10;

/// How many connections may be closing at once to make room for others.
pub const CUT_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Not for the client: its request is being served.
    Nothing,
    /// The client's handshake, as a whole.
    Handshake,
    /// The first byte of a request.
    Idle,
    /// The rest of a request.
    Request,
    /// The client to read a response.
    Write,
    /// The client to close after the last response.
    Linger,
    /// A peer to read a request and to answer it.
    Exchange,
}

const WAITS: usize = Wait::Exchange as usize + 1;

struct Entry {
    deadline_ms: u64,
    wait: Wait,
    /// Orders idle connections by when they became idle.
    idle_turn: u64,
    idle_since_ms: u64,
    expired: Option<Wait>,
    /// The bytes moved when the current period began. For a write that takes a system call, so it
    /// is `None` until a sweep finds the write still pending.
    moved: Option<u64>,
    /// Pays for reading ahead while a write is blocked; `None` if the client has to wait.
    read_ahead_budget: Option<Rc<CoreBudget>>,
    /// Whether the pending write has no timeout while that budget has room.
    may_pause: bool,
    is_exempt_from_stop: bool,
    aborter: Aborter,
}

impl Entry {
    fn moved_now(&self) -> u64 {
        match self.wait {
            Wait::Write => self.aborter.received() + self.aborter.delivered(),
            _ => self.aborter.received(),
        }
    }

    /// A sweep has found a write pending. Most are just in flight, so only one that is still there
    /// at the next sweep counts as blocked.
    fn found_writing(&mut self) {
        if self.moved.is_none() {
            self.moved = Some(self.moved_now());
        } else if let Some(budget) = &self.read_ahead_budget {
            let ahead = self
                .aborter
                .read_ahead()
                .get_or_init(|| Rc::new(ReadAhead::new(budget)));
            ahead.begin(&self.aborter);
        }
    }

    fn has_room_to_pause(&self) -> bool {
        let node = self.read_ahead_budget.as_ref().map(|core| core.budget());
        self.may_pause && node.is_some_and(|node| node.taken() < node.limit() / 2)
    }

    /// Begins another period if the transfer was fast enough in the last one, or may pause. Returns
    /// whether it did.
    fn extend(&mut self, timeouts: &Timeouts, now_ms: u64, is_stopping: bool) -> bool {
        let period_ms = match self.wait {
            Wait::Request => timeouts.read.as_millis() as u64,
            Wait::Write => timeouts.write.as_millis() as u64,
            _ => return false,
        };
        let now = self.moved_now();
        let moved = now.saturating_sub(self.moved.replace(now).unwrap_or(now));
        self.deadline_ms = now_ms.saturating_add(period_ms);
        moved > period_ms.saturating_mul(BYTES_PER_S_MIN) / 1000
            || !is_stopping && self.has_room_to_pause()
    }
}

/// A longer time than usual between two sweeps.
#[derive(Clone, Copy)]
struct Pause {
    began: Instant,
    /// In the time of the deadlines.
    until_ms: u64,
}

/// What all connections of one core wait for.
#[derive(Default)]
pub struct Deadlines {
    timeouts: Timeouts,
    /// As of the last sweep.
    now_ms: Cell<u64>,
    pause: Cell<Option<Pause>>,
    /// Ends the pause.
    alarm: RefCell<Rc<Alarm>>,
    stopping: Cell<bool>,
    entries: RefCell<Vec<Entry>>,
    /// Entries to be used again.
    free: RefCell<Vec<usize>>,
    /// How many connections timed out in each wait.
    expired: [Cell<u64>; WAITS],
    /// How often a connection has become idle.
    idle_turns: Cell<u64>,
    displaced: Cell<u64>,
}

impl Deadlines {
    pub fn new(timeouts: Timeouts) -> Rc<Self> {
        Rc::new(Self {
            timeouts,
            ..Self::default()
        })
    }

    /// Watches a new connection.
    pub fn watch(self: &Rc<Self>, aborter: Aborter) -> Watch {
        let entry = Entry {
            deadline_ms: u64::MAX,
            wait: Wait::Nothing,
            idle_turn: 0,
            idle_since_ms: 0,
            expired: None,
            moved: None,
            read_ahead_budget: None,
            may_pause: false,
            is_exempt_from_stop: false,
            aborter,
        };
        let mut entries = self.entries.borrow_mut();
        let index = match self.free.borrow_mut().pop() {
            Some(index) => {
                entries[index] = entry;
                index
            }
            None => {
                entries.push(entry);
                entries.len() - 1
            }
        };
        Watch {
            deadlines: Rc::clone(self),
            index,
            may_idle: false,
        }
    }

    pub fn open(&self) -> usize {
        self.entries.borrow().len() - self.free.borrow().len()
    }

    /// How many connections timed out in this wait.
    pub fn expired(&self, wait: Wait) -> u64 {
        self.expired[wait as usize].get()
    }

    /// If the connection in this [slot](Watch::slot) is waiting for a request, a number that no other wait has.
    pub fn idle_turn(&self, slot: usize) -> Option<u64> {
        let entries = self.entries.borrow();
        let idle = entries.get(slot).filter(|entry| entry.wait == Wait::Idle);
        idle.map(|entry| entry.idle_turn)
    }

    /// Closes our side of an idle connection, and lets its read go on until [`LINGER`] after its last response.
    /// A socket that does not read on answers input with a reset, and the client then drops what it has not read.
    pub fn linger(&self, slot: usize) {
        let entry = &mut self.entries.borrow_mut()[slot];
        debug_assert_eq!(entry.wait, Wait::Idle);
        entry.aborter.shutdown_write();
        entry.wait = Wait::Linger;
        entry.deadline_ms = entry.idle_since_ms + LINGER.as_millis() as u64;
        self.wake_for(entry.deadline_ms);
    }

    /// Leaves it to the caller to close this connection after a [stop](Self::stop).
    pub fn exempt_from_stop(&self, slot: usize) {
        self.entries.borrow_mut()[slot].is_exempt_from_stop = true;
    }

    /// How long the connection in this [slot](Watch::slot) has been waiting for a request.
    pub fn idle_time(&self, slot: usize) -> Duration {
        let entries = self.entries.borrow();
        let idle = entries.get(slot).filter(|entry| entry.wait == Wait::Idle);
        let idle_ms = idle.map_or(0, |entry| self.now_ms().saturating_sub(entry.idle_since_ms));
        Duration::from_millis(idle_ms)
    }

    pub fn displaced(&self) -> u64 {
        self.displaced.get()
    }

    /// Whether connections close after their next response.
    #[inline]
    pub fn stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Whether one more connection may be opened where there may be `limit`. If there are as many,
    /// the one that has been idle longest is closed for it, so that unused connections keep no
    /// client out. What it had sent already is still answered, so it closes a moment later; at most
    /// [`CUT_MAX`] do so at once.
    pub fn make_room(&self, limit: usize) -> bool {
        let open = self.open();
        open < limit || (open < limit + CUT_MAX && self.cut_longest_idle())
    }

    /// False if no connection is idle.
    fn cut_longest_idle(&self) -> bool {
        let mut entries = self.entries.borrow_mut();
        let idle = entries
            .iter_mut()
            .filter(|entry| entry.wait == Wait::Idle && entry.expired.is_none());
        let Some(longest) = idle.min_by_key(|entry| entry.idle_turn) else {
            return false;
        };
        longest.deadline_ms = u64::MAX;
        longest.expired = Some(Wait::Idle);
        cut(longest);
        self.displaced.set(self.displaced.get() + 1);
        true
    }

    /// Moves the time on and ends the waits that are overdue. `now_ms` counts from any fixed point
    /// and never goes back.
    pub fn sweep(&self, now_ms: u64) {
        self.now_ms.set(now_ms);
        if let Some(pause) = self.pause.get() {
            let began = Instant::now();
            self.pause.set(Some(Pause { began, ..pause }));
        }
        for entry in self.entries.borrow_mut().iter_mut() {
            if entry.wait == Wait::Write {
                entry.found_writing();
            }
            if entry.deadline_ms <= now_ms && !entry.extend(&self.timeouts, now_ms, self.stopping())
            {
                entry.deadline_ms = u64::MAX;
                entry.expired = Some(entry.wait);
                let expired = &self.expired[entry.wait as usize];
                expired.set(expired.get() + 1);
                cut(entry);
            }
        }
    }

    /// How long until the first deadline, if there is any.
    pub fn next(&self) -> Option<Duration> {
        let entries = self.entries.borrow();
        let next_ms = entries.iter().map(|entry| entry.deadline_ms).min();
        let next_ms = next_ms.filter(|&deadline_ms| deadline_ms != u64::MAX)?;
        Some(Duration::from_millis(next_ms.saturating_sub(self.now_ms())))
    }

    /// Allows a long time until the next sweep. The alarm rings if a deadline is set that comes
    /// sooner.
    pub fn pause(&self, pause: Duration, alarm: &Rc<Alarm>) {
        let now_ms = self.now_ms();
        self.now_ms.set(now_ms);
        self.pause.set(Some(Pause {
            began: Instant::now(),
            until_ms: now_ms.saturating_add(pause.as_millis() as u64),
        }));
        *self.alarm.borrow_mut() = Rc::clone(alarm);
    }

    pub fn end_pause(&self) {
        self.now_ms.set(self.now_ms());
        self.pause.set(None);
    }

    #[inline]
    pub fn now_ms(&self) -> u64 {
        let swept_ms = self.now_ms.get();
        match self.pause.get() {
            None => swept_ms,
            Some(pause) => swept_ms.saturating_add(pause.began.elapsed().as_millis() as u64),
        }
    }

    /// Ends the pause if this deadline comes before its end.
    #[inline]
    fn wake_for(&self, deadline_ms: u64) {
        let pause = self.pause.get();
        if pause.is_some_and(|pause| deadline_ms < pause.until_ms) {
            self.alarm.borrow().ring();
        }
    }

    /// Closes idle connections, and all others after their next response.
    pub fn stop(&self) {
        self.stopping.set(true);
        for entry in self.entries.borrow_mut().iter_mut() {
            if matches!(entry.wait, Wait::Handshake | Wait::Idle) && !entry.is_exempt_from_stop {
                cut(entry);
            }
        }
    }
}

fn cut(entry: &Entry) {
    let aborter = &entry.aborter;
    match entry.wait {
        Wait::Nothing => {}
        // Reading only: a request that did not arrive in time still gets its 408.
        Wait::Idle | Wait::Request | Wait::Linger => aborter.shutdown_read(),
        Wait::Handshake | Wait::Write | Wait::Exchange => aborter.shutdown_both(),
    }
}

/// One connection's entry, until dropped.
pub struct Watch {
    deadlines: Rc<Deadlines>,
    index: usize,
    /// Whether the idle timeout is off.
    pub may_idle: bool,
}

impl Watch {
    /// Sets what the connection waits for from now on.
    #[inline(always)]
    pub fn wait_for(&self, wait: Wait) {
        let timeouts = &self.deadlines.timeouts;
        let limit = match wait {
            Wait::Nothing => None,
            Wait::Idle if self.may_idle => None,
            Wait::Idle => Some(timeouts.idle),
            Wait::Request | Wait::Handshake => Some(timeouts.read),
            Wait::Write => Some(timeouts.write),
            Wait::Linger => Some(LINGER),
            Wait::Exchange => Some(timeouts.exchange),
        };
        let mut entries = self.deadlines.entries.borrow_mut();
        let entry = &mut entries[self.index];
        (entry.wait, entry.may_pause) = (wait, false);
        if let Some(ahead) = entry.aborter.read_ahead().get() {
            ahead.end();
        }
        entry.moved = (wait == Wait::Request).then(|| entry.aborter.received());
        if wait == Wait::Idle {
            let turns = &self.deadlines.idle_turns;
            turns.set(turns.get() + 1);
            entry.idle_turn = turns.get();
            entry.idle_since_ms = self.deadlines.now_ms();
        }
        entry.deadline_ms = limit.map_or(u64::MAX, |limit| {
            let limit_ms = limit.as_millis() as u64;
            self.deadlines.now_ms().saturating_add(limit_ms)
        });
        self.deadlines.wake_for(entry.deadline_ms);
        if self.deadlines.stopping.get()
            && matches!(wait, Wait::Handshake | Wait::Idle)
            && !entry.is_exempt_from_stop
        {
            cut(entry);
        }
    }

    /// Gives the current exchange the time to move so many bytes.
    #[inline]
    pub fn allow_transfer(&self, bytes: usize) {
        let entry = &mut self.deadlines.entries.borrow_mut()[self.index];
        let more_ms = bytes as u64 / PEER_BYTES_PER_MS_MIN;
        entry.deadline_ms = entry.deadline_ms.saturating_add(more_ms);
    }

    /// Runs a future whose time does not count against the current wait, unless that ends meanwhile.
    /// Returns whether it took long enough to be measured.
    pub async fn excuse(&self, waiting: impl Future<Output = ()>) -> bool {
        let began_ms = self.deadlines.now_ms();
        waiting.await;
        let took_ms = self.deadlines.now_ms().saturating_sub(began_ms);
        let entry = &mut self.deadlines.entries.borrow_mut()[self.index];
        entry.deadline_ms = entry.deadline_ms.saturating_add(took_ms);
        took_ms > 0
    }

    /// Keeps receiving while a write is blocked: see [`read_ahead`](super::read_ahead).
    pub fn read_ahead_within(&self, budget: &Rc<CoreBudget>) {
        self.deadlines.entries.borrow_mut()[self.index].read_ahead_budget = Some(Rc::clone(budget));
    }

    /// Lifts the timeout of the write that has just begun, while less than half of the
    /// [budget](Self::read_ahead_within) is in use.
    pub fn allow_pause(&self) {
        self.deadlines.entries.borrow_mut()[self.index].may_pause = true;
    }

    /// A small number that no other open connection of these deadlines has.
    pub fn slot(&self) -> usize {
        self.index
    }

    pub fn socket(&self) -> Aborter {
        self.deadlines.entries.borrow()[self.index].aborter.clone()
    }

    /// The wait in which this connection timed out.
    #[inline]
    pub fn expired(&self) -> Option<Wait> {
        self.deadlines.entries.borrow()[self.index].expired
    }

    #[inline]
    pub fn stopping(&self) -> bool {
        self.deadlines.stopping()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut entries = self.deadlines.entries.borrow_mut();
        let entry = &mut entries[self.index];
        entry.wait = Wait::Nothing;
        entry.deadline_ms = u64::MAX;
        if entry.aborter.read_ahead().get().is_some() {
            // Frees what was read ahead, which would stay until the entry is used again.
            entry.aborter = Aborter::default();
        }
        self.deadlines.free.borrow_mut().push(self.index);
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::net::{TcpListener, TcpStream};
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;
    use crate::budget::Budget;
    use crate::runtime::Stream;

    const TIMEOUTS: Timeouts = Timeouts {
        read: Duration::from_secs(5),
        write: Duration::from_secs(5),
        idle: Duration::from_secs(60),
        exchange: Duration::from_secs(1),
    };

    /// Runs with a watched connection; it has to be made on a core.
    fn with_watch(test: impl FnOnce(Rc<Deadlines>, Watch) + Send + 'static) {
        crate::runtime::run_core(None, crate::runtime::DriverChoice::Auto, |_| async {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let stream = Stream::from_std(client).unwrap();
            let deadlines = Deadlines::new(TIMEOUTS);
            let watch = deadlines.watch(stream.aborter());
            test(deadlines, watch);
        })
        .unwrap();
    }

    fn has_rung(alarm: &Alarm) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        pin!(alarm.rung()).poll(&mut context).is_ready()
    }

    #[test]
    fn the_first_deadline_says_how_long_no_sweep_is_needed() {
        with_watch(|deadlines, watch| {
            deadlines.sweep(1_000);
            assert_eq!(deadlines.next(), None);
            watch.wait_for(Wait::Request);
            assert_eq!(deadlines.next(), Some(TIMEOUTS.read));
            deadlines.sweep(3_000);
            assert_eq!(deadlines.next(), Some(Duration::from_secs(3)));
        });
    }

    #[test]
    fn a_pause_lasts_until_half_of_the_budget_is_used() {
        with_watch(|deadlines, watch| {
            let budget = Rc::new(CoreBudget::new(Budget::new(16 << 20)));
            watch.read_ahead_within(&budget);
            watch.wait_for(Wait::Write);
            watch.allow_pause();
            deadlines.sweep(60_000);
            assert_eq!(watch.expired(), None);
            budget.set_lent(8 << 20);
            deadlines.sweep(65_000);
            assert_eq!(watch.expired(), Some(Wait::Write));
        });
    }

    #[test]
    fn a_deadline_within_a_rest_ends_it_and_a_later_one_does_not() {
        with_watch(|deadlines, watch| {
            let alarm = Rc::default();
            deadlines.pause(Duration::from_secs(3), &alarm);
            watch.wait_for(Wait::Request);
            assert!(!has_rung(&alarm));
            watch.wait_for(Wait::Exchange);
            assert!(has_rung(&alarm));
            deadlines.end_pause();
            watch.wait_for(Wait::Exchange);
            assert!(!has_rung(&alarm), "the pause is over");
        });
    }

    #[test]
    fn what_begins_to_wait_after_a_long_rest_has_all_of_its_time() {
        with_watch(|deadlines, watch| {
            let alarm = Rc::default();
            deadlines.pause(Duration::from_secs(3), &alarm);
            let mut pause = deadlines.pause.get().unwrap();
            pause.began -= Duration::from_secs(2);
            deadlines.pause.set(Some(pause));
            watch.wait_for(Wait::Exchange);
            deadlines.sweep(2_900);
            assert_eq!(watch.expired(), None);
            deadlines.sweep(3_100);
            assert_eq!(watch.expired(), Some(Wait::Exchange));
        });
    }
}
