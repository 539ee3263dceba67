//! One deadline for the nudges of all links of a core. Nearly every frame is answered in time, so a timer
//! for each would be set and cancelled in vain.

use std::cell::Cell;
use std::time::Instant;

use crate::runtime::Alarm;

#[derive(Debug, Default)]
pub(super) struct NudgeTimer {
    deadline: Cell<Option<Instant>>,
    alarm: Alarm,
}

impl NudgeTimer {
    /// Has the links looked at no later than `due`.
    #[inline]
    pub(super) fn set(&self, due: Instant) {
        if self.deadline.get().is_none_or(|deadline| due < deadline) {
            self.deadline.set(Some(due));
            self.alarm.ring();
        }
    }

    /// Calls `nudge` at each deadline. That returns the next one.
    pub(super) async fn run(&self, nudge: impl Fn(Instant) -> Option<Instant>) {
        loop {
            let now = Instant::now();
            match self.deadline.get() {
                None => self.alarm.rung().await,
                Some(due) if due > now => self.alarm.pause(due - now).await,
                Some(_) => self.deadline.set(nudge(now)),
            }
        }
    }
}
