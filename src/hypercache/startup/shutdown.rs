//! Supervises the running node and stops it.
//!
//! ```text
//! first SIGTERM or SIGINT: writes are refused -> HandedOver -> Abstained, or most of the deadline
//!     -> goodbye to the other nodes -> Stop to all cores -> all Drained, or the deadline
//!     -> Exit to all cores, which write their items to files if they are to be kept -> all Ended -> exit code 0
//! ```
//!
//! A second signal exits immediately with 128 plus the signal number. The process exits with an
//! error if a core or the control thread stops unexpectedly. It also does so if another process has
//! its node ID, because the two would keep replacing each other.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use signal_hook::consts::SIGHUP;

use super::StartError;
use super::cpu_quota::QuotaWatcher;
use super::memory::LimitWatcher;
use crate::node::LocalNode;
use crate::node::messages::{ControlMessage, CoreMessage, Event, Thread};
use crate::node::security::Wake;
use crate::runtime::{self, Neighbours, Ownership};
use crate::settings::Pinning;
use crate::telemetry::logs;
use crate::telemetry::snapshot::Sources;

/// How often the main thread checks whether the CPUs are shared: as often as a kubelet changes
/// them.
const CPUS_LOOK_INTERVAL: Duration = Duration::from_secs(10);

/// The share of the shutdown timeout for handing data over. The rest is for telling the other nodes
/// and for connections.
const HAND_OVER_PERCENT: u32 = 80;

/// How long to wait until the other nodes were told.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// Waits for what ends the node, and ends it.
pub(super) fn run_until_stopped(
    node: &LocalNode,
    inbox: &mpsc::Receiver<Event>,
    watcher: &mpsc::Sender<Wake>,
    sources: &Sources,
    cores: Vec<JoinHandle<()>>,
) -> Result<ExitCode, StartError> {
    let mut neighbours = Neighbours::default();
    let mut memory_limit = LimitWatcher::new(&node.memory);
    memory_limit.follow(node);
    let mut cpu_quota = QuotaWatcher::new(sources);
    let mut cpus_looked = Instant::now();
    loop {
        match inbox.recv_timeout(memory_limit.interval()) {
            Err(RecvTimeoutError::Timeout) => {
                memory_limit.follow(node);
                cpu_quota.follow(node, sources);
                if cpus_looked.elapsed() >= CPUS_LOOK_INTERVAL {
                    cpus_looked = Instant::now();
                    follow_cpus(node, sources, &mut neighbours, &cores);
                }
            }
            Ok(Event::Signal(SIGHUP)) => {
                let _ = watcher.send(Wake::Read);
                follow_cpus(node, sources, &mut neighbours, &cores);
            }
            Ok(Event::Signal(signal)) => {
                tracing::info!(signal, "stopping");
                return Ok(stop(node, inbox, cores).unwrap_or_else(|failure| failure));
            }
            Ok(Event::IdTaken(address)) => {
                return Err(StartError(format!(
                    "HYPERCACHE_NODE_ID={}: another process has this id and answers at {address}: \
                     give each node an id of its own, or stop that process",
                    node.settings.node_id
                )));
            }
            Ok(Event::Outdated) => return Err(restart_empty()),
            Ok(Event::Ended(thread, problem)) => return Ok(died(thread, problem)),
            Ok(Event::Ready(..) | Event::Drained(_) | Event::HandedOver | Event::Abstained) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(ExitCode::FAILURE),
        }
    }
}

/// Replaces this process with a new node, so that no supervisor is needed. Returns only if that fails.
fn restart_empty() -> StartError {
    tracing::error!(
        "this node was unreachable for too long and may have missed invalidations: restarting empty"
    );
    logs::flush();
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).exec(),
        Err(error) => error,
    };
    StartError(format!("this node cannot restart itself: {error}"))
}

/// Unpins the cores if the process was given other CPUs, or if others use them, unless the settings
/// say that they are exclusive. This thread is not pinned, so its own mask tells.
fn follow_cpus(
    node: &LocalNode,
    sources: &Sources,
    neighbours: &mut Neighbours,
    cores: &[JoinHandle<()>],
) {
    let plan = sources.plan();
    let now = runtime::read_facts().map(|facts| runtime::plan(&facts));
    let Ok(Ok(now)) = now else { return };
    let ownership = if now.mask != plan.mask {
        Ownership::Changing
    } else if plan.reason.pinned
        && node.settings.pin_cores != Pinning::Required
        && let Some(percent) = neighbours.in_the_way(&plan.mask)
    {
        Ownership::Used { percent }
    } else {
        return;
    };
    let plan = Arc::new(plan.unpinned(now.mask, ownership));
    (node.busy_poll_us).store(plan.busy_poll_us(), Ordering::Relaxed);
    for (core, thread) in cores.iter().enumerate() {
        if let Err(error) = runtime::set_affinity(thread, &plan.mask) {
            tracing::warn!(core, %error, "failed to unpin a core");
        }
    }
    sources.set_plan(Arc::clone(&plan));
    tracing::info!(
        cpus = %plan.cpu_list(),
        cores_reason = %plan.reason,
        "this node's CPUs are shared: cores are not pinned"
    );
}

/// Stops the node. The error is the exit code if a thread died meanwhile.
fn stop(
    node: &LocalNode,
    inbox: &mpsc::Receiver<Event>,
    cores: Vec<JoinHandle<()>>,
) -> Result<ExitCode, ExitCode> {
    let timeout = node.settings.shutdown_timeout;
    let deadline = Instant::now() + timeout;

    // Refuses writes from now on, and waits until the cluster can do without this node.
    let hand_over_until = Instant::now() + timeout * HAND_OVER_PERCENT / 100;
    node.draining.store(true, Ordering::Relaxed);
    if node.control.try_send(ControlMessage::Drain).is_ok()
        && !wait_for(inbox, hand_over_until, |event| {
            matches!(event, Event::HandedOver)
        })?
    {
        tracing::warn!("drain timed out: data that only this node has is lost");
    } else if node.control.try_send(ControlMessage::Abstain).is_ok()
        && !wait_for(inbox, hand_over_until, |event| {
            matches!(event, Event::Abstained)
        })?
    {
        tracing::warn!(
            "a member has not confirmed that this node leaves: contended writes may fail"
        );
    }

    // Tells the other nodes, so that they send nothing more.
    let (told, heard) = mpsc::channel();
    if node.control.try_send(ControlMessage::Leave(told)).is_ok() {
        let _ = heard.recv_timeout(left_until(deadline).min(LEAVE_MAX));
    }

    tell_all(node, || CoreMessage::Stop);
    let mut busy: Vec<bool> = cores.iter().map(|_| true).collect();
    let is_drained = |event: &Event| {
        if let Event::Drained(core) = event {
            busy[core.index()] = false;
        }
        !busy.contains(&true)
    };
    let keeps_items = node.checkpoint.get().is_some();
    let drained_until = match keeps_items {
        // The rest is for that.
        true => Instant::now() + left_until(deadline) / 2,
        false => deadline,
    };
    if !wait_for(inbox, drained_until, is_drained)? {
        let cores = busy.iter().filter(|&&busy| busy).count();
        tracing::warn!(cores, "shutdown timed out: closing open connections");
        if !keeps_items {
            // Busy threads are not waited for.
            return Ok(ExitCode::SUCCESS);
        }
    }

    tell_all(node, || CoreMessage::Exit);
    let mut running = cores.len();
    let have_ended = |event: &Event| {
        running -= usize::from(matches!(event, Event::Ended(..)));
        running == 0
    };
    if wait_for(inbox, deadline, have_ended)? {
        for core in cores {
            let _ = core.join();
        }
        tracing::info!("stopped");
    } else if keeps_items {
        node.snapshot_counters.save_failures.count();
        tracing::error!("shutdown timed out: the snapshot is incomplete");
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits for the event that ends a step; false when the deadline passes first.
fn wait_for(
    inbox: &mpsc::Receiver<Event>,
    deadline: Instant,
    mut ends_step: impl FnMut(&Event) -> bool,
) -> Result<bool, ExitCode> {
    loop {
        match inbox.recv_timeout(left_until(deadline)) {
            Ok(Event::Signal(SIGHUP)) => {}
            Ok(Event::Signal(signal)) => {
                tracing::warn!(signal, "second signal: exiting at once");
                end_at_once(signal)
            }
            // A core that ends without a problem was told to.
            Ok(Event::Ended(thread, problem)) if problem.is_some() || thread == Thread::Control => {
                return Err(died(thread, problem));
            }
            Ok(event) if ends_step(&event) => return Ok(true),
            Ok(_) => {}
            Err(_) => return Ok(false),
        }
    }
}

fn left_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn tell_all(node: &LocalNode, message: impl Fn() -> CoreMessage) {
    for (core, mailbox) in node.mailboxes.iter().enumerate() {
        if mailbox.try_send(message()).is_err() {
            tracing::error!(core, "a mailbox refused a message of the main thread");
        }
    }
}

fn died(thread: Thread, problem: Option<String>) -> ExitCode {
    let problem = problem.unwrap_or_else(|| "it ended by itself".to_owned());
    tracing::error!(%thread, problem, "a thread exited unexpectedly: stopping the node");
    ExitCode::FAILURE
}

pub(super) fn end_at_once(signal: i32) -> ! {
    logs::flush();
    std::process::exit(128 + signal)
}
