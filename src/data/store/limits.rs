//! What a shard may hold: in all, and in one item.

use super::block::KEY_BYTES_MAX;
use super::eviction::{EvictionPolicy, Evictor, Policy};
use super::floors::Floors;
use super::groups::ITEM_BYTES_GUESS;
use super::inventory::Inventory;
use super::pool::{Pool, SHARD_BYTES_MAX};
use super::write::{Content, TooLarge, Write};
use crate::clock::UnixMs;
use crate::collections::Rope;
use crate::hash::{CoreCount, CoreId};

/// Fixed structures may use 1/N of a shard, and so may the pool's overhead for a single item.
const FIXED_SHARE: usize = 4;

/// One item may use 1/N of a shard.
const ITEM_SHARE: usize = 2;

/// A shard's identity and limits.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// How many cores the node runs.
    pub cores: CoreCount,
    /// The core that owns this shard.
    pub core: CoreId,
    /// Maximum items, excluding tombstones; 0 for no limit.
    pub items_max: usize,
    /// Maximum bytes, including all overhead; capped at [`SHARD_BYTES_MAX`].
    pub bytes_max: usize,
    /// Maximum length of a value that a client writes through this node.
    pub value_bytes_max: usize,
    /// Maximum tombstones, excluding overdue ones and those of kept items; 0 is treated as 1.
    pub tombstones_max: usize,
    /// How long a deletion is remembered.
    pub tombstone_ttl_ms: u64,
    /// The eviction policy.
    pub eviction: EvictionPolicy,
}

/// The byte limit leaves too little room after the shard's fixed structures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a shard of {bytes_max} bytes is too small, it needs {bytes_min}")]
pub struct ShardTooSmall {
    /// The requested limit.
    pub bytes_max: usize,
    /// The smallest limit that works with these settings.
    pub bytes_min: usize,
}

/// The limits of a shard, and those that follow from them.
pub struct Limits {
    items_max: usize,
    bytes_max: usize,
    /// The lowest `bytes_max` that leaves room beside the fixed structures.
    bytes_min: usize,
    value_bytes_max: usize,
    collection_bytes_max: usize,
    /// The largest item, with its overhead.
    charge_max: usize,
    tombstone_ttl_ms: u64,
}

impl Limits {
    /// No item fits before [`Self::reserve`].
    pub(super) fn new(config: &ShardConfig) -> Self {
        Self {
            items_max: match config.items_max {
                0 => usize::MAX,
                items_max => items_max,
            },
            bytes_max: config.bytes_max.min(SHARD_BYTES_MAX),
            bytes_min: 0,
            value_bytes_max: config.value_bytes_max.min(u32::MAX as usize),
            collection_bytes_max: config.value_bytes_max,
            charge_max: 0,
            tombstone_ttl_ms: config.tombstone_ttl_ms,
        }
    }

    /// Sets room aside for the `fixed` bytes of an empty shard, which exclude its floors.
    pub(super) fn reserve(&mut self, fixed: usize, floors: &Floors) -> Result<(), ShardTooSmall> {
        self.bytes_min = self.bytes_min.max(bytes_needed(fixed));
        let (bytes_max, bytes_min) = (self.bytes_max, self.bytes_min);
        if bytes_max < bytes_min {
            return Err(ShardTooSmall {
                bytes_max,
                bytes_min,
            });
        }
        self.fit_items_into(bytes_max, floors);
        Ok(())
    }

    /// The smallest byte limit that has room for its own eviction policy, beside so many `other` fixed bytes.
    pub(super) fn bytes_min_with(&self, eviction: EvictionPolicy, other: usize) -> usize {
        // The policy's memory grows slowly with the limit, so iterate to a fixed point.
        let mut bytes_min = self.bytes_min;
        loop {
            let items = self.items_max.min(bytes_min / ITEM_BYTES_GUESS);
            let more = bytes_needed(other + Evictor::new(eviction, items).bytes());
            if more <= bytes_min {
                return bytes_min;
            }
            bytes_min = more;
        }
    }

    /// Sets the largest item for this byte limit. In a shard of under a megabyte, the floors take some
    /// of the item's share.
    pub(super) fn fit_items_into(&mut self, bytes_max: usize, floors: &Floors) {
        let others = self.bytes_min / FIXED_SHARE + floors.bytes() + Pool::bytes_min();
        self.charge_max = (bytes_max / ITEM_SHARE).min(bytes_max - others);
    }

    /// The byte limit nearest to `bytes_max` that this shard can have.
    pub(super) fn nearest_bytes_max(&self, bytes_max: usize) -> usize {
        bytes_max.clamp(self.bytes_min, SHARD_BYTES_MAX)
    }

    /// Whether [`Shard::resize_step`](super::Shard::resize_step) has work for this limit.
    pub fn needs_resize(&self, bytes_max: usize) -> bool {
        self.bytes_max != self.nearest_bytes_max(bytes_max)
    }

    pub(super) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    pub(super) fn set_collection_bytes_max(&mut self, bytes_max: usize) {
        self.collection_bytes_max = bytes_max;
    }

    /// The bound on [`Shard::bytes`](super::Shard::bytes).
    #[inline]
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The longest value.
    #[inline]
    pub fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    #[inline]
    pub(super) fn items_max(&self) -> usize {
        self.items_max
    }

    #[inline]
    pub(super) fn charge_max(&self) -> usize {
        self.charge_max
    }

    #[inline]
    pub(super) fn tombstone_ttl_ms(&self) -> u64 {
        self.tombstone_ttl_ms
    }

    /// When the tombstone of a delete at `now` expires.
    pub fn tombstone_expiry(&self, now: UnixMs) -> UnixMs {
        UnixMs(now.0.saturating_add(self.tombstone_ttl_ms))
    }

    /// Checks a write against the size limits. One that `is_admitted` only has to fit.
    #[inline(always)]
    pub(super) fn check_size(
        &self,
        inventory: &Inventory,
        write: &Write<'_>,
        is_admitted: bool,
    ) -> Result<(), TooLarge> {
        let check = |bytes, bytes_max| {
            if bytes > bytes_max {
                Err(TooLarge { bytes, bytes_max })
            } else {
                Ok(())
            }
        };
        let shape = write.shape();
        check(write.key.len(), KEY_BYTES_MAX)?;
        if is_admitted {
            check(shape.value_len, u32::MAX as usize)?;
        } else if shape.value_len > self.value_bytes_max.min(self.collection_bytes_max) {
            self.check_limit(inventory, write, shape.value_len)?;
        }
        match write.content {
            Content::Value { .. } => {
                check(shape.charge(), self.charge_max_of(inventory, write.key))
            }
            Content::Tombstone { .. } => check(shape.charge(), self.charge_max),
        }
    }

    /// Checks the size of a value against the limit of its type.
    #[cold]
    fn check_limit(
        &self,
        inventory: &Inventory,
        write: &Write<'_>,
        bytes: usize,
    ) -> Result<(), TooLarge> {
        let attributes = write.attributes();
        let bytes_max = match attributes.is_collection() {
            // Only its command knows the old size, and lets it shrink above a lowered limit.
            true if write.version.is_conditional() => match &write.content {
                Content::Value { value, .. } if attributes.patch(value.bytes()).is_some() => bytes,
                _ => self.collection_bytes_max.max(self.value_bytes_max),
            },
            true => self.collection_bytes_max,
            false => self.value_bytes_max,
        };
        if bytes > bytes_max {
            return Err(TooLarge { bytes, bytes_max });
        }
        self.check_rope(inventory, write)
    }

    /// Checks that a patch whose result is too large to be edited flat leaves a rope that fits.
    fn check_rope(&self, inventory: &Inventory, write: &Write<'_>) -> Result<(), TooLarge> {
        if let Content::Value {
            value, attributes, ..
        } = &write.content
            && let Some((head, kind)) = attributes
                .patch(value.bytes())
                .zip(attributes.collection_kind())
            && head.size > self.value_bytes_max
        {
            let bytes = Rope::charge_max(kind, head.size, head.len);
            let bytes_max = self.rope_charge_max(inventory, write.key);
            if bytes > bytes_max {
                return Err(TooLarge { bytes, bytes_max });
            }
        }
        Ok(())
    }

    /// The largest value that a key may have, with its overhead.
    #[inline]
    pub fn charge_max_of(&self, inventory: &Inventory, key: &[u8]) -> usize {
        let group = &inventory.groups()[inventory.group_of_key(key)];
        // A script may exceed the quota alone: it may be a loaded one, or about to run by its SHA-1.
        let quota = group.quota.filter(|_| !group.is_for_scripts);
        let quota = quota.map(|it| it.saturating_sub(group.kept.charged_bytes()).max(it / 8));
        let charge_max = self.charge_max.min(inventory.kept_items().charge_max());
        charge_max.min(quota.unwrap_or(usize::MAX))
    }

    /// Leaves room for the item's block.
    pub(super) fn rope_charge_max(&self, inventory: &Inventory, key: &[u8]) -> usize {
        self.charge_max_of(inventory, key)
            .saturating_sub(key.len() + (1 << 10))
    }
}

/// The byte limit that so many fixed bytes need.
fn bytes_needed(fixed: usize) -> usize {
    FIXED_SHARE * fixed.max(Pool::bytes_min())
}
