//! Idle cores do not tick: a core that has had nothing to do for a while sleeps until something is due.
//!
//! ```text
//!            a tick finds nothing       another finds nothing, and nothing is due soon
//!     ┌──────┐ ───────────────► ┌───────┐ ───────────────────────────────► ┌─────────┐
//!     │ Busy │                  │ Quiet │                                  │ Idle    │
//!     └──────┘ ◄─────────────── └───────┘ ◄─────────────────────────────── └─────────┘
//!         ▲       something happens      the pause is over                      │
//!         └─────────────────────────────────────────────────────────────────────┘
//!            something happens: the core catches up with the clock first
//! ```
//!
//! An idle node would spend most of its CPU on waking up for ticks. The pause ends before the next
//! deadline.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::runtime::Alarm;

/// The longest pause of a core. A [`SteadyClock`](crate::clock::SteadyClock) would take a longer
/// one for a stop of the process, and not count all of it.
pub const IDLE_MAX: Duration = Duration::from_millis(900);

/// A shorter pause is not worth it.
const IDLE_MIN: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Busy,
    Quiet,
    Idle,
}

#[derive(Debug, Default)]
pub struct Idle {
    state: Cell<State>,
    /// Rings to end the pause.
    pub alarm: Rc<Alarm>,
    /// Whether something has happened since a tick or a busy poll last looked. Further events then
    /// cost one comparison.
    is_active: Cell<bool>,
    /// Rings when `is_active` is set.
    activity: Alarm,
}

impl Idle {
    /// Something happens. True if the thread was idle: the caller must then do first what the ticks
    /// have left out.
    #[inline]
    #[must_use]
    pub fn ends_now(&self) -> bool {
        !self.is_active.get() && self.become_active()
    }

    #[cold]
    fn become_active(&self) -> bool {
        self.is_active.set(true);
        self.activity.ring();
        let was = self.state.replace(State::Busy);
        if was == State::Idle {
            self.alarm.ring();
        }
        was == State::Idle
    }

    /// Whether something has happened since the last call, or the last tick.
    pub fn take_activity(&self) -> bool {
        self.is_active.take()
    }

    /// Waits until something happens. May return early.
    pub async fn next_activity(&self) {
        self.is_active.set(false);
        self.activity.rung().await;
    }

    pub fn is_idle(&self) -> bool {
        self.state.get() == State::Idle
    }

    /// The pause is over.
    pub fn end(&self) {
        if self.is_idle() {
            self.state.set(State::Quiet);
        }
    }

    /// A tick is over. Returns how long the thread may be idle now, if it may. `due` is the time
    /// until there is something to do, or `None` while something is in progress.
    pub fn begin(&self, due: impl FnOnce() -> Option<Duration>) -> Option<Duration> {
        if self.state.get() == State::Busy {
            self.is_active.set(false);
            self.state.set(State::Quiet);
            return None;
        }
        let pause = due()?.min(IDLE_MAX);
        if pause < IDLE_MIN {
            return None;
        }
        self.state.set(State::Idle);
        Some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_thread_is_idle_once_a_whole_tick_has_passed_without_work() {
        let idle = Idle::default();
        assert_eq!(idle.begin(|| Some(LONG)), None, "there was work before it");
        assert_eq!(idle.begin(|| Some(LONG)), Some(IDLE_MAX));
        idle.end();
        assert!(!idle.ends_now(), "the tick has begun already");
        assert_eq!(idle.begin(|| Some(LONG)), None);
    }

    #[test]
    fn a_pause_without_work_is_followed_by_another() {
        let idle = Idle::default();
        assert_eq!(idle.begin(|| Some(LONG)), None);
        for _ in 0..3 {
            assert_eq!(idle.begin(|| Some(LONG)), Some(IDLE_MAX));
            assert!(idle.is_idle());
            idle.end();
        }
    }

    #[test]
    fn the_first_event_ends_a_pause() {
        let idle = Idle::default();
        assert_eq!(idle.begin(|| Some(LONG)), None);
        assert!(idle.begin(|| Some(LONG)).is_some());
        assert!(idle.ends_now());
        assert!(!idle.ends_now());
    }

    #[test]
    fn a_thread_is_not_idle_while_anything_is_in_progress_or_due_soon() {
        let idle = Idle::default();
        assert_eq!(idle.begin(|| Some(LONG)), None);
        assert_eq!(idle.begin(|| None), None);
        assert_eq!(idle.begin(|| Some(IDLE_MIN / 2)), None);
        assert_eq!(idle.begin(|| Some(IDLE_MIN)), Some(IDLE_MIN));
    }
}
