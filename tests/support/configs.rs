//! Settings of the cluster's state machines. A test names only the fields that matter to it.

use hypercache_data::cluster::hints::HintLimits;
use hypercache_data::cluster::zone::Zone;
use hypercache_data::cluster::{coordinator, membership};
use hypercache_data::hash::{CoreCount, CoreId};

/// The only core of a node, with few hints, and without hot copies or a limit on transfers.
pub const COORDINATOR: coordinator::Config = coordinator::Config {
    core: CoreId::new(0),
    cores: CoreCount::ONE,
    hints: HintLimits {
        ttl_ms: 30_000,
        per_node: 10,
        per_node_bytes: 1 << 16,
        total: 10,
        total_bytes: 1 << 16,
    },
    hint_replay_ms: 200,
    sync_interval_ms: 10_000,
    rebalance_interval_ms: 200,
    sync_interval_ms_max: 10_000,
    patience_ms: 1_000,
    ack_window_ms: 5_000,
    promises_kept: 0,
    delta_bytes_min: 0,
    large_write_bytes_min: usize::MAX,
    peer_bytes_max: usize::MAX,
    answer_query: |_, _, item, _| Some(item.value.to_vec()),
    read_change: |_| None,
    rope_bytes_min: 16 << 10,
    piece_bytes: 64 << 10,
    turn_ms: 100,
    stall_ms: u64::MAX,
    starts_tours: true,
    transfer_rate: 0,
    span_keys_max: usize::MAX,
    drop_grace_ms: 1_000,
    bootstrap_timeout_ms: 30_000,
    copies_bytes_max: 0,
};

/// A member without a zone, in a cluster with three replicas.
pub const MEMBERSHIP: membership::Config = membership::Config {
    heartbeat_ms: 1_000,
    gossip_interval_ms: 1_000,
    indirect_probes: 2,
    dead_grace_ms: 60_000,
    join_timeout_ms: 5_000,
    partners: membership::PartnersWish::Spread,
    remember_ms: 300_000,
    replication: 3,
    virtual_nodes: 64,
    stop_window_ms: 0,
    full_grace_ms: 0,
    is_join_timeout_set: false,
    zone: Zone::NONE,
};
