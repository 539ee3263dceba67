//! Reports who uses a shard, and whether more memory would help.

use super::accounts::NamespaceUsage;
use super::curve::{Curve, CurveCounts};
use super::inventory::Inventory;
use super::slab::Slab;
use super::stats::ShardStats;
use super::sweeper::Sweeper;
use super::timing_wheel::Wheel;
use crate::clock::UnixMs;
use crate::namespace::Namespace;

/// A count looks at so many items that may have expired, which takes about a millisecond.
const UNREAPED_MAX: usize = 16 << 10;

/// A view of the parts that a shard's figures come from.
pub struct Usage<'a> {
    slab: &'a Slab,
    inventory: &'a Inventory,
    wheel: &'a Wheel,
    sweeper: &'a Sweeper,
    curve: &'a Curve,
    stats: &'a ShardStats,
}

impl<'a> Usage<'a> {
    pub(super) fn new(
        slab: &'a Slab,
        inventory: &'a Inventory,
        wheel: &'a Wheel,
        sweeper: &'a Sweeper,
        curve: &'a Curve,
        stats: &'a ShardStats,
    ) -> Self {
        Self {
            slab,
            inventory,
            wheel,
            sweeper,
            curve,
            stats,
        }
    }

    /// The figures of each namespace, the default one first. `copy_hits` is the number of all calls
    /// of [`count_copy_hit`](Inventory::count_copy_hit).
    pub fn namespaces(&self, copy_hits: u64) -> impl Iterator<Item = NamespaceUsage> + use<'a> {
        let misses = self.stats.gets - self.stats.hits;
        self.inventory
            .accounts()
            .all(self.stats.hits + copy_hits, misses)
    }

    /// The reads of clients' keys, and the hits among them. Looking up the text of a script is neither.
    pub fn reads(&self, copy_hits: u64) -> (u64, u64) {
        let scripts = self.inventory.accounts().of_scripts();
        let (gets, hits) = (self.stats.gets + copy_hits, self.stats.hits + copy_hits);
        (
            gets.saturating_sub(scripts.hits + scripts.misses),
            hits.saturating_sub(scripts.hits),
        )
    }

    /// How many visible values of a namespace each partition has, by its place in this core. Those beyond
    /// the end have none. `None` if only a scan can tell.
    pub fn visible_lens(&self, namespace: Namespace, now: UnixMs) -> Option<Vec<u32>> {
        if self.sweeper.removing_since().is_some() {
            // The caller's scan costs as much as the round, which spares later counts theirs.
            self.sweeper.deferral().end();
            return None;
        }
        let mut lens = self.inventory.stored_lens(namespace)?.to_vec();
        let mut due = self.wheel.possibly_expired(self.slab, now);
        for item in due.by_ref().take(UNREAPED_MAX).map(|id| self.slab.item(id)) {
            if item.resident().is_expired_value(now) && namespace.key(item.key()).is_some() {
                lens[item.hash().partition().place(self.inventory.cores())] -= 1;
            }
        }
        due.next().is_none().then_some(lens)
    }

    /// The number of values with a TTL.
    pub fn expiring(&self) -> usize {
        self.wheel.len().saturating_sub(self.inventory.tombstones())
    }

    /// The part of [`Shard::bytes`](super::Shard::bytes) that is mapped from the OS, bypassing malloc.
    pub fn page_bytes(&self) -> usize {
        self.slab.pool.page_bytes()
    }

    /// The counts for the hit ratio curve since the start.
    pub fn curve_counts(&self, copy_hits: u64) -> CurveCounts {
        let mut counts = self.curve.counts();
        // The miniatures see only plain reads.
        let gets = self.stats.gets - self.stats.gets_in_changes;
        counts.reads = (gets + copy_hits) as f64;
        counts.misses = (gets - (self.stats.hits - self.stats.hits_in_changes)) as f64;
        counts
    }

    /// How many keys the curve rests on.
    pub fn sampled_keys(&self) -> usize {
        self.curve.keys()
    }
}
