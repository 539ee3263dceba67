//! Counters, each declared together with its metric: see `counters!`.

use std::sync::atomic::{AtomicU64, Ordering};

use super::histogram::Histogram;
use super::latency::Latencies;
use super::local_counter::LocalCounter;
use super::protocols::ProtocolCounters;
use super::slow_log::SlowLog;
use super::usage::SharedUsage;
use super::work::WorkCounters;

/// Declares a structure of counters and, as its `METRICS`, what they are to operators:
///
/// ```text
/// field [= "name, if it is another"]: Kind "what it means" [in UNIT];
/// ```
///
/// After its name come the type of its counters and how metrics are read from it
/// ([`Read`](super::metric::Read)). Fields in braces are not counters.
macro_rules! counters {
    (
        $(#[$about:meta])*
        $name:ident of $cell:ident, $read:ident(|$from:ident| $place:expr):
        $($field:ident $(= $metric:literal)?: $kind:ident $help:literal $(in $unit:ident)?;)*
        $({ $($more:tt)* })?
    ) => {
        $(#[$about])*
        #[derive(Debug, Default)]
        pub struct $name {
            $(#[doc = $help] pub $field: $cell,)*
            $($($more)*)?
        }

        impl $name {
            /// What the counters are to operators.
            pub const METRICS: &'static [$crate::telemetry::metric::Metric] = {
                use $crate::telemetry::metric::{Kind, Metric, Read, Unit};
                &[$(
                    Metric::new(
                        Kind::$kind,
                        [$($metric,)? stringify!($field)][0],
                        $help,
                        Read::$read(|$from| $place.$field.get()),
                    )
                    .unit([$(Unit::$unit,)? Unit::NONE][0]),
                )*]
            };
        }
    };
}

/// A number that any thread may change.
#[derive(Debug, Default)]
pub struct SharedCounter(AtomicU64);

impl SharedCounter {
    pub fn count(&self) {
        self.add(1);
    }

    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

counters! {
    /// The cells of one core.
    #[repr(align(128))]
    CoreCounters of LocalCounter, PerCore(|core| core.counters):
    requests: Counter "Client requests handled";
    requests_refused: Counter "Client requests refused as malformed, timed out or over a limit";
    requests_unauthorized: Counter "Client requests refused because they had no valid credentials";
    requests_forbidden: Counter "Client requests refused because the caller lacks the scope";
    verifications_refused: Counter "Client requests refused because too many credentials were waiting to be verified";
    handshakes: Counter "TLS handshakes of clients and peers that succeeded";
    handshakes_failed: Counter "TLS handshakes of clients and peers that failed";
    handshakes_timed_out: Counter "TLS handshakes of clients and peers that timed out";
    handshakes_refused: Counter "TLS handshakes refused because too many were in flight";
    connections_accepted: Counter "Client connections accepted";
    connections_moved: Counter "Client connections moved to a core with fewer connections";
    connections_shed: Counter "Client connections closed so that they move to a member that has joined or restarted";
    connections_refused: Counter "Client connections refused because the node had reached its limit";
    connections_open: Gauge "Client connections open";
    connections_expired: Counter "Client connections closed because they timed out";
    connections_expired_idle: Counter "Client connections closed by the idle timeout";
    connections_expired_request: Counter "Client connections closed by the read timeout during an incomplete request";
    connections_expired_write: Counter "Client connections closed because the client did not read its responses in time";
    received_bytes = "client_received": Counter "Bytes received from clients, after decryption" in BYTES;
    sent_bytes = "client_sent": Counter "Bytes sent to clients, before encryption" in BYTES;
    buffered_bytes = "buffered": Gauge "Memory used by client requests and responses in flight" in BYTES;
    requests_over_budget = "requests_crowded": Counter "Client requests refused because requests in flight were over the memory budget";
    memory_waits = "buffer_waits": Counter "Large requests and responses that took a turn because over half of the memory budget was in use";
    working_memory_waits: Counter "Large commands that took a turn because they did not fit into the shared working memory";
    pipelines_full: Counter "Times that a connection was not read because too many of its requests were waiting";
    waypoint_waits: Counter "Times that replies or a transaction waited for the earlier commands of a pipeline whose write they had seen";
    subscriptions = "pubsub_subscriptions": Gauge "Subscriptions to channels and patterns";
    subscription_bytes = "pubsub_subscriptions.size": Gauge "Memory used by subscriptions" in BYTES;
    subscribes_refused = "pubsub_subscribes_refused": Counter "Requests to subscribe refused because the connection or the node had reached its limit for subscriptions";
    messages_published = "pubsub_published": Counter "Messages that this node's clients published";
    messages_delivered = "pubsub_delivered": Counter "Messages queued for subscribers, counted once for each";
    subscriber_gaps = "pubsub_gap_disconnects": Counter "Subscribers disconnected because messages from another node may have been lost";
    key_events: Counter "Key events that this node has published";
    key_events_dropped: Counter "Key events that had a subscriber, but were dropped because too many were waiting, an expiry waited too long, or the outcome of their conditional write is unknown";
    tracking_clients: Gauge "Connections with CLIENT TRACKING on; those of one core that redirect to the same connection count once";
    tracked_keys: Gauge "Keys that tracking clients may have cached";
    tracked_keys_displaced: Counter "Tracked keys invalidated because the table was full";
    invalidations = "tracking_invalidations": Counter "Invalidations queued for tracking clients";
    tracking_flushes: Counter "Times that all tracked keys of a core were invalidated: by a clear, or because a node's changes were unknown";
    slow_receivers = "push_backlog_disconnects": Counter "Clients disconnected because their messages or invalidations could not be written in time";
    batches_sent: Counter "Batches of operations sent to other cores";
    operations_for_others: Counter "Operations executed for other cores";
    peer_frames: Counter "Frames of operations received from other nodes";
    peer_frames_hopped: Counter "Frames from other nodes that arrived at one core and had to go to another";
    peer_frames_lingered: Counter "Frames to other nodes that waited for more writes at ONE, because their link was busy";
    peer_connections_refused: Counter "Peer connections refused because the core had reached its limit";
    peer_connections_displaced: Counter "Idle peer connections closed to make room for new ones";
    peer_unauthorized: Counter "Peer requests refused because they had no valid peer token";
    items: Gauge "Items stored";
    keys: Gauge "Keys without their replicas: each counts on one node";
    expiring = "expiring_items": Gauge "Items stored with a TTL";
    bytes = "store": Gauge "Memory used by the store, overhead included" in BYTES;
    tombstones: Gauge "Tombstones stored";
    kept = "kept_items": Gauge "Items protected from eviction";
    unkept = "unkept_items": Counter "Locks and other items left without eviction protection because its limit was reached";
    copies = "hot_copies": Gauge "Copies held of other cores' hot items";
    copy_bytes = "hot_copies.size": Gauge "Memory used by copies of other cores' hot items, their table included" in BYTES;
    copy_hits = "hot_copy_hits": Counter "Reads of other cores' keys answered from copies";
    copies_taken = "hot_copies_taken": Counter "Copies made of other cores' hot items";
    permits = "hot_leases": Gauge "Items that other cores may read copies of";
    permits_revoked = "hot_leases_revoked": Counter "Items that changed or went away while other cores had copies of them";
    gets: Counter "Key reads, including those served from hot copies";
    hits: Counter "Reads of keys that found a value";
    stale_answers: Counter "Reads that returned a value flagged as stale";
    sets: Counter "Values written";
    removes: Counter "Deletes";
    evicted = "evicted_items": Counter "Items evicted to make room";
    evicted_keys: Counter "Keys lost to eviction, without their replicas: each counts on one node";
    evicted_for_copies = "evicted_for_copies": Counter "Items evicted to make room for copies from other nodes, as in a rebalance";
    evicted_persistent = "evicted_persistent_items": Counter "Items without a TTL evicted to make room";
    expired = "expired_items": Counter "Items removed because their TTL had passed";
    expired_keys: Counter "Keys removed because their TTL had passed, without their replicas: each counts on one node";
    too_large = "values_too_large": Counter "Writes refused because the value was too large";
    cpu_us = "core_cpu": Counter "CPU time of the core's thread, busy polling included" in US;
    busy_us = "core_busy": Counter "CPU time of the core's thread without busy polling" in US;
    polling_us = "core_polling": Counter "CPU time in which the core polled for requests and found none" in US;
    stall_us = "stall": Counter "Total event loop lag of the core" in US;
    stall_us_max = "stall_max": Gauge "Worst event loop lag of the core in the last minute" in US;
    slow_requests: Counter "Client requests that took longer than HYPERCACHE_SLOW_REQUEST";
    {
        /// How long requests took.
        pub latencies: Latencies,
        /// How often it has ticked; 0 before and after it serves.
        pub ticks: LocalCounter,
        /// How long eviction cycles took that were asked for.
        pub evictions: Histogram,
        /// How long it worked in one piece.
        pub work: WorkCounters,
        /// What `INFO` and `stats` report beyond these.
        pub protocols: ProtocolCounters,
        /// The latest slow requests.
        pub slow_log: SlowLog,
        /// What its namespaces hold, and its hit ratio curve.
        pub usage: SharedUsage,
    }
}

counters! {
    /// What is counted about authentication outside the cores: on the threads that verify credentials,
    /// re-read files and answer the management listener.
    SecurityCounters of SharedCounter, Node(|node| node.sources.security):
    passwords_verified: Counter "Passwords compared with a bcrypt hash";
    tokens_verified: Counter "Identity tokens whose signature was verified";
    verifications_failed: Counter "Passwords and identity tokens that failed verification";
    reloads = "security_reloads": Counter "Times that changed credentials, policies or certificates were loaded";
    reload_failures = "security_reload_failures": Counter "Times that changed credentials, policies or certificates could not be loaded";
    reload_failing = "security_reload_failing": Gauge "1 while the node uses old credentials because the changed files cannot be loaded";
    management_connections_refused: Counter "Management connections refused because the listener had reached its limit";
    management_connections_displaced: Counter "Idle management connections closed to make room for new ones";
    management_unauthorized: Counter "Management requests refused because they had no valid credentials";
    management_forbidden: Counter "Management requests refused because the caller lacks the scope";
    management_verifications_refused: Counter "Management requests refused because too many credentials were waiting to be verified";
    management_handshakes: Counter "TLS handshakes on the management listener that succeeded";
    management_handshakes_failed: Counter "TLS handshakes on the management listener that failed";
    management_handshakes_timed_out: Counter "TLS handshakes on the management listener that timed out";
    management_handshakes_refused: Counter "TLS handshakes on the management listener refused because too many were in flight";
    oidc_fetches: Counter "Times the OIDC issuer's keys were requested, successfully or not";
    oidc_fetch_failures: Counter "Times the OIDC issuer's keys could not be fetched";
    oidc_keys: Gauge "Keys of the OIDC issuer in use";
    oidc_fetched_s = "oidc_fetched_timestamp": Gauge "When the OIDC issuer's keys were last fetched, in seconds since 1970; 0 for never" in SECONDS;
    certificate_expires_s = "certificate_expires_timestamp": Gauge "When the first certificate in use expires, in seconds since 1970; 0 without certificates" in SECONDS;
}

counters! {
    /// What is counted about exporting telemetry.
    ExportCounters of SharedCounter, Node(|node| node.sources.export):
    exports = "otlp_exports": Counter "OTLP requests that the collector accepted";
    export_failures = "otlp_export_failures": Counter "OTLP requests that failed or timed out";
    spans_exported: Counter "Spans that the collector accepted";
    spans_dropped: Counter "Spans dropped because the queue was full or the collector did not accept them";
}

counters! {
    /// What is counted about snapshot files.
    SnapshotCounters of SharedCounter, Node(|node| node.sources.snapshots):
    unwritable = "snapshot_directory_unwritable": Gauge "1 if this node could not write to HYPERCACHE_SNAPSHOT_DIR at startup";
    files_failed = "snapshot_files_failed": Gauge "Snapshot files that were missing, incomplete or unusable at startup";
    save_failures = "snapshot_save_failures": Counter "Failures to write a complete snapshot at shutdown";
}

/// Takes a sample of the memory of all cores' items, and returns the highest so far.
pub fn note_used_bytes(bytes: u64) -> u64 {
    static PEAK: AtomicU64 = AtomicU64::new(0);
    PEAK.fetch_max(bytes, Ordering::Relaxed).max(bytes)
}
