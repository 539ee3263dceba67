//! Starts the threads of a node.
//!
//! Each thread notifies the main thread when it exits for any reason. A node must not keep running
//! with a missing shard or a frozen cluster view.

use std::io;
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::snapshot::{self, Snapshot};
use super::{StartError, shutdown};
use crate::admin;
use crate::cluster::invalidation::Ledger;
use crate::cluster::membership::Membership;
use crate::cluster::view::Views;
use crate::cluster::{Coordinator, View};
use crate::hash::CoreCount;
use crate::node::control::Control;
use crate::node::core::{ClientPort, Core};
use crate::node::messages::{CoreMessage, Event, Thread};
use crate::node::security::Security;
use crate::node::{ControlInboxes, LocalNode, limits};
use crate::runtime::{self, CorePlan, DriverReport, Listener, Receiver};
use crate::store::Allocator;
use crate::telemetry::snapshot::Sources;

/// Enough freed blocks for a scrape. Giving pages back to the system interrupts the data cores.
const CONTROL_CACHE_BYTES: usize = 1 << 20;

pub(super) fn not_started(error: io::Error) -> StartError {
    StartError(format!("cannot start a thread: {error}"))
}

fn start(name: String, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, StartError> {
    let thread = thread::Builder::new().name(name);
    thread
        .spawn(|| runtime::stack_samples::with_stacks(work))
        .map_err(not_started)
}

/// Turns signals into events. From here on these signals do not end the process by themselves.
///
/// This comes first: process 1 is not even sent a signal that it does not handle, so an earlier
/// SIGTERM would be lost. Rust ignores SIGPIPE before `main`.
pub(super) fn listen_for_signals(events: mpsc::Sender<Event>) -> Result<(), StartError> {
    let adopts = runtime::adopts_orphans();
    let handled = [SIGTERM, SIGINT, SIGHUP].into_iter();
    let mut signals = Signals::new(handled.chain(adopts.then_some(SIGCHLD)))
        .map_err(|error| format!("cannot handle signals: {error}"))?;
    start("signals".to_owned(), move || {
        if adopts {
            // Those that ended before the handler was there.
            runtime::reap_orphans();
        }
        for signal in signals.forever() {
            if signal == SIGCHLD {
                runtime::reap_orphans();
            } else if events.send(Event::Signal(signal)).is_err() {
                return;
            }
        }
    })?;
    Ok(())
}

/// Starts the data cores with their listeners.
pub(super) fn start_cores(
    node: &Arc<LocalNode>,
    (coordinators, snapshot): (Vec<Coordinator>, Option<&Arc<Snapshot>>),
    view: &Arc<View>,
    security: &Arc<Security>,
    plan: &CorePlan,
    (clients, peers): (Vec<Vec<(ClientPort, TcpListener)>>, Vec<TcpListener>),
    inboxes: Vec<Receiver<CoreMessage>>,
) -> Result<Vec<JoinHandle<()>>, StartError> {
    let listeners = clients.into_iter().zip(peers);
    let cores = coordinators.into_iter().zip(listeners).zip(inboxes);
    (node.busy_poll_us).store(plan.busy_poll_us(), Ordering::Relaxed);
    let start_core = |((mut coordinator, listeners), inbox): ((Coordinator, _), _)| {
        let core = coordinator.config().core;
        let cpu = plan.cpus[core.index()];
        let (node, view, security) = (node.clone(), view.clone(), security.clone());
        let snapshot = snapshot.cloned();
        let (clients, peers): (Vec<(ClientPort, TcpListener)>, TcpListener) = listeners;
        start(format!("core-{}", core.index()), move || {
            let shard_bytes = coordinator.local().shard().limits().bytes_max();
            let cores = coordinator.config().cores;
            let cache = limits::allocator_cache(&node.settings, cores, shard_bytes);
            Allocator::cache_on_this_thread(cache);
            let events = node.events.clone();
            run(Thread::Core(core), &events, || {
                runtime::run_core(cpu, node.settings.io_driver, |report| async move {
                    let clients = clients
                        .into_iter()
                        .map(|(protocol, listener)| Ok((protocol, Listener::from_std(listener)?)));
                    let clients = clients.collect::<io::Result<Vec<_>>>()?;
                    let peers = Listener::from_std(peers)?;
                    if let Some(snapshot) = snapshot {
                        snapshot.restore(&mut coordinator, node.clock.now())?;
                    }
                    let _ = node.events.send(Event::Ready(core, report));
                    let core = Core::new(Arc::clone(&node), coordinator, view, security);
                    Rc::clone(&core).run(clients, peers, inbox).await;
                    snapshot::write(&node, &core);
                    Ok(())
                })
            });
        })
    };
    cores.map(start_core).collect()
}

/// Starts the thread of membership and the management listener.
pub(super) fn start_control(
    node: Arc<LocalNode>,
    cluster: (Membership, Ledger),
    views: Views,
    security: Arc<Security>,
    sources: Arc<Sources>,
    listener: TcpListener,
    inboxes: ControlInboxes,
) -> Result<(), StartError> {
    start("control".to_owned(), move || {
        Allocator::cache_on_this_thread(CONTROL_CACHE_BYTES);
        let events = node.events.clone();
        run(Thread::Control, &events, || {
            runtime::run_core(None, node.settings.io_driver, |_| async move {
                let listener = Listener::from_std(listener)?;
                let control = Control::new(Arc::clone(&node), cluster, views, security);
                runtime::spawn(control.clone().run(inboxes.messages));
                runtime::spawn(control.clone().take_clears(inboxes.clears));
                admin::run(node, control, sources, listener).await;
                Ok(())
            })
        });
    })?;
    Ok(())
}

/// Does a thread's work, and tells the main thread when it ends.
fn run(
    thread: Thread,
    events: &mpsc::Sender<Event>,
    work: impl FnOnce() -> io::Result<io::Result<()>>,
) {
    let problem = match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(Ok(()))) => None,
        Ok(Ok(Err(error)) | Err(error)) => Some(error.to_string()),
        Err(_) => Some("it panicked".to_owned()),
    };
    let _ = events.send(Event::Ended(thread, problem));
}

/// Waits until all cores serve, and returns their driver.
pub(super) fn wait_until_ready(
    inbox: &mpsc::Receiver<Event>,
    cores: CoreCount,
) -> Result<DriverReport, StartError> {
    let mut ready = 0;
    loop {
        match inbox.recv() {
            Ok(Event::Ready(_, report)) => {
                ready += 1;
                if ready == cores.get() {
                    return Ok(report);
                }
            }
            Ok(Event::Ended(thread, problem)) => {
                let problem = problem.unwrap_or_else(|| "it ended at once".to_owned());
                return Err(format!("{thread} did not start: {problem}").into());
            }
            Ok(Event::Signal(signal)) if signal != SIGHUP => shutdown::end_at_once(signal),
            Ok(_) => {}
            Err(_) => return Err("the cores ended before they had started".to_owned().into()),
        }
    }
}
