//! Startup log messages and metric sources.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use super::sockets::Addresses;
use crate::auth::oidc::Scheme;
use crate::cluster::View;
use crate::node::security::{ListenerKind, Security};
use crate::node::{LocalNode, limits};
use crate::runtime::{CorePlan, DriverReport, Sender};
use crate::settings::{PROCESS_BYTES, Settings};
use crate::telemetry::counters::ExportCounters;
use crate::telemetry::logs;
use crate::telemetry::snapshot::{NodeState, ProcessFacts, Sources};

/// Where exporters read everything that is counted.
pub(super) fn sources(
    node: &Arc<LocalNode>,
    view: Arc<View>,
    plan: CorePlan,
    driver: DriverReport,
    export: Arc<ExportCounters>,
) -> Arc<Sources> {
    let settings = &node.settings;
    let facts = ProcessFacts {
        node_id: settings.node_id.clone(),
        version: env!("CARGO_PKG_VERSION"),
        driver: driver.kind.name(),
        driver_reason: driver.fallback_reason.unwrap_or_default(),
        cores: plan.cpus.len(),
        first_quota_cores: plan.quota_cores,
        members_min: settings.members_min() as u64,
        capacity: settings.capacity as u64,
        connection_bytes_max: limits::clients(settings).connection_bytes_max() as u64,
    };
    let mailboxes = node.mailboxes.clone();
    Arc::new(Sources {
        facts,
        memory: Arc::clone(&node.memory),
        plan: Mutex::new(Arc::new(plan)),
        cores: node.counters.clone(),
        cluster: node.cluster_counts.clone(),
        peers: Arc::clone(&node.peer_counts),
        command_names: crate::counted::command_names(),
        mailbox_depths: Box::new(move || mailboxes.iter().map(Sender::len).collect()),
        security: Arc::clone(&node.security_counters),
        export,
        snapshots: Arc::clone(&node.snapshot_counters),
        buffers: Arc::clone(&node.buffers),
        node: Mutex::new(NodeState::new(view)),
    })
}

/// Logs how the node serves, and warns of what may not be meant so.
pub(super) fn log_start(
    settings: &Settings,
    sources: &Sources,
    addresses: Addresses,
    security: &Security,
) {
    let (facts, plan) = (&sources.facts, sources.plan());
    tracing::info!(
        api = %addresses.clients,
        redis = addresses.redis.map(tracing::field::display),
        redis_cluster = addresses.redis_cluster.map(tracing::field::display),
        placement = settings.placement.name(),
        memcached = addresses.memcached.map(tracing::field::display),
        mgmt = %addresses.management,
        peer = %addresses.peers,
        node = %facts.node_id,
        version = facts.version,
        driver = facts.driver,
        driver_reason = %facts.driver_reason,
        cores = facts.cores,
        pinned = plan.reason.pinned,
        cores_reason = %plan.reason,
        cpus = %plan.cpu_list(),
        cpu_quota = %plan.quota_text(),
        core_cpus = %plan.core_cpus_text(),
        busy_poll_us = plan.busy_poll_us(),
        memory_limit_bytes = sources.memory.items.get(),
        "serving"
    );
    warn_of_open_access(settings, security);
    let (items, process) = (sources.memory.items.get(), sources.memory.process.get());
    warn_of_too_little_memory(settings, items, process);
    logs::tell_person(&welcome(addresses, security));
}

/// What a person who has just started a node needs next.
fn welcome(addresses: Addresses, security: &Security) -> String {
    let local = |address: SocketAddr| match address.ip().is_unspecified() {
        true => format!("localhost:{}", address.port()),
        false => address.to_string(),
    };
    let url = |kind, address| match security.tls(kind) {
        Some(_) => format!("https://{}", local(address)),
        None => format!("http://{}", local(address)),
    };
    let clients = url(ListenerKind::Client, addresses.clients);
    let program = std::env::args_os().next().unwrap_or_default();
    let mut command = format!("{} set greeting hello --url {clients}", program.display());
    if !security.policy.is_open() {
        command.push_str(" --token TOKEN");
    }
    if security.tls(ListenerKind::Client).is_some() {
        command.push_str(" --cacert FILE");
    }
    let lines = [
        ("HTTP", Some(clients)),
        ("Redis", addresses.redis.map(local)),
        ("Cluster", addresses.redis_cluster.map(local)),
        ("memcached", addresses.memcached.map(local)),
        ("Peers", Some(local(addresses.peers))),
        (
            "Dashboard",
            Some(url(ListenerKind::Management, addresses.management) + "/"),
        ),
        ("Try", Some(command)),
    ];
    let line = |(name, text): (&str, Option<String>)| Some(format!("  {name:<10} {}\n", text?));
    format!(
        "\n{}\n",
        String::from_iter(lines.into_iter().filter_map(line))
    )
}

/// Warns of what strangers may do, and of credentials that have no effect.
fn warn_of_open_access(settings: &Settings, security: &Security) {
    let policy = &security.policy;
    let oidc = settings.security.oidc.as_ref();
    if oidc.is_some_and(|oidc| oidc.scheme() == Scheme::Http) {
        tracing::warn!(
            "the issuer's keys are fetched without TLS: anybody on the network path can forge tokens"
        );
    }
    if policy.is_open() {
        tracing::warn!(
            advice =
                "without credentials, a listener whose address is not set serves only this machine",
            "no authentication is configured: every client may read and write everything"
        );
    } else if policy.admits_anonymous() {
        tracing::warn!(
            advice = "once all clients have credentials, remove HYPERCACHE_AUTH_MODE=accept and the policy's allow_anonymous",
            "credentials are optional: every client may read and write everything"
        );
    }
    if security.serves_plain_peers() {
        if security.refuses_unknown_peers() {
            tracing::warn!("no peer token is configured: peers are refused");
        } else if !security.peer_auth.token.is_set() && !settings.seeds.is_empty() {
            tracing::warn!(
                "no peer token is configured: anybody who reaches the peer port may write"
            );
        }
    }
    let (api, mgmt) = (ListenerKind::Client, ListenerKind::Management);
    if policy.has_certificates() && security.clients(api).or(security.clients(mgmt)).is_none() {
        tracing::warn!("cert_identities have no effect: no client CA is configured");
    }
    let has_tls = security.tls(api).or(security.tls(mgmt)).is_some();
    if policy.has_users() && policy.basic_needs_tls() && !has_tls {
        tracing::warn!("users have no effect: passwords are refused without TLS");
    }
    if security.peers_in_the_clear {
        tracing::warn!(
            "peers may connect without TLS: set HYPERCACHE_PEER_TLS_MODE=require once all nodes use it"
        );
    }
}

/// Warns if the kernel may kill this process although it keeps all its limits.
pub(super) fn warn_of_too_little_memory(settings: &Settings, items: u64, process: u64) {
    let [requests, hints] = [settings.buffer_limit.0, settings.hint_bytes.0];
    // The automatic tag log is small, and items give way to it.
    let tag_log = settings
        .tag_log
        .map_or(0, |limit| 2 * settings.for_snapshots(limit.0));
    let needed = items.saturating_add(requests + hints + tag_log + PROCESS_BYTES);
    if process > 0 && needed > process {
        tracing::warn!(
            items_bytes = items,
            requests_bytes = requests,
            hints_bytes = hints,
            needed_bytes = needed,
            process_bytes = process,
            "memory limits for items, requests and hints exceed available memory"
        );
    }
}
