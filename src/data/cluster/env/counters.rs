//! What a coordinator counts.

/// One core's cumulative cluster counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(
    missing_docs,
    reason = "named like the fields of /dist/metrics, which docs explain"
)]
pub struct Counters {
    pub forward_get: u64,
    pub forward_set: u64,
    pub forward_remove: u64,
    pub replica_fanout_set: u64,
    pub replica_fanout_remove: u64,
    pub read_repair: u64,
    pub read_repair_batched: u64,
    pub read_repair_coalesced: u64,
    pub replica_get_miss: u64,
    pub read_primary_promote: u64,
    pub version_conflicts: u64,
    pub version_tie_breaks: u64,
    pub write_attempts: u64,
    /// Writes of any kind that were sent as attempts, and have met an exception.
    pub attempts_unpacked: u64,
    pub write_acks: u64,
    pub write_quorum_failures: u64,
    pub write_forward_promotion: u64,
    pub write_apply_refused: u64,
    pub write_restamps: u64,
    pub writes_delayed: u64,
    pub ownerless_misses: u64,
    pub versions_refused: u64,
    pub read_quorum_failures: u64,
    pub peer_operations_served: u64,
    pub peer_failures: u64,
    pub peer_malformed: u64,
    pub peer_bytes_sent: u64,
    pub peer_bytes_received: u64,
    pub peer_bytes_cross_zone: u64,
    pub fenced: u64,
    pub roster_retries: u64,
    pub changes: u64,
    pub changes_unmet: u64,
    pub changes_unknown: u64,
    pub changes_refused: u64,
    /// Those of the last two that a client has asked for, and that lacked owners.
    pub changes_failed: u64,
    pub inquiries: u64,
    pub inquiries_failed: u64,
    pub tours: u64,
    pub tour_turns: u64,
    pub tours_lapsed: u64,
    pub disputes: u64,
    /// Holds that this owner has ended after their records were finished.
    pub holds_finished: u64,
    /// Transactions that have moved to another record.
    pub transactions_moved: u64,
    /// Transactions that have committed without a record, and the tries to do so that have failed.
    pub batches: u64,
    pub batches_withdrawn: u64,
    pub hedges: u64,
    pub deltas: u64,
    pub deltas_refused: u64,
    pub left_behind: u64,
    pub locks_refused: u64,
    pub touches: u64,
}

impl Counters {
    /// The requests that have failed for lack of owners, on which the cluster's verdict rests.
    pub fn failed_requests(&self) -> u64 {
        self.read_quorum_failures + self.write_quorum_failures + self.changes_failed + self.fenced
    }
}
