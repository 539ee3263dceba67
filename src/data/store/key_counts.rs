//! Counts keys without their replicas. Each partition counts on one of its owners, so the nodes' figures add up.

use super::contents::Contents;
use super::inventory::Inventory;
use crate::hash::{PARTITION_COUNT, PartitionId};
use crate::namespace::{self, Namespace};

/// While a clear or a mark waits for its sweep, so many partitions and items of each show how much it covers.
const PARTITIONS_SAMPLED: usize = 128;
const ITEMS_SAMPLED: usize = 4;

#[derive(Debug, Default)]
pub struct KeyCounts {
    /// Sorted.
    partitions: Vec<PartitionId>,
    /// The same as bits. Empty without any.
    bits: Vec<u64>,
    /// How many partitions the shard holds, these included.
    held: usize,
    /// Keys that were evicted here, or dropped because another owner had evicted them.
    pub evicted: u64,
    pub expired: u64,
}

/// The keys in some partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    pub count: u64,
    pub partitions: u64,
    pub is_estimate: bool,
}

impl KeyCounts {
    /// Has these of the `held` partitions count here.
    pub fn choose(&mut self, partitions: Vec<PartitionId>, held: usize) {
        self.bits = vec![0; PARTITION_COUNT / 64];
        for partition in &partitions {
            self.bits[partition.index() / 64] |= 1 << (partition.index() % 64);
        }
        (self.partitions, self.held) = (partitions, held);
    }

    /// Whether a stored key is a client's, and counts here.
    #[inline]
    pub(super) fn has(&self, partition: PartitionId, key: &[u8]) -> bool {
        let word = self.bits.get(partition.index() / 64);
        let is_internal = || Namespace::INTERNAL.iter().any(|it| it.key(key).is_some());
        word.is_some_and(|it| it >> (partition.index() % 64) & 1 == 1)
            && !(namespace::may_be_named(key) && is_internal())
    }

    pub(super) fn keys(
        &self,
        inventory: &Inventory,
        contents: Contents<'_>,
        has_hidden: bool,
    ) -> Keys {
        let (accounts, cores) = (inventory.accounts(), inventory.cores());
        let of_namespace = |lens: &[u32]| -> u64 {
            let own = self
                .partitions
                .iter()
                .filter_map(|it| lens.get(it.place(cores)));
            own.map(|&len| u64::from(len)).sum()
        };
        let named: u64 = accounts.lens_of_clients().map(of_namespace).sum();
        // Namespaces without an account are not counted by partition.
        let others =
            accounts.overflow_items() * self.partitions.len() as u64 / self.held.max(1) as u64;
        let shown = if has_hidden {
            self.shown_share(contents)
        } else {
            1.0
        };
        Keys {
            count: ((named + others) as f64 * shown).round() as u64,
            partitions: self.partitions.len() as u64,
            is_estimate: others > 0 || shown < 1.0,
        }
    }

    /// The share of the values that no clear or mark hides.
    fn shown_share(&self, contents: Contents<'_>) -> f64 {
        let step = self.partitions.len().div_ceil(PARTITIONS_SAMPLED).max(1);
        let (mut all, mut shown) = (0.0, 0.0);
        for &partition in self.partitions.iter().step_by(step) {
            let len = contents.stored_len(partition);
            let weight = len as f64 / len.clamp(1, ITEMS_SAMPLED) as f64;
            for is_shown in contents.shown(partition).take(ITEMS_SAMPLED).flatten() {
                all += weight;
                shown += if is_shown { weight } else { 0.0 };
            }
        }
        if all > 0.0 { shown / all } else { 1.0 }
    }
}
