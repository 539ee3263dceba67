//! Has large requests and responses take turns while memory is crowded ([`crate::budget`]).
//!
//! The first in a core's queue waits until others have returned memory. If for [`STUCK_AFTER`] none is
//! returned, and no request with a reservation gets on, clients hold it that neither send nor read.
//! Then nobody waits any more until there is room again, and what does not fit is refused.

use std::cell::RefMut;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::budget::working::{WorkingGrant, Writing};
use crate::budget::{ConnectionBudget, CoreBudget, MemoryQueue, Passing};
use crate::runtime;

const STUCK_AFTER: Duration = Duration::from_secs(2);
/// A large command or batch may run for seconds, and the requests behind it hold their memory meanwhile.
const WORKING_STUCK_AFTER: Duration = Duration::from_secs(10);
/// Requests whose end would not make room keep the queue waiting only so long. Slow readers may need that time,
/// but those who wait may also hold the memory themselves.
const BUSY_STUCK_AFTER: Duration = Duration::from_secs(10);
/// Beyond a soft limit nothing is refused. So a peer that has stopped in a frame holds up others only briefly.
const SOFT_STUCK_AFTER: Duration = Duration::from_millis(250);
/// A write that the socket takes at once ends sooner.
const PASS_WRITER_AFTER: Duration = Duration::from_millis(20);
/// Other cores return memory too, and wake nobody.
const CHECK_EVERY: Duration = Duration::from_millis(1);
const CHECK_ASIDE_EVERY: Duration = Duration::from_millis(10);

/// How many requests of a core wait beside the queue, and for how long. Others enter it.
const BESIDE_MAX: usize = 16;
const BESIDE_FOR: Duration = Duration::from_millis(500);

/// The right to take memory. The next in the queue gets it when this is dropped.
pub struct MemoryTurn<'a>(&'a CoreBudget);

impl MemoryTurn<'_> {
    /// Waits until `bytes` more would fit. Returns false if memory is stuck.
    pub async fn wait_for_room(&self, bytes: usize) -> bool {
        let budget = self.0;
        let mut stuck_after = match budget.budget().is_soft() {
            true => SOFT_STUCK_AFTER,
            false => STUCK_AFTER,
        };
        let mut least = usize::MAX;
        let mut progress = budget.budget().progress();
        let [mut since, mut helped_at] = [Instant::now(); 2];
        while !budget.has_room_for_turn(bytes) {
            let taken = budget.budget().taken();
            let before = std::mem::replace(&mut progress, budget.budget().progress());
            if taken < least || progress != before {
                since = Instant::now();
                if taken < least || budget.will_have_room_for_turn(bytes) {
                    (least, helped_at) = (least.min(taken), since);
                }
            }
            if budget.budget().is_working() || budget.budget().has_large_job() {
                stuck_after = WORKING_STUCK_AFTER;
            }
            let is_in_vain =
                since.elapsed() >= stuck_after || helped_at.elapsed() >= BUSY_STUCK_AFTER;
            if budget.queue().is_stuck || is_in_vain {
                budget.queue().is_stuck = true;
                return false;
            }
            runtime::sleep(CHECK_EVERY).await;
        }
        budget.queue().is_stuck = false;
        true
    }
}

impl Drop for MemoryTurn<'_> {
    fn drop(&mut self) {
        self.0.queue().leave();
    }
}

async fn reach_front<'a>(queue: impl Fn() -> RefMut<'a, MemoryQueue>) {
    let ticket = queue().enter();
    poll_fn(|context| match queue().is_first(ticket, context.waker()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

/// Waits for the working memory of a command that waits for no other request. The future must not be dropped
/// while the core runs.
pub async fn wait_to_work(budget: &CoreBudget, bytes: usize) -> WorkingGrant {
    reach_front(|| budget.working_queue()).await;
    let (node, mut writing_since) = (budget.budget(), Instant::now());
    loop {
        if !Writing::is_any(node) {
            writing_since = Instant::now();
        }
        let grant = match WorkingGrant::try_take(node, bytes, true) {
            None if writing_since.elapsed() >= PASS_WRITER_AFTER => {
                WorkingGrant::try_pass(node, bytes)
            }
            grant => grant,
        };
        if let Some(grant) = grant {
            budget.working_queue().leave();
            return grant;
        }
        runtime::sleep(CHECK_EVERY).await;
    }
}

/// Waits for a turn, and for room for `bytes`. The future must not be dropped while the core runs.
pub async fn wait_for_memory(budget: &CoreBudget, bytes: usize) -> MemoryTurn<'_> {
    reach_front(|| budget.queue()).await;
    let turn = MemoryTurn(budget);
    turn.wait_for_room(bytes).await;
    turn
}

/// [`wait_for_memory`] for a request that has yet to arrive. It steps aside while others [wait to work](wait_to_work):
/// it would only join them, and take the room of their replies.
pub async fn wait_to_receive(budget: &CoreBudget, bytes: usize) -> MemoryTurn<'_> {
    let steps_aside = || budget.is_crowded() && !budget.working_queue().is_empty();
    loop {
        let turn = wait_for_memory(budget, bytes).await;
        if !steps_aside() {
            return turn;
        }
        drop(turn);
        while steps_aside() {
            runtime::sleep(CHECK_ASIDE_EVERY).await;
        }
    }
}

/// Waits briefly for the room that a modest request of `bytes` needs to pass the queue. A few large responses
/// fill a small budget while they are put together, but the queue may stand for seconds.
pub async fn wait_to_pass(budget: &CoreBudget, bytes: usize) {
    if budget.budget().is_soft() || budget.queue().beside >= BESIDE_MAX {
        return;
    }
    budget.queue().beside += 1;
    let began = Instant::now();
    while budget.is_too_full_to_pass(bytes)
        && !budget.queue().is_stuck
        && began.elapsed() < BESIDE_FOR
    {
        runtime::sleep(CHECK_EVERY).await;
    }
    budget.queue().beside -= 1;
}

/// Has large answers of peers arrive a few at a time. TCP holds the others back meanwhile.
pub async fn hold_in_turn(memory: &mut ConnectionBudget, bytes: usize) {
    if memory.needs_turn(Passing::Input, bytes, bytes) {
        wait_for_memory(memory.core(), bytes).await;
    }
    memory.hold_for(Passing::Input, bytes);
}
