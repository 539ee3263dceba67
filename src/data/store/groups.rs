//! Eviction groups: each namespace with a quota has its own instance of the eviction policy, and
//! all other namespaces share one.
//!
//! A quota is a limit, and as far as memory allows also a reservation. A group at its quota evicts
//! its own items. When the whole shard is full, the shared group gives way first, down to
//! 1/[`SHARED_SHARE_MIN`] of the items' memory; then the group that is nearest to its quota.
//!
//! Libraries keep the keys of a tag in an *index*, a set or sorted set without a TTL, and read it only to invalidate
//! them. By use alone, it would go long before the items that it lists. So a group spares its indexes while they have
//! at most 1/[`SPARED_SHARE`] of it. Beyond that they compete like other items. Lists and hashes without a TTL, such as
//! queues, are spared too, while they fit into that share beside the indexes.
//!
//! A volatile policy spares the items without a TTL within its own group. They give way only to
//! leave 1/[`EXPIRING_SHARE_MIN`] of the group to the others.
//!
//! Redis scripts have a quota too, so that a program which generates them evicts only scripts.
//!
//! A group's policy does not see its [kept values](super::kept), but its quota counts them.

use std::iter::once;
use std::ops::{Index, IndexMut};

use super::class::Class;
use super::eviction::{EvictionPolicy, Evictor, Policy, Shortage};
use super::item::ItemId;
use super::kept::KeptValues;
use super::memory::malloc_charge;
use super::slab::Slab;

/// Quotas leave 1/N of a full shard to the namespaces without one, if these need it.
const SHARED_SHARE_MIN: usize = 10;

/// A volatile policy leaves 1/N of a full group to the items with a TTL, if these need it. With no
/// room at all, each would last only until the next write, and its eviction would raise a floor
/// above writes that are still on their way.
const EXPIRING_SHARE_MIN: usize = 10;

/// Collections without a TTL are spared while they have at most 1/N of their group.
const SPARED_SHARE: usize = 4;

/// One eviction spares so many collections in a row, which takes under a millisecond.
const SPARED_MAX: usize = 4096;

/// A group pays for its overdue tombstones with up to 1/N of its quota.
const OVERDUE_SHARE: usize = 4;

/// Under a limit on items, scripts give way while they are more than 1/N of the largest group, and
/// more than a program writes by hand.
const SCRIPT_ITEMS_SHARE: usize = 32;
const SCRIPT_ITEMS_MIN: usize = 64;

/// The assumed item size, for estimating the item count from a byte limit.
pub(super) const ITEM_BYTES_GUESS: usize = 256;

/// A group's position among those of its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupId(pub(super) u8);

impl GroupId {
    /// The group of the default namespace. Unless that has a quota, it is the shared group.
    pub(super) const DEFAULT: Self = Self(0);
}

/// What a group is made from.
#[derive(Clone, Copy)]
pub(super) struct GroupConfig {
    /// `None` for the shared group.
    pub(super) quota: Option<usize>,
    /// About how many items it holds when full.
    pub(super) items: usize,
    pub(super) is_for_scripts: bool,
}

/// The values of one namespace with a quota, or of all without one.
pub(super) struct Group {
    pub(super) policy: Evictor,
    pub(super) quota: Option<usize>,
    pub(super) is_for_scripts: bool,
    pub(super) kept: KeptValues,
    /// Of the evictable values, as is `bytes`.
    len: usize,
    bytes: usize,
    /// The parts of `len` and `bytes` of each [`Class`].
    classes: [(usize, usize); 4],
    /// The memory of its namespaces' overdue tombstones.
    pub(super) overdue_bytes: usize,
}

impl Group {
    fn new(policy: EvictionPolicy, config: GroupConfig) -> Self {
        Self {
            policy: Evictor::new(policy, config.items),
            quota: config.quota,
            is_for_scripts: config.is_for_scripts,
            // Loaded scripts must stay, however many others are sent with EVAL.
            kept: KeptValues::new(config.quota.filter(|_| !config.is_for_scripts)),
            len: 0,
            bytes: 0,
            classes: Default::default(),
            overdue_bytes: 0,
        }
    }

    #[inline]
    pub(super) fn add(&mut self, charge: usize, class: Class) {
        self.len += 1;
        self.bytes += charge;
        self.classes[class as usize].0 += 1;
        self.classes[class as usize].1 += charge;
    }

    #[inline]
    pub(super) fn remove(&mut self, charge: usize, class: Class) {
        self.len -= 1;
        self.bytes -= charge;
        self.classes[class as usize].0 -= 1;
        self.classes[class as usize].1 -= charge;
    }

    /// How much a class has of what is short, and how much the whole group has.
    #[inline]
    fn part(&self, class: Class, shortage: Shortage) -> (usize, usize) {
        let (len, bytes) = self.classes[class as usize];
        match shortage {
            Shortage::Bytes => (bytes, self.bytes),
            Shortage::Items => (len, self.len),
        }
    }

    /// Chooses a victim and unlinks it; `None` if there are no items.
    #[inline]
    pub(super) fn evict(&mut self, slab: &mut Slab, shortage: Shortage) -> Option<ItemId> {
        let mut victim = self.next_victim(slab, shortage)?;
        let (indexes, all) = self.part(Class::Index, shortage);
        let collections = indexes + self.part(Class::Collection, shortage).0;
        if collections > 0 && indexes <= all / SPARED_SHARE {
            for _ in 0..SPARED_MAX {
                let is_spared = match Class::of_block(&slab[victim]) {
                    Class::Index => true,
                    Class::Collection => collections <= all / SPARED_SHARE,
                    Class::Expiring | Class::Persistent => false,
                };
                if !is_spared {
                    break;
                }
                // As a used item, so that every policy turns to the others first.
                self.policy.insert(slab, victim);
                self.policy.access(slab, victim);
                victim = self.next_victim(slab, shortage)?;
            }
        }
        Some(victim)
    }

    #[inline]
    fn next_victim(&mut self, slab: &mut Slab, shortage: Shortage) -> Option<ItemId> {
        let (expiring, all) = self.part(Class::Expiring, shortage);
        match &mut self.policy {
            Evictor::Volatile(policy) if expiring < all / EXPIRING_SHARE_MIN => {
                policy.evict_persistent(slab, shortage)
            }
            policy => policy.evict(slab, shortage),
        }
    }

    /// The memory of its values.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many more bytes the group may have.
    pub(super) fn room_in_quota(&self) -> usize {
        self.quota.map_or(usize::MAX, |quota| {
            quota.saturating_sub(self.charged_bytes())
        })
    }

    /// Whether the group would be over its quota with `more` bytes.
    #[inline]
    pub(super) fn exceeds_quota(&self, more: usize) -> bool {
        self.quota
            .is_some_and(|quota| self.charged_bytes() + more > quota)
    }

    fn charged_bytes(&self) -> usize {
        self.bytes + self.kept.charged_bytes() + self.paid_overdue_bytes()
    }

    fn paid_overdue_bytes(&self) -> usize {
        let most = self.quota.unwrap_or(0) / OVERDUE_SHARE;
        self.overdue_bytes.min(most)
    }

    fn fullness(&self) -> f64 {
        self.quota
            .map_or(0.0, |quota| self.bytes as f64 / quota.max(1) as f64)
    }
}

/// The groups of a shard. See the module's comment.
pub(super) struct Groups {
    /// Inline, for the usual read.
    default: Group,
    others: Box<[Group]>,
}

impl Groups {
    /// Exactly one of the groups must be the shared one.
    pub(super) fn new(
        policy: EvictionPolicy,
        default: GroupConfig,
        others: impl Iterator<Item = GroupConfig>,
    ) -> Self {
        Self {
            default: Group::new(policy, default),
            others: others.map(|config| Group::new(policy, config)).collect(),
        }
    }

    #[inline]
    pub(super) fn has_quotas(&self) -> bool {
        !self.others.is_empty()
    }

    fn all(&self) -> impl Iterator<Item = &Group> + Clone {
        once(&self.default).chain(&self.others)
    }

    pub(super) fn all_kept(&self) -> impl Iterator<Item = &KeptValues> + Clone {
        self.all().map(|group| &group.kept)
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        once(&mut self.default).chain(&mut self.others)
    }

    /// The number of evictable values.
    pub(super) fn len(&self) -> usize {
        self.all().map(|group| group.len).sum()
    }

    /// The memory of the evictable values.
    pub(super) fn item_bytes(&self) -> usize {
        self.all().map(|group| group.bytes).sum()
    }

    /// The memory of the overdue tombstones that count against quotas.
    pub(super) fn paid_overdue_bytes(&self) -> usize {
        self.all().map(Group::paid_overdue_bytes).sum()
    }

    /// The memory of the groups and their policies, which is fixed.
    pub(super) fn own_bytes(&self) -> usize {
        let policies: usize = self.all().map(|group| group.policy.bytes()).sum();
        policies + malloc_charge(size_of_val(&*self.others))
    }

    /// The part of [`Groups::own_bytes`] that was never written.
    pub(super) fn untouched_bytes(&self) -> usize {
        self.all().map(|group| group.policy.untouched_bytes()).sum()
    }

    /// The group that gives up an item when the shard is full. It has one, if any group does.
    #[inline]
    pub(super) fn to_evict_from(&self, shortage: Shortage) -> GroupId {
        match self.has_quotas() {
            false => GroupId::DEFAULT,
            true => self.most_crowded(shortage),
        }
    }

    fn most_crowded(&self, shortage: Shortage) -> GroupId {
        let shared_bytes_min = self.item_bytes() / SHARED_SHARE_MIN;
        let crowding = |group: &Group| match (shortage, group.quota) {
            (Shortage::Items, _) if group.is_for_scripts && group.len > SCRIPT_ITEMS_MIN => {
                (group.len * SCRIPT_ITEMS_SHARE) as f64
            }
            // Quotas say nothing about the number of items.
            (Shortage::Items, _) => group.len as f64,
            (Shortage::Bytes, None) if group.bytes > shared_bytes_min => f64::INFINITY,
            (Shortage::Bytes, _) => group.fullness(),
        };
        let crowdings = self.all().map(crowding).enumerate();
        let most = crowdings.max_by(|(_, a), (_, b)| a.total_cmp(b));
        GroupId(most.map_or(0, |(at, _)| at as u8))
    }
}

impl Index<GroupId> for Groups {
    type Output = Group;

    #[inline]
    fn index(&self, id: GroupId) -> &Group {
        match usize::from(id.0) {
            0 => &self.default,
            at => &self.others[at - 1],
        }
    }
}

impl IndexMut<GroupId> for Groups {
    #[inline]
    fn index_mut(&mut self, id: GroupId) -> &mut Group {
        match usize::from(id.0) {
            0 => &mut self.default,
            at => &mut self.others[at - 1],
        }
    }
}
