//! What every part of a coordinator gets as an argument: the view, the store, the outboxes and the
//! operations that wait. The rules of replication are in the parts.

mod backpressure;
mod best;
mod calls;
mod config;
mod continuity;
mod counters;
mod lagging;
mod links;
mod operations;
mod owner_set;
mod read_history;
mod relays;
mod renewal;
mod staging;
mod targets;
mod touches;
mod waypoints;

use std::sync::Arc;

use super::activity::Activities;
use super::key_events::KeyEvents;
use super::local::LocalStore;
use super::rng::Rng;
use super::view::{NodeIx, View};
use crate::clock::{Origin, SteadyClock, SteadyMs, UnixMs, Version};
use crate::hash::{KeyHash, PartitionId};
use crate::mutation::{Mutation, planted};
use crate::namespace::NamespaceTtls;

pub use best::{Best, BestBody};
pub use calls::{Call, Lane};
pub use config::{ACK_WINDOW_MS, Config, LARGE_WRITE_BYTES_MIN};
pub use continuity::{Continuity, ViewNumber};
pub use counters::Counters;
pub use lagging::{DELAY_MS, LAPSE_MS, Wait};
pub use links::{Link, PeerAnswer, Peers};
pub use operations::{COLLECTED_BYTES_MAX, HeldBatch, Operations, Runner, found};
pub use owner_set::OwnerSet;
pub use read_history::ReadHistory;
pub use targets::Targets;
pub use waypoints::Waypoints;

/// How many times as long an operation may take while owners answer, but other writes get ahead of it.
const CONTENDED_PATIENCE: u64 = 4;

/// Uniquely identifies a write to a key.
pub type Stamp = (Version, Origin);

/// Whether a stamp is that of a conditional write, and not of a plain write or a denial.
pub fn is_ballot((version, origin): Stamp) -> bool {
    version.is_conditional() && origin < Origin::DENIAL
}

/// Whether a stamp is that of a plain write.
pub fn is_plain((version, origin): Stamp) -> bool {
    !version.is_conditional() && origin < Origin::DENIAL
}

/// The surroundings of one core's parts.
#[derive(Debug)]
pub struct Env {
    pub config: Config,
    pub view: Arc<View>,
    pub continuity: Continuity,
    pub local: LocalStore,
    /// TTL rules for client writes.
    pub namespace_ttls: NamespaceTtls,
    pub operations: Operations,
    pub peers: Peers,
    pub steady: SteadyClock,
    pub rng: Rng,
    pub counters: Counters,
    pub activities: Activities,
    pub events: KeyEvents,
    pub read_history: ReadHistory,
    pub staged: staging::StagedTransactions,
    pub waypoints: Waypoints,
    /// Whether this core has taken part in a transaction of several cores.
    pub spans_cores: bool,
}

impl Env {
    /// Applies the namespace's TTL rules to the expiry that a client requested.
    #[inline]
    pub fn end_of(&self, key: &[u8], expires_at: Option<UnixMs>, now: UnixMs) -> Option<UnixMs> {
        if self.namespace_ttls.is_empty() {
            return expires_at;
        }
        // 0 means no expiry, so an expiry in the past counts as 1 ms.
        let asked_ms = expires_at.map_or(0, |at| at.0.saturating_sub(now.0).max(1));
        match self.namespace_ttls.of(key, asked_ms) {
            ttl_ms if ttl_ms == asked_ms => expires_at,
            ttl_ms => Some(UnixMs(now.0.saturating_add(ttl_ms))),
        }
    }

    pub fn own_partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        self.config.core.partitions(self.config.cores, 1)
    }

    /// Whether a partition is this core's.
    #[inline]
    pub fn is_here(&self, partition: PartitionId) -> bool {
        partition.core(self.config.cores) == self.config.core
    }

    /// Whether an owner of a key is this very core. Any other is reached through its link.
    #[inline]
    pub fn is_local(&self, owner: NodeIx, hash: KeyHash) -> bool {
        owner == self.view.me() && (!self.spans_cores || self.is_here(hash.partition()))
    }

    /// The origin of this core's ballots and writes of a key.
    #[inline]
    pub fn origin_for(&self, hash: KeyHash) -> Origin {
        match self.is_local(self.view.me(), hash) {
            true => self.local.origin(),
            false => self.local.origin().of_core(self.config.core.index()),
        }
    }

    /// A few round trips to a typical peer, or 0 while there is none.
    pub fn late_ms(&self) -> u64 {
        match self.peers.late_ms {
            u64::MAX => 0,
            late_ms => late_ms,
        }
    }

    /// The retry deadline for an operation that starts now.
    pub fn patience(&self) -> SteadyMs {
        self.steady.now().later(self.config.patience_ms)
    }

    /// A deadline from [`Env::patience`], extended because other writes of the key are in the way.
    pub fn under_contention(&self, deadline: SteadyMs) -> SteadyMs {
        deadline.later((CONTENDED_PATIENCE - 1) * self.config.patience_ms)
    }

    /// Whether a write is too old to acknowledge: a co-owner's horizon may have passed it.
    #[inline]
    pub fn is_late(&self, version: Version, now: UnixMs) -> bool {
        version.later(self.config.ack_window_ms) < Version::at(now)
            && !planted(Mutation::AckLateWrites)
    }
}
