//! The list that each item of a shard is in, and what the lists add up to.
//!
//! An evictable value is with the policy of its [group](super::groups), a tombstone is in the queue or
//! [`Overdue`], and kept items and their tombstones are in [`Kept`]. A value counts towards its
//! namespace's account for as long as it is listed.

mod overdue;

use super::accounts::{Accounts, Counted};
use super::curve::{Curve, Value};
use super::eviction::{EvictionPolicy, Evictor, Policy, Shortage};
use super::floors::Floors;
use super::groups::{GroupConfig, GroupId, Groups, ITEM_BYTES_GUESS};
use super::heat::Heat;
use super::item::{Item, ItemId, NewItem};
use super::kept::{self, Kept, KeptValues, Need, Tier, Tiers};
use super::list::List;
use super::slab::Slab;
use super::timing_wheel::Wheel;
use super::write::{Content, Write};
use crate::clock::UnixMs;
use crate::hash::{CoreCount, KeyHash};
use crate::mutation::{Mutation, planted};
use crate::namespace::{self, Namespace};
pub(super) use overdue::Overdue;

/// How many namespaces may have a quota.
pub const QUOTAS_MAX: usize = 64;

/// The Redis scripts that are not kept may use 1/N of a shard, up to [`SCRIPT_BYTES_MAX`].
const SCRIPTS_SHARE: usize = 32;
const SCRIPT_BYTES_MAX: usize = 8 << 20;

/// Lists and counts the items of a shard. It neither stores nor frees them.
pub struct Inventory {
    groups: Groups,
    eviction: EvictionPolicy,
    /// What `groups` were made from.
    group_configs: Box<[GroupConfig]>,
    accounts: Accounts,
    cores: CoreCount,
    /// Tombstones, the oldest arrival first.
    tombstones: List,
    tombstones_max: usize,
    overdue: Overdue,
    kept: Kept,
    /// The number of values.
    len: usize,
}

impl Inventory {
    pub(super) fn new(
        eviction: EvictionPolicy,
        cores: CoreCount,
        items_max: usize,
        bytes_max: usize,
        tombstones_max: usize,
    ) -> Self {
        let shared = GroupConfig {
            quota: None,
            items: items_max.min(bytes_max / ITEM_BYTES_GUESS),
            is_for_scripts: false,
        };
        Self {
            groups: Groups::new(eviction, shared, std::iter::empty()),
            eviction,
            group_configs: [shared].into(),
            accounts: Accounts::new(GroupId::DEFAULT),
            cores,
            tombstones: List::default(),
            tombstones_max: tombstones_max.max(1),
            overdue: Overdue::default(),
            kept: Kept::new(items_max, bytes_max),
            len: 0,
        }
    }

    /// Gives each of these namespaces a group of its own, and Redis scripts too.
    pub(super) fn set_quotas(
        &mut self,
        quotas: &[(Namespace, usize)],
        items_max: usize,
        bytes_max: usize,
    ) {
        assert!(quotas.len() <= QUOTAS_MAX && self.len == 0 && !self.groups.has_quotas());
        // Together, the policies of the quotas take no more memory than that of the shared group.
        let total: f64 = quotas.iter().map(|&(_, quota)| quota as f64).sum();
        let scale = (bytes_max as f64 / total).min(1.0);
        let config = |namespace, quota: usize| GroupConfig {
            quota: Some(quota),
            items: ((quota as f64 * scale) as usize / ITEM_BYTES_GUESS).min(items_max),
            is_for_scripts: namespace == Namespace::SCRIPTS,
        };
        let scripts = (bytes_max / SCRIPTS_SHARE).min(SCRIPT_BYTES_MAX);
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
        self.groups = Groups::new(self.eviction, default, others.iter().copied());
    }

    /// Call it when the shard's byte limit changes.
    pub(super) fn set_shard_bytes(&mut self, bytes_max: usize) {
        self.kept.set_shard_bytes(bytes_max);
    }

    /// An empty curve that has the same policy and groups.
    pub(super) fn new_curve(&self) -> Curve {
        Curve::new(self.eviction, self.group_configs.to_vec(), self.cores)
    }

    /// What the curve needs to know of a value.
    pub(super) fn sampled_value(&self, slab: &Slab, id: ItemId) -> Value {
        let item = slab.item(id);
        let written_at = item.version().stamped_at();
        Value {
            group: self.group_of(slab, id),
            charge: item.charge(),
            ttl_ms: item
                .expires_at()
                .map(|at| at.0.saturating_sub(written_at.0)),
        }
    }

    pub(super) fn cores(&self) -> CoreCount {
        self.cores
    }

    /// The number of values.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The tiers of kept items that have no room left for this key.
    pub fn full_tiers(&self, key: &[u8]) -> Tiers {
        self.kept.full_tiers(self.kept_beside(key))
    }

    fn kept_beside(&self, key: &[u8]) -> &KeptValues {
        &self.groups[self.group_of_key(key)].kept
    }

    /// Whether a value of this key can be kept.
    pub(super) fn admits(&self, key: &[u8], need: Need) -> bool {
        self.kept.admits(self.kept_beside(key), need)
    }

    /// The kept value that has to become an ordinary one after a write of this key.
    pub(super) fn yielding(&self, key: &[u8]) -> Option<(Tier, ItemId)> {
        (self.kept).yielding(self.kept_beside(key), self.groups.all_kept())
    }

    /// The number of values kept from eviction.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// The number of tombstones, including those of kept items but not overdue ones.
    #[inline]
    pub fn tombstones(&self) -> usize {
        self.tombstones.len() + self.kept.tombstones()
    }

    /// The number of tombstones that `tombstones_max` bounds. Those of kept items have a share of their own.
    pub fn queued_tombstones(&self) -> usize {
        self.tombstones.len()
    }

    /// The number of values and of all tombstones.
    pub fn stored_total(&self) -> usize {
        self.len + self.tombstones() + self.overdue_tombstones()
    }

    /// The number of overdue tombstones.
    pub fn overdue_tombstones(&self) -> usize {
        self.overdue.len()
    }

    /// The memory for Redis scripts that are not kept; `None` in a shard without quotas.
    pub fn scripts_quota(&self) -> Option<u64> {
        self.accounts.scripts_quota()
    }

    /// Like [`Usage::visible_lens`](super::Usage::visible_lens), but includes expired and cleared values, and so takes no time.
    pub fn stored_lens(&self, namespace: Namespace) -> Option<&[u32]> {
        self.accounts.lens(namespace)
    }

    /// Counts a read that this core answered from its copy of another core's item.
    #[inline]
    pub fn count_copy_hit(&mut self, key: &[u8]) {
        if namespace::may_be_named(key) {
            self.accounts.of(key).usage.hits += 1;
        }
    }

    /// Has [`Shard::reap`](super::Shard::reap) forget the overdue tombstones that a floor or a horizon covers by now.
    pub fn recheck_overdue(&mut self) {
        self.overdue.recheck();
    }

    #[inline(always)]
    pub(super) fn groups(&self) -> &Groups {
        &self.groups
    }

    #[inline(always)]
    pub(super) fn policy(&mut self, group: GroupId) -> &mut Evictor {
        &mut self.groups[group].policy
    }

    pub(super) fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    #[inline]
    pub(super) fn kept_items(&self) -> &Kept {
        &self.kept
    }

    pub(super) fn overdue(&self) -> &Overdue {
        &self.overdue
    }

    pub(super) fn overdue_mut(&mut self) -> &mut Overdue {
        &mut self.overdue
    }

    /// Counts a read in its key's account, and returns the key's group.
    #[inline(always)]
    pub(super) fn count_read(&mut self, key: &[u8], is_hit: bool) -> GroupId {
        self.count_reads(key, is_hit.into(), (!is_hit).into())
    }

    #[inline(always)]
    pub(super) fn count_reads(&mut self, key: &[u8], hits: u64, misses: u64) -> GroupId {
        let account = self.accounts.of(key);
        account.usage.hits += hits;
        account.usage.misses += misses;
        account.group
    }

    /// Links an item into its list. The caller has already read what it is.
    #[inline(always)]
    pub(super) fn list(
        &mut self,
        slab: &mut Slab,
        hash: KeyHash,
        id: ItemId,
        is_kept: bool,
        is_tombstone: bool,
    ) {
        match (!is_tombstone).then(|| self.count_value(slab, hash, id)) {
            _ if is_kept => {
                let group = self.group_of(slab, id);
                self.kept.insert(&mut self.groups[group].kept, slab, id);
            }
            None => self.tombstones.push_back(slab, id),
            Some(group) => self.groups[group].policy.insert(slab, id),
        }
    }

    /// Unlinks an item from its list.
    #[inline(always)]
    pub(super) fn unlist(
        &mut self,
        slab: &mut Slab,
        floors: &mut Floors,
        hash: KeyHash,
        id: ItemId,
    ) {
        let item = &slab[id];
        let (is_kept, is_tombstone) = (item.is_kept(), item.is_tombstone());
        let group = (!is_tombstone).then(|| self.uncount_value(slab, hash, id));
        match group {
            None if Overdue::contains(slab, id) => self.unlist_overdue(slab, floors, hash, id),
            _ if is_kept => {
                let (group, pool) = (self.group_of(slab, id), kept::Pool::of(slab.item(id)));
                self.kept
                    .remove(&mut self.groups[group].kept, slab, id, pool);
            }
            None => self.tombstones.remove(slab, id),
            Some(group) => self.groups[group].policy.remove(slab, id),
        }
    }

    /// Updates the list of an item that has moved to another block.
    pub(super) fn moved(&mut self, slab: &mut Slab, from: ItemId, to: ItemId) {
        if Overdue::contains(slab, to) {
            return self.overdue.moved(slab, to);
        }
        let group = self.group_of(slab, to);
        match (slab[to].is_kept(), slab[to].is_tombstone()) {
            (true, _) => self.kept.moved(&mut self.groups[group].kept, slab, to),
            (_, true) => self.tombstones.moved(slab, to),
            _ => self.groups[group].policy.moved(slab, from, to),
        }
    }

    /// Unlinks a group's next victim, and counts the eviction in its account.
    #[inline(always)]
    pub(super) fn take_victim(
        &mut self,
        slab: &mut Slab,
        group: GroupId,
        shortage: Shortage,
    ) -> Option<(KeyHash, ItemId)> {
        let id = self.groups[group].evict(slab, shortage)?;
        let hash = slab[id].hash();
        self.accounts.of(slab[id].key()).usage.evictions += 1;
        self.uncount_value(slab, hash, id);
        Some((hash, id))
    }

    pub(super) fn count_evicted_key(&mut self, key: &[u8]) {
        self.accounts.of(key).usage.evicted_keys += 1;
    }

    pub(super) fn count_quota_eviction(&mut self, key: &[u8]) {
        self.accounts.of(key).usage.quota_evictions += 1;
    }

    /// The tombstone that has to leave the queue before another enters it.
    #[inline]
    pub(super) fn surplus_tombstone(&self) -> Option<ItemId> {
        (self.tombstones.len() >= self.tombstones_max).then(|| self.tombstones.front())?
    }

    /// The oldest tombstone in the queue or, if there is none, the oldest kept item.
    pub(super) fn oldest_unevictable(&self) -> Option<ItemId> {
        self.tombstones
            .front()
            .or_else(|| self.kept.oldest(self.groups.all_kept()))
    }

    /// The group that evicts an item, or would if it were an evictable value.
    #[inline]
    pub(super) fn group_of(&self, slab: &Slab, id: ItemId) -> GroupId {
        self.group_of_key(slab[id].key())
    }

    #[inline]
    pub(super) fn group_of_key(&self, key: &[u8]) -> GroupId {
        match namespace::may_be_named(key) {
            false => GroupId::DEFAULT,
            true => self.accounts.group_of(key),
        }
    }

    pub(super) fn heat(&self, slab: &Slab, id: ItemId) -> Heat {
        match slab[id].is_evictable() {
            true => self.groups[self.group_of(slab, id)].policy.heat(&slab[id]),
            false => Heat::UNKNOWN,
        }
    }

    /// Whether a write that overwrites `replaced` asks to be kept from eviction, and there is room to keep it.
    #[inline(always)]
    pub(super) fn keeps_instead(&self, write: &Write<'_>, replaced: Option<Item<'_>>) -> bool {
        match write.content {
            Content::Value { attributes, .. } => {
                attributes.is_kept()
                    && self
                        .kept
                        .has_room(self.kept_beside(write.key), write, replaced)
                    && !planted(Mutation::EvictKept)
            }
            Content::Tombstone { kept, .. } => kept || replaced.is_some_and(|item| item.is_kept()),
        }
    }

    /// Whether quotas pay for all overdue tombstones, if there are any.
    pub(super) fn has_only_paid_overdue(&self) -> bool {
        self.overdue.bytes() <= self.groups.paid_overdue_bytes()
    }

    pub(super) fn list_overdue(
        &mut self,
        slab: &mut Slab,
        floors: &mut Floors,
        hash: KeyHash,
        id: ItemId,
    ) {
        let overdue = floors.overdue_mut(hash.partition());
        *overdue = overdue.with(slab.item(id).digest(hash));
        let group = self.group_of(slab, id);
        self.groups[group].overdue_bytes += slab.item(id).charge();
        self.overdue.insert(slab, id);
    }

    pub(super) fn unlist_overdue(
        &mut self,
        slab: &mut Slab,
        floors: &mut Floors,
        hash: KeyHash,
        id: ItemId,
    ) {
        let overdue = floors.overdue_mut(hash.partition());
        *overdue = overdue.without(slab.item(id).digest(hash));
        let group = self.group_of(slab, id);
        self.groups[group].overdue_bytes -= slab.item(id).charge();
        self.overdue.remove(slab, id);
    }

    /// Updates the wheel and the lists for a value that took the block of the old one, and so needs no room.
    #[inline(always)]
    pub(super) fn follow_overwrite(
        &mut self,
        slab: &mut Slab,
        wheel: &mut Wheel,
        id: ItemId,
        item: &NewItem<'_>,
        old_expiry: Option<UnixMs>,
        old_pool: Option<kept::Pool>,
    ) {
        let account = self.accounts.of(item.key);
        if let Some((from, to)) = old_expiry.zip(item.expires_at) {
            account.usage.move_expiry(from, to);
            wheel.reschedule(slab, id, from, to);
        }
        match old_pool {
            Some(pool) => {
                let values = &mut self.groups[account.group].kept;
                self.kept.remove(values, slab, id, pool);
                self.kept.insert(values, slab, id);
            }
            None => _ = self.groups[account.group].policy.access(slab, id),
        }
    }

    /// Counts an evictable value in place of the one that it has overwritten.
    #[inline]
    pub(super) fn recount_value(&mut self, slab: &Slab, id: ItemId, old: Counted) {
        let item = slab.item(id);
        let new = Counted::of(item);
        if new != old {
            let account = self.accounts.of(item.key());
            account.usage.remove_item(old);
            account.usage.add_item(new);
            let group = &mut self.groups[account.group];
            group.remove(old.charge, old.class());
            group.add(new.charge, new.class());
            group.policy.resized(slab, id, old.charge);
        }
    }

    /// Counts a value that enters its list, and returns its group.
    #[inline(always)]
    fn count_value(&mut self, slab: &Slab, hash: KeyHash, id: ItemId) -> GroupId {
        let item = slab.item(id);
        let account = self.accounts.of(item.key());
        self.len += 1;
        account.count_in_partition(hash, item.key(), self.cores, 1);
        let counted = Counted::of(item);
        account.usage.add_item(counted);
        if !item.is_kept() {
            self.groups[account.group].add(counted.charge, counted.class());
        }
        account.group
    }

    /// Undoes [`Self::count_value`].
    #[inline(always)]
    fn uncount_value(&mut self, slab: &Slab, hash: KeyHash, id: ItemId) -> GroupId {
        let item = slab.item(id);
        let account = self.accounts.of(item.key());
        self.len -= 1;
        account.count_in_partition(hash, item.key(), self.cores, -1);
        let counted = Counted::of(item);
        account.usage.remove_item(counted);
        if !item.is_kept() {
            self.groups[account.group].remove(counted.charge, counted.class());
        }
        account.group
    }
}
