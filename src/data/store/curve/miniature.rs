//! A scaled-down cache. Its items are charged what the real ones cost, and have that as their value.

use super::super::attributes::Attributes;
use super::super::class::Class;
use super::super::eviction::{EvictionPolicy, Policy, Shortage};
use super::super::groups::{GroupConfig, GroupId, Groups};
use super::super::item::{Body, ItemId, NewItem};
use super::super::slab::Slab;
use super::{Entry, Room, SampledKey};
use crate::clock::{Origin, UnixMs, Version};

pub(super) struct Miniature {
    /// The size that it stands for, as a multiple of the real one.
    factor: f64,
    groups: Groups,
    has_evicted: bool,
}

impl Miniature {
    pub(super) fn new(
        factor: f64,
        policy: EvictionPolicy,
        real: &[GroupConfig],
        keys_max: usize,
    ) -> Self {
        let config = |group: &GroupConfig| GroupConfig {
            items: keys_max.min(group.items),
            ..*group
        };
        Self {
            factor,
            groups: Groups::new(policy, config(&real[0]), real[1..].iter().map(config)),
            has_evicted: false,
        }
    }

    /// Follows the sampling rate. Quotas are settings of their own, so the factor leaves them alone.
    pub(super) fn scale(&mut self, real: &[GroupConfig], rate: f64) {
        for (group, real) in self.groups.all_mut().zip(real) {
            group.quota = real.quota.map(|quota| (quota as f64 * rate) as usize);
            let factor = real.quota.map_or(self.factor, |_| 1.0);
            let items = real.items as f64 * factor * rate;
            group.policy.scale_down(items as usize);
        }
    }

    #[inline]
    pub(super) fn access(&mut self, slab: &mut Slab, group: GroupId, id: ItemId) -> bool {
        self.groups[group].policy.access(slab, id)
    }

    pub(super) fn insert(&mut self, slab: &mut Slab, entry: &Entry) -> ItemId {
        self.insert_with_state(slab, entry, 0)
    }

    fn insert_with_state(&mut self, slab: &mut Slab, entry: &Entry, state: u8) -> ItemId {
        let id = self.with_item(entry, |item| slab.insert(item));
        let group = &mut self.groups[entry.group];
        slab[id].set_state(state);
        group.policy.insert(slab, id);
        group.add(entry.charge as usize, class_of(entry.is_persistent));
        id
    }

    fn with_item<T>(&self, entry: &Entry, store: impl FnOnce(&NewItem<'_>) -> T) -> T {
        // An expiry makes the item larger, and only a volatile policy looks whether there is one.
        let shows_ttl = !entry.is_persistent && self.groups[entry.group].policy.is_volatile();
        store(&NewItem {
            key: &entry.key.0.to_le_bytes(),
            version: Version::ZERO,
            origin: Origin(0),
            expires_at: shows_ttl.then_some(UnixMs(0)),
            attributes: Attributes::NONE,
            kept: false,
            body: Body::Inline(&entry.charge.to_le_bytes()),
        })
    }

    /// Overwrites the item `id`, and returns its new id.
    pub(super) fn replace(
        &mut self,
        slab: &mut Slab,
        old: &Entry,
        new: &Entry,
        id: ItemId,
    ) -> ItemId {
        if old.is_persistent != new.is_persistent && self.groups[old.group].policy.is_volatile() {
            let state = slab[id].state();
            self.remove(slab, old, id);
            return self.insert_with_state(slab, new, state);
        }
        if old.charge != new.charge {
            let (same, _) = self.with_item(new, |item| slab.replace(id, item));
            debug_assert_eq!(same, id, "its size is the same");
            let policy = &mut self.groups[new.group].policy;
            policy.resized(slab, id, old.charge as usize);
        }
        self.count_removed(old);
        self.groups[new.group].add(new.charge as usize, class_of(new.is_persistent));
        id
    }

    pub(super) fn remove(&mut self, slab: &mut Slab, entry: &Entry, id: ItemId) {
        self.groups[entry.group].policy.remove(slab, id);
        slab.remove(id);
        self.count_removed(entry);
    }

    pub(super) fn count_removed(&mut self, entry: &Entry) {
        self.groups[entry.group].remove(entry.charge as usize, class_of(entry.is_persistent));
    }

    /// Evicts one item if a limit is exceeded, counting a new item of `charge` bytes in `group`. The
    /// caller passes the entry of the returned key to [`Miniature::count_removed`].
    pub(super) fn evict(
        &mut self,
        slab: &mut Slab,
        room: Room,
        rate: f64,
        group: GroupId,
        charge: Option<usize>,
    ) -> Option<SampledKey> {
        let groups = &mut self.groups;
        let len = groups.len() + usize::from(charge.is_some());
        let charge = charge.unwrap_or(0);
        let bytes = groups.item_bytes() + charge;
        let (group, shortage) = if groups[group].exceeds_quota(charge) {
            (group, Shortage::Bytes)
        } else if len as f64 > room.items * self.factor * rate {
            (groups.to_evict_from(Shortage::Items), Shortage::Items)
        } else if bytes as f64 > (room.bytes * self.factor - room.fixed_bytes) * rate {
            (groups.to_evict_from(Shortage::Bytes), Shortage::Bytes)
        } else {
            return None;
        };
        let id = groups[group].evict(slab, shortage)?;
        let key = slab[id].key().try_into().map(u64::from_le_bytes);
        slab.remove(id);
        self.has_evicted = true;
        key.ok().map(SampledKey)
    }

    /// Whether it has evicted since the last call.
    pub(super) fn take_has_evicted(&mut self) -> bool {
        std::mem::take(&mut self.has_evicted)
    }
}

/// A miniature does not know the types of its values.
fn class_of(is_persistent: bool) -> Class {
    Class::of(is_persistent, super::super::Attributes::NONE)
}
