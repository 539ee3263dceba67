//! Admits values to the [tiers of kept items](super::super::kept), and has the oldest yield.

use super::super::attributes::Attributes;
use super::super::kept::{Need, Tier};
use super::super::write::Write;
use super::Shard;
use crate::clock::UnixMs;

/// A write has at most so many values yield. More are due only after a large value, or in a shard that has shrunk.
const YIELDS_MAX: usize = 16;

impl Shard {
    /// Whether this value fits into a tier, and leaves the slack to the writes that are under way.
    pub fn has_room_to_keep(&self, tier: Tier, write: &Write<'_>) -> bool {
        let found = self.partitions.find(&self.slab, write.hash, write.key);
        let need = Need {
            tier,
            charge: write.shape().charge(),
            replaced: Need::freed_in(tier, found.map(|(_, item)| item)),
            is_admitted: false,
        };
        self.inventory.admits(write.key, need)
    }

    /// Hands the oldest values of the tiers that are over their shares to the eviction policy.
    pub(super) fn yield_oldest(&mut self, written: &[u8], now: UnixMs) {
        for _ in 0..YIELDS_MAX {
            let Some((tier, id)) = self.inventory.yielding(written) else {
                return;
            };
            // Values that live longer most likely fill a cache, and a shard with room evicts nothing.
            self.stats.unkept += u64::from(tier == Tier::PresumedLock && self.is_full());
            let attributes = self.slab.item(id).attributes().with_kept(false);
            self.relabel(id, Attributes::of(&attributes), false, now);
        }
    }
}
