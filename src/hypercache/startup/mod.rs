//! Startup and graceful shutdown.
//!
//! | file | |
//! |---|---|
//! | this one | the startup sequence |
//! | [`config`] | derives each component's configuration from the settings |
//! | [`limits`], [`memory`] | the memory limits, and how they follow the container's |
//! | [`cpu_quota`] | reports a change of the container's CPU quota |
//! | [`resident`] | keeps the resident memory within the container |
//! | [`sockets`] | binds the listeners |
//! | [`threads`] | starts the threads, and turns signals into events |
//! | [`snapshot`] | snapshot files for warm restarts |
//! | [`report`] | startup logs and metrics |
//! | [`shutdown`] | supervises the running node and stops it |
//!
//! After startup the main thread only waits for events, so it does not compete with the data cores.

mod config;
mod cpu_quota;
mod limits;
mod memory;
mod report;
mod resident;
mod shutdown;
mod snapshot;
mod sockets;
mod threads;

use std::process::ExitCode;
use std::sync::{Arc, mpsc};

use crate::cluster::invalidation::Ledger;
use crate::cluster::view::{Placements, Views};
use crate::counted::command_names;
use crate::hash::CoreCount;
use crate::node::LocalNode;
use crate::node::security::{Loader, Watcher};
use crate::runtime;
use crate::settings::Settings;
use crate::telemetry::otlp::Exporter;
use crate::telemetry::refusals;
use limits::Memory;
use snapshot::Snapshot;
use sockets::Sockets;

/// Points of each member on the ring.
const VIRTUAL_NODES: u32 = 64;

/// Why a node did not start: one line, for the person who started it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(String);

impl From<String> for StartError {
    fn from(text: String) -> Self {
        Self(text)
    }
}

/// Checks the files that the settings name. Returns the warnings that a node would start with.
pub fn check(settings: &Settings) -> Result<Vec<String>, StartError> {
    settings.listed_nodes().map_err(|it| it.to_string())?;
    let credentials = Loader::load(settings)?;
    Exporter::prepare(&settings.telemetry, &Arc::default());
    let warnings = settings.warnings.iter();
    let warnings = warnings.chain(&credentials.security.warnings).cloned();
    Ok(warnings.chain(snapshot::check(settings)?).collect())
}

/// Runs a node until it is told to stop. If it fails to start, nothing was served.
pub fn run(settings: Settings) -> Result<ExitCode, StartError> {
    settings.placement.choose();
    refusals::Setup {
        commands: command_names(),
        value_limit: settings.value_limit.0 as usize,
        collection_limit: settings.collection_limit.0 as usize,
        body_limit: (settings.is_body_limit_set).then_some(settings.body_limit.0 as usize),
        buffer_limit: (settings.buffer_limit_max.is_none())
            .then_some(settings.buffer_limit.0 as usize),
    }
    .install();
    let (events, inbox) = mpsc::channel();
    threads::listen_for_signals(events.clone())?;
    let credentials = Loader::load(&settings)?;
    let security = Arc::clone(&credentials.security);
    for warning in settings.warnings.iter().chain(&security.warnings) {
        tracing::warn!("{warning}");
    }
    let export_counters = Arc::default();
    let (exporter, tracing) = Exporter::prepare(&settings.telemetry, &export_counters);

    let plan = config::plan_cores(&settings)?;
    let cores = CoreCount::new(plan.cpus.len())
        .ok_or_else(|| format!("cannot run {} cores", plan.cpus.len()))?;
    let memory = Memory::of(&settings);
    let sockets = Sockets::bind(&settings, cores)?;
    let addresses = sockets.addresses;
    sockets::raise_descriptor_limit(settings.connections, cores);

    let mut membership = config::membership(&settings, addresses, cores)?;
    let cluster_port = config::cluster_port(&settings, addresses, cores);
    let mut ledger = Ledger::default();
    let snapshot = Snapshot::take(&settings, cores, &mut membership, &mut ledger)?;
    let mut views = Views::new(settings.replication as usize, VIRTUAL_NODES);
    let view = Arc::new(views.of(&membership, &ledger, &mut Placements::default()));
    let boot_ms = runtime::boot_ms();
    let now = membership.clock().time_at(boot_ms);
    let clock = runtime::ClusterClock::at(boot_ms, now);
    let mut coordinators = config::coordinators(&settings, cores, memory, &view, now)?;
    for coordinator in &mut coordinators {
        let restored = ledger.tag_log().marks().clone();
        coordinator.local_mut().follow_tag_marks(restored, now);
    }
    let (node, inboxes) = LocalNode::new(settings, cores, cluster_port, clock, tracing, events)
        .map_err(threads::not_started)?;
    memory.publish(&node.memory);

    let listeners = (sockets.clients, sockets.peers);
    let core_threads = threads::start_cores(
        &node,
        (coordinators, snapshot.as_ref()),
        &view,
        &security,
        &plan,
        listeners,
        inboxes.cores,
    )?;
    let driver = threads::wait_until_ready(&inbox, cores)?;
    if let Some(snapshot) = snapshot {
        snapshot.report(&node.snapshot_counters);
    }

    let sources = report::sources(&node, view, plan, driver, export_counters);
    let exporter = exporter.map(|exporter| exporter.start(sources.clone()));
    let exporter = exporter.transpose().map_err(threads::not_started)?;
    threads::start_control(
        node.clone(),
        (membership, ledger),
        views,
        security.clone(),
        sources.clone(),
        sockets.management,
        inboxes.control,
    )?;
    report::log_start(&node.settings, &sources, addresses, &security);
    let watcher = Watcher::start(credentials, node.clone()).map_err(threads::not_started)?;

    let code = shutdown::run_until_stopped(&node, &inbox, &watcher, &sources, core_threads)?;
    if let Some(exporter) = exporter {
        exporter.end();
    }
    Ok(code)
}
