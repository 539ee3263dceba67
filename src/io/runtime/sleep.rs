//! Sleeping on monoio and on epoll.
//!
//! monoio's timers put a timeout on every I/O wait, so the kernel arms and cancels a timer
//! thousands of times per tick. This module instead uses one timerfd per core, polled like any
//! other I/O. It is rearmed only when the earliest deadline changes.
//!
//! Time is in whole milliseconds since the core began, so that tasks due at about the same time
//! are woken together.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::mem;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::backend::RawStream;
use super::oneshot;
use super::pending::RunningCore;

thread_local! {
    static TIMER: RefCell<Option<Rc<Timer>>> = const { RefCell::new(None) };
}

/// The millisecond in which a task is due, and the number of its sleep.
type Place = (u64, u64);

/// A core's timer, and the tasks that wait for it.
struct Timer {
    began: Instant,
    timerfd: OwnedFd,
    /// The same descriptor, to wait for.
    readable: RawStream,
    /// When it fires.
    set_for: Cell<Option<u64>>,
    /// In the order in which they are due.
    sleepers: RefCell<BTreeMap<Place, Waker>>,
    sleeps: Cell<u64>,
    ended: Cell<bool>,
}

/// Lets the tasks of this thread sleep until it ends.
pub(super) struct Sleeping {
    timer: Rc<Timer>,
    /// Closed when the task that waits for the timer ends.
    waking: oneshot::Receiver<()>,
}

impl Sleeping {
    /// Must be called on a running core.
    pub(super) fn begin() -> io::Result<Self> {
        let timerfd = timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?;
        let timer = Rc::new(Timer {
            began: Instant::now(),
            // The runtime can poll any descriptor as if it were a socket.
            readable: RawStream::from_std(timerfd.try_clone()?.into())?,
            timerfd,
            set_for: Cell::new(None),
            sleepers: RefCell::default(),
            sleeps: Cell::new(0),
            ended: Cell::new(false),
        });
        // If the system refuses timers, the start fails.
        timer.set(None)?;
        let (running, waking) = oneshot::channel();
        super::spawn(wake(Rc::clone(&timer), running));
        TIMER.set(Some(Rc::clone(&timer)));
        Ok(Self { timer, waking })
    }

    /// Drops the tasks that sleep. The task that waits for the timer has to end, too: a pending
    /// operation keeps the driver alive, and its memory and descriptors would leak.
    pub(super) async fn end(self) {
        TIMER.take();
        self.timer.ended.set(true);
        self.timer.set_again(Some(0));
        let _ = self.waking.await;
        let sleepers = self.timer.sleepers.take();
        drop(sleepers);
    }
}

/// Wakes the tasks that are due, for as long as the core runs.
async fn wake(timer: Rc<Timer>, _running: oneshot::Sender<()>) {
    while !timer.ended.get() {
        let readable = timer.readable.readable().await;
        timer.go_off();
        if readable.is_err() {
            // It did not wait, and may not do so next time: other tasks must have their turn.
            super::yield_to_io().await;
        }
    }
}

/// Waits for `duration`, rounded up to whole milliseconds; for ever on a core that has ended.
pub(super) async fn sleep(duration: Duration) {
    let timer = TIMER.with_borrow(Clone::clone);
    let Some(timer) = timer else {
        debug_assert!(!RunningCore::here(), "a running core has a timer");
        return std::future::pending().await;
    };
    timer.sleeps.set(timer.sleeps.get() + 1);
    let due = due_after(timer.began.elapsed(), duration);
    let sleep = Sleep {
        place: (due, timer.sleeps.get()),
        timer,
        has_begun: false,
    };
    sleep.await;
}

/// The millisecond in which a sleep ends that began `elapsed` after the core did.
fn due_after(elapsed: Duration, duration: Duration) -> u64 {
    let due = elapsed.saturating_add(duration).as_nanos();
    u64::try_from(due.div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// How long the timer must run to fire at `due`, if the core began `elapsed` ago.
fn wait_until(due: u64, elapsed: Duration) -> Duration {
    let left = Duration::from_millis(due).saturating_sub(elapsed);
    // To the kernel zero means never.
    left.max(Duration::from_nanos(1))
}

struct Sleep {
    timer: Rc<Timer>,
    place: Place,
    has_begun: bool,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let waker = context.waker().clone();
        let mut sleepers = self.timer.sleepers.borrow_mut();
        if !self.has_begun {
            sleepers.insert(self.place, waker);
            drop(sleepers);
            self.timer.set_earlier();
            self.has_begun = true;
            return Poll::Pending;
        }
        let Some(known) = sleepers.get_mut(&self.place) else {
            return Poll::Ready(());
        };
        let former = mem::replace(known, waker);
        // Dropping a waker may drop a task, and with it others that sleep.
        drop(sleepers);
        drop(former);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        // The timer stays as it is: at worst it goes off and no task is due.
        let waker = self.timer.sleepers.borrow_mut().remove(&self.place);
        drop(waker);
    }
}

impl Timer {
    fn go_off(&self) {
        let now = self.began.elapsed().as_millis();
        let now = u64::try_from(now).unwrap_or(u64::MAX);
        while let Some(waker) = self.take_due(now) {
            waker.wake();
        }
        // It is set anew in any case, and so is not readable any more.
        self.set_again(self.next_due());
    }

    fn next_due(&self) -> Option<u64> {
        self.sleepers.borrow().keys().next().map(|&(due, _)| due)
    }

    fn take_due(&self, now: u64) -> Option<Waker> {
        let mut sleepers = self.sleepers.borrow_mut();
        let first = sleepers.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Sets the timer anew if a task is due before it fires.
    fn set_earlier(&self) {
        let due = self.next_due();
        let is_early = |due| self.set_for.get().is_none_or(|set_for| due < set_for);
        if due.is_some_and(is_early) {
            self.set_again(due);
        }
    }

    fn set_again(&self, due: Option<u64>) {
        let set = self.set(due);
        // It has worked once. With a valid descriptor and a valid time it cannot fail.
        debug_assert!(set.is_ok(), "{set:?}");
    }

    fn set(&self, due: Option<u64>) -> io::Result<()> {
        let wait = due.map_or(Duration::ZERO, |due| wait_until(due, self.began.elapsed()));
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec {
                tv_sec: wait.as_secs().min(i64::MAX as u64) as i64,
                tv_nsec: wait.subsec_nanos().into(),
            },
        };
        timerfd_settime(&self.timerfd, TimerfdTimerFlags::empty(), &once)?;
        self.set_for.set(due);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DriverChoice, run_core};
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn no_task_is_due_before_its_time() {
        for (elapsed_us, duration_us, due) in [(0, 0, 0), (0, 1, 1), (999, 2, 2), (1500, 500, 2)] {
            let [elapsed, duration] = [elapsed_us, duration_us].map(Duration::from_micros);
            assert_eq!(due_after(elapsed, duration), due);
        }
        assert_eq!(due_after(MS, Duration::MAX), u64::MAX);
    }

    #[test]
    fn the_timer_goes_off_at_once_for_what_is_past() {
        assert_eq!(wait_until(5, 2 * MS), 3 * MS);
        for elapsed in [5 * MS, Duration::MAX] {
            assert_eq!(wait_until(5, elapsed), Duration::from_nanos(1));
        }
        assert_eq!(
            wait_until(u64::MAX, MS),
            Duration::from_millis(u64::MAX - 1)
        );
    }

    #[test]
    fn a_sleep_that_is_dropped_leaves_nothing() {
        let left = run_core(None, DriverChoice::Auto, |_| async {
            let mut context = Context::from_waker(Waker::noop());
            for ms in 1..100 {
                let mut sleep = Box::pin(sleep(ms * 1000 * MS));
                assert!(sleep.as_mut().poll(&mut context).is_pending());
            }
            TIMER.with_borrow(|timer| timer.as_ref().unwrap().next_due())
        });
        assert_eq!(left.unwrap(), None);
    }

    #[test]
    fn tasks_are_woken_in_the_order_in_which_they_are_due() {
        run_core(None, DriverChoice::Auto, |_| async {
            let woken = Rc::new(RefCell::new(Vec::new()));
            for ms in [6, 2, 4] {
                let woken = Rc::clone(&woken);
                crate::runtime::spawn(async move {
                    sleep(ms * MS).await;
                    woken.borrow_mut().push(ms);
                });
            }
            sleep(8 * MS).await;
            assert_eq!(*woken.borrow(), [2, 4, 6]);
        })
        .unwrap();
    }

    #[test]
    fn a_sleep_is_long_enough() {
        run_core(None, DriverChoice::Auto, |_| async {
            for duration in [MS / 3, MS, 5 * MS / 2] {
                let began = Instant::now();
                sleep(duration).await;
                assert!(began.elapsed() >= duration);
            }
        })
        .unwrap();
    }
}
