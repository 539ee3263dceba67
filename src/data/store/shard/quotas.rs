//! Memory quotas of namespaces. See [`super::super::groups`].
//!
//! A quota eviction must not cost other namespaces their writes. They share the floors, and a floor
//! that passes its horizon denies every write that this owner has yet to receive. A flooding
//! namespace evicts items that are moments old, so these leave overdue tombstones instead. In a
//! full shard, the tombstones that its quota pays for outlast values.

use super::super::accounts::Accounts;
use super::super::eviction::Shortage;
use super::super::groups::{GroupConfig, GroupId, Groups, ITEM_BYTES_GUESS};
use super::super::item::ItemId;
use super::{FIXED_SHARE, Shard, ShardTooSmall};
use crate::namespace::{self, Namespace};

/// How many namespaces may have a quota.
pub const QUOTAS_MAX: usize = 64;

/// The Redis scripts that are not kept may use 1/N of a shard, up to [`SCRIPT_BYTES_MAX`].
const SCRIPTS_SHARE: usize = 32;
const SCRIPT_BYTES_MAX: usize = 8 << 20;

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
    /// With more than [`QUOTAS_MAX`] quotas.
    pub fn with_quotas(mut self, quotas: &[(Namespace, usize)]) -> Result<Self, ShardTooSmall> {
        assert!(quotas.len() <= QUOTAS_MAX && self.is_empty() && !self.groups.has_quotas());
        // Together, the policies of the quotas take no more memory than that of the shared group.
        let total: f64 = quotas.iter().map(|&(_, quota)| quota as f64).sum();
        let scale = (self.bytes_max as f64 / total).min(1.0);
        let config = |namespace, quota: usize| GroupConfig {
            quota: Some(quota),
            items: ((quota as f64 * scale) as usize / ITEM_BYTES_GUESS).min(self.items_max),
            is_for_scripts: namespace == Namespace::SCRIPTS,
        };
        let scripts = (self.bytes_max / SCRIPTS_SHARE).min(SCRIPT_BYTES_MAX);
        let quotas = quotas
            .iter()
            .copied()
            .chain([(Namespace::SCRIPTS, scripts)]);
        let mut groups = vec![(None, self.group_configs[0])];
        groups.extend(quotas.map(|(it, quota)| (Some(it), config(it, quota))));
        let position = |namespace| groups.iter().position(|&(it, _)| it == namespace);
        let shared = position(Some(Namespace::DEFAULT)).unwrap_or(0);
        groups.swap(0, shared);

        self.accounts = Accounts::new(GroupId(shared as u8));
        for (at, &(namespace, config)) in groups.iter().enumerate() {
            if let Some((namespace, quota)) = namespace.zip(config.quota) {
                let group = GroupId(at as u8);
                self.accounts.open_with_quota(namespace, group, quota);
            }
        }
        self.group_configs = groups.into_iter().map(|(_, config)| config).collect();
        let (default, others) = (self.group_configs[0], &self.group_configs[1..]);
        self.own_bytes -= self.groups.own_bytes();
        self.groups = Groups::new(self.eviction, default, others.iter().copied());
        self.own_bytes += self.groups.own_bytes();

        let fixed = self.bytes() - self.floors.bytes();
        self.bytes_min = self.bytes_min.max(FIXED_SHARE * fixed);
        let (bytes_max, bytes_min) = (self.bytes_max, self.bytes_min);
        if bytes_max < bytes_min {
            return Err(ShardTooSmall {
                bytes_max,
                bytes_min,
            });
        }
        self.charge_max = self.charge_max_within(bytes_max);
        Ok(self)
    }

    /// The memory for Redis scripts that are not kept; `None` in a shard without quotas.
    pub fn scripts_quota(&self) -> Option<u64> {
        self.accounts.scripts_quota()
    }

    /// The group that evicts an item, or would if it were an evictable value.
    #[inline]
    pub(super) fn group_of(&self, id: ItemId) -> GroupId {
        self.group_of_key(self.slab[id].key())
    }

    #[inline]
    pub(super) fn group_of_key(&self, key: &[u8]) -> GroupId {
        match namespace::may_be_named(key) {
            false => GroupId::DEFAULT,
            true => self.accounts.group_of(key),
        }
    }

    /// The largest value that a key may have, with its overhead.
    #[inline]
    pub fn charge_max_of(&self, key: &[u8]) -> usize {
        let group = &self.groups[self.group_of_key(key)];
        // A script may exceed the quota alone: it may be a loaded one, or about to run by its SHA-1.
        let quota = group.quota.filter(|_| !group.is_for_scripts);
        let charge_max = self.charge_max.min(self.kept.charge_max());
        charge_max.min(quota.unwrap_or(usize::MAX))
    }

    /// Evicts from an unlisted value's group until the value fits into its quota.
    #[inline]
    pub(super) fn make_room_in_quota(&mut self, id: ItemId) {
        let group = self.group_of(id);
        if self.groups[group].quota.is_none() {
            return;
        }
        let charge = self.slab.item(id).charge();
        while self.groups[group].exceeds_quota(charge)
            && let Some((hash, victim)) = self.take_victim(group, Shortage::Bytes)
        {
            let account = self.accounts.of(self.slab[victim].key());
            account.usage.quota_evictions += 1;
            self.retire_over_quota(hash, victim);
        }
    }
}
