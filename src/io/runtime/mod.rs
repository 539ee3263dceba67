//! One thin module over the async runtime: cores, drivers, sockets, timers, mailboxes.
//!
//! Code written against this module runs unchanged on monoio (io_uring), on epoll and on
//! glommio. The same tests cover all. Nothing here is specific to caching.
//!
//! - [`run_core`] gives a thread its own driver, tasks, timers and sockets, and reports which
//!   driver it chose and why. Only mailboxes cross threads.
//! - There are no locks on the data path.
//! - A pending I/O future must never be dropped (see [`dropped_pending_io`]).
//! - A full [`mailbox()`] or a slow peer makes the sender wait. Sending to a closed one fails.
//! - A long computation must call [`yield_to_io`], or it stalls the whole core.

#[cfg(not(any(feature = "monoio", feature = "glommio")))]
compile_error!("enable one of the features `monoio` and `glommio`");

mod alarm;
mod cgroup;
mod clocks;
mod connection_timeouts;
mod cores;
mod credits;
mod driver;
#[cfg(all(feature = "monoio", not(feature = "glommio")))]
mod epoll;
#[cfg(all(feature = "monoio", not(feature = "glommio")))]
mod fallback;
#[cfg(feature = "glommio")]
mod glommio;
mod mailbox;
mod memory;
#[cfg(all(feature = "monoio", not(feature = "glommio")))]
mod monoio;
mod neighbours;
mod orphans;
mod pacing;
mod pending;
mod process;
mod read_ahead;
mod readable;
mod resolve;
mod retransmission;
mod segment;
#[cfg(all(feature = "monoio", not(feature = "glommio")))]
mod sleep;
mod socket_buffers;
mod sockets;
pub mod stack_samples;
mod transport;

#[cfg(all(feature = "monoio", not(feature = "glommio")))]
use self::fallback as backend;
#[cfg(feature = "glommio")]
use self::glommio as backend;

pub use self::alarm::Alarm;
pub use self::cgroup::Throttling;
pub use self::clocks::{
    BootNs, ClusterClock, boot_id, boot_ms, corrected_wall_micros, set_median_wall, wall_skew_ms,
    wall_time,
};
pub use self::connection_timeouts::{CUT_MAX, Deadlines, Timeouts, Wait, Watch};
pub use self::cores::{
    CORES_MAX, CoreFacts, CorePlan, CorePlanError, Ownership, PlanReason, plan, quota_cores,
    read_facts, set_affinity,
};
pub use self::credits::Credits;
pub use self::driver::{DriverChoice, DriverKind, DriverReport};
pub use self::mailbox::{RECEIVE_BATCH_MAX, Receiver, Sender, TrySendError, mailbox};
pub use self::memory::{SocketMemory, anonymous_bytes, memory_limit_bytes, trim_malloc};
pub use self::neighbours::Neighbours;
pub use self::orphans::{adopts_orphans, reap_orphans};
use self::pending::Phase;
pub use self::pending::dropped_pending_io;
pub use self::process::{
    ProcessUsage, cpu_and_memory_usage, process_usage, random, thread_cpu, thread_waited,
    throttling,
};
pub use self::read_ahead::PIPELINE_TOO_LONG;
pub use self::resolve::resolve;
pub use self::segment::{Cursor, Segment};
pub use self::socket_buffers::{Party, SOCKET_BYTES_FREE, set_socket_room};
pub use self::sockets::{
    Aborter, CHOSEN_PORTS, Listener, Steered, Steering, Stream, bind_alone, bind_reuseport,
    connect, steer,
};

pub use self::transport::Transport;
pub use futures_channel::oneshot;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Runs a core on the calling thread: pins it to `cpu` if there is one, builds the
/// driver, and runs the future that `main` makes, and all that it spawns, until that
/// future ends. Tasks still running then are dropped.
///
/// Fails when the thread cannot be pinned, and when no driver that `choice` allows can be
/// built: the error says why.
pub fn run_core<F, Fut>(
    cpu: Option<usize>,
    choice: DriverChoice,
    main: F,
) -> io::Result<Fut::Output>
where
    F: FnOnce(DriverReport) -> Fut,
    Fut: Future,
{
    if let Some(cpu) = cpu {
        cores::pin_this_thread(cpu)?;
    }
    backend::run_core(choice, main)
}

/// Starts a detached task on this core. Must be called on a core. The task never moves to another
/// one; a panic in it ends the whole core.
pub fn spawn(future: impl Future<Output = ()> + 'static) {
    backend::spawn(future);
}

/// Waits for `duration`, rounded up to whole milliseconds. May be dropped.
pub async fn sleep(duration: Duration) {
    backend::sleep(duration).await;
}

/// The output of `future`; `None` if it takes longer than `limit`. It is dropped then, so it must
/// not be I/O, unless it is borrowed. A thread that comes late and finds both ready gets the output.
pub async fn timeout<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    let (mut future, mut timer) = (pin!(future), pin!(sleep(limit)));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => timer.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// Checks a condition each millisecond until it holds, for at most `limit`.
pub async fn wait_until(limit: Duration, mut holds: impl FnMut() -> bool) {
    let began = std::time::Instant::now();
    while !holds() && began.elapsed() < limit {
        sleep(Duration::from_millis(1)).await;
    }
}

/// Lets this core have one whole turn before going on: I/O completions, timers, wake-ups
/// from other cores, and the tasks they make ready, sleeping ones a turn later at the latest.
/// Returns at once off a core, and never on one that has ended: there are no more turns, and a
/// task that waits for something by yielding would keep the core from ending.
///
/// A task that works for longer than about 100 microseconds calls it now and then.
/// Yielding by waking oneself is not enough: with io_uring, I/O would starve.
pub async fn yield_to_io() {
    match pending::RunningCore::phase() {
        Phase::None => {}
        Phase::Running => backend::yield_to_io().await,
        Phase::Ended => std::future::pending().await,
    }
}
