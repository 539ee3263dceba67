//! The settings of a node.
//!
//! `table.rs` declares each setting once: its name, default, accepted values, help and the field
//! of [`Settings`] it becomes. A value comes from a flag, else from an environment variable, else
//! from the default. An empty value counts as not given, words may be in any case, and spaces
//! and quotes around a value are ignored. A list may be on several lines.
//!
//! An invalid value, an unknown flag or an unknown `HYPERCACHE_` variable fails startup with a
//! one-line error that names the setting, the value and the expected format. Errors never include
//! secrets. [`otlp::Config`] reads the standard `OTEL_` variables, from the environment only.
//!
//! [`otlp::Config`]: crate::telemetry::otlp::Config

mod budgets;
mod flags;
mod given;
mod listeners;
mod member_list;
mod names;
mod retired;
pub mod security;
mod table;
mod value;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::time::Duration;

pub use budgets::PROCESS_BYTES;
pub use flags::flags;
pub use table::{Setting, Settings, TABLE, slow_threshold};
pub use value::{
    ByteSize, ListenAddr, MemoryLimit, Multi, Pinning, ScriptCpuLimit, Scripts, ShedConnections,
};

use crate::cluster::hints::HintLimits;
use crate::duration::GoText;
use crate::hash::KeyHash;
use crate::telemetry::logs::one_line;
use budgets::{AutoBudgets, BUFFERED_BODIES_MIN, SizeLimits};
use given::Given;

/// What the command line asks for.
#[derive(Debug)]
pub enum Invocation {
    Run(Box<Settings>),
    CheckConfig(Box<Settings>),
    Help(String),
    Version,
}

/// Why the settings are refused, in one line: control characters are shown as escapes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", one_line(.0))]
pub struct SettingsError(String);

/// The least that `auto` gives for `HYPERCACHE_TARGET_LIMIT`.
const TARGET_LIMIT_MIN: u64 = 8 << 10;
/// Roughly. Limiting the number of hints too lets a node drop those for a node that left quickly.
const HINT_BYTES_MEAN: usize = 1 << 10;
/// The least that `auto` gives for `HYPERCACHE_TOMBSTONE_TTL`.
const TOMBSTONE_TTL_MIN: Duration = Duration::from_secs(300);

/// The settings that `status` names if nodes differ in them.
const SHARED: &[&str] = &[
    "HYPERCACHE_TOMBSTONE_TTL",
    "HYPERCACHE_PARTNERS",
    "HYPERCACHE_ONE_COPY_FAILOVER",
    "HYPERCACHE_DEAD_GRACE",
    "HYPERCACHE_FULL_GRACE",
    "HYPERCACHE_HEARTBEAT",
    "HYPERCACHE_EVICTION",
    "HYPERCACHE_CAPACITY",
    "HYPERCACHE_VALUE_LIMIT",
    "HYPERCACHE_COLLECTION_LIMIT",
    "HYPERCACHE_NAMESPACE_TTL",
    "HYPERCACHE_NAMESPACE_QUOTA",
    "HYPERCACHE_MARKS",
    "HYPERCACHE_TAG_LOG",
    "HYPERCACHE_SCRIPTS",
    "HYPERCACHE_REDIS_KEY_EVENTS",
    "HYPERCACHE_READ_CONSISTENCY",
    "HYPERCACHE_WRITE_CONSISTENCY",
    "HYPERCACHE_REDIS_CONSISTENCY",
    "HYPERCACHE_MEMCACHED_CONSISTENCY",
    "HYPERCACHE_REDIS_CLUSTER_SHARDS",
    "HYPERCACHE_REDIS_CLUSTER_LOCAL_ZONE",
];

impl Settings {
    /// Like [`Settings::within`], for a process whose memory is unknown.
    pub fn from(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (OsString, OsString)>,
        hostname: &str,
    ) -> Result<Invocation, SettingsError> {
        Self::within(None, args, env, hostname)
    }

    /// Reads the command line (without the program's name) and the environment. Automatic budgets
    /// fit into `process_bytes`.
    pub fn within(
        process_bytes: Option<u64>,
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (OsString, OsString)>,
        hostname: &str,
    ) -> Result<Invocation, SettingsError> {
        let env: Vec<(OsString, OsString)> = env.into_iter().collect();
        let mut given = Given::default();
        given.read_environment(&env)?;
        if let Some(invocation) = flags::read(&Vec::from_iter(args), &mut given)? {
            return Ok(invocation);
        }
        given.set_default("HYPERCACHE_NODE_ID", hostname);
        let mut settings = Self::read(&mut given, &env)?;
        settings.complete(process_bytes)?;
        let settings = Box::new(settings);
        Ok(match given.checks_only {
            true => Invocation::CheckConfig(settings),
            false => Invocation::Run(settings),
        })
    }

    /// Puts values in place of `auto`, and checks settings that limit each other.
    fn complete(&mut self, process_bytes: Option<u64>) -> Result<(), SettingsError> {
        self.move_seeds_to_own_namespace();
        if self.require_exclusive_cpus {
            self.pin_cores = Pinning::Required;
        }
        if self.target_limit.0 == 0 {
            self.target_limit.0 = TARGET_LIMIT_MIN.max(self.head_limit.0 / 2);
        }
        let auto = AutoBudgets::of(self.memory_limit, process_bytes);
        self.complete_size_limits(auto.room_for_bodies);
        let buffers_min = BUFFERED_BODIES_MIN * self.body_limit.0;
        if self.buffer_limit.0 == 0 {
            self.buffer_limit.0 = buffers_min.max(auto.buffers.0);
            self.buffer_limit_max = Some(ByteSize(buffers_min.max(budgets::BUFFERS_MAX)));
        }
        if self.hint_bytes.0 == 0 {
            self.hint_bytes = auto.hints;
        }
        if self.tombstone_ttl.is_zero() {
            self.tombstone_ttl = TOMBSTONE_TTL_MIN.max(2 * self.hint_ttl);
        }
        if self.tombstone_ttl <= self.hint_ttl {
            return Err(SettingsError(format!(
                "HYPERCACHE_TOMBSTONE_TTL={}: expected more than HYPERCACHE_HINT_TTL={}, \
                 or a late hint could bring a deleted key back",
                GoText(self.tombstone_ttl),
                GoText(self.hint_ttl)
            )));
        }
        if self.buffer_limit.0 < buffers_min {
            return Err(SettingsError(format!(
                "HYPERCACHE_BUFFER_LIMIT={}: expected at least {BUFFERED_BODIES_MIN} times \
                 HYPERCACHE_BODY_LIMIT, {buffers_min} bytes, or large requests could never be served",
                self.buffer_limit.0
            )));
        }
        self.show_resolved();
        Ok(())
    }

    /// The size of the largest value or collection.
    pub fn item_limit(&self) -> u64 {
        self.value_limit.0.max(self.collection_limit.0)
    }

    /// A limit that was not set follows the memory, and makes room for those that were.
    fn complete_size_limits(&mut self, room_for_bodies: u64) {
        let set = |limit: ByteSize| Some(limit.0).filter(|&bytes| bytes > 0);
        let buffers = set(self.buffer_limit).unwrap_or(u64::MAX);
        let (auto, least) = (
            SizeLimits::within(room_for_bodies.min(buffers)),
            SizeLimits::LEAST,
        );
        self.is_body_limit_set = set(self.body_limit).is_some();
        let value_max = set(self.body_limit).map_or(u64::MAX, |it| it.max(least.value.0));
        self.value_limit.0 = set(self.value_limit).unwrap_or(auto.value.0.min(value_max));
        // Who lowers the value limit wants small items of every type.
        let for_collections = match self.value_limit.0 < least.value.0 {
            true => self.value_limit.0,
            false => self.value_limit.0.max(auto.collection.0),
        };
        self.collection_limit.0 = set(self.collection_limit).unwrap_or(for_collections);
        let for_items = self.item_limit().min(buffers / BUFFERED_BODIES_MIN);
        self.body_limit.0 = set(self.body_limit).unwrap_or(auto.body.0.max(for_items));

        if self.value_limit.0 > self.body_limit.0.max(least.body.0) {
            self.warnings.push(format!(
                "HYPERCACHE_VALUE_LIMIT={}: larger than HYPERCACHE_BODY_LIMIT={}, which limits every \
                 request; raise that, and HYPERCACHE_BUFFER_LIMIT to {BUFFERED_BODIES_MIN} times as much",
                self.value_limit, self.body_limit
            ));
        }
    }

    /// The host at which cluster and Sentinel clients are told to reach the listener at `listens`.
    pub fn redis_host<'a>(&'a self, listens: &'a ListenAddr) -> &'a str {
        let addresses = [
            Some(listens),
            self.api_advertise_addr.as_ref(),
            Some(&self.api_addr),
            Some(&self.dist_addr),
        ];
        let hosts = addresses.into_iter().flatten().flat_map(|it| &it.host);
        let mut hosts = self.redis_advertise_host.iter().chain(hosts);
        let is_wildcard = |host: &str| host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        hosts
            .find(|host| !is_wildcard(host))
            .unwrap_or(&self.node_id)
    }

    /// The hint limits of the whole node.
    pub fn hint_limits(&self) -> HintLimits {
        let total_bytes = self.hint_bytes.0 as usize;
        let total = self.hints.unwrap_or(total_bytes.div_ceil(HINT_BYTES_MEAN));
        let per_node_bytes = self.hint_bytes_per_node.map(|bytes| bytes.0 as usize);
        HintLimits {
            ttl_ms: self.hint_ttl.as_millis() as u64,
            per_node: self.hints_per_node.unwrap_or(total.div_ceil(2)),
            per_node_bytes: per_node_bytes.unwrap_or(total_bytes.div_ceil(2)),
            total,
            total_bytes,
        }
    }

    /// A digest of each setting that should be the same on all nodes. Values may name namespaces, which
    /// not every reader of a report may see.
    pub fn shared_digests(&self) -> BTreeMap<String, u32> {
        let digest = |value: &str| KeyHash::of(value.to_lowercase().as_bytes()).0 as u32;
        let shared = self
            .effective
            .iter()
            .filter(|(name, _)| SHARED.contains(name));
        shared
            .map(|(name, value)| ((*name).to_owned(), digest(value)))
            .collect()
    }

    /// How long deletes and marks are remembered. A snapshot may be half as old, and must outlast the
    /// grace period.
    pub fn retention(&self) -> Duration {
        let periods = if self.snapshot_dir.is_some() { 2 } else { 1 };
        self.tombstone_ttl.max(periods * self.dead_grace)
    }

    /// Widens the room for one tombstone TTL of invalidations to the [retention](Self::retention), so
    /// that a long grace period lowers no rate.
    pub fn for_retention(&self, room: u64) -> u64 {
        (room as f64 * self.retention().div_duration_f64(self.tombstone_ttl)) as u64
    }

    /// Widens room by as much as snapshots lengthen the [retention](Self::retention), which is at most twofold.
    pub fn for_snapshots(&self, room: u64) -> u64 {
        let without = self.tombstone_ttl.max(self.dead_grace);
        (room as f64 * self.retention().div_duration_f64(without)) as u64
    }

    /// How many members the cluster should have at least: a named seed for each copy, and for a majority
    /// that outlives one failure.
    pub fn members_min(&self) -> usize {
        self.seed_ids()
            .count()
            .min(self.replication.max(3) as usize)
    }

    /// Has `/config` show numbers in place of `auto` for the settings where readers expect them.
    fn show_resolved(&mut self) {
        let hints = self.hint_limits();
        let per_node_bytes = ByteSize(hints.per_node_bytes as u64);
        let resolved = [
            ("HYPERCACHE_VALUE_LIMIT", self.value_limit.to_string()),
            ("HYPERCACHE_BODY_LIMIT", self.body_limit.to_string()),
            (
                "HYPERCACHE_COLLECTION_LIMIT",
                self.collection_limit.to_string(),
            ),
            ("HYPERCACHE_TARGET_LIMIT", self.target_limit.to_string()),
            ("HYPERCACHE_HINT_BYTES", self.hint_bytes.to_string()),
            ("HYPERCACHE_HINTS", hints.total.to_string()),
            ("HYPERCACHE_HINTS_PER_NODE", hints.per_node.to_string()),
            ("HYPERCACHE_HINT_BYTES_PER_NODE", per_node_bytes.to_string()),
            (
                "HYPERCACHE_SCRIPT_CPU_LIMIT",
                GoText(self.script_cpu_limit.run()).to_string(),
            ),
        ];
        for (variable, value) in &mut self.effective {
            if let Some((_, number)) = resolved.iter().find(|(name, _)| name == variable)
                && value.eq_ignore_ascii_case("auto")
            {
                value.clone_from(number);
            }
        }
    }
}

#[cfg(test)]
mod tests;
