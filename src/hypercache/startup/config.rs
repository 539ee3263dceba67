//! Derives each component's configuration from the settings: sizes, per-core limits and advertised
//! addresses.

use std::sync::Arc;
use std::time::Duration;

use super::StartError;
use super::limits::Memory;
use super::sockets::Addresses;
use crate::clock::{Origin, UnixMs};
use crate::cluster::coordinator::{
    ACK_WINDOW_MS, Config, DELTA_BYTES_MIN, LARGE_WRITE_BYTES_MIN, STALL_MS,
};
use crate::cluster::hints::HintLimits;
use crate::cluster::membership::{self, ClusterPort, Identity, Membership, ProcessId};
use crate::cluster::promises::{PROMISES_KEPT, TURN_MS};
use crate::cluster::{Coordinator, LocalStore, View};
use crate::hash::{CoreCount, CoreId, Placement};
use crate::node::limits;
use crate::redis::{ANSWER_QUERY, READ_CHANGE};
use crate::runtime::{self, CorePlan};
use crate::settings::{ListenAddr, Pinning, Settings};
use crate::store::{SHARD_BYTES_MAX, Shard, ShardConfig};

/// At most one part in so many of a core's memory is for copies of other cores' items.
const COPIES_SHARE: usize = 16;

fn ms(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

pub(super) fn plan_cores(settings: &Settings) -> Result<CorePlan, StartError> {
    let mut facts = runtime::read_facts()
        .map_err(|error| StartError(format!("cannot read which CPUs may be used: {error}")))?;
    facts.cpu_limit = settings.cpu_limit.map(f64::from);
    facts.override_cores = settings.cores;
    facts.never_pin = settings.pin_cores == Pinning::Never;
    facts.exclusive_required = settings.pin_cores == Pinning::Required;
    facts.busy_poll = settings.busy_poll;
    let plan = runtime::plan(&facts).map_err(|error| StartError(error.to_string()))?;
    if let Some(warning) = &plan.warning {
        tracing::warn!("{warning}");
    }
    Ok(plan)
}

/// Where this node serves clients of Redis Cluster, if it does.
pub(super) fn cluster_port(
    settings: &Settings,
    addresses: Addresses,
    cores: CoreCount,
) -> Option<Arc<ClusterPort>> {
    Some(Arc::new(ClusterPort {
        host: Arc::from(settings.redis_host(settings.redis_cluster_addr.as_ref()?)),
        seed: addresses.redis_cluster?.port(),
        cores,
    }))
}

/// What other nodes are told of this one.
fn identity(settings: &Settings, addresses: Addresses, cores: CoreCount) -> Identity {
    let has_slots = settings.placement == Placement::Slots;
    let peer_host = settings.dist_addr.host.as_ref();
    let reachable = |address: &ListenAddr, port| {
        let host = address.host.as_ref().or(peer_host);
        let host = Some(host.unwrap_or(&settings.node_id).clone());
        ListenAddr { host, port }.to_string()
    };
    let client_address = match &settings.api_advertise_addr {
        Some(address) => address.to_string(),
        None => reachable(&settings.api_listener(), addresses.clients.port()),
    };
    Identity {
        id: Arc::from(&*settings.node_id),
        peer_address: Arc::from(reachable(&settings.dist_addr, addresses.peers.port())),
        client_address: Arc::from(client_address),
        cluster_port: cluster_port(settings, addresses, cores).filter(|_| has_slots),
        process: ProcessId::new(runtime::wall_time(), runtime::random()),
    }
}

/// A handover waits 1/N of the shutdown timeout for further nodes to stop, and so has most of it left.
const STOP_WINDOW_SHARE: u32 = 6;

/// The members, as long as this node has heard of none.
pub(super) fn membership(
    settings: &Settings,
    addresses: Addresses,
    cores: CoreCount,
) -> Result<Membership, StartError> {
    let config = membership::Config {
        heartbeat_ms: ms(settings.heartbeat),
        gossip_interval_ms: ms(settings.gossip_interval),
        indirect_probes: settings.indirect_probe_k,
        dead_grace_ms: ms(settings.dead_grace),
        full_grace_ms: ms(settings.full_grace),
        join_timeout_ms: ms(settings.join_timeout),
        is_join_timeout_set: settings.is_join_timeout_set,
        stop_window_ms: match settings.snapshot_dir {
            Some(_) => ms(settings.shutdown_timeout / STOP_WINDOW_SHARE),
            None => 0,
        },
        remember_ms: ms(settings.retention()),
        replication: settings.replication as usize,
        partners: settings.partners,
        virtual_nodes: super::VIRTUAL_NODES,
        zone: settings.zone,
    };
    let me = identity(settings, addresses, cores);
    // Differs from that of an earlier process even if the clock stands still.
    let incarnation = runtime::wall_time().0 * 1000 + runtime::random() % 1000;
    let boot_ms = runtime::boot_ms();
    let listed = settings.listed_nodes().map_err(|it| it.to_string())?;
    let mut membership = Membership::with_list(
        config,
        me,
        incarnation,
        settings.seeds.clone(),
        listed,
        boot_ms,
    );
    let redis = settings.redis_addr.as_ref().zip(addresses.redis);
    membership.set_redis_address(redis.map(|(listens, bound)| membership::RedisAddress {
        host: settings.redis_host(listens).into(),
        port: settings.redis_advertise_port.unwrap_or(bound.port()),
    }));
    membership.set_spare_ports(settings.redis_cluster_spare_ports);
    membership.set_one_copy_failover(settings.one_copy_failover);
    membership
        .clock_mut()
        .set_wall(boot_ms, runtime::wall_time());
    Ok(membership)
}

/// One for each core, with an empty shard.
pub(super) fn coordinators(
    settings: &Settings,
    cores: CoreCount,
    memory: Memory,
    view: &Arc<View>,
    now: UnixMs,
) -> Result<Vec<Coordinator>, StartError> {
    let origin = Origin::of(&settings.node_id, runtime::random() as u8);
    let coordinator = |core: CoreId| {
        let mut shard = shard_config(settings, core, cores, memory.items);
        let copies_bytes_max = match cores {
            CoreCount::ONE => 0,
            _ => (settings.hot_copies.0 as usize).min(shard.bytes_max / COPIES_SHARE),
        };
        shard.bytes_max -= copies_bytes_max;
        if shard.bytes_max > SHARD_BYTES_MAX && core.index() == 0 {
            let gib = SHARD_BYTES_MAX >> 30;
            tracing::warn!(
                "a core stores at most {gib} GiB: run more cores to use all of HYPERCACHE_MEMORY_LIMIT"
            );
        }
        let quotas = settings.namespace_quota.iter();
        let share = |bytes: u64| limits::core_share(bytes as usize, core, cores);
        let quotas = Vec::from_iter(quotas.map(|&(namespace, quota)| (namespace, share(quota.0))));
        let mut shard = Shard::new(shard)
            .map(|shard| shard.with_collection_limit(settings.collection_limit.0 as usize))
            .and_then(|shard| shard.with_quotas(&quotas))
            .map_err(|error| StartError(format!("HYPERCACHE_MEMORY_LIMIT: {error}")))?;
        shard.start_curve();
        let mut coordinator = Coordinator::new(
            cluster_config(settings, core, cores, copies_bytes_max),
            LocalStore::new(shard, origin),
            Arc::clone(view),
            runtime::random(),
            now,
        );
        coordinator.set_namespace_ttls(settings.namespace_ttl.clone());
        Ok(coordinator)
    };
    cores.cores().map(coordinator).collect()
}

fn cluster_config(
    settings: &Settings,
    core: CoreId,
    cores: CoreCount,
    copies_bytes_max: usize,
) -> Config {
    let share = |total: usize| (total / cores.get()).max(1);
    let hints = settings.hint_limits();
    Config {
        core,
        cores,
        hints: HintLimits {
            per_node: share(hints.per_node),
            per_node_bytes: share(hints.per_node_bytes),
            total: share(hints.total),
            total_bytes: share(hints.total_bytes),
            ..hints
        },
        hint_replay_ms: ms(settings.hint_replay),
        sync_interval_ms: ms(settings.sync_interval),
        rebalance_interval_ms: ms(settings.rebalance_interval),
        sync_interval_ms_max: ms(settings.tombstone_ttl) / 2,
        patience_ms: ms(settings.peer_timeout),
        ack_window_ms: ACK_WINDOW_MS,
        promises_kept: PROMISES_KEPT,
        delta_bytes_min: DELTA_BYTES_MIN,
        large_write_bytes_min: LARGE_WRITE_BYTES_MIN,
        answer_query: ANSWER_QUERY,
        read_change: READ_CHANGE,
        rope_bytes_min: crate::store::ROPE_BYTES_MIN,
        piece_bytes: crate::cluster::repair::PIECE_BYTES,
        turn_ms: TURN_MS,
        stall_ms: STALL_MS,
        starts_tours: true,
        transfer_rate: settings.transfer_rate.0.div_ceil(cores.get() as u64),
        span_keys_max: crate::cluster::repair::SPAN_KEYS_MAX,
        drop_grace_ms: ms(settings.drop_grace),
        bootstrap_timeout_ms: ms(settings.bootstrap_timeout),
        copies_bytes_max,
        peer_bytes_max: share(settings.buffer_limit.0 as usize / 2),
    }
}

fn shard_config(settings: &Settings, core: CoreId, cores: CoreCount, items: u64) -> ShardConfig {
    let share = |total: usize| limits::core_share(total, core, cores);
    ShardConfig {
        cores,
        core,
        items_max: match settings.capacity {
            0 => 0,
            capacity => share(capacity).max(1),
        },
        bytes_max: share(items as usize),
        value_bytes_max: settings.value_limit.0 as usize,
        tombstones_max: share(settings.tombstones).max(1),
        tombstone_ttl_ms: ms(settings.retention()),
        eviction: settings.eviction,
    }
}
