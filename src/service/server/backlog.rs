//! Keeps large requests in their sockets while this core's writes wait for other nodes.
//!
//! Read at once, they would only wait in memory. Dozens of them overflow the CPU's caches and the
//! allocator's, so that each costs more just when the node has too many. So they enter one by one: each
//! when the writes that were waiting before it have left for their owners.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::budget::CoreBudget;
use crate::runtime;

/// From this size on a request waits.
pub(super) const LARGE_REQUEST_BYTES_MIN: usize = 128 << 10;

/// After so long a request enters anyway, because a flood of small writes is never gone.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The future must not be dropped while the core runs.
pub(super) async fn wait_for_backlog(budget: &CoreBudget) {
    let (ticket, since) = (budget.backlog().requests.enter(), Instant::now());
    let mut ahead = None;
    poll_fn(|context| {
        let mut backlog = budget.backlog();
        let may_enter = backlog.requests.is_first(ticket, context.waker())
            && (*ahead.get_or_insert(backlog.delayed) <= backlog.resumed
                || since.elapsed() >= WAIT_MAX);
        if may_enter {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    // Other requests get their turn, and with io_uring the one before gets its bytes.
    runtime::yield_to_io().await;
    budget.backlog().requests.leave();
}
