//! A coordinator's settings.

use crate::cluster::hints::HintLimits;
use crate::commands::{AnswerQuery, ReadChange};
use crate::hash::{CoreCount, CoreId};

/// The [`Config::ack_window_ms`] of nodes. All nodes must use the same.
pub const ACK_WINDOW_MS: u64 = 5_000;

/// The [`Config::large_write_bytes_min`] of nodes: a millisecond on a link of 1 Gbit/s.
pub const LARGE_WRITE_BYTES_MIN: usize = 128 << 10;

/// Settings that are fixed while a node runs.
#[derive(Clone, Debug)]
pub struct Config {
    /// This core.
    pub core: CoreId,
    /// How many cores this node runs.
    pub cores: CoreCount,
    /// This core's limits for hinted handoff.
    pub hints: HintLimits,
    /// How often hints are replayed.
    pub hint_replay_ms: u64,
    /// How often replicas are compared.
    pub sync_interval_ms: u64,
    /// The sync interval while this node lacks data it owns, or after a failed sync.
    pub rebalance_interval_ms: u64,
    /// The longest sync interval, reached by backing off while replicas agree.
    pub sync_interval_ms_max: u64,
    /// How long an operation may be retried, such as while owners use a different roster.
    pub patience_ms: u64,
    /// How long after its version a write can be acknowledged. Nodes use [`ACK_WINDOW_MS`]; the
    /// simulation less.
    pub ack_window_ms: u64,
    /// Beyond this many promises, settled ones are forgotten early. Nodes use
    /// [`PROMISES_KEPT`](crate::cluster::promises::PROMISES_KEPT); the simulation tries less.
    pub promises_kept: usize,
    /// How long an owner refuses other nodes while a conditional write is in progress. Nodes use
    /// [`TURN_MS`](crate::cluster::promises::TURN_MS); the simulation also tries 0.
    pub turn_ms: u64,
    /// After a longer gap between two ticks, the core asks its peers before it reads alone. Nodes use
    /// [`STALL_MS`](crate::cluster::coordinator::STALL_MS).
    pub stall_ms: u64,
    /// Whether this core starts tours of contended keys. Only simulations turn that off, to compare tours with lines.
    pub starts_tours: bool,
    /// Values from this size on are not sent whole if a delta, the reply to a query or a shared answer will do.
    /// Nodes use `DELTA_BYTES_MIN`; the simulation 0.
    pub delta_bytes_min: usize,
    /// Plain writes from this size on may take the bulk lane. Nodes use [`LARGE_WRITE_BYTES_MIN`]; the
    /// simulation also tries 0.
    pub large_write_bytes_min: usize,
    /// Answers peers' queries. The cluster does not interpret them.
    pub answer_query: AnswerQuery,
    /// Rebuilds the changes that peers delegate.
    pub read_change: ReadChange,
    /// Collections from this size on are ropes, and strings take patches. Nodes use
    /// [`ROPE_BYTES_MIN`](crate::store::ROPE_BYTES_MIN); the simulation far less.
    pub rope_bytes_min: usize,
    /// A larger rope is copied in pieces of this size. Nodes use
    /// [`PIECE_BYTES`](crate::cluster::repair::PIECE_BYTES); the simulation far less.
    pub piece_bytes: usize,
    /// Anti-entropy halves a partition or a span with more keys than this. Nodes use
    /// [`SPAN_KEYS_MAX`](crate::cluster::repair::SPAN_KEYS_MAX); the simulation also tries 1.
    pub span_keys_max: usize,
    /// Item bytes this core may transfer per second, in and out; 0 for no limit.
    pub transfer_rate: u64,
    /// How long to retain a partition that has moved to other owners.
    pub drop_grace_ms: u64,
    /// How long a node may lack its partitions' data before its responses count anyway.
    pub bootstrap_timeout_ms: u64,
    /// This core's memory limit for copies of other cores' items.
    pub copies_bytes_max: usize,
    /// What this core may queue for the peers that are behind. It also bounds the answer to a frame.
    pub peer_bytes_max: usize,
}
