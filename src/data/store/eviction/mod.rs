//! Eviction policies.
//!
//! Each policy orders items through their intrusive links and keeps 8 bits of state in each header.
//! Only S3-FIFO and LFU allocate, a fixed amount at startup. The owners of a partition tell each
//! other of their hits, so they make much the same choices.
//!
//! Every operation is amortised O(1) and bounded. SIEVE, CLOCK and S3-FIFO give used items a second
//! chance, so a sweep could pass over every item. Instead it stops after [`SWEEP_MAX`] items, and the
//! following sweep resumes there. The item under the hand is then likely hot, so a younger one that
//! nobody has used is evicted in its place (`Queue::unused`). This differs from the papers only
//! when more than that many consecutive items were used since the hand last passed.
//!
//! Dispatch is by enum: a predictable branch instead of a virtual call.

mod clock;
mod epoch;
mod lfu;
mod lru;
mod queue;
mod s3fifo;
mod sieve;
mod volatile;

use std::fmt;
use std::str::FromStr;

use super::block::Block;
use super::heat::Heat;
use super::item::ItemId;
use super::slab::Slab;
use clock::Clock;
use lfu::Lfu;
use lru::Lru;
use s3fifo::S3Fifo;
use sieve::Sieve;
use volatile::Volatile;

/// How many items one sweep may spare.
const SWEEP_MAX: usize = 128;

/// Which eviction policy a shard runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// S3-FIFO: a small queue keeps one-hit wonders out of the main queue.
    #[default]
    S3Fifo,
    /// SIEVE: one queue, one bit, a hand that spares what was used.
    Sieve,
    /// Least recently used.
    Lru,
    /// Least frequently used, the least recent first among equals.
    Lfu,
    /// CLOCK: first in, first out, with a second chance.
    Clock,
    /// S3-FIFO, with the items that have no TTL last.
    VolatileS3Fifo,
    /// The same for SIEVE.
    VolatileSieve,
    /// The same for LRU.
    VolatileLru,
    /// The same for LFU.
    VolatileLfu,
    /// The same for CLOCK.
    VolatileClock,
}

impl EvictionPolicy {
    /// Every policy in its plain form, the default first.
    pub const ALL: [Self; 5] = [Self::S3Fifo, Self::Sieve, Self::Lru, Self::Lfu, Self::Clock];

    /// Every policy in the form that evicts items without a TTL last.
    pub const VOLATILE: [Self; 5] = [
        Self::VolatileS3Fifo,
        Self::VolatileSieve,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileClock,
    ];

    /// Its name in settings and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sieve => "sieve",
            Self::S3Fifo => "s3fifo",
            Self::Lru => "lru",
            Self::Lfu => "lfu",
            Self::Clock => "clock",
            Self::VolatileS3Fifo => "volatile-s3fifo",
            Self::VolatileSieve => "volatile-sieve",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileClock => "volatile-clock",
        }
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The name matches no eviction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected one of {}, or one of them after volatile-", EvictionPolicy::ALL.map(EvictionPolicy::name).join(", "))]
pub struct UnknownEvictionPolicy;

impl FromStr for EvictionPolicy {
    type Err = UnknownEvictionPolicy;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .chain(Self::VOLATILE)
            .find(|policy| policy.name().eq_ignore_ascii_case(name))
            .ok_or(UnknownEvictionPolicy)
    }
}

/// Which of a shard's limits an eviction is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shortage {
    Bytes,
    Items,
}

/// An eviction policy. It tracks only values, never tombstones.
pub(super) trait Policy {
    /// Adds an unlisted item. Its state is 0 unless it returns after [`Policy::remove`].
    fn insert(&mut self, slab: &mut Slab, id: ItemId);

    /// Records a read or overwrite of a tracked item. Returns whether to tell its other owners:
    /// its standing has changed, or this is its first use in an [`epoch`].
    fn access(&mut self, slab: &mut Slab, id: ItemId) -> bool;

    /// The heat of a tracked item. The default suits a standing of one bit.
    fn heat(&self, item: &Block) -> Heat {
        match item.state() {
            0 => Heat::UNKNOWN,
            _ => Heat::MAX,
        }
    }

    /// Gives a copy that was just inserted about the standing and the place that it had at its source.
    fn set_heat(&mut self, slab: &mut Slab, id: ItemId, heat: Heat);

    /// Records that another owner has evicted a tracked item, which is about to be removed.
    fn evicted_elsewhere(&mut self, _slab: &Slab, _id: ItemId) {}

    /// Stops tracking an item, without treating it as evicted.
    fn remove(&mut self, slab: &mut Slab, id: ItemId);

    /// Updates the id of a moved item. Its links, state and position are unchanged.
    fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId);

    /// Records that an overwrite has changed a tracked item's [weight](Slab::weight).
    fn resized(&mut self, _slab: &Slab, _id: ItemId, _old_weight: usize) {}

    /// Chooses a victim and unlinks it; `None` if there are no items.
    fn evict(&mut self, slab: &mut Slab, shortage: Shortage) -> Option<ItemId>;

    /// The policy's heap usage.
    fn bytes(&self) -> usize {
        0
    }

    /// The part of `bytes` that was never written, and so is not resident yet.
    fn untouched_bytes(&self) -> usize {
        0
    }
}

/// The policy of a shard.
pub(super) enum Evictor {
    Sieve(Sieve),
    S3Fifo(S3Fifo),
    Lru(Lru),
    Lfu(Lfu),
    Clock(Clock),
    Volatile(Box<Volatile>),
}

impl Evictor {
    /// Creates `policy` for a shard with a capacity of about `items`.
    pub(super) fn new(policy: EvictionPolicy, items: usize) -> Self {
        let volatile = |plain| Self::Volatile(Box::new(Volatile::new(plain, items)));
        match policy {
            EvictionPolicy::Sieve => Self::Sieve(Sieve::default()),
            EvictionPolicy::S3Fifo => Self::S3Fifo(S3Fifo::new(items)),
            EvictionPolicy::Lru => Self::Lru(Lru::default()),
            EvictionPolicy::Lfu => Self::Lfu(Lfu::default()),
            EvictionPolicy::Clock => Self::Clock(Clock::default()),
            EvictionPolicy::VolatileS3Fifo => volatile(EvictionPolicy::S3Fifo),
            EvictionPolicy::VolatileSieve => volatile(EvictionPolicy::Sieve),
            EvictionPolicy::VolatileLru => volatile(EvictionPolicy::Lru),
            EvictionPolicy::VolatileLfu => volatile(EvictionPolicy::Lfu),
            EvictionPolicy::VolatileClock => volatile(EvictionPolicy::Clock),
        }
    }

    /// Whether it tracks the items with a TTL apart from those without.
    #[inline]
    pub(super) fn is_volatile(&self) -> bool {
        matches!(self, Self::Volatile(_))
    }

    /// Makes the policy of a miniature act as if it had been created for `items`, however few.
    pub(super) fn scale_down(&mut self, items: usize) {
        match self {
            Self::S3Fifo(policy) => policy.scale_down(items),
            Self::Volatile(policy) => policy.scale_down(items),
            _ => {}
        }
    }
}

macro_rules! dispatch {
    ($evictor:expr, $policy:ident => $call:expr) => {
        match $evictor {
            Evictor::Sieve($policy) => $call,
            Evictor::S3Fifo($policy) => $call,
            Evictor::Lru($policy) => $call,
            Evictor::Lfu($policy) => $call,
            Evictor::Clock($policy) => $call,
            Evictor::Volatile($policy) => $call,
        }
    };
}

impl Policy for Evictor {
    #[inline]
    fn insert(&mut self, slab: &mut Slab, id: ItemId) {
        dispatch!(self, policy => policy.insert(slab, id));
    }

    #[inline]
    fn access(&mut self, slab: &mut Slab, id: ItemId) -> bool {
        dispatch!(self, policy => policy.access(slab, id))
    }

    #[inline]
    fn heat(&self, item: &Block) -> Heat {
        dispatch!(self, policy => policy.heat(item))
    }

    fn set_heat(&mut self, slab: &mut Slab, id: ItemId, heat: Heat) {
        dispatch!(self, policy => policy.set_heat(slab, id, heat));
    }

    fn evicted_elsewhere(&mut self, slab: &Slab, id: ItemId) {
        dispatch!(self, policy => policy.evicted_elsewhere(slab, id));
    }

    fn remove(&mut self, slab: &mut Slab, id: ItemId) {
        dispatch!(self, policy => policy.remove(slab, id));
    }

    fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId) {
        dispatch!(self, policy => policy.moved(slab, from, to));
    }

    #[inline]
    fn resized(&mut self, slab: &Slab, id: ItemId, old_weight: usize) {
        dispatch!(self, policy => policy.resized(slab, id, old_weight));
    }

    fn evict(&mut self, slab: &mut Slab, shortage: Shortage) -> Option<ItemId> {
        dispatch!(self, policy => policy.evict(slab, shortage))
    }

    fn bytes(&self) -> usize {
        dispatch!(self, policy => policy.bytes())
    }

    fn untouched_bytes(&self) -> usize {
        dispatch!(self, policy => policy.untouched_bytes())
    }
}

#[cfg(test)]
mod tests;
