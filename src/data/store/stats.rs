//! What a shard has done since its start.

/// A shard's cumulative counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Calls of [`Shard::get`](super::Shard::get).
    pub gets: u64,
    /// Gets that found a visible item.
    pub hits: u64,
    /// The part of those two that [`Shard::count_lookups`](super::Shard::count_lookups) has added.
    pub gets_in_changes: u64,
    pub hits_in_changes: u64,
    /// Values stored.
    pub sets: u64,
    /// Tombstones stored.
    pub removes: u64,
    /// Writes ignored as stale.
    pub stale_writes: u64,
    /// Values evicted to make room, except Redis scripts that have a quota.
    pub evicted_items: u64,
    /// Those of them that had no TTL.
    pub evicted_persistent: u64,
    /// Bytes charged for the evicted values.
    pub evicted_bytes: u64,
    /// Values dropped because another owner has forgotten them.
    pub denied: u64,
    /// Hits that co-owners were not told of, because too many were waiting.
    pub hits_unshared: u64,
    /// Values that were denied protection from eviction, or lost it, for lack of room.
    pub unkept: u64,
    /// Values reaped after they had expired.
    pub expired: u64,
    /// Tombstones reaped after they had expired.
    pub tombstones_expired: u64,
    /// Tombstones dropped before they expired, to make room.
    pub tombstones_purged: u64,
    /// Writes refused as too large.
    pub too_large: u64,
    /// How often clears and marks have covered most items, as a flush does.
    pub flushes: u64,
    /// Items that sweeps and their samples have checked against clears and marks.
    pub swept: u64,
}
