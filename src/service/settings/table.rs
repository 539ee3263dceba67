//! The table of settings: one row each.

use std::ffi::OsString;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tracing::Level;

use super::SettingsError;
use super::given::{Given, Part};
use super::security::{AuthMode, ListenerTls, PeerMode, Secret, Security};
use super::value::*;
use crate::auth::oidc::{self, Issuer, Scheme};
use crate::cluster::invalidation::TAG_LOG_BYTES_MAX;
use crate::cluster::membership::{PartnersWish, Seed};
use crate::cluster::zone::Zone;
use crate::commands::{Consistency, EventFlags};
use crate::hash::Placement;
use crate::namespace::{Namespace, NamespaceTtls};
use crate::runtime::DriverChoice;
use crate::store::{EvictionPolicy, MARKS_MAX};
use crate::telemetry::otlp;
use crate::tls::ClientAuth;

/// A row of the table.
#[derive(Debug)]
pub struct Setting {
    /// The heading in `--help`.
    pub topic: &'static str,
    pub variable: &'static str,
    pub default: &'static str,
    /// What it accepts, in words that follow "expected".
    pub expected: &'static str,
    pub help: &'static str,
    pub secret: bool,
    pub(super) keeps_quotes: bool,
}

impl Setting {
    /// Its flag: `--api-addr` for `HYPERCACHE_API_ADDR`.
    pub fn flag(&self) -> String {
        flag_of(self.variable)
    }
}

/// Which addresses the user has set.
#[derive(Clone, Copy, Debug)]
pub struct SetAddresses {
    pub(super) api: bool,
    pub(super) mgmt: bool,
    pub(super) dist: bool,
}

pub(super) fn flag_of(variable: &str) -> String {
    let name = variable.trim_start_matches("HYPERCACHE_");
    format!("--{}", name.to_ascii_lowercase().replace('_', "-"))
}

pub fn slow_threshold(text: &str) -> Option<Duration> {
    duration(text, Duration::ZERO..=DAY)
}

/// Generates [`TABLE`], the struct and its reader from one list. Under each topic, `pub` rows become
/// fields of the struct; `let` rows go through `checks` and are combined into the `derived` fields.
macro_rules! settings {
    (
        $(#[$meta:meta])*
        pub struct $name:ident, read($given:ident, $env:ident);
        $($topic:literal {
            $(pub $field:ident: $type:ty = $variable:literal, $default:literal, $format:expr, $help:literal;)*
            $(let $part:ident: $part_type:ty =
                $part_variable:literal, $part_default:literal, $part_format:expr, $part_help:literal;)*
        })*
        checks { $($check:tt)* }
        derived { $($(#[$doc:meta])* pub $derived:ident: $derived_type:ty = $value:expr;)* }
    ) => {
        $(#[$meta])*
        pub struct $name {
            $($(#[doc = $help] pub $field: $type,)*)*
            $($(#[$doc])* pub $derived: $derived_type,)*
        }

        /// Every setting of a node.
        pub const TABLE: &[Setting] = &[$(
            $({
                const FORMAT: Format<$type> = $format;
                let Format { expected, secret, keeps_quotes, .. } = FORMAT;
                Setting { topic: $topic, variable: $variable, default: $default, help: $help, expected, secret, keeps_quotes }
            },)*
            $({
                const FORMAT: Format<$part_type> = $part_format;
                let Format { expected, secret, keeps_quotes, .. } = FORMAT;
                Setting { topic: $topic, variable: $part_variable, default: $part_default, help: $part_help, expected, secret, keeps_quotes }
            },)*
        )*];

        impl $name {
            /// Reads every setting, and checks those that belong together.
            pub(super) fn read(
                $given: &mut Given,
                $env: &[(OsString, OsString)],
            ) -> Result<Self, SettingsError> {
                $(
                    $(let $field: $type = $given.get($variable, &$format)?.value;)*
                    $(let $part: Part<$part_type> = $given.get($part_variable, &$part_format)?;)*
                )*
                $($check)*
                Ok(Self { $($($field,)*)* $($derived: $value,)* })
            }
        }
    };
}

settings! {
    /// The settings of a node, checked. Fields are named like their variables.
    #[derive(Clone, Debug)]
    pub struct Settings, read(given, env);

    "Addresses" {
        pub node_id: String = "HYPERCACHE_NODE_ID", "",
            accepts("1 to 253 visible characters without , @ and /", node_id).keeping_quotes(),
            "unique ID of this node in the cluster; defaults to the host name";
        pub api_addr: ListenAddr = "HYPERCACHE_API_ADDR", ":8080", ADDRESS,
            "listen address for HTTP clients; without credentials, the default is 127.0.0.1:8080";
        pub api_advertise_addr: Option<ListenAddr> = "HYPERCACHE_API_ADVERTISE_ADDR", "",
            accepts("host:port", |v| none_if("", v, advertised)),
            "client address to advertise; defaults to the host of HYPERCACHE_API_ADDR, or else the peer host, with the client port";
        pub redis_addr: Option<ListenAddr> = "HYPERCACHE_REDIS_ADDR", "", OPTIONAL_ADDRESS,
            "listen address for Redis clients; disabled if empty";
        pub redis_cluster_addr: Option<ListenAddr> = "HYPERCACHE_REDIS_CLUSTER_ADDR", "", OPTIONAL_ADDRESS,
            "listen address for clients of Redis Cluster; with slot placement each core also listens on one of the next ports; disabled if empty";
        pub redis_advertise_host: Option<String> = "HYPERCACHE_REDIS_ADVERTISE_HOST", "",
            accepts("a host name or an IP address, without a port", |v| none_if("", v, host)),
            "host that cluster and Sentinel clients are told to reach this node at; defaults to the host of their listener, or else the advertised client host";
        pub redis_advertise_port: Option<u16> = "HYPERCACHE_REDIS_ADVERTISE_PORT", "",
            accepts("a port from 1 to 65535", |v| none_if("", v, |v| number(v, 1..=65535))),
            "port that Sentinel clients are told to reach this node at, if a container runtime maps it; defaults to that of HYPERCACHE_REDIS_ADDR";
        pub redis_cluster_shards: usize = "HYPERCACHE_REDIS_CLUSTER_SHARDS", "40", COUNT,
            "maximum cores in the cluster for which each core is a shard in the slot map; above it each node is one";
        pub redis_cluster_spare_ports: u8 = "HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS", "0",
            accepts("a whole number from 0 to 64", |v| number(v, 0..=64)),
            "ports to open after those of the cores, for Redisson to fail over to; one fewer than the cores is enough";
        pub redis_cluster_local_zone: bool = "HYPERCACHE_REDIS_CLUSTER_LOCAL_ZONE", "false", BOOLEAN,
            "name owners in this node's zone in the slot map, so that reads stay there";
        pub sentinel_names: Vec<String> = "HYPERCACHE_SENTINEL_NAMES", "mymaster",
            accepts("a comma list of 1 to 64 names, each of up to 128 visible ASCII characters", sentinel_names).list(),
            "names of the primary that SENTINEL MASTERS lists and +switch-master announces";
        pub sentinel_anonymous: bool = "HYPERCACHE_SENTINEL_ANONYMOUS", "false", BOOLEAN,
            "answer SENTINEL, and subscriptions to its channels, without a login; anybody can then learn the addresses of the nodes";
        pub sentinel_local_zone: bool = "HYPERCACHE_SENTINEL_LOCAL_ZONE", "false", BOOLEAN,
            "name a primary in this node's zone to Sentinel clients, which should then ask through a Service that prefers their zone";
        pub redis_compatibility: bool = "HYPERCACHE_REDIS_COMPATIBILITY", "false", BOOLEAN,
            "answer HELLO as Redis 7.4.0, for clients that check the server's name, such as redis-py with client-side caching";
        pub memcached_addr: Option<ListenAddr> = "HYPERCACHE_MEMCACHED_ADDR", "", OPTIONAL_ADDRESS,
            "listen address for memcached clients; disabled if empty";
        pub mgmt_addr: ListenAddr = "HYPERCACHE_MGMT_ADDR", ":8081", ADDRESS,
            "listen address for management: health, metrics and the dashboard; without credentials, the default is 127.0.0.1:8081";
        pub dist_addr: ListenAddr = "HYPERCACHE_DIST_ADDR", ":7946", ADDRESS,
            "listen address for other nodes, also advertised to them; without credentials, seeds or a members file, the default is 127.0.0.1:7946";
        pub seeds: Vec<Seed> = "HYPERCACHE_SEEDS", "",
            accepts("a comma list of host:port or id@host:port", seeds).list(),
            "nodes of the cluster to join";
        pub members_file: Option<PathBuf> = "HYPERCACHE_MEMBERS_FILE", "/etc/hypercache-cluster/members",
            accepts("the path of a file, or none", |v| none_if("none", v, path)),
            "file that lists all nodes as id@host:port, one per line; a new cluster then needs most of them; the default may be missing";
        pub seed_aliases: bool = "HYPERCACHE_SEED_ALIASES", "false", BOOLEAN,
            "accept even a single seed that has the right ID but advertises another name; then only a peer token keeps out another cluster with the same IDs";
    }

    "Items" {
        pub replication: u32 = "HYPERCACHE_REPLICATION", "3",
            accepts("a whole number from 1 to 16", |v| number(v, 1..=16)),
            "replicas per key; a change takes effect once every node has it";
        pub one_copy_failover: bool = "HYPERCACHE_ONE_COPY_FAILOVER", "true", BOOLEAN,
            "with one copy, let other nodes stand in for a dead one within seconds; with false its keys wait for the grace period, so a pause loses nothing, and a node serves without the others";
        pub placement: Placement = "HYPERCACHE_PLACEMENT", "hash",
            accepts("hash or slots", |v| word(v, &[("hash", Placement::Hash), ("slots", Placement::Slots)])),
            "how keys are assigned to nodes and cores; slots lets clients of Redis Cluster go straight there; fixed for the life of a cluster";
        pub partners: PartnersWish = "HYPERCACHE_PARTNERS", "auto",
            accepts("auto, fixed or spread", |v| word(v, &[("auto", PartnersWish::Auto), ("fixed", PartnersWish::Fixed), ("spread", PartnersWish::Spread)])),
            "whether a primary's replicas are on fixed nodes, or spread over all, which moves less data when nodes join or leave; auto is spread for a new cluster, and changes no running one; a change takes effect once every node has it";
        pub capacity: usize = "HYPERCACHE_CAPACITY", "0",
            accepts("a whole number, 0 for no limit but memory", |v| number(v, 0..=1 << 40)),
            "maximum items on this node";
        pub memory_limit: MemoryLimit = "HYPERCACHE_MEMORY_LIMIT", "auto",
            accepts(
                "auto, bytes such as 512MiB, a share such as 70%, or 70% of 4Gi; at least 16MiB, 10 to 90%",
                MemoryLimit::parse,
            ),
            "memory for items, overhead included; auto is 70% of the container's memory";
        pub eviction: EvictionPolicy = "HYPERCACHE_EVICTION", "s3fifo",
            accepts("s3fifo, sieve, lru, lfu or clock, or one of them after volatile-, as in volatile-lru; allkeys-lru is lru", eviction),
            "eviction policy, applied at the memory or item limit; volatile- evicts items without a TTL last; use the same value on every node";
        // Zero stands for `auto` until [`Settings::complete`].
        pub value_limit: ByteSize = "HYPERCACHE_VALUE_LIMIT", "auto", SIZE_LIMIT,
            "maximum value size; auto follows the node's memory: 4MiB, 8MiB from 2Gi on, 16MiB from 4Gi and 32MiB from 8Gi; the other size limits grow with it";
        pub collection_limit: ByteSize = "HYPERCACHE_COLLECTION_LIMIT", "auto", SIZE_LIMIT,
            "maximum size of a hash, list, set or sorted set; auto follows the node's memory, from 4MiB to 256MiB, and is HYPERCACHE_VALUE_LIMIT if that is more, or below 4MiB; use the same value on every node";
        pub snapshot_dir: Option<PathBuf> = "HYPERCACHE_SNAPSHOT_DIR", "",
            accepts("the path of a folder", |v| none_if("", v, path)),
            "directory for the snapshot that is written at shutdown and loaded at startup; disabled if empty";
        pub namespace_ttl: NamespaceTtls = "HYPERCACHE_NAMESPACE_TTL", "",
            accepts("a comma list such as shop=1h/24h,0=/2h: each namespace once, with its default TTL and its maximum TTL", NamespaceTtls::parse).list(),
            "default and maximum TTL per namespace; use the same value on every node";
        pub namespace_quota: Vec<(Namespace, ByteSize)> = "HYPERCACHE_NAMESPACE_QUOTA", "",
            accepts("a comma list such as shop=512MiB,0=1GiB: up to 64 namespaces, each once, with at least 1MiB", quotas).list(),
            "memory quota per namespace on this node: a namespace at its quota evicts its own items; use the same value on every node";
        pub tombstones: usize = "HYPERCACHE_TOMBSTONES", "100000", COUNT,
            "maximum tombstones (records of deleted keys) on this node";
        // Zero stands for `auto` until [`Settings::complete`].
        pub tombstone_ttl: Duration = "HYPERCACHE_TOMBSTONE_TTL", "auto",
            accepts(
                "auto, or a duration such as 5m, from 1ms to 24h, longer than HYPERCACHE_HINT_TTL",
                |v| none_if("auto", v, interval).map(Option::unwrap_or_default),
            ),
            "how long to keep a tombstone; auto is 5m, or twice HYPERCACHE_HINT_TTL if that is longer";
        pub marks: usize = "HYPERCACHE_MARKS", "4096",
            accepts("a whole number from 1 to 65536", |v| number(v, 1..=MARKS_MAX as u64)),
            "maximum invalidated prefixes, and tags, to track as marks in one namespace per HYPERCACHE_TOMBSTONE_TTL; each uses 100 to 400 bytes on every node";
        pub tag_log: Option<ByteSize> = "HYPERCACHE_TAG_LOG", "auto",
            accepts(
                "auto, or bytes such as 64MiB, from 0 to 1GiB",
                |v| none_if("auto", v, |v| bytes(v, 0..=TAG_LOG_BYTES_MAX as u64)),
            ),
            "memory for invalidated tags beyond HYPERCACHE_MARKS, outside HYPERCACHE_MEMORY_LIMIT; auto is a sixteenth of the container's memory, at most 128MiB per HYPERCACHE_TOMBSTONE_TTL";
        pub read_consistency: Consistency = "HYPERCACHE_READ_CONSISTENCY", "ONE", LEVEL,
            "default consistency level for reads: how many replicas must respond; unless it is set, a node that is cut off reads at QUORUM and is not ready";
        pub write_consistency: Consistency = "HYPERCACHE_WRITE_CONSISTENCY", "QUORUM", LEVEL,
            "default consistency level for writes: how many replicas must acknowledge";
        pub redis_consistency: Option<Consistency> = "HYPERCACHE_REDIS_CONSISTENCY", "auto", OPTIONAL_LEVEL,
            "consistency level for reads and writes of Redis clients; auto uses the default levels";
        pub memcached_consistency: Option<Consistency> = "HYPERCACHE_MEMCACHED_CONSISTENCY", "auto", OPTIONAL_LEVEL,
            "consistency level for reads and writes of memcached clients; auto uses the default levels";
    }

    "Scripts" {
        pub scripts: Scripts = "HYPERCACHE_SCRIPTS", "auto",
            accepts("auto or off; single-key and multi-key mean auto", scripts),
            "whether clients may run Lua scripts";
        pub multi: Multi = "HYPERCACHE_MULTI", "atomic",
            accepts("atomic or per-key", multi),
            "how MULTI and MSET commit several keys; atomic is all at one moment; per-key sends a batch as a pipeline, which saves CPU";
        pub redis_key_events: EventFlags = "HYPERCACHE_REDIS_KEY_EVENTS", "",
            accepts("letters among KEAg$lshzxetd, such as Egx", EventFlags::parse),
            "which key events Redis subscribers get, as in notify-keyspace-events; a CONFIG SET overrides it in the whole cluster; none if empty";
        pub script_cpu_limit: ScriptCpuLimit = "HYPERCACHE_SCRIPT_CPU_LIMIT", "auto",
            accepts("auto, or a duration from 1ms to 1s", ScriptCpuLimit::parse),
            "CPU time after which a script is stopped; its core serves nobody else meanwhile; its commands may take ten times that besides; auto is 40ms, and 160ms for commands";
    }

    "CPUs" {
        pub cores: Option<usize> = "HYPERCACHE_CORES", "auto",
            accepts("auto, or a whole number from 1 to 1024", |v| none_if("auto", v, |v| number(v, 1..=1024))),
            "threads that serve requests; auto is one for each CPU this process may use";
        pub cpu_limit: Option<u32> = "HYPERCACHE_CPU_LIMIT", "auto",
            accepts(
                "auto, or a whole number of at least 1",
                |v| none_if("auto", v, |v| number(v, 1..=u64::from(u32::MAX))),
            ),
            "CPUs this process may use, for a container whose limit is not enforced by a quota";
        pub io_driver: DriverChoice = "HYPERCACHE_IO_DRIVER", "auto",
            accepts("auto, io_uring or epoll", |v| word(v, &[
                ("auto", DriverChoice::Auto),
                ("io_uring", DriverChoice::IoUring),
                ("epoll", DriverChoice::Epoll),
            ])),
            "kernel interface for network I/O; auto is io_uring where the kernel allows it";
        pub pin_cores: Pinning = "HYPERCACHE_PIN_CORES", "true",
            accepts("true, false or required", |v| match boolean(v) {
                Some(true) => Some(Pinning::Possible),
                Some(false) => Some(Pinning::Never),
                None => word(v, &[("required", Pinning::Required)]),
            }),
            "pin threads to CPUs that no other process uses; required refuses to start without such CPUs";
        pub require_exclusive_cpus: bool = "HYPERCACHE_REQUIRE_EXCLUSIVE_CPUS", "false", BOOLEAN,
            "true is the same as HYPERCACHE_PIN_CORES=required";
        pub busy_poll: Option<Duration> = "HYPERCACHE_BUSY_POLL", "auto",
            accepts("auto, 0, or a duration such as 500us, at most 1s", |v| none_if("auto", v, |v| match boolean(v) {
                Some(false) => Some(Duration::ZERO),
                _ => duration(v, Duration::ZERO..=Duration::from_secs(1)),
            })),
            "how long a pinned thread polls for the next request before it sleeps; auto is 10ms on CPUs that are known to be exclusive, and otherwise 0";
    }

    "Clients" {
        pub connections: usize = "HYPERCACHE_CONNECTIONS", "20000", COUNT,
            "maximum concurrent client connections";
        pub read_timeout: Duration = "HYPERCACHE_READ_TIMEOUT", "5s", INTERVAL,
            "timeout for receiving a complete request; renewed while at least 16 KiB arrive per second";
        pub write_timeout: Duration = "HYPERCACHE_WRITE_TIMEOUT", "5s", INTERVAL,
            "timeout for a client to read its response; renewed while it reads at least 16 KiB per second, and for a subscriber while under half of the buffer limit is in use";
        pub idle_timeout: Duration = "HYPERCACHE_IDLE_TIMEOUT", "60s", INTERVAL,
            "timeout after which an idle connection is closed; for Redis and memcached clients that are logged in, only if this is set";
        pub shed_connections: ShedConnections = "HYPERCACHE_SHED_CONNECTIONS", "safe",
            accepts("safe, all or off", shed_connections),
            "which connections a node with far more than its zone's share closes after a member has joined or restarted; safe is those of HTTP, Lettuce and ioredis, which fail no request by that; all closes other Redis and memcached connections in a pause, which can fail their next request, even a write";
        pub shutdown_timeout: Duration = "HYPERCACHE_SHUTDOWN_TIMEOUT", "30s", INTERVAL,
            "timeout for graceful shutdown: handing off data, finishing requests and writing the snapshot";
        // Zero stands for `auto` until [`Settings::complete`].
        pub body_limit: ByteSize = "HYPERCACHE_BODY_LIMIT", "auto", SIZE_LIMIT,
            "maximum request body size; auto follows the node's memory, from 4MiB to 256MiB, and is at least the value and collection limits";
        pub head_limit: ByteSize = "HYPERCACHE_HEAD_LIMIT", "16KiB",
            accepts("bytes from 1KiB to 1MiB", |v| bytes(v, 1 << 10..=1 << 20)),
            "maximum size of the request line and headers";
        // Zero stands for `auto` until [`Settings::complete`].
        pub target_limit: ByteSize = "HYPERCACHE_TARGET_LIMIT", "auto",
            accepts(
                "auto, or bytes from 256 to 1MiB",
                |v| none_if("auto", v, |v| bytes(v, 256..=1 << 20)).map(Option::unwrap_or_default),
            ),
            "maximum size of a request's URL; auto is 8KiB, or half of HYPERCACHE_HEAD_LIMIT if that is more";
        pub headers_limit: usize = "HYPERCACHE_HEADERS_LIMIT", "64",
            accepts("a whole number from 1 to 128", |v| number(v, 1..=128)),
            "maximum header fields in a request";
        pub handshakes: usize = "HYPERCACHE_HANDSHAKES", "1024", COUNT,
            "maximum TLS handshakes in progress with clients, and as many with other nodes";
        pub batch_limit: usize = "HYPERCACHE_BATCH_LIMIT", "10000",
            accepts("a whole number from 1 to 1048576", |v| number(v, 1..=1 << 20)),
            "maximum items in a batch request; a Redis command with more keys runs in steps";
        // Zero stands for `auto` until [`Settings::complete`].
        pub buffer_limit: ByteSize = "HYPERCACHE_BUFFER_LIMIT", "auto",
            accepts(
                "auto, or bytes such as 256MiB, at least four times HYPERCACHE_BODY_LIMIT",
                |v| none_if("auto", v, |v| bytes(v, 1 << 20..=1 << 40)).map(Option::unwrap_or_default),
            ),
            "memory for requests and responses in flight; auto is half of the memory that items and the process leave at the moment, at most 256MiB, or four times HYPERCACHE_BODY_LIMIT if that is more";
        pub pipeline_depth: usize = "HYPERCACHE_PIPELINE_DEPTH", "128",
            accepts("a whole number from 1 to 4096", |v| number(v, 1..=4096)),
            "maximum pipelined requests answered in one write";
        pub mailbox_depth: usize = "HYPERCACHE_MAILBOX_DEPTH", "1024",
            accepts("a whole number from 1 to 65536", |v| number(v, 1..=1 << 16)),
            "maximum request batches in flight from one core, divided among the other cores; each gets at least 1/16";
        pub hot_copies: ByteSize = "HYPERCACHE_HOT_COPIES", "8MiB",
            accepts("bytes such as 8MiB; 0 for none", |v| bytes(v, 0..=1 << 30)),
            "memory per core for copies of other cores' hot items, capped at 1/16 of its item memory";
    }

    "Logs" {
        pub log_level: Level = "HYPERCACHE_LOG_LEVEL", "info",
            accepts("debug, info, warn or error", |v| word(v, &[
                ("debug", Level::DEBUG),
                ("info", Level::INFO),
                ("warn", Level::WARN),
                ("warning", Level::WARN),
                ("error", Level::ERROR),
            ])),
            "lowest severity to log";
        pub slow_request: Duration = "HYPERCACHE_SLOW_REQUEST", "100ms",
            accepts("a duration such as 100ms, at most 24h; 0 for none", slow_threshold),
            "latency above which a request is counted and logged as slow";
        pub slow_request_logs: u32 = "HYPERCACHE_SLOW_REQUEST_LOGS", "5",
            accepts("a whole number from 0 to 1000", |v| number(v, 0..=1000)),
            "maximum slow request log lines per second per core";
    }

    "Cluster" {
        pub zone: Zone = "HYPERCACHE_ZONE", "",
            accepts("up to 63 visible characters", Zone::parse).keeping_quotes(),
            "availability zone or rack of this node; once all nodes have one, replicas are spread across zones";
        pub heartbeat: Duration = "HYPERCACHE_HEARTBEAT", "1s", NEVER_OFF,
            "how often each node probes another";
        pub indirect_probe_k: usize = "HYPERCACHE_INDIRECT_PROBE_K", "2",
            accepts("a whole number from 0 to 64", |v| number(v, 0..=64)),
            "number of nodes that indirectly probe an unresponsive node; 0 disables indirect probes";
        pub gossip_interval: Duration = "HYPERCACHE_GOSSIP_INTERVAL", "1s", NEVER_OFF,
            "how often nodes exchange membership";
        pub peer_timeout: Duration = "HYPERCACHE_PEER_TIMEOUT", "1s", INTERVAL,
            "timeout for requests to other nodes, plus a second for each MiB; background repair uses five times this value";
        pub peer_rto_min: Duration = "HYPERCACHE_PEER_RTO_MIN", "5ms",
            accepts("0, or a duration such as 5ms, at most 200ms", |v| duration(v, Duration::ZERO..=Duration::from_millis(200))),
            "shortest TCP retransmission timeout between nodes, on Linux 6.15 and later; 0 keeps the kernel's 200ms";
        pub join_timeout: Duration = "HYPERCACHE_JOIN_TIMEOUT", "3s", INTERVAL,
            "how long a starting node waits for its seeds before forming a cluster; if set, also for members with snapshots";
        pub bootstrap_timeout: Duration = "HYPERCACHE_BOOTSTRAP_TIMEOUT", "30s", INTERVAL,
            "how long a starting node waits for the data of its partitions before it is ready without them";
        pub dead_grace: Duration = "HYPERCACHE_DEAD_GRACE", "60s", INTERVAL,
            "how long a dead node keeps its partitions before others take them over";
        pub full_grace: Duration = "HYPERCACHE_FULL_GRACE", "1h",
            accepts("0, or a duration such as 1h, at most 24h", |v| duration(v, Duration::ZERO..=DAY)),
            "how long a dead node keeps its partitions if the others would have to evict keys to take them over";
        pub drop_grace: Duration = "HYPERCACHE_DROP_GRACE", "30s", INTERVAL,
            "how long a node keeps the data of partitions that have moved to others";
        pub transfer_rate: ByteSize = "HYPERCACHE_TRANSFER_RATE", "256MiB",
            accepts("bytes such as 256MiB, at most 1TiB; 0 for no limit", |v| bytes(v, 0..=1 << 40)),
            "maximum bytes per second that this node sends and receives for rebalancing";
        pub hint_ttl: Duration = "HYPERCACHE_HINT_TTL", "30s", NEVER_OFF,
            "how long to keep a hint: a write queued for an unreachable node";
        pub hint_replay: Duration = "HYPERCACHE_HINT_REPLAY", "200ms", NEVER_OFF,
            "how often to replay hints to nodes that are reachable again";
        // Zero stands for `auto` until [`Settings::complete`].
        pub hint_bytes: ByteSize = "HYPERCACHE_HINT_BYTES", "auto",
            accepts(
                "auto, or bytes such as 128MiB, at most 1TiB",
                |v| none_if("auto", v, |v| bytes(v, 1..=1 << 40)).map(Option::unwrap_or_default),
            ),
            "memory for hints; auto is a quarter of the memory that items and the process leave, from 4MiB to 128MiB";
        pub hint_bytes_per_node: Option<ByteSize> = "HYPERCACHE_HINT_BYTES_PER_NODE", "auto",
            accepts("auto, or bytes such as 64MiB, at most 1TiB", |v| none_if("auto", v, |v| bytes(v, 1..=1 << 40))),
            "memory for the hints of one target node; auto is half of HYPERCACHE_HINT_BYTES";
        pub hints: Option<usize> = "HYPERCACHE_HINTS", "auto", OPTIONAL_COUNT,
            "maximum hints; auto is one for each KiB of HYPERCACHE_HINT_BYTES";
        pub hints_per_node: Option<usize> = "HYPERCACHE_HINTS_PER_NODE", "auto", OPTIONAL_COUNT,
            "maximum hints for one target node; auto is half of HYPERCACHE_HINTS";
        pub clock_skew: Duration = "HYPERCACHE_CLOCK_SKEW", "10s", INTERVAL,
            "how far this machine's clock may differ from most members before the node logs a warning";
        pub sync_interval: Duration = "HYPERCACHE_SYNC_INTERVAL", "10s", INTERVAL,
            "anti-entropy interval; backs off up to eightfold while nothing needs copying";
        pub rebalance_interval: Duration = "HYPERCACHE_REBALANCE_INTERVAL", "250ms", NEVER_OFF,
            "anti-entropy interval while this node is still copying its partitions";
    }

    "Tokens and policy" {
        let auth_token: Secret = "HYPERCACHE_AUTH_TOKEN", "", TOKEN,
            "bearer token for clients, management and other nodes; it has every scope";
        let auth_token_file: PathBuf = "HYPERCACHE_AUTH_TOKEN_FILE", "", FILE,
            "file of bearer tokens, one per line, with # comments; all are accepted, and the first is proved to other nodes";
        let auth_config: PathBuf = "HYPERCACHE_AUTH_CONFIG", "", FILE,
            "YAML policy for clients and management";
        let peer_token: Secret = "HYPERCACHE_PEER_TOKEN", "", TOKEN,
            "token that nodes use with each other; HYPERCACHE_AUTH_TOKEN when empty";
        let peer_token_file: PathBuf = "HYPERCACHE_PEER_TOKEN_FILE", "", FILE,
            "file of peer tokens, one per line; all are accepted, and the first is proved";
        let auth_mode: AuthMode = "HYPERCACHE_AUTH_MODE", "require",
            accepts("require or accept", |v| word(v, &[
                ("require", AuthMode::Require),
                ("accept", AuthMode::Accept),
            ])),
            "step of a rollout of credentials: accept lets clients and peers without valid ones do everything, require refuses them";
        let reload_interval: Duration = "HYPERCACHE_RELOAD_INTERVAL", "1s", INTERVAL,
            "how often to check token, policy and certificate files for changes";
    }

    "TLS" {
        let api_tls_cert: PathBuf = "HYPERCACHE_API_TLS_CERT", "", FILE,
            "PEM certificate chain for clients; turns on TLS";
        let api_tls_key: PathBuf = "HYPERCACHE_API_TLS_KEY", "", FILE,
            "PEM private key of HYPERCACHE_API_TLS_CERT";
        let api_tls_client_ca: PathBuf = "HYPERCACHE_API_TLS_CLIENT_CA", "", FILE,
            "PEM certificates of the CAs that sign client certificates";
        let api_tls_client_auth: ClientAuth = "HYPERCACHE_API_TLS_CLIENT_AUTH", "require", CLIENT_AUTH,
            "whether a client certificate is mandatory (require) or optional (request)";
        let mgmt_tls_cert: PathBuf = "HYPERCACHE_MGMT_TLS_CERT", "", FILE,
            "PEM certificate chain for management; turns on TLS";
        let mgmt_tls_key: PathBuf = "HYPERCACHE_MGMT_TLS_KEY", "", FILE,
            "PEM private key of HYPERCACHE_MGMT_TLS_CERT";
        let mgmt_tls_client_ca: PathBuf = "HYPERCACHE_MGMT_TLS_CLIENT_CA", "", FILE,
            "PEM certificates of the CAs that sign certificates of management clients";
        let mgmt_tls_client_auth: ClientAuth = "HYPERCACHE_MGMT_TLS_CLIENT_AUTH", "request", CLIENT_AUTH,
            "whether a management client certificate is mandatory or optional; kubelet probes have none";
        let peer_tls_cert: PathBuf = "HYPERCACHE_PEER_TLS_CERT", "", FILE,
            "PEM certificate chain of this node; turns on mutual TLS between nodes";
        let peer_tls_key: PathBuf = "HYPERCACHE_PEER_TLS_KEY", "", FILE,
            "PEM private key of HYPERCACHE_PEER_TLS_CERT";
        let peer_tls_ca: PathBuf = "HYPERCACHE_PEER_TLS_CA", "", FILE,
            "PEM certificates of the CAs that sign certificates of nodes";
        let peer_tls_mode: PeerMode = "HYPERCACHE_PEER_TLS_MODE", "require",
            accepts("require, prefer or accept", |v| word(v, &[
                ("require", PeerMode::Require),
                ("prefer", PeerMode::Prefer),
                ("accept", PeerMode::Accept),
            ])),
            "step of a peer TLS rollout: accept allows inbound TLS, prefer also connects with TLS, require rejects plaintext";
        let peer_tls_server_name: Option<ServerName<'static>> = "HYPERCACHE_PEER_TLS_SERVER_NAME", "",
            accepts("a DNS name", |v| none_if("", v, |v| ServerName::try_from(v.to_owned()).ok())),
            "name expected in every peer certificate; defaults to the host in the peer's address";
    }

    "OpenID Connect" {
        let oidc_issuer: Option<Issuer> = "HYPERCACHE_OIDC_ISSUER", "",
            accepts(
                "an https URL, or http to a loopback host; http to any with HYPERCACHE_OIDC_ALLOW_HTTP=true",
                |v| none_if("", v, |v| Issuer::parse(v).ok()),
            ),
            "issuer whose identity tokens are accepted";
        let oidc_allow_http: bool = "HYPERCACHE_OIDC_ALLOW_HTTP", "false", BOOLEAN,
            "accept an issuer without TLS: anybody on the network path can then forge tokens";
        let oidc_audience: String = "HYPERCACHE_OIDC_AUDIENCE", "", accepts("a name", text),
            "required audience (aud) of tokens";
        let oidc_identity_claim: String = "HYPERCACHE_OIDC_IDENTITY_CLAIM", "sub", CLAIM,
            "claim that names the caller; a.b is a nested claim";
        let oidc_scope_claim: String = "HYPERCACHE_OIDC_SCOPE_CLAIM", "scope", CLAIM,
            "claim that lists the scopes; a.b is a nested claim";
        let oidc_leeway: Duration = "HYPERCACHE_OIDC_LEEWAY", "30s",
            accepts("a duration such as 30s, at most 10m", |v| duration(v, Duration::ZERO..=10 * MINUTE)),
            "allowed clock skew when validating tokens";
        let oidc_refresh: Duration = "HYPERCACHE_OIDC_REFRESH", "5m", INTERVAL,
            "how often to fetch the issuer's keys; also done when a token has an unknown key";
        let oidc_ca: PathBuf = "HYPERCACHE_OIDC_CA", "", FILE,
            "PEM certificates of the CAs that sign the issuer's certificate; the public CAs when empty";
        let oidc_jwks_url: Option<(String, Scheme)> = "HYPERCACHE_OIDC_JWKS_URL", "",
            accepts(
                "an https URL, or http to a loopback host; http to any with HYPERCACHE_OIDC_ALLOW_HTTP=true",
                |v| none_if("", v, |v| Some((v.to_owned(), oidc::issuer::check_url(v).ok()?))),
            ),
            "URL of the issuer's keys; taken from its discovery document when empty";
        let oidc_token_file: PathBuf = "HYPERCACHE_OIDC_TOKEN_FILE", "", FILE,
            "file with a bearer token to fetch the issuer's keys with, as Kubernetes requires";
    }

    checks {
        if given.has("HYPERCACHE_CLOCK_SKEW") {
            given.warnings.push(
                "HYPERCACHE_CLOCK_SKEW no longer refuses writes, because nodes keep a common time; \
                 it only sets when a wrong clock is logged".to_owned(),
            );
        }

        auth_token.excludes(&auth_token_file)?;
        auth_token.excludes(&auth_config)?;
        auth_token_file.excludes(&auth_config)?;
        peer_token.excludes(&peer_token_file)?;

        api_tls_cert.needs(&api_tls_key)?;
        api_tls_key.needs(&api_tls_cert)?;
        api_tls_client_ca.needs(&api_tls_cert)?;
        api_tls_client_auth.needs(&api_tls_client_ca)?;
        mgmt_tls_cert.needs(&mgmt_tls_key)?;
        mgmt_tls_key.needs(&mgmt_tls_cert)?;
        mgmt_tls_client_ca.needs(&mgmt_tls_cert)?;
        mgmt_tls_client_auth.needs(&mgmt_tls_client_ca)?;
        peer_tls_cert.needs(&peer_tls_key)?;
        peer_tls_key.needs(&peer_tls_ca)?;
        peer_tls_ca.needs(&peer_tls_cert)?;
        peer_tls_mode.needs(&peer_tls_cert)?;
        peer_tls_server_name.needs(&peer_tls_cert)?;

        let scheme = oidc_issuer.value.as_ref().map(Issuer::scheme);
        if scheme == Some(Scheme::Http) && !oidc_allow_http.value {
            return Err(given.refusal(&oidc_issuer));
        }
        oidc_issuer.needs(&oidc_audience)?;
        oidc_audience.needs(&oidc_issuer)?;
        oidc_ca.needs(&oidc_issuer)?;
        if matches!(oidc_jwks_url.value, Some((_, Scheme::Http))) && !oidc_allow_http.value {
            return Err(given.refusal(&oidc_jwks_url));
        }
        oidc_jwks_url.needs(&oidc_issuer)?;
        oidc_token_file.needs(&oidc_issuer)?;
    }

    derived {
        pub security: Security = Security {
            auth_token: auth_token.value,
            auth_token_file: auth_token_file.named(),
            auth_config: auth_config.named(),
            auth_mode: auth_mode.value,
            peer_token: peer_token.value,
            peer_token_file: peer_token_file.named(),
            api_tls: ListenerTls::of(api_tls_cert, api_tls_key, api_tls_client_ca, api_tls_client_auth.value),
            mgmt_tls: ListenerTls::of(mgmt_tls_cert, mgmt_tls_key, mgmt_tls_client_ca, mgmt_tls_client_auth.value),
            peer_tls: ListenerTls::of(peer_tls_cert, peer_tls_key, peer_tls_ca, ClientAuth::Require),
            peer_tls_mode: peer_tls_mode.value,
            peer_tls_server_name: peer_tls_server_name.value,
            oidc: oidc_issuer.value.map(|issuer| oidc::Config {
                identity_claim: oidc_identity_claim.value,
                scope_claim: oidc_scope_claim.value,
                leeway: oidc_leeway.value,
                refresh_interval: oidc_refresh.value,
                jwks_url: oidc_jwks_url.value.map(|(url, _)| url),
                token_file: oidc_token_file.named().map(|file| file.path),
                ..oidc::Config::new(issuer, &oidc_audience.value)
            }),
            oidc_ca: oidc_ca.named(),
            reload_interval: reload_interval.value,
        };
        /// Whether the idle timeout also applies to Redis and memcached clients.
        pub closes_all_idle: bool = given.get("HYPERCACHE_IDLE_TIMEOUT", &INTERVAL)?.is_given;
        /// What an automatic buffer limit can grow to while items leave room; `None` for one that was set.
        pub buffer_limit_max: Option<ByteSize> = None;
        /// Whether the body limit was set, and so does not follow the limit of values.
        pub is_body_limit_set: bool = false;
        pub set_addresses: SetAddresses = SetAddresses {
            api: given.has("HYPERCACHE_API_ADDR"),
            mgmt: given.has("HYPERCACHE_MGMT_ADDR"),
            dist: given.has("HYPERCACHE_DIST_ADDR"),
        };
        pub is_read_consistency_set: bool = given.has("HYPERCACHE_READ_CONSISTENCY");
        pub is_join_timeout_set: bool = given.has("HYPERCACHE_JOIN_TIMEOUT");
        pub is_members_file_set: bool = given.has("HYPERCACHE_MEMBERS_FILE");
        /// What the standard `OTEL_` variables ask for.
        pub telemetry: otlp::Config = otlp::Config::from_env(env.iter().map(|(name, value)| (name, value)));
        /// The value of each setting that is no secret, by its variable.
        pub effective: Vec<(&'static str, String)> = given.effective();
        /// Logged when the node starts.
        pub warnings: Vec<String> = std::mem::take(&mut given.warnings);
    }
}

const USAGE: &str = "\
hypercache: a distributed in-memory cache node

Usage: hypercache [--flag value | --flag=value]...    runs a node
       hypercache COMMAND [ARGUMENT]...               each has its own --help
";

const EXAMPLES: &str = "
Examples:
  hypercache --redis-addr 127.0.0.1:6379 --memory-limit 1GiB
  hypercache copy redis://redis.prod:6379 http://localhost:8080
  hypercache set greeting hello --ttl 10m
  hypercache status localhost:8081

Commands:
  status, top, health, profile    look at a cluster or a node
  get, set, del, keys             work with keys
  copy                            import, back up, restore or migrate keys
  completions                     print a completion script for a shell

By default a node serves HTTP on 127.0.0.1:8080, and its dashboard on port 8081.
Each flag is also a variable: --redis-addr is HYPERCACHE_REDIS_ADDR.
hypercache --help lists all flags.
";

const COMMANDS: &str = "
  copy                import, back up, restore or migrate keys
  status              show the health and load of the cluster
  top                 show which keys and clients use a cluster most
  profile             record a CPU profile of a node
  health              check whether a node is ready
  get                 print the value of a key
  set                 store a value
  del                 delete keys
  keys                list keys
  completions         print a completion script for a shell

  -h, --help          print a summary with examples (-h), or this
  -V, --version       print the version and the commit
  --check-config      check the settings and exit

Each setting is a flag or an environment variable; the flag wins.
Sizes: 1k = 1000 bytes, 1kb = 1Ki = 1KiB = 1024. Durations: 250ms, 1m30s, 7d.
The standard OTEL_ variables set up OpenTelemetry: see docs/monitoring.md.
";

/// The text of `-h`, which fits a screen of 24 lines.
pub(super) fn short_help() -> String {
    [USAGE, EXAMPLES].concat()
}

/// The text of `--help`.
pub(super) fn help() -> String {
    let mut text = [USAGE, COMMANDS].concat();
    let mut topic = "";
    for setting in TABLE {
        if topic != setting.topic {
            topic = setting.topic;
            // Writing to a string does not fail.
            let _ = write!(text, "\n{topic}\n");
        }
        let default = match setting.default {
            "" => "empty",
            default => default,
        };
        let _ = write!(
            text,
            "\n  {}, {}\n      {}\n      {}; default {default}\n",
            setting.flag(),
            setting.variable,
            setting.help,
            setting.expected,
        );
    }
    text
}
