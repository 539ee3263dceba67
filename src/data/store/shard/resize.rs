//! Changes a shard's byte limit while it runs.

use super::super::eviction::Shortage;
use super::Shard;

impl Shard {
    /// Moves the byte limit towards `bytes_max`, or the nearest limit that this shard can have.
    /// Frees at most `steps_max` items or pages, and returns whether there is more to do.
    ///
    /// A lower limit follows the memory down, so no write has to make all the room at once. The
    /// eviction policy's own memory keeps its first size.
    pub fn resize_step(&mut self, bytes_max: usize, steps_max: usize) -> bool {
        let target = self.limits.nearest_bytes_max(bytes_max);
        self.limits.fit_items_into(target, &self.floors);
        self.inventory.set_shard_bytes(target);
        for _ in 0..steps_max {
            if self.bytes() <= target || !self.free_some() {
                break;
            }
        }
        self.limits.set_bytes_max(target.max(self.bytes()));
        self.limits.bytes_max() > target
    }

    /// Frees a page or an item, in the order in which a write makes room.
    pub(super) fn free_some(&mut self) -> bool {
        if self.slab.pool.give_back_spare() {
            return true;
        }
        if let Some(size) = self.slab.pool.sparse() {
            self.evacuate(size, None);
            return true;
        }
        self.purge_overdue(false) || self.drop_one(Shortage::Bytes)
    }
}
