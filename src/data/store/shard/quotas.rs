//! Memory quotas of namespaces. See [`super::super::groups`].
//!
//! A quota eviction must not cost other namespaces their writes. They share the floors, and a floor
//! that passes its horizon denies every write that this owner has yet to receive. A flooding
//! namespace evicts items that are moments old, so these leave overdue tombstones instead. In a
//! full shard, the tombstones that its quota pays for outlast values.

use super::super::eviction::Shortage;
use super::super::item::ItemId;
use super::{Shard, ShardTooSmall};
use crate::clock::Origin;
use crate::namespace::Namespace;

impl Shard {
    /// Limits the bytes of these namespaces in an empty shard that has no quotas yet. Redis scripts
    /// get a quota as well.
    ///
    /// # Errors
    ///
    /// If the shard has too little room for their eviction policies.
    ///
    /// # Panics
    ///
    /// With more than [`QUOTAS_MAX`](crate::store::QUOTAS_MAX) quotas.
    pub fn with_quotas(mut self, quotas: &[(Namespace, usize)]) -> Result<Self, ShardTooSmall> {
        self.own_bytes -= self.inventory.groups().own_bytes();
        self.inventory
            .set_quotas(quotas, self.limits.items_max(), self.limits.bytes_max());
        self.own_bytes += self.inventory.groups().own_bytes();

        let fixed = self.bytes() - self.floors.bytes();
        self.limits.reserve(fixed, &self.floors)?;
        Ok(self)
    }

    /// Evicts from an unlisted value's group until the value fits into its quota.
    #[inline]
    pub(super) fn make_room_in_quota(&mut self, id: ItemId) {
        let group = self.inventory.group_of(&self.slab, id);
        if self.inventory.groups()[group].quota.is_none() {
            return;
        }
        let charge = self.slab.item(id).charge();
        while self.inventory.groups()[group].exceeds_quota(charge)
            && let Some((hash, victim)) = self.take_victim(group, Shortage::Bytes)
        {
            self.inventory.count_quota_eviction(self.slab[victim].key());
            self.give_up(hash, victim, Origin::DENIAL, false);
        }
    }
}
