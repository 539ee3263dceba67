//! Has a reply wait for the [waypoints](crate::commands::waypoints) that its commands have met.

use std::time::{Duration, Instant};

use super::Env;
use crate::commands::waypoints::Met;
use crate::runtime;

/// A wait looks again after so long, plus 1/N of the time that it has lasted.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_SHARE: u32 = 8;
/// While buffers are scarce, the requests that a waypoint covers may wait for the memory of the replies that wait for them.
const CROWDED_WAIT_MAX: Duration = Duration::from_millis(25);

impl Env {
    /// Waits until they are passed, for at most the peer timeout.
    pub async fn await_waypoints(&self, mut met: Vec<Met>) {
        let (began, limit) = (Instant::now(), self.node.settings.peer_timeout);
        let mut is_counted = false;
        while let Some(left) = limit.checked_sub(began.elapsed())
            && !(began.elapsed() > CROWDED_WAIT_MAX && self.budget.is_crowded())
        {
            self.note_activity();
            let next = (self.cluster.borrow_mut()).await_waypoints(&mut met, self.now());
            self.after_cluster();
            let Some(next) = next else { return };
            if !std::mem::replace(&mut is_counted, true) {
                self.counters.waypoint_waits.add(1);
            }
            let pause = left.min(PAUSE + began.elapsed() / PAUSE_SHARE);
            runtime::timeout(pause, next.passed()).await;
        }
    }
}
